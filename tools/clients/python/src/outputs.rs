//! `tercet.Outputs`.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use client::{Batch, Error};
use pyo3::prelude::*;

use crate::error::to_exception;
use crate::event::{Data, Options};

/// The events that a consumer publishes for one event. They are written together with its position, or not at
/// all.
#[pyclass(frozen, module = "tercet")]
pub struct Outputs(Owner);

/// `None`: the attempt has ended.
enum Owner {
    Event(Mutex<Option<client::Outputs>>),
    /// With the place of the event.
    Batch(Arc<Mutex<Option<Batch>>>, usize),
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Outputs {
    pub const fn new(outputs: client::Outputs) -> Self {
        Self(Owner::Event(Mutex::new(Some(outputs))))
    }

    pub fn of_batch(batch: Batch) -> impl Iterator<Item = Self> {
        let (count, batch) = (batch.len(), Arc::new(Mutex::new(Some(batch))));
        (0..count).map(move |place| Self(Owner::Batch(Arc::clone(&batch), place)))
    }

    /// The event is done, or its whole batch.
    pub fn commit(&self, consumer: &mut client::Consumer) -> Result<(), Error> {
        // Without the lock, because a thread that waits for it has the global one.
        match &self.0 {
            Owner::Event(outputs) => {
                let outputs = lock(outputs).take();
                consumer.commit(outputs.ok_or(Error::NotBegun)?)
            }
            Owner::Batch(batch, _) => {
                let batch = lock(batch).take();
                consumer.commit_batch(batch.ok_or(Error::NotBegun)?)
            }
        }
    }

    fn with<T>(&self, work: impl FnOnce(&mut client::Outputs) -> Result<T, Error>) -> PyResult<T> {
        let result = match &self.0 {
            Owner::Event(outputs) => lock(outputs).as_mut().map(work),
            Owner::Batch(batch, place) => {
                lock(batch).as_mut().and_then(|batch| batch.outputs(*place)).map(work)
            }
        };
        result.unwrap_or(Err(Error::NotBegun)).map_err(to_exception)
    }
}

#[pymethods]
impl Outputs {
    /// Whether other programs may have handled events since the last one that this program has finished, or
    /// before its first one. Then read the state that you keep in memory again.
    #[getter]
    fn is_takeover(&self) -> PyResult<bool> {
        self.with(|outputs| Ok(outputs.is_takeover()))
    }

    /// Adds an event. All outputs of an event together have at most 64 events and 1 MiB. The arguments are
    /// those of `Publisher.send`.
    #[pyo3(signature = (topic, body, *, attributes=None, priority=0, timestamp_ns=None))]
    fn send(
        &self,
        topic: &str,
        body: Data<'_>,
        attributes: Option<&Bound<'_, PyAny>>,
        priority: u8,
        timestamp_ns: Option<u64>,
    ) -> PyResult<()> {
        let options = Options { attributes, priority, timestamp_ns };
        options.with_event(topic, &body, |event| self.with(|outputs| outputs.send(event)))
    }
}
