//! Prepares the heap of a spinning thread. Otherwise page faults would delay the thread's first events.

use crate::agent::rings::AgentRole;

/// Smaller than the blocks that the C library maps one by one, and returns to the system when they are freed.
const BLOCK_BYTES: usize = 64 << 10;
/// For the newest entries, which a node keeps in memory. Small ones need twice their size.
const ENTRIES_BYTES: usize = 36 << 20;
const BUFFERS_BYTES: usize = 4 << 20;

/// Grows the heap of the calling thread and touches its pages, so that the first events don't wait for that.
///
/// Returns the last block. While it exists, the C library can't shrink the heap again.
pub(super) fn reserve_heap(roles: &[AgentRole]) -> Option<Vec<u8>> {
    let creates_entries =
        roles.iter().any(|role| matches!(role, AgentRole::Batcher | AgentRole::AckReceiver(_)));
    let bytes = BUFFERS_BYTES + if creates_entries { ENTRIES_BYTES } else { 0 };
    // Under a tight limit, the reserve would take the memory that the other threads need.
    let mut probe = Vec::<u8>::new();
    if probe.try_reserve_exact(2 * bytes).is_err() {
        tracing::warn!(
            "cannot reserve {} MiB for a spinning thread, so its first events are slower; raise the limit of memory",
            bytes >> 20
        );
        return None;
    }
    drop(std::hint::black_box(probe));
    // The blocks are filled with ones, because allocating zeros need not touch the pages.
    let blocks: Vec<Vec<u8>> = (0..bytes / BLOCK_BYTES).map(|_| vec![1; BLOCK_BYTES]).collect();
    std::hint::black_box(blocks).pop()
}
