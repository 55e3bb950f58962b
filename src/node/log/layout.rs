//! The header and the watermark slots of a segment file, and the names of all files. `docs/internals/PROTOCOL.md` has their positions.
//!
//! This file only encodes and decodes. A segment has two slots, which are written alternately, so a torn write leaves one intact.

use std::path::{Path, PathBuf};

use tercet_core::base::bytes::ByteReader;
use tercet_core::base::ids::{COUNTER_MAX, ClusterId, EntryId, GroupId, LogIndex, Offset, Term};
use tercet_core::base::layout::{LayoutError, layout};
use tercet_core::entry::ENTRY_BYTES_MIN;

/// Size of the header's block, and of each slot's block.
pub const BLOCK_BYTES: u64 = 4096;
pub const ENTRIES_POSITION: u64 = 3 * BLOCK_BYTES;
pub const SEGMENT_VERSION: u32 = 1;

const FLAG_SEALED: u32 = 1;
const FLAG_CLEAN: u32 = 2;

pub const HEADER_BYTES: usize = SegmentHeader::BYTES;
pub const SLOT_BYTES: usize = WatermarkSlot::BYTES;
const _: () = assert!(ENTRIES_POSITION.is_multiple_of(8));

layout! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct SegmentHeader [magic b"TERCSEG\0", version SEGMENT_VERSION] {
        /// Always 0.
        pub group: GroupId;
        /// The file held an older, trimmed segment. Then old entries may follow the last one; all of them have lower indexes.
        pub recycled: bool, reserved 1;
        /// As in the identity.
        pub cluster_id: ClusterId;
        /// Number of the file, as in its name. Later segments supersede earlier ones from their `base_index` on.
        pub seq: u64, to COUNTER_MAX;
        /// Number of truncations before this file. Only for diagnosis.
        pub generation: u64;
        /// Index of the first entry in this file.
        pub base_index: LogIndex, from 1;
        /// Offset of the first event at or after `base_index`.
        pub base_offset: Offset;
        /// Chain value of the entry before `base_index`.
        pub base_chain: u64;
        /// Term of that entry.
        pub base_term: Term;
        /// Length of the file.
        pub segment_bytes: u64, from ENTRIES_POSITION, reserved 4;
    }
}

layout! {
    /// The bytes of a [`Slot`].
    pub(super) struct WatermarkSlot [magic b"TCWM"] {
        /// 1: sealed, it takes no more entries; 2: clean, the log was closed and nothing was written after `end_position`.
        flags: u32, to FLAG_SEALED | FLAG_CLEAN;
        /// Its parity chooses the block.
        number: u64, to COUNTER_MAX;
        /// Last durable index; `base_index` - 1 if there is none in this file.
        flushed_index: LogIndex;
        /// Where that entry ends.
        end_position: u64;
        /// Its chain value.
        chain: u64;
        /// A lower bound of the commit index.
        commit_hint: LogIndex;
        /// Number of the next segment if this one is sealed, otherwise 0.
        next_seq: u64, to COUNTER_MAX, reserved 4;
    }
}

/// The result of decoding a header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HeaderFound {
    Good(SegmentHeader),
    /// Intact, but written by a newer build.
    UnknownVersion(u32),
    Damaged,
}

impl SegmentHeader {
    /// Id of the entry before the first one in this file.
    pub const fn base_id(&self) -> EntryId {
        EntryId::new(self.base_term, self.base_index.prev())
    }

    /// Decodes a header. Accepts any input.
    pub fn decode(bytes: &[u8]) -> HeaderFound {
        match Self::parse(&mut ByteReader::new(bytes)) {
            Ok(header) => HeaderFound::Good(header),
            Err(LayoutError::UnknownVersion(version)) => HeaderFound::UnknownVersion(version),
            Err(_) => HeaderFound::Damaged,
        }
    }
}

/// The durable watermark of one segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Slot {
    /// Counts the slots written to this file. The higher number is used; its parity selects the block.
    pub number: u64,
    /// Last durable index when the slot was written; `base_index - 1` if there is none in this file.
    pub flushed_index: LogIndex,
    /// Where that entry ends.
    pub end_position: u64,
    /// Its chain value.
    pub chain: u64,
    /// A lower bound of the commit index. It may exceed the end of the log.
    pub commit_hint: LogIndex,
    /// Number of the next segment file, if this one is sealed (accepts no more entries).
    pub next_seq: Option<u64>,
    /// The log was closed, and nothing was written after `end_position`.
    pub clean: bool,
}

impl Slot {
    pub const fn position_of(number: u64) -> u64 {
        BLOCK_BYTES * (1 + number % 2)
    }

    pub fn encode(&self) -> [u8; SLOT_BYTES] {
        let Self { number, flushed_index, end_position, chain, commit_hint, next_seq, clean } = *self;
        let flags = next_seq.map_or(0, |_| FLAG_SEALED) | if clean { FLAG_CLEAN } else { 0 };
        let next_seq = next_seq.unwrap_or(0);
        WatermarkSlot { flags, number, flushed_index, end_position, chain, commit_hint, next_seq }.encode()
    }

    /// Decodes a slot; `None` if it is damaged.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let WatermarkSlot { flags, number, flushed_index, end_position, chain, commit_hint, next_seq } =
            WatermarkSlot::parse(&mut ByteReader::new(bytes)).ok()?;
        let is_sealed = flags & FLAG_SEALED != 0;
        let clean = flags & FLAG_CLEAN != 0;
        let is_valid = is_sealed || next_seq == 0;
        let next_seq = is_sealed.then_some(next_seq);
        is_valid.then_some(Self { number, flushed_index, end_position, chain, commit_hint, next_seq, clean })
    }

    /// Whether the slot is possible in a segment with this header. Its end must lie inside the file, and its entries
    /// must fit before that end. Any other slot was written for another file, even if its checksum is correct.
    pub const fn fits(&self, header: &SegmentHeader) -> bool {
        let before = header.base_index.prev();
        self.end_position >= ENTRIES_POSITION
            && self.end_position <= header.segment_bytes
            && self.flushed_index.0 >= before.0
            && self.flushed_index.since(before)
                <= (self.end_position - ENTRIES_POSITION) / ENTRY_BYTES_MIN as u64
    }

    /// The first slot of a new segment.
    pub const fn fresh(header: &SegmentHeader, commit_hint: LogIndex) -> Self {
        Self {
            number: 1,
            flushed_index: header.base_index.prev(),
            end_position: ENTRIES_POSITION,
            chain: header.base_chain,
            commit_hint,
            next_seq: None,
            clean: false,
        }
    }
}

/// Encodes the first 12 KiB of a new segment: the header and both slots.
pub fn encode_head(header: &SegmentHeader, slot: &Slot) -> Vec<u8> {
    let mut head = vec![0; ENTRIES_POSITION as usize];
    head[..HEADER_BYTES].copy_from_slice(&header.encode());
    for number in [slot.number - 1, slot.number] {
        let at = Slot::position_of(number) as usize;
        head[at..at + SLOT_BYTES].copy_from_slice(&Slot { number, ..*slot }.encode());
    }
    head
}

/// Path of a group's log: `group-0` and so on in the data directory.
pub fn group_dir(data_dir: &Path, group: GroupId) -> PathBuf {
    data_dir.join(format!("group-{}", group.0))
}

/// File name of a segment: `seg-<16 hexadecimal digits>.log`.
pub fn segment_name(seq: u64) -> String {
    format!("seg-{seq:016x}.log")
}

pub fn parse_segment_name(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("seg-")?.strip_suffix(".log")?;
    let seq = u64::from_str_radix(digits, 16).ok()?;
    (segment_name(seq) == name).then_some(seq)
}

/// File name of a trimmed segment that waits to be recycled: `free-<16 hexadecimal digits>`.
pub fn free_name(seq: u64) -> String {
    format!("free-{seq:016x}")
}

pub fn parse_free_name(name: &str) -> Option<u64> {
    let seq = u64::from_str_radix(name.strip_prefix("free-")?, 16).ok()?;
    (free_name(seq) == name).then_some(seq)
}

/// The next segment, in preparation.
pub const SPARE_NAME: &str = "spare";
/// The mapped tail.
pub const TAIL_NAME: &str = "tail";
/// The new copy of a damaged segment during a repair.
pub const REPAIR_NAME: &str = "mend";
/// The lock file in the data directory.
pub const LOCK_NAME: &str = "lock";
/// The identity file in the data directory.
pub const IDENTITY_NAME: &str = "identity";
/// The identity during `format`.
pub const IDENTITY_TEMPORARY: &str = "identity.tmp";
/// The hard state file in the data directory.
pub const HARD_STATE_NAME: &str = "hard_state";
/// The file with the last known addresses in the data directory.
pub const ADDRESSES_NAME: &str = "addresses";
/// The directory of the archive, beside the segments.
pub const ARCHIVE_NAME: &str = "archive";
/// A backup copies its archive after its log, perhaps under later rules. This file of the archive has those rules, and their CRC32.
pub const RULES_NAME: &str = "rules";
/// Release 0.5 has this directory, with an empty file (a *mark*) for each archive file that was not copied in by hand.
pub const MARKS_NAME: &str = "marks";
/// Shows at which event a service has ended the process.
pub const SERVICE_NAME: &str = "service";
/// The file in which the tables note the event that they apply.
pub const TABLES_NAME: &str = "tables";
/// The directory in which release 0.6 kept a node's own snapshots of the service.
pub const OWN_SNAPSHOTS_NAME: &str = "snapshots";

/// Whether this name beside the segments is that of the archive, or of its finished or unfinished marks.
pub fn belongs_to_archive(name: &str) -> bool {
    name == ARCHIVE_NAME || name.starts_with(MARKS_NAME)
}

#[cfg(test)]
mod tests {
    use tercet_core::base::checksum::crc32;
    use tercet_core::base::ids::{ClusterId, GroupId, LogIndex, Offset, Term};

    use super::{
        ENTRIES_POSITION, HEADER_BYTES, HeaderFound, SEGMENT_VERSION, SLOT_BYTES, SegmentHeader, Slot,
        parse_segment_name, segment_name,
    };

    const HEADER: SegmentHeader = SegmentHeader {
        cluster_id: ClusterId(7),
        group: GroupId(0),
        seq: 3,
        generation: 2,
        base_index: LogIndex(10),
        base_offset: Offset(100),
        base_chain: 0xdead_beef,
        base_term: Term(4),
        segment_bytes: 8 << 20,
        recycled: true,
    };

    #[test]
    fn header_decodes_and_detects_bit_flips() {
        let bytes = HEADER.encode();
        assert_eq!(SegmentHeader::decode(&bytes), HeaderFound::Good(HEADER));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(SegmentHeader::decode(&flipped), HeaderFound::Damaged, "bit {bit}");
        }
        let mut newer = bytes;
        newer[8] = SEGMENT_VERSION as u8 + 1;
        let crc = crc32(&newer[..HEADER_BYTES - 4]).to_le_bytes();
        newer[HEADER_BYTES - 4..].copy_from_slice(&crc);
        assert_eq!(SegmentHeader::decode(&newer), HeaderFound::UnknownVersion(SEGMENT_VERSION + 1));
        assert_eq!(SegmentHeader::decode(&bytes[..95]), HeaderFound::Damaged);
    }

    #[test]
    fn slot_decodes_and_detects_bit_flips() {
        let slot = Slot {
            number: 9,
            next_seq: Some(4),
            clean: true,
            flushed_index: LogIndex(12),
            ..Slot::fresh(&HEADER, LogIndex(11))
        };
        let bytes = slot.encode();
        assert_eq!(Slot::decode(&bytes), Some(slot));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Slot::decode(&flipped), None, "bit {bit}");
        }
    }

    #[test]
    fn slot_outside_its_segment_is_rejected() {
        let fresh = Slot::fresh(&HEADER, LogIndex(0));
        assert!(fresh.fits(&HEADER));
        let three = Slot { flushed_index: LogIndex(12), end_position: ENTRIES_POSITION + 3 * 96, ..fresh };
        assert!(three.fits(&HEADER));
        assert!(
            !Slot { end_position: three.end_position - 8, ..three }.fits(&HEADER),
            "too short for three entries"
        );
        assert!(!Slot { flushed_index: LogIndex(8), ..fresh }.fits(&HEADER), "before the segment");
        assert!(!Slot { end_position: ENTRIES_POSITION - 8, ..fresh }.fits(&HEADER));
        let last = Slot { end_position: HEADER.segment_bytes, ..three };
        assert!(last.fits(&HEADER));
        // Found by fuzzing: a scan up to this position would never end.
        assert!(!Slot { end_position: HEADER.segment_bytes + 8, ..three }.fits(&HEADER));
        assert!(!Slot { end_position: u64::MAX, ..three }.fits(&HEADER));
    }

    #[test]
    fn reserved_bytes_must_be_zero() {
        let summed = |bytes: &[u8], at: usize, crc_at: usize| {
            let mut bytes = bytes.to_vec();
            bytes[at] ^= 1;
            let crc = crc32(&bytes[..crc_at]).to_le_bytes();
            bytes[crc_at..].copy_from_slice(&crc);
            bytes
        };
        for at in [15, 88, 91] {
            let header = summed(&HEADER.encode(), at, HEADER_BYTES - 4);
            assert_eq!(SegmentHeader::decode(&header), HeaderFound::Damaged, "byte {at}");
        }
        let slot = Slot::fresh(&HEADER, LogIndex(0)).encode();
        for at in [48, 56, 59] {
            assert_eq!(Slot::decode(&summed(&slot, at, SLOT_BYTES - 4)), None, "byte {at}");
        }
    }

    #[test]
    fn only_exact_segment_names_parse() {
        assert_eq!(parse_segment_name(&segment_name(0xab)), Some(0xab));
        for name in
            ["seg-1.log", "seg-00000000000000AB.log", "seg-00000000000000ab.log.tmp", "spare", "seg-.log"]
        {
            assert_eq!(parse_segment_name(name), None, "{name}");
        }
    }
}
