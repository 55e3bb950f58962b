//! Limits a run to some of its faults.

use super::{Focus, fault};
use crate::sim::plan::{Feature, Plan};
use tercet::agent::batcher::RetentionSettings;
use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::entry::Durability;

impl Plan {
    /// Disables all other faults. Most draws then do nothing, so there are more of them.
    pub fn allow_only(&mut self, names: &[&str]) {
        let every_ns = self.generator("rate of few faults").between(10, 40) * NS_PER_MS;
        // A draw for a node ends as a kill if nothing else applies. With too many, no quorum would ever run.
        let nodes =
            if names.contains(&fault::KILL) { self.generator("rate of kills").between(1, 3) } else { 8 };
        let Some(faults) = &mut self.faults else { return };
        faults.disabled = fault::INJECTED.iter().copied().filter(|name| !names.contains(name)).collect();
        faults.every_ns = every_ns;
        faults.weights = [8, nodes, 8, 8];
        faults.focus = None;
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
        self.shape.segment_bytes = 64 << 10;
        self.faults_ns = 2 * NS_PER_S;
        match name {
            fault::ROLLED_BACK => self.focus_on(Focus::Rollbacks),
            fault::CLEAN_STOP => self.focus_on(Focus::CleanStops),
            fault::FOUNDER_LOST => self.shape.founders = 1,
            fault::UPGRADE => self.shape.has_upgrades = true,
            fault::NEW_MOUNT => self.shape.durability = Durability::Memory,
            fault::SLOW_DISKS => {
                self.features.push(Feature::SlowDisks);
                self.shape.segment_bytes = 512 << 10;
                self.shape.batcher.unsettled_bytes_limit = 512 << 10;
            }
            fault::ARCHIVE_FILE => {
                self.features.push(Feature::Archive);
                self.shape.archive.scrub_pause_ns = NS_PER_S;
            }
            fault::SLOW_LINKS => self.features.push(Feature::SlowLinks),
            _ => {}
        }
    }

    /// Replaces the random faults, and makes the cluster one in which this can happen.
    pub fn focus_on(&mut self, focus: Focus) {
        let shape = &mut self.shape;
        shape.nodes = 3;
        shape.founders = 3;
        shape.standby = None;
        shape.has_upgrades = false;
        shape.durability = if focus == Focus::NewSegments { Durability::Memory } else { Durability::Disk };
        shape.segment_bytes = 64 << 10;
        if focus == Focus::Checkpoints {
            shape.retention =
                [RetentionSettings { bytes: Some(0), age_ns: None, slack_bytes: 0, slack_age_ns: None }; 2];
        }
        // With these small segments, a follower that is behind would need minutes.
        self.features.retain(|feature| *feature != Feature::SlowDisks);
        self.allow_only(&[if focus == Focus::Rollbacks { fault::ROLLED_BACK } else { fault::TAIL_ROT }]);
        if let Some(faults) = &mut self.faults {
            faults.focus = Some(focus);
            faults.stops_nodes = focus == Focus::CleanStops;
        }
    }
}
