//! Read barriers (Raft thesis, section 6.4).

use std::assert_matches;

use super::{accepted, drain, elect, i, id, members, n, node, t};
use crate::raft::{FinishedRead, Message, READS_PENDING_MAX, Raft, ReadAborted, Role, TimerKind};

fn answer(round: u64) -> Message {
    Message::HeartbeatReply { term: t(1), round, matched: i(0), stable: i(0) }
}

/// A leader of three nodes in term 1. Its no-op is committed; round 1 is not answered yet.
fn leader() -> Raft {
    let mut raft = node(1, members(3, &[]), &[]);
    elect(&mut raft);
    raft.log_stable(0, i(1));
    raft.step(n(2), accepted(1, 1, 1));
    drain(&mut raft);
    assert_eq!(raft.commit_index(), i(1));
    raft
}

/// Raft paper 8; Raft thesis 6.4: a leader answers reads only after it has committed an entry of its term.
#[test]
fn pitfall_44_reads_wait_for_the_first_commit() {
    let mut raft = node(1, members(3, &[]), &[]);
    elect(&mut raft);
    raft.read_index(7);
    for round in 1..=3 {
        raft.step(n(2), answer(round));
        raft.step(n(3), answer(round));
        raft.timer_fired(TimerKind::Heartbeat);
        assert!(drain(&mut raft).reads.is_empty(), "the leader does not know yet what is committed");
    }
    raft.log_stable(0, i(1));
    raft.step(n(2), accepted(1, 1, 1));
    raft.step(n(2), answer(4));
    assert_eq!(drain(&mut raft).reads, [FinishedRead { token: 7, outcome: Ok(i(1)) }]);
}

/// Raft paper 8; Raft thesis 6.4: only a heartbeat that was sent after the read arrived confirms it.
#[test]
fn pitfall_45_earlier_round_confirms_no_read() {
    let mut raft = leader();
    raft.read_index(7);
    let started = drain(&mut raft).messages;
    assert_matches!(started[0].1, Message::Heartbeat { round: 2, .. }, "{started:?}");
    raft.step(n(2), answer(1));
    raft.step(n(3), answer(1));
    assert!(drain(&mut raft).reads.is_empty());
    raft.step(n(3), answer(2));
    assert_eq!(drain(&mut raft).reads, [FinishedRead { token: 7, outcome: Ok(i(1)) }]);
}

/// Raft thesis 6.4: one round of heartbeats serves all reads that are pending.
#[test]
fn thesis_6_4_reads_share_rounds() {
    let mut raft = leader();
    (0..100).for_each(|token| raft.read_index(token));
    let beats = drain(&mut raft).messages.len();
    assert_eq!(beats, 2, "one round for the first read; the others wait for the next");
    raft.step(n(2), answer(2));
    let ready = drain(&mut raft);
    assert_eq!((ready.reads.len(), ready.messages.len()), (1, 2));
    raft.step(n(3), answer(3));
    assert_eq!(drain(&mut raft).reads.len(), 99);
}

/// Raft thesis 6.4: only a leader answers reads; pending ones fail when it steps down.
#[test]
fn thesis_6_4_only_leaders_answer_reads() {
    let mut raft = node(2, members(3, &[]), &[]);
    raft.step(n(1), Message::Heartbeat { term: t(1), commit: i(0), round: 1 });
    raft.read_index(1);
    assert_eq!(
        drain(&mut raft).reads,
        [FinishedRead { token: 1, outcome: Err(ReadAborted::NotLeader { leader: Some(n(1)) }) }]
    );
    let mut raft = leader();
    (0..READS_PENDING_MAX as u64 + 2).for_each(|token| raft.read_index(token));
    let refused = drain(&mut raft).reads;
    assert_eq!(refused.len(), 2);
    assert!(refused.iter().all(|read| read.outcome == Err(ReadAborted::TooMany)));
    (0..TimerKind::CHECKS_PER_TIMEOUT).for_each(|_| raft.timer_fired(TimerKind::CheckQuorum));
    assert_eq!(raft.role(), Role::Follower);
    assert_eq!(drain(&mut raft).reads.len(), READS_PENDING_MAX);
}

/// Raft thesis 6.4: a single voter is its own majority and needs no heartbeat round.
#[test]
fn thesis_6_4_single_voter_answers_at_once() {
    let mut raft = node(1, members(1, &[]), &[]);
    drain(&mut raft);
    raft.read_index(1);
    assert!(drain(&mut raft).reads.is_empty());
    raft.log_stable(0, i(1));
    raft.read_index(2);
    assert_eq!(raft.last_id(), id(1, 1));
    assert_eq!(
        drain(&mut raft).reads,
        [FinishedRead { token: 1, outcome: Ok(i(1)) }, FinishedRead { token: 2, outcome: Ok(i(1)) }]
    );
}
