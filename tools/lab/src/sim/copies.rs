//! Copies of data directories that run beside the cluster, on machines of their own (decision 0006).

use super::cluster::{Cluster, LIBRARY, PUBLISHERS};
use super::coverage::rare;
use super::node::{Crash, SimNode, client_address};
use super::plan::Feature;
use super::profile::Profile;
use super::report::Violation;
use super::scenarios::raft;
use super::workload::Publisher;
use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::base::ids::NodeId;
use tercet::base::prng::Prng;
use tercet::raft::Raft;

const STAY_OUT: &str = "copies displace no node";
const ROUNDS: usize = 8;

pub(super) const COPIES: &[Profile] = &[
    Profile {
        name: "clone",
        about: "a copy of one node runs beside the cluster, whose nodes restart and freeze",
        features: &[Feature::Standby],
        adjust: |plan| plan.publishers.truncate(1),
        script: Some(run_clone),
        reaches: &["refused_as_copy"],
        ..Profile::PLAIN
    },
    Profile {
        name: "twin",
        about: "a node is copied before a peer has accepted its start, so the copy has the same start",
        adjust: |plan| plan.publishers.truncate(1),
        script: Some(run_twin),
        reaches: &["refused_as_copy"],
        ..Profile::PLAIN
    },
    Profile {
        name: "staging",
        about: "copies of all nodes find each other, or still dial the originals",
        adjust: |plan| plan.publishers.truncate(1),
        script: Some(run_staging),
        reaches: &["refused_as_copy"],
        ..Profile::PLAIN
    },
    Profile {
        name: "client-of-a-copy",
        about: "a publisher lists only a copy, which reports the addresses of the real nodes",
        features: &[Feature::Library],
        adjust: |plan| plan.publishers.truncate(1),
        script: Some(publish_to_copy),
        reaches: &[rare::LIBRARY_ACKNOWLEDGED],
        ..Profile::PLAIN
    },
    Profile {
        name: "doubted-restart",
        about: "the leader takes a restarted node for a possible copy, and then loses its disk",
        script: Some(replace_doubting_leader),
        reaches: &[rare::MEMBER_REPLACED],
        ..Profile::PLAIN
    },
];

/// If the restarted node becomes the leader, it must accept the operator's requests.
fn replace_doubting_leader(cluster: &mut Cluster) -> Result<(), Violation> {
    let leader = cluster.reach_leader()?;
    // With a torn entry, the restarted node would need the lost disk.
    cluster.publishers.iter_mut().for_each(Publisher::stop_new_events);
    cluster.run_for(NS_PER_S)?;
    let follower = (leader + 1) % 3;
    cluster.nodes[follower].crash(Crash::PowerLost);
    cluster.nodes[follower].restart_at_ns = Some(cluster.now_ns());
    let mut prng = Prng::new(cluster.world.borrow().trace());
    cluster.run_for(prng.between(NS_PER_MS, 10 * NS_PER_MS))?;
    let now_ns = cluster.now_ns();
    cluster.adversary.replace_disk(now_ns, &mut cluster.nodes, leader, &cluster.shape);
    cluster.nodes[leader].restart_at_ns = Some(now_ns);
    cluster.run_for(NS_PER_S)
}

fn publish_to_copy(cluster: &mut Cluster) -> Result<(), Violation> {
    let acknowledged = |cluster: &Cluster| cluster.programs[0].record().acknowledged;
    let follower = (cluster.reach_leader()? + 1) % 3;
    cluster.run_for(NS_PER_S)?;
    cluster.reach("an event of the program", |cluster| acknowledged(cluster) > 0)?;
    let seed = cluster.world.borrow().trace();
    let copy = cluster.nodes[follower].make_copy(&cluster.shape, seed);
    cluster.world.borrow_mut().only_server =
        Some((PUBLISHERS + LIBRARY, client_address(NodeId(copy.host()))));
    cluster.programs[0].crash();
    cluster.run_for(NS_PER_S)?;
    let before = acknowledged(cluster);
    // If a real node refused the copy, that would refuse its clients.
    for node in &cluster.nodes {
        cluster.world.borrow_mut().set_cut(copy.host(), node.host(), true);
    }
    cluster.copies.push(copy);
    cluster.run_for(3 * NS_PER_S)?;
    if acknowledged(cluster) > before {
        return Err(Violation::new(
            "clients of a copy never reach the original",
            "it has acknowledged events",
        ));
    }
    cluster.world.borrow_mut().only_server = None;
    cluster.programs[0].crash();
    cluster.copies.drain(..).for_each(|mut copy| copy.close());
    Ok(())
}

fn run_clone(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.reach_standby()?;
    cluster.run_for(NS_PER_S)?;
    let mut prng = Prng::new(cluster.world.borrow().trace());
    let place = prng.below(cluster.nodes.len() as u64) as usize;
    cluster.copies.push(cluster.nodes[place].make_copy(&cluster.shape, prng.next_u64()));
    cluster.run_beside_copies(&mut prng)
}

fn run_twin(cluster: &mut Cluster) -> Result<(), Violation> {
    let follower = (cluster.reach_leader()? + 1) % 3;
    cluster.run_for(NS_PER_S)?;
    cluster.nodes[follower].crash(Crash::Stopped);
    cluster.nodes[follower].restart_at_ns = Some(cluster.now_ns());
    cluster.reach("a restart", |cluster| cluster.nodes[follower].serving().is_some())?;
    let seed = cluster.world.borrow().trace();
    cluster.copies.push(cluster.nodes[follower].make_copy(&cluster.shape, seed));
    cluster.expect(STAY_OUT, "the copy is not refused", |cluster| {
        cluster.copies.iter().all(knows_that_it_is_a_copy)
    })?;
    if cluster.copies[0].start_id == cluster.nodes[follower].start_id {
        cluster.coverage.count("refused_as_copy");
    }
    // Now a peer knows the original only from its hard state.
    let peer = (follower + 1) % 3;
    for (place, pause_ns) in [(follower, 6 * NS_PER_S), (peer, 0)] {
        cluster.nodes[place].crash(Crash::Killed);
        cluster.nodes[place].restart_at_ns = Some(cluster.now_ns() + pause_ns);
    }
    cluster.run_for(5 * NS_PER_S)?;
    let copy = &cluster.copies[0];
    if cluster.nodes[peer].serving().is_some_and(|it| it.batcher.heard_start(copy.id) == Some(copy.start_id))
    {
        return Err(Violation::new(STAY_OUT, "a restarted peer reads the messages of the copy"));
    }
    cluster.copies.drain(..).for_each(|mut copy| copy.close());
    Ok(())
}

fn run_staging(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.reach_leader()?;
    cluster.run_for(NS_PER_S)?;
    let mut prng = Prng::new(cluster.world.borrow().trace());
    let copies = cluster.nodes.iter().map(|node| node.make_copy(&cluster.shape, prng.next_u64()));
    cluster.copies = copies.collect();
    cluster.run_beside_copies(&mut prng)
}

fn knows_that_it_is_a_copy(copy: &SimNode) -> bool {
    copy.running.as_ref().is_some_and(|running| running.counters.value("batcher_is_copy") == Some(1))
}

impl Cluster {
    fn run_beside_copies(&mut self, prng: &mut Prng) -> Result<(), Violation> {
        let term = raft(self, 0).map(Raft::term);
        self.reach("copies that know why they are refused", |cluster| {
            cluster.copies.iter().all(knows_that_it_is_a_copy)
        })?;
        self.coverage.count("refused_as_copy");
        if raft(self, 0).map(Raft::term) != term {
            return Err(Violation::new(STAY_OUT, "there was an election"));
        }
        for _ in 0..ROUNDS {
            self.restart_copies(prng);
            let until_ns = self.now_ns() + prng.between(NS_PER_MS, NS_PER_S);
            let place = prng.below(self.nodes.len() as u64) as usize;
            let node = &mut self.nodes[place];
            match [Crash::Killed, Crash::Stopped].get(prng.below(3) as usize) {
                Some(crash) => {
                    node.crash(*crash);
                    node.restart_at_ns = Some(until_ns);
                }
                None => node.paused_until_ns = until_ns,
            }
            self.advance(until_ns + prng.between(NS_PER_MS, 500 * NS_PER_MS), |_| false)?;
        }
        self.copies.drain(..).for_each(|mut copy| copy.close());
        Ok(())
    }

    /// Each copy then finds some of the other copies, as if their names were new in DNS.
    fn restart_copies(&mut self, prng: &mut Prng) {
        let ids = Vec::from_iter(self.copies.iter().map(|copy| copy.id));
        let now_ns = self.now_ns();
        for copy in &mut self.copies {
            copy.close();
            let is_found = |id: &_| *id == copy.id || prng.chance(500_000);
            copy.known_copies = ids.iter().copied().filter(is_found).collect();
            copy.restart_at_ns = Some(now_ns + prng.below(100 * NS_PER_MS));
        }
    }

    /// The invariants don't see the copies, which can form a cluster of their own.
    pub(super) fn step_copies(&mut self, now_ns: u64) -> Result<(), Violation> {
        for copy in &mut self.copies {
            if copy.restart_at_ns.is_some_and(|at_ns| at_ns <= now_ns) {
                copy.start(&self.shape)
                    .map_err(|error| Violation::new("nodes restart", error.to_string()))?;
            }
            let is_ready = self.world.borrow().host_is_ready(copy.host());
            if is_ready || copy.next_due_ns(now_ns).is_some_and(|at_ns| at_ns <= now_ns) {
                copy.run(now_ns, &self.shape)?;
                self.world.borrow_mut().take_replies();
            }
            // The batcher can't tell such a copy from its original.
            if self.nodes.iter().any(|node| node.start_id == copy.start_id) {
                continue;
            }
            let has_heard_it = |node: &&SimNode| {
                node.serving()
                    .is_some_and(|serving| serving.batcher.heard_start(copy.id) == Some(copy.start_id))
            };
            if let Some(node) = self.nodes.iter().find(has_heard_it) {
                let what = format!("node {} reads the messages of a copy of node {}", node.id, copy.id);
                return Err(Violation::new(STAY_OUT, what));
            }
        }
        Ok(())
    }
}
