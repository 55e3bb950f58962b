//! Takes the place of the leader in a test: it gives events their offsets and times, drops known ids, and fires timers.
//!
//! Timers of its own could differ from those of a node. So each event goes to the same [`Tables`] as there, and only the clock is
//! replaced. That clock is the same in each run, and moves both the log time and the Unix time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tercet_client::{Error, Event, StoredEvent};
use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::{Offset, Sequence};
use tercet_core::entry::{
    ClockTimes, DueClock, EntryHeader, EventParts, EventView, ID_ATTRIBUTE, RowChange, Signature,
    TIMERS_PRODUCER, check_id, check_key, checked_events, encode_event, set_sequences,
};

use super::output::ServiceOutput;
use crate::tables::Tables;

/// 2020-01-01T00:00:00Z.
const START_UNIX_NS: u64 = 1_577_836_800 * NS_PER_S;
const PRODUCER: &str = "service-test";

/// Where and when an event was written.
#[derive(Clone, Copy)]
struct Place {
    offset: u64,
    index: u64,
    written_unix_ns: u64,
}

pub(super) struct LoggedEvent {
    place: Place,
    producer: Arc<str>,
    encoded: Vec<u8>,
}

impl LoggedEvent {
    fn view(&self) -> EventView<'_> {
        checked_events(&self.encoded).next().expect("the bytes are one event")
    }

    pub fn stored(&self) -> StoredEvent<'_> {
        let Place { offset, index, written_unix_ns } = self.place;
        StoredEvent::from_view(&self.view(), &self.producer, offset, index, written_unix_ns)
    }

    pub fn to_output(&self) -> ServiceOutput {
        ServiceOutput::copy(self.place.offset, &self.view())
    }
}

pub(super) enum Published {
    New(Vec<LoggedEvent>),
    /// The event at this offset has the same id.
    Duplicate(u64),
}

#[derive(Default)]
pub(super) struct Log {
    tables: Tables,
    /// After a replay whose log lacks the tables: how the user can get them.
    pub advice_for_timers: Option<String>,
    log_time_ns: u64,
    unix_ns: u64,
    last_offset: u64,
    last_index: u64,
    last_sequence: Sequence,
    fired_timers: u64,
    /// The first event of each topic and id.
    ids: BTreeMap<(String, Vec<u8>), Original>,
}

#[derive(Clone, Copy)]
struct Original {
    offset: u64,
    sum: u64,
}

impl Log {
    pub fn new() -> Self {
        Self { log_time_ns: START_UNIX_NS, unix_ns: START_UNIX_NS, ..Self::default() }
    }

    /// Continues a stored log after this entry and offset. The error in `tables` is the advice for the user.
    pub fn after_replay(tables: Result<Tables, String>, last: &EntryHeader, last_offset: Offset) -> Self {
        Self {
            advice_for_timers: tables.as_ref().err().cloned(),
            tables: tables.unwrap_or_default(),
            log_time_ns: last.log_time_ns,
            unix_ns: last.timestamp_unix_ns,
            last_offset: last_offset.0,
            last_index: last.index.0,
            ..Self::default()
        }
    }

    pub const fn next_sequence(&self) -> Sequence {
        self.last_sequence.next()
    }

    pub const fn last_offset(&self) -> u64 {
        self.last_offset
    }

    pub const fn fired_timers(&self) -> u64 {
        self.fired_timers
    }

    pub const fn waiting_timers(&self) -> u64 {
        self.tables.due_rows()
    }

    const fn read_clock(&self, clock: DueClock) -> u64 {
        match clock {
            DueClock::Log => self.log_time_ns,
            DueClock::Unix => self.unix_ns,
        }
    }

    /// Returns a Unix time. `None`: a clock can't show that time.
    pub fn time_after(&self, time: Duration) -> Option<u64> {
        let time_ns = time.as_nanos().try_into().ok()?;
        self.log_time_ns.checked_add(time_ns).and(self.unix_ns.checked_add(time_ns))
    }

    /// Appends an event of the test, unless its id is known.
    pub fn publish(&mut self, event: Event<'_>) -> Result<Published, Error> {
        let sequence = self.next_sequence();
        let now_unix_ns = self.unix_ns;
        event.flatten(|event| self.publish_parts(&event.to_parts(sequence, || now_unix_ns)))
    }

    fn publish_parts(&mut self, parts: &EventParts<'_>) -> Result<Published, Error> {
        let EventParts { sequence, topic, body, attributes, .. } = *parts;
        if let Some(row) = RowChange::find(topic, attributes.iter().copied(), body) {
            check_key(row.key).map_err(Error::BadName)?;
        }
        let id = attributes.iter().find_map(|(name, value)| (*name == ID_ATTRIBUTE).then_some(*value));
        id.map_or(Ok(()), check_id).map_err(Error::BadName)?;
        let mut encoded = Vec::new();
        encode_event(&mut encoded, parts)?;

        // A duplicate uses up its sequence too.
        self.last_sequence = sequence;
        if let Some((id, event)) = id.zip(checked_events(&encoded).next()) {
            let new =
                Original { offset: self.last_offset + 1, sum: event.content().sum(Signature::of(PRODUCER)) };
            match *self.ids.entry((topic.to_owned(), id.to_vec())).or_insert(new) {
                original if original.offset == new.offset => {}
                original if original.sum == new.sum => return Ok(Published::Duplicate(original.offset)),
                original => {
                    return Err(Error::id_reused(id.to_vec(), sequence.0, Some(original.offset)));
                }
            }
        }
        Ok(Published::New(self.append(&PRODUCER.into(), &encoded)))
    }

    /// Appends encoded events as one entry.
    pub fn append(&mut self, producer: &Arc<str>, encoded: &[u8]) -> Vec<LoggedEvent> {
        let mut events = Vec::new();
        self.last_index += 1;
        for event in checked_events(encoded) {
            self.last_offset += 1;
            self.tables.apply_event(&event, producer, self.last_offset, self.log_time_ns);
            let place =
                Place { offset: self.last_offset, index: self.last_index, written_unix_ns: self.unix_ns };
            events.push(LoggedEvent {
                place,
                producer: Arc::clone(producer),
                encoded: event.encoded.to_vec(),
            });
        }
        events
    }

    /// Moves the clock to the next due time, but at most to `end_ns`. Returns whether a timer is due.
    pub fn move_to_next_timer(&mut self, end_ns: u64) -> bool {
        let left_ns = end_ns - self.unix_ns;
        // A time of day can be earlier than the clock.
        let waits =
            self.tables.first_due().iter().map(|due| due.ns.saturating_sub(self.read_clock(due.clock)));
        let wait_ns = waits.filter(|wait_ns| *wait_ns <= left_ns).min();
        self.log_time_ns += wait_ns.unwrap_or(left_ns);
        self.unix_ns += wait_ns.unwrap_or(left_ns);
        wait_ns.is_some()
    }

    /// Appends the deletes of due rows, and their delayed events. `None`: no row is due.
    ///
    /// Like a leader, it appends them together. So the handler of the first timer is too late to cancel the second.
    pub fn fire_due_timers(&mut self) -> Option<Vec<LoggedEvent>> {
        let now = ClockTimes::from_fn(|clock| Some(self.read_clock(clock)));
        let expiries = self.tables.list_due_rows(now, None, self.unix_ns);
        if expiries.is_empty() {
            return None;
        }
        self.fired_timers += expiries.len() as u64;
        let mut encoded: Vec<u8> = expiries.into_iter().flat_map(|expiry| expiry.events).collect();
        set_sequences(&mut encoded, Sequence(self.last_offset + 1));
        Some(self.append(&TIMERS_PRODUCER.into(), &encoded))
    }
}
