//! Carries out the requests of operators for the service, and holds reads until the outputs of answered calls are committed.

use tercet_core::base::clock::NS_PER_MS;
use tercet_core::base::ids::{NodeId, Offset};
use tercet_core::base::service::ServiceKind::Program;
use tercet_core::entry::Configuration;
use tercet_core::protocol::client::{CompareOutcome, CompareRequest, ServerMessage, ServiceOrder};

use super::Batcher;
use super::publishing::Query;
use super::service::NotDone::{self, Failed, Waiting};
use crate::agent::rings::commands::ReplyTo;

/// A service without outputs doesn't wake the batcher, so a read that waits for it is checked this often.
const READ_CHECK_NS: u64 = NS_PER_MS;

impl Batcher {
    pub(super) fn compare_states(&mut self, reply_to: ReplyTo, request: CompareRequest) {
        let (service, view) = self.services_with_view(Program);
        let result = service.request_comparison(request, &view);
        self.answer_operator(reply_to, result.map(|result| (result.offset, result.agreed)));
    }

    /// The client repeats its order until it is done.
    pub(super) fn order_service(&mut self, reply_to: ReplyTo, name: &str, order: ServiceOrder) {
        let is_leader = self.cx.raft.is_leader() && self.cx.has_applied_own_term();
        let result = match order {
            ServiceOrder::Restart { node } if node == self.cx.settings.node_id => {
                self.services[Program as usize].restart(name)
            }
            ServiceOrder::Restart { .. } => Err(Waiting("the node is not reachable")),
            _ if !is_leader => Err(Waiting("there is no leader")),
            ServiceOrder::Begin { is_at_end } => self.begin_service(name, is_at_end),
            ServiceOrder::Skip { offset } => self.skip_event(name, offset),
        };
        let first = self.publishing.producers().service().map_or(Offset::ZERO, |stored| stored.next_offset);
        self.answer_operator(reply_to, result.map(|()| (first, Vec::new())));
    }

    fn begin_service(&mut self, name: &str, is_at_end: bool) -> Result<(), NotDone> {
        let (service, view) = self.services_with_view(Program);
        if !service.check_begin(name, is_at_end, &view)? {
            return Ok(());
        }
        let start = (!is_at_end).then(|| self.retention.log_start());
        self.publishing.open_service(name, start, &mut self.cx);
        Err(Waiting("the service has not begun yet"))
    }

    fn skip_event(&mut self, name: &str, offset: Offset) -> Result<(), NotDone> {
        let (service, view) = self.services_with_view(Program);
        let Some(skips) = service.check_skip(name, offset, &view)? else { return Ok(()) };
        let next = Configuration { skips, ..self.members.configurations().newest().clone() };
        if self.check_may_change().and_then(|()| self.propose_configuration(&next)).is_ok() {
            tracing::warn!(
                "the service '{name}' skips the event at offset {offset}, because an operator has asked for it"
            );
        }
        Err(Waiting("the skip is not committed yet"))
    }

    fn answer_operator(
        &mut self,
        ReplyTo { connection, request_id }: ReplyTo,
        result: Result<(Offset, Vec<NodeId>), NotDone>,
    ) {
        let outcome = match &result {
            Ok((offset, agreed)) => CompareOutcome::Done { offset: *offset, agreed: agreed.clone() },
            Err(Waiting(text)) => CompareOutcome::Waiting { text },
            Err(Failed(text)) => CompareOutcome::Failed { text },
        };
        self.cx.answer(connection, &ServerMessage::StatesCompared { request_id, outcome });
    }

    /// The barrier of the read with this token has ended.
    pub(super) fn pass_barrier(&mut self, token: u64, is_confirmed: bool) {
        let shows_outputs =
            matches!(self.publishing.find_query(token), Some(Query::Tables(_) | Query::Commit));
        if is_confirmed && shows_outputs && self.cx.callers.has_service() {
            let (service, view) = self.services_with_view(Program);
            let mut wait = service.plan_output_wait(&view);
            if !service.is_wait_over(&mut wait, &view) {
                return self.output_waits.push((token, self.cx.raft.term(), wait));
            }
        }
        self.finish_read(token, is_confirmed);
    }

    pub(super) fn finish_output_waits(&mut self) -> usize {
        if self.output_waits.is_empty() {
            return 0;
        }
        let mut work = 0;
        for (token, term, mut wait) in std::mem::take(&mut self.output_waits) {
            let is_leader = self.cx.raft.is_leader() && self.cx.raft.term() == term;
            // With full disks, the outputs can't be written. A backup and a reader must still learn the end of the log.
            let is_in_vain = !self.has_space_for_events()
                && matches!(self.publishing.find_query(token), Some(Query::Commit));
            let (service, view) = self.services_with_view(Program);
            if !is_leader || is_in_vain || service.is_wait_over(&mut wait, &view) {
                self.finish_read(token, is_leader);
                work += 1;
            } else {
                self.output_waits.push((token, term, wait));
            }
        }
        work
    }

    pub(super) fn output_wait_deadline_ns(&self) -> Option<u64> {
        (!self.output_waits.is_empty()).then_some(self.cx.now_ns + READ_CHECK_NS)
    }

    fn finish_read(&mut self, token: u64, is_confirmed: bool) {
        if let Some((reply_to, query)) = self.publishing.finish_query(token, is_confirmed, &mut self.cx) {
            self.read_current_table(reply_to, query);
        }
    }
}
