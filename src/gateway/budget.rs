//! Memory that the connections of a gateway share.
//!
//! A limit for each connection would not limit their sum. So a connection takes a [`Share`] of one [`Budget`], and can wait until
//! enough bytes are free. The budget only counts bytes; it allocates no buffers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

#[derive(Clone)]
pub struct Budget(Arc<Shared>);

struct Shared {
    bytes_max: usize,
    /// The sum of all shares.
    used: Mutex<usize>,
    /// Wakes the waiting thread when a share shrinks or is dropped. Only the holder of `turn` waits here.
    has_fallen: Condvar,
    /// The holder of this lock is served next, so that small requests don't keep a large one waiting for ever.
    turn: Mutex<()>,
}

/// Bytes of a budget. Dropping this gives them back.
pub struct Share {
    budget: Arc<Shared>,
    bytes: usize,
}

impl Budget {
    pub fn new(bytes_max: usize) -> Self {
        let shared =
            Shared { bytes_max, used: Mutex::new(0), has_fallen: Condvar::new(), turn: Mutex::new(()) };
        Self(Arc::new(shared))
    }

    pub fn empty_share(&self) -> Share {
        Share { budget: Arc::clone(&self.0), bytes: 0 }
    }

    /// Waits until `bytes` are free, and takes them. A request above the whole budget is granted when nothing else is used. `None`: the
    /// timeout has expired.
    pub fn wait_for(&self, bytes: usize, timeout: Duration) -> Option<Share> {
        let deadline = Instant::now() + timeout;
        let budget = &self.0;
        let _turn = budget.turn.try_lock_until(deadline)?;
        let is_full = |used: &mut usize| *used > 0 && *used + bytes > budget.bytes_max;
        let mut used = budget.used.lock();
        if budget.has_fallen.wait_while_until(&mut used, is_full, deadline).timed_out() {
            return None;
        }
        *used += bytes;
        Some(Share { budget: Arc::clone(budget), bytes })
    }
}

impl Share {
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns false, and changes nothing, if the budget has too few free bytes.
    pub fn resize(&mut self, bytes: usize) -> bool {
        let mut used = self.budget.used.lock();
        let new = *used - self.bytes + bytes;
        if bytes > self.bytes && new > self.budget.bytes_max {
            return false;
        }
        if bytes < self.bytes {
            self.budget.has_fallen.notify_one();
        }
        *used = new;
        self.bytes = bytes;
        true
    }

    /// Takes more bytes, until the share has `bytes` or nothing is free.
    pub fn grow_to(&mut self, bytes: usize) {
        let mut used = self.budget.used.lock();
        let added = bytes.saturating_sub(self.bytes).min(self.budget.bytes_max.saturating_sub(*used));
        *used += added;
        self.bytes += added;
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::{Budget, Duration};

    #[test]
    fn smaller_share_wakes_the_waiting_thread() {
        let budget = Budget::new(10);
        let mut share = budget.empty_share();
        assert!(share.resize(10));
        std::thread::scope(|scope| {
            let waiter = scope.spawn(|| budget.wait_for(5, Duration::from_secs(30)));
            // The test passes in either order, but only a thread that already waits needs the wake.
            std::thread::sleep(Duration::from_millis(50));
            assert!(share.resize(5));
            assert_eq!(waiter.join().unwrap().map(|share| share.bytes()), Some(5));
        });
    }
}
