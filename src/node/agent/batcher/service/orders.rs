//! The leader's checks of an operator's orders: to begin a service on an incomplete log, and to skip an event.

use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::base::service::ServiceCondition;
use tercet_core::entry::{SKIPS_MAX, SKIPS_SINCE, Skips};

use super::rounds::NotDone::{self, Failed, Waiting};
use super::{Services, View};
use crate::protocol::peer::ServiceReport;

/// Why a new service would not get the events as they were published.
pub(super) fn explain_incomplete_log(view: &View<'_>) -> Option<&'static str> {
    if view.boundaries.log_start().offset > Offset(1) {
        Some("retention has deleted the first events")
    } else {
        has_erased_events(view).then_some("the log has erased events")
    }
}

fn has_erased_events(view: &View<'_>) -> bool {
    let first = view.boundaries.log_start().offset;
    view.members.configurations().newest().archive.erasures.iter().any(|erasure| erasure.before > first)
}

impl Services {
    /// Returns whether the leader must open the service now. False: the cluster has it.
    pub fn check_begin(&self, name: &str, is_at_end: bool, view: &View<'_>) -> Result<bool, NotDone> {
        match view.stored() {
            Some(stored) if stored.name == name && stored.saved.first_part > LogIndex::ZERO => {
                return Err(Failed(format!("the service '{name}' has begun already")));
            }
            // The client repeats its order until the service has begun.
            Some(stored) if stored.name == name => return Ok(false),
            Some(stored) => return Err(Failed(format!("the cluster has the service '{}'", stored.name))),
            None => {}
        }
        if !self.reports_of_savers(view).any(|(_, report)| report.name == name) {
            return Err(Failed(format!("no node runs the service '{name}'; start the nodes with it first")));
        }
        if !is_at_end && has_erased_events(view) {
            return Err(Failed(
                "the log still has erased events, which the service could publish again; use --from now"
                    .to_owned(),
            ));
        }
        let is_ready = self.find_waiting_service(view).is_some_and(|waiting| waiting == name);
        is_ready.then_some(true).ok_or(Waiting("the service has not begun yet"))
    }

    /// Returns the skips that the leader must append now. `None`: the skip is committed.
    pub fn check_skip(&self, name: &str, offset: Offset, view: &View<'_>) -> Result<Option<Skips>, NotDone> {
        let stored = view.stored().filter(|stored| stored.name == name);
        let stored = stored.ok_or_else(|| Failed(format!("the cluster has no service '{name}'")))?;
        let configurations = view.members.configurations();
        let newest = configurations.newest();
        if configurations.committed().skips.of(stored.id).contains(&offset) {
            return Ok(None);
        }
        if newest.skips.of(stored.id).contains(&offset) {
            return Err(Waiting("the skip is not committed yet"));
        }
        if newest.cluster_version < SKIPS_SINCE {
            return Err(Failed(format!("a skip needs cluster version {SKIPS_SINCE}; upgrade all nodes")));
        }

        let is_stuck = |report: &ServiceReport| {
            matches!(report.condition, ServiceCondition::Stopped | ServiceCondition::Behind)
                && report.offset.next() == offset
        };
        let membership = view.cx.raft.membership();
        let stuck = self
            .reports(view)
            .filter(|(node, report)| membership.is_voter(*node) && is_stuck(report))
            .count();
        let own =
            self.local.as_ref().map(|local| local.progress()).filter(|it| it.get().offset.next() == offset);
        let has_majority = stuck >= self.collect_ballots(LogIndex::ZERO, view).quorum();
        let Some(own) =
            own.filter(|_| has_majority && is_stuck(&self.report) && offset >= stored.next_offset)
        else {
            return Err(Failed(format!(
                "the service must have stopped or hang at offset {offset} on the leader and on a majority; `tercet status` shows where it is"
            )));
        };
        if own.new_event() != offset || self.reports(view).any(|(_, report)| report.offset >= offset) {
            return Err(Failed(format!(
                "the service has not stopped in `apply`, or a node has applied offset {offset} before and may have replied; correct the program"
            )));
        }
        // The outputs of a node that has survived the event could not be computed again.
        if view.producers.find_service().is_none_or(|service| service.next_sequence > own.next_output()) {
            return Err(Failed(format!(
                "the log has outputs of offset {offset} or of later events, so a node has applied it; correct the program"
            )));
        }
        let skips = newest.skips.with(stored.id, offset, stored.next_offset);
        skips.map(Some).ok_or_else(|| {
            Failed(format!("{SKIPS_MAX} events were skipped since the last snapshot; correct the program"))
        })
    }
}
