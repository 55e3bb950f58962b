//! The rows of the table that a consumer alone writes, as far as it has used them (decision 0028).

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::base::ids::{Epoch, Offset, ProducerId, Sequence};
use crate::base::limits::ROW_OVERHEAD_BYTES;
use crate::client::cluster::Cluster;
use crate::client::error::Error;
use crate::client::system::System;
use crate::client::table::RowReader;
use crate::client::warn::warn;
use crate::entry::{PARTITIONS, checked_events};

/// With more, it forgets all rows whose outputs are acknowledged.
const BYTES_MAX: usize = 64 << 20;

struct Known {
    /// `None`: the key has no row.
    value: Option<Box<[u8]>>,
    /// Of the output that has written it. Zero if it was read.
    sequence: Sequence,
}

fn size_of(key: &[u8], known: &Known) -> usize {
    key.len() + known.value.as_ref().map_or(0, |value| value.len()) + ROW_OVERHEAD_BYTES as usize
}

#[derive(Default)]
struct Partition {
    /// Another program may have written rows between two openings.
    opening: (ProducerId, Epoch),
    rows: HashMap<Box<[u8]>, Known>,
}

pub(super) struct Rows {
    reader: RowReader,
    partitions: Vec<Partition>,
    bytes: usize,
    pub(super) bytes_max: usize,
    /// An offset after all openings, and after all outputs that are forgotten. `None`: only the leader knows one.
    offset: Option<Offset>,
    /// The cluster has not answered during this attempt.
    failure: Option<Error>,
}

/// Clones share the rows.
#[derive(Clone)]
pub(super) struct State {
    table: Arc<str>,
    system: Arc<dyn System>,
    rows: Arc<Mutex<Rows>>,
}

impl State {
    pub fn open(cluster: &Cluster, consumer: &str, table: &str) -> Result<Self, Error> {
        let (mut reader, partitions) =
            (RowReader::new(cluster)?, (0..PARTITIONS).map(|_| Partition::default()).collect());
        // Otherwise the first event would show that the client may not read it, or that a node is too old.
        reader.get(table, b"?", None)?;
        if let Some((other, _)) = cluster.find_states("", table)?.iter().find(|(other, _)| other != consumer)
        {
            warn(format_args!(
                "warning: the consumers '{consumer}' and '{other}' have the same table '{table}' as their state, so its rows can be \
                 wrong; use one table for each, or delete the old consumer"
            ));
        }
        let rows = Rows { reader, partitions, bytes: 0, bytes_max: BYTES_MAX, offset: None, failure: None };
        Ok(Self {
            table: table.into(),
            system: Arc::clone(&cluster.system),
            rows: Arc::new(Mutex::new(rows)),
        })
    }

    pub fn table(&self) -> &str {
        &self.table
    }

    pub fn unix_ns(&self) -> u64 {
        self.system.unix_ns()
    }

    pub fn lock(&self) -> MutexGuard<'_, Rows> {
        self.rows.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// An attempt begins. `unacknowledged` returns the first such output of a partition.
    pub fn begin(
        &self,
        partition: usize,
        opening: (ProducerId, Epoch),
        unacknowledged: impl Fn(usize) -> Sequence,
    ) {
        let mut rows = self.lock();
        rows.failure = None;
        if std::mem::replace(&mut rows.partitions[partition].opening, opening) != opening {
            rows.forget(partition, Sequence(u64::MAX));
        }
        if rows.bytes > rows.bytes_max {
            (0..PARTITIONS).for_each(|partition| rows.forget(partition, unacknowledged(partition)));
        }
    }

    pub fn get(&self, partition: usize, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let rows = &mut *self.lock();
        if let Some(known) = rows.partitions[partition].rows.get(key) {
            return Ok(known.value.as_deref().map(<[u8]>::to_vec));
        }
        rows.failure.clone().map_or(Ok(()), Err)?;
        let answer = rows.reader.get(&self.table, key, rows.offset);
        let (row, offset) = answer.inspect_err(|error| rows.failure = Some(error.clone()))?;
        rows.offset.get_or_insert(offset);
        let value = row.map(|row| row.value);
        rows.remember(
            partition,
            key,
            Known { value: value.as_deref().map(Box::from), sequence: Sequence::ZERO },
        );
        Ok(value)
    }

    /// Why the attempt that ends now doesn't count.
    pub fn take_failure(&self) -> Option<Error> {
        self.lock().failure.take()
    }

    /// These encoded outputs will be written.
    pub fn note_outputs(&self, partition: usize, outputs: &[u8]) {
        let mut rows = self.lock();
        for event in checked_events(outputs) {
            if let Some(row) = event.row().filter(|row| row.table == &*self.table) {
                rows.remember(
                    partition,
                    row.key,
                    Known { value: row.value.map(Box::from), sequence: event.sequence },
                );
            }
        }
    }
}

impl Rows {
    fn remember(&mut self, partition: usize, key: &[u8], known: Known) {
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

/// The state as one attempt may use it.
#[derive(Clone)]
pub(super) struct StateOfEvent {
    pub state: State,
    pub partition: usize,
    /// In a shared consumer: the event's key. It is empty if the event has none.
    pub key: Option<Box<[u8]>>,
}

impl StateOfEvent {
    /// Otherwise two partitions could use one row.
    pub fn check_key(&self, key: &[u8]) -> Result<(), Error> {
        let owner = key.split(|byte| *byte == b'|').next().unwrap_or_default();
        let Some(own) = self.key.as_deref().filter(|own| own.is_empty() || *own != owner) else {
            return Ok(());
        };
        let shown =
            |key: &[u8]| String::from_utf8_lossy(&key[..key.len().min(60)]).escape_debug().to_string();
        let advice = match own {
            [] => "the event has no key, so it can't use the state of a shared consumer".to_owned(),
            _ if own.contains(&b'|') => {
                "the event's key contains '|', so it can't use the state of a shared consumer".to_owned()
            }
            _ => format!(
                "in a shared consumer, a key up to its first '|' must be that of the event, '{}'",
                shown(own)
            ),
        };
        Err(Error::BadName(format!(
            "bad key '{}' for the table '{}': {advice}",
            shown(key),
            self.state.table()
        )))
    }
}

impl fmt::Debug for StateOfEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.state.table())
    }
}
