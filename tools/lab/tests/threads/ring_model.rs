//! A ring in place of `rtrb`, which cannot run under the checker. It assumes this of `rtrb`:
//!
//! - Each position has one writer.
//! - The producer writes the slot, then stores the tail with release. The consumer loads the tail with acquire, reads
//!   the slot, then stores the head with release.
//! - The producer loads the head with acquire before it reuses a slot.
//! - Each end caches the other's position and loads it again only when the ring seems full or empty.

use std::cell::Cell;
use std::sync::Arc;

use loom::cell::UnsafeCell;

use crate::sync_model::{AtomicUsize, Ordering};

pub struct RingBuffer<T> {
    slots: Box<[UnsafeCell<Option<T>>]>,
    head: AtomicUsize,
    tail: AtomicUsize,
}

// SAFETY: only one end uses a slot at a time, as the positions determine. The checker fails a model that breaks this.
unsafe impl<T: Send> Sync for RingBuffer<T> {}

pub struct Producer<T> {
    ring: Arc<RingBuffer<T>>,
    tail: Cell<usize>,
    seen_head: Cell<usize>,
}

pub struct Consumer<T> {
    ring: Arc<RingBuffer<T>>,
    head: Cell<usize>,
    seen_tail: Cell<usize>,
}

#[derive(Debug)]
pub enum PushError<T> {
    Full(T),
}

#[derive(Debug)]
pub struct Empty;

impl<T> RingBuffer<T> {
    #[allow(clippy::new_ret_no_self)]
    pub fn new(capacity: usize) -> (Producer<T>, Consumer<T>) {
        let slots = (0..capacity).map(|_| UnsafeCell::new(None)).collect();
        let ring = Arc::new(Self { slots, head: AtomicUsize::new(0), tail: AtomicUsize::new(0) });
        let tail = Cell::new(0);
        let seen_head = Cell::new(0);
        let producer = Producer { ring: Arc::clone(&ring), tail, seen_head };
        (producer, Consumer { ring, head: Cell::new(0), seen_tail: Cell::new(0) })
    }

    fn slot(&self, position: usize) -> &UnsafeCell<Option<T>> {
        &self.slots[position % self.slots.len()]
    }
}

impl<T> Producer<T> {
    pub fn push(&mut self, item: T) -> Result<(), PushError<T>> {
        let tail = self.tail.get();
        if tail - self.seen_head.get() == self.ring.slots.len() && self.slots() == 0 {
            return Err(PushError::Full(item));
        }
        // SAFETY: by the head, the consumer has finished with this slot. The tail does not show it as full yet.
        self.ring.slot(tail).with_mut(|slot| unsafe { *slot = Some(item) });
        self.ring.tail.store(tail + 1, Ordering::Release);
        self.tail.set(tail + 1);
        Ok(())
    }

    pub fn slots(&self) -> usize {
        self.seen_head.set(self.ring.head.load(Ordering::Acquire));
        self.ring.slots.len() - (self.tail.get() - self.seen_head.get())
    }
}

impl<T> Consumer<T> {
    pub fn slots(&self) -> usize {
        self.seen_tail.set(self.ring.tail.load(Ordering::Acquire));
        self.seen_tail.get() - self.head.get()
    }

    fn has_next(&self) -> bool {
        self.head.get() != self.seen_tail.get() || self.slots() > 0
    }

    pub fn pop(&mut self) -> Result<T, Empty> {
        if !self.has_next() {
            return Err(Empty);
        }
        let head = self.head.get();
        // SAFETY: by the tail, this slot is full. The head does not release it to the producer yet.
        let item = self.ring.slot(head).with_mut(|slot| unsafe { (*slot).take() });
        self.ring.head.store(head + 1, Ordering::Release);
        self.head.set(head + 1);
        item.ok_or(Empty)
    }

    pub fn peek(&self) -> Result<&T, Empty> {
        if !self.has_next() {
            return Err(Empty);
        }
        // SAFETY: as in `pop`. The borrow of `self` prevents a `pop` by this end.
        self.ring.slot(self.head.get()).with(|slot| unsafe { (*slot).as_ref() }).ok_or(Empty)
    }

    pub fn is_empty(&self) -> bool {
        !self.has_next()
    }
}
