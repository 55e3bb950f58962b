//! Checkpoints, for followers that need deleted entries (Raft paper, section 7).

use tercet_core::base::ids::EntryId;

use super::{accepted, append, drain, elect, i, id, members, n, node, rejected, t};
use crate::raft::{AppendOutcome, LogOp, Message, ProgressState, Raft, Ready, Role};

fn answers(ready: &Ready) -> Vec<(u64, u64)> {
    let of = |message: &Message| match message {
        Message::AppendReply { outcome: AppendOutcome::Accepted { matched, stable }, .. } => {
            Some((matched.get(), stable.get()))
        }
        _ => None,
    };
    ready.messages.iter().filter_map(|(_, message)| of(message)).collect()
}

fn receive(raft: &mut Raft, term: u64, at: EntryId) -> Ready {
    raft.checkpoint_received(n(1), t(term), at, members(3, &[]).into());
    drain(raft)
}

/// Raft paper 7, figure 13 (7 and 8): a checkpoint beyond the end of the log replaces it, and new entries follow it.
#[test]
fn paper_7_checkpoint_replaces_a_short_log() {
    let mut raft = node(2, members(3, &[]), &[1, 1]);
    let ready = receive(&mut raft, 4, id(3, 90));
    assert_eq!(ready.log_ops, [LogOp::Install { id: id(3, 90), generation: 1 }]);
    assert_eq!(ready.commit_index, Some(i(90)));
    assert_eq!(answers(&ready), [(90, 0)], "nothing is stable yet");
    assert_eq!((raft.last_id(), raft.term(), raft.leader()), (id(3, 90), t(4), Some(n(1))));
    // Late reports about the old log are ignored (PITFALLS 28).
    raft.log_stable(0, i(2));
    assert_eq!(answers(&drain(&mut raft)), []);
    raft.log_stable(1, i(90));
    assert_eq!(answers(&drain(&mut raft)), [(90, 90)]);
    raft.step(n(1), append(4, id(3, 90), &[4, 4], 91));
    let ready = drain(&mut raft);
    assert_eq!(ready.log_ops, [LogOp::AppendReceived { first: i(91), last: i(92), skip: 0 }]);
    assert_eq!(ready.commit_index, Some(i(91)));
}

/// Raft paper 7, figure 13 (6): if the log has the checkpoint's last entry, all later entries stay.
#[test]
fn pitfall_36_older_checkpoint_keeps_later_entries() {
    // The log is committed beyond the checkpoint, so nothing changes.
    let mut raft = node(2, members(3, &[]), &[1, 1, 1, 1]);
    raft.step(n(1), append(1, id(1, 4), &[1], 4));
    drain(&mut raft);
    let ready = receive(&mut raft, 1, id(1, 3));
    assert_eq!(ready.log_ops, []);
    assert_eq!(raft.last_id(), id(1, 5));
    // The log has the entry, so the later entries stay, and the entry is committed.
    let mut raft = node(2, members(3, &[]), &[1, 1, 1, 1]);
    let ready = receive(&mut raft, 1, id(1, 3));
    assert_eq!((ready.log_ops.len(), ready.commit_index), (0, Some(i(3))));
    assert_eq!(raft.last_id(), id(1, 4));
    // The log has another entry at that index, so the whole log is replaced.
    let mut raft = node(2, members(3, &[]), &[1, 1, 1, 1]);
    let ready = receive(&mut raft, 2, id(2, 3));
    assert_eq!(ready.log_ops, [LogOp::Install { id: id(2, 3), generation: 1 }]);
    assert_eq!((raft.last_id(), raft.commit_index()), (id(2, 3), i(3)));
}

/// Raft paper 7, figure 13 (1): a checkpoint of an older term changes nothing.
#[test]
fn paper_7_stale_checkpoint_is_ignored() {
    let mut raft = node(2, members(3, &[]), &[3, 3]);
    raft.checkpoint_received(n(1), t(2), id(2, 90), members(3, &[]).into());
    let ready = drain(&mut raft);
    assert_eq!((ready.log_ops.len(), answers(&ready).len(), ready.commit_index), (0, 0, None));
    // A checkpoint cannot contain an entry of a later term than its leader's.
    raft.checkpoint_received(n(1), t(3), id(4, 90), members(3, &[]).into());
    assert_eq!((raft.last_id(), raft.commit_index()), (id(3, 2), i(0)));
}

/// A leader of three nodes whose log starts after index 6.
fn trimmed_leader() -> Raft {
    let mut raft = node(1, members(3, &[]), &[1, 1, 1, 1, 1, 1, 1, 1]);
    elect(&mut raft);
    raft.log_stable(0, i(9));
    drain(&mut raft);
    for peer in [2, 3] {
        let plan = raft.next_send(n(peer)).unwrap();
        raft.sent(n(peer), plan.last, 0);
    }
    raft.step(n(2), accepted(2, 9, 9));
    drain(&mut raft);
    assert_eq!((raft.role(), raft.commit_index()), (Role::Leader, i(9)));
    raft.log_trimmed(i(6));
    raft
}

/// Raft paper 7: a leader sends a checkpoint if it has deleted the next entry that a follower needs.
#[test]
fn paper_7_leader_finds_who_needs_a_checkpoint() {
    let mut raft = trimmed_leader();
    assert!(!raft.needs_checkpoint(n(3)), "its log may just be shorter");
    raft.step(n(3), rejected(2, 8, id(1, 2)));
    let plan = raft.next_send(n(3)).unwrap();
    assert_eq!((plan.prev, plan.wants_reply), (id(1, 6), true), "the leader probes the start of its log");
    raft.sent(n(3), plan.last, 0);
    raft.step(n(3), rejected(2, 6, id(1, 2)));
    assert!(raft.needs_checkpoint(n(3)));
    assert_eq!(raft.next_send(n(3)), None);
    raft.checkpoint_sent(n(3), i(9));
    assert!(!raft.needs_checkpoint(n(3)));
    assert_eq!(raft.next_send(n(3)), None, "the leader waits for the reply");
    raft.step(n(3), accepted(2, 9, 0));
    assert_eq!(raft.progress(n(3)).unwrap().state(), ProgressState::Replicate);
    assert_eq!(raft.propose().unwrap(), id(2, 10));
    assert_eq!(raft.next_send(n(3)).map(|plan| (plan.prev, plan.last)), Some((id(2, 9), i(10))));
}

#[test]
fn lost_checkpoint_is_sent_again() {
    let mut raft = trimmed_leader();
    raft.step(n(3), rejected(2, 8, id(1, 2)));
    let plan = raft.next_send(n(3)).unwrap();
    raft.sent(n(3), plan.last, 0);
    raft.step(n(3), rejected(2, 6, id(1, 2)));
    raft.checkpoint_sent(n(3), i(9));
    raft.connection_changed(n(3));
    assert!(!raft.needs_checkpoint(n(3)));
    for _ in 0..4 {
        let Some(plan) = raft.next_send(n(3)) else { break };
        raft.sent(n(3), plan.last, 0);
        raft.step(n(3), rejected(2, plan.prev.index.get(), id(1, 2)));
    }
    assert!(raft.needs_checkpoint(n(3)));
    assert_eq!(raft.log().first_index(), i(7));
}
