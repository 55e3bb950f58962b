//! The format of a key filter, which says for each *part* of a segment or an archive file whether it can have a key.
//!
//! A part has a split block Bloom filter with 16 bits for each key. About one part in 700 is read in vain. The keys are divided among 16
//! *rows* of equal size, and each row lists all parts. So a search reads only one row.

use tercet_core::base::bytes::ByteReader;
use tercet_core::base::checksum::{crc32, mix64};
use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::base::layout::layout;
use twox_hash::XxHash3_64;

pub(super) const ROWS: usize = 16;
const BLOCK_BYTES: usize = 32;
/// A part has one block in each row for this many keys.
const KEYS_PER_BLOCK: usize = 16 * ROWS;

layout! {
    /// The parts follow, each with its blocks of 32 bytes.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct KeyRow [magic b"TERCKEY\0", version 1] {
        /// The last number in the name of the file.
        pub source_id: u64;
        /// The number of the row, from 0.
        pub number: u32;
        /// CRC32 of the parts.
        pub parts_crc: u32;
    }
}

layout! {
    /// A part begins where the part before it ends.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
    pub struct KeyPart {
        /// The offset after its last event.
        pub next_offset: Offset;
        /// The entry after its last one. 0 in the archive.
        pub next_index: LogIndex;
        /// Where that entry begins in the segment. 0 in the archive.
        pub next_position: u64;
        /// The number of its blocks in each row. 0: it has no key.
        pub blocks: u32;
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyHash(u64);

impl KeyHash {
    /// Filters are stored, so this function must never change.
    #[inline]
    pub fn of(key: &[u8]) -> Self {
        Self(XxHash3_64::oneshot(key))
    }

    pub(super) const fn row(self) -> usize {
        (self.0 >> 60) as usize
    }

    const fn block(self, blocks: u32) -> usize {
        (((self.0 & 0xffff_ffff) * blocks as u64) >> 32) as usize
    }

    /// One bit in each 32-bit word of a block.
    #[inline]
    fn bits(self) -> [u32; BLOCK_BYTES / 4] {
        let mixed = mix64(self.0);
        std::array::from_fn(|word| 1 << ((mixed >> (5 * word)) & 31))
    }
}

/// What a filter says of one part.
#[derive(Clone, Copy, Debug)]
pub struct Verdict {
    pub part: KeyPart,
    pub may_have_key: bool,
}

/// `None`: the parts are not valid.
fn judge_parts(parts: &[u8], hash: KeyHash) -> Option<Vec<Verdict>> {
    let mut reader = ByteReader::new(parts);
    let mut verdicts = Vec::new();
    let bits = hash.bits();
    while reader.left() > 0 {
        let part = KeyPart::parse(&mut reader).ok()?;
        let (blocks, _) = reader.take(part.blocks as usize * BLOCK_BYTES).ok()?.as_chunks::<BLOCK_BYTES>();
        let may_have_key = blocks.get(hash.block(part.blocks)).is_some_and(|block| {
            block.as_chunks().0.iter().zip(bits).all(|(word, bit)| u32::from_le_bytes(*word) & bit != 0)
        });
        verdicts.push(Verdict { part, may_have_key });
    }
    Some(verdicts)
}

/// `None`: the row is damaged, or belongs to another filter.
pub(super) fn judge_row(row: &[u8], source_id: u64, hash: KeyHash) -> Option<Vec<Verdict>> {
    let mut reader = ByteReader::new(row);
    let header = KeyRow::parse(&mut reader).ok()?;
    let parts = reader.rest();
    let expected = KeyRow { source_id, number: hash.row() as u32, parts_crc: crc32(parts) };
    (header == expected).then(|| judge_parts(parts, hash)).flatten()
}

/// A filter that is being made.
#[derive(Default)]
pub struct FilterDraft {
    /// The finished parts.
    rows: [Vec<u8>; ROWS],
    /// The keys and the size of the open part.
    hashes: Vec<KeyHash>,
    open_bytes: u64,
    /// The end of all that was added.
    end: KeyPart,
}

impl FilterDraft {
    pub fn starting_at(start: KeyPart) -> Self {
        Self { end: start, ..Self::default() }
    }

    pub const fn end(&self) -> KeyPart {
        self.end
    }

    #[inline]
    pub fn add_key(&mut self, key: &[u8]) {
        self.hashes.push(KeyHash::of(key));
    }

    /// All keys before `end` are added, and their events have `bytes` more. The open part ends when it has `part_bytes`.
    #[inline]
    pub fn advance(&mut self, end: KeyPart, bytes: u64, part_bytes: u64) {
        assert!(end.next_offset >= self.end.next_offset, "a filter has its parts in order");
        self.end = end;
        self.open_bytes += bytes;
        if self.open_bytes >= part_bytes {
            self.end_part();
        }
    }

    /// Adds a whole part.
    pub fn add_part(&mut self, end: KeyPart, hashes: Vec<KeyHash>) {
        assert!(self.hashes.is_empty(), "no part is open");
        self.hashes = hashes;
        self.advance(end, 0, 0);
    }

    fn end_part(&mut self) {
        let blocks = self.hashes.len().div_ceil(KEYS_PER_BLOCK) as u32;
        let header = KeyPart { blocks, ..self.end }.encode();
        let start = self.rows[0].len() + header.len();
        for row in &mut self.rows {
            row.extend(header);
            row.resize(start + blocks as usize * BLOCK_BYTES, 0);
        }
        for hash in self.hashes.drain(..) {
            let block = &mut self.rows[hash.row()][start + hash.block(blocks) * BLOCK_BYTES..][..BLOCK_BYTES];
            for (word, bit) in block.as_chunks_mut().0.iter_mut().zip(hash.bits()) {
                *word = (u32::from_le_bytes(*word) | bit).to_le_bytes();
            }
        }
        self.open_bytes = 0;
    }

    /// Judges the finished parts.
    pub fn judge(&self, hash: KeyHash) -> Vec<Verdict> {
        judge_parts(&self.rows[hash.row()], hash).expect("these parts were just encoded")
    }

    /// Ends the open part, and returns the bytes of the file.
    pub(super) fn encode(&mut self, source_id: u64) -> Vec<u8> {
        self.end_part();
        let mut bytes = Vec::with_capacity(ROWS * (KeyRow::BYTES + self.rows[0].len()));
        for (number, parts) in (0..).zip(&self.rows) {
            bytes.extend(KeyRow { source_id, number, parts_crc: crc32(parts) }.encode());
            bytes.extend(parts);
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::{FilterDraft, KeyHash, KeyPart, Offset, ROWS, judge_row};

    /// Key n is in part n / 2000.
    fn encode_filter() -> Vec<u8> {
        let mut draft = FilterDraft::default();
        for number in 0..20_000 {
            draft.add_key(format!("order-{number}").as_bytes());
            draft.advance(KeyPart { next_offset: Offset(number + 2), ..KeyPart::default() }, 1, 2000);
        }
        draft.encode(7)
    }

    fn find_parts(file: &[u8], source_id: u64, key: &str) -> Option<Vec<usize>> {
        let hash = KeyHash::of(key.as_bytes());
        let verdicts = judge_row(file.chunks(file.len() / ROWS).nth(hash.row())?, source_id, hash)?;
        Some((0..verdicts.len()).filter(|place| verdicts[*place].may_have_key).collect())
    }

    #[test]
    fn filter_finds_each_key_and_few_others() {
        let file = encode_filter();
        let mut in_vain = 0;
        for number in (0..20_000).step_by(7) {
            let parts = find_parts(&file, 7, &format!("order-{number}")).unwrap();
            assert!(parts.contains(&(number / 2000)), "{number}");
            in_vain += parts.len() - 1;
        }
        assert!(in_vain < 9 * 20_000 / 7 / 400, "{in_vain}");
    }

    #[test]
    fn damaged_or_foreign_row_is_refused() {
        let mut file = encode_filter();
        assert_eq!(find_parts(&file, 8, "order-1"), None);
        let middle = (2 * KeyHash::of(b"order-1").row() + 1) * file.len() / ROWS / 2;
        file[middle] ^= 1;
        assert_eq!(find_parts(&file, 7, "order-1"), None);
    }

    #[test]
    fn stored_filters_never_change() {
        assert_eq!(tercet_core::base::checksum::hash64(0, &encode_filter()), 10_900_447_543_803_762_913);
    }
}
