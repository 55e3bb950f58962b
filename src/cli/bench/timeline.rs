//! Latencies by the time at which the events were due. `tercet bench` has a timeline for each generator, and for its subscriber.
//!
//! One histogram for the whole measurement can't show when a stall happened. So a timeline also has a *slot* for each 100 ms, or for each
//! second of a long measurement. A slot stores only the rounded latencies that occurred, and becomes a histogram when it is read.

use std::collections::BTreeMap;
use std::time::Duration;

use tercet_core::metrics::LatencyRecorder;

/// A longer measurement has slots of one second, to limit the memory.
const LONG: Duration = Duration::from_secs(60);
/// The histogram distinguishes values by this number of bits.
const SIGNIFICANT_BITS: u32 = 11;

pub struct Timeline {
    pub total: LatencyRecorder,
    /// The duration of one slot.
    pub slot: Duration,
    /// The latencies in each slot, and how often each occurred.
    slots: Vec<BTreeMap<u64, u64>>,
}

impl Timeline {
    pub fn new(duration: Duration) -> Self {
        let slot = if duration > LONG { Duration::from_secs(1) } else { Duration::from_millis(100) };
        let count = duration.as_nanos().div_ceil(slot.as_nanos()) as usize;
        Self { total: LatencyRecorder::new(), slot, slots: vec![BTreeMap::new(); count] }
    }

    /// Records the latency of an event that was due `at` after the start of the measurement.
    pub fn record(&mut self, at: Duration, latency: Duration) {
        self.record_times(at, latency, 1);
    }

    pub fn record_times(&mut self, at: Duration, latency: Duration, count: u64) {
        let latency_ns = latency.as_nanos() as u64;
        self.total.record_ns_times(latency_ns, count);
        let place = (at.as_nanos() / self.slot.as_nanos()) as usize;
        if let Some(slot) = self.slots.get_mut(place) {
            *slot.entry(round(latency_ns)).or_default() += count;
        }
    }

    /// Adds the latencies of a measurement with the same duration.
    pub fn merge(&mut self, other: &Self) {
        self.total.merge(&other.total);
        for (own, other) in self.slots.iter_mut().zip(&other.slots) {
            other.iter().for_each(|(latency_ns, count)| *own.entry(*latency_ns).or_default() += count);
        }
    }

    pub fn by_slot(&self) -> impl Iterator<Item = LatencyRecorder> {
        self.slots.chunks(1).map(collect)
    }

    pub fn by_second(&self) -> impl Iterator<Item = LatencyRecorder> {
        self.slots.chunks((1_000 / self.slot.as_millis()) as usize).map(collect)
    }
}

fn collect(slots: &[BTreeMap<u64, u64>]) -> LatencyRecorder {
    let mut recorder = LatencyRecorder::new();
    slots.iter().flatten().for_each(|(latency_ns, count)| recorder.record_ns_times(*latency_ns, *count));
    recorder
}

/// Keeps only the highest [`SIGNIFICANT_BITS`] bits. The histogram ignores the others, and a slot then stores fewer values.
fn round(latency_ns: u64) -> u64 {
    let shift = (u64::BITS - latency_ns.leading_zeros()).saturating_sub(SIGNIFICANT_BITS);
    latency_ns >> shift << shift
}

#[cfg(test)]
mod tests {
    use tercet_core::base::prng::Prng;

    use super::{Duration, Timeline};

    #[test]
    fn slots_contain_every_latency() {
        let mut left = Timeline::new(Duration::from_secs(3));
        let mut right = Timeline::new(Duration::from_secs(3));
        let mut prng = Prng::new(3);
        for n in 0..3_000 {
            let latency = Duration::from_nanos(prng.between(1, 9_000_000_000));
            let half = if n % 2 == 0 { &mut left } else { &mut right };
            half.record(Duration::from_millis(n), latency);
        }
        left.merge(&right);
        assert_eq!(left.by_slot().map(|slot| slot.count()).collect::<Vec<_>>(), [100; 30]);
        let seconds: Vec<_> = left.by_second().collect();
        assert_eq!(seconds.iter().map(|second| second.count()).collect::<Vec<_>>(), [1_000; 3]);
        let mut sum = super::LatencyRecorder::new();
        seconds.iter().for_each(|second| sum.merge(second));
        for quantile in [0.01, 0.5, 0.9, 0.99] {
            assert_eq!(sum.quantile_ns(quantile), left.total.quantile_ns(quantile), "{quantile}");
        }
    }
}
