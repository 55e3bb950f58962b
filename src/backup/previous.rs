//! Previous backups that an update keeps.
//!
//! An update applies the cluster's rules for kept topics to the backup. After a mistaken `tercet topic keep --stop`, it would delete the
//! last copy of the kept events. So the old backup stays in a subdirectory `previous-N` until `--prune`, if a rule was stopped or
//! shortened, or archived events were given up. The rules record the index of such a *change*, so no events are compared.
//!
//! Events from between the old backup and the change are only in the log of the next backup. So that one stays too, once retention
//! shortens the log.

use std::io;
use std::path::{Path, PathBuf};

use super::archive::read_backup_rules;
use super::copy::read_options;
use super::error::BackupError;
use super::files::{PREVIOUS_PREFIX, delete_backup, lock, move_durably, parse_previous_name};
use crate::base::files::write_durably;
use crate::base::ids::LogIndex;
use crate::log::{self, Disk, DiskError, LogError, RealDisk};

/// This file has the backup's last index at the last `--prune`. The user has accepted the changes up to there.
const PRUNED_NAME: &str = "pruned";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PreviousBackup {
    pub dir: PathBuf,
    /// `--prune` has deleted it.
    pub is_deleted: bool,
    /// `dir` is a symbolic link to this directory, which `--prune` doesn't delete.
    pub target: Option<PathBuf>,
}

/// The numbers of the previous backups in `dir`, in order.
fn list_numbers(dir: &Path) -> Result<Vec<u32>, DiskError> {
    let mut numbers = Vec::from_iter(RealDisk.list(dir)?.iter().filter_map(|name| parse_previous_name(name)));
    numbers.sort_unstable();
    Ok(numbers)
}

fn path_of(dir: &Path, number: u32) -> PathBuf {
    dir.join(format!("{PREVIOUS_PREFIX}{number}"))
}

fn read_last_index(dir: &Path) -> Result<LogIndex, LogError> {
    Ok(log::read_last_entry(&RealDisk, dir, &read_options())?.id.index)
}

/// The changes up to this index need no further backup: a previous one reaches them, or the user has pruned. Unreadable files count as zero.
fn read_covered_index(dir: &Path) -> Result<LogIndex, DiskError> {
    let pruned =
        std::fs::read_to_string(dir.join(PRUNED_NAME)).ok().and_then(|text| text.trim().parse().ok());
    let newest = list_numbers(dir)?.pop().and_then(|number| read_last_index(&path_of(dir, number)).ok());
    Ok(pruned.map(LogIndex).max(newest).unwrap_or_default())
}

/// Whether the backup in `old` can have events that the one in `new` lacks because of a change.
pub(super) fn has_removed_events(old: &Path, new: &Path) -> Result<bool, BackupError> {
    let Some(rules) = read_backup_rules(&RealDisk, new)? else { return Ok(false) };
    let history = rules.history_or_worst_case();
    let change = history.shortened.max(history.given_up);
    if change > read_last_index(old)? {
        return Ok(true);
    }
    let read_first = |dir| log::read_first_offset(&RealDisk, dir, &read_options());
    if change <= read_covered_index(old)? || read_first(new)? <= read_first(old)? {
        return Ok(false);
    }
    let mut is_in_log = false;
    log::read_entries(&RealDisk, old, &read_options(), &mut |entry, _| {
        is_in_log |= entry.header().index == change
    })?;
    Ok(is_in_log)
}

/// Renames the backup `old` to `previous-N` in `dir`, with the next number.
pub(super) fn keep(old: &Path, dir: &Path) -> io::Result<()> {
    let number =
        list_numbers(dir).map_err(|error| error.source)?.last().map_or(1, |last| last.saturating_add(1));
    move_durably(old, &path_of(dir, number))
}

/// Lists the previous backups in `dir`, whose own log ends at `last`. With `prunes`, it deletes them.
pub(super) fn review(dir: &Path, last: LogIndex, prunes: bool) -> Result<Vec<PreviousBackup>, BackupError> {
    let describe = |number| {
        let dir = path_of(dir, number);
        PreviousBackup { target: dir.read_link().ok(), dir, is_deleted: prunes }
    };
    let all = Vec::from_iter(list_numbers(dir)?.into_iter().map(describe));
    if prunes {
        let explain = |error: io::Error| {
            BackupError::Failed(format!(
                "{} is updated, but its previous backups remain: {error}",
                dir.display()
            ))
        };
        for previous in &all {
            // This fails if a restore is reading the backup. NFS can't delete an open file, so the lock ends at once.
            drop(lock(&previous.dir)?);
            delete_backup(&previous.dir).map_err(explain)?;
        }
        write_durably(&dir.join(PRUNED_NAME), format!("{last}\n")).map_err(explain)?;
    }
    Ok(all)
}
