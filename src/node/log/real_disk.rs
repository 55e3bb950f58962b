//! Implements [`Disk`] and [`DiskFile`] with the system calls of Linux. The simulator has its own implementation.

use std::fs::{DirBuilder, File, OpenOptions};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, IoSlice};
use std::num::NonZeroU64;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use memmap2::{MmapOptions, MmapRaw};
use rustix::fs::{Advice, FallocateFlags, FlockOperation, OFlags, major, minor};
use rustix::io::{Errno, retry_on_intr};

use super::disk::{Directory, Disk, DiskError, DiskErrorKind, DiskFile, Lock, Mapping};
use super::zeros::fill_with_zeros;

/// Maximum number of parts in one vectored write (`UIO_MAXIOV`).
const PARTS_MAX: usize = 1024;
/// Only the owner may read the events.
const DIRECTORY_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;
/// Retry time for a lock that is held. A killed process holds its locks until it has ended, and a forked child until it
/// calls exec.
const LOCK_TIMEOUT: Duration = Duration::from_millis(300);
const LOCK_RETRY: Duration = Duration::from_millis(5);
/// Type of a file system in memory, in `statfs`.
const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
const EXT4_MAGIC: rustix::fs::FsWord = 0xef53;
const XFS_MAGIC: rustix::fs::FsWord = 0x5846_5342;

const SYNC_FILE_RANGE_WRITE: u32 = 2;

// SAFETY: the signature is that of glibc and musl.
unsafe extern "C" {
    fn sync_file_range(fd: i32, offset: i64, len: i64, flags: u32) -> i32;
}

/// The file systems of the operating system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

#[derive(Debug)]
pub struct RealFile {
    file: File,
    path: PathBuf,
}

impl RealFile {
    fn error(&self, operation: &'static str, source: impl Into<io::Error>) -> DiskError {
        DiskError::new(operation, &self.path, source.into())
    }

    /// Writes the rest of a part after a short write.
    fn write_rest(&self, mut rest: &[u8], mut position: u64) -> Result<(), DiskError> {
        while !rest.is_empty() {
            match rustix::io::pwrite(&self.file, rest, position) {
                Ok(0) => return Err(self.error("write", io::ErrorKind::WriteZero)),
                Ok(written) => {
                    rest = &rest[written..];
                    position += written as u64;
                }
                Err(Errno::INTR) => {}
                Err(errno) => return Err(self.error("write", errno)),
            }
        }
        Ok(())
    }
}

impl DiskFile for RealFile {
    fn write_at(&self, parts: &[IoSlice<'_>], position: u64) -> Result<(), DiskError> {
        let mut position = position;
        let mut parts = parts;
        while !parts.is_empty() {
            let chunk = &parts[..parts.len().min(PARTS_MAX)];
            let mut written = match rustix::io::pwritev(&self.file, chunk, position) {
                Ok(written) => written,
                Err(Errno::INTR) => continue,
                Err(errno) => return Err(self.error("write", errno)),
            };
            if written == 0 && chunk.iter().any(|part| !part.is_empty()) {
                return Err(self.error("write", io::ErrorKind::WriteZero));
            }
            // Skip the parts that were written, and finish a partly written one.
            let mut done = 0;
            for part in chunk {
                if written < part.len() {
                    if written > 0 {
                        self.write_rest(&part[written..], position + written as u64)?;
                        position += part.len() as u64;
                        done += 1;
                    }
                    break;
                }
                written -= part.len();
                position += part.len() as u64;
                done += 1;
            }
            parts = &parts[done..];
        }
        Ok(())
    }

    fn read_at(&self, buf: &mut [u8], position: u64) -> Result<usize, DiskError> {
        let mut read = 0;
        while read < buf.len() {
            match rustix::io::pread(&self.file, &mut buf[read..], position + read as u64) {
                Ok(0) => break,
                Ok(count) => read += count,
                Err(Errno::INTR) => {}
                Err(errno) => return Err(self.error("read", errno)),
            }
        }
        Ok(read)
    }

    fn sync_data(&self) -> Result<(), DiskError> {
        // An interrupted fdatasync is a failure, and final like all others.
        rustix::fs::fdatasync(&self.file).map_err(|errno| self.error("sync", errno))
    }

    fn start_writeback(&self, position: u64, len: u64) {
        // Only a hint, so errors do not matter. POSIX_FADV_DONTNEED would also drop pages that are already written, and later
        // writes to a recycled file would need new ones.
        // SAFETY: the call uses no memory of this process, and the file is open.
        unsafe {
            sync_file_range(self.file.as_raw_fd(), position as i64, len as i64, SYNC_FILE_RANGE_WRITE);
        }
    }

    fn drop_from_cache(&self, position: u64, len: u64) {
        if let Some(len) = NonZeroU64::new(len) {
            // Only a hint, so errors do not matter.
            let _ = rustix::fs::fadvise(&self.file, position, Some(len), Advice::DontNeed);
        }
    }

    fn len_bytes(&self) -> Result<u64, DiskError> {
        Ok(self.file.metadata().map_err(|error| self.error("stat", error))?.len())
    }

    fn resize(&self, len: u64) -> Result<(), DiskError> {
        let old_len = self.len_bytes()?;
        if len < old_len {
            return self.file.set_len(len).map_err(|error| self.error("cut", error));
        }
        allocate(self, old_len, len - old_len)
    }

    fn map(&self) -> Result<Option<Mapping>, DiskError> {
        let raw =
            MmapOptions::new().map_raw_read_only(&self.file).map_err(|error| self.error("map", error))?;
        Ok(Some(Mapping::new(raw)))
    }

    fn map_for_writing(&self) -> Option<MmapRaw> {
        let kind = rustix::fs::fstatfs(&self.file).ok()?.f_type;
        let writes_in_place = [TMPFS_MAGIC, EXT4_MAGIC, XFS_MAGIC].contains(&kind);
        writes_in_place.then(|| MmapOptions::new().populate().map_raw(&self.file).ok())?
    }

    fn path(&self) -> &Path {
        &self.path
    }

    fn set_path(&mut self, path: &Path) {
        path.clone_into(&mut self.path);
    }
}

/// Root gives each new file to the owner of its directory, because that user runs the node.
pub fn give_to_owner(file: &File, path: &Path) {
    if !rustix::process::geteuid().is_root() {
        return;
    }
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    if let Ok(owner) = parent.metadata()
        && owner.uid() != 0
    {
        // Some file systems have no owners. If the node cannot use the file, its start says why.
        let _ = fchown(file, Some(owner.uid()), Some(owner.gid()));
    }
}

fn allocate(file: &RealFile, position: u64, len: u64) -> Result<(), DiskError> {
    if len == 0 {
        return Ok(());
    }
    match retry_on_intr(|| rustix::fs::fallocate(&file.file, FallocateFlags::empty(), position, len)) {
        Ok(()) => Ok(()),
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => fill_with_zeros(file, position, position + len),
        Err(errno) => Err(file.error("allocate space for", errno)),
    }
}

/// While another thread starts a program, the child has a copy of each descriptor. So closing the file may not release its lock.
struct LockedFile {
    file: File,
    /// A forked child must not release the lock of its parent.
    process_id: u32,
}

impl Drop for LockedFile {
    fn drop(&mut self) {
        if self.process_id == std::process::id() {
            // After an error, closing the file releases the lock.
            let _ = self.file.unlock();
        }
    }
}

impl Disk for RealDisk {
    type File = RealFile;

    fn create(&self, path: &Path, len: u64) -> Result<RealFile, DiskError> {
        let error = |source| DiskError::new("create", path, source);
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(FILE_MODE);
        let file = RealFile { file: options.open(path).map_err(error)?, path: path.to_owned() };
        give_to_owner(&file.file, path);
        if let Err(error) = allocate(&file, 0, len) {
            // Ignored: the caller needs the allocation's error.
            let _ = std::fs::remove_file(path);
            return Err(error);
        }
        Ok(file)
    }

    fn open(&self, path: &Path, write: bool) -> Result<RealFile, DiskError> {
        let error = |source| DiskError::new("open", path, source);
        // Otherwise a FIFO would block the node until another process opens it. Regular files ignore this flag.
        let flags = OFlags::NONBLOCK.bits() as i32;
        let file =
            OpenOptions::new().read(true).write(write).custom_flags(flags).open(path).map_err(error)?;
        if !file.metadata().map_err(error)?.is_file() {
            return Err(error(io::Error::new(io::ErrorKind::InvalidInput, "it is not a regular file")));
        }
        Ok(RealFile { file, path: path.to_owned() })
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        std::fs::rename(from, to).map_err(|e| DiskError::new("rename", from, e))
    }

    fn link_if_possible(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        match rustix::fs::link(from, to) {
            Ok(())
            | Err(
                Errno::PERM | Errno::ACCESS | Errno::OPNOTSUPP | Errno::NOSYS | Errno::MLINK | Errno::XDEV,
            ) => Ok(()),
            Err(errno) => Err(DiskError::new("link", from, errno.into())),
        }
    }

    fn remove(&self, path: &Path) -> Result<(), DiskError> {
        std::fs::remove_file(path).map_err(|e| DiskError::new("remove", path, e))
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>, DiskError> {
        let error = |source| DiskError::new("list", dir, source);
        let mut names = Vec::new();
        for entry in std::fs::read_dir(dir).map_err(error)? {
            names.push(entry.map_err(error)?.file_name().to_string_lossy().into_owned());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn create_dir_all(&self, dir: &Path) -> Result<(), DiskError> {
        let is_new = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
        let new: Vec<&Path> = dir.ancestors().take_while(is_new).collect();
        let made = DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(dir);
        made.map_err(|e| DiskError::new("create directory", dir, e))?;
        for dir in new.into_iter().rev() {
            // The owner of the parent may have replaced the new directory by a link to a directory of root.
            let flags = (OFlags::DIRECTORY | OFlags::NOFOLLOW).bits() as i32;
            if let Ok(handle) = OpenOptions::new().read(true).custom_flags(flags).open(dir) {
                give_to_owner(&handle, dir);
            }
        }
        Ok(())
    }

    fn open_dir(&self, dir: &Path) -> Result<Directory, DiskError> {
        let handle = File::open(dir).map_err(|e| DiskError::new("open directory", dir, e))?;
        let dir = dir.to_owned();
        Ok(Directory::new(move || handle.sync_all().map_err(|e| DiskError::new("sync directory", &dir, e))))
    }

    fn exists(&self, path: &Path) -> Result<bool, DiskError> {
        path.try_exists().map_err(|e| DiskError::new("look for", path, e))
    }

    fn lock(&self, path: &Path, create: bool) -> Result<Lock, DiskError> {
        let created = create.then(|| self.create(path, 0));
        let RealFile { file, .. } = match created {
            Some(Err(error)) if error.kind() == DiskErrorKind::Exists => self.open(path, true)?,
            Some(created) => created?,
            None => self.open(path, false)?,
        };
        // On NFS, an exclusive lock needs a file that is open for writing.
        let operation = match create {
            true => FlockOperation::NonBlockingLockExclusive,
            false => FlockOperation::NonBlockingLockShared,
        };
        let begun = Instant::now();
        loop {
            match retry_on_intr(|| rustix::fs::flock(&file, operation)) {
                Ok(()) => return Ok(Lock::new(LockedFile { file, process_id: std::process::id() })),
                Err(Errno::WOULDBLOCK) if begun.elapsed() < LOCK_TIMEOUT => std::thread::sleep(LOCK_RETRY),
                Err(errno) => return Err(DiskError::new("lock", path, errno.into())),
            }
        }
    }

    fn boot_id(&self) -> Option<String> {
        let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        Some(text.trim().to_owned())
    }

    fn mount_number(&self, dir: &Path) -> u64 {
        let find = || {
            let device = std::fs::metadata(dir).ok()?.dev();
            let link = format!("/sys/dev/block/{}:{}", major(device), minor(device));
            let target = std::fs::read_link(link).ok()?;
            // Each mount creates this directory again, with another inode number.
            let of_kind =
                |kind| std::fs::metadata(Path::new("/sys/fs").join(kind).join(target.file_name()?)).ok();
            ["ext4", "xfs", "f2fs"].into_iter().find_map(of_kind).map(|entry| entry.ino())
        };
        find().unwrap_or(0)
    }

    fn open_in_memory(&self, name: &str, create: bool) -> Option<RealFile> {
        let path = Path::new("/dev/shm").join(name);
        let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits() as i32;
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(create).mode(FILE_MODE).custom_flags(flags);
        let file = options.open(&path).ok()?;
        let found = file.metadata().ok()?;
        // Every user may create files there. In some containers, it is a directory on a disk.
        let is_own = found.is_file() && found.uid() == rustix::process::geteuid().as_raw();
        let is_in_memory = rustix::fs::fstatfs(&file).ok()?.f_type == TMPFS_MAGIC;
        (is_own && is_in_memory).then_some(RealFile { file, path })
    }

    fn random(&self) -> u64 {
        // The standard library seeds this hasher with the system's random numbers.
        RandomState::new().hash_one(0)
    }
}

#[cfg(test)]
mod tests {
    use super::{Disk, File, LockedFile, RealDisk};

    #[test]
    fn lock_ends_although_a_child_has_its_descriptor() {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        for (process_id, is_released) in [(0, false), (std::process::id(), true)] {
            let file = File::open(&path).unwrap();
            file.lock().unwrap();
            let _of_child = file.try_clone().unwrap();
            drop(LockedFile { file, process_id });
            assert_eq!(RealDisk.lock(&path, true).is_ok(), is_released);
        }
    }
}
