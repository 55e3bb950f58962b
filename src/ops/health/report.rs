//! The output of `tercet status --json`. `tercet web` uses the same JSON for `GET /v1/status`.
//!
//! This file only formats answers that the caller has fetched.

use std::ops::RangeInclusive;

use serde_json::{Map, Value, json};
use tercet_client::SlowEvent;
use tercet_core::base::limits::CLUSTER_VERSION_MIN;

use super::consumers::ConsumerSummary;
use super::problems::{Problem, entries_to_repair, find_problems, is_recovering, is_rolled_back, storage};
use super::service::service_to_json;
use super::standbys::{role_of, standbys_to_json};
use super::tables::tables_to_json;
use super::{Row, checksum_text, slowest};

/// The cluster versions whose data directories the previous release can read. A node that repairs its log reports zero.
const DOWNGRADE_VERSIONS: RangeInclusive<u64> = 1..=CLUSTER_VERSION_MIN as u64;

/// The output of `--json`. If `slowest` is `None`, its field is left out. With `Some(None)`, the slowest events are unknown, and it is
/// null.
pub fn status_json(rows: &[Row], slowest: Option<Option<&[SlowEvent]>>) -> Value {
    let nodes: Vec<Value> = rows.iter().map(node_to_json).collect();
    let problems: Vec<Value> = find_problems(rows).iter().map(Problem::to_json).collect();
    let consumers = ConsumerSummary::new(rows).to_json();
    let mut object = json!({ "nodes": nodes, "problems": problems, "consumers": consumers, "standbys": standbys_to_json(rows) });
    if let Some(slowest) = slowest {
        object["slowest"] = slowest.map_or(Value::Null, slowest::to_json);
    }
    object
}

pub fn node_to_json((server, row): &Row) -> Value {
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
    // Counters are sent as `u64`, but some are signed, such as the offset of a peer's clock.
    let counters: Map<String, Value> =
        status.counters.iter().map(|(name, value)| (name.clone(), json!(*value as i64))).collect();
    json!({
        "server": server,
        "cluster_id": status.cluster_id.to_string(),
        "node_id": status.node_id,
        "role": role_of(status),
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
        "cluster_version": status.metrics.cluster_version,
        "downgrade_possible": DOWNGRADE_VERSIONS.contains(&status.metrics.cluster_version),
        "mending_entries": entries_to_repair(status),
        "in_doubt": is_recovering(status),
        "rolled_back": is_rolled_back(status),
        "storage": storage(status),
        "service": service_to_json(status),
        "tables": tables_to_json(status),
        "counters": counters,
    })
}
