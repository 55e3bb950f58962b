//! A leader that has entries which nobody else has, and only on its disk. When that disk hangs, the other nodes must continue
//! without it.

use super::corner::isolate;
use crate::sim::cluster::{Cluster, LATE_EVENTS};
use crate::sim::coverage::rare;
use crate::sim::node::{Crash, SimNode};
use crate::sim::report::Violation;
use crate::sim::workload::Publisher;
use tercet::base::clock::NS_PER_MS;

/// Less than a leader without connections keeps its role.
const ALONE_NS: u64 = 100 * NS_PER_MS;
/// Events that each publisher sends it then. Together they are too large for most caches.
const EVENTS: u64 = 200;

fn leads(node: &SimNode) -> bool {
    node.serving().is_some_and(|serving| serving.batcher.raft().is_leader())
}

impl Cluster {
    /// Stalls the disk of a leader that has to read old entries for its followers. Returns false if there is none within a
    /// second.
    ///
    /// # Errors
    /// An invariant does not hold meanwhile.
    pub fn stall_reading_leader(&mut self) -> Result<bool, Violation> {
        if self.shape.changes_members() || self.shape.nodes < 3 || !self.adversary.damaged_disks.is_clear() {
            return Ok(false);
        }
        self.let_leader_write_alone()?;
        let reads = |node: &SimNode| node.serving().is_some_and(|serving| serving.batcher.owes_old_entries());
        self.watch(1_000 * NS_PER_MS, |cluster| cluster.nodes.iter().any(reads))?;
        let Some(place) = self.nodes.iter().position(reads) else { return Ok(false) };
        self.nodes[place].stalled_until_ns = u64::MAX;
        self.faulty = vec![place];
        self.coverage.count(rare::READING_LEADER_STALLED);
        self.publishers.iter_mut().for_each(|publisher| publisher.publish_more(LATE_EVENTS));
        Ok(true)
    }

    /// Cuts off a leader while it appends entries. Then all nodes restart. A majority
    /// with this node starts first, so it must lead again.
    fn let_leader_write_alone(&mut self) -> Result<(), Violation> {
        self.advance(self.now_ns() + 1_000 * NS_PER_MS, |cluster| cluster.nodes.iter().any(leads))?;
        let Some(place) = self.nodes.iter().position(leads) else { return Ok(()) };
        isolate(&self.world, &self.nodes, &[place]);
        self.publishers.iter_mut().for_each(|publisher| publisher.publish_more(EVENTS));
        self.advance(self.now_ns() + ALONE_NS, |_| false)?;
        // With slow disks, so many events would need minutes.
        self.publishers.iter_mut().for_each(Publisher::stop_new_events);
        self.world.borrow_mut().heal_all();
        let now_ns = self.now_ns();
        let majority = self.nodes.len() / 2 + 1;
        for at in 0..self.nodes.len() {
            let is_first = (at + self.nodes.len() - place) % self.nodes.len() < majority;
            self.nodes[at].crash(Crash::Killed);
            self.nodes[at].restart_at_ns = Some(now_ns + if is_first { 1 } else { 1_000 } * NS_PER_MS);
        }
        Ok(())
    }
}
