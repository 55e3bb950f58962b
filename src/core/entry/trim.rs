//! The body of a `trim` entry: the new start of the log (retention).
//!
//! All nodes delete the earlier entries when they apply this entry, so they agree on the start of the log.
//!
//! A node that installs a checkpoint restarts its log without the earlier entries. It continues from a [`LogBase`].

use super::error::EntryError;
use crate::base::bytes::ByteReader;
use crate::base::ids::{EntryId, LogIndex, Offset};
use crate::base::layout::layout;

layout! {
    /// The start of a log.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
    pub struct LogStart {
        /// Of the first entry that is kept.
        pub index: LogIndex, from 1;
        /// Of the first event from there on.
        pub offset: Offset, from 1;
    }
}

/// The entry before the first one of a log. The log continues from these values; it doesn't need the entry itself.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LogBase {
    pub id: EntryId,
    pub chain: u64,
    pub next_offset: Offset,
    /// Its log time, or a slightly later one.
    pub log_time_ns: u64,
}

impl LogBase {
    /// The start of a log that continues from here.
    pub const fn log_start(&self) -> LogStart {
        LogStart { index: self.id.index.next(), offset: self.next_offset }
    }
}

impl LogStart {
    /// The start of a log that was never trimmed.
    pub const START: Self = Self { index: LogIndex(1), offset: Offset(1) };

    pub(super) fn decode_body(body: &[u8]) -> Result<Self, EntryError> {
        let mut reader = ByteReader::new(body);
        let start = Self::parse(&mut reader)?;
        (reader.left() == 0)
            .then_some(start)
            .ok_or(EntryError::Malformed("bytes follow the last field of trim"))
    }

    /// Whether this start is valid in an entry with this index and `base_offset`: it can't be after the end of the
    /// log.
    pub(super) fn fits(&self, index: LogIndex, base_offset: Offset) -> bool {
        self.index <= index && self.offset <= base_offset
    }
}
