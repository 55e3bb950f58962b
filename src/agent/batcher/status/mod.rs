//! Figures and answers about the log for operators and clients. Only `write_times.rs` appends an entry: a no-op that ends a time window.

pub(super) mod gauges;
pub(super) mod stages;
pub(super) mod standby;
pub(super) mod waiting;
pub(super) mod write_times;
