//! Applies a stored log to a service, and compares the outputs.
//!
//! Publishing real events in a test gives them other offsets, times and producers, and so other results. A replay instead does what a node
//! does after a start: it loads a snapshot, and passes the later entries to the node's adapter and [`KeptOutputs`].
//!
//! `survey` first finds the snapshots. Outputs can lie far behind their events, so the replay then reads the log at two places, and keeps
//! only the outputs of one event. Fired timers are events in the log. The waiting ones are rows, so the tables are rebuilt at the end.

mod difference;
mod error;
mod source;
mod survey;

pub use self::error::{Difference, ReplayError};
pub use self::source::ReplaySource;

use std::collections::VecDeque;
use std::ops::RangeBounds;
use std::panic::{AssertUnwindSafe, catch_unwind};

use tercet_client::Service;
use tercet_core::base::ids::{Offset, ProducerId, Sequence};
use tercet_core::entry::{
    Entry, EntryHeader, EntryKind, EventView, LogStart, REPLY_ATTRIBUTE, checked_events,
};
use tercet_core::protocol::child::{Input, Rules};
use tercet_core::protocol::client::ReplyView;

use self::difference::Mismatch;
use self::source::{Entries, StoredLog, decode_events, list_with_producers};
use self::survey::{Plan, Start, Survey, TablesPlan};
use super::log::Log;
use crate::agent::service::{KeptOutputs, StateMachine, first_rules, load_state};
use crate::service::Adapter;
use crate::tables::Tables;

/// Where a test continues after a replay.
pub(super) struct Continued {
    pub log: Log,
    pub next_output: Sequence,
}

/// Gets the offset and the reply of each call.
type OnReply<'a> = &'a mut dyn FnMut(Offset, ReplyView<'_>);

/// `machine` has a new service.
pub(super) fn replay(
    name: &str,
    machine: &mut dyn StateMachine,
    source: ReplaySource<'_>,
    range: &impl RangeBounds<u64>,
) -> Result<Continued, ReplayError> {
    let (log, survey) = StoredLog::open(source)?;
    let mut run = Run::start(&log, &survey, survey.plan(name, range)?, machine)?;
    let last = run.apply_range(&mut |_, _| ())?;
    Ok(Continued { log: run.continue_log(name, &last)?, next_output: run.kept.next_output() })
}

/// The events that a replay has applied.
pub struct Replayed {
    pub first: Offset,
    pub end: Offset,
}

/// For `tercet service replay`.
pub fn replay_machine(
    name: &str,
    machine: &mut dyn StateMachine,
    source: ReplaySource<'_>,
    range: &impl RangeBounds<u64>,
    on_reply: OnReply<'_>,
) -> Result<Replayed, ReplayError> {
    let (log, survey) = StoredLog::open(source)?;
    let mut run = Run::start(&log, &survey, survey.plan(name, range)?, machine)?;
    run.apply_range(on_reply)?;
    Ok(Replayed { first: run.plan.start.next.offset, end: run.plan.end })
}

/// For the simulator: replays a whole log in parts, each with a new service, from one snapshot to the next.
pub fn replay_from_each_snapshot<S: Service>(
    name: &str,
    create: impl Fn() -> S,
    entries: &[Entry],
) -> Result<(), ReplayError> {
    let (log, survey) = StoredLog::from_entries(entries)?;
    for plan in survey.plan_each_start(name)? {
        Run::start(&log, &survey, plan, &mut Adapter::new(name.into(), create()))?
            .apply_range(&mut |_, _| ())?;
    }
    Ok(())
}

struct StoredOutput {
    offset: Offset,
    encoded: Vec<u8>,
}

impl StoredOutput {
    fn view(&self) -> EventView<'_> {
        checked_events(&self.encoded).next().expect("the bytes are one event")
    }
}

/// Reads the outputs of a service from the log.
struct StoredOutputs<'a> {
    entries: Entries<'a>,
    id: ProducerId,
    /// The remaining outputs of the last entry.
    of_entry: VecDeque<StoredOutput>,
}

impl StoredOutputs<'_> {
    fn read_next(&mut self) -> Result<Option<StoredOutput>, ReplayError> {
        while self.of_entry.is_empty()
            && let Some(entry) = self.entries.read_next()?
        {
            let Some(events) = decode_events(&entry)? else { continue };
            let own = list_with_producers(&events).filter(|(_, producer, _)| producer.id == self.id);
            self.of_entry.extend(
                own.map(|(offset, _, event)| StoredOutput { offset, encoded: event.encoded.to_vec() }),
            );
        }
        Ok(self.of_entry.pop_front())
    }
}

struct Run<'a> {
    log: &'a StoredLog,
    survey: &'a Survey,
    plan: Plan,
    machine: &'a mut dyn StateMachine,
    outputs: StoredOutputs<'a>,
    /// It is empty between two events.
    kept: KeptOutputs,
    rules: Rules,
    /// The event of the last equal output.
    first_suspect: LogStart,
    /// The encoded rows among the outputs that the log lacks at its end. They can be timers.
    unwritten_rows: Vec<u8>,
}

impl<'a> Run<'a> {
    /// Loads the plan's snapshot, if it has one.
    fn start(
        log: &'a StoredLog,
        survey: &'a Survey,
        plan: Plan,
        machine: &'a mut dyn StateMachine,
    ) -> Result<Self, ReplayError> {
        let start = plan.start;
        let mut rules = first_rules(start.proof);
        if let Some(snapshot) = start.snapshot {
            let loaded = log.load_snapshot(snapshot, |state| {
                load_state(start.proof, state, |state| machine.load(state))
            })?;
            let offset = start.next.offset.prev();
            (_, rules) = loaded.map_err(|text| {
                ReplayError::Stopped(format!("cannot load the snapshot at offset {offset}: {text}"))
            })?;
        }

        let mut kept = KeptOutputs::default();
        kept.restart(start.next_output);
        Ok(Self {
            outputs: StoredOutputs {
                entries: log.entries_from(start.next.index),
                id: start.id,
                of_entry: VecDeque::new(),
            },
            log,
            survey,
            plan,
            machine,
            kept,
            rules,
            first_suspect: start.next,
            unwritten_rows: Vec::new(),
        })
    }

    /// Returns the last entry of the range.
    fn apply_range(&mut self, on_reply: OnReply<'_>) -> Result<EntryHeader, ReplayError> {
        let mut entries = self.log.entries_from(self.plan.start.next.index);
        let mut last = None;
        while let Some(entry) = entries.read_next()? {
            if last.is_none() || entry.header().base_offset < self.plan.end {
                last = Some(*entry.header());
            }
            if !self.apply_entry(&entry, on_reply)? {
                self.check_next_output()?;
                break;
            }
        }
        Ok(last.expect("a start lies before the entry that names it"))
    }

    /// Outputs can follow the end of the range. Only its timestamp shows whether the next one belongs to an event of the range.
    fn check_next_output(&mut self) -> Result<(), ReplayError> {
        let stored = loop {
            match self.outputs.read_next()? {
                Some(stored) if stored.view().sequence < self.kept.next_output() => {}
                Some(stored) => break stored,
                None => return Ok(()),
            }
        };
        let mut last_cause = None;
        let mut entries = self.log.entries_from(self.first_suspect.index);
        while let Some(entry) = entries.read_next()?.filter(|it| it.header().base_offset < stored.offset) {
            let has_same_time = entry.header().timestamp_unix_ns == stored.view().timestamp_unix_ns;
            let Some(events) = decode_events(&entry)?.filter(|_| has_same_time) else { continue };
            let inputs =
                list_with_producers(&events).filter(|(_, producer, _)| producer.id != self.outputs.id);
            last_cause = inputs.last().map(|(offset, ..)| offset).or(last_cause);
        }
        match last_cause.filter(|cause| *cause < self.plan.end) {
            Some(cause) => Err(self.report(None, Some((stored.offset, stored.view())), cause)),
            None => Ok(()),
        }
    }

    /// Returns false at the first event after the range that is no output.
    fn apply_entry(&mut self, entry: &Entry, on_reply: OnReply<'_>) -> Result<bool, ReplayError> {
        let id = self.plan.start.id;
        if entry.header().kind == EntryKind::Tick {
            self.rules = Rules::WithFinalRejections;
        } else if entry.view().comparison().is_ok_and(|comparison| comparison.id == id) {
            self.rules = self.rules.max(Rules::WithCalls);
        }
        let Some(events) = decode_events(entry)? else { return Ok(true) };
        for (offset, producer, event) in list_with_producers(&events) {
            if producer.id == id {
                // All earlier events are applied, so the service must have computed this output already.
                if self.kept.compare(offset, &event).is_err() {
                    return Err(self.report(None, Some((offset, event)), offset.prev()));
                }
            } else if offset < self.plan.end {
                self.apply_event(&Input {
                    offset,
                    index: entry.index(),
                    written_unix_ns: entry.header().timestamp_unix_ns,
                    producer: producer.name,
                    event,
                    is_replayed: entry.index().0 < id.0,
                    is_skipped: self.survey.skips.iter().any(|skips| skips.of(id).contains(&offset)),
                    rules: self.rules,
                })?;
                if event.attributes.get(REPLY_ATTRIBUTE).is_some() {
                    on_reply(offset, self.machine.reply());
                }
            } else {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn apply_event(&mut self, input: &Input<'_>) -> Result<(), ReplayError> {
        // The panic has printed its own text, which can quote an erased event.
        let offset = input.offset;
        let applied = catch_unwind(AssertUnwindSafe(|| self.machine.apply(input, self.kept.next_output())))
            .map_err(|_| ReplayError::Stopped(format!("the service panics at offset {offset}")))?
            .map_err(|text| ReplayError::Stopped(format!("the service stops at offset {offset}: {text}")))?;
        if applied.is_empty() {
            return Ok(());
        }
        self.kept.add(&applied);
        let mut computed = checked_events(&applied).peekable();
        while let Some(own) = computed.peek().copied() {
            let Some(stored) = self.outputs.read_next()? else { break };
            if self.kept.compare(stored.offset, &stored.view()).is_err() {
                return Err(self.report(Some(own), Some((stored.offset, stored.view())), input.offset));
            }
            // Earlier sequences belong to events in the snapshot.
            if computed.next_if(|own| own.sequence == stored.view().sequence).is_some() {
                self.first_suspect = LogStart { index: input.index, offset: input.offset };
            }
            if self.outputs.of_entry.is_empty() && self.kept.end_entry(stored.offset.next()).is_err() {
                return Err(self.report(computed.next(), None, input.offset));
            }
        }

        if computed.peek().is_some() && input.offset < self.plan.complete_before {
            return Err(self.report(computed.next(), None, input.offset));
        }
        computed
            .filter(|output| output.row().is_some())
            .for_each(|row| self.unwritten_rows.extend(row.encoded));
        self.kept.restart(self.kept.next_output());
        Ok(())
    }

    fn report(
        &self,
        computed: Option<EventView<'_>>,
        stored: Option<(Offset, EventView<'_>)>,
        last_suspect: Offset,
    ) -> ReplayError {
        let mismatch = Mismatch { computed, stored, first_suspect: self.first_suspect, last_suspect };
        match mismatch.explain(self.log, self.plan.start.id, &self.survey.rules) {
            Ok(difference) => ReplayError::Difference(Box::new(difference)),
            Err(error) => error,
        }
    }

    /// The test's log after the range. It has all outputs of the range, also those that the stored log has later, or lacks.
    fn continue_log(&self, name: &str, last: &EntryHeader) -> Result<Log, ReplayError> {
        let end = self.plan.end;
        let tables = match self.survey.plan_tables(end) {
            TablesPlan::Empty => Ok(Tables::default()),
            TablesPlan::From(start) => Ok(self.rebuild_tables(&start)?),
            TablesPlan::Missing(Some(first)) => {
                Err(format!("end the range at offset {} or later", first.prev()))
            }
            TablesPlan::Missing(None) => Err("use another source".to_owned()),
        };
        let mut log = Log::after_replay(tables, last, end.prev());

        let mut outputs = StoredOutputs {
            entries: self.log.entries_from(last.index),
            id: self.plan.start.id,
            of_entry: VecDeque::new(),
        };
        while let Some(output) =
            outputs.read_next()?.filter(|output| output.view().sequence < self.kept.next_output())
        {
            if output.offset >= end {
                log.append(&name.into(), &output.encoded);
            }
        }
        log.append(&name.into(), &self.unwritten_rows);
        Ok(log)
    }

    fn rebuild_tables(&self, start: &Start) -> Result<Tables, ReplayError> {
        let mut tables = Tables::default();
        if let Some(snapshot) = start.snapshot {
            let loaded = self.log.load_snapshot(snapshot, |state| tables.read_snapshot(state))?;
            loaded.map_err(|error| {
                ReplayError::Unusable(format!("cannot load the snapshot of the tables: {error}"))
            })?;
        }
        let end = self.plan.end;
        let mut entries = self.log.entries_from(start.next.index);
        while let Some(entry) = entries.read_next()?.filter(|entry| entry.header().base_offset < end) {
            let Some(events) = decode_events(&entry)? else { continue };
            for (offset, producer, event) in
                list_with_producers(&events).take_while(|(offset, ..)| *offset < end)
            {
                tables.apply_event(&event, producer.name, offset.0, entry.header().log_time_ns);
            }
        }
        Ok(tables)
    }
}
