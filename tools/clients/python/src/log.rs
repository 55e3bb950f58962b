//! Warnings of the client go to Python's logging.
//!
//! The client's own threads can't wait for the global lock: the program may hold it, and wait for them. So
//! they put lines into a queue, and the program's next call passes them on.

use std::collections::VecDeque;
use std::io::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, TryLockError};
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::IntoPyDict;

use crate::ending::{self, unless_ending};

/// If more lines wait, the program makes no calls.
const LINES_MAX: usize = 1000;

/// `None`: Python has ended its logging, or hasn't started.
static LINES: Mutex<Option<VecDeque<String>>> = Mutex::new(None);
/// So that calls needn't lock.
static HAS_LINES: AtomicBool = AtomicBool::new(false);

/// `None`: a thread of the parent process had the lock during a fork, so in this child it is never free.
fn lock() -> Option<MutexGuard<'static, Option<VecDeque<String>>>> {
    (0..100).find_map(|_| match LINES.try_lock() {
        Ok(lines) => Some(lines),
        Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
        Err(TryLockError::WouldBlock) => {
            std::thread::sleep(Duration::from_micros(100));
            None
        }
    })
}

/// The module calls this at its start.
pub fn start(py: Python<'_>) -> PyResult<()> {
    tercet_common::send_warnings_to(write);
    if let Some(mut lines) = lock() {
        lines.get_or_insert_default();
    }
    let hooks = [("after_in_child", pyo3::wrap_pyfunction!(ending::forget_threads, py)?)].into_py_dict(py)?;
    py.import("os")?.call_method("register_at_fork", (), Some(&hooks))?;
    py.import("atexit")?.call_method1("register", (pyo3::wrap_pyfunction!(end, py)?,)).map(drop)
}

/// What the client logs later goes to stderr.
#[pyfunction]
fn end(py: Python<'_>) -> PyResult<()> {
    let passed = pass_on_last(py);
    use_stderr();
    ending::begin(py);
    passed
}

/// For the lines that wait, and all later ones.
pub fn use_stderr() {
    let waiting = lock().and_then(|mut lines| lines.take());
    waiting.into_iter().flatten().for_each(write);
}

fn write(line: String) {
    match lock().as_deref_mut() {
        Some(Some(lines)) if lines.len() < LINES_MAX => {
            lines.push_back(line);
            HAS_LINES.store(true, Ordering::Relaxed);
        }
        _ => write_to_stderr(&line),
    }
}

fn write_to_stderr(line: &str) {
    // stderr can be closed.
    let _ = writeln!(std::io::stderr(), "tercet: {line}");
}

/// Gives the lines to the logger `tercet`, with the exception that has caused them. This runs signal handlers
/// too, whose exception it returns.
pub fn pass_on(py: Python<'_>, exception: Option<&Bound<'_, PyAny>>) -> PyResult<()> {
    if !HAS_LINES.load(Ordering::Relaxed) || !HAS_LINES.swap(false, Ordering::Relaxed) {
        return Ok(());
    }
    let mut lines = lock().and_then(|mut lines| lines.as_mut().map(std::mem::take)).unwrap_or_default();
    let logged = unless_ending(|| log_each(py, &mut lines, exception)).unwrap_or(Ok(()));
    // An exception has ended the logging, for example `SystemExit` from a signal handler. The program may make no further call.
    lines.iter().for_each(|line| write_to_stderr(line));
    logged
}

/// Like [`pass_on`], at the end of a client or of Python. These lines can report lost work, and the program may have
/// shut down its logging by now. So they always go to stderr too.
pub fn pass_on_last(py: Python<'_>) -> PyResult<()> {
    if HAS_LINES.load(Ordering::Relaxed)
        && unless_ending(|| uses_default_handler(py).unwrap_or(false)) == Some(false)
    {
        let lines = lock().and_then(|lines| lines.clone()).unwrap_or_default();
        lines.iter().for_each(|line| write_to_stderr(line));
    }
    pass_on(py, None)
}

/// Whether Python's default handler will write a warning to stderr, so that a copy would double it.
fn uses_default_handler(py: Python<'_>) -> PyResult<bool> {
    let logging = py.import("logging")?;
    let logger = logging.call_method1("getLogger", ("tercet",))?;
    Ok(logger.call_method1("isEnabledFor", (logging.getattr("WARNING")?,))?.is_truthy()?
        && !logger.call_method0("hasHandlers")?.is_truthy()?
        && !logging.getattr("lastResort")?.is_none())
}

/// Removes each line that the logger has taken.
fn log_each(
    py: Python<'_>,
    lines: &mut VecDeque<String>,
    exception: Option<&Bound<'_, PyAny>>,
) -> PyResult<()> {
    let logger = py.import("logging")?.call_method1("getLogger", ("tercet",))?;
    let arguments = [("exc_info", exception)].into_py_dict(py)?;
    while let Some(line) = lines.front() {
        logger.call_method("warning", ("%s", line), Some(&arguments))?;
        lines.pop_front();
    }
    Ok(())
}
