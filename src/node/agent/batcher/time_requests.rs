//! Finds the event that was written at a time.
//!
//! The reader searches the files for a time. A client that reads a *time window*, such as `subscribe --until`, stops at the offset that
//! it gets here. It would miss an event that is committed later with an earlier time. So before it answers, the leader commits an entry
//! with at least that time, if necessary a no-op. Meanwhile the request waits in `window_ends`.

use tercet_core::base::clock::CLOCK_ERROR_NS_MAX;
use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::entry::{Entry, encode_noop};
use tercet_core::protocol::client::{RequestErrorCode, ServerMessage};

use super::Batcher;
use super::log_tail::ReadableEnd;
use crate::agent::rings::commands::{BatcherReply, CatchUpPurpose, CatchUpRequest, ReplyTo};
use crate::log::ReadError;

/// A client that asks where a time window ends, or for the offset at a time.
pub struct WindowEnd {
    reply_to: ReplyTo,
    unix_ns: u64,
    /// Once this entry is committed, no event with an earlier time can follow.
    after: LogIndex,
    /// Only a leader can close a window.
    needs_leader: bool,
}

impl Batcher {
    /// Finds the first event that a leader wrote at this time or later, in this node's log. Every node does this, in any role.
    pub(super) fn await_time_search(&mut self, reply_to: ReplyTo, unix_ns: u64) {
        // Acknowledged events can still be in the mapped tail, which the reader doesn't search.
        let after = self.cx.log.applied().index.min(self.cx.raft.stable_index());
        if after <= self.cx.log.readable().index {
            return self.start_time_search(reply_to, unix_ns);
        }
        self.window_ends.push_back(WindowEnd { reply_to, unix_ns, after, needs_leader: false });
    }

    /// Where the search for this time begins, because a wrong clock has written earlier events.
    pub(super) fn find_search_start(&self, unix_ns: u64) -> Offset {
        let future_ns = self.publishing.clock().unix_ns().saturating_add(CLOCK_ERROR_NS_MAX);
        self.publishing.producers().clock_steps().find_search_start(unix_ns, future_ns)
    }

    fn start_time_search(&mut self, reply_to: ReplyTo, unix_ns: u64) {
        let ReadableEnd { index: upto, last_offset } = self.cx.log.readable();
        let purpose = CatchUpPurpose::Time {
            reply_to,
            unix_ns,
            start: self.find_search_start(unix_ns),
            next_offset: last_offset.next(),
        };
        // A search has no peer and no range of bytes, so `peer` and `bytes_max` only fill the request.
        let peer = self.cx.settings.node_id;
        let request = CatchUpRequest { purpose, peer, first: upto, upto, bytes_max: 0 };
        if self.cx.rings.to_reader.push(request).is_err() {
            self.cx.refuse(reply_to, RequestErrorCode::NotReady, "the node reads its log for others");
        }
    }

    /// Replies with the result of the reader's search. If it has found no entry, the answer is `next_offset`, the end of the searched log.
    pub(super) fn answer_time(
        &mut self,
        reply_to: ReplyTo,
        next_offset: Offset,
        found: &Result<Vec<Entry>, ReadError>,
    ) {
        let ReplyTo { connection, request_id } = reply_to;
        let Ok(found) = found else {
            return self.cx.refuse(
                reply_to,
                RequestErrorCode::NotReady,
                "the node is about to repair its log",
            );
        };
        let offset = found.first().map_or(next_offset, |entry| entry.header().base_offset);
        // The files may have older events than the log.
        let offset = offset.max(self.retention.log_start().offset);
        self.cx.answer(connection, &ServerMessage::OffsetFound { request_id, offset });
    }

    /// As leader: finds the first event at this time or later, once no event with an earlier time can be appended.
    pub(super) fn await_window_end(&mut self, reply_to: ReplyTo, unix_ns: u64) {
        let ReplyTo { connection, request_id } = reply_to;
        if !self.cx.raft.is_leader() {
            return self.cx.reply(BatcherReply::NotLeader { connection });
        }
        let wait_ns = unix_ns.saturating_sub(self.publishing.clock().unix_ns());
        if wait_ns > 0 {
            return self.cx.answer(connection, &ServerMessage::NotYet { request_id, wait_ns });
        }
        // Wall-clock times of entries don't decrease, unless a leader's clock is far behind. So an entry of this time closes the window.
        // A leader that can't append, for example with a full disk, relies on its own clock.
        if self.cx.log.written_unix_ns() < unix_ns && self.publishing.has_capacity(&self.cx) {
            self.publishing.append_request(&mut self.cx, encode_noop);
        }
        self.window_ends.push_back(WindowEnd {
            reply_to,
            unix_ns,
            after: self.cx.log.last().index,
            needs_leader: true,
        });
    }

    /// Answers the requests whose entries are committed and readable.
    pub(super) fn answer_window_ends(&mut self) {
        let is_leader = self.cx.raft.is_leader();
        let readable = self.cx.log.readable().index;
        let can_answer = |end: &WindowEnd| is_leader || !end.needs_leader;
        while let Some(end) = self.window_ends.pop_front_if(|end| !can_answer(end) || end.after <= readable) {
            match can_answer(&end) {
                true => self.start_time_search(end.reply_to, end.unix_ns),
                false => self.cx.reply(BatcherReply::NotLeader { connection: end.reply_to.connection }),
            }
        }
    }
}
