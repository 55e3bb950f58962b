//! Tests of the log on disk: the decision table of recovery, crashes at every step, random operations, reads and
//! writes.

mod checkpoints;
pub mod fixture;
mod pitfalls;
mod recovery_rules;
mod repair;
mod store;
mod topics;
mod torture;
