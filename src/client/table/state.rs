//! A cache of the table that a consumer alone writes: its *state* (decision 0028).
//!
//! A read from the cluster for each event would be slow, and would lack the puts that aren't written yet. So the cache keeps each row
//! that was read, or put by a committed attempt. Puts of the current attempt stay apart, because the attempt can fail.
//!
//! Other workers, and an operator's correction, write a partition's rows only between two of its openings. So a new opening drops those
//! rows. A full cache drops all rows except those with unacknowledged puts. This file never writes to the cluster.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tercet_core::base::ids::{Epoch, Offset, ProducerId, Sequence};
use tercet_core::base::limits::ROW_OVERHEAD_BYTES;
use tercet_core::base::text::shown;
use tercet_core::entry::{KEY_ATTRIBUTE, PARTITIONS, RowChange, checked_events, partitions_in};

use super::read::RowReader;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::subscriber::StoredEvent;

/// Above this size, the cache forgets all rows whose outputs are acknowledged.
const BYTES_MAX: usize = 64 << 20;

/// `None`: the key has no row.
type Value = Option<Box<[u8]>>;

struct CachedRow {
    value: Value,
    /// The sequence of the output that has written the row. Zero if the row was read.
    sequence: Sequence,
}

fn size_of(key: &[u8], known: &CachedRow) -> usize {
    key.len() + known.value.as_ref().map_or(0, |value| value.len()) + ROW_OVERHEAD_BYTES as usize
}

/// Identifies one opening of a partition.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Opening {
    pub producer_id: ProducerId,
    pub epoch: Epoch,
}

/// Identifies one event of an attempt.
#[derive(Clone, Copy, Default)]
pub(crate) struct PlaceInAttempt {
    pub attempt: u64,
    /// How many events of the batch follow this event.
    pub later_events: usize,
}

#[derive(Default)]
struct Partition {
    /// Another worker may have written rows between two openings.
    opening: Opening,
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
    /// The last event of the current attempt that has used the state.
    place: PlaceInAttempt,
    /// The puts of that attempt that later events must see.
    pending: HashMap<Box<[u8]>, Value>,
}

pub(crate) struct State {
    table: String,
    is_shared: bool,
    rows: Mutex<Rows>,
}

impl State {
    pub fn open(cluster: &Cluster, is_shared: bool, table: &str) -> Result<Arc<Self>, Error> {
        let mut reader = RowReader::new(cluster)?;
        // This read fails early if the client may not read the table.
        reader.has_rows(table)?;
        let rows = Mutex::new(Rows {
            reader,
            partitions: (0..PARTITIONS).map(|_| Partition::default()).collect(),
            bytes: 0,
            bytes_max: BYTES_MAX,
            offset: None,
            failure: None,
            place: PlaceInAttempt::default(),
            pending: HashMap::new(),
        });
        Ok(Arc::new(Self { table: table.to_owned(), is_shared, rows }))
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
        let key = || {
            let (_, key) = event.attributes().find(|(name, _)| *name == KEY_ATTRIBUTE).unwrap_or_default();
            key.into()
        };
        StateOfEvent { state: Arc::clone(self), partition, place, key: self.is_shared.then(key) }
    }

    /// Why the attempt that ends now doesn't count.
    pub fn take_failure(&self) -> Option<Error> {
        self.lock().failure.take()
    }
}

impl Rows {
    fn get(&mut self, state: &State, partition: usize, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        if let Some(known) = self.partitions[partition].rows.get(key) {
            return Ok(known.value.as_deref().map(<[u8]>::to_vec));
        }
        let (row, offset) = self.reader.get(&state.table, key, self.offset)?;
        self.offset.get_or_insert(offset);
        let value = row.map(|row| row.value);
        self.remember(partition, key, value.as_deref(), Sequence::ZERO);
        Ok(value)
    }

    fn remember(&mut self, partition: usize, key: &[u8], value: Option<&[u8]>, sequence: Sequence) {
        let known = CachedRow { value: value.map(Box::from), sequence };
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
pub(crate) struct StateOfEvent {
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

    pub fn is_cached(&self, key: &[u8]) -> bool {
        let rows = self.state.lock();
        rows.pending.contains_key(key) || rows.partitions[self.partition].rows.contains_key(key)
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
    /// The rule ignores the keys, so a wrong handler fails in its first test, and not when two events first share a key.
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
