//! `tercet.Timer`, `tercet.Lock`, and arguments with a due time.

use std::time::{Duration, Instant};

use client::{Due, DueTime, Timing};
use pyo3::exceptions::PyUserWarning;
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyBytes, PyDateTime, PyDelta, PyFloat, PyInt, PyTuple, PyType};

use crate::call::{SIGNALS_INTERVAL, Timeout, call, release, to_seconds};
use crate::error::bad_input;
use crate::event::Data;
use crate::hint::{Hint, alias};
use crate::pickle::{Reduced, reduce, split_fields};
use crate::selection::Time;

/// Seconds, or a `timedelta`.
#[derive(Clone, Copy)]
pub struct Delay(pub Duration);

impl FromPyObject<'_, '_> for Delay {
    type Error = PyErr;
    const INPUT_TYPE: Hint = alias("_Delay");

    fn extract(delay: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        let seconds: f64 = if delay.is_instance_of::<PyDelta>() {
            delay.call_method0("total_seconds")?.extract()?
        } else {
            let seconds = delay.extract()?;
            if !is_number(&delay)? {
                return Err(bad_input(format!(
                    "bad duration {}: use a number of seconds, or a timedelta",
                    delay.repr()?
                )));
            }
            match seconds {
                seconds @ 1e9.. => {
                    return Err(bad_input(format!(
                        "bad duration {seconds}: it looks like a Unix time; use a datetime"
                    )));
                }
                seconds => seconds,
            }
        };
        if seconds.is_nan() || seconds < 0.0 {
            return Err(bad_input(format!("bad duration {seconds}: use seconds from 0 on")));
        }
        // The client refuses what is too long.
        Ok(Self(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)))
    }
}

/// Other values convert to a float too. `False` would delete a row at once, and NumPy's `timedelta64` has its own unit.
fn is_number(value: &Bound<'_, PyAny>) -> PyResult<bool> {
    if value.is_instance_of::<PyInt>() || value.is_instance_of::<PyFloat>() {
        return Ok(!value.is_instance_of::<PyBool>());
    }
    if let Some(dtype) = value.getattr_opt("dtype")?
        && let Some(kind) = dtype.getattr_opt("kind")?
    {
        return Ok(kind.eq("i")? || kind.eq("u")? || kind.eq("f")?);
    }
    value.is_instance(&value.py().import("numbers")?.getattr("Number")?)
}

/// A [`Delay`], or a `datetime`.
#[derive(Clone, Copy)]
pub struct Expiry(pub DueTime);

impl FromPyObject<'_, '_> for Expiry {
    type Error = PyErr;
    const INPUT_TYPE: Hint = alias("_Expiry");

    fn extract(expiry: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        Ok(Self(match expiry.is_instance_of::<PyDateTime>() {
            true => expiry.extract::<Time>()?.0.into(),
            false => expiry.extract::<Delay>()?.0.into(),
        }))
    }
}

pub fn timing_of(expiry: Option<Expiry>) -> Timing<'static> {
    expiry.map_or(Timing::Now, |expiry| Timing::Expiring(expiry.0))
}

pub fn due_of(after: Option<Delay>, at: Option<Time>, name: Option<Data<'_>>) -> PyResult<Due> {
    let due = match (after, at) {
        (Some(Delay(delay)), None) => Due::after(delay),
        (None, Some(Time(time))) => Due::at(time),
        _ => return Err(bad_input("a delayed event needs one time: use either `after` or `at`")),
    };
    Ok(match name {
        Some(name) => due.named(name.0),
        None => due,
    })
}

/// A delayed event that waits.
#[pyclass(frozen, get_all, module = "tercet")]
pub struct Timer {
    /// The topic of the event.
    topic: String,
    /// A timer without a name has one that begins with "~".
    name: Vec<u8>,
    /// The body of the event.
    body: Vec<u8>,
    /// The seconds that were left when it was read.
    due_in: f64,
    /// The offset of the event that has set the timer.
    offset: u64,
    /// The attribute "key" of the event. Empty: it has none.
    key: Vec<u8>,
}

type TimerFields = (String, Vec<u8>, Vec<u8>, f64, u64, Vec<u8>);

#[pymethods]
impl Timer {
    fn __reduce__<'py>(&self, py: Python<'py>) -> Reduced<'py, TimerFields> {
        reduce::<Self, _>(
            py,
            (
                self.topic.clone(),
                self.name.clone(),
                self.body.clone(),
                self.due_in,
                self.offset,
                self.key.clone(),
            ),
        )
    }

    #[classmethod]
    fn _restore(_class: &Bound<'_, PyType>, fields: &Bound<'_, PyTuple>) -> PyResult<Self> {
        let ((topic, name, body, due_in, offset), (key,)) = split_fields(fields, 5)?;
        Ok(Self { topic, name, body, due_in, offset, key })
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let name = PyBytes::new(py, &self.name).repr()?;
        Ok(format!("Timer(topic='{}', name={name}, due_in={:.3})", self.topic, self.due_in))
    }
}

impl From<client::Timer> for Timer {
    fn from(timer: client::Timer) -> Self {
        let client::Timer { topic, name, body, due, offset, key, .. } = timer;
        Self { topic, name, body, due_in: to_seconds(due), offset, key: key.unwrap_or_default() }
    }
}

/// A lock that this program holds. A thread renews it, also while Python is busy. For any number of threads.
///
/// A `with` block releases it at its end, and raises `Conflict` if it was lost before. Without `with`, keep the
/// object: Python releases a lock to which nothing refers.
#[pyclass(frozen, module = "tercet")]
pub struct Lock(Option<client::Lock>);

impl Lock {
    pub const fn new(lock: client::Lock) -> Self {
        Self(Some(lock))
    }

    const fn get(&self) -> &client::Lock {
        self.0.as_ref().expect("only dropping takes it")
    }
}

#[pymethods]
impl Lock {
    /// The fencing token: each later holder has a higher one. A frozen program can continue after its lock has
    /// expired. So pass the token to whatever the lock protects, and refuse lower ones there.
    #[getter]
    const fn token(&self) -> u64 {
        self.get().token()
    }

    /// Whether this program still has the lock. It turns false before the lock can have expired, and stays so.
    /// It doesn't ask the cluster, so check it before each step of the work.
    #[getter]
    fn is_held(&self) -> bool {
        self.get().is_held()
    }

    /// Waits until the lock is lost or released. `False`: it is still held after `timeout` seconds.
    #[pyo3(signature = (timeout=Timeout::FOREVER), text_signature = "($self, timeout=None)")]
    fn wait_until_lost(&self, py: Python<'_>, timeout: Timeout) -> PyResult<bool> {
        let started = Instant::now();
        loop {
            let left = timeout.get().saturating_sub(started.elapsed());
            let is_lost = call(py, || Ok(self.get().wait_until_lost(left.min(SIGNALS_INTERVAL))))?;
            if is_lost || left <= SIGNALS_INTERVAL {
                return Ok(is_lost);
            }
            py.check_signals()?;
        }
    }

    /// Lets the next program have the lock. Raises `Conflict` if it was lost before, because another program may
    /// then have worked at the same time.
    fn release(&self, py: Python<'_>) -> PyResult<()> {
        call(py, || self.get().release())
    }

    fn __enter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    #[pyo3(signature = (kind: "type[BaseException] | None", error: "BaseException | None", trace: "TracebackType | None"))]
    fn __exit__(
        &self,
        py: Python<'_>,
        kind: &Bound<'_, PyAny>,
        error: &Bound<'_, PyAny>,
        trace: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let _ = (error, trace);
        // The exception of the block says more, and the log has the loss.
        let has_failed = !kind.is_none();
        call(py, || self.get().release().or_else(|error| if has_failed { Ok(()) } else { Err(error) }))
    }

    fn __repr__(&self) -> String {
        format!("{:?}", self.get())
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if self.get().is_held() {
            let text =
                c"a lock is released, because nothing refers to it; use `with`, or keep it until `release`";
            // This fails while the interpreter ends, or if warnings are errors.
            let _ = Python::try_attach(|py| PyErr::warn(py, &py.get_type::<PyUserWarning>(), text, 1));
        }
        release(self.0.take(), false);
    }
}
