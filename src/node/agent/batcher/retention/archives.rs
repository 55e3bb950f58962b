//! Which members have which archived events.
//!
//! The reader writes the files, but only the leader may decide what is deleted, and it can't see the disks of others. So each member
//! reports its gaps every second. A node fills its own gaps with *pieces*, spans of archived events that it fetches from peers.
//!
//! Rules with the index zero mean that the cluster has never had any.

use std::sync::Arc;

use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::{LogIndex, NodeId, Offset};
use tercet_core::entry::{ArchiveRules, Configuration, FOREVER_NS, LogHistory, NEVER, Span};
use tercet_core::protocol::archive::{ArchiveReport, Piece, PieceRequest};

use super::facts::Facts;
use super::{Action, Retention};
use crate::agent::batcher::peers::PeerArchive;
use crate::agent::rings::commands::{ArchiveTask, LogCommand};
use crate::log::DiskErrorKind;
use crate::protocol::peer::Report;

/// Nodes report every second. An older report may hide damage that was found since.
const REPORT_AGE_NS_MAX: u64 = 5 * NS_PER_S;
/// Events age in this many steps, but a step takes at most an hour.
const STEPS_PER_AGE: u64 = 16;
const STEP_NS_MAX: u64 = 3600 * NS_PER_S;

pub(super) struct Archives {
    /// The committed rules.
    pub rules: Arc<ArchiveRules>,
    /// The committed history of the log.
    pub history: Arc<LogHistory>,
    /// The last report of this node's reader.
    pub own: Option<ArchiveReport>,
    /// For each committed rule, the offset before which its events are too old. It is empty until the reader has reported under these
    /// rules.
    pub aged: Vec<Offset>,
    /// How often the log needs an entry, or the rules a change, so that events age.
    pub step_ns: Option<u64>,
    /// When the leader has last appended rules without old events. No deadline is stored instead, because `step_ns` can shrink meanwhile.
    pub last_ageing_ns: Option<u64>,
}

impl Archives {
    pub fn new(committed: &Configuration) -> Self {
        Self {
            rules: Arc::clone(&committed.archive),
            history: Arc::clone(&committed.history),
            own: None,
            aged: Vec::new(),
            step_ns: None,
            last_ageing_ns: None,
        }
    }
}

impl Retention {
    /// The committed rules.
    pub const fn rules(&self) -> &Arc<ArchiveRules> {
        &self.archives.rules
    }

    /// The committed history of the log.
    pub const fn history(&self) -> &Arc<LogHistory> {
        &self.archives.history
    }

    pub fn commit_history(&mut self, history: Arc<LogHistory>) {
        self.archives.history = history;
    }

    pub fn commit_rules(&mut self, rules: Arc<ArchiveRules>) {
        self.archives.rules = rules;
        self.archives.aged.clear();
    }

    /// Whether a restore from this node would have all kept events.
    pub fn is_archive_complete(&self) -> bool {
        let Archives { rules, own, .. } = &self.archives;
        rules.rules.is_empty() || own.as_ref().is_some_and(|own| own.count_missing() == 0)
    }

    /// Lets the reader look for work, and report. Call this every second. `known_commit` is the commit index of the current leader.
    pub fn tick_archive(&mut self, known_commit: Option<LogIndex>, facts: &Facts<'_>) {
        if self.rules().index == LogIndex::ZERO {
            return;
        }
        let age_ns = self.rules().shortest_age_ns(self.log_start().offset);
        self.archives.step_ns = (age_ns != FOREVER_NS).then(|| (age_ns / STEPS_PER_AGE).min(STEP_NS_MAX));
        let Facts { log, raft, .. } = facts;
        // An applied entry of the current term proves that this node has all that earlier leaders have committed.
        let is_caught_up = raft.leader().is_some()
            && log.applied() == log.last()
            && log.readable().index == log.last().index
            && raft.term_at(log.last().index) == Some(raft.term())
            && known_commit.is_some_and(|commit| commit <= log.last().index);
        let tick = ArchiveTask::Tick { log_time_ns: facts.log_time_ns(), is_caught_up };
        self.actions.push_back(Action::AskReader(tick));
    }

    /// This node's reader has reported. `aged` has, for each rule, the offset before which its events are too old.
    pub fn note_own_report(
        &mut self,
        report: Option<ArchiveReport>,
        aged: Vec<Offset>,
        failure: Option<DiskErrorKind>,
        facts: &Facts<'_>,
    ) {
        // The archive is more important than a spare file, because it allows the removal of segments.
        if failure == Some(DiskErrorKind::Full) {
            self.ask_writer(LogCommand::FreeSpace);
        }
        let Some(report) = report else { return };
        for peer in &facts.peers {
            self.actions.push_back(Action::Report(peer.id, Report::Archive(Box::new(report.clone()))));
        }
        self.archives.aged = if report.rules_index == self.rules().index { aged } else { Vec::new() };
        self.archives.own = Some(report);
        self.boundaries.check_soon();
    }

    /// The last report of a member. `None` if the member has restarted since, is silent, or has reported under rules that don't fit.
    pub(super) fn report_of<'a>(&'a self, node: NodeId, facts: &Facts<'a>) -> Option<&'a ArchiveReport> {
        let report = if node == facts.node {
            self.archives.own.as_ref()?
        } else {
            let peer = facts.find_linked(node)?;
            let PeerArchive { report, start, received_ns } = peer.archive?;
            let is_current = peer.link?.start == *start && facts.now_ns < received_ns + REPORT_AGE_NS_MAX;
            is_current.then_some(&**report)?
        };
        // Both later and earlier rules can hide a gap: later rules may have removed the events, and earlier ones may not have kept them.
        let rules = &facts.newest.archive;
        (report.rules_index <= rules.index && rules.incomplete_from(report.rules_index) == NEVER)
            .then_some(report)
    }

    pub(super) fn reports_of<'a>(
        &'a self,
        nodes: impl Iterator<Item = NodeId>,
        facts: &Facts<'a>,
    ) -> Vec<&'a ArchiveReport> {
        nodes.filter_map(|node| self.report_of(node, facts)).collect()
    }

    /// Asks one of the peers that have the piece. `turn` grows with each failure, so that a retry goes to the next peer.
    pub fn fetch_piece(&mut self, request: PieceRequest, turn: usize, facts: &Facts<'_>) {
        let own = facts.node;
        let first = request.span.first;
        let others = || facts.raft.membership().members().filter(move |node| *node != own);
        let mut holders: Vec<_> = others()
            .filter(|node| self.report_of(*node, facts).is_some_and(|it| it.find_gap(first) > first))
            .collect();
        // Followers have more time than the leader, and standby nodes are far away.
        holders.sort_by_key(|node| {
            (facts.raft.membership().is_standby(*node), facts.raft.leader() == Some(*node))
        });
        if let Some(holder) = holders.get(turn % holders.len().max(1)) {
            return self.actions.push_back(Action::Report(*holder, Report::FetchArchive(request)));
        }
        // No peer has the piece. The reader gets an empty one, with the next offset at which a peer has events.
        let gaps = self.reports_of(others(), facts).into_iter().flat_map(|report| &report.gaps);
        let boundary = gaps.filter(|gap| gap.contains(first)).map(|gap| gap.next).min().unwrap_or(NEVER);
        let none = Piece { span: Span::new(first, first), boundary, ..Piece::default() };
        self.actions.push_back(Action::AskReader(ArchiveTask::Piece(Box::new(none))));
    }

    /// Whether the log needs an entry that only moves its time on.
    pub(super) fn needs_time_for_archive(&self, facts: &Facts<'_>) -> bool {
        self.archives.step_ns.is_some_and(|step_ns| facts.log.quiet_ns(facts.now_ns) > step_ns)
    }
}
