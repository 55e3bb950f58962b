//! Raft paper, section 5.2: elections.

use tercet_core::base::ids::EntryId;

use super::super::{append, config, drain, elect, i, id, members, n, node, sets_election, t, terms};
use super::{SmallCluster, candidate, grants, heartbeat, leader, pre_vote, pre_vote_reply, vote, vote_reply};
use crate::raft::{
    HardState, HardStateWrite, LogOp, Message, Raft, Restored, Role, TermRuns, TimerKind, TimerRequest,
};

/// Raft paper 5.2: a node starts as a follower and waits for a leader, unless it is the only voter.
#[test]
fn paper_5_2_node_starts_as_follower() {
    let hard_state = HardState { term: t(7), voted_for: Some(n(1)), unconfirmed_tail: None };
    let log = TermRuns::from_terms(&terms(&[1, 7]));
    let restored = Restored { hard_state, memberships: members(3, &[]).into(), log, commit_hint: i(1) };
    let mut raft = Raft::new(config(1), restored);
    raft.start();
    let ready = drain(&mut raft);
    assert_eq!((raft.role(), raft.leader(), raft.term()), (Role::Follower, None, t(7)));
    assert!(sets_election(&ready) && ready.messages.is_empty() && ready.hard_state.is_none());
}

/// Raft paper 5.2; figure 2, followers 2: when its election timer expires, a follower asks for pre-votes, then for
/// votes, and then leads; it starts its term with a no-op.
#[test]
fn paper_5_2_pre_vote_then_vote_then_leader() {
    let mut raft = node(1, members(3, &[]), &[1, 1]);
    raft.timer_fired(TimerKind::Election);
    let ready = drain(&mut raft);
    assert_eq!(raft.role(), Role::PreCandidate);
    assert_eq!(raft.term(), t(1), "a pre-vote changes no term");
    assert!(ready.hard_state.is_none());
    assert_eq!(ready.messages, [(n(2), pre_vote(2, id(1, 2))), (n(3), pre_vote(2, id(1, 2)))]);
    raft.step(n(3), pre_vote_reply(2));
    let ready = drain(&mut raft);
    assert_eq!((raft.role(), raft.term()), (Role::Candidate, t(2)));
    assert_eq!(ready.messages, [(n(2), vote(2, id(1, 2))), (n(3), vote(2, id(1, 2)))]);
    raft.step(n(2), vote_reply(2));
    let ready = drain(&mut raft);
    assert_eq!(raft.role(), Role::Leader);
    assert_eq!(ready.log_ops, [LogOp::AppendTermStart { id: id(2, 3) }]);
    assert_eq!(ready.messages, [(n(2), heartbeat(2, 0, 1)), (n(3), heartbeat(2, 0, 1))]);
    for request in [
        TimerRequest::Set(TimerKind::Heartbeat),
        TimerRequest::Set(TimerKind::CheckQuorum),
        TimerRequest::Cancel(TimerKind::Election),
    ] {
        assert!(ready.timers.contains(&request), "{request:?}");
    }
}

/// Raft paper 5.2; figure 2, candidates 1: a candidate enters the next term, votes for itself, restarts its election
/// timer and asks all other voters. Its own vote is durable before the first request is sent.
#[test]
fn paper_5_2_candidate_votes_for_itself_first() {
    let mut raft = node(1, members(5, &[6]), &[1, 2]);
    raft.timer_fired(TimerKind::Election);
    drain(&mut raft);
    raft.step(n(2), pre_vote_reply(3));
    raft.step(n(3), pre_vote_reply(3));
    let ready = raft.ready();
    let HardStateWrite { version, state: hard } = ready.hard_state.unwrap();
    assert_eq!((hard.term, hard.voted_for), (t(3), Some(n(1))));
    assert!(ready.messages.is_empty() && sets_election(&ready));
    raft.hard_state_flushed(version);
    let asked = drain(&mut raft).messages;
    assert_eq!(asked, (2..=5).map(|peer| (n(peer), vote(3, id(2, 2)))).collect::<Vec<_>>());
}

/// Raft paper 5.2; figure 2, candidates 2: a candidate needs the votes of a majority, including its own.
#[test]
fn paper_5_2_majority_elects_the_leader() {
    for voters in 2..=7u16 {
        let mut raft = candidate(voters, &[1]);
        for peer in 2..=voters {
            let has = peer - 1;
            assert_eq!(raft.role() == Role::Leader, 2 * has > voters, "{has} of {voters}");
            raft.step(n(peer), vote_reply(2));
        }
        assert_eq!(raft.role(), Role::Leader);
    }
}

/// Raft paper 5.2: each voter counts once, however often its reply arrives, and a refusal does not count.
#[test]
fn paper_5_2_each_vote_counts_once() {
    let mut raft = node(1, members(5, &[]), &[]);
    raft.timer_fired(TimerKind::Election);
    for _ in 0..3 {
        raft.step(n(2), pre_vote_reply(1));
    }
    assert_eq!(raft.role(), Role::PreCandidate);
    raft.step(n(3), pre_vote_reply(1));
    drain(&mut raft);
    for _ in 0..3 {
        raft.step(n(2), vote_reply(1));
    }
    let refused = Message::VoteReply { term: t(1), granted: false, last: EntryId::ZERO };
    [3, 4, 5].into_iter().for_each(|from| raft.step(n(from), refused.clone()));
    assert_eq!(raft.role(), Role::Candidate);
}

/// Raft paper 5.2; figure 2, RequestVote 2: a node votes for the first candidate that asks in a term.
#[test]
fn paper_5_2_first_candidate_gets_the_vote() {
    let mut raft = node(1, members(3, &[]), &[1]);
    assert!(grants(&mut raft, n(2), vote(2, id(1, 1))));
    assert!(!grants(&mut raft, n(3), vote(2, id(1, 9))), "it has already voted in this term");
    assert!(grants(&mut raft, n(2), vote(2, id(1, 1))), "the first reply may have been lost");
    assert!(grants(&mut raft, n(3), vote(3, id(1, 9))));
    assert!(!grants(&mut raft, n(2), vote(3, id(1, 1))));
}

/// Raft paper 5.2; figure 2, candidates 3: a candidate follows a leader of its own or a later term.
#[test]
fn paper_5_2_candidate_follows_the_current_leader() {
    for word in [heartbeat(2, 0, 1), append(2, id(1, 1), &[2], 0), heartbeat(5, 0, 1)] {
        let mut raft = candidate(3, &[1]);
        raft.step(n(2), heartbeat(1, 0, 1));
        raft.step(n(2), append(1, id(1, 1), &[1], 0));
        assert_eq!((raft.role(), raft.last_id()), (Role::Candidate, id(1, 1)));
        raft.step(n(3), word.clone());
        assert_eq!((raft.role(), raft.leader(), raft.term()), (Role::Follower, Some(n(3)), word.term()));
        raft.step(n(2), vote_reply(2));
        assert_eq!(raft.role(), Role::Follower, "a late vote has no effect");
    }
}

/// Raft paper 5.2; figure 2, candidates 4: a candidate whose election timer expires starts a new election. It asks
/// for pre-votes first, so a candidate that cannot win does not raise the term.
#[test]
fn paper_5_2_candidate_retries_after_its_timeout() {
    let mut raft = candidate(3, &[1]);
    raft.timer_fired(TimerKind::Election);
    let ready = drain(&mut raft);
    assert_eq!((raft.role(), raft.term()), (Role::PreCandidate, t(2)));
    assert!(sets_election(&ready));
    assert_eq!(ready.messages[0], (n(2), pre_vote(3, id(1, 1))));
    raft.step(n(2), pre_vote_reply(3));
    assert_eq!((raft.role(), raft.term()), (Role::Candidate, t(3)));
}

/// Raft paper 5.2: with a split vote the term has no leader, and the next election decides.
#[test]
fn paper_5_2_split_vote_leads_to_new_term() {
    let mut cluster = SmallCluster::new((1..=4).map(|id| node(id, members(4, &[]), &[1])).collect());
    // Two pairs, each of which votes before it hears from the other.
    for id in 1..=4 {
        cluster.at(id).timer_fired(TimerKind::LeaderQuiet);
        drain(cluster.at(id));
    }
    for (own, other, third) in [(1, 2, 3), (4, 3, 2)] {
        cluster.at(own).timer_fired(TimerKind::Election);
        cluster.at(own).step(n(other), pre_vote_reply(2));
        cluster.at(own).step(n(third), pre_vote_reply(2));
        drain(cluster.at(own));
        assert!(grants(cluster.at(other), n(own), vote(2, id(1, 1))));
        cluster.at(own).step(n(other), vote_reply(2));
    }
    assert!((1..=4).all(|id| cluster.at(id).role() != Role::Leader), "each candidate has two of four votes");
    cluster.deliver_all();
    assert!((1..=4).all(|id| cluster.at(id).role() != Role::Leader && cluster.at(id).term() == t(2)));
    cluster.elect(4);
    assert_eq!((cluster.at(4).role(), cluster.at(4).term()), (Role::Leader, t(3)));
}

/// Raft paper 5.2; figure 2, leaders 1: a leader sends heartbeats after its election and at each interval.
#[test]
fn paper_5_2_leader_sends_heartbeats() {
    let mut raft = leader(3, &[1]);
    for round in 2..10 {
        raft.timer_fired(TimerKind::Heartbeat);
        let ready = drain(&mut raft);
        assert_eq!(ready.messages, [(n(2), heartbeat(2, 0, round)), (n(3), heartbeat(2, 0, round))]);
        assert!(ready.timers.contains(&TimerRequest::Set(TimerKind::Heartbeat)));
    }
    let mut follower = node(2, members(3, &[]), &[1]);
    follower.step(n(1), heartbeat(2, 0, 1));
    let ready = drain(&mut follower);
    assert!(sets_election(&ready) && follower.leader() == Some(n(1)));
}

/// Raft paper 5.2: a single voter elects itself, but leads only once its own vote is durable.
#[test]
fn paper_5_2_single_voter_waits_for_its_disk() {
    let membership = members(1, &[]);
    let hard_state = HardState { term: t(4), ..HardState::default() };
    let log = TermRuns::from_terms(&terms(&[1, 4]));
    let mut raft =
        Raft::new(config(1), Restored { hard_state, memberships: membership.into(), log, commit_hint: i(1) });
    raft.start();
    let ready = raft.ready();
    let HardStateWrite { version, state: hard } = ready.hard_state.unwrap();
    assert_eq!((hard.term, hard.voted_for), (t(5), Some(n(1))));
    assert_eq!(raft.role(), Role::Candidate, "not before its vote is durable");
    raft.hard_state_flushed(version);
    assert_eq!(raft.role(), Role::Leader);
    assert_eq!(drain(&mut raft).log_ops, [LogOp::AppendTermStart { id: id(5, 3) }]);
    assert_eq!(raft.commit_index(), i(1));
    raft.log_stable(0, i(3));
    assert_eq!(raft.commit_index(), i(3));
}

/// Raft paper 5.2, figure 3: a term has at most one leader, and a node that sees two of them panics.
#[test]
#[should_panic(expected = "election safety")]
fn paper_5_2_second_leader_in_term_panics() {
    let mut raft = node(2, members(3, &[]), &[1]);
    raft.step(n(1), Message::Heartbeat { term: t(1), commit: i(0), round: 1 });
    raft.step(n(3), Message::Heartbeat { term: t(1), commit: i(0), round: 1 });
}

/// Raft paper 5.2: a leader has voted for itself and refuses its vote to all others in that term.
#[test]
fn paper_5_2_leader_refuses_other_candidates() {
    let mut raft = node(1, members(3, &[]), &[1]);
    elect(&mut raft);
    assert!(!grants(&mut raft, n(2), vote(2, id(2, 9))));
    assert_eq!((raft.role(), raft.hard_state().voted_for), (Role::Leader, Some(n(1))));
    assert!(grants(&mut raft, n(2), vote(3, id(2, 9))), "it may vote in the next term");
}
