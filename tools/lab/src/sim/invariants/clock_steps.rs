//! Each node knows each place where the times of events go backward, also after a restart or a leader's checkpoint.

use std::collections::BTreeMap;

use super::{End, Invariant, View};
use tercet::base::ids::{LogIndex, NodeId};
use tercet::entry::{Entry, HISTORY_SINCE};
use tercet::stream::ClockSteps;

#[derive(Default)]
pub(super) struct KnownClockSteps {
    /// The last state of each node, and its index.
    known: BTreeMap<NodeId, (LogIndex, ClockSteps)>,
}

impl Invariant for KnownClockSteps {
    fn name(&self) -> &'static str {
        "each step back of the clocks is known"
    }

    fn observe(&mut self, view: &View<'_>) -> Result<(), String> {
        let (index, _) = view.state;
        if self.known.get(&view.node).is_none_or(|(known, _)| *known != index) {
            self.known.insert(view.node, (index, view.producers.clock_steps().clone()));
        }
        Ok(())
    }

    fn finish(&mut self, end: &End) -> Result<(), String> {
        let records_steps =
            |entry: &Entry| entry.configuration().is_ok_and(|it| it.cluster_version >= HISTORY_SINCE);
        for (node, log) in &end.logs {
            let Some((index, steps)) = self.known.get(node) else { continue };
            let recorded = log.iter().skip_while(|entry| !records_steps(entry)).map(Entry::header);
            let headers: Vec<_> =
                recorded.filter(|header| header.event_count > 0 && header.index <= *index).collect();
            for (before, next) in headers.iter().zip(headers.iter().skip(1)) {
                let from_ns = before.timestamp_unix_ns;
                if next.timestamp_unix_ns < from_ns && steps.steps_covering(from_ns).next().is_none() {
                    return Err(format!(
                        "node {node} doesn't know that the times go back at offset {}",
                        next.base_offset
                    ));
                }
            }
        }
        Ok(())
    }
}
