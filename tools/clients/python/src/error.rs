//! The client's errors as exceptions.

use client::{Error, ErrorKind};
use pyo3::prelude::*;
use pyo3::types::PyType;

/// In the order of the numbers of [`ErrorKind`], which begin with 1.
const CLASSES: [&str; 15] = [
    "Unavailable",
    "NotAcknowledged",
    "BadInput",
    "Refused",
    "PublisherEnded",
    "LimitReached",
    "NotFound",
    "DataLoss",
    "Conflict",
    "Error",
    "SystemFailure",
    "IdReused",
    "SequenceReused",
    "Rejected",
    "ReplyForgotten",
];

/// The exception for an error of the client.
#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
pub fn to_exception(error: Error) -> PyErr {
    Python::attach(|py| match class_of(py, error.kind()) {
        Ok(class) => {
            let exception = PyErr::from_type(class, error.to_string());
            if error.is_temporary() {
                // Without this attribute, the program sees the value of the class.
                let _ = exception.value(py).setattr("is_temporary", true);
            }
            if let Some(sequence) = error.call_sequence() {
                let _ = exception.value(py).setattr("sequence", sequence);
                let _ = exception.value(py).setattr("offset", error.call_offset());
            }
            exception
        }
        Err(failed) => failed,
    })
}

fn class_of(py: Python<'_>, kind: ErrorKind) -> PyResult<Bound<'_, PyType>> {
    // A newer client can have more kinds.
    class(py, CLASSES.get(kind as usize - 1).unwrap_or(&"Error"))
}

/// An exception of the package.
pub fn class<'py>(py: Python<'py>, name: &str) -> PyResult<Bound<'py, PyType>> {
    Ok(py.import("tercet._errors")?.getattr(name)?.cast_into()?)
}

/// The error for arguments that only Python can have.
pub fn bad_input(text: impl Into<String>) -> PyErr {
    to_exception(Error::BadName(text.into()))
}

/// The type and the text of an exception. Unlike `repr`, this includes no arguments, which can be a whole body. It
/// never fails.
pub fn describe(exception: Bound<'_, PyAny>) -> String {
    crate::ending::unless_ending(|| PyErr::from_value(exception).to_string()).unwrap_or_default()
}
