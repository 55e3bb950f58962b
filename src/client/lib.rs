//! The client library. Programs use it through the crate `tercet`. It uses only `tercet-core`.
//!
//! ```text
//!   Cluster ─▶ Publisher:  publisher/core (its requests) ── publisher/outbox (unacknowledged events)
//!           ─▶ Caller: a Publisher whose acknowledgements are the replies of a service
//!           ─▶ Subscriber: subscriber/feed (position, verification)
//!           ─▶ Consumer: Subscribers, and requests that store its positions and outputs
//!                Publishers and consumers each have a queue: order, failover and timeouts of their requests.
//!           ─▶ ServiceClient: queries, at any node
//!           ─▶ Table: reads through admin, and writes through a Publisher
//!           ─▶ admin: single requests, such as those for members, consumers, topics and times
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

mod admin;
mod cluster;
mod consumer;
mod due_time;
mod end;
mod error;
mod exit;
mod gateway;
mod links;
mod machine;
mod producer_name;
mod publisher;
mod read;
mod requests;
mod service;
mod subscriber;
#[doc(hidden)]
pub mod system;
mod table;
mod wait;

pub use self::admin::archive::ArchiveState;
#[doc(hidden)]
pub use self::admin::backup::LogSource;
pub use self::admin::consumers::{ConsumerStatus, WorkerStatus};
#[doc(hidden)]
pub use self::admin::latency::{Latency, STAGES, SlowEvent};
pub use self::admin::members::{Member, MemberStep, Members, Producer};
pub use self::admin::status::{NodeStatus, PeerStatus, StandbyProgress};
pub use self::admin::topics::TopicStatus;
#[doc(hidden)]
pub use self::admin::write_times::WindowEnd;
pub use self::cluster::Cluster;
#[doc(hidden)]
pub use self::cluster::parse_cluster_id;
#[doc(hidden)]
pub use self::consumer::ERROR_BYTES_MAX;
pub use self::consumer::{Batch, Consumer, Outputs, Reject};
pub use self::due_time::{Due, DueTime, Timing};
#[doc(hidden)]
pub use self::due_time::{check_timer_name, later_table};
#[doc(hidden)]
pub use self::end::End;
pub use self::error::Error;
pub use self::error::kind::ErrorKind;
#[doc(hidden)]
pub use self::error::texts::{describe_reused_id, describe_reused_sequences};
#[doc(hidden)]
pub use self::error::warn::take_filter_warning;
#[doc(hidden)]
pub use self::exit::take_unacknowledged;
pub use self::exit::wait_for_clients;
#[doc(hidden)]
pub use self::gateway::counter::{CountedPart, TopicCounter};
#[doc(hidden)]
pub use self::gateway::position_store::{OpenedConsumer, PositionChange, PositionStore};
pub use self::links::Waker;
#[doc(hidden)]
pub use self::machine::{AppliedOutputs, Applier, Host, Outcome, Task};
pub use self::machine::{Service, WriteState, serve, serve_version};
pub use self::publisher::{Ack, Caller, Committed, Event, Publisher, Reply, SharedCaller, SharedPublisher};
#[doc(hidden)]
pub use self::read::explain_start_beyond_end;
pub use self::read::{LogEnd, Read, ReadFrom, Reading, Reset, ResetTo, Until};
pub use self::service::ServiceClient;
#[doc(hidden)]
pub use self::service::check_service_name;
pub use self::subscriber::position::Position;
pub use self::subscriber::{StartAt, StoredEvent, Subscriber};
pub use self::table::{
    Change, Lock, Row, Table, TableStatus, Timer, Timers, Transaction, Transactions, Watcher, Write,
};
#[doc(hidden)]
pub use self::table::{RowPage, check_table_name};
pub use self::wait::{Client, Readable, arm, wait};
#[doc(hidden)]
pub use tercet_core::protocol::archive::{ArchiveChange, ArchiveReport};
#[doc(hidden)]
pub use tercet_core::protocol::client::{IdsChange, IdsReply};

#[cfg(test)]
mod tests;
