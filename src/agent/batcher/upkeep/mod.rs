//! Keeps a cluster with an archive working when disks fail or fill, and takes erased events out of the log's files.
//!
//! The archive reports at least once a second, and each report starts this work. A cluster that has never had rules has no reports.
//!
//! The log is trimmed only after it is archived, and the archive needs space for that. So a full disk would never free itself. `space.rs`
//! plans a reserve against that, and `archive_transfer.rs` chooses a successor for a leader that can't archive. This file collects their
//! inputs, and acts: it sends commands to the log writer, requests a transfer of leadership, or lets publishers wait. It also reports the
//! free space to the peers, and notifies retention whether there are rules.
//!
//! A node is *short* if its disk can't hold the whole reserve. During a *loan*, the archive or the log may use the reserve. To get erased
//! events trimmed in a quiet log, the leader also appends no-ops.

mod archive_transfer;
mod space;

use self::archive_transfer::{ArchiveTransfer, VoterArchive};
use self::space::{Needs, Space, VoterDisks};
use super::Batcher;
use crate::agent::counter_set::counter_set;
use crate::agent::rings::commands::LogCommand;
use crate::base::clock::{Clock, NS_PER_S};
use crate::base::ids::NodeId;
use crate::entry::{Span, encode_noop};
use crate::log::{DiskErrorKind, PurgeRequest};
use crate::metrics::{Counters, names};
use crate::protocol::peer::{DiskSpace, Report};

/// Members get this long to delete their files after a trim. The time doubles with each further trim that doesn't help.
const DELETION_NS: u64 = 3 * NS_PER_S;

counter_set!(UpkeepCounters {
    // The `DiskErrorKind` for which the archive can't be written, or 0.
    failure = names::ARCHIVE_FAILURE,
    // As leader: 1 while it takes no events, because the disks are full.
    events_wait = names::EVENTS_WAIT_FOR_SPACE,
});

/// The next trim for members that still have erased events.
#[derive(Clone, Copy)]
struct ExtraTrim {
    at_ns: u64,
    pause_ns: u64,
}

pub(super) struct Upkeep {
    space: Space,
    handover: ArchiveTransfer,
    /// The last request to the log writer to clear erased events out of its files for recycling.
    purge: PurgeRequest,
    extra_trim: Option<ExtraTrim>,
    /// The size of a segment. `None` while there are no rules, which turns off the checks of disk space in this file.
    segment_bytes: Option<u64>,
    /// As leader: too few voters have their whole reserve, so the requests of publishers stay in their ring.
    must_events_wait: bool,
    counters: UpkeepCounters,
}

impl Upkeep {
    pub(super) fn new(counters: &Counters) -> Self {
        Self {
            space: Space::default(),
            handover: ArchiveTransfer::default(),
            purge: PurgeRequest::default(),
            extra_trim: None,
            segment_bytes: None,
            must_events_wait: false,
            counters: UpkeepCounters::new(counters),
        }
    }
}

impl<C: Clock> Batcher<C> {
    /// Call this after each report of this node's archive. `failure` is why it can't write.
    pub(super) fn keep_up_archive(&mut self, failure: Option<DiskErrorKind>, has_just_failed: bool) {
        self.upkeep.counters.failure.set(failure.map_or(0, |kind| kind as u64));
        let has_rules = !self.archive_rules().rules.is_empty();
        self.retention.set_has_archive(has_rules);
        self.request_purge();
        self.trim_erased_events();
        // A full log waits during a loan, and the archive can wait for that log. So an old failure must not renew the loan.
        self.plan_reserve(has_rules, has_just_failed && failure == Some(DiskErrorKind::Full));
        match failure.filter(|_| has_rules && self.cx.raft.is_leader()) {
            Some(kind) => self.hand_over(kind),
            None => self.upkeep.handover.reset(),
        }
    }

    fn request_purge(&mut self) {
        let Some(newest) = self.archive_rules().newest_erasure() else { return };
        let request = PurgeRequest::new(&newest, self.publishing.producers().find_erased_end(newest.before));
        if self.upkeep.purge.includes(request) {
            return;
        }
        self.upkeep.purge = request;
        self.cx.send_to_writer(LogCommand::Purge(request));
    }

    /// As leader: a member's segment can end later than the leader's, for example after it was down. It then keeps erased events until
    /// the next trim, which a quiet log never gets. So the leader ends its own segment, and retention trims the log there.
    fn trim_erased_events(&mut self) {
        let rules = self.archive_rules();
        let log_start = self.log_start_offset();
        let trimmed =
            rules.erasures.iter().map(|erasure| erasure.before).filter(|before| *before <= log_start);
        let erased_before = trimmed.max().unwrap_or_default();
        let has_erased_events = |node| self.report_of(node).is_some_and(|it| it.first_stored < erased_before);
        let is_needed = self.cx.raft.is_leader()
            && self.retention.is_limited_by_age()
            && self.cx.log.last().next_offset == log_start
            && self.cx.raft.membership().members().any(has_erased_events);
        if !is_needed {
            self.upkeep.extra_trim = None;
            return;
        }
        let now_ns = self.cx.now_ns;
        let first = ExtraTrim { at_ns: now_ns + DELETION_NS, pause_ns: DELETION_NS };
        let ExtraTrim { at_ns, pause_ns } = *self.upkeep.extra_trim.get_or_insert(first);
        if now_ns < at_ns || !self.publishing.has_capacity(&self.cx) {
            return;
        }
        self.upkeep.extra_trim = Some(ExtraTrim { at_ns: now_ns + 2 * pause_ns, pause_ns: 2 * pause_ns });
        self.cx.send_to_writer(LogCommand::EndSegment);
        self.publishing.append_request(&mut self.cx, encode_noop);
    }

    /// Requests a transfer of leadership, if a majority has archived more than this leader.
    fn hand_over(&mut self, failure: DiskErrorKind) {
        if self.transfer.is_requested() {
            return;
        }
        let own = self.cx.settings.node_id;
        let log_start = self.retention.log_start().offset;
        let find_end = |node| self.report_of(node).map_or(log_start, |report| report.find_gap(log_start));
        let membership = self.cx.raft.membership();
        let others = membership.voters().iter().copied().filter(|node| *node != own);
        let others = Vec::from_iter(others.map(|node| VoterArchive { node, end: find_end(node) }));
        let own_end = find_end(own);
        let now_ns = self.cx.now_ns;
        if let Some(target) =
            self.upkeep.handover.find_successor(own_end, &others, membership.quorum(), now_ns)
        {
            let reason = failure.as_str();
            tracing::warn!(
                "asking node {target} to lead, because this node can't write its archive: {reason}"
            );
            self.transfer.request(target, None, now_ns);
        }
    }

    fn plan_reserve(&mut self, has_rules: bool, is_archive_full: bool) {
        let segment_bytes = self.cx.registry.value(names::SEGMENT_BYTES).filter(|bytes| *bytes > 0);
        self.upkeep.segment_bytes = segment_bytes.filter(|_| has_rules);
        let Some(segment_bytes) = segment_bytes else {
            return;
        };
        let Some(own) = self.report_of(self.cx.settings.node_id) else {
            return;
        };
        let expired = self.expired_span();
        let is_log_full = self.disk_watch.is_full();
        // A trim is an entry, so it frees no space in a full log.
        let can_allow_trim = !is_log_full && own.find_gap(expired.first) < expired.next;
        let mut peer_reports = self.peers.iter().filter_map(|peer| Some(&peer.archive.as_ref()?.report));
        let needs = Needs {
            has_rules,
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
        if let Some(plan) = self.upkeep.space.update_plan(&needs, self.cx.now_ns) {
            // On a full disk, the log writer holds its commands back. So it also learns the borrower from this shared value.
            self.cx.control.lend_reserve(plan.borrower);
            self.cx.send_to_writer(LogCommand::Reserve(plan));
        }
    }

    /// The events that the log has, and that the retention settings don't keep.
    fn expired_span(&self) -> Span {
        self.retention.expired_span(self.cx.log.log_time_ns(self.cx.now_ns))
    }

    /// As leader: whether the log needs an entry, so that the members end their segments and archive them. A member's segment can end
    /// later than the leader's, because it has learned the settings later.
    pub(super) fn needs_time_for_trim(&self) -> bool {
        self.retention.is_quiet(&self.cx.log, self.cx.now_ns)
            && self.archive_trim_bound() < self.expired_span().next
    }

    /// The log writer has lost a part of its reserve, or has all of it again. The leader must know that at once.
    pub(super) fn note_reserve(&mut self, refusal: Option<DiskErrorKind>) {
        self.upkeep.space.set_refusal(refusal);
        (0..self.peers.len()).for_each(|slot| self.send_disk_space(slot));
        self.check_disks_of_voters();
    }

    /// Reports this node's free space to a peer. While there are rules, zero bytes mean that the node is short.
    pub(super) fn send_disk_space(&mut self, slot: usize) {
        let space = match (self.upkeep.segment_bytes, self.cx.disk_space) {
            (Some(segment_bytes), _) if self.upkeep.space.is_short() => {
                DiskSpace { free_bytes: 0, segment_bytes }
            }
            // The measurement can be older than the reserve, or missing. Zero would say that this node is short.
            (Some(segment_bytes), measured) => {
                let free_bytes = measured.map_or(u64::MAX, |space| space.free_bytes.max(segment_bytes));
                DiskSpace { free_bytes, segment_bytes }
            }
            (None, Some(measured)) => measured,
            (None, None) => return,
        };
        self.peers.report(slot, Report::DiskSpace(space), &self.cx);
    }

    /// Decides whether publishers must wait for disk space, and logs each change.
    pub(super) fn check_disks_of_voters(&mut self) {
        let must_wait = self.upkeep.segment_bytes.is_some()
            && self.cx.raft.is_leader()
            && self.count_disks().must_events_wait(self.cx.raft.membership().quorum());
        if self.upkeep.must_events_wait == must_wait {
            return;
        }
        self.upkeep.must_events_wait = must_wait;
        self.upkeep.counters.events_wait.set(must_wait.into());
        if must_wait {
            tracing::warn!(
                "publishers wait: disk full on too many nodes; free space, or shorten a rule with `tercet topic keep`"
            );
        } else if self.cx.raft.is_leader() {
            tracing::info!("the cluster accepts events again");
        }
    }

    fn count_disks(&self) -> VoterDisks {
        let is_short = |node: NodeId| {
            if node == self.cx.settings.node_id {
                return Some(self.upkeep.space.is_short());
            }
            let peer = self.peers.find(node).filter(|peer| self.members.is_linked(peer))?;
            Some(peer.disk_space.is_some_and(|space| space.free_bytes == 0))
        };
        let mut disks = VoterDisks::default();
        let voters = self.cx.raft.membership().voters();
        for is_short in voters.iter().filter_map(|node| is_short(*node)) {
            disks.add(is_short);
        }
        disks
    }

    /// Whether the disks allow this node to take the next request of a publisher.
    pub(super) fn has_space_for_events(&self) -> bool {
        let Some(segment_bytes) = self.upkeep.segment_bytes else { return true };
        // A node that accepts no events only redirects publishers, which needs no space.
        let accepts_events = self.cx.raft.is_leader() && !self.cx.control.is_draining();
        // The entries that are on their way must fit into the segment that the log gets from the reserve.
        let pending_bytes = self.cx.log.unapplied_bytes().max(self.cx.log.unwritten_bytes());
        !accepts_events || (!self.upkeep.must_events_wait && pending_bytes < segment_bytes / 2)
    }
}
