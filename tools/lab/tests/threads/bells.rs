//! The rings of a connection in shared memory, and their bells: `net/shared_memory/positions.rs`.

use std::sync::Arc;

use loom::cell::UnsafeCell;
use loom::thread;

use crate::checker::{Model, check};
use crate::positions::{Changes, Positions, Side, Sides};
use crate::wakes::EventFd;

/// What one process shares. Its ring has one byte.
struct Shared {
    side: Side,
    ring: UnsafeCell<u8>,
    doorbell: Arc<EventFd>,
}

// SAFETY: the checker reports each access to `ring` that is not ordered.
unsafe impl Sync for Shared {}

/// A process without timeouts: it sleeps for ever if a bell is lost.
struct Process {
    own: Arc<Shared>,
    other: Arc<Shared>,
    positions: Positions,
}

fn connect() -> [Process; 2] {
    let [first, second] = [(); 2].map(|()| {
        Arc::new(Shared { side: Side::default(), ring: UnsafeCell::new(0), doorbell: EventFd::new() })
    });
    [(&first, &second), (&second, &first)].map(|(own, other)| Process {
        own: Arc::clone(own),
        other: Arc::clone(other),
        positions: Positions::new(1),
    })
}

impl Process {
    fn sides(&self) -> Sides<'_> {
        Sides { own: &self.own.side, other: &self.other.side }
    }

    /// Like `Poller::request_bells`.
    fn request_bell(&self) -> Changes {
        self.sides().request_bell(|| self.own.doorbell.clear());
        self.positions.take_changes(self.sides())
    }

    /// Like the runner of a node.
    fn sleep_until(&self, is_wanted: fn(Changes) -> bool) {
        while !is_wanted(self.request_bell()) {
            self.own.doorbell.wait();
            self.sides().cancel_bell();
        }
    }

    fn try_write(&self, byte: u8) -> bool {
        let region = self.positions.begin_write(self.sides(), 1).unwrap();
        if region.bytes == 0 {
            return false;
        }
        // SAFETY: see `Shared`.
        self.own.ring.with_mut(|ring| unsafe { *ring = byte });
        if self.positions.end_write(self.sides(), region) {
            self.other.doorbell.signal();
        }
        true
    }

    fn read(&self) -> u8 {
        self.sleep_until(|changes| changes.has_new_bytes);
        assert_eq!(self.positions.peek_unread(self.sides()).bytes, 1);
        let region = self.positions.begin_read(self.sides(), 1).unwrap();
        assert_eq!(region.bytes, 1);
        // SAFETY: see `Shared`.
        let byte = self.other.ring.with(|ring| unsafe { *ring });
        if self.positions.end_read(self.sides(), region) {
            self.other.doorbell.signal();
        }
        byte
    }
}

fn one_byte() {
    let [writer, reader] = connect();
    let writing = thread::spawn(move || assert!(writer.try_write(7)));
    assert_eq!(reader.read(), 7);
    writing.join().unwrap();
}

fn full_ring() {
    let [writer, reader] = connect();
    let writing = thread::spawn(move || {
        for byte in [1, 2] {
            while !writer.try_write(byte) {
                writer.sleep_until(|changes| changes.has_new_space);
            }
        }
    });
    assert_eq!([reader.read(), reader.read()], [1, 2]);
    writing.join().unwrap();
}

/// The thread of a publisher waits for the descriptor already, while a call finds the ring full. Nobody looks again.
fn full_ring_after_the_request() {
    let [writer, reader] = connect();
    assert!(writer.try_write(1));
    writer.request_bell();
    let reading = thread::spawn(move || assert_eq!(reader.read(), 1));
    if !writer.try_write(2) {
        writer.own.doorbell.wait();
        assert!(writer.try_write(2));
    }
    reading.join().unwrap();
}

/// Injected bug: the reader discards old bells after its request.
fn discards_late() {
    let [writer, reader] = connect();
    let writing = thread::spawn(move || assert!(writer.try_write(7)));
    if !reader.request_bell().has_new_bytes {
        reader.own.doorbell.clear();
        reader.own.doorbell.wait();
    }
    writing.join().unwrap();
}

pub const ALL: &[Model] = &[
    Model { name: "one byte in shared memory", preemptions: None, run: one_byte },
    Model { name: "a full ring after the request", preemptions: None, run: full_ring_after_the_request },
    Model { name: "a full ring", preemptions: Some(3), run: full_ring },
];
pub const DISCARDS_LATE: Model =
    Model { name: "injected bug: discards bells after its request", preemptions: None, run: discards_late };

#[test]
fn no_bell_is_lost() {
    ALL.iter().copied().for_each(check);
}
