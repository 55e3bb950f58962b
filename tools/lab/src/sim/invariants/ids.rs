//! No event is stored while an earlier one with its id is remembered. A sequence is used up only by a duplicate, and its
//! acknowledgement has the offset of an event with that id.

use std::collections::{BTreeMap, BTreeSet};

use super::{End, Invariant};
use crate::sim::workload::{Ack, id_of, is_consumer, producer_name, topic_of};
use tercet::base::ids::{Offset, ProducerId, Sequence};
use tercet::entry::{ID_ATTRIBUTE, IDS_MAX_SINCE};
use tercet::protocol::client::AckKind;

/// A topic and an id.
type Id = (String, Vec<u8>);
/// A producer and a sequence.
type Source = (String, u64);

#[derive(Default)]
pub(super) struct Ids {
    duplicates: Vec<Ack>,
}

/// The sequences that `advance` entries have used up, by the names of their publishers.
pub(super) fn find_skipped(end: &End) -> BTreeSet<Source> {
    let mut names = BTreeMap::new();
    let mut next = BTreeMap::new();
    let mut skipped = BTreeSet::new();
    for entry in end.log() {
        if let Some(open) = entry.open_producer().ok().filter(|open| !open.has_position()) {
            names.insert(ProducerId(entry.index().0), open.name);
        }
        for to in entry.view().positions().iter().flat_map(|positions| positions.iter()) {
            if let Some(name) = names.get(&to.id) {
                let first = next.insert(to.id, to.position.0).unwrap_or(1);
                skipped.extend((first..to.position.0).map(|sequence| ((*name).to_owned(), sequence)));
            }
        }
        let Ok(events) = entry.events() else { continue };
        for event in events.identities() {
            next.extend(
                events.producers().get(event.slot).map(|producer| (producer.id, event.sequence.0 + 1)),
            );
        }
    }
    skipped
}

fn id_of_event(producer: u16, sequence: Sequence) -> Option<Id> {
    Some((topic_of(producer, sequence).to_owned(), id_of(producer, sequence)?.into_bytes()))
}

impl Invariant for Ids {
    fn name(&self) -> &'static str {
        "each id is stored once"
    }

    fn check_ack(&mut self, ack: &Ack) -> Result<(), String> {
        // A publisher here repeats a sequence only with the same event.
        if ack.kind == AckKind::NotStored {
            return Err(format!(
                "p{} sequence {} is a duplicate, but counts as a new event",
                ack.producer, ack.sequence
            ));
        }
        self.duplicates.extend((ack.kind == AckKind::DuplicateId).then_some(*ack));
        Ok(())
    }

    fn finish(&mut self, end: &End) -> Result<(), String> {
        let stored = find_stored(end)?;
        let skipped = find_skipped(end);
        let all: BTreeSet<_> = stored.values().map(|(id, _)| id).collect();
        // The publishers of tables use up sequences by conflicts.
        for (name, sequence) in skipped.iter().filter(|(name, _)| !name.starts_with("anonymous-")) {
            let id = name[1..].parse().ok().and_then(|producer| id_of_event(producer, Sequence(*sequence)));
            if !id.is_some_and(|id| all.contains(&id)) {
                return Err(format!("{name} sequence {sequence} is used up, but no event has its id"));
            }
        }
        for Ack { producer, sequence, offset, .. } in &self.duplicates {
            let id = id_of_event(*producer, *sequence);
            let own = (producer_name(*producer), sequence.0);
            let is_right = *offset == Offset::ZERO || stored.get(offset).map(|(id, _)| id) == id.as_ref();
            // After a long time, the cluster may know only a later event with the same id.
            let is_forgotten = || stored.range(..offset).any(|(_, (_, source))| *source == own);
            if !is_right || !(skipped.contains(&own) || is_forgotten()) {
                return Err(format!(
                    "p{producer} sequence {sequence} is no duplicate of the event at offset {offset}"
                ));
            }
        }
        Ok(())
    }
}

/// The events with ids, and their producers and sequences. It follows the rules of the table, with a simple list.
fn find_stored(end: &End) -> Result<BTreeMap<Offset, (Id, Source)>, String> {
    let mut stored = BTreeMap::new();
    let mut rows_max = 0;
    let mut own_max = 0;
    let mut remembered: Vec<(Id, ProducerId)> = Vec::new();
    for entry in end.log() {
        if let Ok(it) = entry.configuration() {
            let max = if it.ids_max > 0 { it.ids_max } else { it.producers_names_max } as usize;
            (rows_max, own_max) = if it.cluster_version >= IDS_MAX_SINCE {
                (max + max / 2, max)
            } else {
                (max, max.div_ceil(2))
            };
            remembered.drain(..remembered.len().saturating_sub(rows_max));
        }
        let Ok(events) = entry.events() else { continue };
        for (offset, event) in &events {
            let producer = events.producers().get(event.producer_slot).ok_or("an event has no producer")?;
            let Some(id) = event.attributes.get(ID_ATTRIBUTE).filter(|_| !is_consumer(producer.name)) else {
                continue;
            };
            let id = (event.topic.to_owned(), id.to_vec());
            if remembered.iter().any(|(known, _)| *known == id) {
                return Err(format!("the event at offset {offset} has an id that is remembered"));
            }
            if remembered.len() == rows_max {
                let own: Vec<_> = (0..rows_max).filter(|at| remembered[*at].1 == producer.id).collect();
                remembered.remove(if own.len() >= own_max { own[0] } else { 0 });
            }
            remembered.push((id.clone(), producer.id));
            stored.insert(offset, (id, (producer.name.to_owned(), event.sequence.0)));
        }
    }
    Ok(stored)
}
