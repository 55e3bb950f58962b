//! `tercet.Subscriber`.

use std::os::fd::RawFd;
use std::time::Duration;

use client::{Client, Error, StoredEvent};
use pyo3::prelude::*;

use crate::arrow::{Batch, Columns};
use crate::call::{AsClient, Found, Timeout, arm, copy_descriptor, wait_for};
use crate::error::{bad_input, to_exception};
use crate::event::{Event, Texts};
use crate::handle::Handle;

/// Reads events in order: an iterator, for one thread at a time.
///
/// If a node fails, it continues at the next one, leaves nothing out and repeats nothing.
#[pyclass(frozen, module = "tercet")]
pub struct Subscriber(Handle<Reader>);

struct Reader {
    subscriber: client::Subscriber,
    texts: Texts,
    has_end: bool,
    /// `to_arrow` has taken events, and has not returned them.
    has_unfinished_table: bool,
}

impl Subscriber {
    pub fn new(subscriber: client::Subscriber, has_end: bool) -> Self {
        let waker = subscriber.waker();
        let texts = Texts::default();
        let reader = Reader { subscriber, texts, has_end, has_unfinished_table: false };
        Self(Handle::new("subscriber", waker, reader))
    }
}

impl AsClient for Reader {
    fn as_client(&mut self) -> &mut dyn Client {
        &mut self.subscriber
    }
}

impl Subscriber {
    /// Passes the next event to `copy`. Never waits.
    fn find<T>(
        &self,
        reader: &mut Reader,
        copy: impl FnOnce(&StoredEvent<'_>, &mut Texts) -> PyResult<T>,
    ) -> PyResult<Found<T>> {
        if self.0.take_stop() && !reader.subscriber.has_ended() {
            return Ok(Found::End);
        }
        match reader.subscriber.next(Duration::ZERO).map_err(to_exception)? {
            Some(event) => copy(&event, &mut reader.texts).map(Found::Some),
            None => Ok(if reader.subscriber.has_ended() { Found::End } else { Found::Later }),
        }
    }
}

#[pymethods]
impl Subscriber {
    /// The next event. `None`: none has arrived within `timeout` seconds, or the iteration is over. Without a
    /// timeout, it waits for ever.
    #[pyo3(signature = (timeout=Timeout::FOREVER), text_signature = "($self, timeout=None)")]
    fn next(&self, py: Python<'_>, timeout: Timeout) -> PyResult<Option<Event>> {
        self.0.with(|reader| {
            wait_for(py, reader, &timeout, |reader| self.find(reader, |event, texts| texts.copy(py, event)))
        })
    }

    /// All events until the end as a `pyarrow.Table`, for example for pandas and polars. Needs an end,
    /// and the package pyarrow.
    ///
    /// It has the columns `offset`, `topic`, `body`, `producer`, `sequence`, `priority`, `timestamp`,
    /// `written` and `attributes`. After an error, subscribe again.
    #[pyo3(signature = () -> "ArrowTable")]
    fn to_arrow<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        slf.get().0.with(|reader| match reader.has_end {
            true if reader.has_unfinished_table => Err(bad_input(
                "an earlier `to_arrow` has failed, so this table would lack events; subscribe again",
            )),
            true => Ok(()),
            false => Err(bad_input("a table needs an end; subscribe with `until_end=True` or `until`")),
        })?;
        slf.py().import("tercet._arrow")?.call_method1("read", (slf,))
    }

    /// Whether the connection to its node uses shared memory. False: it uses TCP, or there is none.
    #[getter]
    fn uses_shared_memory(&self) -> PyResult<bool> {
        self.0.with(|reader| Ok(reader.subscriber.uses_shared_memory()))
    }

    /// Where the next event is. Store this text, and pass it as `start` to continue there later.
    #[getter]
    fn position(&self) -> PyResult<String> {
        self.0.with(|reader| Ok(reader.subscriber.position().to_string()))
    }

    /// Always `False`: a start whose events are deleted raises `NotFound`.
    #[getter]
    const fn is_start_deleted(&self) -> bool {
        false
    }

    /// Ends the current loop or call, or the next one. For any thread, and for signal handlers.
    fn stop(&self) -> PyResult<()> {
        self.0.stop()
    }

    fn __iter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __next__(&self, py: Python<'_>) -> PyResult<Option<Event>> {
        self.next(py, Timeout::FOREVER)
    }

    fn __aiter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __anext__<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        slf.py().import("tercet._asyncio")?.call_method1("find_next", (slf,))
    }

    fn _find_next(&self, py: Python<'_>) -> PyResult<Option<Event>> {
        self.0.with_in_turn(|reader| {
            reader.subscriber.defer_questions(true);
            let found = self.find(reader, |event, texts| texts.copy(py, event));
            reader.subscriber.defer_questions(false);
            found
        })
    }

    /// Whether `_find_next` needs `_ask_leader`, which waits.
    fn _has_question(&self) -> PyResult<bool> {
        self.0.with(|reader| Ok(reader.subscriber.has_question()))
    }

    fn _ask_leader(&self, py: Python<'_>) -> PyResult<()> {
        self.0.with(|reader| crate::call::call(py, || reader.subscriber.resolve_end_time()))
    }

    /// Some of the next events, and whether there are more.
    fn _read_columns(&self, py: Python<'_>) -> PyResult<(bool, Batch)> {
        let mut columns = Columns::new();
        let full = self.0.with(|reader| {
            reader.has_unfinished_table = true;
            let full = wait_for(py, reader, &Timeout::FOREVER, |reader| {
                while !columns.is_full() {
                    let found = self.find(reader, |event, _| {
                        columns.push(event);
                        Ok(())
                    })?;
                    match found {
                        Found::Some(()) => {}
                        end_or_later => return Ok(end_or_later),
                    }
                }
                Ok(Found::Some(()))
            })?;
            reader.has_unfinished_table = full.is_some() || !reader.subscriber.has_ended();
            match full {
                // The program has called `stop`.
                None if reader.has_unfinished_table => Err(to_exception(Error::Interrupted)),
                full => Ok(full),
            }
        })?;
        Ok((full.is_some(), columns.into_batch()))
    }

    fn _arm(&self) -> PyResult<bool> {
        self.0.with(arm)
    }

    fn _copy_descriptor(&self) -> PyResult<RawFd> {
        self.0.with(|reader| copy_descriptor(&reader.subscriber))
    }
}
