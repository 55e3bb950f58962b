//! Catches a program that has read its state from its own outputs too early: while another copy still worked.
//!
//! The library can't see a program's state, so this is only the clear case. While the consumer stood by, a subscriber of this process
//! returned its outputs. That subscriber is closed, and the log has later outputs for it.
//!
//! After a takeover, such a program would publish results from an old state. Subscribers don't know the consumers, so they find them in a
//! list of the whole process. This file only records how far they have read; `begin.rs` checks the log, and ends the consumer.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use tercet_core::base::ids::ClusterId;

use crate::subscriber::filter::Filter;
use crate::system::process::lock_unless_forked;

/// The consumers of this process that began by standing by.
static ALL: Mutex<Vec<Weak<Standby>>> = Mutex::new(Vec::new());
/// Counts the additions to `ALL`. A subscriber locks that list only when this number has changed.
static ADDED: AtomicU64 = AtomicU64::new(0);

pub(crate) struct Standby {
    cluster_id: ClusterId,
    name: String,
    reading: Mutex<Reading>,
}

/// The subscribers that have returned outputs of the consumer.
#[derive(Default)]
struct Reading {
    has_taken_over: bool,
    /// The number of those subscribers that still read.
    open: usize,
    /// The position and filter of the closed one that has come furthest.
    closed: Option<ClosedRead>,
}

/// How far a subscriber had read when it was closed.
#[derive(Clone)]
pub(crate) struct ClosedRead {
    pub position: u64,
    pub filter: Filter,
}

impl Standby {
    pub fn add(cluster_id: ClusterId, name: &str) -> Arc<Self> {
        let standby = Arc::new(Self { cluster_id, name: name.to_owned(), reading: Mutex::default() });
        if let Some(mut all) = lock_unless_forked(&ALL) {
            all.retain(|other| other.strong_count() > 0);
            all.push(Arc::downgrade(&standby));
            ADDED.fetch_add(1, Ordering::Relaxed);
        }
        standby
    }

    pub fn note_takeover(&self) {
        if let Some(mut reading) = lock_unless_forked(&self.reading) {
            reading.has_taken_over = true;
        }
    }

    /// How far the program has read the outputs, and with which filter. `None`: it has read none, or still reads.
    pub fn read_until(&self) -> Option<ClosedRead> {
        lock_unless_forked(&self.reading).filter(|reading| reading.open == 0)?.closed.clone()
    }

    /// Counts one more open subscriber. False: the first read begins after the takeover, so it is current and isn't counted.
    fn begin_reading(&self) -> bool {
        let Some(mut reading) = lock_unless_forked(&self.reading) else { return false };
        let counts = !reading.has_taken_over || reading.open > 0 || reading.closed.is_some();
        reading.open += usize::from(counts);
        counts
    }
}

/// Tells these consumers what a subscriber returns.
#[derive(Default)]
pub(crate) struct OutputWatch {
    /// The value of `ADDED` when `unread` was built.
    added: u64,
    /// The standby consumers whose outputs the subscriber has not returned yet, with their names.
    unread: Vec<(String, Weak<Standby>)>,
    /// The consumers whose outputs the subscriber has returned.
    read: Vec<Weak<Standby>>,
}

impl OutputWatch {
    #[inline]
    pub fn note_event(&mut self, cluster_id: Option<ClusterId>, producer: &str) {
        if self.added != ADDED.load(Ordering::Relaxed) || !self.unread.is_empty() {
            self.compare(cluster_id, producer);
        }
    }

    fn compare(&mut self, cluster_id: Option<ClusterId>, producer: &str) {
        let added = ADDED.load(Ordering::Relaxed);
        let has_new_consumers = self.added != added;
        self.added = added;
        if has_new_consumers && let Some(all) = lock_unless_forked(&ALL) {
            let unread = all
                .iter()
                .filter(|it| !self.read.iter().any(|read| read.ptr_eq(it)))
                .filter_map(Weak::upgrade);
            let own = unread.filter(|standby| Some(standby.cluster_id) == cluster_id);
            self.unread = own.map(|standby| (standby.name.clone(), Arc::downgrade(&standby))).collect();
        }
        for (_, standby) in self.unread.extract_if(.., |(name, _)| name == producer) {
            let has_begun = standby.upgrade().is_some_and(|standby| standby.begin_reading());
            if has_begun {
                self.read.push(standby);
            }
        }
    }

    /// The subscriber returns no more events.
    pub fn close(&mut self, position: u64, filter: &Filter) {
        for standby in self.read.drain(..).filter_map(|standby| standby.upgrade()) {
            let Some(mut reading) = lock_unless_forked(&standby.reading) else { continue };
            reading.open -= 1;
            if reading.closed.as_ref().is_none_or(|furthest| furthest.position <= position) {
                reading.closed = Some(ClosedRead { position, filter: filter.clone() });
            }
        }
    }
}
