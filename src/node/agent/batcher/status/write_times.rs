//! When events were written: a bounded list of samples in memory.

use std::collections::VecDeque;

use tercet_core::base::ids::Offset;
use tercet_core::entry::EntryHeader;

use crate::log::SegmentStart;

/// The first event of an entry, and the time of that entry.
#[derive(Clone, Copy, Debug)]
struct Sample {
    first: Offset,
    log_time_ns: u64,
}

/// When events were written, in the log's time. Older samples are further apart, so that each age is accurate to 3 %.
#[derive(Debug)]
pub struct WriteTimes {
    samples: VecDeque<Sample>,
}

impl Default for WriteTimes {
    /// The list never grows later, because that can need a system call.
    fn default() -> Self {
        Self { samples: VecDeque::with_capacity(Self::SAMPLES_MAX) }
    }
}

impl WriteTimes {
    const SAMPLES_MAX: usize = 8192;
    /// After thinning, the time between two samples is at least their age divided by this number.
    const ACCURACY: u64 = 128;
    /// The shortest time between two samples.
    const NEWEST_APART_NS: u64 = 1_000_000;

    /// The next entry is committed.
    pub fn note_entry(&mut self, header: &EntryHeader) {
        if header.event_count > 0 {
            self.note(header.base_offset, header.log_time_ns);
        }
    }

    /// Events were written at this time, beginning with `first`.
    fn note(&mut self, first: Offset, log_time_ns: u64) {
        let last = self.samples.back().map(|sample| sample.log_time_ns);
        if last.is_some_and(|last_ns| log_time_ns < last_ns + Self::NEWEST_APART_NS) {
            return;
        }
        if self.samples.len() >= Self::SAMPLES_MAX {
            self.thin_out(log_time_ns);
        }
        self.samples.push_back(Sample { first, log_time_ns });
    }

    /// Adds where older segments begin, which recovery knows without reading them.
    pub fn add_older(&mut self, segments: &[SegmentStart]) {
        let newer = self.samples.front().copied();
        let older = segments
            .iter()
            .map(|segment| Sample { first: segment.log_start.offset, log_time_ns: segment.log_time_ns });
        let older = older.take_while(|sample| newer.is_none_or(|newer| sample.first < newer.first));
        Vec::from_iter(older).into_iter().rev().for_each(|sample| self.samples.push_front(sample));
    }

    fn thin_out(&mut self, now_ns: u64) {
        let mut kept_ns = None;
        self.samples.retain(|sample| {
            let apart_ns = now_ns.saturating_sub(sample.log_time_ns) / Self::ACCURACY;
            let is_kept = kept_ns.is_none_or(|kept_ns| sample.log_time_ns - kept_ns >= apart_ns);
            if is_kept {
                kept_ns = Some(sample.log_time_ns);
            }
            is_kept
        });
    }

    /// The log time of the last sample at or before `offset`. An older event gets the time of the first sample. `None`: there are no
    /// samples.
    pub fn at(&self, offset: Offset) -> Option<u64> {
        let behind = self.samples.partition_point(|sample| sample.first <= offset);
        self.samples.get(behind.saturating_sub(1)).map(|sample| sample.log_time_ns)
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
    use tercet_core::base::ids::Offset;

    use super::{Sample, WriteTimes};

    #[test]
    fn samples_are_thinned_after_many_segments() {
        let count = 2 * WriteTimes::SAMPLES_MAX as u64;
        let samples = (1..count).map(|at| Sample { first: Offset(at), log_time_ns: at * NS_PER_S });
        let mut times = WriteTimes { samples: samples.collect() };
        times.note(Offset(count), count * NS_PER_S);
        assert!(times.samples.len() < WriteTimes::SAMPLES_MAX);
    }

    #[test]
    fn ages_are_accurate_at_any_distance() {
        let mut times = WriteTimes::default();
        assert_eq!(times.at(Offset(1)), None);
        let event_ns = |offset: u64| offset * 3 * NS_PER_MS;
        let count = 30 * 24 * 3600 * NS_PER_S / event_ns(1) / 100;
        (1..=count).for_each(|offset| times.note(Offset(offset), event_ns(offset)));
        assert!(times.samples.len() <= WriteTimes::SAMPLES_MAX);
        for offset in (1..=count).step_by(997).chain([count - 1, count]) {
            let real_ns = event_ns(count) - event_ns(offset);
            let found_ns = event_ns(count) - times.at(Offset(offset)).unwrap();
            assert!(
                found_ns.abs_diff(real_ns) <= real_ns / 33 + 3 * NS_PER_MS,
                "{offset}: {found_ns}, {real_ns}"
            );
        }
    }
}
