//! Key filters: files that say which parts of a segment or an archive file can't have a key (decision 0021). The reader writes and reads
//! them.
//!
//! A filter only repeats its *source*, and its name identifies the contents of that source. So it is not synced: a missing or damaged filter
//! is made again, and only slows searches down until then. This module writes and deletes files only in the directory `keys`.

mod filter;

use std::collections::BTreeSet;
use std::fmt;
use std::io::IoSlice;
use std::path::PathBuf;

pub use self::filter::{FilterDraft, KeyHash, KeyPart, KeyRow, Verdict};
use tercet_core::base::ids::Offset;

use self::filter::{ROWS, judge_row};
use super::disk::{Disk, DiskError, DiskErrorKind, DiskFile};

/// The directory of the filters, beside the segments.
pub const KEYS_NAME: &str = "keys";
/// Files that are deleted in one call.
const REMOVALS_MAX: usize = 64;
/// Even the largest segment with the smallest events has shorter rows.
const ROW_BYTES_MAX: u64 = 64 << 20;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FilterName {
    pub is_of_archive: bool,
    /// The first offset of its source.
    pub first_offset: Offset,
    /// A hash that differs for sources with other events.
    pub source_id: u64,
}

impl fmt::Display for FilterName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_of_archive { "archive" } else { "log" };
        write!(out, "{kind}-{:016x}-{:016x}", self.first_offset.0, self.source_id)
    }
}

impl FilterName {
    fn parse(text: &str) -> Option<Self> {
        let (kind, numbers) = text.split_once('-')?;
        let (first_offset, source_id) = numbers.split_once('-')?;
        let name = Self {
            is_of_archive: kind == "archive",
            first_offset: Offset(u64::from_str_radix(first_offset, 16).ok()?),
            source_id: u64::from_str_radix(source_id, 16).ok()?,
        };
        (name.to_string() == text).then_some(name)
    }
}

/// The filter can't be used, and was forgotten.
#[derive(Debug)]
pub struct DamagedFilter;

pub struct KeyFilters<D> {
    disk: D,
    dir: PathBuf,
    /// The existing files. `None`: the directory was not read yet.
    names: Option<BTreeSet<FilterName>>,
}

impl<D: Disk> KeyFilters<D> {
    pub(super) const fn new(disk: D, dir: PathBuf) -> Self {
        Self { disk, dir, names: None }
    }

    /// Reads the directory, unless that was done.
    pub fn load(&mut self) -> Result<(), DiskError> {
        if self.names.is_none() {
            let names = match self.disk.list(&self.dir) {
                Err(error) if error.kind() == DiskErrorKind::NotFound => Vec::new(),
                names => names?,
            };
            self.names = Some(names.iter().filter_map(|name| FilterName::parse(name)).collect());
        }
        Ok(())
    }

    pub fn has(&self, name: FilterName) -> bool {
        self.names.as_ref().is_some_and(|names| names.contains(&name))
    }

    /// Deletes some of the obsolete filters. False: there were none.
    pub fn remove_obsolete(&mut self, is_obsolete: impl Fn(&FilterName) -> bool) -> bool {
        let Some(names) = &mut self.names else { return false };
        let obsolete = Vec::from_iter(names.extract_if(.., is_obsolete).take(REMOVALS_MAX));
        for name in &obsolete {
            // A file that stays is found again at the next start.
            let _ = self.disk.remove(&self.dir.join(name.to_string()));
        }
        !obsolete.is_empty()
    }

    pub fn write(&mut self, name: FilterName, draft: &mut FilterDraft) -> Result<(), DiskError> {
        self.load()?;
        if !self.disk.exists(&self.dir)? {
            self.disk.create_dir_all(&self.dir)?;
        }
        let path = self.dir.join(name.to_string());
        let bytes = draft.encode(name.source_id);
        let file = self.disk.recreate(&path, bytes.len() as u64)?;
        file.write_at(&[IoSlice::new(&bytes)], 0).inspect_err(|_| drop(self.disk.remove(&path)))?;
        self.names.get_or_insert_default().insert(name);
        Ok(())
    }

    /// What the filter says of each part. `None`: there is no such filter, or the system refuses to open it for now.
    pub fn judge(&mut self, name: FilterName, hash: KeyHash) -> Result<Option<Vec<Verdict>>, DamagedFilter> {
        if !self.has(name) {
            return Ok(None);
        }
        let path = self.dir.join(name.to_string());
        let read_row = || {
            let file = self.disk.open(&path, false)?;
            let row_bytes = (file.len_bytes()? / ROWS as u64).min(ROW_BYTES_MAX);
            let mut row = vec![0; row_bytes as usize];
            file.read_at(&mut row, hash.row() as u64 * row_bytes).map(|_| row)
        };
        let verdicts = match read_row() {
            Err(error) if error.kind() == DiskErrorKind::TooManyOpenFiles => return Ok(None),
            row => row.ok().and_then(|row| judge_row(&row, name.source_id, hash)),
        };
        if verdicts.is_none() {
            tracing::info!(
                "the key filter {} is damaged or missing; this node makes it again",
                path.display()
            );
            self.remove_obsolete(|other| *other == name);
        }
        verdicts.map(Some).ok_or(DamagedFilter)
    }
}
