//! Tells the own files of a node or a backup from those that somebody has copied into its archive.
//!
//! A file doesn't name its cluster or its history, so a node can't check a copied one. It can't refuse that file either, because
//! operators of release 0.4 fill gaps that way. So each own file has a *mark:* an empty file in a directory beside the archive. A
//! rewrite, a backup or a restore of an unmarked file gets no mark. Marks only decide about warnings, so their errors stop no node.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::file::{FileHeader, FileName};
use super::{ARCHIVE_NAME, list_if_present};
use crate::base::document::Document;
use crate::base::ids::LogIndex;
use crate::base::units::counted;
use crate::log::{Directory, Disk, DiskError};

/// `cp -r archive*` must not match this name.
pub(super) const MARKS_NAME: &str = "marks";

pub struct Marks<'a, D> {
    disk: &'a D,
    archive_dir: PathBuf,
    dir: PathBuf,
}

/// The part of a file's name that no rename changes.
fn to_mark(header: FileHeader) -> String {
    FileName { header, clean_index: LogIndex::ZERO, clock_lag_ns: None }.to_string()
}

impl<'a, D: Disk> Marks<'a, D> {
    pub fn new(disk: &'a D, group_dir: &Path) -> Self {
        Self { disk, archive_dir: group_dir.join(ARCHIVE_NAME), dir: group_dir.join(MARKS_NAME) }
    }

    /// Creates their directory, unless it exists. With `adopts_files`, the present files then get marks.
    ///
    /// # Errors
    /// The disk is full, or fails. The call can be repeated.
    pub fn begin(&self, adopts_files: bool) -> Result<(), DiskError> {
        if self.disk.exists(&self.dir)? {
            return Ok(());
        }
        let unfinished = self.dir.with_extension("tmp");
        self.disk.create_dir_all(&unfinished)?;
        if adopts_files {
            for file in self.list_files()? {
                self.disk.recreate(&unfinished.join(to_mark(file.header)), 0)?;
            }
        }
        self.disk.sync_dir(&unfinished)?;
        self.disk.rename(&unfinished, &self.dir)
    }

    /// If an operator has deleted all marks, the next start adopts each file.
    pub(super) fn lacks(&self, header: FileHeader) -> bool {
        let exists = |path: &Path| matches!(self.disk.exists(path), Ok(true));
        !exists(&self.dir.join(to_mark(header))) && exists(&self.dir)
    }

    /// Returns the directory whose sync makes the mark durable. If this fails, the file gets a needless warning.
    pub(super) fn add(&self, header: FileHeader) -> Option<Directory> {
        self.disk.create(&self.dir.join(to_mark(header)), 0).ok()?;
        self.disk.open_dir(&self.dir).ok()
    }

    /// If this fails, an empty file stays.
    pub(super) fn remove(&self, header: FileHeader) {
        let _ = self.disk.remove(&self.dir.join(to_mark(header)));
    }

    /// A warning, if the archive has files without a mark. A directory that only release 0.4 has used gets none.
    pub fn check(&self) -> Option<String> {
        let unmarked = match self.find_unmarked() {
            Ok(unmarked) => unmarked,
            Err(error) => {
                return Some(format!("{error}; files that were copied into the archive stay unnoticed"));
            }
        };
        let first = unmarked.iter().map(|file| file.header.first_offset).min()?;
        let last = unmarked.iter().map(|file| file.header.next_offset.prev()).max()?;
        Some(format!(
            "{} has {} of unknown origin, within the offsets {first} to {last}. Files that were copied from another cluster or history \
             have wrong events; see {}",
            self.archive_dir.display(),
            counted(unmarked.len() as u64, "file", "files"),
            Document("playbooks/archive-has-gaps.md")
        ))
    }

    pub(super) fn find_unmarked(&self) -> Result<Vec<FileName>, DiskError> {
        // The caller reports a directory that it can't read at all.
        if !matches!(self.disk.exists(&self.dir), Ok(true)) {
            return Ok(Vec::new());
        }
        let mut files = self.list_files()?;
        let marks = BTreeSet::from_iter(self.disk.list(&self.dir)?);
        files.retain(|file| !marks.contains(&to_mark(file.header)));
        Ok(files)
    }

    fn list_files(&self) -> Result<Vec<FileName>, DiskError> {
        let names = list_if_present(self.disk, &self.archive_dir)?;
        Ok(names.iter().filter_map(|name| FileName::parse(name)).collect())
    }
}
