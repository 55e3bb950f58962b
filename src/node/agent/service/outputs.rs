//! The outputs that the service has computed and not found in the log yet. A leader writes them.
//!
//! If only the leader kept its outputs, an election would lose those in flight. So every node keeps them, and output n has the
//! sequence n. A new leader then sends exactly the outputs that the log lacks. Each node also compares its outputs with the log,
//! which detects a service that is not deterministic.
//!
//! This file changes only the queue in [`KeptOutputs`], and pushes to the batcher's ring. An output leaves the queue when the log has
//! it.

use std::collections::VecDeque;

use tercet_core::base::ids::{Offset, Sequence};
use tercet_core::base::limits::{EVENT_BYTES_MAX, WRITES_MAX};
use tercet_core::entry::{EventView, checked_events, next_checked};

use super::End;
use super::rings::{Leading, ServiceOutputs};
use crate::agent::rings::ring::RingSender;

/// Approximate memory that the outputs of an event need besides their bytes.
const OVERHEAD_BYTES: usize = 64;

/// Whether the log has the output that a service has computed.
pub fn is_same_output(stored: &EventView<'_>, own: &EventView<'_>) -> bool {
    // The comparison omits `producer_slot` and the encoded bytes that contain it, because the batch decides that slot.
    *stored == EventView { producer_slot: stored.producer_slot, encoded: stored.encoded, ..*own }
        || (stored.is_blank_letter() && stored.topic == own.topic)
}

#[derive(Default)]
pub struct KeptOutputs {
    /// Each item is written as a part of one entry. The oldest is first.
    kept: VecDeque<ServiceOutputs>,
    bytes: usize,
    /// Bytes of the oldest item that were found in the log.
    compared_bytes: usize,
    /// The sequence of the next output that the service computes.
    next_output: Sequence,
    /// While this node leads: the next output for the batcher.
    unsent: Option<(Leading, Sequence)>,
}

impl KeptOutputs {
    /// A new state machine continues with this output. All earlier ones are in the log.
    pub fn restart(&mut self, next_output: Sequence) {
        *self = Self { next_output, unsent: self.unsent, ..Self::default() };
    }

    pub const fn next_output(&self) -> Sequence {
        self.next_output
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds the outputs of one event. If an entry can't hold them, they are cut into pieces, at the same places on every node.
    pub fn add(&mut self, bytes: &[u8]) {
        let mut count = 0;
        let mut piece = 0..0;
        for output in checked_events(bytes) {
            if count == WRITES_MAX || piece.len() + output.encoded.len() > EVENT_BYTES_MAX {
                self.add_piece(std::mem::take(&mut count) as u16, &bytes[piece.clone()]);
                piece.start = piece.end;
            }
            count += 1;
            piece.end += output.encoded.len();
        }
        self.add_piece(count as u16, &bytes[piece]);
    }

    fn add_piece(&mut self, count: u16, bytes: &[u8]) {
        debug_assert!(
            next_checked(bytes).is_some_and(|(first, _)| first.sequence == self.next_output),
            "output n must have the sequence n"
        );
        let outputs = ServiceOutputs { first: self.next_output, count, bytes: bytes.into() };
        self.bytes += outputs.bytes.len() + OVERHEAD_BYTES;
        self.next_output = outputs.end();
        self.kept.push_back(outputs);
    }

    /// In a new term or after a skip, the outputs are sent from the first one that the log lacks.
    pub(super) fn set_leading(&mut self, leading: Option<Leading>) {
        if leading != self.unsent.map(|(leading, _)| leading) {
            self.unsent = leading.map(|leading| (leading, leading.first_output));
        }
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.unsent.zip(self.kept.back()).is_some_and(|((_, next), last)| next < last.end())
    }

    /// As leader: passes new outputs to the batcher. Returns the number of items.
    pub(super) fn send(&mut self, ring: &mut RingSender<(Leading, ServiceOutputs)>) -> usize {
        let Some((leading, next)) = self.unsent.filter(|_| self.has_unsent()) else { return 0 };
        let first = self.kept.partition_point(|outputs| outputs.end() <= next);
        let mut sent = 0;
        for outputs in self.kept.range(first..) {
            if ring.push((leading, outputs.clone())).is_err() {
                break;
            }
            self.unsent = Some((leading, outputs.end()));
            sent += 1;
        }
        sent
    }

    /// Compares an output in the log with the oldest kept output, and removes that kept output. Earlier sequences are ignored.
    pub fn compare(&mut self, offset: Offset, stored: &EventView<'_>) -> Result<(), End> {
        let own = self.kept.front().and_then(|oldest| next_checked(&oldest.bytes[self.compared_bytes..]));
        if stored.sequence < own.map_or(self.next_output, |(own, _)| own.sequence) {
            return Ok(());
        }
        let Some((own, rest)) = own.filter(|(own, _)| is_same_output(stored, own)) else {
            return Err(self.report_difference(stored.sequence, offset));
        };
        self.compared_bytes += own.encoded.len();
        if rest.is_empty() {
            self.bytes -= self.compared_bytes + OVERHEAD_BYTES;
            self.compared_bytes = 0;
            self.kept.pop_front();
        }
        Ok(())
    }

    /// Call this after the outputs of an entry were compared. A piece is in one entry, so none of its outputs may be left.
    pub fn end_entry(&mut self, next_offset: Offset) -> Result<(), End> {
        let oldest = self.kept.front().filter(|_| self.compared_bytes > 0);
        let Some((left, _)) = oldest.and_then(|oldest| next_checked(&oldest.bytes[self.compared_bytes..]))
        else {
            return Ok(());
        };
        Err(self.report_difference(left.sequence, next_offset.prev()))
    }

    /// Drops all kept outputs, because no leader may write the outputs of a service that differs from the log.
    fn report_difference(&mut self, output: Sequence, offset: Offset) -> End {
        *self = Self::default();
        End::Defect(format!(
            "output {output} differs from the log at offset {offset}: the service is not deterministic, or nodes run different \
             versions"
        ))
    }
}
