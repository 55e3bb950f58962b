//! The two kinds of state that a [`ServiceRunner`](super::ServiceRunner) computes from the log: a program's, and the tables.
//!
//! Both need entries, snapshots and queries, so one runner serves both through [`Machine`]. Only `apply` and `load` change the state.

use std::io::{self, Read, Write};
use std::sync::Arc;

use tercet_core::base::ids::Sequence;
use tercet_core::protocol::child::Input;
use tercet_core::protocol::client::ReplyView;

use crate::tables::Tables;

/// Writes a copy of the state.
pub type WriteState = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// Tells a machine that waits for its process to give up.
pub type Interrupt = Arc<dyn Fn() -> bool>;

/// Why the process of a service is gone. After that, each call of its machine fails.
#[derive(Clone, Debug)]
pub enum ProcessEnd {
    /// It has exited, or a signal has killed it. Another start may work.
    Exited(String),
    /// It has sent something that the library never sends.
    Invalid(String),
    Interrupted,
}

/// The program's code, over bytes. In the node's process, all methods may panic. With a process of its own, they return errors instead.
pub trait StateMachine {
    /// Announces the next calls of [`StateMachine::apply`], so that a process can work ahead.
    fn prefetch(&mut self, _inputs: &mut dyn Iterator<Item = Input<'_>>, _next_output: Sequence) {}

    /// Whether the state may contain events for which `apply` has not returned yet.
    fn is_ahead(&self) -> bool {
        false
    }

    /// Returns the encoded outputs. The first one has the sequence `next_output`.
    fn apply(&mut self, input: &Input<'_>, next_output: Sequence) -> Result<Vec<u8>, String>;

    /// The reply to the last input.
    fn reply(&self) -> ReplyView<'_>;

    fn query(&mut self, request: &[u8]) -> Result<Vec<u8>, String>;

    fn hash(&mut self) -> Result<Option<u64>, String>;

    fn save(&mut self) -> Result<WriteState, String>;

    fn load(&mut self, state: &mut dyn Read) -> Result<(), String>;

    /// The build that a process has named.
    fn version(&self) -> Option<&str> {
        None
    }

    /// With `asks_system`, it also notices the end of an idle process.
    fn find_end(&mut self, _asks_system: bool) -> Option<ProcessEnd> {
        None
    }
}

/// Both kinds apply events and have snapshots. They answer different questions, and only a program has outputs.
pub enum Machine {
    Program(Box<dyn StateMachine>),
    Tables(Box<Tables>),
}

impl Machine {
    pub fn apply(
        &mut self,
        input: &Input<'_>,
        log_time_ns: u64,
        next_output: Sequence,
    ) -> Result<Vec<u8>, String> {
        match self {
            Self::Program(program) => program.apply(input, next_output),
            Self::Tables(tables) => {
                tables.apply_event(&input.event, input.producer, input.offset.0, log_time_ns);
                Ok(Vec::new())
            }
        }
    }

    pub fn hash(&mut self) -> Result<Option<u64>, String> {
        match self {
            Self::Program(program) => program.hash(),
            Self::Tables(_) => Ok(None),
        }
    }

    pub fn save(&mut self) -> Result<WriteState, String> {
        match self {
            Self::Program(program) => program.save(),
            Self::Tables(tables) => {
                // The clone shares all rows, so this takes no time.
                let tables = tables.clone();
                Ok(Box::new(move |out| tables.write_snapshot(out)))
            }
        }
    }

    pub fn load(&mut self, state: &mut dyn Read) -> Result<(), String> {
        match self {
            Self::Program(program) => program.load(state),
            Self::Tables(tables) => tables.read_snapshot(state).map_err(|error| error.to_string()),
        }
    }

    pub fn is_ahead(&self) -> bool {
        matches!(self, Self::Program(program) if program.is_ahead())
    }

    pub fn find_end(&mut self, asks_system: bool) -> Option<ProcessEnd> {
        match self {
            Self::Program(program) => program.find_end(asks_system),
            Self::Tables(_) => None,
        }
    }
}
