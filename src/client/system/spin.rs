//! Waits that spin before they sleep. Spinning saves the time in which the system wakes a thread.
//!
//! A client's poll and the callers of a shared publisher wait in this way. The functions keep no state, and read no bytes.

use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

/// Calls `is_done` until it is true, for at most `spin` and `timeout`. `None`: it is true. Otherwise the rest of the timeout.
pub(crate) fn spin_until(
    spin: Duration,
    timeout: Duration,
    mut is_done: impl FnMut() -> bool,
) -> Option<Duration> {
    let limit = spin.min(timeout);
    if limit.is_zero() {
        return Some(timeout);
    }
    let started = Instant::now();
    while !is_done() {
        let spun = started.elapsed();
        if spun >= limit {
            return Some(timeout.saturating_sub(spun));
        }
        std::hint::spin_loop();
    }
    None
}

/// See [`System::wait_for_any`](super::System::wait_for_any).
pub(crate) fn wait_for_any(
    descriptors: &[BorrowedFd<'_>],
    spin: Duration,
    timeout: Duration,
) -> std::io::Result<()> {
    let mut fds: Vec<_> = descriptors.iter().map(|it| PollFd::from_borrowed_fd(*it, PollFlags::IN)).collect();
    // A timeout beyond the system's range means 'for ever'.
    let mut poll_for = |timeout| poll(&mut fds, Timespec::try_from(timeout).ok().as_ref());
    let mut polled = Ok(0);
    let left = spin_until(spin, timeout, || {
        polled = poll_for(Duration::ZERO);
        polled != Ok(0)
    });
    match left.map_or(polled, poll_for) {
        // A signal ends the wait early.
        Ok(_) | Err(Errno::INTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
