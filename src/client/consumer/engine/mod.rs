//! The part of a consumer that calls and its thread share: it opens and leaves partitions, and decides when positions are stored.

mod batches;
mod events;

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::attempts::Attempts;
use super::leader_queue::{Deadline, LeaderQueue};
use super::outputs::Outputs;
use super::partitions::{Partitions, State};
use super::worker::Worker;
use crate::base::clock::NS_PER_S;
use crate::base::ids::Offset;
use crate::client::admin::Admin;
use crate::client::error::Error;
use crate::client::standby::Standby;
use crate::client::warn::warn;
use crate::entry::partitions_in;
use crate::protocol::client::ConsumerOpened;

/// Without outputs, positions are stored after this time.
const STORE_INTERVAL_NS: u64 = NS_PER_S;
/// The same for a shared consumer that has had no event for so long: each partition needs a request.
const QUIET_INTERVAL_NS: u64 = 5 * NS_PER_S;
/// And after so many events, so that a caller rarely waits for it.
const STORE_EVENTS: usize = 500;
/// Most events that are repeated after a crash.
const REPEATED_EVENTS_MAX: usize = 1000;
/// An event that has ended the program before ends it again within this time.
const COUNTED_NS: u64 = 60 * NS_PER_S;
/// For each partition that a worker gets, it stores the attempts of so many events. If a later event crashes the worker, the
/// next worker starts nearer to that event.
const COUNTED_PER_PARTITION: usize = 100;
/// How long a program that has ended tries to delete a name.
const DELETE_LIMIT: Duration = Duration::from_secs(1);

pub(super) struct Engine {
    leader: LeaderQueue,
    partitions: Partitions,
    /// Where partitions without a position begin. `None`: all had one.
    start: Option<Offset>,
    /// The limit of attempts, and whether there is an outage. Each partition has its own count.
    policy: Attempts,
    /// The attempts of so many events are still stored before they start.
    counted_events: usize,
    /// No event starts before all requests are answered.
    is_draining: bool,
    /// The program waits for the descriptor, so the thread must not take what arrives.
    is_armed: bool,
    /// A partition was opened since the last attempt began.
    has_opened: bool,
    /// One was opened before that attempt, and no attempt has succeeded since.
    is_takeover: bool,
    /// These partitions had attempts when they were opened, perhaps of a batch,
    crashed: u64,
    /// and so many of their events are done since.
    events_since_crash: usize,
    /// The program has given up its partitions, and asks for none.
    is_released: bool,
    stored_ns: u64,
    event_ns: u64,
    /// The value of [`Worker::changes`] when the positions were last confirmed.
    changes: (u32, u32),
    /// The program knows that it waits for another one.
    has_warned: bool,
    standby: Weak<Standby>,
}

impl Engine {
    pub fn new(leader: LeaderQueue, start: Option<Offset>) -> Self {
        Self {
            partitions: Partitions::new(leader.requests().advances().len()),
            leader,
            start,
            policy: Attempts::new(0),
            counted_events: 0,
            is_draining: false,
            is_armed: false,
            has_opened: false,
            is_takeover: false,
            crashed: 0,
            events_since_crash: 0,
            is_released: false,
            stored_ns: 0,
            event_ns: 0,
            changes: (0, 0),
            has_warned: false,
            standby: Weak::new(),
        }
    }

    fn check_invariants(&self) {
        let (partitions, requests) = (&self.partitions, self.leader.requests());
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

    pub const fn leader(&self) -> &LeaderQueue {
        &self.leader
    }

    pub const fn leader_mut(&mut self) -> &mut LeaderQueue {
        &mut self.leader
    }

    pub const fn partitions(&self) -> &Partitions {
        &self.partitions
    }

    pub const fn partitions_mut(&mut self) -> &mut Partitions {
        &mut self.partitions
    }

    pub const fn worker(&self) -> &Worker {
        self.leader.requests().worker()
    }

    const fn worker_mut(&mut self) -> &mut Worker {
        self.leader.requests_mut().worker_mut()
    }

    pub const fn is_armed(&self) -> bool {
        self.is_armed
    }

    pub const fn set_armed(&mut self, is_armed: bool) {
        self.is_armed = is_armed;
    }

    pub fn report_takeover_to(&mut self, standby: &Arc<Standby>) {
        self.standby = Arc::downgrade(standby);
    }

    /// All partitions have a position.
    pub const fn forget_start(&mut self) {
        self.start = None;
    }

    /// The program has its consumer.
    pub const fn finish_opening(&mut self) {
        self.leader.tolerate_refusals();
        self.worker_mut().end_creation();
    }

    /// Receives answers and stores positions, if that is due. Doesn't wait.
    pub fn update(&mut self) -> Result<(), Error> {
        self.leader.turn_if_due()?;
        self.follow()?;
        self.store_if_due()
    }

    /// Opens and leaves partitions, as the leader's answers say.
    pub fn follow(&mut self) -> Result<(), Error> {
        while self.has_news() {
            self.take_answers()?;
            self.leader.requests_mut().cancel_unwanted_opens();
            let (assigned, requests) = (self.worker().lease().assigned(), self.leader.requests());
            self.partitions.change(!requests.opening(), State::Opening, State::Closed);
            self.partitions.change(!requests.storing(), State::Leaving, State::Closed);
            let unassigned = self.partitions.all_in(State::Open) & !assigned & !self.partitions.running();
            self.store_each(unassigned);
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
        self.warn_of_standby();
        Ok(())
    }

    /// Whether [`follow`](Self::follow) has something to do.
    pub fn has_news(&self) -> bool {
        let (partitions, requests, worker) = (&self.partitions, self.leader.requests(), self.worker());
        let (assigned, held) = (worker.lease().assigned(), partitions.held());
        let is_answered = requests.has_lost()
            || partitions.all_in(State::Opening) != requests.opening()
            || partitions.all_in(State::Leaving) & !requests.storing() != 0;
        let unwanted =
            partitions.all_in(State::Open) & !partitions.running() & !assigned | requests.unwanted_opens();
        is_answered
            || unwanted | assigned & !held != 0
            || worker.held() != held
            || worker.changes() != self.changes
            || (worker.is_shared() && worker.refusal().is_some())
    }

    fn take_answers(&mut self) -> Result<(), Error> {
        if let Some(text) = self.worker().refusal().filter(|_| self.worker().is_shared()).map(str::to_owned) {
            return Err(self.leader.end(Error::NeedsUpgrade { text }));
        }
        let lost = self.leader.requests_mut().take_lost();
        if lost & self.partitions.all_in(State::Open) != 0 {
            warn(format_args!(
                "another program has continued consumer '{}' while this one was frozen or cut off; both may have handled its last \
                 events",
                self.worker().name()
            ));
        }
        self.partitions.change(lost, State::Open, State::Closed);
        let changes = self.worker().changes();
        if std::mem::replace(&mut self.changes, changes) != changes {
            self.confirm_positions();
        }
        let opened = self.leader.requests_mut().take_opened();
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
        let _ = Admin::new(&cluster)
            .and_then(|mut admin| names.try_for_each(|name| admin.delete_consumer(&name)));
        self.leader.end(Error::UnknownConsumer { name: self.worker().name().to_owned(), is_deleted: true })
    }

    fn on_opened(&mut self, partition: usize, opened: &ConsumerOpened) {
        let (name, is_shared) = (self.worker().name(), self.worker().is_shared());
        let position = self.start.filter(|_| opened.position == Offset::ZERO).unwrap_or(opened.position);
        if self.has_warned {
            warn(format_args!("this program continues consumer '{name}' at offset {position}"));
        }
        // A later event can't have ended the worker before.
        let (counted, last) = if is_shared {
            (COUNTED_PER_PARTITION, self.worker().last_offset())
        } else {
            (REPEATED_EVENTS_MAX, Offset(u64::MAX))
        };
        self.counted_events = (self.counted_events + counted).min(REPEATED_EVENTS_MAX);
        self.partitions.open(partition, opened, position, (self.leader.now_ns() + COUNTED_NS, last));
        if opened.attempts > 0 {
            (self.crashed, self.events_since_crash) = (self.crashed | 1 << partition, 0);
        } else {
            self.crashed &= !(1 << partition);
        }
        // The program may read its own outputs at the next event.
        (self.has_opened, self.is_draining) = (true, true);
        (self.has_warned, self.stored_ns) = (false, self.leader.now_ns());
        self.worker_mut().note_opened(position);
        self.standby.upgrade().iter().for_each(|standby| standby.note_takeover());
        // Otherwise a restart could begin elsewhere.
        self.store(partition, opened.attempts);
    }

    fn warn_of_standby(&mut self) {
        let worker = self.worker();
        let Some((address, started_unix_ns)) = worker.other().filter(|_| !worker.is_shared()) else { return };
        if !self.has_warned {
            let minutes = started_unix_ns / NS_PER_S / 60;
            let (name, hour, minute) = (worker.name(), minutes / 60 % 24, minutes % 60);
            warn(format_args!(
                "another program uses consumer '{name}' since {hour:02}:{minute:02} UTC ({address}); waiting until it ends"
            ));
            self.has_warned = true;
        }
    }

    /// Asks the leader whether the partitions still belong to this program, before the next event.
    pub fn confirm_positions(&mut self) {
        for partition in partitions_in(self.partitions.all_in(State::Open)) {
            self.request(partition, self.partitions.attempts(partition), None);
            self.is_draining = true;
        }
    }

    /// So many events can be done without an answer, before the next one is returned.
    const fn unstored_max(&self) -> usize {
        if self.is_draining {
            0
        } else {
            (REPEATED_EVENTS_MAX - 1).saturating_sub(self.partitions.returned())
        }
    }

    /// Whether the next event must wait for answers.
    pub fn needs_answers(&self) -> bool {
        !self.leader.has_stored(self.unstored_max())
    }

    /// Waits for those answers. False: the time is over, or a waker has ended the wait.
    pub fn wait_for_needed_answers(&mut self, deadline: Deadline) -> Result<bool, Error> {
        if !self.leader.wait_unless_woken(self.unstored_max(), deadline)? {
            return Ok(false);
        }
        self.is_draining = false;
        self.follow().map(|()| true)
    }

    /// Whether the answers have caused more requests, which the next event must wait for.
    pub const fn is_draining(&self) -> bool {
        self.is_draining
    }

    /// The time until positions must be stored, if they have changed.
    pub fn until_due(&self) -> Duration {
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
        partitions_in(set).for_each(|partition| self.store(partition, self.partitions.attempts(partition)));
    }

    /// Adds a request for the position, unless that was requested already.
    fn store(&mut self, partition: usize, attempts: u32) {
        if self.partitions.requested(partition) != (self.partitions.position(partition), attempts) {
            self.request(partition, attempts, None);
        }
    }

    fn request(&mut self, partition: usize, attempts: u32, outputs: Option<Outputs>) {
        let done = self.partitions.note_request(partition, attempts);
        if !self.worker().is_shared() {
            self.stored_ns = self.leader.last_turn_ns();
        }
        self.leader.add(partition, self.partitions.requested(partition), done, outputs);
    }

    /// Requests all positions, because the program may end now. `extra` attempts are added to the event that it has.
    pub fn store_all(&mut self, extra: u32) {
        for partition in partitions_in(self.partitions.all_in(State::Open)) {
            let attempts = self.partitions.attempts(partition);
            let attempts = match self.partitions.failure(partition) {
                _ if self.partitions.running() & 1 << partition != 0 => attempts.saturating_add(extra),
                // A waker has ended the pause after the failure, so the end of the program may have caused that.
                Some(failure) if self.leader.was_woken() => failure.before,
                _ => attempts,
            };
            self.store(partition, attempts);
        }
    }

    /// The same, and waits a little. If this fails, events are repeated.
    pub fn store_last(&mut self, extra: u32) {
        if self.leader.check().is_ok() && self.follow().is_ok() {
            self.store_all(extra);
            self.leader.finish();
        }
    }

    /// Leaves the partitions to other programs, as if this one had ended.
    pub fn release(&mut self) {
        self.store_last(0);
        self.leader.leave();
        self.partitions = Partitions::new(self.leader.requests().advances().len());
        (self.changes, self.is_released) = (self.worker().changes(), true);
    }

    pub const fn is_released(&self) -> bool {
        self.is_released
    }

    /// The program asks for partitions again.
    pub const fn end_release(&mut self) {
        self.is_released = false;
    }
}
