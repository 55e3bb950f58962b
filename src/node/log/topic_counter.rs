//! Counts the topics of a segment while the log writer appends its entries, so that the reader need not read them again.
//!
//! The counts stay in memory, and only save time. The writer drops them if it has not seen exactly the entries of the segment, or if there
//! are many topics. The reader then counts them [from the file](super::topics).

use tercet_core::entry::{Entry, EntryView, Place, TopicCounts};

use super::layout::SegmentHeader;
use super::scanner::Tail;

/// About 1,500 topics. A larger table would leave the processor's cache, and so delay the writes.
const ROWS_BYTES_MAX: usize = 64 << 10;

impl SegmentHeader {
    pub(super) const fn start(&self) -> Place {
        Place { index: self.base_index, offset: self.base_offset, chain: self.base_chain }
    }
}

/// The topics of the entries between two places.
#[derive(Debug)]
pub struct CountedPart {
    pub(super) start: Place,
    pub(super) end: Place,
    pub(super) counts: TopicCounts,
}

impl CountedPart {
    pub(super) fn new(start: Place) -> Self {
        Self { start, end: start, counts: TopicCounts::default() }
    }

    pub(super) fn add_entry(&mut self, entry: &EntryView<'_>) {
        assert_eq!(self.end, Place::before_entry(entry.header()), "a list counts each entry once");
        self.counts.add_whole_entry(entry);
        self.end = Place::after(entry.header());
    }
}

#[derive(Default)]
pub(super) struct TopicCounter {
    /// From the start of the active segment.
    part: Option<CountedPart>,
}

impl TopicCounter {
    /// For a log that was opened, and continues in this segment after `end`. A new log needs no read of its first segment.
    pub fn after(segment: &SegmentHeader, end: &Tail) -> Self {
        let start = segment.start();
        let end = Place { index: end.id.index.next(), offset: end.next_offset, chain: end.chain };
        let has_no_events = start.offset == end.offset;
        Self { part: has_no_events.then(|| CountedPart { end, ..CountedPart::new(start) }) }
    }

    pub fn add_entry(&mut self, entry: &Entry) {
        let Some(part) = &mut self.part else { return };
        if part.end != Place::before_entry(entry.header()) || part.counts.encoded_bytes() > ROWS_BYTES_MAX {
            self.part = None;
            return;
        }
        part.add_entry(&entry.view());
    }

    /// Returns the counts of the segment before, if they are complete.
    pub fn begin_segment(&mut self, header: &SegmentHeader) -> Option<CountedPart> {
        let start = header.start();
        let ended = self.part.replace(CountedPart::new(start));
        ended.filter(|part| part.end == start && part.start != start)
    }
}
