//! The data directory while the log writer has it: its paths, its hard state, and whether an error has ended the work.
//!
//! After a failed sync, nobody knows which bytes have reached the device, and a second sync can succeed without writing them. So the
//! store passes its disk errors through [`Files`], which *poisons* the log: all later writes fail. Only a file or write that the system has
//! refused, for example on a full disk, may be retried.
//!
//! [`Files`] holds the directory's lock, writes the hard state, and deletes files on request. Other parts write through its disk.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::LogOptions;
use super::disk::{Directory, Disk, DiskError, DiskErrorKind, Lock};
use super::disk_progress::DiskProgress;
use super::error::LogError;
use super::hard_state::{HardStateFile, StoredHardState};

pub(super) struct Files<D: Disk> {
    disk: D,
    group_dir: PathBuf,
    /// Kept open, so that a roll cannot fail halfway for lack of a file descriptor.
    directory: Arc<Directory>,
    options: LogOptions,
    hard_state: HardStateFile<D::File>,
    /// The current hard state, as read at the start or last written.
    stored: StoredHardState,
    /// Entries count as stable in the page cache.
    is_memory: bool,
    /// Why the log accepts no more writes. `None` while it works.
    poison: Option<String>,
    progress: DiskProgress,
    _lock: Lock,
}

impl<D: Disk> Files<D> {
    pub fn new(
        disk: D,
        group_dir: PathBuf,
        directory: Directory,
        options: LogOptions,
        hard_state: HardStateFile<D::File>,
        stored: StoredHardState,
        lock: Lock,
    ) -> Self {
        let directory = Arc::new(directory);
        let progress = DiskProgress::default();
        Self {
            disk,
            group_dir,
            directory,
            options,
            hard_state,
            stored,
            is_memory: false,
            poison: None,
            progress,
            _lock: lock,
        }
    }

    pub const fn disk(&self) -> &D {
        &self.disk
    }

    /// The path of a file of the log.
    pub fn path(&self, name: &str) -> PathBuf {
        self.group_dir.join(name)
    }

    pub fn list(&self) -> Result<Vec<String>, DiskError> {
        self.disk.list(&self.group_dir)
    }

    pub fn remove_if_present(&self, path: &Path) -> Result<(), DiskError> {
        match self.disk.remove(path) {
            Err(error) if error.kind() != DiskErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    pub const fn directory(&self) -> &Arc<Directory> {
        &self.directory
    }

    pub const fn options(&self) -> &LogOptions {
        &self.options
    }

    pub const fn progress(&self) -> &DiskProgress {
        &self.progress
    }

    pub const fn is_memory(&self) -> bool {
        self.is_memory
    }

    pub const fn set_memory(&mut self) {
        self.is_memory = true;
    }

    pub const fn hard_state(&self) -> &StoredHardState {
        &self.stored
    }

    pub const fn hard_state_number(&self) -> u64 {
        self.hard_state.number()
    }

    pub fn write_hard_state(&mut self, state: &StoredHardState) -> Result<(), LogError> {
        let written = self.hard_state.write(state);
        self.stored.clone_from(state);
        written.map_err(|error| self.fail_sync(error))
    }

    pub fn sync_hard_state_copy(&mut self) -> Result<(), LogError> {
        self.hard_state.sync_copy().map_err(|error| self.fail_sync(error))
    }

    /// Takes the result of a sync, and counts it as progress.
    pub fn note_sync(&mut self, synced: Result<(), DiskError>) -> Result<(), LogError> {
        synced.map_err(|error| self.fail_sync(error))?;
        self.progress.record_step();
        Ok(())
    }

    /// Fails if the log is poisoned.
    pub fn check(&self) -> Result<(), LogError> {
        self.poison.clone().map_or(Ok(()), |reason| Err(LogError::Poisoned(reason)))
    }

    /// Refuses all further writes.
    pub fn poison(&mut self, reason: impl ToString) {
        self.poison = Some(reason.to_string());
    }

    /// Converts a disk error. Every error is final, except if the system refused a file.
    pub fn fail(&mut self, error: DiskError) -> LogError {
        if !error.kind().is_refusal() {
            self.poison(&error);
        }
        error.into()
    }

    /// Converts the error of a failed sync. It is always final, because it is unknown which data reached the device
    /// (PITFALLS 55).
    pub fn fail_sync(&mut self, error: DiskError) -> LogError {
        if self.is_memory {
            // The cache may have lost entries that this node has acknowledged. So the next start must count as the one after
            // a power loss. If this fails too, nothing more can be done.
            let _ = self.hard_state.write(&StoredHardState {
                boot_id_hash: 0,
                closed: false,
                ..self.stored.clone()
            });
        }
        self.poison(&error);
        LogError::Final(error)
    }
}
