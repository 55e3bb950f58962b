//! Protects the tables that consumers use as their state (decision 0028).
//!
//! A consumer caches its rows, and would overwrite the change of another writer. So the leader refuses such a row before it joins the
//! batch. Three kinds of rows must be stored anyway: an operator's correction, the output of a service, and an expiry. Before these, the
//! leader *fences* the consumer: it opens each partition again. The program's writes from the old cache are then refused.
//!
//! The fence precedes the row in the log, so no failover keeps the row alone. All answers include the uncommitted entries.

use std::collections::BTreeMap;

use tercet_core::base::ids::{Offset, ProducerId};
use tercet_core::base::limits::BATCH_EVENTS_MAX;
use tercet_core::entry::{
    Binding, CORRECTION_ATTRIBUTE, EntryKind, EntryView, EventView, OpenProducer, checked_events,
    consumer_of, encode_open_producer, raw_events,
};

use super::Publishing;
use crate::agent::batcher::context::Context;
use crate::stream::Producers;

#[derive(Default)]
struct Owner {
    /// No program has opened the consumer since this leader has fenced it.
    is_fenced: bool,
}

/// The consumers of each table. Only data of release 0.5 can have several for one table.
#[derive(Default)]
pub(super) struct States {
    by_table: BTreeMap<Box<str>, BTreeMap<Box<str>, Owner>>,
    /// False: `by_table` must be computed again.
    is_current: bool,
}

impl States {
    /// Call this before the producers' table learns of an appended entry.
    pub fn note_appended(&mut self, entry: &EntryView<'_>, producers: &Producers) {
        if !self.is_current {
            return;
        }
        // `Producers::note_appended` reports an entry that can't be decoded.
        match entry.header().kind {
            EntryKind::OpenProducer => {
                entry.open_producer().into_iter().for_each(|open| self.note_opening(open, producers))
            }
            EntryKind::DeleteProducer => {
                self.is_current = entry.deleted_producer().is_ok_and(|id| producers.state_of(id).is_none());
            }
            _ => {}
        }
    }

    fn note_opening(&mut self, open: OpenProducer<'_>, producers: &Producers) {
        // A publisher has no state, and a reset keeps the state.
        if open.consumer != Some(Offset::ZERO) {
            return;
        }
        let table = open.binding.table;
        let old_table = producers.find(open.name).and_then(|known| producers.state_of(known.id));
        // Other partitions can still have the old table, so only a search can tell.
        self.is_current = old_table.is_none_or(|old_table| old_table == table);
        if !table.is_empty() {
            self.add(table, open.name);
        }
    }

    fn add(&mut self, table: &str, name: &str) {
        self.by_table.entry(table.into()).or_default().insert(consumer_of(name).into(), Owner::default());
    }

    /// Call this before each question. It searches all consumers, but only after an election, or when one has lost its state.
    pub fn update(&mut self, producers: &Producers) {
        if !self.is_current {
            self.by_table.clear();
            for known in producers.all_consumers() {
                producers.state_of(known.id).into_iter().for_each(|table| self.add(table, known.name));
            }
            self.is_current = true;
        }
    }

    /// The consumers whose state is this table.
    pub fn owners_of(&self, table: &str) -> impl Iterator<Item = &str> {
        assert!(self.is_current, "the owners are up to date");
        self.by_table.get(table).into_iter().flat_map(BTreeMap::keys).map(AsRef::as_ref)
    }
}

impl Publishing {
    /// The rows among these events that change the state of another consumer than `writer`.
    fn find_foreign_rows<'a>(&self, writer: ProducerId, events: &'a [u8]) -> Vec<EventView<'a>> {
        if self.states.by_table.is_empty() {
            return Vec::new();
        }
        let own = self.producers.binding_of(writer).table;
        let is_foreign =
            |event: &EventView<'_>| event.topic != own && self.states.by_table.contains_key(event.topic);
        checked_events(events).filter(|event| is_foreign(event) && event.row().is_some()).collect()
    }

    /// Why the leader refuses these events of a client.
    pub(super) fn obstacle_to_state(&mut self, writer: ProducerId, events: &[u8]) -> Option<String> {
        self.states.update(&self.producers);
        let rows = self.find_foreign_rows(writer, events);
        let table = rows.iter().find(|row| row.attributes.get(CORRECTION_ATTRIBUTE).is_none())?.topic;
        let owner = self.states.owners_of(table).next()?;
        Some(format!(
            "the table '{table}' is the state of the consumer '{owner}', so only that consumer can write it; send it an event, or \
             correct the rows with `tercet table` and --force"
        ))
    }

    /// Call this before the events join the batch. It can seal the batch.
    pub(super) fn fence_owners(&mut self, writer: ProducerId, events: &[u8], cx: &mut Context) {
        self.states.update(&self.producers);
        for row in self.find_foreign_rows(writer, events) {
            let owners = self.states.by_table[row.topic].iter().filter(|(_, owner)| !owner.is_fenced);
            for consumer in Vec::from_iter(owners.map(|(name, _)| name.clone())) {
                self.fence(&consumer, cx);
                let owner =
                    self.states.by_table.get_mut(row.topic).and_then(|owners| owners.get_mut(&consumer));
                owner.expect("a fence keeps the state").is_fenced = true;
                let writer = self.producers.name_of(writer).unwrap_or("an expiry");
                tracing::info!(
                    "'{writer}' changes the table '{}', so consumer '{consumer}' must open it again",
                    row.topic
                );
            }
        }
    }

    fn fence(&mut self, consumer: &str, cx: &mut Context) {
        for (name, id) in self.list_partitions(consumer) {
            let binding: Binding<Box<str>> = self.producers.binding_of(id).to_owned();
            let open =
                OpenProducer { consumer: Some(Offset::ZERO), binding: binding.borrowed(), ..name[..].into() };
            self.programs.remove(id);
            self.append_request(cx, |context| {
                encode_open_producer(context, open).expect("the name is valid")
            });
        }
    }

    /// The first of these events that can join a batch together, and that need no check because their topics are no states.
    pub(super) fn without_states<'a>(&self, events: &'a [u8]) -> &'a [u8] {
        assert!(self.states.is_current, "the owners are up to date");
        if self.states.by_table.is_empty() {
            return events;
        }
        let plain = raw_events(events).take(BATCH_EVENTS_MAX);
        let plain =
            plain.take_while(|(event, bytes)| !self.states.by_table.contains_key(event.topic_text(bytes)));
        &events[..plain.map(|(event, _)| event.event_bytes()).sum()]
    }
}
