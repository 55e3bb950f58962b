//! Finds out whether a log has all that its service needs. A node that was too slow can have a log without the saved state.

use crate::base::ids::{COUNTER_MAX, LogIndex, ProducerId};
use crate::entry::{EntryView, OpenProducer};
use crate::log::Checkpoint;
use crate::stream::Producers;

#[derive(Default)]
pub(super) struct ServiceNeeds {
    first: Option<LogIndex>,
    /// From the entries: a producer, and the first entry that it needs. A deleted one needs none.
    changes: Vec<(ProducerId, LogIndex)>,
    opened: Option<ProducerId>,
}

impl ServiceNeeds {
    /// Call this for each entry of the log, in order.
    pub(super) fn note(&mut self, entry: &EntryView<'_>) {
        let index = entry.header().index;
        self.first.get_or_insert(index);
        if let Ok(OpenProducer { service: Some(start), .. }) = entry.open_producer() {
            self.changes.push((*self.opened.insert(ProducerId(index.0)), start.index));
        }
        let saved = entry.state_part().ok().filter(|(part, _)| part.is_last());
        self.changes.extend(saved.map(|(part, _)| (part.id, part.next_index)));
        self.changes.extend(entry.deleted_producer().map(|id| (id, LogIndex(COUNTER_MAX))));
    }

    pub(super) fn are_met(mut self, checkpoint: Option<&Checkpoint>) -> bool {
        let producers = checkpoint.and_then(|checkpoint| {
            let configuration = checkpoint.configuration().ok()?;
            Producers::decode_state(
                &checkpoint.producers,
                configuration.producers_names_max,
                configuration.cluster_version,
            )
            .ok()
        });
        let stored = producers
            .as_ref()
            .and_then(Producers::service)
            .map(|stored| (stored.id, stored.saved.next_index));
        self.changes.extend(stored);
        let newest = self.opened.max(stored.map(|(id, _)| id));
        let needed = self.changes.iter().filter(|(id, _)| Some(*id) == newest).map(|(_, index)| *index).max();
        needed.is_none() || needed >= self.first
    }
}
