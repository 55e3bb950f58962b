//! Where the log has erased rows, although it has no erased event there.
//!
//! An erasure's bytes go with the segments that begin before its offset. But a snapshot is written to the log while events arrive. If it
//! began before a row was deleted and erased, its later parts can have that row. Such parts are *late*, and the erasure is complete only
//! when the log begins after them.
//!
//! A span here begins at the first event that a snapshot lacks, and ends after the offset at which its last part was written. The list is
//! beside the producers' table, and checkpoints store it. Only applied entries change it.

use tercet_core::base::bytes::{ByteReader, ByteWriter};
use tercet_core::base::ids::Offset;
use tercet_core::base::layout::LayoutError;
use tercet_core::entry::Span;

/// Further spans join the last one, which can only delay the report that an erasure is complete.
const SPANS_MAX: usize = 254;

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct LateParts {
    /// The parts that were written last. The next erasure can make them late.
    newest: Option<Span>,
    /// Ascending.
    late: Vec<Span>,
}

fn join(one: Span, other: Span) -> Span {
    Span::new(one.first.min(other.first), one.next.max(other.next))
}

impl LateParts {
    /// A part of a snapshot that lacks the events from `first` on was written before the event `next_event`.
    pub(super) fn note_part(&mut self, first: Offset, next_event: Offset) {
        let span = Span::new(first, next_event.next());
        self.newest = Some(
            self.newest.filter(|newest| newest.next == span.next).map_or(span, |newest| join(newest, span)),
        );
    }

    /// Call this at an erasure, and after each part of an older snapshot. The erasure removes events before `before`.
    pub(super) fn note_erasure(&mut self, before: Offset) {
        let Some(mut span) = self.newest.filter(|span| span.first < before && before < span.next) else {
            return;
        };
        while let Some(last) =
            self.late.last().filter(|last| last.first >= span.first || self.late.len() == SPANS_MAX)
        {
            span = join(*last, span);
            self.late.pop();
        }
        self.late.push(span);
    }

    /// The trimmed spans stay as one, because a node's files can begin before the log's start.
    pub(super) fn note_trim(&mut self, log_start: Offset) {
        let count = self.late.partition_point(|span| span.next <= log_start);
        let trimmed = self.late.drain(..count).reduce(join);
        self.late.splice(..0, trimmed);
    }

    /// Files that begin at this offset or later have no bytes of the erasure that ends at `before`.
    pub fn find_end(&self, before: Offset) -> Offset {
        let count = self.late.partition_point(|span| span.first < before);
        self.late[..count].last().map_or(before, |span| span.next.max(before))
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8((self.late.len() + usize::from(self.newest.is_some())) as u8);
        self.late.iter().chain(&self.newest).for_each(|span| out.put(&span.encode()));
    }

    pub(super) fn parse(reader: &mut ByteReader<'_>) -> Result<Self, LayoutError> {
        let count = reader.u8()?;
        let mut late: Vec<_> = (0..count).map(|_| Span::parse(reader)).collect::<Result<_, _>>()?;
        Ok(Self { newest: late.pop(), late })
    }
}

#[cfg(test)]
mod tests {
    use super::{ByteReader, LateParts, Offset, SPANS_MAX};

    /// A snapshot that lacks the events from `first` on, with its last part before the event `next_event`.
    fn save(parts: &mut LateParts, first: u64, next_event: u64, erased_before: u64) {
        parts.note_part(Offset(first), Offset(next_event));
        parts.note_erasure(Offset(erased_before));
    }

    #[test]
    fn only_a_snapshot_across_an_erasure_delays_it() {
        let parts = &mut LateParts::default();
        save(parts, 10, 20, 10);
        save(parts, 30, 40, 35);
        save(parts, 50, 60, 35);
        // No event has followed the last part.
        parts.note_erasure(Offset(60));
        parts.note_erasure(Offset(70));
        assert_eq!([10, 35, 60, 70].map(|before| parts.find_end(Offset(before)).0), [10, 41, 61, 70]);
        parts.note_trim(Offset(100));
        assert_eq!([35, 70].map(|before| parts.find_end(Offset(before)).0), [61, 70]);
    }

    #[test]
    fn full_list_delays_only_recent_erasures() {
        let parts = &mut LateParts::default();
        (1..=1000).for_each(|number| save(parts, 10 * number, 10 * number + 5, 10 * number + 1));
        assert_eq!([11, 9001].map(|before| parts.find_end(Offset(before)).0), [16, 10_006]);
        assert_eq!(parts.late.len(), SPANS_MAX);
        let mut bytes = Vec::new();
        parts.encode(&mut bytes);
        assert_eq!(LateParts::parse(&mut ByteReader::new(&bytes)).as_ref(), Ok(&*parts));
    }
}
