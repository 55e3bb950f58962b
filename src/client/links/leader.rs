//! Takes the nodes' reports of the leader, and connects to a new leader at once. `leadership.rs` decides which report counts.
//!
//! The `note_…` methods change the known leader, store its address, and make its next connection attempt due. They send nothing.

use tercet_core::base::ids::{NodeId, Term};
use tercet_core::protocol::client::Leader;

use super::{LinkRef, Links};

impl Links {
    /// The leader, as far as the nodes have reported it.
    pub(crate) const fn leader(&self) -> Option<NodeId> {
        self.leadership.leader
    }

    /// The newest term in which a node has reported a leader.
    pub(crate) const fn leader_term(&self) -> Term {
        self.leadership.term
    }

    /// A node reports who leads. True if there is another leader than before.
    pub(crate) fn note_leader(&mut self, link: LinkRef, leader: &Leader<'_>) -> bool {
        let now_ns = self.now_ns();
        if let Some(found) = self.get_mut(link) {
            let since_ns = found.leaderless_since_ns.unwrap_or(now_ns);
            found.leaderless_since_ns = leader.leader_id.is_none().then_some(since_ns);
        }
        self.add_leader(link, leader);
        let term_before = self.leadership.term;
        let is_new = self.leadership.note(self.node_of(link), leader.term, leader.leader_id);
        // The same node can lead again after a restart.
        self.connect_to_leader_if(is_new || self.leadership.term > term_before);
        is_new
    }

    /// A node refuses requests, and may name the leader.
    pub(crate) fn note_refusal(&mut self, link: LinkRef, leader: &Leader<'_>) {
        self.add_leader(link, leader);
        if let Some(node) = self.node_of(link) {
            let is_new = self.leadership.note_refusal(node, leader.term, leader.leader_id);
            self.connect_to_leader_if(is_new);
        }
    }

    fn add_leader(&mut self, link: LinkRef, leader: &Leader<'_>) {
        if let Some(node) = leader.leader_id {
            self.add_member(link, node, &leader.address);
        }
    }

    fn connect_to_leader_if(&mut self, is_new: bool) {
        if let Some(leader) = self.leadership.leader.filter(|_| is_new) {
            self.connect_soon(leader);
        }
    }

    /// `None`: the connection is closed.
    pub(crate) fn knows_leader(&self, link: LinkRef) -> Option<bool> {
        self.get(link).map(|found| found.leaderless_since_ns.is_none())
    }

    /// For how long the node of this connection has known no leader.
    pub(crate) fn leaderless_ns(&self, link: LinkRef) -> u64 {
        let since_ns = self.get(link).and_then(|found| found.leaderless_since_ns);
        since_ns.map_or(0, |since_ns| self.now_ns().saturating_sub(since_ns))
    }
}
