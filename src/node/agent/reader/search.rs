//! The reader's work for delivery: it finds the entries that match a filter, or counts the events of each topic. Both use the
//! topic lists where they can, and the log elsewhere. Before the log's start, events come from the archive.
//!
//! Reading the whole log for a rare topic would take too long. A topic list has the first and the last event of each topic, so the
//! search skips the rest. Lists outlive their segments, so they also show that a subscriber has missed no deleted event. A search
//! for one key also skips the parts that the key filters rule out. A search runs in steps, and its answer can cover only a part of the log.
//!
//! A search writes no file. It needs `&mut` to update caches, and to note damaged lists and archive files, which the reader replaces
//! later.

use std::collections::VecDeque;

use tercet_core::base::ids::{COUNTER_MAX, LogIndex, Offset};
use tercet_core::entry::{self, Entry, EntryView, Passing, TopicCounts, TopicFilter, TopicRow};
use tercet_core::protocol::client::TOPIC_ROWS_BYTES;

use super::keys::{Advice, KeyWork, Source};
use crate::agent::counters::ReaderCounters;
use crate::agent::rings::cold_reads::{ColdReadError, ColdReadRequest, Found, Wanted};
use crate::archive::{Archive, ArchiveError, Archived, RunWriter};
use crate::log::{Disk, DiskFile, KeyHash, ListError, ListHeader, LogReader, TopicLists};
use crate::stream::Cursor;

/// Most lists and pieces of the log for one request. In a real node, the time usually ends first.
pub(super) const STEPS_MAX: usize = 64;
const MATCHES_MAX: usize = 16;

/// The first and the last event of a list that match a filter.
#[derive(Clone, Copy)]
pub(super) struct MatchSpan {
    pub first: Offset,
    pub last: Offset,
}

impl MatchSpan {
    pub fn with_row(span: Option<Self>, row: TopicRow) -> Self {
        let known = span.unwrap_or(Self { first: row.first_offset, last: row.last_offset });
        Self { first: known.first.min(row.first_offset), last: known.last.max(row.last_offset) }
    }
}

struct CachedMatch {
    list: ListHeader,
    filter: TopicFilter,
    /// `None`: no event of the list matches.
    span: Option<MatchSpan>,
}

/// The latest results. A subscriber of a common topic needs the same one for each piece of a segment.
#[derive(Default)]
pub(super) struct Matches(VecDeque<CachedMatch>);

/// The work on one request.
pub(super) struct Search<'a, D: Disk> {
    pub log: &'a mut LogReader<D::File>,
    pub lists: &'a mut TopicLists<D>,
    pub keys: &'a mut KeyWork<D>,
    pub archive: &'a mut Archive<D>,
    /// The archive can be read.
    pub is_ready: bool,
    /// Describes the damage that this search has found in the archive.
    pub damage: &'a mut Vec<String>,
    pub matches: &'a mut Matches,
    pub counters: &'a ReaderCounters,
    pub request: &'a ColdReadRequest,
    /// The first offset that retention keeps. Files can be older.
    pub log_start: Offset,
}

impl<D: Disk> Search<'_, D> {
    /// Works until the answer is full, the log ends, or `is_over` holds.
    pub fn run(&mut self, is_over: impl Fn() -> bool) -> Result<Found, ColdReadError> {
        let offset = self.request.offset;
        let mut steps = 0..STEPS_MAX;
        // The first step always runs, so that each request makes progress.
        let mut has_time = || steps.next().is_some_and(|step| step == 0 || !is_over());
        let offset = if offset == Offset::ZERO { self.log_start } else { offset };
        let mut found = Found { first_offset: offset, next_offset: offset, ..Found::default() };
        let limited = match &self.request.wanted {
            Wanted::Topics(limited) => limited,
            Wanted::Entries { passing, .. } => {
                let mut has_read_archive = false;
                while has_time() {
                    // The archive advances the offset, but leaves `last_index` at zero.
                    has_read_archive |= found.next_offset > offset && found.last_index == LogIndex::ZERO
                        || !found.runs.is_empty();
                    match self.find_events(&mut found, *passing) {
                        Ok(true) => {}
                        // The subscriber first gets the archived events before the failure. Its next request then gets the error.
                        Err(error) if !has_read_archive => return Err(error),
                        Ok(false) | Err(_) => break,
                    }
                }
                return Ok(found);
            }
        };

        let filter = &self.request.filter;
        let is_wanted = |topic: &str| {
            filter.matches(topic) && limited.as_ref().is_none_or(|client| client.may_read(topic))
        };
        // An answer counts either events before the log's start or events in the log, never both.
        let end = if offset < self.log_start { self.log_start } else { Offset(COUNTER_MAX) };
        let mut counts = TopicCounts::default();
        while found.next_offset < end && has_time() {
            match self.count_topics(&mut found, &mut counts, end, &is_wanted) {
                Ok(true) => {}
                Ok(false) => break,
                // No list covers these deleted events. The empty answer says where counting can begin.
                Err(ColdReadError::Trimmed) => {
                    let first_offset = self.log_start.max(self.log.first_offset());
                    return Ok(Found { first_offset, next_offset: first_offset, ..Found::default() });
                }
                Err(error) => return Err(error),
            }
        }
        Ok(Found { topic_rows: counts.encode(), ..found })
    }

    /// Adds one piece of the archive or of the log to `found`. Returns false when the answer is complete.
    fn find_events(&mut self, found: &mut Found, passing: Passing) -> Result<bool, ColdReadError> {
        let request = self.request;
        let mut runs = RunWriter::default();
        let mut missing = None;
        if found.next_offset < self.log_start && found.entries.is_empty() {
            let take = |archived: Archived<'_>| {
                let attributes = archived.event.attributes;
                if request.attribute().is_none_or(|filter| filter.selects(attributes)) {
                    runs.push(archived);
                }
            };
            match self.read_archive(found.next_offset, &request.filter, passing, take) {
                Ok(Some(next)) => {
                    found.next_offset = next;
                    found.runs.extend(runs.take());
                    // An answer that is half full is complete, which leaves a margin for the size of its last piece.
                    return Ok(found.runs.len() < request.bytes_max / 2);
                }
                Ok(None) => {}
                Err(error) => missing = Some(error),
            }
        }

        // An answer has either archived events or entries.
        if !found.runs.is_empty() {
            return Ok(false);
        }
        // The files of the log may still have what the archive lacks. Otherwise another node may have it.
        self.find_entries(found)
            .map_err(|error| missing.filter(|_| matches!(error, ColdReadError::Trimmed)).unwrap_or(error))
    }

    /// Passes the next matching events before the log's start to `take`, and returns the offset after the part that it has read. `None`:
    /// the rules don't keep all matching events, and `passing` doesn't allow skipping the missing events.
    pub fn read_archive(
        &mut self,
        first: Offset,
        filter: &TopicFilter,
        passing: Passing,
        take: impl FnMut(Archived<'_>),
    ) -> Result<Option<Offset>, ColdReadError> {
        let rules = self.archive.rules();
        let deleted = entry::Span::new(first, self.log_start);
        let passable = rules.passable_span(&filter.to_string(), first, passing).clip(deleted);
        // Where the client may skip missing events, an intact span is read, and a lost span is skipped. Elsewhere, the rules must keep each
        // matching event.
        let next = match passable.without(rules.lost.iter().copied()).first() {
            Some(intact) if intact.first == first => intact.next,
            Some(intact) => return Ok(Some(intact.first)),
            None if !passable.is_empty() => return Ok(Some(passable.next)),
            None => match self.find_kept(first, filter)? {
                Some(next) => next,
                None => return Ok(None),
            },
        };
        if !self.is_ready {
            return Err(ColdReadError::NotArchived);
        }
        if let Some(hash) = self.find_key_hash()
            && let Some((header, span)) = self.archive.find_file(entry::Span::new(first, next))
            && let Advice::Skip(part) =
                self.keys.advise(Source::Archive(header), hash, first, self.request.upto)
        {
            self.counters.key_skips.increment();
            return Ok(Some(part.next_offset.min(span.next)));
        }
        self.counters.archive_reads.increment();
        self.archive.visit_matches(filter, entry::Span::new(first, next), take).map(Some).map_err(|error| {
            match &error {
                ArchiveError::Missing(_) => return ColdReadError::NotArchived,
                ArchiveError::Damaged(what) => self.damage.push(what.clone()),
                ArchiveError::Refused(_) => {}
            }
            ColdReadError::Failed(error.to_string())
        })
    }

    fn find_key_hash(&self) -> Option<KeyHash> {
        self.request.attribute()?.as_key().map(KeyHash::of)
    }

    /// The end of a part from `first` on in which the rules keep each matching event.
    fn find_kept(&mut self, first: Offset, filter: &TopicFilter) -> Result<Option<Offset>, ColdReadError> {
        let rules = std::sync::Arc::clone(self.archive.rules());
        let lost = rules.lost.iter().find(|lost| lost.next > first);
        let next = lost.map_or(self.log_start, |lost| lost.first.min(self.log_start));
        if first < rules.first_offset() || next <= first {
            return Ok(None);
        }
        if rules.keeps_filter_from(&filter.to_string()) <= first {
            return Ok(Some(next));
        }
        // The rules keep only some topics of the filter. That is enough if the list shows that the other topics had no event here.
        let list = self.lists.find(first, self.request.upto);
        let Some(list) = list.filter(|list| list.first_offset <= first) else {
            return Ok(None);
        };
        let mut has_match = false;
        let mut are_kept = true;
        let is_read = self.read_list(&list, |topic, row| {
            if row.last_offset >= first && filter.selects(topic) {
                has_match = true;
                are_kept &= rules.keeps_topic_from(topic) <= row.first_offset.max(first);
            }
        })?;
        Ok((is_read && has_match && are_kept).then_some(next.min(list.next_offset)))
    }

    /// Adds one piece of the log to `found`, or skips a list without matches. Returns false when the answer is complete.
    fn find_entries(&mut self, found: &mut Found) -> Result<bool, ColdReadError> {
        let ColdReadRequest { filter, upto, bytes_max, .. } = self.request;
        let mut first = found.next_offset;
        let mut last = Offset(COUNTER_MAX);
        if let Some(hash) = self.find_key_hash()
            && let Some(segment) = self.log.find_segment(first)
        {
            match self.keys.advise(Source::Segment(segment), hash, first, *upto) {
                Advice::Skip(part) => {
                    self.counters.key_skips.increment();
                    found.last_index = part.next_index.prev();
                    found.next_offset = part.next_offset;
                    return Ok(true);
                }
                Advice::Read { before, next_offset } => {
                    self.log.suggest(before.next_index, before.next_position);
                    last = next_offset.prev();
                }
                Advice::Scan => {}
            }
        }
        let list = self.lists.find(first, *upto).filter(|list| list.first_offset <= first);
        if let Some(list) = list
            && let Some(span) = self.find_span(&list, filter)?
        {
            let Some(span) = span.filter(|span| span.last >= first) else {
                self.counters.deleted_lists_skipped.add(u64::from(first < self.log.first_offset()));
                found.skip(&list);
                return Ok(true);
            };
            first = first.max(span.first);
            last = last.min(span.last);
        }

        let cursor = Cursor::new(first, filter.clone()).with_attribute(self.request.attribute().cloned());
        let mut bytes: usize = found.entries.iter().map(Entry::len_bytes).sum();
        let has_more = read_piece(self.log, self.request, first, |entry| {
            // Decoding cannot fail: the log has checked the entry.
            if cursor.wants(entry).unwrap_or(false) {
                bytes += entry.bytes().len();
                found.entries.push(Entry::copy_of(entry));
            }
            found.last_index = entry.header().index;
            found.next_offset = entry.header().next_offset();
            found.next_offset <= last && bytes < *bytes_max
        })?;
        Ok(has_more && bytes < bytes_max / 2)
    }

    /// `None`: the list can't be used. `Some(None)`: no event of the list matches.
    fn find_span(
        &mut self,
        list: &ListHeader,
        filter: &TopicFilter,
    ) -> Result<Option<Option<MatchSpan>>, ColdReadError> {
        let is_same = |known: &&CachedMatch| known.list == *list && known.filter == *filter;
        if let Some(known) = self.matches.0.iter().find(is_same) {
            return Ok(Some(known.span));
        }
        let mut span: Option<MatchSpan> = None;
        let is_read = self.read_list(list, |topic, row| {
            if filter.selects(topic) {
                span = Some(MatchSpan::with_row(span, row));
            }
        })?;
        if is_read {
            self.matches.0.truncate(MATCHES_MAX - 1);
            self.matches.0.push_front(CachedMatch { list: *list, filter: filter.clone(), span });
        }
        Ok(is_read.then_some(span))
    }

    /// Adds one list or one piece of the log before `end` to `counts`. Returns false when the answer is complete.
    fn count_topics(
        &mut self,
        found: &mut Found,
        counts: &mut TopicCounts,
        end: Offset,
        is_wanted: &impl Fn(&str) -> bool,
    ) -> Result<bool, ColdReadError> {
        let first = found.next_offset;
        let mut end = end;
        if let Some(list) = self.lists.find(first, self.request.upto) {
            let is_deleted = (list.first_offset..self.log.first_offset()).contains(&first);
            // A list gives exact counts only for its whole span. For a part of that span, it is used only if the entries are deleted.
            if is_deleted || (list.first_offset == first && list.next_offset <= end) {
                let bytes = counts.encoded_bytes();
                if bytes > 0 && bytes + list.rows_bytes as usize > TOPIC_ROWS_BYTES {
                    return Ok(false);
                }
                let is_read = self.read_list(&list, |topic, row| {
                    if row.last_offset >= first && is_wanted(topic) {
                        // A list counts the events of its whole span. From an offset within that span, only an upper bound is known.
                        let events = row.events.min(row.last_offset.0 - first.0 + 1);
                        counts.add_row(topic, TopicRow { events, ..row });
                    }
                })?;
                if is_read {
                    found.skip(&list);
                    return Ok(counts.encoded_bytes() < TOPIC_ROWS_BYTES);
                }
            }
            end = end.min(if list.first_offset > first { list.first_offset } else { list.next_offset });
        }
        let has_more = read_piece(self.log, self.request, first, |entry| {
            counts.add_entry(entry, first, is_wanted);
            found.next_offset = entry.header().next_offset();
            found.next_offset < end && counts.encoded_bytes() < TOPIC_ROWS_BYTES
        })?;
        Ok(has_more && counts.encoded_bytes() < TOPIC_ROWS_BYTES)
    }

    /// Passes each topic of a list to `take`. Returns false if the list can't be used, so that the caller must read the log.
    pub fn read_list(
        &mut self,
        list: &ListHeader,
        take: impl FnMut(&str, TopicRow),
    ) -> Result<bool, ColdReadError> {
        match self.lists.read(list, take) {
            Ok(()) => Ok(true),
            // Reading the log instead would report deleted events, although the list may be readable soon.
            Err(ListError::Refused(error)) if list.first_offset < self.log.first_offset() => {
                Err(ColdReadError::Failed(error.to_string()))
            }
            Err(ListError::Refused(_)) => Ok(false),
            Err(ListError::Damaged) => {
                self.counters.lists_damaged.increment();
                Ok(false)
            }
        }
    }
}

/// Passes entries to `take`, from the entry that contains `offset` on. If finding that entry needs a long scan, this does only a part
/// of the scan, and the caller must call again. Returns false if the readable log ends before `offset`.
pub(super) fn read_piece<F: DiskFile>(
    log: &mut LogReader<F>,
    request: &ColdReadRequest,
    offset: Offset,
    take: impl FnMut(&EntryView<'_>) -> bool,
) -> Result<bool, ColdReadError> {
    if !log.approach(offset)? {
        return Ok(true);
    }
    let first = log.find_index_of_offset(offset)?;
    let Some(first) = first.filter(|first| *first <= request.upto) else { return Ok(false) };
    log.visit(first, request.upto, request.bytes_max as u64, take)?;
    Ok(true)
}

impl Found {
    const fn skip(&mut self, list: &ListHeader) {
        self.last_index = list.next_index.prev();
        self.next_offset = list.next_offset;
    }
}
