//! The replication progress of one peer, as its leader knows it.
//!
//! ```text
//!            Accepted reaching next - 1
//!   Probe ───────────────────────────────▶ Replicate
//!   one empty Append at a time;            entries are streamed, up to the window;
//!   next moves back on a rejection         next moves on with every send
//!     ▲                                        │
//!     └────────────────────────────────────────┘
//!       rejection of something in flight; a heartbeat round in which nothing arrived; connection lost
//! ```
//!
//! A probe carries no entries, so a superfluous one costs almost nothing.
//!
//! Waiting for each reply would allow only one append in a round trip. Streaming is faster, but wastes entries until the leader
//! knows where the logs agree. That is the reason for the two states. This file changes only one [`Progress`], and sends nothing.

use std::collections::VecDeque;

use tercet_core::base::ids::{EntryId, LogIndex, NodeId};

use super::term_runs::TermRuns;
use super::timer::TimerKind;

/// How entries are sent to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ProgressState {
    /// The leader searches the last entry that both logs have.
    Probe,
    /// Entries are streamed without waiting for replies.
    Replicate,
}

/// An unacknowledged append, with the entries after `prev` up to `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct InFlight {
    prev: LogIndex,
    last: LogIndex,
    bytes: u64,
}

/// A *baseline* records the peer's progress when `round` was the newest heartbeat round. A reply to a later round shows what has happened
/// since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
struct Baseline {
    round: u64,
    matched: LogIndex,
    /// The last entry that was sent by then. Zero while probing, because no entries are in flight.
    sent_last: LogIndex,
}

/// Progress of one peer in the leader's term.
///
/// Invariants: `stable <= matched < next <= last index of the leader + 1`; in `Probe` nothing is in flight.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Progress {
    peer: NodeId,
    state: ProgressState,
    next: LogIndex,
    matched: LogIndex,
    stable: LogIndex,
    /// The highest commit index that was sent, limited to the entries that the peer has or was sent.
    commit_sent: LogIndex,
    /// The last promise that was sent since the peer was probed. The peer needs no notice of a commit up to there.
    pub(super) promised: LogIndex,
    /// The oldest append is first. The leader limits the entries and bytes in this *window*.
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: u64,
    /// The heartbeat round in which the unanswered probe or checkpoint was sent. `None`: the next probe may be sent.
    probe_round: Option<u64>,
    round_acked: u64,
    /// Detects lost entries and restarts of the peer without a timer; see [`Self::note_round`].
    baseline: Baseline,
    /// The peer needs entries that retention has deleted here, and no checkpoint was sent since that was found.
    needs_checkpoint: bool,
    /// Whether the peer has answered since the last quorum check.
    pub(super) contacted: bool,
    /// Number of quorum checks in a row without an answer.
    pub(super) silent_checks: u8,
}

impl Progress {
    pub(super) fn new(peer: NodeId, next: LogIndex) -> Self {
        Self {
            peer,
            state: ProgressState::Probe,
            next,
            matched: LogIndex::ZERO,
            stable: LogIndex::ZERO,
            commit_sent: LogIndex::ZERO,
            promised: LogIndex::ZERO,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            probe_round: None,
            round_acked: 0,
            baseline: Baseline::default(),
            needs_checkpoint: false,
            contacted: false,
            silent_checks: 0,
        }
    }

    pub fn peer(&self) -> NodeId {
        self.peer
    }

    /// Whether the leader probes or streams.
    pub fn state(&self) -> ProgressState {
        self.state
    }

    /// Next index to send (`next_index` in the paper).
    pub fn next(&self) -> LogIndex {
        self.next
    }

    /// Last index up to which the peer's log is known to agree with the leader's.
    pub fn matched(&self) -> LogIndex {
        self.matched
    }

    /// Last stable index of the peer, which counts for commits (`match_index` in the paper).
    pub fn stable(&self) -> LogIndex {
        self.stable
    }

    pub fn in_flight_entries(&self) -> u64 {
        match self.in_flight.front() {
            Some(first) => self.next.prev().since(first.prev),
            None => 0,
        }
    }

    pub fn in_flight_bytes(&self) -> u64 {
        self.in_flight_bytes
    }

    /// Newest heartbeat round that the peer has answered.
    pub fn round_acked(&self) -> u64 {
        self.round_acked
    }

    pub(super) fn commit_sent(&self) -> LogIndex {
        self.commit_sent
    }

    pub(super) fn is_probe_pending(&self) -> bool {
        self.probe_round.is_some()
    }

    /// Notes that `commit` was sent to a peer that has entries up to `covered`.
    pub(super) fn note_commit_sent(&mut self, commit: LogIndex, covered: LogIndex) {
        self.commit_sent = self.commit_sent.max(commit.min(covered));
    }

    /// Notes that entries up to `last` were sent in heartbeat round `round`. There were none if `last < next`.
    pub(super) fn note_sent(&mut self, last: LogIndex, bytes: u64, round: u64) {
        if self.state == ProgressState::Probe {
            self.probe_round = Some(round);
        }
        if last < self.next {
            return;
        }
        // Entries sent with a probe may be rejected, so the reply decides what is sent next.
        if self.state == ProgressState::Replicate {
            self.in_flight.push_back(InFlight { prev: self.next.prev(), last, bytes });
            self.in_flight_bytes += bytes;
            self.next = last.next();
        }
    }

    /// Notes an acknowledgement. Returns whether it contains progress.
    pub(super) fn note_accepted(&mut self, matched: LogIndex, stable: LogIndex) -> bool {
        let is_progress = matched > self.matched || stable > self.stable;
        // A peer that has all entries before `next` needs no checkpoint any more.
        self.needs_checkpoint &= matched.next() < self.next;
        self.matched = self.matched.max(matched);
        self.stable = self.stable.max(stable.min(matched));
        while let Some(first) = self.in_flight.front().filter(|first| first.last <= self.matched) {
            self.in_flight_bytes -= first.bytes;
            self.in_flight.pop_front();
        }
        match self.state {
            ProgressState::Replicate => self.next = self.next.max(self.matched.next()),
            ProgressState::Probe if matched.next() >= self.next => {
                self.state = ProgressState::Replicate;
                self.probe_round = None;
                self.next = self.matched.next();
            }
            // This reply doesn't reach the probed entry, so the search continues.
            ProgressState::Probe => {}
        }
        is_progress
    }

    /// Notes that the peer lacks this leader's entry at `prev_index`. Moves `next` back by at least one term, so the
    /// search needs O(terms) steps (Raft paper, end of section 5.3). Ignores a stale rejection, which refers neither
    /// to the pending probe nor to an entry in flight.
    pub(super) fn note_rejected(&mut self, prev_index: LogIndex, hint: EntryId, log: &TermRuns) {
        let is_current = match self.state {
            ProgressState::Probe => prev_index.next() == self.next,
            ProgressState::Replicate => {
                prev_index > self.matched
                    && (prev_index.next() == self.next || self.in_flight.iter().any(|f| f.prev == prev_index))
            }
        };
        // The peer has acknowledged all entries up to `stable`, so a rejection of such an entry is stale too.
        if !is_current || prev_index <= self.stable {
            return;
        }
        // `hint` is the peer's last entry that can match. Entries of this log with a higher index or term can't match.
        let limit = hint.index.min(prev_index.prev());
        let guess = log.last_at_or_below(limit, hint.term).index.max(self.stable);
        if self.state == ProgressState::Probe && guess.next() >= self.next {
            // This happens only if retention has deleted what the peer needs.
            self.needs_checkpoint = true;
            return;
        }
        self.probe_from(guess);
    }

    /// Forgets the entries in flight. The next probe asks whether the peer has the entry `prev`.
    fn probe_from(&mut self, prev: LogIndex) {
        self.state = ProgressState::Probe;
        self.next = prev.next();
        self.matched = self.matched.min(prev).max(self.stable);
        self.commit_sent = LogIndex::ZERO;
        self.promised = LogIndex::ZERO;
        self.in_flight.clear();
        self.in_flight_bytes = 0;
        self.probe_round = None;
    }

    /// Notes that the connection was closed or opened. Entries in flight may be lost, and the peer may have
    /// restarted. So the leader forgets what the peer had acknowledged, and probes again.
    pub(super) fn note_reconnected(&mut self) {
        let guess = match self.state {
            ProgressState::Replicate => self.stable,
            ProgressState::Probe => self.next.prev(),
        };
        self.stable = LogIndex::ZERO;
        self.matched = LogIndex::ZERO;
        self.needs_checkpoint = false;
        self.probe_from(guess);
        self.baseline = Baseline { round: self.baseline.round, ..Baseline::default() };
    }

    /// Notes a reply to heartbeat round `round` from a peer whose log agrees with the leader's up to `matched`. `current` is the
    /// newest round that was sent. Call it before [`Self::note_accepted`]. Returns false if the reply is old or a
    /// duplicate.
    pub(super) fn note_round(&mut self, round: u64, matched: LogIndex, current: u64) -> bool {
        if round <= self.round_acked || round > current {
            return false;
        }
        self.round_acked = round;
        self.contacted = true;
        // This heartbeat was sent before the baseline was set, so the reply can't be compared with the baseline.
        if round <= self.baseline.round {
            return true;
        }
        // This heartbeat was sent after the baseline was set. A peer with a lower `matched` than at the baseline has restarted. If
        // none of the entries in flight at the baseline has arrived, they are lost. Safety does not depend on this guess.
        let has_restarted = matched < self.baseline.matched;
        let has_lost_entries = matched <= self.baseline.matched && matched < self.baseline.sent_last;
        if has_restarted {
            self.note_reconnected();
        } else if has_lost_entries && self.state == ProgressState::Replicate {
            self.probe_from(self.stable);
        } else if self.probe_round.is_some_and(|sent| round > sent) {
            // The peer has answered a later heartbeat, but not the probe. Allow another probe.
            self.probe_round = None;
        }
        self.baseline =
            Baseline { round: current, matched: self.matched.max(matched), sent_last: self.next.prev() };
        if self.state == ProgressState::Probe {
            self.baseline.sent_last = LogIndex::ZERO;
        }
        true
    }

    /// The entry before `next`. `None`: `log` doesn't know its term.
    pub(super) fn prev_id(&self, log: &TermRuns) -> Option<EntryId> {
        let index = self.next.prev();
        log.term_at(index).map(|term| EntryId::new(term, index))
    }

    pub fn needs_checkpoint(&self) -> bool {
        self.needs_checkpoint
    }

    /// Notes that a checkpoint up to `index` was sent. The next probe asks for `index`, after a heartbeat has shown
    /// whether the checkpoint arrived.
    pub(super) fn note_checkpoint_sent(&mut self, index: LogIndex, round: u64) {
        self.needs_checkpoint = false;
        self.probe_from(index);
        self.probe_round = Some(round);
    }

    /// Raises `next` to the first entry of the log. A peer that needs earlier ones needs a checkpoint.
    pub(super) fn raise_to_base(&mut self, base: LogIndex) {
        if self.next <= base {
            self.next = base.next();
        }
    }

    /// Whether the peer has answered within the last election timeout.
    pub(super) fn is_recent(&self) -> bool {
        // The answer came up to one interval before the check that reset the count, so one check is subtracted.
        self.silent_checks < TimerKind::CHECKS_PER_TIMEOUT - 1
    }

    pub(super) fn check_invariants(&self, last: LogIndex) {
        debug_assert!(self.stable <= self.matched, "{self:?}");
        debug_assert!(self.next <= last.next(), "{self:?} beyond {last}");
        debug_assert!(self.state == ProgressState::Replicate || self.in_flight.is_empty(), "{self:?}");
    }
}
