//! A connection of a program. Its messages tell the invariants which positions are stored, and which leases a worker has.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Read, Write};
use std::rc::Rc;

use super::machine::{Local, Machine};
use super::{Kind, Record};
use crate::sim::net::SimStream;
use crate::sim::protocol::protocol_of;
use crate::sim::workload::{Fact, FailureCounts, is_poison};
use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::{Epoch, NodeId, Offset, ProducerId, Term};
use tercet::base::net::{NetStream, Token};
use tercet::entry::{partitions_in, split_partition};
use tercet::protocol::client::{
    Advance, AdvanceOutcome, ClientHelloReply, ClientMessage, ConsumerOpened, Purpose, ServerMessage,
    Suspects, WORKER_SILENCE_NS,
};
use tercet::protocol::frame::{FrameHeader, Protocol, split_frame};

/// After a lost request, the connection breaks. Otherwise the client would wait for the reply for ever.
const BREAK_AFTER_NS: u64 = 200 * NS_PER_MS;
/// A client may leave a node that has been silent for this long.
const SILENCE_NS: u64 = 100 * NS_PER_MS;
/// A reader that lacks more events is catching up.
const BACKLOG_EVENTS: u64 = 200;

/// A request without a reply.
enum Sent {
    Open { partition: usize },
    Advance { owner: (ProducerId, Epoch), position: Offset, attempts: u32 },
    Work { at_ns: u64 },
}

pub struct Tap {
    stream: SimStream,
    token: Token,
    machine: Rc<Machine>,
    purpose: Purpose,
    protocol: Protocol,
    /// The backups that were restored before this connection.
    restores: usize,
    is_accepted: bool,
    /// Bytes of the current frame that aren't written yet.
    unwritten: usize,
    /// The start of the next message from the node.
    received: Vec<u8>,
    sent: BTreeMap<u64, Sent>,
    node: (NodeId, Term),
    /// The consumers for which the node has stored something, and in which term.
    stored: BTreeSet<(ProducerId, Term)>,
    /// The leader knows this connection as a worker.
    is_working: bool,
    broken_ns: u64,
    /// When the node has last sent a message, and an assignment.
    received_ns: u64,
    assigned_ns: Option<u64>,
    /// The node has refused outputs for now, so those behind them have a gap.
    has_refused: bool,
}

impl Tap {
    pub const fn new(stream: SimStream, token: Token, machine: Rc<Machine>, restores: usize) -> Self {
        Self {
            stream,
            token,
            machine,
            purpose: Purpose::Control,
            protocol: Protocol::Current,
            restores,
            is_accepted: false,
            unwritten: 0,
            received: Vec::new(),
            sent: BTreeMap::new(),
            node: (NodeId(0), Term::ZERO),
            stored: BTreeSet::new(),
            is_working: false,
            broken_ns: u64::MAX,
            received_ns: 0,
            assigned_ns: None,
            has_refused: false,
        }
    }

    fn check(&self) -> io::Result<()> {
        if self.machine.now_ns() < self.broken_ns {
            self.machine.check()
        } else {
            Err(ErrorKind::ConnectionReset.into())
        }
    }

    /// Returns false if the message is lost.
    fn note_request(&mut self, message: ClientMessage<'_>) -> bool {
        let mut record = self.machine.record.borrow_mut();
        let now_ns = self.machine.now_ns();
        let loses_requests = record.kind == Kind::Consumer;
        match message {
            ClientMessage::Hello(hello) => self.purpose = hello.purpose,
            _ if record.outage.is_some_and(|outage| outage.hits(&message, now_ns)) => return false,
            // Their consumers have checks of their own.
            _ if matches!(
                record.kind,
                Kind::Gateway | Kind::HeldRowEraser | Kind::LossReader | Kind::TopicChanger
            ) => {}
            // Programs with different numbers share this consumer, and the invariant of the tables checks it.
            ClientMessage::OpenConsumer { .. } if matches!(record.kind, Kind::State { .. }) => {}
            ClientMessage::OpenConsumer { request_id, name, .. } => {
                let partition = split_partition(name).map_or(0, |parts| parts.partition);
                self.sent.insert(request_id, Sent::Open { partition });
                if let Some(delay_ns) = record.open_delay_ns.take() {
                    self.machine.delay_requests(self.node.0, delay_ns);
                }
            }
            // The leader must refuse the requests after a lost one.
            ClientMessage::Advance(Advance { event_count: 1.., .. })
                if loses_requests && self.machine.chance(20_000) =>
            {
                self.broken_ns = self.broken_ns.min(now_ns + BREAK_AFTER_NS);
                return false;
            }
            ClientMessage::Advance(advance) => {
                check_advance(&mut record, &advance);
                let Advance { request_id, position, attempts, .. } = advance;
                let owner = (advance.producer_id, advance.epoch);
                record
                    .opened
                    .entry(owner)
                    .and_modify(|(_, most)| most.attempts = attempts.max(most.attempts));
                let is_announcement = advance.suspects == Suspects::Event;
                if let Some(&(consumer, _)) = record.opened.get(&owner).filter(|_| is_announcement) {
                    let partition = usize::from(consumer - record.number);
                    record.announced.insert(partition, position);
                }
                self.sent.insert(request_id, Sent::Advance { owner, position, attempts });
            }
            ClientMessage::Work(work) => {
                self.is_working = true;
                self.sent.insert(work.request_id, Sent::Work { at_ns: now_ns });
            }
            _ => {}
        }
        true
    }

    /// Whether the program has a reason to close this connection, although that ends its work.
    fn has_lost_leader(&self, record: &Record) -> bool {
        let now_ns = self.machine.now_ns();
        let is_overdue =
            |sent: &Sent| matches!(sent, Sent::Work { at_ns } if now_ns >= at_ns + WORKER_SILENCE_NS);
        self.assigned_ns.is_none_or(|assigned_ns| record.news_ns >= assigned_ns)
            || record.newest_term > self.node.1
            // After a lost request, the leader refuses the next ones.
            || self.broken_ns < u64::MAX
            || now_ns >= self.received_ns + SILENCE_NS
            || self.sent.values().any(is_overdue)
    }

    fn note_reply(&mut self, message: &ServerMessage<'_>) {
        self.received_ns = self.machine.now_ns();
        match *message {
            ServerMessage::HelloReply(_) | ServerMessage::LeaderUpdate(_)
                if self.purpose == Purpose::Publisher =>
            {
                self.machine.record.borrow_mut().news_ns = self.received_ns;
            }
            ServerMessage::Assignment(_) => self.assigned_ns = Some(self.received_ns),
            ServerMessage::RequestError { .. } => self.has_refused = true,
            // An old leader lacks outputs.
            ServerMessage::Advanced { outcome: AdvanceOutcome::SequenceGap { .. }, .. }
                if !self.has_refused =>
            {
                self.assigned_ns = None;
            }
            _ => {}
        }
        match *message {
            ServerMessage::HelloReply(ClientHelloReply::Accept(ref accept)) => {
                self.node = (accept.node_id, accept.term);
                self.is_accepted = true;
                self.protocol = protocol_of(accept);
                if !self.stream.is_right_cluster(accept.cluster_id, self.restores) {
                    let what = format!("the cluster's id has changed: {message:?}");
                    self.machine.record.borrow_mut().fail("nodes send valid messages", what);
                }
            }
            ServerMessage::LeaderUpdate(ref leader) => self.node.1 = leader.term,
            ServerMessage::Entries(entries) => {
                let next = entries.iter().flatten().last().map(|entry| entry.header().next_offset());
                if next.is_some_and(|next| next.plus(BACKLOG_EVENTS) < entries.last_offset) {
                    self.machine.record.borrow_mut().catching_up_ns = self.machine.now_ns();
                }
            }
            ServerMessage::Redirect(_) => self.is_working = false,
            ServerMessage::ConsumerOpened(opened) => self.note_opened(opened),
            ServerMessage::Advanced { request_id, outcome } => self.note_advanced(request_id, outcome),
            ServerMessage::Assignment(ref reply) => {
                let Some(Sent::Work { at_ns }) = self.sent.remove(&reply.request_id) else { return };
                let mut record = self.machine.record.borrow_mut();
                record.assigned = reply.partitions;
                record.alive_until_ns = at_ns + WORKER_SILENCE_NS;
                for partition in partitions_in(reply.partitions) {
                    record.leases_ns.insert(partition, at_ns + WORKER_SILENCE_NS);
                }
            }
            _ => {}
        }
        if self.purpose == Purpose::Publisher {
            let mut record = self.machine.record.borrow_mut();
            record.newest_term = record.newest_term.max(self.node.1);
        }
    }

    fn note_opened(
        &mut self,
        ConsumerOpened { request_id, producer_id, epoch, position, attempts, crashes, .. }: ConsumerOpened,
    ) {
        let Some(Sent::Open { partition }) = self.sent.remove(&request_id) else { return };
        let mut record = self.machine.record.borrow_mut();
        let consumer = record.number + partition as u16;
        record.unstored.retain(|(other, _)| *other != partition);
        record.announced.remove(&partition);
        record.reported_crashes = record.reported_crashes.max(crashes);
        let counts = FailureCounts { attempts, crashes };
        record.opened.insert((producer_id, epoch), (consumer, counts));
        if position == Offset::ZERO {
            record.unplaced.insert((producer_id, epoch));
        }
        record.facts.push(Fact::ConsumerOpened { consumer, epoch, position, counts, leader: self.node });
    }

    fn note_advanced(&mut self, request_id: u64, outcome: AdvanceOutcome) {
        let Some(Sent::Advance { owner, position, attempts }) = self.sent.remove(&request_id) else { return };
        let mut record = self.machine.record.borrow_mut();
        let Some(&(consumer, most)) = record.opened.get(&owner) else { return };
        let epoch = owner.1;
        let stored = (owner.0, self.node.1);
        let partition = usize::from(consumer - record.number);
        record.announced.remove(&partition);
        let is_fenced = matches!(outcome, AdvanceOutcome::Fenced { .. });
        let is_done = matches!(outcome, AdvanceOutcome::Done { .. });
        record
            .unstored
            .retain(|(other, offset)| *other != partition || !(is_fenced || (is_done && *offset < position)));
        match outcome {
            AdvanceOutcome::Done { .. } => {
                self.stored.insert(stored);
                record.unplaced.remove(&owner);
                record.stored = (position, attempts);
                record.facts.push(Fact::PositionStored { consumer, epoch, position });
            }
            AdvanceOutcome::Fenced { is_reset: true, .. } if record.unplaced.contains(&owner) => {
                record.has_lost_start = true;
            }
            AdvanceOutcome::Fenced { .. }
                if record.kind == Kind::Consumer && self.stored.contains(&stored) =>
            {
                record.facts.push(Fact::ConsumerReplaced {
                    consumer,
                    epoch,
                    counts: most,
                    leader: self.node,
                });
            }
            _ => {}
        }
    }

    fn note_result(&mut self, result: &io::Result<usize>) {
        self.is_working &=
            result.as_ref().map_or_else(|error| error.kind() == ErrorKind::WouldBlock, |count| *count > 0);
    }
}

fn check_advance(record: &mut Record, advance: &Advance<'_>) {
    let consumer = record.opened.get(&(advance.producer_id, advance.epoch)).map(|(consumer, _)| *consumer);
    if let Some((partition, offset)) = record.held
        && consumer == Some(record.number + partition as u16)
        && advance.position > offset
    {
        let what = format!("position {} is stored while the program has event {offset}", advance.position);
        record.fail("positions pass only events that are done", what);
    }
    for letter in advance.events().flatten().filter(|event| event.topic.ends_with(".dead-letter")) {
        let offset = letter.consumer_position().unwrap_or(Offset(1)).prev();
        let has_state = matches!(record.kind, Kind::State { .. });
        record.dead_letters += 1;
        let is_rejected = letter.attributes.get("tercet.error") == Some(super::table::REJECTION.as_bytes());
        // A program with a state fails so rarely that no event does five times.
        if !is_rejected && (has_state || (record.is_reliable && !is_poison(offset))) {
            record
                .fail("only events that fail become dead letters", format!("event {offset} has become one"));
        }
    }
}

impl Read for Local<Tap> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let tap = &mut self.0;
        let result = tap.check().and_then(|()| tap.stream.read(out));
        // Only a connection to the leader has facts. Control connections get the id in the data directory.
        let is_worker = tap.machine.record.borrow().kind == Kind::Shared;
        let is_tapped = tap.purpose == Purpose::Publisher
            || (tap.purpose == Purpose::Subscriber && (is_worker || !tap.is_accepted));
        if let (Ok(count), true) = (&result, is_tapped) {
            let mut received = std::mem::take(&mut tap.received);
            let mut at = 0;
            received.extend_from_slice(&out[..*count]);
            while let Some((frame, bytes)) = split_frame(&received[at..]).expect("nodes send valid frames") {
                tap.note_reply(&tap.protocol.decode_reply(frame).expect("nodes send valid messages"));
                at += bytes;
            }
            tap.received = received.split_off(at);
        }
        tap.note_result(&result);
        result
    }
}

impl Write for Local<Tap> {
    /// Writes at most one frame.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let tap = &mut self.0;
        tap.check()?;
        if tap.unwritten == 0 {
            let header = FrameHeader::decode(bytes).ok().flatten().expect("the client writes whole headers");
            let length = header.length_bytes as usize;
            let frame = split_frame(bytes).ok().flatten().map(|(frame, _)| frame);
            // Without the hello's reply, the tap doesn't know the protocol.
            let other = if tap.is_accepted { tap.protocol } else { Protocol::Previous };
            let message = frame.map(|frame| {
                let message = tap.protocol.decode_request(frame).or_else(|_| other.decode_request(frame));
                message.expect("the client sends valid messages")
            });
            if message.is_some_and(|message| !tap.note_request(message)) {
                return Ok(length);
            }
            tap.unwritten = length;
        }
        let result = tap.stream.write(&bytes[..bytes.len().min(tap.unwritten)]);
        tap.unwritten -= result.as_ref().copied().unwrap_or(0);
        tap.note_result(&result);
        result
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl NetStream for Local<Tap> {
    fn poll_connected(&mut self) -> io::Result<bool> {
        self.0.stream.poll_connected()
    }

    fn peer_label(&self) -> String {
        self.0.stream.peer_label()
    }

    fn descriptor(&self) -> usize {
        self.0.token.0 as usize
    }

    fn shutdown(&mut self) {
        // The leader may take the closed connection for the end of the program.
        let tap = &self.0;
        let mut record = self.0.machine.record.borrow_mut();
        if let Some(running) = &mut record.running {
            running.is_excused |= tap.is_working;
        }
        if tap.is_working && record.is_working && tap.machine.check().is_ok() && !tap.has_lost_leader(&record)
        {
            let what = format!("{:?} has closed its connection to node {}", record.kind, tap.node.0);
            record.fail("a takeover needs a program that has ended, frozen or lost the leader", what);
        }
        drop(record);
        self.0.stream.shutdown();
    }
}
