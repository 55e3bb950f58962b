//! Copies a running cluster into a backup.
//!
//! Copying the files of a node would need a stopped node, which may be behind. So a backup reads committed entries through a client
//! connection. If the log is trimmed, it also needs a checkpoint, the topic lists of the deleted events, and the archive.
//!
//! Retention continues during the copy. If it overtakes the copy, the copy is deleted, and starts again.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::archive::{ArchiveNeeds, fill_archive, find_damage, open_archive, write_backup_rules};
use super::copy::{LogCopy, remove_copy};
use super::error::BackupError;
use super::files::{check_unowned, log_of};
use super::history::HistoryCheck;
use super::previous::{self, PreviousBackup};
use super::update::OldBackup;
use crate::base::ids::{COUNTER_MAX, LogIndex, Offset};
use crate::client::{Cluster, Error, LogSource};
use crate::entry::{Entry, EntryHeader};
use crate::log::{self, Checkpoint, RealDisk};

/// A backup makes this many attempts, and further attempts until the cluster's timeout.
const ATTEMPTS_MIN: usize = 3;
const CHECKPOINT_ATTEMPTS_MAX: usize = 20;
const CHECKPOINT_PAUSE: Duration = Duration::from_millis(250);
/// The timeout for the topic lists of single nodes. It is short, because the backup doesn't need each node's answer.
const LISTS_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub enum Progress {
    Log {
        copied: LogIndex,
        end: LogIndex,
    },
    Archive {
        copied: Offset,
        end: Offset,
    },
    /// Retention has deleted entries that were not copied yet.
    Restart,
}

/// The cluster to copy, and the caller's function for the progress, whose error ends the backup.
pub struct Source<'a> {
    pub cluster: &'a Cluster,
    pub on_progress: &'a mut dyn FnMut(Progress) -> Result<(), BackupError>,
}

/// A complete backup.
#[derive(Debug)]
pub struct Backup {
    pub last: EntryHeader,
    /// The size of the entries and archived events that the nodes have sent.
    pub bytes: u64,
    /// No node has sent the topics of the deleted events before this offset.
    pub lists_start: Offset,
    /// The log has events that are erased, because retention has not deleted them yet.
    pub has_erased_events: bool,
    /// The damaged parts of the old backup's archive, which were copied again.
    pub repaired: Vec<String>,
    pub previous: Vec<PreviousBackup>,
    /// The cluster is known to continue the history of the old backup.
    is_continued: bool,
}

/// Makes a backup in a new or empty directory.
///
/// # Errors
/// The cluster or the disk fails. No incomplete copy stays.
pub fn create(source: Source<'_>, dir: &Path) -> Result<Backup, BackupError> {
    check_unowned(dir)?;
    Copier::new(source, dir, None)?.run()
}

/// Replaces the backup in `dir`. Of the archive, the nodes send only what is new. With `prunes`, no previous backup stays.
///
/// # Errors
/// As for [`create`], or the cluster lacks entries of the old backup. The directory then still has a valid backup.
pub fn update(source: Source<'_>, dir: &Path, prunes: bool) -> Result<Backup, BackupError> {
    check_unowned(dir)?;
    let old = OldBackup::open(dir)?;
    let copied = Copier::new(source, &old.new_dir, Some(&old)).and_then(Copier::run);
    let replaced = copied.and_then(|backup| old.replace(backup.is_continued).map(|()| backup));
    // This also runs after a failure, to move the old log back.
    let cleaned = old.clean_up();
    let backup = replaced?;
    cleaned?;
    Ok(Backup { previous: previous::review(dir, backup.last.index, prunes)?, ..backup })
}

struct Copier<'a> {
    cluster: &'a Cluster,
    on_progress: &'a mut dyn FnMut(Progress) -> Result<(), BackupError>,
    log: LogSource,
    /// The directory of the new copy.
    dir: &'a Path,
    /// The backup that the new copy will replace.
    old: Option<&'a OldBackup>,
}

/// What a copy knows before it writes a file.
struct Start<'a> {
    /// The first entries of the log. There is at least one.
    entries: Vec<Entry>,
    end: LogIndex,
    needs: ArchiveNeeds,
    history: Option<HistoryCheck<'a>>,
}

impl<'a> Copier<'a> {
    fn new<'s: 'a>(
        source: Source<'s>,
        dir: &'a Path,
        old: Option<&'a OldBackup>,
    ) -> Result<Self, BackupError> {
        let Source { cluster, on_progress } = source;
        Ok(Self { cluster, on_progress, log: cluster.log_source()?, dir, old })
    }

    fn run(mut self) -> Result<Backup, BackupError> {
        let started = Instant::now();
        let timeout = self.cluster.timeout;
        for _ in (0..).take_while(|attempt| *attempt < ATTEMPTS_MIN || started.elapsed() < timeout) {
            if let Some(backup) = self.attempt()? {
                return Ok(backup);
            }
            (self.on_progress)(Progress::Restart)?;
        }
        let what = "retention deletes the log faster than it is copied; raise log.retention_bytes or log.retention_age";
        Err(BackupError::Failed(what.to_owned()))
    }

    /// Copies the log up to the current commit index. `None`: retention was faster. Leaves no incomplete copy.
    fn attempt(&mut self) -> Result<Option<Backup>, BackupError> {
        let mut end = self.log.commit_index()?;
        self.log.choose_longest_log(end)?;
        // If the log is trimmed, the answer begins at the log's start.
        let entries = self.log.read_log(LogIndex(1))?;
        let first = &entries[0];
        let checkpoint = (first.index() > LogIndex(1))
            .then(|| read_checkpoint(&mut self.log, first.index()))
            .transpose()?;
        if let Some(checkpoint) = &checkpoint {
            // The copy must reach the checkpoint, and the service's snapshot that has allowed the trim.
            end = self.log.commit_index()?.max(checkpoint.id.index);
        }

        let cluster_id = self.log.cluster_id().expect("a node has answered");
        if let Some(old) = self.old.filter(|old| old.identity.cluster_id != cluster_id) {
            let what =
                format!("{} is a backup of another cluster; make a new one with --output", old.dir.display());
            return Err(BackupError::BadDirectory(what));
        }
        let check =
            |old: &'a OldBackup| HistoryCheck::begin(&old.dir, first.index(), end, checkpoint.as_ref());
        let history = self.old.map(check).transpose()?;
        let needs = ArchiveNeeds::new(checkpoint.as_slice());
        let copy = match self.old {
            Some(old) => LogCopy::create_like(RealDisk, self.dir, old.identity, first, checkpoint)?,
            None => LogCopy::create(RealDisk, self.dir, cluster_id, first, checkpoint)?,
        };
        let copied = self.fill(copy, Start { entries, end, needs, history });
        if !matches!(copied, Ok(Some(_))) {
            remove_copy(self.dir)?;
        }
        copied
    }

    fn fill(&mut self, mut copy: LogCopy, start: Start<'_>) -> Result<Option<Backup>, BackupError> {
        let Start { mut entries, end, mut needs, mut history } = start;
        let first = *entries[0].header();
        let lists = read_deleted_topics(self.cluster, first.base_offset);
        log::write_deleted_lists(&RealDisk, &log_of(self.dir), &first, &lists)?;

        let mut bytes = 0;
        let mut next = first.index;
        let last = 'log: loop {
            for entry in entries {
                if entry.index() != next {
                    return Ok(None);
                }
                history.iter_mut().try_for_each(|history| history.check_entry(&entry))?;
                needs.note(&entry.view());
                bytes += entry.len_bytes() as u64;
                copy.append(entry.clone())?;
                if next == end {
                    break 'log *entry.header();
                }
                next = next.next();
            }
            (self.on_progress)(Progress::Log { copied: next.prev(), end })?;
            entries = self.log.read_log(next)?;
        };

        let mut backup = Backup {
            last,
            bytes,
            lists_start: lists.first().map_or(first.base_offset, |(offset, _)| *offset),
            has_erased_events: false,
            repaired: Vec::new(),
            previous: Vec::new(),
            is_continued: history.is_some_and(|history| history.is_continued),
        };
        // A cluster that has never had rules for kept topics has no archive.
        if needs.rules().index > LogIndex::ZERO {
            self.copy_archive(&needs, &mut backup)?;
        }
        copy.finish()?;
        Ok(Some(backup))
    }

    /// Writes the archive and its rules. `needs` has seen the whole copied log.
    fn copy_archive(&mut self, needs: &ArchiveNeeds, backup: &mut Backup) -> Result<(), BackupError> {
        let rules = self.log.read_rules()?;
        if let Some(old) = self.old.filter(|_| backup.is_continued) {
            old.share_archive(rules.index, needs.history())?;
        }
        let mut archive = open_archive(RealDisk, self.dir, Arc::new(rules), needs.history())?;
        backup.repaired = find_damage(&mut archive)?;
        // With the highest index, all trims in the copied log count.
        let end = needs.log_start(LogIndex(COUNTER_MAX));
        fill_archive(&mut archive, end, |archive, request| {
            (self.on_progress)(Progress::Archive { copied: request.span.first, end })?;
            let piece = self.log.read_archive(request)?;
            match &piece {
                Some(piece) => backup.bytes += piece.runs.len() as u64,
                // The cluster's rules have changed, so the copy continues under the new rules.
                None => archive.set_rules(Arc::new(self.log.read_rules()?)),
            }
            Ok::<_, BackupError>(piece)
        })?;
        backup.has_erased_events =
            archive.rules().erasures.iter().any(|erasure| erasure.before > needs.first_stored);
        Ok(write_backup_rules(&RealDisk, self.dir, archive.rules())?)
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
    Err(Error::NotReady { text: "no node sent a state that reaches the log; try again".to_owned() })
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
