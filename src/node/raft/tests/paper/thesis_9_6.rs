//! Raft thesis, section 9.6: pre-votes. More tests are in `../elections.rs` and `../failover.rs`.

use std::assert_matches;

use tercet_core::base::ids::EntryId;

use super::super::{drain, id, members, n, node, t};
use super::{SmallCluster, grants, pre_vote, pre_vote_reply};
use crate::raft::{Message, Role, TimerKind};

/// Raft thesis 9.6: a node enters a new term only after a majority has granted its pre-vote.
#[test]
fn thesis_9_6_new_term_needs_majority_pre_votes() {
    for voters in 2..=7u16 {
        let mut raft = node(1, members(voters, &[]), &[1]);
        raft.timer_fired(TimerKind::Election);
        for peer in 2..=voters {
            drain(&mut raft);
            let has = peer - 1;
            assert_eq!(raft.term() == t(2), 2 * has > voters, "{has} of {voters}");
            raft.step(n(peer), pre_vote_reply(2));
        }
    }
}

/// Raft thesis 9.6: a pre-vote needs a later term and a log that is at least as up to date, like a vote.
#[test]
fn thesis_9_6_pre_votes_follow_the_vote_rule() {
    for (term, last, granted) in [
        (3, id(2, 2), true),
        (9, id(2, 2), true),
        (2, id(2, 2), false),
        (1, id(2, 9), false),
        (3, id(1, 9), false),
        (3, EntryId::ZERO, false),
    ] {
        let mut raft = node(2, members(3, &[]), &[1, 2]);
        raft.timer_fired(TimerKind::LeaderQuiet);
        drain(&mut raft);
        assert_eq!(grants(&mut raft, n(1), pre_vote(term, last)), granted, "term {term}, {last}");
    }
}

/// Raft thesis 9.6: a granted pre-vote is no promise: nothing is written, and the vote stays free.
#[test]
fn thesis_9_6_pre_vote_is_no_promise() {
    let mut raft = node(3, members(3, &[]), &[1]);
    raft.timer_fired(TimerKind::LeaderQuiet);
    drain(&mut raft);
    for from in [1, 2, 1] {
        raft.step(n(from), pre_vote(2, id(1, 1)));
        let ready = drain(&mut raft);
        assert!(ready.hard_state.is_none());
        assert_matches!(ready.messages[0].1, Message::PreVoteReply { granted: true, .. });
    }
    assert!(grants(&mut raft, n(2), super::vote(2, id(1, 1))));
}

/// Raft thesis 9.6: if a majority has lost its leader, pre-votes do not prevent an election.
#[test]
fn thesis_9_6_pre_votes_allow_elections() {
    for voters in [2, 3, 4, 5] {
        for first in 1..=voters {
            let mut cluster =
                SmallCluster::new((1..=voters).map(|id| node(id, members(voters, &[]), &[1])).collect());
            cluster.elect(first);
            assert_eq!((cluster.at(first).role(), cluster.at(first).term()), (Role::Leader, t(2)));
        }
    }
}
