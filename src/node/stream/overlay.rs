//! The changes by entries that the leader has appended but not committed.
//!
//! The leader must recognize a duplicate before the original is committed. It can't put the original into the producers' table
//! yet: the entry may be truncated, and the table must be equal on all nodes. So the overlay has the newer state of each changed
//! producer, and lookups try the overlay first. A producer leaves the overlay when its last change is applied. A leader that
//! steps down drops the whole overlay, and has nothing to undo.
//!
//! An event is *staged* while it is in the batch that is being filled. This file only reads the table.
//!
//! A *run* is a series of events with consecutive sequences and offsets. A *skip* is a sequence whose event is not stored, for
//! example because its id is a duplicate. An `advance` entry *uses up* that sequence, so that the publisher can continue with the
//! next one.
//!
//! The overlay also has the ids of uncommitted events, so that the leader recognizes their duplicates too. `producers/` updates these ids.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use tercet_core::base::ids::{Epoch, LogIndex, Offset, ProducerId, Sequence};
use tercet_core::entry::OpenProducer;

use super::ids::PendingIds;
use super::log_state::LogState;
use super::producer_table::{Producer, SharedBinding, share};
use super::runs::Run;

/// A run and the entry that contains it. A run with the offset zero consists of skips.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct PendingRun {
    run: Run,
    index: LogIndex,
}

/// Consecutive events of one producer in the batch that is being filled.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct StagedRun {
    id: ProducerId,
    run: Run,
}

/// The entry that causes a change.
#[derive(Clone, Copy)]
pub(super) struct AppendedAt {
    pub index: LogIndex,
    pub log_time_ns: u64,
}

/// Where an appended, uncommitted sequence is in the log.
pub(super) struct PendingSequence {
    /// `None`: a duplicate of an id has used up the sequence.
    pub offset: Option<Offset>,
    pub index: LogIndex,
}

/// The state of a producer after the uncommitted entries and the staged events.
///
/// Invariant: `runs` contain all sequences from the next sequence in the table up to `next_sequence`, in order.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Pending {
    pub(super) epoch: Epoch,
    /// The sequence after the last appended event.
    next_sequence: Sequence,
    /// Staged events, which follow the appended ones.
    staged_count: u64,
    /// The number of sequences after the staged events, which the next `advance` entry uses up.
    pub(super) staged_skips: u64,
    /// The last sequence whose event was refused for its id, or zero.
    pub(super) last_refused: Sequence,
    /// The log time at which the producer was last opened, or last used a sequence.
    pub(super) last_active_ns: u64,
    /// Also true for a service.
    pub(super) is_consumer: bool,
    pub(super) is_service: bool,
    /// A consumer that was reset since it was last opened.
    pub(super) is_reset: bool,
    pub(super) binding: Option<SharedBinding>,
    /// An uncommitted entry deletes the producer.
    pub(super) is_deleted: bool,
    /// The last uncommitted entry that changes the producer.
    last_index: LogIndex,
    runs: VecDeque<PendingRun>,
}

impl Pending {
    /// The sequence that the producer's next event must have. Unlike the field, this counts the staged events and skips.
    pub(super) fn next_sequence(&self) -> Sequence {
        self.next_sequence.plus(self.staged_count + self.staged_skips)
    }

    const fn has_staged(&self) -> bool {
        self.staged_count + self.staged_skips > 0
    }

    pub(super) fn first_staged(&self) -> Sequence {
        self.next_sequence
    }

    /// Looks up a sequence in the uncommitted entries. `None`: the sequence is committed, staged, or not used yet.
    pub(super) fn find(&self, sequence: Sequence) -> Option<PendingSequence> {
        let at = self.runs.partition_point(|pending| pending.run.end_sequence() <= sequence);
        let pending = self.runs.get(at)?;
        let offset = pending.run.offset_of(sequence)?;
        let has_events = pending.run.first_offset > Offset::ZERO;
        Some(PendingSequence { offset: has_events.then_some(offset), index: pending.index })
    }
}

impl From<&Producer> for Pending {
    fn from(producer: &Producer) -> Self {
        Self {
            epoch: producer.epoch,
            next_sequence: producer.next_sequence,
            staged_count: 0,
            staged_skips: 0,
            last_refused: producer.last_refused,
            last_active_ns: producer.last_active_ns,
            is_consumer: producer.consumer.is_some(),
            is_service: producer.saved_state().is_some(),
            is_reset: producer.consumer.is_some_and(|consumer| consumer.is_reset),
            binding: producer.binding.clone(),
            is_deleted: false,
            last_index: LogIndex::ZERO,
            runs: VecDeque::new(),
        }
    }
}

/// The difference between the table and the state at the end of the leader's log. Empty on a follower.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Overlay {
    /// Only the producers with uncommitted or staged changes.
    producers: BTreeMap<ProducerId, Pending>,
    /// Names that uncommitted entries create.
    created: BTreeMap<Arc<str>, ProducerId>,
    /// The state of the log after the last appended entry. `None` if all entries are applied.
    pub(super) log_state: Option<LogState>,
    /// The events of the batch that is being filled, in order. Offsets count from zero.
    staged: Vec<StagedRun>,
    pub(super) ids: PendingIds,
}

impl Overlay {
    pub(super) fn get(&self, id: ProducerId) -> Option<&Pending> {
        self.producers.get(&id)
    }

    /// All producers that uncommitted entries or staged events change.
    pub(super) fn modified(&self) -> impl ExactSizeIterator<Item = (ProducerId, &Pending)> {
        self.producers.iter().map(|(id, pending)| (*id, pending))
    }

    pub(super) fn created_id(&self, name: &str) -> Option<ProducerId> {
        self.created.get(name).copied()
    }

    /// The name of a producer that an uncommitted entry creates. This searches all created names, which are few.
    pub(super) fn created_name(&self, id: ProducerId) -> Option<&str> {
        self.created.iter().find(|(_, created)| **created == id).map(|(name, _)| &**name)
    }

    /// The producers that uncommitted entries create.
    pub(super) fn created(&self) -> impl Iterator<Item = &Pending> {
        self.created.values().filter_map(|id| self.get(*id))
    }

    pub(super) fn staged_count(&self) -> u64 {
        self.staged.last().map_or(0, |last| last.run.first_offset.0 + last.run.count)
    }

    /// The position of a staged event in its batch, from 0.
    pub(super) fn staged_position(&self, id: ProducerId, sequence: Sequence) -> Option<u64> {
        let mut runs = self.staged.iter().filter(|staged| staged.id == id);
        runs.find_map(|staged| staged.run.offset_of(sequence)).map(|position| position.0)
    }

    /// Adds the next `count` events of a producer to the batch that is being filled.
    pub(super) fn stage(
        &mut self,
        id: ProducerId,
        first_sequence: Sequence,
        count: u64,
        committed: Option<&Producer>,
    ) {
        let first_offset = Offset(self.staged_count());
        let pending = self.get_or_insert(id, committed);
        assert_eq!(
            (first_sequence, 0),
            (pending.next_sequence(), pending.staged_skips),
            "only the next events of a producer can be staged"
        );
        pending.staged_count += count;
        match self.staged.last_mut() {
            Some(last) if last.id == id => last.run.count += count,
            _ => self.staged.push(StagedRun { id, run: Run { first_sequence, first_offset, count } }),
        }
    }

    /// Reserves the next sequence of a publisher as a skip, for the next `advance` entry.
    pub(super) fn stage_skip(&mut self, id: ProducerId, committed: Option<&Producer>) {
        self.get_or_insert(id, committed).staged_skips += 1;
    }

    /// Records a skip whose event was refused for its id. Zero changes nothing.
    pub(super) fn note_refused(&mut self, id: ProducerId, sequence: Sequence, committed: Option<&Producer>) {
        let pending = self.get_or_insert(id, committed);
        pending.last_refused = pending.last_refused.max(sequence);
    }

    /// Records an appended `advance` entry, which skips the sequences of a publisher before `next`.
    pub(super) fn skip(
        &mut self,
        id: ProducerId,
        next: Sequence,
        at: AppendedAt,
        committed: Option<&Producer>,
    ) {
        let pending = self.get_or_insert(id, committed);
        let epoch = pending.epoch;
        let first_sequence = pending.next_sequence;
        // The offset zero means that these sequences have no events.
        let run = Run { first_sequence, first_offset: Offset::ZERO, count: next.since(first_sequence) };
        pending.staged_skips = 0;
        self.advance(id, epoch, std::iter::once(run), at, committed);
    }

    /// Removes a publisher's skips when their `advance` entry at `index` is applied. For a consumer, such an entry moves only the position,
    /// which the overlay doesn't have.
    pub(super) fn remove_applied_skip(&mut self, id: ProducerId, index: LogIndex) {
        if let Some(pending) = self.producers.get_mut(&id).filter(|pending| !pending.is_consumer) {
            pending.runs.pop_front_if(|oldest| oldest.index == index);
            self.remove_if_applied(id, index);
        }
    }

    /// Empties an overlay that has no entry, and keeps its memory.
    pub(super) fn drop_staged(&mut self) {
        assert!(self.log_state.is_none(), "all earlier entries must be applied");
        while self.producers.pop_first().is_some() {}
        self.staged.clear();
        self.ids = PendingIds::default();
    }

    /// Clears the staged events. The appended entry must contain exactly these events.
    pub(super) fn end_staging(&mut self, mut appended: impl Iterator<Item = (ProducerId, Run)>) {
        if self.staged.is_empty() {
            return;
        }
        for StagedRun { id, run: staged } in self.staged.drain(..) {
            let found = appended.next().map(|(id, run)| (id, run.first_sequence, run.count));
            assert_eq!(
                found,
                Some((id, staged.first_sequence, staged.count)),
                "the next entry must contain the staged events in the same order"
            );
            if let Some(pending) = self.producers.get_mut(&id) {
                pending.staged_count = 0;
            }
        }
        assert_eq!(appended.next(), None, "the next entry must contain only the staged events");
    }

    /// Adds the events of a producer in an appended entry.
    pub(super) fn advance(
        &mut self,
        id: ProducerId,
        epoch: Epoch,
        runs: impl Iterator<Item = Run>,
        AppendedAt { index, log_time_ns }: AppendedAt,
        committed: Option<&Producer>,
    ) {
        let pending = self.get_or_insert(id, committed);
        assert_eq!(pending.epoch, epoch, "an event of producer {id} has the wrong epoch");
        for run in runs {
            assert_eq!(
                run.first_sequence, pending.next_sequence,
                "an event of producer {id} has the wrong sequence"
            );
            pending.next_sequence = run.end_sequence();
            pending.runs.push_back(PendingRun { run, index });
        }
        pending.last_active_ns = log_time_ns;
        pending.last_index = index;
    }

    /// Records an appended entry that opens an existing producer again, with the next epoch.
    pub(super) fn reopen(
        &mut self,
        id: ProducerId,
        open: OpenProducer<'_>,
        AppendedAt { index, log_time_ns }: AppendedAt,
        committed: Option<&Producer>,
    ) {
        let pending = self.get_or_insert(id, committed);
        // Only a reset names a position. Zero means that the consumer continues at its stored position.
        pending.is_reset = open.consumer > Some(Offset::ZERO);
        if !pending.is_reset {
            pending.binding = share(open.binding);
        }
        pending.epoch = Epoch(pending.epoch.0.saturating_add(1));
        pending.last_active_ns = log_time_ns;
        pending.last_index = index;
    }

    /// Records an appended entry that deletes a producer. Does nothing if the producer does not exist.
    pub(super) fn delete(&mut self, id: ProducerId, index: LogIndex, committed: Option<&Producer>) {
        if self.get(id).is_some() || committed.is_some() {
            let pending = self.get_or_insert(id, committed);
            pending.is_deleted = true;
            pending.last_index = index;
        }
    }

    /// Records an appended entry that creates a producer. The index of the entry becomes the producer's id.
    pub(super) fn create(&mut self, open: OpenProducer<'_>, AppendedAt { index, log_time_ns }: AppendedAt) {
        let id = ProducerId(index.0);
        let pending = Pending {
            epoch: Epoch(1),
            next_sequence: Sequence(1),
            staged_count: 0,
            staged_skips: 0,
            last_refused: Sequence::ZERO,
            last_active_ns: log_time_ns,
            is_consumer: open.has_position(),
            is_service: open.service.is_some(),
            is_reset: false,
            binding: share(open.binding),
            is_deleted: false,
            last_index: index,
            runs: VecDeque::new(),
        };
        self.producers.insert(id, pending);
        self.created.insert(Arc::from(open.name), id);
    }

    /// Removes a producer's runs of the applied entry at `index`, because the table has them now.
    pub(super) fn remove_applied_runs(
        &mut self,
        id: ProducerId,
        index: LogIndex,
        runs: impl Iterator<Item = Run>,
    ) {
        // The overlay has no entries, as on a follower.
        if self.log_state.is_none() {
            return;
        }
        let pending = self.producers.get_mut(&id).expect("an applied entry must be in the overlay");
        for run in runs {
            let noted = pending.runs.pop_front();
            assert_eq!(
                noted,
                Some(PendingRun { run, index }),
                "the applied entry differs from the appended entry"
            );
        }
        self.remove_if_applied(id, index);
    }

    /// Removes the changes of the applied `open_producer` entry at `index`.
    pub(super) fn remove_applied_open(&mut self, name: &str, id: ProducerId, index: LogIndex) {
        // The id equals the index only if this entry has created the producer.
        if id.0 == index.0 && self.created_id(name) == Some(id) {
            self.created.remove(name);
        }
        self.remove_if_applied(id, index);
    }

    /// Clears `log_state` if the applied entry at `index` is the last appended entry. Call this after each applied entry.
    pub(super) fn finish_apply(&mut self, index: LogIndex) {
        if self.log_state.as_ref().is_some_and(|log_state| log_state.index <= index) {
            self.log_state = None;
            let only_staged = self.producers.values().all(Pending::has_staged);
            assert!(
                only_staged && self.created.is_empty(),
                "when all entries are applied, only staged events can remain"
            );
        }
    }

    /// Removes a producer if the applied entry at `index` is the last one that changes it.
    pub(super) fn remove_if_applied(&mut self, id: ProducerId, index: LogIndex) {
        if self.get(id).is_some_and(|pending| pending.last_index <= index && !pending.has_staged()) {
            self.producers.remove(&id);
        }
    }

    /// At a producer's first change, this copies `committed` into the overlay. In all methods, `committed` is the producer's state in the
    /// table.
    fn get_or_insert(&mut self, id: ProducerId, committed: Option<&Producer>) -> &mut Pending {
        self.producers.entry(id).or_insert_with(|| {
            committed
                .map(Pending::from)
                .unwrap_or_else(|| panic!("an entry contains the unknown producer {id}"))
        })
    }
}
