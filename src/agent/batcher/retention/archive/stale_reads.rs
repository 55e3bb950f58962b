//! Warns if a node may have served erased events.
//!
//! A node that was down, frozen or cut off doesn't know the latest erasures. It can't refuse its readers until it has caught up,
//! because reads must work without a leader. So it warns when it gets an erasure late. An old copy of a directory may never get the
//! erasure, so a node also warns of reads before its first leader.

use crate::base::clock::NS_PER_S;
use crate::base::ids::LogIndex;
use crate::entry::ArchiveRules;
use crate::metrics::{Counters, names};

/// An erasure is late if it arrives this long after it was written. Replication usually takes less, and clocks differ by less.
const LATE_NS: u64 = NS_PER_S;
/// The shortest time between two warnings. A node that catches up can get thousands of erasures.
const WARN_EVERY_NS: u64 = 10 * NS_PER_S;

const LATE_ERASURE: &str = "this node has got an erasure late; if it had readers meanwhile, check whether they have stored erased events";
const EARLY_READ: &str = "this node serves events before it has reached a leader, including any that were erased while it was \
                          down; if it runs on an old copy of its directory, stop it";

pub(super) struct StaleReads {
    counters: Counters,
    /// The node has had neither a leader nor a reader since its start.
    is_starting: bool,
    last_erasure: LogIndex,
    /// An erasure has arrived late, and no warning has followed yet.
    has_late_erasure: bool,
    next_warning_ns: u64,
}

fn index_of_last_erasure(rules: &ArchiveRules) -> LogIndex {
    rules.erasures.last().map_or(LogIndex::ZERO, |erasure| erasure.since)
}

impl StaleReads {
    pub fn new(rules: &ArchiveRules, counters: &Counters) -> Self {
        Self {
            counters: counters.clone(),
            is_starting: true,
            last_erasure: index_of_last_erasure(rules),
            has_late_erasure: false,
            next_warning_ns: 0,
        }
    }

    /// A leader has written these new rules `age_ns` ago.
    pub fn note_rules(&mut self, rules: &ArchiveRules, age_ns: u64) {
        let last_erasure = index_of_last_erasure(rules);
        self.has_late_erasure |= last_erasure > self.last_erasure && age_ns >= LATE_NS;
        self.last_erasure = last_erasure;
    }

    /// Returns the warning that is due, and records it as given. The caller polls this, and logs the text.
    pub fn take_warning(&mut self, has_leader: bool, now_ns: u64) -> Option<&'static str> {
        if self.has_late_erasure && now_ns >= self.next_warning_ns {
            self.has_late_erasure = false;
            self.next_warning_ns = now_ns + WARN_EVERY_NS;
            return Some(LATE_ERASURE);
        }
        self.is_starting &= !has_leader;
        let has_counted = |name| self.counters.value(name).is_some_and(|count| count > 0);
        if self.is_starting && (has_counted(names::ENTRIES_DELIVERED) || has_counted(names::ARCHIVE_READS)) {
            self.is_starting = false;
            return Some(EARLY_READ);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::{
        ArchiveRules, Counters, EARLY_READ, LATE_ERASURE, LATE_NS, LogIndex, StaleReads, WARN_EVERY_NS, names,
    };
    use crate::base::ids::Offset;
    use crate::entry::Erasure;

    fn erased_at(index: u64) -> ArchiveRules {
        let erasure = Erasure { topic_crc: 0, selector: [0; 16], before: Offset(9), since: LogIndex(index) };
        ArchiveRules { erasures: vec![erasure], ..ArchiveRules::default() }
    }

    #[test]
    fn only_late_erasures_are_reported() {
        let mut stale = StaleReads::new(&erased_at(1), &Counters::new());
        let mut check = |index, age_ns, now_ns| {
            stale.note_rules(&erased_at(index), age_ns);
            stale.take_warning(true, now_ns)
        };
        assert_eq!(check(1, LATE_NS, 0), None, "the erasure was known");
        assert_eq!(check(2, LATE_NS - 1, 0), None);
        assert_eq!(check(3, LATE_NS, 0), Some(LATE_ERASURE));
        assert_eq!(check(4, LATE_NS, WARN_EVERY_NS - 1), None);
        assert_eq!(check(4, 0, WARN_EVERY_NS), Some(LATE_ERASURE), "the warning has waited");
        assert_eq!(check(4, 0, 2 * WARN_EVERY_NS), None);
    }

    #[test]
    fn reads_before_the_first_leader_are_reported_once() {
        for (had_leader, warning) in [(false, Some(EARLY_READ)), (true, None)] {
            let counters = Counters::new();
            let mut stale = StaleReads::new(&ArchiveRules::default(), &counters);
            assert_eq!(stale.take_warning(had_leader, 0), None);
            counters.register(names::ARCHIVE_READS).increment();
            assert_eq!(stale.take_warning(false, 0), warning);
            assert_eq!(stale.take_warning(false, 0), None);
        }
    }
}
