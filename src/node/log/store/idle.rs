//! Work for idle times: the watermark, the copy of the hard state, the next segment, and files to delete.
//!
//! Entries would wait for this work, so it is done in small steps. A busy log may never be idle. So the log writer also asks which steps
//! are due, and does them between flushes.
//!
//! The steps write, sync, rename and delete files, but change no entry. To *seal* a full segment is to store the number of its successor in
//! its watermark slots. To *prepare* the next segment is to create its file and fill it with zeros.
//!
//! The *reserve* is space that is set aside for a full disk. A *purge* removes erased events from recycled files; after a deletion, this
//! file reports its progress to the reader.

use super::LogStore;
use crate::log::disk::{Disk, DiskErrorKind};
use crate::log::error::LogError;
use crate::log::segments::Removed;

/// The result of one call of [`LogStore::idle`], and when to call it again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct IdleWork {
    pub watermark_flushed: bool,
    /// The next segment is not complete: call again soon.
    pub preparing: bool,
    /// Number of files deleted or recycled.
    pub unlinked: usize,
    /// Removed files are still in use by readers: call again.
    pub waiting_for_readers: bool,
    /// Time of the next call: the watermark is due, a refused file is retried, or a burst has ended.
    pub deadline_ns: Option<u64>,
}

impl<D: Disk> LogStore<D> {
    /// Does idle work. Seals the last full segment, writes and syncs the watermark once the log was idle for
    /// [`IDLE_WATERMARK_NS`](crate::log::IDLE_WATERMARK_NS), prepares one slice of the next segment, and deletes files that no reader
    /// uses. Waits for the disk.
    ///
    /// # Errors
    /// Final. A refused file is not an error here; it is retried after a second.
    pub fn idle(&mut self, now_ns: u64) -> Result<IdleWork, LogError> {
        self.files.check()?;
        self.files.sync_hard_state_copy()?;
        self.files.progress().record_step();
        while !self.is_syncing() && self.seal_step()? {}
        // The remaining steps could wait for the background sync. `preparing` makes the caller return soon.
        if self.is_syncing() {
            return Ok(IdleWork { preparing: true, ..IdleWork::default() });
        }

        let flushed = (!self.has_unflushed()).then(|| self.flushed_index());
        let watermark_flushed =
            self.watermark.is_due_when_idle(&self.segments.active().slot, flushed, now_ns);
        if watermark_flushed {
            self.write_watermark(false)?;
            self.begin_sync_of_active()?;
        }

        self.spares.retry_if_due(now_ns);
        // Adding no bytes only advances the time, so that a burst can end.
        self.spares.note_growth(0, false, now_ns);
        let preparing = self.prepare_slice()?;
        self.create_tail()?;
        let deadlines =
            [self.watermark.deadline_ns(), self.spares.plan_retry(now_ns), self.spares.paused_until_ns()];
        let deadline_ns = deadlines.into_iter().flatten().min();
        let unlinked = self.release_removed_files()?;
        Ok(IdleWork {
            watermark_flushed,
            preparing,
            unlinked,
            waiting_for_readers: self.has_removed_files(),
            deadline_ns,
        })
    }

    /// Counts appended bytes. While the log grows fast, the next segment is not filled with zeros.
    pub fn note_growth(&mut self, bytes: u64, is_disk_quick: bool, now_ns: u64) {
        self.spares.note_growth(bytes, is_disk_quick, now_ns);
    }

    /// Whether the next segment would be late at the current pace. Then the writer should prepare a slice between
    /// flushes.
    pub fn is_preparation_due(&self) -> bool {
        self.spares
            .is_late(self.ends.written().end_position, self.segments.active().segment.header().segment_bytes)
    }

    /// Whether a seal, a checkpoint, the next segment or a background sync needs a step, also while entries arrive.
    pub fn has_background_work(&self) -> bool {
        self.is_syncing()
            || self.has_removed_files()
            || self.has_purge_work()
            || self.has_checkpoint_work()
            || self.has_next_step()
    }

    /// Whether a step for a segment or a checkpoint is due, and need not wait for a sync or a pause.
    pub fn has_next_step(&self) -> bool {
        let is_due = self.syncs.has_unnamed()
            || !self.segments.is_sealed()
            || (self.has_checkpoint_work() && !self.is_writing_image())
            || self.is_preparation_due();
        is_due && !self.syncs.is_running()
    }

    /// Prepares one slice of the next segment. Returns `true` if more remains.
    ///
    /// # Errors
    /// Final. A refused file only pauses the preparation.
    pub fn prepare_slice(&mut self) -> Result<bool, LogError> {
        self.files.check()?;
        // The active segment may still be called `spare`, and the next file needs that name.
        Ok(!self.syncs.has_unnamed() && self.spares.prepare_slice(&mut self.files)?)
    }

    /// Why the system refused to create the next segment or the reserve, if it did.
    pub fn refusal(&self) -> Option<DiskErrorKind> {
        let short = self.spares.reserve().is_short().then_some(DiskErrorKind::Full);
        self.spares.refusal().map(|refusal| refusal.kind).or(short)
    }

    /// Whether the refusal is the limit of the file size (`ulimit -f`), and not a full disk.
    pub fn is_size_limit(&self) -> bool {
        self.spares.refusal().is_some_and(|refusal| refusal.is_size_limit)
    }

    /// Whether removed files wait for their readers.
    pub const fn has_removed_files(&self) -> bool {
        self.segments.has_removed()
    }

    /// Recycles or deletes files that no reader uses any more. They are no part of the log, so a crash in between is
    /// safe.
    pub fn release_removed_files(&mut self) -> Result<usize, LogError> {
        let unused = self.segments.take_unused();
        let count = unused.len();
        let mut needs_sync = false;
        for Removed { segment, may_recycle } in unused {
            let is_live = self.segments.live().iter().any(|live| live.segment.seq() == segment.seq());
            assert!(!is_live, "segment {} is still a part of the log", segment.seq());

            // A file that may contain erased events is deleted, because recycling would keep their bytes. The purge stops tracking the
            // file.
            let is_clean = self.purge.release(segment.header());
            let fits = segment.header().segment_bytes == self.files.options().segment_bytes();
            let recycle = (may_recycle && is_clean && fits).then_some(segment.seq());
            let path = segment.path().to_owned();
            drop(segment);
            self.spares.release(&self.files, &path, recycle).map_err(|error| self.files.fail(error))?;
            // A recycled file needs no sync: if its old name comes back after a crash, the checkpoints make it obsolete.
            needs_sync |= recycle.is_none();
        }
        if needs_sync {
            self.files.note_sync(self.files.directory().sync())?;
        }
        if count > 0 {
            self.report_purge();
        }
        Ok(count)
    }
}
