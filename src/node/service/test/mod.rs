//! Tests a user's service without a cluster.
//!
//! A node takes its first snapshot after many megabytes of events, so a test with nodes rarely calls `save` and `load`. But a service
//! can't see elections or lost packets: it sees each failure as a start from a snapshot. So its test needs only restarts.
//!
//! This file runs the user's closure once, and records each event and query with its result. `log` gives the events their offsets and
//! times, and keeps the timers. `repeat` then repeats the record on new services, with and without restarts, and compares the results.
//!
//! A test can also begin where `replay` has left a service, after the events of a stored log.

mod describe;
mod log;
mod output;
mod repeat;
mod replay;
mod short;

pub use self::output::{ServiceOutput, ServiceReply};
pub use self::replay::{
    Difference, ReplayError, ReplaySource, Replayed, replay_from_each_snapshot, replay_machine,
};

use std::fmt;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;

use tercet_client::{AppliedOutputs, Error, Event, Service, StoredEvent, check_service_name};
use tercet_core::base::ids::Sequence;
use tercet_core::base::limits::QUERY_BYTES_MAX;
use tercet_core::entry::REPLY_ATTRIBUTE;
use tercet_core::protocol::child::Rules;
use tercet_core::protocol::client::{ReplyKind, ReplyView};

use self::log::{Log, LoggedEvent, Published};
use self::repeat::{Repetition, Step};
use self::replay::Continued;
use super::Adapter;

/// The maximum number of timers that are both set and fired at one instant.
const IMMEDIATE_TIMERS_MAX: u64 = 10_000;

/// Runs a [`Service`] in a test, without a cluster, and checks that it is deterministic and survives restarts.
///
/// ```no_run
/// # fn test<Shop: tercet::Service + Default>() {
/// use std::time::Duration;
/// use tercet::{Event, ServiceTest};
///
/// ServiceTest::run("shop", Shop::default, |shop| {
///     let outputs = shop.publish(Event::new("orders", "o17"));
///     assert_eq!(outputs[0].topic, "accepted");
///     let outputs = shop.advance(Duration::from_secs(30));
///     assert_eq!(outputs[0].topic, "expired");
///     assert_eq!(shop.query("o17"), b"expired");
/// });
/// # }
/// ```
///
/// The test finds only mistakes that reach an output, a reply, an answer, the `hash` or the saved bytes. So end it with queries for all parts of the state.
pub struct ServiceTest<S> {
    adapter: Adapter<S>,
    log: Log,
    next_output: Sequence,
    steps: Vec<Step>,
}

impl<S: Service> ServiceTest<S> {
    /// Calls `test` once, and returns its result. `name` and `create` are those of [`NodeBuilder::service`](crate::lifecycle::NodeBuilder::service).
    ///
    /// Then it repeats all events and queries on new services: unchanged, with fewer and more queries, and with a restart from a
    /// snapshot at each of them. With more than 1,000 events, it restarts at 1,000 evenly spaced ones, and likewise for queries. Only
    /// one service exists at a time.
    ///
    /// # Panics
    /// A repetition has another output, reply, answer or `hash`, or without `hash` other saved bytes. Or `save` or `load` fails, `load` leaves bytes unread, the service panics, or the
    /// name is not allowed.
    #[track_caller]
    pub fn run<T>(name: &str, create: impl Fn() -> S, test: impl FnOnce(&mut Self) -> T) -> T {
        if let Err(error) = check_service_name(name) {
            panic!("{error}");
        }
        let name = Arc::<str>::from(name);
        let create = || Adapter::new(Arc::clone(&name), create());
        let mut first =
            Self { adapter: create(), log: Log::new(), next_output: Sequence(1), steps: Vec::new() };
        let result = test(&mut first);
        let state = repeat::summarize(&first.adapter.service);
        first.steps.push(Step::End { last_offset: first.log.last_offset(), state });
        // `create` may empty a state that all instances share.
        drop(first.adapter);
        let repetition = Repetition { create: &create, steps: &first.steps };
        if let Err(failure) = repetition.check() {
            panic!("{failure}");
        }
        result
    }

    /// Applies the events of a stored log exactly as the nodes have, and compares the service's outputs with the log. Returns a test with
    /// the state, the time and the waiting timers after the range of offsets. That test repeats nothing, and knows no earlier event ids.
    ///
    /// It begins at the last snapshot before the range. Without a start, it begins as early as the log allows. Outputs that the log lacks
    /// at its end are no difference. Replies are not in the log, so they are not compared. The service gets erased events too, but no
    /// error shows them.
    ///
    /// ```no_run
    /// # fn test<Book: tercet::Service + Default>() -> Result<(), Box<dyn std::error::Error>> {
    /// use tercet::{Event, ServiceTest};
    ///
    /// let mut book = ServiceTest::replay("book", Book::default, "backup/", ..=5000)?;
    /// assert_eq!(book.call(Event::new("orders", "buy 5 at 101"))?.body, b"filled 5");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// An output differs, the log doesn't have the range or can't be read, `load` fails, or the service panics.
    pub fn replay<'a>(
        name: &str,
        create: impl FnOnce() -> S,
        source: impl Into<ReplaySource<'a>>,
        range: impl RangeBounds<u64>,
    ) -> Result<Self, ReplayError> {
        let mut adapter = Adapter::new(name.into(), create());
        let Continued { log, next_output } = replay::replay(name, &mut adapter, source.into(), &range)?;
        Ok(Self { adapter, log, next_output, steps: Vec::new() })
    }

    /// Applies an event of the producer `service-test`, and returns its outputs. After an error of `apply`, the only output is the dead
    /// letter. An event with a known id is not applied. No time passes, and no timer fires.
    ///
    /// # Panics
    /// A publisher would refuse the event.
    #[track_caller]
    pub fn publish(&mut self, event: Event<'_>) -> Vec<ServiceOutput> {
        match self.log.publish(event) {
            Ok(Published::New(events)) => self.apply_all(events),
            Ok(Published::Duplicate(_)) => Vec::new(),
            Err(error) => panic!("cannot publish the event: {error}"),
        }
    }

    /// [Publishes](Self::publish) the put of a row, such as a [lock](tercet_client::Table::lock) that a program has taken.
    #[track_caller]
    pub fn put(&mut self, table: &str, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Vec<ServiceOutput> {
        Event::with_row(table, key.as_ref(), Some(value.as_ref()), |event| self.publish(event))
    }

    /// [Publishes](Self::publish) the delete of a row.
    #[track_caller]
    pub fn delete(&mut self, table: &str, key: impl AsRef<[u8]>) -> Vec<ServiceOutput> {
        Event::with_row(table, key.as_ref(), None, |event| self.publish(event))
    }

    /// Like [`publish`](Self::publish), but returns the service's reply too. A request with a known id gets the first reply again.
    ///
    /// # Errors
    /// Those of a [`Caller`](tercet_client::Caller): the event is not valid, or `apply` has returned an error.
    pub fn call(&mut self, event: Event<'_>) -> Result<ServiceReply, Error> {
        let sequence = self.log.next_sequence();
        let mark = sequence.to_string();
        let attributes = [event.attributes, &[(REPLY_ATTRIBUTE, mark.as_bytes())]].concat();
        let mut reply = ServiceReply {
            body: Vec::new(),
            offset: self.log.last_offset() + 1,
            is_duplicate: false,
            outputs: Vec::new(),
        };
        match self.log.publish(event.with_attributes(&attributes))? {
            Published::New(events) => reply.outputs = self.apply_all(events),
            Published::Duplicate(offset) => reply = ServiceReply { offset, is_duplicate: true, ..reply },
        }
        let ReplyView { kind, body } = self.find_reply(reply.offset);
        match kind {
            ReplyKind::Replied => Ok(ServiceReply { body: body.to_vec(), ..reply }),
            ReplyKind::Rejected => {
                let text = String::from_utf8_lossy(body).into_owned();
                Err(Error::rejected(sequence.0, Some(reply.offset), text))
            }
            ReplyKind::Forgotten => Err(Error::reply_forgotten(sequence.0, Some(reply.offset))),
        }
    }

    /// Like a node, the test has no reply to an event that was only published.
    fn find_reply(&self, offset: u64) -> ReplyView<'_> {
        let found = self.steps.iter().rev().find_map(|step| match step {
            Step::Event { event, reply_kind, reply, .. } if event.stored().offset == offset => {
                let is_call = event.stored().attributes.get(REPLY_ATTRIBUTE).is_some();
                Some(if is_call {
                    ReplyView { kind: *reply_kind, body: reply }
                } else {
                    ReplyView::FORGOTTEN
                })
            }
            Step::Event { .. } | Step::Query { .. } | Step::End { .. } => None,
        });
        // The service doesn't get the row of a timer.
        found.unwrap_or(ReplyView { kind: ReplyKind::Replied, body: &[] })
    }

    /// Moves the clock, without waiting. Timers fire and rows expire, each at its own time. Returns the service's outputs for those
    /// events. The clock starts at 2020-01-01T00:00:00Z, or at the end of a replay.
    ///
    /// # Panics
    /// Timers set each other 10,000 times without a delay, the clock would pass the year 2554, or the log of a replay lacks the
    /// timers.
    #[track_caller]
    pub fn advance(&mut self, time: Duration) -> Vec<ServiceOutput> {
        if let Some(advice) = &self.log.advice_for_timers {
            panic!(
                "cannot advance: retention has deleted the timers that waited at the end of the replay; {advice}"
            );
        }
        let Some(end_ns) = self.log.time_after(time) else {
            panic!("cannot advance by {time:?}: the clock ends in the year 2554; use a shorter time");
        };
        let mut outputs = Vec::new();
        while self.log.move_to_next_timer(end_ns) {
            let limit = self.log.fired_timers() + self.log.waiting_timers() + IMMEDIATE_TIMERS_MAX;
            while let Some(events) = self.log.fire_due_timers() {
                assert!(
                    self.log.fired_timers() <= limit,
                    "timers have set each other {IMMEDIATE_TIMERS_MAX} times while no time has passed; give the timer a delay"
                );
                outputs.extend(self.apply_all(events));
            }
        }
        outputs
    }

    /// Returns the service's answer, after all events so far.
    ///
    /// # Panics
    /// The request or the answer has over 1 MiB.
    #[track_caller]
    pub fn query(&mut self, request: impl AsRef<[u8]>) -> Vec<u8> {
        let request = request.as_ref().to_vec();
        assert_fits("request", request.len());
        let answer = self.adapter.service.query(&request);
        assert_fits("answer", answer.len());
        self.steps.push(Step::Query { last_offset: self.log.last_offset(), request, answer: answer.clone() });
        answer
    }

    fn apply_all(&mut self, events: Vec<LoggedEvent>) -> Vec<ServiceOutput> {
        let mut outputs = Vec::new();
        for event in events.into_iter().filter(|event| !event.stored().is_timer_row()) {
            let next_output = self.next_output;
            let applied = self.adapter.apply_event(event.stored(), next_output);
            self.next_output = next_output.plus(applied.count.into());
            let written = self.log.append(self.adapter.applier.name(), &applied.bytes);
            outputs.extend(written.iter().map(LoggedEvent::to_output));
            let ReplyView { kind: reply_kind, body } = self.adapter.applier.reply();
            let reply = body.to_vec();
            self.steps.push(Step::Event { event, next_output, outputs: applied.bytes, reply_kind, reply });
        }
        outputs
    }
}

impl<S: Service> Adapter<S> {
    fn apply_event(&mut self, event: StoredEvent<'_>, next_output: Sequence) -> AppliedOutputs {
        self.applier.apply_stored(&mut self.service, event, Rules::WithFinalRejections, next_output)
    }
}

#[track_caller]
fn assert_fits(part: &str, bytes: usize) {
    assert!(
        bytes <= QUERY_BYTES_MAX,
        "the {part} has {bytes} bytes, the limit is {QUERY_BYTES_MAX}; ask for less"
    );
}

impl<S> fmt::Debug for ServiceTest<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ServiceTest('{}' at offset {})", self.adapter.applier.name(), self.log.last_offset())
    }
}
