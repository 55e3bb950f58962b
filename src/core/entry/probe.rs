//! Examines the bytes at a position of a segment, for recovery.
//!
//! Recovery must distinguish the end of the log, damage, and an entry from a newer build. This file only classifies the bytes that it
//! gets. The caller reads the file, and decides what to cut off or repair.

use super::error::EntryError;
use super::header::EntryHeader;
use super::view::EntryView;

/// The result of [`probe`]. Recovery decides by it (rule 11).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Probe<'a> {
    /// The first eight bytes are zero: nothing was written here. This is the end of the log.
    Zero,
    /// An undamaged entry. In a recycled segment it may be stale: the caller must compare its index and previous
    /// chain value.
    Intact(EntryView<'a>),
    /// A valid header of an entry that is longer than the input. Read more bytes. If there are none, treat it as
    /// [`Probe::DamagedBody`].
    Partial(EntryHeader),
    /// A valid header, but a damaged body, padding or trailer: a torn write or corruption. The header proves that an
    /// entry was here, so it counts for the unconfirmed tail.
    DamagedBody(EntryHeader, EntryError),
    /// Not zero and no valid header, or fewer than [`EntryHeader::BYTES`] bytes.
    DamagedHeader(EntryError),
    /// An undamaged entry from a newer build. The node must not change the file: it halts and reports it (rule 16).
    Unsupported(EntryError),
}

/// Examines the start of `bytes`: a segment from some position to its end, or at least [`EntryHeader::BYTES`] of it.
pub fn probe(bytes: &[u8]) -> Probe<'_> {
    if bytes.iter().take(8).all(|&byte| byte == 0) {
        return Probe::Zero;
    }
    let header = match EntryHeader::decode(bytes) {
        Ok(header) => header,
        Err(error) if error.is_unsupported() => return Probe::Unsupported(error),
        Err(error) => return Probe::DamagedHeader(error),
    };
    if bytes.len() < header.total_bytes as usize {
        return Probe::Partial(header);
    }
    match EntryView::parse_with_header(header, bytes) {
        Ok((view, _)) => Probe::Intact(view),
        Err(error) => Probe::DamagedBody(header, error),
    }
}
