//! Lists and cancels delayed events.
//!
//! A timer is a row in its topic's table of timers. A plain delete would not show whether the timer had fired before, so a cancel uses
//! compare-and-set.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tercet_core::entry::{DueClock, LATER_PREFIX, parse_event};
use tercet_core::protocol::client::{ReadKind, TableRead};

use super::pool::TablePool;
use super::{Row, Table};
use crate::cluster::Cluster;
use crate::due_time::{DueTime, check_timer_name, later_table};
use crate::error::Error;
use crate::subscriber::filter::Filter;

/// A delayed event that waits.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Timer {
    /// The topic of the event.
    pub topic: String,
    /// The name with which the timer can be cancelled. If the user gave none, the client has generated a name that begins with `~`.
    pub name: Vec<u8>,
    /// The body of the event.
    pub body: Vec<u8>,
    /// When it fires.
    pub due: DueTime,
    /// The offset of the event that has set the timer.
    pub offset: u64,
    /// The attribute `key` of its event.
    pub key: Option<Vec<u8>>,
}

impl Timer {
    /// `None`: the row has no due time or no delayed event, so it is no timer.
    fn of(row: Row) -> Option<Self> {
        let (event, _) = parse_event(&row.delayed).ok()?;
        let topic = event.topic.to_owned();
        let key = event.attributes.get(tercet_core::entry::KEY_ATTRIBUTE).map(<[u8]>::to_vec);
        Some(Self { topic, key, name: row.key, body: row.value, due: row.expiry?, offset: row.offset })
    }
}

/// The delayed events of a cluster. This value shares its connections with the open [tables](Table). They close when their last user is
/// dropped, so reuse the value for many calls.
///
/// To set a timer, use [`Publisher::send_later`](crate::Publisher::send_later) or [`Outputs::send_later`](crate::Outputs::send_later).
pub struct Timers(Arc<TablePool>);

impl Cluster {
    /// Access to the delayed events. No connection is opened before the first call.
    #[must_use]
    pub fn timers(&self) -> Timers {
        Timers(TablePool::of(self))
    }
}

impl Timers {
    /// The next `count_max` timers, the earliest first. `filter` is a topic, or a prefix that ends in `*`. `*` lists the topics
    /// that this client may read.
    ///
    /// A long list is read in parts, so it can lack a timer that is moved meanwhile.
    ///
    /// # Errors
    /// The filter is not valid, it names topics that this client may not read, or there is no leader in time.
    pub fn list(&self, filter: &str, count_max: usize) -> Result<Vec<Timer>, Error> {
        let filter = self.check_filter(filter)?;
        let read = |clock: DueClock| {
            // In a read of timers, the key is the clock's number followed by the topic filter.
            let key = [&[clock as u8], filter.text().as_bytes()].concat();
            // A page is limited in bytes, and 256 is only an estimate for one timer. If timers are larger, `read_pages` reads more pages.
            let bytes_max = u32::try_from(count_max.saturating_mul(256)).unwrap_or(u32::MAX);
            let read = TableRead { bytes_max, ..TableRead::new(ReadKind::Timers, "", &key) };
            let pages = self.0.read(|reader| reader.read_pages(read, count_max))?;
            Ok::<_, Error>(pages.rows.into_iter().filter_map(Timer::of).peekable())
        };
        // `DueTime::After` counts on the log's clock, and `DueTime::At` on the wall clock. The nodes sort the two kinds separately, so the
        // lists are merged by the remaining time.
        let mut log_timers = read(DueClock::Log)?;
        let mut unix_timers = read(DueClock::Unix)?;
        let now_unix_ns = self.0.cluster.system.unix_ns();
        let merged = std::iter::from_fn(|| {
            let left = |timer: &Timer| timer.due.remaining_at(now_unix_ns);
            let log_left = log_timers.peek().map_or(Duration::MAX, left);
            let unix_left = unix_timers.peek().map_or(Duration::MAX, left);
            if unix_left < log_left { unix_timers.next() } else { log_timers.next() }
        });
        Ok(merged.take(count_max).collect())
    }

    fn check_filter(&self, filter: &str) -> Result<Filter, Error> {
        if filter.starts_with(LATER_PREFIX) {
            // The user has named a table of timers instead of its topic. `later_table` refuses that prefix, with an error that says so.
            later_table(filter.trim_end_matches('*'))?;
        }
        let filter = Filter::parse(&[filter])?;
        let may_read = |filter: &str| self.0.read(|reader| reader.requester.may_read(filter));
        self.0.cluster.check_listing(&filter, may_read)?;
        Ok(filter)
    }

    /// The first timers whose names begin with `prefix`, ordered by topic and name.
    #[doc(hidden)]
    pub fn find(&self, filter: &str, prefix: &[u8], count_max: usize) -> Result<Vec<Timer>, Error> {
        let filter = self.check_filter(filter)?;
        let mut timers = Vec::new();
        for status in self.0.cluster.tables()? {
            let is_wanted =
                tercet_core::entry::target_topic(&status.name).is_some_and(|topic| filter.matches(topic));
            if is_wanted && timers.len() < count_max {
                let table = Table::new(Arc::clone(&self.0), status.name);
                let read = table.first_page(prefix)?;
                let pages = self.0.read(|reader| reader.read_pages(read, count_max - timers.len()))?;
                timers.extend(pages.rows.into_iter().filter_map(Timer::of));
            }
        }
        timers.truncate(count_max);
        Ok(timers)
    }

    /// Cancels a timer. True: its event is never published. False: there is no such timer, for example because it has fired.
    ///
    /// # Errors
    /// As for [`Table::delete_if`]. After [`UnknownResult`](Error::UnknownResult), it may be cancelled or not.
    pub fn cancel(&self, topic: &str, name: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.cancel_if(topic, name.as_ref(), |_| true)
    }

    /// `is_wanted` gets the offset of the timer. If it returns false, the error is [`Conflict`](Error::Conflict).
    #[doc(hidden)]
    pub fn cancel_if(
        &self,
        topic: &str,
        name: &[u8],
        is_wanted: impl Fn(u64) -> bool,
    ) -> Result<bool, Error> {
        let mut table = Table::new(Arc::clone(&self.0), later_table(topic)?);
        check_timer_name(name)?;
        // A row without a due time never fires, so it is no timer. A plain put into the table leaves such a row.
        while let Some(row) = table.get(name)?.filter(|row| row.expiry.is_some()) {
            if !is_wanted(row.offset) {
                return Err(Error::Conflict { text: format!("the timer has the offset {}", row.offset) });
            }
            match table.delete_if(name, row.offset) {
                // The timer has fired, or was cancelled or replaced since the read. The loop reads it again.
                Err(Error::Conflict { .. }) => {}
                deleted => return deleted.map(|_| true),
            }
        }
        Ok(false)
    }
}

impl fmt::Debug for Timers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Timers")
    }
}
