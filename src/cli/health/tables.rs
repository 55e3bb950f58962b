//! The tables in the answers of the nodes, for `tercet status`.

use serde_json::{Value, json};

use super::service::FREE_STATES_MIN;
use super::{Finding, Row, counter, finding};
use crate::base::document::Document;
use crate::base::service::ServiceCondition;
use crate::base::units::counted;
use crate::cli::terminal::exit::{FAILED, Failure};
use crate::metrics::{join_text, names};
use crate::{NodeRole, NodeStatus};

const PAGE: &str = "tables-are-full.md";
/// From this part of the limit on, `status` warns.
const FULL_PERCENT: u64 = 80;

fn condition_of(status: &NodeStatus) -> ServiceCondition {
    ServiceCondition::from_code(counter(status, names::TABLES_CONDITION)).unwrap_or_default()
}

fn problem_of(status: &NodeStatus) -> Option<String> {
    Some(join_text(names::TABLES_PROBLEM, &status.counters)).filter(|text| !text.is_empty())
}

pub(super) fn check_tables(status: &NodeStatus) -> impl Iterator<Item = Finding> {
    [check_size(status), check_space(status), check_work(status)].into_iter().flatten()
}

/// Only the leader's limit applies.
fn check_size(status: &NodeStatus) -> Option<Finding> {
    let (bytes, limit) = (counter(status, names::TABLES_BYTES), counter(status, names::TABLES_BYTES_MAX));
    let percent = bytes.saturating_mul(100).checked_div(limit).filter(|_| status.role == NodeRole::Leader)?;
    let note = match percent {
        ..FULL_PERCENT => return None,
        FULL_PERCENT..100 => format!("the tables have {percent} % of tables.bytes_max"),
        100.. => "the tables are full, so puts are refused".to_owned(),
    };
    Some(finding(note, "Delete rows, or raise tables.bytes_max on all nodes", PAGE))
}

fn check_space(status: &NodeStatus) -> Option<Finding> {
    let (free, bytes) = (counter(status, names::DISK_FREE_BYTES), counter(status, names::TABLES_BYTES));
    (counter(status, names::DISK_SIZE_BYTES) > 0 && free < bytes.saturating_mul(FREE_STATES_MIN)).then(|| {
        let note = format!("little space to save the tables of {} MiB: {} MiB left", bytes >> 20, free >> 20);
        finding(
            note,
            "The log is trimmed only after the next save. Enlarge the disk, or delete rows",
            "disk-full.md",
        )
    })
}

fn check_work(status: &NodeStatus) -> Option<Finding> {
    let behind = status.last_offset.unwrap_or(0).saturating_sub(counter(status, names::TABLES_OFFSET));
    let reason = problem_of(status).map(|text| format!("Reason: {text}"));
    let (note, advice) = match condition_of(status) {
        ServiceCondition::Behind => (
            format!("the tables are {} behind", counted(behind, "event", "events")),
            "They catch up after a start, or the machine is too slow".to_owned(),
        ),
        ServiceCondition::LacksState => (
            "the log lacks the saved tables".to_owned(),
            "They continue when another node has saved them again".to_owned(),
        ),
        ServiceCondition::Stopped | ServiceCondition::Refused => (
            "the tables have stopped".to_owned(),
            reason.unwrap_or_else(|| "The log of the node has the reason".to_owned()),
        ),
        _ => ("the tables can't be saved".to_owned(), reason?),
    };
    Some(finding(note, advice, PAGE))
}

/// Fails unless each node could take puts as the leader.
pub fn require_tables(rows: &[Row]) -> Result<(), Failure> {
    let has_begun = |status: &NodeStatus| {
        !matches!(condition_of(status), ServiceCondition::None | ServiceCondition::Waiting)
    };
    let has_tables = rows.iter().filter_map(|(_, row)| row.as_ref().ok()).any(has_begun);
    let explain = |(server, row): &Row| {
        let Ok(status) = row else { return Some(format!("{server}: no answer")) };
        let is_loading =
            counter(status, names::TABLES_IS_STARTING) != 0 || (has_tables && !has_begun(status));
        let note = check_work(status).map(|(note, ..)| note);
        let note = note.or_else(|| is_loading.then(|| "the tables are loading".to_owned()))?;
        Some(format!("node {}: {note}", status.node_id))
    };
    let notes: Vec<String> = rows.iter().filter_map(explain).collect();
    let page = Document("playbooks/tables-are-full.md");
    let line = format!("the tables are not ready on all nodes ({}); wait, or see {page}", notes.join("; "));
    if notes.is_empty() { Ok(()) } else { Err(Failure::new(FAILED, line)) }
}

pub(super) fn tables_to_json(status: &NodeStatus) -> Value {
    if condition_of(status) == ServiceCondition::None {
        return Value::Null;
    }
    json!({
        "condition": condition_of(status).name(),
        "rows": counter(status, names::TABLES_ROWS),
        "bytes": counter(status, names::TABLES_BYTES),
        "bytes_max": counter(status, names::TABLES_BYTES_MAX),
        "offset": counter(status, names::TABLES_OFFSET),
        "saved_offset": counter(status, names::TABLES_SAVED_OFFSET),
        "problem": problem_of(status),
    })
}

#[cfg(test)]
mod tests {
    use super::check_tables;
    use crate::NodeRole;
    use crate::cli::health::problems::tests::status;
    use crate::metrics::names;

    #[test]
    fn leader_warns_from_80_percent() {
        let notes = |role, bytes: i64| {
            let status = status(1, role, &[(names::TABLES_BYTES, bytes), (names::TABLES_BYTES_MAX, 1000)]);
            check_tables(&status).map(|(note, ..)| note).collect::<Vec<_>>().join("; ")
        };
        assert_eq!(notes(NodeRole::Leader, 799), "");
        assert_eq!(notes(NodeRole::Leader, 800), "the tables have 80 % of tables.bytes_max");
        assert_eq!(notes(NodeRole::Leader, 1000), "the tables are full, so puts are refused");
        assert_eq!(notes(NodeRole::Follower, 1000), "");
    }

    #[test]
    fn space_for_a_save_is_checked() {
        let note = |free: i64| {
            let counters = [
                (names::DISK_SIZE_BYTES, 1 << 40),
                (names::DISK_FREE_BYTES, free << 20),
                (names::TABLES_BYTES, 70 << 20),
            ];
            check_tables(&status(1, NodeRole::Follower, &counters)).next().map(|(note, ..)| note)
        };
        assert_eq!(note(210), None);
        assert_eq!(note(209).unwrap(), "little space to save the tables of 70 MiB: 209 MiB left");
    }
}
