//! Reads of tables, and the rows in their answers.

use super::super::frame::{wire_enum, wire_struct};
use crate::base::bytes::{ByteReader, ByteWriter, ShortInput};
use crate::base::limits::{KEY_BYTES_MAX, TOPIC_BYTES_MAX};
use crate::entry::{DueClock, RowTime};

wire_enum! {
    /// What a read returns.
    ReadKind {
        /// The row with this key.
        Row = 1,
        /// The row of a key, without its value.
        Version = 2,
        /// The rows whose keys begin with this one.
        Page = 3,
        /// A row for each table: its name as the key, its number of rows as the offset, and its bytes as the value.
        Tables = 4,
        /// A row for each consumer with a state: its name as the key, and its table as the value. If the read names both,
        /// the offset is that of an event after which no other producer has written the table.
        Owners = 5,
        /// Like `Row`, with the due time.
        TimedRow = 6,
        /// Like `Page`, with the due times.
        TimedPage = 7,
        /// The delayed events of one clock, by time. The key is the clock and a topic filter. `after` is a time and an offset.
        Timers = 8,
    }
}

impl ReadKind {
    /// The same read for a node without due times.
    pub const fn without_times(self) -> Self {
        match self {
            Self::TimedRow => Self::Row,
            Self::TimedPage => Self::Page,
            other => other,
        }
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

    /// As a query for the state machine.
    pub fn to_query(self) -> Vec<u8> {
        let mut out = vec![self.kind.code()];
        out.put_u32(self.bytes_max);
        [self.table.as_bytes(), self.key, self.after].iter().for_each(|part| put_part(&mut out, part));
        out
    }

    pub fn from_query(query: &'a [u8]) -> Option<Self> {
        let mut reader = ByteReader::new(query);
        let (kind, bytes_max) = (ReadKind::from_code(reader.u8().ok()?)?, reader.u32().ok()?);
        let mut part = || read_part(&mut reader).ok();
        Some(Self { kind, table: str::from_utf8(part()?).ok()?, key: part()?, after: part()?, bytes_max })
    }
}

/// A row in an answer, and in the saved state of the tables.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RowRef<'a> {
    pub offset: u64,
    pub key: &'a [u8],
    pub value: &'a [u8],
}

impl<'a> RowRef<'a> {
    /// Its offset and both lengths.
    pub const HEAD_BYTES: usize = 14;

    pub fn put(&self, out: &mut Vec<u8>) {
        out.put_u64(self.offset);
        out.put_u16(self.key.len() as u16);
        out.put_u32(self.value.len() as u32);
        out.put(self.key);
        out.put(self.value);
    }

    /// The offset, and the lengths of key and value.
    pub fn read_head(reader: &mut ByteReader<'_>) -> Result<(u64, usize, usize), ShortInput> {
        Ok((reader.u64()?, reader.u16()?.into(), reader.u32()? as usize))
    }

    fn read(reader: &mut ByteReader<'a>) -> Result<Self, ShortInput> {
        let (offset, key_bytes, value_bytes) = Self::read_head(reader)?;
        Ok(Self { offset, key: reader.take(key_bytes)?, value: reader.take(value_bytes)? })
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
    /// Its first byte is zero for a row without a time, and otherwise one more than the clock.
    pub fn put(due: Option<Self>, out: &mut Vec<u8>) {
        let Some(Self { time, event }) = due else { return out.push(0) };
        out.push(time.clock as u8 + 1);
        out.put_u64(time.ns);
        put_part(out, event);
    }

    /// The outer `None`: these bytes are not valid.
    pub fn read(reader: &mut ByteReader<'a>) -> Option<Option<Self>> {
        let Some(clock) = reader.u8().ok()?.checked_sub(1) else { return Some(None) };
        let time = RowTime { clock: DueClock::from_code(clock)?, ns: reader.u64().ok()? };
        Some(Some(Self { time, event: read_part(reader).ok()? }))
    }
}

/// The flags in the first byte of an answer.
const HAS_MORE: u8 = 1;
/// The log time of the node follows, and each row is followed by its [`RowDue`].
const HAS_TIMES: u8 = 2;

/// The answer to a read.
pub struct Page<'a> {
    pub rows: Vec<(RowRef<'a>, Option<RowDue<'a>>)>,
    pub has_more: bool,
    /// The log time at which the node got the read. It is zero in an answer without times.
    pub log_time_ns: u64,
}

/// The answer with as many of these rows as fit, and at least one.
pub fn encode_page<'a>(rows: impl IntoIterator<Item = RowRef<'a>>, bytes_max: usize) -> Vec<u8> {
    encode_timed_page(rows.into_iter().map(|row| (row, None)), None, bytes_max)
}

/// Like [`encode_page`]. With a log time, the answer has the due times.
pub fn encode_timed_page<'a>(
    rows: impl IntoIterator<Item = (RowRef<'a>, Option<RowDue<'a>>)>,
    log_time_ns: Option<u64>,
    bytes_max: usize,
) -> Vec<u8> {
    let mut page = vec![log_time_ns.map_or(0, |_| HAS_TIMES)];
    log_time_ns.iter().for_each(|ns| page.put_u64(*ns));
    let head_bytes = page.len();
    for (row, due) in rows {
        let start = page.len();
        row.put(&mut page);
        log_time_ns.iter().for_each(|_| RowDue::put(due, &mut page));
        if start > head_bytes && page.len() > bytes_max {
            page.truncate(start);
            page[0] |= HAS_MORE;
            break;
        }
    }
    page
}

impl<'a> Page<'a> {
    /// `None`: these bytes are no answer.
    pub fn decode(page: &'a [u8]) -> Option<Self> {
        let (mut reader, mut rows) = (ByteReader::new(page), Vec::new());
        let flags = reader.u8().ok()?;
        let (has_more, has_times) = (flags & HAS_MORE != 0, flags & HAS_TIMES != 0);
        let log_time_ns = if has_times { reader.u64().ok()? } else { 0 };
        while reader.left() > 0 {
            rows.push((
                RowRef::read(&mut reader).ok()?,
                if has_times { RowDue::read(&mut reader)? } else { None },
            ));
        }
        (!has_more || !rows.is_empty()).then_some(Self { rows, has_more, log_time_ns })
    }
}

/// The rows without their times, and whether more follow.
pub fn decode_page(page: &[u8]) -> Option<(Vec<RowRef<'_>>, bool)> {
    Page::decode(page).map(|page| (page.rows.into_iter().map(|(row, _)| row).collect(), page.has_more))
}
