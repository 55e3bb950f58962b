//! Timers. The core has no clock: it requests timers, and the layer around it reports when they expire.
//!
//! Only the last request for each kind of timer is kept, until `Raft::ready` takes it.

/// The kinds of timers. At most one of each kind runs.
///
/// | kind | duration, set outside the core | runs while |
/// |---|---|---|
/// | `Election` | minimum election timeout plus a new random part at each `Set` | voter, not leading |
/// | `LeaderQuiet` | minimum election timeout | after a message from a leader |
/// | `Heartbeat` | heartbeat interval | leading, with a peer |
/// | `CheckQuorum` | minimum election timeout / [`TimerKind::CHECKS_PER_TIMEOUT`] | leading, with another voter |
/// | `PreVoteRetry` | a few milliseconds plus a random part | asking for pre-votes |
/// | `Transfer` | minimum election timeout | leading, during a transfer |
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum TimerKind {
    /// The node may campaign.
    Election,
    /// No message came from a leader for the minimum election timeout, so pre-votes may be granted.
    LeaderQuiet,
    /// The leader starts the next heartbeat round.
    Heartbeat,
    /// The leader checks whether a quorum still answers.
    CheckQuorum,
    /// The node repeats its requests for pre-votes.
    PreVoteRetry,
    /// The leader gives up a leadership transfer.
    Transfer,
}

impl TimerKind {
    pub const COUNT: usize = 6;
    /// Quorum checks within an election timeout.
    pub const CHECKS_PER_TIMEOUT: u8 = 6;
    pub const ALL: [Self; Self::COUNT] = [
        Self::Election,
        Self::LeaderQuiet,
        Self::Heartbeat,
        Self::CheckQuorum,
        Self::PreVoteRetry,
        Self::Transfer,
    ];
}

/// A request to the layer that holds the deadlines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TimerRequest {
    /// Start the timer, or restart it if it runs.
    Set(TimerKind),
    /// Stop the timer. It does no harm if it expires all the same.
    Cancel(TimerKind),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
pub(super) struct TimerSlots {
    slots: [Option<TimerRequest>; TimerKind::COUNT],
}

impl TimerSlots {
    pub(super) fn set(&mut self, kind: TimerKind) {
        self.slots[kind as usize] = Some(TimerRequest::Set(kind));
    }

    pub(super) fn cancel(&mut self, kind: TimerKind) {
        self.slots[kind as usize] = Some(TimerRequest::Cancel(kind));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.iter().all(Option::is_none)
    }

    pub(super) fn take(&mut self) -> Vec<TimerRequest> {
        self.slots.iter_mut().filter_map(Option::take).collect()
    }
}
