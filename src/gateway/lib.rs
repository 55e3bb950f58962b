//! The servers of `tercet kafka` and `tercet web`. Both are ordinary clients of a cluster.
//!
//! This crate uses `tercet-core`, `tercet-client` and `tercet-ops`, and nothing of a node.

#![allow(missing_docs)]

mod budget;
pub mod kafka;
pub mod web;

#[cfg(test)]
#[path = "../../tests/seeded/mod.rs"]
mod seeded;
