//! Positions that the log writer and the batcher publish for readers: `log/published.rs`, `log/hold.rs` and the pairs
//! of `agent/rings/control.rs`. Also the order in which changes of segments, reports and requests cross the rings.

use std::sync::Arc;

use loom::cell::UnsafeCell;
use loom::thread;

use crate::checker::{Model, check};
use crate::control::CommitTail;
use crate::hold::is_unshared;
use crate::ids::{LogIndex, Offset};
use crate::metrics::Counter;
use crate::published::{POINT_STRIDE_BYTES, Point, Published, PublishedTail, SparseIndex};
use crate::ring::{RingReceiver, RingSender, WakeHandle, ring};
use crate::sync_model;

/// Entries in the modelled segment. Each is long enough to get a point in the sparse index.
const ENTRIES: u64 = 2;
const START: u64 = 4096;
const EVENTS: u64 = 10;

fn entry_start(index: u64) -> u64 {
    START + (index - 1) * POINT_STRIDE_BYTES
}

fn tail_after(index: u64) -> Published {
    Published {
        last_index: LogIndex(index),
        next_offset: Offset(index * EVENTS + 1),
        end_position: entry_start(index + 1),
    }
}

fn point_of(index: u64) -> Point {
    let base_offset = Offset((index - 1) * EVENTS + 1);
    Point { index: LogIndex(index), base_offset, position: entry_start(index), prev_chain: index * 1_000 }
}

/// A segment whose bytes are plain memory, so the checker reports a read that races with a write.
struct Segment {
    tail: PublishedTail,
    points: SparseIndex,
    bytes: [UnsafeCell<u64>; ENTRIES as usize],
}

// SAFETY: the bytes are read only below the published end and written only above it. The checker fails a model that
// breaks this.
unsafe impl Sync for Segment {}

impl Segment {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            tail: PublishedTail::new(tail_after(0)),
            points: SparseIndex::new(ENTRIES * POINT_STRIDE_BYTES),
            bytes: [(); ENTRIES as usize].map(|()| UnsafeCell::new(0)),
        })
    }

    /// Like `LogStore::write_staged`: the bytes, the point, the tail.
    fn append(&self, index: u64) {
        // SAFETY: nobody reads above the published end.
        self.bytes[index as usize - 1].with_mut(|entry| unsafe { *entry = index });
        self.points.note(point_of(index));
        self.tail.publish(tail_after(index));
    }

    /// Like `LogReader`: the bounds, a point to start from, the bytes.
    fn read(&self) -> u64 {
        let seen = self.tail.get();
        let last = seen.last_index.0;
        assert!(
            seen.next_offset >= tail_after(last).next_offset,
            "the index is newer than its offset: {seen:?}"
        );
        let entries_of_offset = (seen.next_offset.0 - 1) / EVENTS;
        assert!(
            seen.end_position >= tail_after(entries_of_offset).end_position,
            "the end position is older than the offset: {seen:?}"
        );
        for index in (1..=ENTRIES).take_while(|index| entry_start(*index) < seen.end_position) {
            // SAFETY: nobody writes below the published end.
            let found = self.bytes[index as usize - 1].with(|entry| unsafe { *entry });
            assert_eq!(found, index, "the bytes below the published end are written");
        }
        let point = self.points.last_point(|point| point.index.0 <= last);
        assert_eq!(point, (last > 0).then(|| point_of(last)), "a published entry has a complete point");
        last
    }
}

fn published_tail() {
    let segment = Segment::new();
    let read = Arc::clone(&segment);
    let reader = thread::spawn(move || {
        let first = read.read();
        assert!(read.read() >= first, "a tail never decreases");
    });
    (1..=ENTRIES).for_each(|index| segment.append(index));
    reader.join().unwrap();
}

/// A lookup by offset may find points that are not published yet.
fn sparse_index() {
    let segment = Segment::new();
    let read = Arc::clone(&segment);
    let reader = thread::spawn(move || {
        let point = read.points.last_point(|point| point.base_offset <= Offset(u64::MAX));
        if let Some(point) = point {
            assert_eq!(point, point_of(point.index.0), "a point is complete");
        }
    });
    (1..=ENTRIES).for_each(|index| segment.points.note(point_of(index)));
    reader.join().unwrap();
}

fn commit_tail() {
    let tail = CommitTail::default();
    let read = tail.clone();
    let reader = thread::spawn(move || {
        let commit = read.commit_index();
        let last = read.last_offset();
        assert!(last >= commit * EVENTS, "the offset is at least as new as the index: {commit}, {last}");
        let readable = read.readable_index();
        let last = read.readable_offset();
        assert!(
            last >= readable * EVENTS,
            "the readable offset is at least as new as its index: {readable}, {last}"
        );
    });
    for index in 1..=2 {
        tail.set_committed(index, index * EVENTS);
        tail.set_readable(index, index * EVENTS);
    }
    reader.join().unwrap();
}

/// These values belong to no pair, but they never decrease.
fn commit_hint_and_floor() {
    let tail = CommitTail::default();
    let read = tail.clone();
    let reader = thread::spawn(move || {
        let before = (read.commit_hint(), read.log_start_offset());
        let after = (read.commit_hint(), read.log_start_offset());
        assert!(after.0 >= before.0 && after.1 >= before.1 && after.0 <= 1);
    });
    tail.set_hint(2, 1);
    tail.set_log_start(3);
    reader.join().unwrap();
}

fn plain_ring<T>() -> (RingSender<T>, RingReceiver<T>) {
    ring(2, WakeHandle::none(), Counter::default())
}

/// The writer publishes a tail and reports it to the batcher. The batcher publishes how far the files are readable. A
/// third thread that sees this must find the tail.
fn readable_means_published() {
    let segment = Segment::new();
    let tail = CommitTail::default();
    let (mut to_batcher, mut from_writer) = plain_ring::<u64>();
    let written = Arc::clone(&segment);
    let writer = thread::spawn(move || {
        written.append(1);
        to_batcher.push(1).expect("space");
    });
    let readable = tail.clone();
    let batcher = thread::spawn(move || {
        if let Some(index) = from_writer.pop() {
            readable.set_readable(index, index * EVENTS);
        }
    });
    let upto = tail.readable_index();
    assert!(segment.read() >= upto, "readable entries are published");
    writer.join().unwrap();
    batcher.join().unwrap();
}

/// Like `agent/log_writer/` and `agent/reader/`: the writer sends a segment to the reader, then reports to the
/// batcher. The batcher requests the reported entries from the reader. `again`: the reader checks for new segments
/// after each request.
fn news_before_requests(again: bool) {
    let (mut news_out, mut news) = plain_ring::<u64>();
    let (mut report_out, mut reports) = plain_ring::<u64>();
    let (mut request_out, mut requests) = plain_ring::<u64>();
    let writer = thread::spawn(move || {
        news_out.push(7).expect("space");
        report_out.push(7).expect("space");
    });
    let batcher = thread::spawn(move || {
        if let Some(segment) = reports.pop() {
            request_out.push(segment).expect("space");
        }
    });
    let mut known = news.pop();
    if let Some(wanted) = requests.pop() {
        if again {
            known = known.or_else(|| news.pop());
        }
        assert_eq!(known, Some(wanted), "the reader knows the requested segment");
    }
    writer.join().unwrap();
    batcher.join().unwrap();
}

/// The file of a segment that is reused.
struct File(UnsafeCell<u64>);

// SAFETY: only a thread that holds the file alone writes it. The checker fails a model that breaks this.
unsafe impl Sync for File {}

/// A reader reads and releases the file. The writer reuses the file when nobody else holds it.
fn written_again(alone: fn(&mut sync_model::Arc<File>) -> bool) {
    sync_model::count_holders();
    let mut file = sync_model::Arc::new(File(UnsafeCell::new(1)));
    let held = file.clone();
    let reader = thread::spawn(move || {
        // SAFETY: this thread holds the file, so nobody writes.
        assert_eq!(held.0.with(|bytes| unsafe { *bytes }), 1);
    });
    if alone(&mut file) {
        // SAFETY: nobody else holds the file.
        file.0.with_mut(|bytes| unsafe { *bytes = 2 });
    }
    reader.join().unwrap();
}

const fn model(name: &'static str, preemptions: Option<usize>, run: fn()) -> Model {
    Model { name, preemptions, run }
}

pub const TAIL: Model = model("published tail", Some(3), published_tail);
pub const POINTS: Model = model("sparse index", None, sparse_index);
pub const PAIRS: Model = model("commit tail", None, commit_tail);
pub const SINGLES: Model = model("commit hint and log start", None, commit_hint_and_floor);
pub const READABLE: Model = model("readable means published", None, readable_means_published);
pub const NEWS: Model = model("segments before requests", None, || news_before_requests(true));
pub const NEWS_ONCE: Model =
    model("injected bug: looks for segments only once", None, || news_before_requests(false));
pub const ALONE: Model = model("a reused file", None, || written_again(is_unshared));
pub const COUNTED: Model = model("injected bug: counts the holders", None, || {
    written_again(|file| sync_model::Arc::strong_count(file) == 1);
});

pub const ALL: &[Model] = &[POINTS, PAIRS, TAIL, SINGLES, READABLE, NEWS, ALONE];

#[test]
fn published_entries_are_complete() {
    check(TAIL);
}

#[test]
fn published_points_are_complete() {
    check(POINTS);
}

#[test]
fn an_offset_is_at_least_as_new_as_its_index() {
    check(PAIRS);
    check(SINGLES);
}

#[test]
fn readable_entries_are_published() {
    check(READABLE);
}

#[test]
fn segments_reach_the_reader_before_requests() {
    check(NEWS);
}

#[test]
fn file_is_reused_after_its_last_reader() {
    check(ALONE);
}
