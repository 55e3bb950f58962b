//! Runs with a service in each node.

use super::cluster::Cluster;
use super::node::SimNode;
use super::report::Violation;
use tercet::base::ids::{LogIndex, Offset};
use tercet::base::service::ServiceCondition;
use tercet::base::service::ServiceKind as Kind;

impl Cluster {
    /// Checks the service of a node after one of its turns.
    pub(super) fn check_service(&mut self, place: usize) -> Result<(), Violation> {
        Kind::ALL.into_iter().try_for_each(|kind| self.check_kind(place, kind))
    }

    fn check_kind(&mut self, place: usize, kind: Kind) -> Result<(), Violation> {
        let node = &self.nodes[place];
        let Some((_, record)) = &self.shape.service else { return Ok(()) };
        let Some(serving) = node.serving() else { return Ok(()) };
        let report = serving.batcher.service_report(kind);
        let problem = serving.batcher.service_problem(kind);
        if matches!(report.condition, ServiceCondition::Stopped | ServiceCondition::Refused) {
            return Err(Violation::new(
                "services keep running",
                format!("node {}: {}", node.id, problem.unwrap_or_default()),
            ));
        }
        if report.condition == ServiceCondition::Outvoted && !record.is_wrong(node.id) {
            return Err(Violation::new("no right service is outvoted", format!("node {}", node.id)));
        }
        if let Some(difference) = record.difference() {
            return Err(Violation::new("services have the same state", difference));
        }
        let stored = serving.batcher.producers().stored(kind);
        let Some(stored) = stored.filter(|_| serving.batcher.lacks_state(kind)) else { return Ok(()) };
        // A log can be older than the service, and then begin later than that of the leader.
        let is_older = stored.saved.first_part == LogIndex::ZERO;
        self.may_lack_state |= is_older || self.nodes.iter().any(has_sent_no_log);
        if self.may_lack_state {
            return Ok(());
        }
        let what = format!("the log of node {} lacks the entry {}", node.id, stored.saved.next_index);
        Err(Violation::new("logs keep the saved state", what))
    }

    /// The last event that any service has applied, and the last committed one.
    pub(super) fn find_service_progress(&self) -> (Offset, Offset) {
        let batchers = || self.nodes.iter().filter_map(|node| Some(&node.serving()?.batcher));
        let applied = batchers().map(|batcher| batcher.service_report(Kind::Program).offset).max();
        let committed = batchers().map(|batcher| batcher.applied_next_offset().prev()).max();
        (applied.unwrap_or_default(), committed.unwrap_or_default())
    }

    /// A service that has not applied all events, or whose outputs are not all written.
    pub(super) fn find_unfinished_service(&self) -> Option<String> {
        Kind::ALL.into_iter().find_map(|kind| self.find_unfinished_kind(kind))
    }

    fn find_unfinished_kind(&self, kind: Kind) -> Option<String> {
        let nodes = self.nodes.iter().enumerate().filter(|(place, _)| !self.faulty.contains(place));
        let nodes: Vec<_> = nodes.filter_map(|(_, node)| Some((node.id, node.serving()?))).collect();
        if self.may_lack_state && nodes.iter().all(|(_, serving)| serving.batcher.lacks_state(kind)) {
            return None;
        }
        nodes.into_iter().find_map(|(id, serving)| {
            let has_kept = serving.services[kind as usize].as_ref()?.runner.has_kept_outputs();
            let report = serving.batcher.service_report(kind);
            let is_done = match report.condition {
                ServiceCondition::Running => {
                    report.offset.next() == serving.batcher.applied_next_offset() && !has_kept
                }
                ServiceCondition::None if kind == Kind::Tables => {
                    serving.batcher.producers().stored(kind).is_none()
                }
                _ => false,
            };
            (!is_done).then(|| {
                format!(
                    "the {} of node {id} (with unwritten outputs: {has_kept}) reports {report:?}",
                    kind.noun()
                )
            })
        })
    }
}

/// Whether it has sent a checkpoint to a node that was too slow for the log.
fn has_sent_no_log(node: &SimNode) -> bool {
    let now =
        node.running.as_ref().and_then(|running| running.counters.value("batcher_checkpoints_without_log"));
    now.max(node.rare.get("checkpoint_without_log").copied()) > Some(0)
}
