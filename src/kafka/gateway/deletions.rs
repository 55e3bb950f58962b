//! The topics that clients have deleted.
//!
//! All topics share one log, so the events of one can't be removed. A deletion is only a row with the topic's new start offset. Kafka
//! clients get no record from before it.
//!
//! Only `Deletion::store` writes to the cluster. `Deletions` is a copy of the table at one time.

use std::collections::HashMap;

use super::warnings::warn;
use crate::base::text::shown;
use crate::client::{Cluster, Error, Row};

/// Kafka allows no topic with this name, so Kafka clients don't see the table. The value of a row is the start as a decimal number.
pub const TABLE: &str = "kafka/deleted-topics";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Deletion {
    /// The first offset of a new topic with this name.
    pub start: u64,
    /// The offset of its row. No position or rule from after this offset belongs to the old topic.
    pub offset: u64,
}

#[derive(Default, Debug)]
pub struct Deletions(HashMap<String, Deletion>);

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

impl Deletions {
    pub fn read(cluster: &Cluster) -> Result<Self, Error> {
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
        Ok(Self(all))
    }

    /// The last deletion of this topic.
    pub fn find(&self, topic: &str) -> Option<Deletion> {
        self.0.get(topic).copied()
    }

    /// Zero: the topic was never deleted.
    pub fn start(&self, topic: &str) -> u64 {
        self.find(topic).map_or(0, |deletion| deletion.start)
    }
}
