//! Samples of the cluster's status, for `top` and `web`.
//!
//! The nodes report only totals. So [`History`] keeps the last sample, and computes rates and latencies from the changes since then.
//!
//! Only [`Sample::take`] asks the nodes, and it changes nothing in the cluster.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use tercet_client::{Cluster, Error, Latency, NodeStatus, SlowEvent};
use tercet_core::protocol::client::NodeRole;

use super::Row;
use super::problems::{Problem, find_problems};
use super::stages::Stages;

/// The maximum length of [`History::rates`], which `tercet top` shows as bars.
const SAMPLES_MAX: usize = 300;

/// The answers of all nodes.
pub struct Sample {
    at: Instant,
    pub rows: Vec<Row>,
    /// Only a leader measures the latency.
    latency: Option<Latency>,
}

impl Sample {
    pub fn take(cluster: &Cluster) -> Result<Self, Error> {
        // The time is taken first: running nodes answer at once, even if a silent node delays the end of the call.
        let at = Instant::now();
        let rows = cluster.status_by_name()?;
        let has_leader = rows.iter().any(|(_, row)| row.as_ref().is_ok_and(is_leader));
        let latency = if has_leader { cluster.latency().ok() } else { None };
        Ok(Self { at, rows, latency })
    }

    pub fn answers(&self) -> impl Iterator<Item = &NodeStatus> {
        self.rows.iter().filter_map(|(_, row)| row.as_ref().ok())
    }

    /// The leader with the highest term, because a replaced leader may not know yet that it is replaced.
    pub fn leader(&self) -> Option<&NodeStatus> {
        self.answers().filter(|status| is_leader(status)).max_by_key(|status| status.term)
    }

    /// The slowest events of the last one to two minutes. `None` without a leader.
    pub fn slowest(&self) -> Option<&[SlowEvent]> {
        self.latency.as_ref().map(|latency| latency.slowest.as_slice())
    }

    /// The number of events ever published. `None` if no node answered.
    fn events(&self) -> Option<u64> {
        self.answers()
            .map(|status| status.last_offset.unwrap_or(0).saturating_sub(status.metrics.offsets_skipped))
            .max()
    }
}

fn is_leader(status: &NodeStatus) -> bool {
    status.role == NodeRole::Leader
}

/// What happened between two samples.
#[derive(Default)]
pub struct Change {
    pub events_per_s: f64,
    pub bytes_per_s: f64,
    /// `None` without a leader.
    pub stages: Option<Stages>,
}

/// The throughput and the latency between two samples.
pub struct RatePoint {
    pub events_per_s: u64,
    pub p99_us: u64,
}

/// The latest sample, and the rates between earlier samples.
#[derive(Default)]
pub struct History {
    pub last: Option<Sample>,
    /// The difference between the last two samples. It is zero until there are two.
    pub change: Change,
    /// The problems in the last sample.
    pub problems: Vec<Problem>,
    /// The newest points are last.
    pub rates: VecDeque<RatePoint>,
}

impl History {
    pub fn add(&mut self, mut sample: Sample) {
        self.problems = find_problems(&sample.rows);
        let latency = sample.latency.take();
        if let Some(before) = &self.last {
            let period = sample.at.duration_since(before.at);
            self.change = compare(before, &sample, latency.as_ref(), period);
            let p99_ns = self.change.stages.as_ref().map_or(0, |stages| stages.total().p99_ns);
            self.rates.push_back(RatePoint {
                events_per_s: self.change.events_per_s as u64,
                p99_us: p99_ns / 1_000,
            });
            if self.rates.len() > SAMPLES_MAX {
                self.rates.pop_front();
            }
        }
        sample.latency = latency;
        self.last = Some(sample);
    }
}

fn compare(before: &Sample, now: &Sample, latency: Option<&Latency>, period: Duration) -> Change {
    let per_s = |before: u64, now: u64| now.saturating_sub(before) as f64 / period.as_secs_f64();
    // A node counts from its own start, so only the same node can be compared.
    let bytes = now.leader().map_or(0.0, |leader| {
        let of_node = |status: &&NodeStatus| status.node_id == leader.node_id;
        let committed = |status: &NodeStatus| status.metrics.bytes_committed;
        before.answers().find(of_node).map_or(0.0, |old| per_s(committed(old), committed(leader)))
    });
    // The slowest events need no limit of their age, because the leader keeps only those of the last one to two minutes.
    let all = Duration::MAX;
    // After a change of the leader, this sample shows no latency: the new leader's histograms can include its earlier terms.
    let is_comparable =
        |latency: &&Latency| before.latency.as_ref().is_some_and(|old| old.leader_id == latency.leader_id);
    let latency = latency.filter(is_comparable);
    Change {
        events_per_s: before.events().map_or(0.0, |old| per_s(old, now.events().unwrap_or(old))),
        bytes_per_s: bytes,
        stages: latency.map(|latency| Stages::between(before.latency.as_ref(), latency.clone(), all)),
    }
}
