//! The parts of replies that say which node leads, and how a leadership transfer has ended.
//!
//! Only the leader accepts events, so a client must learn its address from any node. The term lets the client ignore outdated reports.
//! This file has only the types and their encodings.

use std::borrow::Cow;

use crate::base::ids::{NodeId, Term};

use super::super::frame::{wire_choice, wire_struct};
use super::ADDRESS_BYTES_MAX;

/// The leader, as a node knows it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Leader<'a> {
    /// The term of this leader. Ignore a report with a lower term than an earlier one that named a leader.
    pub term: Term,
    /// The leader. `None`: the node knows none, for example during an election.
    pub leader_id: Option<NodeId>,
    /// The leader's client address; empty if unknown.
    pub address: Cow<'a, str>,
}

/// The result of a leadership transfer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TransferOutcome<'a> {
    /// The requested node is the leader. It may have been the leader before.
    Done,
    /// The node isn't the leader, or lost leadership before the transfer was complete. Ask the leader.
    NotLeader(Leader<'a>),
    /// The requested node isn't a voter of the cluster. Nothing was changed.
    NotAVoter,
    /// The requested node didn't catch up or didn't win the election in time. The old leader continues and accepts
    /// events again.
    TimedOut,
    /// Another transfer is in progress. Nothing was changed.
    InProgress,
}

wire_struct!(Leader<'a> { term, leader_id, address: name(ADDRESS_BYTES_MAX) });

wire_choice!(TransferOutcome<'a> {
    1 => Done,
    2 => NotLeader(leader),
    3 => NotAVoter,
    4 => TimedOut,
    5 => InProgress,
});
