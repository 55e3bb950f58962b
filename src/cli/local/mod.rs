//! Nodes, files and load on this machine: for `dev`, `demo`, `bench`, `doctor` and the lab.

pub(crate) mod ack_gaps;
pub(crate) mod certs;
pub(crate) mod cluster;
pub mod comparison;
pub mod cores;
pub mod echo;
pub(crate) mod machine;
pub mod node_process;
pub mod ports;
pub mod processes;
pub(crate) mod verify;
