//! Encodes and decodes the Raft messages.
//!
//! The Raft core knows only the terms of entries. So an append has its own encoder and decoder: the entries follow unchanged in
//! the frame's tail. The decoder verifies their checksums, order and chain values, and derives the terms from them.

use tercet_core::base::bytes::ByteWriter;
use tercet_core::base::ids::{COUNTER_MAX, EntryId, GroupId, LogIndex, Term};
use tercet_core::base::limits::FRAME_BYTES_MAX;
use tercet_core::entry::{ENTRY_BYTES_MIN, Entry, EntryError, EntryHeader};
use tercet_core::protocol::frame::{
    FRAME_HEADER_BYTES, Field, Fields, Frame, FrameWriter, ProtocolError, Variants, kind, put_bool,
    wire_choice, wire_variants,
};

use super::{PeerError, PeerFrame};
use crate::raft::{AppendOutcome, Message};

/// Most entries in one append.
pub const APPEND_ENTRIES_MAX: usize = 4096;
/// Most bytes of entries in one append.
pub const APPEND_ENTRY_BYTES_MAX: usize = FRAME_BYTES_MAX - FRAME_HEADER_BYTES - APPEND_FIXED_BYTES;

/// The bytes of term, prev, prev_chain, commit, flags and entry_count.
const APPEND_FIXED_BYTES: usize = 8 + 16 + 8 + 8 + 1 + 4;

wire_variants!(Message {
    kind::PRE_VOTE => PreVote { term, last },
    kind::PRE_VOTE_REPLY => PreVoteReply { term, granted, last },
    kind::VOTE => Vote { term, last },
    kind::VOTE_REPLY => VoteReply { term, granted, last },
    // See `encode_append_header` and `decode_append`.
    kind::APPEND => Append { term, prev, entries: absent(Vec::new()), commit, wants_reply },
    kind::APPEND_REPLY => AppendReply { term, outcome },
    kind::HEARTBEAT => Heartbeat { term, commit, round },
    kind::HEARTBEAT_REPLY => HeartbeatReply { term, round, matched, stable },
    kind::TAIL_QUERY => TailQuery { term, tail },
    kind::TAIL_REPLY => TailReply { term, tail, last },
    kind::TIMEOUT_NOW => TimeoutNow { term },
    kind::PROMISE => Promise { term, index },
});

wire_choice!(AppendOutcome {
    1 => Accepted { matched, stable },
    2 => Rejected { prev_index, hint },
});

/// Appends a Raft message as one frame.
///
/// # Panics
/// For an append, which needs [`encode_append_header`].
pub fn encode_message(group: GroupId, message: &Message, out: &mut Vec<u8>) {
    assert!(!matches!(message, Message::Append { .. }), "an append needs encode_append_header");
    let mut frame = FrameWriter::begin(out, message.wire_code(), group);
    message.put_fields(&mut frame);
    frame.finish();
}

/// The fields of an append, without its entries. [`Message::Append`] explains them.
#[derive(Clone, Copy, Debug)]
pub struct AppendHeader {
    pub term: Term,
    pub prev: EntryId,
    /// The chain value of `prev`.
    pub prev_chain: u64,
    pub commit: LogIndex,
    pub wants_reply: bool,
}

/// Appends the header and the fixed part of an append. The caller then sends exactly `entry_count` entries of
/// `entries_bytes` in total, directly from their shared buffers. Without entries the append is a probe.
///
/// # Panics
/// If the entries exceed [`APPEND_ENTRIES_MAX`] or [`APPEND_ENTRY_BYTES_MAX`], or if only one of the two numbers is
/// zero.
pub fn encode_append_header(
    group: GroupId,
    header: AppendHeader,
    entry_count: usize,
    entries_bytes: usize,
    out: &mut Vec<u8>,
) {
    assert!(entry_count <= APPEND_ENTRIES_MAX, "too many entries in one append: {entry_count}");
    assert!(
        (entry_count == 0) == (entries_bytes == 0),
        "{entry_count} entries can't have {entries_bytes} bytes"
    );

    let AppendHeader { term, prev, prev_chain, commit, wants_reply } = header;
    let mut frame = FrameWriter::begin(out, kind::APPEND, group);
    frame.put_u64(term.0);
    prev.put(&mut frame);
    frame.put_u64(prev_chain);
    frame.put_u64(commit.0);
    put_bool(&mut frame, wants_reply);
    frame.put_u32(entry_count as u32);
    frame.finish_before_tail(entries_bytes);
}

/// Decodes the fields of any Raft message except an append.
pub(super) fn read_message(f: &mut Fields<'_>) -> Result<Message, ProtocolError> {
    let kind = f.kind();
    let message = Message::read_fields(kind, f)?
        .ok_or(ProtocolError::UnexpectedKind { what: "a node's peer port", kind })?;
    match message {
        // A peer can acknowledge as stable only entries that it has matched (PITFALLS 15).
        Message::HeartbeatReply { matched, stable, .. }
        | Message::AppendReply { outcome: AppendOutcome::Accepted { matched, stable }, .. }
            if stable > matched =>
        {
            Err(f.bad_field("stable", stable.0))
        }
        message => Ok(message),
    }
}

pub(super) fn decode_append<'a>(frame: &Frame<'a>) -> Result<PeerFrame<'a>, PeerError> {
    let mut f = Fields::with_tail(frame);
    let term = f.term("term")?;
    let prev = f.entry_id("prev")?;
    let prev_chain = f.u64("prev_chain")?;
    let commit = f.index("commit")?;
    let wants_reply = f.bool("wants_reply")?;
    let entry_count = check_entry_count(&mut f, frame.tail().len())?;
    if prev.term > term {
        return Err(f.bad_field("prev", prev.term.0).into());
    }

    // `finish` consumes the reader, so this error is prepared before it is needed.
    let unchained = f.bad_field("prev_chain", prev_chain);
    f.finish()?;
    let entries = decode_entries(frame.tail(), entry_count, prev, term)?;
    if entries.first().is_some_and(|first| first.header().prev_chain != prev_chain) {
        return Err(unchained.into());
    }
    let terms = entries.iter().map(Entry::term).collect();
    let message = Message::Append { term, prev, entries: terms, commit, wants_reply };
    Ok(PeerFrame::Raft { group: frame.header.group, message, prev_chain, entries })
}

/// Reads the number of entries in a frame's tail, and checks it before memory is allocated for them (PITFALLS 50).
pub(super) fn check_entry_count(f: &mut Fields<'_>, tail_bytes: usize) -> Result<usize, ProtocolError> {
    let entry_count = f.u32("entry_count")? as usize;
    if entry_count > APPEND_ENTRIES_MAX || entry_count * ENTRY_BYTES_MIN > tail_bytes {
        return Err(f.bad_field("entry_count", entry_count as u64));
    }
    Ok(entry_count)
}

/// Decodes contiguous entries from index `first` on, with any terms.
pub(super) fn decode_entries_from(
    tail: &[u8],
    entry_count: usize,
    first: LogIndex,
) -> Result<Vec<Entry>, PeerError> {
    decode_entries(tail, entry_count, EntryId::new(Term::ZERO, first.prev()), Term(COUNTER_MAX))
}

/// Decodes entries that must follow `prev` without a gap. Their terms must not decrease or exceed `term`. The chain values are checked only
/// between these entries, and not against `prev`.
fn decode_entries(
    mut tail: &[u8],
    entry_count: usize,
    prev: EntryId,
    term: Term,
) -> Result<Vec<Entry>, PeerError> {
    let mut entries: Vec<Entry> = Vec::with_capacity(entry_count);
    let mut previous = prev;
    for place in 0..entry_count {
        let entry = decode_first(&mut tail).map_err(|source| PeerError::Entry { place, source })?;
        let found = entry.id();
        let follows = found.index == previous.index.next() && (previous.term..=term).contains(&found.term);
        let chained = entries.last().is_none_or(|before| before.chain() == entry.header().prev_chain);
        if !follows || !chained {
            return Err(PeerError::Order { place, found, previous });
        }
        previous = found;
        entries.push(entry);
    }
    match tail.len() {
        0 => Ok(entries),
        left => Err(PeerError::Surplus { left }),
    }
}

/// Decodes the first entry, and moves `tail` past it.
fn decode_first(tail: &mut &[u8]) -> Result<Entry, EntryError> {
    let needed = EntryHeader::decode(tail)?.total_bytes as usize;
    let Some((bytes, rest)) = tail.split_at_checked(needed) else {
        return Err(EntryError::Truncated { needed, left: tail.len() });
    };
    *tail = rest;
    Entry::decode(bytes)
}
