//! Memory of commands with many threads.

/// The C library reserves 64 MiB of addresses for each of up to eight threads a core. `ulimit -v` counts them.
pub fn limit_heaps() {
    // SAFETY: the call only changes a setting, and the C library takes its lock for that.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }
}
