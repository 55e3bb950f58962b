//! Fills files with zeros, so that later writes only overwrite.
//!
//! Allocating the space is not enough: the first write to a block makes its sync wait for the file system's journal.
//!
//! The log prepares new segments this way, and `store/purge.rs` overwrites erased events. The functions here flush nothing.

use std::io::IoSlice;

use super::disk::{DiskError, DiskFile};

/// Bytes of the next segment that one step fills.
pub const PREPARE_SLICE_BYTES: u64 = 256 << 10;

const ZEROS_BYTES: usize = 64 << 10;
pub(super) static ZEROS: [u8; ZEROS_BYTES] = [0; ZEROS_BYTES];
const ZEROS_COUNT: usize = PREPARE_SLICE_BYTES as usize / ZEROS_BYTES;

/// Writes one slice of zeros, at most [`PREPARE_SLICE_BYTES`], and starts its writeback.
pub(super) fn write_zeros<F: DiskFile>(file: &F, position: u64, len: u64) -> Result<(), DiskError> {
    let mut parts = [IoSlice::new(&ZEROS); ZEROS_COUNT];
    let mut left = len as usize;
    for part in &mut parts {
        let take = left.min(ZEROS_BYTES);
        *part = IoSlice::new(&ZEROS[..take]);
        left -= take;
    }
    file.write_at(&parts, position)?;
    file.start_writeback(position, len);
    Ok(())
}

pub(super) fn fill_with_zeros<F: DiskFile>(file: &F, from: u64, end: u64) -> Result<(), DiskError> {
    let mut position = from;
    while position < end {
        let slice = PREPARE_SLICE_BYTES.min(end - position);
        write_zeros(file, position, slice)?;
        position += slice;
    }
    Ok(())
}
