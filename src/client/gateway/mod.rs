//! The parts of the client for `tercet web` and `tercet kafka`, which serve many users over a limited number of connections.
//!
//! `counter` reads the last offset of each topic. `position_store` reads and changes
//! the positions of many consumers in the cluster; `tercet consumer retry` also lists producers with it.

pub(super) mod counter;
pub(super) mod position_store;
