//! A node of Tercet: Raft, the log and its archive, the agents and their threads, services, and backups.
//!
//! This crate uses `tercet-core`, and `tercet-client` for services and backups. Programs use it through the crate `tercet`.
//! `tests/basics/layers.rs` checks which module may import which.

#![allow(missing_docs)]

pub mod agent;
pub mod archive;
pub mod backup;
pub mod config;
#[cfg(feature = "host")]
pub mod host;
pub mod lifecycle;
pub mod log;
pub mod protocol;
pub mod raft;
pub mod runtime;
#[cfg(feature = "s3")]
pub mod s3;
pub mod service;
pub mod settings;
pub mod stream;
pub mod tables;

#[cfg(test)]
#[path = "../../tests/seeded/mod.rs"]
mod seeded;
