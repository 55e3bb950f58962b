//! Raft thesis, section 10.2.1: the leader's disk. More tests are in `../replication.rs`.

use super::super::{accepted, elect, i, id, members, n, node};
use super::{grants, leader};

/// Raft thesis 10.2.1: a leader sends entries to its followers before they are stable on its own disk.
#[test]
fn thesis_10_2_1_entries_are_sent_before_the_flush() {
    let mut raft = node(1, members(3, &[]), &[1]);
    elect(&mut raft);
    let plan = raft.next_send(n(2)).unwrap();
    raft.sent(n(2), plan.last, 0);
    raft.step(n(2), accepted(2, 1, 1));
    raft.propose().unwrap();
    let plan = raft.next_send(n(2)).unwrap();
    assert_eq!((plan.first, plan.last, raft.stable_index()), (i(2), i(3), i(1)));
}

/// Raft thesis 10.2.1: a leader may commit an entry that is not on its own disk. If it then crashes, the majority
/// still has the entry, and refuses to elect the old leader without it.
#[test]
fn thesis_10_2_1_commit_survives_loss_on_leader() {
    let mut raft = leader(3, &[1]);
    raft.propose().unwrap();
    raft.step(n(2), accepted(2, 3, 3));
    assert_eq!(raft.commit_index(), i(2));
    raft.step(n(3), accepted(2, 3, 3));
    assert_eq!((raft.commit_index(), raft.stable_index()), (i(3), i(2)));
    for peer in [2, 3] {
        let mut voter = node(peer, members(3, &[]), &[1, 2, 2]);
        assert!(!grants(&mut voter, n(1), super::vote(3, id(2, 2))));
    }
}
