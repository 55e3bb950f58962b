//! Opens the log: examines the directory, then repairs it in steps. A crash after any step is safe.
//!
//! 1. Write the accepted entries above the watermark and the hard state again, and sync them and the directory. After a
//!    failed sync, some of them may be only in the cache.
//! 2. Write the unconfirmed tail, if a torn write left one, into the hard state.
//! 3. After a torn write, start a new segment that supersedes the torn part. Otherwise move the watermark to the log's
//!    end.
//! 4. Correct seals that name a superseded segment.
//! 5. Remove superseded and obsolete files, unfinished ones, and the mapped tail.
//!
//! Step 1 writes only bytes that the files already have, or entries of the mapped tail. So a directory of an unknown version stays
//! unchanged.
//!
//! Before step 1, the file `spare` becomes a segment if it continues the log. If the disk fails during the examination, the boot id in
//! the hard state may be cleared. The next start then assumes a power loss.
//!
//! A segment *supersedes* all earlier entries from its first index on. A *seal* is the number of the next segment in a watermark slot.
//! *Obsolete* files precede the first segment that the checkpoint needs.

use std::io::IoSlice;
use std::path::Path;

use tercet_core::base::ids::{EntryId, LogIndex, Offset};
use tercet_core::entry::{EntryView, LogStart};

use super::{LogStore, TailState};
use crate::log::LogOptions;
use crate::log::checkpoint_files::{CHECKPOINT_FREE, CHECKPOINT_TEMPORARY};
use crate::log::checkpoint_writer::Checkpoints;
use crate::log::disk::{Disk, DiskFile};
use crate::log::end_record::EndRecord;
use crate::log::ends::{Ends, FirstEvent};
use crate::log::error::LogError;
use crate::log::files::Files;
use crate::log::hard_state::{HardStateFile, StoredHardState, note_possible_cache_loss};
use crate::log::identity::Identity;
use crate::log::key_hasher::KeyHasher;
use crate::log::layout::{
    ENTRIES_POSITION, HARD_STATE_NAME, LOCK_NAME, REPAIR_NAME, SPARE_NAME, TAIL_NAME, segment_name,
};
use crate::log::page_cache::CachedSlices;
use crate::log::purge::Purge;
use crate::log::recovery::{Depth, EntriesOnly, LogDirectory, RecoveryReport, RecoveryVisitor, Survey};
use crate::log::scanner::{Scanner, Tail};
use crate::log::segment::{Live, SegmentStart};
use crate::log::segments::Segments;
use crate::log::spares::Spares;
use crate::log::syncs::Syncs;
use crate::log::topic_counter::TopicCounter;
use crate::log::watermark::Watermark;
use crate::raft::TermRuns;

/// The state of the log after recovery.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recovered {
    pub identity: Identity,
    /// The hard state, with its unconfirmed tail up to date.
    pub hard_state: StoredHardState,
    /// The terms of the log, for the Raft core.
    pub runs: TermRuns,
    pub log_start: LogStart,
    /// One checkpoint file is missing or damaged, or the two files need different segments.
    pub lacks_checkpoint_copy: bool,
    /// The start of each segment except the first, for retention.
    pub segment_starts: Vec<SegmentStart>,
    pub last: EntryId,
    pub last_chain: u64,
    pub next_offset: Offset,
    pub last_log_time_ns: u64,
    /// A lower bound of the commit index; at most `last.index`.
    pub commit_hint: LogIndex,
    /// The last entry that this log may once have had after its current end (rule 11). Also in the hard state.
    pub unconfirmed_tail: Option<EntryId>,
    /// In a `memory` cluster: whether the log has all entries that the last process had written. `None` if that is unknown.
    pub has_cache: Option<bool>,
    /// Counts, and the torn write if there was one.
    pub report: RecoveryReport,
}

impl<D: Disk> LogStore<D> {
    /// Locks the directory, recovers the log and prepares it for appends. `visitor` receives every entry in order, with
    /// the commit hint. Ignore what it received if the call fails. Everything that was recovered is durable on return.
    ///
    /// # Errors
    /// The directory is not formatted, locked, or of an unknown version or another cluster. Or it is damaged below the
    /// watermark, or the disk fails.
    pub fn open(
        disk: D,
        data_dir: &Path,
        options: LogOptions,
        visitor: &mut dyn FnMut(&EntryView<'_>, LogIndex),
    ) -> Result<(Self, Recovered), LogError> {
        Self::open_at(disk, data_dir, options, Depth::All, false, &mut EntriesOnly(visitor))
    }

    /// As [`LogStore::open`], but starts at the newest checkpoint, if there is one: `visitor` receives it and the
    /// entries after it. Of earlier segments mostly the headers are read.
    pub fn open_from_checkpoint(
        disk: D,
        data_dir: &Path,
        options: LogOptions,
        visitor: &mut dyn RecoveryVisitor,
    ) -> Result<(Self, Recovered), LogError> {
        let depth = Depth::FromCheckpoint(options.start_read_bytes);
        Self::open_at(disk, data_dir, options, depth, false, visitor)
    }

    /// As [`LogStore::open_from_checkpoint`], for a node that accepts the loss of entries (decision 0008). Only
    /// entries in a checkpoint count as committed. [`LogStore::lower_commit_hints`] makes that durable.
    pub fn open_ignoring_commits(
        disk: D,
        data_dir: &Path,
        options: LogOptions,
        visitor: &mut dyn RecoveryVisitor,
    ) -> Result<(Self, Recovered), LogError> {
        let depth = Depth::FromCheckpoint(options.start_read_bytes);
        Self::open_at(disk, data_dir, options, depth, true, visitor)
    }

    fn open_at(
        disk: D,
        data_dir: &Path,
        options: LogOptions,
        depth: Depth,
        ignores_commit_hints: bool,
        visitor: &mut dyn RecoveryVisitor,
    ) -> Result<(Self, Recovered), LogError> {
        let identity = Identity::read(&disk, data_dir)?;
        let lock = disk.lock(&data_dir.join(LOCK_NAME), true)?;
        let log_directory = LogDirectory {
            repair: true,
            ignores_commit_hints,
            ..LogDirectory::new(&disk, data_dir, &options, identity.cluster_id)
        };
        let hard_state = data_dir.join(HARD_STATE_NAME);
        name_next_segment(&log_directory)?;
        let survey = log_directory.survey(depth, visitor);
        // After a disk error, this can change the hard state, so that the next start assumes a power loss.
        let survey = survey.inspect_err(|error| note_possible_cache_loss(&disk, &hard_state, error))?;
        let group_dir = log_directory.group_dir;
        let directory = disk.open_dir(&group_dir)?;
        directory.sync()?;

        let (hard_state, mut stored) = HardStateFile::open(&disk, &hard_state, true)?;
        let before = stored.unconfirmed_tail;
        let unconfirmed = survey.report.cut.as_ref().and_then(|cut| cut.unconfirmed);
        // A log that reaches the unconfirmed tail has none.
        stored.unconfirmed_tail = before.max(unconfirmed).filter(|unconfirmed| *unconfirmed > survey.tail.id);
        let recovered = to_recovered(&disk, identity, &survey, &stored, hard_state.number());
        let first_event = survey.live.last().and_then(find_first_event);
        let active = survey.live.last().map(|live| live.segment.header());
        let topic_counter =
            active.map(|active| TopicCounter::after(active, &survey.tail)).unwrap_or_default();
        let key_hasher = active.map(|active| KeyHasher::after(active, &survey.tail)).unwrap_or_default();
        let is_cut = survey.report.cut.is_some();

        // A new segment needs a higher number than all files, and must not be obsolete by the checkpoint.
        let numbers = survey.live.iter().map(|live| &live.segment).chain(&survey.superseded).map(|s| s.seq());
        let last_seq = numbers.chain(survey.obsolete.iter().copied()).max().unwrap_or(0);
        let last_seq = last_seq.max(survey.checkpoints.first_seq().saturating_sub(1));

        let mut store = Self {
            ends: Ends::new(survey.tail, survey.last_log_time_ns, first_event),
            tail: TailState::NONE,
            segments: Segments::new(identity.cluster_id, survey.live, survey.superseded, last_seq),
            spares: Spares::new(options.slow_bytes_per_s),
            purge: Purge::default(),
            watermark: Watermark::new(recovered.commit_hint),
            syncs: Syncs::default(),
            cached: CachedSlices::default(),
            topic_counter,
            key_hasher,
            checkpoints: Checkpoints::new(&survey.checkpoints),
            end_record: EndRecord::new(identity.incarnation),
            files: Files::new(disk, group_dir, directory, options, hard_state, stored.clone(), lock),
        };
        if stored.unconfirmed_tail != before {
            store.write_hard_state(&stored)?;
        }
        store.repair(&survey.obsolete, is_cut)?;
        Ok((store, recovered))
    }

    /// Lowers the commit hints in all slots to this store's commit index. Later entries at those indexes may differ, so
    /// the old hints would be wrong.
    pub fn lower_commit_hints(&mut self) -> Result<(), LogError> {
        self.segments
            .lower_commit_hints(self.watermark.commit_hint())
            .map_err(|error| self.files.fail_sync(error))
    }

    /// Steps 3 to 5. `obsolete` has the numbers of the segments that the newest checkpoint doesn't need. `is_cut`: a write was torn.
    fn repair(&mut self, obsolete: &[u64], is_cut: bool) -> Result<(), LogError> {
        let disk = self.files.disk();
        // Segments that the older checkpoint needs stay as *leftovers*, in case the newer checkpoint gets damaged.
        let below = self.checkpoints.obsolete_below();
        for seq in obsolete.iter().filter(|seq| **seq < below) {
            disk.remove(&self.files.path(&segment_name(*seq)))?;
        }
        self.segments.set_leftovers(obsolete.iter().copied().filter(|seq| *seq >= below).collect());
        for unfinished in [SPARE_NAME, TAIL_NAME, REPAIR_NAME, CHECKPOINT_FREE, CHECKPOINT_TEMPORARY]
            .map(|name| self.files.path(name))
        {
            if disk.exists(&unfinished)? {
                disk.remove(&unfinished)?;
            }
        }
        // Takes over the last process's files for recycling and for the reserve, and deletes the unusable ones.
        self.spares.collect(&self.files)?;
        if is_cut || self.segments.live().is_empty() {
            // Each start of a node begins with generation 0.
            self.start_segment(self.ends.written(), 0)?;
        } else {
            self.write_watermark(false)?;
            self.sync_active()?;
            // The older of the two watermark slots may still say that the log is closed. The next flush overwrites that slot.
            self.watermark.write_with_next_flush();
        }
        self.segments.correct_seals().map_err(|error| self.files.fail_sync(error))?;
        // Readers receive only the final set of segments.
        self.segments.announce();
        self.release_removed_files()?;
        Ok(())
    }
}

/// Renames the file `spare` to a segment if it continues the log.
fn name_next_segment<D: Disk>(log: &LogDirectory<'_, D>) -> Result<(), LogError> {
    // The search also makes the old segment durable, on which the new one relies.
    let Some(Live { segment, .. }) = log.find_unnamed_segment()? else { return Ok(()) };
    // After a failed sync, the header is only in the cache, and another sync would skip it (PITFALLS 55).
    let file = segment.file();
    let mut head = vec![0; ENTRIES_POSITION as usize];
    let read = file.read_at(&mut head, 0)?;
    file.write_at(&[IoSlice::new(&head[..read])], 0)?;
    file.sync_data()?;
    log.disk.rename(segment.path(), &log.group_dir.join(segment_name(segment.seq())))?;
    Ok(log.disk.open_dir(&log.group_dir)?.sync()?)
}

fn to_recovered<D: Disk>(
    disk: &D,
    identity: Identity,
    survey: &Survey<D::File>,
    stored: &StoredHardState,
    hard_state_number: u64,
) -> Recovered {
    Recovered {
        log_start: survey.checkpoints.newest.as_ref().map_or(LogStart::START, |newest| newest.log_start),
        lacks_checkpoint_copy: survey.checkpoints.lacks_copy(),
        segment_starts: read_segment_starts(survey),
        identity,
        hard_state: stored.clone(),
        runs: survey.runs.clone(),
        last: survey.tail.id,
        last_chain: survey.tail.chain,
        next_offset: survey.tail.next_offset,
        last_log_time_ns: survey.last_log_time_ns,
        commit_hint: survey.commit_hint,
        unconfirmed_tail: stored.unconfirmed_tail,
        has_cache: match survey.has_lost_mapped_tail {
            true => Some(false),
            false => EndRecord::new(identity.incarnation).is_reached(disk, survey.tail.id, hard_state_number),
        },
        report: survey.report.clone(),
    }
}

/// Index and log time of the first entry with events in a segment.
fn find_first_event<F: DiskFile>(live: &Live<F>) -> Option<FirstEvent> {
    let end = live.segment.published().end_position;
    let mut scanner = Scanner::new(live.segment.file(), end);
    let mut position = ENTRIES_POSITION;
    while position < end {
        // Recovery has checked these entries, or the reader will.
        let header = scanner.header(position).ok()?.ok()?;
        if header.event_count > 0 {
            return Some(FirstEvent { index: header.index, log_time_ns: header.log_time_ns });
        }
        position += u64::from(header.total_bytes);
    }
    None
}

/// The start of each segment except the first. A segment without entries gets the last log time.
fn read_segment_starts<F: DiskFile>(survey: &Survey<F>) -> Vec<SegmentStart> {
    let mut starts = Vec::new();
    for pair in survey.live.windows(2) {
        let before = pair[0].segment.published();
        let segment = &pair[1].segment;
        let mut scanner = Scanner::new(segment.file(), segment.header().segment_bytes);
        // A recycled file without new entries still has old ones. Their log time would make retention trim too early.
        let first = scanner.header_alone(ENTRIES_POSITION);
        let first = first.filter(|first| Tail::before(segment.header()).is_continued_by(first));
        starts.push(SegmentStart {
            log_start: LogStart { index: segment.base_index(), offset: segment.header().base_offset },
            bytes_before: before.end_position.saturating_sub(ENTRIES_POSITION),
            log_time_ns: first.map_or(survey.last_log_time_ns, |header| header.log_time_ns),
        });
    }
    starts
}
