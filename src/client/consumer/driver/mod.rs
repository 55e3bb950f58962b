//! Runs a consumer's engine: it sends the engine's requests, moves the readers, reads the clock, and waits.
//!
//! The program's calls and the consumer's thread share one [`Driver`], under the lock of `../background.rs`. A *turn* sends requests and
//! receives answers.

mod attempt;
mod next_event;
mod opening;

use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::Offset;
use tercet_core::protocol::client::ConsumerOpened;

use super::engine::{Deadline, Engine, Followed};
use super::leader_queue::LeaderQueue;
use super::pending::{PendingPosition, describe_early_end};
use super::readers::Readers;
use super::standby::Standby;
use super::worker::Worker;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::error::warn::warn;
use crate::requests::single::{Pending, Requester};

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

/// An unanswered question to the leader: which missing events may the consumer skip? Calls with a timeout of zero keep it here.
struct PassingQuestion {
    requester: Requester,
    pending: Pending,
    deadline: Deadline,
}

pub(super) struct Driver {
    leader: LeaderQueue,
    /// A partition was opened since the readers were last arranged. It may have been reset, so it may pass other events.
    has_new_partition: bool,
    passing_question: Option<Box<PassingQuestion>>,
    mode: Mode,
    /// A call has returned the error that has ended this consumer.
    has_reported_end: bool,
    /// The flag for the warning at the end of the process.
    pending_position: Arc<PendingPosition>,
    /// Set if the program began as a standby. The driver notifies it of the takeover.
    standby: Weak<Standby>,
}

impl Driver {
    pub fn new(leader: LeaderQueue) -> Self {
        Self {
            pending_position: PendingPosition::new(leader.engine().worker().name()),
            leader,
            has_new_partition: false,
            passing_question: None,
            mode: Mode::Active,
            has_reported_end: false,
            standby: Weak::new(),
        }
    }

    pub const fn engine(&self) -> &Engine {
        self.leader.engine()
    }

    pub const fn engine_mut(&mut self) -> &mut Engine {
        self.leader.engine_mut()
    }

    const fn worker(&self) -> &Worker {
        self.engine().worker()
    }

    pub const fn cluster(&self) -> &Cluster {
        self.leader.cluster()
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
        self.engine().has_given() && self.leader.now_ns() >= self.engine().turn_ns + SLOW_EVENT_NS
    }

    /// Receives answers and stores positions, if that is due. Doesn't wait.
    fn update(&mut self) -> Result<(), Error> {
        self.leader.turn_if_due()?;
        self.follow()?;
        let now_ns = self.leader.now_ns();
        let due = self.engine_mut().store_if_due(now_ns);
        self.leader.send_soon(due)
    }

    /// Opens and leaves partitions, as the leader's answers say.
    fn follow(&mut self) -> Result<(), Error> {
        loop {
            match self.engine_mut().follow() {
                Followed::Unchanged => break,
                Followed::Deleted(opened) => return Err(self.end_deleted(opened)),
                Followed::Changed { has_opened } => {
                    self.has_new_partition |= has_opened;
                    if let Some(standby) = self.standby.upgrade().filter(|_| has_opened) {
                        standby.note_takeover();
                    }
                    self.leader.turn(Duration::ZERO)?;
                }
            }
        }
        self.note_pending_position();
        Ok(())
    }

    /// The consumer was deleted while this program waited for it. Opening has created its names again, so they are deleted once more.
    fn end_deleted(&mut self, mut opened: Vec<(usize, ConsumerOpened)>) -> Error {
        self.leader.finish();
        opened.append(&mut self.engine_mut().requests.take_opened());
        let created = opened.iter().filter(|(_, opened)| opened.position == Offset::ZERO);
        let mut names = created.map(|(partition, _)| self.engine().requests.name_of(*partition));
        let cluster = self.leader.cluster().clone().with_timeout(DELETE_LIMIT);
        // If this fails, names without a position remain. They hold up nothing.
        let _ = Requester::new(&cluster).and_then(|mut requester| {
            names.try_for_each(|name| match requester.position_of(&name)? {
                // Another program has created the consumer again.
                Some(_) => Ok(()),
                None => requester.delete_consumer(&name).map(drop),
            })
        });
        self.leader.end(Error::UnknownConsumer { name: self.worker().name().to_owned(), is_deleted: true })
    }

    /// Waits for the answers that the next event needs. False: the time is over, or a waker has ended the wait.
    fn wait_for_needed_answers(&mut self, deadline: Deadline) -> Result<bool, Error> {
        while self.engine().needs_answers() {
            let left = self.leader.until(deadline);
            self.leader.wait_for_answers(left)?;
            if self.leader.take_woken() || (left.is_zero() && self.engine().needs_answers()) {
                return Ok(false);
            }
        }
        self.engine_mut().end_draining();
        self.follow().map(|()| true)
    }

    /// Adds the last requests, and waits a little for the answers. If this fails, events are repeated.
    fn store_last(&mut self, store: impl FnOnce(&mut Engine, bool)) {
        if self.leader.check().is_ok() && self.follow().is_ok() {
            let is_woken = self.leader.was_woken();
            store(self.engine_mut(), is_woken);
            self.leader.finish();
            self.engine_mut().close_lost_partitions();
        }
    }

    fn store_all(&mut self) {
        let is_woken = self.leader.was_woken();
        self.engine_mut().store_all(is_woken);
    }

    /// Call this at the end of each call, and while a call waits: another thread can end the process.
    pub fn note_pending_position(&self) {
        self.pending_position.set(self.engine().has_unstored_work() || self.leader.has_refused_outputs());
    }

    /// Call this before the unanswered requests are dropped.
    fn warn_of_unstored_work(&mut self) {
        let has_refused_outputs = self.leader.take_refused_outputs();
        let name = self.worker().name();
        let load = self.engine().requests.load();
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
        self.engine_mut().finish_returned(u64::MAX);
        loop {
            let stored = self.leader.check().and_then(|()| self.follow()).and_then(|()| {
                self.store_all();
                self.leader.wait_until_stored()
            });
            self.engine_mut().close_lost_partitions();
            match stored {
                // After a waker, the program wants to end.
                Err(error) if !self.leader.has_seen_waker() => self.tolerate(error)?,
                stored => return stored,
            }
        }
    }

    /// `run` ends.
    pub fn end_run(&mut self) -> Result<(), Error> {
        if !self.engine().has_given() {
            self.engine_mut().put_back();
        }
        self.store_last(Engine::store_all);
        self.leader.check()
    }

    /// The program ends its work.
    pub fn close(&mut self, is_panic: bool) {
        self.store_last(|engine, is_woken| engine.store_end(is_woken, is_panic));
        self.warn_of_unstored_work();
    }

    /// Leaves the partitions to other programs, as if this one had ended.
    pub fn release(&mut self, readers: &mut Readers) -> Result<(), Error> {
        self.give_back()?;
        self.engine_mut().put_back();
        self.close(false);
        self.leader.leave();
        self.mode = Mode::Released;
        readers.pause(&mut self.engine_mut().partitions);
        self.arrange(readers);
        self.leader.check()
    }

    /// Ends this consumer as if another program had replaced it.
    pub fn fence(&mut self, readers: &mut Readers) -> Error {
        let name = self.worker().name().to_owned();
        let epoch = self.engine().requests.advances()[0].epoch().0;
        self.release(readers).err().unwrap_or_else(|| self.leader.end(Error::ConsumerFenced { name, epoch }))
    }
}
