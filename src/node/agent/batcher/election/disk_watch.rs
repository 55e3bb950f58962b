//! A leader whose disk hangs gives up leadership, even though its heartbeats still flow (PITFALLS 12).
//!
//! While the log writer owes a report, this agent watches the time since the last report or finished disk step. After
//! `disk_stall_limit` the disk counts as stalled: the node gives up leadership, and does not campaign.
//!
//! A leader counts a report as owed only while the disks of other voters make progress without its own. Disks that share a
//! device hang together. Then no other node could do better, and an election would only add to the outage.
//!
//! While entries are not committed, a leader also owes the old entries that followers wait for. Reading them can hang too.
//!
//! A disk that refuses to grow the log, because it is full for example, counts as stalled at once.
//!
//! This file does no I/O. It changes [`DiskWatch`] and a counter, and reports each stall and recovery to the Raft core.

use tercet_core::base::clock::NS_PER_MS;
use tercet_core::base::ids::LogIndex;

use crate::agent::batcher::context::Context;
use crate::agent::batcher::log_tail::LogTail;
use crate::agent::batcher::members::Members;
use crate::agent::batcher::peers::Peers;
use crate::log::{DiskErrorKind, DiskProgress};
use crate::raft::{Progress, Raft};

/// The progress of this node's disk, and of the others.
#[derive(Debug)]
pub struct DiskWatch {
    /// The setting `disk_stall_limit`.
    limit_ns: u64,
    disk_progress: DiskProgress,
    /// Steps that the disk had finished at the last check.
    steps: u64,
    /// The highest stable index among the other voters, at the last check.
    others_stable: LogIndex,
    /// When another voter last made progress, or had the whole log. `None`: no voter is ahead of this disk.
    others_progress_ns: Option<u64>,
    /// The start of the wait for the disk. Each report or finished step restarts the wait. `None`: no report is owed.
    owed_since_ns: Option<u64>,
    is_stalled: bool,
    /// Why the log cannot grow, as the log writer reported last.
    refusal: Option<DiskErrorKind>,
}

impl DiskWatch {
    pub fn new(disk_progress: DiskProgress, limit_ns: u64) -> Self {
        Self {
            limit_ns,
            steps: disk_progress.finished_steps(),
            disk_progress,
            others_stable: LogIndex::ZERO,
            others_progress_ns: None,
            owed_since_ns: None,
            is_stalled: false,
            refusal: None,
        }
    }

    /// The log writer has reported something.
    pub const fn note_progress(&mut self, now_ns: u64) {
        if self.owed_since_ns.is_some() {
            self.owed_since_ns = Some(now_ns);
        }
    }

    pub const fn set_refusal(&mut self, refusal: Option<DiskErrorKind>) {
        self.refusal = refusal;
    }

    /// A slow disk that still finishes steps is not stalled.
    fn check_steps(&mut self, now_ns: u64) {
        let steps = self.disk_progress.finished_steps();
        if self.steps != steps {
            self.steps = steps;
            self.note_progress(now_ns);
        }
    }

    /// Records the progress of the other voters, and returns whether one is ahead of this disk and still works. `own` and `others` are
    /// stable indexes, and `last` is the end of the log.
    fn do_others_progress(&mut self, own: LogIndex, others: LogIndex, last: LogIndex, now_ns: u64) -> bool {
        let before = std::mem::replace(&mut self.others_stable, others);
        if others <= own {
            self.others_progress_ns = None;
        } else if others > before || others >= last {
            self.others_progress_ns = Some(now_ns);
        }
        // Progress counts for only a quarter of the limit. So if all disks hang together, the wait ends before it becomes a stall.
        self.others_progress_ns.is_some_and(|at_ns| now_ns.saturating_sub(at_ns) < self.limit_ns / 4)
    }

    /// Returns whether the disk has just stalled or recovered.
    fn update(&mut self, is_report_owed: bool, now_ns: u64) -> bool {
        self.owed_since_ns = is_report_owed.then(|| self.owed_since_ns.unwrap_or(now_ns));
        let is_stalled = self.hangs(now_ns) || self.refusal.is_some();
        let has_changed = self.is_stalled != is_stalled;
        self.is_stalled = is_stalled;
        has_changed
    }

    fn hangs(&self, now_ns: u64) -> bool {
        self.owed_since_ns.is_some_and(|since_ns| now_ns.saturating_sub(since_ns) >= self.limit_ns)
    }

    pub const fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    /// Whether the log accepts no entries, because the disk is full.
    pub fn is_full(&self) -> bool {
        self.refusal == Some(DiskErrorKind::Full)
    }

    /// Why the disk counts as stalled, if it does.
    pub fn describe_stall(&self) -> Option<String> {
        let hangs = || format!("no disk write finished for {} ms", self.limit_ns / NS_PER_MS);
        self.is_stalled.then(|| self.refusal.map_or_else(hangs, |kind| kind.as_str().to_owned()))
    }

    pub fn deadline_ns(&self) -> Option<u64> {
        let since_ns = self.owed_since_ns.filter(|_| !self.is_stalled)?;
        Some(since_ns + self.limit_ns)
    }
}

impl DiskWatch {
    /// Notifies the Raft core when the disk stalls or recovers, which can end this node's leadership. Returns true after either change.
    pub fn watch(&mut self, members: &Members, peers: &Peers, cx: &mut Context) -> bool {
        self.check_steps(cx.now_ns);
        let is_report_owed = self.is_report_owed(&cx.raft, &cx.log, members, peers, cx.now_ns);
        if !self.update(is_report_owed, cx.now_ns) {
            return false;
        }
        let stall = self.describe_stall();
        if stall.is_some() && self.refusal.is_none() {
            cx.counters.disk_stalls.increment();
        }
        let was_leader = cx.raft.is_leader();
        cx.raft.set_disk_stalled(stall.is_some());
        match stall {
            Some(reason) if was_leader && !cx.raft.is_leader() => {
                tracing::warn!("giving up leadership: {reason}");
            }
            Some(reason) => tracing::warn!("{reason}"),
            None => tracing::info!("the disk finishes writes again"),
        }
        true
    }

    /// Whether the log writer owes a report: of entries that are not stable here, or of the hard state. On a leader: whether
    /// other voters store entries that this disk lacks, or followers wait for old entries from it. The commit index alone would not show
    /// that, because nothing is committed while followers wait for entries that only this disk has.
    fn is_report_owed(
        &mut self,
        raft: &Raft,
        log: &LogTail,
        members: &Members,
        peers: &Peers,
        now_ns: u64,
    ) -> bool {
        let own = raft.stable_index();
        let last = log.last().index;
        if !raft.is_leader() {
            return own < last || members.hard_state().has_outstanding();
        }
        // A commit beyond this disk shows that a majority works without it.
        if own < raft.commit_index() || owes_old_entries(raft, log, peers) {
            return true;
        }
        let voters = raft.membership().voters().iter();
        let others = voters.filter_map(|voter| raft.progress(*voter)).map(Progress::stable).max();
        self.do_others_progress(own, others.unwrap_or_default(), last, now_ns)
    }
}

/// As leader: whether a follower waits for old entries from this disk, while the end of the log is not committed.
pub fn owes_old_entries(raft: &Raft, log: &LogTail, peers: &Peers) -> bool {
    raft.is_leader()
        && raft.commit_index() < log.last().index
        && peers.iter().any(|peer| peer.catch_up.has_request() && !raft.membership().is_standby(peer.id()))
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::LogIndex;

    use super::DiskWatch;
    use crate::log::{DiskErrorKind, DiskProgress};

    #[test]
    fn disk_stalls_after_the_limit_without_progress() {
        let disk_progress = DiskProgress::default();
        let mut watch = DiskWatch::new(disk_progress.clone(), 100);
        assert!(!watch.update(true, 0) && !watch.update(true, 99));
        assert_eq!(watch.deadline_ns(), Some(100));
        disk_progress.record_step();
        watch.check_steps(99);
        assert!(!watch.update(true, 198) && watch.update(true, 199));
        assert!(watch.describe_stall().is_some() && watch.deadline_ns().is_none());
        assert!(watch.update(false, 200));
        watch.set_refusal(Some(DiskErrorKind::Full));
        assert!(watch.update(false, 201), "a full disk stalls at once");
    }

    #[test]
    fn others_count_only_while_they_make_progress() {
        let mut watch = DiskWatch::new(DiskProgress::default(), 100);
        let mut progress =
            |others, now_ns| watch.do_others_progress(LogIndex(5), LogIndex(others), LogIndex(9), now_ns);
        assert!(!progress(5, 0), "no further than this disk");
        assert!(progress(6, 10) && progress(6, 34) && !progress(6, 35), "all hang");
        assert!(progress(9, 40) && progress(9, 400), "another disk has everything");
    }
}
