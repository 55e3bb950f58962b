//! A cache in memory of the topics that the nodes have allowed an account to read, or to publish. It saves a test of the permission
//! for each request. The gateway clears the cache when permissions may have changed. That is always safe: the nodes still check each
//! access.

use std::collections::HashSet;

use parking_lot::Mutex;
use tercet_client::Cluster;

const ALLOWED_MAX: usize = 100_000;

/// `None`: the client has no certificate, so it may do everything.
pub struct AllowedTopics(Option<Mutex<HashSet<Box<str>>>>);

impl AllowedTopics {
    pub fn new(cluster: &Cluster) -> Self {
        Self(cluster.certificate_name.is_some().then(Mutex::default))
    }

    pub fn contains(&self, topic: &str) -> bool {
        self.0.as_ref().is_none_or(|topics| topics.lock().contains(topic))
    }

    pub fn add(&self, topic: &str) {
        let Some(mut topics) = self.0.as_ref().map(Mutex::lock) else { return };
        if topics.len() >= ALLOWED_MAX {
            topics.clear();
        }
        topics.insert(topic.into());
    }

    pub fn forget(&self) {
        self.0.iter().for_each(|topics| topics.lock().clear());
    }
}
