//! The input and the results of one step of the archive's work (`work.rs`).
//!
//! The archive has no thread or socket. So a [`Step`] can ask the caller to run a sync, or to fetch events from a peer. In a node, the
//! caller is the reader.

use std::sync::Arc;

use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::protocol::archive::PieceRequest;

use super::ArchiveError;
use super::file::FileName;
use crate::log::{DiskError, LogReader, ReadError, SyncTask};

/// Files that are deleted, renamed or checked in one step.
pub(super) const FILES_MAX: usize = 64;

/// The log from which a node archives.
pub struct LogSource<'a, F> {
    pub reader: &'a mut LogReader<F>,
    /// The entries up to this one are committed, and flushed on this node.
    pub committed: LogIndex,
    /// The first event that retention keeps.
    pub start: Offset,
}

/// What a step has done, or needs.
#[derive(Debug)]
pub enum Step {
    Worked,
    /// The archive has worked, and further segments wait. So the next step should follow soon.
    Behind,
    /// A new file, or the deletion of some, is durable.
    Stored,
    /// Somebody must run this sync.
    Sync(Arc<SyncTask>),
    /// The archive waits for that sync.
    Syncing,
    /// The archive needs this piece from a peer.
    Wants(PieceRequest),
    /// A segment has ended, but is not committed yet.
    Waiting,
    /// Nothing is to do until the files, the rules or the log change.
    Idle,
    /// The archive has found damage, which it repairs in later steps.
    Damaged(String),
    /// The step can be repeated later.
    Failed(DiskError),
}

/// What the sync in progress makes durable.
pub(super) enum Syncing {
    /// The contents of a new file, which gets this name after the sync.
    Draft(FileName),
    /// The rename of that file.
    Name(FileName),
    /// Files were deleted or renamed. Until that is durable, a crash can bring back events that rules after this index remove.
    Directory(LogIndex),
}

/// Why a step has ended early.
pub(super) enum Stop {
    Disk(DiskError),
    Log(ReadError),
    Archive(ArchiveError),
}

impl From<DiskError> for Stop {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

impl From<ReadError> for Stop {
    fn from(error: ReadError) -> Self {
        Self::Log(error)
    }
}

impl From<ArchiveError> for Stop {
    fn from(error: ArchiveError) -> Self {
        Self::Archive(error)
    }
}
