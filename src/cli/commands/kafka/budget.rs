//! Memory that all connections share.

use std::sync::atomic::{AtomicUsize, Ordering};

pub struct Budget {
    free: AtomicUsize,
}

/// Dropping it gives the bytes back.
pub struct Share<'a> {
    budget: &'a Budget,
    pub bytes: usize,
}

impl Budget {
    pub const fn new(bytes: usize) -> Self {
        Self { free: AtomicUsize::new(bytes) }
    }

    /// Takes as much of `bytes` as is free.
    pub fn take_up_to(&self, bytes: usize) -> Share<'_> {
        let taken = |free: usize| Some(free.saturating_sub(bytes));
        let (Ok(free) | Err(free)) = self.free.fetch_update(Ordering::Relaxed, Ordering::Relaxed, taken);
        Share { budget: self, bytes: bytes.min(free) }
    }

    pub fn take(&self, bytes: usize) -> Option<Share<'_>> {
        let taken =
            self.free.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |free| free.checked_sub(bytes));
        taken.ok().map(|_| Share { budget: self, bytes })
    }
}

impl Share<'_> {
    /// Takes more, until it has `bytes` or nothing is free.
    pub fn grow_to(&mut self, bytes: usize) {
        self.bytes += std::mem::take(&mut self.budget.take_up_to(bytes.saturating_sub(self.bytes)).bytes);
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        self.budget.free.fetch_add(self.bytes, Ordering::Relaxed);
    }
}
