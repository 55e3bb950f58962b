//! Finds all damaged entries below the watermark of a directory, so that `repair.rs` can replace them. Changes nothing.
//!
//! Recovery stops at the first damaged entry. This scan continues after it. If the entry's header is intact, its length
//! leads to the next entry. Otherwise the scan tries every multiple of 8 bytes, because entries are aligned that way. The entries in
//! between are a *lost run*.
//!
//! The next entry, the next segment's header or the watermark gives the chain value of the run's last entry. So a copy
//! from a peer can be verified: the chain covers both checksums of every entry, and the header's checksum covers its
//! length. A copy that fits is identical to the lost bytes.
//!
//! Missing segments and damaged file headers are errors here; `heads.rs` rebuilds them.

use std::path::{Path, PathBuf};

use tercet_core::base::ids::LogIndex;
use tercet_core::entry::EntryHeader;

use super::LogOptions;
use super::disk::{Disk, DiskFile};
use super::error::{Corruption, LogError};
use super::identity::Identity;
use super::recovery::LogDirectory;
use super::scanner::{Contents, Scanner, Tail};
use super::segment::Live;

/// The scan skips one disk sector after a read error.
const SECTOR_BYTES: u64 = 512;

/// Consecutive entries that were durable here and are damaged now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LostRun {
    pub file: PathBuf,
    pub position: u64,
    /// Where the last entry ends, if known.
    pub end_position: Option<u64>,
    pub first: LogIndex,
    pub last: LogIndex,
    /// Chain value of the entry before the first.
    pub chain_before: u64,
    pub chain_last: u64,
    /// The error at the first entry.
    pub what: String,
    /// The end of the log before the run. Its term and offset are valid only if no other run directly precedes it.
    pub(super) before: Tail,
    /// The end of the durable entries in the run's segment. The run can be widened up to there.
    goal: ExpectedEnd,
}

impl LostRun {
    /// Extends the run up to the end of the next run in the same segment, or up to the segment's end. Needed when no
    /// peer has matching entries: then the apparent entry after this run may be a part of an event.
    pub fn widened(&self, next: Option<&Self>) -> Self {
        let ExpectedEnd { last, chain, end_position } = match next.filter(|next| next.file == self.file) {
            Some(next) => {
                ExpectedEnd { last: next.last, chain: next.chain_last, end_position: next.end_position }
            }
            None => self.goal,
        };
        Self { last, chain_last: chain, end_position, ..self.clone() }
    }
}

impl std::fmt::Display for LostRun {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let file = self.file.display();
        let position = self.position;
        write!(f, "{file} at byte {position}: entries {} to {}: {}", self.first, self.last, self.what)
    }
}

/// The expected end of a segment's durable part, or of a lost run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ExpectedEnd {
    last: LogIndex,
    chain: u64,
    end_position: Option<u64>,
}

impl ExpectedEnd {
    fn of<F: DiskFile>(live: &Live<F>, next: Option<&Live<F>>) -> Self {
        let slot = &live.slot;
        match next.map(|next| *next.segment.header()) {
            Some(next) => Self {
                last: next.base_index.prev(),
                chain: next.base_chain,
                end_position: (slot.next_seq == Some(next.seq)).then_some(slot.end_position),
            },
            None => {
                Self { last: slot.flushed_index, chain: slot.chain, end_position: Some(slot.end_position) }
            }
        }
    }
}

/// Finds every lost run of a directory, in order. Writes nothing and takes no lock, so nobody else may use the
/// directory.
///
/// # Errors
/// As [`verify`](super::verify), except for damaged entries below the watermark.
pub fn lost_runs<D: Disk>(disk: &D, data_dir: &Path, options: &LogOptions) -> Result<Vec<LostRun>, LogError> {
    open_segments(disk, data_dir, options).and_then(|live| runs_in(&live))
}

pub(super) fn open_segments<D: Disk>(
    disk: &D,
    data_dir: &Path,
    options: &LogOptions,
) -> Result<Vec<Live<D::File>>, LogError> {
    let cluster_id = Identity::read(disk, data_dir)?.cluster_id;
    LogDirectory::new(disk, data_dir, options, cluster_id).live_segments()
}

pub(super) fn runs_in<F: DiskFile>(live: &[Live<F>]) -> Result<Vec<LostRun>, LogError> {
    let mut runs = Vec::new();
    for (at, current) in live.iter().enumerate() {
        let goal = ExpectedEnd::of(current, live.get(at + 1));
        runs.extend(runs_of(current, &goal)?);
    }
    Ok(runs)
}

fn runs_of<F: DiskFile>(live: &Live<F>, goal: &ExpectedEnd) -> Result<Vec<LostRun>, LogError> {
    let segment = &*live.segment;
    let mut scanner = Scanner::new(segment.file(), segment.header().segment_bytes);
    let mut tail = Tail::before(segment.header());
    let mut runs: Vec<LostRun> = Vec::new();
    while tail.id.index < goal.last {
        let position = tail.end_position;
        let (what, damaged_end) = match scanner.read(position) {
            Ok(Contents::Entry(view))
                if tail.is_continued_by(view.header()) && view.header().index <= goal.last =>
            {
                tail = tail.after(view.header());
                continue;
            }
            Ok(Contents::Entry(view)) => {
                (format!("found {}, which does not continue the log", view.header().id()), None)
            }
            Ok(Contents::DamagedBody(header, error)) => {
                let length = u64::from(header.total_bytes);
                let trusted = tail.is_continued_by(&header).then_some(position + length);
                (format!("{}: {error}", header.id()), trusted)
            }
            Ok(Contents::DamagedHeader(error)) => (error.to_string(), None),
            Ok(Contents::Zeros) => ("found only zeros".to_owned(), None),
            Ok(Contents::EndOfFile) => ("the file ends".to_owned(), None),
            Ok(Contents::Unsupported(error)) => {
                return Err(LogError::Unknown { file: segment.path().to_owned(), what: error.to_string() });
            }
            Err(error) => (error.to_string(), None),
        };

        let next = Search { tail: &tail, goal }.next_intact(&mut scanner, position, damaged_end);
        let run = LostRun {
            file: segment.path().to_owned(),
            position,
            end_position: next.as_ref().map_or(goal.end_position, |next| Some(next.position)),
            first: tail.id.index.next(),
            last: next.as_ref().map_or(goal.last, |next| next.header.index.prev()),
            chain_before: tail.chain,
            chain_last: next.as_ref().map_or(goal.chain, |next| next.header.prev_chain),
            what,
            before: tail,
            goal: *goal,
        };

        // The scan continues as if it had read the lost entries.
        tail.id.index = run.last;
        tail.chain = run.chain_last;
        tail.end_position = run.end_position.unwrap_or(position);
        if let Some(IntactEntry { header, .. }) = next {
            tail.next_offset = header.base_offset;
        }
        runs.push(run);
    }
    if tail.chain != goal.chain {
        return lose_rest(runs, segment.path(), goal);
    }
    Ok(runs)
}

/// The scan did not reach the expected end, so an apparent entry after a damaged one is not part of this log. Treats
/// everything from the first damaged entry on as lost.
fn lose_rest(mut runs: Vec<LostRun>, file: &Path, goal: &ExpectedEnd) -> Result<Vec<LostRun>, LogError> {
    runs.truncate(1);
    let Some(run) = runs.first_mut() else {
        // All entries are intact, so the header of this file or of the next one is wrong.
        let what = format!(
            "the chain value at index {} differs from the one recorded at the end of the segment",
            goal.last
        );
        return Err(Corruption::new(file, 0, goal.last, Some(goal.last), what).into());
    };
    *run = run.widened(None);
    Ok(runs)
}

/// The first intact entry after a damaged one.
struct IntactEntry {
    position: u64,
    header: EntryHeader,
}

/// What the search has found at one position.
enum Probed {
    Intact(EntryHeader),
    /// No entry of this log begins here. The next try is this many bytes further.
    Skip(u64),
}

struct Search<'a> {
    tail: &'a Tail,
    goal: &'a ExpectedEnd,
}

impl Search<'_> {
    /// Searches after the damaged entry at `from`. `damaged_end` is where the damaged entry ends, if its header is intact.
    fn next_intact<F: DiskFile>(
        &self,
        scanner: &mut Scanner<'_, F>,
        from: u64,
        damaged_end: Option<u64>,
    ) -> Option<IntactEntry> {
        if let Some(position) = damaged_end
            && let Probed::Intact(header) = self.probe(scanner, position)
        {
            return Some(IntactEntry { position, header });
        }
        let end = self.goal.end_position.unwrap_or_else(|| scanner.end());
        // An apparent entry inside the damaged one would be a part of an event.
        let mut position = damaged_end.unwrap_or(from + 8);
        while position < end {
            match self.probe(scanner, position) {
                Probed::Intact(header) => return Some(IntactEntry { position, header }),
                Probed::Skip(bytes) => position += bytes,
            }
        }
        None
    }

    /// Returns an intact entry that may follow in this log, or the distance to the next position to try.
    fn probe<F: DiskFile>(&self, scanner: &mut Scanner<'_, F>, position: u64) -> Probed {
        match scanner.read(position) {
            Ok(Contents::Entry(view)) => {
                let header = *view.header();
                // The entry right after `tail` is the damaged one. Its chain value is unknown, so only the order can be checked here.
                let has_later_index =
                    header.index > self.tail.id.index.next() && header.index <= self.goal.last;
                let is_in_order =
                    header.term >= self.tail.id.term && header.base_offset >= self.tail.next_offset;
                if has_later_index && is_in_order { Probed::Intact(header) } else { Probed::Skip(8) }
            }
            Ok(_) => Probed::Skip(8),
            Err(_) => Probed::Skip(SECTOR_BYTES - position % SECTOR_BYTES),
        }
    }
}
