//! The part of a consumer that calls and its thread share: it opens and leaves partitions, and decides when positions are stored.
//!
//! A round trip for each event would be slow. So positions are stored without waiting: with outputs, after a time, or after a number of
//! events. A call waits only if a crash would repeat too many events, too many outputs wait, or the engine is *draining*. It drains
//! (waits for all answers) after an opening, when others may have changed the positions, and when an attempt must be stored first.
//!
//! The files of this folder all change the one [`Engine`], under the lock of `background.rs`.
//!
//! A set of partitions is a `u64` with one bit for each partition. A *mark* is a count of attempts that is stored in advance, so that the
//! next program notices a crash (`../retry_policy.rs`). The `store…` methods queue requests that change the positions in the cluster, and a
//! *turn* sends requests and receives answers. `end_deleted` also deletes names in the cluster.

mod attempt;
mod next_event;
mod opening;

use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::sync::{Arc, Weak};
use std::time::Duration;

use self::attempt::Held;
pub(super) use self::attempt::Size;
use super::leader_queue::{Deadline, LeaderQueue};
use super::outputs::Outputs;
use super::partitions::{CrashWindow, Partitions, Progress, State};
use super::pending::{PendingPosition, describe_early_end};
use super::readers::Readers;
use super::reports::Reports;
use super::retry_policy::{Attempts, CrashCounting, Search};
use super::worker::{ChangeCounts, Worker};
use crate::base::clock::NS_PER_S;
use crate::base::ids::Offset;
use crate::client::admin::{Admin, Pending};
use crate::client::cluster::Cluster;
use crate::client::consumer::standby::Standby;
use crate::client::error::Error;
use crate::client::error::warn::warn;
use crate::client::table::State as Rows;
use crate::entry::partitions_in;
use crate::protocol::client::ConsumerOpened;

/// Without outputs, positions are stored after this time.
const STORE_INTERVAL_NS: u64 = NS_PER_S;
/// The longer interval for a shared consumer that has had no event for this long: each partition needs a request.
const QUIET_INTERVAL_NS: u64 = 5 * NS_PER_S;
/// Positions are also stored after this number of events, so that a caller rarely waits for it.
const STORE_EVENTS: usize = 500;
/// Most events that are repeated after a crash.
const REPEATED_EVENTS_MAX: usize = 1000;
/// Crashes are counted for this long after an opening. An event that has killed the last program is expected to come within this time.
const COUNTED_NS: u64 = 60 * NS_PER_S;
/// After this long without a turn, the leader may have seen 3 s of silence, because the last heartbeat can be a second older.
const SLOW_EVENT_NS: u64 = 2 * NS_PER_S;
/// How long a program that has ended tries to delete a name.
const DELETE_LIMIT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Active,
    /// The program waits for the descriptor.
    Armed,
    /// The program has given up its partitions, and asks for none.
    Released,
}

/// Decides the result of `Outputs::is_takeover`, which shows the program when to reload its state.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Takeover {
    None,
    /// A partition was opened since the last attempt began.
    Opened,
    /// A partition was opened before the last attempt began, and no attempt has succeeded since.
    Begun,
}

/// An unanswered question to the leader: which missing events may the consumer skip? Calls with a timeout of zero keep it here.
struct PassingQuestion {
    admin: Admin,
    pending: Pending,
    deadline: Deadline,
}

pub(super) struct Engine {
    leader: LeaderQueue,
    partitions: Partitions,
    /// The events that the program has now, or that are collected for its next batch.
    held: Held,
    /// The table that this consumer alone writes.
    state: Option<Arc<Rows>>,
    /// Where partitions without a position begin. `None`: the cluster has stored a position for each one.
    start: Option<Offset>,
    /// What the program has asked for last. `None`: it uses `next`, which counts no attempts.
    size: Option<Size>,
    /// The limit of attempts, and whether there is an outage. Each partition has its own count.
    policy: Attempts,
    /// Makes batches smaller after a failure, to find the bad event.
    search: Search,
    /// The number of events that are done since a partition was last opened.
    done_since_opening: usize,
    /// A partition was opened since the readers were last arranged. It may have been reset, so it may pass other events.
    has_new_partition: bool,
    passing_question: Option<Box<PassingQuestion>>,
    /// No event starts before all requests are answered.
    is_draining: bool,
    mode: Mode,
    /// A call has returned the error that has ended this consumer.
    has_reported_end: bool,
    takeover: Takeover,
    /// The start of the current interval between two stores of the positions.
    stored_ns: u64,
    /// When the program last got an event.
    event_ns: u64,
    /// The value of [`Worker::changes`] when the positions were last confirmed.
    changes: ChangeCounts,
    reports: Reports,
    /// The flag for the warning at the end of the process.
    pending_position: Arc<PendingPosition>,
    /// Set if the program began as a standby. The engine notifies it of the takeover.
    standby: Weak<Standby>,
}

impl Engine {
    pub fn new(leader: LeaderQueue, start: Option<Offset>, state: Option<Arc<Rows>>) -> Self {
        Self {
            partitions: Partitions::new(leader.requests().advances().len()),
            pending_position: PendingPosition::new(leader.requests().worker().name()),
            leader,
            held: Held::default(),
            state,
            start,
            size: None,
            policy: Attempts::default(),
            search: Search::default(),
            done_since_opening: 0,
            has_new_partition: false,
            passing_question: None,
            is_draining: false,
            mode: Mode::Active,
            has_reported_end: false,
            takeover: Takeover::None,
            stored_ns: 0,
            event_ns: 0,
            changes: ChangeCounts::default(),
            reports: Reports::default(),
            standby: Weak::new(),
        }
    }

    fn check_invariants(&self) {
        let partitions = &self.partitions;
        let requests = self.leader.requests();
        partitions.check_invariants();
        requests.check_invariants();
        let unused = partitions.all_in(State::Open) & !partitions.running();
        assert_eq!(
            unused & !self.worker().lease().assigned(),
            0,
            "an unassigned partition is left after its event"
        );
        assert_eq!(partitions.held() & !self.worker().held(), 0, "the leader learns what this program holds");
        assert_eq!(partitions.all_in(State::Opening), requests.opening());
    }

    const fn worker(&self) -> &Worker {
        self.leader.requests().worker()
    }

    const fn worker_mut(&mut self) -> &mut Worker {
        self.leader.requests_mut().worker_mut()
    }

    pub const fn cluster(&self) -> &Cluster {
        self.leader.cluster()
    }

    /// The offset of the next event that this program reads. `None`: it has no partitions.
    pub fn next_read(&self) -> Option<Offset> {
        self.partitions.next_read()
    }

    pub const fn limit_attempts(&mut self, max: u32) {
        self.policy.set_max(max);
    }

    #[cfg(feature = "internals")]
    pub fn limit_state(&self, bytes: usize) {
        self.state.iter().for_each(|state| state.limit(bytes));
    }

    #[cfg(test)]
    pub fn end_counting(&mut self) {
        self.partitions.end_counting();
    }

    /// Runs a call of the program. If the cluster retries forever, a temporary error doesn't end it before its timeout.
    pub fn call<T>(
        &mut self,
        timeout: Duration,
        mut work: impl FnMut(&mut Self, Deadline) -> Result<Option<T>, Error>,
    ) -> Result<Option<T>, Error> {
        let deadline = self.leader.deadline_after(timeout);
        loop {
            match work(self, deadline) {
                Err(error) => self.tolerate(error)?,
                done => return done,
            }
            if self.leader.until(deadline).is_zero() {
                return Ok(None);
            }
        }
    }

    /// Returns the error, unless it is temporary and the cluster retries forever. Then it only logs a warning.
    fn tolerate(&mut self, error: Error) -> Result<(), Error> {
        self.has_reported_end |= !error.is_temporary() && self.leader.check().is_err();
        self.cluster().tolerate("consumer", self.worker().name(), error)
    }

    /// The program makes a call, so it doesn't wait for the descriptor any more.
    pub fn disarm(&mut self) {
        if self.mode == Mode::Armed {
            self.mode = Mode::Active;
        }
    }

    /// The work of the thread. If an error has ended the consumer, the next call returns it.
    pub fn turn_in_background(&mut self) {
        if self.mode == Mode::Active
            && let Err(error) = self.update()
        {
            tracing::debug!("consumer '{}': {error}", self.worker().name());
        }
    }

    /// Whether outputs wait for space in shared memory.
    pub fn has_full_ring(&self) -> bool {
        self.leader.links().has_full_ring()
    }

    /// Whether its outputs can go through shared memory.
    pub fn has_rings(&self) -> bool {
        self.leader.links().has_rings()
    }

    /// For the thread: fills the ring again. Returns the descriptor that shows new space.
    pub fn refill_ring(&mut self) -> Result<RawFd, Error> {
        self.leader.turn(Duration::ZERO)?;
        Ok(self.leader.links().as_fd().as_raw_fd())
    }

    /// The thread may have taken what the program's event loop waits for.
    pub fn wake_event_loop(&mut self) -> Result<(), Error> {
        if self.mode == Mode::Armed { self.leader.make_readable() } else { Ok(()) }
    }

    /// Whether the program has had its event for so long that it needs a thread.
    pub fn has_slow_event(&self) -> bool {
        self.has_given() && self.leader.now_ns() >= self.leader.last_turn_ns() + SLOW_EVENT_NS
    }

    /// Receives answers and stores positions, if that is due. Doesn't wait.
    fn update(&mut self) -> Result<(), Error> {
        self.leader.turn_if_due()?;
        self.follow()?;
        self.store_if_due()
    }

    /// Opens and leaves partitions, as the leader's answers say.
    fn follow(&mut self) -> Result<(), Error> {
        while self.has_partition_changes() {
            self.take_answers()?;
            self.leader.requests_mut().cancel_unwanted_opens();
            let assigned = self.worker().lease().assigned();
            let requests = self.leader.requests();
            // A partition closes if its opening was cancelled, or if it was leaving and has no unanswered request left.
            self.partitions.change(!requests.opening(), State::Opening, State::Closed);
            self.partitions.change(!requests.storing(), State::Leaving, State::Closed);

            // The next worker continues at the stored position, so a partition stays held until that request is answered.
            let unassigned = self.partitions.all_in(State::Open) & !assigned & !self.partitions.running();
            partitions_in(unassigned).for_each(|it| self.store(it, self.partitions.attempts(it)));
            self.partitions.change(unassigned, State::Open, State::Leaving);

            let new = assigned & !self.partitions.held();
            self.partitions.change(new, State::Closed, State::Opening);
            self.leader.open(new);
            let held = self.partitions.held();
            self.worker_mut().set_held(held);
            self.leader.turn(Duration::ZERO)?;
        }
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
        self.reports.on_standby(self.leader.requests().worker());
        self.note_pending_position();
        Ok(())
    }

    /// Whether [`follow`](Self::follow) has something to do.
    fn has_partition_changes(&self) -> bool {
        let partitions = &self.partitions;
        let requests = self.leader.requests();
        let worker = self.worker();
        let assigned = worker.lease().assigned();
        let held = partitions.held();
        let is_answered = requests.has_lost()
            || partitions.all_in(State::Opening) != requests.opening()
            || partitions.all_in(State::Leaving) & !requests.storing() != 0;
        let unwanted =
            partitions.all_in(State::Open) & !partitions.running() & !assigned | requests.unwanted_opens();
        let unopened = assigned & !held;
        is_answered || unwanted | unopened != 0 || worker.held() != held || worker.changes() != self.changes
    }

    fn close_lost_partitions(&mut self) {
        let lost = self.leader.requests_mut().take_lost();
        if lost & (self.partitions.all_in(State::Open) | self.partitions.all_in(State::Leaving)) != 0 {
            warn(format_args!(
                "another program has continued consumer '{}' while this one was frozen or cut off; both may have handled its last \
                 events",
                self.worker().name()
            ));
        }
        self.partitions.change(lost, State::Open, State::Closed);
    }

    fn take_answers(&mut self) -> Result<(), Error> {
        self.close_lost_partitions();
        let changes = self.worker().changes();
        if self.changes != changes {
            self.changes = changes;
            self.confirm_positions();
        }
        let opened = self.leader.requests_mut().take_opened();
        // Position zero means that none is stored. All partitions had a position at the start, so the consumer was deleted since.
        if self.start.is_none() && opened.iter().any(|(_, opened)| opened.position == Offset::ZERO) {
            return Err(self.end_deleted(opened));
        }
        opened.iter().for_each(|(partition, opened)| self.on_opened(*partition, opened));
        Ok(())
    }

    /// The consumer was deleted while this program waited for it. Opening has created its names again, so they are deleted once more.
    fn end_deleted(&mut self, mut opened: Vec<(usize, ConsumerOpened)>) -> Error {
        self.leader.finish();
        opened.append(&mut self.leader.requests_mut().take_opened());
        let created = opened.iter().filter(|(_, opened)| opened.position == Offset::ZERO);
        let mut names = created.map(|(partition, _)| self.leader.requests().name_of(*partition));
        let cluster = self.leader.cluster().clone().with_timeout(DELETE_LIMIT);
        // If this fails, names without a position remain. They hold up nothing.
        let _ = Admin::new(&cluster).and_then(|mut admin| {
            names.try_for_each(|name| match admin.position_of(&name)? {
                // Another program has created the consumer again.
                Some(_) => Ok(()),
                None => admin.delete_consumer(&name).map(drop),
            })
        });
        self.leader.end(Error::UnknownConsumer { name: self.worker().name().to_owned(), is_deleted: true })
    }

    fn on_opened(&mut self, partition: usize, opened: &ConsumerOpened) {
        let position = self.start.filter(|_| opened.position == Offset::ZERO).unwrap_or(opened.position);
        self.reports.on_takeover(self.leader.requests().worker().name(), position);
        // An event after the log's current end can't have killed an earlier program.
        let last_offset = self.worker().last_offset();
        let crash_window = CrashWindow { until_ns: self.leader.now_ns() + COUNTED_NS, last_offset };
        self.partitions.open(partition, opened, position, crash_window);

        // The program may reload its state from its own outputs, so the next event waits until all requests are answered.
        self.takeover = Takeover::Opened;
        self.is_draining = true;
        self.done_since_opening = 0;
        self.stored_ns = self.leader.now_ns();
        self.has_new_partition = true;
        self.worker_mut().note_opened(position);
        if let Some(standby) = self.standby.upgrade() {
            standby.note_takeover();
        }
        // A new partition stores its start at once. Otherwise a restart could begin elsewhere.
        self.store_each(1 << partition);
    }

    /// Stores the positions again, and holds back the next event until the answers. The leader refuses a partition that was reopened or
    /// reset.
    fn confirm_positions(&mut self) {
        for partition in partitions_in(self.partitions.all_in(State::Open)) {
            self.request(partition, self.marked_attempts(partition), None);
            self.is_draining = true;
        }
    }

    /// This many events can be done without an answer, before the next one is returned.
    const fn unstored_max(&self) -> usize {
        if self.is_draining {
            0
        } else {
            (REPEATED_EVENTS_MAX - 1).saturating_sub(self.partitions.returned())
        }
    }

    /// Whether the next event must wait for answers.
    fn needs_answers(&self) -> bool {
        !self.leader.has_stored(self.unstored_max())
    }

    /// Waits for those answers. False: the time is over, or a waker has ended the wait.
    fn wait_for_needed_answers(&mut self, deadline: Deadline) -> Result<bool, Error> {
        if !self.leader.wait_unless_woken(self.unstored_max(), deadline)? {
            return Ok(false);
        }
        self.is_draining = false;
        self.follow().map(|()| true)
    }

    /// The time until positions must be stored, if they have changed.
    fn until_due(&self) -> Duration {
        if self.partitions.moved() & !self.leader.requests().storing() == 0 {
            return Duration::MAX;
        }
        Duration::from_nanos(self.due_ns().saturating_sub(self.leader.now_ns()))
    }

    const fn due_ns(&self) -> u64 {
        let is_quiet = self.worker().is_shared() && self.stored_ns > self.event_ns + QUIET_INTERVAL_NS;
        self.stored_ns + if is_quiet { QUIET_INTERVAL_NS } else { STORE_INTERVAL_NS }
    }

    fn store_if_due(&mut self) -> Result<(), Error> {
        let due = match () {
            () if self.partitions.returned() >= STORE_EVENTS => self.partitions.moved(),
            () if self.leader.now_ns() >= self.due_ns() => {
                self.partitions.moved() & !self.leader.requests().storing()
            }
            () => 0,
        };
        if due == 0 {
            return Ok(());
        }
        self.store_each(due);
        self.stored_ns = self.leader.now_ns();
        self.leader.send_soon(due)
    }

    fn store_each(&mut self, set: u64) {
        for partition in partitions_in(set) {
            self.forget_erased_attempts(partition, self.partitions.position(partition));
            self.partitions.forget_old_attempts(partition);
            self.store(partition, self.marked_attempts(partition));
        }
    }

    /// The attempts to store while the program works.
    fn marked_attempts(&self, partition: usize) -> u32 {
        match self.crash_counting(partition, self.partitions.position(partition)) {
            CrashCounting::Mark(mark) => self.partitions.attempts(partition).max(mark),
            CrashCounting::None | CrashCounting::OneByOne => self.partitions.attempts(partition),
        }
    }

    /// Adds a request for the position, unless that was requested already.
    fn store(&mut self, partition: usize, attempts: u32) {
        let progress = Progress { position: self.partitions.position(partition), attempts };
        if self.partitions.requested(partition) != progress {
            self.request(partition, attempts, None);
        }
    }

    /// Queues a request for the partition's position, with these attempts and outputs.
    fn request(&mut self, partition: usize, attempts: u32, outputs: Option<Outputs>) {
        let done = self.partitions.note_request(partition, attempts);
        if !self.worker().is_shared() {
            self.stored_ns = self.leader.last_turn_ns();
        }
        self.leader.add(partition, self.partitions.requested(partition), done, outputs);
    }

    /// Requests all positions without marks, because the program may end now. `extra` is added to the count of a running attempt.
    fn store_all(&mut self, extra: u32) {
        for partition in partitions_in(self.partitions.all_in(State::Open)) {
            self.forget_erased_attempts(partition, self.partitions.position(partition));
            let has_attempt = self.held.is_attempt() && self.partitions.running() & 1 << partition != 0;
            let attempts = match self.partitions.failure(partition) {
                _ if has_attempt => self.marked_attempts(partition).saturating_add(extra),
                // A waker has ended the pause after the failure, so the shutdown may have caused the failure, and it doesn't count.
                Some(failure) if self.leader.was_woken() => failure.before,
                _ => self.partitions.forget_old_attempts(partition),
            };
            self.store(partition, attempts);
        }
    }

    /// Requests all positions, and waits a little for the answers. If this fails, events are repeated.
    fn store_last(&mut self, extra: u32) {
        if self.leader.check().is_ok() && self.follow().is_ok() {
            self.store_all(extra);
            self.leader.finish();
            self.close_lost_partitions();
        }
    }

    /// Call this at the end of each call, and while a call waits: another thread can end the process.
    pub fn note_pending_position(&self) {
        let load = self.leader.requests().load();
        let has_requests = self.partitions.returned() + load.done() + load.bytes() > 0;
        self.pending_position.set(has_requests || self.leader.has_refused_outputs());
    }

    /// Call this before the unanswered requests are dropped.
    fn warn_of_unstored_work(&mut self) {
        let has_refused_outputs = self.leader.take_refused_outputs();
        let name = self.worker().name();
        let load = self.leader.requests().load();
        match self.leader.check() {
            Ok(()) if load.done() > 0 => {
                warn(format_args!("{}; call `flush` before", describe_early_end(name)))
            }
            Err(error) if load.bytes() > 0 => {
                warn(format_args!(
                    "consumer '{name}' has ended, and its last outputs were not acknowledged: {error}"
                ));
            }
            Err(error) if load.done() > 0 && !self.has_reported_end => {
                warn(format_args!(
                    "consumer '{name}' has ended, so its last position may not be stored: {error}"
                ));
            }
            // Refused outputs are dropped, so no request shows them. A call may have returned the error, but the program can still have
            // missed it: in Python, the exception of a signal handler replaces it.
            Err(error) if has_refused_outputs => {
                warn(format_args!("consumer '{name}' has ended, and its last events come again: {error}"));
            }
            _ => {}
        }
    }

    pub fn flush(&mut self) -> Result<(), Error> {
        // Each offset is below `u64::MAX`, so all events that `next` has returned are done.
        self.finish_returned(u64::MAX);
        loop {
            let stored = self.leader.check().and_then(|()| self.follow()).and_then(|()| {
                self.store_all(0);
                self.leader.wait_until_stored()
            });
            self.close_lost_partitions();
            match stored {
                // After a waker, the program wants to end.
                Err(error) if !self.leader.has_seen_waker() => self.tolerate(error)?,
                stored => return stored,
            }
        }
    }

    /// Stores the last positions when the consumer is dropped. A panic must count as a failed attempt. Long after the opening, the leader
    /// subtracts one attempt, so this adds one.
    pub fn close(&mut self, is_panic: bool) {
        // Offset zero is before all events, so only the time since the opening decides.
        let is_early = |it| self.partitions.inherited(it, Offset::ZERO, self.leader.now_ns()).is_some();
        let is_late = !partitions_in(self.partitions.running()).any(is_early);
        self.store_last(u32::from(is_panic && is_late));
        self.warn_of_unstored_work();
    }

    /// Leaves the partitions to other programs, as if this one had ended.
    pub fn release(&mut self, readers: &mut Readers) -> Result<(), Error> {
        self.give_back()?;
        self.put_back();
        self.store_last(0);
        self.warn_of_unstored_work();
        self.leader.leave();
        self.partitions = Partitions::new(self.leader.requests().advances().len());
        self.changes = self.worker().changes();
        self.mode = Mode::Released;
        readers.pause(&mut self.partitions);
        self.arrange(readers);
        self.leader.check()
    }

    /// Ends this consumer as if another program had replaced it.
    pub fn fence(&mut self, readers: &mut Readers) -> Error {
        let name = self.worker().name().to_owned();
        let epoch = self.leader.requests().advances()[0].epoch().0;
        self.release(readers).err().unwrap_or_else(|| self.leader.end(Error::ConsumerFenced { name, epoch }))
    }
}
