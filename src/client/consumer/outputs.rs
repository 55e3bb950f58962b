//! The events that a consumer or a service publishes for one event.
//!
//! An attempt can still fail after the handler has called `send`. So [`Outputs`] only encodes the events into a buffer, which is sent
//! at the commit. It remembers the first error, so a handler that ignores an error can't commit a part of its outputs. `get` looks into
//! this buffer first, and then into the consumer's state (`table/state.rs`), which also learns of each put.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use tercet_core::base::ids::{Offset, Sequence};
use tercet_core::base::limits::{
    BATCH_EVENTS_MAX, EVENT_BYTES_MAX, REPLY_BYTES_MAX, SERVICE_OUTPUTS_BYTES_MAX, WRITES_MAX,
};
use tercet_core::base::text::shown;
use tercet_core::entry::{
    DEAD_LETTER_SUFFIX, EventParts, EventView, INCOMPLETE_LETTER, KEY_ATTRIBUTE, LETTER_ERROR_ATTRIBUTE,
    LETTER_OFFSET_ATTRIBUTE, LETTER_TOPIC_ATTRIBUTE, REPLY_ATTRIBUTE, ROW_ATTRIBUTE, RowChange, Trace,
    checked_events, encode_event, next_checked,
};

use super::partitions::Progress;
use crate::due_time::{Due, DueTime, Timing, disarm_copy, refuse_direct_write, without_time};
use crate::error::Error;
use crate::publisher::event::{Event, FlatEvent};
use crate::subscriber::StoredEvent;
use crate::system::System;
use crate::table::{StateOfEvent, Write, check_key};

const START_OF_2000: Duration = Duration::from_secs(946_684_800);

/// The last output of an event has this attribute: the position that is stored with it, in decimal digits.
const POSITION: &str = "tercet.position";
/// Most bytes of a dead letter's error.
#[doc(hidden)]
pub const ERROR_BYTES_MAX: usize = 1024;

/// The limit of the outputs for one event.
#[derive(Clone, Copy, Debug)]
struct Limit {
    count: usize,
    bytes: usize,
    text: &'static str,
}

impl Limit {
    /// No other program could compute the rest, so all outputs must fit into one entry.
    const OF_CONSUMER: Self = Self {
        count: WRITES_MAX,
        bytes: EVENT_BYTES_MAX,
        text: "1024 events or 1 MiB (each put, delete, timer and cancel counts as an event)",
    };
    const OF_SERVICE: Self = Self { count: usize::MAX, bytes: SERVICE_OUTPUTS_BYTES_MAX, text: "64 MiB" };
    /// Events from before cluster version 10 must keep their results.
    const OF_OLD_EVENTS: Self =
        Self { count: BATCH_EVENTS_MAX, bytes: EVENT_BYTES_MAX, text: "64 events or 1 MiB" };
}

/// The events that a program publishes for one event. See [`Consumer::run`](crate::Consumer::run),
/// [`begin`](crate::Consumer::begin), and `Service::apply`.
///
/// The cluster writes a consumer's outputs together with its position, or not at all. One event has at most 1,024, with 1 MiB together.
/// Each put, delete, timer and cancel is an output too.
///
/// The outputs inherit the event's attributes `traceparent` and `tracestate`, unless they have their own, or are near a limit.
///
/// A service can have 64 MiB of outputs for one event. Other events can come between them only if they exceed a consumer's limits.
#[derive(Debug)]
pub struct Outputs {
    /// The name of the consumer or the service.
    writer: Arc<str>,
    /// The offset of the event that the handler processes.
    event: Offset,
    /// The event's failed attempts.
    attempts: u32,
    /// The number of the attempt within its program.
    number: u64,
    first_sequence: Sequence,
    /// The value for the attribute `tercet.position`. `None` in a service.
    position: Option<String>,
    /// The time of outputs that have none of their own. In a service, a clock would give each node other bytes.
    written_unix_ns: Option<u64>,
    /// Has the clock of a consumer.
    system: Option<Arc<dyn System>>,
    /// The encoded outputs.
    bytes: Vec<u8>,
    count: u32,
    limit: Limit,
    /// A service's reply to a call.
    reply: Vec<u8>,
    has_reply: bool,
    /// Where the last output starts in `bytes`.
    last_at: usize,
    /// The first error of a call. It makes the attempt fail at its commit.
    error: Option<Error>,
    is_takeover: bool,
    /// The program has called `is_takeover`.
    was_asked: AtomicBool,
    /// An output puts or deletes a row.
    has_rows: bool,
    /// The cache of the consumer's table, if it has a table as its state.
    state: Option<StateOfEvent>,
    /// The event's trace, which the outputs inherit.
    trace: Option<Box<Trace>>,
    /// The consumer's filter.
    filter: Option<Arc<str>>,
}

impl Outputs {
    pub(super) fn new(writer: Arc<str>, event: Offset, attempts: u32, first_sequence: Sequence) -> Self {
        Self {
            attempts,
            position: Some(event.next().to_string()),
            ..Self::empty(writer, event, first_sequence)
        }
    }

    pub(super) fn of_attempt(self, number: u64, is_takeover: bool, state: Option<StateOfEvent>) -> Self {
        Self { number, is_takeover, state, ..self }
    }

    pub(super) fn with_filter(self, filter: &Arc<str>) -> Self {
        Self { filter: Some(Arc::clone(filter)), ..self }
    }

    pub(super) fn with_trace_of(self, event: &StoredEvent<'_>) -> Self {
        let read = if self.is_of_service() { Trace::for_service } else { Trace::of };
        Self { trace: read(event.attributes).map(Box::new), ..self }
    }

    pub(super) fn with_system(self, system: Arc<dyn System>) -> Self {
        Self { system: Some(system), ..self }
    }

    fn default_timestamp_unix_ns(&self) -> u64 {
        let of_clock = || self.system.as_ref().map(|system| system.unix_ns());
        self.written_unix_ns.or_else(of_clock).expect("a service has a time, and a consumer a clock")
    }

    pub(super) fn with_time(self, unix_ns: u64) -> Self {
        Self { written_unix_ns: Some(unix_ns), ..self }
    }

    #[doc(hidden)]
    pub fn of_service(
        writer: &Arc<str>,
        event: &StoredEvent<'_>,
        first_sequence: Sequence,
        is_extended: bool,
    ) -> Self {
        let outputs = Self {
            written_unix_ns: Some(event.written_unix_ns),
            limit: Limit::OF_OLD_EVENTS,
            ..Self::empty(Arc::clone(writer), Offset(event.offset), first_sequence)
        };
        if is_extended { Self { limit: Limit::OF_SERVICE, ..outputs }.with_trace_of(event) } else { outputs }
    }

    const fn empty(writer: Arc<str>, event: Offset, first_sequence: Sequence) -> Self {
        Self {
            writer,
            event,
            attempts: 0,
            number: 0,
            first_sequence,
            position: None,
            written_unix_ns: None,
            system: None,
            bytes: Vec::new(),
            count: 0,
            limit: Limit::OF_CONSUMER,
            reply: Vec::new(),
            has_reply: false,
            last_at: 0,
            error: None,
            is_takeover: false,
            was_asked: AtomicBool::new(false),
            has_rows: false,
            state: None,
            trace: None,
            filter: None,
        }
    }

    /// Whether other programs may have handled events since the last one that this program has finished, or before its first one.
    ///
    /// A program that keeps state in memory, such as a sum, must read it again then. Reading it once at its start is too early, because
    /// it may stand by for long. All earlier outputs are in the log by now, and no later ones of others are accepted. In a shared
    /// consumer, this holds for the partitions that the program has.
    ///
    /// A program that doesn't ask gets [`ConsumerFenced`](Error::ConsumerFenced) before it writes, if it clearly has an old state: it has
    /// read its outputs while it stood by, has closed that subscriber, and the other copy has written more.
    #[must_use]
    pub fn is_takeover(&self) -> bool {
        self.was_asked.store(true, Ordering::Relaxed);
        self.is_takeover
    }

    pub(super) fn was_asked(&self) -> bool {
        self.was_asked.load(Ordering::Relaxed)
    }

    /// Adds an event. It has at most 63 attributes.
    ///
    /// # Errors
    /// The event is too large, its topic is not allowed, or all outputs together exceed their limit. The attempt has then
    /// failed, whatever the program does next.
    pub fn send(&mut self, event: Event<'_>) -> Result<(), Error> {
        let added = event.flatten(|event| self.add(*event, false));
        self.note_error(added)
    }

    /// In a service: sets the reply that the event's caller gets, up to 1 MiB. Without this call, the reply is empty. If the event is no
    /// call, nobody gets the reply.
    ///
    /// # Errors
    /// The reply is too large, the event has one already, or this is a consumer. The event has then failed.
    pub fn reply(&mut self, body: impl AsRef<[u8]>) -> Result<(), Error> {
        let body = body.as_ref();
        let problem = match body.len() {
            _ if self.position.is_some() => "only a service can reply; a consumer sends an event".to_owned(),
            _ if self.has_reply => "the event has a reply already; call `reply` once".to_owned(),
            bytes if bytes > REPLY_BYTES_MAX => {
                format!("the reply has {bytes} bytes, the limit is {REPLY_BYTES_MAX}")
            }
            _ => {
                self.has_reply = true;
                self.reply.extend_from_slice(body);
                return Ok(());
            }
        };
        self.note_error(Err(Error::BadName(problem)))
    }

    /// Lends the memory for the reply, and takes it back with the reply.
    #[doc(hidden)]
    pub const fn swap_reply(&mut self, reply: &mut Vec<u8>) {
        std::mem::swap(&mut self.reply, reply);
    }

    /// Adds an event that readers get when it is [due](Due). Its timer is set together with the other outputs. The time is no clock of
    /// this program, so a service can use it.
    ///
    /// # Errors
    /// The event is a row, its topic has over 242 bytes, the time is over 100 years ahead, and those of [`send`](Self::send).
    pub fn send_later(&mut self, event: Event<'_>, due: Due) -> Result<(), Error> {
        self.write(Write::Send(event, Timing::Later(&due)))
    }

    #[doc(hidden)]
    pub fn write(&mut self, write: Write<'_>) -> Result<(), Error> {
        let added = write.with_event(|event, timing| self.add_timed(event, timing)).flatten();
        self.note_error(added)
    }

    /// A service must compute the same outputs as in earlier releases, so no later check applies to it.
    const fn is_of_service(&self) -> bool {
        self.position.is_none()
    }

    fn add_timed(&mut self, event: FlatEvent<'_>, timing: Timing<'_>) -> Result<(), Error> {
        let timing = match timing {
            Timing::Now => return self.add(event, false),
            Timing::Expiring(time) if self.is_of_service() => Timing::ExpiringUnchecked(time),
            // A consumer that catches up computes times that have passed. But a time of the last century is a duration by mistake.
            Timing::Expiring(time @ DueTime::At(at)) if at >= UNIX_EPOCH + START_OF_2000 => {
                Timing::ExpiringUnchecked(time)
            }
            _ => timing,
        };
        let writer = Arc::clone(&self.writer);
        let offset = self.event;
        let number = self.count;
        let now_unix_ns = self.default_timestamp_unix_ns();
        let unnamed = || format!("{writer}-{offset}-{number}");
        timing.apply(event, &writer, now_unix_ns, unnamed, |event| self.add(event, true))
    }

    /// Cancels the [timer](Due::named) with this name. It may have fired after the event that the program handles, so the handler of
    /// the delayed event must check its state.
    ///
    /// # Errors
    /// The name is not valid, and those of [`send`](Self::send).
    pub fn cancel(&mut self, topic: &str, name: impl AsRef<[u8]>) -> Result<(), Error> {
        self.write(Write::Cancel { topic, name: name.as_ref() })
    }

    /// Makes the attempt fail at its commit if `result` is an error.
    fn note_error<T>(&mut self, result: Result<T, Error>) -> Result<T, Error> {
        result.inspect_err(|error| self.fail_attempt(error))
    }

    /// Makes the attempt fail at its commit. Clients in other languages call it too, because they refuse some arguments themselves.
    #[doc(hidden)]
    pub fn fail_attempt(&mut self, error: &Error) {
        self.error.get_or_insert_with(|| error.clone());
    }

    /// Adds an event that puts a row into a [table](crate::Table).
    ///
    /// # Errors
    /// The key is not valid, and those of [`send`](Self::send).
    pub fn put(&mut self, table: &str, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Error> {
        self.write(Write::Put { table, key: key.as_ref(), value: value.as_ref(), expiry: None })
    }

    /// Like [`put`](Self::put), for a row that [expires](crate::Table::put_expiring).
    ///
    /// # Errors
    /// The table is the consumer's state, the time is over 100 years ahead, and those of `put`.
    pub fn put_expiring(
        &mut self,
        table: &str,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expiry: impl Into<DueTime>,
    ) -> Result<(), Error> {
        self.write(Write::Put {
            table,
            key: key.as_ref(),
            value: value.as_ref(),
            expiry: Some(expiry.into()),
        })
    }

    /// Adds an event that deletes a row.
    ///
    /// # Errors
    /// As for [`put`](Self::put).
    pub fn delete(&mut self, table: &str, key: impl AsRef<[u8]>) -> Result<(), Error> {
        self.write(Write::Delete { table, key: key.as_ref() })
    }

    /// The value of a key in the consumer's [state](crate::Table::consumer). It includes all earlier puts, also those that aren't
    /// written yet, but not those of failed attempts. Only the first use of a key reads it from the cluster.
    ///
    /// # Errors
    /// * The table is not the consumer's state, or the key is not valid. The attempt has then failed.
    /// * The cluster doesn't answer. Then the attempt stores nothing and doesn't count, and its end returns this error again.
    pub fn get(&mut self, table: &str, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, Error> {
        let value = self.read_value(table, key.as_ref());
        self.note_error(value)
    }

    /// Whether [`get`](Self::get) needs no round trip for this key.
    #[doc(hidden)]
    pub fn is_cached(&self, key: &[u8]) -> bool {
        self.state.as_ref().is_none_or(|state| state.is_cached(key))
    }

    fn read_value(&self, table: &str, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let Some(own) = self.state.as_ref().filter(|own| own.table() == table) else {
            let advice = match self.position {
                Some(_) => "open the consumer with this table as its state",
                None => "a service keeps its state itself",
            };
            return Err(Error::BadName(format!(
                "cannot get rows of the table '{}' here; {advice}",
                shown(table)
            )));
        };
        own.check_key(key)?;
        let rows = checked_events(&self.bytes).filter_map(|event| event.row());
        match rows.filter(|row| (row.table, row.key) == (table, key)).last() {
            Some(row) => Ok(row.value.map(<[u8]>::to_vec)),
            None => own.get(key),
        }
    }

    fn add(&mut self, event: FlatEvent<'_>, has_time: bool) -> Result<(), Error> {
        let exceeded = Error::TooManyOutputs { offset: self.event.0, limit: self.limit.text };
        if self.count as usize == self.limit.count {
            return Err(exceeded);
        }

        let row = RowChange::find(event.topic, event.attributes.iter().copied(), event.body);
        if !self.is_of_service() {
            refuse_direct_write(event.topic, row.as_ref())?;
        }
        // A prefix often covers the outputs, and a consumer of a table may change its rows. Neither expects to get them.
        if row.is_none()
            && self.filter.as_ref().is_some_and(|filter| filter.split(' ').any(|part| part == event.topic))
        {
            return Err(Error::BadName(format!(
                "the consumer reads the topic '{}', but would never get its own output; send it with `send_later`, or to another topic",
                event.topic
            )));
        }
        if let Some(row) = row {
            check_key(row.key)?;
            // A service must compute the same outputs as in earlier releases, so its copy has no expiry.
            if let Some(expiry) = DueTime::of_copy(&row).filter(|_| !has_time && !self.is_of_service()) {
                return self.add_timed(
                    event.with_attributes(&without_time(&event)),
                    Timing::ExpiringUnchecked(expiry),
                );
            }
            if !has_time && let Some(attributes) = disarm_copy(&event, &row, &self.writer) {
                return self.add(event.with_attributes(&attributes), false);
            }
            let state = self.state.as_ref().filter(|own| own.table() == row.table);
            if has_time && state.is_some() {
                return Err(Error::BadName(format!(
                    "rows of '{}' can't expire, because it is this consumer's state; delay an event whose handler deletes the row",
                    row.table
                )));
            }
            // `put` checks the key, and shows the row to the later events of this batch.
            state.map_or(Ok(()), |own| own.put(row))?;
            self.has_rows = true;
        }

        // Only the last output carries the position, so the attribute moves to the new output.
        if self.position.is_some() {
            self.unmark_last();
        }
        let position = self.position.as_ref().map(|position| (POSITION, position.as_bytes()));
        // The copy of a call is no call, because nobody waits for its reply.
        let given =
            event.attributes.iter().copied().filter(|(name, _)| ![POSITION, REPLY_ATTRIBUTE].contains(name));
        let attributes: Vec<_> = position.into_iter().chain(given).collect();
        let sequence = self.first_sequence.plus(u64::from(self.count));
        self.last_at = self.bytes.len();
        let parts =
            event.with_attributes(&attributes).to_parts(sequence, || self.default_timestamp_unix_ns());
        encode_event(&mut self.bytes, &parts)?;
        self.count += 1;
        if self.bytes.len() > self.limit.bytes { Err(exceeded) } else { Ok(()) }
    }

    /// Removes the position from the last output, because another one follows.
    fn unmark_last(&mut self) {
        let last = self.bytes.split_off(self.last_at);
        if let Some((event, _)) = next_checked(&last) {
            // The position is the first attribute, so one attribute is skipped.
            self.add_again(&event, event.sequence, 1);
        }
    }

    /// Adds an earlier output, without its first `skipped` attributes.
    fn add_again(&mut self, event: &EventView<'_>, sequence: Sequence, skipped: usize) {
        let attributes: Vec<_> = event.attributes.iter().skip(skipped).collect();
        let parts = EventParts { sequence, ..event.to_parts(&attributes) };
        encode_event(&mut self.bytes, &parts).expect("it was valid before");
    }

    /// Renumbers the outputs from `first`, because earlier events of a batch may have used sequences. Puts their rows into the state's
    /// cache, so that later events see them.
    pub(super) fn prepare_sending(&mut self, first: Sequence) {
        if self.first_sequence != first {
            self.first_sequence = first;
            let bytes = std::mem::take(&mut self.bytes);
            for (number, event) in (0..).zip(checked_events(&bytes)) {
                self.add_again(&event, first.plus(number), 0);
            }
        }
        if self.has_rows
            && let Some(state) = &self.state
        {
            state.note_outputs(&self.bytes);
        }
    }

    /// Publishes the event itself, because its handler has failed. If its attributes don't fit, the largest ones are left out, and
    /// the label of a row and the key last. Returns the text of the error, which then says so.
    #[doc(hidden)]
    pub fn send_dead_letter(
        &mut self,
        consumer: &str,
        event: &StoredEvent<'_>,
        error: &str,
    ) -> Result<String, Error> {
        let topic = dead_letter_topic(consumer);
        let offset = event.offset.to_string();
        let mut letter = Event::new(&topic, event.body);
        // A service's letters must never change, because nodes compare them with those that release 0.4 has written.
        let is_of_consumer = self.position.is_some();
        if is_of_consumer {
            letter.timestamp_unix_ns = Some(event.timestamp_unix_ns);
        }
        let mut kept = event.attributes().collect::<Vec<_>>();
        let mut text = error.to_owned();
        loop {
            let own = [
                (LETTER_TOPIC_ATTRIBUTE, event.topic.as_bytes()),
                (LETTER_OFFSET_ATTRIBUTE, offset.as_bytes()),
                (LETTER_ERROR_ATTRIBUTE, &text.as_bytes()[..text.floor_char_boundary(ERROR_BYTES_MAX)]),
            ];
            let added = letter
                .with_priority(event.priority)
                .with_attributes(&[&own[..], &kept].concat())
                .flatten(|letter| self.add(*letter, false));
            let largest = (0..kept.len()).max_by_key(|at| {
                let (name, value) = kept[*at];
                let marks_row = is_of_consumer && name == ROW_ATTRIBUTE;
                (name != KEY_ATTRIBUTE, !marks_row, value.len())
            });
            let Some(largest) = largest.filter(|_| added.is_err()) else { return added.map(|()| text) };
            self.bytes = Vec::new();
            self.count = 0;
            self.last_at = 0;
            kept.remove(largest);
            text = format!("{INCOMPLETE_LETTER}: {}] {error}", event.attributes().count() - kept.len());
        }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The first error of a call, which the handler may have ignored.
    #[doc(hidden)]
    pub fn check(&self) -> Result<(), Error> {
        self.error.clone().map_or(Ok(()), Err)
    }

    /// The position and the attempts that remain if the cluster refuses them.
    pub(super) const fn before(&self) -> Progress {
        Progress { attempts: self.attempts, ..Progress::of(self.event) }
    }

    /// Whether these are the outputs of this event, in the attempt with this number.
    pub(super) fn belong_to(&self, attempt: u64, event: Offset) -> bool {
        self.number == attempt && self.event == event
    }

    /// The number of outputs, and the encoded events.
    #[doc(hidden)]
    pub fn into_encoded(self) -> (u32, Vec<u8>) {
        let traced = self
            .trace
            .as_deref()
            .and_then(|trace| trace.list_forms().find_map(|form| self.encode_with(&form)));
        (self.count, traced.unwrap_or(self.bytes))
    }

    /// The trace is added last, so that it makes no attempt fail. `None`: the outputs would exceed their limit, or no longer fit into one
    /// entry.
    fn encode_with(&self, trace: &Trace) -> Option<Vec<u8>> {
        let limit = if self.bytes.len() <= EVENT_BYTES_MAX { EVENT_BYTES_MAX } else { self.limit.bytes };
        let mut traced = Vec::new();
        for event in checked_events(&self.bytes) {
            let mut attributes = Vec::from_iter(event.attributes);
            trace.add_to(&mut attributes);
            encode_event(&mut traced, &event.to_parts(&attributes)).expect("a trace keeps an event valid");
            if traced.len() > limit {
                return None;
            }
        }
        Some(traced)
    }
}

pub(super) fn dead_letter_topic(consumer: &str) -> String {
    format!("{consumer}{DEAD_LETTER_SUFFIX}")
}

pub(super) fn is_dead_letter_topic(topic: &str) -> bool {
    topic.ends_with(DEAD_LETTER_SUFFIX)
}

#[cfg(test)]
mod tests {
    use super::{Event, Outputs, Sequence, StoredEvent, checked_events, encode_event, next_checked};

    #[test]
    fn service_inherits_a_trace_only_after_its_first_comparison() {
        let mut encoded = Vec::new();
        let input = Event::new("in", "").with_attributes(&[("traceparent", b"p")]);
        input.flatten(|input| encode_event(&mut encoded, &input.to_parts(Sequence(1), || 1))).unwrap();
        let event = StoredEvent {
            offset: 1,
            index: 1,
            topic: "in",
            producer: "p",
            sequence: 1,
            timestamp_unix_ns: 1,
            written_unix_ns: 1,
            priority: 0,
            body: &[],
            attributes: next_checked(&encoded).unwrap().0.attributes,
        };
        for (is_extended, expected) in [(false, None), (true, Some(&b"p"[..]))] {
            let mut outputs = Outputs::of_service(&"service".into(), &event, Sequence(1), is_extended);
            outputs.send(Event::new("out", "")).unwrap();
            let (_, bytes) = outputs.into_encoded();
            assert_eq!(checked_events(&bytes).next().unwrap().attributes.get("traceparent"), expected);
        }
    }
}
