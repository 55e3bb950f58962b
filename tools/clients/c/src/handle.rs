//! What the handles of the program point to.

use std::cell::UnsafeCell;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, Ordering};

use client::{Error, Waker};

use crate::error::bad_input;

/// A client for one thread at a time. Only its waker is for any thread.
pub struct Handle<T> {
    /// A table has none.
    waker: Option<Waker>,
    is_used: AtomicBool,
    /// [`lock_or_note`](Self::lock_or_note) has failed.
    has_collision: AtomicBool,
    state: UnsafeCell<T>,
}

/// Exclusive access during one call.
pub struct Use<'a, T> {
    is_used: &'a AtomicBool,
    state: &'a mut T,
}

impl<T> Handle<T> {
    pub fn new(waker: impl Into<Option<Waker>>, state: T) -> Box<Self> {
        Box::new(Self {
            waker: waker.into(),
            is_used: AtomicBool::new(false),
            has_collision: AtomicBool::new(false),
            state: UnsafeCell::new(state),
        })
    }

    pub fn into_state(self) -> T {
        self.state.into_inner()
    }

    /// An error if another thread uses the client now, or if this is a call from within its own check.
    pub fn lock(handle: Option<&Self>) -> Result<Use<'_, T>, Error> {
        let handle = handle.ok_or_else(none)?;
        if handle.is_used.swap(true, Ordering::Acquire) {
            return Err(bad_input(
                "another call uses this client; open one for each thread, or share a publisher",
            ));
        }
        // SAFETY: `is_used` allows one `Use` at a time.
        Ok(Use { is_used: &handle.is_used, state: unsafe { &mut *handle.state.get() } })
    }

    /// Like [`lock`](Self::lock), for a call whose failure a later call must report.
    pub fn lock_or_note(handle: Option<&Self>) -> Result<Use<'_, T>, Error> {
        let has_collision = &handle.ok_or_else(none)?.has_collision;
        Self::lock(handle).inspect_err(|_| has_collision.store(true, Ordering::Relaxed))
    }

    /// Whether [`lock_or_note`](Self::lock_or_note) has failed since the last call of this function.
    pub fn take_collision(&self) -> bool {
        // A load is cheaper, and this runs for each event.
        self.has_collision.load(Ordering::Relaxed) && self.has_collision.swap(false, Ordering::Relaxed)
    }

    /// Does no more than a system call, so signal handlers can use it.
    pub fn wake(handle: Option<&Self>) -> Result<(), Error> {
        let Some(waker) = handle.and_then(|handle| handle.waker.as_ref()) else { return Err(none()) };
        waker.wake().map_err(|error| bad_input(format!("cannot wake the client: {error}")))
    }
}

pub fn none() -> Error {
    bad_input("the handle is NULL: the client was not opened, or is closed already")
}

impl<T> Drop for Use<'_, T> {
    fn drop(&mut self) {
        self.is_used.store(false, Ordering::Release);
    }
}

impl<T> Deref for Use<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.state
    }
}

impl<T> DerefMut for Use<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        self.state
    }
}
