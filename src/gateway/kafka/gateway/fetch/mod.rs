//! The Fetch requests of one connection.
//!
//! A Kafka client names an offset in each request, but a subscriber is a stream. A new subscription for each request would be slow.
//! So the connection keeps a *cursor* for each partition, and the subscribers wait in the gateway's pool between requests. Both are
//! used again if the client continues where it was. Partitions of a topic that are near each other share one subscriber (`stream.rs`).
//!
//! The pool is limited, and a client can read thousands of topics. So a *quiet* topic, which has no event from its cursors on, may
//! lose its subscriber. The topic gets a new subscriber when its high watermark shows new events.
//!
//! A Fetch writes nothing to the cluster. It changes the cursors, the pool and the gateway's memory budget, and updates the account's
//! high watermarks (`ends.rs`).

mod response;
mod stream;

use std::collections::BTreeMap;
use std::time::Duration;

use self::response::{RESPONSE_BYTES_MAX, Response};
pub use self::stream::TopicReader;
use tercet_client::Client;

use self::stream::{ActiveReader, Cursor, Member, Stream};
use super::account::{Account, read_error};
use super::ends::UPDATE_INTERVAL;
use super::{Gateway, SubscriberKey, count, gaps};
use crate::budget::Share;
use crate::kafka::wire::response::Fetched;
use crate::kafka::wire::{BatchWriter, Code, Fetch, Partition, PartitionId};

const WAIT_MAX: Duration = Duration::from_secs(30);
/// A request for at most this many topics has subscribers also for its quiet topics, and so gets new events at once.
const FEW_TOPICS: usize = 16;
/// A topic keeps its subscriber for this long after its last event.
const QUIET_AFTER: Duration = Duration::from_secs(1);
/// A request opens at most this many subscribers before it reads again, because each opening waits for a node.
const OPENED_MAX: usize = 16;
const CURSORS_MAX: usize = 100_000;

type Answer<'r> = Partition<&'r str, Result<Fetched, Code>>;

pub struct Fetching<'a> {
    gateway: &'a Gateway,
    /// The number of the connection, which identifies its subscribers in the pool.
    connection: u64,
    cursors: BTreeMap<PartitionId, Cursor>,
    /// Counts the requests. Each request begins with another stream, so that a busy one can't fill every response.
    turn: usize,
}

fn to_size(bytes: i32) -> usize {
    usize::try_from(bytes).unwrap_or(0).min(RESPONSE_BYTES_MAX)
}

impl<'a> Fetching<'a> {
    pub fn new(gateway: &'a Gateway, connection: u64) -> Self {
        Self { gateway, connection, cursors: BTreeMap::new(), turn: 0 }
    }

    /// Collects records until there are enough, or the request's time is over. The caller must keep the share of the memory budget
    /// until the client has taken the response.
    pub fn answer<'r>(&mut self, account: &Account, request: &Fetch<'r>) -> (Vec<Answer<'r>>, Share) {
        let wait = Duration::from_millis(request.wait_ms.max(0).unsigned_abs().into());
        let deadline = account.cluster.now() + wait.min(WAIT_MAX);
        let cursors = self.find_cursors(account, request);
        let mut answers = Vec::from_iter(
            request
                .partitions
                .iter()
                .zip(&cursors)
                .map(|(asked, cursor)| asked.with(cursor.map(|_| Fetched::default()))),
        );
        let mut streams = self.form_streams(account, request, &cursors);
        let mut response = Response::new(self.gateway.responses.empty_share(), to_size(request.bytes_max));
        self.collect(account, &mut streams, &mut response, to_size(request.bytes_min), deadline);

        // Closing the subscribers frees their buffers, which the budget doesn't count.
        let has_overdrawn = response.has_overdrawn();
        count(&self.gateway.counts.fetched_records, response.records);
        for Stream { topic, members, reader } in streams {
            let mut position = None;
            for member in members {
                let answer = &mut answers[member.place];
                let asked = request.partitions[member.place].value.offset;
                answer.value = finish(account, topic, member, asked, request).map(|(cursor, fetched)| {
                    self.keep_cursor(answer.id(), cursor);
                    position = Some(cursor.position.min(position.unwrap_or(u64::MAX)));
                    fetched
                });
            }
            if let Some((ActiveReader { reader, permit }, position)) =
                reader.filter(|_| !has_overdrawn).zip(position)
            {
                permit.give_back(self.key_of(topic, position), reader);
            }
        }
        (answers, response.share)
    }

    fn key_of(&self, topic: &str, position: u64) -> SubscriberKey {
        SubscriberKey { connection: self.connection, topic: topic.to_owned(), position }
    }

    fn keep_cursor(&mut self, partition: PartitionId, cursor: Cursor) {
        // Forgetting cursors is safe, because each request names its offsets.
        if self.cursors.len() >= CURSORS_MAX {
            self.cursors.clear();
        }
        self.cursors.insert(partition, cursor);
    }

    /// Checks each partition, and continues its cursor or starts a new cursor.
    fn find_cursors(&mut self, account: &Account, request: &Fetch<'_>) -> Vec<Result<Cursor, Code>> {
        let mut all = Vec::with_capacity(request.partitions.len());
        let mut new_places = Vec::new();
        for asked in &request.partitions {
            let offset = account.check_partition(asked).and_then(|()| {
                // Kafka clients can ask for offset 0, but Tercet's offsets begin at 1.
                u64::try_from(asked.value.offset)
                    .map(|offset| offset.max(1))
                    .map_err(|_| Code::OffsetOutOfRange)
            });
            let known = self.cursors.remove(&asked.id()).filter(|known| offset == Ok(known.expected));
            new_places.extend((known.is_none() && offset.is_ok()).then_some(all.len()));
            all.push(offset.map(|offset| known.unwrap_or(Cursor { expected: offset, position: offset })));
        }

        if !new_places.is_empty() {
            let topics: Vec<_> = new_places.iter().map(|place| request.partitions[*place].topic).collect();
            let log_end = account.ends.update(&topics).map(|()| account.ends.watermarks().log_end);
            let log_end = log_end.map_err(|error| read_error(&error));
            for place in new_places {
                all[place] =
                    all[place].and_then(|it| begin(account, &request.partitions[place], it, log_end?));
            }
        }
        all
    }

    /// Divides the valid partitions into streams, in the order of their topics, and gives each stream its idle subscriber.
    fn form_streams<'r>(
        &self,
        account: &Account,
        request: &Fetch<'r>,
        cursors: &[Result<Cursor, Code>],
    ) -> Vec<Stream<'a, 'r>> {
        let valid = cursors.iter().enumerate().filter_map(|(place, cursor)| Some((place, cursor.ok()?)));
        let mut valid = Vec::from_iter(valid);
        valid.sort_by_key(|(place, cursor)| (request.partitions[*place].topic, cursor.position));
        let pool = &self.gateway.subscribers;
        let mut streams = Vec::<Stream<'a, 'r>>::new();
        for (place, cursor) in valid {
            let asked = &request.partitions[place];
            let member = Member::new(place, asked.index, cursor, to_size(asked.value.bytes_max));
            let topic_start = account.ends.watermarks().start(asked.topic);
            match streams
                .last_mut()
                .filter(|last| last.topic == asked.topic && last.can_serve(&member, topic_start))
            {
                Some(last) => last.members.push(member),
                None => {
                    let idle = pool.take(&self.key_of(asked.topic, cursor.position));
                    let reader = idle.map(|(reader, permit)| ActiveReader { reader, permit });
                    streams.push(Stream { topic: asked.topic, members: vec![member], reader });
                }
            }
        }
        streams
    }

    /// Closes the idle subscribers of a topic at which no cursor waits, for example because the client has jumped to another offset.
    fn close_unused(&self, topic: &str) {
        let partition = |index| PartitionId { topic: topic.to_owned(), index };
        let cursors = self.cursors.range(partition(0)..partition(i32::MAX));
        let positions = Vec::from_iter(cursors.map(|(_, cursor)| cursor.position));
        self.gateway.subscribers.close_idle(|key, _| {
            key.connection == self.connection && key.topic == topic && !positions.contains(&key.position)
        });
    }

    /// Reads until the response has `bytes_min`, is full, or its time is over.
    fn collect(
        &mut self,
        account: &Account,
        streams: &mut [Stream<'a, '_>],
        response: &mut Response,
        bytes_min: usize,
        deadline: Duration,
    ) {
        let cluster = &account.cluster;
        let mut topics = Vec::from_iter(streams.iter().map(|stream| stream.topic));
        topics.dedup();
        // The subscriber of a client that is behind has read ahead. It must not serve events that were erased before this request.
        // `keep_recent` below reports a failure.
        account.ends.update_if_due(&topics);
        if streams.iter().any(|stream| stream.reader.is_some() && stream.is_behind(account)) {
            let _ = account.ends.update(&topics);
        }
        streams.rotate_left(self.turn % streams.len().max(1));
        self.turn += 1;

        loop {
            // With old watermarks, a client would take itself to be at the end, or get the records of a deleted topic.
            if let Err(error) = account.ends.keep_recent(&topics) {
                let code = read_error(&error);
                return streams.iter_mut().for_each(|stream| stream.fail(code));
            }
            let mut is_complete = self.adjust_subscribers(account, streams, topics.len() <= FEW_TOPICS);
            for stream in streams.iter_mut() {
                is_complete |= stream.read(account, response);
            }

            // With a minimum of zero, a reader still waits for records that exist.
            let has_enough = response.bytes >= bytes_min
                && (response.bytes > 0 || !streams.iter().any(|stream| stream.is_behind(account)));
            let left = deadline.saturating_sub(cluster.now());
            if is_complete || has_enough || left.is_zero() {
                return;
            }
            let readers = streams.iter_mut().filter_map(|stream| stream.reader.as_mut());
            let mut clients: Vec<_> =
                readers.map(|active| &mut active.reader.subscriber as &mut dyn Client).collect();
            // If the wait fails, the client gets the records so far, and fetches again.
            if cluster.wait(&mut clients, left.min(UPDATE_INTERVAL)).is_err() {
                return;
            }
        }
    }

    /// Opens subscribers for topics with events, and closes those of quiet topics if there are too many. True: the response should not
    /// wait, because a cursor has passed a gap.
    fn adjust_subscribers(
        &self,
        account: &Account,
        mut all: &mut [Stream<'a, '_>],
        has_few_topics: bool,
    ) -> bool {
        let pool = &self.gateway.subscribers;
        let mut opened = 0;
        let mut has_moved = false;
        while let Some(stream) = all.split_off_first_mut() {
            stream.close_if_outdated(account);
            let Some(position) = stream.position() else { continue };
            let quiet_until = account.ends.skip_quiet(stream.topic, position);
            if let Some(ActiveReader { reader, .. }) = &stream.reader {
                let is_needed =
                    quiet_until.is_none() || account.cluster.now() < reader.last_event + QUIET_AFTER;
                // A quiet topic gets a subscriber while the pool is less than half full, and loses it above three quarters. The distance
                // keeps subscribers from opening and closing all the time.
                let stays_open = is_needed || (has_few_topics && pool.open_count() <= pool.open_max * 3 / 4);
                stream.reader.take_if(|_| !stays_open);
                continue;
            }

            stream.pass(quiet_until.unwrap_or(position));
            let is_wanted =
                quiet_until.is_none() || (has_few_topics && pool.open_count() < pool.open_max / 2);
            if !is_wanted || opened >= OPENED_MAX {
                continue;
            }
            self.close_unused(stream.topic);
            // If all permits are in use, the stream whose turn is last gives up its subscriber.
            let of_last = || all.iter_mut().rev().find_map(|last| Some(last.reader.take()?.permit));
            let Some(permit) = pool.permit_new().or_else(of_last) else { continue };
            opened += 1;
            if let Err(error) = stream.open(account, permit) {
                // Open no more subscribers in this round, because each could wait for the same timeout.
                opened = if error.is_temporary() { OPENED_MAX } else { opened };
                has_moved |= stream.handle_error(account, &error);
            }
        }
        has_moved
    }
}

fn has_partitions(account: &Account, topic: &str) -> bool {
    account.recall_partitions(topic).is_some_and(|count| count > 1) || gaps::has_partitions(account, topic)
}

/// Checks a new cursor, and moves it past the records of other partitions.
fn begin<T>(
    account: &Account,
    &Partition { topic, index, .. }: &Partition<&str, T>,
    cursor: Cursor,
    log_end: u64,
) -> Result<Cursor, Code> {
    if cursor.expected > log_end {
        return Err(Code::OffsetOutOfRange);
    }
    if !has_partitions(account, topic) {
        return Ok(cursor);
    }
    // The search only saves time. After an error, the subscriber reads these records itself.
    let position = account.skip_other_partitions(topic, index, cursor.position).unwrap_or(cursor.position);
    Ok(Cursor { position, ..cursor })
}

/// Makes the answer for one partition, and its cursor for the next request. `asked` is the request's offset.
fn finish(
    account: &Account,
    topic: &str,
    member: Member,
    asked: i64,
    &Fetch { takes_empty_batches, .. }: &Fetch<'_>,
) -> Result<(Cursor, Fetched), Code> {
    let mut cursor = member.cursor?;
    let mut batches = member.batches.finish();
    assert!(cursor.expected <= cursor.position, "a subscriber is never behind its client");
    let quiet_until = account.ends.skip_quiet(topic, cursor.position);
    let watermarks = account.ends.watermarks();
    // The topic was deleted while this request waited. Its records are dropped, and `NotLeader` makes the client retry.
    if member.first_offset.is_some_and(|first| first < watermarks.deletions.start(topic)) {
        return Err(Code::NotLeader);
    }

    let end = watermarks.end(topic);
    let log_start = watermarks.start(topic);
    // Lost offsets after the topic's known end may have had its last records. A client stops before them, so log them now.
    let reached = quiet_until.unwrap_or(cursor.position);
    let passed_end = if reached >= end { reached.max(watermarks.log_start) } else { reached };
    watermarks.log_passed_losses(topic, asked.unsigned_abs()..passed_end);
    drop(watermarks);

    // The client is before the topic's end, but has no record left to read. The last records can be those of other partitions, and
    // retention moves a quiet topic's end.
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
        // Programs compare their last record with the high watermark, so the records of other partitions must not count.
        _ if reached >= end && !(takes_empty_batches && batches.is_empty()) => cursor.expected,
        // After an error, the topic's end is still an upper bound, and the client gets its records.
        _ if !batches.is_empty() && has_partitions(account, topic) => {
            account.find_end_from(topic, member.index, cursor.expected).unwrap_or(end)
        }
        _ => end.max(cursor.expected),
    };
    Ok((cursor, Fetched { high_watermark, log_start: log_start.min(high_watermark), batches }))
}

impl Drop for Fetching<'_> {
    fn drop(&mut self) {
        self.gateway.subscribers.close_idle(|key, _| key.connection == self.connection);
    }
}
