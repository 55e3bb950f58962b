//! Stores in the machine's memory where the log of a `memory` cluster ends (decision 0008).
//!
//! Entries that a killed process has only written are still in the page cache. If the file system is then mounted again, they
//! are on the disk, or an error has lost them. This record outlives both the process and the mount, so the next start can
//! compare the log with it.
//!
//! It has three u64: the number of the hard state, and term and index of the last stable entry.

use std::io::IoSlice;

use super::disk::{Disk, DiskFile};
use crate::base::document::Document;
use crate::base::ids::{EntryId, Incarnation, LogIndex, Term};

#[derive(Debug)]
pub(super) struct EndRecord<F> {
    name: String,
    /// `None` in a `disk` cluster, or if the machine has no place for the record.
    file: Option<F>,
    written: [u64; 3],
}

impl<F: DiskFile> EndRecord<F> {
    pub fn new(incarnation: Incarnation) -> Self {
        Self { name: format!("tercet-{:032x}", incarnation.0), file: None, written: [0; 3] }
    }

    /// Whether a log that ends at `end` has all stable entries of the last process. `None` if that process has left no record.
    /// `hard_state` is the number of the hard state: if it is higher than in the record, the record is from an earlier process.
    pub fn is_reached(&self, disk: &impl Disk<File = F>, end: EntryId, hard_state: u64) -> Option<bool> {
        let mut bytes = [[0; 8]; 3];
        let read = disk.open_in_memory(&self.name, false)?.read_at(bytes.as_flattened_mut(), 0).ok()?;
        let [number, term, index] = bytes.map(u64::from_le_bytes);
        let is_newest = read == bytes.as_flattened().len() && hard_state <= number;
        is_newest.then(|| end >= EntryId::new(Term(term), LogIndex(index)))
    }

    /// Creates the record.
    pub fn begin(&mut self, disk: &impl Disk<File = F>, last: EntryId, hard_state: u64) {
        self.file = disk.open_in_memory(&self.name, true);
        self.write(disk, last, hard_state);
        if self.file.is_none() {
            tracing::warn!(
                "cannot write to /dev/shm, so an unmount after a killed process will count as a lost cache; see {}",
                Document("playbooks/power-failed-in-a-memory-cluster.md")
            );
        }
    }

    /// Call this before an entry counts as stable, and before a hard state with this number is written.
    pub fn write(&mut self, disk: &impl Disk, last: EntryId, hard_state: u64) {
        let record = [hard_state, last.term.0, last.index.0];
        if let Some(file) = &self.file
            && self.written != record
        {
            let written = file.write_at(&[IoSlice::new(record.map(u64::to_le_bytes).as_flattened())], 0);
            self.written = record;
            if written.is_err() {
                self.remove(disk);
            }
        }
    }

    /// Without the record, the next start judges by the boot id and the mount.
    pub fn remove(&mut self, disk: &impl Disk) {
        if let Some(file) = self.file.take() {
            // If this fails, the next hard state makes the record too old.
            let _ = disk.remove(file.path());
        }
    }
}
