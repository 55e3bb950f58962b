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
/// A query waits so long for its offset and its turn. Then the client can ask another node.
const WAIT_NS: u64 = 200 * NS_PER_MS;

struct Waiting {
    /// `None`: the client has its reply, but the service still has the query.
    reply_to: Option<ReplyTo>,
    claim: Claim,
    deadline_ns: u64,
    bytes: usize,
}

#[derive(Default)]
pub(super) struct WaitingQueries {
    waiting: BTreeMap<u64, Waiting>,
    bytes: usize,
    last_number: u64,
}

impl WaitingQueries {
    pub(super) fn add(
        &mut self,
        reply_to: ReplyTo,
        offset: Offset,
        request: &[u8],
        rings: &mut BatcherServiceRings,
        cx: &mut Context,
    ) {
        let (number, deadline_ns, bytes) = (self.last_number + 1, cx.now_ns + WAIT_NS, request.len());
        let (request_id, claim) = (reply_to.request_id, Claim::default());
        let query = || Query {
            number,
            request_id,
            offset,
            deadline_ns,
            request: request.to_vec(),
            claim: claim.clone(),
        };
        if self.waiting.len() < QUERIES_MAX
            && self.bytes + bytes <= BYTES_MAX
            && rings.queries.push(query()).is_ok()
        {
            self.waiting.insert(number, Waiting { reply_to: Some(reply_to), claim, deadline_ns, bytes });
            (self.last_number, self.bytes) = (number, self.bytes + bytes);
        } else {
            answer_not_yet(reply_to, rings.progress.get().2, cx);
        }
    }

    /// The service has answered a query, or given it up. It has applied the events up to `applied`.
    pub(super) fn finish(&mut self, number: u64, frame: Option<Vec<u8>>, applied: Offset, cx: &mut Context) {
        let Some(Waiting { reply_to, bytes, .. }) = self.waiting.remove(&number) else { return };
        self.bytes -= bytes;
        match (reply_to, frame) {
            (Some(ReplyTo { connection, .. }), Some(frame)) => {
                cx.reply(BatcherReply::Message { connection, frame })
            }
            (Some(reply_to), None) => answer_not_yet(reply_to, applied, cx),
            (None, _) => {}
        }
    }

    /// Whether the service has been working on one query for so long.
    pub(super) fn is_held_up(&self, time_ns: u64, now_ns: u64) -> bool {
        let oldest = self.waiting.values().find(|query| query.reply_to.is_some());
        oldest.is_some_and(|query| query.deadline_ns + time_ns < now_ns)
    }

    pub(super) fn end_overdue(&mut self, applied: Offset, cx: &mut Context) {
        let now_ns = cx.now_ns;
        let overdue = self.waiting.values_mut().take_while(|query| query.deadline_ns <= now_ns);
        for query in overdue.filter(|query| query.claim.take()) {
            query.reply_to.take().into_iter().for_each(|reply_to| answer_not_yet(reply_to, applied, cx));
        }
    }
}

fn answer_not_yet(ReplyTo { connection, request_id }: ReplyTo, offset: Offset, cx: &mut Context) {
    cx.answer(
        connection,
        &ServerMessage::QueryReply { request_id, outcome: QueryOutcome::NotYet { offset } },
    );
}
