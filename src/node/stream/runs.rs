//! Maps the recent sequences of a producer to their offsets.
//!
//! A duplicate is acknowledged with the offset of its original. One offset for each event would need too much memory, so
//! consecutive events share a run, and only the newest runs are kept. An older duplicate is still recognized, but gets no offset.

use std::collections::VecDeque;

use tercet_core::base::checksum::fold64;
use tercet_core::base::ids::{COUNTER_MAX, Offset, Sequence};
use tercet_core::base::layout::layout;
use tercet_core::base::limits::PRODUCER_RUNS_MAX;

layout! {
    /// Events with consecutive sequences and consecutive offsets.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub(super) struct Run {
        pub(super) first_sequence: Sequence, from 1;
        pub(super) first_offset: Offset;
        /// Only the first run can be empty, from cluster version 6 on: a duplicate of an id has used up its first sequence.
        pub(super) count: u64, to COUNTER_MAX;
    }
}

impl Run {
    /// The sequence after the last one.
    pub(super) fn end_sequence(&self) -> Sequence {
        self.first_sequence.plus(self.count)
    }

    pub(super) fn offset_of(&self, sequence: Sequence) -> Option<Offset> {
        let holds = sequence >= self.first_sequence && sequence < self.end_sequence();
        holds.then(|| self.first_offset.plus(sequence.since(self.first_sequence)))
    }

    fn hash(&self) -> u64 {
        fold64(fold64(fold64(1, self.first_sequence.0), self.first_offset.0), self.count)
    }
}

/// The newest [`PRODUCER_RUNS_MAX`] runs, oldest first. Adjacent runs are merged. Sequences between two runs have no stored events,
/// for example because their ids were duplicates.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Runs {
    runs: VecDeque<Run>,
    /// The XOR of the hashes of all runs. It makes the checksum of the table cheap.
    hash: u64,
}

impl Runs {
    /// Adds a run. Merges it with the newest one if they are adjacent, and drops the oldest if there are too many.
    pub(super) fn push(&mut self, run: Run) {
        if let Some(newest) = self.runs.back_mut() {
            assert!(newest.end_sequence() <= run.first_sequence, "a producer's sequences must ascend");
            let end_offset = newest.first_offset.plus(newest.count);
            let is_adjacent = newest.end_sequence() == run.first_sequence && end_offset == run.first_offset;
            if is_adjacent {
                self.hash ^= newest.hash();
                newest.count += run.count;
                self.hash ^= newest.hash();
                return;
            }
        }
        self.hash ^= run.hash();
        self.runs.push_back(run);
        if self.runs.len() > PRODUCER_RUNS_MAX
            && let Some(oldest) = self.runs.pop_front()
        {
            self.hash ^= oldest.hash();
        }
    }

    /// The offset of `sequence`, or `None` if the runs do not contain it.
    pub(super) fn offset_of(&self, sequence: Sequence) -> Option<Offset> {
        let at = self.runs.partition_point(|run| run.end_sequence() <= sequence);
        self.runs.get(at)?.offset_of(sequence)
    }

    /// Whether the sequence is at or after the start of the oldest run. If so, and no run contains it, it has no stored event.
    pub(super) fn cover(&self, sequence: Sequence) -> bool {
        self.runs.front().is_some_and(|oldest| oldest.first_sequence <= sequence)
    }

    pub(super) fn len(&self) -> usize {
        self.runs.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Run> {
        self.runs.iter()
    }

    pub(super) fn hash(&self) -> u64 {
        self.hash
    }

    /// The hash, computed again from all runs, to check [`hash`](Self::hash).
    #[cfg(test)]
    pub(super) fn recompute_hash(&self) -> u64 {
        self.runs.iter().fold(0, |hash, run| hash ^ run.hash())
    }

    #[cfg(test)]
    pub(super) fn as_vec(&self) -> Vec<Run> {
        self.runs.iter().copied().collect()
    }
}
