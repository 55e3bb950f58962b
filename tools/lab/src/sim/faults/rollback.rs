//! Data directories that go back to an earlier copy, like a virtual machine restored from a snapshot. The other nodes
//! notice this only if they remember a later start of the node, so only such cases are tested.

use std::path::Path;

use super::disk::all_incarnations_pinned;
use super::{Adversary, fault};
use crate::sim::disk::SimDisk;
use crate::sim::node::{DATA_DIR, SimNode};
use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::{NodeId, StartId};
use tercet::log::StoredHardState;
use tercet::log::hard_state::{SlotFound, choose_slot};
use tercet::log::layout::{BLOCK_BYTES, HARD_STATE_NAME};

impl Adversary {
    /// Sometimes copies the disk of a node that has just stopped.
    pub(super) fn copy_disk(&mut self, node: &mut SimNode) {
        if node.copy.is_none() && self.is_enabled(fault::ROLLED_BACK) && self.prng.chance(300_000) {
            node.copy = Some(node.disk.snapshot(self.prng.next_u64()));
        }
    }

    pub(super) fn roll_back_disk(&mut self, now_ns: u64, nodes: &mut [SimNode]) {
        if !self.damaged_disks.is_clear() || !all_incarnations_pinned(nodes) {
            return;
        }
        let is_noticed =
            |node: &SimNode| node.copy.as_ref().is_some_and(|copy| all_would_notice(copy, node.id, nodes));
        let places: Vec<usize> = (0..nodes.len())
            .filter(|place| self.damaged_disks.can_damage(nodes, *place, true) && is_noticed(&nodes[*place]))
            .collect();
        if places.is_empty() {
            return;
        }
        let place = places[self.prng.below(places.len() as u64) as usize];
        nodes[place].roll_back_disk();
        self.damaged_disks.add_rolled_back(place);
        nodes[place].restart_at_ns = Some(now_ns + self.prng.between(NS_PER_MS, 500 * NS_PER_MS));
        self.count(fault::ROLLED_BACK);
    }
}

/// Whether all other nodes durably remember a later start of this node than its copy would begin with.
fn all_would_notice(copy: &SimDisk, id: NodeId, nodes: &[SimNode]) -> bool {
    let Some(state) = hard_state(copy) else { return false };
    let count = state.start.count + u64::from(state.start_seen || state.start.count == 0);
    let next = StartId { count, nonce: if count == state.start.count { state.start.nonce } else { 0 } };
    nodes.iter().filter(|node| node.id != id).all(|node| {
        let known = hard_state(&node.disk).and_then(|state| state.pins.get(&id).copied());
        known.is_some_and(|pin| next.is_rolled_back(pin.start))
    })
}

/// The hard state that is durable on this disk, if both of its slots are intact.
fn hard_state(disk: &SimDisk) -> Option<StoredHardState> {
    let path = Path::new(DATA_DIR).join(HARD_STATE_NAME);
    let [even, odd] = [0, BLOCK_BYTES].map(|at| StoredHardState::decode(&disk.peek(&path, at, 512)));
    let has_both = matches!((&even, &odd), (SlotFound::Good(..), SlotFound::Good(..)));
    choose_slot(even, odd).ok().map(|slot| slot.state).filter(|_| has_both && !disk.is_dirty(&path))
}
