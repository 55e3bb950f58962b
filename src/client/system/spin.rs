//! Waiting without sleeping.

use std::time::{Duration, Instant};

/// Calls `is_done` until it is true, for at most `spin` and `timeout`. `None`: it is true. Otherwise the rest of the timeout.
pub(in super::super) fn spin_until(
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
