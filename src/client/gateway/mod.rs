//! The parts that only `tercet web` and `tercet kafka` need.

pub(super) mod counter;
pub(super) mod pool;
pub(super) mod position_store;
