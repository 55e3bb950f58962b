//! Requests for the members of the cluster, and changes of them.
//!
//! This file has only the types and their encodings. The leader's batcher checks and makes the changes.

use std::borrow::Cow;

use crate::base::ids::{Incarnation, LogIndex, NodeId, Term};
use crate::base::limits::NODES_MAX;

use super::super::frame::{wire_choice, wire_enum, wire_struct};
use super::{ADDRESS_BYTES_MAX, Leader};

wire_enum! {
    /// The kind of a change.
    ChangeKind {
        /// Accepts a new incarnation of a member, after its disk was lost. The member becomes a learner.
        Replace = 1,
        /// Makes a learner a voter, after it has caught up.
        Promote = 2,
        /// Removes a member.
        Remove = 3,
        /// Makes a standby node a plain learner, which can be promoted.
        EndStandby = 4,
        /// Makes a learner a standby node.
        BeginStandby = 5,
        /// Removes a member, even if the archive needs its copy.
        RemoveAnyway = 6,
    }
}

/// A change of one member. It succeeds immediately if the member already is in the requested state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemberChange {
    pub kind: ChangeKind,
    pub node: NodeId,
    /// The new incarnation for [`ChangeKind::Replace`]. The node with it must have tried to connect. Zero: the
    /// incarnation that the leader refused recently.
    pub incarnation: Incarnation,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ChangeOutcome<'a> {
    /// The change is committed, or nothing had to be changed.
    Done,
    /// The node isn't the leader, or lost leadership before the change was committed. Ask the leader.
    NotLeader(Leader<'a>),
    /// The leader hasn't committed an entry of its term yet, or is transferring leadership. Retry.
    NotReady,
    /// Another change isn't committed yet. Retry.
    InProgress,
    /// The cluster has no such member.
    UnknownMember,
    /// No node with the requested incarnation (or with any new one) has tried to connect recently.
    NoNewIncarnation,
    /// The member is the leader, so its disk isn't lost. Transfer leadership first.
    IsLeader,
    /// The learner lacks too many entries to become a voter.
    NotCaughtUp,
    /// The remaining voters that the leader can reach are no quorum. After the change nothing could be committed.
    NoQuorum,
    /// The accepted incarnation of the member is connected, so it isn't replaced.
    StillConnected,
    /// The cluster already has as many members as possible.
    TooManyMembers,
    /// A voter can't become a standby node.
    IsVoter,
}

wire_choice!(ChangeOutcome<'a> {
    1 => Done,
    2 => NotLeader(leader),
    3 => NotReady,
    4 => InProgress,
    5 => UnknownMember,
    6 => NoNewIncarnation,
    7 => IsLeader,
    8 => NotCaughtUp,
    9 => NoQuorum,
    10 => StillConnected,
    12 => TooManyMembers,
    13 => IsVoter,
});

wire_struct!(MemberChange { kind, node, incarnation });

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberRow<'a> {
    pub node_id: NodeId,
    /// Whether it votes. Otherwise it is a learner.
    pub is_voter: bool,
    /// The accepted incarnation; zero if it has never connected.
    pub incarnation: Incarnation,
    /// Whether the leader can reach it. Always true for the leader itself.
    pub is_connected: bool,
    /// Whether it has enough of the log to become a voter.
    pub is_caught_up: bool,
    /// Index of the last entry that is stable there, if the leader knows it.
    pub stable_index: LogIndex,
    /// Another incarnation that the leader refused recently, while the accepted one is not connected. Zero: none.
    pub new_incarnation: Incarnation,
    /// Its client address; empty if unknown.
    pub address: Cow<'a, str>,
}

/// The members of the cluster, as the leader knows them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaderMembers<'a> {
    pub leader_id: NodeId,
    pub term: Term,
    /// Index of the current configuration entry.
    pub configuration_index: LogIndex,
    /// Whether that entry is committed.
    pub is_committed: bool,
    /// Index of the leader's last entry.
    pub last_index: LogIndex,
    /// The members, ordered by id. At most [`NODES_MAX`].
    pub rows: Vec<MemberRow<'a>>,
}

/// The reply to a request for the members.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MembersAnswer<'a> {
    Members(LeaderMembers<'a>),
    /// The node isn't the leader.
    NotLeader(Leader<'a>),
}

wire_choice!(MembersAnswer<'a> {
    1 => Members(members),
    2 => NotLeader(leader),
});

wire_struct!(LeaderMembers<'a> {
    leader_id,
    term,
    configuration_index,
    is_committed,
    last_index,
    rows: list(NODES_MAX),
});

wire_struct!(MemberRow<'a> {
    node_id,
    is_voter,
    incarnation,
    is_connected,
    is_caught_up,
    stable_index,
    new_incarnation,
    address: name(ADDRESS_BYTES_MAX),
});
