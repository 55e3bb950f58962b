//! Switches and values that the agents and the process share. `tools/lab/tests/threads` checks them.
//!
//! A message would wait behind the others in a ring, and would wake its receiver. Here only the newest value matters, so agents
//! read it when they need it. [`Control`] drains and stops the node. [`CommitTail`] has the positions that the batcher publishes.

use crossbeam::utils::CachePadded;
use parking_lot::Mutex;
use tercet_core::base::sync::{Arc, AtomicBool, AtomicU64, Ordering, fence};
use tercet_core::base::tls::ClientRefusal;

use crate::log::Borrower;

/// Why a node cannot go on. The process prints one line and exits with [`Fatal::exit_code`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fatal {
    /// The disk failed in a way that must not be retried (PITFALLS 55).
    Disk(String),
    /// An operation that can't be retried has failed because the disk is full. The node can start again when there is space.
    DiskFull(String),
    /// This node's log differs from the others' where it must not. The node must not take part.
    Divergence(String),
    /// The log contains something that this binary does not know (rule 16).
    Unknown(String),
}

impl Fatal {
    pub const fn exit_code(&self) -> i32 {
        match self {
            Self::Disk(_) => 6,
            Self::Divergence(_) => 4,
            Self::DiskFull(_) | Self::Unknown(_) => 2,
        }
    }

    /// The message for the operator.
    pub fn line(&self) -> &str {
        match self {
            Self::Disk(text) | Self::DiskFull(text) | Self::Divergence(text) | Self::Unknown(text) => text,
        }
    }
}

#[derive(Default)]
struct State {
    draining: AtomicBool,
    drained: AtomicBool,
    stopped: AtomicBool,
    ready: AtomicBool,
    /// The code of a `ClientRefusal`, or zero.
    client_refusal: AtomicU64,
    borrower: Mutex<Option<Borrower>>,
    fatal: Mutex<Option<Fatal>>,
    damage: Mutex<Option<String>>,
}

/// Shared switches of one node, read once in each duty cycle.
#[derive(Clone, Default)]
pub struct Control(Arc<State>);

impl Control {
    /// All switches off.
    pub fn new() -> Self {
        Self::default()
    }

    /// Asks the node to refuse new events and finish those in flight. [`Control::is_drained`] reports the end.
    pub fn drain(&self) {
        self.0.draining.store(true, Ordering::Release);
    }

    /// True once [`Control::drain`] was called.
    pub fn is_draining(&self) -> bool {
        self.0.draining.load(Ordering::Acquire)
    }

    /// Called by the batcher when nothing is in flight any more.
    pub fn set_drained(&self) {
        self.0.drained.store(true, Ordering::Release);
    }

    /// True once nothing is in flight after a drain.
    pub fn is_drained(&self) -> bool {
        self.0.drained.load(Ordering::Acquire)
    }

    /// Ends every thread after its current turn.
    pub fn stop(&self) {
        self.0.stopped.store(true, Ordering::Release);
    }

    /// True once threads should end.
    pub fn is_stopped(&self) -> bool {
        self.0.stopped.load(Ordering::Acquire)
    }

    /// Called by the conductor when both listeners accept.
    pub fn set_ready(&self) {
        self.0.ready.store(true, Ordering::Release);
    }

    /// True once the node accepts connections.
    pub fn is_ready(&self) -> bool {
        self.0.ready.load(Ordering::Acquire)
    }

    /// Called by the process: why another node should lead, if one can.
    pub fn set_client_refusal(&self, refusal: Option<ClientRefusal>) {
        self.0.client_refusal.store(refusal.map_or(0, |refusal| refusal as u64), Ordering::Relaxed);
    }

    /// Why this node refuses all new clients, or soon will. So it should not lead if another one can.
    pub fn client_refusal(&self) -> Option<ClientRefusal> {
        ClientRefusal::from_code(self.0.client_refusal.load(Ordering::Relaxed))
    }

    /// The batcher sets who may use the reserve of disk space. A command would not work: on a full disk, the log writer holds its
    /// commands.
    pub fn lend_reserve(&self, borrower: Option<Borrower>) {
        *self.0.borrower.lock() = borrower;
    }

    /// Who may use the disk space that is set aside. The log writer asks only while it waits for space.
    pub fn borrower(&self) -> Option<Borrower> {
        *self.0.borrower.lock()
    }

    /// Called by an agent that cannot go on. Keeps the first reason and stops all threads.
    pub fn fail(&self, fatal: Fatal) {
        let mut slot = self.0.fatal.lock();
        if slot.is_none() {
            *slot = Some(fatal);
        }
        drop(slot);
        self.stop();
    }

    /// Called by the reader when a part of the log is unreadable. Keeps the first report.
    pub fn report_damage(&self, damage: String) {
        self.0.damage.lock().get_or_insert(damage);
    }

    /// The damage that was found in the log while the node ran.
    pub fn damage(&self) -> Option<String> {
        self.0.damage.lock().clone()
    }

    /// The reason for which an agent gave up, if one did.
    pub fn fatal(&self) -> Option<Fatal> {
        self.0.fatal.lock().clone()
    }
}

/// The newest commit position. The batcher sets it for agents that need only the newest value.
///
/// There is a single writer. It stores `commit_index` last, with release order. So a reader that loads an index sees
/// an offset at least as new.
#[derive(Clone, Default)]
pub struct CommitTail(Arc<CommitTailState>);

#[derive(Default)]
struct CommitTailState {
    commit_index: CachePadded<AtomicU64>,
    last_offset: AtomicU64,
    commit_hint: AtomicU64,
    readable_index: CachePadded<AtomicU64>,
    readable_offset: AtomicU64,
    log_start_offset: AtomicU64,
    /// The opposite of `is_disk_awaited`, so that by default each report wakes the batcher.
    reports_can_wait: AtomicBool,
}

impl CommitTail {
    pub fn set_committed(&self, commit_index: u64, last_offset: u64) {
        debug_assert!(
            commit_index >= self.0.commit_index.load(Ordering::Relaxed),
            "commit index never falls"
        );
        self.0.last_offset.store(last_offset, Ordering::Release);
        self.0.commit_index.store(commit_index, Ordering::Release);
    }

    /// Sets how far this node's own flushed log is known to be committed.
    ///
    /// This can be less than the commit index. A committed entry may not have reached this disk yet, and the disk may
    /// still hold an older uncommitted entry at the same index. A restart must not trust that one.
    pub fn set_hint(&self, commit_index: u64, flushed_index: u64) {
        self.0.commit_hint.store(commit_index.min(flushed_index), Ordering::Release);
    }

    /// Everything up to this index is flushed on this node and committed, so a restart may trust it.
    pub fn commit_hint(&self) -> u64 {
        self.0.commit_hint.load(Ordering::Acquire)
    }

    /// Sets the log start: the offset of the first event that is kept.
    pub fn set_log_start(&self, first_offset: u64) {
        self.0.log_start_offset.store(first_offset, Ordering::Release);
    }

    /// The first offset that is kept.
    pub fn log_start_offset(&self) -> u64 {
        self.0.log_start_offset.load(Ordering::Acquire)
    }

    /// Sets how much of the committed log this node's files contain: the last index, and the last event up to
    /// there.
    ///
    /// This can be less than the commit index. Until the log writer has carried out a truncation, the files still
    /// hold the replaced entries (PITFALLS 29).
    pub fn set_readable(&self, index: u64, last_offset: u64) {
        self.0.readable_offset.store(last_offset, Ordering::Release);
        self.0.readable_index.store(index, Ordering::Release);
    }

    /// Sets whether the batcher waits for what this node's disk stores next. If not, the log writer's reports don't wake it.
    pub fn await_disk(&self, is_awaited: bool) {
        // The flag is the opposite of `is_awaited`, so equal values mean a change. Only a change needs the fence.
        if self.0.reports_can_wait.load(Ordering::Relaxed) == is_awaited {
            self.0.reports_can_wait.store(!is_awaited, Ordering::Relaxed);
            // The batcher looks for reports after this, and the log writer asks after it has sent one. So one of them notices.
            fence(Ordering::SeqCst);
        }
    }

    /// Whether the batcher waits for this node's disk. After a report, the log writer wakes the batcher only if this is true.
    pub fn is_disk_awaited(&self) -> bool {
        fence(Ordering::SeqCst);
        !self.0.reports_can_wait.load(Ordering::Relaxed)
    }

    /// Up to this index, the files contain the committed log.
    pub fn readable_index(&self) -> u64 {
        self.0.readable_index.load(Ordering::Acquire)
    }

    /// The last event up to [`Self::readable_index`], or a newer one if it has advanced since it was read.
    pub fn readable_offset(&self) -> u64 {
        self.0.readable_offset.load(Ordering::Acquire)
    }

    pub fn commit_index(&self) -> u64 {
        self.0.commit_index.load(Ordering::Acquire)
    }

    /// Offset of the last committed event, at least as new as a commit index that was read before.
    pub fn last_offset(&self) -> u64 {
        self.0.last_offset.load(Ordering::Acquire)
    }
}
