//! The end of a worker of `multiprocessing`. `_workers.py` finds its moment.

use pyo3::prelude::*;

use crate::consumer::Consumer;
use crate::ending::unless_ending;
use crate::log;

/// Call it for each new client that writes.
pub fn prepare_end(py: Python<'_>, consumer: Option<&Py<Consumer>>) -> PyResult<()> {
    // While the interpreter ends, the exit handlers follow anyway.
    let prepare = || {
        py.import("tercet._workers")?
            .call_method1("prepare_end", (wrap_pyfunction!(finish, py)?, consumer))
            .map(drop)
    };
    unless_ending(prepare).unwrap_or(Ok(()))
}

pub fn close_at_end(py: Python<'_>, consumer: Consumer) -> PyResult<Py<Consumer>> {
    let consumer = Py::new(py, consumer)?;
    prepare_end(py, Some(&consumer))?;
    Ok(consumer)
}

#[pyfunction]
fn finish(py: Python<'_>, consumers: Vec<Bound<'_, Consumer>>) {
    // A queue that takes the worker's log lines to its parent is closed by now.
    log::use_stderr();
    for consumer in consumers {
        // It fails if a daemon thread still uses the consumer.
        let _ = consumer.call_method0("close");
    }
    py.detach(client::wait_for_clients);
}
