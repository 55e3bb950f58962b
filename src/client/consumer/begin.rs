//! The attempts to process an event: begin, then commit or fail.

use std::error::Error as StdError;
use std::time::Duration;

use super::advances::Advances;
use super::outputs::is_dead_letter_topic;
use super::readers::Found;
use super::state::{State, StateOfEvent};
use super::{Consumer, LockedConsumer, Outputs};
use crate::base::ids::Sequence;
use crate::client::cluster::Cluster;
use crate::client::error::Error;
use crate::client::filter::Filter;
use crate::client::subscriber::{StartAt, StoredEvent, Subscriber};
use crate::client::warn::warn;
use crate::entry::KEY_ATTRIBUTE;

/// An event that the program has.
#[derive(Clone, Copy)]
pub(super) struct Attempt {
    found: Found,
    /// How often it was tried before.
    before: u32,
}

impl Consumer {
    /// Begins an attempt to process the next event, and returns the event and empty [`Outputs`]. End it with [`commit`](Self::commit)
    /// or [`fail`](Self::fail). This is [`run`](Self::run) for programs with a loop of their own:
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use tercet::{Cluster, Event, StartAt};
    /// # fn score(_: &[u8]) -> Result<String, std::io::Error> { Ok(String::new()) }
    /// # let cluster = Cluster::new("127.0.0.1:9001")?;
    /// let mut orders = cluster.consumer("scores", StartAt::Earliest, "orders.*")?;
    /// while let Some((order, mut outputs)) = orders.begin(Duration::MAX)? {
    ///     match score(order.body) {
    ///         Ok(score) => {
    ///             outputs.send(Event::new("scores", &score))?;
    ///             orders.commit(outputs)?;
    ///         }
    ///         Err(error) => orders.fail(error)?,
    ///     }
    /// }
    /// # Ok::<(), tercet::Error>(())
    /// ```
    ///
    /// `None`: no attempt could begin within `timeout`, or a [`Waker`](crate::Waker) has ended the call. With a timeout of zero, this
    /// never waits. Then it can return `None` although an event is there, because the leader must store the attempt first, or
    /// because the event has failed and is tried again later. [`wait`](crate::wait) and [`arm`](crate::arm) know when to call it again.
    ///
    /// If the program calls this again without an end of the attempt, the attempt has failed, as after [`fail`](Self::fail).
    ///
    /// # Errors
    /// Those of [`next`](Self::next).
    pub fn begin(&mut self, timeout: Duration) -> Result<Option<(StoredEvent<'_>, Outputs)>, Error> {
        self.end_last_event()?;
        self.drop_batch()?;
        let begun = self.begin_attempt(timeout, false)?;
        Ok(begun.and_then(|(found, outputs)| Some((self.readers.event(found)?, outputs))))
    }

    /// The event of `next` is done, and an attempt without an end has failed.
    pub(super) fn end_last_event(&mut self) -> Result<(), Error> {
        self.finish_before(u64::MAX);
        if self.attempt.is_some() || self.collection.is_given() {
            self.fail("the program has called neither `commit` nor `fail`, for example because of a panic")?;
        }
        Ok(())
    }

    pub(super) fn begin_attempt(
        &mut self,
        timeout: Duration,
        has_batches: bool,
    ) -> Result<Option<(Found, Outputs)>, Error> {
        let mut call = LockedConsumer {
            engine: self.engine.lock()?,
            readers: &mut self.readers,
            reports: &mut self.reports,
        };
        let Some(found) = call.prepare_attempt(timeout, has_batches)? else {
            call.receive()?;
            return Ok(None);
        };
        self.attempt = Some(Attempt { found, before: call.engine.attempts(found.partition).count() });
        let state = self.state.as_ref().map(|state| call.prepare_state(state, found));
        Ok(Some((found, call.engine.begin_attempt(found.partition, found.offset).with_state(state))))
    }

    /// If the state could not be read, the attempt doesn't count, whatever the program has made of that.
    fn check_reads(&mut self) -> Result<(), Error> {
        let Some(error) = self.state.as_ref().and_then(State::take_failure) else { return Ok(()) };
        self.give_back().and(Err(error))
    }

    /// The event is done. The cluster writes its outputs together with the new position, or not at all. Doesn't wait for this:
    /// [`flush`](Self::flush) does.
    ///
    /// If another program has taken over meanwhile, the outputs are dropped, and that one handles the event.
    ///
    /// If an output was refused by [`Outputs::send`], the attempt has failed instead, as after [`fail`](Self::fail).
    ///
    /// # Errors
    /// * [`NotBegun`](Error::NotBegun): these aren't the outputs of the current attempt.
    /// * The consumer has ended, as for [`next`](Self::next), or the cluster refuses earlier outputs.
    pub fn commit(&mut self, outputs: Outputs) -> Result<(), Error> {
        self.watch_event_time();
        self.check_reads()?;
        if self.standby.is_some() && self.attempt.is_some() {
            self.check_state(std::slice::from_ref(&outputs))?;
        }
        let mut call = LockedConsumer {
            engine: self.engine.lock()?,
            readers: &mut self.readers,
            reports: &mut self.reports,
        };
        let Attempt { found, before } = self.attempt.ok_or(Error::NotBegun)?;
        call.engine.leader().check()?;
        if !call.engine.leader().can_store(found.partition, &outputs, (found.offset, before)) {
            return Err(Error::NotBegun);
        }
        if let Err(error) = outputs.check() {
            drop(call);
            return self.fail(error);
        }
        self.attempt = None;
        if !call.end_attempt(found)? {
            return Ok(());
        }
        outputs.update_state();
        call.engine.note_success();
        call.reports.on_success(&self.name, found.partition, found.offset.0);
        call.finish_with(found, outputs)
    }

    /// Ends a program that has stood by, before it writes outputs from an old state.
    pub(super) fn check_state(&mut self, outputs: &[Outputs]) -> Result<(), Error> {
        let has_asked = outputs.iter().any(Outputs::was_asked);
        let standby = self.standby.take_if(|_| has_asked || !outputs.iter().all(Outputs::is_empty));
        let Some(standby) = standby.filter(|_| !has_asked) else { return Ok(()) };
        let Some((position, filter)) = standby.read_until() else { return Ok(()) };
        // Without the lock, so that the thread keeps the consumer meanwhile.
        let cluster = self.engine.lock()?.leader().cluster().clone();
        // If the log can't be read, the state may be old.
        if !has_outputs_from(&cluster, &self.name, position, filter).unwrap_or(true) {
            return Ok(());
        }
        warn(format_args!(
            "this program has read the outputs of consumer '{}' while it stood by, and another copy has written more; it ends, \
             because its state may be old. Read the state when `is_takeover` is true",
            self.name
        ));
        self.abandon()?;
        let mut engine = self.engine.lock()?;
        let epoch = engine.leader().requests().advances()[0].epoch().0;
        engine.release();
        Err(engine.leader_mut().end(Error::ConsumerFenced { name: self.name.clone(), epoch }))
    }

    /// The attempt has failed, and its outputs are dropped. The same event comes again after a pause, or becomes a dead letter: see
    /// [`run`](Self::run). `error` can be a text, an error, or a [`Reject`](crate::Reject).
    ///
    /// # Errors
    /// * [`NotBegun`](Error::NotBegun): there is no attempt.
    /// * The consumer has ended, as for [`next`](Self::next).
    pub fn fail(&mut self, error: impl Into<Box<dyn StdError>>) -> Result<(), Error> {
        self.watch_event_time();
        self.check_reads()?;
        // It can run code of the program, so the lock comes later.
        let error = error.into();
        let (text, is_rejected) = (super::run::explain(&*error), super::run::has_rejected(&*error));
        if self.collection.is_given() {
            return self.fail_batch(&text);
        }
        let mut call = LockedConsumer {
            engine: self.engine.lock()?,
            readers: &mut self.readers,
            reports: &mut self.reports,
        };
        let Attempt { found, before } = self.attempt.take().ok_or(Error::NotBegun)?;
        if !call.end_attempt(found)? {
            return Ok(());
        }
        if !is_rejected {
            let name = call.engine.leader().requests().name_of(found.partition);
            call.reports.on_failure(
                call.engine.leader().now_ns(),
                &name,
                found.partition,
                found.offset.0,
                &text,
            );
        }
        let attempts = call.engine.attempts(found.partition);
        if is_rejected || attempts.are_exhausted() {
            return call.give_up(found, &text, is_rejected);
        }
        call.retry_later(found, before, attempts.pause());
        call.engine.store_attempts(found.partition)
    }

    /// The program ends during an attempt, or during the pause after a failure, which the end may have caused. So this attempt doesn't
    /// count. For clients in other languages, where an exception can end their loop. Doesn't wait.
    ///
    /// # Errors
    /// The consumer has ended.
    #[doc(hidden)]
    pub fn abandon(&mut self) -> Result<(), Error> {
        self.drop_batch()?;
        let attempt = self.attempt.take().map(|attempt| (attempt.found.partition, attempt.before));
        self.engine.lock()?.abandon(attempt)
    }

    /// The event or the batch that the program has isn't done, and comes again: at the next call, or at the next start. It doesn't
    /// count as a failed attempt. Without an event, this does nothing.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # let is_stopping = || true;
    /// # let mut orders = tercet::Cluster::new("127.0.0.1:9001")?.consumer("mailer", tercet::StartAt::Latest, "")?;
    /// while let Some(order) = orders.next(Duration::MAX)? {
    ///     if is_stopping() {
    ///         orders.give_back()?;
    ///         break;
    ///     }
    ///     println!("{}", order.offset);
    /// }
    /// orders.flush()?;
    /// # Ok::<(), tercet::Error>(())
    /// ```
    ///
    /// # Errors
    /// The consumer has ended, as for [`next`](Self::next).
    pub fn give_back(&mut self) -> Result<(), Error> {
        self.finish_before(0);
        if self.attempt.is_some() || self.collection.is_given() { self.abandon() } else { Ok(()) }
    }

    /// Lets other programs continue, as if this one had dropped the consumer. The current event is [given back](Self::give_back).
    /// The next call that asks for an event takes the consumer again, or stands by. Waits for at most a second.
    ///
    /// # Errors
    /// The consumer has ended, as for [`next`](Self::next).
    pub fn release(&mut self) -> Result<(), Error> {
        self.give_back()?;
        self.drop_batch()?;
        let mut call = self.call()?;
        call.engine.release();
        call.readers.pause(call.engine.partitions_mut());
        call.arrange();
        call.engine.leader().check()
    }
}

impl LockedConsumer<'_> {
    fn prepare_state(&self, state: &State, found: Found) -> StateOfEvent {
        let (all, partition) = (self.engine.leader().requests().advances(), found.partition);
        let unacknowledged =
            |partition: usize| all.get(partition).map_or(Sequence::ZERO, Advances::first_unacknowledged);
        state.begin(partition, (all[partition].producer_id(), all[partition].epoch()), unacknowledged);
        let key = || self.readers.event(found)?.attributes().find(|(name, _)| *name == KEY_ATTRIBUTE);
        let key = self.engine.worker().is_shared().then(|| key().unwrap_or_default().1.into());
        StateOfEvent { state: state.clone(), partition, key }
    }

    /// Waits until an event can begin. `None`: the time is over, or a waker has ended the wait.
    fn prepare_attempt(&mut self, timeout: Duration, has_batches: bool) -> Result<Option<Found>, Error> {
        let deadline = self.engine.leader().deadline_after(timeout);
        while let Some(found) = self.find_event(deadline, false)? {
            if self.engine.leader_mut().take_woken() {
                break;
            }
            let needs_pause = self.engine.resume(found.partition);
            let attempts = self.engine.attempts(found.partition);
            // The only attempt may have been that of a batch, in which another event has ended the program.
            if attempts.are_exhausted() && !(has_batches && attempts.count() == 1) {
                self.give_up(found, "the program ended before the event was done", false)?;
            } else if needs_pause {
                self.retry_later(found, attempts.count(), attempts.pause());
            } else if self.engine.is_start_stored(found.partition, found.offset)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// The program gives the event back. False: another program has taken over its partition.
    fn end_attempt(&mut self, found: Found) -> Result<bool, Error> {
        let followed = self.engine.follow();
        self.engine.end_events();
        followed.map(|()| found.is_current(self.engine.partitions()))
    }

    /// The event comes again after a pause. Meanwhile the other partitions go on.
    fn retry_later(&mut self, found: Found, before: u32, pause: Duration) {
        self.engine.pause_partition(found.partition, before, pause);
        self.readers.keep(found, self.engine.partitions_mut());
    }

    /// The event becomes a dead letter.
    fn give_up(&mut self, found: Found, error: &str, is_rejected: bool) -> Result<(), Error> {
        let Some(event) = self.readers.event(found) else { return Ok(()) };
        let (name, leader) = (self.engine.worker().name(), self.engine.leader());
        let outputs =
            leader.outputs_of(found.partition, found.offset, self.engine.attempts(found.partition).count());
        let mut outputs = outputs.with_time(leader.cluster().system.unix_ns());
        // Otherwise two consumers that read everything could give up each other's dead letters for ever.
        if is_dead_letter_topic(event.topic) && !self.readers.front().filter().names(event.topic) {
            let StoredEvent { offset, topic, .. } = event;
            warn(format_args!(
                "consumer '{name}' skipped the dead letter at offset {offset}; it stays in '{topic}': {error}"
            ));
        } else {
            outputs.send_dead_letter(name, &event, error)?;
            self.reports.on_dead_letter(name, found.partition, event.offset, error, is_rejected);
        }
        if !is_rejected {
            self.engine.note_outage();
        }
        self.finish_with(found, outputs)
    }

    /// The event is done. Its outputs are written with the new position.
    fn finish_with(&mut self, found: Found, outputs: Outputs) -> Result<(), Error> {
        self.readers.take_event(found, self.engine.partitions_mut());
        self.engine.finish_event(found.partition, found.offset, outputs)
    }
}

/// Whether the log has outputs of the consumer `name` for `filter`, at `position` or later.
fn has_outputs_from(cluster: &Cluster, name: &str, position: u64, filter: Filter) -> Result<bool, Error> {
    let mut later = Subscriber::open(cluster, StartAt::Offset(position), filter)?;
    later.end_before(cluster.last_offset()?.unwrap_or(0) + 1);
    while !later.has_ended() {
        if later.next(Duration::MAX)?.is_some_and(|event| event.producer == name) {
            return Ok(true);
        }
    }
    Ok(false)
}
