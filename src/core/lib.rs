//! The parts of Tercet that clients and nodes share: ids and limits, the entries of the log, sockets, and the protocol.
//!
//! This crate uses no other crate of Tercet. It is no API for programs, which use the crate `tercet`. The feature `server` adds what a
//! client doesn't need.

#![allow(missing_docs)]

pub mod base;
pub mod entry;
#[cfg(feature = "server")]
pub mod http;
#[cfg(feature = "server")]
pub mod metrics;
pub mod net;
pub mod protocol;

#[cfg(test)]
#[path = "../../tests/seeded/mod.rs"]
mod seeded;
