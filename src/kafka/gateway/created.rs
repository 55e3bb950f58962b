//! The topics that clients have created. They are rows of a table, so all gateways agree, and they outlast their events.
//!
//! If the table is full or forbidden, a retry would not help. Such a topic exists only at this gateway, until the table takes it.
//!
//! `add`, `replace` and `remove` write the table `kafka/topics` in the cluster, with compare-and-set. All other state is in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;

use super::warnings::warn;
use crate::base::text::shown;
use crate::client::{Cluster, Error, Table};
use crate::kafka::wire::is_valid_topic;

/// Kafka allows no topic with this name, so Kafka clients don't see the table.
const TABLE: &str = "kafka/topics";
/// The longest time that a request waits for the table.
pub const TIMEOUT: Duration = Duration::from_secs(2);
/// Requests get the last error for this time. Otherwise each request would wait for the timeouts of all earlier requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Replaces `RETRY_INTERVAL` after an error that only an operator can end (`is_lasting`).
const LASTING_RETRY_INTERVAL: Duration = Duration::from_secs(10);
const WRITTEN_MAX: usize = 100_000;

/// The settings of a topic. Its row stores them as a JSON object.
pub type TopicSettings = BTreeMap<String, String>;

#[derive(Clone, Default)]
pub struct Created {
    pub settings: TopicSettings,
    /// The offset of its row. `None`: it has none.
    pub version: Option<u64>,
}

/// A topic that the table has not taken. Its client was told that it exists.
#[derive(Clone)]
pub struct Unstored {
    pub settings: TopicSettings,
    /// The topic's start offset when it was created. A higher start means that it was deleted since.
    pub start: u64,
}

pub struct CreatedTopics {
    cluster: Cluster,
    /// A full table can still be read, so reads and writes remember their errors separately.
    reader: Mutex<Access>,
    writer: Mutex<Access>,
    /// The topics that this gateway has seen in the table. A Metadata request for such a topic needn't try to add its row.
    seen: Mutex<BTreeSet<String>>,
    /// The topics that clients have written since the last check of their retention.
    pub written: Mutex<BTreeSet<String>>,
    /// The created topics that have no row yet. `topics/create.rs` adds them, and retries their rows.
    pub unstored: Mutex<BTreeMap<String, Unstored>>,
}

/// A client of the table, which is opened at its first use, and the client's last error.
#[derive(Default)]
struct Access {
    table: Option<Table>,
    last_error: Option<Error>,
    /// Until this time, requests get `last_error` without a new attempt.
    retry_at: Duration,
}

/// Whether this is a changelog topic of Kafka Streams. Streams asks for compaction only if such a topic doesn't exist yet.
pub fn is_changelog(topic: &str) -> bool {
    topic.ends_with("-changelog")
}

/// Kafka Streams and Quix Streams keep their state in such topics, and must create them themselves.
pub fn is_state(topic: &str) -> bool {
    is_changelog(topic) || topic.starts_with("changelog__")
}

/// Whether a table fails until an operator changes something.
pub fn is_lasting(error: &Error) -> bool {
    match error {
        Error::Refused { .. } | Error::TablesFull { .. } => true,
        // A put repeats while the tables are full, and its timeout can come before the answer to the last attempt.
        Error::UnknownResult { reason } => matches!(**reason, Error::TablesFull { .. }),
        _ => false,
    }
}

/// `None`: the table can't be used, and a retry would not help. That is logged.
pub fn unless_lasting<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if is_lasting(&error) => {
            warn(format_args!(
                "cannot use the table '{TABLE}', so topics without events may be unknown: {error}"
            ));
            Ok(None)
        }
        result => result.map(Some),
    }
}

impl CreatedTopics {
    pub fn new(cluster: &Cluster) -> Self {
        Self {
            cluster: cluster.clone().with_timeout(TIMEOUT),
            reader: Mutex::default(),
            writer: Mutex::default(),
            seen: Mutex::default(),
            written: Mutex::default(),
            unstored: Mutex::default(),
        }
    }

    pub fn list(&self) -> Result<BTreeMap<String, TopicSettings>, Error> {
        let mut all = BTreeMap::new();
        for row in self.with_table(&self.reader, |table| table.list(""))? {
            if let Some(topic) = str::from_utf8(&row.key).ok().filter(|topic| is_valid_topic(topic)) {
                all.insert(topic.to_owned(), parse_settings(topic, &row.value));
            }
        }
        *self.seen.lock() = all.keys().cloned().collect();
        Ok(all)
    }

    /// Notes the topic for the check of retention in `topics/unkept.rs`. A producer can write a topic without creating it.
    pub fn note_written(&self, topic: &str) {
        let mut written = self.written.lock();
        if written.len() < WRITTEN_MAX && !written.contains(topic) {
            written.insert(topic.to_owned());
        }
    }

    pub fn was_seen(&self, topic: &str) -> bool {
        self.seen.lock().contains(topic)
    }

    pub fn read(&self, topic: &str) -> Result<Option<Created>, Error> {
        let row = self.with_table(&self.reader, |table| table.get(topic))?;
        Ok(row.map(|row| Created { settings: parse_settings(topic, &row.value), version: Some(row.offset) }))
    }

    /// Returns whether the topic is new.
    pub fn add(&self, topic: &str, settings: &TopicSettings) -> Result<bool, Error> {
        // The read comes first, because even a failed compare-and-set needs an entry of the log.
        let is_new = self.read(topic)?.is_none() && self.replace(topic, settings, None)?;
        self.seen.lock().insert(topic.to_owned());
        Ok(is_new)
    }

    /// Writes the topic's row if the row has this `version`, or is missing for `None`. False: the row has another version.
    pub fn replace(
        &self,
        topic: &str,
        settings: &TopicSettings,
        version: Option<u64>,
    ) -> Result<bool, Error> {
        let value = serde_json::to_vec(settings).expect("these are texts");
        self.with_table(&self.writer, |table| has_no_conflict(table.put_if(topic, value, version)))
    }

    /// False: the row has another version.
    pub fn remove(&self, topic: &str, version: u64) -> Result<bool, Error> {
        // A full table allows a deletion, so it bypasses `with_table`, which could return the cached error of a put.
        has_no_conflict(self.cluster.table(TABLE)?.delete_if(topic, version))
    }

    fn with_table<T>(
        &self,
        access: &Mutex<Access>,
        work: impl FnOnce(&mut Table) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut access = access.lock();
        if let Some(error) = &access.last_error
            && self.cluster.now() < access.retry_at
        {
            return Err(error.clone());
        }
        let table = match &mut access.table {
            Some(table) => table,
            none => none.insert(self.cluster.table(TABLE)?),
        };
        work(table).inspect_err(|error| {
            let interval = if is_lasting(error) { LASTING_RETRY_INTERVAL } else { RETRY_INTERVAL };
            access.last_error = Some(error.clone());
            access.retry_at = self.cluster.now() + interval;
        })
    }
}

fn parse_settings(topic: &str, value: &[u8]) -> TopicSettings {
    serde_json::from_slice(value).unwrap_or_else(|_| {
        warn(format_args!(
            "the settings of '{}' in the table '{TABLE}' have no effect; write them as an object of JSON with strings",
            shown(topic)
        ));
        TopicSettings::new()
    })
}

/// Converts the result of a compare-and-set. False: the row had another version, so nothing was written.
pub fn has_no_conflict(written: Result<u64, Error>) -> Result<bool, Error> {
    match written {
        Err(Error::Conflict { .. }) => Ok(false),
        written => written.map(|_| true),
    }
}

#[cfg(test)]
mod tests {
    use super::{Error, is_lasting};

    #[test]
    fn unknown_result_is_lasting_only_if_the_tables_are_full() {
        let unknown = |reason| Error::UnknownResult { reason: Box::new(reason) };
        assert!(is_lasting(&unknown(Error::TablesFull { text: String::new() })));
        assert!(!is_lasting(&unknown(Error::NotReady { text: String::new() })));
    }
}
