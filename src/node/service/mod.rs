//! A program's state machine in a node. It connects the node with the types of the client library.
//!
//! This file has the public trait [`Service`], and an adapter that turns its errors into dead letters. `agent/service` runs the
//! adapter in a node, and `test` in the tests of a user.
//!
//! The agents may not import the client library, so they run a state machine over bytes. The adapter converts events and outputs, skips
//! the rows of timers, and changes only the program's service. A *dead letter* is an output that reports a failed event and its error.

mod test;

pub use self::test::{
    Difference, ReplayError, ReplaySource, ServiceOutput, ServiceReply, ServiceTest,
    replay_from_each_snapshot,
};

use std::error::Error;
use std::io::{self, Read, Write};
use std::sync::Arc;

use tercet_client::{ERROR_BYTES_MAX, Outputs, StoredEvent, check_service_name};
use tercet_core::base::ids::Sequence;
use tercet_core::base::service::ServiceKind;
use tercet_core::entry::{ERASURES_TOPIC, EventView, RETRIES_PREFIX, Retry};
use tercet_core::protocol::client::{ReplyKind, ReplyView};

use crate::agent::service::{AppliedOutputs, Input, Machine, ServicePlan, StateMachine};
use crate::lifecycle::NodeBuilder;

/// Writes a copy of a [`Service`]'s state.
pub type WriteState = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// A state machine that runs in every node, over the same events. So every node has the same state, and answers
/// [queries](tercet_client::Cluster::service). Its outputs are written exactly once. [`ServiceTest`] tests it without a cluster.
///
/// One thread creates the service and makes all calls, except that of the closure from [`save`](Self::save).
///
/// ```no_run
/// use std::error::Error;
/// use std::io::{self, Read, Write};
/// use tercet::{Event, Node, Outputs, Service, Settings, StoredEvent};
///
/// #[derive(Default)]
/// struct Visits(u64);
///
/// impl Service for Visits {
///     fn apply(&mut self, event: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn Error>> {
///         if event.topic == "visits" {
///             self.0 += 1;
///             outputs.send(Event::new("tickets", &self.0.to_string()))?;
///         }
///         Ok(())
///     }
///
///     fn query(&self, _request: &[u8]) -> Vec<u8> {
///         self.0.to_string().into_bytes()
///     }
///
///     fn save(&self) -> Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send> {
///         let count = self.0;
///         Box::new(move |out| write!(out, "{count}"))
///     }
///
///     fn load(&mut self, state: &mut dyn Read) -> Result<(), Box<dyn Error>> {
///         self.0 = io::read_to_string(state)?.parse()?;
///         Ok(())
///     }
/// }
///
/// let node = Node::builder(Settings::from_file("node.toml")?).service("visits", Visits::default).start()?;
/// # Ok::<(), tercet::NodeError>(())
/// ```
pub trait Service {
    /// Handles the next event. It gets the events of all topics, except the service's own outputs and internal events, such as timers.
    ///
    /// It must do the same on every node: no clock, no random numbers, no files, no iteration over a `HashMap`. For the time, use
    /// [`StoredEvent::written_unix_ns`]. After a panic, the service stops at this event, and the node continues.
    ///
    /// # Errors
    /// The event becomes a dead letter instead of its outputs, and the next one follows. Changes of the state stay, so check the
    /// event first. The text of the error must be the same on every node. A caller gets it in place of the [reply](Outputs::reply).
    fn apply(&mut self, event: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn Error>>;

    /// Answers a client. Events wait meanwhile. The request and the answer have at most 1 MiB each.
    fn query(&self, request: &[u8]) -> Vec<u8>;

    /// A checksum of the state: equal states must give equal values, on every node and in every build. Events wait meanwhile.
    ///
    /// The nodes compare their states by it, and otherwise by the bytes of [`save`](Self::save). A state in a `HashMap` needs it, because
    /// its bytes differ on each node.
    fn hash(&self) -> Option<u64> {
        None
    }

    /// Copies the state. Events wait meanwhile. The closure writes the copy, on another thread.
    fn save(&self) -> WriteState;

    /// Reads what the closure of [`save`](Self::save) has written, perhaps on another node. It is called on a new service.
    ///
    /// # Errors
    /// The service stops on this node.
    fn load(&mut self, state: &mut dyn Read) -> Result<(), Box<dyn Error>>;
}

impl NodeBuilder {
    /// Runs a [`Service`] in this node. Use the same name and the same program on all nodes. The name has 1 to 243 bytes without
    /// spaces, control characters and `*`, and no publisher or consumer may have it.
    ///
    /// `create` returns the service before its first event. The node calls it again when the service must begin with a saved state,
    /// for example after a repair of the log. The earlier service is dropped before.
    #[must_use]
    pub fn service<S: Service + 'static>(
        self,
        name: &str,
        create: impl Fn() -> S + Send + Sync + 'static,
    ) -> Self {
        let checked = check_service_name(name).map_err(|error| error.to_string());
        self.with_service(checked.map(|()| plan_service(name, create)))
    }
}

/// The service as the node runs it.
pub fn plan_service<S: Service + 'static>(
    name: &str,
    create: impl Fn() -> S + Send + Sync + 'static,
) -> ServicePlan {
    let own = Arc::<str>::from(name);
    let create = move || Machine::Program(Box::new(Adapter::new(Arc::clone(&own), create())));
    ServicePlan {
        kind: ServiceKind::Program,
        name: name.to_owned(),
        version: String::new(),
        create: Arc::new(create),
    }
}

struct Adapter<S> {
    name: Arc<str>,
    service: S,
    /// The events have the limits of cluster version 10.
    is_extended: bool,
    /// The reply to the last event, or the text of its error.
    reply: Vec<u8>,
    reply_kind: ReplyKind,
}

/// The event as a service sees it.
fn to_stored<'a>(event: &EventView<'a>, producer: &'a str, place: Place) -> StoredEvent<'a> {
    StoredEvent::from_view(event, producer, place.offset, place.index, place.written_unix_ns)
}

/// Where and when an event was written.
#[derive(Clone, Copy)]
struct Place {
    offset: u64,
    index: u64,
    written_unix_ns: u64,
}

impl<S: Service> Adapter<S> {
    const fn new(name: Arc<str>, service: S) -> Self {
        Self { name, service, is_extended: true, reply: Vec::new(), reply_kind: ReplyKind::Replied }
    }

    fn apply_event(&mut self, event: StoredEvent<'_>, next_output: Sequence) -> AppliedOutputs {
        let mut outputs = Outputs::of_service(&self.name, &event, next_output, self.is_extended);
        self.reply.clear();
        self.reply_kind = ReplyKind::Replied;
        outputs.swap_reply(&mut self.reply);
        // `check` returns the first error of `Outputs::send`, which the program may have ignored.
        let applied = self.service.apply(event, &mut outputs).and_then(|()| Ok(outputs.check()?));
        outputs.swap_reply(&mut self.reply);
        if let Err(error) = applied {
            let text = error.to_string();
            outputs = Outputs::of_service(&self.name, &event, next_output, self.is_extended);
            let sent = outputs.send_dead_letter(&self.name, &event, &text);
            sent.expect("an event fits into a dead letter without its attributes");
            self.reply = text[..text.floor_char_boundary(ERROR_BYTES_MAX)].into();
            self.reply_kind = ReplyKind::Rejected;
        }
        let (count, bytes) = outputs.into_encoded();
        AppliedOutputs { count, bytes }
    }
}

impl<S: Service> StateMachine for Adapter<S> {
    fn apply(&mut self, input: &Input<'_>, next_output: Sequence) -> AppliedOutputs {
        let Input { entry, offset, producer, ref event, is_replayed, is_extended } = *input;
        self.is_extended = is_extended;
        // An older retry was for an earlier service with this name. This one has got the original.
        let is_for_another = Retry::find(producer, event.attributes)
            .is_some_and(|retry| retry.consumer != &*self.name || is_replayed);
        let is_internal =
            event.is_timer_row() || event.topic.starts_with(RETRIES_PREFIX) || event.topic == ERASURES_TOPIC;
        if is_internal || is_for_another {
            self.reply = b"a service doesn't get the events of this topic".into();
            self.reply_kind = ReplyKind::Rejected;
            return AppliedOutputs::default();
        }
        let place =
            Place { offset: offset.0, index: entry.index.0, written_unix_ns: entry.timestamp_unix_ns };
        self.apply_event(to_stored(event, producer, place), next_output)
    }

    fn reply(&self) -> ReplyView<'_> {
        ReplyView { kind: self.reply_kind, body: &self.reply }
    }

    fn hash(&self) -> Option<u64> {
        self.service.hash()
    }

    fn query(&self, request: &[u8]) -> Vec<u8> {
        self.service.query(request)
    }

    fn save(&self) -> WriteState {
        self.service.save()
    }

    fn load(&mut self, state: &mut dyn Read) -> Result<(), String> {
        self.service.load(state).map_err(|error| error.to_string())
    }
}
