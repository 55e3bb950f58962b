//! The header and trailer of an entry, and its chain value.
//!
//! The header has its own checksum, so recovery can identify an entry even if its body is damaged. Checksums alone would accept an intact
//! entry of another history, such as a stale one in a recycled file. So each header also has the chain value of the entry before it. The
//! trailer has the entry's own chain value and repeats its size. An entry is intact only if both match its header.

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::error::EntryError;
use crate::base::checksum::{crc32, fold64};
use crate::base::ids::{COUNTER_MAX, EntryId, LogIndex, Offset, Term};
use crate::base::limits::{CLUSTER_VERSION_MAX, ENTRY_BYTES_MAX, WRITES_MAX};

/// The first four bytes of an entry, in all format versions.
pub const ENTRY_MAGIC: u32 = u32::from_le_bytes(*b"TCE1");
/// The last four bytes of an entry.
pub const TRAILER_MAGIC: u32 = u32::from_le_bytes(*b"TCE\0");
/// The format version of most entries.
pub const ENTRY_VERSION: u8 = 1;
/// The format version of a configuration with `producers_names_max` (decision 0003).
pub const ENTRY_VERSION_NAMES: u8 = 2;
/// The format version of a configuration from cluster version 2 on (decision 0006).
pub const ENTRY_VERSION_ADDRESSES: u8 = 3;
/// The format version of a configuration from cluster version 3 on (decision 0006).
pub const ENTRY_VERSION_CONSUMERS: u8 = 4;
/// The format version of a configuration with `ids_max` (decision 0023).
pub const ENTRY_VERSION_IDS: u8 = 5;
/// The format version of a configuration with standby nodes (decision 0031).
pub const ENTRY_VERSION_STANDBYS: u8 = 6;
/// The format version of a configuration with rules of the archive (decision 0033).
pub const ENTRY_VERSION_ARCHIVE: u8 = 7;
/// The version of a configuration whose rules of the archive have a history.
pub const ENTRY_VERSION_HISTORY: u8 = 8;
/// From this cluster version on, a configuration has its cluster version as its format version. So an older build halts at it.
pub const ENTRY_VERSION_OF_CLUSTER: u8 = 10;
/// The format version of an `advance` entry whose positions have details.
pub const ENTRY_VERSION_DETAILS: u8 = 10;
pub const ENTRY_VERSION_MAX: u8 = CLUSTER_VERSION_MAX as u8;
pub const TRAILER_BYTES: usize = 16;
/// Smallest entry: header and trailer, no body.
pub const ENTRY_BYTES_MIN: usize = EntryHeader::BYTES + TRAILER_BYTES;

/// Position of the header's checksum, which covers all bytes before it.
const HEADER_CRC_AT: usize = 76;

const _: () = assert!(usize::BITS >= 64, "sums of 32-bit lengths can't overflow");
const _: () = assert!(size_of::<RawHeader>() == EntryHeader::BYTES);
const _: () = assert!(HEADER_CRC_AT + 4 == EntryHeader::BYTES, "the checksum is the header's last field");
const _: () = assert!(EntryHeader::BYTES.is_multiple_of(8) && TRAILER_BYTES.is_multiple_of(8));
const _: () = assert!(ENTRY_BYTES_MAX <= u32::MAX as usize, "the size of an entry fits into its field");

/// Rounds up to a multiple of 8.
pub(super) const fn pad8(bytes: usize) -> usize {
    (bytes + 7) & !7
}

/// The type of an entry's body. The codes are stored and must never change.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[repr(u8)]
pub enum EntryKind {
    /// No body. A leader writes it as the first entry of its term (Raft paper, section 8).
    Noop = 1,
    /// A batch of 1 to 1,024 events.
    Events = 2,
    /// The members of the cluster and the settings that all nodes must share.
    Configuration = 3,
    /// Opens a producer's name: assigns an id, or a new epoch if the name has an id.
    OpenProducer = 4,
    /// Moves the start of the log forward (retention).
    Trim = 5,
    /// A part of a service's saved state.
    ServiceState = 6,
    /// Moves the positions of 1 to 64 consumers that have no outputs, or the sequences of publishers.
    Advance = 7,
    /// Deletes a producer and its name.
    DeleteProducer = 9,
    /// No body. The tables apply only the rows after this entry.
    BeginTables = 10,
    /// The nodes compare the states of their services.
    Compare = 11,
    /// No body. The nodes compare the replies of their services.
    Tick = 12,
}

impl EntryKind {
    /// Only a checkpoint has a configuration above [`ENTRY_BYTES_MAX`].
    pub(super) const fn bytes_max(self) -> usize {
        if matches!(self, Self::Configuration) { super::CONFIGURATION_BYTES_MAX } else { ENTRY_BYTES_MAX }
    }

    pub const fn code(self) -> u8 {
        self as u8
    }

    /// Decodes a stored code.
    ///
    /// # Errors
    /// [`EntryError::ReservedKind`] for 8 (session); [`EntryError::UnknownKind`] for other unknown codes.
    pub const fn from_code(code: u8) -> Result<Self, EntryError> {
        match code {
            1 => Ok(Self::Noop),
            2 => Ok(Self::Events),
            3 => Ok(Self::Configuration),
            4 => Ok(Self::OpenProducer),
            5 => Ok(Self::Trim),
            6 => Ok(Self::ServiceState),
            7 => Ok(Self::Advance),
            9 => Ok(Self::DeleteProducer),
            10 => Ok(Self::BeginTables),
            11 => Ok(Self::Compare),
            12 => Ok(Self::Tick),
            8 => Err(EntryError::ReservedKind(code)),
            _ => Err(EntryError::UnknownKind(code)),
        }
    }
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct RawHeader {
    magic: U32,
    version: u8,
    kind: u8,
    flags: U16,
    total_bytes: U32,
    body_bytes: U32,
    term: U64,
    index: U64,
    prev_chain: U64,
    base_offset: U64,
    log_time_ns: U64,
    timestamp_unix_ns: U64,
    /// One for each event, or those that a jump skips.
    offset_count: U64,
    body_crc: U32,
    header_crc: U32,
}

/// A decoded header. All fields are in range and the sizes agree with each other.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct EntryHeader {
    pub kind: EntryKind,
    /// Format version. Only a configuration or an `advance` entry can have another one than [`ENTRY_VERSION`].
    pub version: u8,
    /// Zero in version 1.
    pub flags: u16,
    /// Size of the entry: header, body, padding, trailer. A multiple of 8, at most `ENTRY_BYTES_MAX`.
    pub total_bytes: u32,
    /// Size of the body without padding.
    pub body_bytes: u32,
    pub term: Term,
    pub index: LogIndex,
    /// Chain value of the previous entry; zero for the first.
    pub prev_chain: u64,
    /// Offset of the entry's first event, from 1. In an entry without events: the offset after the entry before it.
    pub base_offset: Offset,
    /// The log's own time: nanoseconds since the log began (rule 12). It never decreases. At most `COUNTER_MAX`.
    pub log_time_ns: u64,
    /// The leader's wall clock, nanoseconds since 1970. It is displayed, and chooses where reading starts (rule 12).
    pub timestamp_unix_ns: u64,
    /// 1 to 1,024 for [`EntryKind::Events`], otherwise zero.
    pub event_count: u32,
    /// The offsets that a configuration skips with a [`Jump`](super::Jump), otherwise zero.
    pub skipped_offsets: u64,
    /// CRC32 of body and padding.
    pub body_crc: u32,
    /// CRC32 of the first 76 bytes of the header.
    pub header_crc: u32,
}

impl EntryHeader {
    pub const BYTES: usize = 80;

    /// Decodes the header at the start of `bytes` and ignores the rest.
    ///
    /// Magic and checksum have the same position in all versions and are checked first. So an error with
    /// [`EntryError::is_unsupported`] means an undamaged header from a newer build.
    pub fn decode(bytes: &[u8]) -> Result<Self, EntryError> {
        let Ok((raw, _)) = RawHeader::ref_from_prefix(bytes) else {
            return Err(EntryError::Truncated { needed: Self::BYTES, left: bytes.len() });
        };
        if raw.magic.get() != ENTRY_MAGIC {
            return Err(EntryError::Magic(raw.magic.get()));
        }
        let computed = crc32(&bytes[..HEADER_CRC_AT]);
        if raw.header_crc.get() != computed {
            return Err(EntryError::HeaderCrc { stored: raw.header_crc.get(), computed });
        }

        if !(ENTRY_VERSION..=ENTRY_VERSION_MAX).contains(&raw.version) {
            return Err(EntryError::UnknownVersion(raw.version));
        }
        let kind = EntryKind::from_code(raw.kind)?;
        let has_details = kind == EntryKind::Advance && raw.version == ENTRY_VERSION_DETAILS;
        if raw.version != ENTRY_VERSION && kind != EntryKind::Configuration && !has_details {
            return Err(EntryError::UnknownVersion(raw.version));
        }
        if raw.flags.get() != 0 {
            return Err(EntryError::UnknownFlags(raw.flags.get()));
        }
        let header = raw.fields(kind);
        header.check()?;
        Ok(header)
    }

    /// Encodes the header and computes its checksum; ignores [`EntryHeader::header_crc`].
    pub(super) fn encode(&self) -> [u8; Self::BYTES] {
        let mut raw = RawHeader {
            magic: U32::new(ENTRY_MAGIC),
            version: self.version,
            kind: self.kind.code(),
            flags: U16::new(self.flags),
            total_bytes: U32::new(self.total_bytes),
            body_bytes: U32::new(self.body_bytes),
            term: U64::new(self.term.0),
            index: U64::new(self.index.0),
            prev_chain: U64::new(self.prev_chain),
            base_offset: U64::new(self.base_offset.0),
            log_time_ns: U64::new(self.log_time_ns),
            timestamp_unix_ns: U64::new(self.timestamp_unix_ns),
            offset_count: U64::new(self.offset_count()),
            body_crc: U32::new(self.body_crc),
            header_crc: U32::ZERO,
        };
        raw.header_crc = U32::new(crc32(&raw.as_bytes()[..HEADER_CRC_AT]));
        zerocopy::transmute!(raw)
    }

    pub(super) fn check(&self) -> Result<(), EntryError> {
        let total = self.total_bytes as usize;
        let limit = self.kind.bytes_max();
        if total > limit {
            return Err(EntryError::TooLarge { what: "an entry", bytes: total, limit });
        }
        if self.body_bytes as usize > limit || total != self.end_of_body() + TRAILER_BYTES {
            return Err(EntryError::Malformed("the sizes of entry and body contradict each other"));
        }

        let ranges = [
            ("term", 0, self.term.0),
            ("index", 1, self.index.0),
            ("base_offset", 1, self.base_offset.0),
            ("log_time_ns", 0, self.log_time_ns),
        ];
        for (name, least, value) in ranges {
            if !(least..=COUNTER_MAX).contains(&value) {
                return Err(EntryError::OutOfRange(name));
            }
        }

        if self.kind == EntryKind::Events && !(1..=WRITES_MAX).contains(&(self.event_count as usize)) {
            return Err(EntryError::OutOfRange("event_count"));
        }
        let may_jump = self.kind == EntryKind::Configuration && self.version >= ENTRY_VERSION_OF_CLUSTER;
        if self.skipped_offsets > if may_jump { COUNTER_MAX - self.base_offset.0 } else { 0 } {
            return Err(EntryError::OutOfRange("offset_count"));
        }
        if self.kind == EntryKind::Noop && self.body_bytes != 0 {
            return Err(EntryError::Malformed("a no-op has a body"));
        }
        Ok(())
    }

    pub const fn id(&self) -> EntryId {
        EntryId::new(self.term, self.index)
    }

    /// The chain value of the log up to and including this entry (rule 10).
    pub const fn chain(&self) -> u64 {
        chain64(self.prev_chain, self.term, self.index, self.header_crc, self.body_crc)
    }

    /// Offset of the first event after this entry.
    pub const fn next_offset(&self) -> Offset {
        self.base_offset.plus(self.offset_count())
    }

    const fn offset_count(&self) -> u64 {
        self.event_count as u64 + self.skipped_offsets
    }

    /// Position of the trailer in the entry.
    pub(super) const fn end_of_body(&self) -> usize {
        Self::BYTES + pad8(self.body_bytes as usize)
    }
}

impl RawHeader {
    fn fields(&self, kind: EntryKind) -> EntryHeader {
        let offset_count = self.offset_count.get();
        let has_events = kind == EntryKind::Events;
        EntryHeader {
            kind,
            version: self.version,
            flags: self.flags.get(),
            total_bytes: self.total_bytes.get(),
            body_bytes: self.body_bytes.get(),
            term: Term(self.term.get()),
            index: LogIndex(self.index.get()),
            prev_chain: self.prev_chain.get(),
            base_offset: Offset(self.base_offset.get()),
            log_time_ns: self.log_time_ns.get(),
            timestamp_unix_ns: self.timestamp_unix_ns.get(),
            event_count: if has_events { offset_count.try_into().unwrap_or(u32::MAX) } else { 0 },
            skipped_offsets: if has_events { 0 } else { offset_count },
            body_crc: self.body_crc.get(),
            header_crc: self.header_crc.get(),
        }
    }
}

/// The chain value of an entry. Stored and compared between nodes, so the function must never change.
///
/// [`fold64`] is a bijection in each argument. So if two calls differ in one input only, their results differ.
pub const fn chain64(prev_chain: u64, term: Term, index: LogIndex, header_crc: u32, body_crc: u32) -> u64 {
    let state = fold64(prev_chain, term.0);
    let state = fold64(state, index.0);
    fold64(state, ((header_crc as u64) << 32) | body_crc as u64)
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct RawTrailer {
    chain: U64,
    total_bytes: U32,
    magic: U32,
}

const _: () = assert!(size_of::<RawTrailer>() == TRAILER_BYTES);

pub(super) fn encode_trailer(header: &EntryHeader) -> [u8; TRAILER_BYTES] {
    zerocopy::transmute!(RawTrailer {
        chain: U64::new(header.chain()),
        total_bytes: U32::new(header.total_bytes),
        magic: U32::new(TRAILER_MAGIC),
    })
}

pub(super) fn check_trailer(header: &EntryHeader, bytes: &[u8]) -> Result<(), EntryError> {
    let Ok((raw, _)) = RawTrailer::ref_from_prefix(bytes) else {
        return Err(EntryError::Truncated { needed: TRAILER_BYTES, left: bytes.len() });
    };
    if raw.magic.get() != TRAILER_MAGIC {
        return Err(EntryError::Trailer("magic"));
    }
    if raw.total_bytes.get() != header.total_bytes {
        return Err(EntryError::Trailer("total_bytes"));
    }
    if raw.chain.get() != header.chain() {
        return Err(EntryError::Trailer("chain"));
    }
    Ok(())
}
