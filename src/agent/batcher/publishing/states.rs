//! The tables that running consumers use as their state, and when another producer has last written them.
//!
//! A consumer caches rows, and asks twice a second whether another producer has made its cache stale (decision 0028).
//!
//! Only the leader keeps this record, in memory. It knows no writes from before a consumer's first question, so it then answers with its
//! last event. That is safe: at worst, the consumer drops a valid cache.
//!
//! The leader also warns of each other writer. A writer can miss its own warning, for example without the permission to read the table.
//! A consumer can still use its cache right after an election, so a new leader watches all states before their consumers ask.

use std::collections::BTreeMap;

use crate::base::clock::NS_PER_S;
use crate::base::ids::Offset;
use crate::entry::checked_events;

/// A consumer that has not asked for this long can be dropped. It then forgets its rows at its next question.
const IDLE_NS: u64 = 60 * NS_PER_S;
/// The shortest time between two warnings about one consumer.
const WARNING_INTERVAL_NS: u64 = 60 * NS_PER_S;

struct Watch {
    consumer: Box<str>,
    /// No other producer has written a row after this event. `None`: this leader has seen no question and no such write.
    written: Option<Offset>,
    asked_ns: u64,
    next_warning_ns: u64,
}

/// The consumers of each table that may be running.
#[derive(Default)]
pub(super) struct States {
    by_table: BTreeMap<Box<str>, Vec<Watch>>,
    /// [`inherit`](Self::inherit) was called in this term.
    has_inherited: bool,
}

impl States {
    /// Returns an event after which only this consumer has written the table. `last` is the last event that the leader has taken.
    pub fn ask(&mut self, table: &str, consumer: &str, last: Offset, now_ns: u64) -> Offset {
        let mut known = self.by_table.get_mut(table).into_iter().flatten();
        if let Some(watch) = known.find(|watch| &*watch.consumer == consumer) {
            watch.asked_ns = now_ns;
            return *watch.written.get_or_insert(last);
        }
        self.by_table.retain(|_, watches| {
            watches.retain(|watch| now_ns < watch.asked_ns + IDLE_NS);
            !watches.is_empty()
        });
        let watch =
            Watch { consumer: consumer.into(), written: Some(last), asked_ns: now_ns, next_warning_ns: 0 };
        self.by_table.entry(table.into()).or_default().push(watch);
        last
    }

    pub const fn has_inherited(&self) -> bool {
        self.has_inherited
    }

    /// Treats these tables and consumers as if each had asked the former leader just before the election.
    pub fn inherit<'a>(&mut self, owners: impl Iterator<Item = (&'a str, &'a str)>, elected_ns: u64) {
        self.has_inherited = true;
        for (table, consumer) in owners {
            let watches = self.by_table.entry(table.into()).or_default();
            if watches.iter().all(|watch| &*watch.consumer != consumer) {
                let consumer = consumer.into();
                watches.push(Watch { consumer, written: None, asked_ns: elected_ns, next_warning_ns: 0 });
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.by_table.is_empty()
    }

    /// The leader has taken these events of `writer`, up to the offset `last`.
    pub fn note_taken(&mut self, events: &[u8], writer: &str, last: Offset, now_ns: u64) {
        // `done` is the last topic whose watches are up to date, so its further events can be skipped.
        let mut done = "";
        for event in checked_events(events) {
            if event.topic == done {
                continue;
            }
            let watches = self.by_table.get_mut(event.topic).into_iter().flatten();
            let mut others = watches.filter(|watch| &*watch.consumer != writer).peekable();
            if others.peek().is_some() && event.row().is_none() {
                continue;
            }
            done = event.topic;
            for watch in others {
                watch.written = Some(last);
                if now_ns >= watch.next_warning_ns && now_ns < watch.asked_ns + IDLE_NS {
                    watch.next_warning_ns = now_ns + WARNING_INTERVAL_NS;
                    tracing::warn!(
                        "'{writer}' writes the table '{done}', which is the state of the consumer '{}'; stop the consumer first",
                        watch.consumer
                    );
                }
            }
        }
    }
}
