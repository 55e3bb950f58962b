//! The handshake between a client and a node.
//!
//! The client names its versions and the purpose of the connection. The node refuses, or replies with its limits, the leader and
//! the members.
//!
//! On request, two messages can precede that reply, and this file also encodes their parts. A list of [`MemberStart`] lets the client
//! notice nodes that run on copies of a data directory. An [`Invitation`] offers to move the connection into shared memory.

use crate::base::bytes::ByteWriter;
use crate::base::ids::{ClusterId, Incarnation, NodeId, StartId, Term};
use crate::base::limits::NODES_MAX;
use crate::base::net::Invitation;
use crate::entry::Durability;

use super::super::frame::{
    Field, Fields, HelloFlags, ProtocolError, ProtocolOffer, RefuseCode, TEXT_BYTES_MAX, put_text_clipped,
    wire_choice, wire_enum, wire_struct,
};
use super::ADDRESS_BYTES_MAX;

/// First eight bytes of a client's hello: `TERCETC1`.
pub const CLIENT_MAGIC: u64 = u64::from_le_bytes(*b"TERCETC1");

/// Longest name of a client. Longer names are shortened.
pub const CLIENT_NAME_BYTES_MAX: usize = 64;

wire_enum! {
    /// The purpose of a connection. It decides which messages are allowed.
    Purpose {
        /// Opens producers and publishes events.
        Publisher = 1,
        /// Receives events.
        Subscriber = 2,
        /// Requests information, and administers the cluster.
        Control = 3,
    }
}

/// First frame of a client connection. The layout is the same in all protocol versions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClientHello<'a> {
    /// The client's protocol versions.
    pub offer: ProtocolOffer,
    pub purpose: Purpose,
    /// The expected cluster, as an earlier reply for the same purpose named it; zero accepts any.
    pub cluster_id: ClusterId,
    /// The client's name, at most 64 bytes. It is meant for diagnostic messages, but nodes don't use it.
    pub name: &'a str,
}

/// The reply to a hello.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClientHelloReply<'a> {
    /// The connection is ready.
    Accept(ClientHelloAccept<'a>),
    /// The node refuses the connection and closes it.
    Refuse { code: RefuseCode, text: &'a str },
}

/// Information for a client whose connection was accepted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientHelloAccept<'a> {
    /// The protocol version that both ends use.
    pub protocol: u16,
    pub flags: HelloFlags,
    /// The node's cluster. Control connections get the id in the data directory, which a node always knows. Two clusters with equal
    /// settings share that id. So publishers and subscribers get the id that the first leader has made unique (decision 0006).
    pub cluster_id: ClusterId,
    pub node_id: NodeId,
    /// The leader, if the node knows it.
    pub leader_id: Option<NodeId>,
    /// The node's term.
    pub term: Term,
    /// The durability of acknowledged events.
    pub durability: Durability,
    /// Largest encoded event that the node accepts.
    pub event_bytes_max: u32,
    /// Most unacknowledged events on this connection. Each reply to an event returns its credit.
    pub credit_events: u32,
    /// Most unacknowledged bytes of encoded events on this connection. A single event may exceed it if nothing else
    /// is in flight.
    pub credit_bytes: u32,
    /// The client addresses of the nodes, ordered by id. At most 7. Standby nodes other than this node are left out.
    pub members: Vec<MemberAddress<'a>>,
}

/// A node's client address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemberAddress<'a> {
    pub node_id: NodeId,
    /// `host:port`, at most 262 bytes.
    pub address: &'a str,
}

impl<'a> Field<'a> for ClientHello<'a> {
    fn put(&self, out: &mut impl ByteWriter) {
        out.put_u64(CLIENT_MAGIC);
        self.offer.put(out);
        out.put_u128(self.cluster_id.0);
        out.put_u8(self.purpose.code());
        put_text_clipped(out, self.name, CLIENT_NAME_BYTES_MAX);
    }

    fn read(f: &mut Fields<'a>, _: &'static str) -> Result<Self, ProtocolError> {
        f.magic(CLIENT_MAGIC)?;
        Ok(Self {
            offer: ProtocolOffer::read(f, "offer")?,
            cluster_id: ClusterId(f.u128("cluster_id")?),
            purpose: f.code("purpose", Purpose::from_code)?,
            name: f.text("name", CLIENT_NAME_BYTES_MAX)?,
        })
    }
}

wire_choice!(ClientHelloReply<'a> {
    1 => Accept(accept),
    2 => Refuse { code, text: text(TEXT_BYTES_MAX) },
});

wire_struct!(ClientHelloAccept<'a> {
    protocol,
    flags,
    cluster_id,
    node_id,
    leader_id,
    term,
    durability,
    event_bytes_max,
    credit_events,
    credit_bytes,
    members: list(NODES_MAX),
});

wire_struct!(MemberAddress<'a> { node_id, address: name(ADDRESS_BYTES_MAX) });

/// The process of a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemberStart {
    pub node_id: NodeId,
    pub incarnation: Incarnation,
    pub start: StartId,
    /// A random number that distinguishes two processes with the same `start`, from copies of one data directory.
    pub tag: u16,
}

wire_struct!(MemberStart { node_id, incarnation, start, tag });
wire_struct!(Invitation { client_port, name, client_secret, node_secret });
