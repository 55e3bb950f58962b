//! The checkpoints on disk, which decide what segments must stay, and the progress of the next one.
//!
//! A segment may be deleted only when neither checkpoint needs it. A checkpoint can be large, and appends would wait too long if it
//! were written at once.
//!
//! A checkpoint is written in three steps, with appends in between:
//!
//! 1. Flush all entries that it contains, and write it under a temporary name, a large one in pieces.
//! 2. Sync it.
//! 3. Rename it over the older checkpoint, sync the directory, and remove segments that neither checkpoint needs.
//!
//! Appends would wait while the system frees the pages and blocks of a large file, and finds new ones for the next. So step 3 first
//! gives such a file a second name, and the next checkpoint overwrites it. After a crash that file may still be a checkpoint, so a start
//! deletes that name.
//!
//! This file creates, renames and deletes checkpoint files, but no segment. `store/checkpoints.rs` runs the steps. It writes the *image*
//! (the encoded state), does the syncs, and removes the segments.

use std::io::IoSlice;

use super::checkpoint::{CheckpointRequest, encode_prefix};
use super::checkpoint_files::{
    CHECKPOINT_FREE, CHECKPOINT_TEMPORARY, CheckpointFiles, IntactFile, checkpoint_name,
};
use super::disk::{Disk, DiskError, DiskErrorKind, DiskFile};
use super::files::Files;
use super::layout::SegmentHeader;

/// A checkpoint is large if it has at least the size of a segment divided by this number.
const LARGE_SEGMENT_PARTS: u64 = 256;

/// The progress of a checkpoint that is being written.
pub(super) enum Stage<F> {
    Requested(CheckpointRequest),
    Writing {
        request: CheckpointRequest,
        draft: Draft<F>,
        /// The file has this many bytes of the image.
        written_bytes: usize,
    },
    /// The file is complete, but not synced.
    Written(Draft<F>),
    /// The file's sync has begun. The store waits for its result before the next step.
    Synced(CheckpointFile),
    /// The file has replaced the older checkpoint, and the directory's sync has begun.
    Named(CheckpointFile),
}

/// A checkpoint that is open under its temporary name.
pub(super) struct Draft<F> {
    pub file: F,
    pub checkpoint: CheckpointFile,
}

#[derive(Clone, Copy)]
pub(super) struct CheckpointFile {
    number: u64,
    /// The first segment that it needs.
    first_seq: u64,
    /// The file that it replaces is kept for the next checkpoint.
    keeps_older_file: bool,
}

impl CheckpointFile {
    /// Renames the temporary file over the older checkpoint.
    pub fn rename<D: Disk>(self, files: &Files<D>) -> Result<(), DiskError> {
        let disk = files.disk();
        let path = files.path(checkpoint_name(self.number));
        if self.keeps_older_file {
            match disk.link_if_possible(&path, &files.path(CHECKPOINT_FREE)) {
                // The second name only saves time. Without it, the next checkpoint creates a new file.
                Err(error) if error.kind() == DiskErrorKind::NotFound || error.kind().is_refusal() => {}
                linked => linked?,
            }
        }
        disk.rename(&files.path(CHECKPOINT_TEMPORARY), &path)
    }
}

/// The file for the next checkpoint.
fn open_temporary<D: Disk>(files: &Files<D>, len: u64) -> Result<D::File, DiskError> {
    let disk = files.disk();
    let free = files.path(CHECKPOINT_FREE);
    let temporary = files.path(CHECKPOINT_TEMPORARY);
    if !disk.exists(&free)? {
        return disk.recreate(&temporary, len);
    }
    disk.rename(&free, &temporary)?;
    let file = disk.open(&temporary, true)?;
    file.resize(len)?;
    Ok(file)
}

pub(super) struct Checkpoints<F> {
    /// The usable checkpoints on disk. The index is the parity of a checkpoint's number.
    intact: [Option<CheckpointFile>; 2],
    stage: Option<Stage<F>>,
    /// The next checkpoint, requested while another one is in progress.
    waiting: Option<CheckpointRequest>,
    /// The newest checkpoint, until both files contain it. The older file may need more segments.
    newest: Option<CheckpointRequest>,
    /// False if the last attempt to write a checkpoint has found the disk full.
    has_space: bool,
}

impl<F: DiskFile> Checkpoints<F> {
    pub fn new(files: &CheckpointFiles) -> Self {
        let intact = files.intact.map(|file| {
            file.map(|IntactFile { number, first_seq }| CheckpointFile {
                number,
                first_seq,
                keeps_older_file: false,
            })
        });
        Self { intact, stage: None, waiting: None, newest: None, has_space: true }
    }

    pub fn request(&mut self, request: CheckpointRequest) {
        if matches!(self.stage, None | Some(Stage::Requested(_))) {
            self.stage = Some(Stage::Requested(request));
        } else {
            self.waiting = Some(request);
        }
    }

    /// Starts again after the system has refused `request`. A waiting request is newer, so it replaces `request`.
    pub fn retry(&mut self, request: CheckpointRequest) {
        self.stage = Some(Stage::Requested(self.waiting.take().unwrap_or(request)));
    }

    /// Requests the newest checkpoint again, so that the older file no longer keeps segments. Does nothing while a checkpoint is in
    /// progress.
    pub fn request_copy(&mut self) {
        if self.stage.is_none() {
            self.stage = self.newest.take().filter(|_| !self.is_copied()).map(Stage::Requested);
        }
    }

    pub fn needs_copy(&self) -> bool {
        self.newest.is_some() && !self.is_copied()
    }

    /// Whether both files need the same segments. Then a copy would free no space, even if their images differ.
    fn is_copied(&self) -> bool {
        matches!(self.intact, [Some(one), Some(other)] if one.first_seq == other.first_seq)
    }

    pub const fn has_work(&self) -> bool {
        self.stage.is_some()
    }

    pub const fn is_requested(&self) -> bool {
        matches!(self.stage, Some(Stage::Requested(_)))
    }

    pub const fn is_writing(&self) -> bool {
        matches!(self.stage, Some(Stage::Writing { .. }))
    }

    /// The caller does the next step, and then calls [`Checkpoints::set_stage`] or [`Checkpoints::note_durable`].
    pub const fn take_stage(&mut self) -> Option<Stage<F>> {
        self.stage.take()
    }

    pub fn set_stage(&mut self, stage: Stage<F>) {
        self.stage = Some(stage);
    }

    /// Drops all requests.
    pub fn cancel(&mut self) {
        self.stage = None;
        self.waiting = None;
        self.newest = None;
    }

    /// Step 1, for a log that starts with the segment `first`. Returns the file with all that precedes the image.
    pub fn write<D: Disk<File = F>>(
        &self,
        files: &Files<D>,
        request: &CheckpointRequest,
        first: &SegmentHeader,
    ) -> Result<Draft<F>, DiskError> {
        let number = self.intact.iter().flatten().map(|file| file.number + 1).max().unwrap_or(1);
        let prefix = encode_prefix(request, number, first);
        let len = (prefix.len() + request.image.len()) as u64;
        let file = open_temporary(files, len)?;
        file.write_at(&[IoSlice::new(&prefix)], 0)?;
        let is_large = len >= files.options().segment_bytes() / LARGE_SEGMENT_PARTS;
        // The replaced file is reused only if both checkpoints are intact, because a damaged file can have bad sectors.
        let keeps_older_file = is_large && files.options().recycle && self.intact.iter().all(Option::is_some);
        Ok(Draft { file, checkpoint: CheckpointFile { number, first_seq: first.seq, keeps_older_file } })
    }

    /// Deletes the older checkpoint, so that the next image has its space. False: there is only one, or the image still wouldn't fit.
    pub fn delete_older<D: Disk<File = F>>(
        &mut self,
        files: &Files<D>,
        image_bytes: u64,
    ) -> Result<bool, DiskError> {
        let [Some(one), Some(other)] = self.intact else { return Ok(false) };
        let older = one.number.min(other.number);
        let path = files.path(checkpoint_name(older));
        let older_bytes = match files.disk().open(&path, false) {
            // An operator has deleted it to make space.
            Err(error) if error.kind() == DiskErrorKind::NotFound => return Ok(false),
            file => file?.len_bytes()?,
        };
        // A trial allocation of the difference shows whether the deletion would help.
        let missing_bytes = image_bytes.saturating_sub(older_bytes);
        match files.disk().recreate(&files.path(CHECKPOINT_TEMPORARY), missing_bytes) {
            Err(error) if error.kind() == DiskErrorKind::Full => return Ok(false),
            created => drop(created?),
        }
        files.remove_if_present(&path)?;
        tracing::warn!(
            "disk full: deleted {}; this node has only one checkpoint until the next one is written",
            path.display()
        );
        self.intact[(older % 2) as usize] = None;
        Ok(true)
    }

    pub const fn has_space(&self) -> bool {
        self.has_space
    }

    /// Returns the previous value.
    pub const fn set_has_space(&mut self, has_space: bool) -> bool {
        std::mem::replace(&mut self.has_space, has_space)
    }

    pub fn note_written(&mut self, request: CheckpointRequest, draft: Draft<F>) {
        self.newest = Some(request);
        self.stage = Some(Stage::Written(draft));
    }

    /// Records that this checkpoint has replaced the older one. A waiting request begins.
    pub fn note_durable(&mut self, written: CheckpointFile) {
        let is_newest = self.intact.iter().flatten().all(|file| file.number < written.number);
        assert!(is_newest, "a new checkpoint must have the highest number, or a start would ignore it");
        self.intact[(written.number % 2) as usize] = Some(written);
        self.stage = self.waiting.take().map(Stage::Requested);
    }

    /// Neither checkpoint needs files with lower numbers. The older one must stay usable, in case the newer one gets damaged.
    pub fn obsolete_below(&self) -> u64 {
        match self.intact {
            [Some(one), Some(other)] => one.first_seq.min(other.first_seq),
            _ => 0,
        }
    }
}
