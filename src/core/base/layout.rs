//! Describes stored bytes of a fixed size. The struct, its encoder, its decoder and its table in `docs/internals/PROTOCOL.md`
//! follow from one [`layout!`]. Entry headers and events are not copied when they are read, so they use `zerocopy` instead.
//!
//! | in a layout | meaning |
//! |---|---|
//! | `[magic M]` | it starts with these bytes, and ends with the CRC32 of all bytes before that |
//! | `[magic M, version V]` | the same, and this `u32` follows the magic |
//! | `from A`, `to B` | other values of the field are invalid. Counters such as [`Term`] always end at [`COUNTER_MAX`] |
//! | a field `version` | with `from` and `to`, for several versions. Other values come from a newer build, and are no damage |
//! | `reserved N` | this many zeros follow the field |

use super::bytes::{ByteReader, ShortInput};
use super::checksum::crc32;
use super::ids::{
    COUNTER_MAX, ClusterId, Epoch, GroupId, Incarnation, LogIndex, NodeId, Offset, ProducerId, Sequence, Term,
};

/// Why bytes can't be decoded with a layout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LayoutError {
    Short(ShortInput),
    /// The magic or the checksum is wrong.
    Damaged,
    /// Intact, but written by a newer build.
    UnknownVersion(u32),
    /// A reserved byte is not zero.
    Reserved,
    OutOfRange(&'static str),
}

impl From<ShortInput> for LayoutError {
    fn from(short: ShortInput) -> Self {
        Self::Short(short)
    }
}

/// The description of a layout, for its table.
pub struct Layout {
    pub name: &'static str,
    /// Empty: the layout has neither a magic nor a checksum.
    pub magic: &'static [u8],
    pub version: Option<u32>,
    pub fields: &'static [Field],
}

pub struct Field {
    pub name: &'static str,
    pub bytes: usize,
    pub comment: &'static str,
    /// The inclusive limits `from` and `to` of the value.
    pub least: Option<u64>,
    pub most: Option<u64>,
    /// The number of zeros after the field.
    pub reserved_bytes: usize,
}

/// The type of a field. Integers are little-endian.
pub trait Stored: Sized {
    const BYTES: usize;

    /// `bytes` has exactly [`Self::BYTES`].
    fn write(&self, bytes: &mut [u8]);

    /// `None`: the type has no such value.
    fn from_bytes(bytes: &[u8]) -> Option<Self>;
}

macro_rules! stored_as {
    ($($type:ty: $int:ty, |$value:ident| $to:expr, |$raw:ident| $from:expr;)*) => {$(
        impl Stored for $type {
            const BYTES: usize = size_of::<$int>();

            #[inline]
            fn write(&self, bytes: &mut [u8]) {
                let $value = *self;
                bytes.copy_from_slice(&<$int>::to_le_bytes($to));
            }

            #[inline]
            fn from_bytes(bytes: &[u8]) -> Option<Self> {
                let $raw = <$int>::from_le_bytes(bytes.try_into().ok()?);
                $from
            }
        }
    )*};
    (integers $($type:ty),*) => { stored_as! { $($type: $type, |value| value, |raw| Some(raw);)* } };
    (ids $($type:ident($int:ty)),*) => { stored_as! { $($type: $int, |id| id.0, |raw| Some(Self(raw));)* } };
    (counters $($type:ident),*) => {
        stored_as! { $($type: u64, |counter| counter.0, |raw| (raw <= COUNTER_MAX).then_some(Self(raw));)* }
    };
}

stored_as!(integers u8, u16, u32, u64);
stored_as!(ids ClusterId(u128), Incarnation(u128), Epoch(u32), GroupId(u16), NodeId(u16));
stored_as!(counters Term, LogIndex, Offset, Sequence, ProducerId);
stored_as! {
    bool: u8, |value| u8::from(value), |raw| (raw <= 1).then_some(raw == 1);
    super::durability::Durability: u8, |value| value.code(), |raw| Self::from_code(raw);
}

impl<const N: usize> Stored for [u8; N] {
    const BYTES: usize = N;

    #[inline]
    fn write(&self, bytes: &mut [u8]) {
        bytes.copy_from_slice(self);
    }

    #[inline]
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok()
    }
}

impl Layout {
    /// Position of the first field.
    pub const fn start(&self) -> usize {
        self.magic.len() + if self.version.is_some() { 4 } else { 0 }
    }

    /// The encoded size. A layout with a magic ends with a checksum of 4 bytes.
    pub const fn bytes(&self) -> usize {
        let mut bytes = self.start() + if self.magic.is_empty() { 0 } else { 4 };
        let mut at = 0;
        while at < self.fields.len() {
            bytes += self.fields[at].bytes + self.fields[at].reserved_bytes;
            at += 1;
        }
        bytes
    }

    /// Writes magic, version and checksum around the encoded fields. Does nothing for a layout without a magic.
    #[inline]
    pub fn seal(&self, bytes: &mut [u8]) {
        let Some((covered, crc)) = bytes.split_last_chunk_mut().filter(|_| !self.magic.is_empty()) else {
            return;
        };
        covered[..self.magic.len()].copy_from_slice(self.magic);
        self.version.inspect(|version| version.write(&mut covered[self.magic.len()..self.start()]));
        *crc = crc32(covered).to_le_bytes();
    }

    /// Checks magic, checksum and version of a layout that has a magic. The checksum comes first: a damaged version number is damage,
    /// not a newer build.
    pub fn check_seal(&self, bytes: &[u8]) -> Result<(), LayoutError> {
        let is_intact = |(covered, crc): (&[u8], &[u8; 4])| *crc == crc32(covered).to_le_bytes();
        let mut reader = ByteReader::new(bytes);
        if reader.take(self.magic.len())? != self.magic || !bytes.split_last_chunk().is_some_and(is_intact) {
            return Err(LayoutError::Damaged);
        }
        match self.version.map(|_| reader.u32()).transpose()? {
            Some(found) if self.version != Some(found) => Err(LayoutError::UnknownVersion(found)),
            _ => Ok(()),
        }
    }
}

impl Field {
    /// Most fields need no [`check`](Self::check). Skipping it matters for long lists, such as the erasures.
    #[inline]
    pub const fn needs_check(&self) -> bool {
        self.least.is_some() || self.most.is_some() || self.reserved_bytes > 0
    }

    /// Checks the limits `from` and `to`, and the reserved zeros. `bytes` begins with this field.
    #[inline]
    pub fn check(&self, bytes: &[u8]) -> Result<(), LayoutError> {
        let (value, rest) = bytes.split_at(self.bytes);
        let number = value.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte));
        if !(self.least.unwrap_or(0)..=self.most.unwrap_or(u64::MAX)).contains(&number) {
            return Err(match self.name {
                "version" => LayoutError::UnknownVersion(number as u32),
                name => LayoutError::OutOfRange(name),
            });
        }
        if rest[..self.reserved_bytes].iter().any(|byte| *byte != 0) {
            return Err(LayoutError::Reserved);
        }
        Ok(())
    }
}

/// Defines a struct whose fields are stored in this order. Their comments also stand in `docs/internals/PROTOCOL.md`.
#[macro_export]
macro_rules! layout {
    (@option) => { None };
    (@option $value:expr) => { Some($value as _) };
    ($(#[$attribute:meta])* $vis:vis struct $name:ident $([magic $magic:expr $(, version $version:expr)?])? { $(
        $(#[doc = $comment:literal])*
        $field_vis:vis $field:ident: $type:ty $(, from $least:expr)? $(, to $most:expr)? $(, reserved $zeros:expr)?;
    )* }) => {
        $(#[$attribute])*
        $vis struct $name { $($(#[doc = $comment])* $field_vis $field: $type,)* }

        impl $name {
            pub const LAYOUT: $crate::base::layout::Layout = $crate::base::layout::Layout {
                name: stringify!($name),
                magic: { let _magic: &[u8] = &[]; $(let _magic = $magic;)? _magic },
                version: layout!(@option $($($version)?)?),
                fields: &[$($crate::base::layout::Field {
                    name: stringify!($field),
                    bytes: <$type as $crate::base::layout::Stored>::BYTES,
                    comment: concat!($($comment),*),
                    least: layout!(@option $($least)?),
                    most: layout!(@option $($most)?),
                    reserved_bytes: 0 $(+ $zeros)?,
                }),*],
            };
            pub const BYTES: usize = Self::LAYOUT.bytes();

            pub fn encode(&self) -> [u8; Self::BYTES] {
                let mut bytes = [0; Self::BYTES];
                let mut _at = const { Self::LAYOUT.start() };
                $(
                    let end = _at + <$type as $crate::base::layout::Stored>::BYTES;
                    $crate::base::layout::Stored::write(&self.$field, &mut bytes[_at..end]);
                    _at = end $(+ $zeros)?;
                )*
                Self::LAYOUT.seal(&mut bytes);
                bytes
            }

            /// Decodes and checks the next bytes. Invalid input gives an error, and never a panic.
            pub fn parse(
                reader: &mut $crate::base::bytes::ByteReader<'_>,
            ) -> Result<Self, $crate::base::layout::LayoutError> {
                let bytes = reader.take(Self::BYTES)?;
                if !Self::LAYOUT.magic.is_empty() {
                    Self::LAYOUT.check_seal(bytes)?;
                }
                let [$($field),*] = Self::LAYOUT.fields else { unreachable!("the layout has these fields") };
                let mut _at = const { Self::LAYOUT.start() };
                Ok(Self { $($field: {
                    let end = _at + <$type as $crate::base::layout::Stored>::BYTES;
                    let Some(value) = $crate::base::layout::Stored::from_bytes(&bytes[_at..end]) else {
                        return Err($crate::base::layout::LayoutError::OutOfRange($field.name));
                    };
                    if $field.needs_check() {
                        $field.check(&bytes[_at..])?;
                    }
                    _at = end $(+ $zeros)?;
                    value
                }),* })
            }
        }
    };
}
pub use layout;

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::LayoutError;
    use crate::base::bytes::ByteReader;
    use crate::base::ids::Term;

    layout! {
        #[derive(PartialEq, Debug)]
        struct Sample [magic b"AB", version 2] {
            count: u16, from 1, to 300, reserved 1;
            term: Term;
            is_set: bool;
        }
    }

    #[test]
    fn each_rule_is_checked() {
        let sample = Sample { count: 300, term: Term(1 << 62), is_set: true };
        let read = |bytes: &[u8]| Sample::parse(&mut ByteReader::new(bytes));
        let read_changed = |at: usize, byte: u8| {
            let mut bytes = sample.encode();
            bytes[at] = byte;
            assert_eq!(read(&bytes), Err(LayoutError::Damaged));
            let crc = crate::base::checksum::crc32(&bytes[..18]);
            bytes[18..].copy_from_slice(&crc.to_le_bytes());
            read(&bytes).unwrap_err()
        };
        assert_eq!(sample.encode()[..18], *b"AB\x02\0\0\0\x2c\x01\0\0\0\0\0\0\0\0\x40\x01");
        assert_eq!(read(&sample.encode()).as_ref(), Ok(&sample));
        assert_matches!(read(&sample.encode()[..21]), Err(LayoutError::Short(_)));
        assert_eq!(read_changed(1, b'C'), LayoutError::Damaged);
        assert_eq!(read_changed(2, 3), LayoutError::UnknownVersion(3));
        assert_eq!(read_changed(6, 0x2d), LayoutError::OutOfRange("count"));
        assert_eq!(read(&Sample { count: 0, ..sample }.encode()), Err(LayoutError::OutOfRange("count")));
        assert_eq!(read_changed(8, 1), LayoutError::Reserved);
        assert_eq!(read_changed(9, 1), LayoutError::OutOfRange("term"));
        assert_eq!(read_changed(17, 2), LayoutError::OutOfRange("is_set"));
    }
}
