//! Reads the data directory of a stopped node or of a backup, for `tercet log`, backups and restores. Changes nothing.
//!
//! It uses the same scan as the start of a node (`recovery.rs`), so both judge a log by the same rules.

use std::path::{Path, PathBuf};

use tercet_core::base::ids::{EntryId, LogIndex, Offset};
use tercet_core::entry::{Configuration, EntryKind, EntryView};

use super::LogOptions;
use super::checkpoint::{Checkpoint, StoredCheckpoint};
use super::checkpoint_files::CheckpointFiles;
use super::disk::{Disk, DiskErrorKind, Lock};
use super::error::LogError;
use super::hard_state::{HardStateFile, StoredHardState};
use super::identity::Identity;
use super::layout::{HARD_STATE_NAME, LOCK_NAME, group_dir};
use super::recovery::{Depth, EntriesOnly, LogDirectory, RecoveryReport, RecoveryVisitor};
use super::recovery_rules::{Found, Standing};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SegmentReport {
    pub file: PathBuf,
    pub seq: u64,
    pub base_index: LogIndex,
    /// Index of its last entry; `base_index - 1` if it is empty.
    pub last_index: LogIndex,
    /// Position where its last entry ends.
    pub end_position: u64,
    pub sealed: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VerifyReport {
    pub identity: Identity,
    pub hard_state: StoredHardState,
    pub segments: Vec<SegmentReport>,
    pub last: EntryId,
    pub last_chain: u64,
    pub next_offset: Offset,
    /// A lower bound of the commit index.
    pub commit_hint: LogIndex,
    /// Counts, and a torn write above the watermark if there is one.
    pub recovery: RecoveryReport,
}

/// Remembers the last row of the decision table that ended a segment.
struct LastRow {
    standing: Option<Standing>,
    found: Option<Found>,
}

impl RecoveryVisitor for LastRow {
    fn ended(&mut self, standing: Standing, found: Found) {
        self.standing = Some(standing);
        self.found = Some(found);
    }
}

/// The row of the decision table ([`recovery_rules`](super::recovery_rules)) that ends the log, or that describes the first damage.
/// `None` if an earlier error stops the scan. Takes no lock and changes nothing. For tests.
pub fn find_last_row<D: Disk>(disk: &D, data_dir: &Path, options: &LogOptions) -> Option<(Standing, Found)> {
    let cluster_id = Identity::read(disk, data_dir).ok()?.cluster_id;
    let log_directory = LogDirectory::new(disk, data_dir, options, cluster_id);
    let mut row = LastRow { standing: None, found: None };
    // The error is not needed, because `row` describes the same damage.
    let _ = log_directory.survey(Depth::All, &mut row);
    row.standing.zip(row.found)
}

/// Other readers share the lock. A directory without a lock file was never opened, and must not get one here.
pub(super) fn lock_for_reading(disk: &impl Disk, data_dir: &Path) -> Result<Option<Lock>, LogError> {
    match disk.lock(&data_dir.join(LOCK_NAME), false) {
        Err(error) if error.kind() == DiskErrorKind::NotFound => Ok(None),
        lock => Ok(Some(lock?)),
    }
}

/// Reads and verifies a whole directory and passes every entry to `visitor`. Changes nothing. The report contains a
/// torn write above the watermark; damage below it is an error.
///
/// # Errors
/// As [`LogStore::open`](super::LogStore::open). A directory in use is `Locked`.
pub fn verify<D: Disk>(
    disk: &D,
    data_dir: &Path,
    options: &LogOptions,
    visitor: &mut dyn FnMut(&EntryView<'_>, LogIndex),
) -> Result<VerifyReport, LogError> {
    let identity = Identity::read(disk, data_dir)?;
    let _lock = lock_for_reading(disk, data_dir)?;
    let (_, hard_state) = HardStateFile::open(disk, &data_dir.join(HARD_STATE_NAME), false)?;
    let log_directory = LogDirectory::new(disk, data_dir, options, identity.cluster_id);
    let survey = log_directory.survey(Depth::All, &mut EntriesOnly(visitor))?;
    let segments = survey.live.iter().map(|live| {
        let published = live.segment.published();
        SegmentReport {
            file: live.segment.path().to_owned(),
            seq: live.segment.seq(),
            base_index: live.segment.base_index(),
            last_index: published.last_index,
            end_position: published.end_position,
            sealed: live.slot.next_seq.is_some(),
        }
    });
    Ok(VerifyReport {
        identity,
        hard_state,
        segments: segments.collect(),
        last: survey.tail.id,
        last_chain: survey.tail.chain,
        next_offset: survey.tail.next_offset,
        commit_hint: survey.commit_hint,
        recovery: survey.report,
    })
}

struct NewestConfiguration {
    newest: Option<Configuration>,
    /// The index of the checkpoint. Configurations up to there must not replace the checkpoint's own.
    checkpoint: LogIndex,
}

impl RecoveryVisitor for NewestConfiguration {
    fn checkpoint(&mut self, stored: &StoredCheckpoint) {
        self.newest = stored.checkpoint.configuration().ok();
        self.checkpoint = stored.checkpoint.id.index;
    }

    fn entry(&mut self, entry: &EntryView<'_>, _commit_hint: LogIndex) {
        let header = entry.header();
        if header.kind == EntryKind::Configuration && header.index > self.checkpoint {
            self.newest = entry.configuration_after(self.newest.as_ref()).ok();
        }
    }
}

/// The newest configuration in the log, as far as the log can be read. Takes no lock and changes nothing.
pub fn read_configuration<D: Disk>(disk: &D, data_dir: &Path, options: &LogOptions) -> Option<Configuration> {
    let cluster_id = Identity::read(disk, data_dir).ok()?.cluster_id;
    let log_directory = LogDirectory::new(disk, data_dir, options, cluster_id);
    let mut found = NewestConfiguration { newest: None, checkpoint: LogIndex::ZERO };
    // The next start reports damage.
    let _ = log_directory.survey(Depth::FromCheckpoint(0), &mut found);
    found.newest
}

/// The offset at which the oldest segment begins. Takes no lock and changes nothing.
///
/// # Errors
/// The headers of the segments, or the entries after the checkpoint, can't be read.
pub fn read_first_offset<D: Disk>(
    disk: &D,
    data_dir: &Path,
    options: &LogOptions,
) -> Result<Offset, LogError> {
    let identity = Identity::read(disk, data_dir)?;
    let log_directory = LogDirectory::new(disk, data_dir, options, identity.cluster_id);
    let survey = log_directory.survey(Depth::FromCheckpoint(0), &mut EntriesOnly(&mut |_, _| {}))?;
    Ok(survey.live.first().map_or(survey.tail.next_offset, |oldest| oldest.segment.header().base_offset))
}

/// Identifies an entry and all entries before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChainedId {
    pub id: EntryId,
    pub chain: u64,
}

/// The id and the chain value of the last entry. Takes no lock and changes nothing.
///
/// # Errors
/// As for [`read_first_offset`].
pub fn read_last_entry<D: Disk>(
    disk: &D,
    data_dir: &Path,
    options: &LogOptions,
) -> Result<ChainedId, LogError> {
    let identity = Identity::read(disk, data_dir)?;
    let log_directory = LogDirectory::new(disk, data_dir, options, identity.cluster_id);
    let survey = log_directory.survey(Depth::FromCheckpoint(0), &mut EntriesOnly(&mut |_, _| {}))?;
    Ok(ChainedId { id: survey.tail.id, chain: survey.tail.chain })
}

/// Passes each entry to `visitor`. Takes no lock and changes nothing.
///
/// # Errors
/// The log is damaged. The visitor has got the entries before the damage.
pub fn read_entries<D: Disk>(
    disk: &D,
    data_dir: &Path,
    options: &LogOptions,
    visitor: &mut dyn FnMut(&EntryView<'_>, LogIndex),
) -> Result<(), LogError> {
    read_entries_from(disk, data_dir, options, LogIndex::ZERO, visitor)
}

/// As [`read_entries`], but it may skip segments that end before `first`.
///
/// # Errors
/// As for [`read_entries`].
pub fn read_entries_from<D: Disk>(
    disk: &D,
    data_dir: &Path,
    options: &LogOptions,
    first: LogIndex,
    visitor: &mut dyn FnMut(&EntryView<'_>, LogIndex),
) -> Result<(), LogError> {
    let identity = Identity::read(disk, data_dir)?;
    let log_directory = LogDirectory::new(disk, data_dir, options, identity.cluster_id);
    log_directory.survey(Depth::From(first), &mut EntriesOnly(visitor)).map(drop)
}

/// The intact checkpoints of a stopped node, the older one first.
pub fn read_checkpoints<D: Disk>(
    disk: &D,
    data_dir: &Path,
    options: &LogOptions,
) -> Result<Vec<Checkpoint>, LogError> {
    let identity = Identity::read(disk, data_dir)?;
    let group_dir = group_dir(data_dir, options.group());
    let files = CheckpointFiles::read(disk, &group_dir, identity.cluster_id, options.group())?;
    Ok(files.older.into_iter().chain(files.newest).map(|stored| stored.checkpoint).collect())
}
