//! Raft paper, section 7: log compaction. More tests are in `../checkpoints.rs`.

use super::super::{append, drain, i, id, members, n, node, rejected};
use super::{leader, ok, outcomes};
use crate::raft::{AppendOutcome, ProgressState};

/// Raft paper 7: a log keeps the index and term of the last deleted entry, for the consistency check of the next one.
#[test]
fn paper_7_last_deleted_entry_is_remembered() {
    let mut raft = node(2, members(3, &[]), &[1, 1, 2, 2]);
    raft.step(n(1), append(2, id(2, 4), &[], 4));
    drain(&mut raft);
    raft.log_trimmed(i(4));
    assert_eq!((raft.log().first_index(), raft.last_id()), (i(5), id(2, 4)));
    raft.step(n(1), append(2, id(2, 4), &[2], 4));
    assert_eq!(outcomes(&drain(&mut raft)), [ok(5, 4)]);
    raft.step(n(1), append(2, id(2, 6), &[2], 4));
    let hint = id(2, 5);
    assert_eq!(outcomes(&drain(&mut raft)), [AppendOutcome::Rejected { prev_index: i(6), hint }]);
}

/// Raft paper 7: each node compacts its own log independently, and deletes only committed entries.
#[test]
#[should_panic(expected = "retention invariant")]
fn paper_7_only_committed_entries_are_deleted() {
    let mut raft = node(2, members(3, &[]), &[1, 1]);
    raft.step(n(1), append(1, id(1, 2), &[1], 2));
    raft.log_trimmed(i(3));
}

/// Raft paper 7: a node compares a candidate's log with its own last entry, even if that is only in the checkpoint.
#[test]
fn paper_7_empty_log_votes_by_its_checkpoint() {
    let mut raft = node(2, members(3, &[]), &[1, 2, 2]);
    raft.step(n(1), append(2, id(2, 3), &[], 3));
    raft.log_trimmed(i(3));
    drain(&mut raft);
    assert!(!super::grants(&mut raft, n(3), super::vote(5, id(2, 2))));
    assert!(super::grants(&mut raft, n(3), super::vote(6, id(2, 3))));
}

/// Raft paper 7: differs: a leader sends a checkpoint only after it has searched for a common entry; a follower with
/// a conflicting tail does not need one.
#[test]
fn differs_7_checkpoint_is_the_last_resort() {
    let mut raft = leader(3, &[1, 1, 2, 2]);
    raft.step(n(2), super::super::accepted(3, 5, 5));
    raft.log_trimmed(i(2));
    let plan = raft.next_send(n(3)).unwrap();
    raft.sent(n(3), plan.last, 0);
    raft.step(n(3), rejected(3, plan.prev.index.get(), id(1, 3)));
    assert!(!raft.needs_checkpoint(n(3)));
    let plan = raft.next_send(n(3)).unwrap();
    assert_eq!(plan.prev, id(1, 2), "the last deleted entry can still be probed");
    raft.sent(n(3), plan.last, 0);
    raft.step(n(3), super::super::accepted(3, 2, 2));
    assert_eq!(raft.progress(n(3)).unwrap().state(), ProgressState::Replicate);
    assert!(!raft.needs_checkpoint(n(3)));
}
