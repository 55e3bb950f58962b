//! The unconfirmed tail (rule 11; PITFALLS 60).

use std::assert_matches;

use tercet_core::base::ids::EntryId;

use super::{append, drain, i, id, members, n, restored, t};
use crate::raft::{HardState, HardStateWrite, Message, Raft, Role, TimerKind, unknown_tail};

/// A node of `voters` in term 2 whose log has entries 1 to 3 (term 1) and whose unconfirmed tail is `tail`.
fn node_with_tail(voters: u16, tail: EntryId) -> Raft {
    node_with_tail_and_learners(voters, &[], tail)
}

fn node_with_tail_and_learners(voters: u16, learners: &[u16], tail: EntryId) -> Raft {
    let hard = HardState { term: t(2), voted_for: None, unconfirmed_tail: Some(tail) };
    restored(1, members(voters, learners), &[1, 1, 1], hard)
}

fn votes_for(raft: &mut Raft, term: u64, last: EntryId) -> bool {
    raft.step(n(2), Message::Vote { term: t(term), last });
    drain(raft).messages.iter().any(|(_, m)| matches!(m, Message::VoteReply { granted: true, .. }))
}

fn reply(term: u64, last: EntryId) -> Message {
    reply_with_tail(term, last, last)
}

/// A reply from a node that has an unconfirmed tail itself.
fn reply_with_tail(term: u64, tail: EntryId, last: EntryId) -> Message {
    Message::TailReply { term: t(term), tail, last }
}

/// Raft paper 5.4.1: differs: a candidate's log must reach the unconfirmed tail of the voter.
#[test]
fn differs_5_4_1_candidates_must_reach_the_tail() {
    let mut raft = node_with_tail(3, id(2, 5));
    assert!(!votes_for(&mut raft, 3, id(1, 3)), "the candidate reaches its log, but not its tail");
    assert!(!votes_for(&mut raft, 4, id(2, 4)));
    raft.timer_fired(TimerKind::LeaderQuiet);
    raft.step(n(3), Message::PreVote { term: t(5), last: id(2, 4) });
    let refused = drain(&mut raft).messages;
    assert_matches!(refused[0].1, Message::PreVoteReply { granted: false, .. });
    assert!(votes_for(&mut raft, 5, id(2, 5)));
    assert_eq!(raft.unconfirmed_tail(), Some(id(2, 5)), "a vote must not clear the tail");
}

/// Raft paper 5.2: differs: a node with an unconfirmed tail asks about it and does not campaign.
#[test]
fn differs_5_2_tail_query_replaces_campaign() {
    let mut raft = node_with_tail(3, id(2, 5));
    raft.timer_fired(TimerKind::Election);
    let ready = drain(&mut raft);
    let query = Message::TailQuery { term: t(3), tail: id(2, 5) };
    assert_eq!(ready.messages, [(n(2), query.clone()), (n(3), query)]);
    assert_eq!((raft.role(), raft.term()), (Role::Follower, t(2)));
    raft.step(n(2), Message::Heartbeat { term: t(2), commit: i(0), round: 1 });
    raft.step(n(2), Message::TimeoutNow { term: t(2) });
    assert_eq!((raft.role(), raft.term()), (Role::Follower, t(2)));
}

#[test]
fn tail_stays_in_hard_state() {
    let hard_state = HardState { term: t(2), voted_for: None, unconfirmed_tail: Some(id(2, 5)) };
    let log = crate::raft::TermRuns::from_terms(&super::terms(&[1, 1, 1]));
    let found =
        crate::raft::Restored { hard_state, memberships: members(3, &[]).into(), log, commit_hint: i(0) };
    let mut raft = Raft::new(super::config(1), found);
    assert_eq!(raft.ready().hard_state, Some(HardStateWrite { version: 1, state: hard_state }));
    raft.step(n(2), Message::Heartbeat { term: t(7), commit: i(0), round: 1 });
    let hard = raft.ready().hard_state.unwrap().state;
    assert_eq!((hard.term, hard.unconfirmed_tail), (t(7), Some(id(2, 5))));
}

/// Raft paper 5.4.1: differs: the unconfirmed tail is cleared once the leader's entries up to it are stable here.
#[test]
fn differs_5_4_1_stable_leader_entries_clear_the_tail() {
    let mut raft = node_with_tail(3, id(2, 5));
    raft.step(n(2), append(3, id(1, 3), &[2, 2], 0));
    drain(&mut raft);
    assert_eq!(raft.unconfirmed_tail(), Some(id(2, 5)), "only appended: a crash would lose the entry again");
    raft.log_stable(0, i(4));
    assert_eq!(raft.unconfirmed_tail(), Some(id(2, 5)));
    raft.log_stable(0, i(5));
    let ready = raft.ready();
    let HardStateWrite { version, state: hard } = ready.hard_state.unwrap();
    assert_eq!(hard.unconfirmed_tail, None);
    raft.hard_state_flushed(version);
    raft.timer_fired(TimerKind::Election);
    assert_eq!(raft.role(), Role::PreCandidate);
}

#[test]
fn replaced_entry_clears_the_tail() {
    let mut raft = node_with_tail(3, id(2, 5));
    raft.step(n(2), append(4, id(1, 3), &[3, 3, 4], 0));
    raft.log_stable(0, i(6));
    drain(&mut raft);
    assert_eq!(raft.unconfirmed_tail(), None);
}

#[test]
fn later_term_clears_a_longer_tail() {
    let mut raft = node_with_tail(3, id(2, 7));
    raft.step(n(2), append(3, id(1, 3), &[2, 3], 0));
    raft.log_stable(0, i(4));
    assert_eq!(raft.unconfirmed_tail(), Some(id(2, 7)), "more entries of term 2 could follow");
    raft.log_stable(0, i(5));
    assert_eq!(raft.unconfirmed_tail(), None);
}

#[test]
fn unverified_entries_keep_the_tail() {
    let mut raft = node_with_tail(3, id(2, 5));
    raft.step(n(2), append(3, id(1, 3), &[3, 3], 0));
    raft.step(n(3), Message::Heartbeat { term: t(4), commit: i(0), round: 1 });
    raft.log_stable(0, i(5));
    drain(&mut raft);
    assert_eq!(raft.unconfirmed_tail(), Some(id(2, 5)));
}

/// Raft paper 5.4.1: differs: the tail is cleared once no majority can have acknowledged the entry.
#[test]
fn differs_5_4_1_replies_of_others_clear_the_tail() {
    let mut raft = node_with_tail(3, id(2, 5));
    raft.step(n(2), reply(3, id(1, 3)));
    drain(&mut raft);
    assert_eq!(raft.unconfirmed_tail(), Some(id(2, 5)), "with three voters, one reply is not enough");
    raft.step(n(2), reply(3, id(1, 3)));
    assert_eq!(raft.unconfirmed_tail(), Some(id(2, 5)), "a second reply of the same node does not count");
    raft.step(n(3), reply(3, id(1, 2)));
    assert_eq!(raft.unconfirmed_tail(), None);
    assert!(drain(&mut raft).hard_state.is_some());
}

/// Found by the model checker. The entry is back, but not flushed yet, when the replies clear the tail. Then a crash
/// loses the entry again, and nothing remembers it.
#[test]
fn replies_need_stable_entries_here() {
    let mut raft = node_with_tail(3, id(2, 5));
    raft.step(n(2), append(2, id(1, 3), &[2, 2], 0));
    raft.step(n(2), reply(3, id(2, 5)));
    raft.step(n(3), reply(3, id(1, 3)));
    drain(&mut raft);
    assert_eq!(raft.unconfirmed_tail(), Some(id(2, 5)), "only appended");
    raft.log_stable(0, i(5));
    raft.step(n(3), reply(3, id(1, 3)));
    drain(&mut raft);
    assert_eq!(raft.unconfirmed_tail(), None, "flushed");
}

#[test]
fn peer_with_the_entry_keeps_the_tail() {
    let mut raft = node_with_tail(3, id(2, 5));
    raft.step(n(2), reply(3, id(1, 3)));
    raft.step(n(3), reply(3, id(2, 5)));
    assert_eq!(raft.unconfirmed_tail(), Some(id(2, 5)));
}

#[test]
fn shorter_peer_lowers_the_tail() {
    // No other node has entry 5, but entry 4 may be committed with this node's help. It must not be forgotten.
    let mut raft = node_with_tail(3, id(2, 5));
    raft.step(n(2), reply(3, id(1, 3)));
    raft.step(n(3), reply(3, id(2, 4)));
    assert_eq!(raft.unconfirmed_tail(), Some(id(2, 4)));
    drain(&mut raft);
    assert!(!votes_for(&mut raft, 6, id(1, 3)));
    assert!(votes_for(&mut raft, 7, id(2, 4)));
}

#[test]
fn replies_of_the_tails_term_are_ignored() {
    // The sender may still help the leader of term 2 to commit entry 5 with this node's old acknowledgement.
    let mut raft = node_with_tail(3, id(2, 5));
    raft.step(n(2), reply(2, id(1, 3)));
    raft.step(n(3), reply(2, id(1, 3)));
    assert_eq!(raft.unconfirmed_tail(), Some(id(2, 5)));
}

#[test]
fn tail_reply_waits_for_the_new_term() {
    let hard = HardState { term: t(2), ..HardState::default() };
    let mut raft = restored(2, members(3, &[]), &[1, 1, 1], hard);
    let query = Message::TailQuery { term: t(3), tail: id(2, 5) };
    raft.step(n(1), query.clone());
    assert!(drain(&mut raft).messages.is_empty(), "there may be a leader, which will settle the tail");
    raft.timer_fired(TimerKind::LeaderQuiet);
    raft.step(n(1), query);
    let ready = raft.ready();
    assert_eq!(ready.hard_state.unwrap().state.term, t(3));
    assert!(ready.messages.is_empty(), "the term must be durable first");
    raft.hard_state_flushed(ready.hard_state.unwrap().version);
    assert_eq!(raft.ready().messages, [(n(1), reply(3, id(1, 3)))]);
}

#[test]
fn peer_with_the_entry_keeps_its_term() {
    let hard = HardState { term: t(2), ..HardState::default() };
    let mut raft = restored(2, members(3, &[]), &[1, 1, 1, 2, 2, 2], hard);
    raft.step(n(1), Message::TailQuery { term: t(3), tail: id(2, 5) });
    assert_eq!(drain(&mut raft).messages, [(n(1), reply(2, id(2, 6)))]);
    assert_eq!(raft.term(), t(2));
    // A node with an unconfirmed tail of its own does not deny the entry.
    let hard = HardState { term: t(2), voted_for: None, unconfirmed_tail: Some(id(2, 7)) };
    let mut other = restored(3, members(3, &[]), &[1], hard);
    other.timer_fired(TimerKind::LeaderQuiet);
    other.step(n(1), Message::TailQuery { term: t(3), tail: id(2, 5) });
    let answer = reply_with_tail(3, id(2, 7), id(1, 1));
    assert_eq!(drain(&mut other).messages, [(n(1), answer)], "but it does not report an intact copy either");
}

#[test]
fn tail_query_deposes_no_leader() {
    let mut leader = restored(1, members(3, &[]), &[1], HardState { term: t(1), ..HardState::default() });
    super::elect(&mut leader);
    leader.step(n(2), Message::TailQuery { term: t(9), tail: id(8, 50) });
    assert_eq!((leader.role(), leader.term()), (Role::Leader, t(2)));
    // In a term above the tail's it can reply without a new term.
    leader.step(n(2), Message::TailQuery { term: t(3), tail: id(1, 7) });
    assert_eq!(leader.role(), Role::Leader);
    assert!(drain(&mut leader).messages.contains(&(n(2), reply(2, id(2, 2)))));
}

#[test]
fn some_tails_are_cleared_at_start() {
    let hard = HardState { term: t(2), voted_for: Some(n(3)), unconfirmed_tail: Some(id(1, 3)) };
    let raft = restored(1, members(3, &[]), &[1, 1, 1, 2], hard);
    assert_eq!(*raft.hard_state(), HardState { unconfirmed_tail: None, ..hard });
    let mut alone = node_with_tail(1, id(2, 5));
    drain(&mut alone);
    assert_eq!((alone.unconfirmed_tail(), alone.role()), (None, Role::Leader));
}

#[test]
fn even_clusters_need_fewer_replies() {
    let mut raft = node_with_tail(2, id(2, 5));
    raft.step(n(2), reply(3, id(1, 3)));
    assert_eq!(raft.unconfirmed_tail(), None, "with two voters, entry 5 would have needed both");
    let mut raft = node_with_tail(4, id(2, 5));
    raft.step(n(2), reply(3, id(1, 3)));
    assert!(raft.unconfirmed_tail().is_some());
    raft.step(n(4), reply(3, id(1, 3)));
    assert_eq!(raft.unconfirmed_tail(), None);
}

#[test]
fn pitfall_75_standby_has_no_say_about_a_tail() {
    let hard = HardState { term: t(2), voted_for: None, unconfirmed_tail: Some(id(2, 5)) };
    let mut raft = restored(1, members(3, &[4]).with_standbys(vec![n(4)]), &[1, 1, 1], hard);
    raft.timer_fired(TimerKind::Election);
    let asked: Vec<_> = drain(&mut raft).messages.into_iter().map(|(to, _)| to).collect();
    assert_eq!(asked, [n(2), n(3)]);
    raft.step(n(4), reply(3, id(1, 3)));
    raft.step(n(2), reply(3, id(1, 3)));
    drain(&mut raft);
    assert_eq!(raft.unconfirmed_tail(), Some(id(2, 5)), "node 3 may have the entry");

    let mut raft = restored(1, members(3, &[4]).with_standbys(vec![n(4)]), &[1, 1, 1], hard);
    for voter in [2, 3] {
        raft.step(n(voter), reply_with_tail(3, id(2, 5), id(1, 3)));
        drain(&mut raft);
    }
    assert_eq!(raft.unconfirmed_tail(), None, "no voter has it intact");
}

/// The lost entries may start with the promotion of a learner, and later ones may be committed by the promoted node.
/// Example: voters 1 and 2, learner 3. Nodes 1 and 3 commit an entry that leader 2 has not flushed and loses in a
/// crash. The old voters truly lack it, and together they would elect a leader without it.
#[test]
fn learners_must_reply_too() {
    for (voters, learners) in [(2, &[3][..]), (4, &[5]), (3, &[4, 5])] {
        let mut raft = node_with_tail_and_learners(voters, learners, id(2, 5));
        for voter in 2..=voters {
            raft.step(n(voter), reply(3, id(1, 3)));
            drain(&mut raft);
            assert_eq!(
                raft.unconfirmed_tail(),
                Some(id(2, 5)),
                "{voters} voters, and {voter} lacks the entry"
            );
        }
        for learner in learners {
            raft.step(n(*learner), reply(3, id(2, 5)));
            drain(&mut raft);
        }
        assert_eq!(raft.unconfirmed_tail(), Some(id(2, 5)), "{learners:?} have it");
        assert!(!votes_for(&mut raft, 4, id(1, 3)), "the candidate lacks the entry");
        assert!(votes_for(&mut raft, 5, id(2, 5)));
        let mut raft = node_with_tail_and_learners(voters, learners, id(2, 5));
        for member in 2..=voters + learners.len() as u16 {
            assert_eq!(raft.unconfirmed_tail(), Some(id(2, 5)));
            raft.step(n(member), reply(3, id(1, 3)));
            drain(&mut raft);
        }
        assert_eq!(raft.unconfirmed_tail(), None);
    }
}

#[test]
fn learner_answers_a_voter_that_it_does_not_know() {
    let mut learner = restored(2, members(1, &[2]), &[1], HardState { term: t(1), ..HardState::default() });
    learner.timer_fired(TimerKind::LeaderQuiet);
    learner.step(n(3), Message::TailQuery { term: t(3), tail: id(2, 5) });
    assert_eq!(drain(&mut learner).messages, [(n(3), reply(3, id(1, 1)))]);
}

// Unknown tails: a `memory` cluster after an unclean reboot (rule 6).

/// A node of `voters` in term 2 whose log has entries 1 to 3 (term 1) and that has lost its page cache.
fn recovering_node(voters: u16) -> Raft {
    node_with_tail(voters, unknown_tail(t(2)))
}

#[test]
fn pitfall_60_recovering_node_restricts_its_votes() {
    let mut raft = recovering_node(3);
    assert!(!votes_for(&mut raft, 3, id(1, 3)), "the candidate only reaches what is left of the log");
    assert!(!votes_for(&mut raft, 4, id(2, 900)), "in term 2 this node may have acknowledged even more");
    raft.timer_fired(TimerKind::Election);
    assert_eq!(raft.role(), Role::Follower, "it does not campaign either");
    assert!(votes_for(&mut raft, 5, id(3, 4)), "the leader of term 3 was elected without recovering nodes");
    assert!(raft.unconfirmed_tail().is_some(), "a vote must not clear the tail");
}

#[test]
fn pitfall_60_recovering_node_catches_up_with_leader() {
    let mut raft = recovering_node(3);
    raft.step(n(2), Message::Heartbeat { term: t(2), commit: i(4), round: 1 });
    let query = Message::TailQuery { term: t(3), tail: unknown_tail(t(2)) };
    assert!(drain(&mut raft).messages.contains(&(n(2), query)));
    // The node has all committed entries, but not all that it may have acknowledged.
    raft.step(n(2), append(2, id(1, 3), &[2], 4));
    raft.log_stable(0, i(4));
    drain(&mut raft);
    raft.step(n(2), reply(2, id(2, 6)));
    drain(&mut raft);
    assert_eq!(raft.unconfirmed_tail(), Some(id(2, 6)));
    raft.step(n(2), append(2, id(2, 4), &[2], 4));
    raft.log_stable(0, i(5));
    drain(&mut raft);
    assert!(!votes_for(&mut raft, 3, id(2, 5)), "the candidate does not reach the tail");
    let mut raft = recovering_node(3);
    raft.step(n(2), append(2, id(1, 3), &[2, 2, 2], 4));
    raft.log_stable(0, i(6));
    raft.step(n(2), reply(2, id(2, 6)));
    drain(&mut raft);
    assert_eq!(raft.unconfirmed_tail(), None, "the log had already reached the tail");
    raft.timer_fired(TimerKind::Election);
    assert_eq!(raft.role(), Role::PreCandidate);
}

#[test]
fn only_the_leader_settles_unknown_tails_alone() {
    let mut raft = recovering_node(3);
    raft.step(n(2), Message::Heartbeat { term: t(2), commit: i(0), round: 1 });
    raft.step(n(3), reply(2, id(1, 3)));
    drain(&mut raft);
    assert_eq!(
        raft.unconfirmed_tail(),
        Some(unknown_tail(t(2))),
        "the reply of another follower does not count"
    );
    let mut raft = recovering_node(3);
    raft.step(n(2), reply(2, id(2, 6)));
    drain(&mut raft);
    assert_eq!(
        raft.unconfirmed_tail(),
        Some(unknown_tail(t(2))),
        "this node does not know that the sender leads"
    );
}

#[test]
fn recovering_nodes_need_intact_ones() {
    let mut raft = recovering_node(3);
    raft.step(n(2), reply_with_tail(3, unknown_tail(t(2)), id(1, 3)));
    raft.step(n(3), reply(3, id(2, 5)));
    drain(&mut raft);
    assert_eq!(
        raft.unconfirmed_tail(),
        Some(unknown_tail(t(2))),
        "a quorum is recovering, so an operator must accept the loss"
    );
    raft.step(n(2), reply(3, id(1, 3)));
    drain(&mut raft);
    assert_eq!(
        raft.unconfirmed_tail(),
        Some(id(2, 5)),
        "both others are intact, so the highest reach counts"
    );
    // The other recovering node replies with its own unknown tail.
    let mut other = recovering_node(3);
    other.timer_fired(TimerKind::LeaderQuiet);
    other.step(n(2), Message::TailQuery { term: t(3), tail: unknown_tail(t(2)) });
    let said = drain(&mut other).messages;
    assert!(said.contains(&(n(2), reply_with_tail(3, unknown_tail(t(2)), id(1, 3)))), "{said:?}");
}

#[test]
fn leader_answers_recovering_nodes() {
    let mut leader = restored(1, members(3, &[]), &[1], HardState { term: t(1), ..HardState::default() });
    super::elect(&mut leader);
    leader.step(n(2), Message::TailQuery { term: t(3), tail: unknown_tail(t(2)) });
    assert_eq!((leader.role(), leader.term()), (Role::Leader, t(2)));
    assert!(drain(&mut leader).messages.contains(&(n(2), reply(2, id(2, 2)))));
}

#[test]
fn recovering_single_voter_waits_for_operator() {
    let mut alone = recovering_node(1);
    alone.timer_fired(TimerKind::Election);
    drain(&mut alone);
    assert_eq!((alone.role(), alone.unconfirmed_tail()), (Role::Follower, Some(unknown_tail(t(2)))));
}

#[test]
fn pitfall_60_entry_torn_everywhere_is_given_up() {
    // After a power failure, nodes 1 and 2 have the same unconfirmed tail, and neither will recover the entry.
    let mut raft = node_with_tail(3, id(2, 5));
    raft.step(n(2), reply_with_tail(3, id(2, 5), id(1, 3)));
    drain(&mut raft);
    assert_eq!(raft.unconfirmed_tail(), Some(id(2, 5)), "node 3 may have it");
    raft.step(n(3), reply(3, id(1, 2)));
    drain(&mut raft);
    assert_eq!(raft.unconfirmed_tail(), None);
    raft.timer_fired(TimerKind::Election);
    assert_eq!(raft.role(), Role::PreCandidate);
}

#[test]
fn intact_copy_keeps_the_tail() {
    let mut raft = node_with_tail(3, id(2, 7));
    raft.step(n(2), reply_with_tail(3, id(2, 7), id(2, 5)));
    raft.step(n(3), reply(3, id(1, 3)));
    drain(&mut raft);
    assert_eq!(raft.unconfirmed_tail(), Some(id(2, 5)), "node 2 has entry 5");
    // With five voters, the silent one may have all entries.
    let mut raft = node_with_tail(5, id(2, 5));
    raft.step(n(2), reply_with_tail(3, id(2, 5), id(1, 3)));
    raft.step(n(3), reply(3, id(1, 3)));
    raft.step(n(4), reply(3, id(1, 3)));
    drain(&mut raft);
    assert_eq!(raft.unconfirmed_tail(), Some(id(2, 5)));
    raft.step(n(5), reply_with_tail(3, unknown_tail(t(2)), id(1, 3)));
    drain(&mut raft);
    assert_eq!(raft.unconfirmed_tail(), Some(id(2, 5)), "a recovering node may have had the entry");
    raft.step(n(5), reply(3, id(1, 3)));
    drain(&mut raft);
    assert_eq!(raft.unconfirmed_tail(), None);
}
