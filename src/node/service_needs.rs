//! Finds out whether a log has all that its service and its tables need. A node that was too slow can have a log without the saved state.

use crate::base::ids::{COUNTER_MAX, LogIndex, ProducerId};
use crate::base::service::ServiceKind;
use crate::entry::{EntryKind, EntryView, OpenProducer};
use crate::log::Checkpoint;
use crate::stream::Producers;

#[derive(Default)]
pub(super) struct ServiceNeeds {
    first: Option<LogIndex>,
    /// From the entries: a producer, and the first entry that it needs. A deleted one needs none.
    changes: Vec<(ProducerId, LogIndex)>,
    /// The index is the kind of service.
    opened: [Option<ProducerId>; 2],
}

impl ServiceNeeds {
    /// Call this for each entry of the log, in order.
    pub(super) fn note(&mut self, entry: &EntryView<'_>) {
        let index = entry.header().index;
        self.first.get_or_insert(index);
        if let Ok(OpenProducer { service: Some(start), .. }) = entry.open_producer() {
            self.changes
                .push((*self.opened[ServiceKind::Program as usize].insert(ProducerId(index.0)), start.index));
        }
        if entry.header().kind == EntryKind::BeginTables {
            self.changes
                .push((*self.opened[ServiceKind::Tables as usize].insert(ProducerId(index.0)), index));
        }
        let saved = entry.state_part().ok().filter(|(part, _)| part.is_last());
        self.changes.extend(saved.map(|(part, _)| (part.id, part.next_index)));
        self.changes.extend(entry.deleted_producer().map(|id| (id, LogIndex(COUNTER_MAX))));
    }

    pub(super) fn are_met(mut self, checkpoint: Option<&Checkpoint>) -> bool {
        let producers = checkpoint.and_then(|checkpoint| {
            Producers::decode_state(&checkpoint.producers, &checkpoint.configuration().ok()?).ok()
        });
        ServiceKind::ALL.into_iter().all(|kind| {
            let stored = producers.as_ref().and_then(|producers| producers.stored(kind));
            self.changes.extend(stored.map(|stored| (stored.id, stored.saved.next_index)));
            let newest = self.opened[kind as usize].max(stored.map(|stored| stored.id));
            let needed =
                self.changes.iter().filter(|(id, _)| Some(*id) == newest).map(|(_, index)| *index).max();
            needed.is_none() || needed >= self.first
        })
    }
}

#[cfg(test)]
mod tests {
    use super::ServiceNeeds;
    use crate::base::ids::{LogIndex, Offset, ProducerId, Sequence, Term};
    use crate::entry::{
        Entry, LogStart, OpenProducer, SealContext, StatePart, encode_delete_producer, encode_open_producer,
        encode_state_part,
    };

    const fn at(index: u64) -> SealContext {
        let (term, index, base_offset) = (Term(1), LogIndex(index), Offset(1));
        SealContext { term, index, prev_chain: 0, base_offset, log_time_ns: 0, timestamp_unix_ns: 0 }
    }

    /// Whether a log is complete that begins at entry 5, where a service is opened that needs the log from `first` on.
    fn is_complete(first: u64, later: Option<Entry>) -> bool {
        let service = Some(LogStart { index: LogIndex(first), offset: Offset(1) });
        let open = encode_open_producer(&at(5), OpenProducer { service, .."sum".into() }).unwrap();
        let mut needs = ServiceNeeds::default();
        std::iter::once(open).chain(later).for_each(|entry| needs.note(&entry.view()));
        needs.are_met(None)
    }

    #[test]
    fn log_needs_the_start_of_its_service_or_a_later_state() {
        let (id, next_index, next_offset, next_output) = (ProducerId(5), LogIndex(6), Offset(1), Sequence(1));
        let part = |first_part| {
            let part =
                StatePart { id, save: 1, next_index, next_offset, next_output, position: 0, first_part };
            Some(encode_state_part(&at(7), &part, &[]))
        };
        assert!(is_complete(5, None) && !is_complete(4, None));
        assert!(is_complete(4, part(LogIndex(6))) && !is_complete(4, part(LogIndex::ZERO)));
        assert!(is_complete(4, Some(encode_delete_producer(&at(6), id))));
    }
}
