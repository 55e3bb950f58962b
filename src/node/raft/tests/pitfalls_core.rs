//! Tests of pitfalls that random runs may miss. Each one fails as soon as its rule is broken.

use std::assert_matches;

use tercet_core::base::ids::EntryId;

use super::{accepted, append, drain, elect, i, id, log_of, members, n, node, rejected, restored, t};
use crate::raft::{FinishedRead, HardState, Message, Raft, ReadAborted, Role, TimerKind};

/// Node 1 led term 2 with entries 2 to 4 in flight. A leader of term 3 replaced them. Now node 1 leads again, in term
/// 4. Its log is stable: entry 1 of term 1, 2 of term 3, 3 of term 4.
fn reelected_leader() -> Raft {
    let mut raft = node(1, members(3, &[]), &[1]);
    elect(&mut raft);
    for _ in 0..2 {
        raft.propose().unwrap();
    }
    raft.log_stable(0, i(4));
    raft.step(n(3), append(3, id(1, 1), &[3], 0));
    drain(&mut raft);
    elect(&mut raft);
    raft.log_stable(1, i(3));
    drain(&mut raft);
    assert_eq!((log_of(&raft), raft.term()), (vec![1, 3, 4], t(4)));
    assert_eq!((raft.stable_index(), raft.commit_index()), (i(3), i(0)));
    raft
}

#[test]
fn pitfall_16_reelected_leader_ignores_old_acknowledgements() {
    let mut raft = reelected_leader();
    raft.read_index(7);
    drain(&mut raft);
    let before = raft.clone();
    // Sent in term 2 for entries that were deleted, and in term 3. All indexes, rounds and hints fit the current log.
    for term in [2, 3] {
        for from in [2, 3] {
            raft.step(n(from), accepted(term, 3, 3));
            raft.step(n(from), rejected(term, 2, id(1, 1)));
            let round = 1;
            let matched = i(3);
            let stable = i(3);
            raft.step(n(from), Message::HeartbeatReply { term: t(term), round, matched, stable });
        }
    }
    assert!(raft == before, "old acknowledgements must not change any state");
    assert_eq!(raft.commit_index(), i(0));
    raft.step(n(2), accepted(4, 3, 3));
    assert_eq!(raft.commit_index(), i(3), "the same acknowledgement counts in this term");
}

#[test]
fn pitfall_16_new_leader_gets_only_verified_acknowledgements() {
    let mut raft = node(2, members(3, &[]), &[1]);
    raft.step(n(1), append(2, id(1, 1), &[2, 2, 2], 0));
    raft.log_stable(0, i(4));
    drain(&mut raft);
    let reply_to = |raft: &mut Raft, message| {
        raft.step(n(3), message);
        drain(raft).messages.pop().unwrap().1
    };
    // Four entries are stable and verified for term 2. The leader of term 3 may have other entries in their place.
    let reply = reply_to(&mut raft, Message::Heartbeat { term: t(3), commit: i(4), round: 1 });
    assert_eq!(reply, Message::HeartbeatReply { term: t(3), round: 1, matched: i(0), stable: i(0) });
    assert_eq!(reply_to(&mut raft, append(3, id(1, 1), &[], 4)), accepted(3, 1, 1));
    assert_eq!(raft.commit_index(), i(1));
    assert_eq!(reply_to(&mut raft, append(3, id(2, 2), &[], 4)), accepted(3, 2, 2));
}

#[test]
fn pitfall_28_flush_of_truncated_entries_is_ignored() {
    // Entries 2 and 3 of term 2 are being written when a leader of term 3 replaces them.
    let mut raft = node(2, members(3, &[]), &[1]);
    raft.step(n(1), append(2, id(1, 1), &[2, 2], 0));
    raft.step(n(3), append(3, id(1, 1), &[3, 3], 0));
    drain(&mut raft);
    assert_eq!((raft.log_generation(), raft.stable_index()), (1, i(1)));
    let before = raft.clone();
    for index in 1..=9 {
        raft.log_stable(0, i(index));
        raft.log_stable(2, i(index));
        assert!(raft == before, "a report of another generation, up to {index}, must be ignored");
    }
    assert!(drain(&mut raft).messages.is_empty(), "nothing may be acknowledged");
    raft.log_stable(1, i(3));
    assert_eq!(drain(&mut raft).messages, [(n(3), accepted(3, 3, 3))]);
}

#[test]
fn pitfall_28_late_flush_report_commits_nothing() {
    let mut raft = node(2, members(3, &[]), &[1]);
    raft.step(n(1), append(2, id(1, 1), &[2, 2], 0));
    raft.step(n(3), append(3, id(1, 1), &[3], 0));
    drain(&mut raft);
    elect(&mut raft);
    assert_eq!(log_of(&raft), [1, 3, 4]);
    raft.step(n(1), accepted(4, 3, 3));
    // The old entries 2 and 3 reached the disk. The new ones are stable on one other disk, but not on this one.
    raft.log_stable(0, i(3));
    assert_eq!((raft.stable_index(), raft.commit_index()), (i(1), i(0)));
    raft.log_stable(1, i(3));
    assert_eq!(raft.commit_index(), i(3));
}

#[test]
fn pitfall_60_unconfirmed_tail_restricts_votes() {
    // The log ends at entry 3 of term 1. The unconfirmed tail is entry 5 of term 2.
    let tail = id(2, 5);
    let asks: [fn(u64, EntryId) -> Message; 2] = [
        |term, last| Message::PreVote { term: t(term), last },
        |term, last| Message::Vote { term: t(term), last },
    ];
    for ask in asks {
        let hard = HardState { term: t(2), voted_for: None, unconfirmed_tail: Some(tail) };
        let mut raft = restored(1, members(3, &[]), &[1, 1, 1], hard);
        raft.timer_fired(TimerKind::LeaderQuiet);
        let cases = [
            (id(1, 3), false),
            (id(1, 99), false),
            (id(2, 4), false),
            (id(2, 5), true),
            (id(2, 6), true),
            (id(3, 4), true),
        ];
        for (step, (last, granted)) in (3u64..).zip(cases) {
            raft.step(n(2), ask(step, last));
            let said = drain(&mut raft).messages;
            let yes = said.iter().any(|(_, message)| {
                matches!(
                    message,
                    Message::VoteReply { granted: true, .. } | Message::PreVoteReply { granted: true, .. }
                )
            });
            assert_eq!((said.len(), yes), (1, granted), "{:?}", ask(step, last));
            assert_eq!(raft.unconfirmed_tail(), Some(tail), "a vote must not clear the tail");
        }
        // A leader's log that is stable here clears the tail. Only then is a shorter log enough again.
        let term = raft.term().get() + 10;
        raft.step(n(3), append(term, id(1, 3), &[term, term], 0));
        raft.log_stable(0, i(5));
        drain(&mut raft);
        assert_eq!(raft.unconfirmed_tail(), None);
        raft.timer_fired(TimerKind::LeaderQuiet);
        raft.step(n(2), ask(term + 1, id(term, 5)));
        let (_, reply) = drain(&mut raft).messages.pop().unwrap();
        assert_matches!(
            reply,
            Message::VoteReply { granted: true, .. } | Message::PreVoteReply { granted: true, .. }
        );
    }
}

#[test]
fn pitfall_60_node_with_unconfirmed_tail_never_campaigns() {
    let hard = HardState { term: t(2), voted_for: None, unconfirmed_tail: Some(id(2, 5)) };
    let mut raft = restored(1, members(3, &[]), &[1, 1, 1], hard);
    for _ in 0..3 {
        raft.timer_fired(TimerKind::LeaderQuiet);
        raft.timer_fired(TimerKind::Election);
        let said = drain(&mut raft).messages;
        assert!(said.iter().all(|(_, message)| matches!(message, Message::TailQuery { .. })), "{said:?}");
    }
    raft.step(n(2), Message::Heartbeat { term: t(2), commit: i(0), round: 1 });
    raft.step(n(2), Message::TimeoutNow { term: t(2) });
    drain(&mut raft);
    assert_eq!((raft.role(), raft.term()), (Role::Follower, t(2)));
}

#[test]
fn pitfall_45_paused_leader_confirms_no_reads() {
    let mut raft = node(1, members(3, &[]), &[]);
    elect(&mut raft);
    raft.log_stable(0, i(1));
    raft.step(n(2), accepted(1, 1, 1));
    drain(&mut raft);
    // Replies to the round before the pause are waiting in its sockets. The read is requested before it handles them.
    raft.propose().unwrap();
    raft.log_stable(0, i(2));
    raft.read_index(7);
    for from in [2, 3] {
        let round = 1;
        let matched = i(1);
        let stable = i(1);
        raft.step(n(from), Message::HeartbeatReply { term: t(1), round, matched, stable });
    }
    let woken = drain(&mut raft);
    assert!(woken.reads.is_empty() && woken.commit_index.is_none(), "the replies are older than the read");
    // The others are in term 2, and the first reply to a newer heartbeat says so.
    let round = 0;
    let matched = i(0);
    let stable = i(0);
    raft.step(n(2), Message::HeartbeatReply { term: t(2), round, matched, stable });
    raft.read_index(8);
    let ready = drain(&mut raft);
    let refused = Err(ReadAborted::NotLeader { leader: None });
    assert_eq!(
        ready.reads,
        [FinishedRead { token: 7, outcome: refused }, FinishedRead { token: 8, outcome: refused }]
    );
    assert_eq!((raft.role(), raft.commit_index()), (Role::Follower, i(1)));
    assert!(raft.propose().is_err());
}

#[test]
fn pitfall_21_heartbeat_commits_only_verified_entries() {
    let mut raft = node(2, members(3, &[]), &[1, 1]);
    // The log is not verified in this term, although the heartbeat carries a commit index.
    raft.step(n(1), Message::Heartbeat { term: t(4), commit: i(2), round: 3 });
    assert_eq!(raft.commit_index(), i(0));
    raft.step(n(1), append(4, id(1, 1), &[], 2));
    raft.step(n(1), Message::Heartbeat { term: t(4), commit: i(2), round: 4 });
    assert_eq!(raft.commit_index(), i(1), "the commit index must not exceed the verified index");
}
