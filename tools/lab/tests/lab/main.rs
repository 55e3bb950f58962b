//! Tests without other processes: the simulator, single agents, the log, the Raft core, the pages about the protocols,
//! and the parts of the lab itself.

#![allow(clippy::unwrap_used)]

mod agents;
mod docs;
mod file_formats_docs;
mod golden;
mod harness;
mod log;
mod message_samples;
mod model;
mod network_protocol_docs;
mod pitfalls_sim;
mod protocol_docs;
mod sim;
mod sim_clock;
mod tools;
