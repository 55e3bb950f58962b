//! Converts a time into the offset of the first event that was written then or later. It changes nothing in the cluster.
//!
//! A search of the log alone is not enough, for three reasons. First, the leader's clock may not have reached the time, so earlier
//! events can still follow: the call waits. Second, retention may have deleted events of that time: the call searches the archive, and
//! fails if some are missing. Third, a leader's clock may have gone back, so that the times are out of order: the call fails.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tercet_core::base::clock::CLOCK_ERROR_NS_MAX;
use tercet_core::base::ids::Offset;
use tercet_core::base::units::utc_text;
use tercet_core::entry::{Span, TopicRow};
use tercet_core::protocol::archive::{ArchiveAnswer, ArchiveQuestion};
use tercet_core::protocol::client::{ClientMessage, RequestErrorCode, ServerMessage};

use crate::admin::archive::Reader;
use crate::cluster::Cluster;
use crate::cluster::check::{CHECK_INTERVAL, Check};
use crate::error::Error;
use crate::error::warn::log_warnings;
use crate::requests::single::{Requester, Verdict};
use crate::subscriber::filter::Filter;
use crate::system::unix_ns;

/// The longest wait for a check that only finds wrong clocks.
const CLOCK_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Where a time window ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[doc(hidden)]
pub enum WindowEnd {
    /// Before this offset, whatever is written later.
    At(u64),
    /// The leader's clock reaches that time after this pause.
    In(Duration),
}

impl Cluster {
    /// The offset of the first event that was written at this time or later, for [`StartAt::Offset`](crate::StartAt::Offset). If there
    /// is none yet, that of the next event. No event that is written later belongs before it. So if one program reads up to an
    /// offset of this call, and another one starts there, each event is read exactly once.
    ///
    /// The time is that of the leader's clock. If that has not reached it, the call waits, unless it would take longer than the
    /// cluster's [timeout](Self::with_timeout): then it returns the offset of the next event at once.
    ///
    /// This searches only the log. For a start, prefer [`offset_since_in`](Self::offset_since_in). `UNIX_EPOCH` gives the log's start.
    ///
    /// # Errors
    /// There is no leader in time. [`TimeTrimmed`](Error::TimeTrimmed): retention has deleted events of that time.
    /// [`WrongClock`](Error::WrongClock): a leader's clock went back over that time.
    pub fn offset_at(&self, time: SystemTime) -> Result<u64, Error> {
        let offset = self.wait_for_time(time)?;
        if time != UNIX_EPOCH {
            self.check_kept(time, offset)?;
        }
        self.check_clocks_at(time, offset).map(|()| offset)
    }

    /// Like [`offset_at`](Self::offset_at), but a reader of these filters that starts there misses no event. It also finds the events of
    /// kept topics in the archive. It logs a warning if it has not waited for a time in the future.
    ///
    /// ```no_run
    /// # use std::time::{Duration, SystemTime};
    /// # let cluster = tercet::Cluster::new("127.0.0.1:9001")?;
    /// let offset = cluster.offset_since_in(&["orders.*"], SystemTime::now() - Duration::from_secs(3600))?;
    /// let last_hour = cluster.subscribe(tercet::StartAt::Offset(offset), "orders.*")?;
    /// # Ok::<(), tercet::Error>(())
    /// ```
    ///
    /// # Errors
    /// Also [`TimeTrimmed`](Error::TimeTrimmed): retention may have deleted events of these filters from this time on. The error has the
    /// oldest offset from which on none is missing.
    pub fn offset_since_in(&self, filters: &[&str], time: SystemTime) -> Result<u64, Error> {
        let mut warnings = Vec::new();
        let found = self.find_offset_since_in(filters, time, &mut warnings);
        log_warnings(&warnings);
        found
    }

    /// Like `offset_since_in`, but the caller shows the warnings.
    #[doc(hidden)]
    pub fn find_offset_since_in(
        &self,
        filters: &[&str],
        time: SystemTime,
        warnings: &mut Vec<String>,
    ) -> Result<u64, Error> {
        self.find_offset_since(Reader::Filter(Filter::parse(filters)?.text()), time, warnings)
    }

    pub(crate) fn find_offset_since(
        &self,
        reader: Reader<'_>,
        time: SystemTime,
        warnings: &mut Vec<String>,
    ) -> Result<u64, Error> {
        let offset = self.find_first_since(reader, time, warnings)?;
        self.check_clocks_at(time, offset).map(|()| offset)
    }

    /// The first event from `time` on, even if earlier times follow it.
    pub(crate) fn find_first_since(
        &self,
        reader: Reader<'_>,
        time: SystemTime,
        warnings: &mut Vec<String>,
    ) -> Result<u64, Error> {
        let offset = self.wait_for_start(time, warnings)?;
        let needs_archive = match self.check_kept(time, offset) {
            Err(Error::TimeTrimmed { .. }) => true,
            Ok(()) => self.has_later_archived_event(reader, time, offset, warnings)?,
            Err(error) => return Err(error),
        };
        if !needs_archive {
            return Ok(offset);
        }

        // The log doesn't have all events from this time on, but the archive may have those of this reader.
        let start = Requester::new(self)?.find_in_archive(reader, unix_ns(time))?;
        if start.is_complete || self.are_deleted_older(reader, time, start.offset)? {
            Ok(start.offset)
        } else {
            Err(Error::TimeTrimmed { time, first_offset: start.offset })
        }
    }

    /// Whether the topic lists show that the reader has no event of this time or later before the offset `end`.
    fn are_deleted_older(&self, reader: Reader<'_>, time: SystemTime, end: u64) -> Result<bool, Error> {
        let filter = match reader {
            Reader::Filter(filter) => filter.into(),
            Reader::Consumer(name) => self.fetch_binding(name)?.filter,
        };
        let is_no_loss =
            |row: &TopicRow| row.first_offset.0 >= end || row.last_written_unix_ns < unix_ns(time);
        let rows = self.list_deleted(&filter, Span::new(Offset(1), Offset(end)));
        Ok(rows.is_some_and(|rows| rows.iter().all(|(_, row)| is_no_loss(row))))
    }

    /// Whether the archive has an event from `time` on, although the log has an earlier event. A wrong clock can cause that. `offset` is
    /// the log's first event from `time` on.
    fn has_later_archived_event(
        &self,
        reader: Reader<'_>,
        time: SystemTime,
        offset: u64,
        warnings: &mut Vec<String>,
    ) -> Result<bool, Error> {
        // Offsets begin at 1. If the log still starts there, retention has deleted nothing.
        let log_start = if offset > 1 { self.first_offset()? } else { 1 };
        if log_start == 1 {
            return Ok(false);
        }
        let cluster = self.clone().with_timeout(CLOCK_CHECK_TIMEOUT.min(self.timeout));
        match Requester::new(&cluster)?.find_in_archive(reader, unix_ns(time)) {
            // A gap in the archive must not stop a read of the log.
            Err(error) if error.is_temporary() => {
                warnings.push(format!("cannot search the archive for events from this time on: {error}"));
                Ok(false)
            }
            found => Ok(found?.offset < log_start),
        }
    }

    /// Fails unless the events before and after this time are known to be in order.
    #[doc(hidden)]
    pub fn check_clocks(&self, time: SystemTime) -> Result<(), Error> {
        self.check_clocks_at(time, 0)
    }

    /// Like `check_clocks`, if the offset `found` stands for the time. Earlier events whose time is still in the future then do no harm.
    #[doc(hidden)]
    pub fn check_clocks_at(&self, time: SystemTime, found: u64) -> Result<(), Error> {
        let future_ns = self.system.unix_ns().saturating_add(CLOCK_ERROR_NS_MAX);
        if time == UNIX_EPOCH {
            return Ok(());
        }
        let question = ArchiveQuestion::ClockStep { unix_ns: unix_ns(time) };
        Requester::new(self)?.ask_archive(question, |answer| match *answer {
            // The leader knows no clock step over this time.
            ArchiveAnswer::ClockStep { offset: Offset::ZERO, .. } => Some(Verdict::Done(())),
            ArchiveAnswer::ClockStep { offset, from_unix_ns, .. }
                if offset.0 <= found && (unix_ns(time)..from_unix_ns).contains(&future_ns) =>
            {
                Some(Verdict::Done(()))
            }
            ArchiveAnswer::ClockStep { offset, from_unix_ns, to_unix_ns } => {
                let step = describe_clock_step(offset.0, from_unix_ns, to_unix_ns);
                let text =
                    format!("{step}, so no single offset stands for {}; read by offsets", utc_text(time));
                Some(Verdict::Failed(Error::WrongClock { text }))
            }
            _ => None,
        })
    }

    /// Fails if retention may have deleted events from `time` on. `offset` is the log's first event from that time on.
    fn check_kept(&self, time: SystemTime, offset: u64) -> Result<(), Error> {
        let first_offset = if offset > 1 { self.first_offset()? } else { 1 };
        let is_earlier = |written_ns| written_ns < unix_ns(time);
        let is_covered_by_log = first_offset == 1 || offset > first_offset;
        if is_covered_by_log || self.time_of_last_deleted(first_offset).is_some_and(is_earlier) {
            return Ok(());
        }
        Err(Error::TimeTrimmed { time, first_offset })
    }

    /// The oldest event in the leader's log. If that log has no event, the offset of the next event.
    pub(crate) fn first_offset(&self) -> Result<u64, Error> {
        self.wait_for_time(UNIX_EPOCH)
    }

    fn wait_for_time(&self, time: SystemTime) -> Result<u64, Error> {
        self.wait_within_timeout(time)?.map_or_else(|| self.offset_now(time), Ok)
    }

    /// Like `wait_for_time`, and adds the warnings for a reader that starts there.
    fn wait_for_start(&self, time: SystemTime, warnings: &mut Vec<String>) -> Result<u64, Error> {
        if let Some(offset) = self.wait_within_timeout(time)? {
            return Ok(offset);
        }
        let offset = self.offset_now(time)?;
        warnings.push(format!(
            "{} is in the future by the leader's clock, so the start is offset {offset}, and events from before that time can follow; \
             check the time, or wait for it",
            utc_text(time)
        ));
        Ok(offset)
    }

    /// `None`: the leader's clock would reach that time only after the timeout.
    fn wait_within_timeout(&self, time: SystemTime) -> Result<Option<u64>, Error> {
        let started = self.start_stopwatch();
        loop {
            match self.window_end(time)? {
                WindowEnd::At(offset) => return Ok(Some(offset)),
                WindowEnd::In(wait) if wait > self.timeout.saturating_sub(started.elapsed()) => {
                    return Ok(None);
                }
                WindowEnd::In(wait) => {
                    self.check.as_ref().map_or(Ok(()), Check::run)?;
                    std::thread::sleep(wait.min(CHECK_INTERVAL));
                }
            }
        }
    }

    /// Where a time window ends, as the leader knows it now.
    #[doc(hidden)]
    pub fn window_end(&self, time: SystemTime) -> Result<WindowEnd, Error> {
        let unix_ns = unix_ns(time);
        Requester::new(self)?.ask(
            |request_id, _| ClientMessage::WindowEnd { request_id, unix_ns },
            |answer| match answer {
                ServerMessage::NotYet { wait_ns, .. } => {
                    Some(Verdict::Done(WindowEnd::In(Duration::from_nanos(*wait_ns))))
                }
                answer => judge_offset(answer, WindowEnd::At),
            },
        )
    }

    /// The first event from this time on, without waiting for the leader's clock. So events with an earlier time can still follow.
    fn offset_now(&self, time: SystemTime) -> Result<u64, Error> {
        let unix_ns = unix_ns(time);
        Requester::new(self)?.ask(
            |request_id, _| ClientMessage::OffsetAt { request_id, unix_ns },
            |answer| judge_offset(answer, |offset| offset),
        )
    }
}

pub(crate) fn judge_offset<T>(answer: &ServerMessage<'_>, found: impl Fn(u64) -> T) -> Option<Verdict<T>> {
    match answer {
        ServerMessage::OffsetFound { offset, .. } => Some(Verdict::Done(found(offset.0))),
        ServerMessage::RequestError { code: RequestErrorCode::NotReady, text, .. } => {
            Some(Verdict::Retry(Some(Error::NotReady { text: (*text).to_owned() })))
        }
        _ => None,
    }
}

fn describe_clock_step(offset: u64, from_unix_ns: u64, to_unix_ns: u64) -> String {
    let format_time = |unix_ns| utc_text(UNIX_EPOCH + Duration::from_nanos(unix_ns));
    format!(
        "a leader's clock was wrong: at offset {offset}, the times of events go back from {} to {}",
        format_time(from_unix_ns),
        format_time(to_unix_ns)
    )
}
