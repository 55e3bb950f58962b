//! Calls that depend on how the C library manages its heaps.
//!
//! glibc has several heaps for the threads of a process, and keeps freed memory. These calls change only where a queue is allocated,
//! and how much memory the process keeps.
//!
//! The caches of recent entries grow in the heap of their own thread, because a spinning thread prepares its heap to avoid page faults.
//! `tercet kafka` returns free memory to the system, and so do the tables after a compaction.

use std::collections::VecDeque;

/// Blocks for fewer items can come from the C library's cache of freed blocks, and so from the heap of any thread.
const ITEMS_MIN: usize = 256;

/// Like [`VecDeque::push_back`], but a full queue moves to the heap of the calling thread, which `runtime/heap.rs` may have prepared.
/// The C library would enlarge the block in its old heap.
pub fn push_in_own_heap<T>(queue: &mut VecDeque<T>, item: T) {
    if queue.len() == queue.capacity() {
        let mut larger = VecDeque::with_capacity(ITEMS_MIN.max(2 * queue.len()));
        larger.append(queue);
        *queue = larger;
    }
    queue.push_back(item);
}

/// Returns free pages of all heaps to the system. The C library would keep most of them.
pub fn release_free_memory() {
    // SAFETY: the call has no preconditions, and the C library takes its locks for it.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
}
