//! The leader's decisions for a service: when it begins, who takes the next snapshot, and whether another node should lead.
//!
//! A snapshot lets retention trim the log, but is itself written to the log. So the leader requests one only for a reason, for
//! example when the log has grown by several times its size. It prefers a follower, and puts the request into its own report. A running
//! snapshot has no timeout, because slow snapshots would then cancel each other.
//!
//! This file changes the schedules of snapshots and transfers, and appends the parts that arrive. On each node, it also starts, cancels
//! and paces the node's own snapshot, as the leader's report requests. `batcher/run_service.rs` opens services and transfers leadership.
//!
//! The *saver* is the node that takes the snapshot. A service's *claim* is the log that it needs, and the size of its next snapshot.

use tercet_core::base::checksum::fold64;
use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
use tercet_core::base::ids::NodeId;
use tercet_core::base::service::{ServiceCondition, ServiceKind};
use tercet_core::entry::{Entry, StatePart};

use super::local::LocalService;
use super::orders::explain_incomplete_log;
use super::save::SnapshotPart;
use super::space::{GROWTH_FACTOR, LogClaim, Space};
use super::{Services, View, has_later_state};
use crate::agent::batcher::context::Context;
use crate::agent::batcher::publishing::Publishing;
use crate::protocol::peer::ServiceReport;
use crate::stream::StoredService;

/// A leader transfers leadership when its service hasn't worked for this long. The time doubles after each attempt.
const TRANSFER_NS_MIN: u64 = 500 * NS_PER_MS;
const TRANSFER_NS_MAX: u64 = 60 * NS_PER_S;
/// Stored replies take one byte of the log for this many others.
const REPLIES_GROWTH_FACTOR: u64 = 16;
/// A successor with a working service is preferred if it lacks at most this many entries.
const SUCCESSOR_LAG_MAX: u64 = 1000;

#[derive(Clone, Copy)]
struct SaveRequest {
    saver: NodeId,
    /// Reports repeat a request, so the saver recognizes a new one by this number. Its lowest bit is set, so it is never zero.
    number: u64,
}

/// When the next state is saved, and by whom. A node that has begun to save says so in its reports. It stays the saver
/// until it fails or disconnects, also under a new leader.
#[derive(Default)]
pub(super) struct SaveSchedule {
    /// Bytes of other entries since the last valid state, or since this node's start.
    grown_bytes: u64,
    /// The bytes of puts and deletes among them.
    row_bytes: u64,
    /// No snapshot is requested before this time, so failing snapshots can't keep all nodes busy, or crash them together. Each request and
    /// each applied part restarts the pause.
    pub(super) pause_end_ns: u64,
    /// The request that no save has followed yet.
    request: Option<SaveRequest>,
    /// The nodes that were asked since the last valid snapshot, the most recent last.
    asked: Vec<NodeId>,
    /// Before this time, `Space::is_worth_a_save` starts no snapshot. Otherwise a small state would get one after each segment.
    pub(super) rest_end_ns: u64,
}

impl SaveSchedule {
    pub(super) fn note_applied(&mut self, entry: &Entry, part: Option<&StatePart>, pause_end_ns: u64) {
        match part {
            None => {
                self.grown_bytes += entry.len_bytes() as u64;
                self.row_bytes += u64::from(entry.row_bytes());
            }
            Some(part) if part.is_last() => *self = Self { rest_end_ns: pause_end_ns, ..Self::default() },
            Some(_) => {
                self.pause_end_ns = pause_end_ns;
                self.request = None;
            }
        }
    }
}

/// When a leader without a working service next tries to transfer leadership, and how long it has waited for that.
#[derive(Default)]
pub(super) struct TransferSchedule {
    next: Option<TransferAttempt>,
}

struct TransferAttempt {
    due_ns: u64,
    wait_ns: u64,
}

impl TransferSchedule {
    fn is_due(&mut self, now_ns: u64) -> bool {
        let first = TransferAttempt { due_ns: now_ns + TRANSFER_NS_MIN, wait_ns: TRANSFER_NS_MIN };
        let TransferAttempt { due_ns, wait_ns } = self.next.get_or_insert(first);
        let is_due = now_ns >= *due_ns;
        if is_due {
            *wait_ns = (2 * *wait_ns).min(TRANSFER_NS_MAX);
            *due_ns = now_ns + *wait_ns;
        }
        is_due
    }
}

impl Services {
    /// Adds the leader's request to this node's report, and passes it to the service if it is for this node. `other` is the claim of
    /// the other kind of service.
    pub fn arrange_save(&mut self, report: &mut ServiceReport, other: Option<LogClaim>, view: &View<'_>) {
        self.pace_save(other, view);
        if self.kind == ServiceKind::Program {
            // A `compare` entry names its saver.
            return;
        }
        let own = view.cx.settings.node_id;
        let is_saver = |(node, report): (NodeId, &ServiceReport)| node != own && report.saver == Some(node);
        let has_other_saver = self.reports(view).any(is_saver);
        if view.cx.raft.is_leader() {
            if has_other_saver || report.saver.is_some() {
                self.saves.request = None;
            } else {
                self.choose_saver(other, view);
            }
            if let Some(SaveRequest { saver, number }) = self.saves.request {
                report.saver = Some(saver);
                report.request = number;
            }
        } else {
            self.saves.request = None;
        }

        // A follower finds the request in the leader's report. The leader isn't its own peer, so it uses its own report.
        let leader = view.cx.raft.leader().and_then(|leader| view.peers.find(leader));
        let of_leader = leader
            .and_then(|leader| leader.services[self.kind as usize].as_ref())
            .map_or(&*report, |service| &*service.report);
        let Some(local) = &mut self.local else { return };
        if has_other_saver {
            local.cancel_request();
        } else if of_leader.saver == Some(own) {
            local.request_save(of_leader.request, view.producers.applied_index());
        }
    }

    fn pace_save(&mut self, other: Option<LogClaim>, view: &View<'_>) {
        let claim = self.log_claim(view);
        if let (Some(claim), Some(save)) = (claim, self.local.as_mut().and_then(|local| local.save.as_mut()))
        {
            save.pace.deadline = Space::measure(claim, other, view).choose_deadline();
        }
    }

    /// The name that the leader must open without an operator's order.
    pub fn find_new_service(&self, view: &View<'_>) -> Option<String> {
        self.find_waiting_service(view).filter(|_| explain_incomplete_log(view).is_none())
    }

    /// A service can begin at the start of this node's log, so no trim may be on its way.
    pub(super) fn find_waiting_service(&self, view: &View<'_>) -> Option<String> {
        let is_possible = view.cx.raft.is_leader()
            && self.kind == ServiceKind::Program
            && view.producers.find_service().is_none()
            && view.boundaries.trim_in_progress().is_none()
            && view.confirmed_commit().is_some();
        let is_free = |name: &str| view.producers.find(name).is_none();
        let waits =
            |report: &ServiceReport| report.condition == ServiceCondition::Waiting && is_free(&report.name);
        let found = self.reports_of_savers(view).find(|(_, report)| is_possible && waits(report));
        found.map(|(_, report)| report.name.clone())
    }

    /// The reports without those of standby nodes. Their snapshots would cross the WAN link twice, and retention would wait for that link.
    pub(super) fn reports_of_savers<'a>(
        &'a self,
        view: &View<'a>,
    ) -> impl Iterator<Item = (NodeId, &'a ServiceReport)> {
        let membership = view.cx.raft.membership();
        self.reports(view).filter(|(node, _)| !membership.is_standby(*node))
    }

    fn choose_saver(&mut self, other: Option<LogClaim>, view: &View<'_>) {
        let now_ns = view.cx.now_ns;
        if now_ns < self.saves.pause_end_ns || view.confirmed_commit().is_none() {
            return;
        }
        self.saves.request = None;
        let Some(stored) = view.stored() else { return };
        let Some(claim) = self.log_claim(view) else { return };
        let space = Space::measure(claim, other, view);
        let Some(reason) = self.find_reason_to_save(&stored, &space, view) else { return };
        // Only the tables know the size of their next snapshot in advance.
        if self.estimate_state_bytes().is_some() && space.would_fill_majority() {
            tracing::warn!(
                "cannot save the tables: {} MiB would fill most disks, so the log is not trimmed; delete rows, or enlarge the disks",
                claim.state_bytes >> 20
            );
            self.saves.pause_end_ns = now_ns + self.limits.save_pause_ns;
            return;
        }

        let number = fold64(view.cx.raft.term().0, now_ns) | 1;
        self.saves.request = self.ask_to_save(None, reason, view).map(|saver| SaveRequest { saver, number });
    }

    /// The nodes that can take a snapshot.
    pub(super) fn list_able<'a>(
        &'a self,
        view: &View<'a>,
    ) -> impl Iterator<Item = (NodeId, &'a ServiceReport)> {
        self.reports_of_savers(view).filter(|(_, report)| report.condition.has_state())
    }

    /// Returns the saver: `preferred`, or the node whose turn it is.
    pub(super) fn ask_to_save(
        &mut self,
        preferred: Option<NodeId>,
        reason: &str,
        view: &View<'_>,
    ) -> Option<NodeId> {
        let node = self.take_turn(|node| preferred.is_none_or(|preferred| node == preferred), view)?;
        tracing::info!("asking node {node} to save the {}'s state, because {reason}", self.kind.noun());
        Some(node)
    }

    /// Chooses the node that copies its state next, and begins the pause.
    pub(super) fn take_turn(
        &mut self,
        is_allowed: impl Fn(NodeId) -> bool,
        view: &View<'_>,
    ) -> Option<NodeId> {
        let own = view.cx.settings.node_id;
        let asked = &self.saves.asked;
        // Nodes that were not asked yet come first. Followers are preferred, so that the leader's outputs don't wait for the copy.
        let rank = |(node, report): &(NodeId, &ServiceReport)| {
            let is_behind = report.condition == ServiceCondition::Behind;
            (asked.iter().position(|asked| asked == node), is_behind, *node == own, *node)
        };
        let (node, _) = self.list_able(view).filter(|(node, _)| is_allowed(*node)).min_by_key(rank)?;
        self.saves.asked.retain(|asked| *asked != node);
        self.saves.asked.push(node);
        self.saves.pause_end_ns = view.cx.now_ns + self.limits.save_pause_ns;
        Some(node)
    }

    pub(super) fn find_reason_to_save(
        &self,
        stored: &StoredService<'_>,
        space: &Space,
        view: &View<'_>,
    ) -> Option<&'static str> {
        let first = stored.saved.next_index;
        let bytes = stored.saved.bytes;
        // The segments also show what was written before this node's start.
        let grown_bytes = self.saves.grown_bytes.max(view.boundaries.bytes_from(first).saturating_sub(bytes));
        let lacks_state = |(_, report): (NodeId, &ServiceReport)| {
            report.condition == ServiceCondition::LacksState && report.index > first
        };
        let working = self.reports(view).filter(|(_, report)| report.condition.is_working());
        let reached = working.map(|(_, report)| report.offset).max();
        let is_stuck = |(_, report): (NodeId, &ServiceReport)| {
            report.condition == ServiceCondition::Stopped
                && !has_later_state(report, stored)
                && Some(report.offset) < reached
        };
        let reply_bytes = self.local.as_ref().map_or(0, LocalService::reply_bytes);
        // Tables that have shrunk must not keep the log for as long as their last snapshot would justify.
        let next_bytes = self.estimate_state_bytes().map_or(bytes, |estimate| estimate.min(bytes));
        let limit = |factor| {
            let for_replies = reply_bytes * (REPLIES_GROWTH_FACTOR - GROWTH_FACTOR);
            next_bytes.saturating_mul(factor).saturating_add(for_replies).max(self.limits.growth_bytes_min)
        };
        let has_grown =
            grown_bytes >= limit(space.choose_factor()) || self.saves.row_bytes >= limit(GROWTH_FACTOR);
        match () {
            () if has_grown => Some("the log has grown"),
            () if view.lacks_state() || self.reports(view).any(lacks_state) => {
                Some("a node lacks the last one")
            }
            () if self.reports(view).any(is_stuck) => {
                Some("a service has stopped, and could continue with it")
            }
            () if view.boundaries.keeps_old_events(first, view.cx.log.log_time_ns(view.cx.now_ns)) => {
                Some("it keeps events beyond log.retention_age")
            }
            () if space.is_worth_a_save() && view.cx.now_ns >= self.saves.rest_end_ns => {
                Some("retention can then delete much more than its size")
            }
            () if space.needs_early_save() => Some("disk space is short"),
            () => None,
        }
    }

    /// Appends the parts that have arrived.
    pub fn append_parts(&mut self, publishing: &mut Publishing, cx: &mut Context) -> usize {
        let mut work = 0;
        while !self.parts.is_empty()
            && publishing.has_capacity(cx)
            && let Some(SnapshotPart { part, bytes }) = self.parts.pop_front()
        {
            publishing.append_state_part(&part, &bytes, cx);
            work += 1;
        }
        work
    }

    /// Chooses a successor if this leader's service doesn't work, because only a leader writes outputs. The successor's service must be
    /// further, and `is_allowed` must accept the node. The caller requests the transfer.
    pub fn find_better_leader(
        &mut self,
        own: &ServiceReport,
        is_allowed: impl Fn(NodeId) -> bool,
        view: &View<'_>,
    ) -> Option<NodeId> {
        // Reads and conditions need the leader's tables, also while no event arrives.
        let hangs = self.kind == ServiceKind::Tables && own.condition == ServiceCondition::Behind;
        self.must_step_down &= view.cx.raft.is_leader();
        let is_awaited = hangs || self.has_refused_calls;
        let is_further = |report: &ServiceReport| {
            report.offset > own.offset || (is_awaited && report.offset == own.offset)
        };
        let best = self
            .working_successors(view)
            .filter(|(node, report)| (self.must_step_down || is_further(report)) && is_allowed(*node))
            .map(|(node, _)| node)
            .min();
        if (own.condition.is_working() && !self.must_step_down) || !view.cx.raft.is_leader() {
            self.transfers.next = None;
            self.has_refused_calls = false;
        } else if let Some(target) = best
            && !view.cx.control.is_draining()
            && self.transfers.is_due(view.cx.now_ns)
        {
            tracing::warn!(
                "asking node {target} to lead, because its {} works, and that of this node doesn't",
                self.kind.noun()
            );
            self.counters.transfers.increment();
            return Some(target);
        }
        None
    }

    /// The members that are no working successors. The list is empty if this node's service doesn't work either.
    pub fn list_worse_nodes(&self, view: &View<'_>) -> Vec<NodeId> {
        let works = |node: &NodeId| self.working_successors(view).any(|(other, _)| other == *node);
        let members = view.cx.raft.membership().members();
        members.filter(|node| self.report.condition.is_working() && !works(node)).collect()
    }

    /// The other voters that have a working service, and nearly the whole log.
    pub fn working_successors<'a>(
        &'a self,
        view: &View<'a>,
    ) -> impl Iterator<Item = (NodeId, &'a ServiceReport)> {
        let raft = &view.cx.raft;
        let last = view.cx.log.last().index;
        self.reports(view).filter(move |(node, report)| {
            let is_close =
                raft.progress(*node).is_some_and(|peer| last.since(peer.stable()) <= SUCCESSOR_LAG_MAX);
            let is_other_voter = *node != raft.id() && raft.membership().is_voter(*node);
            report.condition.is_working() && is_close && is_other_voter && raft.was_heard_lately(*node)
        })
    }
}
