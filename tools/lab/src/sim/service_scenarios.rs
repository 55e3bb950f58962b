//! Scenarios in which the service of one node gets another state than the others.

use super::cluster::Cluster;
use super::node::Crash;
use super::plan::{Feature, generator};
use super::profile::Profile;
use super::report::Violation;
use tercet::base::ids::LogIndex;
use tercet::base::service::{ServiceCondition, ServiceKind as Kind};

pub(super) const WRONG_NODE: Profile = Profile {
    name: "wrong-node",
    about: "the service of one node skips an event, and then all nodes restart in turn",
    features: &[Feature::Service],
    adjust: |plan| {
        let limits = &mut plan.shape.batcher.service;
        limits.growth_bytes_min = 16 << 10;
        limits.read_bytes = 64 << 10;
        limits.kept_bytes = 64 << 20;
        plan.publishers.truncate(1);
    },
    script: Some(skip_event),
    reaches: &["service_state_saved", "service_state_loaded"],
    ..Profile::PLAIN
};

/// The first entry that the oldest valid snapshot of all nodes lacks. `None` unless each node's service has passed it.
fn find_common_snapshot(cluster: &Cluster) -> Option<LogIndex> {
    let of_nodes = cluster.nodes.iter().map(|node| {
        let batcher = &node.serving()?.batcher;
        let saved = batcher.producers().service()?.saved;
        let report = batcher.service_report(Kind::Program);
        let has_passed = report.condition == ServiceCondition::Running && report.index > saved.next_index;
        (has_passed && saved.first_part > LogIndex::ZERO).then_some(saved.next_index)
    });
    of_nodes.min().flatten()
}

fn reach_next_snapshot(cluster: &mut Cluster) -> Result<(), Violation> {
    let applied = cluster.nodes.iter().filter_map(|node| Some(node.serving()?.batcher.applied().index)).max();
    // Services can hang for seconds, and a snapshot that no majority confirms is followed by a pause.
    cluster.watch(20 * cluster.shape.batcher.service.save_pause_ns, |cluster| {
        find_common_snapshot(cluster) > applied
    })?;
    cluster.reach("a later snapshot", |cluster| find_common_snapshot(cluster) > applied)
}

fn skip_event(cluster: &mut Cluster) -> Result<(), Violation> {
    let Some((_, record)) = cluster.shape.service.clone() else { return Ok(()) };
    reach_next_snapshot(cluster)?;
    let wrong = generator(cluster.now_ns(), "wrong node").below(cluster.nodes.len() as u64) as usize;
    record.skip_next_event(cluster.nodes[wrong].id);
    cluster.reach("a wrong state", |_| record.is_wrong_node_right() == Some(false))?;
    for place in 0..cluster.nodes.len() {
        reach_next_snapshot(cluster)?;
        let now_ns = cluster.now_ns();
        cluster.nodes[place].crash(Crash::Killed);
        cluster.nodes[place].restart_at_ns = Some(now_ns);
    }
    reach_next_snapshot(cluster)?;
    cluster.reach("the majority's state on the wrong node", |_| record.is_wrong_node_right() == Some(true))
}
