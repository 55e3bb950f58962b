//! Writes the log. The log writer owns the only [`LogStore`], and only this store writes the log's files.
//!
//! Call [`LogStore::open`] first and `close` last. After each other call, pass [`LogStore::catalog_changes`] to the
//! readers.
//!
//! ```text
//! appended >= written >= flushed >= watermark on disk        (last index of each)
//!    append()    write_staged()   flush()      every eighth flush(), idle() or close()
//! ```
//!
//! The state belongs to parts with private fields. The files of this directory only connect them.
//!
//! An append only *stages* an entry in memory, so that one write can take many entries. A *roll* starts a new segment, and the old one gets
//! a *seal* with the new one's number. An error is *final* if the store accepts no more writes after it.

mod checkpoints;
mod idle;
mod open;
mod purge;
mod roll;
mod sync;
mod tail;

use std::path::PathBuf;
use std::vec::Drain;

pub use self::idle::IdleWork;
pub use self::open::Recovered;
use tercet_core::base::ids::{EntryId, LogIndex};
use tercet_core::entry::Entry;

use self::tail::TailState;
use super::checkpoint_writer::Checkpoints;
use super::disk::{Disk, DiskErrorKind};
use super::disk_progress::DiskProgress;
use super::end_record::EndRecord;
use super::ends::Ends;
use super::error::LogError;
use super::files::Files;
use super::hard_state::{NUMBERS_PER_WRITE, StoredHardState};
use super::key_hasher::KeyHasher;
use super::layout::ENTRIES_POSITION;
use super::page_cache::CachedSlices;
use super::purge::Purge;
use super::reserve::{Borrower, ReservePlan};
use super::segment::{CatalogChange, SegmentStart};
use super::segments::Segments;
use super::spares::Spares;
use super::syncs::Syncs;
use super::topic_counter::TopicCounter;
use super::topics::{ListLimits, TOPICS_NAME, TopicLists};
use super::watermark::Watermark;

/// The result of [`LogStore::write_staged`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Written {
    /// Generation of the latest truncation; zero if there was none.
    pub generation: u64,
    /// Last index that is in the page cache and readable.
    pub last: LogIndex,
}

/// The result of [`LogStore::flush`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Flushed {
    /// Generation of the latest truncation; zero if there was none.
    pub generation: u64,
    pub last: LogIndex,
}

/// The writer of the log.
pub struct LogStore<D: Disk> {
    /// The staged entries, and how far the log is appended, written and flushed.
    ends: Ends,
    tail: TailState<D::File>,
    segments: Segments<D::File>,
    /// The files for later segments, and the reserve of disk space.
    spares: Spares<D::File>,
    /// Which recycled files can still contain erased events.
    purge: Purge,
    watermark: Watermark,
    syncs: Syncs,
    cached: CachedSlices,
    topic_counter: TopicCounter,
    key_hasher: KeyHasher,
    checkpoints: Checkpoints<D::File>,
    /// In a `memory` cluster: the log's end in `/dev/shm`. With it, the next start notices whether the page cache has lost entries.
    end_record: EndRecord<D::File>,
    /// The directory, its lock and the hard state. Its `check` fails after a final error. As the last field, it releases the lock last.
    files: Files<D>,
}

impl<D: Disk> LogStore<D> {
    /// Returns the changes for readers since the last call, in order.
    pub fn catalog_changes(&mut self) -> Drain<'_, CatalogChange<D::File>> {
        self.segments.take_changes()
    }

    /// The topic lists of this log, for the reader.
    pub fn topic_lists(&self, limits: ListLimits) -> TopicLists<D>
    where
        D: Clone,
    {
        TopicLists::new(self.files.disk().clone(), self.files.path(TOPICS_NAME), limits)
    }

    /// The disk and the directory of this log, for its archive.
    pub fn place(&self) -> (D, std::path::PathBuf)
    where
        D: Clone,
    {
        (self.files.disk().clone(), self.files.path("").components().collect())
    }

    /// Deletes one file that waits to be recycled. The file for the next segment stays, so that the log can take a change of the
    /// archive's rules.
    ///
    /// # Errors
    /// Final.
    pub fn free_disk_space(&mut self) -> Result<(), LogError> {
        if self.spares.count() <= 1 {
            return Ok(());
        }
        self.spares.free_disk_space(&self.files).map_err(|error| self.files.fail(error))
    }

    /// Creates or deletes the files that hold disk space for the archive.
    ///
    /// # Errors
    /// Final. A refused file is no error: see [`LogStore::reserve_refusal`].
    pub fn plan_reserve(&mut self, plan: ReservePlan) -> Result<(), LogError> {
        self.files.check()?;
        self.spares.plan_reserve(&self.files, plan).map_err(|error| self.files.fail(error))
    }

    /// Deletes the files of the reserve, until the next plan.
    ///
    /// # Errors
    /// Final.
    pub fn lend_reserve(&mut self, borrower: Borrower) -> Result<(), LogError> {
        self.plan_reserve(ReservePlan { borrower: Some(borrower), ..self.spares.reserve().plan() })
    }

    /// Why the reserve is not whole.
    pub const fn reserve_refusal(&self) -> Option<DiskErrorKind> {
        self.spares.reserve().refusal()
    }

    /// Returns the segments started since the last call, in order.
    pub fn take_segment_starts(&mut self) -> Drain<'_, SegmentStart> {
        self.segments.take_starts()
    }

    /// The last appended entry, including staged ones.
    pub fn last(&self) -> EntryId {
        self.ends.appended().id
    }

    /// The durable bytes that the watermark on disk does not cover yet. Recovery would take damage there for a torn
    /// write.
    pub fn range_above_watermark(&self) -> Option<(PathBuf, std::ops::Range<u64>)> {
        let active = self.segments.active();
        let end = self.ends.flushed().end_position;
        let begins = active.slot.end_position;
        (begins < end).then(|| (active.segment.path().to_owned(), begins..end))
    }

    /// Chain value of the last appended entry.
    pub fn last_chain(&self) -> u64 {
        self.ends.appended().chain
    }

    /// Generation of the latest truncation; zero if there was none.
    pub fn generation(&self) -> u64 {
        self.ends.generation()
    }

    pub fn flushed_index(&self) -> LogIndex {
        self.ends.flushed().id.index
    }

    /// Whether [`LogStore::flush`] has something to do.
    pub fn has_unflushed(&self) -> bool {
        !self.ends.is_flushed(self.last().index)
    }

    /// Whether [`LogStore::write_staged`] has something to do.
    pub fn has_staged(&self) -> bool {
        self.ends.has_staged()
    }

    pub fn segment_count(&self) -> usize {
        self.segments.live().len()
    }

    /// Size of the log's segments on disk. Larger entries can make a segment a little larger.
    pub fn size_bytes(&self) -> u64 {
        self.segment_count() as u64 * self.files.options().segment_bytes()
    }

    /// The number of files that can become the next segments.
    pub fn count_spares(&self) -> u64 {
        self.spares.count() as u64
    }

    /// The size of a new segment file.
    pub fn segment_bytes(&self) -> u64 {
        self.files.options().segment_bytes()
    }

    /// Stages an entry. If it does not fit into the segment, a new segment is started first. By then all earlier
    /// entries are durable, and so is the new header (PITFALLS 56, 57). A `memory` cluster does these syncs in
    /// the background. The old segment's seal follows later (`roll.rs`).
    ///
    /// # Errors
    /// The new segment could not be started. If the disk is full (`is_retryable`), the entry can be appended again
    /// later.
    ///
    /// # Panics
    /// When the entry does not continue the log, or does not fit into a segment.
    pub fn append(&mut self, entry: Entry) -> Result<(), LogError> {
        self.files.check()?;
        let header = entry.header();
        assert!(
            self.ends.appended().is_continued_by(header),
            "{} does not continue the log after {}",
            header.id(),
            self.ends.appended().id
        );
        let len = u64::from(header.total_bytes);
        assert!(
            ENTRIES_POSITION + len <= self.files.options().segment_bytes(),
            "the entry does not fit into a segment"
        );

        while self.needs_roll(&entry) {
            self.roll()?;
        }
        self.topic_counter.add_entry(&entry);
        if let Some(part) = self.key_hasher.add_entry(&entry.view()) {
            self.segments.announce_keys(part);
        }
        self.ends.stage(entry);
        Ok(())
    }

    /// Whether the next entry starts a new segment. Write the staged ones first, so that they need not wait for that.
    pub fn needs_roll(&self, next: &Entry) -> bool {
        // On a full disk, the rest of an old segment is the only space for entries.
        !self.ends.has_space_for(next, self.segments.active().segment.header().segment_bytes)
            || (self.ends.is_too_old_for(next) && self.spares.is_file_available())
    }

    /// Starts a new segment before the next entry, unless the active one is empty.
    pub const fn end_segment(&mut self) {
        self.ends.end_segment();
    }

    /// From now on, also starts a new segment before an entry by whose log time the first event of the active segment is
    /// older than this. So a log that grows slowly has segments to delete.
    pub const fn limit_segment_age(&mut self, limit_ns: Option<u64>) {
        self.ends.limit_segment_age(limit_ns);
    }

    /// Writes the staged entries to the page cache and publishes them to readers. They are not durable yet.
    ///
    /// # Errors
    /// The write failed. If the disk is full, the entries stay staged and the call can be repeated.
    pub fn write_staged(&mut self) -> Result<Written, LogError> {
        self.files.check()?;
        let active = &self.segments.active().segment;
        self.ends.write_staged(active).map_err(|error| self.files.fail(error))?;
        self.restart_tail();
        let last = self.ends.written().id;
        self.end_record.write(self.files.disk(), last, self.files.hard_state_number());
        Ok(Written { generation: self.generation(), last: last.index })
    }

    /// Counts the disk operations that the writer has finished.
    pub fn disk_progress(&self) -> DiskProgress {
        self.files.progress().clone()
    }

    /// Makes the hard state durable.
    pub fn write_hard_state(&mut self, state: &StoredHardState) -> Result<(), LogError> {
        self.files.check()?;
        // A start ignores an end record with a lower number than the hard state's. So the record gets the new number first.
        let number = self.files.hard_state_number() + NUMBERS_PER_WRITE;
        let stable = self.last_in_tail().unwrap_or(self.ends.written().id);
        self.end_record.write(self.files.disk(), stable, number);
        self.files.write_hard_state(state)
    }

    /// Sets the commit index for the next watermark. Lower values are ignored.
    pub fn set_commit_hint(&mut self, commit_index: LogIndex) {
        self.watermark.raise_commit_hint(commit_index);
    }

    /// Flushes the log, writes both watermark slots with the flag `clean`, and marks the hard state as closed. So the
    /// next start need not search for torn writes. Afterwards the store accepts no more writes.
    pub fn close(&mut self) -> Result<(), LogError> {
        self.flush()?;
        self.remove_tail()?;
        while self.seal_step()? {}
        // Two syncs, so that a crash damages only one slot.
        for _ in 0..2 {
            self.write_watermark(true)?;
            self.sync_active()?;
        }
        self.write_hard_state(&StoredHardState { closed: true, ..self.files.hard_state().clone() })?;
        self.files.sync_hard_state_copy()?;
        self.end_record.remove(self.files.disk());
        self.release_removed_files()?;
        self.files.poison("it was closed");
        Ok(())
    }
}
