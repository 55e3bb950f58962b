//! What the producers' table stores of a consumer or a service, and how entries change it.

use tercet_core::base::checksum::{fold64, hash64};
use tercet_core::base::ids::{COUNTER_MAX, LogIndex, Offset};
use tercet_core::base::layout::layout;
use tercet_core::entry::{LogStart, Passing, Proof, Replay};

layout! {
    /// The last valid state of a service. Before its first save, the empty state at its start.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub struct SavedState {
        /// The first entry that the state doesn't contain. The log is kept from there on.
        pub next_index: LogIndex, from 1;
        /// The entry with its first part. Zero: nothing is saved yet.
        pub first_part: LogIndex;
        /// Its size.
        pub bytes: u64, to COUNTER_MAX;
    }
}

/// The additional state of a producer that is a consumer or a service. Such a producer never expires.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct ConsumerState {
    /// The offset of the first event that isn't done. Zero: no position is stored yet.
    pub position: Offset,
    /// The failed attempts at the event at `position`.
    pub attempts: u32,
    /// The consumer has given up an event, and none has succeeded since.
    pub is_outage: bool,
    /// The consumer was reset since it was last opened.
    pub is_reset: bool,
    /// The missing events that the consumer skips without an error. They are fixed when it is created or reset.
    pub passing: Passing,
    pub replay: Replay,
    /// The last snapshot, if this is a service. `position` is then the first event that the snapshot doesn't contain.
    pub service: Option<SavedState>,
    /// That of the last snapshot.
    pub proof: Proof,
}

impl ConsumerState {
    pub(super) fn of_service(start: LogStart) -> Self {
        let saved = SavedState { next_index: start.index, first_part: LogIndex::ZERO, bytes: 0 };
        Self { position: start.offset, service: Some(saved), ..Self::default() }
    }

    /// Opens the consumer again. A `position` above zero resets the consumer; zero keeps its stored position. With `log_end`, the offset of
    /// the next event, a reset also changes the replay.
    pub(super) fn open(&mut self, position: Offset, passing: Passing, log_end: Option<Offset>) {
        self.is_reset = position > Offset::ZERO;
        if self.is_reset {
            self.passing = passing;
            log_end.into_iter().for_each(|log_end| self.note_move(position, log_end));
            self.position = position;
            self.attempts = 0;
            self.is_outage = false;
        }
    }

    /// Call this before the consumer gets its first position, or is reset.
    pub(super) fn note_move(&mut self, position: Offset, log_end: Offset) {
        let first = position.max(self.passing.before);
        if position < self.position || self.position == Offset::ZERO {
            self.replay.rewind(self.position, first, log_end);
        } else if position > self.position {
            self.replay.skip(self.position, first);
        }
    }

    /// It is not inlined, because the hash of a publisher is computed for each entry.
    #[inline(never)]
    pub(super) fn add_to_hash(&self, hash: u64) -> u64 {
        let Self { position, attempts, is_outage, is_reset, passing, replay, service, proof } = *self;
        let flags = u64::from(is_reset) | u64::from(is_outage) << 1 | (proof as u64) << 2;
        let hash = fold64(fold64(hash, position.0), u64::from(attempts) | flags << 32);
        // Without `passing`, the hash must equal that of a build which doesn't know this field.
        let hash = if passing.is_none() {
            hash
        } else {
            fold64(fold64(hash, passing.before.0), passing.rules_index.0)
        };
        // Before cluster version 10, no consumer has a replay, and the hash must equal that of release 0.5.
        let hash = if replay.next == Offset::ZERO { hash } else { hash64(hash, &replay.encode()) };
        let Some(SavedState { next_index, first_part, bytes }) = service else { return hash };
        [next_index.0, first_part.0, bytes].into_iter().fold(hash, fold64)
    }

    /// Within an epoch, a position never moves back: a late copy of an older request changes nothing.
    pub(super) const fn advance(&mut self, position: Offset, attempts: u32, is_outage: bool) {
        if position.0 >= self.position.0 {
            self.position = position;
            self.attempts = attempts;
            self.is_outage = is_outage;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ConsumerState, Offset, Passing, Replay};

    #[test]
    fn replay_has_only_the_events_that_come_again() {
        let mut consumer = ConsumerState { position: Offset(50), ..ConsumerState::default() };
        let mut reset = |position, passed, log_end| {
            let passing = Passing { before: Offset(passed), ..Passing::NONE };
            consumer.open(Offset(position), passing, Some(Offset(log_end)));
            let Replay { first, next, .. } = consumer.replay;
            first.0..next.0
        };
        assert_eq!(reset(55, 0, 60), 0..0);
        assert_eq!(reset(10, 0, 70), 10..70);
        assert_eq!(reset(55, 0, 80), 55..70, "the events that it skips don't come again");
        assert_eq!(reset(1, 20, 90), 20..90, "neither do the missing ones");
    }

    #[test]
    fn later_reset_keeps_what_has_come_again() {
        let rewound = |position| {
            let mut consumer = ConsumerState { position: Offset(50), ..ConsumerState::default() };
            consumer.open(Offset(1), Passing::NONE, Some(Offset(60)));
            consumer.advance(Offset(position), 0, false);
            consumer
        };
        let replaced = |consumer: ConsumerState, copy| {
            [5, 15, 45].map(|original| consumer.replay.replaces(Offset(copy), Offset(original)))
        };
        let mut skipping = rewound(10);
        skipping.open(Offset(20), Passing::NONE, Some(Offset(70)));
        assert_eq!([replaced(skipping, 55), replaced(skipping, 65)], [[true, false, true], [false; 3]]);
        let mut repeating = rewound(70);
        repeating.open(Offset(40), Passing::NONE, Some(Offset(70)));
        assert_eq!([replaced(repeating, 55), replaced(repeating, 65)], [[true; 3], [false, false, true]]);
    }
}
