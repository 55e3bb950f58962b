//! Removes the copies of erased events that recycling leaves behind. An *erasure* is the record of a `tercet topic erase`. *Recycling* uses
//! the file of a trimmed segment for a new segment.
//!
//! A trimmed file keeps its entries while it waits to be recycled. As a segment, it still has old entries after its end. Nobody knows
//! which events these are. So an erasure deletes all waiting files, and overwrites the unused rest of each recycled segment with zeros.
//! Segments with erased events are deleted when they are trimmed. Later files are recycled.
//!
//! [`Purge`] only tracks the remaining work; `store/purge.rs` changes the files.
//! Nothing of this is stored. After each start, the batcher asks for the newest erasure again.

use std::collections::BTreeMap;
use std::path::PathBuf;

use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::entry::Erasure;

use super::layout::SegmentHeader;

/// All erasures so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PurgeRequest {
    /// The index of the newest erasure.
    pub since: LogIndex,
    /// Segments that begin at this offset or later have no erased bytes. It grows while a snapshot with erased rows is written.
    pub before: Offset,
}

impl PurgeRequest {
    /// `end` is the offset at which the bytes of the erasure end. The request includes all earlier erasures.
    pub const fn new(erasure: &Erasure, end: Offset) -> Self {
        Self { since: erasure.since, before: end }
    }

    pub fn includes(self, other: Self) -> bool {
        self.since >= other.since && self.before >= other.before
    }
}

/// Where the files of the log can still have erased events.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Purged {
    /// The erased bytes of this request remain only in the entries of segments, and not in unused space.
    pub finished: PurgeRequest,
    /// The first event of all segments, also of trimmed ones that are not deleted yet.
    pub first_offset: Offset,
}

impl Purged {
    /// Whether a file can have bytes of the erasure, which end at `end`, in another place than the events that readers see. These begin
    /// at `first_stored`.
    pub fn has_hidden_copy(&self, erasure: &Erasure, end: Offset, first_stored: Offset) -> bool {
        if erasure.before > first_stored {
            return erasure.since > self.finished.since;
        }
        !self.finished.includes(PurgeRequest::new(erasure, end)) || self.first_offset.min(first_stored) < end
    }
}

/// The work that remains for the last request.
#[derive(Default)]
pub(super) struct Purge {
    request: PurgeRequest,
    /// The number of the newest segment at the last request. Later segments are made of files without erased events.
    last_seq: u64,
    /// The newest segment that may have an erased event, or a copy of one.
    unrecyclable_seq: u64,
    /// The recycled segments with old entries, each with the position up to which these entries are overwritten.
    stale_segments: BTreeMap<u64, u64>,
    /// The files that waited to be recycled, and are still to be deleted.
    stale_files: Vec<PathBuf>,
    /// A file that was deleted can come back after a power loss.
    needs_directory_sync: bool,
    /// The last request for which all work is done.
    finished: PurgeRequest,
    /// The state that the reader was last notified of.
    reported: Purged,
}

impl Purge {
    /// `segments` are all that have a file. `stale_files` wait to be recycled.
    pub fn begin<'a>(
        &mut self,
        request: PurgeRequest,
        segments: impl Iterator<Item = &'a SegmentHeader>,
        stale_files: Vec<PathBuf>,
    ) {
        self.request = PurgeRequest {
            since: request.since.max(self.request.since),
            before: request.before.max(self.request.before),
        };
        let checked_seq = self.last_seq;
        for header in segments.filter(|header| header.seq > checked_seq) {
            self.last_seq = self.last_seq.max(header.seq);
            if header.recycled {
                self.stale_segments.insert(header.seq, 0);
            }
        }
        self.unrecyclable_seq = self.unrecyclable_seq.max(self.last_seq);
        self.stale_files.extend(stale_files);
        self.needs_directory_sync = true;
    }

    pub fn is_requested(&self) -> bool {
        self.request.since > LogIndex::ZERO
    }

    /// Whether entries at this offset can have erased bytes.
    pub fn covers(&self, offset: Offset) -> bool {
        offset < self.request.before
    }

    pub fn has_work(&self) -> bool {
        self.finished != self.request
    }

    /// A segment's file leaves the log. Returns whether it is free of erased events.
    pub fn release(&mut self, header: &SegmentHeader) -> bool {
        if header.base_offset < self.request.before {
            self.unrecyclable_seq = self.unrecyclable_seq.max(header.seq);
        }
        let is_stale = self.stale_segments.remove(&header.seq).is_some();
        !is_stale && header.seq > self.unrecyclable_seq
    }

    pub fn take_stale_file(&mut self) -> Option<PathBuf> {
        self.stale_files.pop()
    }

    pub fn take_directory_sync(&mut self) -> bool {
        std::mem::take(&mut self.needs_directory_sync)
    }

    /// The position up to which this segment has no old entries. `None`: it has none at all.
    pub fn wiped_position(&self, seq: u64) -> Option<u64> {
        self.stale_segments.get(&seq).copied()
    }

    pub fn note_wiped(&mut self, header: &SegmentHeader, position: u64) {
        if position < header.segment_bytes {
            self.stale_segments.insert(header.seq, position);
        } else {
            self.stale_segments.remove(&header.seq);
        }
    }

    /// Finishes the request, unless a reader still holds a trimmed segment with old entries. Call this when all changes are durable.
    pub fn finish_if_clean(&mut self) {
        assert!(self.stale_files.is_empty() && !self.needs_directory_sync, "files are deleted first");
        if self.stale_segments.is_empty() {
            self.finished = self.request;
        }
    }

    /// The state for the reader, if it has changed. The first segment on the disk begins at `first_offset`.
    pub fn take_report(&mut self, first_offset: Offset) -> Option<Purged> {
        let purged = Purged { finished: self.finished, first_offset };
        let has_changed = self.reported != purged;
        self.reported = purged;
        has_changed.then_some(purged)
    }
}

#[cfg(test)]
mod tests {
    use super::{Erasure, LogIndex, Offset, PurgeRequest, Purged};

    const ERASURE: Erasure =
        Erasure { topic_crc: 0, selector: [0; 16], before: Offset(40), since: LogIndex(4) };

    fn purged(since: u64, before: u64, first_offset: u64) -> Purged {
        let finished = PurgeRequest { since: LogIndex(since), before: Offset(before) };
        Purged { finished, first_offset: Offset(first_offset) }
    }

    #[test]
    fn erasure_waits_for_files_that_readers_do_not_see() {
        let waits =
            |purged: Purged, first_stored| purged.has_hidden_copy(&ERASURE, Offset(40), Offset(first_stored));
        assert!(waits(purged(0, 0, 50), 50), "after a start");
        assert!(waits(purged(2, 20, 50), 50));
        assert!(waits(purged(4, 40, 30), 50), "a trimmed segment is still on the disk");
        assert!(!waits(purged(4, 40, 30), 30), "the log has the events, which `first_stored` shows");
        assert!(!waits(purged(4, 40, 40), 50));
    }

    #[test]
    fn erasure_waits_for_late_parts() {
        let waits =
            |purged: Purged, first_stored| purged.has_hidden_copy(&ERASURE, Offset(60), Offset(first_stored));
        assert!(waits(purged(4, 60, 50), 50), "the log has them");
        assert!(waits(purged(4, 60, 50), 60), "their segment is still on the disk");
        assert!(waits(purged(4, 40, 60), 60), "their segment may have been recycled");
        assert!(!waits(purged(4, 60, 60), 60));
    }
}
