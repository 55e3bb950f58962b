//! Replication and commit (Raft paper, sections 5.3 and 5.4.2).

use tercet_core::base::ids::{EntryId, LogIndex, NodeId};

use super::{
    accepted, append, drain, elect, i, id, log_of, members, n, node, rejected, restored, t, truncations,
};
use crate::raft::{AppendOutcome, HardState, LogOp, Message, ProgressState, Raft, Ready, Role, TimerKind};

fn outcome(raft: &mut Raft, message: Message) -> AppendOutcome {
    raft.step(n(1), message);
    let replies: Vec<AppendOutcome> = outcomes(&drain(raft));
    assert_eq!(replies.len(), 1, "{replies:?}");
    replies[0]
}

fn outcomes(ready: &Ready) -> Vec<AppendOutcome> {
    ready
        .messages
        .iter()
        .filter_map(|(_, m)| match m {
            Message::AppendReply { outcome, .. } => Some(*outcome),
            _ => None,
        })
        .collect()
}

fn ok(matched: u64, stable: u64) -> AppendOutcome {
    AppendOutcome::Accepted { matched: i(matched), stable: i(stable) }
}

/// Leader 1 of three voters, in the term after the last one of `log`. Its no-op is appended and stable.
fn leader(log: &[u64], learners: &[u16]) -> Raft {
    let mut raft = node(1, members(3, learners), log);
    elect(&mut raft);
    let last = raft.last_id().index;
    raft.log_stable(0, last);
    drain(&mut raft);
    raft
}

/// Answers the first probe like a follower that has the whole log except the no-op.
fn follow(raft: &mut Raft, peer: NodeId) {
    let plan = raft.next_send(peer).unwrap();
    assert!(plan.wants_reply && plan.last < plan.first);
    raft.sent(peer, plan.last, 0);
    let at = plan.prev.index.get();
    raft.step(peer, accepted(raft.term().get(), at, at));
}

fn propose(raft: &mut Raft, count: usize) {
    for _ in 0..count {
        raft.propose().unwrap();
    }
}

fn send_all(raft: &mut Raft, peer: NodeId, bytes: u64) -> Option<LogIndex> {
    let plan = raft.next_send(peer)?;
    raft.sent(peer, plan.last, bytes);
    Some(plan.last)
}

// ---------------------------------------------------------------------------------------------- the leader's side

/// Raft paper 5.3; figure 2, leaders 3 and 4: a leader sends entries from next_index on, and an acknowledgement
/// raises next_index and match_index. An entry on a majority is committed, and the followers learn it.
#[test]
fn paper_5_3_leader_replicates_and_commits() {
    let mut raft = leader(&[1], &[]);
    follow(&mut raft, n(2));
    assert_eq!(raft.progress(n(2)).unwrap().state(), ProgressState::Replicate);
    raft.propose().unwrap();
    let plan = raft.next_send(n(2)).unwrap();
    assert_eq!((plan.prev, plan.first, plan.last, plan.wants_reply), (id(1, 1), i(2), i(3), false));
    raft.sent(n(2), i(2), 100);
    assert_eq!(raft.next_send(n(2)).unwrap().first, i(3), "only a prefix was sent, so the rest follows");
    raft.sent(n(2), i(3), 100);
    assert!(raft.next_send(n(2)).is_none());
    raft.step(n(2), accepted(2, 3, 3));
    assert_eq!(raft.commit_index(), i(2), "the third entry is not on its own disk yet");
    raft.log_stable(0, i(3));
    assert_eq!(raft.commit_index(), i(3));
    let plan = raft.next_send(n(2)).unwrap();
    assert!(plan.last < plan.first && plan.commit == i(3), "an empty Append carries the commit index");
    raft.sent(n(2), plan.last, 0);
    assert!(raft.next_send(n(2)).is_none(), "it is sent only once");
}

/// Raft paper 5.4.2, figure 8; figure 2, leaders 5: a leader never commits an entry of an older term by counting
/// replicas, only together with an entry of its own term.
#[test]
fn pitfall_13_figure_8_old_entries_need_a_new_one() {
    // The entry of term 2 is on a quorum under a leader of term 4. It is committed only with an entry of term 4.
    let hard = HardState { term: t(3), ..HardState::default() };
    let mut raft = restored(1, members(3, &[]), &[1, 2], hard);
    elect(&mut raft);
    raft.log_stable(0, i(3));
    follow(&mut raft, n(2));
    assert_eq!(raft.progress(n(2)).unwrap().stable(), i(2));
    assert_eq!(raft.commit_index(), i(0), "entry 2 is stable on two of three, but of term 2");
    raft.step(n(2), accepted(4, 3, 3));
    assert_eq!(raft.commit_index(), i(3));
}

/// Raft thesis 10.2.1: the leader writes in parallel with replication, and counts itself only once the entry is
/// stable on its own disk. The followers alone may be a majority before that.
#[test]
fn pitfall_14_leader_counts_only_stable_entries() {
    let mut raft = node(1, members(3, &[]), &[]);
    elect(&mut raft);
    raft.step(n(2), accepted(1, 1, 1));
    assert_eq!(raft.commit_index(), i(0), "its own no-op is not stable");
    raft.log_stable(0, i(1));
    assert_eq!(raft.commit_index(), i(1));
    // Entries that are only appended at the peer do not count either.
    raft.propose().unwrap();
    raft.log_stable(0, i(2));
    raft.step(n(2), accepted(1, 2, 1));
    assert_eq!(raft.commit_index(), i(1));
    // Two followers are a quorum without the leader's disk.
    raft.propose().unwrap();
    raft.step(n(2), accepted(1, 3, 3));
    raft.step(n(3), accepted(1, 3, 3));
    assert_eq!((raft.commit_index(), raft.stable_index()), (i(3), i(2)));
}

#[test]
fn pitfall_16_acknowledgements_of_other_terms_are_ignored() {
    let mut raft = leader(&[1, 1], &[]);
    raft.step(n(2), accepted(1, 3, 3));
    let old = Message::HeartbeatReply { term: t(1), round: 1, matched: i(3), stable: i(3) };
    raft.step(n(3), old);
    assert_eq!((raft.commit_index(), raft.role()), (i(0), Role::Leader));
    raft.step(n(2), accepted(3, 3, 3));
    assert_eq!((raft.commit_index(), raft.role(), raft.term()), (i(0), Role::Follower, t(3)));
}

#[test]
fn pitfall_17_only_voters_are_counted() {
    let mut raft = leader(&[], &[4, 5]);
    for from in [4, 5, 6] {
        raft.step(n(from), accepted(1, 1, 1));
    }
    assert_eq!(raft.commit_index(), i(0));
    assert_eq!(raft.progress(n(4)).unwrap().stable(), i(1), "learners do receive entries");
    raft.step(n(3), accepted(1, 1, 1));
    assert_eq!(raft.commit_index(), i(1));
}

#[test]
fn pitfall_21_heartbeat_reply_covers_only_verified_entries() {
    let mut raft = leader(&[1, 1], &[]);
    // A follower whose log is long, but not verified in this term.
    let mut follower = node(2, members(3, &[]), &[1, 1]);
    follower.step(n(1), Message::Heartbeat { term: t(2), commit: i(3), round: 1 });
    let (_, reply) = drain(&mut follower).messages.pop().unwrap();
    assert_eq!(reply, Message::HeartbeatReply { term: t(2), round: 1, matched: i(0), stable: i(0) });
    assert_eq!(follower.commit_index(), i(0));
    raft.step(n(2), reply);
    assert_eq!((raft.progress(n(2)).unwrap().stable(), raft.commit_index()), (i(0), i(0)));
}

#[test]
fn heartbeat_commit_index_is_clamped() {
    let mut raft = leader(&[], &[]);
    raft.propose().unwrap();
    raft.log_stable(0, i(2));
    raft.step(n(2), accepted(1, 2, 2));
    drain(&mut raft);
    raft.timer_fired(TimerKind::Heartbeat);
    let commits: Vec<_> = drain(&mut raft)
        .messages
        .into_iter()
        .map(|(to, m)| match m {
            Message::Heartbeat { commit, .. } => (to, commit),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(commits, [(n(2), i(2)), (n(3), i(0))]);
}

#[test]
fn pitfall_22_stale_replies_are_ignored() {
    let mut raft = leader(&[1, 1, 1, 1], &[]);
    let plan = raft.next_send(n(2)).unwrap();
    raft.sent(n(2), plan.last, 0);
    raft.step(n(2), rejected(2, 4, id(1, 1)));
    assert_eq!(raft.progress(n(2)).unwrap().next(), i(2));
    follow(&mut raft, n(2));
    assert_eq!(send_all(&mut raft, n(2), 1), Some(i(5)));
    let before = raft.progress(n(2)).unwrap().clone();
    // The old rejection again, two for entries that were never sent, and older acknowledgements.
    for stale in [
        rejected(2, 4, id(1, 1)),
        rejected(2, 3, id(1, 1)),
        rejected(2, 90, id(1, 1)),
        accepted(2, 1, 1),
        accepted(2, 0, 0),
    ] {
        raft.step(n(2), stale.clone());
        assert_eq!(*raft.progress(n(2)).unwrap(), before, "{stale:?}");
    }
    // If acknowledgements are reordered, the higher one counts.
    raft.step(n(2), accepted(2, 5, 5));
    raft.step(n(2), accepted(2, 3, 2));
    assert_eq!((raft.progress(n(2)).unwrap().stable(), raft.commit_index()), (i(5), i(5)));
}

/// Probes until the follower accepts. Returns the number of probes and the next index.
fn probes_until_found(leader_log: &[u64], follower_log: &[u64]) -> (usize, LogIndex) {
    let mut raft = leader(leader_log, &[]);
    let term = raft.term().get();
    let mut follower = node(2, members(3, &[]), follower_log);
    for probes in 1..100 {
        let plan = raft.next_send(n(2)).expect("a probe");
        raft.sent(n(2), plan.last, 0);
        let probe = Message::Append {
            term: plan.term,
            prev: plan.prev,
            entries: Vec::new(),
            commit: plan.commit,
            wants_reply: true,
        };
        follower.step(n(1), probe);
        for (_, reply) in drain(&mut follower).messages {
            raft.step(n(2), reply);
        }
        if raft.progress(n(2)).unwrap().state() == ProgressState::Replicate {
            assert_eq!(raft.term().get(), term);
            return (probes, raft.progress(n(2)).unwrap().next());
        }
    }
    panic!("the leader found no common entry");
}

/// Raft paper 5.3; figure 2, leaders 4: after a rejection the leader lowers next_index and probes again; it skips a
/// whole term at once, as the end of the section suggests.
#[test]
fn pitfall_23_backtracking_skips_whole_terms() {
    // Figure 7 of the paper, with long runs.
    let run = |term: u64, count: usize| vec![term; count];
    let lead = [run(1, 300), run(4, 200), run(5, 200), run(6, 300)].concat();
    let follower_short = run(1, 100);
    assert_eq!(probes_until_found(&lead, &follower_short), (2, i(101)));
    let follower_f = [run(1, 300), run(2, 300), run(3, 500)].concat();
    let (probes, next) = probes_until_found(&lead, &follower_f);
    assert!(probes <= 4, "{probes} probes");
    assert_eq!(next, i(301));
    let follower_e = [run(1, 300), run(4, 700)].concat();
    let (probes, next) = probes_until_found(&lead, &follower_e);
    assert!(probes <= 3, "{probes} probes");
    assert_eq!(next, i(501));
    // No common entry and interleaved terms: the number of probes is still limited by the number of terms.
    let odd: Vec<u64> = (0..20).flat_map(|k| run(2 * k + 1, 50)).collect();
    let even: Vec<u64> = (0..20).flat_map(|k| run(2 * k + 2, 50)).collect();
    let (probes, next) = probes_until_found(&even, &odd);
    assert!(probes <= 22, "{probes} probes");
    assert_eq!(next, i(1));
    assert_eq!(probes_until_found(&lead, &[]), (2, i(1)));
}

#[test]
fn pitfall_53_window_limits_entries_and_bytes() {
    let mut raft = leader(&[], &[]);
    follow(&mut raft, n(2));
    propose(&mut raft, 20);
    assert_eq!(send_all(&mut raft, n(2), 80), Some(i(8)), "eight entries fit");
    assert!(raft.next_send(n(2)).is_none());
    raft.step(n(2), accepted(1, 3, 0));
    raft.step(n(2), accepted(1, 8, 0));
    assert_eq!(raft.progress(n(2)).unwrap().in_flight_bytes(), 0);
    let plan = raft.next_send(n(2)).unwrap();
    raft.sent(n(2), plan.first, 1000);
    assert!(raft.next_send(n(2)).is_none(), "a thousand bytes fill the window too");
    raft.step(n(2), accepted(1, 9, 0));
    assert_eq!(raft.next_send(n(2)).unwrap().first, i(10));
}

#[test]
fn new_connection_starts_with_a_probe() {
    let mut raft = leader(&[], &[]);
    follow(&mut raft, n(2));
    propose(&mut raft, 5);
    send_all(&mut raft, n(2), 5).unwrap();
    raft.step(n(2), accepted(1, 4, 2));
    let commit = raft.commit_index();
    raft.connection_changed(n(2));
    assert_eq!(raft.commit_index(), commit);
    let plan = raft.next_send(n(2)).unwrap();
    assert_eq!((plan.prev.index, plan.wants_reply), (i(2), true));
    raft.sent(n(2), plan.last, 0);
    assert!(raft.next_send(n(2)).is_none(), "one probe at a time");
    raft.step(n(2), accepted(1, 4, 4));
    assert_eq!(
        raft.next_send(n(2)).unwrap().first,
        i(5),
        "replication continues after the follower's last entry"
    );
}

#[test]
fn lost_window_is_sent_again() {
    let mut raft = leader(&[], &[]);
    follow(&mut raft, n(2));
    let answer = |round| Message::HeartbeatReply { term: t(1), round, matched: i(0), stable: i(0) };
    raft.step(n(2), answer(1));
    send_all(&mut raft, n(2), 1).unwrap();
    for round in 2..=4 {
        raft.timer_fired(TimerKind::Heartbeat);
        raft.step(n(2), answer(round));
    }
    assert_eq!(raft.next_send(n(2)).unwrap().first, i(1), "the lost entries are sent again");
}

// -------------------------------------------------------------------------------------------- the follower's side

/// Raft paper 5.3; figure 2, AppendEntries 4 and 5: new entries are appended and acknowledged; differs: an
/// acknowledgement carries an appended and a stable index, and only the stable one counts for commits.
#[test]
fn paper_5_3_follower_appends_and_acknowledges() {
    let mut raft = node(2, members(3, &[]), &[1]);
    raft.step(n(1), append(2, id(1, 1), &[2, 2], 2));
    let ready = drain(&mut raft);
    assert_eq!(ready.log_ops, [LogOp::AppendReceived { first: i(2), last: i(3), skip: 0 }]);
    assert_eq!(outcomes(&ready), [ok(3, 1)]);
    assert_eq!(ready.commit_index, Some(i(2)));
    raft.log_stable(0, i(2));
    assert_eq!(outcomes(&drain(&mut raft)), [ok(3, 2)]);
    raft.log_stable(0, i(2));
    assert!(outcomes(&drain(&mut raft)).is_empty(), "there is nothing new to acknowledge");
    raft.log_stable(0, i(3));
    assert_eq!(outcomes(&drain(&mut raft)), [ok(3, 3)]);
}

#[test]
fn append_is_acknowledged_after_the_flush() {
    let mut raft = node(2, members(3, &[]), &[1]);
    let silent = |prev, entries: &[u64]| match append(1, prev, entries, 0) {
        Message::Append { term, prev, entries, commit, .. } => {
            Message::Append { term, prev, entries, commit, wants_reply: false }
        }
        other => other,
    };
    raft.step(n(1), silent(id(1, 1), &[1]));
    assert_eq!(outcomes(&drain(&mut raft)), [ok(2, 1)], "entry 1 was already stable, and is now verified");
    raft.step(n(1), silent(id(1, 2), &[1]));
    assert!(outcomes(&drain(&mut raft)).is_empty());
    raft.step(n(1), silent(id(1, 2), &[1]));
    assert!(outcomes(&drain(&mut raft)).is_empty());
    raft.log_stable(0, i(3));
    assert_eq!(outcomes(&drain(&mut raft)), [ok(3, 3)]);
}

/// Raft paper 5.3; figure 2, persistent state: an acknowledgement covers only entries that are stable and verified
/// against the log of this leader.
#[test]
fn pitfall_15_only_stable_verified_entries_are_acknowledged() {
    // Six entries are stable, but only two are verified.
    let mut raft = node(2, members(3, &[]), &[1, 1, 1, 1, 1, 1]);
    assert_eq!(outcome(&mut raft, append(2, id(1, 2), &[], 6)), ok(2, 2));
    raft.step(n(1), Message::Heartbeat { term: t(2), commit: i(6), round: 1 });
    let (_, reply) = drain(&mut raft).messages.pop().unwrap();
    assert_eq!(reply, Message::HeartbeatReply { term: t(2), round: 1, matched: i(2), stable: i(2) });
    assert_eq!(raft.commit_index(), i(2));
    // Eight entries are verified, but only six are stable.
    assert_eq!(outcome(&mut raft, append(2, id(1, 6), &[2, 2], 0)), ok(8, 6));
}

/// Raft paper 5.3; figure 2, AppendEntries 4: entries that the log already has stay unchanged, and so do all later
/// ones.
#[test]
fn pitfall_18_shorter_append_keeps_matching_suffix() {
    let mut raft = node(2, members(3, &[]), &[1]);
    raft.step(n(1), append(2, id(1, 1), &[2, 2, 2], 0));
    drain(&mut raft);
    for delayed in [append(2, id(1, 1), &[2], 0), append(2, id(1, 1), &[], 0), append(2, id(2, 2), &[2], 0)] {
        raft.step(n(1), delayed);
        let ready = drain(&mut raft);
        assert!(ready.log_ops.is_empty());
        assert_eq!(outcomes(&ready), [ok(4, 1)]);
    }
    assert_eq!(log_of(&raft), [1, 2, 2, 2]);
    // A longer `Append` that overlaps appends only the new entries.
    raft.step(n(1), append(2, id(2, 2), &[2, 2, 2], 0));
    assert_eq!(drain(&mut raft).log_ops, [LogOp::AppendReceived { first: i(5), last: i(5), skip: 2 }]);
}

/// Raft paper 5.3; figure 2, AppendEntries 3: a conflicting entry is deleted together with all later ones.
#[test]
fn pitfall_19_conflict_deletes_all_later_entries() {
    let mut raft = node(2, members(3, &[]), &[1, 1, 2, 2, 2]);
    raft.step(n(1), append(3, id(1, 1), &[1, 3], 0));
    let ready = drain(&mut raft);
    assert_eq!(
        ready.log_ops,
        [
            LogOp::TruncateFrom { first_removed: i(3), generation: 1 },
            LogOp::AppendReceived { first: i(3), last: i(3), skip: 1 },
        ]
    );
    assert_eq!(log_of(&raft), [1, 1, 3]);
    assert_eq!(outcomes(&ready), [ok(3, 2)], "the stable index falls with the truncation");
    assert_eq!(raft.stable_index(), i(2));
}

/// Raft paper 5.3; figure 2, AppendEntries 5: a follower's commit index is the lower of the leader's and the last
/// index that it has verified. It never falls.
#[test]
fn pitfall_20_commit_index_is_within_verified_entries() {
    let mut raft = node(2, members(3, &[]), &[1, 1, 1, 1]);
    raft.step(n(1), append(2, id(1, 2), &[], 4));
    assert_eq!(raft.commit_index(), i(2), "entries 3 and 4 may conflict");
    raft.step(n(1), append(2, id(1, 2), &[2], 9));
    assert_eq!((raft.commit_index(), raft.last_id()), (i(3), id(2, 3)));
    raft.step(n(1), append(2, id(1, 1), &[], 1));
    assert_eq!(raft.commit_index(), i(3), "the commit index must not fall");
}

#[test]
fn pitfall_24_deleted_entries_are_no_conflict() {
    let mut raft = node(2, members(3, &[]), &[1, 1, 1, 1]);
    raft.step(n(1), append(1, id(1, 4), &[1], 4));
    drain(&mut raft);
    raft.log_trimmed(i(3));
    assert_eq!(outcome(&mut raft, append(1, id(1, 1), &[1, 1, 1, 1, 1], 4)), ok(6, 4));
    assert_eq!(outcome(&mut raft, append(1, id(1, 1), &[1], 4)), ok(6, 4));
    assert_eq!(raft.last_id(), id(1, 6));
}

#[test]
fn pitfall_27_overlapping_catch_ups_keep_committed_entries() {
    let catch_up = |from: usize, to: usize, commit: u64| {
        let all = [1, 1, 2, 2, 3, 3, 3];
        let prev = if from == 0 { EntryId::ZERO } else { id(all[from - 1], from as u64) };
        append(3, prev, &all[from..to], commit)
    };
    // All orders of overlapping catch-ups, with duplicates.
    let sends = [catch_up(0, 4, 0), catch_up(2, 7, 7), catch_up(4, 6, 6), catch_up(0, 2, 2)];
    for order in 0..256usize {
        let mut raft = node(2, members(3, &[]), &[1, 1, 1, 1, 1]);
        let mut commit = i(0);
        for step in 0..4 {
            raft.step(n(1), sends[(order >> (2 * step)) & 3].clone());
            drain(&mut raft);
            assert!(raft.commit_index() >= commit);
            commit = raft.commit_index();
            assert!(log_of(&raft).len() as u64 >= commit.get());
        }
        raft.step(n(1), sends[0].clone());
        raft.step(n(1), sends[1].clone());
        assert_eq!(log_of(&raft), [1, 1, 2, 2, 3, 3, 3], "order {order:o}");
        assert_eq!(raft.commit_index(), i(7));
    }
}

#[test]
fn pitfall_28_stable_reports_need_the_current_generation() {
    let mut raft = node(2, members(3, &[]), &[1]);
    raft.step(n(1), append(2, id(1, 1), &[2, 2], 0));
    drain(&mut raft);
    // The writes of entries 2 and 3 are in progress when a leader of term 3 replaces them.
    raft.step(n(3), append(3, id(1, 1), &[3, 3], 0));
    let ready = drain(&mut raft);
    assert_eq!(truncations(&ready), 1);
    raft.log_stable(0, i(3));
    assert_eq!(raft.stable_index(), i(1), "the report is about the old entry 3");
    assert!(outcomes(&drain(&mut raft)).is_empty());
    raft.log_stable(1, i(3));
    raft.log_stable(1, i(2));
    raft.log_stable(2, i(3));
    assert_eq!(raft.stable_index(), i(3), "late reports and unknown generations are ignored");
    assert_eq!(outcomes(&drain(&mut raft)), [ok(3, 3)]);
    raft.log_stable(1, i(99));
    assert_eq!(raft.stable_index(), i(3));
}

#[test]
fn new_leader_must_verify_entries_again() {
    let mut raft = node(2, members(3, &[]), &[1]);
    raft.step(n(1), append(2, id(1, 1), &[2, 2], 0));
    raft.step(n(3), Message::Heartbeat { term: t(3), commit: i(0), round: 1 });
    drain(&mut raft);
    raft.log_stable(0, i(3));
    assert!(outcomes(&drain(&mut raft)).is_empty(), "the leader of term 3 has verified nothing here");
    assert_eq!(raft.stable_index(), i(3));
}

#[test]
fn follower_ignores_append_replies() {
    let mut raft = node(2, members(3, &[]), &[1]);
    raft.step(n(1), Message::Heartbeat { term: t(1), commit: i(0), round: 1 });
    drain(&mut raft);
    let before = raft.clone();
    raft.step(n(3), accepted(1, 1, 1));
    raft.step(n(3), rejected(1, 1, EntryId::ZERO));
    assert!(raft == before);
}

#[test]
fn contradiction_with_committed_entries_is_found() {
    let mut raft = node(2, members(3, &[]), &[1, 1, 1]);
    raft.step(n(1), append(1, id(1, 3), &[], 3));
    assert_eq!(raft.commit_index(), i(3));
    let contradiction = |prev, entries: &[u64]| raft.find_contradiction(&append(3, prev, entries, 0));
    // Messages that agree with the committed entries.
    assert_eq!(contradiction(id(1, 2), &[1, 3]), None);
    assert_eq!(contradiction(id(1, 3), &[3]), None);
    assert_eq!(contradiction(id(3, 9), &[3]), None, "a gap after the committed entries is no contradiction");
    // Messages that contradict them, with an entry or with `prev`.
    assert_eq!(contradiction(id(1, 1), &[1, 3]), Some(i(3)));
    assert_eq!(contradiction(id(1, 1), &[2, 3]), Some(i(2)));
    assert_eq!(contradiction(id(2, 2), &[2]), Some(i(2)));
    // Messages from a leader of an older term are ignored anyway.
    raft.step(n(3), append(4, id(1, 3), &[], 0));
    assert_eq!(raft.find_contradiction(&append(3, id(1, 1), &[2], 0)), None);
}

#[test]
#[should_panic(expected = "order of calls")]
fn proposal_must_not_overtake_log_operations() {
    let mut raft = node(1, members(1, &[]), &[]);
    raft.step_down();
    raft.timer_fired(TimerKind::Election);
    let version = raft.ready().hard_state.unwrap().version;
    raft.hard_state_flushed(version);
    let _ = raft.propose();
}
