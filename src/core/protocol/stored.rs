//! The forms on the wire of types that the log stores, and that nodes send to each other.

use super::frame::{Field, Fields, ProtocolError, wire_struct};
use crate::base::bytes::{ByteReader, ByteWriter};
use crate::base::service::ServiceCondition;
use crate::entry::{CopiedList, LogBase, Place, StatePart};

wire_struct!(LogBase { id, chain, next_offset, log_time_ns });
wire_struct!(Place { index, offset, chain });
wire_struct!(CopiedList { start, end, rows: bytes(CopiedList::ROWS_BYTES_MAX) });

impl Field<'_> for Option<u64> {
    fn put(&self, out: &mut impl ByteWriter) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn read(f: &mut Fields<'_>, name: &'static str) -> Result<Self, ProtocolError> {
        f.bool(name)?.then(|| f.u64(name)).transpose()
    }
}

impl Field<'_> for ServiceCondition {
    fn put(&self, out: &mut impl ByteWriter) {
        out.put_u8(*self as u8);
    }

    fn read(f: &mut Fields<'_>, name: &'static str) -> Result<Self, ProtocolError> {
        f.code(name, |code| Self::from_code(code.into()))
    }
}

impl Field<'_> for StatePart {
    fn put(&self, out: &mut impl ByteWriter) {
        out.put(&self.encode());
    }

    fn read(f: &mut Fields<'_>, name: &'static str) -> Result<Self, ProtocolError> {
        let mut reader = ByteReader::new(f.take(name, Self::BYTES)?);
        Self::parse(&mut reader).map_err(|_| f.bad_field(name, 0))
    }
}
