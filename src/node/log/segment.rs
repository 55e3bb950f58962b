//! One file of the log, which the writer and the readers share without a lock.
//!
//! The writer *publishes* how far a [`Segment`] can be read, and never changes these entries again. Only the writer has a [`Live`], with
//! which it writes the watermark slots and the *seal*: the number of the next segment. Readers learn of new and removed segments from
//! [`CatalogChange`]s.
//!
//! A segment also has a *sparse index* in memory: the positions of some entries, so that a lookup need not scan the whole file.

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use tercet_core::base::ids::LogIndex;
use tercet_core::entry::{EntryHeader, EntryView, LogStart};

use super::disk::{DiskError, DiskFile, Mapping};
use super::key_hasher::HashedPart;
use super::layout::{ENTRIES_POSITION, SegmentHeader, Slot};
use super::published::{Point, Published, PublishedTail, SparseIndex};
use super::purge::Purged;
use super::syncs::SyncTask;
use super::topic_counter::CountedPart;

/// A segment file, shared by the writer and all readers. Only the log writer's thread writes to it.
#[derive(Debug)]
pub struct Segment<F> {
    header: SegmentHeader,
    path: PathBuf,
    file: F,
    published: PublishedTail,
    points: OnceLock<SparseIndex>,
    /// An entry of the sparse index, or one between its points, may have a key.
    may_have_keys: AtomicBool,
    mapping: OnceLock<Option<Mapping>>,
}

impl<F: DiskFile> Segment<F> {
    /// Creates a segment without published entries.
    pub fn new(header: SegmentHeader, path: PathBuf, file: F) -> Self {
        let nothing = Published {
            last_index: header.base_index.prev(),
            next_offset: header.base_offset,
            end_position: ENTRIES_POSITION,
        };
        Self {
            path,
            file,
            published: PublishedTail::new(nothing),
            points: OnceLock::new(),
            may_have_keys: AtomicBool::new(false),
            mapping: OnceLock::new(),
            header,
        }
    }

    pub const fn header(&self) -> &SegmentHeader {
        &self.header
    }

    pub const fn seq(&self) -> u64 {
        self.header.seq
    }

    pub const fn base_index(&self) -> LogIndex {
        self.header.base_index
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The file. Read only below the published end.
    pub const fn file(&self) -> &F {
        &self.file
    }

    /// How far the segment can be read now. For any thread.
    pub fn published(&self) -> Published {
        self.published.get()
    }

    /// Moves the published tail. Only for the writer.
    ///
    /// # Panics
    /// When the tail would move back.
    pub(super) fn publish(&self, to: Published) {
        self.published.publish(to);
    }

    /// Adds an entry that is about to be published to the sparse index. Only for the writer.
    pub(super) fn note(&self, entry: &EntryView<'_>, position: u64) {
        let points = self.points.get_or_init(|| SparseIndex::new(self.header.segment_bytes));
        points.note(point_at(entry.header(), position));
        if entry.may_have_keys() {
            self.may_have_keys.store(true, Ordering::Relaxed);
        }
    }

    /// Call this after [`published`](Self::published), which orders it. It says nothing of a segment that the start did not read.
    pub(super) fn may_have_keys(&self) -> bool {
        self.may_have_keys.load(Ordering::Relaxed)
    }

    /// The last point of the sparse index for which `not_after` holds. Segments that the start did not read have none.
    pub fn last_point(&self, not_after: impl Fn(&Point) -> bool) -> Option<Point> {
        self.points.get()?.last_point(not_after)
    }

    /// The memory map, created on first use; `None` on simulated disks. For any thread.
    pub fn mapping(&self) -> Result<Option<&Mapping>, DiskError> {
        if let Some(mapping) = self.mapping.get() {
            return Ok(mapping.as_ref());
        }
        let mapping = self.file.map()?;
        Ok(self.mapping.get_or_init(|| mapping).as_ref())
    }
}

pub(super) const fn point_at(header: &EntryHeader, position: u64) -> Point {
    let EntryHeader { index, base_offset, prev_chain, .. } = *header;
    Point { index, base_offset, position, prev_chain }
}

/// A segment of the log, with its valid watermark slot.
#[derive(Debug)]
pub(super) struct Live<F> {
    pub segment: Arc<Segment<F>>,
    pub slot: Slot,
    /// Whether both slots contain the seal.
    pub is_sealed_twice: bool,
}

impl<F: DiskFile> Live<F> {
    /// Writes a slot of this segment. It is durable after the next sync.
    pub fn write_slot(&self, slot: Slot) -> Result<(), DiskError> {
        let position = Slot::position_of(slot.number);
        self.segment.file().write_at(&[IoSlice::new(&slot.encode())], position)
    }

    /// Writes the seal into both slots, and syncs each. If the file `next` is lost, only the seal shows that it existed. So one
    /// damaged slot must not hide it.
    pub fn seal(&mut self, next: &SegmentHeader, end_position: u64) -> Result<(), DiskError> {
        (0..2).try_for_each(|_| {
            self.write_seal(next, end_position).and_then(|()| self.segment.file().sync_data())
        })
    }

    /// Writes the seal into the next slot.
    pub fn write_seal(&mut self, next: &SegmentHeader, end_position: u64) -> Result<(), DiskError> {
        self.is_sealed_twice = self.slot.next_seq == Some(next.seq);
        self.slot = Slot {
            number: self.slot.number + 1,
            flushed_index: next.base_index.prev(),
            end_position,
            chain: next.base_chain,
            commit_hint: self.slot.commit_hint,
            next_seq: Some(next.seq),
            clean: false,
        };
        self.write_slot(self.slot)
    }
}

/// The start of a segment, for retention.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SegmentStart {
    /// The log's start if it is trimmed to this segment.
    pub log_start: LogStart,
    /// Size of the entries in the previous segment.
    pub bytes_before: u64,
    /// Log time of the last event before this segment, or slightly later.
    pub log_time_ns: u64,
}

/// Notifies readers of the log's segments. It also carries topic counts, syncs and reports of purges. Must be applied in order.
#[derive(Debug)]
pub enum CatalogChange<F> {
    /// A new segment at the end of the log.
    Opened(Arc<Segment<F>>),
    /// The topics of the segment before the last one.
    Counted(Box<CountedPart>),
    /// The keys of the next entries in the last segment.
    Hashed(Box<HashedPart>),
    /// All entries from `first_removed` on were removed (truncate_suffix).
    SupersededFrom { first_removed: LogIndex },
    /// The reader is to sync this, because the log writer does not wait for it.
    Sync(Arc<SyncTask>),
    /// The segment with this number was removed; the reader must drop it.
    Removed(u64),
    /// The log writer has removed erased events from further files.
    Purged(Purged),
}
