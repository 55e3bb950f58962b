//! `tercet service snapshot` makes the nodes compare the states of their service, and waits until a snapshot is valid.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use tercet_ops::health::service::require_state;

use crate::args::connect::{self, TlsOptions};
use crate::args::parse_timeout;
use crate::terminal::exit::{Failure, Outcome};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output;

#[derive(Subcommand)]
pub enum ServiceCommand {
    /// Store a snapshot with all committed events, for example before an upgrade
    Snapshot(SnapshotOptions),
}

#[derive(Args)]
pub struct SnapshotOptions {
    /// Client addresses of one or more nodes, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    servers: String,
    #[command(flatten)]
    tls: TlsOptions,
    /// DANGER: this node's state replaces those of all others, even without a majority. Needs --yes
    #[arg(long, value_name = "NODE", value_parser = clap::value_parser!(u16).range(1..))]
    trust: Option<u16>,
    /// Confirm --trust
    #[arg(long, requires = "trust")]
    yes: bool,
    /// Give up after this long
    #[arg(long, default_value = "60s", value_parser = parse_timeout)]
    timeout: Duration,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

pub fn run(ServiceCommand::Snapshot(options): &ServiceCommand) -> Outcome {
    if let Some(node) = options.trust.filter(|_| !options.yes) {
        return Err(Failure::usage(format!(
            "this replaces the service's state on all nodes with that of node {node}; to do that, add --yes"
        )));
    }
    let _interrupt = Interrupt::install(Duration::ZERO)?;
    let cluster =
        connect::cluster(&options.servers, &options.tls, "tercet service snapshot", options.timeout)?;
    // The trusted node becomes the leader, which would stop calls and outputs if its service doesn't work.
    if let Some(node) = options.trust {
        require_state(cluster.status()?.into_iter().filter_map(|(_, status)| status.ok()), node)?;
    }
    let snapshot = cluster.take_snapshot(options.trust)?;
    if options.json {
        output::print_json(&json!({ "offset": snapshot.offset, "agreed": snapshot.agreed }))?;
        return Ok(ExitCode::SUCCESS);
    }
    let nodes = snapshot.agreed.iter().map(u16::to_string).collect::<Vec<_>>().join(", ");
    let agreement = match snapshot.agreed.len() {
        0 => "the nodes' bytes differ, so each node keeps its own; implement `Service::hash` to compare the states".to_owned(),
        1 => format!("it has the state of node {nodes}"),
        _ => format!("nodes {nodes} agree"),
    };
    output::print_stdout(format_args!("saved a snapshot at offset {}; {agreement}\n", snapshot.offset))?;
    Ok(ExitCode::SUCCESS)
}
