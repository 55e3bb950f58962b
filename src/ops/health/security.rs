//! What is wrong with the certificate and the clients file of a node.
//!
//! The *clients file* has the permissions of each client. The checks read only the counters in a node's status, and this machine's clock.
//! They open no file. Counters are numbers, so `join_text` assembles a text from their names.

use std::time::{Duration, SystemTime};

use super::{Finding, counter, finding};
use crate::NodeStatus;
use crate::base::tls::ClientRefusal;
use crate::base::units::age_text;
use crate::metrics::{join_text, names};

/// Reports missing or expiring certificates, invalid files, and a node that accepts connections without TLS.
pub(super) fn check_security(status: &NodeStatus) -> Vec<Finding> {
    let page = "certificates.md";
    let mut found = Vec::new();
    if counter(status, names::IS_OPEN_TO_ALL) > 0 {
        let advice = "Anyone who reaches this node can read and change everything. Create certificates with `tercet certs`";
        found.push(finding("no certificates", advice, page));
    }
    let problem = join_text(names::SECURITY_PROBLEM, &status.counters);
    if !problem.is_empty() {
        let advice = format!("The old content stays in force. Reason: {problem}");
        found.push(finding("a file of [security] is invalid", advice, page));
    }
    if counter(status, names::ALLOWS_PLAINTEXT) > 0 {
        // The counter `NAME.ADDRESS` has the Unix time of the last connection without TLS.
        let last = |name: &str| {
            let parse_counter = |(key, at): &(String, u64)| {
                Some((key.strip_prefix(name)?.strip_prefix('.')?.to_owned(), *at))
            };
            let (address, at) = status.counters.iter().find_map(parse_counter)?;
            let time = Duration::from_secs(at);
            let ago = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH + time).unwrap_or_default();
            Some(format!("{address}, {} ago", age_text(ago)))
        };
        let describe = |name| last(name).unwrap_or_else(|| "none since its start".to_owned());
        let client = describe(names::PLAINTEXT_CLIENT);
        let peer = describe(names::PLAINTEXT_PEER);
        let advice = format!(
            "Last client without TLS: {client}. Last node without TLS: {peer}. When no new ones appear, remove allow_plaintext"
        );
        found.push(finding("accepts connections without TLS", advice, page));
    }
    found.extend(check_certificate(status));
    found
}

fn check_certificate(status: &NodeStatus) -> Option<Finding> {
    let page = "certificates.md";
    let renew = "Renew it: with `tercet certs --renew`, or at your own CA. No restart is needed";
    if let Some(refusal) = ClientRefusal::from_code(counter(status, names::CLIENT_REFUSAL)) {
        let has_no_clients = refusal == ClientRefusal::NoClients;
        let advice = if has_no_clients { "Add them, on all nodes" } else { renew };
        return Some(finding(format!("refuses new clients: {refusal}"), advice, page));
    }
    let time = |name| match counter(status, name) {
        0 => None,
        seconds => SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds)),
    };
    let end = time(names::CERTIFICATE_END)?;
    let renewal = time(names::CERTIFICATE_RENEWAL)?;
    let now = SystemTime::now();
    (now >= renewal).then(|| {
        let note = match end.duration_since(now) {
            Ok(left) => format!("its certificate expires in {}", age_text(left)),
            Err(_) => "its certificate has expired".to_owned(),
        };
        finding(note, renew, page)
    })
}
