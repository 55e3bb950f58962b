//! Raft paper, section 5.4: the election restriction and the commit rule.

use tercet_core::base::ids::LogIndex;

use super::super::{accepted, append, drain, i, id, members, n, node, t};
use super::{SmallCluster, candidate, grants, leader, propose, vote, vote_reply};
use crate::raft::Role;

/// Raft paper 5.4.1, 5.4.3: a candidate that lacks a committed entry never gets a majority of votes.
#[test]
fn paper_5_4_1_candidate_needs_all_committed_entries() {
    for voters in [3u16, 5] {
        let majority = voters / 2 + 1;
        for holders in (0u32..1 << voters).filter(|set| set.count_ones() as u16 >= majority) {
            let has = |id: u16| holders >> (id - 1) & 1 == 1;
            for lacking in (1..=voters).filter(|&id| !has(id)) {
                let log = |id: u16| if has(id) { vec![1, 2] } else { vec![1] };
                let voter = |id: u16| node(id, members(voters, &[]), &log(id));
                let others = (1..=voters).filter(|&id| id != lacking);
                let votes =
                    others.filter(|&id| grants(&mut voter(id), n(lacking), vote(9, id_of(&log(lacking)))));
                assert!(votes.count() as u16 + 1 < majority, "{lacking} beside {holders:b}");
            }
        }
    }
}

fn id_of(log: &[u64]) -> tercet_core::base::ids::EntryId {
    id(log[log.len() - 1], log.len() as u64)
}

/// Raft paper 5.4.1: a candidate can win if its log is as up to date as the logs of a majority.
#[test]
fn paper_5_4_1_majority_decides_up_to_date() {
    let logs: [&[u64]; 5] = [&[1, 2, 2], &[1, 2, 2], &[1, 2], &[1, 2, 2, 2], &[1, 3]];
    let mut raft = candidate(5, logs[0]);
    let term = raft.term().get();
    for (peer, log) in (2..=5).zip(&logs[1..]) {
        let mut voter = node(peer, members(5, &[]), log);
        if grants(&mut voter, n(1), vote(term, id(2, 3))) {
            raft.step(n(peer), vote_reply(term));
        }
    }
    assert_eq!(raft.role(), Role::Leader, "nodes 2 and 3 vote for it, 4 and 5 refuse");
}

/// Raft paper 5.4.2; figure 2, leaders 5: the commit index is the highest entry of the leader's term that is on a
/// majority of disks. Checked for all cases of three and five nodes.
#[test]
fn paper_5_4_2_commit_index_needs_current_term_majority() {
    let log = [1, 2, 2]; // followed by three entries of the leader's term 3
    for voters in [3u16, 5] {
        let others = u32::from(voters) - 1;
        for code in 0..7u64.pow(others) {
            let mut raft = leader(voters, &log);
            propose(&mut raft, 2);
            let own = 4;
            let mut disks = vec![own];
            for at in 0..others {
                let stable = code / 7u64.pow(at) % 7;
                raft.step(n(at as u16 + 2), accepted(3, stable, stable));
                disks.push(stable);
            }
            let on_majority =
                |index: &u64| 2 * disks.iter().filter(|&&disk| disk >= *index).count() > disks.len();
            let of_term = |index: &u64| raft.log().term_at(LogIndex(*index)) == Some(raft.term());
            let want = (1..=6u64).rev().find(|index| on_majority(index) && of_term(index)).unwrap_or(0);
            assert_eq!(raft.commit_index(), i(want), "{disks:?}");
        }
    }
}

/// Raft paper 5.4.2: entries keep their original term, whichever leader sends them later.
#[test]
fn paper_5_4_2_entries_keep_their_term() {
    let mut cluster = SmallCluster::new((1..=3).map(|id| node(id, members(3, &[]), &[1])).collect());
    cluster.elect(1);
    cluster.isolate(3);
    cluster.at(1).propose().unwrap();
    cluster.deliver_all();
    cluster.cut.clear();
    cluster.elect(2);
    assert_eq!(super::super::log_of(cluster.at(3)), [1, 2, 2, 3]);
}

/// Raft paper 5.4.3, figure 3: each later leader has all committed entries, whichever majority committed them.
#[test]
fn paper_5_4_3_later_leaders_have_committed_entries() {
    let mut winners = 0;
    for (a, b) in (2..=5).flat_map(|a| (a + 1..=5).map(move |b| (a, b))) {
        for next in 1..=5 {
            let mut cluster = SmallCluster::new((1..=5).map(|id| node(id, members(5, &[]), &[1])).collect());
            cluster.elect(1);
            (2..=5).filter(|&id| id != a && id != b).for_each(|id| cluster.isolate(id));
            cluster.at(1).propose().unwrap();
            cluster.deliver_all();
            assert_eq!(cluster.at(1).commit_index(), i(3), "by 1, {a} and {b}");
            cluster.cut.clear();
            cluster.at(1).step_down();
            cluster.elect(next);
            let has = [1, a, b].contains(&next);
            assert_eq!(cluster.at(next).role() == Role::Leader, has, "n{next} after 1, {a} and {b}");
            assert!(!has || cluster.at(next).term_at(i(3)) == Some(t(2)));
            winners += usize::from(has);
        }
    }
    assert_eq!(winners, 6 * 3);
}

/// Raft paper 5.4.3, figure 3: a node that would have to replace a committed entry panics.
#[test]
#[should_panic(expected = "state machine safety")]
fn paper_5_4_3_truncating_committed_entry_panics() {
    let mut raft = node(2, members(3, &[]), &[1, 1]);
    raft.step(n(1), append(1, id(1, 2), &[1], 3));
    raft.step(n(3), append(2, id(1, 2), &[2], 3));
}

/// Raft paper 5.4.3: a node panics if its leader lacks an entry that this node knows to be committed.
#[test]
#[should_panic(expected = "leader completeness")]
fn paper_5_4_3_leader_without_committed_entry_panics() {
    let mut raft = node(2, members(3, &[]), &[1, 1]);
    raft.step(n(1), append(1, id(1, 2), &[1], 3));
    drain(&mut raft);
    raft.step(n(3), append(2, id(2, 3), &[2], 3));
}
