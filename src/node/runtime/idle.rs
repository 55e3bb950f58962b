//! Idle strategies: what a thread does when its agents have no work.
//!
//! Spinning saves the time of a wake-up, but takes a core from other threads. So the choice depends on the setting, on the time
//! without work, and on whether the thread has its own core. This file only decides; the runner spins, yields or sleeps.

use tercet_core::base::clock::NS_PER_MS;

use crate::settings::IdleStrategy;

/// A thread without its own core lets others run after this time without work.
const YIELD_AFTER_NS: u64 = 200_000;
/// With `backoff`, a thread sleeps after this time. So it stays awake at 1,000 events/s, but not between heartbeats.
const SLEEP_AFTER_NS: u64 = 2 * NS_PER_MS;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    Again,
    Yield,
    Sleep,
}

pub(super) struct IdleState {
    idle: IdleStrategy,
    has_own_core: bool,
    /// The time of the first turn without work, until a turn has work.
    since_ns: Option<u64>,
}

impl IdleState {
    pub(super) const fn new(idle: IdleStrategy, has_own_core: bool) -> Self {
        Self { idle, has_own_core, since_ns: None }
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
            (_, YIELD_AFTER_NS..) if !self.has_own_core => Step::Yield,
            (IdleStrategy::Backoff | IdleStrategy::Spin, _) => Step::Again,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{IdleState, IdleStrategy, SLEEP_AFTER_NS, Step, YIELD_AFTER_NS};

    /// The step after each turn. A turn has its time, and whether it had work.
    fn steps<const N: usize>(idle: IdleStrategy, turns: [(u64, bool); N]) -> [Step; N] {
        let mut state = IdleState::new(idle, false);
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
        let mut state = IdleState::new(IdleStrategy::Spin, true);
        state.note_turn(false, 0);
        assert_eq!(state.next_step(u64::MAX), Step::Again);
    }
}
