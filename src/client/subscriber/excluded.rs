//! Leaves out the events that a consumer must not get: its own outputs, and the retries that are not for it.
//!
//! Otherwise a consumer whose filter matches its outputs would process them for ever. The events of an earlier
//! producer with the consumer's name get a warning.

use tercet_core::base::ids::{LogIndex, Offset, ProducerId};
use tercet_core::entry::{EventView, Replay, Retry, consumer_of, next_checked, partition_of};

use super::filter::Filter;
use crate::error::warn::warn;

/// The place of an event in the log, and the producers of its entry.
#[derive(Clone, Copy)]
pub(super) struct Origin<'a> {
    pub index: LogIndex,
    pub offset: Offset,
    pub producers: &'a [Box<str>],
}

impl<'a> Origin<'a> {
    pub fn producer(self, event: &EventView<'_>) -> &'a str {
        // A run has only one producer, and the slots of its events have no meaning.
        let producer = self.producers.get(usize::from(event.producer_slot)).or(self.producers.first());
        producer.map_or("", |name| name)
    }

    const fn is_older_than(self, consumer: ProducerId) -> bool {
        // The id is the index of the entry that has created the consumer.
        self.index.0 <= consumer.0
    }

    /// Whether a consumer seems to have written this event, rather than a publisher. `rest` are the events after it.
    fn looks_like_output(self, event: &EventView<'_>, rest: &[u8]) -> bool {
        // The last output of an entry has a position.
        let rest = std::iter::successors(next_checked(rest), |(_, rest)| next_checked(rest));
        let mut later =
            rest.map(|(later, _)| later).filter(|later| self.producer(later) == self.producer(event));
        event.consumer_position().is_some() || later.any(|later| later.consumer_position().is_some())
    }
}

/// A consumer that must not get its own outputs.
pub(super) struct Excluded {
    pub name: String,
    pub is_shared: bool,
    /// For a shared consumer, the id of one of its partitions.
    pub id: ProducerId,
    /// One for each partition.
    pub replays: Vec<Replay>,
    /// The reader has warned of an earlier producer with this name.
    pub has_warned: bool,
}

/// Whether the first event of `bytes` is a retry that this reader must not get. A subscriber is no `consumer`, and gets none.
#[cold]
pub(super) fn is_withheld(bytes: &[u8], origin: Origin<'_>, consumer: Option<&Excluded>) -> bool {
    let (event, _) = next_checked(bytes).expect("the bytes begin with a checked event");
    let find = if consumer.is_some() { Retry::find_for_consumer } else { Retry::find };
    let Some(retry) = find(origin.producer(&event), event.attributes) else { return false };
    // An older retry was for an earlier consumer with this name.
    let Some(own) = consumer.filter(|own| own.name == retry.consumer && !origin.is_older_than(own.id)) else {
        return true;
    };
    let partition = if own.is_shared { partition_of(origin.offset, event.attributes) } else { 0 };
    own.replays[partition].replaces(origin.offset, retry.original)
}

impl Excluded {
    /// Whether the consumer must not get the first event of `bytes`, which are the rest of the current entry.
    pub fn covers(&mut self, bytes: &[u8], origin: Origin<'_>, filter: &Filter) -> bool {
        let (event, rest) = next_checked(bytes).expect("the bytes begin with a checked event");
        let producer = origin.producer(&event);
        if consumer_of(producer) != self.name {
            return false;
        }
        let is_partition = producer != self.name;
        let is_own_kind = is_partition == self.is_shared;
        if origin.is_older_than(self.id) {
            self.warn_of_older_producer(event.topic, origin, filter);
            return is_own_kind && (is_partition || origin.looks_like_output(&event, rest));
        }
        is_own_kind
    }

    /// The reader can only guess whether such an event is an output. A publisher can copy the attributes of outputs, and the archive can
    /// lack the output that has them. So it warns whether it skips the event or not.
    fn warn_of_older_producer(&mut self, topic: &str, origin: Origin<'_>, filter: &Filter) {
        if self.has_warned || !filter.matches(topic) {
            return;
        }
        self.has_warned = true;
        warn(format_args!(
            "warning: an earlier consumer or publisher with the name '{}' has written events that this consumer reads, from offset {} \
             on. The consumer skips those that look like its own outputs, and gets the others. To get all of them, use another name; \
             to get none, leave their topics out of the filter",
            self.name, origin.offset
        ));
    }
}
