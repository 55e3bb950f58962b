//! The bodies of the entries for a service's state (decision 0022): `service_state` has a part of a snapshot, and `compare` makes the
//! nodes compare their states.
//!
//! A snapshot can be larger than an entry, so it is stored in parts. Writing can stop halfway, so only the last part makes the
//! snapshot valid. That part has the index of the first one, and the snapshot's [`Proof`].

use super::error::EntryError;
use crate::base::bytes::ByteReader;
use crate::base::ids::{COUNTER_MAX, LogIndex, NodeId, Offset, ProducerId, Sequence};
use crate::base::layout::layout;

/// The first cluster version in which nodes compare the states of a service, and clients can call it.
pub const COMPARISONS_SINCE: u32 = 10;
/// The first cluster version with `tick` entries.
pub const TICKS_SINCE: u32 = 11;
/// Marks an event as a call. Its value is the first sequence whose reply the caller lacks, in decimal digits.
pub const REPLY_ATTRIBUTE: &str = "tercet.reply";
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
        /// In the last part, which has no bytes of the state: the index of the first part. Otherwise zero.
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
        if part.is_last() && Proof::from_bytes(bytes).is_none() {
            return Err(EntryError::Malformed("a snapshot has an unknown proof"));
        }
        Ok((part, bytes))
    }
}

/// What the comparison of a snapshot's state has shown. The codes are stored.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Proof {
    /// The snapshot is of the tables, or from before cluster version 10. It has no replies.
    #[default]
    NotCompared = 0,
    /// A majority of the voters had this state, or an operator has trusted it.
    Agreed = 1,
    /// No majority had equal bytes. Only release 0.6 writes such snapshots.
    Unproven = 2,
}

impl Proof {
    pub const fn from_code(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::NotCompared),
            1 => Some(Self::Agreed),
            2 => Some(Self::Unproven),
            _ => None,
        }
    }

    /// Decodes the bytes that follow the description of a last part.
    pub const fn from_bytes(bytes: &[u8]) -> Option<Self> {
        match bytes {
            [] => Some(Self::NotCompared),
            [code @ 1..=u8::MAX] => Self::from_code(*code),
            _ => None,
        }
    }

    pub fn to_bytes(self) -> Vec<u8> {
        if self == Self::NotCompared { Vec::new() } else { vec![self as u8] }
    }
}

layout! {
    /// At this entry, each node reports the `hash` of its service. Some also copy the state, and report a checksum of its bytes.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct Comparison {
        /// The service's producer id.
        pub id: ProducerId, from 1;
        /// This node writes its copy to the log. 0: nothing is stored.
        pub saver: NodeId;
        /// Only this node copies, to try whether `save` works. 0: the comparison is no trial.
        pub only: NodeId;
        /// This node neither copies nor hashes. 0: no node is left out.
        pub except: NodeId;
        /// 1: only the saver copies, because hashes decide.
        pub is_by_hash: bool;
        /// 1: an operator has decided that the saver's state is right.
        pub is_trusted: bool;
    }
}

impl Comparison {
    /// Stands for no node in the fields.
    pub const NOBODY: NodeId = NodeId(0);

    /// A comparison in which no node copies its state.
    pub const fn of_hashes(id: ProducerId) -> Self {
        let nobody = Self::NOBODY;
        Self { id, saver: nobody, only: nobody, except: nobody, is_by_hash: true, is_trusted: false }
    }

    pub fn is_stored(&self) -> bool {
        self.saver != Self::NOBODY
    }

    pub fn is_trial(&self) -> bool {
        self.only != Self::NOBODY
    }

    pub fn is_copied_by(&self, node: NodeId) -> bool {
        node == self.saver
            || (!self.is_by_hash && node != self.except && (!self.is_trial() || node == self.only))
    }

    pub(super) fn decode_body(body: &[u8]) -> Result<Self, EntryError> {
        let mut reader = ByteReader::new(body);
        let comparison = Self::parse(&mut reader)?;
        (reader.left() == 0)
            .then_some(comparison)
            .ok_or(EntryError::Malformed("a comparison has extra bytes"))
    }
}
