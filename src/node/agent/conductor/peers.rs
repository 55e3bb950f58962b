//! The peers to which this node connects: the members of the cluster, and nodes with a later configuration.
//!
//! Members change while the node runs, so the settings file is not enough. Addresses come from that file, then from the log, then
//! from peers. This file updates the conductor's dials and the addresses for clients, and starts the agents of a new peer.
//!
//! It also closes the streams of removed members and removed CAs, and builds the offer and the reply of a handshake. A *copy* is a second
//! process with a clone of a node's data directory (`clones.rs`).

use std::collections::BTreeMap;
use std::io;

use tercet_core::base::ids::NodeId;
use tercet_core::base::limits::NODES_MAX;
use tercet_core::base::net::Net;
use tercet_core::entry::{CLUSTER_VERSION_MAX, Member, MemberAddresses};
use tercet_core::protocol::client::MemberStart;
use tercet_core::protocol::frame::{HelloFlags, Protocol, ProtocolOffer};

use super::clones::{Process, to_tag};
use super::dial::Dial;
use super::{Conductor, ConductorSettings};
use crate::agent::connections::greeter::ClientAddress;
use crate::agent::rings::ConductorPeerRings;
use crate::agent::rings::commands::PeerIdentity;
use crate::protocol::peer::{PeerAddress, PeerAddresses, PeerHelloReply};

/// Starts the sender and the ack receiver of a peer that joins while the node runs.
pub type AddPeer<S> = Box<dyn FnMut(NodeId) -> io::Result<ConductorPeerRings<S>> + Send>;

/// Owns the texts that a [`PeerAddress`] borrows.
struct AddressTexts {
    node_id: NodeId,
    client: String,
    peer: String,
}

impl ConductorSettings {
    /// The protocols that this node offers. A node that is held at the previous cluster version offers only that of the previous release.
    pub(super) fn offer(&self) -> ProtocolOffer {
        let is_held = self.cluster_version_max.max(self.configuration.cluster_version) < CLUSTER_VERSION_MAX;
        ProtocolOffer::up_to(if is_held { Protocol::Previous } else { Protocol::Current })
    }

    fn process_tag(&self) -> u16 {
        to_tag(self.seed)
    }

    /// Peers use the tag to distinguish this process from a copy.
    pub(super) fn flags_for_peers(&self) -> HelloFlags {
        HelloFlags { process_tag: self.process_tag(), ..HelloFlags::OURS }
    }

    /// The known addresses of all nodes, this one included.
    pub fn addresses(&self) -> BTreeMap<NodeId, MemberAddresses> {
        let mut addresses = self.configuration.addresses.clone();
        addresses.extend(self.listed.clone());
        addresses
    }

    /// The other nodes whose addresses are known at the start.
    pub fn peers(&self) -> Vec<NodeId> {
        self.addresses().into_keys().filter(|node| *node != self.node_id).collect()
    }
}

impl<N: Net> Conductor<N> {
    /// Follows the configuration: adds peers, and takes over their addresses.
    pub(super) fn update_peers(&mut self) {
        let mut addresses = self.learned.clone();
        addresses.extend(self.settings.addresses());
        let known = self.settings.known_addresses.clone();
        for (node, address) in &addresses {
            if *node == self.settings.node_id {
                continue;
            }
            if !self.rings.peers.iter().any(|rings| rings.peer == *node) {
                match (self.add_peer)(*node) {
                    Ok(rings) => self.rings.peers.push(rings),
                    Err(error) => {
                        tracing::error!("cannot connect to node {node}: {error}; restart this node");
                        continue;
                    }
                }
            }
            match self.dial_of(*node) {
                Some(dial) => dial.set_address(&address.peer, &known),
                None => self.dials.push(Dial::new(*node, &address.peer, &known)),
            }
        }

        let configuration = &self.settings.configuration;
        for dial in &mut self.dials {
            let was_member = dial.is_member;
            dial.is_member = configuration.member(dial.peer).is_some()
                || self.settings.committed.iter().any(|member| member.node_id == dial.peer);
            // Closing the stream of a removed node makes that node dial again. The refusal then says that it is no member.
            let rings = self.rings.peers.iter_mut().find(|rings| rings.peer == dial.peer);
            if let Some(rings) = rings.filter(|_| was_member && !dial.is_member) {
                // `None` closes the streams on which the peer can send.
                let _ = rings.to_receiver.push(None);
            }
        }

        let members = configuration.members().map(|member| member.node_id);
        let client = |node_id: NodeId| {
            let address = addresses.get(&node_id)?.client.to_string();
            Some(ClientAddress { node_id, address, is_standby: configuration.is_standby(node_id) })
        };
        let mut clients: Vec<_> = members.filter_map(client).collect();
        clients.sort_unstable_by_key(|client| client.node_id);
        self.rings.client_addresses.set(clients);
    }

    /// After a change of the accepted CAs, closes the streams whose other end has a certificate of a removed one.
    pub(super) fn close_forbidden_streams(&mut self) -> usize {
        let access = &self.settings.access;
        let changes = access.changes();
        if changes == self.access_changes {
            return 0;
        }
        let mut is_done = true;
        for rings in &mut self.rings.peers {
            let Some(dial) = self.dials.iter().find(|dial| dial.peer == rings.peer) else { continue };
            let closes_inbound = dial.is_inbound_forbidden(access);
            let closes_outbound = dial.is_outbound_forbidden(access);
            if closes_inbound {
                is_done &= rings.to_receiver.push(None).is_ok();
            }
            if closes_outbound {
                is_done &= rings.to_sender.push(None).is_ok();
            }
        }
        self.close_forbidden_invitations();
        // If a ring was full, the change stays unhandled, and the next turn repeats this check.
        if is_done {
            self.access_changes = changes;
        }
        1
    }

    /// The reply to an accepted peer. If its configuration is older, the members' addresses come first.
    pub(super) fn encode_accept(&self, peer: PeerIdentity) -> Vec<u8> {
        let settings = &self.settings;
        let mut frames = Vec::new();
        if peer.configuration_index < settings.configuration_index {
            let known = settings.addresses();
            let to_texts = |member: &Member| {
                let addresses = known.get(&member.node_id)?;
                let client = addresses.client.to_string();
                let peer = addresses.peer.to_string();
                Some(AddressTexts { node_id: member.node_id, client, peer })
            };
            let texts: Vec<_> = settings.configuration.members().filter_map(to_texts).collect();
            let members = texts.iter().map(|text| PeerAddress {
                node_id: text.node_id,
                client: &text.client,
                peer: &text.peer,
            });
            PeerAddresses { members: members.collect() }.encode(settings.group, &mut frames);
        }
        let accept = PeerHelloReply::Accept {
            protocol: peer.protocol.version(),
            flags: settings.flags_for_peers(),
            node_id: settings.node_id,
            incarnation: settings.incarnation,
            start: settings.start,
            configuration_index: settings.configuration_index,
        };
        accept.encode(settings.group, &mut frames);
        frames
    }

    /// This node, and each peer that has both streams open. A copy can get a reply to its own dial, but no peer dials it.
    pub(super) fn list_starts(&self) -> Vec<MemberStart> {
        let own = MemberStart {
            node_id: self.settings.node_id,
            incarnation: self.settings.incarnation,
            start: self.settings.start,
            tag: self.settings.process_tag(),
        };
        let of_peer = |dial: &Dial| {
            let Process { pin, tag } =
                dial.outbound_process().filter(|it| dial.inbound_process() == Some(*it))?;
            Some(MemberStart { node_id: dial.peer, incarnation: pin.incarnation, start: pin.start, tag })
        };
        [own].into_iter().chain(self.dials.iter().filter_map(of_peer)).take(NODES_MAX).collect()
    }

    /// A peer with a later configuration has told the members' addresses. They count until the log names them.
    pub(super) fn learn_addresses(&mut self, told: &PeerAddresses<'_>) {
        for PeerAddress { node_id, client, peer } in &told.members {
            if let (Ok(client), Ok(peer)) = (client.parse(), peer.parse()) {
                self.learned.insert(*node_id, MemberAddresses { client, peer });
            }
        }
        self.update_peers();
    }
}
