//! The requests that store a consumer's position and its outputs.
//!
//! 1. A repeated request changes nothing that is stored already: outputs have sequences, and a position is an absolute value.
//! 2. Positions and sequences only grow, so an answer also covers all earlier requests.
//! 3. While a request is in flight, the outputs of the next events share one. A request never changes once it was sent.

use std::collections::VecDeque;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use super::Limit;
use super::outputs::Outputs;
use crate::base::clock::NS_PER_MS;
use crate::base::ids::{ClusterId, Offset, ProducerId, Sequence};
use crate::base::limits::{BATCH_EVENTS_MAX, EVENT_BYTES_MAX};
use crate::client::admin::Admin;
use crate::client::cluster::Cluster;
use crate::client::error::Error;
use crate::client::links::{LinkRef, Links, Waker};
use crate::client::queue::{Answer, Queue, Requests};
use crate::protocol::client::{
    Advance, AdvanceOutcome, ClientMessage, ConsumerOpened, Purpose, RequestErrorCode, ServerMessage,
};

/// Most bytes of unanswered outputs, before those of one more event.
const BYTES_MAX: usize = 8 << 20;
/// A busy caller sends and receives at least this often.
const TURN_INTERVAL_NS: u64 = NS_PER_MS;

struct Request {
    position: Offset,
    attempts: u32,
    /// Number of events that it marks as done.
    done: usize,
    /// The sequence of its first output, or of the next one.
    next_sequence: Sequence,
    output_count: u16,
    outputs: Vec<u8>,
    /// The position and attempts that remain if its outputs are refused.
    before: (Offset, u32),
}

impl Request {
    /// Adds the outputs of a later event. Gives them back if they don't fit.
    fn extend(&mut self, later: Self) -> Option<Self> {
        let (count, bytes) =
            (self.output_count + later.output_count, self.outputs.len() + later.outputs.len());
        let has_both = self.output_count > 0 && later.output_count > 0;
        if !has_both || usize::from(count) > BATCH_EVENTS_MAX || bytes > EVENT_BYTES_MAX {
            return Some(later);
        }
        (self.position, self.done, self.output_count) = (later.position, self.done + later.done, count);
        self.outputs.extend(later.outputs);
        None
    }
}

/// The unanswered requests, without the connections.
struct Advances {
    name: String,
    opened: ConsumerOpened,
    list: VecDeque<Request>,
    /// The id of the first one. The others have the next ids.
    first_id: u64,
    /// How many of them were sent on the current connection.
    sent: usize,
    /// The id of the first one that was never sent.
    first_new_id: u64,
    /// Events that they mark as done.
    done: usize,
    /// Encoded outputs.
    bytes: usize,
    next_sequence: Sequence,
    /// The cluster has refused outputs. This ends the consumer, after a last request.
    refusal: Option<Error>,
}

impl Requests for Advances {
    fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    fn waiting_events(&self) -> usize {
        self.done
    }

    fn expects_answer(&self) -> bool {
        self.sent > 0
    }

    fn rewind(&mut self) {
        self.sent = 0;
    }

    fn send(&mut self, links: &mut Links, link: LinkRef) {
        for (request_id, request) in (self.first_id..).zip(&self.list).skip(self.sent) {
            let advance = Advance {
                request_id,
                producer_id: self.opened.producer_id,
                epoch: self.opened.epoch,
                next_sequence: request.next_sequence,
                position: request.position,
                attempts: request.attempts,
                event_count: request.output_count,
                bytes: &request.outputs,
            };
            links.send(link, &ClientMessage::Advance(advance));
        }
        self.sent = self.list.len();
        self.first_new_id = self.first_id + self.sent as u64;
        links.flush(link);
    }

    fn on_answer<'a>(
        &mut self,
        links: &mut Links,
        link: LinkRef,
        message: &ServerMessage<'a>,
    ) -> Result<Answer<'a>, Error> {
        match *message {
            // A later answer has covered it, or it was sent after a refused one.
            ServerMessage::Advanced { request_id, .. }
            | ServerMessage::RequestError { request_id, code: RequestErrorCode::NotAllowed, .. }
                if request_id < self.first_id =>
            {
                Ok(Answer::Nothing)
            }
            ServerMessage::Advanced { request_id, ref outcome } => {
                self.on_advanced(links, link, request_id, outcome)
            }
            ServerMessage::RequestError { request_id, code: RequestErrorCode::NotAllowed, text } => self
                .take_back(
                    request_id,
                    Error::Refused { server: links.address_of(link), text: text.to_owned() },
                ),
            ServerMessage::RequestError { text, .. } => Ok(Answer::NotReady(text)),
            // A late answer to a request that was repeated.
            ServerMessage::ConsumerOpened(_) => Ok(Answer::Nothing),
            _ => Ok(Answer::Unexpected),
        }
    }
}

impl Advances {
    fn on_advanced(
        &mut self,
        links: &Links,
        link: LinkRef,
        id: u64,
        outcome: &AdvanceOutcome,
    ) -> Result<Answer<'static>, Error> {
        let name = || self.name.clone();
        Err(match *outcome {
            AdvanceOutcome::Done { .. } => return Ok(self.on_done(id)),
            AdvanceOutcome::SequenceGap { expected } => {
                let first = self.list.front().map_or(self.next_sequence, |request| request.next_sequence);
                let error = Error::SequenceGap { expected: expected.0, sent: self.next_sequence.0 };
                return Ok(Answer::Gap { was_acknowledged: expected < first, error });
            }
            AdvanceOutcome::Fenced { is_reset: true, .. } => Error::ConsumerReset { name: name() },
            AdvanceOutcome::Fenced { epoch, .. } => Error::ConsumerFenced { name: name(), epoch: epoch.0 },
            AdvanceOutcome::UnknownConsumer => Error::UnknownConsumer { name: name(), is_deleted: true },
            AdvanceOutcome::BadOutputs => {
                let text = "the outputs are invalid; update this program".to_owned();
                Error::Refused { server: links.address_of(link), text }
            }
        })
    }

    fn on_done(&mut self, id: u64) -> Answer<'static> {
        let last = (id - self.first_id) as usize;
        if last >= self.sent {
            return Answer::Unexpected;
        }
        for request in self.list.drain(..=last) {
            self.done -= request.done;
            self.bytes -= request.outputs.len();
        }
        (self.sent, self.first_id) = (self.sent - last - 1, id + 1);
        Answer::Progress
    }

    /// Outputs were refused, so their event isn't done. But its handler hasn't failed, so the attempt doesn't count.
    fn take_back(&mut self, id: u64, error: Error) -> Result<Answer<'static>, Error> {
        let refused = self.list.get((id - self.first_id) as usize);
        let Some(refused) = refused.filter(|request| request.output_count > 0) else { return Err(error) };
        let ((position, attempts), next_sequence) = (refused.before, refused.next_sequence);
        self.list.clear();
        (self.first_id, self.sent, self.done, self.bytes) = (self.first_new_id, 0, 0, 0);
        self.list.push_back(Request {
            position,
            attempts,
            done: 0,
            next_sequence,
            output_count: 0,
            outputs: Vec::new(),
            before: (position, attempts),
        });
        self.refusal = Some(error);
        Ok(Answer::Nothing)
    }
}

/// The consumer's queue. It makes progress only during calls.
pub(super) struct Storage {
    queue: Queue<Advances>,
    was_woken: bool,
}

impl Storage {
    /// Opens the consumer's name, which ends an earlier consumer. Also returns what is stored of it.
    pub(super) fn open(cluster: &Cluster, name: &str) -> Result<(Self, ConsumerOpened), Error> {
        let mut admin = Admin::with_purpose(cluster, Purpose::Publisher)?;
        let opened = admin.open_consumer(name, Offset::ZERO)?;
        let mut links = admin.into_links();
        links.tolerate_refusals();
        let requests = Advances {
            name: name.to_owned(),
            opened,
            list: VecDeque::new(),
            first_id: 1,
            sent: 0,
            first_new_id: 1,
            done: 0,
            bytes: 0,
            next_sequence: opened.next_sequence.max(Sequence(1)),
            refusal: None,
        };
        Ok((Self { queue: Queue::new(cluster, links, requests), was_woken: false }, opened))
    }

    pub(super) const fn cluster(&self) -> &Cluster {
        self.queue.cluster()
    }

    pub(super) fn cluster_id(&self) -> Option<ClusterId> {
        self.queue.links.cluster_id()
    }

    pub(super) const fn producer_id(&self) -> ProducerId {
        self.queue.requests.opened.producer_id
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

    pub(super) fn now_ns(&self) -> u64 {
        self.queue.links.now_ns()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.queue.requests.list.is_empty()
    }

    /// The outputs of an event, of which there are none yet. It was tried `attempts` times before.
    pub(super) fn outputs_of(&self, event: Offset, attempts: u32) -> Outputs {
        Outputs::new(event, attempts, self.queue.requests.next_sequence)
    }

    /// Whether these are the outputs of this attempt, and no others were stored since it began.
    pub(super) fn can_store(&self, outputs: &Outputs, event: Offset, attempts: u32) -> bool {
        outputs.before() == (event, attempts) && outputs.first_sequence() == self.queue.requests.next_sequence
    }

    /// Stores a position: `done` more events are done, and the next one was started `attempts` times. The outputs are written with it.
    pub(super) fn store(
        &mut self,
        position: Offset,
        attempts: u32,
        done: usize,
        outputs: Option<Outputs>,
    ) -> Result<(), Error> {
        let requests = self.queue.for_adding();
        let before = outputs.as_ref().map_or((position, attempts), Outputs::before);
        let (output_count, outputs) = outputs.map_or((0, Vec::new()), Outputs::into_encoded);
        let next_sequence = requests.next_sequence;
        requests.next_sequence = next_sequence.plus(u64::from(output_count));
        (requests.done, requests.bytes) = (requests.done + done, requests.bytes + outputs.len());
        let request = Request { position, attempts, done, next_sequence, output_count, outputs, before };
        let is_new = requests.first_id + requests.list.len() as u64 > requests.first_new_id;
        let last = requests.list.back_mut().filter(|_| is_new);
        let added = match last {
            Some(last) => last.extend(request),
            None => Some(request),
        };
        requests.list.extend(added);
        // One is in flight, and another one is full.
        let is_full = requests.list.len() > requests.sent + 1;
        if requests.sent == 0 || is_full { self.turn(Duration::ZERO) } else { self.turn_if_due() }
    }

    fn is_turn_due(&self) -> bool {
        self.queue.since_turn_ns() >= TURN_INTERVAL_NS
    }

    pub(super) fn turn_if_due(&mut self) -> Result<(), Error> {
        if !self.is_idle() && self.is_turn_due() { self.turn(Duration::ZERO) } else { Ok(()) }
    }

    /// Like [`take_woken`](Self::take_woken), for a caller that doesn't wait. Only a system call shows it, so not each call looks.
    pub(super) fn find_wake(&mut self) -> Result<bool, Error> {
        if self.is_turn_due() {
            self.turn(Duration::ZERO)?;
        }
        Ok(self.take_woken())
    }

    /// Sends requests, and receives answers for at most `timeout`.
    pub(super) fn turn(&mut self, timeout: Duration) -> Result<(), Error> {
        self.check()?;
        let result = self.queue.turn(timeout);
        self.end_if_refused().and(result)
    }

    fn end_if_refused(&mut self) -> Result<(), Error> {
        let Some(refusal) = self.queue.requests.refusal.take() else { return Ok(()) };
        self.queue.finish();
        Err(self.queue.end(refusal))
    }

    /// The caller then waits for the descriptor, for at most the returned time.
    pub(super) fn prepare_wait(&mut self) -> Result<Duration, Error> {
        let has_unsent = self.queue.requests.list.len() > self.queue.requests.sent;
        if has_unsent || self.queue.links.prepare_wait().is_zero() {
            // Otherwise a timer has expired, for example.
            self.turn(Duration::ZERO)?;
        }
        let limit = self.queue.links.prepare_wait();
        Ok(if self.queue.links.is_woken() { Duration::ZERO } else { limit })
    }

    pub(super) fn finish_wait(&mut self) {
        self.queue.links.finish_wait();
    }

    /// Waits until there is no request.
    pub(super) fn wait_until_stored(&mut self) -> Result<(), Error> {
        while !self.is_idle() {
            self.wait_for_answers(Duration::MAX)?;
        }
        Ok(())
    }

    /// Waits until at most `done_max` events are done without an answer. Zero: until there is no request. False: the time is over, or
    /// a waker has ended the wait.
    pub(super) fn wait_unless_woken(&mut self, done_max: usize, limit: Limit) -> Result<bool, Error> {
        while !self.has_stored(done_max) {
            let left = limit.left();
            self.wait_for_answers(left)?;
            if self.take_woken() {
                return Ok(false);
            }
            if left.is_zero() {
                return Ok(self.has_stored(done_max));
            }
        }
        Ok(true)
    }

    pub(super) fn has_stored(&self, done_max: usize) -> bool {
        let is_below = self.queue.requests.done <= done_max && self.queue.requests.bytes <= BYTES_MAX;
        is_below && (done_max > 0 || self.is_idle())
    }

    /// The time until a wait for answers fails.
    pub(super) fn until_no_progress(&self) -> Duration {
        self.queue.until_no_progress(0)
    }

    fn wait_for_answers(&mut self, limit: Duration) -> Result<(), Error> {
        self.check()?;
        let result = self.queue.wait(limit);
        self.end_if_refused().and(result)
    }

    /// Waits a little for the last answers.
    pub(super) fn finish(&mut self) {
        self.queue.finish();
        // `check` returns the error.
        let _ = self.end_if_refused();
    }

    /// The error that has ended this consumer, if there is one.
    pub(super) fn check(&self) -> Result<(), Error> {
        self.queue.check()?;
        self.queue.links.check_process()
    }
}

impl AsFd for Storage {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.queue.links.as_fd()
    }
}
