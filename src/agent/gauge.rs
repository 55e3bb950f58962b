//! The number of open client connections, shared by threads. Checked by `tools/lab/tests/threads`.

use crate::base::sync::{Arc, AtomicUsize, Ordering};

/// Open client connections. The conductor increments it; the agent that closes the connection decrements it.
#[derive(Clone, Default)]
pub struct ConnectionGauge(Arc<AtomicUsize>);

impl ConnectionGauge {
    /// Counts a new connection if fewer than `limit` are open.
    pub fn try_enter(&self, limit: usize) -> bool {
        self.0
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, |open| (open < limit).then_some(open + 1))
            .is_ok()
    }

    /// Counts a closed connection.
    pub fn leave(&self) {
        let before = self.0.fetch_sub(1, Ordering::AcqRel);
        debug_assert!(before > 0, "a connection leaves once");
    }

    pub fn open(&self) -> usize {
        self.0.load(Ordering::Acquire)
    }
}
