//! The last batches of each idempotent producer, as far as this gateway has sent them.
//!
//! `repeats.rs` must know whether a batch equals the batch that is stored under its sequences. A search in the log is slow, and
//! fails after retention. So the gateway remembers checksums, in memory only. When a producer closes, its history moves to
//! `ClosedProducers`, which forgets the older half whenever the newer half is full.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::kafka::wire::{Checksum, Records};

/// Kafka also remembers five batches of a producer, so no idempotent client has more in flight.
const RECENT_MAX: usize = 5;
/// A gateway remembers at least this many closed producers, and at most twice as many.
const CLOSED_MAX: usize = 10_000;

struct SentBatch {
    sequences: Range<u64>,
    checksum: Checksum,
    base_timestamp_ms: i64,
}

/// A producer's last batches, without gaps.
type History = VecDeque<SentBatch>;

/// The histories by the cluster's ids of their producers. A name that is deleted and opened again has a new id.
#[derive(Default)]
pub struct ClosedProducers {
    newer: HashMap<u64, History>,
    older: HashMap<u64, History>,
}

/// The history of an open producer. It outlasts the producer, and also retention.
#[derive(Default)]
pub struct Recent {
    history: History,
    /// The cluster's producer id, under which `drop` moves the history to `closed`.
    id: u64,
    /// The sequence after the batches that are certainly stored.
    stored_end: u64,
    /// `None`: the producer is not idempotent, or its id is unknown.
    closed: Option<Arc<Mutex<ClosedProducers>>>,
}

impl Recent {
    /// `next_sequence` is the one that the cluster expects.
    pub fn reopen(closed: &Arc<Mutex<ClosedProducers>>, id: u64, next_sequence: u64) -> Self {
        let mut all = closed.lock();
        let older = all.older.remove(&id);
        let mut history = all.newer.remove(&id).or(older).unwrap_or_default();
        // The cluster can have lost batches, and another gateway can have stored later ones.
        history.retain(|batch| batch.sequences.end <= next_sequence);
        if history.back().is_some_and(|last| last.sequences.end < next_sequence) {
            history.clear();
        }
        Self { history, id, stored_end: next_sequence, closed: Some(Arc::clone(closed)) }
    }

    /// Whether other batches had these sequences, or they are too old to be repeated.
    pub fn rules_out(&self, sequences: &Range<u64>) -> bool {
        let is_covered = self.history.front().is_some_and(|oldest| oldest.sequences.start <= sequences.start);
        (is_covered || self.history.len() == RECENT_MAX)
            && self.history.iter().all(|sent| sent.sequences != *sequences)
    }

    /// `None`: the history has no batch with these sequences.
    pub fn compare(&self, sequences: &Range<u64>, records: &Records<'_>) -> Option<Difference> {
        let sent = self.history.iter().find(|sent| sent.sequences == *sequences)?;
        Some(if !sent.checksum.matches(records) {
            Difference::Records
        } else if sent.base_timestamp_ms != records.base_timestamp_ms {
            Difference::Timestamps
        } else {
            Difference::None
        })
    }

    pub fn note_acknowledged(&mut self, last_sequence: u64) {
        self.stored_end = self.stored_end.max(last_sequence + 1);
    }

    pub fn add(&mut self, sequences: Range<u64>, records: &Records<'_>) {
        let batches = &mut self.history;
        assert!(
            batches.back().is_none_or(|last| sequences.start <= last.sequences.end),
            "no sequence is left out"
        );
        if batches.len() == RECENT_MAX {
            batches.pop_front();
        }
        batches.push_back(SentBatch {
            sequences,
            checksum: records.checksum(),
            base_timestamp_ms: records.base_timestamp_ms,
        });
    }
}

impl Drop for Recent {
    fn drop(&mut self) {
        let Some(mut all) = self.closed.as_ref().map(|closed| closed.lock()) else { return };
        // In place of a batch in flight, another gateway may have stored other records.
        self.history.retain(|batch| batch.sequences.end <= self.stored_end);
        if all.newer.len() >= CLOSED_MAX {
            all.older = std::mem::take(&mut all.newer);
        }
        all.newer.insert(self.id, std::mem::take(&mut self.history));
    }
}

/// How a batch differs from the stored one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Difference {
    None,
    Timestamps,
    Records,
}

#[cfg(test)]
mod tests {
    use tercet_core::base::clock::NS_PER_MS;

    use super::{Arc, Difference, Recent, Records};
    use crate::kafka::wire::{Batch, BatchWriter, REQUEST_BYTES_MAX, Record};

    fn encode(value: &[u8], time_ms: u64) -> Vec<u8> {
        let mut writer = BatchWriter::default();
        writer.push(1, &Record::of_event(time_ms * NS_PER_MS, value, std::iter::empty()));
        writer.finish()
    }

    /// The same batch with Snappy. `wire/batch.rs` shows the places of the fields.
    fn compress(plain: &[u8]) -> Vec<u8> {
        let mut batch = plain[..61].to_vec();
        batch.extend(snap::raw::Encoder::new().compress_vec(&plain[61..]).unwrap());
        batch[22] = 2;
        let length = batch.len() as u32 - 12;
        batch[8..12].copy_from_slice(&length.to_be_bytes());
        let checksum = crc32c::crc32c(&batch[21..]);
        batch[17..21].copy_from_slice(&checksum.to_be_bytes());
        batch
    }

    fn decode(batch: &[u8]) -> Records<'_> {
        Batch::decode(batch).unwrap().records(0, REQUEST_BYTES_MAX).unwrap()
    }

    #[test]
    fn batches_of_a_closed_producer_are_recognized() {
        for stored in [encode(b"a", 1), compress(&encode(b"a", 1))] {
            let closed = Arc::default();
            let mut recent = Recent::reopen(&closed, 7, 1);
            recent.add(1..2, &decode(&stored));
            recent.note_acknowledged(1);
            drop(recent);
            let recent = Recent::reopen(&closed, 7, 2);
            for (batch, expected) in [
                (encode(b"a", 1), Difference::None),
                (encode(b"a", 2), Difference::Timestamps),
                (encode(b"b", 1), Difference::Records),
            ] {
                assert_eq!(recent.compare(&(1..2), &decode(&batch)), Some(expected));
                assert_eq!(recent.compare(&(1..2), &decode(&compress(&batch))), Some(expected));
            }
        }
    }
}
