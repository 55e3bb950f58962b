//! Names in the certificates of a cluster, and why a connection with TLS fails.
//!
//! A certificate identifies a node or a client by a DNS name such as `node-1.tercet.internal`, which doesn't depend on its address.
//! This file has only names and types; `net` does the handshake.
//!
//! [`Validity`] gives nodes, clients and health checks the same time for a renewal. A node reports a [`ClientRefusal`] in its status.

use std::io;
use std::time::{Duration, SystemTime};

use super::ids::NodeId;

/// Every node's certificate has this name. Clients expect it.
pub const ANY_NODE: &str = "node.tercet.internal";
/// A warning comes at most this long before the end of a certificate.
const EXPIRY_WARNING: Duration = Duration::from_secs(30 * 86_400);
const DOMAIN: &str = ".tercet.internal";
const CLIENT_DOMAIN: &str = ".client.tercet.internal";

/// The name that only this node's certificate has.
#[must_use]
pub fn node_name(node: NodeId) -> String {
    format!("node-{node}{DOMAIN}")
}

/// When a certificate is valid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Validity {
    /// The first moment.
    pub start: SystemTime,
    /// The last moment.
    pub end: SystemTime,
}

impl Validity {
    /// Whether it is valid now.
    #[must_use]
    pub fn is_now(&self) -> bool {
        (self.start..=self.end).contains(&SystemTime::now())
    }

    /// Whether it ends within a minute.
    #[must_use]
    pub fn ends_soon(&self) -> bool {
        self.end < SystemTime::now() + Duration::from_secs(60)
    }

    /// When the certificate should be renewed: 30 days before its end, or a quarter of its validity if that is shorter.
    /// With 30 days alone, a short-lived certificate would always cause a warning.
    #[must_use]
    pub fn renewal(&self) -> SystemTime {
        let whole = self.end.duration_since(self.start).unwrap_or_default();
        self.end - EXPIRY_WARNING.min(whole / 4)
    }
}

/// Why a node refuses all new clients, or soon will. The numbers are those of a counter.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ClientRefusal {
    /// Clients refuse the node's certificate.
    #[error("its certificate is not valid now")]
    Certificate = 1,
    /// The node knows no client, and one has tried to connect.
    #[error("its clients file names nobody")]
    NoClients = 2,
    /// The node refuses nobody yet. The warning comes early, because clients need some time to connect to a new leader.
    #[error("its certificate expires within a minute")]
    ExpiresSoon = 3,
}

impl ClientRefusal {
    /// The reason with this number. A newer node may have other ones.
    #[must_use]
    pub const fn from_code(code: u64) -> Option<Self> {
        match code {
            1 => Some(Self::Certificate),
            2 => Some(Self::NoClients),
            3 => Some(Self::ExpiresSoon),
            _ => None,
        }
    }
}

/// The certificate of the other end. A CA of the cluster has signed it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Certificate {
    /// Its DNS names, in lower case.
    pub names: Vec<String>,
    /// `sha256:` and the hash of the certificate.
    pub fingerprint: String,
    /// The hash of the CA's name and key.
    pub authority: String,
}

impl Certificate {
    /// Whether it belongs to a node.
    #[must_use]
    pub fn is_of_a_node(&self) -> bool {
        self.names.iter().any(|name| name == ANY_NODE)
    }

    /// Whether the certificate belongs to `node`.
    #[must_use]
    pub fn is_of(&self, node: NodeId) -> bool {
        self.names.contains(&node_name(node))
    }

    /// The name of the client to which it belongs.
    #[must_use]
    pub fn client(&self) -> Option<&str> {
        self.names.iter().find_map(|name| name.strip_suffix(CLIENT_DOMAIN))
    }
}

/// Why a connection with TLS has failed. Each text continues a sentence that starts with the other end.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TlsError {
    /// The other end has sent bytes that are not TLS.
    #[error("does not use TLS")]
    NotTls,
    /// The other end's certificate is signed by an unknown CA.
    #[error("belongs to another CA than {file}, or sends no intermediate certificate")]
    OtherCa {
        /// The file with the known CAs.
        file: String,
    },
    /// The other end's certificate is not valid now.
    #[error(
        "has a certificate that has expired or is not valid yet; install a new one there, without a restart, or compare the \
         clocks"
    )]
    Expired,
    /// The other end's certificate has another name.
    #[error("has no certificate for {expected}; check the address, and which file this node uses")]
    OtherName {
        /// The expected name.
        expected: String,
    },
    /// The other end has no certificate.
    #[error("has no certificate; use --tls-cert or tls_cert")]
    NoCertificate,
    /// The other end finds that this end's certificate is not valid now.
    #[error(
        "refuses this certificate: it has expired or is not valid yet; renew it (with `tercet certs --renew`, or at your \
         own CA), or compare the clocks"
    )]
    RefusedAsExpired,
    /// The other end doesn't know the CA of this end's certificate.
    #[error("refuses this certificate: it belongs to another CA; use a file of this cluster")]
    RefusedCa,
    /// Any other reason.
    #[error("has failed to set up TLS: {0}")]
    Other(String),
}

impl TlsError {
    /// Extracts the TLS error from the I/O error of a stream. `None`: the error has another cause.
    #[must_use]
    pub fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

impl From<TlsError> for io::Error {
    fn from(error: TlsError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Lets each section of a PEM file start a line. The parser would skip one that follows a byte order mark, or a joined file without a
/// final newline.
#[must_use]
pub fn separate_sections(pem: &[u8]) -> String {
    String::from_utf8_lossy(pem).replace('\u{feff}', "").replace("----------BEGIN ", "-----\n-----BEGIN ")
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::{ANY_NODE, Certificate, NodeId, Validity, node_name};

    #[test]
    fn renewal_depends_on_the_validity() {
        let day = Duration::from_secs(86_400);
        let left_at_renewal = |days: u32| {
            let validity =
                Validity { start: SystemTime::UNIX_EPOCH, end: SystemTime::UNIX_EPOCH + day * days };
            validity.end.duration_since(validity.renewal()).unwrap()
        };
        assert_eq!([1, 100, 3_650].map(left_at_renewal), [day / 4, day * 25, day * 30]);
    }

    #[test]
    fn certificate_names_its_owner() {
        let certificate = |names: &[&str]| Certificate {
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            fingerprint: String::new(),
            authority: String::new(),
        };
        let node = certificate(&["node-2.tercet.internal", ANY_NODE]);
        assert_eq!(node_name(NodeId(2)), "node-2.tercet.internal");
        assert!(node.is_of_a_node() && node.is_of(NodeId(2)) && !node.is_of(NodeId(22)));
        assert_eq!(node.client(), None);
        let client = certificate(&["billing.client.tercet.internal"]);
        assert_eq!(client.client(), Some("billing"));
        assert!(!client.is_of_a_node() && !client.is_of(NodeId(2)));
    }
}
