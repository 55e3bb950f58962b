//! Open-loop schedules: the time at which each event is due does not depend on earlier events.
//!
//! A load that waits for each answer sends nothing while the cluster stalls, and so hides the stall (coordinated omission). This file
//! only computes times, and reads no clock.
//!
//! [`Pace`] is the schedule for `bench`, `demo` and `publish`. With [`SendTimes`], `bench` sends several due events together.

use std::time::Duration;

/// A fixed rate. Event `n` (from 0) is due `n / rate` seconds after the start, so the sender catches up after a pause.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    interval_ns: f64,
}

impl Pace {
    /// `rate`: events per second, finite and above 0.
    pub fn new(rate: f64) -> Self {
        debug_assert!(rate > 0.0 && rate.is_finite());
        Self { interval_ns: 1e9 / rate }
    }

    /// When event `n` is due, in nanoseconds after the start.
    pub fn due_ns(&self, n: u64) -> u64 {
        (n as f64 * self.interval_ns) as u64
    }

    /// The number of events that are due before `elapsed_ns`.
    pub fn due_before(&self, elapsed_ns: u64) -> u64 {
        let mut n = (elapsed_ns as f64 / self.interval_ns) as u64;
        // Corrects the rounding error, so that the result agrees with `due_ns`.
        while n > 0 && self.due_ns(n - 1) >= elapsed_ns {
            n -= 1;
        }
        while self.due_ns(n) < elapsed_ns {
            n += 1;
        }
        n
    }

    /// The time until event `n` is due; zero if it is due already.
    pub fn until(&self, n: u64, elapsed: Duration) -> Duration {
        Duration::from_nanos(self.due_ns(n)).saturating_sub(elapsed)
    }
}

/// When a load may send the events that are due. A wake-up for each event would load the CPUs that are measured.
///
/// By default it forms natural batches: after a send, it waits for an acknowledgement, but at most 1 ms. All times count from
/// the start of the load.
#[derive(Clone, Copy, Debug)]
pub struct SendTimes {
    /// A fixed time between two sends. `None`: the load forms natural batches.
    interval: Option<Duration>,
    next: Duration,
}

impl SendTimes {
    const ACK_WAIT_MAX: Duration = Duration::from_millis(1);

    pub const fn new(interval: Option<Duration>) -> Self {
        Self { interval, next: Duration::ZERO }
    }

    /// The earliest time of the next send.
    pub const fn next(&self) -> Duration {
        self.next
    }

    /// The load has sent all events that were due at `now`.
    pub fn note_send(&mut self, now: Duration) {
        self.next = now + self.interval.unwrap_or(Self::ACK_WAIT_MAX);
    }

    pub fn note_ack(&mut self, now: Duration) {
        if self.interval.is_none() {
            self.next = self.next.min(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Pace, SendTimes};

    #[test]
    fn only_natural_batches_end_with_an_acknowledgement() {
        let us = Duration::from_micros;
        let times = |interval, ack| {
            let mut times = SendTimes::new(interval);
            times.note_send(us(5_000));
            let before = times.next();
            times.note_ack(us(ack));
            (before, times.next())
        };
        assert_eq!(times(None, 5_100), (us(6_000), us(5_100)));
        assert_eq!(times(None, 9_000), (us(6_000), us(6_000)), "a pause of the load is no planned wait");
        assert_eq!(times(Some(us(200)), 5_100), (us(5_200), us(5_200)));
    }

    #[test]
    fn schedule_does_not_drift() {
        for rate in [0.5, 3.0, 1_000.0, 65_000.0, 1_234_567.0] {
            let pace = Pace::new(rate);
            for seconds in [1, 2, 3_600] {
                let n = (rate * seconds as f64) as u64;
                let exact_ns = n as f64 / rate * 1e9;
                assert!((pace.due_ns(n) as f64 - exact_ns).abs() < 1_000.0, "{rate}");
                assert_eq!(
                    pace.due_before(pace.due_ns(n)),
                    n,
                    "{rate}: an event is not due before its own time"
                );
                assert_eq!(pace.due_before(pace.due_ns(n) + 1), n + 1, "{rate}");
            }
        }
        assert_eq!(Pace::new(1_000.0).due_before(0), 0);
    }
}
