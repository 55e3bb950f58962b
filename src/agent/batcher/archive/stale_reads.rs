//! Warns if a node may have served erased events.
//!
//! A node that was down or cut off, or that runs on an old copy of its directory, doesn't know the latest erasures. It can't refuse
//! its readers until it has caught up, because reads must work without a leader. So it notices such reads, and its log says so.

use crate::base::clock::NS_PER_S;
use crate::base::ids::LogIndex;
use crate::entry::ArchiveRules;
use crate::metrics::{Counters, names};

/// An election or a usual restart is over sooner.
const LONG_ABSENCE_NS: u64 = 2 * NS_PER_S;

/// The time from a start or the loss of the leader until the node has all committed entries.
struct Absence {
    /// `None` until the first check.
    since_ns: Option<u64>,
    reads_before: u64,
    has_warned_of_duration: bool,
    has_warned_of_erasure: bool,
}

pub(super) struct StaleReads {
    counters: Counters,
    absence: Option<Absence>,
    last_erasure: LogIndex,
}

fn index_of_last_erasure(rules: &ArchiveRules) -> LogIndex {
    rules.erasures.last().map_or(LogIndex::ZERO, |erasure| erasure.since)
}

/// A number that grows whenever the node sends events to a reader.
fn count_reads(counters: &Counters) -> u64 {
    [names::ENTRIES_DELIVERED, names::ARCHIVE_READS].into_iter().filter_map(|name| counters.value(name)).sum()
}

impl Absence {
    const fn new(reads_before: u64) -> Self {
        Self { since_ns: None, reads_before, has_warned_of_duration: false, has_warned_of_erasure: false }
    }
}

impl StaleReads {
    pub fn new(rules: &ArchiveRules, counters: &Counters) -> Self {
        Self {
            counters: counters.clone(),
            absence: Some(Absence::new(0)),
            last_erasure: index_of_last_erasure(rules),
        }
    }

    /// Returns a warning. The node lacks `missing` committed entries; `None`: it has no leader.
    pub fn check(&mut self, rules: &ArchiveRules, missing: Option<u64>, now_ns: u64) -> Option<&'static str> {
        let last_erasure = index_of_last_erasure(rules);
        let has_new_erasure = last_erasure > self.last_erasure;
        self.last_erasure = last_erasure;
        if missing.is_none() && self.absence.is_none() {
            self.absence = Some(Absence::new(count_reads(&self.counters)));
        }
        let absence = self.absence.as_mut()?;
        let is_long = now_ns >= *absence.since_ns.get_or_insert(now_ns) + LONG_ABSENCE_NS;
        let has_served = || count_reads(&self.counters) > absence.reads_before;
        let warning = if has_new_erasure && !absence.has_warned_of_erasure && has_served() {
            absence.has_warned_of_erasure = true;
            Some(
                "this node has served events before it had caught up with an erasure; check whether its readers have stored \
                 erased events",
            )
        } else if missing.is_none() && is_long && !absence.has_warned_of_duration && has_served() {
            absence.has_warned_of_duration = true;
            Some(
                "this node serves events without a leader, including any that the cluster has erased meanwhile; if it runs on an \
                 old copy of its directory, stop it",
            )
        } else {
            None
        };
        if missing == Some(0) {
            self.absence = None;
        }
        warning
    }
}

#[cfg(test)]
mod tests {
    use super::{ArchiveRules, Counters, LONG_ABSENCE_NS, LogIndex, StaleReads, names};
    use crate::base::ids::Offset;
    use crate::entry::Erasure;

    fn erased_at(index: u64) -> ArchiveRules {
        let erasure = Erasure { topic_crc: 0, selector: [0; 16], before: Offset(9), since: LogIndex(index) };
        ArchiveRules { erasures: vec![erasure], ..ArchiveRules::default() }
    }

    #[test]
    fn only_reads_before_a_missed_erasure_are_reported() {
        let counters = Counters::new();
        let reads = counters.register(names::ARCHIVE_READS);
        let mut stale = StaleReads::new(&erased_at(1), &counters);
        assert_eq!(stale.check(&erased_at(2), Some(5), 0), None, "nobody has read");
        reads.increment();
        assert_eq!(stale.check(&erased_at(2), Some(5), 0), None, "the erasure was known");
        assert!(stale.check(&erased_at(3), Some(0), 0).unwrap().contains("before it had caught up"));
        reads.increment();
        assert_eq!(stale.check(&erased_at(4), Some(1), 0), None, "the node was not away");
    }

    #[test]
    fn reads_without_a_leader_are_reported_once() {
        let counters = Counters::new();
        let reads = counters.register(names::ENTRIES_DELIVERED);
        let rules = ArchiveRules::default();
        let mut stale = StaleReads::new(&rules, &counters);
        reads.increment();
        assert_eq!(stale.check(&rules, None, 0), None);
        assert_eq!(stale.check(&rules, Some(0), 0), None);
        assert_eq!(stale.check(&rules, None, 0), None);
        assert_eq!(stale.check(&rules, None, LONG_ABSENCE_NS), None, "the read was earlier");
        reads.increment();
        assert!(stale.check(&rules, None, LONG_ABSENCE_NS).unwrap().contains("without a leader"));
        assert_eq!(stale.check(&rules, None, LONG_ABSENCE_NS), None);
    }
}
