//! Records the times in which a load gets no acknowledgement. The longest gap after the kill of a leader is the outage.
//!
//! `tercet bench` and `tercet demo` report that outage. A gap is recorded only when an acknowledgement ends it.

use std::time::Duration;

/// Shorter gaps are normal and not recorded.
const GAP_MIN: Duration = Duration::from_millis(2);

struct Gap {
    /// The time since the start of the load.
    end: Duration,
    length: Duration,
}

#[derive(Default)]
pub struct AckGaps {
    last_ack: Duration,
    gaps: Vec<Gap>,
}

impl AckGaps {
    /// Records an acknowledgement. `now` is the time since the start of the load.
    pub fn record_ack(&mut self, now: Duration) {
        if let Some(length) = now.checked_sub(self.last_ack).filter(|length| *length >= GAP_MIN) {
            self.gaps.push(Gap { end: now, length });
        }
        self.last_ack = now;
    }

    /// Records the acknowledgement of an event that was due to be sent at `since`. The time before that is no gap, because nothing was
    /// waiting.
    pub fn record_ack_of(&mut self, since: Duration, now: Duration) {
        self.last_ack = self.last_ack.max(since);
        self.record_ack(now);
    }

    /// The longest gap that ended at or after `from` and began before `to`. Without one: [`GAP_MIN`].
    pub fn longest(&self, from: Duration, to: Duration) -> Duration {
        let gaps = self.gaps.iter().filter(|gap| gap.end >= from && gap.end - gap.length < to);
        gaps.map(|gap| gap.length).max().unwrap_or(GAP_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::{AckGaps, Duration, GAP_MIN};

    #[test]
    fn outage_is_longest_gap_in_its_time() {
        let mut gaps = AckGaps::default();
        let ms = Duration::from_millis;
        [90, 91, 350, 400, 460, 470].into_iter().for_each(|at| gaps.record_ack(ms(at)));
        assert_eq!(gaps.longest(ms(355), Duration::MAX), ms(60));
        assert_eq!(gaps.longest(ms(350), Duration::MAX), ms(259), "the gap that ends at this time counts");
        assert_eq!(gaps.longest(ms(355), ms(400)), ms(50), "later gaps have other causes");
        assert_eq!(gaps.longest(ms(471), Duration::MAX), GAP_MIN);
        gaps.record_ack_of(ms(900), ms(905));
        assert_eq!(gaps.longest(ms(471), Duration::MAX), ms(5), "the connection was idle before");
    }
}
