//! Clean stops. The log then says where it ends, so the next start need not search there for torn writes. This is wrong
//! as soon as the log continues.

use super::{Adversary, Crash, fault};
use crate::sim::node::SimNode;

impl Adversary {
    /// Asks a node to stop, and starts it again later.
    pub(super) fn stop_node(&mut self, now_ns: u64, nodes: &mut [SimNode], place: usize) {
        self.crash_node(now_ns, &mut nodes[place], Crash::Stopped);
        self.stopped = Some(place);
        self.count(fault::CLEAN_STOP);
    }

    /// Sometimes damages one of the first entries after a clean stop.
    pub fn after_clean_stop(&mut self, now_ns: u64, nodes: &mut [SimNode], place: usize) {
        let has_new_entries = |node: &SimNode| {
            node.serving().is_some_and(|serving| serving.writer.store().range_above_watermark().is_some())
        };
        if self.stopped != Some(place) || self.has_ended() || !has_new_entries(&nodes[place]) {
            return;
        }
        let may_damage = self.damaged_disks.can_damage(nodes, place, !self.is_durable);
        if may_damage && super::disk::all_incarnations_pinned(nodes) && self.prng.chance(200_000) {
            self.stopped = None;
            self.rot_tail(now_ns, nodes, place);
        }
    }
}
