//! The state of the publisher's thread, which sends buffered events between the program's calls. Calls read this state to decide whether
//! they must wake the thread; `background.rs` has the transitions.
//!
//! The thread is `Sleeping` while all events are acknowledged, `Pausing` while calls do its work, and `Polling` while it waits for the
//! network.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::system::ns;

/// How long an event waits for others, or for the program's next call.
pub(super) const LINGER: Duration = Duration::from_millis(1);

/// What the thread does.
#[derive(Default)]
pub(super) struct Worker {
    pub(super) state: State,
    pub(super) thread: Option<JoinHandle<()>>,
    /// The warning that no thread could be started was logged.
    pub(super) has_warned: bool,
    /// A caller waits for the network in place of the thread, which sleeps. `state` describes that caller.
    pub(super) is_replaced: bool,
    #[cfg(test)]
    pub(super) turns: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum State {
    /// It isn't needed yet.
    #[default]
    None,
    /// It ends, because the program has its own event loop or drops the publisher.
    Unwanted,
    Sleeping,
    Pausing,
    Polling(Left),
}

/// How many events calls have added since the thread began to wait. The next acknowledgement also causes them to be sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Left {
    Nothing,
    /// One event, which was sent at once: the program is quiet.
    One,
    /// Several. The client's timer ends the wait soon.
    More,
}

impl Worker {
    pub(super) fn wake(&self) {
        if let Some(thread) = &self.thread {
            thread.thread().unpark();
        }
    }

    /// A call's turn may have consumed the timer, so the next `send` must set the timer again.
    pub(super) fn forget_timer(&mut self) {
        if self.state == State::Polling(Left::More) {
            self.state = State::Polling(Left::One);
        }
    }

    pub(super) fn end_polling(&mut self) {
        if matches!(self.state, State::Polling(_)) {
            self.state = State::Pausing;
        }
    }

    /// The next call that leaves events starts the thread.
    pub(super) fn reset(&mut self) {
        self.state = State::None;
    }
}

/// When a call last did the thread's work. The thread reads this without the lock.
#[derive(Clone)]
pub(super) struct LastWork {
    /// The time since `started`. Zero: the thread is needed now.
    at_ns: Arc<AtomicU64>,
    started: Instant,
}

impl LastWork {
    pub(super) fn new() -> Self {
        Self { at_ns: Arc::default(), started: Instant::now() }
    }

    pub(super) fn note(&self) {
        self.at_ns.store(ns(self.started.elapsed()), Ordering::Relaxed);
    }

    pub(super) fn forget(&self) {
        self.at_ns.store(0, Ordering::Relaxed);
    }

    pub(super) fn is_recent(&self) -> bool {
        let work_ns = self.at_ns.load(Ordering::Relaxed);
        work_ns > 0 && ns(self.started.elapsed()) < work_ns.saturating_add(ns(LINGER))
    }
}
