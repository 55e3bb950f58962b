//! `tercet.Consumer`.

use std::os::fd::RawFd;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use client::{Client, Error, Reject, StoredEvent};
use pyo3::exceptions::{PyBaseException, PyException, PyKeyError};
use pyo3::prelude::*;

use crate::call::{AsClient, Found, Timeout, arm, call, call_for, copy_descriptor, wait_for};
use crate::ending::unless_ending;
use crate::error::{bad_input, class, to_exception};
use crate::event::{Event, Texts};
use crate::handle::Handle;
use crate::loops::{Loops, find_current_frame, is_left_normally};
use crate::outputs::Outputs;

/// Reads events, and continues where it stopped: the cluster stores its position. For one thread at a time.
///
/// `run` calls a function for each event, and writes its results exactly once. As an iterator, the consumer
/// marks an event as done when the next one is taken, or when its `with` block ends without an exception.
/// To get the event again, call `give_back`, or let an exception leave the loop or that block.
#[pyclass(frozen, weakref, module = "tercet")]
pub struct Consumer {
    worker: Handle<Worker>,
    /// `run` has it, so the handler can't use it.
    is_running: AtomicBool,
    loops: Mutex<Loops>,
}

struct Worker {
    consumer: client::Consumer,
    texts: Texts,
    has_state: bool,
}

/// Never waits for the cluster.
fn begin_now<'a>(
    py: Python<'_>,
    consumer: &'a mut client::Consumer,
    has_state: bool,
) -> PyResult<Option<(StoredEvent<'a>, client::Outputs)>> {
    // Another thread can still be in `get` of an earlier attempt. It has the state, and needs the global lock to continue.
    let begun =
        if has_state { py.detach(|| consumer.begin(Duration::ZERO)) } else { consumer.begin(Duration::ZERO) };
    begun.map_err(to_exception)
}

impl AsClient for Worker {
    fn as_client(&mut self) -> &mut dyn Client {
        &mut self.consumer
    }
}

impl Consumer {
    pub fn new(consumer: client::Consumer, attempts: Option<u32>, has_state: bool) -> Self {
        // Each wait here looks like an event loop, but handlers can take long.
        let consumer = attempts.into_iter().fold(consumer.keep_thread(), client::Consumer::with_attempts);
        let waker = consumer.waker();
        let worker = Handle::new("consumer", waker, Worker { consumer, texts: Texts::default(), has_state });
        Self { worker, is_running: AtomicBool::new(false), loops: Mutex::default() }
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

    fn loops(&self) -> MutexGuard<'_, Loops> {
        self.loops.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin_loop(slf: Bound<'_, Self>) -> PyResult<ConsumerLoop> {
        let own = slf.get();
        let number = own.loops().begin();
        let new = ConsumerLoop { consumer: slf.clone().unbind(), number, frame: AtomicUsize::new(0) };
        own.give_back_if_interrupted(slf.py()).map(|()| new)
    }

    /// Call this before anything that would mark the current event as done.
    fn give_back_if_interrupted(&self, py: Python<'_>) -> PyResult<()> {
        let is_interrupted = self.loops().take_interruption();
        if is_interrupted { self.call(py, client::Consumer::give_back) } else { Ok(()) }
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

    /// Whether the program has called `stop`.
    fn take_stop(&self, py: Python<'_>, worker: &mut Worker) -> PyResult<bool> {
        let is_stopped = self.worker.take_stop();
        // The client must notice this too. Then a failure doesn't count if the end of the program may have caused it.
        if is_stopped && begin_now(py, &mut worker.consumer, worker.has_state)?.is_some() {
            worker.consumer.abandon().map_err(to_exception)?;
        }
        Ok(is_stopped)
    }

    /// Like `begin`. Never waits.
    fn find_attempt(&self, py: Python<'_>, worker: &mut Worker) -> PyResult<Found<(Event, Outputs)>> {
        if self.take_stop(py, worker)? {
            return Ok(Found::End);
        }
        match begin_now(py, &mut worker.consumer, worker.has_state)? {
            Some((event, outputs)) => {
                Ok(Found::Some((worker.texts.copy(py, &event)?, Outputs::new(outputs))))
            }
            None => Ok(Found::Later),
        }
    }

    /// Ctrl-C has ended a call. Its traceback can keep this object for long, for example in a notebook.
    fn release_if_interrupted<T>(&self, py: Python<'_>, result: PyResult<T>) -> PyResult<T> {
        if result.as_ref().is_err_and(|error| !error.is_instance_of::<PyException>(py)) {
            // The first error matters more.
            let _ = self.call(py, client::Consumer::release);
        }
        result
    }

    fn begin_attempt(&self, py: Python<'_>, timeout: &Timeout) -> PyResult<Option<(Event, Outputs)>> {
        self.worker.with(|worker| wait_for(py, worker, timeout, |worker| self.find_attempt(py, worker)))
    }

    fn fail_attempt(&self, py: Python<'_>, error: &Bound<'_, PyAny>) -> PyResult<()> {
        let to_text = || {
            // `KeyError('price')` has the text `'price'`.
            let text = error.str().ok().filter(|text| *text != "" && !error.is_instance_of::<PyKeyError>());
            text.map_or_else(|| error.repr(), Ok).map(|text| text.to_string_lossy().into_owned())
        };
        let text = unless_ending(to_text).transpose()?.unwrap_or_else(|| "the program ends".to_owned());
        let is_rejected = error.is_instance(class(py, "Reject")?.as_any())?;
        let reason = Some(error).filter(|error| error.is_instance_of::<PyBaseException>());
        self.worker.with(|Worker { consumer, .. }| {
            call_for(py, reason, || match is_rejected {
                true => consumer.fail(Reject::new(text)),
                false => consumer.fail(text),
            })
        })
    }
}

/// A task that waits for the consumer then gets an error.
fn close_and_wake(consumer: &Bound<'_, Consumer>) -> PyResult<()> {
    let closed = consumer.get().worker.close();
    // Without the module, no task waits.
    let modules = consumer.py().import("sys").and_then(|sys| sys.getattr("modules"));
    if let Ok(module) = modules.and_then(|modules| modules.get_item("tercet._asyncio")) {
        module.call_method1("wake", (consumer,))?;
    }
    closed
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
        self.give_back_if_interrupted(py)?;
        self.release_if_interrupted(py, self.begin_attempt(py, &timeout))
    }

    /// The event is done. Its outputs are written with the new position, or not at all. Doesn't wait for
    /// this: `flush` does.
    fn commit(&self, py: Python<'_>, outputs: &Outputs) -> PyResult<()> {
        self.check_idle()?;
        self._end_attempt(py, outputs, None)
    }

    /// The attempt has failed, and its outputs are dropped. The event comes again later. After
    /// `tercet.Reject`, it is a dead letter.
    #[pyo3(signature = (error: "BaseException | str"))]
    fn fail(&self, py: Python<'_>, error: &Bound<'_, PyAny>) -> PyResult<()> {
        self.check_idle()?;
        self.fail_attempt(py, error)
    }

    /// The next event. Marks the one before it as done. `None`: none has arrived within `timeout` seconds, or
    /// the program has called `stop`. Without a timeout, it waits for ever.
    #[pyo3(signature = (timeout=Timeout::FOREVER), text_signature = "($self, timeout=None)")]
    fn next(&self, py: Python<'_>, timeout: Timeout) -> PyResult<Option<Event>> {
        self.check_idle()?;
        self.give_back_if_interrupted(py)?;
        let found =
            self.worker.with(|worker| wait_for(py, worker, &timeout, |worker| self.find_next(py, worker)));
        self.release_if_interrupted(py, found)
    }

    /// Whether the connection for its events uses shared memory. False: it uses TCP, or there is none.
    #[getter]
    fn uses_shared_memory(&self, py: Python<'_>) -> PyResult<bool> {
        self.call(py, |consumer| Ok(consumer.uses_shared_memory()))
    }

    /// Marks the last event as done, and waits until the position and all outputs are stored.
    fn flush(&self, py: Python<'_>) -> PyResult<()> {
        self.check_idle()?;
        self.give_back_if_interrupted(py)?;
        self.call(py, client::Consumer::flush)
    }

    /// The current event isn't done, and comes again: at the next call, or at the next start. It doesn't count
    /// as a failed attempt. Call it before you leave a loop without handling the event.
    fn give_back(&self, py: Python<'_>) -> PyResult<()> {
        self.check_idle()?;
        self.call(py, client::Consumer::give_back)
    }

    /// Stores the position, for at most a second, and lets other programs continue. The current event isn't
    /// done: for that, call `flush` before.
    fn close(slf: &Bound<'_, Self>) -> PyResult<()> {
        slf.get().check_idle()?;
        let py = slf.py();
        // It may have ended, or be closed.
        let _ = slf.get().worker.with(|worker| Ok(py.detach(|| worker.consumer.give_back())));
        close_and_wake(slf)
    }

    /// Ends the current loop or call, or the next one. For any thread, and for signal handlers.
    fn stop(&self) -> PyResult<()> {
        self.worker.stop()
    }

    fn __iter__(slf: Bound<'_, Self>) -> PyResult<ConsumerLoop> {
        Self::begin_loop(slf)
    }

    fn __next__(&self, py: Python<'_>) -> PyResult<Option<Event>> {
        self.next(py, Timeout::FOREVER)
    }

    /// Like `run`, in an event loop: the handler can be a coroutine function, and other tasks run while it
    /// waits.
    #[pyo3(signature = (handler: "Callable[[Event, Outputs], object]") -> "Coroutine[Any, Any, None]")]
    fn run_async<'py>(slf: &Bound<'py, Self>, handler: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        slf.py().import("tercet._asyncio")?.call_method1("run", (slf, handler))
    }

    fn __aiter__(slf: Bound<'_, Self>) -> PyResult<ConsumerLoop> {
        Self::begin_loop(slf)
    }

    fn __anext__<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        slf.py().import("tercet._asyncio")?.call_method1("find_next", (slf,))
    }

    fn _find_next(&self, py: Python<'_>) -> PyResult<Option<Event>> {
        self.check_idle()?;
        self.give_back_if_interrupted(py)?;
        self.worker.with_in_turn(|worker| self.find_next(py, worker))
    }

    fn _find_attempt(&self, py: Python<'_>) -> PyResult<Option<(Event, Outputs)>> {
        self.worker.with_in_turn(|worker| self.find_attempt(py, worker))
    }

    /// For `run`, which is in `_loops.py`.
    fn _wait_for_attempt(&self, py: Python<'_>) -> PyResult<Option<(Event, Outputs)>> {
        self.begin_attempt(py, &Timeout::FOREVER)
    }

    /// For `run_batch`.
    fn _wait_for_batch(
        &self,
        py: Python<'_>,
        size: i64,
        wait: Timeout,
    ) -> PyResult<Option<Vec<(Event, Outputs)>>> {
        let size = usize::try_from(size).unwrap_or(0);
        let find = |worker: &mut Worker| {
            if self.take_stop(py, worker)? {
                return Ok(Found::End);
            }
            let consumer = &mut worker.consumer;
            let mut begin = || consumer.begin_batch(size, wait.get(), Duration::ZERO);
            // See `begin_now`.
            let begun = if worker.has_state { py.detach(begin) } else { begin() };
            let Some(batch) = begun.map_err(to_exception)? else { return Ok(Found::Later) };
            let events: Vec<_> =
                batch.events().map(|event| worker.texts.copy(py, &event)).collect::<PyResult<_>>()?;
            Ok(Found::Some(events.into_iter().zip(Outputs::of_batch(batch)).collect()))
        };
        self.worker.with(|worker| wait_for(py, worker, &Timeout::FOREVER, find))
    }

    fn _arm(&self) -> PyResult<bool> {
        self.worker.with(arm)
    }

    fn _copy_descriptor(&self) -> PyResult<RawFd> {
        self.worker.with(|worker| copy_descriptor(&worker.consumer))
    }

    fn _check_idle(&self) -> PyResult<()> {
        self.check_idle()
    }

    /// Call it where `_end_run` follows after any exception, also one from a signal.
    fn _start_run(&self, py: Python<'_>) -> PyResult<()> {
        self.is_running.store(true, Ordering::Relaxed);
        self.give_back_if_interrupted(py)
    }

    fn _end_attempt(
        &self,
        py: Python<'_>,
        outputs: &Outputs,
        error: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<()> {
        match error {
            Some(error) => self.fail_attempt(py, error),
            None => self.call(py, |consumer| outputs.commit(consumer)),
        }
    }

    fn _may_commit_wait(&self) -> PyResult<bool> {
        self.worker.with(|worker| Ok(worker.consumer.may_commit_wait()))
    }

    /// `error` has ended the run. If it isn't one of the client, the current attempt doesn't count, and others can continue.
    fn _end_run(&self, py: Python<'_>, error: Option<&Bound<'_, PyAny>>) -> PyResult<()> {
        self.is_running.store(false, Ordering::Relaxed);
        let Some(error) = error else { return self.call(py, client::Consumer::end_run) };
        if !error.is_instance(class(py, "Error")?.as_any())? {
            // The first error matters more.
            let _ = self.call(py, |consumer| consumer.abandon().and_then(|()| consumer.release()));
        }
        Ok(())
    }

    fn __enter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    #[pyo3(signature = (kind: "type[BaseException] | None", error: "BaseException | None", trace: "TracebackType | None"))]
    fn __exit__(
        slf: &Bound<'_, Self>,
        kind: &Bound<'_, PyAny>,
        error: &Bound<'_, PyAny>,
        trace: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let own = slf.get();
        let py = slf.py();
        let _ = trace;
        if !kind.is_none() && !error.is_instance_of::<PyException>() {
            // Ctrl-C is no failure of the attempt. The program's exception matters more than an error here.
            let _ = own.call(py, client::Consumer::abandon);
        }
        own.loops().close();
        let flushed = if kind.is_none() && !own.worker.is_closed() { own.flush(py) } else { Ok(()) };
        close_and_wake(slf)?;
        flushed
    }
}

/// The events of a consumer, for one loop.
#[pyclass(frozen, module = "tercet", name = "_ConsumerLoop")]
pub struct ConsumerLoop {
    consumer: Py<Consumer>,
    number: u64,
    /// The address of the frame that has asked for the last event. Zero: none has.
    frame: AtomicUsize,
}

#[pymethods]
impl ConsumerLoop {
    fn __iter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __next__(&self, py: Python<'_>) -> PyResult<Option<Event>> {
        self.frame.store(find_current_frame(py), Ordering::Relaxed);
        self.consumer.get().next(py, Timeout::FOREVER)
    }

    fn __aiter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __anext__<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        self.frame.store(find_current_frame(py), Ordering::Relaxed);
        py.import("tercet._asyncio")?.call_method1("find_next", (&self.consumer,))
    }
}

impl Drop for ConsumerLoop {
    fn drop(&mut self) {
        let frame = *self.frame.get_mut();
        let is_interrupted = frame != 0 && !is_left_normally(frame);
        self.consumer.get().loops().end(self.number, is_interrupted);
    }
}
