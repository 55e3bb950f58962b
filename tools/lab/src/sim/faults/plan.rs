//! Which faults a run has, and how often.

use std::collections::BTreeSet;

use super::{Focus, fault};
use crate::sim::plan::{Feature, Plan};
use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::base::prng::Prng;
use tercet::entry::Durability;

#[derive(Clone, Debug, Default)]
pub struct FaultPlan {
    /// Average time between two draws of a fault. A draw of a disabled one does nothing.
    pub every_ns: u64,
    /// Greatest rate of lost frames, per million.
    pub loss_max: u64,
    /// Greatest clock drift, in parts per million.
    pub drift_max: u64,
    /// Weights of the groups of faults: network, node, disk, storage that corrupts data.
    pub weights: [u64; 4],
    /// Kinds of fault that this run does not inject.
    pub disabled: BTreeSet<&'static str>,
    /// See [`Feature::CleanStops`].
    pub stops_nodes: bool,
    pub focus: Option<Focus>,
}

impl FaultPlan {
    pub fn draw(prng: &mut Prng) -> Self {
        let every_ns = prng.between(40, 400) * NS_PER_MS;
        let loss_max = [0, 10_000, 100_000, 300_000][prng.below(4) as usize];
        let drift_max = [100, 1_000, 50_000, 200_000][prng.below(4) as usize];
        let weights = [prng.between(1, 5), prng.between(1, 5), prng.between(1, 5), prng.below(4)];
        let enabled_per_million = prng.between(300_000, 1_000_000);
        let disabled =
            fault::INJECTED.iter().copied().filter(|_| !prng.chance(enabled_per_million)).collect();
        Self { every_ns, loss_max, drift_max, weights, disabled, stops_nodes: false, focus: None }
    }
}

impl Plan {
    /// Disables all other faults. Most draws then do nothing, so there are more of them.
    pub fn allow_only(&mut self, names: &[&str]) {
        let every_ns = self.generator("rate of few faults").between(10, 40) * NS_PER_MS;
        // A draw for a node ends as a kill if nothing else applies. With too many, no quorum would ever run.
        let nodes =
            if names.contains(&fault::KILL) { self.generator("rate of kills").between(1, 3) } else { 8 };
        let Some(faults) = &mut self.faults else { return };
        faults.disabled = fault::INJECTED.iter().copied().filter(|name| !names.contains(name)).collect();
        (faults.every_ns, faults.weights, faults.focus) = (every_ns, [8, nodes, 8, 8], None);
    }

    /// Makes this a short run with one fault, and with what that needs.
    pub fn force(&mut self, name: &'static str) {
        let cause = match name {
            fault::LATE_REPORTS => fault::SLOW_DISK,
            fault::HARD_STATE_HIT | fault::CHECKPOINT_HIT => fault::BIT_ROT,
            fault::RESTART | fault::NEW_MOUNT => fault::KILL,
            fault::LATE | fault::LOST | fault::REORDERED | fault::DUPLICATED => fault::WEATHER,
            fault::CUT => fault::PARTITION_FULL,
            fault::CLOGGED => fault::CLOG,
            _ => name,
        };
        self.allow_only(&[name, cause]);
        (self.shape.segment_bytes, self.faults_ns) = (64 << 10, 2 * NS_PER_S);
        match name {
            fault::ROLLED_BACK => self.focus_on(Focus::Rollbacks),
            fault::CLEAN_STOP => self.focus_on(Focus::CleanStops),
            fault::FOUNDER_LOST => self.shape.founders = 1,
            fault::UPGRADE => self.shape.has_upgrades = true,
            fault::NEW_MOUNT => self.shape.durability = Durability::Memory,
            fault::SLOW_DISKS => {
                self.features.push(Feature::SlowDisks);
                (self.shape.segment_bytes, self.shape.batcher.unsettled_bytes_limit) = (512 << 10, 512 << 10);
            }
            fault::SLOW_LINKS => self.features.push(Feature::SlowLinks),
            _ => {}
        }
    }
}
