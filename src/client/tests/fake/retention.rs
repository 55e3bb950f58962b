//! What the fake cluster says about deleted events. It has no archive, so no event before the log's start is stored.

use tercet_core::base::ids::Offset;
use tercet_core::entry::{Passing, Stored};
use tercet_core::protocol::archive::{ArchiveAnswer, ArchiveQuestion, StoredAnswer};
use tercet_core::protocol::client::ServerMessage;

pub(super) fn answer(log_start: Offset, question: &ArchiveQuestion<'_>) -> ArchiveAnswer {
    match *question {
        ArchiveQuestion::Stored { offset, .. } => ArchiveAnswer::Stored {
            answer: StoredAnswer {
                stored: Stored { first: offset.max(log_start), ..Stored::default() },
                intact_from: offset.max(log_start),
                has_deleted: offset < log_start,
                can_pass: false,
            },
        },
        ArchiveQuestion::Passing { .. } => ArchiveAnswer::Passing { passing: Passing::NONE },
        ArchiveQuestion::Origin { .. } => ArchiveAnswer::Origin { end: Offset::ZERO },
        _ => panic!("the fake has no answer to {question:?}"),
    }
}

/// The topics of deleted events are not known.
pub(super) const fn list_no_topics(first_offset: Offset, request_id: u64) -> ServerMessage<'static> {
    ServerMessage::TopicRows { request_id, first_offset, next_offset: first_offset.next(), bytes: &[] }
}
