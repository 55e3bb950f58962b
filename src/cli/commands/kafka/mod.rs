//! `tercet kafka`: a gateway for the clients of Kafka. It is an ordinary client of the cluster, and stores nothing itself.
//!
//! Each connection has a thread, which answers its requests in order. The threads share a [`Gateway`].

mod account;
mod allowed;
mod brokers;
mod budget;
mod connection;
mod coordinator;
mod ends;
mod fetch;
mod gateway;
mod group;
mod history;
mod inbox;
mod log;
mod logins;
mod offsets;
mod pool;
mod positions;
mod produce;
mod producers;
mod topics;

use std::hash::{BuildHasher, RandomState};
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;

use self::gateway::Gateway;
use self::history::History;
use self::log::warn;
use crate::base::address::Address;
use crate::cli::args::connect::TlsOptions;
use crate::cli::terminal::exit::{FAILED, Failure, Outcome};
use crate::cli::terminal::heap::{limit_heaps, release_free_memory};
use crate::cli::terminal::interrupt::{exit_at_second, node_signals};
use crate::cli::terminal::output::print_stderr;
use crate::node::raise_file_limit;

#[derive(Args)]
#[command(
    after_help = "A topic has one partition, and every valid name exists. There are no transactions and no compacted topics.\n\
Without --logins, all clients have the permissions of --tls-cert."
)]
pub struct KafkaOptions {
    /// Client addresses of the nodes, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    pub servers: String,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Address for the clients of Kafka. If other machines can reach it, it needs --logins and --listen-cert
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:9092")]
    pub listen: SocketAddr,
    /// The address at which clients reach this gateway, if it is not that of --listen
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<Address>,
    /// The addresses at which clients reach all gateways, comma-separated. Give each gateway the same list
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub gateways: Vec<Address>,
    /// Also accept events
    #[arg(long)]
    pub allow_publish: bool,
    /// File with a table for each login, which has a `password` and a `tls_cert`. Clients log in with SASL PLAIN
    #[arg(long, value_name = "FILE")]
    pub logins: Option<PathBuf>,
    /// File with a key, and a certificate for this gateway's host name. Clients must then use TLS
    #[arg(long, value_name = "FILE")]
    pub listen_cert: Option<PathBuf>,
    /// Accept clients from other machines without a login
    #[arg(long, conflicts_with = "logins")]
    pub allow_anonymous: bool,
}

const CONNECTIONS_MAX: usize = 1024;
/// Of publishers, and of subscribers.
const OPEN_MAX: usize = 256;
/// Open files for these limits: one for each connection, up to ten for each publisher and subscriber, and those of the logins.
const FILES_NEEDED: usize = 8192;
/// Limits of a process often count the whole stack of each thread.
const STACK_BYTES: usize = 512 << 10;
/// After a failure to accept a connection.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const TIDY_INTERVAL: Duration = Duration::from_secs(1);
/// How often the positions of groups at quiet topics move on.
const ADVANCE_INTERVAL: Duration = Duration::from_secs(10);

pub fn run(options: &KafkaOptions) -> Outcome {
    let listen = options.listen;
    let is_protected = options.logins.is_some() && options.listen_cert.is_some();
    if !(listen.ip().to_canonical().is_loopback() || is_protected || options.allow_anonymous) {
        return Err(Failure::usage(format!(
            "other machines can reach {listen}; add --logins and --listen-cert, or --allow-anonymous"
        )));
    }
    limit_heaps();
    let (connections_max, open_max) = fit_limits(raise_file_limit());
    let mut signals = node_signals()?;
    let history = Arc::new(History::new(signals.handle()));
    let gateway = Arc::new(Gateway::new(options, open_max, Arc::clone(&history))?);
    let listener = crate::kafka::listen(listen).map_err(Failure::usage)?;
    spawn("kafka", &gateway, move |gateway| accept_all(gateway, &listener, connections_max))?;
    spawn("kafka-tidy", &gateway, |gateway| repeat(TIDY_INTERVAL, || gateway.tidy()))?;
    spawn("kafka-advance", &gateway, |gateway| {
        repeat(ADVANCE_INTERVAL, || {
            offsets::advance_quiet_topics(gateway);
            gateway.producers.delete_idle();
            release_free_memory();
        });
    })?;
    for other in gateway.brokers.others() {
        spawn("kafka-check", &gateway, move |gateway| gateway.brokers.watch(other))?;
    }
    let mode = if options.allow_publish { "" } else { " (read-only; --allow-publish also accepts events)" };
    print_stderr(format_args!("kafka is ready: {listen}{mode}"));
    signals.forever().next();
    if let Some(problem) = history.problem() {
        return Err(Failure::new(FAILED, problem));
    }
    exit_at_second(signals);
    gateway.stop();
    Ok(ExitCode::SUCCESS)
}

/// The limits of connections, and of publishers and subscribers, for so many open files.
fn fit_limits(files: usize) -> (usize, usize) {
    let [connections, open] =
        [CONNECTIONS_MAX, OPEN_MAX].map(|most| (most * files.min(FILES_NEEDED) / FILES_NEEDED).max(1));
    if files < FILES_NEEDED {
        print_stderr(format_args!(
            "warning: the limit of open files ({files}) allows only {connections} connections instead of {CONNECTIONS_MAX}; raise it \
             to {FILES_NEEDED} (`ulimit -n`, or LimitNOFILE in systemd)"
        ));
    }
    (connections, open)
}

fn spawn(
    name: &str,
    gateway: &Arc<Gateway>,
    work: impl FnOnce(&Arc<Gateway>) + Send + 'static,
) -> std::io::Result<()> {
    let gateway = Arc::clone(gateway);
    std::thread::Builder::new()
        .name(name.to_owned())
        .stack_size(STACK_BYTES)
        .spawn(move || work(&gateway))
        .map(drop)
}

fn random_u64() -> u64 {
    RandomState::new().hash_one((std::process::id(), Instant::now()))
}

fn repeat(interval: Duration, work: impl Fn()) {
    loop {
        std::thread::sleep(interval);
        work();
    }
}

fn accept_all(gateway: &Arc<Gateway>, listener: &TcpListener, connections_max: usize) {
    // Each connection has a clone.
    let open = Arc::new(());
    for number in 0.. {
        let started = listener.accept().and_then(|(stream, client)| {
            if Arc::strong_count(&open) > connections_max {
                warn(format_args!(
                    "{connections_max} connections are open, so new ones are closed; start more gateways"
                ));
                return Ok(());
            }
            let open = Arc::clone(&open);
            spawn("kafka-client", gateway, move |gateway| {
                connection::serve(gateway, stream, client.ip().to_canonical(), number);
                drop(open);
            })
        });
        if let Err(error) = started {
            warn(format_args!("cannot accept a connection: {error}; check the limits of this process"));
            std::thread::sleep(RETRY_INTERVAL);
        }
    }
}
