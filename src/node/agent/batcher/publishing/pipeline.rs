//! Whether a small batch is sealed while earlier entries are in flight (rule 8).
//!
//! Without early sealing, an event waits for the previous commit, which is half a round trip on average. But more entries cost
//! CPU time and flushes. So the leader seals early only while its commits wait for nothing but the network.
//!
//! [`Pipeline`] only records recent commits and computes a time; `mod.rs` seals the batch.

use tercet_core::protocol::client::EventTimes;

/// The maximum number of small entries in one round trip.
const DEPTH: u64 = 8;
/// Of the last 16 commits, at least this many must have waited only for the network.
const COMMITS_MIN: u32 = 12;

#[derive(Debug, Default)]
pub struct Pipeline {
    /// One bit for each of the last 16 commits, with the newest in the lowest bit. It is set if the commit waited only for the network.
    commits: u16,
    /// The shortest round trip to the follower that has completed the newest commit that waited only for the network.
    round_trip_ns: u64,
    /// When the last batch was sealed.
    sealed_ns: u64,
}

impl Pipeline {
    /// The flush in `times` is that of the node that has completed the majority. If that is a follower, `round_trip_ns` is the shortest
    /// round trip of a heartbeat on the current stream to it.
    pub fn note_commit(&mut self, times: &EventTimes, round_trip_ns: Option<u64>) {
        let [_, _, network_ns, flush_ns, _] = times.stages_ns;
        // More than 1.5 shortest round trips show a queue, for a CPU or a full network. A flush beyond one round trip shows a slow disk.
        let is_only_network = |least_ns: &u64| network_ns <= least_ns + least_ns / 2 && flush_ns <= *least_ns;
        let round_trip_ns = round_trip_ns.filter(is_only_network);
        self.commits = (self.commits << 1) | u16::from(round_trip_ns.is_some());
        self.round_trip_ns = round_trip_ns.unwrap_or(self.round_trip_ns);
    }

    pub const fn note_seal(&mut self, now_ns: u64) {
        self.sealed_ns = now_ns;
    }

    /// When the next batch may be sealed, although an entry is in flight.
    pub fn next_seal_ns(&self) -> Option<u64> {
        (self.commits.count_ones() >= COMMITS_MIN).then_some(self.sealed_ns + self.round_trip_ns / DEPTH)
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::{NodeId, Offset};

    use super::{EventTimes, Pipeline};

    fn commit(
        pipeline: &mut Pipeline,
        count: usize,
        [network_ns, flush_ns]: [u64; 2],
        round_trip_ns: Option<u64>,
    ) {
        let times = EventTimes {
            offset: Offset(1),
            node_id: NodeId(2),
            age_ns: 0,
            stages_ns: [0, 0, network_ns, flush_ns, 0],
        };
        (0..count).for_each(|_| pipeline.note_commit(&times, round_trip_ns));
    }

    #[test]
    fn pitfall_72_seals_early_only_for_the_network() {
        let next_seal_ns = |stages_ns, round_trip_ns| {
            let mut pipeline = Pipeline::default();
            commit(&mut pipeline, 16, stages_ns, round_trip_ns);
            pipeline.note_seal(1_000);
            pipeline.next_seal_ns()
        };
        assert_eq!(next_seal_ns([600, 400], Some(400)), Some(1_050));
        assert_eq!(next_seal_ns([601, 0], Some(400)), None, "a queue");
        assert_eq!(next_seal_ns([400, 401], Some(400)), None, "a slow disk");
        assert_eq!(next_seal_ns([0, 10], None), None, "the leader's own disk");
    }

    #[test]
    fn single_slow_commits_change_nothing() {
        let mut pipeline = Pipeline::default();
        commit(&mut pipeline, 16, [400, 10], Some(400));
        commit(&mut pipeline, 4, [9_000, 10], Some(400));
        assert!(pipeline.next_seal_ns().is_some());
        commit(&mut pipeline, 1, [9_000, 10], Some(400));
        assert_eq!(pipeline.next_seal_ns(), None);
    }
}
