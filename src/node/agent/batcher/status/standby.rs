//! How far standby nodes are (decision 0031). Each reports what it has stored, and the leader compares that with its own log.
//!
//! Raft's acknowledgements have only indexes. Operators need to know how many events and how much time a restore would lose, and whether
//! it is possible.

use std::collections::BTreeMap;

use tercet_core::base::ids::NodeId;
use tercet_core::metrics::Counters;

use super::lag::View;
use crate::agent::counters::{StandbyCounters, StandbyPeerCounters};
use crate::protocol::peer::StandbyReport;

pub struct StandbyGauges {
    own: StandbyCounters,
    /// The gauges of each peer that has been a standby node since the start.
    peers: BTreeMap<NodeId, StandbyPeerCounters>,
}

impl StandbyGauges {
    pub fn new(counters: &Counters) -> Self {
        Self { own: StandbyCounters::new(counters), peers: BTreeMap::new() }
    }

    /// `own` is the report of this node, if it is a standby node.
    pub fn update(&mut self, own: Option<StandbyReport>, view: &View<'_>) {
        self.own.is_standby.set(own.is_some().into());
        self.own.is_unrestorable.set(own.is_some_and(|own| !own.can_be_restored).into());
        let standbys = &view.members.configurations().newest().standbys;
        for node in standbys.iter().filter(|node| **node != view.cx.settings.node_id) {
            self.peers.entry(*node).or_insert_with(|| StandbyPeerCounters::new(&view.cx.registry, node.0));
        }
        for (node, counters) in &self.peers {
            update_peer(*node, counters, view);
        }
    }
}

/// Only a leader with a report of that peer knows more than `is_standby`.
fn update_peer(node: NodeId, counters: &StandbyPeerCounters, view: &View<'_>) {
    let is_standby = view.cx.raft.membership().is_standby(node);
    let report = view.peers.find(node).and_then(|peer| peer.standby);
    let report = report.filter(|_| is_standby && view.cx.raft.is_leader());
    let events_behind = report.map_or(0, |report| view.count_events_from(report.next_offset));
    let behind_ns = report.map_or(0, |report| view.time_behind_ns(report.next_offset));

    counters.is_standby.set(is_standby.into());
    counters.is_standby_known.set(report.is_some().into());
    counters.can_be_restored.set(report.is_some_and(|report| report.can_be_restored).into());
    counters.events_behind.set(events_behind);
    counters.behind_us.set(behind_ns.div_ceil(1_000));
}
