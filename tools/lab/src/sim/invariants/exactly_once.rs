//! The log has each producer's events exactly once, unchanged, in the order of their sequences and without a gap,
//! except where an `advance` entry has used up sequences. Offsets are dense from 1.

use std::collections::BTreeMap;

use super::ids::find_skipped;
use super::{DELETED_TOPIC, End, Invariant};
use crate::sim::workload::{body_of, is_input};
use tercet::base::ids::Offset;
use tercet::entry::TIMERS_PRODUCER;

pub(super) struct ExactlyOnce;

impl Invariant for ExactlyOnce {
    fn name(&self) -> &'static str {
        "exactly once, in order"
    }

    fn finish(&mut self, end: &End) -> Result<(), String> {
        let mut next: BTreeMap<String, u64> = BTreeMap::new();
        let mut id_of_deleted = None;
        let mut next_offset = Offset(1);
        let skipped = find_skipped(end);
        for entry in end.log() {
            next_offset = next_offset.plus(entry.header().skipped_offsets);
            let Ok(events) = entry.events() else { continue };
            for (offset, event) in &events {
                let producer =
                    events.producers().get(event.producer_slot).ok_or("an event has no producer")?;
                if offset != next_offset {
                    return Err(format!("offset {offset} where {next_offset} was expected"));
                }
                next_offset = next_offset.next();
                let due = next.entry(producer.name.to_owned()).or_insert(1);
                // The deletion of this topic deletes its producer, so the name gets a new id.
                if event.topic == DELETED_TOPIC && id_of_deleted.replace(producer.id) != Some(producer.id) {
                    *due = 1;
                }
                if producer.name == TIMERS_PRODUCER {
                    *due = offset.0;
                }
                while !skipped.is_empty() && skipped.contains(&(producer.name.to_owned(), *due)) {
                    *due += 1;
                }
                if event.sequence.0 != *due {
                    return Err(format!(
                        "{} has sequence {} at offset {offset}, where {due} was expected",
                        producer.name, event.sequence
                    ));
                }
                *due += 1;
                if !is_input(producer.name, event.topic)
                    || event.row().is_some()
                    || event.topic.starts_with("kafka.")
                {
                    continue;
                }
                let number: u16 = producer.name[1..].parse().map_err(|_| "unknown producer name")?;
                if event.body != body_of(number, event.sequence) {
                    return Err(format!("{} sequence {} has a wrong body", producer.name, event.sequence));
                }
            }
        }
        Ok(())
    }
}
