//! The layout of messages: a list of their fields, from which macros generate the encoder and the decoder. So the two can't
//! disagree about the order or the limit of a field.
//!
//! A field stands as `name` if its type alone decides its encoding, see [`Field`]. Others have a rule:
//!
//! | rule | field |
//! |---|---|
//! | `name(max)` | text that must not be longer |
//! | `address(max)` | the same, and it must be an [`Address`](crate::base::address::Address) |
//! | `text(max)` | text for people, cut if it is longer |
//! | `list(max)` | a `u16` count and the items |
//! | `bytes(max)` | a `u32` count and the bytes |
//! | `absent(value)` | not written; read as this value |

use crate::base::bytes::ByteWriter;
use crate::base::ids::{
    ClusterId, EntryId, Epoch, Incarnation, LogIndex, NodeId, Offset, ProducerId, Sequence, StartId, Term,
};

use super::{Fields, ProtocolError};

/// A value with one encoding in all messages.
pub trait Field<'a>: Sized {
    fn put(&self, out: &mut impl ByteWriter);

    /// `name` is for error messages.
    fn read(f: &mut Fields<'a>, name: &'static str) -> Result<Self, ProtocolError>;
}

/// An enum whose variants have codes.
pub trait Variants<'a>: Sized {
    fn wire_code(&self) -> u8;

    fn put_fields(&self, out: &mut impl ByteWriter);

    /// `None` if no variant has this code.
    fn read_fields(code: u8, f: &mut Fields<'a>) -> Result<Option<Self>, ProtocolError>;
}

macro_rules! encodings {
    ($($type:ty: |$f:ident, $name:ident| $read:expr, |$out:ident, $value:ident| $put:expr;)*) => {$(
        impl Field<'_> for $type {
            fn put(&self, $out: &mut impl ByteWriter) {
                let $value = *self;
                $put;
            }

            fn read($f: &mut Fields<'_>, $name: &'static str) -> Result<Self, ProtocolError> {
                $read
            }
        }
    )*};
}

encodings! {
    bool: |f, name| f.bool(name), |out, value| out.put_u8(u8::from(value));
    u16: |f, name| f.u16(name), |out, value| out.put_u16(value);
    u32: |f, name| f.u32(name), |out, value| out.put_u32(value);
    u64: |f, name| f.u64(name), |out, value| out.put_u64(value);
    u128: |f, name| f.u128(name), |out, value| out.put_u128(value);
    Term: |f, name| f.term(name), |out, value| out.put_u64(value.0);
    LogIndex: |f, name| f.index(name), |out, value| out.put_u64(value.0);
    Offset: |f, name| f.offset(name), |out, value| out.put_u64(value.0);
    Sequence: |f, name| f.sequence(name), |out, value| out.put_u64(value.0);
    ProducerId: |f, name| f.producer(name), |out, value| out.put_u64(value.0);
    Epoch: |f, name| f.u32(name).map(Epoch), |out, value| out.put_u32(value.0);
    NodeId: |f, name| f.node(name), |out, value| out.put_u16(value.0);
    Option<NodeId>: |f, name| f.node_or_none(name), |out, value| out.put_u16(NodeId::to_wire(value));
    ClusterId: |f, name| f.u128(name).map(ClusterId), |out, value| out.put_u128(value.0);
    Incarnation: |f, name| f.u128(name).map(Incarnation), |out, value| out.put_u128(value.0);
}

impl Field<'_> for EntryId {
    fn put(&self, out: &mut impl ByteWriter) {
        self.term.put(out);
        self.index.put(out);
    }

    fn read(f: &mut Fields<'_>, name: &'static str) -> Result<Self, ProtocolError> {
        f.entry_id(name)
    }
}

impl<const COUNT: usize> Field<'_> for [u64; COUNT] {
    fn put(&self, out: &mut impl ByteWriter) {
        self.iter().for_each(|value| out.put_u64(*value));
    }

    fn read(f: &mut Fields<'_>, name: &'static str) -> Result<Self, ProtocolError> {
        let mut values = [0; COUNT];
        for value in &mut values {
            *value = f.u64(name)?;
        }
        Ok(values)
    }
}

impl<'a, T: Field<'a>> Field<'a> for Box<T> {
    fn put(&self, out: &mut impl ByteWriter) {
        T::put(self, out);
    }

    fn read(f: &mut Fields<'a>, name: &'static str) -> Result<Self, ProtocolError> {
        T::read(f, name).map(Self::new)
    }
}

pub fn put_list<'a, T: Field<'a>>(out: &mut impl ByteWriter, items: &[T], max: usize) {
    assert!(items.len() <= max, "list has {} items, the limit is {max}", items.len());
    out.put_u16(items.len() as u16);
    items.iter().for_each(|item| item.put(out));
}

pub fn read_list<'a, T: Field<'a>>(
    f: &mut Fields<'a>,
    name: &'static str,
    max: usize,
) -> Result<Vec<T>, ProtocolError> {
    let count = f.count(name, max)?;
    (0..count).map(|_| T::read(f, name)).collect()
}

#[macro_export]
macro_rules! put_field {
    ($out:ident, $field:ident) => {
        $crate::protocol::frame::Field::put($field, $out)
    };
    ($out:ident, $field:ident, name, $max:expr) => {
        $crate::protocol::frame::put_text($out, $field, $max)
    };
    ($out:ident, $field:ident, address, $max:expr) => {
        $crate::protocol::frame::put_text($out, $field, $max)
    };
    ($out:ident, $field:ident, text, $max:expr) => {
        $crate::protocol::frame::put_text_clipped($out, $field, $max)
    };
    ($out:ident, $field:ident, list, $max:expr) => {
        $crate::protocol::frame::put_list($out, $field, $max)
    };
    ($out:ident, $field:ident, bytes, $max:expr) => {
        $crate::protocol::frame::put_bytes($out, $field, $max)
    };
    ($out:ident, $field:ident, absent, $value:expr) => {
        let _ = $field;
    };
}

#[macro_export]
macro_rules! read_field {
    ($f:ident, $field:ident) => {
        $crate::protocol::frame::Field::read($f, stringify!($field))?
    };
    ($f:ident, $field:ident, list, $max:expr) => {
        $crate::protocol::frame::read_list($f, stringify!($field), $max)?
    };
    ($f:ident, $field:ident, bytes, $max:expr) => {
        $f.bytes(stringify!($field), $max)?.into()
    };
    ($f:ident, $field:ident, absent, $value:expr) => {
        $value
    };
    ($f:ident, $field:ident, address, $max:expr) => {
        $f.address(stringify!($field), $max)?
    };
    ($f:ident, $field:ident, $text:ident, $max:expr) => {
        $f.text(stringify!($field), $max)?.into()
    };
}

/// Implements [`Field`] for a struct by its fields, in the order on the wire.
#[macro_export]
macro_rules! wire_struct {
    ($type:ty { $($field:ident $(: $rule:ident($limit:expr))?),* $(,)? }) => {
        impl<'a> $crate::protocol::frame::Field<'a> for $type {
            fn put(&self, out: &mut impl $crate::base::bytes::ByteWriter) {
                let Self { $($field),* } = self;
                $($crate::protocol::frame::put_field!(out, $field $(, $rule, $limit)?);)*
            }

            fn read(
                f: &mut $crate::protocol::frame::Fields<'a>,
                _: &'static str,
            ) -> Result<Self, $crate::protocol::frame::ProtocolError> {
                Ok(Self { $($field: $crate::protocol::frame::read_field!(f, $field $(, $rule, $limit)?)),* })
            }
        }
    };
}

/// Implements [`Variants`]: the code of each variant, and its fields in the order on the wire.
#[macro_export]
macro_rules! wire_variants {
    ($type:ty { $(
        $code:expr => $variant:ident $(($inner:ident))? $({ $($field:ident $(: $rule:ident($limit:expr))?),* })?,
    )* }) => {
        impl<'a> $crate::protocol::frame::Variants<'a> for $type {
            fn wire_code(&self) -> u8 {
                match self { $(Self::$variant { .. } => $code,)* }
            }

            fn put_fields(&self, out: &mut impl $crate::base::bytes::ByteWriter) {
                match self { $(
                    Self::$variant $(($inner))? $({ $($field),* })? => {
                        $($crate::protocol::frame::put_field!(out, $inner);)?
                        $($($crate::protocol::frame::put_field!(out, $field $(, $rule, $limit)?);)*)?
                    }
                )* }
            }

            fn read_fields(
                code: u8,
                f: &mut $crate::protocol::frame::Fields<'a>,
            ) -> Result<Option<Self>, $crate::protocol::frame::ProtocolError> {
                Ok(Some(match code {
                    $(code if code == $code => Self::$variant
                        $(($crate::protocol::frame::read_field!(f, $inner)))?
                        $({ $($field: $crate::protocol::frame::read_field!(f, $field $(, $rule, $limit)?)),* })?,
                    )*
                    _ => return Ok(None),
                }))
            }
        }
    };
}

/// Defines an enum of messages: the kind of the frame, and the fields in the order on the wire. A field's rule follows its type.
/// The caller imports the module `kind`.
#[macro_export]
macro_rules! wire_messages {
    ($(#[$doc:meta])* $visibility:vis enum $name:ident $(<$lifetime:lifetime>)? { $(
        $(#[$variant_doc:meta])*
        $kind:ident => $variant:ident
            $(($inner:ident: $inner_type:ty))?
            $({ $($(#[$field_doc:meta])* $field:ident: $type:ty $(as $rule:ident($limit:expr))?),* $(,)? })?,
    )* }) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, Debug)]
        $visibility enum $name $(<$lifetime>)? { $(
            $(#[$variant_doc])*
            $variant $(($inner_type))? $({ $($(#[$field_doc])* $field: $type),* })?,
        )* }

        $crate::protocol::frame::wire_variants!($name $(<$lifetime>)? { $(
            kind::$kind => $variant $(($inner))? $({ $($field $(: $rule($limit))?),* })?,
        )* });
    };
}

/// Implements [`Field`] for an enum: the code of the variant, then its fields.
#[macro_export]
macro_rules! wire_choice {
    ($type:ty { $($variants:tt)* }) => {
        $crate::protocol::frame::wire_variants!($type { $($variants)* });

        impl<'a> $crate::protocol::frame::Field<'a> for $type {
            fn put(&self, out: &mut impl $crate::base::bytes::ByteWriter) {
                out.put_u8($crate::protocol::frame::Variants::wire_code(self));
                $crate::protocol::frame::Variants::put_fields(self, out);
            }

            fn read(
                f: &mut $crate::protocol::frame::Fields<'a>,
                name: &'static str,
            ) -> Result<Self, $crate::protocol::frame::ProtocolError> {
                let code = f.u8(name)?;
                let read: Option<Self> = $crate::protocol::frame::Variants::read_fields(code, f)?;
                read.ok_or_else(|| f.bad_field(name, u64::from(code)))
            }
        }
    };
}

wire_struct!(StartId { count, nonce });

pub use {put_field, read_field, wire_choice, wire_messages, wire_struct, wire_variants};
