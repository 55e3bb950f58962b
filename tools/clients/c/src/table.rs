//! `tercet_table` and `tercet_watcher`.

use std::ffi::c_int;
use std::os::fd::AsRawFd;
use std::ptr;
use std::time::Duration;

use client::{Change, Error};

use crate::cluster::{Cluster, filter_list, free, open, put, text, timeout, to_ns};
use crate::consumer::{Consumer, Worker};
use crate::error::{bad_input, bad_text, guard};
use crate::handle::Handle;
use crate::rows::data;
use crate::subscriber::start_at;
use crate::time::{Lock, put_time, time_of};
use crate::types::{Attribute, Bytes, Due, Out, Row, TableStatus, Text};

/// The results of `tercet_watcher_next`.
const PUT: c_int = 1;
const DELETE: c_int = 2;
const CAUGHT_UP: c_int = 3;

pub type Table = Handle<Reader>;
pub type Watcher = Handle<Follower>;

pub struct Reader {
    table: client::Table,
    /// Those that were returned last. They can be arguments of the next call.
    rows: Vec<client::Row>,
    shown: Vec<Row>,
}

pub struct Follower {
    watcher: client::Watcher,
    /// The one that was returned last.
    change: Option<Change>,
    shown: Row,
}

impl Reader {
    /// The result is valid until the next rows.
    fn show(&mut self, rows: Vec<client::Row>) -> *const Row {
        self.rows = rows;
        self.shown = self.rows.iter().map(|row| show_row(&row.key, &row.value, row.offset)).collect();
        if self.shown.is_empty() { ptr::null() } else { self.shown.as_ptr() }
    }
}

const fn show_row(key: &[u8], value: &[u8], offset: u64) -> Row {
    Row { key: Bytes::of(key), value: Bytes::of(value), offset }
}

fn write(
    table: Option<&Table>,
    offset: Out<u64>,
    work: impl FnOnce(&mut client::Table) -> Result<u64, Error>,
) -> c_int {
    guard(|| {
        put(offset, work(&mut Handle::lock(table)?.table)?);
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_cluster_tables(
    cluster: Option<&Cluster>,
    tables: *mut TableStatus,
    tables_max: usize,
) -> c_int {
    guard(|| {
        if tables.is_null() && tables_max > 0 {
            return Err(bad_input("the place for the tables is NULL"));
        }
        let found = Cluster::get(cluster)?.tables()?;
        for (place, table) in found.iter().take(tables_max).enumerate() {
            let mut name = [0; 256];
            name[..255].iter_mut().zip(table.name.bytes()).for_each(|(to, from)| *to = from);
            // SAFETY: the caller of the C function has space for `tables_max`.
            unsafe { tables.add(place).write(TableStatus { name, rows: table.rows, bytes: table.bytes }) };
        }
        Ok(c_int::try_from(found.len()).unwrap_or(c_int::MAX))
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_table_open(
    cluster: Option<&Cluster>,
    name: Text,
    table: Out<Option<Box<Table>>>,
) -> c_int {
    open(table, || {
        let table = Cluster::get(cluster)?.table(text(&name)?)?;
        Ok(Handle::new(None, Reader { table, rows: Vec::new(), shown: Vec::new() }))
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_table_get(
    table: Option<&Table>,
    key: Bytes,
    offset: u64,
    row: Out<*const Row>,
) -> c_int {
    guard(|| {
        let mut reader = Handle::lock(table)?;
        let key = data(&key)?;
        let found = if offset == 0 { reader.table.get(key) } else { reader.table.get_at(key, offset) }?;
        let shown = reader.show(found.into_iter().collect());
        put(row, shown);
        Ok(c_int::from(!shown.is_null()))
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_table_list(
    table: Option<&Table>,
    prefix: Bytes,
    rows: Out<*const Row>,
    count: Out<usize>,
) -> c_int {
    guard(|| {
        let mut reader = Handle::lock(table)?;
        let found = reader.table.list(data(&prefix)?)?;
        put(count, found.len());
        put(rows, reader.show(found));
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_table_put(table: Option<&Table>, key: Bytes, value: Bytes, offset: Out<u64>) -> c_int {
    write(table, offset, |table| table.put(data(&key)?, data(&value)?))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_table_put_if(
    table: Option<&Table>,
    key: Bytes,
    value: Bytes,
    if_offset: u64,
    offset: Out<u64>,
) -> c_int {
    write(table, offset, |table| {
        table.put_if(data(&key)?, data(&value)?, (if_offset > 0).then_some(if_offset))
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_table_put_expiring(
    table: Option<&Table>,
    key: Bytes,
    value: Bytes,
    expiry: Due,
    offset: Out<u64>,
) -> c_int {
    write(table, offset, |table| table.put_expiring(data(&key)?, data(&value)?, time_of(&expiry)?))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_table_put_expiring_if(
    table: Option<&Table>,
    key: Bytes,
    value: Bytes,
    expiry: Due,
    if_offset: u64,
    offset: Out<u64>,
) -> c_int {
    write(table, offset, |table| {
        table.put_expiring_if(
            data(&key)?,
            data(&value)?,
            time_of(&expiry)?,
            (if_offset > 0).then_some(if_offset),
        )
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_table_expiry(table: Option<&Table>, place: usize, expiry: Out<Due>) -> c_int {
    guard(|| {
        let reader = Handle::lock(table)?;
        let row = reader
            .rows
            .get(place)
            .ok_or_else(|| bad_input(format!("the last `get` or `list` has no row at place {place}")))?;
        Ok(put_time(expiry, row.expiry))
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_table_lock(
    table: Option<&Table>,
    key: Bytes,
    expiry_ms: i64,
    wait_ms: i64,
    lock: Out<Option<Box<Lock>>>,
) -> c_int {
    guard(|| {
        let lock = lock.ok_or_else(|| bad_input("the place for the handle is NULL"))?.write(None);
        let expiry = Duration::from_millis(expiry_ms.try_into().unwrap_or(0));
        let wait = timeout(to_ns(wait_ms));
        *lock = Handle::lock(table)?.table.lock(data(&key)?, expiry, wait)?.map(|held| Box::new(Lock(held)));
        Ok(lock.is_some().into())
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_table_delete(table: Option<&Table>, key: Bytes, offset: Out<u64>) -> c_int {
    write(table, offset, |table| table.delete(data(&key)?))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_table_delete_if(
    table: Option<&Table>,
    key: Bytes,
    if_offset: u64,
    offset: Out<u64>,
) -> c_int {
    write(table, offset, |table| table.delete_if(data(&key)?, if_offset))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_table_delete_prefix(table: Option<&Table>, prefix: Bytes, count: Out<u64>) -> c_int {
    write(table, count, |table| table.delete_prefix(data(&prefix)?))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_table_clear(table: Option<&Table>, count: Out<u64>) -> c_int {
    write(table, count, client::Table::clear)
}

#[unsafe(no_mangle)]
extern "C" fn tercet_table_set_force(table: Option<&Table>, force: c_int) -> c_int {
    guard(|| {
        Handle::lock(table)?.table.set_forced(force != 0);
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_table_consumer(
    table: Option<&Table>,
    name: Text,
    start: Text,
    filters: *const Text,
    count: usize,
    consumer: Out<Option<Box<Consumer>>>,
) -> c_int {
    open(consumer, || {
        let table = &Handle::lock(table)?.table;
        table.consumer(text(&name)?, start_at(&start)?, &filter_list(&filters, count)?).map(Worker::wrap)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_table_shared_consumer(
    table: Option<&Table>,
    name: Text,
    start: Text,
    filters: *const Text,
    count: usize,
    consumer: Out<Option<Box<Consumer>>>,
) -> c_int {
    open(consumer, || {
        let table = &Handle::lock(table)?.table;
        table
            .shared_consumer(text(&name)?, start_at(&start)?, &filter_list(&filters, count)?)
            .map(Worker::wrap)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_table_watch(
    table: Option<&Table>,
    prefix: Bytes,
    watcher: Out<Option<Box<Watcher>>>,
) -> c_int {
    open(watcher, || {
        let watcher = Handle::lock(table)?.table.watch(data(&prefix)?)?;
        Ok(Handle::new(watcher.waker(), Follower { watcher, change: None, shown: show_row(&[], &[], 0) }))
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_table_free(table: Option<Box<Table>>) {
    free(table);
}

#[unsafe(no_mangle)]
extern "C" fn tercet_watcher_next(watcher: Option<&Watcher>, timeout_ms: i64, row: Out<*const Row>) -> c_int {
    tercet_watcher_next_ns(watcher, to_ns(timeout_ms), row)
}

#[unsafe(no_mangle)]
extern "C" fn tercet_watcher_next_ns(
    watcher: Option<&Watcher>,
    timeout_ns: i64,
    row: Out<*const Row>,
) -> c_int {
    guard(|| {
        let mut follower = Handle::lock(watcher)?;
        let Follower { watcher, change, shown } = &mut *follower;
        *change = watcher.next(timeout(timeout_ns)).map_err(Error::for_watcher)?;
        let kind;
        (kind, *shown) = match change {
            Some(Change::Put(row)) => (PUT, show_row(&row.key, &row.value, row.offset)),
            Some(Change::Delete { key, offset }) => (DELETE, show_row(key, &[], *offset)),
            Some(Change::CaughtUp { offset }) => (CAUGHT_UP, show_row(&[], &[], *offset)),
            None => (0, show_row(&[], &[], 0)),
        };
        put(row, if kind == 0 { ptr::null() } else { &raw const *shown });
        Ok(kind)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_event_change(topic: Bytes, attributes: *const Attribute, count: usize) -> c_int {
    guard(|| {
        if attributes.is_null() || count > usize::from(u8::MAX) {
            return Ok(0);
        }
        // SAFETY: they are those of an event, which the caller keeps until the function returns.
        let attributes = unsafe { std::slice::from_raw_parts(attributes, count) };
        let pairs = attributes.iter().filter_map(|it| Some((it.name.text()?, it.value.get()?)));
        let change = Change::from_parts((topic.text().ok_or_else(bad_text)?, "", 0), pairs, &[]);
        Ok(change.map_or(0, |change| if matches!(change, Change::Put(_)) { PUT } else { DELETE }))
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_event_is_expiry(producer: Bytes, change: c_int) -> c_int {
    Change::is_expiry(producer.text().unwrap_or_default(), change == DELETE).into()
}

#[unsafe(no_mangle)]
extern "C" fn tercet_event_is_timer_row(topic: Bytes, change: c_int) -> c_int {
    (matches!(change, PUT | DELETE) && topic.text().is_some_and(Change::is_table_of_timers)).into()
}

#[unsafe(no_mangle)]
extern "C" fn tercet_watcher_was_expiry(watcher: Option<&Watcher>) -> c_int {
    guard(|| Ok(Handle::lock(watcher)?.watcher.was_expiry().into()))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_watcher_expiry(watcher: Option<&Watcher>, expiry: Out<Due>) -> c_int {
    guard(|| {
        let time =
            if let Some(Change::Put(row)) = &Handle::lock(watcher)?.change { row.expiry } else { None };
        Ok(put_time(expiry, time))
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_watcher_fd(watcher: Option<&Watcher>) -> c_int {
    guard(|| Ok(Handle::lock(watcher)?.watcher.as_raw_fd()))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_watcher_arm(watcher: Option<&Watcher>) -> c_int {
    guard(|| client::arm(&mut Handle::lock(watcher)?.watcher).map(c_int::from))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_watcher_wake(watcher: Option<&Watcher>) -> c_int {
    guard(|| Handle::wake(watcher).map(|()| 0))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_watcher_free(watcher: Option<Box<Watcher>>) {
    free(watcher);
}
