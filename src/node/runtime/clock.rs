//! The operating system's clocks.
//!
//! Agents read the time through the trait [`Clock`], so that the simulator can replace these clocks.

use std::time::{SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};
use tercet_core::base::clock::{Clock, NS_PER_S};

/// `CLOCK_MONOTONIC` and the wall clock. Linux usually reads both without a system call.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsClock;

impl Clock for OsClock {
    fn now_ns(&self) -> u64 {
        let time = clock_gettime(ClockId::Monotonic);
        time.tv_sec as u64 * NS_PER_S + time.tv_nsec as u64
    }

    fn unix_ns(&self) -> u64 {
        // A clock that is set before 1970 gives 0.
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as u64)
    }
}
