//! Events with ids. One whose id is known is not stored, but it uses up its sequence. Its sum decides whether it is a duplicate or an
//! error.
//!
//! Sequence numbers find only the retries of one producer; an id finds the same event from any producer. A duplicate must still use up
//! its sequence, or the producer's next event would follow a gap. An `advance` entry stores that (`positions.rs`). The reply waits until
//! both that entry and the original are committed.
//!
//! This file adds events and used-up sequences to the open batch, and records them as uncommitted in the producers' table. It sends or
//! queues the replies to duplicates. `refuse_frame` serves other files, for frames with or without ids.

use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::{LogIndex, Offset, Sequence};
use tercet_core::base::limits::IDS_TOTAL_MAX;
use tercet_core::base::shell::shell_word;
use tercet_core::base::units::duration_text;
use tercet_core::entry::{EventView, IdRules, encode_noop, raw_events, strip_later};
use tercet_core::protocol::client::{AckKind, PublishErrorCode};

use super::positions::Skip;
use super::{Publishing, WaitingRequest, accepts_events, ack_run, acknowledge, refuse_events, release};
use crate::agent::batcher::context::Context;
use crate::agent::rings::commands::PublishFrame;
use crate::stream::{Admit, FullPool, HashedId, LargeTopic, Producers};

impl Publishing {
    /// The id of the first event in `bytes`, which are the rest of `frame`.
    #[inline]
    pub(super) fn hash_id<'a>(&self, frame: &PublishFrame, bytes: &'a [u8]) -> Option<HashedId<'a>> {
        frame.id_bytes.and_then(|_| Producers::hash_id(bytes, self.producers.signature_of(frame.producer_id)))
    }

    /// Says why the new id of the first event in `bytes` is refused. Ids expire by the log's time, so this also moves that time on.
    pub(super) fn explain_full_ids(
        &mut self,
        frame: &PublishFrame,
        bytes: &[u8],
        cx: &mut Context,
    ) -> String {
        let rules = self.producers.id_usage().rules();
        let text = match self.hash_id(frame, bytes).and_then(|id| self.producers.find_full_pool(&id)) {
            Some(FullPool::Rule(rule)) => format!(
                "the rule for '{}' has its {} ids, which must last {}; shorten that time, or reserve more with `tercet ids --topic '{0}' \
                 --max N`",
                rule.pattern,
                rule.reserve,
                duration_text(rule.age_ns.expect("only a rule with a time refuses ids"))
            ),
            Some(FullPool::Default { limit }) => format!(
                "the topics without a rule have their {limit} ids, which must last {}; raise `tercet ids --total`, or shorten that \
                 time with `tercet ids --for`",
                duration_text(rules.age_ns)
            ),
            Some(FullPool::Topic(large)) => explain_large_topic(large, rules, cx.log.log_time_ns(cx.now_ns)),
            None => unreachable!("the caller has found a full pool"),
        };
        self.move_time_on(cx);
        text
    }

    /// Each entry makes the nodes forget only some ids. After a rule has shortened their time, a refused publisher must not wait for all
    /// the others, so the leader appends entries until there is space.
    pub fn hurry_forgetting(&mut self, cx: &mut Context) {
        if self.producers.id_usage().has_overdue_ids()
            && cx.log.applied().index == cx.log.last().index
            && accepts_events(cx)
        {
            self.append_request(cx, encode_noop);
        }
    }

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
        hashed: Option<&HashedId<'_>>,
        cx: &mut Context,
    ) -> bool {
        let connection = frame.connection;
        let id = frame.producer_id;
        let sequence = event.sequence;
        let original = hashed.and_then(|hashed| self.producers.find_id(hashed));
        let last_refused = self.producers.last_refused(id);
        let kind = match (hashed, original) {
            (Some(hashed), Some(original)) if original.differs_from(hashed) => AckKind::IdReused,
            (_, Some(original)) if (original.producer, original.sequence) == (id, sequence) => {
                AckKind::Duplicate
            }
            (_, Some(_)) => AckKind::DuplicateId,
            (None, None) => AckKind::NotStored,
            (Some(_), None) if self.producers.remembers_all_ids() => AckKind::NotStored,
            // The id was forgotten after this event had used up its sequence. If the first reply was an error, this one must be too.
            (Some(_), None) if sequence <= last_refused => AckKind::IdReused,
            (Some(_), None) => AckKind::DuplicateId,
        };
        let run = ack_run(id, sequence, original.map_or(Offset::ZERO, |original| original.offset), kind);

        // This is the entry that has used up the sequence. `None` stands for the next `advance` entry, and `LogIndex::ZERO` for one that is
        // committed already.
        let skipped_at = match admit {
            Admit::Append if original.is_some() => {
                self.use_up_sequence(frame, event, count_known_id(kind == AckKind::IdReused, cx), cx);
                None
            }
            Admit::Skipped { index } => index,
            Admit::DuplicateOffsetUnknown
                if original.is_some() || (hashed.is_some() && sequence == last_refused) =>
            {
                Some(LogIndex::ZERO)
            }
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
            _ => acknowledge(connection, run, &self.rules, cx),
        }
        true
    }

    /// After an event with the id `hashed` was added to the batch: adds those that follow it in its frame, as long as they fit and have
    /// no id that is known or must be refused. Returns their bytes.
    pub(super) fn push_more_with_ids<'a>(
        &mut self,
        frame: &PublishFrame,
        mut hashed: Option<HashedId<'a>>,
        mut sequence: Sequence,
        following: &'a [u8],
    ) -> usize {
        let signature = self.producers.signature_of(frame.producer_id);
        let mut bytes = 0;
        let mut events = raw_events(following);
        loop {
            if let Some(hashed) = &hashed {
                let place = self.batch.events.event_count() as u64 - 1;
                self.producers.stage_id(hashed, frame.producer_id, sequence, place);
            }
            let Some((raw, rest)) = events.next().filter(|_| !self.batch.events.is_full()) else {
                return bytes;
            };
            hashed = Producers::hash_id(rest, signature);
            sequence = raw.sequence();
            let needs_answer =
                |id| self.producers.find_id(id).is_some() || self.producers.find_full_pool(id).is_some();
            if hashed.as_ref().is_some_and(needs_answer)
                || self.batch.events.push_more(&rest[..raw.event_bytes()]) == 0
            {
                return bytes;
            }
            bytes += raw.event_bytes();
        }
    }
}

/// The first advice keeps the promised time. Only a topic with a large part of all ids is advised a shorter one. That rule leaves a quarter
/// of the topic's space to the other topics, and a third of its own for a higher rate.
fn explain_large_topic(LargeTopic { ids, fill_ns }: LargeTopic<'_>, rules: &IdRules, now_ns: u64) -> String {
    let topic = strip_later(ids.topic);
    let mut text = format!(
        "the topic '{topic}' has {} ids, and the cluster has no space to keep more of them for {}",
        ids.count,
        duration_text(rules.age_ns)
    );
    if rules.total < IDS_TOTAL_MAX {
        let total = rules.total.saturating_mul(2).min(IDS_TOTAL_MAX);
        text += &format!(". To give it more memory, run `tercet ids --total {total}`");
    }
    if ids.count < rules.unreserved() as usize / 10 {
        return text + ". Other topics have most of the ids; `tercet ids` shows them";
    }
    let longest_ns = now_ns.saturating_sub(ids.oldest_ns).min(fill_ns.unwrap_or(u64::MAX));
    let in_seconds = |ns: u64| (ns / NS_PER_S).max(1);
    let advised = in_seconds(longest_ns / 2);
    format!(
        "{text}. At this rate, they can last at most {}s. If no event is repeated later than {advised}s, run `tercet ids --topic {} \
         --for {advised}s --max {}`",
        in_seconds(longest_ns),
        shell_word(topic),
        (ids.count / 4 * 3).max(1),
    )
}

/// Counts a new request whose id is known.
pub(super) fn count_known_id(is_reused: bool, cx: &Context) -> Skip {
    let counter = if is_reused { &cx.counters.reused_ids } else { &cx.counters.duplicate_ids };
    counter.increment();
    if is_reused { Skip::ReusedId } else { Skip::Plain }
}
