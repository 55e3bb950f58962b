//! The part of a consumer that calls and its thread share: it opens and leaves partitions, and decides when positions are stored.

use std::time::Duration;

use super::attempts::Attempts;
use super::outputs::Outputs;
use super::partitions::{Partition, Partitions};
use super::requests::ConsumerRequests;
use super::storage::Storage;
use super::worker::Worker;
use crate::base::clock::{NS_PER_MS, NS_PER_S};
use crate::base::ids::Offset;
use crate::client::admin::Admin;
use crate::client::error::Error;
use crate::client::notice::warn;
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
/// A worker that has found no event counts as free for so long, unless one arrives.
const FREE_NS: u64 = 2 * NS_PER_S;
/// After an event it still counts as free for so long, so that many short events don't hide its spare time.
const BUSY_AFTER_NS: u64 = 20 * NS_PER_MS;
/// How long a program that has ended tries to delete a name.
const DELETE_LIMIT: Duration = Duration::from_secs(1);

pub(super) struct Engine {
    pub storage: Storage,
    pub partitions: Partitions,
    /// Where partitions without a position begin. `None`: all had one.
    pub start: Option<Offset>,
    /// The limit of attempts, and whether there is an outage. Each partition has its own count.
    pub policy: Attempts,
    /// The attempts of so many events are still stored before they start.
    pub counted_events: usize,
    /// No event starts before all requests are answered.
    pub is_draining: bool,
    /// The program waits for the descriptor, so the thread must not take what arrives.
    pub is_armed: bool,
    /// How many partitions were opened, and how many of them before the last attempt that has succeeded.
    pub opens: (u64, u64),
    /// Events that were returned, and are in no request yet.
    returned: usize,
    stored_ns: u64,
    event_ns: u64,
    /// The value of [`Worker::changes`] when the positions were last confirmed.
    changes: (u32, u32),
    /// The program knows that it waits for another one.
    has_warned: bool,
}

impl Engine {
    pub fn new(storage: Storage, start: Option<Offset>) -> Self {
        Self {
            partitions: Partitions::new(storage.requests().advances.len()),
            storage,
            start,
            policy: Attempts::new(0),
            counted_events: 0,
            is_draining: false,
            is_armed: false,
            opens: (0, 0),
            returned: 0,
            stored_ns: 0,
            event_ns: 0,
            changes: (0, 0),
            has_warned: false,
        }
    }

    pub const fn worker(&self) -> &Worker {
        &self.storage.requests().worker
    }

    pub fn attempts(&self, partition: usize) -> Attempts {
        Attempts { count: self.partitions.list[partition].attempts, ..self.policy }
    }

    /// Receives answers and stores positions, if that is due. Doesn't wait.
    pub fn update(&mut self) -> Result<(), Error> {
        self.storage.turn_if_due()?;
        self.follow()?;
        self.store_if_due()
    }

    /// Opens and leaves partitions, as the leader's answers say.
    pub fn follow(&mut self) -> Result<(), Error> {
        while self.has_news() {
            self.take_answers()?;
            let requests = self.storage.requests_mut();
            let (assigned, partitions) = (requests.worker.lease.assigned(), &mut self.partitions);
            partitions.leaving &= requests.storing;
            requests.opening &= assigned | requests.opening_sent;
            let unassigned = partitions.open & !assigned & !partitions.running;
            partitions_in(unassigned)
                .for_each(|partition| self.store(partition, self.partitions.list[partition].attempts));
            self.close(unassigned);
            self.partitions.leaving |= unassigned;
            let Partitions { open, leaving, running, .. } = self.partitions;
            self.storage.open(assigned & !(open | leaving | running));
            self.storage.requests_mut().worker.held = self.held();
            self.storage.turn(Duration::ZERO)?;
        }
        self.warn_of_standby();
        Ok(())
    }

    const fn held(&self) -> u64 {
        let Partitions { open, leaving, running, .. } = self.partitions;
        open | leaving | running | self.storage.requests().opening
    }

    /// Whether [`follow`](Self::follow) has something to do.
    pub fn has_news(&self) -> bool {
        let ConsumerRequests { worker, opened, lost, storing, opening, opening_sent, .. } =
            self.storage.requests();
        let (Partitions { open, leaving, running, .. }, assigned) =
            (&self.partitions, worker.lease.assigned());
        let unwanted = (open & !running | opening & !opening_sent) & !assigned;
        let changed =
            lost | leaving & !storing | unwanted | assigned & !self.held() | (worker.held ^ self.held());
        changed != 0
            || !opened.is_empty()
            || worker.changes() != self.changes
            || (worker.is_shared && worker.refusal.is_some())
    }

    fn take_answers(&mut self) -> Result<(), Error> {
        if let Some((text, _)) = self.worker().refusal.clone().filter(|_| self.worker().is_shared) {
            return Err(self.storage.end(Error::NeedsUpgrade { text }));
        }
        let lost = std::mem::take(&mut self.storage.requests_mut().lost);
        if lost & self.partitions.open != 0 {
            warn(format_args!(
                "another program has continued consumer '{}' while this one was frozen or cut off; both may have handled its last \
                 events",
                self.worker().name
            ));
        }
        self.close(lost);
        let changes = self.worker().changes();
        if std::mem::replace(&mut self.changes, changes) != changes {
            self.confirm_positions();
        }
        let opened = std::mem::take(&mut self.storage.requests_mut().opened);
        if self.start.is_none() && opened.iter().any(|(_, opened)| opened.position == Offset::ZERO) {
            return Err(self.end_deleted(opened));
        }
        opened.iter().for_each(|(partition, opened)| self.on_opened(*partition, opened));
        Ok(())
    }

    /// The consumer was deleted while this program waited for it. Opening has created its names again, so they are deleted once more.
    fn end_deleted(&mut self, mut opened: Vec<(usize, ConsumerOpened)>) -> Error {
        self.storage.finish();
        opened.append(&mut self.storage.requests_mut().opened);
        let created = opened.iter().filter(|(_, opened)| opened.position == Offset::ZERO);
        let mut names = created.map(|(partition, _)| self.storage.requests().name_of(*partition));
        let cluster = self.storage.cluster().clone().with_timeout(DELETE_LIMIT);
        // If this fails, names without a position remain. They hold up nothing.
        let _ = Admin::new(&cluster)
            .and_then(|mut admin| names.try_for_each(|name| admin.delete_consumer(&name)));
        self.storage.end(Error::UnknownConsumer { name: self.worker().name.clone(), is_deleted: true })
    }

    fn close(&mut self, set: u64) {
        if set != 0 {
            let returned = partitions_in(set)
                .map(|partition| std::mem::take(&mut self.partitions.list[partition].returned));
            self.returned -= returned.sum::<usize>();
            self.partitions.close(set);
        }
    }

    fn on_opened(&mut self, partition: usize, opened: &ConsumerOpened) {
        let Worker { ref name, is_shared, last_offset, .. } = *self.worker();
        let position = self.start.filter(|_| opened.position == Offset::ZERO).unwrap_or(opened.position);
        if self.has_warned {
            warn(format_args!("this program continues consumer '{name}' at offset {position}"));
        }
        // A later event can't have ended the worker before.
        let (counted, last) = if is_shared {
            (COUNTED_PER_PARTITION, last_offset)
        } else {
            (REPEATED_EVENTS_MAX, Offset(u64::MAX))
        };
        self.counted_events = (self.counted_events + counted).min(REPEATED_EVENTS_MAX);
        self.partitions.list[partition] = Partition {
            position,
            attempts: opened.attempts,
            requested: (opened.position, opened.attempts),
            counted_until: (self.storage.now_ns() + COUNTED_NS, last),
            ..Partition::default()
        };
        self.partitions.open |= 1 << partition;
        // The program may read its own outputs at the next event.
        (self.opens.0, self.is_draining) = (self.opens.0 + 1, true);
        (self.partitions.needs_plan, self.has_warned, self.stored_ns) = (true, false, self.storage.now_ns());
        let worker = &mut self.storage.requests_mut().worker;
        // If the program makes no call, it looks as if it hangs there.
        worker.offset = if worker.offset == Offset::ZERO { position } else { worker.offset };
        // Otherwise a restart could begin elsewhere.
        self.store(partition, opened.attempts);
    }

    fn warn_of_standby(&mut self) {
        let Worker { name, is_shared: false, other: Some((address, started_unix_ns)), .. } = self.worker()
        else {
            return;
        };
        if !self.has_warned {
            let minutes = started_unix_ns / NS_PER_S / 60;
            let (hour, minute) = (minutes / 60 % 24, minutes % 60);
            warn(format_args!(
                "another program uses consumer '{name}' since {hour:02}:{minute:02} UTC ({address}); waiting until it ends"
            ));
            self.has_warned = true;
        }
    }

    /// Asks the leader whether the partitions still belong to this program, before the next event.
    pub fn confirm_positions(&mut self) {
        for partition in partitions_in(self.partitions.open) {
            self.request(partition, self.partitions.list[partition].attempts, None);
            self.is_draining = true;
        }
    }

    /// So many events can be done without an answer, before the next one is returned.
    pub const fn unstored_max(&self) -> usize {
        if self.is_draining { 0 } else { (REPEATED_EVENTS_MAX - 1).saturating_sub(self.returned) }
    }

    /// The program gets an event.
    pub fn start_event(&mut self, partition: usize, offset: Offset) {
        if self.partitions.running & 1 << partition == 0 {
            self.partitions.list[partition].position = offset;
        }
        self.set_running(self.partitions.running | 1 << partition);
        self.event_ns = self.storage.last_turn_ns();
        let worker = &mut self.storage.requests_mut().worker;
        (worker.offset, worker.free_until_ns) =
            (offset, worker.free_until_ns.min(self.event_ns + BUSY_AFTER_NS));
    }

    pub const fn set_running(&mut self, set: u64) {
        (self.partitions.running, self.storage.requests_mut().worker.running) = (set, set);
    }

    /// One more event of this partition counts for the next request.
    pub fn count_event(&mut self, partition: usize) {
        self.partitions.list[partition].returned += 1;
        self.returned += 1;
    }

    /// The readers have no event for the program.
    pub fn note_free(&mut self) {
        self.storage.requests_mut().worker.free_until_ns = self.storage.now_ns() + FREE_NS;
    }

    /// The time until positions must be stored, if they have changed.
    pub fn until_due(&self) -> Duration {
        if self.partitions.moved() & !self.storage.requests().storing == 0 {
            return Duration::MAX;
        }
        Duration::from_nanos(self.due_ns().saturating_sub(self.storage.now_ns()))
    }

    const fn due_ns(&self) -> u64 {
        let is_quiet = self.worker().is_shared && self.stored_ns > self.event_ns + QUIET_INTERVAL_NS;
        self.stored_ns + if is_quiet { QUIET_INTERVAL_NS } else { STORE_INTERVAL_NS }
    }

    fn store_if_due(&mut self) -> Result<(), Error> {
        let due = match () {
            () if self.returned >= STORE_EVENTS => self.partitions.moved(),
            () if self.storage.now_ns() >= self.due_ns() => {
                self.partitions.moved() & !self.storage.requests().storing
            }
            () => 0,
        };
        if due == 0 {
            return Ok(());
        }
        partitions_in(due)
            .for_each(|partition| self.store(partition, self.partitions.list[partition].attempts));
        self.stored_ns = self.storage.now_ns();
        self.storage.send_soon(due)
    }

    /// Adds a request for the position, unless that was requested already.
    pub fn store(&mut self, partition: usize, attempts: u32) {
        if self.partitions.list[partition].requested != (self.partitions.position(partition), attempts) {
            self.request(partition, attempts, None);
        }
    }

    pub fn request(&mut self, partition: usize, attempts: u32, outputs: Option<Outputs>) {
        let requested = (self.partitions.position(partition), attempts);
        let done = std::mem::take(&mut self.partitions.list[partition].returned);
        (self.partitions.list[partition].requested, self.returned) = (requested, self.returned - done);
        if !self.worker().is_shared {
            self.stored_ns = self.storage.last_turn_ns();
        }
        self.storage.add(partition, requested, done, outputs);
    }

    /// Requests all positions, because the program may end now. `extra` attempts are added to the event that it has.
    pub fn store_all(&mut self, extra: u32) {
        for partition in partitions_in(self.partitions.open) {
            let Partition { attempts, failure, .. } = self.partitions.list[partition];
            let attempts = match failure {
                _ if self.partitions.running & 1 << partition != 0 => attempts.saturating_add(extra),
                // A waker has ended the pause after the failure, so the end of the program may have caused that.
                Some((before, _)) if self.storage.was_woken() => before,
                _ => attempts,
            };
            self.store(partition, attempts);
        }
    }

    /// The same, and waits a little. If this fails, events are repeated.
    pub fn store_last(&mut self, extra: u32) {
        if self.storage.check().is_ok() && self.follow().is_ok() {
            self.store_all(extra);
            self.storage.finish();
        }
    }
}
