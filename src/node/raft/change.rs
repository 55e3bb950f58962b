//! Changes of membership (Raft thesis, chapter 4: one voter at a time).
//!
//! ```text
//!   may_change ─▶ propose_membership ─▶ in force at once, here and wherever the entry is appended ─▶ committed
//!                                           └─ truncated: the one before it is in force again
//! ```
//!
//! Two consecutive memberships differ by at most one voter, so their quorums share a node. A change waits until the last
//! one is committed, and until an entry of the leader's own term is (Ongaro 2015; PITFALLS 30, 32).
//!
//! A candidate counts votes by its own membership. A node votes even if its own membership lacks the candidate or the node itself
//! (PITFALLS 33), but not if that membership names another incarnation of the node itself.
//!
//! This file changes the membership in the core, and with it the node's role, its timers and the leader's list of peers. A change can
//! also advance the commit index. The caller writes the configuration entry.

use tercet_core::base::ids::{EntryId, LogIndex, NodeId};

use super::membership::{Membership, MembershipLog};
use super::message::Message;
use super::node::Raft;
use super::progress::{Progress, ProgressState};
use super::ready::Role;
use super::state::Leading;
use super::timer::TimerKind;

/// A learner may become a voter when it is at most this many entries behind the leader: as many as are in flight to a peer
/// under load.
pub const PROMOTION_LAG_MAX: u64 = 1024;

/// Why the membership cannot be changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum ChangeError {
    #[error("this node does not lead")]
    NotLeader,
    /// No entry of this leader's term is committed, or it transfers leadership. Retry later.
    #[error("the leader cannot take proposals yet")]
    NotReady,
    #[error("the last change of membership is not committed yet")]
    InProgress,
    #[error("more than one voter would change")]
    TooMuch,
    /// Another change must first make it a plain learner.
    #[error("the new voter is a standby node")]
    IsStandby,
    /// The new voter does not have the log yet.
    #[error("the new voter has not caught up")]
    NotCaughtUp,
    /// Too few of the next voters have sent messages lately, so nothing could be committed.
    #[error("the remaining voters that are reachable are no quorum")]
    NoQuorum,
}

impl Raft {
    /// Whether [`Raft::propose_membership`] would accept `next` now.
    pub fn may_change(&self, next: &Membership) -> Result<(), ChangeError> {
        let Some(leading) = &self.leading else { return Err(ChangeError::NotLeader) };
        if self.commit < self.memberships.index() {
            return Err(ChangeError::InProgress);
        }
        if !self.has_committed_in_term() || leading.transfer.is_some() {
            return Err(ChangeError::NotReady);
        }
        let now = self.memberships.newest();
        if now.voters_changed(next) > 1 {
            return Err(ChangeError::TooMuch);
        }
        if next.voters().iter().any(|&voter| now.is_standby(voter)) {
            return Err(ChangeError::IsStandby);
        }
        let is_new = |voter: &&NodeId| !now.voters().contains(*voter);
        if next.voters().iter().find(is_new).is_some_and(|&voter| !self.has_caught_up(voter)) {
            return Err(ChangeError::NotCaughtUp);
        }
        let is_present = |voter: &&NodeId| **voter == self.config.id || self.was_heard_lately(**voter);
        if next.voters().iter().filter(is_present).count() < next.quorum() {
            return Err(ChangeError::NoQuorum);
        }
        Ok(())
    }

    /// Reserves the next index for a configuration entry, and puts `next` in force. The caller appends that entry at once.
    ///
    /// # Panics
    /// As [`Raft::propose`].
    pub fn propose_membership(&mut self, next: Membership) -> Result<EntryId, ChangeError> {
        self.may_change(&next)?;
        let id = self.propose().map_err(|_| ChangeError::NotLeader)?;
        self.put_in_force(id.index, next);
        // Fewer voters may need fewer acknowledgements.
        self.count_commit();
        Ok(id)
    }

    /// Puts the membership of a leader's configuration entry in force (PITFALLS 31). Call this right after the `log_ops`
    /// that append the entry.
    ///
    /// # Panics
    /// If the log has no such entry, or if it is not after the last configuration.
    pub fn membership_appended(&mut self, index: LogIndex, membership: Membership) {
        assert!(index <= self.log.last_index(), "the log has the configuration's entry");
        self.put_in_force(index, membership);
    }

    fn put_in_force(&mut self, index: LogIndex, membership: Membership) {
        self.memberships.push(index, membership);
        self.memberships.committed(self.commit);
        self.membership_changed();
    }

    /// Restores the membership that is in force without the entries from `first_removed` on.
    pub(super) fn restore_membership(&mut self, first_removed: LogIndex) {
        if self.memberships.truncate_from(first_removed) {
            self.membership_changed();
        }
    }

    /// The log restarts from a checkpoint with these memberships.
    pub(super) fn replace_memberships(&mut self, memberships: MembershipLog) {
        self.memberships = memberships;
        self.membership_changed();
    }

    /// Adapts this node's role, and the peers that it leads.
    fn membership_changed(&mut self) {
        let is_voter = self.is_voter();
        match self.role {
            Role::Follower | Role::PreCandidate | Role::Candidate if !is_voter => {
                self.end_pre_vote_campaign();
                self.become_passive();
            }
            Role::Learner if is_voter => {
                self.role = Role::Follower;
                self.timers.set(TimerKind::Election);
            }
            _ => {}
        }

        // A leader tracks exactly the other members, and transfers leadership only to a voter.
        let next = self.log.last_index().next();
        let id = self.config.id;
        let membership = self.memberships.newest();
        let Some(Leading { peers, transfer, .. }) = &mut self.leading else { return };
        peers.retain(|peer| membership.contains(peer.peer()));
        for member in membership.members().filter(|&member| member != id) {
            if peers.iter().all(|peer| peer.peer() != member) {
                peers.push(Progress::new(member, next));
            }
        }
        if transfer.is_some_and(|transfer| !membership.is_voter(transfer.target)) {
            *transfer = None;
        }
        // A leader that was the only member or voter has not started these timers yet.
        self.timers.set(TimerKind::Heartbeat);
        self.timers.set(TimerKind::CheckQuorum);
    }

    /// A removed leader leads until its removal is committed (Raft thesis, section 4.2.2). Then it transfers leadership.
    pub(super) fn leave_if_removed(&mut self) {
        if self.leading.is_none() || self.is_voter() || self.commit < self.memberships.index() {
            return;
        }
        if let Some(successor) = self.best_successor() {
            self.send(successor, Message::TimeoutNow { term: self.term() });
        }
        self.step_down();
    }

    /// Whether `peer` has sent this leader a message within the last election timeout.
    pub fn was_heard_lately(&self, peer: NodeId) -> bool {
        self.progress(peer).is_some_and(|peer| peer.contacted || peer.is_recent())
    }

    /// Whether `peer` may become a voter. It must be at most [`PROMOTION_LAG_MAX`] entries behind, and have the
    /// configuration in force. Otherwise its log may still name the incarnation that it replaces, and then it would refuse
    /// to vote after a restart.
    pub fn has_caught_up(&self, peer: NodeId) -> bool {
        self.was_heard_lately(peer)
            && self.progress(peer).is_some_and(|progress| {
                progress.state() == ProgressState::Replicate
                    && self.log.last_id().index.since(progress.stable()) <= PROMOTION_LAG_MAX
                    && progress.stable() >= self.memberships.index()
            })
    }

    /// The index of the configuration entry in force.
    pub fn membership_index(&self) -> LogIndex {
        self.memberships.index()
    }

    /// Reports that this node has contacted all voters whose incarnations the log lacks. From now on it may campaign; see
    /// [`Membership::waiting_for_voters`].
    pub fn voters_contacted(&mut self) {
        self.memberships.values_mut().for_each(Membership::set_contacted);
    }

    /// Whether this node knows the incarnations of all voters. Otherwise it does not campaign.
    pub fn knows_all_voters(&self) -> bool {
        !self.memberships.newest().is_waiting_for_voters()
    }

    /// Whether the configuration names another incarnation of this node.
    pub(super) fn is_own_incarnation_replaced(&self) -> bool {
        self.memberships.newest().is_replaced(self.config.id)
    }
}
