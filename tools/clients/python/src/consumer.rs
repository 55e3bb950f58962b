//! `tercet.Consumer`.

use std::os::fd::{AsRawFd, RawFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use client::{Client, Error, Reject};
use pyo3::exceptions::{PyBaseException, PyException, PyKeyError, PyTypeError, PyValueError};
use pyo3::prelude::*;

use crate::call::{AsClient, Found, Timeout, arm, call, call_for, wait_for};
use crate::error::{bad_input, class, to_exception};
use crate::event::{Data, Event, Options, Texts};
use crate::handle::Handle;

/// The events that a consumer publishes for one event. They are written together with its position, or not at
/// all.
#[pyclass(frozen, module = "tercet")]
pub struct Outputs(Mutex<Option<client::Outputs>>);

impl Outputs {
    fn take(&self) -> Result<client::Outputs, Error> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take().ok_or(Error::NotBegun)
    }
}

#[pymethods]
impl Outputs {
    /// Whether other programs may have handled events since the last one that this program has finished, or
    /// before its first one. Then read the state that you keep in memory again.
    #[getter]
    fn is_takeover(&self) -> PyResult<bool> {
        let outputs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        outputs.as_ref().map(client::Outputs::is_takeover).ok_or_else(|| to_exception(Error::NotBegun))
    }

    /// Adds an event. All outputs of an event together have at most 64 events and 1 MiB. The arguments are
    /// those of `Publisher.send`.
    #[pyo3(signature = (topic, body, *, attributes=None, priority=0, timestamp_ns=None))]
    fn send(
        &self,
        topic: &str,
        body: Data<'_>,
        attributes: Option<&Bound<'_, PyAny>>,
        priority: u8,
        timestamp_ns: Option<u64>,
    ) -> PyResult<()> {
        let options = Options { attributes, priority, timestamp_ns };
        options.with_event(topic, &body, |event| {
            let mut outputs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            outputs
                .as_mut()
                .ok_or(Error::NotBegun)
                .and_then(|outputs| outputs.send(event))
                .map_err(to_exception)
        })
    }
}

/// Reads events, and continues where it stopped: the cluster stores its position. For one thread at a time.
///
/// `run` calls a function for each event, and writes its results exactly once. As an iterator, the consumer
/// marks an event as done when the next one is taken, or when its `with` block ends without an exception.
/// So an event is repeated only if the exception leaves that block, and the consumer is opened again.
#[pyclass(frozen, module = "tercet")]
pub struct Consumer {
    worker: Handle<Worker>,
    /// `run` has it, so the handler can't use it.
    is_running: AtomicBool,
}

struct Worker {
    consumer: client::Consumer,
    texts: Texts,
}

impl AsClient for Worker {
    fn as_client(&mut self) -> &mut dyn Client {
        &mut self.consumer
    }
}

impl Consumer {
    pub fn new(consumer: client::Consumer, attempts: Option<u32>) -> Self {
        // Each wait here looks like an event loop, but handlers can take long.
        let consumer = attempts.into_iter().fold(consumer.keep_thread(), client::Consumer::with_attempts);
        let waker = consumer.waker();
        let worker = Handle::new("consumer", waker, Worker { consumer, texts: Texts::default() });
        Self { worker, is_running: AtomicBool::new(false) }
    }

    /// For calls of the program.
    fn check_idle(&self) -> PyResult<()> {
        if self.is_running.load(Ordering::Relaxed) {
            return Err(bad_input(
                "`run` uses this consumer; its handler can only send outputs and call `stop`, and others must wait until `run` has ended",
            ));
        }
        Ok(())
    }

    fn call<T: Send>(
        &self,
        py: Python<'_>,
        work: impl FnOnce(&mut client::Consumer) -> Result<T, Error> + Send,
    ) -> PyResult<T> {
        self.worker.with(|worker| call(py, || work(&mut worker.consumer)))
    }

    /// Like `next`. Never waits.
    fn find_next(&self, py: Python<'_>, worker: &mut Worker) -> PyResult<Found<Event>> {
        if self.worker.take_stop() {
            return Ok(Found::End);
        }
        match worker.consumer.next(Duration::ZERO).map_err(to_exception)? {
            Some(event) => worker.texts.copy(py, &event).map(Found::Some),
            None => Ok(Found::Later),
        }
    }

    /// Like `begin`. Never waits.
    fn find_attempt(&self, py: Python<'_>, worker: &mut Worker) -> PyResult<Found<(Event, Outputs)>> {
        if self.worker.take_stop() {
            // The client must notice this too. Then a failure doesn't count if the end of the program may have caused it.
            if worker.consumer.begin(Duration::ZERO).map_err(to_exception)?.is_some() {
                worker.consumer.abandon().map_err(to_exception)?;
            }
            return Ok(Found::End);
        }
        match worker.consumer.begin(Duration::ZERO).map_err(to_exception)? {
            Some((event, outputs)) => {
                Ok(Found::Some((worker.texts.copy(py, &event)?, Outputs(Mutex::new(Some(outputs))))))
            }
            None => Ok(Found::Later),
        }
    }

    fn begin_attempt(&self, py: Python<'_>, timeout: &Timeout) -> PyResult<Option<(Event, Outputs)>> {
        self.worker.with(|worker| wait_for(py, worker, timeout, |worker| self.find_attempt(py, worker)))
    }

    fn fail_attempt(&self, py: Python<'_>, error: &Bound<'_, PyAny>) -> PyResult<()> {
        // `KeyError('price')` has the text `'price'`.
        let text = error.str().ok().filter(|text| *text != "" && !error.is_instance_of::<PyKeyError>());
        let text = text.map_or_else(|| error.repr(), Ok)?;
        let (text, is_rejected) =
            (text.to_string_lossy().into_owned(), error.is_instance(class(py, "Reject")?.as_any())?);
        let reason = Some(error).filter(|error| error.is_instance_of::<PyBaseException>());
        self.worker.with(|Worker { consumer, .. }| {
            call_for(py, reason, || match is_rejected {
                true => consumer.fail(Reject::new(text)),
                false => consumer.fail(text),
            })
        })
    }
}

/// Otherwise a mistake here would make each event a dead letter.
fn check_handler(handler: &Bound<'_, PyAny>) -> PyResult<()> {
    let py = handler.py();
    let checked = match py.import("inspect")?.call_method1("signature", (handler,)) {
        Ok(signature) => signature.call_method1("bind", ((), ())),
        // Some functions in C have none.
        Err(error) if error.is_instance_of::<PyValueError>(py) => return Ok(()),
        Err(error) => Err(error),
    };
    checked.map(drop).map_err(|error| {
        PyTypeError::new_err(format!("a handler takes an event and its outputs: {}", error.value(py)))
    })
}

#[pymethods]
impl Consumer {
    /// Begins an attempt to process the next event, and returns the event and its empty outputs. For programs
    /// with a loop of their own instead of `run`.
    ///
    /// End the attempt with `commit` or `fail`. `None`: no attempt could begin within `timeout` seconds, or
    /// the program has called `stop`.
    #[pyo3(signature = (timeout=Timeout::FOREVER), text_signature = "($self, timeout=None)")]
    fn begin(&self, py: Python<'_>, timeout: Timeout) -> PyResult<Option<(Event, Outputs)>> {
        self.check_idle()?;
        self.begin_attempt(py, &timeout)
    }

    /// The event is done. Its outputs are written with the new position, or not at all. Doesn't wait for
    /// this: `flush` does.
    fn commit(&self, py: Python<'_>, outputs: &Outputs) -> PyResult<()> {
        self.check_idle()?;
        self._end_attempt(py, outputs, None)
    }

    /// The attempt has failed, and its outputs are dropped. The event comes again later. After
    /// `tercet.Reject`, it is a dead letter.
    fn fail(&self, py: Python<'_>, error: &Bound<'_, PyAny>) -> PyResult<()> {
        self.check_idle()?;
        self.fail_attempt(py, error)
    }

    /// The next event. Marks the one before it as done. `None`: none has arrived within `timeout` seconds, or
    /// the program has called `stop`. Without a timeout, it waits for ever.
    #[pyo3(signature = (timeout=Timeout::FOREVER), text_signature = "($self, timeout=None)")]
    fn next(&self, py: Python<'_>, timeout: Timeout) -> PyResult<Option<Event>> {
        self.check_idle()?;
        self.worker.with(|worker| wait_for(py, worker, &timeout, |worker| self.find_next(py, worker)))
    }

    /// Marks the last event as done, and waits until the position and all outputs are stored.
    fn flush(&self, py: Python<'_>) -> PyResult<()> {
        self.check_idle()?;
        self.call(py, client::Consumer::flush)
    }

    /// Ends the current loop or call, or the next one. For any thread, and for signal handlers.
    fn stop(&self) -> PyResult<()> {
        self.worker.stop()
    }

    fn __iter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __next__(&self, py: Python<'_>) -> PyResult<Option<Event>> {
        self.next(py, Timeout::FOREVER)
    }

    /// Like `run`, in an event loop: the handler can be a coroutine function, and other tasks run while it
    /// waits.
    fn run_async<'py>(slf: &Bound<'py, Self>, handler: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        slf.py().import("tercet._asyncio")?.call_method1("run", (slf, handler))
    }

    fn __aiter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __anext__<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        slf.py().import("tercet._asyncio")?.call_method1("find_next", (slf,))
    }

    fn _find_next(&self, py: Python<'_>) -> PyResult<Option<Event>> {
        self.check_idle()?;
        self.worker.with_in_turn(|worker| self.find_next(py, worker))
    }

    fn _find_attempt(&self, py: Python<'_>) -> PyResult<Option<(Event, Outputs)>> {
        self.worker.with_in_turn(|worker| self.find_attempt(py, worker))
    }

    /// For `run`, which is in `_loops.py`.
    fn _wait_for_attempt(&self, py: Python<'_>) -> PyResult<Option<(Event, Outputs)>> {
        self.begin_attempt(py, &Timeout::FOREVER)
    }

    fn _arm(&self) -> PyResult<bool> {
        self.worker.with(arm)
    }

    fn _fileno(&self) -> PyResult<RawFd> {
        self.worker.with(|worker| Ok(worker.consumer.as_raw_fd()))
    }

    fn _start_run(&self, handler: &Bound<'_, PyAny>) -> PyResult<()> {
        self.check_idle()?;
        check_handler(handler)?;
        self.is_running.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn _end_attempt(
        &self,
        py: Python<'_>,
        outputs: &Outputs,
        error: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<()> {
        match error {
            Some(error) => self.fail_attempt(py, error),
            None => self.call(py, |consumer| consumer.commit(outputs.take()?)),
        }
    }

    /// `error` has ended the run. If it isn't one of the client, the current attempt doesn't count.
    fn _end_run(&self, py: Python<'_>, error: Option<&Bound<'_, PyAny>>) -> PyResult<()> {
        self.is_running.store(false, Ordering::Relaxed);
        let Some(error) = error else { return self.call(py, client::Consumer::end_run) };
        if !error.is_instance(class(py, "Error")?.as_any())? {
            // The first error matters more.
            let _ = self.call(py, client::Consumer::abandon);
        }
        Ok(())
    }

    fn __enter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    #[pyo3(signature = (kind, error, trace))]
    fn __exit__(
        &self,
        py: Python<'_>,
        kind: &Bound<'_, PyAny>,
        error: &Bound<'_, PyAny>,
        trace: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let _ = trace;
        if !kind.is_none() && !error.is_instance_of::<PyException>() {
            // Ctrl-C is no failure of the attempt. The program's exception matters more than an error here.
            let _ = self.call(py, client::Consumer::abandon);
        }
        let flushed = if kind.is_none() { self.flush(py) } else { Ok(()) };
        self.worker.close()?;
        flushed
    }
}
