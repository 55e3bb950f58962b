//! Errors of decoding and encoding entries and events.

use crate::base::bytes::ShortInput;
use crate::base::layout::LayoutError;

/// The reason why bytes can't be decoded or a value can't be encoded. `Copy`, so that an error never allocates.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum EntryError {
    /// The input ends before the entry or event does.
    #[error("input ends early: {needed} bytes needed, {left} available")]
    Truncated { needed: usize, left: usize },
    /// The input has more bytes than the one expected entry.
    #[error("{0} bytes follow the entry")]
    TrailingBytes(usize),
    /// The input doesn't start with an entry's magic.
    #[error("not an entry: magic {0:#010x}")]
    Magic(u32),
    #[error("header is damaged: stored checksum {stored:#010x}, computed {computed:#010x}")]
    HeaderCrc { stored: u32, computed: u32 },
    #[error("body is damaged: stored checksum {stored:#010x}, computed {computed:#010x}")]
    BodyCrc { stored: u32, computed: u32 },
    /// A field of the trailer, named here, doesn't match the header.
    #[error("trailer doesn't match the header: {0} differs")]
    Trailer(&'static str),
    /// An undamaged entry with a format version that this build doesn't support.
    #[error("entry format version {0} is not supported by this build")]
    UnknownVersion(u8),
    /// An undamaged entry of a kind that this build doesn't support.
    #[error("entry kind {0} is not supported by this build")]
    UnknownKind(u8),
    /// An undamaged entry of a kind that is reserved for later builds.
    #[error("entry kind {0} (reserved) is not supported by this build")]
    ReservedKind(u8),
    /// An undamaged entry with flags that this build doesn't support.
    #[error("entry flags {0:#06x} are not supported by this build")]
    UnknownFlags(u16),
    /// The caller requested the contents of another kind of entry.
    #[error("the entry has another kind")]
    WrongKind,
    #[error("{0} is out of range")]
    OutOfRange(&'static str),
    /// A part is larger than its limit.
    #[error("{what} has {bytes} bytes, the limit is {limit}")]
    TooLarge { what: &'static str, bytes: usize, limit: usize },
    /// The checksums match, but the contents break the named rule of the format.
    #[error("malformed: {0}")]
    Malformed(&'static str),
    /// The topic breaks the named rule.
    #[error("topic {0}")]
    Topic(&'static str),
    /// The name of a producer, cluster or attribute breaks the named rule.
    #[error("name {0}")]
    Name(&'static str),
    /// The event doesn't fit into the batch. Seal the batch, then push the event again.
    #[error("the batch is full")]
    BatchFull,
}

impl EntryError {
    /// Whether an undamaged entry comes from a newer build. A node must never delete or skip such an entry: it halts
    /// and reports it (rule 16).
    pub const fn is_unsupported(&self) -> bool {
        matches!(
            self,
            Self::UnknownVersion(_) | Self::UnknownKind(_) | Self::ReservedKind(_) | Self::UnknownFlags(_)
        )
    }

    /// Converts [`EntryError::Truncated`] for a part of a complete entry: more input can't help there, so the part is
    /// malformed.
    pub(super) fn as_malformed(self, what: &'static str) -> Self {
        match self {
            Self::Truncated { .. } => Self::Malformed(what),
            other => other,
        }
    }
}

impl From<LayoutError> for EntryError {
    fn from(error: LayoutError) -> Self {
        match error {
            LayoutError::Short(short) => short.into(),
            LayoutError::OutOfRange(field) => Self::OutOfRange(field),
            // Bodies have no magic and no version of their own.
            _ => Self::Malformed("a reserved field is not zero"),
        }
    }
}

impl From<ShortInput> for EntryError {
    fn from(short: ShortInput) -> Self {
        Self::Truncated { needed: short.at.saturating_add(short.needed), left: short.at + short.left }
    }
}
