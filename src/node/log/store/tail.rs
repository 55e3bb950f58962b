//! Creates, fills and deletes the [mapped tail](crate::log::mapped_tail).
//!
//! The file keeps old entries until new ones overwrite them. So it is deleted whenever old entries must be gone: before a truncation, an
//! installation, a purge, and a trim that recycles no files. Each of these syncs the directory afterwards. Idle work then creates a new file.

use tercet_core::base::ids::{EntryId, LogIndex};

use super::LogStore;
use crate::log::disk::Disk;
use crate::log::error::LogError;
use crate::log::layout::TAIL_NAME;
use crate::log::mapped_tail::{MappedTail, TAIL_BYTES_MAX};

/// The mapped tail of a store, and whether it should have one.
pub(super) struct TailState<F> {
    file: Option<MappedTail<F>>,
    /// The thread `node` writes entries itself, and the file system isn't known to be unsuitable.
    is_wanted: bool,
    /// The system has refused the file while this segment was the active one.
    refused_seq: Option<u64>,
}

impl<F> TailState<F> {
    pub const NONE: Self = Self { file: None, is_wanted: false, refused_seq: None };
}

impl<D: Disk> LogStore<D> {
    /// For a node whose thread `node` writes entries itself. Only a log with durability `memory` gets the file.
    pub const fn want_mapped_tail(&mut self) {
        self.tail.is_wanted = true;
    }

    /// Copies the staged entries into the mapped tail, so that they survive the end of the process. Returns the last index. `None`:
    /// [`LogStore::write_staged`] must store them.
    ///
    /// # Errors
    /// As for `write_staged`.
    pub fn copy_to_tail(&mut self) -> Result<Option<LogIndex>, LogError> {
        self.files.check()?;
        // A follower can get erased events after the purge for them.
        let has_erased = self.purge.covers(self.ends.written().next_offset);
        let Some(tail) = self.tail.file.as_mut().filter(|_| !has_erased) else { return Ok(None) };
        let last = tail.add(self.ends.staged()).map_err(|error| self.files.fail(error))?;
        if let Some(last) = last {
            self.end_record.write(self.files.disk(), last, self.files.hard_state_number());
        }
        Ok(last.map(|last| last.index))
    }

    /// Whether the mapped tail has entries that [`LogStore::write_staged`] has yet to write.
    pub fn has_entries_in_tail(&self) -> bool {
        self.last_in_tail().is_some()
    }

    pub(super) fn last_in_tail(&self) -> Option<EntryId> {
        self.tail.file.as_ref()?.last()
    }

    pub(super) fn restart_tail(&mut self) {
        self.tail.file.iter_mut().for_each(MappedTail::restart);
    }

    /// Creates the file if that is due. Without it, the log only is slower.
    pub(super) fn create_tail(&mut self) -> Result<(), LogError> {
        let TailState { file, is_wanted, refused_seq } = &self.tail;
        let seq = Some(self.segments.active().segment.seq());
        let is_due = *is_wanted && self.files.is_memory() && file.is_none() && *refused_seq != seq;
        if !is_due || self.refusal().is_some() {
            return Ok(());
        }
        let path = self.files.path(TAIL_NAME);
        let len = TAIL_BYTES_MAX.min(self.segment_bytes() / 4);
        match MappedTail::create(self.files.disk(), &path, len) {
            Ok(Some(tail)) => {
                self.tail.file = Some(tail);
                return Ok(());
            }
            Ok(None) => self.tail.is_wanted = false,
            Err(error) if error.kind().is_refusal() => self.tail.refused_seq = seq,
            Err(error) => return Err(self.files.fail(error)),
        }
        // A file that stays has no entries, and the next start deletes it.
        let _ = self.files.remove_if_present(&path);
        Ok(())
    }

    /// Deletes the file, after the segment has got its entries. If the system refuses either step, the call must be repeated.
    pub(super) fn remove_tail(&mut self) -> Result<(), LogError> {
        if self.has_entries_in_tail() {
            self.write_staged()?;
        }
        if self.tail.file.is_some() {
            let removed = self.files.remove_if_present(&self.files.path(TAIL_NAME));
            removed.map_err(|error| self.files.fail(error))?;
            self.tail.file = None;
        }
        Ok(())
    }
}
