//! Compares the observations of all clients and nodes.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::time::Duration;

use tercet::host::comparison::Comparison;
use tercet::{NodeStatus, StartAt};

use super::consumers::Results;
use super::readers::{Received, Seen, writer_number};
use super::watcher::Leaders;
use super::workers::WorkerFault;
use crate::harness::check;
use crate::harness::cluster::Cluster;
use crate::harness::error::LabResult;
use crate::harness::interrupt::Interrupt;
use crate::harness::load::History;

/// The observations of a run.
#[derive(Default)]
pub struct Record {
    /// The acknowledgements of each writer, and the number of events that it sent.
    pub writers: Vec<(History, u64)>,
    pub readers: Vec<Received>,
    pub statuses: Vec<NodeStatus>,
    /// The leaders of each term.
    pub leaders: Leaders,
    pub has_workers: bool,
    pub worker_faults: Vec<WorkerFault>,
}

#[derive(Default)]
pub struct Checked {
    pub acknowledged: u64,
    /// Events that were sent more than once.
    pub events: u64,
    pub events_read: u64,
    /// Exit codes of `tercet log verify`, by node.
    pub verify_exit_codes: Vec<i32>,
    pub violations: Vec<String>,
    /// How long others took to continue after each fault of a worker.
    pub takeovers: Vec<(WorkerFault, Duration)>,
}

pub fn writer_name(writer: u16) -> String {
    format!("chaos-{writer}")
}

/// Reads and compares the events of all nodes, stops the nodes and verifies their files.
///
/// # Errors
/// Something could not be read.
pub fn check(
    cluster: &mut Cluster,
    record: &Record,
    size: usize,
    interrupt: &Interrupt,
) -> LabResult<Checked> {
    let mut checked = Checked { violations: find_two_leaders(&record.leaders), ..Checked::default() };
    let sums = |status: &NodeStatus| (status.log_checksum, status.producers_checksum, status.last_offset);
    for status in record.statuses.iter().filter(|status| sums(status) != sums(&record.statuses[0])) {
        checked.violations.push(format!("node {} and node 1 have different logs", status.node_id));
    }
    let mut acknowledged = Vec::new();
    for (writer, (history, sent)) in record.writers.iter().enumerate() {
        let (offsets, wrong) = history.offsets(*sent);
        checked.acknowledged += *sent;
        if wrong > 0 {
            checked
                .violations
                .push(format!("writer {writer}: {wrong} events were not acknowledged exactly once"));
        }
        if history.duplicates_unexplained > 0 {
            let events = history.duplicates_unexplained;
            checked.violations.push(format!(
                "writer {writer}: {events} events were acknowledged as duplicates of a new producer"
            ));
        }
        acknowledged.push(offsets);
    }
    let mut log: Option<Vec<Seen>> = None;
    for node in &cluster.nodes {
        let seen = read_node(
            cluster.client_at(&[node.direct])?,
            node.id,
            record,
            &acknowledged,
            size,
            interrupt,
            &mut checked,
        )?;
        match &log {
            None => log = Some(seen),
            Some(first) => compare(&format!("node {}", node.id), &seen, first, &mut checked.violations),
        }
    }
    let log = log.unwrap_or_default();
    checked.events = log.len() as u64;
    for (reader, received) in record.readers.iter().enumerate() {
        let name = format!("reader {reader}");
        checked.events_read += received.events.len() as u64;
        checked.violations.extend(received.errors.iter().map(|what| format!("{name}: {what}")));
        compare(&name, &received.events, &log, &mut checked.violations);
    }
    for id in cluster.ids() {
        let code = cluster.terminate(id)?;
        if code != Some(0) {
            checked.violations.push(format!("node {id} ended with exit code {code:?} after SIGTERM"));
        }
        let (code, said) = cluster.node(id).verify()?;
        checked.verify_exit_codes.push(code.unwrap_or(-1));
        if code != Some(0) {
            checked.violations.push(format!("node {id}: `tercet log verify` failed: {said}"));
        }
    }
    Ok(checked)
}

pub fn find_two_leaders(leaders: &Leaders) -> Vec<String> {
    let broken = leaders.iter().filter(|(_, nodes)| nodes.len() > 1);
    broken.map(|(term, nodes)| format!("term {term} has more than one leader: {nodes:?}")).collect()
}

/// Reads all events of a node and compares them with the acknowledgements of all writers.
fn read_node(
    client: tercet::Cluster,
    id: u16,
    record: &Record,
    acknowledged: &[Vec<Option<u64>>],
    size: usize,
    interrupt: &Interrupt,
    checked: &mut Checked,
) -> LabResult<Vec<Seen>> {
    let end = record.statuses[0].last_offset.unwrap_or(0);
    let violations = &mut checked.violations;
    let mut comparisons: Vec<Comparison<'_>> =
        acknowledged.iter().map(|offsets| Comparison::new(offsets, size)).collect();
    let mut seen = Vec::new();
    let mut unknown = 0;
    let mut results = Results::new(record.has_workers, &record.worker_faults);
    check::read_from(client, "", StartAt::Offset(1), end, interrupt, |event| {
        let writer = writer_number(event.producer);
        seen.push(Seen { offset: event.offset, writer, sequence: event.sequence });
        if results.see(event) {
            return;
        }
        match comparisons.get_mut(usize::from(writer)) {
            Some(comparison) => comparison.check_event(event.offset, event.sequence, event.body),
            None => unknown += 1,
        }
    })?;
    violations.extend(results.finish().map(|difference| format!("node {id}: {difference}")));
    checked.takeovers = results.takeovers;
    if unknown > 0 {
        violations.push(format!("node {id}: {unknown} events of unknown producers"));
    }
    for (writer, comparison) in comparisons.into_iter().enumerate() {
        let faults = comparison.finish();
        if faults.sum() > 0 {
            violations.push(format!("node {id}: wrong events of writer {writer}: {faults:?}"));
        }
    }
    Ok(seen)
}

/// Checks that both are equal, and reports the first difference.
pub fn compare(name: &str, seen: &[Seen], log: &[Seen], violations: &mut Vec<String>) {
    let both = seen.iter().zip(log);
    if let Some((own, logged)) = both.into_iter().find(|(own, logged)| own != logged) {
        violations.push(format!("{name} has {own:?} where the log has {logged:?}"));
    } else if seen.len() != log.len() {
        violations.push(format!("{name} has {} events, the log has {}", seen.len(), log.len()));
    }
}

/// Writes all observations to files, for the analysis of a violation.
///
/// # Errors
/// A file cannot be written.
pub fn write_history(dir: &Path, record: &Record, checked: &Checked) -> LabResult<()> {
    fs::write(dir.join("violations.txt"), checked.violations.join("\n"))?;
    for (writer, (history, _)) in record.writers.iter().enumerate() {
        let mut text = "first_sequence,count,first_offset,at_ns\n".to_owned();
        for run in &history.runs {
            let _ = writeln!(text, "{},{},{},{}", run.first_sequence, run.count, run.first_offset, run.at_ns);
        }
        fs::write(dir.join(format!("writer-{writer}.csv")), text)?;
    }
    for (reader, received) in record.readers.iter().enumerate() {
        let mut text = "offset,writer,sequence\n".to_owned();
        for seen in &received.events {
            let _ = writeln!(text, "{},{},{}", seen.offset, seen.writer, seen.sequence);
        }
        fs::write(dir.join(format!("reader-{reader}.csv")), text)?;
    }
    let mut text = String::new();
    for (term, nodes) in &record.leaders {
        let _ = writeln!(text, "term {term}: {nodes:?}");
    }
    fs::write(dir.join("leaders.txt"), text)?;
    Ok(())
}
