//! What the leader does for the service.

use super::{Batcher, has_later_state};
use crate::base::checksum::fold64;
use crate::base::clock::{Clock, NS_PER_MS, NS_PER_S};
use crate::base::ids::NodeId;
use crate::base::service::ServiceCondition;
use crate::entry::{Entry, SERVICES_SINCE, StatePart};
use crate::protocol::peer::ServiceReport;
use crate::stream::StoredService;

/// A state is due when the log has grown by so many times the last one.
const GROWTH_FACTOR: u64 = 4;
/// A leader transfers leadership when its service hasn't worked for so long. The time doubles after each attempt.
const TRANSFER_NS_MIN: u64 = 500 * NS_PER_MS;
const TRANSFER_NS_MAX: u64 = 60 * NS_PER_S;
/// A successor with a working service is preferred if it lacks at most so many entries.
const SUCCESSOR_LAG_MAX: u64 = 1000;

/// When the next state is saved, and by whom. A node that has begun to save says so in its reports. It stays the saver
/// until it fails or disconnects, also under a new leader.
#[derive(Default)]
pub(super) struct SaveSchedule {
    /// Bytes of other entries since the last valid state, or since this node's start.
    grown_bytes: u64,
    /// The time of the last request or part, and a pause. Saves that fail must not keep the nodes busy, or end them all at once.
    /// Older nodes show only by their parts that they save.
    pause_end_ns: u64,
    /// The request that no save has followed yet.
    request: Option<(NodeId, u64)>,
    /// The nodes that were asked for the next state.
    asked: Vec<NodeId>,
}

impl SaveSchedule {
    pub(super) fn note_applied(&mut self, entry: &Entry, part: Option<&StatePart>, pause_end_ns: u64) {
        match part {
            None => self.grown_bytes += entry.len_bytes() as u64,
            Some(part) if part.is_last() => *self = Self::default(),
            Some(_) => (self.pause_end_ns, self.request) = (pause_end_ns, None),
        }
    }
}

/// When a leader without a working service next tries to transfer leadership, and how long it has waited for that.
#[derive(Default)]
pub(super) struct TransferSchedule(Option<(u64, u64)>);

impl TransferSchedule {
    fn is_due(&mut self, now_ns: u64) -> bool {
        let (due_ns, wait_ns) = self.0.get_or_insert((now_ns + TRANSFER_NS_MIN, TRANSFER_NS_MIN));
        let is_due = now_ns >= *due_ns;
        if is_due {
            *wait_ns = (2 * *wait_ns).min(TRANSFER_NS_MAX);
            *due_ns = now_ns + *wait_ns;
        }
        is_due
    }
}

impl<C: Clock> Batcher<C> {
    /// Adds the leader's request to this node's report, and passes it to the service if it is for this node.
    pub(super) fn lead_service(&mut self, report: &mut ServiceReport) {
        let own = self.cx.settings.node_id;
        let is_saver = |(node, report): (NodeId, &ServiceReport)| node != own && report.saver == Some(node);
        let has_other_saver = self.service_reports().any(is_saver);
        if self.cx.raft.is_leader() {
            self.open_service();
            if has_other_saver || report.saver.is_some() {
                self.services.saves.request = None;
            } else {
                self.choose_saver();
            }
            self.transfer_to_service(report);
            if let Some((saver, request)) = self.services.saves.request {
                (report.saver, report.request) = (Some(saver), request);
            }
        } else {
            (self.services.saves.request, self.services.transfers.0) = (None, None);
        }
        let leader = self.cx.raft.leader().and_then(|leader| self.peers.find(leader));
        let of_leader =
            leader.and_then(|leader| leader.service.as_ref()).map_or(&*report, |(report, _)| report);
        let Some(local) = &mut self.services.local else { return };
        if has_other_saver {
            local.cancel_request();
        } else if of_leader.saver == Some(own) {
            local.request_save(of_leader.request, self.publishing.producers().applied_index());
        }
    }

    /// The service begins at the start of this node's log. No trim may be on its way.
    fn open_service(&mut self) {
        let is_possible = self.members.configurations().newest().cluster_version >= SERVICES_SINCE
            && self.publishing.producers().find_service().is_none()
            && self.retention.trim_in_progress().is_none()
            && self.confirmed_commit().is_some();
        let is_free = |name: &str| self.publishing.producers().find(name).is_none();
        let waits =
            |report: &ServiceReport| report.condition == ServiceCondition::Waiting && is_free(&report.name);
        let found = self.service_reports().find(|(_, report)| is_possible && waits(report));
        if let Some(name) = found.map(|(_, report)| report.name.clone()) {
            self.publishing.open_service(&name, self.retention.log_start(), &mut self.cx);
        }
    }

    fn choose_saver(&mut self) {
        use ServiceCondition::{Behind, Paused, Running};
        let (own, now_ns) = (self.cx.settings.node_id, self.cx.now_ns);
        if now_ns < self.services.saves.pause_end_ns || self.confirmed_commit().is_none() {
            return;
        }
        self.services.saves.request = None;
        let Some(stored) = self.publishing.producers().service() else { return };
        let Some(reason) = self.find_reason_to_save(&stored) else { return };
        let able = self
            .service_reports()
            .filter(|(_, report)| matches!(report.condition, Running | Paused | Behind));
        let asked = &self.services.saves.asked;
        // A follower, so that the leader's outputs don't wait for the copy.
        let rank = |(node, report): &(NodeId, &ServiceReport)| {
            (asked.iter().position(|asked| asked == node), report.condition == Behind, *node == own, *node)
        };
        let Some((node, _)) = able.min_by_key(rank) else { return };
        tracing::info!("asking node {node} to save the service's state, because {reason}");
        let saves = &mut self.services.saves;
        saves.asked.retain(|asked| *asked != node);
        saves.asked.push(node);
        saves.request = Some((node, fold64(self.cx.raft.term().0, now_ns) | 1));
        saves.pause_end_ns = now_ns + self.services.limits.save_pause_ns;
    }

    fn find_reason_to_save(&self, stored: &StoredService<'_>) -> Option<&'static str> {
        let (first, bytes) = (stored.saved.next_index, stored.saved.bytes);
        // The segments also show what was written before this node's start.
        let grown_bytes =
            self.services.saves.grown_bytes.max(self.retention.bytes_from(first).saturating_sub(bytes));
        let lacks_state = |(_, report): (NodeId, &ServiceReport)| {
            report.condition == ServiceCondition::LacksState && report.index > first
        };
        let working = self.service_reports().filter(|(_, report)| report.condition.is_working());
        let reached = working.map(|(_, report)| report.offset).max();
        let is_stuck = |(_, report): (NodeId, &ServiceReport)| {
            report.condition == ServiceCondition::Stopped
                && !has_later_state(report, stored)
                && Some(report.offset) < reached
        };
        match () {
            () if grown_bytes
                >= bytes.saturating_mul(GROWTH_FACTOR).max(self.services.limits.growth_bytes_min) =>
            {
                Some("the log has grown")
            }
            () if self.lacks_service_state() || self.service_reports().any(lacks_state) => {
                Some("a node lacks the last one")
            }
            () if self.service_reports().any(is_stuck) => {
                Some("a service has stopped, and could continue with it")
            }
            () if self.retention.keeps_old_events(first, self.cx.log.log_time_ns(self.cx.now_ns)) => {
                Some("it keeps events beyond log.retention_age")
            }
            () => None,
        }
    }

    /// Appends the parts that have arrived.
    pub(super) fn append_parts(&mut self) -> usize {
        let mut work = 0;
        while !self.services.parts.is_empty()
            && self.publishing.has_capacity(&self.cx)
            && let Some((part, bytes)) = self.services.parts.pop_front()
        {
            self.publishing.append_state_part(&part, &bytes, &mut self.cx);
            work += 1;
        }
        work
    }

    /// Only a leader writes outputs. So if its service doesn't work, and that of another voter is further, that one should lead.
    fn transfer_to_service(&mut self, own: &ServiceReport) {
        let is_further = |report: &ServiceReport| report.offset > own.offset;
        let best =
            self.working_successors().filter(|(_, report)| is_further(report)).map(|(node, _)| node).min();
        if own.condition.is_working() {
            self.services.transfers.0 = None;
        } else if let Some(target) = best
            && !self.transfer.is_requested()
            && !self.cx.control.is_draining()
            && self.services.transfers.is_due(self.cx.now_ns)
        {
            tracing::warn!(
                "asking node {target} to lead, because its service works, and that of this node doesn't"
            );
            self.services.counters.transfers.increment();
            self.transfer.request(target, None, self.cx.now_ns);
        }
    }

    /// The other voters that have a working service, and nearly the whole log.
    pub(in super::super) fn working_successors(&self) -> impl Iterator<Item = (NodeId, &ServiceReport)> {
        let (raft, last) = (&self.cx.raft, self.cx.log.last().index);
        self.service_reports().filter(move |(node, report)| {
            let is_close =
                raft.progress(*node).is_some_and(|peer| last.since(peer.stable()) <= SUCCESSOR_LAG_MAX);
            let is_other_voter = *node != raft.id() && raft.membership().is_voter(*node);
            report.condition.is_working() && is_close && is_other_voter && raft.was_heard_lately(*node)
        })
    }
}
