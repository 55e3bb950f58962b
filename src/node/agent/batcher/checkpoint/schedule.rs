//! When a node writes its next checkpoint.
//!
//! A new segment needs one so that a start reads little, and a trim needs one so that its files can go. A full log has both all the
//! time. With many ids, the node would then always be writing megabytes that have hardly changed. So after a large checkpoint, several
//! segments and trims share the next one.

use tercet_core::base::clock::NS_PER_S;

/// At most this many segments in a row get no checkpoint, because a start must read them.
const SKIPPED_SEGMENTS_MAX: usize = 7;
/// At most this many segments get no checkpoint while a trim waits. Trimmed files stay until both checkpoints have the trim, and must fit
/// into the disk space for recycled files.
pub const SEGMENTS_BESIDE_TRIM_MAX: usize = 2;
/// In a log that grows slowly, a trim waits this long in place of each segment.
const NS_PER_SEGMENT: u64 = 3 * NS_PER_S;

#[derive(Debug, Default)]
pub struct CheckpointSchedule {
    /// A checkpoint is needed, whatever the segments and trims say.
    is_requested: bool,
    /// A checkpoint has begun, and the log writer has neither written nor refused it yet.
    is_outstanding: bool,
    /// The log was trimmed since the last checkpoint.
    has_trim: bool,
    /// The number of segments that have begun since the last checkpoint.
    new_segments: usize,
    /// This many new segments need no checkpoint.
    segments_to_skip: usize,
    /// From this time on, a trim waits for no segment.
    pause_end_ns: u64,
}

impl CheckpointSchedule {
    /// A node keeps two checkpoints, and the last process may have ended before both had its last trim. It then needs one at once.
    pub fn recover(needs_checkpoint: bool) -> Self {
        Self { is_requested: needs_checkpoint, ..Self::default() }
    }

    pub const fn note_segment(&mut self) {
        self.new_segments += 1;
    }

    pub const fn note_trim(&mut self) {
        self.has_trim = true;
    }

    /// Disk space is short, so trimmed files must go at once.
    pub const fn end_pause(&mut self) {
        self.pause_end_ns = 0;
    }

    pub const fn request(&mut self) {
        self.is_requested = true;
    }

    fn is_needed(&self, now_ns: u64) -> bool {
        let has_trim_waited = self.new_segments > SEGMENTS_BESIDE_TRIM_MAX || now_ns >= self.pause_end_ns;
        self.is_requested || self.new_segments > self.segments_to_skip || (self.has_trim && has_trim_waited)
    }

    pub fn is_due(&self, now_ns: u64) -> bool {
        self.is_needed(now_ns) && !self.is_outstanding
    }

    /// When a trim has waited for long enough.
    pub fn deadline_ns(&self, now_ns: u64) -> Option<u64> {
        (self.has_trim && !self.is_needed(now_ns)).then_some(self.pause_end_ns)
    }

    /// The number of segments without a checkpoint, if a trim waits for more.
    pub fn count_segments_beside_trim(&self, now_ns: u64) -> usize {
        self.deadline_ns(now_ns).map_or(0, |_| self.new_segments)
    }

    /// The log writer will get a checkpoint of the applied state, which is large enough to skip this many segments.
    pub fn begin(&mut self, segments_to_skip: usize, now_ns: u64) {
        assert!(self.is_due(now_ns), "a checkpoint begins only when it is due");
        let pause_ns = segments_to_skip.min(SEGMENTS_BESIDE_TRIM_MAX) as u64 * NS_PER_SEGMENT;
        *self = Self {
            is_outstanding: true,
            segments_to_skip: segments_to_skip.min(SKIPPED_SEGMENTS_MAX),
            pause_end_ns: now_ns + pause_ns,
            ..Self::default()
        };
    }

    pub const fn allow_next(&mut self) {
        self.is_outstanding = false;
    }
}

#[cfg(test)]
mod tests {
    use super::{CheckpointSchedule, NS_PER_S};

    fn after_checkpoint(segments_to_skip: usize) -> CheckpointSchedule {
        let mut schedule = CheckpointSchedule::default();
        schedule.request();
        schedule.begin(segments_to_skip, 0);
        schedule.allow_next();
        schedule
    }

    fn count_segments_until_due(mut schedule: CheckpointSchedule) -> Option<usize> {
        (0..20).find(|_| {
            let is_due = schedule.is_due(0);
            schedule.note_segment();
            is_due
        })
    }

    #[test]
    fn large_checkpoint_skips_fewer_segments_beside_a_trim() {
        for (to_skip, without_trim, with_trim) in [(0, 1, 0), (1, 2, 2), (4, 5, 3), (1000, 8, 3)] {
            assert_eq!(count_segments_until_due(after_checkpoint(to_skip)), Some(without_trim));
            let mut schedule = after_checkpoint(to_skip);
            schedule.note_trim();
            assert_eq!(count_segments_until_due(schedule), Some(with_trim));
        }
    }

    #[test]
    fn trim_of_a_quiet_log_waits_only_seconds() {
        let mut schedule = after_checkpoint(1000);
        assert!(!schedule.is_due(6 * NS_PER_S));
        schedule.note_trim();
        assert_eq!(schedule.deadline_ns(0), Some(6 * NS_PER_S));
        assert!(!schedule.is_due(0) && schedule.is_due(6 * NS_PER_S));
        schedule.end_pause();
        assert!(schedule.is_due(0));
    }
}
