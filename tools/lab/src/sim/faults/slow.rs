//! Disks and links that are slow during a whole run. The cluster must get a leader all the same, and keep it.

use super::fault;
use crate::sim::cluster::Cluster;
use crate::sim::node::SimNode;
use crate::sim::plan::{Feature, Plan};
use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::base::ids::{LogIndex, Offset};

/// The slowest disks and links with which a cluster must work.
pub const FLUSH_MAX_NS: u64 = 400 * NS_PER_MS;
pub const LINK_MAX_NS: u64 = 100 * NS_PER_MS;
/// Several flushes of one turn count as one here. In a real node, each of them shows that the disk has not stalled.
const STALL_LIMIT_NS: u64 = 2 * NS_PER_S;
/// Slow nodes reply late.
const CLIENT_TIMEOUT_NS: u64 = 3 * NS_PER_S;

/// What the disk of a node has done so far.
#[derive(Clone, Copy)]
pub struct DiskWork {
    pub syncs: u64,
    pub flushed: LogIndex,
}

impl DiskWork {
    #[must_use]
    pub fn of(node: &SimNode) -> Self {
        let flushed = node.serving().map_or(LogIndex::ZERO, |serving| serving.writer.store().flushed_index());
        Self { syncs: node.disk.syncs(), flushed }
    }
}

impl Cluster {
    /// The end of the longest log.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        let ends = self.nodes.iter().filter_map(|node| Some(node.serving()?.batcher.raft().last_id().index));
        ends.max().unwrap_or_default()
    }

    /// The offset after the last event of the longest log.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        let ends =
            self.nodes.iter().filter_map(|node| Some(node.serving()?.batcher.producers().tail_next_offset()));
        ends.max().unwrap_or_default()
    }

    /// Whether a node has caught up with `end` as fast as its slow disk can, in the `period_ns` since `before`. Each segment
    /// needs several flushes, and simulated segments are small. So a long log can take minutes.
    #[must_use]
    pub fn is_limited_by_disk(&self, before: &[DiskWork], end: LogIndex, period_ns: u64) -> bool {
        self.nodes.iter().zip(before).any(|(node, before)| {
            let now = DiskWork::of(node);
            let busy_ns = now.syncs.saturating_sub(before.syncs) * node.flush_ns;
            before.flushed < now.flushed.min(end) && busy_ns >= period_ns / 10 * 8
        })
    }

    /// Some runs have slow disks, slow links or both.
    pub fn draw_slowness(&mut self, plan: &Plan) {
        if plan.has(Feature::SlowDisks) {
            let mut prng = plan.generator("slow disks");
            let flushes_ns: Vec<u64> = (0..self.nodes.len())
                .map(|_| if prng.chance(600_000) { prng.between(50 * NS_PER_MS, FLUSH_MAX_NS) } else { 0 })
                .collect();
            self.slow_disks(&flushes_ns);
        }
        if let Some(standby) = plan.shape.standby {
            self.world.borrow_mut().far_host =
                Some((standby.0, plan.generator("line").between(1, 20) * NS_PER_MS));
        }
        if plan.has(Feature::SlowLinks) {
            self.slow_links(plan.generator("slow links").between(20 * NS_PER_MS, LINK_MAX_NS));
        }
    }

    /// Makes each flush take this long, by node.
    pub fn slow_disks(&mut self, flushes_ns: &[u64]) {
        for (node, flush_ns) in self.nodes.iter_mut().zip(flushes_ns) {
            node.flush_ns = *flush_ns;
        }
        let election = &mut self.shape.election;
        election.disk_stall_limit_ns = election.disk_stall_limit_ns.max(STALL_LIMIT_NS);
        self.world.borrow_mut().client_timeout_ns = CLIENT_TIMEOUT_NS;
        self.adversary.count(fault::SLOW_DISKS);
    }

    /// Makes everything between nodes take this much longer.
    pub fn slow_links(&mut self, delay_ns: u64) {
        self.world.borrow_mut().peer_delay_ns = delay_ns;
        self.world.borrow_mut().client_timeout_ns = CLIENT_TIMEOUT_NS;
        self.adversary.count(fault::SLOW_LINKS);
    }
}
