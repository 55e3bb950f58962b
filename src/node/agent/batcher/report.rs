//! Connects `status/` with the clock, the peers, the reader and the clients that ask how far consumers are behind.

use std::borrow::Cow;

use tercet_core::base::ids::LogIndex;
use tercet_core::base::service::ServiceKind;
use tercet_core::metrics::ConsumerGauges;
use tercet_core::protocol::client::{
    CONSUMERS_PAGE_MAX, RequestErrorCode, SEARCHED_MAX, ServerMessage, Waiting,
};

use super::Batcher;
use super::status::Status;
use super::status::gauges::read_disk_space;
use super::status::lag::View;
use crate::agent::connections::access::LimitedClient;
use crate::agent::rings::commands::{BatcherReply, ReplyTo, SearchPurpose, WaitingSearch};
use crate::protocol::peer::{Report, StandbyReport};
use crate::raft::Message;
use crate::stream::KnownProducer;

impl Batcher {
    pub(super) fn status_with_view(&mut self) -> (&mut Status, View<'_>) {
        let Self { status, cx, publishing, members, peers, retention, write_times, .. } = self;
        let producers = publishing.producers();
        let service_position = publishing.service_position();
        (status, View { cx, producers, members, peers, retention, write_times, service_position })
    }

    pub(super) fn note_received(&mut self, slot: usize, message: &Message) {
        self.status.gauges.note_received(message);
        if let Some(round_trip_ns) = self.status.gauges.round_trip_ns(message, self.cx.now_ns) {
            self.peers.note_round_trip(slot, round_trip_ns);
        }
    }

    /// The commit index of the current leader, if it has sent one.
    pub(super) fn known_commit(&self) -> Option<LogIndex> {
        self.status.gauges.known_commit(&self.cx)
    }

    /// Updates the gauges, and does the work of each second, when these are due.
    pub(super) fn run_periodic_work(&mut self) {
        if !self.status.gauges.is_update_due(self.cx.now_ns) {
            return;
        }
        self.update_gauges_now();
        if self.status.gauges.start_second(self.cx.now_ns) {
            self.send_periodic_reports();
            self.tick_archive();
            self.tick_list_copies();
            self.update_consumer_gauges();
        }
    }

    /// Sets the gauges. It also decides whether publishers wait for disk space.
    pub(super) fn update_gauges_now(&mut self) {
        self.check_disks_of_voters();
        let is_disk_stalled = self.disk_watch.is_stalled();
        let (status, view) = self.status_with_view();
        status.gauges.update(is_disk_stalled, &view);
        self.update_standby_gauges();
    }

    pub(super) fn update_standby_gauges(&mut self) {
        let own_report = self.standby_report();
        let (status, view) = self.status_with_view();
        status.standbys.update(own_report, &view);
    }

    pub(super) fn update_id_gauges(&mut self) {
        let (status, view) = self.status_with_view();
        status.gauges.update_ids(&view);
    }

    /// Sends this node's clock, its retention settings, its disk space and whether it has subscribers to all peers.
    fn send_periodic_reports(&mut self) {
        let unix_ns = self.publishing.clock().unix_ns();
        self.cx.disk_space = read_disk_space(&self.cx.registry);
        for slot in 0..self.peers.len() {
            self.peers.report(slot, Report::ClockTime { unix_ns }, &self.cx);
            self.send_retention(slot);
            self.send_standby_report(slot);
            self.send_disk_space(slot);
            // This makes the next turn repeat the report about subscribers.
            self.peers.forget_report(slot);
        }
    }

    pub(super) fn is_standby(&self) -> bool {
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
                && self.retention.is_archive_complete()
                && !ServiceKind::ALL.into_iter().any(|kind| self.lacks_state(kind));
            StandbyReport { next_offset, can_be_restored }
        })
    }

    /// The leader gets a report with each acknowledgement. The other voters get one each second, because they can lead next.
    pub(super) fn report_to_leader(&mut self) {
        if let Some(slot) = self.cx.raft.leader().and_then(|leader| self.peers.slot_of(leader)) {
            self.send_standby_report(slot);
        }
    }

    fn send_standby_report(&mut self, slot: usize) {
        if let Some(report) = self.standby_report() {
            self.peers.report(slot, Report::Standby(report), &self.cx);
        }
    }

    fn update_consumer_gauges(&mut self) {
        if self.status.gauges.are_consumers_due(&self.cx) {
            let mut late = self.status_with_view().1.find_late_consumers();
            self.add_waiting_times(&mut late);
            self.status.gauges.show_consumers(late, &self.cx);
        }
    }

    fn add_waiting_times(&mut self, late: &mut [ConsumerGauges]) {
        let (status, view) = self.status_with_view();
        if let Some(search) = status.waiting.add_to(late, &view) {
            self.search_for_metrics(search);
        }
    }

    /// As leader: starts a search for these consumers, one name per line. A client with limited permissions learns only of its own.
    pub(super) fn start_waiting_search(
        &mut self,
        reply_to: ReplyTo,
        names: &str,
        limited: Option<&LimitedClient>,
    ) {
        if !self.cx.raft.is_leader() {
            return self.cx.reply(BatcherReply::NotLeader { connection: reply_to.connection });
        }
        let is_visible = |name| limited.is_none_or(|client| client.may_use(name));
        // A hidden consumer gets the empty name, which is unknown. So the results keep the order of the request.
        let names = names.lines().take(SEARCHED_MAX).map(|name| if is_visible(name) { name } else { "" });
        // The search includes each event that was acknowledged before.
        let (_, view) = self.status_with_view();
        let search =
            view.plan_search(SearchPurpose::Client(reply_to), names, view.cx.log.applied().next_offset);
        if self.cx.rings.searches.sender.push(search).is_err() {
            self.cx.refuse(reply_to, RequestErrorCode::NotReady, "the node searches its log for others");
        }
    }

    fn search_for_metrics(&mut self, search: WaitingSearch) {
        let is_sent = self.cx.rings.searches.sender.push(search).is_ok();
        self.status.waiting.note_search(is_sent);
    }

    pub(super) fn receive_searches(&mut self) -> usize {
        let mut work = 0;
        while let Some(search) = self.cx.rings.searches.receiver.pop() {
            work += 1;
            let results: Vec<_> = search.consumers.iter().map(|consumer| consumer.result).collect();
            if let SearchPurpose::Client(ReplyTo { connection, request_id }) = search.purpose {
                self.cx.answer(connection, &ServerMessage::Waiting { request_id, results });
            } else if let SearchPurpose::TopicChange { .. } = search.purpose {
                self.continue_topic_search(search);
            } else if results.contains(&Waiting::Searching) && self.cx.raft.is_leader() {
                // The reader hasn't finished, so the search goes back to it.
                self.search_for_metrics(search);
            } else {
                self.status.waiting.finish_search(search, self.cx.now_ns);
                let mut late = self.cx.registry.consumers();
                self.add_waiting_times(&mut late);
                self.cx.registry.set_consumers(late);
            }
        }
        work
    }

    /// As leader: replies how far consumers are behind. A restricted client (`limited`) gets only its own consumers. With `is_single`, the
    /// reply has only `name`; otherwise the list begins after `name`.
    pub(super) fn describe_consumers(
        &mut self,
        ReplyTo { connection, request_id }: ReplyTo,
        name: &str,
        is_single: bool,
        limited: Option<&LimitedClient>,
    ) {
        if !self.cx.raft.is_leader() {
            return self.cx.reply(BatcherReply::NotLeader { connection });
        }
        let (_, view) = self.status_with_view();
        let producers = view.producers;
        let is_visible = |known: &KnownProducer<'_>| limited.is_none_or(|client| client.may_use(known.name));
        let details = |known: KnownProducer<'_>| view.consumer_details(&known);
        let consumers: Vec<_> = if is_single {
            let known = producers.find(name).filter(|known| known.consumer.is_some() && is_visible(known));
            known.map(details).into_iter().collect()
        } else {
            let known = producers.consumers_after(name).filter(is_visible);
            known.take(CONSUMERS_PAGE_MAX).map(details).collect()
        };
        let last = consumers.last().filter(|_| consumers.len() == CONSUMERS_PAGE_MAX);
        let next = last.map_or_else(Cow::default, |last| last.name.clone());
        self.cx.answer(connection, &ServerMessage::ConsumerDetails { request_id, next, consumers });
    }
}
