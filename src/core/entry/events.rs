//! The body of an events entry: a batch of events and their producers.
//!
//! The body has a fixed part, the events, and then each producer once. An event names its producer by a *slot*: its position in
//! that list. `parse` checks the whole body once. The views then borrow the bytes, and read them without copying.

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::error::EntryError;
use super::event::{EventView, check_event, next_checked, raw_events};
use super::header::pad8;
use super::names::{checked_text, decode_name, is_same_name};
use super::partition::KEY_ATTRIBUTE;
use super::row::ROW_ATTRIBUTE;
use crate::base::ids::{COUNTER_MAX, Epoch, Offset, ProducerId, Sequence};
use crate::base::limits::{BATCH_EVENTS_MAX, PRODUCER_NAME_BYTES_MAX, WRITES_MAX};

pub(super) const EVENTS_FIXED_BYTES: usize = 8;
const PRODUCER_FIXED_BYTES: usize = 16;
/// Bytes of a producer's id and epoch, which are its first fields.
const PRODUCER_KEY_BYTES: usize = 12;
pub(super) const PRODUCERS_BYTES_MAX: usize = BATCH_EVENTS_MAX * producer_bytes(PRODUCER_NAME_BYTES_MAX);

const _: () =
    assert!(PRODUCERS_BYTES_MAX <= u16::MAX as usize, "positions in the producers section fit into 16 bits");
const _: () = assert!(BATCH_EVENTS_MAX <= 64, "one bit for each slot fits into a u64");

/// Encoded size of a producer with a name of this length.
pub(super) const fn producer_bytes(name_bytes: usize) -> usize {
    pad8(PRODUCER_FIXED_BYTES + name_bytes)
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct RawEvents {
    producer_count: U16,
    reserved: U16,
    events_bytes: U32,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct RawProducer {
    id: U64,
    epoch: U32,
    name_bytes: u8,
    reserved: [u8; 3],
}

const _: () = assert!(size_of::<RawEvents>() == EVENTS_FIXED_BYTES);
const _: () = assert!(size_of::<RawProducer>() == PRODUCER_FIXED_BYTES);

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ProducerRef<'a> {
    /// Its id, from 1.
    pub id: ProducerId,
    /// The epoch in which it sent the events, from 1.
    pub epoch: Epoch,
    /// Its name; follows the rules of `validate_name`.
    pub name: &'a str,
}

/// The producers of a batch, indexed by an event's `producer_slot`. Each pair of id and epoch occurs once.
#[derive(Clone, Copy)]
pub struct ProducersView<'a> {
    section: &'a [u8],
    /// For each slot, the byte in `section` at which its producer begins.
    positions: [u16; BATCH_EVENTS_MAX],
    count: usize,
}

impl<'a> ProducersView<'a> {
    fn parse(section: &'a [u8], count: usize) -> Result<Self, EntryError> {
        let mut view = Self { section, positions: [0; BATCH_EVENTS_MAX], count: 0 };
        let mut at = 0;
        for slot in 0..count {
            let bytes = &section[at..];
            let Ok((raw, _)) = RawProducer::ref_from_prefix(bytes) else {
                return Err(EntryError::Malformed("the producers section ends early"));
            };
            let name_end = PRODUCER_FIXED_BYTES + usize::from(raw.name_bytes);
            let Some(bytes) = bytes.get(..pad8(name_end)) else {
                return Err(EntryError::Malformed("the producers section ends early"));
            };
            if raw.reserved != [0; 3] || bytes[name_end..].iter().any(|&byte| byte != 0) {
                return Err(EntryError::Malformed("the padding of a producer is not zero"));
            }
            if !(1..=COUNTER_MAX).contains(&raw.id.get()) {
                return Err(EntryError::OutOfRange("producer id"));
            }
            if raw.epoch.get() == 0 {
                return Err(EntryError::OutOfRange("producer epoch"));
            }
            decode_name(&bytes[PRODUCER_FIXED_BYTES..name_end])?;

            let key = &bytes[..PRODUCER_KEY_BYTES];
            if view.positions[..slot].iter().any(|&known| section[usize::from(known)..].starts_with(key)) {
                return Err(EntryError::Malformed("a producer occurs twice in a batch"));
            }
            // Fits: at most 64 producers precede, so `at` is below PRODUCERS_BYTES_MAX.
            view.positions[slot] = at as u16;
            view.count = slot + 1;
            at += bytes.len();
        }
        if at != section.len() {
            return Err(EntryError::Malformed("bytes follow the producers section"));
        }
        Ok(view)
    }

    /// Creates a view without checks. [`ProducersView::parse`] must have accepted the section.
    fn assume_checked(section: &'a [u8], count: usize) -> Self {
        let mut view = Self { section, positions: [0; BATCH_EVENTS_MAX], count };
        let mut at = 0;
        for position in &mut view.positions[..count] {
            *position = at as u16;
            // The length of the name follows the id and the epoch.
            let name_bytes = section.get(at + PRODUCER_KEY_BYTES).copied().unwrap_or_default();
            at += producer_bytes(usize::from(name_bytes));
        }
        view
    }

    /// Number of producers, 1 to 64.
    pub const fn len(&self) -> usize {
        self.count
    }

    /// Always false for a decoded batch.
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub fn get(&self, slot: u16) -> Option<ProducerRef<'a>> {
        let positions = &self.positions[..self.count];
        let bytes = &self.section[usize::from(*positions.get(usize::from(slot))?)..];
        let (raw, rest) = RawProducer::ref_from_prefix(bytes).ok()?;
        Some(ProducerRef {
            id: ProducerId(raw.id.get()),
            epoch: Epoch(raw.epoch.get()),
            name: checked_text(rest.get(..usize::from(raw.name_bytes))?),
        })
    }

    /// All producers, in order of their slots.
    pub fn iter(&self) -> impl Iterator<Item = ProducerRef<'a>> + '_ {
        (0..self.count as u16).filter_map(|slot| self.get(slot))
    }
}

impl std::fmt::Debug for ProducersView<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

/// Facts about the events, which an [`Entry`](super::Entry) computes when it is created. Reading the events again when the entry is
/// applied would be slow, because they have left the processor's cache. The default means that nothing is known.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Summary {
    /// The first sequence, if all events have one producer and consecutive sequences.
    single_run: Option<Sequence>,
    has_no_ids: bool,
    /// No event is a put or a delete of the key-value store.
    has_no_rows: bool,
    pub(super) has_no_keys: bool,
    has_one_topic: bool,
}

/// Where a put or a delete is in its batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct RowPlace {
    /// The number of events before it.
    pub number: u32,
    /// Its position in [`EventsView::encoded`].
    pub at: u32,
    pub bytes: u32,
}

/// Identifies an event among those of its batch.
#[derive(Clone, Copy, Debug)]
pub struct EventIdentity {
    /// Index of the event's producer in the batch.
    pub slot: u16,
    pub sequence: Sequence,
}

/// A decoded batch. The decoder checked everything, so reading it can't fail.
#[derive(Clone, Copy, Debug)]
pub struct EventsView<'a> {
    base_offset: Offset,
    event_count: u32,
    events: &'a [u8],
    producers: ProducersView<'a>,
    summary: Summary,
}

impl<'a> EventsView<'a> {
    /// Creates a view without checks. [`EventsView::parse`] must have accepted the body.
    pub(super) fn assume_checked(
        base_offset: Offset,
        event_count: u32,
        body: &'a [u8],
        summary: Summary,
    ) -> Option<Self> {
        let (raw, rest) = RawEvents::ref_from_prefix(body).ok()?;
        let (events, section) = rest.split_at_checked(raw.events_bytes.get() as usize)?;
        let producers = ProducersView::assume_checked(section, usize::from(raw.producer_count.get()));
        Some(Self { base_offset, event_count, events, producers, summary })
    }

    /// Decodes the body of an entry; `base_offset` and `event_count` come from its header.
    pub(super) fn parse(base_offset: Offset, event_count: u32, body: &'a [u8]) -> Result<Self, EntryError> {
        let Ok((raw, rest)) = RawEvents::ref_from_prefix(body) else {
            return Err(EntryError::Malformed("the body of a batch is too short"));
        };
        if raw.reserved.get() != 0 {
            return Err(EntryError::Malformed("a reserved field of a batch is not zero"));
        }
        let producer_count = usize::from(raw.producer_count.get());
        if !(1..=BATCH_EVENTS_MAX).contains(&producer_count) {
            return Err(EntryError::OutOfRange("producer_count"));
        }
        if !(1..=WRITES_MAX).contains(&(event_count as usize)) {
            return Err(EntryError::OutOfRange("event_count"));
        }
        let Some((events, section)) = rest.split_at_checked(raw.events_bytes.get() as usize) else {
            return Err(EntryError::Malformed("the events of a batch exceed its size"));
        };
        let producers = ProducersView::parse(section, producer_count)?;

        // Bit n is set if the producer in slot n has an event.
        let mut slots_used = 0u64;
        let mut at = 0;
        for _ in 0..event_count {
            let event = check_event(&events[at..])
                .map_err(|error| error.as_malformed("an event exceeds its batch"))?;
            if usize::from(event.producer_slot()) >= producer_count {
                return Err(EntryError::OutOfRange("producer_slot"));
            }
            slots_used |= 1 << event.producer_slot();
            at += event.event_bytes();
        }
        if at != events.len() {
            return Err(EntryError::Malformed("bytes follow the last event of a batch"));
        }
        if slots_used.count_ones() as usize != producer_count {
            return Err(EntryError::Malformed("a producer in a batch has no events"));
        }
        Ok(Self { base_offset, event_count, events, producers, summary: Summary::default() })
    }

    /// Number of events, 1 to 1,024.
    pub const fn event_count(&self) -> u32 {
        self.event_count
    }

    pub const fn base_offset(&self) -> Offset {
        self.base_offset
    }

    pub const fn encoded(&self) -> &'a [u8] {
        self.events
    }

    /// The producers. Every event's `producer_slot` exists here.
    pub const fn producers(&self) -> &ProducersView<'a> {
        &self.producers
    }

    /// The `producer_slot` and the sequence of each event, in order. Cheaper than [`EventsView::iter`].
    pub fn identities(&self) -> impl Iterator<Item = EventIdentity> + use<'a> {
        raw_events(self.events)
            .map(|(raw, _)| EventIdentity { slot: raw.producer_slot(), sequence: raw.sequence() })
    }

    /// The first sequence, if it is known that all events have one producer and consecutive sequences. Only the view of an
    /// [`Entry`](super::Entry) has this information.
    pub const fn single_run(&self) -> Option<Sequence> {
        self.summary.single_run
    }

    /// False if it is known that no event has an id.
    pub const fn may_have_ids(&self) -> bool {
        !self.summary.has_no_ids
    }

    /// False if it is known that no event is a row.
    pub const fn may_have_rows(&self) -> bool {
        !self.summary.has_no_rows
    }

    /// The topic of all events, if it is known that they have the same one.
    pub fn single_topic(&self) -> Option<&'a str> {
        let (first, _) = next_checked(self.events).filter(|_| self.summary.has_one_topic)?;
        Some(first.topic)
    }

    /// The keys of the events that have one.
    pub fn keys(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        raw_events(self.events).filter_map(|(raw, bytes)| raw.find_attribute(bytes, KEY_ATTRIBUTE))
    }

    /// Also adds the places of the rows to `rows`.
    pub(super) fn summarize(&self, rows: &mut Vec<RowPlace>) -> Summary {
        let Some((first, first_bytes)) = raw_events(self.events).next() else { return Summary::default() };
        let topic = first.topic(first_bytes);
        let mut next = first.sequence();
        let mut is_single = self.producers.len() == 1;
        let mut summary = Summary {
            single_run: None,
            has_no_ids: true,
            has_no_rows: true,
            has_no_keys: true,
            has_one_topic: true,
        };
        for (number, (raw, bytes)) in (0..).zip(raw_events(self.events)) {
            is_single &= raw.sequence() == next;
            next = next.next();
            summary.has_one_topic = summary.has_one_topic && is_same_name(raw.topic(bytes), topic);
            if raw.has_attributes() {
                summary.has_no_ids = summary.has_no_ids && raw.id(bytes).is_none();
                summary.has_no_keys =
                    summary.has_no_keys && raw.find_attribute(bytes, KEY_ATTRIBUTE).is_none();
                if raw.find_attribute(bytes, ROW_ATTRIBUTE).is_some() {
                    summary.has_no_rows = false;
                    let at = (self.events.len() - bytes.len()) as u32;
                    rows.push(RowPlace { number, at, bytes: raw.event_bytes() as u32 });
                }
            }
        }
        Summary { single_run: is_single.then_some(first.sequence()), ..summary }
    }

    pub const fn iter(&self) -> Events<'a> {
        Events { next_offset: self.base_offset, left: self.event_count as usize, bytes: self.events }
    }
}

impl<'a> IntoIterator for &EventsView<'a> {
    type Item = (Offset, EventView<'a>);
    type IntoIter = Events<'a>;

    fn into_iter(self) -> Events<'a> {
        self.iter()
    }
}

/// Iterator over the events of a batch and their offsets.
#[derive(Clone, Debug)]
pub struct Events<'a> {
    next_offset: Offset,
    left: usize,
    bytes: &'a [u8],
}

impl<'a> Iterator for Events<'a> {
    type Item = (Offset, EventView<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        let (event, rest) = next_checked(self.bytes)?;
        let offset = self.next_offset;
        self.next_offset = offset.next();
        self.left = self.left.saturating_sub(1);
        self.bytes = rest;
        Some((offset, event))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for Events<'_> {}

pub(super) fn encode_fixed(producer_count: usize, events_bytes: usize) -> [u8; EVENTS_FIXED_BYTES] {
    zerocopy::transmute!(RawEvents {
        producer_count: U16::new(producer_count as u16),
        reserved: U16::ZERO,
        events_bytes: U32::new(events_bytes as u32),
    })
}

pub(super) fn encode_producer(section: &mut Vec<u8>, producer: &ProducerRef<'_>) {
    let raw = RawProducer {
        id: U64::new(producer.id.0),
        epoch: U32::new(producer.epoch.0),
        name_bytes: producer.name.len() as u8,
        reserved: [0; 3],
    };
    let end = section.len() + producer_bytes(producer.name.len());
    section.extend_from_slice(raw.as_bytes());
    section.extend_from_slice(producer.name.as_bytes());
    section.resize(end, 0);
}
