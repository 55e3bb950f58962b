//! The clock trait, so that the simulator can replace the system's time. The Raft core reads no clock; agents receive `now_ns` in
//! every turn.

/// Nanoseconds in a millisecond.
pub const NS_PER_MS: u64 = 1_000_000;
/// Nanoseconds in a second.
pub const NS_PER_S: u64 = 1_000_000_000;
/// If an event's time is more than this in the future, the leader's clock was wrong. Such an event starts and ends no time window.
pub const CLOCK_ERROR_NS_MAX: u64 = 60 * NS_PER_S;

/// A source of time: the operating system's or the simulator's.
pub trait Clock {
    /// Monotonic nanoseconds from an arbitrary start; never goes back within a process.
    fn now_ns(&self) -> u64;
    /// Nanoseconds since the Unix epoch, by the system clock. They may jump, so they never decide what expires.
    fn unix_ns(&self) -> u64;
}
