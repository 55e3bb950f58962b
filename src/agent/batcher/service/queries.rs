//! Queries that wait for this node's service. Those that it has not begun in time go to another node. The others never do,
//! or one slow query would hold up all nodes.

use std::collections::BTreeMap;

use crate::agent::batcher::context::Context;
use crate::agent::commands::{BatcherReply, ReplyTo};
use crate::agent::service::{BatcherServiceRings, Claim, QUERIES_MAX, Query};
use crate::base::clock::NS_PER_MS;
use crate::base::ids::Offset;
use crate::protocol::client::{QueryOutcome, ServerMessage};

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

struct Waiting {
    /// `None`: it has its reply, but the service still has the query.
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
    versions: Vec<(u64, Option<Vec<u8>>)>,
    due_rows: Vec<(u64, Option<Vec<u8>>)>,
}

impl WaitingQueries {
    /// False: too many wait.
    pub(super) fn add(
        &mut self,
        asker: Asker,
        offset: Offset,
        request: &[u8],
        rings: &mut BatcherServiceRings,
        now_ns: u64,
    ) -> bool {
        let (number, deadline_ns, bytes) = (self.last_number + 1, now_ns + WAIT_NS, request.len());
        let request_id = if let Asker::Client(reply_to) = asker { Some(reply_to.request_id) } else { None };
        let claim = Claim::default();
        let query = || Query {
            number,
            request_id,
            offset,
            deadline_ns,
            request: request.to_vec(),
            claim: claim.clone(),
        };
        let is_added = self.waiting.len() < QUERIES_MAX
            && self.bytes + bytes <= BYTES_MAX
            && rings.queries.push(query()).is_ok();
        if is_added {
            self.waiting.insert(number, Waiting { asker: Some(asker), claim, deadline_ns, bytes });
            (self.last_number, self.bytes) = (number, self.bytes + bytes);
        }
        is_added
    }

    /// The service has answered a query, or given it up. It has applied the events up to `applied`.
    pub(super) fn finish(&mut self, number: u64, frame: Option<Vec<u8>>, applied: Offset, cx: &mut Context) {
        let Some(Waiting { asker, bytes, .. }) = self.waiting.remove(&number) else { return };
        self.bytes -= bytes;
        match (asker, frame) {
            (Some(Asker::Client(ReplyTo { connection, .. })), Some(frame)) => {
                cx.reply(BatcherReply::Message { connection, frame })
            }
            (Some(Asker::Client(reply_to)), None) => answer_not_yet(reply_to, applied, cx),
            (Some(Asker::Condition(number)), page) => self.versions.push((number, page)),
            (Some(Asker::Due(number)), page) => self.due_rows.push((number, page)),
            (None, _) => {}
        }
    }

    pub(super) fn take_versions(&mut self) -> impl Iterator<Item = (u64, Option<Vec<u8>>)> {
        self.versions.drain(..)
    }

    pub(super) fn take_due_rows(&mut self) -> impl Iterator<Item = (u64, Option<Vec<u8>>)> {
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
        for query in overdue.filter(|query| query.claim.take()) {
            match query.asker.take() {
                Some(Asker::Client(reply_to)) => answer_not_yet(reply_to, applied, cx),
                Some(Asker::Condition(number)) => self.versions.push((number, None)),
                Some(Asker::Due(number)) => self.due_rows.push((number, None)),
                None => {}
            }
        }
    }
}

pub(super) fn answer_not_yet(ReplyTo { connection, request_id }: ReplyTo, offset: Offset, cx: &mut Context) {
    cx.answer(
        connection,
        &ServerMessage::QueryReply { request_id, outcome: QueryOutcome::NotYet { offset } },
    );
}
