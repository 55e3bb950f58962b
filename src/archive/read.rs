//! Reads events, topics and times from the archive. Each call reads at most one block.

use std::sync::Arc;

use super::Archive;
use super::catalog::Part;
use super::file::{Directory, FileError, FileHeader, check_header, read_block};
use super::runs::{Archived, RunWriter, visit_runs};
use crate::base::ids::{LogIndex, Offset};
use crate::entry::{ArchivedTopics, NEVER, Span};
use crate::log::{Disk, DiskError};
use crate::protocol::archive::{Piece, PieceRequest};
use crate::stream::TopicFilter;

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

pub(super) struct Opened {
    header: FileHeader,
    directory: Arc<Directory>,
    /// The last filter, and the span from its first event to its last one.
    matches: Option<(TopicFilter, Span)>,
}

impl<D: Disk> Archive<D> {
    /// The part with this event, from there on.
    fn find_part(&self, span: Span) -> Result<Part, ArchiveError> {
        let part = self.catalog.parts_from(span.first).first().filter(|part| part.span.contains(span.first));
        part.map(|part| Part { span: part.span.clip(span), ..*part }).ok_or(ArchiveError::Missing(span.first))
    }

    /// The events of this span can't be read from the file any more. The archive gets them from elsewhere.
    fn note_failure(&mut self, at: usize, span: Span, error: FileError) -> ArchiveError {
        let reason = match error {
            FileError::Refused(error) => return ArchiveError::Refused(error),
            FileError::Damaged(reason) => reason,
        };
        let file = &mut self.catalog.files[at];
        let (path, last) = (self.dir.join(file.header.name()), span.next.prev());
        file.holes.insert(file.holes.partition_point(|hole| *hole < span), span);
        self.damage_count += 1;
        self.note_files();
        ArchiveError::Damaged(format!(
            "the events {} to {last} in {} are damaged: {reason}",
            span.first,
            path.display()
        ))
    }

    /// Moves the file to the front of those that are open.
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
                let read = Directory::read(&self.disk, &self.dir.join(header.name()), &header);
                let directory = Arc::new(read.map_err(|error| self.note_failure(at, header.span(), error))?);
                Opened { header, directory, matches: None }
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
        let (header, applied) = (self.catalog.files[at].header, self.catalog.files[at].clean_index);
        if !header.has_events() {
            return Ok(span.next);
        }
        let blocks = &self.open(at)?.blocks;
        let place = blocks.partition_point(|block| block.next_offset <= span.first);
        let Some(block) = blocks.get(place) else { return Ok(span.next) };
        let first = place.checked_sub(1).map_or(header.first_offset, |before| blocks[before].next_offset);
        // The index of a file from a log that was given up says nothing.
        let applied = if applied > self.rules().index { LogIndex::ZERO } else { applied };
        let read = read_block(&self.disk, &self.dir.join(header.name()), block).and_then(|runs| {
            let visited = visit_runs(&runs, |archived| {
                if span.contains(archived.offset)
                    && self.sieve.keeps(archived.offset, &archived.event, applied)
                {
                    take(archived);
                }
            });
            visited.map_err(|error| FileError::Damaged(error.to_string()))
        });
        read.map_err(|error| self.note_failure(at, Span::new(first, block.next_offset), error))?;
        Ok(if place + 1 == blocks.len() { span.next } else { span.next.min(block.next_offset) })
    }

    /// The same for the events that match a filter. It skips the files without any.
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
        matches.take_if(|(known, _)| known != filter);
        let (_, matching) = matches.get_or_insert_with(|| {
            let mut found = Span::new(NEVER, Offset::ZERO);
            // The rows were checked when the file was opened.
            let _ = ArchivedTopics::visit(&directory.rows, |topic, row, _| {
                if filter.matches(topic) {
                    found =
                        Span::new(found.first.min(row.first_offset), found.next.max(row.last_offset.next()));
                }
            });
            (filter.clone(), found)
        });
        let wanted = part.span.clip(*matching);
        if wanted.is_empty() {
            return Ok(part.span.next);
        }
        let next = self.visit(wanted, |archived| {
            if filter.matches(archived.event.topic) {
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
        let first =
            self.rules().lost.iter().fold(span.first.max(self.rules().first_offset()), |first, lost| {
                if lost.contains(first) { lost.next } else { first }
            });
        if first > span.first {
            return Ok(first.min(span.next));
        }
        let part = self.find_part(span)?;
        let file = &self.catalog.files[part.file];
        if file.header.span() == part.span
            && file.clean_index == self.rules().index
            && file.header.has_events()
        {
            let _ = ArchivedTopics::visit(&self.open(part.file)?.rows, |topic, row, bytes| {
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
    /// # Errors
    /// This archive lacks events that may be from that time, or they are damaged.
    pub fn find_time(&mut self, span: Span, unix_ns: u64) -> Result<(Offset, bool), ArchiveError> {
        let (mut first, mut has_earlier) = (span.first, false);
        let header = |archive: &Self, part: &Part| archive.catalog.files[part.file].header;
        let parts = self.catalog.parts_from(span.first).iter().take_while(|part| part.span.first < span.next);
        let earlier = parts.take_while(|part| header(self, part).written_unix_ns < unix_ns);
        if let Some(last) = earlier.filter(|part| header(self, part).has_events()).last() {
            (first, has_earlier) = (last.span.next, last.span.first >= span.first);
        }
        while first < span.next {
            let part = self.find_part(Span::new(first, span.next))?;
            if header(self, &part).has_events() {
                let blocks = &self.open(part.file)?.blocks;
                let earlier = blocks.iter().take_while(|block| block.written_unix_ns < unix_ns).last();
                if let Some(block) = earlier.filter(|block| block.next_offset > first) {
                    (first, has_earlier) = (block.next_offset, true);
                    continue;
                }
            }
            let mut found = None;
            first = self.visit(part.span, |archived| match archived.written_unix_ns < unix_ns {
                true => has_earlier |= found.is_none(),
                false => found = found.or(Some(archived.offset)),
            })?;
            if let Some(found) = found {
                return Ok((found, has_earlier));
            }
        }
        Ok((span.next, has_earlier))
    }

    /// The first event from this offset on that it has, or [`NEVER`].
    pub fn find_next(&self, offset: Offset) -> Offset {
        self.catalog.parts_from(offset).first().map_or(NEVER, |part| part.span.first.max(offset))
    }

    /// The event at this offset has this log time, or an earlier one.
    pub fn find_log_time_ns(&self, offset: Offset) -> Option<u64> {
        Some(self.catalog.files[self.find_part(Span::new(offset, NEVER)).ok()?.file].header.last_time_ns)
    }

    /// The first kept events of a span, for a peer or a backup.
    ///
    /// # Errors
    /// They are damaged, or their file can't be opened.
    pub fn read_piece(
        &mut self,
        PieceRequest { rules_index, span }: PieceRequest,
    ) -> Result<Piece, ArchiveError> {
        let boundary = self.find_next(span.first);
        let empty = Span::new(span.first, span.first);
        let none = Piece { rules_index: self.rules().index, span: empty, boundary, ..Piece::default() };
        let Some(part) = self.find_part(span).ok().filter(|_| rules_index == self.rules().index) else {
            return Ok(none);
        };
        let FileHeader { first_time_ns, last_time_ns, .. } = self.catalog.files[part.file].header;
        let mut runs = RunWriter::default();
        let span = Span::new(span.first, self.visit(part.span, |archived| runs.push(archived))?);
        Ok(Piece { span, boundary: part.span.next, first_time_ns, last_time_ns, runs: runs.take(), ..none })
    }

    /// Reads the next block at or after this offset, only to find damage. Returns the offset after it, or `None` at the end.
    ///
    /// # Errors
    /// That block is damaged, or its file can't be opened. Call it again with the same offset.
    pub fn scrub(&mut self, offset: Offset) -> Result<Option<Offset>, ArchiveError> {
        let Some(part) = self.catalog.parts_from(offset).first().copied() else { return Ok(None) };
        let header = self.catalog.files[part.file].header;
        if offset <= part.span.first {
            self.opened.retain(|opened| opened.header != header);
            self.open(part.file)?;
            let path = self.dir.join(header.name());
            if let Err(FileError::Damaged(reason)) = check_header(&self.disk, &path, &header)
                && !std::mem::replace(&mut self.catalog.files[part.file].is_outdated, true)
            {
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
