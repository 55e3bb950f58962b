//! How long the service needs for its work.
//!
//! The runner has no clock of its own, and a read of the clock for each event would be too slow. But a step with work is followed by
//! another one at once. So the time between their starts is that of the work.

use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::Offset;
use tercet_core::metrics::{Counters, Histogram, histogram_names};

/// The slowest entry is shown for this long.
const SLOWEST_NS: u64 = 60 * NS_PER_S;

#[derive(Clone, Copy)]
pub(super) enum Work {
    /// The entry that begins with this event.
    Entry(Offset),
    Query,
    /// `hash` or `save`.
    Pause,
}

/// The entry for which the service has needed longest.
#[derive(Clone, Copy, Default)]
pub struct Slowest {
    pub offset: Offset,
    pub ns: u64,
}

pub struct Timing {
    waits: Histogram,
    entries: Histogram,
    queries: Histogram,
    pauses: Histogram,
    /// The work of the present step, and the start of that step.
    work: Option<Work>,
    started_ns: u64,
    slowest: Slowest,
    slowest_until_ns: u64,
}

impl Timing {
    pub fn new(counters: &Counters) -> Self {
        Self {
            waits: counters.register_histogram(histogram_names::SERVICE_WAIT),
            entries: counters.register_histogram(histogram_names::SERVICE_APPLY),
            queries: counters.register_histogram(histogram_names::SERVICE_QUERY),
            pauses: counters.register_histogram(histogram_names::SERVICE_PAUSE),
            work: None,
            started_ns: 0,
            slowest: Slowest::default(),
            slowest_until_ns: 0,
        }
    }

    /// Ends the measurement of the last step. Returns the slowest entry if that has changed.
    pub(super) fn begin_step(&mut self, now_ns: u64) -> Option<Slowest> {
        let ns = now_ns.saturating_sub(std::mem::replace(&mut self.started_ns, now_ns));
        let mut entry = Slowest::default();
        match self.work.take() {
            None => {}
            Some(Work::Query) => self.queries.record_ns(ns),
            Some(Work::Pause) => self.pauses.record_ns(ns),
            Some(Work::Entry(offset)) => {
                self.entries.record_ns(ns);
                entry = Slowest { offset, ns };
            }
        }
        (entry.ns > self.slowest.ns || now_ns >= self.slowest_until_ns).then(|| {
            self.slowest = entry;
            self.slowest_until_ns = now_ns + SLOWEST_NS;
            entry
        })
    }

    pub(super) const fn note(&mut self, work: Work) {
        self.work = Some(work);
    }

    /// One step has only one kind of work.
    pub(super) const fn has_work(&self) -> bool {
        self.work.is_some()
    }

    /// The entry of this step was committed at this time.
    pub(super) fn note_commit(&self, committed_ns: u64) {
        self.waits.record_ns(self.started_ns.saturating_sub(committed_ns));
    }
}
