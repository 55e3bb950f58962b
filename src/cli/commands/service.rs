//! `tercet service`: takes a snapshot of the service, gives it orders, or replays a log with a program.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use tercet_client::{Cluster, check_service_name};
use tercet_core::base::ids::{COUNTER_MAX, NodeId, Offset};
use tercet_core::base::text::shown;
use tercet_core::protocol::client::{ReplyKind, ServiceOrder};
use tercet_node::agent::service::child::ChildSettings;
use tercet_node::runtime::start_process;
use tercet_node::service::{ReplayError, ReplaySource, replay_machine};
use tercet_ops::health::service::require_state;

use crate::args::connect::{self, TlsOptions};
use crate::args::parse_timeout;
use crate::terminal::exit::{FAILED, Failure, Outcome};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output;

#[derive(Subcommand)]
pub enum ServiceCommand {
    /// Store a snapshot with all committed events, for example before an upgrade
    Snapshot(SnapshotOptions),
    /// Let a new service begin although events were deleted or erased
    Begin {
        #[command(flatten)]
        order: OrderOptions,
        /// now: with the next event. earliest: with the first event of the log
        #[arg(long, value_parser = ["now", "earliest"])]
        from: String,
    },
    /// Let the service pass the event at which it has stopped. The event becomes a dead letter
    Skip {
        #[command(flatten)]
        order: OrderOptions,
        /// The offset of the event, which `tercet status` shows
        #[arg(value_parser = clap::value_parser!(u64).range(1..=COUNTER_MAX))]
        offset: u64,
        /// Confirm that the service never gets this event
        #[arg(long)]
        yes: bool,
    },
    /// Start the service of one node again from the last snapshot, for example with a new build
    Restart {
        #[command(flatten)]
        order: OrderOptions,
        /// The id of the node
        #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
        node: u16,
    },
    /// Check that a program computes the outputs that a stored log has
    Replay(ReplayOptions),
}

#[derive(Args)]
pub struct ClusterOptions {
    /// Client addresses of one or more nodes, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    servers: String,
    #[command(flatten)]
    tls: TlsOptions,
    /// Give up after this long
    #[arg(long, default_value = "60s", value_parser = parse_timeout)]
    timeout: Duration,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

impl ClusterOptions {
    fn connect(&self) -> Result<Cluster, Failure> {
        connect::cluster(&self.servers, &self.tls, "tercet service", self.timeout)
    }

    fn print(&self, object: &serde_json::Value, line: &str) -> Outcome {
        if self.json {
            output::print_json(object)?
        } else {
            output::print_stdout(format_args!("{line}\n"))?
        }
        Ok(ExitCode::SUCCESS)
    }
}

#[derive(Args)]
pub struct OrderOptions {
    /// The name of the service
    name: String,
    #[command(flatten)]
    cluster: ClusterOptions,
}

#[derive(Args)]
pub struct ReplayOptions {
    /// The name of the service
    name: String,
    /// A backup, or the data directory of a stopped node
    directory: PathBuf,
    /// Print the offset and the reply of each call
    #[arg(long)]
    replies: bool,
    /// The program of the service, and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<String>,
}

#[derive(Args)]
pub struct SnapshotOptions {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// DANGER: this node's state replaces those of all others, even without a majority. Needs --yes
    #[arg(long, value_name = "NODE", value_parser = clap::value_parser!(u16).range(1..))]
    trust: Option<u16>,
    /// Confirm --trust
    #[arg(long, requires = "trust")]
    yes: bool,
}

pub fn run(command: &ServiceCommand) -> Outcome {
    match command {
        ServiceCommand::Snapshot(options) => take_snapshot(options),
        ServiceCommand::Begin { order, from } => {
            give_order(order, ServiceOrder::Begin { is_at_end: from == "now" })
        }
        ServiceCommand::Skip { offset, yes: false, .. } => Err(Failure::usage(format!(
            "the service would never get the event at offset {offset}, on any node; to skip it, add --yes"
        ))),
        ServiceCommand::Skip { order, offset, .. } => {
            give_order(order, ServiceOrder::Skip { offset: Offset(*offset) })
        }
        ServiceCommand::Restart { order, node } => {
            give_order(order, ServiceOrder::Restart { node: NodeId(*node) })
        }
        ServiceCommand::Replay(options) => replay(options),
    }
}

fn give_order(OrderOptions { name, cluster: options }: &OrderOptions, order: ServiceOrder) -> Outcome {
    let _interrupt = Interrupt::install(Duration::ZERO)?;
    let first = options.connect()?.order_service(name, order)?;
    let (object, done) = match order {
        ServiceOrder::Begin { .. } => {
            (json!({ "name": name, "first_offset": first }), format!("begins at offset {first}"))
        }
        ServiceOrder::Skip { offset } => {
            (json!({ "name": name, "skipped": offset.0 }), format!("skips the event at offset {offset}"))
        }
        ServiceOrder::Restart { node } => {
            (json!({ "name": name, "node": node.0 }), format!("restarts on node {node}"))
        }
    };
    options.print(&object, &format!("service '{}' {done}", shown(name)))
}

fn replay(ReplayOptions { name, directory, replies, command }: &ReplayOptions) -> Outcome {
    check_service_name(name)?;
    // The states of a replay go only to the program.
    let settings = ChildSettings { name, spins: false, state_bytes_max: 0 };
    let mut child = start_process(command, settings, Arc::new(|| false)).map_err(Failure::usage)?;
    let mut printed = Ok(());
    let replayed =
        replay_machine(name, &mut child, ReplaySource::Directory(directory), &(..), &mut |offset, reply| {
            if *replies && printed.is_ok() {
                let kind = if reply.kind == ReplyKind::Rejected { "rejected: " } else { "" };
                printed = output::print_stdout(format_args!("{offset} {kind}{}\n", shown(reply.body)));
            }
        });
    printed?;
    let replayed = replayed.map_err(|error| match error {
        ReplayError::Unusable(text) => Failure::usage(text),
        error => Failure::new(FAILED, error.to_string()),
    })?;
    let first = replayed.first;
    let last = replayed.end.0.saturating_sub(1);
    output::print_stdout(format_args!(
        "the outputs of the events from offset {first} to {last} are the same\n"
    ))?;
    Ok(ExitCode::SUCCESS)
}

fn take_snapshot(options: &SnapshotOptions) -> Outcome {
    if let Some(node) = options.trust.filter(|_| !options.yes) {
        return Err(Failure::usage(format!(
            "this replaces the service's state on all nodes with that of node {node}; to do that, add --yes"
        )));
    }
    let _interrupt = Interrupt::install(Duration::ZERO)?;
    let cluster = options.cluster.connect()?;
    // The trusted node becomes the leader, which would stop calls and outputs if its service doesn't work.
    if let Some(node) = options.trust {
        require_state(cluster.status()?.into_iter().filter_map(|(_, status)| status.ok()), node)?;
    }
    let snapshot = cluster.take_snapshot(options.trust)?;
    let nodes = snapshot.agreed.iter().map(u16::to_string).collect::<Vec<_>>().join(", ");
    let agreement = match snapshot.agreed.len() {
        1 => format!("it has the state of node {nodes}"),
        _ => format!("nodes {nodes} agree"),
    };
    let object = json!({ "offset": snapshot.offset, "agreed": snapshot.agreed });
    options.cluster.print(&object, &format!("saved a snapshot at offset {}; {agreement}", snapshot.offset))
}
