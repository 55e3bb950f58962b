//! Deduplicates the events of producers, so that a retry never stores an event twice (rule 14).
//!
//! A publisher that gets no reply sends its events again, perhaps to a new leader. A record in the old leader's memory would be
//! gone by then. So every node derives each producer's next sequence from the committed entries.
//!
//! This file applies committed entries to the *table*, and adds the leader's uncommitted entries to the *overlay*. Both together give
//! the *tail*: the state at the end of the log. With the tail, `admit.rs` decides whether an event is new, and `open.rs` whether a
//! name can be opened. `queries.rs` only reads.
//!
//! The overlay is separate because uncommitted entries can be truncated, and the table must be equal on all nodes. Both are only in
//! memory. An event is *staged* while it is in the leader's open batch.
//!
//! Applying an entry also updates the rest of the table: consumers' positions, records of snapshots, event ids, clock steps and the starts
//! of terms. Idle producers expire at the same time.

mod admit;
mod open;
mod queries;

use thiserror::Error;

pub use self::admit::Admit;
pub use self::open::{OpenError, OpenPlan};
pub use self::queries::{KnownProducer, StoredService, TABLES_NAME};
use tercet_core::base::ids::{Epoch, LogIndex, Offset, ProducerId, Sequence};
use tercet_core::entry::{
    AdvanceItem, EntryError, EntryHeader, EntryKind, EntryView, EventsView, OpenProducer, Proof, StatePart,
};

use super::clock_steps::ClockSteps;
use super::consumer_state::ConsumerState;
use super::groups::{Groups, ProducerRuns, last_positions, sum_terms};
use super::ids::{IdTable, find_ids};
use super::log_state::LogState;
use super::overlay::{AppendedAt, Overlay, Pending};
use super::producer_table::{BrokenRule, InvalidEvent, OpenOutcome, ProducerTable};
use super::term_starts::TermStarts;

/// The result of a committed `open_producer` entry.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Opened {
    pub index: LogIndex,
    pub producer_id: ProducerId,
    /// The new epoch. All older epochs are fenced.
    pub epoch: Epoch,
    /// The next sequence. It is final, because no later entry can contain events of an older epoch.
    pub next_sequence: Sequence,
    /// For a consumer: its position. It is final too.
    pub consumer: Option<ConsumerState>,
}

/// The result of an applied entry, for the client that waits for it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Applied {
    Nothing,
    Opened(Opened),
    /// The table was full, so the client must be refused. This happens only if an earlier uncommitted entry lowered the
    /// limit.
    OpenRefused(OpenError),
}

/// Why a committed entry cannot be applied. The node must stop, because it could no longer deduplicate events.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ApplyError {
    #[error(transparent)]
    Entry(#[from] EntryError),
    #[error("invalid event of producer {producer} at offset {offset}: {rule}")]
    Rule { offset: Offset, producer: ProducerId, rule: BrokenRule },
    #[error("invalid position of consumer {producer}: {rule}")]
    Position { producer: ProducerId, rule: BrokenRule },
}

/// All producers of a Raft group. The replication batcher owns it.
///
/// Every node calls [`apply`](Self::apply) once for each committed entry, in order, starting with the first entry. A
/// leader also calls:
///
/// 1. [`note_appended`](Self::note_appended) for each uncommitted entry, when it is elected.
/// 2. [`classify`](Self::classify) for each published event, and [`stage`](Self::stage) if the event must be appended.
/// 3. `note_appended` for each entry that it appends. A batch with staged events must be appended before any other entry,
///    because duplicates were promised its offsets. This is asserted.
/// 4. [`drop_overlay`](Self::drop_overlay) when it steps down.
///
/// The memory is limited by the maximum number of producers (with at most 32 runs each) and by the events in flight.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Producers {
    table: ProducerTable,
    overlay: Overlay,
}

impl Default for Producers {
    fn default() -> Self {
        Self::new()
    }
}

impl Producers {
    /// The state before the first entry.
    pub fn new() -> Self {
        Self { table: ProducerTable::new(), overlay: Overlay::default() }
    }

    pub(super) const fn table(&self) -> &ProducerTable {
        &self.table
    }

    pub(super) const fn ids_mut(&mut self) -> &mut IdTable {
        &mut self.table.ids
    }

    pub(super) const fn from_parts(table: ProducerTable, overlay: Overlay) -> Self {
        Self { table, overlay }
    }

    /// Applies the next committed entry, then expires producers by its log time.
    ///
    /// # Errors
    /// The entry cannot be decoded, or contains an invalid event. Do not apply any more entries after an error, because
    /// the entry may be partly applied.
    ///
    /// # Panics
    /// If the entry is not the next one.
    pub fn apply(&mut self, entry: &EntryView<'_>) -> Result<Applied, ApplyError> {
        let header = *entry.header();
        let now_ns = self.table.log_state.log_time_at(&header);
        let mut applied = Applied::Nothing;
        let mut configuration = None;
        match header.kind {
            EntryKind::Noop | EntryKind::BeginTables | EntryKind::Compare | EntryKind::Tick => {}
            EntryKind::Trim => self.table.late_parts.note_trim(entry.trim()?.offset),
            EntryKind::Advance => {
                for item @ AdvanceItem { to, .. } in entry.positions()?.items() {
                    let moved = self.table.move_position(item, now_ns);
                    moved.map_err(|rule| ApplyError::Position { producer: to.id, rule })?;
                    self.overlay.remove_applied_skip(to.id, header.index);
                }
            }
            EntryKind::ServiceState => {
                let (part, bytes) = entry.state_part()?;
                self.apply_part(&header, &part, bytes, now_ns);
            }
            EntryKind::Events => self.apply_events(&header, &entry.events()?, now_ns)?,
            EntryKind::OpenProducer => applied = self.apply_open(&header, entry.open_producer()?, now_ns),
            EntryKind::DeleteProducer => {
                let id = entry.deleted_producer()?;
                self.table.remove(id);
                self.overlay.remove_if_applied(id, header.index);
            }
            EntryKind::Configuration => configuration = Some(entry.configuration()?),
        }

        // A configuration can switch features on. The table is converted once, at that entry.
        let remembered_names = self.table.log_state.remembers_names();
        let had_ids_max = self.table.log_state.ids_max.is_some();
        self.table.log_state.advance(&header, configuration.as_ref());
        if !remembered_names && self.table.log_state.remembers_names() {
            self.table.mark_all_anonymous();
        }
        if !had_ids_max && self.table.log_state.ids_max.is_some() {
            // Under the older cluster versions, a full table stays full. So a table with free rows has forgotten no id.
            self.table.ids.is_complete = self.table.ids.len() < self.table.log_state.names_max as usize;
        }
        if self.table.log_state.has_history {
            self.table.term_starts.note_entry(&header);
        }

        if let Some(configuration) = &configuration {
            self.table.ids.set_rules(&configuration.id_rules);
        }
        if self.table.log_state.erased_at == header.index {
            self.table.late_parts.note_erasure(self.table.log_state.erased_before);
        }
        self.table.ids.forget_surplus(self.table.log_state.id_limits(), now_ns);
        self.table.expire();
        self.overlay.finish_apply(header.index);
        Ok(applied)
    }

    fn apply_part(&mut self, header: &EntryHeader, part: &StatePart, bytes: &[u8], now_ns: u64) {
        let LogState { has_sums, erased_before, erased_at, .. } = self.table.log_state;
        if part.is_last() {
            let proof = Proof::from_bytes(bytes).expect("decoding has checked the proof");
            self.table.complete_state(part, proof, now_ns);
        } else if has_sums {
            // A row goes by an event before the erasure, but a stored reply only at the erasure's own entry.
            let has_replies = self.table.service() == Some(part.id);
            let first = if has_replies { part.next_offset.prev() } else { part.next_offset };
            self.table.late_parts.note_part(first, header.base_offset);
            if part.next_index <= erased_at {
                self.table.late_parts.note_erasure(erased_before);
            }
        }
    }

    fn apply_events(
        &mut self,
        header: &EntryHeader,
        events: &EventsView<'_>,
        now_ns: u64,
    ) -> Result<(), ApplyError> {
        // Finding the positions reads every event, so it is done only if the batch has a consumer.
        let mut positions = None;
        for ProducerRuns { slot, producer, runs } in Groups::new(events).by_producer() {
            // The leader writes the events of timers itself, and nobody retries them. Their producer is not in the table.
            if self.table.log_state.is_timers_producer(producer.id) {
                continue;
            }
            let position = || positions.get_or_insert_with(|| last_positions(events))[usize::from(slot)];
            let sum = || sum_terms(events, slot, producer.name);
            let advanced =
                self.table.advance(producer.id, producer.epoch, runs.clone(), position, sum, now_ns);
            advanced.map_err(|InvalidEvent { offset, rule }| {
                let offset = offset.unwrap_or(header.base_offset);
                ApplyError::Rule { offset, producer: producer.id, rule }
            })?;
            self.overlay.remove_applied_runs(producer.id, header.index, runs);
        }

        if events.may_have_ids() && self.table.log_state.has_ids {
            self.apply_ids(events, now_ns);
        }
        if self.table.log_state.has_history {
            self.table.clock_steps.note_events(header.base_offset, header.timestamp_unix_ns);
        }
        Ok(())
    }

    /// Adds the ids of an applied batch to the table, and removes them from the overlay. Ids in the outputs of consumers don't count.
    fn apply_ids(&mut self, events: &EventsView<'_>, log_time_ns: u64) {
        let is_publisher = |id| self.table.get(id).is_some_and(|producer| producer.consumer.is_none());
        let ids = find_ids(events, self.table.log_state.has_sums, is_publisher);
        self.table.add_ids(&mut self.overlay.ids, &ids, log_time_ns);
    }

    fn apply_open(&mut self, header: &EntryHeader, open: OpenProducer<'_>, now_ns: u64) -> Applied {
        match self.table.open(open, ProducerId(header.index.0), now_ns) {
            OpenOutcome::Full => Applied::OpenRefused(self.too_many_error(&self.table.log_state)),
            OpenOutcome::Opened(producer_id) => {
                self.overlay.remove_applied_open(open.name, producer_id, header.index);
                let producer = self.table.get(producer_id).expect("the producer was just opened");
                Applied::Opened(Opened {
                    index: header.index,
                    producer_id,
                    epoch: producer.epoch,
                    next_sequence: producer.next_sequence,
                    consumer: producer.consumer,
                })
            }
        }
    }

    /// Adds the next uncommitted entry to the overlay: one that this leader appended, or that it found when it was
    /// elected.
    ///
    /// # Errors
    /// The entry cannot be decoded. Nothing has changed.
    ///
    /// # Panics
    /// If the entry is not the next one, does not contain the staged events, or contains an invalid event.
    pub fn note_appended(&mut self, entry: &EntryView<'_>) -> Result<(), EntryError> {
        let header = *entry.header();
        let mut log_state = self.tail().clone();
        let at = AppendedAt { index: header.index, log_time_ns: log_state.log_time_at(&header) };
        let mut configuration = None;
        // For an entry without events, `end_staging` only asserts that no events are staged.
        match header.kind {
            EntryKind::Noop
            | EntryKind::Trim
            | EntryKind::ServiceState
            | EntryKind::BeginTables
            | EntryKind::Tick
            | EntryKind::Compare => self.overlay.end_staging(std::iter::empty()),
            EntryKind::Advance => {
                let positions = entry.positions()?;
                self.overlay.end_staging(std::iter::empty());
                for AdvanceItem { to, details } in positions.items() {
                    // For a publisher, `position` is its next sequence. The overlay doesn't track the positions of consumers.
                    if self.is_publisher(to.id) {
                        self.overlay.skip(to.id, Sequence(to.position.0), at, self.table.get(to.id));
                        self.overlay.note_refused(to.id, details.last_refused, self.table.get(to.id));
                    }
                }
            }
            EntryKind::Events => self.note_events(&entry.events()?, at),
            EntryKind::OpenProducer => self.note_open(entry.open_producer()?, at),
            EntryKind::DeleteProducer => {
                let id = entry.deleted_producer()?;
                self.overlay.end_staging(std::iter::empty());
                self.overlay.delete(id, header.index, self.table.get(id));
            }
            EntryKind::Configuration => {
                configuration = Some(entry.configuration()?);
                self.overlay.end_staging(std::iter::empty());
            }
        }
        log_state.advance(&header, configuration.as_ref());
        self.overlay.log_state = Some(log_state);
        Ok(())
    }

    fn note_events(&mut self, events: &EventsView<'_>, at: AppendedAt) {
        // `stage_id` has already added the ids of staged events. Other entries, such as those of an earlier leader, are read here.
        if events.may_have_ids() && self.has_ids() && self.overlay.staged_count() == 0 {
            for (event, place) in find_ids(events, self.tail().has_sums, |id| self.is_publisher(id)) {
                self.table.ids.stage(&mut self.overlay.ids, &event.hash(), place);
            }
        }
        let mut groups = Groups::new(events);
        self.overlay.end_staging(groups.in_log_order());
        for ProducerRuns { producer, runs, .. } in groups.by_producer() {
            if self.tail().is_timers_producer(producer.id) {
                continue;
            }
            assert!(self.tail_view(producer.id).is_some(), "producer {} is unknown or expired", producer.id);
            let committed = self.table.get(producer.id);
            self.overlay.advance(producer.id, producer.epoch, runs, at, committed);
        }
    }

    fn note_open(&mut self, open: OpenProducer<'_>, at: AppendedAt) {
        self.overlay.end_staging(std::iter::empty());
        match self.plan_open(open.name) {
            Ok(OpenPlan { existing: Some(id), .. }) => {
                self.overlay.reopen(id, open, at, self.table.get(id));
            }
            Ok(OpenPlan { existing: None, .. }) => self.overlay.create(open, at),
            // The table is full. Applying the entry will also change nothing.
            Err(_) => {}
        }
    }

    /// Drops all uncommitted changes and staged events. Call this when the node stops leading, and after a truncation.
    pub fn drop_overlay(&mut self) {
        self.overlay = Overlay::default();
    }

    /// Forgets the staged events. Call this instead of `note_appended` if their entry is the next one to be applied, and is committed.
    pub fn drop_staged(&mut self) {
        self.overlay.drop_staged();
    }

    fn is_publisher(&self, id: ProducerId) -> bool {
        self.tail_view(id).is_some_and(|tail| !tail.is_consumer)
    }

    /// Where the times of the committed events go backward.
    pub const fn clock_steps(&self) -> &ClockSteps {
        &self.table.clock_steps
    }

    pub const fn term_starts(&self) -> &TermStarts {
        &self.table.term_starts
    }

    /// True if expired names are kept, as of the end of the log.
    pub fn remembers_names(&self) -> bool {
        self.tail().remembers_names()
    }

    /// True if an existing producer has not expired, as of the end of the log.
    fn is_active(&self, id: ProducerId) -> bool {
        let committed = self.table.get(id);
        let is_active = committed.is_some_and(|producer| {
            producer.consumer.is_some()
                || (!producer.is_expired && self.tail().is_active(producer.last_active_ns))
        });
        // An uncommitted or staged change counts as activity.
        is_active || self.overlay.get(id).is_some()
    }

    /// The checksum of the committed table. Equal on all nodes with the same [`applied_index`](Self::applied_index).
    pub fn checksum(&self) -> u64 {
        self.table.checksum()
    }

    /// Computes [`checksum`](Self::checksum) again from all producers, to check it.
    #[cfg(test)]
    pub(super) fn recompute_checksum(&self) -> u64 {
        self.table.recompute_checksum()
    }

    pub fn applied_index(&self) -> LogIndex {
        self.table.log_state.index
    }

    /// The index of the last appended entry.
    #[cfg(test)]
    pub(super) fn tail_index(&self) -> LogIndex {
        self.tail().index
    }

    /// The offset of the next event at the end of the log.
    pub fn tail_next_offset(&self) -> Offset {
        self.tail().next_offset
    }

    /// The log time of the last applied entry.
    pub fn log_time_ns(&self) -> u64 {
        self.table.log_state.log_time_ns
    }

    #[cfg(test)]
    pub(super) fn staged_count(&self) -> u64 {
        self.overlay.staged_count()
    }

    fn tail(&self) -> &LogState {
        self.overlay.log_state.as_ref().unwrap_or(&self.table.log_state)
    }

    /// A producer as of the end of the log, or `None` if it does not exist there.
    fn tail_view(&self, id: ProducerId) -> Option<TailView<'_>> {
        let view = match self.overlay.get(id) {
            Some(pending) if pending.is_deleted => return None,
            Some(pending) => TailView {
                epoch: pending.epoch,
                next_sequence: pending.next_sequence(),
                last_active_ns: pending.last_active_ns,
                is_consumer: pending.is_consumer,
                is_service: pending.is_service,
                is_reset: pending.is_reset,
                pending: Some(pending),
            },
            None => {
                let producer = self.table.get(id)?;
                TailView {
                    epoch: producer.epoch,
                    next_sequence: producer.next_sequence,
                    last_active_ns: producer.last_active_ns,
                    is_consumer: producer.consumer.is_some(),
                    is_service: producer.saved_state().is_some(),
                    is_reset: producer.consumer.is_some_and(|consumer| consumer.is_reset),
                    pending: None,
                }
            }
        };
        // The table removes idle producers in steps, so it can still contain a producer that counts as deleted.
        self.tail().is_known(view.last_active_ns).then_some(view)
    }

    #[cfg(test)]
    pub(super) fn runs_of(&self, id: ProducerId) -> Vec<super::runs::Run> {
        self.table.get(id).map(|producer| producer.runs.as_vec()).unwrap_or_default()
    }

    #[cfg(test)]
    pub(super) fn without_overlay(&self) -> Self {
        Self { table: self.table.clone(), overlay: Overlay::default() }
    }
}

/// The state of a producer after the last appended entry and the staged events.
struct TailView<'p> {
    epoch: Epoch,
    next_sequence: Sequence,
    last_active_ns: u64,
    is_consumer: bool,
    is_service: bool,
    is_reset: bool,
    /// `None`: the producer has no uncommitted or staged changes.
    pending: Option<&'p Pending>,
}
