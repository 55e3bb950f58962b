//! The ids of the leader's uncommitted events. It needs them to recognize duplicates and to keep the table's limits, and drops them with
//! its leadership.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

use tercet_core::base::ids::Offset;

use super::index::Index;
use super::row::{IdKey, IdRow, Original};

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct PendingId {
    row: IdRow,
    /// The pool that the row will join, by the rules at the time of its event.
    pool: usize,
}

/// The ids of the leader's uncommitted events, including those in the open batch.
#[derive(Clone, Debug, Default)]
pub(in super::super) struct PendingIds {
    /// In the order of the log.
    rows: VecDeque<PendingId>,
    /// The place of the first row. Places count up, and wrap around.
    first: u32,
    /// Only the ids in flight are here, so one hash table is enough.
    index: Index<1>,
    /// The number of rows for each pool.
    counts: Vec<usize>,
}

impl PartialEq for PendingIds {
    fn eq(&self, other: &Self) -> bool {
        self.rows == other.rows
    }
}

impl Eq for PendingIds {}

impl Hash for PendingIds {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.rows.hash(state);
    }
}

impl PendingIds {
    pub(super) fn find(&self, key: IdKey) -> Option<Original> {
        self.index.find(key, |place| &self.rows[place.wrapping_sub(self.first) as usize].row)
    }

    pub(super) fn count_in(&self, pool: usize) -> usize {
        self.counts.get(pool).copied().unwrap_or(0)
    }

    pub(super) fn add(&mut self, row: IdRow, pool: usize) {
        if self.counts.len() <= pool {
            self.counts.resize(pool + 1, 0);
        }
        self.counts[pool] += 1;
        let place = self.first.wrapping_add(self.rows.len() as u32);
        // An earlier leader may have forgotten the id, and stored it again. Then the later event counts.
        self.index
            .entry(row.key, |place| &self.rows[place.wrapping_sub(self.first) as usize].row)
            .insert(place);
        self.rows.push_back(PendingId { row, pool });
    }

    /// Removes the next row of an applied event. Its log time is not set.
    pub(super) fn take(&mut self, applied: Offset) -> Option<IdRow> {
        let PendingId { row, pool } = self.rows.pop_front_if(|pending| pending.row.offset <= applied)?;
        self.index.remove(row.key, self.first);
        self.first = self.first.wrapping_add(1);
        self.counts[pool] -= 1;
        Some(row)
    }
}
