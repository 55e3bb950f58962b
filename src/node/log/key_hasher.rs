//! Hashes the keys of a segment while the log writer appends its entries, because a second read of the segment would cost twenty times as
//! much. The reader makes the filter of these hashes.
//!
//! The hashes only save time. If the writer has not seen a segment from its first event on, the reader gets the keys from the file.

use tercet_core::entry::{EntryView, Place};

use super::keys::{FilterDraft, KeyHash, KeyPart};
use super::layout::{ENTRIES_POSITION, SegmentHeader};
use super::scanner::Tail;

/// The size of a part, unless the segment would then have fewer than [`PARTS_MIN`].
const PART_BYTES: u64 = 1 << 20;
const PARTS_MIN: u64 = 8;

/// The keys of consecutive entries.
#[derive(Debug)]
pub struct HashedPart {
    /// Where the segment begins.
    pub segment: Place,
    /// No earlier entry of the segment has a key.
    pub is_first: bool,
    start: KeyPart,
    end: KeyPart,
    hashes: Vec<KeyHash>,
}

impl HashedPart {
    /// The draft must be new for the first part, and have all earlier parts for any other.
    pub fn add_to(self, draft: &mut FilterDraft) {
        if self.is_first && self.start != draft.end() {
            draft.add_part(self.start, Vec::new());
        }
        assert_eq!(draft.end(), self.start, "a filter lacks no entry");
        draft.add_part(self.end, self.hashes);
    }
}

#[derive(Default)]
pub(super) struct KeyHasher {
    /// `None`: the writer has missed events of the active segment.
    open: Option<HashedPart>,
    part_bytes: u64,
}

impl KeyHasher {
    /// For a log that continues in this segment after `end`.
    pub fn after(segment: &SegmentHeader, end: &Tail) -> Self {
        let start = KeyPart {
            next_offset: end.next_offset,
            next_index: end.id.index.next(),
            next_position: end.end_position.max(ENTRIES_POSITION),
            blocks: 0,
        };
        let first =
            HashedPart { segment: segment.start(), is_first: true, start, end: start, hashes: Vec::new() };
        Self {
            open: (end.next_offset == segment.base_offset).then_some(first),
            part_bytes: PART_BYTES.min(segment.segment_bytes / PARTS_MIN),
        }
    }

    /// Returns the part that this entry has filled.
    #[inline]
    pub fn add_entry(&mut self, entry: &EntryView<'_>) -> Option<HashedPart> {
        let header = entry.header();
        self.open.take_if(|open| open.end.next_index != header.index);
        let open = self.open.as_mut()?;
        if entry.may_have_keys() {
            open.hashes.extend(entry.events().iter().flat_map(|events| events.keys()).map(KeyHash::of));
        }
        open.end = KeyPart {
            next_offset: header.next_offset(),
            next_index: header.index.next(),
            next_position: open.end.next_position + u64::from(header.total_bytes),
            blocks: 0,
        };
        if open.is_first && open.hashes.is_empty() {
            open.start = open.end;
        }
        if open.end.next_position - open.start.next_position < self.part_bytes {
            return None;
        }
        let hashes = Vec::with_capacity(open.hashes.len().next_power_of_two());
        let next = HashedPart { is_first: false, start: open.end, hashes, ..*open };
        Some(std::mem::replace(open, next))
    }

    /// Returns the last part of the segment before, unless a truncation has shortened that segment.
    pub fn begin_segment(&mut self, header: &SegmentHeader) -> Option<HashedPart> {
        let ended = std::mem::replace(self, Self::after(header, &Tail::before(header)));
        ended.open.filter(|last| last.end.next_index == header.base_index && last.start != last.end)
    }
}
