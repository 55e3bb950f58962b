//! The owner of a restored data directory. Root runs the restore, but a service user runs the node.
//!
//! So after a restore by root, this file gives the new files and directories to the owner of `--input`: the backup or data directory that
//! was restored.

use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::manifest::MANIFEST_NAME;
use super::names::log_of;
use crate::log::layout::{HARD_STATE_NAME, IDENTITY_NAME, LOCK_NAME};

/// The parents of a data directory that a restore will create.
pub(super) fn list_missing_parents(data_dir: &Path) -> Vec<PathBuf> {
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
    data_dir.ancestors().skip(1).take_while(is_missing).map(Path::to_owned).collect()
}

/// Gives a data directory that belongs to root to the owner of the input.
pub(super) fn copy_owner(input: &Path, data_dir: &Path, new_parents: &[PathBuf]) -> io::Result<()> {
    // Root may have made the directory of the input, but not its files.
    let files = [input.join(IDENTITY_NAME), input.join(MANIFEST_NAME), input.with_file_name(MANIFEST_NAME)];
    // A bucket has no owner on this machine.
    let Some(owner) = files.iter().find_map(|file| file.metadata().ok()) else { return Ok(()) };
    // User 0 is root. A directory that already belongs to another user keeps its owner.
    if !rustix::process::geteuid().is_root() || data_dir.metadata()?.uid() != 0 || owner.uid() == 0 {
        return Ok(());
    }
    let mut paths = Vec::from([HARD_STATE_NAME, IDENTITY_NAME, LOCK_NAME].map(|name| data_dir.join(name)));
    list_tree(log_of(data_dir), &mut paths)?;
    // Each directory follows its contents, so that its new owner can't exchange them meanwhile.
    paths.push(data_dir.canonicalize()?);
    let directory = fs::File::open(data_dir)?;
    for path in paths.iter().chain(new_parents) {
        lchown(path, Some(owner.uid()), Some(owner.gid()))?;
    }
    Ok(rustix::fs::syncfs(directory)?)
}

fn list_tree(path: PathBuf, paths: &mut Vec<PathBuf>) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() {
        for entry in fs::read_dir(&path)? {
            list_tree(entry?.path(), paths)?;
        }
    }
    paths.push(path);
    Ok(())
}
