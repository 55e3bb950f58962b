//! SPSC rings (`rtrb`) with wake-up (see [`super::wake`]). Agents communicate only over these. `tools/lab/tests/threads`
//! checks this code with its own ring in place of `rtrb`.
//!
//! Each ring has a single producer and a single consumer (SPSC), so it needs no lock. `rtrb` alone would not wake a sleeping consumer,
//! or count how often the ring was full.

pub use super::wake::WakeHandle;
use tercet_core::metrics::Counter;

/// Sending end of a ring.
pub struct RingSender<T> {
    ring: rtrb::Producer<T>,
    wake: WakeHandle,
    stalls: Counter,
}

impl<T> RingSender<T> {
    /// Sends `item`. When the ring is full, the stall is counted and the caller gets the item back to retry.
    ///
    /// # Errors
    /// The item itself, if the ring is full.
    pub fn push(&mut self, item: T) -> Result<(), T> {
        self.push_and_wake_if(item, || true)
    }

    /// Like [`Self::push`], but wakes the consumer only if `is_awaited` says so. It is asked when the consumer can see the item.
    ///
    /// # Errors
    /// The item itself, if the ring is full.
    pub fn push_and_wake_if(&mut self, item: T, is_awaited: impl FnOnce() -> bool) -> Result<(), T> {
        match self.ring.push(item) {
            Ok(()) => {
                if is_awaited() {
                    self.wake.notify();
                }
                Ok(())
            }
            Err(rtrb::PushError::Full(item)) => {
                self.stalls.increment();
                Err(item)
            }
        }
    }

    /// Free places. The next push finds at least as many.
    pub fn slots(&self) -> usize {
        self.ring.slots()
    }

    /// How often this ring was full.
    pub fn stalls(&self) -> u64 {
        self.stalls.get()
    }
}

/// Receiving end of a ring.
pub struct RingReceiver<T> {
    ring: rtrb::Consumer<T>,
}

impl<T> RingReceiver<T> {
    /// Takes the next item, if there is one.
    pub fn pop(&mut self) -> Option<T> {
        self.ring.pop().ok()
    }

    /// The next item, left in the ring.
    pub fn peek(&self) -> Option<&T> {
        self.ring.peek().ok()
    }

    /// The number of items in the ring.
    pub fn len(&self) -> usize {
        self.ring.slots()
    }

    /// True if the ring holds nothing now.
    pub fn is_empty(&self) -> bool {
        self.ring.is_empty()
    }
}

/// Makes a ring of `capacity` items. A push wakes the consumer through `wake`; a push to a full ring increments
/// `stalls`.
pub fn ring<T>(capacity: usize, wake: WakeHandle, stalls: Counter) -> (RingSender<T>, RingReceiver<T>) {
    let (producer, consumer) = rtrb::RingBuffer::new(capacity);
    (RingSender { ring: producer, wake, stalls }, RingReceiver { ring: consumer })
}
