//! Starts a new segment when one is full or too old, when a suffix is truncated, or after a torn write.
//!
//! Readers may have mapped the old file, so a truncation never overwrites entries. The header of the new segment supersedes them instead.
//!
//! Each segment stores its watermark in two *slots*, so that a torn write leaves one intact. A crash after any of these steps is safe:
//!
//! 1. Sync the part of the old segment that is kept. Nothing has changed yet.
//! 2. Write and sync the new file's header and slots under the name `spare`. The file is no part of the log yet.
//! 3. Rename it and sync the directory. The new segment is now part of the log; its header says where the old one ends.
//! 4. Seal the old segment with the new one's number, in both slots. Recovery repeats this if necessary. After a normal
//!    roll this happens between later flushes.
//! 5. Remove files that the new segment fully supersedes. Recovery repeats this too.
//!
//! In a `memory` cluster, entries don't wait for steps 1 to 3. They go to the new file once it has its header, and the thread `sync` syncs
//! both files. A killed process must not lose these entries. So recovery renames `spare` to a segment if its header has the next number and
//! continues the log exactly at its end. Otherwise recovery deletes the file (`open.rs`).

use std::io::IoSlice;
use std::sync::Arc;

use tercet_core::base::ids::LogIndex;

use super::LogStore;
use crate::log::disk::{Disk, DiskError, DiskFile};
use crate::log::error::LogError;
use crate::log::layout::{SPARE_NAME, SegmentHeader, Slot, encode_head, segment_name};
use crate::log::scanner::Tail;
use crate::log::segment::Segment;
use crate::log::spares::Spare;
use crate::log::syncs::Unnamed;

impl<D: Disk> LogStore<D> {
    /// Writes the staged entries, and continues the log in a new segment.
    pub(super) fn roll(&mut self) -> Result<(), LogError> {
        self.write_staged()?;
        // The previous roll must be complete: only one file can be called `spare`, and only the last full segment is sealed later.
        if self.syncs.has_unnamed() || !self.segments.is_sealed() {
            while self.seal_step()? {}
        }
        if self.files.is_memory() && self.continue_in_spare()? {
            return Ok(());
        }
        if self.has_unflushed() {
            self.sync_active()?;
        }
        self.start_segment(self.ends.written(), self.generation())
    }

    /// Continues the log in the spare file, without a sync. Returns `false` if no spare file is prepared.
    fn continue_in_spare(&mut self) -> Result<bool, LogError> {
        let Some(spare) = self.spares.peek() else { return Ok(false) };
        let at = self.ends.written();
        let header =
            self.segments.next_header(at, self.generation(), spare.is_recycled, self.files.options());
        // The file is taken only after this write, so it stays the spare file if the disk is full.
        self.write_head(&spare.file, &header).map_err(|error| self.files.fail(error))?;
        let Spare { file, .. } = self.spares.take(&mut self.files)?;
        self.continue_in(at, header, file);
        self.syncs.set_unnamed(Unnamed::Written);
        Ok(true)
    }

    /// Does the next step for an active segment that is still called `spare`, if there is one. No sync may be in progress.
    pub(super) fn continue_naming(&mut self) -> Result<(), LogError> {
        let Some(unnamed) = self.syncs.take_unnamed() else { return Ok(()) };
        let [.., old, active] = self.segments.live() else { unreachable!("a segment continues another one") };
        let old = Arc::clone(&old.segment);
        let new = Arc::clone(&active.segment);
        // The first call syncs both files (steps 1 and 2). The second call renames the new file (step 3).
        if unnamed == Unnamed::Written {
            let at = Tail::before(new.header());
            self.sync_later(Some(at), move || old.file().sync_data().and_then(|()| new.file().sync_data()))?;
            self.syncs.set_unnamed(Unnamed::Synced);
            return Ok(());
        }
        let renamed = self.files.disk().rename(&self.files.path(SPARE_NAME), new.path());
        renamed.map_err(|error| self.files.fail_sync(error))?;
        let directory = Arc::clone(self.files.directory());
        self.sync_later(None, move || directory.sync())
    }

    /// Removes all entries from `first_removed` on (a conflict, section 5.3 of the Raft paper). The log continues in a
    /// new segment, so readers of the old one see no change. `generation` marks everything written from now on.
    ///
    /// # Errors
    /// The new segment could not be created. If the disk is full, the call must be repeated before the next append.
    ///
    /// # Panics
    /// When `first_removed` is the first entry of the log, or `generation` does not grow.
    pub fn truncate_from(&mut self, first_removed: LogIndex, generation: u64) -> Result<(), LogError> {
        self.files.check()?;
        assert!(first_removed > LogIndex(1), "the log's first entry cannot be truncated");
        assert!(generation > self.generation(), "the generation must grow");
        self.finish_syncs()?;
        self.remove_tail()?;
        self.ends.truncate_staged(first_removed);
        // If only staged entries are removed, no file has them, and the active segment can continue.
        if first_removed <= self.ends.written().id.index {
            let cut =
                self.segments.tail_before(first_removed).inspect_err(|error| self.files.poison(error))?;
            // The new header confirms these entries, so they must be durable first.
            if !self.ends.is_flushed(cut.id.index) {
                self.sync_active()?;
            }
            // A `memory` cluster records the log's end in `/dev/shm`. With the old end there, a restart would take the truncation for a
            // loss.
            self.end_record.write(self.files.disk(), cut.id, self.files.hard_state_number());
            self.start_segment(cut, generation)?;
        }
        self.ends.set_generation(generation);
        Ok(())
    }

    /// Starts a new segment after `at`, which is durable. Segments that begin after `at` leave the log; their files are deleted later.
    pub(super) fn start_segment(&mut self, at: Tail, generation: u64) -> Result<(), LogError> {
        while self.seal_step()? {}
        let (header, file) = self.create_segment(at, generation)?;
        let is_cut = at.id.index < self.ends.written().id.index;
        let sealed = self.segments.supersede(at, &header, is_cut);
        if sealed.map_err(|error| self.files.fail_sync(error))? {
            // A seal was synced. This count shows the batcher that the disk does not hang.
            self.files.progress().record_step();
        }
        self.continue_in(at, header, file);
        self.ends.note_flushed(self.ends.written());
        Ok(())
    }

    /// Steps 2 and 3. If the system refuses to create the file, the call can be repeated. After any other error, the log accepts no more
    /// writes.
    pub(super) fn create_segment(
        &mut self,
        at: Tail,
        generation: u64,
    ) -> Result<(SegmentHeader, D::File), LogError> {
        let Spare { file, is_recycled, .. } = self.spares.take(&mut self.files)?;
        let header = self.segments.next_header(at, generation, is_recycled, self.files.options());
        self.files.note_sync(self.write_head(&file, &header).and_then(|()| file.sync_data()))?;
        let renamed = self
            .files
            .disk()
            .rename(&self.files.path(SPARE_NAME), &self.files.path(&segment_name(header.seq)));
        self.files.note_sync(renamed.and_then(|()| self.files.directory().sync()))?;
        Ok((header, file))
    }

    fn write_head(&self, file: &D::File, header: &SegmentHeader) -> Result<(), DiskError> {
        let slot = Slot::fresh(header, self.watermark.commit_hint());
        file.write_at(&[IoSlice::new(&encode_head(header, &slot))], 0)
    }

    /// Makes `file` the active segment, in memory only. Queues the new segment and the old segment's topic counts for the reader.
    pub(super) fn continue_in(&mut self, at: Tail, header: SegmentHeader, mut file: D::File) {
        let path = self.files.path(&segment_name(header.seq));
        file.set_path(&path);
        let slot = Slot::fresh(&header, self.watermark.commit_hint());
        let start = self.ends.continue_in(at, &header);
        if let Some(part) = self.key_hasher.begin_segment(&header) {
            self.segments.announce_keys(part);
        }
        self.segments.add(Segment::new(header, path, file), slot, start);
        if let Some(part) = self.topic_counter.begin_segment(&header) {
            self.segments.announce_counts(part);
        }
    }

    /// Writes and syncs one slot of the last full segment's seal. Returns `false` if it is sealed. Call this between
    /// flushes, so that entries do not wait for the whole seal.
    pub fn seal_step(&mut self) -> Result<bool, LogError> {
        self.finish_syncs()?;
        let Some(full) = self.segments.write_seal().map_err(|error| self.files.fail_sync(error))? else {
            return Ok(false);
        };
        self.sync_later(None, move || full.file().sync_data())?;
        Ok(true)
    }
}
