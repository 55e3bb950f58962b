//! The chain values of this node's newest entries.
//!
//! Index and term do not identify an entry after a data directory was rolled back: its node may vote twice in a term, and
//! two leaders may write different entries with the same index and term. The chain value does, and it also covers all
//! entries before.
//!
//! `divergence.rs` compares these values with the leader's. They are kept in memory, apart from the entries, which can be dropped earlier.

use std::collections::VecDeque;

use tercet_core::base::ids::LogIndex;

/// Values to keep. A leader never goes back further than its window before the follower's last or committed entry.
const KEPT_MAX: usize = 8192;

/// Chain values by index, up to the end of the log.
#[derive(Clone, Debug)]
pub struct RecentChains {
    values: VecDeque<u64>,
    last: LogIndex,
}

impl Default for RecentChains {
    /// The list never grows later, because that can need a system call.
    fn default() -> Self {
        Self { values: VecDeque::with_capacity(KEPT_MAX), last: LogIndex::ZERO }
    }
}

impl RecentChains {
    /// Adds the value of the next entry. An entry that does not follow the last one starts a new log.
    pub fn push(&mut self, index: LogIndex, chain: u64) {
        if index != self.last.next() {
            self.values.clear();
        }
        if self.values.len() == KEPT_MAX {
            self.values.pop_front();
        }
        self.values.push_back(chain);
        self.last = index;
    }

    /// Removes the values from `first_removed` on. `chain` is the value of the entry before.
    pub fn truncate_from(&mut self, first_removed: LogIndex, chain: u64) {
        let removed = self.last.next().since(first_removed) as usize;
        // The value of the new last entry is removed too, and pushed again. So it is present even if it had been dropped before.
        self.values.truncate(self.values.len().saturating_sub(removed + 1));
        self.last = first_removed.prev().prev();
        self.push(first_removed.prev(), chain);
    }

    /// The value of the entry at `index`, if it is kept.
    pub fn at(&self, index: LogIndex) -> Option<u64> {
        let back = self.last.0.checked_sub(index.0)? as usize;
        self.values.len().checked_sub(back + 1).map(|place| self.values[place])
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::LogIndex;

    use super::{KEPT_MAX, RecentChains};

    #[test]
    fn newest_chain_values_are_kept() {
        let mut chains = RecentChains::default();
        for index in 5..=9 {
            chains.push(LogIndex(index), index * 10);
        }
        let known = |chains: &RecentChains| -> Vec<Option<u64>> {
            [4, 5, 7, 8, 9, 10].map(|index| chains.at(LogIndex(index))).to_vec()
        };
        assert_eq!(known(&chains), [None, Some(50), Some(70), Some(80), Some(90), None]);
        chains.truncate_from(LogIndex(8), 70);
        assert_eq!(known(&chains), [None, Some(50), Some(70), None, None, None]);
        chains.push(LogIndex(8), 81);
        assert_eq!(known(&chains), [None, Some(50), Some(70), Some(81), None, None]);
        chains.truncate_from(LogIndex(3), 20);
        assert_eq!((chains.at(LogIndex(2)), chains.at(LogIndex(5))), (Some(20), None));
        chains.push(LogIndex(100), 7);
        assert_eq!((chains.at(LogIndex(2)), chains.at(LogIndex(100))), (None, Some(7)), "a new log");
        (101..101 + KEPT_MAX as u64).for_each(|index| chains.push(LogIndex(index), 1));
        assert_eq!((chains.at(LogIndex(100)), chains.at(LogIndex(101))), (None, Some(1)));
    }
}
