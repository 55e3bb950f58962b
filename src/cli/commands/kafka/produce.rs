//! The Produce requests of one connection. Further ones are read while earlier ones wait for their commit.
//!
//! An error for a batch means that nothing of it is stored. If that is unknown, the connection closes. The client then repeats all
//! its open batches, in order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::account::{Account, TIMEOUT};
use super::budget::Share;
use super::gateway::Gateway;
use super::log::{shown, warn};
use super::pool::Permit;
use super::producers::{Producer, ProducerKey, find_sequence, producer_name};
use crate::client::wait;
use crate::kafka::response::{self, Produced};
use crate::kafka::{
    Batch, Code, Partition, Produce, ProducerStamp, REQUEST_BYTES_MAX, Records, Refusal, Writer,
};
use crate::{Client, Error, Event};

/// So many requests of a connection can wait for their commit.
const PENDING_MAX: usize = 64;
/// Any number of connections can expand a batch to this size at the same time.
const SMALL_BATCH_BYTES: usize = 2 << 20;
const PERMIT_PAUSE: Duration = Duration::from_millis(5);

/// Why the connection must close.
#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    #[error(transparent)]
    Cluster(#[from] Error),
    #[error("all publishers of this gateway are in use; start more gateways")]
    NoPublisher,
}

/// A request without a response.
struct Pending<'a> {
    /// `None`: the client wants none.
    response: Option<Writer>,
    batches: Vec<Partition<String, Produced>>,
    /// Number of batches in flight.
    in_flight: usize,
    /// The publishers have its events until they are committed.
    _share: Option<Share<'a>>,
}

/// A producer that is out of the pool.
struct Active<'a> {
    key: ProducerKey,
    producer: Producer,
    permit: Permit<'a, ProducerKey, Producer>,
    /// It was opened for the current batch, so its sequence is the cluster's.
    is_new: bool,
    sent: VecDeque<Sent>,
}

/// A batch in flight.
struct Sent {
    first_sequence: u64,
    last_sequence: u64,
    /// The number of its request, and its place there.
    place: (usize, usize),
}

pub struct Publishing<'a> {
    gateway: &'a Gateway,
    connection: u64,
    pending: VecDeque<Pending<'a>>,
    /// The number of the first pending request.
    first_number: usize,
    active: Vec<Active<'a>>,
}

impl<'a> Publishing<'a> {
    pub const fn new(gateway: &'a Gateway, connection: u64) -> Self {
        Self { gateway, connection, pending: VecDeque::new(), first_number: 0, active: Vec::new() }
    }

    pub fn is_full(&self) -> bool {
        self.pending.len() >= PENDING_MAX
    }

    /// Publishes the batches of a request. `client` is for the log.
    pub fn start(
        &mut self,
        (account, client): (&Arc<Account>, &str),
        request: &Produce<'_>,
        response: Writer,
        share: Option<Share<'a>>,
    ) -> Result<(), PublishError> {
        let open = |batch: &Partition<&str, _>| Partition {
            topic: batch.topic.to_owned(),
            index: batch.index,
            value: Ok(None),
        };
        let (response, batches) =
            (request.wants_response.then_some(response), request.batches.iter().map(open).collect());
        self.gateway.unanswered.fetch_add(1, Ordering::SeqCst);
        // It is not complete before its last batch is sent.
        self.pending.push_back(Pending { response, batches, in_flight: 1, _share: share });
        let last = self.pending.len() - 1;
        for (at, batch) in request.batches.iter().enumerate() {
            let published = match self.check(request, batch) {
                Ok(decoded) => self.expand_and_publish(account, batch.topic, &decoded, at)?,
                Err(refusal) => Err(refusal),
            };
            if let Err(refusal) = published {
                warn(format_args!(
                    "{client} sent a batch for '{}' that is refused: {refusal}",
                    shown(batch.topic)
                ));
                self.pending[last].batches[at].value = Err(refusal);
            }
        }
        self.pending[last].in_flight -= 1;
        Ok(())
    }

    fn check<'b>(
        &self,
        request: &Produce<'_>,
        batch: &Partition<&str, &'b [u8]>,
    ) -> Result<Batch<'b>, Refusal> {
        if !self.gateway.allows_publish {
            return Err(read_only());
        }
        if request.is_transactional {
            return Err(Code::InvalidRecord.because(Refusal::of_transactions().text));
        }
        batch.check().and_then(|()| Batch::decode(batch.value))
    }

    fn expand_and_publish(
        &mut self,
        account: &Arc<Account>,
        topic: &str,
        batch: &Batch<'_>,
        at: usize,
    ) -> Result<Result<(), Refusal>, PublishError> {
        let mut large_batch = None;
        let records = batch.records(SMALL_BATCH_BYTES).or_else(|refusal| {
            if refusal.code != Code::MessageTooLarge {
                return Err(refusal);
            }
            large_batch = Some(self.gateway.large_batch.lock());
            batch.records(REQUEST_BYTES_MAX)
        });
        let records = match records {
            Ok(records) => records,
            Err(refusal) => return Ok(Err(refusal)),
        };
        // A refused topic ends its publisher, so no other batch may be in flight with the first one.
        let is_trial = !account.writable.contains(topic);
        if is_trial {
            self.finish_all()?;
        }
        let published = self.publish(account, topic, batch, &records, at).and_then(|published| {
            if is_trial && published.is_ok() {
                self.finish_all()?;
                account.writable.add(topic);
            }
            Ok(published)
        });
        match published {
            Err(PublishError::Cluster(Error::Refused { text, .. })) if is_trial => {
                self.abandon();
                self.pending.back_mut().into_iter().for_each(|request| request.in_flight = 1);
                Ok(Err(Code::TopicAuthorizationFailed.because(text)))
            }
            published => published,
        }
    }

    fn publish(
        &mut self,
        account: &Arc<Account>,
        topic: &str,
        batch: &Batch<'_>,
        records: &Records<'_>,
        at: usize,
    ) -> Result<Result<(), Refusal>, PublishError> {
        let found = match batch.producer {
            Some(stamp) => self.prepare_idempotent(account, topic, stamp)?,
            None => Ok(self.activate(account, ProducerKey::Connection(self.connection))?),
        };
        let active = match found {
            Ok(place) => &mut self.active[place],
            Err(refusal) => return Ok(Err(refusal)),
        };
        let producer = &mut active.producer;
        let first_sequence = producer.publisher.next_sequence();
        // All were decoded once before.
        for record in records.iter().map_while(Result::ok) {
            let owned: Vec<_> = record.attributes().collect();
            let attributes: Vec<_> = owned.iter().map(|(name, value)| (&**name, *value)).collect();
            let event = Event::new(topic, record.value.unwrap_or_default()).with_attributes(&attributes);
            producer.publisher.add(Event { timestamp_unix_ns: record.timestamp_unix_ns, ..event })?;
        }
        producer.next_sequence = producer.next_sequence.max(first_sequence + batch.count);
        if let ProducerKey::Named(_, name) = &active.key {
            self.gateway.producers.note_use(account, name, producer.next_sequence);
        }
        let last = self.pending.len() - 1;
        let (last_sequence, place) = (first_sequence + batch.count - 1, (self.first_number + last, at));
        active.sent.push_back(Sent { first_sequence, last_sequence, place });
        active.is_new = false;
        self.pending[last].in_flight += 1;
        Ok(Ok(()))
    }

    /// The place of the publisher for this batch. Its next sequence is that of the batch.
    fn prepare_idempotent(
        &mut self,
        account: &Account,
        topic: &str,
        stamp: ProducerStamp,
    ) -> Result<Result<usize, Refusal>, PublishError> {
        let name = producer_name(&account.prefix, stamp, topic);
        loop {
            let place = self.activate(account, ProducerKey::Named(account.id, name.clone()))?;
            let Active { producer, is_new, sent, .. } = &mut self.active[place];
            let (sequence, expected) =
                (find_sequence(stamp.sequence, producer.next_sequence), producer.next_sequence);
            if sequence == producer.publisher.next_sequence() {
                // Earlier batches may have gone through the publisher of the connection.
                if !std::mem::take(&mut producer.is_forgotten) {
                    return Ok(Ok(place));
                }
                self.finish_all()?;
            } else if !sent.is_empty() {
                self.finish_all()?;
            } else if sequence <= expected {
                producer.publisher.set_next_sequence(sequence);
            } else if expected == 1 && (*is_new || producer.is_forgotten) {
                if !std::mem::replace(&mut producer.is_forgotten, true) {
                    warn(format_args!(
                        "the cluster has forgotten producer '{name}', so a batch that it repeats can be stored twice; restart it"
                    ));
                }
                return self.activate(account, ProducerKey::Connection(self.connection)).map(Ok);
            } else if *is_new {
                let text = "the cluster lacks earlier records of this producer; send them first";
                return Ok(Err(Code::OutOfOrderSequenceNumber.because(text)));
            } else {
                // Another gateway may have used the name.
                self.active.swap_remove(place);
            }
        }
    }

    /// Takes a producer out of the pool, or opens it. Returns its place.
    fn activate(&mut self, account: &Account, key: ProducerKey) -> Result<usize, PublishError> {
        if let Some(place) = self.active.iter().position(|active| active.key == key) {
            return Ok(place);
        }
        let (producer, permit, is_new) = match self.gateway.producers.pool.take(&key) {
            Some((producer, permit)) => (producer, permit, false),
            None => {
                let permit = self.wait_for_permit()?;
                (Producer::open(account, &key)?, permit, true)
            }
        };
        self.active.push(Active { key, producer, permit, is_new, sent: VecDeque::new() });
        Ok(self.active.len() - 1)
    }

    fn wait_for_permit(&mut self) -> Result<Permit<'a, ProducerKey, Producer>, PublishError> {
        let started = Instant::now();
        loop {
            match self.gateway.producers.pool.permit_new() {
                Some(permit) => return Ok(permit),
                None if !self.active.is_empty() => self.finish_all()?,
                None if started.elapsed() >= TIMEOUT => return Err(PublishError::NoPublisher),
                None => std::thread::sleep(PERMIT_PAUSE),
            }
        }
    }

    /// Sends events, takes acknowledgements, and returns idle producers to the pool.
    pub fn poll(&mut self) -> Result<(), Error> {
        for Active { producer, sent, .. } in self.active.iter_mut().filter(|active| !active.sent.is_empty()) {
            for ack in producer.publisher.poll(Duration::ZERO)? {
                let Some(&Sent { first_sequence, last_sequence, place: (number, at) }) = sent.front() else {
                    break;
                };
                let request = &mut self.pending[number - self.first_number];
                if ack.sequence == first_sequence {
                    request.batches[at].value = Ok(ack.offset);
                }
                if ack.sequence == last_sequence {
                    request.in_flight -= 1;
                    sent.pop_front();
                }
            }
        }
        for active in self.active.extract_if(.., |active| active.sent.is_empty()) {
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
        wait(&mut clients, timeout)
    }

    /// Waits until no batch is in flight.
    pub fn finish_all(&mut self) -> Result<(), Error> {
        self.poll()?;
        while !self.active.is_empty() {
            self.wait(None, TIMEOUT)?;
            self.poll()?;
        }
        Ok(())
    }

    /// Passes on the responses that are complete, in order.
    pub fn respond<E>(&mut self, mut send: impl FnMut(Writer) -> Result<(), E>) -> Result<(), E> {
        while let Some(mut request) = self.pending.pop_front_if(|request| request.in_flight == 0) {
            self.first_number += 1;
            let sent = request.response.map_or(Ok(()), |mut w| {
                response::produce(&mut w, &mut request.batches);
                send(w)
            });
            self.gateway.unanswered.fetch_sub(1, Ordering::SeqCst);
            sent?;
        }
        Ok(())
    }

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

pub fn read_only() -> Refusal {
    Code::TopicAuthorizationFailed.because("this tercet kafka is read-only; start it with --allow-publish")
}
