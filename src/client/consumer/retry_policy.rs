//! Decides when a failed event is retried, and when it becomes a *dead letter*: a copy in the topic `NAME.dead-letter`. This file only
//! computes counts and pauses; the engine stores the counts in the cluster.
//!
//! By default, an event gets 5 attempts. If one event has used all of them, a database may be down (an *outage*). Until an event succeeds,
//! each further event is then tried for 10 minutes.
//!
//! The cluster stores only the count of attempts, so after a restart the count must show which limit applies. In an outage, the count
//! therefore jumps from 4 to 7. So 5 means that the event is given up, and a higher count that its attempts continue. The count also skips
//! 6, because the leader can subtract the attempt of a program that was replaced.
//!
//! A program that crashes can't count its attempt, and storing each attempt in advance is slow. So during its first events, a program
//! stores a *mark* with its positions: the count that it found at its start, plus one. A program that finds the highest mark knows that two
//! programs have died there. It then stores each attempt in advance, to find the event that causes the crash.
//!
//! A failed batch doesn't show which event is bad. So [`Search`] halves the next batches until that event is alone.

use std::time::Duration;

/// Pauses before an event is tried again. The last one repeats.
const PAUSES: [Duration; 4] =
    [Duration::from_millis(100), Duration::from_secs(1), Duration::from_secs(5), Duration::from_secs(10)];
/// By default, an event is given up after this many attempts.
const USUAL_MAX: u32 = 5;
/// In an outage, this number follows the fourth attempt.
const OUTAGE_MIN: u32 = USUAL_MAX + 2;
/// The pauses between 64 attempts take 10 minutes. The count is higher by two, because it skips 5 and 6.
const OUTAGE_MAX: u32 = 64 + 2;

/// The number of programs that can die at the same events before the next one goes one by one.
pub(super) const MARKS_MAX: u32 = 2;

/// How a program makes sure that an event which kills it is counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CrashCounting {
    None,
    /// Positions are stored with at least this number of attempts.
    Mark(u32),
    /// Each attempt is stored before it begins.
    OneByOne,
}

/// After a batch has failed, smaller ones search for the bad event.
#[derive(Default)]
pub(super) struct Search {
    /// The bad event is among this number of next events. Zero: there is no search.
    suspects: usize,
    /// The size of the next batch during a search.
    events_max: usize,
}

impl Search {
    pub fn limit(&self, events_max: usize) -> usize {
        if self.suspects == 0 { events_max } else { events_max.min(self.events_max) }
    }

    /// Halves the next batch. But a first failure without a rejection may have another reason, so that batch comes once more.
    pub const fn note_failure(&mut self, events: usize, is_rejected: bool) {
        self.events_max = if self.suspects == 0 && !is_rejected { events } else { events / 2 };
        self.suspects = if events > 1 { events } else { 0 };
    }

    pub const fn note_success(&mut self, events: usize) {
        self.suspects = self.suspects.saturating_sub(events);
        self.events_max = self.suspects.div_ceil(2);
    }
}

/// The attempts of the event that isn't done.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Attempts {
    /// The number that the cluster stores.
    count: u32,
    /// After this many, the program gives up an event. Zero: never. `None`: the default.
    max: Option<u32>,
    /// An event was given up after failures, and none has succeeded since then.
    is_outage: bool,
}

impl Attempts {
    /// The same rules for another event.
    pub const fn with_count(self, count: u32) -> Self {
        Self { count, ..self }
    }

    pub const fn count(&self) -> u32 {
        self.count
    }

    pub const fn set_max(&mut self, max: u32) {
        self.max = Some(max);
    }

    pub const fn set_outage(&mut self, is_outage: bool) {
        self.is_outage = is_outage;
    }

    /// How a program counts crashes if it has found this count at its start. A mark isn't the fault of one event, so it stays below the
    /// limit. A batch needs at least one mark.
    pub fn crash_counting(&self, has_batches: bool) -> CrashCounting {
        match self.max.unwrap_or(USUAL_MAX) {
            // Without a limit, no event is given up, so crashes need no count.
            0 => CrashCounting::None,
            max if self.count < (max - 1).clamp(has_batches.into(), MARKS_MAX) => {
                CrashCounting::Mark(self.count + 1)
            }
            _ => CrashCounting::OneByOne,
        }
    }

    /// Whether the count can be a mark. If not, it belongs to the event at the stored position.
    pub fn may_be_mark(&self, has_batches: bool) -> bool {
        self.count == 0
            || self.with_count(self.count - 1).crash_counting(has_batches) != CrashCounting::OneByOne
    }

    const fn uses_outage_limit(&self) -> bool {
        self.max.is_none() && (self.is_outage || self.count > USUAL_MAX)
    }

    /// The event is given up.
    pub const fn are_exhausted(&self) -> bool {
        match self.max {
            Some(max) => max > 0 && self.count >= max,
            None if self.uses_outage_limit() => self.count >= OUTAGE_MAX,
            None => self.count >= USUAL_MAX,
        }
    }

    /// The number after one more attempt.
    pub const fn next(&self) -> u32 {
        let next = self.count.saturating_add(1);
        let is_left_out = self.uses_outage_limit() && next >= USUAL_MAX && next < OUTAGE_MIN;
        if is_left_out { OUTAGE_MIN } else { next }
    }

    /// The time between the last attempt and the next one.
    pub fn pause(&self) -> Duration {
        PAUSES[(self.count.saturating_sub(1) as usize).min(PAUSES.len() - 1)]
    }

    /// The program continues with an event that it, or the one before it, has not finished. Returns whether the next attempt needs
    /// a pause. Otherwise restarts would shorten the 10 minutes.
    pub const fn resume(&mut self) -> bool {
        let is_long = self.max.is_none() && self.count > USUAL_MAX;
        if is_long && self.count < OUTAGE_MIN {
            // The leader has subtracted one attempt. A second subtraction would give 5, and the event would be given up.
            self.count = OUTAGE_MIN;
        }
        is_long
    }
}

#[cfg(test)]
mod tests {
    use super::{Attempts, OUTAGE_MAX, OUTAGE_MIN, USUAL_MAX};

    const MINUTE_MS: u64 = 60_000;

    /// A database, and the programs that need it for each event, one after the other.
    #[derive(Default)]
    struct Model {
        now_ms: u64,
        outage_until_ms: u64,
        /// What the cluster stores.
        stored: u32,
        /// When each dead letter was written, and since when its event has failed.
        letters: Vec<(u64, u64)>,
        failing_since_ms: u64,
    }

    impl Model {
        fn during_outage(minutes: u64) -> Self {
            Self { outage_until_ms: minutes * MINUTE_MS, ..Self::default() }
        }

        fn finish_event(&mut self) {
            self.stored = 0;
            self.failing_since_ms = self.now_ms;
        }

        /// A program that is killed at this time, at the latest when the outage is over.
        fn run_until(&mut self, end_ms: u64, taken_back: u32) {
            let started_ms = self.now_ms;
            let mut attempts = Attempts::default().with_count(self.stored.saturating_sub(taken_back));
            let mut needs_pause = attempts.resume();
            while self.now_ms < self.outage_until_ms {
                if attempts.are_exhausted() {
                    self.letters.push((self.now_ms, self.failing_since_ms));
                    self.finish_event();
                    attempts.count = 0;
                    attempts.is_outage = true;
                    needs_pause = false;
                }
                let pause_ms = if needs_pause { attempts.pause().as_millis() as u64 } else { 0 };
                if self.now_ms + pause_ms >= end_ms {
                    self.now_ms = end_ms;
                    return;
                }
                self.now_ms += pause_ms;
                attempts.count = attempts.next();
                self.stored = attempts.count;
                needs_pause = true;
                // The handler takes a while.
                self.now_ms += 1;
                if self.now_ms >= end_ms {
                    return;
                }
            }
            assert!(self.now_ms > started_ms || self.outage_until_ms <= started_ms);
        }
    }

    #[test]
    fn outage_costs_an_event_each_10_minutes() {
        for (minutes, letters) in [(0, 0), (1, 1), (10, 1), (20, 2), (60, 6)] {
            let mut model = Model::during_outage(minutes);
            model.run_until(u64::MAX, 0);
            assert_eq!(model.letters.len(), letters, "{minutes} minutes");
        }
    }

    #[test]
    fn restart_in_an_outage_costs_at_most_one_event() {
        let without = 3;
        for taken_back in [0, 1] {
            for restart_ms in (0..25 * MINUTE_MS).step_by(77) {
                let mut model = Model::during_outage(25);
                model.run_until(restart_ms, 0);
                let is_long = model.stored > USUAL_MAX;
                let before = model.letters.len();
                model.run_until(u64::MAX, taken_back);
                assert!(model.letters.len() <= without + 1, "{restart_ms}: {:?}", model.letters);
                if let Some((at_ms, since_ms)) = model.letters.get(before).filter(|_| is_long) {
                    assert!(at_ms - since_ms >= 10 * MINUTE_MS, "{restart_ms}: {:?}", model.letters);
                }
            }
        }
    }

    #[test]
    fn frequent_restarts_do_not_shorten_the_10_minutes() {
        for taken_back in [0, 1] {
            for every_ms in [3_000, 11_000, 25_000, 61_000, 200_000] {
                let mut model = Model::during_outage(60);
                // The first event is given up, and the second one has failed for more than 16 s.
                model.run_until(40_000, 0);
                assert!(model.letters.len() == 1 && model.stored >= OUTAGE_MIN);
                while model.letters.len() == 1 && model.now_ms < model.outage_until_ms {
                    model.run_until(model.now_ms + every_ms, taken_back);
                }
                if let Some((at_ms, since_ms)) = model.letters.get(1) {
                    assert!(at_ms - since_ms >= 10 * MINUTE_MS, "{every_ms}: {:?}", model.letters);
                }
            }
        }
    }

    /// What the programs find if an event kills each of them, until it is given up.
    fn crash(mut stored: u32, max: Option<u32>) -> Vec<u32> {
        let mut found = Vec::new();
        loop {
            found.push(stored);
            let mut attempts = Attempts { max, ..Attempts::default().with_count(stored) };
            attempts.resume();
            if attempts.are_exhausted() {
                return found;
            }
            stored = attempts.next();
        }
    }

    #[test]
    fn event_that_kills_its_program_is_given_up() {
        assert_eq!(crash(0, None), [0, 1, 2, 3, 4, 5]);
        assert_eq!(crash(5, None), [5], "at once");
        assert_eq!(crash(OUTAGE_MIN, None).last(), Some(&OUTAGE_MAX), "even if it has failed in an outage");
        for max in [1, 5, 6, 7, 20] {
            assert!(crash(0, Some(max)).into_iter().eq(0..=max), "{max}");
        }
        // A program with another maximum may have stored any number.
        for stored in 0..100 {
            assert!(crash(stored, None).len() <= OUTAGE_MAX as usize);
            assert_eq!(crash(stored, Some(5)).last(), Some(&stored.max(5)));
        }
    }

    #[test]
    fn replaced_programs_give_up_nothing() {
        for stored in (0..USUAL_MAX).chain(OUTAGE_MIN..OUTAGE_MAX) {
            let mut found = stored;
            for _ in 0..1000 {
                let mut attempts = Attempts::default().with_count(found);
                attempts.resume();
                assert!(!attempts.are_exhausted(), "{stored}");
                // The program has started the event, and the leader takes that back.
                found = attempts.next() - 1;
            }
            // The program ends properly during a pause, after the leader has taken back an attempt.
            let mut found = stored;
            for _ in 0..1000 {
                let mut attempts = Attempts::default().with_count(found);
                attempts.resume();
                assert!(!attempts.are_exhausted(), "{stored}");
                found = attempts.count.saturating_sub(1);
            }
        }
    }

    #[test]
    fn zero_attempts_mean_for_ever() {
        let attempts = Attempts { max: Some(0), ..Attempts::default().with_count(u32::MAX) };
        assert!(!attempts.are_exhausted() && attempts.next() == u32::MAX);
    }
}
