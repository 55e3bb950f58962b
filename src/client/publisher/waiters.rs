//! The threads that wait for acknowledgements of a shared publisher.
//!
//! Each thread registers its sequence, so an acknowledgement wakes only the threads that it concerns. Nobody polls a shared publisher, so
//! `wake` also removes the acknowledgements that no thread needs from the queue. All calls run under the publisher's lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Thread, ThreadId};

use tercet_core::base::ids::Sequence;

use super::core::Core;
use super::event::AckRange;
use crate::requests::queue::Queue;

/// The threads that wait for acknowledgements. `None`: the publisher isn't shared, and its owner takes the acknowledgements.
#[derive(Default)]
pub(super) struct Waiters(Option<Vec<Waiter>>);

struct Waiter {
    /// A copy of the id in `thread`, so that a search reads no memory of other threads.
    id: ThreadId,
    /// It waits for all events before this one.
    end: Sequence,
    thread: Thread,
    /// Ends the spinning of the thread. This is only a hint: the thread reads the result under the lock.
    is_woken: Option<Arc<AtomicBool>>,
}

impl Waiters {
    pub(super) const fn of_shared_publisher() -> Self {
        Self(Some(Vec::new()))
    }

    pub(super) const fn are_possible(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.as_ref().is_none_or(Vec::is_empty)
    }

    /// Wakes the threads whose events are acknowledged, and drops acknowledgements that none of them needs.
    pub(super) fn wake(&self, queue: &mut Queue<Core>) {
        let Some(waiters) = &self.0 else { return };
        let has_ended = queue.fatal().is_some();
        let core = &mut queue.requests;
        for waiter in waiters.iter().filter(|waiter| waiter.end <= core.outbox.first() || has_ended) {
            waiter.is_woken.iter().for_each(|is_woken| is_woken.store(true, Ordering::Relaxed));
            waiter.thread.unpark();
        }
        // A thread in `publish` leaves the waiters while it explains a timeout, but still needs its acknowledgement.
        let awaited = core.awaited.front().map(|sequence| sequence.next());
        let oldest = waiters.iter().map(|waiter| waiter.end).chain(awaited).min();
        let is_needed = |run: &AckRange| oldest.is_some_and(|end| run.last_sequence().next() >= end);
        while core.acks.pop_front_if(|run| !is_needed(run)).is_some() {}
        if let Some(calls) = &mut core.calls {
            let first = core.outbox.first();
            calls.drop_before(core.awaited.front().map_or(first, |oldest| first.min(*oldest)));
        }
    }

    pub(super) fn add(&mut self, end: Sequence, is_woken: Option<Arc<AtomicBool>>) {
        let thread = std::thread::current();
        self.0.get_or_insert_default().push(Waiter { id: thread.id(), end, thread, is_woken });
    }

    pub(super) fn remove_current(&mut self) {
        let current = std::thread::current().id();
        // A thread waits twice if its check uses this publisher.
        if let Some(waiters) = &mut self.0
            && let Some(place) = waiters.iter().rposition(|waiter| waiter.id == current)
        {
            waiters.remove(place);
        }
    }
}
