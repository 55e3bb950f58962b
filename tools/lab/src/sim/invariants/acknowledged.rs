//! An acknowledged event is committed, and at the end the log has it exactly once, at the acknowledged offset.

use std::collections::BTreeMap;

use super::ids::find_skipped;
use super::{End, Invariant, View};
use crate::sim::workload::{Ack, producer_name};
use tercet::base::ids::Offset;
use tercet::protocol::client::AckKind;

#[derive(Default)]
pub(super) struct Acknowledged {
    /// Acknowledged offset by producer and sequence; zero if unknown.
    acknowledged_offset: BTreeMap<(u16, u64), Offset>,
    /// The offset after the last event that any node has applied.
    next_offset: Offset,
}

impl Invariant for Acknowledged {
    fn name(&self) -> &'static str {
        "acknowledged events are durable"
    }

    fn observe(&mut self, view: &View<'_>) -> Result<(), String> {
        self.next_offset = self.next_offset.max(view.applied_next_offset);
        Ok(())
    }

    fn check_ack(&mut self, ack: &Ack) -> Result<(), String> {
        if ack.offset >= self.next_offset {
            return Err(format!(
                "p{} sequence {} was acknowledged at offset {}, but no node has applied {} yet ({:?})",
                ack.producer, ack.sequence, ack.offset, self.next_offset, ack.kind
            ));
        }
        // The invariant of ids checks these.
        if matches!(ack.kind, AckKind::DuplicateId | AckKind::IdReused) {
            return Ok(());
        }
        let acknowledged_offset =
            self.acknowledged_offset.entry((ack.producer, ack.sequence.0)).or_insert(ack.offset);
        if *acknowledged_offset == Offset::ZERO {
            *acknowledged_offset = ack.offset;
        }
        if ack.offset != Offset::ZERO && *acknowledged_offset != ack.offset {
            return Err(format!(
                "p{} sequence {} was acknowledged at offset {acknowledged_offset}, then at {} ({:?})",
                ack.producer, ack.sequence, ack.offset, ack.kind
            ));
        }
        Ok(())
    }

    fn finish(&mut self, end: &End) -> Result<(), String> {
        let mut places: BTreeMap<(String, u64), Offset> = BTreeMap::new();
        for entry in end.log() {
            let Ok(events) = entry.events() else { continue };
            for (offset, event) in &events {
                let producer =
                    events.producers().get(event.producer_slot).ok_or("an event has no producer")?;
                places.insert((producer.name.to_owned(), event.sequence.0), offset);
            }
        }
        let skipped = find_skipped(end);
        for ((producer, sequence), acknowledged_offset) in &self.acknowledged_offset {
            let source = (producer_name(*producer), *sequence);
            match places.get(&source) {
                // A late repetition of a duplicate.
                None if *acknowledged_offset == Offset::ZERO && skipped.contains(&source) => {}
                Some(offset) if *acknowledged_offset == Offset::ZERO || offset == acknowledged_offset => {}
                found => {
                    return Err(format!(
                        "p{producer} sequence {sequence} was acknowledged at offset {acknowledged_offset}; at the end of the run it is {}",
                        found.map_or("nowhere".to_owned(), |offset| format!("at {offset}"))
                    ));
                }
            }
        }
        Ok(())
    }
}
