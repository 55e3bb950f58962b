//! The system's disk with two faults: syncs and writes can be slow, and unsynced writes can be lost.
//!
//! The harness passes each node a control directory in the variable `LAB_FAULTS_DIR`:
//!
//! | file | effect |
//! |---|---|
//! | `flush_stall_ms` | each sync first sleeps for this many milliseconds |
//! | `write_stall_ms` | the same for each write |
//! | `undo-<inode>` | the bytes that unsynced writes to this file have overwritten |
//!
//! `kill -9` leaves written data in the page cache, so it does not test syncs. Here each write first records the
//! bytes that it overwrites, and a sync deletes the record. [`revert_unsynced`] then has the effect of a power cut.
//! Renames and removals are not reverted.
//!
//! Only one thread writes to a file (the log writer), so the records need no lock. If another thread syncs meanwhile, some of
//! the newest writes may survive.

use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tercet::log::{Directory, Disk, DiskError, DiskFile, Lock, Mapping, RealDisk, RealFile};

pub const DIRECTORY_VARIABLE: &str = "LAB_FAULTS_DIR";
/// The file with the delay of syncs; see the module's documentation.
pub const FLUSH_STALL: &str = "flush_stall_ms";
pub const WRITE_STALL: &str = "write_stall_ms";
/// Longest delay of a sync, so that a typing error doesn't block the machine.
const STALL_MS_MAX: u64 = 60_000;

/// The disk. Without a control directory it has no faults.
#[derive(Clone, Debug)]
pub struct FaultyDisk {
    control: Option<Arc<Path>>,
}

#[derive(Debug)]
pub struct FaultyFile {
    file: RealFile,
    faults: Option<Faults>,
}

#[derive(Debug)]
struct Faults {
    control: Arc<Path>,
    undo: PathBuf,
}

impl FaultyDisk {
    #[must_use]
    pub fn with_control(dir: &Path) -> Self {
        Self { control: Some(dir.into()) }
    }

    /// Uses the control directory from the environment, if there is one.
    #[must_use]
    pub fn from_environment() -> Self {
        Self { control: std::env::var_os(DIRECTORY_VARIABLE).map(|dir| PathBuf::from(dir).into()) }
    }

    fn wrap(&self, file: RealFile) -> Result<FaultyFile, DiskError> {
        let Some(control) = self.control.clone() else { return Ok(FaultyFile { file, faults: None }) };
        let path = file.path();
        let inode = fs::metadata(path).map_err(|error| DiskError::new("stat", path, error))?.ino();
        let undo = undo_path(&control, inode);
        Ok(FaultyFile { file, faults: Some(Faults { control, undo }) })
    }
}

fn undo_path(control: &Path, inode: u64) -> PathBuf {
    control.join(format!("undo-{inode}"))
}

impl Faults {
    fn stall(&self, file: &str) {
        let text = fs::read_to_string(self.control.join(file)).unwrap_or_default();
        let stall_ms: u64 = text.trim().parse().unwrap_or(0);
        std::thread::sleep(Duration::from_millis(stall_ms.min(STALL_MS_MAX)));
    }

    /// Records the bytes that a write is about to overwrite: position, length, bytes.
    fn record(&self, file: &RealFile, parts: &[IoSlice<'_>], position: u64) -> Result<(), DiskError> {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let mut record = vec![0; 16 + len];
        record[..8].copy_from_slice(&position.to_le_bytes());
        record[8..16].copy_from_slice(&(len as u64).to_le_bytes());
        file.read_at(&mut record[16..], position)?;
        let undo = OpenOptions::new().create(true).append(true).open(&self.undo);
        undo.and_then(|mut undo| undo.write_all(&record)).map_err(|e| DiskError::new("record", &self.undo, e))
    }

    fn forget(&self) -> Result<(), DiskError> {
        match OpenOptions::new().write(true).open(&self.undo).and_then(|undo| undo.set_len(0)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(DiskError::new("forget", &self.undo, error))
            }
            _ => Ok(()),
        }
    }
}

impl DiskFile for FaultyFile {
    fn write_at(&self, parts: &[IoSlice<'_>], position: u64) -> Result<(), DiskError> {
        if let Some(faults) = &self.faults {
            faults.stall(WRITE_STALL);
            faults.record(&self.file, parts, position)?;
        }
        self.file.write_at(parts, position)
    }

    fn read_at(&self, buf: &mut [u8], position: u64) -> Result<usize, DiskError> {
        self.file.read_at(buf, position)
    }

    fn sync_data(&self) -> Result<(), DiskError> {
        let Some(faults) = &self.faults else { return self.file.sync_data() };
        faults.stall(FLUSH_STALL);
        self.file.sync_data()?;
        faults.forget()
    }

    fn start_writeback(&self, position: u64, len: u64) {
        self.file.start_writeback(position, len);
    }

    fn len_bytes(&self) -> Result<u64, DiskError> {
        self.file.len_bytes()
    }

    fn resize(&self, len: u64) -> Result<(), DiskError> {
        self.file.resize(len)
    }

    fn map(&self) -> Result<Option<Mapping>, DiskError> {
        self.file.map()
    }

    fn map_for_writing(&self) -> Option<tercet::log::MmapRaw> {
        self.file.map_for_writing()
    }

    fn path(&self) -> &Path {
        self.file.path()
    }

    fn set_path(&mut self, path: &Path) {
        self.file.set_path(path);
    }
}

impl Disk for FaultyDisk {
    type File = FaultyFile;

    fn create(&self, path: &Path, len: u64) -> Result<FaultyFile, DiskError> {
        let file = self.wrap(RealDisk.create(path, len)?)?;
        // The inode may have belonged to a removed file, whose records are obsolete.
        file.faults.as_ref().map_or(Ok(()), Faults::forget)?;
        Ok(file)
    }

    fn open(&self, path: &Path, write: bool) -> Result<FaultyFile, DiskError> {
        self.wrap(RealDisk.open(path, write)?)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        RealDisk.rename(from, to)
    }

    fn link_if_possible(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        RealDisk.link_if_possible(from, to)
    }

    fn remove(&self, path: &Path) -> Result<(), DiskError> {
        RealDisk.remove(path)
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>, DiskError> {
        RealDisk.list(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> Result<(), DiskError> {
        RealDisk.create_dir_all(dir)
    }

    fn open_dir(&self, dir: &Path) -> Result<Directory, DiskError> {
        RealDisk.open_dir(dir)
    }

    fn exists(&self, path: &Path) -> Result<bool, DiskError> {
        RealDisk.exists(path)
    }

    fn lock(&self, path: &Path, create: bool) -> Result<Lock, DiskError> {
        RealDisk.lock(path, create)
    }

    fn boot_id(&self) -> Option<String> {
        RealDisk.boot_id()
    }

    fn mount_number(&self, dir: &Path) -> u64 {
        RealDisk.mount_number(dir)
    }

    fn open_in_memory(&self, name: &str, create: bool) -> Option<FaultyFile> {
        RealDisk.open_in_memory(name, create).map(|file| FaultyFile { file, faults: None })
    }

    fn random(&self) -> u64 {
        RealDisk.random()
    }
}

/// Reverts every unsynced write to a stopped node's files, like a power cut.
///
/// # Errors
/// The control directory or the data directory cannot be read or written.
pub fn revert_unsynced(control: &Path, data_dir: &Path) -> io::Result<()> {
    let mut files = Vec::new();
    collect(data_dir, &mut files)?;
    for (inode, file) in files {
        let undo = undo_path(control, inode);
        if undo.exists() {
            revert(&undo, &file)?;
        }
    }
    forget_unsynced(control)
}

/// Deletes the records of a process that died, because its writes are still in the page cache.
///
/// # Errors
/// The control directory cannot be read or written.
pub fn forget_unsynced(control: &Path) -> io::Result<()> {
    for entry in fs::read_dir(control)? {
        let path = entry?.path();
        if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("undo-")) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

fn collect(dir: &Path, files: &mut Vec<(u64, PathBuf)>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        if metadata.is_dir() {
            collect(&entry.path(), files)?;
        } else {
            files.push((metadata.ino(), entry.path()));
        }
    }
    Ok(())
}

/// Restores what the recorded writes overwrote, newest first. A torn record belongs to a write that never started.
fn revert(undo: &Path, file: &Path) -> io::Result<()> {
    let mut bytes = Vec::new();
    File::open(undo)?.read_to_end(&mut bytes)?;
    let number =
        |at: usize| -> Option<u64> { Some(u64::from_le_bytes(bytes.get(at..at + 8)?.try_into().ok()?)) };
    let mut at = 0;
    let mut records = Vec::new();
    while let (Some(position), Some(len)) = (number(at), number(at + 8)) {
        let Some(end) = usize::try_from(len).ok().and_then(|len| (at + 16).checked_add(len)) else { break };
        let Some(old) = bytes.get(at + 16..end) else { break };
        records.push((position, old));
        at = end;
    }
    let file = OpenOptions::new().write(true).open(file)?;
    for (position, old) in records.into_iter().rev() {
        file.write_all_at(old, position)?;
    }
    file.sync_all()
}
