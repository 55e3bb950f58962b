//! Notifications between agents of one thread. They need no fence, because a thread sees its own stores in order.
//!
//! During a takeover (`runtime/takeover.rs`), another thread runs the consumer, and can miss such a notification. The owner returns to its
//! agents right after it has notified them, and runs all of them within a millisecond.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tercet_core::base::sync::current_thread;

#[derive(Default)]
pub(super) struct LocalFlag {
    /// The thread of the consumer. Zero: all notifications take the way with fences.
    owner: AtomicUsize,
    is_set: AtomicBool,
}

impl LocalFlag {
    pub fn claim(&self) {
        self.owner.store(current_thread(), Ordering::Relaxed);
    }

    /// False: the caller is another thread than the owner, and nothing has changed.
    pub fn try_set(&self) -> bool {
        let is_owner = self.owner.load(Ordering::Relaxed) == current_thread();
        if is_owner {
            self.is_set.store(true, Ordering::Relaxed);
        }
        is_owner
    }

    pub fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Relaxed)
    }

    pub fn take(&self) -> bool {
        let was_set = self.is_set();
        if was_set {
            self.is_set.store(false, Ordering::Relaxed);
        }
        was_set
    }
}
