//! `tercet.Watcher`.

use std::os::fd::RawFd;
use std::time::Duration;

use client::Client;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyTuple, PyType};

use crate::call::{AsClient, Found, Timeout, arm, copy_descriptor, to_seconds, wait_for};
use crate::error::to_exception;
use crate::handle::Handle;
use crate::pickle::{Reduced, reduce, split_fields};

/// Follows a table: an iterator of changes, for one thread at a time.
///
/// It leaves nothing out. After `NotFound`, retention has deleted changes: forget all rows, and watch again.
#[pyclass(frozen, module = "tercet")]
pub struct Watcher(Handle<client::Watcher>);

impl AsClient for client::Watcher {
    fn as_client(&mut self) -> &mut dyn Client {
        self
    }
}

impl Watcher {
    pub fn new(watcher: client::Watcher) -> Self {
        Self(Handle::new("watcher", watcher.waker(), watcher))
    }

    /// Never waits.
    fn find(&self, watcher: &mut client::Watcher) -> PyResult<Found<Change>> {
        if self.0.take_stop() {
            return Ok(Found::End);
        }
        let change = watcher.next(Duration::ZERO).map_err(|error| to_exception(error.for_watcher()))?;
        Ok(change.map_or(Found::Later, |change| Found::Some(Change::new(change, watcher.was_expiry()))))
    }
}

#[pymethods]
impl Watcher {
    /// The next change. `None`: none has arrived within `timeout` seconds, or the program has called `stop`.
    /// Without a timeout, it waits for ever.
    #[pyo3(signature = (timeout=Timeout::FOREVER), text_signature = "($self, timeout=None)")]
    fn next(&self, py: Python<'_>, timeout: Timeout) -> PyResult<Option<Change>> {
        self.0.with(|watcher| wait_for(py, watcher, &timeout, |watcher| self.find(watcher)))
    }

    /// Ends the current loop or call, or the next one. For any thread, and for signal handlers.
    fn stop(&self) -> PyResult<()> {
        self.0.stop()
    }

    fn __iter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __next__(&self, py: Python<'_>) -> PyResult<Option<Change>> {
        self.next(py, Timeout::FOREVER)
    }

    fn __aiter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __anext__<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        slf.py().import("tercet._asyncio")?.call_method1("find_next", (slf,))
    }

    fn _find_next(&self) -> PyResult<Option<Change>> {
        self.0.with_in_turn(|watcher| self.find(watcher))
    }

    fn _arm(&self) -> PyResult<bool> {
        self.0.with(arm)
    }

    fn _copy_descriptor(&self) -> PyResult<RawFd> {
        self.0.with(|watcher| copy_descriptor(watcher))
    }
}

/// A watcher returns all rows as "put", then the mark "caught_up" once, and then each "put" and "delete".
#[pyclass(frozen, get_all, module = "tercet")]
pub struct Change {
    /// One of "put", "delete" and "caught_up".
    kind: String,
    /// The key of the row. Empty for the mark.
    key: Vec<u8>,
    /// The new value. Empty for a delete and for the mark.
    value: Vec<u8>,
    /// The offset of the event. For the mark: the last event that the rows include, or 0.
    offset: u64,
    /// For a put that expires: the seconds that are left, or for a later change those from its event on.
    expires_in: Option<f64>,
    /// Whether the cluster has written this delete, because its row was due.
    is_expiry: bool,
}

type ChangeFields = (String, Vec<u8>, Vec<u8>, u64, Option<f64>, bool);

#[pymethods]
impl Change {
    fn __reduce__<'py>(&self, py: Python<'py>) -> Reduced<'py, ChangeFields> {
        reduce::<Self, _>(
            py,
            (
                self.kind.clone(),
                self.key.clone(),
                self.value.clone(),
                self.offset,
                self.expires_in,
                self.is_expiry,
            ),
        )
    }

    #[classmethod]
    fn _restore(_class: &Bound<'_, PyType>, fields: &Bound<'_, PyTuple>) -> PyResult<Self> {
        let ((kind, key, value, offset), (expires_in, is_expiry)) = split_fields(fields, 4)?;
        Ok(Self { kind, key, value, offset, expires_in, is_expiry })
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let key = PyBytes::new(py, &self.key).repr()?;
        let value = PyBytes::new(py, &self.value).repr()?;
        Ok(format!("Change(kind='{}', key={key}, value={value}, offset={})", self.kind, self.offset))
    }
}

impl Change {
    pub fn new(change: client::Change, is_expiry: bool) -> Self {
        let expires_in =
            if let client::Change::Put(row) = &change { row.expiry.map(to_seconds) } else { None };
        let (kind, key, value, offset) = match change {
            client::Change::Put(row) => ("put", row.key, row.value, row.offset),
            client::Change::Delete { key, offset } => ("delete", key, Vec::new(), offset),
            client::Change::CaughtUp { offset } => ("caught_up", Vec::new(), Vec::new(), offset),
        };
        Self { kind: kind.to_owned(), key, value, offset, expires_in, is_expiry }
    }
}
