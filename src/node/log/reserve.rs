//! Disk space that a node sets aside, so that an operator can shorten the log or the archive of a full disk.
//!
//! A trim or a change of the rules is a log entry, and removing events from a file needs a new file. So a node that has used its last byte
//! could never free any. Allocated files without data hold the space. The log gets one of them when the disk becomes full, and the archive
//! borrows the others. A measurement of the free space would not do: other programs can take that space, and quotas don't show in it.
//!
//! [`Reserve`] creates, renames and deletes the files `reserve-N`. It lends their space by deleting them. A checkpoint that trims segments
//! can get that space too. `spares.rs` owns the reserve, and the batcher chooses its size and its borrower ([`ReservePlan`]).

use std::collections::BTreeSet;
use std::path::Path;

use super::disk::{Disk, DiskError, DiskErrorKind, DiskFile};
use super::files::Files;

/// Who may use the reserved space for now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Borrower {
    /// The archive writes a file that allows it to delete others.
    Archive,
    /// The log appends the entries up to a rule that frees space.
    Log,
}

/// The reserve that the batcher asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReservePlan {
    /// Each file has the size of a segment.
    pub file_count: usize,
    pub borrower: Option<Borrower>,
}

#[derive(Default)]
pub(super) struct Reserve {
    /// The numbers in the names of the files.
    numbers: BTreeSet<usize>,
    plan: ReservePlan,
    /// Why files are missing.
    refusal: Option<DiskErrorKind>,
    /// The reserve was whole, and the log has not taken its file since.
    has_file_for_log: bool,
}

const PREFIX: &str = "reserve-";

fn file_name(number: usize) -> String {
    format!("{PREFIX}{number}")
}

fn parse_name(name: &str) -> Option<usize> {
    let number = name.strip_prefix(PREFIX)?.parse().ok()?;
    (file_name(number) == name).then_some(number)
}

impl Reserve {
    /// Keeps the files of the last process, because the archive would take their space at once.
    pub fn collect<D: Disk>(&mut self, files: &Files<D>, names: &[String]) -> Result<(), DiskError> {
        for number in names.iter().filter_map(|name| parse_name(name)) {
            let path = files.path(&file_name(number));
            if files.disk().open(&path, false)?.len_bytes()? == files.options().segment_bytes() {
                self.numbers.insert(number);
            } else {
                files.disk().remove(&path)?;
            }
        }
        Ok(())
    }

    pub const fn plan(&self) -> ReservePlan {
        self.plan
    }

    pub const fn refusal(&self) -> Option<DiskErrorKind> {
        self.refusal
    }

    /// Whether the disk has no space for the whole reserve.
    pub fn is_short(&self) -> bool {
        self.refusal == Some(DiskErrorKind::Full)
    }

    /// Creates or deletes files. A refused file is no error; call this again later.
    pub fn follow<D: Disk>(&mut self, files: &Files<D>, plan: ReservePlan) -> Result<(), DiskError> {
        self.plan = plan;
        // While the space is lent, the reserve has no files, and the disk counts as full.
        self.refusal = plan.borrower.map(|_| DiskErrorKind::Full);
        let file_count = if plan.borrower.is_some() { 0 } else { plan.file_count };
        match self.resize(files, file_count) {
            Err(error) if error.kind().is_refusal() => self.refusal = Some(error.kind()),
            resized => resized?,
        }
        // Only a whole reserve renews the log's share. Otherwise the log would take one file after the other.
        if self.refusal.is_none() || self.numbers.is_empty() {
            self.has_file_for_log = !self.numbers.is_empty();
        }
        assert!(self.refusal.is_some() || self.numbers.len() == plan.file_count, "a shortage is reported");
        Ok(())
    }

    fn resize<D: Disk>(&mut self, files: &Files<D>, file_count: usize) -> Result<(), DiskError> {
        while self.numbers.len() > file_count {
            self.delete_file(files)?;
        }
        while self.numbers.len() < file_count {
            let number = self.numbers.last().map_or(0, |last| last + 1);
            files.disk().recreate(&files.path(&file_name(number)), files.options().segment_bytes())?;
            self.numbers.insert(number);
        }
        Ok(())
    }

    fn delete_file<D: Disk>(&mut self, files: &Files<D>) -> Result<(), DiskError> {
        let Some(&number) = self.numbers.last() else { return Ok(()) };
        files.remove_if_present(&files.path(&file_name(number)))?;
        self.numbers.remove(&number);
        Ok(())
    }

    /// Deletes one file, unless it is the log's share. Returns whether there was one. The next plan creates it again.
    pub fn give_to_checkpoint<D: Disk>(&mut self, files: &Files<D>) -> Result<bool, DiskError> {
        if self.numbers.len() <= usize::from(self.has_file_for_log) {
            return Ok(false);
        }
        self.delete_file(files)?;
        self.refusal = Some(DiskErrorKind::Full);
        Ok(true)
    }

    /// The disk has become full: renames one file to `path`. Returns `None` if the log has had its share.
    ///
    /// The space is never free in between, because the archive or another program would take it.
    pub fn give_to_log<D: Disk>(
        &mut self,
        files: &Files<D>,
        path: &Path,
    ) -> Result<Option<D::File>, DiskError> {
        let Some(&number) = self.numbers.last().filter(|_| self.has_file_for_log) else { return Ok(None) };
        let reserved = files.path(&file_name(number));
        let mut file = files.disk().open(&reserved, true)?;
        files.disk().rename(&reserved, path)?;
        file.set_path(path);
        self.numbers.remove(&number);
        self.has_file_for_log = false;
        self.refusal = Some(DiskErrorKind::Full);
        Ok(Some(file))
    }
}
