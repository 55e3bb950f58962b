//! Calls that wait. Meanwhile other threads have the global lock, and signal handlers run.

use std::cell::RefCell;
use std::os::fd::{AsFd, IntoRawFd, RawFd};
use std::time::{Duration, Instant};

use client::{Client, Error};
use pyo3::prelude::*;

use crate::error::{bad_input, to_exception};
use crate::hint::Hint;
use crate::log::{pass_on, pass_on_last};

/// How long a signal can wait for its handler, if it arrives right before the network is awaited.
pub const SIGNALS_INTERVAL: Duration = Duration::from_millis(200);

/// What this thread does.
enum Running {
    /// Nobody would raise the exception of a signal handler.
    Other,
    /// It drops a client, which waits for its last events. After Ctrl-C, it waits only until `earliest_end`.
    Drop {
        earliest_end: Instant,
        is_interrupted: bool,
    },
    Call,
    /// A call for a task of an event loop. It ends when this function returns false.
    Task(Box<dyn Fn() -> bool>),
    /// A call, which a signal handler has ended with this exception.
    Ended(PyErr),
}

thread_local! {
    static RUNNING: RefCell<Running> = const { RefCell::new(Running::Other) };
}

/// The check of each cluster. False: a signal handler has raised an exception.
pub fn check_signals() -> bool {
    let known = RUNNING.with_borrow(|running| match running {
        Running::Other => Some(true),
        Running::Task(check) => Some(check()),
        Running::Drop { earliest_end, .. } if Instant::now() < *earliest_end => Some(true),
        Running::Drop { is_interrupted: true, .. } => Some(false),
        Running::Drop { .. } | Running::Call => None,
        // The client asked before, and has then tried something else.
        Running::Ended(_) => Some(false),
    });
    // The handler can make calls too.
    known.unwrap_or_else(|| {
        let checked = Python::attach(|py| {
            // They say what the call waits for.
            pass_on(py, None)?;
            py.check_signals()
        });
        checked.map_err(|raised| RUNNING.replace(Running::Ended(raised))).is_ok()
    })
}

/// Runs a function of the client without the global lock. An exception of a signal handler replaces its result.
pub fn call<T: Send>(py: Python<'_>, work: impl FnOnce() -> Result<T, Error> + Send) -> PyResult<T> {
    call_for(py, None, work)
}

/// Like [`call`]. An exception of the program is the reason for what the client logs meanwhile.
pub fn call_for<T: Send>(
    py: Python<'_>,
    reason: Option<&Bound<'_, PyAny>>,
    work: impl FnOnce() -> Result<T, Error> + Send,
) -> PyResult<T> {
    let outer = RUNNING.replace(Running::Call);
    let result = py.detach(work);
    let ended = RUNNING.replace(outer);
    let raised = match (ended, pass_on(py, reason)) {
        (Running::Ended(raised), _) | (_, Err(raised)) => raised,
        (_, Ok(())) => return result.map_err(to_exception),
    };
    if let Err(error) = result
        && error != Error::Interrupted
    {
        // It says, for example, which event isn't acknowledged.
        let _ = raised.value(py).call_method1("add_note", (error.to_string(),));
    }
    Err(raised)
}

/// Runs a function of the client on a thread that never takes the global lock. `check` replaces the signal handlers.
pub fn run_for_task<T>(check: Box<dyn Fn() -> bool>, work: impl FnOnce() -> T) -> T {
    let outer = RUNNING.replace(Running::Task(check));
    let result = work();
    RUNNING.set(outer);
    result
}

/// Drops a client without the global lock, because that can wait for the cluster. Returns the exception of a signal
/// handler.
fn drop_client<T: Send>(py: Python<'_>, client: T, is_interrupted: bool) -> PyResult<()> {
    let is_interrupted = is_interrupted || crate::ending::is_interrupted();
    let outer = RUNNING
        .replace(Running::Drop { earliest_end: Instant::now() + Duration::from_secs(1), is_interrupted });
    py.detach(|| drop(client));
    let ended = RUNNING.replace(outer);
    let passed = pass_on_last(py);
    if let Running::Ended(raised) = ended { Err(raised) } else { passed }
}

pub fn close<T: Send>(client: T) -> PyResult<()> {
    Python::attach(|py| drop_client(py, client, false))
}

/// Like [`close`], where no exception can be raised: Python frees an object, or handles another exception.
pub fn release<T: Send>(client: T, is_interrupted: bool) {
    Python::attach(|py| {
        // Its last warnings can't wait: a worker of `multiprocessing` makes no further call, and skips `atexit`.
        let unwinding = PyErr::take(py);
        if let Err(error) = drop_client(py, client, is_interrupted) {
            error.write_unraisable(py, None);
        }
        if let Some(exception) = unwinding {
            exception.restore(py);
        }
    });
}

/// The time that a call may take.
pub struct Timeout(Duration);

impl Timeout {
    pub const FOREVER: Self = Self(Duration::MAX);

    pub fn new(seconds: f64) -> PyResult<Self> {
        if seconds.is_nan() || seconds < 0.0 {
            return Err(bad_input(format!("bad timeout {seconds}: use seconds from 0 on")));
        }
        // What is too long is for ever.
        Ok(Self(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)))
    }

    pub const fn get(&self) -> Duration {
        self.0
    }
}

impl FromPyObject<'_, '_> for Timeout {
    type Error = PyErr;
    const INPUT_TYPE: Hint = <Option<f64> as FromPyObject>::INPUT_TYPE;

    fn extract(seconds: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        if seconds.is_none() { Ok(Self::FOREVER) } else { Self::new(seconds.extract()?) }
    }
}

/// What a client has for the program without waiting.
pub enum Found<T> {
    /// An event, for example.
    Some(T),
    /// Nothing yet.
    Later,
    /// Nothing more.
    End,
}

/// The state of a Python object, which contains a client.
pub trait AsClient: Send {
    fn as_client(&mut self) -> &mut dyn Client;
}

/// For an event loop. True: the client has something now.
pub fn arm(client: &mut impl AsClient) -> PyResult<bool> {
    client::arm(client.as_client()).map_err(to_exception)
}

/// A copy of the descriptor for an event loop, which must close it.
pub fn copy_descriptor(client: &impl AsFd) -> PyResult<RawFd> {
    let failed =
        |error: std::io::Error| Error::System { what: "wait for this client", text: error.to_string() };
    Ok(client.as_fd().try_clone_to_owned().map_err(failed).map_err(to_exception)?.into_raw_fd())
}

/// Asks the client, and waits for the network in between. Keeps the global lock if the answer is there.
pub fn wait_for<C: AsClient, T>(
    py: Python<'_>,
    client: &mut C,
    timeout: &Timeout,
    mut find: impl FnMut(&mut C) -> PyResult<Found<T>>,
) -> PyResult<Option<T>> {
    let mut started = None;
    loop {
        // Before there is an event, which an exception would lose.
        pass_on(py, None)?;
        py.check_signals()?;
        match find(client)? {
            Found::Some(found) => return Ok(Some(found)),
            Found::End => return Ok(None),
            Found::Later => {}
        }
        let left = timeout.get().saturating_sub(started.get_or_insert_with(Instant::now).elapsed());
        if left.is_zero() {
            return Ok(None);
        }
        py.detach(|| client::wait(&mut [client.as_client()], left.min(SIGNALS_INTERVAL)))
            .map_err(to_exception)?;
    }
}

/// The seconds that are left.
pub fn to_seconds(time: client::DueTime) -> f64 {
    time.remaining().as_secs_f64()
}
