//! The segments that form the log, those that have left it, and what readers must learn of both.
//!
//! A reader may still use a segment that is trimmed or superseded, and recycling its file would change the bytes under that reader. So
//! the segment waits in a list until nobody else holds it. `LogStore` owns [`Segments`], which writes and syncs seals and watermark
//! slots, but creates and deletes no file. It also queues changes for the reader, and the starts of new segments for the batcher.
//!
//! A segment is *superseded* if a newer one replaces its entries, for example after a truncation. A *seal* is the number of the next
//! segment, stored in both watermark slots. With it, recovery notices a missing file.

use std::ops::RangeBounds;
use std::sync::Arc;
use std::vec::Drain;

use tercet_core::base::ids::{ClusterId, LogIndex, Offset};

use super::LogOptions;
use super::disk::{DiskError, DiskFile};
use super::error::{Corruption, LogError};
use super::hold::is_unshared;
use super::key_hasher::HashedPart;
use super::layout::{SegmentHeader, Slot};
use super::purge::Purged;
use super::scanner::{Scanner, Tail};
use super::segment::{CatalogChange, Live, Segment, SegmentStart};
use super::syncs::SyncTask;
use super::topic_counter::CountedPart;

/// A segment that was removed from the log. Its file still exists.
pub(super) struct Removed<F> {
    pub segment: Arc<Segment<F>>,
    /// All of its entries were committed and trimmed.
    pub may_recycle: bool,
}

pub(super) struct Segments<F> {
    cluster_id: ClusterId,
    /// In order. Appends go to the last one. Never empty after the start.
    live: Vec<Live<F>>,
    /// The highest number that a segment has had. The next segment gets the following number.
    last_seq: u64,
    /// The segments that have left the log, and that readers may still use.
    removed: Vec<Removed<F>>,
    /// The numbers of trimmed segments that the start has left, because the older checkpoint needs them.
    leftovers: Vec<u64>,
    /// The changes that are still to be sent to the reader.
    changes: Vec<CatalogChange<F>>,
    /// The starts of new segments that are still to be sent to the batcher, for retention.
    starts: Vec<SegmentStart>,
}

impl<F: DiskFile> Segments<F> {
    pub fn new(
        cluster_id: ClusterId,
        live: Vec<Live<F>>,
        superseded: Vec<Arc<Segment<F>>>,
        last_seq: u64,
    ) -> Self {
        let removed = superseded.into_iter().map(|segment| Removed { segment, may_recycle: false }).collect();
        Self {
            cluster_id,
            live,
            last_seq,
            removed,
            leftovers: Vec::new(),
            changes: Vec::new(),
            starts: Vec::new(),
        }
    }

    pub fn live(&self) -> &[Live<F>] {
        &self.live
    }

    pub fn active(&self) -> &Live<F> {
        self.live.last().expect("a log has at least one segment")
    }

    /// The last segment that starts at or before this index.
    pub fn find(&self, index: LogIndex) -> Option<&Segment<F>> {
        self.live.iter().rev().map(|live| &*live.segment).find(|segment| segment.base_index() <= index)
    }

    /// The end of the log before `first_removed`. Scans headers from the nearest point of the sparse index.
    pub fn tail_before(&self, first_removed: LogIndex) -> Result<Tail, LogError> {
        let kept = first_removed.prev();
        let Some(segment) = self.find(kept) else {
            // All entries after an installed checkpoint are removed.
            let first = self.live[0].segment.header();
            assert!(first.base_index == first_removed, "trimmed entries cannot be truncated");
            return Ok(Tail::before(first));
        };
        let point = segment.last_point(|point| point.index <= kept);
        let mut tail = point.map_or_else(|| Tail::before(segment.header()), Tail::before_point);
        let mut scanner = Scanner::new(segment.file(), segment.published().end_position);
        while tail.id.index < kept {
            let position = tail.end_position;
            let what = match scanner.header(position)? {
                Ok(header) if tail.is_continued_by(&header) => {
                    tail = tail.after(&header);
                    continue;
                }
                Ok(header) => format!("found {}, which does not continue the log", header.id()),
                Err(error) => error.to_string(),
            };
            return Err(
                Corruption::new(segment.path(), position, tail.id.index.next(), Some(kept), what).into()
            );
        }
        Ok(tail)
    }

    /// The header of a new segment that continues the log at `at`.
    pub fn next_header(
        &self,
        at: Tail,
        generation: u64,
        recycled: bool,
        options: &LogOptions,
    ) -> SegmentHeader {
        SegmentHeader { generation, recycled, ..at.next_segment(self.last_seq + 1, self.cluster_id, options) }
    }

    /// Continues the log in a new segment.
    pub fn add(&mut self, segment: Segment<F>, slot: Slot, start: SegmentStart) {
        let segment = Arc::new(segment);
        self.last_seq = segment.seq();
        self.starts.push(start);
        self.changes.push(CatalogChange::Opened(Arc::clone(&segment)));
        self.live.push(Live { segment, slot, is_sealed_twice: false });
    }

    /// Removes the segments that `next` supersedes. `is_cut` says that `next` starts before the end of the written entries. Then the last
    /// remaining segment is sealed and synced at once; otherwise the caller seals it later. Returns whether a seal was written.
    ///
    /// An empty segment is superseded too, so repeated crashes don't collect files.
    pub fn supersede(&mut self, at: Tail, next: &SegmentHeader, is_cut: bool) -> Result<bool, DiskError> {
        let kept = self.live.iter().filter(|live| live.segment.base_index() < next.base_index).count();
        // After a torn write before the log's first entry, there is no segment to seal.
        let sealed = self.live[..kept].last_mut().filter(|_| is_cut);
        let has_sealed = sealed.is_some();
        if let Some(old) = sealed {
            // `at` may be a position in an empty segment that is removed.
            let published = old.segment.published();
            let is_at_end = published.last_index == at.id.index;
            old.seal(next, if is_at_end { published.end_position } else { at.end_position })?;
        }
        if is_cut {
            self.changes.push(CatalogChange::SupersededFrom { first_removed: next.base_index });
        }
        // These entries may never have been committed, so the files are not recycled.
        self.remove(kept.., false);
        Ok(has_sealed)
    }

    /// Removes the segments with lower numbers.
    pub fn trim(&mut self, below: u64) {
        let unneeded = self.live.iter().take_while(|live| live.segment.seq() < below).count();
        assert!(unneeded < self.live.len(), "a checkpoint must keep the last segment");
        self.remove(..unneeded, true);
    }

    /// Removes all segments. The caller adds a new one.
    pub fn clear(&mut self) {
        self.remove(.., false);
        // The batcher may still receive starts of the old log. The start of the new segment arrives later and replaces them.
        self.starts.clear();
    }

    fn remove(&mut self, places: impl RangeBounds<usize>, may_recycle: bool) {
        for Live { segment, .. } in self.live.drain(places) {
            self.changes.push(CatalogChange::Removed(segment.seq()));
            self.removed.push(Removed { segment, may_recycle });
        }
    }

    pub fn has_files_before(&self, seq: u64) -> bool {
        let live = self.live.first().map(|live| live.segment.seq());
        self.leftovers.iter().copied().chain(live).any(|earlier| earlier < seq)
    }

    pub const fn has_removed(&self) -> bool {
        !self.removed.is_empty()
    }

    /// Takes the removed files that no reader uses any more.
    pub fn take_unused(&mut self) -> Vec<Removed<F>> {
        self.removed.extract_if(.., |removed| is_unshared(&mut removed.segment)).collect()
    }

    pub fn set_leftovers(&mut self, seqs: Vec<u64>) {
        self.leftovers = seqs;
    }

    /// Takes the leftovers with lower numbers.
    pub fn take_leftovers(&mut self, below: u64) -> Vec<u64> {
        self.leftovers.extract_if(.., |seq| *seq < below).collect()
    }

    /// The segments of the log, and the removed ones whose files still exist.
    pub fn headers_on_disk(&self) -> impl Iterator<Item = &SegmentHeader> {
        let removed = self.removed.iter().map(|removed| removed.segment.header());
        removed.chain(self.live.iter().map(|live| live.segment.header()))
    }

    /// A lower bound of the offsets in all segment files. Zero while there are leftovers, because their headers were not read.
    pub fn first_offset_on_disk(&self) -> Offset {
        let first = self.headers_on_disk().map(|header| header.base_offset).min();
        first.filter(|_| self.leftovers.is_empty()).unwrap_or(Offset::ZERO)
    }

    /// Writes a slot of the active segment. It is durable after the next sync.
    pub fn write_slot(&mut self, slot: Slot) -> Result<(), DiskError> {
        let active = self.live.last_mut().expect("a log has at least one segment");
        active.write_slot(slot)?;
        active.slot = slot;
        Ok(())
    }

    /// Whether the last full segment names the active one, in both slots.
    pub fn is_sealed(&self) -> bool {
        !matches!(self.live.as_slice(), [.., full, _] if !full.is_sealed_twice)
    }

    /// Writes one slot of the last full segment's seal. Returns the segment to sync, or `None` if it is sealed.
    pub fn write_seal(&mut self) -> Result<Option<Arc<Segment<F>>>, DiskError> {
        let [.., full, active] = self.live.as_mut_slice() else { return Ok(None) };
        if full.is_sealed_twice {
            return Ok(None);
        }
        full.write_seal(active.segment.header(), full.segment.published().end_position)?;
        Ok(Some(Arc::clone(&full.segment)))
    }

    /// Makes every segment but the last name its successor, in both slots. A crash during a roll or a truncation, or a
    /// damaged slot, can leave a wrong seal. A superseded file may be removed only when no seal names it.
    pub fn correct_seals(&mut self) -> Result<(), DiskError> {
        for at in 1..self.live.len() {
            let next = *self.live[at].segment.header();
            let live = &mut self.live[at - 1];
            // If superseded files lie between the two, the seal is rewritten even if it looks right. After a failed
            // sync it may be right only in the cache.
            let between = live.segment.seq()..next.seq;
            let has_superseded_between =
                self.removed.iter().any(|superseded| between.contains(&superseded.segment.seq()));
            if live.slot.next_seq != Some(next.seq) || !live.is_sealed_twice || has_superseded_between {
                live.seal(&next, live.segment.published().end_position)?;
            }
        }
        Ok(())
    }

    /// Lowers the commit hints in all slots to this one.
    pub fn lower_commit_hints(&mut self, commit_hint: LogIndex) -> Result<(), DiskError> {
        // The active segment's newer slot is up to date, but its older one may have a higher hint.
        let active = self.live.len().saturating_sub(1);
        for (at, live) in self.live.iter_mut().enumerate() {
            let needs_update = at == active || live.slot.commit_hint > commit_hint;
            if !needs_update {
                continue;
            }
            // Both slots are rewritten, because the older one is used if the newer one is damaged.
            for _ in 0..2 {
                live.slot = Slot { number: live.slot.number + 1, commit_hint, ..live.slot };
                live.write_slot(live.slot)?;
                live.segment.file().sync_data()?;
            }
        }
        Ok(())
    }

    /// Replaces the changes for readers with the present segments.
    pub fn announce(&mut self) {
        self.changes =
            self.live.iter().map(|live| CatalogChange::Opened(Arc::clone(&live.segment))).collect();
    }

    /// Queues a sync for the reader, which forwards it to the thread `sync`.
    pub fn pass_to_reader(&mut self, task: Arc<SyncTask>) {
        self.changes.push(CatalogChange::Sync(task));
    }

    pub fn announce_counts(&mut self, part: CountedPart) {
        self.changes.push(CatalogChange::Counted(Box::new(part)));
    }

    pub fn announce_keys(&mut self, part: HashedPart) {
        self.changes.push(CatalogChange::Hashed(Box::new(part)));
    }

    pub fn announce_purge(&mut self, purged: Purged) {
        self.changes.push(CatalogChange::Purged(purged));
    }

    pub fn take_changes(&mut self) -> Drain<'_, CatalogChange<F>> {
        self.changes.drain(..)
    }

    pub fn take_starts(&mut self) -> Drain<'_, SegmentStart> {
        self.starts.drain(..)
    }
}
