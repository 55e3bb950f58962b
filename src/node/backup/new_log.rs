//! Writes a log into a new data directory, for a restore. The hard state is written last, so an interrupted copy can be recognized.

use std::path::Path;

use tercet_core::base::files::sync_parent;
use tercet_core::base::ids::{EntryId, LogIndex};
use tercet_core::base::limits::SEGMENT_BYTES_MIN;
use tercet_core::entry::{Entry, LogBase};

use super::names::log_of;
use crate::lifecycle::{GROUP, NodeFailure};
use crate::log::layout::{HARD_STATE_NAME, IDENTITY_NAME, LOCK_NAME};
use crate::log::{
    self, Checkpoint, CheckpointRequest, Disk, Identity, LogOptions, LogStore, RealDisk, StoredHardState,
};
use crate::raft::TermRuns;

/// Bytes that are written before a flush.
const FLUSH_BYTES: usize = 8 << 20;

/// Options for a log that is only read. Each segment's header has its real size.
pub fn read_options() -> LogOptions {
    LogOptions::new(GROUP, SEGMENT_BYTES_MIN).expect("the minimum is valid")
}

/// Writes a log into a new data directory.
pub struct NewLog<D: Disk = RealDisk> {
    store: LogStore<D>,
    unflushed_bytes: usize,
    last: Option<Entry>,
}

impl<D: Disk + Clone> NewLog<D> {
    /// The log starts with `first`. If that is not the cluster's first entry, it needs a checkpoint.
    ///
    /// # Errors
    /// The directory is not empty, or the disk fails.
    pub fn create(
        disk: D,
        dir: &Path,
        identity: Identity,
        options: LogOptions,
        first: &Entry,
        checkpoint: Option<Checkpoint>,
    ) -> Result<Self, NodeFailure> {
        log::format(&disk, dir, identity, None, &options)?;
        let (mut store, _) = LogStore::open(disk, dir, options, &mut |_, _| ())?;
        if let Some(checkpoint) = checkpoint.filter(|_| first.index() > LogIndex(1)) {
            let header = first.header();
            // The term of the entry before is not known. The first entry's term will do, because terms only must not fall.
            let base = LogBase {
                id: EntryId::new(header.term, header.index.prev()),
                chain: header.prev_chain,
                next_offset: header.base_offset,
                log_time_ns: header.log_time_ns,
            };
            if checkpoint.id.index < base.id.index {
                let what = "the checkpoint is older than the start of the log; try again";
                return Err(NodeFailure::Damaged(what.to_owned()));
            }
            let checkpoint = Checkpoint { cluster_id: identity.cluster_id, ..checkpoint };
            let image = checkpoint.encode().into();
            let id = checkpoint.id;
            let runs = TermRuns::after(base.id);
            let order = CheckpointRequest { image, id, log_start: base.log_start(), runs };
            // A store opens with generation 0, and an installation needs a higher one.
            store.install_checkpoint(&order, &base, 1)?;
        }
        Ok(Self { store, unflushed_bytes: 0, last: None })
    }

    /// Appends the next entry.
    ///
    /// # Errors
    /// It does not continue the log, or the disk fails.
    pub fn append(&mut self, entry: Entry) -> Result<(), NodeFailure> {
        let continues =
            |last: &Entry| entry.index() == last.index().next() && entry.header().prev_chain == last.chain();
        if !self.last.as_ref().is_none_or(continues) {
            let what = format!("the entry at index {} does not continue the log; try again", entry.index());
            return Err(NodeFailure::Damaged(what));
        }
        self.unflushed_bytes += entry.len_bytes();
        self.last = Some(entry.clone());
        self.store.append(entry)?;
        if self.unflushed_bytes >= FLUSH_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    pub(super) fn flush(&mut self) -> Result<(), NodeFailure> {
        self.store.flush()?;
        self.unflushed_bytes = 0;
        Ok(())
    }

    /// Makes everything durable. All entries count as committed.
    ///
    /// # Errors
    /// The disk fails.
    pub fn finish(mut self) -> Result<(), NodeFailure> {
        if let Some(last) = &self.last {
            self.store.flush()?;
            self.store.set_commit_hint(last.index());
            let state = StoredHardState { term: last.term(), ..StoredHardState::default() };
            self.store.write_hard_state(&state)?;
        }
        self.store.close()?;
        Ok(())
    }
}

/// Removes an unfinished copy. Other files in the directory stay.
pub(super) fn remove_copy(dir: &Path) -> Result<(), NodeFailure> {
    let mut removed = std::fs::remove_dir_all(log_of(dir));
    for name in [HARD_STATE_NAME, IDENTITY_NAME, LOCK_NAME] {
        removed = removed.and(std::fs::remove_file(dir.join(name)));
    }
    removed.and_then(|()| sync_parent(&log_of(dir))).map_err(|error| {
        NodeFailure::Unusable(format!("cannot remove the unfinished copy in {}: {error}", dir.display()))
    })
}
