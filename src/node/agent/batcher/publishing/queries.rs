//! Replies that wait until a quorum has confirmed this leader.
//!
//! A leader may have been replaced without knowing it, and would then answer with old data. So it asks the Raft core for a confirmation
//! first (Raft's ReadIndex), which needs no entry. This file keeps the queries meanwhile.

use tercet_core::base::ids::Offset;
use tercet_core::entry::Span;
use tercet_core::protocol::client::{AdvanceOutcome, CommitAnswer, RequestErrorCode, ServerMessage};

use super::Publishing;
use crate::agent::batcher::context::Context;
use crate::agent::rings::commands::{BatcherReply, ReplyTo};
use crate::tables::ClientRead;

/// Queries that wait at a time. More are answered with 'no leader'.
const QUERIES_MAX: usize = 1024;

#[derive(Debug)]
pub enum Query {
    Tables(Box<ClientRead>),
    Commit,
    Terms,
    /// A consumer has sent a position beyond the log's last event, `last`. Only a confirmed leader may refuse it, because a replaced leader
    /// may just lack the events.
    BeyondEnd {
        position: Offset,
        last: Offset,
    },
    /// A consumer has sent a position among the offsets that a jump has skipped.
    Lost {
        position: Offset,
        skipped: Span,
    },
}

#[derive(Debug)]
struct WaitingQuery {
    /// The Raft core reports the outcome under this number.
    token: u64,
    reply_to: ReplyTo,
    query: Query,
}

#[derive(Debug, Default)]
pub struct Queries {
    waiting: Vec<WaitingQuery>,
    next_token: u64,
}

impl Publishing {
    pub fn answer_commit_query(&mut self, reply_to: ReplyTo, leader_required: bool, cx: &mut Context) {
        if leader_required {
            self.ask_quorum(reply_to, Query::Commit, cx)
        } else {
            answer(reply_to, true, false, cx)
        }
    }

    pub fn ask_quorum(&mut self, reply_to: ReplyTo, query: Query, cx: &mut Context) {
        let queries = &mut self.queries;
        if !cx.raft.is_leader() || queries.waiting.len() >= QUERIES_MAX {
            finish(reply_to, query, false, cx);
            return;
        }
        queries.waiting.push(WaitingQuery { token: queries.next_token, reply_to, query });
        cx.raft.read_index(queries.next_token);
        queries.next_token += 1;
    }

    pub fn find_query(&self, token: u64) -> Option<&Query> {
        self.queries.waiting.iter().find(|query| query.token == token).map(|query| &query.query)
    }

    /// A quorum has confirmed this leader, or leadership was lost. Returns a query that the tables must answer now.
    pub fn finish_query(
        &mut self,
        token: u64,
        is_confirmed: bool,
        cx: &mut Context,
    ) -> Option<(ReplyTo, Box<ClientRead>)> {
        let waiting = &mut self.queries.waiting;
        let place = waiting.iter().position(|query| query.token == token)?;
        let WaitingQuery { reply_to, query, .. } = waiting.swap_remove(place);
        let read = finish(reply_to, query, is_confirmed, cx)?;
        Some((reply_to, read))
    }
}

fn finish(reply_to: ReplyTo, query: Query, is_confirmed: bool, cx: &mut Context) -> Option<Box<ClientRead>> {
    let ReplyTo { connection, request_id } = reply_to;
    match query {
        Query::Commit => answer(reply_to, is_confirmed, is_confirmed, cx),
        _ if !is_confirmed => cx.reply(BatcherReply::NotLeader { connection }),
        Query::Tables(read) => return Some(read),
        Query::Terms => {
            cx.answer(connection, &ServerMessage::Terms { request_id, terms: cx.rings.terms.list() })
        }
        Query::Lost { position, skipped } => {
            let refusal =
                ServerMessage::Advanced { request_id, outcome: AdvanceOutcome::Lost { position, skipped } };
            cx.reply(BatcherReply::Versioned { connection, message: Box::new(refusal) });
        }
        Query::BeyondEnd { position, last } => {
            let text = format!(
                "position {position} is beyond the end of the log: the last event is {last}, so the cluster has lost events; \
                 open the consumer again"
            );
            // A consumer ends at this code.
            cx.refuse(reply_to, RequestErrorCode::NotAllowed, &text);
        }
    }
    None
}

/// Replies with the commit position if `is_allowed`, and otherwise with the leader. `from_leader`: a quorum has confirmed this node.
fn answer(
    ReplyTo { connection, request_id }: ReplyTo,
    is_allowed: bool,
    from_leader: bool,
    cx: &mut Context,
) {
    // Commits are applied at once, so this includes everything that was committed when the query came.
    let applied = cx.log.applied();
    let answer = if is_allowed {
        CommitAnswer::Committed {
            commit_index: applied.index,
            last_offset: applied.last_offset(),
            from_leader,
        }
    } else {
        CommitAnswer::NotLeader(cx.other_leader())
    };
    cx.answer(connection, &ServerMessage::CommitReply { request_id, answer });
}
