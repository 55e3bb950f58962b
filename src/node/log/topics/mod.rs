//! Topic lists: files that say which topics a part of the log contains (decision 0021). The reader writes and reads them.
//!
//! All topics share one log, so a search for a rare topic would read every entry. With the lists, it skips the parts without that topic.
//! A list also outlives its segment, and then shows whether a reader has missed deleted events.
//!
//! A list that is missing or damaged is made again while its segment exists. After a trim that is impossible, so each list is synced. Its
//! name contains its whole header, so a start opens no list.
//!
//! A list has one *row* for each topic, with the number of its events and their first and last offset. A *place* is the boundary between
//! two entries. This module writes and deletes files only in the directory `topics`.

mod transfer;

use std::io::IoSlice;
use std::path::{Path, PathBuf};

use tercet_core::base::checksum::crc32;
use tercet_core::base::clock::NS_PER_MS;
use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::base::layout::layout;
use tercet_core::entry::{EntryHeader, Place, TopicRow};

use super::disk::{Disk, DiskError, DiskErrorKind, DiskFile};
use super::keys::{KEYS_NAME, KeyFilters};
use super::layout::BLOCK_BYTES;
use super::reader::{LogReader, ReadError};
use super::topic_counter::CountedPart;

/// The directory of the lists, beside the segments.
pub const TOPICS_NAME: &str = "topics";
/// Files that are deleted in one step.
const REMOVALS_MAX: usize = 64;
/// While no list can be written, the counts of this many segments stay in memory.
const COUNTED_MAX: usize = 16;

#[derive(Clone, Copy, Debug)]
pub struct ListLimits {
    /// After this many bytes of rows, the next list begins.
    pub list_bytes: usize,
    /// Space for the lists of deleted segments, in whole blocks.
    pub deleted_bytes: u64,
    /// Bytes of the log that one step reads.
    pub step_bytes: u64,
    /// The pause after a step.
    pub pause_ns: u64,
    /// Bytes of the log in one part of a key filter. The filters use the steps and pauses of the lists.
    pub key_part_bytes: u64,
}

impl Default for ListLimits {
    fn default() -> Self {
        Self {
            list_bytes: 1 << 20,
            deleted_bytes: 64 << 20,
            step_bytes: 256 << 10,
            pause_ns: 5 * NS_PER_MS / 2,
            key_part_bytes: 1 << 20,
        }
    }
}

impl ListLimits {
    /// About the same rate, in steps of under 100 µs. The reader may share its core with a spinning thread.
    pub fn with_short_steps(self) -> Self {
        Self { step_bytes: 96 << 10, pause_ns: 900_000, ..self }
    }
}

layout! {
    /// The rows follow, ordered by topic.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct ListHeader [magic b"TERCTOP\0", version 1] {
        /// Its first entry.
        pub first_index: LogIndex;
        /// Offset of the first event at or after that entry.
        pub first_offset: Offset;
        /// Chain value of the entry before.
        pub prev_chain: u64;
        /// The entry after its last one.
        pub next_index: LogIndex;
        /// Offset of the first event at or after that entry.
        pub next_offset: Offset;
        /// Chain value of its last entry.
        pub chain: u64;
        /// Size of the rows.
        pub rows_bytes: u32;
        /// Their CRC32.
        pub rows_crc: u32;
    }
}

impl ListHeader {
    fn new(start: Place, end: Place, rows: &[u8]) -> Self {
        Self {
            first_index: start.index,
            first_offset: start.offset,
            prev_chain: start.chain,
            next_index: end.index,
            next_offset: end.offset,
            chain: end.chain,
            rows_bytes: rows.len() as u32,
            rows_crc: crc32(rows),
        }
    }

    const fn start(&self) -> Place {
        Place { index: self.first_index, offset: self.first_offset, chain: self.prev_chain }
    }

    const fn end(&self) -> Place {
        Place { index: self.next_index, offset: self.next_offset, chain: self.chain }
    }

    const fn file_bytes(&self) -> u64 {
        Self::BYTES as u64 + self.rows_bytes as u64
    }

    /// The name of its file: the fields as hexadecimal numbers.
    pub fn name(&self) -> String {
        let Self { first_index, first_offset, prev_chain, next_index, next_offset, chain, .. } = *self;
        let places = [first_offset.0, prev_chain, next_index.0, next_offset.0, chain];
        let rest = places.into_iter().chain([self.rows_bytes, self.rows_crc].map(u64::from));
        rest.fold(format!("{:016x}", first_index.0), |name, number| format!("{name}-{number:x}"))
    }

    pub fn from_name(name: &str) -> Option<Self> {
        let mut numbers = name.split('-').map(|digits| u64::from_str_radix(digits, 16).ok());
        let mut next = || numbers.next().flatten();
        let list = Self {
            first_index: LogIndex(next()?),
            first_offset: Offset(next()?),
            prev_chain: next()?,
            next_index: LogIndex(next()?),
            next_offset: Offset(next()?),
            chain: next()?,
            rows_bytes: next()? as u32,
            rows_crc: next()? as u32,
        };
        let is_possible = list.first_index < list.next_index && list.first_offset <= list.next_offset;
        (is_possible && list.name() == name).then_some(list)
    }
}

/// Why a list can't be used.
#[derive(Debug)]
pub enum ListError {
    /// A later step deletes the list, and makes it again if its segment exists.
    Damaged,
    /// The system refuses to open files for now.
    Refused(DiskError),
}

/// What a step has done.
#[derive(Debug)]
pub enum ListStep {
    Worked,
    Wrote,
    /// The next segment is not committed yet.
    Waiting,
    /// The step can be repeated later.
    Failed(DiskError),
}

/// A part of the log that is being counted for another node.
struct RequestedPart {
    /// Where the other node wants the list to end.
    end: Place,
    part: CountedPart,
}

pub struct TopicLists<D> {
    disk: D,
    dir: PathBuf,
    limits: ListLimits,
    /// The names of the existing lists were read from the directory.
    is_loaded: bool,
    /// Where the segments begin.
    starts: Vec<Place>,
    /// Lists that fit the log, in its order. There can be gaps.
    valid: Vec<ListHeader>,
    /// Lists that end after the start of the last known segment, so they can't be checked yet.
    later: Vec<ListHeader>,
    /// Files to delete.
    obsolete: Vec<ListHeader>,
    /// The lists that the start has found, if their segments exist. A power loss may have damaged them.
    unread: Vec<ListHeader>,
    /// The list that is being made.
    draft: Option<CountedPart>,
    /// Segments that the log writer has counted, and that have no list yet.
    counted: Vec<CountedPart>,
    /// The end of the next list to copy from another node.
    wanted: Option<Place>,
    /// The counts that other nodes have asked for (`transfer.rs`). The latest request comes first.
    requested: Vec<RequestedPart>,
    /// The segments or lists have changed, and no step has found since then that all work is done.
    has_work: bool,
}

impl<D: Disk> TopicLists<D> {
    pub(super) const fn new(disk: D, dir: PathBuf, limits: ListLimits) -> Self {
        Self {
            disk,
            dir,
            limits,
            is_loaded: false,
            starts: Vec::new(),
            valid: Vec::new(),
            later: Vec::new(),
            obsolete: Vec::new(),
            unread: Vec::new(),
            draft: None,
            counted: Vec::new(),
            wanted: None,
            requested: Vec::new(),
            has_work: false,
        }
    }

    pub const fn limits(&self) -> ListLimits {
        self.limits
    }

    /// The key filters of the same log.
    pub fn open_key_filters(&self) -> KeyFilters<D>
    where
        D: Clone,
    {
        KeyFilters::new(self.disk.clone(), self.dir.with_file_name(KEYS_NAME))
    }

    pub const fn has_work(&self) -> bool {
        self.has_work
    }

    /// The last entry that a list contains.
    pub fn last_index(&self) -> LogIndex {
        self.valid.last().map_or(LogIndex::ZERO, |list| list.next_index.prev())
    }

    /// The first list that has events at or after this offset, if it ends at or before the entry `upto`.
    pub fn find(&self, offset: Offset, upto: LogIndex) -> Option<ListHeader> {
        let list = self.valid.get(self.valid.partition_point(|list| list.next_offset <= offset));
        list.copied().filter(|list| list.next_index.prev() <= upto)
    }

    /// Takes the counts of a segment that has ended, so that its list needs no read.
    pub fn take_counts(&mut self, part: CountedPart) {
        if self.counted.len() < COUNTED_MAX && part.counts.encoded_bytes() < self.limits.list_bytes {
            self.counted.push(part);
        }
    }

    /// Decides again which lists fit the log. Call this after the segments have changed. Later steps delete the other lists.
    pub fn follow(&mut self, log: &LogReader<D::File>) {
        self.starts = log.segments().map(|segment| segment.start()).collect();
        // The chain values of both ends prove that the counts are of this log.
        self.counted.retain(|part| self.starts.contains(&part.start) && self.starts.contains(&part.end));
        self.requested.retain(|RequestedPart { part, .. }| {
            log.first_index().is_some_and(|first| first <= part.start.index)
        });
        // A later step repeats this, and reports the error.
        let _ = self.load();
        self.check_chain();
    }

    fn load(&mut self) -> Result<(), DiskError> {
        if !self.is_loaded {
            let names = match self.disk.list(&self.dir) {
                Err(error) if error.kind() == DiskErrorKind::NotFound => Vec::new(),
                names => names?,
            };
            self.later = names.iter().filter_map(|name| ListHeader::from_name(name)).collect();
            self.unread = self.later.clone();
            self.is_loaded = true;
            self.check_chain();
        }
        Ok(())
    }

    /// Keeps each list that ends where a segment or a kept list begins. Its last chain value then proves that it has counted
    /// the entries of this log.
    fn check_chain(&mut self) {
        let mut lists = std::mem::take(&mut self.valid);
        lists.append(&mut self.later);
        lists.sort_by_key(|list| list.next_index);
        let index_of = |start: Option<&Place>| start.map_or(LogIndex::ZERO, |start| start.index);
        let first_index = index_of(self.starts.first());
        let last_index = index_of(self.starts.last());
        // The space that remains for lists of deleted segments. After the first list that doesn't fit, `None` drops all older lists.
        let mut space_bytes = Some(self.limits.deleted_bytes);
        // The newest list comes first, because each kept list confirms the list before it.
        for list in lists.into_iter().rev() {
            if list.next_index > last_index {
                self.later.push(list);
                continue;
            }
            let next = self.valid.last().map(ListHeader::start);
            let segment = self.starts.get(self.starts.partition_point(|start| start.index < list.next_index));
            let is_deleted = list.next_index <= first_index;
            let draft = self.draft.as_ref().filter(|_| !is_deleted).map(|draft| draft.start);
            let mut fits = [next, segment.copied(), draft].contains(&Some(list.end()))
                && next.is_none_or(|next| list.next_index <= next.index);
            if fits && is_deleted {
                let bytes = list.file_bytes().next_multiple_of(BLOCK_BYTES);
                space_bytes = space_bytes.and_then(|space_bytes| space_bytes.checked_sub(bytes));
                fits = space_bytes.is_some();
            }
            if fits { self.valid.push(list) } else { self.obsolete.push(list) }
        }
        self.valid.reverse();
        self.wanted = self.choose_wanted();
        self.has_work = true;
    }

    /// Passes the rows of a list to `take`.
    pub fn read(&mut self, list: &ListHeader, mut take: impl FnMut(&str, TopicRow)) -> Result<(), ListError> {
        let path = self.dir.join(list.name());
        let bytes = match self.disk.read_file(&path, list.file_bytes()) {
            Err(error) if error.kind() == DiskErrorKind::TooManyOpenFiles => {
                return Err(ListError::Refused(error));
            }
            // Any other error counts as damage: empty bytes fail the checks below.
            bytes => bytes.unwrap_or_default(),
        };
        let rows = bytes.strip_prefix(&list.encode()[..]).filter(|rows| crc32(rows) == list.rows_crc);
        let is_inside =
            |row: &TopicRow| list.first_offset <= row.first_offset && row.last_offset < list.next_offset;
        let rows = rows.and_then(|rows| TopicRow::parse_all(rows).ok());
        let Some(rows) = rows.filter(|rows| rows.iter().all(|(_, row)| is_inside(row))) else {
            tracing::warn!(
                "the topic list {} is damaged or missing; this node makes it again, or copies it from another node",
                path.display()
            );
            self.valid.retain(|other| other != list);
            self.obsolete.push(*list);
            self.check_chain();
            return Err(ListError::Damaged);
        };
        rows.into_iter().for_each(|(topic, row)| take(topic, row));
        Ok(())
    }

    /// Does a small part of the work. Entries up to `committed` never change.
    ///
    /// # Errors
    /// The log is damaged. Then the work ends.
    pub fn step(&mut self, log: &mut LogReader<D::File>, committed: LogIndex) -> Result<ListStep, ReadError> {
        if let Err(error) = self.load() {
            return Ok(ListStep::Failed(error));
        }
        // Obsolete files are deleted first, because a new list can have the same name.
        if !self.obsolete.is_empty() {
            for list in self.obsolete.drain(self.obsolete.len().saturating_sub(REMOVALS_MAX)..) {
                // A file that stays is found again at the next start.
                let _ = self.disk.remove(&self.dir.join(list.name()));
            }
            return Ok(ListStep::Worked);
        }
        match self.find_gap() {
            Some((_, end)) if end.prev() > committed => Ok(ListStep::Waiting),
            Some((start, end)) => self.count(log, start, end).inspect_err(|_| self.has_work = false),
            None => {
                self.draft = None;
                self.has_work = !self.unread.is_empty();
                self.read_unread();
                Ok(ListStep::Worked)
            }
        }
    }

    /// Checks one of the lists that the start has found. A damaged list can be made again only while its segment exists.
    fn read_unread(&mut self) {
        let first_index = self.starts.first().map_or(LogIndex::ZERO, |start| start.index);
        self.unread.retain(|list| list.next_index > first_index);
        if let Some(list) = self.unread.pop().filter(|list| self.valid.contains(list)) {
            // `read` itself logs damage, and schedules the list for deletion.
            let _ = self.read(&list, |_, _| {});
        }
    }

    /// The oldest entries without a list, in a segment that has ended: the place before them, and the index after them.
    fn find_gap(&self) -> Option<(Place, LogIndex)> {
        let mut at = *self.starts.first()?;
        let mut lists = self.valid.iter().peekable();
        while let Some(list) = lists.next_if(|list| list.first_index <= at.index) {
            at = if list.next_index > at.index { list.end() } else { at };
        }
        let segment_end = self.starts.iter().find(|start| start.index > at.index)?.index;
        Some((at, lists.peek().map_or(segment_end, |list| list.first_index.min(segment_end))))
    }

    /// Counts one more step of the entries from `start` to before `end`. Writes their list when it is complete or full.
    fn count(
        &mut self,
        log: &mut LogReader<D::File>,
        start: Place,
        end: LogIndex,
    ) -> Result<ListStep, ReadError> {
        let counted = self.counted.extract_if(.., |part| part.start == start).last();
        let mut parts = counted.into_iter().chain(self.draft.take());
        let part = parts.find(|part| part.start == start && part.end.index <= end);
        let mut part = part.unwrap_or_else(|| CountedPart::new(start));
        let ListLimits { list_bytes, step_bytes, .. } = self.limits;
        log.visit(part.end.index, end.prev(), step_bytes, |entry| {
            part.add_entry(entry);
            part.counts.encoded_bytes() < list_bytes
        })?;
        if part.end.index < end && part.counts.encoded_bytes() < list_bytes {
            self.draft = Some(part);
            return Ok(ListStep::Worked);
        }
        let written = self.write(start, part.end, &part.counts.encode());
        // A list can end inside a segment. The empty draft begins there, so that `check_chain` keeps that list.
        self.draft = Some(CountedPart::new(if written.is_ok() { part.end } else { start }));
        Ok(written.map_or_else(ListStep::Failed, |()| ListStep::Wrote))
    }

    fn write(&mut self, start: Place, end: Place, rows: &[u8]) -> Result<(), DiskError> {
        let list = ListHeader::new(start, end, rows);
        write_durably(
            &self.disk,
            self.dir.parent().expect("the lists are in a group"),
            [Ok((list, rows))].into_iter(),
        )?;
        self.valid.insert(self.valid.partition_point(|other| other.next_index < end.index), list);
        Ok(())
    }
}

fn write_list<D: Disk>(disk: &D, dir: &Path, list: &ListHeader, rows: &[u8]) -> Result<D::File, DiskError> {
    let path = dir.join(list.name());
    if !disk.exists(dir)? {
        disk.create_dir_all(dir)?;
    }
    let file = disk.recreate(&path, list.file_bytes())?;
    let written = file.write_at(&[IoSlice::new(&list.encode()), IoSlice::new(rows)], 0);
    written.inspect_err(|_| drop(disk.remove(&path)))?;
    Ok(file)
}

/// Writes lists for the deleted events before the entry `first`, for a backup. Each part has its first offset and its encoded rows.
///
/// The entries of the parts aren't known. So each list stands for one entry, and only the last one ends with a real chain value.
pub fn write_deleted_lists<D: Disk>(
    disk: &D,
    group_dir: &Path,
    first: &EntryHeader,
    parts: &[(Offset, Vec<u8>)],
) -> Result<(), DiskError> {
    let mut end = Place::before_entry(first);
    let lists = parts.iter().rev().map(|(offset, rows)| {
        let start = Place { index: end.index.prev(), offset: *offset, chain: 0 };
        let list = ListHeader::new(start, end, rows);
        end = start;
        Ok((list, rows))
    });
    write_durably(disk, group_dir, lists)
}

/// Copies the lists of the deleted events before the entry `first` to another log. Damaged ones are noticed there.
pub fn copy_deleted_lists<D: Disk>(
    source: &impl Disk,
    from: &Path,
    disk: &D,
    group_dir: &Path,
    first: LogIndex,
) -> Result<(), DiskError> {
    let from = from.join(TOPICS_NAME);
    let names = if source.exists(&from)? { source.list(&from)? } else { Vec::new() };
    let lists =
        names.iter().filter_map(|name| ListHeader::from_name(name)).filter(|list| list.next_index <= first);
    let read = |list: ListHeader| {
        let bytes = source.read_file(&from.join(list.name()), list.file_bytes())?;
        Ok((list, bytes.get(ListHeader::BYTES..).unwrap_or_default().to_vec()))
    };
    write_durably(disk, group_dir, lists.map(read))
}

fn write_durably<D: Disk, R: AsRef<[u8]>>(
    disk: &D,
    group_dir: &Path,
    lists: impl Iterator<Item = Result<(ListHeader, R), DiskError>>,
) -> Result<(), DiskError> {
    let dir = group_dir.join(TOPICS_NAME);
    for list in lists {
        let (list, rows) = list?;
        write_list(disk, &dir, &list, rows.as_ref())?.sync_data()?;
    }
    if disk.exists(&dir)? { disk.sync_dir(&dir).and_then(|()| disk.sync_dir(group_dir)) } else { Ok(()) }
}
