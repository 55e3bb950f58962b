//! Repair: replaces the batcher while entries below this node's durable watermark are damaged.
//!
//! The node does not run Raft, so it neither votes nor leads nor acknowledges (PITFALLS 61). It requests the lost
//! entries from all other nodes, checks the copies by their chain values and writes them into its log. Then the
//! process restarts the node normally.
//!
//! It also answers the requests of other nodes in repair, from its intact entries. So three nodes with different
//! damage can repair each other. And it answers nodes that ask about their unconfirmed tail.
//!
//! This agent waits for the disk in its turns, also in a shared thread, because the node has no heartbeats to send.
//!
//! A *run* is a range of consecutive damaged entries, and an *inquiry* collects the peers' answers about one run (see `plan`). A *pin*
//! is a peer's stored incarnation and latest start. Besides rewriting damaged segments, the agent can store a newer term, and *cut*
//! (truncate) the log at entries that were never committed.

mod plan;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

pub use plan::{IndexRange, Inquiry, Missing, Verdict};

use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
use tercet_core::base::ids::{EntryId, LogIndex, NodeId, Offset, Term};
use tercet_core::base::limits::ENTRY_BYTES_MAX;
use tercet_core::base::net::Readiness;
use tercet_core::entry::{Configuration, Durability, Entry, Member};
use tercet_core::metrics::Counters;
use tercet_core::protocol::client::{
    ChangeOutcome, ClientMessage, CommitAnswer, Leader, MembersAnswer, NodeRole, PeerState, PeerStatus,
    QueryOutcome, ServerMessage, StatusReply, TransferOutcome,
};
use tercet_core::protocol::frame::Frame;

use super::Agent;
use super::batcher::Pins;
use super::counters::RepairCounters;
use super::rings::commands::{
    AdvanceFrame, BatcherReply, BatcherRequest, ConductorNotice, ConductorRequest, ConnectionId,
    ContactVerdict, PeerIdentity, PeerMessageBody, SenderCommand,
};
use super::rings::control::{Control, Fatal};
use super::rings::{BatcherPeerRings, BatcherRings};
use crate::log::{Disk, Held, LogError, LogRepair};
use crate::protocol::peer::{APPEND_ENTRIES_MAX, CopyState, RepairMessage};
use crate::raft::{Message, unknown_tail};

const TURN_NS: u64 = 20 * NS_PER_MS;
/// A question is repeated after this time.
const RETRY_NS: u64 = 200 * NS_PER_MS;
const LOG_INTERVAL_NS: u64 = 10 * NS_PER_S;
/// How long a node that cannot be repaired still answers the others, so that they reach the same conclusion.
const LINGER_NS: u64 = 5 * NS_PER_S;
/// Entry bytes in one answer. The last entry may exceed it.
pub(super) const ANSWER_BYTES: usize = 256 << 10;
const MESSAGES_LIMIT: usize = 64;

#[derive(Clone, Debug)]
pub struct RepairSettings {
    pub node_id: NodeId,
    /// Quorum of the whole cluster.
    pub quorum: usize,
    /// The peers' pinned incarnations.
    pub pins: Pins,
    /// The term of the hard state.
    pub term: Term,
    /// The cluster's durability.
    pub durability: Durability,
    /// Tercet's version, for `status`.
    pub version: &'static str,
}

/// The result of [`members_during_repair`].
pub struct KnownMembers {
    pub configuration: Configuration,
    pub quorum: usize,
}

/// The members and their quorum, as far as a node knows them while its log is damaged. `first` is the configuration of a new
/// cluster. The pins are the other voters. Before a new cluster has its first leader, some may be missing, but then no log has
/// more than its first entry.
pub fn members_during_repair(first: Configuration, pins: &Pins) -> KnownMembers {
    let voters = if pins.is_empty() { first.voters.len() } else { pins.len() + 1 };
    let pinned = pins.iter().map(|(node, pin)| Member { node_id: *node, incarnation: pin.incarnation });
    let configuration = pinned.fold(first, |known, member| known.with_member(member, true));
    KnownMembers { configuration, quorum: voters / 2 + 1 }
}

/// Why the log cannot be repaired.
struct Failure {
    fatal: Fatal,
    /// This node answers the other nodes until this time at most.
    until_ns: u64,
}

/// The link to one peer.
struct Port {
    rings: BatcherPeerRings,
    connected: bool,
    /// The earliest time of the next question to this peer.
    retry_ns: u64,
}

/// Keeps as many entries as fit in a frame, at least one. Returns the index of the last one.
pub(super) fn clip_answer(entries: &mut Vec<Entry>) -> Option<LogIndex> {
    let mut bytes = 0;
    let fitting = entries.iter().take_while(|entry| {
        bytes += entry.len_bytes();
        bytes <= ENTRY_BYTES_MAX
    });
    let count = fitting.take(APPEND_ENTRIES_MAX).count().max(1);
    entries.truncate(count);
    entries.last().map(Entry::index)
}

/// The repair agent. See the module.
pub struct RepairAgent<D: Disk> {
    settings: RepairSettings,
    log: LogRepair<D>,
    /// The hard state's term at the start. The disk contains no entry of a later term.
    held_term: Term,
    /// The copies for the first damaged runs, which are all in one file. The length is the index of the run in question.
    copies_found: Vec<Vec<Entry>>,
    /// The questions about the next run.
    inquiry: Option<Inquiry>,
    /// Number of the current inquiry. Answers to earlier ones are ignored.
    question: u64,
    /// The previous inquiry ended with the verdict `Cut`. The log is truncated only if the current inquiry ends with `Cut` too.
    confirms_cut: bool,
    ports: Vec<Port>,
    rings: BatcherRings,
    control: Control,
    counters: RepairCounters,
    /// The counters of all agents.
    registry: Counters,
    now_ns: u64,
    /// The time of the first turn, or zero before that turn.
    started_ns: u64,
    logged_ns: u64,
    /// Answers that did not fit in the ring.
    replies: VecDeque<BatcherReply>,
    /// Set when the agent has given up. It then only answers, until `end_after_answers` stops the node.
    failure: Option<Failure>,
    /// Number of answers sent to each node, and the time of the last one.
    answered: BTreeMap<NodeId, u32>,
    answered_ns: u64,
}

impl<D: Disk> Agent for RepairAgent<D> {
    fn name(&self) -> &'static str {
        "repair"
    }

    fn do_work(&mut self, now_ns: u64, _readiness: &[Readiness]) -> usize {
        self.begin(now_ns);
        let mut work = self.answer_conductor() + self.receive_from_peers() + self.answer_clients();
        if self.failure.is_some() {
            self.end_after_answers();
        } else {
            work += self.advance_inquiry();
            work += self.send_questions();
            self.log_progress();
        }
        if self.control.is_draining() {
            self.control.set_drained();
        }
        work
    }

    fn next_deadline_ns(&self) -> Option<u64> {
        Some(self.now_ns + TURN_NS)
    }
}

impl<D: Disk> RepairAgent<D> {
    /// `log` holds the data directory with the lost runs.
    pub fn new(
        settings: RepairSettings,
        log: LogRepair<D>,
        mut rings: BatcherRings,
        control: Control,
        counters: &Counters,
    ) -> Self {
        let ports = std::mem::take(&mut rings.peers);
        let port = |rings| Port { rings, connected: false, retry_ns: 0 };
        let registry = counters.clone();
        let counters = RepairCounters::new(counters);
        counters.entries_lost.add(log.runs().iter().map(|run| run.last.since(run.first.prev())).sum());
        Self {
            settings,
            held_term: log.hard_state().term,
            log,
            copies_found: Vec::new(),
            inquiry: None,
            question: 0,
            confirms_cut: false,
            ports: ports.into_iter().map(port).collect(),
            rings,
            control,
            counters,
            registry,
            now_ns: 0,
            started_ns: 0,
            logged_ns: 0,
            replies: VecDeque::new(),
            failure: None,
            answered: BTreeMap::new(),
            answered_ns: 0,
        }
    }

    /// First index of the run in question.
    pub fn requested_index(&self) -> Option<LogIndex> {
        self.log.runs().get(self.copies_found.len()).map(|run| run.first)
    }

    fn begin(&mut self, now_ns: u64) {
        if self.started_ns == 0 {
            self.started_ns = now_ns;
            self.logged_ns = now_ns;
            // Numbering the inquiries from the time on keeps late answers to an earlier process from matching.
            self.question = now_ns;
            for run in self.log.runs() {
                tracing::error!("log damaged: {run}; requesting the entries from the other nodes");
            }
        }
        self.now_ns = now_ns;
    }

    /// Known peers keep their pins. New ones are refused, because nothing can store a pin now.
    fn answer_conductor(&mut self) -> usize {
        let mut work = 0;
        while let Some(request) = self.rings.from_conductor.pop() {
            work += 1;
            if request == ConductorRequest::RolledBack {
                self.control.fail(Fatal::Divergence(format!(
                    "the data directory of node {} is damaged and was rolled back to an older copy. Move it away, format a \
                     new one and run `tercet member replace --servers LIST --node {}`",
                    self.settings.node_id, self.settings.node_id
                )));
            }
            if let ConductorRequest::Contact(contact) = request {
                let PeerIdentity { incarnation, start, .. } = contact.identity;
                let verdict = match self.settings.pins.get(&contact.peer) {
                    Some(pin) if pin.incarnation != incarnation => ContactVerdict::Refused,
                    Some(pin) if start.is_rolled_back(pin.start) => ContactVerdict::RolledBack,
                    Some(_) => ContactVerdict::Known,
                    None => ContactVerdict::Refused,
                };
                // If the ring is full, the handshake times out, and a later dial retries.
                let _ = self.rings.to_conductor.push(ConductorNotice::Decided(contact, verdict));
            }
        }
        work
    }

    fn receive_from_peers(&mut self) -> usize {
        let mut work = 0;
        for place in 0..self.ports.len() {
            while let Some(state) = self.ports[place].rings.from_sender.pop() {
                let port = &mut self.ports[place];
                port.connected = state.connected.is_some();
                port.retry_ns = self.now_ns;
                work += 1;
            }
            for _ in 0..MESSAGES_LIMIT {
                let Some(received) = self.ports[place].rings.from_receiver.pop() else { break };
                work += 1;
                // Raft messages are ignored. Only the pinned incarnation of a peer gets answers, and only its answers
                // count.
                let pin = self.settings.pins.get(&self.ports[place].rings.peer);
                let is_pinned = pin.is_some_and(|pin| pin.incarnation == received.incarnation);
                match received.body {
                    PeerMessageBody::Repair { message, entries } if is_pinned => {
                        self.handle_message(place, message, entries)
                    }
                    PeerMessageBody::Raft { message: Message::TailQuery { term, tail }, .. } if is_pinned => {
                        self.answer_tail_query(place, term, tail);
                    }
                    _ => {}
                }
            }
        }
        work
    }

    fn handle_message(&mut self, place: usize, message: RepairMessage, entries: Vec<Entry>) {
        match message {
            RepairMessage::Fetch { question, first, last } => {
                self.send_copies(place, question, IndexRange { first, last })
            }
            RepairMessage::Fetched { question, first, last, state } => {
                let peer = self.ports[place].rings.peer;
                let Some(inquiry) = self.inquiry.as_mut().filter(|_| question == self.question) else {
                    return;
                };
                if inquiry.add_answer(peer, IndexRange { first, last }, state, entries) {
                    self.ports[place].retry_ns = self.now_ns;
                }
            }
        }
    }

    /// Answers a node that asks about its unconfirmed tail: an entry that it may have acknowledged and has lost (rule
    /// 11).
    ///
    /// This node does not know its own lost entries. But an entry is always written after the hard state of its term.
    /// So this node has no entry of a later term than `held_term`, and says that it may have any entry up to there.
    ///
    /// The answer is binding. This node first stores the new term, so it will never again help a leader of the tail's
    /// term. Without an answer, the two nodes would wait for each other: one for this answer, the other for a leader.
    fn answer_tail_query(&mut self, place: usize, term: Term, tail: EntryId) {
        // An answer helps only if this node can't have the tail, and if the query's term is later than the tail's term.
        if self.held_term >= tail.term || term <= tail.term {
            return;
        }
        if let Err(error) = self.log.enter_term(term) {
            return self.fail(&error);
        }
        let term = self.log.hard_state().term;
        let tail = unknown_tail(self.held_term);
        let reply = Message::TailReply { term, tail, last: EntryId::default() };
        // If the answer is lost, the node asks again.
        if self.ports[place].rings.to_sender.push(SenderCommand::Message(reply)).is_ok() {
            self.counters.answers.increment();
        }
    }

    /// Sends this node's copies of entries that a peer has lost.
    fn send_copies(&mut self, place: usize, question: u64, IndexRange { first, last }: IndexRange) {
        let (last, state, entries) = match self.log.read(first, last, ANSWER_BYTES) {
            Ok(Held::Entries(mut entries)) => match clip_answer(&mut entries) {
                Some(end) => (end, CopyState::Held, entries),
                None => (last, CopyState::Unsure, entries),
            },
            Ok(Held::Lost(last)) => (last, CopyState::Damaged, Vec::new()),
            // These entries are above the watermark. Some may have been acknowledged, but only recovery will show
            // which are left.
            Ok(Held::Unknown) => (last, CopyState::Unsure, Vec::new()),
            Err(error) => return self.fail(&error),
        };
        let message = RepairMessage::Fetched { question, first, last, state };
        let port = &mut self.ports[place];
        if port.rings.to_sender.push(SenderCommand::Repair { message, entries }).is_ok() {
            self.counters.answers.increment();
            *self.answered.entry(port.rings.peer).or_default() += 1;
            self.answered_ns = self.now_ns;
        }
    }

    fn send_questions(&mut self) -> usize {
        let Some(inquiry) = &self.inquiry else { return 0 };
        let mut work = 0;
        for port in self.ports.iter_mut().filter(|port| port.connected && port.retry_ns <= self.now_ns) {
            let Some(IndexRange { first, last }) = inquiry.question(port.rings.peer) else { continue };
            let message = RepairMessage::Fetch { question: self.question, first, last };
            let command = SenderCommand::Repair { message, entries: Vec::new() };
            if port.rings.to_sender.push(command).is_ok() {
                port.retry_ns = self.now_ns + RETRY_NS;
                self.counters.questions.increment();
                work += 1;
            }
        }
        work
    }

    /// Starts the inquiry about the next run, or carries out its verdict. After a verdict, the next turn starts a new inquiry.
    fn advance_inquiry(&mut self) -> usize {
        let at = self.copies_found.len();
        let Some(run) = self.log.runs().get(at) else {
            self.finish();
            return 0;
        };
        let Some(inquiry) = &self.inquiry else {
            let missing = Missing {
                first: run.first,
                last: run.last,
                chain_before: run.chain_before,
                chain_last: run.chain_last,
            };
            // The settings file may list nodes that are no voters.
            let others: Vec<NodeId> = self.settings.pins.keys().copied().collect();
            self.inquiry = Some(Inquiry::new(missing, &others, self.settings.quorum));
            self.question += 1;
            return 1;
        };

        let mut confirms_cut = false;
        match inquiry.verdict(self.log.can_widen(at)) {
            Verdict::Wait if !inquiry.is_exhausted() => return 0,
            // All peers have answered, but no copies match. A wider run ends at another chain value, which copies may match.
            Verdict::Wait => {
                self.log.widen(at);
            }
            Verdict::Retry => {
                let later_ns = self.now_ns + RETRY_NS;
                self.ports.iter_mut().for_each(|port| port.retry_ns = later_ns);
            }
            Verdict::Solved(copies) if self.log.fits(at, &copies) => self.store_copies(copies),
            Verdict::Solved(_) => {
                if !self.log.widen(at) {
                    self.give_up("the other nodes' copies do not fit into the file, so it cannot be repaired. Format a new \
                        data directory and run `tercet member replace`");
                }
            }
            // A single round is not enough, because its answers are from different moments. A node without the entry
            // may have received it since and helped to commit it, and its leader may have lost it before answering.
            // In a second round, that node reports the entry.
            Verdict::Cut(_) if !self.confirms_cut => confirms_cut = true,
            Verdict::Cut(prefix) => self.truncate_log(&prefix),
            Verdict::Unrecoverable(index) => self.give_up(&format!(
                "no other node has an intact copy of entry {index}, so this node cannot start. Find a node that has \
                 the entry, or restore the cluster from a backup"
            )),
            Verdict::Trimmed => self.give_up(
                "retention has removed these entries on the other nodes, so they cannot be repaired. Keep this data \
                 directory if you need its readable entries. Format a new one and run `tercet member replace`",
            ),
        }
        self.inquiry = None;
        self.confirms_cut = confirms_cut;
        1
    }

    /// Stores the copies of one run. A file is written when the copies of all its runs are known.
    fn store_copies(&mut self, copies: Vec<Entry>) {
        self.copies_found.push(copies);
        let runs = self.log.runs();
        let next = runs.get(self.copies_found.len());
        if next.is_none_or(|next| next.file != runs[0].file) {
            self.write_copies();
        }
    }

    fn write_copies(&mut self) {
        let copies = std::mem::take(&mut self.copies_found);
        if copies.is_empty() {
            return;
        }
        match self.log.repair(&copies) {
            Ok(files) => {
                let count = copies.iter().map(Vec::len).sum::<usize>();
                self.counters.entries_repaired.add(count as u64);
                for file in files {
                    tracing::warn!(
                        "repaired {count} damaged entries with copies from other nodes: {}",
                        file.display()
                    );
                }
            }
            Err(error) => self.fail(&error),
        }
    }

    /// Truncates the log before this run. Its entries were never committed.
    fn truncate_log(&mut self, prefix: &[Entry]) {
        assert!(self.confirms_cut, "only a second round of answers may truncate the log");
        if !self.copies_found.is_empty() {
            // Writes the other runs of this file first. The next turn looks at this run again.
            return self.write_copies();
        }
        let run = self.log.runs()[0].to_string();
        match self.log.cut(prefix) {
            Ok(file) => tracing::warn!(
                "removed damaged entries that were never committed; the log continues in {}: {run}",
                file.display()
            ),
            Err(error) => self.fail(&error),
        }
    }

    /// Ends this agent. The process then restarts the node.
    fn finish(&mut self) {
        if self.failure.is_none() && !self.control.is_stopped() {
            tracing::info!("log repaired; restarting");
            self.control.stop();
        }
    }

    fn give_up(&mut self, why: &str) {
        let run = &self.log.runs()[self.copies_found.len()];
        let text = format!("{run}; {why}");
        tracing::error!("{text}");
        self.failure = Some(Failure { fatal: Fatal::Divergence(text), until_ns: self.now_ns + LINGER_NS });
    }

    fn fail(&mut self, error: &LogError) {
        let text = error.to_string();
        let fatal = match error {
            _ if error.is_disk_full() => Fatal::DiskFull(text),
            LogError::Disk(_) | LogError::Final(_) | LogError::Poisoned(_) => Fatal::Disk(text),
            _ => Fatal::Divergence(text),
        };
        self.control.fail(fatal);
    }

    /// Ends with the error after all other nodes got two answers: they need them to reach the same conclusion.
    fn end_after_answers(&mut self) {
        let Some(Failure { fatal, until_ns }) = &self.failure else { return };
        let has_answers = |peer: &NodeId| self.answered.get(peer).is_some_and(|answers| *answers >= 2);
        let all_answered = self.ports.iter().all(|port| has_answers(&port.rings.peer));
        // The peer senders get half a second to write the last queued answer.
        let begun_ns = until_ns.saturating_sub(LINGER_NS);
        let settled_ns = begun_ns.max(self.answered_ns) + NS_PER_S / 2;
        if self.now_ns >= *until_ns || (all_answered && self.now_ns >= settled_ns) {
            self.control.fail(fatal.clone());
        }
    }

    fn log_progress(&mut self) {
        if self.now_ns < self.logged_ns + LOG_INTERVAL_NS {
            return;
        }
        self.logged_ns = self.now_ns;
        let silent = |port: &&Port| {
            self.inquiry.as_ref().is_some_and(|inquiry| inquiry.question(port.rings.peer).is_some())
        };
        let waiting: Vec<String> =
            self.ports.iter().filter(silent).map(|port| port.rings.peer.to_string()).collect();
        let reason = match waiting.join(", node ") {
            none if none.is_empty() => "until the other nodes' answers agree".to_owned(),
            nodes => format!("for node {nodes}"),
        };
        if let Some(run) = self.log.runs().get(self.copies_found.len()) {
            tracing::warn!("still damaged: {run}; waiting {reason}");
        }
    }

    fn answer_clients(&mut self) -> usize {
        let mut work = 0;
        loop {
            while let Some(reply) = self.replies.pop_front() {
                if let Err(back) = self.rings.to_dispatcher.push(reply) {
                    self.replies.push_front(back);
                    return work;
                }
            }
            let request =
                self.rings.control_from_dispatcher.pop().or_else(|| self.rings.from_dispatcher.pop());
            let Some(request) = request else { return work };
            work += 1;
            self.answer_client(request);
        }
    }

    fn answer_client(&mut self, request: BatcherRequest) {
        let reply = match request {
            BatcherRequest::ConsumerClosed { .. } | BatcherRequest::PublisherClosed(_) => return,
            BatcherRequest::Publish(frame)
            | BatcherRequest::Call(frame, _)
            | BatcherRequest::PublishIf(frame, _)
            | BatcherRequest::PublishTogether(frame, _)
            | BatcherRequest::Advance(AdvanceFrame { outputs: frame, .. }) => {
                self.replies.push_back(BatcherReply::Taken { bytes: frame.events.len() });
                BatcherReply::NotLeader { connection: frame.connection }
            }
            BatcherRequest::Message { connection, protocol, header, payload, .. } => {
                let message = protocol.decode_request(Frame { header, payload: &payload });
                self.answer_message(connection, message.expect("the dispatcher has decoded this frame"))
            }
        };
        self.replies.push_back(reply);
    }

    /// This node takes no part in the cluster, so it knows no leader.
    fn answer_message(&self, connection: ConnectionId, message: ClientMessage<'_>) -> BatcherReply {
        let leader = Leader::default();
        let answer = match message {
            ClientMessage::StatusQuery { request_id } => {
                return BatcherReply::status(connection, self.status(request_id), Vec::new(), &self.registry);
            }
            ClientMessage::CommitQuery { request_id, .. } => {
                ServerMessage::CommitReply { request_id, answer: CommitAnswer::NotLeader(leader) }
            }
            ClientMessage::TransferLeadership { request_id, .. } => {
                ServerMessage::TransferReply { request_id, outcome: TransferOutcome::NotLeader(leader) }
            }
            ClientMessage::ListMembers { request_id } => {
                ServerMessage::Members { request_id, answer: Box::new(MembersAnswer::NotLeader(leader)) }
            }
            ClientMessage::ChangeMember { request_id, .. } | ClientMessage::AddMember { request_id, .. } => {
                ServerMessage::ChangeMemberReply { request_id, outcome: ChangeOutcome::NotLeader(leader) }
            }
            ClientMessage::Copy { request_id, .. } => {
                ServerMessage::Copied { request_id, end: 0, bytes: &[] }
            }
            ClientMessage::Query { request_id, .. } => ServerMessage::QueryReply {
                request_id,
                outcome: QueryOutcome::NotYet { offset: Offset::ZERO },
            },
            _ => return BatcherReply::NotLeader { connection },
        };
        BatcherReply::message(connection, &answer)
    }

    /// No entry is applied in this state, so nothing is reported as committed.
    fn status(&self, request_id: u64) -> StatusReply<'static> {
        let peer = |port: &Port| PeerStatus {
            node_id: port.rings.peer,
            connected: port.connected,
            next_index: LogIndex::ZERO,
            match_appended: LogIndex::ZERO,
            match_stable: LogIndex::ZERO,
            state: PeerState::Unknown,
        };
        StatusReply {
            request_id,
            node_id: self.settings.node_id,
            role: NodeRole::Learner,
            term: self.settings.term,
            leader_id: None,
            commit_index: LogIndex::ZERO,
            last_index: self.log.last_index(),
            flushed_index: self.log.last_index(),
            first_offset: Offset::ZERO,
            last_offset: Offset::ZERO,
            log_checksum_index: LogIndex::ZERO,
            log_checksum: 0,
            producers: 0,
            producers_checksum: 0,
            peers: self.ports.iter().map(peer).collect(),
            durability: self.settings.durability,
            uptime_ms: self.now_ns.saturating_sub(self.started_ns) / NS_PER_MS,
            version: self.settings.version,
            counters: Vec::new(),
        }
    }
}
