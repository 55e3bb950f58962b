//! Histograms that are always on: 4 KiB each, one writer, readable by any thread.
//!
//! Times range from nanoseconds to a minute, so buckets of equal width would be too many or too coarse. Each power of two has 16
//! buckets instead.

use std::cell::Cell;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Buckets for each power of two, as a power of two. So the middle of a bucket is within 3 % of all its values.
const PARTS_LOG2: u32 = 4;
const PARTS: usize = 1 << PARTS_LOG2;
/// Longer times count as this one: 69 seconds.
const NS_MAX: u64 = (1 << 36) - 1;
const BUCKETS: usize = bucket_of(NS_MAX) + 1;

pub(super) type Buckets = [AtomicU64; BUCKETS];

/// How many times a histogram has counted in one bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BucketCount {
    /// The middle of the bucket.
    pub ns: u64,
    pub count: u64,
}

/// The writing end of a histogram of times. It can move to another thread but can't be shared, like
/// [`Counter`](super::Counter).
pub struct Histogram {
    buckets: Arc<Buckets>,
    one_writer: PhantomData<Cell<()>>,
}

impl Histogram {
    pub(super) const fn with_buckets(buckets: Arc<Buckets>) -> Self {
        Self { buckets, one_writer: PhantomData }
    }

    /// Counts one time.
    pub fn record_ns(&self, ns: u64) {
        let bucket = &self.buckets[bucket_of(ns)];
        bucket.store(bucket.load(Ordering::Relaxed).wrapping_add(1), Ordering::Relaxed);
    }
}

impl fmt::Debug for Histogram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = read(&self.buckets).into_iter().map(|bucket| (bucket.ns, bucket.count));
        f.debug_map().entries(counts).finish()
    }
}

pub(super) fn new_buckets() -> Arc<Buckets> {
    Arc::new([const { AtomicU64::new(0) }; BUCKETS])
}

/// The buckets that aren't empty, from the shortest time to the longest.
pub(super) fn read(buckets: &Buckets) -> Vec<BucketCount> {
    let counts = buckets.iter().map(|count| count.load(Ordering::Relaxed));
    let used = counts.enumerate().filter(|(_, count)| *count > 0);
    used.map(|(at, count)| BucketCount { ns: middle_of(at), count }).collect()
}

const fn bucket_of(ns: u64) -> usize {
    let ns = if ns > NS_MAX { NS_MAX } else { ns };
    if ns < PARTS as u64 {
        return ns as usize;
    }
    let shift = ns.ilog2() - PARTS_LOG2;
    // `ns >> shift` is in `PARTS..2 * PARTS`. So the sum skips the first `PARTS` buckets, which are for the times below `PARTS`.
    shift as usize * PARTS + (ns >> shift) as usize
}

const fn middle_of(bucket: usize) -> u64 {
    if bucket < 2 * PARTS {
        return bucket as u64;
    }
    let shift = bucket / PARTS - 1;
    (((bucket % PARTS + PARTS) as u64) << shift) + (1 << (shift - 1))
}

#[cfg(test)]
mod tests {
    use super::{BUCKETS, BucketCount, Histogram, NS_MAX, bucket_of, middle_of, new_buckets, read};

    #[test]
    fn middle_of_a_bucket_is_close_to_its_values() {
        for power in 0..36 {
            for ns in [1 << power, (1 << power) + (1 << power) / 3, (2 << power) - 1] {
                let middle = middle_of(bucket_of(ns));
                assert!(middle.abs_diff(ns) * 32 <= ns, "{ns} counts as {middle}");
            }
        }
        assert!((1..BUCKETS).all(|bucket| middle_of(bucket) > middle_of(bucket - 1)));
        assert_eq!(bucket_of(u64::MAX), bucket_of(NS_MAX));
    }

    #[test]
    fn times_are_counted() {
        let buckets = new_buckets();
        let histogram = Histogram::with_buckets(buckets.clone());
        [5, 7, 5, 0].iter().for_each(|ns| histogram.record_ns(*ns));
        assert_eq!(read(&buckets), [(0, 1), (5, 2), (7, 1)].map(|(ns, count)| BucketCount { ns, count }));
    }
}
