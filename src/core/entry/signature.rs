//! Attributes that count only in the events of one producer, such as a due time.

use super::partition::consumer_of;
use crate::base::checksum::crc32;

/// Ties the value of an attribute to its producer, so that the value has no effect in a copy of the event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Signature(u32);

impl Signature {
    pub fn of(producer: &str) -> Self {
        Self(crc32(consumer_of(producer).as_bytes()))
    }

    /// Appends a space and eight hexadecimal digits.
    pub fn sign(self, text: impl std::fmt::Display) -> String {
        format!("{text} {:08x}", self.0)
    }

    /// The text of a value that this producer has signed.
    pub fn verify(self, value: &[u8]) -> Option<&str> {
        let (text, _) = str::from_utf8(value).ok()?.split_once(' ')?;
        (self.sign(text).as_bytes() == value).then_some(text)
    }
}
