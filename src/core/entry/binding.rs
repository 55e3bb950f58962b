//! What belongs to a consumer besides its position: its filter, and the table with its state.
//!
//! From cluster version 10 on, the leader protects a binding: it refuses a program with other topics or another state. Before that, each
//! opening has replaced the binding, so the stored one can be that of a wrong program. Such a binding is not protected, and keeps the
//! encoding of release 0.5: one text, with the table in a second line.

use super::error::EntryError;
use crate::base::bytes::{ByteReader, ByteWriter};
use crate::base::layout::layout;
use crate::base::limits::STORED_FILTER_BYTES_MAX;

const INVALID: EntryError = EntryError::Malformed("a consumer has an invalid filter");

layout! {
    pub(super) struct BindingHeader {
        filter_bytes: u16, from 1, to STORED_FILTER_BYTES_MAX;
        table_bytes: u8;
        /// 1: the consumer's program receives retried dead letters.
        takes_retries: u8, to 1;
    }
}

/// `Text` is a borrowed or a shared string.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Binding<Text> {
    /// Empty: not known.
    pub filter: Text,
    /// Empty: the consumer has no state.
    pub table: Text,
    pub is_protected: bool,
    /// The program that has opened the consumer last receives retried dead letters. One of release 0.5 doesn't.
    pub takes_retries: bool,
}

impl<Text: AsRef<str>> Binding<Text> {
    pub fn borrowed(&self) -> Binding<&str> {
        let Self { is_protected, takes_retries, .. } = *self;
        Binding { filter: self.filter.as_ref(), table: self.table.as_ref(), is_protected, takes_retries }
    }
}

impl<'a> Binding<&'a str> {
    pub const NONE: Self = Self { filter: "", table: "", is_protected: false, takes_retries: false };

    pub fn to_owned<Text: From<&'a str>>(self) -> Binding<Text> {
        let Self { filter, table, is_protected, takes_retries } = self;
        Binding { filter: filter.into(), table: table.into(), is_protected, takes_retries }
    }

    pub const fn is_none(self) -> bool {
        self.filter.is_empty() && self.table.is_empty()
    }

    /// The size that counts towards [`STORED_FILTER_BYTES_MAX`].
    pub const fn text_bytes(self) -> usize {
        self.filter.len() + if self.table.is_empty() { 0 } else { 1 + self.table.len() }
    }

    /// The text of a binding that is not protected.
    pub fn to_lines(self) -> String {
        if self.table.is_empty() {
            self.filter.to_owned()
        } else {
            format!("{}\n{}", self.filter, self.table)
        }
    }

    pub fn encode(self, out: &mut Vec<u8>) {
        assert!(
            (1..=STORED_FILTER_BYTES_MAX).contains(&self.text_bytes()),
            "the leader refuses a longer binding"
        );
        if !self.is_protected {
            out.put_u16(self.text_bytes() as u16);
            return out.put(self.to_lines().as_bytes());
        }
        let header = BindingHeader {
            filter_bytes: self.filter.len() as u16,
            table_bytes: self.table.len() as u8,
            takes_retries: self.takes_retries.into(),
        };
        out.put(&header.encode());
        out.put(self.filter.as_bytes());
        out.put(self.table.as_bytes());
    }

    /// The caller knows from a kind or a flag which encoding follows.
    pub fn parse(reader: &mut ByteReader<'a>, is_protected: bool) -> Result<Self, EntryError> {
        let binding = if is_protected {
            let BindingHeader { filter_bytes, table_bytes, takes_retries } = BindingHeader::parse(reader)?;
            let filter = read_text(reader, filter_bytes.into())?;
            let table = read_text(reader, table_bytes.into())?;
            Self { filter, table, is_protected, takes_retries: takes_retries == 1 }
        } else {
            let bytes = reader.u16()?;
            let lines = read_text(reader, bytes.into())?;
            let (filter, table) =
                lines.split_once('\n').filter(|(_, table)| !table.is_empty()).unwrap_or((lines, ""));
            Self { filter, table, ..Self::NONE }
        };
        (1..=STORED_FILTER_BYTES_MAX).contains(&binding.text_bytes()).then_some(binding).ok_or(INVALID)
    }
}

fn read_text<'a>(reader: &mut ByteReader<'a>, bytes: usize) -> Result<&'a str, EntryError> {
    str::from_utf8(reader.take(bytes)?).map_err(|_| INVALID)
}

#[cfg(test)]
mod tests {
    use super::{Binding, ByteReader};

    #[test]
    fn binding_of_release_0_5_keeps_its_bytes() {
        for (bytes, filter, table) in
            [(&b"\x03\0a b"[..], "a b", ""), (b"\x03\0*\nt", "*", "t"), (b"\x02\0\nt", "", "t")]
        {
            let binding = Binding::parse(&mut ByteReader::new(bytes), false).unwrap();
            assert_eq!(binding, Binding { filter, table, ..Binding::NONE });
            let mut encoded = Vec::new();
            binding.encode(&mut encoded);
            assert_eq!(encoded, bytes);
        }
    }

    #[test]
    fn protected_binding_is_decoded() {
        let binding = Binding { filter: "a b*", table: "totals", is_protected: true, takes_retries: true };
        let mut encoded = Vec::new();
        binding.encode(&mut encoded);
        assert_eq!(Binding::parse(&mut ByteReader::new(&encoded), true), Ok(binding));
        assert!(Binding::parse(&mut ByteReader::new(&encoded[..8]), true).is_err());
    }
}
