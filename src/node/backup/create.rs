//! Copies a running cluster into a backup.
//!
//! Copying the files of a node would need a stopped node, which may be behind. So a backup reads committed entries through a client
//! connection. If the log is trimmed, it also needs a checkpoint, the topic lists of the deleted events, and the archive.
//!
//! Retention continues during the copy. If it overtakes the copy, the copy is deleted, and starts again.
//!
//! An update is the same work. It only takes the parts of the log and the files of the archive from the old backup, where that has them.

use std::collections::{BTreeMap, VecDeque};
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tercet_client::{Cluster, Error, LogSource};
use tercet_core::base::ids::{COUNTER_MAX, LogIndex, Offset};
use tercet_core::entry::{ArchiveRules, Entry, EntryHeader, LogStart};

use super::archive::{
    ArchiveNeeds, find_damage, gaps_before, load_archive, step_archive, write_backup_rules,
};
use super::disk::BackupDisk;
use super::error::BackupError;
use super::history::{self, Witness};
use super::kept::{PreviousBackup, has_removed_events};
use super::log_builder::LogBuilder;
use super::manifest::{Contents, LogPart, OBJECT_BYTES};
use super::names::log_of;
use super::old::OldBackup;
use super::store::Store;
use super::target::{Inspected, Mode, Target};
use super::tree::Tree;
use crate::archive::{Archive, ArchiveLimits};
use crate::log::layout::{HARD_STATE_NAME, IDENTITY_NAME};
use crate::log::{
    self, Checkpoint, Disk, DiskError, DiskFile, StoredCheckpoint, StoredHardState, checkpoint_name,
};
use crate::raft::TermRuns;

/// An erasure rewrites whole files, and an update needs the space for that. So the archive of a backup has small ones.
const ARCHIVE_FILE_BYTES: u64 = 2 * OBJECT_BYTES as u64 - (1 << 20);
/// An update frees the space of replaced files when they are this part of the archive.
const GARBAGE_PARTS: u64 = 100;
/// A backup makes this many attempts, and further attempts until the cluster's timeout.
const ATTEMPTS_MIN: usize = 3;
const CHECKPOINT_ATTEMPTS_MAX: usize = 20;
const CHECKPOINT_PAUSE: Duration = Duration::from_millis(250);
/// The timeout for the topic lists of single nodes. It is short, because the backup doesn't need each node's answer.
const LISTS_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub enum Progress<'a> {
    Log {
        first: LogIndex,
        copied: LogIndex,
        end: LogIndex,
    },
    Archive {
        first: Offset,
        copied: Offset,
        end: Offset,
    },
    /// Retention has deleted entries that were not copied yet.
    Restart,
    /// The previous backup at this address is deleted.
    Pruned(&'a Path),
}

/// The cluster to copy, and the caller's function for the progress, whose error ends the backup.
pub struct Source<'a> {
    pub cluster: &'a Cluster,
    pub on_progress: &'a mut dyn FnMut(Progress<'_>) -> Result<(), BackupError>,
}

/// A complete backup.
#[derive(Debug)]
pub struct Backup {
    pub last: EntryHeader,
    /// The size of the objects that this run has written.
    pub bytes: u64,
    /// No node has sent the topics of the deleted events before this offset.
    pub lists_start: Offset,
    /// The log has events that are erased, because retention has not deleted them yet.
    pub has_erased_events: bool,
    /// What was missing or damaged in the old backup.
    pub repaired: Vec<String>,
    pub previous: Vec<PreviousBackup>,
}

/// Makes a backup, or updates one. `prunes` deletes the previous backups that earlier updates have kept.
///
/// # Errors
/// The cluster or the store fails, or the cluster lacks entries of the old backup. A backup in the store is then still valid.
pub fn back_up(
    source: Source<'_>,
    store: Arc<dyn Store>,
    mode: Mode,
    prunes: bool,
) -> Result<Backup, BackupError> {
    let Source { cluster, on_progress } = source;
    let inspected = Inspected::inspect(store, mode)?;
    let mut log = cluster.log_source()?;
    // A client that may not read the log is refused here, before the store is changed.
    let committed = log.commit_index()?;
    log.read_log(committed)?;
    let mut target = inspected.claim(log.cluster_id().expect("a node has answered"))?;
    let old = target.check_old_backup()?;
    let unwanted = if prunes { target.list_previous(&[]) } else { Vec::new() };
    if let Some(extent) = old.as_ref().and_then(|old| old.extent).filter(|_| prunes) {
        // The user has not seen a warning of any later change.
        target.accept_changes(extent.last_index);
    }
    let mut copier = Copier { cluster, on_progress, log, target: &mut target, old: old.as_ref(), unwanted };
    let copied = copier.run();
    let swept = target.sweep();
    let backup = copied?;
    swept.map_err(|error| {
        BackupError::Failed(format!(
            "{} is updated, but its old objects remain, and can hold erased events: {error}",
            target.address().display()
        ))
    })?;
    Ok(backup)
}

struct Copier<'a, 'p> {
    cluster: &'a Cluster,
    on_progress: &'p mut dyn FnMut(Progress<'_>) -> Result<(), BackupError>,
    log: LogSource,
    target: &'a mut Target,
    old: Option<&'a OldBackup>,
    /// The previous backups that this run has still to delete.
    unwanted: Vec<PreviousBackup>,
}

/// Why an attempt has ended early.
enum Stop {
    /// Retention has deleted an entry that it needs.
    Overtaken,
    Failed(BackupError),
}

impl<E: Into<BackupError>> From<E> for Stop {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// The backup that an attempt makes.
struct Draft<'a> {
    tree: Arc<Tree>,
    dir: PathBuf,
    log: Vec<LogPart>,
    needs: ArchiveNeeds,
    /// The old backup, if the cluster is known to continue its history.
    continued: Option<&'a OldBackup>,
    /// The removed bytes of the tree at the last commit. `None`: there was no commit.
    removed_at_commit: Option<u64>,
}

impl Draft<'_> {
    fn disk(&self) -> BackupDisk {
        BackupDisk::Stored(Arc::clone(&self.tree))
    }

    fn write_file(&self, path: &Path, bytes: &[u8]) -> Result<(), DiskError> {
        let file = self.disk().create(path, 0)?;
        file.write_at(&[IoSlice::new(bytes)], 0)?;
        file.sync_data()
    }

    fn write_checkpoint(&self, checkpoint: Checkpoint) -> Result<(), DiskError> {
        let LogPart { header, object } = &self.log[0];
        let first_segment = header.to_segment(self.tree.cluster_id(), object.bytes);
        let stored = StoredCheckpoint {
            number: 1,
            log_start: LogStart { index: header.base_index, offset: header.base_offset },
            first_segment,
            runs: TermRuns::after(first_segment.base_id()),
            is_ahead: checkpoint.id.index >= header.base_index,
            checkpoint: Checkpoint { cluster_id: first_segment.cluster_id, ..checkpoint },
        };
        self.write_file(&log_of(&self.dir).join(checkpoint_name(stored.number)), &stored.encode())
    }
}

impl<'a> Copier<'a, '_> {
    fn run(&mut self) -> Result<Backup, BackupError> {
        let started = Instant::now();
        let timeout = self.cluster.timeout;
        for _ in (0..).take_while(|attempt| *attempt < ATTEMPTS_MIN || started.elapsed() < timeout) {
            let tree = self.target.begin();
            match self.attempt(Arc::clone(&tree)) {
                Ok(backup) => return Ok(backup),
                Err(Stop::Failed(error)) => return Err(tree.check().map_or_else(Into::into, |()| error)),
                Err(Stop::Overtaken) => (self.on_progress)(Progress::Restart)?,
            }
            // The last sweep reports an error.
            let _ = self.target.sweep();
        }
        let what = "retention deletes the log faster than it is copied; raise log.retention_bytes or log.retention_age";
        Err(BackupError::Failed(what.to_owned()))
    }

    /// Copies the cluster up to its current commit index.
    fn attempt(&mut self, tree: Arc<Tree>) -> Result<Backup, Stop> {
        let mut end = self.log.commit_index()?;
        self.log.choose_longest_log(end)?;
        // If the log is trimmed, the answer begins at the log's start.
        let entries = self.log.read_log(LogIndex(1))?;
        let first = *entries[0].header();
        let checkpoint =
            (first.index > LogIndex(1)).then(|| read_checkpoint(&mut self.log, first.index)).transpose()?;
        if let Some(checkpoint) = &checkpoint {
            // The copy must reach the checkpoint, and the service's snapshot that has allowed the trim.
            end = self.log.commit_index()?.max(checkpoint.id.index);
        }
        let last = *self.read_entry(end)?.header();
        let mut draft = Draft {
            tree,
            dir: self.target.address().to_owned(),
            log: Vec::new(),
            needs: ArchiveNeeds::new(checkpoint.as_slice()),
            continued: self.compare_history(first.index, end, checkpoint.as_ref())?,
            removed_at_commit: None,
        };
        // The update may need their space. But beside a damaged backup, they can be the only intact ones.
        if draft.continued.is_some_and(|old| old.damaged.is_empty()) {
            self.prune()?;
        }
        let lists = read_deleted_topics(self.cluster, first.base_offset);
        log::write_deleted_lists(&draft.disk(), &log_of(&draft.dir), &first, &lists)?;
        draft.log = self.copy_log(&mut draft, entries.into(), end)?;

        checkpoint.map(|checkpoint| draft.write_checkpoint(checkpoint)).transpose()?;
        draft.write_file(&draft.dir.join(IDENTITY_NAME), &self.target.identity().encode())?;
        let hard_state = StoredHardState { term: last.term, closed: true, ..StoredHardState::default() };
        draft.write_file(&draft.dir.join(HARD_STATE_NAME), &hard_state.encode_file())?;

        let damaged = self.old.map_or(&[][..], |old| &old.damaged);
        let describe = |key| format!("{} was missing or damaged", draft.dir.join(key).display());
        let mut repaired = Vec::from_iter(damaged.iter().map(describe));
        // A cluster that has never had rules for kept topics has no archive.
        let has_archive = draft.needs.rules().index > LogIndex::ZERO;
        let rules = has_archive.then(|| self.copy_archive(&mut draft, &mut repaired)).transpose()?;
        self.prepare_commit(&draft, rules.as_deref())?;
        self.commit(&mut draft)?;
        let mut erasures = rules.iter().flat_map(|rules| &rules.erasures);
        Ok(Backup {
            last,
            bytes: self.target.uploaded_bytes(),
            lists_start: lists.first().map_or(first.base_offset, |(offset, _)| *offset),
            has_erased_events: erasures.any(|erasure| erasure.before > first.base_offset),
            repaired,
            previous: self.target.list_previous(damaged),
        })
    }

    fn read_entry(&mut self, index: LogIndex) -> Result<Entry, Stop> {
        self.log
            .read_log(index)?
            .into_iter()
            .next()
            .filter(|entry| entry.index() == index)
            .ok_or(Stop::Overtaken)
    }

    /// Returns the old backup if the cluster, whose log reaches from `first` to `end`, is known to continue it.
    fn compare_history(
        &mut self,
        first: LogIndex,
        end: LogIndex,
        checkpoint: Option<&Checkpoint>,
    ) -> Result<Option<&'a OldBackup>, Stop> {
        let Some((old, extent)) = self.old.and_then(|old| Some((old, old.extent?))) else { return Ok(None) };
        let index = extent.last_index;
        let witness = match checkpoint {
            _ if index > end => Witness::None,
            Some(checkpoint) if index < first => Witness::Checkpoint(checkpoint),
            _ => Witness::Entry(self.read_entry(index)?),
        };
        Ok(history::is_continued(old, index, extent.last_chain, witness)?.then_some(old))
    }

    /// `entries` are the first ones of the log.
    fn copy_log(
        &mut self,
        draft: &mut Draft<'_>,
        mut entries: VecDeque<Entry>,
        end: LogIndex,
    ) -> Result<Vec<LogPart>, Stop> {
        let first = *entries[0].header();
        draft.needs.note(&entries[0].view());
        let old_parts = draft.continued.map_or_else(BTreeMap::new, |old| old.list_parts(first.index));
        // Of the entries in these parts, the archive depends only on the last ones of two kinds.
        let last_configuration = old_parts.values().map(|part| part.header.last_configuration).max();
        let last_trim = old_parts.values().map(|part| part.header.last_trim).max();
        for index in [last_configuration, last_trim].into_iter().flatten().filter(|it| *it > LogIndex::ZERO) {
            draft.needs.note(&self.read_entry(index)?.view());
        }

        let mut builder = LogBuilder::new(&draft.tree, &first);
        while builder.next_index() <= end {
            let next = builder.next_index();
            if let Some(part) = old_parts.get(&next) {
                builder.reuse(part)?;
                entries.clear();
                continue;
            }
            if entries.is_empty() {
                (self.on_progress)(Progress::Log { first: first.index, copied: next.prev(), end })?;
                entries = self.log.read_log(next)?.into();
            }
            let entry = entries.pop_front().filter(|entry| entry.index() == next).ok_or(Stop::Overtaken)?;
            draft.needs.note(&entry.view());
            builder.append(&entry)?;
        }
        Ok(builder.finish()?)
    }

    /// Fills the archive, and removes the expired and erased events from it. Returns its rules.
    fn copy_archive(
        &mut self,
        draft: &mut Draft<'_>,
        repaired: &mut Vec<String>,
    ) -> Result<Arc<ArchiveRules>, BackupError> {
        let rules = Arc::new(self.log.read_rules()?);
        if let Some(old) = draft.continued {
            old.share_archive(&draft.tree, rules.index, draft.needs.history())?;
        }
        let mut limits = ArchiveLimits {
            copied_bytes: ARCHIVE_FILE_BYTES,
            merged_bytes: ARCHIVE_FILE_BYTES,
            ..Default::default()
        };
        // A rename costs nothing here, and spares the next update the search for erased events.
        limits.erasures.lag = 0;
        let mut archive = load_archive(
            Archive::new(draft.disk(), &log_of(&draft.dir), limits),
            rules,
            draft.needs.history(),
        )?;
        if draft.continued.is_some_and(OldBackup::is_adopted) {
            repaired.extend(find_damage(&mut archive)?);
        }

        // With the highest index, all trims in the copied log count.
        let end = draft.needs.log_start(LogIndex(COUNTER_MAX));
        let first = archive.rules().first_offset();
        let garbage_bytes_max = ARCHIVE_FILE_BYTES.max(archive.size_bytes() / GARBAGE_PARTS);
        while step_archive(&mut archive, end, |archive, request| {
            let piece = self.log.read_archive(request)?;
            if piece.is_none() {
                if draft.removed_at_commit.is_some() {
                    return Err(BackupError::Failed(
                        "the rules for kept topics have changed; try again".to_owned(),
                    ));
                }
                // The cluster's rules have changed, so the copy continues under the new rules.
                archive.set_rules(Arc::new(self.log.read_rules()?));
            }
            Ok(piece)
        })? {
            let gap = archive.gaps().first().map(|gap| gap.first).filter(|first| *first < end);
            (self.on_progress)(Progress::Archive { first, copied: gap.unwrap_or(end), end })?;
            // Without gaps the backup is valid, because its rules hide the events that are still to be removed.
            let garbage_bytes = draft.tree.removed_bytes() - draft.removed_at_commit.unwrap_or(0);
            if garbage_bytes >= garbage_bytes_max && gap.is_none() {
                self.prepare_commit(draft, Some(archive.rules()))?;
                self.commit(draft)?;
                // The last sweep reports an error.
                let _ = self.target.sweep();
            }
        }
        assert!(gaps_before(&archive, end).is_empty(), "a backup has all kept events");
        Ok(Arc::clone(archive.rules()))
    }

    /// Before the first commit, stores the rules, and decides whether the old backup stays.
    fn prepare_commit(&mut self, draft: &Draft<'_>, rules: Option<&ArchiveRules>) -> Result<(), BackupError> {
        if draft.removed_at_commit.is_some() {
            return Ok(());
        }
        rules.map(|rules| write_backup_rules(&draft.disk(), &draft.dir, rules)).transpose()?;
        let first_offset = draft.log[0].header.base_offset;
        let is_obsolete = draft.continued.and_then(|old| old.extent).is_some_and(|old| {
            !rules.is_some_and(|rules| {
                has_removed_events(&old, rules, first_offset, self.target.covered_index())
            })
        });
        if let Some(old) = self.old.filter(|_| !is_obsolete) {
            self.target.keep(old)?;
        }
        Ok(())
    }

    fn commit(&mut self, draft: &mut Draft<'_>) -> Result<(), BackupError> {
        draft.tree.check()?;
        self.target.commit(Contents { log: draft.log.clone(), files: draft.tree.copy_files() })?;
        draft.removed_at_commit = Some(draft.tree.removed_bytes());
        self.prune()
    }

    fn prune(&mut self) -> Result<(), BackupError> {
        let pruned = std::mem::take(&mut self.unwanted);
        if !pruned.is_empty() {
            self.target.prune(&pruned)?;
        }
        pruned.iter().try_for_each(|previous| (self.on_progress)(Progress::Pruned(&previous.address)))
    }
}

/// Reads a checkpoint that leaves no gap before the log, which starts at `first`.
pub fn read_checkpoint(log: &mut LogSource, first: LogIndex) -> Result<Checkpoint, Error> {
    for _ in 0..CHECKPOINT_ATTEMPTS_MAX {
        match Checkpoint::decode(&log.read_checkpoint()?) {
            Ok(checkpoint) if checkpoint.id.index.next() >= first => return Ok(checkpoint),
            // The checkpoint comes from a node that is behind. Or a node has failed, so the parts come from different nodes.
            _ => std::thread::sleep(CHECKPOINT_PAUSE),
        }
    }
    Err(Error::not_ready("no node sent a state that reaches the log; try again".to_owned()))
}

/// Reads the topic lists of the events before `end`, each with its first offset. With these lists, a consumer of a rare topic continues
/// after a restore. Errors are ignored, because [`Backup::lists_start`] shows their effect.
fn read_deleted_topics(cluster: &Cluster, end: Offset) -> Vec<(Offset, Vec<u8>)> {
    let start = |parts: &[(Offset, Vec<u8>)]| parts.first().map_or(end, |(offset, _)| *offset);
    // A node that has joined later can lack older lists. So the answer that begins earliest is used.
    let single = cluster.servers.iter().map(|server| {
        let mut single = cluster.clone().with_timeout(LISTS_TIMEOUT);
        single.servers = vec![server.clone()];
        single
    });
    let mut best = Vec::new();
    for cluster in std::iter::once(cluster.clone()).chain(single) {
        if start(&best) > Offset(1)
            && let Ok(parts) = cluster.read_deleted_topics(end)
            && start(&parts) < start(&best)
        {
            best = parts;
        }
    }
    best
}
