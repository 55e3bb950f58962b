//! Counters with a single writer, and their registry.
//!
//! Agents count on the data path, where a lock or an atomic addition would cost too much. So each counter has one owner and its own cache
//! line, and needs only a load and a store. The registry lets any thread read all values, for the status and `/metrics`.
//!
//! The registry also has the histograms, and two lists that are replaced as a whole: the batcher's late consumers, and the texts of
//! the status.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam::utils::CachePadded;
use parking_lot::Mutex;

use super::histogram::{self, BucketCount, Buckets, Histogram};
use crate::base::status::{NodeMetrics, PeerMetrics, StatusText};

/// Identifies a counter or a histogram.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct CounterKey {
    pub name: &'static str,
    /// Distinguishes counters with the same name, for example by the id of a peer.
    pub instance: Option<u16>,
}

struct HistogramRow {
    key: CounterKey,
    buckets: Arc<Buckets>,
}

type Padded = CachePadded<AtomicU64>;

/// The writing end of a counter. It can move to another thread but can't be shared (`Send`, not `Sync`, not `Clone`).
/// So a relaxed load and store lose no update.
pub struct Counter {
    cell: Arc<Padded>,
    one_writer: PhantomData<Cell<()>>,
}

impl Counter {
    /// A counter outside of any registry, for example for tests.
    pub fn detached() -> Self {
        Self::with_cell(Arc::default())
    }

    fn with_cell(cell: Arc<Padded>) -> Self {
        Self { cell, one_writer: PhantomData }
    }

    /// Adds `count`; wraps at 2^64.
    pub fn add(&self, count: u64) {
        self.set(self.get().wrapping_add(count));
    }

    pub fn increment(&self) {
        self.add(1);
    }

    /// Replaces the value, for gauges.
    pub fn set(&self, value: u64) {
        self.cell.store(value, Ordering::Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.cell.load(Ordering::Relaxed)
    }
}

impl fmt::Debug for Counter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Counter({})", self.get())
    }
}

/// A consumer that is behind, or fails.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ConsumerGauges {
    /// Its name.
    pub name: String,
    /// Time since its first unread event was written.
    pub behind_ms: u64,
    /// Time since the first event was written that the consumer still has to handle. Zero: no event waits. `None`: not known.
    pub waiting_ms: Option<u64>,
    /// How often the consumer has started to handle its current event.
    pub attempts: u32,
    /// Unread events that were deleted.
    pub deleted_unread: u64,
}

struct Row {
    key: CounterKey,
    cell: Arc<Padded>,
}

/// The registry of a process's counters and histograms. Clones share it. Only registration and reading take
/// the lock, so writers never wait.
#[derive(Clone, Default)]
pub struct Counters {
    rows: Arc<Mutex<Vec<Row>>>,
    texts: Arc<Mutex<Vec<StatusText>>>,
    consumers: Arc<Mutex<Vec<ConsumerGauges>>>,
    histograms: Arc<Mutex<Vec<HistogramRow>>>,
}

impl Counters {
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates the counter `name` with the value zero.
    ///
    /// # Panics
    /// If the name is in use, because a counter can only have one writer.
    pub fn register(&self, name: &'static str) -> Counter {
        self.insert(name, None)
    }

    /// Creates a counter for one instance, for example a peer. Its full name is `name.instance`.
    ///
    /// # Panics
    /// If the instance already has a counter with this name.
    pub fn register_instance(&self, name: &'static str, instance: u16) -> Counter {
        self.insert(name, Some(instance))
    }

    fn insert(&self, name: &'static str, instance: Option<u16>) -> Counter {
        let key = CounterKey { name, instance };
        let mut rows = self.rows.lock();
        assert!(
            !rows.iter().any(|row| row.key == key),
            "counter '{name}' (instance {instance:?}) is already registered"
        );
        let cell = Arc::<Padded>::default();
        rows.push(Row { key, cell: Arc::clone(&cell) });
        Counter::with_cell(cell)
    }

    /// Creates the empty histogram `name`.
    ///
    /// # Panics
    /// If the name is in use, because a histogram can only have one writer.
    pub fn register_histogram(&self, name: &'static str) -> Histogram {
        self.insert_histogram(name, None)
    }

    /// Creates an empty histogram for one instance, for example a peer.
    ///
    /// # Panics
    /// If the instance already has a histogram with this name.
    pub fn register_histogram_instance(&self, name: &'static str, instance: u16) -> Histogram {
        self.insert_histogram(name, Some(instance))
    }

    fn insert_histogram(&self, name: &'static str, instance: Option<u16>) -> Histogram {
        let key = CounterKey { name, instance };
        let mut histograms = self.histograms.lock();
        let is_known = histograms.iter().any(|row| row.key == key);
        assert!(!is_known, "histogram ({name:?}, {instance:?}) is already registered");
        let buckets = histogram::new_buckets();
        histograms.push(HistogramRow { key, buckets: Arc::clone(&buckets) });
        Histogram::with_buckets(buckets)
    }

    /// All histograms in the order of their registration: times in nanoseconds, accurate to 3 %, with their counts.
    pub fn histograms(&self) -> Vec<(CounterKey, Vec<BucketCount>)> {
        self.histograms.lock().iter().map(|row| (row.key, histogram::read(&row.buckets))).collect()
    }

    /// All counters and their values, in the order of their registration. The values aren't from exactly the same time.
    pub fn values(&self) -> Vec<(CounterKey, u64)> {
        let value = |row: &Row| (row.key, row.cell.load(Ordering::Relaxed));
        self.rows.lock().iter().map(value).collect()
    }

    /// The values of the node's own counters. They aren't from exactly the same time.
    pub fn metrics(&self) -> NodeMetrics {
        let mut metrics = NodeMetrics::default();
        for row in self.rows.lock().iter().filter(|row| row.key.instance.is_none()) {
            metrics.set(row.key.name, row.cell.load(Ordering::Relaxed));
        }
        metrics
    }

    /// The values of each peer's counters, by the peer's id.
    pub fn peer_metrics(&self) -> BTreeMap<u16, PeerMetrics> {
        let mut peers = BTreeMap::<u16, PeerMetrics>::new();
        for (CounterKey { name, instance }, value) in self.values() {
            if let Some(peer) = instance {
                peers.entry(peer).or_default().set(name, value);
            }
        }
        peers
    }

    /// Replaces the texts that [`Counters::texts`] returns.
    pub fn set_texts(&self, texts: Vec<StatusText>) {
        *self.texts.lock() = texts;
    }

    /// What the supervisor adds to each status.
    pub fn texts(&self) -> Vec<StatusText> {
        self.texts.lock().clone()
    }

    /// Replaces the consumers that [`Counters::consumers`] returns.
    pub fn set_consumers(&self, consumers: Vec<ConsumerGauges>) {
        *self.consumers.lock() = consumers;
    }

    /// The consumers that are behind or fail. Only a leader lists them. Status replies leave them out, because any client gets a status.
    pub fn consumers(&self) -> Vec<ConsumerGauges> {
        self.consumers.lock().clone()
    }

    /// All names and values, sorted by name and instance. The values aren't from exactly the same time.
    pub fn snapshot(&self) -> Vec<(String, u64)> {
        let mut taken = self.values();
        taken.sort_unstable();
        let shown = |CounterKey { name, instance }| match instance {
            Some(instance) => format!("{name}.{instance}"),
            None => name.to_owned(),
        };
        taken.into_iter().map(|(key, value)| (shown(key), value)).collect()
    }

    /// The value of a counter without an instance, if it exists. It is for tests: the compiler checks only the fields of
    /// [`Counters::metrics`].
    pub fn value(&self, name: &str) -> Option<u64> {
        let rows = self.rows.lock();
        let row = rows.iter().find(|row| row.key.name == name && row.key.instance.is_none())?;
        Some(row.cell.load(Ordering::Relaxed))
    }
}

impl fmt::Debug for Counters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.snapshot()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::{BucketCount, Counter, CounterKey, Counters, NodeMetrics, Padded, PeerMetrics};

    #[test]
    fn snapshot_is_sorted_by_name() {
        let counters = Counters::new();
        let stalls = counters.register("ring_stalls");
        let peak = counters.register("peak");
        let peers: Vec<Counter> = [10, 2].map(|peer| counters.register_instance("sent", peer)).into();
        stalls.add(4);
        stalls.increment();
        peak.set(9);
        peers[0].set(7);
        let expected = [("peak", 9), ("ring_stalls", 5), ("sent.2", 0), ("sent.10", 7)];
        assert_eq!(counters.snapshot(), expected.map(|(name, value)| (name.to_owned(), value)));
        assert_eq!(counters.value("ring_stalls"), Some(5));
        assert_eq!(counters.value("sent"), None);
    }

    #[test]
    fn metrics_have_the_types_of_the_table() {
        let counters = Counters::new();
        assert_eq!(counters.metrics().term, None);
        counters.register("term").set(0);
        counters.register("batcher_in_doubt").set(1);
        counters.register("log_writer_log_bytes").set(7);
        counters.register("batcher_trims").set(9);
        counters.register_instance("clients", 2).set(5);
        counters.register_instance("peer_clock_offset_us", 2).set((-3_i64).cast_unsigned());
        let node = NodeMetrics { term: Some(0), is_recovering: true, log_bytes: 7, ..NodeMetrics::default() };
        assert_eq!(counters.metrics(), node);
        let peer = PeerMetrics { clock_offset_us: Some(-3), ..PeerMetrics::default() };
        assert_eq!(counters.peer_metrics(), [(2, peer)].into());
    }

    #[test]
    fn counter_loses_no_update() {
        let counters = Counters::new();
        let counter = counters.register("events");
        std::thread::scope(|scope| {
            scope.spawn(move || (0..100_000).for_each(|_| counter.increment()));
            scope.spawn(|| {
                let mut last = 0;
                while last < 100_000 {
                    let seen = counters.value("events").unwrap();
                    assert!(seen >= last, "a counter never goes back");
                    last = seen;
                }
            });
        });
        assert_eq!(counters.value("events"), Some(100_000));
    }

    #[test]
    fn histograms_are_read_by_name() {
        let counters = Counters::new();
        let flush = counters.register_histogram("flush");
        let _batch = counters.register_histogram("batch");
        flush.record_ns(9);
        let ping = counters.register_histogram_instance("ping", 2);
        ping.record_ns(3);
        let expected = [
            (CounterKey { name: "flush", instance: None }, vec![BucketCount { ns: 9, count: 1 }]),
            (CounterKey { name: "batch", instance: None }, vec![]),
            (CounterKey { name: "ping", instance: Some(2) }, vec![BucketCount { ns: 3, count: 1 }]),
        ];
        assert_eq!(counters.histograms(), expected);
    }

    #[test]
    #[should_panic(expected = "is already registered")]
    fn duplicate_counter_name_panics() {
        let counters = Counters::new();
        let _first = counters.register("twice");
        let _second = counters.register("twice");
    }

    #[test]
    fn counters_have_their_own_cache_line() {
        assert!(std::mem::align_of::<Padded>() >= 64);
    }
}
