//! Finds out whether a restore can rebuild the service and the tables from a log. Does no I/O.
//!
//! The service and the tables each need all entries after the state in their last snapshot. An intact log is not enough: a node that was
//! too slow can have a log that begins later.

use tercet_core::base::ids::{COUNTER_MAX, LogIndex, ProducerId};
use tercet_core::base::service::ServiceKind;
use tercet_core::entry::{EntryKind, EntryView, OpenProducer};

use crate::log::Checkpoint;
use crate::stream::Producers;

/// The order compares the producers first, so a service that was opened later replaces an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Need {
    producer: ProducerId,
    /// The first entry that the service needs. `COUNTER_MAX`: the service is deleted.
    first: LogIndex,
}

pub(super) struct ServiceNeeds {
    /// The first entry of the log.
    first: LogIndex,
    /// The index is a [`ServiceKind`].
    needs: [Option<Need>; 2],
}

impl ServiceNeeds {
    /// For a log that begins at `first`, with the state of this checkpoint.
    pub(super) fn new(first: LogIndex, checkpoint: Option<&Checkpoint>) -> Self {
        let producers = checkpoint.and_then(|checkpoint| {
            Producers::decode_state(&checkpoint.producers, &checkpoint.configuration().ok()?).ok()
        });
        let needs = ServiceKind::ALL.map(|kind| {
            let stored = producers.as_ref()?.stored(kind)?;
            Some(Need { producer: stored.id, first: stored.saved.next_index })
        });
        Self { first, needs }
    }

    /// Call this for each entry of the log, in order.
    pub(super) fn note(&mut self, entry: &EntryView<'_>) {
        let index = entry.header().index;
        let mut open = |kind: ServiceKind, start| {
            let need = &mut self.needs[kind as usize];
            *need = Some(Need { producer: ProducerId(index.0), first: start }).max(*need);
        };
        if let Ok(OpenProducer { service: Some(start), .. }) = entry.open_producer() {
            open(ServiceKind::Program, start.index);
        }
        if entry.header().kind == EntryKind::BeginTables {
            open(ServiceKind::Tables, index);
        }

        let saved = entry.state_part().ok().filter(|(part, _)| part.is_last());
        let saved = saved.map(|(part, _)| Need { producer: part.id, first: part.next_index });
        let deleted =
            entry.deleted_producer().ok().map(|producer| Need { producer, first: LogIndex(COUNTER_MAX) });
        if let Some(new) = saved.or(deleted) {
            for need in self.needs.iter_mut().flatten().filter(|need| need.producer == new.producer) {
                need.first = need.first.max(new.first);
            }
        }
    }

    pub(super) const fn has_tables(&self) -> bool {
        self.needs[ServiceKind::Tables as usize].is_some()
    }

    /// Whether the log is complete if it ends after the last entry so far.
    pub(super) fn are_met(&self) -> bool {
        self.needs.iter().flatten().all(|need| need.first >= self.first)
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::{LogIndex, Offset, ProducerId, Sequence, Term};
    use tercet_core::entry::{
        Entry, LogStart, OpenProducer, SealContext, StatePart, encode_delete_producer, encode_open_producer,
        encode_state_part,
    };

    use super::ServiceNeeds;

    const fn at(index: u64) -> SealContext {
        let term = Term(1);
        let index = LogIndex(index);
        let base_offset = Offset(1);
        SealContext { term, index, prev_chain: 0, base_offset, log_time_ns: 0, timestamp_unix_ns: 0 }
    }

    /// Whether a log is complete that begins at entry 5, where a service is opened that needs the log from `first` on.
    fn is_complete(first: u64, later: Option<Entry>) -> bool {
        let service = Some(LogStart { index: LogIndex(first), offset: Offset(1) });
        let open = encode_open_producer(&at(5), OpenProducer { service, .."sum".into() }).unwrap();
        let mut needs = ServiceNeeds::new(LogIndex(5), None);
        std::iter::once(open).chain(later).for_each(|entry| needs.note(&entry.view()));
        needs.are_met()
    }

    #[test]
    fn log_needs_the_start_of_its_service_or_a_later_state() {
        let id = ProducerId(5);
        let next_index = LogIndex(6);
        let next_offset = Offset(1);
        let next_output = Sequence(1);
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
