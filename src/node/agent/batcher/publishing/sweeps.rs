//! How far this leader has searched its tables for erased rows.
//!
//! Tables apply every event, also an erased one, so that all nodes stay equal. So the leader deletes the rows and timers that an erasure
//! covers, as it deletes rows that are due. Nothing stores how far that has come, and a restore can bring rows back. So each leader begins
//! with all erasures. Until a sweep has passed all rows, its reads leave the erased ones out, and no erased timer fires.

use std::sync::Arc;

use tercet_core::base::ids::LogIndex;
use tercet_core::entry::ArchiveRules;

use crate::agent::service::Sweep;
use crate::tables::{RowErasures, SweepPlace};

#[derive(Default)]
pub(super) struct Sweeps {
    /// The index of the newest erasure.
    newest: LogIndex,
    /// The rows of the erasures up to this index are deleted.
    swept: LogIndex,
    /// The newest erasure when the current sweep began. Later ones need another sweep.
    sweeping: LogIndex,
    /// It has all erasures after `swept`. `None`: there is none.
    current: Option<Sweep>,
}

impl Sweeps {
    pub(super) const fn current(&self) -> Option<&Sweep> {
        self.current.as_ref()
    }

    /// Returns whether the rules have a new erasure.
    #[inline]
    pub(super) fn follow(&mut self, rules: &ArchiveRules) -> bool {
        let newest = rules.newest_erasure().map_or(LogIndex::ZERO, |erasure| erasure.since);
        let is_new = newest > self.newest;
        if is_new || (self.current.is_none() && self.swept < self.newest) {
            self.newest = newest.max(self.newest);
            let after = self.current.take().map(|sweep| sweep.after);
            if after.is_none() {
                self.sweeping = self.newest;
            }
            self.current = Some(Sweep {
                erasures: Arc::new(RowErasures::after(self.swept, rules)),
                after: after.unwrap_or_default(),
            });
        }
        is_new
    }

    /// The tables have answered a step.
    pub(super) fn finish_step(&mut self, swept_to: Option<SweepPlace>) {
        match (&mut self.current, swept_to) {
            (Some(sweep), Some(place)) => sweep.after = place,
            (Some(_), None) => {
                self.swept = self.sweeping;
                self.current = None;
            }
            (None, _) => {}
        }
    }
}
