//! The arguments of `tercet web`, and its start and stop. `tercet_gateway::web` is the server.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use tercet_gateway::web::{
    Options, READER_DESCRIPTORS, READERS_MAX, Server, StartError, TIMEOUT, parse_origin,
};
use tercet_node::lifecycle::raise_file_limit;
use tercet_ops::health::ANSWER_TIMEOUT;

use crate::args::connect::{self, TlsOptions};
use crate::terminal::exit::{Failure, Outcome};
use crate::terminal::heap::limit_heaps;
use crate::terminal::interrupt::{exit_at_second, node_signals};
use crate::terminal::output::print_stderr;

#[derive(Args)]
#[command(
    after_help = "All users have the permissions of --tls-cert. For users with other permissions, start another `tercet web`.\n\
It serves no TLS. For other machines, put a proxy with TLS in front of it, and name the proxy's address with --allow-origin."
)]
pub struct WebOptions {
    /// Client addresses of the nodes, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    pub servers: String,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Address for browsers and programs. If other machines can reach it, it needs --token-file
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:8080")]
    pub listen: SocketAddr,
    /// Also accept events, calls of the service, and changes of tables
    #[arg(long)]
    pub allow_publish: bool,
    /// Accept requests of the pages at this address, such as https://log.example.com. Can be repeated
    #[arg(long, value_name = "URL", value_parser = parse_origin)]
    pub allow_origin: Vec<String>,
    /// File with a token that each client must send, as `Authorization: Bearer TOKEN`. Browsers ask for it as a password
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
}

pub fn run(options: &WebOptions) -> Outcome {
    // All threads of the process share one heap from here on. A heap for each thread could exceed `ulimit -v`.
    limit_heaps();
    let cluster = |timeout| connect::cluster(&options.servers, &options.tls, "tercet web", timeout);
    let for_requests = cluster(TIMEOUT)?;
    let for_overview = cluster(ANSWER_TIMEOUT)?;
    let mut signals = node_signals()?;
    let own = Options {
        listen: options.listen,
        allows_publish: options.allow_publish,
        origins: options.allow_origin.clone(),
        token_file: options.token_file.clone(),
        readers_max: fit_readers(raise_file_limit()),
    };
    let server = Server::start(for_requests, for_overview, &own).map_err(|error| match error {
        StartError::BadOption(_) => Failure::usage(error),
        StartError::Cluster(error) => error.into(),
    })?;
    let mode = if options.allow_publish { "" } else { " (read-only; --allow-publish also accepts events)" };
    print_stderr(format_args!("web is ready: http://{}{mode}", options.listen));

    signals.forever().next();
    exit_at_second(signals);
    server.stop();
    Ok(ExitCode::SUCCESS)
}

/// Readers get 3/4 of the descriptors, so that other requests find some.
fn fit_readers(files: usize) -> usize {
    let readers_max = READERS_MAX.min(files / 4 * 3 / READER_DESCRIPTORS);
    if readers_max < READERS_MAX {
        print_stderr(format_args!(
            "warning: the limit of open files ({files}) allows only {readers_max} readers instead of {READERS_MAX}; raise it \
             (`ulimit -n`, or LimitNOFILE in systemd)"
        ));
    }
    readers_max
}
