//! Decides who may use `tercet web`: programs, and pages that it trusts.
//!
//! Listening only on this machine is not enough, because any page in the user's browser can send requests there. So there are three checks:
//!
//! 1. `Host` must be an IP address, `localhost`, or the host of an allowed origin. This prevents DNS rebinding.
//! 2. A browser may send changes only for the built-in page, or for an allowed origin. This prevents cross-site request forgery.
//! 3. With `--token-file`, the request must have the token. An address that other machines can reach requires that option.
//!
//! The checks keep no state. They only add headers to the answer.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use data_encoding::BASE64;
use tercet_core::base::files::read_at_most;
use tercet_core::base::text::shown;
use tercet_core::http::{Exchange, Request};

use super::Options;
use super::error::WebError;

const TOKEN_FILE_BYTES_MAX: u64 = 1 << 16;

/// Pages of other origins may send these headers.
const REQUEST_HEADERS: &str = "Accept, Authorization, Cache-Control, Content-Encoding, Content-Type, Idempotency-Key, \
                               If-Match, If-None-Match, Last-Event-ID, traceparent, tracestate";

pub struct Guards {
    /// The origins of the pages that may use this port, as browsers write them in the header `Origin`.
    origins: Vec<String>,
    /// The content of `--token-file`. `None`: requests need no token.
    token: Option<String>,
}

impl Guards {
    pub fn new(options: &Options) -> Result<Self, String> {
        let token = options.token_file.as_deref().map(read_token).transpose()?;
        if token.is_none() {
            check_listen(options.listen)?;
        }
        Ok(Self { origins: options.origins.clone(), token })
    }

    /// Refuses requests of foreign pages, and of clients without the token.
    pub fn check(&self, exchange: &mut Exchange) -> Result<(), WebError> {
        let host = self.check_host(&exchange.request)?.to_owned();
        let origin = exchange.request.header("origin").map(str::to_owned);
        exchange.add_header("Vary", "Origin");
        let allowed = origin.as_ref().filter(|origin| self.origins.iter().any(|allowed| allowed == *origin));
        if let Some(origin) = allowed {
            exchange.add_header("Access-Control-Allow-Origin", origin);
            exchange.add_header("Access-Control-Allow-Credentials", "true");
            exchange.exposes_headers = true;
            if exchange.request.method == "OPTIONS" {
                // A browser sends this CORS preflight request without the token.
                exchange.add_header("Access-Control-Allow-Methods", "GET, HEAD, POST, PUT, DELETE");
                exchange.add_header("Access-Control-Allow-Headers", REQUEST_HEADERS);
                // The browser may reuse this answer for ten minutes.
                exchange.add_header("Access-Control-Max-Age", "600");
                return Err(WebError::Preflight);
            }
        } else if !matches!(exchange.request.method.as_str(), "GET" | "HEAD") {
            // Reads need no such check: without the headers above, the browser hides the answer from a foreign page.
            check_same_origin(&exchange.request, &host, origin.as_deref())?;
        }

        if self.has_token(&exchange.request) {
            return Ok(());
        }
        exchange.add_header("WWW-Authenticate", "Basic realm=\"Tercet\", charset=\"UTF-8\"");
        Err(WebError::new(
            "401 Unauthorized",
            "Refused",
            "the token is missing or wrong; send it as Bearer or as the password of Basic",
        ))
    }

    /// Returns the header `Host` if it is allowed. A foreign page can make its own host name point to this machine (DNS rebinding). The
    /// browser then sees a single origin, but still sends the foreign name in `Host`.
    fn check_host<'a>(&self, request: &'a Request) -> Result<&'a str, WebError> {
        let mut hosts = request.headers("host");
        let host = match (hosts.next(), hosts.next()) {
            (Some(host), None) => host,
            // Browsers always send `Host`, but health checks with HTTP/1.0 may not.
            (None, _) if !request.is_http_1_1 => "localhost",
            _ => return Err(WebError::bad_input("the request needs one Host header")),
        };

        let name = without_port(host);
        let address = name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name);
        let is_allowed = |origin: &String| without_port(host_of(origin)).eq_ignore_ascii_case(name);
        if address.parse::<IpAddr>().is_ok()
            || name.eq_ignore_ascii_case("localhost")
            || self.origins.iter().any(is_allowed)
        {
            return Ok(host);
        }
        let name = shown(name);
        Err(WebError::forbidden(format!(
            "host '{name}' is not allowed; start tercet web with --allow-origin https://{name}"
        )))
    }

    fn has_token(&self, request: &Request) -> bool {
        let Some(token) = &self.token else { return true };
        let Some((scheme, value)) = request.header("authorization").and_then(|value| value.split_once(' '))
        else {
            return false;
        };
        let value = value.trim();
        if scheme.eq_ignore_ascii_case("bearer") {
            return is_equal(value.as_bytes(), token.as_bytes());
        }
        // `Basic` has `user:password` in Base64. The user is ignored. Invalid Base64 gives no password, so it is refused.
        let decoded = BASE64.decode(value.as_bytes()).unwrap_or_default();
        let password = decoded.iter().position(|byte| *byte == b':').map(|colon| &decoded[colon + 1..]);
        scheme.eq_ignore_ascii_case("basic")
            && password.is_some_and(|password| is_equal(password, token.as_bytes()))
    }
}

/// Refuses a change that a browser sends for a page of another origin.
fn check_same_origin(request: &Request, host: &str, origin: Option<&str>) -> Result<(), WebError> {
    let is_same = match (request.header("sec-fetch-site"), origin) {
        // `none` means that the user has started the request, and not a page.
        (Some(site), _) => matches!(site, "same-origin" | "none"),
        (None, Some(origin)) => host_of(origin).eq_ignore_ascii_case(host),
        // A client without either header is not a browser.
        (None, None) => true,
    };
    if is_same {
        return Ok(());
    }
    let origin = shown(origin.unwrap_or("another page"));
    Err(WebError::forbidden(format!(
        "{origin} may not change anything here; to trust it, start tercet web with --allow-origin"
    )))
}

/// `https://a:1` → `a:1`.
fn host_of(origin: &str) -> &str {
    origin.split_once("://").map_or("", |(_, host)| host)
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}

/// Compares in constant time, so that the duration doesn't reveal how much of the token is correct.
fn is_equal(given: &[u8], token: &[u8]) -> bool {
    let differences = given.iter().zip(token).fold(0, |differences, (a, b)| differences | (a ^ b));
    given.len() == token.len() && std::hint::black_box(differences) == 0
}

fn check_listen(listen: SocketAddr) -> Result<(), String> {
    if listen.ip().to_canonical().is_loopback() {
        return Ok(());
    }
    Err(format!("other machines can reach {listen}; add --token-file, or listen on 127.0.0.1"))
}

fn read_token(path: &Path) -> Result<String, String> {
    let name = path.display();
    let bytes = read_at_most(path, TOKEN_FILE_BYTES_MAX)
        .map_err(|error| format!("cannot read the token in {name}: {error}"))?;
    let text = String::from_utf8_lossy(&bytes);
    let token = text.trim_start_matches('\u{feff}').trim_end();
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(format!("{name} needs one line with the token: letters, digits and signs"));
    }
    Ok(token.to_owned())
}

/// The value of `--allow-origin`, as browsers write it.
pub fn parse_origin(text: &str) -> Result<String, String> {
    let origin = text.trim_end_matches('/').to_ascii_lowercase();
    let is_host = |host: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_[]:".contains(&byte);
        !without_port(host).is_empty() && host.bytes().all(is_allowed)
    };
    match origin.split_once("://") {
        Some((scheme @ ("http" | "https"), host)) if is_host(host) => {
            // A browser leaves out the default port.
            let port = if scheme == "http" { ":80" } else { ":443" };
            Ok(origin.strip_suffix(port).unwrap_or(&origin).to_owned())
        }
        _ => Err("use the beginning of a page's address, as in https://log.example.com".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::{is_equal, parse_origin, without_port};

    #[test]
    fn origins_are_written_as_browsers_do() {
        for (text, origin) in [
            ("https://Log.Example.com/", "https://log.example.com"),
            ("https://log.example.com:443", "https://log.example.com"),
            ("http://log.example.com:443", "http://log.example.com:443"),
            ("http://[::1]:80", "http://[::1]"),
        ] {
            assert_eq!(parse_origin(text).unwrap(), origin);
        }
        for bad in
            ["", "*", "log.example.com", "ftp://a", "https://", "https://:443", "https://a/b", "https://a b"]
        {
            assert!(parse_origin(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn port_is_no_part_of_a_host() {
        for (host, name) in [("a:1", "a"), ("a", "a"), ("[::1]:80", "[::1]"), ("[::1]", "[::1]")] {
            assert_eq!(without_port(host), name);
        }
    }

    #[test]
    fn only_the_whole_token_is_equal() {
        assert!(is_equal(b"abc", b"abc"));
        for given in ["", "ab", "abd", "abcd"] {
            assert!(!is_equal(given.as_bytes(), b"abc"), "{given}");
        }
    }
}
