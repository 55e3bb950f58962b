//! Read-only questions about producers, consumers, the service and ids.
//!
//! A *committed* answer comes from the table. An answer *as of the end of the log* also includes the leader's uncommitted
//! entries.
//!
//! Both views are needed. The leader's next entry follows its uncommitted entries, so a decision about that entry must include them.
//! Otherwise the leader could, for example, begin the tables twice. But uncommitted entries can be truncated. So positions, snapshots
//! and counts come from the committed table, which is equal on all nodes at the same index.
//!
//! `overlay` has the uncommitted changes; `tail` and `tail_view` combine them with the table. On a follower, both views are equal.

use std::ops::Range;

use tercet_core::base::ids::{Epoch, Offset, ProducerId, Sequence};
use tercet_core::base::service::ServiceKind;
use tercet_core::entry::{Binding, Proof, SumMark};

use super::Producers;
use crate::stream::ids::IdUsage;
use crate::stream::log_state::TablesRow;
use crate::stream::producer_table::DispensableCounts;
use crate::stream::{ConsumerState, SavedState};

/// The name of the tables' state machine in reports. It is no producer, so a producer can have this name too.
pub const TABLES_NAME: &str = "tables";

/// A producer, as of the end of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KnownProducer<'a> {
    pub name: &'a str,
    pub id: ProducerId,
    pub epoch: Epoch,
    pub next_sequence: Sequence,
    /// For a consumer: its committed position.
    pub consumer: Option<ConsumerState>,
    /// The producer is a service, which has a position too.
    pub is_service: bool,
    /// The name was random and will not be used again.
    pub is_anonymous: bool,
    /// The producer has not expired.
    pub is_active: bool,
    /// The idle time, by log time.
    pub idle_ns: u64,
}

impl KnownProducer<'_> {
    /// The position of a consumer, as users see it. For a service, it includes the events applied since the last snapshot.
    #[must_use]
    pub fn shown_position(&self, service_position: Offset) -> Offset {
        let stored = self.consumer.unwrap_or_default().position;
        if self.is_service { stored.max(service_position) } else { stored }
    }
}

/// A service, as of the applied entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoredService<'a> {
    pub id: ProducerId,
    pub name: &'a str,
    pub saved: SavedState,
    pub proof: Proof,
    /// The first event that the saved state doesn't contain.
    pub next_offset: Offset,
    /// The first output that is not in the log.
    pub next_output: Sequence,
}

impl Producers {
    /// The producer with this name, as of the end of the log.
    pub fn find(&self, name: &str) -> Option<KnownProducer<'_>> {
        let id = self.overlay.created_id(name).or_else(|| self.table.id_of(name))?;
        self.describe(id)
    }

    /// The id of the producer with this name, as of the last applied entry.
    pub fn committed_id_of(&self, name: &str) -> Option<ProducerId> {
        self.table.id_of(name)
    }

    /// The committed producers with names after `name` in alphabetical order.
    pub fn names_after(&self, name: &str) -> impl Iterator<Item = KnownProducer<'_>> {
        self.table.names_after(name).filter_map(|id| self.describe(id))
    }

    /// The committed consumers with names after `name`, in alphabetical order.
    pub fn consumers_after(&self, name: &str) -> impl Iterator<Item = KnownProducer<'_>> {
        self.table.consumers_after(name).filter_map(|id| self.describe(id))
    }

    /// The active anonymous producers without uncommitted changes, the longest idle first.
    pub fn anonymous_by_idle_time(&self) -> impl Iterator<Item = KnownProducer<'_>> {
        let unchanged = self.table.longest_idle().filter(|idle| self.overlay.get(idle.id).is_none());
        unchanged
            .filter_map(|idle| self.describe(idle.id))
            .filter(|known| known.is_anonymous && known.is_active)
    }

    /// The name of a producer as of the end of the log, or `None` if it does not exist. The `open_producer` entry may still be uncommitted
    /// on a new leader.
    pub fn name_of(&self, id: ProducerId) -> Option<&str> {
        // The table can still have a producer that an uncommitted entry deletes.
        self.tail_view(id)?;
        let committed = self.table.get(id).map(|producer| &*producer.name);
        committed.or_else(|| self.overlay.created_name(id))
    }

    fn describe(&self, id: ProducerId) -> Option<KnownProducer<'_>> {
        let tail = self.tail_view(id)?;
        let committed = self.table.get(id);
        // A consumer whose creation is uncommitted has no position yet.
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

    /// Whether an uncommitted entry creates or changes this producer.
    pub fn is_changing(&self, id: ProducerId) -> bool {
        self.overlay.get(id).is_some()
    }

    /// Whether a consumer was reset since it was last opened, as of the end of the log.
    pub fn is_reset(&self, id: ProducerId) -> bool {
        self.tail_view(id).is_some_and(|tail| tail.is_reset)
    }

    /// The position of the consumer that is furthest behind. Consumers without a position don't count.
    pub fn oldest_position(&self) -> Option<Offset> {
        self.table.positions().next().map(|consumer| consumer.position)
    }

    /// The names of the consumers whose positions are in this range, the one that is furthest behind first.
    pub fn consumers_in(&self, range: Range<Offset>) -> impl Iterator<Item = &str> {
        let behind = self.table.positions().take_while(move |consumer| consumer.position < range.end);
        let found = behind.filter(move |consumer| consumer.position >= range.start);
        found.filter_map(|consumer| self.name_of(consumer.id))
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
        let ConsumerState { position, service, proof, .. } = producer.consumer?;
        let name = &producer.name;
        let next_output = producer.next_sequence;
        Some(StoredService { id, name, saved: service?, proof, next_offset: position, next_output })
    }

    /// The committed service, or the tables.
    pub fn stored(&self, kind: ServiceKind) -> Option<StoredService<'_>> {
        if kind == ServiceKind::Program {
            return self.service();
        }
        let TablesRow { id, next_index, next_offset, first_part, bytes } = self.table.log_state.tables?;
        let saved = SavedState { next_index, first_part, bytes };
        // The tables have no outputs, so the next output is always the first one.
        Some(StoredService {
            id,
            name: TABLES_NAME,
            saved,
            proof: Proof::NotCompared,
            next_offset,
            next_output: Sequence(1),
        })
    }

    /// Whether the committed cluster version has tables.
    pub const fn may_have_tables(&self) -> bool {
        self.table.log_state.may_have_tables
    }

    /// Whether the leader may append a `begin_tables` entry: the cluster version has tables, and no entry has begun them yet.
    pub fn can_begin_tables(&self) -> bool {
        self.tail().may_have_tables && self.tail().tables.is_none()
    }

    /// The committed marks of a named publisher's running sum.
    pub fn marks_of(&self, id: ProducerId) -> Vec<SumMark> {
        let sums = self.table.get(id).and_then(|producer| producer.sums.as_ref());
        sums.map(|sums| sums.marks().to_vec()).unwrap_or_default()
    }

    pub const fn id_usage(&self) -> IdUsage<'_> {
        IdUsage(&self.table.ids)
    }

    /// True if the cluster has never dropped an id. Then an unknown id was never stored.
    pub const fn remembers_all_ids(&self) -> bool {
        self.table.ids.is_complete
    }

    /// The committed limit for the ids of one topic without a rule.
    pub fn ids_max(&self) -> u32 {
        let state = &self.table.log_state;
        match state.has_id_times {
            true => self.id_usage().rules().unreserved(),
            false => state.ids_max.unwrap_or(state.names_max),
        }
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
    pub fn dispensable_counts(&self) -> DispensableCounts {
        self.table.dispensable_counts()
    }

    /// The committed limit of active producers.
    pub fn active_max(&self) -> u32 {
        self.table.log_state.producers_max
    }

    /// The committed limit of names. Zero: there is no limit.
    pub fn names_max(&self) -> u32 {
        self.table.log_state.names_max
    }

    /// The committed consumers that have failed at their current event more than once, those with the most attempts first.
    pub fn retrying_consumers(&self) -> impl Iterator<Item = (&str, ConsumerState)> {
        self.table.retrying().filter_map(|id| self.table.describe_consumer(id))
    }

    /// The binding of a consumer, as of the end of the log.
    pub fn binding_of(&self, id: ProducerId) -> Binding<&str> {
        let binding = match self.overlay.get(id) {
            Some(pending) => pending.binding.as_deref(),
            None => self.table.get(id).and_then(|producer| producer.binding.as_deref()),
        };
        binding.map_or(Binding::NONE, Binding::borrowed)
    }

    /// The topic filter of a consumer, as of the end of the log. `None`: the filter isn't known.
    pub fn filter_of(&self, id: ProducerId) -> Option<&str> {
        Some(self.binding_of(id).filter).filter(|filter| !filter.is_empty())
    }

    /// The table in which a consumer keeps its state, as of the end of the log.
    pub fn state_of(&self, id: ProducerId) -> Option<&str> {
        Some(self.binding_of(id).table).filter(|table| !table.is_empty())
    }

    /// All consumers as of the end of the log, in no order.
    pub fn all_consumers(&self) -> impl Iterator<Item = KnownProducer<'_>> {
        let is_new = |id: &ProducerId| self.table.get(*id).is_none();
        let created =
            self.overlay.modified().map(|(id, _)| id).filter(is_new).filter_map(|id| self.describe(id));
        self.consumers_after("").chain(created.filter(|known| known.consumer.is_some()))
    }

    /// Log files that begin at this offset or later have no bytes of the erasure that ends at `before`.
    pub fn find_erased_end(&self, before: Offset) -> Offset {
        self.table.late_parts.find_end(before)
    }

    /// The committed consumers that have a position, the one that is furthest behind first.
    pub fn consumers_by_position(&self) -> impl Iterator<Item = (&str, ConsumerState)> {
        self.table.positions().filter_map(|consumer| self.table.describe_consumer(consumer.id))
    }
}
