//! Latency measurements in an HDR histogram.
//!
//! Benchmarks need more precise quantiles than the 3 % of a node's histograms (`histogram.rs`), and can afford the memory.

use hdrhistogram::Histogram;

use crate::base::clock::NS_PER_S;

/// Longest latency that the histogram distinguishes. Longer ones only change the maximum and the last quantiles.
pub const LATENCY_NS_MAX: u64 = 3_600 * NS_PER_S;

/// Significant decimal figures: values are exact to one part in a thousand.
const SIGNIFICANT_FIGURES: u8 = 3;

/// Records latencies in nanoseconds, in fixed memory of about 270 KiB. Each thread has its own recorder; merge them
/// afterwards.
///
/// Measure from the *intended* send time. Otherwise a stalled sender hides the latencies that it caused (coordinated
/// omission).
#[derive(Clone, Debug)]
pub struct LatencyRecorder {
    histogram: Histogram<u64>,
    max_ns: u64,
}

/// The usual quantiles of a recorder, in nanoseconds; all zero if nothing was recorded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LatencySummary {
    pub count: u64,
    pub p50_ns: u64,
    pub p90_ns: u64,
    pub p99_ns: u64,
    pub p999_ns: u64,
    pub p9999_ns: u64,
    /// The exact maximum.
    pub max_ns: u64,
}

impl LatencyRecorder {
    pub fn new() -> Self {
        let histogram = Histogram::new_with_bounds(1, LATENCY_NS_MAX, SIGNIFICANT_FIGURES)
            .expect("the constant bounds are valid for a histogram");
        Self { histogram, max_ns: 0 }
    }

    /// Records one latency. Zero counts as one nanosecond.
    pub fn record_ns(&mut self, latency_ns: u64) {
        self.record_ns_times(latency_ns, 1);
    }

    /// Records the same latency several times.
    pub fn record_ns_times(&mut self, latency_ns: u64, count: u64) {
        self.histogram.saturating_record_n(latency_ns.max(1), count);
        self.max_ns = self.max_ns.max(latency_ns);
    }

    pub fn merge(&mut self, other: &Self) {
        for step in other.histogram.iter_recorded() {
            let count = step.count_at_value();
            self.histogram.saturating_record_n(step.value_iterated_to(), count);
        }
        self.max_ns = self.max_ns.max(other.max_ns);
    }

    /// The histogram, to write it to a file.
    pub fn histogram(&self) -> &Histogram<u64> {
        &self.histogram
    }

    pub fn count(&self) -> u64 {
        self.histogram.len()
    }

    /// The value at a quantile from 0 to 1; zero if nothing was recorded.
    pub fn quantile_ns(&self, quantile: f64) -> u64 {
        if self.histogram.is_empty() {
            return 0;
        }
        self.histogram.value_at_quantile(quantile).min(self.max_ns)
    }

    /// The exact maximum; zero if nothing was recorded.
    pub fn max_ns(&self) -> u64 {
        self.max_ns
    }

    pub fn summary(&self) -> LatencySummary {
        LatencySummary {
            count: self.count(),
            p50_ns: self.quantile_ns(0.5),
            p90_ns: self.quantile_ns(0.9),
            p99_ns: self.quantile_ns(0.99),
            p999_ns: self.quantile_ns(0.999),
            p9999_ns: self.quantile_ns(0.9999),
            max_ns: self.max_ns,
        }
    }
}

impl Default for LatencyRecorder {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::{LATENCY_NS_MAX, LatencyRecorder, LatencySummary};
    use crate::base::prng::Prng;

    fn close(value: u64, exact: u64) -> bool {
        value.abs_diff(exact) * 1000 <= exact
    }

    #[test]
    fn quantiles_agree_with_a_sorted_list() {
        let mut recorder = LatencyRecorder::new();
        let mut prng = Prng::new(11);
        let mut exact: Vec<u64> = (0..20_000).map(|_| prng.between(1, 50_000_000)).collect();
        exact.iter().for_each(|ns| recorder.record_ns(*ns));
        exact.sort_unstable();
        for quantile in [0.5, 0.9, 0.99, 0.999, 1.0] {
            let rank = ((quantile * exact.len() as f64).ceil() as usize).max(1) - 1;
            let value = recorder.quantile_ns(quantile);
            assert!(close(value, exact[rank]), "p{quantile}: {value} and {}", exact[rank]);
        }
        assert_eq!(recorder.max_ns(), *exact.last().unwrap());
        assert_eq!(recorder.count(), 20_000);
    }

    #[test]
    fn merged_recorders_equal_a_single_one() {
        let (mut left, mut right, mut both) = Default::default();
        let mut prng = Prng::new(5);
        for turn in 0..5_000 {
            let ns = prng.below(10_000_000_000);
            let half: &mut LatencyRecorder = if turn % 3 == 0 { &mut left } else { &mut right };
            half.record_ns(ns);
            LatencyRecorder::record_ns(&mut both, ns);
        }
        left.merge(&right);
        assert_eq!(left.summary(), both.summary());
    }

    #[test]
    fn latency_above_the_range_is_counted() {
        let mut recorder = LatencyRecorder::new();
        recorder.record_ns(0);
        recorder.record_ns(u64::MAX);
        assert_eq!(recorder.count(), 2);
        assert_eq!(recorder.max_ns(), u64::MAX);
        assert!(recorder.quantile_ns(1.0) >= LATENCY_NS_MAX);
        let mut merged = LatencyRecorder::new();
        merged.merge(&recorder);
        assert_eq!((merged.count(), merged.max_ns()), (2, u64::MAX));
    }

    #[test]
    fn empty_recorder_returns_zeros() {
        assert_eq!(LatencyRecorder::new().summary(), LatencySummary::default());
    }
}
