//! The replies to queries for a node's status and for the commit index, and their encodings.
//!
//! The batcher answers both queries. Delivery also answers commit queries, and the repair agent status queries. Encoding and decoding
//! change only the caller's buffers.

use std::borrow::Cow;

use crate::base::bytes::ByteWriter;
use crate::base::ids::{LogIndex, NodeId, Offset, Term};
use crate::base::limits::NODES_MAX;
use crate::base::status::{StatusText, TextKind};
use crate::entry::Durability;

use super::super::frame::{Field, Fields, ProtocolError, put_text, wire_enum, wire_struct};
use super::{ADDRESS_BYTES_MAX, COUNTER_NAME_BYTES_MAX, COUNTERS_MAX, Leader};

wire_enum! {
    /// The role of a node. A pre-candidate counts as a candidate.
    NodeRole {
        /// Follows a leader.
        Follower = 1,
        /// Campaigns to become leader.
        Candidate = 2,
        /// Leads the cluster.
        Leader = 3,
        /// Receives the log but doesn't vote.
        Learner = 4,
    }
}

impl NodeRole {
    /// The name in the output of `tercet status`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
            Self::Learner => "learner",
        }
    }
}

impl std::fmt::Display for NodeRole {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.as_str())
    }
}

wire_enum! {
    /// How a leader sends entries to a peer.
    PeerState {
        /// The node isn't the leader.
        Unknown = 1,
        /// The leader searches for the last common entry, with one append at a time.
        Probe = 2,
        /// The leader sends entries without waiting for replies.
        Replicate = 3,
    }
}

impl PeerState {
    /// The name in the output of `tercet status`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Probe => "probe",
            Self::Replicate => "replicate",
        }
    }
}

/// A node's information about a peer. The indexes are zero unless the node is the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerStatus {
    pub node_id: NodeId,
    /// Whether both streams between the nodes are open.
    pub connected: bool,
    /// Index of the next entry to send.
    pub next_index: LogIndex,
    /// Index of the last entry that the peer has appended.
    pub match_appended: LogIndex,
    /// Index of the last entry that is stable on the peer; not above `match_appended`.
    pub match_stable: LogIndex,
    /// How the leader sends entries to the peer.
    pub state: PeerState,
}

/// A named counter of the node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Counter<'a> {
    /// The name, at most 64 bytes. Longer names are shortened.
    pub name: Cow<'a, str>,
    pub value: u64,
}

/// The reply to a status query, with the fields that `tercet status` prints.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StatusReply<'a> {
    pub request_id: u64,
    pub node_id: NodeId,
    pub role: NodeRole,
    pub term: Term,
    /// The leader, if the node knows it.
    pub leader_id: Option<NodeId>,
    /// The commit index that the node knows.
    pub commit_index: LogIndex,
    pub last_index: LogIndex,
    /// Index of the last entry that its own fdatasync covers.
    pub flushed_index: LogIndex,
    /// Offset of the oldest event that is kept; zero if there is none.
    pub first_offset: Offset,
    /// Offset of the last committed event; zero if there is none.
    pub last_offset: Offset,
    /// The commit index to which both checksums belong.
    pub log_checksum_index: LogIndex,
    /// The chain value of that entry. Nodes with the same value have the same log.
    pub log_checksum: u64,
    /// Number of producers that the cluster remembers.
    pub producers: u32,
    pub producers_checksum: u64,
    /// The cluster's durability.
    pub durability: Durability,
    /// Time since the process started.
    pub uptime_ms: u64,
    /// The version of the build, at most 64 bytes. Longer ones are shortened.
    pub version: &'a str,
    /// The other members, at most 6.
    pub peers: Vec<PeerStatus>,
    /// The counters, at most [`COUNTERS_MAX`].
    pub counters: Vec<Counter<'a>>,
}

/// The reply to a commit query.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CommitAnswer<'a> {
    /// The commit index is known.
    Committed {
        commit_index: LogIndex,
        /// Offset of the last committed event; zero when there is none.
        last_offset: Offset,
        /// True: the node confirmed its leadership after the query, so the reply is linearizable. False: the commit
        /// index that this node knows.
        from_leader: bool,
    },
    /// The query requires the leader, which is another node or none. The reply contains no term.
    NotLeader(Leader<'a>),
}

impl<'a> Field<'a> for CommitAnswer<'a> {
    fn put(&self, out: &mut impl ByteWriter) {
        match self {
            Self::Committed { commit_index, last_offset, from_leader } => {
                out.put_u8(1);
                commit_index.put(out);
                last_offset.put(out);
                from_leader.put(out);
            }
            Self::NotLeader(Leader { leader_id: None, .. }) => out.put_u8(2),
            Self::NotLeader(Leader { leader_id: Some(leader_id), address, .. }) => {
                out.put_u8(3);
                leader_id.put(out);
                put_text(out, address, ADDRESS_BYTES_MAX);
            }
        }
    }

    fn read(f: &mut Fields<'a>, name: &'static str) -> Result<Self, ProtocolError> {
        Ok(match f.u8(name)? {
            1 => Self::Committed {
                commit_index: f.index("commit_index")?,
                last_offset: f.offset("last_offset")?,
                from_leader: f.bool("from_leader")?,
            },
            2 => Self::NotLeader(Leader::default()),
            3 => Self::NotLeader(Leader {
                term: Term::ZERO,
                leader_id: Some(f.node("leader_id")?),
                address: f.text("address", ADDRESS_BYTES_MAX)?.into(),
            }),
            code => return Err(f.bad_field(name, u64::from(code))),
        })
    }
}

wire_struct!(PeerStatus { node_id, connected, next_index, match_appended, match_stable, state });

wire_struct!(Counter<'a> { name: text(COUNTER_NAME_BYTES_MAX), value });

impl Field<'_> for TextKind {
    fn put(&self, out: &mut impl ByteWriter) {
        out.put_u8(*self as u8);
    }

    fn read(f: &mut Fields<'_>, name: &'static str) -> Result<Self, ProtocolError> {
        let code = f.u8(name)?;
        Self::ALL.into_iter().find(|kind| *kind as u8 == code).ok_or_else(|| f.bad_field(name, code.into()))
    }
}

/// All texts together leave room for the counters in a client's smallest buffer.
const STATUS_TEXT_BYTES_MAX: usize = 4096;

wire_struct!(StatusText { kind, unix_seconds, text: text(STATUS_TEXT_BYTES_MAX) });

wire_struct!(StatusReply<'a> {
    request_id,
    node_id,
    role,
    term,
    leader_id,
    commit_index,
    last_index,
    flushed_index,
    first_offset,
    last_offset,
    log_checksum_index,
    log_checksum,
    producers,
    producers_checksum,
    durability,
    uptime_ms,
    version: text(COUNTER_NAME_BYTES_MAX),
    peers: list(NODES_MAX),
    counters: list(COUNTERS_MAX),
});
