//! The clocks of a node. The monotonic one starts at any value and may run faster or slower than simulated time.

use std::cell::Cell;
use std::rc::Rc;

use crate::sim::net::{EPOCH_NS, Host, SharedWorld, WallClocks};
use tercet::base::checksum::mix64;
use tercet::base::clock::{Clock, NS_PER_MS, NS_PER_S};

const YEAR_NS: u64 = 365 * 24 * 3600 * NS_PER_S;
const MILLION: i128 = 1_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rate {
    /// A moment in simulated time, and the reading of this clock at that moment.
    since: (u64, u64),
    /// Parts per million by which it runs too fast (negative: too slow).
    drift_ppm: i64,
}

/// A node's monotonic clock. Clones share it.
#[derive(Clone, Debug)]
pub struct LocalClock(Rc<Cell<Rate>>);

impl LocalClock {
    /// A clock that reads `shows_ns` now and runs at the right speed.
    #[must_use]
    pub fn new(world_ns: u64, shows_ns: u64) -> Self {
        Self(Rc::new(Cell::new(Rate { since: (world_ns, shows_ns), drift_ppm: 0 })))
    }

    pub fn set_drift(&self, world_ns: u64, drift_ppm: i64) {
        let since = (world_ns, self.at(world_ns));
        self.0.set(Rate { since, drift_ppm });
    }

    #[must_use]
    pub fn at(&self, world_ns: u64) -> u64 {
        let Rate { since: (world, own), drift_ppm } = self.0.get();
        let passed = i128::from(world_ns.saturating_sub(world));
        let passed = passed * (MILLION + i128::from(drift_ppm)) / MILLION;
        own.saturating_add(u64::try_from(passed).unwrap_or(u64::MAX))
    }

    /// The first moment at which the clock reads `own_ns` or more, but not before the last change of speed.
    #[must_use]
    pub fn world_when(&self, own_ns: u64) -> u64 {
        let Rate { since: (world, own), drift_ppm } = self.0.get();
        let wait = i128::from(own_ns.saturating_sub(own));
        let pace = MILLION + i128::from(drift_ppm);
        let wait = (wait * MILLION + pace - 1) / pace;
        world.saturating_add(u64::try_from(wait).unwrap_or(u64::MAX))
    }
}

#[derive(Clone)]
pub struct SimClock {
    world: SharedWorld,
    host: Host,
    local: LocalClock,
}

// SAFETY: the simulation runs all agents on its own thread, so no clock leaves that thread.
unsafe impl Send for SimClock {}

impl SimClock {
    #[must_use]
    pub const fn new(world: SharedWorld, host: Host, local: LocalClock) -> Self {
        Self { world, host, local }
    }
}

impl Clock for SimClock {
    fn now_ns(&self) -> u64 {
        self.local.at(self.world.borrow().now_ns())
    }

    /// A wrong wall clock jumps by up to a year in both directions every 300 ms. Even if all are wrong, that must affect only displayed
    /// times and timers for a time of day (PITFALLS 46).
    fn unix_ns(&self) -> u64 {
        let world = self.world.borrow();
        let now_ns = self.now_ns();
        match world.wall_clocks {
            WallClocks::Right(wrong) if wrong != Some(self.host) => EPOCH_NS + world.now_ns(),
            _ => EPOCH_NS - YEAR_NS + mix64(now_ns / (300 * NS_PER_MS)) % (2 * YEAR_NS) + now_ns,
        }
    }
}
