//! Some runs lose the whole cluster at the end, and restore it from the backup that was made during the run. The restored
//! cluster has faults too. All invariants go on: it has every event that the old one acknowledged.

use super::cluster::Cluster;
use super::coverage::rare;
use super::report::Violation;
use super::run::advance_until;
use super::workload::Publisher;
use tercet::base::clock::NS_PER_MS;
use tercet::node::NodeFailure;

/// Simulated time with faults after a restore.
const SAFETY_NS: u64 = 1_500 * NS_PER_MS;

impl Cluster {
    /// Replaces all disks, and begins again with what the backup contains.
    pub(super) fn lose_and_restore(&mut self) -> Result<(), Violation> {
        let Some(backup) = self.backup.take() else { return Ok(()) };
        let broken = |error: NodeFailure| Violation::new("backups can be restored", error.to_string());
        let copy = backup.write(self.shape.cluster_id).map_err(broken)?;
        (self.shape.founders, self.shape.has_upgrades) = (self.shape.nodes, false);
        let (shape, now_ns) = (self.shape.clone(), self.now_ns());
        for node in &mut self.nodes {
            let restored = node.restore(&copy, &shape).map_err(broken)?;
            self.shape.cluster_id = restored.cluster_id;
        }
        self.world.borrow_mut().replace_cluster();
        self.coverage.count(rare::RESTORED);
        self.invariants.note_restored();
        self.adversary.begin_again(now_ns, &self.shape);
        self.publishers.iter_mut().for_each(Publisher::resume);
        self.programs.iter().for_each(|program| program.record_mut().is_stopping = false);
        self.advance(now_ns + SAFETY_NS, |_| false)?;
        self.end_faults();
        advance_until(self, "after the last fault of the restored cluster", Self::is_converged)?;
        if self.nodes.len() > 1 {
            advance_until(self, "after a restore", Self::all_nodes_vote)?;
            // The new disk first gets the entries of the old cluster.
            self.lose_last_disk();
            advance_until(self, "after the loss of a disk of the restored cluster", Self::is_converged)?;
        }
        Ok(())
    }
}
