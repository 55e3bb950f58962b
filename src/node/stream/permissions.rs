//! What a client may do, by the topics of events and the names of producers.
//!
//! This file only answers questions about permissions. The agents ask through `agent/connections/access.rs`, and refuse the requests.

use std::collections::BTreeMap;

use tercet_core::entry::{DELETED_TOPICS_TABLE, RETRY_SUFFIX, TopicFilter, consumer_of, strip_later};

/// What the clients file says about one client.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClientPermissions {
    /// The client may do everything.
    pub is_admin: bool,
    /// The topics to which it may publish.
    pub publish: Vec<TopicFilter>,
    /// The topics that it may read.
    pub read: Vec<TopicFilter>,
    /// The producers that it may use, besides those that have its own name.
    pub producers: Vec<String>,
    /// The fingerprints of its certificates. `None`: any certificate with its name.
    pub certificates: Option<Vec<String>>,
}

/// The clients that may connect, by the names in their certificates.
pub type Clients = BTreeMap<String, ClientPermissions>;

impl ClientPermissions {
    /// The table with the timers of a topic has the permissions of that topic.
    pub fn may_publish(&self, topic: &str) -> bool {
        let table = strip_later(topic);
        // Only an administrator may cause an erasure.
        self.publish.iter().any(|allowed| allowed.matches(table))
            && (self.is_admin || table != DELETED_TOPICS_TABLE)
    }

    /// Whether one of the patterns covers the whole filter.
    pub fn may_read(&self, filter: &TopicFilter) -> bool {
        self.read.iter().any(|allowed| allowed.covers(&filter.without_later()))
    }

    /// Whether the client `name` may use this producer: its own name, names that start with it and `/`, and listed ones. A
    /// client's name contains no `/`, so those of two clients never overlap. A consumer's name covers its partitions.
    pub fn may_use(&self, name: &str, producer: &str) -> bool {
        let whole = consumer_of(producer);
        let is_own = whole.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        // Release 0.5 has recorded retries in names such as `billing/retry/…`. `consumer retry` reads and deletes those.
        let retrying =
            producer.rsplit_once('/').map(|(start, _)| start).filter(|start| start.ends_with(RETRY_SUFFIX));
        let is_listed = |name: &str| self.producers.iter().any(|allowed| allowed == name);
        is_own || is_listed(producer) || is_listed(whole) || retrying.is_some_and(is_listed)
    }
}

#[cfg(test)]
mod tests {
    use super::{ClientPermissions, TopicFilter};

    #[test]
    fn only_administrators_mark_topics_as_deleted() {
        for is_admin in [false, true] {
            let publish = vec![TopicFilter::parse("kafka/*").unwrap()];
            let client = ClientPermissions { publish, is_admin, ..ClientPermissions::default() };
            assert_eq!(
                ["kafka/topics", "kafka/deleted-topics"].map(|it| client.may_publish(it)),
                [true, is_admin]
            );
        }
    }
}
