//! The one operation that writes all files of the archive: read a span, leave out what the rules don't keep, write, sync and rename.
//! The files that a new one replaces are deleted after that.
//!
//! The source is the log, a peer, or the archive's own files. So new events, repairs, erasures and merges all survive a crash in the same
//! way. This file fills the *draft*, in steps; `work.rs` chooses the span, and renames the finished file.
//!
//! A *piece* is a span of events from a peer.
//!
//! Besides writing the draft, this file creates the archive's directory, and deletes a useless or failed draft. If a source
//! file in the archive is damaged, reading it records a hole in the catalog.

use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::entry::Span;
use tercet_core::protocol::archive::Piece;

use super::catalog::LogCheck;
use super::file::{FileHeader, FileName, FileWriter, Finished};
use super::keep_filter::forgotten_index;
use super::log_times::{DraftTimes, Moment, Timeline};
use super::runs::{visit_entry, visit_runs};
use super::step::{LogSource, Step, Stop, Syncing};
use super::{Archive, ArchiveError};
use crate::log::{Disk, DiskError, DiskFile};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// The log, with the index of the next entry to read once that is known.
    Log(Option<LogIndex>),
    Own,
    Peer,
}

/// The file that is being written.
pub(super) struct Draft<F> {
    pub source: Source,
    /// Its `next_offset` is the next event to read. Its `first_time_ns` is set at the end.
    header: FileHeader,
    times: DraftTimes,
    /// The draft is complete when it reaches this offset.
    until: Offset,
    /// The file is created with the first piece.
    writer: Option<FileWriter<F>>,
}

impl<F> Draft<F> {
    /// The events that are still to be read.
    pub const fn rest(&self) -> Span {
        Span::new(self.header.next_offset, self.until)
    }

    /// The draft has no event that the rules of this index remove. `None`: the draft has no file yet.
    pub fn clean_index(&self) -> Option<LogIndex> {
        self.writer.as_ref().map(|_| self.header.oldest_rules)
    }

    /// Sets the entry by which a later start checks that the file's events belong to this log.
    pub const fn set_reference_entry(&mut self, index: LogIndex, chain: u64) {
        self.header.proof_index = index;
        self.header.proof_chain = chain;
    }

    pub const fn end_here(&mut self) {
        self.until = self.header.next_offset;
    }
}

/// What one step has added to a draft.
struct Added {
    /// The next event to read.
    next: Offset,
    /// The times of the draft, with the added events.
    times: DraftTimes,
    /// No added event has a later log time.
    last_time_ns: u64,
}

/// Whether a piece's events are valid, in its span, and in order.
fn is_valid(piece: &Piece) -> bool {
    let mut rest = piece.span;
    let mut is_ordered = true;
    let visited = visit_runs(&piece.runs, |archived| {
        is_ordered &= rest.contains(archived.offset);
        rest.first = archived.offset.next();
    });
    visited.is_ok() && is_ordered && !piece.span.is_empty()
}

impl<D: Disk> Archive<D> {
    pub(super) fn begin_draft(&mut self, source: Source, span: Span) -> &mut Draft<D::File> {
        assert!(self.work.draft.is_none() && !span.is_empty(), "there is one draft, and it has work to do");
        let header = FileHeader {
            first_offset: span.first,
            next_offset: span.first,
            oldest_rules: self.rules().index,
            newest_rules: self.rules().index,
            history_id: self.history.id,
            ..FileHeader::default()
        };
        self.work.draft.insert(Draft {
            source,
            header,
            times: DraftTimes::default(),
            until: span.next,
            writer: None,
        })
    }

    /// Deletes the draft if changed rules make it useless. A draft survives erasures, because its file is checked like any other.
    pub(super) fn adapt_draft(&mut self) {
        let rules = self.keep_filter.rules();
        let Some(Draft { header, until, .. }) = &mut self.work.draft else { return };
        header.newest_rules = rules.index;
        let lacks_new_rule = rules.incomplete_from(header.oldest_rules) < *until;
        let is_all_removed = rules.first_offset() > header.next_offset;
        if lacks_new_rule || is_all_removed || header.oldest_rules < forgotten_index(rules) {
            self.drop_draft();
        }
    }

    /// Takes the file of the draft. [`extend_draft`](Self::extend_draft) puts it back.
    fn take_writer(&mut self) -> Result<FileWriter<D::File>, DiskError> {
        if !self.work.has_directory {
            self.disk.create_dir_all(&self.dir)?;
            self.sync_parent()?;
        }
        let header = self.draft_mut().header;
        let writer = self.draft_mut().writer.take();
        writer.map_or_else(|| FileWriter::create(&self.disk, &self.dir, &header, self.limits.block_bytes), Ok)
    }

    const fn draft_mut(&mut self) -> &mut Draft<D::File> {
        self.work.draft.as_mut().expect("the caller has one")
    }

    fn extend_draft(&mut self, mut writer: FileWriter<D::File>, added: &Added) -> Result<(), DiskError> {
        writer.check()?;
        let draft = self.draft_mut();
        assert!(
            (draft.header.next_offset..=draft.until).contains(&added.next),
            "a draft grows within its span"
        );
        draft.times = added.times;
        draft.header.last_time_ns = draft.header.last_time_ns.max(added.last_time_ns);
        draft.header.next_offset = added.next;
        draft.writer = Some(writer);
        Ok(())
    }

    pub(super) fn copy_log(
        &mut self,
        log: LogSource<'_, D::File>,
        index: Option<LogIndex>,
        rest: Span,
    ) -> Result<Step, Stop> {
        let first_index = match index {
            Some(index) => index,
            // The search for the offset can be long, so it takes several steps. The reader remembers its progress.
            None if !log.reader.approach(rest.first)? => return Ok(Step::Behind),
            None => log.reader.find_index_of_offset(rest.first)?.ok_or(ArchiveError::Missing(rest.first))?,
        };

        let last_index = self.draft_mut().header.proof_index;
        let mut writer = self.take_writer()?;
        let mut next_index = first_index;
        let mut added = Added { next: rest.first, times: self.draft_mut().times, last_time_ns: 0 };
        log.reader.visit(first_index, last_index, self.limits.step_bytes, |entry| {
            let header = entry.header();
            let timeline =
                Timeline::exact(Moment { log_ns: header.log_time_ns, unix_ns: header.timestamp_unix_ns });
            visit_entry(
                entry,
                |offset, event| {
                    // The log still has erased events. Index zero makes the filter check all erasures.
                    rest.contains(offset) && self.keep_filter.keeps(offset, event, LogIndex::ZERO)
                },
                |archived| {
                    added.times.add_event(archived.written_unix_ns, &timeline);
                    writer.push(archived);
                },
            );
            added.last_time_ns = header.log_time_ns;
            added.next = header.next_offset().clamp(rest.first, rest.next);
            next_index = header.index.next();
            added.next < rest.next && writer.rows_bytes() < self.limits.rows_bytes
        })?;
        if next_index == first_index {
            return Err(ArchiveError::Missing(rest.first).into());
        }

        let is_full = writer.rows_bytes() >= self.limits.rows_bytes;
        self.extend_draft(writer, &added)?;
        self.draft_mut().source = Source::Log(Some(next_index));
        if is_full {
            self.draft_mut().end_here();
        }
        let is_behind = log.reader.segment_starts().any(|start| start.offset > rest.next);
        Ok(if is_behind { Step::Behind } else { Step::Worked })
    }

    pub(super) fn copy_own(&mut self, rest: Span) -> Result<Step, Stop> {
        let at = self.find_part(rest)?.file;
        let source = self.catalog.files[at].header;
        let mut writer = self.take_writer()?;
        let timeline = self.read_timeline(at);
        let mut times = self.draft_mut().times;
        let next = self.visit(rest, |archived| {
            times.add_event(archived.written_unix_ns, &timeline);
            writer.push(archived);
        })?;
        // The new file takes over the latest reference entry of its sources, but only from a source that has passed the check against the
        // log.
        let is_confirmed = self.catalog.files[at].log_check == LogCheck::Passed;
        let draft = self.draft_mut();
        if is_confirmed && source.proof_index > draft.header.proof_index {
            draft.set_reference_entry(source.proof_index, source.proof_chain);
        }
        self.extend_draft(writer, &Added { next, times, last_time_ns: source.last_time_ns })?;
        Ok(Step::Worked)
    }

    /// The index of the oldest rules that the sender of a piece may have. Under older rules, a piece could lack kept events. It could also
    /// have events whose erasure the current rules have dropped.
    pub(super) fn oldest_usable_rules(&self) -> LogIndex {
        let rules = self.rules();
        rules.rules.iter().map(|rule| rule.keeping.since).fold(forgotten_index(rules), LogIndex::max)
    }

    /// Takes the answer to [`Step::Wants`]. `Idle`: it has no events that the archive can use.
    pub fn take_piece(&mut self, piece: &Piece) -> Step {
        let is_wanted = self.work.draft.as_ref().is_some_and(|draft| {
            let rest = draft.rest();
            draft.source == Source::Peer && piece.span.first == rest.first && piece.span.next <= rest.next
        });
        let has_usable_rules = (self.oldest_usable_rules()..=self.rules().index).contains(&piece.rules_index);
        if !(is_wanted && has_usable_rules && is_valid(piece)) {
            return Step::Idle;
        }
        match self.copy_piece(piece) {
            Ok(()) => Step::Worked,
            Err(error) => self.handle_stop(error.into()).expect("it has not read the log"),
        }
    }

    fn copy_piece(&mut self, piece: &Piece) -> Result<(), DiskError> {
        let mut writer = self.take_writer()?;
        let mut timeline = None;
        let mut added =
            Added { next: piece.span.next, times: self.draft_mut().times, last_time_ns: piece.last_time_ns };
        let visited = visit_runs(&piece.runs, |archived| {
            let unix_ns = archived.written_unix_ns;
            // The first time of a piece includes the lag of its file.
            let timeline = timeline.get_or_insert(Timeline {
                first: Moment { log_ns: piece.first_time_ns, unix_ns },
                clock_lag_ns: 0,
                last_ns: piece.last_time_ns,
            });
            // The sender may not know the latest erasures, and its files of release 0.4 have the rows of erased timers.
            if self.keep_filter.keeps(archived.offset, &archived.event, LogIndex::ZERO) {
                added.times.add_event(unix_ns, timeline);
                writer.push(archived);
            }
        });
        visited.expect("the piece was checked");
        // The draft ends where the sender's file ends, which limits its size.
        let is_full = writer.stored_bytes() >= self.limits.copied_bytes;
        let draft = self.draft_mut();
        draft.until =
            draft.until.min(if is_full { piece.span.next } else { piece.boundary.max(piece.span.next) });
        self.extend_draft(writer, &added)
    }

    pub(super) fn finish_draft(&mut self) -> Result<Step, Stop> {
        let draft = self.work.draft.take().expect("the caller has one");
        let mut header = draft.header;
        let Some(writer) = draft.writer.filter(|_| !header.span().is_empty()) else {
            return Ok(Step::Worked);
        };
        header.first_time_ns = draft.times.first.map_or(header.last_time_ns, |first| first.log_ns);
        let Finished { header, file, filter } = writer.finish(header)?;
        self.work.filter = Some((header, filter));
        // Under rules without a history, the name omits these two numbers, as in the files of release 0.4.
        let clean_index = self.rules().history.map_or(LogIndex::ZERO, |_| header.oldest_rules);
        let clock_lag_ns = self.rules().history.map(|_| draft.times.clock_lag_ns);
        let name =
            FileName { header, clean_index, clock_lag_ns, last_jump_end: self.history.last_jump_end() };
        let sync = move || {
            file.sync_data()?;
            file.drop_from_cache(0, header.file_bytes);
            Ok(())
        };
        Ok(self.begin_sync(sync, Syncing::Draft(name)))
    }
}
