//! The decisions of a consumer: it opens and leaves partitions, counts attempts, and decides when positions are stored.
//!
//! The engine is a state machine without sockets or a clock. `../driver/` gives it the time and the events, sends its requests, and waits.
//!
//! A round trip for each event would be slow. So positions are stored without waiting: with outputs, after a time, or after a number of
//! events. A call waits only if a crash would repeat too many events, too many outputs wait, or the engine is *draining*. It drains
//! (needs all answers) after an opening, when others may have changed the positions, and after it has announced an event.
//!
//! A set of partitions is a `u64` with one bit for each partition. The `store…` methods only add requests.

mod attempt;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use self::attempt::Held;
pub(super) use self::attempt::{Admission, Cause, Size, Verdict};
use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::Offset;
use tercet_core::entry::partitions_in;
use tercet_core::protocol::client::{ConsumerOpened, Suspects};

use super::outputs::Outputs;
use super::partitions::{Partitions, Progress, State};
use super::reports::Reports;
use super::requests::ConsumerRequests;
use super::retry_policy::{Policy, Search};
use super::worker::{ChangeCounts, Worker};
use crate::error::warn::warn;
use crate::requests::queue::Requests;
use crate::table::State as Rows;

/// Without outputs, positions are stored after this time.
const STORE_INTERVAL_NS: u64 = NS_PER_S;
/// The longer interval for a shared consumer that has had no event for this long: each partition needs a request.
const QUIET_INTERVAL_NS: u64 = 5 * NS_PER_S;
/// Positions are also stored after this number of events, so that a caller rarely waits for it.
const STORE_EVENTS: usize = 500;
/// Most events that are repeated after a crash.
const REPEATED_EVENTS_MAX: usize = 1000;
/// Most bytes of unanswered outputs, before those of one more event.
const BYTES_MAX: usize = 8 << 20;

/// Until when a call or a batch may wait, in the driver's time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Deadline(pub u64);

/// Decides the result of `Outputs::is_takeover`, which shows the program when to reload its state.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Takeover {
    None,
    /// A partition was opened since the last attempt began.
    Opened,
    /// A partition was opened before the last attempt began, and no attempt has succeeded since.
    Begun,
}

/// The result of a step of [`Engine::follow`].
pub(super) enum Followed {
    Unchanged,
    /// Requests may have been added.
    Changed {
        has_opened: bool,
    },
    /// The consumer was deleted while this program waited for it. Opening has created the names of these partitions again.
    Deleted(Vec<(usize, ConsumerOpened)>),
}

pub(super) struct Engine {
    pub requests: ConsumerRequests,
    pub partitions: Partitions,
    pub policy: Policy,
    /// The table that this consumer alone writes.
    pub state: Option<Arc<Rows>>,
    /// Where partitions without a position begin. `None`: the cluster has stored a position for each one.
    pub start: Option<Offset>,
    /// When the driver has last sent and received. It saves reading the clock, because a busy caller does that each millisecond.
    pub turn_ns: u64,
    /// The events that the program has now, or that are collected for its next batch.
    held: Held,
    /// What the program has asked for last. `None`: it uses `next`, which counts no attempts.
    size: Option<Size>,
    /// Makes batches smaller after a failure, to find the bad event.
    search: Search,
    /// The number of events that are done since a partition was last opened.
    done_since_opening: usize,
    /// No event starts before all requests are answered.
    is_draining: bool,
    /// The last event was announced.
    has_announced: bool,
    takeover: Takeover,
    /// The start of the current interval between two stores of the positions.
    stored_ns: u64,
    /// When the program last got an event.
    event_ns: u64,
    /// The value of [`Worker::changes`] when the positions were last confirmed.
    changes: ChangeCounts,
    reports: Reports,
}

impl Engine {
    pub fn new(worker: Worker, start: Option<Offset>, state: Option<Arc<Rows>>) -> Self {
        let requests = ConsumerRequests::new(worker);
        Self {
            partitions: Partitions::new(requests.advances().len()),
            requests,
            policy: Policy::default(),
            state,
            start,
            turn_ns: 0,
            held: Held::default(),
            size: None,
            search: Search::default(),
            done_since_opening: 0,
            is_draining: false,
            has_announced: false,
            takeover: Takeover::None,
            stored_ns: 0,
            event_ns: 0,
            changes: ChangeCounts::default(),
            reports: Reports::default(),
        }
    }

    /// Drops all requests and partitions. The program continues as another worker.
    pub fn restart(&mut self, worker: Worker) {
        *self = Self {
            policy: self.policy,
            held: self.held.successor(),
            ..Self::new(worker, self.start, self.state.take())
        };
    }

    fn check_invariants(&self) {
        let partitions = &self.partitions;
        let requests = &self.requests;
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

    pub const fn worker(&self) -> &Worker {
        self.requests.worker()
    }

    pub const fn open_partitions(&self) -> u64 {
        self.partitions.all_in(State::Open)
    }

    /// Opens and leaves partitions, as the leader's answers say. Repeat it until nothing changes.
    pub fn follow(&mut self) -> Followed {
        if !self.has_partition_changes() {
            if cfg!(debug_assertions) {
                self.check_invariants();
            }
            self.reports.on_standby(self.requests.worker());
            return Followed::Unchanged;
        }
        self.close_lost_partitions();
        let changes = self.worker().changes();
        if self.changes != changes {
            self.changes = changes;
            self.confirm_positions();
        }
        let opened = self.requests.take_opened();
        // Position zero means that none is stored. All partitions had a position at the start, so the consumer was deleted since.
        if self.start.is_none() && opened.iter().any(|(_, opened)| opened.position == Offset::ZERO) {
            return Followed::Deleted(opened);
        }
        opened.iter().for_each(|(partition, opened)| self.on_opened(*partition, opened));
        self.follow_assignment();
        Followed::Changed { has_opened: !opened.is_empty() }
    }

    fn follow_assignment(&mut self) {
        self.requests.cancel_unwanted_opens();
        let assigned = self.worker().lease().assigned();
        // A partition closes if its opening was cancelled, or if it was leaving and has no unanswered request left.
        self.partitions.change(!self.requests.opening(), State::Opening, State::Closed);
        self.partitions.change(!self.requests.storing(), State::Leaving, State::Closed);

        // The next worker continues at the stored position, so a partition stays held until that request is answered.
        let unassigned = self.open_partitions() & !assigned & !self.partitions.running();
        self.store_each(unassigned);
        self.partitions.change(unassigned, State::Open, State::Leaving);

        let new = assigned & !self.partitions.held();
        self.partitions.change(new, State::Closed, State::Opening);
        self.requests.open(new);
        self.requests.worker_mut().set_held(self.partitions.held());
    }

    /// Whether [`follow`](Self::follow) has something to do.
    pub fn has_partition_changes(&self) -> bool {
        let partitions = &self.partitions;
        let requests = &self.requests;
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

    pub fn close_lost_partitions(&mut self) {
        let lost = self.requests.take_lost();
        if lost & (self.partitions.all_in(State::Open) | self.partitions.all_in(State::Leaving)) != 0 {
            warn(format_args!(
                "another program has continued consumer '{}' while this one was frozen or cut off, or its state was \
                 corrected; its last events may be handled twice",
                self.worker().name()
            ));
        }
        self.partitions.change(lost, State::Open, State::Closed);
    }

    fn on_opened(&mut self, partition: usize, opened: &ConsumerOpened) {
        let position = self.start.filter(|_| opened.position == Offset::ZERO).unwrap_or(opened.position);
        self.reports.on_takeover(self.requests.worker().name(), position);
        self.partitions.open(partition, opened, position, self.requests.worker().last_offset());

        // The program may reload its state from its own outputs, so the next event waits until all requests are answered.
        self.takeover = Takeover::Opened;
        self.is_draining = true;
        self.done_since_opening = 0;
        self.stored_ns = self.turn_ns;
        self.requests.worker_mut().note_opened(position);
        // A new partition stores its start at once. Otherwise a restart could begin elsewhere.
        self.store_each(1 << partition);
    }

    /// Stores the positions again, and holds back the next event until the answers. The leader refuses a partition that was reopened or
    /// reset.
    pub fn confirm_positions(&mut self) {
        for partition in partitions_in(self.open_partitions()) {
            self.request(partition, self.progress(partition), None);
            self.is_draining = true;
        }
    }

    /// Whether the next event must wait for answers.
    pub fn needs_answers(&self) -> bool {
        let load = self.requests.load();
        let done_max = (REPEATED_EVENTS_MAX - 1).saturating_sub(self.partitions.returned());
        let needs_all = self.is_draining || done_max == 0;
        load.done() > done_max || load.bytes() > BYTES_MAX || (needs_all && !self.requests.is_empty())
    }

    /// The answers that the next event needs have arrived.
    pub const fn end_draining(&mut self) {
        self.is_draining = false;
    }

    pub const fn is_draining(&self) -> bool {
        self.is_draining
    }

    /// Whether events are done that the cluster doesn't know of.
    pub const fn has_unstored_work(&self) -> bool {
        let load = self.requests.load();
        self.partitions.returned() + load.done() + load.bytes() > 0
    }

    /// When positions must be stored. `None`: they have not changed.
    pub fn next_store_ns(&self) -> Option<u64> {
        (self.partitions.moved() & !self.requests.storing() != 0).then(|| self.due_ns())
    }

    const fn due_ns(&self) -> u64 {
        let is_quiet = self.worker().is_shared() && self.stored_ns > self.event_ns + QUIET_INTERVAL_NS;
        self.stored_ns + if is_quiet { QUIET_INTERVAL_NS } else { STORE_INTERVAL_NS }
    }

    /// Returns the partitions that have got requests.
    pub fn store_if_due(&mut self, now_ns: u64) -> u64 {
        let due = match () {
            () if self.partitions.returned() >= STORE_EVENTS => self.partitions.moved(),
            () if now_ns >= self.due_ns() => self.partitions.moved() & !self.requests.storing(),
            () => 0,
        };
        if due != 0 {
            self.store_each(due);
            self.stored_ns = now_ns;
        }
        due
    }

    /// The crashes of earlier programs, if this event may have caused them. Only the first events after an opening can have, because the
    /// stored position is never much older.
    fn crashes_at(&self, partition: usize, event: Offset) -> Option<u32> {
        let events_max = self.size.map_or(1, |size| size.events_max);
        let is_early = self.done_since_opening.saturating_sub(REPEATED_EVENTS_MAX) < events_max;
        self.partitions.crashes(partition, event).filter(|_| is_early)
    }

    /// The progress of a partition whose first event that isn't done is at `position`.
    fn progress_at(&self, partition: usize, position: Offset) -> Progress {
        let attempts = self.partitions.attempts(partition, position);
        let is_announced = self.has_attempt_in(partition)
            && self.partitions.requested(partition).suspects == Suspects::Event;
        let suspects = match self.crashes_at(partition, position) {
            _ if is_announced => Suspects::Event,
            Some(_) => Suspects::Backlog,
            None => Suspects::None,
        };
        Progress { position, attempts: attempts.count, is_outage: attempts.is_outage, suspects }
    }

    fn progress(&self, partition: usize) -> Progress {
        self.progress_at(partition, self.partitions.position(partition))
    }

    fn store_each(&mut self, set: u64) {
        for partition in partitions_in(set) {
            self.store(partition, self.progress(partition));
        }
    }

    /// Adds a request, unless the last one says the same. Returns whether it has added one.
    fn store(&mut self, partition: usize, progress: Progress) -> bool {
        let differs = progress.differs_from(self.partitions.requested(partition));
        if differs {
            self.request(partition, progress, None);
        }
        differs
    }

    fn request(&mut self, partition: usize, progress: Progress, outputs: Option<Outputs>) {
        let done = self.partitions.note_request(partition, progress);
        if !self.worker().is_shared() {
            self.stored_ns = self.turn_ns;
        }
        self.requests.add(partition, progress, done, outputs);
    }

    /// `is_woken`: a waker has ended the last call. The shutdown may have caused a failure whose pause it has ended, so that doesn't count.
    fn last_progress(&self, partition: usize, is_woken: bool) -> Progress {
        let progress = self.progress(partition);
        match self.partitions.failure(partition) {
            Some(failure) if is_woken && !self.has_attempt_in(partition) => {
                Progress { attempts: failure.before, ..progress }
            }
            _ => progress,
        }
    }

    /// Requests all positions, because the program may end now.
    pub fn store_all(&mut self, is_woken: bool) {
        for partition in partitions_in(self.open_partitions()) {
            self.store(partition, self.last_progress(partition, is_woken));
        }
    }

    /// The last requests of a program. The leader judges an unfinished attempt like a crash, but a panic is a failure in any case.
    pub fn store_end(&mut self, is_woken: bool, is_panic: bool) {
        for partition in partitions_in(self.open_partitions()) {
            let mut progress = self.last_progress(partition, is_woken);
            progress.suspects = match self.has_attempt_in(partition) {
                true if self.held.single().is_none() => Suspects::Backlog,
                true if !is_panic => Suspects::Event,
                has_failed => {
                    progress.attempts = progress.attempts.saturating_add(has_failed.into());
                    Suspects::None
                }
            };
            if progress != self.partitions.requested(partition) {
                self.request(partition, progress, None);
            }
        }
    }
}
