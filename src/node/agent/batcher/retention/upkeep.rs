//! Keeps a cluster working when disks fail or fill, and takes erased events out of the log's files.
//!
//! The archive reports at least once a second, and each report starts this work. Without rules, only the reserve needs work, and that follows
//! the updates of the gauges.
//!
//! The log is trimmed only after it is archived, and the archive needs space for that. So a full disk would never free itself. `space.rs`
//! plans a reserve against that, and `archive_transfer.rs` chooses a successor for a leader that can't archive.
//!
//! A node is *short* if its disk can't hold the whole reserve. During a *loan*, the archive or the log may use the reserve.

use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::NodeId;

use super::archive_transfer::{ArchiveTransfer, VoterArchive};
use super::facts::Facts;
use super::space::{Needs, Space, VoterDisks};
use super::{Action, Retention};
use crate::agent::batcher::log_tail::LogTail;
use crate::agent::rings::commands::LogCommand;
use crate::log::{DiskErrorKind, PurgeRequest};
use crate::protocol::peer::DiskSpace;

/// Members get this long to delete their files after a trim. The time doubles with each further trim that doesn't help.
const DELETION_NS: u64 = 3 * NS_PER_S;

/// The state of this node when its archive has reported.
#[derive(Clone, Copy)]
pub struct LocalState {
    /// Why the archive can't be written.
    pub failure: Option<DiskErrorKind>,
    /// A step has failed since the last report.
    pub has_just_failed: bool,
    pub is_log_full: bool,
    pub can_append: bool,
    pub is_transfer_requested: bool,
}

/// The next trim for members that still have erased events.
#[derive(Clone, Copy)]
struct ExtraTrim {
    at_ns: u64,
    pause_ns: u64,
}

#[derive(Default)]
pub(super) struct Upkeep {
    space: Space,
    handover: ArchiveTransfer,
    /// The last request to the log writer to clear erased events out of its files for recycling.
    purge: PurgeRequest,
    extra_trim: Option<ExtraTrim>,
    /// The size of a segment. `None` until the log writer has reported it.
    segment_bytes: Option<u64>,
    /// As leader: too few voters have their whole reserve, so the requests of publishers stay in their ring.
    must_events_wait: bool,
}

impl Retention {
    /// Call this after each report of this node's archive.
    pub fn keep_up_archive(&mut self, local: LocalState, facts: &Facts<'_>) {
        let LocalState { failure, has_just_failed, .. } = local;
        let has_rules = !self.rules().rules.is_empty();
        self.boundaries.set_has_archive(has_rules);
        self.request_purge(facts);
        self.trim_erased_events(local.can_append, facts);
        // A full log waits during a loan, and the archive can wait for that log. So an old failure must not renew the loan.
        if has_rules {
            self.plan_reserve_of_archive(
                has_just_failed && failure == Some(DiskErrorKind::Full),
                local,
                facts,
            );
        }
        match failure.filter(|_| has_rules && facts.raft.is_leader()) {
            Some(_) if local.is_transfer_requested => {}
            Some(kind) => self.hand_over(kind, facts),
            None => self.upkeep.handover.reset(),
        }
    }

    fn request_purge(&mut self, facts: &Facts<'_>) {
        let Some(newest) = self.rules().newest_erasure() else { return };
        let request = PurgeRequest::new(&newest, facts.producers.find_erased_end(newest.before));
        if self.upkeep.purge.includes(request) {
            return;
        }
        self.upkeep.purge = request;
        self.ask_writer(LogCommand::Purge(request));
    }

    /// As leader: a member's segment can end later than the leader's, for example after it was down. It then keeps erased events until
    /// the next trim, which a quiet log never gets. So the leader ends its own segment, and retention trims the log there.
    fn trim_erased_events(&mut self, can_append: bool, facts: &Facts<'_>) {
        let rules = self.rules();
        let log_start = self.log_start().offset;
        let trimmed =
            rules.erasures.iter().map(|erasure| erasure.before).filter(|before| *before <= log_start);
        let erased_before = trimmed.max().unwrap_or_default();
        let has_erased_events =
            |node| self.report_of(node, facts).is_some_and(|it| it.first_stored < erased_before);
        let is_needed = facts.raft.is_leader()
            && self.boundaries.is_limited_by_age()
            && facts.log.last().next_offset == log_start
            && facts.raft.membership().members().any(has_erased_events);
        if !is_needed {
            self.upkeep.extra_trim = None;
            return;
        }
        let now_ns = facts.now_ns;
        let first = ExtraTrim { at_ns: now_ns + DELETION_NS, pause_ns: DELETION_NS };
        let ExtraTrim { at_ns, pause_ns } = *self.upkeep.extra_trim.get_or_insert(first);
        if now_ns < at_ns || !can_append {
            return;
        }
        self.upkeep.extra_trim = Some(ExtraTrim { at_ns: now_ns + 2 * pause_ns, pause_ns: 2 * pause_ns });
        self.ask_writer(LogCommand::EndSegment);
        self.actions.push_back(Action::AppendNoop);
    }

    /// Requests a transfer of leadership, if a majority has archived more than this leader.
    fn hand_over(&mut self, failure: DiskErrorKind, facts: &Facts<'_>) {
        let own = facts.node;
        let log_start = self.log_start().offset;
        let find_end =
            |node| self.report_of(node, facts).map_or(log_start, |report| report.find_gap(log_start));
        let membership = facts.raft.membership();
        let others = membership.voters().iter().copied().filter(|node| *node != own);
        let others = Vec::from_iter(others.map(|node| VoterArchive { node, end: find_end(node) }));
        let own_end = find_end(own);
        let now_ns = facts.now_ns;
        if let Some(target) =
            self.upkeep.handover.find_successor(own_end, &others, membership.quorum(), now_ns)
        {
            let reason = failure.as_str();
            tracing::warn!(
                "asking node {target} to lead, because this node can't write its archive: {reason}"
            );
            self.actions.push_back(Action::TransferLeadership(target));
        }
    }

    fn plan_reserve(&mut self, needs: &Needs, now_ns: u64) {
        if let Some(plan) = self.upkeep.space.update_plan(needs, now_ns) {
            self.actions.push_back(Action::Reserve(plan));
        }
    }

    fn plan_reserve_of_archive(&mut self, is_archive_full: bool, local: LocalState, facts: &Facts<'_>) {
        let is_log_full = local.is_log_full;
        let Some(segment_bytes) = self.upkeep.segment_bytes else {
            return;
        };
        let Some(own) = self.report_of(facts.node, facts) else {
            return;
        };
        let expired = self.boundaries.expired_span(facts.log_time_ns());
        // A trim is an entry, so it frees no space in a full log.
        let can_allow_trim = !is_log_full && own.find_gap(expired.first) < expired.next;
        let mut peer_reports = facts.peers.iter().filter_map(|peer| Some(&peer.archive?.report));
        let needs = Needs {
            has_rules: true,
            archive_bytes: own.bytes,
            segment_bytes,
            is_archive_full,
            can_archive_free_space: own.clean_index < own.rules_index || can_allow_trim,
            is_log_full,
            can_log_free_space: peer_reports.any(|report| {
                report.rules_index > own.rules_index
                    && report.bytes.saturating_add(segment_bytes) <= own.bytes
            }),
        };
        self.plan_reserve(&needs, facts.now_ns);
    }

    /// Plans the reserve of a node without rules. `segment_bytes` is zero until the log writer has reported it.
    pub fn keep_up_log(&mut self, segment_bytes: u64, is_log_full: bool, facts: &Facts<'_>) {
        self.upkeep.segment_bytes = (segment_bytes > 0).then_some(segment_bytes);
        if segment_bytes > 0 && self.rules().rules.is_empty() {
            self.plan_reserve(&Needs { segment_bytes, is_log_full, ..Needs::default() }, facts.now_ns);
        }
    }

    /// Decides whether publishers must wait for disk space, and logs each change.
    pub fn check_disks_of_voters(&mut self, facts: &Facts<'_>) {
        let must_wait = self.upkeep.segment_bytes.is_some()
            && facts.raft.is_leader()
            && self.count_disks(facts).must_events_wait(facts.raft.membership().quorum());
        if self.upkeep.must_events_wait == must_wait {
            return;
        }
        self.upkeep.must_events_wait = must_wait;
        if must_wait {
            tracing::warn!(
                "publishers wait: disk full on too many nodes; free space, set a retention, or shorten a rule with `tercet topic keep`"
            );
        } else if facts.raft.is_leader() {
            tracing::info!("the cluster accepts events again");
        }
    }

    fn count_disks(&self, facts: &Facts<'_>) -> VoterDisks {
        let is_short = |node: NodeId| {
            if node == facts.node {
                return Some(self.upkeep.space.is_short());
            }
            let peer = facts.find_linked(node)?;
            Some(peer.disk_space.is_some_and(|space| space.free_bytes == 0))
        };
        let mut disks = VoterDisks::default();
        let voters = facts.raft.membership().voters();
        for is_short in voters.iter().filter_map(|node| is_short(*node)) {
            disks.add(is_short);
        }
        disks
    }

    /// The log writer has lost a part of its reserve, or has all of it again.
    pub const fn note_reserve(&mut self, refusal: Option<DiskErrorKind>) {
        self.upkeep.space.set_refusal(refusal);
    }

    /// The free space that peers are told. Zero bytes mean that the node is short.
    pub fn report_disk_space(&self, measured: Option<DiskSpace>) -> Option<DiskSpace> {
        let Some(segment_bytes) = self.upkeep.segment_bytes else { return measured };
        let free_bytes = match self.upkeep.space.is_short() {
            true => 0,
            // The measurement can be older than the reserve, or missing. Zero would say that this node is short.
            false => measured.map_or(0, |space| space.free_bytes).max(segment_bytes),
        };
        Some(DiskSpace { free_bytes, segment_bytes })
    }

    pub const fn segment_bytes(&self) -> Option<u64> {
        self.upkeep.segment_bytes
    }

    pub const fn must_events_wait(&self) -> bool {
        self.upkeep.must_events_wait
    }

    /// As leader: whether the disks allow the next request of a publisher.
    pub fn has_space_for_events(&self, log: &LogTail) -> bool {
        let Some(segment_bytes) = self.upkeep.segment_bytes else { return true };
        // The entries that are on their way must fit into the segment that the log gets from the reserve.
        let pending_bytes = log.unapplied_bytes().max(log.unwritten_bytes());
        !self.upkeep.must_events_wait && pending_bytes < segment_bytes / 2
    }
}
