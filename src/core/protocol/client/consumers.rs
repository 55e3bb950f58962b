//! Messages of consumers: programs whose position in the log the cluster stores.
//!
//! A consumer opens its name, and gets its position and a new epoch. Each [`Advance`] then carries the new position together with
//! the outputs. With two requests, a crash between them would lose or repeat outputs.
//!
//! *Outputs* are the events that a consumer publishes. [`ConsumerRow`], [`ConsumerDetails`] and [`Waiting`] are for clients that list or
//! monitor consumers. This file has only the types and their encodings.

use std::borrow::Cow;

use crate::base::ids::{Epoch, Offset, ProducerId, Sequence};
use crate::base::limits::{PRODUCER_NAME_BYTES_MAX, TOPIC_BYTES_MAX, WRITES_MAX};
use crate::entry::{EventView, PARTITIONS, Passing, Replay, Span};

use super::super::frame::{Field, Fields, ProtocolError, wire_choice, wire_enum, wire_struct};
use super::{EventsError, FILTER_BYTES_MAX, Publish};
use crate::base::bytes::ByteWriter;

/// Most consumers in one reply.
pub const CONSUMERS_PAGE_MAX: usize = 256;
/// Most consumers in one search for waiting events. Each search reads the log once.
pub const SEARCHED_MAX: usize = 4096;
/// Longest list of consumer names in such a search, with a newline after each name.
pub const SEARCHED_BYTES_MAX: usize = u16::MAX as usize;

/// Where a consumer continues.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Opening<'a> {
    /// At its stored position, in a new epoch. A new name has no position yet.
    Continue {
        /// The filter to store: as for a subscription, but `*` for all topics.
        filter: &'a str,
        /// The table with the consumer's state, or empty.
        table: &'a str,
    },
    /// At this position, in a new epoch. The consumer must exist, and keeps its filter and its table. One with a state can't go back.
    Reset {
        position: Offset,
        /// The missing events that it passes.
        passing: Passing,
    },
    /// At this position, unless it has one. Then nothing changes.
    Create {
        position: Offset,
        passing: Passing,
        /// The leader creates all 64 partitions.
        is_shared: bool,
        filter: &'a str,
        table: &'a str,
    },
    /// Like `Reset`, but a consumer with a state can go back too.
    Rewind { position: Offset, passing: Passing },
    /// At its stored position, in a new epoch, and with this filter and table whatever it had before. This changes all partitions.
    Rebind { filter: &'a str, table: &'a str },
}

wire_choice!(Opening<'a> {
    1 => Continue { filter: name(FILTER_BYTES_MAX), table: name(TOPIC_BYTES_MAX) },
    2 => Reset { position, passing },
    3 => Create { position, passing, is_shared, filter: name(FILTER_BYTES_MAX), table: name(TOPIC_BYTES_MAX) },
    4 => Rewind { position, passing },
    5 => Rebind { filter: name(FILTER_BYTES_MAX), table: name(TOPIC_BYTES_MAX) },
});

/// The reply to opening or resetting a consumer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConsumerOpened {
    pub request_id: u64,
    /// The consumer's id, also as the producer of its outputs.
    pub producer_id: ProducerId,
    /// The new epoch, required for each advance.
    pub epoch: Epoch,
    /// The sequence of its next output.
    pub next_sequence: Sequence,
    /// The offset of the first event that isn't done. Zero: no position is stored yet.
    pub position: Offset,
    /// The failed attempts at the event at `position`, including one in which the last program has crashed.
    pub attempts: u32,
    /// How many programs in a row have crashed with [suspects](Suspects), as far as this leader has seen.
    pub crashes: u32,
    /// As in the last [`Advance`].
    pub is_outage: bool,
    /// The consumer skips the retries that this replaces.
    pub replay: Replay,
}

/// What the leader has stored of a consumer, besides its position.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConsumerBinding<'a> {
    /// Empty: not known.
    pub filter: Cow<'a, str>,
    /// Empty: the consumer has no state.
    pub table: Cow<'a, str>,
    /// False: release 0.5 has opened the consumer last, so it doesn't record what retries need.
    pub takes_retries: bool,
    /// One for each partition.
    pub replays: Vec<Replay>,
}

wire_enum! {
    /// The events that may be to blame if a consumer's program crashes before its next request.
    Suspects {
        /// The program has passed the events that earlier programs can have had, or it ends properly.
        None = 0,
        /// One of the events from the position on. The leader counts a crash. An opening implies this value.
        Backlog = 1,
        /// The event at the position. The leader counts a crash, and a failed attempt at that event.
        Event = 2,
    }
}

/// Moves a consumer's position, together with its outputs. Without outputs, repeating it changes nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Advance<'a> {
    pub request_id: u64,
    /// The id from [`ConsumerOpened`].
    pub producer_id: ProducerId,
    /// The epoch from [`ConsumerOpened`].
    pub epoch: Epoch,
    /// The sequence of the first output, or of the next one. Refused if earlier outputs are missing.
    pub next_sequence: Sequence,
    /// The offset of the first event that isn't done. A position never moves back within an epoch.
    pub position: Offset,
    /// The failed attempts at the event at `position`. Zero if there are outputs.
    pub attempts: u32,
    /// An event was given up, and none has succeeded since. False if there are outputs.
    pub is_outage: bool,
    pub suspects: Suspects,
    /// Number of outputs: 0 to 1,024. The last one has the attribute `tercet.position`, with `position` in decimal digits.
    pub event_count: u16,
    /// The encoded outputs, as in [`Publish`]. They come into one entry.
    pub bytes: &'a [u8],
}

/// The result of an [`Advance`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AdvanceOutcome {
    /// The position and the outputs are committed.
    Done {
        /// The offset of the first output; zero if there is none, or if it is no longer known.
        first_offset: Offset,
    },
    /// The consumer was opened again or reset. Stop.
    Fenced {
        epoch: Epoch,
        /// Whether it was reset.
        is_reset: bool,
    },
    /// The consumer was deleted, or the entry that opened it was lost when the leader changed. Open it again.
    UnknownConsumer,
    /// Earlier outputs are missing. Repeat the requests from `expected` on.
    SequenceGap { expected: Sequence },
    /// The outputs are invalid, or don't fit into one entry.
    BadOutputs,
    /// The position follows events that the cluster has lost. Stop.
    Lost { position: Offset, skipped: Span },
}

/// A consumer that the cluster knows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConsumerRow<'a> {
    pub name: Cow<'a, str>,
    pub producer_id: ProducerId,
    pub epoch: Epoch,
    /// The offset of the first event that isn't done. Zero: no position is stored yet.
    pub position: Offset,
    /// The failed attempts at the event at `position`.
    pub attempts: u32,
    /// Time since its position was stored or it was opened, in log time.
    pub idle_ns: u64,
}

/// How far a consumer is behind, as the leader knows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConsumerDetails<'a> {
    pub name: Cow<'a, str>,
    pub epoch: Epoch,
    /// The offset of the first event that isn't done. Zero: no position is stored yet.
    pub position: Offset,
    /// The failed attempts at the event at `position`.
    pub attempts: u32,
    /// Time since its position was stored or it was opened.
    pub idle_ns: u64,
    /// Number of events from `position` to the end of the log, whatever their topics.
    pub events_behind: u64,
    /// Time since the event at `position` was written, accurate to 3 %. Zero: it is not behind.
    pub time_behind_ns: u64,
    /// Number of events that retention has deleted before they were read.
    pub deleted_unread: u64,
}

/// Whether the log has events that a consumer still has to handle.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Waiting {
    /// Its filter or position isn't stored, or unread events that may match are deleted.
    Unknown,
    /// The search is not finished. A retry continues where it has stopped.
    Searching,
    Nothing,
    /// The oldest waiting event was written this long ago.
    Since {
        age_ns: u64,
    },
}

impl Waiting {
    /// Zero: no event waits. `None`: not known.
    pub const fn age_ns(self) -> Option<u64> {
        match self {
            Self::Unknown | Self::Searching => None,
            Self::Nothing => Some(0),
            Self::Since { age_ns } => Some(age_ns),
        }
    }
}

wire_choice!(Waiting {
    1 => Unknown,
    2 => Searching,
    3 => Nothing,
    4 => Since { age_ns },
});

wire_struct!(Replay { first, next, earlier_first, earlier_end, earlier_next });

wire_struct!(ConsumerOpened {
    request_id,
    producer_id,
    epoch,
    next_sequence,
    position,
    attempts,
    crashes,
    is_outage,
    replay
});

wire_struct!(ConsumerBinding<'a> {
    filter: name(FILTER_BYTES_MAX), table: name(TOPIC_BYTES_MAX), takes_retries, replays: list(PARTITIONS)
});

wire_choice!(AdvanceOutcome {
    1 => Done { first_offset },
    2 => Fenced { epoch, is_reset },
    3 => UnknownConsumer,
    4 => SequenceGap { expected },
    5 => BadOutputs,
    6 => Lost { position, skipped },
});

wire_struct!(ConsumerRow<'a> { name: name(PRODUCER_NAME_BYTES_MAX), producer_id, epoch, position, attempts, idle_ns });

wire_struct!(ConsumerDetails<'a> {
    name: name(PRODUCER_NAME_BYTES_MAX), epoch, position, attempts, idle_ns, events_behind, time_behind_ns, deleted_unread
});

impl<'a> Field<'a> for Advance<'a> {
    fn put(&self, out: &mut impl ByteWriter) {
        let count = usize::from(self.event_count);
        assert!(count <= WRITES_MAX, "a consumer's request has at most {WRITES_MAX} outputs");
        self.suspects.put(out);
        self.is_outage.put(out);
        out.put_u64(self.request_id);
        out.put_u64(self.producer_id.0);
        out.put_u32(self.epoch.0);
        out.put_u64(self.next_sequence.0);
        out.put_u64(self.position.0);
        out.put_u32(self.attempts);
        out.put_u16(self.event_count);
        out.put(self.bytes);
    }

    fn read(f: &mut Fields<'a>, _: &'static str) -> Result<Self, ProtocolError> {
        Ok(Self {
            suspects: Field::read(f, "suspects")?,
            is_outage: Field::read(f, "is_outage")?,
            request_id: f.u64("request_id")?,
            producer_id: f.producer("producer_id")?,
            epoch: Epoch(f.u32("epoch")?),
            next_sequence: f.sequence("next_sequence")?,
            position: f.offset("position")?,
            attempts: f.u32("attempts")?,
            event_count: f.count("event_count", WRITES_MAX)? as u16,
            bytes: f.rest(),
        })
    }
}

impl<'a> Advance<'a> {
    /// The outputs, as if they were published alone.
    pub const fn outputs(&self) -> Publish<'a> {
        let Self { producer_id, epoch, event_count, bytes, .. } = *self;
        Publish { producer_id, epoch, event_count, bytes }
    }

    /// Decodes the outputs and checks that their number is [`Advance::event_count`]. The iterator ends after an error.
    pub fn events(&self) -> impl Iterator<Item = Result<EventView<'a>, EventsError>> + use<'a> {
        self.outputs().events()
    }
}
