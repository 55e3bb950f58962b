//! `tercet backup --update` makes the new backup in a subdirectory of the old one, and then exchanges their logs in one step.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::archive::{ARCHIVE_NAME, FileHeader};
use crate::base::ids::{ClusterId, GroupId, LogIndex};
use crate::cli::terminal::exit::{FAILED, Failure};
use crate::log::layout::{HARD_STATE_NAME, LOCK_NAME, group_dir};
use crate::log::{Disk, DiskErrorKind, Identity, Lock, RealDisk};
use crate::node::NO_NODE;

const NEW_NAME: &str = "update";

/// Dropping it removes the subdirectory.
pub(super) struct OldBackup {
    dir: PathBuf,
    new_dir: PathBuf,
    identity: Identity,
    _lock: Lock,
}

impl OldBackup {
    pub(super) fn open(dir: &Path) -> Result<Self, Failure> {
        let refuse = |what: &str| Failure::usage(format!("{} {what}", dir.display()));
        let identity = Identity::read(&RealDisk, dir).ok().filter(|identity| identity.node_id == NO_NODE);
        let identity =
            identity.ok_or_else(|| refuse("contains no backup; make the first one with --output"))?;
        let _lock = RealDisk.lock(&dir.join(LOCK_NAME), true).map_err(|error| match error.kind() {
            DiskErrorKind::Locked => {
                refuse("is in use by another backup or a restore; wait until that has ended")
            }
            _ => Failure::usage(error),
        })?;
        let old = Self { dir: dir.to_owned(), new_dir: dir.join(NEW_NAME), identity, _lock };
        // A killed update has left it.
        let _ = fs::remove_dir_all(&old.new_dir);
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

    fn explain(&self, error: &io::Error) -> Failure {
        Failure::new(
            FAILED,
            format!("cannot update {}: {error}; the old backup is still valid", self.dir.display()),
        )
    }

    /// Links the files of the old archive into the new one, unless they are from later rules than these. They never change.
    pub(super) fn share_archive(&self, rules: LogIndex) -> Result<(), Failure> {
        let [from, to] = [&self.dir, &self.new_dir].map(|dir| group_dir(dir, GroupId(0)).join(ARCHIVE_NAME));
        RealDisk.create_dir_all(&to).map_err(|error| self.explain(&error.source))?;
        let names = RealDisk.list(&from).unwrap_or_default().into_iter();
        for name in names
            .filter(|name| FileHeader::from_name(name).is_some_and(|header| header.newest_rules <= rules))
        {
            let (from, to) = (from.join(&name), to.join(&name));
            let copy = |_| fs::copy(&from, &to).and_then(|_| File::open(&to)?.sync_all());
            fs::hard_link(&from, &to).or_else(copy).map_err(|error| self.explain(&error))?;
        }
        Ok(())
    }

    /// The new backup is complete.
    pub(super) fn replace(&self) -> Result<(), Failure> {
        let [old, new] = [&self.dir, &self.new_dir].map(|dir| group_dir(dir, GroupId(0)));
        let sync = || File::open(&self.dir)?.sync_all();
        // The later term fits the old log too.
        fs::rename(self.new_dir.join(HARD_STATE_NAME), self.dir.join(HARD_STATE_NAME))
            .and_then(|()| sync())
            .and_then(|()| Ok(renameat_with(CWD, &new, CWD, &old, RenameFlags::EXCHANGE)?))
            .and_then(|()| sync())
            .map_err(|error| self.explain(&error))
    }
}

impl Drop for OldBackup {
    fn drop(&mut self) {
        // The next update tries again.
        let _ = fs::remove_dir_all(&self.new_dir);
    }
}
