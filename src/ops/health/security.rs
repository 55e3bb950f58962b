//! What is wrong with the certificate and the clients file of a node.
//!
//! The *clients file* has the permissions of each client. The checks read only a node's status, and this machine's clock.

use std::time::{Duration, SystemTime};

use tercet_client::NodeStatus;
use tercet_core::base::status::{StatusText, TextKind};
use tercet_core::base::tls::ClientRefusal;
use tercet_core::base::units::age_text;

use super::alerts::Alert;
use super::{Finding, finding};

/// Reports missing or expiring certificates, invalid files, and a node that accepts connections without TLS.
pub(super) fn check_security(status: &NodeStatus) -> Vec<Finding> {
    let page = "certificates.md";
    let mut found = Vec::new();
    if status.metrics.is_open_to_all {
        let advice = "Anyone who reaches this node can read and change everything. Create certificates with `tercet certs`";
        found.push(finding("no certificates", advice, page, Alert::NoCertificates));
    }
    if let Some(problem) = status.find_text(TextKind::SecurityProblem) {
        let advice = format!("The old content stays in force. Reason: {problem}");
        found.push(finding("a file of [security] is invalid", advice, page, Alert::NoMetric));
    }
    if status.metrics.allows_plaintext {
        let last = |kind| {
            let StatusText { text: address, unix_seconds, .. } =
                status.texts.iter().find(|it| it.kind == kind)?;
            let time = Duration::from_secs(*unix_seconds);
            let ago = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH + time).unwrap_or_default();
            Some(format!("{address}, {} ago", age_text(ago)))
        };
        let describe = |kind| last(kind).unwrap_or_else(|| "none since its start".to_owned());
        let client = describe(TextKind::PlaintextClient);
        let peer = describe(TextKind::PlaintextPeer);
        let advice = format!(
            "Last client without TLS: {client}. Last node without TLS: {peer}. When no new ones appear, remove allow_plaintext"
        );
        found.push(finding("accepts connections without TLS", advice, page, Alert::NoMetric));
    }
    found.extend(check_certificate(status));
    found
}

fn check_certificate(status: &NodeStatus) -> Option<Finding> {
    let page = "certificates.md";
    let renew = "Renew it: with `tercet certs --renew`, or at your own CA. No restart is needed";
    if let Some(refusal) = ClientRefusal::from_code(status.metrics.client_refusal) {
        let has_no_clients = refusal == ClientRefusal::NoClients;
        let advice = if has_no_clients { "Add them, on all nodes" } else { renew };
        return Some(finding(
            format!("refuses new clients: {refusal}"),
            advice,
            page,
            Alert::NodeRefusesClients,
        ));
    }
    let time = |unix_seconds| match unix_seconds {
        0 => None,
        seconds => SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds)),
    };
    let end = time(status.metrics.certificate_end)?;
    let renewal = time(status.metrics.certificate_renewal)?;
    let now = SystemTime::now();
    (now >= renewal).then(|| {
        let note = match end.duration_since(now) {
            Ok(left) => format!("its certificate expires in {}", age_text(left)),
            Err(_) => "its certificate has expired".to_owned(),
        };
        finding(note, renew, page, Alert::CertificateExpires)
    })
}
