//! Counts finished disk operations, to distinguish a slow disk from one that hangs.

use tercet_core::base::sync::{Arc, AtomicU64, Ordering};

/// Number of finished disk operations. The log writer's thread increases it, and the batcher reads it. Starting a new segment needs
/// several syncs before the writer can report anything.
#[derive(Clone, Debug, Default)]
pub struct DiskProgress(Arc<AtomicU64>);

impl DiskProgress {
    /// Records a finished disk operation.
    pub fn record_step(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    pub fn finished_steps(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
