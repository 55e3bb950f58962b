//! Corrects lengths, checksums and links in mutated bytes, so that decoders get past those checks.

use tercet::base::checksum::{crc32, crc32_of};
use tercet::base::ids::{LogIndex, Term};
use tercet::entry::{ENTRY_BYTES_MIN, EntryHeader, TRAILER_BYTES, TRAILER_MAGIC, chain64};
use tercet::protocol::frame::FRAME_HEADER_BYTES;

/// The corrections that an input gets before a decoder reads it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Form {
    Raw,
    /// Correct lengths and checksums.
    Summed,
    /// Like `Summed`, and each entry continues the one before: index, offset and previous chain.
    Linked,
}

pub const FORMS: [Form; 3] = [Form::Raw, Form::Summed, Form::Linked];

pub fn read_u32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap())
}

/// Returns zero if the bytes end before.
pub fn read_u64(bytes: &[u8], at: usize) -> u64 {
    bytes.get(at..at + 8).map_or(0, |bytes| u64::from_le_bytes(bytes.try_into().unwrap()))
}

/// Writes the CRC32 of `bytes[..at]` at `at`.
pub fn write_crc(bytes: &mut [u8], at: usize) {
    let crc = crc32(&bytes[..at]).to_le_bytes();
    bytes[at..at + 4].copy_from_slice(&crc);
}

/// Makes a valid frame of the bytes: length, length of the fixed part, entries in the tail, checksum.
pub fn fix_frame(bytes: &mut Vec<u8>, form: Form) {
    if form == Form::Raw {
        return;
    }
    bytes.resize(bytes.len().max(FRAME_HEADER_BYTES), 0);
    let len = bytes.len();
    bytes[..4].copy_from_slice(&(len as u32).to_le_bytes());
    let fixed = (read_u32(bytes, 8) as usize).min(len - FRAME_HEADER_BYTES);
    bytes[8..12].copy_from_slice(&(fixed as u32).to_le_bytes());
    fix_entries(&mut bytes[FRAME_HEADER_BYTES + fixed..], form);
    let crc = crc32_of(&[&bytes[..12], &[0; 4], &bytes[16..FRAME_HEADER_BYTES + fixed]]);
    bytes[12..16].copy_from_slice(&crc.to_le_bytes());
}

/// Corrects the checksums of the frames of a stream. Lengths stay as they are; an invalid length ends the work.
pub fn fix_stream(bytes: &mut [u8]) {
    let mut at = 0;
    while bytes.len() - at >= FRAME_HEADER_BYTES {
        let len = read_u32(bytes, at) as usize;
        let fixed = read_u32(bytes, at + 8) as usize;
        let Some(frame) = len.checked_add(at).and_then(|end| bytes.get_mut(at..end)) else { return };
        if len < FRAME_HEADER_BYTES || fixed > len - FRAME_HEADER_BYTES {
            return;
        }
        let crc = crc32_of(&[&frame[..12], &[0; 4], &frame[16..FRAME_HEADER_BYTES + fixed]]);
        frame[12..16].copy_from_slice(&crc.to_le_bytes());
        at += len;
    }
}

/// Corrects consecutive entries, up to the first with an invalid length.
pub fn fix_entries(bytes: &mut [u8], form: Form) {
    let mut before: Option<(u64, u64, u64)> = None;
    let mut at = 0;
    while form != Form::Raw && bytes.len() - at >= EntryHeader::BYTES {
        let rest = &mut bytes[at..];
        if rest[..8] == [0; 8] {
            return;
        }
        let total = read_u32(rest, 8) as usize;
        let body = read_u32(rest, 12) as usize;
        let body_end = EntryHeader::BYTES + body.next_multiple_of(8);
        let is_complete =
            total >= ENTRY_BYTES_MIN && total <= rest.len() && body_end + TRAILER_BYTES == total;
        if is_complete {
            let crc = crc32(&rest[EntryHeader::BYTES..body_end]).to_le_bytes();
            rest[72..76].copy_from_slice(&crc);
        }
        if let Some((index, offset, chain)) = before.filter(|_| form == Form::Linked) {
            rest[24..32].copy_from_slice(&index.to_le_bytes());
            rest[32..40].copy_from_slice(&chain.to_le_bytes());
            rest[40..48].copy_from_slice(&offset.to_le_bytes());
        }
        write_crc(rest, 76);
        if !is_complete {
            return;
        }
        let term = Term(read_u64(rest, 16));
        let index = LogIndex(read_u64(rest, 24));
        let chain = chain64(read_u64(rest, 32), term, index, read_u32(rest, 76), read_u32(rest, 72));
        rest[body_end..body_end + 8].copy_from_slice(&chain.to_le_bytes());
        rest[body_end + 8..body_end + 12].copy_from_slice(&(total as u32).to_le_bytes());
        rest[body_end + 12..total].copy_from_slice(&TRAILER_MAGIC.to_le_bytes());
        let offset = read_u64(rest, 40).wrapping_add(u64::from(read_u32(rest, 64)));
        before = Some((index.0.wrapping_add(1), offset, chain));
        at += total;
    }
}
