//! ListOffsets: the first and the last offset of a partition, and the search by time.
//!
//! The first comes from the high watermarks, and the last from `partition_ends.rs`. The nodes find a time only for the log as a whole. So a search by time reads on
//! from there to the partition's next record.
//!
//! A request updates the account's high watermarks (`ends.rs`), and writes nothing to the cluster.

use std::time::{Duration, UNIX_EPOCH};

use tercet_client::{Error, Read, ReadFrom, Reading, StartAt};
use tercet_core::base::clock::NS_PER_MS;
use tercet_core::base::ids::Offset;
use tercet_core::base::text::shown;
use tercet_core::entry::{Passing, Stored};

use super::account::{Account, TIMEOUT, read_error};
use super::partitions::Router;
use super::warnings::warn;
use crate::kafka::wire::response::Found;
use crate::kafka::wire::{Code, Partition};

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

pub fn list_offsets<'a>(
    account: &Account,
    partitions: &[Partition<&'a str, i64>],
) -> Vec<Partition<&'a str, Result<Found, Code>>> {
    let topics: Vec<_> = partitions.iter().filter(|it| it.check().is_ok()).map(|it| it.topic).collect();
    let updated = account.ends.update(&topics).map_err(|error| read_error(&error));
    let find = |asked @ &Partition { topic, index, value: time_ms }: &Partition<&str, i64>| {
        updated.and_then(|()| account.check_partition(asked))?;
        let at = |offset| Ok(Found { offset: Some(offset), timestamp_ms: None });
        match (time_ms, u64::try_from(time_ms)) {
            (LATEST, _) => {
                at(account.find_partition_end(topic, index).map_err(|error| read_error(&error))?)
            }
            (EARLIEST, _) => at(account.ends.watermarks().start(topic)),
            (_, Ok(time_ms)) => find_time(account, topic, index, time_ms).map_err(|error| read_error(&error)),
            (_, Err(_)) => Err(Code::UnsupportedVersion),
        }
    };
    partitions
        .iter()
        .map(|it| it.with(it.check().map_err(|refusal| refusal.code).and_then(|()| find(it))))
        .collect()
}

/// The partition's first record that the leader has written at this time or later.
fn find_time(account: &Account, topic: &str, index: i32, time_ms: u64) -> Result<Found, Error> {
    let in_log = account.ends.offset_at(time_ms.saturating_mul(NS_PER_MS))?;
    let time = UNIX_EPOCH + Duration::from_millis(time_ms.min(u64::MAX / NS_PER_MS));
    // Kafka's answer is the first record from that time on, even if earlier times follow.
    if let Err(step @ Error::WrongClock { .. }) = account.cluster.check_clocks(time) {
        warn(format_args!("a client searches the topic '{}' by time: {step}", shown(topic)));
    }

    let is_kept = account.ends.watermarks().is_kept(topic);
    // A read from a future time would wait for it. `offset_at(0)` is the log's start. It can move, so it is read after `in_log`.
    let is_past = in_log < account.ends.watermarks().log_end;
    let may_be_archived = is_kept && (is_past || in_log <= account.ends.offset_at(0)?);
    let last_offset = account.ends.watermarks().last_offset(topic);
    if last_offset < in_log && !may_be_archived {
        return Ok(Found::default());
    }

    // The high watermarks can lack archived events, so the search goes at least up to `in_log`.
    let search = Search { account, topic, index, end: in_log.max(last_offset + 1) };
    // Kafka has no error for a time whose records are deleted.
    let stored = match may_be_archived {
        true => account.cluster.find_stored_since(&[topic], time),
        false => Ok(Stored { first: Offset(in_log), ..Stored::default() }),
    };
    let found = stored.and_then(|Stored { first, passing, lost }| {
        // `first` already stands for the time, so the limit 0 accepts the first event.
        search.find_first(first.0, passing, lost.first().map(|lost| lost.first.0), 0)
    });

    let watermarks = account.ends.watermarks();
    let start = watermarks.start(topic);
    let is_deleted = |offset| offset < watermarks.deletions.start(topic);
    let reads_from_start = match &found {
        // The event is from before the topic's deletion, so the search must restart from the new start.
        Ok(found) => found.offset.is_some_and(is_deleted),
        // The nodes can't search by time across a gap of the archive, but a reader passes it if the topic had no event there.
        Err(error) => error.is_temporary() && !watermarks.uncounted.is_empty(),
    };
    drop(watermarks);
    match reads_from_start {
        true if start >= search.end => Ok(Found::default()),
        true => search.find_first(start, Passing::LOSSES, Some(start), time_ms),
        false => found,
    }
}

struct Search<'a> {
    account: &'a Account,
    topic: &'a str,
    index: i32,
    /// The search stops before this offset.
    end: u64,
}

impl Search<'_> {
    /// The first event from `start` on that was written at this time or later. If the search passes lost archived events after
    /// `passed_from`, the wanted event may be among them, so they are logged.
    fn find_first(
        &self,
        start: u64,
        passing: Passing,
        mut passed_from: Option<u64>,
        time_ms: u64,
    ) -> Result<Found, Error> {
        let Account { cluster, ends, .. } = self.account;
        let from = ReadFrom::Passing(StartAt::Offset(start), passing);
        let Reading { mut subscriber, .. } = cluster.open_read(&Read::new(&[self.topic], from))?;
        subscriber.end_before(self.end);

        let deadline = cluster.now() + TIMEOUT;
        let mut router = Router::default();
        let mut found = Found::default();
        while found.offset.is_none()
            && let Some(left) = deadline.checked_sub(cluster.now())
            && let Some(event) = subscriber.next(left)?
        {
            if event.written_unix_ns / NS_PER_MS >= time_ms
                && router.route(self.account, &event)? == self.index
            {
                found = Found {
                    offset: Some(event.offset),
                    timestamp_ms: Some(event.timestamp_unix_ns / NS_PER_MS),
                };
            } else {
                passed_from = Some(event.offset);
            }
        }

        if let Some(first) = passed_from {
            ends.watermarks().log_passed_losses(self.topic, first..subscriber.position().offset);
        }
        if found.offset.is_none() && !subscriber.has_ended() {
            return Err(Error::no_progress(1, TIMEOUT));
        }
        Ok(found)
    }
}
