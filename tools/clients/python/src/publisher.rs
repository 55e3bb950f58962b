//! `tercet.Publisher`.

use std::sync::{Mutex, PoisonError};

use client::{SharedPublisher, Timing};
use pyo3::prelude::*;

use crate::async_calls::{AsyncCall, AsyncCalls, Owner};
use crate::call::{call, release};
use crate::error::{bad_input, to_exception};
use crate::event::{Ack, Attributes, Data, Options};
use crate::log::pass_on;
use crate::selection::Time;
use crate::time::{Delay, Expiry, due_of, timing_of};

/// `send_many` takes this many events from Python at a time.
const EVENTS_AT_A_TIME: usize = 256;

/// Publishes events under one name. For any number of threads.
///
/// A `with` block waits at its end until all events are durable. After an exception, it only logs a
/// failure.
#[pyclass(frozen, module = "tercet")]
pub struct Publisher(Mutex<Option<SharedPublisher>>);

impl Publisher {
    pub fn new(publisher: SharedPublisher) -> Self {
        Self(Mutex::new(Some(publisher)))
    }

    fn get(&self) -> PyResult<SharedPublisher> {
        let publisher = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        publisher.clone().ok_or_else(|| bad_input("this publisher is closed"))
    }

    fn send_event(&self, py: Python<'_>, event: client::Event<'_>, timing: Timing<'_>) -> PyResult<u64> {
        let publisher = self.get()?;
        pass_on(py, None)?;
        // Beside a busy thread, it takes milliseconds to get the global lock again. So only a call that waits releases it.
        match publisher.try_send_timed(event, timing).map_err(to_exception)? {
            Some(sequence) => Ok(sequence),
            None => call(py, || publisher.send_timed(event, timing)),
        }
    }

    fn take(&self) -> Option<SharedPublisher> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

#[pymethods]
impl Publisher {
    /// Publishes an event, and waits until it is durable. Only then tell others that you have accepted it.
    ///
    /// After `NotAcknowledged`, don't publish the event again, but call `flush`. After any other error, it
    /// was not taken. `attributes` is a mapping, or pairs of names and values.
    ///
    /// A shared consumer handles the events of one `key` in order. With an `id`, the cluster recognizes a
    /// repetition of the event. These two replace the attributes `key` and `tercet.id`.
    #[pyo3(signature = (topic, body, *, key=None, id=None, attributes=None, priority=0, timestamp_ns=None))]
    #[expect(clippy::too_many_arguments, reason = "they are keywords in Python")]
    fn publish(
        &self,
        py: Python<'_>,
        topic: &str,
        body: Data<'_>,
        key: Option<Data<'_>>,
        id: Option<Data<'_>>,
        attributes: Option<Attributes<'_, '_>>,
        priority: u8,
        timestamp_ns: Option<u64>,
    ) -> PyResult<Ack> {
        let publisher = self.get()?;
        let options = Options { key, id, attributes, priority, timestamp_ns };
        options.with_event(topic, &body, |event| Ok(call(py, || publisher.publish(event))?.into()))
    }

    /// For `publish_async`. `None`: the window is full, and the event was not taken.
    #[pyo3(signature = (calls, topic, body, key, id, attributes, priority, timestamp_ns) -> "_AsyncCall[Ack] | None")]
    #[expect(clippy::too_many_arguments, reason = "they are keywords in Python")]
    fn _start_publish(
        &self,
        calls: &AsyncCalls,
        topic: &str,
        body: Data<'_>,
        key: Option<Data<'_>>,
        id: Option<Data<'_>>,
        attributes: Option<Attributes<'_, '_>>,
        priority: u8,
        timestamp_ns: Option<u64>,
    ) -> PyResult<Option<AsyncCall>> {
        let publisher = self.get()?;
        Options { key, id, attributes, priority, timestamp_ns }.with_event(topic, &body, |event| {
            let mut sequence = None;
            let call = calls.try_start(Owner::of(self), true, || {
                sequence = publisher.try_start_publish(event).map_err(to_exception)?;
                let publisher = publisher.clone();
                Ok(sequence.map(|sequence| {
                    move |failure| publisher.finish_publish(sequence, failure).map(Ack::from)
                }))
            })?;
            let publisher = publisher.clone();
            Ok(call.zip(sequence).map(|(call, sequence)| {
                call.with_failure_hook(move |is_cancelled| publisher.end_publish(sequence, is_cancelled))
            }))
        })
    }

    /// For `publish_async`.
    #[pyo3(signature = (calls) -> "_AsyncCall[object]")]
    fn _start_wait_for_space(&self, calls: &AsyncCalls) -> PyResult<AsyncCall> {
        let publisher = self.get()?;
        calls.start(Owner::of(self), move || publisher.wait_for_space())
    }

    /// Sends an event without waiting for its acknowledgement, and returns its sequence. Much faster than
    /// `publish`.
    ///
    /// The event is lost if the process ends before it is acknowledged, so call `flush` or `close` later, or
    /// use `with`. Waits while too many events aren't acknowledged.
    #[pyo3(signature = (topic, body, *, key=None, id=None, attributes=None, priority=0, timestamp_ns=None))]
    #[expect(clippy::too_many_arguments, reason = "they are keywords in Python")]
    fn send(
        &self,
        py: Python<'_>,
        topic: &str,
        body: Data<'_>,
        key: Option<Data<'_>>,
        id: Option<Data<'_>>,
        attributes: Option<Attributes<'_, '_>>,
        priority: u8,
        timestamp_ns: Option<u64>,
    ) -> PyResult<u64> {
        let options = Options { key, id, attributes, priority, timestamp_ns };
        options.with_event(topic, &body, |event| self.send_event(py, event, Timing::Now))
    }

    /// Like `publish`, but readers get the event when it is due: `after` seconds or a `timedelta`, or `at` a
    /// `datetime`. The acknowledgement is that of its timer.
    ///
    /// The timer fires exactly once and never early, unless it was cancelled or replaced before. It replaces a
    /// waiting timer with the same topic and `name`.
    #[pyo3(signature = (topic, body, *, after=None, at=None, name=None, key=None, id=None, attributes=None, priority=0, timestamp_ns=None))]
    #[expect(clippy::too_many_arguments, reason = "they are keywords in Python")]
    fn publish_later(
        &self,
        py: Python<'_>,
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
    ) -> PyResult<Ack> {
        let options = Options { key, id, attributes, priority, timestamp_ns };
        let due = due_of(after, at, name)?;
        let publisher = self.get()?;
        options.with_event(topic, &body, |event| Ok(call(py, || publisher.publish_later(event, due))?.into()))
    }

    /// Like `publish_later`, but it doesn't wait for the acknowledgement. Returns the sequence.
    #[pyo3(signature = (topic, body, *, after=None, at=None, name=None, key=None, id=None, attributes=None, priority=0, timestamp_ns=None))]
    #[expect(clippy::too_many_arguments, reason = "they are keywords in Python")]
    fn send_later(
        &self,
        py: Python<'_>,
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
    ) -> PyResult<u64> {
        let options = Options { key, id, attributes, priority, timestamp_ns };
        let due = due_of(after, at, name)?;
        options.with_event(topic, &body, |event| self.send_event(py, event, Timing::Later(&due)))
    }

    /// Like `send`, for an event that cancels the timer with this name. It is no error if there is none.
    /// `Cluster.cancel_timer` also says whether that was in time.
    fn cancel(&self, py: Python<'_>, topic: &str, name: Data<'_>) -> PyResult<u64> {
        client::Event::with_cancel(topic, &name.0, |event| self.send_event(py, event, Timing::Now))
            .map_err(to_exception)?
    }

    /// Like `send`, for an event that puts a row into a table. `expire` is as for `Table.put`.
    #[pyo3(signature = (table, key, value, *, expire=None))]
    fn put(
        &self,
        py: Python<'_>,
        table: &str,
        key: Data<'_>,
        value: Data<'_>,
        expire: Option<Expiry>,
    ) -> PyResult<u64> {
        client::Event::with_row(table, &key.0, Some(&value.0), |event| {
            self.send_event(py, event, timing_of(expire))
        })
    }

    /// Like `send`, for an event that deletes a row.
    fn delete(&self, py: Python<'_>, table: &str, key: Data<'_>) -> PyResult<u64> {
        client::Event::with_row(table, &key.0, None, |event| self.send_event(py, event, Timing::Now))
    }

    /// `send_many` for a list or a tuple. `_loops.py` has the rest.
    fn _send_list(&self, py: Python<'_>, topic: &str, bodies: &Bound<'_, PyAny>) -> PyResult<usize> {
        let publisher = self.get()?;
        let mut rest = bodies.try_iter()?;
        let mut count = 0;
        loop {
            let bodies: Vec<Bound<'_, PyAny>> =
                rest.by_ref().take(EVENTS_AT_A_TIME).collect::<PyResult<_>>()?;
            if bodies.is_empty() {
                return Ok(count);
            }
            let bodies: Vec<Data<'_>> = bodies.iter().map(|body| body.extract()).collect::<PyResult<_>>()?;
            call(py, || {
                bodies
                    .iter()
                    .try_for_each(|body| publisher.send(client::Event::new(topic, &body.0)).map(drop))
            })?;
            count += bodies.len();
            py.check_signals()?;
        }
    }

    /// Waits until every event that was sent before this call is durable.
    fn flush(&self, py: Python<'_>) -> PyResult<()> {
        let publisher = self.get()?;
        call(py, || publisher.flush())
    }

    /// Waits until every event is durable, and closes the publisher, also after an error. To try again
    /// instead, call `flush` before.
    fn close(&self, py: Python<'_>) -> PyResult<()> {
        // It can be closed twice, like a file.
        self.take().map_or(Ok(()), |publisher| call(py, || publisher.close()))
    }

    /// Whether the connection to the leader uses shared memory. False: it uses TCP, or there is none.
    #[getter]
    fn uses_shared_memory(&self, py: Python<'_>) -> PyResult<bool> {
        let publisher = self.get()?;
        Ok(py.detach(|| publisher.uses_shared_memory()))
    }

    /// The sequence of the next event. Those before it are written when the publisher is opened.
    #[getter]
    fn next_sequence(&self, py: Python<'_>) -> PyResult<u64> {
        let publisher = self.get()?;
        Ok(py.detach(|| publisher.next_sequence()))
    }

    fn __enter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    #[pyo3(signature = (kind: "type[BaseException] | None", error: "BaseException | None", trace: "TracebackType | None"))]
    fn __exit__(
        &self,
        py: Python<'_>,
        kind: &Bound<'_, PyAny>,
        error: &Bound<'_, PyAny>,
        trace: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let _ = trace;
        if kind.is_none() {
            return self.close(py);
        }
        release(self.take(), error.is_instance_of::<pyo3::exceptions::PyKeyboardInterrupt>());
        Ok(())
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        release(self.take(), false);
    }
}
