//! Ends a wait from another thread.

use std::io;
use std::sync::Arc;

use super::Links;
use crate::client::error::Error;
use crate::client::process::Process;

/// Interrupts a [`Publisher`](crate::Publisher) or [`Subscriber`](crate::Subscriber) that waits, from any thread. Cheap to
/// clone.
#[derive(Clone, Debug)]
pub struct Waker(Option<Arc<mio::Waker>>, Process);

impl Waker {
    pub(super) fn new(waker: Option<Arc<mio::Waker>>) -> Self {
        Self(waker, Process::current())
    }

    pub(super) fn check_process(&self) -> Result<(), Error> {
        self.1.check()
    }

    /// Ends the current call of `poll`, `next` or [`wait`](crate::wait). If there is none, it ends the next one that waits. Calls
    /// of `send`, `publish` and `flush` continue.
    ///
    /// # Errors
    /// The system refuses it, or the client belongs to the parent process. Then the call returns at its timeout.
    pub fn wake(&self) -> io::Result<()> {
        self.1.check().map_err(io::Error::other)?;
        self.0.as_ref().map_or(Ok(()), |waker| waker.wake())
    }
}

impl Links {
    /// From now on, a wait also ends when the other links have something new.
    pub(in super::super) fn watch_other(&self, other: &Self) -> Result<(), Error> {
        self.poll.add(other.poll.descriptor()).map_err(Error::system("open a poll"))
    }

    /// Whether they had something since the last call.
    pub(in super::super) const fn take_other_ready(&mut self) -> bool {
        std::mem::replace(&mut self.is_other_ready, false)
    }

    /// Whether a waker or a signal has interrupted a wait since the last call.
    pub(in super::super) fn take_woken(&mut self) -> bool {
        self.take_signalled() | self.take_woken_by_waker()
    }

    pub(in super::super) const fn take_woken_by_waker(&mut self) -> bool {
        std::mem::replace(&mut self.woken, false)
    }

    pub(in super::super) const fn take_signalled(&mut self) -> bool {
        std::mem::replace(&mut self.signalled, false)
    }

    pub(in super::super) const fn is_woken(&self) -> bool {
        self.woken || self.signalled
    }
}
