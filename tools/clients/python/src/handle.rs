//! A client for one thread at a time. Any thread can stop it.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError, TryLockError};

use client::{Error, Waker};
use pyo3::PyResult;
use pyo3::exceptions::PyStopAsyncIteration;

use crate::call::{Found, close, release};
use crate::error::{bad_input, to_exception};

/// An event loop serves its other tasks after this many events.
const EVENTS_PER_TURN: u32 = 100;

pub struct Handle<T: Send> {
    /// `None`: it is closed.
    client: Mutex<Option<T>>,
    waker: Waker,
    /// The program wants the current loop to end, or the next one.
    is_stopped: AtomicBool,
    /// Calls of [`with_in_turn`](Self::with_in_turn).
    turns: AtomicU32,
    /// The process that has opened the client.
    process: u32,
    /// The name of the client's type in errors.
    kind: &'static str,
}

impl<T: Send> Handle<T> {
    pub fn new(kind: &'static str, waker: Waker, client: T) -> Self {
        let client = Mutex::new(Some(client));
        let process = std::process::id();
        Self { client, waker, is_stopped: AtomicBool::new(false), turns: AtomicU32::new(0), process, kind }
    }

    /// Gives `work` the client. Never waits for another call, so the caller can have the global lock.
    pub fn with<R>(&self, work: impl FnOnce(&mut T) -> PyResult<R>) -> PyResult<R> {
        let kind = self.kind;
        let mut client = match self.client.try_lock() {
            Ok(client) => client,
            // Only a bug in the client panics. Its other calls may still work.
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            Err(TryLockError::WouldBlock) if self.process != std::process::id() => {
                return Err(to_exception(Error::Forked));
            }
            Err(TryLockError::WouldBlock) => {
                return Err(bad_input(format!(
                    "another call uses this {kind}: each thread needs its own {kind}, and must end before it is closed"
                )));
            }
        };
        work(client.as_mut().ok_or_else(|| bad_input(format!("this {kind} is closed")))?)
    }

    pub fn is_closed(&self) -> bool {
        self.client.try_lock().is_ok_and(|client| client.is_none())
    }

    pub fn close(&self) -> PyResult<()> {
        if !self.is_closed() {
            self.with(|_| Ok(()))?;
        }
        let client = self.client.lock().unwrap_or_else(PoisonError::into_inner).take();
        close(client)
    }

    /// Ends the current loop, or the next one.
    pub fn stop(&self) -> PyResult<()> {
        self.is_stopped.store(true, Ordering::Relaxed);
        let failed =
            |error: std::io::Error| Error::System { what: "stop this client", text: error.to_string() };
        self.waker.wake().map_err(|error| to_exception(failed(error)))
    }

    /// Whether the program has called [`stop`](Self::stop) since the last time.
    pub fn take_stop(&self) -> bool {
        // A load is cheaper, and this runs for each event.
        self.is_stopped.load(Ordering::Relaxed) && self.is_stopped.swap(false, Ordering::Relaxed)
    }

    /// For an event loop. `None`: wait for the descriptor, or let other tasks run. An exception ends the loop.
    pub fn with_in_turn<R>(&self, find: impl FnOnce(&mut T) -> PyResult<Found<R>>) -> PyResult<Option<R>> {
        // Otherwise a loop over many events would stop the other tasks.
        if self.turns.fetch_add(1, Ordering::Relaxed) % EVENTS_PER_TURN == EVENTS_PER_TURN - 1 {
            return Ok(None);
        }
        match self.with(find)? {
            Found::Some(found) => Ok(Some(found)),
            Found::Later => pyo3::Python::attach(|py| crate::log::pass_on(py, None)).map(|()| None),
            Found::End => Err(PyStopAsyncIteration::new_err(())),
        }
    }
}

impl<T: Send> Drop for Handle<T> {
    fn drop(&mut self) {
        release(self.client.get_mut().unwrap_or_else(PoisonError::into_inner).take(), false);
    }
}
