//! Counts the votes of one comparison of a service's states.
//!
//! A *vote* is a checksum of one node's state. Equal hashes or equal bytes prove equal states. Different bytes prove nothing, because a
//! `HashMap` has another order on each node. So only a majority with equal values decides, and a missing vote counts against it.
//!
//! If stable bytes differ while a voter is missing, one of the states is wrong, and that voter would load it. So no snapshot counts then.

use tercet_core::base::ids::NodeId;

use crate::protocol::peer::Vote;

/// The value by which states are compared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Checksum {
    Hash(u64),
    Bytes(u64),
}

impl Checksum {
    /// Whether a vote has this value. `None`: it has no value of this kind.
    pub(super) fn matches(self, vote: &Vote) -> Option<bool> {
        match self {
            Self::Hash(hash) => vote.hash.map(|own| own == hash),
            Self::Bytes(bytes) => vote.bytes.filter(|_| !vote.has_unstable_bytes).map(|own| own == bytes),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// Too few votes can be compared.
    Open,
    Majority(Checksum),
    /// A majority has reported bytes, but not the same ones.
    NotComparable,
    /// The bytes differ, and a voter is missing. The nodes must test whether their bytes are stable.
    Untested,
    /// A majority has reported hashes or stable bytes, but not the same ones.
    Split,
}

/// The votes that have arrived, and the number of voters that could have one.
pub(super) struct Ballots {
    pub votes: Vec<(NodeId, Vote)>,
    pub voters: usize,
}

impl Ballots {
    pub(super) const fn quorum(&self) -> usize {
        self.voters / 2 + 1
    }

    pub(super) fn list_agreeing(&self, checksum: Checksum) -> Vec<NodeId> {
        self.votes
            .iter()
            .filter(|(_, vote)| checksum.matches(vote) == Some(true))
            .map(|(node, _)| *node)
            .collect()
    }

    pub(super) fn have_all_equal_bytes(&self) -> bool {
        let first = self.votes.first().and_then(|(_, vote)| vote.bytes);
        first.is_some()
            && self.votes.len() == self.voters
            && self.votes.iter().all(|(_, vote)| vote.bytes == first)
    }

    pub(super) fn count(&self) -> Verdict {
        let votes = || self.votes.iter().map(|(_, vote)| vote);
        let hashes = || votes().filter_map(|vote| vote.hash.map(Checksum::Hash));
        let bytes = || votes().filter_map(|vote| vote.bytes.map(Checksum::Bytes));
        let has_majority = |checksum: &Checksum| self.list_agreeing(*checksum).len() >= self.quorum();
        // Other nodes can have equal bytes by chance, and must not outvote anybody then.
        let is_stable = votes().all(|vote| !vote.has_unstable_bytes);
        match hashes().chain(bytes().filter(|_| is_stable)).find(has_majority) {
            Some(checksum) => Verdict::Majority(checksum),
            None if hashes().count() >= self.quorum() => Verdict::Split,
            None if bytes().count() < self.quorum() => Verdict::Open,
            None if !is_stable || bytes().count() == self.voters => Verdict::NotComparable,
            None if votes().all(|vote| vote.bytes.is_none() || vote.has_stable_bytes) => Verdict::Split,
            None => Verdict::Untested,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Ballots, Checksum, NodeId, Verdict, Vote};

    fn count(voters: usize, votes: &[Vote]) -> Verdict {
        Ballots { votes: (1..).map(NodeId).zip(votes.iter().copied()).collect(), voters }.count()
    }

    fn hash(value: u64) -> Vote {
        Vote { hash: Some(value), ..Vote::default() }
    }

    fn bytes(value: u64) -> Vote {
        Vote { bytes: Some(value), ..Vote::default() }
    }

    #[test]
    fn missing_votes_count_against_a_majority() {
        assert_eq!(count(3, &[hash(1)]), Verdict::Open);
        assert_eq!(count(3, &[hash(1), hash(2)]), Verdict::Split);
        assert_eq!(count(3, &[hash(1), hash(2), hash(2)]), Verdict::Majority(Checksum::Hash(2)));
        assert_eq!(count(5, &[hash(1), hash(2), hash(2)]), Verdict::Split);
        assert_eq!(count(1, &[hash(1)]), Verdict::Majority(Checksum::Hash(1)));
    }

    #[test]
    fn bytes_decide_only_while_they_are_stable() {
        let unstable = Vote { has_unstable_bytes: true, ..bytes(1) };
        assert_eq!(count(3, &[bytes(1), bytes(2), bytes(2)]), Verdict::Majority(Checksum::Bytes(2)));
        assert_eq!(count(3, &[unstable, bytes(2), bytes(2)]), Verdict::NotComparable);
        assert_eq!(count(3, &[bytes(1), bytes(2), bytes(3)]), Verdict::NotComparable);
        assert_eq!(count(3, &[unstable, bytes(2)]), Verdict::NotComparable);
        let stable = |value| Vote { has_stable_bytes: true, ..bytes(value) };
        assert_eq!(count(3, &[stable(1), bytes(2)]), Verdict::Untested);
        assert_eq!(count(3, &[stable(1), stable(2)]), Verdict::Split);
        assert_eq!(count(3, &[hash(2), bytes(2)]), Verdict::Open);
    }
}
