//! The archive of a directory that no node uses: for backups, restores, and `tercet log`.
//!
//! A running node gives its archive the committed rules, runs its syncs, and fetches missing events from peers. Here [`ArchiveNeeds`] gets
//! the rules from the log, and [`fill_archive`] runs the same steps in a loop. Only that function and
//! [`write_backup_rules`] change files.
//!
//! The *rules* say which topics are kept and which events are erased. A *gap* is a span of kept events that the archive lacks. The
//! functions that read take `&mut Archive`, because a read records damaged parts as gaps in memory.

use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;

use tercet_core::base::bytes::{ByteReader, ByteWriter};
use tercet_core::base::checksum::crc32;
use tercet_core::base::ids::{COUNTER_MAX, LogIndex, Offset};
use tercet_core::entry::{
    ArchiveRules, CONFIGURATION_BYTES_MAX, Configuration, EntryKind, EntryView, LogHistory, RestoreRule, Span,
};
use tercet_core::protocol::archive::{Piece, PieceRequest};

use crate::archive::{ARCHIVE_NAME, Archive, ArchiveError, ArchiveLimits, Archived, Origins, Step};
use crate::lifecycle::{GROUP, NodeFailure};
use crate::log::layout::{RULES_NAME, group_dir};
use crate::log::{Checkpoint, Disk, DiskFile, Identity, LogError};

/// An entry that trims the log.
#[derive(Debug)]
struct Trim {
    index: LogIndex,
    /// The first event that remains.
    log_start: Offset,
}

/// What a log says of its archive. Pass it each entry.
#[derive(Default, Debug)]
pub struct ArchiveNeeds {
    rules: Arc<ArchiveRules>,
    /// Of the newest configuration, which has the index `configuration_index`.
    history: Arc<LogHistory>,
    restore_rule: Option<RestoreRule>,
    configuration_index: LogIndex,
    /// The first event in the files of the log.
    pub first_stored: Offset,
    trims: Vec<Trim>,
}

impl ArchiveNeeds {
    pub fn new(checkpoints: &[Checkpoint]) -> Self {
        let mut needs = Self::default();
        checkpoints.iter().for_each(|checkpoint| needs.note_configuration(&checkpoint.configuration.view()));
        needs
    }

    pub fn note(&mut self, entry: &EntryView<'_>) {
        if self.first_stored == Offset::ZERO {
            self.first_stored = entry.header().base_offset;
        }
        match entry.header().kind {
            EntryKind::Trim => {
                let index = entry.header().index;
                self.trims.extend(entry.trim().map(|start| Trim { index, log_start: start.offset }));
            }
            EntryKind::Configuration => self.note_configuration(entry),
            _ => {}
        }
    }

    fn note_configuration(&mut self, entry: &EntryView<'_>) {
        let Ok(Configuration { mut archive, history, restore_rule, .. }) = entry.configuration() else {
            return;
        };
        // This fails only for rules that are older than the checkpoint's, or if the checkpoint is missing, which reading the log reports.
        let _ = Arc::make_mut(&mut archive).inherit(&self.rules);
        self.note_rules(archive);
        if entry.header().index > self.configuration_index {
            self.configuration_index = entry.header().index;
            self.history = history;
            self.restore_rule = restore_rule;
        }
    }

    pub const fn history(&self) -> &Arc<LogHistory> {
        &self.history
    }

    pub(super) const fn restore_rule(&self) -> Option<RestoreRule> {
        self.restore_rule
    }

    fn note_rules(&mut self, rules: Arc<ArchiveRules>) {
        if rules.index > self.rules.index {
            self.rules = rules;
        }
    }

    /// The newest rules.
    pub const fn rules(&self) -> &Arc<ArchiveRules> {
        &self.rules
    }

    /// The start of the log as of this entry. Only the archive has the kept events before it.
    pub fn log_start(&self, last: LogIndex) -> Offset {
        let trims = self.trims.iter().filter(|trim| trim.index <= last);
        trims.map(|trim| trim.log_start).fold(self.first_stored, Offset::max)
    }

    /// A backup can have newer rules than its log.
    ///
    /// # Errors
    /// The disk fails, or those rules are damaged.
    pub fn note_backup_rules(&mut self, disk: &impl Disk, data_dir: &Path) -> Result<(), NodeFailure> {
        // A node has that file only if somebody has copied it there, perhaps from another cluster.
        let is_node = Identity::read(disk, data_dir).is_ok_and(|identity| !identity.is_backup());
        if !is_node && let Some(rules) = read_backup_rules(disk, data_dir)? {
            self.note_rules(Arc::new(rules));
        }
        Ok(())
    }

    /// Opens the archive of the same data directory, under the newest rules that it has. `None`: there have never been any.
    ///
    /// # Errors
    /// The disk fails, or the rules of a backup are damaged.
    pub fn open<D: Disk>(&mut self, disk: D, data_dir: &Path) -> Result<Option<Archive<D>>, NodeFailure> {
        self.note_backup_rules(&disk, data_dir)?;
        (self.rules.index > LogIndex::ZERO)
            .then(|| open_archive(disk, data_dir, Arc::clone(&self.rules), &self.history))
            .transpose()
    }
}

/// # Errors
/// The disk fails.
pub fn open_archive<D: Disk>(
    disk: D,
    data_dir: &Path,
    rules: Arc<ArchiveRules>,
    history: &Arc<LogHistory>,
) -> Result<Archive<D>, NodeFailure> {
    load_archive(Archive::new(disk, &group_dir(data_dir, GROUP), ArchiveLimits::default()), rules, history)
}

pub(super) fn load_archive<D: Disk>(
    mut archive: Archive<D>,
    rules: Arc<ArchiveRules>,
    history: &Arc<LogHistory>,
) -> Result<Archive<D>, NodeFailure> {
    archive.set_history(Arc::clone(history));
    archive.set_rules(rules);
    // The callers use no event that is in the log, so no file needs a comparison with the log.
    // With the highest index as the log's start, all files count as older than the log.
    archive.load(LogIndex(COUNTER_MAX), Offset::ZERO)?;
    Ok(archive)
}

/// # Errors
/// The archive has files of another history, or can't be listed.
pub fn check_origins(disk: &impl Disk, data_dir: &Path, history: &LogHistory) -> Result<(), NodeFailure> {
    let owner = Identity::read(disk, data_dir).map_err(LogError::from)?.incarnation;
    Ok(Origins::read(disk, &group_dir(data_dir, GROUP), owner, history)?.check()?)
}

/// The kept events before `end` that an archive lacks.
pub fn gaps_before<D: Disk>(archive: &Archive<D>, end: Offset) -> Vec<Span> {
    let gaps = archive.gaps().iter().map(|gap| gap.clip(Span::new(Offset(1), end)));
    gaps.filter(|gap| !gap.is_empty()).collect()
}

/// Reads all files, so that their damaged parts count as gaps. Returns what is damaged.
///
/// # Errors
/// The system refuses to open a file.
pub fn find_damage<D: Disk>(archive: &mut Archive<D>) -> Result<Vec<String>, NodeFailure> {
    let mut next = Some(Offset::ZERO);
    let mut damage = Vec::new();
    while let Some(offset) = next {
        match archive.scrub(offset) {
            // The archive has recorded the damage, so the next call with the same offset gets past it.
            Err(ArchiveError::Damaged(what)) => damage.push(what),
            scrubbed => next = scrubbed?,
        }
    }
    Ok(damage)
}

/// Passes the archived events of a span to `take`, and each gap to `on_gap`, in order.
///
/// # Errors
/// The system refuses to open a file.
pub fn visit_archive<D: Disk>(
    archive: &mut Archive<D>,
    mut span: Span,
    mut take: impl FnMut(Archived<'_>),
    mut on_gap: impl FnMut(Span),
) -> Result<(), NodeFailure> {
    while !span.is_empty() {
        match archive.visit(span, &mut take) {
            Err(ArchiveError::Missing(_)) => {
                let missing = Span::new(span.first, archive.find_next(span.first).min(span.next));
                // An offset that no rule keeps is missing too, but it is no gap.
                let gaps = gaps_before(archive, missing.next).into_iter().map(|gap| gap.clip(missing));
                gaps.filter(|gap| !gap.is_empty()).for_each(&mut on_gap);
                span.first = missing.next;
            }
            // The archive has recorded the damage. The next round reads another file, or finds a gap.
            Err(ArchiveError::Damaged(_)) => {}
            visited => span.first = visited?,
        }
    }
    Ok(())
}

/// Works until the archive has all kept events before `end`, and no other file. `fetch` returns `None` after it has changed the rules, or
/// the span that the archive asks for.
///
/// # Errors
/// Those of `fetch`, or the disk fails.
pub fn fill_archive<D: Disk, E: From<NodeFailure>>(
    archive: &mut Archive<D>,
    end: Offset,
    mut fetch: impl FnMut(&mut Archive<D>, PieceRequest) -> Result<Option<Piece>, E>,
) -> Result<(), E> {
    while step_archive(archive, end, &mut fetch)? {}
    Ok(())
}

/// One step of [`fill_archive`]. False: nothing is left to do.
pub(super) fn step_archive<D: Disk, E: From<NodeFailure>>(
    archive: &mut Archive<D>,
    end: Offset,
    fetch: impl FnOnce(&mut Archive<D>, PieceRequest) -> Result<Option<Piece>, E>,
) -> Result<bool, E> {
    let step = match archive.step(None, end).expect("it reads no log") {
        Step::Idle => return Ok(false),
        Step::Wants(request) => {
            fetch(archive, request)?.map_or(Step::Worked, |piece| archive.take_piece(&piece))
        }
        step => step,
    };
    match step {
        // The task stores its result, and the next step reports a failure.
        Step::Sync(task) => drop(task.run()),
        Step::Failed(error) => return Err(NodeFailure::from(error).into()),
        // Only `take_piece` can have returned this: it has refused the piece.
        Step::Idle => {
            return Err(
                NodeFailure::Damaged("a part of the archive is not valid; try again".to_owned()).into()
            );
        }
        _ => {}
    }
    Ok(true)
}

/// The rules under which the archive of a backup is complete. `None`: it has no such file.
fn read_backup_rules(disk: &impl Disk, data_dir: &Path) -> Result<Option<ArchiveRules>, NodeFailure> {
    let path = group_dir(data_dir, GROUP).join(ARCHIVE_NAME).join(RULES_NAME);
    if !disk.exists(&path)? {
        return Ok(None);
    }
    let bytes = disk.read_file(&path, CONFIGURATION_BYTES_MAX as u64)?;
    let rules = bytes.split_last_chunk().filter(|(rules, crc)| crc32(rules) == u32::from_le_bytes(**crc));
    let rules = rules.and_then(|(rules, _)| ArchiveRules::parse(&mut ByteReader::new(rules)).ok());
    rules
        .map(Some)
        .ok_or_else(|| NodeFailure::Damaged(format!("{} is damaged; use another backup", path.display())))
}

/// Stores the rules under which the archive of a backup is complete.
///
/// # Errors
/// The disk fails.
pub fn write_backup_rules<D: Disk>(
    disk: &D,
    data_dir: &Path,
    rules: &ArchiveRules,
) -> Result<(), NodeFailure> {
    let group_dir = group_dir(data_dir, GROUP);
    let mut bytes = Vec::new();
    rules.encode(&mut bytes);
    bytes.put_u32(crc32(&bytes));
    let write = |dir: &Path| {
        disk.create_dir_all(dir)?;
        let file = disk.recreate(&dir.join(RULES_NAME), bytes.len() as u64)?;
        file.write_at(&[IoSlice::new(&bytes)], 0)?;
        file.sync_data()?;
        disk.sync_dir(dir).and_then(|()| disk.sync_dir(&group_dir))
    };
    Ok(write(&group_dir.join(ARCHIVE_NAME))?)
}
