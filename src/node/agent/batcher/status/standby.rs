//! How far standby nodes are (decision 0031). Each reports what it has stored, and the leader compares that with its own log.
//!
//! Raft's acknowledgements have only indexes. Operators need to know how many events and how much time a restore would lose, and whether
//! it is possible.

use std::collections::BTreeMap;

use super::lag::View;
use crate::base::ids::NodeId;
use crate::metrics::{Counter, Counters, names};
use crate::protocol::peer::StandbyReport;

/// The gauges of one peer. Only a leader with a report of that peer knows more than `is_standby`.
struct PeerCounters {
    is_standby: Counter,
    is_known: Counter,
    can_be_restored: Counter,
    events_behind: Counter,
    behind_us: Counter,
}

impl PeerCounters {
    fn new(counters: &Counters, node: NodeId) -> Self {
        let register = |name| counters.register_instance(name, node.0);
        Self {
            is_standby: register(names::PEER_IS_STANDBY),
            is_known: register(names::STANDBY_IS_KNOWN),
            can_be_restored: register(names::STANDBY_CAN_BE_RESTORED),
            events_behind: register(names::STANDBY_EVENTS_BEHIND),
            behind_us: register(names::STANDBY_BEHIND_US),
        }
    }

    fn update(&self, node: NodeId, view: &View<'_>) {
        let is_standby = view.cx.raft.membership().is_standby(node);
        let report = view.peers.find(node).and_then(|peer| peer.standby);
        let report = report.filter(|_| is_standby && view.cx.raft.is_leader());
        let events_behind = report.map_or(0, |report| view.count_events_from(report.next_offset));
        let behind_ns = report.map_or(0, |report| view.time_behind_ns(report.next_offset));

        self.is_standby.set(is_standby.into());
        self.is_known.set(report.is_some().into());
        self.can_be_restored.set(report.is_some_and(|report| report.can_be_restored).into());
        self.events_behind.set(events_behind);
        self.behind_us.set(behind_ns.div_ceil(1_000));
    }
}

pub struct StandbyGauges {
    is_standby: Counter,
    is_unrestorable: Counter,
    /// The gauges of each peer that has been a standby node since the start.
    peers: BTreeMap<NodeId, PeerCounters>,
}

impl StandbyGauges {
    pub fn new(counters: &Counters) -> Self {
        Self {
            is_standby: counters.register(names::IS_STANDBY),
            is_unrestorable: counters.register(names::IS_UNRESTORABLE),
            peers: BTreeMap::new(),
        }
    }

    /// `own` is the report of this node, if it is a standby node.
    pub fn update(&mut self, own: Option<StandbyReport>, view: &View<'_>) {
        self.is_standby.set(own.is_some().into());
        self.is_unrestorable.set(own.is_some_and(|own| !own.can_be_restored).into());
        let standbys = &view.members.configurations().newest().standbys;
        for node in standbys.iter().filter(|node| **node != view.cx.settings.node_id) {
            self.peers.entry(*node).or_insert_with(|| PeerCounters::new(&view.cx.registry, *node));
        }
        for (node, counters) in &self.peers {
            counters.update(*node, view);
        }
    }
}
