//! How many partitions a topic has, and which one has an event.
//!
//! A topic with partitions stays one topic in the log. The record of a partition above 0 has an attribute with its number, and all other
//! events are in partition 0. So rules, erasures and Tercet's own readers know nothing of partitions, and nodes only filter by that attribute.
//!
//! The count is in the topic's row (`created.rs`). Reading it for each request would be slow. But a count only rises while its topic exists,
//! so a remembered one is a lower bound, and the row is needed only for a higher partition. This file writes nothing to the cluster.

use tercet_client::{Error, StoredEvent, Subscriber};

use super::account::{Account, Needs};
use super::created::Created;
use crate::kafka::wire::{Partition, filter_partitions, find_partition};

impl Account {
    /// `None`: no client has created the topic.
    pub fn read_created(&self, topic: &str) -> Result<Option<Created>, Error> {
        let generation = self.find_generation(topic);
        let created = self.with_rights(topic, Needs::ReadOrPublish, |acting| acting.created.read(topic))?;
        self.counts.set(topic, generation, created.as_ref().map(|created| created.partitions));
        Ok(created)
    }

    /// A login that may read nothing follows the deletions only through the gateway's account.
    fn find_generation(&self, topic: &str) -> u64 {
        self.gateway_and_own()
            .map(|acting| acting.ends.watermarks().deletions.generation(topic))
            .max()
            .unwrap_or(0)
    }

    /// Remembers a count that a client gets.
    pub fn note_partitions(&self, topic: &str, partitions: i32) {
        self.counts.set(topic, self.find_generation(topic), Some(partitions));
    }

    /// The topic has at least this many partitions. `None`: it is not known to exist.
    pub fn recall_partitions(&self, topic: &str) -> Option<i32> {
        self.counts.get(topic, self.find_generation(topic))
    }

    /// Reads these partitions from an offset on. Events of other partitions can arrive too, so a [`Router`] must check each one.
    ///
    /// It skips the archived events that an operator has declared lost. Kafka has no error for such a gap, and a client would start again at
    /// the topic's first offset.
    pub fn subscribe_to_partitions(
        &self,
        topic: &str,
        indexes: &[i32],
        offset: u64,
    ) -> Result<Subscriber, Error> {
        let count = self.recall_partitions(topic).unwrap_or(1);
        let filter = if indexes.len() >= count as usize {
            // Whole entries cost the node less.
            None
        } else if indexes.contains(&0) {
            // Partition 0 also has the events that name a partition which the topic lacked at their time.
            let created = self.read_created(topic)?.unwrap_or_default();
            let is_other = |index: &i32| !indexes.contains(index) && created.find_begin(*index) <= offset;
            Some(filter_partitions((1..created.partitions).filter(is_other), true))
        } else {
            Some(filter_partitions(indexes.iter().copied(), false))
        };
        self.cluster.subscribe_to_selected(offset, topic, filter)
    }

    pub fn has_partition<T>(
        &self,
        &Partition { topic, index, .. }: &Partition<&str, T>,
    ) -> Result<bool, Error> {
        let is_known = index == 0 || self.recall_partitions(topic).is_some_and(|count| index < count);
        Ok(is_known || self.read_created(topic)?.is_some_and(|created| index < created.partitions))
    }
}

/// Finds the partitions of one topic's events.
#[derive(Default)]
pub struct Router {
    created: Created,
    /// `created` has each raise before this offset.
    current_before: u64,
}

impl Router {
    /// An event can be a copy from another topic. If it names a partition that its topic lacked at that time, it is in partition 0.
    #[inline]
    pub fn route(&mut self, account: &Account, event: &StoredEvent<'_>) -> Result<i32, Error> {
        let named = find_partition(event.attributes());
        if named >= self.created.partitions && event.offset >= self.current_before {
            let log_end = account.ends.watermarks().log_end.max(event.offset + 1);
            self.created = account.read_created(event.topic)?.unwrap_or_default();
            self.current_before = log_end;
        }
        let exists = named < self.created.partitions && event.offset >= self.created.find_begin(named);
        Ok(if exists { named } else { 0 })
    }
}
