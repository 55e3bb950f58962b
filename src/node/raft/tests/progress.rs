//! Progress of a peer that restarts, is silent, or needs entries that retention has deleted.

use super::{accepted, drain, elect, i, id, members, n, node, rejected, t};
use crate::raft::{Message, ProgressState, Raft, TimerKind};

/// A leader of three nodes with five stable entries. Its peer 2 replicates and is stable up to `stable`.
fn streaming(stable: u64) -> Raft {
    let mut raft = node(1, members(3, &[]), &[1, 1, 1, 1]);
    elect(&mut raft);
    raft.log_stable(0, i(5));
    let probe = raft.next_send(n(2)).unwrap();
    raft.sent(n(2), probe.last, 0);
    raft.step(n(2), accepted(2, 4, stable.min(4)));
    let plan = raft.next_send(n(2)).unwrap();
    raft.sent(n(2), plan.last, 10);
    raft.step(n(2), accepted(2, 5, stable));
    drain(&mut raft);
    raft
}

fn answer_heartbeat(raft: &mut Raft, round: u64, matched: u64, stable: u64) {
    raft.timer_fired(TimerKind::Heartbeat);
    drain(raft);
    raft.step(n(2), Message::HeartbeatReply { term: t(2), round, matched: i(matched), stable: i(stable) });
}

#[test]
fn restarted_peer_is_probed_again() {
    let mut raft = streaming(5);
    answer_heartbeat(&mut raft, 2, 5, 5);
    assert_eq!(raft.progress(n(2)).unwrap().state(), ProgressState::Replicate);
    let commit = raft.commit_index();
    answer_heartbeat(&mut raft, 3, 0, 0);
    assert_eq!(raft.progress(n(2)).unwrap().state(), ProgressState::Probe);
    assert_eq!(raft.commit_index(), commit, "the commit index must not fall");
    // The peer lost a damaged tail, so the probe moves back below the index that was stable there.
    let probe = raft.next_send(n(2)).unwrap();
    assert_eq!(probe.prev, id(2, 5));
    raft.sent(n(2), probe.last, 0);
    raft.step(n(2), rejected(2, 5, id(1, 3)));
    assert_eq!(raft.next_send(n(2)).unwrap().prev, id(1, 3));
}

#[test]
fn slow_disk_causes_no_probe() {
    let mut raft = streaming(1);
    for round in 2..10 {
        answer_heartbeat(&mut raft, round, 5, 1);
        assert_eq!(raft.progress(n(2)).unwrap().state(), ProgressState::Replicate, "round {round}");
    }
}

#[test]
fn lost_probe_is_sent_again() {
    let mut raft = node(1, members(3, &[]), &[1]);
    elect(&mut raft);
    let probe = raft.next_send(n(2)).unwrap();
    raft.sent(n(2), probe.last, 0);
    assert!(raft.next_send(n(2)).is_none());
    raft.step(n(2), Message::HeartbeatReply { term: t(2), round: 1, matched: i(0), stable: i(0) });
    assert!(raft.next_send(n(2)).is_none(), "round 1 was sent before the probe");
    answer_heartbeat(&mut raft, 2, 0, 0);
    assert_eq!(raft.next_send(n(2)), Some(probe));
}

#[test]
fn deleted_entries_are_probed_once_a_round() {
    let mut raft = streaming(5);
    raft.log_trimmed(i(4));
    raft.connection_changed(n(2));
    let mut probes = 0;
    for round in 2..6 {
        while let Some(plan) = raft.next_send(n(2)) {
            probes += 1;
            raft.sent(n(2), plan.last, 0);
            raft.step(n(2), rejected(2, plan.prev.index.get(), id(1, 2)));
        }
        answer_heartbeat(&mut raft, round, 0, 0);
    }
    assert!(probes <= 5, "{probes}");
    assert!(raft.progress(n(2)).unwrap().next() > i(4));
}

#[test]
fn deposed_leader_sends_nothing() {
    let mut raft = streaming(5);
    raft.step_down();
    assert!(raft.next_send(n(2)).is_none());
    raft.sent(n(2), i(5), 10);
    raft.connection_changed(n(2));
    assert!(raft.progress(n(2)).is_none());
}
