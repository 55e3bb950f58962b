//! All rows of a table at one offset, and the changes after it.
//!
//! A large table is read in pages, and can change between them. So the pages alone may show a state that never existed. The client
//! reads the log from the first page's offset to the last page's offset, and applies those changes. A [`Watcher`] then continues with
//! the same subscription, so it misses no change.
//!
//! Lists and watchers change nothing in the cluster.

use std::collections::BTreeMap;
use std::fmt;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::time::Duration;

use tercet_core::base::ids::Offset;
use tercet_core::entry::{
    DEAD_LETTER_ATTRIBUTE, KEY_ATTRIBUTE, LATER_PREFIX, RETRY_ATTRIBUTE, RETRY_SUFFIX, RowChange,
    TIMERS_PRODUCER, check_key, encode_delayed,
};

use super::read::Pages;
use super::{Row, Table};
use crate::due_time::DueTime;
use crate::error::Error;
use crate::links::Waker;
use crate::subscriber::{StartAt, StoredEvent, Subscriber};
use crate::wait::{Client, sealed::Wait};

/// A [`Watcher`] returns all rows as `Put`, then `CaughtUp` once, and then each change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// The key has this row now.
    Put(Row),
    /// The key has no row now. It may have had none before.
    Delete {
        /// The key.
        key: Vec<u8>,
        /// The offset of the event.
        offset: u64,
    },
    /// The rows so far are exactly the table after the event at this offset. Zero: before the first event.
    CaughtUp {
        /// The last event that the rows include.
        offset: u64,
    },
}

/// Follows a table. See [`Table::watch`].
pub struct Watcher {
    /// The initial rows that `next` has not returned yet.
    rows: std::vec::IntoIter<Row>,
    /// The offset for [`Change::CaughtUp`], until that is returned.
    caught_up: Option<Offset>,
    prefix: Vec<u8>,
    log: Subscriber,
    was_expiry: bool,
}

impl StoredEvent<'_> {
    /// The put or the delete that this event is, in the table that has its topic as its name. `None`: it is no row.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// use tercet::{Change, Cluster, StartAt};
    ///
    /// let mut prices = Cluster::new("127.0.0.1:9001")?.consumer("audit", StartAt::Latest, "prices")?;
    /// while let Some(event) = prices.next(Duration::MAX)? {
    ///     match event.change() {
    ///         Some(Change::Put(row)) => println!("{:?} is now {:?}", row.key, row.value),
    ///         Some(Change::Delete { key, .. }) => println!("{key:?} is deleted"),
    ///         _ => {}
    ///     }
    /// }
    /// # Ok::<(), tercet::Error>(())
    /// ```
    #[must_use]
    pub fn change(&self) -> Option<Change> {
        let mut change =
            Change::from_parts((self.topic, self.producer, self.offset), self.attributes(), self.body)?;
        if let Change::Put(Row { expiry: Some(_), delayed, .. }) = &mut change {
            *delayed = encode_delayed(self.topic, self.attributes, self.priority, self.timestamp_unix_ns)
                .unwrap_or_default();
        }
        Some(change)
    }

    /// Whether the cluster has written this delete, because its row was [due](Table::put_expiring).
    #[must_use]
    pub fn is_expiry(&self) -> bool {
        self.producer == TIMERS_PRODUCER && matches!(self.change(), Some(Change::Delete { .. }))
    }

    /// Whether it only sets or ends a timer. Such a row can have the body of an event that is not due yet, so only a reader
    /// that names `tercet.later.TOPIC` gets it. The delayed event comes later, in its own topic.
    #[must_use]
    pub fn is_timer_row(&self) -> bool {
        Change::is_table_of_timers(self.topic)
            && RowChange::find(self.topic, self.attributes(), &[]).is_some()
    }
}

impl Change {
    /// Like [`StoredEvent::change`], from the topic, the producer, the offset and the other parts of an event. For clients in other
    /// languages.
    #[doc(hidden)]
    pub fn from_parts<'a>(
        (topic, producer, offset): (&'a str, &str, u64),
        attributes: impl IntoIterator<Item = (&'a str, &'a [u8])>,
        body: &'a [u8],
    ) -> Option<Self> {
        let row = if producer.ends_with(RETRY_SUFFIX) {
            // A retry changes no table. But its consumer has failed at this change, and must see it again.
            let all = Vec::from_iter(attributes);
            let is_retry = all.iter().any(|(name, _)| *name == RETRY_ATTRIBUTE);
            RowChange::find(
                topic,
                all.into_iter().filter(|(name, _)| !is_retry || *name != DEAD_LETTER_ATTRIBUTE),
                body,
            )?
        } else {
            RowChange::find(topic, attributes, body)?
        };
        let key = check_key(row.key).is_ok().then(|| row.key.to_vec())?;
        // An event carries its delay, not a time of the log, so zero is subtracted.
        let expiry = row.time_of(producer).map(|time| DueTime::of_row(time, 0));
        Some(match row.value {
            Some(value) => Self::Put(Row { key, value: value.to_vec(), offset, expiry, delayed: Vec::new() }),
            None => Self::Delete { key, offset },
        })
    }

    /// For [`StoredEvent::is_timer_row`] in other languages.
    #[doc(hidden)]
    #[must_use]
    pub fn is_table_of_timers(topic: &str) -> bool {
        topic.starts_with(LATER_PREFIX)
    }

    /// [`StoredEvent::is_expiry`] for clients in other languages. A delayed event is never a row.
    #[doc(hidden)]
    #[must_use]
    pub fn is_expiry(producer: &str, is_delete: bool) -> bool {
        is_delete && producer == TIMERS_PRODUCER
    }
}

fn change_of(event: &StoredEvent<'_>, prefix: &[u8]) -> Option<Change> {
    let key = event.attributes.get(KEY_ATTRIBUTE)?;
    key.starts_with(prefix).then(|| event.change())?
}

impl Change {
    /// The change that an event is, if its key begins with `prefix`.
    #[doc(hidden)]
    pub fn find(event: &StoredEvent<'_>, prefix: &[u8]) -> Option<Self> {
        change_of(event, prefix)
    }
}

impl Table {
    /// All rows whose keys begin with `prefix`, ordered by key. They are exactly the table at one offset, and include everything that
    /// was acknowledged before this call.
    ///
    /// # Errors
    /// As for [`get`](Self::get).
    pub fn list(&mut self, prefix: impl AsRef<[u8]>) -> Result<Vec<Row>, Error> {
        let (rows, _) = self.list_with_offset(prefix.as_ref())?;
        Ok(rows)
    }

    /// Also returns the last event that the rows include.
    #[doc(hidden)]
    pub fn list_with_offset(&mut self, prefix: &[u8]) -> Result<(Vec<Row>, u64), Error> {
        self.collect(prefix, false).map(|(pages, _)| (pages.rows, pages.last_applied.0))
    }

    /// Reads the same rows as [`list`](Self::list), and follows their changes.
    ///
    /// ```no_run
    /// use std::{collections::BTreeMap, time::Duration};
    /// use tercet::{Change, Cluster};
    ///
    /// let mut watcher = Cluster::new("127.0.0.1:9001")?.table("prices")?.watch("EUR")?;
    /// let mut prices = BTreeMap::new();
    /// while let Some(change) = watcher.next(Duration::MAX)? {
    ///     match change {
    ///         Change::Put(row) => drop(prices.insert(row.key, row.value)),
    ///         Change::Delete { key, .. } => drop(prices.remove(&key)),
    ///         Change::CaughtUp { .. } => println!("{} prices", prices.len()),
    ///     }
    /// }
    /// # Ok::<(), tercet::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`get`](Self::get).
    pub fn watch(&mut self, prefix: impl AsRef<[u8]>) -> Result<Watcher, Error> {
        let (pages, log) = self.collect(prefix.as_ref(), true)?;
        let rows = pages.rows.into_iter();
        let caught_up = Some(pages.last_applied);
        let prefix = prefix.as_ref().to_vec();
        Ok(Watcher { rows, caught_up, prefix, log: log.expect("it was requested"), was_expiry: false })
    }

    /// The rows at the offset of their last page. The subscriber continues there.
    fn collect(&self, prefix: &[u8], needs_log: bool) -> Result<(Pages, Option<Subscriber>), Error> {
        let read = self.first_page(prefix)?;
        self.pool.settle(&self.name)?;
        let started = self.cluster().start_stopwatch();
        loop {
            let mut pages = self.pool.read(|reader| reader.read_pages(read, usize::MAX))?;
            if pages.first_applied == pages.last_applied && !needs_log {
                return Ok((pages, None));
            }
            match self.catch_up(&mut pages, prefix) {
                // Retention has deleted the changes since the first page, so all pages are read again.
                Err(Error::Trimmed { .. }) if started.elapsed() < self.cluster().timeout => {}
                log => return Ok((pages, Some(log?))),
            }
        }
    }

    /// Applies the events between the first page and the last one. Those that a page has already are applied again, in order.
    fn catch_up(&self, pages: &mut Pages, prefix: &[u8]) -> Result<Subscriber, Error> {
        let first = pages.first_applied;
        let last = pages.last_applied;
        let mut log =
            self.cluster().subscribe_to_changes(StartAt::Offset(first.next().0), &self.name, prefix)?;
        log.end_before(last.next().0);
        let mut changes = BTreeMap::new();
        while !log.has_ended() {
            let before = log.position();
            match log.next(self.cluster().timeout)?.and_then(|event| change_of(&event, prefix)) {
                Some(Change::Put(row)) => drop(changes.insert(row.key.clone(), Some(row))),
                Some(Change::Delete { key, .. }) => drop(changes.insert(key, None)),
                _ if log.position() == before => {
                    let text = format!("no listed node has reached offset {last}; see `tercet status`");
                    return Err(Error::NotReady { text });
                }
                _ => {}
            }
        }
        // The subscriber loses its end, so that a watcher can continue with it.
        log.take_end();
        if !changes.is_empty() {
            pages.rows.retain(|row| !changes.contains_key(&row.key));
            pages.rows.extend(changes.into_values().flatten());
            // Both parts are sorted, so this only merges them.
            pages.rows.sort_by(|one, other| one.key.cmp(&other.key));
        }
        Ok(log)
    }
}

impl Watcher {
    /// The next row, [`Change::CaughtUp`], or the next change. `None`: there was none within `timeout`, or a [`Waker`] has ended the wait.
    ///
    /// # Errors
    /// Those of [`Subscriber::next`]. After [`Trimmed`](Error::Trimmed), retention has deleted changes: forget all rows, and watch
    /// again. [`Error::for_watcher`] has that advice as its text. After a temporary error, call this again.
    pub fn next(&mut self, timeout: Duration) -> Result<Option<Change>, Error> {
        if let Some(row) = self.rows.next() {
            return Ok(Some(Change::Put(row)));
        }
        if let Some(Offset(offset)) = self.caught_up.take() {
            // This frees the memory of the initial rows.
            self.rows = Vec::new().into_iter();
            return Ok(Some(Change::CaughtUp { offset }));
        }
        let started_ns = self.log.links().now_ns();
        loop {
            let waited = Duration::from_nanos(self.log.links().now_ns() - started_ns);
            self.was_expiry = false;
            let Some(event) = self.log.next(timeout.saturating_sub(waited))? else { return Ok(None) };
            // A steady stream of other keys must not keep the caller from its other work.
            match change_of(&event, &self.prefix) {
                None if waited <= timeout.max(Duration::from_millis(1)) => {}
                change => {
                    self.was_expiry = change.is_some() && event.is_expiry();
                    return Ok(change);
                }
            }
        }
    }

    /// Whether the change that [`next`](Self::next) has just returned is the delete of a row that was [due](Table::put_expiring).
    #[must_use]
    pub const fn was_expiry(&self) -> bool {
        self.was_expiry
    }

    /// Ends a wait from another thread.
    #[must_use]
    pub fn waker(&self) -> Waker {
        self.log.waker()
    }
}

impl Client for Watcher {}

impl Wait for Watcher {
    fn prepare_wait(&mut self) -> Duration {
        if self.caught_up.is_some() { Duration::ZERO } else { self.log.prepare_wait() }
    }

    fn finish_wait(&mut self) {
        self.log.finish_wait();
    }

    fn spin(&self) -> Duration {
        self.log.spin()
    }

    fn set_timer(&mut self, after: Duration) -> Result<(), Error> {
        self.log.set_timer(after)
    }
}

impl AsFd for Watcher {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.log.as_fd()
    }
}

impl AsRawFd for Watcher {
    fn as_raw_fd(&self) -> RawFd {
        self.log.as_raw_fd()
    }
}

impl fmt::Debug for Watcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Watcher('{}' at {})", self.log.filter().text(), self.log.position())
    }
}
