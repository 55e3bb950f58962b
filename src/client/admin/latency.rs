//! Asks the leader how long events took in each stage up to their acknowledgement. The commands `status --slowest`, `top`, `web` and
//! `bench` use this. It changes nothing in the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cluster::Cluster;
use crate::error::Error;
pub use tercet_core::protocol::client::STAGES;
use tercet_core::protocol::client::{ClientMessage, EventTimes, LatencyReply, ServerMessage};

use crate::requests::single::{Requester, Verdict};

/// The leader's measurements.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct Latency {
    pub leader_id: u16,
    /// The slowest events of the last one to two minutes.
    pub slowest: Vec<SlowEvent>,
    /// By name: each time in nanoseconds, and how often it was measured since the leader was started.
    pub histograms: BTreeMap<String, BTreeMap<u64, u64>>,
}

#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct SlowEvent {
    pub offset: u64,
    /// The node that completed the majority.
    pub node_id: u16,
    /// Time since the acknowledgement.
    pub age: Duration,
    /// The duration of each of the [`STAGES`].
    pub stages: [Duration; STAGES.len()],
}

impl SlowEvent {
    pub fn total(&self) -> Duration {
        self.stages.iter().sum()
    }
}

impl From<&EventTimes> for SlowEvent {
    fn from(times: &EventTimes) -> Self {
        Self {
            offset: times.offset.0,
            node_id: times.node_id.0,
            age: Duration::from_nanos(times.age_ns),
            stages: times.stages_ns.map(Duration::from_nanos),
        }
    }
}

impl Latency {
    fn of(reply: &LatencyReply<'_>) -> Self {
        let histograms = reply.histograms.iter().map(|histogram| {
            (histogram.name.to_owned(), histogram.times.iter().map(|time| (time.ns, time.count)).collect())
        });
        Self {
            leader_id: reply.node_id.0,
            slowest: reply.slowest.iter().map(SlowEvent::from).collect(),
            histograms: histograms.collect(),
        }
    }
}

impl Cluster {
    /// Asks the leader where the time of events went.
    #[doc(hidden)]
    pub fn latency(&self) -> Result<Latency, Error> {
        Requester::new(self)?.ask(
            |request_id, _| ClientMessage::LatencyQuery { request_id },
            |answer| match answer {
                ServerMessage::Latency(reply) => Some(Verdict::Done(Latency::of(reply))),
                _ => None,
            },
        )
    }
}
