//! The topics that clients have created. They are rows of a table, so all gateways agree, and they outlast their events.
//!
//! Requests don't fail if the table does. They are then answered from the events of the log alone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;

use super::log::warn;
use crate::client::{Cluster, Error, Table};
use crate::kafka::wire::is_valid_topic;

/// Kafka allows no such topic, so its clients don't see this one.
const TABLE: &str = "kafka/topics";
/// The longest time that a request waits for the table.
const TIMEOUT: Duration = Duration::from_secs(2);
/// After a failure, requests don't wait for the table again within this time.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const UNSTORED_MAX: usize = 10_000;

/// The value of a row is these as an object of JSON.
pub type TopicSettings = BTreeMap<String, String>;

pub struct CreatedTopics {
    cluster: Cluster,
    /// A full table can still be read, so these fail apart.
    reader: Mutex<Access>,
    writer: Mutex<Access>,
    /// Those that this gateway has seen in the table.
    known: Mutex<BTreeSet<String>>,
    /// Those that the table has not taken. Their clients were told that they exist, so they do at least here.
    unstored: Mutex<BTreeMap<String, TopicSettings>>,
}

#[derive(Default)]
struct Access {
    table: Option<Table>,
    retry_at: Duration,
}

impl CreatedTopics {
    pub fn new(cluster: &Cluster) -> Self {
        let (reader, writer, known, unstored) = Default::default();
        Self { cluster: cluster.clone().with_timeout(TIMEOUT), reader, writer, known, unstored }
    }

    pub fn list(&self) -> BTreeSet<String> {
        if let Some(rows) = self.with_table(&self.reader, |table| table.list("")) {
            let names = rows.into_iter().filter_map(|row| String::from_utf8(row.key).ok());
            *self.known.lock() = names.filter(|name| is_valid_topic(name)).collect();
        }
        let known = self.known.lock().clone();
        known.into_iter().chain(self.unstored.lock().keys().cloned()).collect()
    }

    /// `None`: the table has failed. `Some(None)`: nobody has created this topic.
    #[expect(clippy::option_option, reason = "a failure is logged, and has no details")]
    pub fn find(&self, topic: &str) -> Option<Option<TopicSettings>> {
        let unstored = self.unstored.lock().get(topic).cloned();
        unstored.map(Some).or_else(|| self.read(topic))
    }

    #[expect(clippy::option_option, reason = "as for `find`")]
    fn read(&self, topic: &str) -> Option<Option<TopicSettings>> {
        let row = self.with_table(&self.reader, |table| table.get(topic))?;
        Some(row.map(|row| serde_json::from_slice(&row.value).unwrap_or_default()))
    }

    /// Returns whether the topic is new.
    pub fn create(&self, topic: &str, settings: TopicSettings) -> bool {
        let stored = self.store(topic, &settings);
        let mut unstored = self.unstored.lock();
        if stored.is_none() && unstored.len() < UNSTORED_MAX {
            unstored.insert(topic.to_owned(), settings);
        }
        stored != Some(false)
    }

    /// Stores those that the table has not taken before.
    pub fn store_again(&self) {
        let all = self.unstored.lock().clone();
        for (topic, _) in all.iter().take_while(|(topic, settings)| self.store(topic, settings).is_some()) {
            self.unstored.lock().remove(topic);
        }
    }

    /// Returns whether the topic is new. `None`: the table has failed.
    fn store(&self, topic: &str, settings: &TopicSettings) -> Option<bool> {
        // A conflict would need an entry of the log.
        let exists = self.read(topic)?.is_some();
        let value = serde_json::to_vec(settings).expect("these are texts");
        let put = |table: &mut Table| match table.put_if(topic, value, None) {
            Err(Error::Conflict { .. }) => Ok(false),
            stored => stored.map(|_| true),
        };
        let is_new = !exists && self.with_table(&self.writer, put)?;
        self.known.lock().insert(topic.to_owned());
        Some(is_new)
    }

    /// Creates those that don't exist. If they are very many, later requests create the rest.
    pub fn create_missing(&self, topics: &[&str]) {
        let deadline = self.cluster.now() + TIMEOUT;
        for topic in
            topics.iter().filter(|topic| is_valid_topic(topic) && !self.known.lock().contains(**topic))
        {
            if self.store(topic, &TopicSettings::new()).is_none() || self.cluster.now() >= deadline {
                return;
            }
        }
    }

    fn with_table<T>(
        &self,
        access: &Mutex<Access>,
        work: impl FnOnce(&mut Table) -> Result<T, Error>,
    ) -> Option<T> {
        let mut access =
            access.try_lock_for(TIMEOUT).filter(|access| self.cluster.now() >= access.retry_at)?;
        let table = access.table.take().map_or_else(|| self.cluster.table(TABLE), Ok);
        let result = table.and_then(|mut table| work(&mut table).inspect(|_| access.table = Some(table)));
        let note_failure = |error: &Error| {
            warn(format_args!(
                "cannot use the table '{TABLE}', so lists may lack topics without events: {error}"
            ));
            access.retry_at = self.cluster.now() + RETRY_INTERVAL;
        };
        result.inspect_err(note_failure).ok()
    }
}
