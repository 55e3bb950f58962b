//! Runs the calls of an event loop on threads that never take the global lock.
//!
//! `asyncio.to_thread` has only a few threads, so only a few writes share a flush. More Python threads would mostly wait for the global
//! lock. Here native threads wait for the cluster. The loop watches one descriptor, and takes all finished calls at once.
//!
//! The events of one publisher are acknowledged in order, so their calls share a thread, as a *lane*.
//!
//! A call's timeout begins only when it gets a thread. So a call that reaches its timeout passes its error to the calls of the same client
//! that have waited as long for a thread.

use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use client::Error;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;

use crate::call::run_for_task;
use crate::error::to_exception;
use crate::log::pass_on;

/// Further calls wait for a thread. Each call of a table needs its own connections, and more of them would gain nothing.
const BUSY_THREADS_MAX: usize = 48;
/// Calls that wait for long don't count as busy, because the next call may be the one that they wait for.
const THREADS_MAX: usize = 256;
/// A thread ends after this time without a call.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const LONG_WAIT: Duration = Duration::from_millis(50);

/// Gets the error with which it must end at once, if there is one. Also returns the reason if the call has reached its timeout.
type Work = Box<dyn FnOnce(Option<Error>) -> (Outcome, Option<Error>) + Send>;
/// Makes the result of a call, on the thread of the loop.
type Outcome = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

/// The address of the object that makes a call.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Owner(usize);

impl Owner {
    pub fn of<T>(object: &T) -> Self {
        Self(std::ptr::from_ref(object).addr())
    }
}

/// The part of a call that its task and its thread share.
enum Stage {
    Waiting,
    Running,
    /// The call was cancelled, or has inherited a timeout.
    Ended(Error),
}

struct Job {
    id: u64,
    owner: Owner,
    /// The call has already sent its request, and is in the lane of its owner.
    has_sent: bool,
    created: Instant,
    work: Work,
    stage: Arc<Mutex<Stage>>,
}

#[derive(Default)]
struct Jobs {
    waiting: VecDeque<Job>,
    /// For each lane whose first job waits or runs: the later jobs.
    lanes: HashMap<Owner, VecDeque<Job>>,
    threads: usize,
    idle_threads: usize,
    long_waits: usize,
}

struct Shared {
    jobs: Mutex<Jobs>,
    has_job: Condvar,
    finished: Mutex<Vec<(u64, Outcome)>>,
    /// A byte on this socket wakes the loop.
    waker: UnixStream,
    is_loop_gone: AtomicBool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The reason of a call that has reached its timeout.
fn find_timeout(error: &Error) -> Option<Error> {
    match error {
        Error::NotAcknowledged { reason, .. } | Error::UnknownResult { reason } => find_timeout(reason),
        _ => error.is_temporary().then(|| error.clone()),
    }
}

impl Shared {
    fn run_jobs(self: &Arc<Self>) {
        let mut next = None;
        while let Some(job) = next.or_else(|| self.wait_for_job()) {
            let Job { id, owner, has_sent, .. } = job;
            let outcome = self.run_job(job);
            next = has_sent.then(|| self.continue_lane(owner)).flatten();
            let mut finished = lock(&self.finished);
            finished.push((id, outcome));
            let is_first = finished.len() == 1;
            drop(finished);
            if is_first {
                self.wake_loop();
            }
        }
    }

    fn run_job(self: &Arc<Self>, Job { owner, work, stage, .. }: Job) -> Outcome {
        let failure = match std::mem::replace(&mut *lock(&stage), Stage::Running) {
            Stage::Ended(error) => Some(error),
            Stage::Waiting | Stage::Running => None,
        };
        let started = Instant::now();
        let is_long = Rc::new(Cell::new(false));
        let check = {
            let shared = Arc::clone(self);
            let is_long = Rc::clone(&is_long);
            move || {
                if started.elapsed() >= LONG_WAIT {
                    if !is_long.replace(true) {
                        shared.note_long_wait();
                    }
                    // A long wait logs its reason, and only the loop can pass that on.
                    shared.wake_loop();
                }
                matches!(*lock(&stage), Stage::Running)
            }
        };
        let (outcome, timeout) = run_for_task(Box::new(check), || work(failure));
        if is_long.get() {
            lock(&self.jobs).long_waits -= 1;
        }
        if let Some(reason) = timeout.filter(|_| started.elapsed() >= LONG_WAIT) {
            self.pass_on_timeout(owner, started + LONG_WAIT, &reason);
        }
        outcome
    }

    fn note_long_wait(self: &Arc<Self>) {
        let mut jobs = lock(&self.jobs);
        jobs.long_waits += 1;
        if !jobs.waiting.is_empty() {
            // The caller's thread exists, so this can't fail.
            let _ = self.provide_thread(&mut jobs);
        }
    }

    fn pass_on_timeout(&self, owner: Owner, created_before: Instant, reason: &Error) {
        let jobs = lock(&self.jobs);
        let waiting = jobs.waiting.iter().chain(jobs.lanes.get(&owner).into_iter().flatten());
        for job in waiting.filter(|job| job.owner == owner && job.created < created_before) {
            *lock(&job.stage) = Stage::Ended(reason.clone());
        }
    }

    fn continue_lane(&self, owner: Owner) -> Option<Job> {
        let mut jobs = lock(&self.jobs);
        let Some(next) = jobs.lanes.get_mut(&owner)?.pop_front() else {
            jobs.lanes.remove(&owner);
            return None;
        };
        // Otherwise busy lanes could hold all threads for ever.
        jobs.waiting.push_back(next);
        jobs.waiting.pop_front()
    }

    /// Starts a thread for one more waiting job, if that is needed and possible. Fails only if there is no thread at all.
    fn provide_thread(self: &Arc<Self>, jobs: &mut Jobs) -> io::Result<()> {
        let threads_max = THREADS_MAX.min(BUSY_THREADS_MAX + jobs.long_waits);
        if jobs.waiting.len() < jobs.idle_threads || jobs.threads >= threads_max {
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
        let is_idle = |jobs: &mut Jobs| jobs.waiting.is_empty() && !self.is_loop_gone.load(Ordering::SeqCst);
        let waited = self.has_job.wait_timeout_while(jobs, IDLE_TIMEOUT, is_idle);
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

impl Drop for AsyncCalls {
    fn drop(&mut self) {
        // After a fork, the lock of the jobs may be held for ever. A thread that misses this wake-up ends at its timeout.
        self.shared.is_loop_gone.store(true, Ordering::SeqCst);
        self.shared.has_job.notify_all();
    }
}

/// A call that has started.
#[pyclass(frozen, name = "_AsyncCall", module = "tercet")]
pub struct AsyncCall {
    /// Its number among the calls of its loop.
    #[pyo3(get)]
    id: u64,
    stage: Arc<Mutex<Stage>>,
    has_sent: bool,
    /// Learns whether the task was cancelled, or has got an error.
    on_failure: Option<Box<dyn Fn(bool) + Send + Sync>>,
}

impl AsyncCall {
    pub fn with_failure_hook(self, hook: impl Fn(bool) + Send + Sync + 'static) -> Self {
        Self { on_failure: Some(Box::new(hook)), ..self }
    }
}

#[pymethods]
impl AsyncCall {
    /// Ends the call's wait soon, as Ctrl-C would. True: until its end, it may still send a request.
    fn cancel(&self) -> bool {
        let stage = std::mem::replace(&mut *lock(&self.stage), Stage::Ended(Error::Interrupted));
        self.on_failure.iter().for_each(|hook| hook(true));
        matches!(stage, Stage::Running) && !self.has_sent
    }

    /// The task has got the call's error.
    fn take_error(&self) {
        self.on_failure.iter().for_each(|hook| hook(false));
    }
}

fn failed(error: io::Error) -> PyErr {
    to_exception(Error::System { what: "start a call of an event loop", text: error.to_string() })
}

impl AsyncCalls {
    /// Runs the function that `prepare` returns on another thread. `prepare` runs only if there is such a thread, and must not wait. With
    /// `has_sent`, it sends the request. The function gets the error with which it must end at once, if there is one.
    pub fn try_start<T, W>(
        &self,
        owner: Owner,
        has_sent: bool,
        prepare: impl FnOnce() -> PyResult<Option<W>>,
    ) -> PyResult<Option<AsyncCall>>
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
        W: FnOnce(Option<Error>) -> Result<T, Error> + Send + 'static,
    {
        let mut jobs = lock(&self.shared.jobs);
        let joins_lane = has_sent && jobs.lanes.contains_key(&owner);
        if !joins_lane {
            self.shared.provide_thread(&mut jobs).map_err(failed)?;
        }
        let Some(work) = prepare()? else { return Ok(None) };
        let work: Work = Box::new(|failure| {
            let result = work(failure);
            let timeout = result.as_ref().err().and_then(find_timeout);
            (Box::new(|py| result.map_err(to_exception)?.into_py_any(py)), timeout)
        });
        let id = self.last_id.fetch_add(1, Ordering::Relaxed);
        let stage = Arc::new(Mutex::new(Stage::Waiting));
        let job = Job { id, owner, has_sent, created: Instant::now(), work, stage: Arc::clone(&stage) };
        if joins_lane {
            jobs.lanes.entry(owner).or_default().push_back(job);
        } else {
            jobs.lanes.extend(has_sent.then(|| (owner, VecDeque::new())));
            jobs.waiting.push_back(job);
            drop(jobs);
            self.shared.has_job.notify_one();
        }
        Ok(Some(AsyncCall { id, stage, has_sent, on_failure: None }))
    }

    pub fn start<T>(
        &self,
        owner: Owner,
        work: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> PyResult<AsyncCall>
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        let work = |failure: Option<Error>| failure.map_or_else(work, Err);
        Ok(self.try_start(owner, false, || Ok(Some(work)))?.expect("the work is there"))
    }
}

#[pymethods]
impl AsyncCalls {
    #[new]
    fn new() -> PyResult<Self> {
        let (waker, woken) = UnixStream::pair().map_err(failed)?;
        waker.set_nonblocking(true).and_then(|()| woken.set_nonblocking(true)).map_err(failed)?;
        let shared = Shared {
            jobs: Mutex::default(),
            has_job: Condvar::new(),
            finished: Mutex::default(),
            waker,
            is_loop_gone: AtomicBool::new(false),
        };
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
