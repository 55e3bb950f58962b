//! Messages that must not be lost while the ring to another agent is full (rule 4).
//!
//! An agent must not block, so it keeps such messages in its own queue, and flushes the queue in later turns. The batcher, the log writer
//! and services use this. The queue itself has no limit, so its owner must limit what it adds. For example, the batcher takes no requests
//! while replies wait.

use std::collections::VecDeque;

use super::ring::RingSender;

/// Messages that wait for space in a ring, in order.
#[derive(Debug)]
pub struct Backlog<T>(VecDeque<T>);

impl<T> Default for Backlog<T> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T> Backlog<T> {
    /// Sends `item`, or keeps it behind those that wait.
    pub fn send(&mut self, ring: &mut RingSender<T>, item: T) {
        if !self.0.is_empty() {
            self.0.push_back(item);
        } else if let Err(item) = ring.push(item) {
            self.0.push_back(item);
        }
    }

    /// Keeps `item` until the next flush.
    pub fn push(&mut self, item: T) {
        self.0.push_back(item);
    }

    /// The message that waits last.
    pub fn last_mut(&mut self) -> Option<&mut T> {
        self.0.back_mut()
    }

    /// Drops the messages for which `is_kept` is false.
    pub fn retain(&mut self, is_kept: impl FnMut(&T) -> bool) {
        self.0.retain(is_kept);
    }

    /// Sends as many as the ring takes. Returns how many.
    pub fn flush(&mut self, ring: &mut RingSender<T>) -> usize {
        let before = self.0.len();
        while let Some(item) = self.0.pop_front() {
            if let Err(item) = ring.push(item) {
                self.0.push_front(item);
                break;
            }
        }
        before - self.0.len()
    }

    /// How many wait.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether none waits.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::metrics::Counter;

    use super::Backlog;
    use crate::agent::rings::ring::ring;
    use crate::agent::rings::wake::WakeHandle;

    #[test]
    fn messages_keep_their_order_while_the_ring_is_full() {
        let (mut sender, mut receiver) = ring(2, WakeHandle::none(), Counter::detached());
        let mut backlog = Backlog::default();
        (0..5).for_each(|item| backlog.send(&mut sender, item));
        assert_eq!((backlog.len(), receiver.pop()), (3, Some(0)));
        backlog.send(&mut sender, 5);
        assert_eq!((backlog.flush(&mut sender), backlog.len()), (1, 3), "nothing overtakes");
        let mut received = Vec::new();
        while let Some(item) = receiver.pop() {
            received.push(item);
            backlog.flush(&mut sender);
        }
        assert_eq!(received, [1, 2, 3, 4, 5]);
    }
}
