//! Tercet is a durable event log, replicated with Raft. Clients publish events to a cluster of nodes and read them back in order.
//!
//! * [`Cluster`] is where everything starts: it opens publishers and subscribers, and administers the nodes.
//! * A [`Publisher`] writes each event exactly once, also if a node fails meanwhile. A [`SharedPublisher`] does so for several
//!   threads.
//! * A [`Caller`] publishes requests, and gets the replies of the service that runs in the nodes.
//! * A [`Subscriber`] reads events from any offset, and waits for new ones.
//! * A [`Consumer`] is a subscriber that continues where it stopped, and can publish its results exactly once.
//! * A [`Table`] is a key-value store with compare-and-set.
//! * [`wait`] lets one thread serve several of them, and [`arm`] adds them to any event loop.
#![cfg_attr(
    feature = "node",
    doc = "* A [`Node`] runs in your own process. Usually you start nodes with the command `tercet node`.\n\
           * A [`Service`] is your state machine in every node. A [`ServiceClient`] asks it, and a [`ServiceTest`] tests it."
)]
//!
//! ```no_run
//! use std::time::Duration;
//! use tercet::{Cluster, Event, StartAt};
//!
//! // The client finds the leader, and follows it to another node.
//! let cluster = Cluster::new("10.0.0.1:9001,10.0.0.2:9001,10.0.0.3:9001")?;
//!
//! // Open a publisher once, and keep it. For several threads, add `.into_shared()`.
//! let mut publisher = cluster.publisher("billing")?;
//!
//! // One event: returns when a majority of the nodes has it on disk.
//! publisher.publish(Event::new("invoices.paid", "42"))?;
//!
//! // Many events: much faster, because no event waits for the one before it.
//! for id in 0..1000 {
//!     publisher.send(Event::new("invoices.paid", &id.to_string()))?;
//! }
//! publisher.flush()?;
//!
//! // Read them, and wait up to a second for new ones.
//! let mut subscriber = cluster.subscribe(StartAt::Earliest, "invoices.*")?;
//! while let Some(event) = subscriber.next(Duration::from_secs(1))? {
//!     println!("{}: {} bytes", event.offset, event.body.len());
//! }
//! # Ok::<(), tercet::Error>(())
//! ```
//!
//! All types are `Send`, and no call needs an async runtime. What you `send` leaves by itself; only a publisher with such events has
//! a thread. A forked child must open its own clients. With `default-features = false` the crate is only this
//! client. The feature `node` adds [nodes in your own process](Node), and `cli` the command `tercet`.

// The modules are not part of the API. Only the feature `internals` makes them visible, to the project's own tests and tools.
// These also use functions that the library doesn't need, hence `dead_code`. They stand in one inline module, so that the
// attributes apply to all. `tests/basics/layers.rs` checks which module may import which.
#[cfg_attr(not(feature = "internals"), allow(dead_code, unused_imports))]
#[cfg_attr(feature = "internals", allow(missing_docs))]
#[path = ""]
mod modules {
    #[cfg(feature = "node")]
    pub mod agent;
    #[cfg(feature = "node")]
    pub mod archive;
    #[cfg(feature = "node")]
    pub mod backup;
    pub mod base;
    #[cfg(feature = "cli")]
    pub mod cli;
    pub mod client;
    #[cfg(feature = "node")]
    pub mod config;
    pub mod entry;
    #[cfg(feature = "cli")]
    pub mod host;
    #[cfg(feature = "node")]
    pub mod http;
    #[cfg(feature = "cli")]
    pub mod kafka;
    #[cfg(feature = "node")]
    pub mod log;
    #[cfg(feature = "node")]
    pub mod metrics;
    pub mod net;
    #[cfg(feature = "node")]
    pub mod node;
    #[cfg(feature = "cli")]
    pub mod ops;
    pub mod protocol;
    #[cfg(feature = "node")]
    pub mod raft;
    #[cfg(feature = "node")]
    pub mod runtime;
    #[cfg(feature = "cli")]
    pub mod s3;
    #[cfg(feature = "node")]
    pub mod service;
    #[cfg(feature = "node")]
    pub mod stream;
    #[cfg(feature = "node")]
    pub mod tables;
    #[cfg(feature = "cli")]
    pub mod web;
}

#[cfg(feature = "internals")]
pub use modules::*;
#[cfg(not(feature = "internals"))]
#[allow(clippy::wildcard_imports)]
use modules::*;

pub use base::ids::{ClusterId, Incarnation};
// For the clients in other languages.
pub use client::{
    Ack, Batch, Caller, Change, Client, Cluster, Committed, Consumer, ConsumerStatus, Due, DueTime, Error,
    ErrorKind, Event, Lock, Member, MemberStep, Members, NodeStatus, Outputs, PeerStatus, Position, Producer,
    Publisher, Readable, Reject, Reply, Row, ServiceClient, SharedCaller, SharedPublisher, StandbyProgress,
    StartAt, StoredEvent, Subscriber, Table, TableStatus, Timer, Timers, Timing, TopicStatus, Transaction,
    Transactions, Waker, Watcher, WorkerStatus, arm, wait,
};
#[doc(hidden)]
pub use client::{LogEnd, Read, ReadFrom, Reading, Reset, ResetTo, Until, Write, wait_for_clients};
#[cfg(feature = "node")]
pub use config::{Settings, SettingsBuilder};
pub use entry::Durability;
#[cfg(feature = "node")]
pub use node::{Node, NodeBuilder, NodeError};
pub use protocol::client::NodeRole;
#[cfg(feature = "node")]
pub use service::{
    Difference, ReplayError, ReplaySource, Service, ServiceOutput, ServiceReply, ServiceTest, WriteState,
};

#[cfg(feature = "cli")]
#[doc(hidden)]
pub use cli::run as run_command_line;

#[cfg(test)]
#[path = "../tests/seeded/mod.rs"]
mod seeded;
