//! `tercet status`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::process::ExitCode;
use std::time::Duration;

use super::service::{describe_services, require_service, service_to_json};
use crate::base::document::Document;
use crate::cli::args::StatusOptions;
use crate::cli::connect;
use crate::cli::consumer::summary::ConsumerSummary;
use crate::cli::exit::{Failure, Outcome, UNAVAILABLE};
use crate::cli::output;
use crate::cli::problems::{
    Problem, Row, counter, entries_to_repair, find_problems, is_recovering, is_rolled_back, storage,
    write_problem,
};
use crate::cli::slowest;
use crate::client::SlowEvent;
use crate::metrics::names;
use crate::{Cluster, Error, Member, NodeStatus};
use serde_json::{Map, Value, json};

pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The cluster versions whose data directories the previous release can read. Releases that know only version 1 can't read
/// those of this one. Raise the end after each release with a new version.
const DOWNGRADE_VERSIONS: RangeInclusive<u64> = 2..=5;

/// Queries all nodes in parallel and prints the result. Fails if the cluster cannot commit.
pub fn run(options: &StatusOptions) -> Outcome {
    let cluster = connect::cluster(&options.servers, &options.tls, "tercet status", ANSWER_TIMEOUT)?;
    let rows = cluster.status_by_name()?;
    let problems = find_problems(&rows);
    let slowest = options.slowest.then(|| cluster.latency().map(|latency| latency.slowest));
    if options.json {
        let slowest = slowest.as_ref().map(|events| events.as_deref().ok());
        output::print_json(&to_json(&rows, slowest))?;
    } else {
        let consumers = ConsumerSummary::new(&rows);
        output::print_stdout(to_table(&rows, &problems))?;
        if !problems.is_empty() {
            let lines: Vec<String> = problems.iter().map(ToString::to_string).collect();
            output::print_stdout(format_args!("\n{}\n", lines.join("\n")))?;
        }
        let lines =
            [Vec::from_iter(describe_versions(&rows)), describe_services(&rows), consumers.to_lines()]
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
    }
    Ok(ExitCode::SUCCESS)
}

/// Checks that the cluster can commit: a majority of the voters confirms a leader, and a majority can write to disk.
fn check_can_commit(mut cluster: Cluster, rows: &[Row]) -> Result<(), Failure> {
    let answers: Vec<&NodeStatus> = rows.iter().filter_map(|(_, row)| row.as_ref().ok()).collect();
    let unavailable = |line: String| Err(Failure::new(UNAVAILABLE, line));
    if answers.is_empty() {
        return Err(no_answer(rows));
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
    // One wrong address must not make the whole check fail.
    let mut answers_in_order = rows.iter().map(|(_, answer)| answer);
    cluster.servers.retain(|_| !matches!(answers_in_order.next(), Some(Err(Error::WrongCluster { .. }))));
    if let Err(error) = cluster.last_offset() {
        return unavailable(format!("the cluster cannot commit: {error}"));
    }
    // Nodes whose disk hangs, or whose last segment is full and whose log cannot grow.
    let is_waiting = |status: &&&NodeStatus| {
        counter(status, names::LOG_IS_WAITING) > 0
            || (storage(status) == "ok" && write_problem(status).is_some())
    };
    let waiting: Vec<&NodeStatus> = answers.iter().filter(is_waiting).copied().collect();
    if waiting.is_empty() {
        return Ok(());
    }
    let members = cluster.members()?.members;
    let accepts =
        |voter: &&&Member| voter.is_connected && waiting.iter().all(|status| status.node_id != voter.node_id);
    let voters: Vec<&Member> = members.iter().filter(|member| member.is_voter).collect();
    if voters.iter().filter(accepts).count() > voters.len() / 2 {
        return Ok(());
    }
    unavailable(format!("the cluster cannot commit: {}", describe_refusals(waiting.into_iter())))
}

/// The failure of a command that has asked all nodes.
pub fn no_answer(rows: &[Row]) -> Failure {
    let nodes = rows.len();
    let refusal = rows
        .iter()
        .find_map(|(_, row)| row.as_ref().err().filter(|error| matches!(error, Error::Refused { .. })));
    Failure::new(
        UNAVAILABLE,
        match refusal {
            Some(error) => format!("none of {nodes} nodes accepts this client: {error}"),
            None => format!("none of {nodes} nodes answered"),
        },
    )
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

/// For example `versions: 0.2.0 on nodes 1, 3; 0.3.0 on node 2`. `None` if all nodes have the same.
fn describe_versions(rows: &[Row]) -> Option<String> {
    let nodes = || rows.iter().filter_map(|(_, row)| row.as_ref().ok());
    let first = nodes().next()?;
    let differ = nodes().any(|status| status.version != first.version);
    differ.then(|| format!("versions: {}", list_nodes(nodes(), |status| Some(&status.version))))
}

/// A checksum as text, because many JSON parsers cannot represent 64-bit integers.
pub fn checksum_text(checksum: u64) -> String {
    format!("{checksum:016x}")
}

/// The output of `--json`. The outer `None`: without the slowest events. The inner one: they are unknown.
pub fn to_json(rows: &[Row], slowest: Option<Option<&[SlowEvent]>>) -> Value {
    let nodes: Vec<Value> = rows.iter().map(node_to_json).collect();
    let problems: Vec<Value> = find_problems(rows).iter().map(Problem::to_json).collect();
    let consumers = ConsumerSummary::new(rows).to_json();
    let mut object = json!({ "nodes": nodes, "problems": problems, "consumers": consumers });
    if let Some(slowest) = slowest {
        object["slowest"] = slowest.map_or(Value::Null, slowest::to_json);
    }
    object
}

fn node_to_json((server, row): &Row) -> Value {
    let status = match row {
        Ok(status) => status,
        Err(error) => return json!({ "server": server, "error": error.to_string() }),
    };
    let peers: Vec<Value> = status
        .peers
        .iter()
        .map(|peer| {
            json!({
                "node_id": peer.node_id,
                "connected": peer.is_connected,
                "next_index": peer.next_index,
                "match_appended": peer.match_appended,
                "match_stable": peer.match_stable,
                "state": peer.state,
            })
        })
        .collect();
    // Some can be negative.
    let counters: Map<String, Value> =
        status.counters.iter().map(|(name, value)| (name.clone(), json!(*value as i64))).collect();
    json!({
        "server": server,
        "cluster_id": status.cluster_id.to_string(),
        "node_id": status.node_id,
        "role": status.role.as_str(),
        "term": status.term,
        "leader_id": status.leader_id,
        "commit_index": status.commit_index,
        "last_index": status.last_index,
        "flushed_index": status.flushed_index,
        "first_offset": status.first_offset.unwrap_or(0),
        "last_offset": status.last_offset.unwrap_or(0),
        "log_checksum_index": status.log_checksum_index,
        "log_checksum": checksum_text(status.log_checksum),
        "producers": status.producers,
        "producers_checksum": checksum_text(status.producers_checksum),
        "peers": peers,
        "durability": status.durability.as_str(),
        "uptime_ms": status.uptime.as_millis() as u64,
        "version": status.version,
        "cluster_version": counter(status, names::CLUSTER_VERSION),
        "downgrade_possible": DOWNGRADE_VERSIONS.contains(&counter(status, names::CLUSTER_VERSION)),
        "mending_entries": entries_to_repair(status),
        "in_doubt": is_recovering(status),
        "rolled_back": is_rolled_back(status),
        "storage": storage(status),
        "service": service_to_json(status),
        "counters": counters,
    })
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
        status.role.to_string(),
        status.term.to_string(),
        status.leader_id.map_or_else(|| "?".to_owned(), |leader| leader.to_string()),
        status.commit_index.to_string(),
        status.last_index.to_string(),
        status.flushed_index.to_string(),
        offsets,
        format!("{}@{}", checksum_text(status.log_checksum), status.log_checksum_index),
        crate::base::units::show_ns(status.uptime.as_nanos() as u64),
    ]
}

#[cfg(test)]
mod tests {
    use super::describe_versions;
    use crate::cli::problems::tests::status;
    use crate::{NodeRole, NodeStatus};

    #[test]
    fn different_versions_are_listed() {
        let describe = |versions: [&str; 3]| {
            let row = |(id, version): (u16, &str)| {
                (
                    String::new(),
                    Ok(NodeStatus { version: version.to_owned(), ..status(id, NodeRole::Follower, &[]) }),
                )
            };
            describe_versions(&(1..).zip(versions).map(row).collect::<Vec<_>>())
        };
        assert_eq!(describe(["0.3.0"; 3]), None);
        assert_eq!(
            describe(["0.2.0", "0.3.0", "0.2.0"]).unwrap(),
            "versions: 0.2.0 on nodes 1, 3; 0.3.0 on node 2"
        );
    }
}
