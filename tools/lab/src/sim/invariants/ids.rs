//! No event is stored while the cluster must remember an earlier one with its id. A sequence is used up only by an event with a known id.
//! Its acknowledgement has the offset of an event with that id, and says whether that event is the same. A rule keeps its reserve.

use std::collections::{BTreeMap, BTreeSet};

use super::{End, Invariant};
use crate::sim::workload::{Ack, body_of, id_of, input_of, is_consumer, producer_name, topic_of};
use tercet::base::ids::{Offset, ProducerId, Sequence};
use tercet::entry::{Configuration, ID_ATTRIBUTE, ID_TIMES_SINCE, INPUT_ATTRIBUTE, IdRule};
use tercet::protocol::client::AckKind;

/// A topic and an id.
type Id = (String, Vec<u8>);
/// A producer and a sequence.
type Source = (String, u64);

/// The part of a publisher's event that a duplicate must share.
#[derive(PartialEq, Eq)]
enum Content {
    Input(Vec<u8>),
    Body(Vec<u8>),
}

impl Content {
    fn new(input: Option<&[u8]>, body: &[u8]) -> Self {
        input.map_or_else(|| Self::Body(body.to_vec()), |input| Self::Input(input.to_vec()))
    }
}

/// An event with an id in the log.
struct Stored {
    id: Id,
    source: Source,
    content: Content,
    log_time_ns: u64,
    /// The place of the configuration in force.
    configuration: usize,
    /// How many ids its topic had got before.
    place_in_topic: usize,
}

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
        self.duplicates.extend(matches!(ack.kind, AckKind::DuplicateId | AckKind::IdReused).then_some(*ack));
        Ok(())
    }

    fn finish(&mut self, end: &End) -> Result<(), String> {
        let stored = find_stored(end)?;
        let skipped = find_skipped(end);
        let all: BTreeSet<_> = stored.values().map(|event| &event.id).collect();
        // The publishers of tables use up sequences by conflicts.
        for (name, sequence) in skipped.iter().filter(|(name, _)| !name.starts_with("anonymous-")) {
            let id = name[1..].parse().ok().and_then(|producer| id_of_event(producer, Sequence(*sequence)));
            if !id.is_some_and(|id| all.contains(&id)) {
                return Err(format!("{name} sequence {sequence} is used up, but no event has its id"));
            }
        }
        for Ack { producer, sequence, offset, kind } in &self.duplicates {
            let id = id_of_event(*producer, *sequence);
            let own = (producer_name(*producer), sequence.0);
            let is_right =
                *offset == Offset::ZERO || stored.get(offset).map(|event| &event.id) == id.as_ref();
            // After a long time, the cluster may know only a later event with the same id.
            let is_forgotten = || stored.range(..offset).any(|(_, event)| event.source == own);
            let content = Content::new(input_of(*producer, *sequence), &body_of(*producer, *sequence));
            let differs = stored.get(offset).map(|event| event.content != content);
            if differs.is_some_and(|differs| differs != (*kind == AckKind::IdReused)) {
                return Err(format!(
                    "p{producer} sequence {sequence} is wrongly {kind:?} for the event at offset {offset}"
                ));
            }
            if !is_right || !(skipped.contains(&own) || is_forgotten()) {
                return Err(format!(
                    "p{producer} sequence {sequence} is no duplicate of the event at offset {offset}"
                ));
            }
        }
        Ok(())
    }
}

const fn ids_max_of(configuration: &Configuration) -> usize {
    (if configuration.ids_max > 0 { configuration.ids_max } else { configuration.producers_names_max })
        as usize
}

fn rule_of<'a>(configuration: &'a Configuration, topic: &str) -> Option<&'a IdRule> {
    configuration.id_rules.rules.iter().find(|rule| rule.pattern == topic)
}

/// Whether all configurations from the first event to the later one have promised to remember the id until then.
fn is_promised(first: &Stored, later: &Stored, configurations: &[Configuration]) -> bool {
    let age_ns = later.log_time_ns - first.log_time_ns;
    let newer_ids = later.place_in_topic - first.place_in_topic - 1;
    configurations[first.configuration..].iter().all(|it| match rule_of(it, &first.id.0) {
        Some(rule) => rule.age_ns.map_or(newer_ids < rule.reserve as usize, |max_ns| age_ns < max_ns),
        None if it.cluster_version >= ID_TIMES_SINCE => age_ns < it.id_rules.age_ns,
        None => age_ns < it.id_rules.age_ns && newer_ids < ids_max_of(it),
    })
}

/// Whether the newest event has made its rule hold more ids than its reserve.
fn exceeds_reserve(
    newest: &Stored,
    stored: &BTreeMap<Offset, Stored>,
    configurations: &[Configuration],
) -> bool {
    let topic = &newest.id.0;
    let Some(rule) = rule_of(&configurations[newest.configuration], topic) else { return false };
    // The leader follows a rule from its commit on. That is certain only once another configuration has followed.
    let same_rules = configurations.iter().rev().take_while(|it| rule_of(it, topic) == Some(rule)).count();
    let is_held = |event: &&Stored| {
        event.configuration > configurations.len() - same_rules
            && Some(newest.log_time_ns - event.log_time_ns) < rule.age_ns
    };
    stored.values().rev().take_while(is_held).filter(|event| event.id.0 == *topic).count()
        >= rule.reserve as usize
}

/// The events with ids. This checks the promises from the log alone.
fn find_stored(end: &End) -> Result<BTreeMap<Offset, Stored>, String> {
    let mut stored = BTreeMap::<Offset, Stored>::new();
    let mut newest = BTreeMap::<Id, Offset>::new();
    let mut counts = BTreeMap::<&str, usize>::new();
    let mut configurations = Vec::new();
    for entry in end.log() {
        configurations.extend(entry.configuration().ok());
        let Ok(events) = entry.events() else { continue };
        for (offset, event) in &events {
            let producer = events.producers().get(event.producer_slot).ok_or("an event has no producer")?;
            let Some(id) = event.attributes.get(ID_ATTRIBUTE).filter(|_| !is_consumer(producer.name)) else {
                continue;
            };
            let count = counts.entry(event.topic).or_default();
            let new = Stored {
                id: (event.topic.to_owned(), id.to_vec()),
                source: (producer.name.to_owned(), event.sequence.0),
                content: Content::new(event.attributes.get(INPUT_ATTRIBUTE), event.body),
                log_time_ns: entry.header().log_time_ns,
                configuration: configurations.len() - 1,
                place_in_topic: std::mem::replace(count, *count + 1),
            };
            let is_remembered = newest
                .insert(new.id.clone(), offset)
                .is_some_and(|first| is_promised(&stored[&first], &new, &configurations));
            if is_remembered {
                return Err(format!("the event at offset {offset} has an id whose time is not over"));
            }
            if exceeds_reserve(&new, &stored, &configurations) {
                return Err(format!("the event at offset {offset} exceeds the reserve of its rule"));
            }
            stored.insert(offset, new);
        }
    }
    Ok(stored)
}
