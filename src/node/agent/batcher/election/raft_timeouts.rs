//! Deadlines of the core's timers. The core sets a timer by its kind, and this layer adds the length and the jitter
//! (rule 2).
//!
//! One fixed timeout would either make failover slow, or never let nodes with slow disks finish an election. So the lengths depend on
//! [`Patience`]: they grow after failed elections, and after elections that replaced a living leader. The timers of users are in
//! `batcher/timers.rs`.

use tercet_core::base::clock::NS_PER_MS;
use tercet_core::base::prng::Prng;

use crate::raft::{TimerKind, TimerRequest};
use crate::settings::ElectionSettings;

impl ElectionSettings {
    /// The election timeout without jitter.
    pub const fn election_timeout_ns(&self) -> u64 {
        self.heartbeat_interval_ns * self.missed_heartbeats as u64
    }

    /// The longest time for which followers wait for a silent leader while that time is raised. `None` if these settings
    /// make it as long anyway.
    pub fn raised_detection_ns(&self) -> Option<u64> {
        let normal_ns = self.election_timeout_ns() + self.heartbeat_interval_ns;
        (normal_ns < RAISED_DETECTION_NS).then_some(RAISED_DETECTION_NS)
    }
}

/// Longer than most pauses of a virtual processor.
const RAISED_DETECTION_NS: u64 = 400 * NS_PER_MS;

/// The election timeout grows up to here. With flushes of 400 ms, the candidate and then the voters may need two or three of
/// them each, because a vote waits for the flush before it. The network may need 100 ms each way.
const LONGEST_TIMEOUT_NS: u64 = 2400 * NS_PER_MS;

/// How long this node waits for others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patience {
    /// As long as the settings say.
    Normal,
    /// Longer, because leaders were replaced that were alive.
    Raised,
    /// There were this many elections since the last leader. After the second one, slow disks or links may need more time.
    Electing(u64),
    /// As long as slow disks and links can need.
    Longest,
}

/// Retries of a pre-vote in a heartbeat interval (every 3 ms with the default of 50 ms).
const RETRIES_PER_INTERVAL: u64 = 16;

/// Deadlines of the core's timers.
#[derive(Clone, Debug)]
pub struct RaftTimeouts {
    settings: ElectionSettings,
    deadlines_ns: [Option<u64>; TimerKind::COUNT],
    patience: Patience,
    /// How long a transfer of leadership may take beyond the election timeout.
    transfer_ns: u64,
    prng: Prng,
}

impl RaftTimeouts {
    /// No timer runs yet. If nodes have the same `seed`, they campaign at the same time and split the votes.
    pub fn new(settings: ElectionSettings, seed: u64) -> Self {
        Self {
            settings,
            deadlines_ns: [None; TimerKind::COUNT],
            patience: Patience::Normal,
            transfer_ns: 0,
            prng: Prng::new(seed),
        }
    }

    /// Changes the timers that are set from now on.
    pub const fn set_patience(&mut self, patience: Patience) {
        self.patience = patience;
    }

    /// Sets the time limit of the next leadership transfer.
    pub const fn set_transfer_ns(&mut self, transfer_ns: u64) {
        self.transfer_ns = transfer_ns;
    }

    /// Sets or cancels a timer.
    pub fn apply(&mut self, request: TimerRequest, now_ns: u64) {
        match request {
            TimerRequest::Set(kind) => {
                let after_ns = self.length_ns(kind);
                self.deadlines_ns[kind as usize] = Some(now_ns + after_ns);
            }
            TimerRequest::Cancel(kind) => self.deadlines_ns[kind as usize] = None,
        }
    }

    pub fn next_deadline_ns(&self) -> Option<u64> {
        self.deadlines_ns.iter().flatten().min().copied()
    }

    /// Takes one timer that is due, earliest first.
    pub fn take_due(&mut self, now_ns: u64) -> Option<TimerKind> {
        let deadline_ns = |kind: &TimerKind| self.deadlines_ns[*kind as usize];
        let is_due = |kind: &TimerKind| deadline_ns(kind).is_some_and(|deadline_ns| deadline_ns <= now_ns);
        let kind = TimerKind::ALL.into_iter().filter(is_due).min_by_key(deadline_ns)?;
        self.deadlines_ns[kind as usize] = None;
        Some(kind)
    }

    /// Restarts the timers that watch other nodes. This node itself was late, so their silence proves nothing.
    pub fn restart_detection(&mut self, now_ns: u64) {
        for kind in [TimerKind::Election, TimerKind::LeaderQuiet, TimerKind::CheckQuorum] {
            if self.deadlines_ns[kind as usize].is_some() {
                self.apply(TimerRequest::Set(kind), now_ns);
            }
        }
    }

    fn length_ns(&mut self, kind: TimerKind) -> u64 {
        let normal_ns = self.settings.election_timeout_ns();
        let interval_ns = self.settings.heartbeat_interval_ns;
        let raised_ns = self.settings.raised_detection_ns().filter(|_| self.patience == Patience::Raised);
        let factor = self.factor(self.patience);
        // The jitter adds up to one interval, so a raised timeout starts one interval below its maximum.
        let base_ns = raised_ns.map_or(normal_ns * factor, |longest_ns| longest_ns - interval_ns);
        match kind {
            TimerKind::Election => base_ns + self.prng.below(interval_ns * factor),
            TimerKind::LeaderQuiet => base_ns,
            TimerKind::Transfer => normal_ns + self.transfer_ns,
            TimerKind::CheckQuorum => base_ns / u64::from(TimerKind::CHECKS_PER_TIMEOUT),
            TimerKind::Heartbeat => interval_ns,
            TimerKind::PreVoteRetry => {
                // The requests belong to the next election.
                let next = match self.patience {
                    Patience::Electing(elections @ 1..) => Patience::Electing(elections.saturating_add(1)),
                    other => other,
                };
                let retry_ns = interval_ns * self.factor(next) / RETRIES_PER_INTERVAL;
                retry_ns + self.prng.below(retry_ns / 2 + 1)
            }
        }
    }

    /// All times of an election grow together, so that slow nodes behave like fast ones in a shorter time.
    fn factor(&self, patience: Patience) -> u64 {
        let most = LONGEST_TIMEOUT_NS.div_ceil(self.settings.election_timeout_ns().max(1));
        match patience {
            Patience::Normal | Patience::Raised | Patience::Electing(0 | 1) => 1,
            Patience::Electing(2) => most.div_ceil(2),
            Patience::Electing(_) | Patience::Longest => most,
        }
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::clock::NS_PER_MS;

    use super::{ElectionSettings, Patience, RaftTimeouts};
    use crate::raft::{TimerKind, TimerRequest};

    #[test]
    fn timers_fire_in_order_and_once() {
        let settings = ElectionSettings { heartbeat_interval_ns: 50, ..ElectionSettings::default() };
        let mut timers = RaftTimeouts::new(settings, 1);
        timers.apply(TimerRequest::Set(TimerKind::Election), 0);
        timers.apply(TimerRequest::Set(TimerKind::Heartbeat), 0);
        timers.apply(TimerRequest::Set(TimerKind::CheckQuorum), 0);
        timers.apply(TimerRequest::Cancel(TimerKind::CheckQuorum), 0);
        assert_eq!(timers.next_deadline_ns(), Some(50));
        assert_eq!(timers.take_due(49), None);
        assert_eq!(timers.take_due(50), Some(TimerKind::Heartbeat));
        assert_eq!(timers.take_due(149), None);
        assert_eq!(timers.take_due(200), Some(TimerKind::Election));
        assert_eq!(timers.take_due(1_000), None);
        assert_eq!(timers.next_deadline_ns(), None);
    }

    #[test]
    fn failed_elections_give_the_next_one_more_time() {
        let settings =
            ElectionSettings { heartbeat_interval_ns: 50 * NS_PER_MS, ..ElectionSettings::default() };
        let mut timers = RaftTimeouts::new(settings, 7);
        let mut election_ms = |patience| {
            timers.set_patience(patience);
            timers.apply(TimerRequest::Set(TimerKind::Election), 0);
            timers.next_deadline_ns().unwrap() / NS_PER_MS
        };
        for (elections, factor) in [(0, 1), (1, 1), (2, 8), (3, 16), (u64::MAX, 16)] {
            let length_ms = election_ms(Patience::Electing(elections));
            assert!((150 * factor..200 * factor).contains(&length_ms), "{elections}: {length_ms} ms");
        }
        assert!((150..200).contains(&election_ms(Patience::Normal)));
    }

    #[test]
    fn election_timeouts_lie_within_one_interval_of_jitter() {
        let settings = ElectionSettings { heartbeat_interval_ns: 50, ..ElectionSettings::default() };
        let mut timers = RaftTimeouts::new(settings, 7);
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..200 {
            timers.apply(TimerRequest::Set(TimerKind::Election), 0);
            let deadline = timers.next_deadline_ns().expect("set");
            assert!((150..200).contains(&deadline), "{deadline}");
            seen.insert(deadline);
        }
        assert!(seen.len() > 20, "jitter is drawn, not fixed");
    }
}
