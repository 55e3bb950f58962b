//! Short turns: the way from a publisher's event to its acknowledgement, without the batcher's other duties.
//!
//! A whole turn checks dozens of duties, and an event that arrives alone would wait for two such turns. So one short turn only seals the
//! event and sends it, and another only takes the log writer's report and acknowledges. They call the same functions as a whole turn.
//!
//! A short turn counts as work, so another turn follows at once. After an acknowledgement, that turn is a whole one. It applies the entry
//! before it takes any request, so each read that follows the acknowledgement sees the event. The service gets the entry at once,
//! because a caller waits for its reply in place of the acknowledgement.

use tercet_core::base::service::ServiceKind;
use tercet_core::entry::EntryKind;

use super::Batcher;
use crate::agent::rings::commands::{BatcherRequest, LogEvent};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Turn {
    Whole,
    Sealing,
    Acknowledging,
}

impl Batcher {
    /// Returns the work. After zero, the caller must do a whole turn.
    pub(super) fn try_short_turn(&mut self) -> usize {
        let last_turn = std::mem::replace(&mut self.last_turn, Turn::Whole);
        // After a pause of this node, a due timer can end its leadership.
        let is_timer_due = self.raft_timeouts.next_deadline_ns().is_some_and(|at_ns| at_ns <= self.cx.now_ns);
        if !self.was_leader || is_timer_due || self.cx.raft.has_ready() || self.cx.control.is_stopped() {
            return 0;
        }
        let in_flight = self.cx.log.last().index.since(self.cx.log.applied().index);
        let (turn, work) = match (last_turn, in_flight) {
            (Turn::Whole, 0) if self.publishing.is_idle() => (Turn::Sealing, self.seal_arrived_events()),
            (Turn::Whole | Turn::Sealing, 1) => (Turn::Acknowledging, self.acknowledge_stable_events()),
            _ => return 0,
        };
        if work > 0 {
            self.last_turn = turn;
        }
        work
    }

    fn seal_arrived_events(&mut self) -> usize {
        let mut work = 0;
        while matches!(
            self.cx.rings.from_dispatcher.peek(),
            Some(BatcherRequest::Publish(_) | BatcherRequest::Call(..))
        ) && work < self.cx.settings.limits.requests_limit
            && self.take_publishers_request()
        {
            work += 1;
        }
        if work > 0 {
            self.publishing.seal_in_short_turn(&mut self.cx);
            if !self.cx.raft.has_ready() && !self.cx.control.is_stopped() {
                self.send_to_peers();
            }
            self.await_disk();
        }
        work
    }

    fn acknowledge_stable_events(&mut self) -> usize {
        let mut work = 0;
        while matches!(
            self.cx.rings.from_writer.peek(),
            Some(LogEvent::InTail { .. } | LogEvent::Progress { .. })
        ) && let Some(report) = self.cx.rings.from_writer.pop()
        {
            self.take_log_event(report);
            work += 1;
        }
        let last = self.cx.log.last();
        // This leader has checked the events before it appended them, so applying them can't fail.
        let has_events =
            |index| self.cx.log.entries().get(index).is_some_and(|it| it.header().kind == EntryKind::Events);
        let is_committed = self.cx.raft.is_leader() && self.cx.raft.commit_index() == last.index;
        if is_committed && has_events(last.index) && self.publishing.has_only_publishers(last.index) {
            // Delivery answers queries for the end of the log, so it learns of the commit before any client does.
            self.cx.rings.terms.follow(self.cx.raft.log(), last.index);
            // A service counts as a subscriber, but doesn't need delivery.
            if self.cx.rings.subscribers.open() > usize::from(self.cx.callers.has_service()) {
                self.deliver(last.index);
            }
            self.cx.rings.commit_tail.set_committed(last.index.0, last.last_offset().0);
            self.publishing.acknowledge_publishers(last.index, &mut self.cx);
            if let Some(entry) = self.cx.log.entries().get(last.index) {
                self.services[ServiceKind::Program as usize].send_early(entry);
            }
        }
        work
    }
}
