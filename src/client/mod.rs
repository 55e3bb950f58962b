//! The client library. Its public items are at the crate's root.
//!
//! ```text
//!   Cluster ─▶ Publisher:  publisher/core (its requests) ── publisher/outbox (unacknowledged events)
//!           ─▶ Subscriber: subscriber/feed (position, verification)
//!           ─▶ Consumer: Subscribers, and requests that store its positions and outputs
//!                Publishers and consumers each have a queue: order, failover and timeouts of their requests.
//!           ─▶ ServiceClient: queries, at any node
//!           ─▶ admin (requests to the leader): query, transfer, members, times, topics, latency
//!                          │
//!                          ▼
//!                        links: one poll, a connection to each node, handshakes, reconnects, timeouts
//!                          │
//!                          ▼
//!                        system: sockets, clock and random numbers, of the machine or of the simulator
//! ```
//!
//! Everything happens inside of the caller's calls, except that publishers and consumers have a thread (`background`) for the time
//! between calls.

mod addresses;
mod admin;
#[cfg(feature = "cli")]
mod backup;
mod check;
mod cluster;
mod consumer;
mod consumers;
#[cfg(feature = "cli")]
mod counter;
mod error;
mod error_kind;
mod filter;
#[cfg(feature = "cli")]
mod latency;
mod leader;
mod leader_link;
mod links;
mod members;
mod notice;
mod owners;
mod parse;
#[cfg(feature = "cli")]
mod pool;
mod position;
#[cfg(feature = "cli")]
mod position_store;
mod process;
mod publisher;
mod query;
mod question;
mod queue;
mod service;
mod standby;
mod subscriber;
pub mod system;
mod table;
mod times;
mod topics;
mod transfer;
mod wait;
mod warn;

#[cfg(feature = "cli")]
pub(crate) use self::backup::LogSource;
pub use self::cluster::Cluster;
pub use self::consumer::{Batch, Consumer, Outputs, Reject};
pub use self::consumers::{ConsumerStatus, WorkerStatus};
#[cfg(feature = "cli")]
pub(crate) use self::counter::{CountedPart, TopicCounter};
pub use self::error::Error;
pub use self::error_kind::ErrorKind;
#[cfg(feature = "cli")]
pub(crate) use self::latency::{Latency, STAGES, SlowEvent};
pub use self::links::Waker;
pub use self::members::{Member, MemberStep, Members, Producer};
#[cfg(feature = "cli")]
pub(crate) use self::pool::{Lease, Permit, Pool};
pub use self::position::Position;
#[cfg(feature = "cli")]
pub(crate) use self::position_store::{OpenedConsumer, PositionChange, PositionStore};
pub use self::publisher::{Ack, Event, Publisher, SharedPublisher};
pub use self::query::{NodeStatus, PeerStatus};
pub use self::service::ServiceClient;
#[cfg(feature = "node")]
pub(crate) use self::service::check_service_name;
pub use self::subscriber::{StartAt, StoredEvent, Subscriber};
#[cfg(feature = "cli")]
pub(crate) use self::table::check_table_name;
pub use self::table::{Change, Row, Table, TableStatus, Watcher};
#[cfg(feature = "cli")]
pub(crate) use self::times::{EndTime, WindowEnd};
pub use self::topics::TopicStatus;
pub use self::wait::{Client, Readable, arm, wait};
#[cfg(feature = "cli")]
pub(crate) use self::warn::take_filter_warning;

#[cfg(test)]
mod tests;
