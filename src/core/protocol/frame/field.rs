//! Reads and writes the fields of a frame's fixed part. They have no padding. Errors name the field.
//!
//! The *fixed part* has the fields of the message. The optional *tail* follows it, for example with entries.
//!
//! The messages of clients and peers share this code, so all check lengths and ranges in the same way. `wire_enum!` defines their one-byte
//! codes. This file does no I/O.

use crate::base::address::Address;
use crate::base::bytes::{ByteReader, ByteWriter, ShortInput};
use crate::base::ids::{COUNTER_MAX, EntryId, LogIndex, NodeId, Offset, ProducerId, Sequence, Term};

use super::{Frame, ProtocolError};

/// Reads fields and remembers the frame's kind for error messages.
#[derive(Clone, Debug)]
pub struct Fields<'a> {
    reader: ByteReader<'a>,
    kind: u8,
}

macro_rules! counters {
    ($($name:ident, $type:ident);*) => {
        $(pub fn $name(&mut self, field: &'static str) -> Result<$type, ProtocolError> {
            self.counter(field).map($type)
        })*
    };
}

impl<'a> Fields<'a> {
    /// Reads the fields of a frame that must not have a tail.
    pub fn without_tail(frame: &Frame<'a>) -> Result<Self, ProtocolError> {
        let left = frame.tail().len();
        if left > 0 {
            return Err(ProtocolError::Surplus { kind: frame.header.kind, left });
        }
        Ok(Self::with_tail(frame))
    }

    /// Reads the fields of a frame that may have a tail.
    pub fn with_tail(frame: &Frame<'a>) -> Self {
        Self { reader: ByteReader::new(frame.fixed()), kind: frame.header.kind }
    }

    /// Reads fields that were taken out of a frame of this kind.
    pub const fn of_part(bytes: &'a [u8], kind: u8) -> Self {
        Self { reader: ByteReader::new(bytes), kind }
    }

    /// Checks that no bytes are left, so that each message has only one encoding.
    pub fn finish(self) -> Result<(), ProtocolError> {
        match self.reader.left() {
            0 => Ok(()),
            left => Err(ProtocolError::Surplus { kind: self.kind, left }),
        }
    }

    pub const fn kind(&self) -> u8 {
        self.kind
    }

    pub fn bad_field(&self, field: &'static str, value: u64) -> ProtocolError {
        ProtocolError::BadField { kind: self.kind, field, value }
    }

    fn with_field<T>(&self, field: &'static str, read: Result<T, ShortInput>) -> Result<T, ProtocolError> {
        read.map_err(|_| ProtocolError::Short { kind: self.kind, field })
    }

    pub fn u8(&mut self, field: &'static str) -> Result<u8, ProtocolError> {
        let read = self.reader.u8();
        self.with_field(field, read)
    }

    pub fn u16(&mut self, field: &'static str) -> Result<u16, ProtocolError> {
        let read = self.reader.u16();
        self.with_field(field, read)
    }

    pub fn u32(&mut self, field: &'static str) -> Result<u32, ProtocolError> {
        let read = self.reader.u32();
        self.with_field(field, read)
    }

    pub fn u64(&mut self, field: &'static str) -> Result<u64, ProtocolError> {
        let read = self.reader.u64();
        self.with_field(field, read)
    }

    pub fn u128(&mut self, field: &'static str) -> Result<u128, ProtocolError> {
        let read = self.reader.u128();
        self.with_field(field, read)
    }

    pub fn bool(&mut self, field: &'static str) -> Result<bool, ProtocolError> {
        match self.u8(field)? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(self.bad_field(field, u64::from(other))),
        }
    }

    pub fn code<T>(
        &mut self,
        field: &'static str,
        from_code: impl Fn(u8) -> Option<T>,
    ) -> Result<T, ProtocolError> {
        let code = self.u8(field)?;
        from_code(code).ok_or_else(|| self.bad_field(field, u64::from(code)))
    }

    /// Reads a counter of at most [`COUNTER_MAX`], so that a later `+ 1` can't overflow (PITFALLS 52).
    pub fn counter(&mut self, field: &'static str) -> Result<u64, ProtocolError> {
        let value = self.u64(field)?;
        if value > COUNTER_MAX { Err(self.bad_field(field, value)) } else { Ok(value) }
    }

    counters! { term, Term; index, LogIndex; offset, Offset; sequence, Sequence; producer, ProducerId }

    pub fn entry_id(&mut self, field: &'static str) -> Result<EntryId, ProtocolError> {
        Ok(EntryId::new(self.term(field)?, self.index(field)?))
    }

    pub fn node(&mut self, field: &'static str) -> Result<NodeId, ProtocolError> {
        self.node_or_none(field)?.ok_or_else(|| self.bad_field(field, 0))
    }

    pub fn node_or_none(&mut self, field: &'static str) -> Result<Option<NodeId>, ProtocolError> {
        Ok(NodeId::from_wire(self.u16(field)?))
    }

    pub fn magic(&mut self, magic: u64) -> Result<(), ProtocolError> {
        let found = self.u64("magic")?;
        if found == magic { Ok(()) } else { Err(ProtocolError::BadMagic { kind: self.kind, found }) }
    }

    /// Reads a count of at most `max`. Check the count before you allocate memory for it.
    pub fn count(&mut self, field: &'static str, max: usize) -> Result<usize, ProtocolError> {
        let count = self.u16(field)? as usize;
        if count > max { Err(self.bad_field(field, count as u64)) } else { Ok(count) }
    }

    /// Reads text: a `u16` length of at most `max`, then UTF-8.
    pub fn text(&mut self, field: &'static str, max: usize) -> Result<&'a str, ProtocolError> {
        let length = self.count(field, max)?;
        let taken = self.reader.take(length);
        let bytes = self.with_field(field, taken)?;
        std::str::from_utf8(bytes).map_err(|_| self.bad_field(field, length as u64))
    }

    /// Reads the text of an [`Address`].
    pub fn address(&mut self, field: &'static str, max: usize) -> Result<&'a str, ProtocolError> {
        let text = self.text(field, max)?;
        match text.parse::<Address>() {
            Ok(_) => Ok(text),
            Err(_) => Err(self.bad_field(field, text.len() as u64)),
        }
    }

    pub fn take(&mut self, field: &'static str, bytes: usize) -> Result<&'a [u8], ProtocolError> {
        let taken = self.reader.take(bytes);
        self.with_field(field, taken)
    }

    /// Reads a `u32` length of at most `max`, then the bytes.
    pub fn bytes(&mut self, field: &'static str, max: usize) -> Result<&'a [u8], ProtocolError> {
        let length = self.u32(field)? as usize;
        if length > max { Err(self.bad_field(field, length as u64)) } else { self.take(field, length) }
    }

    pub fn rest(&mut self) -> &'a [u8] {
        self.reader.rest()
    }
}

pub fn put_bool(out: &mut impl ByteWriter, value: bool) {
    out.put_u8(u8::from(value));
}

/// Writes a name, which must not be shortened.
///
/// # Panics
/// If it is longer than `max` bytes. The caller must validate names before.
pub fn put_text(out: &mut impl ByteWriter, text: &str, max: usize) {
    assert!(text.len() <= max, "text has {} bytes, the limit is {max}", text.len());
    out.put_u16(text.len() as u16);
    out.put(text.as_bytes());
}

/// Panics if there are more than `max` bytes.
pub fn put_bytes(out: &mut impl ByteWriter, bytes: &[u8], max: usize) {
    assert!(bytes.len() <= max, "a field has {} bytes, the limit is {max}", bytes.len());
    out.put_u32(bytes.len() as u32);
    out.put(bytes);
}

/// Writes a message for people. If it is longer than `max` bytes, it is cut between two characters.
pub fn put_text_clipped(out: &mut impl ByteWriter, text: &str, max: usize) {
    put_text(out, &text[..text.floor_char_boundary(max)], max);
}

/// Defines an enum whose values are one-byte codes on the wire.
#[macro_export]
macro_rules! wire_enum {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $code:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[repr(u8)]
        pub enum $name {
            $($(#[$variant_doc])* $variant = $code,)*
        }

        #[doc(hidden)]
        impl $name {
            /// The code on the wire.
            pub const fn code(self) -> u8 {
                self as u8
            }

            /// Decodes a code.
            pub const fn from_code(code: u8) -> Option<Self> {
                match code {
                    $($code => Some(Self::$variant),)*
                    _ => None,
                }
            }
        }

        impl $crate::protocol::frame::Field<'_> for $name {
            fn put(&self, out: &mut impl $crate::base::bytes::ByteWriter) {
                out.put_u8(self.code());
            }

            fn read(
                f: &mut $crate::protocol::frame::Fields<'_>,
                name: &'static str,
            ) -> Result<Self, $crate::protocol::frame::ProtocolError> {
                f.code(name, Self::from_code)
            }
        }
    };
}
pub use wire_enum;
