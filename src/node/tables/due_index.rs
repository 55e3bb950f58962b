//! The due times of rows, in the order of each clock. `batcher/timers.rs` describes each step of a timer.
//!
//! Scanning all rows for due ones would take too long, and a time in each row would cost memory in tables without timers. So the
//! times have an index of their own. One map finds the time by the row's offset, so that a put or a delete can cancel it. Another
//! map for each clock has the rows by time. Nothing here deletes a row: the leader writes the delete into the log.
//!
//! There are two clocks: the log time for durations, and Unix time for times of day.

use std::borrow::Borrow;
use std::ops::Bound;

use tercet_core::base::ids::Sequence;
use tercet_core::base::limits::TIME_OVERHEAD_BYTES;
use tercet_core::entry::{
    ClockTimes, DueClock, EXPIRED_ATTRIBUTE, EventParts, KEY_ATTRIBUTE, ROW_ATTRIBUTE, RowChange, RowTime,
    checked_events, encode_event, next_checked,
};
use tercet_core::protocol::client::{DuePlace, RowDue};

use super::key::{Bytes, Key};
use super::map::Map;

/// A row that is due, or will be soon.
pub struct Expiry {
    /// `None`: the row is erased.
    pub time: Option<RowTime>,
    /// The encoded delete, and then the delayed event if the row has one. The leader sets their sequences.
    pub events: Vec<u8>,
}

impl Expiry {
    pub fn row(&self) -> RowChange<'_> {
        checked_events(&self.events).next().and_then(|delete| delete.row()).expect("it begins with a delete")
    }
}

/// Where a row with a due time is.
#[derive(Clone)]
pub(super) struct DueRow {
    pub table: Bytes,
    pub key: Key,
    /// The encoded event that a timer publishes, without its body, which is the row's value. `None`: the row only expires.
    pub event: Option<Bytes>,
}

#[derive(Clone, Copy)]
pub(super) struct Found<'a> {
    pub time: RowTime,
    /// The version of the row.
    pub offset: u64,
    pub row: &'a DueRow,
}

impl DueRow {
    /// Its part of `tables.bytes_max`, besides that of the row.
    pub fn size(&self) -> u64 {
        TIME_OVERHEAD_BYTES + self.event.as_ref().map_or(0, |event| event.len() as u64)
    }
}

impl<'a> Found<'a> {
    pub fn to_due(self) -> RowDue<'a> {
        RowDue { time: self.time, event: self.row.event.as_deref().unwrap_or_default() }
    }

    /// The delete of the row, and its delayed event.
    pub fn encode_events(self, body: &[u8], timestamp_unix_ns: u64) -> Vec<u8> {
        let topic = str::from_utf8(&self.row.table).expect("a table has the name of a topic");
        let mut out = encode_delete(topic, self.row.key.borrow(), Some(self.offset), timestamp_unix_ns);
        if let Some((event, _)) = self.row.event.as_deref().and_then(next_checked) {
            let attributes: Vec<_> = event.attributes.iter().collect();
            encode_event(&mut out, &EventParts { body, ..event.to_parts(&attributes) })
                .expect("the event was a part of the row");
        }
        out
    }
}

/// `expired` is the version of a row that is due.
pub(super) fn encode_delete(
    topic: &str,
    key: &[u8],
    expired: Option<u64>,
    timestamp_unix_ns: u64,
) -> Vec<u8> {
    // A change without a value is a delete. `label` is the value of the attribute that says so.
    let label = RowChange::new(topic, &[], None).label();
    let expired = expired.map(|offset| offset.to_string());
    let mut attributes = vec![(KEY_ATTRIBUTE, key), (ROW_ATTRIBUTE, label.as_bytes())];
    attributes.extend(expired.as_ref().map(|offset| (EXPIRED_ATTRIBUTE, offset.as_bytes())));
    let delete = EventParts {
        sequence: Sequence(1),
        timestamp_unix_ns,
        priority: 0,
        topic,
        attributes: &attributes,
        body: &[],
    };
    let mut out = Vec::new();
    encode_event(&mut out, &delete).expect("the row was valid");
    out
}

/// Rows without a time cost nothing here. A clone shares all memory.
#[derive(Clone, Default)]
pub(super) struct DueIndex {
    by_offset: Map<u64, RowTime>,
    /// The rows in the order of their due times. The index is a `DueClock`.
    by_time: [Map<DuePlace, DueRow>; 2],
}

impl DueIndex {
    pub const fn len(&self) -> usize {
        self.by_offset.len()
    }

    pub fn insert(&mut self, offset: u64, time: RowTime, row: DueRow) {
        self.by_offset.insert(offset, time);
        self.by_time[time.clock as usize].insert(DuePlace { ns: time.ns, offset }, row);
        let waiting: usize = self.by_time.iter().map(Map::len).sum();
        assert_eq!(waiting, self.len(), "a row with two times would fire twice");
    }

    /// Removes the due time of the row with this offset. Returns the bytes that this frees of `tables.bytes_max`.
    #[inline]
    pub fn remove(&mut self, offset: u64) -> u64 {
        // `get` comes first, because `remove` copies shared nodes even if the key is absent.
        if self.len() == 0 || self.by_offset.get(&offset).is_none() {
            return 0;
        }
        let time = self.by_offset.remove(&offset).expect("it was just found");
        let row = self.by_time[time.clock as usize].remove(&DuePlace { ns: time.ns, offset });
        row.expect("both maps have each row").size()
    }

    pub fn find(&self, offset: u64) -> Option<Found<'_>> {
        let time = *self.by_offset.get(&offset)?;
        let row = self.by_time[time.clock as usize].get(&DuePlace { ns: time.ns, offset })?;
        Some(Found { time, offset, row })
    }

    pub fn iter_after<'a>(&'a self, clock: DueClock, after: &'a DuePlace) -> impl Iterator<Item = Found<'a>> {
        let rows = self.by_time[clock as usize].iter_from(Bound::Excluded(after));
        rows.map(move |(place, row)| Found {
            time: RowTime { clock, ns: place.ns },
            offset: place.offset,
            row,
        })
    }

    fn iter_clock(&self, clock: DueClock) -> impl Iterator<Item = Found<'_>> {
        self.iter_after(clock, &DuePlace::START)
    }

    pub fn iter(&self) -> impl Iterator<Item = Found<'_>> {
        DueClock::ALL.into_iter().flat_map(|clock| self.iter_clock(clock))
    }

    /// The earliest time of each clock.
    pub fn first(&self) -> ClockTimes {
        ClockTimes::from_fn(|clock| Some(self.iter_clock(clock).next()?.time.ns))
    }

    /// The rows that are due at these times. The row that has been due longest comes first.
    pub fn due_at(&self, now: ClockTimes) -> impl Iterator<Item = Found<'_>> {
        let due_on =
            |clock| self.iter_clock(clock).take_while(move |found| now.has_reached(found.time)).peekable();
        let mut on_log_time = due_on(DueClock::Log);
        let mut on_unix_time = due_on(DueClock::Unix);
        std::iter::from_fn(move || {
            let lateness = |next: Option<&Found<'_>>| now.lateness_ns(next?.time);
            if lateness(on_unix_time.peek()) > lateness(on_log_time.peek()) {
                on_unix_time.next()
            } else {
                on_log_time.next()
            }
        })
    }
}
