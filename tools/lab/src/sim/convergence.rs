//! Whether a cluster has finished its work after the faults.

use super::cluster::Cluster;
use super::invariants::{FAR_NS, is_erased};
use super::node::Serving;
use super::program::Program;
use super::workload::Backup;
use tercet::base::ids::{Incarnation, NodeId, Offset};

impl Cluster {
    /// A follower of which the leader does not know whether it has subscribers.
    fn find_unknown_subscribers(&self, leader: &Serving) -> Option<NodeId> {
        self.nodes.iter().enumerate().find_map(|(place, node)| {
            let has_subscribers = node.serving()?.batcher.has_subscribers();
            let is_known = leader.batcher.awaits_commits(node.id)? == has_subscribers;
            (!is_known && !self.faulty.contains(&place)).then_some(node.id)
        })
    }

    /// Whether a node's log ends with erased events from `first` on. A subscriber that begins after their erasure never gets them.
    fn is_rest_erased(&self, place: usize, first: Offset) -> bool {
        let Some(applied) = self.nodes[place].serving().map(|it| it.batcher.applied()) else { return false };
        let find = |chain: u64| self.nodes.iter().find_map(|node| node.appended.get(&chain));
        let backwards = std::iter::successors(find(applied.chain), |entry| find(entry.header().prev_chain));
        let mut erased_count = 0;
        for events in backwards.filter_map(|entry| entry.events().ok()) {
            for (offset, event) in events.iter().filter(|(offset, _)| *offset >= first) {
                if !is_erased(&self.archives.erasures, &event, offset) {
                    return false;
                }
                erased_count += 1;
            }
            if first.plus(erased_count) >= applied.next_offset {
                break;
            }
        }
        first.plus(erased_count) == applied.next_offset
    }

    /// Whether another node cannot continue without the faulty ones: to settle its unconfirmed tail, to repair its
    /// disk, or because all voters of a new cluster must connect first.
    #[must_use]
    pub fn needs_faulty_nodes(&self) -> bool {
        let others = self.nodes.iter().enumerate().filter(|(place, _)| !self.faulty.contains(place));
        others.into_iter().any(|(place, node)| {
            let claims_or_waits = node.serving().is_some_and(|serving| {
                serving.batcher.raft().unconfirmed_tail().is_some()
                    || serving
                        .batcher
                        .configurations()
                        .newest()
                        .voters
                        .iter()
                        .any(|voter| voter.incarnation == Incarnation(0))
            });
            node.is_repairing() || !self.adversary.damaged_disks.is_whole(place) || claims_or_waits
        })
    }

    /// Whether everything sent is acknowledged, and all nodes and subscribers have the same complete log. Nodes that
    /// stay faulty don't count.
    #[must_use]
    pub fn is_converged(&self) -> bool {
        self.unfinished().is_none()
    }

    #[must_use]
    pub fn unfinished(&self) -> Option<String> {
        if let Some(publisher) = self.publishers.iter().find(|publisher| !publisher.is_done()) {
            return Some(publisher.describe());
        }
        // A gateway only waits for its clients, so all programs are named.
        let unfinished = Vec::from_iter(self.programs.iter().filter_map(Program::find_unfinished));
        if !unfinished.is_empty() {
            return Some(unfinished.join("; "));
        }
        if !self.adversary.damaged_disks.is_clear() {
            return Some(self.adversary.damaged_disks.describe());
        }
        let mut ends = Vec::new();
        let is_faulty = |place: usize| self.faulty.contains(&place);
        for (_, node) in self.nodes.iter().enumerate().filter(|(place, _)| !is_faulty(*place)) {
            if node.is_repairing() {
                return Some(format!("node {} is in repair", node.id));
            }
            let Some(serving) = node.serving() else { return Some(format!("node {} is down", node.id)) };
            let raft = serving.batcher.raft();
            // The log writer may still have to carry out a truncation; its flushed index then refers to the old log.
            let store = serving.writer.store();
            let flushed = store.flushed_index();
            let is_of_this_log = store.generation() == raft.log_generation();
            let last = raft.last_id().index;
            if serving.batcher.applied().index != last || flushed != last || !is_of_this_log {
                return Some(format!(
                    "node {} ({:?}, term {}, leader {:?}) has {} appended, {flushed} flushed, {} committed",
                    node.id,
                    raft.role(),
                    raft.term(),
                    raft.leader(),
                    raft.last_id(),
                    raft.commit_index()
                ));
            }
            ends.push((raft.last_id(), raft.leader(), serving.batcher.producers().tail_next_offset()));
        }
        if ends.windows(2).any(|pair| pair[0] != pair[1]) || ends.iter().any(|end| end.1.is_none()) {
            return Some(format!("nodes disagree on (last entry, leader, next offset): {ends:?}"));
        }
        let &(last, leader, next_offset) = ends.first()?;
        let leader = leader.and_then(|leader| self.nodes.iter().find(|node| node.id == leader)?.serving());
        if let Some(peer) = leader.and_then(|leader| self.find_unknown_subscribers(leader)) {
            return Some(format!("the leader does not know whether node {peer} has subscribers"));
        }
        let late_ns = leader.and_then(|leader| leader.batcher.measure_lateness_ns());
        if let Some(late_ns) = late_ns.filter(|late_ns| *late_ns > -i128::from(FAR_NS / 2)) {
            return Some(format!("the next row has been due for {late_ns} ns"));
        }
        if let Some(unfinished) = self.find_unfinished_service().or_else(|| self.find_unfinished_archive()) {
            return Some(unfinished);
        }
        if let Some(copied) = self.backup.as_ref().map(Backup::last_index)
            && copied != Some(last.index)
        {
            return Some(format!("the backup ends at {copied:?}; the log ends at {last}"));
        }
        let expected = |place: usize| {
            self.archives.history.pass_jumps(self.subscribers[place].record().last_read.next())
        };
        let late = (0..self.subscribers.len()).find(|&at| {
            !is_faulty(at) && expected(at) != next_offset && !self.is_rest_erased(at, expected(at))
        });
        late.map(|place| {
            let at = expected(place);
            format!(
                "the subscriber of node {} expects offset {at}; the log's next offset is {next_offset}",
                place + 1
            )
        })
    }
}
