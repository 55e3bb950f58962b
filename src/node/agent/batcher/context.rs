//! What each part of the batcher gets as an argument: settings, the time of this turn, the Raft core, the end of the log, and
//! the rings to other agents.
//!
//! A part can't borrow the whole batcher, because it is one of its fields. So the state that all parts share is here. Replies and
//! commands for the log writer must not be lost: if their ring is full, they wait in a backlog.

use tercet_core::base::ids::{NodeId, Term};
use tercet_core::metrics::Counters;
use tercet_core::protocol::client::{Leader, RequestErrorCode, ServerMessage};

use super::callers::Callers;
use super::log_tail::LogTail;
use super::settings::BatcherSettings;
use crate::agent::counters::BatcherCounters;
use crate::agent::rings::BatcherRings;
use crate::agent::rings::backlog::Backlog;
use crate::agent::rings::commands::{BatcherReply, ConnectionId, LogCommand, ReplyTo};
use crate::agent::rings::control::{Control, Fatal};
use crate::protocol::peer::DiskSpace;
use crate::raft::Raft;

/// Why a client's request is refused.
#[derive(Clone)]
pub struct Refusal<Code> {
    pub code: Code,
    /// The explanation that the client gets.
    pub text: String,
}

pub struct Context {
    pub settings: BatcherSettings,
    pub raft: Raft,
    pub log: LogTail,
    /// The monotonic time of this turn.
    pub now_ns: u64,
    /// The time of the first turn. It is zero before that turn.
    pub started_ns: u64,
    pub rings: BatcherRings,
    pub log_backlog: Backlog<LogCommand>,
    pub reply_backlog: Backlog<BatcherReply>,
    pub callers: Callers,
    /// See [`Agent::has_urgent_output`](crate::agent::Agent::has_urgent_output). Each turn resets it.
    pub has_urgent_output: bool,
    pub control: Control,
    /// The term and its leader, as clients were notified last.
    pub announced_leader: (Term, Option<NodeId>),
    /// The space for further segments on this node's disk, if it is known.
    pub disk_space: Option<DiskSpace>,
    pub counters: BatcherCounters,
    /// The counters of all agents.
    pub registry: Counters,
}

impl Context {
    pub fn flush_backlogs(&mut self) -> usize {
        self.log_backlog.flush(&mut self.rings.to_writer)
            + self.reply_backlog.flush(&mut self.rings.to_dispatcher)
            + self.callers.flush()
    }

    pub fn send_to_writer(&mut self, command: LogCommand) {
        self.log_backlog.send(&mut self.rings.to_writer, command);
    }

    pub fn reply(&mut self, reply: BatcherReply) {
        self.reply_backlog.send(&mut self.rings.to_dispatcher, reply);
    }

    pub fn answer(&mut self, connection: ConnectionId, message: &ServerMessage<'_>) {
        self.reply(BatcherReply::message(connection, message));
    }

    pub fn refuse(
        &mut self,
        ReplyTo { connection, request_id }: ReplyTo,
        code: RequestErrorCode,
        text: &str,
    ) {
        // These answers are final, so clients don't repeat their requests.
        if matches!(
            code,
            RequestErrorCode::NotAllowed
                | RequestErrorCode::OtherKindOfName
                | RequestErrorCode::BadProducerName
        ) {
            tracing::info!("refused a request: {text}");
        }
        self.reply(BatcherReply::RequestError { connection, request_id, code, text: text.into() });
    }

    /// Whether this node leads, and has applied an entry of its term. Before that, its state can lack what earlier leaders have committed.
    pub fn has_applied_own_term(&self) -> bool {
        self.raft.is_leader() && self.raft.term_at(self.log.applied().index) == Some(self.raft.term())
    }

    /// The leader, if it is known and is another node. Until clients are notified of a new one, answers name the old one.
    pub fn other_leader(&self) -> Leader<'static> {
        let (term, leader) = self.announced_leader;
        let leader = leader.filter(|leader| *leader != self.settings.node_id);
        self.rings.client_addresses.leader(term, leader)
    }

    /// Whether the entries that wait for the log writer are within their limit.
    pub fn is_writer_fast_enough(&self) -> bool {
        self.log_backlog.is_empty() && self.log.unwritten_bytes() < self.settings.limits.unsettled_bytes_limit
    }

    pub fn stop_for_divergence(&self, reason: String) {
        self.control.fail(Fatal::Divergence(reason));
    }
}
