//! The reply to a latency query: how long events spent in each stage, as a node has measured it while it was the leader.
//!
//! The dispatcher sends the reply, for example to `tercet status --slowest` and `tercet bench`. This file has only the types and their
//! encoding.

use crate::base::ids::{NodeId, Offset};

use super::super::frame::wire_struct;
use super::COUNTER_NAME_BYTES_MAX;

/// The stages of an event at the leader, in their order. `docs/REFERENCE.md` defines them.
pub const STAGES: [&str; 5] = ["receive", "batch", "network", "flush", "acknowledge"];
/// Most slow events in one reply.
pub const SLOWEST_MAX: usize = 10;
/// Most histograms in one reply.
pub const HISTOGRAMS_MAX: usize = 64;
/// Most times in one histogram.
pub const HISTOGRAM_TIMES_MAX: usize = 1024;

/// The time that one event spent in each stage at the leader. Only the first event of a batch is measured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EventTimes {
    pub offset: Offset,
    /// The node that completed the majority: the leader or a follower.
    pub node_id: NodeId,
    /// Time since the acknowledgement.
    pub age_ns: u64,
    /// The duration of each of the [`STAGES`].
    pub stages_ns: [u64; STAGES.len()],
}

impl EventTimes {
    /// The time from the first to the last stage.
    pub fn total_ns(&self) -> u64 {
        self.stages_ns.iter().sum()
    }
}

/// How often a time was measured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimeCount {
    /// The time, accurate to 3 %.
    pub ns: u64,
    /// How often.
    pub count: u64,
}

/// All measured times of one kind since the node was started.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TimeHistogram<'a> {
    /// The name, at most 64 bytes.
    pub name: &'a str,
    /// The times in ascending order.
    pub times: Vec<TimeCount>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LatencyReply<'a> {
    pub request_id: u64,
    pub node_id: NodeId,
    /// The slowest events of the last one to two minutes, the slowest first.
    pub slowest: Vec<EventTimes>,
    /// `stage_` and each of the [`STAGES`], and `stage_total` for their sum.
    pub histograms: Vec<TimeHistogram<'a>>,
}

wire_struct!(EventTimes { offset, node_id, age_ns, stages_ns });

wire_struct!(TimeCount { ns, count });

wire_struct!(TimeHistogram<'a> { name: text(COUNTER_NAME_BYTES_MAX), times: list(HISTOGRAM_TIMES_MAX) });

wire_struct!(LatencyReply<'a> {
    request_id,
    node_id,
    slowest: list(SLOWEST_MAX),
    histograms: list(HISTOGRAMS_MAX),
});
