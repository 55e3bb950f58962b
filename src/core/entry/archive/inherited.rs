//! Keeps the list of erasures out of most configuration entries.
//!
//! Each erasure is a new configuration. With the whole list in each one, the log would grow with the square of their number. So from
//! cluster version 10 on, an entry lists only the new erasures, and *inherits* the others from the configuration before it. A checkpoint
//! has the whole list, so the entries after it need no earlier ones.
//!
//! An entry always lists the newest erasure, which is all that most readers need.

use super::{ArchiveRules, Erasure};
use crate::entry::EntryError;

impl ArchiveRules {
    /// These rules as an entry stores them after the `previous` ones.
    pub(in super::super) fn shorten_after(&self, previous: &Self) -> Self {
        let new = self.erasures.iter().rev().take_while(|erasure| erasure.since > previous.index).count();
        let (older, listed) = self.erasures.split_at(self.erasures.len().saturating_sub(new.max(1)));
        let short = Self { erasures: listed.to_vec(), inherited: older.len() as u16, ..self.clone() };

        // A change that does more than drop the oldest erasures and add new ones needs the whole list.
        let mut restored = short.clone();
        let is_equal = restored.inherit(previous).is_ok() && restored == *self;
        if is_equal { short } else { self.clone() }
    }

    /// Adds the inherited erasures: the last ones of `previous` that no listed one replaces.
    ///
    /// # Errors
    /// `previous` has too few erasures. The list then has those that are known.
    pub fn inherit(&mut self, previous: &Self) -> Result<(), EntryError> {
        assert_eq!(previous.inherited, 0, "the previous rules are whole");
        let count = usize::from(std::mem::take(&mut self.inherited));
        if count == 0 {
            return Ok(());
        }
        let to_number = |erasure: &Erasure| u128::from_le_bytes(erasure.selector);
        let mut listed = Vec::from_iter(self.erasures.iter().map(to_number));
        listed.sort_unstable();
        let mut all = Vec::with_capacity(previous.erasures.len() + listed.len());
        all.extend_from_slice(&previous.erasures);
        all.retain(|erasure| listed.binary_search(&to_number(erasure)).is_err());
        let dropped = all.len().checked_sub(count);
        all.drain(..dropped.unwrap_or(0));
        all.append(&mut self.erasures);
        self.erasures = all;
        dropped.map(drop).ok_or(EntryError::Malformed("the previous configuration lacks inherited erasures"))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ArchiveRules, Erasure};
    use crate::base::ids::{LogIndex, Offset};

    /// Each erasure is its selector and its index. The rules have the index of the last one.
    fn rules(erasures: &[(u8, u64)]) -> ArchiveRules {
        let to_erasure = |&(selector, index): &(u8, u64)| Erasure {
            topic_crc: 1,
            selector: [selector; 16],
            before: Offset(index),
            since: LogIndex(index),
        };
        let erasures = Vec::from_iter(erasures.iter().map(to_erasure));
        let index = erasures.last().map_or(LogIndex(100), |newest| newest.since);
        ArchiveRules { index, erasures, ..ArchiveRules::default() }
    }

    #[test]
    fn entry_lists_only_new_erasures() {
        let previous = rules(&[(1, 1), (2, 2), (3, 3)]);
        for (next, listed) in [
            (rules(&[(1, 1), (2, 2), (3, 3)]), 1),
            (rules(&[(1, 1), (2, 2), (3, 3), (4, 4)]), 1),
            (rules(&[(1, 1), (3, 3), (2, 4)]), 1),
            (rules(&[(3, 3), (4, 4), (5, 4)]), 2),
            (rules(&[(1, 1), (3, 3), (4, 4)]), 3),
            (rules(&[]), 0),
        ] {
            let mut short = next.shorten_after(&previous);
            assert_eq!((short.erasures.len(), short.newest_erasure()), (listed, next.newest_erasure()));
            short.inherit(&previous).unwrap();
            assert_eq!(short, next);
        }
    }

    #[test]
    fn missing_erasures_are_an_error() {
        let mut short = rules(&[(1, 1), (2, 2), (3, 3)]).shorten_after(&rules(&[(1, 1), (2, 2)]));
        assert!(short.inherit(&rules(&[(2, 2)])).is_err());
        assert_eq!(short, rules(&[(2, 2), (3, 3)]));
    }
}
