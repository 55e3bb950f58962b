//! How many partitions a topic has, and which one has an event.
//!
//! A topic with partitions stays one topic in the log. The record of a partition above 0 has an attribute with its number, and all other
//! events are in partition 0. So nodes, rules, erasures and Tercet's own readers know nothing of partitions.
//!
//! The count is in the topic's row (`created.rs`). Reading it for each request would be slow. But a count only rises while its topic exists,
//! so a remembered one is a lower bound, and the row is needed only for a higher partition. This file writes nothing to the cluster.

use std::collections::HashMap;

use parking_lot::Mutex;

use super::account::{Account, Needs};
use super::created::Created;
use crate::client::{Error, StoredEvent};
use crate::kafka::wire::{Partition, find_partition};

const TOPICS_MAX: usize = 100_000;

/// The counts that an account has read last.
#[derive(Default)]
pub struct KnownCounts(Mutex<HashMap<Box<str>, KnownCount>>);

#[derive(Clone, Copy)]
struct KnownCount {
    partitions: i32,
    /// The topic's start after its last deletion. A topic with another start is a new one.
    start: u64,
}

impl Account {
    /// `None`: no client has created the topic.
    pub fn read_created(&self, topic: &str) -> Result<Option<Created>, Error> {
        let start = self.find_start(topic);
        let created = self.with_rights(topic, Needs::ReadOrPublish, |acting| acting.created.read(topic))?;
        match &created {
            Some(created) => self.counts.insert(topic, KnownCount { partitions: created.partitions, start }),
            None => drop(self.counts.0.lock().remove(topic)),
        }
        Ok(created)
    }

    /// A login that may read nothing follows the deletions only through the gateway's account.
    fn find_start(&self, topic: &str) -> u64 {
        self.gateway_and_own()
            .map(|acting| acting.ends.watermarks().deletions.start(topic))
            .max()
            .unwrap_or(0)
    }

    /// Remembers a count that a client gets.
    pub fn note_partitions(&self, topic: &str, partitions: i32) {
        let start = self.find_start(topic);
        self.counts.insert(topic, KnownCount { partitions, start });
    }

    /// The topic has at least this many partitions. `None`: it is not known to exist.
    pub fn recall_partitions(&self, topic: &str) -> Option<i32> {
        let start = self.find_start(topic);
        self.counts.0.lock().get(topic).filter(|known| known.start == start).map(|known| known.partitions)
    }

    pub fn has_partition<T>(
        &self,
        &Partition { topic, index, .. }: &Partition<&str, T>,
    ) -> Result<bool, Error> {
        let is_known = index == 0 || self.recall_partitions(topic).is_some_and(|count| index < count);
        Ok(is_known || self.read_created(topic)?.is_some_and(|created| index < created.partitions))
    }
}

impl KnownCounts {
    fn insert(&self, topic: &str, count: KnownCount) {
        let mut all = self.0.lock();
        if all.len() >= TOPICS_MAX {
            all.clear();
        }
        all.insert(topic.into(), count);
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
