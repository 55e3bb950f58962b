//! Parses the file of `security.clients`, which says what each client with a certificate may do. `lifecycle/security.rs` reads the file, also
//! while the node runs, and applies the result.

use tercet_core::base::text::shown;
use tercet_core::entry::{TopicFilter, explain_foreign_wildcard, validate_name};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::stream::{ClientPermissions, Clients};

/// The keys of a client's table.
const KEYS: [&str; 5] = ["admin", "publish", "read", "producers", "certificates"];

/// The file has a table for each client, for example `[billing]`.
///
/// # Errors
/// The line and the problem.
pub fn parse_clients(text: &str) -> Result<Clients, String> {
    let line = |offset: usize| 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
    let at = |offset: usize, problem: &str| format!("line {}: {problem}", line(offset));
    let table = DeTable::parse(text)
        .map_err(|error| at(error.span().map_or(0, |span| span.start), error.message().trim_end()))?;
    let mut clients = Clients::new();
    for (name, permissions) in table.into_inner() {
        let start = name.span().start;
        let is_valid = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        if !name.get_ref().bytes().all(is_valid) {
            let problem = format!(
                "'{}' is no client: names have only a-z, 0-9 and '-'",
                shown(name.get_ref().as_bytes())
            );
            return Err(at(start, &problem));
        }
        let DeValue::Table(permissions) = permissions.get_ref() else {
            let name = name.get_ref();
            let advice = if KEYS.contains(&name.as_ref()) {
                "write it below the name of a client, for example [billing]".to_owned()
            } else {
                format!("write [{name}]")
            };
            return Err(at(start, &format!("'{}' is no table; {advice}", shown(name.as_bytes()))));
        };
        let permissions =
            read_permissions(permissions).map_err(|Mistake { offset, problem }| at(offset, &problem))?;
        clients.insert(name.get_ref().to_string(), permissions);
    }
    Ok(clients)
}

/// Topics that look like the wildcards of another system.
#[must_use]
pub fn explain_foreign_wildcards(clients: &Clients) -> Vec<String> {
    let of_client = |(name, permissions): (&String, &ClientPermissions)| {
        let topics = [&permissions.publish[..], &permissions.read].concat();
        let mistakes = topics.iter().filter_map(|topic| explain_foreign_wildcard(&topic.to_string()));
        mistakes.map(|mistake| format!("security.clients: [{name}]: {mistake}")).collect::<Vec<_>>()
    };
    clients.iter().flat_map(of_client).collect()
}

/// A mistake in the table of a client.
struct Mistake {
    /// The position in the file, in bytes.
    offset: usize,
    problem: String,
}

fn read_permissions(table: &DeTable<'_>) -> Result<ClientPermissions, Mistake> {
    let mut permissions = ClientPermissions::default();
    for (key, value) in table {
        let invalid = |expected: &str| Mistake {
            offset: value.span().start,
            problem: format!("{}: expected {expected}", key.get_ref()),
        };
        let topics = || read_list(value, read_topics).ok_or_else(|| invalid("topics such as [\"orders.*\"]"));
        match key.get_ref().as_ref() {
            "admin" => {
                permissions.is_admin = value.get_ref().as_bool().ok_or_else(|| invalid("true or false"))?
            }
            "publish" => permissions.publish = topics()?,
            "read" => permissions.read = topics()?,
            "producers" => {
                let names = read_list(value, read_producer);
                permissions.producers = names.ok_or_else(|| invalid("names such as [\"usgs\"]"))?;
            }
            "certificates" => {
                let expected = "fingerprints such as [\"sha256:9f2c…\"], which `tercet certs` prints";
                let fingerprints = read_list(value, read_fingerprint);
                permissions.certificates = Some(fingerprints.ok_or_else(|| invalid(expected))?);
            }
            other => {
                let known = KEYS.map(|key| format!("`{key}`")).join(", ");
                let problem = format!("unknown key `{}`; known here: {known}", shown(other));
                return Err(Mistake { offset: key.span().start, problem });
            }
        }
    }
    Ok(permissions)
}

/// `None`: the value is no list, or has an item that `read` refuses.
fn read_list<T>(value: &Spanned<DeValue<'_>>, read: fn(&str) -> Option<T>) -> Option<Vec<T>> {
    value.get_ref().as_array()?.iter().map(|item| read(item.get_ref().as_str()?)).collect()
}

fn read_topics(text: &str) -> Option<TopicFilter> {
    TopicFilter::parse(text).ok()
}

fn read_producer(name: &str) -> Option<String> {
    // Names of producers have no wildcards. A final `*` is refused, because it would count as a part of the name.
    validate_name(name).ok().filter(|()| !name.ends_with('*')).map(|()| name.to_owned())
}

fn read_fingerprint(text: &str) -> Option<String> {
    let text = text.to_ascii_lowercase();
    // `openssl x509` prints colons.
    let hash = text.strip_prefix("sha256:")?.replace(':', "");
    let is_hash = hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hash.then(|| format!("sha256:{hash}"))
}

#[cfg(test)]
mod tests {
    use super::{TopicFilter, parse_clients};
    use crate::stream::ClientPermissions;

    #[test]
    fn each_client_has_a_table() {
        let hash = "0f".repeat(32);
        let text = format!("[billing]\nadmin = true\n\n[probe]\n[old]\ncertificates = ['SHA256:{hash}']\n");
        let clients = parse_clients(&text).unwrap();
        assert_eq!(clients["billing"], ClientPermissions { is_admin: true, ..Default::default() });
        assert_eq!(clients["probe"], ClientPermissions::default());
        assert_eq!(clients["old"].certificates, Some(vec![format!("sha256:{hash}")]));
        assert!(parse_clients("").unwrap().is_empty());
        let text = "[a]\npublish = ['in.*', 'out']\nread = ['*']\nproducers = ['usgs']";
        let topics = |text: &str| TopicFilter::parse(text).unwrap();
        let expected = ClientPermissions {
            publish: vec![topics("in.*"), topics("out")],
            read: vec![TopicFilter::All],
            producers: vec!["usgs".to_owned()],
            ..Default::default()
        };
        assert_eq!(parse_clients(text).unwrap()["a"], expected);
    }

    #[test]
    fn mistakes_are_named_with_their_line() {
        let error = |text: &str| parse_clients(text).unwrap_err();
        assert_eq!(
            error("[a]\nwrite = ['x']"),
            "line 2: unknown key `write`; known here: `admin`, `publish`, `read`, `producers`, `certificates`"
        );
        assert_eq!(error("[a]\nread = 'x'"), "line 2: read: expected topics such as [\"orders.*\"]");
        assert_eq!(
            error("[a]\npublish = ['a*b']"),
            "line 2: publish: expected topics such as [\"orders.*\"]"
        );
        assert_eq!(error("[a]\nproducers = ['']"), "line 2: producers: expected names such as [\"usgs\"]");
        assert!(error("[a]\nproducers = ['usgs-*']").starts_with("line 2: producers: expected names"));
        assert_eq!(error("[a]\nadmin = 'yes'"), "line 2: admin: expected true or false");
        assert_eq!(error("\n[Billing]"), "line 2: 'Billing' is no client: names have only a-z, 0-9 and '-'");
        assert_eq!(error("billing = true"), "line 1: 'billing' is no table; write [billing]");
        assert_eq!(
            error("admin = true\n[billing]"),
            "line 1: 'admin' is no table; write it below the name of a client, for example [billing]"
        );
        let colons = "0F:".repeat(32);
        let text = format!("[a]\ncertificates = ['SHA256:{}']", colons.trim_end_matches(':'));
        let printed_by_openssl =
            parse_clients(&text).expect("valid").remove("a").and_then(|a| a.certificates);
        assert_eq!(printed_by_openssl, Some(vec![format!("sha256:{}", "0f".repeat(32))]));
        let short = "line 2: certificates: expected fingerprints such as [\"sha256:9f2c…\"], which `tercet certs` prints";
        assert_eq!(error("[a]\ncertificates = ['sha256:9f2c']"), short);
        assert!(error("[a").starts_with("line 1: "));
    }
}
