//! Repeats the record of a test on new services, and names the cause of a difference.
//!
//! It compares outputs, replies and answers. At the end, it compares the states as the nodes do: by `hash`, or else by the saved bytes.
//! A difference doesn't show its cause. The cause follows from the mildest run that still has a difference.

use std::panic::{AssertUnwindSafe, catch_unwind};

use tercet_client::{Service, WriteState};
use tercet_core::base::ids::Sequence;
use tercet_core::entry::checked_events;
use tercet_core::protocol::client::ReplyKind;

use super::describe::{contrast, contrast_outputs, describe_event, quote};
use super::log::LoggedEvent;
use super::short::{ShortReader, ShortWriter};
use crate::service::Adapter;

/// Each restart costs the size of the state. Events and queries each have this limit.
const RESTARTS_MAX: usize = 1000;
/// A small `HashMap` often has the same order by chance, so one run shows little.
const PLAIN_RUNS: usize = 20;
/// Long tests get fewer runs of one kind, with about this many steps together.
const REPEATED_STEPS: usize = 1000;
/// The distance between restarts grows by this factor from run to run.
const DISTANCE_FACTOR: usize = 3;

const NOT_DETERMINISTIC: &str = "the service is not deterministic: look for a clock, a random number, an address, the order of a \
                                 `HashMap`, or state that `create` doesn't reset";
const QUERY_CHANGES_STATE: &str = "`query` must not change the state, because only one node runs it";
const SAVE_CHANGES_STATE: &str = "`save` and its closure must not change the state, or reuse outdated bytes, because only some nodes run them";

/// A call of the service, with its result in the first run.
pub(super) enum Step {
    Event {
        event: LoggedEvent,
        next_output: Sequence,
        outputs: Vec<u8>,
        reply_kind: ReplyKind,
        reply: Vec<u8>,
    },
    Query {
        last_offset: u64,
        request: Vec<u8>,
        answer: Vec<u8>,
    },
    /// It only compares the state. Each step gets a restart before it, so this one takes the last event's state through a snapshot.
    End {
        last_offset: u64,
        state: Summary,
    },
}

/// What the nodes compare of a state.
#[derive(PartialEq, Eq)]
pub(super) enum Summary {
    Hash(u64),
    /// `None`: the save has failed, which a restart explains better.
    Bytes(Option<Vec<u8>>),
}

pub(super) fn summarize(service: &impl Service) -> Summary {
    let save = || {
        let mut bytes = Vec::new();
        catch_panic(|| service.save()(&mut bytes).map_err(|error| error.to_string())).ok().map(|()| bytes)
    };
    service.hash().map_or_else(|| Summary::Bytes(save()), Summary::Hash)
}

impl Step {
    const fn is_event(&self) -> bool {
        matches!(self, Self::Event { .. })
    }

    fn offset_before(&self) -> u64 {
        match self {
            Self::Event { event, .. } => event.stored().offset - 1,
            Self::Query { last_offset, .. } | Self::End { last_offset, .. } => *last_offset,
        }
    }

    fn describe(&self) -> String {
        match self {
            Self::Event { event, .. } => {
                let event = event.stored();
                describe_event(event.topic, event.body, event.offset)
            }
            Self::Query { request, .. } => format!("the query {}", quote(request)),
            Self::End { .. } => "the last state".to_owned(),
        }
    }

    /// The error describes the difference from the first run.
    fn repeat<S: Service>(&self, adapter: &mut Adapter<S>) -> Result<(), String> {
        let compared = catch_panic(|| match self {
            Self::Event { event, next_output, outputs, reply, .. } => {
                compare_outputs(&adapter.apply_event(event.stored(), *next_output).bytes, outputs)?;
                match adapter.applier.reply().body {
                    found if found == reply => Ok(()),
                    found => Err(format!("has the reply {}", contrast(found, reply))),
                }
            }
            Self::Query { request, answer, .. } => match adapter.service.query(request) {
                found if found == *answer => Ok(()),
                found => Err(format!("returns {}", contrast(&found, answer))),
            },
            Self::End { state, .. } => match summarize(&adapter.service) {
                found if found == *state => Ok(()),
                Summary::Hash(_) => Err("has another `hash`".to_owned()),
                Summary::Bytes(_) => Err("is saved as other bytes, and the service has no `hash`".to_owned()),
            },
        });
        compared.map_err(|difference| format!("{} {difference}", self.describe()))
    }
}

/// Each kind adds one thing that a node can do to the kind before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Restarts {
    Plain,
    ShortWrites,
    ShortReads,
    /// The service has taken another snapshot before.
    SecondSave,
    /// The closure of `save` runs after later events.
    WriteLate,
}

impl Restarts {
    const fn advice(self) -> &'static str {
        match self {
            Self::Plain => "check `save` and `load`",
            Self::ShortWrites => "`write` can take only a part of the bytes; use `write_all` in `save`",
            Self::ShortReads => {
                "`read` can return only a part of the bytes; use `read_exact` or `read_to_end` in `load`"
            }
            Self::SecondSave => {
                "a second snapshot is wrong; `save` and its closure must not change the state, or reuse outdated bytes"
            }
            Self::WriteLate => {
                "the closure of `save` reads state that later events change; copy the state before the closure. If it has a copy, \
                 check `load`"
            }
        }
    }

    fn write(self, closure: WriteState, offset: u64) -> Result<Vec<u8>, String> {
        let mut state = Vec::new();
        catch_panic(|| {
            let written = if self >= Self::ShortWrites {
                closure(&mut ShortWriter(&mut state))
            } else {
                closure(&mut state)
            };
            written.map_err(|error| format!("fails: {error}"))
        })
        .map_err(|failure| {
            format!("at offset {offset}, the closure of `save` {failure}; {}", self.advice())
        })?;
        Ok(state)
    }

    fn load(self, service: &mut impl Service, state: &[u8]) -> Result<(), String> {
        let mut reader = ShortReader { unread: state };
        catch_panic(|| {
            let loaded = if self >= Self::ShortReads {
                service.load(&mut reader)
            } else {
                service.load(&mut reader.unread)
            };
            loaded.map_err(|error| format!("fails: {error}"))
        })?;
        match reader.unread.len() {
            0 => Ok(()),
            unread => Err(format!("leaves {unread} of {} bytes unread", state.len())),
        }
    }
}

pub(super) struct Repetition<'a, S> {
    pub create: &'a dyn Fn() -> Adapter<S>,
    pub steps: &'a [Step],
}

impl<S: Service> Repetition<'_, S> {
    /// The error is one line for the user.
    pub fn check(&self) -> Result<(), String> {
        let runs = REPEATED_STEPS.div_ceil(self.steps.len().max(1)).min(PLAIN_RUNS);
        self.check_determinism(runs)?;
        let checked = self.check_queries(runs).and_then(|()| self.check_snapshots());
        if checked.is_err() {
            // The first runs may have agreed by chance.
            self.check_determinism(PLAIN_RUNS)?;
        }
        checked
    }

    fn check_determinism(&self, runs: usize) -> Result<(), String> {
        (0..runs)
            .try_for_each(|_| self.run_with_queries(0, 1))
            .map_err(|difference| format!("in a second run, {difference}; {NOT_DETERMINISTIC}"))
    }

    /// A change by a query may show only in later answers. So some runs leave out only the earlier queries.
    fn check_queries(&self, runs: usize) -> Result<(), String> {
        let count = self.steps.iter().filter(|step| matches!(step, Step::Query { .. })).count();
        let partly = (1..count).rev().step_by(count.div_ceil(runs).max(1));
        for skipped in partly.chain([count]) {
            self.run_with_queries(skipped, 1).map_err(|difference| {
                format!("without earlier queries, {difference}; {QUERY_CHANGES_STATE}")
            })?;
        }
        self.run_with_queries(0, 2)
            .map_err(|difference| format!("with each query twice, {difference}; {QUERY_CHANGES_STATE}"))
    }

    /// Leaves out the first `skipped` queries, and asks each other query `times` times.
    fn run_with_queries(&self, mut skipped: usize, times: usize) -> Result<(), String> {
        let mut adapter = (self.create)();
        for step in self.steps {
            match step {
                Step::Event { .. } | Step::End { .. } => step.repeat(&mut adapter)?,
                Step::Query { .. } if skipped > 0 => skipped -= 1,
                Step::Query { .. } => (0..times).try_for_each(|_| step.repeat(&mut adapter))?,
            }
        }
        Ok(())
    }

    fn check_snapshots(&self) -> Result<(), String> {
        self.run_with_saves()?;
        self.check_restarts(1)?;
        let mut distance = 1;
        while distance < self.steps.len() {
            distance *= DISTANCE_FACTOR;
            if self.steps.len() / distance <= RESTARTS_MAX / DISTANCE_FACTOR {
                self.check_restarts(distance)?;
            }
        }
        Ok(())
    }

    /// For each step, whether a snapshot comes before it.
    fn choose_steps(&self, distance: usize) -> Vec<bool> {
        if distance > 1 {
            return (0..self.steps.len()).map(|number| number.is_multiple_of(distance)).collect();
        }
        let event_count = self.steps.iter().filter(|step| step.is_event()).count();
        let mut events = choose_evenly(event_count);
        let mut queries = choose_evenly(self.steps.len() - event_count);
        self.steps
            .iter()
            .filter_map(|step| if step.is_event() { events.next() } else { queries.next() })
            .collect()
    }

    /// The service continues after each snapshot, as on the node that takes it.
    fn run_with_saves(&self) -> Result<(), String> {
        let mut adapter = (self.create)();
        for (step, is_chosen) in self.steps.iter().zip(self.choose_steps(1)) {
            let closure = is_chosen.then(|| adapter.service.save());
            step.repeat(&mut adapter)
                .map_err(|difference| format!("after a snapshot, {difference}; {SAVE_CHANGES_STATE}"))?;
            // A late closure that writes its copy back would undo this step.
            if let Some(closure) = closure {
                Restarts::Plain.write(closure, step.offset_before())?;
            }
        }
        Ok(())
    }

    fn check_restarts(&self, distance: usize) -> Result<(), String> {
        let Err(failure) = self.run_with_restarts(Restarts::WriteLate, distance) else { return Ok(()) };
        for milder in [Restarts::Plain, Restarts::ShortWrites, Restarts::ShortReads, Restarts::SecondSave] {
            self.run_with_restarts(milder, distance)?;
        }
        Err(failure)
    }

    /// `distance` is the number of steps between two restarts, and between `save` and a late closure.
    fn run_with_restarts(&self, restarts: Restarts, distance: usize) -> Result<(), String> {
        let explain = |snapshot: Option<u64>, difference: String| match snapshot {
            Some(offset) => format!(
                "after a restart from a snapshot at offset {offset}, {difference}; {}",
                restarts.advice()
            ),
            None => format!("in a second run, {difference}; {}", restarts.advice()),
        };
        let is_chosen = self.choose_steps(distance);
        let mut adapter = (self.create)();
        let mut snapshot = None;
        for (number, step) in self.steps.iter().enumerate() {
            if is_chosen[number] {
                let offset = step.offset_before();
                let closure = adapter.service.save();
                if restarts == Restarts::WriteLate {
                    for later in self.steps[number..].iter().take(distance) {
                        later.repeat(&mut adapter).map_err(|difference| explain(snapshot, difference))?;
                    }
                }
                let state = restarts.write(closure, offset)?;

                // An assignment would drop the old service only after `create`.
                drop(adapter);
                adapter = (self.create)();
                snapshot = Some(offset);
                restarts
                    .load(&mut adapter.service, &state)
                    .map_err(|failure| explain(snapshot, format!("`load` {failure}")))?;
            }
            // The step comes between two snapshots, so the second one shows if `save` reuses old bytes.
            if restarts >= Restarts::SecondSave && is_chosen.get(number + 1) == Some(&true) {
                Restarts::Plain.write(adapter.service.save(), step.offset_before())?;
            }
            step.repeat(&mut adapter).map_err(|difference| explain(snapshot, difference))?;
        }
        Ok(())
    }
}

/// For each of `count` steps, whether it gets a restart. The last one always does.
fn choose_evenly(count: usize) -> impl Iterator<Item = bool> {
    let restarts_within = move |steps: usize| steps * RESTARTS_MAX / count;
    (0..count).map(move |step| restarts_within(step + 1) > restarts_within(step))
}

/// The panic has printed its own text, but that doesn't say that it came after a restart.
fn catch_panic(call: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|_| Err("panics".to_owned()))
}

fn compare_outputs(found: &[u8], expected: &[u8]) -> Result<(), String> {
    if found == expected {
        return Ok(());
    }
    let pairs = checked_events(found).zip(checked_events(expected));
    let equal = pairs.take_while(|(found, expected)| found == expected).count();
    let difference = contrast_outputs(checked_events(found).nth(equal), checked_events(expected).nth(equal));
    Err(format!("has as output {} {difference}", equal + 1))
}
