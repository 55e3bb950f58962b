//! The state of the log after an entry, without the producers.
//!
//! Limits and features come from configuration entries, and time comes from the entries' headers. Local settings or a local clock
//! would make nodes expire different producers at the same entry.
//!
//! There are two copies: one in the producers' table, and one in the *overlay*, which has the leader's uncommitted changes. A method
//! changes only its own copy. It says which producers have expired, but removes none.
//!
//! The state also has a [`TablesRow`], which says where the last snapshot of the tables is in the log.

use tercet_core::base::ids::{COUNTER_MAX, LogIndex, Offset, ProducerId};
use tercet_core::base::layout::layout;
use tercet_core::entry::{
    Configuration, EntryHeader, EntryKind, HISTORY_SINCE, ID_TIMES_SINCE, IDS_MAX_SINCE, IDS_SINCE,
    SUMS_SINCE, StatePart, TABLES_SINCE,
};

use super::ids::{CountLimits, IdLimits};

layout! {
    /// The last valid state of the tables. Before their first save, the empty state at their start.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub(super) struct TablesRow {
        /// The index of the entry that has begun the tables. The parts of their states have it.
        pub(super) id: ProducerId, from 1;
        /// The first entry that the state doesn't contain.
        pub(super) next_index: LogIndex, from 1;
        /// The first event that it doesn't contain.
        pub(super) next_offset: Offset, from 1;
        /// The entry with its first part. Zero: nothing is saved yet.
        pub(super) first_part: LogIndex;
        /// Its size.
        pub(super) bytes: u64, to COUNTER_MAX;
    }
}

impl TablesRow {
    /// Records the snapshot that ends with the part `last`, if it belongs to the tables and is newer than the recorded snapshot.
    pub(super) fn complete_state(&mut self, last: &StatePart) {
        let StatePart { id, next_index, next_offset, first_part, position: bytes, .. } = *last;
        if id == self.id && self.next_index < next_index {
            *self = Self { id, next_index, next_offset, first_part, bytes };
        }
    }
}

/// Position, log time and limits after an entry. The table has these for the last applied entry, the overlay for the last
/// appended entry.
///
/// Invariant: all fields except the limits (`window_ns`, `producers_max`, `names_max`, `ids_max`) never decrease.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct LogState {
    pub(super) index: LogIndex,
    pub(super) next_offset: Offset,
    pub(super) log_time_ns: u64,
    /// Producers that were last active before this time are deleted. It never decreases, so a longer window does not bring
    /// a deleted producer back. It stays constant as soon as expired names are kept.
    pub(super) expiry_floor_ns: u64,
    /// A producer expires after this idle time.
    pub(super) window_ns: u64,
    /// Maximum number of active producers.
    pub(super) producers_max: u32,
    /// Maximum number of producer names, active or expired. Zero: expired producers are deleted.
    pub(super) names_max: u32,
    /// The cluster version has ids of events.
    pub(super) has_ids: bool,
    /// The limit of ids. `None`: the cluster version has no such limit, and the table of ids has at most `names_max` rows.
    pub(super) ids_max: Option<u32>,
    /// In this cluster version, ids and named publishers have sums, and ids last for a time.
    pub(super) has_sums: bool,
    /// In this cluster version, no count shortens the time of an id.
    pub(super) has_id_times: bool,
    /// The cluster version has tables.
    pub(super) may_have_tables: bool,
    /// The cluster version records where the times of events go backward, and where terms begin.
    pub(super) has_history: bool,
    /// The end of the newest erasure, or zero.
    pub(super) erased_before: Offset,
    /// The entry with the newest erasure, or zero.
    pub(super) erased_at: LogIndex,
    /// `None` before the entry that begins the tables.
    pub(super) tables: Option<TablesRow>,
}

impl LogState {
    /// Before the first entry. That entry is a configuration and sets the limits, so no producer can be opened before it.
    pub(super) const START: Self = Self {
        index: LogIndex::ZERO,
        next_offset: Offset(1),
        log_time_ns: 0,
        expiry_floor_ns: 0,
        window_ns: u64::MAX,
        producers_max: 0,
        names_max: 0,
        has_ids: false,
        ids_max: None,
        has_sums: false,
        has_id_times: false,
        may_have_tables: false,
        has_history: false,
        erased_before: Offset::ZERO,
        erased_at: LogIndex::ZERO,
        tables: None,
    };

    /// The log time at the next entry. It never decreases, even if the time in the entry does.
    pub(super) fn log_time_at(&self, header: &EntryHeader) -> u64 {
        self.log_time_ns.max(header.log_time_ns)
    }

    /// Moves this state past the next entry. `configuration` is the body of that entry, if it is a configuration entry.
    pub(super) fn advance(&mut self, header: &EntryHeader, configuration: Option<&Configuration>) {
        assert_eq!(
            header.index,
            self.index.next(),
            "entries must be in log order, without gaps or duplicates"
        );
        assert_eq!(header.base_offset, self.next_offset, "offsets must be contiguous");
        self.log_time_ns = self.log_time_at(header);
        self.index = header.index;
        self.next_offset = header.next_offset();
        if header.kind == EntryKind::BeginTables && self.may_have_tables && self.tables.is_none() {
            let id = ProducerId(header.index.0);
            let next_index = header.index;
            let next_offset = header.base_offset;
            let first_part = LogIndex::ZERO;
            self.tables = Some(TablesRow { id, next_index, next_offset, first_part, bytes: 0 });
        }
        if let Some(configuration) = configuration {
            self.configure(configuration);
        }
        if !self.remembers_names() {
            self.expiry_floor_ns = self.expiry_floor_ns.max(self.log_time_ns.saturating_sub(self.window_ns));
        }
    }

    /// Takes the limits and features of a configuration. A feature that is on stays on.
    pub(super) fn configure(&mut self, configuration: &Configuration) {
        self.window_ns = configuration.producers_window_ns;
        self.has_ids |= configuration.cluster_version >= IDS_SINCE;
        self.has_sums |= configuration.cluster_version >= SUMS_SINCE;
        self.has_id_times |= configuration.cluster_version >= ID_TIMES_SINCE;
        self.may_have_tables |= configuration.cluster_version >= TABLES_SINCE;
        self.has_history |= configuration.cluster_version >= HISTORY_SINCE;
        self.producers_max = configuration.producers_max;
        let erasure = configuration.archive.newest_erasure();
        self.erased_before = erasure.map_or(Offset::ZERO, |erasure| erasure.before);
        self.erased_at = erasure.map_or(LogIndex::ZERO, |erasure| erasure.since);
        // Zero is ignored: a cluster that keeps expired names never stops keeping them.
        if configuration.producers_names_max > 0 {
            self.names_max = configuration.producers_names_max;
        }
        if configuration.cluster_version >= IDS_MAX_SINCE {
            self.ids_max =
                Some(if configuration.ids_max > 0 { configuration.ids_max } else { self.names_max });
        }
    }

    /// Whether this is the producer of the leader's own events. The producers' table doesn't have this producer, because nobody
    /// retries its events.
    pub(super) fn is_timers_producer(&self, id: ProducerId) -> bool {
        self.tables.is_some_and(|tables| tables.id == id)
    }

    pub(super) const fn id_limits(&self) -> IdLimits {
        match (self.ids_max, self.names_max as usize) {
            _ if self.has_id_times => IdLimits::ByTime { ids_max: None },
            (Some(max), _) if self.has_sums => IdLimits::ByTime { ids_max: Some(max as usize) },
            // With `ids_max`, one producer can keep that many ids, and half as many rows again remain for the other producers.
            (Some(max), _) => {
                IdLimits::ByCount(CountLimits { rows_max: max as usize * 3 / 2, own_max: max as usize })
            }
            (None, max) => IdLimits::ByCount(CountLimits { rows_max: max, own_max: max.div_ceil(2) }),
        }
    }

    /// True if the names and the next sequences of expired producers are kept (decision 0003). It never becomes false
    /// again.
    pub(super) const fn remembers_names(&self) -> bool {
        self.names_max > 0
    }

    /// True if a producer that was last active at this time is not deleted.
    pub(super) const fn is_known(&self, last_active_ns: u64) -> bool {
        last_active_ns >= self.expiry_floor_ns
    }

    /// True if a producer that was last active at this time has not expired.
    pub(super) fn is_active(&self, last_active_ns: u64) -> bool {
        last_active_ns >= self.oldest_active_ns()
    }

    /// Producers that were last active before this time have expired.
    pub(super) fn oldest_active_ns(&self) -> u64 {
        self.expiry_floor_ns.max(self.log_time_ns.saturating_sub(self.window_ns))
    }
}
