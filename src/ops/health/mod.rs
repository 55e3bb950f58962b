//! What the nodes report, and what is wrong: for `status`, `top`, `web` and the lists.
//!
//! A node answers with its status and a list of named counters. A missing counter counts as zero.
//! This module only asks the nodes, and changes nothing in the cluster.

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

use crate::base::ids::Offset;
use crate::entry::Span;
use crate::metrics::names;
use crate::{Error, NodeStatus};

/// A server and its answer.
pub type Row = (String, Result<NodeStatus, Error>);

/// The result of a failed check. With the name of its node, it becomes a [`problems::Problem`].
pub struct Finding {
    /// The problem, in a few words.
    pub note: String,
    pub advice: String,
    /// A file in `docs/playbooks`.
    pub playbook: &'static str,
}

pub fn finding(note: impl Into<String>, advice: impl Into<String>, playbook: &'static str) -> Finding {
    Finding { note: note.into(), advice: advice.into(), playbook }
}

/// The value of a counter, or 0.
pub fn counter(status: &NodeStatus, wanted: &str) -> u64 {
    let found = status.counters.iter().find(|(name, _)| name == wanted);
    found.map_or(0, |(_, value)| *value)
}

/// The node's events after this offset. Only the offsets of the newest jump are left out, because the status has no other jump.
pub fn count_events_after(status: &NodeStatus, offset: u64) -> u64 {
    let later = Span::new(Offset(offset + 1), Offset(status.last_offset.unwrap_or(0) + 1));
    later.count() - last_jump(status).clip(later).count()
}

/// The offsets that the newest jump has skipped. Empty: there was none.
pub fn last_jump(status: &NodeStatus) -> Span {
    Span::new(
        Offset(counter(status, names::JUMP_FIRST_OFFSET)),
        Offset(counter(status, names::JUMP_NEXT_OFFSET)),
    )
}

/// The values of a counter that exists for each peer, by node id. The counter of a peer is called `NAME.ID`.
fn peer_counters<'a>(status: &'a NodeStatus, wanted: &str) -> impl Iterator<Item = (u16, u64)> + use<'a> {
    let prefix = format!("{wanted}.");
    let value =
        move |(name, value): &(String, u64)| Some((name.strip_prefix(&prefix)?.parse().ok()?, *value));
    status.counters.iter().filter_map(value)
}

/// The value of the counter `wanted` for one peer, or 0.
pub fn peer_counter(status: &NodeStatus, wanted: &str, peer: u16) -> u64 {
    peer_counters(status, wanted).find(|(id, _)| *id == peer).map_or(0, |(_, value)| value)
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
