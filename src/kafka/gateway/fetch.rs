//! The Fetch requests of one connection.
//!
//! A Kafka client names an offset in each request, but a subscriber is a stream. A new subscription for each request would be slow.
//! So the connection keeps a *cursor* for each topic, and the subscriber waits in the gateway's pool between requests. Both are
//! used again if the client continues where it was.
//!
//! The pool is limited, and a client can read thousands of topics. So a *quiet* topic, which has no event from its cursor on, may
//! lose its subscriber. The topic gets a new subscriber when its high watermark shows new events.
//!
//! A Fetch writes nothing to the cluster. It changes the cursors, the pool and the gateway's memory budget, and updates the account's
//! high watermarks (`ends.rs`).

use std::collections::BTreeMap;
use std::time::Duration;

use super::account::{Account, read_error};
use super::ends::UPDATE_INTERVAL;
use super::warnings::bad_answer;
use super::{Gateway, SubscriberKey, count};
use crate::base::budget::Share;
use crate::base::ids::LogIndex;
use crate::client::{Change, Client, Error, Permit, Read, ReadFrom, StartAt, StoredEvent, Subscriber};
use crate::entry::Passing;
use crate::entry::{DEAD_LETTER_ATTRIBUTE, KEY_ATTRIBUTE, RowChange};
use crate::kafka::wire::response::Fetched;
use crate::kafka::wire::{BatchWriter, Code, Fetch, FetchFrom, Partition, PartitionId, Record};

/// Only a single record makes a response larger.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// This much of each response needs no share of the gateway's memory budget, so readers continue when the budget is used up.
const RESPONSE_BYTES_FREE: usize = 64 << 10;
const WAIT_MAX: Duration = Duration::from_secs(30);
/// A request for at most this many topics has subscribers also for its quiet topics, and so gets new events at once.
const FEW_TOPICS: usize = 16;
/// A topic keeps its subscriber for this long after its last event.
const QUIET_AFTER: Duration = Duration::from_secs(1);
/// A request opens at most this many subscribers before it reads again, because each opening waits for a node.
const OPENED_MAX: usize = 16;
const CURSORS_MAX: usize = 100_000;

/// Where the client is in a topic.
#[derive(Clone, Copy)]
struct Cursor {
    /// The offset that the client will ask for next.
    expected: u64,
    /// The offset at which a subscriber continues. The topic has no event from `expected` up to this offset.
    position: u64,
    /// When the cursor has last passed an event, or was created.
    last_event: Duration,
    /// The log index of the archive's rules when the subscriber was opened. A new cursor has zero until `adjust_subscribers` sets it.
    rules_index: LogIndex,
}

impl Cursor {
    /// The client has read records that the cluster has lost. Kafka has no error for that, and a reset would skip or repeat records. So
    /// the client continues with the new records.
    fn pass_loss(&mut self, next_offset: u64) {
        self.position = self.position.max(next_offset);
    }
}

type Answer<'r> = Partition<&'r str, Result<Fetched, Code>>;

/// A subscriber that is out of the pool, and its place within the pool's limit.
struct ActiveSubscriber<'a> {
    subscriber: Subscriber,
    permit: Permit<'a, SubscriberKey, Subscriber>,
}

/// One partition of a request.
struct Reading<'a, 'r> {
    id: PartitionId,
    topic: &'r str,
    bytes_max: usize,
    /// An error becomes the answer for this partition.
    cursor: Result<Cursor, Code>,
    subscriber: Option<ActiveSubscriber<'a>>,
    batches: BatchWriter,
    /// The offset of the first record in `batches`.
    first_offset: Option<u64>,
}

pub struct Fetching<'a> {
    gateway: &'a Gateway,
    /// The number of the connection, which identifies its subscribers in the pool.
    connection: u64,
    cursors: BTreeMap<PartitionId, Cursor>,
    /// Counts the requests. Each request begins with another topic, so that a busy topic can't fill every response.
    turn: usize,
}

impl<'a> Fetching<'a> {
    pub fn new(gateway: &'a Gateway, connection: u64) -> Self {
        Self { gateway, connection, cursors: BTreeMap::new(), turn: 0 }
    }

    /// Collects records until there are enough, or the request's time is over. The caller must keep the share of the memory budget
    /// until the client has taken the response.
    pub fn answer<'r>(&mut self, account: &Account, request: &Fetch<'r>) -> (Vec<Answer<'r>>, Share) {
        let size = |bytes: i32| usize::try_from(bytes).unwrap_or(0).min(RESPONSE_BYTES_MAX);
        let wait = Duration::from_millis(request.wait_ms.max(0).unsigned_abs().into());
        let cluster = &account.cluster;
        let deadline = account.cluster.now() + wait.min(WAIT_MAX);
        let mut all = self.begin(account, request, size);
        let topics: Vec<_> =
            all.iter().filter(|reading| reading.cursor.is_ok()).map(|reading| reading.topic).collect();
        // The subscriber of a client that is behind has read ahead. It must not serve events that were erased before this request.
        // `keep_recent` below reports a failure.
        account.ends.update_if_due(&topics);
        if all.iter().any(|reading| reading.subscriber.is_some() && reading.is_behind(account)) {
            let _ = account.ends.update(&topics);
        }
        let first = self.turn % all.len().max(1);
        self.turn += 1;
        all.rotate_left(first);

        let mut response = Response {
            share: self.gateway.responses.empty_share(),
            records: 0,
            bytes: 0,
            bytes_max: size(request.bytes_max),
        };
        loop {
            // With old watermarks, a client would take itself to be at the end, or get the records of a deleted topic.
            if let Err(error) = account.ends.keep_recent(&topics) {
                let code = read_error(&error);
                let empty = all.iter_mut().filter(|reading| reading.batches.len_bytes() == 0);
                empty.for_each(|reading| reading.cursor = reading.cursor.and(Err(code)));
                break;
            }
            self.adjust_subscribers(account, &mut all);
            let mut is_complete = false;
            let now = cluster.now();
            for reading in &mut all {
                is_complete |= reading.read(&mut response, now);
            }

            // With a minimum of zero, a reader still waits for records that exist.
            let has_enough = response.bytes >= size(request.bytes_min)
                && (response.bytes > 0 || !all.iter().any(|reading| reading.is_behind(account)));
            let left = deadline.saturating_sub(cluster.now());
            if is_complete || has_enough || left.is_zero() {
                break;
            }
            let subscribers = all.iter_mut().filter_map(|reading| reading.subscriber.as_mut());
            let mut clients: Vec<_> =
                subscribers.map(|active| &mut active.subscriber as &mut dyn Client).collect();
            // If the wait fails, the client gets the records so far, and fetches again.
            if cluster.wait(&mut clients, left.min(UPDATE_INTERVAL)).is_err() {
                break;
            }
        }

        // Closing the subscribers frees their buffers, which the budget doesn't count.
        if response.has_overdrawn() {
            all.iter_mut().for_each(|reading| reading.subscriber = None);
        }
        all.rotate_right(first);
        count(&self.gateway.counts.fetched_records, response.records);
        let finish = |(asked, reading): (&Partition<&'r str, FetchFrom>, _)| {
            asked.with(self.finish(account, reading, asked.value.offset, request.takes_empty_batches))
        };
        (request.partitions.iter().zip(all).map(finish).collect(), response.share)
    }

    /// Checks each partition, and continues its cursor or starts a new cursor.
    fn begin<'r>(
        &mut self,
        account: &Account,
        request: &Fetch<'r>,
        size: impl Fn(i32) -> usize,
    ) -> Vec<Reading<'a, 'r>> {
        let mut all = Vec::with_capacity(request.partitions.len());
        let mut new_places = Vec::new();
        for asked in &request.partitions {
            let topic = asked.topic;
            let key = SubscriberKey { connection: self.connection, partition: asked.id() };
            let offset = asked.check().map_err(|refusal| refusal.code).and_then(|()| {
                account.check_readable(topic)?;
                // Kafka clients can ask for offset 0, but Tercet's offsets begin at 1.
                u64::try_from(asked.value.offset)
                    .map(|offset| offset.max(1))
                    .map_err(|_| Code::OffsetOutOfRange)
            });
            let known = self.cursors.remove(&key.partition).filter(|known| offset == Ok(known.expected));
            // If the client has jumped to another offset, its old subscriber closes here.
            let pooled = self.gateway.subscribers.take(&key).filter(|_| known.is_some());
            let subscriber = pooled.map(|(subscriber, permit)| ActiveSubscriber { subscriber, permit });
            let cursor = known.map(Ok).unwrap_or_else(|| {
                let offset = offset?;
                new_places.push(all.len());
                let last_event = account.cluster.now();
                Ok(Cursor { expected: offset, position: offset, last_event, rules_index: LogIndex::ZERO })
            });
            let bytes_max = size(asked.value.bytes_max);
            let batches = BatchWriter::default();
            all.push(Reading {
                id: key.partition,
                topic,
                bytes_max,
                cursor,
                subscriber,
                batches,
                first_offset: None,
            });
        }

        // A new cursor must not be beyond the end of the log.
        if !new_places.is_empty() {
            let topics: Vec<_> = new_places.iter().map(|place| all[*place].topic).collect();
            let log_end = account.ends.update(&topics).map(|()| account.ends.watermarks().log_end);
            let log_end = log_end.map_err(|error| read_error(&error));
            for place in new_places {
                let cursor = &mut all[place].cursor;
                *cursor = cursor
                    .and_then(|it| if it.expected > log_end? { Err(Code::OffsetOutOfRange) } else { Ok(it) });
            }
        }
        all
    }

    /// Opens subscribers for topics with events, and closes those of quiet topics if there are too many.
    fn adjust_subscribers(&self, account: &Account, mut all: &mut [Reading<'a, '_>]) {
        let pool = &self.gateway.subscribers;
        let has_few = all.len() <= FEW_TOPICS;
        let mut opened = 0;
        while let Some(reading) = all.split_off_first_mut() {
            let Ok(cursor) = &mut reading.cursor else { continue };
            // A cursor from before the topic's deletion jumps to the new start without an error. After `OFFSET_OUT_OF_RANGE`, most
            // clients would skip the first records of the new topic.
            let start = account.ends.watermarks().deletions.start(reading.topic);
            if cursor.position < start {
                cursor.position = start;
                reading.subscriber = None;
            }
            let quiet_until = account.ends.skip_quiet(reading.topic, cursor.position);

            // A subscriber reads ahead, so it can have events that later rules erase. A client with limited permissions can't see
            // erasures, so any change of the rules closes the subscriber.
            let rules_index = account.ends.watermarks().rules_index();
            if rules_index > cursor.rules_index {
                reading.subscriber = None;
            }
            cursor.rules_index = rules_index;
            if reading.subscriber.is_some() {
                let is_needed =
                    quiet_until.is_none() || account.cluster.now() < cursor.last_event + QUIET_AFTER;
                // A quiet topic gets a subscriber while the pool is less than half full, and loses it above three quarters. The distance
                // keeps subscribers from opening and closing all the time.
                let stays_open = is_needed || (has_few && pool.open_count() <= pool.open_max * 3 / 4);
                if !stays_open {
                    reading.subscriber = None;
                }
                continue;
            }

            cursor.position = quiet_until.unwrap_or(cursor.position);
            let is_wanted = quiet_until.is_none() || (has_few && pool.open_count() < pool.open_max / 2);
            if !is_wanted || opened >= OPENED_MAX {
                continue;
            }

            // If all permits are in use, the topic whose turn is last gives up its subscriber.
            let of_last = || all.iter_mut().rev().find_map(|last| Some(last.subscriber.take()?.permit));
            let Some(permit) = pool.permit_new().or_else(of_last) else { continue };
            opened += 1;
            // `LOSSES` skips the archived events that an operator has declared lost. Kafka has no error for such a gap, and a client
            // would start again at the topic's first offset.
            let from = ReadFrom::Passing(StartAt::Offset(cursor.position), Passing::LOSSES);
            match account.cluster.open_read(&Read::new(&[reading.topic], from)) {
                Ok(opened) => {
                    reading.subscriber = Some(ActiveSubscriber { subscriber: opened.subscriber, permit })
                }
                Err(Error::EventsLost { skipped: Some(skipped), .. }) => cursor.pass_loss(skipped.end),
                Err(error) => {
                    reading.cursor = Err(read_error(&error));
                    // Open no more subscribers in this round, because each could wait for the same timeout.
                    opened = if error.is_temporary() { OPENED_MAX } else { opened };
                }
            }
        }
    }

    /// Makes the answer for one partition, and keeps its cursor and subscriber for the next request. `asked` is the request's
    /// offset.
    fn finish(
        &mut self,
        account: &Account,
        reading: Reading<'a, '_>,
        asked: i64,
        takes_empty_batches: bool,
    ) -> Result<Fetched, Code> {
        let mut cursor = reading.cursor?;
        let mut batches = reading.batches.finish();
        assert!(cursor.expected <= cursor.position, "a subscriber is never behind its client");
        let quiet_until = account.ends.skip_quiet(reading.topic, cursor.position);
        let watermarks = account.ends.watermarks();
        // The topic was deleted while this request waited. Its records are dropped, and `NotLeader` makes the client retry.
        if reading.first_offset.is_some_and(|first| first < watermarks.deletions.start(reading.topic)) {
            return Err(Code::NotLeader);
        }

        let end = watermarks.end(reading.topic);
        let log_start = watermarks.start(reading.topic);
        // Lost offsets after the topic's known end may have had its last records. A client stops before them, so log them now.
        let reached = quiet_until.unwrap_or(cursor.position);
        let passed_end = if reached >= end { reached.max(watermarks.log_start) } else { reached };
        watermarks.log_passed_losses(reading.topic, asked.unsigned_abs()..passed_end);
        drop(watermarks);

        // The client is before the topic's end, but has no record left to read. Retention causes this when it moves a quiet topic's end.
        let is_in_gap = asked < end.cast_signed() && reached >= end;
        // A client is at the end only if its offset equals the high watermark, and only a batch moves that offset. So a client in a gap
        // gets a control batch, which its program doesn't see.
        let high_watermark = match quiet_until {
            _ if is_in_gap && batches.is_empty() && takes_empty_batches => {
                cursor.expected = end;
                cursor.position = cursor.position.max(end);
                batches = BatchWriter::empty_until(end);
                end
            }
            // Tercet's offsets begin at 1, but a client of an empty topic can wait at offset 0.
            Some(_) if asked == 0 && cursor.expected == 1 => 0,
            // This client would take a control batch for a record, so it gets its own offset as the high watermark.
            Some(_) if !takes_empty_batches => cursor.expected,
            _ => end.max(cursor.expected),
        };

        // Forgetting cursors is safe, because each request names its offsets.
        if self.cursors.len() >= CURSORS_MAX {
            self.cursors.clear();
        }
        self.cursors.insert(reading.id.clone(), cursor);
        if let Some(ActiveSubscriber { subscriber, permit }) = reading.subscriber {
            permit
                .give_back(SubscriberKey { connection: self.connection, partition: reading.id }, subscriber);
        }
        Ok(Fetched { high_watermark, log_start: log_start.min(high_watermark), batches })
    }
}

impl Drop for Fetching<'_> {
    fn drop(&mut self) {
        self.gateway.subscribers.close_idle(|key, _| key.connection == self.connection);
    }
}

/// The size of the records collected so far, and their share of the gateway's memory budget.
struct Response {
    share: Share,
    records: u64,
    bytes: usize,
    bytes_max: usize,
}

impl Response {
    /// Tries to grow the share to the response's size. True: a large first record still exceeds the share by far. The subscriber's buffer
    /// then holds a second copy of that record.
    fn has_overdrawn(&mut self) -> bool {
        self.share.grow_to(self.bytes.saturating_sub(RESPONSE_BYTES_FREE));
        self.bytes > self.share.bytes() + 4 * RESPONSE_BYTES_FREE
    }

    /// Whether `added` more bytes fit into the request's limit and the budget. It grows the share if necessary.
    fn has_space(&mut self, added: usize) -> bool {
        let bytes = self.bytes + added;
        if bytes <= self.bytes_max && bytes > RESPONSE_BYTES_FREE + self.share.bytes() {
            self.share.grow_to(bytes);
        }
        bytes <= self.bytes_max.min(RESPONSE_BYTES_FREE + self.share.bytes())
    }
}

/// Converts the changes of a table so that a Kafka reader can keep the last value of each key.
#[inline]
fn to_record<'a>(event: &StoredEvent<'a>) -> Record<'a> {
    let mut record = Record::of_event(event.timestamp_unix_ns, event.body, event.attributes());
    // The deletion of a row becomes a Kafka tombstone.
    if event.body.is_empty() && matches!(event.change(), Some(Change::Delete { .. })) {
        record.value = None;
    }
    // `consumer retry` has repeated an old change, which the table ignores.
    if record.headers.iter().any(|(name, _)| *name == DEAD_LETTER_ATTRIBUTE) {
        let original = event.attributes().filter(|(name, _)| *name != DEAD_LETTER_ATTRIBUTE);
        if RowChange::find(event.topic, original, event.body).is_some() {
            let key = record.key.take();
            record.headers.push((KEY_ATTRIBUTE, key));
        }
    }
    record
}

impl Reading<'_, '_> {
    fn is_behind(&self, account: &Account) -> bool {
        self.cursor.is_ok_and(|cursor| account.ends.watermarks().last_offset(self.topic) >= cursor.position)
    }

    /// Takes the events that have arrived. True: the response should not wait for more.
    fn read(&mut self, response: &mut Response, now: Duration) -> bool {
        match self.read_events(response, now) {
            Ok(is_full) => is_full || self.cursor.is_err(),
            Err(Error::EventsLost { skipped, .. }) => {
                self.subscriber = None;
                // Without the skipped offsets, the next subscriber asks for them.
                if let (Ok(cursor), Some(skipped)) = (&mut self.cursor, skipped) {
                    cursor.pass_loss(skipped.end);
                }
                true
            }
            Err(error) => {
                self.subscriber = None;
                // If records were read, the client gets them now, and its next request subscribes again.
                if self.batches.len_bytes() == 0 {
                    self.cursor = Err(read_error(&error));
                }
                true
            }
        }
    }

    /// True: the next event does not fit into the response.
    fn read_events(&mut self, response: &mut Response, now: Duration) -> Result<bool, Error> {
        let Ok(cursor) = &mut self.cursor else {
            return Ok(false);
        };
        let Some(ActiveSubscriber { subscriber, .. }) = &mut self.subscriber else {
            return Ok(false);
        };
        let mut is_out_of_order = false;
        let mut take = |event: StoredEvent<'_>| {
            if event.offset < cursor.position {
                is_out_of_order = true;
                return false;
            }
            let record = to_record(&event);
            let before = self.batches.len_bytes();
            let added = BatchWriter::bytes_for(&record);
            // As in Kafka, the first record may exceed the limits. Otherwise its reader would never get it.
            if response.bytes > 0 && (before + added > self.bytes_max || !response.has_space(added)) {
                return false;
            }
            self.first_offset.get_or_insert(event.offset);
            self.batches.push(event.offset, &record);
            response.bytes += self.batches.len_bytes() - before;
            response.records += 1;
            *cursor =
                Cursor { expected: event.offset + 1, position: event.offset + 1, last_event: now, ..*cursor };
            true
        };

        let is_full = loop {
            match subscriber.offer(&mut take)? {
                Some(true) => {}
                offered => break offered.is_some(),
            }
        };
        if is_out_of_order {
            return Err(bad_answer("an event that the reader has already passed"));
        }
        // The subscriber also passes the events of other topics.
        cursor.position = cursor.position.max(subscriber.position().offset);
        Ok(is_full)
    }
}
