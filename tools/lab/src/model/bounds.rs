//! The limits of a model: how often each kind of step may happen.

use tercet::base::ids::NodeId;
use tercet::raft::Membership;

/// A fault of the simulated disk. Tests use it to prove that the properties notice such a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DiskFault {
    None,
    /// Hard state is not durable, so votes are forgotten (PITFALLS 2).
    HardState,
    /// Entries are acknowledged before they are durable (PITFALLS 14).
    Log,
    /// A torn log leaves no unconfirmed tail (PITFALLS 60).
    UnconfirmedTail,
}

/// Whether leaders make promises (decision 0036). Tests use the wrong kinds to prove that the properties notice them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Promises {
    None,
    Right,
    /// The leader promises entries that it has not stored.
    OfUnstoredEntries,
    /// A follower answers clients as soon as it has the promise.
    AnsweredAtOnce,
}

/// How often each kind of step may happen on one path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Bounds {
    /// Initial number of voters, with ids from 1 on.
    pub voters: u16,
    /// Initial number of learners, with the next ids.
    pub learners: u16,
    /// Whether these are standby nodes. Without `changes` they get no entries, so they lag as much as possible.
    pub are_standbys: bool,
    /// Election timeouts. Questions about an unconfirmed tail count too.
    pub elections: u8,
    /// Proposed entries, without the first entry of each leader.
    pub proposals: u8,
    /// Crashes, each followed by a restart.
    pub crashes: u8,
    /// Crashes that tear the end of the log and leave an unconfirmed tail.
    pub tears: u8,
    /// Rounds of heartbeats, without the first round of a leader and those that reads begin. If this and `reads` are
    /// zero, all heartbeats are lost.
    pub heartbeats: u8,
    pub changes: u8,
    pub transfers: u8,
    pub reads: u8,
    /// Trims of the committed part of a log. A node that needs it gets a checkpoint.
    pub trims: u8,
    /// Number of messages that a link keeps. Each of them may arrive at any time, in any order, any number of times
    /// or never.
    pub link: usize,
    /// Whether pre-votes are messages. If not, an election begins directly with the votes if a quorum would grant the
    /// pre-vote. That is equivalent because pre-votes change no term and no log.
    pub pre_votes: bool,
    pub promises: Promises,
    pub disk_fault: DiskFault,
}

impl Bounds {
    /// Three voters and one election.
    pub const MINIMAL: Self = Self {
        voters: 3,
        learners: 0,
        are_standbys: false,
        elections: 1,
        proposals: 0,
        crashes: 0,
        tears: 0,
        heartbeats: 0,
        changes: 0,
        transfers: 0,
        reads: 0,
        trims: 0,
        link: 1,
        pre_votes: false,
        promises: Promises::None,
        disk_fault: DiskFault::None,
    };

    pub fn membership(&self) -> Membership {
        let plain = self.plain_membership();
        let standbys = plain.learners().iter().copied().filter(|_| self.are_standbys).collect();
        plain.with_standbys(standbys)
    }

    fn plain_membership(&self) -> Membership {
        let voters = (1..=self.voters).map(NodeId).collect();
        let learners = (self.voters + 1..=self.voters + self.learners).map(NodeId).collect();
        Membership::new(voters, learners).expect("the membership is valid")
    }

    /// The membership that change 0 or 1 proposes. With standby nodes, the first change makes them plain learners.
    pub fn next_membership(&self, change: u8) -> Membership {
        let Some(change) = change.checked_sub(self.are_standbys.into()) else {
            return self.plain_membership();
        };
        let all = (1..=self.voters + self.learners).map(NodeId);
        let voters = all.filter(|node| change == 0 || *node != NodeId(1)).collect();
        Membership::new(voters, Vec::new()).expect("the membership is valid")
    }

    /// Whether the node at this place gets no entries.
    pub fn lags(&self, place: usize) -> bool {
        self.are_standbys && self.changes == 0 && place >= usize::from(self.voters)
    }

    /// Whether nodes differ only in their ids, so that states which differ only in the order of nodes are equivalent.
    pub fn is_symmetric(&self) -> bool {
        // In a pre-vote campaign the lower id has priority, and change 1 removes voter 1.
        (self.learners == 0 || self.are_standbys) && self.changes == 0 && !self.pre_votes && self.voters == 3
    }
}
