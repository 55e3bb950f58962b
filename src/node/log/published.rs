//! Shares with readers how far the writer has filled a segment, and a sparse index of its entries. `tools/lab/tests/threads`
//! checks this code in every order of steps.
//!
//! The writer stores the end position, then the next offset, then the last index, each with release order. A reader
//! loads them in the reverse order with acquire. So the end position that it sees covers the last index that it sees.
//! Bytes below the published end never change (rule 9).

use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::base::sync::{AtomicU64, AtomicUsize, Ordering};

/// Distance between two points of the sparse index. A lookup scans at most this far, plus one entry.
pub const POINT_STRIDE_BYTES: u64 = 64 << 10;

/// How far a segment can be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Published {
    /// Last complete entry; `base_index - 1` if there is none.
    pub last_index: LogIndex,
    /// Offset of the first event after that entry.
    pub next_offset: Offset,
    pub end_position: u64,
}

/// The published end of a segment, shared by one writer and all readers.
#[derive(Debug)]
pub struct PublishedTail {
    end_position: AtomicU64,
    next_offset: AtomicU64,
    last_index: AtomicU64,
}

impl PublishedTail {
    /// Creates a tail with this first value.
    pub fn new(at: Published) -> Self {
        Self {
            end_position: AtomicU64::new(at.end_position),
            next_offset: AtomicU64::new(at.next_offset.0),
            last_index: AtomicU64::new(at.last_index.0),
        }
    }

    /// The current value, for any thread. During a concurrent `publish`, the offset may be newer than the index, and
    /// the end newer than both.
    pub fn get(&self) -> Published {
        let last_index = LogIndex(self.last_index.load(Ordering::Acquire));
        let next_offset = Offset(self.next_offset.load(Ordering::Acquire));
        let end_position = self.end_position.load(Ordering::Acquire);
        Published { last_index, next_offset, end_position }
    }

    /// Moves the tail. Only for the writer.
    ///
    /// # Panics
    /// When the tail would move back.
    pub fn publish(&self, to: Published) {
        assert!(
            to.end_position >= self.end_position.load(Ordering::Relaxed),
            "a published tail never moves back"
        );
        self.end_position.store(to.end_position, Ordering::Release);
        self.next_offset.store(to.next_offset.0, Ordering::Release);
        self.last_index.store(to.last_index.0, Ordering::Release);
    }
}

/// The position of an entry, and the log's state before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Point {
    pub index: LogIndex,
    /// Offset of its first event, or of the next event if it has none.
    pub base_offset: Offset,
    pub position: u64,
    /// Chain value of the entry before it.
    pub prev_chain: u64,
}

#[derive(Debug, Default)]
struct PointCell {
    index: AtomicU64,
    base_offset: AtomicU64,
    position: AtomicU64,
    prev_chain: AtomicU64,
}

impl PointCell {
    fn load(&self) -> Point {
        Point {
            index: LogIndex(self.index.load(Ordering::Relaxed)),
            base_offset: Offset(self.base_offset.load(Ordering::Relaxed)),
            position: self.position.load(Ordering::Relaxed),
            prev_chain: self.prev_chain.load(Ordering::Relaxed),
        }
    }
}

/// Positions of entries, at least [`POINT_STRIDE_BYTES`] apart, so that a lookup need not scan from the segment's
/// start. The only writer fills each cell once, before it increases the count.
#[derive(Debug)]
pub struct SparseIndex {
    points: Box<[PointCell]>,
    point_count: AtomicUsize,
}

impl SparseIndex {
    /// Creates an empty index for a segment of this size.
    pub fn new(segment_bytes: u64) -> Self {
        // At most one point for each stride, and the first entry's.
        let points_max = (segment_bytes / POINT_STRIDE_BYTES + 2) as usize;
        Self {
            points: (0..points_max).map(|_| PointCell::default()).collect(),
            point_count: AtomicUsize::new(0),
        }
    }

    /// Adds an entry that is about to be published, unless the last point is close to it. Only for the writer.
    pub fn note(&self, point: Point) {
        let count = self.point_count.load(Ordering::Relaxed);
        let due = match count.checked_sub(1) {
            None => true,
            Some(last) => {
                point.position >= self.points[last].position.load(Ordering::Relaxed) + POINT_STRIDE_BYTES
            }
        };
        if !due {
            return;
        }
        let Some(cell) = self.points.get(count) else { return };
        cell.index.store(point.index.0, Ordering::Relaxed);
        cell.base_offset.store(point.base_offset.0, Ordering::Relaxed);
        cell.position.store(point.position, Ordering::Relaxed);
        cell.prev_chain.store(point.prev_chain, Ordering::Relaxed);
        self.point_count.store(count + 1, Ordering::Release);
    }

    /// The last point for which `not_after` holds. For any thread. The point may be after the published tail.
    pub fn last_point(&self, not_after: impl Fn(&Point) -> bool) -> Option<Point> {
        let count = self.point_count.load(Ordering::Acquire);
        let before = self.points[..count].partition_point(|cell| not_after(&cell.load()));
        before.checked_sub(1).map(|last| self.points[last].load())
    }
}
