//! Raft paper, section 5.1: roles and terms.

use tercet_core::base::ids::EntryId;

use super::super::{accepted, append, drain, i, id, members, n, node, rejected, restored, t};
use super::{SmallCluster, candidate, heartbeat, leader, pre_vote, pre_vote_reply, vote, vote_reply};
use crate::raft::{HardState, Message, Raft, Role, TimerKind};

/// Node 1 of three in term 2, once in each role of a voter.
fn in_every_role() -> Vec<Raft> {
    let mut follower = node(1, members(3, &[]), &[1, 2]);
    follower.step(n(2), heartbeat(2, 0, 1));
    let mut asking = node(1, members(3, &[]), &[1, 2]);
    asking.timer_fired(TimerKind::Election);
    let candidate = candidate(3, &[1]);
    let leader = leader(3, &[1]);
    let mut all = vec![follower, asking, candidate, leader];
    all.iter_mut().for_each(|raft| drop(drain(raft)));
    let roles: Vec<Role> = all.iter().map(Raft::role).collect();
    assert_eq!(roles, [Role::Follower, Role::PreCandidate, Role::Candidate, Role::Leader]);
    assert!(all.iter().all(|raft| raft.term() == t(2)));
    all
}

/// Raft paper 5.1: a cluster of five works without two of its nodes, and commits nothing if a third one fails.
#[test]
fn paper_5_1_five_nodes_survive_two_failures() {
    let mut cluster = SmallCluster::new((1..=5).map(|id| node(id, members(5, &[]), &[1])).collect());
    cluster.elect(1);
    cluster.isolate(4);
    cluster.isolate(5);
    cluster.at(1).propose().unwrap();
    cluster.deliver_all();
    assert_eq!(cluster.at(1).commit_index(), i(3));
    cluster.isolate(3);
    cluster.at(1).propose().unwrap();
    cluster.deliver_all();
    assert_eq!((cluster.at(1).last_id(), cluster.at(1).commit_index()), (id(2, 4), i(3)));
    cluster.cut.clear();
    cluster.at(1).timer_fired(TimerKind::Heartbeat);
    cluster.deliver_all();
    cluster.at(1).timer_fired(TimerKind::Heartbeat);
    cluster.deliver_all();
    assert!(
        (1..=5).all(|id| cluster.at(id).commit_index() == i(4)),
        "all nodes receive all entries afterwards"
    );
}

/// Raft paper 5.1; figure 2, all servers 2: a node that sees a higher term becomes a follower in it.
#[test]
fn paper_5_1_higher_term_makes_a_follower() {
    let refused = Message::VoteReply { term: t(9), granted: false, last: EntryId::ZERO };
    let answered = Message::HeartbeatReply { term: t(9), round: 0, matched: i(0), stable: i(0) };
    let messages = [
        heartbeat(9, 0, 1),
        append(9, EntryId::ZERO, &[], 0),
        vote(9, EntryId::ZERO), // refused, because the log is too short
        refused,
        Message::PreVoteReply { term: t(9), granted: false, last: EntryId::ZERO },
        answered,
        accepted(9, 0, 0),
        rejected(9, 2, id(1, 1)),
    ];
    for message in messages {
        for mut raft in in_every_role() {
            let role = raft.role();
            raft.step(n(3), message.clone());
            drain(&mut raft);
            assert_eq!((raft.term(), raft.hard_state().voted_for), (t(9), None), "{role:?} at {message:?}");
            assert_eq!(raft.role(), Role::Follower, "{role:?} at {message:?}");
            assert_ne!(raft.leader(), Some(raft.id()), "{role:?} at {message:?}");
        }
    }
}

/// Raft paper 5.1; figure 2, AppendEntries 1: a node rejects messages from a leader of an older term, and notifies it
/// of the newer term. That notice acknowledges nothing.
#[test]
fn paper_5_1_old_leader_is_notified() {
    // This node is alone in term 6. Without the notice, the leader of term 5 would never reach it.
    let hard = HardState { term: t(6), voted_for: Some(n(2)), unconfirmed_tail: None };
    let mut raft = restored(2, members(3, &[]), &[1, 5], hard);
    for message in [heartbeat(5, 0, 77), append(5, id(5, 2), &[5], 2)] {
        raft.step(n(1), message);
        let notice = Message::HeartbeatReply { term: t(6), round: 0, matched: i(0), stable: i(0) };
        assert_eq!(drain(&mut raft).messages, [(n(1), notice)]);
    }
    assert_eq!(raft.last_id(), id(5, 2), "the entries must not be appended");
}

/// Raft paper 5.1; figure 2, RequestVote 1: a vote for an older term is refused with the newer term.
#[test]
fn paper_5_1_vote_in_older_term_is_refused() {
    for mut raft in in_every_role() {
        let before = *raft.hard_state();
        raft.step(n(3), vote(1, id(1, 99)));
        let last = raft.last_id();
        let refused = Message::VoteReply { term: t(2), granted: false, last };
        assert_eq!(drain(&mut raft).messages, [(n(3), refused)], "{:?}", raft.role());
        assert_eq!(*raft.hard_state(), before);
    }
}

/// Raft paper 5.1; figure 2, followers 1: a follower answers requests and ignores unexpected replies.
#[test]
fn paper_5_1_unexpected_replies_are_ignored() {
    let mut raft = node(1, members(3, &[]), &[1]);
    let mut answers = |message: Message| {
        raft.step(n(2), message);
        drain(&mut raft).messages.len()
    };
    assert_eq!(answers(pre_vote(2, id(1, 1))), 1);
    assert_eq!(answers(vote(2, id(1, 1))), 1);
    assert_eq!(answers(heartbeat(2, 0, 1)), 1);
    assert_eq!(answers(append(2, id(1, 1), &[2], 0)), 1);
    let before = raft.clone();
    let answered = Message::HeartbeatReply { term: t(2), round: 1, matched: i(1), stable: i(1) };
    for stray in [
        vote_reply(2),
        vote_reply(1),
        pre_vote_reply(3),
        accepted(2, 1, 1),
        rejected(2, 1, id(0, 0)),
        answered,
    ] {
        raft.step(n(3), stray);
    }
    assert!(raft == before);
}

/// Raft paper 5.1: votes and acknowledgements of an older term do not count in a newer one.
#[test]
fn paper_5_1_replies_of_older_terms_are_ignored() {
    let answered = Message::HeartbeatReply { term: t(1), round: 1, matched: i(1), stable: i(1) };
    for mut raft in in_every_role() {
        let before = raft.clone();
        let late =
            [vote_reply(1), pre_vote_reply(2), accepted(1, 1, 1), rejected(1, 1, id(0, 0)), answered.clone()];
        for message in late {
            raft.step(n(2), message);
        }
        assert!(raft == before, "{:?}", before.role());
    }
}

/// Raft paper 5.1: each election raises the term by one and starts it with an entry of its leader.
#[test]
fn paper_5_1_election_raises_term_by_one() {
    let mut cluster = SmallCluster::new((1..=3).map(|id| node(id, members(3, &[]), &[1])).collect());
    for (round, leader) in [1, 2, 3, 1, 3].into_iter().enumerate() {
        cluster.elect(leader);
        assert_eq!(
            (cluster.at(leader).role(), cluster.at(leader).term()),
            (Role::Leader, t(round as u64 + 2))
        );
    }
    assert!((1..=3).all(|id| super::super::log_of(cluster.at(id)) == [1, 2, 3, 4, 5, 6]));
}

/// Raft paper 5.1: differs: a pre-vote carries a higher term, but neither request nor reply changes a term.
#[test]
fn differs_5_1_pre_vote_changes_no_term() {
    for mut raft in in_every_role() {
        let before = raft.role();
        let hard = *raft.hard_state();
        raft.step(n(3), pre_vote(9, id(8, 99)));
        raft.step(n(3), pre_vote_reply(9));
        raft.step(n(3), Message::TimeoutNow { term: t(9) });
        let ready = drain(&mut raft);
        assert!(ready.hard_state.is_none() && *raft.hard_state() == hard, "{before:?}");
    }
}
