//! The arguments of commands that connect to a cluster.
//!
//! They are defined once, so that these commands have the same flags and environment variables. `cluster` turns them into a client: it
//! looks up host names and reads the certificate, but connects to no node. `check_topic` checks the value of `--topic`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use tercet_client::Cluster;
use tercet_core::base::text::shown;

use super::parse_timeout;
use crate::terminal::exit::Failure;

#[derive(Args, Clone, Default)]
pub struct TlsOptions {
    /// This client's certificate, for clusters with certificates. `tercet certs` creates it
    #[arg(long, env = "TERCET_TLS_CERT", value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// The certificate's key, if it is in another file
    #[arg(long, env = "TERCET_TLS_KEY", value_name = "FILE", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
    /// The CA of the cluster, if it is in another file
    #[arg(long, env = "TERCET_TLS_CA", value_name = "FILE", requires = "tls_cert")]
    pub tls_ca: Option<PathBuf>,
}

#[derive(Args)]
pub struct ClusterOptions {
    /// Client addresses of one or more nodes, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    pub servers: String,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Give up after this long
    #[arg(long, default_value = "5s", value_parser = parse_timeout)]
    pub timeout: Duration,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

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
    let why = match tercet_core::entry::validate_topic(topic) {
        Ok(()) => return Ok(()),
        Err(error) => error,
    };
    Err(Failure::usage(format!(
        "bad --topic '{}': {why}; use 1 to 255 bytes without spaces, control characters or '*'",
        shown(topic)
    )))
}
