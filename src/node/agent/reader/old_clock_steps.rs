//! Finds the steps back of the clocks that the cluster has not recorded, because their events are older than cluster version 9.
//!
//! Any of these events can have a wrong time, and no index has the earliest time of a file. So the reader must read them all. It
//! begins when a client first asks, continues in the background, and keeps the result in memory. Until then, clients must retry.
//!
//! A *step back* is an event with an earlier wall-clock time than the events before it. It makes a start time ambiguous, so clients that
//! read from a time ask for such steps. This file reads the archive and the log into [`OldTimes`]. Damage that it finds in the archive is
//! recorded for a repair. Damage in the log stops the node until the log is repaired.

use tercet_core::base::clock::Clock;
use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::entry::Span;

use super::{Reader, SCRUB_BYTES, SCRUB_EVERY_NS, SEARCH_NS};
use crate::log::{Disk, ReadError};
use crate::stream::{ClockStep, ClockSteps, StepQuestion};

/// Most pieces that one turn reads. In a real node, the time usually ends first.
const PIECES_MAX: usize = 64;

pub(super) struct OldTimes {
    /// The offsets that the search has covered.
    read: Span,
    /// The last stored event in `read`.
    last_read: Offset,
    /// The events whose steps the cluster has recorded. The search ends with the first stored event of this span.
    recorded: Span,
    steps: ClockSteps,
    /// When the search continues. `None`: after the next question.
    pub due_ns: Option<u64>,
}

impl OldTimes {
    pub fn new(first: Offset) -> Self {
        Self {
            read: Span::new(first, first),
            last_read: Offset::ZERO,
            recorded: Span::new(first, first),
            steps: ClockSteps::default(),
            due_ns: None,
        }
    }

    fn unread_span(&self) -> Span {
        let is_done = self.last_read >= self.recorded.first;
        Span::new(self.read.next, if is_done { self.read.next } else { self.recorded.next })
    }

    fn note_events(&mut self, offsets: Span, unix_ns: u64) {
        self.steps.note_events(offsets.first, unix_ns);
        self.last_read = offsets.next.prev();
    }
}

impl<D: Disk, C: Clock> Reader<D, C> {
    /// The cluster knows the steps between the events of `recorded`. The error says why the client should try again.
    pub(super) fn find_old_step(
        &mut self,
        question: StepQuestion,
        recorded: Span,
    ) -> Result<Option<ClockStep>, String> {
        // The clock can step back across the requested time only after an event of that time or later. So older files are skipped.
        let first = self.archive().find_file_since(question.unix_ns).min(self.log_start());
        if first < self.old_times.read.first {
            self.old_times = OldTimes::new(first);
        }
        self.old_times.recorded = recorded;
        self.read_old_times(PIECES_MAX)?;
        let unread = self.old_times.unread_span();
        match self.old_times.steps.find(question) {
            None if !unread.is_empty() => Err(format!(
                "the leader still reads the times of the events from before cluster version 9 (offset {} of {})",
                unread.first, recorded.first
            )),
            step => Ok(step),
        }
    }

    pub(super) fn continue_old_times(&mut self, now_ns: u64) -> usize {
        if self.old_times.due_ns.is_none_or(|due_ns| now_ns < due_ns) {
            return 0;
        }
        // After an error, the next question repeats this piece, and its client gets the error.
        let _ = self.read_old_times(1);
        1
    }

    fn read_old_times(&mut self, pieces_max: usize) -> Result<(), String> {
        let end_ns = self.clock.now_ns() + SEARCH_NS;
        self.old_times.due_ns = None;
        for _ in 0..pieces_max {
            let unread = self.old_times.unread_span();
            if unread.is_empty() {
                return Ok(());
            }
            self.old_times.read.next = self.read_piece_of_times(unread)?;
            if self.clock.now_ns() >= end_ns {
                break;
            }
        }
        self.old_times.due_ns = Some(self.clock.now_ns() + SCRUB_EVERY_NS);
        Ok(())
    }

    /// Returns the offset after the events that it has read.
    fn read_piece_of_times(&mut self, unread: Span) -> Result<Offset, String> {
        let log_start = self.log_start();
        if unread.first >= log_start {
            let read = self.read_times_in_log(unread.first);
            self.check(&read);
            return read.map_err(|error| error.to_string());
        }
        let first = self.archive().rules().first_archived_from(unread.first);
        if first >= log_start {
            return Ok(log_start);
        }
        let read = self.archiving.archive.visit(Span::new(first, log_start), |archived| {
            self.old_times
                .note_events(Span::new(archived.offset, archived.offset.next()), archived.written_unix_ns);
        });
        read.map_err(|error| self.explain_archive_error(&error))
    }

    fn read_times_in_log(&mut self, first: Offset) -> Result<Offset, ReadError> {
        // In this order: an index is readable only after the log writer has sent the changes before it.
        let committed = LogIndex(self.rings.commit_tail.readable_index());
        self.apply_segment_changes();
        let mut next = first;
        let Some(index) = self.log.find_index_of_offset(first)? else { return Ok(next) };
        self.log.visit(index, committed, SCRUB_BYTES, |entry| {
            let header = entry.header();
            if header.event_count > 0 {
                next = header.next_offset();
                self.old_times.note_events(Span::new(header.base_offset, next), header.timestamp_unix_ns);
            }
            true
        })?;
        Ok(next)
    }
}
