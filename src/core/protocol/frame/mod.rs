//! The frame around every message, on both ports.
//!
//! ```text
//!  0        4    5     6      8            12    16                16 + fixed_bytes         length
//!  +--------+----+-----+------+------------+-----+-----------------+------------------------+
//!  | length |kind|flags| group| fixed_bytes| crc | fixed part      | tail                   |
//!  +--------+----+-----+------+------------+-----+-----------------+------------------------+
//!     u32     u8   u8    u16      u32        u32
//! ```
//!
//! All integers are little-endian. `length` is the size of the whole frame. `crc` covers the header (with zero as
//! `crc`) and the fixed part. The tail holds log entries or a part of a checkpoint, which have their own checksums.
//!
//! Because `crc` leaves out the tail, a node sends entries from shared buffers, and computes no checksum over them again.

mod error;
mod field;
mod handshake;
pub mod kind;
mod layout;

pub use error::{FrameError, ProtocolError};
pub use field::{Fields, put_bool, put_bytes, put_text, put_text_clipped, wire_enum};
pub use handshake::{
    ERROR_TEXT_BYTES_MAX, HANDSHAKE_TIMEOUT_NS, HELLO_FRAME_BYTES_MAX, HelloFlags, Protocol, ProtocolOffer,
    RefuseCode, ReleaseGap, TEXT_BYTES_MAX, negotiate,
};
pub use layout::{
    Field, Variants, put_field, put_list, read_field, read_list, wire_choice, wire_messages, wire_struct,
    wire_variants,
};

use crate::base::bytes::ByteWriter;
use crate::base::checksum::crc32_of;
use crate::base::ids::GroupId;
use crate::base::limits::FRAME_BYTES_MAX;

pub const FRAME_HEADER_BYTES: usize = 16;

const CRC_AT: usize = 12;

/// Whether the field `crc` counts. No network can damage a frame in shared memory, and a small event would wait for two checksums.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Checksum {
    Used,
    Ignored,
}

impl Checksum {
    pub const fn of_connection(uses_shared_memory: bool) -> Self {
        if uses_shared_memory { Self::Ignored } else { Self::Used }
    }
}

/// A decoded frame header with valid lengths. The checksum isn't verified yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameHeader {
    /// Size of the frame including the header.
    pub length_bytes: u32,
    /// The type of the message; see [`kind`].
    pub kind: u8,
    /// Always zero; no flag is defined yet.
    pub flags: u8,
    /// The Raft group of the message.
    pub group: GroupId,
    /// Size of the fixed part, which follows the header.
    pub fixed_bytes: u32,
    /// CRC32 of the header (with zero as `crc`) and the fixed part.
    pub crc: u32,
}

impl FrameHeader {
    /// Decodes the header at the start of a receive buffer. `None` if more bytes are needed.
    pub fn decode(bytes: &[u8]) -> Result<Option<Self>, FrameError> {
        Self::decode_within(bytes, FRAME_BYTES_MAX)
    }

    /// Like [`FrameHeader::decode`], with a smaller limit. Before the handshake it is [`HELLO_FRAME_BYTES_MAX`], so
    /// that an unknown sender can't make the node allocate much.
    ///
    /// # Errors
    /// A length outside `16..=limit_bytes`, unknown flags, or a fixed part that is longer than the frame. Close the
    /// connection: the start of the next frame is unknown.
    pub fn decode_within(bytes: &[u8], limit_bytes: usize) -> Result<Option<Self>, FrameError> {
        let Some((length, _)) = bytes.split_first_chunk::<4>() else { return Ok(None) };
        let length_bytes = u32::from_le_bytes(*length);
        if (length_bytes as usize) < FRAME_HEADER_BYTES {
            return Err(FrameError::TooShort { length_bytes });
        }
        if length_bytes as usize > limit_bytes {
            return Err(FrameError::TooLong { length_bytes, limit_bytes });
        }
        let Some((header, _)) = bytes.split_first_chunk::<FRAME_HEADER_BYTES>() else { return Ok(None) };
        let word =
            |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
        let kind = header[4];
        let flags = header[5];
        let fixed_bytes = word(8);
        if flags != 0 {
            return Err(FrameError::UnknownFlags { kind, flags });
        }
        if fixed_bytes as usize > length_bytes as usize - FRAME_HEADER_BYTES {
            return Err(FrameError::FixedPastEnd { kind, fixed_bytes, length_bytes });
        }
        let group = GroupId(u16::from_le_bytes([header[6], header[7]]));
        Ok(Some(Self { length_bytes, kind, flags, group, fixed_bytes, crc: word(CRC_AT) }))
    }
}

/// A complete frame in the receive buffer. Its checksum was verified.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Frame<'a> {
    pub header: FrameHeader,
    /// The fixed part and the tail.
    pub payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// The message's fields, which the frame's checksum covers.
    pub fn fixed(&self) -> &'a [u8] {
        &self.payload[..self.header.fixed_bytes as usize]
    }

    /// Checks that the frame belongs to the receiver's Raft group.
    pub fn check_group(&self, group: GroupId) -> Result<(), FrameError> {
        let FrameHeader { kind, group: found, .. } = self.header;
        if found == group { Ok(()) } else { Err(FrameError::UnknownGroup { kind, group: found.0 }) }
    }

    /// Complete log entries, or a part of a checkpoint. Most messages have no tail.
    pub fn tail(&self) -> &'a [u8] {
        &self.payload[self.header.fixed_bytes as usize..]
    }
}

/// Splits the first frame off a receive buffer. Returns it and its size, or `None` if more bytes are needed.
///
/// # Errors
/// Same as [`FrameHeader::decode`], and [`FrameError::Crc`]. Close the connection: the start of the next frame is
/// unknown.
pub fn split_frame(bytes: &[u8]) -> Result<Option<(Frame<'_>, usize)>, FrameError> {
    split_frame_within(bytes, FRAME_BYTES_MAX)
}

/// Like [`split_frame`], with a smaller limit for the time before the handshake.
pub fn split_frame_within(
    bytes: &[u8],
    limit_bytes: usize,
) -> Result<Option<(Frame<'_>, usize)>, FrameError> {
    split_frame_with(bytes, limit_bytes, Checksum::Used)
}

/// Like [`split_frame_within`], for a stream that may be in shared memory.
pub fn split_frame_with(
    bytes: &[u8],
    limit_bytes: usize,
    checksum: Checksum,
) -> Result<Option<(Frame<'_>, usize)>, FrameError> {
    match read_frame_with(bytes, limit_bytes, checksum)? {
        FrameRead::Complete { frame, consumed_bytes } => Ok(Some((frame, consumed_bytes))),
        FrameRead::Incomplete { .. } => Ok(None),
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FrameRead<'a> {
    Complete {
        frame: Frame<'a>,
        /// Its size: consume this many bytes after handling it.
        consumed_bytes: usize,
    },
    Incomplete {
        /// Size of the next complete part (the header or the whole frame), counted from the start of the buffer. The
        /// buffer must have space for it.
        bytes: usize,
    },
}

/// Decodes the frame at the start of a receive buffer, or returns how many bytes it needs.
pub fn read_frame(bytes: &[u8], limit_bytes: usize) -> Result<FrameRead<'_>, FrameError> {
    read_frame_with(bytes, limit_bytes, Checksum::Used)
}

fn read_frame_with(
    bytes: &[u8],
    limit_bytes: usize,
    checksum: Checksum,
) -> Result<FrameRead<'_>, FrameError> {
    let Some(header) = FrameHeader::decode_within(bytes, limit_bytes)? else {
        return Ok(FrameRead::Incomplete { bytes: FRAME_HEADER_BYTES });
    };
    let length = header.length_bytes as usize;
    let Some(whole) = bytes.get(..length) else { return Ok(FrameRead::Incomplete { bytes: length }) };
    let fixed_end = FRAME_HEADER_BYTES + header.fixed_bytes as usize;
    let computed = if checksum == Checksum::Used { compute_crc(&whole[..fixed_end]) } else { header.crc };
    if computed != header.crc {
        return Err(FrameError::Crc { kind: header.kind, stored: header.crc, computed });
    }
    let frame = Frame { header, payload: &whole[FRAME_HEADER_BYTES..] };
    Ok(FrameRead::Complete { frame, consumed_bytes: length })
}

/// CRC32 of the header and the fixed part, with zero as the header's `crc`.
fn compute_crc(head: &[u8]) -> u32 {
    crc32_of(&[&head[..CRC_AT], &[0; 4], &head[FRAME_HEADER_BYTES..]])
}

/// Writes one frame to the end of a buffer: `begin`, then the fields, then `finish`.
///
/// A frame without `finish` has the length zero, which every decoder rejects.
#[derive(Debug)]
#[must_use = "every decoder rejects a frame without `finish`"]
pub struct FrameWriter<'o> {
    out: &'o mut Vec<u8>,
    /// The position of this frame's header in `out`.
    start: usize,
    checksum: Checksum,
}

impl<'o> FrameWriter<'o> {
    /// Starts a frame at the end of `out`.
    pub fn begin(out: &'o mut Vec<u8>, kind: u8, group: GroupId) -> Self {
        let start = out.len();
        out.put(&[0; FRAME_HEADER_BYTES]);
        out[start + 4] = kind;
        out[start + 6..start + 8].copy_from_slice(&group.0.to_le_bytes());
        Self { out, start, checksum: Checksum::Used }
    }

    pub const fn with(mut self, checksum: Checksum) -> Self {
        self.checksum = checksum;
        self
    }

    /// Completes a frame without a tail.
    ///
    /// # Panics
    /// Same as [`FrameWriter::finish_before_tail`].
    pub fn finish(self) {
        self.finish_before_tail(0);
    }

    /// Completes the header and the fixed part. The caller then sends a tail of exactly `tail_bytes`.
    ///
    /// # Panics
    /// If the frame is longer than [`FRAME_BYTES_MAX`]. The limits of all messages prevent that.
    pub fn finish_before_tail(self, tail_bytes: usize) {
        self.finish_before(&[], tail_bytes);
    }

    /// Like [`FrameWriter::finish_before_tail`], but the fixed part continues with `rest`. The checksum covers `rest`, which is not copied:
    /// the caller sends it before the tail.
    pub fn finish_before(self, rest: &[u8], tail_bytes: usize) {
        let head = &mut self.out[self.start..];
        let fixed_end = head.len() + rest.len();
        assert!(
            tail_bytes <= FRAME_BYTES_MAX && fixed_end + tail_bytes <= FRAME_BYTES_MAX,
            "a frame of {fixed_end} + {tail_bytes} bytes exceeds the limit"
        );
        let length = (fixed_end + tail_bytes) as u32;
        let fixed_bytes = fixed_end - FRAME_HEADER_BYTES;
        head[..4].copy_from_slice(&length.to_le_bytes());
        head[8..12].copy_from_slice(&(fixed_bytes as u32).to_le_bytes());
        // The field `crc` is still zero here, as the checksum requires.
        let crc = if self.checksum == Checksum::Used { crc32_of(&[head, rest]) } else { 0 };
        head[CRC_AT..FRAME_HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
    }
}

impl ByteWriter for FrameWriter<'_> {
    fn put(&mut self, bytes: &[u8]) {
        self.out.put(bytes);
    }
}

#[cfg(test)]
mod tests;
