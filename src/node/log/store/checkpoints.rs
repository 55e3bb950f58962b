//! Writes checkpoints, step by step as [`checkpoint_writer`](crate::log::checkpoint_writer) describes, and installs those of a leader.
//!
//! A finished checkpoint also trims the segments that neither checkpoint needs. So on a full disk, only a checkpoint may be able to free
//! space. It then gets the space of spare files, of the reserve, and at last of the older checkpoint.
//!
//! *Spare files* wait to become segments, and the *reserve* holds disk space for the archive. The *image* is the encoded state in a
//! checkpoint. Installing a leader's checkpoint replaces both checkpoint files and all segments.
//!
//! This file also flushes the log if a checkpoint's entries are not durable yet, and creates the empty file of a [`ReplacedLog`].

use std::io::IoSlice;
use std::ops::Range;
use std::sync::Arc;

use tercet_core::base::ids::LogIndex;
use tercet_core::entry::LogBase;

use super::LogStore;
use crate::log::checkpoint::{CheckpointRequest, choose_piece_bytes};
use crate::log::checkpoint_writer::{CheckpointFile, Draft, Stage};
use crate::log::disk::{Disk, DiskError, DiskErrorKind, DiskFile};
use crate::log::error::LogError;
use crate::log::layout::{SegmentHeader, segment_name};
use crate::log::replaced::ReplacedLog;
use crate::log::scanner::Tail;
use crate::raft::TermRuns;

const PIECE_BYTES_MAX: usize = 1 << 20;

impl<D: Disk> LogStore<D> {
    /// Requests a checkpoint. Replaces an earlier request that was not started.
    pub fn request_checkpoint(&mut self, request: CheckpointRequest) {
        self.checkpoints.request(request);
    }

    /// Requests a second copy of the newest checkpoint, so that the older one no longer keeps segments. For idle times.
    pub fn request_checkpoint_copy(&mut self) {
        self.checkpoints.request_copy();
    }

    pub const fn has_checkpoint_work(&self) -> bool {
        self.checkpoints.has_work()
    }

    /// Whether the last attempt to write a checkpoint has found the disk full.
    pub const fn lacks_space_for_checkpoint(&self) -> bool {
        !self.checkpoints.has_space()
    }

    /// Whether the next step of the checkpoint writes a further piece of its image.
    pub const fn is_writing_image(&self) -> bool {
        self.checkpoints.is_writing()
    }

    /// Whether [`LogStore::request_checkpoint_copy`] has something to do. The caller must come back for it even if the log stays
    /// idle.
    pub fn needs_checkpoint_copy(&self) -> bool {
        self.checkpoints.needs_copy()
    }

    /// Does the next step of the checkpoint in progress. Returns `true` when it is durable.
    ///
    /// # Errors
    /// Final. If the system refuses a file, the next call retries the step. On a full disk, the step also deletes a spare file.
    pub fn checkpoint_step(&mut self) -> Result<bool, LogError> {
        self.files.check()?;
        self.finish_syncs()?;
        // Without recycling, no file may keep the bytes of trimmed events.
        if self.checkpoints.is_requested() && !self.files.options().recycle {
            self.remove_tail()?;
        }
        match self.checkpoints.take_stage() {
            None => {}
            Some(Stage::Requested(request))
                if self.files.is_memory() && !self.ends.is_flushed(request.id.index) =>
            {
                // The checkpoint's entries must be durable first. The request is put back while the flush runs in the background.
                self.checkpoints.request(request);
                self.begin_flush()?;
            }
            Some(Stage::Requested(request)) => match self.flush_and_write_checkpoint(&request) {
                Ok(draft) => self.continue_image(request, draft, 0)?,
                Err(error) if error.is_retryable() => self.checkpoints.retry(request),
                Err(error) => return Err(error),
            },
            Some(Stage::Writing { request, draft, written_bytes }) => {
                self.continue_image(request, draft, written_bytes)?;
            }
            Some(Stage::Written(Draft { file, checkpoint })) => {
                self.sync_later(None, move || file.sync_data())?;
                self.checkpoints.set_stage(Stage::Synced(checkpoint));
            }
            Some(Stage::Synced(written)) => {
                self.name_checkpoint(written)?;
                self.checkpoints.set_stage(Stage::Named(written));
                // Unless the directory's sync runs in the background, the checkpoint is durable, and the last step follows at once.
                return if self.is_syncing() { Ok(false) } else { self.checkpoint_step() };
            }
            Some(Stage::Named(written)) => {
                self.checkpoints.note_durable(written);
                self.segments.trim(self.checkpoints.obsolete_below());
                self.delete_leftovers()?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes the trimmed segments that the start has left for the older checkpoint, once no checkpoint needs them.
    fn delete_leftovers(&mut self) -> Result<(), LogError> {
        let seqs = self.segments.take_leftovers(self.checkpoints.obsolete_below());
        if seqs.is_empty() {
            return Ok(());
        }
        let removed = seqs
            .into_iter()
            .try_for_each(|seq| self.files.remove_if_present(&self.files.path(&segment_name(seq))));
        self.files.note_sync(removed.and_then(|()| self.files.directory().sync()))?;
        self.report_purge();
        Ok(())
    }

    /// Durably creates an empty file whose name says which archived events may come from entries that the cluster has given up. Call this
    /// before [`LogStore::install_checkpoint`].
    ///
    /// # Errors
    /// Final, except if the system refuses the file: then the call must be repeated.
    pub fn note_replaced_log(&mut self, replaced: &ReplacedLog) -> Result<(), LogError> {
        self.files.check()?;
        match self.files.disk().create(&self.files.path(&replaced.name()), 0) {
            Ok(note) => self.files.note_sync(note.sync_data())?,
            Err(error) if error.kind() == DiskErrorKind::Exists => {}
            Err(error) => return Err(self.files.fail(error)),
        }
        self.files.note_sync(self.files.directory().sync())
    }

    fn flush_and_write_checkpoint(
        &mut self,
        request: &CheckpointRequest,
    ) -> Result<Draft<D::File>, LogError> {
        assert!(request.id.index <= self.last().index, "the checkpoint is after the end of the log");
        // Recovery treats a checkpoint as a watermark.
        if !self.ends.is_flushed(request.id.index) {
            self.flush()?;
        }
        let first =
            *self.segments.find(request.log_start.index).unwrap_or(&self.segments.live()[0].segment).header();
        self.write_checkpoint(request, &first)
    }

    fn write_checkpoint(
        &mut self,
        request: &CheckpointRequest,
        first: &SegmentHeader,
    ) -> Result<Draft<D::File>, LogError> {
        loop {
            let error = match self.checkpoints.write(&self.files, request, first) {
                Ok(written) => {
                    self.checkpoints.set_has_space(true);
                    return Ok(written);
                }
                Err(error) if error.kind() == DiskErrorKind::Full => error,
                Err(error) => return Err(self.files.fail(error)),
            };
            // The retry follows at once, because the next spare file would take the space again.
            if !self.free_space_for_checkpoint(request, first).map_err(|error| self.files.fail(error))? {
                // The call returns the previous value, so only the first failure is logged.
                if self.checkpoints.set_has_space(false) {
                    tracing::warn!(
                        "{error}; trimmed segments stay until a checkpoint fits, so free some space"
                    );
                }
                return Err(self.files.fail(error));
            }
        }
    }

    /// Deletes one file for a checkpoint whose log starts with the segment `first`. Returns `false` if no file can be deleted.
    fn free_space_for_checkpoint(
        &mut self,
        request: &CheckpointRequest,
        first: &SegmentHeader,
    ) -> Result<bool, DiskError> {
        let spares = self.spares.count();
        self.spares.free_disk_space(&self.files)?;
        if self.spares.count() < spares {
            return Ok(true);
        }
        // The remaining files are needed. They are deleted only for a checkpoint that trims segments, and so frees their space again.
        let frees_segments = self.segments.has_files_before(first.seq);
        Ok(frees_segments
            && (self.spares.give_to_checkpoint(&self.files)?
                || self.checkpoints.delete_older(&self.files, request.image.len() as u64)?))
    }

    /// How much of an image of this size one step writes.
    pub fn piece_bytes(&self, image_bytes: usize) -> usize {
        let bytes_max = (self.files.options().segment_bytes() as usize / 16).min(PIECE_BYTES_MAX);
        choose_piece_bytes(image_bytes, bytes_max)
    }

    /// Writes the next piece, so that appends don't wait for a large image.
    fn continue_image(
        &mut self,
        request: CheckpointRequest,
        draft: Draft<D::File>,
        start: usize,
    ) -> Result<(), LogError> {
        let end = request.image.len().min(start + self.piece_bytes(request.image.len()));
        match self.write_image(&draft.file, &request, start..end) {
            Ok(()) if end < request.image.len() => {
                self.checkpoints.set_stage(Stage::Writing { request, draft, written_bytes: end })
            }
            Ok(()) => self.checkpoints.note_written(request, draft),
            Err(error) if error.is_retryable() => self.checkpoints.retry(request),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Writes this range of the image. The file already has its final length, and the image fills its end.
    fn write_image(
        &mut self,
        file: &D::File,
        request: &CheckpointRequest,
        range: Range<usize>,
    ) -> Result<(), LogError> {
        let written = file.len_bytes().and_then(|len| {
            let position = len - (request.image.len() - range.start) as u64;
            let piece = &request.image[range];
            file.write_at(&[IoSlice::new(piece)], position)
                .map(|()| file.start_writeback(position, piece.len() as u64))
        });
        written.or_else(|error| self.fail_checkpoint(error))
    }

    fn fail_checkpoint<T>(&mut self, error: DiskError) -> Result<T, LogError> {
        // The checkpoint is more important than a spare file, because it allows the removal of segments.
        if error.kind() == DiskErrorKind::Full {
            self.checkpoints.set_has_space(false);
            self.spares.free_disk_space(&self.files).map_err(|error| self.files.fail(error))?;
        }
        Err(self.files.fail(error))
    }

    fn name_checkpoint(&mut self, written: CheckpointFile) -> Result<(), LogError> {
        written.rename(&self.files).map_err(|error| self.files.fail_sync(error))?;
        let directory = Arc::clone(self.files.directory());
        self.sync_later(None, move || directory.sync())
    }

    /// Replaces the whole log with a leader's checkpoint; the new log starts after `base`. Both checkpoint files are
    /// written first, so that neither can restore the old log. `generation` marks everything written from now on.
    ///
    /// # Errors
    /// Final, except if the system refuses a file: then the call must be repeated before the next append.
    ///
    /// # Panics
    /// When `generation` does not grow, or the request does not start after `base`.
    pub fn install_checkpoint(
        &mut self,
        request: &CheckpointRequest,
        base: &LogBase,
        generation: u64,
    ) -> Result<(), LogError> {
        self.files.check()?;
        assert!(generation > self.generation(), "the generation must grow");
        assert!(
            request.log_start == base.log_start() && base.id.index <= request.id.index,
            "the log must start after its base"
        );
        assert!(request.runs == TermRuns::after(base.id), "an installed log must be empty");
        self.finish_syncs()?;
        self.remove_tail()?;
        self.ends.drop_staged();
        self.checkpoints.cancel();

        let at = Tail { id: base.id, chain: base.chain, next_offset: base.next_offset, end_position: 0 };
        // The checkpoints store a copy of the new segment's header, for repairs. The file is not chosen yet, so the copy says that it is
        // recycled (`true`). Recovery then tolerates old entries after the log's end.
        let header = self.segments.next_header(at, generation, true, self.files.options());
        // Each round replaces one of the two checkpoint files.
        for _ in 0..2 {
            let Draft { file, checkpoint: written } = self.write_checkpoint(request, &header)?;
            self.write_image(&file, request, 0..request.image.len())?;
            file.sync_data().map_err(|error| self.files.fail_sync(error))?;
            self.name_checkpoint(written)?;
            self.finish_syncs()?;
            self.checkpoints.note_durable(written);
        }

        self.watermark.raise_commit_hint(base.id.index);
        let (header, file) = self.create_segment(at, generation)?;
        assert_eq!(self.checkpoints.obsolete_below(), header.seq, "no checkpoint may need the old log");
        self.segments.clear();
        self.ends.forget_events(base.log_time_ns);
        self.continue_in(at, header, file);
        self.ends.note_flushed(self.ends.written());
        self.ends.set_generation(generation);
        Ok(())
    }

    pub fn first_index(&self) -> LogIndex {
        self.segments.live().first().map_or(LogIndex::ZERO, |live| live.segment.base_index())
    }
}
