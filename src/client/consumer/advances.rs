//! The requests that store the position and the outputs of one partition.
//!
//! 1. A repeated request changes nothing that is stored already: outputs have sequences, and a position is an absolute value.
//! 2. Positions and sequences only grow, so an answer also covers all earlier requests.
//! 3. While a request is in flight, the outputs of the next events share one. A request never changes once it was sent.
//! 4. After a temporary refusal, only the refused request is repeated. The leader would take none of those behind it.
//!
//! *Outputs* are the events that the handler publishes. A request stays here until it is answered, so it can go to a new leader again. The
//! methods change this list and the [`Load`], which is the sum for all partitions. Only `send` uses a connection.

use std::collections::VecDeque;

use tercet_core::base::ids::{Epoch, ProducerId, Sequence};
use tercet_core::base::limits::{BATCH_EVENTS_MAX, EVENT_BYTES_MAX};
use tercet_core::entry::{PARTITIONS, Replay};
use tercet_core::protocol::client::{Advance, ClientMessage, ConsumerOpened};

use super::outputs::Outputs;
use super::partitions::Progress;
use crate::error::Error;
use crate::links::{LinkRef, Links};
use crate::requests::queue::Answer;

struct Request {
    progress: Progress,
    /// Number of events that it marks as done.
    done: usize,
    /// The sequence of its first output, or of the next one.
    next_sequence: Sequence,
    output_count: u16,
    outputs: Vec<u8>,
    /// The progress that remains if its outputs are refused.
    before: Progress,
}

impl Request {
    /// Adds the outputs of a later event. Gives them back if they don't fit.
    fn extend(&mut self, later: Self) -> Option<Self> {
        let count = self.output_count + later.output_count;
        let bytes = self.outputs.len() + later.outputs.len();
        let has_both = self.output_count > 0 && later.output_count > 0;
        if !has_both || usize::from(count) > BATCH_EVENTS_MAX || bytes > EVENT_BYTES_MAX {
            return Some(later);
        }
        self.progress = later.progress;
        self.done += later.done;
        self.output_count = count;
        self.outputs.extend(later.outputs);
        None
    }
}

/// The finished events and the output bytes in the unanswered requests of all partitions.
#[derive(Clone, Copy, Default)]
pub(super) struct Load {
    /// Events that are done.
    done: usize,
    /// Encoded outputs.
    bytes: usize,
}

impl Load {
    pub const fn done(self) -> usize {
        self.done
    }

    pub const fn bytes(self) -> usize {
        self.bytes
    }
}

/// The unanswered requests. They are numbered, also across epochs.
#[derive(Default)]
pub(super) struct Advances {
    producer_id: ProducerId,
    epoch: Epoch,
    /// The sequence that the next output gets.
    next_sequence: Sequence,
    /// The lease's number of renewals when the partition was opened.
    renewals: u32,
    replay: Replay,
    /// The last request since the opening, answered or not.
    last: Progress,
    list: VecDeque<Request>,
    /// The number of the first request in `list`.
    first_number: u64,
    /// How many requests of `list` were sent on the current connection.
    sent: usize,
    /// The number of the first request that was never sent.
    first_new_number: u64,
    /// The leader has refused the request with this number for now, on the current connection.
    refused: Option<u64>,
}

/// The parts of a request's id.
pub(super) struct IdParts {
    pub partition: usize,
    /// Counts the requests of that partition.
    pub number: u64,
}

pub(super) const fn split_id(request_id: u64) -> IdParts {
    IdParts { partition: (request_id % PARTITIONS as u64) as usize, number: request_id / PARTITIONS as u64 }
}

impl Advances {
    pub fn open(&mut self, opened: &ConsumerOpened, renewals: u32) {
        self.producer_id = opened.producer_id;
        self.epoch = opened.epoch;
        self.renewals = renewals;
        self.replay = opened.replay;
        self.next_sequence = opened.next_sequence.max(Sequence(1));
        self.last = Progress::at_opening(opened);
    }

    pub fn check_invariants(&self) {
        assert!(self.sent <= self.list.len());
        for (request, next) in self.list.iter().zip(self.list.iter().skip(1)) {
            assert_eq!(request.next_sequence.plus(request.output_count.into()), next.next_sequence);
        }
    }

    pub const fn producer_id(&self) -> ProducerId {
        self.producer_id
    }

    pub const fn replay(&self) -> Replay {
        self.replay
    }

    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub const fn next_sequence(&self) -> Sequence {
        self.next_sequence
    }

    pub fn first_unacknowledged(&self) -> Sequence {
        self.list.front().map_or(self.next_sequence, |request| request.next_sequence)
    }

    pub const fn renewals(&self) -> u32 {
        self.renewals
    }

    pub const fn has_sent(&self) -> bool {
        self.sent > 0
    }

    /// After a lost connection, all requests count as unsent again.
    pub const fn rewind(&mut self) {
        self.sent = 0;
        self.refused = None;
    }

    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub fn has_unsent(&self) -> bool {
        self.refused.is_none() && self.list.len() > self.sent
    }

    /// Whether two unsent requests have outputs. Then the first of them is full, and waiting would not help it.
    pub fn is_full(&self) -> bool {
        self.refused.is_none()
            && self.list.range(self.sent..).filter(|request| request.output_count > 0).nth(1).is_some()
    }

    pub const fn is_refused(&self) -> bool {
        self.refused.is_some()
    }

    /// The last request, if it was never sent.
    fn last_new(&mut self) -> Option<&mut Request> {
        let is_new = self.first_number + self.list.len() as u64 > self.first_new_number;
        self.list.back_mut().filter(|_| is_new)
    }

    /// A later answer has covered this request, or the request was dropped.
    pub const fn is_settled(&self, number: u64) -> bool {
        number < self.first_number
    }

    /// `done` more events are done.
    pub fn add(&mut self, progress: Progress, done: usize, outputs: Option<Outputs>, load: &mut Load) {
        self.last = progress;
        let before = outputs.as_ref().map_or(progress, Outputs::before);
        let (output_count, outputs) = outputs.map_or((0, Vec::new()), Outputs::into_encoded);
        let output_count = u16::try_from(output_count).expect("a consumer's outputs fit into an entry");
        let next_sequence = self.next_sequence;
        self.next_sequence = next_sequence.plus(u64::from(output_count));
        load.done += done;
        load.bytes += outputs.len();
        let mut request = Request { progress, done, next_sequence, output_count, outputs, before };

        // A position that was never sent is outdated now.
        if self.last_new().is_some_and(|last| last.output_count == 0) {
            let outdated = self.list.pop_back();
            request.done += outdated.map_or(0, |last| last.done);
        }
        let added = match self.last_new() {
            Some(last) => last.extend(request),
            None => Some(request),
        };
        self.list.extend(added);
    }

    /// `may_retry`: the pause after a refusal is over. After an error, the node doesn't know the next request, which must wait.
    pub fn send(
        &mut self,
        partition: usize,
        may_retry: bool,
        links: &mut Links,
        link: LinkRef,
    ) -> Result<(), Error> {
        let end = match self.refused {
            Some(refused) => (refused - self.first_number) as usize + usize::from(may_retry),
            None => self.list.len(),
        };
        for (number, request) in (self.first_number..).zip(&self.list).take(end).skip(self.sent) {
            let Progress { position, attempts, is_outage, suspects } = request.progress;
            let advance = Advance {
                request_id: number * PARTITIONS as u64 + partition as u64,
                producer_id: self.producer_id,
                epoch: self.epoch,
                next_sequence: request.next_sequence,
                position,
                attempts,
                is_outage,
                suspects,
                event_count: request.output_count,
                bytes: &request.outputs,
            };
            let message = ClientMessage::Advance(advance);
            links.check_known(link, &message)?;
            links.send(link, &message);
            self.sent += 1;
            self.first_new_number = self.first_new_number.max(number + 1);
        }
        Ok(())
    }

    /// The request is sent again later. The answers to those behind it mean nothing.
    pub fn on_refusal(&mut self, number: u64) {
        if !self.is_settled(number) && number < self.first_number + self.sent as u64 {
            self.sent = (number - self.first_number) as usize;
            self.refused = Some(number);
        }
    }

    /// Removes the answered request and all earlier requests. The caller has checked that `number` is not settled.
    pub fn on_done(&mut self, number: u64, load: &mut Load) -> Answer<'static> {
        if number >= self.first_new_number {
            return Answer::Unexpected;
        }
        self.remove((number - self.first_number) as usize + 1, load);
        Answer::Progress
    }

    pub fn on_gap(&self, expected: Sequence) -> Answer<'static> {
        let error = Error::SequenceGap { expected: expected.0, sent: self.next_sequence.0 };
        Answer::Gap { was_acknowledged: expected < self.first_unacknowledged(), error }
    }

    fn remove(&mut self, count: usize, load: &mut Load) {
        for request in self.list.drain(..count) {
            load.done -= request.done;
            load.bytes -= request.outputs.len();
        }
        self.sent = self.sent.saturating_sub(count);
        self.first_number += count as u64;
        self.refused = self.refused.filter(|number| *number >= self.first_number);
    }

    pub fn clear(&mut self, load: &mut Load) {
        self.remove(self.list.len(), load);
    }

    pub const fn last(&self) -> Progress {
        self.last
    }

    /// Outputs were refused, so their event isn't done. False: this request has no outputs.
    pub fn take_back(&mut self, number: u64, load: &mut Load) -> bool {
        let refused = self.list.get((number - self.first_number) as usize);
        let Some(refused) = refused.filter(|request| request.output_count > 0) else { return false };
        let before = refused.before;
        // All requests are replaced by one that stores the position before the refused outputs.
        self.next_sequence = refused.next_sequence;
        self.clear(load);
        self.add(before, 0, None, load);
        true
    }
}
