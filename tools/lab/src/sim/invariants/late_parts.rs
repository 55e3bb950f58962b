//! If a node says that an erasure would reach all snapshots of the tables, no part with an older state follows the last event.

use std::collections::BTreeSet;

use super::{End, Invariant, View};
use tercet::base::ids::LogIndex;
use tercet::entry::{EntryKind, StatePart};

#[derive(Default)]
pub(super) struct LateParts {
    /// The entries after which a node has said so.
    claimed: BTreeSet<LogIndex>,
}

impl Invariant for LateParts {
    fn name(&self) -> &'static str {
        "late parts of snapshots are known"
    }

    fn observe(&mut self, view: &View<'_>) -> Result<(), String> {
        self.claimed.extend(view.without_late_parts);
        Ok(())
    }

    fn finish(&mut self, end: &End) -> Result<(), String> {
        let tables = end.log().iter().find(|entry| entry.header().kind == EntryKind::BeginTables);
        let Some(tables) = tables else { return Ok(()) };
        let mut late_part = None;
        for entry in end.log() {
            let header = entry.header();
            let is_late =
                |part: StatePart| part.id.0 == tables.index().0 && part.next_offset < header.base_offset;
            if header.event_count > 0 {
                late_part = None;
            } else if entry.view().state_part().is_ok_and(|(part, _)| is_late(part)) {
                late_part = Some(header.index);
            }
            if let Some(part) = late_part.filter(|_| self.claimed.contains(&header.index)) {
                return Err(format!("at index {}, a node doesn't know of the part at {part}", header.index));
            }
        }
        Ok(())
    }
}
