//! The ends of partitions that an account has found last (`partition_ends.rs`).
//!
//! They never become false, also not for a deleted topic: its new start is at or above all of them.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

const TOPICS_MAX: usize = 16_384;

/// What is known of one topic's partitions.
#[derive(Default)]
pub struct PartitionEnds {
    /// From the topic's start up to this offset, no partition has a record at or after its end.
    pub until: u64,
    /// A partition that is missing here has no record.
    pub ends: Vec<u64>,
}

impl PartitionEnds {
    pub fn get(&self, index: i32) -> u64 {
        self.ends.get(index as usize).copied().unwrap_or(0)
    }

    pub fn raise(&mut self, index: i32, end: u64) {
        let index = index as usize;
        self.ends.resize(self.ends.len().max(index + 1), 0);
        self.ends[index] = self.ends[index].max(end);
    }

    pub fn join(&mut self, other: &Self) {
        self.until = self.until.max(other.until);
        (0..).zip(&other.ends).for_each(|(index, end)| self.raise(index, *end));
    }
}

#[derive(Default)]
pub struct KnownEnds(Mutex<HashMap<Box<str>, Arc<PartitionEnds>>>);

impl KnownEnds {
    pub fn get(&self, topic: &str) -> Option<Arc<PartitionEnds>> {
        self.0.lock().get(topic).cloned()
    }

    /// Keeps what another thread has found meanwhile, so that no end falls.
    pub fn set(&self, topic: &str, mut ends: PartitionEnds) -> Arc<PartitionEnds> {
        let mut all = self.0.lock();
        all.get(topic).inspect(|known| ends.join(known));
        if all.len() >= TOPICS_MAX {
            all.clear();
        }
        let ends = Arc::new(ends);
        all.insert(topic.into(), Arc::clone(&ends));
        ends
    }
}
