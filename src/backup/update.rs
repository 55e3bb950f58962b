//! An update makes the new backup in a subdirectory of the old one, and then exchanges their logs.
//!
//! NFS and SMB can't exchange two directories in one step. So the old log first moves into the subdirectory `update.old`, which is then
//! a whole backup. After a kill at any step, a backup is valid:
//!
//! 1. `update.old` gets copies of the small files. The directory still has the old backup, and the next update deletes the copies.
//! 2. The old log moves there. Commands now read `update.old`, and the next update moves the log back.
//! 3. The new log takes its place. This update or the next one deletes `update.old`, or keeps it as a [previous] backup.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::error::BackupError;
use super::files::{NEW_NAME, REPLACED_NAME, copy_durably, delete_backup, lock, log_of, move_durably};
use super::previous;
use crate::archive::{ARCHIVE_NAME, Origins};
use crate::base::files::{sync_parent, write_durably};
use crate::base::ids::LogIndex;
use crate::entry::LogHistory;
use crate::log::layout::{HARD_STATE_NAME, IDENTITY_NAME};
use crate::log::{Disk, Identity, Lock, RealDisk};

/// This empty file in `update.old` allows its deletion.
const OBSOLETE_NAME: &str = "obsolete";

/// The locked backup that an update replaces.
pub(super) struct OldBackup {
    pub dir: PathBuf,
    /// The subdirectory in which the new backup is made.
    pub new_dir: PathBuf,
    replaced_dir: PathBuf,
    pub identity: Identity,
    _lock: Lock,
}

impl OldBackup {
    /// Locks the backup, and finishes or reverts a killed update. That can move and delete files.
    pub(super) fn open(dir: &Path) -> Result<Self, BackupError> {
        // An update never replaces the data directory of a node.
        let identity = Identity::read(&RealDisk, dir).ok().filter(Identity::is_backup).ok_or_else(|| {
            BackupError::BadDirectory(format!(
                "{} contains no backup; make the first one with --output",
                dir.display()
            ))
        })?;
        let old = Self {
            _lock: lock(dir)?,
            dir: dir.to_owned(),
            new_dir: dir.join(NEW_NAME),
            replaced_dir: dir.join(REPLACED_NAME),
            identity,
        };
        old.clean_up()?;
        Ok(old)
    }

    fn explain(&self, error: &io::Error) -> BackupError {
        BackupError::Failed(format!(
            "cannot update {}: {error}; it still has a valid backup",
            self.dir.display()
        ))
    }

    /// Links the own files of the old archive into the new archive, unless they are from rules after this index. The nodes send the rest.
    pub(super) fn share_archive(&self, rules: LogIndex, history: &LogHistory) -> Result<(), BackupError> {
        let old_archive = log_of(&self.dir).join(ARCHIVE_NAME);
        let new_archive = log_of(&self.new_dir).join(ARCHIVE_NAME);
        RealDisk.create_dir_all(&new_archive).map_err(|error| self.explain(&error.source))?;
        let origins = Origins::read(&RealDisk, &log_of(&self.dir), self.identity.incarnation, history)?;
        for file in origins.own.iter().filter(|file| file.header.newest_rules <= rules) {
            let from = old_archive.join(file.to_string());
            let to = new_archive.join(file.to_string());
            fs::hard_link(&from, &to)
                .or_else(|_| copy_durably(&from, &to))
                .map_err(|error| self.explain(&error))?;
        }
        Ok(())
    }

    /// Puts the new backup, which is complete, in the place of the old one. `is_continued`: the cluster has the old backup's history.
    pub(super) fn replace(&self, is_continued: bool) -> Result<(), BackupError> {
        // If damage hides the answer, the old backup stays.
        let is_obsolete =
            is_continued && matches!(previous::has_removed_events(&self.dir, &self.new_dir), Ok(false));
        self.exchange_logs(is_obsolete).map_err(|error| self.explain(&error))
    }

    fn exchange_logs(&self, is_obsolete: bool) -> io::Result<()> {
        fs::create_dir(&self.replaced_dir)?;
        for name in [HARD_STATE_NAME, IDENTITY_NAME] {
            let from = self.dir.join(name);
            // An update also repairs a backup that has lost a file.
            if from.try_exists()? {
                copy_durably(&from, &self.replaced_dir.join(name))?;
            }
        }
        if is_obsolete {
            write_durably(&self.replaced_dir.join(OBSOLETE_NAME), "")?;
        }
        sync_parent(&self.replaced_dir.join(IDENTITY_NAME))?;
        // The new hard state can move first, because its later term is valid for the old log too.
        move_durably(&self.new_dir.join(HARD_STATE_NAME), &self.dir.join(HARD_STATE_NAME))?;
        if log_of(&self.dir).try_exists()? {
            move_durably(&log_of(&self.dir), &log_of(&self.replaced_dir))?;
        }
        move_durably(&log_of(&self.new_dir), &log_of(&self.dir))
    }

    /// Finishes or reverts an exchange, at whatever step it has ended, and deletes what is left of the new copy.
    pub(super) fn clean_up(&self) -> Result<(), BackupError> {
        let explain = |error| self.explain(&error);
        let exists = |path: &Path| path.try_exists().map_err(explain);
        let old_log = log_of(&self.replaced_dir);
        let is_backup = exists(&old_log)? && exists(&self.replaced_dir.join(IDENTITY_NAME))?;
        if is_backup && !exists(&log_of(&self.dir))? {
            // The new log has not arrived, so the old log moves back.
            // A restore may be reading the old log. NFS can't delete an open file, so the lock ends before the deletion.
            let _lock = lock(&self.replaced_dir)?;
            move_durably(&old_log, &log_of(&self.dir)).map_err(explain)?;
        } else if is_backup && !exists(&self.replaced_dir.join(OBSOLETE_NAME))? {
            previous::keep(&self.replaced_dir, &self.dir).map_err(explain)?;
        }
        delete_backup(&self.replaced_dir).and_then(|()| delete_backup(&self.new_dir)).map_err(explain)
    }
}
