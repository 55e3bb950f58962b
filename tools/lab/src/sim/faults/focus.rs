//! Some runs repeat one sequence of faults. Random faults form each of these only once in thousands of runs.

use rustix::io::Errno;

use super::corner::isolate;
use super::{Adversary, Crash, fault};
use crate::sim::net::SharedWorld;
use crate::sim::node::SimNode;
use tercet::base::clock::NS_PER_MS;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Focus {
    /// In a `memory` cluster, the power fails when a new segment begins. The node could not prepare its file before.
    NewSegments,
    /// The first entries after a clean stop are damaged.
    CleanStops,
    /// A disk is rolled back, and all other nodes restart before they meet that node.
    Rollbacks,
    /// The leader is cut off with uncommitted entries, and the next one soon deletes its own at these places.
    Checkpoints,
    /// Each new leader is soon cut off with a minority, and the one before it returns.
    DeposedLeaders,
}

impl Focus {
    pub const ALL: [Self; 5] =
        [Self::NewSegments, Self::CleanStops, Self::Rollbacks, Self::Checkpoints, Self::DeposedLeaders];
}

impl Adversary {
    pub(super) fn inject_focused(
        &mut self,
        focus: Focus,
        now_ns: u64,
        world: &SharedWorld,
        nodes: &mut [SimNode],
    ) {
        let place = self.prng.below(nodes.len() as u64) as usize;
        let soon_ns = now_ns + self.prng.between(NS_PER_MS, 30 * NS_PER_MS);
        self.next_ns = now_ns + self.prng.between(100 * NS_PER_MS, 300 * NS_PER_MS);
        match focus {
            Focus::NewSegments => {
                let may_lose_power = self.damaged_disks.can_damage(nodes, 0, true);
                let node = &mut nodes[0];
                if node.space_at_ns.take().is_none() {
                    node.disk.refuse_files(Some(Errno::MFILE));
                    node.space_at_ns = Some(self.next_ns + NS_PER_MS);
                    return self.count(fault::FILES_REFUSED);
                }
                node.disk.refuse_files(None);
                if may_lose_power {
                    node.disk.crash_after_rename();
                }
            }
            Focus::CleanStops => {
                self.stop_node(now_ns, nodes, place);
                nodes[place].restart_at_ns = Some(soon_ns);
            }
            Focus::Rollbacks => {
                let before = self.counts.get(fault::ROLLED_BACK).copied();
                self.roll_back_disk(now_ns, nodes);
                let is_rolled_back = self.counts.get(fault::ROLLED_BACK).copied() != before;
                for (at, node) in nodes.iter_mut().enumerate() {
                    if node.running.is_some() && (is_rolled_back || at == place) {
                        self.crash_node(now_ns, node, Crash::Killed);
                        node.restart_at_ns = Some(soon_ns);
                        self.count(fault::KILL);
                    }
                }
            }
            Focus::Checkpoints => {
                let leads =
                    |node: &SimNode| node.serving().is_some_and(|serving| serving.batcher.raft().is_leader());
                let Some(leader) = nodes.iter().position(leads).filter(|_| self.heal_at_ns.is_none()) else {
                    return;
                };
                isolate(world, nodes, &[leader]);
                self.heal_at_ns = Some(now_ns + self.prng.between(300 * NS_PER_MS, 1200 * NS_PER_MS));
                self.count(fault::PARTITION_FULL);
            }
            Focus::DeposedLeaders => {
                self.next_ns = now_ns + self.prng.between(NS_PER_MS, 60 * NS_PER_MS);
                let term = |node: &SimNode| {
                    let raft = node.serving()?.batcher.raft();
                    raft.is_leader().then(|| raft.term())
                };
                let leaders = nodes.iter().enumerate().filter_map(|(at, node)| Some((term(node)?, at)));
                let Some((_, leader)) = leaders.max().filter(|_| self.prng.chance(300_000)) else { return };
                let mut minority = vec![leader];
                minority.extend((nodes.len() > 3).then_some(place));
                world.borrow_mut().heal_all();
                isolate(world, nodes, &minority);
                self.count(fault::PARTITION_FULL);
            }
        }
    }
}
