//! Whether two copies of a cluster's log have the same history. [`TermStarts`] says how that is known after retention.
//!
//! The chain values at one index would answer that, but the later copy may have deleted that entry. So a [`Lineage`] compares the start of
//! the term that contains the entry, which checkpoints remember. This module changes no file.
//!
//! A cluster that has lost entries uses their indexes again. So `tercet backup` compares an earlier backup with the cluster, and
//! `tercet log import-archive` compares its input with the node.

use std::path::Path;

use tercet_core::base::ids::LogIndex;
use tercet_core::entry::{EntryView, HISTORY_SINCE};

use super::new_log::read_options;
use crate::log::{self, Checkpoint, Disk, LogError};
use crate::stream::{Producers, TermStarts};

/// The latest terms of a log, up to a committed entry.
#[derive(Default)]
pub struct Lineage {
    terms: TermStarts,
    last_index: LogIndex,
}

impl Lineage {
    /// The result has no terms if the state can't be decoded.
    pub fn of_checkpoint(checkpoint: &Checkpoint) -> Self {
        let configuration = checkpoint.configuration().ok();
        let state = configuration.and_then(|it| Producers::decode_state(&checkpoint.producers, &it).ok());
        let terms = state.map(|state| state.term_starts().clone()).unwrap_or_default();
        Self { terms, last_index: checkpoint.id.index }
    }

    /// Reads a backup, or the directory of a stopped node, up to a committed entry.
    ///
    /// # Errors
    /// The log is damaged.
    pub fn read(disk: &impl Disk, dir: &Path, committed: LogIndex) -> Result<Self, LogError> {
        let checkpoints = log::read_checkpoints(disk, dir, &read_options())?;
        let mut lineage = checkpoints.last().map(Self::of_checkpoint).unwrap_or_default();
        log::read_entries_from(disk, dir, &read_options(), lineage.last_index.next(), &mut |entry, _| {
            if (lineage.last_index.next()..=committed).contains(&entry.header().index) {
                lineage.add_entry(entry);
            }
        })?;
        Ok(lineage)
    }

    fn add_entry(&mut self, entry: &EntryView<'_>) {
        // Terms are recorded only from the first configuration with cluster version 9 on.
        let is_recorded = self.terms.find(self.last_index).is_some()
            || entry.configuration().is_ok_and(|it| it.cluster_version >= HISTORY_SINCE);
        if is_recorded {
            self.terms.note_entry(entry.header());
        }
        self.last_index = entry.header().index;
    }

    pub const fn last_index(&self) -> LogIndex {
        self.last_index
    }

    /// Whether each entry of `earlier` belongs to this history. `None`: its last term is too old to be known.
    pub fn continues(&self, earlier: &Self) -> Option<bool> {
        let index = earlier.last_index;
        if index > self.last_index {
            return Some(false);
        }
        Some(Some(self.terms.find(index)?) == earlier.terms.find(index))
    }
}
