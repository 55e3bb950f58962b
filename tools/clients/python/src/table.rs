//! `tercet.Table`.

use std::borrow::Cow;
use std::hash::{Hash, Hasher};
use std::time::Duration;

use client::Error;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyTuple, PyType};
use tercet_common::Pool;

use crate::async_calls::{AsyncCall, AsyncCalls, Owner};
use crate::call::{call, release, to_seconds};
use crate::error::{bad_input, class};
use crate::event::Data;
use crate::hint::Hint;
use crate::pickle::{Reduced, reduce, split_fields};
use crate::time::{Delay, Expiry, Lock};
use crate::watcher::Watcher;

const ALL_KEYS: Data<'static> = Data(Cow::Borrowed(&[]));
const LOCK_EXPIRY: Delay = Delay(Duration::from_secs(10));

/// The last value of each key, kept by the cluster. Open it once, and keep it: any number of threads can use it,
/// and a forked child opens its own connections.
///
/// A key has 1 to 1,024 bytes. If a write raises `NotAcknowledged`, the row may be stored or not, so read it
/// again. After any other `Error`, it is not stored.
#[pyclass(frozen, module = "tercet")]
pub struct Table {
    /// Its name, which is the topic of its events.
    #[pyo3(get)]
    name: String,
    is_forced: bool,
    cluster: client::Cluster,
    clients: Pool<client::Table>,
}

/// An argument for which `None` differs from leaving it out.
#[derive(Clone, Copy)]
enum Given<T> {
    No,
    Yes(Option<T>),
}

impl<'a, 'py, T: FromPyObject<'a, 'py>> FromPyObject<'a, 'py> for Given<T> {
    type Error = T::Error;
    const INPUT_TYPE: Hint = T::INPUT_TYPE;

    fn extract(argument: Borrowed<'a, 'py, PyAny>) -> Result<Self, T::Error> {
        argument.extract().map(Self::Yes)
    }
}

/// The offset that the key's row must have. `Yes(None)`: the key must have no row.
fn find_condition(
    key: &[u8],
    if_offset: Given<u64>,
    if_absent: bool,
    if_row: Given<Py<Row>>,
) -> PyResult<Given<u64>> {
    use Given::{No, Yes};
    match (if_offset, if_absent, if_row) {
        (No, false, No) => Ok(No),
        (Yes(None), false, No) => Err(bad_input(
            "`if_offset=None` is no condition; use `if_row=row`, where `None` means that the key has no row, or leave the argument out",
        )),
        (Yes(offset @ Some(_)), false, No) => Ok(Yes(offset)),
        (No | Yes(None), true, No) => Ok(Yes(None)),
        (No | Yes(None), false, Yes(Some(row))) if row.get().key != key => {
            Err(bad_input("`if_row` is the row of another key; pass the result of `get` for this key"))
        }
        (No | Yes(None), false, Yes(row)) => Ok(Yes(row.map(|row| row.get().offset))),
        _ => Err(bad_input("a write has one condition: use either `if_row`, `if_offset` or `if_absent`")),
    }
}

impl Table {
    pub fn open(py: Python<'_>, cluster: &client::Cluster, name: &str, is_forced: bool) -> PyResult<Self> {
        let table =
            Self { name: name.to_owned(), is_forced, cluster: cluster.clone(), clients: Pool::default() };
        // This checks the name.
        table.call(py, |_| Ok(()))?;
        Ok(table)
    }

    fn call<T: Send>(
        &self,
        py: Python<'_>,
        work: impl Fn(&mut client::Table) -> Result<T, Error> + Send,
    ) -> PyResult<T> {
        call(py, || self.with_client(work))
    }

    fn with_client<T>(&self, work: impl Fn(&mut client::Table) -> Result<T, Error>) -> Result<T, Error> {
        self.clients.with(&self.name, || Ok(self.cluster.table(&self.name)?.forced(self.is_forced)), work)
    }
}

fn get_row(table: &mut client::Table, key: &[u8], offset: Option<u64>) -> Result<Option<Row>, Error> {
    let row = match offset {
        Some(offset) => table.get_at(key, offset),
        None => table.get(key),
    };
    Ok(row?.map(Row::from))
}

/// A put without its key and value.
#[derive(Clone, Copy)]
struct Put {
    condition: Given<u64>,
    expire: Option<Expiry>,
}

impl Put {
    fn new(condition: Given<u64>, expire: Option<Expiry>) -> PyResult<Self> {
        // A loop that retries after a conflict would never end.
        if matches!(condition, Given::Yes(Some(0))) {
            return Err(bad_input("no row has the offset 0; for a new key, use `if_absent=True`"));
        }
        Ok(Self { condition, expire })
    }

    fn write(self, table: &mut client::Table, key: &[u8], value: &[u8]) -> Result<u64, Error> {
        match (self.condition, self.expire) {
            (Given::No, None) => table.put(key, value),
            (Given::No, Some(Expiry(time))) => table.put_expiring(key, value, time),
            (Given::Yes(offset), None) => table.put_if(key, value, offset),
            (Given::Yes(offset), Some(Expiry(time))) => table.put_expiring_if(key, value, time, offset),
        }
    }
}

fn delete_row(table: &mut client::Table, key: &[u8], condition: Given<u64>) -> Result<u64, Error> {
    match condition {
        Given::No => table.delete(key),
        Given::Yes(Some(offset)) => table.delete_if(key, offset),
        Given::Yes(None) => table.delete_if_absent(key),
    }
}

#[pymethods]
impl Table {
    /// The row with this key, or `None`. It includes everything that was acknowledged before this call.
    ///
    /// With `offset`, it only has to include that event. Any node can answer that, also without a leader.
    #[pyo3(signature = (key, *, offset=None))]
    fn get(&self, py: Python<'_>, key: Data<'_>, offset: Option<u64>) -> PyResult<Option<Row>> {
        self.call(py, |table| get_row(table, &key.0, offset))
    }

    /// For `get_async`.
    #[pyo3(signature = (calls, key, offset) -> "_AsyncCall[Row | None]")]
    fn _start_get(
        slf: Py<Self>,
        calls: &AsyncCalls,
        key: Data<'_>,
        offset: Option<u64>,
    ) -> PyResult<AsyncCall> {
        let key = key.0.into_owned();
        calls.start(Owner::of(slf.get()), move || slf.get().with_client(|table| get_row(table, &key, offset)))
    }

    /// Stores a row, and returns its offset when it is durable. For many rows, `Publisher.put` is faster.
    ///
    /// With `if_row`, the key must still have this result of `get`, which can be `None`. With `if_offset`, the
    /// key's row must have exactly this offset. With `if_absent`, the key must have no row. Otherwise this stores
    /// nothing, and raises `Conflict`.
    ///
    /// With `expire`, the cluster deletes the row after these seconds or this `timedelta`, or at this `datetime`. A
    /// later put replaces that time, or removes it.
    #[pyo3(signature = (key, value, *, if_offset=Given::No, if_absent=false, if_row: "Row | None"=Given::No, expire=None))]
    #[expect(clippy::too_many_arguments, reason = "they are keywords in Python")]
    fn put(
        &self,
        py: Python<'_>,
        key: Data<'_>,
        value: Data<'_>,
        if_offset: Given<u64>,
        if_absent: bool,
        if_row: Given<Py<Row>>,
        expire: Option<Expiry>,
    ) -> PyResult<u64> {
        let put = Put::new(find_condition(&key.0, if_offset, if_absent, if_row)?, expire)?;
        self.call(py, |table| put.write(table, &key.0, &value.0))
    }

    /// For `put_async`.
    #[pyo3(signature = (calls, key, value, *, if_offset=Given::No, if_absent=false, if_row: "Row | None"=Given::No, expire=None)
        -> "_AsyncCall[int]")]
    #[expect(clippy::too_many_arguments, reason = "they are keywords in Python")]
    fn _start_put(
        slf: Py<Self>,
        calls: &AsyncCalls,
        key: Data<'_>,
        value: Data<'_>,
        if_offset: Given<u64>,
        if_absent: bool,
        if_row: Given<Py<Row>>,
        expire: Option<Expiry>,
    ) -> PyResult<AsyncCall> {
        let put = Put::new(find_condition(&key.0, if_offset, if_absent, if_row)?, expire)?;
        let key = key.0.into_owned();
        let value = value.0.into_owned();
        calls.start(Owner::of(slf.get()), move || {
            slf.get().with_client(|table| put.write(table, &key, &value))
        })
    }

    /// Takes the lock with this key, and waits until it is free. After `wait` seconds, it raises `Conflict`.
    ///
    /// The lock is a row that expires after `expire` seconds, 10 by default, and that a thread renews. So it ends
    /// with its program, and survives an outage of about half of that time.
    #[pyo3(signature = (key, *, expire=LOCK_EXPIRY, wait=None), text_signature = "($self, key, *, expire=10.0, wait=None)")]
    fn lock(&self, py: Python<'_>, key: Data<'_>, expire: Delay, wait: Option<Delay>) -> PyResult<Lock> {
        let lock =
            self.call(py, |table| table.lock(&key.0, expire.0, wait.map_or(Duration::MAX, |wait| wait.0)))?;
        let key = String::from_utf8_lossy(&key.0);
        let text =
            format!("another program has the lock '{}' of the table '{}'", key.escape_debug(), self.name);
        lock.map_or_else(|| Err(PyErr::from_type(class(py, "Conflict")?, text)), |lock| Ok(Lock::new(lock)))
    }

    /// Deletes a row, and returns the offset of that event. It is no error if the key has no row.
    ///
    /// `if_row` and `if_offset` are conditions as for `put`.
    #[pyo3(signature = (key, *, if_offset=Given::No, if_row: "Row | None"=Given::No))]
    fn delete(
        &self,
        py: Python<'_>,
        key: Data<'_>,
        if_offset: Given<u64>,
        if_row: Given<Py<Row>>,
    ) -> PyResult<u64> {
        let condition = find_condition(&key.0, if_offset, false, if_row)?;
        self.call(py, |table| delete_row(table, &key.0, condition))
    }

    /// For `delete_async`.
    #[pyo3(signature = (calls, key, *, if_offset=Given::No, if_row: "Row | None"=Given::No) -> "_AsyncCall[int]")]
    fn _start_delete(
        slf: Py<Self>,
        calls: &AsyncCalls,
        key: Data<'_>,
        if_offset: Given<u64>,
        if_row: Given<Py<Row>>,
    ) -> PyResult<AsyncCall> {
        let condition = find_condition(&key.0, if_offset, false, if_row)?;
        let key = key.0.into_owned();
        calls.start(Owner::of(slf.get()), move || {
            slf.get().with_client(|table| delete_row(table, &key, condition))
        })
    }

    /// Deletes the rows whose keys begin with `prefix`, which must not be empty, and returns their number.
    ///
    /// The rows go one after the other. After an error, call it again for the others.
    fn delete_prefix(&self, py: Python<'_>, prefix: Data<'_>) -> PyResult<u64> {
        self.call(py, |table| table.delete_prefix(&prefix.0))
    }

    /// Like `delete_prefix`, for all rows.
    fn clear(&self, py: Python<'_>) -> PyResult<u64> {
        self.call(py, client::Table::clear)
    }

    /// All rows whose keys begin with `prefix`, ordered by key. They are exactly the table at one offset, and
    /// include everything that was acknowledged before this call.
    // In the stub, this method hides the type `list`.
    #[pyo3(signature = (prefix=ALL_KEYS) -> "builtins.list[Row]", text_signature = "($self, prefix='')")]
    fn list(&self, py: Python<'_>, prefix: Data<'_>) -> PyResult<Vec<Row>> {
        Ok(self.call(py, |table| table.list(&prefix.0))?.into_iter().map(Row::from).collect())
    }

    /// Reads the same rows as `list`. The watcher returns them, then a mark, and then each later change.
    #[pyo3(signature = (prefix=ALL_KEYS), text_signature = "($self, prefix='')")]
    fn watch(&self, py: Python<'_>, prefix: Data<'_>) -> PyResult<Watcher> {
        self.call(py, |table| table.watch(&prefix.0)).map(Watcher::new)
    }

    fn __repr__(&self) -> String {
        format!("Table('{}')", self.name)
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        release(std::mem::take(&mut self.clients), false);
    }
}

/// A key and its last value.
#[pyclass(frozen, get_all, eq, hash, module = "tercet")]
pub struct Row {
    /// Its key.
    pub key: Vec<u8>,
    /// Its value.
    value: Vec<u8>,
    /// The offset of the event that has put it. This is the row's version.
    pub offset: u64,
    /// The seconds until it expires, as of the read. `None`: it doesn't expire.
    expires_in: Option<f64>,
}

/// Two reads of one row are equal, although its time runs.
impl PartialEq for Row {
    fn eq(&self, other: &Self) -> bool {
        (&self.key, &self.value, self.offset) == (&other.key, &other.value, other.offset)
    }
}

impl Hash for Row {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.key, &self.value, self.offset).hash(state);
    }
}

type RowFields = (Vec<u8>, Vec<u8>, u64, Option<f64>);

#[pymethods]
impl Row {
    fn __reduce__<'py>(&self, py: Python<'py>) -> Reduced<'py, RowFields> {
        reduce::<Self, _>(py, (self.key.clone(), self.value.clone(), self.offset, self.expires_in))
    }

    #[classmethod]
    fn _restore(_class: &Bound<'_, PyType>, fields: &Bound<'_, PyTuple>) -> PyResult<Self> {
        let ((key, value, offset), (expires_in,)) = split_fields(fields, 3)?;
        Ok(Self { key, value, offset, expires_in })
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let key = PyBytes::new(py, &self.key).repr()?;
        let value = PyBytes::new(py, &self.value).repr()?;
        Ok(format!("Row(key={key}, value={value}, offset={})", self.offset))
    }
}

impl From<client::Row> for Row {
    fn from(row: client::Row) -> Self {
        Self { key: row.key, value: row.value, offset: row.offset, expires_in: row.expiry.map(to_seconds) }
    }
}

/// The size of a table.
#[pyclass(frozen, get_all, module = "tercet")]
pub struct TableStatus {
    /// Its name.
    name: String,
    /// The number of its rows.
    rows: u64,
    /// Its part of the setting `tables.bytes_max`.
    bytes: u64,
}

type TableStatusFields = (String, u64, u64);

#[pymethods]
impl TableStatus {
    fn __reduce__<'py>(&self, py: Python<'py>) -> Reduced<'py, TableStatusFields> {
        reduce::<Self, _>(py, (self.name.clone(), self.rows, self.bytes))
    }

    #[classmethod]
    fn _restore(_class: &Bound<'_, PyType>, fields: TableStatusFields) -> Self {
        let (name, rows, bytes) = fields;
        Self { name, rows, bytes }
    }

    fn __repr__(&self) -> String {
        let Self { name, rows, bytes } = self;
        format!("TableStatus(name='{name}', rows={rows}, bytes={bytes})")
    }
}

impl From<client::TableStatus> for TableStatus {
    fn from(status: client::TableStatus) -> Self {
        Self { name: status.name, rows: status.rows, bytes: status.bytes }
    }
}
