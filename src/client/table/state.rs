//! A cache of the table that a consumer alone writes: its *state* (decision 0028).
//!
//! A read from the cluster for each event would be slow, and would lack the puts that aren't written yet. So the cache keeps each row
//! that was read, or put by a committed attempt. Puts of the current attempt stay apart, because the attempt can fail.
//!
//! A cached row can become wrong in two ways. Another worker may have had its partition, so a new opening drops the partition's rows.
//! Or another program writes the table, so reads ask the leader for such writes twice a second. A full cache drops all rows except
//! those with unacknowledged puts. This file never writes to the cluster.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::read::RowReader;
use crate::base::clock::NS_PER_MS;
use crate::base::ids::{Epoch, Offset, ProducerId, Sequence};
use crate::base::limits::ROW_OVERHEAD_BYTES;
use crate::client::cluster::Cluster;
use crate::client::error::Error;
use crate::client::error::warn::warn;
use crate::client::subscriber::StoredEvent;
use crate::client::system::System;
use crate::entry::{KEY_ATTRIBUTE, PARTITIONS, RETRY_SUFFIX, RowChange, checked_events, partitions_in};

/// Above this size, the cache forgets all rows whose outputs are acknowledged.
const BYTES_MAX: usize = 64 << 20;
/// After this time, the cache asks again whether another program has written the table.
const CHECK_NS: u64 = 500 * NS_PER_MS;

/// `None`: the key has no row.
type Value = Option<Box<[u8]>>;

struct CachedRow {
    value: Value,
    /// The sequence of the output that has written the row. Zero if the row was read.
    sequence: Sequence,
    /// The value of `Rows::other_writes` when the row was cached. If that has grown since, the row may be outdated.
    other_writes: u64,
}

fn size_of(key: &[u8], known: &CachedRow) -> usize {
    key.len() + known.value.as_ref().map_or(0, |value| value.len()) + ROW_OVERHEAD_BYTES as usize
}

/// Identifies one opening of a partition.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(in super::super) struct Opening {
    pub producer_id: ProducerId,
    pub epoch: Epoch,
}

/// Identifies one event of an attempt.
#[derive(Clone, Copy, Default)]
pub(in super::super) struct PlaceInAttempt {
    pub attempt: u64,
    /// How many events of the batch follow this event.
    pub later_events: usize,
}

#[derive(Default)]
struct Partition {
    /// Another worker may have written rows between two openings.
    opening: Opening,
    /// The first unacknowledged output when the attempt began.
    unacknowledged: Sequence,
    rows: HashMap<Box<[u8]>, CachedRow>,
}

struct Rows {
    reader: RowReader,
    partitions: Vec<Partition>,
    bytes: usize,
    bytes_max: usize,
    /// Reads must include this offset, which follows all openings and all puts that the cache has dropped. `None`: ask the leader.
    offset: Option<Offset>,
    /// The cluster has not answered during this attempt.
    failure: Option<Error>,
    /// How often a check has found that other programs may have written the table.
    other_writes: u64,
    /// The last event that this count includes.
    checked_until: Offset,
    next_check_ns: u64,
    /// The last event of the current attempt that has used the state.
    place: PlaceInAttempt,
    /// The puts of that attempt that later events must see.
    pending: HashMap<Box<[u8]>, Value>,
}

pub(in super::super) struct State {
    table: String,
    consumer: String,
    is_shared: bool,
    has_warned_of_retry: AtomicBool,
    system: Arc<dyn System>,
    rows: Mutex<Rows>,
}

pub(in super::super) struct OpenedState {
    pub state: Arc<State>,
    pub has_rows: bool,
}

impl State {
    pub fn open(
        cluster: &Cluster,
        consumer: &str,
        is_shared: bool,
        table: &str,
    ) -> Result<OpenedState, Error> {
        let mut reader = RowReader::new(cluster)?;
        // This read also fails early if the client may not read the table.
        let has_rows = reader.has_rows(table)?;
        let owners = cluster.list_state_owners("", table)?;
        if let Some(other) =
            owners.iter().map(|owner| owner.consumer.as_str()).find(|other| *other != consumer)
        {
            warn(format_args!(
                "warning: the consumers '{consumer}' and '{other}' have the same table '{table}' as their state, so its rows can be \
                 wrong; use one table for each, or delete the old consumer"
            ));
        }
        let rows = Mutex::new(Rows {
            reader,
            partitions: (0..PARTITIONS).map(|_| Partition::default()).collect(),
            bytes: 0,
            bytes_max: BYTES_MAX,
            offset: None,
            failure: None,
            other_writes: 0,
            checked_until: Offset::ZERO,
            next_check_ns: 0,
            place: PlaceInAttempt::default(),
            pending: HashMap::new(),
        });
        let table = table.to_owned();
        let consumer = consumer.to_owned();
        let system = Arc::clone(&cluster.system);
        let has_warned_of_retry = AtomicBool::new(false);
        let state = Arc::new(Self { table, consumer, is_shared, has_warned_of_retry, system, rows });
        Ok(OpenedState { state, has_rows })
    }

    fn lock(&self) -> MutexGuard<'_, Rows> {
        self.rows.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[cfg(feature = "internals")]
    pub fn limit(&self, bytes: usize) {
        self.lock().bytes_max = bytes;
    }

    /// An attempt with events of these partitions begins. `find` returns a partition's opening and its first unacknowledged output.
    pub fn begin(&self, attempt: u64, partitions: u64, find: impl Fn(usize) -> Option<(Opening, Sequence)>) {
        let mut rows = self.lock();
        rows.failure = None;
        // `usize::MAX` is before the first event of any batch, so each event may still use the state.
        rows.place = PlaceInAttempt { attempt, later_events: usize::MAX };
        if !rows.pending.is_empty() {
            rows.pending.clear();
        }
        let is_full = rows.bytes > rows.bytes_max;
        // The set has one bit for each partition, so `u64::MAX` selects all.
        for partition in partitions_in(if is_full { u64::MAX } else { partitions }) {
            let Some((opening, unacknowledged)) = find(partition) else { break };
            rows.partitions[partition].unacknowledged = unacknowledged;
            if std::mem::replace(&mut rows.partitions[partition].opening, opening) != opening {
                // Each sequence is below this one, so all rows of the partition are dropped.
                rows.forget(partition, Sequence(u64::MAX));
            } else if is_full {
                rows.forget(partition, unacknowledged);
            }
        }
    }

    /// The access of one event to the rows of its partition.
    pub fn of_event(
        self: &Arc<Self>,
        event: &StoredEvent<'_>,
        partition: usize,
        place: PlaceInAttempt,
    ) -> StateOfEvent {
        self.warn_of_retry(event);
        let key = || {
            let (_, key) = event.attributes().find(|(name, _)| *name == KEY_ATTRIBUTE).unwrap_or_default();
            key.into()
        };
        StateOfEvent { state: Arc::clone(self), partition, place, key: self.is_shared.then(key) }
    }

    /// The log has a retried event twice. The consumer can't know whether its rows include the original, so it only warns.
    fn warn_of_retry(&self, event: &StoredEvent<'_>) {
        let Some(failed) = event.producer.strip_suffix(RETRY_SUFFIX) else { return };
        if !self.has_warned_of_retry.swap(true, Ordering::Relaxed) {
            warn(format_args!(
                "warning: the event at offset {} repeats a dead letter of '{failed}'. If consumer '{}' has handled the original \
                 successfully, for example in a replay, its state '{}' counts the event twice; then skip events with the attribute \
                 `tercet.dead_letter`. Further retried events get no warning",
                event.offset, self.consumer, self.table
            ));
        }
    }

    /// Why the attempt that ends now doesn't count.
    pub fn take_failure(&self) -> Option<Error> {
        self.lock().failure.take()
    }
}

impl Rows {
    fn get(&mut self, state: &State, partition: usize, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let now_ns = state.system.now_ns();
        if now_ns >= self.next_check_ns {
            let other_write = self.reader.fetch_other_write(&state.table, &state.consumer)?;
            if other_write.written > self.checked_until {
                // All cached rows now count as outdated, and the next read asks the leader.
                self.other_writes += 1;
                self.offset = None;
            }
            self.checked_until = other_write.committed;
            self.next_check_ns = now_ns + CHECK_NS;
        }
        let Partition { rows, unacknowledged, .. } = &self.partitions[partition];
        if let Some(known) = rows.get(key) {
            let is_fresh = known.other_writes == self.other_writes;
            // The cluster may not have an unacknowledged put yet, so a read can't replace its value.
            if is_fresh || known.sequence >= *unacknowledged {
                return Ok(known.value.as_deref().map(<[u8]>::to_vec));
            }
            // The read must include this consumer's own put.
            self.offset = self.offset.filter(|_| known.sequence == Sequence::ZERO);
        }

        let (row, offset) = self.reader.get(&state.table, key, self.offset)?;
        self.offset.get_or_insert(offset);
        let value = row.map(|row| row.value);
        self.remember(partition, key, value.as_deref(), Sequence::ZERO);
        Ok(value)
    }

    fn remember(&mut self, partition: usize, key: &[u8], value: Option<&[u8]>, sequence: Sequence) {
        let known = CachedRow { value: value.map(Box::from), sequence, other_writes: self.other_writes };
        self.bytes += size_of(key, &known);
        let rows = &mut self.partitions[partition].rows;
        match rows.get_mut(key) {
            Some(old) => {
                self.bytes -= size_of(key, old);
                *old = known;
            }
            None => drop(rows.insert(key.into(), known)),
        }
    }

    /// Forgets the rows that were read, or written before this output.
    fn forget(&mut self, partition: usize, before: Sequence) {
        let forgotten = self.partitions[partition].rows.extract_if(|_, known| known.sequence < before);
        self.bytes -= forgotten.map(|(key, known)| size_of(&key, &known)).sum::<usize>();
        self.offset = None;
    }
}

/// The state as one event may use it.
pub(in super::super) struct StateOfEvent {
    state: Arc<State>,
    partition: usize,
    place: PlaceInAttempt,
    /// In a shared consumer: the event's key. It is empty if the event has none.
    key: Option<Box<[u8]>>,
}

impl StateOfEvent {
    pub fn table(&self) -> &str {
        &self.state.table
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let mut rows = self.lock_for(key)?;
        if let Some(value) = rows.pending.get(key) {
            return Ok(value.as_deref().map(<[u8]>::to_vec));
        }
        // After one failed read, the attempt doesn't count, so further reads don't wait for the cluster again.
        rows.failure.clone().map_or(Ok(()), Err)?;
        rows.get(&self.state, self.partition, key).inspect_err(|error| rows.failure = Some(error.clone()))
    }

    pub fn put(&self, row: RowChange<'_>) -> Result<(), Error> {
        let mut rows = self.lock_for(row.key)?;
        // The last event finds its own puts in its outputs.
        if self.place.later_events > 0 {
            rows.pending.insert(row.key.into(), row.value.map(Box::from));
        }
        Ok(())
    }

    /// These encoded outputs will be written.
    pub fn note_outputs(&self, outputs: &[u8]) {
        let mut rows = self.state.lock();
        for event in checked_events(outputs) {
            if let Some(row) = event.row().filter(|row| row.table == self.table()) {
                rows.remember(self.partition, row.key, row.value, event.sequence);
            }
        }
    }

    /// A crash can come between the events of a batch. So no event may depend on a later one, or change what that one has read.
    fn lock_for(&self, key: &[u8]) -> Result<MutexGuard<'_, Rows>, Error> {
        self.check_key(key)?;
        let mut rows = self.state.lock();
        if self.place.attempt != rows.place.attempt {
            return Err(Error::NotBegun);
        }
        if self.place.later_events > rows.place.later_events {
            return Err(Error::BadName(format!(
                "a later event of the batch has used the state '{}' already; get and put for one event after the other",
                self.table()
            )));
        }
        rows.place = self.place;
        Ok(rows)
    }

    /// In a shared consumer, a row's key must belong to the event's key. Otherwise two partitions could use one row.
    pub fn check_key(&self, key: &[u8]) -> Result<(), Error> {
        let owner = key.split(|byte| *byte == b'|').next().unwrap_or_default();
        let Some(own) = self.key.as_deref().filter(|own| own.is_empty() || *own != owner) else {
            return super::check_key(key);
        };
        if !own.is_empty() {
            super::check_key(key)?;
        }
        let shown =
            |key: &[u8]| String::from_utf8_lossy(&key[..key.len().min(60)]).escape_debug().to_string();
        let advice = match own {
            [] => "the event has no key, so it can't use the state of a shared consumer".to_owned(),
            _ if own.contains(&b'|') => {
                "the event's key contains '|', so it can't use the state of a shared consumer; publish it with '%7C' instead".to_owned()
            }
            _ => format!(
                "in a shared consumer, a key up to its first '|' must be that of the event, '{}'",
                shown(own)
            ),
        };
        Err(Error::BadName(format!("bad key '{}' for the table '{}': {advice}", shown(key), self.table())))
    }
}

impl fmt::Debug for StateOfEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.table())
    }
}
