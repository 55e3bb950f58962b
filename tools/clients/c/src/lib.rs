//! The client for C and C++. `include/tercet.h` describes its functions, and `include/tercet.hpp` wraps them.

#![allow(missing_docs, reason = "the header has them")]

mod caller;
mod cluster;
mod consumer;
mod error;
mod handle;
mod log;
mod publisher;
mod rows;
mod service;
mod subscriber;
mod table;
mod time;
mod transaction;
mod types;
