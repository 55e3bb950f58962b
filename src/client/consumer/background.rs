//! The thread that talks to the leader while the program handles an event.
//!
//! It reports that the program is alive, sends outputs and positions, and gives up the partitions that others are to get. It never
//! touches the readers, whose event the program borrows. Calls do all this themselves, and hold the lock while they wait.
//!
//! Without this thread, a slow handler would look like a frozen program, and lose its partitions. The thread changes the driver under the
//! same lock. A *ring* here is the buffer of a connection in shared memory; the thread refills it while outputs wait.

use std::ops::{Deref, DerefMut};
use std::os::fd::BorrowedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use tercet_core::base::threads::spawn_without_signals;

use super::driver::Driver;
use crate::error::Error;
use crate::error::warn::warn;
use crate::system::process::Process;
use crate::system::wait_for_any;

const INTERVAL: Duration = Duration::from_millis(100);
/// The longest wait for space in a ring. A call of the program can consume the notification that the thread waits for.
const REFILL_INTERVAL: Duration = Duration::from_millis(2);

struct Shared {
    driver: Mutex<Driver>,
    /// The thread ends when this is false.
    is_thread_wanted: AtomicBool,
    /// The thread only refills rings. It reports nothing else, so a program whose event loop hangs is still replaced.
    only_refills: AtomicBool,
}

/// The driver during a call. The process can end after any call, so each call ends by updating a flag for the warning about unacknowledged
/// work at exit.
pub(super) struct LockedDriver<'a>(MutexGuard<'a, Driver>);

impl Deref for LockedDriver<'_> {
    type Target = Driver;

    fn deref(&self) -> &Driver {
        &self.0
    }
}

impl DerefMut for LockedDriver<'_> {
    fn deref_mut(&mut self) -> &mut Driver {
        &mut self.0
    }
}

impl Drop for LockedDriver<'_> {
    fn drop(&mut self) {
        self.0.note_pending_position();
    }
}

impl Shared {
    fn lock(&self) -> LockedDriver<'_> {
        // Only the program's own functions panic under the lock, and they change nothing.
        LockedDriver(self.driver.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Refills a full ring until all outputs are sent. The heartbeats wait behind the outputs, so one refill in each interval would delay
    /// them too much.
    fn send_outputs(&self) -> Result<(), Error> {
        if !self.lock().has_full_ring() {
            return Ok(());
        }
        let refilled = self.refill_until_sent();
        self.lock().wake_event_loop().and(refilled)
    }

    fn refill_until_sent(&self) -> Result<(), Error> {
        while self.is_thread_wanted.load(Ordering::Relaxed) {
            let mut driver = self.lock();
            if !driver.has_full_ring() {
                break;
            }
            let descriptor = driver.refill_ring()?;
            drop(driver);
            // SAFETY: the driver keeps this descriptor open, and lives as long as `self`.
            let descriptor = unsafe { BorrowedFd::borrow_raw(descriptor) };
            wait_for_any(&[descriptor], Duration::ZERO, REFILL_INTERVAL)
                .map_err(Error::system("wait for the network"))?;
        }
        Ok(())
    }
}

/// Owns a driver and its thread.
pub(super) struct Handle {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
    /// The process that has opened the consumer. A forked child must not use the lock or the thread.
    process: Process,
}

impl Handle {
    pub fn new(driver: Driver) -> Self {
        let shared = Arc::new(Shared {
            driver: Mutex::new(driver),
            is_thread_wanted: AtomicBool::new(true),
            only_refills: AtomicBool::new(false),
        });
        Self { shared, thread: None, process: Process::current() }
    }

    pub fn start_thread(&mut self) {
        self.shared.only_refills.store(false, Ordering::Relaxed);
        self.spawn_unless_running();
    }

    /// The program's calls do the thread's work from now on. But unlike a socket, a ring sends no large outputs between two calls.
    pub fn leave_to_event_loop(&mut self) {
        if self.lock().is_ok_and(|driver| driver.has_rings()) {
            if !self.shared.only_refills.swap(true, Ordering::Relaxed) {
                self.spawn_unless_running();
            }
        } else {
            self.end_thread();
            self.shared.only_refills.store(false, Ordering::Relaxed);
        }
    }

    fn spawn_unless_running(&mut self) {
        if self.thread.is_some() || !self.shared.lock().cluster().system.has_threads() {
            return;
        }
        self.shared.is_thread_wanted.store(true, Ordering::Relaxed);
        // The thread gets a weak reference. So a forked child, where the thread doesn't exist, still closes its descriptors.
        let shared = Arc::downgrade(&self.shared);
        let spawned = spawn_without_signals("consumer", move || run(&shared));
        let explain = |error: &_| {
            warn(format_args!("cannot start a thread, so each event must be done within 2s: {error}"))
        };
        self.thread = spawned.inspect_err(explain).ok();
    }

    /// One turn of the thread. Returns the pause before the next one.
    #[cfg(feature = "internals")]
    pub fn turn_as_thread(&self) -> Duration {
        self.shared.lock().turn_in_background();
        INTERVAL
    }

    /// Whether a thread reports that the program is alive.
    pub fn has_thread(&self) -> bool {
        self.thread.is_some() && !self.shared.only_refills.load(Ordering::Relaxed)
    }

    /// An error in a forked child: there the lock may be held by a thread that doesn't exist.
    pub fn lock(&self) -> Result<LockedDriver<'_>, Error> {
        self.process.check()?;
        let mut driver = self.shared.lock();
        // The program no longer waits for the descriptor, so the thread may receive again.
        driver.disarm();
        Ok(driver)
    }

    /// Stops the thread and waits for it. The caller must not hold the lock, which the thread may need.
    pub fn end_thread(&mut self) {
        let Some(thread) = self.thread.take() else { return };
        if !self.process.is_current() {
            // The thread doesn't exist in a forked child, so it can't be joined.
            return std::mem::forget(thread);
        }
        self.shared.is_thread_wanted.store(false, Ordering::Relaxed);
        thread.thread().unpark();
        // An error is a panic of the thread, which the panic hook has already reported.
        let _ = thread.join();
    }
}

fn run(shared: &Weak<Shared>) {
    loop {
        std::thread::park_timeout(INTERVAL);
        let Some(shared) = shared.upgrade().filter(|shared| shared.is_thread_wanted.load(Ordering::Relaxed))
        else {
            return;
        };
        if !shared.only_refills.load(Ordering::Relaxed) {
            shared.lock().turn_in_background();
        }
        if let Err(error) = shared.send_outputs() {
            // If the error has ended the consumer, the next call returns it.
            tracing::debug!("a consumer's outputs wait: {error}");
        }
    }
}
