//! A precise timeout for a poll, whose own timeout is rounded up to milliseconds.
//!
//! A `timerfd` is registered with the poll, and ends the wait when it expires. `os.rs` sets it for each short wait of a client, which could
//! otherwise end up to a millisecond late.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};

/// For longer waits the poll's own timeout is precise enough.
pub(super) const TIMER_BELOW: Duration = Duration::from_millis(20);

/// A one-shot timer.
pub(super) struct Timer(OwnedFd);

impl Timer {
    pub(super) fn new(registry: &Registry, token: Token) -> io::Result<Self> {
        let timer =
            timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
        registry.register(&mut SourceFd(&timer.as_raw_fd()), token, Interest::READABLE)?;
        Ok(Self(timer))
    }

    /// Ends a poll after this time, which isn't zero. Replaces the earlier setting.
    pub(super) fn set(&self, after: Duration) -> io::Result<()> {
        // Times below `TIMER_BELOW` fit.
        let once = Timespec { tv_sec: after.as_secs() as i64, tv_nsec: i64::from(after.subsec_nanos()) };
        let never = Timespec { tv_sec: 0, tv_nsec: 0 };
        timerfd_settime(
            &self.0,
            TimerfdTimerFlags::empty(),
            &Itimerspec { it_interval: never, it_value: once },
        )?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use mio::{Events, Poll, Token};

    use super::Timer;

    #[test]
    fn each_setting_ends_one_poll() {
        let mut poll = Poll::new().unwrap();
        let mut events = Events::with_capacity(4);
        let timer = Timer::new(poll.registry(), Token(7)).unwrap();
        for round in 0..20 {
            let started = Instant::now();
            if round % 3 == 0 {
                timer.set(Duration::from_secs(100)).unwrap();
            }
            timer.set(Duration::from_micros(200)).unwrap();
            poll.poll(&mut events, Some(Duration::from_secs(60))).unwrap();
            assert_eq!(events.iter().map(|event| event.token()).collect::<Vec<_>>(), [Token(7)]);
            let waited = started.elapsed();
            assert!(waited >= Duration::from_micros(200) && waited < Duration::from_secs(50), "{waited:?}");
        }
        poll.poll(&mut events, Some(Duration::ZERO)).unwrap();
        assert!(events.is_empty(), "it expires once");
    }
}
