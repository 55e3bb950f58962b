//! The transfer of a leader's checkpoint to a follower that needs entries which retention deleted.
//!
//! A checkpoint can be larger than a frame, so it is sent in chunks. This file encodes and checks one chunk.

use tercet_core::base::ids::{COUNTER_MAX, EntryId, GroupId, LogIndex, Offset, Term};
use tercet_core::entry::LogBase;
use tercet_core::protocol::frame::{Field, Fields, Frame, FrameWriter, kind, wire_struct};

use super::{PeerError, PeerFrame};

/// Most bytes of a checkpoint in one frame.
pub const CHECKPOINT_CHUNK_BYTES_MAX: usize = 256 << 10;

/// Describes a part of a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub struct CheckpointChunk {
    /// The leader's term.
    pub term: Term,
    /// The last entry that the checkpoint covers.
    pub id: EntryId,
    /// The entry before the first one of the receiver's new log: `id`, or an earlier one if the receiver must keep
    /// more entries.
    pub base: LogBase,
    /// Size of the whole checkpoint.
    pub total_bytes: u64,
    /// The byte of the checkpoint at which this chunk begins.
    pub position: u64,
}

wire_struct!(CheckpointChunk { term, id, base, total_bytes, position });

/// Appends the header and the fixed part. The caller then sends exactly `chunk_bytes` of the checkpoint.
///
/// # Panics
/// If `chunk_bytes` is zero, above [`CHECKPOINT_CHUNK_BYTES_MAX`], or beyond the end of the checkpoint.
pub fn encode_checkpoint_header(
    group: GroupId,
    chunk: &CheckpointChunk,
    chunk_bytes: usize,
    out: &mut Vec<u8>,
) {
    assert!(
        (1..=CHECKPOINT_CHUNK_BYTES_MAX).contains(&chunk_bytes),
        "invalid size of a checkpoint chunk: {chunk_bytes} bytes"
    );
    assert!(
        chunk.position + chunk_bytes as u64 <= chunk.total_bytes,
        "the chunk goes beyond the end of the checkpoint"
    );
    let mut frame = FrameWriter::begin(out, kind::CHECKPOINT, group);
    chunk.put(&mut frame);
    frame.finish_before_tail(chunk_bytes);
}

pub(super) fn decode_checkpoint<'a>(frame: &Frame<'a>) -> Result<PeerFrame<'a>, PeerError> {
    let mut f = Fields::with_tail(frame);
    let chunk = CheckpointChunk::read(&mut f, "chunk")?;
    let CheckpointChunk { term, id, base, total_bytes, position } = chunk;
    if let Some(value) =
        [base.log_time_ns, total_bytes, position].into_iter().find(|value| *value > COUNTER_MAX)
    {
        return Err(f.bad_field("chunk", value).into());
    }
    if id.index == LogIndex::ZERO {
        return Err(f.bad_field("entry_index", 0).into());
    }
    let precedes = base.id.index < id.index && base.id.term <= id.term;
    if base.id.index == LogIndex::ZERO || !(precedes || base.id == id) {
        return Err(f.bad_field("base_index", base.id.index.0).into());
    }
    if base.next_offset == Offset::ZERO {
        return Err(f.bad_field("base_next_offset", 0).into());
    }
    if id.term > term || term == Term::ZERO {
        return Err(f.bad_field("term", term.0).into());
    }
    let len = frame.tail().len();
    if !(1..=CHECKPOINT_CHUNK_BYTES_MAX).contains(&len) || position + len as u64 > total_bytes {
        return Err(f.bad_field("position", position).into());
    }
    f.finish()?;
    Ok(PeerFrame::Checkpoint { group: frame.header.group, chunk, bytes: frame.tail() })
}
