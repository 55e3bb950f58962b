//! The reply to a query of a service, or to a read of a table.
//!
//! Each node has its own copy of the service, which can be behind or stopped. So the outcome shows the client whether a retry or another
//! node can help. This file has only the type and its encoding.

use crate::base::ids::Offset;
use crate::base::limits::PAGE_BYTES_MAX;

use super::super::frame::wire_choice;

/// Longest reason. It can contain the text of a panic.
const REASON_BYTES_MAX: usize = 1024;

/// The result of a query.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QueryOutcome<'a> {
    Answered {
        /// The last event that the service had applied.
        offset: Offset,
        answer: &'a [u8],
    },
    /// The service has not reached the offset yet, or is busy. Retry, here or at another node.
    NotYet {
        /// The last event that it has applied.
        offset: Offset,
    },
    /// This node's service answers no queries. Ask another node.
    Unavailable { text: &'a str },
    /// The service has failed at this query, or has another name. Other nodes would do the same.
    Failed { text: &'a str },
}

wire_choice!(QueryOutcome<'a> {
    0 => Answered { offset, answer: bytes(PAGE_BYTES_MAX) },
    1 => NotYet { offset },
    2 => Unavailable { text: text(REASON_BYTES_MAX) },
    3 => Failed { text: text(REASON_BYTES_MAX) },
});
