//! The pace of background jobs: the archive, topic lists, key filters, checkpoints and snapshots.
//!
//! No commit waits for these jobs, but they need the same cores and the same disk. At full speed they would delay the commits after the
//! end of each segment, on all nodes at once. At a fixed speed they would fall behind a fast log. So all jobs follow one rule:
//!
//! * **The budget.** A job works in steps, with a pause after each. Events use the budget first: each byte that the log grows makes the
//!   pause longer. A log that takes the whole budget leaves none for the jobs.
//! * **The deadline.** A job must be done before the log has grown by a multiple of the job's size. It skips pauses as far as that needs.
//!
//! So a job ends quickly beside a slow log, and is spread evenly beside a fast one.

use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};

/// A log that grows this fast leaves no budget.
const BUDGET_BYTES_PER_S: u64 = 20_000_000;
/// A burst of events delays a step at most this long after its end.
const PAUSE_NS_MAX: u64 = 20 * NS_PER_MS;
/// A job that is late makes up for at most this many steps without a pause.
const BURST_STEPS_MAX: i64 = 16;

/// How far the log may grow until a job is done, in percent of the job's bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline(u64);

impl Deadline {
    /// A pass over a segment ends before the next segment does.
    pub const SEGMENT: Self = Self(85);
    /// Further segments wait.
    pub const LATE_SEGMENT: Self = Self(50);
    /// For the encoding of a checkpoint, and again for its writing.
    pub const CHECKPOINT: Self = Self(200);
    /// The log isn't trimmed during a snapshot. So its deadline depends on the free space of the disks.
    pub const SNAPSHOT_WITH_PLENTY_OF_SPACE: Self = Self(800);
    pub const SNAPSHOT: Self = Self(200);
    pub const SNAPSHOT_WITH_LITTLE_SPACE: Self = Self(100);
}

/// When one job may do its next step.
pub struct Pace {
    pub deadline: Deadline,
    /// The size of the log at the last check. `None`: the job hasn't been checked since it began or rested.
    log_bytes: Option<u64>,
    /// The work that is done beyond what the deadline needs, at most one step. It is negative while the job is late.
    lead_bytes: i64,
    pause_end_ns: u64,
}

impl Pace {
    pub const fn new(deadline: Deadline) -> Self {
        Self { deadline, log_bytes: None, lead_bytes: 0, pause_end_ns: 0 }
    }

    /// The job is done, or waits for something else. Its deadline doesn't count the log's growth until the next check.
    pub const fn rest(&mut self) {
        *self = Self::new(self.deadline);
    }

    /// Whether the next step may run now. `log_bytes` grows with the log, from any origin.
    pub fn is_due(&mut self, log_bytes: u64, now_ns: u64) -> bool {
        let before = self.log_bytes.replace(log_bytes).unwrap_or(log_bytes);
        let grown_bytes = log_bytes.saturating_sub(before).min(u32::MAX.into());
        self.lead_bytes = self.lead_bytes.saturating_sub_unsigned(grown_bytes * 100 / self.deadline.0);
        let longer_end_ns = self.pause_end_ns + grown_bytes * (NS_PER_S / BUDGET_BYTES_PER_S);
        self.pause_end_ns = self.pause_end_ns.max(longer_end_ns.min(now_ns + PAUSE_NS_MAX));
        now_ns >= self.next_check_ns()
    }

    /// When to ask [`Pace::is_due`] again, at the latest.
    pub const fn next_check_ns(&self) -> u64 {
        if self.lead_bytes <= 0 { 0 } else { self.pause_end_ns }
    }

    /// A step has handled these bytes. Beside a quiet log, the next step would follow at `pause_end_ns`.
    pub fn finish_step(&mut self, bytes: u64, pause_end_ns: u64) {
        let bytes = bytes.max(1).cast_signed();
        self.lead_bytes = (self.lead_bytes + bytes).clamp(-BURST_STEPS_MAX * bytes, bytes);
        self.pause_until(pause_end_ns);
    }

    pub const fn pause_until(&mut self, pause_end_ns: u64) {
        self.pause_end_ns = pause_end_ns;
    }
}

#[cfg(test)]
mod tests {
    use super::{Deadline, NS_PER_MS, NS_PER_S, Pace};

    const STEP_BYTES: u64 = 250_000;

    /// The MB that a job handles in one second. A step takes 0.1 ms, and its pause 2.4 ms.
    fn count_mb(deadline: Deadline, log_mb_per_s: u64) -> u64 {
        let mut pace = Pace::new(deadline);
        let mut now_ns = 0;
        let mut bytes = 0;
        while now_ns < 10 * NS_PER_S {
            if pace.is_due(now_ns * log_mb_per_s / 1000, now_ns) {
                now_ns += NS_PER_MS / 10;
                bytes += STEP_BYTES;
                pace.finish_step(STEP_BYTES, now_ns + 24 * NS_PER_MS / 10);
            }
            now_ns = now_ns.max(pace.next_check_ns());
        }
        (bytes + 5_000_000) / 10_000_000
    }

    #[test]
    fn job_gets_the_budget_that_events_leave() {
        let counts = [0, 10].map(|log_mb_per_s| count_mb(Deadline::SEGMENT, log_mb_per_s));
        assert_eq!(counts, [100, 50]);
    }

    #[test]
    fn job_beside_a_fast_log_just_meets_its_deadline() {
        let counts = [34, 85, 340].map(|log_mb_per_s| count_mb(Deadline::SEGMENT, log_mb_per_s));
        assert_eq!(counts, [40, 100, 400]);
        assert_eq!(count_mb(Deadline::SNAPSHOT_WITH_PLENTY_OF_SPACE, 40), 5);
        assert_eq!(count_mb(Deadline::LATE_SEGMENT, 500), 1000);
    }

    #[test]
    fn stalled_job_catches_up_in_one_short_burst() {
        let mut pace = Pace::new(Deadline::SEGMENT);
        assert!(pace.is_due(0, 0));
        let mut steps = 0;
        while pace.is_due(1_000_000_000, NS_PER_S) {
            pace.finish_step(STEP_BYTES, NS_PER_S + NS_PER_MS);
            steps += 1;
        }
        assert_eq!(steps, 18);
    }
}
