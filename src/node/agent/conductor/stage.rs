//! The states of a handshake. `handshake.rs` has the steps between them.

use tercet_core::base::ids::NodeId;

use super::Port;
use crate::agent::rings::commands::{Contact, PeerIdentity};

pub(super) enum Stage {
    /// This node dials, and the connection is not open yet.
    Connecting {
        peer: NodeId,
    },
    /// This node sent a hello and waits for the peer's reply.
    AwaitReply {
        peer: NodeId,
    },
    /// The peer's reply is valid. The batcher decides about its incarnation.
    AwaitReplyPin {
        peer: NodeId,
        identity: PeerIdentity,
        has_rival: bool,
    },
    /// A peer connected and must send a hello.
    AwaitPeerHello,
    /// The peer's hello is valid. The batcher decides about its incarnation.
    AwaitPin {
        peer: NodeId,
        identity: PeerIdentity,
    },
    /// The peer has got its reply, but its stream is read only once the same process has answered this node's dial. The reply can't
    /// wait for that, because two new starts would wait for each other.
    AwaitDial {
        peer: NodeId,
        identity: PeerIdentity,
    },
    AwaitClientHello,
    /// The client has an invitation to shared memory.
    AwaitTransport,
    /// The connection is refused. If this node closed it first, the other end might not receive the reason.
    AwaitClose(Port),
}

impl Stage {
    pub(super) const fn contact(&self) -> Option<Contact> {
        match *self {
            Self::AwaitReplyPin { peer, identity, has_rival } => {
                Some(Contact { peer, identity, has_accepted: true, has_rival })
            }
            Self::AwaitPin { peer, identity } => {
                Some(Contact { peer, identity, has_accepted: false, has_rival: false })
            }
            _ => None,
        }
    }

    pub(super) const fn dialled(&self) -> Option<NodeId> {
        match *self {
            Self::Connecting { peer } | Self::AwaitReply { peer } | Self::AwaitReplyPin { peer, .. } => {
                Some(peer)
            }
            _ => None,
        }
    }

    /// The port of an inbound connection that has sent no valid hello yet, or was refused.
    pub(super) const fn waits_on(&self) -> Option<Port> {
        match *self {
            Self::AwaitPeerHello => Some(Port::Peer),
            Self::AwaitClientHello => Some(Port::Client),
            Self::AwaitClose(port) => Some(port),
            _ => None,
        }
    }

    pub(super) fn awaits_hello_on(&self, port: Port) -> bool {
        self.waits_on() == Some(port)
    }
}
