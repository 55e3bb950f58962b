//! How the leader handles a published event.
//!
//! The leader compares the event's epoch and sequence with the producer's at the end of the log. The committed table alone is not
//! enough: the original of a retry may be uncommitted, or still in the open batch. Such a duplicate must not be acknowledged
//! before its original is committed.
//!
//! The `classify` functions change nothing. The `stage` functions record what the leader's next entries will contain. They change
//! only the *overlay*, which has the leader's uncommitted changes to the producers' table.

use tercet_core::base::ids::{Epoch, LogIndex, Offset, ProducerId, Sequence};
use tercet_core::entry::Signature;

use super::Producers;
use crate::stream::ids::{FullPool, HashedId, IdEvent, IdLimits, IdPlace, Original};
use crate::stream::overlay::{Pending, PendingSequence};

/// How the leader must handle a published event.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Admit {
    /// It is the next event. Add it to the batch and [`stage`](Producers::stage) it.
    Append,
    /// It is already committed. Acknowledge it as a duplicate.
    Duplicate {
        /// The offset of the original.
        offset: Offset,
    },
    /// It is already committed, but its offset is no longer known. Acknowledge it as a duplicate.
    DuplicateOffsetUnknown,
    /// It is already appended or staged. Acknowledge it when the original is committed.
    DuplicatePending {
        /// The offset of the original.
        offset: Offset,
        /// The entry that contains the original.
        index: LogIndex,
    },
    /// The sequence has no stored event, for example because its id was a duplicate. Acknowledge it when the entry `index` is committed.
    Skipped {
        /// The `advance` entry that skips the sequence. `None`: it is not appended yet. Zero: it is already committed.
        index: Option<LogIndex>,
    },
    /// Earlier events are missing, or the sequence is zero. Refuse it.
    Gap { expected: Sequence },
    /// The producer was opened again with a newer epoch. Refuse it.
    Fenced { current: Epoch },
    /// The producer does not exist or has expired. Refuse it.
    UnknownProducer,
}

impl Producers {
    /// Decides how to handle a published event, based on the log and the staged events.
    pub fn classify(&self, id: ProducerId, epoch: Epoch, sequence: Sequence) -> Admit {
        self.classify_from(false, id, epoch, sequence)
    }

    /// Like [`classify`](Self::classify), for an output of a consumer.
    pub fn classify_output(&self, id: ProducerId, epoch: Epoch, sequence: Sequence) -> Admit {
        self.classify_from(true, id, epoch, sequence)
    }

    fn classify_from(&self, is_consumer: bool, id: ProducerId, epoch: Epoch, sequence: Sequence) -> Admit {
        // A client can't publish as a producer of the other kind, or as the service.
        let tail = self.tail_view(id).filter(|tail| tail.is_consumer == is_consumer && !tail.is_service);
        let Some(tail) = tail else { return Admit::UnknownProducer };
        if epoch < tail.epoch {
            return Admit::Fenced { current: tail.epoch };
        }
        // No entry of this log has opened that epoch.
        if epoch > tail.epoch {
            return Admit::UnknownProducer;
        }
        let expected = tail.next_sequence;
        if sequence == expected {
            return Admit::Append;
        }
        if sequence > expected || sequence == Sequence::ZERO {
            return Admit::Gap { expected };
        }
        // The sequence is already used, so this is a retry. Find out where the original is.
        tail.pending
            .and_then(|pending| self.classify_pending(id, pending, sequence))
            .unwrap_or_else(|| self.classify_committed(id, sequence))
    }

    /// Looks for the original in the uncommitted entries and in the open batch. `None`: the sequence is committed.
    fn classify_pending(&self, id: ProducerId, pending: &Pending, sequence: Sequence) -> Option<Admit> {
        if sequence < pending.first_staged() {
            let PendingSequence { offset, index } = pending.find(sequence)?;
            let skipped = Admit::Skipped { index: Some(index) };
            return Some(offset.map_or(skipped, |offset| Admit::DuplicatePending { offset, index }));
        }
        let Some(position) = self.overlay.staged_position(id, sequence) else {
            // The sequence is staged without an event, so it waits for the next `advance` entry.
            return Some(Admit::Skipped { index: None });
        };
        // The open batch will be the next entry, so its index and offsets are already certain.
        let tail = self.tail();
        Some(Admit::DuplicatePending { offset: tail.next_offset.plus(position), index: tail.index.next() })
    }

    /// Looks for the original in the producer's *runs*, which map its recent sequences to offsets.
    fn classify_committed(&self, id: ProducerId, sequence: Sequence) -> Admit {
        let runs = self.table.get(id).map(|producer| &producer.runs).filter(|runs| runs.cover(sequence));
        match runs.map(|runs| runs.offset_of(sequence)) {
            Some(Some(offset)) => Admit::Duplicate { offset },
            // The runs reach back to this sequence, but don't contain it.
            Some(None) => Admit::Skipped { index: Some(LogIndex::ZERO) },
            None => Admit::DuplicateOffsetUnknown,
        }
    }

    /// Registers `count` consecutive events that were added to the current batch after [`Admit::Append`].
    ///
    /// # Panics
    /// If they are not the next events of the producer.
    pub fn stage(&mut self, id: ProducerId, first_sequence: Sequence, count: u64) {
        self.overlay.stage(id, first_sequence, count, self.table.get(id));
    }

    /// Whether events can have ids, as of the end of the log.
    pub fn has_ids(&self) -> bool {
        self.tail().has_ids
    }

    /// What the sums of this producer's events need. `None`: the cluster version has no sums.
    pub fn signature_of(&self, id: ProducerId) -> Option<Signature> {
        self.name_of(id).filter(|_| self.tail().has_sums).map(Signature::of)
    }

    /// Hashes the first event of `bytes`, if it has an id. `signature` comes from [`signature_of`](Self::signature_of).
    #[inline]
    pub fn hash_id(bytes: &[u8], signature: Option<Signature>) -> Option<HashedId<'_>> {
        IdEvent::read(bytes, signature).map(IdEvent::hash)
    }

    /// The first event with this id, in the log or in the current batch.
    pub fn find_id(&self, id: &HashedId<'_>) -> Option<Original> {
        self.table.ids.find_original(&self.overlay.ids, id)
    }

    /// The leader must refuse a new id if it would enlarge a full pool.
    pub fn find_full_pool(&self, id: &HashedId<'_>) -> Option<FullPool<'_>> {
        let IdLimits::ByTime { ids_max } = self.tail().id_limits() else { return None };
        self.table.ids.find_full_pool(&self.overlay.ids, id, ids_max)
    }

    /// Registers the id of the event at this place of the current batch, from 0.
    pub fn stage_id(&mut self, id: &HashedId<'_>, producer: ProducerId, sequence: Sequence, place: u64) {
        let offset = self.tail().next_offset.plus(place);
        self.table.ids.stage(&mut self.overlay.ids, id, IdPlace { offset, producer, sequence });
    }

    /// After [`Admit::Append`]: the event is not stored. An `advance` entry must use up its sequence, after the current batch and before the
    /// publisher's next event. `refused` is that sequence if the id belongs to another event, and otherwise zero.
    pub fn stage_skip(&mut self, id: ProducerId, refused: Sequence) {
        self.overlay.stage_skip(id, self.table.get(id));
        self.overlay.note_refused(id, refused, self.table.get(id));
    }

    /// The last sequence of a publisher whose event was refused for its id, or zero.
    pub fn last_refused(&self, id: ProducerId) -> Sequence {
        let committed = || self.table.get(id).map(|producer| producer.last_refused);
        self.overlay.get(id).map(|pending| pending.last_refused).or_else(committed).unwrap_or(Sequence::ZERO)
    }
}
