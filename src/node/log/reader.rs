//! Reads entries from the segments, on the reader's own thread.
//!
//! The last two segments are read through a memory map. Each range is *populated* (loaded) first, so that a bad sector is an
//! error. Older segments, and ranges that cannot be populated, are read with `pread`. Every entry is verified: its
//! checksums, and index, chain and offset against the entry before. Published tails and the caller's commit index limit
//! each read.
//!
//! Entries differ in length, so an index doesn't give a position. To avoid a scan of the whole segment, a read starts at a point of the
//! sparse index, or at a *cursor*: the end of a recent read. A reader changes only its own cursors, buffers and list of segments.
//!
//! A *published tail* is the end up to which the writer allows reads of a segment. The *sparse index* has the position of one entry (a
//! *point*) about every 64 KiB. The reader writes no bytes, but [`LogReader::apply`] runs a sync that the log writer has passed on.

use std::ops::RangeInclusive;
use std::sync::Arc;

use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::entry::{Entry, EntryHeader, EntryKind, EntryView, LogStart, Place};

use super::disk::DiskFile;
use super::error::Corruption;
use super::layout::{ENTRIES_POSITION, SegmentHeader};
use super::published::{Point, SparseIndex};
use super::scanner::Tail;
use super::segment::{CatalogChange, Segment, point_at};

/// Minimum size of a read, so that the next entries are in memory.
const WINDOW_BYTES: u64 = 64 << 10;
/// Maximum size of a read, except for a single larger entry.
const WINDOW_BYTES_MAX: u64 = 1 << 20;
/// Size of a read after an entry that was left out, because the next one may be left out too.
const SKIP_WINDOW_BYTES: u64 = 4 << 10;
const HEADER_BYTES: u64 = EntryHeader::BYTES as u64;
/// Number of segments at the end of the log that are read through the map.
const WARM_SEGMENTS: usize = 2;
/// The number of remembered positions, and so of sequential readers that need no lookup.
const CURSORS: usize = 16;

/// Why a read failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReadError {
    #[error("index {index} was trimmed; the log starts at index {first}")]
    Trimmed { index: LogIndex, first: LogIndex },
    /// An entry is damaged or unreadable.
    #[error(transparent)]
    Corrupt(#[from] Corruption),
}

/// A segment, and what only this reader knows of it.
struct View<F> {
    segment: Arc<Segment<F>>,
    /// Entries from this index on were removed from the log.
    superseded_from: Option<LogIndex>,
    /// Recovery builds no sparse index for the segments that it skips. For such a segment, this reader builds the index as it reads.
    own_points: Option<SparseIndex>,
    /// `own_points` has the entries before this position. It can only grow at its end, so a read further on adds nothing.
    indexed_until: u64,
}

/// Where a segment begins and ends.
#[derive(Clone, Copy, Debug)]
pub struct SegmentSpan {
    pub start: Place,
    /// `None`: no segment continues this one yet.
    pub end: Option<Place>,
    pub may_have_keys: bool,
}

impl<F: DiskFile> View<F> {
    fn new(segment: Arc<Segment<F>>) -> Self {
        // The writer indexes an entry before it publishes it. So a segment with entries but no points was skipped by recovery.
        let is_unread =
            segment.published().last_index >= segment.base_index() && segment.last_point(|_| true).is_none();
        let own_points = is_unread.then(|| SparseIndex::new(segment.header().segment_bytes));
        Self { segment, superseded_from: None, own_points, indexed_until: ENTRIES_POSITION }
    }

    fn last_point(&self, not_after: impl Fn(&Point) -> bool) -> Option<Point> {
        match &self.own_points {
            Some(points) => points.last_point(not_after),
            None => self.segment.last_point(not_after),
        }
    }

    /// Last index that can be read in this segment.
    fn last(&self) -> LogIndex {
        let published = self.segment.published().last_index;
        self.superseded_from.map_or(published, |first| published.min(first.prev()))
    }
}

/// Where a recent read has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Cursor {
    /// The number of the segment.
    seq: u64,
    tail: Tail,
}

/// How a walk towards an offset has ended.
#[derive(PartialEq, Eq)]
enum WalkEnd {
    /// This entry has the event.
    Found(LogIndex),
    NotPublished,
    /// The walk has used up its bytes. A cursor lets the next walk continue.
    Paused,
}

/// Reads the log. Each reader runs on its own thread.
pub struct LogReader<F> {
    /// The segments, in the order of the log. A parameter `at` is an index into this list.
    views: Vec<View<F>>,
    cursors: [Option<Cursor>; CURSORS],
    /// The element of `cursors` that is overwritten next.
    next_cursor: usize,
    /// The range in `buf`. It stays valid because published bytes never change.
    loaded: FileRange,
    buf: Vec<u8>,
    /// The range of the map that the current read has populated. Each read resets it, because the kernel may have evicted the pages.
    populated: FileRange,
    preads: u64,
    mapped_reads: u64,
}

impl<F: DiskFile> Default for LogReader<F> {
    fn default() -> Self {
        Self::new()
    }
}

impl<F: DiskFile> LogReader<F> {
    /// Creates a reader without segments.
    pub fn new() -> Self {
        Self {
            views: Vec::new(),
            cursors: [None; CURSORS],
            next_cursor: 0,
            loaded: FileRange::default(),
            buf: Vec::new(),
            populated: FileRange::default(),
            preads: 0,
            mapped_reads: 0,
        }
    }

    /// Applies a change from the writer. Every change must be applied, in order.
    pub fn apply(&mut self, change: CatalogChange<F>) {
        match change {
            CatalogChange::Opened(segment) => self.views.push(View::new(segment)),
            CatalogChange::SupersededFrom { first_removed } => {
                self.views.retain(|view| view.segment.base_index() < first_removed);
                if let Some(last) = self.views.last_mut() {
                    last.superseded_from = Some(first_removed);
                }
            }
            // The task stores its result for the log writer. The reader agent never gets here: it takes syncs out of the changes itself.
            CatalogChange::Sync(task) => drop(task.run()),
            CatalogChange::Removed(seq) => self.views.retain(|view| view.segment.seq() != seq),
            CatalogChange::Counted(_) | CatalogChange::Hashed(_) | CatalogChange::Purged(_) => {}
        }
    }

    /// First index of the log; `None` before the first segment is known.
    pub fn first_index(&self) -> Option<LogIndex> {
        self.views.first().map(|view| view.segment.base_index())
    }

    /// Offset of the first event in the files; zero before the first segment is known.
    pub fn first_offset(&self) -> Offset {
        self.segments().next().map_or(Offset::ZERO, |segment| segment.base_offset)
    }

    /// A number that grows by the bytes that are written to the log, and by the unused rest of each segment.
    pub fn end_bytes(&self) -> u64 {
        self.views.last().map_or(0, |View { segment, .. }| {
            let before = segment.seq().wrapping_mul(segment.header().segment_bytes);
            before.wrapping_add(segment.published().end_position)
        })
    }

    /// The first entry and the first event of each segment.
    pub fn segment_starts(&self) -> impl Iterator<Item = LogStart> {
        self.segments().map(|segment| LogStart { index: segment.base_index, offset: segment.base_offset })
    }

    pub(super) fn segments(&self) -> impl Iterator<Item = &SegmentHeader> {
        self.views.iter().map(|view| view.segment.header())
    }

    pub fn segment_spans(&self) -> impl Iterator<Item = SegmentSpan> {
        (0..self.views.len()).map(|at| self.span_of(at))
    }

    /// The segment that has this event, or will have it.
    pub fn find_segment(&self, offset: Offset) -> Option<SegmentSpan> {
        self.view_of(|segment| segment.header().base_offset <= offset).map(|at| self.span_of(at))
    }

    fn span_of(&self, at: usize) -> SegmentSpan {
        let view = &self.views[at];
        let next_index = view.last().next();
        // A checkpoint can replace the log. Then the old segments stay for a moment, and the new one doesn't continue them.
        let next = self.views.get(at + 1).filter(|next| next.segment.base_index() == next_index);
        SegmentSpan {
            start: view.segment.header().start(),
            end: next.map(|next| next.segment.header().start()),
            may_have_keys: view.own_points.is_some() || view.segment.may_have_keys(),
        }
    }

    /// The entry with this index probably begins at this position of its segment. If so, a read from there needs no scan of a segment
    /// that the start did not read.
    pub fn suggest(&mut self, index: LogIndex, position: u64) {
        let Some(at) = self.view_of(|segment| segment.base_index() <= index) else { return };
        let view = &self.views[at];
        if view.own_points.is_none() || position <= view.indexed_until || index > view.last() {
            return;
        }
        let mut bytes = [0; EntryHeader::BYTES];
        // The read that follows reports any damage.
        let header =
            view.segment.file().read_at(&mut bytes, position).ok().and(EntryHeader::decode(&bytes).ok());
        if let Some(header) = header.filter(|header| header.index == index) {
            self.remember(at, Tail::before_point(point_at(&header, position)));
        }
    }

    /// First and last index of the entries that the start did not verify; `None` if all were verified.
    pub fn unread(&self) -> Option<RangeInclusive<LogIndex>> {
        let mut unread = self.views.iter().filter(|view| view.own_points.is_some());
        let first = unread.next()?;
        let last = unread.next_back().unwrap_or(first);
        Some(first.segment.base_index()..=last.last())
    }

    /// Number of `pread` calls.
    pub const fn pread_count(&self) -> u64 {
        self.preads
    }

    /// Number of ranges read through the map.
    pub const fn mapped_read_count(&self) -> u64 {
        self.mapped_reads
    }

    /// Reads entries from `first` to `upto` (inclusive): about `bytes_max` bytes, but at least one entry. Returns none
    /// if `first` was not written yet.
    ///
    /// # Errors
    /// `first` was trimmed, or an entry on the way is damaged or unreadable.
    pub fn read_from_index(
        &mut self,
        first: LogIndex,
        upto: LogIndex,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, ReadError> {
        let mut entries = Vec::new();
        self.visit(first, upto, bytes_max, |entry| {
            entries.push(Entry::copy_of(entry));
            true
        })?;
        Ok(entries)
    }

    /// As [`LogReader::read_from_index`], but passes each checked entry to `take`, without a copy. It stops if that returns false.
    pub fn visit(
        &mut self,
        first: LogIndex,
        upto: LogIndex,
        bytes_max: u64,
        take: impl FnMut(&EntryView<'_>) -> bool,
    ) -> Result<(), ReadError> {
        self.visit_kinds(|_| true, first, upto, bytes_max, take).map(drop)
    }

    /// As [`LogReader::visit`], but reads only the headers of entries whose kind is not wanted. Returns the first index that it
    /// has not read.
    pub fn visit_kinds(
        &mut self,
        is_wanted: impl Fn(EntryKind) -> bool,
        first: LogIndex,
        upto: LogIndex,
        bytes_max: u64,
        mut take: impl FnMut(&EntryView<'_>) -> bool,
    ) -> Result<LogIndex, ReadError> {
        self.populated = FileRange::default();
        let mut next = first;
        let mut left = bytes_max.max(1);
        let mut is_skipped = false;
        while next <= upto && left > 0 {
            let Some(at) = self.view_of(|segment| segment.base_index() <= next) else {
                match self.first_index() {
                    Some(first) => return Err(ReadError::Trimmed { index: next, first }),
                    None => break,
                }
            };
            let last = self.views[at].last().min(upto);
            if next > last {
                break;
            }
            let mut tail = self.seek(at, next)?;
            while tail.id.index < last && left > 0 {
                let want = left.clamp(WINDOW_BYTES, WINDOW_BYTES_MAX);
                let header = self.read_header(at, tail, if is_skipped { SKIP_WINDOW_BYTES } else { want })?;
                let total = u64::from(header.total_bytes);
                is_skipped = !is_wanted(header.kind);
                // A skipped entry costs only the small read of its header. If `take` returns `false`, zero ends both loops.
                left = if is_skipped {
                    left.saturating_sub(total.min(SKIP_WINDOW_BYTES))
                } else if self.pass_entry(at, tail, total, want, &mut take)? {
                    left.saturating_sub(total)
                } else {
                    0
                };
                tail = tail.after(&header);
            }
            next = tail.id.index.next();
            self.remember(at, tail);
        }
        Ok(next)
    }

    /// The first entry with events that a leader wrote at this Unix time or later, up to `upto`. It compares the first entries
    /// of the segments, then searches one segment. The result is only as exact as the leaders' clocks. The times of the
    /// events before `start` don't count.
    ///
    /// # Errors
    /// An entry on the way is damaged or unreadable.
    pub fn read_from_time(
        &mut self,
        start: Offset,
        unix_ns: u64,
        upto: LogIndex,
    ) -> Result<Option<Entry>, ReadError> {
        self.populated = FileRange::default();
        // A binary search counts the segments whose first event is older than `unix_ns`. The scan begins in the last of them.
        let mut older = 0;
        let mut others = self.views.len();
        while older < others {
            let middle = usize::midpoint(older, others);
            // With the time 0, this finds the segment's first entry with events.
            match self.find_time_in(middle, Offset::ZERO, 0, upto)? {
                Some(first) if first.timestamp_unix_ns < unix_ns || first.base_offset < start => {
                    older = middle + 1
                }
                _ => others = middle,
            }
        }

        for at in older.saturating_sub(1)..self.views.len() {
            if let Some(header) = self.find_time_in(at, start, unix_ns, upto)? {
                return Ok(self.read_from_index(header.index, upto, 1)?.pop());
            }
        }
        Ok(None)
    }

    /// The header of a segment's first entry with events from `start` on that was written at this Unix time or later.
    fn find_time_in(
        &mut self,
        at: usize,
        start: Offset,
        unix_ns: u64,
        upto: LogIndex,
    ) -> Result<Option<EntryHeader>, ReadError> {
        let last = self.views[at].last().min(upto);
        let mut tail = Tail::before(self.views[at].segment.header());
        while tail.id.index < last {
            let header = self.header_at(at, tail)?;
            if header.event_count > 0 && header.base_offset >= start && header.timestamp_unix_ns >= unix_ns {
                return Ok(Some(header));
            }
            tail = tail.after(&header);
        }
        Ok(None)
    }

    /// Index of the entry that contains the event at `offset`; `None` if it is not published yet.
    ///
    /// # Errors
    /// The offset was trimmed, or an entry on the way is damaged or unreadable.
    pub fn find_index_of_offset(&mut self, offset: Offset) -> Result<Option<LogIndex>, ReadError> {
        match self.walk_to(offset, u64::MAX)? {
            WalkEnd::Found(index) => Ok(Some(index)),
            WalkEnd::NotPublished | WalkEnd::Paused => Ok(None),
        }
    }

    /// A segment that the start did not read has no points, so the scan to an offset can be long. This scans about 1 MiB. True:
    /// [`LogReader::find_index_of_offset`] is fast now.
    pub fn approach(&mut self, offset: Offset) -> Result<bool, ReadError> {
        self.walk_to(offset, WINDOW_BYTES_MAX).map(|end| end != WalkEnd::Paused)
    }

    /// Follows the headers towards the entry with this offset, for about `bytes_max` at most.
    fn walk_to(&mut self, offset: Offset, bytes_max: u64) -> Result<WalkEnd, ReadError> {
        self.populated = FileRange::default();
        let offset = offset.max(Offset(1));
        let Some(at) = self.view_of(|segment| segment.header().base_offset <= offset) else {
            return match self.first_index() {
                Some(first) => Err(ReadError::Trimmed { index: LogIndex::ZERO, first }),
                None => Ok(WalkEnd::NotPublished),
            };
        };
        let last = self.views[at].last();
        let mut tail = self.last_known(at, |tail| tail.next_offset <= offset);
        let start = tail.end_position;
        while tail.id.index < last {
            let header = self.header_at(at, tail)?;
            let is_found = (header.base_offset..header.next_offset()).contains(&offset);
            if is_found || tail.end_position - start > bytes_max {
                self.remember(at, tail);
                return Ok(if is_found { WalkEnd::Found(header.index) } else { WalkEnd::Paused });
            }
            tail = tail.after(&header);
        }
        Ok(WalkEnd::NotPublished)
    }

    /// The last view for which `starts_before` holds. It must hold for a prefix of the views.
    fn view_of(&self, starts_before: impl Fn(&Segment<F>) -> bool) -> Option<usize> {
        self.views.partition_point(|view| starts_before(&view.segment)).checked_sub(1)
    }

    fn remember(&mut self, at: usize, tail: Tail) {
        let cursor = Some(Cursor { seq: self.views[at].segment.seq(), tail });
        if !self.cursors.contains(&cursor) {
            self.cursors[self.next_cursor] = cursor;
            self.next_cursor = (self.next_cursor + 1) % CURSORS;
        }
    }

    /// The last remembered position or point of a segment for which `not_after` holds; otherwise the segment's start.
    fn last_known(&self, at: usize, not_after: impl Fn(&Tail) -> bool) -> Tail {
        let view = &self.views[at];
        let point = view.last_point(|point| not_after(&Tail::before_point(*point))).map(Tail::before_point);
        let cursors = self.cursors.iter().flatten();
        let cursors = cursors.filter(|cursor| cursor.seq == view.segment.seq() && not_after(&cursor.tail));
        // Of two equal positions the last counts: a remembered one also knows the term.
        let known = point.into_iter().chain(cursors.map(|cursor| cursor.tail));
        known.max_by_key(|tail| tail.end_position).unwrap_or_else(|| Tail::before(view.segment.header()))
    }

    /// Finds the position before `index`.
    fn seek(&mut self, at: usize, index: LogIndex) -> Result<Tail, ReadError> {
        let mut tail = self.last_known(at, |tail| tail.id.index < index);
        while tail.id.index.next() < index {
            let header = self.header_at(at, tail)?;
            tail = tail.after(&header);
        }
        Ok(tail)
    }

    fn header_at(&mut self, at: usize, tail: Tail) -> Result<EntryHeader, ReadError> {
        self.read_header(at, tail, WINDOW_BYTES)
    }

    fn read_header(&mut self, at: usize, tail: Tail, want: u64) -> Result<EntryHeader, ReadError> {
        match EntryHeader::decode(self.window(at, tail, HEADER_BYTES, want)?) {
            Ok(header) if tail.is_continued_by(&header) => {
                let View { own_points, indexed_until, .. } = &mut self.views[at];
                if let Some(points) = own_points.as_ref().filter(|_| tail.end_position == *indexed_until) {
                    points.note(point_at(&header, tail.end_position));
                    *indexed_until = tail.after(&header).end_position;
                }
                Ok(header)
            }
            Ok(header) => {
                Err(self.damage(at, tail, &format!("found {}, which does not continue the log", header.id())))
            }
            Err(error) => Err(self.damage(at, tail, &error.to_string())),
        }
    }

    /// Passes the entry after `tail` to `take`, and returns its result.
    fn pass_entry(
        &mut self,
        at: usize,
        tail: Tail,
        total_bytes: u64,
        want: u64,
        take: &mut impl FnMut(&EntryView<'_>) -> bool,
    ) -> Result<bool, ReadError> {
        let bytes = self.window(at, tail, total_bytes, want)?;
        match bytes.get(..total_bytes as usize).map(|bytes| EntryView::parse(bytes)?.0.checked()) {
            Some(Ok(entry)) => Ok(take(&entry)),
            Some(Err(error)) => Err(self.damage(at, tail, &error.to_string())),
            None => Err(self.damage(at, tail, "the entry is longer than the published part of the file")),
        }
    }

    fn damage(&self, at: usize, tail: Tail, what: &str) -> ReadError {
        let first = tail.id.index.next();
        Corruption::new(self.views[at].segment.path(), tail.end_position, first, Some(first), what).into()
    }

    /// Returns published bytes after `tail`: at least `need`, or fewer if the published part ends. Reads up to `want`
    /// at once.
    fn window(&mut self, at: usize, tail: Tail, need: u64, want: u64) -> Result<&[u8], ReadError> {
        let segment = &self.views[at].segment;
        let seq = segment.seq();
        let position = tail.end_position;
        let left = segment.published().end_position.saturating_sub(position);
        let need = need.min(left);
        let want = want.max(need).min(left);

        let is_mapped = at + WARM_SEGMENTS >= self.views.len();
        if is_mapped && !self.populated.covers(seq, position, need) {
            let mapping = segment.mapping().ok().flatten();
            let populated = mapping.map(|mapping| mapping.populate(position as usize, want as usize));
            self.populated = match populated {
                Some(Ok(())) => FileRange { seq, start: position, end: position + want },
                // No map, an old kernel, or an unreadable page: `pread` returns the exact error.
                Some(Err(_)) | None => FileRange::default(),
            };
            self.mapped_reads += u64::from(self.populated.end > 0);
        }

        let in_map = is_mapped && self.populated.covers(seq, position, need);
        if !in_map && !self.loaded.covers(seq, position, need) {
            self.fill(at, tail, need, want)?;
        }
        if in_map && let Ok(Some(mapping)) = self.views[at].segment.mapping() {
            let len = (self.populated.end - position) as usize;
            // SAFETY: the range is below the segment's published end, where bytes never change (rule 9). Log files are
            // never truncated. The slice borrows from the view, which keeps the segment and its map.
            return Ok(unsafe { mapping.bytes(position as usize, len) });
        }
        let from = (position - self.loaded.start) as usize;
        Ok(&self.buf[from..])
    }

    /// Reads `want` bytes after `tail` into the buffer, or only `need` if that fails.
    fn fill(&mut self, at: usize, tail: Tail, need: u64, want: u64) -> Result<(), ReadError> {
        let segment = &self.views[at].segment;
        let position = tail.end_position;
        let mut outcome = Ok(0);
        for len in [want, need] {
            self.buf.resize(len as usize, 0);
            self.preads += 1;
            outcome = segment.file().read_at(&mut self.buf, position);
            if outcome.is_ok() {
                break;
            }
        }
        match outcome {
            Ok(read) => {
                self.buf.truncate(read);
                self.loaded = FileRange { seq: segment.seq(), start: position, end: position + read as u64 };
                Ok(())
            }
            Err(error) => {
                self.loaded = FileRange::default();
                Err(self.damage(at, tail, &error.to_string()))
            }
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct FileRange {
    seq: u64,
    start: u64,
    end: u64,
}

impl FileRange {
    const fn covers(&self, seq: u64, position: u64, len: u64) -> bool {
        self.seq == seq && self.start <= position && position + len <= self.end
    }
}
