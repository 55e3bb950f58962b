//! The work that the core has for the log, the disk, the network and the timers.
//!
//! The core does no I/O, so it returns this work as plain values, in a [`Ready`].

use tercet_core::base::ids::{EntryId, LogIndex, NodeId, Term};
use thiserror::Error;

use super::hard_state::HardStateWrite;
use super::message::Message;
use super::timer::TimerRequest;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// Follows a leader or waits for one.
    Follower,
    /// Receives the log, but neither votes nor campaigns.
    Learner,
    /// Asks for pre-votes. Its term has not changed.
    PreCandidate,
    /// Asks for votes in a new term.
    Candidate,
    /// Leads the current term.
    Leader,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LogOp {
    /// Delete this entry and all later ones. From now on, reports of stable entries carry this generation.
    TruncateFrom {
        /// First deleted index, always above the commit index.
        first_removed: LogIndex,
        /// Counts truncations since the node started.
        generation: u64,
    },
    /// Append entries of the last `Append`.
    AppendReceived {
        first: LogIndex,
        last: LogIndex,
        /// Number of leading entries of the message that the log already has.
        skip: usize,
    },
    /// Discard all entries and restart the log after `id`, from the checkpoint that was just received. From now on,
    /// reports of stable entries carry this generation.
    Install {
        /// The entry before the first one of the new log. The checkpoint contains it.
        id: EntryId,
        /// Counts truncations since the node started.
        generation: u64,
    },
    /// Encode and append the entry that starts a leader's term (Raft paper, section 8): a no-op, or a configuration.
    AppendTermStart { id: EntryId },
}

/// Role, term and leader after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RoleChange {
    pub role: Role,
    pub term: Term,
    /// Leader of that term, if known.
    pub leader: Option<NodeId>,
}

/// Why a read barrier failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
pub enum ReadAborted {
    /// This node does not lead, or lost leadership before a quorum confirmed it. Ask the leader.
    #[error("not the leader")]
    NotLeader { leader: Option<NodeId> },
    #[error("too many pending reads (the limit is {READS_PENDING_MAX}); retry later")]
    TooMany,
}

/// The result of a read barrier.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct FinishedRead {
    /// The token that the caller passed to [`Raft::read_index`](super::Raft::read_index).
    pub token: u64,
    pub outcome: Result<LogIndex, ReadAborted>,
}

pub const READS_PENDING_MAX: usize = 1024;

/// The proposal was refused because this node does not lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
#[error("not the leader")]
pub struct NotLeader {
    pub leader: Option<NodeId>,
}

/// Entries that may be sent to a peer now. There are none if `last < first`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SendPlan {
    pub term: Term,
    /// The entry before `first`.
    pub prev: EntryId,
    pub first: LogIndex,
    /// Last index that may be sent. The caller may send fewer entries, and call `next_send` again after `sent`.
    pub last: LogIndex,
    pub commit: LogIndex,
    /// Whether the peer must reply at once.
    pub wants_reply: bool,
}

impl SendPlan {
    /// Whether the message would contain nothing new but the commit index.
    #[must_use]
    pub fn has_only_commit(&self) -> bool {
        self.last < self.first && !self.wants_reply
    }
}

/// All work that has become pending since the last `ready`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
pub struct Ready {
    /// Hard state to make durable, with its version. Report it with `hard_state_flushed(version)`. A newer one
    /// replaces an older one.
    pub hard_state: Option<HardStateWrite>,
    pub log_ops: Vec<LogOp>,
    /// Messages to send now. The hard state that they depend on is durable.
    pub messages: Vec<(NodeId, Message)>,
    /// Timers to set or cancel, at most one request for each kind.
    pub timers: Vec<TimerRequest>,
    /// The new commit index, if it has changed.
    pub commit_index: Option<LogIndex>,
    /// The new role, term or leader, if one of them changed.
    pub role_changed: Option<RoleChange>,
    /// Results of read barriers, with the tokens of their callers.
    pub reads: Vec<FinishedRead>,
}
