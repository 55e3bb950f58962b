//! Where the log starts, and where the settings let it start.
//!
//! The leader may trim the log where a segment begins: before such a boundary only whole segments are removed. It waits for
//! members and consumers that are behind, until that exceeds the slack of size or of age. A trim is an entry of the log, so all nodes start
//! their logs at the same place.
//!
//! The log writer also starts a segment when the first event in the last one is too old. This takes an entry, because all
//! nodes do it by the log's time. So in a quiet log the leader appends no-ops until all events are deleted.
//!
//! A *boundary* is the start of a segment. The *slack* is how much more than its limits the log may keep for readers that are behind. Without
//! that bound, one stopped consumer would fill all disks.

use std::collections::VecDeque;
use std::fmt;

use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::{LogIndex, NodeId, Offset};
use tercet_core::base::units::{duration_text, size_text};
use tercet_core::entry::{LogStart, Span};

use super::voter_settings::describe_differences;
use crate::agent::batcher::log_tail::LogTail;
use crate::log::SegmentStart;
use crate::protocol::peer::RetentionSettings;

/// How often the settings in force and the age of the log's start are checked.
const CHECK_EVERY_NS: u64 = NS_PER_S;

/// The number of no-ops that a quiet log gets within [`RetentionSettings::age_ns`]. Otherwise a restart would forget how old the last
/// event is.
const TIME_ENTRIES_PER_AGE: u64 = 16;

/// The setting that the deleted entries exceed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Excess {
    Bytes(u64),
    Age(u64),
}

impl fmt::Display for Excess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bytes(bytes) => {
                write!(f, "the log is larger than log.retention_bytes = {}", size_text(*bytes))
            }
            Self::Age(age_ns) => {
                write!(f, "they are older than log.retention_age = {}", duration_text(*age_ns))
            }
        }
    }
}

/// A boundary before which the settings keep nothing.
struct ExpiredBoundary {
    /// The boundary's position in [`Boundaries::boundaries`].
    at: usize,
    reason: Excess,
}

/// A trim entry of this leader that is appended, and not applied yet.
#[derive(Clone, Copy, Debug)]
struct PendingTrim {
    index: LogIndex,
    reason: Excess,
}

/// Where the log starts, and where it could start.
#[derive(Debug)]
pub struct Boundaries {
    /// The first entry and offset that the applied trims have kept.
    log_start: LogStart,
    /// Where segments begin after the log's start, ascending.
    boundaries: VecDeque<SegmentStart>,
    /// The largest settings among the voters. While those of a voter are missing, this is the default, which keeps everything.
    in_force: RetentionSettings,
    /// There are rules for kept topics. So a trim waits until most nodes have ended their segments, and archived them.
    has_archive: bool,
    /// How the settings of the nodes differ, as last logged.
    differences: String,
    pending_trim: Option<PendingTrim>,
    /// When the settings and the next trim are checked again. Zero: in the next turn.
    next_check_ns: u64,
}

impl Boundaries {
    pub fn new(log_start: LogStart, boundaries: Vec<SegmentStart>) -> Self {
        let mut retention = Self {
            log_start,
            boundaries: boundaries.into(),
            in_force: RetentionSettings::default(),
            has_archive: false,
            differences: String::new(),
            pending_trim: None,
            next_check_ns: 0,
        };
        retention.drop_old_boundaries();
        retention
    }

    /// A checkpoint has replaced the log.
    pub fn restart(&mut self, log_start: LogStart) {
        let differences = std::mem::take(&mut self.differences);
        let Self { in_force, has_archive, .. } = *self;
        *self = Self { in_force, has_archive, differences, ..Self::new(log_start, Vec::new()) };
    }

    pub const fn log_start(&self) -> LogStart {
        self.log_start
    }

    fn drop_old_boundaries(&mut self) {
        while self
            .boundaries
            .pop_front_if(|boundary| boundary.log_start.index <= self.log_start.index)
            .is_some()
        {}
    }

    /// Records a segment that the log writer has begun. Boundaries at or after its start are of truncated entries, and are dropped.
    pub fn add_segment(&mut self, boundary: SegmentStart) {
        while self.boundaries.pop_back_if(|last| last.log_start.index >= boundary.log_start.index).is_some() {
        }
        self.boundaries.push_back(boundary);
        // The boundary may be of a log that a checkpoint has replaced.
        self.drop_old_boundaries();
        self.next_check_ns = 0;
    }

    /// An archive has changed, so a trim may be possible now.
    pub const fn check_soon(&mut self) {
        self.next_check_ns = 0;
    }

    /// This node has lost leadership, so its trim may never be applied.
    pub const fn forget_trim(&mut self) {
        self.pending_trim = None;
    }

    /// Applies the trim entry at `index`, which moves the log's start forward. False if it is there already.
    fn trim(&mut self, index: LogIndex, log_start: LogStart) -> bool {
        // A new leader can append its own trim before it applies a trim of its predecessor.
        self.pending_trim = self.pending_trim.filter(|own| own.index > index);
        if log_start.index <= self.log_start.index {
            return false;
        }
        self.log_start = log_start;
        self.drop_old_boundaries();
        true
    }

    /// The last boundary before which the settings keep nothing.
    fn last_unneeded(&self, log_time_ns: u64) -> Option<ExpiredBoundary> {
        let mut bytes_behind = 0;
        for (at, boundary) in self.boundaries.iter().enumerate().rev() {
            // The segment that is being filled is not counted, so a little more is kept.
            if let Some(keep) = self.in_force.bytes.filter(|keep| bytes_behind >= *keep) {
                return Some(ExpiredBoundary { at, reason: Excess::Bytes(keep) });
            }
            let age_ns = log_time_ns.saturating_sub(boundary.log_time_ns);
            if let Some(keep_ns) = self.in_force.age_ns.filter(|keep_ns| age_ns > *keep_ns) {
                return Some(ExpiredBoundary { at, reason: Excess::Age(keep_ns) });
            }
            bytes_behind += boundary.bytes_before;
        }
        None
    }

    /// Where the log may start when members and consumers still need `needed` and what follows.
    fn trim_to(&self, log_time_ns: u64, needed: LogStart) -> Option<(LogStart, Excess)> {
        let ExpiredBoundary { mut at, reason } = self.last_unneeded(log_time_ns)?;
        let mut held_bytes = 0;
        let is_needed = |start: LogStart| start.index > needed.index || start.offset > needed.offset;
        while is_needed(self.boundaries[at].log_start) {
            held_bytes += self.boundaries[at].bytes_before;
            // A quiet log may never reach the slack.
            let age_ns = log_time_ns.saturating_sub(self.boundaries[at].log_time_ns);
            let is_overdue = self.in_force.overdue_age_ns().is_some_and(|overdue_ns| age_ns > overdue_ns);
            if is_overdue || held_bytes > self.in_force.slack_bytes {
                // Members that are further behind get a checkpoint. Consumers report the gap.
                break;
            }
            // If even the first boundary would delete needed entries, there is no trim.
            at = at.checked_sub(1)?;
        }
        Some((self.boundaries[at].log_start, reason))
    }

    /// The age at which the log writer ends a segment: normally the retention age. If events stay for more than four times that age, trims
    /// don't work, and more segments would only cost space. Then no segment ends by age. An archive needs ended segments, so with one the
    /// limit only grows, to half the age of the oldest events.
    pub(super) fn segment_age_limit_ns(&self, log_time_ns: u64) -> Option<u64> {
        let keep_ns = self.in_force.age_ns?;
        let oldest =
            self.boundaries.iter().find(|boundary| boundary.log_start.offset > self.log_start.offset);
        let oldest_ns = oldest.map_or(0, |boundary| log_time_ns.saturating_sub(boundary.log_time_ns));
        if oldest_ns / 4 <= keep_ns {
            return Some(keep_ns);
        }
        self.has_archive.then_some(oldest_ns / 2)
    }

    pub const fn set_has_archive(&mut self, has_archive: bool) {
        self.has_archive = has_archive;
    }

    pub const fn is_limited_by_age(&self) -> bool {
        self.in_force.age_ns.is_some()
    }

    /// The events that the log has, and that the settings don't keep.
    pub fn expired_span(&self, log_time_ns: u64) -> Span {
        let start = self
            .last_unneeded(log_time_ns)
            .map_or(self.log_start, |boundary| self.boundaries[boundary.at].log_start);
        Span::new(self.log_start.offset, start.offset)
    }

    /// Whether the log's time must go on to delete the events before `next_offset`. `log_time_ns` is that of the last entry.
    fn needs_time(&self, next_offset: Offset, log_time_ns: u64) -> bool {
        let Some(overdue_ns) = self.in_force.overdue_age_ns() else { return false };
        next_offset > self.log_start.offset
            && self.boundaries.back().is_none_or(|newest| {
                let is_closed = next_offset == newest.log_start.offset;
                // The last events need an entry to end their segment. After that, slow members can delay the trim until it is overdue.
                !is_closed || log_time_ns.saturating_sub(newest.log_time_ns) <= overdue_ns
            })
    }

    /// Whether the log is to be checked now. Not while a trim is in the log and not applied, or leadership is transferred.
    pub fn start_check(&mut self, is_transferring: bool, now_ns: u64) -> bool {
        let is_due = now_ns >= self.next_check_ns && self.pending_trim.is_none() && !is_transferring;
        if is_due {
            self.next_check_ns = now_ns + CHECK_EVERY_NS;
        }
        is_due
    }

    /// When the age of the log's events is to be checked. None while nothing can be deleted: a deadline that has passed would
    /// keep the thread awake.
    pub fn deadline_ns(&self, log: &LogTail) -> Option<u64> {
        let has_events = log.last().next_offset > self.log_start.offset;
        let can_trim = self.in_force.age_ns.is_some() && has_events && self.pending_trim.is_none();
        can_trim.then_some(self.next_check_ns)
    }

    /// Puts the largest settings of `voters` in force. While those of a voter are expected, everything is kept.
    pub(super) fn update_settings(
        &mut self,
        voters: Option<Vec<(NodeId, RetentionSettings)>>,
        is_leader: bool,
    ) {
        let all = voters.iter().flatten().map(|(_, settings)| *settings);
        self.in_force = all.reduce(RetentionSettings::max).unwrap_or_default();
        let Some(voters) = voters.filter(|_| is_leader) else { return };
        let differences = describe_differences(&voters, &self.in_force);
        if differences != self.differences {
            if !differences.is_empty() {
                tracing::warn!(
                    "the nodes have different retention settings, and the largest value applies: {differences}; set the \
                     same values on all nodes"
                );
            }
            self.differences = differences;
        }
    }

    /// Where the leader is to trim the log now, and why. Members and consumers still need `needed` and what follows. The
    /// entry and the event `kept` stay, whatever the settings say.
    pub fn plan_trim(
        &self,
        needed: LogStart,
        kept: LogStart,
        log: &LogTail,
        now_ns: u64,
    ) -> Option<(LogStart, Excess)> {
        let (start, reason) = self.trim_to(log.log_time_ns(now_ns), needed)?;
        let start = self.last_boundary_before(start, kept)?;
        assert!(start.index <= kept.index, "a trim keeps the entries that snapshots need");
        assert!(start.offset <= kept.offset, "a trim keeps the events that wait for the archive");

        let deletes_entries = start.index > self.log_start.index;
        let is_applied = start.index <= log.applied().index;
        (deletes_entries && is_applied).then_some((start, reason))
    }

    fn last_boundary_before(&self, wanted: LogStart, kept: LogStart) -> Option<LogStart> {
        let mut starts = self.boundaries.iter().rev().map(|boundary| boundary.log_start);
        starts.find(|start| start.index <= wanted.index.min(kept.index) && start.offset <= kept.offset)
    }

    fn last_boundary_upto(&self, index: LogIndex) -> Option<LogStart> {
        self.boundaries.iter().rev().map(|boundary| boundary.log_start).find(|start| start.index <= index)
    }

    /// Bytes of the complete segments that begin at this entry or later.
    pub fn bytes_from(&self, first: LogIndex) -> u64 {
        let starts =
            std::iter::once(self.log_start).chain(self.boundaries.iter().map(|boundary| boundary.log_start));
        starts
            .zip(&self.boundaries)
            .filter(|(start, _)| start.index >= first)
            .map(|(_, end)| end.bytes_before)
            .sum()
    }

    /// Bytes of the segments that stay only because the entry `kept` must.
    pub fn count_unneeded_bytes(&self, kept: LogIndex, log_time_ns: u64) -> u64 {
        let count = self.last_unneeded(log_time_ns).map_or(0, |boundary| boundary.at + 1);
        let unneeded = self.boundaries.iter().take(count);
        unneeded.filter(|end| end.log_start.index > kept).map(|end| end.bytes_before).sum()
    }

    /// Whether events that are too old stay only because the entry `kept` must.
    pub fn keeps_old_events(&self, kept: LogIndex, log_time_ns: u64) -> bool {
        let Some(keep_ns) = self.in_force.age_ns else { return false };
        let start = self.last_boundary_upto(kept).unwrap_or(self.log_start);
        let old = self
            .boundaries
            .iter()
            .take_while(|boundary| log_time_ns.saturating_sub(boundary.log_time_ns) > keep_ns);
        old.last().is_some_and(|boundary| boundary.log_start.offset > start.offset)
    }

    /// Whether all entries are applied, and the last one is so old that a no-op may follow.
    pub fn is_quiet(&self, log: &LogTail, now_ns: u64) -> bool {
        let is_long = |age_ns| log.quiet_ns(now_ns) > age_ns / TIME_ENTRIES_PER_AGE;
        self.in_force.age_ns.is_some_and(is_long) && log.last() == log.applied()
    }

    /// Whether the log was quiet for long, and has events that will be too old.
    pub fn is_time_entry_due(&self, log: &LogTail, now_ns: u64) -> bool {
        let last_time_ns = log.log_time_ns(now_ns) - log.quiet_ns(now_ns);
        self.is_quiet(log, now_ns) && self.needs_time(log.last().next_offset, last_time_ns)
    }

    /// The entry at `index` trims the log once it is committed.
    pub const fn trim_appended(&mut self, index: LogIndex, reason: Excess) {
        assert!(self.pending_trim.is_none(), "a leader appends one trim at a time");
        self.pending_trim = Some(PendingTrim { index, reason });
    }

    pub fn trim_in_progress(&self) -> Option<LogIndex> {
        self.pending_trim.map(|trim| trim.index)
    }

    /// The trim entry at `index` is committed. False: the log starts there already.
    pub fn apply_trim(&mut self, index: LogIndex, log_start: LogStart) -> bool {
        let before = self.log_start.offset;
        let own = self.pending_trim.filter(|trim| trim.index == index);
        let has_moved = self.trim(index, log_start);
        if has_moved && log_start.offset > before {
            let reason = own
                .map_or_else(|| "the leader's log has the reason".to_owned(), |trim| trim.reason.to_string());
            tracing::info!("deleted the events {before} to {}: {reason}", log_start.offset.prev());
        }
        has_moved
    }

    /// Where the log of a peer starts after a checkpoint. The peer gets the entries that the settings keep, the slack for `needed`, and all
    /// from `kept` on. Earlier entries could be trimmed before the peer has fetched them.
    pub fn log_start_for_peer(
        &self,
        needed: Option<LogStart>,
        kept: LogStart,
        log: &LogTail,
        now_ns: u64,
    ) -> LogStart {
        let log_time_ns = log.log_time_ns(now_ns);
        let boundary = match needed {
            Some(needed) => self.trim_to(log_time_ns, needed).map(|(start, _)| start),
            None => self.last_unneeded(log_time_ns).map(|boundary| self.boundaries[boundary.at].log_start),
        };
        let boundary = boundary.and_then(|start| self.last_boundary_before(start, kept));
        let start = boundary.filter(|start| start.index <= log.applied().index);
        start.map_or(self.log_start, |start| start.max(self.log_start))
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::{COUNTER_MAX, LogIndex, Offset};
    use tercet_core::entry::LogStart;

    use super::{Boundaries, Excess};
    use crate::log::SegmentStart;
    use crate::protocol::peer::RetentionSettings;

    /// Segments of 10 entries and 100 bytes, one every 5 ns: the boundaries are at 11, 21, ...
    fn retention(segments: u64) -> Boundaries {
        let boundary = |at: u64| SegmentStart {
            log_start: LogStart { index: LogIndex(10 * at + 1), offset: Offset(10 * at + 1) },
            bytes_before: 100,
            log_time_ns: 5 * at,
        };
        let mut retention = Boundaries::new(LogStart::START, Vec::new());
        (1..segments).for_each(|at| retention.add_segment(boundary(at)));
        retention
    }

    fn first(retention: &mut Boundaries, settings: RetentionSettings, reached: u64) -> Option<u64> {
        retention.in_force = settings;
        let needed = LogStart { index: LogIndex(reached + 1), offset: Offset(COUNTER_MAX) };
        retention.trim_to(100, needed).map(|(log_start, _)| log_start.index.0)
    }

    #[test]
    fn trim_keeps_the_configured_size_and_age() {
        let mut log = retention(10);
        let bytes = |bytes| RetentionSettings { bytes: Some(bytes), ..RetentionSettings::default() };
        // The last boundary is at 91; behind it lies the segment that is being filled.
        assert_eq!(first(&mut log, bytes(0), 1000), Some(91));
        assert_eq!(first(&mut log, bytes(1), 1000), Some(81));
        assert_eq!(first(&mut log, bytes(100), 1000), Some(81));
        assert_eq!(first(&mut log, bytes(101), 1000), Some(71));
        assert_eq!(first(&mut log, bytes(800), 1000), Some(11));
        assert_eq!(first(&mut log, bytes(801), 1000), None);
        let age = |age_ns| RetentionSettings { age_ns: Some(age_ns), ..RetentionSettings::default() };
        // The segment before boundary `at` ends at 5 * at.
        assert_eq!(first(&mut log, age(50), 1000), Some(91));
        assert_eq!(first(&mut log, age(80), 1000), Some(31));
        assert_eq!(first(&mut log, age(95), 1000), None);
        assert_eq!(first(&mut log, RetentionSettings::default(), 1000), None);
    }

    #[test]
    fn consumers_delay_a_trim_within_the_slack() {
        let mut log = retention(10);
        let mut first = |position, slack_bytes| {
            log.in_force = RetentionSettings { bytes: Some(0), slack_bytes, ..RetentionSettings::default() };
            let needed = LogStart { index: LogIndex(1000), offset: Offset(position) };
            log.trim_to(100, needed).map(|(log_start, _)| log_start.index.0)
        };
        assert_eq!([first(91, 1000), first(90, 1000), first(10, 1000)], [Some(91), Some(81), None]);
        assert_eq!(first(10, 300), Some(61), "a consumer that is further behind doesn't count");
    }

    #[test]
    fn pitfall_83_slack_age_limits_the_wait() {
        let mut log = retention(10);
        let keep = |slack_age_ns| RetentionSettings {
            bytes: None,
            age_ns: Some(30),
            slack_bytes: 1000,
            slack_age_ns,
        };
        assert_eq!(first(&mut log, keep(None), 3), Some(71));
        assert_eq!(first(&mut log, keep(Some(0)), 3), Some(91));
        assert_eq!(first(&mut log, keep(Some(50)), 3), Some(31));
        assert_eq!(first(&mut log, keep(Some(u64::MAX)), 3), None);
        assert_eq!(first(&mut log, keep(Some(u64::MAX)), 1000), Some(91), "nobody is behind");
        assert_eq!(keep(Some(0)).max(keep(None)), keep(Some(30)), "the default counts as a value");
    }

    #[test]
    fn restored_peer_needs_only_the_configured_size() {
        let mut log = retention(10);
        let keep = RetentionSettings { bytes: Some(100), slack_bytes: 1000, ..RetentionSettings::default() };
        // The log starts at 1 for a slow member, and would start at 81 without it.
        assert_eq!(first(&mut log, keep, 3), None);
        let wanted = log.last_unneeded(100).map(|boundary| log.boundaries[boundary.at].log_start.index.0);
        assert_eq!(wanted, Some(81));
    }

    #[test]
    fn slow_member_delays_the_trim_up_to_the_slack() {
        let mut log = retention(10);
        let keep = |slack_bytes| RetentionSettings {
            bytes: Some(100),
            age_ns: None,
            slack_bytes,
            slack_age_ns: None,
        };
        assert_eq!(first(&mut log, keep(0), 80), Some(81), "it has all that is trimmed");
        assert_eq!(first(&mut log, keep(1000), 79), Some(71));
        assert_eq!(first(&mut log, keep(1000), 35), Some(31));
        assert_eq!(first(&mut log, keep(1000), 3), None, "everything is kept for it");
        assert_eq!(first(&mut log, keep(200), 3), Some(61), "two more segments, not three");
        assert_eq!(first(&mut log, keep(0), 3), Some(81));
    }

    #[test]
    fn time_goes_on_until_the_last_event_is_too_old() {
        // The log starts at offset 1, and its last segment at 21, after an event at 10 ns.
        let mut log = retention(3);
        let needs =
            |log: &Boundaries, next_offset, log_time_ns| log.needs_time(Offset(next_offset), log_time_ns);
        assert!(!needs(&log, 25, 10), "no limit of age");
        log.in_force.age_ns = Some(100);
        assert!(needs(&log, 25, 1000), "the last segment has events, so it must be closed");
        assert!(needs(&log, 21, 210));
        assert!(!needs(&log, 21, 211), "all events are too old, also for a member that is behind");
        assert!(log.trim(LogIndex(200), LogStart { index: LogIndex(21), offset: Offset(21) }));
        assert!(!needs(&log, 21, 10), "all events are deleted");
        assert!(needs(&log, 22, 1000), "there is a new one");
    }

    #[test]
    fn slow_member_delays_a_trim_by_age_only_once_more() {
        let mut log = retention(3);
        let keep = RetentionSettings { age_ns: Some(40), slack_bytes: 1000, ..RetentionSettings::default() };
        // The boundaries are 95 and 90 ns old.
        assert_eq!(first(&mut log, keep, 3), Some(21));
        let keep = RetentionSettings { age_ns: Some(46), ..keep };
        assert_eq!(first(&mut log, keep, 3), Some(11));
        let keep = RetentionSettings { age_ns: Some(48), ..keep };
        assert_eq!(first(&mut log, keep, 3), None);
        assert_eq!(first(&mut log, keep, 1000), Some(21));
    }

    #[test]
    fn segments_end_by_age_only_while_old_ones_are_deleted() {
        let mut log = retention(3);
        log.in_force.age_ns = Some(100);
        assert_eq!(log.segment_age_limit_ns(408), Some(100));
        assert_eq!(log.segment_age_limit_ns(409), None);
        log.has_archive = true;
        assert_eq!(log.segment_age_limit_ns(409), Some(202), "the trim may wait for this node's segment");
        log.log_start.offset = Offset(21);
        assert_eq!(log.segment_age_limit_ns(9000), Some(100), "the old segments have only deleted events");
    }

    #[test]
    fn late_boundaries_of_a_replaced_log_are_ignored() {
        let boundary = |index: u64| SegmentStart {
            log_start: LogStart { index: LogIndex(index), offset: Offset(3 * index) },
            bytes_before: 100,
            log_time_ns: index,
        };
        let mut log = retention(3);
        log.log_start = LogStart { index: LogIndex(50), offset: Offset(150) };
        log.boundaries.clear();
        // Sent before the log was restarted at 50. The boundary of the new segment comes after them.
        [31, 41, 61, 71].into_iter().for_each(|index| log.add_segment(boundary(index)));
        log.add_segment(boundary(50));
        assert!(log.boundaries.is_empty(), "{:?}", log.boundaries);
        log.add_segment(boundary(90));
        assert_eq!(
            log.boundaries.iter().map(|boundary| boundary.log_start.index.0).collect::<Vec<_>>(),
            [90]
        );
    }

    /// Otherwise a new service could begin at entries that the leader's own trim then deletes.
    #[test]
    fn own_trim_outlasts_an_older_one() {
        let start_at = |index| LogStart { index: LogIndex(index), offset: Offset(index) };
        let mut log = retention(5);
        log.trim_appended(LogIndex(50), Excess::Bytes(100));
        assert!(log.trim(LogIndex(45), start_at(11)));
        assert_eq!(log.trim_in_progress(), Some(LogIndex(50)));
        assert!(log.trim(LogIndex(50), start_at(21)));
        assert_eq!(log.trim_in_progress(), None);
    }

    #[test]
    fn truncation_and_trim_remove_boundaries() {
        let mut log = retention(5);
        let boundary = SegmentStart {
            log_start: LogStart { index: LogIndex(25), offset: Offset(25) },
            bytes_before: 40,
            log_time_ns: 60,
        };
        log.add_segment(boundary);
        assert_eq!(
            log.boundaries.iter().map(|boundary| boundary.log_start.index.0).collect::<Vec<_>>(),
            [11, 21, 25]
        );
        assert!(log.trim(LogIndex(200), LogStart { index: LogIndex(21), offset: Offset(21) }));
        assert!(
            !log.trim(LogIndex(201), LogStart { index: LogIndex(11), offset: Offset(11) }),
            "it never moves back"
        );
        assert_eq!(
            log.boundaries.iter().map(|boundary| boundary.log_start.index.0).collect::<Vec<_>>(),
            [25]
        );
    }
}
