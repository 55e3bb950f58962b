//! The parts of a node's state that only some roles use.
//!
//! These are plain data inside `Raft`. The files for elections, replication, reads, transfers and the unconfirmed tail change them.
//!
//! A *read barrier* ([`PendingRead`]) delays a read until a quorum has confirmed that this node still leads.

use std::hash::{Hash, Hasher};

use tercet_core::base::ids::{EntryId, LogIndex, NodeId, Term};

use super::progress::Progress;

/// The votes or pre-votes of this campaign, without the own vote.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub(super) struct Tally {
    pub granted: Vec<NodeId>,
    /// Version of the hard state that contains the own vote, which counts once that is durable. 0 for a pre-vote.
    pub own_version: u64,
}

/// Ignores the version, so that the model checker treats equivalent states as equal.
impl Hash for Tally {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.granted.hash(hasher);
    }
}

/// A pre-vote campaign; the default value means that there is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub(super) struct PreVoteCampaign {
    /// How many more times the node sends its requests.
    pub attempts_left: u8,
    /// How many periods of the timer `PreVoteRetry` the node skips before its next request, so that another node can win first.
    pub wait_rounds: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct PreVoteRequest {
    pub from: NodeId,
    pub term: Term,
    pub last: EntryId,
}

/// A node's reply about this node's unconfirmed tail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct TailReply {
    /// Its last entry or its own unconfirmed tail, whichever is higher.
    pub reach: EntryId,
    /// Its last intact entry.
    pub last: EntryId,
    pub node: NodeId,
}

/// The state of a leader.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Leading {
    pub peers: Vec<Progress>,
    /// Newest heartbeat round that was sent; counts from 1.
    pub round: u64,
    /// Index of the entry that started the term. Once it is committed, so is everything before it.
    pub term_start: LogIndex,
    /// The read barriers that wait for a quorum, oldest first. At most [`READS_PENDING_MAX`](super::READS_PENDING_MAX).
    pub reads: Vec<PendingRead>,
    pub transfer: Option<Transfer>,
}

impl Leading {
    pub fn peer_mut(&mut self, peer: NodeId) -> Option<&mut Progress> {
        self.peers.iter_mut().find(|progress| progress.peer() == peer)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct PendingRead {
    pub token: u64,
    /// Commit index when the read was requested, or when the term's first entry was committed.
    pub index: LogIndex,
    /// The round that a quorum must answer. 0 if no round has started since the read was requested.
    pub round: u64,
}

/// A leadership transfer in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Transfer {
    pub target: NodeId,
    /// `TimeoutNow` was sent.
    pub is_requested: bool,
}
