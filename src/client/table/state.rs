//! The rows of the table that a consumer alone writes, as far as it has used them (decision 0028).

use std::collections::HashMap;
use std::fmt;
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
use crate::entry::{KEY_ATTRIBUTE, PARTITIONS, RowChange, checked_events, partitions_in};

/// With more, it forgets all rows whose outputs are acknowledged.
const BYTES_MAX: usize = 64 << 20;
/// After this time, it asks again whether another program has written the table.
const CHECK_NS: u64 = 500 * NS_PER_MS;

/// `None`: the key has no row.
type Value = Option<Box<[u8]>>;

struct Known {
    value: Value,
    /// Of the output that has written it. Zero if it was read.
    sequence: Sequence,
    /// [`Rows::other_writes`] at that time.
    other_writes: u64,
}

fn size_of(key: &[u8], known: &Known) -> usize {
    key.len() + known.value.as_ref().map_or(0, |value| value.len()) + ROW_OVERHEAD_BYTES as usize
}

#[derive(Default)]
struct Partition {
    /// Another worker may have written rows between two openings.
    opening: (ProducerId, Epoch),
    /// The first such output when the attempt began.
    unacknowledged: Sequence,
    rows: HashMap<Box<[u8]>, Known>,
}

struct Rows {
    reader: RowReader,
    partitions: Vec<Partition>,
    bytes: usize,
    bytes_max: usize,
    /// An offset after all openings, and after all writes that are forgotten. `None`: only the leader knows one.
    offset: Option<Offset>,
    /// The cluster has not answered during this attempt.
    failure: Option<Error>,
    /// How often other programs were found to have written the table, up to which event that is known, and when to ask again.
    other_writes: u64,
    checked: (Offset, u64),
    /// The current attempt, and how many of its events follow the last one that has used the state.
    place: (u64, usize),
    /// The puts of that attempt that later events must see.
    pending: HashMap<Box<[u8]>, Value>,
}

pub(in super::super) struct State {
    table: String,
    consumer: String,
    is_shared: bool,
    system: Arc<dyn System>,
    rows: Mutex<Rows>,
}

impl State {
    /// Also returns whether the table has rows.
    pub fn open(
        cluster: &Cluster,
        (consumer, is_shared): (&str, bool),
        table: &str,
    ) -> Result<(Arc<Self>, bool), Error> {
        let mut reader = RowReader::new(cluster)?;
        // Otherwise the first event would show that the client may not read it, or that a node is too old.
        let has_rows = reader.has_rows(table)?;
        if let Some((other, _)) = cluster.find_states("", table)?.iter().find(|(other, _)| other != consumer)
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
            checked: (Offset::ZERO, 0),
            place: (0, 0),
            pending: HashMap::new(),
        });
        let table = table.to_owned();
        let consumer = consumer.to_owned();
        let system = Arc::clone(&cluster.system);
        Ok((Arc::new(Self { table, consumer, is_shared, system, rows }), has_rows))
    }

    fn lock(&self) -> MutexGuard<'_, Rows> {
        self.rows.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[cfg(feature = "internals")]
    pub fn limit(&self, bytes: usize) {
        self.lock().bytes_max = bytes;
    }

    /// An attempt with events of these partitions begins. `find` returns a partition's opening and its first unacknowledged output.
    pub fn begin(
        &self,
        attempt: u64,
        partitions: u64,
        find: impl Fn(usize) -> Option<((ProducerId, Epoch), Sequence)>,
    ) {
        let mut rows = self.lock();
        rows.failure = None;
        rows.place = (attempt, usize::MAX);
        if !rows.pending.is_empty() {
            rows.pending.clear();
        }
        let is_full = rows.bytes > rows.bytes_max;
        for partition in partitions_in(if is_full { u64::MAX } else { partitions }) {
            let Some((opening, unacknowledged)) = find(partition) else { break };
            rows.partitions[partition].unacknowledged = unacknowledged;
            if std::mem::replace(&mut rows.partitions[partition].opening, opening) != opening {
                rows.forget(partition, Sequence(u64::MAX));
            } else if is_full {
                rows.forget(partition, unacknowledged);
            }
        }
    }

    /// `place` has the attempt, and the number of its later events.
    pub fn of_event(
        self: &Arc<Self>,
        event: &StoredEvent<'_>,
        partition: usize,
        place: (u64, usize),
    ) -> StateOfEvent {
        let key = || event.attributes().find(|(name, _)| *name == KEY_ATTRIBUTE).unwrap_or_default().1.into();
        StateOfEvent { state: Arc::clone(self), partition, place, key: self.is_shared.then(key) }
    }

    /// Why the attempt that ends now doesn't count.
    pub fn take_failure(&self) -> Option<Error> {
        self.lock().failure.take()
    }
}

impl Rows {
    fn get(&mut self, state: &State, partition: usize, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let now_ns = state.system.now_ns();
        if now_ns >= self.checked.1 {
            let (written, committed) = self.reader.find_other_write(&state.table, &state.consumer)?;
            if written == Offset::ZERO && self.checked.0 == Offset::ZERO {
                warn(format_args!(
                    "warning: the leader is too old to tell the consumer '{}' of other programs that write its state; upgrade the nodes",
                    state.consumer
                ));
            }
            if written > self.checked.0 {
                self.other_writes += 1;
                self.offset = None;
            }
            self.checked = (committed, now_ns + CHECK_NS);
        }
        let Partition { rows, unacknowledged, .. } = &self.partitions[partition];
        if let Some(known) = rows.get(key) {
            if known.other_writes == self.other_writes || known.sequence >= *unacknowledged {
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
        let known = Known { value: value.map(Box::from), sequence, other_writes: self.other_writes };
        self.bytes += size_of(key, &known);
        let rows = &mut self.partitions[partition].rows;
        match rows.get_mut(key) {
            Some(old) => self.bytes -= size_of(key, &std::mem::replace(old, known)),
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
    place: (u64, usize),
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
        rows.failure.clone().map_or(Ok(()), Err)?;
        rows.get(&self.state, self.partition, key).inspect_err(|error| rows.failure = Some(error.clone()))
    }

    pub fn put(&self, row: RowChange<'_>) -> Result<(), Error> {
        let mut rows = self.lock_for(row.key)?;
        // The last event finds its own puts in its outputs.
        if self.place.1 > 0 {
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
        if self.place.0 != rows.place.0 {
            return Err(Error::NotBegun);
        }
        if self.place.1 > rows.place.1 {
            return Err(Error::BadName(format!(
                "a later event of the batch has used the state '{}' already; get and put for one event after the other",
                self.table()
            )));
        }
        rows.place = self.place;
        Ok(rows)
    }

    /// Otherwise two partitions could use one row.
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
