//! Nodes, disks and links that change only by commands, so the same commands give the same output. This module does the
//! work of the agents around `tercet::raft` in the simplest way.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tercet::base::ids::{EntryId, LogIndex, NodeId, Term};
use tercet::raft::{
    FinishedRead, HardState, HardStateWrite, LogOp, Membership, MembershipLog, Message, Raft, RaftConfig,
    Ready, Restored, Role, TimerKind, TimerRequest,
};

use super::log::{Contents, Log, Slot};
use super::words;

#[derive(Clone, Debug)]
pub enum Write {
    Append(Vec<Slot>),
    Truncate { first_removed: LogIndex, generation: u64 },
    Install { log: Log, generation: u64 },
}

#[derive(Clone)]
pub struct Node {
    /// `None` while it is down.
    pub raft: Option<Raft>,
    /// Appended entries.
    pub log: Log,
    /// Flushed entries.
    pub disk: Log,
    pub disk_hard: HardState,
    disk_generation: u64,
    hint: LogIndex,
    pub writes: VecDeque<Write>,
    pub hard_writes: VecDeque<(u64, HardState)>,
    /// Flush only by command.
    pub slow: bool,
    deadlines: [Option<u64>; TimerKind::COUNT],
}

/// The contents of a message between nodes.
#[derive(Clone, Debug)]
pub enum Payload {
    /// A message of Raft, with the entries of an Append.
    Message(Message, Vec<Slot>),
    /// A checkpoint up to `id` from a leader of `term`, with the configuration at `id`.
    Checkpoint { term: Term, id: EntryId, config: (LogIndex, Membership) },
}

/// A message on its way.
#[derive(Clone, Debug)]
pub struct MessageInFlight {
    pub number: u64,
    pub from: u16,
    pub to: u16,
    pub payload: Payload,
}

impl MessageInFlight {
    pub fn link(&self) -> (u16, u16) {
        (self.from, self.to)
    }

    pub fn words(&self, arrow: &str) -> String {
        let payload = match &self.payload {
            Payload::Message(message, slots) => words::message(message, slots),
            Payload::Checkpoint { term, id, .. } => {
                format!("Checkpoint in term {term}: everything up to {}", words::entry(*id))
            }
        };
        format!("n{} {arrow} n{}  {payload}", self.from, self.to)
    }
}

#[derive(Clone, Default)]
pub struct World {
    pub nodes: BTreeMap<u16, Node>,
    pub wire: VecDeque<MessageInFlight>,
    pub out: Vec<String>,
    pub held: BTreeSet<(u16, u16)>,
    pub cut: BTreeSet<(u16, u16)>,
    pub now: u64,
    pub window: u32,
    pub next_number: u64,
    /// Indent of the output. The effects of a delivery are below it.
    indent: usize,
    /// All entries that any node has ever committed.
    pub committed: BTreeMap<LogIndex, Slot>,
    leaders: BTreeMap<Term, u16>,
    saved: BTreeMap<String, World>,
}

impl World {
    pub fn print(&mut self, line: String) {
        self.out.push(format!("{}{line}", "  ".repeat(self.indent)));
    }

    pub fn remember(&mut self, name: &str) {
        let saved = std::mem::take(&mut self.saved);
        let copy = self.clone();
        self.saved = saved;
        self.saved.insert(name.to_owned(), copy);
    }

    pub fn return_to(&mut self, name: &str) -> Result<(), String> {
        let copy = self.saved.get(name).cloned().ok_or("no saved state has that name")?;
        let saved = std::mem::take(&mut self.saved);
        *self = copy;
        self.saved = saved;
        self.out.clear();
        Ok(())
    }

    pub fn add(&mut self, id: u16, membership: Membership) {
        let log = Log::formatted(membership);
        self.committed.entry(LogIndex(1)).or_insert_with(|| log.slots[0].clone());
        let disk_hard = HardState { term: Term(1), ..HardState::default() };
        let node = Node {
            raft: None,
            disk: log.clone(),
            log,
            disk_hard,
            disk_generation: 0,
            hint: LogIndex(1),
            writes: VecDeque::new(),
            hard_writes: VecDeque::new(),
            slow: false,
            deadlines: [None; TimerKind::COUNT],
        };
        self.nodes.insert(id, node);
        self.start(id);
    }

    pub fn start(&mut self, id: u16) {
        let window = self.window;
        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.log = node.disk.clone();
        node.disk_generation = 0;
        let config =
            RaftConfig { id: NodeId(id), inflight_entries_limit: window, inflight_bytes_limit: u64::MAX };
        let restored = Restored {
            hard_state: node.disk_hard,
            memberships: node.disk.memberships(),
            log: node.disk.runs(),
            commit_hint: node.hint,
        };
        let mut raft = Raft::new(config, restored);
        raft.start();
        node.raft = Some(raft);
        self.handle_output(id, &[]);
        self.notify_others(id);
    }

    /// Notifies the other nodes that `id` has connected or disconnected.
    fn notify_others(&mut self, id: u16) {
        let others: Vec<u16> = self.nodes.keys().copied().filter(|&other| other != id).collect();
        for other in others {
            if let Some(raft) = &mut self.node(other).raft {
                raft.connection_changed(NodeId(id));
                self.handle_output(other, &[]);
            }
        }
    }

    /// Stops a node. It loses all unflushed data and the messages on their way to it.
    pub fn stop(&mut self, id: u16) {
        self.wire.retain(|flight| flight.to != id);
        let node = self.node(id);
        let first = node.disk.last().index.next();
        let lost = node.log.range(first, node.log.last().index);
        node.raft = None;
        node.writes.clear();
        node.hard_writes.clear();
        node.deadlines = [None; TimerKind::COUNT];
        self.print(match lost.is_empty() {
            true => format!("n{id} is down"),
            false => {
                format!("n{id} is down, and with it what was not flushed: {}", format_entries(first, &lost))
            }
        });
        self.notify_others(id);
    }

    /// Calls `Raft` and handles its output.
    pub fn with<T>(&mut self, id: u16, call: impl FnOnce(&mut Raft) -> T) -> Result<T, String> {
        let node = self.nodes.get_mut(&id).ok_or(format!("there is no n{id}"))?;
        let raft = node.raft.as_mut().ok_or(format!("n{id} is down"))?;
        let value = call(raft);
        self.handle_output(id, &[]);
        Ok(value)
    }

    pub fn raft(&self, id: u16) -> Result<&Raft, String> {
        let node = self.nodes.get(&id).ok_or(format!("there is no n{id}"))?;
        node.raft.as_ref().ok_or(format!("n{id} is down"))
    }

    /// Appends an entry to the log of a leader. `at` is the index that `Raft` returned for it.
    pub fn append(&mut self, id: u16, at: EntryId, contents: Contents) {
        let slot = Slot { term: at.term, contents };
        self.print(format!("n{id} appends {} {}", words::entry(at), words::contents(&slot.contents)));
        if let Some(node) = self.nodes.get_mut(&id) {
            assert_eq!(node.log.last().index.next(), at.index);
            node.log.slots.push(slot.clone());
            node.writes.push_back(Write::Append(vec![slot]));
        }
        self.handle_output(id, &[]);
    }

    /// Handles all output of `Raft`. `arrived` are the entries of the Append that it has just processed.
    fn handle_output(&mut self, id: u16, arrived: &[Slot]) {
        loop {
            let Some(raft) = self.nodes.get_mut(&id).and_then(|node| node.raft.as_mut()) else { return };
            if raft.has_ready() {
                let ready = raft.ready();
                self.handle_ready(id, ready, arrived);
            }
            if !self.nodes[&id].slow {
                self.flush_hard(id);
                self.flush_log(id);
            }
            self.check(id);
            if !self.nodes[&id].raft.as_ref().is_some_and(Raft::has_ready) {
                break;
            }
        }
        self.send_entries(id);
    }

    fn handle_ready(&mut self, id: u16, ready: Ready, arrived: &[Slot]) {
        if let Some(HardStateWrite { version, state: hard }) = ready.hard_state {
            let slow = self.nodes[&id].slow;
            let when = if slow { "wants on its disk" } else { "writes and flushes" };
            self.print(format!("n{id} {when}: {}", words::hard(&hard)));
            self.node(id).hard_writes.push_back((version, hard));
        }
        for op in ready.log_ops {
            self.log_op(id, op, arrived);
        }
        if let Some(change) = ready.role_changed {
            let term = change.term;
            let line = match (change.role, change.leader) {
                (Role::Leader, _) => format!("n{id} LEADS term {term}"),
                (role, Some(leader)) => {
                    format!("n{id} is a {} of n{leader} in term {term}", words::role(role))
                }
                (role, None) => format!("n{id} is a {} in term {term}", words::role(role)),
            };
            self.print(line);
        }
        if let Some(commit) = ready.commit_index {
            self.print(format!("n{id} knows as committed: up to {commit}"));
        }
        for FinishedRead { token, outcome: answer } in ready.reads {
            self.print(match answer {
                Ok(index) => format!("n{id} answers read {token}: by its state as of index {index}"),
                Err(error) => format!("n{id} refuses read {token}: {error}"),
            });
        }
        for request in ready.timers {
            self.arm(id, request);
        }
        for (to, message) in ready.messages {
            self.send(id, to.0, Payload::Message(message, Vec::new()));
        }
    }

    pub fn node(&mut self, id: u16) -> &mut Node {
        self.nodes.get_mut(&id).expect("the node exists")
    }

    fn log_op(&mut self, id: u16, op: LogOp, arrived: &[Slot]) {
        match op {
            LogOp::TruncateFrom { first_removed, generation } => {
                let node = self.node(id);
                let removed = node.log.range(first_removed, node.log.last().index);
                node.log.truncate(first_removed);
                node.writes.push_back(Write::Truncate { first_removed, generation });
                self.print(format!("n{id} cuts {}", format_entries(first_removed, &removed)));
                if removed.iter().any(|slot| matches!(slot.contents, Contents::Config(_))) {
                    let raft = self.raft(id).expect("the node runs");
                    let line = format!("n{id} counts again: {}", words::members(raft.membership()));
                    self.print(line);
                }
            }
            LogOp::AppendReceived { first, last, skip } => {
                let slots = arrived[skip..].to_vec();
                assert_eq!(slots.len() as u64, last.get() + 1 - first.get());
                let node = self.node(id);
                assert_eq!(node.log.last().index.next(), first);
                node.log.slots.extend(slots.iter().cloned());
                node.writes.push_back(Write::Append(slots.clone()));
                self.print(format!("n{id} appends {}", format_entries(first, &slots)));
                for (slot, at) in slots.iter().zip(first.get()..) {
                    if let (Contents::Config(membership), Some(raft)) =
                        (&slot.contents, &mut self.node(id).raft)
                    {
                        raft.membership_appended(LogIndex(at), membership.clone());
                        self.print(format!("n{id} counts from now on: {}", words::members(membership)));
                    }
                }
            }
            LogOp::Install { id: at, generation } => {
                // `Raft` has the configuration from the checkpoint.
                let raft = self.raft(id).expect("the node runs");
                let config = (raft.membership_index(), raft.membership().clone());
                let log = Log::behind(at, config);
                self.print(format!("n{id} begins its log anew behind {}", words::entry(at)));
                let node = self.node(id);
                node.log = log.clone();
                node.writes.push_back(Write::Install { log, generation });
            }
            LogOp::AppendTermStart { id: at } => {
                let slot = Slot { term: at.term, contents: Contents::Noop };
                self.print(format!("n{id} appends {} no-op", words::entry(at)));
                let node = self.node(id);
                node.log.slots.push(slot.clone());
                node.writes.push_back(Write::Append(vec![slot]));
            }
        }
    }

    /// Writes term and vote to disk. Returns whether there was anything to write.
    pub fn flush_hard(&mut self, id: u16) -> bool {
        let node = self.node(id);
        let Some((version, hard)) = node.hard_writes.pop_back() else { return false };
        node.hard_writes.clear();
        node.disk_hard = hard;
        if let Some(raft) = &mut node.raft {
            raft.hard_state_flushed(version);
        }
        true
    }

    /// Writes the log to disk. Returns whether there was anything to write.
    pub fn flush_log(&mut self, id: u16) -> bool {
        let node = self.node(id);
        if node.writes.is_empty() {
            return false;
        }
        while let Some(write) = node.writes.pop_front() {
            match write {
                Write::Append(slots) => node.disk.slots.extend(slots),
                Write::Truncate { first_removed, generation } => {
                    node.disk.truncate(first_removed);
                    node.disk_generation = generation;
                }
                Write::Install { log, generation } => {
                    node.disk = log;
                    node.disk_generation = generation;
                }
            }
        }
        let generation = node.disk_generation;
        let last = node.disk.last().index;
        if let Some(raft) = &mut node.raft {
            raft.log_stable(generation, last);
            node.hint = raft.commit_index().min(raft.stable_index());
        }
        true
    }

    /// Handles the output of `Raft` after a flush.
    pub fn resume(&mut self, id: u16) {
        self.handle_output(id, &[]);
    }

    fn send_entries(&mut self, id: u16) {
        let peers: Vec<u16> = self.nodes.keys().copied().filter(|&peer| peer != id).collect();
        for peer in peers {
            loop {
                let Some(raft) = &mut self.node(id).raft else { return };
                let Some(plan) = raft.next_send(NodeId(peer)) else { break };
                let count = (plan.last.get() + 1).saturating_sub(plan.first.get());
                raft.sent(NodeId(peer), plan.last, count);
                let slots = self.nodes[&id].log.range(plan.first, plan.last);
                let message = Message::Append {
                    term: plan.term,
                    prev: plan.prev,
                    entries: slots.iter().map(|slot| slot.term).collect(),
                    commit: plan.commit,
                    wants_reply: plan.wants_reply,
                };
                self.send(id, peer, Payload::Message(message, slots));
            }
        }
    }

    pub fn send(&mut self, from: u16, to: u16, payload: Payload) {
        self.next_number += 1;
        let flight = MessageInFlight { number: self.next_number, from, to, payload };
        let down = self.nodes.get(&to).is_none_or(|node| node.raft.is_none());
        if down || self.cut.contains(&flight.link()) {
            self.print(flight.words("-x"));
        } else {
            self.wire.push_back(flight);
        }
    }

    /// Delivers the message at position `at`.
    pub fn deliver_at(&mut self, at: usize) {
        let Some(flight) = self.wire.remove(at) else { return };
        self.print(flight.words("->"));
        self.indent += 1;
        let from = NodeId(flight.from);
        let to = flight.to;
        let mut arrived = Vec::new();
        if let Some(raft) = &mut self.node(to).raft {
            match flight.payload {
                Payload::Message(message, slots) => {
                    raft.step(from, message);
                    arrived = slots;
                }
                Payload::Checkpoint { term, id, config: (index, membership) } => {
                    raft.checkpoint_received(from, term, id, MembershipLog::new(index, membership));
                }
            }
        }
        self.handle_output(to, &arrived);
        self.indent -= 1;
    }

    /// Delivers messages until only held ones are left.
    pub fn deliver_all(&mut self) -> Result<(), String> {
        for _ in 0..5_000 {
            let Some(at) = self.wire.iter().position(|flight| !self.held.contains(&flight.link())) else {
                return Ok(());
            };
            self.deliver_at(at);
        }
        Err("5000 messages were delivered, and there are still more".to_owned())
    }

    fn arm(&mut self, id: u16, request: TimerRequest) {
        let now = self.now;
        let deadlines = &mut self.node(id).deadlines;
        match request {
            TimerRequest::Cancel(kind) => deadlines[kind as usize] = None,
            TimerRequest::Set(kind) => {
                let after = match kind {
                    TimerKind::Heartbeat | TimerKind::CheckQuorum => 2,
                    TimerKind::LeaderQuiet | TimerKind::Transfer => 12,
                    // A real node uses a random timeout.
                    TimerKind::Election => 12 + 2 * u64::from(id),
                    TimerKind::PreVoteRetry => 1,
                };
                deadlines[kind as usize] = Some(now + after);
            }
        }
    }

    pub fn fire(&mut self, id: u16, kind: TimerKind) -> Result<(), String> {
        self.nodes.get_mut(&id).ok_or(format!("there is no n{id}"))?.deadlines[kind as usize] = None;
        self.with(id, |raft| raft.timer_fired(kind))
    }

    /// Lets time pass: timers fire, and all messages arrive except held ones.
    pub fn tick(&mut self, ticks: u64) -> Result<(), String> {
        for _ in 0..ticks {
            self.now += 1;
            let ids: Vec<u16> = self.nodes.keys().copied().collect();
            for id in ids {
                for kind in TimerKind::ALL {
                    let due = self.nodes[&id].deadlines[kind as usize].is_some_and(|at| at <= self.now);
                    if due {
                        self.fire(id, kind)?;
                    }
                }
            }
            self.deliver_all()?;
        }
        Ok(())
    }

    /// Checks the safety properties of figure 3 in the Raft paper, after every step of `id`.
    fn check(&mut self, id: u16) {
        let node = &self.nodes[&id];
        let Some(raft) = &node.raft else { return };
        assert_eq!(raft.last_id(), node.log.last(), "n{id}: `Raft` and the log differ");
        let term = raft.term();
        let commit = raft.commit_index();
        let leads = raft.role() == Role::Leader;
        let voters = raft.membership().voters().to_vec();
        let quorum = raft.membership().quorum();
        if leads {
            let holder = *self.leaders.entry(term).or_insert(id);
            assert_eq!(holder, id, "election safety: two leaders in term {term}");
        }
        for index in (1..=commit.get()).map(LogIndex) {
            let Some(slot) = self.nodes[&id].log.get(index).cloned() else { continue };
            let known = self.committed.get(&index);
            assert!(known.is_none_or(|known| *known == slot), "state machine safety: index {index} at n{id}");
            if known.is_none() {
                let has = |voter: &&NodeId| {
                    self.nodes.get(&voter.0).is_some_and(|node| node.disk.get(index) == Some(&slot))
                };
                let copies = voters.iter().filter(has).count();
                assert!(copies >= quorum, "index {index} is committed, but only on {copies} disks");
                self.committed.insert(index, slot);
            }
        }
        let newest = self.leaders.keys().next_back() == Some(&term);
        if leads && newest {
            let log = &self.nodes[&id].log;
            let lacks = self
                .committed
                .iter()
                .find(|(index, slot)| **index > log.base.index && log.get(**index) != Some(*slot));
            assert!(lacks.is_none(), "leader completeness: n{id} leads term {term} without {lacks:?}");
        }
    }
}

pub fn format_entries(first: LogIndex, slots: &[Slot]) -> String {
    let one = |(slot, at): (&Slot, u64)| {
        format!("{} {}", words::entry(EntryId::new(slot.term, LogIndex(at))), words::contents(&slot.contents))
    };
    slots.iter().zip(first.get()..).map(one).collect::<Vec<_>>().join(", ")
}
