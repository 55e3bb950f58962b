//! Reads of tables, and the rows in their answers.
//!
//! A table can be larger than a frame, so an answer is a *page*: a byte of flags, and as many [`Record`]s as fit. If more follow,
//! the client repeats the read with `after`. This file only encodes and decodes.

use super::super::frame::{wire_enum, wire_struct};
use crate::base::bytes::{ByteReader, ByteWriter, ShortInput};
use crate::base::limits::{KEY_BYTES_MAX, TOPIC_BYTES_MAX};
use crate::entry::{DueClock, RowTime};

wire_enum! {
    /// What a read returns.
    ReadKind {
        /// A [`TableSize`] for each table.
        Tables = 4,
        /// An [`Owner`] for each consumer with a state.
        Owners = 5,
        /// The row with this key.
        Row = 6,
        /// The rows whose keys begin with this one.
        Page = 7,
        /// The delayed events of one clock, by time. The key is the clock and a topic filter. `after` is a [`DuePlace`].
        Timers = 8,
    }
}

/// A question to the tables.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TableRead<'a> {
    pub kind: ReadKind,
    pub table: &'a str,
    pub key: &'a [u8],
    /// Only rows with later keys. Empty: from the first one on.
    pub after: &'a [u8],
    /// The size of the answer, unless its first row is larger.
    pub bytes_max: u32,
}

wire_struct!(TableRead<'a> {
    kind,
    table: name(TOPIC_BYTES_MAX),
    key: bytes(KEY_BYTES_MAX),
    after: bytes(KEY_BYTES_MAX),
    bytes_max,
});

/// Appends bytes after their length.
fn put_part(out: &mut Vec<u8>, part: &[u8]) {
    out.put_u32(part.len() as u32);
    out.put(part);
}

fn read_part<'a>(reader: &mut ByteReader<'a>) -> Result<&'a [u8], ShortInput> {
    let bytes = reader.u32()?;
    reader.take(bytes as usize)
}

impl<'a> TableRead<'a> {
    pub const fn new(kind: ReadKind, table: &'a str, key: &'a [u8]) -> Self {
        Self { kind, table, key, after: &[], bytes_max: u32::MAX }
    }
}

/// The sort key of a timer: its due time, then its offset. A read of timers continues after such a key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct DuePlace {
    pub ns: u64,
    pub offset: u64,
}

impl DuePlace {
    /// Before all rows.
    pub const START: Self = Self { ns: 0, offset: 0 };

    pub fn encode(self) -> Vec<u8> {
        [self.ns.to_le_bytes(), self.offset.to_le_bytes()].concat()
    }

    /// Decodes the `after` of a read. Missing numbers are zero, so an empty `after` gives [`Self::START`].
    pub fn decode(bytes: &[u8]) -> Self {
        let mut reader = ByteReader::new(bytes);
        Self { ns: reader.u64().unwrap_or(0), offset: reader.u64().unwrap_or(0) }
    }
}

/// The layout of each item in an answer, and in a snapshot of the tables. For a row, the fields are its offset, key and value.
/// [`TableSize`] and [`Owner`] put their own values into them.
#[derive(Clone, Copy)]
pub struct Record<'a> {
    pub number: u64,
    pub name: &'a [u8],
    pub data: &'a [u8],
}

/// The fixed part of a [`Record`].
#[derive(Clone, Copy)]
pub struct RecordHead {
    pub number: u64,
    pub name_bytes: usize,
    pub data_bytes: usize,
}

impl<'a> Record<'a> {
    /// The encoded size of `number` and of the two lengths.
    pub const HEAD_BYTES: usize = 14;

    pub fn put(self, out: &mut Vec<u8>) {
        out.put_u64(self.number);
        out.put_u16(self.name.len() as u16);
        out.put_u32(self.data.len() as u32);
        out.put(self.name);
        out.put(self.data);
    }

    pub fn read_head(reader: &mut ByteReader<'_>) -> Result<RecordHead, ShortInput> {
        Ok(RecordHead {
            number: reader.u64()?,
            name_bytes: reader.u16()?.into(),
            data_bytes: reader.u32()? as usize,
        })
    }

    fn read(reader: &mut ByteReader<'a>) -> Result<Self, ShortInput> {
        let RecordHead { number, name_bytes, data_bytes } = Self::read_head(reader)?;
        Ok(Self { number, name: reader.take(name_bytes)?, data: reader.take(data_bytes)? })
    }
}

/// A row of a table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RowRef<'a> {
    /// The offset of the event that put this value. It is the row's version.
    pub offset: u64,
    pub key: &'a [u8],
    pub value: &'a [u8],
}

impl<'a> RowRef<'a> {
    pub const fn to_record(self) -> Record<'a> {
        Record { number: self.offset, name: self.key, data: self.value }
    }

    pub const fn from_record(record: Record<'a>) -> Self {
        Self { offset: record.number, key: record.name, value: record.data }
    }
}

/// An item of an answer that lists tables or owners, and not rows.
pub trait ListItem: Sized {
    fn put(self, out: &mut Vec<u8>);

    fn from_record(record: Record<'_>) -> Option<Self>;
}

pub struct TableSize {
    pub name: String,
    pub rows: u64,
    pub bytes: u64,
}

impl ListItem for TableSize {
    fn put(self, out: &mut Vec<u8>) {
        Record { number: self.rows, name: self.name.as_bytes(), data: &self.bytes.to_le_bytes() }.put(out);
    }

    fn from_record(record: Record<'_>) -> Option<Self> {
        let name = str::from_utf8(record.name).ok()?.to_owned();
        Some(Self { name, rows: record.number, bytes: u64::from_le_bytes(record.data.try_into().ok()?) })
    }
}

/// A consumer, and the table with its state.
pub struct Owner {
    pub consumer: String,
    pub table: String,
}

impl ListItem for Owner {
    fn put(self, out: &mut Vec<u8>) {
        Record { number: 0, name: self.consumer.as_bytes(), data: self.table.as_bytes() }.put(out);
    }

    fn from_record(record: Record<'_>) -> Option<Self> {
        Some(Self {
            consumer: str::from_utf8(record.name).ok()?.to_owned(),
            table: str::from_utf8(record.data).ok()?.to_owned(),
        })
    }
}

/// The due time of a row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RowDue<'a> {
    /// On the log's clock, this is a log time, and no delay.
    pub time: RowTime,
    /// The encoded delayed event, without its body. It is empty if the row only expires.
    pub event: &'a [u8],
}

impl<'a> RowDue<'a> {
    /// Appends the due time. The first byte is zero for a row without a time, and otherwise the clock's code plus one.
    pub fn put(due: Option<Self>, out: &mut Vec<u8>) {
        let Some(Self { time, event }) = due else { return out.push(0) };
        out.push(time.clock as u8 + 1);
        out.put_u64(time.ns);
        put_part(out, event);
    }

    /// Decodes the output of [`Self::put`]. `None`: the bytes are invalid. `Some(None)`: the row has no due time.
    pub fn read(reader: &mut ByteReader<'a>) -> Option<Option<Self>> {
        let Some(clock) = reader.u8().ok()?.checked_sub(1) else { return Some(None) };
        let time = RowTime { clock: DueClock::from_code(clock)?, ns: reader.u64().ok()? };
        Some(Some(Self { time, event: read_part(reader).ok()? }))
    }
}

/// A flag in the first byte of an answer: more items follow after this page.
const HAS_MORE: u8 = 1;
/// The log time of the node follows, and each row is followed by its [`RowDue`].
const HAS_TIMES: u8 = 2;

/// An answer without items.
pub const EMPTY_PAGE: &[u8] = &[0];

/// The answer to a read of rows or timers.
pub struct Page<'a> {
    pub rows: Vec<(RowRef<'a>, Option<RowDue<'a>>)>,
    pub has_more: bool,
    /// The log time at which the node got the read. It is zero in an answer without times.
    pub log_time_ns: u64,
}

/// Appends as many items as fit, and sets [`HAS_MORE`] if some are left. The first item is always added, so each read makes progress.
fn fill_page<T>(
    page: &mut Vec<u8>,
    items: impl IntoIterator<Item = T>,
    bytes_max: usize,
    put: impl Fn(T, &mut Vec<u8>),
) {
    let head_bytes = page.len();
    for item in items {
        let start = page.len();
        put(item, page);
        if start > head_bytes && page.len() > bytes_max {
            page.truncate(start);
            page[0] |= HAS_MORE;
            return;
        }
    }
}

pub fn encode_list<T: ListItem>(items: impl IntoIterator<Item = T>, bytes_max: usize) -> Vec<u8> {
    let mut page = EMPTY_PAGE.to_vec();
    fill_page(&mut page, items, bytes_max, T::put);
    page
}

/// Encodes as many rows as fit. The page includes their due times only if `log_time_ns` is given.
pub fn encode_page<'a>(
    rows: impl IntoIterator<Item = (RowRef<'a>, Option<RowDue<'a>>)>,
    log_time_ns: Option<u64>,
    bytes_max: usize,
) -> Vec<u8> {
    let mut page = EMPTY_PAGE.to_vec();
    if let Some(log_time_ns) = log_time_ns {
        page[0] |= HAS_TIMES;
        page.put_u64(log_time_ns);
    }
    fill_page(&mut page, rows, bytes_max, |(row, due), page| {
        row.to_record().put(page);
        if log_time_ns.is_some() {
            RowDue::put(due, page);
        }
    });
    page
}

impl<'a> Page<'a> {
    /// `None`: these bytes are no answer.
    pub fn decode(page: &'a [u8]) -> Option<Self> {
        let mut reader = ByteReader::new(page);
        let mut rows = Vec::new();
        let flags = reader.u8().ok()?;
        let has_more = flags & HAS_MORE != 0;
        let has_times = flags & HAS_TIMES != 0;
        let log_time_ns = if has_times { reader.u64().ok()? } else { 0 };
        while reader.left() > 0 {
            let row = RowRef::from_record(Record::read(&mut reader).ok()?);
            let due = if has_times { RowDue::read(&mut reader)? } else { None };
            rows.push((row, due));
        }
        // An empty page with `has_more` is invalid: the client would repeat the same read for ever.
        (!has_more || !rows.is_empty()).then_some(Self { rows, has_more, log_time_ns })
    }
}

/// The answer to a read of tables or owners.
pub struct ListPage<T> {
    pub items: Vec<T>,
    pub has_more: bool,
}

impl<T: ListItem> ListPage<T> {
    /// `None`: these bytes are no such answer.
    pub fn decode(page: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(page);
        let has_more = reader.u8().ok()? & HAS_MORE != 0;
        let mut items = Vec::new();
        while reader.left() > 0 {
            items.push(T::from_record(Record::read(&mut reader).ok()?)?);
        }
        (!has_more || !items.is_empty()).then_some(Self { items, has_more })
    }
}
