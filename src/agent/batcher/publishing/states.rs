//! The tables that consumers use as their state, and when another producer has last written them.
//!
//! A consumer caches rows, and asks twice a second whether another producer has made its cache stale (decision 0028).
//!
//! Only the leader keeps this record, in memory. If it has seen no such write, it answers a consumer's first question with its last
//! event. That is safe: at worst, the consumer drops a valid cache.
//!
//! The leader also warns of each other writer, because a writer can miss its own warning. For example, it may lack the permission to
//! read the table. The leader can't know whether a consumer still uses its cache, so it warns for stopped consumers too.

use std::collections::BTreeMap;

use crate::base::clock::NS_PER_S;
use crate::base::ids::{Offset, ProducerId};
use crate::entry::{EntryKind, EntryView, checked_events, consumer_of};
use crate::stream::Producers;

/// The shortest time between two warnings about one consumer.
const WARNING_INTERVAL_NS: u64 = 60 * NS_PER_S;

#[derive(Default)]
struct Watch {
    /// No other producer has written a row after this event. `None`: this leader has seen no question and no such write.
    written: Option<Offset>,
    next_warning_ns: u64,
}

/// The producer of some rows.
#[derive(Clone, Copy)]
pub(super) struct Writer<'a> {
    /// For a partition, the name of its consumer.
    pub name: &'a str,
    /// A publisher can have the name of a shared consumer, so the name alone doesn't identify an owner.
    pub state: Option<&'a str>,
}

/// The consumer that this entry opens or deletes, with its state before the entry.
pub(super) fn find_affected_state(
    entry: &EntryView<'_>,
    producers: &Producers,
) -> Option<(ProducerId, String)> {
    // `Producers::apply` reports an entry that can't be decoded.
    let id = match entry.header().kind {
        EntryKind::OpenProducer => producers.committed_id_of(entry.open_producer().ok()?.name)?,
        EntryKind::DeleteProducer => entry.deleted_producer().ok()?,
        _ => return None,
    };
    Some((id, producers.state_of(id)?.to_owned()))
}

/// The consumers of each table.
#[derive(Default)]
pub(super) struct States {
    by_table: BTreeMap<Box<str>, BTreeMap<Box<str>, Watch>>,
    /// There is exactly one watch for each state of a committed consumer. On a follower, this is false.
    is_current: bool,
}

impl States {
    /// Returns an event after which only this consumer has written the table. `last` is the last event that the leader has taken.
    pub fn ask(&mut self, table: &str, consumer: &str, last: Offset) -> Offset {
        *self.watch(table, consumer).written.get_or_insert(last)
    }

    /// Adds the watch if it is missing.
    fn watch(&mut self, table: &str, consumer: &str) -> &mut Watch {
        self.by_table.entry(table.into()).or_default().entry(consumer.into()).or_default()
    }

    /// Call this when the opening of a producer is committed.
    pub fn note_opened(&mut self, id: ProducerId, producers: &Producers) {
        if self.is_current
            && let Some(table) = producers.state_of(id)
            && let Some(name) = producers.name_of(id)
        {
            // The warning for a harmless write during the consumer's stop must not hide the next one.
            self.watch(table, consumer_of(name)).next_warning_ns = 0;
        }
    }

    /// Call this when a consumer may have lost its state. Other partitions can still have it, so only a search can tell.
    pub const fn invalidate(&mut self) {
        self.is_current = false;
    }

    /// Watches exactly the states of the committed consumers. Known watches keep their last write, and can warn again at once.
    ///
    /// Call this before each row. It searches all consumers, but only after an election or [`invalidate`](Self::invalidate).
    pub fn update(&mut self, producers: &Producers) {
        if self.is_current {
            return;
        }
        let known = std::mem::take(&mut self.by_table);
        for producer in producers.consumers_after("") {
            let Some(table) = producers.state_of(producer.id) else { continue };
            let consumer = consumer_of(producer.name);
            let written = known.get(table).and_then(|watches| watches.get(consumer)?.written);
            self.watch(table, consumer).written = written;
        }
        self.is_current = true;
    }

    /// The first consumer whose state is this table.
    pub fn owner_of(&self, table: &str) -> Option<&str> {
        self.by_table.get(table)?.keys().next().map(AsRef::as_ref)
    }

    pub fn is_empty(&self) -> bool {
        self.by_table.is_empty()
    }

    /// The leader has taken these events of `writer`, up to the offset `last`.
    pub fn note_taken(&mut self, events: &[u8], writer: Writer<'_>, last: Offset, now_ns: u64) {
        // `done` is the last topic whose watches are up to date, so its further events can be skipped.
        let mut done = "";
        for event in checked_events(events) {
            if event.topic == done {
                continue;
            }
            let is_owner = |consumer: &str| writer.state == Some(event.topic) && consumer == writer.name;
            let watches = self.by_table.get_mut(event.topic).into_iter().flatten();
            let mut others = watches.filter(|(consumer, _)| !is_owner(consumer)).peekable();
            if others.peek().is_some() && event.row().is_none() {
                continue;
            }
            done = event.topic;
            for (consumer, watch) in others {
                watch.written = Some(last);
                if now_ns >= watch.next_warning_ns {
                    watch.next_warning_ns = now_ns + WARNING_INTERVAL_NS;
                    tracing::warn!(
                        "'{}' writes the table '{done}', which is the state of the consumer '{consumer}'; write it only while that \
                         consumer is stopped. Further writes in the next minute may get no warning",
                        writer.name
                    );
                }
            }
        }
    }
}
