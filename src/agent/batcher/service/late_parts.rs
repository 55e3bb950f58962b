//! Notices the parts of a snapshot that follow the last event, although the snapshot lacks that event.
//!
//! An erasure removes the segments that begin before the next event. Parts have no offsets. So if a row is deleted while a snapshot is
//! written, and no event follows, parts with that row can be in a segment that the erasure leaves. `tercet topic erase` checks that.
//!
//! Such parts are *late*. This file only observes applied entries, and changes nothing but [`LateParts`].

use crate::base::ids::{LogIndex, Offset};
use crate::entry::{EntryHeader, StatePart};

#[derive(Default)]
pub(super) struct LateParts {
    applied: LogIndex,
    /// The next event as of the applied entry.
    next_offset: Offset,
    /// The next event as of the last late part.
    late_offset: Offset,
}

impl LateParts {
    pub(super) fn note_applied(&mut self, header: &EntryHeader, part: Option<&StatePart>) {
        // After a start or a checkpoint, the earlier entries may have been late parts.
        let follows_unknown = header.index != self.applied.next();
        if follows_unknown || part.is_some_and(|part| part.next_offset < header.base_offset) {
            self.late_offset = header.base_offset;
        }
        self.applied = header.index;
        self.next_offset = header.next_offset();
    }

    pub(super) fn may_follow_last_event(&self) -> bool {
        self.late_offset == self.next_offset
    }

    /// The applied entry, if no late part follows the last event before it.
    pub(super) fn clean_index(&self) -> Option<LogIndex> {
        (!self.may_follow_last_event()).then_some(self.applied)
    }
}
