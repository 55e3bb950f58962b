//! The parameters of one start of a node.

use std::collections::BTreeMap;

use super::clock::LocalClock;
use super::shape::{Shape, client_address, peer_address};
use crate::sim::net::{Host, SharedWorld};
use tercet::agent::batcher::RetentionSettings;
use tercet::base::ids::{Incarnation, NodeId};
use tercet::entry::MemberAddresses;

/// The copy of a node runs on the host with this number plus its id.
const COPIES: Host = 50;

pub(super) fn find_host(node: NodeId, known_copies: &[NodeId]) -> Host {
    if known_copies.contains(&node) { COPIES + node.0 } else { node.0 }
}

pub(super) struct Site<'a> {
    pub(super) id: NodeId,
    pub(super) incarnation: Incarnation,
    pub(super) seed: u64,
    pub(super) shape: &'a Shape,
    pub(super) world: &'a SharedWorld,
    pub(super) clock: &'a LocalClock,
    pub(super) cluster_version_max: u32,
    pub(super) retention: RetentionSettings,
    pub(super) known_copies: Vec<NodeId>,
}

impl Site<'_> {
    pub(super) fn host(&self) -> Host {
        find_host(self.id, &self.known_copies)
    }

    /// The addresses in its settings.
    pub(super) fn addresses(&self) -> BTreeMap<NodeId, MemberAddresses> {
        let mut addresses = self.shape.addresses();
        for node in &self.known_copies {
            let host = NodeId(COPIES + node.0);
            addresses.insert(
                *node,
                MemberAddresses { client: client_address(host).into(), peer: peer_address(host).into() },
            );
        }
        addresses
    }
}
