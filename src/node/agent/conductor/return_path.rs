//! Lets one connection carry the messages of both nodes of a pair (decision 0001).
//!
//! Each node dials each peer, because only its own dial shows which process has the peer's address. But on a connection that carries one
//! direction, TCP's acknowledgements are extra packets, and the kernel sends them inside each read. So the node with the higher id answers
//! on the peer's connection, its *return path*. Its own connection then stays open and silent.
//!
//! This file splits the shared connection between the sender and the ack receiver, and decides when the sender may move to it.

use tercet_core::base::ids::NodeId;
use tercet_core::base::net::{Net, NetStream};
use tercet_core::protocol::frame::Protocol;

use super::Conductor;
use crate::agent::rings::commands::{Direction, NewPeer};

impl<N: Net> Conductor<N> {
    /// Gives the ack receiver the reading half of a stream that this node has dialled, if the peer may answer there. Returns what the
    /// sender gets. `None`: the stream is closed.
    pub(super) fn share_outbound(
        &mut self,
        peer: NodeId,
        mut new: NewPeer<N::Stream>,
    ) -> Option<NewPeer<N::Stream>> {
        if peer < self.settings.node_id || new.identity.protocol != Protocol::Current {
            return Some(new);
        }
        let rings = self.rings.peers.iter_mut().find(|rings| rings.peer == peer)?;
        let writer = split_writer(&mut new, Direction::Forward)?;
        rings.to_receiver.push(Some(NewPeer { direction: Direction::Return, ..new })).ok()?;
        Some(writer)
    }

    /// Keeps the writing half of a stream that the peer has dialled, if this node may answer there.
    pub(super) fn keep_return_path(&mut self, peer: NodeId, new: &mut NewPeer<N::Stream>) {
        self.return_paths.remove(&peer);
        if peer < self.settings.node_id
            && new.identity.protocol == Protocol::Current
            && let Some(writer) = split_writer(new, Direction::Return)
        {
            self.return_paths.insert(peer, writer);
        }
    }

    /// Passes the return path to the sender, once it is known to lead to the process at the peer's address. A copy of the peer must get no
    /// entries, or its acknowledgements would count.
    pub(super) fn offer_return_path(&mut self, peer: NodeId) {
        if self.dial_of(peer).is_some_and(|dial| dial.has_one_source())
            && let Some(path) = self.return_paths.remove(&peer)
            && let Some(rings) = self.rings.peers.iter_mut().find(|rings| rings.peer == peer)
        {
            // With a full ring, the sender only stays on its own stream.
            let _ = rings.to_sender.push(Some(path));
        }
    }
}

fn split_writer<S: NetStream>(new: &mut NewPeer<S>, direction: Direction) -> Option<NewPeer<S>> {
    let stream = new.stream.split_writer().ok()?;
    Some(NewPeer { stream, leftover: Vec::new(), identity: new.identity, direction })
}
