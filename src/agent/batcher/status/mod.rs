//! Figures and answers about the log for operators and clients. Nothing here changes the log.

pub(super) mod gauges;
pub(super) mod stages;
pub(super) mod standby;
pub(super) mod waiting;
pub(super) mod write_times;
