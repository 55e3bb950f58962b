//! Errors of decoding frames. The receiver counts the error and closes the connection.

use thiserror::Error;

use super::kind;

/// The frame itself is invalid, so the start of the next one is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum FrameError {
    /// The declared length is smaller than a header.
    #[error("invalid frame: its length of {length_bytes} bytes is shorter than a header")]
    TooShort { length_bytes: u32 },
    /// The declared length is above the limit. Nothing was allocated for it.
    #[error("{}", describe_long_frame(*.length_bytes, *.limit_bytes))]
    TooLong { length_bytes: u32, limit_bytes: usize },
    /// The frame has flags that this build doesn't support.
    #[error("{} frame has unsupported flags {flags:#04x}", kind::name(*.kind))]
    UnknownFlags { kind: u8, flags: u8 },
    /// The fixed part is longer than the frame.
    #[error("invalid {} frame: fixed part of {fixed_bytes} bytes in a frame of {length_bytes}", kind::name(*.kind))]
    FixedPastEnd {
        kind: u8,
        /// Declared size of the fixed part.
        fixed_bytes: u32,
        /// Declared size of the frame.
        length_bytes: u32,
    },
    /// The receiver doesn't have this Raft group.
    #[error("{} frame is for group {group}, but this node has no such group", kind::name(*.kind))]
    UnknownGroup { kind: u8, group: u16 },
    /// The header or the fixed part is damaged.
    #[error("{} frame is damaged: stored checksum {stored:#010x}, computed {computed:#010x}", kind::name(*.kind))]
    Crc {
        /// The frame's kind, which may itself be damaged.
        kind: u8,
        /// The checksum in the header.
        stored: u32,
        /// The checksum of the bytes.
        computed: u32,
    },
}

/// The first bytes of an HTTP or TLS client also arrive here: they are decoded as a length.
fn describe_long_frame(length_bytes: u32, limit_bytes: usize) -> String {
    match &length_bytes.to_le_bytes() {
        b"GET " | b"HEAD" | b"POST" | b"PUT " => "not a Tercet client (looks like HTTP)".to_owned(),
        // A TLS handshake record begins with the type 0x16 and the major version 3.
        [0x16, 3, ..] => "not a Tercet client (looks like TLS)".to_owned(),
        _ => format!("frame of {length_bytes} bytes exceeds the limit of {limit_bytes}"),
    }
}

/// The frame is intact, but its message is invalid.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ProtocolError {
    /// The frame itself is invalid.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The receiver doesn't accept this kind of frame.
    #[error("{what} doesn't accept frames of kind {kind:#04x} ({})", kind::name(*.kind))]
    UnexpectedKind {
        /// The receiver.
        what: &'static str,
        kind: u8,
    },
    /// The fixed part ends too early.
    #[error("{} frame ends within its field '{field}'", kind::name(*.kind))]
    Short {
        /// The frame's kind.
        kind: u8,
        field: &'static str,
    },
    /// The frame has bytes after the last field.
    #[error("{} frame has {left} extra bytes", kind::name(*.kind))]
    Surplus {
        /// The frame's kind.
        kind: u8,
        /// Number of extra bytes.
        left: usize,
    },
    /// A field has an invalid value: an unknown code, a number above its limit, or text that isn't UTF-8.
    #[error("{} frame has an invalid value in its field '{field}': {value}", kind::name(*.kind))]
    BadField {
        /// The frame's kind.
        kind: u8,
        field: &'static str,
        /// The value; for text: its length.
        value: u64,
    },
    /// The first frame of a connection has the wrong magic.
    #[error("{} frame has magic {found:#018x}: the other end uses another protocol", kind::name(*.kind))]
    BadMagic {
        /// The frame's kind.
        kind: u8,
        /// The magic.
        found: u64,
    },
}
