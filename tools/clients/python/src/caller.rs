//! `tercet.Caller` and `tercet.Reply`.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use client::SharedCaller;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyType};

use crate::async_calls::{AsyncCall, AsyncCalls, Owner};
use crate::call::{Timeout, call, release};
use crate::error::{bad_input, to_exception};
use crate::event::{Attributes, Data, Options};
use crate::log::pass_on;
use crate::pickle::{Reduced, reduce};

/// The reply of a service to a call. The call is durable, and the service has applied it once.
#[pyclass(frozen, eq, hash, module = "tercet")]
#[derive(PartialEq, Eq, Hash)]
pub struct Reply {
    /// Empty if the service has given no reply.
    #[pyo3(get)]
    body: Vec<u8>,
    /// The call's number within its caller, from 1.
    #[pyo3(get)]
    sequence: u64,
    /// The call's offset in the log; for a duplicate, that of the first call. `None`: it is no longer known.
    #[pyo3(get)]
    offset: Option<u64>,
    /// An earlier call has this id or this sequence, and this is its reply.
    #[pyo3(get)]
    is_duplicate: bool,
}

type ReplyFields = (Vec<u8>, u64, Option<u64>, bool);

#[pymethods]
impl Reply {
    fn __reduce__<'py>(&self, py: Python<'py>) -> Reduced<'py, ReplyFields> {
        reduce::<Self, _>(py, (self.body.clone(), self.sequence, self.offset, self.is_duplicate))
    }

    #[classmethod]
    fn _restore(_class: &Bound<'_, PyType>, fields: ReplyFields) -> Self {
        let (body, sequence, offset, is_duplicate) = fields;
        Self { body, sequence, offset, is_duplicate }
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let body = PyBytes::new(py, &self.body).repr()?;
        let offset = self.offset.map_or_else(|| "None".to_owned(), |offset| offset.to_string());
        let is_duplicate = if self.is_duplicate { "True" } else { "False" };
        Ok(format!(
            "Reply(body={body}, sequence={}, offset={offset}, is_duplicate={is_duplicate})",
            self.sequence
        ))
    }
}

impl From<client::Reply> for Reply {
    fn from(client::Reply { body, sequence, offset, is_duplicate, .. }: client::Reply) -> Self {
        Self { body, sequence, offset, is_duplicate }
    }
}

struct State {
    /// `None`: it is closed.
    caller: Option<SharedCaller>,
    /// The sequences of the calls whose results are for `poll`.
    sent: VecDeque<u64>,
}

/// Publishes requests, and gets the replies of the service that runs in the nodes. For any number of threads.
///
/// The service applies each call once, also if a node fails meanwhile. `Rejected`, `ReplyForgotten` and `IdReused`
/// concern only one call. A `with` block waits at its end until all calls are answered.
#[pyclass(frozen, module = "tercet")]
pub struct Caller(Mutex<State>);

impl Caller {
    pub const fn new(caller: SharedCaller) -> Self {
        Self(Mutex::new(State { caller: Some(caller), sent: VecDeque::new() }))
    }

    /// Nobody holds this lock during a wait, so a thread can take it together with the global lock.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn get(&self) -> PyResult<SharedCaller> {
        self.lock().caller.clone().ok_or_else(|| bad_input("this caller is closed"))
    }

    fn take(&self) -> Option<SharedCaller> {
        self.lock().caller.take()
    }
}

#[pymethods]
impl Caller {
    /// Sends a call, and waits for its reply. With an `id`, a repetition gets the same reply.
    ///
    /// After `NotAcknowledged`, the service may still apply the call, so repeat it only with an id.
    #[pyo3(signature = (topic, body, *, key=None, id=None, attributes=None, priority=0, timestamp_ns=None))]
    #[expect(clippy::too_many_arguments, reason = "they are keywords in Python")]
    fn call(
        &self,
        py: Python<'_>,
        topic: &str,
        body: Data<'_>,
        key: Option<Data<'_>>,
        id: Option<Data<'_>>,
        attributes: Option<Attributes<'_, '_>>,
        priority: u8,
        timestamp_ns: Option<u64>,
    ) -> PyResult<Reply> {
        let caller = self.get()?;
        let options = Options { key, id, attributes, priority, timestamp_ns };
        options.with_event(topic, &body, |event| Ok(call(py, || caller.call(event))?.into()))
    }

    /// For `call_async`. `None`: the window is full, and the call was not taken.
    #[pyo3(signature = (calls, topic, body, key, id, attributes, priority, timestamp_ns) -> "_AsyncCall[Reply] | None")]
    #[expect(clippy::too_many_arguments, reason = "they are keywords in Python")]
    fn _start_call(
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
        let caller = self.get()?;
        Options { key, id, attributes, priority, timestamp_ns }.with_event(topic, &body, |event| {
            calls.try_start(Owner::of(self), true, || {
                let sequence = caller.try_start_call(event).map_err(to_exception)?;
                let caller = caller.clone();
                Ok(sequence
                    .map(|sequence| move |failure| caller.finish_call(sequence, failure).map(Reply::from)))
            })
        })
    }

    /// For `call_async`.
    #[pyo3(signature = (calls) -> "_AsyncCall[object]")]
    fn _start_wait_for_space(&self, calls: &AsyncCalls) -> PyResult<AsyncCall> {
        let caller = self.get()?;
        calls.start(Owner::of(self), move || caller.wait_for_space())
    }

    /// Sends a call without waiting for its reply, and returns its sequence. `poll` returns the reply.
    ///
    /// Waits while too many calls have no reply.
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
        let caller = self.get()?;
        pass_on(py, None)?;
        Options { key, id, attributes, priority, timestamp_ns }.with_event(topic, &body, |event| {
            loop {
                // Beside a busy thread, it takes milliseconds to get the global lock again. So only a call that waits releases it.
                if let Some(sequence) = caller.try_start_call(event).map_err(to_exception)? {
                    self.lock().sent.push_back(sequence);
                    return Ok(sequence);
                }
                call(py, || caller.wait_for_space())?;
            }
        })
    }

    /// The reply to the oldest call of `send`, or its exception. `None`: no such call is left, or its reply has
    /// not arrived within `timeout` seconds.
    #[pyo3(signature = (timeout=Timeout::FOREVER), text_signature = "($self, timeout=None)")]
    fn poll(&self, py: Python<'_>, timeout: Timeout) -> PyResult<Option<Reply>> {
        let caller = self.get()?;
        let started = Instant::now();
        loop {
            let Some(oldest) = self.lock().sent.front().copied() else { return Ok(None) };
            let left = timeout.get().saturating_sub(started.elapsed());
            if !call(py, || caller.wait_for_reply(oldest, left))? {
                return Ok(None);
            }
            // Another thread can have taken this reply meanwhile.
            let is_taken = self.lock().sent.pop_front_if(|first| *first == oldest).is_none();
            if !is_taken {
                // `call` could raise the exception of a signal, which would lose the reply.
                return Ok(Some(
                    py.detach(|| caller.finish_call(oldest, None)).map_err(to_exception)?.into(),
                ));
            }
        }
    }

    /// Waits until every call is answered, and closes the caller, also after an error.
    fn close(&self, py: Python<'_>) -> PyResult<()> {
        let Some(caller) = self.take() else { return Ok(()) };
        let unpolled = std::mem::take(&mut self.lock().sent);
        call(py, || caller.close_with_unpolled(unpolled))
    }

    /// The calls of `send` whose results `poll` has not returned yet.
    #[getter]
    fn in_flight(&self) -> usize {
        self.lock().sent.len()
    }

    /// Whether the connection to the leader uses shared memory. False: it uses TCP, or there is none.
    #[getter]
    fn uses_shared_memory(&self, py: Python<'_>) -> PyResult<bool> {
        let caller = self.get()?;
        Ok(py.detach(|| caller.uses_shared_memory()))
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

impl Drop for Caller {
    fn drop(&mut self) {
        release(self.take(), false);
    }
}
