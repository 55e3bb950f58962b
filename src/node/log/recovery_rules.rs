//! The decision tables of recovery, without I/O. `tools/lab/tests/lab/log/recovery_rules.rs` tests every row on a simulated disk.
//!
//! **Entries.** An entry is *durable* if its index is at or below the segment's watermark, or if the segment is not the
//! last one. It is *unproven* above the watermark of the last segment.
//!
//! | found at the next entry's position | durable | unproven |
//! |---|---|---|
//! | intact entry with the expected index and chain | take | take |
//! | intact entry with another index or chain (stale) | corrupt | cut |
//! | intact header, damaged body | corrupt | cut; unconfirmed tail: this entry |
//! | no intact header | corrupt | cut; unconfirmed tail: the highest intact header that follows |
//! | zeros, then other data | corrupt | cut; unconfirmed tail: the highest intact header that follows |
//! | zeros to the end of the file | corrupt | end |
//! | recycled file: only old data, no intact header of a later entry | corrupt | end |
//! | too few bytes for another entry | corrupt | end |
//! | unreadable (EIO) | corrupt | corrupt: a torn write cannot cause a read error |
//! | intact entry of an unknown version or kind | refuse | refuse |
//!
//! *End*: the log ends here, and appends continue in place. *Cut*: the log ends here too, but damaged data follows. The
//! unconfirmed tail is written into the hard state. Then appends continue in a new segment, whose header supersedes the
//! damaged data (PITFALLS 59).
//!
//! **Watermark slots.** The intact slot with the higher number is used. Without an intact slot the segment is corrupt.
//!
//! **Headers.** A header is used if it is intact, belongs to this cluster and group, and matches the file's name and
//! length. The start is refused if the version is unknown, or the header belongs to another cluster or group. All other
//! headers are corrupt: a file gets its name only after its header is durable.
//!
//! **Segments.** A segment supersedes all earlier entries from its base index on. Files before the first one that the
//! newest intact checkpoint names are obsolete. The log must start at index 1, or at or before the start in that
//! checkpoint. The successor of each sealed segment must exist, and each header must continue the segment before.
//! Otherwise a segment is missing or corrupt.

use tercet_core::base::ids::{ClusterId, GroupId};

use super::layout::{HeaderFound, SegmentHeader, Slot};

/// Whether the next entry is known to have been durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// At or below the watermark, or not in the last segment.
    Durable,
    /// Above the watermark of the last segment.
    Unproven,
}

/// The data at the next entry's position.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Found {
    /// An intact entry with the expected index, chain and offset.
    Whole,
    /// An intact entry that does not continue the log.
    Stale,
    /// An intact header, but a damaged body or trailer.
    DamagedBody,
    /// Neither zeros nor an intact header.
    DamagedHeader,
    /// Zeros, and then other data.
    Hole,
    /// Zeros to the end of the file.
    Blank,
    /// Too few bytes for a header.
    EndOfFile,
    /// The disk returns a read error.
    Unreadable,
    /// Old data in a recycled file.
    Leftover,
    /// An intact entry of an unknown version, kind or group.
    Unsupported,
}

impl Found {
    /// Whether this can be old data in a recycled file.
    pub const fn may_be_left_over(self) -> bool {
        matches!(
            self,
            Self::Stale | Self::DamagedBody | Self::DamagedHeader | Self::Hole | Self::Blank | Self::Leftover
        )
    }
}

/// The decision about the next entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The entry is part of the log.
    Take,
    /// The log ends here. Appends continue in place.
    End,
    /// The log ends here, and damaged data follows. Appends continue in a new segment.
    Cut,
    /// The start is refused, with file and position.
    Corrupt,
    /// The start is refused, because a newer build wrote the entry.
    Refuse,
}

pub const fn decide_entry(standing: Standing, found: Found) -> Verdict {
    match (standing, found) {
        (Standing::Durable | Standing::Unproven, Found::Whole) => Verdict::Take,
        (Standing::Durable | Standing::Unproven, Found::Unsupported) => Verdict::Refuse,
        (Standing::Durable | Standing::Unproven, Found::Unreadable)
        | (
            Standing::Durable,
            Found::Stale
            | Found::DamagedBody
            | Found::DamagedHeader
            | Found::Hole
            | Found::Blank
            | Found::Leftover
            | Found::EndOfFile,
        ) => Verdict::Corrupt,
        (Standing::Unproven, Found::Stale | Found::DamagedBody | Found::DamagedHeader | Found::Hole) => {
            Verdict::Cut
        }
        (Standing::Unproven, Found::Blank | Found::Leftover | Found::EndOfFile) => Verdict::End,
    }
}

/// Chooses the watermark slot; `None` if the segment is corrupt.
pub fn decide_slots(even: Option<Slot>, odd: Option<Slot>) -> Option<Slot> {
    match (even, odd) {
        (Some(even), Some(odd)) => Some(if even.number > odd.number { even } else { odd }),
        (Some(slot), None) | (None, Some(slot)) => Some(slot),
        (None, None) => None,
    }
}

/// The decision about a segment's header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HeaderVerdict {
    Use(SegmentHeader),
    RefuseVersion(u32),
    /// Refuse: it belongs to another cluster.
    OtherCluster,
    /// Refuse: it belongs to another group.
    OtherGroup,
    Corrupt(&'static str),
}

/// Decides about a segment's header. `seq` is the number in the file's name.
pub fn decide_header(
    found: HeaderFound,
    seq: u64,
    file_bytes: u64,
    cluster_id: ClusterId,
    group: GroupId,
) -> HeaderVerdict {
    match found {
        HeaderFound::UnknownVersion(version) => HeaderVerdict::RefuseVersion(version),
        HeaderFound::Damaged => HeaderVerdict::Corrupt("the header is damaged"),
        HeaderFound::Good(header) if header.cluster_id != cluster_id => HeaderVerdict::OtherCluster,
        HeaderFound::Good(header) if header.group != group => HeaderVerdict::OtherGroup,
        HeaderFound::Good(header) if header.seq != seq => {
            HeaderVerdict::Corrupt("the header's number does not match the file's name")
        }
        HeaderFound::Good(header) if file_bytes < header.segment_bytes => {
            HeaderVerdict::Corrupt("the file is shorter than its header says")
        }
        HeaderFound::Good(header) => HeaderVerdict::Use(header),
    }
}
