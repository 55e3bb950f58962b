//! Voters and learners, and which membership is in force.
//!
//! A configuration counts as soon as its entry is appended, but that entry can still be truncated. So the newest membership alone
//! is not enough: [`InForce`] also keeps the earlier ones, until a later one is committed. `change.rs` decides which changes are
//! allowed.

use tercet_core::base::ids::{LogIndex, NodeId};
use tercet_core::base::limits::NODES_MAX;
use thiserror::Error;

use crate::raft::quorum::majority;

/// Why these nodes cannot be a membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum MembershipError {
    /// No node can be elected.
    #[error("a cluster has at least one voter")]
    NoVoter,
    #[error("a cluster has at most {NODES_MAX} nodes, learners included")]
    TooMany,
    #[error("node {0} is named twice")]
    Twice(NodeId),
}

/// The members of the cluster: 1 to [`NODES_MAX`] nodes. Both lists are sorted, and no node is in both.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Membership {
    voters: Vec<NodeId>,
    learners: Vec<NodeId>,
    /// See [`Membership::with_standbys`].
    standbys: Vec<NodeId>,
    /// See [`Membership::with_replaced`].
    replaced: Option<NodeId>,
    /// See [`Membership::waiting_for_voters`].
    is_waiting_for_voters: bool,
}

impl Membership {
    /// Sorts and checks.
    pub fn new(mut voters: Vec<NodeId>, mut learners: Vec<NodeId>) -> Result<Self, MembershipError> {
        if voters.is_empty() {
            return Err(MembershipError::NoVoter);
        }
        if voters.len() + learners.len() > NODES_MAX {
            return Err(MembershipError::TooMany);
        }
        voters.sort_unstable();
        learners.sort_unstable();
        let mut all: Vec<NodeId> = voters.iter().chain(&learners).copied().collect();
        all.sort_unstable();
        if let Some(pair) = all.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(MembershipError::Twice(pair[0]));
        }
        Ok(Self { voters, learners, standbys: Vec::new(), replaced: None, is_waiting_for_voters: false })
    }

    /// Marks these learners as standby nodes. The next change can't make a standby node a voter, so a recovering node doesn't ask it about
    /// an unconfirmed tail.
    ///
    /// # Panics
    /// If a standby node is no learner.
    pub fn with_standbys(self, standbys: Vec<NodeId>) -> Self {
        assert!(standbys.iter().all(|node| self.learners.contains(node)), "a standby node is a learner");
        Self { standbys, ..self }
    }

    /// Marks the local node, `node`, as replaced: the configuration names another incarnation of it. Its id still counts for the size of a
    /// quorum, but the node does not vote.
    pub fn with_replaced(self, node: NodeId) -> Self {
        Self { replaced: Some(node), ..self }
    }

    /// Marks that the local node does not know all voters: the log lacks their incarnations, and the node has not contacted them all. The
    /// node does not campaign. It votes only for candidates whose log goes beyond this membership's entry, because such a log names the
    /// incarnations. Otherwise two reformatted nodes could elect each other.
    pub fn waiting_for_voters(self) -> Self {
        Self { is_waiting_for_voters: true, ..self }
    }

    pub(super) const fn set_contacted(&mut self) {
        self.is_waiting_for_voters = false;
    }

    /// Whether this node does not know all voters yet.
    pub const fn is_waiting_for_voters(&self) -> bool {
        self.is_waiting_for_voters
    }

    /// Whether the configuration names another incarnation of this node, `node`.
    pub fn is_replaced(&self, node: NodeId) -> bool {
        self.replaced == Some(node)
    }

    /// The voters, sorted.
    pub fn voters(&self) -> &[NodeId] {
        &self.voters
    }

    /// Nodes that receive the log and are never counted, sorted.
    pub fn learners(&self) -> &[NodeId] {
        &self.learners
    }

    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.contains(&node) && !self.is_replaced(node)
    }

    pub fn is_standby(&self, node: NodeId) -> bool {
        self.standbys.contains(&node)
    }

    pub fn contains(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.learners.contains(&node)
    }

    /// The number of nodes that are voters in only one of the two memberships.
    pub fn voters_changed(&self, other: &Self) -> usize {
        let missing =
            |one: &Self, from: &Self| one.voters.iter().filter(|&v| !from.voters.contains(v)).count();
        missing(self, other) + missing(other, self)
    }

    pub fn quorum(&self) -> usize {
        majority(self.voters.len())
    }

    /// Voters, then learners.
    pub fn members(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.voters.iter().chain(&self.learners).copied()
    }

    /// The voters, and the learners that the next change can promote.
    pub fn possible_voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members().filter(|member| !self.is_standby(*member))
    }
}

/// Values of configuration entries: the newest one, which is in force from its append on (PITFALLS 31), and those that a
/// truncation could restore.
///
/// Ascending by index, and never empty. All but the first may be uncommitted. In tests, index zero means: no entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct InForce<T> {
    older: Vec<Superseded<T>>,
    /// The index of the entry that contains `newest`.
    index: LogIndex,
    newest: T,
}

/// The value of an earlier configuration entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Superseded<T> {
    index: LogIndex,
    value: T,
}

/// The membership in force, and those that a truncation could restore.
pub type MembershipLog = InForce<Membership>;

impl From<Membership> for MembershipLog {
    fn from(membership: Membership) -> Self {
        Self::new(LogIndex::ZERO, membership)
    }
}

impl<T> InForce<T> {
    pub const fn new(index: LogIndex, value: T) -> Self {
        Self { older: Vec::new(), index, newest: value }
    }

    /// Puts the value of the entry at `index` in force.
    ///
    /// # Panics
    /// If `index` is not after the entry in force.
    pub fn push(&mut self, index: LogIndex, value: T) {
        assert!(index > self.index, "configurations follow each other: {index} after {}", self.index);
        let older = std::mem::replace(&mut self.newest, value);
        self.older.push(Superseded { index: self.index, value: older });
        self.index = index;
    }

    /// Removes the values of entries from `first_removed` on. Returns whether an older one is in force now.
    pub fn truncate_from(&mut self, first_removed: LogIndex) -> bool {
        let before = self.index;
        while self.index >= first_removed
            && let Some(Superseded { index, value }) = self.older.pop()
        {
            self.index = index;
            self.newest = value;
        }
        self.index != before
    }

    /// Drops the values that no truncation can restore any more.
    pub fn committed(&mut self, commit: LogIndex) {
        if self.older.is_empty() {
            return;
        }
        if self.index <= commit {
            self.older.clear();
        } else if let Some(last) = self.older.iter().rposition(|older| older.index <= commit) {
            // The newest committed value stays, because a truncation can put it in force again.
            self.older.drain(..last);
        }
    }

    /// All values, the oldest first.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.older.iter_mut().map(|older| &mut older.value).chain(std::iter::once(&mut self.newest))
    }

    pub const fn newest(&self) -> &T {
        &self.newest
    }

    /// The entry with the value in force.
    pub const fn index(&self) -> LogIndex {
        self.index
    }

    /// Converts the values.
    pub fn try_map<U, E>(&self, mut convert: impl FnMut(&T) -> Result<U, E>) -> Result<InForce<U>, E> {
        let older: Result<Vec<_>, E> = self
            .older
            .iter()
            .map(|older| Ok(Superseded { index: older.index, value: convert(&older.value)? }))
            .collect();
        Ok(InForce { older: older?, index: self.index, newest: convert(&self.newest)? })
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::{LogIndex, NodeId};

    use super::{Membership, MembershipError, MembershipLog};

    fn nodes(ids: &[u16]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn membership_is_sorted_and_checked() {
        let m = Membership::new(nodes(&[3, 1, 2]), nodes(&[9, 4])).unwrap();
        assert_eq!(m.voters(), nodes(&[1, 2, 3]));
        assert_eq!(m.learners(), nodes(&[4, 9]));
        assert_eq!(m.quorum(), 2);
        assert!(m.contains(NodeId(9)) && !m.is_voter(NodeId(9)) && !m.contains(NodeId(8)));
        assert_eq!(Membership::new(vec![], nodes(&[1])), Err(MembershipError::NoVoter));
        assert_eq!(Membership::new(nodes(&[1, 2]), nodes(&[2])), Err(MembershipError::Twice(NodeId(2))));
        assert_eq!(
            Membership::new(nodes(&[1, 2, 3, 4, 5]), nodes(&[6, 7, 8])),
            Err(MembershipError::TooMany)
        );
    }

    #[test]
    fn truncation_restores_the_last_uncommitted_value() {
        let of = |voters: &[u16]| Membership::new(nodes(voters), vec![]).unwrap();
        let mut log = MembershipLog::new(LogIndex(1), of(&[1, 2, 3]));
        log.push(LogIndex(5), of(&[1, 2]));
        log.push(LogIndex(9), of(&[1, 2, 4]));
        let all = log.clone();
        assert!(!log.truncate_from(LogIndex(10)));
        assert!(log.truncate_from(LogIndex(6)));
        assert_eq!((log.index(), log.newest()), (LogIndex(5), &of(&[1, 2])));
        assert!(log.truncate_from(LogIndex(2)));
        assert_eq!((log.index(), log.newest()), (LogIndex(1), &of(&[1, 2, 3])));
        // A commit between two entries.
        let mut log = all.clone();
        log.committed(LogIndex(8));
        assert_ne!(log, all);
        assert!(log.truncate_from(LogIndex(9)));
        assert_eq!(log, MembershipLog::new(LogIndex(5), of(&[1, 2])));
        let mut log = all;
        log.committed(LogIndex(9));
        assert_eq!(log, MembershipLog::new(LogIndex(9), of(&[1, 2, 4])));
    }

    #[test]
    fn replaced_node_does_not_vote_but_is_counted() {
        let m = Membership::new(nodes(&[1, 2, 3]), vec![]).unwrap().with_replaced(NodeId(3));
        assert!(!m.is_voter(NodeId(3)) && m.contains(NodeId(3)) && m.is_replaced(NodeId(3)));
        assert_eq!((m.quorum(), m.voters().len()), (2, 3));
    }
}
