//! Distinguishes the own files of a node or a backup from those that somebody has copied into its archive.
//!
//! A file doesn't name its cluster or its history, so a node can't check a copied one. It can't refuse that file either, because
//! operators of release 0.4 fill gaps that way. So each own file has a *mark:* an empty file in a directory beside the archive. A file
//! with events of an unmarked one gets no mark, also on a peer or in a backup.
//!
//! Release 0.4 writes no marks. *Adoption* gives marks to the files of such an archive, when [`Marks::begin`] creates the directory.
//! [`Marks`] creates and deletes only marks and their directory. Its checks only read, and return warnings.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::{Path, PathBuf};

use super::file::{FileHeader, FileName};
use super::{ARCHIVE_NAME, list_if_present};
use crate::base::document::Document;
use crate::base::ids::{Incarnation, LogIndex};
use crate::base::limits::ENTRY_BYTES_MAX;
use crate::base::units::counted;
use crate::log::layout::{MARKS_NAME, RULES_NAME};
use crate::log::{Directory, Disk, DiskError, Identity};

/// The warning for events that come from an archive without marks.
fn describe_unrecorded_origin(archive: impl Display) -> String {
    format!(
        "{archive} has no record of where its files come from, as is normal for release 0.4. No action is needed, unless somebody \
         has copied files of another cluster or history into it; then see {}",
        Document("playbooks/archive-has-gaps.md")
    )
}

pub struct Marks<'a, D> {
    disk: &'a D,
    archive_dir: PathBuf,
    dir: PathBuf,
    /// Each mark names this incarnation, so that the marks of another data directory don't count.
    owner: Incarnation,
    is_backup: bool,
}

impl<'a, D: Disk> Marks<'a, D> {
    /// If the identity of the data directory can't be read, no file has a mark.
    pub fn new(disk: &'a D, group_dir: &Path) -> Self {
        let identity = group_dir.parent().and_then(|data_dir| Identity::read(disk, data_dir).ok());
        let owner = identity.map_or(Incarnation(0), |identity| identity.incarnation);
        let is_backup = identity.is_some_and(|identity| identity.is_backup());
        Self {
            disk,
            archive_dir: group_dir.join(ARCHIVE_NAME),
            dir: group_dir.join(MARKS_NAME),
            owner,
            is_backup,
        }
    }

    /// The name of a mark has the part of a file's name that no rename changes.
    fn mark_of(&self, header: FileHeader) -> String {
        let name = FileName { header, clean_index: LogIndex::ZERO, clock_lag_ns: None };
        format!("{name}.{:x}", self.owner.0)
    }

    /// Creates the directory of the marks, unless it exists. `is_own` says which of the present files then get marks.
    ///
    /// # Errors
    /// The disk is full, or fails. The call can be repeated.
    pub fn begin(&self, is_own: impl Fn(&FileName) -> bool) -> Result<(), DiskError> {
        if self.disk.exists(&self.dir)? {
            return Ok(());
        }
        // The directory gets its name last. Otherwise a crash would leave own files without marks, and no later call would add them.
        let unfinished = self.dir.with_extension("tmp");
        self.disk.create_dir_all(&unfinished)?;
        for file in self.list_files()?.into_iter().filter(is_own) {
            self.disk.recreate(&unfinished.join(self.mark_of(file.header)), 0)?;
        }
        self.disk.sync_dir(&unfinished)?;
        self.disk.rename(&unfinished, &self.dir)
    }

    /// Creates the mark of a file, and returns the directory whose sync makes it durable. A failure is only logged.
    pub(super) fn add(&self, header: FileHeader) -> Option<Directory> {
        let created = self.disk.recreate(&self.dir.join(self.mark_of(header)), 0);
        let opened = created.and_then(|_| self.disk.open_dir(&self.dir));
        opened
            .inspect_err(|error| {
                tracing::warn!("{error}; a new file of the archive will have an unknown origin")
            })
            .ok()
    }

    /// Deletes the mark of a file. An error is ignored, because only an empty file stays.
    pub(super) fn remove(&self, header: FileHeader) {
        let _ = self.disk.remove(&self.dir.join(self.mark_of(header)));
    }

    /// The path of the mark for a backup's rules. It contains the checksum with which the file of the rules ends.
    fn mark_of_rules(&self) -> Result<PathBuf, DiskError> {
        let bytes = self.disk.read_file(&self.archive_dir.join(RULES_NAME), ENTRY_BYTES_MAX as u64)?;
        let crc = bytes.last_chunk().map_or(0, |crc| u32::from_le_bytes(*crc));
        Ok(self.dir.join(format!("{RULES_NAME}-{crc:x}.{:x}", self.owner.0)))
    }

    /// Marks the rules that a backup has just written.
    ///
    /// # Errors
    /// The disk is full, or fails.
    pub fn add_rules(&self) -> Result<(), DiskError> {
        self.disk.recreate(&self.mark_of_rules()?, 0)?;
        self.disk.sync_dir(&self.dir)
    }

    /// The warning for a directory that has files, but no marks at all. Call this before those files get marks.
    pub fn check_adoption(&self) -> Option<String> {
        // `check` reports a directory that can't be read.
        let is_adopted = !self.disk.exists(&self.dir).ok()? && !self.list_files().ok()?.is_empty();
        is_adopted.then(|| describe_unrecorded_origin(self.archive_dir.display()))
    }

    /// The warnings of files without a mark.
    pub fn check(&self) -> Vec<String> {
        self.check_events().into_iter().chain(self.check_rules()).collect()
    }

    fn check_rules(&self) -> Option<String> {
        // A node ignores the file `rules`. If a backup's file can't be read, the code that opens its archive reports that.
        let is_checked = self.is_backup && self.disk.exists(&self.dir).ok()?;
        let is_unknown = is_checked && !self.disk.exists(&self.mark_of_rules().ok()?).ok()?;
        is_unknown.then(|| {
            format!(
                "{} is of unknown origin. The rules of another cluster hide and delete kept events; use another backup, or restore \
                 with --rules-at-point",
                self.archive_dir.join(RULES_NAME).display()
            )
        })
    }

    fn check_events(&self) -> Option<String> {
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

    /// The files without a mark. If the directory of marks is missing, only the files that release 0.4 can't have written.
    ///
    /// # Errors
    /// A directory can't be read.
    pub fn find_unmarked(&self) -> Result<Vec<FileName>, DiskError> {
        // The caller reports a data directory that it can't read at all.
        let Ok(has_marks) = self.disk.exists(&self.dir) else { return Ok(Vec::new()) };
        let mut files = self.list_files()?;
        if !has_marks {
            files.retain(FileName::needs_version_9);
            return Ok(files);
        }
        let marks = BTreeSet::from_iter(self.disk.list(&self.dir)?);
        files.retain(|file| !marks.contains(&self.mark_of(file.header)));
        Ok(files)
    }

    fn list_files(&self) -> Result<Vec<FileName>, DiskError> {
        let names = list_if_present(self.disk, &self.archive_dir)?;
        Ok(names.iter().filter_map(|name| FileName::parse(name)).collect())
    }
}
