//! Promises: a follower commits without its leader's notice (decision 0036).

use super::{accepted, append, drain, elect, i, id, members, n, node, t};
use crate::raft::{FinishedRead, Membership, Message, Raft};

fn promise(term: u64, index: u64) -> Message {
    Message::Promise { term: t(term), index: i(index) }
}

/// A leader in term 1. All nodes have entry 1. Entry 2 is only appended.
fn leader(membership: Membership) -> Raft {
    let nodes = (membership.voters().len() + membership.learners().len()) as u16;
    let mut raft = node(1, membership, &[]);
    elect(&mut raft);
    raft.log_stable(0, i(1));
    (2..=nodes).for_each(|peer| raft.step(n(peer), accepted(1, 1, 1)));
    raft.propose().unwrap();
    drain(&mut raft);
    raft
}

/// A follower of node 1 in term 2. It has received entry 2 of term 1 and entry 3 of term 2, and stored neither.
fn follower(own: u16) -> Raft {
    let mut raft = node(own, members(3, &[4]), &[1]);
    raft.step(n(1), append(2, id(1, 1), &[1, 2], 1));
    drain(&mut raft);
    raft
}

#[test]
fn leader_promises_stored_entries_once() {
    let mut raft = leader(members(3, &[]));
    assert_eq!(raft.take_promise(n(2)), None);
    raft.log_stable(0, i(2));
    assert_eq!(raft.take_promise(n(2)), Some(promise(1, 2)));
    assert_eq!(raft.take_promise(n(2)), None);
    assert_eq!(raft.take_promise(n(3)), Some(promise(1, 2)));
}

#[test]
fn promise_needs_a_quorum_of_two() {
    for (membership, peer) in [(members(5, &[]), 2), (members(4, &[]), 2), (members(3, &[4]), 4)] {
        let mut raft = leader(membership);
        raft.log_stable(0, i(2));
        assert_eq!(raft.take_promise(n(peer)), None);
    }
}

#[test]
fn follower_commits_stored_entries_of_its_term() {
    let mut raft = follower(2);
    raft.step(n(1), promise(2, 3));
    assert_eq!(raft.commit_index(), i(1));
    raft.log_stable(0, i(2));
    assert_eq!(raft.commit_index(), i(1), "entry 2 is of an older term");
    raft.log_stable(0, i(3));
    assert_eq!(raft.commit_index(), i(3));
}

#[test]
fn only_the_leaders_promise_to_a_voter_counts() {
    for (own, from, term) in [(2, 3, 2), (2, 1, 1), (4, 1, 2)] {
        let mut raft = follower(own);
        raft.log_stable(0, i(3));
        raft.step(n(from), promise(term, 3));
        assert_eq!(raft.commit_index(), i(1));
    }
}

#[test]
fn promise_ends_with_its_term() {
    let mut raft = follower(2);
    raft.step(n(1), promise(2, 3));
    raft.step(n(3), append(3, id(1, 2), &[3], 1));
    drain(&mut raft);
    raft.log_stable(raft.log_generation(), i(3));
    assert_eq!((raft.last_id(), raft.commit_index()), (id(3, 3), i(1)));
}

#[test]
fn slow_follower_gets_the_notice_after_all() {
    let mut raft = leader(members(3, &[]));
    while let Some(plan) = raft.next_send(n(2)) {
        raft.sent(n(2), plan.last.max(plan.prev.index), 0);
    }
    raft.log_stable(0, i(2));
    raft.take_promise(n(2)).unwrap();
    raft.step(n(3), accepted(1, 2, 2));
    assert!(raft.lacks_notice(n(2)) && raft.next_send(n(2)).is_none());
    raft.send_notice(n(2));
    assert_eq!(raft.next_send(n(2)).map(|plan| plan.commit), Some(i(2)));
}

#[test]
fn read_waits_for_the_highest_promise() {
    let mut raft = leader(members(3, &[]));
    raft.log_stable(0, i(2));
    raft.take_promise(n(2)).unwrap();
    raft.read_index(7);
    raft.step(n(3), Message::HeartbeatReply { term: t(1), round: 2, matched: i(1), stable: i(1) });
    assert!(drain(&mut raft).reads.is_empty(), "node 2 may have committed entry 2");
    raft.step(n(2), accepted(1, 2, 2));
    assert_eq!(drain(&mut raft).reads, [FinishedRead { token: 7, outcome: Ok(i(2)) }]);
}
