//! The worst case for committed entries. A minority falls behind. Then one of the up-to-date nodes goes down, and the
//! other up-to-date nodes are cut off. The minority and the node that went down are now a quorum. If that node has
//! forgotten the newest committed entries, they are lost.

use super::{Adversary, Crash, fault};
use crate::sim::net::{Host, SharedWorld};
use crate::sim::node::SimNode;
use tercet::base::clock::NS_PER_MS;
use tercet::raft::Role;

/// The nodes of a case that has begun, by place.
pub(super) struct Corner {
    behind: Vec<usize>,
    shared: usize,
}

/// Cuts these nodes off from all others, but not from each other.
pub fn isolate(world: &SharedWorld, nodes: &[SimNode], places: &[usize]) {
    let hosts = |inside: bool| -> Vec<Host> {
        let of_side = nodes.iter().enumerate().filter(|(at, _)| places.contains(at) == inside);
        of_side.map(|(_, node)| node.host()).collect()
    };
    let inside = hosts(true);
    let outside = hosts(false);
    let mut world = world.borrow_mut();
    for one in &inside {
        for other in &outside {
            world.set_cut(*one, *other, true);
            world.set_cut(*other, *one, true);
        }
    }
}

impl Adversary {
    /// The first step: cuts off a minority without the leader, so that it falls behind.
    pub(super) fn begin_corner(&mut self, now_ns: u64, world: &SharedWorld, nodes: &[SimNode]) {
        let leads = |node: &SimNode| {
            node.serving().is_some_and(|serving| serving.batcher.raft().role() == Role::Leader)
        };
        let mut others: Vec<usize> = (0..nodes.len()).filter(|at| !leads(&nodes[*at])).collect();
        let minority = nodes.len().saturating_sub(1) / 2;
        if minority == 0 || others.len() + 1 != nodes.len() {
            return;
        }
        for last in (1..others.len()).rev() {
            others.swap(last, self.prng.below(last as u64 + 1) as usize);
        }
        let behind = others.split_off(others.len() - minority);
        let Some(shared) = others.pop() else { return };
        world.borrow_mut().heal_all();
        isolate(world, nodes, &behind);
        // Either by a few entries, which the node that goes down may lose, or by many.
        let most_ns = if self.prng.chance(500_000) { 8 * NS_PER_MS } else { 400 * NS_PER_MS };
        self.next_ns = now_ns + self.prng.between(NS_PER_MS / 10, most_ns);
        self.heal_at_ns = Some(self.next_ns);
        self.corner = Some(Corner { behind, shared });
    }

    /// The second step: cuts off the other up-to-date nodes and stops the shared one.
    pub(super) fn finish_corner(
        &mut self,
        now_ns: u64,
        world: &SharedWorld,
        nodes: &mut [SimNode],
        corner: &Corner,
    ) {
        let Corner { behind, shared } = corner;
        self.next_ns = now_ns + self.prng.between(NS_PER_MS, 2 * self.plan.every_ns);
        self.heal_at_ns = Some(now_ns + self.prng.between(200 * NS_PER_MS, 2500 * NS_PER_MS));
        world.borrow_mut().heal_all();
        let left: Vec<usize> = behind.iter().copied().chain([*shared]).collect();
        isolate(world, nodes, &left);
        if self.is_enabled(fault::LATE_REPORTS) && self.prng.chance(500_000) {
            // These nodes learn of their own flushes only after a new leader has truncated the flushed entries.
            for place in (0..nodes.len()).filter(|place| !left.contains(place)) {
                nodes[place].report_delay_ns = self.prng.between(NS_PER_MS, 4000 * NS_PER_MS);
            }
            self.count(fault::LATE_REPORTS);
        }
        let may_lose = self.damaged_disks.can_damage(nodes, *shared, !self.is_durable);
        if may_lose && super::disk::all_incarnations_pinned(nodes) && self.prng.chance(500_000) {
            self.rot_tail(now_ns, nodes, *shared);
        }
        if nodes[*shared].serving().is_some() {
            let power = self.is_durable || may_lose;
            self.crash_node(
                now_ns,
                &mut nodes[*shared],
                if power { Crash::PowerLost } else { Crash::Killed },
            );
        }
        nodes[*shared].restart_at_ns = Some(now_ns + self.prng.between(NS_PER_MS, 100 * NS_PER_MS));
        self.count(fault::CORNERED);
    }
}
