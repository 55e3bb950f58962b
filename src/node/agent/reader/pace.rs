//! How fast the reader works on the archive.
//!
//! No commit waits for the archive, but it needs the same cores and the same disk. At full speed it would delay commits for a part of
//! each segment. At a fixed speed it would fall behind a fast log. So it works a little faster than the log grows.
//!
//! Each byte that the log grows earns 1.5 bytes of *credit*, and each step uses some. [`Pace`] changes only its own counts, and returns
//! the pause before the next step.

/// While the log grows, a pause is this many times longer.
const GROWING_FACTOR: u64 = 3;
/// While further segments wait and the log grows, a pause is this many times shorter.
const BEHIND_DIVISOR: u64 = 4;
/// At most this many steps follow each other without a pause.
const BURST_STEPS_MAX: u64 = 16;

pub(super) struct Pace {
    step_bytes: u64,
    /// The pause after a step in a quiet log.
    pause_ns: u64,
    /// The end of the log at the last step. `None`: the archive had nothing to do since.
    log_bytes: Option<u64>,
    /// Bytes that the archive may handle without a pause.
    credit_bytes: u64,
}

impl Pace {
    pub const fn new(step_bytes: u64, pause_ns: u64) -> Self {
        Self { step_bytes, pause_ns, log_bytes: None, credit_bytes: 0 }
    }

    /// The archive waits for something else. The log's growth in that time earns no credit.
    pub const fn rest(&mut self) {
        self.log_bytes = None;
        self.credit_bytes = 0;
    }

    /// Returns the pause after a step. `log_bytes` grows with the log.
    pub fn finish_step(&mut self, log_bytes: u64, is_behind: bool) -> u64 {
        let grown_bytes =
            self.log_bytes.replace(log_bytes).map_or(0, |before| log_bytes.saturating_sub(before));
        let had_credit = self.credit_bytes > 0;
        let credit_bytes = self.credit_bytes.saturating_add(grown_bytes).saturating_add(grown_bytes / 2);
        let credit_bytes = credit_bytes.min(BURST_STEPS_MAX * self.step_bytes);
        self.credit_bytes = credit_bytes.saturating_sub(self.step_bytes);
        if self.credit_bytes >= self.step_bytes {
            return 0;
        }
        let is_growing = grown_bytes > 0 || had_credit;
        match (is_growing, is_behind) {
            (true, false) => self.pause_ns * GROWING_FACTOR,
            (true, true) => self.pause_ns / BEHIND_DIVISOR,
            (false, false) => self.pause_ns,
            (false, true) => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};

    use super::Pace;

    const STEP_BYTES: u64 = 250_000;

    /// The MB that the archive handles in one second, if a step takes 0.1 ms.
    fn count_mb(log_mb_per_s: u64, is_behind: bool) -> u64 {
        let mut pace = Pace::new(STEP_BYTES, 5 * NS_PER_MS / 2);
        let mut now_ns = 0;
        let mut bytes = 0;
        while now_ns < NS_PER_S {
            now_ns += NS_PER_MS / 10;
            now_ns += pace.finish_step(now_ns * log_mb_per_s / 1000, is_behind);
            bytes += STEP_BYTES;
        }
        bytes / 1_000_000
    }

    #[test]
    fn archive_is_a_little_faster_than_the_log() {
        for log_mb_per_s in [30, 36, 100, 300] {
            let mb = count_mb(log_mb_per_s, false);
            assert!(log_mb_per_s < mb && mb <= 2 * log_mb_per_s, "{mb} MB beside {log_mb_per_s}");
        }
    }

    #[test]
    fn archive_that_is_behind_overtakes_a_fast_log() {
        assert!(count_mb(1500, true) > 1500);
        assert!(count_mb(36, true) > 300);
        assert_eq!(count_mb(0, true), 2500, "a quiet log causes no pause");
    }
}
