//! The committed rules of the archive and the history of the log, for the reader and for delivery.
//!
//! The rules say which topics are kept. They are shared instead of sent, because a message could arrive after an agent has seen a newer
//! log start. Only the batcher sets them, and only in memory.
//!
//! When a checkpoint replaces the log, the archive may have events that the cluster has given up. The batcher then sets `new_log_start`,
//! and the reader loads the archive again once it has the new log's files.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tercet_core::base::ids::LogIndex;
use tercet_core::entry::{ArchiveRules, LogHistory};

/// The batcher sets them before any other agent learns of a later commit, or of a later start of the log. Only readers of deleted
/// events need the lock.
#[derive(Clone, Default)]
pub struct CommittedRules(Arc<Shared>);

#[derive(Default)]
struct Shared {
    index: AtomicU64,
    rules: Mutex<Arc<ArchiveRules>>,
    /// Counts the changes of `history`, so that delivery needs no lock to see that there was none.
    history_changes: AtomicU64,
    history: Mutex<Arc<LogHistory>>,
    new_log_start: AtomicU64,
}

impl CommittedRules {
    pub fn set(&self, rules: &Arc<ArchiveRules>) {
        *self.0.rules.lock() = Arc::clone(rules);
        self.0.index.store(rules.index.0, Ordering::Release);
    }

    /// Zero: the cluster has never had rules.
    pub fn index(&self) -> LogIndex {
        LogIndex(self.0.index.load(Ordering::Acquire))
    }

    pub fn get(&self) -> Arc<ArchiveRules> {
        Arc::clone(&self.0.rules.lock())
    }

    /// Call this before [`set`](Self::set), so that no agent has newer rules than its history.
    pub fn set_history(&self, history: &Arc<LogHistory>) {
        *self.0.history.lock() = Arc::clone(history);
        self.0.history_changes.fetch_add(1, Ordering::Release);
    }

    /// The history, if it has changed since the last call with this counter.
    pub fn take_history(&self, seen_changes: &mut u64) -> Option<Arc<LogHistory>> {
        let changes = self.0.history_changes.load(Ordering::Acquire);
        (std::mem::replace(seen_changes, changes) != changes).then(|| Arc::clone(&self.0.history.lock()))
    }

    /// A checkpoint replaces a log whose last events the cluster may have given up. The new log begins at this index.
    pub fn set_new_log_start(&self, index: LogIndex) {
        self.0.new_log_start.store(index.0, Ordering::Release);
    }

    /// The archive must not be used until the log's files begin here. Zero: no such log was replaced.
    pub fn new_log_start(&self) -> LogIndex {
        LogIndex(self.0.new_log_start.load(Ordering::Acquire))
    }
}
