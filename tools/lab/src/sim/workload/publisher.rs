//! A publisher with one producer name. It retries its events with the same identity at the leader.

use std::collections::BTreeMap;

use super::link::Link;
use super::{Ack, Fact, ID_RULE_PATTERN, body_of, id_of, input_of, producer_name, topic_of};
use crate::sim::net::SimNet;
use crate::sim::node::client_address;
use crate::sim::report::Violation;
use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::{Epoch, NodeId, Offset, ProducerId, Sequence, Term};
use tercet::base::prng::Prng;
use tercet::entry::{EventParts, ID_ATTRIBUTE, INPUT_ATTRIBUTE, KEY_ATTRIBUTE, encode_event};
use tercet::protocol::client::{
    AckKind, AckRun, ClientHelloReply, ClientMessage, GoodbyeReason, Publish, PublishErrorCode, Purpose,
    ServerMessage,
};

pub(super) const KEYS: [&str; 7] = ["a", "ab", "b", "c", "d", "e", "f"];

#[derive(Clone, Copy, Debug)]
pub struct PublisherPlan {
    /// Greatest number of unacknowledged events.
    pub window: u64,
    /// Greatest number of events in a frame.
    pub frame_events: u64,
    /// Longest pause between two frames.
    pub pause_ns: u64,
    /// Frames per million that are sent twice in a row.
    pub twice_per_million: u64,
    /// Frames per million before which everything unacknowledged is sent again on the same connection. A fifth as many
    /// frames leave out an event.
    pub again_per_million: u64,
    /// How often, per million frames, an idle period begins if everything is acknowledged.
    pub idle_per_million: u64,
    pub idle_ns: u64,
    /// How often, per million openings of its producer, it opens other names that it never uses.
    pub unused_names_per_million: u64,
    /// Sometimes deletes its producer and continues with another one.
    pub is_anonymous: bool,
    /// Most of its events have one of [`KEYS`].
    pub has_keys: bool,
    pub nodes: u16,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Away,
    /// The hello is sent.
    Greeting,
    Opening,
    Publishing,
}

/// The publisher's reaction to a message.
enum Step {
    Continue,
    /// Disconnect, and connect to this node if one is given.
    Leave(Option<NodeId>),
    /// Open the producer again.
    Reopen,
    Fail(Violation),
}

/// An event that was sent on this connection and has no reply yet.
#[derive(Clone, Copy, Debug)]
struct Unanswered {
    sequence: u64,
    /// When the reply to a later event arrived.
    overdue_since_ns: Option<u64>,
}

/// A reply may arrive this much later than the reply to a later event.
const OVERDUE_NS: u64 = 500 * NS_PER_MS;

/// Greater than the number of publishers in a run, so that new producer names are unique.
const PUBLISHERS_MAX: u16 = 8;

/// After more sequence gaps in a row than this, acknowledged events count as lost, unless the node is a deposed leader.
const GAPS_MAX: u32 = 3;

pub struct Publisher {
    producer: u16,
    plan: PublisherPlan,
    net: SimNet,
    prng: Prng,
    link: Option<Link>,
    stage: Stage,
    server: NodeId,
    identity: Option<(ProducerId, Epoch)>,
    request_id: u64,
    /// All sequences before it are acknowledged.
    first_unacknowledged: u64,
    next_to_send: u64,
    /// All sequences ever sent are below it.
    sent_below: u64,
    /// Sequences from `first_unacknowledged` on that are acknowledged.
    acknowledged: BTreeMap<u64, Offset>,
    /// The last sequence to send; unlimited during the phase with faults.
    last_to_send: u64,
    deadline_ns: u64,
    timeout_at_ns: u64,
    /// Events of this connection without a reply, in the order in which they were sent.
    unanswered: Vec<Unanswered>,
    /// Limit of `unanswered`, as granted by the node.
    credit: usize,
    /// As the node of this connection has reported it.
    term: Term,
    /// The term in which a leader has last committed a request. One of an older term may lack these entries.
    committed_term: Term,
    /// Sequence gaps in a row that begin before acknowledged events.
    gaps: u32,
    /// Until then, no gap is counted: a deposed leader that was paused needs some time to notice.
    next_gap_ns: u64,
    /// Events from this sequence on have ids.
    first_with_id: Option<u64>,
}

impl Publisher {
    #[must_use]
    pub fn new(producer: u16, plan: PublisherPlan, net: SimNet, prng: Prng) -> Self {
        Self {
            producer,
            plan,
            net,
            prng,
            link: None,
            stage: Stage::Away,
            server: NodeId(1),
            identity: None,
            request_id: 0,
            first_unacknowledged: 1,
            next_to_send: 1,
            sent_below: 1,
            acknowledged: BTreeMap::new(),
            last_to_send: u64::MAX,
            deadline_ns: 0,
            timeout_at_ns: 0,
            unanswered: Vec::new(),
            credit: 0,
            term: Term::ZERO,
            committed_term: Term::ZERO,
            gaps: 0,
            next_gap_ns: 0,
            first_with_id: None,
        }
    }

    #[must_use]
    pub fn next_due_ns(&self) -> u64 {
        if self.link.is_some() { self.deadline_ns.min(self.timeout_at_ns) } else { self.deadline_ns }
    }

    /// Stops new events. Events that were already sent are retried until they are acknowledged.
    pub fn stop_new_events(&mut self) {
        self.last_to_send = self.sent_below - 1;
    }

    /// Sends new events again, without a limit.
    pub const fn resume(&mut self) {
        self.last_to_send = u64::MAX;
    }

    /// New events have ids from now on.
    pub fn begin_ids(&mut self) {
        self.first_with_id.get_or_insert(self.sent_below);
    }

    /// Sets the longest pause between two frames.
    pub const fn set_pause(&mut self, pause_ns: u64) {
        self.plan.pause_ns = pause_ns;
    }

    /// The sequences that are sent and not acknowledged.
    #[must_use]
    pub const fn in_flight(&self) -> std::ops::Range<u64> {
        self.first_unacknowledged..self.sent_below
    }

    pub fn publish_more(&mut self, count: u64) {
        self.last_to_send += count;
    }

    #[must_use]
    pub fn is_done(&self) -> bool {
        self.first_unacknowledged > self.last_to_send
    }

    /// Whether a deposed leader has refused its events again and again.
    #[must_use]
    pub const fn has_many_gaps(&self) -> bool {
        self.gaps > GAPS_MAX
    }

    #[must_use]
    pub fn describe(&self) -> String {
        format!(
            "p{} at node {}: {:?}, acknowledged below {}, sent below {}, wanted up to {}",
            self.producer,
            self.server,
            self.stage,
            self.first_unacknowledged,
            self.sent_below,
            self.last_to_send
        )
    }

    /// Handles replies and sends events if they are due.
    ///
    /// # Errors
    /// A node sent an invalid or impossible reply.
    pub fn turn(&mut self, now_ns: u64, facts: &mut Vec<Fact>) -> Result<(), Violation> {
        if self.link.is_none() {
            if now_ns >= self.deadline_ns {
                self.dial(now_ns);
            }
            return Ok(());
        }
        let open = self.link.as_mut().is_some_and(Link::pump);
        self.take_messages(now_ns, facts)?;
        self.check_overdue(now_ns)?;
        if !open || (self.link.is_some() && now_ns >= self.timeout_at_ns) {
            self.leave(now_ns, None);
        }
        if self.stage == Stage::Publishing && now_ns >= self.deadline_ns {
            self.publish(now_ns);
        }
        if let Some(link) = &mut self.link {
            link.pump();
        }
        Ok(())
    }

    fn dial(&mut self, now_ns: u64) {
        self.timeout_at_ns = now_ns + self.net.client_timeout_ns();
        self.deadline_ns = u64::MAX;
        self.stage = Stage::Greeting;
        self.link = Link::dial(&mut self.net, client_address(self.server), Purpose::Publisher);
        if self.link.is_none() {
            self.leave(now_ns, None);
        }
    }

    fn leave(&mut self, now_ns: u64, towards: Option<NodeId>) {
        self.link = None;
        self.unanswered.clear();
        self.stage = Stage::Away;
        let random_node = NodeId(1 + self.prng.below(u64::from(self.plan.nodes)) as u16);
        self.server = towards.filter(|_| self.prng.chance(900_000)).unwrap_or(random_node);
        self.deadline_ns = now_ns + self.prng.between(NS_PER_MS, 50 * NS_PER_MS);
    }

    fn take_messages(&mut self, now_ns: u64, facts: &mut Vec<Fact>) -> Result<(), Violation> {
        while let Some(mut link) = self.link.take() {
            let step = link.next(|message| self.take(now_ns, &message, facts));
            let step = step.map_err(|what| Violation::new("nodes send valid messages", what))?;
            let Some(step) = step else {
                self.link = Some(link);
                break;
            };
            match step {
                Step::Continue => self.link = Some(link),
                Step::Reopen => {
                    self.link = Some(link);
                    self.open();
                }
                Step::Leave(towards) => self.leave(now_ns, towards),
                Step::Fail(violation) => return Err(violation),
            }
        }
        if self.stage == Stage::Opening && self.request_id == 0 {
            self.open();
        }
        Ok(())
    }

    fn open(&mut self) {
        self.stage = Stage::Opening;
        // Only the reply or the timeout ends this stage.
        self.deadline_ns = u64::MAX;
        self.request_id = self.prng.next_u64() | 1;
        let name = producer_name(self.producer);
        let unused_names = if self.prng.chance(self.plan.unused_names_per_million) { 8 } else { 0 };
        if let Some(link) = &mut self.link {
            for _ in 0..unused_names {
                let name = format!("unused-{:x}", self.prng.next_u64());
                link.send(&ClientMessage::OpenProducer { request_id: 2, name: &name, is_anonymous: false });
            }
            let request_id = self.request_id;
            let is_anonymous = self.plan.is_anonymous;
            link.send(&ClientMessage::OpenProducer { request_id, name: &name, is_anonymous });
            if is_anonymous {
                link.send(&ClientMessage::UseProducer { name: &name });
            }
        }
    }

    fn take(&mut self, now_ns: u64, message: &ServerMessage<'_>, facts: &mut Vec<Fact>) -> Step {
        match message {
            ServerMessage::HelloReply(ClientHelloReply::Accept(accept)) => {
                let leader = accept.leader_id.filter(|leader| *leader != self.server);
                if leader.is_some() && self.prng.chance(800_000) {
                    return Step::Leave(leader);
                }
                self.credit = accept.credit_events as usize;
                self.term = accept.term;
                self.begin(now_ns);
                Step::Continue
            }
            ServerMessage::HelloReply(ClientHelloReply::Refuse { .. }) => Step::Leave(None),
            ServerMessage::ProducerOpened(opened) if opened.request_id == self.request_id => {
                self.opened(now_ns, opened.producer_id, opened.epoch, opened.next_sequence)
            }
            ServerMessage::PublishAck(ack) => {
                self.timeout_at_ns = now_ns + self.net.client_timeout_ns();
                self.gaps = 0;
                self.committed_term = self.term;
                for run in ack.runs.iter() {
                    if let Err(violation) = self.acknowledged(&run, facts) {
                        return Step::Fail(violation);
                    }
                }
                // With ids, the reply to the second copy of an event can stand before that to the first one.
                for is_written in [true, false] {
                    let runs = ack.runs.iter().filter(|run| (run.kind == AckKind::Written) == is_written);
                    runs.for_each(|run| self.mark_answered(now_ns, &run));
                }
                Step::Continue
            }
            ServerMessage::PublishError(error) => {
                for place in 0..u64::from(error.count) {
                    self.remove_unanswered(error.sequence.0 + place);
                }
                let blames_rule =
                    error.code == PublishErrorCode::IdsFull && error.text.starts_with("the rule");
                if blames_rule && topic_of(self.producer, error.sequence) != ID_RULE_PATTERN {
                    return Step::Fail(Violation::new(
                        "each id is stored once",
                        format!("another topic is refused: {}", error.text),
                    ));
                }
                self.refused(now_ns, error.code)
            }
            ServerMessage::LeaderUpdate(leader) => {
                self.term = leader.term;
                Step::Continue
            }
            ServerMessage::Redirect(leader) => Step::Leave(leader.leader_id),
            ServerMessage::RequestError { .. } => Step::Leave(None),
            ServerMessage::Goodbye { reason: GoodbyeReason::ProtocolViolation, text } => {
                Step::Fail(Violation::new("nodes send valid messages", (*text).to_owned()))
            }
            ServerMessage::Goodbye { .. } => Step::Leave(None),
            _ => Step::Continue,
        }
    }

    /// Continues with the known identity or opens the producer. Sometimes it repeats events or opens it needlessly.
    fn begin(&mut self, now_ns: u64) {
        let again = self
            .first_unacknowledged
            .saturating_sub(self.prng.below(6) * u64::from(self.prng.chance(300_000)));
        self.next_to_send = again.max(1);
        if self.identity.is_some() && self.prng.chance(850_000) {
            self.stage = Stage::Publishing;
            self.deadline_ns = now_ns;
        } else {
            self.stage = Stage::Opening;
            self.request_id = 0;
        }
    }

    fn opened(&mut self, now_ns: u64, id: ProducerId, epoch: Epoch, next: Sequence) -> Step {
        // The cluster can forget the name only until it has an event.
        let is_new = self.first_unacknowledged == 1 && next == Sequence(1);
        if !is_new && self.identity.is_some_and(|(known, _)| known != id) {
            if self.plan.is_anonymous {
                self.change_producer();
                return Step::Reopen;
            }
            return Step::Fail(Violation::new(
                "acknowledged events are durable",
                format!("p{} had identity {:?}, but was opened again as {id}", self.producer, self.identity),
            ));
        }
        if next.0 < self.first_unacknowledged {
            return Step::Fail(self.lost_events(next));
        }
        self.identity = Some((id, epoch));
        self.committed_term = self.term;
        self.stage = Stage::Publishing;
        self.deadline_ns = now_ns;
        self.timeout_at_ns = now_ns + self.net.client_timeout_ns();
        Step::Continue
    }

    fn lost_events(&self, expected: Sequence) -> Violation {
        Violation::new(
            "acknowledged events are durable",
            format!(
                "p{} has acknowledgements up to sequence {}, but the cluster expects {expected} next",
                self.producer,
                self.first_unacknowledged - 1
            ),
        )
    }

    fn acknowledged(&mut self, run: &AckRun, facts: &mut Vec<Fact>) -> Result<(), Violation> {
        for place in 0..u64::from(run.count) {
            let sequence = run.first_sequence.plus(place);
            let offset =
                if run.first_offset == Offset::ZERO { Offset::ZERO } else { run.first_offset.plus(place) };
            facts.push(Fact::Acknowledged(Ack { producer: self.producer, sequence, offset, kind: run.kind }));
            if sequence.0 >= self.sent_below {
                return Err(Violation::new(
                    "acknowledged events are durable",
                    format!(
                        "p{} got an acknowledgement of sequence {sequence}, which it never sent",
                        self.producer
                    ),
                ));
            }
            if sequence.0 >= self.first_unacknowledged {
                self.acknowledged.insert(sequence.0, offset);
            }
        }
        while self.acknowledged.remove(&self.first_unacknowledged).is_some() {
            self.first_unacknowledged += 1;
        }
        Ok(())
    }

    /// Removes the oldest copy of the event from `unanswered` and returns its place.
    fn remove_unanswered(&mut self, sequence: u64) -> Option<usize> {
        let place = self.unanswered.iter().position(|unanswered| unanswered.sequence == sequence)?;
        self.unanswered.remove(place);
        Some(place)
    }

    /// Events that were sent before a newly written one are decided too, so their replies are due now.
    fn mark_answered(&mut self, now_ns: u64, run: &AckRun) {
        for place in 0..u64::from(run.count) {
            let settled = self.remove_unanswered(run.first_sequence.0 + place);
            if let (Some(before), AckKind::Written) = (settled, run.kind) {
                for unanswered in &mut self.unanswered[..before] {
                    unanswered.overdue_since_ns.get_or_insert(now_ns);
                }
            }
        }
    }

    fn check_overdue(&self, now_ns: u64) -> Result<(), Violation> {
        let is_overdue = |unanswered: &&Unanswered| {
            unanswered.overdue_since_ns.is_some_and(|since_ns| since_ns + OVERDUE_NS < now_ns)
        };
        match self.unanswered.iter().find(is_overdue) {
            None => Ok(()),
            Some(Unanswered { sequence, .. }) => Err(Violation::new(
                "every event gets a reply",
                format!(
                    "p{} got no reply for sequence {sequence} from node {}, although later events are \
                     written",
                    self.producer, self.server
                ),
            )),
        }
    }

    fn refused(&mut self, now_ns: u64, code: PublishErrorCode) -> Step {
        match code {
            // A deposed leader expects an older sequence until it learns of the new term. The real client doesn't return
            // to an older term.
            PublishErrorCode::SequenceGap { expected } if expected.0 < self.first_unacknowledged => {
                if now_ns >= self.next_gap_ns {
                    self.gaps += 1;
                    self.next_gap_ns = now_ns + 100 * NS_PER_MS;
                }
                let is_lost = self.has_many_gaps() && self.term >= self.committed_term;
                if is_lost { Step::Fail(self.lost_events(expected)) } else { Step::Leave(None) }
            }
            // An earlier leader lost events before this one: send again from the first unacknowledged one.
            PublishErrorCode::SequenceGap { .. } => {
                self.next_to_send = self.first_unacknowledged;
                Step::Continue
            }
            PublishErrorCode::IdsFull => {
                self.next_to_send = self.first_unacknowledged;
                self.deadline_ns = now_ns + 20 * NS_PER_MS;
                Step::Continue
            }
            // A delayed request of this publisher has opened the producer again.
            PublishErrorCode::Fenced { .. } => Step::Reopen,
            PublishErrorCode::UnknownProducer if self.term < self.committed_term => Step::Leave(None),
            // The cluster has forgotten the name before its first event.
            PublishErrorCode::UnknownProducer if self.first_unacknowledged == 1 => Step::Reopen,
            // It was idle for too long, and another name needed the place.
            PublishErrorCode::UnknownProducer if self.plan.is_anonymous => {
                self.change_producer();
                Step::Reopen
            }
            PublishErrorCode::UnknownProducer
            | PublishErrorCode::NeedsUpgrade
            | PublishErrorCode::Malformed
            | PublishErrorCode::NotAllowed
            | PublishErrorCode::TablesFull
            | PublishErrorCode::TablesBehind
            | PublishErrorCode::BadTime
            | PublishErrorCode::NoService
            | PublishErrorCode::ServiceNotReady
            | PublishErrorCode::EventTooLarge { .. } => Step::Fail(Violation::new(
                "acknowledged events are durable",
                format!("p{} with identity {:?} was refused: {code:?}", self.producer, self.identity),
            )),
        }
    }

    /// Called when everything is acknowledged. Sometimes begins an idle period, longer than the cluster remembers the
    /// producer, or changes to another producer. Returns whether it does.
    fn idle_or_switch_producer(&mut self, now_ns: u64) -> bool {
        if self.prng.chance(self.plan.idle_per_million) {
            self.deadline_ns = now_ns + self.plan.idle_ns;
            self.timeout_at_ns = self.deadline_ns + self.net.client_timeout_ns();
            return true;
        }
        let moves_on = self.plan.is_anonymous && self.prng.chance(20_000);
        if moves_on && let Some(link) = &mut self.link {
            let name = producer_name(self.producer);
            link.send(&ClientMessage::DeleteProducer { request_id: 0, name: &name });
            self.change_producer();
            self.open();
        }
        moves_on
    }

    fn change_producer(&mut self) {
        self.producer += PUBLISHERS_MAX;
        self.identity = None;
        self.first_with_id = None;
        self.first_unacknowledged = 1;
        self.next_to_send = 1;
        self.sent_below = 1;
        self.acknowledged.clear();
        self.unanswered.clear();
    }

    fn publish(&mut self, now_ns: u64) {
        let Some((producer_id, epoch)) = self.identity else { return };
        let is_even = self.unanswered.is_empty() && self.next_to_send == self.first_unacknowledged;
        if is_even && self.last_to_send == u64::MAX && self.idle_or_switch_producer(now_ns) {
            return;
        }
        let again =
            self.prng.chance(self.plan.again_per_million) && self.next_to_send > self.first_unacknowledged;
        if again {
            self.next_to_send = self.first_unacknowledged;
        }
        // Sending the same events again must not extend the timeout.
        let begins = self.next_to_send <= self.first_unacknowledged && !again;
        let end = (self.first_unacknowledged + self.plan.window).min(self.last_to_send.saturating_add(1));
        if self.unanswered.len() + 2 * self.plan.frame_events as usize > self.credit {
            // Too many events have no reply yet.
            self.deadline_ns = now_ns + self.plan.pause_ns.max(NS_PER_MS);
            return;
        }
        if self.next_to_send >= end {
            // Wait for acknowledgements or the timeout. An idle publisher stays connected.
            self.deadline_ns = now_ns + self.plan.pause_ns.max(NS_PER_MS);
            if begins {
                self.timeout_at_ns = now_ns + self.net.client_timeout_ns();
            }
            return;
        }
        if begins {
            self.timeout_at_ns = now_ns + self.net.client_timeout_ns();
        }
        // The leader must refuse the events after a gap. Its reply makes this publisher send them again.
        if self.next_to_send + 1 < end && self.prng.chance(self.plan.again_per_million / 5) {
            self.next_to_send += 1;
        }
        let count = self.prng.between(1, self.plan.frame_events).min(end - self.next_to_send);
        let mut bytes = Vec::new();
        for sequence in self.next_to_send..self.next_to_send + count {
            let sequence = Sequence(sequence);
            let body = body_of(self.producer, sequence);
            let topic = topic_of(self.producer, sequence);
            let id = self
                .first_with_id
                .filter(|first| *first <= sequence.0)
                .and_then(|_| id_of(self.producer, sequence));
            let id = id.as_ref().map(|id| (ID_ATTRIBUTE, id.as_bytes()));
            let input = id.and(input_of(self.producer, sequence)).map(|input| (INPUT_ATTRIBUTE, input));
            let key = KEYS.get(sequence.0 as usize / 4 % (KEYS.len() + 2)).filter(|_| self.plan.has_keys);
            let key = key.map(|key| (KEY_ATTRIBUTE, key.as_bytes()));
            let parts = EventParts {
                sequence,
                timestamp_unix_ns: now_ns,
                priority: 0,
                topic,
                attributes: &Vec::from_iter(id.into_iter().chain(input).chain(key)),
                body: &body,
            };
            encode_event(&mut bytes, &parts).expect("the event is valid");
        }
        self.next_to_send += count;
        self.sent_below = self.sent_below.max(self.next_to_send);
        let publish = Publish { producer_id, epoch, event_count: count as u16, bytes: &bytes };
        let times = if self.prng.chance(self.plan.twice_per_million) { 2 } else { 1 };
        if let Some(link) = &mut self.link {
            for _ in 0..times {
                link.send(&ClientMessage::Publish(publish));
                let sent = self.next_to_send - count..self.next_to_send;
                self.unanswered.extend(sent.map(|sequence| Unanswered { sequence, overdue_since_ns: None }));
            }
        }
        self.deadline_ns = now_ns + self.prng.below(self.plan.pause_ns + 1);
    }
}
