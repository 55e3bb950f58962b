//! Tables: a key-value store on top of the log (decision 0028).
//!
//! A put or a delete is an ordinary event: its topic is the table, and its attributes have the key and mark it as a row. The event's
//! offset is the row's version, which compare-and-set uses. So writes go through a publisher. Reads don't search the log: they ask a
//! node, which keeps the last value of each key. A [`Table`] borrows its connections from `pool.rs` for each call. This file also has the
//! methods with which publishers put and delete rows, and cancel timers.
//!
//! In a condition, `Offset::ZERO` means that the key must have no row. Before a current read or a write, `settle` makes the cluster
//! refuse this table's earlier writes that had no result and are not stored yet.

mod clear;
mod lock;
mod pool;
mod read;
mod state;
mod timers;
pub(super) mod transaction;
mod watch;
mod write;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub use self::lock::Lock;
use self::pool::TablePool;
use self::read::RowReader;
pub(super) use self::state::{Opening, PlaceInAttempt, State, StateOfEvent};
pub use self::timers::{Timer, Timers};
pub use self::transaction::{Transaction, Transactions};
pub use self::watch::{Change, Watcher};
pub use self::write::Write;
use tercet_core::base::ids::{COUNTER_MAX, Offset};
use tercet_core::base::limits::{EVENT_BODY_BYTES_MAX, KEY_BYTES_MAX};
use tercet_core::base::text::shown;
use tercet_core::entry::{
    CORRECTION_ATTRIBUTE, KEY_ATTRIBUTE, ROW_ATTRIBUTE, RowChange, Trace, validate_topic,
};
use tercet_core::protocol::client::{ReadKind, TableRead};

use super::cluster::Cluster;
use super::due_time::{DueTime, Timing, check_timer_name, later_table};
use super::error::{Error, ROW_VALUE};
use super::publisher::{Event, Publisher, SharedPublisher};
use crate::admin::archive::Reader;
use crate::subscriber::filter::Filter;

const HINT_TIMEOUT: Duration = Duration::from_secs(1);

/// A key and its last value.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Row {
    /// 1 to 1,024 bytes.
    pub key: Vec<u8>,
    /// Up to 1 MiB.
    pub value: Vec<u8>,
    /// The offset of the event that has put it. This is the row's version.
    pub offset: u64,
    /// When the cluster deletes it. In a change that a reader of the log gets, a delay counts from that event.
    pub expiry: Option<DueTime>,
    /// In a table of timers: the encoded delayed event, without its body. Otherwise it is empty.
    #[doc(hidden)]
    pub delayed: Vec<u8>,
}

/// The rows of one answer, ordered by key.
#[doc(hidden)]
pub struct RowPage {
    pub rows: Vec<Row>,
    /// The last event that the rows include.
    pub offset: u64,
    pub has_more: bool,
}

/// The size of a table.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct TableStatus {
    /// Its name, which is the topic of its events.
    pub name: String,
    /// The number of its rows.
    pub rows: u64,
    /// Its part of `tables.bytes_max`.
    pub bytes: u64,
}

/// A key-value store: the last value of each key, kept by the cluster. The open tables of a [`Cluster`] share their connections, which
/// close when the last table is dropped.
///
/// ```no_run
/// use tercet::{Cluster, Error};
///
/// let mut counters = Cluster::new("127.0.0.1:9001")?.table("counters")?;
/// loop {
///     let row = counters.get("visits")?;
///     let count = row.as_ref().map_or(Ok(0), |row| String::from_utf8_lossy(&row.value).parse::<u64>())?;
///     match counters.put_if("visits", (count + 1).to_string(), row.map(|row| row.offset)) {
///         Err(Error::Conflict { .. }) => continue,
///         result => break println!("stored at offset {}", result?),
///     }
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// All calls wait for at most the cluster's [timeout](Cluster::with_timeout). If a write fails with
/// [`UnknownResult`](Error::UnknownResult), it may be stored or not. After any other error, it is not. The next `get`, `list`,
/// `watch` or write of this table first fences the failed write: from then on, it is stored, or never will be.
pub struct Table {
    pool: Arc<TablePool>,
    name: String,
    /// The size limit that a read requests for one page. With `u32::MAX`, only the node's limit applies.
    page_bytes: u32,
    /// Its writes may change the state of a consumer.
    is_forced: bool,
    /// Its writes carry this trace.
    trace: Option<Trace>,
}

#[doc(hidden)]
pub fn check_table_name(name: &str) -> Result<(), Error> {
    validate_topic(name).map_err(|_| {
        let name = shown(name);
        Error::BadName(format!(
            "bad table name '{name}': use 1 to 255 bytes without spaces, control characters and '*'"
        ))
    })
}

pub(super) fn check_key(key: &[u8]) -> Result<(), Error> {
    tercet_core::entry::check_key(key).map_err(Error::BadName)
}

/// Passes the event of a change to `send`.
pub(super) fn send_change<T>(change: RowChange<'_>, send: impl FnOnce(Event<'_>) -> T) -> T {
    let label = change.label();
    let attributes = [(KEY_ATTRIBUTE, change.key), (ROW_ATTRIBUTE, label.as_bytes())];
    send(Event::new(change.table, change.value.unwrap_or_default()).with_attributes(&attributes))
}

impl Cluster {
    /// The table with this name. Nobody creates it: a table exists while it has rows. It connects at its first call.
    ///
    /// # Errors
    /// The name is no valid topic.
    pub fn table(&self, name: &str) -> Result<Table, Error> {
        check_table_name(name)?;
        Ok(Table::new(TablePool::of(self), name.to_owned()))
    }

    /// All tables that have rows and that this client may read, ordered by name.
    ///
    /// # Errors
    /// There is no leader in time.
    pub fn tables(&self) -> Result<Vec<TableStatus>, Error> {
        let sizes = RowReader::new(self)?.list_tables()?.into_iter();
        Ok(sizes.map(|size| TableStatus { name: size.name, rows: size.rows, bytes: size.bytes }).collect())
    }

    /// The name of a table that a reader wants. This is only for a hint, so it doesn't wait for tables that are loading.
    #[doc(hidden)]
    pub fn find_read_table(&self, filters: &[&str]) -> Option<String> {
        let filter = Filter::parse(filters).ok()?;
        let tables = self.clone().with_timeout(self.timeout.min(HINT_TIMEOUT)).tables().unwrap_or_default();
        tables.into_iter().map(|table| table.name).find(|name| filter.matches(name))
    }

    /// A consumer that begins at the first stored event must get each row of the tables that it reads. A consumer of all topics asks for
    /// the log, and not for a table. `state` is its own table.
    pub(super) fn check_rows_are_stored(
        &self,
        consumer: &str,
        filter: &Filter,
        state: &str,
    ) -> Result<(), Error> {
        if filter.matches_all() {
            return Ok(());
        }
        for TableStatus { name, .. } in
            self.tables()?.into_iter().filter(|it| it.name != state && filter.matches(&it.name))
        {
            let intact = self.fetch_intact_start(Reader::Filter(&name), 1)?;
            if intact > 1
                && let Some(row) = self.find_row(&name, |row| row.offset < intact)?
            {
                return Err(Error::NeedsChoice {
                    text: format!(
                        "the consumer '{consumer}' would lack rows of the table '{name}', such as '{}', because retention has deleted \
                         their events; to get all rows, `watch` the table. To get only later changes, start at offset {intact}",
                        shown(&row.key)
                    ),
                });
            }
        }
        Ok(())
    }

    fn find_row(&self, name: &str, is_wanted: impl Fn(&Row) -> bool) -> Result<Option<Row>, Error> {
        let table = self.table(name)?;
        let mut after = Vec::new();
        loop {
            let RowPage { mut rows, has_more, .. } = table.read_page(&[], &after)?;
            if let Some(place) = rows.iter().position(&is_wanted) {
                return Ok(Some(rows.swap_remove(place)));
            }
            match rows.pop().filter(|_| has_more) {
                Some(last) => after = last.key,
                None => return Ok(None),
            }
        }
    }

    /// All consumers that have a state.
    #[doc(hidden)]
    pub fn list_state_owners(&self) -> Result<Vec<tercet_core::protocol::client::Owner>, Error> {
        Ok(RowReader::new(self)?.list_owners()?.items)
    }

    pub(super) fn has_rows(&self, table: &str) -> Result<bool, Error> {
        RowReader::new(self)?.has_rows(table)
    }

    /// Checks that this table can become a consumer's state. Each expiry would end the consumer's program.
    pub(super) fn check_new_state(&self, name: &str) -> Result<(), Error> {
        let Some(row) = self.find_row(name, |row| row.expiry.is_some())? else { return Ok(()) };
        Err(Error::BadName(format!(
            "the table '{name}' can't be a state, because its row '{}' expires; put such rows without an expiry, or use another table",
            shown(&row.key)
        )))
    }
}

impl Table {
    const fn new(pool: Arc<TablePool>, name: String) -> Self {
        Self { pool, name, page_bytes: u32::MAX, is_forced: false, trace: None }
    }

    /// Its writes are corrections, which may change the state of a consumer. That consumer's program gets an error, and
    /// must open it again.
    #[must_use]
    pub fn forced(mut self, is_forced: bool) -> Self {
        self.set_forced(is_forced);
        self
    }

    #[doc(hidden)]
    pub const fn set_forced(&mut self, is_forced: bool) {
        self.is_forced = is_forced;
    }

    fn send_change<T>(&self, change: RowChange<'_>, send: impl FnOnce(Event<'_>) -> T) -> T {
        send_change(change, |event| {
            let mut attributes = event.attributes.to_vec();
            attributes.extend(self.is_forced.then_some((CORRECTION_ATTRIBUTE, &[][..])));
            self.trace.iter().for_each(|trace| trace.add_to(&mut attributes));
            send(event.with_attributes(&attributes))
        })
    }

    #[doc(hidden)]
    pub fn set_trace(&mut self, trace: Option<Trace>) {
        self.trace = trace;
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn cluster(&self) -> &Cluster {
        &self.pool.cluster
    }

    /// The row with this key. It includes everything that was acknowledged before this call.
    ///
    /// # Errors
    /// The key is not valid, this client may not read the table, or there is no leader in time.
    pub fn get(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Row>, Error> {
        self.pool.settle(&self.name)?;
        let (row, _) = self.pool.read(|reader| reader.get(&self.name, key.as_ref(), None))?;
        Ok(row)
    }

    /// Like [`get`](Self::get), but it only has to include the event at `offset`. It may include later ones. Any node can answer
    /// that, also without a leader.
    ///
    /// # Errors
    /// As for `get`, or no node has this event in time.
    pub fn get_at(&mut self, key: impl AsRef<[u8]>, offset: u64) -> Result<Option<Row>, Error> {
        let offset = Some(Offset(offset.min(COUNTER_MAX)));
        let (row, _) = self.pool.read(|reader| reader.get(&self.name, key.as_ref(), offset))?;
        Ok(row)
    }

    /// Stores a row, and returns its offset when it is durable. For many rows, [`Publisher::put`] is faster.
    ///
    /// # Errors
    /// The key or the value is not valid, the tables stay [full](Error::TablesFull), or there is no leader in time.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.write(key.as_ref(), Some(value.as_ref()), None)
    }

    /// Compare-and-set: like [`put`](Self::put), but only if the key's row has exactly this offset. `None`: only if the key has no row.
    ///
    /// # Errors
    /// [`Conflict`](Error::Conflict), and those of `put`.
    pub fn put_if(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        offset: Option<u64>,
    ) -> Result<u64, Error> {
        self.write(key.as_ref(), Some(value.as_ref()), Some(offset.map_or(Offset::ZERO, version_of)))
    }

    /// Like [`put`](Self::put), but the cluster deletes the row after a `Duration`, or at a `SystemTime`. A later put replaces that
    /// time, or removes it. Reads return the row until its delete is in the log.
    ///
    /// # Errors
    /// The time is over 100 years ahead, the table is the state of a consumer, and those of `put`.
    pub fn put_expiring(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expiry: impl Into<DueTime>,
    ) -> Result<u64, Error> {
        self.write_timed(key.as_ref(), Some(value.as_ref()), None, Timing::Expiring(expiry.into()))
    }

    /// Like [`put_expiring`](Self::put_expiring), with the condition of [`put_if`](Self::put_if).
    ///
    /// # Errors
    /// Those of both.
    pub fn put_expiring_if(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expiry: impl Into<DueTime>,
        offset: Option<u64>,
    ) -> Result<u64, Error> {
        let if_offset = Some(offset.map_or(Offset::ZERO, version_of));
        self.write_timed(key.as_ref(), Some(value.as_ref()), if_offset, Timing::Expiring(expiry.into()))
    }

    /// Deletes a row, and returns the offset of that event. It is no error if the key has no row.
    ///
    /// # Errors
    /// The key is not valid, or there is no leader in time.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.write(key.as_ref(), None, None)
    }

    /// Like [`delete`](Self::delete), but only if the key's row has exactly this offset.
    ///
    /// # Errors
    /// [`Conflict`](Error::Conflict), and those of `delete`.
    pub fn delete_if(&mut self, key: impl AsRef<[u8]>, offset: u64) -> Result<u64, Error> {
        self.write(key.as_ref(), None, Some(version_of(offset)))
    }

    /// A delete whose condition is that the key has no row. For clients in other languages.
    #[doc(hidden)]
    pub fn delete_if_absent(&mut self, key: &[u8]) -> Result<u64, Error> {
        self.write(key, None, Some(Offset::ZERO))
    }

    fn write(&mut self, key: &[u8], value: Option<&[u8]>, if_offset: Option<Offset>) -> Result<u64, Error> {
        self.write_timed(key, value, if_offset, Timing::Now)
    }

    fn write_timed(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
        if_offset: Option<Offset>,
        timing: Timing<'_>,
    ) -> Result<u64, Error> {
        check_key(key)?;
        if let Some(bytes) = value.map(<[u8]>::len).filter(|bytes| *bytes > EVENT_BODY_BYTES_MAX) {
            return Err(Error::EventTooLarge { what: ROW_VALUE, bytes, limit: EVENT_BODY_BYTES_MAX });
        }
        let change = RowChange::new(&self.name, key, value);
        let time = self.cluster().system.unix_ns();
        let stored = self.pool.write(std::slice::from_ref(&self.name), |publisher| {
            self.send_change(change, |event| {
                publisher.publish_alone(event.with_timestamp_unix_ns(time), timing, if_offset)
            })
        })?;
        stored.ok_or_else(|| Error::Conflict { text: self.explain_conflict(key, if_offset) })
    }

    /// The read of the first rows with this prefix.
    fn first_page<'a>(&'a self, prefix: &'a [u8]) -> Result<TableRead<'a>, Error> {
        match prefix.len() {
            ..=KEY_BYTES_MAX => Ok(TableRead {
                bytes_max: self.page_bytes,
                ..TableRead::new(ReadKind::Page, &self.name, prefix)
            }),
            bytes => {
                Err(Error::BadName(format!("bad prefix: it has {bytes} bytes; use up to {KEY_BYTES_MAX}")))
            }
        }
    }

    /// About 1 MiB of the rows after the key `after`. The caller checks that `after` has at most the length of a key.
    #[doc(hidden)]
    pub fn read_page(&self, prefix: &[u8], after: &[u8]) -> Result<RowPage, Error> {
        let read = TableRead { after, ..self.first_page(prefix)? };
        let page = self.pool.read(|reader| reader.read(read, None))?;
        Ok(RowPage { rows: page.rows, offset: page.first_applied.0, has_more: page.has_more })
    }

    fn explain_conflict(&self, key: &[u8], if_offset: Option<Offset>) -> String {
        let table = &self.name;
        match if_offset.unwrap_or_default() {
            Offset::ZERO => format!("the table '{table}' already has the key '{}'", shown(key)),
            _ => format!("the key '{}' of the table '{table}' has another offset, or no row", shown(key)),
        }
    }

    /// The simulator needs several pages for a few rows.
    #[cfg(feature = "internals")]
    #[doc(hidden)]
    #[must_use]
    pub fn with_page_bytes(mut self, bytes: u32) -> Self {
        self.page_bytes = bytes;
        self
    }
}

/// The condition for a row with this offset. No row has offset zero, but on the wire zero means 'no row'. So zero becomes the highest
/// offset, which never matches.
fn version_of(offset: u64) -> Offset {
    Offset(if offset == 0 { COUNTER_MAX } else { offset.min(COUNTER_MAX) })
}

impl Publisher {
    /// Like [`send`](Self::send), for an event that puts a row into a [table](Table).
    ///
    /// # Errors
    /// The key is not valid, and those of `send`.
    pub fn put(&mut self, table: &str, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<u64, Error> {
        send_change(RowChange::new(table, key.as_ref(), Some(value.as_ref())), |event| self.send(event))
    }

    /// Like [`put`](Self::put), for an event that deletes a row.
    ///
    /// # Errors
    /// As for [`put`](Self::put).
    pub fn delete(&mut self, table: &str, key: impl AsRef<[u8]>) -> Result<u64, Error> {
        send_change(RowChange::new(table, key.as_ref(), None), |event| self.send(event))
    }

    /// Like [`put`](Self::put), for a row that [expires](Table::put_expiring).
    ///
    /// # Errors
    /// The time is over 100 years ahead, and those of `put`. The publisher ends if the table is the state of a
    /// consumer.
    pub fn put_expiring(
        &mut self,
        table: &str,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expiry: impl Into<DueTime>,
    ) -> Result<u64, Error> {
        Event::with_row(table, key.as_ref(), Some(value.as_ref()), |event| {
            self.send_timed(event, Timing::Expiring(expiry.into()))
        })
    }

    /// Like [`send`](Self::send), for an event that cancels the [timer](crate::Due::named) with this name. It is no error if there is
    /// none. [`Timers::cancel`] also says whether that was in time.
    ///
    /// # Errors
    /// The name is not valid, and those of `send`.
    pub fn cancel(&mut self, topic: &str, name: impl AsRef<[u8]>) -> Result<u64, Error> {
        Event::with_cancel(topic, name.as_ref(), |event| self.send(event))?
    }
}

impl SharedPublisher {
    /// Like [`Publisher::put`].
    ///
    /// # Errors
    /// The key is not valid, and those of [`send`](Self::send).
    pub fn put(&self, table: &str, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<u64, Error> {
        Event::with_row(table, key.as_ref(), Some(value.as_ref()), |event| self.send(event))
    }

    /// Like [`Publisher::delete`].
    ///
    /// # Errors
    /// As for [`put`](Self::put).
    pub fn delete(&self, table: &str, key: impl AsRef<[u8]>) -> Result<u64, Error> {
        Event::with_row(table, key.as_ref(), None, |event| self.send(event))
    }

    /// Like [`Publisher::put_expiring`].
    ///
    /// # Errors
    /// Those of [`Publisher::put_expiring`].
    pub fn put_expiring(
        &self,
        table: &str,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expiry: impl Into<DueTime>,
    ) -> Result<u64, Error> {
        Event::with_row(table, key.as_ref(), Some(value.as_ref()), |event| {
            self.send_timed(event, Timing::Expiring(expiry.into()))
        })
    }

    /// Like [`Publisher::cancel`].
    ///
    /// # Errors
    /// Those of [`Publisher::cancel`].
    pub fn cancel(&self, topic: &str, name: impl AsRef<[u8]>) -> Result<u64, Error> {
        Event::with_cancel(topic, name.as_ref(), |event| self.send(event))?
    }
}

impl Event<'_> {
    /// Passes the event that cancels a timer to `send`. For clients in other languages.
    #[doc(hidden)]
    pub fn with_cancel<T>(topic: &str, name: &[u8], send: impl FnOnce(Event<'_>) -> T) -> Result<T, Error> {
        check_timer_name(name)?;
        Ok(Self::with_row(&later_table(topic)?, name, None, send))
    }

    /// Passes the event of a put to `send`, or without a value that of a delete. For clients in other languages.
    #[doc(hidden)]
    pub fn with_row<T>(
        table: &str,
        key: &[u8],
        value: Option<&[u8]>,
        send: impl FnOnce(Event<'_>) -> T,
    ) -> T {
        send_change(RowChange::new(table, key, value), send)
    }
}

impl fmt::Debug for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Table('{}')", self.name)
    }
}
