//! The next `advance` entry: positions of consumers without outputs, and sequences that duplicates of ids and conflicts use up.
//! It follows the events of the open batch.
//!
//! These changes have no event that could carry them, but a new leader must know them. An entry for each would be costly, so they are
//! collected like a batch, together with the clients that wait for them.
//!
//! On the leader, this file stages skipped sequences in the producers' overlay, and appends the entry. A full entry seals the open batch
//! too.

use tercet_core::base::ids::{Offset, ProducerId, Sequence};
use tercet_core::entry::{
    AdvanceItem, ConsumerPosition, EventView, POSITIONS_MAX, PositionDetails, encode_advance,
};

use super::waiters::Waiter;
use super::{Publishing, WaitingRequest};
use crate::agent::batcher::context::Context;
use crate::agent::rings::commands::{ConnectionId, PublishFrame};

/// The entry is sealed at this many waiters. The limit of positions isn't enough, because all duplicates of a publisher share one position.
const WAITERS_MAX: usize = 1024;

/// Why an event uses up its sequence without being stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Skip {
    /// It is a duplicate, or its conditions don't hold.
    Plain,
    /// Its id belongs to another event.
    ReusedId,
}

#[derive(Default)]
pub(super) struct OpenPositions {
    positions: Vec<AdvanceItem>,
    waiters: Vec<Waiter>,
    /// When the entry must be sealed at the latest. `None`: there are no positions.
    deadline_ns: Option<u64>,
}

impl OpenPositions {
    pub(super) const fn deadline_ns(&self) -> Option<u64> {
        self.deadline_ns
    }

    pub(super) fn is_due(&self, now_ns: u64, in_flight: bool) -> bool {
        self.deadline_ns.is_some_and(|deadline_ns| !in_flight || now_ns >= deadline_ns)
    }

    pub(super) const fn is_full(&self) -> bool {
        self.positions.len() >= POSITIONS_MAX || self.waiters.len() >= WAITERS_MAX
    }

    pub(super) fn contains(&self, id: ProducerId) -> bool {
        self.positions.iter().any(|item| item.to.id == id)
    }

    pub(super) fn add(&mut self, item: AdvanceItem, deadline_ns: u64) {
        self.positions.push(item);
        self.deadline_ns.get_or_insert(deadline_ns);
    }

    /// Extends the publisher's earlier skip, if it has one.
    fn add_skip(&mut self, to: ConsumerPosition, skipped: PositionDetails, deadline_ns: u64) {
        match self.positions.iter_mut().find(|earlier| earlier.to.id == to.id) {
            Some(earlier) => {
                earlier.to = to;
                earlier.details.sum = earlier.details.sum.wrapping_add(skipped.sum);
                earlier.details.last_refused = earlier.details.last_refused.max(skipped.last_refused);
            }
            None => self.positions.push(AdvanceItem { to, details: skipped }),
        }
        self.deadline_ns.get_or_insert(deadline_ns);
    }

    pub(super) fn add_waiter(&mut self, connection: ConnectionId, request: WaitingRequest) {
        self.waiters.push(Waiter { connection, request });
    }

    /// Drops the positions. Returns the connections that wait for them.
    pub(super) fn clear(&mut self) -> impl Iterator<Item = ConnectionId> + use<> {
        std::mem::take(self).waiters.into_iter().map(|waiter| waiter.connection)
    }
}

impl Publishing {
    /// Skips the sequence of a new event (`Admit::Append`), so that neither the event nor a retry is stored. For a publisher, `position`
    /// carries the next sequence.
    pub(super) fn use_up_sequence(
        &mut self,
        frame: &PublishFrame,
        event: &EventView<'_>,
        skip: Skip,
        cx: &Context,
    ) {
        let id = frame.producer_id;
        let position = Offset(event.sequence.next().0);
        let sum = self
            .producers
            .signature_of(id)
            .map_or(0, |signature| event.content().term(event.sequence, signature));
        let last_refused = if skip == Skip::ReusedId { event.sequence } else { Sequence::ZERO };
        self.producers.stage_skip(id, last_refused);
        let to = ConsumerPosition { id, epoch: frame.epoch, attempts: 0, position };
        self.batch.positions.add_skip(
            to,
            PositionDetails { sum, last_refused, is_outage: 0 },
            cx.now_ns + cx.settings.batch.delay_max_ns,
        );
    }

    /// The client gets its reply when the next `advance` entry is committed.
    pub(super) fn reply_after_positions(
        &mut self,
        connection: ConnectionId,
        request: WaitingRequest,
        cx: &mut Context,
    ) {
        self.batch.positions.add_waiter(connection, request);
        if self.batch.positions.is_full() {
            self.seal_batch(cx);
        }
    }

    /// Appends the `advance` entry. The caller must seal the events of the open batch first.
    pub(super) fn seal_positions(&mut self, cx: &mut Context) {
        if self.batch.positions.deadline_ns.is_none() {
            return;
        }
        // If leadership was lost in this turn, `stop_leading` drops the positions and notifies their clients.
        let Ok(id) = cx.raft.propose() else { return };
        assert!(self.batch.events.is_empty(), "positions follow the events that arrived before them");
        let OpenPositions { positions, waiters, .. } = std::mem::take(&mut self.batch.positions);
        let entry = encode_advance(&self.seal_context(id, cx), &positions);
        for Waiter { connection, request } in waiters {
            self.waiters.add(id.index, connection, request);
        }
        self.append(entry, cx);
    }
}
