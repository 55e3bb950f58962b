//! The first entries of the latest terms, which identify the history of a cluster.
//!
//! A cluster that starts from an older copy keeps its id, and uses indexes and terms again. The chain value of an entry shows that,
//! but only until retention deletes the entry. Two histories can part only where a term begins, because one leader writes all entries
//! of a term. So the state remembers these places, and the update of a backup compares them.
//!
//! The list is in memory, beside the producers' table, and checkpoints store it. Only applied entries change it.

use tercet_core::base::bytes::{ByteReader, ByteWriter};
use tercet_core::base::ids::{LogIndex, Term};
use tercet_core::base::layout::{LayoutError, layout};
use tercet_core::entry::EntryHeader;

/// Beyond this number of terms, the oldest term is dropped.
const TERMS_MAX: usize = u8::MAX as usize;

layout! {
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub struct TermStart {
        pub term: Term;
        /// Of the term's first entry under cluster version 9 or later.
        pub index: LogIndex, from 1;
        /// The chain value of that entry.
        pub chain: u64;
    }
}

impl TermStart {
    pub fn at(header: &EntryHeader) -> Self {
        Self { term: header.term, index: header.index, chain: header.chain() }
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct TermStarts {
    /// Ascending by index.
    starts: Vec<TermStart>,
}

impl TermStarts {
    pub fn note_entry(&mut self, header: &EntryHeader) {
        if self.starts.last().is_some_and(|last| last.term == header.term) {
            return;
        }
        if self.starts.len() == TERMS_MAX {
            self.starts.remove(0);
        }
        self.starts.push(TermStart::at(header));
    }

    /// The start of the term that has written this applied entry. `None`: the entry is too old.
    pub fn find(&self, index: LogIndex) -> Option<TermStart> {
        self.starts.iter().copied().rfind(|start| start.index <= index)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.starts.len() as u8);
        self.starts.iter().for_each(|start| out.put(&start.encode()));
    }

    pub(super) fn parse(reader: &mut ByteReader<'_>) -> Result<Self, LayoutError> {
        let count = reader.u8()?;
        let starts = (0..count).map(|_| TermStart::parse(reader)).collect::<Result<_, _>>()?;
        Ok(Self { starts })
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::Offset;
    use tercet_core::entry::{SealContext, encode_noop};

    use super::{ByteReader, LogIndex, TERMS_MAX, Term, TermStarts};

    #[test]
    fn only_the_latest_terms_are_known() {
        let mut starts = TermStarts::default();
        // Each term has ten entries, and there is one term too many.
        for index in 10..10 * (TERMS_MAX as u64 + 2) {
            let context = SealContext {
                term: Term(index / 10),
                index: LogIndex(index),
                prev_chain: 0,
                base_offset: Offset(1),
                log_time_ns: 0,
                timestamp_unix_ns: 0,
            };
            starts.note_entry(encode_noop(&context).header());
        }
        let find = |index| starts.find(LogIndex(index)).map(|start| start.index.0);
        assert_eq!([19, 20, 29, 30].map(find), [None, Some(20), Some(20), Some(30)]);
        let mut bytes = Vec::new();
        starts.encode(&mut bytes);
        assert_eq!(TermStarts::parse(&mut ByteReader::new(&bytes)), Ok(starts));
    }
}
