//! The thread that delivers events while the program does something else.
//!
//! ```text
//!          ┌──────── everything is acknowledged ─────────┐
//!          ▼                                             │
//!  none ─▶ Sleeping ── `send` leaves events ──▶ Pausing ⇄ Polling
//! ```
//!
//! A sleeping thread looks now and then after the connections. So a program that is idle while nodes move learns their new
//! addresses.
//!
//! Calls send and receive by themselves. While they do, the thread stays away from their lock (*pausing*). Once they have been
//! quiet for a moment, it waits for the network instead (*polling*).
//!
//! If the thread of a shared publisher sleeps, a caller that waits polls in its place. So only that caller must wake up.
//!
//! Without the thread, a buffered event would wait for the program's next call. The thread and the calls change the engine under one lock.

use std::fmt;
use std::mem::ManuallyDrop;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::time::Duration;

use tercet_core::base::threads::spawn_without_signals;

use super::engine::Engine;
use super::worker::{LINGER, LastWork, Left, State, Worker};
use crate::error::Error;
use crate::error::warn::warn;
use crate::links::Waker;
use crate::system::process::Process;
use crate::system::{ns, wait_for_any};

/// The longest pause while calls do the work.
const PAUSE_MAX: Duration = Duration::from_millis(4);
/// Calls that only send full frames receive nothing, and don't notice a new leader. So the thread receives after this time.
const RECEIVE_AFTER: Duration = Duration::from_millis(30);
/// How often an idle publisher looks after its connections.
const IDLE_INTERVAL: Duration = if cfg!(test) { Duration::from_millis(50) } else { Duration::from_secs(5) };
/// Pause after the system refused something.
const ERROR_PAUSE: Duration = Duration::from_millis(100);

pub(super) type Guard<'a> = MutexGuard<'a, ManuallyDrop<Engine>>;

struct Shared {
    /// `Handle` drops the engine by hand. In a forked child, the thread's reference is never released, but the descriptors must close.
    engine: Mutex<ManuallyDrop<Engine>>,
    last_work: LastWork,
    /// Readable when the network has something.
    descriptor: RawFd,
}

impl Shared {
    fn lock(&self) -> Guard<'_> {
        // Only the program's own functions panic under the lock, and they change nothing.
        self.engine.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait_for_network(&self, spin: Duration, limit: Duration) {
        // If the wait fails, the next turn only comes early.
        let _ = wait_for_any(&[self.as_fd()], spin, limit);
    }
}

impl AsFd for Shared {
    fn as_fd(&self) -> BorrowedFd<'_> {
        // SAFETY: the engine keeps the descriptor open until the last `Handle` is dropped. That waits for the thread, and
        // `Handle` itself borrows it only while it exists.
        unsafe { BorrowedFd::borrow_raw(self.descriptor) }
    }
}

/// Owns an engine and its thread.
pub(super) struct Handle {
    shared: Arc<Shared>,
    waker: Waker,
    process: Process,
}

impl Handle {
    pub(super) fn new(engine: Engine) -> Self {
        let waker = engine.queue.links.waker();
        let descriptor = engine.queue.links.as_fd().as_raw_fd();
        let last_work = engine.last_work.clone();
        let engine = Mutex::new(ManuallyDrop::new(engine));
        let shared = Arc::new(Shared { engine, last_work, descriptor });
        Self { shared, waker, process: Process::current() }
    }

    /// An error in a forked child: there the lock may be held by a thread that doesn't exist.
    pub(super) fn lock(&self) -> Result<Guard<'_>, Error> {
        self.process.check()?;
        Ok(self.shared.lock())
    }

    #[cfg(test)]
    pub(super) fn has_thread(&self) -> bool {
        self.shared.lock().worker.thread.is_some()
    }

    /// Takes the lock, for a thread that had it before.
    pub(super) fn relock(&self) -> Guard<'_> {
        self.shared.lock()
    }

    pub(super) fn next_sequence(&self) -> u64 {
        self.lock().map_or(1, |engine| engine.outbox().next_sequence().0)
    }

    pub(super) fn uses_shared_memory(&self) -> bool {
        let Ok(engine) = self.lock() else { return false };
        engine.queue.open_link().is_some_and(|link| engine.queue.links.uses_shared_memory(link))
    }

    pub(super) fn describe(&self, kind: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.lock() {
            Ok(engine) => {
                write!(f, "{kind}('{}', {} in flight)", engine.queue.requests.name, engine.outbox().len())
            }
            Err(error) => write!(f, "{kind}({error})"),
        }
    }

    pub(super) fn waker(&self) -> Waker {
        self.waker.clone()
    }

    /// The program waits for this publisher in its own event loop, which from now on does the thread's work.
    pub(super) fn leave_to_event_loop(&self) {
        if let Ok(mut engine) = self.lock()
            && engine.worker.state != State::Unwanted
        {
            engine.worker.state = State::Unwanted;
            engine.queue.requests.pending.set_last_wait(Duration::ZERO);
            self.shared.last_work.forget();
            engine.worker.wake();
        }
    }

    /// Makes sure that the thread cares for the events that a call leaves.
    pub(super) fn leave_to_thread(&self, engine: &mut Engine) {
        match engine.worker.state {
            // The thread looks again after its short pause, and no caller waits for it.
            State::Pausing if engine.waiters.is_empty() => {}
            // The program's event loop sends the events, or the timer is already set.
            State::Unwanted | State::Polling(Left::More) => {}
            State::Polling(_) if engine.outbox().unsent_events() == 0 => {}
            // This is the first event since the thread began to wait, so the program is quiet, and the event leaves at once.
            State::Polling(Left::Nothing) if engine.waiters.is_empty() => {
                engine.queue.step();
                engine.worker.state = State::Polling(Left::One);
            }
            // The timer ends the thread's wait soon, so that several events share a packet. If it fails, the next call tries again.
            State::Polling(_) => {
                if engine.queue.links.set_timer(LINGER).is_ok() {
                    engine.worker.state = State::Polling(Left::More);
                }
            }
            State::Sleeping | State::Pausing => {
                engine.worker.state = State::Pausing;
                self.shared.last_work.forget();
                engine.worker.wake();
            }
            State::None => self.start(engine),
        }
    }

    /// Waits for the network in place of the sleeping thread. Other calls can use the engine meanwhile.
    pub(super) fn poll_for_thread<'a>(&'a self, mut engine: Guard<'a>, limit: Duration) -> Guard<'a> {
        let spin = engine.queue.cluster().spin;
        engine.worker.state = State::Polling(Left::Nothing);
        engine.worker.is_replaced = true;
        drop(engine);
        self.shared.wait_for_network(spin, limit);
        let mut engine = self.shared.lock();
        engine.worker.state = State::Sleeping;
        engine.worker.is_replaced = false;
        engine
    }

    fn start(&self, engine: &mut Engine) {
        let shared = Arc::clone(&self.shared);
        match spawn_without_signals("publisher", move || run(&shared)) {
            Ok(thread) => {
                engine.worker = Worker { state: State::Pausing, thread: Some(thread), ..Worker::default() };
                engine.note_last_wait();
            }
            Err(error) => {
                if !engine.worker.has_warned {
                    engine.worker.has_warned = true;
                    warn(format_args!(
                        "cannot start a thread, so events are sent only during calls: {error}"
                    ));
                }
                // The callers of a shared publisher depend on the thread, so the next call tries again.
                engine.worker.state =
                    if engine.waiters.are_possible() { State::None } else { State::Unwanted };
            }
        }
    }

    /// Waits for the end of the thread.
    pub(super) fn stop(&self) -> Guard<'_> {
        let mut engine = self.shared.lock();
        engine.worker.state = State::Unwanted;
        if let Some(thread) = engine.worker.thread.take() {
            drop(engine);
            self.shared.last_work.forget();
            thread.thread().unpark();
            // If this fails, the thread ends at its next timeout.
            let _ = self.waker.wake();
            // An error is a panic of the thread, which the panic hook has already reported.
            let _ = thread.join();
            engine = self.shared.lock();
        }
        engine
    }
}

impl AsFd for Handle {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.shared.as_fd()
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let mut engine = if self.process.is_current() {
            let mut engine = self.stop();
            engine.finish();
            engine
        } else {
            let mut engine = match self.shared.engine.try_lock() {
                Ok(engine) => engine,
                Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
                // A thread of the parent was changing it during the fork. The descriptors remain open.
                Err(TryLockError::WouldBlock) => return,
            };
            // The thread doesn't exist here.
            std::mem::forget(engine.worker.thread.take());
            engine
        };
        // SAFETY: `self` is the only owner besides the thread, which has ended. So nobody uses the engine again.
        unsafe { ManuallyDrop::drop(&mut engine) };
    }
}

impl Engine {
    /// Lets the exit handler wait for the thread, unless the publisher has ended.
    fn note_last_wait(&self) {
        let wait = if self.queue.fatal().is_some() { Duration::ZERO } else { self.queue.last_wait() };
        self.queue.requests.pending.set_last_wait(wait);
    }
}

/// The thread. It ends when it is unwanted.
fn run(shared: &Shared) {
    let mut pause = LINGER;
    let mut paused = Duration::ZERO;
    loop {
        if shared.last_work.is_recent() && paused < RECEIVE_AFTER {
            std::thread::park_timeout(pause);
            paused += pause;
            pause = (pause * 2).min(PAUSE_MAX);
            continue;
        }
        pause = LINGER;
        paused = Duration::ZERO;

        let mut engine = shared.lock();
        if engine.worker.state == State::Unwanted {
            return;
        }
        // A turn would take the answer for which the caller waits.
        if engine.worker.is_replaced {
            drop(engine);
            std::thread::park_timeout(IDLE_INTERVAL);
            continue;
        }
        #[cfg(test)]
        {
            engine.worker.turns += 1;
        }
        // A call may have done the work while this thread waited for the lock, so the check is repeated.
        let is_busy = shared.last_work.is_recent();
        if is_busy && engine.queue.since_turn_ns() < ns(RECEIVE_AFTER) {
            continue;
        }

        let turned = engine.turn_in_background();
        engine.note_last_wait();
        match turned {
            Ok(_) if is_busy => {}
            Ok(_) if engine.is_idle() => {
                engine.worker.state = State::Sleeping;
                drop(engine);
                std::thread::park_timeout(IDLE_INTERVAL);
            }
            Ok(limit) => {
                engine.worker.state = State::Polling(Left::Nothing);
                drop(engine);
                shared.wait_for_network(Duration::ZERO, limit);
                shared.lock().worker.end_polling();
            }
            Err(error) => {
                tracing::debug!("publisher '{}': {error}", engine.queue.requests.name);
                drop(engine);
                std::thread::park_timeout(ERROR_PAUSE);
            }
        }
    }
}
