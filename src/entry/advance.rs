//! The body of an `advance` entry: positions of consumers that have no outputs. From cluster version 5 on, also the next sequences
//! of publishers whose events were duplicates by their ids.
//!
//! With outputs, the position is in an events entry instead: the last output has the attribute `tercet.position`, with
//! the position in decimal digits. The cluster ignores this attribute in the events of publishers.
//!
//! *Outputs* are the events that a consumer publishes. This file only defines and decodes; `stream` applies the positions.

use super::error::EntryError;
use super::event::EventView;
use crate::base::bytes::ByteReader;
use crate::base::ids::{COUNTER_MAX, Epoch, Offset, ProducerId};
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
        /// How often the event at the position was started.
        pub attempts: u32;
        /// The offset of the first event that isn't done. A lower one than the stored position changes nothing. For a
        /// publisher: its next sequence.
        pub position: Offset, from 1;
    }
}

/// The positions in an `advance` entry.
#[derive(Clone, Copy, Debug)]
pub struct PositionsView<'a>(&'a [u8]);

impl<'a> PositionsView<'a> {
    pub(super) fn parse(body: &'a [u8]) -> Result<Self, EntryError> {
        if !(1..=POSITIONS_MAX * ConsumerPosition::BYTES).contains(&body.len())
            || !body.len().is_multiple_of(ConsumerPosition::BYTES)
        {
            return Err(EntryError::Malformed("an advance entry has a wrong size"));
        }
        let mut reader = ByteReader::new(body);
        while reader.left() > 0 {
            ConsumerPosition::parse(&mut reader)?;
        }
        Ok(Self(body))
    }

    pub fn iter(&self) -> impl Iterator<Item = ConsumerPosition> + use<'a> {
        let mut reader = ByteReader::new(self.0);
        std::iter::from_fn(move || ConsumerPosition::parse(&mut reader).ok())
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
