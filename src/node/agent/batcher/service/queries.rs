//! Queries that wait for this node's service. If the service has not begun a query in time, the client gets `NotYet`, and can try another
//! node. A query that has begun has no such timeout, or one slow query would hold up all nodes.
//!
//! The service's thread and the batcher's timeout compete for a query; whoever takes its atomic `Claim` first decides. The leader's own
//! questions to the tables, about conditions and due rows, wait here too.
//!
//! This file pushes queries into the service's ring, replies to clients, and keeps the leader's answers until they are taken.

use std::collections::BTreeMap;

use tercet_core::base::clock::NS_PER_MS;
use tercet_core::base::ids::Offset;
use tercet_core::protocol::client::{QueryOutcome, ServerMessage};

use crate::agent::batcher::context::Context;
use crate::agent::rings::commands::{BatcherReply, ReplyTo};
use crate::agent::service::{Answer, BatcherServiceRings, Claim, DueRows, QUERIES_MAX, Query, Question};

/// The maximum size of all waiting queries together.
const BYTES_MAX: usize = 16 << 20;
/// A query waits this long for its offset and its turn. Then the client can ask another node.
const WAIT_NS: u64 = 200 * NS_PER_MS;

#[derive(Clone, Copy)]
pub(super) enum Asker {
    Client(ReplyTo),
    /// This leader, for the condition with this number.
    Condition(u64),
    /// This leader, for its question about due rows with this number.
    Due(u64),
}

/// The outcome of one of the leader's own questions.
pub struct Reply<T> {
    /// As in [`Asker`].
    pub number: u64,
    /// `None`: the tables have given up the question.
    pub answer: Option<T>,
}

struct Waiting {
    /// `None`: the query has timed out and the asker has its reply, but the service hasn't returned the query yet.
    asker: Option<Asker>,
    claim: Claim,
    deadline_ns: u64,
    bytes: usize,
}

#[derive(Default)]
pub(super) struct WaitingQueries {
    waiting: BTreeMap<u64, Waiting>,
    bytes: usize,
    last_number: u64,
    /// Answers to the leader's conditions, until `publishing` takes them. `due_rows` has the answers about timers.
    verdicts: Vec<Reply<bool>>,
    due_rows: Vec<Reply<DueRows>>,
}

impl WaitingQueries {
    /// Passes a query to the service. Returns false if too many queries wait.
    pub(super) fn add(
        &mut self,
        asker: Asker,
        offset: Offset,
        question: Question,
        rings: &mut BatcherServiceRings,
        now_ns: u64,
    ) -> bool {
        let number = self.last_number + 1;
        let deadline_ns = now_ns + WAIT_NS;
        // The questions for the tables are small.
        let bytes = if let Question::Program { request, .. } = &question { request.len() } else { 0 };
        let claim = Claim::default();
        let query = Query { number, offset, deadline_ns, question, claim: claim.clone() };
        let has_room = self.waiting.len() < QUERIES_MAX && self.bytes + bytes <= BYTES_MAX;
        if !has_room || rings.queries.push(query).is_err() {
            return false;
        }
        self.waiting.insert(number, Waiting { asker: Some(asker), claim, deadline_ns, bytes });
        self.last_number = number;
        self.bytes += bytes;
        true
    }

    /// The service has answered a query, or given it up. It has applied the events up to `applied`.
    pub(super) fn finish(&mut self, number: u64, answer: Option<Answer>, applied: Offset, cx: &mut Context) {
        let Some(Waiting { asker, bytes, .. }) = self.waiting.remove(&number) else { return };
        self.bytes -= bytes;
        let Some(asker) = asker else { return };
        let Some(answer) = answer else { return self.give_up(asker, applied, cx) };
        match (asker, answer) {
            (Asker::Client(ReplyTo { connection, .. }), Answer::Frame(frame)) => {
                cx.reply(BatcherReply::Message { connection, frame });
            }
            (Asker::Condition(number), Answer::Verdict(holds)) => {
                self.verdicts.push(Reply { number, answer: Some(holds) });
            }
            (Asker::Due(number), Answer::DueRows(rows)) => {
                self.due_rows.push(Reply { number, answer: Some(rows) })
            }
            _ => unreachable!("each asker has one kind of question"),
        }
    }

    fn give_up(&mut self, asker: Asker, applied: Offset, cx: &mut Context) {
        match asker {
            Asker::Client(reply_to) => answer_not_yet(reply_to, applied, cx),
            Asker::Condition(number) => self.verdicts.push(Reply { number, answer: None }),
            Asker::Due(number) => self.due_rows.push(Reply { number, answer: None }),
        }
    }

    pub(super) fn take_verdicts(&mut self) -> impl Iterator<Item = Reply<bool>> {
        self.verdicts.drain(..)
    }

    pub(super) fn take_due_rows(&mut self) -> impl Iterator<Item = Reply<DueRows>> {
        self.due_rows.drain(..)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Whether the service has neither answered a query nor given it up for this long.
    pub(super) fn is_held_up(&self, time_ns: u64, now_ns: u64) -> bool {
        let oldest = self.waiting.values().next();
        oldest.is_some_and(|query| query.deadline_ns + time_ns < now_ns)
    }

    pub(super) fn end_overdue(&mut self, applied: Offset, cx: &mut Context) {
        let now_ns = cx.now_ns;
        let overdue = self.waiting.values_mut().take_while(|query| query.deadline_ns <= now_ns);
        let askers = overdue.filter(|query| query.claim.take()).filter_map(|query| query.asker.take());
        for asker in Vec::from_iter(askers) {
            self.give_up(asker, applied, cx);
        }
    }
}

pub(super) fn answer_not_yet(ReplyTo { connection, request_id }: ReplyTo, offset: Offset, cx: &mut Context) {
    cx.answer(
        connection,
        &ServerMessage::QueryReply { request_id, outcome: QueryOutcome::NotYet { offset } },
    );
}
