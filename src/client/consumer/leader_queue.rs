//! A consumer's queue to the leader: when it sends and receives, and how calls wait for it.
//!
//! This wraps the general [`Queue`], and adds the timers of a consumer. A system call for each event would be slow, so a busy consumer
//! sends and receives (makes a *turn*) about once a millisecond. If the lease has ended and the leader stays silent, the connection is
//! closed. `requests.rs` has the requests themselves.
//!
//! The *lease* is the time for which the leader's assignment of partitions is valid. Each turn and each wait can send queued requests,
//! which open partitions and store positions and outputs in the cluster. A set of partitions has one bit for each partition.
//!
//! The *descriptor* is the file descriptor on which a caller, such as an event loop, waits for all connections of the consumer.

use std::time::Duration;

use tercet_core::base::clock::NS_PER_MS;
use tercet_core::entry::partitions_in;
use tercet_core::protocol::client::{Purpose, ServerMessage};

use super::engine::{Deadline, Engine};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::links::{LinkRef, Links, Waker};
use crate::requests::queue::{Answer, Queue, Requests, SHORT_WAIT};
use crate::requests::single::Requester;
use crate::system::ns;

/// A busy caller sends and receives at least this often.
const TURN_INTERVAL_NS: u64 = NS_PER_MS;

/// The queue holds the engine, because it needs the engine's requests at each turn.
impl Requests for Engine {
    fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    fn waiting_events(&self) -> usize {
        self.requests.waiting_events()
    }

    fn expects_answer(&self) -> bool {
        self.requests.expects_answer()
    }

    fn send(&mut self, links: &mut Links, link: LinkRef) {
        self.requests.send(links, link);
    }

    fn rewind(&mut self) {
        self.requests.rewind();
    }

    fn on_answer<'a>(
        &mut self,
        links: &mut Links,
        link: LinkRef,
        message: &ServerMessage<'a>,
    ) -> Result<Answer<'a>, Error> {
        self.requests.on_answer(links, link, message)
    }
}

pub(super) struct LeaderQueue {
    queue: Queue<Engine>,
    /// There was no request after the last turn, so the timeout begins with the next turn.
    was_idle: bool,
    /// The last result of `take_woken`.
    was_woken: bool,
    /// When the lease was last valid, in the time of `Links::active_ns`.
    allowed_ns: u64,
    /// The cluster has refused outputs, and no warning has said so yet.
    has_refused_outputs: bool,
}

impl LeaderQueue {
    /// `expected` is `cluster` with the id that the readers have seen, so positions go to the same cluster. Status requests use `cluster`,
    /// because control connections get another id.
    pub(super) fn new(cluster: &Cluster, expected: &Cluster, engine: Engine) -> Result<Self, Error> {
        let links = Requester::with_purpose(expected, Purpose::Publisher)?.into_links();
        Ok(Self {
            queue: Queue::new(cluster, links, engine),
            was_idle: true,
            was_woken: false,
            allowed_ns: 0,
            has_refused_outputs: false,
        })
    }

    /// From now on, a node that refuses permanently or belongs to another cluster only counts as unreachable.
    pub(super) const fn tolerate_refusals(&mut self) {
        self.queue.links.tolerate_refusals();
    }

    pub(super) const fn cluster(&self) -> &Cluster {
        self.queue.cluster()
    }

    pub(super) const fn engine(&self) -> &Engine {
        &self.queue.requests
    }

    pub(super) const fn engine_mut(&mut self) -> &mut Engine {
        &mut self.queue.requests
    }

    pub(super) fn waker(&self) -> Waker {
        self.queue.links.waker()
    }

    /// Whether a waker was used since the last call. A signal doesn't count: the program's check reacts to it.
    pub(super) fn take_woken(&mut self) -> bool {
        self.queue.links.take_signalled();
        self.was_woken = self.queue.links.take_woken_by_waker();
        self.was_woken
    }

    /// The last result of [`take_woken`](Self::take_woken).
    pub(super) const fn was_woken(&self) -> bool {
        self.was_woken
    }

    /// Whether a waker has ended the last call, or was used since.
    pub(super) const fn has_seen_waker(&self) -> bool {
        self.was_woken || self.queue.links.is_woken_by_waker()
    }

    pub(super) fn now_ns(&self) -> u64 {
        self.queue.links.now_ns()
    }

    pub(super) fn deadline_after(&self, timeout: Duration) -> Deadline {
        Deadline(self.now_ns().saturating_add(ns(timeout)))
    }

    pub(super) fn until(&self, deadline: Deadline) -> Duration {
        Duration::from_nanos(deadline.0.saturating_sub(self.now_ns()))
    }

    pub(super) const fn links(&self) -> &Links {
        &self.queue.links
    }

    pub(super) fn is_idle(&self) -> bool {
        self.engine().requests.is_empty()
    }

    pub(super) fn is_connected(&self) -> bool {
        self.queue.links.ready().next().is_some()
    }

    /// Whether the leader lets this program start events.
    pub(super) fn is_allowed(&self) -> bool {
        self.engine().worker().is_allowed(self.now_ns())
    }

    /// Sends the new requests of these partitions now, unless later outputs can join them.
    pub(super) fn send_soon(&mut self, partitions: u64) -> Result<(), Error> {
        if partitions == 0 {
            return Ok(());
        }
        let requests = &self.engine().requests;
        let is_full = partitions_in(partitions).any(|partition| requests.advances()[partition].is_full());
        if is_full || !requests.expects_answer() { self.turn(Duration::ZERO) } else { self.turn_if_due() }
    }

    pub(super) fn turn_if_due(&mut self) -> Result<(), Error> {
        // A handler that uses the waker gets no further event.
        let is_due = self.queue.since_turn_ns() >= TURN_INTERVAL_NS || self.queue.links.has_pending_wake();
        if is_due { self.turn(Duration::ZERO) } else { Ok(()) }
    }

    /// Sends requests, and receives answers for at most `timeout`.
    pub(super) fn turn(&mut self, timeout: Duration) -> Result<(), Error> {
        self.begin_turn()?;
        let result = self.queue.turn(timeout.min(self.until_worker_is_due()));
        self.end_turn().and(result)
    }

    fn until_worker_is_due(&self) -> Duration {
        let worker = self.engine().worker();
        let now_ns = self.now_ns();
        worker.until_silent(now_ns).min(self.engine().requests.until_retry(now_ns))
    }

    fn begin_turn(&mut self) -> Result<(), Error> {
        if self.was_idle && !self.is_idle() {
            self.queue.restart_timeout();
        }
        self.check()
    }

    /// Disconnects a silent leader once the lease has ended. Ends the consumer if the cluster has refused outputs.
    fn end_turn(&mut self) -> Result<(), Error> {
        let now_ns = self.queue.turned_ns();
        self.engine_mut().turn_ns = now_ns;
        self.was_idle = self.is_idle();
        let worker = self.engine().worker();
        if worker.is_allowed(now_ns) {
            self.allowed_ns = self.queue.links.active_ns();
        } else if let Some(link) = self.queue.open_link().filter(|_| worker.until_silent(now_ns).is_zero()) {
            self.queue.links.disconnect(link, "the node is silent");
            self.queue.step();
        }
        let Some(refusal) = self.engine_mut().requests.take_refusal() else { return Ok(()) };
        // A last request stores the position before the refused outputs. This waits up to a second for its answer.
        self.queue.finish(SHORT_WAIT);
        // Other partitions may have got the same refusal meanwhile.
        self.engine_mut().requests.take_refusal();
        self.has_refused_outputs = true;
        Err(self.end(refusal))
    }

    pub(super) const fn has_refused_outputs(&self) -> bool {
        self.has_refused_outputs
    }

    /// Like [`has_refused_outputs`](Self::has_refused_outputs), for a caller that gives the warning.
    pub(super) fn take_refused_outputs(&mut self) -> bool {
        std::mem::take(&mut self.has_refused_outputs)
    }

    /// Ends the consumer: `check` returns this error from now on.
    pub(super) fn end(&mut self, error: Error) -> Error {
        self.queue.end(error)
    }

    /// The caller then waits for the descriptor, for at most the returned time.
    pub(super) fn prepare_wait(&mut self) -> Result<Duration, Error> {
        let requests = &self.engine().requests;
        let has_unsent =
            partitions_in(requests.storing()).any(|partition| requests.advances()[partition].has_unsent());
        if has_unsent || self.queue.links.prepare_wait().min(self.until_worker_is_due()).is_zero() {
            // Unsent requests and expired timers need a turn before the wait.
            self.turn(Duration::ZERO)?;
        }
        let limit = self.queue.links.prepare_wait().min(self.until_worker_is_due());
        Ok(if self.queue.links.is_woken() { Duration::ZERO } else { limit })
    }

    /// Ends a wait for the descriptor. Unlike a waker, this ends no call.
    pub(super) fn make_readable(&mut self) -> Result<(), Error> {
        self.queue.links.set_timer(Duration::from_nanos(1)).map_err(Error::system("set a timer"))
    }

    pub(super) fn finish_wait(&mut self) {
        self.queue.links.finish_wait();
    }

    /// The time until a wait for the leader's `assignment` fails.
    pub(super) fn until_not_allowed(&self) -> Duration {
        let deadline_ns = self.allowed_ns.saturating_add(ns(self.cluster().timeout));
        Duration::from_nanos(deadline_ns.saturating_sub(self.queue.links.active_ns()))
    }

    /// An error if there was no `assignment` for too long. The nodes are then asked for the reason, for at most `limit`.
    pub(super) fn check_allowed(&mut self, limit: Duration) -> Result<(), Error> {
        if !self.until_not_allowed().is_zero() {
            return Ok(());
        }
        // The next call gets a whole timeout again.
        self.allowed_ns = self.queue.links.active_ns();
        let timeout = self.cluster().timeout;
        let obstacle = self.engine_mut().requests.take_obstacle();
        Err(obstacle.unwrap_or_else(|| {
            self.cluster().explain(self.queue.explain_timeout(timeout), limit.min(timeout))
        }))
    }

    /// Waits until there is no request.
    pub(super) fn wait_until_stored(&mut self) -> Result<(), Error> {
        while !self.is_idle() {
            self.wait_for_answers(Duration::MAX)?;
        }
        Ok(())
    }

    /// The time until a wait for answers fails.
    pub(super) fn until_no_progress(&self) -> Duration {
        if self.was_idle { self.cluster().timeout } else { self.queue.until_no_progress(0) }
    }

    pub(super) fn wait_for_answers(&mut self, limit: Duration) -> Result<(), Error> {
        self.begin_turn()?;
        let result = self.queue.wait(limit.min(self.until_worker_is_due()));
        // The leader's own reason explains a timeout better than the general error.
        let result = result.map_err(|error| match error.is_temporary() {
            true => self.engine_mut().requests.take_obstacle().unwrap_or(error),
            false => error,
        });
        self.end_turn().and(result)
    }

    /// Waits a little for the last answers. Without them, events only come again.
    pub(super) fn finish(&mut self) {
        self.queue.finish(SHORT_WAIT);
        // The queue keeps the error, and `check` returns it later.
        let _ = self.end_turn();
    }

    /// Drops all requests, and closes the connection on which the leader knows this program.
    pub(super) fn leave(&mut self) {
        if let Some(link) = self.queue.open_link() {
            self.queue.links.disconnect(link, "the program has released the consumer");
        }
        let worker = self.engine().worker().successor(&*self.cluster().system);
        self.engine_mut().restart(worker);
        self.was_idle = true;
    }

    /// The error that has ended this consumer, if there is one.
    pub(super) fn check(&self) -> Result<(), Error> {
        self.queue.check()?;
        self.queue.links.check_process()
    }
}
