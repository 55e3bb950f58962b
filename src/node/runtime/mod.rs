//! Runs the agents of a node on threads.
//!
//! Agents create no threads of their own, so the simulator can run the same agents. `placement` plans the threads, `topology`
//! creates them, and `runner` is the loop of each thread.

mod clock;
mod heap;
mod idle;
mod placement;
mod process;
mod runner;
mod service;
mod shared;
mod syncs;
mod takeover;
mod topology;

pub use clock::OsClock;
pub use process::{plan_process, start_process};
pub use service::{ServiceThread, remove_old_snapshots};
pub use topology::{Listeners, NodeParts, NodeThreads, RepairParts, StartError};
