//! In some runs a minority stays faulty after the other faults have ended. The other nodes must commit and converge
//! without it. Then the minority recovers, and all nodes must converge.

use super::{Adversary, Crash};
use crate::sim::net::SharedWorld;
use crate::sim::node::SimNode;
use tercet::base::clock::NS_PER_MS;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum MinorityFault {
    Down,
    /// They neither receive from other nodes nor reach them.
    CutOff,
    /// The other nodes receive from them, but they receive nothing.
    Deaf,
    /// They receive from the other nodes but reach none.
    Mute,
    /// Their processes are stopped.
    Paused,
    DiskStalled,
}

impl Adversary {
    /// Chooses up to `most` nodes that stay faulty, and their fault. Returns none if any disk is still damaged: its
    /// repair may need them.
    pub fn keep_minority_faulty(
        &mut self,
        now_ns: u64,
        world: &SharedWorld,
        nodes: &mut [SimNode],
        most: usize,
    ) -> Vec<usize> {
        if most == 0 || !self.damaged_disks.is_clear() {
            return Vec::new();
        }
        let count = self.prng.between(1, most as u64) as usize;
        let mut places: Vec<usize> = (0..nodes.len()).collect();
        while places.len() > count {
            places.remove(self.prng.below(places.len() as u64) as usize);
        }
        let all = [
            MinorityFault::Down,
            MinorityFault::CutOff,
            MinorityFault::Deaf,
            MinorityFault::Mute,
            MinorityFault::Paused,
            MinorityFault::DiskStalled,
        ];
        let kind = all[self.prng.below(all.len() as u64) as usize];
        for &place in &places {
            apply_fault(kind, now_ns, world, nodes, place);
        }
        places
    }

    pub fn heal(&mut self, now_ns: u64, world: &SharedWorld, nodes: &mut [SimNode], places: &[usize]) {
        world.borrow_mut().heal_all();
        for &place in places {
            let node = &mut nodes[place];
            node.paused_until_ns = node.paused_until_ns.min(now_ns);
            node.stalled_until_ns = node.stalled_until_ns.min(now_ns);
            if node.running.is_none() {
                node.restart_at_ns = Some(now_ns + self.prng.below(200 * NS_PER_MS));
            }
        }
    }
}

fn apply_fault(kind: MinorityFault, now_ns: u64, world: &SharedWorld, nodes: &mut [SimNode], place: usize) {
    match kind {
        MinorityFault::Down => {
            nodes[place].crash(Crash::Killed);
            nodes[place].restart_at_ns = None;
        }
        MinorityFault::Paused => nodes[place].paused_until_ns = u64::MAX,
        MinorityFault::DiskStalled => nodes[place].stalled_until_ns = u64::MAX,
        MinorityFault::CutOff | MinorityFault::Deaf | MinorityFault::Mute => {
            let host = nodes[place].host();
            let others = nodes.iter().map(SimNode::host).filter(|other| *other != host);
            for other in others {
                world.borrow_mut().set_cut(host, other, kind != MinorityFault::Deaf);
                world.borrow_mut().set_cut(other, host, kind != MinorityFault::Mute);
            }
        }
    }
    // A node that is stopped or cut off still starts if it was down.
    if kind != MinorityFault::Down && nodes[place].running.is_none() {
        nodes[place].restart_at_ns = Some(now_ns);
    }
}
