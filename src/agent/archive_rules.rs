//! The committed rules of the archive, for the reader and for delivery.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::base::ids::LogIndex;
use crate::entry::ArchiveRules;

/// The batcher sets them before any other agent learns of a later commit, or of a later start of the log. Only readers of deleted
/// events need the lock.
#[derive(Clone, Default)]
pub struct CommittedRules(Arc<(AtomicU64, Mutex<Arc<ArchiveRules>>)>);

impl CommittedRules {
    pub fn set(&self, rules: &Arc<ArchiveRules>) {
        *self.0.1.lock() = Arc::clone(rules);
        self.0.0.store(rules.index.0, Ordering::Release);
    }

    /// Zero: the cluster has never had rules.
    pub fn index(&self) -> LogIndex {
        LogIndex(self.0.0.load(Ordering::Acquire))
    }

    pub fn get(&self) -> Arc<ArchiveRules> {
        Arc::clone(&self.0.1.lock())
    }
}
