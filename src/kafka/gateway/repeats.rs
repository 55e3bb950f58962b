//! Whether a batch with known sequences is the batch that was stored under them. Otherwise its records would be lost in silence.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use crate::client::{Cluster, Error, StartAt, StoredEvent};
use crate::kafka::wire::{Record, Records};

/// As in Kafka. So no client has more batches in flight.
const RECENT_MAX: usize = 5;
/// The longest search for the stored records.
const SEARCH_MAX: Duration = Duration::from_secs(2);

/// The sequences and checksums of a producer's last batches, without gaps.
#[derive(Default)]
pub struct Recent(VecDeque<(Range<u64>, u32)>);

impl Recent {
    pub fn add(&mut self, sequences: Range<u64>, checksum: u32) {
        assert!(self.0.back().is_none_or(|(last, _)| sequences.start <= last.end), "no sequence is left out");
        if self.0.len() == RECENT_MAX {
            self.0.pop_front();
        }
        self.0.push_back((sequences, checksum));
    }

    /// Whether they show which batch had this sequence, or that it is too old to be repeated.
    pub fn cover(&self, sequence: u64) -> bool {
        self.0.len() == RECENT_MAX || self.0.front().is_some_and(|(oldest, _)| oldest.start <= sequence)
    }

    /// The checksum of the batch with exactly these sequences.
    pub fn find(&self, sequences: &Range<u64>) -> Option<u32> {
        self.0.iter().find(|(known, _)| known == sequences).map(|(_, checksum)| *checksum)
    }
}

/// The events that the cluster has under the sequences of a batch.
pub struct Stored<'a> {
    pub producer: &'a str,
    pub topic: &'a str,
    pub sequences: Range<u64>,
    /// That of the first one. `None`: the cluster has forgotten it.
    pub offset: Option<u64>,
}

impl Stored<'_> {
    /// Compares those that retention has left. `None`: the search has found none.
    pub fn equal(&self, cluster: &Cluster, records: &Records<'_>) -> Result<Option<bool>, Error> {
        let deadline = cluster.now() + SEARCH_MAX;
        let end = cluster.last_offset()?.unwrap_or(0) + 1;
        let mut subscriber =
            match self.offset.map(|offset| cluster.subscribe(StartAt::Offset(offset), self.topic)) {
                None | Some(Err(Error::Trimmed { .. })) => cluster.subscribe_after_gaps(self.topic)?,
                Some(opened) => opened?,
            };
        subscriber.end_before(end);
        let (mut records, mut result) =
            (self.sequences.clone().zip(records.iter().map_while(Result::ok)), None);
        while let Some(left) = deadline.checked_sub(cluster.now())
            && let Some(event) = subscriber.next(left)?
        {
            if event.producer != self.producer || event.sequence < self.sequences.start {
                continue;
            }
            let Some((sequence, record)) = records.find(|(sequence, _)| *sequence == event.sequence) else {
                break;
            };
            result = Some(is_same(&event, &record));
            if result == Some(false) || sequence + 1 == self.sequences.end {
                break;
            }
        }
        Ok(result)
    }
}

fn is_same(event: &StoredEvent<'_>, record: &Record<'_>) -> bool {
    event.body == record.value.unwrap_or_default()
        && record.attributes().eq(event.attributes().map(|(name, value)| (name.into(), value)))
}
