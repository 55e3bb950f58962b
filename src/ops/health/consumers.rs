//! What `tercet status` and `tercet top` show of consumers.
//!
//! The summary has the lag of the slowest consumer, and the number of dead letters: events that consumers have given up. It is computed
//! from the counters in the nodes' answers, without another request.

use std::time::Duration;

use serde_json::{Value, json};
use tercet_core::base::document::Document;
use tercet_core::base::units::age_text;
use tercet_core::protocol::client::NodeRole;

use super::Row;

/// Information that does not count as a problem. Any client may ask for the status, so the summary names no consumer.
#[derive(Debug)]
pub struct ConsumerSummary {
    /// How far the slowest consumer is behind. `None` without a leader.
    behind_ms: Option<u64>,
    /// The sum over the nodes that answered. Each node counts from its own start.
    dead_letters: u64,
}

impl ConsumerSummary {
    pub fn new(rows: &[Row]) -> Self {
        let nodes = || rows.iter().filter_map(|(_, row)| row.as_ref().ok());
        let leader =
            nodes().filter(|status| status.role == NodeRole::Leader).max_by_key(|status| status.term);
        Self {
            behind_ms: leader.map(|leader| leader.metrics.consumer_behind_ms),
            dead_letters: nodes().map(|status| status.metrics.dead_letters).sum(),
        }
    }

    pub fn to_json(&self) -> Value {
        json!({ "time_behind_ms": self.behind_ms, "dead_letters": self.dead_letters })
    }

    /// Empty if all consumers are less than a second behind, and there are no dead letters.
    pub fn to_lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(ms @ 1_000..) = self.behind_ms {
            let age = age_text(Duration::from_millis(ms));
            lines.push(format!("consumers are up to {age} behind; `tercet consumer list` shows each"));
        }
        if self.dead_letters > 0 {
            let count = self.dead_letters;
            let playbook = Document("playbooks/dead-letters.md");
            lines.push(format!("dead letters since the nodes were started: {count}; see {playbook}"));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::ConsumerSummary;

    #[test]
    fn summary_is_empty_if_all_is_done() {
        let lines = |behind_ms, dead_letters| ConsumerSummary { behind_ms, dead_letters }.to_lines();
        assert_eq!(lines(None, 0), [""; 0]);
        assert_eq!(lines(Some(999), 0), [""; 0]);
        let behind = "consumers are up to 2m 5s behind; `tercet consumer list` shows each";
        assert_eq!(lines(Some(125_000), 0), [behind]);
        let found = lines(Some(125_000), 3);
        assert!(found[1].starts_with("dead letters since the nodes were started: 3; see "), "{found:?}");
    }
}
