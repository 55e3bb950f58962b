//! Connects the archive with the log and the peers (decision 0033).
//!
//! The reader writes the files, but only the leader may decide what is deleted, and it can't see the disks of others. So each member
//! reports its gaps every second. This file passes rules and reports between the reader and the peers. From them, `trims` decides how
//! far the log may be trimmed, `archive::changes` and `erasures` make the next rules, and `readers` says what clients can read.
//!
//! This file changes [`ArchiveTracker`], and as leader appends new rules when events have become too old. Rules with the index zero mean
//! that the cluster has never had any. Their *history* has the indexes of the last changes that removed events.
//!
//! It also shares the committed rules with the other agents, and fetches *pieces* (spans of archived events) from peers to fill gaps. Each
//! report of the reader starts the work of `upkeep/`. On a full disk, the log writer is asked to free space.

mod erasures;
mod readers;
mod redundancy;
mod requests;
mod trims;

use std::sync::Arc;

use crate::agent::batcher::Batcher;
use crate::agent::batcher::peers::PeerArchive;
use crate::agent::counter_set::counter_set;
use crate::agent::rings::commands::{ArchiveAsker, ArchiveEvent, ArchiveQuery, ArchiveTask, LogCommand};
use crate::archive::changes::{self, Place};
use crate::base::clock::{Clock, NS_PER_S};
use crate::base::ids::{LogIndex, NodeId, Offset};
use crate::entry::{ArchiveRules, Configuration, Erasure, FOREVER_NS, LogHistory, NEVER, Span};
use crate::log::{DiskErrorKind, Purged};
use crate::metrics::{Counters, names};
use crate::protocol::archive::{ArchiveAnswer, ArchiveReport, Piece, PieceRequest};
use crate::protocol::peer::Report;

/// Nodes report every second. An older report may hide damage that was found since.
const REPORT_AGE_NS_MAX: u64 = 5 * NS_PER_S;
/// Events age in this many steps, but a step takes at most an hour.
const STEPS_PER_AGE: u64 = 16;
const STEP_NS_MAX: u64 = 3600 * NS_PER_S;

counter_set!(ArchiveCounters {
    rules = names::ARCHIVE_RULES,
    first_offset = names::ARCHIVE_FIRST_OFFSET,
    files = "archive_files",
    bytes = names::ARCHIVE_BYTES,
    missing = names::ARCHIVE_MISSING,
    is_failing = names::ARCHIVE_IS_FAILING,
    has_restore_rule = names::HAS_RESTORE_RULE,
    age_before_restore_ns = names::RESTORE_RULE_AGE_BEFORE_NS,
    offsets_skipped = names::OFFSETS_SKIPPED,
    jump_first_offset = names::JUMP_FIRST_OFFSET,
    jump_next_offset = names::JUMP_NEXT_OFFSET,
});

impl ArchiveCounters {
    fn show(&self, Configuration { history, restore_rule, .. }: &Configuration) {
        self.has_restore_rule.set(restore_rule.is_some().into());
        self.age_before_restore_ns.set(restore_rule.map_or(0, |rule| rule.age_before_ns));
        self.offsets_skipped.set(history.jumps.iter().map(|jump| jump.span().count()).sum());
        self.jump_first_offset.set(history.jumps.last().map_or(0, |jump| jump.first.0));
        self.jump_next_offset.set(history.last_jump_end().0);
    }
}

pub(in super::super) struct ArchiveTracker {
    /// The committed rules.
    rules: Arc<ArchiveRules>,
    /// The committed history of the log.
    history: Arc<LogHistory>,
    /// The last report of this node's reader.
    own: Option<ArchiveReport>,
    /// For each committed rule, the offset before which its events are too old. It is empty until the reader has reported under these
    /// rules.
    aged: Vec<Offset>,
    /// How often the log needs an entry, or the rules a change, so that events age.
    step_ns: Option<u64>,
    /// When `age_archive` has last appended rules. No deadline is stored instead, because `step_ns` can shrink meanwhile.
    last_ageing_ns: Option<u64>,
    counters: ArchiveCounters,
}

impl ArchiveTracker {
    pub fn new(committed: &Configuration, registry: &Counters) -> Self {
        let counters = ArchiveCounters::new(registry);
        counters.show(committed);
        Self {
            rules: Arc::clone(&committed.archive),
            history: Arc::clone(&committed.history),
            own: None,
            aged: Vec::new(),
            step_ns: None,
            last_ageing_ns: None,
            counters,
        }
    }

    /// Whether a restore from this node would have all kept events.
    pub fn is_complete(&self) -> bool {
        self.rules.rules.is_empty() || self.own.as_ref().is_some_and(|own| own.count_missing() == 0)
    }
}

impl<C: Clock> Batcher<C> {
    /// The committed rules.
    pub const fn archive_rules(&self) -> &Arc<ArchiveRules> {
        &self.archiving.rules
    }

    /// The committed history of the log.
    pub fn history(&self) -> &LogHistory {
        &self.archiving.history
    }

    /// The first event of the log. Earlier events are deleted, or in the archive.
    pub const fn log_start_offset(&self) -> Offset {
        self.retention.log_start().offset
    }

    /// Publishes the committed rules and history to the other agents. Call this before they learn of the commit.
    pub(in super::super) fn follow_archive_rules(&mut self) {
        let committed = self.members.configurations().committed();
        self.archiving.counters.show(&committed);
        let Configuration { archive: rules, history, .. } = committed;
        if history != self.archiving.history {
            self.cx.rings.archive_rules.set_history(&history);
            self.archiving.history = history;
        }
        if rules != self.archiving.rules {
            self.cx.rings.archive_rules.set(&rules);
            self.archiving.rules = rules;
            self.archiving.aged.clear();
            self.tick_archive();
        }
    }

    /// Lets the reader look for work, and report. Call this every second.
    pub(in super::super) fn tick_archive(&mut self) {
        let ArchiveTracker { rules, counters, step_ns, .. } = &mut self.archiving;
        if rules.index == LogIndex::ZERO {
            return;
        }
        let age_ns = rules.shortest_age_ns(self.retention.log_start().offset);
        *step_ns = (age_ns != FOREVER_NS).then(|| (age_ns / STEPS_PER_AGE).min(STEP_NS_MAX));
        counters.rules.set(rules.rules.len() as u64);
        counters.first_offset.set(if rules.rules.is_empty() { 0 } else { rules.first_offset().0 });
        let log = &self.cx.log;
        let raft = &self.cx.raft;
        // An applied entry of the current term proves that this node has all that earlier leaders have committed.
        let is_caught_up = raft.leader().is_some()
            && log.applied() == log.last()
            && log.readable().index == log.last().index
            && raft.term_at(log.last().index) == Some(raft.term())
            && self.known_commit().is_some_and(|commit| commit <= log.last().index);
        let tick = ArchiveTask::Tick { log_time_ns: log.log_time_ns(self.cx.now_ns), is_caught_up };
        // If the ring is full, the next tick follows in a second.
        let _ = self.cx.rings.archive.sender.push(tick);
    }

    pub(in super::super) fn receive_from_archive(&mut self) -> usize {
        let mut work = 0;
        while let Some(event) = self.cx.rings.archive.receiver.pop() {
            work += 1;
            match event {
                ArchiveEvent::Report { report, purged, aged, failure, has_just_failed } => {
                    let report = report.map(|report| self.with_hidden_copies(report, purged));
                    self.note_own_report(report, aged, failure);
                    // This can change the reserve of disk space, append a no-op, or request a transfer of leadership.
                    self.keep_up_archive(failure, has_just_failed);
                }
                ArchiveEvent::WantedList(end) => self.want_list(end),
                ArchiveEvent::List(peer, list) => self.send_list(peer, list),
                ArchiveEvent::Fetch { request, turn } => self.fetch_piece(request, turn),
                ArchiveEvent::Answer(ArchiveAsker::Client(reply_to), answer) => {
                    self.send_answer(reply_to, answer)
                }
                ArchiveEvent::Answer(ArchiveAsker::Peer(peer, first), answer) => {
                    let piece = match answer {
                        Ok(ArchiveAnswer::Events { piece }) => piece,
                        // An empty piece means that this node can't send the events.
                        _ => Piece { span: Span::new(first, first), boundary: NEVER, ..Piece::default() },
                    };
                    self.send_report(peer, Report::ArchivePiece(Box::new(piece)));
                }
            }
        }
        work
    }

    pub(super) fn send_report(&mut self, peer: NodeId, report: Report) {
        if let Some(slot) = self.peers.slot_of(peer) {
            self.peers.report(slot, report, &self.cx);
        }
    }

    fn note_own_report(
        &mut self,
        report: Option<ArchiveReport>,
        aged: Vec<Offset>,
        failure: Option<DiskErrorKind>,
    ) {
        self.archiving.counters.is_failing.set(failure.is_some().into());
        // The archive is more important than a spare file, because it allows the removal of segments.
        if failure == Some(DiskErrorKind::Full) {
            self.cx.send_to_writer(LogCommand::FreeSpace);
        }
        let Some(report) = report else { return };
        let counters = &self.archiving.counters;
        counters.files.set(report.files);
        counters.bytes.set(report.bytes);
        let deleted = Span::new(Offset(1), report.log_start);
        let missing = report.gaps.iter().map(|gap| gap.clip(deleted)).filter(|gap| !gap.is_empty());
        // A gap stops readers even if it has only skipped offsets.
        counters.missing.set(missing.map(|gap| self.archiving.history.count_events(gap).max(1)).sum());
        for peer in Vec::from_iter(self.peers.iter().map(crate::agent::batcher::Peer::id)) {
            self.send_report(peer, Report::Archive(Box::new(report.clone())));
        }
        self.archiving.aged =
            if report.rules_index == self.archiving.rules.index { aged } else { Vec::new() };
        self.archiving.own = Some(report);
        self.retention.check_soon();
    }

    /// An erasure isn't complete while this node's log files have its bytes in unused space, or in late parts of a snapshot
    /// (`stream/late_parts.rs`).
    pub fn with_hidden_copies(&self, report: ArchiveReport, purged: Purged) -> ArchiveReport {
        let has_copy = |erasure: &&Erasure| {
            let end = self.publishing.producers().find_erased_end(erasure.before);
            purged.has_hidden_copy(erasure, end, report.first_stored)
                || self.has_own_snapshot_before(erasure.since)
        };
        let unfinished = self.archiving.rules.erasures.iter().find(has_copy);
        let clean_index =
            unfinished.map_or(report.clean_index, |erasure| report.clean_index.min(erasure.since.prev()));
        ArchiveReport { clean_index, ..report }
    }

    /// Passes a peer's piece or request to the reader. Returns any other report to the caller.
    pub(in super::super) fn receive_for_archive(&mut self, from: NodeId, report: Report) -> Option<Report> {
        // If the ring is full, the sender repeats its request.
        let _ = self.cx.rings.archive.sender.push(match report {
            Report::ArchivePiece(piece) => ArchiveTask::Piece(piece),
            Report::FetchArchive(request) => {
                ArchiveTask::Ask(ArchiveAsker::Peer(from, request.span.first), ArchiveQuery::Events(request))
            }
            Report::Archive(_) => {
                self.retention.check_soon();
                return Some(report);
            }
            _ => return Some(report),
        });
        None
    }

    /// The last report of a member. `None` if the member has restarted since, is silent, or has reported under rules that don't fit.
    pub(in super::super) fn report_of(&self, node: NodeId) -> Option<&ArchiveReport> {
        let report = if node == self.cx.settings.node_id {
            self.archiving.own.as_ref()?
        } else {
            let peer = self.peers.find(node).filter(|peer| self.members.is_linked(peer))?;
            let PeerArchive { report, start, received_ns } = peer.archive.as_ref()?;
            let is_current = peer.link?.start == *start && self.cx.now_ns < received_ns + REPORT_AGE_NS_MAX;
            is_current.then_some(&**report)?
        };
        // Both later and earlier rules can hide a gap: later rules may have removed the events, and earlier ones may not have kept them.
        let rules = &self.members.configurations().newest().archive;
        (report.rules_index <= rules.index && rules.incomplete_from(report.rules_index) == NEVER)
            .then_some(report)
    }

    fn reports_of(&self, nodes: impl Iterator<Item = NodeId>) -> Vec<&ArchiveReport> {
        nodes.filter_map(|node| self.report_of(node)).collect()
    }

    /// Asks one of the peers that have the piece. `turn` grows with each failure, so that a retry goes to the next peer.
    fn fetch_piece(&mut self, request: PieceRequest, turn: usize) {
        let own = self.cx.settings.node_id;
        let first = request.span.first;
        let others = || self.cx.raft.membership().members().filter(move |node| *node != own);
        let mut holders: Vec<_> = others()
            .filter(|node| self.report_of(*node).is_some_and(|it| it.find_gap(first) > first))
            .collect();
        // Followers have more time than the leader, and standby nodes are far away.
        holders.sort_by_key(|node| {
            (self.cx.raft.membership().is_standby(*node), self.cx.raft.leader() == Some(*node))
        });
        if let Some(holder) = holders.get(turn % holders.len().max(1)) {
            return self.send_report(*holder, Report::FetchArchive(request));
        }
        // No peer has the piece. The reader gets an empty one, with the next offset at which a peer has events.
        let gaps = self.reports_of(others()).into_iter().flat_map(|report| &report.gaps);
        let boundary = gaps.filter(|gap| gap.contains(first)).map(|gap| gap.next).min().unwrap_or(NEVER);
        let none = Piece { span: Span::new(first, first), boundary, ..Piece::default() };
        let _ = self.cx.rings.archive.sender.push(ArchiveTask::Piece(Box::new(none)));
    }

    /// Whether the log needs an entry that only moves its time on.
    pub(in super::super) fn needs_time_for_archive(&self) -> bool {
        self.archiving.step_ns.is_some_and(|step_ns| self.cx.log.quiet_ns(self.cx.now_ns) > step_ns)
    }

    /// The place of the entry with the next rules. It seals the open batch, whose events come first.
    fn seal_before_rules(&mut self) -> Place {
        self.publishing.seal_batch(&mut self.cx);
        let last = self.cx.log.last();
        Place {
            index: last.index.next(),
            log_start: self.retention.log_start().offset,
            next_offset: last.next_offset,
        }
    }

    /// A copy of the newest rules. It has a history, even if the stored rules are too old for one.
    fn copy_newest_rules(&self) -> ArchiveRules {
        let newest = &self.members.configurations().newest().archive;
        ArchiveRules { history: Some(newest.history_or_worst_case()), ..ArchiveRules::clone(newest) }
    }

    /// Whether the next erasure has to wait until the rules have a history, and the members have reported under it.
    fn needs_history(&self) -> bool {
        let newest = self.members.configurations().newest();
        let is_full = newest.archive.erasures.len() >= self.cx.settings.limits.erasures.records_max;
        is_full && newest.archive.history.is_none()
    }

    fn list_member_reports(&self) -> Vec<erasures::Member<'_>> {
        let members = self.cx.raft.membership().members();
        members.map(|node| erasures::Member { node, report: self.report_of(node) }).collect()
    }

    /// The configuration with these rules. `None`: it has them already.
    fn with_rules(&self, mut rules: ArchiveRules, place: Place) -> Option<Configuration> {
        if rules == self.copy_newest_rules() && !self.needs_history() {
            return None;
        }
        rules.drop_obsolete_losses(place.log_start);
        erasures::drop_obsolete(
            &mut rules,
            place.log_start,
            &self.list_member_reports(),
            &self.cx.settings.limits.erasures,
        );
        let newest = self.members.configurations().newest();
        assert!(place.index > newest.archive.index, "later rules have a higher index");
        let begin_in_time = rules.rules.iter().all(|rule| rule.keeping.first_offset <= place.next_offset);
        assert!(begin_in_time, "each rule keeps all future events");
        let archive = Arc::new(ArchiveRules { index: place.index, ..rules });
        Some(Configuration { archive, ..newest.clone() })
    }

    fn is_ageing_due(&self) -> bool {
        let log_start = self.retention.log_start().offset;
        let ArchiveTracker { rules, aged, step_ns, last_ageing_ns, .. } = &self.archiving;
        let has_aged =
            rules.rules.iter().zip(aged).any(|(rule, aged)| log_start.min(*aged) > rule.keeping.first_offset);
        let are_committed = rules.index == self.members.configurations().newest().archive.index;
        let is_step_over =
            last_ageing_ns.is_none_or(|last_ns| self.cx.now_ns >= last_ns + step_ns.unwrap_or(0));
        has_aged && are_committed && is_step_over
    }

    /// As leader: appends rules without the events that are too old, if there are any, or with a history. True: it has done so.
    pub(in super::super) fn age_archive(&mut self) -> bool {
        let is_ageing_due = self.is_ageing_due();
        if !(is_ageing_due || self.needs_history()) || !self.publishing.has_capacity(&self.cx) {
            return false;
        }
        let place = self.seal_before_rules();
        let mut next = self.copy_newest_rules();
        if is_ageing_due {
            changes::age(&mut next, &self.archiving.aged, place);
        }
        // If the new remnants exceed the limits of the rules, nothing is appended, and the old events stay longer.
        let configuration = next.is_within_limits().then(|| self.with_rules(next, place)).flatten();
        let is_appended = configuration.is_some_and(|next| self.propose_configuration(&next).is_ok());
        if is_appended {
            self.archiving.last_ageing_ns = Some(self.cx.now_ns);
        }
        is_appended
    }
}
