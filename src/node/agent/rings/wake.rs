//! Wake-ups between threads (rule 5). `tools/lab/tests/threads` runs this code in every order of steps.
//!
//! Before a thread waits, it sets its `sleeping` flag and looks at its rings once more. A producer publishes its
//! item, then reads the flag, and wakes the consumer only if the flag is set.
//!
//! Both sides put a sequentially consistent fence between their write and their read. So at least one of them sees
//! the other, and no wake-up is lost. A consumer that is awake costs its producers one load.

use crossbeam::utils::CachePadded;
use tercet_core::base::sync::{Arc, AtomicBool, Ordering, fence};

use super::local_flag::LocalFlag;

struct WakeState {
    sleeping: CachePadded<AtomicBool>,
    local: LocalFlag,
    wake: Box<dyn Fn() + Send + Sync>,
}

impl WakeState {
    /// True for the one caller that must send the wake-up. A `swap` would also be correct, but the checker of
    /// `tools/lab/tests/threads` cannot follow it.
    fn take(&self) -> bool {
        self.sleeping.compare_exchange(true, false, Ordering::AcqRel, Ordering::Relaxed).is_ok()
    }
}

/// Wakes one thread if it sleeps. Cheap to clone.
#[derive(Clone)]
pub struct WakeHandle(Option<Arc<WakeState>>);

impl WakeHandle {
    /// For a consumer that never sleeps (tests, simulator).
    pub const fn none() -> Self {
        Self(None)
    }

    /// `wake` wakes the consumer. It must be callable from any thread and must not block.
    pub fn new(wake: impl Fn() + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(WakeState {
            sleeping: CachePadded::new(AtomicBool::new(false)),
            local: LocalFlag::default(),
            wake: Box::new(wake),
        })))
    }

    /// A handle for one of the consumers on this thread. The thread announces a sleep of that consumer before it runs it. So
    /// [`Self::is_notified`] shows which consumers have new input.
    #[must_use]
    pub fn for_one_consumer(&self) -> Self {
        let thread = self.clone();
        Self::new(move || thread.notify())
    }

    /// The calling thread runs the consumer from now on. Its own notifications wake nobody, so it must not sleep while
    /// [`Self::is_notified`].
    pub fn claim(&self) {
        self.0.iter().for_each(|state| state.local.claim());
    }

    /// Whether a producer has notified the consumer since [`Self::announce_sleep`].
    pub fn is_notified(&self) -> bool {
        self.0.as_ref().is_none_or(|state| state.local.is_set() || !state.sleeping.load(Ordering::Relaxed))
    }

    /// Like [`Self::is_notified`], but also resets the notification. After `true`, the consumer must check its rings.
    pub fn take_notification(&self) -> bool {
        let is_local = self.0.as_ref().is_some_and(|state| state.local.take());
        let is_remote = self.is_notified();
        if is_remote {
            self.announce_sleep();
        }
        is_local || is_remote
    }

    /// Called by the producer after the item is visible.
    pub fn notify(&self) {
        if let Some(state) = self.0.as_ref().filter(|state| !state.local.try_set()) {
            fence(Ordering::SeqCst);
            if state.sleeping.load(Ordering::Relaxed) && state.take() {
                (state.wake)();
            }
        }
    }

    /// Called by the consumer before it waits. It must then look at its rings once more.
    pub fn announce_sleep(&self) {
        if let Some(state) = &self.0 {
            state.sleeping.store(true, Ordering::Relaxed);
            fence(Ordering::SeqCst);
        }
    }

    /// Called by the consumer after it has waited.
    pub fn announce_awake(&self) {
        if let Some(state) = &self.0 {
            state.sleeping.store(false, Ordering::Relaxed);
        }
    }
}

/// A thread that may sleep in [`sleep`].
pub trait Sleeper {
    /// The result of a wait.
    type Waited;

    /// The handle through which producers wake this thread.
    fn wake(&self) -> &WakeHandle;

    /// Looks at everything that producers publish before [`WakeHandle::notify`]. True if there is work, so the thread
    /// must not wait.
    fn look(&mut self) -> bool;

    /// Waits until woken. An earlier wake-up must end this wait too.
    fn wait(&mut self) -> Self::Waited;
}

/// The only correct order for the consumer: announce the sleep, look once more, then wait. `None` if there was work,
/// so it did not wait.
pub fn sleep<S: Sleeper>(sleeper: &mut S) -> Option<S::Waited> {
    sleeper.wake().announce_sleep();
    let waited = if sleeper.look() { None } else { Some(sleeper.wait()) };
    sleeper.wake().announce_awake();
    waited
}
