//! Raft paper, section 8: clients. The module `stream` handles duplicates; the tests of pitfalls 40 to 43 cover it.

use super::super::{accepted, drain, i, id, log_of, members, n, node, t};
use super::{SmallCluster, heartbeat, leader};
use crate::raft::{FinishedRead, NotLeader, ReadAborted, Role, TimerKind};

/// Raft paper 8; figure 2, leaders 2: an entry is reported as committed only when a majority has it.
#[test]
fn paper_8_entry_is_reported_once_committed() {
    let mut raft = leader(3, &[1]);
    raft.step(n(2), accepted(2, 2, 2));
    drain(&mut raft);
    assert_eq!(raft.propose(), Ok(id(2, 3)));
    assert_eq!(raft.propose(), Ok(id(2, 4)));
    raft.log_stable(0, i(4));
    assert!(!raft.has_ready(), "only one disk of three has the entries");
    raft.step(n(2), accepted(2, 3, 3));
    assert_eq!(drain(&mut raft).commit_index, Some(i(3)));
    raft.step(n(3), accepted(2, 4, 4));
    assert_eq!(drain(&mut raft).commit_index, Some(i(4)));
}

/// Raft paper 8: a node that does not lead refuses requests and names the leader, if it knows one.
#[test]
fn paper_8_follower_names_the_leader() {
    let mut raft = node(2, members(3, &[]), &[1]);
    assert_eq!(raft.propose(), Err(NotLeader { leader: None }));
    raft.step(n(3), heartbeat(1, 0, 1));
    drain(&mut raft);
    assert_eq!(raft.propose(), Err(NotLeader { leader: Some(n(3)) }));
    raft.read_index(4);
    assert_eq!(
        drain(&mut raft).reads,
        [FinishedRead { token: 4, outcome: Err(ReadAborted::NotLeader { leader: Some(n(3)) }) }]
    );
    raft.timer_fired(TimerKind::Election);
    drain(&mut raft);
    assert_eq!(raft.propose(), Err(NotLeader { leader: None }), "the old leader is no longer heard");
    assert_eq!(raft.last_id(), id(1, 1));
}

/// Raft paper 8: a new leader learns the commit index by committing a no-op of its own term.
#[test]
fn paper_8_no_op_commits_earlier_entries() {
    let mut cluster = SmallCluster::new((1..=3).map(|id| node(id, members(3, &[]), &[1])).collect());
    cluster.elect(1);
    cluster.isolate(3);
    cluster.at(1).propose().unwrap();
    // Node 2 receives the entry, but not the message that it is committed.
    drain(cluster.at(1));
    let plan = cluster.at(1).next_send(n(2)).unwrap();
    cluster.at(1).sent(n(2), plan.last, 1);
    let append = super::super::append(2, plan.prev, &[2], plan.commit.get());
    cluster.at(2).step(n(1), append);
    cluster.at(2).log_stable(0, i(3));
    assert_eq!((cluster.at(2).last_id(), cluster.at(2).commit_index()), (id(2, 3), i(2)));
    drain(cluster.at(2));
    cluster.cut.clear();
    cluster.isolate(1);
    cluster.elect(3);
    assert_eq!(cluster.at(3).role(), Role::PreCandidate, "its log lacks the entry");
    cluster.elect(2);
    assert_eq!((cluster.at(2).role(), cluster.at(2).commit_index()), (Role::Leader, i(4)));
    assert_eq!(log_of(cluster.at(2)), [1, 2, 2, 3]);
    assert_eq!(
        (cluster.at(1).term(), cluster.at(1).role()),
        (t(2), Role::Leader),
        "it has not heard of the new term"
    );
}
