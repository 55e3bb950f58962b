//! Syncs that entries need not wait for.
//!
//! In a `memory` cluster, an entry is stable once it is written. There the log writer passes its syncs to the reader, one at a
//! time, and continues writing. The reader passes each to the thread `sync`, so that reads don't wait for it. Where the log
//! writer needs the result, for example before a truncation, it waits.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use super::disk::DiskError;
use super::scanner::Tail;

type SyncFunction = dyn Fn() -> Result<(), DiskError> + Send + Sync;

/// A sync that one of two threads does, whichever comes first.
pub struct SyncTask {
    sync: Box<SyncFunction>,
    /// The result, and how long it took.
    done: OnceLock<(Result<(), DiskError>, Duration)>,
}

impl SyncTask {
    pub fn new(sync: Box<SyncFunction>) -> Arc<Self> {
        Arc::new(Self { sync, done: OnceLock::new() })
    }

    /// `None` until it has run.
    pub fn result(&self) -> Option<&Result<(), DiskError>> {
        self.done.get().map(|(result, _)| result)
    }

    /// Syncs, or waits for the other thread if that has begun.
    pub fn run(&self) -> &(Result<(), DiskError>, Duration) {
        self.done.get_or_init(|| {
            let begun = Instant::now();
            ((self.sync)(), begun.elapsed())
        })
    }
}

impl fmt::Debug for SyncTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SyncTask").field("done", &self.done).finish_non_exhaustive()
    }
}

/// How far the active segment is, while its file is still called `spare`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Unnamed {
    Written,
    /// The reader syncs this file and the one before, or has done so.
    Synced,
}

/// What the log writer has left to the reader.
#[derive(Default)]
pub(super) struct Syncs {
    /// The sync in progress, and the end of the entries that are durable afterwards.
    current: Option<(Arc<SyncTask>, Option<Tail>)>,
    unnamed: Option<Unnamed>,
    /// Writeback starts in short steps, with pauses.
    pub is_sliced: bool,
}

impl Syncs {
    pub const fn is_busy(&self) -> bool {
        self.current.is_some() || self.unnamed.is_some()
    }

    /// Whether [`Syncs::finish`] would wait.
    pub fn is_running(&self) -> bool {
        self.current.as_ref().is_some_and(|(task, _)| task.done.get().is_none())
    }

    /// Returns the task for the reader.
    pub fn begin(&mut self, sync: Box<SyncFunction>, flushed: Option<Tail>) -> Arc<SyncTask> {
        let task = SyncTask::new(sync);
        self.current = Some((Arc::clone(&task), flushed));
        task
    }

    /// Waits for the sync, if there is one. Returns its result, how long it took, and the end that it has flushed.
    pub fn finish(&mut self) -> Option<(Result<(), DiskError>, Duration, Option<Tail>)> {
        let (task, flushed) = self.current.take()?;
        let (synced, duration) = task.run().clone();
        Some((synced, duration, flushed))
    }

    pub const fn has_unnamed(&self) -> bool {
        self.unnamed.is_some()
    }

    pub const fn set_unnamed(&mut self, unnamed: Unnamed) {
        self.unnamed = Some(unnamed);
    }

    pub const fn take_unnamed(&mut self) -> Option<Unnamed> {
        self.unnamed.take()
    }
}
