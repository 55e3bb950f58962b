//! Settings of the allocator for single commands.

/// Lets all threads share one heap. By default, glibc reserves 64 MiB of addresses for each of up to eight heaps a core, and
/// `ulimit -v` counts them.
pub fn limit_heaps() {
    // SAFETY: the call only changes a setting, and the C library takes its lock for that.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }
}

/// Keeps freed memory for the next large events. By default, glibc returns it to the system, and each event then causes page faults.
pub fn keep_freed_memory() {
    // SAFETY: the calls only change settings, and the C library takes its lock for that.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 4 << 20);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 16 << 20);
    }
}
