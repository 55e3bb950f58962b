//! Events with ids. One whose id is known is not stored, but it uses up its sequence.
//!
//! Sequence numbers find only the retries of one producer; an id finds the same event from any producer. A duplicate must still use up
//! its sequence, or the producer's next event would follow a gap. An `advance` entry stores that (`positions.rs`). The reply waits until
//! both that entry and the original are committed.
//!
//! This file adds events and used-up sequences to the open batch, and records them as uncommitted in the producers' table. It sends or
//! queues the replies to duplicates. `refuse_frame` serves other files, for frames with or without ids.

use super::{Publishing, WaitingRequest, ack_run, refuse_events, release};
use crate::agent::batcher::context::Context;
use crate::agent::rings::commands::{BatcherReply, PublishFrame};
use crate::base::clock::Clock;
use crate::base::ids::{LogIndex, Offset, Sequence};
use crate::entry::{EventView, raw_events};
use crate::protocol::client::{AckKind, PublishErrorCode};
use crate::stream::{Admit, IdKey, id_key};

/// The key of the first event of `bytes`, if it has an id.
pub(super) fn first_key(bytes: &[u8]) -> Option<IdKey> {
    raw_events(bytes).next().and_then(|(raw, bytes)| raw.id(bytes)).map(id_key)
}

impl<C: Clock> Publishing<C> {
    /// Refuses all events of a frame.
    pub fn refuse_frame(frame: PublishFrame, code: PublishErrorCode, text: String, cx: &mut Context) {
        let first = raw_events(&frame.events).next().map_or(Sequence::ZERO, |(raw, _)| raw.sequence());
        refuse_events(&frame, first, code, Some(text.into()), cx);
        release(frame, cx);
    }

    /// Handles an event whose id is known, or whose sequence was used up. It replies now or after a commit. Returns false for any other
    /// event, which the caller then judges by its sequence.
    pub(super) fn take_by_id(
        &mut self,
        frame: &PublishFrame,
        event: &EventView<'_>,
        admit: Admit,
        key: Option<IdKey>,
        cx: &mut Context,
    ) -> bool {
        let connection = frame.connection;
        let id = frame.producer_id;
        let sequence = event.sequence;
        let original = key.and_then(|key| self.producers.find_id(key));
        let is_own =
            original.is_some_and(|original| (original.producer, original.sequence) == (id, sequence));
        // If the table has dropped old ids, an unknown id doesn't show that the event is new: it may repeat an earlier duplicate.
        let is_new = original.is_none() && (key.is_none() || self.producers.remembers_all_ids());
        let kind = match () {
            () if is_own => AckKind::Duplicate,
            () if is_new => AckKind::NotStored,
            () => AckKind::DuplicateId,
        };
        let run = ack_run(id, sequence, original.map_or(Offset::ZERO, |original| original.offset), kind);

        // This is the entry that has used up the sequence. `None` stands for the next `advance` entry, and `LogIndex::ZERO` for one that is
        // committed already.
        let skipped_at = match admit {
            Admit::Append if original.is_some() => {
                cx.counters.duplicate_ids.increment();
                self.use_up_sequence(frame, sequence, cx);
                None
            }
            Admit::Skipped { index } => index,
            Admit::DuplicateOffsetUnknown if original.is_some() => Some(LogIndex::ZERO),
            _ => return false,
        };
        let Some(skipped_at) = skipped_at else {
            // The original is before the `advance` entry, so it is committed too when the reply leaves.
            self.reply_after_positions(connection, WaitingRequest::Publish(run), cx);
            return true;
        };

        // The id may have been forgotten since the first request, and stored again in a later entry.
        let applied = cx.log.applied();
        let last = cx.log.last();
        let stored_by = match run.first_offset {
            offset if offset < applied.next_offset => applied.index,
            offset if offset < last.next_offset => last.index,
            // The original is still in the open batch, which becomes the next entry.
            _ => last.index.next(),
        };
        match skipped_at.max(stored_by) {
            index if index > applied.index => {
                self.waiters.add(index, connection, WaitingRequest::Publish(run))
            }
            _ => cx.reply(BatcherReply::Ack { connection, run }),
        }
        true
    }

    /// After an event with the id `key` was added to the batch: adds those that follow it in its frame, as long as they fit and
    /// are no duplicates. Returns their bytes.
    pub(super) fn push_more_with_ids(
        &mut self,
        frame: &PublishFrame,
        mut key: Option<IdKey>,
        mut sequence: Sequence,
        following: &[u8],
    ) -> usize {
        let mut bytes = 0;
        let mut events = raw_events(following);
        loop {
            if let Some(key) = key {
                let place = self.batch.events.event_count() as u64 - 1;
                self.producers.stage_id(key, frame.producer_id, sequence, place);
            }
            let Some((raw, rest)) = events.next().filter(|_| !self.batch.events.is_full()) else {
                return bytes;
            };
            key = raw.id(rest).map(id_key);
            sequence = raw.sequence();
            let is_known = key.is_some_and(|key| self.producers.find_id(key).is_some());
            if is_known || self.batch.events.push_more(&rest[..raw.event_bytes()]) == 0 {
                return bytes;
            }
            bytes += raw.event_bytes();
        }
    }
}
