//! `tercet member` shows the members of the cluster, and asks the leader to add, remove, promote or replace a node.
//!
//! The client library performs the steps of each change. This file prints the progress, and waits until a new node has copied the
//! archive. It also warns if the remaining members may lack topic lists or archived events.

use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use tercet_client::{Cluster, Error, Member, MemberStep, Members};
use tercet_core::base::ids::Incarnation;
use tercet_core::base::limits::NODE_ID_MAX;
use tercet_core::base::text::shown;
use tercet_core::base::units::counted;
use tercet_ops::health::archive::{count_missing, find_consumer_without_lists};
use tercet_ops::health::standbys::{describe_standby, describe_time, progress_to_json};

use crate::args::connect::{self, ClusterOptions, TlsOptions};
use crate::args::parse_timeout;
use crate::terminal::exit::{Failure, Outcome, UNAVAILABLE};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output;

#[derive(Subcommand)]
pub enum MemberCommand {
    /// Show all members and their replication state
    List(ClusterOptions),
    /// Add a node. It gets a vote once it has caught up, unless it is a standby node. Prepare it with `tercet format --join`
    Add(MemberAddOptions),
    /// Remove a node. If it leads, another one takes over first
    Remove(MemberRemoveOptions),
    /// Promote a learner (non-voting node) or a standby node to voter once it has caught up
    Promote(MemberPromoteOptions),
    /// Accept a node whose data directory was lost and formatted again. It gets a vote once it has caught up, unless it is a standby node
    Replace(MemberReplaceOptions),
}

#[derive(Args)]
pub struct MemberRemoveOptions {
    #[command(flatten)]
    pub member: MemberPromoteOptions,
    /// DANGER: removes it even if too few other nodes have the archived events that it has
    #[arg(long)]
    pub accept_loss: bool,
}

#[derive(Args)]
pub struct MemberPromoteOptions {
    /// Client addresses of one or more nodes, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    pub servers: String,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Id of the node
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=i64::from(NODE_ID_MAX)))]
    pub node: u16,
    /// Give up after this long without progress
    #[arg(long, default_value = "30s", value_parser = parse_timeout)]
    pub timeout: Duration,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

#[derive(Args)]
pub struct MemberAddOptions {
    #[command(flatten)]
    pub promote: MemberPromoteOptions,
    /// Address for clients, as host:port
    #[arg(long)]
    pub client: String,
    /// Address for the other nodes, as host:port
    #[arg(long)]
    pub peer: String,
    /// Add a standby node, for a second site: it copies the log, but never votes or leads, and nothing waits for it
    #[arg(long)]
    pub standby: bool,
}

#[derive(Args)]
pub struct MemberReplaceOptions {
    #[command(flatten)]
    pub promote: MemberPromoteOptions,
    /// Id of the new data directory, as `tercet format` printed it. Default: that of the running node
    #[arg(long, value_parser = parse_incarnation)]
    pub incarnation: Option<u128>,
}

fn parse_incarnation(text: &str) -> Result<u128, String> {
    match u128::from_str_radix(text, 16) {
        Ok(number) if number != 0 && text.len() == 32 => Ok(number),
        _ => Err("use the 32 hexadecimal digits that `tercet format` printed".to_owned()),
    }
}

const CLIENT_NAME: &str = "tercet member";

pub fn run(command: &MemberCommand) -> Outcome {
    // No grace period: there is no result to print, and the same command can be run again.
    let _interrupt = Interrupt::install(Duration::ZERO)?;
    match command {
        MemberCommand::List(options) => list(options),
        MemberCommand::Add(options) => add(options),
        MemberCommand::Remove(options) => remove(options),
        MemberCommand::Promote(options) => promote(options),
        MemberCommand::Replace(options) => replace(options),
    }
}

fn list(options: &ClusterOptions) -> Outcome {
    let members =
        connect::cluster(&options.servers, &options.tls, CLIENT_NAME, options.timeout)?.members()?;
    if options.json {
        output::print_json(&to_json(&members))?;
    } else {
        output::print_stdout(to_table(&members))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn add(options: &MemberAddOptions) -> Outcome {
    let promote = &options.promote;
    let cluster = connect::cluster(&promote.servers, &promote.tls, CLIENT_NAME, promote.timeout)?;
    let begun = Instant::now();
    let client = &options.client;
    let peer = &options.peer;
    let on_step = |step| match step {
        MemberStep::Added if options.standby => {
            output::print_stderr(format_args!("node {}: added as standby node", promote.node))
        }
        step => print_progress(promote.node, step),
    };
    let members = match options.standby {
        true => cluster.add_standby(promote.node, client, peer, on_step),
        false => cluster.add_member(promote.node, client, peer, on_step),
    };
    let members = members.map_err(explain_no_leader)?;
    if members.member(promote.node).is_some_and(|member| member.is_voter) {
        warn_if_even(&members);
    }
    wait_for_archive(&cluster, promote)?;
    report(promote, &members, begun)
}

fn remove(MemberRemoveOptions { member: options, accept_loss }: &MemberRemoveOptions) -> Outcome {
    let cluster = connect::cluster(&options.servers, &options.tls, CLIENT_NAME, options.timeout)?;
    let remove = if *accept_loss { Cluster::remove_member_anyway } else { Cluster::remove_member };
    let members = remove(&cluster, options.node).map_err(explain_no_leader)?;
    warn_if_even(&members);
    warn_of_missing_lists(&cluster, &members);
    if options.json {
        output::print_json(&to_json(&members))?;
    } else {
        output::print_stdout(format_args!("node {} is no longer a member; stop it\n", options.node))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Warns if the leader lacks topic lists that a consumer needs to pass deleted events. That can follow a change of the members, because
/// a node that has joined under release 0.4 has not stored the earlier lists.
fn warn_of_missing_lists(cluster: &Cluster, members: &Members) {
    match find_consumer_without_lists(cluster, members) {
        Ok(None) => {}
        Ok(Some(name)) => output::print_stderr(format_args!(
            "warning: the leader doesn't know the topics of old deleted events, so consumers such as '{}' can stop, and Kafka groups \
             can skip new records; for each one that has missed nothing, run `tercet consumer reset NAME --to earliest`",
            shown(name)
        )),
        Err(error) => output::print_stderr(format_args!(
            "warning: cannot check whether all consumers can continue ({error}); run `tercet consumer list`"
        )),
    }
}

fn warn_if_even(members: &Members) {
    let voters = members.members.iter().filter(|member| member.is_voter).count();
    if voters.is_multiple_of(2) {
        output::print_stderr(format_args!(
            "the cluster has {voters} voters and tolerates no more failures than with {}; an odd number is better",
            voters - 1
        ));
    }
}

fn promote(options: &MemberPromoteOptions) -> Outcome {
    let cluster = connect::cluster(&options.servers, &options.tls, CLIENT_NAME, options.timeout)?;
    let begun = Instant::now();
    let members = cluster.promote_member(options.node, |step| print_progress(options.node, step));
    let members = members.map_err(explain_no_leader)?;
    report(options, &members, begun)
}

fn replace(options: &MemberReplaceOptions) -> Outcome {
    let promote = &options.promote;
    let cluster = connect::cluster(&promote.servers, &promote.tls, CLIENT_NAME, promote.timeout)?;
    let begun = Instant::now();
    let node = promote.node;
    let incarnation = options.incarnation.map(Incarnation);
    let mut has_printed_wait = false;
    let members = cluster.replace_member(node, incarnation, |step| {
        // The library repeats the step `WaitingForNode`, but one line is enough.
        let is_wait = step == MemberStep::WaitingForNode;
        let is_repeated = is_wait && has_printed_wait;
        has_printed_wait |= is_wait;
        if !is_repeated {
            print_progress(node, step);
        }
    });
    let members = members.map_err(explain_no_leader)?;
    wait_for_archive(&cluster, promote)?;
    warn_of_missing_lists(&cluster, &members);
    report(promote, &members, begun)
}

/// Waits until the node has copied the archive. A new node votes earlier, but until then it is no substitute for another node's
/// archive.
fn wait_for_archive(cluster: &Cluster, options: &MemberPromoteOptions) -> Result<(), Failure> {
    let node = options.node;
    let mut last_missing = None;
    let mut last_progress = Instant::now();
    loop {
        let state = cluster.archive_state()?;
        let member = state.members.iter().find(|member| member.node.0 == node);
        // `None` means that the node has not reported its archive yet.
        let missing = member.and_then(|member| count_missing(&member.report));
        if state.rules.rules.is_empty() || missing == Some(0) {
            return Ok(());
        }

        if let Some(left) = missing.filter(|_| missing != last_missing) {
            output::print_stderr(format_args!(
                "node {node}: copying the archive, {} to go",
                counted(left, "offset", "offsets")
            ));
            last_missing = missing;
            last_progress = Instant::now();
        } else if last_progress.elapsed() > options.timeout {
            let advice = "It is a member, and keeps trying; see docs/playbooks/archive-has-gaps.md";
            return Err(Failure::new(
                UNAVAILABLE,
                format!("node {node} makes no progress with its copy of the archive. {advice}"),
            ));
        }
        std::thread::sleep(Duration::from_millis(500));
    }
}

/// Operators often change the members because nodes are down. Only a leader can make that change, so this adds advice to `NoLeader`.
fn explain_no_leader(error: Error) -> Failure {
    let Error::NoLeader { waited, last, .. } = error else { return error.into() };
    Failure::new(
        UNAVAILABLE,
        format!(
            "no leader within {waited:?} ({last}). Only a leader can change the members; if the disks of a majority are lost, see \
             docs/playbooks/lost-quorum.md"
        ),
    )
}

fn print_progress(node: u16, step: MemberStep) {
    match step {
        MemberStep::WaitingForNode => output::print_stderr(format_args!(
            "node {node}: waiting for the node to connect with a newly formatted data directory"
        )),
        MemberStep::Accepted(incarnation) => {
            output::print_stderr(format_args!("node {node}: added as learner (incarnation {incarnation})"));
        }
        MemberStep::Added => output::print_stderr(format_args!("node {node}: added as learner")),
        MemberStep::CatchingUp { missing_entries, is_connected: true } => {
            output::print_stderr(format_args!(
                "node {node}: catching up, {} to go",
                counted(missing_entries, "entry", "entries")
            ));
        }
        MemberStep::CatchingUp { is_connected: false, .. } => {
            output::print_stderr(format_args!("node {node}: waiting for the node to connect"));
        }
        MemberStep::Promoted => output::print_stderr(format_args!("node {node}: promoted to voter")),
    }
}

fn report(options: &MemberPromoteOptions, members: &Members, begun: Instant) -> Outcome {
    let incarnation = members.member(options.node).and_then(|member| member.incarnation);
    let is_standby = members.member(options.node).is_some_and(|member| member.is_standby);
    if options.json {
        let elapsed_ms = (begun.elapsed().as_secs_f64() * 1e6).round() / 1e3;
        output::print_json(&json!({
            "node_id": options.node,
            "role": if is_standby { "standby" } else { "voter" },
            "incarnation": incarnation.map(|incarnation| incarnation.to_string()),
            "leader_id": members.leader_id,
            "term": members.term,
            "configuration_index": members.configuration_index,
            "elapsed_ms": elapsed_ms,
        }))?;
    } else if is_standby {
        output::print_stdout(format_args!("node {} is a standby node, and has caught up\n", options.node))?;
    } else {
        output::print_stdout(format_args!("node {} is now a voter\n", options.node))?;
    }
    Ok(ExitCode::SUCCESS)
}

const fn role(member: &Member) -> &'static str {
    match member {
        Member { is_voter: true, .. } => "voter",
        Member { is_standby: true, .. } => "standby",
        _ => "learner",
    }
}

fn to_json(members: &Members) -> Value {
    let text = |incarnation: Option<Incarnation>| incarnation.map(|incarnation| incarnation.to_string());
    let rows: Vec<Value> = members
        .members
        .iter()
        .map(|member| {
            json!({
                "node_id": member.node_id,
                "role": role(member),
                "leads": member.node_id == members.leader_id,
                "incarnation": text(member.incarnation),
                "connected": member.is_connected,
                "caught_up": member.is_caught_up,
                "stable_index": member.stable_index,
                "missing_entries": member.missing_entries,
                "new_incarnation": text(member.new_incarnation),
                "address": member.address,
                "progress": member.standby_progress.map(progress_to_json),
            })
        })
        .collect();
    json!({
        "leader_id": members.leader_id,
        "term": members.term,
        "configuration_index": members.configuration_index,
        "committed": members.is_committed,
        "last_index": members.last_index,
        "members": rows,
    })
}

fn describe_state(member: &Member, leader_id: u16) -> String {
    let state = match member {
        _ if member.node_id == leader_id => "leader",
        Member { is_connected: false, .. } => "disconnected",
        Member { standby_progress: Some(progress), .. } => return describe_time(progress),
        Member { is_caught_up: true, .. } => "caught up",
        _ => "behind",
    };
    state.to_owned()
}

fn to_table(members: &Members) -> String {
    let states: Vec<String> =
        members.members.iter().map(|member| describe_state(member, members.leader_id)).collect();
    let width = states.iter().map(String::len).fold(12, usize::max);
    let mut table = format!(
        "{:<5} {:<8} {:<width$} {:>12} {:>10}  {:<32} {}\n",
        "NODE", "ROLE", "STATE", "STABLE", "MISSING", "INCARNATION", "ADDRESS"
    );
    for (member, state) in members.members.iter().zip(states) {
        let incarnation = member.incarnation.map_or_else(|| "-".to_owned(), |known| known.to_string());
        let _ = writeln!(
            table,
            "{:<5} {:<8} {:<width$} {:>12} {:>10}  {:<32} {}",
            member.node_id,
            role(member),
            state,
            member.stable_index,
            member.missing_entries,
            incarnation,
            member.address.as_deref().unwrap_or("-")
        );
        if let Some(new) = member.new_incarnation {
            let _ = writeln!(
                table,
                "      node {} has a reformatted data directory (incarnation {new}) and cannot join. If the old \
                 directory is lost, run `tercet member replace --node {}`",
                member.node_id, member.node_id
            );
        }
    }
    for member in members.members.iter().filter(|member| member.is_standby) {
        let _ = writeln!(
            table,
            "{}",
            describe_standby(member.node_id, member.is_connected, member.standby_progress)
        );
    }
    let committed = if members.is_committed { "committed" } else { "not committed yet" };
    let _ =
        writeln!(table, "configuration {} ({committed}), term {}", members.configuration_index, members.term);
    table
}
