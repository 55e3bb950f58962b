//! Whether a batch with known sequences is the batch that was stored under them.
//!
//! The cluster knows only sequences, and would drop other records in silence. Clients send such records when they forget a topic, and
//! begin at sequence 0 again. But after a wrong refusal, a client stores its records twice. So the gateway compares the batch: with the
//! checksums that it remembers, or else with the log. Without either, it refuses a first batch. A later one is a repetition, because
//! no client begins again there.
//!
//! The check stores no event. But it can send a duplicate, which moves the publisher's next sequence, so the caller (`produce.rs`) must set
//! that again.

use std::ops::Range;
use std::time::Duration;

use tercet_client::{Cluster, Error, StartAt, StoredEvent};

use super::account::{Account, Needs, unless_refused};
use super::producers::{Producer, with_event};
use super::recent_batches::Difference;
use super::warnings::warn;
use super::{Gateway, count};
use crate::kafka::wire::{Record, Records};

/// The longest search for the stored records.
const SEARCH_MAX: Duration = Duration::from_secs(2);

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
        let remembered = producer.recent.compare(&self.sequences, self.records);
        if remembered == Some(Difference::None) {
            return Ok(true);
        }
        if producer.recent.rules_out(&self.sequences) {
            return Ok(false);
        }
        // The checksum can differ only because the timestamps are new, so compare the records with the log.
        let offset = self.request_first_offset(producer)?;
        let search = Search { batch: self, producer, offset };
        let found = unless_refused(
            account.with_rights(self.topic, Needs::Publish, |it| search.compare(&it.cluster)),
        )?;
        // `found` is `None` if no account may read the topic, and `Some(None)` if the search has not found all records.
        let is_first = self.sequences.start == 1;
        let (is_repeated, reason) = match found.flatten().or(remembered) {
            Some(Difference::None) => return Ok(true),
            Some(Difference::Records) => return Ok(false),
            // This client gives a repeated batch new timestamps, so the difference is expected.
            Some(Difference::Timestamps) if !is_first && !self.repeats_timestamps => return Ok(true),
            // New records can have the values of old ones, for example those of a heartbeat.
            Some(Difference::Timestamps) if is_first && self.repeats_timestamps => return Ok(false),
            Some(Difference::Timestamps) => (true, "differ only in their timestamps"),
            None if found.is_some() => (!is_first, "are deleted, or too old to find"),
            // No account may read the topic, so a comparison is never possible. The login must still be able to repeat its first batch,
            // so that batch counts as repeated while the log has the original.
            None => {
                let is_in_log = offset >= Some(account.ends.offset_at(0)?);
                (!is_first || is_in_log, "can't be read with this login or with --tls-cert")
            }
        };
        count(&gateway.counts.unverified_batches, 1);
        let outcome = match is_repeated {
            true => "counts as repeated; if it had new records, they are lost",
            false => "is refused; if it was a repetition, its client can store it twice",
        };
        warn(format_args!(
            "producer '{}' has used its sequences again, and the stored records {reason}; its batch {outcome}",
            producer.name
        ));
        Ok(is_repeated)
    }

    /// Publishes the first record again. The cluster doesn't store the duplicate, but answers with its offset. `None`: the cluster no
    /// longer knows the offset.
    fn request_first_offset(&self, producer: &mut Producer) -> Result<Option<u64>, Error> {
        let first = self.records.iter().next().and_then(Result::ok).expect("a batch has a valid record");
        producer.publisher.resend_from(self.sequences.start);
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
    /// The offset of the first of these events. `None`: the cluster has forgotten it.
    offset: Option<u64>,
}

impl Search<'_> {
    /// `None`: no difference was found, but some events are missing.
    fn compare(&self, cluster: &Cluster) -> Result<Option<Difference>, Error> {
        let KnownSequences { topic, sequences, records, .. } = self.batch;
        let stored = sequences.start..sequences.end.min(self.producer.next_sequence);
        let end = cluster.last_offset()?.unwrap_or(0) + 1;
        let mut subscriber = match self.offset.map(|offset| cluster.subscribe(StartAt::Offset(offset), topic))
        {
            None | Some(Err(Error::Trimmed { .. })) => cluster.subscribe_after_gaps(topic)?,
            Some(opened) => opened?,
        };
        subscriber.end_before(end);

        let creation_index = self.producer.publisher.creation_index();
        let deadline = cluster.now() + SEARCH_MAX;
        let mut records = stored.clone().zip(records.iter().map_while(Result::ok));
        let mut missing = stored.end - stored.start;
        let mut largest = Difference::None;
        while missing > 0 && largest < Difference::Records && cluster.now() < deadline {
            let before = subscriber.position().offset;
            let Some(event) = subscriber.next(SEARCH_MAX)? else {
                // A search that has ended or is only slow gives an incomplete result. Without any progress, the client must retry.
                if subscriber.has_ended() || subscriber.position().offset > before {
                    break;
                }
                return Err(Error::no_progress(1, SEARCH_MAX));
            };
            let is_own = event.producer == self.producer.name && event.index > creation_index;
            if !is_own || event.sequence < stored.start {
                continue;
            }
            let Some((_, record)) = records.find(|(sequence, _)| *sequence == event.sequence) else { break };
            largest = largest.max(compare_with_record(&event, &record));
            missing -= 1;
        }
        Ok((missing == 0 || largest > Difference::None).then_some(largest))
    }
}

fn compare_with_record(event: &StoredEvent<'_>, record: &Record<'_>) -> Difference {
    let attributes = event.attributes().map(|(name, value)| (name.into(), value));
    if event.body != record.value.unwrap_or_default() || !record.attributes().eq(attributes) {
        Difference::Records
    } else if record.timestamp_unix_ns.is_some_and(|unix_ns| unix_ns != event.timestamp_unix_ns) {
        Difference::Timestamps
    } else {
        Difference::None
    }
}
