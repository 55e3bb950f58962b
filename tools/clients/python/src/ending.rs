//! The end of the interpreter.
//!
//! Before Python 3.14, the interpreter ends a daemon thread when that next wants the global lock. With Rust code on the thread's stack,
//! the process aborts. So the end waits while Rust runs Python code, and later such code is left out.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use pyo3::exceptions::{PyKeyboardInterrupt, PySystemExit};
use pyo3::prelude::*;

/// A handler of the logging can block for ever.
const WAIT_MAX: Duration = Duration::from_secs(5);

// The global lock orders all uses of these.
static RUNNING: AtomicUsize = AtomicUsize::new(0);
static IS_ENDING: AtomicBool = AtomicBool::new(false);
static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

thread_local! {
    static ENDS_INTERPRETER: Cell<bool> = const { Cell::new(false) };
}

/// Runs Python code. `None`: the interpreter ends.
pub fn unless_ending<T>(run: impl FnOnce() -> T) -> Option<T> {
    if IS_ENDING.load(Ordering::Relaxed) {
        return None;
    }
    RUNNING.fetch_add(1, Ordering::Relaxed);
    let result = run();
    // A fork has reset the count, if it came meanwhile.
    let _ = RUNNING.try_update(Ordering::Relaxed, Ordering::Relaxed, |count| count.checked_sub(1));
    Some(result)
}

/// Converts an argument, which can run Python code. Once the interpreter ends, only the thread that ends it may do that.
pub fn convert<T>(mut run: impl FnMut() -> PyResult<T>) -> PyResult<T> {
    unless_ending(&mut run)
        .unwrap_or_else(|| if ENDS_INTERPRETER.get() { run() } else { Err(PySystemExit::new_err(())) })
}

/// A forked child lacks the threads of its parent.
#[pyfunction]
pub fn forget_threads() {
    RUNNING.store(0, Ordering::Relaxed);
}

pub fn begin(py: Python<'_>) {
    IS_ENDING.store(true, Ordering::Relaxed);
    ENDS_INTERPRETER.set(true);
    let last = py.import("sys").and_then(|sys| sys.getattr("last_value"));
    IS_INTERRUPTED
        .store(last.is_ok_and(|last| last.is_instance_of::<PyKeyboardInterrupt>()), Ordering::Relaxed);
    let started = Instant::now();
    while RUNNING.load(Ordering::Relaxed) > 0 && started.elapsed() < WAIT_MAX {
        py.detach(|| std::thread::sleep(Duration::from_millis(1)));
    }
}

/// Whether the interpreter ends because of Ctrl-C.
pub fn is_interrupted() -> bool {
    IS_INTERRUPTED.load(Ordering::Relaxed)
}
