//! One publisher for several threads.
//!
//! If a caller kept the lock while it waits, only one event could be in flight. So a caller adds its event, registers in `waiters.rs`,
//! releases the lock, and sleeps. The publisher's thread receives the acknowledgements and wakes the callers. If that thread sleeps,
//! the caller receives in its place, which saves waking the thread.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tercet_core::base::ids::Sequence;

use super::background::{Guard, Handle};
use super::engine::Engine;
use super::event::{Ack, Event};
use super::waiters::Waiters;
use super::worker::State;
use crate::cluster::check::{CHECK_INTERVAL, Check};
use crate::due_time::{Due, Timing};
use crate::error::Error;
use crate::system::spin_until;

/// A [`Publisher`](super::Publisher) for several threads: clone it, or share a reference.
///
/// The events of all threads go through one producer, in common packets. So eight threads that [`publish`](Self::publish) at the
/// same time need hardly longer than one. The events of each thread keep their order. Acknowledgements of
/// [`send`](Self::send) aren't kept; [`flush`](Self::flush) waits for them.
///
/// ```no_run
/// use tercet::{Cluster, Event};
///
/// // Once, at the start of the program.
/// let publisher = Cluster::new("127.0.0.1:9001")?.publisher("web")?.into_shared();
/// std::thread::scope(|scope| {
///     for request in 0..8 {
///         let publisher = publisher.clone();
///         scope.spawn(move || publisher.publish(Event::new("requests", &format!("{request}"))));
///     }
/// });
/// # Ok::<(), tercet::Error>(())
/// ```
///
/// Errors mean the same as [for a `Publisher`](super::Publisher#after-an-error). One that ends the publisher is returned by the
/// calls of all clones.
///
/// Before the program ends, call `flush` until it succeeds. Otherwise events that aren't acknowledged are lost. Dropping the last clone
/// waits for them only for a limited time. See
/// [At the end of your program](super::Publisher#at-the-end-of-your-program).
#[derive(Clone)]
pub struct SharedPublisher(Arc<Handle>);

impl SharedPublisher {
    pub(super) fn new(handle: Handle) -> Self {
        {
            let mut engine = handle.stop();
            engine.worker.reset();
            engine.queue.links.never_idle();
            engine.queue.requests.acks = VecDeque::new();
            engine.waiters = Waiters::of_shared_publisher();
            // The thread starts now, because it must maintain the connections while the program is idle.
            handle.leave_to_thread(&mut engine);
        }
        Self(Arc::new(handle))
    }

    /// Publishes an event and waits until it is durable.
    ///
    /// # Errors
    /// Those of [`Publisher::publish`](super::Publisher::publish).
    pub fn publish(&self, event: Event<'_>) -> Result<Ack, Error> {
        self.publish_timed(event, Timing::Now)
    }

    #[doc(hidden)]
    pub fn publish_timed(&self, event: Event<'_>, timing: Timing<'_>) -> Result<Ack, Error> {
        let (engine, sequence) = self.start(&event, timing)?;
        self.wait_for_ack(engine, sequence).1
    }

    /// Adds an event whose acknowledgement stays for [`wait_for_ack`](Self::wait_for_ack).
    pub(super) fn start(
        &self,
        event: &Event<'_>,
        timing: Timing<'_>,
    ) -> Result<(Guard<'_>, Sequence), Error> {
        let (mut engine, sequence) = self.enqueue(event, timing)?;
        engine.queue.requests.awaited.push_back(sequence);
        Ok((engine, sequence))
    }

    /// The first half of [`publish`](Self::publish), for event loops: it never waits. `None`: the window is full. Another thread must
    /// then call [`finish_publish`](Self::finish_publish) once with the sequence. A refusal stays until [`end_publish`](Self::end_publish),
    /// because the event loop may have cancelled the task that waits for it.
    #[doc(hidden)]
    pub fn try_start_publish(&self, event: Event<'_>) -> Result<Option<u64>, Error> {
        let mut engine = self.0.lock()?;
        let sequence = engine.try_send(&event, Timing::Now, 0)?;
        engine.queue.requests.awaited.extend(sequence);
        self.0.leave_to_thread(&mut engine);
        Ok(sequence.map(|sequence| sequence.0))
    }

    /// With a `failure`, this doesn't wait for an acknowledgement that is still missing.
    #[doc(hidden)]
    pub fn finish_publish(&self, sequence: u64, failure: Option<Error>) -> Result<Ack, Error> {
        let sequence = Sequence(sequence);
        let engine = self.0.lock()?;
        let (mut engine, acked) = match failure.filter(|_| engine.outbox().first() <= sequence) {
            Some(reason) => (engine, Err(reason)),
            None => self.wait_for_acks_before(engine, sequence.next()),
        };
        // The result of a cancelled task may be gone.
        let is_awaited = engine.queue.requests.awaited.binary_search(&sequence).is_ok();
        let ack = Self::find_ack(&mut engine, sequence, acked.and(is_awaited.ok_or(Error::Interrupted)));
        let core = &mut engine.queue.requests;
        match &ack {
            Err(error @ Error::IdReused { .. }) => core.keep_refusal(sequence, error.clone()),
            _ => core.forget_awaited(sequence),
        }
        ack
    }

    /// The task of this event has got its error, or was cancelled. In the second case, `flush` reports a refusal.
    #[doc(hidden)]
    pub fn end_publish(&self, sequence: u64, is_cancelled: bool) {
        if let Ok(mut engine) = self.0.lock() {
            let core = &mut engine.queue.requests;
            core.forget_awaited(Sequence(sequence));
            // The task has this error already.
            let _ = core.report_refusal(|refused| refused.0 == sequence && !is_cancelled);
        }
    }

    pub(super) fn finish(
        &self,
        sequence: Sequence,
        failure: Option<Error>,
    ) -> Result<(Guard<'_>, Result<Ack, Error>), Error> {
        let mut engine = self.0.lock()?;
        if let Some(reason) = failure.filter(|_| engine.outbox().first() <= sequence) {
            engine.queue.requests.forget_awaited(sequence);
            return Err(Error::NotAcknowledged { sequence: sequence.0, reason: Box::new(reason) });
        }
        Ok(self.wait_for_ack(engine, sequence))
    }

    /// False: the event has no answer after `timeout`.
    pub(super) fn wait_for_answer(&self, sequence: Sequence, timeout: Duration) -> Result<bool, Error> {
        let deadline = Instant::now().checked_add(timeout);
        let (engine, waited) = self.wait_until(self.0.lock()?, sequence.next(), deadline);
        if engine.outbox().first() > sequence {
            return Ok(true);
        }
        waited.and_then(|()| engine.queue.check()).map(|()| false)
    }

    /// Waits until the oldest event has left a full window.
    #[doc(hidden)]
    pub fn wait_for_space(&self) -> Result<(), Error> {
        let engine = self.0.lock()?;
        let end = engine.outbox().next_sequence().min(engine.outbox().first().next());
        self.wait_for_acks_before(engine, end).1
    }

    /// `sequence` must be among the awaited ones.
    pub(super) fn wait_for_ack<'a>(
        &'a self,
        engine: Guard<'a>,
        sequence: Sequence,
    ) -> (Guard<'a>, Result<Ack, Error>) {
        let (mut engine, acked) = self.wait_for_acks_before(engine, sequence.next());
        engine.queue.requests.forget_awaited(sequence);
        let ack = Self::find_ack(&mut engine, sequence, acked);
        (engine, ack)
    }

    fn find_ack(engine: &mut Engine, sequence: Sequence, acked: Result<(), Error>) -> Result<Ack, Error> {
        acked.map_err(|reason| Error::NotAcknowledged { sequence: sequence.0, reason: Box::new(reason) })?;
        engine.check_published(sequence)?;
        // An acknowledgement is still there: this thread has held the lock since it was removed from the waiters.
        let core = &engine.queue.requests;
        match core.acks.get(core.acks.partition_point(|run| run.last_sequence() < sequence)) {
            Some(run) if run.first_sequence <= sequence => {
                Ok(run.ack(sequence.since(run.first_sequence) as u32))
            }
            _ => Err(core.last_difference.clone().expect("another thread has compared this event")),
        }
    }

    /// Sends an event without waiting for its acknowledgement, and returns its sequence. Waits while the window is full. The event is
    /// lost if the process ends before it is acknowledged, so call [`flush`](Self::flush) later.
    ///
    /// # Errors
    /// Those of [`Publisher::send`](super::Publisher::send).
    pub fn send(&self, event: Event<'_>) -> Result<u64, Error> {
        self.send_timed(event, Timing::Now)
    }

    #[doc(hidden)]
    pub fn send_timed(&self, event: Event<'_>, timing: Timing<'_>) -> Result<u64, Error> {
        let (mut engine, sequence) = self.enqueue(&event, timing)?;
        self.0.leave_to_thread(&mut engine);
        Ok(sequence.0)
    }

    /// Like [`send`](Self::send), but never waits for the cluster. `None`: the window is full, and the event was not taken.
    ///
    /// # Errors
    /// Those of [`Publisher::try_send`](super::Publisher::try_send).
    pub fn try_send(&self, event: Event<'_>) -> Result<Option<u64>, Error> {
        self.try_send_timed(event, Timing::Now)
    }

    #[doc(hidden)]
    pub fn try_send_timed(&self, event: Event<'_>, timing: Timing<'_>) -> Result<Option<u64>, Error> {
        let mut engine = self.0.lock()?;
        let sequence = engine.try_send(&event, timing, 0)?;
        self.0.leave_to_thread(&mut engine);
        Ok(sequence.map(|sequence| sequence.0))
    }

    /// Like [`Publisher::publish_later`](super::Publisher::publish_later).
    ///
    /// # Errors
    /// Those of `Publisher::publish_later`.
    pub fn publish_later(&self, event: Event<'_>, due: Due) -> Result<Ack, Error> {
        self.publish_timed(event, Timing::Later(&due))
    }

    /// Like [`Publisher::send_later`](super::Publisher::send_later).
    ///
    /// # Errors
    /// Those of `Publisher::send_later`.
    pub fn send_later(&self, event: Event<'_>, due: Due) -> Result<u64, Error> {
        self.send_timed(event, Timing::Later(&due))
    }

    pub(super) fn forget_awaited(&self, sequences: impl IntoIterator<Item = u64>) {
        if let Ok(mut engine) = self.0.lock() {
            sequences
                .into_iter()
                .for_each(|sequence| engine.queue.requests.forget_awaited(Sequence(sequence)));
        }
    }

    /// Waits until every event that was sent before this call is acknowledged, also those of other threads.
    ///
    /// # Errors
    /// Those of [`Publisher::flush`](super::Publisher::flush). The first `flush` of any thread gets the [`IdReused`](Error::IdReused) of a
    /// sent event. For the result of one event, use [`publish`](Self::publish).
    pub fn flush(&self) -> Result<(), Error> {
        let engine = self.0.lock()?;
        let end = engine.outbox().next_sequence();
        let (mut engine, acked) = self.wait_for_acks_before(engine, end);
        acked?;
        engine.verify_repetition()?;
        let awaited = engine.queue.requests.awaited.clone();
        engine.queue.requests.report_refusal(|sequence| sequence < end && !awaited.contains(&sequence))
    }

    /// Waits until every event is acknowledged, and drops this clone, also after an error. The last clone closes the publisher, as
    /// [`Publisher::close`](super::Publisher::close) does. Before that, this is a [`flush`](Self::flush), and the other clones continue.
    ///
    /// # Errors
    /// Those of [`Publisher::close`](super::Publisher::close), or of `flush`.
    pub fn close(self) -> Result<(), Error> {
        let flushed = self.flush();
        if Arc::strong_count(&self.0) > 1 {
            return flushed;
        }
        self.0.lock()?.close_after(flushed)
    }

    /// The sequence of the next event, as [`Publisher::next_sequence`](super::Publisher::next_sequence) describes it.
    #[must_use]
    pub fn next_sequence(&self) -> u64 {
        self.0.next_sequence()
    }

    /// Whether the connection to the leader uses [shared memory](crate::Cluster::with_spin). False: it uses TCP, or there is
    /// none. A lost connection is noticed only by a call that sends or receives.
    #[must_use]
    pub fn uses_shared_memory(&self) -> bool {
        self.0.uses_shared_memory()
    }

    /// Adds the event to the outbox. Waits while the window is full.
    fn enqueue(&self, event: &Event<'_>, timing: Timing<'_>) -> Result<(Guard<'_>, Sequence), Error> {
        let mut engine = self.0.lock()?;
        loop {
            if let Some(sequence) = engine.try_send(event, timing, 0)? {
                return Ok((engine, sequence));
            }
            let first = engine.outbox().first();
            let waited;
            (engine, waited) = self.wait_for_acks_before(engine, first.next());
            waited?;
        }
    }

    /// Waits until all events before `end` are acknowledged, and releases the lock meanwhile. Fails if nothing was acknowledged for too
    /// long.
    fn wait_for_acks_before<'a>(
        &'a self,
        engine: Guard<'a>,
        end: Sequence,
    ) -> (Guard<'a>, Result<(), Error>) {
        self.wait_until(engine, end, None)
    }

    /// The same, but it also ends at the deadline, without an error.
    fn wait_until<'a>(
        &'a self,
        mut engine: Guard<'a>,
        end: Sequence,
        deadline: Option<Instant>,
    ) -> (Guard<'a>, Result<(), Error>) {
        let until_deadline =
            || deadline.map_or(Duration::MAX, |at| at.saturating_duration_since(Instant::now()));
        let mut started_ns = engine.queue.links.active_ns();
        let check = engine.queue.links.check().cloned();
        let spin = engine.queue.cluster().spin;
        let mut result = Ok(());
        if engine.outbox().first() < end && engine.worker.state == State::Sleeping {
            // This caller receives by itself. It still registers, because acknowledgements without a waiter are dropped.
            engine.waiters.add(end, None);
            engine = self.receive_acks_before(engine, end, until_deadline());
            if let Some(check) = check.as_ref().filter(|_| engine.outbox().first() < end) {
                drop(engine);
                result = check.run();
                engine = self.0.relock();
            }
            engine.waiters.remove_current();
        }

        while engine.outbox().first() < end && result.is_ok() && !until_deadline().is_zero() {
            let left = engine.queue.until_no_progress(started_ns);
            result = engine.queue.check();
            if result.is_ok() && left.is_zero() {
                let cluster = engine.queue.cluster().clone();
                let name = engine.queue.requests.name.clone();
                let error = engine.queue.explain_timeout(cluster.timeout);
                drop(engine);
                // The program's check runs meanwhile, and can use this publisher.
                result = cluster.tolerate("publisher", &name, cluster.explain(error, cluster.timeout));
                engine = self.0.relock();
                started_ns = engine.queue.links.active_ns();
            } else if result.is_ok() {
                let is_woken = (!spin.is_zero()).then(Arc::default);
                engine.waiters.add(end, is_woken.clone());
                self.0.leave_to_thread(&mut engine);
                drop(engine);
                result = park(left.min(until_deadline()), spin, is_woken.as_deref(), check.as_ref());
                engine = self.0.relock();
                engine.waiters.remove_current();
            }
        }
        (engine, result)
    }

    /// Does the work of the sleeping thread, at most until the program's check is due. The thread gets the work that is left.
    fn receive_acks_before<'a>(&'a self, mut engine: Guard<'a>, end: Sequence, limit: Duration) -> Guard<'a> {
        let started = Instant::now();
        let limit = limit.min(CHECK_INTERVAL).min(engine.queue.cluster().timeout);
        while let Ok(until_due) = engine.turn_in_background() {
            let left = limit.saturating_sub(started.elapsed());
            if engine.outbox().first() >= end || engine.queue.fatal().is_some() || left.is_zero() {
                break;
            }
            engine = self.0.poll_for_thread(engine, until_due.min(left));
        }
        if !engine.is_idle() {
            self.0.leave_to_thread(&mut engine);
        }
        engine
    }

    /// How often the thread has worked.
    #[cfg(test)]
    pub(crate) fn thread_turns(&self) -> usize {
        self.0.relock().worker.turns
    }

    #[cfg(test)]
    pub(crate) fn is_thread_sleeping(&self) -> bool {
        self.0.relock().worker.state == State::Sleeping
    }
}

/// Waits until another thread wakes this one.
fn park(
    limit: Duration,
    spin: Duration,
    is_woken: Option<&AtomicBool>,
    check: Option<&Check>,
) -> Result<(), Error> {
    let wait = |limit| {
        let is_woken = || is_woken.is_some_and(|is_woken| is_woken.load(Ordering::Relaxed));
        spin_until(spin, limit, is_woken).into_iter().for_each(std::thread::park_timeout);
    };
    let Some(check) = check else {
        wait(limit);
        return Ok(());
    };
    let started = Instant::now();
    wait(limit.min(CHECK_INTERVAL));
    if started.elapsed() >= CHECK_INTERVAL { check.run() } else { Ok(()) }
}

impl fmt::Debug for SharedPublisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.describe("SharedPublisher", f)
    }
}
