//! Promises: a follower commits an entry without waiting for its leader's notice (decision 0036).
//!
//! With two or three voters, the leader and one follower are a quorum. So the leader can acknowledge its own copy to the follower, as the
//! follower does to the leader. A *promise* is that acknowledgement: the entries up to its index are committed as soon as the follower has
//! stored them. The follower's subscribers save a round trip.
//!
//! A follower can now commit before its leader. So the leader remembers its highest promise, and read barriers wait for that entry.

use tercet_core::base::ids::{LogIndex, NodeId, Term};

use super::message::Message;
use super::node::Raft;
use super::progress::ProgressState;

impl Raft {
    /// Whether this node leads, and forms a quorum with `peer`.
    pub fn is_quorum_with(&self, peer: NodeId) -> bool {
        let membership = self.memberships.newest();
        self.leading.is_some() && membership.quorum() == 2 && self.is_voter() && membership.is_voter(peer)
    }

    /// Whether this node follows, and forms a quorum with its leader.
    pub fn is_quorum_with_leader(&self) -> bool {
        self.leading.is_none()
            && self.leader.is_some()
            && self.memberships.newest().quorum() == 2
            && self.is_voter()
    }

    /// Returns a promise for `peer`, if there is a new one. It then counts as sent. A leader need not make any.
    pub fn take_promise(&mut self, peer: NodeId) -> Option<Message> {
        let index = self.stable;
        if index <= self.commit || !self.is_quorum_with(peer) || !self.has_committed_in_term() {
            return None;
        }
        let term = self.term();
        let progress = self.leading.as_mut()?.peer_mut(peer)?;
        if progress.state() != ProgressState::Replicate || index <= progress.promised {
            return None;
        }
        progress.promised = index;
        self.promised = index;
        Some(Message::Promise { term, index })
    }

    /// As leader: followers may have committed the log up to here.
    pub const fn promised_index(&self) -> LogIndex {
        self.promised
    }

    /// Whether `peer` can't know of a commit yet, because it has got a promise in place of the notice, and has not stored the entry.
    pub fn lacks_notice(&self, peer: NodeId) -> bool {
        self.progress(peer).is_some_and(|it| it.stable().max(it.commit_sent()) < self.commit.min(it.promised))
    }

    /// The peer gets the notices that its promises have replaced.
    pub fn send_notice(&mut self, peer: NodeId) {
        if let Some(progress) = self.leading.as_mut().and_then(|leading| leading.peer_mut(peer)) {
            progress.promised = LogIndex::ZERO;
        }
    }

    pub(super) fn on_promise(&mut self, from: NodeId, term: Term, index: LogIndex) {
        if term == self.term() && self.leader == Some(from) {
            self.promised = self.promised.max(index);
            self.commit_promised();
        }
    }

    /// As follower: commits what its own copy completes. The rules are those of the leader's commit.
    pub(super) fn commit_promised(&mut self) {
        let reached = self.promised.min(self.stable).min(self.matched);
        // Older entries are committed only together with one of this term (Raft paper, figure 8).
        if reached > self.commit
            && self.log.term_at(reached) == Some(self.term())
            && self.hard.is_durable()
            && self.is_voter()
        {
            self.commit_to(reached);
        }
    }
}
