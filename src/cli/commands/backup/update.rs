//! `tercet backup --update` makes the new backup in a subdirectory of the old one, and then exchanges their logs.
//!
//! NFS and SMB can't exchange two directories in one step. So the old log first moves into the subdirectory `update.old`, which is then
//! a whole backup. After a kill at any step, a backup is valid:
//!
//! 1. `update.old` gets copies of the small files. The directory still has the old backup, and the next update deletes the copies.
//! 2. The old log moves there. Commands now read `update.old`, and the next update moves the log back.
//! 3. The new log takes its place. This update or the next one deletes `update.old`, or keeps it as a [previous] backup.
//!
//! Commands that read a backup use [`find_backup`](crate::node::find_backup).

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::files::{copy_durably, delete_backup, lock, move_durably, sync_dir};
use super::history::HistoryCheck;
use super::previous;
use crate::archive::{ARCHIVE_NAME, FileName, Marks};
use crate::base::ids::{ClusterId, GroupId, LogIndex};
use crate::cli::terminal::exit::{FAILED, Failure};
use crate::cli::terminal::output;
use crate::log::layout::{HARD_STATE_NAME, IDENTITY_NAME, group_dir};
use crate::log::{Disk, Identity, Lock, RealDisk};
use crate::node::{NO_NODE, REPLACED_NAME};

const NEW_NAME: &str = "update";

/// The locked backup that an update replaces. Dropping this value removes the subdirectory of the new backup.
pub(super) struct OldBackup {
    dir: PathBuf,
    /// The subdirectory `update`, in which the new backup is made.
    new_dir: PathBuf,
    /// The subdirectory `update.old`, into which the old log moves.
    replaced_dir: PathBuf,
    identity: Identity,
    _lock: Lock,
}

fn log_of(dir: &Path) -> PathBuf {
    group_dir(dir, GroupId(0))
}

/// Refuses a directory that an update of another backup would delete. Both the given path and the resolved path are checked, because a
/// symbolic link can lead into such a directory, or out of it.
pub(super) fn check_unowned(dir: &Path) -> Result<(), Failure> {
    let find_owner = |path: &Path| {
        let name = path.file_name()?.to_str()?;
        let owner = path.parent()?;
        let is_reserved =
            [NEW_NAME, REPLACED_NAME].contains(&name) || previous::is_name(name) || path == log_of(owner);
        let is_backup = || Identity::read(&RealDisk, owner).is_ok_and(|identity| identity.node_id == NO_NODE);
        (is_reserved && is_backup()).then(|| owner.to_owned())
    };
    let existing = dir.ancestors().find_map(|path| path.canonicalize().ok());
    let paths = [std::path::absolute(dir).ok(), existing];
    match paths.iter().flatten().flat_map(|path| path.ancestors()).find_map(find_owner) {
        Some(owner) => Err(Failure::usage(format!(
            "{} belongs to the backup {}; use another directory. To delete a previous backup, update its owner with --prune",
            dir.display(),
            owner.display()
        ))),
        None => Ok(()),
    }
}

impl OldBackup {
    /// Locks the backup, and finishes or reverts a killed update. That can move and delete files.
    pub(super) fn open(dir: &Path) -> Result<Self, Failure> {
        // Only a backup has the node id `NO_NODE`, so an update never replaces the data directory of a node.
        let identity = Identity::read(&RealDisk, dir).ok().filter(|identity| identity.node_id == NO_NODE);
        let identity = identity.ok_or_else(|| {
            Failure::usage(format!("{} contains no backup; make the first one with --output", dir.display()))
        })?;
        let old = Self {
            _lock: lock(dir)?,
            dir: dir.to_owned(),
            new_dir: dir.join(NEW_NAME),
            replaced_dir: dir.join(REPLACED_NAME),
            identity,
        };
        // A killed update can have left an incomplete copy, or an unfinished exchange.
        let _ = fs::remove_dir_all(&old.new_dir);
        old.clear_replaced()?;
        Ok(old)
    }

    pub(super) fn new_dir(&self) -> &Path {
        &self.new_dir
    }

    pub(super) fn check_cluster(&self, cluster_id: ClusterId) -> Result<Identity, Failure> {
        let other = || {
            Failure::usage(format!(
                "{} is a backup of another cluster; make a new one with --output",
                self.dir.display()
            ))
        };
        Some(self.identity).filter(|identity| identity.cluster_id == cluster_id).ok_or_else(other)
    }

    /// `end` is the cluster's commit index.
    pub(super) fn begin_history_check(&self, end: LogIndex) -> Result<HistoryCheck, Failure> {
        HistoryCheck::begin(&self.dir, end)
    }

    fn explain(&self, error: &io::Error) -> Failure {
        Failure::new(
            FAILED,
            format!("cannot update {}: {error}; it still has a valid backup", self.dir.display()),
        )
    }

    /// Links the files of the old archive into the new archive. Leaves out files that were written under rules after the index `rules`,
    /// and files that may come from another cluster.
    pub(super) fn share_archive(&self, rules: LogIndex) -> Result<(), Failure> {
        let old_archive = log_of(&self.dir).join(ARCHIVE_NAME);
        let new_archive = log_of(&self.new_dir).join(ARCHIVE_NAME);
        RealDisk.create_dir_all(&new_archive).map_err(|error| self.explain(&error.source))?;
        // A mark is an empty file that records that an archive file has a known origin. These calls only read the marks.
        // `check_adoption` warns if the backup has archive files but no marks at all, as release 0.4 writes it.
        let marks = Marks::new(&RealDisk, &log_of(&self.dir));
        if let Some(warning) = marks.check_adoption() {
            output::print_stderr(format_args!("warning: {warning}"));
        }
        let unmarked = marks.find_unmarked().map_err(|error| self.explain(&error.source))?;
        let is_usable = |name: &String| {
            FileName::parse(name)
                .is_some_and(|file| file.header.newest_rules <= rules && !unmarked.contains(&file))
        };
        // The nodes send each file that is not listed.
        for name in RealDisk.list(&old_archive).unwrap_or_default().into_iter().filter(is_usable) {
            let from = old_archive.join(&name);
            let to = new_archive.join(&name);
            fs::hard_link(&from, &to)
                .or_else(|_| copy_durably(&from, &to))
                .map_err(|error| self.explain(&error))?;
        }
        Ok(())
    }

    /// Puts the new backup, which is complete, in the place of the old one.
    pub(super) fn replace(&self) -> Result<(), Failure> {
        let exchanged = self.exchange_logs().map_err(|error| self.explain(&error));
        // This also runs after a failed exchange, to move the old log back.
        let cleared = self.clear_replaced();
        exchanged.and(cleared)
    }

    fn exchange_logs(&self) -> io::Result<()> {
        fs::create_dir(&self.replaced_dir)?;
        for name in [HARD_STATE_NAME, IDENTITY_NAME] {
            let from = self.dir.join(name);
            // An update also repairs a backup that has lost a file.
            if from.try_exists()? {
                copy_durably(&from, &self.replaced_dir.join(name))?;
            }
        }
        sync_dir(&self.replaced_dir)?;
        // The new hard state can move first, because its later term is valid for the old log too.
        move_durably(&self.new_dir.join(HARD_STATE_NAME), &self.dir.join(HARD_STATE_NAME))?;
        if log_of(&self.dir).try_exists()? {
            move_durably(&log_of(&self.dir), &log_of(&self.replaced_dir))?;
        }
        move_durably(&log_of(&self.new_dir), &log_of(&self.dir))
    }

    /// Finishes or reverts an exchange, at whatever step it has ended.
    fn clear_replaced(&self) -> Result<(), Failure> {
        let exists = |path: &Path| path.try_exists().map_err(|error| self.explain(&error));
        if !exists(&self.replaced_dir)? {
            return Ok(());
        }
        let old_log = log_of(&self.replaced_dir);
        let is_backup = exists(&old_log)? && exists(&self.replaced_dir.join(IDENTITY_NAME))?;
        if is_backup && !exists(&log_of(&self.dir))? {
            // The new log has not arrived, so the old log moves back.
            // A restore may be reading the old log. NFS can't delete an open file, so the lock ends before the deletion.
            let _lock = lock(&self.replaced_dir)?;
            move_durably(&old_log, &log_of(&self.dir)).map_err(|error| self.explain(&error))?;
        } else if is_backup && previous::must_keep(&self.replaced_dir, &self.dir) {
            return previous::keep(&self.replaced_dir, &self.dir).map_err(|error| self.explain(&error));
        } else if is_backup {
            previous::show_erased(&self.replaced_dir, &self.dir);
        }
        delete_backup(&self.replaced_dir).map_err(|error| self.explain(&error))
    }
}

impl Drop for OldBackup {
    fn drop(&mut self) {
        // The next update tries again.
        let _ = fs::remove_dir_all(&self.new_dir);
    }
}
