//! A program that reaches the nodes only through a load balancer.

use super::cluster::{Cluster, LIBRARY, PUBLISHERS};
use super::coverage::rare;
use super::net::BALANCER;
use super::node::Crash;
use super::plan::Feature;
use super::profile::Profile;
use super::report::Violation;
use tercet::base::clock::NS_PER_S;

const ROUNDS: usize = 6;
/// Enough for about 40 dials of the balancer.
const LIMIT_NS: u64 = 6 * NS_PER_S;

pub(super) const BALANCED: &[Profile] = &[Profile {
    name: "balancer",
    about: "a publisher knows only a load balancer, while leaders are killed or cut off",
    features: &[Feature::Library],
    adjust: |plan| plan.publishers.truncate(1),
    script: Some(change_leaders),
    reaches: &[rare::LIBRARY_ACKNOWLEDGED],
    ..Profile::PLAIN
}];

fn change_leaders(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.world.borrow_mut().only_server = Some((PUBLISHERS + LIBRARY, BALANCER));
    let acknowledged = |cluster: &Cluster| cluster.programs[0].record().acknowledged;
    for round in 0..ROUNDS {
        let leader = cluster.reach_leader()?;
        if round % 2 == 0 {
            cluster.nodes[leader].crash(Crash::Killed);
            cluster.nodes[leader].restart_at_ns = Some(cluster.now_ns() + NS_PER_S / 2);
        } else {
            cluster.isolate_only(leader);
        }
        cluster.run_for(NS_PER_S)?;
        let before = acknowledged(cluster);
        cluster.watch(LIMIT_NS, |cluster| acknowledged(cluster) > before)?;
        if acknowledged(cluster) == before {
            let what = format!("no acknowledgement after sequence {before}");
            return Err(Violation::new("clients find the leader behind a balancer", what));
        }
        cluster.world.borrow_mut().heal_all();
    }
    Ok(())
}
