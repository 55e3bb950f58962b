//! Decides when a failed event is retried, and when it becomes a *dead letter*: a copy in the topic `NAME.dead-letter`.
//!
//! By default, an event gets 5 attempts. If one event has used all of them, a database may be down (an *outage*). Until an event succeeds,
//! each further event is then tried for 10 minutes.
//!
//! An event can also crash its program. The leader counts that as a failed attempt if the program has *announced* the event, which takes a
//! round trip. So a program announces events only after earlier programs have crashed.
//!
//! A failed batch doesn't show which event is bad. So [`Search`] halves the next batches until that event is alone.

use std::time::Duration;

/// Pauses before an event is tried again. The last one repeats.
const PAUSES: [Duration; 4] =
    [Duration::from_millis(100), Duration::from_secs(1), Duration::from_secs(5), Duration::from_secs(10)];
/// By default, an event is given up after this many attempts.
pub const USUAL_MAX: u32 = 5;
/// The pauses between this many attempts take 10 minutes.
const OUTAGE_MAX: u32 = 64;
/// After this many crashes, the next program announces its first events.
const CRASHES_MAX: u32 = 2;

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

/// The failed attempts at an event.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempts {
    pub count: u32,
    /// An earlier event was given up, and none has succeeded since.
    pub is_outage: bool,
}

impl Attempts {
    /// The time between the last attempt and the next one.
    pub fn pause(self) -> Duration {
        PAUSES[(self.count.saturating_sub(1) as usize).min(PAUSES.len() - 1)]
    }
}

#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Policy {
    /// After this many attempts, the program gives up an event. Zero: never. `None`: the default.
    pub max: Option<u32>,
}

impl Policy {
    /// Whether a program announces its first events, after this many have crashed. A low limit of attempts allows fewer crashes. Batches
    /// always get one, or they would be split after each start.
    pub fn announces(self, crashes: u32, has_batches: bool) -> bool {
        match self.max.unwrap_or(USUAL_MAX) {
            0 => false,
            max => crashes >= (max - 1).clamp(has_batches.into(), CRASHES_MAX),
        }
    }

    /// An event that is past the usual limit has got its attempts in an outage, or under another program's limit.
    const fn uses_outage_limit(self, attempts: Attempts) -> bool {
        self.max.is_none() && (attempts.is_outage || attempts.count > USUAL_MAX)
    }

    pub const fn gives_up(self, attempts: Attempts) -> bool {
        match self.max {
            Some(max) => max > 0 && attempts.count >= max,
            None if self.uses_outage_limit(attempts) => attempts.count >= OUTAGE_MAX,
            None => attempts.count >= USUAL_MAX,
        }
    }

    /// Whether a program that continues with a failed event pauses first. Otherwise restarts would shorten the 10 minutes.
    pub const fn pauses_before_resuming(self, attempts: Attempts) -> bool {
        attempts.count > 0 && self.uses_outage_limit(attempts)
    }
}

#[cfg(test)]
mod tests {
    use super::{Attempts, Duration, Policy};

    const MINUTE: Duration = Duration::from_secs(60);

    /// The times of the dead letters, if each event fails during an outage, and the program restarts in this interval.
    fn list_dead_letters(outage: Duration, restart_interval: Duration) -> Vec<Duration> {
        let policy = Policy::default();
        let mut attempts = Attempts { count: 0, is_outage: false };
        let mut letters = Vec::new();
        let mut now = Duration::ZERO;
        let mut restart = restart_interval;
        let mut needs_pause = false;
        while now < outage {
            now += if needs_pause { attempts.pause() } else { Duration::ZERO };
            if now >= restart {
                now = restart;
                restart += restart_interval;
                needs_pause = policy.pauses_before_resuming(attempts);
                continue;
            }
            attempts.count += 1;
            needs_pause = !policy.gives_up(attempts);
            if !needs_pause {
                letters.push(now);
                attempts = Attempts { count: 0, is_outage: true };
            }
        }
        letters
    }

    #[test]
    fn outage_costs_an_event_each_10_minutes() {
        for (minutes, letters) in [(0, 0), (1, 1), (10, 1), (20, 2), (60, 6)] {
            assert_eq!(
                list_dead_letters(minutes * MINUTE, Duration::MAX).len(),
                letters,
                "{minutes} minutes"
            );
        }
    }

    #[test]
    fn restarts_do_not_shorten_the_10_minutes() {
        for seconds in 11..700 {
            let letters = list_dead_letters(60 * MINUTE, Duration::from_secs(seconds));
            assert!(letters.len() >= 2, "{seconds}: {letters:?}");
            assert!(
                letters.windows(2).all(|pair| pair[1] - pair[0] >= 10 * MINUTE),
                "{seconds}: {letters:?}"
            );
        }
    }

    #[test]
    fn own_limit_holds_in_an_outage() {
        let first_given_up = |max, is_outage| {
            (0..1000).find(|count| Policy { max }.gives_up(Attempts { count: *count, is_outage }))
        };
        assert_eq!([first_given_up(None, false), first_given_up(None, true)], [Some(5), Some(64)]);
        assert_eq!([first_given_up(Some(7), false), first_given_up(Some(7), true)], [Some(7); 2]);
        assert_eq!(first_given_up(Some(0), false), None);
    }

    #[test]
    fn low_limit_allows_fewer_crashes() {
        let allowed =
            |max, has_batches| (0..9).find(|crashes| Policy { max }.announces(*crashes, has_batches));
        let limits = [None, Some(0), Some(1), Some(2), Some(3), Some(50)];
        assert_eq!(
            limits.map(|max| allowed(max, false)),
            [Some(2), None, Some(0), Some(1), Some(2), Some(2)]
        );
        assert_eq!(limits.map(|max| allowed(max, true)), [Some(2), None, Some(1), Some(1), Some(2), Some(2)]);
    }
}
