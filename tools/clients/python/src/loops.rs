//! Finds out how a `for` or `async for` loop over a consumer has ended.
//!
//! A loop ends by `break` or by an exception, and only the first means that its event is done. Python calls no method in either case. But it
//! drops the iterator at once, in the loop's frame, and during an exception that exception is still set. If the iterator ends in any other
//! way, the event may be unfinished, so it comes again.

use pyo3::ffi;
use pyo3::prelude::*;

/// The loops over one consumer. Each has a number.
#[derive(Default)]
pub struct Loops {
    newest: u64,
    /// The iterator of the newest loop still exists.
    is_open: bool,
    /// An exception may have ended that loop in the middle of its event.
    is_interrupted: bool,
}

impl Loops {
    /// Returns the number of the new loop.
    pub const fn begin(&mut self) -> u64 {
        self.close();
        self.is_open = true;
        self.newest += 1;
        self.newest
    }

    /// The newest loop must be over. But a variable or a generator can keep its iterator, also after an exception.
    pub const fn close(&mut self) {
        self.is_interrupted |= self.is_open;
        self.is_open = false;
    }

    /// The iterator of this loop is dropped.
    pub const fn end(&mut self, number: u64, is_interrupted: bool) {
        if number == self.newest {
            self.is_open = false;
            self.is_interrupted |= is_interrupted;
        }
    }

    /// After true, the caller must give the current event back.
    pub fn take_interruption(&mut self) -> bool {
        std::mem::take(&mut self.is_interrupted)
    }
}

/// The address of the frame that runs.
pub fn find_current_frame(_: Python<'_>) -> usize {
    // SAFETY: the token proves that this thread is attached. The result is only compared.
    unsafe { ffi::PyEval_GetFrame() }.addr()
}

/// Call this while an iterator is dropped. `frame` has asked it for the last event.
pub fn is_left_normally(frame: usize) -> bool {
    Python::try_attach(|py| !PyErr::occurred(py) && find_current_frame(py) == frame) == Some(true)
}
