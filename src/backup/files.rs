//! The files of a backup: where they are, and how they are moved, copied, locked and deleted.
//!
//! An update must leave a valid backup after a crash at any step, and deleted events must not come back. So each change is flushed before
//! the function returns.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::error::BackupError;
use crate::base::files::sync_parent;
use crate::log::layout::{IDENTITY_NAME, LOCK_NAME, group_dir};
use crate::log::{Disk, DiskErrorKind, Identity, Lock, RealDisk};
use crate::node::GROUP;

/// The subdirectory in which an update makes the new backup.
pub(super) const NEW_NAME: &str = "update";
/// The subdirectory into which an update moves the old backup, before the new one takes its place.
pub(super) const REPLACED_NAME: &str = "update.old";
/// A number follows, for each old backup that an update has kept.
pub(super) const PREVIOUS_PREFIX: &str = "previous-";

pub(super) fn log_of(dir: &Path) -> PathBuf {
    group_dir(dir, GROUP)
}

/// The directory to read: this one, or its subdirectory with the old backup if an update was killed while it exchanged the logs.
pub fn find_backup(dir: &Path) -> PathBuf {
    let replaced = dir.join(REPLACED_NAME);
    let is_moved = !log_of(dir).exists() && log_of(&replaced).exists();
    if is_moved { replaced } else { dir.to_owned() }
}

pub(super) fn parse_previous_name(name: &str) -> Option<u32> {
    let number = name.strip_prefix(PREVIOUS_PREFIX)?.parse().ok()?;
    (name == format!("{PREVIOUS_PREFIX}{number}")).then_some(number)
}

/// Refuses a directory that an update of another backup would delete. Both the given path and the resolved path are checked, because a
/// symbolic link can lead into such a directory, or out of it.
pub(super) fn check_unowned(dir: &Path) -> Result<(), BackupError> {
    let find_owner = |path: &Path| {
        let name = path.file_name()?.to_str()?;
        let owner = path.parent()?;
        let is_reserved = [NEW_NAME, REPLACED_NAME].contains(&name)
            || parse_previous_name(name).is_some()
            || path == log_of(owner);
        let is_backup = || Identity::read(&RealDisk, owner).is_ok_and(|identity| identity.is_backup());
        (is_reserved && is_backup()).then(|| owner.to_owned())
    };
    let existing = dir.ancestors().find_map(|path| path.canonicalize().ok());
    let paths = [std::path::absolute(dir).ok(), existing];
    match paths.iter().flatten().flat_map(|path| path.ancestors()).find_map(find_owner) {
        Some(owner) => Err(BackupError::BadDirectory(format!(
            "{} belongs to the backup {}; use another directory. To delete a previous backup, update its owner with --prune",
            dir.display(),
            owner.display()
        ))),
        None => Ok(()),
    }
}

/// Renames a file or a directory.
pub(super) fn move_durably(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_parent(to).and_then(|()| sync_parent(from))
}

/// The caller must sync the directory.
pub(super) fn copy_durably(from: &Path, to: &Path) -> io::Result<()> {
    // `fs::copy` also sets the permissions, which SMB can refuse.
    let mut copy = File::create(to)?;
    io::copy(&mut File::open(from)?, &mut copy)?;
    copy.sync_all()
}

/// Locks a backup against other commands. Creates the lock file if it is missing.
pub(super) fn lock(dir: &Path) -> Result<Lock, BackupError> {
    RealDisk.lock(&dir.join(LOCK_NAME), true).map_err(|error| match error.kind() {
        DiskErrorKind::Locked => BackupError::BadDirectory(format!(
            "{} is in use by another backup or a restore; wait until that has ended",
            dir.display()
        )),
        _ => BackupError::BadDirectory(error.to_string()),
    })
}

/// Deletes a backup, if it exists. The identity file is deleted first, so that no command uses the rest after a kill.
pub(super) fn delete_backup(dir: &Path) -> io::Result<()> {
    let ignore_absence =
        |error: io::Error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) };
    let identity = dir.join(IDENTITY_NAME);
    if !dir.is_symlink() {
        fs::remove_file(&identity).and_then(|()| sync_parent(&identity)).or_else(ignore_absence)?;
    }
    fs::remove_dir_all(dir).or_else(ignore_absence)?;
    sync_parent(dir)
}
