//! Finds the files that have removed events, and remembers how far the others are clean. A file is *clean* up to an index if it has no
//! event that the archive's rules at this log index remove. An *erasure* is the record of a `tercet topic erase` in the rules.
//!
//! An erasure concerns few files, but only their events can tell which. So the archive reads the blocks of the erased topic, and writes
//! only the files with a match again. One pass over a file checks all erasures up to then.
//!
//! The rules can't keep each erasure for ever. Once a record is dropped, nobody can check a file against it, so a file that is not
//! known to be clean of it is no longer read. That knowledge must survive restarts and travel with backups, so it is in the file's name.
//! One marker for all files would also vouch for an old file that somebody has copied in, and its loss would cost the whole archive.
//!
//! A rename of each file for each erasure is too expensive. So a name may lag behind by [`ErasureLimits::lag`] erasures, and the leader
//! allows for that before it drops a record.
//!
//! This module updates the catalog, and renames files. It only flags a file with removed events as outdated; `work.rs` replaces that file.

use tercet_core::base::ids::LogIndex;
use tercet_core::entry::{DELETIONS_MAX, ERASURES_MAX, Span};

use super::catalog::File;
use super::file::FileName;
use super::keep_filter::Removal;
use super::step::{FILES_MAX, Step, Stop, Syncing};
use super::{Archive, ArchiveError};
use crate::log::Disk;

/// How many erasures the rules remember. All members have the same values.
#[derive(Clone, Copy, Debug)]
pub struct ErasureLimits {
    /// From this number on, each new record replaces the oldest one, if all members are clean of that.
    pub records_max: usize,
    /// A deleted topic needs fewer records than this. Other erasures have room for `records_max` more.
    pub deletions_max: usize,
    /// The newest records stay even if they concern no kept event, so that users can ask whether the last copy is gone.
    pub recent: usize,
    /// A member that reports a clean index is, after a restart, still clean of all but this many erasures up to that index.
    pub lag: usize,
}

impl Default for ErasureLimits {
    fn default() -> Self {
        Self { records_max: ERASURES_MAX, deletions_max: DELETIONS_MAX, recent: 1024, lag: 4096 }
    }
}

/// The search for erased events in one file.
pub(super) struct Scan {
    name: FileName,
    /// The events that are still to be read.
    rest: Span,
    /// The rules when the scan began. Later erasures can match the events that it has read already.
    rules_index: LogIndex,
}

impl<D: Disk> Archive<D> {
    /// No file has an event that the rules of this index remove.
    pub(super) fn clean_index(&self) -> LogIndex {
        let rules = self.rules();
        let of_files = self.catalog.files.iter().map(|file| file.clean_index_under(rules));
        of_files
            .chain(self.work.clean_index())
            .chain(self.clean_index_limit())
            .fold(rules.index, LogIndex::min)
    }

    /// The highest clean index that the names of the files allow.
    fn clean_index_limit(&self) -> Option<LogIndex> {
        // Rules from before cluster version 9 have no history. Then names have no clean index, and set no limit.
        self.rules().history?;
        let with_events = self.catalog.files.iter().filter(|file| file.header.has_events());
        let named = self.count_erasures(with_events.map(|file| file.named_index).min()?);
        self.rules().erasures.get(named + self.limits.erasures.lag).map(|erasure| erasure.since.prev())
    }

    /// The number of records up to this index.
    fn count_erasures(&self, index: LogIndex) -> usize {
        self.rules().erasures.partition_point(|erasure| erasure.since <= index)
    }

    /// Renames some files whose names lag behind. Renaming begins at half of the allowed lag, so that the names don't hold back the
    /// reported clean index.
    pub(super) fn update_names(&mut self) -> Result<Option<Step>, Stop> {
        // Without a history, the rules are from before cluster version 9, whose names have no clean index.
        if self.rules().history.is_none() {
            return Ok(None);
        }
        let files = &self.catalog.files;
        let last_jump_end = self.history.last_jump_end();
        let to_new_name =
            |file: &File| FileName { clean_index: file.clean_index, last_jump_end, ..file.name() };
        let needs_name = |at: &usize| {
            let file = &files[*at];
            let clean = self.count_erasures(file.clean_index_under(self.rules()));
            let lag = clean.saturating_sub(self.count_erasures(file.named_index));
            file.header.has_events()
                && lag > self.limits.erasures.lag / 2
                && file.holes.is_empty()
                && file.fits_history()
                // The new name must not replace another file with the same header.
                && files.iter().all(|other| other.header != file.header || other.name() == file.name())
        };
        let lagging = Vec::from_iter((0..files.len()).filter(needs_name).take(FILES_MAX));
        if lagging.is_empty() {
            return Ok(None);
        }

        let durable_index = self.clean_index();
        for at in lagging {
            let name = to_new_name(&self.catalog.files[at]);
            assert!(name.clean_index > self.catalog.files[at].named_index, "a rename raises the clean index");
            if let Err(error) = self.disk.rename(&self.path_of(at), &self.dir.join(name.to_string())) {
                // Opening the file marks it as damaged if it is gone. Then it is no longer renamed.
                self.opened.clear();
                self.open(at)?;
                return Err(error.into());
            }
            self.catalog.files[at].named_index = name.clean_index;
            self.catalog.files[at].last_jump_end = last_jump_end;
            // Until the directory is synced, a power loss can bring the old name back.
            self.work.is_synced = false;
        }
        let step = self.sync_directory(Syncing::Directory(durable_index))?;
        // The sync has only begun. Until it ends, the archive reports at most `durable_index`.
        self.work.is_synced = true;
        Ok(Some(step))
    }

    /// What the directory of a file says of the events that the rules remove.
    pub(super) fn classify_removal(&mut self, at: usize) -> Result<Removal, ArchiveError> {
        let file = &self.catalog.files[at];
        let clean_index = file.clean_index_under(self.rules());
        let mut removal = Removal::None;
        if file.header.has_events() && clean_index != self.rules().index {
            self.open(at)?.visit_topics(|topic, row, _| {
                removal = removal.join(self.keep_filter.classify_removal(topic, &row, clean_index));
            });
        }
        Ok(removal)
    }

    /// Finds out for some files whether the rules remove events from them. Returns `false` if no file needed a check.
    pub(super) fn check_files(&mut self) -> Result<bool, ArchiveError> {
        let rules_index = self.rules().index;
        let unchecked = self.catalog.find_unchecked(self.rules(), FILES_MAX);
        let mut bytes_left = self.limits.step_bytes;
        for at in unchecked.iter().copied() {
            match self.classify_removal(at)? {
                Removal::None => self.catalog.files[at].clean_index = rules_index,
                Removal::Certain => self.catalog.files[at].is_outdated = true,
                Removal::Possible(rest) => {
                    let scan = Scan { name: self.catalog.files[at].name(), rest, rules_index };
                    self.scan_file(at, scan, &mut bytes_left)?;
                }
            }
            if bytes_left == 0 {
                break;
            }
        }
        Ok(!unchecked.is_empty())
    }

    /// Continues the scan of an earlier step. False: there is none.
    pub(super) fn continue_scan(&mut self) -> Result<bool, ArchiveError> {
        let Some(scan) = self.work.scan.take() else { return Ok(false) };
        let is_scanned = |file: &File| {
            file.name() == scan.name
                && file.holes.is_empty()
                && !file.is_outdated
                && !file.is_refused(self.rules())
        };
        let Some(at) = self.catalog.files.iter().position(is_scanned) else { return Ok(false) };
        let mut bytes_left = self.limits.step_bytes;
        self.scan_file(at, scan, &mut bytes_left)?;
        Ok(true)
    }

    /// Reads blocks until `bytes_left` is used up, and then stores the scan for the next step. A removed event flags the file as outdated.
    /// If the scan ends without one, the file's clean index grows.
    fn scan_file(&mut self, at: usize, mut scan: Scan, bytes_left: &mut u64) -> Result<(), ArchiveError> {
        assert!(
            !self.catalog.files[at].is_refused(self.rules()),
            "the rules name each erasure that can match"
        );
        let directory = self.open(at)?;
        for (place, block) in directory.blocks.iter().enumerate().skip(directory.find_block(scan.rest.first))
        {
            if scan.rest.is_empty() {
                break;
            }
            if *bytes_left == 0 {
                self.work.scan = Some(scan);
                return Ok(());
            }
            *bytes_left = bytes_left.saturating_sub(block.runs_bytes.into());
            let mut has_match = false;
            self.filter_block(at, &directory, place, |_, is_kept| has_match |= !is_kept)?;
            if has_match {
                self.catalog.files[at].is_outdated = true;
                return Ok(());
            }
            scan.rest.first = block.next_offset;
        }
        self.catalog.files[at].clean_index = scan.rules_index;
        Ok(())
    }
}
