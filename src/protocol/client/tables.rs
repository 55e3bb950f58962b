//! Reads of tables, and the rows in their answers.

use super::super::frame::{wire_enum, wire_struct};
use crate::base::bytes::{ByteReader, ByteWriter, ShortInput};
use crate::base::limits::{KEY_BYTES_MAX, TOPIC_BYTES_MAX};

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

    pub const fn encoded_bytes(&self) -> usize {
        Self::HEAD_BYTES + self.key.len() + self.value.len()
    }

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

/// The answer with as many of these rows as fit, and at least one. Its first byte says whether more follow.
pub fn encode_page<'a>(rows: impl IntoIterator<Item = RowRef<'a>>, bytes_max: usize) -> Vec<u8> {
    let mut page = vec![0];
    for row in rows {
        if page.len() > 1 && page.len() + row.encoded_bytes() > bytes_max {
            page[0] = 1;
            break;
        }
        row.put(&mut page);
    }
    page
}

/// The rows, and whether more follow. `None`: these bytes are no answer.
pub fn decode_page(page: &[u8]) -> Option<(Vec<RowRef<'_>>, bool)> {
    let (mut reader, mut rows) = (ByteReader::new(page), Vec::new());
    let has_more = reader.u8().ok()? == 1;
    while reader.left() > 0 {
        rows.push(RowRef::read(&mut reader).ok()?);
    }
    (!has_more || !rows.is_empty()).then_some((rows, has_more))
}
