//! Operations that the commands and `tercet web` share. They return data, and print nothing.
//!
//! This crate uses `tercet-core` and `tercet-client`, and nothing of a node.

#![allow(missing_docs)]

pub mod erase;
pub mod forms;
pub mod health;
pub mod import;
pub mod pool;
pub mod retry;

#[cfg(test)]
#[path = "../../tests/sample_status/mod.rs"]
mod sample_status;
