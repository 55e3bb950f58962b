//! Connects retention with the log, the reader and the peers: gathers its facts, and carries out its actions.

use std::sync::Arc;

use tercet_core::base::ids::{NodeId, Offset};
use tercet_core::entry::{ArchiveRules, Configuration, Erasure, NEVER, Span, encode_noop, encode_trim};
use tercet_core::protocol::archive::{ArchiveAnswer, ArchiveReport, Piece};

use super::Batcher;
use super::context::Context;
use super::members::Members;
use super::peers::{Peer, Peers};
use super::retention::{Action, Facts, LocalState, PeerFacts, ReceivedList, Retention, VoterLink};
use crate::agent::rings::commands::{ArchiveAsker, ArchiveEvent, ArchiveQuery, ArchiveTask, LogCommand};
use crate::archive::changes::Place;
use crate::log::{DiskErrorKind, Purged};
use crate::protocol::peer::Report;
use crate::stream::Producers;

fn gather_facts<'a>(
    cx: &'a Context,
    producers: &'a Producers,
    members: &'a Members,
    peers: &'a Peers,
) -> Facts<'a> {
    let describe = |peer: &'a Peer| {
        let link = peer.link.filter(|_| members.is_linked(peer));
        PeerFacts {
            id: peer.id(),
            link: link.map(|link| VoterLink { start: link.start, linked_ns: peer.linked_ns }),
            settings: peer.retention,
            archive: peer.archive.as_ref(),
            disk_space: peer.disk_space,
        }
    };
    Facts {
        node: cx.settings.node_id,
        now_ns: cx.now_ns,
        started_ns: cx.started_ns,
        own_settings: cx.settings.retention,
        erasure_limits: &cx.settings.limits.erasures,
        raft: &cx.raft,
        log: &cx.log,
        producers,
        newest: members.configurations().newest(),
        peers: peers.iter().map(describe).collect(),
    }
}

impl Batcher {
    /// The committed rules.
    pub const fn archive_rules(&self) -> &Arc<ArchiveRules> {
        self.retention.rules()
    }

    /// The first event of the log. Earlier events are deleted, or in the archive.
    pub const fn log_start_offset(&self) -> Offset {
        self.retention.log_start().offset
    }

    pub(super) fn facts(&self) -> Facts<'_> {
        gather_facts(&self.cx, self.publishing.producers(), &self.members, &self.peers)
    }

    /// Lets retention decide, and carries out its actions.
    fn plan(&mut self, decide: impl FnOnce(&mut Retention, &Facts<'_>)) {
        let facts = gather_facts(&self.cx, self.publishing.producers(), &self.members, &self.peers);
        decide(&mut self.retention, &facts);
        while let Some(action) = self.retention.next_action() {
            match action {
                Action::AskWriter(command) => self.cx.send_to_writer(command),
                Action::AskReader(task) => self.ask_reader(task),
                Action::Report(peer, report) => self.send_report(peer, report),
                Action::Reserve(plan) => {
                    // On a full disk, the log writer holds its commands back. So it also learns the borrower from this shared value.
                    self.cx.control.lend_reserve(plan.borrower);
                    self.cx.send_to_writer(LogCommand::Reserve(plan));
                }
                Action::AppendNoop => drop(self.publishing.append_request(&mut self.cx, encode_noop)),
                Action::TransferLeadership(target) => self.transfer.request(target, None, self.cx.now_ns),
            }
        }
    }

    /// If the ring is full, the next tick or the peer repeats the task.
    fn ask_reader(&mut self, task: ArchiveTask) {
        let _ = self.cx.rings.archive.sender.push(task);
    }

    fn send_report(&mut self, peer: NodeId, report: Report) {
        if let Some(slot) = self.peers.slot_of(peer) {
            self.peers.report(slot, report, &self.cx);
        }
    }

    /// Puts the voters' retention settings in force. A leader then appends a trim, new rules of the archive, or a no-op, if one is due.
    pub(super) fn trim_if_due(&mut self) -> usize {
        if !self.retention.boundaries.start_check(self.cx.raft.is_transferring(), self.cx.now_ns) {
            return 0;
        }
        self.plan(Retention::follow_settings);
        if !self.cx.raft.is_leader() {
            return 0;
        }

        let services = self.find_service_needs();
        if let Some((log_start, reason)) = self.retention.plan_trim(services, &self.facts()) {
            let Some(index) =
                self.publishing.append_request(&mut self.cx, |context| encode_trim(context, log_start))
            else {
                return 0;
            };
            self.retention.boundaries.trim_appended(index, reason);
            self.cx.counters.trims.increment();
            return 1;
        }
        if self.age_archive() {
            return 1;
        }

        // Only entries store the log's time. So a quiet log gets a no-op while a deletion or a timer waits for that time.
        let is_due = !self.publishing.has_open_batch()
            && (self.retention.needs_time(&self.facts()) || self.needs_time_for_rows());
        usize::from(is_due && self.publishing.append_request(&mut self.cx, encode_noop).is_some())
    }

    /// As leader: appends new rules, if they are due. True: it has done so.
    fn age_archive(&mut self) -> bool {
        if !self.retention.are_rules_due(&self.facts()) || !self.publishing.has_capacity(&self.cx) {
            return false;
        }
        let place = self.seal_before_rules();
        let configuration = self.retention.age_rules(place, &self.facts());
        let is_appended = configuration.is_some_and(|next| self.propose_configuration(&next).is_ok());
        if is_appended {
            self.retention.note_aged_rules(self.cx.now_ns);
        }
        is_appended
    }

    /// The place of the entry with the next rules. It seals the open batch, whose events come first.
    pub(super) fn seal_before_rules(&mut self) -> Place {
        self.publishing.seal_batch(&mut self.cx);
        let last = self.cx.log.last();
        Place {
            index: last.index.next(),
            log_start: self.retention.log_start().offset,
            next_offset: last.next_offset,
        }
    }

    /// Publishes the committed rules and history to the other agents. Call this before they learn of the commit.
    pub(super) fn follow_archive_rules(&mut self) {
        let committed = self.members.configurations().committed();
        self.status.retention.show_history(&committed);
        let Configuration { archive: rules, history, .. } = committed;
        if history != *self.retention.history() {
            self.cx.rings.archive_rules.set_history(&history);
            self.retention.commit_history(history);
        }
        if rules != *self.retention.rules() {
            self.cx.rings.archive_rules.set(&rules);
            self.retention.commit_rules(rules);
            self.tick_archive();
        }
    }

    /// Call this every second.
    pub(super) fn tick_archive(&mut self) {
        self.status.retention.show_rules(self.retention.rules());
        let known_commit = self.known_commit();
        self.plan(|retention, facts| retention.tick_archive(known_commit, facts));
    }

    /// Call this every second.
    pub(super) fn tick_list_copies(&mut self) {
        if self.list_copies.tick(self.peers.iter().filter(|peer| peer.link.is_some()).map(Peer::id)) {
            self.request_list();
        }
    }

    fn request_list(&mut self) {
        if let Some((peer, request)) = self.list_copies.request() {
            self.send_report(peer, request);
        }
    }

    pub(super) fn receive_from_archive(&mut self) -> usize {
        let mut work = 0;
        while let Some(event) = self.cx.rings.archive.receiver.pop() {
            work += 1;
            match event {
                ArchiveEvent::Report { report, purged, aged, failure, has_just_failed } => {
                    let report = report.map(|report| self.with_hidden_copies(report, purged));
                    self.status.retention.show_archive(report.as_ref(), failure, self.retention.history());
                    self.plan(|retention, facts| retention.note_own_report(report, aged, failure, facts));
                    self.keep_up_archive(failure, has_just_failed);
                }
                ArchiveEvent::WantedList(end) => {
                    self.list_copies.want(end, self.cx.raft.leader());
                    self.request_list();
                }
                ArchiveEvent::List(peer, list) => {
                    self.list_copies.note_sent(peer, &list, self.cx.now_ns);
                    self.send_report(peer, Report::TopicList(list));
                }
                ArchiveEvent::Fetch { request, turn } => {
                    self.plan(|retention, facts| retention.fetch_piece(request, turn, facts))
                }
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

    fn keep_up_archive(&mut self, failure: Option<DiskErrorKind>, has_just_failed: bool) {
        let local = LocalState {
            failure,
            has_just_failed,
            is_log_full: self.disk_watch.is_full(),
            can_append: self.publishing.has_capacity(&self.cx),
            is_transfer_requested: self.transfer.is_requested(),
        };
        self.plan(|retention, facts| retention.keep_up_archive(local, facts));
    }

    /// An erasure isn't complete while this node's log files have its bytes in unused space, or in late parts of a snapshot
    /// (`stream/late_parts.rs`).
    pub fn with_hidden_copies(&self, report: ArchiveReport, purged: Purged) -> ArchiveReport {
        let has_copy = |erasure: &&Erasure| {
            let end = self.publishing.producers().find_erased_end(erasure.before);
            purged.has_hidden_copy(erasure, end, report.first_stored)
        };
        let unfinished = self.retention.rules().erasures.iter().find(has_copy);
        let clean_index =
            unfinished.map_or(report.clean_index, |erasure| report.clean_index.min(erasure.since.prev()));
        ArchiveReport { clean_index, ..report }
    }

    /// Handles a peer's report about topic lists or the archive. Returns the reports that `peers/` must note.
    pub(super) fn receive_for_archive(&mut self, peer: NodeId, report: Report) -> Option<Report> {
        match report {
            Report::FetchTopicList(end) => self.ask_reader(ArchiveTask::CopyList { peer, end }),
            Report::TopicList(list) => match self.list_copies.receive(peer, &list) {
                ReceivedList::Unwanted => {}
                ReceivedList::Unfinished => self.request_list(),
                ReceivedList::Complete => self.ask_reader(ArchiveTask::List(list)),
            },
            Report::ArchivePiece(piece) => self.ask_reader(ArchiveTask::Piece(piece)),
            Report::FetchArchive(request) => {
                let asker = ArchiveAsker::Peer(peer, request.span.first);
                self.ask_reader(ArchiveTask::Ask(asker, ArchiveQuery::Events(request)));
            }
            Report::Archive(_) => {
                self.retention.boundaries.check_soon();
                return Some(report);
            }
            _ => return Some(report),
        }
        None
    }

    pub(super) fn send_retention(&mut self, slot: usize) {
        self.peers.report(slot, Report::Retention(self.cx.settings.retention), &self.cx);
    }

    /// The log writer has lost a part of its reserve, or has all of it again. The leader must know that at once.
    pub(super) fn note_reserve(&mut self, refusal: Option<DiskErrorKind>) {
        self.retention.note_reserve(refusal);
        (0..self.peers.len()).for_each(|slot| self.send_disk_space(slot));
        self.check_disks_of_voters();
    }

    pub(super) fn send_disk_space(&mut self, slot: usize) {
        if let Some(space) = self.retention.report_disk_space(self.cx.disk_space) {
            self.peers.report(slot, Report::DiskSpace(space), &self.cx);
        }
    }

    /// Plans the reserve, and decides whether publishers must wait for disk space.
    pub(super) fn check_disks_of_voters(&mut self) {
        let segment_bytes =
            self.retention.segment_bytes().unwrap_or_else(|| self.cx.registry.metrics().segment_bytes);
        let is_log_full = self.disk_watch.is_full();
        self.plan(|retention, facts| {
            retention.keep_up_log(segment_bytes, is_log_full, facts);
            retention.check_disks_of_voters(facts);
        });
        self.status.retention.show_waiting_events(self.retention.must_events_wait());
    }

    /// A node that accepts no events only redirects publishers, which needs no space.
    pub(super) fn has_space_for_events(&self) -> bool {
        self.retention.has_space_for_events(&self.cx.log)
            || !self.cx.raft.is_leader()
            || self.cx.control.is_draining()
    }
}
