//! The operator transfers leadership now and then, as `tercet transfer` does, and adds and removes members. It also
//! replaces members whose disks were lost, as `tercet member replace` does, until the new disks vote. And it changes the limit of ids.

use super::ID_RULE_PATTERN;
use super::link::Link;
use crate::sim::net::SimNet;
use crate::sim::node::{client_address, peer_address};
use crate::sim::report::Violation;
use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::{Incarnation, NodeId};
use tercet::base::prng::Prng;
use tercet::protocol::archive::ArchiveChange;
use tercet::protocol::client::{
    ChangeKind, ChangeOutcome, ClientHelloReply, ClientMessage, IdsChange, MemberChange, Purpose,
    ServerMessage, TransferOutcome,
};

/// Timeout of a request, longer than any transfer between fast nodes takes. After it the operator asks another node.
const TIMEOUT_NS: u64 = 1_500 * NS_PER_MS;

/// A request of the operator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Job {
    Transfer(NodeId),
    Add(NodeId),
    AddStandby(NodeId),
    Change(MemberChange),
    ChangeIds(IdsChange<'static>),
    ChangeArchive(ArchiveChange<'static>),
}

enum Step {
    Continue,
    Request,
    Leave,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct OperatorCounts {
    pub requested: u64,
    pub transferred: u64,
    pub timed_out: u64,
    pub replaced: u64,
    pub promoted: u64,
    pub added: u64,
    pub removed: u64,
    pub refused: u64,
}

pub struct Operator {
    net: SimNet,
    prng: Prng,
    nodes: u16,
    server: NodeId,
    link: Option<Link>,
    job: Option<Job>,
    request_id: u64,
    /// With a connection: the timeout of the request. Without one: the time of the next request.
    deadline_ns: u64,
    transfers_leadership: bool,
    changes_ids: bool,
    pub counts: OperatorCounts,
}

impl Operator {
    #[must_use]
    pub fn new(nodes: u16, net: SimNet, prng: Prng, transfers_leadership: bool) -> Self {
        Self {
            net,
            prng,
            nodes,
            server: NodeId(1),
            link: None,
            job: None,
            request_id: 0,
            deadline_ns: 400 * NS_PER_MS,
            transfers_leadership,
            changes_ids: false,
            counts: OperatorCounts::default(),
        }
    }

    #[must_use]
    pub fn with_ids(self, changes_ids: bool) -> Self {
        Self { changes_ids, ..self }
    }

    #[must_use]
    pub const fn next_due_ns(&self) -> u64 {
        self.deadline_ns
    }

    /// Stops the transfers. It still replaces lost disks.
    pub fn stop_transfers(&mut self) {
        self.transfers_leadership = false;
        self.changes_ids = false;
    }

    /// Handles replies and begins a request if one is due. `to_replace` has the new disks that do not vote yet, and `changes`
    /// the other changes of members that are possible.
    ///
    /// # Errors
    /// A node sent an invalid message.
    pub fn turn(
        &mut self,
        now_ns: u64,
        to_replace: &[(NodeId, Incarnation)],
        changes: &[Job],
    ) -> Result<(), Violation> {
        if self.link.is_none() {
            if now_ns >= self.deadline_ns {
                self.begin_request(now_ns, to_replace, changes);
            }
            return Ok(());
        }
        let mut open = self.link.as_mut().is_some_and(Link::pump);
        while let Some(mut link) = self.link.take() {
            let step = link.next(|message| self.take(&message));
            self.link = Some(link);
            match step.map_err(|what| Violation::new("nodes send valid messages", what))? {
                Some(Step::Continue) => {}
                Some(Step::Request) => self.send_request(),
                Some(Step::Leave) => open = false,
                None => break,
            }
        }
        if !open || now_ns >= self.deadline_ns {
            self.link = None;
            self.job = None;
            let is_idle = to_replace.is_empty() && changes.is_empty();
            let most_ns = if is_idle { 800 } else { 60 } * NS_PER_MS;
            self.deadline_ns = now_ns + self.prng.between(NS_PER_MS, most_ns);
        } else if let Some(link) = &mut self.link {
            link.pump();
        }
        Ok(())
    }

    fn random_node(&mut self) -> NodeId {
        NodeId(1 + self.prng.below(u64::from(self.nodes)) as u16)
    }

    /// The limits are so small that ids are forgotten and refused, and the times so short that refused events pass soon.
    fn draw_ids_change(&mut self) -> IdsChange<'static> {
        let age_ns = self.prng.between(20, 400) * NS_PER_MS;
        match self.prng.below(8) {
            0..3 => IdsChange::Defaults { age_ns, ids_max: 0, total: self.prng.between(100, 400) as u32 },
            3..7 => IdsChange::SetRule {
                pattern: ID_RULE_PATTERN,
                age_ns,
                reserve: self.prng.between(5, 50) as u32,
            },
            _ => IdsChange::RemoveRule { pattern: ID_RULE_PATTERN },
        }
    }

    fn begin_request(&mut self, now_ns: u64, to_replace: &[(NodeId, Incarnation)], changes: &[Job]) {
        let has_other_job = !to_replace.is_empty() || self.transfers_leadership;
        self.job = match to_replace {
            // A replaced disk may belong to a node that is no member, so both need their turn.
            _ if !changes.is_empty() && (!has_other_job || self.prng.chance(500_000)) => {
                Some(changes[self.prng.below(changes.len() as u64) as usize])
            }
            [] if self.changes_ids && self.prng.chance(250_000) => {
                Some(Job::ChangeIds(self.draw_ids_change()))
            }
            [] if self.transfers_leadership => Some(Job::Transfer(self.random_node())),
            [] => None,
            some => {
                let (node, incarnation) = some[self.prng.below(some.len() as u64) as usize];
                let named = self.prng.chance(500_000);
                let incarnation = if named { incarnation } else { Incarnation(0) };
                // Repeating a completed step does no harm, so the operator asks for both steps in random order.
                let kind = if self.prng.chance(500_000) { ChangeKind::Replace } else { ChangeKind::Promote };
                Some(Job::Change(MemberChange { kind, node, incarnation }))
            }
        };
        self.deadline_ns = now_ns + TIMEOUT_NS.max(self.net.client_timeout_ns());
        if self.job.is_some() {
            self.dial();
        }
    }

    fn dial(&mut self) {
        self.request_id = self.prng.next_u64() | 1;
        self.link = Link::dial(&mut self.net, client_address(self.server), Purpose::Control);
    }

    /// Sends this request to `leader`, instead of any other one.
    pub fn request(&mut self, now_ns: u64, leader: NodeId, job: Job) {
        self.server = leader;
        self.job = Some(job);
        self.deadline_ns = now_ns + TIMEOUT_NS.max(self.net.client_timeout_ns());
        self.dial();
    }

    fn switch_server(&mut self, leader: Option<NodeId>) -> Step {
        let random_node = self.random_node();
        self.server = leader.unwrap_or(random_node);
        Step::Leave
    }

    fn take(&mut self, message: &ServerMessage<'_>) -> Step {
        match message {
            ServerMessage::HelloReply(ClientHelloReply::Accept(_)) => Step::Request,
            ServerMessage::HelloReply(ClientHelloReply::Refuse { .. })
            | ServerMessage::Goodbye { .. }
            | ServerMessage::RequestError { .. } => self.switch_server(None),
            ServerMessage::TransferReply { request_id, outcome } if *request_id == self.request_id => {
                self.transferred(outcome)
            }
            ServerMessage::ChangeMemberReply { request_id, outcome } if *request_id == self.request_id => {
                self.changed(outcome)
            }
            _ => Step::Continue,
        }
    }

    fn send_request(&mut self) {
        let request_id = self.request_id;
        let Some(link) = &mut self.link else { return };
        let Some(job) = self.job else { return };
        match job {
            Job::Transfer(to) => {
                self.counts.requested += 1;
                link.send(&ClientMessage::TransferLeadership { request_id, to });
            }
            Job::Change(change) => link.send(&ClientMessage::ChangeMember { request_id, change }),
            Job::ChangeIds(change) => {
                let message = ClientMessage::ChangeIds { request_id, change };
                // Otherwise the request ends with its timeout.
                if link.is_known(&message) {
                    link.send(&message);
                }
            }
            Job::ChangeArchive(change) => link.send(&ClientMessage::ChangeArchive { request_id, change }),
            Job::Add(node) | Job::AddStandby(node) => {
                let client = &client_address(node).to_string();
                let peer = &peer_address(node).to_string();
                link.send(&ClientMessage::AddMember {
                    request_id,
                    node,
                    client,
                    peer,
                    is_standby: matches!(job, Job::AddStandby(_)),
                });
            }
        }
    }

    fn transferred(&mut self, outcome: &TransferOutcome<'_>) -> Step {
        match outcome {
            TransferOutcome::Done => {
                self.counts.transferred += 1;
                Step::Leave
            }
            TransferOutcome::NotLeader(leader) => self.switch_server(leader.leader_id),
            TransferOutcome::TimedOut => {
                self.counts.timed_out += 1;
                Step::Leave
            }
            TransferOutcome::NotAVoter | TransferOutcome::InProgress => Step::Leave,
        }
    }

    fn changed(&mut self, outcome: &ChangeOutcome<'_>) -> Step {
        match outcome {
            ChangeOutcome::Done if matches!(self.job, Some(Job::ChangeIds(_) | Job::ChangeArchive(_))) => {
                Step::Leave
            }
            ChangeOutcome::Done => {
                let kind = match self.job {
                    Some(Job::Change(change)) => Some(change.kind),
                    _ => None,
                };
                match kind {
                    None => self.counts.added += 1,
                    Some(ChangeKind::Promote) => self.counts.promoted += 1,
                    Some(ChangeKind::Replace) => self.counts.replaced += 1,
                    Some(ChangeKind::Remove | ChangeKind::RemoveAnyway) => self.counts.removed += 1,
                    Some(ChangeKind::EndStandby | ChangeKind::BeginStandby) => {}
                }
                Step::Leave
            }
            ChangeOutcome::NotLeader(leader) => self.switch_server(leader.leader_id),
            _ => {
                self.counts.refused += 1;
                Step::Leave
            }
        }
    }
}
