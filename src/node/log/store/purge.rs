//! Carries out a [purge](crate::log::purge) in small steps, between the writes of entries.
//!
//! The steps delete the files that wait to be recycled, sync the directory, and write zeros after the last entry of each recycled segment.
//!
//! A recycled file keeps the bytes of its earlier entries. These can contain events that `tercet topic erase` has to remove.

use std::sync::Arc;

use super::LogStore;
use crate::log::disk::{Disk, DiskFile};
use crate::log::error::LogError;
use crate::log::purge::PurgeRequest;
use crate::log::segment::Segment;
use crate::log::zeros::{PREPARE_SLICE_BYTES, write_zeros};

impl<D: Disk> LogStore<D> {
    /// Begins to remove the events of these erasures from recycled files. The reader is notified when they are gone.
    ///
    /// # Errors
    /// Final, except if the system refuses a write or a deletion: then the call must be repeated.
    pub fn request_purge(&mut self, request: PurgeRequest) -> Result<(), LogError> {
        self.files.check()?;
        self.remove_tail()?;
        let stale_files =
            self.spares.give_up_recycled(&self.files).map_err(|error| self.files.fail(error))?;
        self.purge.begin(request, self.segments.headers_on_disk(), stale_files);
        Ok(())
    }

    pub fn has_purge_work(&self) -> bool {
        self.purge.has_work()
    }

    /// Does the next step of a purge, unless a sync is in progress.
    ///
    /// # Errors
    /// Final.
    pub fn purge_step(&mut self) -> Result<(), LogError> {
        if !self.has_purge_work() || self.is_syncing() {
            return Ok(());
        }
        self.files.check()?;
        if let Some(path) = self.purge.take_stale_file() {
            return self.files.remove_if_present(&path).map_err(|error| self.files.fail_sync(error));
        }
        if self.purge.take_directory_sync() {
            let directory = Arc::clone(self.files.directory());
            return self.sync_later(None, move || directory.sync());
        }
        let stale = self.segments.live().iter().find_map(|live| {
            let position = self.purge.wiped_position(live.segment.seq())?;
            Some((Arc::clone(&live.segment), position))
        });
        if let Some((segment, position)) = stale {
            return self.wipe_slice(segment, position);
        }
        self.purge.finish_if_clean();
        self.report_purge();
        Ok(())
    }

    fn wipe_slice(&mut self, segment: Arc<Segment<D::File>>, wiped_position: u64) -> Result<(), LogError> {
        // Entries may have been written since the last slice, and readable bytes never change (rule 9).
        let position = wiped_position.max(segment.published().end_position);
        let rest_bytes = segment.header().segment_bytes.saturating_sub(position);
        let slice_bytes = rest_bytes.min(PREPARE_SLICE_BYTES);
        match write_zeros(segment.file(), position, slice_bytes) {
            // A file system that copies on write can be full. The next step tries again.
            Err(error) if error.kind().is_refusal() => return Ok(()),
            written => written.map_err(|error| self.files.fail_sync(error))?,
        }
        self.purge.note_wiped(segment.header(), position + slice_bytes);
        if slice_bytes < rest_bytes {
            return Ok(());
        }
        self.sync_later(None, move || segment.file().sync_data())
    }

    /// Call this when files of segments are durably deleted.
    pub(super) fn report_purge(&mut self) {
        if self.purge.is_requested()
            && let Some(purged) = self.purge.take_report(self.segments.first_offset_on_disk())
        {
            self.segments.announce_purge(purged);
        }
    }
}
