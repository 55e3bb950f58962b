//! The tables: a state machine that keeps the last value of each key (decision 0028).

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::io::{self, BufReader, Read, Write};
use std::ops::Bound;
use std::sync::Arc;

use super::map::Map;
use super::{Input, ServicePlan, StateMachine, WriteState};
use crate::base::bytes::ByteReader;
use crate::base::heap::release_free_memory;
use crate::base::ids::Sequence;
use crate::base::limits::{EVENT_BODY_BYTES_MAX, KEY_BYTES_MAX, QUERY_BYTES_MAX, ROW_OVERHEAD_BYTES};
use crate::base::service::ServiceKind;
use crate::entry::RowChange;
use crate::protocol::client::{ReadKind, RowRef, TableRead, encode_page};
use crate::stream::{TABLES_NAME, TopicFilter};

/// The first byte of a saved state.
const STATE_VERSION: u8 = 1;
/// A table counts as this many bytes, besides its name and its rows.
const TABLE_OVERHEAD_BYTES: u64 = 1024;
/// Tables that have lost less than this keep their memory.
const FREED_BYTES_MIN: u64 = 8 << 20;

/// With its length and its variant, such a key is as large as a long one.
const SHORT_KEY_BYTES: usize = 22;

type Bytes = Arc<[u8]>;

/// Short keys are inside the map's nodes. So a search reads no other memory, which would take most of its time.
#[derive(Clone)]
enum Key {
    Short(u8, [u8; SHORT_KEY_BYTES]),
    Long(Bytes),
}

impl From<&[u8]> for Key {
    fn from(key: &[u8]) -> Self {
        let mut bytes = [0; SHORT_KEY_BYTES];
        let Some(start) = bytes.get_mut(..key.len()) else { return Self::Long(key.into()) };
        start.copy_from_slice(key);
        Self::Short(key.len() as u8, bytes)
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        match self {
            Self::Short(length, bytes) => &bytes[..usize::from(*length)],
            Self::Long(bytes) => bytes,
        }
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        // The zeros after a short key keep the order.
        let head = |bytes: &[u8; SHORT_KEY_BYTES]| bytes.first_chunk().copied().map(u128::from_be_bytes);
        match (self, other) {
            (Self::Short(_, one), Self::Short(_, other)) if head(one) != head(other) => {
                head(one).cmp(&head(other))
            }
            _ => <[u8]>::cmp(self.borrow(), other.borrow()),
        }
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Key {}

#[derive(Clone, Default)]
struct Table {
    /// The offset and the value of each key. A clone shares them, so a save copies only what changes meanwhile.
    rows: Map<Key, (u64, Bytes)>,
    bytes: u64,
}

fn size_of_row(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64 + ROW_OVERHEAD_BYTES
}

impl Table {
    fn new(name: &[u8]) -> Self {
        Self { bytes: name.len() as u64 + TABLE_OVERHEAD_BYTES, ..Self::default() }
    }

    fn change(&mut self, key: Key, value: Option<&[u8]>, offset: u64) {
        let size = |value: &[u8]| size_of_row(key.borrow(), value);
        let Some(value) = value else {
            self.bytes -= self.rows.remove(&key).map_or(0, |(_, old)| size(&old));
            return;
        };
        self.bytes += size(value);
        let Some((version, old)) = self.rows.get_mut(&key) else {
            self.rows.insert(key, (offset, value.into()));
            return;
        };
        (*version, self.bytes) = (offset, self.bytes - size(old));
        // A save may share the old value.
        match Arc::get_mut(old).filter(|old| old.len() == value.len()) {
            Some(old) => old.copy_from_slice(value),
            None => *old = value.into(),
        }
    }

    fn rows_from<'a>(&'a self, first: Bound<&'a [u8]>) -> impl Iterator<Item = RowRef<'a>> {
        let rows = self.rows.iter_from(first);
        rows.map(|(key, (offset, value))| RowRef { offset: *offset, key: key.borrow(), value })
    }
}

/// Only tables with rows exist. A clone shares all rows.
#[derive(Clone, Default)]
pub struct Tables {
    tables: Map<Bytes, Table>,
    rows: u64,
    bytes: u64,
    /// The largest size since the last compaction.
    peak_bytes: u64,
}

impl Tables {
    pub fn plan() -> ServicePlan {
        let create = Arc::new(|| Box::<Self>::default() as Box<dyn StateMachine>);
        ServicePlan { kind: ServiceKind::Tables, name: TABLES_NAME.to_owned(), create }
    }

    /// Applies a put or a delete.
    pub fn change(&mut self, row: RowChange<'_>, offset: u64) {
        self.set(row.table.as_bytes(), row.key, row.value, offset);
    }

    fn set(&mut self, name: &[u8], key: &[u8], value: Option<&[u8]>, offset: u64) {
        let Some(table) = self.tables.get_mut(name) else {
            self.bytes += Table::new(name).bytes;
            self.tables.insert(name.into(), Table::new(name));
            return self.set(name, key, value, offset);
        };
        let (rows, bytes) = (table.rows.len() as u64, table.bytes);
        table.change(key.into(), value, offset);
        self.rows = self.rows + table.rows.len() as u64 - rows;
        self.bytes = self.bytes + table.bytes - bytes;
        self.peak_bytes = self.peak_bytes.max(self.bytes);
        if table.rows.len() == 0 {
            assert_eq!(table.bytes, Table::new(name).bytes, "an empty table counts only its name");
            self.bytes -= table.bytes;
            self.tables.remove(name);
        }
    }

    /// Whether these tables would be larger after this change.
    pub fn is_grown_by(&self, row: &RowChange<'_>) -> bool {
        let old = || self.tables.get(row.table.as_bytes())?.rows.get(row.key);
        row.value.is_some_and(|value| old().is_none_or(|(_, old)| value.len() > old.len()))
    }

    /// The approximate size of the saved state of tables with this [size](StateMachine::size).
    pub const fn estimate_saved_bytes((rows, bytes): (u64, u64)) -> u64 {
        bytes.saturating_sub(rows * (ROW_OVERHEAD_BYTES - RowRef::HEAD_BYTES as u64))
    }

    /// The batcher has put the filters of the client's readable topics into the place of the table.
    fn list_tables(&self, read: &TableRead<'_>, bytes_max: usize) -> Vec<u8> {
        let filters: Vec<_> = read.table.split_whitespace().flat_map(TopicFilter::parse).collect();
        let is_visible =
            |name| str::from_utf8(name).is_ok_and(|name| filters.iter().any(|it| it.matches(name)));
        let later = self.tables.iter_from(Bound::Excluded(read.after));
        let found: Vec<_> = later
            .filter(|(name, _)| is_visible(name))
            .take(bytes_max / RowRef::HEAD_BYTES + 2)
            .map(|(name, table)| (name, table.rows.len() as u64, table.bytes.to_le_bytes()))
            .collect();
        encode_page(
            found.iter().map(|(key, rows, bytes)| RowRef { offset: *rows, key, value: bytes }),
            bytes_max,
        )
    }

    /// Each table is a row with its name as the key and the number of its rows as the offset. These follow.
    fn write(tables: &Map<Bytes, Table>, out: &mut dyn Write) -> io::Result<()> {
        let mut piece = vec![STATE_VERSION];
        for (name, table) in tables.iter_from(Bound::Unbounded) {
            RowRef { offset: table.rows.len() as u64, key: name, value: &[] }.put(&mut piece);
            for row in table.rows_from(Bound::Unbounded) {
                row.put(&mut piece);
                if piece.len() >= 64 << 10 {
                    out.write_all(&piece)?;
                    piece.clear();
                }
            }
        }
        // An empty name is the end.
        RowRef { offset: 0, key: &[], value: &[] }.put(&mut piece);
        out.write_all(&piece)
    }

    fn read(&mut self, state: &mut impl Read) -> io::Result<()> {
        let (mut version, mut name, mut buffer) = ([0], Vec::new(), Vec::new());
        state.read_exact(&mut version)?;
        if version != [STATE_VERSION] {
            return Err(io::Error::other("a newer release has saved it"));
        }
        loop {
            let RowRef { key: name, offset: count, .. } = read_row(state, &mut name)?;
            if name.is_empty() {
                return Ok(());
            }
            for _ in 0..count {
                let row = read_row(state, &mut buffer)?;
                self.set(name, row.key, Some(row.value), row.offset);
            }
        }
    }
}

fn read_row<'a>(state: &mut impl Read, buffer: &'a mut Vec<u8>) -> io::Result<RowRef<'a>> {
    let mut head = [0; RowRef::HEAD_BYTES];
    state.read_exact(&mut head)?;
    let head = RowRef::read_head(&mut ByteReader::new(&head)).ok();
    let head = head.filter(|(_, key, value)| *key <= KEY_BYTES_MAX && *value <= EVENT_BODY_BYTES_MAX);
    let (offset, key_bytes, value_bytes) = head.ok_or_else(|| io::Error::other("a row is too large"))?;
    buffer.resize(key_bytes + value_bytes, 0);
    state.read_exact(buffer)?;
    let (key, value) = buffer.split_at(key_bytes);
    Ok(RowRef { offset, key, value })
}

impl StateMachine for Tables {
    fn apply(&mut self, input: &Input<'_>, _: Sequence) -> (u16, Vec<u8>) {
        if let Some(change) = input.event.row() {
            self.change(change, input.offset.0);
        }
        (0, Vec::new())
    }

    fn query(&self, request: &[u8]) -> Vec<u8> {
        let read = TableRead::from_query(request).expect("the batcher has encoded it");
        let bytes_max = QUERY_BYTES_MAX.min(read.bytes_max as usize);
        let table = self.tables.get(read.table.as_bytes());
        match read.kind {
            ReadKind::Row | ReadKind::Version => {
                let row = table.and_then(|table| table.rows.get(read.key)).map(|(offset, value)| {
                    let value = if read.kind == ReadKind::Row { &value[..] } else { &[] };
                    RowRef { offset: *offset, key: read.key, value }
                });
                encode_page(row, bytes_max)
            }
            ReadKind::Page => {
                let first = if read.after < read.key {
                    Bound::Included(read.key)
                } else {
                    Bound::Excluded(read.after)
                };
                let rows = table.into_iter().flat_map(|table| table.rows_from(first));
                encode_page(rows.take_while(|row| row.key.starts_with(read.key)), bytes_max)
            }
            ReadKind::Tables => self.list_tables(&read, bytes_max),
            ReadKind::Owners => encode_page([], 0),
        }
    }

    fn save(&self) -> WriteState {
        let tables = self.tables.clone();
        Box::new(move |out| Self::write(&tables, out))
    }

    fn load(&mut self, state: &mut dyn Read) -> Result<(), String> {
        self.read(&mut BufReader::with_capacity(64 << 10, state)).map_err(|error| error.to_string())
    }

    fn size(&self) -> (u64, u64) {
        (self.rows, self.bytes)
    }

    fn share_rows(&self) -> Option<Tables> {
        Some(self.clone())
    }

    /// The rows that are left would keep most pages of the heap in use, so it copies them.
    fn compact(&mut self) {
        if self.bytes + self.bytes.max(FREED_BYTES_MIN) > self.peak_bytes {
            return;
        }
        let old = std::mem::take(self);
        for (name, table) in old.tables.iter_from(Bound::Unbounded) {
            table
                .rows_from(Bound::Unbounded)
                .for_each(|row| self.set(name, row.key, Some(row.value), row.offset));
        }
        assert_eq!(self.size(), old.size(), "a compaction keeps all rows");
        drop(old);
        release_free_memory();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{ReadKind, RowChange, StateMachine, TableRead, Tables};
    use crate::base::prng::Prng;
    use crate::protocol::client::decode_page;

    fn list(tables: &Tables, prefix: &[u8]) -> BTreeMap<Vec<u8>, u64> {
        let mut found: BTreeMap<Vec<u8>, u64> = BTreeMap::new();
        loop {
            let after = found.keys().next_back().cloned().unwrap_or_default();
            let read =
                TableRead { after: &after, bytes_max: 500, ..TableRead::new(ReadKind::Page, "t", prefix) };
            let page = tables.query(&read.to_query());
            let (rows, has_more) = decode_page(&page).unwrap();
            assert!(rows.iter().all(|row| row.value == row.offset.to_string().as_bytes()));
            found.extend(rows.iter().map(|row| (row.key.to_vec(), row.offset)));
            if !has_more {
                return found;
            }
        }
    }

    #[test]
    fn pages_and_saved_states_have_the_rows_of_their_time() {
        let (mut prng, mut tables, mut model) = (Prng::new(1), Tables::default(), BTreeMap::new());
        let mut saved = None;
        for offset in 1..20_000_u64 {
            // Short and long keys, and some that differ only in zeros at their ends.
            let mut key = prng.below(500).to_string().into_bytes();
            key.resize(key.len() + [0, 1, 14, 19, 20, 30][prng.below(6) as usize], 0);
            let value = offset.to_string();
            let change =
                RowChange { table: "t", key: &key, value: prng.chance(700_000).then_some(value.as_bytes()) };
            tables.change(change, offset);
            match change.value {
                Some(_) => model.insert(key, offset),
                None => model.remove(&key),
            };
            if offset == 10_000 {
                saved = Some((tables.save(), tables.size(), model.clone()));
            }
        }
        assert_eq!(list(&tables, b""), model);
        let (write, size, mut then) = saved.unwrap();
        let (mut state, mut loaded) = (Vec::new(), Tables::default());
        write(&mut state).unwrap();
        loaded.load(&mut &state[..]).unwrap();
        assert_eq!((loaded.size(), list(&loaded, b"")), (size, then.clone()));
        then.retain(|key, _| key.starts_with(b"12"));
        assert_eq!(list(&loaded, b"12"), then);
        assert!(Tables::default().load(&mut &state[..state.len() - 1]).is_err());
        for key in model.keys() {
            tables.change(RowChange { table: "t", key, value: None }, 0);
        }
        assert_eq!(tables.size(), (0, 0));
    }

    #[test]
    fn only_new_keys_and_longer_values_grow_tables() {
        let row = |table, key: &'static str, value: Option<&'static str>| RowChange {
            table,
            key: key.as_bytes(),
            value: value.map(str::as_bytes),
        };
        let mut tables = Tables::default();
        tables.change(row("t", "k", Some("12")), 1);
        let values = [None, Some(""), Some("34"), Some("345")];
        assert_eq!(
            values.map(|value| tables.is_grown_by(&row("t", "k", value))),
            [false, false, false, true]
        );
        assert!(tables.is_grown_by(&row("t", "l", Some(""))) && tables.is_grown_by(&row("u", "k", Some(""))));
    }

    #[test]
    fn compaction_keeps_rows_and_offsets() {
        let mut tables = Tables::default();
        tables.change(RowChange { table: "t", key: b"kept", value: Some(b"7") }, 7);
        for value in [Some(&vec![0; 9 << 20][..]), None] {
            tables.change(RowChange { table: "large", key: b"k", value }, 8);
        }
        tables.compact();
        assert_eq!((tables.peak_bytes, list(&tables, b"")), (tables.bytes, [(b"kept".to_vec(), 7)].into()));
    }
}
