//! Ongaro's correction of the single-server change, published in 2015. Without it, two leaders that each start with a
//! change could commit with majorities that share no node.

use tercet_core::base::ids::NodeId;

use super::super::{accepted, config, drain, elect, i, id, members, n, node, t};
use crate::raft::{
    ChangeError, HardState, Membership, MembershipLog, Raft, Restored, Role, TermRuns, TimerKind,
};

fn of(voters: &[u16]) -> Membership {
    Membership::new(voters.iter().copied().map(NodeId).collect(), Vec::new()).unwrap()
}

/// Ongaro's correction of 2015: two leaders cannot both change the membership. Each must first commit an entry of its
/// own term with a majority of the old configuration.
#[test]
fn correction_2015_changes_share_a_majority() {
    // Node 1 leads term 2 of {1,2,3,4}. It must not change anything before its no-op is committed.
    let mut first = node(1, members(4, &[]), &[1]);
    elect(&mut first);
    first.log_stable(0, i(2));
    drain(&mut first);
    assert_eq!(first.may_change(&of(&[1, 2, 3])), Err(ChangeError::NotReady));
    // Two of four are no majority. With three, each later leader has that no-op.
    first.step(n(2), accepted(2, 2, 2));
    assert_eq!(first.may_change(&of(&[1, 2, 3])), Err(ChangeError::NotReady));
    first.step(n(3), accepted(2, 2, 2));
    assert_eq!(first.may_change(&of(&[1, 2, 3])), Ok(()));
    // Node 4 lacks the no-op, so it cannot have been elected meanwhile.
    let mut voters = [node(2, members(4, &[]), &[1, 2]), node(3, members(4, &[]), &[1, 2])];
    assert!(voters.iter_mut().all(|raft| !super::grants(raft, n(4), super::vote(3, id(1, 1)))));
}

/// Ongaro's correction of 2015: a change that an earlier leader left in the log must be committed before the next
/// change. It is committed together with the first entry of the new term, by the new configuration.
#[test]
fn correction_2015_old_change_is_committed_first() {
    let mut memberships = MembershipLog::new(i(1), members(3, &[]));
    memberships.push(i(2), members(4, &[]));
    let restored = Restored {
        hard_state: HardState { term: t(2), ..HardState::default() },
        memberships,
        log: TermRuns::from_terms(&super::super::terms(&[1, 2])),
        commit_hint: i(1),
    };
    let mut raft = Raft::new(config(1), restored);
    raft.start();
    elect(&mut raft);
    raft.log_stable(0, i(3));
    drain(&mut raft);
    assert_eq!(raft.may_change(&members(3, &[4])), Err(ChangeError::InProgress));
    raft.step(n(2), accepted(3, 3, 3));
    assert_eq!((raft.commit_index(), raft.membership().quorum()), (i(1), 3), "two of four voters");
    raft.step(n(4), accepted(3, 3, 3));
    assert_eq!(raft.commit_index(), i(3));
    assert_eq!(raft.may_change(&members(3, &[4])), Ok(()));
}

/// Ongaro's correction of 2015: a leader needs a committed entry in each of its terms before a change.
#[test]
fn correction_2015_change_needs_an_entry_of_the_term() {
    let mut raft = node(1, members(3, &[]), &[1]);
    for term in 2..5 {
        elect(&mut raft);
        let last = raft.last_id().index;
        raft.log_stable(0, last);
        drain(&mut raft);
        assert_eq!(raft.may_change(&of(&[1, 2])), Err(ChangeError::NotReady), "term {term}");
        raft.step(n(2), accepted(term, last.get(), last.get()));
        assert_eq!(raft.may_change(&of(&[1, 2])), Ok(()), "term {term}");
        raft.step_down();
        raft.timer_fired(TimerKind::LeaderQuiet);
        drain(&mut raft);
        assert_eq!(
            (raft.role(), raft.may_change(&of(&[1, 2]))),
            (Role::Follower, Err(ChangeError::NotLeader))
        );
    }
}
