//! Messages for subscriptions. The node sends committed entries as they are in the log, limited by credit.
//!
//! *Credit* is the number of bytes that the client is ready to receive. Whole [`Entries`] need no encoding, but can contain other
//! topics. So a client that may not read all topics, or wants only some keys, gets [`Events`] instead.
//!
//! This file only encodes and decodes. The *tail* of a frame is the part after its fields.

use crate::base::bytes::{ByteReader, ByteWriter};
use crate::base::ids::{COUNTER_MAX, GroupId, LogIndex, Offset};
use crate::base::limits::{ATTRIBUTES_BYTES_MAX, KEY_BYTES_MAX, PRODUCER_NAME_BYTES_MAX};
use crate::entry::{EntryError, EntryView, Passing, Span, check_event, validate_name};

use super::super::frame::{
    Field, Fields, FrameWriter, ProtocolError, TEXT_BYTES_MAX, kind, put_text, put_text_clipped, wire_choice,
    wire_struct,
};
use super::FILTER_BYTES_MAX;

/// The start of a subscription.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SubscribeFrom {
    /// The oldest event that is kept.
    Earliest,
    /// The next event that is committed.
    Latest,
    /// This offset (inclusive). It may lie in the future.
    Offset(Offset),
}

/// Starts a subscription.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Subscribe<'a> {
    /// The client's number for the subscription, unique on the connection.
    pub subscription: u32,
    /// The start of the subscription.
    pub from: SubscribeFrom,
    /// Bytes of entries that the node may send before it gets more credit. The last frame may exceed the credit.
    pub credit_bytes: u32,
    /// A topic, a prefix that ends in `*`, or empty for all topics. Several filters have spaces between them.
    pub filter: &'a str,
    pub mode: SubscribeMode<'a>,
}

/// What a subscription does about missing events, and which keys it wants.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SubscribeMode<'a> {
    /// It fails at a missing event. The earliest event is the first one after all missing events.
    Complete,
    /// It passes missing events. For the earliest event, the node chooses which, and first replies with `stored`.
    Stored { passing: Passing },
    /// It watches a table, and gets the events whose attribute `key` begins with `prefix`, as [`Events`]. Where the archive may lack
    /// erased events, the node reports them as deleted, also if the prefix is empty.
    Keys { prefix: &'a [u8] },
    /// Like `Stored`. The node may leave out each event that the attribute doesn't select. `values` are those of an `AttributeFilter`.
    Selected { passing: Passing, name: &'a str, values: &'a [u8], is_excluding: bool },
}

/// Committed entries of a subscription, unchanged since the leader encoded them. The node sends an entry if any of
/// its events may match. So the client must skip events before its start and events of other topics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Entries<'a> {
    pub subscription: u32,
    /// The node's commit index.
    pub commit_index: LogIndex,
    /// Offset of the last event up to `commit_index`.
    pub last_offset: Offset,
    pub entry_count: u32,
    /// The encoded entries. The node hasn't verified them.
    pub bytes: &'a [u8],
}

/// Committed events of a subscription. Other events of their entries are missing, because the client may not read them
/// or wants other keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Events<'a> {
    pub subscription: u32,
    /// The node's commit index.
    pub commit_index: LogIndex,
    /// Offset of the last event up to `commit_index`.
    pub last_offset: Offset,
    /// [`EventRun`]s, one after the other.
    pub bytes: &'a [u8],
}

/// Events of one entry and one producer, with consecutive offsets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EventRun<'a> {
    /// Index of the entry.
    pub index: LogIndex,
    /// The leader's clock when it wrote the entry, in nanoseconds since 1970.
    pub written_unix_ns: u64,
    pub first_offset: Offset,
    pub producer: &'a str,
    /// Encoded events. Their `producer_slot` has no meaning.
    pub events: &'a [u8],
}

/// The reason why a subscription ended. The connection and its other subscriptions stay open.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SubscriptionErrorCode {
    /// Retention deleted the requested events.
    BelowLogStart {
        /// Offset of the oldest event that is kept.
        first_offset: Offset,
    },
    /// The filter is neither a topic nor a prefix that ends in `*`.
    BadFilter,
    /// The connection already has a subscription with this number.
    DuplicateSubscription,
    /// The connection has no subscription with this number.
    UnknownSubscription,
    /// The node has too many subscriptions.
    TooManySubscriptions,
    /// The node can't read this part of its log. Try another node.
    ReadFailed,
    /// The node is shutting down.
    Draining,
    /// The client's certificate doesn't allow these topics.
    NotAllowed,
    /// The start is among offsets that a jump has skipped, so the client has seen events that are lost.
    Lost { skipped: Span },
}

/// A subscription ended or couldn't start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SubscriptionError<'a> {
    pub subscription: u32,
    pub code: SubscriptionErrorCode,
    pub text: &'a str,
}

impl Field<'_> for SubscribeFrom {
    fn put(&self, out: &mut impl ByteWriter) {
        let (code, offset) = match *self {
            Self::Earliest => (1, Offset::ZERO),
            Self::Latest => (2, Offset::ZERO),
            Self::Offset(offset) => (3, offset),
        };
        out.put_u8(code);
        out.put_u64(offset.0);
    }

    fn read(f: &mut Fields<'_>, name: &'static str) -> Result<Self, ProtocolError> {
        let code = f.u8(name)?;
        let offset = f.offset("offset")?;
        match code {
            3 => Ok(Self::Offset(offset)),
            1 | 2 if offset > Offset::ZERO => Err(f.bad_field("offset", offset.0)),
            1 => Ok(Self::Earliest),
            2 => Ok(Self::Latest),
            _ => Err(f.bad_field(name, u64::from(code))),
        }
    }
}

wire_choice!(SubscribeMode<'a> {
    1 => Complete,
    2 => Stored { passing },
    3 => Keys { prefix: bytes(KEY_BYTES_MAX) },
    4 => Selected { passing, name: name(TEXT_BYTES_MAX), values: bytes(ATTRIBUTES_BYTES_MAX), is_excluding },
});

wire_struct!(Subscribe<'a> { subscription, from, credit_bytes, filter: name(FILTER_BYTES_MAX), mode });

// The entries follow in the frame's tail.
wire_struct!(Entries<'a> { subscription, commit_index, last_offset, entry_count, bytes: absent(&[]) });

// The runs follow in the frame's tail.
wire_struct!(Events<'a> { subscription, commit_index, last_offset, bytes: absent(&[]) });

impl Events<'_> {
    /// Appends the frame.
    pub fn encode(&self, group: GroupId, out: &mut Vec<u8>) {
        let mut frame = FrameWriter::begin(out, kind::EVENTS, group);
        self.put(&mut frame);
        frame.finish_before_tail(self.bytes.len());
        out.extend_from_slice(self.bytes);
    }
}

impl<'a> EventRun<'a> {
    /// Appends the run.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64(self.index.0);
        out.put_u64(self.written_unix_ns);
        out.put_u64(self.first_offset.0);
        put_text(out, self.producer, PRODUCER_NAME_BYTES_MAX);
        out.put_u32(self.events.len() as u32);
        out.put(self.events);
    }

    /// Decodes and checks the run at the start of `bytes`. Returns it and its size.
    ///
    /// # Errors
    /// The run or one of its events is damaged.
    pub fn parse(bytes: &'a [u8]) -> Result<(Self, usize), EntryError> {
        let mut reader = ByteReader::new(bytes);
        let index = reader.u64()?;
        let written_unix_ns = reader.u64()?;
        let first_offset = reader.u64()?;
        let name_bytes = reader.u16()?;
        let producer = reader.take(usize::from(name_bytes))?;
        let events_bytes = reader.u32()?;
        let events = reader.take(events_bytes as usize)?;

        let producer =
            std::str::from_utf8(producer).map_err(|_| EntryError::Malformed("a producer's name"))?;
        validate_name(producer)?;
        let mut at = 0;
        while at < events.len() {
            at += check_event(&events[at..])?.event_bytes();
        }
        if events.is_empty() || index == 0 || !(1..=COUNTER_MAX).contains(&first_offset) {
            return Err(EntryError::Malformed("events without an offset"));
        }

        let index = LogIndex(index);
        let first_offset = Offset(first_offset);
        let run = Self { index, written_unix_ns, first_offset, producer, events };
        Ok((run, bytes.len() - reader.left()))
    }
}

impl<'a> Entries<'a> {
    /// Appends the header and the fixed part for the entries in `self.bytes`.
    ///
    /// # Panics
    /// If the entries don't fit into a frame.
    pub fn encode_header(&self, group: GroupId, out: &mut Vec<u8>) {
        self.encode_header_for(self.bytes.len(), group, out);
    }

    /// Appends the header and the fixed part, and ignores `self.bytes`. The caller then sends exactly `tail_bytes` of
    /// entries, for example from shared buffers.
    ///
    /// # Panics
    /// If `tail_bytes` doesn't fit into a frame.
    pub fn encode_header_for(&self, tail_bytes: usize, group: GroupId, out: &mut Vec<u8>) {
        let mut frame = FrameWriter::begin(out, kind::ENTRIES, group);
        self.put(&mut frame);
        frame.finish_before_tail(tail_bytes);
    }

    /// Decodes and verifies the entries and checks that their number is [`Entries::entry_count`]. The iterator ends
    /// after an error.
    pub fn iter(&self) -> impl Iterator<Item = Result<EntryView<'a>, EntriesError>> + 'a {
        let mut bytes = self.bytes;
        let mut left = self.entry_count;
        std::iter::from_fn(move || {
            if left == 0 {
                let surplus = std::mem::take(&mut bytes).len();
                return (surplus > 0).then_some(Err(EntriesError::Surplus { left: surplus }));
            }
            match EntryView::parse(bytes) {
                Ok((entry, consumed)) => {
                    bytes = &bytes[consumed..];
                    left -= 1;
                    Some(Ok(entry))
                }
                Err(error) => {
                    bytes = &[];
                    left = 0;
                    Some(Err(EntriesError::Entry(error)))
                }
            }
        })
    }
}

/// The entries of a frame are invalid.
#[derive(Debug, thiserror::Error)]
pub enum EntriesError {
    /// An entry is damaged.
    #[error("entries frame has a damaged entry: {0}")]
    Entry(#[source] EntryError),
    /// There are bytes after the last entry.
    #[error("entries frame has {left} extra bytes after its last entry")]
    Surplus {
        /// Number of extra bytes.
        left: usize,
    },
}

/// Only this code has a second number.
const LOST_CODE: u8 = 9;

impl SubscriptionErrorCode {
    const fn wire_code(self) -> u8 {
        match self {
            Self::BelowLogStart { .. } => 1,
            Self::BadFilter => 2,
            Self::DuplicateSubscription => 3,
            Self::UnknownSubscription => 4,
            Self::TooManySubscriptions => 5,
            Self::ReadFailed => 6,
            Self::Draining => 7,
            Self::NotAllowed => 8,
            Self::Lost { .. } => LOST_CODE,
        }
    }

    /// The number that follows the code on the wire; zero if the error has none.
    const fn detail(self) -> u64 {
        match self {
            Self::BelowLogStart { first_offset } => first_offset.0,
            Self::Lost { skipped } => skipped.first.0,
            _ => 0,
        }
    }

    fn from_parts(code: u8, detail: u64) -> Option<Self> {
        let read = match code {
            1 => Self::BelowLogStart { first_offset: Offset(detail) },
            2 => Self::BadFilter,
            3 => Self::DuplicateSubscription,
            4 => Self::UnknownSubscription,
            5 => Self::TooManySubscriptions,
            6 => Self::ReadFailed,
            7 => Self::Draining,
            8 => Self::NotAllowed,
            _ => return None,
        };
        // An unused detail must be zero, so that the message has only one encoding.
        (read.detail() == detail).then_some(read)
    }
}

impl<'a> Field<'a> for SubscriptionError<'a> {
    fn put(&self, out: &mut impl ByteWriter) {
        out.put_u32(self.subscription);
        out.put_u8(self.code.wire_code());
        out.put_u64(self.code.detail());
        if let SubscriptionErrorCode::Lost { skipped } = self.code {
            out.put_u64(skipped.next.0);
        }
        put_text_clipped(out, self.text, TEXT_BYTES_MAX);
    }

    fn read(f: &mut Fields<'a>, _: &'static str) -> Result<Self, ProtocolError> {
        let subscription = f.u32("subscription")?;
        let code = f.u8("code")?;
        let detail = f.counter("detail")?;
        let code = match code {
            LOST_CODE => {
                SubscriptionErrorCode::Lost { skipped: Span::new(Offset(detail), f.offset("next_offset")?) }
            }
            _ => SubscriptionErrorCode::from_parts(code, detail)
                .ok_or_else(|| f.bad_field("code", code.into()))?,
        };
        Ok(Self { subscription, code, text: f.text("text", TEXT_BYTES_MAX)? })
    }
}
