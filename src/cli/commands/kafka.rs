//! `tercet kafka`: the options and signals of the gateway for Kafka clients.
//!
//! The gateway itself is in `tercet_gateway::kafka::gateway`. This file refuses an unprotected public address, fits the limits to the number of
//! open files, and serves until a signal arrives.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use clap::{ArgAction, Args};
use tercet_core::base::address::Address;
use tercet_core::base::heap::release_free_memory;
use tercet_gateway::kafka::gateway::{Gateway, Options, Ports, TIMEOUT, serve};
use tercet_node::lifecycle::raise_file_limit;

use crate::args::connect::{self, TlsOptions};
use crate::terminal::exit::{FAILED, Failure, Outcome};
use crate::terminal::heap::{keep_freed_memory, limit_heaps};
use crate::terminal::interrupt::{exit_at_second, node_signals};
use crate::terminal::output::print_stderr;

#[derive(Args)]
#[command(
    after_help = "A topic has up to 64 partitions. There are no transactions, and no topic is compacted.\n\
Without --logins, all clients have the permissions of --tls-cert."
)]
pub struct KafkaOptions {
    /// Client addresses of the nodes, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    pub servers: String,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Address for Kafka clients. If other machines can reach it, it needs --logins and --listen-cert
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:9092")]
    pub listen: SocketAddr,
    /// The address at which clients reach this gateway, if it is not that of --listen
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<Address>,
    /// The addresses at which clients reach all gateways, comma-separated. Give each gateway the same list
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub gateways: Vec<Address>,
    /// Also accept events, create topics and delete groups
    #[arg(long)]
    pub allow_publish: bool,
    /// Let clients keep a topic for longer than the log does, with retention.ms or compaction
    #[arg(long, requires = "allow_publish")]
    pub allow_keep: bool,
    /// Let administrators delete topics
    #[arg(long, requires = "allow_publish")]
    pub allow_delete: bool,
    /// As in Kafka, a topic without events is unknown until a client creates it. Use false for topics that only Tercet's clients write
    #[arg(long, value_name = "BOOL", default_value_t = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", action = ArgAction::Set)]
    pub strict_topics: bool,
    /// File with a section for each login, which has a `password` and a `tls_cert`. Clients log in with SASL PLAIN
    #[arg(long, value_name = "FILE")]
    pub logins: Option<PathBuf>,
    /// File with a key, and a certificate for this gateway's host name. Clients must then use TLS
    #[arg(long, value_name = "FILE")]
    pub listen_cert: Option<PathBuf>,
    /// Accept clients from other machines without a login
    #[arg(long, conflicts_with = "logins")]
    pub allow_anonymous: bool,
    /// Address for /metrics, /livez and /readyz
    #[arg(long, value_name = "IP:PORT")]
    pub http_listen: Option<SocketAddr>,
}

const CONNECTIONS_MAX: usize = 1024;
/// The maximum number of publishers, and that of subscribers.
const OPEN_MAX: usize = 256;
/// Open files for these limits: one for each connection, up to ten for each publisher and subscriber, and those of the logins.
const FILES_NEEDED: usize = 8192;

pub fn run(options: &KafkaOptions) -> Outcome {
    let listen = options.listen;
    let is_protected = options.logins.is_some() && options.listen_cert.is_some();
    if !(listen.ip().to_canonical().is_loopback() || is_protected || options.allow_anonymous) {
        return Err(Failure::usage(format!(
            "other machines can reach {listen}; add --logins and --listen-cert, or --allow-anonymous"
        )));
    }

    limit_heaps();
    keep_freed_memory();
    let Limits { connections_max, open_max } = fit_limits(raise_file_limit());
    let mut signals = node_signals()?;
    let cluster = connect::cluster(&options.servers, &options.tls, "tercet kafka", TIMEOUT)?;

    let handle = signals.handle();
    let own = Options {
        listen: listen.into(),
        advertise: options.advertise.clone(),
        gateways: options.gateways.clone(),
        allows_publish: options.allow_publish,
        allows_keep: options.allow_keep,
        allows_delete: options.allow_delete,
        has_strict_topics: options.strict_topics,
        logins: options.logins.clone(),
        open_max,
    };
    let gateway = Arc::new(Gateway::new(cluster, &own, move || handle.close()).map_err(Failure::usage)?);
    let ports = Ports {
        listen,
        listen_cert: options.listen_cert.clone(),
        http_listen: options.http_listen,
        connections_max,
    };
    let _http = serve(&gateway, &ports, release_free_memory).map_err(Failure::usage)?;
    let mode = if options.allow_publish { "" } else { " (read-only; --allow-publish also accepts events)" };
    print_stderr(format_args!("kafka is ready: {listen}{mode}"));

    // The gateway can also end this wait, by closing `handle`.
    signals.forever().next();
    if let Some(problem) = gateway.problem() {
        return Err(Failure::new(FAILED, problem));
    }
    exit_at_second(signals);
    gateway.stop();
    Ok(ExitCode::SUCCESS)
}

struct Limits {
    connections_max: usize,
    /// The maximum number of publishers, and that of subscribers.
    open_max: usize,
}

/// Lowers the limits in proportion, and warns, if the process can open fewer files than they need.
fn fit_limits(files: usize) -> Limits {
    let scale = |most: usize| (most * files.min(FILES_NEEDED) / FILES_NEEDED).max(1);
    let connections = scale(CONNECTIONS_MAX);
    if files < FILES_NEEDED {
        print_stderr(format_args!(
            "warning: the limit of open files ({files}) allows only {connections} connections instead of {CONNECTIONS_MAX}; raise it \
             to {FILES_NEEDED} (`ulimit -n`, or LimitNOFILE in systemd)"
        ));
    }
    Limits { connections_max: connections, open_max: scale(OPEN_MAX) }
}
