//! What a profile or a scenario consists of.

use super::cluster::Cluster;
use super::plan::{Feature, Plan, generator};
use super::report::Violation;

pub type Script = fn(&mut Cluster) -> Result<(), Violation>;

#[derive(Debug)]
pub struct Profile {
    pub name: &'static str,
    pub about: &'static str,
    /// Each run has these.
    pub features: &'static [Feature],
    /// Whether runs draw all other features too.
    pub has_other_features: bool,
    /// The only random faults. Empty: each run draws its own.
    pub faults: &'static [&'static str],
    pub adjust: fn(&mut Plan),
    /// Replaces the random faults.
    pub script: Option<Script>,
    /// Rare states and faults that the profile exists for. A test checks that its runs reach them.
    pub reaches: &'static [&'static str],
}

impl Profile {
    /// Three nodes with publishers and subscribers, under random faults.
    pub const PLAIN: Self = Self {
        name: "plain",
        about: "three nodes without features",
        features: &[],
        has_other_features: false,
        faults: &[],
        adjust: |_| (),
        script: None,
        reaches: &["conflict_truncation", "torn_tail_cut"],
    };

    pub const DEFAULT: Self = Self {
        name: "default",
        about: "each run draws its features and its faults",
        has_other_features: true,
        reaches: &["checkpoint", "cold_read", "duplicate", "single_entry"],
        ..Self::PLAIN
    };

    /// Draws the run of `seed`. `nodes` replaces the drawn number of nodes.
    #[must_use]
    pub fn plan(&self, seed: u64, nodes: Option<u16>) -> Plan {
        let is_drawn = |feature: Feature, rate| generator(seed, &format!("{feature:?}")).chance(rate);
        let features = Feature::RATES.iter().filter(|(feature, rate)| {
            self.features.contains(feature) || (self.has_other_features && is_drawn(*feature, *rate))
        });
        let mut features: Vec<Feature> = features.map(|(feature, _)| *feature).collect();
        let has_tables =
            features.iter().any(|it| matches!(it, Feature::Tables | Feature::Timers | Feature::Transactions));
        if has_tables && !features.contains(&Feature::Service) {
            features.push(Feature::Service);
        }
        let mut plan = Plan::draw(seed, &features, nodes);
        if self.script.is_some() {
            plan.calm();
        }
        if !self.faults.is_empty() {
            plan.allow_only(self.faults);
        }
        (self.adjust)(&mut plan);
        plan
    }
}
