//! Tests without other processes: the simulator, single agents, the log, the Raft core, and the pages about the protocols.

#![allow(clippy::unwrap_used)]

mod agents;
mod docs;
mod file_formats_docs;
mod golden;
mod log;
mod message_samples;
mod model;
mod network_protocol_docs;
mod pitfalls_sim;
mod protocol_docs;
mod sim;
