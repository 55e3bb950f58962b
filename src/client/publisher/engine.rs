//! Decides when a publisher sends, and when its caller waits. Calls and the publisher's thread share this state under one lock.
//!
//! A packet for each event limits the rate, but waiting for a full frame delays a quiet program. So an event leaves at once if no other
//! event waits for an acknowledgement, or if a frame is full. Otherwise it leaves with the next *turn*, which sends and receives once.
//! A *window* limits the unacknowledged events; while it is full, `send` waits.

use std::time::Duration;

use tercet_core::base::clock::NS_PER_MS;
use tercet_core::base::ids::Sequence;
use tercet_core::protocol::client::Purpose;

use super::core::Core;
use super::event::Event;
use super::outbox::{FRAME_BYTES, Outbox, WINDOW_BYTES, WINDOW_EVENTS, forget_offsets};
use super::waiters::Waiters;
use super::worker::{LINGER, LastWork, State, Worker};
use crate::cluster::Cluster;
use crate::cluster::notice::Notice;
use crate::due_time::Timing;
use crate::error::Error;
use crate::error::warn::warn;
use crate::links::Links;
use crate::requests::queue::{Queue, SHORT_WAIT, TURN_MAX};

/// Runs of acknowledgements that can wait for [`Publisher::poll`](super::Publisher::poll).
const ACKS_HELD_MAX: usize = if cfg!(test) { 100 } else { 1 << 18 };
/// Without a thread, `send` receives answers if no other call has done that for this long.
const RECEIVE_IN_SEND_AFTER_NS: u64 = 10 * NS_PER_MS;
const INBOX_BYTES: usize = 64 << 10;
/// How long an idle publisher waits for a connection before it looks again.
const IDLE_WAIT_MAX: Duration = Duration::from_millis(50);

pub(super) struct Engine {
    pub(super) queue: Queue<Core>,
    /// The maximum number of unacknowledged events.
    pub(super) window: usize,
    /// No event waits for others.
    pub(super) has_no_delay: bool,
    /// The state of the publisher's thread.
    pub(super) worker: Worker,
    pub(super) last_work: LastWork,
    /// Events that the thread has seen acknowledged since the last call. A program that polls until nothing is in flight must
    /// not miss their acknowledgements.
    pub(super) unnoticed: usize,
    /// The caller takes acknowledgements.
    pub(super) is_polled: bool,
    /// The caller sends on without waiting for acknowledgements, so `poll` compares repeated events only in a pause.
    pub(super) defers_comparison: bool,
    /// `close` has reported the unacknowledged events, so dropping the publisher neither waits nor warns.
    is_closed: bool,
    /// Threads that share this publisher and wait.
    pub(super) waiters: Waiters,
}

impl Engine {
    pub(super) fn open(cluster: &Cluster, name: &str, is_anonymous: bool) -> Result<Self, Error> {
        let links = Links::new(cluster, Purpose::Publisher, INBOX_BYTES, true)?;
        let state = if cluster.system.has_threads() { State::None } else { State::Unwanted };
        let mut engine = Self {
            queue: Queue::new(cluster, links, Core::new(cluster, name, is_anonymous)),
            window: WINDOW_EVENTS,
            has_no_delay: false,
            worker: Worker { state, ..Worker::default() },
            last_work: LastWork::new(),
            unnoticed: 0,
            is_polled: false,
            defers_comparison: false,
            is_closed: false,
            waiters: Waiters::default(),
        };
        engine.wait_until_open(cluster)?;
        Ok(engine)
    }

    fn wait_until_open(&mut self, cluster: &Cluster) -> Result<(), Error> {
        let started = cluster.start_stopwatch();
        let mut notice = Notice::new(cluster, cluster.timeout);
        while self.queue.requests.identity.is_none() {
            let left = cluster.timeout.saturating_sub(started.elapsed());
            let explain = |waited| cluster.explain(self.queue.explain_timeout(waited), waited);
            if left.is_zero() {
                return Err(explain(cluster.timeout));
            }
            notice.give_when_due(explain);
            self.turn(left.min(TURN_MAX))?;
        }
        // The producer is open, so from now on a node that refuses it only counts as unreachable.
        self.queue.links.tolerate_refusals();
        Ok(())
    }

    /// Takes an event, and sends it if that is worthwhile. `None`: the window is full. `held`: runs of acknowledgements that the
    /// caller already has.
    pub(super) fn try_send(
        &mut self,
        event: &Event<'_>,
        timing: Timing<'_>,
        held: usize,
    ) -> Result<Option<Sequence>, Error> {
        self.receive_if_overdue()?;
        self.queue.check()?;
        if self.is_window_full()
            || (self.queue.requests.repetition.is_some() && !self.is_ready_during_repetition()?)
        {
            return Ok(None);
        }

        let core = &mut self.queue.requests;
        let held = held + core.acks.len() + core.refusals.len();
        if held >= ACKS_HELD_MAX {
            if self.is_polled || core.refusals.len() >= ACKS_HELD_MAX / 2 {
                return Err(Error::AcksNotTaken { held });
            }
            // A program that never polls must not get that error, so its acknowledgements are merged.
            forget_offsets(&mut core.acks);
        }

        let is_first = core.outbox.is_empty();
        let sequence = core.push(event, timing)?;
        self.queue.requests.note_pending();
        let has_sent_full_frame = self.send_if_worthwhile();
        // The event has left before these readings of the clock.
        if is_first {
            self.queue.restart_timeout();
            self.queue.requests.notice.restart();
        }
        // The calls are sending by themselves, so the thread can pause, unless another caller waits for it.
        if has_sent_full_frame && self.waiters.is_empty() {
            self.last_work.note();
        }
        Ok(Some(sequence))
    }

    /// A program without a thread that only sends would otherwise never learn of a new leader.
    fn receive_if_overdue(&mut self) -> Result<(), Error> {
        if self.worker.state != State::Unwanted
            || self.outbox().is_empty()
            || self.queue.since_turn_ns() < RECEIVE_IN_SEND_AFTER_NS
        {
            return Ok(());
        }
        self.turn_in_background()?;
        // An event loop may wait for the answers that this turn has taken. If this fails, it gets them at its next timer.
        let _ = self.queue.links.set_timer(LINGER);
        Ok(())
    }

    /// Sends a single event or a full frame at once. By default, other events wait for the next turn. True: a full frame was sent.
    fn send_if_worthwhile(&mut self) -> bool {
        let events = self.outbox().unsent_events();
        let bytes = self.outbox().unsent_bytes();
        let is_full = events >= self.outbox().frame_events() || bytes >= FRAME_BYTES;
        if is_full || self.has_no_delay || self.outbox().awaiting_ack() == 0 {
            self.queue.step();
        }
        is_full && self.outbox().unsent_events() < events
    }

    #[inline]
    pub(super) fn is_window_full(&self) -> bool {
        let window =
            self.queue.requests.calls.as_ref().map_or(self.window, |calls| calls.window.min(self.window));
        self.outbox().len() >= window || self.outbox().len_bytes() >= WINDOW_BYTES
    }

    pub(super) const fn outbox(&self) -> &Outbox {
        &self.queue.requests.outbox
    }

    /// Like [`try_send`](Self::try_send), but waits while the window is full.
    pub(super) fn send(
        &mut self,
        event: &Event<'_>,
        timing: Timing<'_>,
        held: usize,
    ) -> Result<Sequence, Error> {
        loop {
            if let Some(sequence) = self.try_send(event, timing, held)? {
                return Ok(sequence);
            }
            self.wait(Duration::MAX)?;
        }
    }

    pub(super) fn wait_for_acks_before(&mut self, end: Sequence) -> Result<(), Error> {
        while self.outbox().first() < end {
            self.queue.check()?;
            self.wait(Duration::MAX)?;
        }
        Ok(())
    }

    /// The result of `close`, after this result of `flush`.
    pub(super) fn close_after(&mut self, flushed: Result<(), Error>) -> Result<(), Error> {
        let waiting = self.close();
        match flushed {
            Err(Error::IdReused { .. } | Error::SequenceReused { .. }) if waiting == 0 => flushed,
            Err(reason @ (Error::IdReused { .. } | Error::SequenceReused { .. })) => {
                warn(format_args!(
                    "{} has {waiting} more events with such an error",
                    self.queue.requests.describe()
                ));
                Err(reason)
            }
            _ => flushed.map_err(|reason| Error::NotFlushed { waiting, reason: Box::new(reason) }),
        }
    }

    /// After the wait of `publish`: the error for this event, if it is another event than the stored one.
    pub(super) fn check_published(&mut self, sequence: Sequence) -> Result<(), Error> {
        let verified = self.verify_repetition();
        let refused = self.queue.requests.report_refusal(|refused| refused == sequence);
        match verified {
            Ok(()) => refused,
            Err(Error::SequenceReused { .. }) => verified,
            Err(reason) => {
                refused.and(Err(Error::NotAcknowledged { sequence: sequence.0, reason: Box::new(reason) }))
            }
        }
    }

    /// Whether the thread has nothing to wait for.
    pub(super) fn is_idle(&self) -> bool {
        !self.queue.has_work() && (self.queue.fatal().is_some() || !self.queue.links.is_connecting())
    }

    pub(super) fn turn(&mut self, timeout: Duration) -> Result<(), Error> {
        let result = self.queue.turn(timeout);
        self.note_call();
        result
    }

    /// See [`Queue::turn_directly`]. The whole turn before it has noted the call.
    pub(super) fn turn_directly(&mut self) -> Result<bool, Error> {
        self.queue.turn_directly(self.outbox().unsent_events() > 0)
    }

    /// See [`Queue::wait`].
    pub(super) fn wait(&mut self, limit: Duration) -> Result<(), Error> {
        let result = self.queue.wait(limit);
        self.note_call();
        result.or_else(|error| self.queue.cluster().tolerate("publisher", &self.queue.requests.name, error))
    }

    /// A call has done the thread's work.
    fn note_call(&mut self) {
        self.give_notice();
        self.unnoticed = 0;
        self.last_work.note();
        self.worker.forget_timer();
    }

    /// Logs once why events wait.
    fn give_notice(&mut self) {
        if self.queue.has_work()
            && let Some(waited) = self.queue.requests.notice.take_due()
        {
            let reason = self.queue.explain_timeout(waited);
            warn(format_args!("{} waits, and retries: {reason}", self.queue.requests.describe()));
        }
    }

    /// The thread's turn. Returns how long it can wait for the network. It causes no timeout of the caller.
    pub(super) fn turn_in_background(&mut self) -> Result<Duration, Error> {
        if self.queue.fatal().is_some() {
            return Ok(Duration::ZERO);
        }
        // This turn must not count as time that the caller has waited, so the value is restored below.
        let idle = self.queue.links.idle;
        let waiting = self.outbox().len();
        let result = self.queue.turn(Duration::ZERO);
        self.give_notice();
        self.unnoticed += waiting - self.outbox().len();
        // A call can send an event while the idle thread waits. That event's deadline is earlier, so this wait is short.
        let limit_max = if self.queue.has_work() { TURN_MAX } else { IDLE_WAIT_MAX };
        let limit = self.queue.links.prepare_wait().min(limit_max);
        self.queue.links.idle = idle;
        self.waiters.wake(&mut self.queue);
        result.map(|()| limit)
    }

    /// Turns off the wait and the warnings at the publisher's end. Returns the number of unacknowledged events, which the caller must
    /// report.
    pub(super) fn close(&mut self) -> usize {
        self.is_closed = true;
        self.queue.requests.forget_pending();
        self.outbox().len() + self.queue.requests.unreported
    }

    /// Waits for the last acknowledgements, and logs what is left.
    pub(super) fn finish(&mut self) {
        if !self.is_closed && !std::thread::panicking() {
            // Publishers that end one after the other must not each wait for a whole timeout.
            let left = self.queue.until_no_progress(0).max(SHORT_WAIT);
            self.queue.finish(self.queue.last_wait().min(left));
            if let Err(error) = self.queue.requests.report_refusal(|_| true) {
                warn(format_args!("{} has ended with an error: {error}", self.queue.requests.describe()));
            }
        }
        if let Some(text) = self.queue.requests.describe_loss(self.queue.fatal()).filter(|_| !self.is_closed)
        {
            warn(text);
        }
        if let Some(link) = self.queue.open_link() {
            // This deletes an anonymous producer in the cluster.
            self.queue.requests.release(&mut self.queue.links, link);
        }
    }
}
