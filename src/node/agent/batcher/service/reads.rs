//! Lets a read that follows a reply see the outputs of that call.
//!
//! A reply leaves after one commit, and its outputs need another. So after its barrier, a read of a table or of the log's end waits until
//! the outputs of all answered calls are committed. The leader's service names them before it replies.
//!
//! Another node can have replied too: an earlier leader, or a follower after a promise. The read then first waits until the leader's
//! service has applied those calls. A stopped service holds up no read.

use tercet_core::base::ids::{LogIndex, NodeId, Offset, Sequence, Term};
use tercet_core::base::service::ServiceCondition::{Behind, LacksState, Loading, Outvoted, Paused, Running};

use super::{Services, View};
use crate::protocol::peer::ServiceReport;

pub enum OutputWait {
    /// Until the service has applied this event.
    Event(Offset),
    /// Until the log has the outputs before this one.
    Output(Sequence),
}

/// The last event that the service of another leader, or an earlier state of this one, may have answered.
#[derive(Clone, Copy)]
pub(super) struct EarlierCalls {
    term: Term,
    end: Offset,
}

impl Services {
    pub fn note_earlier_calls(&mut self, view: &View<'_>) {
        let term = view.cx.raft.term();
        if view.cx.has_applied_own_term() && self.earlier_calls.is_none_or(|calls| calls.term != term) {
            self.earlier_calls = Some(EarlierCalls { term, end: view.cx.log.applied().last_offset() });
        }
    }

    /// For a read whose barrier has just ended.
    pub fn plan_output_wait(&mut self, view: &View<'_>) -> OutputWait {
        self.note_earlier_calls(view);
        let may_follower_reply =
            view.cx.raft.promised_index() > LogIndex::ZERO && view.cx.callers.has_had_callers();
        let earlier = self.earlier_calls.filter(|_| !may_follower_reply);
        OutputWait::Event(earlier.map_or(view.cx.log.applied().last_offset(), |calls| calls.end))
    }

    pub fn is_wait_over(&self, wait: &mut OutputWait, view: &View<'_>) -> bool {
        let Some((local, stored)) = self.local.as_ref().zip(view.stored()) else { return true };
        let progress = local.progress();
        let applied = progress.get().offset;
        let is_further =
            |(_, report): (NodeId, &ServiceReport)| report.condition.has_state() && report.offset > applied;
        let is_awaited = match self.report.condition {
            Running | Paused => true,
            // A node that is further will soon lead.
            Behind | Loading | LacksState | Outvoted => self.reports(view).any(is_further),
            _ => return true,
        };
        match *wait {
            OutputWait::Event(offset) if applied < offset && is_awaited => false,
            OutputWait::Event(_) => {
                *wait = OutputWait::Output(progress.answered_output());
                self.is_wait_over(wait, view)
            }
            // A service that begins again may not compute these outputs any more.
            OutputWait::Output(end) => stored.next_output >= end.min(progress.answered_output()),
        }
    }
}
