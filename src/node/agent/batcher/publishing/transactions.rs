//! The decision about a transaction: all its events join one batch, or none is stored (decision 0035). A compare-and-set is a transaction
//! with one row and one condition. Conditions wait for the tables in `rows.rs`.
//!
//! `take_events` judges each event by itself, and can store a part of a frame. So it never gets a new transaction. It only answers those
//! whose sequences are used, and refuses those of a wrong producer or after a gap.
//!
//! A conflict or a known id uses up all sequences in one `advance` entry, so that no retry can store the events later.

use std::sync::Arc;

use tercet_core::base::ids::{Offset, Sequence};
use tercet_core::entry::{ProducerRef, checked_events, raw_events};
use tercet_core::protocol::client::{AckKind, AckRun, Condition, PublishErrorCode};

use super::ids::count_known_id;
use super::positions::Skip;
use super::{Publishing, WaitingRequest, accepts_events, ack_run, refuse_events, release};
use crate::agent::batcher::context::{Context, Refusal};
use crate::agent::rings::commands::{PublishFrame, Rows};
use crate::stream::{Admit, HashedId};

fn first_sequence(frame: &PublishFrame) -> Sequence {
    let (first, _) = raw_events(&frame.events).next().expect("a publish frame has an event");
    first.sequence()
}

fn count_events(frame: &PublishFrame) -> u64 {
    frame.last_sequence.next().since(first_sequence(frame))
}

/// The acknowledgement of all events of the frame.
fn ack_all(frame: &PublishFrame, first_offset: Offset, kind: AckKind) -> AckRun {
    let first = ack_run(frame.producer_id, first_sequence(frame), first_offset, kind);
    AckRun { count: count_events(frame) as u32, ..first }
}

impl Publishing {
    /// Takes a frame with one row, which is stored only if its key has this version. Zero: if it has no row.
    pub fn take_condition(&mut self, frame: PublishFrame, version: Offset, cx: &mut Context) {
        let row = checked_events(&frame.events).next().and_then(|event| event.row());
        let row = row.expect("a compare-and-set has a row");
        let condition = Condition { table: row.table.into(), key: row.key.into(), version };
        self.take_transaction(frame, Arc::new([condition]), cx);
    }

    /// Takes events that are stored only if all conditions hold. The caller has checked that they fit into an entry.
    pub fn take_transaction(&mut self, frame: PublishFrame, conditions: Arc<[Condition]>, cx: &mut Context) {
        if conditions.is_empty() || !self.depends_on_conditions(&frame, cx) {
            self.decide(frame, conditions.is_empty(), cx);
        } else if self.producers.can_begin_tables() {
            // The tables have not begun, so no key has a row.
            let holds = conditions.iter().all(|condition| condition.version == Offset::ZERO);
            self.decide(frame, holds, cx);
        } else {
            self.conditions.add(frame, conditions);
        }
    }

    /// False for a retry, a duplicate, and a request that is refused.
    pub(super) fn depends_on_conditions(&self, frame: &PublishFrame, cx: &Context) -> bool {
        self.is_new(frame, cx) && !self.has_known_id(frame)
    }

    /// Whether the frame begins with the next sequence that this leader accepts.
    fn is_new(&self, frame: &PublishFrame, cx: &Context) -> bool {
        let admit = self.producers.classify(frame.producer_id, frame.epoch, first_sequence(frame));
        accepts_events(cx) && self.may_use(frame) && admit == Admit::Append
    }

    fn has_known_id(&self, frame: &PublishFrame) -> bool {
        self.hash_id(frame, &frame.events).is_some_and(|id| self.producers.find_id(&id).is_some())
    }

    /// `holds`: all conditions are known to hold now. Sequences, ids and the space of the tables can change while conditions wait, so
    /// they are checked here.
    pub(super) fn decide(&mut self, frame: PublishFrame, holds: bool, cx: &mut Context) {
        if !self.is_new(&frame, cx) {
            return self.answer_without_storing(frame, cx);
        }
        let hashed = self.hash_id(&frame, &frame.events);
        if let Some(id) = &hashed
            && let Some(original) = self.producers.find_id(id)
        {
            self.use_up_sequences(&frame, count_known_id(original.differs_from(id), cx), cx);
            self.answer_without_storing(frame, cx);
        } else if let Some(text) = self.obstacle_to_state(frame.producer_id, &frame.events) {
            Self::refuse_frame(frame, PublishErrorCode::NotAllowed, text, cx);
        } else if !holds {
            cx.counters.conflicts.increment();
            self.use_up_sequences(&frame, Skip::Plain, cx);
            let run = ack_all(&frame, Offset::ZERO, AckKind::NotStored);
            self.reply_after_positions(frame.connection, WaitingRequest::Publish(run), cx);
            release(frame, cx);
        } else if let Some(Refusal { code, text }) = self.puts.find_refusal(&frame.events).cloned() {
            Self::refuse_frame(frame, code, text, cx);
        } else if hashed.as_ref().is_some_and(|id| self.producers.find_full_pool(id).is_some()) {
            let text = self.explain_full_ids(&frame, &frame.events, cx);
            Self::refuse_frame(frame, PublishErrorCode::IdsFull, text, cx);
        } else {
            if let Err(code) = self.add_transaction(&frame, hashed, cx) {
                refuse_events(&frame, first_sequence(&frame), code, None, cx);
            }
            release(frame, cx);
        }
    }

    /// `first` is the reason of the first event, which has the id.
    fn use_up_sequences(&mut self, frame: &PublishFrame, first: Skip, cx: &Context) {
        let reasons = std::iter::once(first).chain(std::iter::repeat(Skip::Plain));
        for (event, skip) in checked_events(&frame.events).zip(reasons) {
            self.use_up_sequence(frame, &event, skip, cx);
        }
    }

    fn answer_without_storing(&mut self, frame: PublishFrame, cx: &mut Context) {
        let is_next =
            |sequence| self.producers.classify(frame.producer_id, frame.epoch, sequence) == Admit::Append;
        let has_new_part = raw_events(&frame.events).any(|(event, _)| is_next(event.sequence()));
        if has_new_part && accepts_events(cx) && self.may_use(&frame) {
            let text = "a transaction has both used and new sequences; a retry must have the same events";
            return Self::refuse_frame(frame, PublishErrorCode::Malformed, text.to_owned(), cx);
        }
        let last = self.last_taken();
        self.take_events(frame, 0, cx);
        assert_eq!(self.last_taken(), last, "no part of a transaction is stored by itself");
    }

    /// Adds all events to one batch. After an error, it has added none.
    fn add_transaction(
        &mut self,
        frame: &PublishFrame,
        hashed: Option<HashedId<'_>>,
        cx: &mut Context,
    ) -> Result<(), PublishErrorCode> {
        let id = frame.producer_id;
        if frame.rows != Rows::None {
            self.fence_owners(id, &frame.events, cx);
            self.begin_tables(cx);
        }
        // If this producer has used up sequences without events, their `advance` entry must precede its next event.
        if self.batch.positions.contains(id) {
            self.seal_batch(cx);
        }
        if !self.push_transaction(frame, cx)? {
            self.seal_batch(cx);
            let is_pushed = self.push_transaction(frame, cx)?;
            assert!(is_pushed, "a transaction fits into an empty batch");
        }

        let count = count_events(frame);
        let place = self.batch.events.event_count() as u64 - count;
        if place == 0 {
            self.batch_clock.open(frame.received_ns, cx.now_ns);
        }
        if let Some(hashed) = &hashed {
            self.producers.stage_id(hashed, id, first_sequence(frame), place);
        }
        self.producers.stage(id, first_sequence(frame), count);
        self.batch.add_run(frame.connection, ack_all(frame, Offset(place), AckKind::Written));
        self.note_rows(&frame.events);
        if self.batch.events.is_full() {
            self.seal_batch(cx);
        }
        Ok(())
    }

    /// False: the open batch has no space for the events.
    fn push_transaction(&mut self, frame: &PublishFrame, cx: &Context) -> Result<bool, PublishErrorCode> {
        let name = self.producers.name_of(frame.producer_id).ok_or(PublishErrorCode::UnknownProducer)?;
        let producer = ProducerRef { id: frame.producer_id, epoch: frame.epoch, name };
        let count = count_events(frame) as usize;
        Ok(self.batch.events.push_together(cx.now_ns, producer, &frame.events, count).is_ok())
    }
}
