//! The topics that clients have deleted.
//!
//! A deletion erases the topic's events, so no reader gets them. But an erasure has only a hash, and gateways must know which topic has
//! ended where. So a deletion also is a row with the topic's new start offset. The row goes when the log has no older event
//! (`topics/erased.rs`).
//!
//! Only `Deletion::store` writes to the cluster. `Deletions` is a copy of the table at one time.

use std::collections::HashMap;
use std::ops::Range;

use tercet_client::{Change, Cluster, Error, Row, StartAt};
use tercet_core::base::text::shown;

use super::warnings::warn;

/// Kafka allows no topic with this name, so Kafka clients don't see the table. The value of a row is the start as a decimal number.
pub const TABLE: &str = tercet_core::entry::DELETED_TOPICS_TABLE;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Deletion {
    /// The first offset of a new topic with this name.
    pub start: u64,
    /// The offset of its row. No position or rule from after this offset belongs to the old topic.
    pub offset: u64,
}

/// Reading more events than this for the changes could take longer than reading the table.
const CHANGES_EVENTS_MAX: u64 = 100_000;

#[derive(Clone, Default, Debug)]
pub struct Deletions {
    rows: HashMap<String, Deletion>,
    /// No topic without a row was deleted after this offset.
    forgotten_to: u64,
}

impl Deletion {
    /// `None`: the value is no number, or is beyond the row's own offset. Such a start would hide records from after the deletion.
    fn of_row(row: &Row) -> Option<Self> {
        let start = str::from_utf8(&row.value).ok()?.trim().parse().ok()?;
        (start <= row.offset).then_some(Self { start, offset: row.offset })
    }

    /// Hides the records before `start`. The stored start never decreases, so a late request can't uncover deleted records.
    pub fn store(cluster: &Cluster, topic: &str, start: u64) -> Result<Self, Error> {
        let mut table = cluster.table(TABLE)?;
        let row = table.get(topic)?;
        if let Some(later) = row.as_ref().and_then(Self::of_row).filter(|known| known.start >= start) {
            return Ok(later);
        }
        let offset = table.put_if(topic, start.to_string(), row.map(|row| row.offset))?;
        Ok(Self { start, offset })
    }
}

/// The new rows, in the order of the log. `None`: the row is deleted.
pub struct Changes {
    rows: Vec<(String, Option<Deletion>)>,
    end: u64,
}

impl Changes {
    /// `None`: read the whole table.
    pub fn read(cluster: &Cluster, offsets: Range<u64>) -> Result<Option<Self>, Error> {
        if offsets.start == 0 || offsets.end - offsets.start > CHANGES_EVENTS_MAX {
            return Ok(None);
        }
        let read = || {
            let mut subscriber = cluster.subscribe(StartAt::Offset(offsets.start), TABLE)?;
            subscriber.end_before(offsets.end);
            let mut all = Vec::new();
            while let Some(event) = subscriber.next(cluster.timeout)? {
                let (key, deletion) = match event.change() {
                    Some(Change::Put(row)) => (row.key.clone(), Deletion::of_row(&row)),
                    Some(Change::Delete { key, .. }) => (key, None),
                    _ => continue,
                };
                all.push((String::from_utf8_lossy(&key).into_owned(), deletion));
            }
            Ok(subscriber.has_ended().then_some(Self { rows: all, end: offsets.end }))
        };
        match read() {
            Err(Error::Trimmed { .. } | Error::EventsLost { .. }) => Ok(None),
            changes => changes,
        }
    }
}

impl Deletions {
    pub fn apply(&mut self, Changes { rows, end }: Changes) {
        for (topic, deletion) in rows {
            match deletion {
                // The whole table can have been read after this change.
                Some(new) if self.find(&topic).is_some_and(|known| known.offset > new.offset) => {}
                Some(new) => drop(self.rows.insert(topic, new)),
                None => {
                    self.rows.remove(&topic);
                    self.forgotten_to = end;
                }
            }
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, Deletion)> {
        self.rows.iter().map(|(topic, deletion)| (topic.as_str(), *deletion))
    }

    pub fn read(cluster: &Cluster, log_end: u64) -> Result<Self, Error> {
        let rows = cluster.table(TABLE)?.list("")?;
        let mut all = HashMap::new();
        for row in rows {
            let topic = String::from_utf8_lossy(&row.key).into_owned();
            match Deletion::of_row(&row) {
                Some(deletion) => drop(all.insert(topic, deletion)),
                None => warn(format_args!(
                    "the row '{}' of the table '{TABLE}' has no offset of this log, so it hides no records; delete it",
                    shown(&topic)
                )),
            }
        }
        Ok(Self { rows: all, forgotten_to: log_end })
    }

    /// The last deletion of this topic.
    pub fn find(&self, topic: &str) -> Option<Deletion> {
        self.rows.get(topic).copied()
    }

    /// This number rises with each deletion of the topic, and sometimes without one.
    pub fn generation(&self, topic: &str) -> u64 {
        self.find(topic).map_or(self.forgotten_to, |deletion| deletion.offset)
    }

    /// Zero: the topic was not deleted since the log's start.
    pub fn start(&self, topic: &str) -> u64 {
        self.find(topic).map_or(0, |deletion| deletion.start)
    }
}
