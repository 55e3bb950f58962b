//! What the clients of the gateways for Kafka were told agrees with the final log.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::sim::report::Violation;
use tercet::entry::Entry;

pub const IDEMPOTENT_TOPIC: &str = "kafka.busy";
pub const KAFKA_TOPICS: [&str; 2] = [IDEMPOTENT_TOPIC, "kafka.quiet"];
/// A client creates and deletes this one.
pub const DELETED_TOPIC: &str = "kafka.state-changelog";

/// What a client has learned about a topic.
#[derive(Debug)]
pub enum Seen {
    /// The records with these values are stored.
    Acknowledged(Range<u64>),
    /// Other records have the sequences of its batch.
    Refused,
    /// These are all offsets of records in that range.
    Fetched(Range<u64>, Vec<u64>),
    /// From the reader's offset to the committed one.
    Unread(Range<u64>),
    /// From the committed offset to an earlier commit.
    Repeated(Range<u64>),
    /// From an offset that counts as deleted to the earliest one.
    Lost(Range<u64>),
}

#[derive(Default)]
pub struct KafkaHistory {
    pub seen: Vec<(&'static str, Seen)>,
    /// The nodes know the topics of all deleted events.
    pub has_all_lists: bool,
    /// A client creates and deletes topics.
    pub has_admin: bool,
}

impl KafkaHistory {
    pub fn count(&self, is_counted: impl Fn(&Seen) -> bool) -> u64 {
        self.seen.iter().filter(|(_, seen)| is_counted(seen)).count() as u64
    }

    /// # Errors
    /// The first invariant that does not hold.
    pub fn check(&self, log: &[Entry]) -> Result<(), Violation> {
        KAFKA_TOPICS.into_iter().try_for_each(|topic| self.check_topic(topic, log))
    }

    fn check_topic(&self, topic: &str, log: &[Entry]) -> Result<(), Violation> {
        let events = log.iter().filter_map(|entry| entry.events().ok()).flat_map(|events| events.iter());
        let value_of = |body: &[u8]| body.first_chunk().map_or(u64::MAX, |bytes| u64::from_le_bytes(*bytes));
        let records: BTreeMap<u64, u64> = events
            .filter(|(_, event)| event.topic == topic)
            .map(|(at, event)| (at.0, value_of(event.body)))
            .collect();
        let mut pairs = records.iter().zip(records.values().skip(1));
        if let Some(((offset, value), next)) =
            pairs.find(|((_, value), next)| topic == IDEMPOTENT_TOPIC && value >= next)
        {
            let what = format!("{next} follows {value}, which has offset {offset}");
            return Err(Violation::new("idempotent records are stored once and in order", what));
        }
        let values: BTreeSet<u64> = records.values().copied().collect();
        let within =
            |range: &Range<u64>| records.range(range.start..range.end.max(range.start)).map(|(at, _)| *at);
        for (_, seen) in self.seen.iter().filter(|(of, _)| *of == topic) {
            let invariant = match seen {
                Seen::Acknowledged(all) if !all.clone().all(|it| values.contains(&it)) => {
                    "acknowledged records are stored"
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
                _ => continue,
            };
            return Err(Violation::new(invariant, format!("{topic}: {seen:?}")));
        }
        Ok(())
    }
}
