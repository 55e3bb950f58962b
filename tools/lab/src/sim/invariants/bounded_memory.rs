//! The memory that a node uses stays within its limits, whatever the other nodes and the disk do (PITFALLS 53).
//!
//! A node checks each limit before it accepts a message or a publish frame. So the bound is the limit plus the size
//! of one more of those.

use std::collections::BTreeMap;

use super::{Invariant, View};
use tercet::agent::batcher::{BatcherLimits, Holdings};
use tercet::base::ids::NodeId;

/// Bytes of entries that one publish frame, or a leader's own entry (a configuration, a trim), can add.
const ONE_MORE_BYTES: u64 = 64 << 10;
/// Waiting replies that the turn in which the limit is reached can add, with those of the open batch.
const ONE_MORE_COUNT: usize = 192;
/// Replies to the requests and messages of one turn.
const TURN_COUNT: usize = 4096;
/// The commit hint on disk can be this many flushes old (rule 11).
const UNMARKED_FLUSHES: u64 = 8;

pub(super) struct BoundedMemory {
    limits: BatcherLimits,
    /// Entries after the commit hint that a start may find, besides those in flight. In a `memory` cluster the hint
    /// on disk can be two segments old, because nothing else is flushed under load.
    recovered_bytes: u64,
    /// Each node's start, and how many of the entries that it has found there may still wait.
    found_bytes: BTreeMap<NodeId, (u64, u64)>,
}

impl BoundedMemory {
    pub(super) fn new(limits: BatcherLimits, recovered_bytes: u64) -> Self {
        Self { limits, recovered_bytes, found_bytes: BTreeMap::new() }
    }
}

impl Invariant for BoundedMemory {
    fn name(&self) -> &'static str {
        "bounded memory"
    }

    fn observe(&mut self, view: &View<'_>) -> Result<(), String> {
        let Holdings { unsettled_bytes, unwritten_bytes, hot_bytes, waiters_count, .. } = view.holdings;
        let in_flight = self.limits.unsettled_bytes_limit
            + (self.limits.append_bytes_limit as u64).max(ONE_MORE_BYTES)
            + ONE_MORE_BYTES;
        let usual = 2 * in_flight + self.recovered_bytes;
        let at_start = (view.start_count, UNMARKED_FLUSHES * in_flight);
        let found = self.found_bytes.entry(view.node).or_insert(at_start);
        if found.0 != view.start_count {
            *found = at_start;
        }
        // Only a start may exceed the usual bound, and only until it has applied these entries.
        found.1 = if unsettled_bytes > usual { found.1 } else { 0 };
        let unapplied = usual + found.1;
        // Includes openings of producers, and the runs of the next batch.
        let waiters = (self.limits.waiters_limit + ONE_MORE_COUNT) as u64;
        let bounds = [
            ("unwritten bytes", unwritten_bytes, in_flight),
            // A follower learns of a commit with the next entries. Until then it may hold the leader's bytes and its
            // own.
            ("unapplied bytes", unsettled_bytes, unapplied),
            ("bytes in the hot tail", hot_bytes, self.limits.hot_tail_bytes_limit + unapplied),
            ("replies that wait for a commit", waiters_count as u64, waiters),
            ("commands for the log writer", view.holdings.log_backlog_count as u64, TURN_COUNT as u64),
            ("replies to clients", view.holdings.reply_backlog_count as u64, TURN_COUNT as u64),
            ("messages that wait for the hard state", view.holdings.messages_count as u64, TURN_COUNT as u64),
        ];
        match bounds.iter().find(|(_, held, bound)| held > bound) {
            None => Ok(()),
            Some((what, held, bound)) => {
                Err(format!("node {} holds {held} {what}; the limit is {bound}", view.node))
            }
        }
    }
}
