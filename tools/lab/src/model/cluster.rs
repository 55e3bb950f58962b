//! A cluster as a model: every order of deliveries, losses, duplicates, flushes and crashes within the [`Bounds`] is
//! a path. The properties are checked in every state.
//!
//! Each node runs the real `tercet::raft::Raft`. A step is one call into one node. The resulting messages are then in
//! flight, except those that must wait for the disk.

use std::panic::{AssertUnwindSafe, catch_unwind};

use tercet::base::ids::LogIndex;
use tercet::raft::{FinishedRead, HardStateWrite, Membership, MembershipLog, Message, Role, TimerKind};

pub use super::bounds::Bounds;
use super::bounds::Promises;
use super::hashed::Hashed;
use super::history::History;
use super::node::Pending;
pub use super::node::{Node, Torn, id};
use super::wire::{Envelope, Payload, Wire};

/// The steps that are left within the [`Bounds`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Budget {
    elections: u8,
    proposals: u8,
    crashes: u8,
    pub tears: u8,
    heartbeats: u8,
    changes: u8,
    transfers: u8,
    reads: u8,
    trims: u8,
}

/// Nodes that differ only in their ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Symmetry {
    /// All three: nothing has happened yet.
    All,
    /// The second and the third: neither has acted, and both were sent the same messages.
    LastTwo,
    /// None, or the bounds are not symmetric.
    None,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// The node at place 0 has the id 1.
    pub nodes: Vec<Hashed<Node>>,
    pub wire: Wire,
    pub history: Hashed<History>,
    pub budget: Budget,
    symmetry: Symmetry,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// The message at this place of the wire arrives.
    Deliver(usize),
    /// The election timeout of a node expires. The other nodes have not heard from the leader either.
    Elect(usize),
    Heartbeat(usize),
    Propose(usize),
    /// A leader proposes a membership. 0: the first learner becomes a voter. 1: voter 1 is removed.
    Change(usize, u8),
    Transfer(usize, usize),
    /// A transfer times out.
    GiveUpTransfer(usize),
    /// A node that regards itself as leader gets a request for a read barrier.
    Read(usize),
    /// A node replaces its committed entries by a checkpoint.
    Trim(usize),
    /// The latest hard state of a node becomes durable.
    FlushHard(usize),
    /// The complete log of a node becomes durable.
    FlushLog(usize),
    /// A node loses everything that was not flushed, and restarts.
    Crash(usize),
    /// As `Crash`, and the end of the log is torn.
    Tear(usize, Torn),
}

impl State {
    pub fn new(bounds: &Bounds, nodes: Vec<Node>, history: History) -> Self {
        Self {
            nodes: nodes.into_iter().map(Hashed::new).collect(),
            wire: Wire::default(),
            history: Hashed::new(history),
            budget: Budget {
                elections: bounds.elections,
                proposals: bounds.proposals,
                crashes: bounds.crashes,
                tears: bounds.tears,
                heartbeats: bounds.heartbeats,
                changes: bounds.changes,
                transfers: bounds.transfers,
                reads: bounds.reads,
                trims: bounds.trims,
            },
            symmetry: if bounds.is_symmetric() { Symmetry::All } else { Symmetry::None },
        }
    }

    pub fn has_crashed(&self, bounds: &Bounds) -> bool {
        (self.budget.crashes, self.budget.tears) != (bounds.crashes, bounds.tears)
    }

    /// The initial membership and all proposed ones.
    pub fn memberships(&self, bounds: &Bounds) -> Vec<Membership> {
        std::iter::once(bounds.membership()).chain(self.history.configurations().cloned()).collect()
    }

    pub fn steps(&self, bounds: &Bounds, steps: &mut Vec<Step>) {
        if self.history.violation.is_some() {
            return;
        }
        for (at, envelope) in self.wire.envelopes().iter().enumerate() {
            if self.can_act(envelope.to) {
                steps.push(Step::Deliver(at));
            }
        }
        for place in (0..self.nodes.len()).filter(|place| self.can_act(*place)) {
            self.steps_of_disk(place, steps);
            self.steps_of_node(bounds, place, steps);
        }
    }

    /// Of several equivalent nodes only the first may act.
    fn can_act(&self, place: usize) -> bool {
        match self.symmetry {
            Symmetry::All => place == 0,
            Symmetry::LastTwo => place < 2,
            Symmetry::None => true,
        }
    }

    fn steps_of_disk(&self, place: usize, steps: &mut Vec<Step>) {
        let node = &self.nodes[place];
        if node.pending.is_some() {
            steps.push(Step::FlushHard(place));
        } else if node.raft.stable_index() < node.raft.last_id().index {
            steps.push(Step::FlushLog(place));
        }
        if self.budget.crashes > 0 && node.can_lose_state() {
            steps.push(Step::Crash(place));
        }
        if self.budget.tears > 0 {
            steps.extend([Step::Tear(place, Torn::Flushed), Step::Tear(place, Torn::Unflushed)]);
        }
        if self.budget.trims > 0 {
            steps.push(Step::Trim(place));
        }
    }

    fn steps_of_node(&self, bounds: &Bounds, place: usize, steps: &mut Vec<Step>) {
        let node = &self.nodes[place];
        if !node.leads() {
            if self.budget.elections > 0 && node.raft.role() != Role::Learner {
                steps.push(Step::Elect(place));
            }
            return;
        }
        if self.budget.heartbeats > 0 {
            steps.push(Step::Heartbeat(place));
        }
        if self.budget.reads > 0 {
            steps.push(Step::Read(place));
        }
        if node.raft.is_transferring() {
            steps.push(Step::GiveUpTransfer(place));
            return;
        }
        if self.budget.proposals > 0 {
            steps.push(Step::Propose(place));
        }
        if self.budget.changes > 0 {
            steps.push(Step::Change(place, bounds.changes - self.budget.changes));
        }
        if self.budget.transfers > 0 {
            let others = (0..self.nodes.len()).filter(|other| *other != place);
            steps.extend(others.map(|other| Step::Transfer(place, other)));
        }
    }

    /// The state after a step; `None` if the step changes nothing.
    pub fn after(&self, bounds: &Bounds, step: &Step) -> Option<Self> {
        let mut next = self.clone();
        let taken = catch_unwind(AssertUnwindSafe(|| next.take(bounds, step)));
        match taken {
            Ok(true) => Some(next),
            Ok(false) => None,
            // An assertion in the core has failed. The step has no other effect.
            Err(panic) => {
                let mut broken = self.clone();
                let said = panic.downcast_ref::<String>().cloned();
                let said = said.or_else(|| panic.downcast_ref::<&str>().map(|said| (*said).to_owned()));
                let mut history = (*broken.history).clone();
                history.record_violation(
                    said.unwrap_or_else(|| "the core panicked without a message".to_owned()),
                );
                broken.history = Hashed::new(history);
                Some(broken)
            }
        }
    }

    fn take(&mut self, bounds: &Bounds, step: &Step) -> bool {
        match *step {
            Step::Deliver(at) => {
                let envelope = self.wire.envelopes()[at].clone();
                let node = self.nodes[envelope.to].clone();
                let wire = self.wire.clone();
                self.act(bounds, envelope.to, |node, history| deliver(bounds, node, history, &envelope))
                    && (node != self.nodes[envelope.to] || wire != self.wire)
            }
            Step::Elect(place) => {
                self.budget.elections -= 1;
                self.elect(bounds, place)
            }
            Step::Crash(place) | Step::Tear(place, _) => self.crash(bounds, step, place),
            Step::Change(place, change) => {
                let next = bounds.next_membership(change);
                self.budget.changes -= 1;
                self.act(bounds, place, |node, history| {
                    if bounds.are_standbys
                        && change == 0
                        && node.raft.may_change(&bounds.next_membership(1)).is_ok()
                    {
                        history.record_violation("a standby node can be promoted in one step".to_owned());
                        return true;
                    }
                    let entry = node.raft.propose_membership(next.clone());
                    entry.is_ok_and(|entry| {
                        history.note_configuration(entry.term, entry.index, next);
                        true
                    })
                })
            }
            Step::Heartbeat(place) => {
                self.budget.heartbeats -= 1;
                self.act(bounds, place, |node, _| fire(node, TimerKind::Heartbeat))
            }
            Step::Propose(place) => {
                self.budget.proposals -= 1;
                self.act(bounds, place, |node, _| node.raft.propose().is_ok())
            }
            Step::Transfer(place, target) => {
                self.budget.transfers -= 1;
                self.act(bounds, place, |node, _| node.raft.transfer_to(id(target)).is_ok())
            }
            Step::GiveUpTransfer(place) => self.act(bounds, place, |node, _| fire(node, TimerKind::Transfer)),
            Step::Read(place) => {
                let token = u64::from(self.budget.reads);
                self.budget.reads -= 1;
                self.act(bounds, place, |node, history| {
                    history.note_read(place, token);
                    node.raft.read_index(token);
                    true
                })
            }
            Step::Trim(place) => {
                self.budget.trims -= 1;
                let may_crash = self.may_crash();
                self.act(bounds, place, |node, _| node.trim(may_crash))
            }
            Step::FlushHard(place) => self.act(bounds, place, |node, _| {
                node.flush_hard(bounds.disk_fault);
                true
            }),
            Step::FlushLog(place) => {
                let may_crash = self.may_crash();
                self.act(bounds, place, |node, _| {
                    node.flush_log(bounds, may_crash);
                    true
                })
            }
        }
    }

    fn crash(&mut self, bounds: &Bounds, step: &Step, place: usize) -> bool {
        let disk = match step {
            Step::Tear(_, torn) => {
                self.budget.tears -= 1;
                self.nodes[place].torn(bounds.disk_fault, *torn)
            }
            _ => {
                self.budget.crashes -= 1;
                Some(self.nodes[place].disk.clone())
            }
        };
        let Some(disk) = disk else { return false };
        let happens = self.act(bounds, place, |node, history| {
            history.forget_reads(place);
            *node = Node::started(bounds, place, disk, history);
            true
        });
        if !self.may_crash() {
            for node in &mut self.nodes {
                let mut forgetful = (**node).clone();
                forgetful.clear_restart_state();
                *node = Hashed::new(forgetful);
            }
        }
        happens
    }

    const fn may_crash(&self) -> bool {
        self.budget.crashes > 0 || self.budget.tears > 0
    }

    /// Begins an election. Without pre-vote messages, nothing happens if a quorum would refuse the pre-vote.
    fn elect(&mut self, bounds: &Bounds, place: usize) -> bool {
        let mut nodes: Vec<Node> = self.nodes.iter().map(|node| (**node).clone()).collect();
        nodes.iter_mut().for_each(|node| node.raft.timer_fired(TimerKind::LeaderQuiet));
        nodes[place].raft.timer_fired(TimerKind::Election);
        let asks_about_tail = nodes[place].raft.unconfirmed_tail().is_some();
        if !bounds.pre_votes && !asks_about_tail {
            pre_vote(&mut nodes, place);
            if nodes[place].raft.role() != Role::Candidate {
                return false;
            }
        }
        for (place, node) in nodes.into_iter().enumerate() {
            self.pump(bounds, place, node, (*self.history).clone());
        }
        if self.symmetry == Symmetry::All {
            self.symmetry = Symmetry::LastTwo;
        }
        true
    }

    /// Calls `what` on a node and processes the results. Returns false and changes nothing if `what` returns false.
    fn act(
        &mut self,
        bounds: &Bounds,
        place: usize,
        what: impl FnOnce(&mut Node, &mut History) -> bool,
    ) -> bool {
        let mut node = (*self.nodes[place]).clone();
        let mut history = (*self.history).clone();
        if !what(&mut node, &mut history) {
            return false;
        }
        self.pump(bounds, place, node, history);
        if place > 0 {
            self.symmetry = Symmetry::None;
        }
        true
    }

    /// Sends the node's messages and records what it has committed.
    fn pump(&mut self, bounds: &Bounds, place: usize, mut node: Node, mut history: History) {
        let count = self.nodes.len();
        while node.raft.has_ready() {
            let ready = node.raft.ready();
            if let Some(HardStateWrite { version, state: hard }) = ready.hard_state {
                node.pending = Some(Pending { version, hard });
            }
            learn_configurations(&mut node, &history);
            for (to, message) in ready.messages {
                if matches!(message, Message::TimeoutNow { .. }) && bounds.changes == 0 {
                    let all = node.raft.commit_index() == node.raft.last_id().index;
                    (!all).then(|| {
                        history.record_violation("a transfer began with uncommitted entries".to_owned())
                    });
                }
                self.send(bounds, place, usize::from(to.0) - 1, Payload::Raft(message));
            }
            for FinishedRead { token, outcome: answer } in ready.reads {
                history.note_read_answer(place, token, answer.ok());
            }
        }
        let leads = node.leads();
        if leads && !node.was_leader {
            // Recorded before the leader appends its own first entry.
            history.note_leader(place, node.raft.term(), node.raft.log());
        }
        node.was_leader = leads;
        if leads {
            self.replicate(bounds, place, &mut node);
        }
        history.note_committed(place, &node.raft, node.raft.commit_index());
        if node.raft.unconfirmed_tail().is_some()
            && !matches!(node.raft.role(), Role::Follower | Role::Learner)
        {
            history.record_violation(format!("node {} campaigns with an unconfirmed tail", place + 1));
        }
        if !node.ignores_stale_messages(count) {
            history.record_violation(format!("node {} reacts to a stale reply", place + 1));
        }
        let durable = node.disk.hard.term;
        self.wire.lose(|envelope| envelope.to == place && is_stale(envelope, durable));
        self.nodes[place] = Hashed::new(node);
        if history != *self.history {
            self.history = Hashed::new(history);
        }
    }

    fn replicate(&mut self, bounds: &Bounds, place: usize, node: &mut Node) {
        for peer in (0..self.nodes.len()).filter(|peer| *peer != place && !bounds.lags(*peer)) {
            while let Some(plan) = node.raft.next_send(id(peer)) {
                let last = plan.last.max(plan.prev.index);
                let indexes = plan.prev.index.next().get()..=last.get();
                let entries = indexes.filter_map(|index| node.raft.term_at(LogIndex(index))).collect();
                let message = Message::Append {
                    term: plan.term,
                    prev: plan.prev,
                    entries,
                    commit: plan.commit,
                    wants_reply: plan.wants_reply,
                };
                node.raft.sent(id(peer), last, 0);
                self.send(bounds, place, peer, Payload::Raft(message));
            }
            if let Some(promise) = make_promise(bounds, node, peer) {
                self.send(bounds, place, peer, Payload::Raft(promise));
            }
            if node.raft.needs_checkpoint(id(peer)) {
                let base = node.raft.log().base();
                self.send(bounds, place, peer, Payload::Checkpoint(node.raft.term(), base));
                node.raft.checkpoint_sent(id(peer), base.index);
            }
        }
    }

    fn send(&mut self, bounds: &Bounds, from: usize, to: usize, payload: Payload) {
        let is_lost = match &payload {
            // Without heartbeats in the bounds, a leader's first heartbeats are lost too.
            Payload::Raft(Message::Heartbeat { .. } | Message::HeartbeatReply { .. }) => {
                bounds.heartbeats == 0 && bounds.reads == 0
            }
            Payload::Raft(Message::PreVote { .. } | Message::PreVoteReply { .. }) => !bounds.pre_votes,
            _ => false,
        };
        let envelope = Envelope { from, to, payload };
        if !is_lost && !is_stale(&envelope, self.nodes[to].disk.hard.term) {
            self.wire.put(bounds.link, envelope);
        }
    }
}

/// Whether the receiver ignores this message now and later, because its durable term is newer. See
/// [`Node::ignores_stale_messages`].
fn is_stale(envelope: &Envelope, durable: tercet::base::ids::Term) -> bool {
    match &envelope.payload {
        Payload::Raft(
            message @ (Message::VoteReply { .. }
            | Message::AppendReply { .. }
            | Message::HeartbeatReply { .. }
            | Message::Promise { .. }
            | Message::TimeoutNow { .. }),
        ) => message.term() < durable,
        _ => false,
    }
}

fn make_promise(bounds: &Bounds, node: &mut Node, peer: usize) -> Option<Message> {
    let last = node.raft.last_id();
    match bounds.promises {
        Promises::None => None,
        Promises::Right | Promises::AnsweredAtOnce => node.raft.take_promise(id(peer)),
        Promises::OfUnstoredEntries => (node.raft.is_leader() && last.index > node.raft.commit_index())
            .then_some(Message::Promise { term: last.term, index: last.index }),
    }
}

fn fire(node: &mut Node, kind: TimerKind) -> bool {
    node.raft.timer_fired(kind);
    true
}

fn deliver(bounds: &Bounds, node: &mut Node, history: &mut History, envelope: &Envelope) -> bool {
    match &envelope.payload {
        Payload::Raft(message) => {
            let before = node.raft.clone();
            node.raft.step(id(envelope.from), message.clone());
            if let (Promises::AnsweredAtOnce, Message::Promise { index, .. }) = (bounds.promises, message) {
                history.note_committed(envelope.to, &node.raft, node.raft.last_id().index.min(*index));
            }
            // A message without effect needs no step.
            return node.raft.has_ready() || node.raft != before;
        }
        Payload::Checkpoint(term, base) => {
            let mut memberships: MembershipLog = bounds.membership().into();
            for at in 1..=base.index.get() {
                let known = history.committed.get(at as usize - 1);
                let configuration = known.and_then(|term| history.configuration(*term, LogIndex(at)));
                configuration.into_iter().for_each(|found| memberships.push(LogIndex(at), found.clone()));
            }
            memberships.committed(base.index);
            node.raft.checkpoint_received(id(envelope.from), *term, *base, memberships);
        }
    }
    true
}

/// Delivers the pre-votes of an election and their replies at once.
fn pre_vote(nodes: &mut [Node], place: usize) {
    for (to, message) in nodes[place].raft.ready().messages {
        let to = usize::from(to.0) - 1;
        nodes[to].raft.step(id(place), message);
        let answers = nodes[to].raft.ready();
        assert!(
            answers.hard_state.is_none() && answers.log_ops.is_empty(),
            "a pre-vote must not change the log or the hard state"
        );
        for (back, answer) in answers.messages {
            if back == id(place) {
                nodes[place].raft.step(id(to), answer);
            }
        }
    }
}

/// Tells the core about configuration entries, which are in force from their append on.
fn learn_configurations(node: &mut Node, history: &History) {
    for index in node.raft.membership_index().next().get()..=node.raft.last_id().index.get() {
        let index = LogIndex(index);
        let Some(term) = node.raft.term_at(index) else { continue };
        if let Some(membership) = history.configuration(term, index) {
            node.raft.membership_appended(index, membership.clone());
        }
    }
}
