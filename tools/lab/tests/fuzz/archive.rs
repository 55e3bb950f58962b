//! Files of the archive, and the pieces from which a node writes them.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;

use tercet::archive::{
    ARCHIVE_NAME, Archive, ArchiveError, ArchiveLimits, Archived, Block, FileHeader, FileName, RunWriter,
    Step, visit_runs,
};
use tercet::base::bytes::ByteReader;
use tercet::base::checksum::crc32;
use tercet::base::ids::{COUNTER_MAX, LogIndex, Offset, Sequence};
use tercet::base::limits::ENTRY_BYTES_MAX;
use tercet::entry::{
    ArchiveRules, ArchivedTopics, Erasure, EventParts, History, KeepRule, Keeping, NEVER, Span, TopicFilter,
    encode_event, parse_event,
};
use tercet::log::Disk;
use tercet::protocol::archive::{ErasureHash, Piece, PieceRequest};
use tercet::protocol::erased::Erased;
use tercet_lab::sim::disk::SimDisk;

use crate::alloc::with_memory_limit;
use crate::checksums::{read_u32, read_u64, write_crc};

const DIR: &str = "group";
/// The events of the seeds.
const SPAN: Span = Span::new(Offset(1), Offset(13));
/// A block, before and after its decompression.
const MEMORY_BYTES_MAX: usize = 4 * ENTRY_BYTES_MAX;
/// Each damaged block costs a few steps, and an input has few blocks.
const STEPS_MAX: usize = 2000;

/// Where the fields of the header and of a block's row begin.
const FILE_BYTES_AT: usize = 84;
const DIRECTORY_BYTES_AT: usize = 92;
const DIRECTORY_CRC_AT: usize = 96;
const HEADER_CRC_AT: usize = 100;
const POSITION_AT: usize = 16;
const STORED_BYTES_AT: usize = 24;
const BLOCK_CRC_AT: usize = 32;

fn keep_all() -> ArchiveRules {
    let keeping = Keeping { age_ns: 100, first_offset: Offset(1), since: LogIndex(1) };
    let rules = vec![KeepRule { pattern: "*".to_owned(), keeping, raised: LogIndex::ZERO }];
    ArchiveRules { index: LogIndex(1), rules, history: Some(History::default()), ..ArchiveRules::default() }
}

fn erase_bob() -> ArchiveRules {
    let ErasureHash { topic_crc, selector } = Erased::Key(b"bob").hash("orders");
    let erasures = vec![Erasure { topic_crc, selector, before: NEVER, since: LogIndex(2) }];
    ArchiveRules { index: LogIndex(2), erasures, ..keep_all() }
}

fn open(disk: &SimDisk, rules: ArchiveRules) -> Archive<SimDisk> {
    let limits = ArchiveLimits { block_bytes: 300, ..ArchiveLimits::default() };
    let mut archive = Archive::new(disk.clone(), Path::new(DIR), limits);
    archive.set_rules(Arc::new(rules));
    archive.load(LogIndex(COUNTER_MAX), Offset::ZERO).unwrap();
    archive
}

/// Works until the archive is idle, or wants events from before `end`.
fn work(archive: &mut Archive<SimDisk>, end: Offset) {
    for _ in 0..STEPS_MAX {
        match archive.step(None, end).unwrap() {
            Step::Idle | Step::Wants(_) => return,
            Step::Sync(task) => drop(task.run()),
            Step::Failed(error) => panic!("{error}"),
            _ => {}
        }
    }
    panic!("the work does not end");
}

/// Calls `read` for one span after the other, and passes over gaps.
fn read_all(
    archive: &mut Archive<SimDisk>,
    mut read: impl FnMut(&mut Archive<SimDisk>, Span) -> Result<Offset, ArchiveError>,
) {
    let mut first = Offset(1);
    for _ in 0..STEPS_MAX {
        first = archive.find_next(first);
        if first == NEVER {
            return;
        }
        match read(archive, Span::new(first, NEVER)) {
            Ok(next) => first = next,
            Err(error) => assert_matches!(error, ArchiveError::Damaged(_)),
        }
    }
    panic!("the read does not end");
}

#[derive(PartialEq, Eq, Debug)]
struct Found {
    offset: Offset,
    encoded: Vec<u8>,
}

impl From<Archived<'_>> for Found {
    fn from(archived: Archived<'_>) -> Self {
        Self { offset: archived.offset, encoded: archived.event.encoded.to_vec() }
    }
}

fn read_events(archive: &mut Archive<SimDisk>) -> Vec<Found> {
    let mut events: Vec<Found> = Vec::new();
    read_all(archive, |archive, span| {
        let mut found = Vec::new();
        let next = archive.visit(span, |archived| found.push(archived.into()))?;
        events.append(&mut found);
        Ok(next)
    });
    assert!(events.is_sorted_by(|one, next| one.offset < next.offset));
    events
}

fn put_u32(bytes: &mut [u8], at: usize, value: u32) {
    bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

/// Corrects the size of the file, and the checksums of its blocks and its directory.
fn fix_file(bytes: &mut [u8]) {
    let len = bytes.len();
    bytes[FILE_BYTES_AT..DIRECTORY_BYTES_AT].copy_from_slice(&(len as u64).to_le_bytes());
    let directory_bytes = (read_u32(bytes, DIRECTORY_BYTES_AT) as usize).min(len - FileHeader::BYTES);
    put_u32(bytes, DIRECTORY_BYTES_AT, directory_bytes as u32);
    let directory = len - directory_bytes;
    let block_count = if directory_bytes < 4 { 0 } else { read_u32(bytes, directory) as usize };
    let rows = (directory + 4..).step_by(Block::BYTES).take(block_count);
    for row in rows.take_while(|row| row + Block::BYTES <= len) {
        let position = read_u64(bytes, row + POSITION_AT) as usize;
        let stored_bytes = read_u32(bytes, row + STORED_BYTES_AT) as usize;
        let stored = bytes.get(position..).and_then(|rest| rest.get(..stored_bytes));
        if let Some(crc) = stored.map(crc32) {
            put_u32(bytes, row + BLOCK_CRC_AT, crc);
        }
    }
    put_u32(bytes, DIRECTORY_CRC_AT, crc32(&bytes[directory..]));
}

/// A file, under the name that its header gives it.
pub fn file(bytes: &[u8]) {
    if bytes.len() >= FileHeader::BYTES {
        let mut fixed = bytes.to_vec();
        fix_file(&mut fixed);
        check_file(bytes.to_vec());
        check_file(fixed);
    }
}

fn check_file(mut bytes: Vec<u8>) {
    write_crc(&mut bytes, HEADER_CRC_AT);
    let Ok(header) = FileHeader::parse(&mut ByteReader::new(&bytes)) else { return };
    let name = FileName { header, ..FileName::default() };
    let Some(parsed) = FileName::parse(&name.to_string()) else { return };
    assert_eq!(parsed, name);
    let disk = SimDisk::new(1);
    let dir = Path::new(DIR).join(ARCHIVE_NAME);
    disk.create_dir_all(&dir).unwrap();
    disk.put(&dir.join(name.to_string()), &bytes);

    with_memory_limit("a file of the archive", MEMORY_BYTES_MAX, || search(&mut open(&disk, erase_bob())));
    let mut archive = open(&disk, erase_bob());
    let events = read_events(&mut archive);
    work(&mut archive, Offset(1));
    assert_eq!(read_events(&mut archive), events, "writing a file again changes no event");
}

/// Each other way to read the archive.
fn search(archive: &mut Archive<SimDisk>) {
    archive.set_time(1000, 2000);
    archive.find_aged(1000);
    archive.estimate_log_time_ns(Offset(2), 1500);
    // Both results are allowed.
    let _ = archive.find_time(SPAN, 1500);
    let filter = TopicFilter::parse("orders").unwrap();
    read_all(archive, |archive, span| archive.visit_matches(&filter, span, |_| ()));
    read_all(archive, |archive, span| archive.count_topics(span, |_| true, &mut ArchivedTopics::default()));
    read_all(archive, |archive, span| {
        let piece = archive.read_piece(PieceRequest { rules_index: LogIndex(2), span })?;
        visit_runs(&piece.runs, |archived| assert!(piece.span.contains(archived.offset))).unwrap();
        Ok(piece.span.next)
    });
    read_all(archive, |archive, span| archive.scrub(span.first).map(|next| next.unwrap_or(NEVER)));
}

/// Returns the disk if the archive has accepted the runs.
fn store(runs: &[u8]) -> Option<SimDisk> {
    let disk = SimDisk::new(1);
    let mut archive = open(&disk, keep_all());
    work(&mut archive, SPAN.next);
    let piece = Piece {
        rules_index: LogIndex(1),
        span: SPAN,
        boundary: SPAN.next,
        first_time_ns: 100,
        last_time_ns: 1200,
        runs: runs.to_vec(),
    };
    matches!(archive.take_piece(&piece), Step::Worked).then(|| {
        work(&mut archive, SPAN.next);
        disk
    })
}

/// The runs of a piece from a peer.
pub fn piece(runs: &[u8]) {
    let Some(disk) = store(runs) else { return };
    let mut sent = Vec::new();
    visit_runs(runs, |archived| sent.push(Found::from(archived))).unwrap();
    let mut archive = open(&disk, keep_all());
    assert_eq!(read_events(&mut archive), sent);
    assert_eq!(archive.damage_count(), 0);
}

pub fn piece_seed() -> Vec<u8> {
    let mut runs = RunWriter::default();
    for offset in SPAN.first.0..SPAN.next.0 {
        let key = ("key", ["ada", "bob"][offset as usize % 2].as_bytes());
        let of_timer = [("key", &b"t"[..]), ("tercet.row", b"put tercet.later.orders"), key];
        let topic = ["orders", "fills", "tercet.later.orders"][offset as usize % 3];
        let attributes = if topic.starts_with("tercet.") { &of_timer[..] } else { &[key] };
        let sequence = Sequence(offset);
        let parts =
            EventParts { sequence, timestamp_unix_ns: 0, priority: 0, topic, attributes, body: b"17" };
        let mut event = Vec::new();
        encode_event(&mut event, &parts).unwrap();
        let index = offset.div_ceil(2);
        runs.push(Archived {
            index: LogIndex(index),
            written_unix_ns: 900 + 200 * index,
            offset: Offset(offset),
            producer: "shop",
            event: parse_event(&event).unwrap().0,
        });
    }
    runs.take()
}

/// The file with the events of these runs.
pub fn file_seed(runs: &[u8]) -> Vec<u8> {
    let disk = store(runs).unwrap();
    disk.bytes(&disk.files()[0])
}
