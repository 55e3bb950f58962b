//! One node of the model: the core and its disk.

use std::hash::{Hash, Hasher};

use tercet::base::ids::{EntryId, LogIndex, NodeId};
use tercet::raft::{HardState, MembershipLog, Message, Raft, RaftConfig, Restored, Role, TermRuns};

use super::bounds::{Bounds, DiskFault};
use super::history::History;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Disk {
    pub hard: HardState,
    pub log: TermRuns,
    /// A lower bound of the commit index.
    pub hint: LogIndex,
    /// Entries up to here were durable before the last flush, so they cannot be torn. Constant if nothing tears logs.
    pub watermark: LogIndex,
}

/// Hard state that is not durable yet. Its hash leaves out the version, as the core's does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pending {
    pub version: u64,
    pub hard: HardState,
}

impl Hash for Pending {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.hard.hash(hasher);
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Node {
    pub raft: Raft,
    pub disk: Disk,
    pub pending: Option<Pending>,
    /// Whether it was leader after its last step.
    pub was_leader: bool,
}

/// The part of a log that a crash tears.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Torn {
    /// The entries of the last flush, which may be acknowledged.
    Flushed,
    /// The entries that were being written.
    Unflushed,
}

pub const fn id(place: usize) -> NodeId {
    NodeId(place as u16 + 1)
}

impl Node {
    pub fn started(bounds: &Bounds, place: usize, disk: Disk, history: &History) -> Self {
        let mut memberships: MembershipLog = bounds.membership().into();
        for index in disk.log.first_index().get()..=disk.log.last_index().get() {
            let index = LogIndex(index);
            let term = disk.log.term_at(index).unwrap_or_default();
            if let Some(membership) = history.configuration(term, index) {
                memberships.push(index, membership.clone());
            }
        }
        memberships.committed(disk.hint);
        let restored =
            Restored { hard_state: disk.hard, memberships, log: disk.log.clone(), commit_hint: disk.hint };
        let config = RaftConfig { id: id(place), inflight_entries_limit: 8, inflight_bytes_limit: 1 << 20 };
        let mut raft = Raft::new(config, restored);
        raft.start();
        Self { raft, disk, pending: None, was_leader: false }
    }

    /// Clears values that only a restart reads, so that states which differ only in them become equal.
    pub fn clear_restart_state(&mut self) {
        self.disk.hint = LogIndex::ZERO;
        self.disk.watermark = LogIndex::ZERO;
    }

    pub fn leads(&self) -> bool {
        self.raft.role() == Role::Leader
    }

    /// Whether a crash would change anything.
    pub fn can_lose_state(&self) -> bool {
        let loses = self.pending.is_some() || self.disk.log != *self.raft.log();
        loses || self.raft.role() != Role::Follower || self.raft.commit_index() > self.disk.hint
    }

    pub fn flush_hard(&mut self, disk_fault: DiskFault) {
        let Some(Pending { version, hard }) = self.pending.take() else { return };
        if disk_fault != DiskFault::HardState {
            self.disk.hard = hard;
        }
        self.raft.hard_state_flushed(version);
    }

    pub fn flush_log(&mut self, bounds: &Bounds, may_crash: bool) {
        if bounds.disk_fault != DiskFault::Log {
            if may_crash {
                self.disk.hint = self.raft.commit_index();
            }
            if may_crash && bounds.tears > 0 {
                // A truncation or a checkpoint continues in a new file, and everything before it is durable by then.
                self.disk.watermark = self.disk.log.last_index().min(self.common_end());
                self.disk.hint = self.disk.hint.min(self.disk.watermark);
            }
            self.disk.log = self.raft.log().clone();
        }
        let generation = self.raft.log_generation();
        let last = self.raft.last_id().index;
        self.raft.log_stable(generation, last);
    }

    /// The last index up to which the logs in memory and on disk agree.
    fn common_end(&self) -> LogIndex {
        let log = self.raft.log();
        let disk = &self.disk.log;
        let ends = log.last_index().min(disk.last_index()).get();
        let same = |index: &u64| log.term_at(LogIndex(*index)) == disk.term_at(LogIndex(*index));
        LogIndex((1..=ends).rev().find(same).unwrap_or(0))
    }

    /// Removes the committed entries, as after a durable checkpoint. Returns false if there are none.
    pub fn trim(&mut self, may_crash: bool) -> bool {
        let last = self.raft.commit_index();
        if last <= self.raft.log().base().index || self.disk.log != *self.raft.log() {
            return false;
        }
        self.raft.log_trimmed(last);
        self.disk.log.trim_prefix(last);
        if may_crash {
            self.disk.hint = self.disk.hint.max(last);
        }
        true
    }

    /// The disk after a crash that also tears the end of the log; `None` if nothing can be torn.
    pub fn torn(&self, disk_fault: DiskFault, torn: Torn) -> Option<Disk> {
        let mut disk = self.disk.clone();
        let unconfirmed = match torn {
            Torn::Flushed => {
                let last = disk.log.last_id();
                if last.index <= disk.watermark || disk.watermark <= disk.log.base().index {
                    return None;
                }
                disk.log.truncate_from(disk.watermark.next());
                last
            }
            // The flushed entries remain, followed by the header of the next one.
            Torn::Unflushed => {
                let next = disk.log.last_index().next();
                let follows = self.common_end() == disk.log.last_index();
                let term = self.raft.term_at(next).filter(|_| follows)?;
                EntryId::new(term, next)
            }
        };
        let unconfirmed = disk.hard.unconfirmed_tail.max(Some(unconfirmed));
        if disk_fault != DiskFault::UnconfirmedTail {
            disk.hard.unconfirmed_tail = unconfirmed.filter(|unconfirmed| *unconfirmed > disk.log.last_id());
        }
        Some(disk)
    }

    /// Whether the core ignores replies and orders to campaign from older terms. The model drops such messages, so
    /// this must hold in every state.
    pub fn ignores_stale_messages(&self, count: usize) -> bool {
        let mut raft = self.raft.clone();
        let last = raft.last_id();
        for from in (0..count).map(id).filter(|from| *from != self.raft.id()) {
            for term in (1..self.raft.term().get()).map(tercet::base::ids::Term) {
                let matched = last.index;
                let stable = last.index;
                let outcome = tercet::raft::AppendOutcome::Accepted { matched, stable };
                raft.step(from, Message::VoteReply { term, granted: true, last });
                raft.step(from, Message::AppendReply { term, outcome });
                raft.step(from, Message::HeartbeatReply { term, round: 1, matched, stable });
                raft.step(from, Message::TimeoutNow { term });
            }
        }
        raft == self.raft
    }
}
