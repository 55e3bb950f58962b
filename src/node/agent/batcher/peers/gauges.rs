//! The metrics of each peer: its connection, lag, round trip and clock offset.
//!
//! This file registers them, and computes the clock offset. `batcher/status/gauges.rs` sets the other gauges. The offset is only for
//! `/metrics` and for the warnings of `ops/health`.

use std::collections::VecDeque;

use tercet_core::base::ids::NodeId;
use tercet_core::metrics::{Counters, Histogram, histogram_names};

use crate::agent::counters::PeerCounters;

/// The clock offset is the highest of this many samples, so that one delayed message doesn't distort it.
const CLOCK_SAMPLES: usize = 3;

/// What this node knows of a peer.
#[derive(Debug)]
pub struct PeerGauges {
    pub counters: PeerCounters,
    /// As leader: from a heartbeat to its reply.
    pub round_trip: Histogram,
    /// The latest offsets, the newest last.
    clock_offsets_us: VecDeque<i64>,
}

impl PeerGauges {
    pub fn new(counters: &Counters, peer: NodeId) -> Self {
        Self {
            counters: PeerCounters::new(counters, peer.0),
            round_trip: counters.register_histogram_instance(histogram_names::PEER_ROUND_TRIP, peer.0),
            clock_offsets_us: VecDeque::new(),
        }
    }

    /// The peer has sent its clock. A message that comes late makes the clock look behind, so the highest offset counts.
    pub fn note_clock(&mut self, unix_ns: u64, own_unix_ns: u64) {
        let offset_us = (unix_ns as i64).wrapping_sub(own_unix_ns as i64) / 1_000;
        self.clock_offsets_us.push_back(offset_us);
        if self.clock_offsets_us.len() > CLOCK_SAMPLES {
            self.clock_offsets_us.pop_front();
        }
        let offset_us = self.clock_offsets_us.iter().copied().max().unwrap_or(0);
        self.counters.clock_offset_us.set(offset_us as u64);
    }
}
