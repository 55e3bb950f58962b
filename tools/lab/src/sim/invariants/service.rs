//! The outputs in the log are those of a single service that runs over the whole log, each written once. Each valid state is
//! complete, is the state of that service, and follows its outputs.
//! No trim deletes what the last valid state needs. Each reply is that of the single service, and a replay finds no difference.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::archive::is_erased;
use super::{End, Invariant};
use crate::sim::workload::{SERVICE, ServiceKind, plan_counter, replay_counter};
use tercet::agent::service::{Machine, StateMachine, load_state};
use tercet::base::checksum::hash64;
use tercet::base::ids::{LogIndex, Offset, Sequence};
use tercet::entry::{
    BLANK_LETTER_ATTRIBUTE, Entry, EntryKind, Erasure, EventView, LETTER_OFFSET_ATTRIBUTE, LogStart, Proof,
    StatePart, checked_events,
};
use tercet::protocol::child::{Input, Rules};

#[derive(Default)]
pub(super) struct Service {
    /// The hash of each reply that a caller has received, by the offset of its call.
    replies: BTreeMap<Offset, u64>,
}

impl Invariant for Service {
    fn name(&self) -> &'static str {
        "outputs and states of the service"
    }

    fn note_service_reply(&mut self, offset: Offset, body_hash: u64) {
        self.replies.insert(offset, body_hash);
    }

    fn finish(&mut self, end: &End) -> Result<(), String> {
        let log = end.log();
        let Some(start) = log.iter().find_map(|entry| entry.open_producer().ok()?.service) else {
            return Ok(());
        };
        let mut reference = Reference::new(log, &self.replies, start);
        for entry in &log[start.index.0 as usize - 1..] {
            reference.add(entry).map_err(|what| format!("entry {}: {what}", entry.index()))?;
        }
        match reference.expected.len() {
            missing @ 1.. if !end.is_state_lost => {
                Err(format!("the last {missing} outputs are not in the log"))
            }
            _ => replay_counter(log).map_err(|error| format!("a replay fails: {error}")),
        }
    }
}

fn create_machine() -> Box<dyn StateMachine> {
    match (plan_counter(ServiceKind::Sorted, Arc::default(), None).create)(Arc::new(|| false)) {
        Ok(Machine::Program(program)) => program,
        _ => unreachable!("the reference is a program"),
    }
}

struct Reference<'a> {
    log: &'a [Entry],
    replies: &'a BTreeMap<Offset, u64>,
    machine: Box<dyn StateMachine>,
    rules: Rules,
    /// Encoded outputs that the log doesn't have yet.
    expected: VecDeque<Vec<u8>>,
    next_output: Sequence,
    /// The next output and the summary of the state, before each entry at which a save has begun.
    states: BTreeMap<LogIndex, Option<(Sequence, Vec<u8>)>>,
    needed: LogIndex,
    erasures: Vec<Erasure>,
}

impl<'a> Reference<'a> {
    fn new(log: &'a [Entry], replies: &'a BTreeMap<Offset, u64>, start: LogStart) -> Self {
        let parts = log.iter().filter_map(|entry| entry.view().state_part().ok());
        Self {
            log,
            replies,
            machine: create_machine(),
            rules: Rules::WithCalls,
            expected: VecDeque::new(),
            next_output: Sequence(1),
            states: parts.map(|(part, _)| (part.next_index, None)).collect(),
            needed: start.index,
            erasures: Vec::new(),
        }
    }

    fn add(&mut self, entry: &Entry) -> Result<(), String> {
        if let Some(state) = self.states.get_mut(&entry.index()) {
            *state = Some((self.next_output, self.machine.query(&[])?));
        }
        if let Some(start) = entry.view().trim().ok().filter(|start| start.index > self.needed) {
            return Err(format!("the log starts at {}, but the service needs {}", start.index, self.needed));
        }
        let is_own = |part: &StatePart| self.log[part.id.0 as usize - 1].open_producer().is_ok();
        if let Some((last, proof)) =
            entry.view().state_part().ok().filter(|(part, _)| part.is_last() && is_own(part))
        {
            self.check_state(&last, Proof::from_bytes(proof).ok_or("an unknown proof")?, entry.index())?;
            self.needed = self.needed.max(last.next_index);
        }
        if let Ok(configuration) = entry.configuration() {
            self.erasures.extend(&configuration.archive.erasures);
        }
        if entry.header().kind == EntryKind::Tick {
            self.rules = Rules::WithFinalRejections;
        }
        let Ok(events) = entry.events() else { return Ok(()) };
        for (offset, event) in &events {
            let producer =
                events.producers().get(event.producer_slot).ok_or("an event has no producer")?.name;
            if producer == SERVICE {
                self.check_output(&event)?;
                continue;
            }
            let input = Input {
                offset,
                index: entry.index(),
                written_unix_ns: entry.header().timestamp_unix_ns,
                producer,
                event,
                is_replayed: false,
                is_skipped: false,
                rules: self.rules,
            };
            for output in checked_events(&self.machine.apply(&input, self.next_output)?) {
                self.expected.push_back(output.encoded.to_vec());
                self.next_output = self.next_output.next();
            }
            self.check_reply(offset)?;
        }
        Ok(())
    }

    fn check_reply(&self, offset: Offset) -> Result<(), String> {
        match self.replies.get(&offset) {
            Some(received) if *received != hash64(0, self.machine.reply().body) => {
                Err(format!("the reply to the call at offset {offset} is not that of a single service"))
            }
            _ => Ok(()),
        }
    }

    fn check_output(&mut self, stored: &EventView<'_>) -> Result<(), String> {
        let bytes = self.expected.pop_front().unwrap_or_default();
        let producer_slot = stored.producer_slot;
        let encoded = stored.encoded;
        match checked_events(&bytes).next() {
            Some(expected) if *stored == (EventView { producer_slot, encoded, ..expected }) => Ok(()),
            Some(expected) if self.is_blank_letter_for(stored, &expected) => Ok(()),
            _ => Err(format!("output {} is not that of a single service", stored.sequence)),
        }
    }

    /// The leader stores a blank letter if the event was erased before its letter arrived.
    fn is_blank_letter_for(&self, stored: &EventView<'_>, letter: &EventView<'_>) -> bool {
        let original = letter.attributes.find_offset(LETTER_OFFSET_ATTRIBUTE);
        stored.attributes.get(BLANK_LETTER_ATTRIBUTE).is_some()
            && (stored.topic, stored.sequence) == (letter.topic, letter.sequence)
            && original.is_some_and(|original| is_erased(&self.erasures, letter, original))
    }

    fn check_state(&self, last: &StatePart, proof: Proof, index: LogIndex) -> Result<(), String> {
        if last.next_output.0 + self.expected.len() as u64 > self.next_output.0 {
            return Err(format!("a state counts before output {} is in the log", last.next_output.prev()));
        }
        let mut found = Vec::new();
        for entry in &self.log[last.first_part.0 as usize - 1..index.0 as usize] {
            if let Ok((part, bytes)) = entry.view().state_part()
                && !part.is_last()
                && (part.save, part.position) == (last.save, found.len() as u64)
            {
                found.extend_from_slice(bytes);
            }
        }
        if proof != Proof::Agreed {
            return Err(format!("a state counts with the proof {proof:?}"));
        }
        let mut machine = create_machine();
        load_state(proof, &mut &found[..], |state| machine.load(state))
            .map_err(|text| format!("a state counts that can't be loaded: {text}"))?;
        let summary = machine.query(&[])?;
        let expected = self.states.get(&last.next_index).and_then(Option::as_ref);
        let is_right = found.len() as u64 == last.position
            && expected.is_some_and(|(next_output, expected)| {
                *next_output == last.next_output && *expected == summary
            });
        is_right.ok_or_else(|| "a state counts that lacks a part, or differs".to_owned())
    }
}
