//! Signs that this node's log and another one differ where they must not. The node stops and changes nothing, because it
//! cannot know which of the two logs is right.
//!
//! Raft assumes that no node forgets a vote or an entry. A data directory that was restored from an old copy breaks that assumption, and
//! the Raft core would then overwrite entries silently. So each message is checked before the core gets it. The signs are two leaders in
//! one term, two entries with one index and term, and a leader that lacks a committed entry.

use tercet_core::base::ids::{EntryId, LogIndex, NodeId};
use tercet_core::entry::{Durability, Entry};

use super::Batcher;
use crate::agent::rings::commands::PeerMessageBody;
use crate::raft::Message;

/// Whether only a leader sends this kind of message.
pub(super) const fn is_from_leader(body: &PeerMessageBody) -> bool {
    matches!(
        body,
        PeerMessageBody::Checkpoint { .. }
            | PeerMessageBody::Raft { message: Message::Append { .. } | Message::Heartbeat { .. }, .. }
    )
}

impl Batcher {
    /// Checks a peer's message against what this node knows. False when the node has to stop.
    pub(super) fn check_for_divergence(&self, from: NodeId, body: &PeerMessageBody) -> bool {
        if let Some(leader) = self.other_leader(from, body) {
            self.stop_for_two_leaders(leader, from);
            return false;
        }
        let PeerMessageBody::Raft { message, prev_chain, entries } = body else { return true };
        if let Some(id) = self.find_different_entry(message, *prev_chain, entries) {
            self.stop_for_different_entry(from, id);
            return false;
        }
        if let Some(index) = self.cx.raft.find_contradiction(message) {
            self.stop_for_lost_commit(from, index);
            return false;
        }
        true
    }

    /// The leader of this term, if `from` claims to be another one.
    fn other_leader(&self, from: NodeId, body: &PeerMessageBody) -> Option<NodeId> {
        let term = match body {
            PeerMessageBody::Raft { message, .. } if is_from_leader(body) => message.term(),
            PeerMessageBody::Checkpoint { chunk, .. } => chunk.term,
            _ => return None,
        };
        self.cx.raft.leader().filter(|leader| *leader != from && term == self.cx.raft.term())
    }

    /// An entry that has the same index and term here and at the leader, but another chain value. Where the last common
    /// entry is the same, everything before it is the same too.
    fn find_different_entry(&self, message: &Message, prev_chain: u64, entries: &[Entry]) -> Option<EntryId> {
        let Message::Append { term, prev, .. } = message else { return None };
        if *term < self.cx.raft.term() {
            return None;
        }
        let sent = entries.iter().rev().map(|entry| (entry.id(), entry.chain()));
        let mut common =
            sent.chain([(*prev, prev_chain)]).skip_while(|(id, _)| !self.cx.raft.log().contains(*id));
        common.next().filter(|(id, chain)| self.is_different(*id, *chain)).map(|(id, _)| id)
    }

    /// Whether this node has an entry with that index and term, but with another chain value.
    pub(super) fn is_different(&self, id: EntryId, chain: u64) -> bool {
        self.cx.raft.log().contains(id) && self.cx.log.chain_at(id.index).is_some_and(|own| own != chain)
    }

    pub(super) fn stop_for_different_entry(&self, leader: NodeId, id: EntryId) {
        let own = self.cx.settings.node_id;
        // `tercet format` writes the first entry from the settings, so a difference there has another cause.
        if id.index == LogIndex(1) {
            self.cx.stop_for_divergence(format!(
                "the first entries of nodes {own} and {leader} differ: they were formatted with different settings \
                 ([producers], durability, `nodes`); keep the data directory of node {own}, and format another one with the \
                 settings of the cluster's first start"
            ));
            return;
        }
        self.cx.stop_for_divergence(format!(
            "nodes {own} and {leader} have different entries with index {} and term {}: a data directory was rolled back \
             or copied; node {own} has changed nothing; keep both data directories, and compare them (tercet log \
             dump); give the node that lacks events a new one, and run `tercet member replace`",
            id.index, id.term
        ));
    }

    /// A node has voted twice in a term, so the logs may differ.
    fn stop_for_two_leaders(&self, leader: NodeId, other: NodeId) {
        let id = self.cx.settings.node_id;
        let term = self.cx.raft.term();
        self.cx.stop_for_divergence(format!(
            "nodes {leader} and {other} both lead in term {term}: a data directory was rolled back to an older copy, so its \
             node has forgotten a vote; node {id} has changed nothing; keep all data directories, and see the playbook \
             node-lost-its-disk"
        ));
    }

    /// The leader lacks an entry that this node knows to be committed.
    pub(super) fn stop_for_lost_commit(&self, leader: NodeId, index: LogIndex) {
        let id = self.cx.settings.node_id;
        let commit = self.cx.raft.commit_index();
        let remedy = match self.durability {
            Durability::Memory => {
                "a loss was accepted (--accept-loss), so the cluster has less than this node: save what is worth keeping \
                 (tercet log dump --json), then start this node once with --accept-loss; if it stops like this again, keep this data \
                 directory, format another one, and run `tercet member replace`"
            }
            Durability::Disk => {
                "most likely another node's data directory was rolled back to an older copy (a restored snapshot or backup), \
                 or a loss was accepted (--accept-loss): this node may have the only copy of acknowledged events, so keep its \
                 data directory (tercet log dump --json reads it); to go on without them, format a new one and run `tercet member \
                 replace`; if neither was done, keep all data directories and report it"
            }
        };
        self.cx.stop_for_divergence(format!(
            "node {id} has committed its log up to index {commit}, but the leader, node {leader}, has no such entry at index \
             {index}; {remedy}"
        ));
    }
}
