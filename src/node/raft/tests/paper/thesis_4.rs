//! Raft thesis, chapter 4: changes of membership, one voter at a time. More tests are in `../membership.rs`.

use tercet_core::base::ids::NodeId;

use super::super::{accepted, append, drain, i, id, members, n, node, t};
use super::{SmallCluster, grants, heartbeat, leader, pre_vote, propose, vote};
use crate::raft::{ChangeError, Membership, Role, TimerKind};

fn of(voters: &[u16], learners: &[u16]) -> Membership {
    let ids = |raw: &[u16]| raw.iter().copied().map(NodeId).collect();
    Membership::new(ids(voters), ids(learners)).unwrap()
}

/// Raft thesis 4.1, figure 4.3: if a change adds or removes one voter, each majority before it shares a node with
/// each majority after it. So two configurations never elect two leaders in one term. With two voters at once, they
/// could.
#[test]
fn thesis_4_1_consecutive_majorities_share_a_node() {
    let majorities = |voters: u32| {
        let size = voters.count_ones() as usize / 2 + 1;
        (0u32..256).filter(move |set| set & !voters == 0 && set.count_ones() as usize == size)
    };
    let disjoint = |a: u32, b: u32| majorities(a).any(|one| majorities(b).any(|other| one & other == 0));
    for voters in 1..=6u32 {
        let before = (1 << voters) - 1;
        let more = (1 << (voters + 1)) - 1;
        let two_more = (1 << (voters + 2)) - 1;
        assert!(!disjoint(before, more) && !disjoint(more, before));
        // For example three and five voters: two of the old ones, and three of the others.
        assert_eq!(disjoint(before, two_more), voters % 2 == 1, "{voters} and two more");
    }
    let mut raft = leader(3, &[]);
    raft.step(n(2), accepted(1, 1, 1));
    assert_eq!(raft.may_change(&of(&[1, 2, 3, 4, 5], &[])), Err(ChangeError::TooMuch));
    assert_eq!(
        raft.may_change(&of(&[1, 2, 4], &[])),
        Err(ChangeError::TooMuch),
        "to replace a voter changes two"
    );
}

/// Raft thesis 4.1: the entry of a change is committed by a majority of the new configuration.
#[test]
fn thesis_4_1_new_configuration_commits_the_change() {
    let mut cluster = SmallCluster::new((1..=4).map(|id| node(id, members(3, &[4]), &[1])).collect());
    cluster.elect(1);
    assert_eq!(cluster.at(4).commit_index(), i(2));
    cluster.isolate(2);
    cluster.isolate(4);
    // Four voters need three votes. Nodes 1 and 3 were a majority of the old three voters.
    assert_eq!(cluster.at(1).propose_membership(members(4, &[])), Ok(id(2, 3)));
    cluster.deliver_all();
    assert_eq!((cluster.at(3).last_id(), cluster.at(1).commit_index()), (id(2, 3), i(2)));
    cluster.cut.clear();
    (0..2).for_each(|_| {
        cluster.at(1).timer_fired(TimerKind::Heartbeat);
        cluster.deliver_all();
    });
    assert_eq!(cluster.at(1).commit_index(), i(3));
}

/// Raft thesis 4.1: if the entry of a change is truncated, the older configuration applies again.
#[test]
fn thesis_4_1_truncation_reverts_the_change() {
    let mut raft = leader(3, &[1]);
    raft.step(n(2), accepted(2, 2, 2));
    raft.propose_membership(of(&[1, 2], &[3])).unwrap();
    drain(&mut raft);
    assert_eq!((raft.membership().voters().len(), raft.membership_index()), (2, i(3)));
    raft.step(n(3), append(3, id(2, 2), &[3], 3));
    drain(&mut raft);
    assert_eq!((raft.membership().voters().len(), raft.membership_index()), (3, i(0)));
    assert_eq!((raft.role(), raft.last_id(), raft.commit_index()), (Role::Follower, id(3, 3), i(3)));
}

/// Raft thesis 4.1: a node hears candidates and leaders that its own configuration does not name.
#[test]
fn thesis_4_1_unknown_candidates_and_leaders_are_heard() {
    let mut raft = node(1, members(3, &[4]), &[1]);
    raft.timer_fired(TimerKind::LeaderQuiet);
    drain(&mut raft);
    assert!(grants(&mut raft, n(9), vote(2, id(1, 9))), "in its own, newer configuration it may be a voter");
    raft.step(n(9), append(2, id(1, 1), &[2], 2));
    assert_eq!((raft.leader(), raft.commit_index()), (Some(n(9)), i(2)));
}

/// Raft thesis 4.2.1: a learner receives all entries, but it never counts for a commit or a quorum.
#[test]
fn thesis_4_2_1_learner_catches_up_without_counting() {
    let fresh = |peer| node(peer, members(3, &[4, 5]), &[1]);
    let mut cluster = SmallCluster::new((1..=3).map(fresh).collect());
    cluster.elect(1);
    propose(cluster.at(1), 40);
    cluster.deliver_all();
    for peer in [4, 5] {
        cluster.nodes.insert(n(peer), fresh(peer));
        cluster.at(1).connection_changed(n(peer));
        cluster.deliver_all();
        assert_eq!((cluster.at(peer).last_id(), cluster.at(peer).commit_index()), (id(2, 42), i(42)));
    }
    cluster.isolate(2);
    cluster.isolate(3);
    cluster.at(1).propose().unwrap();
    cluster.deliver_all();
    // Three of five disks have the entry, but only one of three voters.
    assert!([4, 5].iter().all(|&peer| cluster.at(peer).last_id() == id(2, 43)));
    assert_eq!(cluster.at(1).commit_index(), i(42));
    assert_eq!((cluster.at(4).role(), cluster.at(5).role()), (Role::Learner, Role::Learner));
}

/// Raft thesis 4.2.2: another node leads once the removal of a leader is committed.
#[test]
fn thesis_4_2_2_removed_leader_is_replaced() {
    let mut cluster = SmallCluster::new((1..=3).map(|id| node(id, members(3, &[]), &[1])).collect());
    cluster.elect(1);
    let last = cluster.at(1).propose_membership(of(&[2, 3], &[1])).unwrap();
    cluster.deliver_all();
    assert_eq!(cluster.at(1).role(), Role::Learner);
    assert!(cluster.at(1).commit_index() >= last.index, "it led until its removal was committed");
    let leads = [2, 3].into_iter().find(|&id| cluster.at(id).role() == Role::Leader);
    assert_eq!((leads, cluster.at(1).term()), (Some(2), t(3)), "the best successor was asked to campaign");
    cluster.at(1).timer_fired(TimerKind::Election);
    assert!(drain(cluster.at(1)).messages.is_empty());
}

/// Raft thesis 4.2.3: pre-vote requests of a removed node change no term while there is a leader.
#[test]
fn thesis_4_2_3_removed_node_changes_no_term() {
    let mut cluster = SmallCluster::new((1..=4).map(|id| node(id, members(4, &[]), &[1])).collect());
    cluster.elect(1);
    cluster.isolate(4);
    cluster.at(1).propose_membership(members(3, &[4])).unwrap();
    cluster.deliver_all();
    cluster.cut.clear();
    for _ in 0..30 {
        cluster.at(4).timer_fired(TimerKind::Election);
        // Deliver only the requests of node 4. A message from the leader would tell it of its removal.
        for (to, message) in drain(cluster.at(4)).messages {
            cluster.nodes.get_mut(&to).unwrap().step(n(4), message);
        }
        for id in 1..=3 {
            for (to, message) in drain(cluster.at(id)).messages {
                assert_eq!(to, n(4), "the others send nothing but replies to node 4");
                cluster.at(4).step(n(id), message);
            }
        }
    }
    assert_eq!(cluster.at(4).term(), t(2));
    assert_eq!((cluster.at(1).role(), cluster.at(1).term()), (Role::Leader, t(2)));
}

/// Raft thesis 4.2.3: a removed node cannot win an election, because its log lacks the removal.
#[test]
fn thesis_4_2_3_removed_node_cannot_win() {
    let mut cluster = SmallCluster::new((1..=4).map(|id| node(id, members(4, &[]), &[1])).collect());
    cluster.elect(1);
    cluster.isolate(4);
    cluster.at(1).propose_membership(members(3, &[4])).unwrap();
    cluster.deliver_all();
    for id in 1..=3 {
        let raft = cluster.at(id);
        raft.step_down();
        raft.timer_fired(TimerKind::LeaderQuiet);
        drain(raft);
        assert!(!grants(raft, n(4), pre_vote(9, last_before_removal())), "n{id}");
        assert!(!grants(raft, n(4), vote(9, last_before_removal())), "n{id}");
        raft.step(n(if id == 1 { 2 } else { 1 }), heartbeat(9, 0, 1));
    }
}

fn last_before_removal() -> tercet_core::base::ids::EntryId {
    id(2, 2)
}
