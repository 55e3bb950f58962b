//! Deterministic simulation: complete nodes on one thread over a simulated network, disk and clock.
//!
//! ```text
//! seed, Profile ─▶ Plan ─▶ Cluster: nodes (real agents) · SimNet · SimDisk · SimClock · clients ─▶ Report { trace_hash, … }
//!                             ▲ Adversary                       └─▶ Invariants
//! ```
//!
//! Equal seeds give equal traces, so a seed replays its violation. Code here must not read the system's time or
//! randomness, or depend on the order of a hash map.

mod adjustments;
mod archive;
mod archive_scenarios;
mod balancer;
pub mod cluster;
pub mod command;
mod convergence;
mod copies;
pub mod coverage;
pub mod disk;
mod erased;
pub mod faults;
mod inode;
pub mod invariants;
mod names;
pub mod net;
pub mod node;
pub mod plan;
mod profile;
pub mod profiles;
pub mod program;
mod protocol;
pub mod report;
mod restore;
mod round_trips;
mod run;
pub mod scenarios;
mod service_scenarios;
mod services;
mod standby;
mod table_scenarios;
mod topic_scenarios;
mod totals;
pub mod workers;
pub mod workload;

pub use report::{Report, Violation};
pub use run::{Options, run};
