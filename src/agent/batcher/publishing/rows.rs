//! Rows of tables: the entry that begins the tables, and rows with a condition (decision 0028).
//!
//! A condition (compare-and-set) needs the row's current version. Only the tables know it, but they run on another thread, and lag behind
//! the log. So the frame waits here, and the tables answer when they have applied all events that the leader had taken at the question.
//!
//! Other events continue meanwhile, so the leader counts the changes of each key for which a condition waits. If the version matches and
//! the key is unchanged, the row joins the open batch. If it matches but the key has changed, the leader retries. Another version is a
//! conflict. That uses up the event's sequence, so that a retry can't store the row later.
//!
//! The tables apply only the rows after the entry `begin_tables`, so this file appends that entry before the first row. It also notes each
//! new row for the due timers, and for the consumers that cache a table (`states.rs`).

use std::collections::{BTreeMap, VecDeque};

use super::{Publishing, WaitingRequest, accepts_events, ack_run};
use crate::agent::batcher::context::Context;
use crate::agent::rings::commands::{ConnectionId, PublishFrame};
use crate::agent::service::Question;
use crate::base::checksum::hash64;
use crate::base::clock::{Clock, NS_PER_S};
use crate::base::ids::{Offset, ProducerId};
use crate::entry::{RowChange, TIMERS_PRODUCER, checked_events, consumer_of, encode_begin_tables};
use crate::protocol::client::{AckKind, PublishErrorCode};
use crate::stream::Admit;

/// A condition that waits longer is refused for now. Otherwise such requests could take the memory of all publishers.
const WAIT_NS_MAX: u64 = NS_PER_S;

struct Condition {
    /// The request, which has exactly one row.
    frame: PublishFrame,
    /// The version that the row must have: the offset of its last put, or zero for no row.
    if_offset: Offset,
    /// The hash of the table and the key. A collision is harmless: it only makes the leader ask the tables again.
    hash: u64,
    /// [`WantedKey::changes`] at the time of its question.
    changes: u64,
}

#[derive(Default)]
struct WantedKey {
    /// The number of conditions that wait for this key.
    conditions: usize,
    /// The number of rows with this key that the leader has taken while conditions waited for it.
    changes: u64,
}

/// The answer of the tables for the condition with this number.
struct AnsweredCondition {
    number: u64,
    /// The row's version. Zero: the key has no row.
    version: Offset,
}

/// The conditions that wait for this leader's tables.
#[derive(Default)]
pub(super) struct Conditions {
    /// The conditions by number, which is their order of arrival. `unasked` and `answered` can still have the numbers of refused
    /// conditions.
    waiting: BTreeMap<u64, Condition>,
    last_number: u64,
    /// The keys of the waiting conditions, by hash.
    keys: BTreeMap<u64, WantedKey>,
    /// The numbers of the conditions whose question has yet to go to the tables.
    unasked: VecDeque<u64>,
    /// The answers that wait until the log has capacity.
    answered: VecDeque<AnsweredCondition>,
}

pub(super) fn hash_of(row: &RowChange<'_>) -> u64 {
    hash64(hash64(0, row.table.as_bytes()), row.key)
}

fn first_row(frame: &PublishFrame) -> RowChange<'_> {
    checked_events(&frame.events).next().and_then(|event| event.row()).expect("a condition has a row")
}

impl Conditions {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    fn add(&mut self, frame: PublishFrame, if_offset: Offset) {
        let hash = hash_of(&first_row(&frame));
        self.last_number += 1;
        self.keys.entry(hash).or_default().conditions += 1;
        self.waiting.insert(self.last_number, Condition { frame, if_offset, hash, changes: 0 });
        self.unasked.push_back(self.last_number);
    }

    fn remove(&mut self, number: u64) -> PublishFrame {
        let Condition { frame, hash, .. } = self.waiting.remove(&number).expect("the condition waits");
        let key = self.keys.get_mut(&hash).expect("each condition has its key");
        key.conditions -= 1;
        if key.conditions == 0 {
            self.keys.remove(&hash);
        }
        frame
    }

    fn note_taken(&mut self, events: &[u8]) {
        if self.is_empty() {
            return;
        }
        for row in checked_events(events).filter_map(|event| event.row()) {
            self.keys.entry(hash_of(&row)).and_modify(|key| key.changes += 1);
        }
    }

    /// Drops all conditions, and returns their connections.
    pub(super) fn clear(&mut self, cx: &mut Context) -> Vec<ConnectionId> {
        // The numbering continues, so that a late answer of the tables can't match a new condition.
        let Self { waiting, .. } =
            std::mem::replace(self, Self { last_number: self.last_number, ..Self::default() });
        let connections = waiting.values().map(|waiting| waiting.frame.connection).collect();
        waiting.into_values().for_each(|waiting| super::release(waiting.frame, cx));
        connections
    }
}

impl<C: Clock> Publishing<C> {
    /// Appends the entry that begins the tables, if the log lacks it. Call this before a row is added to the batch.
    pub(super) fn begin_tables(&mut self, cx: &mut Context) {
        if self.producers.can_begin_tables() && self.append_request(cx, encode_begin_tables).is_some() {
            tracing::info!("the tables begin at offset {}", self.producers.tail_next_offset());
        }
    }

    /// Records the rows that have just joined the open batch. They can outdate conditions, due timers, and the caches of consumers.
    pub(super) fn note_rows(&mut self, producer: ProducerId, events: &[u8], cx: &Context) {
        self.conditions.note_taken(events);
        self.due.note_taken(events);
        if !self.states.is_empty() {
            let writer = self.producers.name_of(producer).unwrap_or(TIMERS_PRODUCER);
            let last = self.last_taken();
            self.states.note_taken(events, consumer_of(writer), last, cx.now_ns);
        }
    }

    /// Starts or renews the watch in `states.rs`. Returns an offset after which only this consumer has written the table.
    pub fn watch_other_writes(&mut self, table: &str, consumer: &str, cx: &Context) -> Offset {
        let last = self.last_taken();
        self.states.ask(table, consumer, last, cx.now_ns)
    }

    /// The offset of the last event in the log or in the open batch.
    pub(super) fn last_taken(&self) -> Offset {
        self.producers.tail_next_offset().plus(self.batch.events.event_count() as u64).prev()
    }

    /// Takes a frame with one row, which is stored only if its key has the version `if_offset`. Zero: if it has no row.
    pub fn take_condition(&mut self, frame: PublishFrame, if_offset: Offset, cx: &mut Context) {
        if !self.is_new(&frame, cx) {
            self.take_events(frame, 0, cx);
        } else if self.producers.can_begin_tables() {
            // The tables have not begun, so no key has a row.
            self.decide(frame, if_offset == Offset::ZERO, cx);
        } else {
            self.conditions.add(frame, if_offset);
        }
    }

    /// Whether this leader would append the row. Otherwise the condition doesn't matter: the row is a duplicate, or is refused.
    fn is_new(&self, frame: &PublishFrame, cx: &Context) -> bool {
        let admit = self.producers.classify(frame.producer_id, frame.epoch, frame.last_sequence);
        accepts_events(cx) && self.may_use(frame) && admit == Admit::Append
    }

    /// Passes new questions to `ask`: a number, the last event that the answer must include, and the question. That returns false if
    /// the tables can't take one now.
    pub fn ask_conditions(&mut self, mut ask: impl FnMut(u64, Offset, Question) -> bool) {
        let last = self.last_taken();
        let Conditions { waiting, keys, unasked, .. } = &mut self.conditions;
        while let Some(number) = unasked.front() {
            if let Some(condition) = waiting.get_mut(number) {
                let row = first_row(&condition.frame);
                if !ask(*number, last, Question::Version { table: row.table.into(), key: row.key.into() }) {
                    return;
                }
                condition.changes = keys[&condition.hash].changes;
            }
            unasked.pop_front();
        }
    }

    /// Without a version, the tables have given up the question.
    pub fn note_version(&mut self, number: u64, version: Option<Offset>) {
        match version {
            Some(version) => self.conditions.answered.push_back(AnsweredCondition { number, version }),
            None => self.conditions.unasked.push_back(number),
        }
    }

    /// Decides about the conditions that have their answers, or have waited for too long.
    pub fn finish_conditions(&mut self, cx: &mut Context) -> usize {
        let mut work = 0;
        while !self.conditions.answered.is_empty()
            && self.has_capacity(cx)
            && let Some(AnsweredCondition { number, version }) = self.conditions.answered.pop_front()
        {
            work += 1;
            let Some(condition) = self.conditions.waiting.get(&number) else { continue };
            let is_outdated = condition.changes != self.conditions.keys[&condition.hash].changes;
            // After a conflict, later rows don't matter: it was a conflict at some time during the request.
            let holds = version == condition.if_offset;
            if holds && is_outdated && self.is_new(&condition.frame, cx) {
                cx.counters.conditions_asked_again.increment();
                self.conditions.unasked.push_back(number);
            } else {
                let frame = self.conditions.remove(number);
                self.decide(frame, holds, cx);
            }
        }

        while let Some((&number, oldest)) = self.conditions.waiting.first_key_value()
            && cx.now_ns > oldest.frame.received_ns + WAIT_NS_MAX
        {
            work += 1;
            let text = "the leader could not check the condition within 1s; see `tercet status`".to_owned();
            let frame = self.conditions.remove(number);
            Self::refuse_frame(frame, PublishErrorCode::TablesBehind, text, cx);
        }
        work
    }

    /// Publishes the row if its condition holds, and otherwise reports a conflict. `take_events` also handles a row that is no longer new.
    fn decide(&mut self, frame: PublishFrame, holds: bool, cx: &mut Context) {
        if holds || !self.is_new(&frame, cx) {
            return self.take_events(frame, 0, cx);
        }
        cx.counters.conflicts.increment();
        self.use_up_sequence(&frame, frame.last_sequence, cx);
        let run = ack_run(frame.producer_id, frame.last_sequence, Offset::ZERO, AckKind::NotStored);
        self.reply_after_positions(frame.connection, WaitingRequest::Publish(run), cx);
        super::release(frame, cx);
    }
}
