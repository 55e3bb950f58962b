//! Tests a user's service without a cluster.
//!
//! A node takes its first snapshot after many megabytes of events, so a test with nodes rarely calls `save` and `load`. But a service
//! can't see elections or lost packets: it sees each failure as a start from a snapshot. So its test needs only restarts.
//!
//! This file runs the user's closure once, and records each event and query with its result. `log` gives the events their offsets and
//! times, and keeps the timers. `replay` then repeats the record on new services, with and without restarts, and compares the results.

mod log;
mod replay;
mod short;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use self::log::{Log, LoggedEvent};
use self::replay::{Replay, Step};
use super::{Adapter, Service};
use crate::base::ids::Sequence;
use crate::base::limits::QUERY_BYTES_MAX;
use crate::client::{Event, StoredEvent, check_service_name};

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
/// The test finds only mistakes that reach an output or an answer. So end it with queries for all parts of the state.
pub struct ServiceTest<S> {
    adapter: Adapter<S>,
    log: Log,
    next_output: Sequence,
    steps: Vec<Step>,
}

/// An event that a service has published in a [`ServiceTest`].
///
/// A row has its table as the topic. A timer and its cancel have the topic `tercet.later.TOPIC`.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ServiceOutput {
    /// Its position among all events of the test, from 1.
    pub offset: u64,
    /// Its topic.
    pub topic: String,
    /// Its body.
    pub body: Vec<u8>,
    /// Names and values, in the service's order.
    pub attributes: Vec<(String, Vec<u8>)>,
    /// Its priority.
    pub priority: u8,
    /// Nanoseconds since 1970.
    pub timestamp_unix_ns: u64,
}

impl ServiceOutput {
    fn copy(event: StoredEvent<'_>) -> Self {
        Self {
            offset: event.offset,
            topic: event.topic.to_owned(),
            body: event.body.to_vec(),
            attributes: event.attributes().map(|(name, value)| (name.to_owned(), value.to_vec())).collect(),
            priority: event.priority,
            timestamp_unix_ns: event.timestamp_unix_ns,
        }
    }
}

impl<S: Service> ServiceTest<S> {
    /// Calls `test` once, and returns its result. `name` and `create` are those of [`NodeBuilder::service`](crate::NodeBuilder::service).
    ///
    /// Then it repeats all events and queries on new services: unchanged, with fewer and more queries, and with a restart from a
    /// snapshot at each of them. With more than 1,000 events, it restarts at 1,000 evenly spaced ones, and likewise for queries. Only
    /// one service exists at a time.
    ///
    /// # Panics
    /// A repetition has another output or answer, `save` or `load` fails, `load` leaves bytes unread, the service panics, or the
    /// name is not allowed.
    #[track_caller]
    pub fn run<T>(name: &str, create: impl Fn() -> S, test: impl FnOnce(&mut Self) -> T) -> T {
        if let Err(error) = check_service_name(name) {
            panic!("{error}");
        }
        let name = Arc::<str>::from(name);
        let create = || Adapter::new(Arc::clone(&name), create());
        let mut first =
            Self { adapter: create(), log: Log::default(), next_output: Sequence(1), steps: Vec::new() };
        let result = test(&mut first);
        if !matches!(first.steps.last(), Some(Step::Query { .. })) {
            first.steps.push(Step::End { last_offset: first.log.last_offset() });
        }
        // `create` may empty a state that all instances share.
        drop(first.adapter);
        let replay = Replay { create: &create, steps: &first.steps };
        if let Err(failure) = replay.check() {
            panic!("{failure}");
        }
        result
    }

    /// Applies an event of the producer `service-test`, and returns its outputs. After an error of `apply`, the only output is the dead
    /// letter. An event with a known id is not applied. No time passes, and no timer fires.
    ///
    /// # Panics
    /// A publisher would refuse the event.
    #[track_caller]
    pub fn publish(&mut self, event: Event<'_>) -> Vec<ServiceOutput> {
        match self.log.publish(event) {
            Ok(events) => self.apply_all(events),
            Err(error) => panic!("cannot publish the event: {error}"),
        }
    }

    /// Moves the clock, without waiting. Timers fire and rows expire, each at its own time. Returns the service's outputs for those
    /// events. The clock starts at 2020-01-01T00:00:00Z.
    ///
    /// # Panics
    /// Timers set each other 10,000 times without a delay, or the clock would pass the year 2554.
    #[track_caller]
    pub fn advance(&mut self, time: Duration) -> Vec<ServiceOutput> {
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
            let written = self.log.append(&self.adapter.name, &applied.bytes);
            outputs.extend(written.iter().map(|output| ServiceOutput::copy(output.stored())));
            self.steps.push(Step::Event { event, next_output, outputs: applied.bytes });
        }
        outputs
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
        write!(f, "ServiceTest('{}' at offset {})", self.adapter.name, self.log.last_offset())
    }
}
