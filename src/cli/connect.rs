//! Helpers that all client commands share.

use std::time::Duration;

use crate::Cluster;
use crate::cli::args::TlsOptions;
use crate::cli::exit::Failure;

/// The cluster of `--servers`. The nodes' logs show `client_name`.
pub fn cluster(
    servers: &str,
    tls: &TlsOptions,
    client_name: &str,
    timeout: Duration,
) -> Result<Cluster, Failure> {
    let cluster = Cluster::new(servers)?.with_client_name(client_name).with_timeout(timeout);
    Ok(match &tls.tls_cert {
        Some(cert) => cluster.with_tls_files(
            cert,
            tls.tls_key.as_ref().unwrap_or(cert),
            tls.tls_ca.as_ref().unwrap_or(cert),
        )?,
        None => cluster,
    })
}

pub fn check_topic(topic: &str) -> Result<(), Failure> {
    let why = match crate::entry::validate_topic(topic) {
        Ok(()) => return Ok(()),
        Err(error) => error,
    };
    Err(Failure::usage(format!(
        "bad --topic '{}': {why}; use 1 to 255 bytes without spaces, control characters or '*'",
        topic.escape_debug()
    )))
}
