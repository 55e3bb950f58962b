//! The log writer: it writes the log, the hard state and the checkpoints. It has its own thread in every mode, because it waits for
//! `fdatasync`. Entries that arrive during a flush are written together by the next one (rule 7).
//! In `shared` mode, the thread `node` may write entries with it (`inline.rs`).
//!
//! In a `memory` cluster, the thread `sync` waits instead, and this one continues writing.
//!
//! Commands take effect in the batcher's order. If the disk is full, the writer holds the command and retries, so the node stays
//! readable. Only a checkpoint may pass a held command, because it can free files. Any error that can't be retried stops the node.
//!
//! Checkpoints, the next segment and deletions are done in small steps between writes, because a log under load is never idle.
//!
//! The *reserve* is disk space that is set aside for a full disk. A *purge* removes erased events from recycled files. *Catalog
//! changes* notify the reader of new and removed segments.

mod inline;

use std::collections::VecDeque;

use tercet_core::base::clock::{Clock, NS_PER_MS};
use tercet_core::base::ids::LogIndex;
use tercet_core::base::net::Readiness;
use tercet_core::entry::Durability;
use tercet_core::metrics::{Counters, Histogram, histogram_names};

use crate::agent::Agent;
use crate::agent::counters::LogWriterCounters;
use crate::agent::pace::{Deadline, Pace};
use crate::agent::rings::LogWriterRings;
use crate::agent::rings::backlog::Backlog;
use crate::agent::rings::commands::{Installation, LogCommand, LogEvent};
use crate::agent::rings::control::{Control, Fatal};
use crate::log::checkpoint::PIECE_PAUSE_NS;
use crate::log::{Borrower, CatalogChange, Disk, DiskErrorKind, LogError, LogStore, StoredHardState};

/// Most commands in one write, so that a flush stays short.
const COMMANDS_LIMIT: usize = 1024;
/// A checkpoint can pass at most this many commands.
const WAITING_COMMANDS_MAX: usize = 16 * COMMANDS_LIMIT;
/// An urgent checkpoint writes this many pieces between two flushes.
const URGENT_PIECES_MAX: usize = 16;
/// Bytes after which a write takes no more commands.
const BYTES_LIMIT: usize = 4 << 20;
/// Idle work starts after this long without a command. At 1,000 events/s, the next command usually comes before this timer.
const IDLE_AFTER_NS: u64 = 5 * NS_PER_MS;
/// After a vote or a new term, another one may follow soon. Idle work would delay it by several flushes.
const IDLE_AFTER_VOTE_NS: u64 = 1_000 * NS_PER_MS;
/// Time between retries while the disk is full, or the system refuses a file.
const REFUSAL_RETRY_NS: u64 = 100 * NS_PER_MS;
/// In a `memory` cluster: the time between two flushes.
const MEMORY_FLUSH_EVERY_NS: u64 = 1_000 * NS_PER_MS;
/// In a `memory` cluster, entries wait for the disk only if it finishes nothing for this long. So a disk that hangs costs leadership,
/// and the unflushed bytes are limited.
const SYNC_LIMIT_NS: u64 = 250 * NS_PER_MS;
/// Time between two steps of preparing the next segment while idle.
const PREPARE_EVERY_NS: u64 = 5 * NS_PER_MS;
/// A write that takes this long is slow. The thread `node` would save little by doing it, and its other agents would wait too long.
const SLOW_WRITE_NS: u64 = 2 * NS_PER_MS;
/// With this many slow writes among the last 32, the disk counts as slow.
const SLOW_WRITES_LIMIT: u32 = 3;

/// How far the log is written and flushed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Progress {
    generation: u64,
    written: LogIndex,
    flushed: LogIndex,
}

/// A hard state that waits to be written, with the number for its report.
struct HardStateWrite {
    write_id: u64,
    state: StoredHardState,
}

/// The commands for one write.
#[derive(Default)]
struct Taken {
    commands: usize,
    /// The newest hard state among the commands.
    hard_state: Option<HardStateWrite>,
}

/// The agent.
pub struct LogWriter<D: Disk, C> {
    store: LogStore<D>,
    clock: C,
    durability: Durability,
    rings: LogWriterRings<D::File>,
    control: Control,
    counters: LogWriterCounters,
    flush_times: Histogram,
    /// The last reported progress, less what was truncated since.
    reported: Progress,
    /// Reports that wait for space in the batcher's ring. A newer one replaces an older one.
    unsent_progress: Option<LogEvent>,
    unsent_hard_state: Option<LogEvent>,
    unsent_refusal: Option<LogEvent>,
    /// Why the reserve of disk space lacks its full size, as last reported.
    reserve_refusal: Option<DiskErrorKind>,
    /// Segments and checkpoints, which the batcher must all receive.
    event_backlog: Backlog<LogEvent>,
    catalog_backlog: Backlog<CatalogChange<D::File>>,
    /// A command for which the disk refused a file.
    held: Option<LogCommand>,
    /// Later commands that have left the ring, so that a checkpoint can pass them.
    waiting: VecDeque<LogCommand>,
    /// The next retry while the log cannot grow.
    retry_at_ns: Option<u64>,
    /// When `idle` runs next. `None`: there is no idle work until the next command.
    next_idle_ns: Option<u64>,
    /// In a `memory` cluster: the earliest time of the next flush.
    next_flush_ns: u64,
    /// All entries since the start of the node.
    written_bytes: u64,
    checkpoint_pace: Pace,
    /// The bytes that one step writes of the requested checkpoint.
    piece_bytes: usize,
    /// Disk space is short, so the requested checkpoint is written without pauses.
    is_checkpoint_urgent: bool,
    /// The batcher was notified that the requested checkpoint lacks disk space.
    has_reported_checkpoint_refusal: bool,
    /// The number of finished disk operations at the last turn.
    finished_steps: u64,
    /// The last time at which `finished_steps` had changed, or no sync was in progress.
    sync_progress_ns: u64,
    /// A write of the thread `node` has left the background work to the next turn.
    is_background_due: bool,
    /// A bit for each of the last 32 writes, set if that write was slow.
    slow_writes: u32,
    /// An error that can't be retried has ended all writes and reports.
    failed: bool,
}

fn describe_failure(error: &LogError, when: &str) -> Fatal {
    if error.is_disk_full() {
        return Fatal::DiskFull(format!("disk full{when}: {error}"));
    }
    Fatal::Disk(format!("disk error{when}: {error}"))
}

impl<D: Disk, C: Clock> Agent for LogWriter<D, C> {
    fn name(&self) -> &'static str {
        "log-writer"
    }

    fn do_work(&mut self, now_ns: u64, _readiness: &[Readiness]) -> usize {
        if self.failed {
            return 0;
        }
        self.turn(now_ns).unwrap_or_else(|error| {
            self.handle_error(&error, now_ns);
            0
        })
    }

    fn next_deadline_ns(&self) -> Option<u64> {
        self.retry_at_ns.or(self.next_idle_ns)
    }

    fn is_stalled(&self) -> bool {
        self.unsent_refusal.is_some()
            || self.unsent_progress.is_some()
            || self.unsent_hard_state.is_some()
            || !self.catalog_backlog.is_empty()
            || !self.event_backlog.is_empty()
    }

    fn on_close(&mut self) {
        if !self.failed
            && let Err(error) = self.close()
        {
            self.control.fail(describe_failure(&error, " at shutdown"));
        }
    }
}

impl<D: Disk, C: Clock> LogWriter<D, C> {
    /// An agent for a store that was just opened.
    pub fn new(
        mut store: LogStore<D>,
        durability: Durability,
        clock: C,
        rings: LogWriterRings<D::File>,
        control: Control,
        counters: &Counters,
    ) -> Self {
        let generation = store.generation();
        let flushed = store.flushed_index();
        if durability == Durability::Memory {
            // The syncs travel with the catalog changes. The reader passes them on to the thread `sync` (rule 7).
            store.leave_syncs_to_reader();
        }
        Self {
            store,
            clock,
            durability,
            rings,
            control,
            counters: LogWriterCounters::new(counters),
            flush_times: counters.register_histogram(histogram_names::DISK_FLUSH),
            reported: Progress { generation, written: flushed, flushed },
            unsent_progress: None,
            unsent_hard_state: None,
            unsent_refusal: None,
            reserve_refusal: None,
            event_backlog: Backlog::default(),
            catalog_backlog: Backlog::default(),
            held: None,
            waiting: VecDeque::new(),
            retry_at_ns: None,
            next_idle_ns: Some(0),
            next_flush_ns: 0,
            written_bytes: 0,
            checkpoint_pace: Pace::new(Deadline::CHECKPOINT),
            piece_bytes: 0,
            is_checkpoint_urgent: false,
            has_reported_checkpoint_refusal: false,
            finished_steps: 0,
            sync_progress_ns: 0,
            is_background_due: false,
            slow_writes: 0,
            failed: false,
        }
    }

    /// The store, for invariants in the simulator.
    #[must_use]
    pub const fn store(&self) -> &LogStore<D> {
        &self.store
    }

    #[must_use]
    pub const fn durability(&self) -> Durability {
        self.durability
    }

    const fn are_writes_quick(&self) -> bool {
        self.slow_writes.count_ones() < SLOW_WRITES_LIMIT
    }

    fn handle_error(&mut self, error: &LogError, now_ns: u64) {
        if error.is_retryable() {
            return self.wait_for_disk(error, now_ns);
        }
        // No retry, and no more reports, so this node acknowledges nothing more (PITFALLS 55).
        self.failed = true;
        self.control.fail(describe_failure(error, ""));
    }

    fn close(&mut self) -> Result<(), LogError> {
        self.store.flush()?;
        // Now these committed entries are all durable, so the next start can rely on them.
        self.store.set_commit_hint(LogIndex(self.rings.commit_tail.readable_index()));
        self.store.close()
    }

    fn turn(&mut self, now_ns: u64) -> Result<usize, LogError> {
        let mut work = self.send_reports();
        if self.retry_at_ns.is_some_and(|at_ns| now_ns < at_ns) {
            return Ok(work);
        }
        // The store takes the result of a sync that the thread `sync` has finished.
        if let Some(took) = self.store.continue_syncs()? {
            self.count_flush(took.as_nanos() as u64);
        }

        let waits = self.waits_for_sync(now_ns);
        let Taken { commands, hard_state } =
            if waits { Taken::default() } else { self.take_commands(now_ns)? };
        work += commands;
        let is_memory = self.durability == Durability::Memory;
        let mut idle_after_ns = IDLE_AFTER_NS;
        if let Some(HardStateWrite { write_id, state }) = hard_state {
            idle_after_ns = IDLE_AFTER_VOTE_NS;
            let begun_ns = self.clock.now_ns();
            self.store.write_hard_state(&state)?;
            self.counters.hard_state_us.add(self.clock.now_ns().saturating_sub(begun_ns) / 1_000);
            self.counters.hard_state_writes.increment();
            self.unsent_hard_state = Some(LogEvent::HardStateFlushed { write_id });
            // A vote must not wait for the next flush.
            work += self.send_reports();
        }

        if commands > 0 || self.store.has_entries_in_tail() {
            self.write()?;
            self.plan_idle_work(now_ns, idle_after_ns);
        }
        if self.is_background_due || commands > 0 {
            self.is_background_due = false;
            self.do_background_work()?;
        }

        if self.held.is_some() {
            self.take_waiting_checkpoint(now_ns)?;
            // Idle work deletes files, which may free the space that is missing.
            work += self.idle(now_ns)?;
        } else if (commands == 0 || is_memory) && self.next_idle_ns.is_some_and(|at| at <= now_ns) {
            work += self.idle(now_ns)?;
        }

        if self.held.is_none() {
            self.counters.log_refusal.set(self.store.refusal().map_or(0, |kind| kind as u64));
            self.counters.log_is_size_limit.set(u64::from(self.store.is_size_limit()));
            self.counters.log_bytes.set(self.store.size_bytes());
            let spares = self.store.count_spares();
            let segment_bytes = self.store.segment_bytes();
            self.counters.spare_segments.set(spares);
            self.counters.segment_bytes.set(segment_bytes);
            if self.retry_at_ns.take().is_some() {
                tracing::info!("the log accepts entries again");
                self.counters.log_is_waiting.set(0);
                self.unsent_refusal = Some(LogEvent::Refusal(None));
            }
        }
        if self.store.is_syncing() {
            // Nothing wakes this agent when the sync ends, so it checks again soon.
            self.next_idle_ns = Some(now_ns + PREPARE_EVERY_NS);
        }
        self.send_catalog();
        work += self.send_reports();
        Ok(work)
    }

    fn plan_idle_work(&mut self, now_ns: u64, after_ns: u64) {
        // In a `memory` cluster, idle work delays no entry, so it need not wait for the end of the load.
        let keeps_plan = self.durability == Durability::Memory && after_ns == IDLE_AFTER_NS;
        self.next_idle_ns = self.next_idle_ns.filter(|_| keeps_plan).or(Some(now_ns + after_ns));
    }

    /// The disk is full, or the system refuses a file. The node stays readable, and the log writer retries.
    fn wait_for_disk(&mut self, error: &LogError, now_ns: u64) {
        let LogError::Disk(error) = error else { return };
        let kind = error.kind();
        self.counters.log_refusal.set(kind as u64);
        self.counters.log_is_size_limit.set(u64::from(error.is_size_limit()));
        self.counters.log_is_waiting.set(1);
        if self.retry_at_ns.is_none() {
            self.counters.disk_full.add(u64::from(kind == DiskErrorKind::Full));
            tracing::error!("{error}; the log accepts no entries until this is fixed, and retries");
            self.unsent_refusal = Some(LogEvent::Refusal(Some(kind)));
        }
        self.retry_at_ns = Some(now_ns + REFUSAL_RETRY_NS);
        // The store may have entries that are not written yet. If no further command comes, idle work must write them.
        self.next_idle_ns = Some(now_ns);
    }

    /// Takes commands for one write. Stops when the system refuses a file.
    fn take_commands(&mut self, now_ns: u64) -> Result<Taken, LogError> {
        let mut hard_state = None;
        let mut commands = 0;
        let mut bytes = 0;
        if let Some(held) = self.take_held(now_ns)? {
            bytes += self.carry_out(held, now_ns)?;
            commands += 1;
        }
        while commands < COMMANDS_LIMIT && bytes < BYTES_LIMIT && self.held.is_none() {
            // The hard state must be durable before later entries: a restart must know the term of every entry in the
            // log.
            if hard_state.is_some() && !matches!(self.peek_command(), Some(LogCommand::HardState { .. })) {
                break;
            }
            // Earlier entries must not wait until a new segment has started.
            if let Some(LogCommand::Append(next)) = self.peek_command()
                && self.store.has_staged()
                && self.store.needs_roll(next)
            {
                break;
            }
            let Some(command) = self.waiting.pop_front().or_else(|| self.rings.from_batcher.pop()) else {
                break;
            };
            commands += 1;
            match command {
                LogCommand::HardState { write_id, state } => {
                    hard_state = Some(HardStateWrite { write_id, state })
                }
                command => bytes += self.carry_out(command, now_ns)?,
            }
        }
        self.count_bytes(bytes, now_ns);
        Ok(Taken { commands, hard_state })
    }

    /// Takes the held command for a retry. If the batcher has lent the reserve, this first deletes the reserve's files. While the archive
    /// is the borrower, the command stays held, because it would take the freed space.
    fn take_held(&mut self, now_ns: u64) -> Result<Option<LogCommand>, LogError> {
        let Some(borrower) = self.held.as_ref().and_then(|_| self.control.borrower()) else {
            return Ok(self.held.take());
        };
        self.store.lend_reserve(borrower)?;
        if borrower == Borrower::Archive {
            self.retry_at_ns = Some(now_ns + REFUSAL_RETRY_NS);
            return Ok(None);
        }
        Ok(self.held.take())
    }

    fn peek_command(&self) -> Option<&LogCommand> {
        self.waiting.front().or_else(|| self.rings.from_batcher.peek())
    }

    /// The held command may wait for the files that a later checkpoint frees. So that checkpoint passes, if the log has its entries.
    fn take_waiting_checkpoint(&mut self, now_ns: u64) -> Result<(), LogError> {
        let space = WAITING_COMMANDS_MAX - self.waiting.len();
        self.waiting.extend(std::iter::from_fn(|| self.rings.from_batcher.pop()).take(space));
        let replaces_entries = |command: &LogCommand| {
            matches!(command, LogCommand::TruncateFrom { .. } | LogCommand::Install(_))
        };
        if self.held.as_ref().is_some_and(replaces_entries) {
            return Ok(());
        }
        let last = self.store.last().index;
        let can_pass = |command: &LogCommand| match command {
            LogCommand::Checkpoint { request, .. } => request.id.index <= last,
            _ => false,
        };
        let place = self.waiting.iter().take_while(|command| !replaces_entries(command)).position(can_pass);
        if let Some(checkpoint) = place.and_then(|place| self.waiting.remove(place)) {
            self.carry_out(checkpoint, now_ns)?;
        }
        Ok(())
    }

    /// Counts appended bytes, also in the store, which doesn't fill the next segment with zeros while the log grows fast.
    fn count_bytes(&mut self, bytes: usize, now_ns: u64) {
        self.written_bytes += bytes as u64;
        self.counters.bytes_written.set(self.written_bytes);
        self.store.note_growth(bytes as u64, self.are_writes_quick(), now_ns);
    }

    /// Passes a command to the store, and returns the appended bytes. Holds the command when the system refuses a file.
    fn carry_out(&mut self, command: LogCommand, now_ns: u64) -> Result<usize, LogError> {
        let (done, bytes) = match &command {
            LogCommand::Append(entry) => (self.store.append(entry.clone()), entry.len_bytes()),
            LogCommand::TruncateFrom { first_removed, generation } => {
                (self.truncate(*first_removed, *generation), 0)
            }
            LogCommand::Install(installation) => (self.install(installation), 0),
            LogCommand::FreeSpace => (self.store.free_disk_space(), 0),
            LogCommand::Purge(request) => (self.store.request_purge(*request), 0),
            LogCommand::Reserve(plan) => (self.store.plan_reserve(*plan), 0),
            LogCommand::NoteReplacedLog(replaced) => (self.store.note_replaced_log(replaced), 0),
            LogCommand::EndSegment => {
                self.store.end_segment();
                (Ok(()), 0)
            }
            LogCommand::LimitSegmentAge(limit_ns) => {
                self.store.limit_segment_age(*limit_ns);
                (Ok(()), 0)
            }
            LogCommand::Checkpoint { request, is_urgent } => {
                self.piece_bytes = self.store.piece_bytes(request.image.len());
                self.is_checkpoint_urgent = *is_urgent;
                self.has_reported_checkpoint_refusal = false;
                self.store.request_checkpoint((**request).clone());
                (Ok(()), 0)
            }
            LogCommand::HardState { .. } => unreachable!("hard state is written separately"),
        };
        match done {
            Ok(()) => Ok(bytes),
            Err(error) if error.is_retryable() => {
                self.wait_for_disk(&error, now_ns);
                self.held = Some(command);
                Ok(0)
            }
            Err(error) => Err(error),
        }
    }

    fn truncate(&mut self, first_removed: LogIndex, generation: u64) -> Result<(), LogError> {
        self.store.truncate_from(first_removed, generation)?;
        let kept = first_removed.prev();
        let Progress { written, flushed, .. } = self.reported;
        self.reported = Progress { generation, written: written.min(kept), flushed: flushed.min(kept) };
        Ok(())
    }

    fn install(&mut self, installation: &Installation) -> Result<(), LogError> {
        let Installation { order, base, generation } = installation;
        self.store.install_checkpoint(order, base, *generation)?;
        // The batcher must learn that the checkpoint is stable, also when no entry follows.
        let last = base.id.index;
        self.set_reported(Progress { generation: *generation, written: last, flushed: last });
        // The segment starts of the old log are obsolete. An unfinished checkpoint is dropped, so the batcher must not wait for it.
        self.event_backlog.retain(|event| !matches!(event, LogEvent::SegmentStarted(_)));
        self.event_backlog.push(LogEvent::CheckpointWritten);
        Ok(())
    }

    /// Makes the taken entries stable, as the cluster's durability requires, and reports it.
    fn write(&mut self) -> Result<(), LogError> {
        let begun_ns = self.clock.now_ns();
        self.store.set_commit_hint(LogIndex(self.rings.commit_tail.commit_hint()));
        self.make_stable()?;
        let is_slow = self.clock.now_ns().saturating_sub(begun_ns) >= SLOW_WRITE_NS;
        self.slow_writes = (self.slow_writes << 1) | u32::from(is_slow);
        Ok(())
    }

    /// In a `memory` cluster, starts writing the page cache to the disk. Otherwise the next sync would write a whole segment at once.
    fn begin_writeback(&mut self) -> Result<(), LogError> {
        let is_needed = self.durability == Durability::Memory && !self.store.is_syncing();
        if is_needed { self.store.begin_writeback() } else { Ok(()) }
    }

    /// Does a small step of sealing, checkpointing, preparing or purging. This follows a write, because a log under load is never idle.
    fn do_background_work(&mut self) -> Result<(), LogError> {
        // A checkpoint comes before the preparation of the next segment, because it frees files for that segment. Deleting files must not
        // wait for the checkpoint: under load there may always be another step.
        let stepped = !self.store.is_syncing() && (self.store.seal_step()? || self.checkpoint_step()?);
        self.begin_writeback()?;
        self.store.shrink_cache();
        if self.store.has_removed_files() {
            self.store.release_removed_files()?;
        }
        if !stepped && self.store.is_preparation_due() {
            self.store.prepare_slice()?;
        } else if !stepped {
            self.store.purge_step()?;
        }
        Ok(())
    }

    fn make_stable(&mut self) -> Result<(), LogError> {
        let (written, flushed) = match self.durability {
            Durability::Disk => {
                let flushed = self.flush()?;
                (flushed, flushed)
            }
            Durability::Memory => {
                let written = self.store.write_staged()?.last;
                (written, self.store.flushed_index())
            }
        };
        let progress = Progress { generation: self.store.generation(), written, flushed };
        if progress != self.reported || self.unsent_progress.is_some() {
            self.report(progress);
        }
        Ok(())
    }

    /// Updates `sync_progress_ns`. Returns whether commands must wait, because a sync has made no progress for `SYNC_LIMIT_NS`.
    fn waits_for_sync(&mut self, now_ns: u64) -> bool {
        let steps = self.store.disk_progress().finished_steps();
        if !self.store.is_syncing() || steps != self.finished_steps {
            self.finished_steps = steps;
            self.sync_progress_ns = now_ns;
        }
        self.is_sync_late(now_ns)
    }

    const fn is_sync_late(&self, now_ns: u64) -> bool {
        self.store.is_syncing() && now_ns.saturating_sub(self.sync_progress_ns) >= SYNC_LIMIT_NS
    }

    /// Continues a requested checkpoint. Returns whether it has done a step.
    fn checkpoint_step(&mut self) -> Result<bool, LogError> {
        if !self.store.has_checkpoint_work() {
            return Ok(false);
        }
        let now_ns = self.clock.now_ns();
        if !self.store.is_writing_image() {
            self.checkpoint_pace.rest();
        }
        // While a command is held, no entry can be written, so writing the whole checkpoint delays no entry.
        let pieces_max = match (&self.held, self.is_checkpoint_urgent) {
            (Some(_), _) => usize::MAX,
            (None, true) => URGENT_PIECES_MAX,
            (None, false) if !self.checkpoint_pace.is_due(self.written_bytes, now_ns) => return Ok(false),
            (None, false) => 1,
        };
        // This loop writes only pieces. The step after the loop can finish the checkpoint, and then returns true.
        for _ in 1..pieces_max {
            if !self.store.is_writing_image() {
                break;
            }
            self.store.checkpoint_step()?;
        }
        self.checkpoint_pace.finish_step(self.piece_bytes as u64, now_ns + PIECE_PAUSE_NS);
        if self.store.checkpoint_step()? {
            self.counters.checkpoints.increment();
            // This is also reported when only the second copy of a checkpoint was written, which does no harm.
            self.event_backlog.push(LogEvent::CheckpointWritten);
        } else if self.store.lacks_space_for_checkpoint() && !self.has_reported_checkpoint_refusal {
            self.has_reported_checkpoint_refusal = true;
            self.event_backlog.push(LogEvent::CheckpointRefused);
        }
        Ok(true)
    }

    /// Flushes all taken entries. Returns the last index to report as flushed.
    fn flush(&mut self) -> Result<LogIndex, LogError> {
        if self.store.has_unflushed() {
            let begun_ns = self.clock.now_ns();
            self.store.flush()?;
            self.count_flush(self.clock.now_ns().saturating_sub(begun_ns));
        }
        Ok(self.store.flushed_index())
    }

    fn count_flush(&self, flush_ns: u64) {
        self.flush_times.record_ns(flush_ns);
        self.counters.flush_us.add(flush_ns / 1_000);
        self.counters.flushes.increment();
    }

    /// Without entries to write: flushes the watermark, prepares the next segment and deletes files. In a `memory` cluster
    /// it also flushes the entries.
    fn idle(&mut self, now_ns: u64) -> Result<usize, LogError> {
        if self.store.is_syncing() {
            return Ok(0);
        }
        self.store.set_commit_hint(LogIndex(self.rings.commit_tail.commit_hint()));
        self.make_stable()?;
        if self.store.has_unflushed() && now_ns >= self.next_flush_ns {
            self.next_flush_ns = now_ns + MEMORY_FLUSH_EVERY_NS;
            self.store.begin_flush()?;
        }
        self.store.request_checkpoint_copy();
        let stepped = !self.store.is_syncing() && self.checkpoint_step()?;
        let idle = self.store.idle(now_ns)?;
        self.store.purge_step()?;

        // Readers release a segment within moments, but do not notify this agent.
        let checkpoints = self.store.has_checkpoint_work() || self.store.needs_checkpoint_copy();
        let again = idle.preparing || checkpoints || idle.waiting_for_readers || self.store.has_purge_work();
        let pause_ns = if self.store.is_writing_image() { PIECE_PAUSE_NS } else { PREPARE_EVERY_NS };
        self.next_idle_ns = if again { Some(now_ns + pause_ns) } else { idle.deadline_ns };
        if self.store.has_unflushed() {
            self.next_idle_ns =
                Some(self.next_idle_ns.map_or(self.next_flush_ns, |at| at.min(self.next_flush_ns)));
        }
        Ok(usize::from(idle.watermark_flushed) + usize::from(stepped) + idle.unlinked)
    }

    fn report(&mut self, progress: Progress) {
        self.set_reported(progress);
        // The reader first: the batcher may request the written entries from it at once.
        self.send_catalog();
        self.send_reports();
    }

    const fn set_reported(&mut self, progress: Progress) {
        let Progress { generation, written, flushed } = progress;
        self.reported = progress;
        self.unsent_progress = Some(LogEvent::Progress { generation, written, flushed });
    }

    fn send_reports(&mut self) -> usize {
        self.store
            .take_segment_starts()
            .for_each(|start| self.event_backlog.push(LogEvent::SegmentStarted(start)));
        if self.reserve_refusal != self.store.reserve_refusal() {
            self.reserve_refusal = self.store.reserve_refusal();
            self.event_backlog.push(LogEvent::ReserveRefusal(self.reserve_refusal));
        }
        let mut work = self.event_backlog.flush(&mut self.rings.to_batcher);
        for report in [&mut self.unsent_refusal, &mut self.unsent_hard_state] {
            if let Some(event) = report.take() {
                *report = self.rings.to_batcher.push(event).err();
                work += usize::from(report.is_none());
            }
        }
        // Progress waits until the reader has all segments, because the batcher may request the written entries at once.
        if self.catalog_backlog.is_empty()
            && let Some(event) = self.unsent_progress.take()
        {
            let tail = &self.rings.commit_tail;
            let sent = self.rings.to_batcher.push_and_wake_if(event, || tail.is_disk_awaited());
            self.unsent_progress = sent.err();
            work += usize::from(self.unsent_progress.is_none());
        }
        work
    }

    fn send_catalog(&mut self) {
        self.store.catalog_changes().for_each(|change| self.catalog_backlog.push(change));
        self.catalog_backlog.flush(&mut self.rings.to_reader);
    }
}
