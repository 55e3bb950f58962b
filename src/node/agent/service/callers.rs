//! Sends the replies to this node's callers.
//!
//! The batcher passes on the acknowledgement of each call, before the entry with that call. The service then replaces the acknowledgement
//! with the reply, as soon as it has applied the event. A repeated call takes the same way, and gets the stored reply.
//!
//! Replies go straight to the dispatcher. If that doesn't take them, the service waits, because the store may drop a reply later.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::protocol::client::AckRun;

use super::replies::StoredReplies;
use super::rings::{AckedCalls, CallerRings, ForCaller};
use crate::agent::rings::backlog::Backlog;

/// A message gets no further reply from this size on.
const MESSAGE_BYTES: usize = 64 << 10;
/// The service waits while the dispatcher has not taken this many bytes.
const UNTAKEN_BYTES_MAX: u64 = 4 << 20;

pub(super) struct Callers {
    rings: CallerRings,
    /// The first item is without the calls whose replies were sent.
    waiting: VecDeque<AckedCalls>,
    /// The encoded replies to the first calls of that item, and their number.
    replies: Vec<u8>,
    count: u32,
    backlog: Backlog<ForCaller>,
    sent_bytes: u64,
    is_blocked: bool,
}

impl Callers {
    pub(super) fn new(rings: CallerRings) -> Self {
        let waiting = VecDeque::new();
        Self {
            rings,
            waiting,
            replies: Vec::new(),
            count: 0,
            backlog: Backlog::default(),
            sent_bytes: 0,
            is_blocked: false,
        }
    }

    /// Whether the service must wait for the dispatcher.
    pub(super) const fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    /// Takes the batcher's acknowledgements, and continues after a wait for the dispatcher.
    pub(super) fn receive(&mut self) -> usize {
        let before = self.waiting.len();
        self.waiting.extend(std::iter::from_fn(|| self.rings.acked.pop()));
        let mut work = self.waiting.len() - before;
        if self.is_blocked {
            work += self.backlog.flush(&mut self.rings.replies);
            self.update_block();
            work += usize::from(!self.is_blocked);
        }
        work
    }

    /// Answers as far as the service has applied the log. Replies to a part of a run wait for [`Self::send`].
    #[inline]
    pub(super) fn answer(&mut self, stored: &StoredReplies, next_offset: Offset, next_index: LogIndex) {
        while let Some(AckedCalls { run, last_offset, erased_at, .. }) =
            self.waiting.front().filter(|_| !self.is_blocked)
        {
            let number = u64::from(self.count);
            let offset = (run.first_offset != Offset::ZERO).then(|| run.first_offset.plus(number));
            if offset.unwrap_or(*last_offset) >= next_offset || *erased_at >= next_index {
                return;
            }
            let sequence = run.first_sequence.plus(number);
            stored
                .find(run.producer_id, sequence, offset.unwrap_or_default(), run.kind)
                .encode(&mut self.replies);
            self.count += 1;
            if self.count == run.count || self.replies.len() >= MESSAGE_BYTES {
                self.send();
            }
        }
    }

    pub(super) fn send(&mut self) {
        let count = std::mem::take(&mut self.count);
        let Some(AckedCalls { connection, run, .. }) = self.waiting.front_mut().filter(|_| count > 0) else {
            return;
        };
        let replies = std::mem::take(&mut self.replies);
        self.sent_bytes += replies.len() as u64;
        let message = ForCaller::Replies { connection: *connection, run: AckRun { count, ..*run }, replies };
        self.backlog.send(&mut self.rings.replies, message);
        run.count -= count;
        run.first_sequence = run.first_sequence.plus(count.into());
        if run.first_offset != Offset::ZERO {
            run.first_offset = run.first_offset.plus(count.into());
        }
        if run.count == 0 {
            self.waiting.pop_front();
        }
        self.update_block();
    }

    /// The service has no state, so its callers must repeat their calls.
    pub(super) fn redirect(&mut self) {
        self.send();
        while let Some(AckedCalls { connection, run, .. }) = self.waiting.pop_front() {
            self.backlog.send(&mut self.rings.replies, ForCaller::Redirect { connection, count: run.count });
            self.update_block();
        }
    }

    fn update_block(&mut self) {
        let untaken_bytes = self.sent_bytes - self.rings.taken_bytes.load(Ordering::Relaxed);
        self.is_blocked = !self.backlog.is_empty() || untaken_bytes >= UNTAKEN_BYTES_MAX;
    }
}
