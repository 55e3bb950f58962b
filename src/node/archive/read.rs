//! Reads events, topics and times from the archive. The reader uses this, and so do the commands that open a data directory. `scrub` reads
//! only to find damage. Each call except `find_time` reads at most one block.
//!
//! A read changes no file. But it records damage in the catalog, so the damaged span becomes a gap, which later steps fill again. The
//! directories of the last files stay in memory.
//!
//! A file's *directory* is its index of blocks and topics. A *part* is a span of offsets for which the catalog has chosen one file. A
//! *piece* is a span of events for a peer or a backup. Reads apply the current rules, so they hide erased events that a file still has.

use std::path::PathBuf;
use std::sync::Arc;

use tercet_core::base::clock::CLOCK_ERROR_NS_MAX;
use tercet_core::base::ids::Offset;
use tercet_core::entry::{ArchivedTopics, NEVER, Span, TopicFilter};
use tercet_core::protocol::archive::{Piece, PieceRequest};

use super::Archive;
use super::catalog::Part;
use super::file::{Directory, FileError, FileHeader, check_header, visit_block};
use super::keep_filter::Removal;
use super::runs::{Archived, RunWriter};
use crate::log::{Disk, DiskError};

/// The number of files whose directories stay in memory.
const OPENED_MAX: usize = 16;

#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("this node's archive lacks the events from offset {0} on")]
    Missing(Offset),
    #[error("{0}")]
    Damaged(String),
    /// The system refuses to open files for now.
    #[error(transparent)]
    Refused(DiskError),
}

/// The result of [`Archive::find_time`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FoundTime {
    pub offset: Offset,
    /// Whether an earlier event of the span is archived.
    pub has_earlier: bool,
}

/// Where a file has events that match a filter.
struct Matches {
    filter: TopicFilter,
    /// From the first matching event to the last one.
    span: Span,
}

/// A file whose directory is in memory.
pub(super) struct Opened {
    header: FileHeader,
    directory: Arc<Directory>,
    /// For the filter of the last read.
    matches: Option<Matches>,
    /// When a leader wrote its first event, once that is known.
    pub first_unix_ns: Option<u64>,
}

impl<D: Disk> Archive<D> {
    /// Here and in the other methods, `at` is an index into the catalog's files.
    pub(super) fn path_of(&self, at: usize) -> PathBuf {
        self.dir.join(self.catalog.files[at].name().to_string())
    }

    /// The part that has the first event of `span`, limited to that span.
    pub(super) fn find_part(&self, span: Span) -> Result<Part, ArchiveError> {
        let part = self.catalog.parts_from(span.first).first().filter(|part| part.span.contains(span.first));
        part.map(|part| Part { span: part.span.clip(span), ..*part }).ok_or(ArchiveError::Missing(span.first))
    }

    /// Records a damaged span as a hole in its file, so that later steps get its events from elsewhere. A refused read changes nothing.
    fn note_failure(&mut self, at: usize, span: Span, error: FileError) -> ArchiveError {
        let reason = match error {
            FileError::Refused(error) => return ArchiveError::Refused(error),
            FileError::Damaged(reason) => reason,
        };
        let path = self.path_of(at);
        let last = span.next.prev();
        let file = &mut self.catalog.files[at];
        file.holes.insert(file.holes.partition_point(|hole| *hole < span), span);
        self.damage_count += 1;
        self.note_files();
        ArchiveError::Damaged(format!(
            "the events {} to {last} in {} are damaged: {reason}",
            span.first,
            path.display()
        ))
    }

    /// Returns the file's directory, and reads it if it is not cached. Afterwards the file is `self.opened[0]`.
    pub(super) fn open(&mut self, at: usize) -> Result<Arc<Directory>, ArchiveError> {
        let header = self.catalog.files[at].header;
        let known = self
            .opened
            .iter()
            .position(|opened| opened.header == header)
            .and_then(|at| self.opened.remove(at));
        let opened = match known {
            Some(opened) => opened,
            None => {
                let read = Directory::read(&self.disk, &self.path_of(at), &header);
                let directory = Arc::new(read.map_err(|error| self.note_failure(at, header.span(), error))?);
                Opened { header, directory, matches: None, first_unix_ns: None }
            }
        };
        self.opened.truncate(OPENED_MAX - 1);
        self.opened.push_front(opened);
        Ok(Arc::clone(&self.opened[0].directory))
    }

    /// Passes the first kept events of a span to `take`. Returns the offset after the part that it has read.
    ///
    /// # Errors
    /// This archive lacks the first event, or it is damaged.
    pub fn visit(&mut self, span: Span, mut take: impl FnMut(Archived<'_>)) -> Result<Offset, ArchiveError> {
        let Part { span, file: at } = self.find_part(span)?;
        if !self.catalog.files[at].header.has_events() {
            return Ok(span.next);
        }
        let directory = self.open(at)?;
        let place = directory.find_block(span.first);
        let Some(block) = directory.blocks.get(place) else { return Ok(span.next) };
        self.filter_block(at, &directory, place, |archived, is_kept| {
            if is_kept && span.contains(archived.offset) {
                take(archived);
            }
        })?;
        // No kept event follows the last block, so the rest of the part counts as read.
        Ok(if place + 1 == directory.blocks.len() { span.next } else { span.next.min(block.next_offset) })
    }

    /// Passes each event of a block to `take`, and whether the rules keep it.
    pub(super) fn filter_block(
        &mut self,
        at: usize,
        directory: &Directory,
        place: usize,
        mut take: impl FnMut(Archived<'_>, bool),
    ) -> Result<(), ArchiveError> {
        let file = &self.catalog.files[at];
        let clean_index = file.clean_index_under(self.rules());
        let span = directory.span_of(place, &file.header);
        let read = visit_block(&self.disk, &self.path_of(at), &directory.blocks[place], span, |archived| {
            take(archived, self.keep_filter.keeps(archived.offset, &archived.event, clean_index));
        });
        read.map_err(|error| self.note_failure(at, span, error))
    }

    /// As [`visit`](Self::visit), for the events that match a filter. It skips the files without any.
    ///
    /// # Errors
    /// As for [`visit`](Self::visit).
    pub fn visit_matches(
        &mut self,
        filter: &TopicFilter,
        span: Span,
        mut take: impl FnMut(Archived<'_>),
    ) -> Result<Offset, ArchiveError> {
        let part = self.find_part(span)?;
        if !self.catalog.files[part.file].header.has_events() {
            return Ok(part.span.next);
        }
        self.open(part.file)?;
        let Opened { directory, matches, .. } = &mut self.opened[0];
        matches.take_if(|known| known.filter != *filter);
        let matching = matches.get_or_insert_with(|| {
            let mut found = Span::new(NEVER, Offset::ZERO);
            directory.visit_topics(|topic, row, _| {
                if filter.selects(topic) {
                    found =
                        Span::new(found.first.min(row.first_offset), found.next.max(row.last_offset.next()));
                }
            });
            Matches { filter: filter.clone(), span: found }
        });

        let wanted = part.span.clip(matching.span);
        if wanted.is_empty() {
            return Ok(part.span.next);
        }
        let next = self.visit(wanted, |archived| {
            if filter.selects(archived.event.topic) {
                take(archived);
            }
        })?;
        Ok(if next == wanted.next { part.span.next } else { next })
    }

    /// Counts the topics in the first part of a span. Returns the offset after that part.
    ///
    /// # Errors
    /// As for [`visit`](Self::visit).
    pub fn count_topics(
        &mut self,
        span: Span,
        is_wanted: impl Fn(&str) -> bool,
        topics: &mut ArchivedTopics,
    ) -> Result<Offset, ArchiveError> {
        let first = self.rules().first_archived_from(span.first);
        if first > span.first {
            return Ok(first.min(span.next));
        }
        let part = self.find_part(span)?;
        let file = &self.catalog.files[part.file];
        let is_whole = file.header.span() == part.span && file.header.has_events();
        if is_whole && self.classify_removal(part.file)? == Removal::None {
            self.open(part.file)?.visit_topics(|topic, row, bytes| {
                if is_wanted(topic) {
                    topics.add(topic, row, bytes);
                }
            });
            return Ok(part.span.next);
        }
        self.visit(span, |archived| {
            if is_wanted(archived.event.topic) {
                topics.add(archived.event.topic, archived.to_row(), archived.event.encoded.len() as u64);
            }
        })
    }

    /// The first event of a span that was written at this time or later, or the end of the span. Also returns whether an earlier
    /// event of the span is archived. The result is only as exact as the leaders' clocks.
    ///
    /// A wrong clock can give events a time in the future. The search skips those only if an event from before `unix_ns` follows them.
    /// Readers are warned of such a jump.
    ///
    /// # Errors
    /// This archive lacks events that may be from that time, or they are damaged.
    pub fn find_time(&mut self, span: Span, unix_ns: u64) -> Result<FoundTime, ArchiveError> {
        let latest_ns = self.now.map_or(u64::MAX, |now| now.unix_ns.saturating_add(CLOCK_ERROR_NS_MAX));
        let mut first = span.first;
        let mut has_earlier = false;
        // The first event with a doubtful time since the last event from before `unix_ns`.
        let mut first_from_future = None;

        // The search skips whole files by their headers, then blocks by the directory, and only then reads events.
        let header = |archive: &Self, part: &Part| archive.catalog.files[part.file].header;
        let parts = self.catalog.parts_from(span.first).iter().take_while(|part| part.span.first < span.next);
        let earlier = parts.take_while(|part| header(self, part).written_unix_ns < unix_ns);
        // A file that begins before the span can have all its events there.
        let within = earlier.filter(|part| part.span.first >= span.first && header(self, part).has_events());
        if let Some(last) = within.last() {
            first = last.span.next;
            has_earlier = true;
        }

        while first < span.next {
            let part = self.find_part(Span::new(first, span.next))?;
            if header(self, &part).has_events() {
                let blocks = &self.open(part.file)?.blocks;
                let earlier = blocks.iter().take_while(|block| block.written_unix_ns < unix_ns).last();
                if let Some(block) = earlier.filter(|block| block.next_offset > first) {
                    first = block.next_offset;
                    has_earlier = true;
                    first_from_future = None;
                    continue;
                }
            }

            let mut found = None;
            first = self.visit(part.span, |archived| {
                if found.is_some() {
                    return;
                }
                if archived.written_unix_ns < unix_ns {
                    has_earlier = true;
                    first_from_future = None;
                } else if archived.written_unix_ns > latest_ns {
                    first_from_future.get_or_insert(archived.offset);
                } else {
                    found = Some(first_from_future.unwrap_or(archived.offset));
                }
            })?;
            if let Some(found) = found {
                return Ok(FoundTime { offset: found, has_earlier });
            }
        }
        Ok(FoundTime { offset: first_from_future.unwrap_or(span.next), has_earlier })
    }

    /// The start of the first file with an event that was written at this time or later, or [`NEVER`].
    pub fn find_file_since(&self, unix_ns: u64) -> Offset {
        let mut parts = self.catalog.parts_from(Offset::ZERO).iter();
        let found = parts.find(|part| self.catalog.files[part.file].header.written_unix_ns >= unix_ns);
        found.map_or(NEVER, |part| part.span.first)
    }

    /// The first event from this offset on that the archive has, or [`NEVER`].
    pub fn find_next(&self, offset: Offset) -> Offset {
        self.catalog.parts_from(offset).first().map_or(NEVER, |part| part.span.first.max(offset))
    }

    /// The first kept events of a span, for a peer or a backup. The receiver decides whether it can use later rules than it asked for.
    ///
    /// # Errors
    /// They are damaged, or their file can't be opened.
    pub fn read_piece(&mut self, request: PieceRequest) -> Result<Piece, ArchiveError> {
        let first = request.span.first;
        let rules_index = self.rules().index;
        // An empty piece says that this archive lacks the first event, or that its rules are too old.
        let Some(part) = self.find_part(request.span).ok().filter(|_| rules_index >= request.rules_index)
        else {
            let boundary = self.find_next(first);
            return Ok(Piece { rules_index, span: Span::new(first, first), boundary, ..Piece::default() });
        };

        let FileHeader { first_time_ns, last_time_ns, .. } = self.catalog.files[part.file].header;
        let mut runs = RunWriter::default();
        let mut first_unix_ns = None;
        let next = self.visit(part.span, |archived| {
            first_unix_ns.get_or_insert(archived.written_unix_ns);
            runs.push(archived);
        })?;
        Ok(Piece {
            rules_index,
            span: Span::new(first, next),
            boundary: part.span.next,
            first_time_ns: first_unix_ns
                .map_or(first_time_ns, |unix_ns| self.read_timeline(part.file).latest_log_time_ns(unix_ns)),
            last_time_ns,
            runs: runs.take(),
        })
    }

    /// Reads the next block at or after this offset, only to find damage. Returns the offset after it, or `None` at the end.
    ///
    /// # Errors
    /// That block is damaged, or its file can't be opened. Call it again with the same offset.
    pub fn scrub(&mut self, offset: Offset) -> Result<Option<Offset>, ArchiveError> {
        let Some(part) = self.catalog.parts_from(offset).first().copied() else { return Ok(None) };
        let header = self.catalog.files[part.file].header;
        if offset <= part.span.first {
            // At the start of a part, the directory is read from the disk again, because the cached copy would hide damage.
            self.opened.retain(|opened| opened.header != header);
            self.open(part.file)?;
            let path = self.path_of(part.file);
            if let Err(FileError::Damaged(reason)) = check_header(&self.disk, &path, &header)
                && !self.catalog.files[part.file].is_outdated
            {
                // The events are still readable, because the name repeats the header. A later step writes the file again.
                self.catalog.files[part.file].is_outdated = true;
                self.damage_count += 1;
                self.note_files();
                return Err(ArchiveError::Damaged(format!(
                    "the header of {} is damaged: {reason}",
                    path.display()
                )));
            }
        }
        self.visit(part.span.clip(Span::new(offset, NEVER)), |_| ()).map(Some)
    }
}
