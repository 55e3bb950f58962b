//! The publishers of all requests. They stay open, because opening one takes as long as publishing an event.
//!
//! One publisher can't serve all requests: each producer has its own sequences, and a refused event ends its publisher. So there are:
//!
//! - A pool with a publisher for each named producer. One request at a time leases it.
//! - Two shared publishers for single events without a producer: one for delayed events, and one for the others.
//! - A short-lived publisher for an event that a node may refuse, until the cluster has accepted an event of that kind.
//!
//! A publisher that has ended is dropped, and the next attempt opens a new one.
//!
//! Opening a named producer changes the cluster too: it ends any other publisher with that name.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tercet_client::{Ack, Cluster, Error, ErrorKind, Event, Publisher, SharedPublisher, Timing};
use tercet_core::base::limits::ABANDONED_AFTER_NS;
use tercet_core::base::text::shown;
use tercet_core::entry::ID_ATTRIBUTE;
use tercet_ops::pool::{Lease, Pool};

use super::error::WebError;
use super::interrupt::Interrupt;
use super::source::Source;
use super::upload::Budgets;

/// The maximum number of producers that keep their publishers.
const NAMED_MAX: usize = 64;
/// How long a request waits for an earlier one with the same publisher.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of remembered kinds of events. At this limit, the set is cleared.
const ACCEPTED_MAX: usize = 10_000;

/// Holds a publisher that parallel requests share.
#[derive(Default)]
struct SharedSlot {
    /// The number of earlier publishers. With it, a late failure doesn't remove a newer publisher.
    generation: u64,
    publisher: Option<SharedPublisher>,
}

/// The publisher that a request has got from a [`SharedSlot`].
struct SharedHandle {
    generation: u64,
    publisher: SharedPublisher,
}

/// The properties of an event for which a node can refuse it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct EventKind {
    topic: String,
    has_id: bool,
}

pub struct Publishers {
    pub cluster: Cluster,
    /// Set when the server stops. It ends the requests that publish lines.
    pub interrupt: Interrupt,
    /// Limits the memory for the bodies of all requests.
    pub budget: Arc<Budgets>,
    /// The publisher of each named producer.
    named: Pool<String, NamedPublisher>,
    /// For single events without a producer.
    shared: Mutex<SharedSlot>,
    /// Delayed events have their own publisher, because they wait while the tables are full.
    shared_delayed: Mutex<SharedSlot>,
    /// The kinds of events that the cluster has accepted from this client.
    accepted: Mutex<BTreeSet<EventKind>>,
}

pub struct NamedPublisher {
    pub publisher: Publisher,
    /// The first sequence that the cluster lacks.
    pub next: u64,
}

impl NamedPublisher {
    pub fn open(cluster: &Cluster, name: &str) -> Result<Self, Error> {
        let publisher = cluster.publisher(name)?;
        Ok(Self { next: publisher.next_sequence(), publisher })
    }

    /// Closes the publisher without waiting. The next request opens the producer again, and gets its next sequence.
    pub fn abandon(self) {
        self.publisher.abandon();
    }
}

impl Publishers {
    pub fn new(cluster: Cluster, interrupt: Interrupt) -> Self {
        Self {
            named: Pool::new(&cluster, NAMED_MAX),
            cluster,
            interrupt,
            budget: Arc::default(),
            shared: Mutex::default(),
            shared_delayed: Mutex::default(),
            accepted: Mutex::default(),
        }
    }

    /// Reserves a producer for this request, because two publishers of one producer would end each other. The lease has the publisher that
    /// an earlier request has left in it, if any.
    pub fn lease(&self, name: &str) -> Result<Lease<'_, String, NamedPublisher>, WebError> {
        self.named.lease(name.to_owned(), BUSY_TIMEOUT).ok_or_else(|| {
            let text = format!("another request of producer '{}' is not finished", shown(name));
            WebError::unavailable(text)
        })
    }

    /// Publishes one event under the name of its producer. The cluster stores it once, however often the request comes.
    pub fn publish_named(
        &self,
        source: &Source,
        event: Event<'_>,
        timing: Timing<'_>,
    ) -> Result<Ack, WebError> {
        let mut lease = self.lease(&source.name)?;
        let slot = &mut lease.client;
        // A publisher from an earlier request can be outdated. Then the loop runs a second time, with a new publisher.
        loop {
            let is_new = slot.is_none();
            let mut named = match slot.take() {
                Some(named) => named,
                None => NamedPublisher::open(&self.cluster, &source.name)?,
            };
            // Only a new publisher proves a gap, because another program may have used the sequences meanwhile. And only a new publisher
            // has the checksums that verify a repetition.
            if source.sequence != named.next && !is_new {
                named.abandon();
                continue;
            }
            if source.sequence > named.next {
                let error = source.explain_gap(named.next);
                *slot = Some(named);
                return Err(error);
            }

            named.publisher.set_next_sequence(source.sequence);
            let published = named.publisher.publish_timed(event, timing);
            // The publisher stays in the pool, where it should not keep the buffers of a large event.
            named.publisher.free_memory();
            match published {
                Ok(_) | Err(Error::IdReused { .. } | Error::SequenceReused { .. }) => {
                    named.next = named.next.max(source.sequence + 1);
                    *slot = Some(named);
                    return published.map_err(|error| source.explain(error));
                }
                Err(error) if is_refused_here(&error) => {
                    *slot = Some(named);
                    return Err(error.into());
                }
                // A retry is safe, because the cluster stores each sequence only once.
                Err(error) if !is_new && has_ended(&error) => named.abandon(),
                Err(error) => {
                    let error = explain(&named.publisher, error);
                    named.abandon();
                    return Err(error);
                }
            }
        }
    }

    /// Publishes one event without a producer. Parallel requests share packets.
    pub fn publish(&self, event: Event<'_>, timing: Timing<'_>) -> Result<Ack, WebError> {
        let shared = if matches!(timing, Timing::Now) { &self.shared } else { &self.shared_delayed };
        // Only a client with a certificate has limited permissions.
        let may_be_refused = self.cluster.certificate_name.is_some() || has_id(&event);
        if may_be_refused && !self.accepted.lock().contains(&kind_of(&event)) {
            return self.publish_first(event, timing);
        }
        loop {
            let SharedHandle { generation, publisher } = self.open_shared(shared)?;
            let started = Instant::now();
            let error = match publisher.publish_timed(event, timing) {
                Ok(ack) => return Ok(ack),
                Err(error) => error,
            };

            // An event that waits for space in the table of ids would hold up the events of all other topics.
            let is_blocked = matches!(reason(&error), Error::IdsFull { .. });
            let is_usable = is_refused_here(&error)
                || matches!(error, Error::IdReused { .. })
                || (is_temporary(&error) && !is_blocked);
            if !is_usable {
                // The permission may be revoked. Then each further event of this kind would end the shared publisher again.
                self.accepted.lock().remove(&kind_of(&event));
                let mut shared = shared.lock();
                if shared.generation == generation {
                    *shared = SharedSlot { generation: generation + 1, publisher: None };
                }
            }

            if !is_safe_to_repeat(&error, started) {
                return Err(to_web_error(error));
            }
        }
    }

    fn open_shared(&self, shared: &Mutex<SharedSlot>) -> Result<SharedHandle, WebError> {
        // The lock is held while the publisher opens. Without a leader and this timeout, each request would wait for all earlier attempts.
        let mut shared = shared
            .try_lock_for(BUSY_TIMEOUT)
            .ok_or_else(|| WebError::unavailable("no leader has answered in time; check the cluster"))?;
        let publisher = match &shared.publisher {
            Some(publisher) => publisher.clone(),
            None => shared.publisher.insert(self.cluster.anonymous_publisher()?.into_shared()).clone(),
        };
        Ok(SharedHandle { generation: shared.generation, publisher })
    }

    /// A node that refuses a topic or an id ends the publisher. So the first event of each kind gets a publisher of its own.
    fn publish_first(&self, event: Event<'_>, timing: Timing<'_>) -> Result<Ack, WebError> {
        let mut publisher = self.cluster.anonymous_publisher()?;
        let published = publisher.publish_timed(event, timing).map_err(|error| explain(&publisher, error));
        publisher.abandon();
        if published.is_ok() {
            let mut accepted = self.accepted.lock();
            if accepted.len() >= ACCEPTED_MAX {
                accepted.clear();
            }
            accepted.insert(kind_of(&event));
        }
        published
    }
}

/// Whether a new anonymous publisher can send the event again, after this error of a call that has begun at `started`.
///
/// The cluster deletes an anonymous producer only after it was idle for `ABANDONED_AFTER_NS`. Storing the event would have restarted that
/// time. So after a shorter call the event isn't stored.
pub fn is_safe_to_repeat(error: &Error, started: Instant) -> bool {
    let is_short = started.elapsed() < Duration::from_nanos(ABANDONED_AFTER_NS / 2);
    is_short && matches!(reason(error), Error::IdentityExpired { .. })
}

fn has_id(event: &Event<'_>) -> bool {
    event.id.is_some() || event.attributes.iter().any(|(name, _)| *name == ID_ATTRIBUTE)
}

fn kind_of(event: &Event<'_>) -> EventKind {
    EventKind { topic: event.topic.to_owned(), has_id: has_id(event) }
}

/// Whether the client library has refused the event before sending it. The publisher is still usable then.
fn is_refused_here(error: &Error) -> bool {
    matches!(error, Error::EventTooLarge { .. } | Error::BadName(_))
}

/// The cause of a missing acknowledgement, or else the error itself.
fn reason(error: &Error) -> &Error {
    if let Error::NotAcknowledged { reason, .. } = error { reason } else { error }
}

fn is_temporary(error: &Error) -> bool {
    reason(error).is_temporary()
}

/// Whether the cluster or another program has ended this publisher.
fn has_ended(error: &Error) -> bool {
    reason(error).kind() == ErrorKind::PublisherEnded
}

/// If a node has refused the publisher before it wrote anything, the event is certainly not stored. The client then gets only the refusal.
fn explain(publisher: &Publisher, error: Error) -> WebError {
    match error {
        Error::NotAcknowledged { reason, .. } if publisher.has_written_nothing() => (*reason).into(),
        error => to_web_error(error),
    }
}

/// Replaces the library's advice for an unacknowledged event, which only helps a program that has the publisher.
fn to_web_error(error: Error) -> WebError {
    match error {
        Error::NotAcknowledged { reason, .. } => WebError::unconfirmed(&reason),
        error => error.into(),
    }
}
