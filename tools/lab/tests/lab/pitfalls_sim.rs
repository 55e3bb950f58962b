//! Pitfalls as scenarios in the simulator, which also checks all invariants of `tercet_lab::sim`.

use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::base::ids::LogIndex;
use tercet::raft::Role;
use tercet_lab::sim::cluster::Cluster;
use tercet_lab::sim::coverage::rare;
use tercet_lab::sim::disk::Fault;
use tercet_lab::sim::node::{CLUSTER, Crash};
use tercet_lab::sim::plan::{Feature, Plan};
use tercet_lab::sim::workload::Job;

/// Three nodes that have not started. No random faults: the test injects its own.
fn new_cluster(seed: u64, pause_ns: u64) -> Cluster {
    let mut plan = Plan::draw(seed, &[Feature::Readers], None);
    plan.calm();
    plan.publishers.iter_mut().for_each(|publisher| publisher.pause_ns = pause_ns);
    Cluster::new(&plan)
}

fn cluster(seed: u64) -> Cluster {
    let mut cluster = new_cluster(seed, 5 * NS_PER_MS);
    run_until(&mut cluster, "a leader and some events", |cluster| {
        leader(cluster).is_some() && cluster.acknowledgements > 200
    });
    cluster
}

fn advance(cluster: &mut Cluster, ns: u64) {
    let until_ns = cluster.now_ns() + ns;
    cluster.advance(until_ns, |_| false).unwrap_or_else(|violation| panic!("{violation}"));
}

fn run_until(cluster: &mut Cluster, what: &str, enough: impl Fn(&Cluster) -> bool) {
    for _ in 0..2_000 {
        if enough(cluster) {
            return;
        }
        advance(cluster, 10 * NS_PER_MS);
    }
    panic!("no {what} in 20 s of simulated time");
}

fn converge(cluster: &mut Cluster) {
    cluster.end_faults();
    let until_ns = cluster.now_ns() + 20 * NS_PER_S;
    cluster.advance(until_ns, Cluster::is_converged).unwrap_or_else(|violation| panic!("{violation}"));
    assert_eq!(cluster.unfinished(), None);
}

/// Position of the leader with the highest term.
fn leader(cluster: &Cluster) -> Option<usize> {
    let leading = cluster.nodes.iter().enumerate().filter_map(|(position, node)| {
        let raft = node.serving()?.batcher.raft();
        (raft.role() == Role::Leader).then(|| (raft.term(), position))
    });
    leading.max().map(|(_, position)| position)
}

fn committed(cluster: &Cluster, position: usize) -> LogIndex {
    cluster.nodes[position].serving().map_or(LogIndex::ZERO, |serving| serving.batcher.applied().index)
}

fn term(cluster: &Cluster, position: usize) -> u64 {
    cluster.nodes[position].serving().map_or(0, |serving| serving.batcher.raft().term().0)
}

#[test]
fn pitfall_45_paused_leader_steps_down() {
    for seed in 1..=4 {
        let mut cluster = cluster(seed);
        let old = leader(&cluster).expect("a leader");
        let old_term = term(&cluster, old);
        cluster.nodes[old].paused_until_ns = cluster.now_ns() + NS_PER_S;
        run_until(&mut cluster, "another leader", |cluster| leader(cluster).is_some_and(|new| new != old));
        let new = leader(&cluster).expect("a leader");
        let at_change = committed(&cluster, new);
        run_until(&mut cluster, "progress without it", |cluster| {
            committed(cluster, new).0 > at_change.0 + 20
        });
        // The old leader resumes with frames of clients in its sockets. An invariant compares its acknowledgements with
        // the log.
        advance(&mut cluster, 2 * NS_PER_S);
        assert!(term(&cluster, old) > old_term, "seed {seed}");
        assert_eq!(leader(&cluster), Some(new), "seed {seed}: the new leader stays");
        converge(&mut cluster);
    }
}

#[test]
fn pitfall_47_each_cluster_has_its_own_id() {
    let id = |seed| {
        let cluster = cluster(seed);
        let serving = leader(&cluster).and_then(|position| cluster.nodes[position].serving());
        serving.and_then(|serving| serving.batcher.configurations().id_for_clients(CLUSTER)).expect("an id")
    };
    let ids = [id(21), id(22)];
    assert!(ids[0] != ids[1] && !ids.contains(&CLUSTER), "{ids:?}");
    assert_eq!(id(21), ids[0], "the same seed gives the same result");
}

#[test]
fn pitfall_49_unreachable_follower_delays_no_other() {
    for seed in 11..=12 {
        let mut cluster = cluster(seed);
        let position = leader(&cluster).expect("a leader");
        let lost = (position + 1) % 3;
        let a = cluster.nodes[position].host();
        let b = cluster.nodes[lost].host();
        for (from, to) in [(a, b), (b, a)] {
            cluster.world.borrow_mut().set_cut(from, to, true);
        }
        let before = (committed(&cluster, position), term(&cluster, position));
        advance(&mut cluster, 3 * NS_PER_S);
        assert!(committed(&cluster, position).0 > before.0.0 + 100, "seed {seed}");
        assert_eq!((leader(&cluster), term(&cluster, position)), (Some(position), before.1), "seed {seed}");
        cluster.world.borrow_mut().heal_all();
        run_until(&mut cluster, "catching up", |cluster| {
            committed(cluster, lost).0 + 50 > committed(cluster, position).0
        });
        converge(&mut cluster);
    }
}

#[test]
fn pitfall_11_failed_log_write_ends_leadership() {
    for seed in 21..=24 {
        let mut cluster = cluster(seed);
        let old = leader(&cluster).expect("a leader");
        let start_count = cluster.nodes[old].start_count;
        cluster.nodes[old].disk.plan(1, Fault::Io);
        run_until(&mut cluster, "the end of the failed node", |cluster| {
            cluster.nodes[old].running.is_none() || cluster.nodes[old].start_count > start_count
        });
        run_until(&mut cluster, "another leader", |cluster| leader(cluster).is_some_and(|new| new != old));
        converge(&mut cluster);
    }
}

#[test]
fn pitfall_8_rejoining_node_deposes_no_leader() {
    for seed in 31..=32 {
        let mut cluster = cluster(seed);
        let position = leader(&cluster).expect("a leader");
        let before = term(&cluster, position);
        let lone = (position + 1) % 3;
        let hosts: Vec<_> = cluster.nodes.iter().map(|node| node.host()).collect();
        for other in (0..3).filter(|other| *other != lone) {
            cluster.world.borrow_mut().set_cut(hosts[lone], hosts[other], true);
            cluster.world.borrow_mut().set_cut(hosts[other], hosts[lone], true);
        }
        advance(&mut cluster, 3 * NS_PER_S);
        cluster.world.borrow_mut().heal_all();
        advance(&mut cluster, 2 * NS_PER_S);
        assert_eq!((leader(&cluster), term(&cluster, position)), (Some(position), before), "seed {seed}");
        converge(&mut cluster);
    }
}

#[test]
fn pitfall_10_partial_partition_keeps_the_leader() {
    for seed in 41..=42 {
        let mut cluster = cluster(seed);
        let position = leader(&cluster).expect("a leader");
        let before = term(&cluster, position);
        let a = cluster.nodes[position].host();
        let b = cluster.nodes[(position + 2) % 3].host();
        for (from, to) in [(a, b), (b, a)] {
            cluster.world.borrow_mut().set_cut(from, to, true);
        }
        advance(&mut cluster, 3 * NS_PER_S);
        assert_eq!((leader(&cluster), term(&cluster, position)), (Some(position), before), "seed {seed}");
        converge(&mut cluster);
    }
}

/// Runs the cluster for five seconds. Then it must have a leader, which stays and acknowledges events.
fn get_lasting_leader(cluster: &mut Cluster, when: &str) -> usize {
    advance(cluster, 5 * NS_PER_S);
    let found = leader(cluster).unwrap_or_else(|| panic!("no leader 5 s after {when}"));
    let term_then = term(cluster, found);
    let acknowledged = cluster.acknowledgements;
    advance(cluster, 5 * NS_PER_S);
    assert_eq!(
        (leader(cluster), term(cluster, found)),
        (Some(found), term_then),
        "the leader 5 s after {when}"
    );
    assert!(cluster.acknowledgements > acknowledged, "no progress after {when}");
    found
}

/// Starts a cluster, transfers its leadership, kills its leader and restarts it.
fn elect_repeatedly(mut cluster: Cluster, case: &str) {
    let first = get_lasting_leader(&mut cluster, &format!("the start ({case})"));
    let to = cluster.nodes[(first + 1) % 3].id;
    let now_ns = cluster.now_ns();
    let from = cluster.nodes[first].id;
    cluster.operator.request(now_ns, from, Job::Transfer(to));
    // If the target is slow, another node may win.
    let second = get_lasting_leader(&mut cluster, &format!("a transfer ({case})"));
    cluster.nodes[second].crash(Crash::Killed);
    get_lasting_leader(&mut cluster, &format!("the leader's death ({case})"));
    for place in 0..3 {
        if cluster.nodes[place].running.is_some() {
            cluster.nodes[place].crash(Crash::Killed);
        }
        cluster.nodes[place].restart_at_ns = Some(cluster.now_ns() + NS_PER_MS);
    }
    get_lasting_leader(&mut cluster, &format!("a restart of all nodes ({case})"));
    converge(&mut cluster);
}

#[test]
fn slow_disks_and_links_still_elect_a_leader() {
    // Flushes of each node, and the time between nodes.
    let cases =
        [([0; 3], 60), ([0; 3], 100), ([0, 0, 200], 0), ([150; 3], 0), ([0, 400, 400], 100), ([400; 3], 100)];
    for (seed, (flushes_ms, link_ms)) in (51..).zip(cases) {
        // Few events, because the time of the simulation is long.
        let mut cluster = new_cluster(seed, 200 * NS_PER_MS);
        cluster.slow_disks(&flushes_ms.map(|ms| ms * NS_PER_MS));
        cluster.slow_links(link_ms * NS_PER_MS);
        elect_repeatedly(cluster, &format!("flushes {flushes_ms:?} ms, links {link_ms} ms"));
    }
}

/// Power loss damages the last entry of a follower, and the leader loses its disk. No other node has that entry.
/// Returns `None` if the power loss damaged nothing.
fn torn_and_lost(seed: u64) -> Option<(Cluster, usize)> {
    let mut cluster = cluster(seed);
    let leads = leader(&cluster).expect("a leader");
    let torn = (leads + 1) % 3;
    let behind = (leads + 2) % 3;
    let from = cluster.nodes[leads].host();
    let to = cluster.nodes[behind].host();
    cluster.world.borrow_mut().set_cut(from, to, true);
    advance(&mut cluster, 30 * NS_PER_MS);
    // The power loss happens during a write or its flush.
    cluster.nodes[torn].disk.plan(1 + seed % 3, Fault::Crash);
    while cluster.nodes[torn].running.is_some() {
        advance(&mut cluster, NS_PER_MS / 2);
    }
    let now_ns = cluster.now_ns();
    let Cluster { adversary, nodes, shape, .. } = &mut cluster;
    adversary.replace_disk(now_ns, nodes, leads, shape);
    cluster.nodes[torn].restart_at_ns = Some(now_ns);
    advance(&mut cluster, 10 * NS_PER_MS);
    let is_damaged = cluster.nodes[torn].serving()?.batcher.raft().unconfirmed_tail().is_some();
    is_damaged.then_some((cluster, torn))
}

#[test]
fn pitfall_60_unconfirmed_tail_waits_for_operator() {
    let mut found = 0;
    for (mut cluster, torn) in (1..=1000).filter_map(torn_and_lost).take(3) {
        found += 1;
        cluster.world.borrow_mut().heal_all();
        advance(&mut cluster, 4 * NS_PER_S);
        assert_eq!(leader(&cluster), None, "the entry may have been committed");
        assert!(cluster.nodes[torn].serving().unwrap().batcher.raft().unconfirmed_tail().is_some());
        converge(&mut cluster);
        assert_eq!(cluster.nodes[torn].rare[rare::LOSS_ACCEPTED], 1);
    }
    assert!(found == 3, "only {found} power losses damaged the last entry");
}
