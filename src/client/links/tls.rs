//! Closes a broken connection, and adds advice if TLS was the reason.
//!
//! One node can have a wrong certificate, so one failure is only retried. If TLS fails with all servers, the call fails at once. An open
//! publisher, subscriber or consumer keeps retrying instead (its policy is no longer `strict`), because a certificate can be replaced.
//!
//! This file changes only [`Links`]: it records the failure, and lengthens the pause before the next attempt.

use std::io;

use tercet_core::base::tls::TlsError;

use super::Links;
use crate::error::Error;

impl Links {
    /// Closes a connection that broke. Returns an error if TLS fails with all servers.
    pub(super) fn on_stream_error(&mut self, slot: usize, error: &io::Error) -> Result<(), Error> {
        let Some(reason) = TlsError::of(error) else {
            self.fail(slot, error.to_string());
            return Ok(());
        };
        let advice = match reason {
            TlsError::NotTls => "; connect without a certificate, or set security.tls_cert on the node",
            TlsError::OtherCa { .. } => "; use a client file of this cluster",
            _ => "",
        };
        let text = format!("{reason}{advice}");
        self.links[slot].has_tls_failed = self.uses_list(slot);
        self.fail(slot, text.clone());
        if self.policy.strict && self.servers().all(|link| link.has_tls_failed) {
            return Err(Error::Tls { server: self.links[slot].address, text });
        }
        Ok(())
    }
}
