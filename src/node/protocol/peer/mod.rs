//! The messages between nodes, on the peer port.
//!
//! Each pair of nodes has two streams, one for each direction. The connecting node sends on its stream; the other one
//! only replies to the hello. So each socket belongs to one thread after the handshake.
//!
//! ```text
//! node 1 ── connects ──▶ node 2: PeerHello, then all messages from 1 to 2    (◀─ PeerHelloReply, once)
//! node 1 ◀── connects ── node 2: PeerHello, then all messages from 2 to 1    (─▶ PeerHelloReply, once)
//! ```
//!
//! This module only encodes and decodes. The previous release has the same messages.

mod checkpoint;
mod hello;
mod raft;
mod repair;
mod report;

pub use checkpoint::{CHECKPOINT_CHUNK_BYTES_MAX, CheckpointChunk, encode_checkpoint_header};
pub use hello::{
    KnownPeer, PEER_MAGIC, PeerAddress, PeerAddresses, PeerExpectation, PeerHello, PeerHelloReply,
};
pub use raft::{
    APPEND_ENTRIES_MAX, APPEND_ENTRY_BYTES_MAX, AppendHeader, encode_append_header, encode_message,
};
pub use repair::{CopyState, RepairMessage, encode_repair_header};
pub use report::{
    DiskSpace, Report, RetentionSettings, ServiceReport, StandbyReport, TICK_SUMS_MAX, TickSum, Vote,
    VoteReport,
};

use tercet_core::base::ids::{EntryId, GroupId};
use tercet_core::entry::{Entry, EntryError};
use tercet_core::protocol::frame::{Field, Fields, Frame, FrameError, ProtocolError, Variants, kind};
use thiserror::Error;

use crate::raft::Message;

/// A decoded frame of the peer port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerFrame<'a> {
    /// The connecting node introduces itself.
    Hello(PeerHello),
    HelloReply(PeerHelloReply<'a>),
    /// The addresses of the members, before the reply.
    Addresses(PeerAddresses<'a>),
    Raft {
        group: GroupId,
        /// The message. An append has the terms of `entries`.
        message: Message,
        /// Chain value of an append's `prev`, so that the receiver can verify that it has the same entry. Otherwise
        /// zero.
        prev_chain: u64,
        /// The entries of an append, decoded and verified. They are contiguous from `prev.index + 1` and their chain
        /// values are correct. Their terms never decrease and lie between those of `prev` and the message.
        entries: Vec<Entry>,
    },
    Report {
        group: GroupId,
        report: Report,
    },
    /// A part of a leader's checkpoint.
    Checkpoint {
        group: GroupId,
        /// The checkpoint and the position of these bytes in it.
        chunk: CheckpointChunk,
        bytes: &'a [u8],
    },
    /// A message about damaged entries.
    Repair {
        group: GroupId,
        message: RepairMessage,
        /// The entries of a reply, decoded and verified: contiguous, terms never decrease, chain values correct.
        entries: Vec<Entry>,
    },
}

/// The reason why a peer's frame was rejected. The node closes the stream and uses nothing of the frame.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum PeerError {
    /// The frame or its fixed part is invalid.
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    /// An entry is damaged, or comes from a newer build. In the second case ([`EntryError::is_unsupported`]) the node
    /// must halt and report it.
    #[error("entry {place} of the frame is invalid: {source}")]
    Entry {
        /// Position of the entry in the frame, from 0.
        place: usize,
        #[source]
        source: EntryError,
    },
    /// An undamaged entry doesn't continue the previous one.
    #[error("entry {place} of the frame is {found}, which can't follow {previous}")]
    Order {
        /// Position of the entry in the frame, from 0.
        place: usize,
        found: EntryId,
        previous: EntryId,
    },
    /// There are bytes after the last entry.
    #[error("the frame has {left} extra bytes after its last entry")]
    Surplus {
        /// Number of extra bytes.
        left: usize,
    },
}

impl From<FrameError> for PeerError {
    fn from(error: FrameError) -> Self {
        Self::Protocol(error.into())
    }
}

/// Decodes a frame of the peer port. Entries are verified and copied.
pub fn decode_peer_frame(frame: Frame<'_>) -> Result<PeerFrame<'_>, PeerError> {
    // These decoders handle the frame's tail themselves. All other kinds must have no tail.
    match frame.header.kind {
        kind::APPEND => return raft::decode_append(&frame),
        kind::FETCH | kind::FETCHED => return repair::decode_repair(&frame),
        kind::CHECKPOINT => return checkpoint::decode_checkpoint(&frame),
        _ => {}
    }
    let group = frame.header.group;
    let mut f = Fields::without_tail(&frame)?;
    let read = match f.kind() {
        kind::PEER_HELLO => PeerFrame::Hello(PeerHello::read(&mut f, group)?),
        kind::PEER_HELLO_REPLY => PeerFrame::HelloReply(PeerHelloReply::read_checked(&mut f)?),
        kind::PEER_ADDRESSES => PeerFrame::Addresses(PeerAddresses::read(&mut f, "members")?),
        kind => match Report::read_fields(kind, &mut f)? {
            Some(report) => PeerFrame::Report { group, report },
            None => PeerFrame::Raft {
                group,
                message: raft::read_message(&mut f)?,
                prev_chain: 0,
                entries: Vec::new(),
            },
        },
    };
    f.finish()?;
    Ok(read)
}

#[cfg(test)]
mod tests;
