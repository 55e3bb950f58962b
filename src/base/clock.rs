//! The clock trait. The Raft core reads no clock; agents receive `now_ns` with every duty cycle.

/// Nanoseconds in a millisecond.
pub const NS_PER_MS: u64 = 1_000_000;
/// Nanoseconds in a second.
pub const NS_PER_S: u64 = 1_000_000_000;
/// An event whose time is further ahead of a clock was written by a wrong one. It starts and ends no time window.
pub const CLOCK_ERROR_NS_MAX: u64 = 60 * NS_PER_S;

/// A source of time: the operating system's or the simulator's.
pub trait Clock {
    /// Monotonic nanoseconds from an arbitrary start; never goes back within a process.
    fn now_ns(&self) -> u64;
    /// Nanoseconds since the Unix epoch, by the system clock. They may jump, so they never decide what expires.
    fn unix_ns(&self) -> u64;
}
