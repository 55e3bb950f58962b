//! The reader's work for the archive: it runs the archive's steps, fetches missing events from peers, and answers the batcher.
//!
//! Followers and subscribers wait for the same thread, so archiving a whole segment at once would stall them. A turn therefore
//! takes one task and does at most one step, and syncs go to another thread. The batcher sends the ticks and carries the messages
//! of peers.
//!
//! This file changes the [`ArchiveWork`], and through it the archive's files. It also copies topic lists for peers, and stores the lists
//! that peers send. It never changes the rules or the log. But `check` reports damage in the log, which stops the node for a repair.
//!
//! The *rules* say which topics are kept. A *gap* is a span of kept events that no archive file has, and a *piece* is a peer's answer
//! for a gap. The *scrub* reads the files in the background to find damage.

use tercet_core::base::clock::{Clock, NS_PER_MS, NS_PER_S};
use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::entry::{ArchivedTopics, NEVER, Span};
use tercet_core::protocol::archive::{ArchiveAnswer, ArchiveReport, Piece, PieceRequest};

use super::old_clock_steps::OldTimes;
use super::{Reader, SCRUB_EVERY_NS, SEARCH_NS};
use crate::agent::pace::{Deadline, Pace};
use crate::agent::rings::commands::{ArchiveEvent, ArchiveQuery, ArchiveTask, answer_clock_step};
use crate::archive::{Archive, ArchiveError, FoundTime, LogSource, Step};
use crate::log::{CatalogChange, Disk, DiskErrorKind, Purged};

/// Nothing wakes the reader when a sync has ended, or when a segment is committed.
const SYNC_CHECK_NS: u64 = NS_PER_MS;
const IDLE_CHECK_NS: u64 = 50 * NS_PER_MS;
/// The pause after an error of the disk, and the wait for a peer's answer.
const RETRY_NS: u64 = NS_PER_S;
/// A reply with topics ends after this many bytes, or this many files.
const TOPICS_BYTES: usize = 256 << 10;
const TOPICS_STEPS_MAX: usize = 1024;
/// The scrub reads this many blocks at a time.
const SCRUB_BLOCKS: usize = 4;

/// A request that a peer has got.
#[derive(Clone, Copy)]
struct SentRequest {
    request: PieceRequest,
    retry_ns: u64,
}

/// The archive, and the schedule of the reader's work on it.
pub(super) struct ArchiveWork<D: Disk> {
    pub archive: Archive<D>,
    /// The files fit the rules that this node knows, so they can be read and changed.
    pub is_ready: bool,
    /// At the last tick, this node had applied all that its leader had committed, and had no other entry.
    is_caught_up: bool,
    /// The log time of the last tick, which decides which events are too old.
    log_time_ns: u64,
    /// When the next step may run. `None`: after the next tick.
    due_ns: Option<u64>,
    pace: Pace,
    /// The pause after a step while the log is quiet.
    pause_ns: u64,
    /// The request for a piece that no peer has answered yet.
    asked: Option<SentRequest>,
    /// The number of requests without a usable answer. The batcher chooses the peer by this number, so a retry goes to the next peer.
    failed_requests: usize,
    /// Why the last step has failed.
    failure: Option<DiskErrorKind>,
    /// A step has failed since the last report to the batcher.
    has_just_failed: bool,
    is_report_due: bool,
    /// The next event that the scrub reads, and when.
    scrub_offset: Offset,
    scrub_due_ns: u64,
    /// What the log writer has removed from its own files.
    purged: Purged,
    /// The files were loaded for a log that begins at this index, or later.
    log_start: LogIndex,
    /// The disk is full. So the archive doesn't grow until it has removed the events that the rules of this index remove.
    shrinking_to: Option<LogIndex>,
    /// The number of changes of the history that the archive knows.
    history_changes: u64,
}

impl<D: Disk> ArchiveWork<D> {
    pub fn new(archive: Archive<D>, pause_ns: u64) -> Self {
        Self {
            pace: Pace::new(Deadline::SEGMENT),
            pause_ns,
            archive,
            is_ready: false,
            is_caught_up: false,
            log_time_ns: 0,
            due_ns: None,
            asked: None,
            failed_requests: 0,
            failure: None,
            has_just_failed: false,
            is_report_due: false,
            scrub_offset: Offset::ZERO,
            scrub_due_ns: 0,
            purged: Purged::default(),
            log_start: LogIndex::ZERO,
            shrinking_to: None,
            history_changes: 0,
        }
    }

    pub fn deadline_ns(&self) -> Option<u64> {
        self.due_ns.into_iter().chain(self.is_ready.then_some(self.scrub_due_ns)).min()
    }

    /// The next step follows at once.
    pub const fn hurry(&mut self) {
        self.due_ns = Some(0);
        self.is_report_due = true;
    }

    pub const fn note_purge(&mut self, purged: Purged) {
        self.purged = purged;
        self.hurry();
    }

    /// A checkpoint replaces the log, so the archive begins as after a start.
    fn restart(&mut self, log_start: LogIndex) {
        self.archive.unload();
        self.log_start = log_start;
        self.is_ready = false;
        self.is_caught_up = false;
        self.asked = None;
        self.shrinking_to = None;
    }

    /// Whether the files may still contain events that the rules of this index remove.
    fn has_removed_events(&self, rules_index: LogIndex) -> bool {
        // Only `clean_index` is used, so the two offsets of the log are placeholders.
        self.archive.report(Offset::ZERO, Offset::ZERO).is_some_and(|report| report.clean_index < rules_index)
    }

    /// `is_behind`: further segments wait, so only events cause a pause.
    fn finish_step(&mut self, is_behind: bool, now_ns: u64) {
        self.pace.deadline = if is_behind { Deadline::LATE_SEGMENT } else { Deadline::SEGMENT };
        let pause_ns = if is_behind { 0 } else { self.pause_ns };
        self.pace.finish_step(self.archive.limits().step_bytes, now_ns + pause_ns);
        self.due_ns = Some(self.pace.next_check_ns());
    }

    /// Decides after each step whether the next one may add events from the log.
    fn update_shrinking(&mut self, step: &Step) {
        self.shrinking_to = match step {
            Step::Failed(error) if error.kind() == DiskErrorKind::Full && self.shrinking_to.is_none() => {
                Some(self.archive.rules().index).filter(|index| self.has_removed_events(*index))
            }
            Step::Stored => self.shrinking_to.filter(|index| self.has_removed_events(*index)),
            // After a second failure, the log gets its turn: a trim may free the missing space.
            Step::Failed(_) | Step::Idle | Step::Wants(_) => None,
            _ => self.shrinking_to,
        };
    }

    fn take_piece(&mut self, piece: &Piece) {
        let answered = self.asked.take_if(|asked| asked.request.span.first == piece.span.first);
        let Some(SentRequest { request, .. }) = answered else { return };
        match self.archive.take_piece(piece) {
            Step::Worked => self.due_ns = Some(0),
            Step::Failed(error) => self.note_failure(&error),
            _ => {
                // The piece has no usable events. The archive continues with later gaps, and the next tick retries this gap.
                self.failed_requests += 1;
                self.archive.want_from(if piece.boundary > request.span.first {
                    piece.boundary
                } else {
                    request.span.next
                });
                self.due_ns = Some(0);
            }
        }
    }

    fn note_failure(&mut self, error: &crate::log::DiskError) {
        if self.failure.replace(error.kind()).is_none() {
            tracing::warn!(
                "{error}; until this node can write its archive, it delays the deletion of old events"
            );
        }
        self.has_just_failed = true;
        self.due_ns = None;
        self.is_report_due = true;
    }
}

impl<D: Disk, C: Clock> Reader<D, C> {
    /// Gives the archive the committed rules, loads its files, and sets `is_ready`. Call this after you have read the log's start, so that
    /// the rules are at least as new as that start.
    pub(super) fn follow_rules(&mut self) {
        let committed = LogIndex(self.rings.commit_tail.commit_index());
        let index = self.rings.archive_rules.index();
        let log_start = self.rings.archive_rules.new_log_start();
        if log_start != self.archiving.log_start {
            self.archiving.restart(log_start);
            self.old_times = OldTimes::new(NEVER);
        }
        let ArchiveWork { archive, is_ready, is_caught_up, history_changes, .. } = &mut self.archiving;
        // Index zero means that the cluster has never had rules.
        let needs_rules = index > LogIndex::ZERO && !(*is_ready && index == archive.rules().index);
        // The rules are read first, so that the history is at least as new.
        let rules = needs_rules.then(|| self.rings.archive_rules.get());
        if let Some(history) = self.rings.archive_rules.take_history(history_changes) {
            archive.set_history(history);
        }
        let Some(rules) = rules else { return };
        archive.set_rules(rules);
        // Loading waits until the reader has the segments of the current log.
        let Some(first) = self.log.first_index().filter(|first| *first >= log_start) else { return };
        match archive.load(first, self.log.first_offset()) {
            Ok(()) => {
                // After a start, files can be newer than the known rules. Readers would then miss the removed events without an error.
                *is_ready |= *is_caught_up || archive.newest_rules() <= committed.max(archive.rules().index);
                self.keys.note_change();
                self.archiving.hurry();
            }
            Err(error) => self.archiving.note_failure(&error),
        }
    }

    /// Checks the archive's files against the log, because a search can come before the first step after a start. The search would
    /// treat the events of an unchecked file as missing.
    pub(super) fn prepare_archive_for_search(&mut self) {
        self.follow_rules();
        if self.archiving.is_ready {
            // With commit index zero and `is_final` false, files that match the log pass, and no file is rejected yet.
            let checked = self.archiving.archive.compare_with_log(&mut self.log, LogIndex::ZERO, false);
            self.check(&checked);
        }
    }

    /// Call this before a change takes entries out of the log.
    pub(super) fn prepare_archive_for(&mut self, change: &CatalogChange<D::File>) {
        let archive = &mut self.archiving.archive;
        match *change {
            CatalogChange::SupersededFrom { first_removed } => {
                archive.note_truncation(first_removed, &self.log)
            }
            // After a start, the first step can be later than a trim. A file whose entry is gone by then would be deleted.
            CatalogChange::Removed(_) => {
                // As in `prepare_archive_for_search`, these arguments reject no file.
                let checked = archive.compare_with_log(&mut self.log, LogIndex::ZERO, false);
                self.check(&checked);
            }
            _ => {}
        }
    }

    /// Takes one task of the batcher, and does one step if that is due.
    pub(super) fn serve_archive(&mut self, now_ns: u64) -> usize {
        let rings = &mut self.rings.archive;
        // A turn sends at most an answer, a request and a report.
        let task = if rings.sender.slots() >= 3 { rings.receiver.pop() } else { None };
        let is_due = self.archiving.due_ns.is_some_and(|due_ns| now_ns >= due_ns);
        if task.is_none() && !is_due {
            return 0;
        }
        if rings.sender.slots() < 3 {
            self.archiving.due_ns = Some(now_ns + SYNC_CHECK_NS);
            return 0;
        }

        // In this order: an index is readable only after the log writer has sent the changes before it.
        let tail = &self.rings.commit_tail;
        let committed = tail.readable_index().min(tail.commit_hint());
        let log_start = self.log_start();
        self.apply_segment_changes();
        if let Some(ArchiveTask::Tick { log_time_ns, is_caught_up }) = task {
            self.archiving.log_time_ns = log_time_ns;
            self.archiving.is_caught_up = is_caught_up;
            self.archiving.archive.set_time(log_time_ns, self.clock.unix_ns());
            self.archiving.archive.retry_gaps();
            self.archiving.hurry();
        }
        self.follow_rules();

        match task {
            Some(ArchiveTask::Ask(asker, query)) => {
                let answer = self.answer(&query);
                self.send_archive_event(ArchiveEvent::Answer(asker, answer));
            }
            Some(ArchiveTask::Piece(piece)) => self.archiving.take_piece(&piece),
            Some(ArchiveTask::CopyList { peer, end }) => {
                let copy = self.lists.make_copy(end, &mut self.log, LogIndex(committed));
                self.check(&copy);
                if let Ok(Some(copy)) = copy {
                    self.send_archive_event(ArchiveEvent::List(peer, Box::new(copy)));
                }
            }
            Some(ArchiveTask::List(copy)) => self.add_copied_list(&copy),
            Some(ArchiveTask::Tick { .. }) | None => {}
        }

        // The task may have made a step due.
        let reached_deadline = self.archiving.due_ns.take_if(|due_ns| now_ns >= *due_ns);
        if reached_deadline.is_some() && self.archiving.is_ready {
            if self.archiving.pace.is_due(self.log.end_bytes(), now_ns) {
                self.step_archive(LogIndex(committed), log_start, now_ns);
            } else {
                self.archiving.due_ns = Some(self.archiving.pace.next_check_ns());
            }
        }
        if self.archiving.is_report_due {
            self.archiving.is_report_due = false;
            self.report_archive(log_start);
        }
        1
    }

    fn send_archive_event(&mut self, event: ArchiveEvent) {
        let is_sent = self.rings.archive.sender.push(event).is_ok();
        assert!(is_sent, "the ring had a free slot");
    }

    /// Does one step of the archive, and schedules the next step. `start` is the first offset that retention keeps.
    fn step_archive(&mut self, committed: LogIndex, start: Offset, now_ns: u64) {
        let Self { log, archiving, .. } = self;
        let first_stored = log.first_offset();
        let step =
            archiving.archive.compare_with_log(log, committed, archiving.is_caught_up).and_then(|()| {
                let source =
                    archiving.shrinking_to.is_none().then_some(LogSource { reader: log, committed, start });
                archiving.archive.step(source, first_stored)
            });
        self.check(&step);
        let Ok(step) = step else { return };

        self.archiving.update_shrinking(&step);
        if matches!(step, Step::Stored | Step::Idle)
            && let Some(first_index) = self.log.first_index()
            && let Err(error) = self.archiving.archive.forget_replaced_logs(first_index)
        {
            return self.archiving.note_failure(&error);
        }
        if self.archiving.failure.is_some() && matches!(step, Step::Sync(_) | Step::Idle) {
            self.archiving.failure = None;
            self.archiving.is_report_due = true;
        }
        if !matches!(step, Step::Worked | Step::Behind) {
            self.archiving.pace.rest();
        }

        let wait_ns = match step {
            Step::Worked | Step::Behind => {
                let end_ns = self.clock.now_ns().max(now_ns);
                return self.archiving.finish_step(matches!(step, Step::Behind), end_ns);
            }
            Step::Stored => {
                self.keys.take_from(&mut self.archiving.archive);
                self.archiving.is_report_due = true;
                0
            }
            Step::Sync(task) => {
                (self.run_sync)(task);
                SYNC_CHECK_NS
            }
            Step::Syncing => SYNC_CHECK_NS,
            Step::Wants(request) => self.fetch(request, now_ns),
            Step::Waiting => IDLE_CHECK_NS,
            Step::Idle => return,
            Step::Damaged(what) => return self.note_damage(&what),
            Step::Failed(error) => return self.archiving.note_failure(&error),
        };
        self.archiving.due_ns = Some(self.clock.now_ns().max(now_ns) + wait_ns);
    }

    /// Asks the batcher to get a piece from a peer, unless the same request is still open. Returns the time until the next step.
    fn fetch(&mut self, request: PieceRequest, now_ns: u64) -> u64 {
        let archiving = &mut self.archiving;
        match archiving.asked {
            Some(asked) if asked.request == request && now_ns < asked.retry_ns => return IDLE_CHECK_NS,
            Some(asked) => archiving.failed_requests += usize::from(asked.request == request),
            None => {}
        }
        archiving.asked = Some(SentRequest { request, retry_ns: now_ns + RETRY_NS });
        let turn = archiving.failed_requests;
        self.send_archive_event(ArchiveEvent::Fetch { request, turn });
        IDLE_CHECK_NS
    }

    pub(super) fn note_damage(&mut self, what: &str) {
        tracing::error!("{what}; this node gets them from its log or from another node");
        self.archiving.hurry();
    }

    /// Describes this node's archive. The batcher adds which erasures the log's files have finished.
    pub fn describe_archive(&self, log_start: Offset) -> Option<ArchiveReport> {
        let ArchiveWork { archive, is_ready, .. } = &self.archiving;
        archive.report(log_start, self.log.first_offset()).filter(|_| *is_ready)
    }

    pub const fn purged(&self) -> Purged {
        self.archiving.purged
    }

    fn report_archive(&mut self, log_start: Offset) {
        let report = self.describe_archive(log_start);
        let ArchiveWork { archive, log_time_ns, failure, .. } = &mut self.archiving;
        let aged = archive.find_aged(*log_time_ns);
        let failure = *failure;
        self.counters.archive_damage.set(archive.damage_count());
        let has_just_failed = std::mem::take(&mut self.archiving.has_just_failed);
        let purged = self.purged();
        self.send_archive_event(ArchiveEvent::Report { report, purged, aged, failure, has_just_failed });
    }

    /// Answers a query of a client or a peer. The error says why the query should be retried.
    fn answer(&mut self, query: &ArchiveQuery) -> Result<ArchiveAnswer, String> {
        let needs_only_log = matches!(query, ArchiveQuery::ClockStep { .. })
            && self.rings.archive_rules.index() == LogIndex::ZERO;
        if !self.archiving.is_ready && !needs_only_log {
            return Err("this node has not read the rules of its archive yet".to_owned());
        }
        let archive = &mut self.archiving.archive;
        let end_ns = self.clock.now_ns() + SEARCH_NS;
        let answer = match query {
            ArchiveQuery::Events(request) => {
                archive.read_piece(*request).map(|piece| ArchiveAnswer::Events { piece })
            }
            ArchiveQuery::Time { span, unix_ns } => {
                archive.find_time(*span, *unix_ns).map(|FoundTime { offset, has_earlier }| {
                    ArchiveAnswer::Start { offset, is_complete: has_earlier || span.first == Offset(1) }
                })
            }
            ArchiveQuery::ClockStep { question, recorded } => {
                return self.find_old_step(*question, *recorded).map(answer_clock_step);
            }
            ArchiveQuery::Older { log_time_ns } => {
                Ok(ArchiveAnswer::Aged { before: archive.find_all_older(*log_time_ns) })
            }
            ArchiveQuery::StoredSince { filter, log_start, unix_ns } => {
                super::stored::find_stored_since(archive, filter, *log_start, *unix_ns)
            }
            ArchiveQuery::Topics { filter, limited, span } => {
                let is_wanted = |topic: &str| {
                    filter.matches(topic) && limited.as_ref().is_none_or(|client| client.may_read(topic))
                };
                count_topics(archive, *span, is_wanted, || self.clock.now_ns() >= end_ns)
            }
        };
        answer.map_err(|error| self.explain_archive_error(&error))
    }

    /// The text for a client. Damage is also logged and repaired.
    pub(super) fn explain_archive_error(&mut self, error: &ArchiveError) -> String {
        if let ArchiveError::Damaged(what) = error {
            self.note_damage(what);
        }
        error.to_string()
    }

    /// Reads the archive after each start and then every day, so that damage is repaired while the other nodes have intact copies.
    pub(super) fn scrub_archive(&mut self, now_ns: u64) -> usize {
        if !self.archiving.is_ready || now_ns < self.archiving.scrub_due_ns {
            return 0;
        }
        let mut next = Some(self.archiving.scrub_offset);
        for _ in 0..SCRUB_BLOCKS {
            match next.map(|offset| self.archiving.archive.scrub(offset)) {
                Some(Ok(later)) => next = later,
                Some(Err(ArchiveError::Damaged(what))) => self.note_damage(&what),
                Some(Err(_)) | None => break,
            }
        }
        let pause_ns = if next.is_some() { SCRUB_EVERY_NS } else { self.archive().limits().scrub_pause_ns };
        self.archiving.scrub_offset = next.unwrap_or_default();
        self.archiving.scrub_due_ns = now_ns + pause_ns;
        1
    }

    /// The first event in the files of the log.
    pub fn first_stored(&self) -> Offset {
        self.log.first_offset()
    }

    pub const fn archive(&self) -> &Archive<D> {
        &self.archiving.archive
    }
}

fn count_topics<D: Disk>(
    archive: &mut Archive<D>,
    span: Span,
    is_wanted: impl Fn(&str) -> bool,
    is_over: impl Fn() -> bool,
) -> Result<ArchiveAnswer, ArchiveError> {
    let mut topics = ArchivedTopics::default();
    let mut next_offset = span.first;
    let mut rows = Vec::new();
    for step in 0..TOPICS_STEPS_MAX {
        if next_offset >= span.next || topics.encoded_bytes() >= TOPICS_BYTES || (step > 0 && is_over()) {
            break;
        }
        next_offset = archive.count_topics(Span::new(next_offset, span.next), &is_wanted, &mut topics)?;
    }
    topics.encode(&mut rows);
    Ok(ArchiveAnswer::Topics { next_offset, rows })
}
