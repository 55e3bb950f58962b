//! Some runs lose the whole cluster at the end, and restore it from its standby node, or from the backup that was made during the
//! run. The restored cluster has faults too. All invariants go on: it has every event that the old one acknowledged.

use std::path::Path;

use super::cluster::Cluster;
use super::coverage::rare;
use super::disk::SimDisk;
use super::node::DATA_DIR;
use super::report::Violation;
use super::run::advance_until;
use super::workload::Publisher;
use tercet::backup::{Point, Until, read_options};
use tercet::base::clock::NS_PER_MS;
use tercet::lifecycle::NodeFailure;
use tercet::log;

/// Simulated time with faults after a restore.
const SAFETY_NS: u64 = 1_500 * NS_PER_MS;

pub(super) fn as_violation(error: NodeFailure) -> Violation {
    Violation::new("backups and standby nodes can be restored", error.to_string())
}

impl Cluster {
    /// All nodes become the voters of a new cluster. Returns the last entry that it has of the copy.
    pub(super) fn restore_all(&mut self, copy: &SimDisk, until: Until) -> Result<Point, Violation> {
        self.shape.founders = self.shape.nodes;
        self.shape.standby = None;
        self.shape.has_upgrades = false;
        let shape = self.shape.clone();
        let mut last = None;
        for node in &mut self.nodes {
            let restored = node.restore(copy, until, &shape).map_err(as_violation)?;
            self.shape.cluster_id = restored.configuration.cluster_id;
            last = Some(restored.last);
        }
        self.world.borrow_mut().replace_cluster();
        self.world.borrow_mut().far_host = None;
        // A restore keeps all topics, and any node can lack a part of the archive for a while.
        self.world.borrow_mut().causes.has_bad_disks = true;
        self.coverage.count(rare::RESTORED);
        Ok(last.expect("a cluster has a node"))
    }

    /// Replaces all disks, and begins again with what the backup contains.
    pub(super) fn lose_and_restore(&mut self) -> Result<(), Violation> {
        let Some(backup) = self.backup.take() else { return Ok(()) };
        let copy = match self.copy_standby() {
            Some(copy) => copy,
            None => {
                let copy = backup.write(self.shape.cluster_id).map_err(as_violation)?;
                self.copy_archive(&copy).map(|()| copy).map_err(as_violation)?
            }
        };
        // A standby node doesn't record at once that its last entries are committed.
        let report = log::verify(&copy, Path::new(DATA_DIR), &read_options(), &mut |_, _| ());
        let last = report.map_err(|error| as_violation(error.into()))?.last;
        self.restore_all(&copy, Until::Index(last.index))?;
        self.invariants.note_restored();
        let now_ns = self.now_ns();
        self.adversary.begin_again(now_ns, &self.shape);
        self.publishers.iter_mut().for_each(Publisher::resume);
        self.programs.iter().for_each(|program| program.record_mut().is_stopping = false);
        self.advance(now_ns + SAFETY_NS, |_| false)?;
        self.end_faults();
        advance_until(self, "after the last fault of the restored cluster", Self::is_converged)?;
        // Two voters lose their quorum with one disk.
        if self.nodes.len() > 2 {
            advance_until(self, "after a restore", Self::all_nodes_vote)?;
            // The new disk first gets the entries of the old cluster.
            self.lose_last_disk();
            advance_until(self, "after the loss of a disk of the restored cluster", Self::is_converged)?;
        }
        Ok(())
    }
}
