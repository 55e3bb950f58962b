//! The archive: files with the events of kept topics, which outlive the log (decision 0033).
//!
//! The log has one retention for all topics, so a busy topic would push out a precious one. Removing single events from segments would
//! break the chain of checksums. So each node copies the kept events into files of its own before the log is trimmed. The committed
//! *rules* say which topics are kept, and which events are erased.
//!
//! ```text
//!                     ┌─ the log, for a segment that has ended
//! rules ─▶ catalog ───┼─ a peer, for a gap before the log        ─▶ filter ─▶ draft ─▶ sync ─▶ rename ─▶ sync
//!                     └─ own files, to remove events or to merge
//! ```
//!
//! The reader of a node uses [`Archive`], and so do backups and restores. It has no thread, clock or socket, and changes no segment.
//!
//! The *catalog* says in memory which file has which events. A *gap* is a span of kept events that no file has, and the *draft* is the file
//! that is being written. [`Archive::step`] writes, renames and deletes files. In this file, only new rules or a new history change the disk:
//! they can delete the draft.

mod catalog;
pub mod changes;
mod clean;
mod compress;
mod file;
mod keep_filter;
mod keys;
mod log_times;
mod origins;
mod read;
mod runs;
mod step;
#[cfg(test)]
mod tests;
mod unconfirmed;
mod work;
mod write;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use self::catalog::{Catalog, File, LogCheck};
pub use self::clean::ErasureLimits;
pub use self::file::{Block, FileHeader, FileName};
pub use self::keep_filter::KeepFilter;
use self::log_times::Moment;
pub use self::origins::{ForeignFiles, Origins, delete_marks};
use self::read::Opened;
pub use self::read::{ArchiveError, FoundTime};
pub use self::runs::{Archived, RunWriter, visit_entry, visit_runs};
pub use self::step::{LogSource, Step};
use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::entry::{ArchiveRules, LogHistory, NEVER, Span};

use self::work::Work;
pub use crate::log::layout::ARCHIVE_NAME;
use tercet_core::protocol::archive::{ArchiveReport, GAPS_MAX};

use crate::log::{Disk, DiskError, DiskErrorKind, LogReader, ReadError, ReplacedLog};

/// For the tables of `docs/internals/PROTOCOL.md`.
pub const LAYOUTS: &[tercet_core::base::layout::Layout] = &[FileHeader::LAYOUT, Block::LAYOUT];

#[derive(Clone, Copy, Debug)]
pub struct ArchiveLimits {
    /// Bytes of the runs in a block. A single larger event is allowed.
    pub block_bytes: usize,
    /// After this many bytes of topic rows, the next file begins.
    pub rows_bytes: usize,
    /// This many neighbours are merged, if they have at most `merged_bytes` together.
    pub merge_count: usize,
    pub merged_bytes: u64,
    /// A file with the events of a peer ends when it has this size.
    pub copied_bytes: u64,
    /// Bytes of the log, or of archived events, that one step reads.
    pub step_bytes: u64,
    /// The pause between two scrubs. A scrub reads all files to find damage.
    pub scrub_pause_ns: u64,
    pub erasures: ErasureLimits,
}

impl Default for ArchiveLimits {
    fn default() -> Self {
        Self {
            block_bytes: 256 << 10,
            rows_bytes: 512 << 10,
            merge_count: 16,
            merged_bytes: 64 << 20,
            copied_bytes: u64::MAX,
            step_bytes: 1 << 20,
            scrub_pause_ns: 24 * 3600 * tercet_core::base::clock::NS_PER_S,
            erasures: ErasureLimits::default(),
        }
    }
}

pub struct Archive<D: Disk> {
    disk: D,
    dir: PathBuf,
    limits: ArchiveLimits,
    keep_filter: KeepFilter,
    history: Arc<LogHistory>,
    catalog: Catalog,
    /// The catalog was filled from the names in the directory.
    is_loaded: bool,
    /// A cache with the index of blocks and topics of the files that were read last. The latest file comes first.
    opened: VecDeque<Opened>,
    work: Work<D::File>,
    /// The number of damaged parts that were found.
    damage_count: u64,
    /// Damage that was found outside of a step or a read. The next step returns it.
    unreported_damage: Option<String>,
    /// The time of the last call of `set_time`.
    now: Option<Moment>,
    /// Logs that a leader's checkpoint has replaced. Events that were archived from their ends are not read (`unconfirmed.rs`).
    replaced_logs: Vec<ReplacedLog>,
}

impl<D: Disk> Archive<D> {
    /// The archive in the directory of a log. It has no rules, and reads nothing yet.
    pub fn new(disk: D, group_dir: &Path, limits: ArchiveLimits) -> Self {
        Self {
            disk,
            dir: group_dir.join(ARCHIVE_NAME),
            limits,
            keep_filter: KeepFilter::default(),
            history: Arc::default(),
            catalog: Catalog::default(),
            is_loaded: false,
            opened: VecDeque::new(),
            work: Work::default(),
            damage_count: 0,
            unreported_damage: None,
            now: None,
            replaced_logs: Vec::new(),
        }
    }

    pub const fn rules(&self) -> &Arc<ArchiveRules> {
        self.keep_filter.rules()
    }

    /// The filter of these rules.
    pub const fn keep_filter(&mut self) -> &mut KeepFilter {
        &mut self.keep_filter
    }

    pub const fn limits(&self) -> &ArchiveLimits {
        &self.limits
    }

    pub const fn damage_count(&self) -> u64 {
        self.damage_count
    }

    /// Only committed rules may be set, because the archive deletes what they don't keep.
    pub fn set_rules(&mut self, rules: Arc<ArchiveRules>) {
        if rules != *self.rules() {
            self.catalog.change_rules(self.keep_filter.rules(), &rules);
            self.keep_filter = KeepFilter::new(rules);
            self.work.may_need_maintenance = true;
            self.adapt_draft();
        }
    }

    pub const fn history(&self) -> &Arc<LogHistory> {
        &self.history
    }

    /// Sets the committed history. It must be at least as new as the rules.
    pub fn set_history(&mut self, history: Arc<LogHistory>) {
        self.history = history;
        if !self.is_loaded {
            return;
        }
        // The draft can have events that a new jump has given up.
        if self.work.draft.is_some() {
            self.drop_draft();
        }
        self.catalog.files.retain(|file| !file.name().is_foreign(&self.history));
        self.catalog.files.iter_mut().for_each(|file| file.compare_with(&self.history));
        self.note_files();
    }

    /// Reads the names of the files, unless that was done. The files of the log begin at this entry and event.
    ///
    /// # Errors
    /// The directory can't be read.
    pub fn load(&mut self, first_index: LogIndex, first_offset: Offset) -> Result<(), DiskError> {
        if !self.is_loaded {
            let names = list_if_present(&self.disk, &self.dir)?;
            let open = |name: FileName| {
                // The log no longer has the entry that such a file names, so `compare_with_log` could not check the file.
                let is_before_log = name.header.proof_index < first_index;
                File::new(
                    name,
                    if is_before_log { LogCheck::Passed } else { LogCheck::Pending(first_offset) },
                    &self.history,
                )
            };
            let files = names.iter().filter_map(|name| FileName::parse(name));
            self.catalog.files = files.filter(|file| !file.is_foreign(&self.history)).map(open).collect();
            let group_names = list_if_present(&self.disk, self.group_dir())?;
            self.hide_unconfirmed(&group_names);
            // A killed process may have left names that are not durable. So the first step syncs the directory, unless it is empty.
            self.work.is_synced = names.is_empty();
            self.is_loaded = true;
            self.note_files();
        }
        Ok(())
    }

    fn group_dir(&self) -> &Path {
        self.dir.parent().expect("it is in that of a log")
    }

    /// Call this after the state of a file has changed. Computes the gaps again, and schedules maintenance and the comparison with the log.
    fn note_files(&mut self) {
        self.catalog.choose(self.keep_filter.rules());
        self.work.may_need_maintenance = true;
        self.work.has_pending_log_checks = true;
    }

    /// The newest rules under which a file was written or checked. With older ones, readers would miss its removed events in silence.
    pub fn newest_rules(&self) -> LogIndex {
        self.catalog.files.iter().map(|file| file.name().newest_rules()).max().unwrap_or_default()
    }

    /// The log has lost its entries from this index on. Only an accepted loss does that to entries that were archived.
    pub fn note_truncation(&mut self, first_removed: LogIndex, log: &LogReader<D::File>) {
        let mut lost =
            self.catalog.files.iter_mut().filter(|file| file.header.proof_index >= first_removed).peekable();
        if lost.peek().is_some() {
            lost.filter(|file| file.log_check == LogCheck::Passed)
                .for_each(|file| file.log_check = LogCheck::Pending(log.first_offset()));
            self.note_files();
        }
    }

    /// Compares the files that reach into the log with its entries.
    ///
    /// After `--accept-loss`, the log can lack archived events. So a file's header names an entry of its log and
    /// that entry's chain value (`proof_index`, `proof_chain`). The file fails if this log has committed another entry there, or lacks
    /// the entry although `is_final` says that no further one will arrive. Readers then get only its events from before the log.
    ///
    /// # Errors
    /// The log is damaged.
    pub fn compare_with_log(
        &mut self,
        log: &mut LogReader<D::File>,
        committed: LogIndex,
        is_final: bool,
    ) -> Result<(), ReadError> {
        if !self.work.has_pending_log_checks {
            return Ok(());
        }
        let mut has_changed = false;
        for file in &mut self.catalog.files {
            let LogCheck::Pending(next) = file.log_check else {
                continue;
            };
            let FileHeader { proof_index, proof_chain, .. } = file.header;
            let chain = match log.read_from_index(proof_index, proof_index, 1) {
                Err(ReadError::Trimmed { .. }) => None,
                entries => entries?.first().map(tercet_core::entry::Entry::chain),
            };
            let is_decided = is_final || proof_index <= committed;
            if chain == Some(proof_chain) {
                file.log_check = LogCheck::Passed;
            } else if is_decided {
                file.log_check = LogCheck::Failed(next);
            } else {
                continue;
            }
            has_changed = true;
        }
        if has_changed {
            self.note_files();
        }
        self.work.has_pending_log_checks =
            self.catalog.files.iter().any(|file| matches!(file.log_check, LogCheck::Pending(_)));
        Ok(())
    }

    /// The events that the rules keep, and that no file has. If there are rules, the last gap has no end.
    pub fn gaps(&self) -> &[Span] {
        self.catalog.gaps()
    }

    pub fn file_count(&self) -> u64 {
        self.catalog.files.len() as u64
    }

    /// The size of all files.
    pub fn size_bytes(&self) -> u64 {
        self.catalog.files.iter().map(|file| file.header.file_bytes).fold(0, u64::saturating_add)
    }

    /// What is on the disk. `None`: the files that the start has found are not synced yet.
    pub fn report(&self, log_start: Offset, first_stored: Offset) -> Option<ArchiveReport> {
        let mut gaps: Vec<_> = self.gaps().iter().copied().take(GAPS_MAX).collect();
        // The last gap that fits into the report also covers all later gaps. So the report never claims events that the archive lacks.
        if let Some(last) = gaps.get_mut(GAPS_MAX - 1) {
            last.next = NEVER;
        }
        let files = self.file_count();
        let bytes = self.size_bytes();
        (self.is_loaded && self.work.is_synced).then(|| ArchiveReport {
            rules_index: self.rules().index,
            clean_index: self.clean_index(),
            log_start,
            first_stored,
            files,
            bytes,
            gaps,
        })
    }
}

fn list_if_present(disk: &impl Disk, dir: &Path) -> Result<Vec<String>, DiskError> {
    match disk.list(dir) {
        Err(error) if error.kind() == DiskErrorKind::NotFound => Ok(Vec::new()),
        names => names,
    }
}
