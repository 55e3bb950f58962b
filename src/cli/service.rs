//! The service in the answers of the nodes, for `tercet status`.

use serde_json::{Value, json};

use super::problems::{Finding, Row, counter, finding};
use crate::NodeStatus;
use crate::base::service::ServiceCondition;
use crate::base::units::{counted, size_text};
use crate::metrics::{join_text, names};

const PAGE: &str = "service-does-not-work.md";

fn condition_of(status: &NodeStatus) -> ServiceCondition {
    ServiceCondition::from_code(counter(status, names::SERVICE_CONDITION)).unwrap_or_default()
}

/// `None` if the node has none, or doesn't show it to this client.
fn text_of(status: &NodeStatus, name: &str) -> Option<String> {
    Some(join_text(name, &status.counters)).filter(|text| !text.is_empty())
}

/// `all` are the nodes that have answered.
pub(super) fn check_service(status: &NodeStatus, all: &[&NodeStatus]) -> Option<Finding> {
    let reason = || text_of(status, names::SERVICE_PROBLEM).map(|text| format!("Reason: {text}"));
    let in_log = || reason().unwrap_or_else(|| "The log of the node has the reason".to_owned());
    let behind = status.last_offset.unwrap_or(0).saturating_sub(counter(status, names::SERVICE_OFFSET));
    let has_service = |other: &&NodeStatus| condition_of(other) != ServiceCondition::None;
    let (note, advice) = match condition_of(status) {
        ServiceCondition::Stopped => ("the service has stopped".to_owned(), in_log()),
        ServiceCondition::Refused => ("the service can't begin".to_owned(), in_log()),
        ServiceCondition::Waiting => ("the service can't begin".to_owned(), reason()?),
        ServiceCondition::Behind => (
            format!("the service is {} behind", counted(behind, "event", "events")),
            "It catches up after a start, is too slow, or hangs".to_owned(),
        ),
        ServiceCondition::LacksState => (
            "the log lacks the state of the service".to_owned(),
            "It continues when the service of another node has saved the next one".to_owned(),
        ),
        ServiceCondition::None if counter(status, names::SERVICE_SAVED_AT) == 0 => return None,
        ServiceCondition::None if all.iter().any(has_service) => {
            ("it runs no service, but others do".to_owned(), "Run the same program on all nodes".to_owned())
        }
        ServiceCondition::None => (
            "it doesn't run the cluster's service".to_owned(),
            "The log is kept for the service. Run it again, or use `tercet consumer delete`".to_owned(),
        ),
        ServiceCondition::Loading | ServiceCondition::Running | ServiceCondition::Paused => {
            ("the service can't save its state".to_owned(), reason()?)
        }
    };
    Some(finding(note, advice, PAGE))
}

/// For example `service 'ledger' on node 1: running, has applied offset 40, saved at offset 31 (2KiB)`.
pub(super) fn describe_services(rows: &[Row]) -> Vec<String> {
    let nodes = rows.iter().filter_map(|(_, row)| row.as_ref().ok());
    let describe = |status: &NodeStatus| {
        let name = text_of(status, names::SERVICE_NAME).map_or_else(String::new, |name| format!(" '{name}'"));
        let saved = match counter(status, names::SERVICE_SAVED_OFFSET) {
            0 => String::new(),
            offset => format!(
                ", saved at offset {offset} ({})",
                size_text(counter(status, names::SERVICE_SAVED_BYTES))
            ),
        };
        let (condition, offset) =
            (condition_of(status).name().replace('_', " "), counter(status, names::SERVICE_OFFSET));
        format!("service{name} on node {}: {condition}, has applied offset {offset}{saved}", status.node_id)
    };
    nodes.filter(|status| condition_of(status) != ServiceCondition::None).map(describe).collect()
}

pub(super) fn service_to_json(status: &NodeStatus) -> Value {
    if condition_of(status) == ServiceCondition::None {
        return Value::Null;
    }
    json!({
        "name": text_of(status, names::SERVICE_NAME),
        "condition": condition_of(status).name(),
        "offset": counter(status, names::SERVICE_OFFSET),
        "saved_offset": counter(status, names::SERVICE_SAVED_OFFSET),
        "saved_bytes": counter(status, names::SERVICE_SAVED_BYTES),
        "problem": text_of(status, names::SERVICE_PROBLEM),
    })
}
