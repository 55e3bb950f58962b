//! `tercet.Outputs`.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, TryLockError};

use client::{Batch, Error, Timing, Write};
use pyo3::prelude::*;

use crate::call::call;
use crate::error::{describe, to_exception};
use crate::event::{Attributes, Data, Options};
use crate::selection::Time;
use crate::time::{Delay, Expiry, due_of};

/// The events that a consumer publishes for one event. They are written together with its position, or not at
/// all. If a call raises an exception, the attempt fails and stores nothing, even if you catch the exception.
#[pyclass(frozen, module = "tercet")]
pub struct Outputs(Owner);

#[expect(clippy::large_enum_variant, reason = "a box would cost an allocation for each event")]
enum Owner {
    Event(Attempt<client::Outputs>),
    /// A batch, and the place of the event in it.
    Batch(Arc<Attempt<Batch>>, usize),
}

struct Attempt<T> {
    /// `None`: the attempt has ended.
    outputs: Mutex<Option<T>>,
    /// The first exception of a call. It is not in `outputs`, because a call also fails if they are locked.
    failed_call: OnceLock<Error>,
}

impl<T> Attempt<T> {
    const fn new(outputs: T) -> Self {
        Self { outputs: Mutex::new(Some(outputs)), failed_call: OnceLock::new() }
    }

    /// Never waits: the caller may have the global lock, which a waiting `get` needs.
    fn lock(&self) -> Result<MutexGuard<'_, Option<T>>, Error> {
        match self.outputs.try_lock() {
            Ok(guard) => Ok(guard),
            Err(TryLockError::Poisoned(poisoned)) => Ok(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) => {
                Err(Error::BadName("another call uses these outputs; wait until it has returned".to_owned()))
            }
        }
    }

    fn end(&self) -> Result<T, Error> {
        self.lock()?.take().ok_or(Error::NotBegun)
    }
}

impl Outputs {
    pub const fn new(outputs: client::Outputs) -> Self {
        Self(Owner::Event(Attempt::new(outputs)))
    }

    pub fn of_batch(batch: Batch) -> impl Iterator<Item = Self> {
        let count = batch.len();
        let batch = Arc::new(Attempt::new(batch));
        (0..count).map(move |place| Self(Owner::Batch(Arc::clone(&batch), place)))
    }

    /// The event is done, or its whole batch.
    pub fn commit(&self, consumer: &mut client::Consumer) -> Result<(), Error> {
        match &self.0 {
            Owner::Event(attempt) => {
                let mut outputs = attempt.end()?;
                if let Some(error) = attempt.failed_call.get() {
                    outputs.fail_attempt(error);
                }
                consumer.commit(outputs)
            }
            Owner::Batch(attempt, _) => {
                let mut batch = attempt.end()?;
                if let Some(error) = attempt.failed_call.get() {
                    // The whole batch fails, whichever event has the error.
                    batch.outputs(0).expect("a batch is never empty").fail_attempt(error);
                }
                consumer.commit_batch(batch)
            }
        }
    }

    fn write(&self, write: Write<'_>) -> PyResult<()> {
        self.with(|outputs| outputs.write(write)).map_err(to_exception)
    }

    fn with<T>(&self, work: impl FnOnce(&mut client::Outputs) -> Result<T, Error>) -> Result<T, Error> {
        let result = match &self.0 {
            Owner::Event(attempt) => attempt.lock()?.as_mut().map(work),
            Owner::Batch(attempt, place) => {
                attempt.lock()?.as_mut().and_then(|batch| batch.outputs(*place)).map(work)
            }
        };
        result.unwrap_or(Err(Error::NotBegun))
    }
}

#[pymethods]
impl Outputs {
    /// Whether other programs may have handled events since the last one that this program has finished, or
    /// before its first one. Then read the state that you keep in memory again.
    #[getter]
    fn is_takeover(&self) -> PyResult<bool> {
        self.with(|outputs| Ok(outputs.is_takeover())).map_err(to_exception)
    }

    /// Adds an event. All outputs of an event together have at most 1024 events and 1 MiB. The arguments are
    /// those of `Publisher.send`.
    #[pyo3(signature = (topic, body, *, key=None, id=None, attributes=None, priority=0, timestamp_ns=None))]
    #[expect(clippy::too_many_arguments, reason = "they are keywords in Python")]
    fn send(
        &self,
        topic: &str,
        body: Data<'_>,
        key: Option<Data<'_>>,
        id: Option<Data<'_>>,
        attributes: Option<Attributes<'_, '_>>,
        priority: u8,
        timestamp_ns: Option<u64>,
    ) -> PyResult<()> {
        let options = Options { key, id, attributes, priority, timestamp_ns };
        options.with_event(topic, &body, |event| self.write(Write::Send(event, Timing::Now)))
    }

    /// The value of a key in the consumer's `state`, or `None`. It includes all earlier puts, but not those of
    /// failed attempts. Only the first use of a key waits for the cluster.
    ///
    /// If the cluster doesn't answer, the attempt stores nothing and doesn't count, even if you catch the error.
    fn get(&self, py: Python<'_>, table: &str, key: Data<'_>) -> PyResult<Option<Vec<u8>>> {
        call(py, || self.with(|outputs| outputs.get(table, &key.0)))
    }

    /// Like `get`, in an event loop: other tasks run while it waits for the cluster.
    #[pyo3(signature = (table: "str", key: "_Data") -> "Coroutine[Any, Any, bytes | None]")]
    fn get_async<'py>(
        slf: &Bound<'py, Self>,
        table: &Bound<'py, PyAny>,
        key: &Bound<'py, PyAny>,
    ) -> PyResult<Bound<'py, PyAny>> {
        slf.py().import("tercet._asyncio")?.call_method1("get_from_state", (slf, table, key))
    }

    fn _is_cached(&self, py: Python<'_>, key: Data<'_>) -> PyResult<bool> {
        call(py, || self.with(|outputs| Ok(outputs.is_cached(&key.0))))
    }

    /// Adds an event that readers get when it is due. Its timer is set together with the other outputs. The
    /// arguments are those of `Publisher.publish_later`.
    #[pyo3(signature = (topic, body, *, after=None, at=None, name=None, key=None, id=None, attributes=None, priority=0, timestamp_ns=None))]
    #[expect(clippy::too_many_arguments, reason = "they are keywords in Python")]
    fn send_later(
        &self,
        topic: &str,
        body: Data<'_>,
        after: Option<Delay>,
        at: Option<Time>,
        name: Option<Data<'_>>,
        key: Option<Data<'_>>,
        id: Option<Data<'_>>,
        attributes: Option<Attributes<'_, '_>>,
        priority: u8,
        timestamp_ns: Option<u64>,
    ) -> PyResult<()> {
        let options = Options { key, id, attributes, priority, timestamp_ns };
        let due = due_of(after, at, name)?;
        options.with_event(topic, &body, |event| self.write(Write::Send(event, Timing::Later(&due))))
    }

    /// Cancels the timer with this name. It may have fired after the event that the program handles, so the
    /// handler of the delayed event must check its state.
    fn cancel(&self, topic: &str, name: Data<'_>) -> PyResult<()> {
        self.write(Write::Cancel { topic, name: &name.0 })
    }

    /// Adds an event that puts a row into a table. `expire` is as for `Table.put`, and not for the `state`.
    #[pyo3(signature = (table, key, value, *, expire=None))]
    fn put(&self, table: &str, key: Data<'_>, value: Data<'_>, expire: Option<Expiry>) -> PyResult<()> {
        self.write(Write::Put { table, key: &key.0, value: &value.0, expiry: expire.map(|expire| expire.0) })
    }

    /// Adds an event that deletes a row.
    fn delete(&self, table: &str, key: Data<'_>) -> PyResult<()> {
        self.write(Write::Delete { table, key: &key.0 })
    }

    /// For `_failed_calls.py`.
    fn _note_failed_call(&self, error: Bound<'_, PyAny>) {
        // This can run code of the program, so it comes before `get_or_init`.
        let error = Error::BadName(describe(error));
        let failed_call = match &self.0 {
            Owner::Event(attempt) => &attempt.failed_call,
            Owner::Batch(attempt, _) => &attempt.failed_call,
        };
        failed_call.get_or_init(|| error);
    }
}
