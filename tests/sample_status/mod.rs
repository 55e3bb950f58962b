//! The status of a node, for the unit tests of the crates that judge or print it.

use tercet_client::NodeStatus;
use tercet_core::base::ids::{ClusterId, LogIndex, NodeId, Offset, Term};
use tercet_core::entry::Durability;
use tercet_core::protocol::client::{NodeRole, PeerState, PeerStatus, StatusReply};

/// One of three nodes, of which the first leads.
pub fn status(node_id: u16, role: NodeRole, counters: &[(&str, i64)]) -> NodeStatus {
    let last = LogIndex(5);
    let peer = |id| PeerStatus {
        node_id: NodeId(id),
        connected: true,
        next_index: last.next(),
        match_appended: last,
        match_stable: last,
        state: PeerState::Replicate,
    };
    let reply = StatusReply {
        request_id: 0,
        node_id: NodeId(node_id),
        role,
        term: Term(1),
        leader_id: Some(NodeId(1)),
        commit_index: last,
        last_index: last,
        flushed_index: last,
        first_offset: Offset::ZERO,
        last_offset: Offset::ZERO,
        log_checksum_index: last,
        log_checksum: 7,
        producers: 0,
        producers_checksum: 0,
        durability: Durability::Disk,
        uptime_ms: 9_000,
        version: "",
        peers: (1..=3).filter(|peer| *peer != node_id).map(peer).collect(),
        counters: Vec::new(),
    };
    let mut status = NodeStatus::of(ClusterId(1), &reply, &[]);
    counters.iter().for_each(|(name, value)| status.add_counter(name, value.cast_unsigned()));
    status
}
