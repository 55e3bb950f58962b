//! Limits the address space that the allocator reserves in commands with many threads.

/// Lets all threads share one heap. By default, glibc reserves 64 MiB of addresses for each of up to eight heaps a core, and
/// `ulimit -v` counts them.
pub fn limit_heaps() {
    // SAFETY: the call only changes a setting, and the C library takes its lock for that.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }
}
