//! A scenario in which consumers with a state wait for full tables.

use super::cluster::Cluster;
use super::coverage::rare;
use super::plan::Feature;
use super::profiles::Profile;
use super::program::{Kind, Program};
use super::report::Violation;
use super::workload::Publisher;
use tercet::base::clock::{NS_PER_MS, NS_PER_S};

pub(super) const FULL_TABLES: Profile = Profile {
    name: "full-tables",
    about: "consumers with a state wait for full tables, and are restarted meanwhile",
    features: &[Feature::Tables],
    adjust: |plan| plan.shape.batcher.tables_bytes_max = 8 << 10,
    script: Some(Cluster::fill_tables),
    reaches: &["put_refused", rare::WAITED_FOR_TABLES],
    ..Profile::PLAIN
};

impl Cluster {
    fn programs_of(&self, is_wanted: fn(Kind) -> bool) -> impl Iterator<Item = &Program> {
        self.programs.iter().filter(move |program| is_wanted(program.record().kind))
    }

    /// The invariant of the tables checks that there is no dead letter, and that each count is right.
    fn fill_tables(&mut self) -> Result<(), Violation> {
        let (is_writer, has_state) = (|kind| kind == Kind::Table, |kind| matches!(kind, Kind::State { .. }));
        self.programs_of(has_state).for_each(|program| program.record_mut().is_reliable = true);
        self.run_for(4 * NS_PER_S)?;
        self.publishers.iter_mut().for_each(Publisher::stop_new_events);
        self.programs_of(is_writer).take(1).for_each(|program| program.record_mut().fills_tables = true);
        self.run_for(NS_PER_S)?;
        // At their end, they delete all rows. These are the events that wait.
        self.programs_of(is_writer).skip(1).for_each(|program| program.record_mut().is_stopping = true);
        self.run_for(12 * NS_PER_S)?;
        let last = |cluster: &Self| {
            cluster.nodes.iter().filter_map(|node| Some(node.serving()?.batcher.raft().last_id().index)).max()
        };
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
        self.programs_of(is_writer).for_each(|program| program.record_mut().fills_tables = false);
        self.coverage.count(rare::WAITED_FOR_TABLES);
        self.run_for(3 * NS_PER_S)
    }
}
