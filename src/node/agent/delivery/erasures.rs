//! Hides the erased events that the log still has.
//!
//! Entries never change, so a subscriber gets the other events of such an entry one by one. An erasure covers only earlier offsets, so a
//! subscriber at the end of the log pays one comparison for each entry.

use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::entry::{Entry, EventView};

use crate::agent::rings::archive_rules::CommittedRules;
use crate::archive::KeepFilter;

/// The hashes of one event take about as long as delivering this many bytes.
const CHECK_BYTES: usize = 512;

#[derive(Default)]
pub(super) struct Erasures {
    filter: KeepFilter,
    /// The index of the last rules that were read, and that of their newest erasure.
    rules_index: LogIndex,
    newest: LogIndex,
    /// No event is erased from this offset on.
    end: Offset,
}

impl Erasures {
    /// Returns the index of the newest erasure. Call this after the commit index was read, so that it includes each erasure up to there.
    pub fn follow(&mut self, committed: &CommittedRules) -> LogIndex {
        if committed.index() != self.rules_index {
            let rules = committed.get();
            self.rules_index = rules.index;
            let (newest, end) =
                rules.newest_erasure().map(|erasure| (erasure.since, erasure.before)).unwrap_or_default();
            if newest != self.newest {
                *self = Self { rules_index: rules.index, newest, end, filter: KeepFilter::new(rules) };
            }
        }
        self.newest
    }

    pub fn hides(&mut self, offset: Offset, event: &EventView<'_>) -> bool {
        offset < self.end && self.filter.hides(offset, event)
    }

    /// Whether the entry can have an erased event.
    pub fn covers(&self, entry: &Entry) -> bool {
        entry.header().base_offset < self.end
    }

    pub fn hides_any(&mut self, entry: &Entry) -> bool {
        self.covers(entry)
            && entry
                .events()
                .is_ok_and(|events| events.iter().any(|(offset, event)| self.hides(offset, &event)))
    }

    /// The bytes of a turn that the entry uses up.
    pub fn weigh(&self, entry: &Entry) -> usize {
        let checked = if self.covers(entry) { entry.header().event_count as usize } else { 0 };
        entry.len_bytes() + checked * CHECK_BYTES
    }
}
