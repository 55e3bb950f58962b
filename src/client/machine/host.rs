//! The loop of a service in its own process. It has no callbacks, so that other languages can drive it too (decision 0019).

use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use tercet_core::base::checksum::hash64;
use tercet_core::base::ids::Sequence;
use tercet_core::base::limits::QUERY_BYTES_MAX;
use tercet_core::net::shared_memory::Pipe;
use tercet_core::protocol::child::{CHILD_PROTOCOL, Duplex, Frames, FromChild, STATE_FRAME_BYTES, ToChild};

use super::Service;
use super::applier::{AppliedOutputs, Applier, to_stored};
use crate::consumer::{ERROR_BYTES_MAX, Outputs};
use crate::error::Error;
use crate::subscriber::StoredEvent;

/// A spinning process checks this often whether its node has ended.
const WAIT: Duration = Duration::from_millis(500);

/// Runs a service in this process, until its node stops. The node starts the process, as its `[[services]]` says.
///
/// A panic in `apply` ends the process, and the node starts it again from the last snapshot. `tercet status` shows a checksum of the
/// program as its version.
///
/// # Errors
/// No node has started this process, or the node has another release.
pub fn serve(service: impl Service) -> Result<(), Error> {
    serve_version(service, "")
}

/// Like [`serve`]. `version` names the build, in up to 64 bytes.
///
/// # Errors
/// Those of [`serve`].
pub fn serve_version(mut service: impl Service, version: &str) -> Result<(), Error> {
    let mut host = Host::open(version)?;
    while host.wait_for_task()? {
        host.run_task(&mut service);
    }
    Ok(())
}

#[doc(hidden)]
#[derive(Debug)]
pub enum Task<'a> {
    Apply(StoredEvent<'a>, &'a mut Outputs),
    Query(&'a [u8]),
    Hash,
    /// The program calls [`Host::write_state`].
    Save,
    Load(&'a [u8]),
}

/// How the program has ended a task.
#[doc(hidden)]
#[derive(Debug)]
pub enum Outcome {
    Done,
    Answer(Vec<u8>),
    Hash(u64),
    Failed(String),
}

/// The child's end of the connection with its node.
#[doc(hidden)]
pub struct Host {
    frames: Frames,
    applier: Applier,
    next_output: Sequence,
    /// Those of the event that the program applies.
    outputs: Option<Outputs>,
    /// The parts for the next load, or the saved bytes that are not sent yet.
    state: Vec<u8>,
}

impl std::fmt::Debug for Host {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Host").field("name", self.applier.name()).finish_non_exhaustive()
    }
}

fn broken(error: impl std::fmt::Display) -> Error {
    Error::BadName(format!("the service has lost its node: {error}"))
}

impl Host {
    /// Takes over the standard input.
    pub fn open(version: &str) -> Result<Self, Error> {
        let pipe = io::stdin().as_fd().try_clone_to_owned().and_then(Pipe::accept).map_err(|error| {
            Error::BadName(format!(
                "no node has started this service ({error}); name it in the node's [[services]], or run `tercet dev --service NAME -- COMMAND`"
            ))
        })?;
        // The node may see only a script that has started this program.
        let program = if version.is_empty() { std::fs::read("/proc/self/exe").ok() } else { None };
        let checksum = program.map(|bytes| format!("{:012x}", hash64(0, &bytes) >> 16));
        Ok(Self::new(Box::new(pipe), checksum.as_deref().unwrap_or(version)))
    }

    pub fn new(duplex: Box<dyn Duplex + Send>, version: &str) -> Self {
        let mut frames = Frames::new(duplex);
        FromChild::Hello { protocol: CHILD_PROTOCOL, version }.encode(&mut frames.outbox);
        Self {
            frames,
            applier: Applier::new("".into()),
            next_output: Sequence(1),
            outputs: None,
            state: Vec::new(),
        }
    }

    /// False: the node has stopped.
    pub fn wait_for_task(&mut self) -> Result<bool, Error> {
        loop {
            match self.find_task() {
                Ok(true) => return Ok(true),
                Ok(false) => self.frames.duplex.wait(WAIT).map_err(broken)?,
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(false),
                Err(error) => return Err(broken(error)),
            }
        }
    }

    /// Handles the messages that need no program. False: no task has arrived.
    pub fn find_task(&mut self) -> io::Result<bool> {
        loop {
            // The last result must be in the ring before the program can crash at the next event.
            self.send_all()?;
            if !self.frames.receive()? {
                return Ok(false);
            }
            let message = ToChild::decode(self.frames.current());
            match message.ok_or_else(|| io::Error::other("it has sent an unknown message"))? {
                ToChild::Hello { protocol: CHILD_PROTOCOL, spins, name } => {
                    self.applier = Applier::new(name.into());
                    self.frames.duplex.set_spinning(spins);
                }
                ToChild::Hello { .. } => return Err(io::Error::other("it has another release")),
                ToChild::Continue(sequence) => self.next_output = sequence,
                ToChild::State(bytes) => self.state.extend_from_slice(bytes),
                ToChild::Apply(input) => match self.applier.screen(&input, self.next_output) {
                    Some(applied) => self.send_applied(&applied),
                    None => {
                        self.outputs =
                            Some(self.applier.begin(&to_stored(&input), input.rules, self.next_output));
                        return Ok(true);
                    }
                },
                ToChild::Query(_) | ToChild::Hash | ToChild::Save | ToChild::Load => return Ok(true),
            }
        }
    }

    fn send_all(&mut self) -> io::Result<()> {
        while !self.frames.send()? {
            self.frames.duplex.wait(WAIT)?;
        }
        Ok(())
    }

    /// The task that was found last.
    pub fn task(&mut self) -> Task<'_> {
        match (ToChild::decode(self.frames.current()), &mut self.outputs) {
            (Some(ToChild::Apply(input)), Some(outputs)) => Task::Apply(to_stored(&input), outputs),
            (Some(ToChild::Query(request)), _) => Task::Query(request),
            (Some(ToChild::Hash), _) => Task::Hash,
            (Some(ToChild::Save), _) => Task::Save,
            (Some(ToChild::Load), _) => Task::Load(&self.state),
            _ => unreachable!("a task was found, and is not finished"),
        }
    }

    /// The outputs of the event that the program applies.
    pub const fn outputs(&mut self) -> Option<&mut Outputs> {
        self.outputs.as_mut()
    }

    pub fn write_state(&mut self, bytes: &[u8]) -> io::Result<()> {
        for piece in bytes.chunks(STATE_FRAME_BYTES) {
            self.state.extend_from_slice(piece);
            if self.state.len() >= STATE_FRAME_BYTES {
                FromChild::State(&self.state).encode(&mut self.frames.outbox);
                self.state.clear();
                self.send_all()?;
            }
        }
        Ok(())
    }

    pub fn finish_task(&mut self, outcome: Outcome) {
        if let Some(outputs) = self.outputs.take() {
            return self.finish_event(outputs, outcome);
        }
        let state = std::mem::take(&mut self.state);
        let task = ToChild::decode(self.frames.current());
        let too_large;
        let message = match (&task, &outcome) {
            (_, Outcome::Failed(text)) => {
                FromChild::Failed(&text[..text.floor_char_boundary(ERROR_BYTES_MAX)])
            }
            (_, Outcome::Answer(answer)) if answer.len() > QUERY_BYTES_MAX => {
                too_large = format!(
                    "the answer has {} bytes, the limit is {QUERY_BYTES_MAX}; ask for less",
                    answer.len()
                );
                FromChild::Failed(&too_large)
            }
            (_, Outcome::Answer(answer)) => FromChild::Answer(answer),
            (_, Outcome::Hash(hash)) => FromChild::Hash(Some(*hash)),
            (Some(ToChild::Query(_)), Outcome::Done) => FromChild::Answer(&[]),
            (Some(ToChild::Hash), Outcome::Done) => FromChild::Hash(None),
            (_, Outcome::Done) => FromChild::Done,
        };
        if matches!(task, Some(ToChild::Save)) {
            FromChild::State(&state).encode(&mut self.frames.outbox);
        }
        message.encode(&mut self.frames.outbox);
    }

    fn finish_event(&mut self, outputs: Outputs, outcome: Outcome) {
        let accepted =
            if let Outcome::Failed(text) = outcome { Err(text) } else { self.applier.accept(outputs) };
        let applied = accepted.unwrap_or_else(|text| {
            let Some(ToChild::Apply(input)) = ToChild::decode(self.frames.current()) else {
                unreachable!("only an event has outputs");
            };
            self.applier.reject(&to_stored(&input), &text, input.rules, self.next_output)
        });
        self.send_applied(&applied);
    }

    fn send_applied(&mut self, applied: &AppliedOutputs) {
        self.next_output = self.next_output.plus(applied.count.into());
        FromChild::Applied { reply: self.applier.reply(), outputs: &applied.bytes }
            .encode(&mut self.frames.outbox);
    }

    /// Lets a service in Rust do the task. As inside a node, it survives the panics that can't have changed its state.
    pub fn run_task(&mut self, service: &mut impl Service) {
        let to_outcome = |result: Result<(), String>| result.map_or_else(Outcome::Failed, |()| Outcome::Done);
        let outcome = match self.task() {
            Task::Apply(event, outputs) => {
                to_outcome(service.apply(event, outputs).map_err(|error| error.to_string()))
            }
            Task::Query(request) => catch_panic(|| Outcome::Answer(service.query(request))),
            Task::Hash => catch_panic(|| service.hash().map_or(Outcome::Done, Outcome::Hash)),
            Task::Save => catch_panic(|| {
                to_outcome(service.save()(&mut StateWriter(self)).map_err(|error| error.to_string()))
            }),
            Task::Load(mut state) => to_outcome(service.load(&mut state).map_err(|error| error.to_string())),
        };
        self.finish_task(outcome);
    }
}

fn catch_panic(call: impl FnOnce() -> Outcome) -> Outcome {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|_| {
        Outcome::Failed("the service has panicked; the node's log has the message".to_owned())
    })
}

struct StateWriter<'a>(&'a mut Host);

impl Write for StateWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_state(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
