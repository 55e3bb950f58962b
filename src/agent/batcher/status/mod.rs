//! Figures and answers about the log for operators and clients: gauges, the stages of latency, the lag of standby nodes and consumers, and
//! the event at a given time. Only `write_times.rs` appends an entry: a no-op that ends a time window.

pub(super) mod gauges;
pub(super) mod stages;
pub(super) mod standby;
pub(super) mod waiting;
pub(super) mod write_times;
