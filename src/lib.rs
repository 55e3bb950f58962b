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
//! All types are `Send`, and no call needs an async runtime. What you `send` leaves by itself. Publishers, consumers and locks
//! can each have a thread. A forked child must open its own clients. With `default-features = false` the crate is only this
//! client. The feature `node` adds [nodes in your own process](Node), and `cli` the command `tercet`.

pub use tercet_client::{
    Ack, Batch, Caller, Change, Client, Cluster, Committed, Consumer, ConsumerStatus, Due, DueTime, Error,
    ErrorKind, Event, Lock, Member, MemberStep, Members, NodeStatus, Outputs, PeerStatus, Position, Producer,
    Publisher, ReadFrom, Readable, Reject, Reply, Reset, ResetTo, Row, Service, ServiceClient, SharedCaller,
    SharedPublisher, StandbyProgress, StartAt, StoredEvent, Subscriber, Table, TableStatus, Timer, Timers,
    Timing, TopicStatus, Transaction, Transactions, Waker, Watcher, WorkerStatus, WriteState, arm, serve,
    serve_version, wait,
};
// For the clients in other languages.
#[doc(hidden)]
pub use tercet_client::{
    Host as ServiceHost, LogEnd, Outcome as ServiceOutcome, Read, Reading, Task as ServiceTask, Until, Write,
    wait_for_clients,
};
pub use tercet_core::base::ids::{ClusterId, Incarnation};
pub use tercet_core::entry::Durability;
pub use tercet_core::protocol::client::NodeRole;
pub use tercet_core::protocol::parse::ParseError;
#[cfg(feature = "node")]
pub use tercet_node::config::{Settings, SettingsBuilder};
#[cfg(feature = "node")]
pub use tercet_node::lifecycle::{Node, NodeBuilder, NodeError};
#[cfg(feature = "node")]
pub use tercet_node::service::{
    Difference, ReplayError, ReplaySource, ServiceOutput, ServiceReply, ServiceTest,
};

#[cfg(feature = "cli")]
#[doc(hidden)]
pub use tercet_cli::run as run_command_line;

// The modules are not part of the API. Only the project's own tests and tools see them.
#[cfg(feature = "internals")]
pub use {
    tercet_cli as cli, tercet_client as client,
    tercet_core::{base, entry, metrics, net},
    tercet_gateway::kafka,
    tercet_node::{
        agent, archive, backup, config, host, lifecycle, log, raft, service, settings, stream, tables,
    },
    tercet_ops as ops,
};

/// The messages of clients and of nodes.
#[cfg(feature = "internals")]
pub mod protocol {
    pub use tercet_core::protocol::{archive, child, client, erased, frame};
    pub use tercet_node::protocol::peer;
}
