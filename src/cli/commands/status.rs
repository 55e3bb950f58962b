//! `tercet status` prints the state of each node, and the problems that `cli::health` finds. It changes nothing.
//!
//! The exit code tells scripts whether the cluster can commit. A node that calls itself leader doesn't show that: it may have lost its
//! majority, or the disks may be full. So `check_can_commit` checks both.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use tercet_client::{Cluster, Error, Member, NodeStatus};
use tercet_core::base::document::Document;
use tercet_ops::health::consumers::ConsumerSummary;
use tercet_ops::health::problems::{Problem, find_problems, storage, write_problem};
use tercet_ops::health::report::status_json;
use tercet_ops::health::service::{can_compare_states, describe_services, require_service};
use tercet_ops::health::standbys::{describe_standbys, role_of};
use tercet_ops::health::tables::require_tables;
use tercet_ops::health::{ANSWER_TIMEOUT, Row, checksum_text, last_jump, no_answer, slowest};

use crate::args::connect::{self, TlsOptions};
use crate::terminal::exit::{FAILED, Failure, Outcome, UNAVAILABLE};
use crate::terminal::output;

/// Without `hash`, the nodes copy their states twice in this time.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Args)]
pub struct StatusOptions {
    /// Client addresses of the nodes to show, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    pub servers: String,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Also show the slowest events of the last one to two minutes, and what they waited for
    #[arg(long)]
    pub slowest: bool,
    /// Exit with code 1 unless the service works on all these nodes, and their states agree. For upgrades, not for readiness probes
    #[arg(long)]
    pub check_service: bool,
    /// Exit with code 1 until all these nodes have loaded their tables, if the cluster has any. For upgrades
    #[arg(long)]
    pub check_tables: bool,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

/// Queries all nodes in parallel and prints the result. Fails if the cluster cannot commit.
pub fn run(options: &StatusOptions) -> Outcome {
    let cluster = connect::cluster(&options.servers, &options.tls, "tercet status", ANSWER_TIMEOUT)?;
    let mut rows = cluster.status_by_name()?;
    let mut compared = Ok(());
    if options.check_service && can_compare_states(&rows) && require_service(&rows).is_ok() {
        compared = cluster.clone().with_timeout(COMPARISON_TIMEOUT).compare_states().map(drop);
        rows = cluster.status_by_name()?;
    }
    let problems = find_problems(&rows);
    let slowest = options.slowest.then(|| cluster.latency().map(|latency| latency.slowest));
    if options.json {
        let slowest = slowest.as_ref().map(|events| events.as_deref().ok());
        output::print_json(&status_json(&rows, slowest))?;
    } else {
        let consumers = ConsumerSummary::new(&rows);
        output::print_stdout(to_table(&rows, &problems))?;
        if !problems.is_empty() {
            let lines: Vec<String> = problems.iter().map(ToString::to_string).collect();
            output::print_stdout(format_args!("\n{}\n", lines.join("\n")))?;
        }
        let lines = [
            Vec::from_iter(describe_versions(&rows)),
            Vec::from_iter(describe_jump(&rows)),
            Vec::from_iter(describe_shared_memory(&rows)),
            describe_standbys(&rows),
            describe_services(&rows),
            consumers.to_lines(),
        ]
        .concat();
        if !lines.is_empty() {
            output::print_stdout(format_args!("\n{}\n", lines.join("\n")))?;
        }
        match &slowest {
            Some(Ok(events)) if events.is_empty() => {
                output::print_stdout("\nslowest events: none in the last minute\n")?;
            }
            Some(Ok(events)) => {
                output::print_stdout(format_args!("\n{}", output::table(&slowest::to_table(events))))?;
            }
            _ => {}
        }
    }
    if let Some(Err(error)) = slowest {
        output::print_stderr(format!("warning: the slowest events are unknown: {error}"));
    }

    check_can_commit(cluster, &rows)?;
    if options.check_service {
        require_service(&rows)?;
        compared
            .map_err(|error| Failure::new(FAILED, format!("cannot compare the service's states: {error}")))?;
    }
    if options.check_tables {
        require_tables(&rows)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn describe_jump(rows: &[Row]) -> Option<String> {
    let jumps = rows.iter().filter_map(|(_, row)| row.as_ref().ok()).map(last_jump);
    let jump = jumps.filter(|jump| !jump.is_empty()).max_by_key(|jump| jump.next)?;
    Some(format!("after a restore or a loss, the offsets have jumped from {} to {}", jump.first, jump.next))
}

/// Checks that the cluster can commit: a majority of the voters confirms a leader, and a majority can write to disk.
fn check_can_commit(mut cluster: Cluster, rows: &[Row]) -> Result<(), Failure> {
    let answers: Vec<&NodeStatus> = rows.iter().filter_map(|(_, row)| row.as_ref().ok()).collect();
    let unavailable = |line: String| Err(Failure::new(UNAVAILABLE, line));
    if answers.is_empty() {
        return Err(no_answer(rows).into());
    }
    if answers.iter().all(|status| status.leader_id.is_none()) {
        let disks = describe_refusals(answers.iter().copied());
        let disks = if disks.is_empty() { disks } else { format!("{disks}; ") };
        let playbook = Document("playbooks/no-leader.md");
        let count = answers.len();
        return unavailable(format!(
            "no leader: {disks}{count} of {} nodes answered; see {playbook}",
            rows.len()
        ));
    }

    // The address of a node of another cluster must not fail the whole check. `rows` has the same order as `cluster.servers`.
    let mut answers_in_order = rows.iter().map(|(_, answer)| answer);
    cluster.servers.retain(|_| !matches!(answers_in_order.next(), Some(Err(Error::WrongCluster { .. }))));
    // The leader answers this request only after a majority has confirmed its leadership.
    if let Err(error) = cluster.last_offset() {
        return unavailable(format!("the cluster cannot commit: {error}"));
    }
    if answers.iter().any(|status| status.metrics.events_wait_for_space) {
        let disks = describe_refusals(answers.iter().copied());
        return unavailable(format!(
            "the cluster accepts no events: {}; free space, set log.retention_bytes, or shorten a rule with `tercet topic keep`",
            if disks.is_empty() { "disk full" } else { &disks }
        ));
    }

    // Nodes whose disk hangs, or whose last segment is full and whose log cannot grow.
    let is_waiting = |status: &&&NodeStatus| {
        status.metrics.log_is_waiting || (storage(status) == "ok" && write_problem(status).is_some())
    };
    let waiting: Vec<&NodeStatus> = answers.iter().filter(is_waiting).copied().collect();
    if waiting.is_empty() {
        return Ok(());
    }

    // `--servers` may name only some nodes, so the majority is counted among the leader's voters.
    let members = cluster.members()?.members;
    let can_write =
        |voter: &&&Member| voter.is_connected && waiting.iter().all(|status| status.node_id != voter.node_id);
    let voters: Vec<&Member> = members.iter().filter(|member| member.is_voter).collect();
    if voters.iter().filter(can_write).count() > voters.len() / 2 {
        return Ok(());
    }
    unavailable(format!("the cluster cannot commit: {}", describe_refusals(waiting.into_iter())))
}

/// For example `disk full on nodes 1, 2; too many open files on node 3`. Empty if all nodes can write.
fn describe_refusals<'a>(nodes: impl Iterator<Item = &'a NodeStatus>) -> String {
    list_nodes(nodes, write_problem)
}

/// Each text, and the nodes that have it.
fn list_nodes<'a, 't>(
    nodes: impl Iterator<Item = &'a NodeStatus>,
    text_of: impl Fn(&'a NodeStatus) -> Option<&'t str>,
) -> String {
    let mut nodes_by_text: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for status in nodes {
        if let Some(text) = text_of(status) {
            nodes_by_text.entry(text).or_default().push(status.node_id.to_string());
        }
    }
    let describe = |(text, nodes): (&&str, &Vec<String>)| {
        let plural = if nodes.len() > 1 { "s" } else { "" };
        format!("{text} on node{plural} {}", nodes.join(", "))
    };
    nodes_by_text.iter().map(describe).collect::<Vec<_>>().join("; ")
}

/// For example `versions: 0.5.0 on nodes 1, 3; 0.6.0 on node 2`. `None` if all nodes have the same.
fn describe_versions(rows: &[Row]) -> Option<String> {
    let nodes = || rows.iter().filter_map(|(_, row)| row.as_ref().ok());
    let first = nodes().next()?;
    let differ = nodes().any(|status| status.version != first.version);
    differ.then(|| format!("versions: {}", list_nodes(nodes(), |status| Some(&status.version))))
}

/// For example `connections in shared memory: 2 on node 1, 1 on node 3`. `None` if there are none.
fn describe_shared_memory(rows: &[Row]) -> Option<String> {
    let mut counts = Vec::new();
    for status in rows.iter().filter_map(|(_, row)| row.as_ref().ok()) {
        let count = status.metrics.clients_shared_memory;
        if count > 0 {
            counts.push(format!("{count} on node {}", status.node_id));
        }
    }
    (!counts.is_empty()).then(|| format!("connections in shared memory: {}", counts.join(", ")))
}

const COLUMNS: [&str; 12] = [
    "NODE",
    "SERVER",
    "ROLE",
    "TERM",
    "LEADER",
    "COMMITTED",
    "LAST",
    "FLUSHED",
    "OFFSETS",
    "LOG CHECKSUM",
    "UPTIME",
    "NOTE",
];

/// A row for each server, with its problems in the last column.
pub fn to_table(rows: &[Row], problems: &[Problem]) -> String {
    let row = |(server, row): &Row| {
        let mut cells = match row {
            Ok(status) => to_cells(server, status),
            Err(_) => {
                let mut cells = vec!["?".to_owned(), server.clone(), "no answer".to_owned()];
                cells.resize(COLUMNS.len() - 1, String::new());
                cells
            }
        };
        let own = problems.iter().filter(|problem| problem.server == *server);
        cells.push(own.map(|problem| problem.note.as_str()).collect::<Vec<_>>().join("; "));
        cells
    };
    let header = COLUMNS.map(str::to_owned).to_vec();
    output::table(&std::iter::once(header).chain(rows.iter().map(row)).collect::<Vec<_>>())
}

fn to_cells(server: &str, status: &NodeStatus) -> Vec<String> {
    let offsets = match (status.first_offset, status.last_offset) {
        (Some(first), Some(last)) => format!("{first}-{last}"),
        _ => "none".to_owned(),
    };
    vec![
        status.node_id.to_string(),
        server.to_owned(),
        role_of(status).to_owned(),
        status.term.to_string(),
        status.leader_id.map_or_else(|| "?".to_owned(), |leader| leader.to_string()),
        status.commit_index.to_string(),
        status.last_index.to_string(),
        status.flushed_index.to_string(),
        offsets,
        format!("{}@{}", checksum_text(status.log_checksum), status.log_checksum_index),
        tercet_core::base::units::show_ns(status.uptime.as_nanos() as u64),
    ]
}

#[cfg(test)]
mod tests {
    use tercet_core::protocol::client::NodeRole;

    use super::describe_versions;
    use crate::sample_status::status;

    #[test]
    fn different_versions_are_listed() {
        let describe = |versions: [&str; 3]| {
            let row = |(id, version): (u16, &str)| {
                let mut status = status(id, NodeRole::Follower, &[]);
                version.clone_into(&mut status.version);
                (String::new(), Ok(status))
            };
            describe_versions(&(1..).zip(versions).map(row).collect::<Vec<_>>())
        };
        assert_eq!(describe(["0.6.0"; 3]), None);
        assert_eq!(
            describe(["0.5.0", "0.6.0", "0.5.0"]).unwrap(),
            "versions: 0.5.0 on nodes 1, 3; 0.6.0 on node 2"
        );
    }
}
