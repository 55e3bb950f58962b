//! Subscribers get every committed event once, in order and without a gap (PITFALLS 29).

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{End, Invariant, View};
use crate::sim::workload::Delivered;
use tercet::base::ids::{LogIndex, Offset};
use tercet::entry::LogHistory;

#[derive(Default)]
pub(super) struct Readers {
    committed: LogIndex,
    /// The committed history with the latest jump.
    history: Arc<LogHistory>,
    /// Only earlier events can be erased.
    erased_before: Offset,
    delivered: BTreeSet<Offset>,
    /// Some subscriber learned that its next events were deleted.
    has_trimmed: bool,
}

impl Invariant for Readers {
    fn name(&self) -> &'static str {
        "readers see the committed log"
    }

    fn observe(&mut self, view: &View<'_>) -> Result<(), String> {
        self.committed = self.committed.max(view.raft.commit_index());
        let committed = view.configurations.committed();
        let erasures = committed.archive.erasures.iter();
        self.erased_before = erasures.map(|erasure| erasure.before).fold(self.erased_before, Offset::max);
        let history = &committed.history;
        if history.last_jump_end() > self.history.last_jump_end() {
            self.history = Arc::clone(history);
        }
        Ok(())
    }

    fn check_delivery(&mut self, event: &Delivered) -> Result<(), String> {
        let Delivered { node, index, offset, expected, .. } = *event;
        // The archive lacks erased events.
        let passes_erased = expected < offset && offset <= self.erased_before;
        self.has_trimmed |= passes_erased;
        if !passes_erased && offset != self.history.pass_jumps(expected) {
            return Err(format!("node {node} sent offset {offset} where {expected} was expected"));
        }
        if index > self.committed {
            return Err(format!(
                "node {node} sent offset {offset} of entry {index}, but only {} is committed",
                self.committed
            ));
        }
        self.delivered.insert(offset);
        Ok(())
    }

    fn note_trimmed(&mut self, asked: Offset, first: Offset) -> Result<(), String> {
        self.has_trimmed = true;
        if first > asked {
            Ok(())
        } else {
            Err(format!("asked for offset {asked}, refused although the log starts at {first}"))
        }
    }

    fn finish(&mut self, end: &End) -> Result<(), String> {
        let count = end.log().iter().map(|entry| entry.header().event_count as usize).sum();
        if !self.has_trimmed && self.delivered.len() < count {
            return Err(format!("subscribers got {} of {count} events", self.delivered.len()));
        }
        Ok(())
    }
}
