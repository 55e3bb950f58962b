//! Asks the processor to load memory into its cache.
//!
//! Lookups in a large table mostly wait for memory. If several loads start early, their waits overlap. No result depends on this.

use std::sync::Arc;

const CACHE_LINE_BYTES: usize = 64;
/// The processor notices a longer sequential read by itself.
const BYTES_MAX: usize = 2048;

/// Starts to load the bytes of a value, and doesn't wait for them. It does nothing on other processors than x86-64 and ARM64.
#[inline]
pub fn prefetch<T: ?Sized>(value: &T) {
    prefetch_bytes(std::ptr::from_ref(value).cast(), size_of_val(value));
}

/// Like [`prefetch`], but also loads the two reference counts before the value, because a change of the value checks them first.
#[inline]
pub fn prefetch_shared<T: ?Sized>(shared: &Arc<T>) {
    let counts_bytes = 2 * size_of::<usize>();
    let start = Arc::as_ptr(shared).cast::<u8>().wrapping_sub(counts_bytes);
    prefetch_bytes(start, counts_bytes + size_of_val(&**shared));
}

/// Like [`prefetch`], for memory to which no reference may exist.
#[inline]
pub fn prefetch_bytes(start: *const u8, bytes: usize) {
    let bytes = bytes.min(BYTES_MAX);
    // The last step reaches the end of a value that doesn't begin at the start of a cache line.
    for at in (0..bytes + CACHE_LINE_BYTES - 1).step_by(CACHE_LINE_BYTES) {
        prefetch_line(start.wrapping_add(at));
    }
}

#[inline]
fn prefetch_line(address: *const u8) {
    // SAFETY: a prefetch accepts any address, and changes nothing. Each x86-64 processor has SSE.
    #[cfg(target_arch = "x86_64")]
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address.cast());
    }
    // SAFETY: a prefetch accepts any address, and changes nothing.
    #[cfg(target_arch = "aarch64")]
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{0}]", in(reg) address, options(nostack, readonly, preserves_flags));
    }
    // On other processors, the argument would be unused.
    let _ = address;
}
