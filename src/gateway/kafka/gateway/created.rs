//! The topics that clients have created. They are rows of a table, so all gateways agree, and they outlast their events.
//!
//! A row is a JSON object of texts: the topic's settings, and its number of partitions. One compare-and-set changes both.
//!
//! `replace` and `remove` write the table `kafka/topics` in the cluster. All other state is in memory.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tercet_client::{Cluster, Error, Row, Table};
use tercet_core::base::text::shown;

use crate::kafka::wire::{PARTITIONS_MAX, is_valid_topic};

/// Kafka allows no topic with this name, so Kafka clients don't see the table.
pub const TABLE: &str = "kafka/topics";
/// Kafka has no setting with this name.
const PARTITIONS: &str = "tercet.partitions";
const RAISES: &str = "tercet.raises";
/// The longest time that a request waits for the table.
pub const TIMEOUT: Duration = Duration::from_secs(2);
/// Requests get the last error for this time. Otherwise each request would wait for the timeouts of all earlier requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Replaces `RETRY_INTERVAL` after an error that only an operator can end (`is_lasting`).
const LASTING_RETRY_INTERVAL: Duration = Duration::from_secs(10);

pub type TopicSettings = BTreeMap<String, String>;

#[derive(Clone, PartialEq, Eq)]
pub struct Created {
    pub settings: TopicSettings,
    pub partitions: i32,
    /// The earlier counts. Each applies before an offset, so that a raise moves no record. `None`: before the offset of the next row.
    earlier_counts: Vec<(i32, Option<u64>)>,
    /// The offset of its row. `None`: it has none.
    pub version: Option<u64>,
    /// Release 0.5 has written the row, and may have accepted a retention without a rule.
    pub may_lack_rule: bool,
}

impl Default for Created {
    fn default() -> Self {
        Self {
            settings: TopicSettings::new(),
            partitions: 1,
            earlier_counts: Vec::new(),
            version: None,
            may_lack_rule: false,
        }
    }
}

impl Created {
    pub fn new(settings: TopicSettings, partitions: i32) -> Self {
        Self { settings, partitions, ..Self::default() }
    }

    pub fn with_settings(self, settings: TopicSettings) -> Self {
        Self { settings, ..self }
    }

    pub fn raised_to(mut self, partitions: i32) -> Self {
        assert!(partitions > self.partitions, "a count only rises");
        self.earlier_counts.push((std::mem::replace(&mut self.partitions, partitions), None));
        self
    }

    /// The partition has no record before this offset.
    #[inline]
    pub fn find_begin(&self, index: i32) -> u64 {
        let without = self.earlier_counts.iter().rfind(|(count, _)| *count <= index);
        without.and_then(|(_, before)| *before).unwrap_or(0)
    }

    fn parse(row: &Row) -> Result<Self, Error> {
        let invalid = || {
            let topic = shown(&row.key);
            Error::BadName(format!(
                "the row '{topic}' of the table '{TABLE}' is not valid; correct it, or delete it"
            ))
        };
        let mut settings: TopicSettings = serde_json::from_slice(&row.value).map_err(|_| invalid())?;
        let count = settings.remove(PARTITIONS);
        let partitions = count.as_ref().map_or(Some(1), |count| count.parse().ok());
        let partitions =
            partitions.filter(|count| (1..=PARTITIONS_MAX).contains(count)).ok_or_else(invalid)?;
        let raises = settings.remove(RAISES).map_or(Ok(Vec::new()), |text| serde_json::from_str(&text));
        let mut earlier_counts: Vec<(i32, Option<u64>)> = raises.map_err(|_| invalid())?;
        earlier_counts.iter_mut().for_each(|(_, before)| *before = before.or(Some(row.offset)));
        Ok(Self {
            settings,
            partitions,
            earlier_counts,
            version: Some(row.offset),
            may_lack_rule: count.is_none(),
        })
    }

    fn encode(&self) -> Vec<u8> {
        let mut all = self.settings.clone();
        all.insert(PARTITIONS.to_owned(), self.partitions.to_string());
        if !self.earlier_counts.is_empty() {
            all.insert(
                RAISES.to_owned(),
                serde_json::to_string(&self.earlier_counts).expect("these are numbers"),
            );
        }
        serde_json::to_vec(&all).expect("these are texts")
    }
}

pub struct CreatedTopics {
    cluster: Cluster,
    /// A full table can still be read, so reads and writes remember their errors separately.
    reader: Mutex<Access>,
    writer: Mutex<Access>,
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
        Error::UnknownResult { reason, .. } => matches!(**reason, Error::TablesFull { .. }),
        _ => false,
    }
}

impl CreatedTopics {
    pub fn new(cluster: &Cluster) -> Self {
        Self {
            cluster: cluster.clone().with_timeout(TIMEOUT),
            reader: Mutex::default(),
            writer: Mutex::default(),
        }
    }

    /// A topic whose row is not valid has an error.
    pub fn list(&self) -> Result<BTreeMap<String, Result<Created, Error>>, Error> {
        let rows = self.with_table(&self.reader, |table| table.list(""))?;
        let parse = |row: &Row| {
            let topic = str::from_utf8(&row.key).ok().filter(|topic| is_valid_topic(topic))?;
            Some((topic.to_owned(), Created::parse(row)))
        };
        Ok(rows.iter().filter_map(parse).collect())
    }

    pub fn read(&self, topic: &str) -> Result<Option<Created>, Error> {
        self.with_table(&self.reader, |table| table.get(topic))?.as_ref().map(Created::parse).transpose()
    }

    /// Writes the topic's row if the row has the version of `new`, or is missing for `None`. False: the row has another version.
    pub fn replace(&self, topic: &str, new: &Created) -> Result<bool, Error> {
        self.with_table(&self.writer, |table| has_no_conflict(table.put_if(topic, new.encode(), new.version)))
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
        let unknown = |reason| Error::unknown_result(Box::new(reason));
        assert!(is_lasting(&unknown(Error::tables_full(String::new()))));
        assert!(!is_lasting(&unknown(Error::not_ready(String::new()))));
    }
}
