//! Moves, copies, locks and deletes the files of a backup.
//!
//! `tercet backup --update` must leave a valid backup after a crash at any step. So each move and each copy is flushed before the next step
//! begins.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::output::print_stderr;
use crate::log::layout::{IDENTITY_NAME, LOCK_NAME};
use crate::log::{Disk, DiskErrorKind, Lock, RealDisk};

pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Renames a file or a directory, and makes that durable.
pub(super) fn move_durably(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    [to, from].into_iter().filter_map(Path::parent).try_for_each(sync_dir)
}

pub(super) fn copy_durably(from: &Path, to: &Path) -> io::Result<()> {
    // `fs::copy` also sets the permissions, which SMB can refuse.
    let mut copy = File::create(to)?;
    io::copy(&mut File::open(from)?, &mut copy)?;
    copy.sync_all()
}

/// Locks a backup against other commands. Creates the lock file if it is missing.
pub(super) fn lock(dir: &Path) -> Result<Lock, Failure> {
    RealDisk.lock(&dir.join(LOCK_NAME), true).map_err(|error| match error.kind() {
        DiskErrorKind::Locked => Failure::usage(format!(
            "{} is in use by another backup or a restore; wait until that has ended",
            dir.display()
        )),
        _ => Failure::usage(error),
    })
}

/// Deleting a link leaves its target, which an operator may have moved to another disk.
fn warn_of_links(path: &Path) -> io::Result<()> {
    let kind = fs::symlink_metadata(path)?.file_type();
    if kind.is_symlink() {
        print_stderr(format_args!(
            "warning: {} is a link, so {} stays, and can hold erased events; delete it yourself",
            path.display(),
            fs::read_link(path)?.display()
        ));
    } else if kind.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| warn_of_links(&entry?.path()))?;
    }
    Ok(())
}

/// Deletes a backup. The identity file is deleted first, so that no command uses the rest after a kill.
pub(super) fn delete_backup(dir: &Path) -> io::Result<()> {
    warn_of_links(dir)?;
    if dir.is_symlink() {
        return fs::remove_file(dir);
    }
    match fs::remove_file(dir.join(IDENTITY_NAME)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => sync_dir(dir)?,
    }
    fs::remove_dir_all(dir)
}
