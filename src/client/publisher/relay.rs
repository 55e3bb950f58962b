//! Publisher calls for `tercet kafka` and `tercet web`. These gateways pass on the batches of other programs, and poll the publisher
//! themselves, so it needs no thread.
//!
//! `send` would send the first event of a batch alone. So `add` only buffers the events in the publisher, until a frame is full.
//! `expiring_publisher` opens the producer in the cluster, which fences an earlier publisher with that name.

use super::outbox::FRAME_BYTES;
use super::{Event, Publisher};
use crate::cluster::Cluster;
use crate::due_time::Timing;
use crate::error::Error;

impl Cluster {
    /// Opens a producer that stays when its publisher closes. Like an anonymous one, it expires after `producers.window`.
    #[doc(hidden)]
    pub fn expiring_publisher(&self, name: &str) -> Result<Publisher, Error> {
        // `true`: the cluster treats the producer as anonymous.
        let publisher = Publisher::open(self, name, true)?;
        publisher.handle.lock()?.queue.requests.outlives_publisher = true;
        Ok(publisher)
    }
}

impl Publisher {
    /// From now on, it sends and receives only during calls.
    #[doc(hidden)]
    pub fn end_thread(&self) {
        self.handle.leave_to_event_loop();
    }

    /// Like [`set_next_sequence`](Self::set_next_sequence), for a caller that compares repeated events itself.
    #[doc(hidden)]
    pub fn resend_from(&mut self, sequence: u64) {
        self.continue_at(sequence, false);
    }

    /// From now on, `poll` compares repeated events with the log only if the caller pauses.
    #[doc(hidden)]
    pub fn defer_comparison(&self) {
        if let Ok(mut engine) = self.handle.lock() {
            engine.defers_comparison = true;
        }
    }

    /// The events that the cluster has not answered. Unlike `in_flight`, this leaves out those that wait for their comparison.
    #[doc(hidden)]
    pub fn unanswered(&self) -> usize {
        self.handle.lock().map_or(0, |engine| engine.outbox().len())
    }

    /// Whether the next event has a used sequence.
    #[doc(hidden)]
    pub fn is_repeating(&self) -> bool {
        self.handle
            .lock()
            .is_ok_and(|engine| engine.outbox().next_sequence() < engine.queue.requests.first_new_sequence)
    }

    /// Like [`send`](Self::send), for an event of a batch. Its events get consecutive offsets, unless they exceed the window, or the leader
    /// changes. The publisher gets no thread: call [`poll`](Self::poll) after the last one.
    #[doc(hidden)]
    pub fn add(&mut self, event: Event<'_>, is_last: bool) -> Result<u64, Error> {
        let mut engine = self.handle.lock()?;
        engine.queue.requests.outbox.is_within_batch = !is_last;
        let outbox = engine.outbox();
        let fills_frame = (is_last && outbox.unsent_events() + 1 >= outbox.frame_events())
            || outbox.unsent_bytes() >= FRAME_BYTES;
        // `send` reads the clock, which is worthwhile only once for each frame.
        if fills_frame || engine.is_window_full() {
            return Ok(engine.send(&event, Timing::Now, self.acks.len())?.0);
        }
        engine.queue.check()?;
        let core = engine.queue.for_adding();
        if core.outbox.is_empty() {
            core.notice.restart();
        }
        let sequence = core.push(&event, Timing::Now)?;
        core.note_pending();
        Ok(sequence.0)
    }
}
