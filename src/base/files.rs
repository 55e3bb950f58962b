//! Reads the small files that a running program reloads: settings, certificates and keys.

use std::path::Path;
use std::{fs, io};

/// A larger file means a wrong path: settings, certificates and keys are much smaller.
const BYTES_MAX: u64 = 4 << 20;

/// Reads a small regular file. A pipe or a device could block the program, and has another content the next time.
///
/// # Errors
/// It isn't a regular file, is too large, or can't be read.
pub fn read_regular_file(path: &Path) -> io::Result<Vec<u8>> {
    let metadata = fs::metadata(path)?;
    let kind = metadata.file_type();
    // For a directory, `fs::read` returns the system's own error.
    if !kind.is_file() && !kind.is_dir() {
        let problem = "it is a pipe or a device, which can't be read again later; use a regular file";
        return Err(io::Error::other(problem));
    }
    if kind.is_file() && metadata.len() > BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, "it has over 4 MiB; check the path"));
    }
    fs::read(path)
}
