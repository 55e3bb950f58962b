//! A program with a consumer's name. It processes every event of the publishers, and stores its position together with
//! random outputs. It crashes often. Two programs use each name, so they also replace each other.

use std::collections::{BTreeMap, VecDeque};

use super::link::Link;
use super::{Fact, Output, has_outputs, partition_of_input};
use crate::sim::net::SimNet;
use crate::sim::node::client_address;
use crate::sim::report::Violation;
use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::{Epoch, NodeId, Offset, ProducerId, Sequence, Term};
use tercet::base::prng::Prng;
use tercet::entry::{EventParts, POSITION_ATTRIBUTE, encode_event};
use tercet::protocol::client::{
    Advance, AdvanceOutcome, ClientHelloReply, ClientMessage, ConsumerOpened, GoodbyeReason, Purpose,
    ServerMessage,
};

/// Most requests without a reply.
const REQUESTS_MAX: usize = 8;

/// The committed events, as far as all are known.
#[derive(Default)]
pub struct Inputs {
    /// Whether each event comes from a publisher. The first one has offset 1.
    is_input: Vec<Option<bool>>,
    /// All events before it are known.
    known_to: usize,
    /// Those of publishers, by partition.
    partitions: BTreeMap<usize, Vec<Offset>>,
}

impl Inputs {
    pub fn add(&mut self, offset: Offset, is_input: bool) {
        let place = offset.0 as usize - 1;
        if self.is_input.len() <= place {
            self.is_input.resize(place + 1, None);
        }
        self.is_input[place] = Some(is_input);
        while let Some(&Some(is_input)) = self.is_input.get(self.known_to) {
            self.known_to += 1;
            let offset = Offset(self.known_to as u64);
            self.partitions.entry(partition_of_input(offset)).or_default().extend(is_input.then_some(offset));
        }
    }

    /// Like [`next`](Self::next), for one partition or all.
    #[must_use]
    pub fn next_of(&self, partition: Option<usize>, position: Offset) -> Option<Offset> {
        let Some(partition) = partition else { return self.next(position) };
        let inputs = self.partitions.get(&partition)?;
        inputs.get(inputs.partition_point(|input| *input < position)).copied()
    }

    /// The first event of a publisher from `position` on.
    fn next(&self, position: Offset) -> Option<Offset> {
        let known = self.is_input.get(position.0 as usize - 1..self.known_to)?;
        let place = known.iter().position(|is_input| *is_input == Some(true))?;
        Some(position.plus(place as u64))
    }
}

/// A request without a reply. It is sent again after a lost connection.
struct Request {
    request_id: u64,
    next_sequence: Sequence,
    position: Offset,
    attempts: u32,
    outputs: Vec<u8>,
    count: u16,
}

enum Step {
    Continue,
    /// The node has accepted the hello.
    Greeted,
    /// Connect to this node, or to a random one.
    Leave(Option<NodeId>),
    Crash,
    Fail(Violation),
}

pub struct Consumer {
    number: u16,
    nodes: u16,
    net: SimNet,
    prng: Prng,
    link: Option<Link>,
    server: NodeId,
    /// `None` until the name is open.
    identity: Option<(ProducerId, Epoch)>,
    /// The request to open the name on this connection.
    open_request: Option<u64>,
    is_greeted: bool,
    /// As the node of this connection has reported it.
    term: Term,
    /// The term in which that node has stored something on this connection.
    stored_in: Option<Term>,
    /// The next event to process.
    position: Offset,
    next_sequence: Sequence,
    requests: VecDeque<Request>,
    next_request_id: u64,
    is_stopping: bool,
    deadline_ns: u64,
    timeout_at_ns: u64,
}

impl Consumer {
    #[must_use]
    pub fn new(number: u16, nodes: u16, net: SimNet, prng: Prng) -> Self {
        Self {
            number,
            nodes,
            net,
            prng,
            link: None,
            server: NodeId(1),
            identity: None,
            open_request: None,
            is_greeted: false,
            term: Term::ZERO,
            stored_in: None,
            position: Offset(1),
            next_sequence: Sequence(1),
            requests: VecDeque::new(),
            next_request_id: 1,
            is_stopping: false,
            deadline_ns: 300 * NS_PER_MS,
            timeout_at_ns: u64::MAX,
        }
    }

    #[must_use]
    pub fn next_due_ns(&self) -> u64 {
        self.deadline_ns.min(self.timeout_at_ns)
    }

    /// Only finishes what it has begun, or begins again.
    pub const fn set_stopping(&mut self, is_stopping: bool) {
        self.is_stopping = is_stopping;
    }

    #[must_use]
    pub fn is_done(&self) -> bool {
        self.requests.is_empty()
    }

    #[must_use]
    pub fn describe(&self) -> String {
        let (number, server, identity) = (self.number, self.server, self.identity);
        let first = self.requests.front().map(|request| (request.next_sequence, request.position));
        format!("consumer c{number} at node {server} with {identity:?} has no reply for {first:?}")
    }

    /// Handles replies, and processes the next event if that is due.
    ///
    /// # Errors
    /// A node sent an invalid or impossible reply.
    pub fn turn(&mut self, now_ns: u64, inputs: &Inputs, facts: &mut Vec<Fact>) -> Result<(), Violation> {
        let is_due = now_ns >= self.deadline_ns;
        if is_due {
            self.deadline_ns = now_ns + self.prng.between(1, 20) * NS_PER_MS;
        }
        if self.link.is_none() {
            if is_due && !(self.is_stopping && self.is_done()) {
                self.dial(now_ns);
            }
            return Ok(());
        }
        let mut leave = if self.link.as_mut().is_some_and(Link::pump) { None } else { Some(None) };
        while let Some(mut link) = self.link.take() {
            let step = link.next(|message| self.take(now_ns, &message, facts));
            self.link = Some(link);
            match step.map_err(|what| Violation::new("nodes send valid messages", what))? {
                Some(Step::Continue) => {}
                Some(Step::Greeted) => self.greeted(),
                Some(Step::Leave(towards)) => leave = Some(towards),
                Some(Step::Crash) => {
                    self.crash(now_ns);
                    return Ok(());
                }
                Some(Step::Fail(violation)) => return Err(violation),
                None => break,
            }
        }
        if let Some(towards) = leave.or((now_ns >= self.timeout_at_ns).then_some(None)) {
            self.leave(now_ns, towards);
        } else if is_due && self.identity.is_some() && self.is_greeted {
            self.work(now_ns, inputs);
        }
        if let Some(link) = &mut self.link {
            link.pump();
        }
        Ok(())
    }

    fn dial(&mut self, now_ns: u64) {
        (self.is_greeted, self.open_request, self.stored_in) = (false, None, None);
        self.link = Link::dial(&mut self.net, client_address(self.server), Purpose::Publisher);
        self.timeout_at_ns = now_ns + self.net.client_timeout_ns();
    }

    fn leave(&mut self, now_ns: u64, towards: Option<NodeId>) {
        self.link = None;
        self.server = towards.unwrap_or(NodeId(1 + self.prng.below(u64::from(self.nodes)) as u16));
        self.timeout_at_ns = u64::MAX;
        self.deadline_ns = now_ns + self.prng.between(1, 50) * NS_PER_MS;
    }

    /// The program forgets everything. Another one starts later.
    fn crash(&mut self, now_ns: u64) {
        self.leave(now_ns, None);
        self.identity = None;
        self.requests.clear();
        self.deadline_ns = now_ns + self.prng.between(1, 600) * NS_PER_MS;
    }

    fn take(&mut self, now_ns: u64, message: &ServerMessage<'_>, facts: &mut Vec<Fact>) -> Step {
        match message {
            ServerMessage::HelloReply(ClientHelloReply::Accept(accept)) => {
                self.term = accept.term;
                return Step::Greeted;
            }
            ServerMessage::LeaderUpdate(leader) => self.term = leader.term,
            ServerMessage::ConsumerOpened(opened) if self.open_request == Some(opened.request_id) => {
                self.opened(now_ns, opened, facts);
            }
            ServerMessage::Advanced { request_id, outcome } => {
                return self.answered(now_ns, *request_id, *outcome, facts);
            }
            ServerMessage::Redirect(leader) => return Step::Leave(leader.leader_id),
            ServerMessage::Goodbye { reason: GoodbyeReason::ProtocolViolation, text } => {
                return Step::Fail(Violation::new("nodes send valid messages", (*text).to_owned()));
            }
            // Perhaps the cluster version is still too old.
            ServerMessage::HelloReply(_)
            | ServerMessage::RequestError { .. }
            | ServerMessage::Goodbye { .. } => return Step::Leave(None),
            _ => {}
        }
        Step::Continue
    }

    fn greeted(&mut self) {
        self.is_greeted = true;
        if self.identity.is_none() {
            self.open();
        } else if self.is_done() {
            self.timeout_at_ns = u64::MAX;
        } else {
            (0..self.requests.len()).for_each(|place| self.send(place));
        }
    }

    fn open(&mut self) {
        let (name, request_id) = (format!("c{}", self.number), self.take_request_id());
        self.open_request = Some(request_id);
        if let Some(link) = &mut self.link {
            link.send(&ClientMessage::OpenConsumer { request_id, name: &name, reset_to: Offset::ZERO });
        }
    }

    const fn take_request_id(&mut self) -> u64 {
        self.next_request_id += 1;
        self.next_request_id
    }

    fn opened(&mut self, now_ns: u64, opened: &ConsumerOpened, facts: &mut Vec<Fact>) {
        let ConsumerOpened { producer_id, epoch, next_sequence, position, attempts, .. } = *opened;
        let (consumer, leader) = (self.number, (self.server, self.term));
        facts.push(Fact::ConsumerOpened { consumer, epoch, position, attempts, leader });
        self.identity = Some((producer_id, epoch));
        (self.next_sequence, self.position) = (next_sequence, position.max(Offset(1)));
        self.timeout_at_ns = u64::MAX;
        self.deadline_ns = now_ns;
    }

    fn answered(
        &mut self,
        now_ns: u64,
        request_id: u64,
        outcome: AdvanceOutcome,
        facts: &mut Vec<Fact>,
    ) -> Step {
        let place = self.requests.iter().position(|request| request.request_id == request_id);
        // A repeated request has more than one reply.
        let Some(place) = place else { return Step::Continue };
        match outcome {
            AdvanceOutcome::Done { .. } => {
                let position = self.requests.remove(place).map_or(Offset::ZERO, |request| request.position);
                if let Some((_, epoch)) = self.identity {
                    facts.push(Fact::PositionStored { consumer: self.number, epoch, position });
                }
                self.stored_in = Some(self.term);
                let timeout_ns = now_ns + self.net.client_timeout_ns();
                self.timeout_at_ns = if self.requests.is_empty() { u64::MAX } else { timeout_ns };
                Step::Continue
            }
            // An earlier request is lost, or this is an old leader.
            AdvanceOutcome::SequenceGap { .. } => Step::Leave(None),
            AdvanceOutcome::Fenced { is_reset: false, .. } | AdvanceOutcome::UnknownConsumer => {
                if let Some((_, epoch)) = self.identity.filter(|_| self.stored_in == Some(self.term)) {
                    let (consumer, leader) = (self.number, (self.server, self.term));
                    facts.push(Fact::ConsumerReplaced { consumer, epoch, leader });
                }
                Step::Crash
            }
            AdvanceOutcome::Fenced { .. } | AdvanceOutcome::BadOutputs => {
                let what = format!("c{} got {outcome:?} for a valid request", self.number);
                Step::Fail(Violation::new("nodes send valid messages", what))
            }
        }
    }

    fn work(&mut self, now_ns: u64, inputs: &Inputs) {
        if self.is_stopping || self.requests.len() >= REQUESTS_MAX {
            return;
        }
        if self.prng.chance(10_000) {
            return self.crash(now_ns);
        }
        for _ in 0..self.prng.between(1, 6) {
            let Some(input) = inputs.next(self.position) else { return };
            if self.prng.chance(50_000) {
                // It stores that it starts this event, and works on it for a while.
                self.request(now_ns, input, 1, (Vec::new(), 0));
                self.deadline_ns = now_ns + self.prng.between(1, 300) * NS_PER_MS;
                return;
            }
            self.position = input.next();
            if has_outputs(input) {
                let outputs = choose_outputs(&mut self.prng, now_ns, input, self.next_sequence);
                self.request(now_ns, self.position, 0, outputs);
            } else if self.prng.chance(200_000) {
                self.request(now_ns, self.position, 0, (Vec::new(), 0));
            }
        }
    }

    fn request(&mut self, now_ns: u64, position: Offset, attempts: u32, (outputs, count): (Vec<u8>, u16)) {
        if self.requests.is_empty() {
            self.timeout_at_ns = now_ns + self.net.client_timeout_ns();
        }
        let (request_id, next_sequence) = (self.take_request_id(), self.next_sequence);
        self.next_sequence = next_sequence.plus(u64::from(count));
        self.requests.push_back(Request { request_id, next_sequence, position, attempts, outputs, count });
        // Sometimes a request is lost, and later ones arrive.
        if !self.prng.chance(20_000) {
            self.send(self.requests.len() - 1);
        }
    }

    fn send(&mut self, place: usize) {
        let (Some(link), Some((producer_id, epoch))) = (&mut self.link, self.identity) else { return };
        let request = &self.requests[place];
        link.send(&ClientMessage::Advance(Advance {
            request_id: request.request_id,
            producer_id,
            epoch,
            next_sequence: request.next_sequence,
            position: request.position,
            attempts: request.attempts,
            event_count: request.count,
            bytes: &request.outputs,
        }));
    }
}

/// Another attempt chooses others.
pub(super) fn choose_outputs(prng: &mut Prng, now_ns: u64, input: Offset, first: Sequence) -> (Vec<u8>, u16) {
    let count = if prng.chance(20_000) { prng.between(1, 64) } else { prng.between(1, 3) };
    let (attempt, position) = (prng.next_u64(), input.next().to_string());
    let mut bytes = Vec::new();
    for number in 0..count {
        let position = [(POSITION_ATTRIBUTE, position.as_bytes())];
        let parts = EventParts {
            sequence: first.plus(number),
            timestamp_unix_ns: now_ns,
            priority: 0,
            topic: "outputs",
            attributes: if number + 1 == count { &position } else { &[] },
            body: &Output { input, attempt, number, count }.encode(),
        };
        encode_event(&mut bytes, &parts).expect("the event is valid");
    }
    (bytes, count as u16)
}
