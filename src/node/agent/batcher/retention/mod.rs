//! Plans which events the cluster deletes, and which it moves into the archive first (decisions 0027 and 0033).
//!
//! A wrong decision here loses events on all nodes. So [`Retention`] is pure, like the Raft core: it gets [`Facts`], and returns answers
//! and [`Action`]s. `batcher/run_retention.rs` gathers the facts, and carries the actions out.
//!
//! | file | decides |
//! |---|---|
//! | `boundaries.rs`, `voter_settings.rs` | what the settings keep |
//! | `archives.rs`, `redundancy.rs` | which members have which archived events |
//! | `trims.rs` | where the leader trims the log |
//! | `rules.rs`, `erasures.rs` | the next rules of the archive |
//! | `upkeep.rs`, `space.rs`, `archive_transfer.rs` | what happens when disks fail or fill |
//! | `questions.rs`, `readers.rs` | what clients can read |
//! | `topic_lists.rs` | which peer this node asks for topic lists |

mod archive_transfer;
mod archives;
mod boundaries;
mod erasures;
mod facts;
mod questions;
mod readers;
mod redundancy;
mod rules;
mod space;
mod topic_lists;
mod trims;
mod upkeep;
mod voter_settings;

use std::collections::VecDeque;

pub use boundaries::Boundaries;
pub use facts::{Facts, PeerFacts, ServiceNeeds};
pub use questions::{Handled, describe_permissions};
pub use readers::Readers;
pub use topic_lists::{ListCopies, ReceivedList};
pub use upkeep::LocalState;
pub use voter_settings::VoterLink;

use tercet_core::base::ids::NodeId;
use tercet_core::entry::{Configuration, LogStart};

use self::archives::Archives;
use self::upkeep::Upkeep;
use crate::agent::rings::commands::{ArchiveTask, LogCommand};
use crate::log::ReservePlan;
use crate::protocol::peer::Report;

/// The batcher must carry these out in their order, before it calls [`Retention`] again.
pub enum Action {
    AskWriter(LogCommand),
    /// The task may be dropped, because the next tick or the peer repeats it.
    AskReader(ArchiveTask),
    Report(NodeId, Report),
    Reserve(ReservePlan),
    AppendNoop,
    TransferLeadership(NodeId),
}

pub struct Retention {
    pub boundaries: Boundaries,
    archives: Archives,
    upkeep: Upkeep,
    /// The age at which the log writer ends a segment.
    segment_age_ns: Option<u64>,
    actions: VecDeque<Action>,
}

impl Retention {
    pub fn new(boundaries: Boundaries, committed: &Configuration) -> Self {
        Self {
            boundaries,
            archives: Archives::new(committed),
            upkeep: Upkeep::default(),
            segment_age_ns: None,
            actions: VecDeque::new(),
        }
    }

    /// Earlier events are deleted, or in the archive.
    pub const fn log_start(&self) -> LogStart {
        self.boundaries.log_start()
    }

    pub fn next_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    fn ask_writer(&mut self, command: LogCommand) {
        self.actions.push_back(Action::AskWriter(command));
    }
}
