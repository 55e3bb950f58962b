//! The tables: a state machine that keeps the last value of each key (decision 0028).

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::io::{self, BufReader, Read, Write};
use std::ops::Bound;
use std::sync::Arc;

use immutable_chunkmap::map::MapS as Map;

use super::{Input, ServicePlan, StateMachine, WriteState};
use crate::base::bytes::ByteReader;
use crate::base::ids::Sequence;
use crate::base::limits::{EVENT_BODY_BYTES_MAX, KEY_BYTES_MAX, QUERY_BYTES_MAX, ROW_OVERHEAD_BYTES};
use crate::base::service::ServiceKind;
use crate::entry::RowChange;
use crate::protocol::client::{ReadKind, RowRef, TableRead, encode_page};
use crate::stream::{TABLES_NAME, TopicFilter};

/// The first byte of a saved state.
const STATE_VERSION: u8 = 1;
/// A table counts as so many bytes, besides its name and its rows.
const TABLE_OVERHEAD_BYTES: u64 = 1024;
/// Rows that are written or added at once, during a save or a load.
const PIECE_ROWS: usize = 512;

/// With its length and its variant, such a key is as large as a long one.
const SHORT_KEY_BYTES: usize = 22;

type Bytes = Arc<[u8]>;

/// Short keys are inside the map's chunks. So a search reads no other memory, which would take most of its time.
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

    fn change(&mut self, RowChange { key, value, .. }: RowChange<'_>, offset: u64) {
        let own = Key::from(key);
        let Some(value) = value else {
            self.bytes -= self.rows.remove_cow(&own).map_or(0, |(_, old)| size_of_row(key, &old));
            return;
        };
        self.bytes += size_of_row(key, value);
        let Some((version, old)) = self.rows.get_mut_cow(&own) else {
            self.rows.insert_cow(own, (offset, value.into()));
            return;
        };
        (*version, self.bytes) = (offset, self.bytes - size_of_row(key, old));
        // A save may share the old value.
        match Arc::get_mut(old).filter(|old| old.len() == value.len()) {
            Some(old) => old.copy_from_slice(value),
            None => *old = value.into(),
        }
    }

    fn rows_from<'a>(&'a self, first: Bound<&'a [u8]>) -> impl Iterator<Item = RowRef<'a>> {
        let rows = self.rows.range::<[u8], _>((first, Bound::Unbounded));
        rows.map(|(key, (offset, value))| RowRef { offset: *offset, key: key.borrow(), value })
    }
}

/// Only tables with rows exist.
#[derive(Default)]
pub struct Tables {
    tables: Map<Bytes, Table>,
    rows: u64,
    bytes: u64,
}

impl Tables {
    pub fn plan() -> ServicePlan {
        let create = Arc::new(|| Box::<Self>::default() as Box<dyn StateMachine>);
        ServicePlan { kind: ServiceKind::Tables, name: TABLES_NAME.to_owned(), create }
    }

    fn update(&mut self, name: &[u8], change: impl FnOnce(&mut Table)) {
        let Some(table) = self.tables.get_mut_cow(name) else {
            self.bytes += Table::new(name).bytes;
            self.tables.insert_cow(name.into(), Table::new(name));
            return self.update(name, change);
        };
        let (rows, bytes) = (table.rows.len() as u64, table.bytes);
        change(table);
        self.rows = self.rows + table.rows.len() as u64 - rows;
        self.bytes = self.bytes + table.bytes - bytes;
        if table.rows.len() == 0 {
            self.bytes -= table.bytes;
            self.tables.remove_cow(&Bytes::from(name));
        }
    }

    /// The batcher has put the filters of the client's readable topics into the place of the table.
    fn list_tables(&self, read: &TableRead<'_>, bytes_max: usize) -> Vec<u8> {
        let filters: Vec<_> = read.table.split_whitespace().flat_map(TopicFilter::parse).collect();
        let is_visible =
            |name| str::from_utf8(name).is_ok_and(|name| filters.iter().any(|it| it.matches(name)));
        let later = self.tables.range::<[u8], _>((Bound::Excluded(read.after), Bound::Unbounded));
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
        for (name, table) in tables {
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
        let (mut version, mut buffer) = ([0], Vec::new());
        state.read_exact(&mut version)?;
        if version != [STATE_VERSION] {
            return Err(io::Error::other("a newer release has saved it"));
        }
        loop {
            let (name, (mut left, _)) = read_row(state, &mut buffer)?;
            let name: &[u8] = name.borrow();
            if name.is_empty() {
                return Ok(());
            }
            while left > 0 {
                let count = left.min(PIECE_ROWS as u64);
                let rows =
                    (0..count).map(|_| read_row(state, &mut buffer)).collect::<io::Result<Vec<_>>>()?;
                self.update(name, |table| {
                    table.bytes +=
                        rows.iter().map(|(key, (_, value))| size_of_row(key.borrow(), value)).sum::<u64>();
                    table.rows = table.rows.insert_many(rows);
                });
                left -= count;
            }
        }
    }
}

fn read_row(state: &mut impl Read, buffer: &mut Vec<u8>) -> io::Result<(Key, (u64, Bytes))> {
    let mut head = [0; RowRef::HEAD_BYTES];
    state.read_exact(&mut head)?;
    let head = RowRef::read_head(&mut ByteReader::new(&head)).ok();
    let head = head.filter(|(_, key, value)| *key <= KEY_BYTES_MAX && *value <= EVENT_BODY_BYTES_MAX);
    let (offset, key_bytes, value_bytes) = head.ok_or_else(|| io::Error::other("a row is too large"))?;
    buffer.resize(key_bytes + value_bytes, 0);
    state.read_exact(buffer)?;
    Ok((buffer[..key_bytes].into(), (offset, buffer[key_bytes..].into())))
}

impl StateMachine for Tables {
    fn apply(&mut self, input: &Input<'_>, _: Sequence) -> (u16, Vec<u8>) {
        if let Some(change) = input.event.row() {
            self.update(change.table.as_bytes(), |table| table.change(change, input.offset.0));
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
            tables.update(b"t", |table| table.change(change, offset));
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
            tables.update(b"t", |table| table.change(RowChange { table: "t", key, value: None }, 0));
        }
        assert_eq!(tables.size(), (0, 0));
    }
}
