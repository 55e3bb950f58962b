//! The public calls that publish events to the leader.
//!
//! After a lost connection, a client can't know which events were written. Sending them again could double them, and dropping them
//! could lose them. So each event gets the next sequence of its producer, and stays in `outbox` until it is acknowledged. The publisher
//! sends it again as often as necessary, and the cluster recognizes the sequence.
//!
//! Each call locks the `engine`, which decides when to send and to wait. `core` builds the requests, and `answers` takes the replies.
//! Between calls, the thread of `background` uses the same engine. `caller` and `calls` add the replies of a service.

mod alone;
mod answers;
mod background;
mod caller;
mod calls;
mod core;
mod engine;
pub(super) mod event;
mod followers;
mod lead;
mod outbox;
mod pending;
mod refusals;
mod relay;
mod repetition;
mod shared;
mod stored;
#[cfg(test)]
mod tests_outbox;
mod waiters;
mod worker;

use std::collections::VecDeque;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::time::Duration;

use self::background::Handle;
pub use self::caller::{Caller, SharedCaller};
use self::engine::Engine;
use self::event::AckRange;
pub use self::event::{Ack, Committed, Event, Reply};
pub use self::shared::SharedPublisher;
use tercet_core::base::ids::Sequence;

use super::cluster::Cluster;
use super::due_time::{Due, Timing};
use super::error::Error;
use super::links::Waker;
use super::producer_name::check_name;
use super::wait::{Client, sealed::Wait};

/// Publishes events under the name of one producer.
///
/// Each event gets the producer's next sequence. After a change of leader or a lost connection the publisher sends
/// unacknowledged events again, and the cluster writes each only once, in order.
///
/// * [`publish`](Self::publish) waits until the event is durable. Only then tell others that you have accepted it.
/// * [`send`](Self::send) returns at once, and the event is only in the memory of your process. It leaves within a few milliseconds,
///   whatever your program does next. Many events share a packet, which is much faster, unless you set [no delay](Self::set_no_delay).
/// * [`flush`](Self::flush) waits for everything that was sent, [`close`](Self::close) does so at the end, and
///   [`poll`](Self::poll) returns the acknowledgements.
///
/// Open a publisher once, and keep it. Only one at a time can use a name; for several threads, make it
/// [shared](Self::into_shared).
///
/// ```no_run
/// use std::time::Duration;
/// use tercet::{Cluster, Event};
///
/// let mut publisher = Cluster::new("127.0.0.1:9001")?.publisher("billing")?;
/// for number in 0..100_000_u32 {
///     publisher.send(Event::new("invoices", &number.to_le_bytes()))?;
///     if number % 1000 == 0 {
///         for ack in publisher.poll(Duration::ZERO)? {
///             println!("{} is durable", ack.sequence);
///         }
///     }
/// }
/// publisher.close()?;
/// # Ok::<(), tercet::Error>(())
/// ```
///
/// The first `send` starts a thread, which sleeps while everything is acknowledged. With [`wait`](crate::wait), or in an event
/// loop of your own, the publisher needs no thread, and works only during calls. Without a thread, it doesn't notice that nodes
/// [move](crate::Cluster#nodes-that-move) while the program makes no calls.
///
/// # At the end of your program
///
/// Events without an acknowledgement are lost when the process ends, unless the cluster has already written them. So call `close`,
/// or `flush` until it succeeds. Dropping a publisher waits for the cluster's timeout, but at most a minute, and after an error only a
/// second. The end of the process waits for the publisher's thread too.
///
/// A program that ends with such events logs how many there are, and the first one's sequence. (If it has no `tracing` subscriber, it
/// writes this to stderr.) But it can't say anything if a signal kills it. SIGTERM does so too, unless your program handles it.
///
/// A process that [forks](Error::Forked) needs a new publisher in the child.
///
/// # After an error
///
/// An error of `send`, `try_send` or `publish` means that this event was not taken. The only exception is
/// [`NotAcknowledged`](Error::NotAcknowledged) from `publish`: don't publish that event again, but call `flush`.
///
/// * If the error [is temporary](Error::is_temporary), continue with this publisher, and keep the process running. It still delivers
///   the events that it has taken; `flush` waits for them. With [`Cluster::with_retry_forever`], there are no such errors.
/// * After [`EventTooLarge`](Error::EventTooLarge) or [`BadName`](Error::BadName), continue with the next event; after
///   [`AcksNotTaken`](Error::AcksNotTaken), call `poll`. [`Interrupted`](Error::Interrupted) is your own decision.
/// * [`IdReused`](Error::IdReused) and [`SequenceReused`](Error::SequenceReused) name events that are not stored, because their id or
///   sequence belongs to another event. After `send`, the next `poll`, `flush` or `close` reports them. Continue with the next event.
/// * All others end the publisher. `poll` still returns the acknowledgements that have arrived; then each call returns the
///   error. Events in flight may be written or not. Open the producer again to find out: those before its
///   [`next_sequence`](Self::next_sequence) are written. (Not after [`IdentityExpired`](Error::IdentityExpired).)
///
/// # After a crash of your application
///
/// The cluster remembers how many events of a producer it has. Continue with the one after them:
///
/// ```no_run
/// # let cluster = tercet::Cluster::new("127.0.0.1:9001")?;
/// # let lines = Vec::<String>::new();
/// let mut publisher = cluster.publisher("import")?;
/// let stored = publisher.next_sequence() - 1;
/// for line in &lines[stored as usize..] {
///     publisher.send(tercet::Event::new("lines", line))?;
/// }
/// publisher.flush()?;
/// # Ok::<(), tercet::Error>(())
/// ```
pub struct Publisher {
    handle: Handle,
    /// Acknowledgements that the caller hasn't taken from the last [`poll`](Self::poll).
    acks: VecDeque<AckRange>,
    /// The first acknowledgement that the last `poll` has offered. If it is still first, the caller has taken none.
    offered: Option<Sequence>,
}

impl Publisher {
    pub(super) fn open(cluster: &Cluster, name: &str, is_anonymous: bool) -> Result<Self, Error> {
        check_name(name)?;
        let engine = cluster.retry("publisher", name, || Engine::open(cluster, name, is_anonymous))?;
        Ok(Self { handle: Handle::new(engine), acks: VecDeque::new(), offered: None })
    }

    /// Publishes an event and waits until it is durable. Acknowledgements of earlier events remain for
    /// [`poll`](Self::poll).
    ///
    /// # Errors
    /// [`NotAcknowledged`](Error::NotAcknowledged): the publisher has taken the event, but only this process has it for sure. Don't
    /// publish it again, but call [`flush`](Self::flush). Any other error: it was not taken, as for [`send`](Self::send).
    pub fn publish(&mut self, event: Event<'_>) -> Result<Ack, Error> {
        self.publish_timed(event, Timing::Now)
    }

    #[doc(hidden)]
    pub fn publish_timed(&mut self, event: Event<'_>, timing: Timing<'_>) -> Result<Ack, Error> {
        let mut engine = self.handle.lock()?;
        let sequence = engine.send(&event, timing, self.acks.len())?;
        if let Err(reason) = engine.wait_for_acks_before(sequence.next()) {
            self.handle.leave_to_thread(&mut engine);
            return Err(Error::NotAcknowledged { sequence: sequence.0, reason: Box::new(reason) });
        }
        engine.check_published(sequence)?;

        // This acknowledgement is returned here, so `poll` must not return it again.
        let run = engine.queue.requests.acks.back_mut().expect("the newest event was acknowledged last");
        assert_eq!(run.last_sequence(), sequence);
        run.count -= 1;
        let ack = run.ack(run.count);
        let is_empty = run.count == 0;
        if is_empty {
            engine.queue.requests.acks.pop_back();
        }
        Ok(ack)
    }

    /// Sends an event without waiting for its acknowledgement, and returns its sequence. Waits while the window is full. The event is
    /// lost if the process ends before it is acknowledged, so call [`flush`](Self::flush) or [`poll`](Self::poll) later.
    ///
    /// # Errors
    /// The event was not taken: it is too large, its topic is not allowed, nothing was acknowledged for the cluster's timeout while
    /// the window was full, or this publisher has ended. See [After an error](#after-an-error).
    pub fn send(&mut self, event: Event<'_>) -> Result<u64, Error> {
        self.send_timed(event, Timing::Now)
    }

    #[doc(hidden)]
    pub fn send_timed(&mut self, event: Event<'_>, timing: Timing<'_>) -> Result<u64, Error> {
        let mut engine = self.handle.lock()?;
        let sequence = engine.send(&event, timing, self.acks.len())?;
        self.handle.leave_to_thread(&mut engine);
        Ok(sequence.0)
    }

    /// Like [`send`](Self::send), but returns `None` if the window is full. Never waits.
    ///
    /// # Errors
    /// Those of [`send`](Self::send).
    pub fn try_send(&mut self, event: Event<'_>) -> Result<Option<u64>, Error> {
        self.try_send_timed(event, Timing::Now)
    }

    #[doc(hidden)]
    pub fn try_send_timed(&mut self, event: Event<'_>, timing: Timing<'_>) -> Result<Option<u64>, Error> {
        let mut engine = self.handle.lock()?;
        let sequence = engine.try_send(&event, timing, self.acks.len())?;
        self.handle.leave_to_thread(&mut engine);
        Ok(sequence.map(|sequence| sequence.0))
    }

    /// Like [`publish`](Self::publish), but readers get the event when it is [due](Due). The acknowledgement is that of its timer.
    /// The event keeps its timestamp, and loses its id: that only makes sure that it is delayed once.
    ///
    /// # Errors
    /// The event is a row, its topic has over 242 bytes, the time is over 100 years ahead, the tables stay
    /// [full](Error::TablesFull), and those of `publish`.
    pub fn publish_later(&mut self, event: Event<'_>, due: Due) -> Result<Ack, Error> {
        self.publish_timed(event, Timing::Later(&due))
    }

    /// Like [`publish_later`](Self::publish_later), but it doesn't wait for the acknowledgement. Returns the sequence.
    ///
    /// # Errors
    /// Those of `publish_later` and [`send`](Self::send).
    pub fn send_later(&mut self, event: Event<'_>, due: Due) -> Result<u64, Error> {
        self.send_timed(event, Timing::Later(&due))
    }

    /// Returns the acknowledgements that have arrived, in order of sequence. If there are none, it waits for the first one,
    /// for at most `timeout` or until a [`Waker`] ends the call, also if nothing is in flight. Acknowledgements that you don't take
    /// from the iterator remain for the next call. If you take none at all, the next call waits for new ones.
    ///
    /// Also sends events that are still buffered, so one `poll` after every event means many small packets, which is several times
    /// slower.
    ///
    /// # Errors
    /// Events are in flight, and nothing was acknowledged for the cluster's timeout. Or an error that ends this publisher. Or
    /// [`IdReused`](Error::IdReused) or [`SequenceReused`](Error::SequenceReused) in place of acknowledgements; then call this again.
    pub fn poll(&mut self, timeout: Duration) -> Result<impl Iterator<Item = Ack> + '_, Error> {
        let mut engine = self.handle.lock()?;
        let started_ns = (!timeout.is_zero()).then(|| engine.queue.links.now_ns());
        let waited = |engine: &Engine| {
            Duration::from_nanos(started_ns.map_or(0, |started_ns| engine.queue.links.now_ns() - started_ns))
        };
        engine.is_polled = true;
        // Acknowledgements that the caller has ignored don't end the wait. Otherwise a loop that takes none would spin.
        let first = self.acks.front().map(|run| run.first_sequence);
        let offered = self.offered.take();
        let was_unanswered = engine.outbox().len();
        let are_ignored = offered == first && !engine.outbox().is_empty();
        loop {
            if engine.queue.requests.unreported > 0 {
                engine.report_to_poll(!timeout.is_zero() && self.acks.is_empty())?;
            }
            // Another call may have noticed a wake.
            let limit = if engine.queue.links.is_woken() { Duration::ZERO } else { timeout };
            let left = limit.saturating_sub(waited(&engine));
            let has_old = !self.acks.is_empty() && !are_ignored;
            let has_acks = has_old || !engine.queue.requests.acks.is_empty();
            let turned = engine.queue.check().and_then(|()| match has_acks {
                _ if timeout.is_zero() && engine.turn_directly()? => Ok(()),
                false => engine.wait(left),
                true => engine.turn(Duration::ZERO),
            });
            let has_acks = has_old || !engine.queue.requests.acks.is_empty();
            self.acks.append(&mut engine.queue.requests.acks);
            // Acknowledgements come first. A later call returns the error.
            if !has_acks {
                turned?;
            }
            // The caller of `defer_comparison` continues when all events are answered.
            let is_answered = engine.queue.requests.unreported > 0
                && engine.defers_comparison
                && was_unanswered > engine.outbox().len();
            if engine.queue.links.take_woken() || has_acks || is_answered || waited(&engine) >= timeout {
                break;
            }
        }
        drop(engine);

        self.offered = self.acks.front().map(|run| run.first_sequence);
        let acks = &mut self.acks;
        Ok(std::iter::from_fn(move || {
            let run = acks.front_mut()?;
            let ack = run.take_first();
            let is_empty = run.count == 0;
            if is_empty {
                acks.pop_front();
            }
            Some(ack)
        }))
    }

    /// Waits until every event is acknowledged. The acknowledgements remain for [`poll`](Self::poll).
    ///
    /// # Errors
    /// Those of [`poll`](Self::poll). The events that aren't acknowledged are lost if the process ends now, unless they were already
    /// written. If the error [is temporary](Error::is_temporary), call this again.
    pub fn flush(&mut self) -> Result<(), Error> {
        let mut engine = self.handle.lock()?;
        let end = engine.outbox().next_sequence();
        engine.wait_for_acks_before(end)?;
        engine.unnoticed = 0;
        engine.verify_repetition()?;
        engine.queue.requests.report_refusal(|_| true)
    }

    /// Waits until every event is acknowledged, and closes the publisher, also after an error. To try again instead, call
    /// [`flush`](Self::flush) before.
    ///
    /// # Errors
    /// [`NotFlushed`](Error::NotFlushed) with the number of events that are left, and the reason, which is one of
    /// [`flush`](Self::flush). These events are lost unless they were already written. Or the first [`IdReused`](Error::IdReused) or
    /// [`SequenceReused`](Error::SequenceReused).
    pub fn close(mut self) -> Result<(), Error> {
        let flushed = self.flush();
        self.handle.lock()?.close_after(flushed)
    }

    /// Closes the publisher without waiting, for callers that report by themselves what is left.
    #[doc(hidden)]
    pub fn abandon(self) {
        if let Ok(mut engine) = self.handle.lock() {
            engine.close();
        }
    }

    /// The index of the entry that has created the producer. Earlier events with its name are those of a deleted producer.
    #[doc(hidden)]
    pub fn creation_index(&self) -> u64 {
        // The index serves as the id. A publisher without an identity gets no acknowledgements, so it has no duplicates to compare.
        self.identity().ok().flatten().map_or(0, |(producer_id, _)| producer_id.0)
    }

    /// The id of the producer, and the epoch of this publisher. `None` while it opens the producer again.
    #[doc(hidden)]
    pub fn identity(
        &self,
    ) -> Result<Option<(tercet_core::base::ids::ProducerId, tercet_core::base::ids::Epoch)>, Error> {
        Ok(self.handle.lock()?.queue.requests.identity.map(|identity| (identity.producer_id, identity.epoch)))
    }

    /// Frees the buffers of acknowledged events, for a program with many publishers.
    #[doc(hidden)]
    pub fn free_memory(&self) {
        if let Ok(mut engine) = self.handle.lock() {
            engine.queue.requests.outbox.spare = Vec::new();
        }
    }

    /// Whether a node's refusal has ended this publisher before anything was written. True only if all events have the same
    /// topic: a node decides the same for each of them until the connection closes.
    #[doc(hidden)]
    pub fn has_written_nothing(&self) -> bool {
        let Ok(engine) = self.handle.lock() else { return false };
        engine.queue.requests.may_reopen && matches!(engine.queue.fatal(), Some(Error::Refused { .. }))
    }

    /// Makes this publisher usable by several threads at the same time. Acknowledgements that you haven't polled are dropped.
    ///
    /// ```no_run
    /// # use tercet::{Cluster, Event};
    /// let publisher = Cluster::new("127.0.0.1:9001")?.publisher("web")?.into_shared();
    /// let clone = publisher.clone();
    /// std::thread::spawn(move || clone.publish(Event::new("requests", "1")));
    /// publisher.publish(Event::new("requests", "2"))?;
    /// # Ok::<(), tercet::Error>(())
    /// ```
    #[must_use]
    pub fn into_shared(self) -> SharedPublisher {
        SharedPublisher::new(self.handle)
    }

    /// Events that are not acknowledged yet. Those whose acknowledgements have arrived since your last call count once more, so a
    /// loop that polls until this is 0 gets all acknowledgements.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        let Ok(mut engine) = self.handle.lock() else { return 0 };
        let unnoticed = std::mem::take(&mut engine.unnoticed);
        engine.outbox().len() + engine.queue.requests.unreported + unnoticed
    }

    /// The sequence of the next event. After opening, this is the next one that the cluster expects: 1 for a new
    /// producer.
    #[must_use]
    pub fn next_sequence(&self) -> u64 {
        self.handle.next_sequence()
    }

    /// Sets the sequence of the next event, from 1. A higher one than the cluster expects leaves a gap, which the cluster refuses.
    ///
    /// A lower one repeats events. The same events are acknowledged as duplicates, and others get
    /// [`SequenceReused`](Error::SequenceReused). If you [`send`](Self::send) all events of the producer again, a checksum decides. A part
    /// of them, such as the one event of [`publish`](Self::publish), is compared with the log. That needs the permission to read, and
    /// retention must not have deleted the events. Even `poll`, and `try_send` of the first new event, wait for this comparison.
    ///
    /// # Panics
    /// Events are in flight.
    #[track_caller]
    pub fn set_next_sequence(&mut self, sequence: u64) {
        self.continue_at(sequence, true);
    }

    #[track_caller]
    fn continue_at(&mut self, sequence: u64, is_checked: bool) {
        let Ok(mut engine) = self.handle.lock() else { return };
        assert!(engine.outbox().is_empty(), "events are in flight: call `flush` before `set_next_sequence`");
        if let Err(error) = engine.verify_repetition() {
            let unverified = engine.queue.requests.repetition.as_ref().filter(|it| it.held_count() > 0);
            let error = unverified.map(|repetition| repetition.explain_obstacle(&error)).unwrap_or(error);
            let sequence = engine.outbox().next_sequence().prev();
            engine.queue.requests.refusals.push_back(event::Refusal { sequence, error });
        }
        engine.queue.requests.continue_at(Sequence(sequence.max(1)), is_checked);
    }

    /// Limits the number of events in flight: 16,384 by default. The nodes have limits of their own.
    #[must_use]
    pub fn with_window(self, events: usize) -> Self {
        if let Ok(mut engine) = self.handle.lock() {
            engine.window = events.max(1);
        }
        self
    }

    /// True: each event leaves during the call that sends it, like with `TCP_NODELAY`. That needs a system call and a packet for each
    /// event, so the highest rate is several times lower. Events still wait while the leader can't take them, or the connection's buffer is full.
    ///
    /// By default, an event waits for others for up to a few milliseconds if an earlier one has no acknowledgement yet.
    /// [`into_shared`](Self::into_shared) keeps this option.
    pub fn set_no_delay(&mut self, no_delay: bool) {
        if let Ok(mut engine) = self.handle.lock() {
            engine.has_no_delay = no_delay;
        }
    }

    #[cfg(test)]
    pub(super) fn has_thread(&self) -> bool {
        self.handle.has_thread()
    }

    /// Whether the connection to the leader uses [shared memory](crate::Cluster::with_spin). False: it uses TCP, or there is
    /// none. A lost connection is noticed only by a call that sends or receives.
    #[must_use]
    pub fn uses_shared_memory(&self) -> bool {
        self.handle.uses_shared_memory()
    }

    /// Interrupts [`poll`](Self::poll) from another thread.
    #[must_use]
    pub fn waker(&self) -> Waker {
        self.handle.waker()
    }
}

impl Cluster {
    /// Opens a producer. Only one publisher can use a name: this one replaces an earlier one. So open it once for the whole program,
    /// and use [`into_shared`](Publisher::into_shared) for several threads. Several processes need one name each. Names have 1 to
    /// 255 bytes and no control characters.
    ///
    /// The cluster remembers the name and its next sequence until you [delete](Self::delete_producer) it, so events that are
    /// sent again are written only once. It remembers up to `producers.names_max` names (a setting of the nodes), and the
    /// offsets of a producer's events until it is idle for `producers.window`.
    ///
    /// # Errors
    /// The name is not allowed, there are too many producers, or there is no leader in time.
    pub fn publisher(&self, name: &str) -> Result<Publisher, Error> {
        Publisher::open(self, name, false)
    }

    /// Opens a producer with a random name. The cluster forgets it when the publisher is dropped.
    ///
    /// # Errors
    /// There are too many producers, or there is no leader in time.
    pub fn anonymous_publisher(&self) -> Result<Publisher, Error> {
        Publisher::open(self, &self.random_producer_name(), true)
    }

    pub(super) fn random_producer_name(&self) -> String {
        self.anonymous_name(self.system.random(), self.system.random())
    }

    pub(super) fn anonymous_name(&self, high: u64, low: u64) -> String {
        // With a certificate, only names that start with the client's name are always allowed.
        let owner = self.certificate_name.as_ref().map_or_else(String::new, |name| format!("{name}/"));
        format!("{owner}anonymous-{high:016x}{low:016x}")
    }

    #[doc(hidden)]
    pub fn publisher_for_tables(&self) -> Result<Publisher, Error> {
        self.open_for_tables(&self.random_producer_name())
    }

    /// From now on, the cluster stores no event that an earlier publisher with this name has sent.
    pub(super) fn open_for_tables(&self, name: &str) -> Result<Publisher, Error> {
        let publisher = Publisher::open(&self.clone().with_retry_forever(false), name, true)?;
        publisher.handle.lock()?.queue.requests.is_of_table = true;
        Ok(publisher)
    }
}

impl Client for Publisher {}

impl Wait for Publisher {
    fn prepare_wait(&mut self) -> Duration {
        self.handle.leave_to_event_loop();
        let Ok(mut engine) = self.handle.lock() else { return Duration::ZERO };
        engine.queue.step();
        let core = &engine.queue.requests;
        let has_acks = !self.acks.is_empty() || !core.acks.is_empty() || !core.refusals.is_empty();
        if has_acks || engine.queue.fatal().is_some() || engine.queue.links.is_woken() {
            return Duration::ZERO;
        }
        let idle = engine.outbox().is_empty();
        // A later `poll` compares the repeated events.
        let idle_limit = if engine.queue.requests.unreported > 0 { refusals::QUIET } else { Duration::MAX };
        let limit = if idle { idle_limit } else { engine.queue.until_no_progress(0) };
        engine.queue.links.prepare_wait().min(limit)
    }

    fn finish_wait(&mut self) {
        if let Ok(mut engine) = self.handle.lock() {
            engine.queue.links.finish_wait();
        }
    }

    fn spin(&self) -> Duration {
        self.handle.lock().map_or(Duration::ZERO, |engine| engine.queue.cluster().spin)
    }

    fn set_timer(&mut self, after: Duration) -> Result<(), Error> {
        self.handle.lock()?.queue.links.set_timer(after).map_err(Error::system("set a timer"))
    }
}

impl AsFd for Publisher {
    /// Readable when the network has something for this client. Prefer [`wait`](crate::wait), which also knows its timers. From now
    /// on the publisher works only during calls.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.handle.leave_to_event_loop();
        self.handle.as_fd()
    }
}

impl AsRawFd for Publisher {
    /// The same as [`as_fd`](AsFd::as_fd).
    fn as_raw_fd(&self) -> RawFd {
        self.as_fd().as_raw_fd()
    }
}

impl std::fmt::Debug for Publisher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.handle.describe("Publisher", f)
    }
}
