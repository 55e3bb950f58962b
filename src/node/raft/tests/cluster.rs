//! Simulated clusters of cores. A failed run prints its seed, and the same seed repeats the run.

use tercet_core::base::prng::Prng;

use super::harness::{Cluster, ELECTION, Faults};
use crate::raft::Role;
use crate::seeded::count_seeds;

struct Seed(u64);

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("failing seed: {}", self.0);
        }
    }
}

pub(super) fn run_seed(seed: u64, voters: u16, learners: &[u16], faults: Faults) -> Cluster {
    let _seed = Seed(seed);
    let mut cluster = Cluster::new(seed, voters, learners, faults);
    let mut prng = Prng::new(seed ^ 0x5eed);
    for _ in 0..1_500 {
        cluster.tick();
        if prng.chance(250_000) {
            let at = prng.below(cluster.nodes.len() as u64) as usize;
            let target = cluster.leader().filter(|_| prng.chance(700_000)).unwrap_or(at);
            cluster.propose(target);
        }
    }
    cluster.assert_recovers(2_500);
    cluster
}

/// Raft paper 5.4.3, 5.5 and 5.6, figure 3: all five safety properties hold under random faults.
#[test]
fn cluster_survives_random_faults() {
    let mut committed = 0;
    let mut leaders = 0;
    let mut crashes = 0;
    let mut truncations = 0;
    let seeds = count_seeds(1_000);
    for seed in 0..seeds {
        let voters = [3, 3, 5, 3, 4, 2, 7, 3][seed as usize % 8];
        let cluster = run_seed(seed, voters, &[], Faults::ROUGH);
        committed += cluster.committed.len() as u64;
        leaders += cluster.leaders.len() as u64;
        crashes += cluster.crashes;
        truncations += cluster.truncations;
    }
    assert!(committed > seeds * 20, "{committed} entries committed");
    assert!(leaders > seeds * 3, "{leaders} leaders");
    assert!(crashes > seeds * 8, "{crashes} crashes");
    assert!(truncations > seeds / 2, "{truncations} truncations");
}

#[test]
fn learners_and_single_voters_survive_faults() {
    for seed in 1000..1080 {
        run_seed(
            seed,
            3,
            &[8, 9][..1 + seed as usize % 2].iter().map(|x| x - 4).collect::<Vec<_>>(),
            Faults::ROUGH,
        );
        run_seed(seed, 1, if seed % 2 == 0 { &[] } else { &[2] }, Faults::ROUGH);
    }
}

#[test]
fn committed_entries_survive_damaged_tails() {
    let mut damaged_tails = 0;
    let seeds = count_seeds(1_000);
    for seed in 2_000..2_000 + seeds {
        let voters = [3, 5, 3, 4][seed as usize % 4];
        let faults = Faults { damage: true, crash: 5_000, ..Faults::ROUGH };
        damaged_tails += run_seed(seed, voters, &[], faults).damaged_tails;
    }
    assert!(damaged_tails > seeds, "{damaged_tails} unconfirmed tails");
}

#[test]
fn leader_is_stable_without_faults() {
    for voters in 1..=7 {
        let mut cluster = Cluster::new(u64::from(voters), voters, &[], Faults::NONE);
        cluster.run(ELECTION * 8);
        let leader = cluster.leader().expect("a leader");
        let term = cluster.raft(leader).term();
        for _ in 0..500 {
            cluster.propose(leader);
            cluster.tick();
        }
        cluster.assert_recovers(100);
        assert_eq!(cluster.leader(), Some(leader), "{voters} voters");
        assert_eq!(cluster.raft(leader).term(), term, "{voters} voters");
        assert!(cluster.committed.len() > 500);
    }
}

#[test]
fn same_seed_repeats_the_run() {
    for seed in 5..8 {
        let hash = |seed| run_seed(seed, 3, &[], Faults::ROUGH).trace_hash();
        assert_eq!(hash(seed), hash(seed));
        assert_ne!(hash(seed), hash(seed + 100));
    }
}

#[test]
fn pitfall_10_partial_partition_keeps_the_leader() {
    for seed in 0..10 {
        let _seed = Seed(seed);
        let mut cluster = Cluster::new(seed, 3, &[], Faults::NONE);
        cluster.run(ELECTION * 8);
        let leader = cluster.leader().unwrap();
        let term = cluster.raft(leader).term();
        // The leader and one follower are disconnected. The third node reaches both.
        cluster.cut_link(leader, (leader + 1) % 3, true);
        for _ in 0..2_000 {
            cluster.propose(leader);
            cluster.tick();
        }
        assert_eq!(cluster.leader(), Some(leader));
        assert_eq!(cluster.raft(leader).term(), term);
        assert!(cluster.raft(leader).commit_index().get() > 1_000);
        cluster.assert_recovers(3_000);
        assert_eq!(cluster.raft(leader).term(), term);
    }
}

/// Raft thesis 9.6: a node that was isolated for a long time returns with an unchanged term.
#[test]
fn pitfall_8_isolated_node_rejoins_without_election() {
    for seed in 20..30 {
        let _seed = Seed(seed);
        let mut cluster = Cluster::new(seed, 3, &[], Faults::NONE);
        cluster.run(ELECTION * 8);
        let leader = cluster.leader().unwrap();
        let term = cluster.raft(leader).term();
        let lone = (leader + 1) % 3;
        (0..3).filter(|&other| other != lone).for_each(|other| cluster.cut_link(lone, other, true));
        cluster.run(ELECTION * 40);
        assert_eq!(cluster.raft(lone).term(), term, "pre-votes must not change the term");
        cluster.assert_recovers(3_000);
        assert_eq!((cluster.leader(), cluster.raft(leader).term()), (Some(leader), term));
    }
}

/// Raft paper 5.2; Raft thesis 6.2: a leader without a majority steps down, and the majority elects another one.
#[test]
fn thesis_6_2_isolated_leader_is_replaced() {
    for seed in 40..50 {
        let _seed = Seed(seed);
        let mut cluster = Cluster::new(seed, 5, &[], Faults::NONE);
        cluster.run(ELECTION * 8);
        let old = cluster.leader().unwrap();
        (0..5).filter(|&other| other != old).for_each(|other| cluster.cut_link(old, other, true));
        cluster.propose(old);
        cluster.run(ELECTION * 10);
        assert_ne!(cluster.raft(old).role(), Role::Leader, "check-quorum");
        let new = cluster.leader().expect("the majority elects another");
        assert!(cluster.propose(new));
        cluster.assert_recovers(300);
    }
}

#[test]
fn acknowledged_entries_survive_power_failure() {
    for seed in 60..80 {
        let _seed = Seed(seed);
        let mut cluster = Cluster::new(seed, 3, &[], Faults { flush_delay: 10, ..Faults::NONE });
        for _ in 0..4 {
            cluster.run(ELECTION * 6);
            for _ in 0..60 {
                if let Some(leader) = cluster.leader() {
                    cluster.propose(leader);
                }
                cluster.tick();
            }
            // `crash` checks that committed entries are on a quorum of disks.
            (0..3).for_each(|at| cluster.crash(at));
            (0..3).for_each(|at| cluster.restart(at));
        }
        cluster.assert_recovers(500);
        assert!(cluster.committed.len() > 100);
    }
}
