//! `tercet node` runs one node until a signal arrives or the node fails.
//!
//! The node has its own threads. The main thread only watches it, and stops it.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use tercet_node::host::echo::Echo;
use tercet_node::lifecycle::Node;
use tercet_node::log::Disk;

use crate::args::node::{NodeOptions, explain_bad_dir_name, settings};
use crate::terminal::exit::Outcome;
use crate::terminal::interrupt::{exit_at_second, node_signals};
use crate::terminal::log_lines;
use crate::terminal::output::print_stderr;

#[derive(Args)]
#[command(
    after_help = "SIGINT, SIGTERM and a closed terminal stop the node cleanly. A second SIGINT or SIGTERM stops it \
immediately. Without a terminal or under nohup, SIGHUP is ignored. A script's background jobs ignore SIGINT."
)]
pub struct RunOptions {
    #[command(flatten)]
    pub node: NodeOptions,
    /// DANGER: may permanently lose acknowledged events. Use only if the node's error message tells you to
    #[arg(long)]
    pub accept_loss: bool,
    /// Run the service of `tercet bench --call`, on all nodes of a cluster for measurements
    #[arg(long)]
    pub echo_service: bool,
}

/// How often the main thread checks for signals and for a failed node.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The interval of the checks until the node is ready.
const START_POLL_INTERVAL: Duration = Duration::from_millis(1);

pub fn run<D: Disk + Clone + 'static>(disk: &D, extend: crate::ExtendNode, options: &RunOptions) -> Outcome {
    let settings = settings(&options.node)?;
    log_lines::set_format(settings.log_format, settings.node_id);
    if let Some(mistake) = explain_bad_dir_name(&settings.data_dir) {
        tracing::warn!("{mistake}");
    }

    let mut signals = node_signals()?;
    let mut builder = extend(Node::builder(settings.clone()));
    if options.echo_service {
        builder = builder.service(Echo::NAME, Echo::default);
    }
    let node = builder.accept_loss(options.accept_loss).start_on(disk.clone())?;
    settings.leave_spinning_cores().into_iter().for_each(log_lines::move_thread);
    let monitor = node.monitor().clone();
    log_lines::set_leadership(move || monitor.leadership());

    let mut was_ready = false;
    while signals.pending().next().is_none() && !node.has_stopped() {
        let is_ready = node.is_ready();
        if is_ready && !was_ready {
            print_stderr("node is ready");
        }
        was_ready = is_ready;
        std::thread::sleep(if is_ready { POLL_INTERVAL } else { START_POLL_INTERVAL });
    }

    tracing::info!("stopping");
    exit_at_second(signals);
    node.stop()?;
    tracing::info!("stopped");
    Ok(ExitCode::SUCCESS)
}
