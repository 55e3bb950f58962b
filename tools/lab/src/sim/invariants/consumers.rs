//! For each input, the log has the outputs of exactly one attempt, in order and in one entry. No position moves without its
//! outputs, and a stored one is never lost. The partitions of a new consumer get one start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::archive::is_erased;
use super::{End, Invariant};
use crate::sim::workload::filter_of;
use crate::sim::workload::{Output, has_outputs, partition_of_input};
use crate::sim::workload::{is_consumer, is_input};
use tercet::base::ids::{Epoch, LogIndex, Offset, ProducerId};
use tercet::entry::{
    ArchiveRules, Entry, EntryKind, EventView, OpenProducer, Passing, partition_of, split_partition,
};

/// The consumer that uses `next`, and its filters.
pub const READER: &str = "reader";
pub const READER_TOPICS: [&str; 2] = ["quakes", "t/a"];

/// The epoch of a partition after the two entries with which the leader creates it.
const EPOCH_AT_START: Epoch = Epoch(2);

/// A consumer, as of an entry of the log.
#[derive(Default)]
struct Known {
    id: ProducerId,
    epoch: Epoch,
    position: Offset,
    /// `None`: it handles all inputs.
    partition: Option<usize>,
    /// The prefix of its topics.
    filter: &'static str,
    /// The inputs that were deleted before it began at the earliest stored event. They can lie between kept ones.
    deleted: BTreeSet<Offset>,
}

#[derive(Default)]
pub(super) struct Consumers {
    /// The last position that each epoch of a consumer has stored, as its program knows.
    stored: BTreeMap<(u16, Epoch), Offset>,
    /// The position at which each epoch has begun.
    begun: BTreeMap<(u16, Epoch), Offset>,
}

impl Invariant for Consumers {
    fn name(&self) -> &'static str {
        "outputs of one attempt"
    }

    fn note_position(&mut self, consumer: u16, epoch: Epoch, position: Offset) -> Result<(), String> {
        let stored = self.stored.entry((consumer, epoch)).or_default();
        *stored = position.max(*stored);
        let mut later = self.begun.range((consumer, Epoch(epoch.0 + 1))..(consumer + 1, Epoch(0)));
        match later.find(|(_, begun)| position > **begun) {
            Some(((_, later), begun)) => Err(format!(
                "{epoch:?} of c{consumer} has stored position {position}, but {later:?} began at {begun}"
            )),
            None => Ok(()),
        }
    }

    fn check_consumer(&mut self, consumer: u16, epoch: Epoch, position: Offset) -> Result<(), String> {
        self.begun.insert((consumer, epoch), position);
        let earlier = self.stored.range((consumer, Epoch(0))..(consumer, epoch));
        match earlier.map(|(_, stored)| *stored).max() {
            Some(stored) if stored > position => Err(format!(
                "c{consumer} had stored position {stored}, but epoch {epoch:?} begins at {position}"
            )),
            _ => Ok(()),
        }
    }

    fn finish(&mut self, end: &End) -> Result<(), String> {
        let mut log = Log::default();
        end.log()
            .iter()
            .try_for_each(|entry| log.add(entry).map_err(|what| format!("entry {}: {what}", entry.index())))
    }
}

#[derive(Default)]
struct Log<'a> {
    consumers: BTreeMap<String, Known>,
    publishers: BTreeSet<ProducerId>,
    /// The events that need outputs. A consumer may pass an erased one.
    inputs: Vec<(Offset, EventView<'a>)>,
    /// The first start that the leader has given to a partition of each shared consumer.
    first_starts: BTreeMap<&'a str, OpenProducer<'a>>,
    /// The first entry that has opened a partition of each shared consumer.
    first_indexes: BTreeMap<&'a str, LogIndex>,
    /// The names to which the leader has given a start.
    started: BTreeSet<&'a str>,
    /// The name that each entry has opened. The first such entry of a name gives it its id.
    names: BTreeMap<ProducerId, &'a str>,
    /// Zero before the first trim. After it, a new consumer may start after the first event.
    log_start: Offset,
    rules: BTreeMap<LogIndex, Arc<ArchiveRules>>,
}

impl<'a> Log<'a> {
    fn add(&mut self, entry: &'a Entry) -> Result<(), String> {
        match entry.header().kind {
            EntryKind::OpenProducer => {
                let open = entry.open_producer().map_err(|error| error.to_string())?;
                self.check_start(open, entry.index())?;
                self.names.insert(ProducerId(entry.index().0), open.name);
                // The consumer with a state and the one with `next` have checks of their own.
                if open.consumer.is_some() && is_consumer(open.name) {
                    let partition = split_partition(open.name).map(|parts| parts.partition);
                    let id = ProducerId(entry.index().0);
                    let filter = filter_of(open.name);
                    let first = Known { id, partition, filter, ..Known::default() };
                    let deleted = self.list_deleted_inputs(open.passing);
                    let known = self.consumers.entry(open.name.to_owned()).or_insert(first);
                    known.epoch.0 += 1;
                    known.deleted.extend(deleted);
                    if known.position == Offset::ZERO && self.log_start > Offset::ZERO {
                        known.position = open.consumer.unwrap_or_default();
                    }
                } else {
                    self.publishers.insert(ProducerId(entry.index().0));
                }
            }
            EntryKind::Advance => {
                let positions = entry.view().positions().map_err(|error| error.to_string())?;
                for to in positions.iter().filter(|to| !self.publishers.contains(&to.id)) {
                    let known = self.consumers.values_mut().find(|known| known.id == to.id);
                    let known = known.ok_or("the position of an unknown consumer")?;
                    check_epoch(known, to.epoch)?;
                    if known.position == Offset::ZERO && self.log_start > Offset::ZERO {
                        known.position = to.position;
                    }
                    move_position(known, to.position, &self.inputs)?;
                }
            }
            EntryKind::DeleteProducer => {
                self.forget_partition(entry.view().deleted_producer().map_err(|error| error.to_string())?)?;
            }
            EntryKind::Trim => {
                self.log_start = entry.view().trim().map_err(|error| error.to_string())?.offset;
            }
            EntryKind::Configuration => {
                let rules = entry.view().configuration().map_err(|error| error.to_string())?.archive;
                self.inputs.retain(|(offset, event)| !is_erased(&rules.erasures, event, *offset));
                self.rules.insert(rules.index, rules);
            }
            EntryKind::Events => self.add_events(entry)?,
            _ => {}
        }
        Ok(())
    }

    /// No program resets a shared consumer, so each position in such an entry is a start.
    fn check_start(&mut self, open: OpenProducer<'a>, index: LogIndex) -> Result<(), String> {
        let Some(consumer) = split_partition(open.name).map(|parts| parts.consumer) else { return Ok(()) };
        let first_index = *self.first_indexes.entry(consumer).or_insert(index);
        if open.consumer <= Some(Offset::ZERO) {
            return Ok(());
        }
        if !self.started.insert(open.name) {
            return Err(format!("{} gets a second start", open.name));
        }
        // A failover can have separated the first two entries.
        if index == first_index.next() {
            self.first_starts.insert(consumer, open);
        }
        match self.first_starts.get(consumer) {
            Some(first) if first.consumer != open.consumer || first.passing != open.passing => {
                Err(format!("{open:?} has another start than {first:?}"))
            }
            _ => Ok(()),
        }
    }

    /// If there is no space for all partitions of a new consumer, the leader deletes those that it has created. They may then get a
    /// start again. No program deletes a shared consumer.
    fn forget_partition(&mut self, id: ProducerId) -> Result<(), String> {
        let Some(&name) = self.names.get(&id) else { return Ok(()) };
        let Some(parts) = split_partition(name) else { return Ok(()) };
        if self.consumers.remove(name).is_some_and(|known| known.epoch > EPOCH_AT_START) {
            return Err(format!("{name} is deleted after a worker has opened it"));
        }
        self.started.remove(name);
        if self.first_indexes.get(parts.consumer) == Some(&LogIndex(id.0)) {
            self.first_indexes.remove(parts.consumer);
            self.first_starts.remove(parts.consumer);
        }
        Ok(())
    }

    /// The inputs that a consumer may pass: they have left the log, and no rule kept them when it began.
    fn list_deleted_inputs(&self, passing: Passing) -> Vec<Offset> {
        let Some(rules) = self.rules.get(&passing.rules_index) else { return Vec::new() };
        let is_kept = |input: Offset, topic: &str| {
            rules.rules.iter().any(|rule| rule.matches(topic) && input >= rule.keeping.first_offset)
        };
        let end = passing.before.min(self.log_start);
        let trimmed = self.inputs.iter().take_while(|(input, _)| *input < end);
        trimmed.filter(|(input, event)| !is_kept(*input, event.topic)).map(|(input, _)| *input).collect()
    }

    fn add_events(&mut self, entry: &'a Entry) -> Result<(), String> {
        let events = entry.events().map_err(|error| error.to_string())?;
        // The last output of each consumer in this entry.
        let mut last: BTreeMap<ProducerId, Output> = BTreeMap::new();
        for (offset, event) in &events {
            let producer = events.producers().get(event.producer_slot).ok_or("an event has no producer")?;
            let Some(known) = self.consumers.get_mut(producer.name) else {
                if has_outputs(offset) && is_input(producer.name, event.topic) {
                    self.inputs.push((offset, event));
                }
                continue;
            };
            check_epoch(known, producer.epoch)?;
            let output = match event.consumer_position().filter(|_| event.topic.ends_with(".dead-letter")) {
                Some(position) => Output { input: position.prev(), attempt: 0, number: 0, count: 1 },
                None => Output::decode(event.body).ok_or("an output has a wrong body")?,
            };
            let before = last.insert(known.id, output);
            let is_next = match before.filter(|before| before.number + 1 < before.count) {
                Some(before) => output == Output { number: before.number + 1, ..before },
                None => output.number == 0 && output.input >= known.position,
            };
            if !is_next {
                return Err(format!("{output:?} of {} follows {before:?}", producer.name));
            }
            if output.number + 1 == output.count {
                move_position(known, output.input, &self.inputs)?;
                known.position = output.input.next();
            }
        }
        match last.values().find(|last| last.number + 1 < last.count) {
            Some(last) => Err(format!("the outputs after {last:?} are missing")),
            None => Ok(()),
        }
    }
}

/// # Errors
/// A position of the consumer with `next` has passed an event that isn't among those that are `done`.
pub fn check_reader(log: &[Entry], done: &BTreeSet<Offset>) -> Result<(), String> {
    let mut partitions = BTreeMap::new();
    let mut positions = BTreeMap::new();
    for entry in log {
        if let Some(open) = entry.open_producer().ok().filter(|open| open.name.starts_with(READER)) {
            let partition = split_partition(open.name).map(|parts| parts.partition);
            let id = *partitions.entry(partition).or_insert(ProducerId(entry.index().0));
            if let Some(start) = open.consumer.filter(|start| *start > Offset::ZERO) {
                positions.insert(id, (start, start));
            }
        }
        if let Ok(deleted) = entry.view().deleted_producer() {
            partitions.retain(|_, id| *id != deleted);
        }
        for to in entry.view().positions().iter().flat_map(|all| all.iter()) {
            let (_, last) = positions.entry(to.id).or_insert((to.position, to.position));
            *last = to.position.max(*last);
        }
    }
    let events = log.iter().filter_map(|entry| entry.events().ok()).flat_map(|events| events.iter());
    for (offset, event) in
        events.filter(|(offset, event)| READER_TOPICS.contains(&event.topic) && !done.contains(offset))
    {
        let id =
            partitions.get(&None).or_else(|| partitions.get(&Some(partition_of(offset, event.attributes))));
        if id.and_then(|id| positions.get(id)).is_some_and(|(first, last)| (*first..*last).contains(&offset))
        {
            return Err(format!("no program has finished event {offset}"));
        }
    }
    Ok(())
}

fn check_epoch(known: &Known, epoch: Epoch) -> Result<(), String> {
    if epoch == known.epoch { Ok(()) } else { Err(format!("{epoch:?} instead of {:?}", known.epoch)) }
}

/// Moves the position over events that need no outputs.
fn move_position(
    known: &mut Known,
    position: Offset,
    inputs: &[(Offset, EventView<'_>)],
) -> Result<(), String> {
    let next = inputs.partition_point(|(input, _)| *input < known.position);
    let is_own = |(input, event): &&(Offset, EventView<'_>)| {
        event.topic.starts_with(known.filter)
            && !known.deleted.contains(input)
            && known.partition.is_none_or(|partition| partition_of_input(*input) == partition)
    };
    match inputs[next..].iter().find(is_own) {
        Some((input, _)) if *input < position => {
            Err(format!("the position moves to {position}, without outputs for {input}"))
        }
        _ => {
            known.position = known.position.max(position);
            Ok(())
        }
    }
}
