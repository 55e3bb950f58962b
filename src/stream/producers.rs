//! Deduplicates the events of producers (rule 14).

use std::ops::Range;

use thiserror::Error;

use crate::base::ids::{Epoch, LogIndex, Offset, ProducerId, Sequence};
use crate::entry::{EntryError, EntryHeader, EntryKind, EntryView, EventsView, OpenProducer};

use super::groups::{Groups, last_positions};
use super::ids::{IdKey, IdRow, IdTable, Original, rows_of};
use super::log_state::LogState;
use super::overlay::{Overlay, Pending};
use super::table::{
    BrokenRule, ConsumerState, EXPIRED_PER_ENTRY_MAX, OpenOutcome, Producer, SavedState, Table,
};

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
    /// A duplicate of an id has used up the sequence, in this entry. Acknowledge it when that is committed.
    Skipped {
        /// `None`: the next `advance` entry. Zero: a committed one.
        index: Option<LogIndex>,
    },
    /// Earlier events are missing, or the sequence is zero. Refuse it.
    Gap { expected: Sequence },
    /// The producer was opened again with a newer epoch. Refuse it.
    Fenced { current: Epoch },
    /// The producer does not exist or has expired. Refuse it.
    UnknownProducer,
}

/// The expected result of opening a name.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct OpenPlan {
    /// The existing producer. `None`: a new producer, whose id is the index of the entry.
    pub existing: Option<ProducerId>,
    pub epoch: Epoch,
}

/// Why a name cannot be opened.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Error)]
pub enum OpenError {
    #[error(
        "{limit} producers are active, the maximum (`producers.max`); retry when idle producers have expired, or delete one \
         with `tercet producer delete`"
    )]
    TooMany { limit: u32 },
    #[error(
        "{limit} producer names are stored, the maximum (`producers.names_max`); delete old ones with \
         `tercet producer delete`"
    )]
    TooManyNames { limit: u32 },
}

/// A producer, as of the end of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KnownProducer<'a> {
    pub name: &'a str,
    pub id: ProducerId,
    pub epoch: Epoch,
    pub next_sequence: Sequence,
    /// For a consumer: its committed position.
    pub consumer: Option<ConsumerState>,
    /// It is a service, which has a position too.
    pub is_service: bool,
    /// The name was random and will not be used again.
    pub is_anonymous: bool,
    /// The producer has not expired.
    pub is_active: bool,
    /// The idle time, by log time.
    pub idle_ns: u64,
}

/// A service, as of the applied entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoredService<'a> {
    pub id: ProducerId,
    pub name: &'a str,
    pub saved: SavedState,
    /// The first event that the saved state doesn't contain.
    pub next_offset: Offset,
    /// The first output that is not in the log.
    pub next_output: Sequence,
}

/// The result of a committed open.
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
    table: Table,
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
        Self { table: Table::new(), overlay: Overlay::default() }
    }

    pub(super) const fn table(&self) -> &Table {
        &self.table
    }

    pub(super) const fn ids_mut(&mut self) -> &mut IdTable {
        &mut self.table.ids
    }

    pub(super) const fn from_parts(table: Table, overlay: Overlay) -> Self {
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
            EntryKind::Noop | EntryKind::Trim => {}
            EntryKind::Advance => {
                for to in entry.positions()?.iter() {
                    let moved = self.table.move_position(to, now_ns);
                    moved.map_err(|rule| ApplyError::Position { producer: to.id, rule })?;
                    self.overlay.remove_applied_skip(to.id, header.index);
                }
            }
            EntryKind::ServiceState => {
                let (part, _) = entry.state_part()?;
                if part.is_last() {
                    self.table.complete_state(&part, now_ns);
                }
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
        let (remembered_names, had_ids_max) =
            (self.table.log_state.remembers_names(), self.table.log_state.ids_max.is_some());
        self.table.log_state.advance(&header, configuration.as_ref());
        if !remembered_names && self.table.log_state.remembers_names() {
            self.table.mark_all_anonymous();
        }
        if !had_ids_max && self.table.log_state.ids_max.is_some() {
            // Until here, a table that has once been full stays so.
            self.table.ids.is_complete = self.table.ids.len() < self.table.log_state.names_max as usize;
        }
        self.table.ids.forget_surplus(self.table.log_state.id_limits());
        self.table.expire();
        self.overlay.finish_apply(header.index);
        Ok(applied)
    }

    fn apply_events(
        &mut self,
        header: &EntryHeader,
        events: &EventsView<'_>,
        now_ns: u64,
    ) -> Result<(), ApplyError> {
        let mut positions = None;
        for (slot, producer, runs) in Groups::new(events).by_producer() {
            let position = || positions.get_or_insert_with(|| last_positions(events))[usize::from(slot)];
            let advanced = self.table.advance(producer.id, producer.epoch, runs.clone(), position, now_ns);
            advanced.map_err(|(offset, rule)| {
                let offset = offset.unwrap_or(header.base_offset);
                ApplyError::Rule { offset, producer: producer.id, rule }
            })?;
            self.overlay.remove_applied_runs(producer.id, header.index, runs);
        }
        if events.may_have_ids() && self.table.log_state.has_ids {
            self.apply_ids(header.index, events, now_ns);
        }
        Ok(())
    }

    fn apply_ids(&mut self, index: LogIndex, events: &EventsView<'_>, log_time_ns: u64) {
        // A leader has computed the keys already.
        let mut rows = self.overlay.ids.take(index);
        if rows.is_empty() {
            let is_publisher = |id| self.table.get(id).is_some_and(|producer| producer.consumer.is_none());
            rows.extend(rows_of(events, &is_publisher));
        }
        for row in rows {
            self.table.ids.add(IdRow { log_time_ns, ..row }, self.table.log_state.id_limits());
        }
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
        let at = (header.index, log_state.log_time_at(&header));
        let mut configuration = None;
        match header.kind {
            EntryKind::Noop | EntryKind::Trim | EntryKind::ServiceState => {
                self.overlay.end_staging(std::iter::empty())
            }
            EntryKind::Advance => {
                let positions = entry.positions()?;
                self.overlay.end_staging(std::iter::empty());
                for to in positions.iter() {
                    if self.is_publisher(to.id) {
                        self.overlay.skip(to.id, Sequence(to.position.0), at, self.table.get(to.id));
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

    fn note_events(&mut self, events: &EventsView<'_>, at: (LogIndex, u64)) {
        // The ids of staged events are known already.
        if events.may_have_ids() && self.has_ids() && self.overlay.staged_count() == 0 {
            let rows = rows_of(events, &|id| self.is_publisher(id));
            rows.for_each(|row| self.overlay.ids.add(at.0, row));
        }
        let mut groups = Groups::new(events);
        self.overlay.end_staging(groups.in_log_order());
        for (_, producer, runs) in groups.by_producer() {
            assert!(self.tail_view(producer.id).is_some(), "producer {} is unknown or expired", producer.id);
            let committed = self.table.get(producer.id);
            self.overlay.advance(producer.id, producer.epoch, runs, at, committed);
        }
    }

    fn note_open(&mut self, open: OpenProducer<'_>, at: (LogIndex, u64)) {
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

    /// Decides how to handle a published event, based on the log and the staged events.
    pub fn classify(&self, id: ProducerId, epoch: Epoch, sequence: Sequence) -> Admit {
        self.classify_from(false, (id, epoch), sequence)
    }

    /// Like [`classify`](Self::classify), for an output of a consumer.
    pub fn classify_output(&self, id: ProducerId, epoch: Epoch, sequence: Sequence) -> Admit {
        self.classify_from(true, (id, epoch), sequence)
    }

    fn classify_from(
        &self,
        is_consumer: bool,
        (id, epoch): (ProducerId, Epoch),
        sequence: Sequence,
    ) -> Admit {
        let tail = self.tail_view(id).filter(|tail| tail.is_consumer == is_consumer && !tail.is_service);
        let Some(tail) = tail else { return Admit::UnknownProducer };
        if epoch < tail.epoch {
            return Admit::Fenced { current: tail.epoch };
        }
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
        tail.pending
            .and_then(|pending| self.classify_pending(id, pending, sequence))
            .unwrap_or_else(|| self.classify_committed(id, sequence))
    }

    fn classify_pending(&self, id: ProducerId, pending: &Pending, sequence: Sequence) -> Option<Admit> {
        if sequence < pending.first_staged() {
            let (offset, index) = pending.find(sequence)?;
            let skipped = Admit::Skipped { index: Some(index) };
            return Some(offset.map_or(skipped, |offset| Admit::DuplicatePending { offset, index }));
        }
        let Some(position) = self.overlay.staged_position(id, sequence) else {
            return Some(Admit::Skipped { index: None });
        };
        let tail = self.tail();
        Some(Admit::DuplicatePending { offset: tail.next_offset.plus(position), index: tail.index.next() })
    }

    fn classify_committed(&self, id: ProducerId, sequence: Sequence) -> Admit {
        let runs = self.table.get(id).map(|producer| &producer.runs).filter(|runs| runs.cover(sequence));
        match runs.map(|runs| runs.offset_of(sequence)) {
            Some(Some(offset)) => Admit::Duplicate { offset },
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

    /// The event with this id, in the log or in the current batch.
    pub fn find_id(&self, key: IdKey) -> Option<Original> {
        self.overlay.ids.find(key).or_else(|| self.table.ids.find(key))
    }

    /// Registers the id of the event at this place of the current batch, from 0.
    pub fn stage_id(&mut self, key: IdKey, producer: ProducerId, sequence: Sequence, place: u64) {
        let (index, offset) = (self.tail().index.next(), self.tail().next_offset.plus(place));
        self.overlay.ids.add(index, IdRow { key, offset, producer, sequence, log_time_ns: 0 });
    }

    /// After [`Admit::Append`]: the event is a duplicate by its id. An `advance` entry must use up its sequence, after the current
    /// batch and before the publisher's next event.
    pub fn stage_skip(&mut self, id: ProducerId) {
        self.overlay.stage_skip(id, self.table.get(id));
    }

    /// The number of committed ids, and the log time of the newest one that this process has forgotten.
    pub fn remembered_ids(&self) -> (usize, Option<u64>) {
        (self.table.ids.len(), self.table.ids.forgotten_ns())
    }

    /// Whether an id that isn't known was never stored.
    pub const fn remembers_all_ids(&self) -> bool {
        self.table.ids.is_complete
    }

    /// The committed limit of ids.
    pub fn ids_max(&self) -> u32 {
        self.table.log_state.ids_max.unwrap_or(self.table.log_state.names_max)
    }

    fn is_publisher(&self, id: ProducerId) -> bool {
        self.tail_view(id).is_some_and(|tail| !tail.is_consumer)
    }

    /// The result of an `open_producer` entry at the end of the log. The name must not belong to the other kind.
    ///
    /// The leader must not append the entry if this returns an error.
    pub fn check_open<'a>(&self, open: impl Into<OpenProducer<'a>>) -> Result<OpenPlan, OpenError> {
        let open = open.into();
        let plan = self.plan_open(open.name)?;
        if self.tail().remembers_names() {
            self.check_limits(plan.existing, open.has_position())?;
        }
        Ok(plan)
    }

    /// Checks the limits if expired names are kept. Only leaders check them; an appended entry is always applied. Consumers
    /// count only as names.
    fn check_limits(&self, existing: Option<ProducerId>, is_consumer: bool) -> Result<(), OpenError> {
        let log_state = self.tail();
        if existing.is_some_and(|id| self.is_active(id)) {
            return Ok(());
        }
        let (mut active, mut known) = (self.table.active_count(), self.table.len());
        let (active_max, known_max) = (log_state.producers_max as usize, log_state.names_max as usize);
        let modified = self.overlay.modified();
        if active + modified.len() < active_max && known + modified.len() < known_max {
            return Ok(());
        }
        for (id, pending) in modified {
            let before = self.table.get(id);
            let was_active = before.is_some_and(Producer::is_active);
            let is_there = !pending.is_deleted && log_state.is_known(pending.last_active_ns);
            active = active + usize::from(is_there && !pending.is_consumer) - usize::from(was_active);
            known = known + usize::from(is_there) - usize::from(before.is_some());
        }
        let surplus = if is_consumer { 0 } else { (active + 1).saturating_sub(active_max) };
        let idle =
            self.table.longest_idle().take_while(|(last_active_ns, _)| !log_state.is_active(*last_active_ns));
        if idle.filter(|(_, id)| self.overlay.get(*id).is_none()).take(surplus).count() < surplus {
            return Err(self.too_many_error(log_state));
        }
        if existing.is_none() && known >= known_max {
            return Err(OpenError::TooManyNames { limit: log_state.names_max });
        }
        Ok(())
    }

    /// The producer that the leader deletes after this refusal, to make space for a new name: the one that is idle for the
    /// longest time, of those without events and the expired anonymous ones. `None`: there is none.
    pub fn find_dispensable(&self, refusal: OpenError) -> Option<ProducerId> {
        let log_state = self.tail();
        if !log_state.remembers_names() {
            return None;
        }
        let is_unchanged = |id: &ProducerId| self.overlay.get(*id).is_none();
        if matches!(refusal, OpenError::TooMany { .. }) {
            // Deleting an expired one would not help.
            return self.table.dispensable_since(log_state.oldest_active_ns()).find(is_unchanged);
        }
        // These are not marked as expired yet. The next entries will do that.
        let expiring = self.table.longest_idle().take(EXPIRED_PER_ENTRY_MAX);
        let expiring = expiring.take_while(|(last_active_ns, _)| !log_state.is_active(*last_active_ns));
        // If an uncommitted entry enables that expired names are kept, all producers become anonymous when it is applied.
        let are_all = !self.table.log_state.remembers_names();
        let is_anonymous =
            |id: &ProducerId| are_all || self.table.get(*id).is_some_and(|producer| producer.is_anonymous);
        let expiring = expiring.map(|(_, id)| id).filter(is_anonymous);
        let expired = self.table.dispensable_expired().chain(expiring);
        expired.chain(self.table.dispensable_since(0)).find(is_unchanged)
    }

    /// The active anonymous producers without uncommitted changes, the longest idle first.
    pub fn anonymous_by_idle_time(&self) -> impl Iterator<Item = KnownProducer<'_>> {
        let unchanged = self.table.longest_idle().filter(|(_, id)| self.overlay.get(*id).is_none());
        unchanged
            .filter_map(|(_, id)| self.describe(id))
            .filter(|known| known.is_anonymous && known.is_active)
    }

    /// True if expired names are kept, as of the end of the log.
    pub fn remembers_names(&self) -> bool {
        self.tail().remembers_names()
    }

    /// The producer with this name, as of the end of the log.
    pub fn find(&self, name: &str) -> Option<KnownProducer<'_>> {
        let id = self.overlay.created_id(name).or_else(|| self.table.id_of(name))?;
        self.describe(id)
    }

    /// The committed producers with names after `name` in alphabetical order.
    pub fn names_after(&self, name: &str) -> impl Iterator<Item = KnownProducer<'_>> {
        self.table.names_after(name).filter_map(|id| self.describe(id))
    }

    /// The committed consumers with names after `name`, in alphabetical order.
    pub fn consumers_after(&self, name: &str) -> impl Iterator<Item = KnownProducer<'_>> {
        self.table.consumers_after(name).filter_map(|id| self.describe(id))
    }

    /// The position of the consumer that is furthest behind. Consumers without a position don't count.
    pub fn oldest_position(&self) -> Option<Offset> {
        self.table.positions().next().map(|(position, _)| position)
    }

    /// The service as of the end of the log.
    pub fn find_service(&self) -> Option<KnownProducer<'_>> {
        let created = || self.overlay.modified().filter(|(_, pending)| pending.is_service);
        let committed = self.table.service().and_then(|id| self.describe(id));
        committed.or_else(|| created().find_map(|(id, _)| self.describe(id)))
    }

    /// The committed service.
    pub fn service(&self) -> Option<StoredService<'_>> {
        let id = self.table.service()?;
        let producer = self.table.get(id)?;
        let ConsumerState { position, service, .. } = producer.consumer?;
        let (name, next_output) = (&producer.name, producer.next_sequence);
        Some(StoredService { id, name, saved: service?, next_offset: position, next_output })
    }

    /// The names of the consumers whose positions are in this range, the one that is furthest behind first.
    pub fn consumers_in(&self, range: Range<Offset>) -> impl Iterator<Item = &str> {
        let behind = self.table.positions().take_while(move |(position, _)| *position < range.end);
        let found = behind.filter(move |(position, _)| *position >= range.start);
        found.filter_map(|(_, id)| self.name_of(id))
    }

    /// Whether a consumer was reset since it was last opened, as of the end of the log.
    pub fn is_reset(&self, id: ProducerId) -> bool {
        self.tail_view(id).is_some_and(|tail| tail.is_reset)
    }

    fn describe(&self, id: ProducerId) -> Option<KnownProducer<'_>> {
        let tail = self.tail_view(id)?;
        let committed = self.table.get(id);
        let consumer = committed.and_then(|producer| producer.consumer).unwrap_or_default();
        Some(KnownProducer {
            name: self.name_of(id)?,
            id,
            epoch: tail.epoch,
            next_sequence: tail.next_sequence,
            consumer: tail.is_consumer.then_some(consumer),
            is_service: tail.is_service,
            is_anonymous: committed.is_some_and(|producer| producer.is_anonymous),
            is_active: self.is_active(id),
            idle_ns: self.tail().log_time_ns.saturating_sub(tail.last_active_ns),
        })
    }

    /// True if an existing producer has not expired, as of the end of the log.
    fn is_active(&self, id: ProducerId) -> bool {
        let committed = self.table.get(id);
        let is_active = committed.is_some_and(|producer| {
            producer.consumer.is_some()
                || (!producer.is_expired && self.tail().is_active(producer.last_active_ns))
        });
        is_active || self.overlay.get(id).is_some()
    }

    /// The result of applying an `open_producer` entry with this name.
    fn plan_open(&self, name: &str) -> Result<OpenPlan, OpenError> {
        let known = self.overlay.created_id(name).or_else(|| self.table.id_of(name));
        if let Some((id, tail)) = known.and_then(|id| Some((id, self.tail_view(id)?))) {
            let epoch = Epoch(tail.epoch.0.saturating_add(1));
            return Ok(OpenPlan { existing: Some(id), epoch });
        }
        let fresh = OpenPlan { existing: None, epoch: Epoch(1) };
        let log_state = self.tail();
        if log_state.remembers_names() {
            return Ok(fresh);
        }
        let count = self.table.len() + self.overlay.created().count();
        let surplus = (count + 1).saturating_sub(log_state.producers_max as usize);
        // Expired producers do not count, because applying the entry removes them first.
        let expired_created =
            self.overlay.created().filter(|pending| !log_state.is_known(pending.last_active_ns)).count();
        let surplus = surplus.saturating_sub(expired_created);
        let expired = self
            .table
            .longest_idle()
            .take_while(|(last_active_ns, _)| !log_state.is_known(*last_active_ns))
            .filter(|(_, id)| self.tail_view(*id).is_none())
            .take(surplus)
            .count();
        if expired == surplus { Ok(fresh) } else { Err(self.too_many_error(log_state)) }
    }

    fn too_many_error(&self, log_state: &LogState) -> OpenError {
        OpenError::TooMany { limit: log_state.producers_max }
    }

    /// The name of a producer as of the end of the log, or `None` if it does not exist. The open may still be uncommitted
    /// on a new leader.
    pub fn name_of(&self, id: ProducerId) -> Option<&str> {
        self.tail_view(id)?;
        let committed = self.table.get(id).map(|producer| &*producer.name);
        committed.or_else(|| self.overlay.created_name(id))
    }

    /// The number of committed producers, expired or not. Equal on all nodes with the same applied index.
    pub fn count(&self) -> usize {
        self.table.len()
    }

    pub fn active_count(&self) -> usize {
        self.table.active_count()
    }

    /// The numbers of committed producers that the leader can delete when a new name needs the place: active ones, and
    /// expired ones.
    pub fn dispensable_counts(&self) -> [usize; 2] {
        self.table.dispensable_counts()
    }

    /// The limits of active producers and of names. Zero: there is no limit of names.
    pub fn limits(&self) -> (u32, u32) {
        (self.table.log_state.producers_max, self.table.log_state.names_max)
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
    pending: Option<&'p Pending>,
}
