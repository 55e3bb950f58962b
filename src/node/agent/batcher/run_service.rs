//! Connects the service and the tables with the other parts of the batcher.
//!
//! A node has up to two state machines: the program's service, and the built-in tables. `service/` decides for each one, from a read-only
//! `View` of the batcher. This file carries out the decisions that change other parts: it opens a new service, requests a transfer of
//! leadership, and tells `publishing/` whether puts are refused.
//!
//! `run_service` also lends `Publishing` and `Peers` to `service/`. So a turn can append outputs and parts of snapshots, send parts and
//! reports to peers, and answer queries.

use tercet_core::base::clock::NS_PER_MS;
use tercet_core::base::ids::{LogIndex, NodeId, Offset};
use tercet_core::base::service::ServiceKind::{self, Program, Tables};
use tercet_core::entry::encode_tick;
use tercet_core::protocol::client::PublishErrorCode;

use super::Batcher;
use super::callers::Callers;
use super::context::Refusal;
use super::retention::ServiceNeeds;
use super::service::{LogClaim, Services, View, service_start};
use crate::agent::rings::commands::ReplyTo;
use crate::agent::service::{LocalParts, Question};
use crate::protocol::peer::ServiceReport;

impl Batcher {
    /// Gives this node a service of each kind that has a name and rings.
    #[must_use]
    pub fn with_services(mut self, mut services: [Option<LocalParts>; 2]) -> Self {
        if let Some(program) = &mut services[Program as usize] {
            // The service needs each commit at once, so it counts as a subscriber, even at the limit. The tables of a follower can wait for
            // the next message.
            let _ = self.cx.rings.subscribers.try_enter(usize::MAX);
            self.cx.callers = Callers::new(program.rings.acked.take());
        }
        for (own, parts) in self.services.iter_mut().zip(services) {
            let Some(parts) = parts else { continue };
            own.update_use(self.publishing.producers());
            own.set_local(parts, self.publishing.position(&self.cx.log).index, self.cx.log.last().index);
        }
        self
    }

    /// The condition of a service on this node.
    pub fn service_report(&self, kind: ServiceKind) -> &ServiceReport {
        self.services[kind as usize].report()
    }

    /// For the simulator: the node that takes or has taken the last snapshot.
    pub fn saver(&self, kind: ServiceKind) -> Option<NodeId> {
        self.services[kind as usize].saver()
    }

    /// Why a service on this node has stopped, or can't begin.
    pub fn service_problem(&self, kind: ServiceKind) -> Option<&str> {
        self.services[kind as usize].problem()
    }

    /// Whether this node saves its tables at less than the pace of the events. It does so on purpose while all disks have space, to
    /// delay the events less. Only the simulator asks for this.
    pub fn has_slow_save(&self) -> bool {
        self.services[Tables as usize].has_slow_save()
    }

    pub(super) fn services_with_view(&mut self, kind: ServiceKind) -> (&mut Services, View<'_>) {
        let known_commit = self.known_commit();
        let Self { services, cx, publishing, members, peers, retention, .. } = self;
        let view = View {
            kind,
            cx,
            producers: publishing.producers(),
            members,
            peers,
            boundaries: &retention.boundaries,
            known_commit,
        };
        (&mut services[kind as usize], view)
    }

    /// All work for the service and the tables in one turn.
    pub(super) fn run_service(&mut self) -> usize {
        let mut work = 0;
        for kind in ServiceKind::ALL {
            let Self { services, publishing, members, peers, cx, .. } = self;
            let services = &mut services[kind as usize];
            services.update_use(publishing.producers());
            if !services.is_used() {
                continue;
            }
            work += services.take_from_service(&members.configurations().newest().skips, publishing, cx);
            work += services.send_parts(publishing.producers(), peers, cx);
            work += services.append_parts(publishing, cx);
            if services.begin_update(cx.now_ns) {
                services.end_overdue_queries(cx);
                self.update_service(kind);
            }
        }
        work
    }

    fn update_service(&mut self, kind: ServiceKind) {
        let may_transfer = !self.transfer.is_requested();
        // Nodes at which the other kind of service works worse are excluded, or the two kinds could pass leadership back and forth.
        let (other, view) = self.services_with_view(if kind == Tables { Program } else { Tables });
        let worse = other.list_worse_nodes(&view);
        // The other kind also keeps a part of the log, which affects the disk space for this kind's snapshot.
        let other_claim = other.log_claim(&view);

        let (services, view) = self.services_with_view(kind);
        let mut report = services.update_local_service(&view);
        let new_service = services.find_new_service(&view);
        services.arrange_save(&mut report, other_claim, &view);
        let is_allowed = |node| may_transfer && !worse.contains(&node);
        if let Some(target) = services.find_better_leader(&report, is_allowed, &view) {
            self.transfer.request(target, None, self.cx.now_ns);
        }

        if let Some(name) = new_service {
            self.publishing.open_service(&name, Some(self.retention.log_start()), &mut self.cx);
        }
        self.services[kind as usize].send_report(report, &mut self.peers, &self.cx);
        if kind == Program {
            self.compare_if_due(other_claim);
        }
        let (services, view) = self.services_with_view(kind);
        // This is the first event that no node's service has applied.
        let position = services.finish_update(&view);
        match kind {
            Program => self.publishing.set_service_position(position),
            Tables => {
                let is_full = services.is_full_leader(view.cx);
                let refusal = services.decide_refusal_of_puts(&view);
                self.publishing.puts.update(refusal, is_full);
                let late_ns = self.measure_lateness_ns().and_then(|ns| u64::try_from(ns).ok());
                self.cx.counters.timers_late_ms.set(late_ns.unwrap_or(0) / NS_PER_MS);
            }
        }
    }

    fn compare_if_due(&mut self, tables_claim: Option<LogClaim>) {
        let can_append = self.publishing.can_append(&self.cx);
        let (service, view) = self.services_with_view(Program);
        service.count_votes(&view);
        service.count_ticks(&view);
        service.note_earlier_calls(&view);
        let is_tick_due = service.is_tick_due(&view);
        service.end_fulfilled_requests();
        if can_append
            && let Some(comparison) = service.plan_round(tables_claim, &view)
            && let Some(index) = self.publishing.append_comparison(&comparison, &mut self.cx)
        {
            self.services[Program as usize].note_appended_round(self.cx.raft.term(), index);
        }
        if is_tick_due && self.has_space_for_events() {
            self.append_tick();
        }
    }

    pub(super) fn tick_before_first_call(&mut self) {
        if !self.services[Program as usize].has_ticked_in(self.cx.raft.term())
            && Services::can_tick(&self.services_with_view(Program).1)
        {
            self.append_tick();
        }
    }

    fn append_tick(&mut self) {
        if self.publishing.can_append(&self.cx)
            && self.publishing.append_request(&mut self.cx, encode_tick).is_some()
        {
            self.services[Program as usize].note_appended_tick(&self.cx);
        }
    }

    /// Why this leader takes no calls of the service with this name.
    pub(super) fn obstacle_to_calls(&mut self, name: &str) -> Option<Refusal<PublishErrorCode>> {
        let (service, view) = self.services_with_view(Program);
        view.cx.raft.is_leader().then(|| service.obstacle_to_calls(name, &view)).flatten()
    }

    pub(super) fn query_service(&mut self, reply_to: ReplyTo, name: &str, offset: Offset, request: &[u8]) {
        let question = Question::Program { request_id: reply_to.request_id, request: request.to_vec() };
        let service = &mut self.services[Program as usize];
        service.query(reply_to, name, offset, question, self.publishing.producers(), &mut self.cx);
    }

    /// The other voters that have nearly the whole log, and at which both kinds of service work. If there are none, it returns those at
    /// which the program's service works. If there are none of these either, it returns those at which the tables work.
    pub(super) fn working_successors(&mut self) -> Vec<NodeId> {
        let [program, tables] = ServiceKind::ALL.map(|kind| {
            let (services, view) = self.services_with_view(kind);
            services.working_successors(&view).map(|(node, _)| node).collect::<Vec<_>>()
        });
        let both = program.iter().copied().filter(|node| tables.contains(node)).collect();
        [both, program, tables].into_iter().find(|nodes| !nodes.is_empty()).unwrap_or_default()
    }

    pub(super) fn find_service_needs(&mut self) -> ServiceNeeds {
        let needed = ServiceKind::ALL.map(|kind| {
            let (services, view) = self.services_with_view(kind);
            services.first_needed(&view)
        });
        ServiceNeeds { saved: self.service_start(), running: needed.into_iter().flatten().min() }
    }

    /// The log must keep this entry and all later ones for the saved states.
    pub(super) fn service_start(&self) -> LogIndex {
        let start_of = |kind| service_start(kind, self.publishing.producers(), &self.retention.boundaries);
        start_of(Program).min(start_of(Tables))
    }

    /// Whether this node's log begins too late for a service.
    pub fn lacks_state(&self, kind: ServiceKind) -> bool {
        service_start(kind, self.publishing.producers(), &self.retention.boundaries)
            < self.retention.log_start().index
    }
}
