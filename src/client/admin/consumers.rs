//! The consumers that the cluster knows, and requests that change them.
//!
//! The leader has one row for each partition of a shared consumer. Users want one status for each name, so this file merges the rows.
//!
//! Only `delete_consumer` and `open_consumer` (a reset) change the cluster. The other calls only read.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tercet_core::base::ids::{COUNTER_MAX, Offset};
use tercet_core::base::text::shown;
use tercet_core::entry::{consumer_of, partitions_in, split_partition};
use tercet_core::protocol::client::{
    ClientMessage, ConsumerDetails, ConsumerOpened, ConsumerRow, Opening, RequestErrorCode,
    SEARCHED_BYTES_MAX, SEARCHED_MAX, ServerMessage, Waiting, WorkerRow,
};

use crate::admin::archive::Reader;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::producer_name::check_consumer_name;
use crate::requests::single::{Requester, Verdict, judge_consumer_error};

/// How long the leader may search for waiting events. The next call continues there.
const SEARCH_NS: u64 = 3 * tercet_core::base::clock::NS_PER_S;

/// A consumer that the cluster knows, and how far it is behind.
///
/// For a shared consumer, each value but the idle time is that of its worst partition.
///
/// ```no_run
/// # use tercet::Cluster;
/// for consumer in Cluster::new("127.0.0.1:9001")?.consumers()? {
///     println!("{}: {} events behind", consumer.name, consumer.events_behind);
/// }
/// # Ok::<(), tercet::Error>(())
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ConsumerStatus {
    /// Its name.
    pub name: String,
    /// The offset of the first event that isn't done. `None`: it has never stored one.
    pub position: Option<u64>,
    /// Number of events from there to the end of the log, whatever their topics.
    pub events_behind: u64,
    /// Time since the event at `position` was written. Zero: it is not behind. `None`: that event can't be read.
    pub time_behind: Option<Duration>,
    /// Time since the oldest event was written that it still has to handle: only of its own topics, and not its outputs. Zero: no
    /// event waits. `None`: not known, for example because its filters are too long for the cluster to store.
    pub time_waiting: Option<Duration>,
    /// Number of unread events that retention has deleted, without those that the consumer passes. It stops at them until it is
    /// [reset](Cluster::reset_consumer).
    pub deleted_unread: u64,
    /// The failed attempts at the event at `position`.
    pub attempts: u32,
    /// How often its name was opened or reset.
    pub epoch: u32,
    /// Time since its position was stored or it was opened, in the time of the log.
    pub idle: Duration,
    /// It is a [shared consumer](Cluster::shared_consumer).
    pub is_shared: bool,
}

impl ConsumerStatus {
    /// Merges the status of another partition of the same consumer into this status.
    fn merge(&mut self, other: &Self) {
        if other.position.is_some() && self.position.is_none_or(|own| Some(own) > other.position) {
            self.position = other.position;
            self.events_behind = other.events_behind;
            self.time_behind = other.time_behind;
        }
        // The partition with the lowest position can pass missing events, while a later one is stopped.
        self.deleted_unread = self.deleted_unread.max(other.deleted_unread);
        if self.deleted_unread > 0 {
            self.time_behind = None;
        }
        self.attempts = self.attempts.max(other.attempts);
        self.epoch = self.epoch.max(other.epoch);
        self.idle = self.idle.min(other.idle);
    }
}

/// One answer of the leader with a part of its consumers.
pub(crate) struct ConsumerPage {
    pub consumers: Vec<ConsumerStatus>,
    /// The name for the next request. It is empty after the last page.
    pub next: String,
}

/// The partition that a row describes. A consumer that isn't shared has only partition 0.
fn partition_of_row(row: &ConsumerStatus) -> usize {
    split_partition(&row.name).map_or(0, |parts| parts.partition)
}

/// One row for each consumer, sorted by name.
fn merge_partitions(rows: Vec<ConsumerStatus>) -> Vec<ConsumerStatus> {
    let mut all = BTreeMap::new();
    for row in rows {
        let name = consumer_of(&row.name).to_owned();
        let first = || ConsumerStatus { name: name.clone(), ..row.clone() };
        all.entry((name.clone(), row.is_shared)).or_insert_with(first).merge(&row);
    }
    all.into_values().collect()
}

/// A program that uses a consumer, as it has reported to the leader within the last second.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct WorkerStatus {
    /// Where it connects from.
    pub address: String,
    /// When it opened the consumer, by its own clock.
    pub started: SystemTime,
    /// The numbers of its partitions. A consumer that isn't shared has only partition 0. Empty: it stands by.
    pub partitions: Vec<u8>,
    /// Its partition with the lowest position.
    pub last_partition: Option<u8>,
    /// Number of events from there to the end of the log, whatever their topics.
    pub events_behind: u64,
    /// Time since the event at that position was written.
    pub time_behind: Option<Duration>,
    /// The offset of the event that it handles, and for how long it has done that.
    pub event: Option<(u64, Duration)>,
}

impl Cluster {
    /// All consumers, sorted by name.
    ///
    /// # Errors
    /// There is no leader in time.
    pub fn consumers(&self) -> Result<Vec<ConsumerStatus>, Error> {
        let mut requester = Requester::new(self)?;
        let mut all = Vec::new();
        let mut after = String::new();
        loop {
            let page = requester.describe_consumers(&after, false)?;
            all.extend(page.consumers);
            after = page.next;
            if after.is_empty() {
                let mut all = merge_partitions(all);
                return requester.add_waiting_times(&mut all).map(|()| all);
            }
        }
    }

    /// One consumer, or one partition of a shared one, such as `mailer*7`.
    ///
    /// # Errors
    /// No consumer has this name, or there is no leader in time.
    pub fn consumer_status(&self, name: &str) -> Result<ConsumerStatus, Error> {
        let mut requester = Requester::new(self)?;
        let mut rows = requester.fetch_consumer_rows(name)?;
        if split_partition(name).is_none() {
            rows = merge_partitions(rows);
        }
        requester.add_waiting_times(&mut rows)?;
        rows.pop().ok_or_else(|| Error::UnknownConsumer { name: name.to_owned(), is_deleted: false })
    }

    /// The programs that use a consumer: at most 256, those with partitions first.
    ///
    /// # Errors
    /// The name is not allowed, or there is no leader in time.
    pub fn consumer_workers(&self, name: &str) -> Result<Vec<WorkerStatus>, Error> {
        let mut requester = Requester::new(self)?;
        let rows = requester.fetch_consumer_rows(name)?;
        let describe = |worker: &WorkerRow<'_>| {
            // `worker.partitions` has one bit for each partition of the worker.
            let is_own = |row: &&ConsumerStatus| worker.partitions & 1 << partition_of_row(row) != 0;
            let last = rows.iter().filter(is_own).max_by_key(|row| row.events_behind);
            WorkerStatus {
                address: worker.address.to_string(),
                started: UNIX_EPOCH + Duration::from_nanos(worker.started_unix_ns),
                partitions: partitions_in(worker.partitions).map(|partition| partition as u8).collect(),
                last_partition: last.map(|row| partition_of_row(row) as u8),
                events_behind: last.map_or(0, |row| row.events_behind),
                time_behind: last.and_then(|row| row.time_behind),
                event: (worker.offset > Offset::ZERO)
                    .then(|| (worker.offset.0, Duration::from_nanos(worker.running_ns))),
            }
        };

        let partition = split_partition(name).map(|parts| parts.partition);
        let is_wanted = |worker: &&WorkerRow<'_>| {
            partition.is_none_or(|partition| worker.partitions & 1 << partition != 0)
        };
        requester.ask(
            |request_id, _| ClientMessage::ListWorkers { request_id, name: consumer_of(name) },
            |answer| match answer {
                ServerMessage::Workers { workers, .. } => {
                    Some(Verdict::Done(workers.iter().filter(is_wanted).map(describe).collect()))
                }
                _ => None,
            },
        )
    }

    /// Checks a consumer's start: none of its events may be missing from there on. A start beyond the log's next event would
    /// leave out new events. The leader decides, because other nodes can be behind.
    pub(crate) fn check_offset(&self, offset: u64, reader: Reader<'_>) -> Result<u64, Error> {
        let asked = offset.max(1);
        let first_offset = self.fetch_intact_start(reader, asked)?;
        let last_offset = self.last_offset()?.unwrap_or(0);
        if asked < first_offset {
            Err(Error::Trimmed { asked, first_offset })
        } else if asked > last_offset + 1 {
            Err(Error::OffsetBeyondEnd { offset, last_offset })
        } else {
            Ok(asked)
        }
    }

    /// The first offset from this one on after which none of the reader's events is missing.
    pub(crate) fn fetch_intact_start(&self, reader: Reader<'_>, offset: u64) -> Result<u64, Error> {
        let answer = Requester::new(self)?.fetch_stored(reader, Offset(offset.min(COUNTER_MAX)), 0)?;
        Ok(answer.intact_from.0)
    }

    /// The consumers and partitions that may read a topic, with their positions.
    #[doc(hidden)]
    pub fn list_consumers_of(&self, topic: &str) -> Result<Vec<ConsumerStatus>, Error> {
        let mut requester = Requester::new(self)?;
        let mut all: Vec<ConsumerStatus> = Vec::new();
        loop {
            let after = all.last().map_or("", |last| &last.name);
            let question = tercet_core::protocol::archive::ArchiveQuestion::Consumers { topic, after };
            let page = requester.ask(
                |request_id, _| ClientMessage::AskArchive { request_id, question },
                |answer| judge_rows(after, answer),
            )?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }

    /// Deletes a consumer, and returns what was known of it. If a program opens the name again, it is a new consumer.
    ///
    /// # Errors
    /// No consumer has this name, or its [state](crate::Table::consumer) has rows. Or there is no leader in time; then the consumer may be
    /// deleted or not.
    pub fn delete_consumer(&self, name: &str) -> Result<ConsumerStatus, Error> {
        self.delete_consumer_with(name, false)
    }

    /// Like [`delete_consumer`](Self::delete_consumer). With `is_forced`, the consumer is also deleted if its state has rows. Those stay.
    ///
    /// # Errors
    /// As for `delete_consumer`.
    pub fn delete_consumer_with(&self, name: &str, is_forced: bool) -> Result<ConsumerStatus, Error> {
        check_consumer_name(name)?;
        let status = self.consumer_status(name);
        let mut requester = Requester::new(self)?;
        // A publisher has no status either, and then the deletion has the more useful error.
        if !matches!(status, Err(Error::UnknownConsumer { .. })) {
            status.clone()?;
        }
        if let Some(binding) = requester.find_binding(name)?.filter(|binding| !binding.table.is_empty())
            && (is_forced || !self.has_rows(&binding.table)?)
        {
            // The leader deletes no consumer that has a state.
            requester.open_consumer(name, Opening::Rebind { filter: &binding.filter, table: "" })?;
        }
        requester.delete_consumer(name).and(status)
    }
}

impl Requester {
    /// With `is_single`, the consumer with exactly this name. Otherwise one page of the consumers whose names sort after `name`.
    pub(crate) fn describe_consumers(&mut self, name: &str, is_single: bool) -> Result<ConsumerPage, Error> {
        self.ask(
            |request_id, _| ClientMessage::DescribeConsumers { request_id, is_single, name },
            |answer| match answer {
                ServerMessage::ConsumerDetails { next, consumers, .. } => {
                    let consumers = consumers.iter().map(ConsumerStatus::from).collect();
                    Some(Verdict::Done(ConsumerPage { consumers, next: next.to_string() }))
                }
                answer => judge_consumer_error(name, answer),
            },
        )
    }

    /// The status that is stored under this name. For a shared consumer, the status of each partition.
    fn fetch_consumer_rows(&mut self, name: &str) -> Result<Vec<ConsumerStatus>, Error> {
        check_consumer_name(consumer_of(name))?;
        let rows = self.describe_consumers(name, true)?.consumers;
        if rows.is_empty() { self.partitions_of(name) } else { Ok(rows) }
    }

    /// Adds how long events wait. It stays unknown if the search takes too long.
    fn add_waiting_times(&mut self, consumers: &mut [ConsumerStatus]) -> Result<(), Error> {
        let started_ns = self.links().now_ns();
        let mut unknown = VecDeque::from_iter(consumers);
        while !unknown.is_empty() {
            let mut bytes = 0;
            let names =
                unknown.iter().take(SEARCHED_MAX).map(|consumer| &*consumer.name).take_while(|name| {
                    bytes += name.len() + 1;
                    bytes <= SEARCHED_BYTES_MAX
                });
            let names = Vec::from_iter(names).join("\n");
            let results = self.ask(
                |request_id, _| ClientMessage::FindWaiting { request_id, names: &names },
                |answer| match answer {
                    ServerMessage::Waiting { results, .. } => Some(Verdict::Done(results.clone())),
                    answer => judge_consumer_error("", answer),
                },
            )?;

            let has_time = self.links().now_ns() < started_ns + SEARCH_NS;
            let answered = Vec::from_iter(unknown.drain(..results.len().clamp(1, unknown.len())));
            for (consumer, result) in answered.into_iter().zip(results).rev() {
                // If the leader's search is not finished, the next request continues it.
                if result == Waiting::Searching && has_time {
                    unknown.push_front(consumer);
                    continue;
                }
                consumer.time_waiting = result.age_ns().map(Duration::from_nanos);
                // After a start, the leader knows the times of archived events only from this search.
                consumer.time_behind = match consumer.time_behind {
                    Some(Duration::ZERO) if consumer.events_behind > 0 => consumer.time_waiting,
                    behind => behind.map(|behind| behind.max(consumer.time_waiting.unwrap_or_default())),
                };
            }
        }
        Ok(())
    }

    /// The partitions of a shared consumer. Empty: there is none with this name.
    pub(crate) fn partitions_of(&mut self, name: &str) -> Result<Vec<ConsumerStatus>, Error> {
        // The names of the partitions sort directly after this text, and fit into one page.
        let after = format!("{name}*");
        let mut page = self.describe_consumers(&after, false)?.consumers;
        page.retain(|row| row.is_shared && consumer_of(&row.name) == name);
        Ok(page)
    }

    /// The positions that the partitions of a shared consumer have stored.
    pub(crate) fn positions_of(&mut self, name: &str) -> Result<Vec<u64>, Error> {
        Ok(self.partitions_of(name)?.iter().filter_map(|partition| partition.position).collect())
    }

    /// The position that is stored under exactly this name.
    pub(crate) fn position_of(&mut self, name: &str) -> Result<Option<u64>, Error> {
        Ok(self.describe_consumers(name, true)?.consumers.iter().find_map(|known| known.position))
    }

    /// Deletes this name, or all partitions of this shared consumer. An unknown name is no error.
    pub(crate) fn delete_consumer(&mut self, name: &str) -> Result<(), Error> {
        let request = |request_id, _| ClientMessage::DeleteConsumer { request_id, name };
        let judge = |answer: &ServerMessage<'_>| match answer {
            ServerMessage::RequestError { code: RequestErrorCode::OtherKindOfName, text, .. } => {
                Some(Verdict::Failed(Error::BadName(format!(
                    "cannot delete the consumer '{}': {text}",
                    shown(name)
                ))))
            }
            answer => judge_rows(name, answer),
        };
        self.ask(request, judge).map(drop)
    }

    /// Creates or resets a consumer. After a reset, its program must open it again.
    pub(crate) fn open_consumer(
        &mut self,
        name: &str,
        opening: Opening<'_>,
    ) -> Result<ConsumerOpened, Error> {
        self.ask(
            |request_id, _| ClientMessage::OpenConsumer { request_id, name, opening },
            |answer| match answer {
                ServerMessage::ConsumerOpened(opened) => Some(Verdict::Done(*opened)),
                answer => judge_consumer_error(name, answer),
            },
        )
    }
}

fn judge_rows(name: &str, answer: &ServerMessage<'_>) -> Option<Verdict<Vec<ConsumerStatus>>> {
    match answer {
        ServerMessage::Consumers { consumers, .. } => {
            Some(Verdict::Done(consumers.iter().map(ConsumerStatus::from).collect()))
        }
        answer => judge_consumer_error(name, answer),
    }
}

impl From<&ConsumerDetails<'_>> for ConsumerStatus {
    fn from(details: &ConsumerDetails<'_>) -> Self {
        let has_position = details.position != Offset::ZERO;
        let is_known = has_position && details.deleted_unread == 0;
        Self {
            name: details.name.to_string(),
            position: has_position.then_some(details.position.0),
            events_behind: details.events_behind,
            time_behind: is_known.then(|| Duration::from_nanos(details.time_behind_ns)),
            time_waiting: None,
            deleted_unread: details.deleted_unread,
            attempts: details.attempts,
            epoch: details.epoch.0,
            idle: Duration::from_nanos(details.idle_ns),
            is_shared: split_partition(&details.name).is_some(),
        }
    }
}

impl From<&ConsumerRow<'_>> for ConsumerStatus {
    fn from(row: &ConsumerRow<'_>) -> Self {
        Self {
            name: row.name.to_string(),
            position: (row.position != Offset::ZERO).then_some(row.position.0),
            events_behind: 0,
            time_behind: None,
            time_waiting: None,
            deleted_unread: 0,
            attempts: row.attempts,
            epoch: row.epoch.0,
            idle: Duration::from_nanos(row.idle_ns),
            is_shared: split_partition(&row.name).is_some(),
        }
    }
}
