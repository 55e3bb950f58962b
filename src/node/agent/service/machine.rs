//! The two kinds of state that a [`ServiceRunner`](super::ServiceRunner) computes from the log: a program's, and the tables.
//!
//! Both need entries, snapshots and queries, so one runner serves both through [`Machine`]. Only `apply` and `load` change the state.

use std::io::{self, Read, Write};

use tercet_core::base::ids::{Offset, Sequence};
use tercet_core::entry::{EntryHeader, EventView};
use tercet_core::protocol::client::ReplyView;

use crate::tables::Tables;

/// An event for the state machine.
pub struct Input<'a> {
    pub entry: &'a EntryHeader,
    pub offset: Offset,
    pub producer: &'a str,
    pub event: EventView<'a>,
    /// The event is older than the service.
    pub is_replayed: bool,
    /// The service has the limits of cluster version 10.
    pub is_extended: bool,
}

/// The events that the state machine publishes for one input.
#[derive(Default)]
pub struct AppliedOutputs {
    pub count: u32,
    /// The encoded events.
    pub bytes: Vec<u8>,
}

/// Writes a copy of the state.
pub type WriteState = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// The program's code, over bytes. All methods may panic.
pub trait StateMachine {
    /// The first output has the sequence `next_output`.
    fn apply(&mut self, input: &Input<'_>, next_output: Sequence) -> AppliedOutputs;

    /// The reply to the last input.
    fn reply(&self) -> ReplyView<'_>;

    fn query(&self, request: &[u8]) -> Vec<u8>;

    fn hash(&self) -> Option<u64>;

    fn save(&self) -> WriteState;

    fn load(&mut self, state: &mut dyn Read) -> Result<(), String>;
}

/// Both kinds apply events and have snapshots. They answer different questions, and only a program has outputs.
pub enum Machine {
    Program(Box<dyn StateMachine>),
    Tables(Box<Tables>),
}

impl Machine {
    pub fn apply(&mut self, input: &Input<'_>, next_output: Sequence) -> AppliedOutputs {
        match self {
            Self::Program(program) => program.apply(input, next_output),
            Self::Tables(tables) => {
                tables.apply_event(&input.event, input.producer, input.offset.0, input.entry.log_time_ns);
                AppliedOutputs::default()
            }
        }
    }

    pub fn hash(&self) -> Option<u64> {
        match self {
            Self::Program(program) => program.hash(),
            Self::Tables(_) => None,
        }
    }

    pub fn save(&self) -> WriteState {
        match self {
            Self::Program(program) => program.save(),
            Self::Tables(tables) => {
                // The clone shares all rows, so this takes no time.
                let tables = tables.clone();
                Box::new(move |out| tables.write_snapshot(out))
            }
        }
    }

    pub fn load(&mut self, state: &mut dyn Read) -> Result<(), String> {
        match self {
            Self::Program(program) => program.load(state),
            Self::Tables(tables) => tables.read_snapshot(state).map_err(|error| error.to_string()),
        }
    }
}
