//! Flushes and other syncs. In a `memory` cluster they run in the background, so that entries don't wait: the reader agent forwards each to
//! the thread `sync` ([`syncs`](crate::log::syncs)).
//!
//! [`LogStore::sync_later`] hides that difference from the rest of the store. The flushed end of the log advances only when the result of
//! a sync is known.
//!
//! A flush also writes the appended entries, and sometimes the watermark. In a `memory` cluster, a new segment begins under the name
//! `spare`. Taking the result of a sync can then rename that file (`roll.rs`).

use std::sync::Arc;
use std::time::Duration;

use super::{Flushed, LogStore};
use crate::log::disk::{Disk, DiskError, DiskFile};
use crate::log::ends::Writeback;
use crate::log::error::LogError;
use crate::log::layout::Slot;
use crate::log::page_cache::{self, Slice};
use crate::log::scanner::Tail;
use crate::log::syncs::FinishedSync;

/// Starting the writeback of this size needs under 100 µs of CPU time.
const SLICE_BYTES: u64 = 256 << 10;
const SLICE_PAUSE: Duration = Duration::from_micros(200);

impl<D: Disk> LogStore<D> {
    /// From now on, writeback starts in short steps. The thread `sync` may share its core with a spinning one.
    pub const fn slice_writeback(&mut self) {
        self.syncs.is_sliced = true;
    }

    /// For `memory` clusters: from now on, syncs run in the background. Also creates the record of the log's end in `/dev/shm`.
    pub fn leave_syncs_to_reader(&mut self) {
        self.files.set_memory();
        self.end_record.begin(self.files.disk(), self.ends.written().id, self.files.hard_state_number());
    }

    /// Whether a background sync or the rename of a new segment is unfinished. Most other calls that need the disk would wait for it.
    pub const fn is_syncing(&self) -> bool {
        self.syncs.is_busy()
    }

    /// Makes all appended entries durable. Sometimes also writes the watermark, for the previous flush.
    ///
    /// # Errors
    /// Final, except if the disk was full before the sync.
    pub fn flush(&mut self) -> Result<Flushed, LogError> {
        self.begin_flush()?;
        self.finish_syncs()?;
        Ok(Flushed { generation: self.generation(), last: self.flushed_index() })
    }

    /// As [`LogStore::flush`], but without waiting for the background sync that it starts.
    pub fn begin_flush(&mut self) -> Result<(), LogError> {
        self.finish_syncs()?;
        self.write_staged()?;
        if self.has_unflushed() {
            if self.watermark.count_flush() {
                self.write_watermark(false)?;
            }
            let start = self.ends.flushed().end_position;
            self.begin_sync_of_active()?;
            let header = self.segments.active().segment.header();
            if !self.files.is_memory() && !header.recycled {
                self.cached.note_flush(header.seq, start..self.ends.flushed().end_position);
            }
        }
        Ok(())
    }

    /// Drops the older bytes of large flushes from the page cache.
    pub fn shrink_cache(&mut self) {
        while let Some(Slice { seq, position }) = self.cached.take_old() {
            if let Some(live) = self.segments.live().iter().rfind(|live| live.segment.seq() == seq) {
                live.segment.file().drop_from_cache(position, page_cache::SLICE_BYTES);
            }
        }
    }

    /// Writes the next watermark slot of the active segment, for all flushed entries. `clean` records that the log is closed, so the next
    /// start need not search for a torn write.
    pub(super) fn write_watermark(&mut self, clean: bool) -> Result<(), LogError> {
        let slot = self.watermark.next_slot(&self.segments.active().slot, self.ends.flushed());
        self.segments.write_slot(Slot { clean, ..slot }).map_err(|error| self.files.fail(error))?;
        self.watermark.note_written();
        Ok(())
    }

    /// Starts the writeback of written data in the background. Needed with durability `memory`, where batches are not flushed.
    /// Otherwise the next sync would have to write a whole segment at once.
    ///
    /// # Errors
    /// As for [`LogStore::continue_syncs`].
    pub fn begin_writeback(&mut self) -> Result<(), LogError> {
        let Some(Writeback { position, len }) = self.ends.take_writeback() else { return Ok(()) };
        let segment = Arc::clone(&self.segments.active().segment);
        let slice = if self.syncs.is_sliced { SLICE_BYTES } else { len };
        self.sync_later(None, move || {
            for done in (0..len).step_by(slice as usize) {
                if done > 0 {
                    std::thread::sleep(SLICE_PAUSE);
                }
                segment.file().start_writeback(position + done, slice.min(len - done));
            }
            Ok(())
        })
    }

    /// Syncs the active segment, and waits for that.
    pub(super) fn sync_active(&mut self) -> Result<(), LogError> {
        self.finish_syncs()?;
        self.begin_sync_of_active()?;
        self.finish_syncs()
    }

    pub(super) fn begin_sync_of_active(&mut self) -> Result<(), LogError> {
        let segment = Arc::clone(&self.segments.active().segment);
        self.sync_later(Some(self.ends.written()), move || segment.file().sync_data())
    }

    /// Calls `sync`. In a `memory` cluster, only waits for earlier syncs: `sync` runs in the background, and [`LogStore::continue_syncs`]
    /// takes the result. `flushed` is the end of the entries that are durable afterwards.
    pub(super) fn sync_later(
        &mut self,
        flushed: Option<Tail>,
        sync: impl Fn() -> Result<(), DiskError> + Send + Sync + 'static,
    ) -> Result<(), LogError> {
        if !self.files.is_memory() {
            return self.note_sync(sync(), flushed);
        }
        self.finish_syncs()?;
        self.segments.pass_to_reader(self.syncs.begin(Box::new(sync), flushed));
        Ok(())
    }

    /// Advances the flushed end of the log after a successful sync. A failed sync ends all writing.
    fn note_sync(&mut self, synced: Result<(), DiskError>, flushed: Option<Tail>) -> Result<(), LogError> {
        self.files.note_sync(synced)?;
        self.ends.note_flushed(flushed.unwrap_or(self.ends.flushed()));
        Ok(())
    }

    /// Takes the result of the background sync if it has finished, and returns how long it took if it was a flush. Then a new
    /// segment may get its name.
    ///
    /// # Errors
    /// The sync has failed, which is final. Or the disk is full; then the call can be repeated.
    pub fn continue_syncs(&mut self) -> Result<Option<Duration>, LogError> {
        if self.syncs.is_running() { Ok(None) } else { self.finish_sync() }
    }

    /// Waits until no sync is in progress and each segment has its name.
    pub(super) fn finish_syncs(&mut self) -> Result<(), LogError> {
        while self.is_syncing() {
            self.finish_sync()?;
        }
        Ok(())
    }

    fn finish_sync(&mut self) -> Result<Option<Duration>, LogError> {
        let mut took = None;
        if let Some(FinishedSync { result, duration, flushed }) = self.syncs.finish() {
            self.note_sync(result, flushed)?;
            took = flushed.map(|_| if D::IS_SIMULATED { Duration::ZERO } else { duration });
        }
        self.continue_naming()?;
        Ok(took)
    }
}
