//! Changes of membership (PITFALLS 17, 30 to 33, 48), and leaders that are no longer voters.

use tercet_core::base::ids::{EntryId, LogIndex};

use super::{accepted, append, drain, elect, i, id, members, n, node, t};
use crate::raft::{
    ChangeError, HardState, Membership, MembershipLog, Message, PROMOTION_LAG_MAX, Raft, Restored, Role,
    TermRuns, TimerKind,
};

/// Voters 1 and 2, and learner 3.
fn third_is_learner() -> Membership {
    members(2, &[3])
}

/// Leader 1 of three voters. Its no-op (index 1) is committed if `is_committed`.
fn leader(is_committed: bool) -> Raft {
    let mut raft = node(1, members(3, &[]), &[]);
    elect(&mut raft);
    raft.log_stable(0, i(1));
    if is_committed {
        raft.step(n(2), accepted(1, 1, 1));
        raft.step(n(3), accepted(1, 1, 1));
        assert_eq!(raft.commit_index(), i(1));
    }
    drain(&mut raft);
    raft
}

/// The same, after node 3 was demoted. The change (index 2) is committed.
fn without_third() -> Raft {
    let mut raft = leader(true);
    assert_eq!(raft.propose_membership(third_is_learner()), Ok(id(1, 2)));
    raft.log_stable(0, i(2));
    raft.step(n(2), accepted(1, 2, 2));
    assert_eq!(raft.commit_index(), i(2));
    drain(&mut raft);
    raft
}

fn vote(term: u64, last: EntryId) -> Message {
    Message::Vote { term: t(term), last }
}

fn grants(raft: &mut Raft, from: u16, term: u64, last: EntryId) -> bool {
    raft.step(n(from), vote(term, last));
    let said = drain(raft).messages;
    said.iter()
        .any(|(to, message)| *to == n(from) && matches!(message, Message::VoteReply { granted: true, .. }))
}

/// Ongaro's correction of 2015: a change of membership waits until the leader has committed an entry of its own term.
#[test]
fn pitfall_30_change_waits_for_first_commit() {
    let mut raft = leader(false);
    assert_eq!(raft.propose_membership(third_is_learner()), Err(ChangeError::NotReady));
    assert_eq!((raft.last_id().index, raft.membership()), (i(1), &members(3, &[])));
    let mut raft = node(1, members(3, &[]), &[1, 1]);
    raft.step(n(2), append(1, id(1, 2), &[], 2));
    drain(&mut raft);
    assert_eq!(raft.commit_index(), i(2));
    elect(&mut raft);
    assert_eq!(raft.may_change(&third_is_learner()), Err(ChangeError::NotReady));
    raft.log_stable(0, i(3));
    raft.step(n(2), accepted(2, 3, 3));
    assert_eq!(raft.may_change(&third_is_learner()), Ok(()));
}

/// Raft paper 6; Raft thesis 4.1: a configuration applies from its append until its truncation.
#[test]
fn pitfall_31_membership_follows_the_log() {
    // On the leader: the change itself already needs both remaining voters.
    let mut raft = leader(true);
    raft.propose_membership(third_is_learner()).unwrap();
    raft.log_stable(0, i(2));
    raft.step(n(3), accepted(1, 2, 2));
    assert_eq!((raft.membership().quorum(), raft.commit_index()), (2, i(1)), "node 3 no longer counts");
    raft.step(n(2), accepted(1, 2, 2));
    assert_eq!(raft.commit_index(), i(2));
    // On a follower: it becomes a learner, until another leader truncates the entry.
    let mut raft = node(3, members(3, &[]), &[1]);
    raft.step(n(1), append(2, id(1, 1), &[2, 2], 0));
    drain(&mut raft);
    raft.membership_appended(i(3), third_is_learner());
    assert_eq!((raft.role(), raft.membership_index()), (Role::Learner, i(3)));
    raft.timer_fired(TimerKind::Election);
    assert!(drain(&mut raft).messages.is_empty(), "it does not campaign");
    raft.step(n(2), append(3, id(2, 2), &[3], 0));
    drain(&mut raft);
    assert_eq!((raft.role(), raft.membership()), (Role::Follower, &members(3, &[])));
    raft.timer_fired(TimerKind::Election);
    assert_eq!(drain(&mut raft).messages.len(), 2, "it asks both voters again");
}

/// Raft paper 6; Raft thesis 4.1: differs: instead of joint consensus, a change adds or removes one voter, and the
/// next change waits until the last one is committed.
#[test]
fn pitfall_32_one_voter_changes_at_a_time() {
    let mut raft = leader(true);
    assert_eq!(raft.may_change(&members(1, &[2, 3])), Err(ChangeError::TooMuch));
    raft.propose_membership(third_is_learner()).unwrap();
    assert_eq!(raft.may_change(&members(3, &[])), Err(ChangeError::InProgress));
    raft.log_stable(0, i(2));
    raft.step(n(2), accepted(1, 2, 2));
    raft.step(n(3), accepted(1, 2, 2));
    drain(&mut raft);
    assert_eq!(raft.may_change(&members(3, &[])), Ok(()), "the last one is committed");
    // After a restart the newest membership of the log applies, and a truncation restores the older one.
    let mut memberships = MembershipLog::new(i(1), members(3, &[]));
    memberships.push(i(3), third_is_learner());
    let restored = Restored {
        hard_state: HardState { term: t(1), ..HardState::default() },
        memberships,
        log: TermRuns::from_terms(&super::terms(&[1, 1, 1])),
        commit_hint: i(1),
    };
    let mut raft = Raft::new(super::config(3), restored);
    raft.start();
    drain(&mut raft);
    assert_eq!(raft.role(), Role::Learner);
    raft.step(n(2), append(2, id(1, 2), &[2], 0));
    assert_eq!((raft.role(), raft.membership_index()), (Role::Follower, i(1)));
}

/// Raft thesis 4.1: a node need not be a voter in the receiver's configuration to ask for votes or lead.
#[test]
fn pitfall_33_promoted_learner_votes_at_once() {
    let mut learner = node(3, third_is_learner(), &[1]);
    learner.timer_fired(TimerKind::LeaderQuiet);
    drain(&mut learner);
    assert!(grants(&mut learner, 2, 2, id(1, 2)), "in the candidate's membership it is a voter");
    assert!(!grants(&mut learner, 1, 2, id(1, 2)), "it votes only once in a term");
    assert_eq!(learner.role(), Role::Learner);
    // In the opposite case, a voter that does not know of the promotion votes for the promoted node and follows it.
    let mut voter = node(2, third_is_learner(), &[1]);
    assert!(grants(&mut voter, 3, 2, id(1, 2)));
    voter.step(n(3), append(2, id(1, 1), &[1, 2], 0));
    drain(&mut voter);
    assert_eq!((voter.leader(), voter.last_id()), (Some(n(3)), id(2, 3)));
}

#[test]
fn pitfall_17_demoted_voter_no_longer_counts() {
    let mut raft = without_third();
    raft.propose().unwrap();
    raft.log_stable(0, i(3));
    raft.step(n(3), accepted(1, 3, 3));
    assert_eq!(raft.commit_index(), i(2));
    for _ in 0..2 * TimerKind::CHECKS_PER_TIMEOUT {
        raft.step(n(3), accepted(1, 3, 3));
        raft.timer_fired(TimerKind::CheckQuorum);
    }
    assert_eq!(raft.role(), Role::Follower, "a learner does not count for the quorum");
}

#[test]
fn pitfall_48_replaced_incarnation_never_votes() {
    let mut raft = node(3, members(3, &[]).with_replaced(n(3)), &[1]);
    raft.timer_fired(TimerKind::LeaderQuiet);
    raft.timer_fired(TimerKind::Election);
    assert!(drain(&mut raft).messages.is_empty());
    raft.step(n(1), Message::PreVote { term: t(2), last: id(1, 1) });
    raft.step(n(1), vote(2, id(1, 1)));
    raft.step(n(1), Message::TailQuery { term: t(2), tail: id(1, 1) });
    assert!(
        drain(&mut raft).messages.is_empty(),
        "its reply would count as that of the configured incarnation"
    );
    assert_eq!((raft.role(), raft.term()), (Role::Learner, t(1)));
}

/// Raft thesis 4.2.1: differs: before a learner becomes a voter, its stable log must contain the configuration with
/// its incarnation, because only configured incarnations can vote.
#[test]
fn differs_4_2_1_learner_needs_its_configuration_entry() {
    let mut raft = without_third();
    raft.connection_changed(n(3));
    let named = raft.membership_index().get();
    let last = raft.last_id().index.get();
    raft.step(n(3), accepted(1, last, named - 1));
    assert_eq!(
        raft.may_change(&members(3, &[])),
        Err(ChangeError::NotCaughtUp),
        "after a restart it could not vote"
    );
    raft.step(n(3), accepted(1, last, named));
    assert_eq!(raft.may_change(&members(3, &[])), Ok(()));
}

/// Raft thesis 4.2.1: a learner becomes a voter only after it has caught up, and only if it was heard from recently.
#[test]
fn thesis_4_2_1_new_voter_must_have_caught_up() {
    let mut raft = without_third();
    let last = 2 + PROMOTION_LAG_MAX + 1;
    for _ in 2..last {
        raft.propose().unwrap();
    }
    raft.log_stable(0, i(last));
    raft.step(n(2), accepted(1, last, last));
    // The new connection resets what node 3 had acknowledged.
    raft.connection_changed(n(3));
    assert_eq!(raft.may_change(&members(3, &[])), Err(ChangeError::NotCaughtUp));
    raft.step(n(3), accepted(1, last, 2));
    assert_eq!(
        raft.may_change(&members(3, &[])),
        Err(ChangeError::NotCaughtUp),
        "one stable entry is missing"
    );
    raft.step(n(3), accepted(1, last, 3));
    assert_eq!(raft.may_change(&members(3, &[])), Ok(()));
    for _ in 0..TimerKind::CHECKS_PER_TIMEOUT {
        raft.propose().unwrap();
        let last = raft.last_id().index;
        raft.step(n(2), accepted(1, last.get(), last.get()));
        raft.timer_fired(TimerKind::CheckQuorum);
    }
    assert_eq!(raft.role(), Role::Leader);
    assert_eq!(
        raft.may_change(&members(3, &[])),
        Err(ChangeError::NotCaughtUp),
        "it was silent for an election timeout"
    );
}

#[test]
fn demotion_needs_a_reachable_quorum() {
    let mut raft = leader(true);
    for _ in 0..TimerKind::CHECKS_PER_TIMEOUT {
        raft.propose().unwrap();
        let last = raft.last_id().index.get();
        raft.step(n(3), accepted(1, last, last));
        raft.timer_fired(TimerKind::CheckQuorum);
    }
    assert_eq!(raft.role(), Role::Leader);
    assert_eq!(raft.may_change(&third_is_learner()), Err(ChangeError::NoQuorum), "node 2 is silent");
    let second_learns = Membership::new(vec![n(1), n(3)], vec![n(2)]).unwrap();
    assert_eq!(raft.may_change(&second_learns), Ok(()));
}

/// Raft thesis 4.2.2: a removed leader leads until its removal is committed, then transfers leadership.
#[test]
fn thesis_4_2_2_removed_leader_transfers_leadership() {
    let mut raft = leader(true);
    raft.propose_membership(Membership::new(vec![n(2), n(3)], vec![n(1)]).unwrap()).unwrap();
    raft.log_stable(0, LogIndex(2));
    raft.step(n(2), accepted(1, 2, 2));
    assert_eq!((raft.role(), raft.commit_index()), (Role::Leader, i(1)), "its own disk no longer counts");
    drain(&mut raft);
    raft.step(n(3), accepted(1, 2, 2));
    assert_eq!((raft.role(), raft.commit_index()), (Role::Learner, i(2)));
    let said = drain(&mut raft).messages;
    assert!(said.iter().any(|(to, message)| *to == n(2) && matches!(message, Message::TimeoutNow { .. })));
}
