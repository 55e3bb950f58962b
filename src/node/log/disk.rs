//! The disk interface of the log and the archive, with its errors, file locks and mappings.
//!
//! The interface consists of traits, so that tests can inject disk faults. `real_disk.rs` implements them for a node, and the simulator
//! has its own disk. The caller chooses which files change.
//!
//! Implementations retry only short writes and interrupted calls. A failed [`DiskFile::sync_data`] is final (PITFALLS
//! 55): the caller must treat the written data as lost and must not sync again.

use std::fmt;
use std::io::{self, IoSlice};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use memmap2::{Advice, MmapRaw};
use rustix::io::Errno;

/// Kinds of disk errors. `tercet status` receives the numbers of the first three.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskErrorKind {
    /// No space left, the quota is exhausted, or the process may not write larger files.
    Full = 1,
    TooManyOpenFiles = 2,
    PermissionDenied = 3,
    /// The file system is mounted read-only.
    ReadOnly,
    /// Another process holds the lock.
    Locked,
    /// No such file or directory.
    NotFound,
    Exists,
    /// A part of the path is not a directory.
    NotADirectory,
    /// A directory or a special file has the name of a regular file.
    SpecialFile,
    /// The store of a backup has failed.
    Unreachable,
    /// Any other error, including a failing device.
    Io,
}

impl DiskErrorKind {
    /// Whether the system refused the call although the disk works. A later retry may succeed.
    pub const fn is_refusal(self) -> bool {
        matches!(self, Self::Full | Self::TooManyOpenFiles | Self::PermissionDenied | Self::Unreachable)
    }

    /// Short text for messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Full => "disk full",
            Self::TooManyOpenFiles => "too many open files",
            Self::PermissionDenied => "permission denied",
            _ => "disk error",
        }
    }
}

/// A failed operation and its file.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot {operation} {}: {}{source}{}",
    path.display(),
    explain_size_limit(source),
    explain_permission(path, source)
)]
pub struct DiskError {
    /// The verb: "open", "write", "sync" and so on.
    pub operation: &'static str,
    pub path: PathBuf,
    pub source: io::Error,
}

impl Clone for DiskError {
    fn clone(&self) -> Self {
        let kind = || io::Error::from(self.source.kind());
        let source = self.source.raw_os_error().map_or_else(kind, io::Error::from_raw_os_error);
        Self { operation: self.operation, path: self.path.clone(), source }
    }
}

/// The system's text for this error is only 'File too large'.
fn explain_size_limit(source: &io::Error) -> &'static str {
    if is_size_limit(source) { "file size limit reached (`ulimit -f`): " } else { "" }
}

/// `RLIMIT_FSIZE`, or the limit of the file system.
fn is_size_limit(source: &io::Error) -> bool {
    Errno::from_io_error(source) == Some(Errno::FBIG)
}

/// Whose file it is, if another user tries to use it.
fn explain_permission(path: &Path, error: &io::Error) -> String {
    let user = rustix::process::geteuid().as_raw();
    let owner = path.ancestors().find_map(|path| std::fs::metadata(path).ok()).map(|found| found.uid());
    match owner.filter(|owner| error.kind() == io::ErrorKind::PermissionDenied && *owner != user) {
        Some(owner) => format!(
            "; it belongs to the user with id {owner}, and this process has id {user}: run it as the owner, or give the whole data \
             directory to {user}"
        ),
        None => String::new(),
    }
}

impl DiskError {
    pub fn new(operation: &'static str, path: &Path, source: io::Error) -> Self {
        Self { operation, path: path.to_owned(), source }
    }

    /// Whether the process, or the file system, allows no file of this size. The kind is `Full`.
    pub fn is_size_limit(&self) -> bool {
        is_size_limit(&self.source)
    }

    pub fn kind(&self) -> DiskErrorKind {
        if let Some(Errno::MFILE | Errno::NFILE) = Errno::from_io_error(&self.source) {
            return DiskErrorKind::TooManyOpenFiles;
        }
        if self.is_size_limit() {
            return DiskErrorKind::Full;
        }
        match self.source.kind() {
            // Errors of the system have a number. `RealDisk::open` makes this error itself.
            io::ErrorKind::InvalidInput if self.source.raw_os_error().is_none() => DiskErrorKind::SpecialFile,
            io::ErrorKind::NotConnected if self.source.raw_os_error().is_none() => DiskErrorKind::Unreachable,
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => DiskErrorKind::Full,
            io::ErrorKind::PermissionDenied => DiskErrorKind::PermissionDenied,
            io::ErrorKind::ReadOnlyFilesystem => DiskErrorKind::ReadOnly,
            io::ErrorKind::WouldBlock => DiskErrorKind::Locked,
            io::ErrorKind::NotFound => DiskErrorKind::NotFound,
            io::ErrorKind::AlreadyExists => DiskErrorKind::Exists,
            io::ErrorKind::NotADirectory => DiskErrorKind::NotADirectory,
            _ => DiskErrorKind::Io,
        }
    }
}

/// A held file lock. It is released when dropped, or when the process ends.
pub struct Lock {
    _held: Box<dyn Send>,
}

impl Lock {
    /// Wraps the value that holds the lock.
    pub fn new(held: impl Send + 'static) -> Self {
        Self { _held: Box::new(held) }
    }
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Lock")
    }
}

/// An open directory.
pub struct Directory {
    sync: Box<dyn Fn() -> Result<(), DiskError> + Send + Sync>,
}

impl Directory {
    pub fn new(sync: impl Fn() -> Result<(), DiskError> + Send + Sync + 'static) -> Self {
        Self { sync: Box::new(sync) }
    }

    /// Makes created, renamed and removed files in it durable (PITFALLS 56).
    ///
    /// # Errors
    /// Final, as for [`DiskFile::sync_data`].
    pub fn sync(&self) -> Result<(), DiskError> {
        (self.sync)()
    }
}

/// A read-only shared mapping of a whole file.
pub struct Mapping {
    raw: MmapRaw,
}

impl Mapping {
    /// Wraps a mapping made by the operating system.
    pub fn new(raw: MmapRaw) -> Self {
        Self { raw }
    }

    /// Reads `start..start + len` into memory, so that a bad sector is an error here and not a SIGBUS later. Needs
    /// `MADV_POPULATE_READ` (Linux 5.14); older kernels return `InvalidInput`.
    pub fn populate(&self, start: usize, len: usize) -> io::Result<()> {
        if start.checked_add(len).is_none_or(|end| end > self.raw.len()) {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
        }
        // Rounds down to a page of 4 KiB, because `madvise` needs an aligned address.
        let aligned = start & !4095;
        self.raw.advise_range(Advice::PopulateRead, aligned, len + (start - aligned))
    }

    /// The bytes `start..start + len`.
    ///
    /// # Safety
    /// While the slice exists, nobody may write these bytes of the file or truncate it. The log guarantees that for
    /// everything at or below a segment's published tail.
    ///
    /// # Panics
    /// When the range lies outside the mapping.
    pub unsafe fn bytes(&self, start: usize, len: usize) -> &[u8] {
        assert!(
            start.checked_add(len).is_some_and(|end| end <= self.raw.len()),
            "the range is outside the mapping"
        );
        // SAFETY: the range was checked against the mapping's length. The mapping lives as long as `self`. The caller
        // guarantees that the bytes do not change.
        unsafe { std::slice::from_raw_parts(self.raw.as_ptr().add(start), len) }
    }
}

impl fmt::Debug for Mapping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Mapping({} bytes)", self.raw.len())
    }
}

/// An open file. All calls take a position, so the writer and the readers can share one handle.
pub trait DiskFile: Send + Sync {
    /// Writes all parts in sequence, starting at `position`. Usually one system call; short writes are continued.
    ///
    /// # Errors
    /// Some or none of the bytes may have been written.
    fn write_at(&self, parts: &[IoSlice<'_>], position: u64) -> Result<(), DiskError>;

    /// Reads until `buf` is full or the file ends. Returns the number of bytes.
    fn read_at(&self, buf: &mut [u8], position: u64) -> Result<usize, DiskError>;

    /// Makes all written data durable (fdatasync).
    ///
    /// # Errors
    /// Final: all data written since the last sync counts as lost, even if a later sync succeeds.
    fn sync_data(&self) -> Result<(), DiskError>;

    /// Asks the system to start writing the range to the device. Does not wait.
    fn start_writeback(&self, position: u64, len: u64);

    /// Asks the system to drop the range from the page cache. Pages that the device doesn't have yet stay.
    fn drop_from_cache(&self, _position: u64, _len: u64) {}

    fn len_bytes(&self) -> Result<u64, DiskError>;

    /// Cuts the file, or extends it by allocated space. Durable once the file is synced.
    fn resize(&self, len: u64) -> Result<(), DiskError>;

    /// Maps the whole file read-only; `None` on simulated disks.
    fn map(&self) -> Result<Option<Mapping>, DiskError>;

    /// Maps the whole file for writing. `None` on a file system that may need new space for a store, because it copies on write.
    fn map_for_writing(&self) -> Option<MmapRaw> {
        None
    }

    fn path(&self) -> &Path;

    fn set_path(&mut self, path: &Path);
}

/// A disk. Each user has its own value; several values may use one device.
pub trait Disk: Send {
    type File: DiskFile + 'static;
    /// Its operations take no real time, so the system's clock must not measure them.
    const IS_SIMULATED: bool = false;

    /// Creates a file that only its owner can read, with `len` zero bytes of allocated space (PITFALLS 58). Fails if it
    /// exists. The file is durable once it and its directory are synced.
    ///
    /// # Errors
    /// `Exists`; a refusal ([`DiskErrorKind::is_refusal`]), which leaves no file behind; others.
    fn create(&self, path: &Path, len: u64) -> Result<Self::File, DiskError>;

    /// As [`Disk::create`], but replaces an existing file.
    fn recreate(&self, path: &Path, len: u64) -> Result<Self::File, DiskError> {
        if self.exists(path)? {
            self.remove(path)?;
        }
        self.create(path, len)
    }

    fn open(&self, path: &Path, write: bool) -> Result<Self::File, DiskError>;

    /// Renames a file and replaces the target. Durable once the directory is synced.
    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError>;

    /// Gives a file a second name. Does nothing on a file system without hard links.
    fn link_if_possible(&self, from: &Path, to: &Path) -> Result<(), DiskError>;

    /// Removes a file. Durable once the directory is synced.
    fn remove(&self, path: &Path) -> Result<(), DiskError>;

    /// Names of the files in a directory, sorted.
    fn list(&self, dir: &Path) -> Result<Vec<String>, DiskError>;

    /// Creates a directory and its parents, accessible only to their owner. Existing directories keep their mode.
    fn create_dir_all(&self, dir: &Path) -> Result<(), DiskError>;

    /// Opens a directory, so that a later sync needs no new file descriptor.
    fn open_dir(&self, dir: &Path) -> Result<Directory, DiskError>;

    /// Makes created, renamed and removed files in a directory durable (PITFALLS 56).
    ///
    /// # Errors
    /// The directory cannot be opened. A failed sync is final, as for [`DiskFile::sync_data`].
    fn sync_dir(&self, dir: &Path) -> Result<(), DiskError> {
        self.open_dir(dir)?.sync()
    }

    fn exists(&self, path: &Path) -> Result<bool, DiskError>;

    /// Locks a file without waiting. With `create`, the lock is exclusive, and a missing file is created. Without it, the
    /// lock excludes only exclusive ones, and needs no permission to write.
    ///
    /// # Errors
    /// `Locked` if another process holds it; `NotFound` without `create`; others.
    fn lock(&self, path: &Path, create: bool) -> Result<Lock, DiskError>;

    /// The operating system's boot id, if it has one.
    fn boot_id(&self) -> Option<String>;

    /// A number that changes with each mount of this directory's file system; zero if unknown.
    fn mount_number(&self, dir: &Path) -> u64;

    /// Opens a small file in memory that outlives the process and all mounts, but not the machine. `None` if the system has no
    /// place for it, or without `create`, if it does not exist.
    fn open_in_memory(&self, name: &str, create: bool) -> Option<Self::File>;

    /// A random number that distinguishes the starts of a node.
    fn random(&self) -> u64;

    /// Reads a whole file.
    ///
    /// # Errors
    /// The file is missing, unreadable, or longer than `bytes_max`. Nothing is allocated before that check.
    fn read_file(&self, path: &Path, bytes_max: u64) -> Result<Vec<u8>, DiskError> {
        let file = self.open(path, false)?;
        let len = file.len_bytes()?;
        if len > bytes_max {
            return Err(DiskError::new("read", path, io::Error::from(io::ErrorKind::FileTooLarge)));
        }
        let mut bytes = vec![0; usize::try_from(len).unwrap_or(0)];
        let read = file.read_at(&mut bytes, 0)?;
        bytes.truncate(read);
        Ok(bytes)
    }
}

#[cfg(test)]
#[path = "../../../tests/needs/mod.rs"]
mod needs;

#[cfg(test)]
mod tests {
    use std::io;

    use super::DiskError;
    use super::needs::{Skip, skip};

    #[test]
    fn permission_error_names_the_owner() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let denied =
            || DiskError::new("open", file.path(), io::ErrorKind::PermissionDenied.into()).to_string();
        assert!(!denied().contains("belongs to"), "the owner has another problem: {}", denied());
        if std::os::unix::fs::chown(file.path(), Some(65_534), None).is_err() {
            return skip(Skip::NotPermitted, "only root can give files to another user");
        }
        assert!(
            denied().contains("it belongs to the user with id 65534, and this process has id 0"),
            "{}",
            denied()
        );
    }
}
