//! This machine, for benchmarks and tests: its cores and ports, the processes of nodes, and what is measured of them.

pub mod ack_gaps;
pub mod comparison;
pub mod cores;
pub mod echo;
pub mod machine;
pub mod node_process;
pub mod ports;
pub mod processes;
