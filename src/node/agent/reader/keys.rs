//! The reader's work on the key filters (`log/keys`): which filter it makes next, and which parts a search can skip.
//!
//! A *source* is a segment or an archive file. The log writer sends the hashes of a new segment's keys, and the archive makes the filter of a
//! new file. Any other source is read, one at a time and the newest segment first, unless it is known to have no keys. The filter of the
//! active segment exists only in memory. If the writer doesn't feed it, it grows only after a search has needed it.

use std::collections::{BTreeSet, VecDeque};

use tercet_core::base::checksum::fold64;
use tercet_core::base::clock::Clock;
use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::entry::Place;

use super::{COMMIT_CHECK_NS, LIST_RETRY_NS, Reader};
use crate::agent::pace::{Deadline, Pace};
use crate::archive::{Archive, ArchiveError, FileHeader};
use crate::log::layout::ENTRIES_POSITION;
use crate::log::{
    Disk, DiskError, FilterDraft, FilterName, HashedPart, KeyFilters, KeyHash, KeyPart, ListLimits,
    LogReader, ReadError, SegmentSpan, Verdict,
};

/// The number of remembered lookups. A search needs the same one for each piece of its source.
const LOOKUPS_MAX: usize = 16;

#[derive(Clone, Copy)]
pub(super) enum Source {
    Segment(SegmentSpan),
    Archive(FileHeader),
}

impl Source {
    /// `None`: the segment has not ended.
    fn name(self) -> Option<FilterName> {
        match self {
            Self::Segment(SegmentSpan { start, end, .. }) => Some(FilterName {
                is_of_archive: false,
                first_offset: start.offset,
                source_id: fold64(start.chain, end?.chain),
            }),
            Self::Archive(header) => Some(header.to_filter_name()),
        }
    }

    fn is_same(self, other: Self) -> bool {
        match (self, other) {
            (Self::Segment(one), Self::Segment(other)) => one.start == other.start,
            (Self::Archive(one), Self::Archive(other)) => one == other,
            _ => false,
        }
    }

    fn begins_at(self, place: Place) -> bool {
        matches!(self, Self::Segment(segment) if segment.start == place)
    }

    fn start(self) -> KeyPart {
        match self {
            Self::Segment(segment) => start_of(segment.start),
            Self::Archive(header) => KeyPart { next_offset: header.first_offset, ..KeyPart::default() },
        }
    }
}

fn end_at(place: Place) -> KeyPart {
    KeyPart { next_offset: place.offset, next_index: place.index, ..KeyPart::default() }
}

fn start_of(segment: Place) -> KeyPart {
    KeyPart { next_position: ENTRIES_POSITION, ..end_at(segment) }
}

/// What a search does at an offset.
pub(super) enum Advice {
    /// No event has the key up to the end of this part.
    Skip(KeyPart),
    /// It reads the part that follows `before`, up to `next_offset`.
    Read { before: KeyPart, next_offset: Offset },
    /// No filter covers the offset.
    Scan,
}

struct Lookup {
    name: FilterName,
    hash: KeyHash,
    verdicts: Vec<Verdict>,
}

enum Progress {
    Worked,
    /// The next entries are not committed yet.
    Waiting,
    Idle,
}

enum Failure {
    Log(ReadError),
    Archive(ArchiveError),
    Disk(DiskError),
}

pub(super) struct KeyWork<D> {
    files: KeyFilters<D>,
    limits: ListLimits,
    draft: Option<(Source, FilterDraft)>,
    /// The filters that the log writer feeds, each with the start of its segment.
    fed: Vec<(Place, FilterDraft)>,
    /// The sources or the filters have changed since the draft's source was chosen.
    needs_plan: bool,
    /// A search has read the active segment.
    wants_active: bool,
    lookups: VecDeque<Lookup>,
    /// When the next step may run. `None`: there is no work.
    pub due_ns: Option<u64>,
    pace: Pace,
    /// The last filter could not be written, and a warning was logged.
    is_failing: bool,
    written: u64,
    damaged: u64,
}

impl<D: Disk> KeyWork<D> {
    pub const fn new(files: KeyFilters<D>, limits: ListLimits) -> Self {
        Self {
            files,
            limits,
            draft: None,
            fed: Vec::new(),
            needs_plan: true,
            wants_active: false,
            lookups: VecDeque::new(),
            due_ns: None,
            pace: Pace::new(Deadline::SEGMENT),
            is_failing: false,
            written: 0,
            damaged: 0,
        }
    }

    pub fn note_change(&mut self) {
        self.needs_plan = true;
        self.due_ns.get_or_insert(0);
    }

    pub fn note_truncation(&mut self, first_removed: LogIndex) {
        self.draft.take_if(|(_, draft)| draft.end().next_index > first_removed);
        self.fed.retain(|(_, draft)| draft.end().next_index <= first_removed);
    }

    pub fn take_hashes(&mut self, part: HashedPart) {
        if part.is_first {
            self.fed.retain(|(start, _)| *start != part.segment);
            self.fed.push((part.segment, FilterDraft::starting_at(start_of(part.segment))));
        }
        if let Some((_, draft)) = self.fed.iter_mut().find(|(start, _)| *start == part.segment) {
            part.add_to(draft);
        }
    }

    /// A search may skip only entries up to `upto`.
    pub fn advise(&mut self, source: Source, hash: KeyHash, first: Offset, upto: LogIndex) -> Advice {
        let of_draft;
        let verdicts = match source.name() {
            Some(name) if self.look_up(name, hash) => &self.lookups[0].verdicts,
            name => {
                let fed = self.fed.iter().position(|(start, _)| source.begins_at(*start));
                if name.is_none() && fed.is_none() && !std::mem::replace(&mut self.wants_active, true) {
                    self.note_change();
                }
                let read = self.draft.as_ref().filter(|(of, _)| of.is_same(source)).map(|(_, draft)| draft);
                let draft = fed.map(|place| &self.fed[place].1).or(read);
                of_draft = draft.map_or_else(Vec::new, |draft| draft.judge(hash));
                &of_draft
            }
        };
        let place = verdicts.partition_point(|verdict| verdict.part.next_offset <= first);
        let can_skip = |verdict: &&Verdict| !verdict.may_have_key && verdict.part.next_index <= upto.next();
        match (verdicts[place..].iter().take_while(can_skip).last(), verdicts.get(place)) {
            (Some(last), _) => Advice::Skip(last.part),
            (None, Some(Verdict { part, .. })) => {
                let before = place.checked_sub(1).map_or(source.start(), |before| verdicts[before].part);
                Advice::Read { before, next_offset: part.next_offset }
            }
            (None, None) => Advice::Scan,
        }
    }

    /// Makes this the first of `lookups`. False: the source has no filter that can be used.
    fn look_up(&mut self, name: FilterName, hash: KeyHash) -> bool {
        let known = self.lookups.iter().position(|lookup| lookup.name == name && lookup.hash == hash);
        let lookup = known.and_then(|place| self.lookups.remove(place)).or_else(|| {
            // The next step reports a directory that can't be read.
            self.files.load().ok()?;
            let verdicts = self.files.judge(name, hash).inspect_err(|_| {
                self.damaged += 1;
                self.note_change();
            });
            Some(Lookup { name, hash, verdicts: verdicts.ok()?? })
        });
        let Some(lookup) = lookup else { return false };
        self.lookups.truncate(LOOKUPS_MAX - 1);
        self.lookups.push_front(lookup);
        true
    }

    /// Deletes obsolete filters, and chooses the draft's source. Without `archive`, its files are not known yet.
    fn plan(&mut self, log: &LogReader<D::File>, archive: Option<&Archive<D>>) -> Result<(), DiskError> {
        self.fed.retain(|(start, _)| log.segment_spans().any(|segment| segment.start == *start));
        self.files.load()?;
        let archived = archive.into_iter().flat_map(Archive::list_intact_files).map(Source::Archive);
        let sources = Vec::from_iter(archived.chain(log.segment_spans().map(Source::Segment)));
        let names = BTreeSet::from_iter(sources.iter().filter_map(|source| source.name()));
        let is_obsolete =
            |name: &FilterName| !names.contains(name) && (archive.is_some() || !name.is_of_archive);
        self.needs_plan = self.files.remove_obsolete(is_obsolete);

        let is_drafted = |source: &&Source| self.draft.as_ref().is_some_and(|(of, _)| of.is_same(**source));
        let mut missing = sources.iter().filter(|it| it.name().is_some_and(|name| !self.files.has(name)));
        let active = sources.last().filter(|last| last.name().is_none());
        let chosen = missing.clone().find(is_drafted).or_else(|| missing.next_back());
        let chosen = chosen.or(active.filter(|active| self.wants_active || is_drafted(active)));
        let draft = self.draft.take();
        self.draft = chosen.map(|&source| {
            let is_fed = |(start, _): &mut (Place, _)| source.name().is_some() && source.begins_at(*start);
            let fed = self.fed.extract_if(.., is_fed).next().map(|(_, draft)| draft);
            let draft = fed.or(draft.filter(|(of, _)| of.is_same(source)).map(|(_, draft)| draft));
            (source, draft.unwrap_or_else(|| FilterDraft::starting_at(source.start())))
        });
        Ok(())
    }

    fn step(
        &mut self,
        log: &mut LogReader<D::File>,
        archive: Option<&mut Archive<D>>,
        committed: LogIndex,
    ) -> Result<Progress, Failure> {
        if self.needs_plan {
            self.plan(log, archive.as_deref()).map_err(Failure::Disk)?;
        }
        if self.needs_plan {
            return Ok(Progress::Worked);
        }
        let Some((source, draft)) = &mut self.draft else { return Ok(Progress::Idle) };
        let progress = match (*source, archive) {
            (Source::Segment(SegmentSpan { end: None, .. }), _) if !self.wants_active => {
                return Ok(Progress::Idle);
            }
            (Source::Segment(segment), _) => {
                read_segment(log, segment, committed, draft, self.limits).map_err(Failure::Log)?
            }
            (Source::Archive(header), Some(archive)) => {
                archive.read_keys(header, draft).map_err(Failure::Archive)?.then_some(Progress::Worked)
            }
            (Source::Archive(_), None) => Some(Progress::Idle),
        };
        match (progress, source.name()) {
            (Some(Progress::Waiting), None) | (None, None) => {
                self.wants_active = false;
                Ok(Progress::Idle)
            }
            (Some(progress), _) => Ok(progress),
            (None, Some(name)) => {
                self.files.write(name, draft).map_err(Failure::Disk)?;
                self.draft = None;
                self.needs_plan = true;
                self.is_failing = false;
                self.written += 1;
                Ok(Progress::Worked)
            }
        }
    }

    /// Stores the filter that the archive has made for its new file.
    pub fn take_from(&mut self, archive: &mut Archive<D>) {
        if let Some((header, mut draft)) = archive.take_filter().filter(|(header, _)| header.has_events()) {
            // After an error, a later step reads the file, and reports the error.
            self.written += u64::from(self.files.write(header.to_filter_name(), &mut draft).is_ok());
        }
        self.note_change();
    }
}

/// Adds the next entries to the draft. `None`: it has the whole segment.
fn read_segment<F: crate::log::DiskFile>(
    log: &mut LogReader<F>,
    segment: SegmentSpan,
    committed: LogIndex,
    draft: &mut FilterDraft,
    limits: ListLimits,
) -> Result<Option<Progress>, ReadError> {
    let first = draft.end().next_index;
    match segment.end {
        Some(end) if end.index == first => return Ok(None),
        Some(end) if !segment.may_have_keys && end.index <= committed.next() => {
            draft.advance(end_at(end), 0, limits.key_part_bytes);
            return Ok(None);
        }
        Some(_) if !segment.may_have_keys => return Ok(Some(Progress::Waiting)),
        _ => {}
    }
    let upto = segment.end.map_or(committed, |end| end.index.prev().min(committed));
    log.visit(first, upto, limits.step_bytes, |entry| {
        entry.events().iter().flat_map(|events| events.keys()).for_each(|key| draft.add_key(key));
        let header = entry.header();
        let bytes = u64::from(header.total_bytes);
        let end = KeyPart {
            next_offset: header.next_offset(),
            next_index: header.index.next(),
            next_position: draft.end().next_position + bytes,
            blocks: 0,
        };
        draft.advance(end, bytes, limits.key_part_bytes);
        true
    })?;
    Ok(Some(if draft.end().next_index > first { Progress::Worked } else { Progress::Waiting }))
}

impl<D: Disk, C: Clock> Reader<D, C> {
    pub(super) fn write_key_filters(&mut self, now_ns: u64) -> usize {
        if self.keys.due_ns.is_none_or(|due_ns| now_ns < due_ns) {
            return 0;
        }
        // In this order: an index is readable only after the log writer has sent the changes before it.
        let committed = LogIndex(self.rings.commit_tail.readable_index());
        self.apply_segment_changes();
        if !self.keys.pace.is_due(self.log.end_bytes(), now_ns) {
            self.keys.due_ns = Some(self.keys.pace.next_check_ns());
            return 0;
        }
        let archive = self.archiving.is_ready.then_some(&mut self.archiving.archive);
        let progress = self.keys.step(&mut self.log, archive, committed);
        if !matches!(progress, Ok(Progress::Worked)) {
            self.keys.pace.rest();
        }
        let end_ns = self.clock.now_ns().max(now_ns);
        self.keys.due_ns = match progress {
            Ok(Progress::Worked) => {
                let limits = self.lists.limits();
                self.keys.pace.finish_step(limits.step_bytes, end_ns + limits.pause_ns);
                Some(self.keys.pace.next_check_ns())
            }
            Ok(Progress::Waiting) => Some(end_ns + COMMIT_CHECK_NS),
            Ok(Progress::Idle) => None,
            Err(failure) => Some(end_ns + self.note_key_failure(failure)),
        };
        self.counters.key_filters_written.set(self.keys.written);
        self.counters.key_filters_damaged.set(self.keys.damaged);
        1
    }

    /// Returns the pause before the next attempt.
    fn note_key_failure(&mut self, failure: Failure) -> u64 {
        self.keys.needs_plan = true;
        match failure {
            Failure::Disk(error) | Failure::Archive(ArchiveError::Refused(error)) => {
                if !std::mem::replace(&mut self.keys.is_failing, true) {
                    tracing::warn!(
                        "{error}; until this node can write key filters, reading by key is slower"
                    );
                }
                return LIST_RETRY_NS;
            }
            Failure::Log(ReadError::Corrupt(damage)) => self.report(&damage),
            Failure::Archive(ArchiveError::Damaged(what)) => self.note_damage(&what),
            Failure::Log(ReadError::Trimmed { .. }) | Failure::Archive(ArchiveError::Missing(_)) => {}
        }
        self.keys.draft = None;
        COMMIT_CHECK_NS
    }
}
