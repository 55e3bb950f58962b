//! Whether a batch with known sequences is the batch that was stored under them.
//!
//! The cluster knows only sequences, and would drop other records in silence. Clients send such records when they forget a topic, and
//! begin at sequence 0 again. But after a wrong refusal, a client stores its records twice. So the gateway compares the batch: with the
//! checksums that it remembers, or else with the log. Without either, it refuses a first batch. A later one is a repetition, unless a
//! refusal has come before it.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::account::{Account, Needs};
use super::log::warn;
use super::produce::with_event;
use super::producers::Producer;
use super::{Gateway, count};
use crate::client::{Cluster, Error, StartAt, StoredEvent};
use crate::kafka::wire::{Record, Records};

/// As in Kafka. So no client has more batches in flight.
const RECENT_MAX: usize = 5;
/// A gateway remembers at least this many closed producers, and at most twice as many.
const CLOSED_MAX: usize = 10_000;
/// The longest search for the stored records.
const SEARCH_MAX: Duration = Duration::from_secs(2);

#[derive(Clone)]
struct SentBatch {
    sequences: Range<u64>,
    checksum: u32,
    base_timestamp_ms: i64,
}

#[derive(Default)]
struct History {
    /// The last ones, without gaps.
    batches: VecDeque<SentBatch>,
    /// A batch was refused, so the next ones can have new records too.
    has_restarted: bool,
}

/// The histories by the names of their producers.
#[derive(Default)]
pub struct ClosedProducers {
    newer: HashMap<String, History>,
    older: HashMap<String, History>,
}

/// The history of an open producer. It outlasts the producer, and also retention.
#[derive(Default)]
pub struct Recent {
    history: History,
    name: String,
    /// `None`: the producer is not idempotent.
    closed: Option<Arc<Mutex<ClosedProducers>>>,
}

impl Recent {
    /// `next_sequence` is the one that the cluster expects.
    pub fn reopen(closed: &Arc<Mutex<ClosedProducers>>, name: &str, next_sequence: u64) -> Self {
        let mut all = closed.lock();
        let older = all.older.remove(name);
        let mut history = all.newer.remove(name).or(older).filter(|_| next_sequence > 1).unwrap_or_default();
        // Batches in flight can be lost, and another gateway can have stored later ones.
        history.batches.retain(|batch| batch.sequences.end <= next_sequence);
        if history.batches.back().is_some_and(|last| last.sequences.end < next_sequence) {
            history.batches.clear();
        }
        Self { history, name: name.to_owned(), closed: Some(Arc::clone(closed)) }
    }

    pub fn add(&mut self, sequences: Range<u64>, records: &Records<'_>) {
        let batches = &mut self.history.batches;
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
        if all.newer.len() >= CLOSED_MAX {
            all.older = std::mem::take(&mut all.newer);
        }
        all.newer.insert(std::mem::take(&mut self.name), std::mem::take(&mut self.history));
    }
}

impl History {
    /// Whether it shows which batch had this sequence, or that it is too old to be repeated.
    fn covers(&self, sequence: u64) -> bool {
        self.batches.len() == RECENT_MAX
            || self.batches.front().is_some_and(|oldest| oldest.sequences.start <= sequence)
    }
}

/// A batch whose first sequence the cluster has already.
pub struct KnownSequences<'a> {
    pub topic: &'a str,
    pub sequences: Range<u64>,
    pub records: &'a Records<'a>,
    /// Its client keeps the timestamps of a batch that it repeats.
    pub repeats_timestamps: bool,
}

impl KnownSequences<'_> {
    /// After an error, the client must send the batch again.
    pub fn is_repeated(
        &self,
        gateway: &Gateway,
        account: &Account,
        producer: &mut Producer,
    ) -> Result<bool, Error> {
        assert!(self.sequences.start < producer.next_sequence, "the cluster has its first sequence");
        let is_repeated = self.decide(gateway, account, producer)?;
        producer.recent.history.has_restarted |= !is_repeated;
        Ok(is_repeated)
    }

    fn decide(&self, gateway: &Gateway, account: &Account, producer: &mut Producer) -> Result<bool, Error> {
        let history = &producer.recent.history;
        let has_restarted = history.has_restarted;
        let may_be_new = self.sequences.start == 1 || has_restarted;
        // New records can have the values of old ones, for example those of a heartbeat.
        let compares_times = may_be_new && self.repeats_timestamps;
        let remembered = history.batches.iter().find(|batch| batch.sequences == self.sequences).cloned();
        match &remembered {
            Some(batch) if compares_times && batch.base_timestamp_ms != self.records.base_timestamp_ms => {
                return Ok(false);
            }
            Some(batch) if batch.checksum == self.records.checksum() => return Ok(true),
            None if history.covers(self.sequences.start) => return Ok(false),
            // Another checksum can come from new timestamps alone.
            _ => {}
        }
        let offset = self.find_offset(producer)?;
        let search = Search { batch: self, producer, offset, compares_times };
        let (is_repeated, reason) =
            match account.with_rights(self.topic, Needs::Publish, |it| search.compare(&it.cluster)) {
                Ok(Some(is_same)) => return Ok(is_same),
                Ok(None) | Err(Error::Refused { .. }) if remembered.is_some() => return Ok(false),
                Ok(None) => (!may_be_new, "they are deleted, or too old to find".to_owned()),
                // Such a login can never compare, and must still be able to repeat its first batch.
                Err(error @ Error::Refused { .. }) => {
                    let is_recent = offset >= Some(account.ends.offset_at(0)?);
                    (!may_be_new || (is_recent && !has_restarted), error.to_string())
                }
                Err(error) => return Err(error),
            };
        count(&gateway.counts.unverified_batches, 1);
        let outcome = match is_repeated {
            true => "counts as repeated; if it had new records, they are lost",
            false => "is refused; if it was a repetition, its client can store it twice",
        };
        warn(format_args!(
            "producer '{}' has used its sequences again, and its batch {outcome}; the stored records can't be compared: {reason}",
            producer.name
        ));
        Ok(is_repeated)
    }

    /// The cluster doesn't store the first record again, but says where it is. `None`: it has forgotten that.
    fn find_offset(&self, producer: &mut Producer) -> Result<Option<u64>, Error> {
        let first = self.records.iter().next().and_then(Result::ok).expect("a batch has a valid record");
        producer.publisher.set_next_sequence(self.sequences.start);
        match with_event(self.topic, &first, |event| producer.publisher.publish(event)) {
            Err(Error::NotAcknowledged { reason, .. }) => Err(*reason),
            published => Ok(published?.offset),
        }
    }
}

/// Searches the events that the cluster has under the sequences of a batch.
struct Search<'a> {
    batch: &'a KnownSequences<'a>,
    producer: &'a Producer,
    /// That of the first one. `None`: the cluster has forgotten it.
    offset: Option<u64>,
    compares_times: bool,
}

impl Search<'_> {
    /// Whether they are the records of the batch. `None`: no difference was found, but some are missing.
    fn compare(&self, cluster: &Cluster) -> Result<Option<bool>, Error> {
        let KnownSequences { topic, sequences, records, .. } = self.batch;
        let stored = sequences.start..sequences.end.min(self.producer.next_sequence);
        let end = cluster.last_offset()?.unwrap_or(0) + 1;
        let mut subscriber = match self.offset.map(|offset| cluster.subscribe(StartAt::Offset(offset), topic))
        {
            None | Some(Err(Error::Trimmed { .. })) => cluster.subscribe_after_gaps(topic)?,
            Some(opened) => opened?,
        };
        subscriber.end_before(end);
        let deadline = cluster.now() + SEARCH_MAX;
        let mut records = stored.clone().zip(records.iter().map_while(Result::ok));
        let mut missing = stored.end - stored.start;
        while missing > 0 && cluster.now() < deadline {
            let before = subscriber.position().offset;
            let Some(event) = subscriber.next(SEARCH_MAX)? else {
                if subscriber.has_ended() || subscriber.position().offset > before {
                    break;
                }
                return Err(Error::NoProgress { waiting: 1, waited: SEARCH_MAX });
            };
            if event.producer != self.producer.name || event.sequence < stored.start {
                continue;
            }
            match records.find(|(sequence, _)| *sequence == event.sequence) {
                Some((_, record)) if self.is_same(&event, &record) => missing -= 1,
                Some(_) => return Ok(Some(false)),
                None => break,
            }
        }
        Ok((missing == 0).then_some(true))
    }

    fn is_same(&self, event: &StoredEvent<'_>, record: &Record<'_>) -> bool {
        let has_same_time = record.timestamp_unix_ns.is_none_or(|unix_ns| unix_ns == event.timestamp_unix_ns);
        (has_same_time || !self.compares_times)
            && event.body == record.value.unwrap_or_default()
            && record.attributes().eq(event.attributes().map(|(name, value)| (name.into(), value)))
    }
}
