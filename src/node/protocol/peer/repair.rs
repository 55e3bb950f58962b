//! Messages to repair damaged entries with copies from other nodes. They are independent of Raft terms.
//!
//! A node asks a peer for a range of indexes. The peer replies with the entries, or says why it has none. This file only encodes and
//! decodes; the repair agent writes the log.

use tercet_core::base::bytes::ByteWriter;
use tercet_core::base::ids::{GroupId, LogIndex};
use tercet_core::protocol::frame::{Fields, Frame, FrameWriter, Variants, kind, wire_enum, wire_messages};

use super::raft::{check_entry_count, decode_entries_from};
use super::{PeerError, PeerFrame};

wire_enum! {
    /// The state of a node's copies of the requested entries.
    CopyState {
        /// The copies are intact and follow.
        Held = 1,
        /// The node's copies are damaged too.
        Damaged = 2,
        /// The node never had them: its log ends earlier, including its unconfirmed tail.
        Absent = 3,
        /// The node doesn't know yet. Retry.
        Unsure = 4,
        /// The entries were committed, and retention deleted them.
        Trimmed = 5,
    }
}

wire_messages! {
    /// A message to repair damaged entries.
    #[derive(Copy, Hash)]
    pub enum RepairMessage {
        /// Requests the entries from `first` to `last`, whose copies on the sender's disk are damaged. The sender has
        /// lost all of them. Only replies to the same `question` may be combined.
        FETCH => Fetch { question: u64, first: LogIndex, last: LogIndex },
        /// The reply. It may cover only the first part of the request; request the rest again. For [`CopyState::Held`] all
        /// of these entries follow.
        FETCHED => Fetched { question: u64, first: LogIndex, last: LogIndex, state: CopyState },
    }
}

impl RepairMessage {
    /// The number of entries that follow. `None`: the message has no such field.
    fn entry_count(&self) -> Option<u64> {
        let Self::Fetched { first, last, state, .. } = *self else { return None };
        Some(if state == CopyState::Held { last.since(first.prev()) } else { 0 })
    }
}

/// Appends the header and the fixed part. The caller then sends exactly `entries_bytes` of entries.
///
/// # Panics
/// If the number of entries doesn't fit `state`: all from `first` to `last` for [`CopyState::Held`], otherwise none.
pub fn encode_repair_header(
    group: GroupId,
    message: &RepairMessage,
    entry_count: usize,
    entries_bytes: usize,
    out: &mut Vec<u8>,
) {
    let mut frame = FrameWriter::begin(out, message.wire_code(), group);
    message.put_fields(&mut frame);
    if let Some(expected) = message.entry_count() {
        assert_eq!(entry_count as u64, expected, "{message:?}");
        frame.put_u32(entry_count as u32);
    }
    frame.finish_before_tail(entries_bytes);
}

pub(super) fn decode_repair<'a>(frame: &Frame<'a>) -> Result<PeerFrame<'a>, PeerError> {
    let kind = frame.header.kind;
    let mut f = if kind == kind::FETCH { Fields::without_tail(frame)? } else { Fields::with_tail(frame) };
    let message = RepairMessage::read_fields(kind, &mut f)?.expect("the caller has checked the kind");
    let (RepairMessage::Fetch { first, last, .. } | RepairMessage::Fetched { first, last, .. }) = message;
    if first == LogIndex::ZERO {
        return Err(f.bad_field("first", 0).into());
    }
    if last < first {
        return Err(f.bad_field("last", last.0).into());
    }
    let count = message.entry_count().map_or(Ok(0), |_| check_entry_count(&mut f, frame.tail().len()))?;
    if count as u64 != message.entry_count().unwrap_or(0) {
        return Err(f.bad_field("entry_count", count as u64).into());
    }
    f.finish()?;
    let entries = decode_entries_from(frame.tail(), count, first)?;
    Ok(PeerFrame::Repair { group: frame.header.group, message, entries })
}
