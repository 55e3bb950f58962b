//! Repairs damaged segments with entries from peers.
//!
//! A damaged segment is copied into a new file: lost runs from verified copies, everything else as it is. The new file
//! is synced and replaces the old one. A crash at any step leaves either the old file or the new one. The old file is
//! never written, because a reader may have mapped it (rule 9).
//!
//! A *lost run* is a range of consecutive entries that were durable and are damaged now (`damage.rs`). The repair agent fetches the copies,
//! and answers the requests of peers with [`LogRepair::read`]. [`LogRepair`] also rebuilds segment headers in place when it opens the
//! directory. It can raise the term in the hard state, and end the log before a run that was never committed.

use std::io::IoSlice;
use std::path::{Path, PathBuf};

use tercet_core::base::ids::{ClusterId, LogIndex, Term};
use tercet_core::entry::{Entry, EntryError};

use super::LogOptions;
use super::damage::{LostRun, open_segments, runs_in};
use super::disk::{Disk, DiskError, DiskFile, Lock};
use super::error::{Corruption, LogError};
use super::hard_state::{HardStateFile, StoredHardState};
use super::heads::Heads;
use super::identity::Identity;
use super::layout::{
    BLOCK_BYTES, ENTRIES_POSITION, HARD_STATE_NAME, LOCK_NAME, REPAIR_NAME, SegmentHeader, Slot, encode_head,
    group_dir, parse_segment_name, segment_name,
};
use super::scanner::{Contents, Scanner};
use super::segment::Live;

const COPY_BYTES: usize = 1 << 20;
/// Size of a read after a larger one failed.
const SMALL_BYTES: usize = 4096;

/// Why copied entries cannot replace a lost run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Mismatch {
    /// They do not have exactly the indexes of the run.
    #[error("the copy does not have exactly the missing entries")]
    Range,
    /// They do not continue the entry before the run, or each other.
    #[error("the copied entries do not continue the log")]
    Chain,
    /// Their chain value or their length does not match the entry after the run.
    #[error("the next entry does not continue the copied ones")]
    End,
}

/// The local entries of a damaged directory in some range.
#[derive(Debug)]
pub enum Held {
    /// Intact entries, starting at the requested index.
    Entries(Vec<Entry>),
    /// The entries up to this index are lost here too.
    Lost(LogIndex),
    /// Unknown before recovery: the entries are after the durable part of the log.
    Unknown,
}

/// A lost run, and the verified entries that replace it.
struct Replacement<'a> {
    run: &'a LostRun,
    copy: &'a [Entry],
}

/// Repairs the log of a damaged directory. Holds the directory's lock.
pub struct LogRepair<D: Disk> {
    disk: D,
    data_dir: PathBuf,
    options: LogOptions,
    cluster_id: ClusterId,
    hard_state: StoredHardState,
    /// The segments whose header or watermark slots were rebuilt when the directory was opened.
    rebuilt: Vec<PathBuf>,
    live: Vec<Live<D::File>>,
    /// The remaining lost runs, in the order of the log. A parameter `at` is an index into this list.
    runs: Vec<LostRun>,
    _lock: Lock,
}

impl<D: Disk> LogRepair<D> {
    /// Locks the directory, rebuilds damaged segment headers where possible, and finds the lost runs.
    ///
    /// # Errors
    /// The directory is locked or not formatted, or has damage that [`lost_runs`](super::lost_runs) cannot handle.
    pub fn open(disk: D, data_dir: &Path, options: LogOptions) -> Result<Self, LogError> {
        let lock = disk.lock(&data_dir.join(LOCK_NAME), true)?;
        let cluster_id = Identity::read(&disk, data_dir)?.cluster_id;
        let (_, hard_state) = HardStateFile::open(&disk, &data_dir.join(HARD_STATE_NAME), true)?;
        let rebuilt = Heads { disk: &disk, data_dir, options: &options, cluster_id }.rebuild()?;
        let live = open_segments(&disk, data_dir, &options)?;
        let runs = runs_in(&live)?;
        let data_dir = data_dir.to_owned();
        Ok(Self { disk, data_dir, options, cluster_id, hard_state, rebuilt, live, runs, _lock: lock })
    }

    pub fn rebuilt(&self) -> &[PathBuf] {
        &self.rebuilt
    }

    pub const fn hard_state(&self) -> &StoredHardState {
        &self.hard_state
    }

    pub fn runs(&self) -> &[LostRun] {
        &self.runs
    }

    /// Whether [`Self::widen`] can extend the run.
    pub fn can_widen(&self, at: usize) -> bool {
        self.runs[at].widened(self.runs.get(at + 1)) != self.runs[at]
    }

    /// Whether these entries can replace the run; see [`check_copy`].
    pub fn fits(&self, at: usize, copy: &[Entry]) -> bool {
        check_copy(&self.runs[at], copy).is_ok()
    }

    /// Extends a run that no peer's entries fit; see [`LostRun::widened`]. Returns `false` if it cannot be extended.
    pub fn widen(&mut self, at: usize) -> bool {
        let next = self.runs.get(at + 1);
        let wide = self.runs[at].widened(next);
        if wide == self.runs[at] {
            return false;
        }
        if next.is_some_and(|next| next.file == wide.file) {
            self.runs.remove(at + 1);
        }
        self.runs[at] = wide;
        true
    }

    /// Replaces the first runs with copies, one list for each run, then searches for lost runs again. Returns the
    /// rewritten files, which are durable.
    ///
    /// # Errors
    /// The disk fails, or a part outside the runs is unreadable.
    ///
    /// # Panics
    /// When a copy fails [`check_copy`].
    pub fn repair(&mut self, copies: &[Vec<Entry>]) -> Result<Vec<PathBuf>, LogError> {
        let runs = &self.runs[..copies.len()];
        for (run, copy) in runs.iter().zip(copies) {
            assert_eq!(check_copy(run, copy), Ok(()), "unverified copy for {run}");
        }
        let mut files: Vec<PathBuf> = runs.iter().map(|run| run.file.clone()).collect();
        files.dedup();
        for file in &files {
            let of_file = runs.iter().zip(copies).filter(|(run, _)| run.file == *file);
            let repairs: Vec<_> = of_file.map(|(run, copy)| Replacement { run, copy }).collect();
            self.rewrite(file, &repairs)?;
        }
        self.rescan()?;
        Ok(files)
    }

    /// Ends the log before the first run, because its first entry was never committed. The log continues in a new
    /// segment with `prefix`, the entries that a peer has instead; everything after them is superseded. Returns the new
    /// file, which is durable.
    ///
    /// # Errors
    /// The disk fails, or an entry of the run is known to be committed.
    ///
    /// # Panics
    /// When `prefix` does not continue the log.
    pub fn cut(&mut self, prefix: &[Entry]) -> Result<PathBuf, LogError> {
        let run = &self.runs[0];
        let commit_hint = self.live.iter().map(|live| live.slot.commit_hint).max().unwrap_or_default();
        let mut tail = run.before;
        for entry in prefix {
            assert!(tail.is_continued_by(entry.header()), "{} does not continue the log", entry.id());
            tail = tail.after(entry.header());
        }
        if tail.id.index < commit_hint {
            let what =
                format!("entries up to index {commit_hint} were committed, but no other node has them");
            return Err(Corruption::new(&run.file, run.position, run.first, Some(run.last), what).into());
        }

        let before = run.before;
        // The log must not have an entry of a later term than the hard state, so the term is stored first.
        self.enter_term(tail.id.term)?;
        let bytes: u64 = prefix.iter().map(|entry| entry.len_bytes() as u64).sum();
        let group_dir = group_dir(&self.data_dir, self.options.group());
        let numbers = self.disk.list(&group_dir)?.into_iter().filter_map(|name| parse_segment_name(&name));
        let next = before.next_segment(numbers.max().unwrap_or_default() + 1, self.cluster_id, &self.options);
        let least_bytes = (ENTRIES_POSITION + bytes).next_multiple_of(BLOCK_BYTES);
        let header = SegmentHeader { segment_bytes: next.segment_bytes.max(least_bytes), ..next };
        let slot = Slot {
            flushed_index: tail.id.index,
            end_position: ENTRIES_POSITION + bytes,
            chain: tail.chain,
            ..Slot::fresh(&header, commit_hint)
        };

        let path = group_dir.join(segment_name(header.seq));
        let temporary = self.write_temporary_file(&group_dir, header.segment_bytes, |file| {
            file.write_at(&[IoSlice::new(&encode_head(&header, &slot))], 0)?;
            let mut position = ENTRIES_POSITION;
            for entry in prefix {
                file.write_at(&[IoSlice::new(entry.bytes())], position)?;
                position += entry.len_bytes() as u64;
            }
            Ok(())
        })?;
        self.disk.rename(&temporary, &path)?;
        self.disk.sync_dir(&group_dir)?;
        self.rescan()?;
        Ok(path)
    }

    /// Makes `term` this node's current term, so it accepts nothing from leaders of earlier terms. Durable on return.
    pub fn enter_term(&mut self, term: Term) -> Result<(), LogError> {
        if self.hard_state.term >= term {
            return Ok(());
        }
        let path = self.data_dir.join(HARD_STATE_NAME);
        let (mut file, stored) = HardStateFile::open(&self.disk, &path, true)?;
        // This node never entered the term, so it has not voted in it.
        self.hard_state = StoredHardState { term, voted_for: None, ..stored };
        file.write(&self.hard_state)?;
        Ok(())
    }

    fn write_temporary_file(
        &self,
        group_dir: &Path,
        len: u64,
        fill: impl FnOnce(&D::File) -> Result<(), LogError>,
    ) -> Result<PathBuf, LogError> {
        let temporary = group_dir.join(REPAIR_NAME);
        let file = self.disk.recreate(&temporary, len)?;
        fill(&file)?;
        file.sync_data()?;
        Ok(temporary)
    }

    fn rescan(&mut self) -> Result<(), LogError> {
        self.live = open_segments(&self.disk, &self.data_dir, &self.options)?;
        self.runs = runs_in(&self.live)?;
        Ok(())
    }

    /// Last index of the durable part.
    pub fn last_index(&self) -> LogIndex {
        self.live.last().map_or(LogIndex::ZERO, |live| live.slot.flushed_index)
    }

    /// Reads entries from `first` to `last`: about `bytes_max` bytes, but at least one entry. Scans the segment from
    /// its start.
    pub fn read(&self, first: LogIndex, last: LogIndex, bytes_max: usize) -> Result<Held, LogError> {
        let first = first.max(LogIndex(1));
        if let Some(run) = self.runs.iter().find(|run| (run.first..=run.last).contains(&first)) {
            return Ok(Held::Lost(run.last.min(last)));
        }
        let place = self.live.partition_point(|live| live.segment.base_index() <= first);
        let Some(live) = place.checked_sub(1).map(|at| &self.live[at]) else { return Ok(Held::Unknown) };
        let end =
            self.live.get(place).map_or(live.slot.flushed_index, |next| next.segment.base_index().prev());
        let last_intact =
            self.runs.iter().find(|run| run.first > first).map_or(end, |run| run.first.prev().min(end));
        let last = last.min(last_intact);
        if last < first {
            return Ok(Held::Unknown);
        }
        self.read_in(live, first, last, bytes_max).map(Held::Entries)
    }

    fn read_in(
        &self,
        live: &Live<D::File>,
        first: LogIndex,
        last: LogIndex,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, LogError> {
        let segment = &*live.segment;
        let mut scanner = Scanner::new(segment.file(), segment.header().segment_bytes);
        // The scan can't pass damaged entries, so it begins after the nearest earlier run in this file.
        let before = self.runs.iter().rev().find(|run| run.file == segment.path() && run.last < first);
        let (mut next, mut position) = match before {
            Some(LostRun { last, end_position: Some(end), .. }) => (last.next(), *end),
            _ => (segment.base_index(), ENTRIES_POSITION),
        };
        let mut entries = Vec::new();
        let mut bytes = 0;
        while next <= last && (bytes < bytes_max || entries.is_empty()) {
            let entry = match scanner.read(position)? {
                Contents::Entry(view) if view.header().index == next => Entry::decode(view.bytes()),
                // Any error will do, because the next statement replaces it.
                _ => Err(EntryError::Truncated { needed: 0, left: 0 }),
            };
            let entry = entry.map_err(|_| {
                let what = "an entry became unreadable during the repair";
                Corruption::new(segment.path(), position, next, Some(next), what)
            })?;
            position += entry.len_bytes() as u64;
            next = next.next();
            if entry.index() >= first {
                bytes += entry.len_bytes();
                entries.push(entry);
            }
        }
        Ok(entries)
    }

    fn rewrite(&self, path: &Path, repairs: &[Replacement<'_>]) -> Result<(), LogError> {
        let group_dir = group_dir(&self.data_dir, self.options.group());
        let old = self.disk.open(path, false)?;
        let old_len = old.len_bytes()?;
        let header = self.live.iter().map(|live| &live.segment).find(|segment| segment.path() == path);
        let grown = header.and_then(|segment| grown(segment.header(), repairs));
        let len = grown.map_or(old_len, |header| header.segment_bytes);
        let temporary = self.write_temporary_file(&group_dir, len, |new| {
            let mut copier = Copier { old: &old, new, path, position: 0 };
            for Replacement { run, copy } in repairs {
                copier.copy_to(run.position)?;
                copier.put(copy)?;
            }
            copier.copy_to(old_len)?;
            if let Some(header) = grown {
                new.write_at(&[IoSlice::new(&header.encode())], 0)?;
            }
            Ok(())
        })?;
        self.disk.rename(&temporary, path)?;
        self.disk.sync_dir(&group_dir)?;
        Ok(())
    }
}

/// The new header of a segment that must grow for its repairs. If the next file is missing and the seal that named it
/// is damaged, one run covers the entries of both files. They must all fit into this one, or they would be lost again.
fn grown(header: &SegmentHeader, repairs: &[Replacement<'_>]) -> Option<SegmentHeader> {
    let ends = repairs.iter().map(|Replacement { run, copy }| {
        run.position + copy.iter().map(|entry| entry.len_bytes() as u64).sum::<u64>()
    });
    let end = ends.max().unwrap_or_default();
    let segment_bytes = end.next_multiple_of(BLOCK_BYTES);
    (end > header.segment_bytes).then_some(SegmentHeader { segment_bytes, ..*header })
}

/// Checks that a copy contains exactly the lost entries.
pub fn check_copy(run: &LostRun, copy: &[Entry]) -> Result<(), Mismatch> {
    let mut index = run.first;
    let mut chain = run.chain_before;
    for entry in copy {
        let header = entry.header();
        if header.index != index || index > run.last {
            return Err(Mismatch::Range);
        }
        if header.prev_chain != chain {
            return Err(Mismatch::Chain);
        }
        index = index.next();
        chain = entry.chain();
    }
    if index != run.last.next() {
        return Err(Mismatch::Range);
    }
    let bytes: u64 = copy.iter().map(|entry| entry.len_bytes() as u64).sum();
    let fits = run.end_position.is_none_or(|end| end == run.position + bytes);
    if chain == run.chain_last && fits { Ok(()) } else { Err(Mismatch::End) }
}

struct Copier<'a, F> {
    old: &'a F,
    new: &'a F,
    path: &'a Path,
    position: u64,
}

impl<F: DiskFile> Copier<'_, F> {
    fn copy_to(&mut self, end: u64) -> Result<(), LogError> {
        let mut buf = vec![0; COPY_BYTES];
        while self.position < end {
            let left = usize::try_from(end - self.position).unwrap_or(usize::MAX);
            let mut want = left.min(COPY_BYTES);
            if self.read(&mut buf[..want]).is_err() {
                // Read around a bad sector.
                want = left.min(SMALL_BYTES);
                self.read(&mut buf[..want]).map_err(|error| self.unreadable(&error))?;
            }
            self.write(&buf[..want])?;
        }
        Ok(())
    }

    fn read(&self, buf: &mut [u8]) -> Result<(), DiskError> {
        let count = self.old.read_at(buf, self.position)?;
        buf[count..].fill(0);
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), LogError> {
        self.new.write_at(&[IoSlice::new(bytes)], self.position)?;
        self.position += bytes.len() as u64;
        Ok(())
    }

    fn put(&mut self, copy: &[Entry]) -> Result<(), LogError> {
        copy.iter().try_for_each(|entry| self.write(entry.bytes()))
    }

    /// Data above the watermark may have been acknowledged, so an unreadable part is an error.
    fn unreadable(&self, error: &DiskError) -> LogError {
        Corruption::new(self.path, self.position, LogIndex::ZERO, None, error.to_string()).into()
    }
}
