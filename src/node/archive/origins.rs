//! Finds the files that somebody has copied into an archive from another cluster.
//!
//! Such a *foreign* file has wrong events. From cluster version 10 on, each new file has the id of its history, which shows that. No
//! archive reads or deletes a foreign file, and nodes and commands refuse its directory.
//!
//! Release 0.5 has recognized its own files by *marks*: empty files in a directory beside the archive. They count until a node has
//! started once, and has deleted them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use tercet_core::base::document::Document;
use tercet_core::base::ids::Incarnation;
use tercet_core::entry::LogHistory;

use super::file::FileName;
use super::{ARCHIVE_NAME, list_if_present};
use crate::log::layout::MARKS_NAME;
use crate::log::{Disk, DiskError};

#[derive(Debug, thiserror::Error)]
#[error(
    "{} was copied by hand, and can have the events of another cluster (such files: {count}). Move them out of the archive. To fill gaps, \
     use `tercet log import-archive`; see {}",
    .first.display(),
    Document("playbooks/archive-has-gaps.md")
)]
pub struct ForeignFiles {
    first: PathBuf,
    count: usize,
}

impl FileName {
    pub(super) fn is_foreign(&self, history: &LogHistory) -> bool {
        match (history.id, self.header.history_id) {
            // The node doesn't know its history yet.
            (0, _) => false,
            (_, 0) => self.header.oldest_rules > history.rules_before,
            (own, other) => own != other,
        }
    }

    /// The name of its mark in the data directory with this incarnation.
    fn mark(&self, owner: Incarnation) -> String {
        let name = Self { header: self.header, ..Self::default() };
        format!("{name}.{:x}", owner.0)
    }
}

/// The files of an archive, by their origin.
pub struct Origins {
    dir: PathBuf,
    pub own: Vec<FileName>,
    foreign: Vec<FileName>,
}

impl Origins {
    /// Lists the archive beside the log in `group_dir`. `owner` is the incarnation of the data directory.
    ///
    /// # Errors
    /// A directory can't be read.
    pub fn read(
        disk: &impl Disk,
        group_dir: &Path,
        owner: Incarnation,
        history: &LogHistory,
    ) -> Result<Self, DiskError> {
        let marks_dir = group_dir.join(MARKS_NAME);
        let marks =
            disk.exists(&marks_dir)?.then(|| disk.list(&marks_dir).map(BTreeSet::from_iter)).transpose()?;
        let lacks_mark =
            |file: &FileName| marks.as_ref().is_some_and(|marks| !marks.contains(&file.mark(owner)));
        let dir = group_dir.join(ARCHIVE_NAME);
        let names = list_if_present(disk, &dir)?;
        let files = names.iter().filter_map(|name| FileName::parse(name));
        let (foreign, own) = files.partition(|file| file.is_foreign(history) || lacks_mark(file));
        Ok(Self { dir, own, foreign })
    }

    /// # Errors
    /// There is a foreign file.
    pub fn check(&self) -> Result<(), ForeignFiles> {
        let Some(first) = self.foreign.first() else { return Ok(()) };
        Err(ForeignFiles { first: self.dir.join(first.to_string()), count: self.foreign.len() })
    }
}

/// Deletes the marks of release 0.5. Call this before the archive gets a new file, which has no mark.
///
/// # Errors
/// The disk fails. The call can be repeated.
pub fn delete_marks(disk: &impl Disk, group_dir: &Path) -> Result<(), DiskError> {
    let marks_dir = group_dir.join(MARKS_NAME);
    // Release 0.5 ignores this name.
    let unused = marks_dir.with_extension("tmp");
    if disk.exists(&marks_dir)? {
        // The rename comes first, because a part of the marks would make own files foreign.
        disk.rename(&marks_dir, &unused)?;
        disk.sync_dir(group_dir)?;
    }
    if disk.exists(&unused)? {
        std::fs::remove_dir_all(&unused).map_err(|error| DiskError::new("delete", &unused, error))?;
    }
    Ok(())
}
