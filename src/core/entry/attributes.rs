//! The attributes of an event: small named values.
//!
//! ```text
//! offset size field          (of one attribute; the next follows without padding)
//!      0    1 name_bytes, 1 to 255
//!      1    2 value_bytes
//!      3    n name, UTF-8
//!    3+n    m value
//! ```

use super::error::EntryError;
use super::names::{check_name, checked_text};
use crate::base::bytes::{ByteReader, ByteWriter};
use crate::base::limits::{ATTRIBUTES_BYTES_MAX, ATTRIBUTES_COUNT_MAX, ID_BYTES_MAX};

const FIXED_BYTES: usize = 3;
/// An event is not stored if another one with the same topic has this id. Of several such attributes, only the first counts.
pub const ID_ATTRIBUTE: &str = "tercet.id";
/// If an event with an id has this attribute, a repetition must share only the topic and this value.
pub const INPUT_ATTRIBUTE: &str = "tercet.input";
/// In the first write of a transaction with an id: the sum of all writes in 16 hexadecimal digits, with the producer's signature.
pub const SUM_ATTRIBUTE: &str = "tercet.sum";
/// In each write of a transaction that has several: their number.
pub const WRITES_ATTRIBUTE: &str = "tercet.writes";

/// Checks the length of an event's id.
///
/// # Errors
/// A line for the user.
pub fn check_id(id: &[u8]) -> Result<(), String> {
    match id.len() {
        1..=ID_BYTES_MAX => Ok(()),
        bytes => Err(format!("bad id: it has {bytes} bytes; use 1 to {ID_BYTES_MAX}")),
    }
}

/// The attributes of a decoded event, in the producer's order. A name may occur more than once.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct AttributesView<'a> {
    bytes: &'a [u8],
}

impl<'a> AttributesView<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, EntryError> {
        if bytes.len() > ATTRIBUTES_BYTES_MAX {
            return Err(too_large(bytes.len()));
        }
        let mut reader = ByteReader::new(bytes);
        let mut count = 0;
        while reader.left() > 0 {
            let name_bytes = usize::from(reader.u8()?);
            let value_bytes = usize::from(reader.u16()?);
            check_name(reader.take(name_bytes)?)?;
            reader.take(value_bytes)?;
            count += 1;
        }
        check_count(count)?;
        Ok(Self { bytes })
    }

    /// A view of bytes that [`AttributesView::parse`] accepted.
    pub(super) const fn assume_checked(bytes: &'a [u8]) -> Self {
        Self { bytes }
    }

    pub const fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub const fn encoded(&self) -> &'a [u8] {
        self.bytes
    }

    /// Names and values, in order.
    pub const fn iter(&self) -> Attributes<'a> {
        Attributes { bytes: self.bytes }
    }

    /// Like [`iter`](Self::iter), but faster, because the names stay bytes.
    #[inline]
    pub(super) fn iter_bytes(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let mut all = self.iter();
        std::iter::from_fn(move || all.next_bytes())
    }

    /// The value of the first attribute with this name.
    #[inline]
    pub fn get(&self, name: &str) -> Option<&'a [u8]> {
        self.iter_bytes().find(|(found, _)| *found == name.as_bytes()).map(|(_, value)| value)
    }
}

impl<'a> IntoIterator for AttributesView<'a> {
    type Item = (&'a str, &'a [u8]);
    type IntoIter = Attributes<'a>;

    fn into_iter(self) -> Attributes<'a> {
        self.iter()
    }
}

impl std::fmt::Debug for AttributesView<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// Iterator over the names and values.
#[derive(Clone, Debug)]
pub struct Attributes<'a> {
    bytes: &'a [u8],
}

impl<'a> Iterator for Attributes<'a> {
    type Item = (&'a str, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        self.next_bytes().map(|(name, value)| (checked_text(name), value))
    }
}

impl<'a> Attributes<'a> {
    fn next_bytes(&mut self) -> Option<(&'a [u8], &'a [u8])> {
        let (&[name_bytes, low, high], rest) = self.bytes.split_first_chunk::<FIXED_BYTES>()?;
        let (name, rest) = rest.split_at_checked(usize::from(name_bytes))?;
        let (value, rest) = rest.split_at_checked(usize::from(u16::from_le_bytes([low, high])))?;
        self.bytes = rest;
        Some((name, value))
    }
}

pub(super) fn attributes_bytes(attributes: &[(&str, &[u8])]) -> Result<usize, EntryError> {
    check_count(attributes.len())?;
    let mut bytes = 0usize;
    for (name, value) in attributes {
        check_name(name.as_bytes())?;
        bytes = bytes.saturating_add(FIXED_BYTES + name.len()).saturating_add(value.len());
    }
    if bytes > ATTRIBUTES_BYTES_MAX { Err(too_large(bytes)) } else { Ok(bytes) }
}

pub(super) fn encode_attributes(out: &mut Vec<u8>, attributes: &[(&str, &[u8])]) {
    for (name, value) in attributes {
        out.put_u8(name.len() as u8);
        out.put_u16(value.len() as u16);
        out.put(name.as_bytes());
        out.put(value);
    }
}

fn check_count(count: usize) -> Result<(), EntryError> {
    if count > ATTRIBUTES_COUNT_MAX {
        return Err(EntryError::Malformed("an event has more than 64 attributes"));
    }
    Ok(())
}

const fn too_large(bytes: usize) -> EntryError {
    EntryError::TooLarge { what: "the attributes of an event", bytes, limit: ATTRIBUTES_BYTES_MAX }
}
