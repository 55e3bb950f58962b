//! Runs the calls of an event loop on threads that never take the global lock.
//!
//! `asyncio.to_thread` has only a few threads, so only a few writes share a flush. More Python threads would mostly wait for the global
//! lock. Here native threads wait for the cluster. The loop watches one descriptor, and takes all finished calls at once.
//!
//! The events of one publisher are acknowledged in order, so their calls share a thread, as a *lane*. If one of them waits for long, the
//! others get their own threads, because each has its own timeout and can be cancelled.

use std::collections::{HashMap, VecDeque};
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use client::Error;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;

use crate::call::run_for_task;
use crate::error::to_exception;
use crate::log::pass_on;

/// Further calls wait for a thread. Each call of a table needs its own connections, and more of them would gain nothing.
const THREADS_MAX: usize = 48;
/// A thread ends after this time without a call.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const LONG_WAIT: Duration = Duration::from_millis(50);

type Work = Box<dyn FnOnce() -> Outcome + Send>;
/// Makes the result of a call, on the thread of the loop.
type Outcome = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

/// Equal for calls that end in the order of their starts.
pub type Lane = usize;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Waiting,
    Running,
    Cancelled,
}

/// The part of a call that its task and its thread share.
struct Progress {
    stage: Mutex<Stage>,
    /// The call has sent its request before it got a thread. So it always runs, and its cancellation changes nothing in the cluster.
    has_sent: bool,
}

impl Progress {
    /// False: the call must not run.
    fn begin(&self) -> bool {
        let mut stage = lock(&self.stage);
        if *stage == Stage::Waiting {
            *stage = Stage::Running;
        }
        *stage == Stage::Running || self.has_sent
    }
}

struct Job {
    id: u64,
    lane: Option<Lane>,
    work: Work,
    progress: Arc<Progress>,
}

#[derive(Default)]
struct Jobs {
    waiting: VecDeque<Job>,
    /// For each lane whose first job waits or runs: the later jobs.
    lanes: HashMap<Lane, VecDeque<Job>>,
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
        let mut next = None;
        while let Some(Job { id, lane, work, progress }) = next.or_else(|| self.wait_for_job()) {
            let shared = Arc::clone(self);
            let started = Instant::now();
            let is_wanted = progress.begin();
            let check = move || {
                if started.elapsed() >= LONG_WAIT {
                    lane.into_iter().for_each(|lane| shared.spread_lane(lane));
                    // A long wait logs its reason, and only the loop can pass that on.
                    shared.wake_loop();
                }
                *lock(&progress.stage) != Stage::Cancelled
            };
            let outcome: Outcome =
                if is_wanted { run_for_task(Box::new(check), work) } else { Box::new(|py| Ok(py.None())) };
            next = lane.and_then(|lane| self.continue_lane(lane));
            let mut finished = lock(&self.finished);
            finished.push((id, outcome));
            let is_first = finished.len() == 1;
            drop(finished);
            if is_first {
                self.wake_loop();
            }
        }
    }

    fn continue_lane(&self, lane: Lane) -> Option<Job> {
        let mut jobs = lock(&self.jobs);
        let next = jobs.lanes.get_mut(&lane)?.pop_front();
        if next.is_none() {
            jobs.lanes.remove(&lane);
        }
        next
    }

    /// Gives each later job of the lane its own thread.
    fn spread_lane(self: &Arc<Self>, lane: Lane) {
        let mut jobs = lock(&self.jobs);
        for job in jobs.lanes.get_mut(&lane).map(std::mem::take).unwrap_or_default() {
            // The caller's thread exists, so this can't fail.
            let _ = self.provide_thread(&mut jobs);
            jobs.waiting.push_back(Job { lane: None, ..job });
            self.has_job.notify_one();
        }
    }

    /// Starts a thread for one more waiting job, if that is needed and possible. Fails only if there is no thread at all.
    fn provide_thread(self: &Arc<Self>, jobs: &mut Jobs) -> io::Result<()> {
        if jobs.waiting.len() < jobs.idle_threads || jobs.threads >= THREADS_MAX {
            return Ok(());
        }
        let shared = Arc::clone(self);
        let started =
            std::thread::Builder::new().name("tercet-async".to_owned()).spawn(move || shared.run_jobs());
        jobs.threads += usize::from(started.is_ok());
        if jobs.threads > 0 { Ok(()) } else { started.map(drop) }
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
    progress: Arc<Progress>,
}

#[pymethods]
impl AsyncCall {
    /// Ends the call's wait soon, as Ctrl-C would. True: until its end, it may still send a request.
    fn cancel(&self) -> bool {
        let stage = std::mem::replace(&mut *lock(&self.progress.stage), Stage::Cancelled);
        stage == Stage::Running && !self.progress.has_sent
    }
}

fn failed(error: io::Error) -> PyErr {
    to_exception(Error::System { what: "start a call of an event loop", text: error.to_string() })
}

impl AsyncCalls {
    /// Runs the function that `prepare` returns on another thread. `prepare` runs only if there is such a thread, and must not wait. With a
    /// `lane`, it sends the request.
    pub fn try_start<T, W>(
        &self,
        lane: Option<Lane>,
        prepare: impl FnOnce() -> PyResult<Option<W>>,
    ) -> PyResult<Option<AsyncCall>>
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
        W: FnOnce() -> Result<T, Error> + Send + 'static,
    {
        let mut jobs = lock(&self.shared.jobs);
        if !lane.is_some_and(|lane| jobs.lanes.contains_key(&lane)) {
            self.shared.provide_thread(&mut jobs).map_err(failed)?;
        }
        let Some(work) = prepare()? else { return Ok(None) };
        let work: Work = Box::new(|| {
            let result = work();
            Box::new(|py| result.map_err(to_exception)?.into_py_any(py))
        });
        let id = self.last_id.fetch_add(1, Ordering::Relaxed);
        let progress = Arc::new(Progress { stage: Mutex::new(Stage::Waiting), has_sent: lane.is_some() });
        let job = Job { id, lane, work, progress: Arc::clone(&progress) };
        if let Some(later) = lane.and_then(|lane| jobs.lanes.get_mut(&lane)) {
            later.push_back(job);
        } else {
            jobs.lanes.extend(lane.map(|lane| (lane, VecDeque::new())));
            jobs.waiting.push_back(job);
            drop(jobs);
            self.shared.has_job.notify_one();
        }
        Ok(Some(AsyncCall { id, progress }))
    }

    pub fn start<T>(&self, work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> PyResult<AsyncCall>
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        Ok(self.try_start(None, || Ok(Some(work)))?.expect("the work is there"))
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
