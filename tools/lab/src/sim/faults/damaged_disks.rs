//! Lists the nodes whose disks have lost or damaged something, so that the adversary never damages more disks than a
//! quorum can repair. A node leaves the list when its disk is intact again, or when the cluster has accepted its new
//! incarnation as a voter.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::sim::node::{DATA_DIR, Serving, Shape, SimNode};
use tercet::backup::{find_damage, gaps_before, open_archive};
use tercet::base::ids::{Incarnation, NodeId};
use tercet::log;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Damage {
    pub path: PathBuf,
    pub position: u64,
    /// The damaged contents; empty if the range cannot be read.
    pub bytes: Vec<u8>,
    /// The range is rewritten regularly. It counts as repaired only when these bytes are gone, even if another copy
    /// replaces it.
    pub must_go: bool,
    /// For damage that looks like a torn write. It counts as repaired only when the node has restarted after this
    /// start and its unconfirmed tail is settled.
    pub settles_after: Option<u64>,
}

pub struct DamagedDisks {
    minority: usize,
    /// Replaced disks, until a committed configuration has their incarnations as voters.
    lost: BTreeMap<usize, Incarnation>,
    damaged: BTreeMap<usize, Damage>,
    /// The node whose disk was rolled back, until that is replaced.
    rolled_back: Option<usize>,
}

impl DamagedDisks {
    #[must_use]
    pub fn new(voters_min: u16) -> Self {
        let minority = usize::from(voters_min).saturating_sub(1) / 2;
        Self { minority, lost: BTreeMap::new(), damaged: BTreeMap::new(), rolled_back: None }
    }

    /// Whether the adversary has left this node's disk intact.
    #[must_use]
    pub fn is_whole(&self, place: usize) -> bool {
        !self.lost.contains_key(&place)
            && !self.damaged.contains_key(&place)
            && self.rolled_back != Some(place)
    }

    /// Whether all disks are intact.
    #[must_use]
    pub fn is_clear(&self) -> bool {
        self.lost.is_empty() && self.damaged.is_empty() && self.rolled_back.is_none()
    }

    /// Whether a quorum keeps everything that it acknowledged if this node's disk is damaged too. With
    /// `counts_doubt`, nodes that have lost their page cache, or will soon, count as damaged.
    #[must_use]
    pub fn can_damage(&self, nodes: &[SimNode], place: usize, counts_doubt: bool) -> bool {
        // The other nodes must remember the newest start of the node that was rolled back.
        if self.rolled_back.is_some() {
            return false;
        }
        let impaired = |at: usize, node: &SimNode| {
            let in_doubt = || node.is_recovering() || node.disk.has_plan();
            at == place || !self.is_whole(at) || (counts_doubt && in_doubt())
        };
        nodes.iter().enumerate().filter(|(at, node)| impaired(*at, node)).count() <= self.minority
    }

    pub const fn add_rolled_back(&mut self, place: usize) {
        self.rolled_back = Some(place);
    }

    #[must_use]
    pub fn is_rolled_back(&self, place: usize) -> bool {
        self.rolled_back == Some(place)
    }

    pub fn add_replaced(&mut self, place: usize, incarnation: Incarnation) {
        self.rolled_back.take_if(|rolled_back| *rolled_back == place);
        self.damaged.remove(&place);
        self.lost.insert(place, incarnation);
    }

    pub fn add_damaged(&mut self, place: usize, damage: Damage) {
        self.damaged.insert(place, damage);
    }

    /// The replaced disks that the operator must still make members.
    #[must_use]
    pub fn to_replace(&self) -> Vec<(NodeId, Incarnation)> {
        self.lost.iter().map(|(place, incarnation)| (NodeId(*place as u16 + 1), *incarnation)).collect()
    }

    /// The faults are over, so damaged ranges that another copy replaces need not be rewritten.
    pub fn end_faults(&mut self) {
        self.damaged.values_mut().for_each(|damage| damage.must_go = false);
    }

    /// Removes the nodes whose disks are intact again.
    pub fn refresh(&mut self, nodes: &[SimNode], shape: &Shape) {
        self.lost.retain(|place, incarnation| {
            !(has_joined(nodes, nodes[*place].id, *incarnation) && has_intact_archive(&nodes[*place]))
        });
        self.damaged.retain(|place, damage| !is_repaired(&nodes[*place], damage, shape));
    }

    #[must_use]
    pub fn describe(&self) -> String {
        let lost = self
            .lost
            .keys()
            .map(|place| format!("node {} has a replaced disk that is no voter yet", place + 1));
        let damaged = self.damaged.iter().map(|(place, damage)| {
            format!("node {} is damaged at {} of {}", place + 1, damage.position, damage.path.display())
        });
        let rolled_back = self.rolled_back.map(|place| format!("node {} was rolled back", place + 1));
        lost.chain(damaged).chain(rolled_back).collect::<Vec<_>>().join(", ")
    }
}

/// Whether a committed configuration has this incarnation of the node as a voter or a standby node.
fn has_joined(nodes: &[SimNode], node: NodeId, incarnation: Incarnation) -> bool {
    nodes.iter().filter_map(SimNode::serving).any(|serving| {
        let committed = serving.batcher.configurations().committed();
        let is_named = committed.member(node).is_some_and(|member| member.incarnation == incarnation);
        is_named && (committed.is_voter(node) || committed.is_standby(node))
    })
}

/// Whether the data directory can be read completely and the damaged bytes are gone.
fn is_repaired(node: &SimNode, damage: &Damage, shape: &Shape) -> bool {
    if damage.bytes.is_empty() && node.disk.has_read_errors(&damage.path) {
        return false;
    }
    // An unconfirmed tail still depends on another disk.
    let is_settled = |serving: &Serving| serving.batcher.raft().unconfirmed_tail().is_none();
    if !node.serving().is_some_and(is_settled) {
        return false;
    }
    if damage.settles_after.is_some_and(|start_count| {
        node.start_count <= start_count || node.serving().is_none() || node.is_recovering()
    }) {
        return false;
    }
    if damage.must_go && node.disk.peek(&damage.path, damage.position, damage.bytes.len()) == damage.bytes {
        return false;
    }
    // Reading the whole log costs most, so it comes last.
    has_intact_archive(node)
        && log::verify(&node.disk.snapshot(0), Path::new(DATA_DIR), &shape.log_options(), &mut |_, _| {})
            .is_ok()
}

/// Whether the node has an intact copy of each kept event before its log.
fn has_intact_archive(node: &SimNode) -> bool {
    let Some(serving) = node.serving() else { return false };
    let rules = serving.batcher.archive_rules();
    let log_start = serving.batcher.log_start_offset();
    let history = &serving.batcher.configurations().committed().history;
    let is_intact = || {
        let mut archive =
            open_archive(node.disk.snapshot(0), Path::new(DATA_DIR), Arc::clone(rules), history).ok()?;
        // The node notices a deleted file only when it reads it.
        let is_known = archive.gaps() == node.serving()?.reader.archive().gaps();
        Some(
            is_known
                && find_damage(&mut archive).ok()?.is_empty()
                && gaps_before(&archive, log_start).is_empty(),
        )
    };
    rules.rules.is_empty() || (node.has_whole_archive() && is_intact() == Some(true))
}
