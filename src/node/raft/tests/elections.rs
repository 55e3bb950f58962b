//! Elections (Raft paper, sections 5.1, 5.2, 5.4.1; thesis, section 9.6).

use tercet_core::base::ids::{COUNTER_MAX, EntryId, LogIndex, NodeId, Term};

use super::{
    append, drain, elect, i, id, log_of, members, n, node, restored, sets_election, t, terms, truncations,
};
use crate::raft::{
    HardState, HardStateWrite, Message, Raft, RaftConfig, Restored, Role, TermRuns, TimerKind, TimerRequest,
};

fn vote(term: u64, last: EntryId) -> Message {
    Message::Vote { term: t(term), last }
}

fn pre_vote(term: u64, last: EntryId) -> Message {
    Message::PreVote { term: t(term), last }
}

fn vote_reply(term: u64) -> Message {
    Message::VoteReply { term: t(term), granted: true, last: EntryId::ZERO }
}

fn pre_vote_reply(term: u64) -> Message {
    Message::PreVoteReply { term: t(term), granted: true, last: EntryId::ZERO }
}

fn heartbeat(term: u64, commit: u64, round: u64) -> Message {
    Message::Heartbeat { term: t(term), commit: i(commit), round }
}

fn grants(raft: &mut Raft, from: NodeId, message: Message) -> bool {
    raft.step(from, message);
    drain(raft).messages.iter().any(|(_, m)| {
        matches!(m, Message::VoteReply { granted: true, .. } | Message::PreVoteReply { granted: true, .. })
    })
}

/// Raft paper 5.2; figure 2, persistent state: a node that steps down keeps its vote in that term.
#[test]
fn pitfall_1_step_down_keeps_the_vote() {
    let mut raft = node(1, members(3, &[]), &[]);
    elect(&mut raft);
    (0..TimerKind::CHECKS_PER_TIMEOUT).for_each(|_| raft.timer_fired(TimerKind::CheckQuorum));
    let ready = drain(&mut raft);
    assert_eq!((raft.role(), raft.term()), (Role::Follower, t(1)));
    assert!(ready.hard_state.is_none());
    assert!(!grants(&mut raft, n(2), vote(1, id(1, 9))), "it voted for itself in term 1");
    assert_eq!(raft.hard_state().voted_for, Some(n(1)));
    // A follower that votes for one node and then hears from the leader also keeps its vote.
    let mut raft = node(2, members(3, &[]), &[]);
    assert!(grants(&mut raft, n(1), vote(3, id(0, 0))));
    raft.step(n(3), heartbeat(3, 0, 1));
    assert!(!grants(&mut raft, n(3), vote(3, id(2, 9))));
    assert!(grants(&mut raft, n(1), vote(3, id(0, 0))), "the same candidate may ask again");
}

/// Raft paper 5.1; figure 2, persistent state: term and vote are durable before the reply is sent.
#[test]
fn pitfall_2_vote_reply_waits_for_disk() {
    let mut raft = node(1, members(3, &[]), &[]);
    raft.step(n(2), vote(5, EntryId::ZERO));
    let ready = raft.ready();
    let HardStateWrite { version, state: hard } = ready.hard_state.unwrap();
    assert_eq!((hard.term, hard.voted_for), (t(5), Some(n(2))));
    assert_eq!(ready.messages, []);
    assert_eq!(raft.held_count(), 1);
    raft.hard_state_flushed(version - 1);
    raft.hard_state_flushed(version + 7);
    assert_eq!(raft.ready().messages, [], "an older version or an unknown one releases nothing");
    raft.hard_state_flushed(version);
    let reply = Message::VoteReply { term: t(5), granted: true, last: EntryId::ZERO };
    assert_eq!(raft.ready().messages, [(n(2), reply)]);
}

#[test]
fn pitfall_2_new_term_is_durable_before_replies() {
    let mut raft = node(1, members(3, &[]), &[]);
    raft.step(n(2), append(4, EntryId::ZERO, &[4], 0));
    raft.step(n(2), heartbeat(4, 0, 1));
    let ready = raft.ready();
    assert_eq!(ready.messages, []);
    raft.hard_state_flushed(ready.hard_state.unwrap().version);
    assert_eq!(raft.ready().messages.len(), 2);

    let mut raft = node(1, members(3, &[]), &[]);
    elect(&mut raft);
    let reply = Message::HeartbeatReply { term: t(9), round: 0, matched: i(0), stable: i(0) };
    raft.step(n(2), reply);
    assert_eq!((raft.role(), raft.term()), (Role::Follower, t(9)));
    assert_eq!(raft.ready().hard_state.unwrap().state.term, t(9));
}

#[test]
fn new_term_drops_held_messages() {
    let mut raft = node(1, members(5, &[]), &[]);
    raft.step(n(2), vote(5, EntryId::ZERO));
    raft.step(n(3), vote(6, EntryId::ZERO));
    let HardStateWrite { version, state: hard } = raft.ready().hard_state.unwrap();
    assert_eq!((hard.term, hard.voted_for), (t(6), Some(n(3))));
    raft.hard_state_flushed(version);
    let to: Vec<_> = raft.ready().messages.into_iter().map(|(to, m)| (to, m.term())).collect();
    assert_eq!(to, [(n(3), t(6))]);
}

#[test]
fn pitfall_3_stale_votes_do_not_count() {
    let mut raft = node(1, members(3, &[4]), &[]);
    raft.timer_fired(TimerKind::Election);
    raft.step(n(2), pre_vote_reply(1));
    drain(&mut raft);
    raft.timer_fired(TimerKind::Election);
    raft.step(n(3), pre_vote_reply(2));
    drain(&mut raft);
    assert_eq!((raft.role(), raft.term()), (Role::Candidate, t(2)));
    raft.step(n(2), vote_reply(1));
    raft.step(n(3), Message::VoteReply { term: t(2), granted: false, last: EntryId::ZERO });
    raft.step(n(4), vote_reply(2));
    assert_eq!(raft.role(), Role::Candidate, "an old vote, a refusal and a learner's vote do not count");
    raft.step(n(2), vote_reply(2));
    assert_eq!(raft.role(), Role::Leader);
}

#[test]
fn pitfall_4_own_vote_is_durable_first() {
    let mut raft = node(1, members(3, &[]), &[]);
    raft.timer_fired(TimerKind::Election);
    drain(&mut raft);
    raft.step(n(2), pre_vote_reply(1));
    let ready = raft.ready();
    let HardStateWrite { version, state: hard } = ready.hard_state.unwrap();
    assert_eq!(hard.voted_for, Some(n(1)));
    assert_eq!(ready.messages, [], "no request before its own vote is durable");
    raft.step(n(2), vote_reply(1));
    raft.step(n(3), vote_reply(1));
    assert_eq!(raft.role(), Role::Candidate);
    raft.hard_state_flushed(version);
    assert_eq!(raft.role(), Role::Leader);
}

#[test]
fn pitfall_5_term_never_falls() {
    // Truncation: the last term of the log falls from 3 to 2, but the node's term stays.
    let mut raft = node(2, members(3, &[]), &[1, 3, 3]);
    raft.step(n(1), append(4, id(1, 1), &[2], 0));
    assert_eq!(log_of(&raft), [1, 2]);
    assert_eq!(raft.term(), t(4));
    // Restart: entries of term 3 reached the disk before the term did.
    let old = HardState { term: t(2), voted_for: Some(n(3)), unconfirmed_tail: None };
    let raft = restored(2, members(3, &[]), &[1, 3, 3], old);
    assert_eq!(*raft.hard_state(), HardState { term: t(3), voted_for: None, unconfirmed_tail: None });
}

/// Raft paper 5.4.1; figure 2, RequestVote 2: logs are compared by their last term, then by length.
#[test]
fn pitfall_6_last_term_is_compared_before_index() {
    for (last, granted) in
        [(id(3, 1), true), (id(2, 3), true), (id(2, 4), true), (id(2, 2), false), (id(1, 99), false)]
    {
        let mut raft = node(1, members(3, &[]), &[1, 2, 2]);
        raft.timer_fired(TimerKind::LeaderQuiet);
        assert_eq!(grants(&mut raft, n(2), pre_vote(9, last)), granted, "pre-vote {last:?}");
        assert_eq!(grants(&mut raft, n(2), vote(9, last)), granted, "vote {last:?}");
    }
}

/// Raft paper 5.2; figure 2, followers 2: only the current leader and a granted vote reset the timer.
#[test]
fn pitfall_7_stale_messages_keep_the_election_timer() {
    let mut raft = node(1, members(3, &[]), &[1, 2]);
    let mut resets = |message: Message| {
        raft.step(n(2), message);
        sets_election(&drain(&mut raft))
    };
    assert!(!resets(vote(5, id(1, 9))), "a refused vote, though its term is newer");
    assert!(!resets(heartbeat(4, 0, 1)), "a leader of an older term");
    assert!(!resets(append(4, id(2, 2), &[], 0)), "an Append of an older term");
    assert!(!resets(pre_vote(6, id(2, 2))), "a refused pre-vote");
    assert!(!resets(vote_reply(5)) && !resets(pre_vote_reply(6)));
    assert!(resets(vote(6, id(2, 2))), "a granted vote");
    assert!(resets(heartbeat(6, 0, 1)), "the leader");
    assert!(resets(append(6, id(2, 2), &[6], 0)), "the leader's entries");
}

/// Raft thesis 9.6 and 4.2.3: a node that hears from a leader refuses pre-votes, and so does the leader.
#[test]
fn pitfall_8_pre_vote_refused_while_leader_alive() {
    let mut raft = node(1, members(3, &[]), &[1]);
    assert!(
        !grants(&mut raft, n(3), pre_vote(2, id(1, 1))),
        "the node has just started, and there may be a leader"
    );
    raft.timer_fired(TimerKind::LeaderQuiet);
    assert!(grants(&mut raft, n(3), pre_vote(2, id(1, 1))));
    raft.step(n(2), heartbeat(1, 0, 1));
    assert!(!grants(&mut raft, n(3), pre_vote(2, id(1, 1))));
    assert_eq!(raft.term(), t(1));
    raft.timer_fired(TimerKind::LeaderQuiet);
    assert!(grants(&mut raft, n(3), pre_vote(2, id(1, 1))));
    let mut leader = node(1, members(3, &[]), &[]);
    elect(&mut leader);
    assert!(!grants(&mut leader, n(3), pre_vote(7, id(6, 9))));
    assert_eq!((leader.role(), leader.term()), (Role::Leader, t(1)));
}

#[test]
fn pitfall_9_node_with_lower_term_can_win() {
    let mut low = node(1, members(2, &[]), &[1, 1, 1]);
    let high_hard = HardState { term: t(7), ..HardState::default() };
    let mut high = restored(2, members(2, &[]), &[1, 1], high_hard);
    high.timer_fired(TimerKind::LeaderQuiet);
    for _ in 0..2 {
        low.timer_fired(TimerKind::Election);
        loop {
            let from_low = drain(&mut low).messages;
            let from_high = drain(&mut high).messages;
            if from_low.is_empty() && from_high.is_empty() {
                break;
            }
            from_low.into_iter().for_each(|(_, message)| high.step(n(1), message));
            from_high.into_iter().for_each(|(_, message)| low.step(n(2), message));
        }
    }
    assert_eq!((low.role(), low.term()), (Role::Leader, t(8)));
    assert_eq!(high.leader(), Some(n(1)));
}

#[test]
fn pitfall_10c_granted_pre_vote_defers_own_campaign() {
    let mut raft = node(1, members(3, &[]), &[1]);
    raft.timer_fired(TimerKind::LeaderQuiet);
    raft.step(n(2), pre_vote(2, id(1, 1)));
    assert!(sets_election(&drain(&mut raft)));
}

#[test]
fn pitfall_11_and_25_failed_log_halts_the_node() {
    let mut raft = node(1, members(3, &[]), &[]);
    elect(&mut raft);
    let proposed = raft.propose().unwrap();
    raft.read_index(4);
    raft.log_failed();
    assert_eq!(raft.role(), Role::Follower);
    assert!(raft.propose().is_err(), "{proposed:?} must not be assigned again in this term");
    assert!(raft.next_send(n(2)).is_none());
    let ready = drain(&mut raft);
    assert!(ready.messages.is_empty() && ready.reads.len() == 1);
    raft.timer_fired(TimerKind::LeaderQuiet);
    raft.timer_fired(TimerKind::Election);
    raft.step(n(2), pre_vote(9, id(8, 99)));
    raft.step(n(2), vote(9, id(8, 99)));
    raft.step(n(2), heartbeat(9, 0, 1));
    raft.log_stable(0, i(2));
    let ready = drain(&mut raft);
    assert!(ready.messages.is_empty() && ready.hard_state.is_none());
    assert_eq!((raft.term(), raft.stable_index()), (t(1), i(0)));
}

#[test]
fn pitfall_12_step_down_keeps_term_and_vote() {
    let mut raft = node(1, members(3, &[]), &[]);
    elect(&mut raft);
    raft.step_down();
    let ready = drain(&mut raft);
    assert!(sets_election(&ready));
    assert!(ready.timers.contains(&TimerRequest::Cancel(TimerKind::Heartbeat)));
    assert_eq!((raft.role(), raft.term(), raft.leader()), (Role::Follower, t(1), None));
    assert_eq!(raft.hard_state().voted_for, Some(n(1)));
    assert!(grants(&mut raft, n(2), pre_vote(2, id(1, 1))), "it supports another candidate at once");
}

/// Raft thesis 6.2: a leader that has not heard from a majority for an election timeout steps down.
#[test]
fn thesis_6_2_check_quorum_covers_one_timeout() {
    let mut raft = node(1, members(5, &[6]), &[]);
    elect(&mut raft);
    let answer = |round| Message::HeartbeatReply { term: t(1), round, matched: i(0), stable: i(0) };
    // Two peers answer in different checks, but within one timeout.
    raft.step(n(2), answer(1));
    raft.timer_fired(TimerKind::CheckQuorum);
    raft.step(n(3), answer(1));
    // Node 2 answered just before the first check, node 3 just before the second.
    for step in 2..TimerKind::CHECKS_PER_TIMEOUT {
        raft.timer_fired(TimerKind::CheckQuorum);
        assert_eq!(raft.role(), Role::Leader, "step {step}");
        // Duplicates, a learner's reply and a reply to an unknown round do not count.
        for from in [2, 3, 6] {
            raft.step(n(from), answer(1));
        }
        raft.step(n(4), answer(2));
    }
    raft.timer_fired(TimerKind::CheckQuorum);
    assert_eq!(raft.role(), Role::Follower, "a timeout after node 2 answered, there is no quorum");
}

/// Raft thesis 4.2.1: a learner receives entries, but it neither votes nor campaigns, and it is never counted.
#[test]
fn pitfall_34_learners_never_campaign() {
    let mut raft = node(4, members(3, &[4]), &[1]);
    assert_eq!(raft.role(), Role::Learner);
    raft.timer_fired(TimerKind::LeaderQuiet);
    raft.timer_fired(TimerKind::Election);
    raft.suspect_leader(n(1));
    raft.timer_fired(TimerKind::PreVoteRetry);
    raft.step(n(1), Message::TimeoutNow { term: t(1) });
    let ready = drain(&mut raft);
    assert!(ready.messages.is_empty() && ready.hard_state.is_none() && ready.timers.is_empty());
    assert_eq!((raft.role(), raft.term()), (Role::Learner, t(1)));
    raft.step(n(1), append(2, id(1, 1), &[2], 1));
    assert_eq!((raft.role(), raft.last_id()), (Role::Learner, id(2, 2)));
    let mut voter = node(1, members(3, &[4]), &[1]);
    voter.timer_fired(TimerKind::Election);
    let asked: Vec<_> = drain(&mut voter).messages.into_iter().map(|(to, _)| to).collect();
    assert_eq!(asked, [n(2), n(3)]);
    voter.step(n(4), Message::PreVoteReply { term: t(2), granted: true, last: id(1, 1) });
    assert_eq!(voter.role(), Role::PreCandidate, "a learner's pre-vote does not count");
}

/// Raft thesis 3.10: only the leader of the current term can ask a node to campaign.
#[test]
fn pitfall_35_stale_timeout_now_is_ignored() {
    let mut raft = node(1, members(3, &[]), &[1]);
    raft.step(n(2), Message::TimeoutNow { term: t(1) });
    raft.step(n(2), heartbeat(1, 0, 1));
    raft.step(n(3), Message::TimeoutNow { term: t(1) });
    raft.step(n(2), Message::TimeoutNow { term: t(2) });
    assert_eq!((raft.role(), raft.term()), (Role::Follower, t(1)), "not from the leader of this term");
    raft.step(n(2), Message::TimeoutNow { term: t(1) });
    assert_eq!((raft.role(), raft.term()), (Role::Candidate, t(2)));
    drain(&mut raft);
    raft.step(n(2), Message::TimeoutNow { term: t(1) });
    assert_eq!(raft.term(), t(2));
}

#[test]
fn invalid_messages_are_ignored() {
    let mut raft = node(1, members(3, &[]), &[1, 1]);
    let before = raft.clone();
    let huge = Term(u64::MAX);
    let far = LogIndex(u64::MAX);
    let broken = [
        Message::Vote { term: huge, last: id(1, 9) },
        Message::Vote { term: Term::ZERO, last: id(1, 9) },
        Message::Vote { term: t(2), last: EntryId::new(t(1), far) },
        Message::Vote { term: t(2), last: EntryId::new(t(1), i(0)) },
        Message::PreVote { term: Term(COUNTER_MAX + 1), last: id(1, 9) },
        Message::Append {
            term: t(2),
            prev: EntryId::new(t(1), far),
            entries: terms(&[2]),
            commit: i(0),
            wants_reply: true,
        },
        Message::Append {
            term: t(2),
            prev: id(1, 2),
            entries: terms(&[2, 1]),
            commit: i(0),
            wants_reply: true,
        },
        Message::Append { term: t(2), prev: id(1, 2), entries: terms(&[3]), commit: i(0), wants_reply: true },
        Message::Append { term: t(2), prev: id(2, 2), entries: terms(&[1]), commit: i(0), wants_reply: true },
        Message::Append { term: t(2), prev: id(1, 2), entries: terms(&[]), commit: far, wants_reply: true },
        Message::Heartbeat { term: t(2), commit: far, round: 1 },
        Message::Heartbeat { term: t(2), commit: i(0), round: 0 },
        Message::TailQuery { term: t(2), tail: id(2, 9) },
    ];
    for message in broken {
        raft.step(n(2), message);
    }
    raft.step(n(1), vote(9, id(8, 9)));
    // Not a member.
    raft.step(n(7), Message::TimeoutNow { term: t(1) });
    assert!(raft == before);
}

#[test]
fn pitfall_52_largest_counters_do_not_overflow() {
    let mut log = TermRuns::after(EntryId::new(Term(COUNTER_MAX - 9), LogIndex(COUNTER_MAX - 9)));
    log.push(Term(COUNTER_MAX - 9));
    let hard_state = HardState { term: Term(COUNTER_MAX - 9), ..HardState::default() };
    let config = RaftConfig { id: n(1), inflight_entries_limit: u32::MAX, inflight_bytes_limit: u64::MAX };
    let restored =
        Restored { hard_state, memberships: members(3, &[]).into(), log, commit_hint: LogIndex(u64::MAX) };
    let mut raft = Raft::new(config, restored);
    raft.start();
    elect(&mut raft);
    raft.propose().unwrap();
    raft.step(
        n(2),
        Message::AppendReply {
            term: raft.term(),
            outcome: crate::raft::AppendOutcome::Accepted {
                matched: LogIndex(COUNTER_MAX),
                stable: LogIndex(COUNTER_MAX),
            },
        },
    );
    assert_eq!(
        raft.commit_index(),
        LogIndex(COUNTER_MAX - 8),
        "an acknowledgement beyond the log is ignored"
    );
    assert!(raft.next_send(n(2)).is_some());
    raft.log_stable(0, LogIndex(u64::MAX));
    assert_eq!(raft.stable_index(), LogIndex(COUNTER_MAX - 6));
    assert_eq!(truncations(&drain(&mut raft)), 0);
}

#[test]
fn state_is_comparable_and_bounded() {
    use std::hash::{DefaultHasher, Hash, Hasher};
    fn hash(raft: &Raft) -> u64 {
        let mut hasher = DefaultHasher::new();
        raft.hash(&mut hasher);
        hasher.finish()
    }
    let mut raft = node(1, members(7, &[]), &[1, 1]);
    let twin = raft.clone();
    assert!(raft == twin && hash(&raft) == hash(&twin));
    raft.timer_fired(TimerKind::LeaderQuiet);
    assert!(raft != twin);
    // The disk never responds. The held messages are still limited to one for each peer and slot.
    for round in 1..2_000u64 {
        let from = n(2 + (round % 6) as u16);
        raft.step(from, vote(5, id(4, 1 + round)));
        raft.step(from, pre_vote(900, id(4, round + 3)));
        raft.step(from, heartbeat(2, 0, round));
        raft.step(from, append(4, id(4, 1 + round), &[4], 0));
        raft.ready();
    }
    assert!(raft.held_count() <= 6 * 5, "{}", raft.held_count());
}
