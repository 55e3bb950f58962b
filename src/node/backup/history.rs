//! Checks that a cluster continues the history of the backup that an update replaces.
//!
//! A cluster that has lost events, or was started from an older copy, keeps its id. An update would then delete the last copy of the lost
//! events.
//!
//! If the cluster's log still has the index of the backup's last entry, the check compares the chain values there. Otherwise it compares
//! where that entry's term has begun ([`Lineage`]). If neither is possible, the update uses nothing of the old backup, and keeps it.

use tercet_core::base::ids::LogIndex;
use tercet_core::entry::Entry;

use super::error::BackupError;
use super::lineage::Lineage;
use super::old::OldBackup;
use crate::log::Checkpoint;

/// What the cluster knows of the old backup's last index.
pub(super) enum Witness<'a> {
    /// Its log ends earlier.
    None,
    Entry(Entry),
    /// Retention has deleted the entry.
    Checkpoint(&'a Checkpoint),
}

/// Whether the cluster is known to have the old backup's history, which ends with this index and chain value.
///
/// # Errors
/// It is known to have another history.
pub(super) fn is_continued(
    old: &OldBackup,
    index: LogIndex,
    chain: u64,
    witness: Witness<'_>,
) -> Result<bool, BackupError> {
    let is_same = match &witness {
        Witness::None => Some(false),
        Witness::Entry(entry) => Some(entry.chain() == chain),
        Witness::Checkpoint(checkpoint) => {
            let of_backup = Lineage::read(&old.disk, &old.dir, index);
            old.disk.check()?;
            of_backup.ok().and_then(|of_backup| Lineage::of_checkpoint(checkpoint).continues(&of_backup))
        }
    };
    if is_same != Some(false) {
        return Ok(is_same.is_some());
    }
    let difference = if matches!(witness, Witness::None) { "lacks its entry" } else { "has another entry" };
    Err(BackupError::Failed(format!(
        "{} is not updated, because the cluster {difference} at index {index}. So the cluster has lost events, or was started from an \
         older copy. Keep this backup, and make a new one with --output",
        old.dir.display()
    )))
}
