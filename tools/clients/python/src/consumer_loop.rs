//! The iterator of a `for` or `async for` loop over a consumer.
//!
//! A loop ends by `break` or by an exception, and only the first means that its event is done. Python calls no method in either case. But it
//! drops the iterator at once, in the loop's frame, and during an exception that exception is still set. If the iterator ends in any other
//! way, the event may be unfinished, so it comes again.

use std::sync::atomic::{AtomicUsize, Ordering};

use pyo3::ffi;
use pyo3::prelude::*;

use crate::consumer::Consumer;
use crate::event::Event;

/// The events of a consumer, for one loop.
#[pyclass(frozen, module = "tercet", name = "_ConsumerLoop")]
pub struct ConsumerLoop {
    consumer: Py<Consumer>,
    number: u64,
    /// The address of the frame that has asked for the last event. Zero: none has.
    frame: AtomicUsize,
}

fn find_current_frame(_: Python<'_>) -> usize {
    // SAFETY: the token proves that this thread is attached. The result is only compared.
    unsafe { ffi::PyEval_GetFrame() }.addr()
}

impl ConsumerLoop {
    pub const fn new(consumer: Py<Consumer>, number: u64) -> Self {
        Self { consumer, number, frame: AtomicUsize::new(0) }
    }

    fn note_frame(&self, py: Python<'_>) {
        self.frame.store(find_current_frame(py), Ordering::Relaxed);
    }
}

#[pymethods]
impl ConsumerLoop {
    fn __iter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __next__(&self, py: Python<'_>) -> PyResult<Option<Event>> {
        self.note_frame(py);
        self.consumer.get().wait_for_next(py)
    }

    fn __aiter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __anext__<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        self.note_frame(py);
        py.import("tercet._asyncio")?.call_method1("find_next", (&self.consumer,))
    }
}

impl Drop for ConsumerLoop {
    fn drop(&mut self) {
        let frame = *self.frame.get_mut();
        let is_left = |py: Python<'_>| !PyErr::occurred(py) && find_current_frame(py) == frame;
        let is_interrupted = frame != 0 && Python::try_attach(is_left) != Some(true);
        self.consumer.get().end_loop(self.number, is_interrupted);
    }
}
