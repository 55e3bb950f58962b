//! Counters and latency measurements.
//!
//! - [`Counter`], [`Counters`]: named 64-bit counters. Each has one writer and its own cache line, so counting needs no
//!   atomic read-modify-write. Any thread can read them.
//! - [`Histogram`]: the same for times. It is small and always on.
//! - [`LatencyRecorder`]: a more precise histogram of latencies, owned by one thread.
//!
//! The counters of a node are declared in `base/counter_table.rs`.

mod counters;
mod histogram;
pub mod histogram_names;
#[cfg(feature = "latency")]
mod latency;

pub use counters::{ConsumerGauges, Counter, CounterKey, Counters};
pub use histogram::{BucketCount, Histogram};
#[cfg(feature = "latency")]
pub use latency::{LATENCY_NS_MAX, LatencyRecorder, LatencySummary};
