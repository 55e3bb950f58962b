//! Measures what no agent reports: free space, the size of the files, how fast the disk has been lately, and whether the data directory is there.
//!
//! The supervisor samples these values once a second, and sets gauges. It also watches the batcher's thread, which can't report that it
//! hangs. An idle thread is silent too, so it is woken before it counts as stuck.
//!
//! This file only measures; it also has the gauges for refused clients and repaired entries. The supervisor stops a node that has lost its
//! directory, and lets `/livez` fail while the thread is stuck.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tercet_core::base::ids::GroupId;
use tercet_core::metrics::Counters;

use crate::agent::counters::HostCounters;
use crate::log::layout::{IDENTITY_NAME, group_dir};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// A large directory is measured less often, so that this takes at most a thousandth of the time.
const DATA_INTERVAL: Duration = Duration::from_secs(5);
/// After this many seconds without a sign of life, a thread hangs.
const STUCK_SAMPLES: u32 = 15;
/// "Lately" means in this many seconds.
const SAMPLES: usize = 2;

/// Counters that only grow, or their growth in some time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Totals {
    /// Flushes of the log and of the hard state.
    flushes: u64,
    /// The time of these flushes.
    flush_us: u64,
    /// Refused client connections.
    refused: u64,
}

/// Gauges that the supervisor of the node keeps up to date.
#[derive(Debug)]
pub struct HostGauges {
    data_dir: PathBuf,
    registry: Counters,
    counters: HostCounters,
    /// When the files are measured next.
    data_due: Instant,
    sampled: Option<Instant>,
    /// The data directory was deleted, moved or unmounted. The node could write on, but no later start would find its events.
    pub has_lost_directory: bool,
    /// How often the batcher had updated its gauges at the last sample. Each update is a sign of life.
    updates: u64,
    /// The number of samples since the last sign of life.
    silent_samples: u32,
    /// The last samples, the oldest first.
    totals: VecDeque<Totals>,
}

/// A file that is deleted meanwhile doesn't count.
fn sum_files(dir: &Path, depth: u32) -> u64 {
    let measure = |path: PathBuf| match std::fs::metadata(&path) {
        Ok(found) if found.is_dir() => depth.checked_sub(1).map_or(0, |depth| sum_files(&path, depth)),
        found => found.map_or(0, |found| found.len()),
    };
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| measure(entry.path())).sum()
}

impl HostGauges {
    /// `repaired` entries were damaged, and replaced since the process started.
    pub fn new(registry: &Counters, data_dir: &Path, repaired: u64) -> Self {
        let counters = HostCounters::new(registry);
        counters.repaired_before_start.set(repaired);
        Self {
            data_dir: data_dir.to_owned(),
            registry: registry.clone(),
            counters,
            data_due: Instant::now(),
            sampled: None,
            has_lost_directory: false,
            updates: 0,
            silent_samples: 0,
            totals: VecDeque::new(),
        }
    }

    /// Call it often. `wake` makes an idle node give a sign of life.
    pub fn update(&mut self, wake: impl FnOnce()) {
        if self.sampled.is_some_and(|at| at.elapsed() < SAMPLE_INTERVAL) {
            return;
        }
        let updates = self.registry.metrics().gauge_updates;
        self.silent_samples = if updates == self.updates { self.silent_samples + 1 } else { 0 };
        self.updates = updates;
        if self.silent_samples > 0 {
            wake();
        }
        self.sampled = Some(Instant::now());

        if let Ok(disk) = rustix::fs::statvfs(&self.data_dir) {
            self.counters.disk_free_bytes.set(disk.f_bavail * disk.f_frsize);
            self.counters.disk_size_bytes.set(disk.f_blocks * disk.f_frsize);
        }
        let started = Instant::now();
        if started >= self.data_due {
            self.counters.data_bytes.set(sum_files(&group_dir(&self.data_dir, GroupId(0)), 1));
            self.data_due = started + DATA_INTERVAL.max(started.elapsed() * 1000);
        }
        let identity = std::fs::symlink_metadata(self.data_dir.join(IDENTITY_NAME));
        self.has_lost_directory = identity.is_err_and(|error| error.kind() == io::ErrorKind::NotFound);

        let metrics = self.registry.metrics();
        let totals = Totals {
            flushes: metrics.flushes + metrics.hard_state_writes,
            flush_us: metrics.flush_us + metrics.hard_state_us,
            refused: metrics.too_many,
        };
        let lately = self.add_totals(totals);
        self.counters.flush_mean_us.set(lately.flush_us.checked_div(lately.flushes).unwrap_or(0));
        self.counters.refused_lately.set(lately.refused);
    }

    /// Whether the batcher's thread does nothing although it was woken again and again.
    pub const fn is_stuck(&self) -> bool {
        self.silent_samples >= STUCK_SAMPLES
    }

    /// Returns by how much the totals have grown in the last seconds.
    fn add_totals(&mut self, totals: Totals) -> Totals {
        self.totals.push_back(totals);
        if self.totals.len() > SAMPLES + 1 {
            self.totals.pop_front();
        }
        let oldest = self.totals[0];
        Totals {
            flushes: totals.flushes - oldest.flushes,
            flush_us: totals.flush_us - oldest.flush_us,
            refused: totals.refused - oldest.refused,
        }
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::metrics::Counters;

    use super::{HostGauges, STUCK_SAMPLES, Totals};

    #[test]
    fn free_space_is_that_of_the_data_directory() {
        let counters = Counters::new();
        let mut gauges = HostGauges::new(&counters, &std::env::temp_dir(), 3);
        gauges.update(|| ());
        let value = |name| counters.value(name).unwrap();
        assert!(value("disk_size_bytes") > value("disk_free_bytes"));
        assert_eq!(value("repaired_entries"), 3);
    }

    #[test]
    fn thread_that_ignores_its_wakes_is_stuck() {
        let counters = Counters::new();
        let updates = counters.register("gauge_updates");
        let mut gauges = HostGauges::new(&counters, &std::env::temp_dir(), 0);
        let mut sample = |wake: &dyn Fn()| {
            gauges.sampled = None;
            gauges.update(wake);
            gauges.is_stuck()
        };
        // An idle node answers.
        assert!((0..100).all(|_| !sample(&|| updates.increment())));
        assert!((0..STUCK_SAMPLES + 1).any(|_| sample(&|| ())));
        updates.increment();
        assert!(!sample(&|| ()));
    }

    #[test]
    fn only_the_last_seconds_count() {
        let mut gauges = HostGauges::new(&Counters::new(), &std::env::temp_dir(), 0);
        let first = Totals { flushes: 6, flush_us: 1_000, refused: 0 };
        let later = Totals { flushes: 8, flush_us: 1_100, refused: 3 };
        let growth = Totals { flushes: 2, flush_us: 100, refused: 3 };
        assert_eq!(gauges.add_totals(first), Totals::default());
        assert_eq!(gauges.add_totals(later), growth);
        assert_eq!(gauges.add_totals(later), growth);
        assert_eq!(gauges.add_totals(later), Totals::default());
    }

    #[test]
    fn votes_show_a_slow_disk_without_a_leader() {
        let counters = Counters::new();
        let votes =
            ["log_writer_hard_state_writes", "log_writer_hard_state_us"].map(|name| counters.register(name));
        let mut gauges = HostGauges::new(&counters, &std::env::temp_dir(), 0);
        gauges.update(|| ());
        votes[0].add(2);
        votes[1].add(400_000);
        gauges.sampled = None;
        gauges.update(|| ());
        assert_eq!(counters.value("flush_mean_us"), Some(200_000));
    }
}
