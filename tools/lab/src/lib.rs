//! The tools that test Tercet: a simulator, a model checker, and fault injection in real clusters.

#![allow(missing_docs)]

pub mod bugs;
pub mod chaos;
pub mod failover;
pub mod harness;
pub mod model;
pub mod monitor;
pub mod operations;
pub mod powercut;
pub mod services;
pub mod sim;
pub mod yardstick;
