//! Syncs that entries need not wait for.
//!
//! In a `memory` cluster, an entry is stable once it is written. There the log writer passes its syncs to the reader, one at a
//! time, and continues writing. The reader passes each to the thread `sync`, so that reads don't wait for it. Where the log
//! writer needs the result, for example before a truncation, it waits.
//!
//! [`Syncs`] only tracks the work in progress. The store supplies the function that does the I/O, and handles its result.
//!
//! Entries don't wait for the syncs of a new segment either. They go to its file while that is still called `spare`. [`Unnamed`] records
//! how far `store/roll.rs` is with syncing and renaming that file.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use super::disk::DiskError;
use super::scanner::Tail;

type SyncFunction = dyn Fn() -> Result<(), DiskError> + Send + Sync;

#[derive(Clone, Debug)]
pub struct SyncOutcome {
    pub result: Result<(), DiskError>,
    pub duration: Duration,
}

/// A sync that runs only once: in the background, or on the log writer's thread if the writer needs the result before the sync has begun.
pub struct SyncTask {
    sync: Box<SyncFunction>,
    done: OnceLock<SyncOutcome>,
}

impl SyncTask {
    pub fn new(sync: Box<SyncFunction>) -> Arc<Self> {
        Arc::new(Self { sync, done: OnceLock::new() })
    }

    /// `None` until it has run.
    pub fn result(&self) -> Option<&Result<(), DiskError>> {
        self.done.get().map(|outcome| &outcome.result)
    }

    /// Syncs, or waits for the other thread if that has begun.
    pub fn run(&self) -> &SyncOutcome {
        self.done.get_or_init(|| {
            let begun = Instant::now();
            let result = (self.sync)();
            SyncOutcome { result, duration: begun.elapsed() }
        })
    }
}

impl fmt::Debug for SyncTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SyncTask").field("done", &self.done).finish_non_exhaustive()
    }
}

/// The progress of the active segment while its file is still called `spare`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Unnamed {
    /// The file has its header, and no sync has begun.
    Written,
    /// The sync of this file and of the previous segment has begun or finished. The rename comes next.
    Synced,
}

struct PendingSync {
    task: Arc<SyncTask>,
    /// The end of the entries that are durable afterwards. `None`: the sync is no flush.
    flushed: Option<Tail>,
}

pub(super) struct FinishedSync {
    pub result: Result<(), DiskError>,
    pub duration: Duration,
    /// The end of the entries that are durable if the sync has succeeded. `None`: the sync was no flush.
    pub flushed: Option<Tail>,
}

/// The background work whose result the log writer has not taken yet.
#[derive(Default)]
pub(super) struct Syncs {
    current: Option<PendingSync>,
    unnamed: Option<Unnamed>,
    /// Writeback starts in short steps, with pauses, because the thread `sync` may share its core with a spinning thread.
    pub is_sliced: bool,
}

impl Syncs {
    pub const fn is_busy(&self) -> bool {
        self.current.is_some() || self.unnamed.is_some()
    }

    /// Whether [`Syncs::finish`] would wait.
    pub fn is_running(&self) -> bool {
        self.current.as_ref().is_some_and(|current| current.task.done.get().is_none())
    }

    /// Returns the task for the reader.
    pub fn begin(&mut self, sync: Box<SyncFunction>, flushed: Option<Tail>) -> Arc<SyncTask> {
        assert!(self.current.is_none(), "the result of the last sync must be taken first");
        let task = SyncTask::new(sync);
        self.current = Some(PendingSync { task: Arc::clone(&task), flushed });
        task
    }

    /// Waits for the sync, if there is one.
    pub fn finish(&mut self) -> Option<FinishedSync> {
        let PendingSync { task, flushed } = self.current.take()?;
        let SyncOutcome { result, duration } = task.run().clone();
        Some(FinishedSync { result, duration, flushed })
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
