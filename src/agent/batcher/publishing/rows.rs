//! Rows of tables: the entry that begins the tables, and rows with a condition (decision 0028).

use super::{Publishing, WaitingRequest, accepts_events, ack_run};
use crate::agent::batcher::context::Context;
use crate::agent::commands::{ConnectionId, PublishFrame};
use crate::base::checksum::hash64;
use crate::base::clock::{Clock, NS_PER_S};
use crate::base::ids::{Offset, ProducerId};
use crate::entry::{RowChange, checked_events, consumer_of, encode_begin_tables};
use crate::protocol::client::{AckKind, PublishErrorCode, ReadKind, TableRead, decode_page};
use crate::stream::Admit;

/// A condition that waits longer is refused for now. Otherwise such requests could take the memory of all publishers.
const WAIT_NS_MAX: u64 = NS_PER_S;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Unasked,
    /// With the number of the question.
    Asked(u64),
    /// The row's version, or zero.
    Answered(Offset),
}

struct Condition {
    /// It has one row.
    frame: PublishFrame,
    if_offset: Offset,
    /// Of the table and the key. If two are equal by chance, the tables are only asked once more.
    hash: u64,
    stage: Stage,
    /// This leader has taken a row with this key since the question.
    is_outdated: bool,
}

/// The conditions that wait for this leader's tables.
#[derive(Default)]
pub(super) struct Conditions {
    waiting: Vec<Condition>,
    last_number: u64,
}

fn hash_of(row: &RowChange<'_>) -> u64 {
    hash64(hash64(0, row.table.as_bytes()), row.key)
}

fn first_row(frame: &PublishFrame) -> RowChange<'_> {
    checked_events(&frame.events).next().and_then(|event| event.row()).expect("a condition has a row")
}

impl Conditions {
    pub(super) const fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    fn note_taken(&mut self, events: &[u8]) {
        if self.is_empty() {
            return;
        }
        for hash in checked_events(events).filter_map(|event| event.row()).map(|row| hash_of(&row)) {
            self.waiting.iter_mut().for_each(|waiting| waiting.is_outdated |= waiting.hash == hash);
        }
    }

    /// Drops them all. Returns their connections.
    pub(super) fn clear(&mut self, cx: &mut Context) -> Vec<ConnectionId> {
        let connections = self.waiting.iter().map(|waiting| waiting.frame.connection).collect();
        self.waiting.drain(..).for_each(|waiting| super::release(waiting.frame, cx));
        connections
    }
}

impl<C: Clock> Publishing<C> {
    /// Call this before a row is added to the batch.
    pub(super) fn begin_tables(&mut self, cx: &mut Context) {
        if self.producers.can_begin_tables() && self.append_request(cx, encode_begin_tables).is_some() {
            tracing::info!("the tables begin at offset {}", self.producers.tail_next_offset());
        }
    }

    /// These events were added to the open batch, and some of them are rows.
    pub(super) fn note_rows(&mut self, producer: ProducerId, events: &[u8], cx: &Context) {
        self.conditions.note_taken(events);
        if !self.states.is_empty() {
            let (writer, last) = (self.producers.name_of(producer).unwrap_or_default(), self.last_taken());
            self.states.note_taken(events, consumer_of(writer), last, cx.now_ns);
        }
    }

    /// An event after which only this consumer has written the table.
    pub fn find_other_write(&mut self, table: &str, consumer: &str, cx: &Context) -> Offset {
        let last = self.last_taken();
        self.states.ask(table, consumer, last, cx.now_ns)
    }

    /// The offset of the last event in the log or in the open batch.
    fn last_taken(&self) -> Offset {
        self.producers.tail_next_offset().plus(self.batch.events.event_count() as u64).prev()
    }

    /// Takes a frame with one row, which is stored only if its key has the version `if_offset`. Zero: if it has no row.
    pub fn take_condition(&mut self, frame: PublishFrame, if_offset: Offset, cx: &mut Context) {
        let hash = hash_of(&first_row(&frame));
        let condition = Condition { frame, if_offset, hash, stage: Stage::Unasked, is_outdated: false };
        if self.producers.can_begin_tables() {
            self.decide(condition, Offset::ZERO, cx);
        } else if self.is_new(&condition.frame, cx) {
            self.conditions.waiting.push(condition);
        } else {
            self.take_events(condition.frame, 0, cx);
        }
    }

    /// False: its sequence or this node's role decides about it, as about any other event.
    fn is_new(&self, frame: &PublishFrame, cx: &Context) -> bool {
        let admit = self.producers.classify(frame.producer_id, frame.epoch, frame.last_sequence);
        accepts_events(cx) && self.may_use(frame) && admit == Admit::Append
    }

    /// Passes new questions to `ask`: a number, the last event that the answer must include, and the query. That returns false if
    /// the tables can't take one now.
    pub fn ask_conditions(&mut self, mut ask: impl FnMut(u64, Offset, &[u8]) -> bool) {
        let last = self.last_taken();
        let Conditions { waiting, last_number } = &mut self.conditions;
        for condition in waiting.iter_mut().filter(|waiting| waiting.stage == Stage::Unasked) {
            let row = first_row(&condition.frame);
            if !ask(*last_number + 1, last, &TableRead::new(ReadKind::Version, row.table, row.key).to_query())
            {
                return;
            }
            *last_number += 1;
            (condition.stage, condition.is_outdated) = (Stage::Asked(*last_number), false);
        }
    }

    /// Without a page, the tables have given up the question.
    pub fn note_version(&mut self, number: u64, page: Option<&[u8]>) {
        let version = page.and_then(decode_page).map(|(rows, _)| rows.first().map_or(0, |row| row.offset));
        if let Some(asked) = self.conditions.waiting.iter_mut().find(|it| it.stage == Stage::Asked(number)) {
            asked.stage = version.map_or(Stage::Unasked, |version| Stage::Answered(Offset(version)));
        }
    }

    /// Decides about the conditions that have their answers, or have waited for too long.
    pub fn finish_conditions(&mut self, cx: &mut Context) -> usize {
        let (mut work, mut at) = (0, 0);
        while let Some(condition) = self.conditions.waiting.get(at) {
            match condition.stage {
                Stage::Answered(version) if self.has_capacity(cx) => {
                    let condition = self.conditions.waiting.remove(at);
                    self.decide(condition, version, cx);
                    work += 1;
                }
                _ if cx.now_ns > condition.frame.received_ns + WAIT_NS_MAX => {
                    let text =
                        "the leader could not check the condition within 1s; see `tercet status`".to_owned();
                    Self::refuse_frame(
                        self.conditions.waiting.remove(at).frame,
                        PublishErrorCode::TablesBehind,
                        text,
                        cx,
                    );
                    work += 1;
                }
                _ => at += 1,
            }
        }
        work
    }

    fn decide(&mut self, condition: Condition, version: Offset, cx: &mut Context) {
        let frame = &condition.frame;
        if !self.is_new(frame, cx) {
            self.take_events(condition.frame, 0, cx);
        } else if version != condition.if_offset {
            // Later rows don't matter: it was a conflict at some time during the request.
            cx.counters.conflicts.increment();
            self.use_up_sequence(frame, frame.last_sequence, cx);
            let run = ack_run(frame.producer_id, frame.last_sequence, Offset::ZERO, AckKind::NotStored);
            self.reply_after_positions(frame.connection, WaitingRequest::Publish(run), cx);
            super::release(condition.frame, cx);
        } else if condition.is_outdated {
            cx.counters.conditions_asked_again.increment();
            self.conditions.waiting.push(Condition { stage: Stage::Unasked, ..condition });
        } else {
            self.take_events(condition.frame, 0, cx);
        }
    }
}

/// Whether one of these events puts a row.
pub(super) fn has_put(events: &[u8]) -> bool {
    checked_events(events).any(|event| event.row().is_some_and(|row| row.value.is_some()))
}
