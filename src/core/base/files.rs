//! Reads the small files that a running program reloads, and writes small files that must survive a power cut.

use std::io::Read as _;
use std::io::Write;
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

/// Reads a file or a pipe that must be small.
///
/// # Errors
/// It has more bytes, or can't be read.
pub fn read_at_most(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if fs::File::open(path)?.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            format!("it has over {bytes_max} bytes; check the path"),
        ));
    }
    Ok(bytes)
}

/// Makes it durable that this name exists, or that it doesn't.
///
/// # Errors
/// The directory can't be opened, or the disk fails.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    fs::File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

/// Like [`fs::write`], and flushes the file and its name.
///
/// # Errors
/// The file can't be written.
pub fn write_durably(path: &Path, contents: impl AsRef<[u8]>) -> io::Result<()> {
    let mut file = fs::File::create(path)?;
    file.write_all(contents.as_ref())?;
    file.sync_all()?;
    sync_parent(path)
}

/// Like [`fs::create_dir_all`], and flushes the new names.
///
/// # Errors
/// A directory can't be created.
pub fn create_dir_durably(dir: &Path) -> io::Result<()> {
    let new = Vec::from_iter(dir.ancestors().take_while(|dir| !dir.as_os_str().is_empty() && !dir.exists()));
    fs::create_dir_all(dir)?;
    new.into_iter().try_for_each(sync_parent)
}
