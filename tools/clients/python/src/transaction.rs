//! `tercet.Transaction` and `tercet.Committed`.

use std::sync::OnceLock;

use client::Write;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyType};

use crate::error::{bad_input, describe};
use crate::event::{Attributes, Data, Options};
use crate::pickle::{Reduced, reduce};
use crate::selection::Time;
use crate::table::Row;
use crate::time::{Delay, Expiry, due_of};

/// Up to 16 conditions and 1024 writes, which `Cluster.commit` stores together or not at all. Nothing is sent
/// before that call. If a method of the transaction has raised an exception, `commit` raises `BadInput`.
///
/// With an `id`, the transaction is safe to repeat, and other writes raise `IdReused`. If the writes depend on
/// what the program has read, name the request in `input`. A repetition must then share only that.
#[pyclass(module = "tercet")]
pub struct Transaction {
    transaction: client::Transaction,
    /// The first exception of a call.
    failed_call: OnceLock<String>,
}

impl Transaction {
    /// Fails if a call has failed. The program has then caught the exception, and a condition or a write is missing.
    pub fn prepare_commit(&self) -> PyResult<&client::Transaction> {
        match self.failed_call.get() {
            Some(error) => Err(bad_input(format!(
                "bad transaction: one of its calls has failed ({error}); build a new transaction"
            ))),
            None => Ok(&self.transaction),
        }
    }
}

/// The offset of a `Row`, or the number itself.
fn offset_of(key: &[u8], version: &Bound<'_, PyAny>) -> PyResult<u64> {
    if let Ok(row) = version.cast::<Row>() {
        if row.get().key != key {
            return Err(bad_input(
                "`version` is the row of another key; pass the result of `get` for this key",
            ));
        }
        return Ok(row.get().offset);
    }
    // `True` would count as the offset 1, and not as 'the key has a row'.
    if version.is_instance_of::<PyBool>() || !version.hasattr("__index__")? {
        let name = version.get_type().name()?;
        return Err(PyTypeError::new_err(format!("expected a Row, an offset or None, not {name}")));
    }
    version.extract()
}

#[pymethods]
impl Transaction {
    #[new]
    #[pyo3(signature = (*, id=None, input=None))]
    fn new(id: Option<Data<'_>>, input: Option<Data<'_>>) -> Self {
        let mut transaction = client::Transaction::new();
        if let Some(id) = id {
            transaction.id(id.0);
        }
        if let Some(input) = input {
            transaction.input(input.0);
        }
        Self { transaction, failed_call: OnceLock::new() }
    }

    /// Adds a condition: the key must still have this result of `Table.get`, or a row with this offset. With
    /// `None`, the key must have no row.
    #[pyo3(signature = (table, key, version: "Row | SupportsIndex | None"))]
    fn require(&mut self, table: &str, key: Data<'_>, version: Option<&Bound<'_, PyAny>>) -> PyResult<()> {
        let offset = version.map(|version| offset_of(&key.0, version)).transpose()?;
        self.transaction.require(table, key.0, offset);
        Ok(())
    }

    /// Adds an event. The arguments are those of `Publisher.send`.
    #[pyo3(signature = (topic, body, *, key=None, id=None, attributes=None, priority=0, timestamp_ns=None))]
    #[expect(clippy::too_many_arguments, reason = "they are keywords in Python")]
    fn send(
        &mut self,
        topic: &str,
        body: Data<'_>,
        key: Option<Data<'_>>,
        id: Option<Data<'_>>,
        attributes: Option<Attributes<'_, '_>>,
        priority: u8,
        timestamp_ns: Option<u64>,
    ) -> PyResult<()> {
        let options = Options { key, id, attributes, priority, timestamp_ns };
        options.with_event(topic, &body, |event| {
            self.transaction.send(event);
            Ok(())
        })
    }

    /// Adds an event that readers get when it is due. The arguments are those of `Publisher.publish_later`.
    #[pyo3(signature = (topic, body, *, after=None, at=None, name=None, key=None, id=None, attributes=None, priority=0, timestamp_ns=None))]
    #[expect(clippy::too_many_arguments, reason = "they are keywords in Python")]
    fn send_later(
        &mut self,
        topic: &str,
        body: Data<'_>,
        after: Option<Delay>,
        at: Option<Time>,
        name: Option<Data<'_>>,
        key: Option<Data<'_>>,
        id: Option<Data<'_>>,
        attributes: Option<Attributes<'_, '_>>,
        priority: u8,
        timestamp_ns: Option<u64>,
    ) -> PyResult<()> {
        let options = Options { key, id, attributes, priority, timestamp_ns };
        let due = due_of(after, at, name)?;
        options.with_event(topic, &body, |event| {
            self.transaction.send_later(event, due);
            Ok(())
        })
    }

    /// Cancels the timer with this name. It is no error if the timer has fired already.
    fn cancel(&mut self, topic: &str, name: Data<'_>) {
        self.transaction.cancel(topic, name.0);
    }

    /// Puts a row into a table. `expire` is as for `Table.put`.
    #[pyo3(signature = (table, key, value, *, expire=None))]
    fn put(&mut self, table: &str, key: Data<'_>, value: Data<'_>, expire: Option<Expiry>) {
        self.transaction.write(Write::Put {
            table,
            key: &key.0,
            value: &value.0,
            expiry: expire.map(|expire| expire.0),
        });
    }

    /// Deletes a row. It is no error if the key has no row.
    fn delete(&mut self, table: &str, key: Data<'_>) {
        self.transaction.delete(table, key.0);
    }

    /// For `_failed_calls.py`.
    fn _note_failed_call(&self, error: Bound<'_, PyAny>) {
        // This can run code of the program, so it comes before `get_or_init`.
        let error = describe(error);
        self.failed_call.get_or_init(|| error);
    }
}

/// The cluster has written a transaction durably.
#[pyclass(frozen, eq, hash, get_all, module = "tercet")]
#[derive(PartialEq, Eq, Hash)]
pub struct Committed {
    /// The offset of the first write. The other writes follow without a gap.
    offset: u64,
    /// The id was known, so nothing was written, and `offset` is that of the original.
    is_duplicate: bool,
}

type CommittedFields = (u64, bool);

#[pymethods]
impl Committed {
    fn __reduce__<'py>(&self, py: Python<'py>) -> Reduced<'py, CommittedFields> {
        reduce::<Self, _>(py, (self.offset, self.is_duplicate))
    }

    #[classmethod]
    fn _restore(_class: &Bound<'_, PyType>, fields: CommittedFields) -> Self {
        let (offset, is_duplicate) = fields;
        Self { offset, is_duplicate }
    }

    fn __repr__(&self) -> String {
        let is_duplicate = if self.is_duplicate { "True" } else { "False" };
        format!("Committed(offset={}, is_duplicate={is_duplicate})", self.offset)
    }
}

impl From<client::Committed> for Committed {
    fn from(committed: client::Committed) -> Self {
        Self { offset: committed.offset, is_duplicate: committed.is_duplicate }
    }
}
