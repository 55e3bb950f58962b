//! Reads the condition of the service from the counters of each node, for `tercet status`: as text, as JSON, and as problems.
//!
//! Each node runs its own instance of the service, which can stop or fall behind while the node works. So each node is checked.
//! *Outputs* are the events that the service publishes. This file sends no requests, and keeps no state.

use serde_json::{Value, json};
use tercet_client::NodeStatus;
use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::document::Document;
use tercet_core::base::service::{Agreement, ServiceCondition};
use tercet_core::base::status::TextKind;
use tercet_core::base::text::shown;
use tercet_core::base::units::{counted, duration_text, size_text};

use super::alerts::Alert;
use super::{Finding, Row, finding};
use crate::health::Unhealthy;

const PAGE: &str = "service-does-not-work.md";
/// A snapshot, or the wait for outputs, is a problem if it takes longer than this.
const LONG_MS: u64 = 10_000;
/// The slowest entry of the last minute is shown if it took longer than this.
const SLOW_MS: u64 = 100;
/// The disk should have free space for this many snapshots, because the next snapshot can be larger than the last.
pub(super) const FREE_STATES_MIN: u64 = 3;

fn condition_of(status: &NodeStatus) -> ServiceCondition {
    ServiceCondition::from_code(status.metrics.service_condition).unwrap_or_default()
}

fn agreement_of(status: &NodeStatus) -> Agreement {
    Agreement::from_code(status.metrics.service_agreement)
}

/// Whether a node has a service with a state.
pub fn can_compare_states(rows: &[Row]) -> bool {
    rows.iter().filter_map(|(_, row)| row.as_ref().ok()).any(|status| condition_of(status).has_state())
}

/// As whole seconds. `None` unless the time is over [`LONG_MS`].
fn long_time(ms: u64) -> Option<String> {
    (ms > LONG_MS).then(|| duration_text(ms / 1000 * NS_PER_S))
}

fn reason_of(status: &NodeStatus) -> Option<String> {
    status.find_text(TextKind::ServiceProblem).map(|text| format!("Reason: {text}"))
}

/// `all` are the nodes that have answered.
pub(super) fn check_service(status: &NodeStatus, all: &[&NodeStatus]) -> Vec<Finding> {
    [check_work(status, all).or_else(|| check_agreement(status)), check_save(status), check_space(status)]
        .into_iter()
        .flatten()
        .collect()
}

/// Fails if this node answers, and its service has no state.
pub fn require_state(mut answers: impl Iterator<Item = NodeStatus>, node: u16) -> Result<(), Unhealthy> {
    if answers.any(|status| status.node_id == node && !condition_of(&status).has_state()) {
        return Err(Unhealthy::NotWorking(format!(
            "node {node} has no working service; see `tercet status`"
        )));
    }
    Ok(())
}

/// For `--check-service`: fails unless the service works on each of these nodes.
pub fn require_service(rows: &[Row]) -> Result<(), Unhealthy> {
    let all: Vec<_> = rows.iter().filter_map(|(_, row)| row.as_ref().ok()).collect();
    let explain = |(server, row): &Row| {
        let Ok(status) = row else { return Some(format!("{server}: no answer")) };
        let problem = check_work(status, &all)
            .or_else(|| check_agreement(status))
            .or_else(|| check_failed_save(status));
        let note = match (problem, condition_of(status)) {
            (Some(problem), _) => problem.note,
            (None, ServiceCondition::None) => "it runs no service".to_owned(),
            // A paused service works: it only waits until more of its outputs are in the log.
            (None, ServiceCondition::Running | ServiceCondition::Paused)
                if !status.metrics.service_is_starting =>
            {
                return None;
            }
            (None, _) => "the service is starting".to_owned(),
        };
        Some(format!("node {}: {note}", status.node_id))
    };
    let notes: Vec<String> = rows.iter().filter_map(explain).collect();
    let line = format!(
        "the service does not work on all nodes ({}); see {}",
        notes.join("; "),
        Document("playbooks/service-does-not-work.md")
    );
    if notes.is_empty() { Ok(()) } else { Err(Unhealthy::NotWorking(line)) }
}

const SAME_PROGRAM: &str = "Run the same deterministic program on all nodes";

fn check_agreement(status: &NodeStatus) -> Option<Finding> {
    if status.metrics.service_was_outvoted {
        let advice = format!("It has loaded the majority's state. {SAME_PROGRAM}");
        return Some(finding(
            "the service was outvoted in the last ten minutes",
            advice,
            PAGE,
            Alert::ServiceOutvoted,
        ));
    }
    let advice = "No snapshot counts, so the log grows. If `save` has no fixed order, implement `hash`. Otherwise start all nodes, or choose a state with `tercet service snapshot --trust`";
    (agreement_of(status) == Agreement::Split).then(|| {
        finding("no majority has the same state of the service", advice, PAGE, Alert::ServiceStatesDiffer)
    })
}

fn check_save(status: &NodeStatus) -> Option<Finding> {
    if let Some(time) = long_time(status.metrics.service_saving_ms) {
        let advice = "The state is large, or `save` hangs. Meanwhile no other node saves, and the log grows";
        return Some(finding(
            format!("has been saving the service's state for {time}"),
            advice,
            PAGE,
            Alert::ServiceSnapshotOverdue,
        ));
    }
    check_failed_save(status)
}

/// A problem that a working service reports is a failed snapshot. `check_work` reports a service that has stopped or can't begin.
fn check_failed_save(status: &NodeStatus) -> Option<Finding> {
    let runs = matches!(
        condition_of(status),
        ServiceCondition::Loading | ServiceCondition::Running | ServiceCondition::Paused
    );
    reason_of(status).filter(|_| runs).map(|reason| {
        finding("the service can't save its state", reason, PAGE, Alert::ServiceSnapshotOverdue)
    })
}

fn check_space(status: &NodeStatus) -> Option<Finding> {
    let free = status.metrics.disk_free_bytes;
    let state = status.metrics.service_saved_bytes;
    // A disk size of zero means that the node has not reported its disk, so the free space is unknown.
    (status.metrics.disk_size_bytes > 0 && free < state.saturating_mul(FREE_STATES_MIN)).then(|| {
        let note = format!("little space for the service's state of {} MiB: {} MiB left", state >> 20, free >> 20);
        let advice = "The log is trimmed only after the next save. Enlarge the disk, or stop the publishers until the service has saved";
        finding(note, advice, "disk-full.md", Alert::NoSpaceForServiceState)
    })
}

/// Reports a service that has stopped, can't begin, is behind or is missing on this node, or whose outputs wait too long.
fn check_work(status: &NodeStatus, all: &[&NodeStatus]) -> Option<Finding> {
    let reason = || reason_of(status);
    let in_log = || reason().unwrap_or_else(|| "The log of the node has the reason".to_owned());
    let behind = super::count_events_after(status, status.metrics.service_offset);
    let has_service = |other: &&NodeStatus| condition_of(other) != ServiceCondition::None;
    let found = match condition_of(status) {
        ServiceCondition::Stopped if status.metrics.service_has_later_state => {
            let advice = format!("A restart tries that state. {}", in_log());
            finding("the service has stopped; a later state is saved", advice, PAGE, Alert::ServiceNotWorking)
        }
        ServiceCondition::Stopped => {
            finding("the service has stopped", in_log(), PAGE, Alert::ServiceNotWorking)
        }
        ServiceCondition::Refused => {
            finding("the service can't begin", in_log(), PAGE, Alert::ServiceCannotBegin)
        }
        // Waiting until the cluster has stored the service's name is normal. It is a problem only if the node gives a reason.
        ServiceCondition::Waiting => {
            finding("the service can't begin", reason()?, PAGE, Alert::ServiceCannotBegin)
        }
        ServiceCondition::Behind if behind == 0 => {
            let advice = "A query or `save` takes long, or hangs";
            finding("the service is busy", advice, PAGE, Alert::ServiceNotWorking)
        }
        ServiceCondition::Behind => {
            let note = format!("the service is {} behind", counted(behind, "event", "events"));
            finding(
                note,
                "It catches up after a start, is too slow, or hangs",
                PAGE,
                Alert::ServiceNotWorking,
            )
        }
        ServiceCondition::LacksState => {
            let advice = "It continues when the service of another node has saved the next one";
            finding("the log lacks the state of the service", advice, PAGE, Alert::ServiceNotWorking)
        }
        ServiceCondition::Outvoted => {
            let note = "the service was outvoted: a majority has another state";
            let advice = format!(
                "It continues with their next snapshot, or after `tercet service restart` if they have stopped. {SAME_PROGRAM}"
            );
            finding(note, advice, PAGE, Alert::ServiceOutvoted)
        }
        // The node knows no stored state of a service, so it needs to run none.
        ServiceCondition::None if status.metrics.service_saved_at == 0 => return None,
        ServiceCondition::None if all.iter().any(has_service) => {
            let advice = "Run the same program on all nodes";
            finding("it runs no service, but others do", advice, PAGE, Alert::ServiceMissing)
        }
        ServiceCondition::None => {
            let advice = "The log is kept for the service. Run it again, or use `tercet consumer delete`";
            finding("it doesn't run the cluster's service", advice, PAGE, Alert::ServiceMissing)
        }
        // The service works, so `?` returns no finding unless its outputs have waited long.
        ServiceCondition::Loading | ServiceCondition::Running | ServiceCondition::Paused => {
            let time = long_time(status.metrics.service_outputs_waiting_ms)?;
            let advice = "Only the leader writes them. Check that it can write, and that its service runs the same program";
            finding(
                format!("outputs of the service have waited for {time}"),
                advice,
                PAGE,
                Alert::ServiceOutputsWait,
            )
        }
    };
    Some(found)
}

/// For example `service 'ledger' on node 1: running, has applied offset 40, saved at offset 31 (2KiB)`.
pub fn describe_services(rows: &[Row]) -> Vec<String> {
    let nodes = rows.iter().filter_map(|(_, row)| row.as_ref().ok());
    let describe = |status: &NodeStatus| {
        let name =
            status.find_text(TextKind::ServiceName).map_or_else(String::new, |name| format!(" '{name}'"));
        let saved = match status.metrics.service_saved_offset {
            0 => String::new(),
            offset => {
                format!(", saved at offset {offset} ({})", size_text(status.metrics.service_saved_bytes))
            }
        };
        let condition = condition_of(status).name().replace('_', " ");
        let offset = status.metrics.service_offset;
        let version = status
            .find_text(TextKind::ServiceVersion)
            .map_or_else(String::new, |version| format!(", version {}", shown(version)));
        let slowest = match status.metrics.service_slowest_ms {
            ..=SLOW_MS => String::new(),
            ms => format!(", took {ms} ms at offset {}", status.metrics.service_slowest_offset),
        };
        format!(
            "service{name} on node {}: {condition}, has applied offset {offset}{saved}{version}{slowest}",
            status.node_id
        )
    };
    nodes.filter(|status| condition_of(status) != ServiceCondition::None).map(describe).collect()
}

pub(super) fn service_to_json(status: &NodeStatus) -> Value {
    if condition_of(status) == ServiceCondition::None {
        return Value::Null;
    }
    json!({
        "name": status.find_text(TextKind::ServiceName),
        "version": status.find_text(TextKind::ServiceVersion),
        "agreement": agreement_of(status).name(),
        "was_outvoted": status.metrics.service_was_outvoted,
        "condition": condition_of(status).name(),
        "offset": status.metrics.service_offset,
        "events_behind": super::count_events_after(status, status.metrics.service_offset),
        "saved_offset": status.metrics.service_saved_offset,
        "saved_bytes": status.metrics.service_saved_bytes,
        "has_later_state": status.metrics.service_has_later_state,
        "saving_ms": status.metrics.service_saving_ms,
        "outputs_waiting_ms": status.metrics.service_outputs_waiting_ms,
        "slowest_ms": status.metrics.service_slowest_ms,
        "slowest_offset": status.metrics.service_slowest_offset,
        "restarts": status.metrics.service_restarts,
        "problem": status.find_text(TextKind::ServiceProblem),
    })
}

#[cfg(test)]
mod tests {
    use tercet_core::protocol::client::NodeRole;

    use super::check_space;
    use crate::sample_status::status;

    #[test]
    fn space_for_the_state_is_checked() {
        let note = |free_mib: i64| {
            let counters = [
                ("disk_size_bytes", 1 << 40),
                ("disk_free_bytes", free_mib << 20),
                ("service_saved_bytes", 100 << 30),
            ];
            check_space(&status(1, NodeRole::Follower, &counters)).map(|found| found.note)
        };
        assert_eq!(note(307_200), None);
        assert_eq!(
            note(307_199).unwrap(),
            "little space for the service's state of 102400 MiB: 307199 MiB left"
        );
    }
}
