//! Connects the archive with the log and the peers: its rules, the reports of the members, and the bound for trims (decision 0033).

mod changes;
mod copies;
mod requests;

use std::sync::Arc;

use self::changes::Place;
use super::Batcher;
use crate::agent::commands::{
    ArchiveAsker, ArchiveNews, ArchiveQuery, ArchiveTask, LogCommand, SenderCommand,
};
use crate::agent::counter_set::counter_set;
use crate::base::clock::{Clock, NS_PER_S};
use crate::base::ids::{LogIndex, NodeId, Offset};
use crate::entry::{ArchiveRules, Configuration, FOREVER_NS, HISTORY_SINCE, NEVER, Span};
use crate::log::DiskErrorKind;
use crate::metrics::{Counters, names};
use crate::protocol::archive::{ArchiveAnswer, ArchiveReport, Piece, PieceRequest};
use crate::protocol::frame::FEATURE_CLUSTER_VERSION_8;
use crate::protocol::peer::Report;
use crate::stream::KnownProducer;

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
});

pub(super) struct Archiving {
    /// The committed ones.
    rules: Arc<ArchiveRules>,
    /// The last report of this node's reader.
    own: Option<ArchiveReport>,
    /// With that report: for each rule, the offset before which its events are too old.
    aged: Vec<Offset>,
    /// How often the log needs an entry, or the rules a change, so that events age.
    step_ns: Option<u64>,
    next_ageing_ns: u64,
    counters: ArchiveCounters,
}

impl Archiving {
    pub(super) fn new(rules: Arc<ArchiveRules>, counters: &Counters) -> Self {
        Self {
            rules,
            own: None,
            aged: Vec::new(),
            step_ns: None,
            next_ageing_ns: 0,
            counters: ArchiveCounters::new(counters),
        }
    }

    /// Whether a restore from this node would have all kept events.
    pub(super) fn is_complete(&self) -> bool {
        self.rules.rules.is_empty() || self.own.as_ref().is_some_and(|own| own.count_missing() == 0)
    }
}

impl<C: Clock> Batcher<C> {
    /// The committed rules, and the first event of the log.
    pub fn archive_rules(&self) -> (&Arc<ArchiveRules>, Offset) {
        (&self.archiving.rules, self.retention.log_start().offset)
    }

    /// Call this when a configuration is committed, before the other agents learn of that.
    pub(super) fn follow_archive_rules(&mut self) {
        let rules = self.members.configurations().committed().archive;
        if rules != self.archiving.rules {
            self.cx.rings.archive_rules.set(&rules);
            (self.archiving.rules, self.archiving.aged) = (rules, Vec::new());
            self.tick_archive();
        }
    }

    /// Lets the reader look for work, and report. Call this every second.
    pub(super) fn tick_archive(&mut self) {
        let Archiving { rules, counters, step_ns, .. } = &mut self.archiving;
        if rules.index == LogIndex::ZERO {
            return;
        }
        let age_ns = rules.shortest_age_ns(self.retention.log_start().offset);
        *step_ns = (age_ns != FOREVER_NS).then(|| (age_ns / STEPS_PER_AGE).min(STEP_NS_MAX));
        counters.rules.set(rules.rules.len() as u64);
        counters.first_offset.set(if rules.rules.is_empty() { 0 } else { rules.first_offset().0 });
        let (log, raft) = (&self.cx.log, &self.cx.raft);
        // A leader's first entry follows all that earlier ones have committed.
        let is_caught_up = raft.leader().is_some()
            && log.applied() == log.last()
            && log.readable().0 == log.last().index
            && raft.term_at(log.last().index) == Some(raft.term())
            && self.known_commit().is_some_and(|commit| commit <= log.last().index);
        let tick = ArchiveTask::Tick { log_time_ns: log.log_time_ns(self.cx.now_ns), is_caught_up };
        // The next one follows in a second.
        let _ = self.cx.rings.archive.0.push(tick);
    }

    pub(super) fn receive_archive_news(&mut self) -> usize {
        let mut work = 0;
        while let Some(news) = self.cx.rings.archive.1.pop() {
            work += 1;
            match news {
                ArchiveNews::Report { report, aged, failure } => {
                    self.note_own_report(report, aged, failure);
                    self.keep_up_archive(failure);
                }
                ArchiveNews::Fetch { request, turn } => self.fetch_piece(request, turn),
                ArchiveNews::Answer(ArchiveAsker::Client(reply_to), answer) => {
                    self.send_answer(reply_to, answer)
                }
                ArchiveNews::Answer(ArchiveAsker::Peer(peer, first), answer) => {
                    let piece = match answer {
                        Ok(ArchiveAnswer::Events { piece }) => piece,
                        _ => Piece { span: Span::new(first, first), boundary: NEVER, ..Piece::default() },
                    };
                    self.send_report(peer, Report::ArchivePiece(Box::new(piece)));
                }
            }
        }
        work
    }

    fn send_report(&mut self, peer: NodeId, report: Report) {
        if let Some(slot) = self.peers.slot_of(peer) {
            self.peers.send_if_supported(
                slot,
                FEATURE_CLUSTER_VERSION_8,
                SenderCommand::Report(report),
                &self.cx,
            );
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
        counters.missing.set(report.count_missing());
        for peer in Vec::from_iter(self.peers.iter().map(super::Peer::id)) {
            self.send_report(peer, Report::Archive(Box::new(report.clone())));
        }
        self.archiving.aged =
            if report.rules_index == self.archiving.rules.index { aged } else { Vec::new() };
        self.archiving.own = Some(report);
        self.retention.check_soon();
    }

    /// Takes a message of a peer about the archive. Returns any other one.
    pub(super) fn receive_for_archive(&mut self, from: NodeId, report: Report) -> Option<Report> {
        // If the ring is full, the sender repeats its request.
        let _ = self.cx.rings.archive.0.push(match report {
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

    /// What a member has now, unless it has restarted since, is silent, or doesn't know each rule.
    pub(super) fn report_of(&self, node: NodeId) -> Option<&ArchiveReport> {
        let report = if node == self.cx.settings.node_id {
            self.archiving.own.as_ref()?
        } else {
            let peer = self.peers.find(node).filter(|peer| self.members.is_linked(peer))?;
            let (report, start, received_ns) = peer.archive.as_ref()?;
            let is_current = peer.link?.start == *start && self.cx.now_ns < received_ns + REPORT_AGE_NS_MAX;
            is_current.then_some(&**report)?
        };
        // A report under later rules has no gap where they have removed events.
        let rules = &self.members.configurations().newest().archive;
        (report.rules_index <= rules.index && rules.find_incomplete(report.rules_index) == NEVER)
            .then_some(report)
    }

    fn reports_of(&self, nodes: impl Iterator<Item = NodeId>) -> Vec<&ArchiveReport> {
        nodes.filter_map(|node| self.report_of(node)).collect()
    }

    /// Asks one of the peers that have the piece. Each failure has raised `turn`.
    fn fetch_piece(&mut self, request: PieceRequest, turn: usize) {
        let (own, first) = (self.cx.settings.node_id, request.span.first);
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
        let gaps = self.reports_of(others()).into_iter().flat_map(|report| &report.gaps);
        let boundary = gaps.filter(|gap| gap.contains(first)).map(|gap| gap.next).min().unwrap_or(NEVER);
        let none = Piece { span: Span::new(first, first), boundary, ..Piece::default() };
        let _ = self.cx.rings.archive.0.push(ArchiveTask::Piece(Box::new(none)));
    }

    /// As leader: the log may begin at this offset, as far as the archive is concerned.
    pub(super) fn find_archive_bound(&self) -> Offset {
        let (newest, log_start) =
            (&self.members.configurations().newest().archive, self.retention.log_start().offset);
        // A change that removes a rule can be lost.
        if newest.index != self.archiving.rules.index {
            return log_start;
        }
        if newest.rules.is_empty() {
            return NEVER;
        }
        let Some(own) = self.report_of(self.cx.settings.node_id) else { return log_start };
        let membership = self.cx.raft.membership();
        let voters = self.reports_of(membership.voters().iter().copied());
        // After an installation, this node's log can begin later than those of the others.
        let first = voters.iter().map(|report| report.log_start).fold(log_start, Offset::min);
        copies::find_trim_bound(first, own, &voters, membership.quorum())
    }

    /// As leader: the first event that a consumer still has to read from the log, or a member to archive.
    pub(super) fn find_needed_offset(&self) -> Offset {
        let (producers, log_start) = (self.publishing.producers(), self.retention.log_start().offset);
        if self.archiving.rules.rules.is_empty() {
            return producers.oldest_position().unwrap_or(NEVER);
        }
        let reports = self.reports_of(self.cx.raft.membership().members());
        let unarchived = reports.into_iter().map(|report| report.find_gap(log_start.max(report.log_start)));
        let mut positions = producers.consumers_by_position().map(|(name, state)| (name, state.position));
        let oldest = positions.find(|(name, position)| !self.is_archived_for(name, *position));
        unarchived.chain(oldest.map(|(_, position)| position)).min().unwrap_or(NEVER)
    }

    /// The first offset from this one on at which a consumer can read the archive, or [`NEVER`].
    pub(super) fn find_archive_start(&self, consumer: &str, offset: Offset) -> Offset {
        let (producers, rules) = (self.publishing.producers(), &self.archiving.rules);
        let known = (!rules.rules.is_empty()).then(|| producers.find(consumer)).flatten();
        let filter =
            |known: KnownProducer<'_>| rules.find_start(producers.filter_of(known.id).unwrap_or(""), offset);
        known.filter(|known| !known.is_service).map_or(NEVER, filter)
    }

    pub(super) fn is_archived_for(&self, consumer: &str, position: Offset) -> bool {
        self.find_archive_start(consumer, position) == position
    }

    /// How many offsets a consumer at this position can't read any more.
    pub(super) fn count_deleted_unread(&self, consumer: &str, position: Offset) -> u64 {
        let deleted = Span::new(position, self.retention.log_start().offset);
        if deleted.is_empty() {
            0
        } else {
            deleted.clip(Span::new(position, self.find_archive_start(consumer, position))).count()
        }
    }

    /// As leader: why this member must stay for now.
    pub(super) fn obstacle_to_removal(&self, node: NodeId) -> Option<String> {
        let (rules, membership) = (&self.archiving.rules, self.cx.raft.membership());
        let remaining = || membership.voters().iter().copied().filter(|voter| *voter != node);
        let archived = Span::new(rules.first_offset(), self.retention.log_start().offset);
        let reports = self.reports_of(remaining());
        let needed =
            copies::find_needed_copy(archived, self.report_of(node), &reports, remaining().count() / 2 + 1);
        let Span { first, next } = needed.filter(|_| membership.contains(node))?;
        Some(format!(
            "node {node} may have the archived events {first} to {}, which no majority of the other voters has yet; wait until \
             `tercet topic keep` shows no missing events, or add --accept-loss",
            next.prev()
        ))
    }

    /// Whether the log needs an entry that only moves its time on.
    pub(super) fn needs_time_for_archive(&self) -> bool {
        self.archiving.step_ns.is_some_and(|step_ns| self.cx.log.quiet_ns(self.cx.now_ns) > step_ns)
    }

    /// The place of the entry with the next rules. It seals the open batch, whose events come first.
    fn find_place(&mut self) -> Place {
        self.publishing.seal_batch(&mut self.cx);
        let last = self.cx.log.last();
        Place {
            index: last.index.next(),
            log_start: self.retention.log_start().offset,
            next_offset: last.next_offset,
        }
    }

    /// The configuration with these rules. `None`: it has them already.
    fn with_rules(&self, mut rules: ArchiveRules, place: Place) -> Option<Configuration> {
        let newest = self.members.configurations().newest();
        if rules == *newest.archive {
            return None;
        }
        rules.drop_obsolete(place.log_start);
        if newest.cluster_version >= HISTORY_SINCE {
            rules.history = Some(rules.history_or_worst_case());
        }
        Some(Configuration {
            archive: Arc::new(ArchiveRules { index: place.index, ..rules }),
            ..newest.clone()
        })
    }

    /// As leader: appends rules without the events that are too old, if there are any. True: it has done so.
    pub(super) fn age_archive(&mut self) -> bool {
        let log_start = self.retention.log_start().offset;
        let Archiving { rules, aged, next_ageing_ns, .. } = &self.archiving;
        let has_aged =
            rules.rules.iter().zip(aged).any(|(rule, aged)| log_start.min(*aged) > rule.keeping.first_offset);
        if !has_aged
            || self.cx.now_ns < *next_ageing_ns
            || rules.index != self.members.configurations().newest().archive.index
            || !self.publishing.has_capacity(&self.cx)
        {
            return false;
        }
        let mut next = ArchiveRules::clone(rules);
        changes::age(&mut next, aged, log_start);
        let place = self.find_place();
        let is_appended =
            self.with_rules(next, place).is_some_and(|next| self.propose_configuration(&next).is_ok());
        if is_appended {
            self.archiving.next_ageing_ns = self.cx.now_ns + self.archiving.step_ns.unwrap_or(0);
        }
        is_appended
    }
}
