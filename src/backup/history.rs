//! Checks that a cluster continues the history of the backup that an update replaces.
//!
//! A cluster that has lost events, or was started from an older copy, keeps its id. An update would then delete the last copy of the lost
//! events.
//!
//! If the cluster's log still has the index of the backup's last entry, the check compares the chain values there. Otherwise it compares
//! where that entry's term has begun ([`Lineage`]). If neither is possible, the update uses nothing of the old backup, and keeps it.

use std::path::Path;

use super::copy::read_options;
use super::error::BackupError;
use super::lineage::Lineage;
use crate::base::ids::LogIndex;
use crate::entry::Entry;
use crate::log::{self, ChainedId, Checkpoint, RealDisk};

/// The state of the check during one attempt to copy the log.
pub(super) struct HistoryCheck<'a> {
    dir: &'a Path,
    /// The last entry of the old backup. `None`: its log is damaged.
    last: Option<ChainedId>,
    /// A comparison has shown that `last` is a part of the cluster's history.
    pub is_continued: bool,
}

impl<'a> HistoryCheck<'a> {
    /// The cluster's log reaches from `first` to `end`. It has a checkpoint if it is trimmed.
    pub(super) fn begin(
        dir: &'a Path,
        first: LogIndex,
        end: LogIndex,
        checkpoint: Option<&Checkpoint>,
    ) -> Result<Self, BackupError> {
        let last = log::read_last_entry(&RealDisk, dir, &read_options()).ok();
        let mut check = Self { dir, last, is_continued: false };
        let Some(index) = last.map(|last| last.id.index) else { return Ok(check) };
        if index > end {
            return Err(check.refuse("lacks its entry", index));
        }
        if let Some(checkpoint) = checkpoint.filter(|_| index < first)
            && let Ok(of_backup) = Lineage::read(dir, index)
            && let Some(is_continued) = Lineage::of_checkpoint(checkpoint).continues(&of_backup)
        {
            check.conclude(is_continued, index)?;
        }
        Ok(check)
    }

    /// Call this for each entry that the cluster sends.
    pub(super) fn check_entry(&mut self, entry: &Entry) -> Result<(), BackupError> {
        match self.last.filter(|last| last.id.index == entry.index()) {
            Some(last) => self.conclude(last.chain == entry.chain(), entry.index()),
            None => Ok(()),
        }
    }

    fn conclude(&mut self, is_continued: bool, index: LogIndex) -> Result<(), BackupError> {
        self.is_continued = is_continued;
        if is_continued { Ok(()) } else { Err(self.refuse("has another entry", index)) }
    }

    fn refuse(&self, difference: &str, index: LogIndex) -> BackupError {
        BackupError::Failed(format!(
            "{} is not updated, because the cluster {difference} at index {index}. So the cluster has lost events, or was started from \
             an older copy. Keep this backup, and make a new one with --output",
            self.dir.display()
        ))
    }
}
