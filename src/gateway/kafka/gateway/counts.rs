//! The numbers of partitions that an account has read last (`partitions.rs`).
//!
//! Each count is stored with the topic's generation (`deletions.rs`). A topic with another generation can be a new one.

use std::collections::HashMap;

use parking_lot::Mutex;

const TOPICS_MAX: usize = 100_000;

#[derive(Default)]
pub struct KnownCounts(Mutex<HashMap<Box<str>, (u64, i32)>>);

impl KnownCounts {
    pub fn get(&self, topic: &str, generation: u64) -> Option<i32> {
        self.0.lock().get(topic).filter(|(known, _)| *known == generation).map(|(_, partitions)| *partitions)
    }

    /// The last count, although the topic may have been deleted since.
    pub fn get_last(&self, topic: &str) -> Option<i32> {
        self.0.lock().get(topic).map(|(_, partitions)| *partitions)
    }

    /// `None` forgets the topic.
    pub fn set(&self, topic: &str, generation: u64, partitions: Option<i32>) {
        let mut all = self.0.lock();
        if all.len() >= TOPICS_MAX {
            all.clear();
        }
        match partitions {
            Some(partitions) => all.insert(topic.into(), (generation, partitions)),
            None => all.remove(topic),
        };
    }
}
