//! The tables: a key-value store in memory, computed from the events that put or delete rows (decision 0028). Each node's built-in service
//! owns the tables (`src/node/agent/service/machine.rs`). It uses them to answer reads, and to find the rows that are due.
//!
//! Every node must have the same rows at the same offset. So only applied events and snapshots change the rows, and this module
//! reads no clock. Even a row that is due stays until the leader's delete arrives through the log. A row's version is the offset of
//! its put.
//!
//! Copying all rows for a snapshot would delay the next events. So clones of [`Tables`] share their memory (see `map`).

mod due_index;
mod erased;
mod key;
mod map;
mod read;

pub use due_index::Expiry;
pub use erased::{RowErasures, SweepPlace};
pub use read::ClientRead;

use std::borrow::Borrow;
use std::io::{self, BufReader, Read, Write};
use std::ops::Bound;
use std::sync::Arc;

use tercet_core::base::bytes::ByteReader;
use tercet_core::base::heap::release_free_memory;
use tercet_core::base::ids::Offset;
use tercet_core::base::limits::{
    EVENT_BODY_BYTES_MAX, KEY_BYTES_MAX, QUERY_BYTES_MAX, ROW_OVERHEAD_BYTES, TIME_OVERHEAD_BYTES,
};
use tercet_core::base::prefetch::prefetch_shared;
use tercet_core::entry::{
    ClockTimes, DueClock, Entry, EventView, KEY_ATTRIBUTE, RowChange, RowTime, TopicFilter, encode_delayed,
    parse_event, strip_later, validate_topic,
};
use tercet_core::protocol::client::{
    DuePlace, EMPTY_PAGE, ReadKind, Record, RecordHead, RowDue, RowRef, TableSize, encode_list, encode_page,
};

use self::due_index::{DueIndex, DueRow, Found};
use self::key::{Bytes, Key};
use self::map::Map;

/// The first byte of a saved state.
const STATE_VERSION: u8 = 1;
/// The first byte of a state in which rows have due times.
const TIMED_STATE_VERSION: u8 = 2;
/// The maximum number of rows that the leader deletes for one commit.
const DUE_ROWS_MAX: usize = 1024;
/// A table counts as this many bytes, besides its name and its rows.
const TABLE_OVERHEAD_BYTES: u64 = 1024;
/// The tables are compacted only after they have shrunk by at least this many bytes.
const FREED_BYTES_MIN: u64 = 8 << 20;
/// Smaller tables stay in the processor's cache.
const PREFETCH_BYTES_MIN: u64 = 1 << 20;

/// The size of all tables together.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TotalSize {
    pub rows: u64,
    /// The bytes that count for `tables.bytes_max`.
    pub bytes: u64,
}

#[derive(Clone)]
struct Row {
    /// The offset of the put, which is the version of the row.
    offset: u64,
    value: Bytes,
}

#[derive(Clone)]
struct Table {
    name: Bytes,
    /// The offset and the value of each key. A clone shares them, so a save copies only what changes meanwhile.
    rows: Map<Key, Row>,
    bytes: u64,
}

fn size_of_row(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64 + ROW_OVERHEAD_BYTES
}

fn encode_delayed_event(row: &EventView<'_>) -> Option<Bytes> {
    encode_delayed(row.topic, row.attributes, row.priority, row.timestamp_unix_ns).map(Bytes::from)
}

/// A table of timers counts as the topic of its events.
fn matches_table(filter: &TopicFilter, table: &[u8]) -> bool {
    str::from_utf8(table).is_ok_and(|table| filter.matches(strip_later(table)))
}

impl Table {
    fn new(name: &[u8]) -> Self {
        Self { name: name.into(), rows: Map::default(), bytes: Self::empty_bytes(name) }
    }

    const fn empty_bytes(name: &[u8]) -> u64 {
        name.len() as u64 + TABLE_OVERHEAD_BYTES
    }

    /// Puts a row, or deletes it if `value` is `None`. Returns the offset of the key's earlier row.
    fn change(&mut self, key: Key, value: Option<&[u8]>, offset: u64) -> Option<u64> {
        let size = |value: &[u8]| size_of_row(key.borrow(), value);
        let Some(value) = value else {
            let Row { offset: version, value: old } = self.rows.remove(&key)?;
            self.bytes -= size(&old);
            return Some(version);
        };
        self.bytes += size(value);
        let Some(Row { offset: version, value: old }) = self.rows.get_mut(&key) else {
            self.rows.insert(key, Row { offset, value: value.into() });
            return None;
        };
        self.bytes -= size(old);
        // The old value is overwritten only if it has the same length and no clone of the tables shares it.
        match Arc::get_mut(old).filter(|old| old.len() == value.len()) {
            Some(old) => old.copy_from_slice(value),
            None => *old = value.into(),
        }
        Some(std::mem::replace(version, offset))
    }

    fn rows_from<'a>(&'a self, first: Bound<&'a [u8]>) -> impl Iterator<Item = RowRef<'a>> {
        let rows = self.rows.iter_from(first);
        rows.map(|(key, Row { offset, value })| RowRef { offset: *offset, key: key.borrow(), value })
    }
}

/// Only tables with rows exist. A clone shares all rows.
#[derive(Clone, Default)]
pub struct Tables {
    tables: Map<Bytes, Table>,
    due: DueIndex,
    rows: u64,
    bytes: u64,
    /// The largest size since the last compaction.
    peak_bytes: u64,
}

impl Tables {
    /// Applies an event of an entry with this log time. Only rows have an effect.
    #[inline]
    pub fn apply_event(&mut self, event: &EventView<'_>, producer: &str, offset: u64, log_time_ns: u64) {
        let Some(row) = event.row() else { return };
        self.change(row, offset);
        // A due time counts only if its attribute was made for this producer, which `time_of` checks.
        if let Some(mut time) = row.time.and_then(|_| row.time_of(producer)) {
            if time.clock == DueClock::Log {
                // The event has a duration, which counts from the log time of its entry.
                time.ns = time.ns.saturating_add(log_time_ns);
            }
            let event = encode_delayed_event(event);
            self.set_time(row.table.as_bytes(), row.key, time, event).expect("the row was just put");
        }
    }

    /// Applies a put or a delete.
    pub fn change(&mut self, row: RowChange<'_>, offset: u64) {
        self.set(row.table.as_bytes(), row.key, row.value, offset);
    }

    /// Puts or deletes a row, cancels the earlier row's due time, and updates the sizes. Creates or removes the table as needed.
    fn set(&mut self, name: &[u8], key: &[u8], value: Option<&[u8]>, offset: u64) {
        let Some(table) = self.tables.get_mut(name) else {
            let table = Table::new(name);
            self.bytes += table.bytes;
            self.tables.insert(Arc::clone(&table.name), table);
            return self.set(name, key, value, offset);
        };
        let rows = table.rows.len() as u64;
        let bytes = table.bytes;
        if let Some(version) = table.change(key.into(), value, offset) {
            table.bytes -= self.due.remove(version);
        }
        self.rows = self.rows + table.rows.len() as u64 - rows;
        self.bytes = self.bytes + table.bytes - bytes;
        self.peak_bytes = self.peak_bytes.max(self.bytes);
        if table.rows.len() == 0 {
            assert_eq!(table.bytes, Table::empty_bytes(name), "an empty table counts only its name");
            self.bytes -= table.bytes;
            self.tables.remove(name);
        }
    }

    /// A change spends most of its time waiting for memory, at one node of the map after the other. This loads the memory of all
    /// changes side by side.
    pub fn prefetch_rows(&self, entry: &Entry) {
        if entry.header().event_count <= 1 || self.bytes < PREFETCH_BYTES_MIN {
            return;
        }
        entry.prefetch_rows();
        let searches = entry.rows().filter_map(|(_, event)| {
            let key = event.attributes.get(KEY_ATTRIBUTE)?;
            Some((&self.tables.get(event.topic.as_bytes())?.rows, Key::from(key)))
        });
        Map::prefetch_entries(searches, |row| prefetch_shared(&row.value));
    }

    /// Gives a row its due time. Returns `None` if there is no such row, or if it has a time.
    fn set_time(&mut self, name: &[u8], key: &[u8], time: RowTime, event: Option<Bytes>) -> Option<()> {
        let table = self.tables.get_mut(name)?;
        let Row { offset, .. } = table.rows.get(key).filter(|row| self.due.find(row.offset).is_none())?;
        let row = DueRow { table: Arc::clone(&table.name), key: key.into(), event };
        table.bytes += row.size();
        self.bytes += row.size();
        self.peak_bytes = self.peak_bytes.max(self.bytes);
        self.due.insert(*offset, time, row);
        Some(())
    }

    /// Whether these tables could be larger after this event.
    pub fn is_grown_by(&self, event: &EventView<'_>) -> bool {
        let Some((row, value)) = event.row().and_then(|row| Some((row, row.value?))) else { return false };
        let old = self.tables.get(row.table.as_bytes()).and_then(|table| table.rows.get(row.key));
        let Some(Row { offset, value: old }) = old else { return true };
        let event_bytes = || encode_delayed_event(event).map_or(0, |event| event.len() as u64);
        let time_bytes = row.time.map_or(0, |_| TIME_OVERHEAD_BYTES + event_bytes());
        let old_time_bytes = self.due.find(*offset).map_or(0, |found| found.row.size());
        value.len() as u64 + time_bytes > old.len() as u64 + old_time_bytes
    }

    /// The approximate size of the saved state of tables with this [size](Self::size).
    pub const fn estimate_saved_bytes(TotalSize { rows, bytes }: TotalSize) -> u64 {
        bytes.saturating_sub(rows * (ROW_OVERHEAD_BYTES - Record::HEAD_BYTES as u64))
    }

    /// The rows and bytes of all tables.
    pub const fn size(&self) -> TotalSize {
        TotalSize { rows: self.rows, bytes: self.bytes }
    }

    /// The number of rows with a due time.
    pub const fn due_rows(&self) -> u64 {
        self.due.len() as u64
    }

    /// The earliest due time of each clock.
    pub fn first_due(&self) -> ClockTimes {
        self.due.first()
    }

    fn find_row<'a>(&'a self, table: &[u8], key: &'a [u8]) -> Option<RowRef<'a>> {
        let Row { offset, value } = self.tables.get(table)?.rows.get(key)?;
        Some(RowRef { offset: *offset, key, value })
    }

    /// Zero: the key has no row.
    pub fn version_of_row(&self, table: &str, key: &[u8]) -> Offset {
        Offset(self.find_row(table.as_bytes(), key).map_or(0, |row| row.offset))
    }

    fn row_of<'a>(&'a self, found: Found<'a>) -> RowRef<'a> {
        let row =
            self.find_row(&found.row.table, found.row.key.borrow()).expect("a delete cancels the timer");
        assert_eq!(row.offset, found.offset, "a put replaces the timer");
        row
    }

    fn with_time<'a>(&'a self, row: RowRef<'a>) -> (RowRef<'a>, Option<RowDue<'a>>) {
        (row, self.due.find(row.offset).map(Found::to_due))
    }

    /// Returns an encoded page.
    pub fn answer_read(&self, read: &ClientRead, log_time_ns: u64) -> Vec<u8> {
        let request = read.request();
        let bytes_max = QUERY_BYTES_MAX.min(request.bytes_max as usize);
        let page_time_ns = (self.due.len() > 0).then_some(log_time_ns);
        let is_shown =
            |row: &RowRef<'_>| !self.is_erased(read.erasures.as_deref(), request.table.as_bytes(), row);
        match request.kind {
            ReadKind::Row => {
                let row = self.find_row(request.table.as_bytes(), request.key).filter(is_shown);
                encode_page(row.map(|row| self.with_time(row)), page_time_ns, bytes_max)
            }
            ReadKind::Page => {
                // `key` is the prefix of the wanted keys, and `after` is the last key of the previous page.
                let first = if request.after < request.key {
                    Bound::Included(request.key)
                } else {
                    Bound::Excluded(request.after)
                };
                let table = self.tables.get(request.table.as_bytes());
                let rows = table.into_iter().flat_map(|table| table.rows_from(first));
                let rows = rows.take_while(|row| row.key.starts_with(request.key)).filter(is_shown);
                encode_page(rows.map(|row| self.with_time(row)), page_time_ns, bytes_max)
            }
            ReadKind::Timers => {
                self.list_timers(read, log_time_ns, bytes_max).unwrap_or_else(|| EMPTY_PAGE.to_vec())
            }
            ReadKind::Tables => self.list_tables(read, bytes_max),
            ReadKind::Owners => unreachable!("the batcher knows the consumers, and answers this read"),
        }
    }

    /// Returns a page of timers. The request's key has one byte for the clock, and then a topic filter. `None`: either is not valid.
    fn list_timers(&self, read: &ClientRead, log_time_ns: u64, bytes_max: usize) -> Option<Vec<u8>> {
        let (clock, filter) = read.request().key.split_first()?;
        let clock = DueClock::from_code(*clock)?;
        let filter = TopicFilter::parse_list(str::from_utf8(filter).ok()?)?;
        let after = DuePlace::decode(read.request().after);
        let timers = self.due.iter_after(clock, &after).filter(|Found { row, .. }| {
            row.event.is_some()
                && matches_table(&filter, &row.table)
                && matches_table(&read.readable, &row.table)
        });
        let timers = timers.filter(|found| {
            !self.is_erased(read.erasures.as_deref(), &found.row.table, &self.row_of(*found))
        });
        let rows = timers.map(|found| (self.row_of(found), Some(found.to_due())));
        Some(encode_page(rows, Some(log_time_ns), bytes_max))
    }

    /// Encodes the deletes of the rows that are due by `until`, as many as the leader writes for one commit. No row changes here. An erased
    /// timer must not fire, so it is left to the sweep.
    pub fn list_due_rows(
        &self,
        until: ClockTimes,
        erasures: Option<&RowErasures>,
        timestamp_unix_ns: u64,
    ) -> Vec<Expiry> {
        let mut expiries = Vec::new();
        let mut bytes = 0;
        let due = self.due.due_at(until).take(DUE_ROWS_MAX);
        for found in due.filter(|found| !self.is_erased(erasures, &found.row.table, &self.row_of(*found))) {
            let events = found.encode_events(self.row_of(found).value, timestamp_unix_ns);
            bytes += events.len();
            expiries.push(Expiry { time: Some(found.time), events });
            if bytes >= QUERY_BYTES_MAX {
                break;
            }
        }
        expiries
    }

    fn list_tables(&self, read: &ClientRead, bytes_max: usize) -> Vec<u8> {
        let later = self.tables.iter_from(Bound::Excluded(read.request().after));
        let visible = later.filter(|(name, _)| matches_table(&read.readable, name));
        let sizes = visible.map(|(name, table)| TableSize {
            name: String::from_utf8_lossy(name).into_owned(),
            rows: table.rows.len() as u64,
            bytes: table.bytes,
        });
        encode_list(sizes, bytes_max)
    }

    /// Each table has a record with its name and the number of its rows, and then those rows. In the second version, a record for
    /// each due time comes last. It has the offset and the key of its row, a [`RowDue`], and the name of the table.
    pub fn write_snapshot(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut piece = vec![if self.due.len() > 0 { TIMED_STATE_VERSION } else { STATE_VERSION }];
        let mut put = |record: Record<'_>| {
            record.put(&mut piece);
            if piece.len() < 64 << 10 { Ok(()) } else { out.write_all(&piece).map(|()| piece.clear()) }
        };
        for (name, table) in self.tables.iter_from::<[u8]>(Bound::Unbounded) {
            put(Record { number: table.rows.len() as u64, name, data: &[] })?;
            table.rows_from(Bound::Unbounded).try_for_each(|row| put(row.to_record()))?;
        }
        // An empty name ends each part.
        let end = Record { number: 0, name: &[], data: &[] };
        put(end)?;
        let mut data = Vec::new();
        for found in self.due.iter() {
            data.clear();
            RowDue::put(Some(found.to_due()), &mut data);
            data.extend_from_slice(&found.row.table);
            put(Record { number: found.offset, name: found.row.key.borrow(), data: &data })?;
        }
        if self.due.len() > 0 {
            put(end)?;
        }
        out.write_all(&piece)
    }

    /// Fills empty tables.
    pub fn read_snapshot(&mut self, state: &mut dyn Read) -> io::Result<()> {
        let state = &mut BufReader::with_capacity(64 << 10, state);
        let mut version = [0];
        let mut name = Vec::new();
        let mut buffer = Vec::new();
        state.read_exact(&mut version)?;
        if !matches!(version, [STATE_VERSION | TIMED_STATE_VERSION]) {
            return Err(io::Error::other("a newer release has saved it"));
        }

        while let Record { name: name @ [_, ..], number: count, .. } = read_record(state, &mut name)? {
            if !str::from_utf8(name).is_ok_and(|name| validate_topic(name).is_ok()) {
                return Err(io::Error::other("the name of a table is not valid"));
            }
            for _ in 0..count {
                let row = RowRef::from_record(read_record(state, &mut buffer)?);
                self.set(name, row.key, Some(row.value), row.offset);
            }
        }

        while version == [TIMED_STATE_VERSION]
            && let record @ Record { name: [_, ..], .. } = read_record(state, &mut buffer)?
        {
            self.read_time(record).ok_or_else(|| io::Error::other("a due time is not valid"))?;
        }
        // Due times are found by offset, so two rows with the same offset would share one due time.
        if self.due.len() > 0 && self.count_due_rows() != self.due.len() {
            return Err(io::Error::other("two rows have the same offset"));
        }
        Ok(())
    }

    fn count_due_rows(&self) -> usize {
        let tables = self.tables.iter_from::<[u8]>(Bound::Unbounded);
        let rows = tables.flat_map(|(_, table)| table.rows_from(Bound::Unbounded));
        rows.filter(|row| self.due.find(row.offset).is_some()).count()
    }

    fn read_time(&mut self, record: Record<'_>) -> Option<()> {
        let mut reader = ByteReader::new(record.data);
        let RowDue { time, event } = RowDue::read(&mut reader)??;
        let event = if event.is_empty() { None } else { Some(parse_event(event).ok()?.0.encoded.into()) };
        self.set_time(reader.take(reader.left()).ok()?, record.name, time, event)
    }
}

fn read_record<'a>(state: &mut impl Read, buffer: &'a mut Vec<u8>) -> io::Result<Record<'a>> {
    let mut head = [0; Record::HEAD_BYTES];
    state.read_exact(&mut head)?;
    let head = Record::read_head(&mut ByteReader::new(&head)).ok();
    let head =
        head.filter(|head| head.name_bytes <= KEY_BYTES_MAX && head.data_bytes <= EVENT_BODY_BYTES_MAX);
    let RecordHead { number, name_bytes, data_bytes } =
        head.ok_or_else(|| io::Error::other("a row is too large"))?;
    buffer.resize(name_bytes + data_bytes, 0);
    state.read_exact(buffer)?;
    let (name, data) = buffer.split_at(name_bytes);
    Ok(Record { number, name, data })
}

impl Tables {
    /// Returns unused memory to the system, if there is much of it. The rows that are left would keep most pages of the heap in use, so
    /// it copies them.
    pub fn compact(&mut self) {
        // Copying pays only after the tables have shrunk to half of their peak, and by at least `FREED_BYTES_MIN`.
        if self.bytes + self.bytes.max(FREED_BYTES_MIN) > self.peak_bytes {
            return;
        }
        let old = std::mem::take(self);
        for (name, table) in old.tables.iter_from::<[u8]>(Bound::Unbounded) {
            table
                .rows_from(Bound::Unbounded)
                .for_each(|row| self.set(name, row.key, Some(row.value), row.offset));
        }
        for Found { time, row, .. } in old.due.iter() {
            self.set_time(&row.table, row.key.borrow(), time, row.event.as_deref().map(Bytes::from));
        }
        assert_eq!(self.size(), old.size(), "a compaction keeps all rows");
        assert_eq!(self.due.len(), old.due.len(), "a compaction keeps all timers");
        drop(old);
        release_free_memory();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tercet_core::base::ids::Sequence;
    use tercet_core::base::prng::Prng;
    use tercet_core::entry::{
        DueClock, EventParts, EventView, RowChange, RowTime, checked_events, encode_event, parse_event,
    };
    use tercet_core::protocol::client::{Page, TableRead};

    use super::{ClientRead, ClockTimes, ReadKind, Tables, TopicFilter, TotalSize};

    fn list(tables: &Tables, prefix: &[u8]) -> BTreeMap<Vec<u8>, u64> {
        let mut found: BTreeMap<Vec<u8>, u64> = BTreeMap::new();
        loop {
            let after = found.keys().next_back().cloned().unwrap_or_default();
            let read =
                TableRead { after: &after, bytes_max: 500, ..TableRead::new(ReadKind::Page, "t", prefix) };
            let page = tables.answer_read(&ClientRead::new(read, TopicFilter::All), 0);
            let Page { rows, has_more, .. } = Page::decode(&page).unwrap();
            assert!(rows.iter().all(|(row, _)| row.value == row.offset.to_string().as_bytes()));
            found.extend(rows.iter().map(|(row, _)| (row.key.to_vec(), row.offset)));
            if !has_more {
                return found;
            }
        }
    }

    #[test]
    fn pages_and_saved_states_have_the_rows_of_their_time() {
        let mut prng = Prng::new(1);
        let mut tables = Tables::default();
        let mut model = BTreeMap::new();
        let mut saved = None;
        for offset in 1..20_000_u64 {
            // Short and long keys, and some that differ only in zeros at their ends.
            let mut key = prng.below(500).to_string().into_bytes();
            key.resize(key.len() + [0, 1, 14, 19, 20, 30][prng.below(6) as usize], 0);
            let value = offset.to_string();
            let change = RowChange::new("t", &key, prng.chance(700_000).then_some(value.as_bytes()));
            tables.change(change, offset);
            match change.value {
                Some(_) => model.insert(key, offset),
                None => model.remove(&key),
            };
            if offset == 10_000 {
                saved = Some((tables.clone(), tables.size(), model.clone()));
            }
        }
        assert_eq!(list(&tables, b""), model);
        let (copy, size, mut then) = saved.unwrap();
        let mut state = Vec::new();
        let mut loaded = Tables::default();
        copy.write_snapshot(&mut state).unwrap();
        loaded.read_snapshot(&mut &state[..]).unwrap();
        assert_eq!((loaded.size(), list(&loaded, b"")), (size, then.clone()));
        then.retain(|key, _| key.starts_with(b"12"));
        assert_eq!(list(&loaded, b"12"), then);
        assert!(Tables::default().read_snapshot(&mut &state[..state.len() - 1]).is_err());
        for key in model.keys() {
            tables.change(RowChange::new("t", key, None), 0);
        }
        assert_eq!(tables.size(), TotalSize::default());
    }

    /// Calls `then` with the put or delete of the producer `p`.
    fn with_event<T>(row: RowChange<'_>, time: Option<RowTime>, then: impl FnOnce(&EventView<'_>) -> T) -> T {
        let label = row.label();
        let time = time.map(|time| (time.clock.attribute(), time.to_value("p")));
        let mut attributes = vec![("key", row.key), ("tercet.row", label.as_bytes())];
        attributes.extend(time.iter().map(|(name, value)| (*name, value.as_bytes())));
        let topic = row.table;
        let attributes = &attributes[..];
        let body = row.value.unwrap_or_default();
        let parts =
            EventParts { sequence: Sequence(1), timestamp_unix_ns: 0, priority: 0, topic, attributes, body };
        let mut bytes = Vec::new();
        encode_event(&mut bytes, &parts).unwrap();
        then(&parse_event(&bytes).unwrap().0)
    }

    /// The put is in an entry with the log time 100.
    fn put(tables: &mut Tables, (table, key): (&str, &str), time: Option<(DueClock, u64)>, offset: u64) {
        let row = RowChange::new(table, key.as_bytes(), Some(b"12"));
        let time = time.map(|(clock, ns)| RowTime { clock, ns });
        with_event(row, time, |event| tables.apply_event(event, "p", offset, 100));
    }

    /// The topics of the leader's events for the rows that are due.
    fn find_due(tables: &Tables, log_ns: Option<u64>, unix_ns: Option<u64>) -> Vec<String> {
        let expiries = tables.list_due_rows(ClockTimes { log_ns, unix_ns }, None, 0);
        let events = expiries.iter().flat_map(|expiry| checked_events(&expiry.events));
        events.map(|event| event.topic.to_owned()).collect()
    }

    #[test]
    fn only_new_keys_longer_values_and_new_times_grow_tables() {
        let mut tables = Tables::default();
        put(&mut tables, ("t", "k"), None, 1);
        put(&mut tables, ("t", "timed"), Some((DueClock::Log, 5)), 2);
        let grows = |table, key: &str, value: Option<&str>, time| {
            let row = RowChange::new(table, key.as_bytes(), value.map(str::as_bytes));
            with_event(row, time, |event| tables.is_grown_by(event))
        };
        let values = [None, Some(""), Some("34"), Some("345")];
        assert_eq!(values.map(|value| grows("t", "k", value, None)), [false, false, false, true]);
        assert!(grows("t", "l", Some(""), None) && grows("u", "k", Some(""), None));
        // So a lock can be renewed while the tables are full.
        let time = Some(RowTime { clock: DueClock::Log, ns: 1 << 40 });
        assert_eq!(["k", "timed"].map(|key| grows("t", key, Some("34"), time)), [true, false]);
    }

    #[test]
    fn pitfall_76_rows_keep_their_times_in_snapshots() {
        let mut tables = Tables::default();
        put(&mut tables, ("a", "k"), Some((DueClock::Log, 20)), 1);
        put(&mut tables, ("tercet.later.b", "k"), Some((DueClock::Unix, 7)), 2);
        put(&mut tables, ("moved", "k"), Some((DueClock::Log, 0)), 3);
        put(&mut tables, ("moved", "k"), Some((DueClock::Log, 50)), 4);
        put(&mut tables, ("kept", "k"), Some((DueClock::Log, 0)), 5);
        put(&mut tables, ("kept", "k"), None, 6);
        let mut state = Vec::new();
        let mut loaded = Tables::default();
        tables.write_snapshot(&mut state).unwrap();
        loaded.read_snapshot(&mut &state[..]).unwrap();
        assert_eq!((state[0], loaded.size()), (2, tables.size()));
        for tables in [&tables, &loaded] {
            assert_eq!(tables.due_rows(), 3);
            assert_eq!(tables.first_due(), ClockTimes { log_ns: Some(120), unix_ns: Some(7) });
            assert_eq!(find_due(tables, Some(119), Some(6)), [""; 0]);
            assert_eq!(find_due(tables, Some(120), None), ["a"]);
            assert_eq!(find_due(tables, Some(150), Some(27)), ["a", "tercet.later.b", "b", "moved"]);
        }
        // Without times, the state has the format that release 0.3.1 has stored.
        for table in ["a", "tercet.later.b", "moved"] {
            tables.change(RowChange::new(table, b"k", None), 7);
        }
        state.clear();
        tables.write_snapshot(&mut state).unwrap();
        assert_eq!((state[0], tables.due_rows(), tables.size().rows), (1, 0, 1));
    }

    #[test]
    fn compaction_keeps_rows_offsets_and_times() {
        let mut tables = Tables::default();
        put(&mut tables, ("t", "kept"), Some((DueClock::Unix, 5)), 12);
        for value in [Some(&vec![0; 9 << 20][..]), None] {
            tables.change(RowChange::new("large", b"k", value), 13);
        }
        tables.compact();
        assert_eq!((tables.peak_bytes, list(&tables, b"")), (tables.bytes, [(b"kept".to_vec(), 12)].into()));
        assert_eq!(find_due(&tables, None, Some(5)), ["t"]);
    }
}
