//! Makes the log of a backup, of new entries and of the parts of the old backup.

use tercet_core::base::ids::{LogIndex, Term};
use tercet_core::entry::{Entry, EntryHeader, EntryKind};

use super::error::BackupError;
use super::manifest::{LogPart, OBJECT_BYTES};
use super::part_header::PartHeader;
use super::tree::Tree;
use crate::lifecycle::NodeFailure;
use crate::log::layout::ENTRIES_POSITION;

/// The last entry of a log.
#[derive(Clone, Copy)]
struct End {
    index: LogIndex,
    term: Term,
    chain: u64,
}

/// Checks that each entry and each part continues the chain.
pub(super) struct LogBuilder<'a> {
    tree: &'a Tree,
    parts: Vec<LogPart>,
    /// The part that is being filled, with room for its head.
    open: Option<(PartHeader, Vec<u8>)>,
    end: End,
}

impl<'a> LogBuilder<'a> {
    pub fn new(tree: &'a Tree, first: &EntryHeader) -> Self {
        // The term of the entry before is not known. The first entry's term will do, because terms only must not fall.
        let term = if first.index == LogIndex(1) { Term::ZERO } else { first.term };
        let end = End { index: first.index.prev(), term, chain: first.prev_chain };
        Self { tree, parts: Vec::new(), open: None, end }
    }

    pub const fn next_index(&self) -> LogIndex {
        self.end.index.next()
    }

    fn check_chain(&self, index: LogIndex, prev_chain: u64) -> Result<(), NodeFailure> {
        assert_eq!(index, self.next_index(), "a log has no gap");
        if prev_chain == self.end.chain {
            return Ok(());
        }
        Err(NodeFailure::Damaged(format!("the entry at index {index} does not continue the log; try again")))
    }

    pub fn append(&mut self, entry: &Entry) -> Result<(), BackupError> {
        let header = entry.header();
        self.check_chain(header.index, header.prev_chain)?;
        if self.open.as_ref().is_some_and(|(_, bytes)| bytes.len() + entry.len_bytes() > OBJECT_BYTES) {
            self.end_part()?;
        }
        let (part, bytes) = self.open.get_or_insert_with(|| {
            let part = PartHeader {
                base_index: header.index,
                base_offset: header.base_offset,
                base_chain: self.end.chain,
                base_term: self.end.term,
                last_index: self.end.index,
                last_chain: self.end.chain,
                last_term: self.end.term,
                last_configuration: LogIndex::ZERO,
                last_trim: LogIndex::ZERO,
            };
            let mut bytes = Vec::with_capacity(OBJECT_BYTES);
            bytes.resize(ENTRIES_POSITION as usize, 0);
            (part, bytes)
        });
        bytes.extend_from_slice(entry.bytes());
        self.end = End { index: header.index, term: header.term, chain: entry.chain() };
        *part = PartHeader {
            last_index: header.index,
            last_chain: self.end.chain,
            last_term: header.term,
            ..*part
        };
        match header.kind {
            EntryKind::Configuration => part.last_configuration = header.index,
            EntryKind::Trim => part.last_trim = header.index,
            _ => {}
        }
        Ok(())
    }

    pub fn reuse(&mut self, part: &LogPart) -> Result<(), BackupError> {
        self.check_chain(part.header.base_index, part.header.base_chain)?;
        self.end_part()?;
        let header = PartHeader { base_term: self.end.term, ..part.header };
        self.parts.push(LogPart { header, object: part.object.clone() });
        self.end = End { index: header.last_index, term: header.last_term, chain: header.last_chain };
        Ok(())
    }

    fn end_part(&mut self) -> Result<(), BackupError> {
        let Some((header, mut bytes)) = self.open.take() else { return Ok(()) };
        let head = header.encode_head(self.tree.cluster_id(), bytes.len() as u64, true);
        bytes[..head.len()].copy_from_slice(&head);
        self.parts.push(LogPart { header, object: self.tree.upload(bytes)? });
        Ok(())
    }

    pub fn finish(mut self) -> Result<Vec<LogPart>, BackupError> {
        self.end_part()?;
        Ok(self.parts)
    }
}
