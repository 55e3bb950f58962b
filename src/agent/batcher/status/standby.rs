//! How far standby nodes are (decision 0031). Each reports what it has stored, and the leader compares that with its own log.
//!
//! Raft's acknowledgements have only indexes. Operators need to know how many events and how much time a restore would lose, and whether
//! it is possible. This file sends the reports and sets gauges; it changes nothing else.

use std::collections::BTreeMap;

use crate::agent::batcher::Batcher;
use crate::base::clock::Clock;
use crate::base::ids::NodeId;
use crate::base::service::ServiceKind;
use crate::metrics::{Counter, Counters, names};
use crate::protocol::peer::{Report, StandbyReport};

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
}

pub(in super::super) struct StandbyGauges {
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
}

impl<C: Clock> Batcher<C> {
    pub(in super::super) fn is_standby(&self) -> bool {
        self.cx.raft.membership().is_standby(self.cx.settings.node_id)
    }

    /// `None` unless this is a standby node.
    pub fn standby_report(&self) -> Option<StandbyReport> {
        self.is_standby().then(|| {
            let log = &self.cx.log;
            let stable = self.cx.raft.stable_index();
            // An entry that has left the memory is readable.
            let next_offset = log
                .entries()
                .get(stable)
                .map_or(log.readable().last_offset.next(), |entry| entry.header().next_offset());
            let can_be_restored = stable >= self.retention.log_start().index
                && !self.publishing.is_ahead()
                && self.archiving.is_complete()
                && !ServiceKind::ALL.into_iter().any(|kind| self.lacks_state(kind));
            StandbyReport { next_offset, can_be_restored }
        })
    }

    /// The leader gets a report with each acknowledgement. The other voters get one each second, because they can lead next.
    pub(in super::super) fn report_to_leader(&mut self) {
        if let Some(slot) = self.cx.raft.leader().and_then(|leader| self.peers.slot_of(leader)) {
            self.send_standby_report(slot);
        }
    }

    pub(super) fn send_standby_report(&mut self, slot: usize) {
        if let Some(report) = self.standby_report() {
            self.peers.report(slot, Report::Standby(report), &self.cx);
        }
    }

    pub(in super::super) fn update_standby_gauges(&mut self) {
        let own = self.standby_report();
        let gauges = &mut self.standby_gauges;
        gauges.is_standby.set(own.is_some().into());
        gauges.is_unrestorable.set(own.is_some_and(|own| !own.can_be_restored).into());
        let standbys = &self.members.configurations().newest().standbys;
        for node in standbys.iter().filter(|node| **node != self.cx.settings.node_id) {
            gauges.peers.entry(*node).or_insert_with(|| PeerCounters::new(&self.cx.registry, *node));
        }
        for (node, counters) in &self.standby_gauges.peers {
            self.measure_standby(*node, counters);
        }
    }

    fn measure_standby(&self, node: NodeId, counters: &PeerCounters) {
        let is_standby = self.cx.raft.membership().is_standby(node);
        let report = self.peers.find(node).and_then(|peer| peer.standby);
        let report = report.filter(|_| is_standby && self.cx.raft.is_leader());
        let events_behind = report.map_or(0, |report| self.count_events_from(report.next_offset));
        let behind_ns = report.map_or(0, |report| self.time_behind_ns(report.next_offset));

        counters.is_standby.set(is_standby.into());
        counters.is_known.set(report.is_some().into());
        counters.can_be_restored.set(report.is_some_and(|report| report.can_be_restored).into());
        counters.events_behind.set(events_behind);
        counters.behind_us.set(behind_ns.div_ceil(1_000));
    }
}
