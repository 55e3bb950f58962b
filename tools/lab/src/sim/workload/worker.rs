//! A program that shares a consumer with others, or stands by. It uses the client's own `Lease`, and otherwise follows
//! NETWORK_PROTOCOL. Its events take from no time to many seconds.

use std::collections::{BTreeMap, VecDeque};

use super::consumer::{Inputs, choose_outputs};
use super::link::Link;
use super::{Fact, has_outputs};
use crate::sim::net::SimNet;
use crate::sim::node::client_address;
use crate::sim::report::Violation;
use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::{NodeId, Offset, Sequence, Term};
use tercet::base::prng::Prng;
use tercet::client::Lease;
use tercet::entry::{partition_name, partitions_in};
use tercet::protocol::client::{
    Advance, AdvanceOutcome, ClientHelloReply, ClientMessage, ConsumerOpened, Purpose, ServerMessage, Work,
};

const NAME: &str = "cw";
/// In facts, the partitions are consumers from this number on.
pub const FIRST_PARTITION: u16 = 100;
/// Most requests without a reply.
const REQUESTS_MAX: usize = 16;
const TURN_NS: u64 = 20 * NS_PER_MS;

struct Request {
    id: u64,
    partition: usize,
    next_sequence: Sequence,
    position: Offset,
    outputs: (Vec<u8>, u16),
}

/// The event that a worker handles.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Running {
    pub partition: usize,
    pub offset: Offset,
    pub until_ns: u64,
    /// The worker was frozen or cut off meanwhile, so another one may have the partition too.
    pub is_excused: bool,
}

pub struct Worker {
    net: SimNet,
    prng: Prng,
    nodes: u16,
    is_shared: bool,
    id: u64,
    server: NodeId,
    link: Option<Link>,
    is_greeted: bool,
    lease: Lease,
    /// Those of the lease when the positions were confirmed.
    renewals: u32,
    is_confirming: bool,
    /// Each one has its position and its next sequence.
    open: BTreeMap<usize, ConsumerOpened>,
    /// Partitions whose request to open them was sent on this connection.
    opening: u64,
    requests: VecDeque<Request>,
    last_id: u64,
    pub running: Option<Running>,
    last_offset: Offset,
    /// Its partitions have no events.
    pub is_free: bool,
    /// It starts no more events.
    pub is_stopping: bool,
    pub frozen_until_ns: u64,
    due_ns: u64,
    /// When the last answer came, or the first request was sent.
    progress_ns: u64,
}

impl Worker {
    #[must_use]
    pub fn new(net: SimNet, mut prng: Prng, nodes: u16, is_shared: bool, now_ns: u64) -> Self {
        Self {
            id: prng.next_u64(),
            server: NodeId(1 + prng.below(nodes.into()) as u16),
            net,
            prng,
            nodes,
            is_shared,
            link: None,
            is_greeted: false,
            lease: Lease::default(),
            renewals: 0,
            is_confirming: false,
            open: BTreeMap::new(),
            opening: 0,
            requests: VecDeque::new(),
            last_id: 0,
            running: None,
            last_offset: Offset::ZERO,
            is_free: false,
            is_stopping: false,
            frozen_until_ns: 0,
            due_ns: now_ns,
            progress_ns: now_ns,
        }
    }

    #[must_use]
    pub fn next_due_ns(&self) -> u64 {
        self.due_ns.max(self.frozen_until_ns)
    }

    #[must_use]
    pub fn has_lease(&self, now_ns: u64) -> bool {
        self.lease.is_valid(now_ns)
    }

    #[must_use]
    pub fn is_done(&self) -> bool {
        self.requests.is_empty() && self.opening == 0 && self.running.is_none()
    }

    /// Handles replies and events. `started` gets each event that begins.
    ///
    /// # Errors
    /// A node sent an invalid reply.
    pub fn turn(
        &mut self,
        now_ns: u64,
        inputs: &Inputs,
        facts: &mut Vec<Fact>,
        started: &mut Vec<(usize, Offset)>,
    ) -> Result<(), Violation> {
        let is_due = now_ns >= self.due_ns;
        if is_due {
            self.due_ns = now_ns + TURN_NS;
        }
        if self.link.is_none() && is_due {
            self.link = Link::dial(&mut self.net, client_address(self.server), Purpose::Publisher);
            self.progress_ns = now_ns;
        }
        let was_greeted = self.is_greeted;
        self.receive(now_ns, facts)?;
        if self.is_greeted && !was_greeted {
            (0..self.requests.len()).for_each(|place| self.send(place));
        }
        if is_due {
            self.finish_event(now_ns);
        }
        if self.is_greeted {
            self.follow(now_ns);
            for _ in 0..if is_due { REQUESTS_MAX } else { 0 } {
                let Some(event) = self.start_event(now_ns, inputs) else { break };
                started.push(event);
                self.finish_event(now_ns);
            }
            self.report(now_ns);
        }
        self.link.iter_mut().for_each(|link| _ = link.pump());
        Ok(())
    }

    fn receive(&mut self, now_ns: u64, facts: &mut Vec<Fact>) -> Result<(), Violation> {
        let Some(mut link) = self.link.take() else { return Ok(()) };
        let mut leave = (!link.pump()).then_some(None);
        let invalid = |what| Violation::new("nodes send valid messages", what);
        while let Some(step) = link.next(|message| self.take(now_ns, &message, facts)).map_err(invalid)? {
            if step.is_some() {
                leave = step;
                break;
            }
        }
        let is_waiting = !self.is_greeted || self.opening != 0 || !self.requests.is_empty();
        if !is_waiting {
            self.progress_ns = now_ns;
        }
        let is_silent = self.lease.deadline_ns().is_some_and(|deadline_ns| now_ns >= deadline_ns);
        if leave.is_none() && (is_silent || now_ns >= self.progress_ns + self.net.client_timeout_ns()) {
            // The leader may take the closed connection for the end of the program.
            self.running.iter_mut().for_each(|running| running.is_excused |= self.is_greeted);
            leave = Some(None);
        }
        match leave {
            None => self.link = Some(link),
            Some(towards) => {
                self.server = towards.unwrap_or(NodeId(1 + self.prng.below(self.nodes.into()) as u16));
                (self.is_greeted, self.opening) = (false, 0);
                self.lease.interrupt();
            }
        }
        Ok(())
    }

    /// `Some`: connect to this node, or to a random one.
    fn take(
        &mut self,
        now_ns: u64,
        message: &ServerMessage<'_>,
        facts: &mut Vec<Fact>,
    ) -> Option<Option<NodeId>> {
        match *message {
            ServerMessage::HelloReply(ClientHelloReply::Accept(_)) => {
                (self.is_greeted, self.progress_ns) = (true, now_ns);
            }
            ServerMessage::Assignment(ref reply) => {
                _ = self.lease.on_reply(reply.request_id, reply.partitions, now_ns)
            }
            ServerMessage::ConsumerOpened(opened) => {
                let (partition, ConsumerOpened { epoch, position, attempts, .. }) =
                    (opened.request_id as usize, opened);
                let (consumer, leader) = (FIRST_PARTITION + partition as u16, (self.server, Term::ZERO));
                facts.push(Fact::ConsumerOpened { consumer, epoch, position, attempts, leader });
                self.open.insert(partition, ConsumerOpened { position: position.max(Offset(1)), ..opened });
                (self.opening, self.progress_ns) = (self.opening & !(1 << partition), now_ns);
            }
            ServerMessage::Advanced { outcome: AdvanceOutcome::SequenceGap { .. }, .. } => return Some(None),
            ServerMessage::Advanced { request_id, outcome } => {
                let place = self.requests.iter().position(|request| request.id == request_id)?;
                let Request { partition, position, .. } = self.requests.remove(place)?;
                self.progress_ns = now_ns;
                if matches!(outcome, AdvanceOutcome::Done { .. }) {
                    let (consumer, epoch) =
                        (FIRST_PARTITION + partition as u16, self.open.get(&partition)?.epoch);
                    facts.push(Fact::PositionStored { consumer, epoch, position });
                } else {
                    self.open.remove(&partition);
                    self.requests.retain(|request| request.partition != partition);
                    self.lease.forget(1 << partition);
                }
            }
            ServerMessage::Redirect(ref leader) => return Some(leader.leader_id),
            ServerMessage::LeaderUpdate(_) => {}
            _ => return Some(None),
        }
        None
    }

    fn running_set(&self) -> u64 {
        self.running.map_or(0, |running| 1 << running.partition)
    }

    fn open_set(&self) -> u64 {
        self.open.keys().fold(0, |set, partition| set | 1 << partition)
    }

    /// Opens and leaves partitions. Each position is requested at once, so a partition without requests is stored.
    fn follow(&mut self, now_ns: u64) {
        if !self.lease.is_valid(now_ns) {
            return;
        }
        if std::mem::replace(&mut self.renewals, self.lease.renewals()) != self.renewals {
            partitions_in(self.open_set()).for_each(|partition| self.request(partition, (Vec::new(), 0)));
            self.is_confirming = true;
        }
        self.is_confirming &= !self.requests.is_empty();
        let kept = self.requests.iter().fold(self.running_set(), |set, request| set | 1 << request.partition);
        self.open.retain(|partition, _| (self.lease.assigned() | kept) & 1 << partition != 0);
        let missing = self.lease.assigned() & !(self.open_set() | self.opening | self.running_set());
        for partition in partitions_in(if self.is_stopping { 0 } else { missing }) {
            let name = &if self.is_shared { partition_name(NAME, partition) } else { NAME.to_owned() };
            let open =
                ClientMessage::OpenConsumer { request_id: partition as u64, name, reset_to: Offset::ZERO };
            self.link.iter_mut().for_each(|link| link.send(&open));
            self.opening |= 1 << partition;
        }
    }

    fn report(&mut self, now_ns: u64) {
        let (assigned, running) = (self.lease.assigned(), self.running_set());
        let held = assigned | running | self.open_set() | self.opening;
        let Some((request_id, can_wait)) = self.lease.next_request(held, now_ns) else { return };
        let Self { is_shared, id: worker, last_offset: offset, is_free, .. } = *self;
        let work =
            Work { request_id, name: NAME, is_shared, worker, offset, is_free, can_wait, ..Work::default() };
        let work = ClientMessage::Work(Work { assigned, held, running, ..work });
        self.link.iter_mut().for_each(|link| link.send(&work));
    }

    fn start_event(&mut self, now_ns: u64, inputs: &Inputs) -> Option<(usize, Offset)> {
        let is_held = self.is_stopping || self.is_confirming || self.requests.len() >= REQUESTS_MAX;
        if is_held || self.running.is_some() || !self.lease.is_valid(now_ns) {
            return None;
        }
        let own = self.open.iter().filter(|(partition, _)| self.lease.assigned() & 1 << **partition != 0);
        let next = own.filter_map(|(partition, open)| {
            Some((inputs.next_of(self.is_shared.then_some(*partition), open.position)?, *partition))
        });
        let next = next.min();
        self.is_free = next.is_none();
        let (offset, partition) = next?;
        let ms = match self.prng.below(3000) {
            0 => 15_000,
            1..=10 => self.prng.below(2500),
            11..=70 => self.prng.below(200),
            _ => 0,
        };
        let until_ns = now_ns + ms * NS_PER_MS;
        self.running = Some(Running { partition, offset, until_ns, is_excused: false });
        self.last_offset = offset;
        Some((partition, offset))
    }

    fn finish_event(&mut self, now_ns: u64) {
        let Some(Running { partition, offset, .. }) =
            self.running.take_if(|running| now_ns >= running.until_ns)
        else {
            return;
        };
        let Some(open) = self.open.get_mut(&partition) else { return };
        open.position = offset.next();
        let outputs =
            has_outputs(offset).then(|| choose_outputs(&mut self.prng, now_ns, offset, open.next_sequence));
        self.request(partition, outputs.unwrap_or_default());
    }

    fn request(&mut self, partition: usize, outputs: (Vec<u8>, u16)) {
        let Some(open) = self.open.get_mut(&partition) else { return };
        let (position, next_sequence) = (open.position, open.next_sequence);
        (open.next_sequence, self.last_id) = (next_sequence.plus(outputs.1.into()), self.last_id + 1);
        self.requests.push_back(Request { id: self.last_id, partition, next_sequence, position, outputs });
        self.send(self.requests.len() - 1);
    }

    fn send(&mut self, place: usize) {
        let Request { id, partition, next_sequence, position, outputs: (ref bytes, event_count) } =
            self.requests[place];
        if let (Some(link), Some(&ConsumerOpened { producer_id, epoch, .. })) =
            (self.link.as_mut().filter(|_| self.is_greeted), self.open.get(&partition))
        {
            let advance = Advance {
                request_id: id,
                producer_id,
                epoch,
                next_sequence,
                position,
                attempts: 0,
                event_count,
                bytes,
            };
            link.send(&ClientMessage::Advance(advance));
        }
    }
}
