//! An allocator that measures the memory of a decoder.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    /// Bytes that this thread has allocated minus the bytes that it has freed. Negative if it freed those of another
    /// thread.
    static LIVE: Cell<isize> = const { Cell::new(0) };
    /// Maximum of `LIVE`.
    static PEAK: Cell<isize> = const { Cell::new(0) };
    /// The same as `LIVE` for the number of blocks.
    static BLOCKS: Cell<isize> = const { Cell::new(0) };
}

pub struct Counting;

fn note(change: isize, blocks: isize) {
    let _ = BLOCKS.try_with(|live| live.set(live.get() + blocks));
    // Fails only while a thread ends, where no test measures.
    let _ = LIVE.try_with(|live| {
        live.set(live.get() + change);
        let _ = PEAK.try_with(|peak| peak.set(peak.get().max(live.get())));
    });
}

// SAFETY: every call goes to the system allocator unchanged; counting allocates nothing.
unsafe impl GlobalAlloc for Counting {
    // SAFETY: the caller upholds the contract of `GlobalAlloc`.
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        note(layout.size() as isize, 1);
        // SAFETY: same contract as the caller's.
        unsafe { System.alloc(layout) }
    }

    // SAFETY: the caller upholds the contract of `GlobalAlloc`.
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        note(layout.size() as isize, 1);
        // SAFETY: same contract as the caller's.
        unsafe { System.alloc_zeroed(layout) }
    }

    // SAFETY: the caller upholds the contract of `GlobalAlloc`.
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        note(-(layout.size() as isize), -1);
        // SAFETY: same contract as the caller's.
        unsafe { System.dealloc(pointer, layout) }
    }

    // SAFETY: the caller upholds the contract of `GlobalAlloc`.
    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        note(bytes as isize - layout.size() as isize, 0);
        // SAFETY: same contract as the caller's.
        unsafe { System.realloc(pointer, layout, bytes) }
    }
}

/// The memory that this thread holds. The C library adds up to 23 bytes to each block.
pub fn held_bytes() -> isize {
    LIVE.get() + 23 * BLOCKS.get()
}

/// # Panics
/// If `work` ever holds more than `bytes_max` of memory.
pub fn with_memory_limit<T>(what: &str, bytes_max: usize, work: impl FnOnce() -> T) -> T {
    let before = LIVE.get();
    PEAK.set(before);
    let value = work();
    let taken = PEAK.get() - before;
    assert!(taken <= bytes_max as isize, "{what}: {taken} bytes of memory, over the limit of {bytes_max}");
    value
}

#[test]
fn memory_over_the_limit_is_detected() {
    with_memory_limit("a vector", 4096, || drop(vec![1u8; 4096]));
    let over = std::panic::catch_unwind(|| with_memory_limit("a vector", 4095, || drop(vec![1u8; 4096])));
    assert!(over.is_err());
    let zeroed =
        std::panic::catch_unwind(|| with_memory_limit("zeros", 1 << 20, || drop(vec![0u8; 1 << 30])));
    assert!(zeroed.is_err(), "zeroed memory counts before it is touched");
}
