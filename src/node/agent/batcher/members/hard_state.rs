//! Writing the hard state: the core's term, vote and unconfirmed tail, and the pinned incarnations of the peers. They share
//! one record (rule 13).
//!
//! A vote or a pin may take effect only when a crash can't undo it, but the batcher must not wait for the disk. So each change sends the
//! whole record to the log writer, with a number. When that number is reported as flushed, the Raft core or the conductor may continue.
//!
//! A *pin* records a peer's incarnation and its latest *start* (one run of its process). It reveals a data directory that was reformatted
//! or rolled back. `Incarnation(0)` in a configuration means that the log doesn't name the member's incarnation yet.

use std::collections::{BTreeMap, VecDeque};

use tercet_core::base::ids::{Incarnation, LogIndex, NodeId, StartId};
use tercet_core::entry::{Configuration, Member};

use super::Members;
use super::contacts::decide_contact;
use crate::agent::batcher::context::Context;
use crate::agent::batcher::peers::Peers;
use crate::agent::rings::commands::{Contact, ContactVerdict, LogCommand};
use crate::log::{Pin, StoredHardState};
use crate::raft::HardState;

/// The accepted incarnation and the latest start of each peer.
pub type Pins = BTreeMap<NodeId, Pin>;

/// The hard state, and its writes that are not durable yet.
pub struct HardStateWriter {
    /// The newest record, including changes that are not flushed yet.
    stored: StoredHardState,
    next_write_id: u64,
    /// The writes that the log writer has not reported as flushed, the oldest first.
    outstanding: VecDeque<Write>,
}

struct Write {
    id: u64,
    /// The number under which the Raft core waits for this write.
    raft_version: Option<u64>,
    /// The conductor waits for the pin of this peer.
    contact: Option<Contact>,
}

impl HardStateWriter {
    pub fn new(stored: StoredHardState) -> Self {
        Self { stored, next_write_id: 1, outstanding: VecDeque::new() }
    }

    pub fn has_outstanding(&self) -> bool {
        !self.outstanding.is_empty()
    }

    /// Whether this node certainly has not lost an entry from `index` on (rule 11).
    pub fn has_lost_nothing_from(&self, index: LogIndex) -> bool {
        self.stored.unconfirmed_tail.is_none_or(|tail| tail.index < index)
    }

    pub const fn pins(&self) -> &Pins {
        &self.stored.pins
    }

    /// Whether peers remember a later start of this node.
    pub const fn is_rolled_back(&self) -> bool {
        self.stored.rolled_back
    }

    /// The peers with a durable pin. A power cut would undo the others.
    pub fn contacted(&self) -> Vec<NodeId> {
        self.stored.pins.keys().copied().filter(|peer| !self.is_contact_outstanding(*peer)).collect()
    }

    pub fn is_contact_outstanding(&self, peer: NodeId) -> bool {
        self.outstanding.iter().any(|write| write.contact.is_some_and(|contact| contact.peer == peer))
    }

    fn write(&mut self, raft_version: Option<u64>, contact: Option<Contact>) -> LogCommand {
        let id = self.next_write_id;
        self.next_write_id += 1;
        self.outstanding.push_back(Write { id, raft_version, contact });
        LogCommand::HardState { write_id: id, state: self.stored.clone() }
    }

    /// The next write that became durable with `write_id`.
    fn take_durable(&mut self, write_id: u64) -> Option<Write> {
        self.outstanding.pop_front_if(|write| write.id <= write_id)
    }
}

impl Members {
    /// The core has changed its term, vote or unconfirmed tail.
    pub fn write_core_state(&mut self, version: u64, state: &HardState, cx: &mut Context) {
        cx.counters.is_recovering.set(u64::from(state.unconfirmed_tail.is_some()));
        let stored = &mut self.hard_state.stored;
        if stored.unconfirmed_tail.is_some() && state.unconfirmed_tail.is_none() {
            tracing::info!(
                "recovered all entries that this node had acknowledged; it votes and campaigns again"
            );
        }
        stored.term = state.term;
        stored.voted_for = state.voted_for;
        stored.unconfirmed_tail = state.unconfirmed_tail;
        self.write_hard_state(Some(version), None, cx);
    }

    fn write_hard_state(&mut self, raft_version: Option<u64>, contact: Option<Contact>, cx: &mut Context) {
        let command = self.hard_state.write(raft_version, contact);
        cx.send_to_writer(command);
    }

    /// All writes up to `write_id` are durable.
    pub fn hard_state_flushed(&mut self, write_id: u64, cx: &mut Context) {
        while let Some(write) = self.hard_state.take_durable(write_id) {
            if let Some(version) = write.raft_version {
                cx.raft.hard_state_flushed(version);
            }
            if let Some(contact) = write.contact {
                decide_contact(contact, ContactVerdict::Known, cx);
                self.check_contacts(&mut cx.raft);
            }
        }
    }

    /// Remembers the peer durably, and then accepts it.
    pub fn pin(&mut self, contact: Contact, cx: &mut Context) {
        let pin = contact.identity.pin();
        let before = self.hard_state.stored.pins.insert(contact.peer, pin);
        assert!(
            contact.has_accepted || before == Some(pin),
            "a new start has answered at the peer's address"
        );
        self.write_hard_state(None, Some(contact), cx);
    }

    /// Records that a peer has accepted this node's start. Until then, a restart keeps the same start id, so that a rolled-back directory
    /// can't count up to an accepted one.
    pub fn note_start_seen(&mut self, cx: &mut Context) {
        if !self.hard_state.stored.start_seen {
            self.hard_state.stored.start_seen = true;
            self.write_hard_state(None, None, cx);
        }
    }

    /// A peer remembers a later start of this node than the data directory does. The node may have forgotten entries that it
    /// acknowledged, and votes. So it takes no part any more, also after a restart.
    pub fn note_rolled_back(&mut self, cx: &mut Context) {
        if !self.hard_state.stored.rolled_back {
            self.hard_state.stored.rolled_back = true;
            self.write_hard_state(None, None, cx);
            halt_core(cx);
        }
    }

    /// Removes the pins of the learners that `next` adds, because a node that returns may have a new data directory. Call this before
    /// `next` is in force.
    pub fn forget_pins_of_added(&mut self, next: &Configuration, cx: &mut Context) {
        let known = &self.configurations.newest().learners;
        let is_added = |learner: &&Member| learner.incarnation == Incarnation(0) && !known.contains(learner);
        let pins = &mut self.hard_state.stored.pins;
        let count_before = pins.len();
        for added in next.learners.iter().filter(is_added) {
            pins.remove(&added.node_id);
        }
        if pins.len() < count_before {
            self.write_hard_state(None, None, cx);
        }
    }

    /// Pins the voters of the configuration in force, and of the committed one. A node that repairs its log cannot read it, and
    /// asks only pinned peers. So this is durable before the entries that these voters may commit. Learners that were just
    /// added have no incarnation in the log, only their pin.
    pub fn pin_voters(&mut self, peers: &Peers, cx: &mut Context) {
        let committed = self.configurations.committed();
        let pins = self.hard_state.pins();
        let pin = |member: &Member| match (member.incarnation, pins.get(&member.node_id).copied()) {
            (Incarnation(0), pin) => pin,
            (named, Some(pin)) if pin.incarnation == named => Some(pin),
            (named, _) => Some(Pin { incarnation: named, start: linked_start(member.node_id, named, peers) }),
        };
        let newest = self.configurations.newest();
        let new_learners = newest.learners.iter().filter(|learner| learner.incarnation == Incarnation(0));
        // A new learner may have been a voter with another data directory.
        let is_new = |voter: &&Member| new_learners.clone().any(|learner| learner.node_id == voter.node_id);
        let voters = committed.voters.iter().filter(|voter| !is_new(voter)).chain(&newest.voters);
        let members = voters.chain(new_learners.clone());
        let others = members.filter(|member| member.node_id != self.own);
        let next: Pins = others.filter_map(|member| Some((member.node_id, pin(member)?))).collect();
        if next != *pins {
            self.hard_state.stored.pins = next;
            self.write_hard_state(None, None, cx);
        }
    }
}

/// From now on this node does not vote, lead or acknowledge.
pub fn halt_core(cx: &mut Context) {
    cx.counters.is_rolled_back.set(1);
    // The log has not failed. But this call halts the Raft core for good, which a rolled-back node needs too.
    cx.raft.log_failed();
}

fn linked_start(peer: NodeId, incarnation: Incarnation, peers: &Peers) -> StartId {
    let link = peers.find(peer).and_then(|peer| peer.link).filter(|link| link.incarnation == incarnation);
    link.map_or_else(StartId::default, |link| link.start)
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::{Incarnation, LogIndex, NodeId, StartId};

    use super::HardStateWriter;
    use crate::agent::rings::commands::{Contact, PeerIdentity};
    use crate::log::{Pin, StoredHardState};

    #[test]
    fn peer_is_contacted_once_its_pin_is_durable() {
        let incarnation = Incarnation(7);
        let start = StartId::default();
        let pins = [2, 3].map(|peer| (NodeId(peer), Pin { incarnation, start })).into();
        let mut writer = HardStateWriter::new(StoredHardState { pins, ..StoredHardState::default() });
        assert_eq!(writer.contacted(), [NodeId(2), NodeId(3)]);
        let identity = PeerIdentity {
            incarnation,
            start,
            configuration_index: LogIndex(1),
            protocol: tercet_core::protocol::frame::Protocol::Current,
            process_tag: 0,
        };
        writer.write(Some(1), None);
        writer.write(None, Some(Contact { peer: NodeId(3), identity, has_accepted: true, has_rival: false }));
        assert_eq!(writer.contacted(), [NodeId(2)]);
        assert_eq!(writer.take_durable(1).and_then(|write| write.raft_version), Some(1));
        assert!(writer.take_durable(1).is_none() && writer.has_outstanding());
        assert!(writer.take_durable(2).is_some());
        assert_eq!(writer.contacted(), [NodeId(2), NodeId(3)]);
    }
}
