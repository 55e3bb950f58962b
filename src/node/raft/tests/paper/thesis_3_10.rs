//! Raft thesis, section 3.10: leadership transfer. Refusals and failures are in `../failover.rs`.

use super::super::{drain, i, id, members, n, node, t};
use super::{SmallCluster, grants, heartbeat, pre_vote, vote};
use crate::raft::{HardState, Message, Raft, Role};

/// Node 2, a follower of leader 1 in term 2.
fn follower() -> Raft {
    let hard = HardState { term: t(2), ..HardState::default() };
    let mut raft = super::super::restored(2, members(3, &[]), &[1, 2], hard);
    raft.step(n(1), heartbeat(2, 0, 1));
    drain(&mut raft);
    raft
}

/// Raft thesis 3.10: the target of a transfer campaigns at once. It skips the pre-votes, which the others would
/// refuse while they hear from the old leader.
#[test]
fn thesis_3_10_target_campaigns_without_pre_votes() {
    let mut raft = follower();
    raft.step(n(1), Message::TimeoutNow { term: t(2) });
    let ready = drain(&mut raft);
    assert_eq!((raft.role(), raft.term()), (Role::Candidate, t(3)));
    assert_eq!(ready.messages, [(n(1), vote(3, id(2, 2))), (n(3), vote(3, id(2, 2)))]);
}

/// Raft thesis 3.10: a node that hears from a leader refuses pre-votes, but may vote for a transfer target.
#[test]
fn thesis_3_10_followers_vote_for_the_target() {
    let mut raft = follower();
    assert!(!grants(&mut raft, n(3), pre_vote(3, id(2, 2))));
    assert!(grants(&mut raft, n(3), vote(3, id(2, 2))));
    assert_eq!((raft.term(), raft.leader()), (t(3), None));
}

/// Raft thesis 3.10: after a transfer the target leads the next term with all entries, and the old leader follows it.
#[test]
fn thesis_3_10_transfer_loses_no_entry() {
    for target in [2, 3] {
        let mut cluster = SmallCluster::new((1..=3).map(|id| node(id, members(3, &[]), &[1])).collect());
        cluster.elect(1);
        cluster.isolate(target);
        cluster.at(1).propose().unwrap();
        cluster.deliver_all();
        cluster.cut.clear();
        assert_eq!(cluster.at(1).transfer_to(n(target)), Ok(()));
        assert!(cluster.at(1).is_transferring());
        cluster.at(1).timer_fired(crate::raft::TimerKind::Heartbeat);
        cluster.deliver_all();
        cluster.at(1).timer_fired(crate::raft::TimerKind::Heartbeat);
        cluster.deliver_all();
        assert_eq!((cluster.at(target).role(), cluster.at(target).term()), (Role::Leader, t(3)), "n{target}");
        assert_eq!((cluster.at(1).leader(), cluster.at(1).is_transferring()), (Some(n(target)), false));
        assert!((1..=3).all(|id| cluster.at(id).commit_index() == i(4)));
    }
}
