//! Counts a publisher's unacknowledged events, for the wait and the warning at its end or at the [end of the process](exit).
//!
//! The exit handler must not wait for the publisher's lock, so the counts are separate atomics. `new` registers them with that handler.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tercet_core::base::ids::Sequence;
use tercet_core::base::units::counted;

use crate::exit::{self, Unacknowledged};
use crate::system::ns;

/// The unacknowledged events of a publisher.
pub(super) struct Pending(Arc<Counts>);

struct Counts {
    name: String,
    count: AtomicUsize,
    first: AtomicU64,
    /// Events that the cluster has answered, but that may be other events than the stored ones.
    unreported: AtomicUsize,
    /// How long the process waits at its end. Zero: no thread sends the events.
    last_wait_ns: AtomicU64,
}

impl Pending {
    pub(super) fn new(name: &str) -> Self {
        let counts = Arc::new(Counts {
            name: name.to_owned(),
            count: AtomicUsize::new(0),
            first: AtomicU64::new(0),
            unreported: AtomicUsize::new(0),
            last_wait_ns: AtomicU64::new(0),
        });
        exit::register(&counts);
        Self(counts)
    }

    /// Costs two stores, because it runs for each event.
    pub(super) fn set(&self, count: usize, first: Sequence) {
        self.0.first.store(first.0, Ordering::Relaxed);
        self.0.count.store(count, Ordering::Relaxed);
    }

    pub(super) fn set_last_wait(&self, wait: Duration) {
        self.0.last_wait_ns.store(ns(wait), Ordering::Relaxed);
    }

    pub(super) fn set_unreported(&self, count: usize) {
        self.0.unreported.store(count, Ordering::Relaxed);
    }

    /// What to say if the publisher ends now. `None`: every event is acknowledged.
    pub(super) fn describe(&self) -> Option<String> {
        self.0.describe()
    }
}

impl Unacknowledged for Counts {
    fn wait(&self, started: Instant) {
        let first = || self.first.load(Ordering::Relaxed);
        let count = || self.count.load(Ordering::Relaxed) as u64;
        // Another thread can go on publishing, so later events don't count.
        let end = first() + count();
        while count() > 0
            && first() < end
            && ns(started.elapsed()) < self.last_wait_ns.load(Ordering::Relaxed)
        {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn describe(&self) -> Option<String> {
        let count = self.count.load(Ordering::Relaxed);
        let first = self.first.load(Ordering::Relaxed);
        let events = match count {
            0 => match self.unreported.load(Ordering::Relaxed) {
                0 => return None,
                count => format!(
                    "{} not stored, and may differ from the events with their ids or sequences",
                    counted(count as u64, "event was", "events were")
                ),
            },
            1 => format!("event {first} was not acknowledged, and is lost unless it was already written"),
            _ => format!(
                "{count} events from sequence {first} on were not acknowledged, and are lost unless they were already written"
            ),
        };
        Some(format!("publisher '{}' has ended, but {events}", self.name))
    }
}
