//! No offset ever names two events: not on two nodes, and not after a restore or an accepted loss (PITFALLS 81).

use std::collections::BTreeMap;

use super::{End, Invariant};
use crate::sim::workload::{Delivered, event_hash};
use tercet::base::ids::Offset;

#[derive(Default)]
pub(super) struct Offsets {
    /// The hash of each event that a subscriber has got, also of those that were lost later.
    events: BTreeMap<Offset, u64>,
}

impl Invariant for Offsets {
    fn name(&self) -> &'static str {
        "no offset ever names two events"
    }

    fn check_delivery(&mut self, &Delivered { node, offset, hash, .. }: &Delivered) -> Result<(), String> {
        if *self.events.entry(offset).or_insert(hash) != hash {
            return Err(format!(
                "node {node} sent another event at offset {offset} than a subscriber got before"
            ));
        }
        Ok(())
    }

    fn finish(&mut self, end: &End) -> Result<(), String> {
        for events in end.log().iter().filter_map(|entry| entry.events().ok()) {
            for (offset, event) in &events {
                let producer =
                    events.producers().get(event.producer_slot).ok_or("an event has no producer")?;
                let hash = event_hash(producer.name, event.sequence, event.body);
                if self.events.get(&offset).is_some_and(|seen| *seen != hash) {
                    return Err(format!(
                        "a subscriber got another event at offset {offset} than the log has"
                    ));
                }
            }
        }
        Ok(())
    }
}
