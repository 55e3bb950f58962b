//! Peers that connect: the conductor shakes hands, and this agent decides which incarnation and which start is accepted.
//!
//! A node id alone proves nothing: the peer's data directory may be reformatted, rolled back or copied, and so may have forgotten votes.
//! The *incarnation* identifies a data directory, and the *start* one run of a process on it. A *pin* is this node's durable record of
//! both. This file compares a peer with the log and with its pin, stores new pins, and sends the verdict to the conductor.

use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::{LogIndex, NodeId};

use super::Members;
use crate::agent::batcher::context::Context;
use crate::agent::batcher::peers::Peers;
use crate::agent::rings::commands::{ConductorNotice, Contact, ContactVerdict};

/// A peer that is silent for this long no longer counts as sending. A running peer sends its clock every second.
const SILENCE_NS_MAX: u64 = 2 * NS_PER_S;

impl Members {
    /// Decides by the log whether the peer is accepted, or by its pin where the log names no incarnation (PITFALLS 48).
    ///
    /// A pin means: both nodes knew only the first configuration, and neither had connected to another incarnation of the
    /// other one. So a peer is pinned only after it has accepted this node. A peer with a later configuration is not pinned:
    /// its cluster has started, and its log will name the accepted incarnations. A new learner is an exception: its later
    /// configuration can be one that an earlier leader has lost, and only entries of the present leader can replace it.
    pub fn judge_contact(&mut self, contact: Contact, peers: &Peers, cx: &mut Context) {
        let incarnation = contact.identity.incarnation;
        if self.configurations.newest().member(contact.peer).is_none() {
            return decide_contact(contact, ContactVerdict::Refused, cx);
        }
        let accepted = self.accepted(contact.peer);
        let index = contact.identity.configuration_index;
        // A node that was formatted to join has no configuration yet. It gets no pin as a voter, because it would replace a voter to which
        // this node has never connected.
        let is_new = index == LogIndex::ZERO && self.configurations.newest().is_voter(contact.peer);
        let is_ahead = self.has_later_configuration(contact.peer, index);
        let may_pin = contact.has_accepted && !is_ahead && !is_new;
        match accepted {
            // The pin of a learner can be outdated, and its new incarnation may lead by now.
            Some(accepted) if accepted != incarnation && is_ahead => {
                decide_contact(contact, ContactVerdict::Accepted, cx);
            }
            Some(accepted) if accepted != incarnation => {
                self.note_refused(contact.peer, incarnation, cx.now_ns);
                decide_contact(contact, ContactVerdict::Refused, cx);
            }
            Some(_) => self.judge_start(contact, peers, cx),
            None if may_pin => self.pin(contact, cx),
            None => decide_contact(contact, ContactVerdict::Accepted, cx),
        }
    }

    /// Compares the peer's start with the latest one that this node remembers. A new start is stored before any message
    /// from it counts. Starts of learners are not stored, because learners are never counted.
    ///
    /// A start that has only dialled can be a copy of the data directory. So it is not stored, and the conductor holds its stream
    /// back. A copy can also have taken the peer's address. Then the earlier start stays for as long as it sends messages.
    fn judge_start(&mut self, contact: Contact, peers: &Peers, cx: &mut Context) {
        let peer = contact.peer;
        let start = contact.identity.start;
        if contact.has_rival && is_sending(peer, peers, cx.now_ns) {
            return decide_contact(contact, ContactVerdict::Copy, cx);
        }
        let pin = self.hard_state.pins().get(&peer).copied();
        let Some(pin) = pin.filter(|pin| pin.incarnation == contact.identity.incarnation) else {
            return decide_contact(contact, ContactVerdict::Known, cx);
        };
        if start.is_rolled_back(pin.start) {
            decide_contact(contact, ContactVerdict::RolledBack, cx);
        } else if pin.start != start && !contact.has_accepted {
            decide_contact(contact, ContactVerdict::Accepted, cx);
        } else if pin.start != start || self.hard_state.is_contact_outstanding(peer) {
            // `pin` writes the hard state, and sends the verdict only after the flush.
            self.pin(contact, cx);
        } else {
            decide_contact(contact, ContactVerdict::Known, cx);
        }
    }
}

fn is_sending(peer: NodeId, peers: &Peers, now_ns: u64) -> bool {
    peers.find(peer).is_some_and(|peer| now_ns < peer.last_message_ns + SILENCE_NS_MAX)
}

/// Sends the verdict to the conductor. `Known` says that the incarnation counts. `Accepted` allows the stream, but leaves that open.
pub fn decide_contact(contact: Contact, verdict: ContactVerdict, cx: &mut Context) {
    // If the notice is lost, the peer's handshake times out, and it dials again.
    let _ = cx.rings.to_conductor.push(ConductorNotice::Decided(contact, verdict));
}
