//! What the clients of the gateways for Kafka were told agrees with the final log.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::sim::report::Violation;
use tercet::entry::Entry;
use tercet::kafka::wire::find_partition;

/// A topic, and the number of its partition.
pub type KafkaPartition = (&'static str, i32);

/// Its producer is idempotent.
pub const BUSY_PARTITION: KafkaPartition = ("kafka.busy", 0);
/// A client creates and deletes this one.
pub const DELETED_TOPIC: &str = "kafka.state-changelog";

/// What a client has learned about a partition.
#[derive(Debug)]
pub enum Seen {
    /// The records with these values are stored, from that offset on.
    Acknowledged(Range<u64>, Option<u64>),
    /// Other records have the sequences of its batch.
    Refused,
    /// These are all offsets of records in that range.
    Fetched(Range<u64>, Vec<u64>),
    /// From the reader's offset to the committed one.
    Unread(Range<u64>),
    /// From the committed offset to an earlier commit, or from the latest offset to the reader's.
    Repeated(Range<u64>),
    /// From an offset that counts as deleted to the earliest one.
    Lost(Range<u64>),
    /// The latest offset, if it is above the earliest one.
    End(u64),
}

#[derive(Default)]
pub struct KafkaHistory {
    pub seen: Vec<(KafkaPartition, Seen)>,
    /// The nodes know the topics of all deleted events.
    pub has_all_lists: bool,
    /// A client creates and deletes topics.
    pub has_admin: bool,
    /// The quiet partition belongs to the topic of the busy one.
    pub has_partitions: bool,
}

impl KafkaHistory {
    /// The busy one, and the quiet one.
    pub const fn partitions(&self) -> [KafkaPartition; 2] {
        [BUSY_PARTITION, if self.has_partitions { (BUSY_PARTITION.0, 2) } else { ("kafka.quiet", 0) }]
    }

    pub fn count(&self, is_counted: impl Fn(&Seen) -> bool) -> u64 {
        self.seen.iter().filter(|(_, seen)| is_counted(seen)).count() as u64
    }

    /// # Errors
    /// The first invariant that does not hold.
    pub fn check(&self, log: &[Entry]) -> Result<(), Violation> {
        self.partitions().into_iter().try_for_each(|partition| self.check_partition(partition, log))
    }

    fn check_partition(&self, partition: KafkaPartition, log: &[Entry]) -> Result<(), Violation> {
        let events = log.iter().filter_map(|entry| entry.events().ok()).flat_map(|events| events.iter());
        let value_of = |body: &[u8]| body.first_chunk().map_or(u64::MAX, |bytes| u64::from_le_bytes(*bytes));
        let records: BTreeMap<u64, u64> = events
            .filter(|(_, event)| (event.topic, find_partition(event.attributes.iter())) == partition)
            .map(|(at, event)| (at.0, value_of(event.body)))
            .collect();
        let mut pairs = records.iter().zip(records.values().skip(1));
        if let Some(((offset, value), next)) =
            pairs.find(|((_, value), next)| partition == BUSY_PARTITION && value >= next)
        {
            let what = format!("{next} follows {value}, which has offset {offset}");
            return Err(Violation::new("idempotent records are stored once and in order", what));
        }
        let values: BTreeSet<u64> = records.values().copied().collect();
        let within =
            |range: &Range<u64>| records.range(range.start..range.end.max(range.start)).map(|(at, _)| *at);
        for (_, seen) in self.seen.iter().filter(|(of, _)| *of == partition) {
            let invariant = match seen {
                Seen::Acknowledged(all, _) if !all.clone().all(|it| values.contains(&it)) => {
                    "acknowledged records are stored"
                }
                Seen::Acknowledged(all, Some(first))
                    if !(*first..).zip(all.clone()).all(|(at, value)| records.get(&at) == Some(&value)) =>
                {
                    "a producer's offsets are true"
                }
                Seen::Fetched(range, all) if !within(range).eq(all.iter().copied()) => {
                    "a fetch skips no record"
                }
                Seen::Unread(range) if within(range).count() > 0 => "no position passes an unread record",
                Seen::Repeated(range) if within(range).count() > 0 => {
                    "a position goes back only if a client asks"
                }
                Seen::Lost(range) if self.has_all_lists && within(range).count() == 0 => {
                    "a topic's numbers agree"
                }
                Seen::End(end) if self.has_partitions && !records.contains_key(&(end - 1)) => {
                    "a partition ends after a record"
                }
                _ => continue,
            };
            return Err(Violation::new(invariant, format!("{partition:?}: {seen:?}")));
        }
        Ok(())
    }
}
