//! Raft paper, sections 5.5 and 5.6: crashes and time.

use tercet_core::base::ids::EntryId;

use super::super::cluster::run_seed;
use super::super::harness::Faults;
use super::super::{append, config, drain, i, id, log_of, members, n, node, t, terms};
use super::{SmallCluster, grants, heartbeat, ok, outcomes, pre_vote, vote};
use crate::raft::{HardState, Message, Raft, Restored, Role, TermRuns, TimerKind};

/// The node after a restart. Its disk has everything that it had written.
fn restarted(raft: &Raft, commit_hint: u64) -> Raft {
    let restored = Restored {
        hard_state: *raft.hard_state(),
        memberships: raft.membership().clone().into(),
        log: raft.log().clone(),
        commit_hint: i(commit_hint),
    };
    let mut raft = Raft::new(config(raft.id().0), restored);
    raft.start();
    drain(&mut raft);
    raft
}

/// Raft paper 5.5: a duplicate request changes nothing and gets the same reply.
#[test]
fn paper_5_5_requests_are_idempotent() {
    let requests = [
        vote(5, id(1, 2)),
        heartbeat(5, 1, 3),
        append(5, id(1, 1), &[1, 5], 2),
        append(5, id(4, 9), &[5], 2),
        append(5, id(1, 2), &[], 2),
        Message::TailQuery { term: t(5), tail: id(1, 2) },
    ];
    for message in requests {
        let mut raft = node(2, members(3, &[]), &[1, 1]);
        raft.step(n(1), message.clone());
        let first = drain(&mut raft);
        let before = raft.clone();
        raft.step(n(1), message.clone());
        let second = drain(&mut raft);
        assert!(raft == before, "{message:?}");
        assert_eq!(second.messages, first.messages, "{message:?}");
        assert!(second.log_ops.is_empty() && second.hard_state.is_none(), "{message:?}");
    }
}

/// Raft paper 5.5: a follower that crashed after it had stored entries, but before it replied, acknowledges them when
/// they are sent again.
#[test]
fn paper_5_5_restarted_follower_acknowledges_again() {
    let mut raft = node(2, members(3, &[]), &[1]);
    raft.step(n(1), append(2, id(1, 1), &[2, 2], 0));
    drain(&mut raft);
    raft.log_stable(0, i(3));
    drain(&mut raft);
    let mut raft = restarted(&raft, 1);
    raft.step(n(1), append(2, id(1, 1), &[2, 2], 0));
    let ready = drain(&mut raft);
    assert!(ready.log_ops.is_empty());
    assert_eq!(outcomes(&ready), [ok(3, 3)]);
}

/// Raft paper 5.5; figure 2, persistent state: term, vote and log survive a restart.
#[test]
fn paper_5_5_restart_keeps_term_vote_log() {
    let mut raft = node(2, members(3, &[]), &[1]);
    raft.step(n(3), append(2, id(1, 1), &[2], 0));
    assert!(grants(&mut raft, n(1), vote(3, id(2, 2))));
    let mut raft = restarted(&raft, 0);
    assert_eq!((raft.term(), log_of(&raft)), (t(3), vec![1, 2]));
    assert!(!grants(&mut raft, n(3), vote(3, id(2, 9))), "it has already voted in this term");
    assert!(grants(&mut raft, n(1), vote(3, id(2, 2))));
}

/// Raft paper 5.5; figure 2, volatile state: a restart resets the leader and the commit index, which then only rises.
/// A hint on disk may raise its start, but never beyond the log.
#[test]
fn paper_5_5_restart_resets_volatile_state() {
    let mut raft = node(2, members(3, &[]), &[1, 1]);
    raft.step(n(1), append(1, id(1, 2), &[1], 3));
    drain(&mut raft);
    assert_eq!((raft.commit_index(), raft.leader()), (i(3), Some(n(1))));
    for (hint, start) in [(0, 0), (2, 2), (99, 3)] {
        let mut raft = restarted(&raft, hint);
        assert_eq!((raft.commit_index(), raft.leader(), raft.role()), (i(start), None, Role::Follower));
        raft.step(n(1), append(1, id(1, 1), &[1], 2));
        assert_eq!(raft.commit_index(), i(start.max(2)));
        raft.step(n(1), append(1, id(1, 3), &[], 3));
        assert_eq!(raft.commit_index(), i(3));
    }
}

/// Raft paper 5.5: candidates and leaders restart as followers that have voted for themselves.
#[test]
fn paper_5_5_nodes_restart_as_followers() {
    for mut raft in [super::candidate(3, &[1]), super::leader(3, &[1])] {
        let term = raft.term();
        raft = restarted(&raft, 0);
        assert_eq!((raft.role(), raft.term()), (Role::Follower, term));
        assert!(!grants(&mut raft, n(2), vote(term.get(), id(9, 9).min(id(1, 9)))));
    }
}

/// Raft paper 5.5: a follower that was down receives all missing entries when it returns, without an election.
#[test]
fn paper_5_5_restarted_follower_catches_up() {
    let mut cluster = SmallCluster::new((1..=3).map(|id| node(id, members(3, &[]), &[1])).collect());
    cluster.elect(1);
    let down = cluster.nodes.remove(&n(3)).unwrap();
    cluster.at(1).connection_changed(n(3));
    for _ in 0..20 {
        cluster.at(1).propose().unwrap();
        cluster.deliver_all();
    }
    cluster.nodes.insert(n(3), restarted(&down, 2));
    cluster.at(1).connection_changed(n(3));
    cluster.deliver_all();
    assert_eq!((cluster.at(3).last_id(), cluster.at(3).commit_index()), (id(2, 22), i(22)));
    assert_eq!((cluster.at(1).role(), cluster.at(1).term()), (Role::Leader, t(2)));
}

/// Raft paper 5.5; figure 2, persistent state: differs: entries may reach the disk before their term does, so a
/// restarted node adopts the term of its last entry. It has sent nothing in that term yet.
#[test]
fn differs_5_5_restart_adopts_the_last_entrys_term() {
    for (term, vote, want) in [(2, Some(n(3)), None), (3, Some(n(3)), Some(n(3)))] {
        let hard_state = HardState { term: t(term), voted_for: vote, unconfirmed_tail: None };
        let log = TermRuns::from_terms(&terms(&[1, 3]));
        let restored = Restored { hard_state, memberships: members(3, &[]).into(), log, commit_hint: i(0) };
        let raft = Raft::new(config(2), restored);
        assert_eq!((raft.term(), raft.hard_state().voted_for), (t(3), want));
    }
}

/// Raft paper 5.6: safety does not depend on timing: timers that expire at random cause elections, but no other harm.
#[test]
fn paper_5_6_safety_needs_no_timing() {
    let mut leaders = 0;
    let mut committed = 0;
    for seed in 3_000..3_040 {
        let faults = Faults { spurious_timer: 200_000, delay_max: 12, ..Faults::NONE };
        let cluster = run_seed(seed, 3, &[], faults);
        leaders += cluster.leaders.len();
        committed += cluster.committed.len();
    }
    assert!(leaders > 80 && committed > 400, "{leaders} leaders, {committed} entries");
}

/// Raft paper 5.6: a timer that was cancelled or expires twice neither changes a term nor deposes a leader.
#[test]
fn paper_5_6_stray_timer_changes_no_term() {
    let mut follower = node(2, members(3, &[]), &[1]);
    follower.step(n(1), heartbeat(1, 0, 1));
    for mut raft in [follower, super::candidate(3, &[1]), super::leader(3, &[1])] {
        drain(&mut raft);
        let term = raft.term();
        let role = raft.role();
        for kind in TimerKind::ALL {
            for _ in 0..3 {
                raft.timer_fired(kind);
                let asked = drain(&mut raft).messages;
                let votes = asked.iter().any(|(_, message)| matches!(message, Message::Vote { .. }));
                assert!(!votes && raft.term() == term, "{role:?} and {kind:?}");
            }
        }
    }
    let mut alone = node(2, members(3, &[]), &[1]);
    alone.timer_fired(TimerKind::Election);
    assert_eq!(drain(&mut alone).messages.len(), 2);
    assert!(
        !grants(&mut alone, n(3), pre_vote(1, EntryId::ZERO)),
        "a pre-vote for the current term is refused"
    );
}
