//! Checkpoints: the state up to an entry. A restart reads the newest checkpoint and the log after it. A follower that
//! needs trimmed entries continues from its leader's checkpoint.
//!
//! Retention deletes old entries, so replaying the log can't rebuild the producers' table and the membership. This file only encodes and
//! decodes checkpoints; `checkpoint_writer.rs` writes them.
//!
//! The *image* is the same on disk and on the wire. A *file* also records where this node's own log starts, and its *runs*: the first index
//! of each term.
//!
//! A checkpoint is *ahead* if it was *installed* from a leader with an empty log that ends before its index. Then the log
//! starts at first_index, at the start of a segment, and the file has no runs. The entries up to the image's index are
//! fetched afterwards. Otherwise, replacing all nodes in turn would lose the events that retention should keep.
//! A regular checkpoint lies within the log; if the log ends before it, the log is damaged.
//!
//! There are two files, `checkpoint-0` and `checkpoint-1`. The parity of its number decides where a checkpoint is
//! written, and it replaces the older file by a rename. The intact file with the higher number is used. A segment is
//! deleted only when neither file needs it, so a damaged checkpoint costs only a longer replay.

use std::sync::Arc;

use tercet_core::base::bytes::{ByteReader, ByteWriter, ShortInput};
use tercet_core::base::checksum::crc32;
use tercet_core::base::clock::NS_PER_MS;
use tercet_core::base::ids::{COUNTER_MAX, ClusterId, EntryId, GroupId, LogIndex, Offset, Term};
use tercet_core::base::layout::{LayoutError, layout};
use tercet_core::entry::{Configuration, ENTRY_VERSION, ENTRY_VERSION_MAX, Entry, EntryKind, LogStart};

use super::layout::{ENTRIES_POSITION, HEADER_BYTES, HeaderFound, SegmentHeader};
use super::scanner::Tail;
use crate::raft::TermRuns;

/// Maximum size of an image. 100,000 producers with the longest names take a twentieth of it, if each has 32 runs of sequences
/// (`stream/runs.rs`).
pub const CHECKPOINT_BYTES_MAX: u64 = 2 << 30;

/// The pause after a piece of a large image, while the log is quiet.
pub const PIECE_PAUSE_NS: u64 = 2 * NS_PER_MS;

/// The bytes of an image that are encoded or written at once. Pieces are small, but grow with the image, so that the pauses of
/// encoding add up to about half a second, and so do those of writing. `bytes_max` limits one piece.
pub fn choose_piece_bytes(image_bytes: usize, bytes_max: usize) -> usize {
    // 256 pauses of `PIECE_PAUSE_NS` make that half second.
    (image_bytes / 256).clamp(bytes_max.div_ceil(16), bytes_max)
}

layout! {
    pub(super) struct ImageHeader [magic b"TERCCKPT"] {
        /// The format version of the configuration entry in this image. So a build that can read that entry can read the image.
        version: u32, from ENTRY_VERSION, to ENTRY_VERSION_MAX;
        group: GroupId, reserved 2;
        cluster_id: ClusterId;
        /// Of the last entry that the state contains.
        index: LogIndex, from 1;
        /// Its term.
        term: Term;
        /// Its chain value.
        chain: u64;
        /// Of the next event.
        next_offset: Offset, from 1;
        /// The log's time there.
        log_time_ns: u64, to COUNTER_MAX;
        /// Length of the entry that follows.
        configuration_bytes: u32, reserved 4;
        /// Length of the producers' table.
        producers_bytes: u64;
        /// CRC32 of everything after the header.
        body_crc: u32;
    }
}

layout! {
    pub(super) struct CheckpointFileHeader [magic b"TERCCKF\0", version 1] {
        /// Number of runs after the header.
        run_count: u32;
        /// Counts this directory's checkpoints.
        number: u64, to COUNTER_MAX;
        /// Of the first entry that the log here must have.
        first_index: LogIndex, from 1;
        /// Of that entry's first event.
        first_offset: Offset;
        /// Of the entry before.
        base_term: Term;
        /// Length of the image.
        image_bytes: u64;
        /// Header of the segment that holds `first_index`. Files with lower numbers are obsolete.
        first_segment: [u8; HEADER_BYTES];
        is_ahead: bool, reserved 3;
        /// CRC32 of the runs.
        runs_crc: u32, reserved 4;
    }
}

layout! {
    pub(super) struct TermRun {
        term: Term;
        /// Of the term's first entry in the log.
        first_index: LogIndex;
    }
}

/// Why bytes cannot be used as a checkpoint.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CheckpointError {
    #[error("damaged checkpoint: {0}")]
    Damaged(&'static str),
    #[error("checkpoint version {0} is unknown to this build")]
    UnknownVersion(u32),
}

impl From<LayoutError> for CheckpointError {
    fn from(error: LayoutError) -> Self {
        match error {
            LayoutError::Short(short) => short.into(),
            LayoutError::Damaged => Self::Damaged("wrong magic or checksum of a header"),
            LayoutError::UnknownVersion(version) => Self::UnknownVersion(version),
            LayoutError::Reserved | LayoutError::OutOfRange(_) => Self::Damaged("a field is out of range"),
        }
    }
}

impl From<ShortInput> for CheckpointError {
    fn from(_: ShortInput) -> Self {
        Self::Damaged("it is truncated")
    }
}

/// The state up to an entry, and the position in the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checkpoint {
    pub cluster_id: ClusterId,
    pub group: GroupId,
    /// The last entry that the state contains.
    pub id: EntryId,
    pub chain: u64,
    pub next_offset: Offset,
    pub log_time_ns: u64,
    /// It lists all erasures, so it can differ from the entry in the log.
    pub configuration: Entry,
    /// The producers' table, as `stream` encodes it.
    pub producers: Vec<u8>,
}

impl Checkpoint {
    /// Encodes the image.
    ///
    /// # Panics
    /// When the entry is not a configuration, or the image exceeds [`CHECKPOINT_BYTES_MAX`].
    pub fn encode(&self) -> Vec<u8> {
        let mut image = ImageWriter::new(Self {
            producers: Vec::new(),
            configuration: self.configuration.clone(),
            ..*self
        });
        image.append(|out| out.put(&self.producers));
        image.finish()
    }

    /// Decodes an image. Accepts any input, and allocates no more than the image's size.
    pub fn decode(image: &[u8]) -> Result<Self, CheckpointError> {
        use CheckpointError::Damaged;
        let mut reader = ByteReader::new(image);
        let raw = ImageHeader::parse(&mut reader)?;
        let ImageHeader { version, group, cluster_id, index, term, chain, next_offset, log_time_ns, .. } =
            raw;
        let body_bytes = raw.producers_bytes.checked_add(u64::from(raw.configuration_bytes));
        if body_bytes != Some(reader.left() as u64) || crc32(&image[ImageHeader::BYTES..]) != raw.body_crc {
            return Err(Damaged("wrong checksum or length of the body"));
        }
        let configuration = Entry::decode(reader.take(raw.configuration_bytes as usize)?).ok();
        let configuration = configuration.filter(|entry| {
            let header = entry.header();
            header.kind == EntryKind::Configuration
                && u32::from(header.version) == version
                && header.index <= index
                && header.term <= term
                && header.total_bytes == raw.configuration_bytes
                && entry.view().configuration_after(None).is_ok()
        });
        let configuration = configuration.ok_or(Damaged("invalid configuration"))?;
        let id = EntryId::new(term, index);
        let producers = reader.rest().to_vec();
        Ok(Self { cluster_id, group, id, chain, next_offset, log_time_ns, configuration, producers })
    }

    /// The configuration in force at this checkpoint.
    ///
    /// # Errors
    /// Never for a decoded checkpoint.
    pub fn configuration(&self) -> Result<Configuration, tercet_core::entry::EntryError> {
        self.configuration.view().configuration()
    }
}

/// Encodes an image whose table of producers comes in pieces. The header is written last, because it has their length and checksum.
pub struct ImageWriter {
    /// The checkpoint without the producers' table.
    checkpoint: Checkpoint,
    bytes: Vec<u8>,
    crc: crc32fast::Hasher,
}

impl ImageWriter {
    /// # Panics
    /// When the entry is not a configuration.
    pub fn new(checkpoint: Checkpoint) -> Self {
        let configuration = checkpoint.configuration.clone();
        assert!(configuration.header().kind == EntryKind::Configuration, "the entry is not a configuration");
        let mut image =
            Self { checkpoint, bytes: vec![0; ImageHeader::BYTES], crc: crc32fast::Hasher::new() };
        image.append(|out| out.put(configuration.bytes()));
        image
    }

    pub fn append<T>(&mut self, put: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        let start = self.bytes.len();
        let result = put(&mut self.bytes);
        self.crc.update(&self.bytes[start..]);
        result
    }

    /// # Panics
    /// When the image exceeds [`CHECKPOINT_BYTES_MAX`].
    pub fn finish(self) -> Vec<u8> {
        let Self { checkpoint, mut bytes, crc } = self;
        assert!(
            bytes.len() as u64 <= CHECKPOINT_BYTES_MAX,
            "the checkpoint exceeds {CHECKPOINT_BYTES_MAX} bytes"
        );
        let Checkpoint { cluster_id, group, id, chain, next_offset, log_time_ns, configuration, .. } =
            checkpoint;
        let header = ImageHeader {
            version: u32::from(configuration.header().version),
            group,
            cluster_id,
            index: id.index,
            term: id.term,
            chain,
            next_offset,
            log_time_ns,
            configuration_bytes: configuration.len_bytes() as u32,
            producers_bytes: (bytes.len() - ImageHeader::BYTES - configuration.len_bytes()) as u64,
            body_crc: crc.finalize(),
        };
        bytes[..ImageHeader::BYTES].copy_from_slice(&header.encode());
        bytes
    }
}

/// The batcher's request to the log writer: store this image with the log's start and terms.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CheckpointRequest {
    pub image: Arc<Vec<u8>>,
    /// The entry at which the image ends.
    pub id: EntryId,
    pub log_start: LogStart,
    /// Terms of the log. Those after the image's index are not stored. If they end before that index, the checkpoint is
    /// ahead of the log.
    pub runs: TermRuns,
}

impl CheckpointRequest {
    /// Whether the log ends before the image's index.
    pub fn is_ahead(&self) -> bool {
        self.runs.last_index() < self.id.index
    }
}

/// The contents of a checkpoint file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredCheckpoint {
    pub number: u64,
    /// Where this node's log starts.
    pub log_start: LogStart,
    /// Header of the segment that holds the log's start.
    pub first_segment: SegmentHeader,
    /// Terms of the log from its start up to the checkpoint; none if the checkpoint is ahead.
    pub runs: TermRuns,
    /// Whether the checkpoint was ahead when it was written. The log may have caught up since then.
    pub is_ahead: bool,
    pub checkpoint: Checkpoint,
}

impl StoredCheckpoint {
    /// The last entry that the log must have: the checkpoint's, or the one before the log's start if the checkpoint is
    /// ahead. A checkpoint doesn't know where its entry ends in a segment, so `end_position` is that of an empty segment.
    pub(super) fn guaranteed_tail(&self) -> Tail {
        if self.is_ahead {
            return Tail::before(&self.first_segment);
        }
        let Checkpoint { id, chain, next_offset, .. } = self.checkpoint;
        Tail { id, chain, next_offset, end_position: ENTRIES_POSITION }
    }
}

/// Encodes the part of a file that precedes the image.
pub(super) fn encode_prefix(
    request: &CheckpointRequest,
    number: u64,
    first_segment: &SegmentHeader,
) -> Vec<u8> {
    let base = request.runs.base();
    let is_ahead = request.is_ahead();
    assert!(
        !is_ahead || request.runs == TermRuns::after(base),
        "a checkpoint can be ahead only of an empty log"
    );
    assert!(base.index.next() <= request.log_start.index, "the terms must cover the whole log");
    let before_start = request.log_start.index.prev();
    let base_term = if before_start == base.index {
        base.term
    } else {
        request.runs.term_at(before_start).expect("the log's start must lie within the log")
    };

    let mut runs: Vec<TermRun> = Vec::new();
    for EntryId { term, index: first } in request.runs.runs() {
        let first_index = first.max(request.log_start.index);
        if first_index > request.id.index {
            break;
        }
        // Runs that begin before the log's start are moved to that start. Only the last of them still has entries there.
        runs.pop_if(|run| run.first_index == first_index);
        runs.push(TermRun { term, first_index });
    }

    let bytes: Vec<u8> = runs.iter().flat_map(TermRun::encode).collect();
    let header = CheckpointFileHeader {
        run_count: runs.len() as u32,
        number,
        first_index: request.log_start.index,
        first_offset: request.log_start.offset,
        base_term,
        image_bytes: request.image.len() as u64,
        first_segment: first_segment.encode(),
        is_ahead,
        runs_crc: crc32(&bytes),
    };
    [&header.encode()[..], &bytes].concat()
}

impl StoredCheckpoint {
    pub fn encode(&self) -> Vec<u8> {
        let image = self.checkpoint.encode();
        let request = CheckpointRequest {
            image: image.clone().into(),
            id: self.checkpoint.id,
            log_start: self.log_start,
            runs: self.runs.clone(),
        };
        let mut out = encode_prefix(&request, self.number, &self.first_segment);
        out.put(&image);
        out
    }

    /// Decodes a file. Accepts any input.
    pub fn decode(bytes: &[u8]) -> Result<Self, CheckpointError> {
        use CheckpointError::Damaged;
        let mut reader = ByteReader::new(bytes);
        let header = CheckpointFileHeader::parse(&mut reader)?;
        let HeaderFound::Good(first_segment) = SegmentHeader::decode(&header.first_segment) else {
            return Err(Damaged("invalid header of the first segment"));
        };
        let runs = reader.take(header.run_count as usize * TermRun::BYTES)?;
        let image = reader.rest();
        if crc32(runs) != header.runs_crc || image.len() as u64 != header.image_bytes {
            return Err(Damaged("wrong checksum of the terms, or wrong length of the image"));
        }

        let checkpoint = Checkpoint::decode(image)?;
        let log_start = LogStart { index: header.first_index, offset: header.first_offset };
        let CheckpointFileHeader { number, is_ahead, base_term, .. } = header;
        let base = EntryId::new(base_term, log_start.index.prev());
        let restored = match is_ahead {
            true => runs.is_empty().then(|| TermRuns::after(base)),
            false => restore_runs(runs, base, checkpoint.id),
        };
        let runs = restored.ok_or(Damaged("invalid terms"))?;

        let begins = Tail::before(&first_segment);
        let fits = log_start.index <= checkpoint.id.index.next()
            && log_start.offset <= checkpoint.next_offset
            && begins.id.index < log_start.index;
        // An installed log starts with a segment of its own.
        let fits_ahead = (begins.id, begins.next_offset) == (base, log_start.offset)
            && base.index < checkpoint.id.index
            && base.term <= checkpoint.id.term;
        if !fits || (is_ahead && !fits_ahead) {
            return Err(Damaged("invalid start of the log"));
        }
        Ok(Self { number, log_start, first_segment, runs, is_ahead, checkpoint })
    }
}

/// Decodes the terms after `base` up to `last`; `None` if they do not fit.
fn restore_runs(bytes: &[u8], base: EntryId, last: EntryId) -> Option<TermRuns> {
    let pair = |run| {
        TermRun::parse(&mut ByteReader::new(run)).ok().map(|run| EntryId::new(run.term, run.first_index))
    };
    let pairs: Option<Vec<_>> = bytes.chunks(TermRun::BYTES).map(pair).collect();
    let runs = TermRuns::from_runs(base, &pairs?, last.index)?;
    (runs.last_id() == last).then_some(runs)
}
