//! The Produce requests of one connection.
//!
//! To wait for each commit would allow only one request in each round trip. So `start` passes the batches to publishers and
//! returns, `poll` collects the acknowledgements, and `respond` answers in the order of the requests. A producer leaves the
//! gateway's pool while it has batches in flight.
//!
//! An error for a batch means that nothing of the batch is stored. If that is unknown, the connection closes, and the client
//! repeats all its open batches in order. Hence the nested results: a `Refusal` is for one batch, and a `PublishError` closes the
//! connection.
//!
//! In the cluster, this file opens and closes producers, and publishes events. In memory, it changes state that connections share: the
//! pool, the gateway's counters, and the account's list of writable topics.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;

use tercet_client::{Client, Error};
use tercet_core::base::text::shown;
use tercet_ops::pool::Permit;

use super::account::{Account, TIMEOUT};
use super::producers::{Producer, ProducerKey, with_event};
use super::repeats::KnownSequences;
use super::warnings::{bad_answer, warn};
use super::{Gateway, count, topics};
use crate::budget::Share;
use crate::kafka::wire::response::Produced;
use crate::kafka::wire::{
    Batch, Code, Partition, PartitionId, Produce, ProducerStamp, REQUEST_BYTES_MAX, Records, Refusal, Writer,
};

/// This number of requests of a connection can wait for their commit.
const PENDING_MAX: usize = 64;
/// Most batches expand to less than this, so a decompression first takes only this much of the budget.
const SMALL_BATCH_BYTES: usize = 2 << 20;
/// The batches of one request may expand to this size together. Failed attempts count too.
const EXPANDED_BYTES_MAX: usize = 64 << 20;
/// Longer than other batches can wait for their commit.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(15);
/// The budgets count only batches in flight. So with more open producers, none keeps its buffers for its next batch.
const BUFFERING_PRODUCERS_MAX: usize = 16;
const RESTARTED_MAX: usize = 10_000;
const PERMIT_PAUSE: Duration = Duration::from_millis(5);

/// Why the connection must close.
#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    #[error(transparent)]
    Cluster(#[from] Error),
    #[error("all publishers of this gateway are in use; start more gateways")]
    NoPublisher,
    #[error("other batches use all memory for decompression; start more gateways")]
    NoMemory,
    #[error("this gateway has paused, so they may be outdated")]
    Paused,
    /// As in Kafka, a client with `acks=0` notices a refusal only because its connection closes.
    #[error("one was refused, and with acks=0 it gets no response")]
    Refused,
}

/// A request without a response.
struct Pending {
    /// `None`: the client wants no response (`acks=0`).
    response: Option<Writer>,
    batches: Vec<Partition<String, Produced>>,
    /// Number of batches in flight.
    in_flight: usize,
    /// The client keeps the timestamps when it repeats a batch. `repeats.rs` needs this to recognize a repetition.
    repeats_timestamps: bool,
    /// The request's part of the memory budget. It stays reserved because the publishers hold the events until the commit.
    _share: Option<Share>,
}

/// A producer that is out of the pool.
struct Active<'a> {
    key: ProducerKey,
    producer: Producer,
    permit: Permit<'a, ProducerKey, Producer>,
    /// The producer was opened for the current batch, so its next sequence has just come from the cluster, and is not outdated.
    is_new: bool,
    /// The producer's batches in flight, oldest first.
    sent: VecDeque<Sent>,
}

/// A batch in flight.
struct Sent {
    first_sequence: u64,
    last_sequence: u64,
    /// Counts the Produce requests of the connection, like `Publishing::first_number`.
    request_number: usize,
    /// The place of the batch in its request.
    batch_index: usize,
    /// The batch's part of the budget for decompressed batches. The publisher holds its events until the commit.
    _share: Option<Share>,
}

/// The records of a batch, and their memory.
struct Expanded<'b> {
    records: Records<'b>,
    share: Option<Share>,
}

pub struct Publishing<'a> {
    gateway: &'a Gateway,
    connection: u64,
    /// When the connection was accepted. If the process pauses after this time, the connection must close (`pauses.rs`).
    accepted: Duration,
    pending: VecDeque<Pending>,
    /// The number of the first pending request.
    first_number: usize,
    active: Vec<Active<'a>>,
    /// The producers whose batch with sequence 0 was refused. Their next batches can be on their way already, and must be refused too.
    /// Otherwise these batches could be taken for repetitions, or be stored without the first batch.
    restarted: BTreeSet<ProducerKey>,
}

impl<'a> Publishing<'a> {
    pub const fn new(gateway: &'a Gateway, connection: u64, accepted: Duration) -> Self {
        Self {
            gateway,
            connection,
            accepted,
            pending: VecDeque::new(),
            first_number: 0,
            active: Vec::new(),
            restarted: BTreeSet::new(),
        }
    }

    pub fn is_full(&self) -> bool {
        self.pending.len() >= PENDING_MAX
    }

    /// Publishes the batches of a request. `client` is for the log.
    pub fn start(
        &mut self,
        account: &Account,
        client: &str,
        request: &Produce<'_>,
        response: Writer,
        share: Option<Share>,
    ) -> Result<(), PublishError> {
        self.check_pause()?;
        let open = |batch: &Partition<&str, _>| Partition {
            topic: batch.topic.to_owned(),
            index: batch.index,
            value: Ok(None),
        };
        let response = request.wants_response.then_some(response);
        let batches = request.batches.iter().map(open).collect();
        self.gateway.unanswered.fetch_add(1, Ordering::SeqCst);
        // `in_flight` starts at 1, so that the request is not complete before its last batch is sent.
        self.pending.push_back(Pending {
            response,
            batches,
            in_flight: 1,
            repeats_timestamps: request.repeats_timestamps,
            _share: share,
        });
        let last = self.pending.len() - 1;
        let mut bytes_left = EXPANDED_BYTES_MAX;
        for (at, batch) in request.batches.iter().enumerate() {
            let published = match self.check(account, request, batch)? {
                Ok(decoded) => match self.expand(&decoded, batch.index, &mut bytes_left)? {
                    Ok(expanded) => self.publish_or_refuse(account, &batch.id(), &decoded, expanded, at)?,
                    Err(refusal) => Err(refusal),
                },
                Err(refusal) => Err(refusal),
            };
            if let Err(refusal) = published {
                warn(format_args!(
                    "{client} sent a batch for '{}' that is refused: {refusal}",
                    shown(batch.topic)
                ));
                count(&self.gateway.counts.refused_batches, 1);
                self.pending[last].batches[at].value = Err(refusal);
            }
        }
        self.pending[last].in_flight -= 1;

        if !request.wants_response && self.pending[last].batches.iter().any(|batch| batch.value.is_err()) {
            // Closing the connection abandons the batches in flight, so wait for the valid batches first.
            return self.finish_all().and(Err(PublishError::Refused));
        }
        Ok(())
    }

    fn check_pause(&self) -> Result<(), PublishError> {
        if self.gateway.predates_pause(self.accepted) { Err(PublishError::Paused) } else { Ok(()) }
    }

    fn check<'b>(
        &self,
        account: &Account,
        request: &Produce<'_>,
        batch: &Partition<&str, &'b [u8]>,
    ) -> Result<Result<Batch<'b>, Refusal>, Error> {
        if !self.gateway.allows_publish {
            return Ok(Err(Refusal::of_read_only()));
        }
        if request.is_transactional {
            return Ok(Err(Code::InvalidRecord.because(Refusal::of_transactions().text)));
        }
        if let Err(refusal) = batch.check() {
            return Ok(Err(refusal));
        }
        // The batch would bring the deleted topic back, but without its rule. This also ends the count of a deleted topic's partitions.
        if topics::is_deleted(account, batch.topic)? {
            return Ok(Err(Code::UnknownTopicOrPartition.because("the topic was deleted; create it again")));
        }
        match account.has_partition(batch) {
            Ok(true) => Ok(Batch::decode(batch.value)),
            Ok(false) => Ok(Err(Refusal::of_partition())),
            Err(error @ Error::Refused { .. }) => Ok(Err(error.into())),
            Err(error) => Err(error),
        }
    }

    /// Decompresses the batch once the gateway has the memory. `bytes_left` is what the request may still expand to.
    fn expand<'b>(
        &mut self,
        batch: &Batch<'b>,
        partition: i32,
        bytes_left: &mut usize,
    ) -> Result<Result<Expanded<'b>, Refusal>, PublishError> {
        if !batch.is_compressed() {
            return Ok(batch.records(partition, 0).map(|records| Expanded { records, share: None }));
        }
        let mut bytes_max = SMALL_BATCH_BYTES;
        while *bytes_left > 0 {
            let mut share = self.wait_for_memory(bytes_max)?;
            let expanded = batch.records(partition, bytes_max);
            *bytes_left =
                bytes_left.saturating_sub(expanded.as_ref().map_or(bytes_max, Records::expanded_bytes));
            match expanded {
                Ok(records) => {
                    share.resize(records.expanded_bytes());
                    return Ok(Ok(Expanded { records, share: Some(share) }));
                }
                Err(refusal) if refusal.code == Code::MessageTooLarge && bytes_max < REQUEST_BYTES_MAX => {
                    bytes_max = REQUEST_BYTES_MAX;
                }
                Err(refusal) => return Ok(Err(refusal)),
            }
        }
        Ok(Err(Code::MessageTooLarge.because("the request expands beyond 64 MiB; send smaller ones")))
    }

    fn wait_for_memory(&mut self, bytes: usize) -> Result<Share, PublishError> {
        let cluster = &self.gateway.cluster;
        let deadline = cluster.now() + MEMORY_TIMEOUT;
        let mut share = self.gateway.expanded.empty_share();
        while !share.resize(bytes) {
            if cluster.now() >= deadline {
                return Err(PublishError::NoMemory);
            }
            // This connection's own batches free their memory only if it takes their acknowledgements.
            self.wait(None, PERMIT_PAUSE)?;
            self.poll()?;
        }
        Ok(share)
    }

    /// Passes the records to a publisher. `at` is the place of the batch in the newest pending request.
    fn publish_or_refuse(
        &mut self,
        account: &Account,
        partition: &PartitionId,
        batch: &Batch<'_>,
        expanded: Expanded<'_>,
        at: usize,
    ) -> Result<Result<(), Refusal>, PublishError> {
        let topic = &*partition.topic;
        // A publisher fails as a whole if it may not publish a topic. So the first batch for a topic is sent alone, as a trial.
        let is_trial = !account.writable.contains(topic);
        if is_trial {
            self.finish_all()?;
        }
        let published = self.publish(account, partition, batch, expanded, at).and_then(|published| {
            if is_trial && published.is_ok() {
                self.finish_all()?;
                account.writable.add(topic);
            }
            Ok(published)
        });
        match published {
            Err(PublishError::Cluster(Error::Refused { text, .. })) if is_trial => {
                self.abandon();
                // The refused batch is no longer in flight. Only the extra count of `start` remains.
                if let Some(request) = self.pending.back_mut() {
                    request.in_flight = 1;
                }
                Ok(Err(Code::TopicAuthorizationFailed.because(text)))
            }
            published => published,
        }
    }

    fn publish(
        &mut self,
        account: &Account,
        partition: &PartitionId,
        batch: &Batch<'_>,
        Expanded { ref records, share }: Expanded<'_>,
        at: usize,
    ) -> Result<Result<(), Refusal>, PublishError> {
        let found = match batch.producer {
            Some(stamp) => self.prepare_idempotent(account, partition, stamp, batch.count, records)?,
            None => self.activate(ProducerKey::Connection(self.connection), |_| {
                Producer::open_anonymous(account).map(Ok)
            })?,
        };
        // Opening a producer can take long, and the process may have been suspended meanwhile (`pauses.rs`).
        self.check_pause()?;
        let active = match found {
            Ok(place) => &mut self.active[place],
            Err(refusal) => return Ok(Err(refusal)),
        };

        let producer = &mut active.producer;
        let first_sequence = producer.publisher.next_sequence();
        // `Batch::records` has checked all records, so no error is dropped here.
        for (number, record) in (1..).zip(records.iter().map_while(Result::ok)) {
            with_event(&partition.topic, &record, |event| {
                producer.publisher.add(event, number == batch.count)
            })?;
        }
        let end = first_sequence + batch.count;
        if producer.publisher.next_sequence() != end {
            return Err(bad_answer("another sequence within a batch").into());
        }
        // A repeated batch adds no records.
        if end > producer.next_sequence {
            count(&self.gateway.counts.published_records, end - producer.next_sequence);
            if batch.producer.is_some() {
                producer.recent.add(first_sequence..end, records);
            }
            producer.next_sequence = end;
        }
        let last = self.pending.len() - 1;
        active.sent.push_back(Sent {
            first_sequence,
            last_sequence: end - 1,
            request_number: self.first_number + last,
            batch_index: at,
            _share: share,
        });
        active.is_new = false;
        self.pending[last].in_flight += 1;
        Ok(Ok(()))
    }

    /// Returns the place in `active` of the producer for this batch, whose publisher then has the batch's first sequence.
    fn prepare_idempotent(
        &mut self,
        account: &Account,
        partition: &PartitionId,
        stamp: ProducerStamp,
        count: u64,
        records: &Records<'_>,
    ) -> Result<Result<usize, Refusal>, PublishError> {
        let ProducerStamp { id, epoch, .. } = stamp;
        let gateway = self.gateway;
        let out_of_order = |text| Ok(Err(Code::OutOfOrderSequenceNumber.because(text)));
        let key = ProducerKey::Idempotent { account: account.id, id, epoch, partition: partition.clone() };
        if stamp.sequence == 0 {
            self.restarted.remove(&key);
        } else if self.restarted.contains(&key) {
            return out_of_order("the batch before it was refused; use a new epoch");
        }
        let refuse = |publishing: &mut Self, text| {
            if stamp.sequence == 0 {
                if publishing.restarted.len() == RESTARTED_MAX {
                    publishing.restarted.pop_first();
                }
                publishing.restarted.insert(key.clone());
            }
            out_of_order(text)
        };
        loop {
            let open = |gateway: &Gateway| Producer::open(gateway, account, stamp, partition);
            let place = match self.activate(key.clone(), open)? {
                Ok(place) => place,
                refused => return Ok(refused),
            };
            let Active { producer, is_new, sent, .. } = &mut self.active[place];
            let sequence = producer.sequence_of(stamp.sequence);
            let expected = producer.next_sequence;
            if sequence == expected && sequence == producer.publisher.next_sequence() {
                return Ok(Ok(place));
            } else if !sent.is_empty() {
                // An unexpected sequence is judged only when no batch is in flight.
                self.finish_all()?;
            } else if sequence != expected && !*is_new {
                // Another gateway may have used the producer's name, or deleted the name with its topic. So drop the producer: the next
                // round opens it again, and gets the cluster's current sequence.
                self.active.swap_remove(place);
            } else if sequence > expected {
                return refuse(self, "the cluster lacks earlier records of this producer; send them first");
            } else {
                let batch = KnownSequences {
                    topic: &partition.topic,
                    sequences: sequence..sequence + count,
                    records,
                    repeats_timestamps: self.pending.back().is_some_and(|request| request.repeats_timestamps),
                };
                if sequence < expected && !batch.is_repeated(gateway, account, producer)? {
                    return refuse(self, "other records are stored under these sequences; use a new epoch");
                }
                // A repeated batch is sent again under its old sequences. The cluster acknowledges duplicates without storing them.
                producer.publisher.resend_from(sequence);
                return Ok(Ok(place));
            }
        }
    }

    /// Takes a producer out of the pool, or opens it. Returns the producer's place in `active`.
    fn activate(
        &mut self,
        key: ProducerKey,
        open: impl FnOnce(&Gateway) -> Result<Result<Producer, Refusal>, Error>,
    ) -> Result<Result<usize, Refusal>, PublishError> {
        if let Some(place) = self.active.iter().position(|active| active.key == key) {
            return Ok(Ok(place));
        }
        let sent = VecDeque::new();
        let active = match self.gateway.producers.pool.take(&key) {
            Some((producer, permit)) => Active { key, producer, permit, is_new: false, sent },
            None => {
                // Opening a later epoch fences the earlier epochs, so their batches in flight must finish first.
                if matches!(key, ProducerKey::Idempotent { epoch: 1.., .. }) {
                    self.finish_all()?;
                }
                let permit = self.wait_for_permit()?;
                match open(self.gateway)? {
                    Ok(producer) => Active { key, producer, permit, is_new: true, sent },
                    Err(refusal) => return Ok(Err(refusal)),
                }
            }
        };
        self.active.push(active);
        Ok(Ok(self.active.len() - 1))
    }

    /// Gets a place for one more producer within the pool's limit. The pool closes its longest idle producer if necessary.
    fn wait_for_permit(&mut self) -> Result<Permit<'a, ProducerKey, Producer>, PublishError> {
        let cluster = &self.gateway.cluster;
        let deadline = self.gateway.cluster.now() + TIMEOUT;
        loop {
            match self.gateway.producers.pool.permit_new() {
                Some(permit) => return Ok(permit),
                // This connection holds places itself, which become free when its batches are acknowledged.
                None if !self.active.is_empty() => self.finish_all()?,
                None if cluster.now() >= deadline => return Err(PublishError::NoPublisher),
                None => cluster.wait(&mut [], PERMIT_PAUSE)?,
            }
        }
    }

    /// Sends events, takes acknowledgements, and returns idle producers to the pool.
    pub fn poll(&mut self) -> Result<(), PublishError> {
        self.check_pause()?;
        for Active { producer, sent, .. } in self.active.iter_mut().filter(|active| !active.sent.is_empty()) {
            for ack in producer.publisher.poll(Duration::ZERO)? {
                let Some(&Sent { first_sequence, last_sequence, request_number, batch_index, .. }) =
                    sent.front()
                else {
                    break;
                };
                if ack.sequence > last_sequence {
                    return Err(bad_answer("acknowledgements out of order").into());
                }
                let request = &mut self.pending[request_number - self.first_number];
                // A client adds each record's number to the first offset. If that would be wrong, it gets no offset.
                let first_offset =
                    ack.offset.and_then(|offset| offset.checked_sub(ack.sequence - first_sequence));
                if let Ok(reported) = &mut request.batches[batch_index].value {
                    *reported =
                        first_offset.filter(|_| ack.sequence == first_sequence || first_offset == *reported);
                }
                if ack.sequence == last_sequence {
                    producer.recent.note_acknowledged(last_sequence);
                    request.in_flight -= 1;
                    sent.pop_front();
                }
            }
        }

        for active in self.active.extract_if(.., |active| active.sent.is_empty()) {
            if self.gateway.producers.pool.open_count() > BUFFERING_PRODUCERS_MAX {
                active.producer.publisher.free_memory();
            }
            active.permit.give_back(active.key, active.producer);
        }
        Ok(())
    }

    /// Waits until a publisher or `socket` has something.
    pub fn wait(&mut self, socket: Option<&mut dyn Client>, timeout: Duration) -> Result<(), Error> {
        let publishers =
            self.active.iter_mut().map(|active| &mut active.producer.publisher as &mut dyn Client);
        let mut clients: Vec<&mut dyn Client> = publishers.collect();
        if let Some(socket) = socket {
            clients.push(socket);
        }
        self.gateway.cluster.wait(&mut clients, timeout)
    }

    /// Waits until no batch is in flight.
    pub fn finish_all(&mut self) -> Result<(), PublishError> {
        self.poll()?;
        while !self.active.is_empty() {
            self.wait(None, TIMEOUT)?;
            self.poll()?;
        }
        Ok(())
    }

    /// Passes on the responses that are complete, in order.
    pub fn respond<E>(
        &mut self,
        mut send: impl FnMut(Writer, &mut [Partition<String, Produced>]) -> Result<(), E>,
    ) -> Result<(), E> {
        while let Some(mut request) = self.pending.pop_front_if(|request| request.in_flight == 0) {
            self.first_number += 1;
            let sent = request.response.map_or(Ok(()), |w| send(w, &mut request.batches));
            self.gateway.unanswered.fetch_sub(1, Ordering::SeqCst);
            sent?;
        }
        Ok(())
    }

    /// Closes the active publishers without waiting. Their batches in flight may or may not be stored.
    fn abandon(&mut self) {
        self.active.drain(..).for_each(|active| active.producer.publisher.abandon());
    }
}

impl Drop for Publishing<'_> {
    fn drop(&mut self) {
        self.abandon();
        self.gateway.producers.pool.close_idle(|key, _| *key == ProducerKey::Connection(self.connection));
        self.gateway.unanswered.fetch_sub(self.pending.len(), Ordering::SeqCst);
    }
}
