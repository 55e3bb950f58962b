//! Which faults a run has, and how often.

use std::collections::BTreeSet;

use super::{Focus, fault};
use tercet::base::clock::NS_PER_MS;
use tercet::base::prng::Prng;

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
    /// The run has the feature `CleanStops`.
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
