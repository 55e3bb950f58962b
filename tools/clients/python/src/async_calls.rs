//! Runs the calls of an event loop on threads that never take the global lock.
//!
//! `asyncio.to_thread` has only a few threads, so only a few writes share a flush. More Python threads would mostly wait for the global
//! lock. Here each waiting call has a native thread. The loop watches one descriptor, and takes all finished calls at once.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use client::Error;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;

use crate::call::run_for_task;
use crate::error::to_exception;
use crate::log::pass_on;

/// Further calls wait for a thread.
const THREADS_MAX: usize = 256;
/// A thread ends after this time without a call.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

type Work = Box<dyn FnOnce() -> Outcome + Send>;
/// Makes the result of a call, on the thread of the loop.
type Outcome = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

struct Job {
    id: u64,
    work: Work,
    is_cancelled: Arc<AtomicBool>,
}

#[derive(Default)]
struct Jobs {
    waiting: VecDeque<Job>,
    threads: usize,
    idle_threads: usize,
}

struct Shared {
    jobs: Mutex<Jobs>,
    has_job: Condvar,
    finished: Mutex<Vec<(u64, Outcome)>>,
    /// A byte on this socket wakes the loop.
    waker: UnixStream,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    fn run_jobs(self: &Arc<Self>) {
        while let Some(Job { id, work, is_cancelled }) = self.wait_for_job() {
            let shared = Arc::clone(self);
            // A long wait logs its reason, and only the loop can pass that on.
            let check = move || {
                shared.wake_loop();
                !is_cancelled.load(Ordering::Relaxed)
            };
            let outcome = run_for_task(Box::new(check), work);
            let mut finished = lock(&self.finished);
            finished.push((id, outcome));
            let is_first = finished.len() == 1;
            drop(finished);
            if is_first {
                self.wake_loop();
            }
        }
    }

    fn wait_for_job(&self) -> Option<Job> {
        let mut jobs = lock(&self.jobs);
        jobs.idle_threads += 1;
        let waited = self.has_job.wait_timeout_while(jobs, IDLE_TIMEOUT, |jobs| jobs.waiting.is_empty());
        let (mut jobs, _) = waited.unwrap_or_else(PoisonError::into_inner);
        jobs.idle_threads -= 1;
        let job = jobs.waiting.pop_front();
        jobs.threads -= usize::from(job.is_none());
        job
    }

    fn wake_loop(&self) {
        // A full socket wakes the loop anyway, and a closed one has no loop.
        let _ = (&self.waker).write(&[0]);
    }
}

/// The calls of one event loop.
#[pyclass(frozen, name = "_AsyncCalls", module = "tercet")]
pub struct AsyncCalls {
    shared: Arc<Shared>,
    woken: UnixStream,
    last_id: AtomicU64,
}

/// A call that has started.
#[pyclass(frozen, name = "_AsyncCall", module = "tercet")]
pub struct AsyncCall {
    /// Its number among the calls of its loop.
    #[pyo3(get)]
    id: u64,
    is_cancelled: Arc<AtomicBool>,
}

#[pymethods]
impl AsyncCall {
    /// Ends the call's wait soon, as Ctrl-C would.
    fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }
}

fn failed(error: io::Error) -> PyErr {
    to_exception(Error::System { what: "start a call of an event loop", text: error.to_string() })
}

impl AsyncCalls {
    fn add_thread(&self, jobs: &mut Jobs) -> io::Result<()> {
        let shared = Arc::clone(&self.shared);
        std::thread::Builder::new().name("tercet-async".to_owned()).spawn(move || shared.run_jobs())?;
        jobs.threads += 1;
        Ok(())
    }

    /// Runs the function that `prepare` returns on another thread. `prepare` runs only if there is such a thread, and must not wait.
    pub fn try_start<T, W>(
        &self,
        prepare: impl FnOnce() -> PyResult<Option<W>>,
    ) -> PyResult<Option<AsyncCall>>
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
        W: FnOnce() -> Result<T, Error> + Send + 'static,
    {
        let mut jobs = lock(&self.shared.jobs);
        if jobs.waiting.len() >= jobs.idle_threads && jobs.threads < THREADS_MAX {
            // If the system refuses a further thread, the call waits for an existing one.
            self.add_thread(&mut jobs)
                .or_else(|error| if jobs.threads > 0 { Ok(()) } else { Err(failed(error)) })?;
        }
        let Some(work) = prepare()? else { return Ok(None) };
        let work: Work = Box::new(|| {
            let result = work();
            Box::new(|py| result.map_err(to_exception)?.into_py_any(py))
        });
        let id = self.last_id.fetch_add(1, Ordering::Relaxed);
        let is_cancelled = Arc::<AtomicBool>::default();
        jobs.waiting.push_back(Job { id, work, is_cancelled: Arc::clone(&is_cancelled) });
        drop(jobs);
        self.shared.has_job.notify_one();
        Ok(Some(AsyncCall { id, is_cancelled }))
    }

    pub fn start<T>(&self, work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> PyResult<AsyncCall>
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        Ok(self.try_start(|| Ok(Some(work)))?.expect("the work is there"))
    }
}

#[pymethods]
impl AsyncCalls {
    #[new]
    fn new() -> PyResult<Self> {
        let (waker, woken) = UnixStream::pair().map_err(failed)?;
        waker.set_nonblocking(true).and_then(|()| woken.set_nonblocking(true)).map_err(failed)?;
        let shared =
            Shared { jobs: Mutex::default(), has_job: Condvar::new(), finished: Mutex::default(), waker };
        Ok(Self { shared: Arc::new(shared), woken, last_id: AtomicU64::new(0) })
    }

    /// The descriptor that is readable while `take` has something to do.
    fn fileno(&self) -> RawFd {
        self.woken.as_raw_fd()
    }

    /// The id of each finished call, with its result or its exception.
    fn take(&self, py: Python<'_>) -> PyResult<Vec<(u64, Py<PyAny>)>> {
        // An exception here leaves the descriptor readable, so no result is lost.
        pass_on(py, None)?;
        // The bytes are read first, so that a call that finishes meanwhile wakes the loop again.
        let _ = (&self.woken).read(&mut [0; 4 * THREADS_MAX]);
        let finished = std::mem::take(&mut *lock(&self.shared.finished));
        let convert = |outcome: Outcome| outcome(py).unwrap_or_else(|error| error.into_value(py).into_any());
        Ok(finished.into_iter().map(|(id, outcome)| (id, convert(outcome))).collect())
    }
}
