//! Stores in the machine's memory where the log of a `memory` cluster ends (decision 0008).
//!
//! Entries that a killed process has only written are still in the page cache. If the file system is then mounted again, they
//! are on the disk, or an error has lost them. This record outlives both the process and the mount, so the next start can
//! compare the log with it.
//!
//! The record is a file in `/dev/shm` with three u64: the number of the hard state, and term and index of the last stable entry.
//!
//! The number of the hard state grows with each write of that state. So it reveals a record that an earlier process has left.

use std::io::IoSlice;
use std::sync::atomic::{AtomicU64, Ordering};

use memmap2::MmapRaw;
use tercet_core::base::document::Document;
use tercet_core::base::ids::{EntryId, Incarnation, LogIndex, Term};

use super::disk::{Disk, DiskFile};

const RECORD_BYTES: usize = 3 * size_of::<u64>();

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Contents {
    /// The number of the hard state.
    hard_state: u64,
    last: EntryId,
}

#[derive(Debug)]
pub(super) struct EndRecord<F> {
    name: String,
    /// `None` in a `disk` cluster, or if the machine has no place for the record.
    file: Option<F>,
    /// Saves a system call for each entry.
    mapping: Option<MmapRaw>,
    written: Contents,
}

impl<F: DiskFile> EndRecord<F> {
    pub fn new(incarnation: Incarnation) -> Self {
        let written = Contents { hard_state: 0, last: EntryId::ZERO };
        Self { name: format!("tercet-{:032x}", incarnation.0), file: None, mapping: None, written }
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
        let mapping = self.file.as_ref().and_then(DiskFile::map_for_writing);
        self.mapping = mapping.filter(|mapping| mapping.len() >= RECORD_BYTES);
        if self.file.is_none() {
            tracing::warn!(
                "cannot write to /dev/shm, so an unmount after a killed process will count as a lost cache; see {}",
                Document("playbooks/power-failed-in-a-memory-cluster.md")
            );
        }
    }

    /// Call this before an entry counts as stable, and before a hard state with this number is written.
    pub fn write(&mut self, disk: &impl Disk, last: EntryId, hard_state: u64) {
        let record = Contents { hard_state, last };
        let changes_only_index = |old: Contents| old.hard_state == hard_state && old.last.term == last.term;
        // A kill could come between two stores, so the mapping is used only if nothing but the index (the third u64) changes.
        if let Some(mapping) = self.mapping.as_ref().filter(|_| changes_only_index(self.written)) {
            // SAFETY: the mapping starts at a page and contains the record. No other thread uses it.
            let index = unsafe { AtomicU64::from_ptr(mapping.as_mut_ptr().cast::<u64>().add(2)) };
            index.store(last.index.0.to_le(), Ordering::Release);
            self.written = record;
        } else if let Some(file) = &self.file
            && self.written != record
        {
            let bytes = [hard_state, last.term.0, last.index.0].map(u64::to_le_bytes);
            let written = file.write_at(&[IoSlice::new(bytes.as_flattened())], 0);
            self.written = record;
            if written.is_err() {
                self.remove(disk);
            }
        }
    }

    /// Without the record, the next start judges by the boot id and the mount.
    pub fn remove(&mut self, disk: &impl Disk) {
        self.mapping = None;
        if let Some(file) = self.file.take() {
            // If this fails, the next hard state makes the record too old.
            let _ = disk.remove(file.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Disk, EndRecord, EntryId, Incarnation, LogIndex, Term};
    use crate::log::RealDisk;

    #[test]
    fn next_process_reads_each_end() {
        let incarnation = Incarnation(RealDisk.random().into());
        let id = |(term, index)| EntryId::new(Term(term), LogIndex(index));
        let mut record = EndRecord::new(incarnation);
        record.begin(&RealDisk, id((1, 5)), 2);
        assert_eq!(record.mapping.is_some(), record.file.is_some());
        let has_file = record.file.is_some();
        let found = [(1, 6), (1, 900), (2, 901), (2, 902), (1, 7)].map(|(term, index)| {
            record.write(&RealDisk, id((term, index)), 2);
            [index - 1, index]
                .map(|end| EndRecord::new(incarnation).is_reached(&RealDisk, id((term, end)), 2))
        });
        record.remove(&RealDisk);
        // Some containers have no file system in memory.
        assert_eq!(found, [[false, true].map(|is_reached| has_file.then_some(is_reached)); 5]);
    }
}
