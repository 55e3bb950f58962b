//! Reads a segment file with `pread`, and searches for entry headers after a torn write.
//!
//! Recovery and repair read bytes that may be damaged. So [`Scanner`] describes what it finds, and leaves the decision to its caller. It
//! changes no file. [`Tail`] is the end of the entries so far, which the next entry must continue.

use tercet_core::base::ids::{ClusterId, EntryId, Offset, Term};
use tercet_core::entry::{ENTRY_BYTES_MIN, EntryError, EntryHeader, EntryView, Probe, probe};

use super::LogOptions;
use super::disk::{DiskError, DiskFile};
use super::layout::SegmentHeader;
use super::published::Point;

const READ_BYTES: u64 = 1 << 20;
/// The search for headers after a torn write stops after this distance.
pub(super) const SURVEY_BYTES_MAX: u64 = 256 << 20;

/// The end of a log or of a part of it: the last entry, and the position of the next one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Tail {
    pub id: EntryId,
    pub chain: u64,
    pub next_offset: Offset,
    pub end_position: u64,
}

impl Tail {
    pub const START: Self = Self { id: EntryId::ZERO, chain: 0, next_offset: Offset(1), end_position: 0 };

    /// The end of the log before a segment. `end_position` is the segment's first entry.
    pub const fn before(header: &SegmentHeader) -> Self {
        Self {
            id: header.base_id(),
            chain: header.base_chain,
            next_offset: header.base_offset,
            end_position: super::layout::ENTRIES_POSITION,
        }
    }

    /// The end of the log before a point. The term is unknown, so the next entry's term is not checked.
    pub const fn before_point(point: Point) -> Self {
        Self {
            id: EntryId::new(Term::ZERO, point.index.prev()),
            chain: point.prev_chain,
            next_offset: point.base_offset,
            end_position: point.position,
        }
    }

    /// The header of a new file, number `seq`, in which the log continues here.
    pub fn next_segment(&self, seq: u64, cluster_id: ClusterId, options: &LogOptions) -> SegmentHeader {
        SegmentHeader {
            cluster_id,
            group: options.group,
            seq,
            generation: 0,
            base_index: self.id.index.next(),
            base_offset: self.next_offset,
            base_chain: self.chain,
            base_term: self.id.term,
            segment_bytes: options.segment_bytes,
            recycled: false,
        }
    }

    pub fn is_continued_by(&self, header: &EntryHeader) -> bool {
        header.index == self.id.index.next()
            && header.prev_chain == self.chain
            && header.base_offset == self.next_offset
            && header.term >= self.id.term
    }

    pub fn after(&self, header: &EntryHeader) -> Self {
        Self {
            id: header.id(),
            chain: header.chain(),
            next_offset: header.next_offset(),
            end_position: self.end_position + u64::from(header.total_bytes),
        }
    }
}

/// The data at a position.
#[derive(Debug)]
pub(super) enum Contents<'a> {
    Entry(EntryView<'a>),
    Zeros,
    DamagedBody(EntryHeader, EntryError),
    DamagedHeader(EntryError),
    Unsupported(EntryError),
    EndOfFile,
}

/// The data between a position and the end of the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct RemainingData {
    /// Position of the first nonzero byte, or where the search stopped.
    pub dirty_at: Option<u64>,
    /// The highest entry whose header is intact.
    pub unconfirmed: Option<EntryId>,
    /// Whether an intact header is from a newer build.
    pub has_unsupported: bool,
    /// Whether the search stopped before the end.
    pub gave_up: bool,
}

pub(super) struct Scanner<'f, F> {
    file: &'f F,
    /// The position at which the scan ends.
    end: u64,
    /// The position in the file of the first byte of `buf`.
    start: u64,
    buf: Vec<u8>,
}

impl<'f, F: DiskFile> Scanner<'f, F> {
    pub fn new(file: &'f F, end: u64) -> Self {
        Self { file, end, start: 0, buf: Vec::new() }
    }

    pub const fn end(&self) -> u64 {
        self.end
    }

    /// Returns the bytes from `position` on: at least `want`, or fewer if the file ends.
    fn load(&mut self, position: u64, want: u64) -> Result<&[u8], DiskError> {
        let wanted_end = position.saturating_add(want).min(self.end);
        let loaded = self.start..self.start + self.buf.len() as u64;
        if position < loaded.start || wanted_end > loaded.end {
            let left = self.end.saturating_sub(position);
            // Retry without read-ahead: the bad sector may be after the wanted bytes.
            if self.fill(position, want.max(READ_BYTES).min(left)).is_err() {
                self.fill(position, want.min(left))?;
            }
        }
        let from = usize::try_from(position - self.start).unwrap_or(usize::MAX).min(self.buf.len());
        Ok(&self.buf[from..])
    }

    fn fill(&mut self, position: u64, len: u64) -> Result<(), DiskError> {
        self.buf.resize(len as usize, 0);
        let read = self.file.read_at(&mut self.buf, position);
        self.start = position;
        self.buf.truncate(*read.as_ref().unwrap_or(&0));
        read.map(|_| ())
    }

    /// Reads the entry at `position`, or describes the data there.
    pub fn read(&mut self, position: u64) -> Result<Contents<'_>, DiskError> {
        const HEADER: u64 = EntryHeader::BYTES as u64;
        if position.saturating_add(HEADER) > self.end {
            return Ok(Contents::EndOfFile);
        }
        let total = match probe(self.load(position, HEADER)?) {
            Probe::Partial(header) => u64::from(header.total_bytes),
            _ => HEADER,
        };
        Ok(match probe(self.load(position, total)?) {
            Probe::Intact(view) => Contents::Entry(view),
            Probe::Zero => Contents::Zeros,
            Probe::Partial(header) => {
                Contents::DamagedBody(header, EntryError::Truncated { needed: total as usize, left: 0 })
            }
            Probe::DamagedBody(header, error) => Contents::DamagedBody(header, error),
            Probe::DamagedHeader(error) => Contents::DamagedHeader(error),
            Probe::Unsupported(error) => Contents::Unsupported(error),
        })
    }

    /// Reads the header at `position` without the body.
    pub fn header(&mut self, position: u64) -> Result<Result<EntryHeader, EntryError>, DiskError> {
        Ok(EntryHeader::decode(self.load(position, EntryHeader::BYTES as u64)?))
    }

    /// Reads the header at `position` without read-ahead; `None` if it is not intact.
    pub fn header_alone(&mut self, position: u64) -> Option<EntryHeader> {
        self.fill(position, EntryHeader::BYTES as u64).ok()?;
        EntryHeader::decode(&self.buf).ok()
    }

    /// Searches for intact headers from `from` to the end of the file. Follows their lengths, and otherwise tries every
    /// multiple of 8. A header counts only if the rest of the file has space for that many entries.
    pub fn find_headers(&mut self, from: u64, after: EntryId) -> Result<RemainingData, DiskError> {
        let bound = self.end.min(from.saturating_add(SURVEY_BYTES_MAX));
        let index_max = after.index.plus((self.end - from) / ENTRY_BYTES_MIN as u64 + 1);
        let plausible =
            |id: EntryId| id.index > after.index && id.index <= index_max && id.term >= after.term;
        let mut rest =
            RemainingData { dirty_at: None, unconfirmed: None, has_unsupported: false, gave_up: false };
        let mut position = from;
        while position < bound {
            let bytes = self.load(position, EntryHeader::BYTES as u64)?;
            let zeros = leading_zero_words(bytes);
            if zeros > 0 || bytes.is_empty() {
                position += (zeros as u64).max(8);
                continue;
            }
            rest.dirty_at.get_or_insert(position);
            match EntryHeader::decode(bytes) {
                Ok(header) => {
                    if plausible(header.id()) {
                        rest.unconfirmed = rest.unconfirmed.max(Some(header.id()));
                    }
                    position += u64::from(header.total_bytes);
                }
                Err(error) => {
                    rest.has_unsupported |= error.is_unsupported();
                    position += 8;
                }
            }
        }
        if bound < self.end {
            rest.dirty_at.get_or_insert(bound);
            rest.gave_up = true;
        }
        Ok(rest)
    }
}

/// Number of zero bytes at the start, in whole words of eight. All of `bytes` if it contains only zeros.
fn leading_zero_words(bytes: &[u8]) -> usize {
    let (words, tail) = bytes.as_chunks::<8>();
    match words.iter().position(|word| *word != [0; 8]) {
        Some(words) => words * 8,
        None if tail.iter().all(|&byte| byte == 0) => bytes.len(),
        None => words.len() * 8,
    }
}
