//! Rows of tables: the entry that begins the tables, and the conditions that wait for them (decision 0028).
//!
//! A condition (compare-and-set) needs the row's current version. Only the tables know it, but they run on another thread, and lag behind
//! the log. So the frame waits here, and the tables answer when they have applied all events that the leader had taken at the question.
//!
//! Other events continue meanwhile, so the leader counts the changes of each key for which a request waits. If all versions match but a
//! key has changed, the leader retries. Otherwise `transactions.rs` stores the request's events, or reports a conflict.
//!
//! The tables apply only the rows after the entry `begin_tables`, so this file appends that entry before the first row. It also notes each
//! new row for the due timers.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use tercet_core::base::checksum::hash64;
use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::Offset;
use tercet_core::entry::{RowChange, checked_events, encode_begin_tables};
use tercet_core::protocol::client::{Condition, PublishErrorCode};

use super::Publishing;
use crate::agent::batcher::context::Context;
use crate::agent::rings::commands::{ConnectionId, PublishFrame};
use crate::agent::service::Question;

/// A condition that waits longer is refused for now. Otherwise such requests could take the memory of all publishers.
const WAIT_NS_MAX: u64 = NS_PER_S;

/// A transaction or a compare-and-set.
struct Request {
    frame: PublishFrame,
    conditions: Arc<[Condition]>,
    /// The hash of each condition's table and key. A collision is harmless: it only makes the leader repeat its question.
    hashes: Vec<u64>,
    /// The result of `count_changes` at the time of its question.
    changes: u64,
}

impl Request {
    /// The counts only grow, so their sum changes with each of them.
    fn count_changes(&self, keys: &BTreeMap<u64, WantedKey>) -> u64 {
        self.hashes.iter().map(|hash| keys[hash].changes).sum()
    }
}

#[derive(Default)]
struct WantedKey {
    /// The number of conditions that wait for this key.
    conditions: usize,
    /// The number of rows with this key that the leader has taken while conditions waited for it.
    changes: u64,
}

/// The answer of the tables for the request with this number.
struct Verdict {
    number: u64,
    /// All rows have their required versions.
    holds: bool,
}

/// The conditions that wait for this leader's tables.
#[derive(Default)]
pub(super) struct Conditions {
    /// The requests by number, which is their order of arrival. `unasked` and `answered` can still have the numbers of refused
    /// requests.
    waiting: BTreeMap<u64, Request>,
    last_number: u64,
    /// The keys of the waiting conditions, by hash.
    keys: BTreeMap<u64, WantedKey>,
    /// The numbers of the requests whose question has yet to go to the tables.
    unasked: VecDeque<u64>,
    /// The answers that wait until the log has capacity.
    answered: VecDeque<Verdict>,
}

pub(super) fn hash_of(row: &RowChange<'_>) -> u64 {
    hash64(hash64(0, row.table.as_bytes()), row.key)
}

impl Conditions {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn add(&mut self, frame: PublishFrame, conditions: Arc<[Condition]>) {
        let rows = conditions.iter().map(|condition| RowChange::new(&condition.table, &condition.key, None));
        let hashes: Vec<_> = rows.map(|row| hash_of(&row)).collect();
        for hash in &hashes {
            self.keys.entry(*hash).or_default().conditions += 1;
        }
        self.last_number += 1;
        self.waiting.insert(self.last_number, Request { frame, conditions, hashes, changes: 0 });
        self.unasked.push_back(self.last_number);
    }

    fn remove(&mut self, number: u64) -> PublishFrame {
        let Request { frame, hashes, .. } = self.waiting.remove(&number).expect("the request waits");
        for hash in hashes {
            let key = self.keys.get_mut(&hash).expect("each condition has its key");
            key.conditions -= 1;
            if key.conditions == 0 {
                self.keys.remove(&hash);
            }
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

impl Publishing {
    /// Appends the entry that begins the tables, if the log lacks it. Call this before a row is added to the batch.
    pub(super) fn begin_tables(&mut self, cx: &mut Context) {
        if self.producers.can_begin_tables() && self.append_request(cx, encode_begin_tables).is_some() {
            tracing::info!("the tables begin at offset {}", self.producers.tail_next_offset());
        }
    }

    /// Records the rows that have just joined the open batch. They can outdate conditions and due timers.
    pub(super) fn note_rows(&mut self, events: &[u8]) {
        self.conditions.note_taken(events);
        self.due.note_taken(events);
    }

    /// The offset of the last event in the log or in the open batch.
    pub(super) fn last_taken(&self) -> Offset {
        self.producers.tail_next_offset().plus(self.batch.events.event_count() as u64).prev()
    }

    /// Passes new questions to `ask`: a number, the last event that the answer must include, and the question. That returns false if
    /// the tables can't take one now.
    pub fn ask_conditions(&mut self, mut ask: impl FnMut(u64, Offset, Question) -> bool) {
        let last = self.last_taken();
        let Conditions { waiting, keys, unasked, .. } = &mut self.conditions;
        while let Some(number) = unasked.front() {
            if let Some(request) = waiting.get_mut(number) {
                if !ask(*number, last, Question::Conditions(Arc::clone(&request.conditions))) {
                    return;
                }
                request.changes = request.count_changes(keys);
            }
            unasked.pop_front();
        }
    }

    /// Without a verdict, the tables have given up the question.
    pub fn note_verdict(&mut self, number: u64, verdict: Option<bool>) {
        match verdict {
            Some(holds) => self.conditions.answered.push_back(Verdict { number, holds }),
            None => self.conditions.unasked.push_back(number),
        }
    }

    /// Decides about the conditions that have their answers, or have waited for too long.
    pub fn finish_conditions(&mut self, cx: &mut Context) -> usize {
        let mut work = 0;
        while !self.conditions.answered.is_empty()
            && self.has_capacity_between_frames(cx)
            && let Some(Verdict { number, holds }) = self.conditions.answered.pop_front()
        {
            work += 1;
            let Some(request) = self.conditions.waiting.get(&number) else { continue };
            let is_outdated = request.changes != request.count_changes(&self.conditions.keys);
            // After a conflict, later rows don't matter: it was a conflict at some time during the request.
            if holds && is_outdated && self.depends_on_conditions(&request.frame, cx) {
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
}
