//! Answering peers that repair damaged entries (`agent/repair`). Any node answers, in any role and term.
//!
//! The reader fetches the entries, for one request of each peer at a time. If this node can't send them, its answer says why: they are
//! absent, damaged or trimmed, or the node is unsure. This file queues the reads and the answers, and sets the peer's
//! `is_reading_for_repair`. It never changes the log.

use tercet_core::base::ids::LogIndex;
use tercet_core::entry::Entry;

use super::Batcher;
use crate::agent::repair::{ANSWER_BYTES, clip_answer};
use crate::agent::rings::commands::{CatchUpPurpose, CatchUpReply, CatchUpRequest, SenderCommand};
use crate::log::ReadError;
use crate::protocol::peer::{CopyState, RepairMessage};

impl Batcher {
    /// Handles a peer's request for entries. Ignores replies, because they belong to this node's own repair, which is over.
    pub(super) fn receive_repair_message(&mut self, slot: usize, message: RepairMessage) {
        let RepairMessage::Fetch { question, first, last } = message else { return };
        if self.peers[slot].is_reading_for_repair {
            // The peer will retry.
            return;
        }
        // The reader's files end with what is written. Later entries were never acknowledged.
        let upto = last.min(self.cx.log.written());
        if first > upto {
            // `Absent` promises that this node never had the entry. Where it may have lost entries, it cannot tell.
            let is_absent =
                first > self.cx.log.last().index && self.members.hard_state().has_lost_nothing_from(first);
            let state = if is_absent { CopyState::Absent } else { CopyState::Unsure };
            return self.answer_repair(slot, question, first, last, state, Vec::new());
        }
        let purpose = CatchUpPurpose::Repair { question, asked_last: last };
        let peer = self.peers[slot].id();
        let request = CatchUpRequest { purpose, peer, first, upto, bytes_max: ANSWER_BYTES };
        // If the ring is full, the peer gets no answer, and retries.
        let is_reading = self.cx.rings.to_reader.push(request).is_ok();
        self.peers.set_reading_for_repair(slot, is_reading);
    }

    /// The reader has fetched entries for a peer's repair, or cannot read them.
    pub(super) fn forward_for_repair(
        &mut self,
        slot: usize,
        reply: CatchUpReply,
        question: u64,
        asked_last: LogIndex,
    ) {
        self.peers.set_reading_for_repair(slot, false);
        let first = reply.first;
        let mut answer =
            |last, state, entries| self.answer_repair(slot, question, first, last, state, entries);
        match reply.entries {
            Ok(mut entries) => match clip_answer(&mut entries) {
                Some(last) => answer(last, CopyState::Held, entries),
                None => answer(asked_last, CopyState::Unsure, entries),
            },
            Err(ReadError::Corrupt(damage)) => {
                let state = if damage.first == first { CopyState::Damaged } else { CopyState::Unsure };
                answer(first, state, Vec::new())
            }
            // Trimmed entries were committed, so `Absent` would be wrong.
            Err(ReadError::Trimmed { first: kept, .. }) => {
                answer(kept.prev().clamp(first, asked_last), CopyState::Trimmed, Vec::new())
            }
        }
    }

    fn answer_repair(
        &mut self,
        slot: usize,
        question: u64,
        first: LogIndex,
        last: LogIndex,
        state: CopyState,
        entries: Vec<Entry>,
    ) {
        let message = RepairMessage::Fetched { question, first, last, state };
        self.peers.send(slot, SenderCommand::Repair { message, entries }, &self.cx);
    }
}
