//! Reads the two checkpoint files, and chooses the newest intact one. Changes nothing.
//!
//! A damaged file is no error here, because recovery may not need it: the other checkpoint, or an untrimmed log, gives the same state.

use std::path::{Path, PathBuf};

use tercet_core::base::ids::{ClusterId, GroupId, LogIndex};

use super::checkpoint::{CHECKPOINT_BYTES_MAX, CheckpointError, StoredCheckpoint};
use super::disk::{Disk, DiskErrorKind};
use super::error::{Corruption, LogError};

pub(super) const CHECKPOINT_TEMPORARY: &str = "checkpoint.tmp";
/// A replaced checkpoint whose file the next one will use.
pub(super) const CHECKPOINT_FREE: &str = "checkpoint.free";

pub fn checkpoint_name(number: u64) -> &'static str {
    if number.is_multiple_of(2) { "checkpoint-0" } else { "checkpoint-1" }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct IntactFile {
    pub number: u64,
    /// The first segment that the checkpoint needs.
    pub first_seq: u64,
}

#[derive(Debug)]
pub(super) struct DamagedFile {
    pub path: PathBuf,
    pub reason: String,
}

#[derive(Debug, Default)]
pub(super) struct CheckpointFiles {
    /// The intact one with the higher number.
    pub newest: Option<StoredCheckpoint>,
    /// The other one, if it is intact.
    pub older: Option<StoredCheckpoint>,
    /// The index is the parity of a checkpoint's number.
    pub intact: [Option<IntactFile>; 2],
    pub damaged: Vec<DamagedFile>,
}

impl CheckpointFiles {
    /// Reads both files. Damaged ones are recorded in `damaged` and not used.
    pub fn read<D: Disk>(
        disk: &D,
        group_dir: &Path,
        cluster_id: ClusterId,
        group: GroupId,
    ) -> Result<Self, LogError> {
        let mut files = Self::default();
        for parity in 0..2 {
            let path = group_dir.join(checkpoint_name(parity));
            // The extra 64 MiB are for the file's header and terms, which precede the image.
            let read = disk.read_file(&path, CHECKPOINT_BYTES_MAX + (64 << 20));
            let bytes = match read {
                Ok(bytes) => bytes,
                Err(error) if error.kind() == DiskErrorKind::NotFound => continue,
                Err(error) if error.kind().is_refusal() => return Err(error.into()),
                Err(error) => {
                    files.damaged.push(DamagedFile { path, reason: error.to_string() });
                    continue;
                }
            };

            let stored = match StoredCheckpoint::decode(&bytes) {
                Ok(stored) if stored.number % 2 == parity => stored,
                Ok(_) => {
                    let reason = "its number does not match its name".to_owned();
                    files.damaged.push(DamagedFile { path, reason });
                    continue;
                }
                Err(CheckpointError::Damaged(what)) => {
                    files.damaged.push(DamagedFile { path, reason: what.to_owned() });
                    continue;
                }
                Err(CheckpointError::UnknownVersion(version)) => {
                    let what = format!("checkpoint version {version}");
                    return Err(LogError::Unknown { file: path, what });
                }
            };
            if stored.checkpoint.cluster_id != cluster_id {
                return Err(LogError::Foreign { file: path, what: "cluster" });
            }
            if stored.checkpoint.group != group {
                return Err(LogError::Foreign { file: path, what: "group" });
            }

            files.intact[parity as usize] =
                Some(IntactFile { number: stored.number, first_seq: stored.first_segment.seq });
            if files.newest.as_ref().is_none_or(|newest| newest.number < stored.number) {
                files.older = files.newest.replace(stored);
            } else {
                files.older = Some(stored);
            }
        }
        Ok(files)
    }

    /// Whether one file is missing or damaged, or keeps segments that the other one doesn't need.
    pub fn lacks_copy(&self) -> bool {
        let [one, other] = self.intact.map(|file| file.map(|file| file.first_seq));
        one != other || !self.damaged.is_empty()
    }

    /// Number of the first segment of the log. Files with lower numbers are obsolete.
    pub fn first_seq(&self) -> u64 {
        self.newest.as_ref().map_or(0, |newest| newest.first_segment.seq)
    }

    /// The error for a log that starts after index 1 and has no intact checkpoint.
    pub fn missing(&self, group_dir: &Path, first: LogIndex) -> LogError {
        let (file, what) = match self.damaged.first() {
            Some(damaged) => (damaged.path.clone(), damaged.reason.clone()),
            None => (group_dir.join(checkpoint_name(0)), "missing".to_owned()),
        };
        let what = format!("the log starts at index {first}, but its checkpoint cannot be used: {what}");
        Corruption { file, position: 0, first: LogIndex(1), last: Some(first.prev()), what }.into()
    }
}
