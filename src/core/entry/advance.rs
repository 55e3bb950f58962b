//! The body of an `advance` entry: positions of consumers that have no outputs. From cluster version 5 on, also the next sequences
//! of publishers whose events were duplicates by their ids.
//!
//! With outputs, the position is in an events entry instead: the last output has the attribute `tercet.position`, with
//! the position in decimal digits. The cluster ignores this attribute in the events of publishers.
//!
//! *Outputs* are the events that a consumer publishes. This file only defines and decodes; `stream` applies the positions.

use super::error::EntryError;
use super::event::EventView;
use super::header::ENTRY_VERSION_DETAILS;
use crate::base::bytes::ByteReader;
use crate::base::ids::{COUNTER_MAX, Epoch, Offset, ProducerId, Sequence};
use crate::base::layout::layout;
use crate::base::limits::BATCH_EVENTS_MAX;

/// Most positions in one entry.
pub const POSITIONS_MAX: usize = BATCH_EVENTS_MAX;
/// The attribute of a consumer's last output.
pub const POSITION_ATTRIBUTE: &str = "tercet.position";

layout! {
    /// How far a consumer is.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub struct ConsumerPosition {
        /// The producer id of the consumer or publisher.
        pub id: ProducerId, from 1;
        /// Its current epoch.
        pub epoch: Epoch, from 1;
        /// The failed attempts at the event at the position.
        pub attempts: u32;
        /// The offset of the first event that isn't done. A lower one than the stored position changes nothing. For a
        /// publisher: its next sequence.
        pub position: Offset, from 1;
    }
}

layout! {
    /// The fields that cluster version 10 adds to a position.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
    pub struct PositionDetails {
        /// For a publisher: what the events with the skipped sequences add to its running sum.
        pub sum: u64;
        /// For a publisher: the last of these events that was refused, because its id belongs to another event. 0: none was.
        pub last_refused: Sequence;
        /// For a consumer: 1 if it has given up an event, and none has succeeded since.
        pub is_outage: u8, to 1, reserved 7;
    }
}

/// The change of one producer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AdvanceItem {
    pub to: ConsumerPosition,
    /// The default before cluster version 10.
    pub details: PositionDetails,
}

impl From<ConsumerPosition> for AdvanceItem {
    fn from(to: ConsumerPosition) -> Self {
        Self { to, details: PositionDetails::default() }
    }
}

impl AdvanceItem {
    fn parse(reader: &mut ByteReader<'_>, has_details: bool) -> Result<Self, EntryError> {
        let to = ConsumerPosition::parse(reader)?;
        Ok(Self {
            to,
            details: if has_details { PositionDetails::parse(reader)? } else { PositionDetails::default() },
        })
    }
}

/// The positions in an `advance` entry.
#[derive(Clone, Copy, Debug)]
pub struct PositionsView<'a> {
    body: &'a [u8],
    has_details: bool,
}

impl<'a> PositionsView<'a> {
    pub(super) fn parse(version: u8, body: &'a [u8]) -> Result<Self, EntryError> {
        let has_details = version == ENTRY_VERSION_DETAILS;
        let item_bytes = ConsumerPosition::BYTES + if has_details { PositionDetails::BYTES } else { 0 };
        if !(1..=POSITIONS_MAX * item_bytes).contains(&body.len()) || !body.len().is_multiple_of(item_bytes) {
            return Err(EntryError::Malformed("an advance entry has a wrong size"));
        }
        let mut reader = ByteReader::new(body);
        while reader.left() > 0 {
            AdvanceItem::parse(&mut reader, has_details)?;
        }
        let view = Self { body, has_details };
        if has_details && view.items().all(|item| item.details == PositionDetails::default()) {
            return Err(EntryError::Malformed("the entry's version does not fit its positions"));
        }
        Ok(view)
    }

    pub fn items(&self) -> impl Iterator<Item = AdvanceItem> + use<'a> {
        let mut reader = ByteReader::new(self.body);
        let has_details = self.has_details;
        std::iter::from_fn(move || AdvanceItem::parse(&mut reader, has_details).ok())
    }

    pub fn iter(&self) -> impl Iterator<Item = ConsumerPosition> + use<'a> {
        self.items().map(|item| item.to)
    }
}

impl EventView<'_> {
    /// The value of [`POSITION_ATTRIBUTE`].
    pub fn consumer_position(&self) -> Option<Offset> {
        let digits = std::str::from_utf8(self.attributes.get(POSITION_ATTRIBUTE)?).ok()?;
        let position = digits.parse().ok()?;
        (1..=COUNTER_MAX).contains(&position).then_some(Offset(position))
    }
}
