//! The table of producers, as of the last applied entry.
//!
//! For each publisher, consumer and service, the table has the epoch and the next sequence, by which the leader recognizes
//! duplicates. Only committed entries change it, and producers expire by log time, so all nodes have the same table.
//!
//! Each entry can expire producers, and nodes report a checksum of the table. A pass over all producers would be too slow for
//! both. So sorted indexes answer such questions, and the checksum is the XOR of one hash for each producer. Every change of a
//! producer must update both the indexes and the checksum.
//!
//! To *open* a name is to apply an `open_producer` entry: it creates the producer, or increases its epoch. A *run* maps consecutive
//! sequences to their offsets. This file changes only the table in memory; `state.rs` encodes it for checkpoints.
//!
//! The table also holds other applied state: the ids of events, the clock steps and the starts of terms. `producers/mod.rs` applies each
//! entry: it calls the methods here, and updates those fields directly.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use tercet_core::base::checksum::{fold64, hash64};
use tercet_core::base::ids::{Epoch, Offset, ProducerId, Sequence};
use tercet_core::entry::{AdvanceItem, Binding, OpenProducer, Proof, Replay, StatePart};
use thiserror::Error;

use super::clock_steps::ClockSteps;
use super::consumer_state::{ConsumerState, SavedState};
use super::ids::{IdEvent, IdPlace, IdRow, IdTable, PendingIds};
use super::late_parts::LateParts;
use super::log_state::LogState;
use super::runs::{Run, Runs};
use super::sums::SequenceSums;
use super::term_starts::TermStarts;

/// Maximum number of producers that are removed or expired per entry, so that a long pause causes no stall. All others
/// that are due already count as expired.
pub const EXPIRED_PER_ENTRY_MAX: usize = 256;

/// A publisher has at most this many events without an acknowledgement, so only those can need a repetition after its crash.
const WINDOW_EVENTS: u64 = 16_384;

/// Why an event in a committed entry is invalid. A correct leader never appends such an event.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Error)]
pub enum BrokenRule {
    #[error("the producer is unknown")]
    Unknown,
    #[error("the producer has expired")]
    Expired,
    #[error("the event has epoch {}, but the current epoch is {}", .found.0, .current.0)]
    Epoch { found: Epoch, current: Epoch },
    #[error("the event has sequence {found}, but the next sequence is {expected}")]
    Sequence { found: Sequence, expected: Sequence },
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Producer {
    pub(super) name: Arc<str>,
    /// The hash of the name and the binding.
    name_hash: u64,
    /// The filter and the state of a consumer. `None`: not known.
    pub(super) binding: Option<SharedBinding>,
    /// Increased each time the name is opened.
    pub(super) epoch: Epoch,
    /// The next sequence; 1 for a new producer.
    pub(super) next_sequence: Sequence,
    /// The offsets of the newest events.
    pub(super) runs: Runs,
    /// The log time of the last entry that changed this producer. Its expiry doesn't count as a change.
    pub(super) last_active_ns: u64,
    /// The name was random and will not be used again. It can be deleted after it has expired.
    pub(super) is_anonymous: bool,
    /// The producer is not active, and its offsets are deleted.
    pub(super) is_expired: bool,
    pub(super) consumer: Option<ConsumerState>,
    /// Only a named publisher has sums, from cluster version 10 on.
    pub(super) sums: Option<Box<SequenceSums>>,
    /// The last sequence whose event was refused, because its id belongs to another event. Zero: there is none.
    pub(super) last_refused: Sequence,
}

impl Producer {
    pub(super) fn new(name: &str, epoch: Epoch, next_sequence: Sequence, last_active_ns: u64) -> Self {
        Self {
            name: Arc::from(name),
            name_hash: hash_name(name, None),
            binding: None,
            epoch,
            next_sequence,
            runs: Runs::default(),
            last_active_ns,
            is_anonymous: false,
            is_expired: false,
            consumer: None,
            sums: None,
            last_refused: Sequence::ZERO,
        }
    }

    /// The sums of a named publisher. They begin at the first call. Call this only in a cluster version with sums.
    fn sums_mut(&mut self) -> Option<&mut SequenceSums> {
        let begin = || Box::new(SequenceSums::begin_at(self.next_sequence));
        let is_named_publisher = !self.is_anonymous && self.consumer.is_none();
        is_named_publisher.then(|| &mut **self.sums.get_or_insert_with(begin))
    }

    pub(super) fn set_binding(&mut self, binding: Binding<&str>) {
        self.binding = share(binding);
        self.name_hash = hash_name(&self.name, self.binding.as_deref());
    }

    /// Only these consumers record their replays. Before cluster version 10, the table must equal that of release 0.5.
    pub(super) fn is_protected(&self) -> bool {
        self.binding.as_ref().is_some_and(|binding| binding.is_protected)
    }

    /// `log_end` is the offset of the next event.
    fn advance_consumer(&mut self, position: Offset, attempts: u32, is_outage: bool, log_end: Offset) {
        let records_replays = self.is_protected();
        let consumer = self.consumer.as_mut().expect("the producer is a consumer");
        if records_replays && consumer.position == Offset::ZERO {
            consumer.note_move(position, log_end);
        }
        consumer.advance(position, attempts, is_outage);
    }

    /// Whether the leader may delete this publisher to make space: it has used no sequence, or it is anonymous and has expired.
    fn is_dispensable(&self) -> bool {
        let is_unused = self.next_sequence <= Sequence(1) || (self.is_anonymous && self.is_expired);
        is_unused && self.consumer.is_none()
    }

    /// Whether this producer counts towards the limit of active producers.
    pub(super) const fn is_active(&self) -> bool {
        !self.is_expired && self.consumer.is_none()
    }

    pub(super) fn saved_state(&self) -> Option<SavedState> {
        self.consumer?.service
    }

    fn position(&self) -> Option<Offset> {
        self.consumer.map(|consumer| consumer.position)
    }

    /// The number of attempts, if this is a consumer that has failed at its current event more than once.
    fn retry_attempts(&self) -> Option<u32> {
        self.consumer.map(|consumer| consumer.attempts).filter(|attempts| *attempts > 1)
    }

    fn hash(&self, id: ProducerId) -> u64 {
        self.hash_with(id, self.name_hash, self.runs.hash())
    }

    fn hash_with(&self, id: ProducerId, name_hash: u64, runs_hash: u64) -> u64 {
        let epoch = u64::from(self.epoch.0) | (u64::from(self.is_anonymous) << 32);
        let words = [epoch, self.next_sequence.0, self.last_active_ns, runs_hash];
        let hash = words.into_iter().fold(fold64(name_hash, id.0), fold64);
        match &self.consumer {
            Some(consumer) => consumer.add_to_hash(hash),
            // Both values are zero before cluster version 10, where the hash must equal that of release 0.5.
            None => hash ^ self.sums.as_ref().map_or(0, |sums| sums.latest.sum) ^ self.last_refused.0,
        }
    }
}

pub(super) type SharedBinding = Arc<Binding<Box<str>>>;

pub(super) fn share(binding: Binding<&str>) -> Option<SharedBinding> {
    (!binding.is_none()).then(|| Arc::new(binding.to_owned()))
}

fn hash_name(name: &str, binding: Option<&Binding<Box<str>>>) -> u64 {
    let hash = hash64(0, name.as_bytes());
    binding.map(Binding::borrowed).map_or(hash, |binding| {
        let flags = u64::from(binding.is_protected) | u64::from(binding.takes_retries) << 1;
        hash64(hash, binding.to_lines().as_bytes()) ^ flags
    })
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OpenOutcome {
    Opened(ProducerId),
    /// The table is full. Nothing changed.
    Full,
}

/// An event of a committed entry that breaks a rule.
#[derive(Debug)]
pub(super) struct InvalidEvent {
    pub offset: Option<Offset>,
    pub rule: BrokenRule,
}

/// Orders producers by their last activity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct ByActivity {
    pub last_active_ns: u64,
    pub id: ProducerId,
}

/// Orders consumers by their positions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct ByPosition {
    pub position: Offset,
    pub id: ProducerId,
}

/// Orders consumers by the number of attempts at their current event.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
struct ByAttempts {
    attempts: u32,
    id: ProducerId,
}

/// The producers that the leader can delete to make space for a new name.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
struct Dispensable {
    active: BTreeSet<ByActivity>,
    expired: BTreeSet<ByActivity>,
}

impl Dispensable {
    fn set_for(&mut self, producer: &Producer) -> &mut BTreeSet<ByActivity> {
        if producer.is_expired { &mut self.expired } else { &mut self.active }
    }
}

/// How many producers the leader can delete to make space for a new name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DispensableCounts {
    pub active: usize,
    pub expired: usize,
}

/// All producers.
///
/// Invariants:
/// - `names` contains the name of each producer, and `consumers` only those of consumers.
/// - `by_activity` contains each active producer with its `last_active_ns`, but no consumers.
/// - `positions` contains each consumer with its position.
/// - `retrying` contains each consumer with [`Producer::retry_attempts`].
/// - `dispensable` contains each producer that [`Producer::is_dispensable`], with its `last_active_ns`.
/// - `service` is the producer that has a [`SavedState`].
/// - `checksum` is the XOR of the hashes of all producers.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct ProducerTable {
    producers: BTreeMap<ProducerId, Producer>,
    names: BTreeMap<Arc<str>, ProducerId>,
    consumers: BTreeMap<Arc<str>, ProducerId>,
    by_activity: BTreeSet<ByActivity>,
    positions: BTreeSet<ByPosition>,
    retrying: BTreeSet<ByAttempts>,
    dispensable: Dispensable,
    service: Option<ProducerId>,
    checksum: u64,
    /// The ids of recent events (attribute `tercet.id`), not those of producers.
    pub(super) ids: IdTable,
    pub(super) clock_steps: ClockSteps,
    pub(super) term_starts: TermStarts,
    pub(super) late_parts: LateParts,
    /// The index, the log time, the limits and the features after the last applied entry.
    pub(super) log_state: LogState,
}

impl ProducerTable {
    pub(super) fn new() -> Self {
        Self::with_log_state(LogState::START)
    }

    pub(super) fn with_log_state(log_state: LogState) -> Self {
        Self {
            producers: BTreeMap::new(),
            names: BTreeMap::new(),
            consumers: BTreeMap::new(),
            by_activity: BTreeSet::new(),
            positions: BTreeSet::new(),
            retrying: BTreeSet::new(),
            dispensable: Dispensable::default(),
            service: None,
            checksum: 0,
            ids: IdTable::default(),
            clock_steps: ClockSteps::default(),
            term_starts: TermStarts::default(),
            late_parts: LateParts::default(),
            log_state,
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&ProducerId, &Producer)> {
        self.producers.iter()
    }

    /// Adds a producer. Returns false if its name or id already exists.
    pub(super) fn insert(&mut self, id: ProducerId, producer: Producer) -> bool {
        if self.producers.contains_key(&id) || self.names.contains_key(&producer.name) {
            return false;
        }
        self.checksum ^= producer.hash(id);
        self.positions.extend(producer.position().map(|position| ByPosition { position, id }));
        self.retrying.extend(producer.retry_attempts().map(|attempts| ByAttempts { attempts, id }));
        let activity = ByActivity { last_active_ns: producer.last_active_ns, id };
        if producer.is_active() {
            self.by_activity.insert(activity);
        }
        if producer.is_dispensable() {
            self.dispensable.set_for(&producer).insert(activity);
        }
        if producer.consumer.is_some() {
            self.consumers.insert(Arc::clone(&producer.name), id);
        }
        if producer.saved_state().is_some() {
            self.service = Some(id);
        }
        self.names.insert(Arc::clone(&producer.name), id);
        self.producers.insert(id, producer);
        true
    }

    /// A producer, expired or not.
    pub(super) fn get(&self, id: ProducerId) -> Option<&Producer> {
        self.producers.get(&id)
    }

    /// The id of a producer, expired or not.
    pub(super) fn id_of(&self, name: &str) -> Option<ProducerId> {
        self.names.get(name).copied()
    }

    /// The number of producers, expired or not.
    pub(super) fn len(&self) -> usize {
        self.producers.len()
    }

    /// The number of producers that are not marked as expired, without consumers.
    pub(super) fn active_count(&self) -> usize {
        self.by_activity.len()
    }

    /// The ids of the producers with names after `name`, in alphabetical order.
    pub(super) fn names_after(&self, name: &str) -> impl Iterator<Item = ProducerId> {
        self.names.range::<str, _>((Bound::Excluded(name), Bound::Unbounded)).map(|(_, id)| *id)
    }

    /// The consumers with names after this one.
    pub(super) fn consumers_after(&self, name: &str) -> impl Iterator<Item = ProducerId> {
        self.consumers.range::<str, _>((Bound::Excluded(name), Bound::Unbounded)).map(|(_, id)| *id)
    }

    /// Active producers that the leader can delete to make space, the longest idle first. Only those that were active at this
    /// time or later.
    pub(super) fn dispensable_since(&self, last_active_ns: u64) -> impl Iterator<Item = ProducerId> + '_ {
        let first = ByActivity { last_active_ns, id: ProducerId(0) };
        self.dispensable.active.range(first..).map(|producer| producer.id)
    }

    /// Expired producers that the leader can delete to make space, the longest idle first.
    pub(super) fn dispensable_expired(&self) -> impl Iterator<Item = ProducerId> + '_ {
        self.dispensable.expired.iter().map(|producer| producer.id)
    }

    pub(super) fn dispensable_counts(&self) -> DispensableCounts {
        DispensableCounts { active: self.dispensable.active.len(), expired: self.dispensable.expired.len() }
    }

    /// The consumers that have a position, the one that is furthest behind first. The service is left out.
    pub(super) fn positions(&self) -> impl Iterator<Item = ByPosition> + '_ {
        // The position zero means that no position is stored yet.
        let first = ByPosition { position: Offset(1), id: ProducerId(0) };
        let positions = self.positions.range(first..).copied();
        positions.filter(|consumer| self.service != Some(consumer.id))
    }

    pub(super) const fn service(&self) -> Option<ProducerId> {
        self.service
    }

    pub(super) fn checksum(&self) -> u64 {
        self.checksum ^ self.checksum_of_ids_and_tables()
    }

    fn checksum_of_ids_and_tables(&self) -> u64 {
        self.ids.checksum() ^ self.log_state.tables.map_or(0, |tables| hash64(0, &tables.encode()))
    }

    /// The checksum, computed again from all producers.
    #[cfg(test)]
    pub(super) fn recompute_checksum(&self) -> u64 {
        self.producers.iter().fold(self.checksum_of_ids_and_tables(), |sum, (id, producer)| {
            let name_hash = hash_name(&producer.name, producer.binding.as_deref());
            sum ^ producer.hash_with(*id, name_hash, producer.runs.recompute_hash())
        })
    }

    /// Active producers with the time of their last activity, the longest idle first.
    pub(super) fn longest_idle(&self) -> impl Iterator<Item = ByActivity> + '_ {
        self.by_activity.iter().copied()
    }

    /// Adds the runs of an applied entry to a producer. For a consumer, `position` returns the position that its last output carries. The
    /// consumer moves there, with zero attempts. For a named publisher, `sum` returns the sum of its events' terms.
    ///
    /// # Errors
    /// The producer is unknown, expired or fenced, or a sequence is missing or duplicated. The producer is unchanged.
    pub(super) fn advance(
        &mut self,
        id: ProducerId,
        epoch: Epoch,
        runs: impl Iterator<Item = Run> + Clone,
        position: impl FnOnce() -> Offset,
        sum: impl FnOnce() -> u64,
        now_ns: u64,
    ) -> Result<(), InvalidEvent> {
        let first = runs.clone().next().map(|run| run.first_offset);
        let broken = |rule| InvalidEvent { offset: first, rule };
        let producer = self.get(id).ok_or_else(|| broken(BrokenRule::Unknown))?;
        if !self.log_state.is_known(producer.last_active_ns) {
            return Err(broken(BrokenRule::Expired));
        }
        if producer.epoch != epoch {
            return Err(broken(BrokenRule::Epoch { found: epoch, current: producer.epoch }));
        }

        // Check all runs first, so that an error changes nothing.
        let mut expected = producer.next_sequence;
        for run in runs.clone() {
            if run.first_sequence != expected {
                let rule = BrokenRule::Sequence { found: run.first_sequence, expected };
                return Err(InvalidEvent { offset: Some(run.first_offset), rule });
            }
            expected = run.end_sequence();
        }
        let LogState { has_sums, next_offset, .. } = self.log_state;
        self.update(id, now_ns, |producer| {
            let last_refused = producer.last_refused;
            if has_sums && let Some(sums) = producer.sums_mut() {
                sums.add(expected, sum(), last_refused);
            }
            for run in runs {
                producer.next_sequence = run.end_sequence();
                producer.runs.push(run);
            }
            if producer.consumer.is_some() {
                producer.advance_consumer(position(), 0, false, next_offset);
            }
        });
        Ok(())
    }

    /// Applies one item of an `advance` entry. It moves a consumer's position. For a publisher, `to.position` is its next sequence: the
    /// skipped sequences have no stored events, for example because their ids were duplicates.
    ///
    /// # Errors
    /// The producer is unknown or fenced. Nothing changed.
    pub(super) fn move_position(
        &mut self,
        AdvanceItem { to, details }: AdvanceItem,
        now_ns: u64,
    ) -> Result<(), BrokenRule> {
        // Publishers can skip sequences only in cluster versions with ids of events.
        let known = self.get(to.id).filter(|producer| producer.consumer.is_some() || self.log_state.has_ids);
        let current = known.ok_or(BrokenRule::Unknown)?.epoch;
        if current != to.epoch {
            return Err(BrokenRule::Epoch { found: to.epoch, current });
        }
        // Checkpoints allow an empty run only in cluster versions with `ids_max`.
        let marks_start = self.log_state.ids_max.is_some();
        let LogState { has_sums, next_offset, .. } = self.log_state;
        self.update(to.id, now_ns, |producer| match producer.consumer {
            Some(_) => {
                producer.advance_consumer(to.position, to.attempts, details.is_outage == 1, next_offset)
            }
            // A publisher's sequence never moves back.
            None if to.position.0 <= producer.next_sequence.0 => {}
            None => {
                // Skipped sequences are recognized only from the first run on, so add an empty run. Its offset is a placeholder.
                if marks_start && producer.runs.len() == 0 {
                    producer.runs.push(Run {
                        first_sequence: producer.next_sequence,
                        first_offset: Offset(1),
                        count: 0,
                    });
                }
                let next_sequence = Sequence(to.position.0);
                let last_refused = producer.last_refused.max(details.last_refused);
                if has_sums && let Some(sums) = producer.sums_mut() {
                    sums.add(next_sequence, details.sum, last_refused);
                }
                producer.last_refused = last_refused;
                producer.next_sequence = next_sequence;
            }
        });
        Ok(())
    }

    /// Adds the ids of an applied entry.
    pub(super) fn add_ids(&mut self, pending: &mut PendingIds, ids: &[(IdEvent<'_>, IdPlace)], now_ns: u64) {
        // A producer counts as silent if it has been idle for half of the row's age. A working publisher has its acknowledgement by then.
        let may_be_repeated = |row: &IdRow| {
            self.producers.get(&row.producer).is_some_and(|producer| {
                let is_silent =
                    now_ns.saturating_sub(producer.last_active_ns) > (now_ns - row.log_time_ns) / 2;
                is_silent && producer.next_sequence <= row.sequence.plus(WINDOW_EVENTS)
            })
        };
        self.ids.apply(pending, ids, self.log_state.id_limits(), now_ns, may_be_repeated);
    }

    /// Records the snapshot of the service or the tables that ends with the part `last`, if it is newer than the recorded snapshot.
    pub(super) fn complete_state(&mut self, last: &StatePart, proof: Proof, now_ns: u64) {
        self.log_state.tables.iter_mut().for_each(|tables| tables.complete_state(last));
        let saved = self.get(last.id).and_then(Producer::saved_state);
        if saved.is_some_and(|saved| saved.next_index < last.next_index) {
            let StatePart { next_index, first_part, position: bytes, .. } = *last;
            let service = Some(SavedState { next_index, first_part, bytes });
            self.update(last.id, now_ns, |producer| {
                let replay = producer.consumer.unwrap_or_default().replay;
                let position = last.next_offset;
                producer.consumer =
                    Some(ConsumerState { position, replay, service, proof, ..ConsumerState::default() });
            });
        }
    }

    /// Opens a producer. A known name gets a new epoch, and a new name gets the id `index_id`. If expired names are kept,
    /// the table is never full, because the leader checks the limits before it appends the entry.
    pub(super) fn open(&mut self, open: OpenProducer<'_>, index_id: ProducerId, now_ns: u64) -> OpenOutcome {
        let LogState { has_sums, next_offset, .. } = self.log_state;
        if let Some(id) = self.id_of(open.name) {
            if self.get(id).is_some_and(|known| self.log_state.is_known(known.last_active_ns)) {
                self.update(id, now_ns, |producer| {
                    producer.epoch = Epoch(producer.epoch.0.saturating_add(1));
                    producer.is_anonymous &= open.is_anonymous;
                    if has_sums && let Some(sums) = producer.sums_mut() {
                        sums.note_opening();
                    }
                    let records_replays = producer.is_protected();
                    if let Some(consumer) = &mut producer.consumer {
                        consumer.open(
                            open.consumer.unwrap_or_default(),
                            open.passing,
                            records_replays.then_some(next_offset),
                        );
                        // A reset carries no binding, so the stored one stays.
                        if !consumer.is_reset {
                            producer.set_binding(open.binding);
                        }
                    }
                });
                return OpenOutcome::Opened(id);
            }
            // The old producer already counts as deleted, but `expire` has not reached it yet. The name gets a new producer.
            self.remove(id);
        }

        while !self.log_state.remembers_names() && self.len() >= self.log_state.producers_max as usize {
            if !self.expire_one() {
                return OpenOutcome::Full;
            }
        }

        let mut producer = Producer::new(open.name, Epoch(1), Sequence(1), now_ns);
        if self.log_state.remembers_names() {
            producer.is_anonymous = open.is_anonymous;
            let consumer = open.consumer.map(|_| ConsumerState::default());
            let service = open.service.map(|start| {
                let replay = if has_sums {
                    Replay { first: start.offset, next: next_offset, ..Replay::default() }
                } else {
                    Replay::default()
                };
                // All nodes agree on the empty state.
                let proof = if has_sums { Proof::Agreed } else { Proof::NotCompared };
                ConsumerState { replay, proof, ..ConsumerState::of_service(start) }
            });
            producer.consumer = consumer.or(service);
            producer.set_binding(open.binding);
        }
        let is_inserted = self.insert(index_id, producer);
        assert!(is_inserted, "the id is the index of this entry, so it is unique");
        OpenOutcome::Opened(index_id)
    }

    /// Marks all producers as anonymous. Call this when the cluster starts to keep expired names. Older entries do not
    /// say which names are random. Opening a name again clears the mark.
    pub(super) fn mark_all_anonymous(&mut self) {
        for (id, producer) in &mut self.producers {
            self.checksum ^= producer.hash(*id);
            producer.is_anonymous = true;
            self.checksum ^= producer.hash(*id);
        }
    }

    /// Expires idle producers, the longest idle first, at most [`EXPIRED_PER_ENTRY_MAX`].
    pub(super) fn expire(&mut self) {
        for _ in 0..EXPIRED_PER_ENTRY_MAX {
            if !self.expire_one() {
                return;
            }
        }
    }

    /// Changes an existing producer, and updates the indexes and the checksum. The producer counts as active at `now_ns`, even if it had
    /// expired.
    fn update(&mut self, id: ProducerId, now_ns: u64, change: impl FnOnce(&mut Producer)) {
        let producer = self.producers.get_mut(&id);
        let producer = producer.expect("the caller checked that the producer exists");
        // XOR removes the old hash here, and adds the new hash at the end.
        self.checksum ^= producer.hash(id);
        let activity = ByActivity { last_active_ns: producer.last_active_ns, id };
        let position = producer.position();
        let attempts = producer.retry_attempts();
        if producer.is_dispensable() {
            self.dispensable.set_for(producer).remove(&activity);
        }

        change(producer);

        // Move the producer to its new places in the indexes. Consumers are ordered by position, others by activity.
        if attempts != producer.retry_attempts() {
            if let Some(attempts) = attempts {
                self.retrying.remove(&ByAttempts { attempts, id });
            }
            self.retrying.extend(producer.retry_attempts().map(|attempts| ByAttempts { attempts, id }));
        }
        if let (Some(before), Some(after)) = (position, producer.position()) {
            producer.last_active_ns = now_ns;
            if after != before {
                self.positions.remove(&ByPosition { position: before, id });
                self.positions.insert(ByPosition { position: after, id });
            }
        } else if producer.is_expired || producer.last_active_ns != now_ns {
            self.by_activity.remove(&activity);
            self.by_activity.insert(ByActivity { last_active_ns: now_ns, id });
            producer.last_active_ns = now_ns;
            producer.is_expired = false;
        }
        if producer.is_dispensable() {
            self.dispensable.active.insert(ByActivity { last_active_ns: now_ns, id });
        }
        self.checksum ^= producer.hash(id);
    }

    /// Expires the producer that is idle for the longest time. Returns false if no producer is due.
    fn expire_one(&mut self) -> bool {
        let Some(&ByActivity { last_active_ns, id }) = self.by_activity.first() else { return false };
        if self.log_state.is_active(last_active_ns) {
            return false;
        }
        // The producer's idle time ran out while the cluster kept no expired names, so it is deleted completely.
        if !self.log_state.is_known(last_active_ns) {
            self.remove(id);
            return true;
        }
        self.by_activity.remove(&ByActivity { last_active_ns, id });
        let producer = self.producers.get_mut(&id).expect("an active producer must be in the table");
        assert!(
            producer.is_active(),
            "producer {id} must not expire: it is a consumer, or has already expired"
        );
        self.checksum ^= producer.hash(id);
        // The name and the next sequence stay, so that late duplicates are still recognized.
        producer.runs = Runs::default();
        producer.is_expired = true;
        self.checksum ^= producer.hash(id);
        self.dispensable.active.remove(&ByActivity { last_active_ns, id });
        if producer.is_dispensable() {
            self.dispensable.expired.insert(ByActivity { last_active_ns, id });
        }
        true
    }

    pub(super) fn remove(&mut self, id: ProducerId) {
        if let Some(producer) = self.producers.remove(&id) {
            self.checksum ^= producer.hash(id);
            let activity = ByActivity { last_active_ns: producer.last_active_ns, id };
            self.by_activity.remove(&activity);
            if let Some(position) = producer.position() {
                self.positions.remove(&ByPosition { position, id });
            }
            if let Some(attempts) = producer.retry_attempts() {
                self.retrying.remove(&ByAttempts { attempts, id });
            }
            self.dispensable.set_for(&producer).remove(&activity);
            self.names.remove(&producer.name);
            self.consumers.remove(&producer.name);
            self.service.take_if(|service| *service == id);
        }
    }
}

impl ProducerTable {
    /// The consumers that have failed at their current event more than once, those with the most attempts first.
    pub(super) fn retrying(&self) -> impl Iterator<Item = ProducerId> {
        self.retrying.iter().rev().map(|consumer| consumer.id)
    }

    pub(super) fn describe_consumer(&self, id: ProducerId) -> Option<(&str, ConsumerState)> {
        let producer = self.get(id)?;
        Some((&producer.name, producer.consumer?))
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::entry::ConsumerPosition;

    use super::{ConsumerState, Epoch, LogState, Offset, Producer, ProducerId, ProducerTable, Sequence};
    use crate::stream::Producers;
    use crate::stream::overlay::Overlay;

    #[test]
    fn consumers_are_found_by_attempts_and_position() {
        let mut table = ProducerTable::with_log_state(LogState::START);
        for id in 1..=4 {
            let consumer = (id < 4).then(ConsumerState::default);
            let producer = Producer::new(&format!("p{id}"), Epoch(1), Sequence(1), 0);
            assert!(table.insert(ProducerId(id), Producer { consumer, ..producer }));
        }
        let mut store = |id, position, attempts| {
            let to = ConsumerPosition {
                id: ProducerId(id),
                epoch: Epoch(1),
                position: Offset(position),
                attempts,
            };
            table.move_position(to.into(), 1).unwrap();
            let producers = Producers::from_parts(table.clone(), Overlay::default());
            let name = |(name, _): (&str, ConsumerState)| name.to_owned();
            let retrying: Vec<_> = producers.retrying_consumers().map(name).collect();
            let by_position: Vec<_> = producers.consumers_by_position().map(name).collect();
            (retrying.join(" "), by_position.join(" "))
        };
        let expected = |retrying: &str, by_position: &str| (retrying.to_owned(), by_position.to_owned());
        assert_eq!(store(1, 9, 1), expected("", "p1"));
        assert_eq!(store(2, 8, 2), expected("p2", "p2 p1"));
        assert_eq!(store(1, 9, 3), expected("p1 p2", "p2 p1"));
        assert_eq!(store(2, 10, 0), expected("p1", "p1 p2"));
        table.remove(ProducerId(1));
        let producers = Producers::from_parts(table, Overlay::default());
        assert_eq!(producers.retrying_consumers().count(), 0);
    }
}
