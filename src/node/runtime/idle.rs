//! Idle strategies: what a thread does when its agents have no work.
//!
//! Spinning saves the time of a wake-up, but takes a core from other threads. So the choice depends on the setting, on the time
//! without work, and on who else may need the thread's core. This file only decides; the runner spins, yields or sleeps.

use tercet_core::base::clock::NS_PER_MS;

use crate::settings::IdleStrategy;

/// A thread that shares its core with the node's sleeping threads lets them run after this time without work.
const YIELD_AFTER_NS: u64 = 200_000;
/// With `backoff`, a thread sleeps after this time. So it stays awake at 1,000 events/s, but not between heartbeats.
const SLEEP_AFTER_NS: u64 = 2 * NS_PER_MS;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    Again,
    Yield,
    Sleep,
}

/// Who else may need the core of a thread.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Neighbours {
    None,
    /// Only threads of this node, which mostly sleep.
    OwnThreads,
    /// The thread isn't pinned. So it can share its core with the very thread or process for which it waits.
    Unknown,
}

pub(super) struct IdleState {
    idle: IdleStrategy,
    neighbours: Neighbours,
    /// The time of the first turn without work, until a turn has work.
    since_ns: Option<u64>,
}

impl IdleState {
    pub(super) const fn new(idle: IdleStrategy, neighbours: Neighbours) -> Self {
        Self { idle, neighbours, since_ns: None }
    }

    /// How long the thread has had no work.
    pub(super) fn idle_ns(&self, now_ns: u64) -> u64 {
        self.since_ns.map_or(0, |since_ns| now_ns.saturating_sub(since_ns))
    }

    pub(super) fn note_turn(&mut self, has_worked: bool, now_ns: u64) {
        self.since_ns = self.since_ns.or(Some(now_ns)).filter(|_| !has_worked);
    }

    /// What to do after a turn of the agents.
    pub(super) fn next_step(&self, now_ns: u64) -> Step {
        match (self.idle, self.idle_ns(now_ns)) {
            // `park` also chooses this after work, because a thread looks once more before it sleeps.
            (IdleStrategy::Park, _) | (IdleStrategy::Backoff, SLEEP_AFTER_NS..) => Step::Sleep,
            (_, YIELD_AFTER_NS..) if self.neighbours == Neighbours::OwnThreads => Step::Yield,
            _ if self.neighbours == Neighbours::Unknown && self.since_ns.is_some() => Step::Yield,
            (IdleStrategy::Backoff | IdleStrategy::Spin, _) => Step::Again,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{IdleState, IdleStrategy, Neighbours, SLEEP_AFTER_NS, Step, YIELD_AFTER_NS};

    /// The step after each turn. A turn has its time, and whether it had work.
    fn steps<const N: usize>(idle: IdleStrategy, turns: [(u64, bool); N]) -> [Step; N] {
        let mut state = IdleState::new(idle, Neighbours::OwnThreads);
        turns.map(|(now_ns, has_worked)| {
            state.note_turn(has_worked, now_ns);
            state.next_step(now_ns)
        })
    }

    #[test]
    fn backoff_spins_for_a_time() {
        assert_eq!(steps(IdleStrategy::Backoff, [(0, false); 1000]), [Step::Again; 1000]);
        let end_ns = SLEEP_AFTER_NS;
        let turns = [(0, false), (YIELD_AFTER_NS, false), (end_ns, false), (end_ns, true), (end_ns, false)];
        assert_eq!(
            steps(IdleStrategy::Backoff, turns),
            [Step::Again, Step::Yield, Step::Sleep, Step::Again, Step::Again]
        );
    }

    #[test]
    fn park_always_sleeps_and_spin_never() {
        let turns = [(0, true), (0, false), (u64::MAX, false)];
        assert_eq!(steps(IdleStrategy::Park, turns), [Step::Sleep; 3]);
        assert_eq!(steps(IdleStrategy::Spin, turns), [Step::Again, Step::Again, Step::Yield]);
    }

    #[test]
    fn thread_on_its_own_core_never_yields() {
        let mut state = IdleState::new(IdleStrategy::Spin, Neighbours::None);
        state.note_turn(false, 0);
        assert_eq!(state.next_step(u64::MAX), Step::Again);
    }

    #[test]
    fn unpinned_thread_yields_without_work() {
        let mut state = IdleState::new(IdleStrategy::Spin, Neighbours::Unknown);
        state.note_turn(true, 0);
        assert_eq!(state.next_step(0), Step::Again);
        state.note_turn(false, 0);
        assert_eq!(state.next_step(0), Step::Yield);
    }
}
