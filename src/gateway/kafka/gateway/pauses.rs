//! Notices when this process has not run, for example after SIGSTOP or while its machine swapped.
//!
//! Its clients may have moved to another gateway meanwhile. Their requests in its sockets would then undo newer ones.
//!
//! The cluster can't fence such requests. So the gateway notes several times a second that it runs, and a longer gap is a pause.
//! All connections from before the end of a pause must close.
//!
//! This file only keeps the times. `Gateway` and its connections act on them.

use std::time::Duration;

use parking_lot::Mutex;

/// No client gives up a request sooner, unless its timeouts are far below the defaults.
pub const CLIENT_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// The kernel has completed connections during the pause. They are accepted within this time.
const BACKLOG_TIME: Duration = Duration::from_millis(250);

pub struct Pauses(Mutex<Times>);

struct Times {
    /// The last time at which the process is known to have run.
    running: Duration,
    /// Connections that were accepted before this time must close.
    trusted_from: Duration,
}

impl Pauses {
    pub const fn new(now: Duration) -> Self {
        Self(Mutex::new(Times { running: now, trusted_from: Duration::ZERO }))
    }

    pub fn note_running(&self, now: Duration) {
        let mut times = self.0.lock();
        times.running = times.running.max(now);
    }

    /// The length of a pause that has just ended. Only the first thread that wakes gets it.
    pub fn take_pause(&self, now: Duration) -> Option<Duration> {
        let mut times = self.0.lock();
        let pause = Some(now.saturating_sub(times.running)).filter(|pause| *pause >= CLIENT_TIMEOUT_MIN)?;
        *times = Times { running: now, trusted_from: now + BACKLOG_TIME };
        Some(pause)
    }

    /// Whether a connection of this time began before the end of the last pause.
    pub fn is_before_end(&self, accepted: Duration) -> bool {
        accepted < self.0.lock().trusted_from
    }
}

#[cfg(test)]
mod tests {
    use super::{BACKLOG_TIME, CLIENT_TIMEOUT_MIN, Duration, Pauses};

    #[test]
    fn pitfall_73_pause_ends_all_earlier_connections() {
        let pauses = Pauses::new(Duration::ZERO);
        let second = Duration::from_secs(1);
        assert_eq!((pauses.take_pause(second), pauses.is_before_end(Duration::ZERO)), (None, false));
        pauses.note_running(second);
        let end = second + CLIENT_TIMEOUT_MIN;
        assert_eq!([0; 2].map(|_| pauses.take_pause(end)), [Some(CLIENT_TIMEOUT_MIN), None]);
        assert_eq!([second, end, end + BACKLOG_TIME].map(|it| pauses.is_before_end(it)), [true, true, false]);
    }
}
