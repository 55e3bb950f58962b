//! The leader counts an event against the connection's credit until it has answered it itself, also if a follower has answered before.
//! [`Lead`] keeps that credit in use.

use tercet_core::base::ids::Sequence;
use tercet_core::protocol::client::AckRun;

use crate::links::Credit;

/// The followers may be ahead of the leader by this many events.
const EVENTS_AHEAD_MAX: usize = 64;
/// After the leader was first this often in a row, no follower is expected any more.
const CHANCES: u8 = 8;

/// How far the followers are ahead of the leader.
#[derive(Default)]
pub(super) struct Lead {
    /// The events that only a follower has answered.
    events: usize,
    /// Half of the leader's credit, at most [`EVENTS_AHEAD_MAX`].
    events_max: usize,
    chances: u8,
}

impl Lead {
    pub(super) const fn is_expected(&self) -> bool {
        self.chances > 0
    }

    /// The part of the leader's credit that new events may use.
    pub(super) fn reduce(&mut self, credit: Credit) -> Credit {
        self.events_max = EVENTS_AHEAD_MAX.min(credit.events / 2);
        Credit { events: credit.events.saturating_sub(self.events), ..credit }
    }

    /// Whether a follower may answer so many more events before the leader.
    pub(super) const fn has_space_for(&self, count: usize) -> bool {
        self.events + count <= self.events_max
    }

    pub(super) const fn note_follower(&mut self, count: usize) {
        self.events += count;
        self.chances = CHANCES;
    }

    /// The leader answers this run. `first` is the oldest event without an answer.
    pub(super) fn note_leader(&mut self, run: &AckRun, first: Sequence) {
        let late = first.0.saturating_sub(run.first_sequence.0).min(run.count.into());
        self.events = self.events.saturating_sub(late as usize);
        self.chances = self.chances.saturating_sub((late == 0).into());
    }
}
