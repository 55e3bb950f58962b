//! Measures whether the log grows fast. While it does, `spares.rs` writes no zeros, which would compete with the entries for the disk.
//!
//! A rate over a short time would take one large entry for a burst. So a leaky bucket compares the log with a writer that runs at the
//! limit. The log is fast while it is more than [`BURST_NS`] ahead of that writer.
//!
//! [`Growth`] only counts. It does no I/O, and the caller passes the time.

use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};

/// A burst counts once the log is this far ahead of a writer at the limit. A single large entry stays below that.
const BURST_NS: u64 = 250 * NS_PER_MS;
/// After a long burst, the log is slow again when it has had no entries for this time.
const PAUSE_NS: u64 = NS_PER_S;
/// A disk that keeps up has time for zeros until the log grows at this multiple of the limit (decision 0002).
const QUICK_DISK_FACTOR: u64 = 6;

/// A leaky bucket.
pub(super) struct Growth {
    limit_bytes_per_s: u64,
    /// When a writer at the limit would have written all bytes.
    caught_up_ns: u64,
    now_ns: u64,
}

impl Growth {
    pub const fn new(limit_bytes_per_s: u64) -> Self {
        Self { limit_bytes_per_s, caught_up_ns: 0, now_ns: 0 }
    }

    /// Adds the bytes since the last call, which may be none.
    pub fn add(&mut self, bytes: u64, is_disk_quick: bool, now_ns: u64) {
        // While `spares.rs` writes no zeros, the disk may be quick for that reason alone.
        let factor = if is_disk_quick && self.fast_until_ns().is_none() { QUICK_DISK_FACTOR } else { 1 };
        let added_ns = bytes.saturating_mul(NS_PER_S) / self.limit_bytes_per_s / factor;
        let ahead_ns = self.caught_up_ns.saturating_sub(now_ns).saturating_add(added_ns);
        self.caught_up_ns = now_ns + ahead_ns.min(BURST_NS + PAUSE_NS);
        self.now_ns = now_ns;
    }

    /// While the log grows fast: when that ends without more entries.
    pub fn fast_until_ns(&self) -> Option<u64> {
        self.caught_up_ns.checked_sub(BURST_NS).filter(|until_ns| *until_ns > self.now_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::{Growth, NS_PER_MS, NS_PER_S, PAUSE_NS};

    const LIMIT: u64 = 1_000_000;

    /// Writes every millisecond for 10 s.
    fn after_load(bytes_per_s: u64) -> Growth {
        let mut growth = Growth::new(LIMIT);
        (1..=10_000).for_each(|ms| growth.add(bytes_per_s / 1_000, false, ms * NS_PER_MS));
        growth
    }

    #[test]
    fn only_rates_above_the_limit_are_fast() {
        let rates = [0, LIMIT, LIMIT + LIMIT / 10, 100 * LIMIT];
        assert_eq!(rates.map(|rate| after_load(rate).fast_until_ns().is_some()), [false, false, true, true]);
    }

    #[test]
    fn quick_disk_has_a_higher_limit_until_it_pauses() {
        // Each phase has its rate in multiples of the limit, whether the disk is quick, and its length in ms.
        let is_fast_after = |phases: &[(u64, bool, u64)]| {
            let mut growth = Growth::new(LIMIT);
            let mut now_ns = 0;
            for &(rate, is_disk_quick, ms) in phases {
                for _ in 0..ms {
                    now_ns += NS_PER_MS;
                    growth.add(rate * LIMIT / 1_000, is_disk_quick, now_ns);
                }
            }
            growth.fast_until_ns().is_some()
        };
        assert!(!is_fast_after(&[(6, true, 10_000)]) && is_fast_after(&[(7, true, 10_000)]));
        assert!(!is_fast_after(&[(4, false, 50), (4, true, 10_000)]), "a short delay of the disk");
        assert!(is_fast_after(&[(4, false, 100), (4, true, 10_000)]), "zeros would make it slow again");
        assert!(!is_fast_after(&[(4, false, 5_000), (0, true, 1_000), (4, true, 10_000)]), "the next burst");
    }

    #[test]
    fn idle_time_earns_no_credit() {
        let mut growth = after_load(0);
        growth.add(LIMIT / 5, false, 11 * NS_PER_S);
        assert_eq!(growth.fast_until_ns(), None);
        growth.add(LIMIT / 5, false, 11 * NS_PER_S);
        assert!(growth.fast_until_ns().is_some());
    }

    #[test]
    fn pause_ends_a_burst_of_any_size() {
        let mut growth = after_load(100 * LIMIT);
        let end_ns = 10 * NS_PER_S + PAUSE_NS;
        growth.add(0, false, end_ns - 1);
        assert_eq!(growth.fast_until_ns(), Some(end_ns));
        growth.add(0, false, end_ns);
        assert_eq!(growth.fast_until_ns(), None);
    }
}
