//! The number of open client connections, shared by threads. Checked by `tools/lab/tests/threads`.
//!
//! The conductor enforces the limit of connections, but the dispatcher and delivery close them. So all three change the same atomic counts.
//! Connections in shared memory have a limit of their own, and so a second count. A third one shows operators the clients of the previous release.
//! Another gauge of this type counts the subscribers.

use tercet_core::base::sync::{Arc, AtomicUsize, Ordering};

/// Open client connections. The conductor increments it; the agent that closes the connection decrements it.
#[derive(Clone, Default)]
pub struct ConnectionGauge {
    open: Arc<AtomicUsize>,
    in_shared_memory: Arc<AtomicUsize>,
    with_previous_protocol: Arc<AtomicUsize>,
}

impl ConnectionGauge {
    /// Counts a new connection if fewer than `limit` are open.
    pub fn try_enter(&self, limit: usize) -> bool {
        self.open
            .try_update(Ordering::AcqRel, Ordering::Acquire, |open| (open < limit).then_some(open + 1))
            .is_ok()
    }

    /// A connection that has entered uses shared memory.
    pub fn enter_shared_memory(&self) {
        self.in_shared_memory.fetch_add(1, Ordering::Relaxed);
    }

    /// Such a connection is closed. It must also [leave](Self::leave).
    pub fn leave_shared_memory(&self) {
        self.in_shared_memory.fetch_sub(1, Ordering::Relaxed);
    }

    /// A connection that has entered uses the protocol of the previous release.
    pub fn enter_previous_protocol(&self) {
        self.with_previous_protocol.fetch_add(1, Ordering::Relaxed);
    }

    /// Such a connection is closed. It must also [leave](Self::leave).
    pub fn leave_previous_protocol(&self) {
        self.with_previous_protocol.fetch_sub(1, Ordering::Relaxed);
    }

    /// Counts a closed connection.
    pub fn leave(&self) {
        let before = self.open.fetch_sub(1, Ordering::AcqRel);
        debug_assert!(before > 0, "a connection leaves once");
    }

    pub fn open(&self) -> usize {
        self.open.load(Ordering::Acquire)
    }

    pub fn with_previous_protocol(&self) -> usize {
        self.with_previous_protocol.load(Ordering::Relaxed)
    }

    pub fn in_shared_memory(&self) -> usize {
        self.in_shared_memory.load(Ordering::Relaxed)
    }
}
