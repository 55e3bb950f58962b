//! The newest entry that a reader has passed. After an accepted loss, the log can have other entries in its place, whose events the
//! reader would skip (decision 0008).
//!
//! In cluster version 9, offsets can't show this, because the new events get the same offsets. And a consumer must know it before it
//! stores a position. So the reader compares the entry's term with the terms of a node's log.
//!
//! Here, *passed* means read or skipped. A loss is *accepted* if an operator lets the cluster continue without acknowledged entries. This
//! file only remembers and compares; its callers fetch the terms, and end the reader.

use crate::base::ids::{EntryId, LogIndex, Offset};
use crate::error::Error;

/// The default has passed nothing.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(in super::super) struct Passed {
    pub entry: EntryId,
    /// An event that the reader has got or skipped with that entry.
    offset: Offset,
}

/// How many of `terms` begin at this index or before. Each is the first entry of a term.
fn count_begun(terms: &[EntryId], index: LogIndex) -> usize {
    terms.partition_point(|first| first.index <= index)
}

impl Passed {
    pub fn note(&mut self, entry: EntryId, offset: Offset) {
        // An entry with an older term comes from a log that has replaced the passed one. The next check must find that.
        if entry.index > self.entry.index && entry.term >= self.entry.term {
            *self = Self { entry, offset };
        }
    }

    /// Like `note`, but finds the entry's term in `terms`.
    pub fn note_index(&mut self, terms: &[EntryId], index: LogIndex, offset: Offset) {
        if let Some(first) = terms[..count_begun(terms, index)].last() {
            self.note(EntryId::new(first.term, index), offset);
        }
    }

    /// An error if a committed log with these terms can't have the entry.
    pub fn check(self, terms: &[EntryId]) -> Result<(), Error> {
        let (begun, later) = terms.split_at(count_begun(terms, self.entry.index));
        let is_replaced = match begun.last() {
            // The entry is older than all terms that the node still has, so it can't be checked.
            None => false,
            // The node may only be behind.
            Some(last) if later.is_empty() => last.term > self.entry.term,
            Some(last) => last.term != self.entry.term,
        };
        if is_replaced { Err(Error::EventsLost { offset: self.offset.0, skipped: None }) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::{EntryId, LogIndex, Offset, Passed};
    use crate::base::ids::Term;

    #[test]
    fn only_a_replaced_entry_is_a_loss() {
        let id = |(term, index): &(u64, u64)| EntryId::new(Term(*term), LogIndex(*index));
        let mut passed = Passed::default();
        passed.note_index(&[(2, 1), (5, 80), (7, 101)].each_ref().map(id), LogIndex(100), Offset(9));
        passed.note(id(&(4, 120)), Offset(20));
        assert_eq!(passed, Passed { entry: id(&(5, 100)), offset: Offset(9) });
        let is_lost = |terms: &[(u64, u64)]| passed.check(&terms.iter().map(id).collect::<Vec<_>>()).is_err();
        for kept in [&[][..], &[(2, 1)], &[(2, 1), (5, 80)], &[(5, 80), (6, 101)], &[(6, 101)]] {
            assert!(!is_lost(kept), "{kept:?}");
        }
        for lost in [&[(5, 80), (6, 100)][..], &[(2, 1), (6, 50), (7, 200)], &[(4, 60), (6, 130)]] {
            assert!(is_lost(lost), "{lost:?}");
        }
    }
}
