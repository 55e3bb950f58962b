//! The running sum of a named publisher's events, by which a later publisher recognizes that it repeats them (decision 0023).
//!
//! One sum for each event would need too much memory. But each event adds a *term* to the running sum, so the difference of two *marks*
//! covers all events between them. The cluster keeps marks where repetitions usually begin and end.

use tercet_core::base::bytes::{ByteReader, ByteWriter};
use tercet_core::base::ids::Sequence;
use tercet_core::base::layout::LayoutError;
use tercet_core::entry::SumMark;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct SequenceSums {
    /// Where the sum begins: at sequence 1, unless the producer was anonymous, or is older than cluster version 10.
    first: SumMark,
    /// Where the last publishers have begun, the newest first. A failed run is repeated from there.
    openings: [SumMark; 3],
    /// Before the producer's last entry. A request without an answer is repeated from there.
    previous: SumMark,
    pub(super) latest: SumMark,
}

impl SequenceSums {
    pub(super) const fn begin_at(next_sequence: Sequence) -> Self {
        let first = SumMark { next_sequence, sum: 0, last_refused: Sequence::ZERO };
        Self { first, openings: [first; 3], previous: first, latest: first }
    }

    pub(super) fn note_opening(&mut self) {
        if self.openings[0] != self.latest {
            self.openings.rotate_right(1);
            self.openings[0] = self.latest;
        }
    }

    /// An entry has used the sequences before `next_sequence`, whose terms have this sum.
    pub(super) const fn add(&mut self, next_sequence: Sequence, sum: u64, last_refused: Sequence) {
        self.previous = self.latest;
        self.latest = SumMark { next_sequence, sum: self.latest.sum.wrapping_add(sum), last_refused };
    }

    pub(super) const fn marks(&self) -> [SumMark; 6] {
        let [newest, older, oldest] = self.openings;
        [self.first, oldest, older, newest, self.previous, self.latest]
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        self.marks().iter().for_each(|mark| out.put(&mark.encode()));
    }

    pub(super) fn parse(reader: &mut ByteReader<'_>) -> Result<Self, LayoutError> {
        let mut next = || SumMark::parse(reader);
        let first = next()?;
        let mut openings = [next()?, next()?, next()?];
        openings.reverse();
        Ok(Self { first, openings, previous: next()?, latest: next()? })
    }
}
