//! A wait, and what ends it: the network, a timer, a signal, or another thread.
//!
//! A wait only sets flags and times in [`Links`] and its connections, and reads no message. A flag stays set until a `take_…` method clears
//! it. So a call that ignores wakers, such as `flush`, leaves the wake for the next `poll`. `set_timer` and `watch_other` change what the
//! system's poll waits for.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::Links;
use crate::error::Error;
use crate::system::Wakeup;
use crate::system::process::Process;

/// Interrupts a [`Publisher`](crate::Publisher) or [`Subscriber`](crate::Subscriber) that waits, from any thread. Cheap to
/// clone.
#[derive(Clone, Debug)]
pub struct Waker {
    waker: Option<Arc<mio::Waker>>,
    process: Process,
    /// It was used, and no wait has seen that yet.
    is_pending: Arc<AtomicBool>,
}

impl Waker {
    pub(super) fn new(waker: Option<Arc<mio::Waker>>) -> Self {
        Self { waker, process: Process::current(), is_pending: Arc::default() }
    }

    pub(super) fn note_seen(&self) {
        self.is_pending.store(false, Ordering::Relaxed);
    }

    pub(super) fn check_process(&self) -> Result<(), Error> {
        self.process.check()
    }

    /// Ends the current call of `poll`, `next` or [`wait`](crate::wait). If there is none, it ends the next one that waits. Calls
    /// of `send`, `publish` and `flush` continue.
    ///
    /// # Errors
    /// The system refuses it, or the client belongs to the parent process. Then the call returns at its timeout.
    pub fn wake(&self) -> io::Result<()> {
        self.process.check().map_err(io::Error::other)?;
        let Some(waker) = &self.waker else { return Ok(()) };
        self.is_pending.store(true, Ordering::Relaxed);
        waker.wake()
    }
}

impl Drop for Links {
    /// A forked child has the sockets too, and would keep the connections open. But the child must not end those of its parent.
    fn drop(&mut self) {
        if self.check_process().is_ok() {
            self.links
                .iter_mut()
                .filter_map(|link| link.stream.as_mut())
                .for_each(|stream| stream.shutdown());
        }
    }
}

impl Links {
    pub(super) fn wait(&mut self, timeout: Duration) -> Result<(), Error> {
        self.poll.wait(timeout, &mut self.wakeups).map_err(Error::system("wait for the network"))?;
        self.note_wakeups();
        Ok(())
    }

    pub(super) fn note_wakeups(&mut self) {
        for wakeup in self.wakeups.drain(..) {
            match wakeup {
                Wakeup::Socket(readiness) => {
                    if let Some(link) = self.links.get_mut(readiness.token.0 as usize) {
                        link.readable |= readiness.readable;
                        link.writable |= readiness.writable;
                        link.is_closing |= readiness.closed;
                        // In shared memory, a ping can wait for many refills of the buffer. Each change shows that the node runs.
                        if self.policy.wants_shared_memory && link.uses_shared_memory() {
                            link.note_received(self.started.elapsed_ns());
                        }
                    }
                }
                Wakeup::Waker => {
                    self.waker.note_seen();
                    self.woken = true;
                }
                Wakeup::OtherPoll => self.is_other_ready = true,
                // The program may have to react to the signal, so its check is due at once.
                Wakeup::Signal => {
                    self.signalled = true;
                    self.check_due_ns = 0;
                }
            }
        }
    }

    pub(crate) fn set_timer(&mut self, after: Duration) -> io::Result<()> {
        self.poll.set_timer(after)
    }

    /// From now on, a wait also ends when the other links have something new.
    pub(crate) fn watch_other(&self, other: &Self) -> Result<(), Error> {
        self.poll.add(other.poll.descriptor()).map_err(Error::system("open a poll"))
    }

    /// Whether the links of `watch_other` had something new since the last call.
    pub(crate) const fn take_other_ready(&mut self) -> bool {
        std::mem::replace(&mut self.is_other_ready, false)
    }

    /// Whether the next wait ends because of a waker. This needs no system call.
    pub(crate) fn has_pending_wake(&self) -> bool {
        self.waker.is_pending.load(Ordering::Relaxed)
    }

    /// Whether a waker or a signal has interrupted a wait since the last call.
    pub(crate) fn take_woken(&mut self) -> bool {
        // Unlike `||`, `|` clears both flags.
        self.take_signalled() | self.take_woken_by_waker()
    }

    pub(crate) const fn take_woken_by_waker(&mut self) -> bool {
        std::mem::replace(&mut self.woken, false)
    }

    pub(crate) const fn take_signalled(&mut self) -> bool {
        std::mem::replace(&mut self.signalled, false)
    }

    pub(crate) const fn is_woken_by_waker(&self) -> bool {
        self.woken
    }

    pub(crate) const fn is_woken(&self) -> bool {
        self.woken || self.signalled
    }
}
