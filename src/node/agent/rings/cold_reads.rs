//! The messages between delivery and the reader. A *cold read* is for events that are no longer in delivery's memory.

use std::sync::Arc;

use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::entry::{AttributeFilter, Entry, Passing, TopicFilter};

use crate::agent::connections::access::LimitedClient;
use crate::log::{Corruption, ReadError};

/// Delivery to reader: search the committed log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ColdReadRequest {
    /// Delivery's key for the request.
    pub key: u64,
    pub wanted: Wanted,
    pub filter: TopicFilter,
    /// Offset of the first event to look at. Zero: the log's start.
    pub offset: Offset,
    /// Last index to read. It is committed.
    pub upto: LogIndex,
    /// Approximate limit of the entries in the answer.
    pub bytes_max: usize,
}

impl ColdReadRequest {
    pub const fn attribute(&self) -> Option<&AttributeFilter> {
        match &self.wanted {
            Wanted::Entries { attribute, .. } => attribute.as_ref(),
            Wanted::Topics(_) => None,
        }
    }
}

/// What a search is for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Wanted {
    /// The entries with matching events, for a subscriber that is behind. The search skips the missing events of `passing`.
    Entries { passing: Passing, attribute: Option<AttributeFilter> },
    /// A row for each matching topic that this client may read.
    Topics(Option<Arc<LimitedClient>>),
}

/// Reader to delivery.
pub struct ColdReadReply {
    /// Copied from the request.
    pub key: u64,
    /// Copied from the request.
    pub offset: Offset,
    pub found: Result<Found, ColdReadError>,
}

/// All that a part of the log has for a request. The part can be empty.
#[derive(Default, Debug)]
pub struct Found {
    /// The first event of the part.
    pub first_offset: Offset,
    /// The event after it.
    pub next_offset: Offset,
    /// The last entry that was searched, or zero if the search has advanced only in the archive. Only for [`Wanted::Entries`].
    pub last_index: LogIndex,
    pub entries: Vec<Entry>,
    /// Matching events from the archive, as in the message `events`. The part has either these or entries.
    pub runs: Vec<u8>,
    /// Encoded [`TopicRow`](tercet_core::entry::TopicRow)s.
    pub topic_rows: Vec<u8>,
}

#[derive(Debug, thiserror::Error)]
pub enum ColdReadError {
    #[error("a deleted event matches, or no topic list says that none does")]
    Trimmed,
    #[error(transparent)]
    Corrupt(Corruption),
    /// A later request may succeed.
    #[error("{0}")]
    Failed(String),
    #[error("this node's archive lacks the events")]
    NotArchived,
}

impl From<ReadError> for ColdReadError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Trimmed { .. } => Self::Trimmed,
            ReadError::Corrupt(damage) => Self::Corrupt(damage),
        }
    }
}
