//! The body of a `service_state` entry: a part of a service's snapshot (decision 0022).
//!
//! A snapshot can be larger than an entry, so it is stored in parts. Writing can stop halfway, so only the last part makes the
//! snapshot valid. That part has the index of the first one.

use super::error::EntryError;
use crate::base::bytes::ByteReader;
use crate::base::ids::{COUNTER_MAX, LogIndex, Offset, ProducerId, Sequence};
use crate::base::layout::layout;

/// Most bytes of the state in one entry.
pub const STATE_PART_BYTES_MAX: usize = 64 << 10;

layout! {
    /// What precedes the bytes of a part.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct StatePart {
        /// The service's producer id.
        pub id: ProducerId, from 1;
        /// A random number. All parts of one save have the same.
        pub save: u64;
        /// The first entry that the state doesn't contain.
        pub next_index: LogIndex, from 1;
        /// The first event that it doesn't contain.
        pub next_offset: Offset, from 1;
        /// The sequence of the service's next output.
        pub next_output: Sequence, from 1;
        /// Bytes of the state before this part.
        pub position: u64, to COUNTER_MAX;
        /// In the last part, which has no bytes: the index of the first part. Otherwise zero.
        pub first_part: LogIndex;
    }
}

impl StatePart {
    /// Whether this part completes the snapshot.
    pub const fn is_last(&self) -> bool {
        self.first_part.0 > 0
    }

    /// Whether this part is valid in an entry with this index and `base_offset`: a snapshot covers only entries before its first part.
    pub fn fits(&self, index: LogIndex, base_offset: Offset) -> bool {
        let is_in_order = !self.is_last() || (self.next_index..index).contains(&self.first_part);
        is_in_order && self.next_index <= index && self.next_offset <= base_offset
    }

    pub(super) fn decode_body(body: &[u8]) -> Result<(Self, &[u8]), EntryError> {
        let mut reader = ByteReader::new(body);
        let part = Self::parse(&mut reader)?;
        let bytes = reader.rest();
        if bytes.len() > STATE_PART_BYTES_MAX {
            let what = "a part of a state";
            let limit = STATE_PART_BYTES_MAX;
            return Err(EntryError::TooLarge { what, bytes: bytes.len(), limit });
        }
        Ok((part, bytes))
    }
}
