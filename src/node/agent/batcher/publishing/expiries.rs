//! The leader deletes the rows that are due, and adds their delayed events. `batcher/timers.rs` describes the whole way of a timer. Erased
//! rows take the same way (`sweeps.rs`).
//!
//! The tables run on another thread, so their list of due rows can be outdated when it arrives: a client may have renewed a lock. So the
//! leader records which rows change while its question is open, and skips those. This file changes that record, seals the open batch, and
//! appends entries. Like any row, a delete can outdate waiting conditions and the caches of consumers (`note_rows`).
//!
//! `timers.rs` also calls `check_timed_row` before the leader accepts a row with a due time. Rows in a consumer's state can't expire,
//! because only that consumer may write them.

use std::collections::BTreeSet;

use tercet_core::base::ids::{Epoch, LogIndex, Offset, Sequence};
use tercet_core::base::service::ServiceKind;
use tercet_core::entry::{
    ArchiveRules, ClockTimes, DueClock, EntryError, EventView, ProducerRef, RowChange, TIMERS_PRODUCER,
    checked_events, delayed_attributes, set_sequences, target_topic,
};

use super::rows::hash_of;
use super::sweeps::Sweeps;
use super::{Publishing, accepts_events};
use crate::agent::batcher::context::Context;
use crate::agent::rings::commands::PublishFrame;
use crate::agent::service::{DueRows, Sweep};
use crate::tables::Expiry;

/// The question of this leader to its tables. At most one is open.
#[derive(Default)]
pub(super) struct ExpiryQuery {
    /// The number of the latest question. Late answers to earlier numbers are ignored.
    number: u64,
    /// The question was asked, and its answer is neither used nor given up.
    is_open: bool,
    /// The due rows, from their arrival until the log has capacity for their deletes.
    answer: Option<DueRows>,
    /// The last entry at the time when the answer first met an open batch.
    waits_behind: Option<LogIndex>,
    /// The hashes of the rows that the leader has taken since the question. The answer may have older versions of them.
    changed: BTreeSet<u64>,
    sweeps: Sweeps,
}

impl ExpiryQuery {
    /// The leadership has begun or ended.
    pub(super) fn restart(&mut self) {
        self.close();
        self.sweeps = Sweeps::default();
    }

    fn close(&mut self) {
        self.is_open = false;
        self.answer = None;
        self.waits_behind = None;
        self.changed.clear();
    }

    pub(super) fn note_taken(&mut self, events: &[u8]) {
        if self.is_open {
            self.changed
                .extend(checked_events(events).filter_map(|event| event.row()).map(|row| hash_of(&row)));
        }
    }

    fn has_changed(&self, expiry: &Expiry) -> bool {
        !self.changed.is_empty() && self.changed.contains(&hash_of(&expiry.row()))
    }
}

impl Publishing {
    pub const fn awaits_due_rows(&self) -> bool {
        self.due.is_open
    }

    /// As leader: the search for erased rows under these rules, which are the newest. `None`: all such rows are deleted.
    pub fn follow_sweep(&mut self, rules: &ArchiveRules) -> Option<&Sweep> {
        // The open question doesn't know the new erasure, so its answer could fire an erased timer.
        if self.due.sweeps.follow(rules) {
            self.due.close();
        }
        self.due.sweeps.current()
    }

    /// `ask` gets a number, and the last event that the answer must include. It returns false if the tables can't take a question now.
    pub fn ask_due_rows(&mut self, ask: impl FnOnce(u64, Offset) -> bool, cx: &Context) {
        if !self.due.is_open && accepts_events(cx) && self.has_capacity(cx) {
            assert!(self.due.answer.is_none(), "no answer of an earlier question is left to fire");
            self.due.number += 1;
            self.due.is_open = ask(self.due.number, self.last_taken());
        }
    }

    /// Without an answer, the tables have given up the question.
    pub fn note_due_rows(&mut self, number: u64, answer: Option<DueRows>) {
        if number != self.due.number || !self.due.is_open {
            return;
        }
        assert!(self.due.answer.is_none(), "a second answer would fire its timers again");
        self.due.answer = answer;
        if self.due.answer.is_none() {
            self.due.close();
        }
    }

    /// Appends the deletes and delayed events of the answer's rows, and returns 1 if it has used an answer. A skipped row stays in the
    /// tables, so a later question finds it.
    pub fn expire_rows(&mut self, now: ClockTimes, cx: &mut Context) -> usize {
        if self.due.answer.is_none() || !accepts_events(cx) || !self.has_capacity_between_frames(cx) {
            return 0;
        }
        // Sealing the open batch early would cost each node one more flush. So the rows follow that batch.
        let last = cx.log.last().index;
        if self.has_open_batch() && *self.due.waits_behind.get_or_insert(last) == last {
            return 0;
        }
        assert!(self.due.is_open, "changes of rows are recorded until the answer is used");
        let DueRows { mut expiries, swept_to } = self.due.answer.take().expect("it was just checked");
        expiries.retain(|expiry| {
            expiry.time.is_none_or(|time| now.has_reached(time)) && !self.due.has_changed(expiry)
        });
        self.due.close();
        if expiries.is_empty() {
            self.due.sweeps.finish_step(swept_to);
            return 1;
        }
        // The sequences of the timers' producer are not tracked, so its events must not share an entry with those of clients.
        self.seal_batch(cx);
        let tables = self.producers.stored(ServiceKind::Tables).expect("the tables have answered").id;
        expiries.iter().for_each(|expiry| self.fence_owners(tables, &expiry.events, cx));
        for Expiry { time, mut events } in expiries {
            let is_early = time
                .is_some_and(|time| time.clock == DueClock::Log && cx.log.log_time_ns(cx.now_ns) < time.ns);
            assert!(!is_early, "the entry of an expiry has at least the row's time");
            if self.push_expiry(&mut events, cx).is_err() {
                self.seal_batch(cx);
                if !self.has_capacity(cx) {
                    return 1;
                }
                self.push_expiry(&mut events, cx).expect("a delete and its event fit into an entry");
            }
            cx.counters.rows_expired.add(time.is_some().into());
        }
        self.seal_batch(cx);
        self.due.sweeps.finish_step(swept_to);
        1
    }

    /// Adds a delete and its delayed event to one batch.
    fn push_expiry(&mut self, events: &mut [u8], cx: &Context) -> Result<(), EntryError> {
        let id = self.producers.stored(ServiceKind::Tables).expect("the tables have answered").id;
        let producer = ProducerRef { id, epoch: Epoch(1), name: TIMERS_PRODUCER };
        let was_empty = self.batch.events.is_empty();
        // Each event gets its future offset as its sequence number, so the leader needs no counter for timers.
        let count = set_sequences(events, Sequence(self.last_taken().next().0));
        self.batch.events.push_together(cx.now_ns, producer, events, count)?;
        if was_empty {
            self.batch_clock.open(cx.now_ns, cx.now_ns);
        }
        self.note_rows(events);
        Ok(())
    }

    /// The events of the frame that put a row with a due time.
    pub fn list_timed_rows<'a>(&self, frame: &'a PublishFrame) -> Vec<(EventView<'a>, RowChange<'a>)> {
        let producer = self.producers.name_of(frame.producer_id).unwrap_or_default();
        let rows = checked_events(&frame.events).filter_map(|event| Some((event, event.row()?)));
        rows.filter(|(_, row)| row.time_of(producer).is_some()).collect()
    }

    /// Why this row can't have a due time.
    pub fn check_timed_row(&mut self, event: &EventView<'_>, row: &RowChange<'_>) -> Result<(), String> {
        if target_topic(row.table)
            .is_some_and(|topic| RowChange::find(topic, delayed_attributes(event.attributes), &[]).is_some())
        {
            return Err("a row can't be delayed; delay an event whose consumer writes the row".to_owned());
        }
        self.states.update(&self.producers);
        match self.states.owners_of(row.table).next() {
            Some(consumer) => Err(format!(
                "rows of '{}' can't expire, because it is the state of the consumer '{consumer}'; use another table",
                row.table
            )),
            None => Ok(()),
        }
    }
}
