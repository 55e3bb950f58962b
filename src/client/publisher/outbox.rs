//! The unacknowledged events, encoded, in order of sequence.
//!
//! ```text
//! chunks  ···········[event][event][event] │ [event][event]
//!         consumed   ^head                   ^cursor
//! slots              [slot ][slot ][slot ]   [slot ][slot ]
//!                     first         acked     unsent
//! ```
//!
//! Slots before `cursor` were sent on the current connection. `awaiting_*` counts those of them that aren't acknowledged.
//! Events are removed only at the front. So acknowledgements are returned in order, and after a rewind all unacknowledged
//! events are sent again, in order.
//!
//! A *rewind* follows a lost connection. The bytes are in *chunks*, so removing events moves no other bytes. The *credit* is the node's
//! limit for unacknowledged events. The outbox only changes memory; `core.rs` sends the frames.

use std::collections::VecDeque;

use tercet_core::base::ids::{Offset, Sequence};
use tercet_core::base::limits::EVENT_BYTES_MAX;
use tercet_core::entry::{EntryError, EventParts, EventView, checked_events, encode_event};
use tercet_core::protocol::client::{self, AckKind};

use super::event::AckRange;
use crate::links::Credit;

/// Default window: the default credit of a node.
pub(super) const WINDOW_EVENTS: usize = 16_384;
/// Bytes of events without an acknowledgement, or one larger event.
pub(super) const WINDOW_BYTES: usize = 8 << 20;
/// A publisher that has this many unsent events writes them, unless it has many more in flight.
const FRAME_EVENTS_MIN: usize = 64;
/// Most event bytes in one publish frame, or one event that is larger.
pub(super) const FRAME_BYTES: usize = 256 << 10;
/// From this size on, a chunk gets no more events. Most events then fit into a capacity of 1 MiB.
const CHUNK_BYTES: usize = 1020 << 10;

#[derive(Clone, Copy, Debug)]
struct Slot {
    bytes: u32,
    /// The event was sent on any connection. A rewind doesn't clear this.
    was_sent: bool,
    /// The next event belongs to the same batch, and should get the next offset.
    is_continued: bool,
    acked: Option<Acked>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Acked {
    /// Zero: not known.
    pub(super) offset: Offset,
    pub(super) kind: AckKind,
    is_duplicate: bool,
}

impl Acked {
    pub(super) const fn to_range(self, sequence: Sequence) -> AckRange {
        AckRange {
            first_sequence: sequence,
            count: 1,
            first_offset: self.offset,
            is_duplicate: self.is_duplicate,
        }
    }
}

/// A byte in one of the chunks.
#[derive(Clone, Copy, Debug)]
struct ChunkPlace {
    chunk: usize,
    byte: usize,
}

/// Events to send together. Valid until acknowledged events are taken.
#[derive(Clone, Copy, Debug)]
pub(super) struct Frame {
    pub(super) count: usize,
    pub(super) bytes: usize,
    /// The node holds the frame until the rest of its batch arrives.
    pub(super) is_part: bool,
    chunk: usize,
    start: usize,
}

/// An acknowledgement of something that was never sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct NeverSent;

#[derive(Debug)]
pub(super) struct Outbox {
    /// No event and no frame is in two chunks. So nothing is ever moved.
    chunks: VecDeque<Vec<u8>>,
    /// Empty chunks, to use again.
    pub(super) spare: Vec<Vec<u8>>,
    /// Consumed bytes of the first chunk.
    head: usize,
    len_bytes: usize,
    slots: VecDeque<Slot>,
    /// The sequence of the first slot.
    first: Sequence,
    /// The first slot that wasn't sent on the current connection.
    cursor: usize,
    /// Where the event of that slot begins.
    cursor_at: ChunkPlace,
    /// The bytes of the events before `cursor`.
    cursor_bytes: usize,
    awaiting_events: usize,
    awaiting_bytes: usize,
    /// The parts that the node holds.
    held_events: usize,
    held_bytes: usize,
    /// The events that are pushed now are not the last of their batch.
    pub(super) is_within_batch: bool,
    /// The first event that a node has answered with [`AckKind::NotStored`].
    pub(super) not_stored: Option<u64>,
    /// No event from this sequence on is refused for its id.
    refused_end: Sequence,
}

impl Outbox {
    pub(super) const fn new(first: Sequence) -> Self {
        Self {
            not_stored: None,
            refused_end: Sequence::ZERO,
            chunks: VecDeque::new(),
            spare: Vec::new(),
            head: 0,
            len_bytes: 0,
            slots: VecDeque::new(),
            first,
            cursor: 0,
            cursor_at: ChunkPlace { chunk: 0, byte: 0 },
            cursor_bytes: 0,
            awaiting_events: 0,
            awaiting_bytes: 0,
            held_events: 0,
            held_bytes: 0,
            is_within_batch: false,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) const fn len_bytes(&self) -> usize {
        self.len_bytes
    }

    /// Sequence of the oldest event, or of the next one if there is none.
    pub(super) const fn first(&self) -> Sequence {
        self.first
    }

    pub(super) fn next_sequence(&self) -> Sequence {
        self.first.plus(self.slots.len() as u64)
    }

    /// Encoded size of an event; zero if it isn't here.
    pub(super) fn bytes_of(&self, sequence: Sequence) -> usize {
        let at = sequence.0.checked_sub(self.first.0).map(|at| at as usize);
        at.and_then(|at| self.slots.get(at)).map_or(0, |slot| slot.bytes as usize)
    }

    /// Number of events that were sent on the current connection and not acknowledged.
    pub(super) const fn awaiting_ack(&self) -> usize {
        self.awaiting_events
    }

    /// Number of events that weren't sent on the current connection.
    pub(super) fn unsent_events(&self) -> usize {
        self.slots.len() - self.cursor
    }

    pub(super) const fn unsent_bytes(&self) -> usize {
        self.len_bytes - self.cursor_bytes
    }

    /// Sets the sequence of the next event.
    pub(super) fn start_at(&mut self, first: Sequence) {
        assert!(self.slots.is_empty(), "events are in flight");
        self.first = first;
    }

    /// Adds an event with the next sequence; ignores `event.sequence`. After an error nothing has changed.
    pub(super) fn push(&mut self, event: &EventParts<'_>, bytes_max: usize) -> Result<Sequence, EntryError> {
        let sequence = self.next_sequence();
        if self.chunks.back().is_none_or(|chunk| chunk.len() >= CHUNK_BYTES) {
            self.chunks.push_back(self.spare.pop().unwrap_or_default());
        }
        let last = self.chunks.len() - 1;
        let chunk = &mut self.chunks[last];
        let start = chunk.len();
        encode_event(chunk, &EventParts { sequence, ..*event })?;
        let bytes = chunk.len() - start;
        if bytes > bytes_max {
            chunk.truncate(start);
            return Err(EntryError::TooLarge { what: "an event", bytes, limit: bytes_max });
        }
        self.len_bytes += bytes;
        self.slots.push_back(Slot {
            bytes: bytes as u32,
            was_sent: false,
            is_continued: self.is_within_batch,
            acked: None,
        });
        Ok(sequence)
    }

    /// The unsent events that are worth a system call. With many events in flight, the next ones would only wait in the node.
    pub(super) fn frame_events(&self) -> usize {
        (self.awaiting_events / 4).clamp(FRAME_EVENTS_MIN, client::PUBLISH_EVENTS_MAX)
    }

    /// The next frame to send. `None`: all events are sent, or there is no credit. One event can always be sent if none is in
    /// flight.
    pub(super) fn take_frame(&mut self, credit: &Credit) -> Option<Frame> {
        if self.cursor == self.slots.len() {
            return None;
        }
        if self.chunks[self.cursor_at.chunk].len() == self.cursor_at.byte {
            self.cursor_at = ChunkPlace { chunk: self.cursor_at.chunk + 1, byte: 0 };
        }
        let ChunkPlace { chunk, byte: start } = self.cursor_at;
        let bytes_max = FRAME_BYTES.min(self.chunks[chunk].len() - start);
        let mut count = 0;
        let mut bytes = 0;
        for slot in self.slots.range(self.cursor..).take(client::PUBLISH_EVENTS_MAX) {
            let more = bytes + slot.bytes as usize;
            let is_only_event = self.awaiting_events + count == 0;
            let has_credit =
                self.awaiting_events + count < credit.events && self.awaiting_bytes + more <= credit.bytes;
            if !(is_only_event || has_credit) || (count > 0 && more > bytes_max) {
                break;
            }
            count += 1;
            bytes = more;
        }
        if count == 0 {
            return None;
        }
        // The end of a batch must not wait in the node for the rest of the next one.
        let mut taken = self.slots.range(self.cursor..self.cursor + count);
        if let Some(last) = taken.rposition(|slot| !slot.is_continued) {
            let later = self.slots.range(self.cursor + last + 1..self.cursor + count);
            bytes -= later.map(|slot| slot.bytes as usize).sum::<usize>();
            count = last + 1;
        }
        let is_part = self.hold(count, bytes, credit);
        for slot in self.slots.range_mut(self.cursor..self.cursor + count) {
            slot.was_sent = true;
            if slot.acked.is_none() {
                self.awaiting_events += 1;
                self.awaiting_bytes += slot.bytes as usize;
            }
        }
        self.cursor += count;
        self.cursor_bytes += bytes;
        self.cursor_at.byte += bytes;
        Some(Frame { count, bytes, is_part, chunk, start })
    }

    /// Decides whether the node holds the next frame. Held events get no answer, so the credit and the window must allow one more event.
    fn hold(&mut self, count: usize, bytes: usize, credit: &Credit) -> bool {
        let is_held = self.slots[self.cursor + count - 1].is_continued
            && self.held_events + count < credit.events.min(WINDOW_EVENTS)
            && self.held_bytes + bytes + EVENT_BYTES_MAX <= credit.bytes.min(WINDOW_BYTES);
        self.held_events = if is_held { self.held_events + count } else { 0 };
        self.held_bytes = if is_held { self.held_bytes + bytes } else { 0 };
        is_held
    }

    pub(super) fn events_of(&self, frame: &Frame) -> &[u8] {
        &self.chunks[frame.chunk][frame.start..][..frame.bytes]
    }

    /// After a lost connection: all unacknowledged events must be sent again.
    pub(super) const fn rewind(&mut self) {
        self.cursor = 0;
        self.cursor_bytes = 0;
        self.cursor_at = ChunkPlace { chunk: 0, byte: self.head };
        self.awaiting_events = 0;
        self.awaiting_bytes = 0;
        self.held_events = 0;
        self.held_bytes = 0;
    }

    /// Records acknowledgements. Duplicates below `first_new` are repeated events of the caller.
    pub(super) fn acknowledge(&mut self, run: &client::AckRun, first_new: Sequence) -> Result<(), NeverSent> {
        let end = run.first_sequence.0.saturating_add(u64::from(run.count));
        if end > self.next_sequence().0 {
            return Err(NeverSent);
        }
        let from = self.first.0.max(run.first_sequence.0);
        match run.kind {
            AckKind::NotStored if from < end => {
                self.not_stored = Some(self.not_stored.map_or(from, |first| first.min(from)))
            }
            AckKind::IdReused => self.refused_end = self.refused_end.max(Sequence(end)),
            _ => {}
        }
        for sequence in from..end {
            let at = (sequence - self.first.0) as usize;
            let slot = &mut self.slots[at];
            if !slot.was_sent {
                return Err(NeverSent);
            }
            if slot.acked.is_some() {
                continue;
            }
            let offset = match run.first_offset {
                Offset::ZERO => Offset::ZERO,
                first => first.plus(sequence - run.first_sequence.0),
            };
            // From `first_new` on, a repeated sequence comes from the publisher's own retry, so the caller sees no duplicate.
            let is_duplicate = matches!(run.kind, AckKind::DuplicateId | AckKind::NotStored)
                || (run.kind != AckKind::Written && sequence < first_new.0);
            slot.acked = Some(Acked { offset, kind: run.kind, is_duplicate });
            if at < self.cursor {
                self.awaiting_events -= 1;
                self.awaiting_bytes -= slot.bytes as usize;
            }
        }
        Ok(())
    }

    pub(super) fn may_have_refusals(&self) -> bool {
        self.first < self.refused_end
    }

    /// The oldest event. The outbox must not be empty.
    pub(super) fn first_event(&self) -> EventView<'_> {
        checked_events(&self.chunks[0][self.head..]).next().expect("the outbox has an event")
    }

    /// Moves the acknowledged events at the front to `out`.
    pub(super) fn take_acknowledged(&mut self, out: &mut VecDeque<AckRange>) {
        self.take_answered(|outbox, acked| append(out, acked.to_range(outbox.first)));
    }

    /// Removes the answered events at the front. `take` gets the answer to the oldest event, before that is removed.
    pub(super) fn take_answered(&mut self, mut take: impl FnMut(&Self, Acked)) {
        while let Some((slot, acked)) = self.slots.front().and_then(|slot| Some((*slot, slot.acked?))) {
            take(self, acked);
            self.slots.pop_front();
            self.first = self.first.next();
            self.head += slot.bytes as usize;
            self.len_bytes -= slot.bytes as usize;
            if self.cursor > 0 {
                self.cursor -= 1;
                self.cursor_bytes -= slot.bytes as usize;
            } else {
                self.cursor_at = ChunkPlace { chunk: 0, byte: self.head };
            }
            if self.chunks.front().is_some_and(|chunk| chunk.len() == self.head) {
                self.free_first_chunk();
            }
        }
    }

    fn free_first_chunk(&mut self) {
        let Some(mut chunk) = self.chunks.pop_front() else { return };
        chunk.clear();
        self.spare.push(chunk);
        self.head = 0;
        self.cursor_at = match self.cursor_at.chunk.checked_sub(1) {
            Some(chunk) => ChunkPlace { chunk, ..self.cursor_at },
            None => ChunkPlace { chunk: 0, byte: 0 },
        };
    }
}

/// Joins runs of consecutive events, without their offsets. Only duplicates at the start stay marked: those of ids can be
/// anywhere, so their runs would have no limit.
pub(super) fn forget_offsets(acks: &mut VecDeque<AckRange>) {
    let mut is_duplicate = true;
    for ack in std::mem::take(acks) {
        is_duplicate &= ack.is_duplicate;
        append(acks, AckRange { first_offset: Offset::ZERO, is_duplicate, ..ack });
    }
}

/// Appends acknowledgements, or extends the last run.
pub(super) fn append(out: &mut VecDeque<AckRange>, ack: AckRange) {
    if let Some(last) = out.back_mut() {
        let count = u64::from(last.count);
        let offset_continues = match last.first_offset {
            Offset::ZERO => ack.first_offset == Offset::ZERO,
            first => ack.first_offset == first.plus(count),
        };
        if offset_continues
            && last.first_sequence.plus(count) == ack.first_sequence
            && last.is_duplicate == ack.is_duplicate
            && let Some(count) = last.count.checked_add(ack.count)
        {
            last.count = count;
            return;
        }
    }
    out.push_back(ack);
}
