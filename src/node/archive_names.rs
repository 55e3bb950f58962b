//! Notices files that somebody has copied into the archive of a stopped node.
//!
//! An archive file doesn't name its cluster or its history, so a node can't check such a file. It can't refuse the file either,
//! because that is how operators of release 0.4 fill a gap. So a node lists its files when it stops, and its next start warns of others.

use std::collections::BTreeSet;
use std::io::IoSlice;
use std::path::{Path, PathBuf};

use super::GROUP;
use crate::archive::{ARCHIVE_NAME, FileName};
use crate::base::units::counted;
use crate::log::layout::group_dir;
use crate::log::{Disk, DiskError, DiskErrorKind, DiskFile};

const LIST_NAME: &str = "archive-names";
const LIST_BYTES_MAX: u64 = 1 << 30;

/// The list in one data directory. It exists only while the node is stopped.
pub struct ArchiveNames<'a, D> {
    disk: &'a D,
    archive: PathBuf,
    list: PathBuf,
}

impl<'a, D: Disk> ArchiveNames<'a, D> {
    pub fn new(disk: &'a D, data_dir: &Path) -> Self {
        let group = group_dir(data_dir, GROUP);
        Self { disk, archive: group.join(ARCHIVE_NAME), list: group.join(LIST_NAME) }
    }

    /// Lists the present files, if the node has an archive.
    ///
    /// # Errors
    /// The disk is full, or fails.
    pub fn write(&self) -> Result<(), DiskError> {
        let Some(names) = if_found(self.disk.list(&self.archive))? else { return Ok(()) };
        let lines = names.join("\n") + "\n";
        let temporary = self.list.with_extension("tmp");
        let file = self.disk.recreate(&temporary, lines.len() as u64)?;
        file.write_at(&[IoSlice::new(lines.as_bytes())], 0)?;
        file.sync_data()?;
        self.disk.rename(&temporary, &self.list)
    }

    /// A warning, if the archive has files that the list lacks.
    pub fn check(&self) -> Option<String> {
        let unlisted = match self.find_unlisted() {
            Ok(unlisted) => unlisted,
            Err(error) => {
                return Some(format!("{error}; files that were copied into the archive stay unnoticed"));
            }
        };
        let first = self.archive.join(unlisted.iter().min()?);
        Some(format!(
            "{} copied into the archive, such as {}. The node serves their events unchecked, also if they are from another cluster \
             or history; `tercet log import-archive` checks a copy",
            counted(unlisted.len() as u64, "file was", "files were"),
            first.display()
        ))
    }

    fn find_unlisted(&self) -> Result<Vec<String>, DiskError> {
        let Some(lines) = if_found(self.disk.read_file(&self.list, LIST_BYTES_MAX))? else {
            return Ok(Vec::new());
        };
        let listed = BTreeSet::from_iter(lines.split(|byte| *byte == b'\n'));
        let mut names = if_found(self.disk.list(&self.archive))?.unwrap_or_default();
        names.retain(|name| FileName::parse(name).is_some() && !listed.contains(name.as_bytes()));
        Ok(names)
    }

    /// A running node changes its files, so the list would be wrong after a crash.
    pub(super) fn remove(&self) -> Result<(), DiskError> {
        if self.disk.exists(&self.list)? { self.disk.remove(&self.list) } else { Ok(()) }
    }
}

fn if_found<T>(result: Result<T, DiskError>) -> Result<Option<T>, DiskError> {
    match result {
        Err(error) if error.kind() == DiskErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
