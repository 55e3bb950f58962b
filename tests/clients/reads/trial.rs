//! Chooses the reads of a history, and compares their outcomes with the model.

use std::fmt::Debug;

use tercet::Cluster;

use super::choices::{Choices, KEYS, PARTITIONS};
use super::doors::{Door, Doors, Failure, Outcome, Read, Warnings};
use super::history::StoppedConsumer;
use super::model::{End, Fate, Model, Need, Reader, Start, Target};

/// What a run has tried.
#[derive(Default, Debug)]
pub struct Counts {
    pub reads: usize,
    pub events: usize,
    pub resets: usize,
    /// The reads that have failed as the model predicts.
    pub errors: usize,
    pub given_up_warnings: usize,
    pub lost_starts: usize,
}

pub struct Trial<'a> {
    pub doors: Doors<'a>,
    pub client: Cluster,
    pub model: Model,
    pub choices: Choices,
    pub counts: &'a mut Counts,
    pub disagreements: Vec<String>,
}

/// The door and the model disagree, so the state of the consumer is unknown.
struct Disagreement;

impl Trial<'_> {
    fn disagree(&mut self, action: &dyn Debug, problem: &str) -> Disagreement {
        self.disagreements.push(format!("{action:?}\n    {problem}"));
        Disagreement
    }

    /// An offset from the reader's next one on. Faults are most likely at its archived events, and at the ends of the archive's parts.
    fn pick_offset(&mut self, reader: &Reader) -> u64 {
        let model = &self.model;
        let all = reader.next..model.next_offset() + 1;
        let is_border =
            |offset: u64| offset == model.log_start || model.is_lost(offset) != model.is_lost(offset - 1);
        let is_near_border = |offset: &u64| is_border(*offset) || is_border(offset + 1);
        let archived = model.events.iter().filter(|it| reader.wants(it) && it.fate == Fate::Archived);
        let preferred = match self.choices.between(0..4) {
            0 => Vec::new(),
            1 => Vec::from_iter(all.clone().filter(is_near_border)),
            _ => Vec::from_iter(archived.map(|it| it.offset)),
        };
        let offset =
            if preferred.is_empty() { self.choices.between(all) } else { self.choices.pick(&preferred) };
        model.find_jump(offset).map_or(offset, |jump| jump.end)
    }

    /// The time of the event at such an offset, or directly after it.
    fn pick_time(&mut self, door: Door, reader: &Reader) -> u64 {
        let offset = self.pick_offset(reader).min(self.model.next_offset() - 1);
        let event = self.model.events[offset as usize - 1..].iter().find(|it| it.fate != Fate::Skipped);
        let written_ns = event.expect("events follow each jump").written_ns;
        (written_ns / door.time_unit_ns() + self.choices.between(0..2)) * door.time_unit_ns()
    }

    fn pick_start(&mut self, door: Door, reader: &Reader) -> Start {
        let reader = reader.continue_at(1);
        match self.choices.between(0..3) {
            0 => Start::Earliest,
            1 => Start::Offset(self.pick_offset(&reader)),
            _ => Start::Time(self.pick_time(door, &reader)),
        }
    }

    pub fn try_subscriber(&mut self, door: Door) {
        let is_kafka = door == Door::Kafka;
        let filter = match is_kafka {
            true => vec![self.choices.filter_part(&self.model, |part| !part.contains('*'))],
            false => self.choices.filter(&self.model),
        };
        let reader = Reader::new(filter);
        let start = self.pick_start(door, &reader);
        let mut reader = if is_kafka {
            self.model.start_in_kafka(&reader, start)
        } else {
            self.model.start(&reader, start)
        };
        let end = match self.choices.between(0..3) {
            1 if !is_kafka => End::Offset(self.pick_offset(&reader)),
            2 if !is_kafka => End::Time(self.pick_time(door, &reader)),
            _ => End::OfLog,
        };
        // Two of these are only the beginning of a key, and longer than a key.
        let key = (!is_kafka && self.choices.is_one_in(2))
            .then(|| self.choices.pick(&[KEYS, KEYS, &["ad", "adam"]].concat()));
        reader.key = key;
        let read = Read { door, key, partition: 0, consumer: None, filter: &reader.filter, start, end };
        let _ = self.read(&read, &reader);
    }

    pub fn try_partition(&mut self) {
        let door = Door::Kafka;
        let filter = vec![self.choices.filter_part(&self.model, |part| !part.contains('*'))];
        let partition = self.choices.between(0..PARTITIONS);
        let mut reader = Reader::new(filter);
        reader.partition = Some(partition);
        let start = self.pick_start(door, &reader);
        let reader = self.model.start_in_kafka(&reader, start);
        let read = Read {
            door,
            key: None,
            partition,
            consumer: None,
            filter: &reader.filter,
            start,
            end: End::OfLog,
        };
        let _ = self.read(&read, &reader);
    }

    /// Starts a reader that has seen lost events. Only Kafka's readers continue.
    pub fn try_lost_start(&mut self, door: Door) {
        let Some(jump) = self.model.jumps.last().cloned() else { return };
        let start = Start::Offset(self.choices.between(jump.start + 1..jump.end));
        let filter =
            vec![self.choices.filter_part(&self.model, |part| door != Door::Kafka || !part.contains('*'))];
        let read =
            Read { door, key: None, partition: 0, consumer: None, filter: &filter, start, end: End::OfLog };
        if door == Door::Kafka {
            let _ = self.read(&read, &self.model.start_in_kafka(&Reader::new(filter.clone()), start));
            return;
        }
        self.counts.lost_starts += 1;
        let outcome = self.doors.read(&read);
        let error = outcome.failure.as_ref().map_or("no error", Failure::text);
        if !outcome.events.is_empty() || !error.contains(&format!("new events begin at offset {}", jump.end))
        {
            self.disagree(&read, &format!("got {} events and: {error}", outcome.events.len()));
        }
    }

    fn read(&mut self, read: &Read<'_>, reader: &Reader) -> Result<Outcome, Disagreement> {
        let expected = self.model.read(reader, read.end);
        let mut outcome = self.doors.read(read);
        let offsets = Vec::from_iter(outcome.events.iter().map(|event| event.offset));
        self.counts.reads += 1;
        self.counts.events += offsets.len();
        self.counts.errors += usize::from(outcome.failure.is_some());
        let is_right = match &outcome.failure {
            None => offsets == expected.offsets && !expected.must_fail,
            Some(Failure::Missing(_)) => {
                expected.offsets.starts_with(&offsets) && expected.may_fail_after.contains(&offsets.len())
            }
            Some(Failure::Other(_)) => false,
        };
        if !is_right {
            let error = outcome.failure.as_ref().map_or("no error", Failure::text);
            let problem = format!("from {} on: {expected:?}\n    got {offsets:?} and: {error}", reader.next);
            return Err(self.disagree(read, &problem));
        }
        if let Some(event) =
            outcome.events.iter().find(|it| it.body != self.model.events[it.offset as usize - 1].body)
        {
            return Err(
                self.disagree(read, &format!("offset {} has the body {:?}", event.offset, event.body))
            );
        }
        let has_started = outcome.failure.is_none() || !offsets.is_empty();
        if has_started {
            if read.door == Door::Kafka {
                outcome.warnings = self.doors.find_kafka_warnings(reader.given_up_warning == Need::Always);
            }
            self.check_warnings(read, reader, &outcome.warnings)?;
        }
        Ok(outcome)
    }

    fn check_warnings(
        &mut self,
        action: &dyn Debug,
        reader: &Reader,
        got: &Warnings,
    ) -> Result<(), Disagreement> {
        self.counts.given_up_warnings += got.given_up;
        let need = reader.given_up_warning;
        if got.given_up <= 1 && need.allows(got.given_up == 1) && got.others == 0 {
            return Ok(());
        }
        let problem = format!("warning of losses: {need:?}; got: {}", got.text.trim_end());
        Err(self.disagree(action, &problem))
    }

    pub fn try_new_consumer(&mut self, name: &str, door: Door) {
        let reader = Reader::new(self.choices.consumer_filter(&self.model));
        let start = self.pick_start(door, &reader);
        let reader = self.model.start(&reader, start);
        let has_events = self.model.events.iter().any(|it| reader.wants(it));
        if has_events && let Ok(Some(reader)) = self.consume(name, door, start, &reader, true) {
            let _ = self.continue_consumer(name, reader);
        }
    }

    pub fn try_stopped_consumer(&mut self, StoppedConsumer { name, reader }: &StoppedConsumer) {
        if let Ok(Some(reader)) = self.follow_position(name, name, reader) {
            let _ = self.continue_consumer(name, reader);
        }
    }

    /// Reads and resets, each time through another door. At the end, it follows the advice of errors.
    fn continue_consumer(&mut self, name: &str, mut reader: Reader) -> Result<(), Disagreement> {
        if !self.choices.is_one_in(4) {
            reader = self.resume(name, &reader, false)?;
        }
        let door = self.choices.pick(&Door::OF_RESETS);
        let any_start = self.pick_start(door, &reader);
        let offset = self.pick_offset(&reader.continue_at(1));
        for to in [any_start, Start::Offset(offset)] {
            reader = self.reset(name, door, Target::Start(to), &reader)?;
            let may_pause = self.choices.is_one_in(3);
            reader = self.resume(name, &reader, may_pause)?;
        }
        if self.model.read(&reader, End::OfLog).must_fail {
            reader = self.reset(name, door, Target::Next, &reader)?;
        }
        self.resume(name, &reader, false).map(drop)
    }

    fn resume(&mut self, name: &str, reader: &Reader, may_pause: bool) -> Result<Reader, Disagreement> {
        let door = self.choices.pick(&Door::OF_CONSUMERS);
        let resumed = self.consume(name, door, Start::Earliest, reader, may_pause)?;
        resumed.ok_or_else(|| self.disagree(&name, "the consumer has lost its position"))
    }

    /// Reads up to the consumer's last event, or an earlier one. Returns the consumer at its new position, if it has one.
    fn consume(
        &mut self,
        name: &str,
        door: Door,
        start: Start,
        reader: &Reader,
        may_pause: bool,
    ) -> Result<Option<Reader>, Disagreement> {
        let stored = self.model.events.iter().filter(|it| reader.wants(it) && it.is_stored());
        let offsets = Vec::from_iter(stored.map(|it| it.offset));
        let Some(last) = offsets.last().copied() else { return Ok(Some(reader.clone())) };
        let last = if may_pause { self.choices.pick(&offsets) } else { last };
        let read = Read {
            door,
            key: None,
            partition: 0,
            consumer: Some(name),
            filter: &reader.filter,
            start,
            end: End::Offset(last + 1),
        };
        let outcome = self.read(&read, reader)?;
        let next = outcome.events.last().map_or(reader.next, |event| event.offset + 1);
        self.follow_position(&read, name, &reader.continue_at(next))
    }

    /// The consumer at its stored position, if it has one.
    fn follow_position(
        &mut self,
        action: &dyn Debug,
        name: &str,
        reader: &Reader,
    ) -> Result<Option<Reader>, Disagreement> {
        let position = match self.client.consumer_status(name) {
            Err(tercet::Error::UnknownConsumer { .. }) => None,
            status => status.expect("a leader").position,
        };
        position.map(|position| self.check_position(action, reader, position)).transpose()
    }

    /// A stored position can differ from the model's, but only by events that the consumer doesn't get.
    fn check_position(
        &mut self,
        action: &dyn Debug,
        reader: &Reader,
        position: u64,
    ) -> Result<Reader, Disagreement> {
        let earlier = reader.continue_at(reader.next.min(position));
        let between = self.model.read(&earlier, End::Offset(reader.next.max(position)));
        let skips_error = between.must_fail && position > reader.next;
        if !between.offsets.is_empty() || skips_error {
            let problem =
                format!("its position is {position} instead of {}; between them: {between:?}", reader.next);
            return Err(self.disagree(action, &problem));
        }
        Ok(reader.continue_at(position))
    }

    fn reset(&mut self, name: &str, door: Door, to: Target, before: &Reader) -> Result<Reader, Disagreement> {
        let action = format!("{door:?} resets {name} of {:?} from {} to {to:?}", before.filter, before.next);
        let find_position = |client: &Cluster| client.consumer_status(name).expect("a consumer").position;
        let outcome = self.doors.reset(door, name, to);
        self.counts.resets += 1;
        let position = find_position(&self.client);
        let reader = self.model.reset(before, to);
        if to == Target::Start(Start::Earliest) {
            let needs_choice = outcome.failure.as_ref().is_some_and(|it| it.text().contains("--to next"));
            if !self.model.needs_choice(before).allows(needs_choice) {
                return Err(self.disagree(&action, &format!("the outcome is {:?}", outcome.failure)));
            }
            if needs_choice && position == Some(before.next) {
                let choice = self.choices.pick(&[Target::Next, Target::Rewind]);
                return self.reset(name, Door::Command, choice, before);
            }
        }
        match &outcome.failure {
            None => {}
            Some(Failure::Missing(_)) if reader.may_be_refused && position == Some(before.next) => {
                return Ok(before.clone());
            }
            Some(failure) => return Err(self.disagree(&action, failure.text())),
        }
        self.check_warnings(&action, &reader, &outcome.warnings)?;
        if self.choices.is_one_in(3) {
            let repeated = self.doors.reset(door, name, to);
            let new_position = find_position(&self.client);
            if repeated.failure.is_some() || new_position != position {
                let problem = format!(
                    "a repetition moves it from {position:?} to {new_position:?}: {:?}",
                    repeated.failure
                );
                return Err(self.disagree(&action, &problem));
            }
        }
        let position = position.ok_or_else(|| self.disagree(&action, "it has no position"))?;
        self.check_position(&action, &reader, position)
    }
}
