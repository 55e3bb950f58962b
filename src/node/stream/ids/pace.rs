//! The highest rate of ids in each large topic. A refusal names the time that fits this rate.
//!
//! The number and the age of a topic's ids would give only the mean rate. After a burst, a time that fits the mean frees no space.

use std::collections::BTreeMap;

use super::owner::Owner;

/// A chain with more rows is *large*. Each measurement covers at least this many rows.
pub(super) const LARGE_ROWS: usize = 10_000;

#[derive(Clone, Copy, Debug)]
struct Pace {
    /// The log time at which the current measurement has begun.
    since_ns: u64,
    rows: usize,
    /// The result of the fastest measurement.
    ns_per_row: u64,
}

/// Only this process knows these values. They decide nothing.
#[derive(Clone, Debug, Default)]
pub(super) struct Paces(BTreeMap<Owner, Pace>);

impl Paces {
    /// The chain has got `added` rows, and has `count` now.
    #[inline]
    pub(super) fn note_rows(
        &mut self,
        owner: &Owner,
        count: usize,
        added: usize,
        now_ns: impl FnOnce() -> u64,
    ) {
        if count <= LARGE_ROWS {
            return;
        }
        let now_ns = now_ns();
        let Some(pace) = self.0.get_mut(owner) else {
            self.0.insert(owner.clone(), Pace { since_ns: now_ns, rows: 0, ns_per_row: u64::MAX });
            return;
        };
        pace.rows += added;
        if pace.rows >= LARGE_ROWS {
            let ns_per_row = pace.ns_per_row.min((now_ns - pace.since_ns) / pace.rows as u64);
            *pace = Pace { since_ns: now_ns, rows: 0, ns_per_row };
        }
    }

    pub(super) fn remove(&mut self, owner: &Owner) {
        self.0.remove(owner);
    }

    /// The time in which the chain gets `count` rows at its highest rate. `None`: nothing is measured yet.
    pub(super) fn time_for(&self, owner: &Owner, count: usize) -> Option<u64> {
        self.0.get(owner)?.ns_per_row.checked_mul(count as u64)
    }
}
