//! The owner of a restored data directory. Root runs the restore, but a service user runs the node.
//!
//! So after a restore by root, this file gives the new files and directories to the owner of `--input`: the backup or data directory that
//! was restored.

use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::base::shell::shell_word;
use crate::cli::terminal::exit::{FAILED, Failure};
use crate::cli::terminal::output;
use crate::log::layout::{HARD_STATE_NAME, IDENTITY_NAME, LOCK_NAME, group_dir};
use crate::node::GROUP;

/// The user of the Debian package, and the directory of its settings.
const SERVICE_USER: &str = "tercet";
const SERVICE_SETTINGS: &str = "/etc/tercet";

/// The parents of a data directory that a restore will create.
pub fn list_missing_parents(data_dir: &Path) -> Vec<PathBuf> {
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
    data_dir.ancestors().skip(1).take_while(is_missing).map(Path::to_owned).collect()
}

/// Gives a data directory that belongs to root to the owner of the input.
pub fn copy_owner(
    input: &Path,
    config: &Path,
    data_dir: &Path,
    new_parents: &[PathBuf],
) -> Result<(), Failure> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let dir = data_dir.display();
    let uid = change_owner(input, data_dir, new_parents).map_err(|error| {
        let advice = "give it to the node's user with `chown -R`";
        Failure::new(FAILED, format!("restored {dir}, but cannot change its owner: {error}; {advice}"))
    })?;
    let is_for_service = std::path::absolute(config).is_ok_and(|config| config.starts_with(SERVICE_SETTINGS));
    if is_for_service && find_service_uid().is_some_and(|service_uid| service_uid != uid) {
        output::print_stderr(format_args!(
            "warning: {dir} belongs to the user with id {uid}. If the node runs as {SERVICE_USER}, run `chown -R {SERVICE_USER}: {}`",
            shell_word(&dir)
        ));
    }
    Ok(())
}

/// Returns the owner that the directory has afterwards.
fn change_owner(input: &Path, data_dir: &Path, new_parents: &[PathBuf]) -> io::Result<u32> {
    // Root may have made the directory of the input, but not its files.
    let owner = input.join(IDENTITY_NAME).metadata()?;
    let present_uid = data_dir.metadata()?.uid();
    // User 0 is root. A directory that already belongs to another user keeps its owner.
    if present_uid != 0 || owner.uid() == 0 {
        return Ok(present_uid);
    }
    let mut paths = Vec::from([HARD_STATE_NAME, IDENTITY_NAME, LOCK_NAME].map(|name| data_dir.join(name)));
    list_tree(group_dir(data_dir, GROUP), &mut paths)?;
    // Each directory follows its contents, so that its new owner can't exchange them meanwhile.
    paths.push(data_dir.canonicalize()?);
    for path in paths.iter().chain(new_parents) {
        lchown(path, Some(owner.uid()), Some(owner.gid()))?;
    }
    Ok(owner.uid())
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

fn find_service_uid() -> Option<u32> {
    let users = fs::read_to_string("/etc/passwd").ok()?;
    users.lines().find_map(|line| match Vec::from_iter(line.split(':'))[..] {
        [SERVICE_USER, _, uid, ..] => uid.parse().ok(),
        _ => None,
    })
}
