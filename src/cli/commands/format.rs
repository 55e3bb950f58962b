//! `tercet format` prepares the data directory of a new node, and says which step comes next.
//!
//! With `--join`, the directory gets the id of a running cluster, which the command requests from another node. The members don't
//! change until `tercet member add` or `replace`. A formatted directory is never formatted again, so a script can repeat the command.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use tercet_client::NodeStatus;
use tercet_node::config::Settings;
use tercet_node::lifecycle::{Formatted, find_formatted, format, format_to_join};

use crate::args::connect::{self, TlsOptions};
use crate::args::node::{self, NodeOptions, check_new_dir};
use crate::terminal::exit::{Failure, Outcome, UNAVAILABLE};
use crate::terminal::output;

#[derive(Args)]
pub struct FormatOptions {
    #[command(flatten)]
    pub node: NodeOptions,
    /// The node joins an existing cluster, of which another node in [[nodes]] must run
    #[arg(long)]
    pub join: bool,
}

pub fn run(options: &FormatOptions) -> Outcome {
    let settings = node::settings(&options.node)?;
    check_new_dir(&settings.data_dir)?;

    // Whether the running cluster has a member with this node's id. The operator then needs `member replace`, and not `member add`.
    let mut is_member = false;
    let formatted = if let Some(found) = find_formatted(&settings)? {
        // The directory may have been formatted without `--join`, so its cluster id is checked if another node answers. A log with other
        // members needs no check, because the node has joined already.
        if options.join
            && (found.started_id.is_none() || found.is_alone)
            && let Ok(status) = ask_cluster(&settings)
        {
            check_is_same_cluster(&found, &status)?;
        }
        found
    } else if options.join {
        let status = ask_cluster(&settings)?;
        if status.durability != settings.log.durability {
            return Err(Failure::usage(format!(
                "the cluster's durability is '{0}'; set log.durability to '{0}'",
                status.durability
            )));
        }
        is_member = status.peers.iter().any(|peer| peer.node_id == settings.node_id.0);
        format_to_join(&settings, status.formatted_id)?
    } else {
        format(&settings)?
    };

    let dir = formatted.data_dir.display();
    let done = if formatted.was_formatted {
        format!("{dir} was already formatted")
    } else {
        format!("formatted {dir}")
    };
    output::print_stdout(format_args!(
        "{done} for node {} of cluster {} (incarnation {})\n",
        formatted.node_id, formatted.cluster_id, formatted.incarnation
    ))?;

    // Print the operator's next step.
    if formatted.was_formatted {
        if options.join && formatted.is_alone {
            output::print_stderr(format_args!(
                "warning: {dir} contains a cluster of its own, with node {0} alone. If node {0} shall join another cluster, keep \
                 {dir}, and set data_dir to a new directory",
                formatted.node_id
            ));
        }
    } else if is_member {
        let id = settings.node_id;
        output::print_stderr(format_args!(
            "node {id} is a member already. To replace its lost data directory, start the node, then run \
             `tercet member replace --servers LIST --node {id}`"
        ));
    } else if !options.join && settings.nodes.len() == 1 {
        output::print_stderr(format_args!(
            "node {} begins a new cluster. If it was a member of a running one, don't start it: set data_dir to another \
             directory, and format that with `tercet format --join`",
            formatted.node_id
        ));
    } else if options.join {
        let own = settings.own();
        output::print_stderr(format_args!(
            "start the node, then run `tercet member add --servers LIST --node {} --client {} --peer {}`; for a standby node, \
             add --standby",
            own.id, own.client, own.peer
        ));
    }
    Ok(ExitCode::SUCCESS)
}

/// Refuses a directory of another cluster than the running node's. A directory whose cluster has not started knows only the id from its
/// formatting, so that id is compared instead.
fn check_is_same_cluster(found: &Formatted, status: &NodeStatus) -> Result<(), Failure> {
    let other = status.node_id;
    let own = found.started_id.unwrap_or(found.cluster_id);
    let running = if found.started_id.is_some() { status.cluster_id } else { status.formatted_id };
    if own == running {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "{} belongs to cluster {own}, but node {other} to cluster {running}. To join node {other}, keep this directory, set data_dir \
         to a new one, and run this command again",
        found.data_dir.display()
    )))
}

/// The status of any other node in the settings.
fn ask_cluster(settings: &Settings) -> Result<NodeStatus, Failure> {
    let others: Vec<String> = settings.others().map(|node| node.client.to_string()).collect();
    if others.is_empty() {
        return Err(Failure::usage("--join needs another node of the cluster in [[nodes]]".to_owned()));
    }
    let cluster =
        connect::cluster(&others.join(","), &TlsOptions::default(), "tercet format", Duration::from_secs(5))?
            .with_certificate_of(settings.security.credential_files())?;
    let mut last = String::new();
    for (_, answer) in cluster.status()? {
        match answer {
            Ok(status) => return Ok(status),
            Err(error) => last = error.to_string(),
        }
    }
    Err(Failure::new(
        UNAVAILABLE,
        format!("no node of the cluster answers ({last}); start one, and try again"),
    ))
}
