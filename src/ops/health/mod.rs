//! What the nodes report, and what is wrong: for `status`, `top`, `web` and the lists.
//!
//! This module only asks the nodes, and changes nothing in the cluster.

pub mod alerts;
pub mod archive;
mod archive_writes;
pub mod consumers;
pub mod lists;
pub mod problems;
pub mod report;
pub mod sample;
pub mod security;
pub mod service;
pub mod slowest;
pub mod stages;
pub mod standbys;
pub mod tables;

use std::time::Duration;

use tercet_client::{Error, NodeStatus};
use tercet_core::base::ids::Offset;
use tercet_core::entry::Span;

use self::alerts::Alert;

/// A server and its answer.
pub type Row = (String, Result<NodeStatus, Error>);

/// The result of a failed check. With the name of its node, it becomes a [`problems::Problem`].
pub struct Finding {
    /// The problem, in a few words.
    pub note: String,
    pub advice: String,
    /// A file in `docs/playbooks`.
    pub playbook: &'static str,
    /// The alert that fires if the problem lasts. If no metric shows the problem itself, this is the alert for its effect.
    pub alert: Alert,
}

pub fn finding(
    note: impl Into<String>,
    advice: impl Into<String>,
    playbook: &'static str,
    alert: Alert,
) -> Finding {
    Finding { note: note.into(), advice: advice.into(), playbook, alert }
}

/// The node's events after this offset. Only the offsets of the newest jump are left out, because the status has no other jump.
pub fn count_events_after(status: &NodeStatus, offset: u64) -> u64 {
    let later = Span::new(Offset(offset + 1), Offset(status.last_offset.unwrap_or(0) + 1));
    later.count() - last_jump(status).clip(later).count()
}

/// The offsets that the newest jump has skipped. Empty: there was none.
pub fn last_jump(status: &NodeStatus) -> Span {
    Span::new(Offset(status.metrics.jump_first_offset), Offset(status.metrics.jump_next_offset))
}

pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a check of the cluster has failed. Each message is one line.
#[derive(Debug, thiserror::Error)]
pub enum Unhealthy {
    #[error("{0}")]
    NoAnswer(String),
    /// The service or the tables don't work on a node.
    #[error("{0}")]
    NotWorking(String),
}

/// The failure of a command that got no status from any node. If a node has refused this client, the message has the reason.
pub fn no_answer(rows: &[Row]) -> Unhealthy {
    let nodes = rows.len();
    let refusal = rows.iter().find_map(|(_, row)| {
        row.as_ref().err().filter(|error| matches!(error, Error::Refused { .. } | Error::WrongCluster { .. }))
    });
    Unhealthy::NoAnswer(match refusal {
        Some(error) => format!("none of {nodes} nodes accepts this client: {error}"),
        None => format!("none of {nodes} nodes answered"),
    })
}

/// A checksum as text, because many JSON parsers cannot represent 64-bit integers.
pub fn checksum_text(checksum: u64) -> String {
    format!("{checksum:016x}")
}
