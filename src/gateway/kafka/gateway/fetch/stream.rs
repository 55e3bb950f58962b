//! One read of a topic, for the partitions of a request that are near each other.
//!
//! With a subscriber for each partition, a node would search the topic many times. A *stream* reads it once, from the first of its
//! *members* on, and gives each event to the member with its partition. A member that is ahead skips the events before its own position.

use std::time::Duration;

use tercet_client::{Change, Error, StoredEvent, Subscriber};
use tercet_core::base::ids::LogIndex;
use tercet_core::entry::{DEAD_LETTER_ATTRIBUTE, KEY_ATTRIBUTE, RowChange};
use tercet_ops::pool::Permit;

use super::response::Response;
use crate::kafka::gateway::SubscriberKey;
use crate::kafka::gateway::account::{Account, read_error};
use crate::kafka::gateway::gaps::Gaps;
use crate::kafka::gateway::partitions::Router;
use crate::kafka::gateway::warnings::bad_answer;
use crate::kafka::wire::{BatchWriter, Code, Record};

/// A partition that is further ahead gets a stream of its own, or it would wait too long for the others.
const DISTANCE_MAX: u64 = 1 << 17;
/// After this many events of other partitions, the request checks its deadline.
const SKIPPED_MAX: usize = 16_384;

/// Where the client is in a partition.
#[derive(Clone, Copy)]
pub(super) struct Cursor {
    /// The offset that the client will ask for next.
    pub expected: u64,
    /// The offset at which a subscriber continues. The partition has no record from `expected` up to this offset.
    pub position: u64,
}

/// One partition of a request.
pub(super) struct Member {
    /// Its place in the request.
    pub place: usize,
    pub index: i32,
    bytes_max: usize,
    /// An error becomes the answer for this partition.
    pub cursor: Result<Cursor, Code>,
    pub batches: BatchWriter,
    /// The offset of the first record in `batches`.
    pub first_offset: Option<u64>,
}

/// A subscriber of one topic.
pub struct TopicReader {
    pub(super) subscriber: Subscriber,
    router: Router,
    /// The node can leave out all other partitions.
    indexes: Vec<i32>,
    /// When the topic has last got an event, or the subscriber was opened.
    pub(super) last_event: Duration,
    /// The topic's last offset at that time.
    last_offset: u64,
    /// The log index of the archive's rules when it was opened.
    rules_index: LogIndex,
}

/// A reader that is out of the pool, and its place within the pool's limit.
pub(super) struct ActiveReader<'a> {
    pub reader: TopicReader,
    pub permit: Permit<'a, SubscriberKey, TopicReader>,
}

pub(super) struct Stream<'a, 'r> {
    pub topic: &'r str,
    /// The first one had the lowest position when the request began.
    pub members: Vec<Member>,
    pub reader: Option<ActiveReader<'a>>,
}

impl Member {
    pub fn new(place: usize, index: i32, cursor: Cursor, bytes_max: usize) -> Self {
        Self {
            place,
            index,
            bytes_max,
            cursor: Ok(cursor),
            batches: BatchWriter::default(),
            first_offset: None,
        }
    }

    /// False: the record doesn't fit into the response.
    #[inline]
    fn add(&mut self, event: &StoredEvent<'_>, response: &mut Response) -> bool {
        let record = to_record(event);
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
        self.cursor = Ok(Cursor { expected: event.offset + 1, position: event.offset + 1 });
        true
    }
}

impl<'a> Stream<'a, '_> {
    /// The first offset that a member needs. `None`: all have errors.
    pub fn position(&self) -> Option<u64> {
        self.members.iter().filter_map(|member| Some(member.cursor.ok()?.position)).min()
    }

    /// `next` must not be behind the members. A stream before `topic_start` can fail in each request, and would never reach a later member.
    pub fn can_serve(&self, next: &Member, topic_start: u64) -> bool {
        let is_near = |(next, first): (Cursor, u64)| {
            next.position - first <= DISTANCE_MAX && (first < topic_start) == (next.position < topic_start)
        };
        next.cursor.ok().zip(self.position()).is_some_and(is_near)
            && self.members.iter().all(|member| member.index != next.index)
    }

    pub fn is_behind(&self, account: &Account) -> bool {
        self.position().is_some_and(|position| account.ends.watermarks().last_offset(self.topic) >= position)
    }

    /// No member has a further record before this offset.
    pub fn pass(&mut self, offset: u64) {
        for cursor in self.members.iter_mut().filter_map(|member| member.cursor.as_mut().ok()) {
            cursor.position = cursor.position.max(offset);
        }
    }

    /// A member that has records gets these now, and the error with its next request.
    pub fn fail(&mut self, code: Code) {
        self.reader = None;
        for member in self.members.iter_mut().filter(|member| member.first_offset.is_none()) {
            member.cursor = member.cursor.and(Err(code));
        }
    }

    /// Closes the subscriber if it can have events that no client may get, or lacks the partition of a member.
    pub fn close_if_outdated(&mut self, account: &Account) {
        let watermarks = account.ends.watermarks();
        let start = watermarks.deletions.start(self.topic);
        let rules_index = watermarks.rules_index();
        drop(watermarks);
        // A cursor from before the topic's deletion jumps to the new start without an error. After `OFFSET_OUT_OF_RANGE`, most clients
        // would skip the first records of the new topic.
        if self.position().is_some_and(|position| position < start) {
            self.pass(start);
            self.reader = None;
        }
        // A subscriber reads ahead, so it can have events that later rules erase. A client with limited permissions can't see erasures, so
        // any change of the rules closes the subscriber.
        self.reader.take_if(|active| rules_index > active.reader.rules_index);
        self.reader
            .take_if(|active| self.members.iter().any(|it| !active.reader.indexes.contains(&it.index)));
    }

    pub fn open(
        &mut self,
        account: &Account,
        permit: Permit<'a, SubscriberKey, TopicReader>,
    ) -> Result<(), Error> {
        let position = self.position().expect("only a stream with a member is opened");
        let rules_index = account.ends.watermarks().rules_index();
        let indexes = Vec::from_iter(self.members.iter().map(|member| member.index));
        let subscriber = account.subscribe_to_partitions(self.topic, &indexes, position)?;
        let reader = TopicReader {
            subscriber,
            router: Router::default(),
            indexes,
            last_event: account.cluster.now(),
            last_offset: 0,
            rules_index,
        };
        self.reader = Some(ActiveReader { reader, permit });
        Ok(())
    }

    /// After an error of the subscriber. True: a member can continue at once with a new one.
    pub fn handle_error(&mut self, account: &Account, error: &Error) -> bool {
        self.reader = None;
        match error {
            // The client has read records that the cluster has lost. Kafka has no error for that, and a reset would skip or repeat records.
            // So the client continues with the new records. Without the skipped offsets, the next subscriber asks for them.
            Error::EventsLost { skipped, .. } => self.pass(skipped.as_ref().map_or(0, |skipped| skipped.end)),
            Error::Trimmed { .. } => match Gaps::read(account, self.topic) {
                Ok(gaps) => self.pass_gaps(&gaps, error),
                Err(error) => self.fail(read_error(&error)),
            },
            error => self.fail(read_error(error)),
        }
        self.position().is_some()
    }

    /// Retention has deleted events of the topic at the stream's position. A member there has missed nothing if it is in a gap.
    fn pass_gaps(&mut self, gaps: &Gaps, error: &Error) {
        let position = self.position();
        for member in &mut self.members {
            let Ok(cursor) = &mut member.cursor else { continue };
            cursor.position = gaps.skip(member.index, cursor.position);
            if Some(cursor.position) == position && member.first_offset.is_none() {
                member.cursor = Err(read_error(error));
            }
        }
    }

    /// Takes the events that have arrived. True: the response should not wait for more.
    pub fn read(&mut self, account: &Account, response: &mut Response) -> bool {
        let is_full = self.read_events(account, response).unwrap_or_else(|error| {
            self.handle_error(account, &error);
            true
        });
        is_full || self.members.iter().any(|member| member.cursor.is_err())
    }

    /// True: the next record does not fit into the response.
    fn read_events(&mut self, account: &Account, response: &mut Response) -> Result<bool, Error> {
        let Some(ActiveReader { reader, .. }) = &mut self.reader else { return Ok(false) };
        let TopicReader { subscriber, router, .. } = reader;
        let first = subscriber.position().offset;
        let mut next = first;
        let mut skipped = 0;
        let mut take = |event: &StoredEvent<'_>, skipped: &mut usize| {
            if event.offset < next {
                return Err(bad_answer("an event that the reader has already passed"));
            }
            let index = router.route(account, event)?;
            let is_wanted = |member: &&mut Member| {
                member.index == index && member.cursor.is_ok_and(|cursor| cursor.position <= event.offset)
            };
            match self.members.iter_mut().find(is_wanted).map(|member| member.add(event, response)) {
                Some(false) => return Ok(false),
                added => *skipped += usize::from(added.is_none()),
            }
            next = event.offset + 1;
            Ok(true)
        };

        let mut failure = None;
        let offered = loop {
            let offered = subscriber.offer(|event| {
                take(&event, &mut skipped).map_err(|error| failure = Some(error)).unwrap_or(false)
            });
            if offered != Ok(Some(true)) || skipped >= SKIPPED_MAX {
                break offered;
            }
        };
        let last_offset = account.ends.watermarks().last_offset(self.topic);
        if std::mem::replace(&mut reader.last_offset, last_offset) < last_offset || next > first {
            reader.last_event = account.cluster.now();
        }
        // The subscriber also passes the events of other topics.
        let passed =
            if offered.is_ok() && failure.is_none() { reader.subscriber.position().offset } else { next };
        self.pass(passed);
        failure.map_or(offered, Err).map(|offered| offered == Some(false))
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
