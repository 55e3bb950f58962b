//! Memory for queues on the data path.

use std::collections::VecDeque;

/// Blocks for fewer items can come from the C library's cache of freed blocks, and so from the heap of any thread.
const ITEMS_MIN: usize = 256;

/// Like [`VecDeque::push_back`], but a full queue moves to the heap of the calling thread, which may be reserved. The C library
/// would enlarge the block in its old heap.
pub fn push_in_own_heap<T>(queue: &mut VecDeque<T>, item: T) {
    if queue.len() == queue.capacity() {
        let mut larger = VecDeque::with_capacity(ITEMS_MIN.max(2 * queue.len()));
        larger.append(queue);
        *queue = larger;
    }
    queue.push_back(item);
}
