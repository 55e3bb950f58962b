//! One event. Publish frames, batches and subscribers use the same layout.
//!
//! An event is a fixed part of 32 bytes, the topic, the attributes, the body, and padding to a multiple of 8 bytes. With one
//! layout, nodes pass events on without encoding them again. [`check_event`] and [`parse_event`] accept any input. The other
//! readers skip the checks, and need bytes that one of these two has accepted.

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::attributes::{AttributesView, ID_ATTRIBUTE, attributes_bytes, encode_attributes};
use super::error::EntryError;
use super::header::pad8;
use super::names::{check_topic, checked_text, validate_topic};
use crate::base::ids::{COUNTER_MAX, Sequence};
use crate::base::limits::{ATTRIBUTES_BYTES_MAX, EVENT_BODY_BYTES_MAX, EVENT_BYTES_MAX, TOPIC_BYTES_MAX};

pub(super) const EVENT_FIXED_BYTES: usize = 32;
/// Smallest encoded event: a topic of one byte, no attributes, no body.
pub const EVENT_BYTES_MIN: usize = pad8(EVENT_FIXED_BYTES + 1);
pub(super) const PRODUCER_SLOT_AT: usize = 24;

/// The fixed part of an encoded event.
#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct RawEvent {
    event_bytes: U32,
    body_bytes: U32,
    sequence: U64,
    timestamp_unix_ns: U64,
    producer_slot: U16,
    attributes_bytes: U16,
    topic_bytes: u8,
    priority: u8,
    flags: U16,
}

const _: () = assert!(size_of::<RawEvent>() == EVENT_FIXED_BYTES);
const _: () = assert!(std::mem::offset_of!(RawEvent, producer_slot) == PRODUCER_SLOT_AT);
const _: () = assert!(ATTRIBUTES_BYTES_MAX <= u16::MAX as usize && TOPIC_BYTES_MAX <= u8::MAX as usize);
const _: () = assert!(
    pad8(EVENT_FIXED_BYTES + TOPIC_BYTES_MAX + ATTRIBUTES_BYTES_MAX + EVENT_BODY_BYTES_MAX)
        <= EVENT_BYTES_MAX,
    "an event with all parts at their limits is valid"
);

/// A decoded event, borrowed from its encoded bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EventView<'a> {
    /// Index of the event's producer in the batch. Always zero in a publish frame.
    pub producer_slot: u16,
    /// The producer's number for the event, from 1.
    pub sequence: Sequence,
    /// The producer's wall clock, nanoseconds since 1970. Only displayed.
    pub timestamp_unix_ns: u64,
    /// The producer's priority. The cluster stores it and doesn't use it.
    pub priority: u8,
    /// The topic; follows the rules of `validate_topic`.
    pub topic: &'a str,
    pub attributes: AttributesView<'a>,
    /// The body: 0 bytes to 1 MiB.
    pub body: &'a [u8],
    /// The complete encoded event, including padding.
    pub encoded: &'a [u8],
}

/// The id of an event, and the topic within which it is unique.
#[derive(Clone, Copy, Debug)]
pub struct TopicAndId<'a> {
    pub topic: &'a [u8],
    pub id: &'a [u8],
}

/// The fields of an event to encode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EventParts<'a> {
    pub sequence: Sequence,
    /// The producer's wall clock, nanoseconds since 1970.
    pub timestamp_unix_ns: u64,
    pub priority: u8,
    /// The topic; must follow the rules of `validate_topic`.
    pub topic: &'a str,
    /// Names and values. Names may repeat. At most 64 attributes and 32 KiB encoded.
    pub attributes: &'a [(&'a str, &'a [u8])],
    pub body: &'a [u8],
}

/// The parts of an event that can count for its sums.
#[derive(Clone, Copy)]
pub struct Content<'a> {
    pub topic: &'a [u8],
    pub priority: u8,
    pub attributes: AttributesView<'a>,
    pub body: &'a [u8],
}

impl<'a> EventView<'a> {
    pub const fn content(&self) -> Content<'a> {
        let Self { topic, priority, attributes, body, .. } = *self;
        Content { topic: topic.as_bytes(), priority, attributes, body }
    }

    /// The fields of this event with other attributes, for encoding a copy.
    pub const fn to_parts(self, attributes: &'a [(&'a str, &'a [u8])]) -> EventParts<'a> {
        let Self { sequence, timestamp_unix_ns, priority, topic, body, .. } = self;
        EventParts { sequence, timestamp_unix_ns, priority, topic, attributes, body }
    }
}

/// Checks an event and computes its encoded size.
pub fn encoded_event_bytes(event: &EventParts<'_>) -> Result<usize, EntryError> {
    check_sequence(event.sequence)?;
    validate_topic(event.topic)?;
    if event.body.len() > EVENT_BODY_BYTES_MAX {
        let bytes = event.body.len();
        return Err(EntryError::TooLarge { what: "an event's body", bytes, limit: EVENT_BODY_BYTES_MAX });
    }
    let attributes = attributes_bytes(event.attributes)?;
    Ok(pad8(EVENT_FIXED_BYTES + event.topic.len() + attributes + event.body.len()))
}

/// Appends the encoded event to `out`. `out` doesn't change on an error.
pub fn encode_event(out: &mut Vec<u8>, event: &EventParts<'_>) -> Result<(), EntryError> {
    let event_bytes = encoded_event_bytes(event)?;
    let attributes_bytes = attributes_bytes(event.attributes)?;
    let start = out.len();
    out.reserve(event_bytes);
    // The checks above guarantee that all lengths fit their fields.
    let raw = RawEvent {
        event_bytes: U32::new(event_bytes as u32),
        body_bytes: U32::new(event.body.len() as u32),
        sequence: U64::new(event.sequence.0),
        timestamp_unix_ns: U64::new(event.timestamp_unix_ns),
        producer_slot: U16::ZERO,
        attributes_bytes: U16::new(attributes_bytes as u16),
        topic_bytes: event.topic.len() as u8,
        priority: event.priority,
        flags: U16::ZERO,
    };
    out.extend_from_slice(raw.as_bytes());
    out.extend_from_slice(event.topic.as_bytes());
    encode_attributes(out, event.attributes);
    out.extend_from_slice(event.body);
    out.resize(start + event_bytes, 0);
    Ok(())
}

/// Decodes and checks the event at the start of `bytes`. Returns it and its size.
pub fn parse_event(bytes: &[u8]) -> Result<(EventView<'_>, usize), EntryError> {
    let raw = check_event(bytes)?;
    let event_bytes = raw.event_bytes();
    Ok((raw.split(&bytes[..event_bytes]), event_bytes))
}

/// Like [`parse_event`], but only returns the fixed part. Nodes check each event, and rarely need its contents.
pub fn check_event(bytes: &[u8]) -> Result<&RawEvent, EntryError> {
    let Ok((raw, _)) = RawEvent::ref_from_prefix(bytes) else {
        return Err(EntryError::Truncated { needed: EVENT_FIXED_BYTES, left: bytes.len() });
    };
    let event_bytes = raw.event_bytes();
    if event_bytes > EVENT_BYTES_MAX {
        return Err(EntryError::TooLarge { what: "an event", bytes: event_bytes, limit: EVENT_BYTES_MAX });
    }
    let body_bytes = raw.body_bytes.get() as usize;
    if body_bytes > EVENT_BODY_BYTES_MAX {
        let limit = EVENT_BODY_BYTES_MAX;
        return Err(EntryError::TooLarge { what: "an event's body", bytes: body_bytes, limit });
    }
    let used = raw.used_bytes();
    if event_bytes != pad8(used) {
        return Err(EntryError::Malformed("the sizes of an event contradict each other"));
    }

    let Some(encoded) = bytes.get(..event_bytes) else {
        return Err(EntryError::Truncated { needed: event_bytes, left: bytes.len() });
    };
    if encoded[used..].iter().any(|&byte| byte != 0) {
        return Err(EntryError::Malformed("the padding of an event is not zero"));
    }
    if raw.flags.get() != 0 {
        return Err(EntryError::Malformed("the flags of an event are not zero"));
    }

    check_sequence(raw.sequence())?;
    let topic_end = EVENT_FIXED_BYTES + usize::from(raw.topic_bytes);
    check_topic(&encoded[EVENT_FIXED_BYTES..topic_end])?;
    AttributesView::parse(&encoded[topic_end..used - body_bytes])
        .map_err(|error| error.as_malformed("an attribute exceeds the size of all attributes"))?;
    Ok(raw)
}

/// Splits off the first event of `bytes`, which [`parse_event`] accepted. `None` at the end.
pub fn next_checked(bytes: &[u8]) -> Option<(EventView<'_>, &[u8])> {
    let (raw, _) = RawEvent::ref_from_prefix(bytes).ok()?;
    let (encoded, rest) = bytes.split_at_checked(raw.event_bytes())?;
    Some((raw.split(encoded), rest))
}

/// All events of `bytes`, which [`parse_event`] accepted.
pub fn checked_events(bytes: &[u8]) -> impl Iterator<Item = EventView<'_>> {
    std::iter::successors(next_checked(bytes), |(_, rest)| next_checked(rest)).map(|(event, _)| event)
}

/// Like [`checked_events`], but only returns the fixed parts, each with the bytes from its start on.
pub fn raw_events(mut bytes: &[u8]) -> impl Iterator<Item = (&RawEvent, &[u8])> {
    std::iter::from_fn(move || {
        let (raw, _) = RawEvent::ref_from_prefix(bytes).ok()?;
        let rest = bytes.get(raw.event_bytes()..)?;
        let from_start = bytes;
        bytes = rest;
        Some((raw, from_start))
    })
}

/// Gives consecutive sequences to the events of `bytes`, which [`parse_event`] accepted. Returns their number.
pub fn set_sequences(bytes: &mut [u8], first: Sequence) -> usize {
    let mut at = 0;
    let mut count = 0;
    while let Ok((raw, _)) = RawEvent::mut_from_prefix(&mut bytes[at..]) {
        raw.sequence = U64::new(first.0 + count as u64);
        at += raw.event_bytes();
        count += 1;
    }
    count
}

/// The size in an event's first field, if there are enough bytes for the fixed part.
pub(super) fn declared_bytes(bytes: &[u8]) -> Option<usize> {
    let (raw, _) = RawEvent::ref_from_prefix(bytes).ok()?;
    Some(raw.event_bytes())
}

fn check_sequence(sequence: Sequence) -> Result<(), EntryError> {
    if (1..=COUNTER_MAX).contains(&sequence.0) { Ok(()) } else { Err(EntryError::OutOfRange("sequence")) }
}

impl RawEvent {
    pub const fn event_bytes(&self) -> usize {
        self.event_bytes.get() as usize
    }

    pub const fn sequence(&self) -> Sequence {
        Sequence(self.sequence.get())
    }

    /// Index of the event's producer in the batch.
    pub const fn producer_slot(&self) -> u16 {
        self.producer_slot.get()
    }

    pub const fn has_attributes(&self) -> bool {
        self.attributes_bytes.get() != 0
    }

    /// The topic and the id, if the event has one. `bytes` begin with this event, which [`check_event`] has accepted.
    #[inline]
    pub fn id<'a>(&self, bytes: &'a [u8]) -> Option<TopicAndId<'a>> {
        let id = self.find_attribute(bytes, ID_ATTRIBUTE)?;
        Some(TopicAndId { topic: self.topic(bytes), id })
    }

    /// `bytes` are as for [`id`](Self::id).
    #[inline]
    pub fn content<'a>(&self, bytes: &'a [u8]) -> Content<'a> {
        let (topic, rest) = bytes[EVENT_FIXED_BYTES..].split_at(self.topic_bytes.into());
        let (attributes, rest) = rest.split_at(self.attributes_bytes.get().into());
        let attributes = AttributesView::assume_checked(attributes);
        Content { topic, priority: self.priority, attributes, body: &rest[..self.body_bytes.get() as usize] }
    }

    /// The topic. `bytes` begin with this event, which [`check_event`] has accepted.
    #[inline]
    pub(super) fn topic<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        &bytes[EVENT_FIXED_BYTES..][..self.topic_bytes.into()]
    }

    /// The value of the first attribute with this name. `bytes` are as for [`id`](Self::id).
    #[inline]
    pub(super) fn find_attribute<'a>(&self, bytes: &'a [u8], name: &str) -> Option<&'a [u8]> {
        if !self.has_attributes() {
            return None;
        }
        let rest = &bytes[EVENT_FIXED_BYTES + usize::from(self.topic_bytes)..];
        AttributesView::assume_checked(&rest[..self.attributes_bytes.get().into()]).get(name)
    }

    /// Size without padding. It can't overflow: all lengths have at most 32 bits.
    fn used_bytes(&self) -> usize {
        EVENT_FIXED_BYTES
            + usize::from(self.topic_bytes)
            + usize::from(self.attributes_bytes.get())
            + self.body_bytes.get() as usize
    }

    /// `bytes` begin with this event.
    pub fn topic_text<'a>(&self, bytes: &'a [u8]) -> &'a str {
        checked_text(self.topic(bytes))
    }

    fn split<'a>(&self, encoded: &'a [u8]) -> EventView<'a> {
        let topic_end = EVENT_FIXED_BYTES + usize::from(self.topic_bytes);
        let attributes_end = topic_end + usize::from(self.attributes_bytes.get());
        let body_end = attributes_end + self.body_bytes.get() as usize;
        EventView {
            producer_slot: self.producer_slot(),
            sequence: self.sequence(),
            timestamp_unix_ns: self.timestamp_unix_ns.get(),
            priority: self.priority,
            topic: checked_text(&encoded[EVENT_FIXED_BYTES..topic_end]),
            attributes: AttributesView::assume_checked(&encoded[topic_end..attributes_end]),
            body: &encoded[attributes_end..body_end],
            encoded,
        }
    }
}
