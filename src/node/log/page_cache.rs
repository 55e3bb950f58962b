//! Keeps a fast-growing log from filling the page cache.
//!
//! A write to a new file needs new pages, and their first use costs several times as much as the write. Pages that were just freed are
//! cheap. So the store drops what large flushes have made durable, except for the newest part, which followers and subscribers may need.
//!
//! A log that grows slowly stays in the cache. So does a recycled file, whose pages are used again anyway.

use std::collections::VecDeque;
use std::ops::Range;

/// The cache drops only whole folios, which can be this large.
pub(super) const SLICE_BYTES: u64 = 2 << 20;
/// A flush of this size shows that the log grows fast.
const LARGE_FLUSH_BYTES: u64 = 128 << 10;
/// The newest slices stay in the cache. They are twice as much as the batcher keeps in memory.
const KEPT_SLICES: usize = 16;

/// A part of the segment with the number `seq`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Slice {
    pub seq: u64,
    pub position: u64,
}

/// The slices that large flushes have completed, the oldest first.
#[derive(Default)]
pub(super) struct CachedSlices(VecDeque<Slice>);

impl CachedSlices {
    /// A flush has made these bytes of a new segment durable.
    pub fn note_flush(&mut self, seq: u64, flushed: Range<u64>) {
        if flushed.end.saturating_sub(flushed.start) < LARGE_FLUSH_BYTES {
            return;
        }
        // The first slice has the watermark, which is written again.
        let numbers = (flushed.start / SLICE_BYTES).max(1)..flushed.end / SLICE_BYTES;
        self.0.extend(numbers.map(|number| Slice { seq, position: number * SLICE_BYTES }));
    }

    /// The next slice that should leave the cache.
    pub fn take_old(&mut self) -> Option<Slice> {
        if self.0.len() > KEPT_SLICES { self.0.pop_front() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::{CachedSlices, SLICE_BYTES};

    /// The numbers of the dropped slices, after 40 MiB were written with flushes of this size.
    fn list_dropped(flush_bytes: u64) -> Vec<u64> {
        let mut cached = CachedSlices::default();
        for start in (0..40 << 20).step_by(flush_bytes as usize) {
            cached.note_flush(1, start..start + flush_bytes);
        }
        std::iter::from_fn(|| cached.take_old()).map(|slice| slice.position / SLICE_BYTES).collect()
    }

    #[test]
    fn only_old_slices_of_large_flushes_are_dropped() {
        assert_eq!(list_dropped(256 << 10), [1, 2, 3]);
        assert_eq!(list_dropped(8 << 20), [1, 2, 3]);
        assert!(list_dropped(64 << 10).is_empty());
    }
}
