//! The due times of rows, in the order of each clock (decision 0032).

use std::borrow::Borrow;
use std::ops::Bound;

use super::key::{Bytes, Key};
use super::map::Map;
use crate::base::bytes::{ByteReader, ByteWriter};
use crate::base::ids::Sequence;
use crate::base::limits::TIME_OVERHEAD_BYTES;
use crate::entry::{
    DueClock, EXPIRED_ATTRIBUTE, EventParts, KEY_ATTRIBUTE, ROW_ATTRIBUTE, RowChange, RowTime, encode_event,
    next_checked,
};
use crate::protocol::client::RowDue;

/// No `ReadKind` has this code, so no client can ask this question.
const QUESTION_CODE: u8 = 0;

/// The leader asks for the rows that are due. Each row of the answer has its clock as the key, its time as the offset, and its
/// events as the value.
#[derive(Clone, Copy)]
pub struct DueQuestion {
    /// The time of each [`DueClock`], if the leader knows it.
    pub now_ns: [Option<u64>; 2],
    /// The timestamp of the deletes.
    pub timestamp_unix_ns: u64,
}

impl DueQuestion {
    pub fn to_query(self) -> Vec<u8> {
        let mut out = vec![QUESTION_CODE];
        self.now_ns.iter().for_each(|now_ns| out.put_u64(now_ns.unwrap_or(u64::MAX)));
        out.put_u64(self.timestamp_unix_ns);
        out
    }

    pub(super) fn from_query(query: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(query.strip_prefix(&[QUESTION_CODE])?);
        let now_ns = [(); 2].map(|()| reader.u64().ok().filter(|now_ns| *now_ns != u64::MAX));
        Some(Self { now_ns, timestamp_unix_ns: reader.u64().ok()? })
    }
}

/// The time of a row, and where the row is.
#[derive(Clone)]
pub(super) struct DueRow {
    pub table: Bytes,
    pub key: Key,
    /// As in [`RowDue`].
    pub event: Option<Bytes>,
}

/// A row with its time and its offset.
pub(super) type Found<'a> = (RowTime, u64, &'a DueRow);

impl DueRow {
    /// Its part of `tables.bytes_max`, besides that of the row.
    pub fn size(&self) -> u64 {
        TIME_OVERHEAD_BYTES + self.event.as_ref().map_or(0, |event| event.len() as u64)
    }

    pub fn to_due(&self, time: RowTime) -> RowDue<'_> {
        RowDue { time, event: self.event.as_deref().unwrap_or_default() }
    }

    /// The delete of the row, and its delayed event. The leader sets their sequences.
    pub fn encode_events(&self, offset: u64, body: &[u8], timestamp_unix_ns: u64) -> Vec<u8> {
        let topic = str::from_utf8(&self.table).expect("a table has the name of a topic");
        let (mark, offset) = (RowChange::new(topic, &[], None).mark(), offset.to_string());
        let attributes = [
            (KEY_ATTRIBUTE, self.key.borrow()),
            (ROW_ATTRIBUTE, mark.as_bytes()),
            (EXPIRED_ATTRIBUTE, offset.as_bytes()),
        ];
        let (sequence, attributes, mut out) = (Sequence(1), &attributes[..], Vec::new());
        let delete = EventParts { sequence, timestamp_unix_ns, priority: 0, topic, attributes, body: &[] };
        encode_event(&mut out, &delete).expect("the row was valid");
        if let Some((event, _)) = self.event.as_deref().and_then(next_checked) {
            let attributes: Vec<_> = event.attributes.iter().collect();
            encode_event(&mut out, &EventParts { body, ..event.to_parts(&attributes) })
                .expect("the event was a part of the row");
        }
        out
    }
}

/// Rows without a time cost nothing here. A clone shares all memory.
#[derive(Clone, Default)]
pub(super) struct DueRows {
    by_offset: Map<u64, RowTime>,
    /// For each clock, by time and offset.
    by_time: [Map<(u64, u64), DueRow>; 2],
}

impl DueRows {
    pub const fn len(&self) -> usize {
        self.by_offset.len()
    }

    pub fn insert(&mut self, offset: u64, time: RowTime, row: DueRow) {
        self.by_offset.insert(offset, time);
        self.by_time[time.clock as usize].insert((time.ns, offset), row);
    }

    /// Forgets the time of the row with this offset. Returns the bytes that it has counted.
    #[inline]
    pub fn remove(&mut self, offset: u64) -> u64 {
        if self.len() == 0 || self.by_offset.get(&offset).is_none() {
            return 0;
        }
        let time = self.by_offset.remove(&offset).expect("it was just found");
        self.by_time[time.clock as usize].remove(&(time.ns, offset)).expect("both maps have each row").size()
    }

    pub fn find(&self, offset: u64) -> Option<Found<'_>> {
        let time = *self.by_offset.get(&offset)?;
        Some((time, offset, self.by_time[time.clock as usize].get(&(time.ns, offset))?))
    }

    /// The rows of one clock that follow this time and offset.
    pub fn iter_after<'a>(
        &'a self,
        clock: DueClock,
        after: &'a (u64, u64),
    ) -> impl Iterator<Item = Found<'a>> {
        let rows = self.by_time[clock as usize].iter_from(Bound::Excluded(after));
        rows.map(move |((ns, offset), row)| (RowTime { clock, ns: *ns }, *offset, row))
    }

    pub fn iter(&self) -> impl Iterator<Item = Found<'_>> {
        DueClock::ALL.into_iter().flat_map(|clock| self.iter_after(clock, &(0, 0)))
    }

    /// The earliest time of each clock.
    pub fn first_ns(&self) -> [Option<u64>; 2] {
        let first = |clock| self.iter_after(clock, &(0, 0)).next().map(|(time, ..)| time.ns);
        if self.len() == 0 { [None; 2] } else { DueClock::ALL.map(first) }
    }

    /// The rows that are due at these times, those that have waited longest first.
    pub fn due_at(&self, now_ns: [Option<u64>; 2]) -> impl Iterator<Item = Found<'_>> {
        let mut lists = DueClock::ALL.map(|clock| {
            let (rows, now_ns) = (self.iter_after(clock, &(0, 0)), now_ns[clock as usize]);
            rows.map_while(move |found| Some((now_ns?.checked_sub(found.0.ns)?, found))).fuse().peekable()
        });
        std::iter::from_fn(move || {
            let [log, unix] = lists.each_mut().map(|list| list.peek().map(|(waited_ns, _)| *waited_ns));
            lists[usize::from(unix > log)].next().map(|(_, found)| found)
        })
    }
}
