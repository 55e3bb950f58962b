//! Collects events for the leader's next batch.
//!
//! One entry for each event would pay for a header, checksums and replication each time. So events share an entry: a batch waits for
//! up to 64, and takes up to 1,024 that are waiting already. They arrive already encoded, and are copied straight into the buffer that becomes the entry. This file changes only the open batch;
//! the batcher appends the sealed entry.
//!
//! To *seal* a batch is to add the header, the checksums and the trailer. A *slot* is a producer's index in the batch's list of producers.

use super::error::EntryError;
use super::event::{EVENT_BYTES_MIN, PRODUCER_SLOT_AT, declared_bytes};
use super::events::{
    EVENTS_FIXED_BYTES, PRODUCERS_BYTES_MAX, ProducerRef, encode_fixed, encode_producer, producer_bytes,
};
use super::header::{EntryHeader, EntryKind, TRAILER_BYTES};
use super::names::validate_name;
use super::owned::Entry;
use super::seal::{SealContext, finish};
use crate::base::clock::NS_PER_MS;
use crate::base::ids::{COUNTER_MAX, Epoch, ProducerId};
use crate::base::limits::{
    BATCH_EVENTS_MAX, ENTRY_BYTES_MAX, EVENT_BYTES_MAX, PRODUCER_NAME_BYTES_MAX, WRITES_MAX,
};

const EVENTS_AT: usize = EntryHeader::BYTES + EVENTS_FIXED_BYTES;
const PREPARED_BYTES_MAX: usize = 2048;

const _: () = assert!(EVENTS_AT.is_multiple_of(8), "events are aligned to 8 bytes");
const _: () = assert!(
    EVENTS_AT + EVENT_BYTES_MAX + PRODUCERS_BYTES_MAX + TRAILER_BYTES <= ENTRY_BYTES_MAX,
    "every valid event fits into an empty batch"
);

/// Identifies a producer within a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SlotKey {
    id: ProducerId,
    epoch: Epoch,
}

/// When a batch ends at the latest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchLimits {
    pub events_max: usize,
    /// A single larger event still gets a batch of its own.
    pub bytes_max: usize,
    pub delay_max_ns: u64,
}

impl Default for BatchLimits {
    fn default() -> Self {
        Self { events_max: WRITES_MAX, bytes_max: 1 << 20, delay_max_ns: NS_PER_MS }
    }
}

/// Collects events into the body of one entry.
///
/// The batcher calls [`push`](Self::push) for the events that have arrived and [`seal`](Self::seal) once
/// [`is_due`](Self::is_due) (rule 8). If an event doesn't [fit](Self::fits), it seals the batch first.
///
/// `push` copies each event directly to its position in the entry. The producers follow the events, so they are
/// collected in a buffer of their own until `seal`. A batch needs one allocation, and an event none.
#[derive(Debug)]
pub struct BatchAccumulator {
    pub(super) limits: BatchLimits,
    /// Empty, or the start of an entry: space for the header and the fixed part, then events.
    pub(super) buffer: Vec<u8>,
    /// The encoded producers.
    section: Vec<u8>,
    /// The producers of the batch, indexed by slot.
    pub(super) slots: Vec<SlotKey>,
    /// The slot of the last event. The next event often has the same producer.
    last_slot: usize,
    event_count: usize,
    /// When the first event was added. The batch's deadline counts from this time.
    first_push_ns: u64,
    /// Capacity for the next buffer: the largest recent entry, decreasing slowly.
    capacity_hint: usize,
}

impl BatchAccumulator {
    /// An empty batch.
    ///
    /// # Panics
    /// If `events_max` isn't 1 to 1,024, or `bytes_max` is above `ENTRY_BYTES_MAX`.
    pub fn new(limits: BatchLimits) -> Self {
        assert!((1..=WRITES_MAX).contains(&limits.events_max), "a batch must fit into an entry");
        assert!(limits.bytes_max <= ENTRY_BYTES_MAX, "a batch must fit into an entry");
        Self {
            limits,
            buffer: Vec::new(),
            section: Vec::new(),
            slots: Vec::with_capacity(BATCH_EVENTS_MAX),
            last_slot: 0,
            event_count: 0,
            first_push_ns: 0,
            capacity_hint: 4096,
        }
    }

    pub const fn is_empty(&self) -> bool {
        self.event_count == 0
    }

    pub const fn event_count(&self) -> usize {
        self.event_count
    }

    /// Size of the entry if it were sealed now; zero for an empty batch.
    pub fn entry_bytes(&self) -> usize {
        if self.is_empty() { 0 } else { self.buffer.len() + self.section.len() + TRAILER_BYTES }
    }

    pub fn has_producer(&self, id: ProducerId, epoch: Epoch) -> bool {
        self.slot_of(id, epoch).is_some()
    }

    /// Whether an encoded event of this size fits. `new_producer_name_len` is `None` if the batch already has its
    /// producer (see [`has_producer`](Self::has_producer)). Every valid event fits into an empty batch.
    pub fn fits(&self, encoded_len: usize, new_producer_name_len: Option<usize>) -> bool {
        if encoded_len > EVENT_BYTES_MAX || new_producer_name_len > Some(PRODUCER_NAME_BYTES_MAX) {
            return false;
        }
        if self.is_empty() {
            return true;
        }
        let producer = new_producer_name_len.map_or(0, producer_bytes);
        self.event_count < self.limits.events_max
            && (new_producer_name_len.is_none() || self.has_free_slot())
            && self.entry_bytes() + encoded_len + producer <= self.limits.bytes_max
    }

    /// Like [`fits`](Self::fits), but looks up whether the batch already has the producer.
    pub fn fits_from(&self, producer: &ProducerRef<'_>, encoded_len: usize) -> bool {
        let known = self.has_producer(producer.id, producer.epoch);
        self.fits(encoded_len, if known { None } else { Some(producer.name.len()) })
    }

    /// Adds exactly one encoded event, which `parse_event` must have accepted.
    ///
    /// # Errors
    /// [`EntryError::BatchFull`] if the event doesn't fit; seal the batch and push again. Other errors mean an
    /// invalid size, producer id, epoch or name. The batch doesn't change on an error.
    pub fn push(
        &mut self,
        now_ns: u64,
        producer: ProducerRef<'_>,
        encoded_event: &[u8],
    ) -> Result<(), EntryError> {
        let bytes = encoded_event.len();
        if bytes > EVENT_BYTES_MAX {
            return Err(EntryError::TooLarge { what: "an event", bytes, limit: EVENT_BYTES_MAX });
        }
        if declared_bytes(encoded_event) != Some(bytes) || !bytes.is_multiple_of(8) {
            return Err(EntryError::Malformed("not exactly one encoded event"));
        }
        debug_assert!(super::event::parse_event(encoded_event).is_ok(), "only valid events may be pushed");
        let known = self.slot_of(producer.id, producer.epoch);
        if known.is_none() {
            check_producer(&producer)?;
        }
        if !self.fits(bytes, if known.is_some() { None } else { Some(producer.name.len()) }) {
            return Err(EntryError::BatchFull);
        }
        self.append_from(now_ns, &producer, known, encoded_event);
        Ok(())
    }

    /// Adds `count` events of one producer, which stay in one entry. `parse_event` must have accepted them. An empty batch
    /// takes as much as an entry can contain, even beyond the configured limits.
    ///
    /// # Errors
    /// [`EntryError::BatchFull`] if they don't fit. Other errors mean an invalid producer. The batch doesn't change on an
    /// error.
    pub fn push_together(
        &mut self,
        now_ns: u64,
        producer: ProducerRef<'_>,
        encoded_events: &[u8],
        count: usize,
    ) -> Result<(), EntryError> {
        let known = self.slot_of(producer.id, producer.epoch);
        if known.is_none() {
            check_producer(&producer)?;
        }

        let used_bytes = if self.is_empty() { EVENTS_AT + TRAILER_BYTES } else { self.entry_bytes() };
        let events_max = if self.is_empty() { WRITES_MAX } else { self.limits.events_max };
        let bytes_max = if self.is_empty() { ENTRY_BYTES_MAX } else { self.limits.bytes_max };
        let producer_bytes = if known.is_some() { 0 } else { producer_bytes(producer.name.len()) };
        if self.event_count + count > events_max
            || (known.is_none() && !self.has_free_slot())
            || used_bytes + producer_bytes + encoded_events.len() > bytes_max
        {
            return Err(EntryError::BatchFull);
        }
        self.append_from(now_ns, &producer, known, encoded_events);
        Ok(())
    }

    /// Adds as many events as fit, for the producer of the last push. `parse_event` must have accepted them. Returns the number of bytes
    /// that it has taken.
    pub fn push_more(&mut self, encoded_events: &[u8]) -> usize {
        let space = self.limits.bytes_max.saturating_sub(self.entry_bytes());
        let mut count = self.event_count;
        let mut bytes = 0;
        while count < self.limits.events_max
            && let Some(next) = declared_bytes(&encoded_events[bytes..])
            && bytes + next <= space
        {
            count += 1;
            bytes += next;
        }
        self.append(&encoded_events[..bytes]);
        bytes
    }

    /// Appends events without checking the limits. `slot` is `None` if the batch doesn't have the producer yet.
    fn append_from(&mut self, now_ns: u64, producer: &ProducerRef<'_>, slot: Option<usize>, events: &[u8]) {
        if self.is_empty() {
            self.start_entry(now_ns, events.len() + producer_bytes(producer.name.len()));
        }
        self.last_slot = slot.unwrap_or_else(|| self.add_producer(producer));
        self.append(events);
    }

    /// Appends events of the producer in `last_slot`.
    fn append(&mut self, encoded_events: &[u8]) {
        let mut at = self.buffer.len();
        self.buffer.extend_from_slice(encoded_events);
        // Clients send zero as the producer slot, because only the batch knows the right one.
        let slot = (self.last_slot as u16).to_le_bytes();
        while let Some(bytes) = declared_bytes(&self.buffer[at..]) {
            self.buffer[at + PRODUCER_SLOT_AT..][..2].copy_from_slice(&slot);
            self.event_count += 1;
            at += bytes;
        }
    }

    /// Whether to seal the batch now: it has enough events, no earlier entry is `in_flight`, or the first event has waited for `delay_max_ns`.
    pub fn is_due(&self, now_ns: u64, in_flight: bool) -> bool {
        match self.deadline_ns() {
            None => false,
            Some(deadline_ns) => {
                self.event_count >= BATCH_EVENTS_MAX || self.is_full() || !in_flight || now_ns >= deadline_ns
            }
        }
    }

    /// When the first event has waited for `delay_max_ns`; `None` for an empty batch.
    pub const fn deadline_ns(&self) -> Option<u64> {
        if self.is_empty() { None } else { Some(self.first_push_ns.saturating_add(self.limits.delay_max_ns)) }
    }

    /// Whether even the smallest event wouldn't fit.
    pub fn is_full(&self) -> bool {
        !self.is_empty() && !self.fits(EVENT_BYTES_MIN, None)
    }

    /// Creates the entry and empties the batch.
    ///
    /// # Panics
    /// If the batch is empty or the context is out of range (see [`SealContext`]).
    pub fn seal(&mut self, context: &SealContext) -> Entry {
        assert!(!self.is_empty(), "an empty batch can't be sealed");
        let mut buffer = std::mem::take(&mut self.buffer);
        let fixed = encode_fixed(self.slots.len(), buffer.len() - EVENTS_AT);
        buffer[EntryHeader::BYTES..EVENTS_AT].copy_from_slice(&fixed);

        let total_bytes = buffer.len() + self.section.len() + TRAILER_BYTES;
        // The cache of recent entries keeps this buffer. Free the unused capacity, so that the cache needs little more than its entries.
        buffer.reserve_exact(total_bytes - buffer.len());
        buffer.extend_from_slice(&self.section);
        if buffer.capacity() - total_bytes > total_bytes / 8 {
            buffer.shrink_to(total_bytes);
        }
        self.capacity_hint = total_bytes.max(self.capacity_hint - self.capacity_hint / 16);

        let event_count = self.event_count as u32;
        self.clear();
        let entry = finish(buffer, EntryKind::Events, event_count, context);
        debug_assert!(Entry::decode(entry.bytes()).is_ok(), "a sealed batch can be decoded");
        entry
    }

    pub fn clear(&mut self) {
        self.buffer.clear();
        self.section.clear();
        self.slots.clear();
        self.last_slot = 0;
        self.event_count = 0;
        self.first_push_ns = 0;
    }

    /// Allocates and touches the memory of a small next entry, so that its event needn't wait for that.
    pub fn prepare(&mut self) {
        if self.buffer.capacity() == 0 && self.capacity_hint <= PREPARED_BYTES_MAX {
            self.buffer.reserve_exact(self.capacity_hint);
            self.buffer.resize(self.capacity_hint, 0);
            self.buffer.clear();
        }
    }

    /// `first_bytes` is the size of the first events and their producer. If nothing follows, the buffer needn't shrink.
    fn start_entry(&mut self, now_ns: u64, first_bytes: usize) {
        self.first_push_ns = now_ns;
        let least = EVENTS_AT + first_bytes + TRAILER_BYTES;
        self.buffer.reserve_exact(least.max(self.capacity_hint));
        self.buffer.resize(EVENTS_AT, 0);
    }

    const fn has_free_slot(&self) -> bool {
        self.slots.len() < BATCH_EVENTS_MAX
    }

    fn slot_of(&self, id: ProducerId, epoch: Epoch) -> Option<usize> {
        let wanted = SlotKey { id, epoch };
        if self.slots.get(self.last_slot) == Some(&wanted) {
            return Some(self.last_slot);
        }
        self.slots.iter().position(|&key| key == wanted)
    }

    fn add_producer(&mut self, producer: &ProducerRef<'_>) -> usize {
        encode_producer(&mut self.section, producer);
        self.slots.push(SlotKey { id: producer.id, epoch: producer.epoch });
        self.slots.len() - 1
    }
}

fn check_producer(producer: &ProducerRef<'_>) -> Result<(), EntryError> {
    validate_name(producer.name)?;
    if !(1..=COUNTER_MAX).contains(&producer.id.0) {
        return Err(EntryError::OutOfRange("producer id"));
    }
    if producer.epoch.0 == 0 {
        return Err(EntryError::OutOfRange("producer epoch"));
    }
    Ok(())
}
