//! The handshake between two nodes.
//!
//! An address doesn't identify a node: it can be reused by another cluster, or by a node with a reformatted data directory. Such
//! a node must not vote or acknowledge. So the hello names the cluster, both nodes and the sender's incarnation, and
//! [`PeerExpectation::check`] compares them. This file stores nothing.
//!
//! An incarnation is *pinned* once it is the accepted one for its member. A *start* identifies one start of a node, so that peers can
//! detect a data directory that was restored from an older copy.

use tercet_core::base::bytes::ByteWriter;
use tercet_core::base::ids::{ClusterId, GroupId, Incarnation, LogIndex, NodeId, StartId};
use tercet_core::base::limits::NODES_MAX;
use tercet_core::entry::Durability;
use tercet_core::protocol::client::ADDRESS_BYTES_MAX;
use tercet_core::protocol::frame::{
    Field, Fields, FrameWriter, HelloFlags, Protocol, ProtocolError, ProtocolOffer, RefuseCode,
    TEXT_BYTES_MAX, kind, negotiate, wire_choice, wire_struct,
};

/// First eight bytes of a peer's hello: `TERCETP2`.
pub const PEER_MAGIC: u64 = u64::from_le_bytes(*b"TERCETP2");

/// First frame of a peer stream, from the connecting node. The layout is the same in all protocol versions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerHello {
    /// The sender's protocol versions.
    pub offer: ProtocolOffer,
    /// The sender's cluster.
    pub cluster_id: ClusterId,
    pub from: NodeId,
    /// The node that the sender wants to reach.
    pub to: NodeId,
    /// Incarnation of the sender's data directory; never zero.
    pub incarnation: Incarnation,
    /// The sender's latest start.
    pub start: StartId,
    /// The Raft group. It is part of the frame's header.
    pub group: GroupId,
    /// The sender's configured durability.
    pub durability: Durability,
    /// The cluster version in the sender's log.
    pub cluster_version: u32,
    /// Index of the sender's current configuration entry. A later configuration may accept another incarnation of the sender.
    pub configuration_index: LogIndex,
}

/// The reply to a hello.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerHelloReply<'a> {
    /// The stream is open. The connecting node may send Raft messages.
    Accept {
        /// The protocol version that both ends use.
        protocol: u16,
        flags: HelloFlags,
        node_id: NodeId,
        /// Incarnation of its data directory.
        incarnation: Incarnation,
        start: StartId,
        /// Index of its current configuration entry.
        configuration_index: LogIndex,
    },
    /// The node refuses the connection and closes it.
    Refuse {
        code: RefuseCode,
        /// The reason as text, at most 200 bytes.
        text: &'a str,
    },
}

/// The addresses of the members. A node sends them before it accepts a peer that knows only an older configuration: the peer
/// may have to connect to members that it doesn't know yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerAddresses<'a> {
    /// At most 7 members.
    pub members: Vec<PeerAddress<'a>>,
}

/// The addresses of a member, as `host:port`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerAddress<'a> {
    pub node_id: NodeId,
    /// The address for clients.
    pub client: &'a str,
    /// The address for the other nodes.
    pub peer: &'a str,
}

wire_struct!(PeerAddresses<'a> { members: list(NODES_MAX) });

wire_struct!(PeerAddress<'a> {
    node_id,
    client: name(ADDRESS_BYTES_MAX),
    peer: name(ADDRESS_BYTES_MAX),
});

impl PeerAddresses<'_> {
    /// Appends the addresses as one frame.
    pub fn encode(&self, group: GroupId, out: &mut Vec<u8>) {
        let mut frame = FrameWriter::begin(out, kind::PEER_ADDRESSES, group);
        self.put(&mut frame);
        frame.finish();
    }
}

/// The accepted incarnation of the node that connects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KnownPeer {
    /// The node isn't a member of the cluster.
    Unknown,
    /// The member has no accepted incarnation yet. This connection determines it.
    Unpinned,
    /// The member's accepted incarnation.
    Pinned(Incarnation),
}

/// The values that a valid hello must match.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerExpectation {
    /// This node's protocol versions.
    pub offer: ProtocolOffer,
    /// This node's cluster.
    pub cluster_id: ClusterId,
    pub node_id: NodeId,
    /// This node's Raft group.
    pub group: GroupId,
    /// The cluster's durability.
    pub durability: Durability,
    pub cluster_version: u32,
}

impl PeerExpectation {
    /// Checks a hello. `known` is the accepted incarnation of `hello.from`.
    ///
    /// # Errors
    /// The first mismatch, in this order: cluster, node, group, protocol, membership, incarnation, cluster version,
    /// durability. So a node of another cluster learns nothing else about this one.
    pub fn check(&self, hello: &PeerHello, known: KnownPeer) -> Result<Protocol, RefuseCode> {
        if hello.cluster_id != self.cluster_id {
            return Err(RefuseCode::WrongCluster);
        }
        if hello.to != self.node_id {
            return Err(RefuseCode::WrongNode);
        }
        if hello.group != self.group {
            return Err(RefuseCode::UnknownGroup);
        }
        let protocol = negotiate(self.offer, hello.offer).map_err(|_| RefuseCode::ProtocolRange)?;
        match known {
            KnownPeer::Unknown => return Err(RefuseCode::UnknownMember),
            // A node never connects to itself: two nodes have the same id, or an address is wrong.
            _ if hello.from == self.node_id => return Err(RefuseCode::WrongNode),
            KnownPeer::Pinned(pinned) if pinned != hello.incarnation => {
                return Err(RefuseCode::IncarnationMismatch);
            }
            KnownPeer::Pinned(_) | KnownPeer::Unpinned => {}
        }
        // The peer's log may be behind, so the two cluster versions may differ. Each node must only support the version of the other.
        if protocol.cluster_version() < self.cluster_version.max(hello.cluster_version) {
            return Err(RefuseCode::ClusterVersionMismatch);
        }
        if hello.durability != self.durability {
            return Err(RefuseCode::DurabilityMismatch);
        }
        Ok(protocol)
    }
}

impl PeerHello {
    /// Appends the hello as one frame.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut frame = FrameWriter::begin(out, kind::PEER_HELLO, self.group);
        frame.put_u64(PEER_MAGIC);
        self.offer.put(&mut frame);
        frame.put_u128(self.cluster_id.0);
        frame.put_u16(self.from.0);
        frame.put_u16(self.to.0);
        frame.put_u128(self.incarnation.0);
        self.start.put(&mut frame);
        frame.put_u8(self.durability.code());
        frame.put_u32(self.cluster_version);
        frame.put_u64(self.configuration_index.0);
        frame.finish();
    }

    pub(super) fn read(f: &mut Fields<'_>, group: GroupId) -> Result<Self, ProtocolError> {
        f.magic(PEER_MAGIC)?;
        Ok(Self {
            offer: ProtocolOffer::read(f, "offer")?,
            cluster_id: ClusterId(f.u128("cluster_id")?),
            from: f.node("from")?,
            to: f.node("to")?,
            incarnation: read_incarnation(f)?,
            start: StartId::read(f, "start")?,
            group,
            durability: f.code("durability", Durability::from_code)?,
            cluster_version: f.u32("cluster_version")?,
            configuration_index: f.index("configuration_index")?,
        })
    }
}

fn read_incarnation(f: &mut Fields<'_>) -> Result<Incarnation, ProtocolError> {
    match f.u128("incarnation")? {
        0 => Err(f.bad_field("incarnation", 0)),
        incarnation => Ok(Incarnation(incarnation)),
    }
}

wire_choice!(PeerHelloReply<'a> {
    1 => Accept { protocol, flags, node_id, incarnation, start, configuration_index },
    2 => Refuse { code, text: text(TEXT_BYTES_MAX) },
});

impl<'a> PeerHelloReply<'a> {
    /// Appends the reply as one frame.
    pub fn encode(&self, group: GroupId, out: &mut Vec<u8>) {
        let mut frame = FrameWriter::begin(out, kind::PEER_HELLO_REPLY, group);
        self.put(&mut frame);
        frame.finish();
    }

    pub(super) fn read_checked(f: &mut Fields<'a>) -> Result<Self, ProtocolError> {
        match Self::read(f, "outcome")? {
            Self::Accept { incarnation: Incarnation(0), .. } => Err(f.bad_field("incarnation", 0)),
            reply => Ok(reply),
        }
    }
}
