//! Remembers where the time of events went: a histogram for each stage, and the slowest events.
//!
//! A *stage* is a step of an event at the leader, such as batching or flushing. Histograms can't show which stage delayed one event, so
//! the slowest events keep all their times. The dispatcher answers latency queries from both. Only metrics change here.

use tercet_core::base::clock::NS_PER_S;
use tercet_core::metrics::{Counters, Histogram, histogram_names};
use tercet_core::protocol::client::{EventTimes, SLOWEST_MAX, STAGES};

/// The slowest events are forgotten after one to two of these periods.
const PERIOD_NS: u64 = 60 * NS_PER_S;

#[derive(Debug)]
struct SlowEvent {
    times: EventTimes,
    acknowledged_ns: u64,
}

#[derive(Debug)]
pub(super) struct StageRecorder {
    stages: [Histogram; STAGES.len()],
    total: Histogram,
    /// The slowest events of this period, the slowest first.
    current: Vec<SlowEvent>,
    /// The slowest events of the period before.
    previous: Vec<SlowEvent>,
    period: u64,
}

impl StageRecorder {
    pub fn new(counters: &Counters) -> Self {
        Self {
            stages: histogram_names::STAGES.map(|name| counters.register_histogram(name)),
            total: counters.register_histogram(histogram_names::ALL_STAGES),
            current: Vec::new(),
            previous: Vec::new(),
            period: 0,
        }
    }

    /// Records an event that was committed at `committed_ns` and is acknowledged now.
    pub fn record(&mut self, mut times: EventTimes, committed_ns: u64, now_ns: u64) {
        times.stages_ns[STAGES.len() - 1] = now_ns.saturating_sub(committed_ns);
        self.stages.iter().zip(times.stages_ns).for_each(|(stage, ns)| stage.record_ns(ns));
        self.total.record_ns(times.total_ns());
        self.start_period(now_ns);
        let slowest = &mut self.current;
        let place = slowest.partition_point(|other| other.times.total_ns() >= times.total_ns());
        if place < SLOWEST_MAX {
            slowest.truncate(SLOWEST_MAX - 1);
            slowest.insert(place, SlowEvent { times, acknowledged_ns: now_ns });
        }
    }

    fn start_period(&mut self, now_ns: u64) {
        let period = now_ns / PERIOD_NS;
        if period > self.period {
            std::mem::swap(&mut self.current, &mut self.previous);
            self.current.clear();
            if period > self.period + 1 {
                self.previous.clear();
            }
            self.period = period;
        }
    }

    /// The slowest events of the last one to two minutes, the slowest first.
    pub fn slowest(&mut self, now_ns: u64) -> Vec<EventTimes> {
        self.start_period(now_ns);
        let age = |SlowEvent { times, acknowledged_ns }: &SlowEvent| EventTimes {
            age_ns: now_ns.saturating_sub(*acknowledged_ns),
            ..*times
        };
        let mut slowest: Vec<EventTimes> = self.current.iter().chain(&self.previous).map(age).collect();
        slowest.sort_by_key(|times| std::cmp::Reverse(times.total_ns()));
        slowest.truncate(SLOWEST_MAX);
        slowest
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::{NodeId, Offset};
    use tercet_core::metrics::Counters;
    use tercet_core::protocol::client::{EventTimes, SLOWEST_MAX};

    use super::{PERIOD_NS, StageRecorder};

    fn times(offset: u64, flush_ns: u64) -> EventTimes {
        EventTimes {
            offset: Offset(offset),
            node_id: NodeId(2),
            age_ns: 0,
            stages_ns: [1, 2, 3, flush_ns, 0],
        }
    }

    #[test]
    fn every_stage_is_counted_once() {
        let counters = Counters::new();
        let mut recorder = StageRecorder::new(&counters);
        recorder.record(times(7, 8), 100, 105);
        let histograms = counters.histograms().into_iter();
        let counted: Vec<_> = histograms.flat_map(|(_, times)| times).map(|it| (it.ns, it.count)).collect();
        assert_eq!(counted, [(1, 1), (2, 1), (3, 1), (8, 1), (5, 1), (19, 1)]);
        assert_eq!(
            recorder.slowest(109)[0],
            EventTimes { age_ns: 4, stages_ns: [1, 2, 3, 8, 5], ..times(7, 8) }
        );
    }

    #[test]
    fn slowest_events_are_kept_for_one_to_two_periods() {
        let mut recorder = StageRecorder::new(&Counters::new());
        (1..=100).for_each(|offset| recorder.record(times(offset, offset * 37 % 101), 0, 0));
        let slowest = recorder.slowest(0);
        assert_eq!(slowest.len(), SLOWEST_MAX);
        assert!(
            slowest
                .iter()
                .map(|times| times.stages_ns[3])
                .eq((0..SLOWEST_MAX as u64).map(|place| 100 - place))
        );

        recorder.record(times(500, 95), PERIOD_NS, PERIOD_NS);
        let offsets =
            |slowest: Vec<EventTimes>| slowest.iter().map(|times| times.offset.0).collect::<Vec<_>>();
        assert!(offsets(recorder.slowest(2 * PERIOD_NS - 1)).contains(&500));
        assert_eq!(offsets(recorder.slowest(2 * PERIOD_NS)), [500]);
        assert!(recorder.slowest(4 * PERIOD_NS).is_empty());
    }
}
