//! Scenarios in which tables are full, hang, or are short of disk space.

use super::cluster::Cluster;
use super::coverage::rare;
use super::plan::Feature;
use super::profile::Profile;
use super::program::{Errand, Kind, OCCUPIED_BYTES, Program};
use super::report::Violation;
use super::workload::Publisher;
use tercet::agent::batcher::RetentionSettings;
use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::base::service::ServiceKind::Tables;

pub(super) const FULL_TABLES: Profile = Profile {
    name: "full-tables",
    about: "consumers with a state wait for full tables, and are restarted meanwhile",
    features: &[Feature::Tables],
    adjust: |plan| plan.shape.batcher.tables_bytes_max = 8 << 10,
    script: Some(Cluster::fill_tables),
    reaches: &["put_refused", rare::WAITED_FOR_TABLES],
    ..Profile::PLAIN
};

pub(super) const HANGING_TABLES: Profile = Profile {
    name: "hanging-tables",
    about: "the tables of the leader hang while programs only read",
    features: &[Feature::Tables],
    script: Some(Cluster::hang_tables),
    reaches: &[rare::HANGING_LEADER_REPLACED],
    ..Profile::PLAIN
};

pub(super) const SHORT_SPACE: Profile = Profile {
    name: "short-space",
    about: "the disks are almost too small to save the tables, and then the rows are deleted",
    features: &[Feature::Tables],
    adjust: |plan| {
        let shape = &mut plan.shape;
        shape.segment_bytes = 64 << 10;
        shape.batcher.tables_bytes_max = u64::MAX;
        // The parts of the state must fit in `parts_ahead`.
        shape.batcher.service.part_bytes = 8 << 10;
        shape.batcher.service.growth_bytes_min = 64 << 20;
        shape.retention = [RetentionSettings {
            bytes: Some(64 << 10),
            age_ns: None,
            slack_bytes: 1 << 20,
            slack_age_ns: None,
        }; 2];
    },
    script: Some(Cluster::shorten_space),
    reaches: &[rare::SAVED_FOR_SPACE, "trim"],
    ..Profile::PLAIN
};

fn is_writer(kind: Kind) -> bool {
    kind == Kind::Table
}

impl Cluster {
    fn set_errand(&self, errand: Option<Errand>) {
        self.programs_of(is_writer).take(1).for_each(|program| program.record_mut().errand = errand);
    }

    /// Afterwards one writer reads, and nobody writes. Tables can hang by themselves only before the end of this.
    fn stop_events(&mut self) -> Result<(), Violation> {
        self.run_for(2 * NS_PER_S)?;
        self.publishers.iter_mut().for_each(Publisher::stop_new_events);
        self.set_errand(Some(Errand::Read));
        self.programs_of(is_writer).skip(1).for_each(|program| program.record_mut().is_stopping = true);
        self.run_for(18 * NS_PER_S)
    }

    fn hang_tables(&mut self) -> Result<(), Violation> {
        const HANG_NS: u64 = 8 * NS_PER_S;
        self.stop_events()?;
        self.reach("a leader", |cluster| cluster.leading_place().is_some())?;
        let old = self.leading_place().unwrap_or_default();
        let end_ns = self.now_ns() + HANG_NS;
        self.nodes[old].hang_service(Tables, end_ns);
        let is_replaced = |cluster: &Self| cluster.leading_place().is_some_and(|new| new != old);
        self.watch(HANG_NS - NS_PER_MS, is_replaced)?;
        if !is_replaced(self) {
            return Err(Violation::new("a leader whose tables hang is replaced", "it still leads"));
        }
        self.coverage.count(rare::HANGING_LEADER_REPLACED);
        Ok(())
    }

    /// The log grows by too little for a regular save.
    fn shorten_space(&mut self) -> Result<(), Violation> {
        let is_saved = |cluster: &Self| {
            let saved =
                cluster.nodes.iter().filter_map(|node| node.serving()?.batcher.producers().stored(Tables));
            saved.map(|stored| stored.saved.bytes).any(|bytes| bytes >= OCCUPIED_BYTES)
        };
        let check = |is_right, invariant| {
            if is_right { Ok(()) } else { Err(Violation::new(invariant, "it is not so")) }
        };
        self.stop_events()?;
        // If retention has overtaken a consumer, its restarts would let the log grow.
        let consumers = self.programs_of(|kind| matches!(kind, Kind::State { .. }));
        consumers.for_each(|program| program.record_mut().is_stopping = true);
        // The supervisor of a real node measures these.
        let nodes = self.nodes.iter().flat_map(|node| &node.running);
        let free = Vec::from_iter(nodes.map(|node| {
            node.counters.register("disk_size_bytes").set(1 << 30);
            node.counters.register("disk_free_bytes")
        }));
        free.iter().skip(1).for_each(|free| free.set(2 * OCCUPIED_BYTES));
        self.set_errand(Some(Errand::Occupy));
        self.run_for(15 * NS_PER_S)?;
        check(!is_saved(self), "an early save fits on every voter")?;
        free[0].set(2 * OCCUPIED_BYTES);
        let is_slow = |cluster: &Self| {
            cluster
                .nodes
                .iter()
                .filter_map(|node| node.serving())
                .any(|serving| serving.batcher.has_slow_save())
        };
        self.watch(10 * NS_PER_S, |cluster| is_saved(cluster) || is_slow(cluster))?;
        check(!is_slow(self), "a save keeps up with the events when space is short")?;
        check(is_saved(self), "a save comes early when space is short")?;
        free.iter().for_each(|free| free.set(1 << 30));
        self.run_for(3 * NS_PER_S)?;
        self.set_errand(None);
        self.watch(20 * NS_PER_S, |cluster| !is_saved(cluster))?;
        self.coverage.count(rare::SAVED_FOR_SPACE);
        check(!is_saved(self), "a save follows when it frees space")
    }

    fn programs_of(&self, is_wanted: fn(Kind) -> bool) -> impl Iterator<Item = &Program> {
        self.programs.iter().filter(move |program| is_wanted(program.record().kind))
    }

    /// The invariant of the tables checks that there is no dead letter, and that each count is right.
    fn fill_tables(&mut self) -> Result<(), Violation> {
        let has_state = |kind| matches!(kind, Kind::State { .. });
        self.programs_of(has_state).for_each(|program| program.record_mut().is_reliable = true);
        self.run_for(4 * NS_PER_S)?;
        self.publishers.iter_mut().for_each(Publisher::stop_new_events);
        self.set_errand(Some(Errand::Fill));
        self.run_for(NS_PER_S)?;
        // At their end, they delete all rows. These are the events that wait.
        self.programs_of(is_writer).skip(1).for_each(|program| program.record_mut().is_stopping = true);
        self.run_for(12 * NS_PER_S)?;
        let last = |cluster: &Self| {
            cluster.nodes.iter().filter_map(|node| Some(node.serving()?.batcher.raft().last_id().index)).max()
        };
        // A service that may keep only a few outputs can still work off its backlog.
        self.advance(self.now_ns() + 60 * NS_PER_S, |cluster| cluster.find_unfinished_service().is_none())?;
        // The log can still grow in the first seconds after the last event of a consumer.
        self.run_for(5 * NS_PER_S)?;
        let before = last(self);
        self.run_for(8 * NS_PER_S)?;
        if last(self) != before {
            let what = format!("the log has grown from {before:?} to {:?}", last(self));
            return Err(Violation::new("a consumer that waits writes no entries", what));
        }
        for _ in 0..8 {
            self.programs_of(has_state).for_each(Program::crash);
            self.run_for(3_500 * NS_PER_MS)?;
        }
        self.set_errand(None);
        self.coverage.count(rare::WAITED_FOR_TABLES);
        self.run_for(3 * NS_PER_S)
    }
}
