//! Counts the votes of one comparison of a service's states.
//!
//! A *vote* is a checksum of one node's state. Only a majority with equal values decides, and a missing vote counts against it.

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
            Self::Bytes(bytes) => vote.bytes.map(|own| own == bytes),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// Too few votes can be compared.
    Open,
    Majority(Checksum),
    /// A majority has reported hashes or bytes, but not the same ones.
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

    pub(super) fn count(&self) -> Verdict {
        let votes = || self.votes.iter().map(|(_, vote)| vote);
        let hashes = || votes().filter_map(|vote| vote.hash.map(Checksum::Hash));
        let bytes = || votes().filter_map(|vote| vote.bytes.map(Checksum::Bytes));
        let has_majority = |checksum: &Checksum| self.list_agreeing(*checksum).len() >= self.quorum();
        match hashes().chain(bytes()).find(has_majority) {
            Some(checksum) => Verdict::Majority(checksum),
            None if hashes().count().max(bytes().count()) >= self.quorum() => Verdict::Split,
            None => Verdict::Open,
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
    fn bytes_decide_like_hashes() {
        assert_eq!(count(3, &[bytes(1), bytes(2), bytes(2)]), Verdict::Majority(Checksum::Bytes(2)));
        assert_eq!(count(3, &[bytes(1), bytes(2), bytes(3)]), Verdict::Split);
        assert_eq!(count(3, &[bytes(1), bytes(2)]), Verdict::Split);
        assert_eq!(count(3, &[hash(2), bytes(2)]), Verdict::Open);
    }
}
