//! Connects the service with the other parts of the batcher.

use super::Batcher;
use super::service::{Services, View, service_start};
use crate::agent::commands::ReplyTo;
use crate::agent::service::BatcherServiceRings;
use crate::base::clock::Clock;
use crate::base::ids::{LogIndex, Offset};
use crate::protocol::peer::ServiceReport;

impl<C: Clock> Batcher<C> {
    /// Gives this node a service.
    #[must_use]
    pub fn with_service(mut self, service: Option<(String, BatcherServiceRings)>) -> Self {
        if let Some((name, rings)) = service {
            self.services.set_local(name, rings, self.publishing.position(&self.cx.log).index);
            // It needs each commit at once, like a subscriber.
            let _ = self.cx.rings.subscribers.try_enter(usize::MAX);
        }
        self
    }

    /// The condition of this node's service, and its problem.
    pub fn service_report(&self) -> (&ServiceReport, Option<&str>) {
        self.services.report()
    }

    pub(super) fn services_with_view(&mut self) -> (&mut Services, View<'_>) {
        let known_commit = self.known_commit();
        let Self { services, cx, publishing, members, peers, retention, .. } = self;
        (services, View { cx, producers: publishing.producers(), members, peers, retention, known_commit })
    }

    /// All work for the service in one turn.
    pub(super) fn run_service(&mut self) -> usize {
        let Self { services, publishing, peers, cx, .. } = self;
        let work = services.take_from_service(publishing, cx)
            + services.send_parts(publishing.producers(), peers, cx)
            + services.append_parts(publishing, cx);
        if services.begin_update(cx.now_ns) {
            services.end_overdue_queries(cx);
            self.update_service();
        }
        work
    }

    fn update_service(&mut self) {
        let may_transfer = !self.transfer.is_requested();
        let (services, view) = self.services_with_view();
        let mut report = services.update_local_service(&view);
        let new_service = services.find_new_service(&view);
        services.arrange_save(&mut report, &view);
        if let Some(target) = services.find_better_leader(&report, may_transfer, &view) {
            self.transfer.request(target, None, self.cx.now_ns);
        }
        if let Some(name) = new_service {
            self.publishing.open_service(&name, self.retention.log_start(), &mut self.cx);
        }
        self.services.send_report(report, &mut self.peers, &self.cx);
        let (services, view) = self.services_with_view();
        self.cx.service_position = services.finish_update(&view);
    }

    pub(super) fn query_service(&mut self, reply_to: ReplyTo, query: (&str, Offset, &[u8])) {
        self.services.query(reply_to, query, self.publishing.producers(), &mut self.cx);
    }

    pub(super) fn service_start(&self) -> LogIndex {
        service_start(self.publishing.producers(), &self.retention)
    }

    /// Whether this node's log begins too late for the service.
    pub fn lacks_service_state(&self) -> bool {
        self.service_start() < self.retention.log_start().index
    }
}
