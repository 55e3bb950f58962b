//! Tests of the log on disk: the decision table of recovery, crashes at every step, random operations, reads and
//! writes.

#![allow(clippy::unwrap_used)]

#[path = "log/checkpoints.rs"]
mod checkpoints;
#[path = "log/fixture.rs"]
mod fixture;
#[path = "log/pitfalls.rs"]
mod pitfalls;
#[path = "log/repair.rs"]
mod repair;
#[path = "log/store.rs"]
mod store;
#[path = "log/table.rs"]
mod table;
#[path = "log/topics.rs"]
mod topics;
#[path = "log/torture.rs"]
mod torture;
