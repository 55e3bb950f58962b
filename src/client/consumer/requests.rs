//! All requests of a consumer to the leader, without the connections: `work`, opening partitions, and their positions.
//!
//! The queue calls this file to send requests and to interpret answers. The engine later takes the results, such as opened and lost
//! partitions. A request's id shows its kind and its partition.
//!
//! A publisher closes its connection after a temporary refusal. For a consumer, the leader would take that as the end of the worker. So
//! the connection stays open, and the refused request is repeated after a pause.
//!
//! `work` is the heartbeat, whose reply assigns the partitions for a limited time (the *lease*). Two other requests change the cluster:
//! opening a partition fences its earlier program, and an *advance* stores a position with the events that the handler has published.

use std::time::Duration;

use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
use tercet_core::base::ids::ProducerId;
use tercet_core::entry::{PARTITIONS, partition_name, partitions_in};
use tercet_core::protocol::client::{
    AdvanceOutcome, ClientMessage, ConsumerOpened, Opening, RequestErrorCode, ServerMessage, Suspects,
};

use super::advances::{Advances, IdParts, Load, split_id};
use super::outputs::Outputs;
use super::partitions::Progress;
use super::worker::{WORK_ID, Worker};
use crate::error::Error;
use crate::error::warn::warn;
use crate::links::{LinkRef, Links};
use crate::requests::queue::{Answer, Requests};
use crate::requests::single::{Verdict, judge_consumer_error};

/// This bit is set in the id of a request that opens a partition. The low bits are the partition's number.
const OPEN_ID: u64 = 1 << 62;
/// The shortest and the longest pause before a refused request is repeated.
const PAUSE_MIN_NS: u64 = 10 * NS_PER_MS;
const PAUSE_MAX_NS: u64 = 500 * NS_PER_MS;

/// The leader refuses requests for now. The connection stays open, because the leader takes a closed connection as the end of the worker.
struct Hold {
    since_ns: u64,
    retry_ns: u64,
    has_warned: bool,
}

/// Each set has a bit for each partition.
pub(super) struct ConsumerRequests {
    worker: Worker,
    /// One for each partition.
    advances: Vec<Advances>,
    /// The partitions with unanswered requests.
    storing: u64,
    load: Load,
    /// Partitions to open.
    opening: u64,
    /// The partitions whose request to open was sent on this connection.
    opening_sent: u64,
    /// Answers that the engine hasn't seen yet.
    opened: Vec<(usize, ConsumerOpened)>,
    /// The partitions that other programs have opened, until the engine takes this set.
    lost: u64,
    /// Why the leader has not opened a partition yet, or not taken outputs.
    obstacle: Option<Error>,
    hold: Option<Hold>,
    /// The cluster has refused outputs. This ends the consumer, after a last request.
    refusal: Option<Error>,
}

impl Requests for ConsumerRequests {
    fn is_empty(&self) -> bool {
        self.storing | self.opening == 0
    }

    fn waiting_events(&self) -> usize {
        self.load.done()
    }

    fn expects_answer(&self) -> bool {
        self.opening_sent != 0
            || partitions_in(self.storing).any(|partition| self.advances[partition].has_sent())
    }

    fn rewind(&mut self) {
        partitions_in(self.storing).for_each(|partition| self.advances[partition].rewind());
        self.opening_sent = 0;
        self.hold = None;
        self.worker.interrupt();
        self.cancel_unwanted_opens();
    }

    fn send(&mut self, links: &mut Links, link: LinkRef) {
        let may_retry = self.take_retry(links);
        self.worker.send(self.hold.is_some(), links, link);

        // Opening a partition fences the program that has it, so this needs a valid assignment.
        let unsent = self.opening & !self.opening_sent & self.worker.lease().assigned();
        if unsent != 0 && may_retry && self.worker.is_allowed(links.now_ns()) {
            for partition in partitions_in(unsent) {
                let request_id = OPEN_ID | partition as u64;
                let name = &self.name_of(partition);
                let opening = Opening::Continue { filter: self.worker.filter(), table: self.worker.table() };
                links.send(link, &ClientMessage::OpenConsumer { request_id, name, opening });
            }
            self.opening_sent |= unsent;
        }

        for partition in partitions_in(self.storing) {
            if let Err(error) = self.advances[partition].send(partition, may_retry, links, link) {
                self.obstacle = Some(error);
            }
        }
        links.flush(link);
    }

    fn on_answer<'a>(
        &mut self,
        links: &mut Links,
        link: LinkRef,
        message: &ServerMessage<'a>,
    ) -> Result<Answer<'a>, Error> {
        let refused = |text: &str| Error::Refused { server: links.address_of(link), text: text.to_owned() };
        match *message {
            // An assignment doesn't count as progress, so the other requests still reach their timeout.
            ServerMessage::Assignment(ref reply) => {
                self.worker.on_reply(reply, links.now_ns());
                self.cancel_unwanted_opens();
            }
            ServerMessage::ConsumerOpened(opened) => return Ok(self.on_opened(opened)),
            ServerMessage::Advanced { request_id, outcome } => {
                return self.on_advanced(request_id, outcome, links.now_ns(), refused);
            }
            ServerMessage::RequestError { request_id, code: RequestErrorCode::NotAllowed, text } => {
                self.on_refusal(request_id, refused(text))?;
            }
            ServerMessage::RequestError { request_id, code, text } => {
                let obstacle = match judge_consumer_error::<()>(self.worker.name(), message) {
                    Some(Verdict::Failed(error)) => return Err(error),
                    Some(Verdict::Retry(obstacle)) => obstacle,
                    _ => (code == RequestErrorCode::StorageFull)
                        .then(|| Error::TablesFull { text: text.to_owned() }),
                };
                let is_for_now = obstacle.is_some() && request_id & WORK_ID == 0;
                self.obstacle = obstacle.or(self.obstacle.take());
                // `NotReady` makes the queue reconnect. Only an opening or an advance is retried on the same connection.
                if !is_for_now {
                    return Ok(Answer::NotReady(text));
                }
                self.hold(request_id, text, links.now_ns());
            }
            _ => return Ok(Answer::Unexpected),
        }
        Ok(Answer::Nothing)
    }
}

impl ConsumerRequests {
    pub fn new(worker: Worker) -> Self {
        let count = if worker.is_shared() { PARTITIONS } else { 1 };
        Self {
            worker,
            advances: (0..count).map(|_| Advances::default()).collect(),
            storing: 0,
            load: Load::default(),
            opening: 0,
            opening_sent: 0,
            opened: Vec::new(),
            lost: 0,
            obstacle: None,
            hold: None,
            refusal: None,
        }
    }

    /// The name under which the cluster stores a partition.
    pub fn name_of(&self, partition: usize) -> String {
        let name = self.worker.name();
        if self.worker.is_shared() { partition_name(name, partition) } else { name.to_owned() }
    }

    pub fn check_invariants(&self) {
        for (partition, advances) in self.advances.iter().enumerate() {
            assert_eq!(self.storing & 1 << partition == 0, advances.is_empty());
            advances.check_invariants();
        }
        assert_eq!(self.opening_sent & !self.opening, 0);
        assert!(self.storing != 0 || self.load.done() + self.load.bytes() == 0);
    }

    pub const fn worker(&self) -> &Worker {
        &self.worker
    }

    pub const fn worker_mut(&mut self) -> &mut Worker {
        &mut self.worker
    }

    /// One for each partition.
    pub fn advances(&self) -> &[Advances] {
        &self.advances
    }

    /// The lowest id of the partitions that this program has opened. Zero: it has opened none.
    pub fn first_producer_id(&self) -> ProducerId {
        let ids = self.advances.iter().map(Advances::producer_id);
        ids.filter(|id| *id != ProducerId::ZERO).min().unwrap_or_default()
    }

    pub const fn storing(&self) -> u64 {
        self.storing
    }

    pub const fn opening(&self) -> u64 {
        self.opening
    }

    pub const fn load(&self) -> Load {
        self.load
    }

    /// The leader has refused this request for now.
    fn hold(&mut self, request_id: u64, reason: &str, now_ns: u64) {
        let IdParts { partition, number } = split_id(request_id);
        match self.advances.get_mut(partition).filter(|_| request_id & OPEN_ID == 0) {
            Some(advances) => advances.on_refusal(number),
            None => self.opening_sent &= !(1 << partition),
        }
        self.cancel_unwanted_opens();
        let hold = self.hold.get_or_insert(Hold {
            since_ns: now_ns,
            retry_ns: now_ns + PAUSE_MIN_NS,
            has_warned: false,
        });
        if now_ns >= hold.since_ns + NS_PER_S && !hold.has_warned {
            hold.has_warned = true;
            warn(format_args!("consumer '{}' waits, and retries: {reason}", self.worker.name()));
        }
    }

    /// Whether refused requests may be sent now. If so, this starts the next pause, or ends the hold if nothing is refused any more.
    fn take_retry(&mut self, links: &Links) -> bool {
        let Some(hold) = &mut self.hold else { return true };
        let now_ns = links.now_ns();
        if self.opening == 0 && !self.advances.iter().any(Advances::is_refused) {
            if hold.has_warned {
                tracing::info!("consumer '{}' continues", self.worker.name());
            }
            self.hold = None;
        } else if now_ns >= hold.retry_ns {
            // The pause is a quarter of the time waited so far, so a long refusal causes few retries.
            hold.retry_ns = now_ns + ((now_ns - hold.since_ns) / 4).clamp(PAUSE_MIN_NS, PAUSE_MAX_NS);
        } else {
            return false;
        }
        true
    }

    /// The time until refused requests are repeated. If it is over, the requests wait for a connection.
    pub fn until_retry(&self, now_ns: u64) -> Duration {
        let left_ns = self.hold.as_ref().and_then(|hold| hold.retry_ns.checked_sub(now_ns + 1));
        left_ns.map_or(Duration::MAX, |left_ns| Duration::from_nanos(left_ns + 1))
    }

    pub const fn open(&mut self, partitions: u64) {
        self.opening |= partitions;
    }

    /// Partitions to open that aren't assigned any more, and whose request wasn't sent.
    pub const fn unwanted_opens(&self) -> u64 {
        self.opening & !self.opening_sent & !self.worker.lease().assigned()
    }

    /// Drops unsent requests to open partitions that aren't assigned any more. The engine can't do this while a call waits for all answers,
    /// so that call would never end.
    pub const fn cancel_unwanted_opens(&mut self) {
        self.worker.set_held(self.worker.held() & !self.unwanted_opens());
        self.opening &= !self.unwanted_opens();
    }

    /// Adds a request for a position, with which `done` more events are done. The outputs are written with it.
    pub fn add(&mut self, partition: usize, to: Progress, done: usize, outputs: Option<Outputs>) {
        self.advances[partition].add(to, done, outputs, &mut self.load);
        self.storing |= 1 << partition;
    }

    pub const fn has_lost(&self) -> bool {
        self.lost != 0
    }

    pub fn take_lost(&mut self) -> u64 {
        std::mem::take(&mut self.lost)
    }

    pub fn take_opened(&mut self) -> Vec<(usize, ConsumerOpened)> {
        std::mem::take(&mut self.opened)
    }

    pub const fn take_obstacle(&mut self) -> Option<Error> {
        self.obstacle.take()
    }

    pub const fn take_refusal(&mut self) -> Option<Error> {
        self.refusal.take()
    }

    fn on_opened(&mut self, opened: ConsumerOpened) -> Answer<'static> {
        let partition = split_id(opened.request_id).partition;
        if self.opening_sent & 1 << partition == 0 {
            return Answer::Unexpected;
        }
        self.opening &= !(1 << partition);
        self.opening_sent &= !(1 << partition);
        self.advances[partition].open(&opened, self.worker.lease().renewals());
        self.opened.push((partition, opened));
        self.obstacle = None;
        Answer::Progress
    }

    fn on_advanced(
        &mut self,
        request_id: u64,
        outcome: AdvanceOutcome,
        now_ns: u64,
        refused: impl Fn(&str) -> Error,
    ) -> Result<Answer<'static>, Error> {
        let IdParts { partition, number } = split_id(request_id);
        let Some(advances) = self.advances.get_mut(partition) else { return Ok(Answer::Unexpected) };
        let worker = &mut self.worker;
        let was_always_allowed =
            worker.lease().is_valid(now_ns) && worker.lease().renewals() == advances.renewals();
        let name = || worker.name().to_owned();
        let answer = match outcome {
            _ if advances.is_settled(number) => Answer::Nothing,
            AdvanceOutcome::Done { .. } => advances.on_done(number, &mut self.load),
            // The refused request before this one has caused the gap. Both are sent again.
            AdvanceOutcome::SequenceGap { .. } if advances.is_refused() => Answer::Nothing,
            AdvanceOutcome::SequenceGap { expected } => advances.on_gap(expected),
            AdvanceOutcome::Fenced { is_reset: true, .. } => {
                return Err(Error::ConsumerReset { name: name() });
            }
            // The other program has opened the name without an assignment. This program ends, or the two would fence each other for ever.
            AdvanceOutcome::Fenced { epoch, .. } if !worker.is_shared() && was_always_allowed => {
                return Err(Error::ConsumerFenced { name: name(), epoch: epoch.0 });
            }
            // Another program has taken over the partition. It repeats the events whose requests are dropped here.
            AdvanceOutcome::Fenced { .. } => {
                advances.clear(&mut self.load);
                worker.note_lost(partition);
                self.lost |= 1 << partition;
                Answer::Progress
            }
            AdvanceOutcome::UnknownConsumer => {
                return Err(Error::UnknownConsumer { name: name(), is_deleted: true });
            }
            AdvanceOutcome::Lost { position, skipped } => return Err(Error::events_lost(position, skipped)),
            AdvanceOutcome::BadOutputs => {
                return Err(refused("the outputs are invalid; update this program"));
            }
        };
        if advances.is_empty() {
            let was_last_request = self.storing == 1 << partition && self.opening == 0;
            if was_last_request {
                self.obstacle = None;
            }
            self.storing &= !(1 << partition);
        }
        Ok(answer)
    }

    /// Handles a request that the leader doesn't allow. After refused outputs, the consumer first stores the position before them. Any
    /// other refusal ends it at once.
    fn on_refusal(&mut self, request_id: u64, error: Error) -> Result<(), Error> {
        let IdParts { partition, number } = split_id(request_id);
        let advances = self.advances.get_mut(partition).filter(|_| request_id & (WORK_ID | OPEN_ID) == 0);
        let Some(advances) = advances else { return Err(error) };
        if !advances.is_settled(number) {
            if !advances.take_back(number, &mut self.load) {
                return Err(error);
            }
            self.clear_suspects(self.worker.held() & !self.opening & !(1 << partition));
            self.refusal = Some(error);
        }
        Ok(())
    }

    /// The program ends because of a refusal. If that counted as a crash, repeated starts would turn good events into dead letters.
    fn clear_suspects(&mut self, partitions: u64) {
        for partition in partitions_in(partitions) {
            let last = self.advances[partition].last();
            if last.suspects != Suspects::None {
                self.add(partition, Progress { suspects: Suspects::None, ..last }, 0, None);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ConsumerRequests, Requests, Worker};
    use crate::cluster::Cluster;

    #[test]
    fn open_of_a_lost_partition_holds_up_nobody() {
        let cluster = Cluster::new("127.0.0.1:1").unwrap();
        let mut requests = ConsumerRequests::new(Worker::new("c", "", true, false, &*cluster.system));
        requests.open(0b11);
        requests.worker_mut().set_held(0b111);
        requests.rewind();
        assert!(requests.is_empty());
        assert_eq!(requests.worker().held(), 0b100);
    }
}
