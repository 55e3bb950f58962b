//! Detects that a client was copied into a forked child. Both processes would use the same connections.
//!
//! Asking for the process id would cost a system call for each event. So the first use installs a fork handler, which increments a global
//! counter in the child. A client compares that counter with its value at the client's creation.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, Once, TryLockError};
use std::time::Duration;

use crate::error::Error;

/// How many forks lie between the first process and this one.
static FORKS: AtomicU32 = AtomicU32::new(0);

/// The process that opened a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Process(u32);

impl Process {
    pub(crate) fn current() -> Self {
        static WATCH: Once = Once::new();
        // If the system lacks the memory for this, a child isn't detected.
        WATCH.call_once(|| {
            // SAFETY: the function has the right type, exists for as long as the program, and only changes an atomic
            // number, which is allowed in the child of a program with several threads.
            unsafe { libc::pthread_atfork(None, None, Some(count_fork)) };
        });
        Self(FORKS.load(Ordering::Relaxed))
    }

    /// Costs one load, because it runs for each event.
    pub(crate) fn is_current(self) -> bool {
        self.0 == FORKS.load(Ordering::Relaxed)
    }

    pub(crate) fn check(self) -> Result<(), Error> {
        if self.is_current() { Ok(()) } else { Err(Error::Forked) }
    }
}

extern "C" fn count_fork() {
    FORKS.fetch_add(1, Ordering::Relaxed);
}

/// Locks for a moment. `None`: a thread of the parent process had the lock during a fork, so in this child it is never free.
pub(crate) fn lock_unless_forked<T>(mutex: &Mutex<T>) -> Option<MutexGuard<'_, T>> {
    // The callers hold these locks only briefly. So after about 10 ms, the holder counts as gone.
    for _ in 0..100 {
        match mutex.try_lock() {
            Ok(guard) => return Some(guard),
            Err(TryLockError::Poisoned(poisoned)) => return Some(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) => std::thread::sleep(Duration::from_micros(100)),
        }
    }
    None
}
