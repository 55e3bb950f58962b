//! TCP connections and listeners with mio. This module moves bytes and doesn't know the messages.
//!
//! - [`MioNet`] implements [`crate::base::net::Net`] for the operating system. The simulator has its own
//!   implementation.
//! - [`Poller`] waits for streams, also for those that have moved into [`shared_memory`].
//! - [`bind_listener`] opens a listening port.
//! - [`InBuffer`] holds received bytes; [`OutQueue`] holds bytes to send.
//! - [`Credentials`] make streams use TLS.
//! - [`Resolver`] finds the IP addresses of host names, on a thread of its own.
//!
//! Only the poller blocks its caller. The runner of a thread owns it, and passes its events to the agents.

mod close_order;
#[cfg(feature = "tls")]
mod credentials;
mod in_buffer;
mod listener;
mod mio_net;
mod out_queue;
mod poller;
mod resolver;
pub mod shared_memory;
mod socket;
#[cfg(feature = "tls")]
mod tls;
#[cfg(not(feature = "tls"))]
#[path = "no_tls.rs"]
mod tls;

use std::path::PathBuf;

pub use close_order::raise_listener;
#[cfg(feature = "tls")]
pub use credentials::read_server_config;
pub use in_buffer::{InBuffer, OverLimit, ReadOutcome, ReadUntil, SharedBytes};
pub use listener::{BindError, bind_listener};
pub use mio_net::{AgentReadiness, MioNet, MioStream, SharedCredentials};
pub use out_queue::{FlushOutcome, OutQueue};
pub use poller::Poller;
pub use resolver::{ADDRESS_CHECK_NS, LookUp, Resolver, look_up};
pub use tls::{Credentials, CredentialsError};

/// The files with a certificate, its key, and the accepted CAs. They can be the same file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CredentialFiles {
    /// The certificate.
    pub cert: PathBuf,
    /// The key.
    pub key: PathBuf,
    /// The CAs.
    pub ca: PathBuf,
}

impl CredentialFiles {
    /// Without files of their own, the key and the CAs are in `cert`.
    #[must_use]
    pub fn new(cert: PathBuf, key: Option<PathBuf>, ca: Option<PathBuf>) -> Self {
        Self { key: key.unwrap_or_else(|| cert.clone()), ca: ca.unwrap_or_else(|| cert.clone()), cert }
    }
}

impl From<PathBuf> for CredentialFiles {
    fn from(cert: PathBuf) -> Self {
        Self::new(cert, None, None)
    }
}

#[cfg(test)]
mod tests;
