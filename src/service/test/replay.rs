//! Repeats the record of a test on new services, and names the cause of a difference.
//!
//! Two correct snapshots of one state can differ, for example in the order of a `HashMap`. So this compares only outputs and answers.
//! A difference doesn't show its cause. The cause follows from the mildest kind of [`Restarts`] that still has a difference.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::log::LoggedEvent;
use crate::base::ids::Sequence;
use crate::entry::{DEAD_LETTER_SUFFIX, EventView, checked_events};
use crate::service::{Adapter, Service};

/// Each restart costs the size of the state. Events and queries each have this limit.
const RESTARTS_MAX: usize = 1000;
/// A small `HashMap` often has the same order by chance. So this many more runs must agree before snapshots get the blame.
const CONFIRMING_RUNS: usize = 20;
const SHOWN_BYTES_MAX: usize = 200;

/// A call of the service, with its result in the first run.
pub(super) enum Step {
    Event { event: LoggedEvent, next_output: Sequence, outputs: Vec<u8> },
    Query { last_offset: u64, request: Vec<u8>, answer: Vec<u8> },
}

impl Step {
    const fn is_event(&self) -> bool {
        matches!(self, Self::Event { .. })
    }

    fn offset_before(&self) -> u64 {
        match self {
            Self::Event { event, .. } => event.stored().offset - 1,
            Self::Query { last_offset, .. } => *last_offset,
        }
    }

    fn describe(&self) -> String {
        match self {
            Self::Event { event, .. } => {
                let event = event.stored();
                format!("the event {} of '{}' at offset {}", quote(event.body), event.topic, event.offset)
            }
            Self::Query { request, .. } => format!("the query {}", quote(request)),
        }
    }

    /// The error describes the difference from the first run.
    fn repeat<S: Service>(&self, adapter: &mut Adapter<S>) -> Result<(), String> {
        let compared = catch_panic(|| match self {
            Self::Event { event, next_output, outputs } => {
                compare_outputs(&adapter.apply_event(event.stored(), *next_output).bytes, outputs)
            }
            Self::Query { request, answer, .. } => match adapter.service.query(request) {
                found if found == *answer => Ok(()),
                found => Err(format!("returns {}", contrast(&found, answer))),
            },
        });
        compared.map_err(|difference| format!("{} {difference}", self.describe()))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Restarts {
    None,
    /// The closure of `save` runs at once.
    WriteAtOnce,
    /// The closure runs after the next event, as it can in a node.
    WriteLate,
}

impl Restarts {
    const fn advice(self) -> &'static str {
        match self {
            Self::None => {
                "the service is not deterministic: look for a clock, a random number, an address, the order of a `HashMap`, or state \
                 that `create` doesn't reset"
            }
            Self::WriteAtOnce => "check `save` and `load`",
            Self::WriteLate => {
                "the closure of `save` reads state that later events change; copy the state before the closure"
            }
        }
    }
}

pub(super) struct Replay<'a, S> {
    pub create: &'a dyn Fn() -> Adapter<S>,
    pub steps: &'a [Step],
}

impl<S: Service> Replay<'_, S> {
    /// The error is one line for the user.
    pub fn check(&self) -> Result<(), String> {
        self.run(Restarts::None)?;
        let Err(failure) = self.run(Restarts::WriteLate) else { return Ok(()) };
        for _ in 0..CONFIRMING_RUNS {
            self.run(Restarts::None)?;
        }
        self.run(Restarts::WriteAtOnce)?;
        Err(failure)
    }

    fn run(&self, restarts: Restarts) -> Result<(), String> {
        let explain = |snapshot: Option<u64>, difference: String| match snapshot {
            Some(offset) => format!(
                "after a restart from a snapshot at offset {offset}, {difference}; {}",
                restarts.advice()
            ),
            None => format!("in a second run, {difference}; {}", restarts.advice()),
        };
        let event_count = self.steps.iter().filter(|step| step.is_event()).count();
        let mut events = choose_evenly(event_count);
        let mut queries = choose_evenly(self.steps.len() - event_count);
        let mut adapter = (self.create)();
        let mut snapshot = None;
        for step in self.steps {
            let is_chosen = if step.is_event() { events.next() } else { queries.next() };
            if restarts != Restarts::None && is_chosen == Some(true) {
                let offset = step.offset_before();
                let write = adapter.service.save();
                if restarts == Restarts::WriteLate && step.is_event() {
                    step.repeat(&mut adapter).map_err(|difference| explain(snapshot, difference))?;
                }
                let mut state = Vec::new();
                catch_panic(|| write(&mut state).map_err(|error| format!("fails: {error}"))).map_err(
                    |failure| {
                        format!("at offset {offset}, the closure of `save` {failure}; {}", restarts.advice())
                    },
                )?;

                // An assignment would drop the old service only after `create`.
                drop(adapter);
                adapter = (self.create)();
                snapshot = Some(offset);
                catch_panic(|| {
                    adapter.service.load(&mut &state[..]).map_err(|error| format!("fails: {error}"))
                })
                .map_err(|failure| explain(snapshot, format!("`load` {failure}")))?;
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
    let difference = match (checked_events(found).nth(equal), checked_events(expected).nth(equal)) {
        (Some(found), Some(expected)) if found.topic == expected.topic => {
            format!("{} in '{}'", contrast_fields(&found, &expected), found.topic)
        }
        (found, expected) => format!("{} instead of {}", describe_output(found), describe_output(expected)),
    };
    Err(format!("has as output {} {difference}", equal + 1))
}

fn error_of<'a>(output: &EventView<'a>) -> Option<&'a [u8]> {
    output.attributes.get("tercet.error").filter(|_| output.topic.ends_with(DEAD_LETTER_SUFFIX))
}

fn describe_output(output: Option<EventView<'_>>) -> String {
    let Some(output) = output else { return "nothing".to_owned() };
    match error_of(&output) {
        Some(error) => format!("the error {}", quote(error)),
        None => format!("{} in '{}'", quote(output.body), output.topic),
    }
}

/// The first field in which two outputs differ.
fn contrast_fields(found: &EventView<'_>, expected: &EventView<'_>) -> String {
    let list_attributes = |output: &EventView<'_>| {
        let pairs = output.attributes.iter().map(|(name, value)| [name.as_bytes(), b"=", value].concat());
        pairs.collect::<Vec<_>>().join(&b' ')
    };
    if let Some((found, expected)) = error_of(found).zip(error_of(expected))
        && found != expected
    {
        format!("the error {}", contrast(found, expected))
    } else if found.body != expected.body {
        format!("the body {}", contrast(found.body, expected.body))
    } else if found.timestamp_unix_ns != expected.timestamp_unix_ns {
        format!("the timestamp {} instead of {}", found.timestamp_unix_ns, expected.timestamp_unix_ns)
    } else if found.priority != expected.priority {
        format!("the priority {} instead of {}", found.priority, expected.priority)
    } else {
        format!("the attributes {}", contrast(&list_attributes(found), &list_attributes(expected)))
    }
}

/// Shows long values from shortly before their first difference.
fn contrast(found: &[u8], expected: &[u8]) -> String {
    let equal = found.iter().zip(expected).take_while(|(found, expected)| found == expected).count();
    let start = equal.saturating_sub(SHOWN_BYTES_MAX / 2);
    let cut = if start > 0 { "…" } else { "" };
    format!("{cut}{} instead of {cut}{}", quote(&found[start..]), quote(&expected[start..]))
}

fn quote(bytes: &[u8]) -> String {
    let cut = if bytes.len() > SHOWN_BYTES_MAX { "…" } else { "" };
    format!("'{}'{cut}", bytes[..bytes.len().min(SHOWN_BYTES_MAX)].escape_ascii())
}
