//! Real clusters under faults, for the tools and for integration tests.
//!
//! - [`cluster`]: starts, kills, freezes and inspects `tercet node` processes in a temporary directory
//! - [`network`]: cuts and delays between nodes and clients, made with [`proxy`]
//! - [`proxy`]: a TCP proxy that cuts, delays or refuses connections
//! - [`namespaces`]: a network namespace per node, whose link can go down
//! - [`load`]: an open-loop publisher that records its acknowledgements
//! - [`faulty_disk`]: a disk with slow syncs that can lose unsynced writes
//! - [`power`]: disks whose power can be cut (needs root)
//! - [`hogs`]: threads that keep the cores busy
//! - [`probe`]: measures the latency of the disk
//! - [`arguments`]: arguments that several tools have
//! - [`archive`]: keeps a topic, and waits until only the archives have its events
//! - [`check`]: reads all events back and compares them with the acknowledgements
//!
//! A node is killed when the *thread* that started it ends, so that no process is left behind. Start nodes from the
//! main thread, or from one that lives longer than the cluster.

pub mod archive;
pub mod arguments;
pub mod check;
pub mod cluster;
pub mod error;
pub mod faulty_disk;
pub mod hogs;
pub mod interrupt;
pub mod load;
pub mod namespaces;
pub mod network;
pub mod power;
pub mod probe;
pub mod proxy;
