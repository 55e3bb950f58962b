//! The *mapped tail*: a small file with a copy of the staged entries, for the nodes of a `memory` cluster (decision 0024).
//!
//! There an entry is stable once the page cache has it. A write to the segment needs a system call, but a copy into a mapping doesn't. So
//! the node acknowledges the copy, and writes the segment later. Mapping the segment itself would stall the node: each flush protects the
//! pages again. This file is never flushed.
//!
//! The file has no header. It has entries from its first byte on, and starts there again after each write of the segment. Recovery takes
//! those that continue the log; their checksums and chain values exclude torn and old entries.

use std::io::IoSlice;
use std::path::Path;

use memmap2::MmapRaw;
use tercet_core::base::ids::EntryId;
use tercet_core::entry::{Entry, EntryView, Probe, probe};

use super::disk::{Disk, DiskError, DiskErrorKind, DiskFile};
use super::layout::TAIL_NAME;
use super::zeros::write_zeros;

/// A node writes the segment when the file is full. A larger file would make that pause longer, and raise the p99.
pub(super) const TAIL_BYTES_MAX: u64 = 16 << 10;

pub(super) struct MappedTail<F> {
    file: F,
    /// `None` on a simulated disk.
    mapping: Option<MmapRaw>,
    len_bytes: usize,
    /// The file has this many of the staged entries. They end at `end`, with the entry `last`.
    count: usize,
    end: usize,
    last: Option<EntryId>,
}

impl<F: DiskFile> MappedTail<F> {
    /// `None`: a store into a mapping isn't safe on this file system. The file stays after that, and after an error.
    pub fn create<D: Disk<File = F>>(disk: &D, path: &Path, len: u64) -> Result<Option<Self>, DiskError> {
        let file = disk.recreate(path, len)?;
        // The first store into a page needn't allocate it then.
        write_zeros(&file, 0, len)?;
        let mapping = file.map_for_writing().filter(|mapping| mapping.len() as u64 == len);
        let is_usable = mapping.is_some() || D::IS_SIMULATED;
        Ok(is_usable.then_some(Self { file, mapping, len_bytes: len as usize, count: 0, end: 0, last: None }))
    }

    /// The last entry that only this file has.
    pub const fn last(&self) -> Option<EntryId> {
        self.last
    }

    /// Copies those of the `staged` entries that the file lacks, and returns the last one. `None`: there are none, or they don't fit.
    pub fn add(&mut self, staged: &[Entry]) -> Result<Option<EntryId>, DiskError> {
        let new = &staged[self.count..];
        if new.is_empty() || self.end + new.iter().map(Entry::len_bytes).sum::<usize>() > self.len_bytes {
            return Ok(None);
        }
        for entry in new {
            self.store(entry.bytes())?;
            self.count += 1;
            self.end += entry.len_bytes();
            self.last = Some(entry.id());
        }
        Ok(self.last)
    }

    fn store(&self, bytes: &[u8]) -> Result<(), DiskError> {
        let Some(mapping) = &self.mapping else {
            return self.file.write_at(&[IoSlice::new(bytes)], self.end as u64);
        };
        assert!(self.end + bytes.len() <= mapping.len(), "the entry must fit into the mapped tail");
        // SAFETY: the range is within the mapping, and no reference points into the mapping.
        unsafe { mapping.as_mut_ptr().add(self.end).copy_from_nonoverlapping(bytes.as_ptr(), bytes.len()) };
        Ok(())
    }

    /// The segment has all staged entries now.
    pub const fn restart(&mut self) {
        self.count = 0;
        self.end = 0;
        self.last = None;
    }
}

/// The bytes of the file that a node has left in this directory. Empty if there is none.
pub(super) fn read_file(disk: &impl Disk, group_dir: &Path) -> Result<Vec<u8>, DiskError> {
    match disk.read_file(&group_dir.join(TAIL_NAME), TAIL_BYTES_MAX) {
        Err(error) if error.kind() == DiskErrorKind::NotFound => Ok(Vec::new()),
        read => read,
    }
}

/// The intact entries at the start of these bytes.
pub(super) fn parse_entries(mut bytes: &[u8]) -> Vec<EntryView<'_>> {
    let mut entries = Vec::new();
    while let Probe::Intact(entry) = probe(bytes) {
        bytes = &bytes[entry.bytes().len()..];
        entries.push(entry);
    }
    entries
}
