//! Messages for publishing: opened producers, events, acknowledgements and errors.
//!
//! A publisher doesn't wait for each reply, and the leader's batches don't follow its frames. So replies name events by producer
//! and sequence, and not by a request id.
//!
//! *Credit* limits the unacknowledged events of a connection. This file has only the types and their encodings.

use crate::base::bytes::{ByteReader, ByteWriter};
use crate::base::ids::{COUNTER_MAX, Epoch, GroupId, Offset, ProducerId, Sequence};
use crate::base::limits::PRODUCER_NAME_BYTES_MAX;
use crate::entry::{self, Durability, EntryError, EventView, SumMark};

use super::super::frame::{
    Checksum, ERROR_TEXT_BYTES_MAX, Field, Fields, FrameWriter, ProtocolError, kind, put_text,
    put_text_clipped, wire_enum, wire_struct,
};
use super::list::{List, WireItem};
use super::{ACK_RUNS_MAX, PUBLISH_EVENTS_MAX};

/// Most marks of a running sum.
const MARKS_MAX: usize = 6;

/// The reply to opening a producer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProducerOpened {
    pub request_id: u64,
    /// The producer's id. It doesn't change until the cluster forgets the name.
    pub producer_id: ProducerId,
    /// The new epoch, required for publishing. The cluster rejects events with older epochs.
    pub epoch: Epoch,
    /// The next expected sequence: 1 for a new producer.
    pub next_sequence: Sequence,
    /// The running sum of a named publisher at some sequences. With them, a client can check that it repeats the same events.
    pub marks: Vec<SumMark>,
}

/// Events of one producer. They have the same layout as in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Publish<'a> {
    /// The id from [`ProducerOpened`].
    pub producer_id: ProducerId,
    /// The epoch from [`ProducerOpened`].
    pub epoch: Epoch,
    /// Number of events: 1 to [`PUBLISH_EVENTS_MAX`].
    pub event_count: u16,
    /// The encoded events, each with zero as `producer_slot`.
    pub bytes: &'a [u8],
}

wire_enum! {
    /// How the acknowledged events came into the log.
    AckKind {
        /// This publish wrote them.
        Written = 1,
        /// They were already in the log, at these offsets.
        Duplicate = 2,
        /// They were already in the log. Their offsets are no longer known.
        DuplicateOffsetUnknown = 3,
        /// They are not stored, because the events at these offsets have their ids. Zero: the offsets are not known.
        DuplicateId = 4,
        /// They are not stored, and are no duplicates: their conditions don't hold, or duplicates of other ids have used up their
        /// sequences.
        NotStored = 5,
        /// They are not stored, because their ids belong to *other* events, at these offsets. Zero: the offsets are not known.
        IdReused = 6,
    }
}

impl AckRun {
    /// Whether one run can stand for both, because their sequences and offsets are contiguous.
    pub fn is_continued_by(&self, next: &Self) -> bool {
        let count = u64::from(self.count);
        // Offset zero means that the run has no known offsets. Such a run joins only another run without offsets.
        let next_offset =
            if self.first_offset == Offset::ZERO { Offset::ZERO } else { self.first_offset.plus(count) };
        self.producer_id == next.producer_id
            && self.kind == next.kind
            && self.first_sequence.plus(count) == next.first_sequence
            && next_offset == next.first_offset
    }
}

impl AckKind {
    /// Whether a caller gets the service's reply in place of this acknowledgement.
    pub const fn has_reply(self) -> bool {
        !matches!(self, Self::IdReused)
    }
}

/// Acknowledged events with consecutive sequences and consecutive offsets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AckRun {
    pub producer_id: ProducerId,
    pub first_sequence: Sequence,
    /// Offset of the first event; zero if there is none, or it isn't known.
    pub first_offset: Offset,
    /// Number of events, at least one.
    pub count: u32,
    /// How the events came into the log.
    pub kind: AckKind,
}

/// Acknowledges committed events, in commit order. It may cover several publishes, or a part of one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PublishAck<'a> {
    /// The durability that a quorum has reached for these events.
    pub durability: Durability,
    /// The acknowledged events, at most [`ACK_RUNS_MAX`] runs.
    pub runs: List<'a, AckRun>,
}

/// The reason why events were rejected. They aren't in the log, and this publish will not add them later.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PublishErrorCode {
    /// An earlier sequence is missing. Continue with `expected`.
    SequenceGap {
        /// The next sequence that the node accepts.
        expected: Sequence,
    },
    /// Another publisher opened the producer. Stop.
    Fenced { epoch: Epoch },
    /// The producer expired, or the entry that opened it was lost when the leader changed. Open it again. If events
    /// without a reply are sent again after an expiry, the cluster can't detect duplicates.
    UnknownProducer,
    /// The event exceeds the node's limit.
    EventTooLarge {
        /// Largest encoded event.
        limit_bytes: u32,
    },
    /// An event can't be decoded.
    Malformed,
    /// The client's certificate doesn't allow this topic, or this producer.
    NotAllowed,
    /// The events need a newer cluster version. The text names the node to upgrade.
    NeedsUpgrade,
    /// The event puts a row, and the tables have reached their limit. Send it again later.
    TablesFull,
    /// Like `TablesFull`, but the put is refused because the leader's tables are behind or don't work.
    TablesBehind,
    /// This row can't have a due time.
    BadTime,
    /// The event has a new id, and the cluster has no space to remember it for the promised time. Send it again later.
    IdsFull,
    /// The cluster has no service with the name of the call.
    NoService,
    /// The leader's service can't reply now. Send the call again later.
    ServiceNotReady,
}

/// Rejects the events of a frame from `sequence` on. Earlier events of the frame get their own reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PublishError<'a> {
    pub producer_id: ProducerId,
    /// First rejected sequence; zero if it is unreadable.
    pub sequence: Sequence,
    /// Number of events that this message answers, up to the end of the frame. Their credits are returned.
    pub count: u16,
    pub code: PublishErrorCode,
    pub text: &'a str,
}

wire_struct!(ProducerOpened { request_id, producer_id, epoch, next_sequence, marks: list(MARKS_MAX) });
wire_struct!(SumMark { next_sequence, sum, last_refused });

impl<'a> Field<'a> for Publish<'a> {
    fn put(&self, out: &mut impl ByteWriter) {
        let count = self.event_count as usize;
        assert!(
            (1..=PUBLISH_EVENTS_MAX).contains(&count),
            "invalid number of events in a publish frame: {count}"
        );
        out.put_u64(self.producer_id.0);
        out.put_u32(self.epoch.0);
        out.put_u16(self.event_count);
        out.put(self.bytes);
    }

    fn read(f: &mut Fields<'a>, _: &'static str) -> Result<Self, ProtocolError> {
        let producer_id = f.producer("producer_id")?;
        let epoch = Epoch(f.u32("epoch")?);
        let event_count = f.count("event_count", PUBLISH_EVENTS_MAX)? as u16;
        if event_count == 0 {
            return Err(f.bad_field("event_count", 0));
        }
        Ok(Self { producer_id, epoch, event_count, bytes: f.rest() })
    }
}

impl PublishAck<'_> {
    /// Appends the frame of this message.
    pub fn encode(&self, group: GroupId, checksum: Checksum, out: &mut Vec<u8>) {
        let mut frame = FrameWriter::begin(out, kind::PUBLISH_ACK, group).with(checksum);
        self.put(&mut frame);
        frame.finish();
    }
}

/// The message in which a publisher sends a frame of events.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PublishKind<'a> {
    Publish,
    Part,
    Call { service: &'a str },
}

impl<'a> Publish<'a> {
    /// Appends the frame without its events. The caller then sends [`Publish::bytes`].
    pub fn encode_head(&self, kind: PublishKind<'_>, group: GroupId, checksum: Checksum, out: &mut Vec<u8>) {
        let code = match kind {
            PublishKind::Publish => kind::PUBLISH,
            PublishKind::Part => kind::PUBLISH_PART,
            PublishKind::Call { .. } => kind::CALL,
        };
        let mut frame = FrameWriter::begin(out, code, group).with(checksum);
        if let PublishKind::Call { service } = kind {
            put_text(&mut frame, service, PRODUCER_NAME_BYTES_MAX);
        }
        Self { bytes: &[], ..*self }.put(&mut frame);
        // The events belong to the fixed part, so the frame's checksum covers them. The frame has no tail.
        frame.finish_before(self.bytes, 0);
    }

    /// Decodes the events and checks that their number is [`Publish::event_count`]. The iterator ends after an error.
    pub fn events(&self) -> impl Iterator<Item = Result<EventView<'a>, EventsError>> + use<'a> {
        let mut bytes = self.bytes;
        let mut left = self.event_count;
        std::iter::from_fn(move || {
            if left == 0 {
                let surplus = std::mem::take(&mut bytes).len();
                return (surplus > 0).then_some(Err(EventsError::Surplus { left: surplus }));
            }
            let parsed =
                entry::parse_event(bytes).map_err(EventsError::Event).and_then(|(event, consumed)| {
                    if event.producer_slot == 0 {
                        Ok((event, consumed))
                    } else {
                        Err(EventsError::ProducerSlot)
                    }
                });
            match parsed {
                Ok((event, consumed)) => {
                    bytes = &bytes[consumed..];
                    left -= 1;
                    Some(Ok(event))
                }
                Err(error) => {
                    bytes = &[];
                    left = 0;
                    Some(Err(error))
                }
            }
        })
    }
}

/// The events of a publish frame are invalid.
#[derive(Debug, thiserror::Error)]
pub enum EventsError {
    /// An event can't be decoded.
    #[error("publish frame has an invalid event: {0}")]
    Event(#[source] EntryError),
    /// There are bytes after the last event.
    #[error("publish frame has {left} extra bytes after its last event")]
    Surplus {
        /// Number of extra bytes.
        left: usize,
    },
    /// An event has a producer slot, which only the node may set.
    #[error("publish frame has an event with a producer slot")]
    ProducerSlot,
}

impl WireItem for AckRun {
    const BYTES: usize = 29;

    fn put(&self, out: &mut dyn ByteWriter) {
        out.put_u64(self.producer_id.0);
        out.put_u64(self.first_sequence.0);
        out.put_u64(self.first_offset.0);
        out.put_u32(self.count);
        out.put_u8(self.kind.code());
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(bytes);
        let mut counter = || reader.u64().ok().filter(|value| *value <= COUNTER_MAX);
        let producer_id = counter()?;
        let first_sequence = counter()?;
        let first_offset = counter()?;
        let count = reader.u32().ok().filter(|count| *count > 0)?;
        let kind = AckKind::from_code(reader.u8().ok()?)?;
        // The offset must be zero exactly for the kinds without an offset. The kinds for ids allow both.
        let offset_known = !matches!(kind, AckKind::DuplicateOffsetUnknown | AckKind::NotStored);
        (offset_known == (first_offset > 0) || matches!(kind, AckKind::DuplicateId | AckKind::IdReused))
            .then_some(Self {
                producer_id: ProducerId(producer_id),
                first_sequence: Sequence(first_sequence),
                first_offset: Offset(first_offset),
                count,
                kind,
            })
    }
}

impl<'a> Field<'a> for PublishAck<'a> {
    fn put(&self, out: &mut impl ByteWriter) {
        out.put_u8(self.durability.code());
        self.runs.put(out, ACK_RUNS_MAX);
    }

    fn read(f: &mut Fields<'a>, _: &'static str) -> Result<Self, ProtocolError> {
        Ok(Self {
            durability: f.code("durability", Durability::from_code)?,
            runs: List::read(f, "runs", ACK_RUNS_MAX)?,
        })
    }
}

impl PublishErrorCode {
    const fn wire_code(self) -> u8 {
        match self {
            Self::SequenceGap { .. } => 1,
            Self::Fenced { .. } => 2,
            Self::UnknownProducer => 3,
            Self::EventTooLarge { .. } => 4,
            Self::Malformed => 5,
            Self::NotAllowed => 9,
            Self::NeedsUpgrade => 10,
            Self::TablesFull => 11,
            Self::TablesBehind => 12,
            Self::BadTime => 13,
            Self::IdsFull => 14,
            Self::NoService => 15,
            Self::ServiceNotReady => 16,
        }
    }

    /// The number that follows the code on the wire; zero if the error has none.
    const fn detail(self) -> u64 {
        match self {
            Self::SequenceGap { expected } => expected.0,
            Self::Fenced { epoch } => epoch.0 as u64,
            Self::EventTooLarge { limit_bytes } => limit_bytes as u64,
            _ => 0,
        }
    }

    fn from_parts(code: u8, detail: u64) -> Option<Self> {
        let read = match code {
            1 => Self::SequenceGap { expected: Sequence(detail) },
            2 => Self::Fenced { epoch: Epoch(u32::try_from(detail).ok()?) },
            3 => Self::UnknownProducer,
            4 => Self::EventTooLarge { limit_bytes: u32::try_from(detail).ok()? },
            5 => Self::Malformed,
            9 => Self::NotAllowed,
            10 => Self::NeedsUpgrade,
            11 => Self::TablesFull,
            12 => Self::TablesBehind,
            13 => Self::BadTime,
            14 => Self::IdsFull,
            15 => Self::NoService,
            16 => Self::ServiceNotReady,
            _ => return None,
        };
        // An unused detail must be zero, so that the message has only one encoding.
        (read.detail() == detail).then_some(read)
    }
}

impl<'a> Field<'a> for PublishError<'a> {
    fn put(&self, out: &mut impl ByteWriter) {
        out.put_u64(self.producer_id.0);
        out.put_u64(self.sequence.0);
        out.put_u16(self.count);
        out.put_u8(self.code.wire_code());
        out.put_u64(self.code.detail());
        put_text_clipped(out, self.text, ERROR_TEXT_BYTES_MAX);
    }

    fn read(f: &mut Fields<'a>, _: &'static str) -> Result<Self, ProtocolError> {
        Ok(Self {
            producer_id: f.producer("producer_id")?,
            sequence: f.sequence("sequence")?,
            count: f.u16("count")?,
            code: {
                let code = f.u8("code")?;
                let detail = f.counter("detail")?;
                PublishErrorCode::from_parts(code, detail)
                    .ok_or_else(|| f.bad_field("code", u64::from(code)))?
            },
            text: f.text("text", ERROR_TEXT_BYTES_MAX)?,
        })
    }
}
