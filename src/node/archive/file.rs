//! One file of the archive: a header, compressed blocks of runs, and a directory of the blocks and topics. Its bytes never change.
//! Its name contains its whole header, so a start opens no file.
//!
//! Each block has its own compression and checksum. So a read needs only one block, and damage in a block costs only its events. This
//! module has the format, its checks, and [`FileWriter`], which writes only the file `draft`.
//!
//! A *run* has consecutive events of one entry and one producer. The *directory* is the index at the end of the file. The *rules* say which
//! events are kept; a file names them by the index of the entry that last changed them.

use std::fmt;
use std::io::IoSlice;
use std::path::Path;

use tercet_core::base::bytes::{ByteReader, ByteWriter};
use tercet_core::base::checksum::crc32;
use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::base::layout::{Layout, layout};
use tercet_core::base::limits::ENTRY_BYTES_MAX;
use tercet_core::entry::{ArchivedTopics, KEY_ATTRIBUTE, Span, TopicRow};

use super::compress::Compressor;
use super::runs::{Archived, RunWriter, visit_runs};
use crate::log::{Disk, DiskError, DiskFile, FilterDraft, KeyPart};

/// The name of the file that is being written.
pub(super) const DRAFT_NAME: &str = "draft";

layout! {
    /// The blocks follow, and then the directory. Version 1 lacks the last field.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
    pub struct FileHeader [magic b"TERCARC\0", version 2] {
        /// The file has all kept events from this offset on.
        pub first_offset: Offset, from 1;
        /// The offset after them.
        pub next_offset: Offset, from 1;
        /// The index of the rules when the file was begun. It has each event that they keep, and no other.
        pub oldest_rules: LogIndex;
        /// The index of the rules when it was finished. It can lack the events that they remove.
        pub newest_rules: LogIndex;
        /// An entry at or after its last event, if the log had that event. Otherwise 0.
        pub proof_index: LogIndex;
        /// The chain value of that entry.
        pub proof_chain: u64;
        /// No event has an earlier log time.
        pub first_time_ns: u64;
        /// No event has a later log time.
        pub last_time_ns: u64;
        /// The latest time at which a leader wrote one of its events. 0: it has none.
        pub written_unix_ns: u64;
        /// Size of the file.
        pub file_bytes: u64;
        /// Size of the directory.
        pub directory_bytes: u32;
        /// Its CRC32.
        pub directory_crc: u32;
        /// The id of the log's history. 0: the file is from before cluster version 10, and has version 1.
        pub history_id: u64;
    }
}

layout! {
    /// A block is one LZ4 block with runs of events.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct Block {
        /// The offset after its last event.
        pub next_offset: Offset, from 1;
        /// The latest time at which a leader wrote one of its events.
        pub written_unix_ns: u64;
        /// Where it begins in the file.
        pub position: u64;
        /// Its size there.
        pub stored_bytes: u32, to 2 * ENTRY_BYTES_MAX;
        /// The size of its runs.
        pub runs_bytes: u32, to ENTRY_BYTES_MAX;
        /// CRC32 of the stored bytes.
        pub block_crc: u32;
    }
}

impl Block {
    /// Call this when the key filter has the keys of this block. Four blocks are one part.
    pub(super) fn advance_filter(&self, filter: &mut FilterDraft) {
        filter.advance(KeyPart { next_offset: self.next_offset, ..KeyPart::default() }, 1, 4);
    }
}

impl FileHeader {
    pub const fn span(&self) -> Span {
        Span::new(self.first_offset, self.next_offset)
    }

    pub const fn has_events(&self) -> bool {
        self.file_bytes > self.stored_bytes() as u64 + self.directory_bytes as u64
    }

    const fn stored_bytes(&self) -> usize {
        if self.history_id == 0 { Self::BYTES - size_of::<u64>() } else { Self::BYTES }
    }

    /// The bytes at the start of the file.
    fn to_stored(self) -> Vec<u8> {
        let mut bytes = self.encode()[..self.stored_bytes()].to_vec();
        if self.history_id == 0 {
            Layout { version: Some(1), ..Self::LAYOUT }.seal(&mut bytes);
        }
        bytes
    }

    /// The header in the name of a file of the archive.
    pub fn from_name(name: &str) -> Option<Self> {
        FileName::parse(name).map(|name| name.header)
    }
}

/// The name of a file: these fields as hexadecimal numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FileName {
    pub header: FileHeader,
    /// The file has no event that the rules of this index remove. Only the name has it, so that a rename can raise it. Zero is left
    /// out, and is the only value before cluster version 9.
    pub clean_index: LogIndex,
    /// The leaders' clocks have fallen behind the log time by at most this much since its first event. `None`: it was written
    /// before cluster version 9, so that is not known.
    pub clock_lag_ns: Option<u64>,
    /// The offset after the newest jump that the node knew when it gave the file this name, or zero. With the id of the history, it
    /// follows the other fields after dots, from cluster version 10 on.
    pub last_jump_end: Offset,
}

impl fmt::Display for FileName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let header = &self.header;
        let rest = [
            header.next_offset.0,
            header.oldest_rules.0,
            header.newest_rules.0,
            header.proof_index.0,
            header.proof_chain,
            header.first_time_ns,
            header.last_time_ns,
            header.written_unix_ns,
            header.file_bytes,
            header.directory_bytes.into(),
            header.directory_crc.into(),
        ];
        let clean_index = Some(self.clean_index.0).filter(|index| *index > 0);
        // Only its position identifies a field, so the lag is written only after a clean index.
        let optional = clean_index.into_iter().chain(clean_index.and(self.clock_lag_ns));
        write!(out, "{:016x}", header.first_offset.0)?;
        rest.into_iter().chain(optional).try_for_each(|number| write!(out, "-{number:x}"))?;
        // A rename can add a jump to the name of a file without an id.
        if header.history_id == 0 && self.last_jump_end == Offset::ZERO {
            return Ok(());
        }
        write!(out, ".{:x}.{:x}", header.history_id, self.last_jump_end.0)
    }
}

impl FileName {
    pub fn parse(text: &str) -> Option<Self> {
        let parse_number = |digits| u64::from_str_radix(digits, 16).ok();
        let (fields, of_history) = text.split_once('.').unwrap_or((text, "0.0"));
        let (history_id, last_jump_end) = of_history.split_once('.')?;
        let mut numbers = fields.split('-').map(parse_number);
        let mut next = || numbers.next().flatten();
        let header = FileHeader {
            first_offset: Offset(next()?),
            next_offset: Offset(next()?),
            oldest_rules: LogIndex(next()?),
            newest_rules: LogIndex(next()?),
            proof_index: LogIndex(next()?),
            proof_chain: next()?,
            first_time_ns: next()?,
            last_time_ns: next()?,
            written_unix_ns: next()?,
            file_bytes: next()?,
            directory_bytes: next()?.try_into().ok()?,
            directory_crc: next()?.try_into().ok()?,
            history_id: parse_number(history_id)?,
        };
        let clean_index = LogIndex(next().unwrap_or(0));
        let name = Self {
            header,
            clean_index,
            clock_lag_ns: next(),
            last_jump_end: Offset(parse_number(last_jump_end)?),
        };
        let is_possible = !header.span().is_empty()
            && header.next_offset <= tercet_core::entry::NEVER
            && header.file_bytes >= header.stored_bytes() as u64 + u64::from(header.directory_bytes);
        (is_possible && name.to_string() == text).then_some(name)
    }

    /// The latest rules under which the file was written or checked.
    pub(super) fn newest_rules(&self) -> LogIndex {
        self.header.newest_rules.max(self.clean_index)
    }
}

/// Why a part of a file can't be read.
#[derive(Debug)]
pub(super) enum FileError {
    Damaged(String),
    /// The system refuses to open files for now.
    Refused(DiskError),
}

impl From<DiskError> for FileError {
    fn from(error: DiskError) -> Self {
        if error.kind().is_refusal() { Self::Refused(error) } else { Self::Damaged(error.to_string()) }
    }
}

fn read_checked(file: &impl DiskFile, position: u64, bytes: u32, crc: u32) -> Result<Vec<u8>, FileError> {
    let mut buffer = vec![0; bytes as usize];
    let is_intact = file.read_at(&mut buffer, position)? == buffer.len() && crc32(&buffer) == crc;
    is_intact
        .then_some(buffer)
        .ok_or_else(|| FileError::Damaged(format!("wrong checksum at byte {position}")))
}

pub(super) struct Directory {
    pub blocks: Vec<Block>,
    /// Encoded [`ArchivedTopics`].
    rows: Vec<u8>,
}

impl Directory {
    pub fn read(disk: &impl Disk, path: &Path, header: &FileHeader) -> Result<Self, FileError> {
        let file = disk.open(path, false)?;
        if file.len_bytes()? != header.file_bytes {
            return Err(FileError::Damaged("it has another size than its name says".to_owned()));
        }
        let position = header.file_bytes - u64::from(header.directory_bytes);
        let bytes = read_checked(&file, position, header.directory_bytes, header.directory_crc)?;
        let mut reader = ByteReader::new(&bytes);
        let blocks: Option<Vec<_>> =
            reader.u32().ok().and_then(|count| (0..count).map(|_| Block::parse(&mut reader).ok()).collect());
        let rows = reader.rest();
        let has_valid_rows = ArchivedTopics::visit(rows, |_, _, _| ()).is_ok();
        match blocks {
            Some(blocks) if has_valid_rows && are_blocks_valid(&blocks, header) => {
                Ok(Self { blocks, rows: rows.to_vec() })
            }
            _ => Err(FileError::Damaged("its directory is not valid".to_owned())),
        }
    }

    /// Passes each topic to `take`, with its row and the bytes of its events.
    pub fn visit_topics<'a>(&'a self, take: impl FnMut(&'a str, TopicRow, u64)) {
        ArchivedTopics::visit(&self.rows, take).expect("the rows were checked when they were read");
    }

    /// The place of the first block with events from this offset on.
    pub fn find_block(&self, offset: Offset) -> usize {
        self.blocks.partition_point(|block| block.next_offset <= offset)
    }

    /// The events that are lost if the block at this place is damaged.
    pub fn span_of(&self, place: usize, header: &FileHeader) -> Span {
        let before = place.checked_sub(1).map(|before| self.blocks[before].next_offset);
        Span::new(before.unwrap_or(header.first_offset), self.blocks[place].next_offset)
    }
}

fn are_blocks_valid(blocks: &[Block], header: &FileHeader) -> bool {
    let is_inside = |block: &Block| {
        header.span().contains(block.next_offset.prev()) && block.position < header.file_bytes
    };
    blocks.iter().all(is_inside) && blocks.is_sorted_by(|one, next| one.next_offset < next.next_offset)
}

/// Readers need only the name of a file. So only this finds damage in the header.
pub(super) fn check_header(disk: &impl Disk, path: &Path, header: &FileHeader) -> Result<(), FileError> {
    let bytes = header.to_stored();
    read_checked(&disk.open(path, false)?, 0, bytes.len() as u32, crc32(&bytes)).map(drop)
}

/// Passes the events of a block to `take`. They must be in this span, and in order.
pub(super) fn visit_block(
    disk: &impl Disk,
    path: &Path,
    block: &Block,
    span: Span,
    mut take: impl FnMut(Archived<'_>),
) -> Result<(), FileError> {
    let stored = read_checked(&disk.open(path, false)?, block.position, block.stored_bytes, block.block_crc)?;
    let mut runs = vec![0; block.runs_bytes as usize];
    if !lz4_flex::block::decompress_into(&stored, &mut runs).is_ok_and(|bytes| bytes == runs.len()) {
        return Err(FileError::Damaged("a block can't be decompressed".to_owned()));
    }
    let mut rest = span;
    let mut is_ordered = true;
    let visited = visit_runs(&runs, |archived| {
        is_ordered &= rest.contains(archived.offset);
        if is_ordered {
            rest.first = archived.offset.next();
            take(archived);
        }
    });
    visited.map_err(|error| FileError::Damaged(error.to_string()))?;
    is_ordered.ok_or_else(|| FileError::Damaged("a block has a wrong offset".to_owned()))
}

/// The block that is being filled.
#[derive(Default)]
struct OpenBlock {
    runs: RunWriter,
    /// The offset after the last event of the file.
    next_offset: Offset,
    /// The latest time at which a leader wrote one of its events.
    written_unix_ns: u64,
}

/// The end of a file that grows.
struct Output<F> {
    file: F,
    position: u64,
    /// The bytes before this position have left the page cache.
    uncached: u64,
    /// The first write that has failed.
    failure: Option<DiskError>,
}

impl<F: DiskFile> Output<F> {
    /// The device usually has the bytes that are this far from the end.
    const CACHED_BYTES: u64 = 1 << 20;

    fn append(&mut self, parts: &[IoSlice<'_>]) {
        let bytes = parts.iter().map(|part| part.len() as u64).sum();
        if self.failure.is_none() {
            self.failure = self.file.write_at(parts, self.position).err();
            // One long sync at the end would hold up those of the log.
            self.file.start_writeback(self.position, bytes);
        }
        self.position += bytes;
        // Old events would push the log out of the cache, and new pages cost more than the ones that this frees.
        if self.position >= self.uncached + 2 * Self::CACHED_BYTES {
            self.file.drop_from_cache(self.uncached, Self::CACHED_BYTES);
            self.uncached += Self::CACHED_BYTES;
        }
    }
}

pub(super) struct Finished<F> {
    pub header: FileHeader,
    pub file: F,
    pub filter: FilterDraft,
}

/// Writes the file [`DRAFT_NAME`].
pub(super) struct FileWriter<F> {
    output: Output<F>,
    /// A block ends before the event that would take it beyond this size, before compression.
    block_bytes: usize,
    /// The blocks that are written. With `topics`, they form the directory.
    blocks: Vec<Block>,
    topics: ArchivedTopics,
    open: OpenBlock,
    compressor: Compressor,
    filter: FilterDraft,
}

impl<F: DiskFile> FileWriter<F> {
    pub fn create(
        disk: &impl Disk<File = F>,
        dir: &Path,
        header: &FileHeader,
        block_bytes: usize,
    ) -> Result<Self, DiskError> {
        let position = header.stored_bytes() as u64;
        let file = disk.recreate(&dir.join(DRAFT_NAME), position)?;
        Ok(Self {
            output: Output { file, position, uncached: 0, failure: None },
            block_bytes,
            blocks: Vec::new(),
            topics: ArchivedTopics::default(),
            open: OpenBlock::default(),
            compressor: Compressor::default(),
            filter: FilterDraft::default(),
        })
    }

    pub const fn rows_bytes(&self) -> usize {
        self.topics.encoded_bytes()
    }

    pub const fn stored_bytes(&self) -> u64 {
        self.output.position
    }

    /// Adds an event. If a write fails, [`check`](Self::check) returns the error.
    pub fn push(&mut self, archived: Archived<'_>) {
        assert!(archived.offset >= self.open.next_offset, "a file has its events in order");
        let bytes = archived.event.encoded.len();
        if self.open.runs.len_bytes() + bytes > self.block_bytes {
            self.end_block();
        }
        self.topics.add(archived.event.topic, archived.to_row(), bytes as u64);
        archived.event.attributes.get(KEY_ATTRIBUTE).into_iter().for_each(|key| self.filter.add_key(key));
        self.open.runs.push(archived);
        self.open.next_offset = archived.offset.next();
        self.open.written_unix_ns = self.open.written_unix_ns.max(archived.written_unix_ns);
    }

    pub fn check(&mut self) -> Result<(), DiskError> {
        self.output.failure.take().map_or(Ok(()), Err)
    }

    fn end_block(&mut self) {
        let runs = self.open.runs.bytes();
        if runs.is_empty() {
            return;
        }
        let parts = self.compressor.encode(runs);
        let mut crc = crc32fast::Hasher::new();
        parts.iter().for_each(|part| crc.update(part));
        let block = self.blocks.push_mut(Block {
            next_offset: self.open.next_offset,
            written_unix_ns: std::mem::take(&mut self.open.written_unix_ns),
            position: self.output.position,
            stored_bytes: parts.iter().map(|part| part.len() as u32).sum(),
            runs_bytes: runs.len() as u32,
            block_crc: crc.finalize(),
        });
        block.advance_filter(&mut self.filter);
        self.output.append(&parts);
        self.open.runs.clear();
    }

    /// Completes the header, and returns it with the file, which is not synced yet.
    pub fn finish(mut self, header: FileHeader) -> Result<Finished<F>, DiskError> {
        self.end_block();
        let mut directory = Vec::new();
        directory.put_u32(self.blocks.len() as u32);
        directory.extend(self.blocks.iter().flat_map(Block::encode));
        self.topics.encode(&mut directory);
        self.output.append(&[IoSlice::new(&directory)]);
        self.check()?;
        let header = FileHeader {
            written_unix_ns: self.blocks.iter().map(|block| block.written_unix_ns).max().unwrap_or(0),
            file_bytes: self.output.position,
            directory_bytes: directory.len() as u32,
            directory_crc: crc32(&directory),
            ..header
        };
        self.output.file.write_at(&[IoSlice::new(&header.to_stored())], 0)?;
        Ok(Finished { header, file: self.output.file, filter: self.filter })
    }
}
