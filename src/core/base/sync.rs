//! The atomics and the lock for code that several threads share.
//!
//! `tools/lab/tests/threads` compiles such files a second time, under a model checker that replaces this module. So they
//! must take all their atomics from here and import nothing else that synchronizes threads.

pub use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};
pub use std::sync::{Arc, Mutex};

/// A number that no other running thread has. It is never zero.
#[inline]
pub fn current_thread() -> usize {
    thread_local!(static MARK: u8 = const { 0 });
    MARK.with(|mark| std::ptr::from_ref(mark).addr())
}
