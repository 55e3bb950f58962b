//! The conditions of a transaction. This file has only the types and their encoding.

use super::super::frame::{Field, Fields, ProtocolError, kind, put_list, read_list, wire_struct};
use crate::base::bytes::ByteWriter;
use crate::base::ids::Offset;
use crate::base::limits::{CONDITIONS_MAX, KEY_BYTES_MAX, TOPIC_BYTES_MAX};

/// The version that a row must have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Condition {
    pub table: String,
    pub key: Vec<u8>,
    /// The offset of the row's last put. Zero: the key must have no row.
    pub version: Offset,
}

wire_struct!(Condition { table: name(TOPIC_BYTES_MAX), key: bytes(KEY_BYTES_MAX), version });

/// An encoded list of conditions. It borrows its bytes, so that decoding a message allocates nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Conditions<'a>(&'a [u8]);

impl<'a> Conditions<'a> {
    /// Replaces the contents of `buffer` with the encoded list.
    ///
    /// # Panics
    /// If the list, a table or a key exceeds its limit.
    pub fn encode(conditions: &[Condition], buffer: &'a mut Vec<u8>) -> Self {
        buffer.clear();
        put_list(buffer, conditions, CONDITIONS_MAX);
        Self(buffer)
    }

    pub fn to_vec(self) -> Vec<Condition> {
        let mut fields = Fields::of_part(self.0, kind::PUBLISH_TOGETHER);
        read_list(&mut fields, "conditions", CONDITIONS_MAX).expect("the list was checked or encoded here")
    }
}

impl<'a> Field<'a> for Conditions<'a> {
    fn put(&self, out: &mut impl ByteWriter) {
        out.put(self.0);
    }

    fn read(f: &mut Fields<'a>, name: &'static str) -> Result<Self, ProtocolError> {
        let from_list = f.clone().rest();
        for _ in 0..f.count(name, CONDITIONS_MAX)? {
            f.text("table", TOPIC_BYTES_MAX)?;
            f.bytes("key", KEY_BYTES_MAX)?;
            f.offset("version")?;
        }
        let after_list = f.clone().rest();
        Ok(Self(&from_list[..from_list.len() - after_list.len()]))
    }
}
