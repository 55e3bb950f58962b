//! Reads the size and the condition of the tables from the counters of each node, for `tercet status` and the list of tables.
//!
//! Each node has its own copy of the tables and its own limit, so each node is checked. Only [`TableList::read`] sends requests, and they
//! change nothing. Here a [`Row`] is a server with its answer, and not a row of a table.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use tercet_client::{Cluster, Error, NodeStatus, TableStatus};
use tercet_core::base::document::Document;
use tercet_core::base::service::ServiceCondition;
use tercet_core::base::status::TextKind;
use tercet_core::base::units::{age_text, counted, size_text};
use tercet_core::protocol::client::NodeRole;

use super::alerts::Alert;
use super::service::FREE_STATES_MIN;
use super::{ANSWER_TIMEOUT, Finding, Row, finding};
use crate::health::Unhealthy;

const PAGE: &str = "tables-are-full.md";
/// From this part of the limit on, `status` warns.
const FULL_PERCENT: u64 = 80;
/// From this delay of the timers on, `status` warns.
const LATE_MIN: Duration = Duration::from_secs(10);

fn condition_of(status: &NodeStatus) -> ServiceCondition {
    ServiceCondition::from_code(status.metrics.tables_condition).unwrap_or_default()
}

fn problem_of(status: &NodeStatus) -> Option<String> {
    status.find_text(TextKind::TablesProblem).map(str::to_owned)
}

pub struct ListedTable {
    pub status: TableStatus,
    /// The consumers whose state is in this table.
    pub owners: Vec<String>,
}

/// The size of all tables on a node.
#[derive(Clone, Copy)]
pub struct TablesSize {
    pub bytes: u64,
    /// The node's `tables.bytes_max`.
    pub limit: u64,
}

/// All tables, with what the nodes know about them.
pub struct TableList {
    pub tables: Vec<ListedTable>,
    /// The size of all tables, also of those that this client may not read, and the limit. `None`: no listed node has tables.
    pub total: Option<TablesSize>,
}

impl TableList {
    pub fn read(cluster: &Cluster) -> Result<Self, Error> {
        let tables = cluster.tables()?;
        let mut owners = BTreeMap::<_, Vec<_>>::new();
        // The empty names stand for any consumer and any table.
        for owner in cluster.list_state_owners()? {
            owners.entry(owner.table).or_default().push(owner.consumer);
        }
        // Without the status, the list only lacks the total. The newest leader's total is preferred, because only its limit applies.
        let answers = cluster.clone().with_timeout(ANSWER_TIMEOUT).status().unwrap_or_default();
        let nodes = answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
        let total = nodes.max_by_key(|node| (node.role == NodeRole::Leader, node.term)).map(size_of);
        let with_owners = |table: TableStatus| {
            let owners = owners.remove(&table.name).unwrap_or_default();
            ListedTable { status: table, owners }
        };
        Ok(Self {
            tables: tables.into_iter().map(with_owners).collect(),
            total: total.filter(|total| total.limit > 0),
        })
    }

    pub fn to_json(&self) -> Value {
        let each = |ListedTable { status, owners }: &ListedTable| {
            json!({
                "name": status.name,
                "rows": status.rows,
                "bytes": status.bytes,
                "state_of": owners,
            })
        };
        let tables = self.tables.iter().map(each).collect::<Vec<_>>();
        let bytes = self.total.map(|total| total.bytes);
        let limit = self.total.map(|total| total.limit);
        json!({ "tables": tables, "bytes": bytes, "bytes_max": limit })
    }
}

fn size_of(status: &NodeStatus) -> TablesSize {
    TablesSize { bytes: status.metrics.tables_bytes, limit: status.metrics.tables_bytes_max }
}

/// `all` are the nodes that have answered.
pub(super) fn check_tables(
    status: &NodeStatus,
    all: &[&NodeStatus],
) -> impl Iterator<Item = Finding> + use<> {
    [
        check_size(status),
        check_limit(status, all),
        check_space(status),
        check_work(status),
        check_timers(status),
    ]
    .into_iter()
    .flatten()
}

/// Warns of a follower that would refuse puts as the leader. If the leader's limit is no higher, the leader's warning is enough.
fn check_limit(status: &NodeStatus, all: &[&NodeStatus]) -> Option<Finding> {
    let TablesSize { bytes, limit } = size_of(status);
    let is_shared = all.iter().any(|other| other.role == NodeRole::Leader && size_of(other).limit <= limit);
    // The range begins at 1, because zero means that the node reports no limit.
    (status.role != NodeRole::Leader && (1..=bytes).contains(&limit) && !is_shared).then(|| {
        let note = format!("tables.bytes_max is {} here, but the tables are larger", size_text(limit));
        finding(
            note,
            "As the leader, this node would refuse puts. Set the same value on all nodes",
            PAGE,
            Alert::TablesAlmostFull,
        )
    })
}

/// Warns if the tables are full or almost full. Only the leader is checked, because only its limit applies.
fn check_size(status: &NodeStatus) -> Option<Finding> {
    let TablesSize { bytes, limit } = size_of(status);
    let percent = bytes.saturating_mul(100).checked_div(limit).filter(|_| status.role == NodeRole::Leader)?;
    let note = match percent {
        ..FULL_PERCENT => return None,
        FULL_PERCENT..100 => format!("the tables have {percent} % of tables.bytes_max"),
        100.. => "the tables are full, so puts that add bytes are refused".to_owned(),
    };
    Some(finding(note, "Delete rows, or raise tables.bytes_max on all nodes", PAGE, Alert::TablesAlmostFull))
}

fn check_timers(status: &NodeStatus) -> Option<Finding> {
    let late = Duration::from_millis(status.metrics.timers_late_ms);
    (late >= LATE_MIN).then(|| {
        let advice =
            "Check the clocks, the tables and the disks of the nodes, or spread the timers over more time";
        finding(
            format!("timers are {} late", age_text(late)),
            advice,
            "timers-are-late.md",
            Alert::TimersLate,
        )
    })
}

/// Warns if the next snapshots of the tables may not fit on the disk. A node that reports no disk size is not checked.
fn check_space(status: &NodeStatus) -> Option<Finding> {
    let free = status.metrics.disk_free_bytes;
    let bytes = status.metrics.tables_bytes;
    (status.metrics.disk_size_bytes > 0 && free < bytes.saturating_mul(FREE_STATES_MIN)).then(|| {
        let note = format!("little space to save the tables of {} MiB: {} MiB left", bytes >> 20, free >> 20);
        finding(
            note,
            "The log is trimmed only after the next save. Enlarge the disk, or delete rows",
            "disk-full.md",
            Alert::NoSpaceForTables,
        )
    })
}

fn check_work(status: &NodeStatus) -> Option<Finding> {
    let behind = super::count_events_after(status, status.metrics.tables_offset);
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
        // In the other conditions, `?` returns no finding unless the node reports a problem.
        _ => return Some(finding("the tables can't be saved", reason?, PAGE, Alert::NoMetric)),
    };
    Some(finding(note, advice, PAGE, Alert::TablesNotWorking))
}

/// Fails unless each node could take puts as the leader.
pub fn require_tables(rows: &[Row]) -> Result<(), Unhealthy> {
    let has_begun = |status: &NodeStatus| {
        !matches!(condition_of(status), ServiceCondition::None | ServiceCondition::Waiting)
    };
    // In a cluster that uses no tables, no node begins to load them. So a node that has not begun fails only if another node has.
    let has_tables = rows.iter().filter_map(|(_, row)| row.as_ref().ok()).any(has_begun);
    let explain = |(server, row): &Row| {
        let Ok(status) = row else { return Some(format!("{server}: no answer")) };
        let is_loading = status.metrics.tables_is_starting || (has_tables && !has_begun(status));
        let note = check_work(status).map(|found| found.note);
        let note = note.or_else(|| is_loading.then(|| "the tables are loading".to_owned()))?;
        Some(format!("node {}: {note}", status.node_id))
    };
    let notes: Vec<String> = rows.iter().filter_map(explain).collect();
    let page = Document("playbooks/tables-are-full.md");
    let line = format!("the tables are not ready on all nodes ({}); wait, or see {page}", notes.join("; "));
    if notes.is_empty() { Ok(()) } else { Err(Unhealthy::NotWorking(line)) }
}

pub(super) fn tables_to_json(status: &NodeStatus) -> Value {
    if condition_of(status) == ServiceCondition::None {
        return Value::Null;
    }
    json!({
        "condition": condition_of(status).name(),
        "rows": status.metrics.tables_rows,
        "bytes": status.metrics.tables_bytes,
        "bytes_max": status.metrics.tables_bytes_max,
        "offset": status.metrics.tables_offset,
        "saved_offset": status.metrics.tables_saved_offset,
        "problem": problem_of(status),
    })
}

#[cfg(test)]
mod tests {
    use tercet_core::protocol::client::NodeRole;

    use super::check_tables;
    use crate::sample_status::status;

    #[test]
    fn leader_warns_from_80_percent() {
        let notes = |role, bytes: i64| {
            let status = status(1, role, &[("tables_bytes", bytes), ("tables_bytes_max", 1000)]);
            check_tables(&status, &[&status]).map(|found| found.note).collect::<Vec<_>>().join("; ")
        };
        assert_eq!(notes(NodeRole::Leader, 799), "");
        assert_eq!(notes(NodeRole::Leader, 800), "the tables have 80 % of tables.bytes_max");
        assert_eq!(notes(NodeRole::Leader, 1000), "the tables are full, so puts that add bytes are refused");
        assert_eq!(notes(NodeRole::Follower, 999), "");
    }

    #[test]
    fn follower_with_a_lower_limit_is_noted() {
        let node = |role, limit| status(1, role, &[("tables_bytes", 2048), ("tables_bytes_max", limit)]);
        let follower = node(NodeRole::Follower, 1024);
        let note =
            |limit| check_tables(&follower, &[&node(NodeRole::Leader, limit)]).next().map(|found| found.note);
        assert_eq!(note(4096).unwrap(), "tables.bytes_max is 1KiB here, but the tables are larger");
        assert_eq!(note(1024), None);
    }

    #[test]
    fn space_for_a_save_is_checked() {
        let note = |free: i64| {
            let counters =
                [("disk_size_bytes", 1 << 40), ("disk_free_bytes", free << 20), ("tables_bytes", 70 << 20)];
            check_tables(&status(1, NodeRole::Follower, &counters), &[]).next().map(|found| found.note)
        };
        assert_eq!(note(210), None);
        assert_eq!(note(209).unwrap(), "little space to save the tables of 70 MiB: 209 MiB left");
    }
}
