//! Examines a directory: which files belong to the log, where the log ends, and which unconfirmed tail it has. `open.rs`
//! repairs, `verify.rs` reports.
//!
//! A crash can tear the last write, and a disk can damage old entries. Both look alike, but cutting the log at old damage would lose
//! acknowledged events. So the *watermark* decides: damage up to it is corruption, and damage after it ends the log. `recovery_rules.rs`
//! has all cases.
//!
//! After a failed sync, the page cache may hold entries that never reached the device. The kernel counts their pages as
//! clean, so a later sync succeeds without writing them (Rebello et al., ATC'20). So with `repair`, the accepted entries
//! above the watermark are written again, from the verified bytes, and synced. Nothing may count as durable before that.
//!
//! Entries of the [mapped tail](super::mapped_tail) count like entries above the watermark, where the last segment lacks them.
//!
//! The mode `repair` also rewrites the newest watermark slot. Without `repair`, this file writes nothing.
//!
//! A segment *supersedes* all earlier entries from its first index on; *live* segments still belong to the log. A *seal* is the number of
//! the next segment in a watermark slot. The *commit hint* in a slot is a lower bound of the commit index.

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tercet_core::base::ids::{ClusterId, EntryId, GroupId, LogIndex};
use tercet_core::entry::EntryView;

use super::checkpoint::{Checkpoint, StoredCheckpoint};
use super::checkpoint_files::CheckpointFiles;
use super::disk::{Disk, DiskErrorKind, DiskFile};
use super::error::{Corruption, LogError};
use super::layout::{self, BLOCK_BYTES, ENTRIES_POSITION, SegmentHeader, Slot};
use super::published::Published;
use super::recovery_rules::{
    Found, HeaderVerdict, Standing, Verdict, decide_entry, decide_header, decide_slots,
};
use super::scanner::{Contents, RemainingData, Scanner, Tail};
use super::segment::{Live, Segment};
use super::{LogOptions, mapped_tail};
use crate::raft::TermRuns;

/// Where and why a log was cut after a torn write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CutReport {
    pub file: PathBuf,
    /// Position of the first missing entry.
    pub position: u64,
    pub last: EntryId,
    /// The highest entry after the cut whose header is intact.
    pub unconfirmed: Option<EntryId>,
    pub found: Found,
}

impl std::fmt::Display for CutReport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let file = self.file.display();
        let last = self.last;
        write!(f, "{file} at byte {}: the log ends with {last}", self.position)?;
        match self.unconfirmed {
            Some(unconfirmed) => write!(f, "; this node may have acknowledged entries up to {unconfirmed}"),
            None => Ok(()),
        }
    }
}

/// Counts and findings of a recovery.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RecoveryReport {
    pub segments: usize,
    /// Number of segments that later ones fully supersede.
    pub superseded: usize,
    /// The checkpoint that recovery started from, if any.
    pub checkpoint: Option<EntryId>,
    /// Damaged checkpoint files. Recovery used the other one, or the whole log.
    pub damaged_checkpoints: Vec<PathBuf>,
    pub entries: u64,
    /// Total size of these entries.
    pub bytes: u64,
    /// Last index that the durable watermark covers.
    pub watermark: LogIndex,
    /// Number of damaged watermark slots. Recovery used the other slot of the same segment.
    pub damaged_slots: usize,
    /// Where a torn write ended the log, if there was one.
    pub cut: Option<CutReport>,
}

/// How much of the log recovery reads and verifies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Depth {
    /// Everything after the newest checkpoint, and at least this many bytes. Of the other segments only the headers.
    FromCheckpoint(u64),
    /// The segments from the one with this entry on. Without a checkpoint, all of them.
    From(LogIndex),
    All,
}

/// Receives the entries that recovery reads.
pub trait RecoveryVisitor {
    /// Recovery starts from this checkpoint. Called at most once, before all other calls.
    fn checkpoint(&mut self, _stored: &StoredCheckpoint) {}
    /// Called for every entry after the checkpoint, in order, with the commit hint.
    fn entry(&mut self, _entry: &EntryView<'_>, _commit_hint: LogIndex) {}
    /// Called with the chain value of every entry that was read, including those in the checkpoint.
    fn chain(&mut self, _index: LogIndex, _chain: u64) {}
    /// Called with the row of the decision table ([`recovery_rules`](super::recovery_rules)) that ended a segment.
    fn ended(&mut self, _standing: Standing, _found: Found) {}
}

pub(super) struct EntriesOnly<'v>(pub &'v mut dyn FnMut(&EntryView<'_>, LogIndex));

impl RecoveryVisitor for EntriesOnly<'_> {
    fn entry(&mut self, entry: &EntryView<'_>, commit_hint: LogIndex) {
        (self.0)(entry, commit_hint);
    }
}

/// What recovery has found in a directory.
pub(super) struct Survey<F> {
    pub live: Vec<Live<F>>,
    pub superseded: Vec<Arc<Segment<F>>>,
    /// Numbers of files before the checkpoint's first segment.
    pub obsolete: Vec<u64>,
    pub checkpoints: CheckpointFiles,
    pub tail: Tail,
    pub runs: TermRuns,
    pub last_log_time_ns: u64,
    pub commit_hint: LogIndex,
    pub report: RecoveryReport,
    /// The disk can't read the mapped tail, which may have had acknowledged entries.
    pub has_lost_mapped_tail: bool,
}

/// A directory to examine, and how.
pub(super) struct LogDirectory<'a, D> {
    pub disk: &'a D,
    pub group_dir: PathBuf,
    pub cluster_id: ClusterId,
    pub group: GroupId,
    /// Whether files are opened for writing, and the accepted entries above the watermark are written again.
    pub repair: bool,
    /// Whether only entries in a checkpoint count as committed.
    pub ignores_commit_hints: bool,
    /// Whether the mapped tail, and a segment that is still called `spare`, are left out.
    pub reads_only_named_segments: bool,
}

impl<'a, D: Disk> LogDirectory<'a, D> {
    /// A directory that is only read.
    pub fn new(disk: &'a D, data_dir: &Path, options: &LogOptions, cluster_id: ClusterId) -> Self {
        let group_dir = layout::group_dir(data_dir, options.group);
        let group = options.group;
        Self {
            disk,
            group_dir,
            cluster_id,
            group,
            repair: false,
            ignores_commit_hints: false,
            reads_only_named_segments: false,
        }
    }

    /// Reads the log and decides where it ends. With `repair`, all accepted entries are durable on return; otherwise it
    /// writes nothing. There may be no live segment if the installation of a checkpoint was interrupted.
    pub fn survey(
        &self,
        depth: Depth,
        visitor: &mut dyn RecoveryVisitor,
    ) -> Result<Survey<D::File>, LogError> {
        let mut report = RecoveryReport::default();
        let mut set = self.open_set(&mut report)?;
        // A start has already renamed that segment.
        if !self.repair
            && !self.reads_only_named_segments
            && let Some(unnamed) = self.find_unnamed_segment()?
        {
            set.add(unnamed);
        }
        let live = &set.live;
        let checkpoint = set.checkpoints.newest.as_ref();
        report.segments = live.len();
        report.superseded = set.superseded.len();
        report.watermark = live.last().map_or(LogIndex::ZERO, |last| last.slot.flushed_index);
        report.checkpoint = checkpoint.map(|stored| stored.checkpoint.id);
        report.damaged_checkpoints = set.checkpoints.damaged.iter().map(|file| file.path.clone()).collect();

        let hints = live.iter().map(|live| live.slot.commit_hint).filter(|_| !self.ignores_commit_hints);
        let guaranteed = checkpoint.map(|stored| stored.guaranteed_tail().id.index);
        let commit_hint = hints.chain(guaranteed).max().unwrap_or_default();

        // `behind` is the checkpoint after which the replay begins. `least` is how many bytes are verified even if the replay needs fewer.
        let (behind, least) = match depth {
            Depth::FromCheckpoint(bytes) => (checkpoint, bytes),
            Depth::From(_) | Depth::All => (None, u64::MAX),
        };
        if let Some(stored) = behind {
            visitor.checkpoint(stored);
        }
        // If the checkpoint is ahead, it does not contain the terms of the entries, so all of them are read.
        let shown_after = behind.map_or(LogIndex::ZERO, |stored| stored.guaranteed_tail().id.index);
        let from = match (depth, behind) {
            (Depth::From(first), _) if checkpoint.is_some() && first > LogIndex::ZERO => {
                first_to_read(live, first.prev(), 0)
            }
            (_, Some(stored)) if !stored.is_ahead => first_to_read(live, shown_after, least),
            _ => 0,
        };
        let mapped = self.read_mapped_tail()?;
        let mut walk = Walk::new(checkpoint, behind.is_some(), report, commit_hint, visitor);
        walk.mapped = mapped_tail::parse_entries(mapped.as_deref().unwrap_or_default());
        walk.writes_again = self.repair;
        walk.start_at(live.get(from));
        for (at, current) in live.iter().enumerate() {
            let next = live.get(at + 1).map(|next| *next.segment.header());
            if at < from {
                trust_seal(current, next.as_ref());
                continue;
            }
            walk.enter_segment(current.segment.header(), current.segment.path())?;
            walk.read_segment(current, next.map(|next| next.base_index))?;
        }

        live.last().filter(|_| self.repair).map(make_durable).transpose()?;

        let Walk { tail, runs, last_log_time_ns, report, .. } = walk;
        let commit_hint = commit_hint.min(tail.id.index);
        let FileSet { live, superseded, obsolete, checkpoints } = set;
        Ok(Survey {
            live,
            superseded,
            obsolete,
            checkpoints,
            tail,
            runs,
            last_log_time_ns,
            commit_hint,
            report,
            has_lost_mapped_tail: mapped.is_none(),
        })
    }

    /// The file `spare`, if it continues the log. In a `memory` cluster, a killed process can leave acknowledged entries there.
    pub fn find_unnamed_segment(&self) -> Result<Option<Live<D::File>>, LogError> {
        let spare = self.group_dir.join(layout::SPARE_NAME);
        if !self.disk.exists(&spare)? {
            return Ok(None);
        }
        let names = self.disk.list(&self.group_dir)?;
        let seq = names.iter().filter_map(|name| layout::parse_segment_name(name)).max().unwrap_or(0) + 1;
        // After a power loss, the spare file can have any content.
        let Ok(next) = self.open_one(spare, seq, &mut RecoveryReport::default()) else { return Ok(None) };
        // The entries of the mapped tail belong into the new segment. The caller's own survey reports errors.
        let named = Self { group_dir: self.group_dir.clone(), reads_only_named_segments: true, ..*self };
        let Ok(survey) = named.survey(Depth::FromCheckpoint(0), &mut EntriesOnly(&mut |_, _| {})) else {
            return Ok(None);
        };
        let at = Tail::before(next.segment.header());
        Ok((Tail { end_position: at.end_position, ..survey.tail } == at).then_some(next))
    }

    /// `None`: the disk has lost the file's bytes. A node can start without them, like after a power loss.
    fn read_mapped_tail(&self) -> Result<Option<Vec<u8>>, LogError> {
        if self.reads_only_named_segments {
            return Ok(Some(Vec::new()));
        }
        match mapped_tail::read_file(self.disk, &self.group_dir) {
            Err(error) if self.repair && error.kind() == DiskErrorKind::Io => Ok(None),
            read => Ok(Some(read?)),
        }
    }

    /// Opens the segments of the log, in order. Reads no entries.
    pub fn live_segments(&self) -> Result<Vec<Live<D::File>>, LogError> {
        self.open_set(&mut RecoveryReport::default()).map(|set| set.live)
    }

    fn open_set(&self, report: &mut RecoveryReport) -> Result<FileSet<D::File>, LogError> {
        let read = CheckpointFiles::read(self.disk, &self.group_dir, self.cluster_id, self.group);
        let mut checkpoints = read.map_err(|error| match error {
            LogError::Disk(error) if error.kind() == DiskErrorKind::NotFound => {
                self.missing(1, "its directory does not exist")
            }
            error => error,
        })?;
        // Only a restore uses the older checkpoint, which can be large.
        checkpoints.older = None;
        let first_seq = checkpoints.first_seq();
        let names = self.disk.list(&self.group_dir)?;
        let mut seqs: Vec<u64> = names.iter().filter_map(|name| layout::parse_segment_name(name)).collect();
        seqs.sort_unstable();

        let mut set = FileSet { live: Vec::new(), superseded: Vec::new(), obsolete: Vec::new(), checkpoints };
        for seq in seqs {
            if seq < first_seq {
                set.obsolete.push(seq);
            } else {
                let path = self.group_dir.join(layout::segment_name(seq));
                set.add(self.open_one(path, seq, report)?);
            }
        }
        self.check_set(&set.live, &set.superseded, &set.checkpoints)?;
        Ok(set)
    }

    fn missing(&self, seq: u64, reason: impl Into<String>) -> LogError {
        let file = self.group_dir.join(layout::segment_name(seq));
        LogError::MissingSegment { file, reason: reason.into() }
    }

    /// Opens the segment `seq`, and checks its header and slots.
    pub(super) fn open_one(
        &self,
        path: PathBuf,
        seq: u64,
        report: &mut RecoveryReport,
    ) -> Result<Live<D::File>, LogError> {
        let file = self.disk.open(&path, self.repair)?;
        // In a backup, this is the address of the object.
        let path = file.path().to_owned();
        // The first bytes of three blocks: the header and the two watermark slots.
        let mut head = [[0; 96]; 3];
        for (block, bytes) in head.iter_mut().enumerate() {
            let position = block as u64 * BLOCK_BYTES;
            file.read_at(bytes, position)
                .map_err(|error| Corruption::new(&path, position, LogIndex::ZERO, None, error.to_string()))?;
        }
        let found = SegmentHeader::decode(&head[0]);
        let header = match decide_header(found, seq, file.len_bytes()?, self.cluster_id, self.group) {
            HeaderVerdict::Use(header) => header,
            HeaderVerdict::RefuseVersion(version) => {
                return Err(LogError::Unknown {
                    file: path,
                    what: format!("segment format version {version}"),
                });
            }
            HeaderVerdict::OtherCluster => return Err(LogError::Foreign { file: path, what: "cluster" }),
            HeaderVerdict::OtherGroup => return Err(LogError::Foreign { file: path, what: "group" }),
            HeaderVerdict::Corrupt(what) => {
                return Err(Corruption::new(&path, 0, LogIndex::ZERO, None, what).into());
            }
        };

        let slots = [Slot::decode(&head[1]), Slot::decode(&head[2])];
        if let Some(slot) = slots.iter().flatten().find(|slot| !slot.fits(&header)) {
            let at = Slot::position_of(slot.number);
            let what = "a watermark slot does not fit its segment";
            return Err(Corruption::new(&path, at, header.base_index, None, what).into());
        }
        report.damaged_slots += slots.iter().filter(|slot| slot.is_none()).count();
        let Some(slot) = decide_slots(slots[0], slots[1]) else {
            let what = "both watermark slots are damaged";
            return Err(Corruption::new(&path, BLOCK_BYTES, header.base_index, None, what).into());
        };
        let is_sealed_twice = slots
            .iter()
            .all(|twin| twin.is_some_and(|twin| twin.next_seq.is_some() && twin.next_seq == slot.next_seq));
        Ok(Live { segment: Arc::new(Segment::new(header, path, file)), slot, is_sealed_twice })
    }

    /// Checks that the first segment and the successor of each sealed segment exist.
    fn check_set(
        &self,
        live: &[Live<D::File>],
        superseded: &[Arc<Segment<D::File>>],
        checkpoints: &CheckpointFiles,
    ) -> Result<(), LogError> {
        let Some(first) = live.first() else {
            return match &checkpoints.newest {
                // An interrupted installation leaves a log without a segment. It starts after the checkpoint.
                Some(stored) if stored.log_start.index == stored.guaranteed_tail().id.index.next() => Ok(()),
                Some(stored) => {
                    Err(self
                        .missing(stored.first_segment.seq, "the checkpoint says that the log starts there"))
                }
                None => Err(self.missing(1, "the directory has no segments")),
            };
        };

        let begins = first.segment.base_index();
        match &checkpoints.newest {
            Some(stored) if begins > stored.log_start.index => {
                let reason =
                    format!("the log starts at index {begins} instead of {}", stored.log_start.index);
                return Err(self.missing(stored.first_segment.seq, reason));
            }
            // Without any checkpoint file, a log that begins with segment 2 has more likely lost one segment than its checkpoints.
            None if begins > LogIndex(1) && checkpoints.damaged.is_empty() && first.segment.seq() == 2 => {
                let reason = format!("the log starts at index {begins} instead of 1");
                return Err(self.missing(1, reason));
            }
            None if begins > LogIndex(1) => return Err(checkpoints.missing(&self.group_dir, begins)),
            Some(_) | None => {}
        }

        for current in live {
            let Some(next_seq) = current.slot.next_seq else { continue };
            let exists = live.iter().any(|other| other.segment.seq() == next_seq)
                || superseded.iter().any(|other| other.seq() == next_seq);
            if !exists {
                let reason = format!("{} names it as the next segment", current.segment.path().display());
                return Err(self.missing(next_seq, reason));
            }
        }
        Ok(())
    }
}

/// The files of a log, before any entry is read.
struct FileSet<F> {
    live: Vec<Live<F>>,
    superseded: Vec<Arc<Segment<F>>>,
    obsolete: Vec<u64>,
    checkpoints: CheckpointFiles,
}

impl<F: DiskFile> FileSet<F> {
    /// Adds the segment with the next higher number. It fully supersedes those that begin at its first index or later.
    fn add(&mut self, next: Live<F>) {
        let base_index = next.segment.base_index();
        while let Some(last) = self.live.pop_if(|last| last.segment.base_index() >= base_index) {
            self.superseded.push(last.segment);
        }
        self.live.push(next);
    }
}

/// Syncs the last segment, whose accepted entries were written again.
fn make_durable<F: DiskFile>(last: &Live<F>) -> Result<(), LogError> {
    if !last.slot.clean {
        // The newest watermark may be only in the cache too.
        last.write_slot(last.slot)?;
    }
    Ok(last.segment.file().sync_data()?)
}

/// Whether the segment's seal matches the next header. Then its end is known without reading its entries.
fn is_sealed_for<F: DiskFile>(live: &Live<F>, next: &SegmentHeader) -> bool {
    let slot = &live.slot;
    slot.next_seq == Some(next.seq)
        && (slot.flushed_index, slot.chain) == (next.base_index.prev(), next.base_chain)
}

/// The first segment to read: entries after `index` must be read, and more segments while they fit into `least_bytes`.
fn first_to_read<F: DiskFile>(live: &[Live<F>], index: LogIndex, least_bytes: u64) -> usize {
    let holds = live.partition_point(|live| live.segment.base_index() <= index.next()).saturating_sub(1);
    // A segment can be skipped only if its seal says where it ends.
    let unsealed =
        live.windows(2).take(holds).position(|pair| !is_sealed_for(&pair[0], pair[1].segment.header()));
    let mut first = unsealed.unwrap_or(holds);
    let bytes_of = |live: &Live<F>| live.segment.header().segment_bytes;
    let mut bytes: u64 = live.iter().skip(first).map(bytes_of).sum();
    while first > 0 && bytes + bytes_of(&live[first - 1]) <= least_bytes {
        first -= 1;
        bytes += bytes_of(&live[first]);
    }
    first
}

/// Publishes a segment that is not read, up to the end in its seal.
fn trust_seal<F: DiskFile>(live: &Live<F>, next: Option<&SegmentHeader>) {
    let next = next.expect("the last segment is always read");
    live.segment.publish(Published {
        last_index: live.slot.flushed_index,
        next_offset: next.base_offset,
        end_position: live.slot.end_position,
    });
}

/// Reads the entries of the segments in order, and checks that each continues the log.
struct Walk<'v> {
    /// The end of the entries that are accepted so far.
    tail: Tail,
    runs: TermRuns,
    last_log_time_ns: u64,
    report: RecoveryReport,
    commit_hint: LogIndex,
    /// The checkpoint's last entry. The log's entry at that index must be the same.
    checkpoint: Option<Tail>,
    /// Last index that must be in the log.
    guaranteed_index: LogIndex,
    /// Entries up to this index are in the checkpoint, so the visitor does not receive them.
    shown_after: LogIndex,
    /// Whether accepted entries above the watermark are written again.
    writes_again: bool,
    /// The entries of the mapped tail.
    mapped: Vec<EntryView<'v>>,
    visitor: &'v mut dyn RecoveryVisitor,
}

impl<'v> Walk<'v> {
    /// With `is_behind`, the replay begins after the checkpoint `stored`. Otherwise the visitor gets all entries.
    fn new(
        stored: Option<&StoredCheckpoint>,
        is_behind: bool,
        report: RecoveryReport,
        commit_hint: LogIndex,
        visitor: &'v mut dyn RecoveryVisitor,
    ) -> Self {
        let behind = stored.filter(|_| is_behind);
        let checkpoint = stored.map(|stored| {
            let Checkpoint { id, chain, next_offset, .. } = stored.checkpoint;
            Tail { id, chain, next_offset, end_position: ENTRIES_POSITION }
        });
        let guaranteed = stored.map_or(Tail::START, StoredCheckpoint::guaranteed_tail);
        let last_log_time_ns = match stored {
            Some(stored) if !stored.is_ahead => stored.checkpoint.log_time_ns,
            // If the checkpoint is ahead, the log may not have the entry of that time.
            Some(_) | None => 0,
        };
        Self {
            // If there is no segment to read, the log ends here.
            tail: guaranteed,
            runs: behind.map_or_else(TermRuns::new, |stored| stored.runs.clone()),
            last_log_time_ns,
            report,
            commit_hint,
            checkpoint,
            guaranteed_index: guaranteed.id.index,
            shown_after: behind.map_or(LogIndex::ZERO, |stored| stored.guaranteed_tail().id.index),
            writes_again: false,
            mapped: Vec::new(),
            visitor,
        }
    }

    /// Starts the scan at the first segment that is read.
    fn start_at<F: DiskFile>(&mut self, first: Option<&Live<F>>) {
        // Without a checkpoint, the log must begin at index 1, which `tail` already expects.
        let Some(first) = first.filter(|_| self.checkpoint.is_some()) else { return };
        self.tail = Tail::before(first.segment.header());
        if self.shown_after == LogIndex::ZERO {
            self.runs = TermRuns::after(self.tail.id);
        }
    }

    fn check_checkpoint(&self, path: &Path) -> Result<(), LogError> {
        let Some(checkpoint) = self.checkpoint.filter(|at| at.id.index == self.tail.id.index) else {
            return Ok(());
        };
        if (Tail { end_position: self.tail.end_position, ..checkpoint }) == self.tail {
            return Ok(());
        }
        let what = format!("the checkpoint at {} belongs to another log", checkpoint.id);
        let index = checkpoint.id.index;
        Err(Corruption::new(path, self.tail.end_position, index, Some(index), what).into())
    }

    fn enter_segment(&mut self, header: &SegmentHeader, path: &Path) -> Result<(), LogError> {
        let expected = Tail::before(header);
        if (Tail { end_position: expected.end_position, ..self.tail }) != expected {
            let what = format!("the header does not continue the log, which ends with {}", self.tail.id);
            return Err(Corruption::new(path, 0, header.base_index, None, what).into());
        }
        self.tail = expected;
        self.check_checkpoint(path)
    }

    /// Reads one segment up to `limit` (exclusive; `None` in the last segment) and publishes it.
    fn read_segment<F: DiskFile>(&mut self, live: &Live<F>, limit: Option<LogIndex>) -> Result<(), LogError> {
        let segment = &*live.segment;
        let mut scanner = Scanner::new(segment.file(), segment.header().segment_bytes);
        loop {
            self.check_watermark(live)?;
            let next = self.tail.id.index.next();
            if limit == Some(next) {
                break;
            }
            // The log writer flushes the entries of a checkpoint before it writes the checkpoint.
            let watermark = live.slot.flushed_index.max(self.guaranteed_index);
            let durable = limit.is_some() || next <= watermark;
            let standing = if durable { Standing::Durable } else { Standing::Unproven };
            let known_last = limit.map_or(watermark, LogIndex::prev);
            let at = Expected { standing, known_last, slot: &live.slot };
            if !self.read_entry(segment, &mut scanner, &at)? {
                break;
            }
        }
        let Tail { id, next_offset, end_position, .. } = self.tail;
        segment.publish(Published { last_index: id.index, next_offset, end_position });
        Ok(())
    }

    fn check_watermark<F: DiskFile>(&self, live: &Live<F>) -> Result<(), LogError> {
        let slot = &live.slot;
        let tail = &self.tail;
        if tail.id.index == slot.flushed_index
            && (tail.chain, tail.end_position) != (slot.chain, slot.end_position)
        {
            let at = Slot::position_of(slot.number);
            let index = slot.flushed_index;
            let what = format!("the watermark does not match the entry at index {index}");
            return Err(Corruption::new(live.segment.path(), at, index, Some(index), what).into());
        }
        Ok(())
    }

    /// Reads the next entry. Returns `false` if the segment ends here.
    fn read_entry<F: DiskFile>(
        &mut self,
        segment: &Segment<F>,
        scanner: &mut Scanner<'_, F>,
        expected: &Expected<'_>,
    ) -> Result<bool, LogError> {
        let position = self.tail.end_position;
        let (found, what) = match scanner.read(position) {
            Ok(Contents::Entry(view)) if self.tail.is_continued_by(view.header()) => {
                return self.accept(&view, segment, expected).map(|()| true);
            }
            Ok(Contents::Entry(view)) => {
                (Found::Stale, format!("found {}, which does not continue the log", view.header().id()))
            }
            Ok(Contents::DamagedBody(header, error)) => {
                (Found::DamagedBody, format!("{}: {error}", header.id()))
            }
            Ok(Contents::DamagedHeader(error)) => (Found::DamagedHeader, error.to_string()),
            Ok(Contents::Unsupported(error)) => (Found::Unsupported, error.to_string()),
            Ok(Contents::Zeros) => (Found::Blank, "found only zeros".to_owned()),
            Ok(Contents::EndOfFile) => (Found::EndOfFile, "the file ends".to_owned()),
            Err(error) => (Found::Unreadable, error.to_string()),
        };
        let is_end = expected.standing == Standing::Unproven
            && !matches!(found, Found::Unreadable | Found::Unsupported);
        if is_end && let Some(view) = self.find_mapped(segment) {
            return self.accept(&view, segment, expected).map(|()| true);
        }
        self.end_segment(segment, scanner, expected, found, what)?;
        Ok(false)
    }

    /// The entry of the mapped tail that continues this segment.
    fn find_mapped<F: DiskFile>(&self, segment: &Segment<F>) -> Option<EntryView<'v>> {
        let next = self.mapped.iter().find(|entry| self.tail.is_continued_by(entry.header()))?;
        (self.tail.after(next.header()).end_position <= segment.header().segment_bytes).then_some(*next)
    }

    fn accept<F: DiskFile>(
        &mut self,
        view: &EntryView<'_>,
        segment: &Segment<F>,
        expected: &Expected<'_>,
    ) -> Result<(), LogError> {
        if self.writes_again && expected.standing == Standing::Unproven {
            segment.file().write_at(&[IoSlice::new(view.bytes())], self.tail.end_position)?;
        }
        self.take(view, segment);
        self.check_checkpoint(segment.path())
    }

    /// Advances the tail, updates the segment's sparse index, and calls the visitor.
    fn take<F: DiskFile>(&mut self, view: &EntryView<'_>, segment: &Segment<F>) {
        let header = view.header();
        segment.note(view, self.tail.end_position);
        // `is_continued_by` has checked that terms never fall. The checkpoint already has the terms up to its index.
        if header.index > self.runs.last_index() {
            self.runs.push(header.term);
        }
        self.last_log_time_ns = self.last_log_time_ns.max(header.log_time_ns);
        self.report.entries += 1;
        self.report.bytes += u64::from(header.total_bytes);
        self.tail = self.tail.after(header);
        self.visitor.chain(self.tail.id.index, self.tail.chain);
        if header.index > self.shown_after {
            self.visitor.entry(view, self.commit_hint);
        }
    }

    /// Handles a position without a valid next entry: the end of the log, a cut, or an error.
    fn end_segment<F: DiskFile>(
        &mut self,
        segment: &Segment<F>,
        scanner: &mut Scanner<'_, F>,
        expected: &Expected<'_>,
        found: Found,
        what: String,
    ) -> Result<(), LogError> {
        let position = self.tail.end_position;
        let mut found = found;
        let mut unconfirmed = None;
        let recycled = segment.header().recycled;
        let ends_here = found == Found::Blank || (recycled && found.may_be_left_over());
        // If the log was closed at this position, no write can be torn, so the rest of the file needs no search.
        let closed_here = expected.slot.clean && position == expected.slot.end_position && ends_here;
        if closed_here && recycled {
            found = Found::Leftover;
        }
        // The blocks of one sync reach the disk in any order, so intact entries can follow the torn one.
        if expected.standing == Standing::Unproven && found != Found::Unreadable && !closed_here {
            match scanner.find_headers(position, self.tail.id) {
                Ok(rest) => (found, unconfirmed) = refine(found, recycled, rest),
                Err(_) => found = Found::Unreadable,
            }
        }
        self.visitor.ended(expected.standing, found);
        match decide_entry(expected.standing, found) {
            Verdict::Take | Verdict::End => {}
            Verdict::Cut => {
                let file = segment.path().to_owned();
                let last = self.tail.id;
                self.report.cut = Some(CutReport { file, position, last, unconfirmed, found });
            }
            Verdict::Corrupt => {
                let first = self.tail.id.index.next();
                let last = (expected.standing == Standing::Durable).then_some(expected.known_last);
                return Err(Corruption::new(segment.path(), position, first, last, what).into());
            }
            Verdict::Refuse => return Err(LogError::Unknown { file: segment.path().to_owned(), what }),
        }
        Ok(())
    }
}

/// The known facts about the next entry.
struct Expected<'a> {
    standing: Standing,
    /// The last index that the segment must have. An error names it as the end of the damage.
    known_last: LogIndex,
    slot: &'a Slot,
}

/// Corrects `found` after a look at the data that follows. Also returns the unconfirmed tail.
fn refine(found: Found, recycled: bool, rest: RemainingData) -> (Found, Option<EntryId>) {
    match found {
        _ if rest.has_unsupported => (Found::Unsupported, None),
        // Old entries in a recycled file have lower indexes, so they give no unconfirmed tail. Without one, no entry of
        // this log can follow, and appends continue in place.
        _ if recycled && rest.unconfirmed.is_none() && !rest.gave_up && found.may_be_left_over() => {
            (Found::Leftover, None)
        }
        Found::Blank | Found::EndOfFile if rest.dirty_at.is_some() => (Found::Hole, rest.unconfirmed),
        _ => (found, rest.unconfirmed),
    }
}
