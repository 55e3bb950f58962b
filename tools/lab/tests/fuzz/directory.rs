//! Recovery, verification and repair of damaged data directories.

use std::path::PathBuf;
use std::sync::OnceLock;

use tercet::agent::boot::{BootError, boot};
use tercet::base::ids::{Epoch, GroupId, LogIndex, ProducerId, Sequence, Term};
use tercet::entry::{
    BatchAccumulator, BatchLimits, Entry, EntryHeader, EntryView, EventParts, LogStart, ProducerRef,
    SealContext, encode_event, encode_open_producer,
};
use tercet::log::layout::{BLOCK_BYTES, ENTRIES_POSITION, HeaderFound, SegmentHeader, Slot};
use tercet::log::{
    Checkpoint, IDLE_WATERMARK_NS, LogError, LogOptions, LogRepair, LogStore, Recovered, StoredCheckpoint,
    StoredHardState, check_copy, lost_runs, verify,
};
use tercet::raft::TermRuns;
use tercet::stream::Producers;
use tercet_lab::sim::disk::SimDisk;

use crate::alloc::with_memory_limit;
use crate::checksums::{self, FORMS, Form, write_crc};
use crate::fixture::{dir, first_entry, format_here, identity, options, segment_path};

const SEGMENT_BYTES: u64 = 24 << 10;
/// Memory limit of recovery, which reads a segment in pieces.
const OPEN_BYTES_MAX: usize = 1 << 20;

/// The directory of a killed node: three segments, with the last entries above the watermark.
struct Base {
    disk: SimDisk,
    options: LogOptions,
    log: Vec<Entry>,
    files: Vec<PathBuf>,
    /// Number of entries that both watermark slots cover. They survive damage of one slot.
    certain: usize,
}

fn context_after(last: &Entry, term: u64) -> SealContext {
    SealContext {
        term: Term(term),
        index: last.index().next(),
        prev_chain: last.chain(),
        base_offset: last.header().next_offset(),
        log_time_ns: last.header().log_time_ns + 1000,
        timestamp_unix_ns: 1_700_000_000_000_000_000,
    }
}

/// The next entry after `last`, with events of one producer.
fn entry_after(last: &Entry, term: u64, events: u64, body_bytes: usize) -> Entry {
    let mut batch = BatchAccumulator::new(BatchLimits::default());
    for n in 0..events {
        let sequence = Sequence(last.header().next_offset().0 + n);
        let body: Vec<u8> = (0..body_bytes).map(|at| (at as u64 * 31 + sequence.0) as u8).collect();
        let attributes: &[(&str, &[u8])] = &[("a", b"value")];
        let parts =
            EventParts { sequence, timestamp_unix_ns: 5, priority: 0, topic: "t", attributes, body: &body };
        let mut encoded = Vec::new();
        encode_event(&mut encoded, &parts).unwrap();
        // Entry 2 opened this producer.
        let producer = ProducerRef { id: ProducerId(2), epoch: Epoch(1), name: "p" };
        batch.push(0, producer, &encoded).unwrap();
    }
    batch.seal(&context_after(last, term))
}

fn base() -> &'static Base {
    static BASE: OnceLock<Base> = OnceLock::new();
    BASE.get_or_init(|| {
        let options = options(SEGMENT_BYTES);
        let disk = SimDisk::new(1);
        format_here(&disk, dir(), &options);
        let mut store = open(&disk, options).unwrap().0;
        store.write_hard_state(&StoredHardState { term: Term(2), ..StoredHardState::default() }).unwrap();
        let first = first_entry();
        let second = encode_open_producer(&context_after(&first, 1), "p").unwrap();
        let mut log = vec![first, second.clone()];
        store.append(second).unwrap();
        for _ in 0..19 {
            log.push(entry_after(log.last().unwrap(), 1, 2, 500));
            store.append(log.last().unwrap().clone()).unwrap();
        }
        store.flush().unwrap();
        store.set_commit_hint(LogIndex(20));
        let mut flushed = Vec::new();
        for round in 1..=3 {
            for _ in 0..2 {
                log.push(entry_after(log.last().unwrap(), 2, 3, 100));
                store.append(log.last().unwrap().clone()).unwrap();
            }
            store.flush().unwrap();
            flushed.push(log.len());
            if round < 3 {
                let _ = store.idle(round * 1_000_000_000).unwrap();
                let done = store.idle(round * 1_000_000_000 + IDLE_WATERMARK_NS).unwrap();
                assert!(done.watermark_flushed);
            }
        }
        assert_eq!(store.segment_count(), 3, "the seeds expect three segments");
        drop(store);
        disk.kill();
        boot(disk.snapshot(2), dir(), options).unwrap();
        Base { files: disk.files(), disk, options, log, certain: flushed[0] }
    })
}

type Opened = (LogStore<SimDisk>, Recovered, Vec<Seen>);

/// An entry that recovery has read. Its checksums are valid, its contents may be invalid.
struct Seen {
    bytes: Vec<u8>,
    index: LogIndex,
    prev_chain: u64,
    chain: u64,
}

fn open(disk: &SimDisk, options: LogOptions) -> Result<Opened, LogError> {
    let mut seen = Vec::new();
    let visitor = &mut |view: &EntryView<'_>, _: LogIndex| {
        let header = view.header();
        seen.push(Seen {
            bytes: view.bytes().to_vec(),
            index: header.index,
            prev_chain: header.prev_chain,
            chain: view.chain(),
        });
    };
    let (store, recovered) = LogStore::open(disk.clone(), dir(), options, visitor)?;
    Ok((store, recovered, seen))
}

/// Damages a directory by edits of eight bytes: file, action, position (two bytes), value (four bytes). Bit 0 of the
/// first byte of the input means that checksums are corrected afterwards. Without that, no durable entry may get lost
/// unnoticed.
pub fn directory(bytes: &[u8]) {
    let Some((&first, edits)) = bytes.split_first() else { return };
    let base = base();
    let disk = base.disk.snapshot(7);
    let with_checksums = first & 1 == 1;
    for edit in edits.as_chunks::<8>().0.iter().take(16) {
        apply(&disk, edit, with_checksums);
    }
    if with_checksums {
        let form = if first & 2 == 0 { Form::Summed } else { Form::Linked };
        fix_directory(&disk, form);
    }
    let original = if with_checksums { None } else { Some(base) };
    check_directory(&disk, base.options, original);
}

fn apply(disk: &SimDisk, edit: &[u8], with_checksums: bool) {
    let files = &base().files;
    let path = &files[usize::from(edit[0]) % files.len()];
    let mut bytes = disk.bytes(path);
    if bytes.is_empty() {
        return;
    }
    let wide = usize::from(u16::from_le_bytes([edit[2], edit[3]]));
    // Half of all edits change the first fields of a block.
    let at = if edit[1] & 0x80 == 0 { wide } else { (wide % 3) * BLOCK_BYTES as usize + (wide / 3) % 96 };
    let at = at % bytes.len();
    let len = bytes.len();
    let end = |count: usize| (at + count).min(len);
    match edit[1] & 7 {
        0..=2 => bytes[at] ^= edit[4].max(1),
        3 => bytes[at..end(usize::from(u16::from_le_bytes([edit[4], edit[5]])))].fill(0),
        4 => bytes[at..end(usize::from(edit[4]))].fill(edit[5]),
        5 if with_checksums => {
            let from = usize::from(u16::from_le_bytes([edit[4], edit[5]])) % bytes.len();
            let count = usize::from(edit[6]).min(bytes.len() - from).min(bytes.len() - at);
            bytes.copy_within(from..from + count, at);
        }
        6 => {
            let value = (u64::from(edit[4]) << (8 * (edit[5] % 8))).wrapping_sub(u64::from(edit[6] & 1));
            let count = end(8) - at;
            let at = at.min(bytes.len() - count);
            bytes[at..at + count].copy_from_slice(&value.to_le_bytes()[..count]);
        }
        7 if edit[4] > 0xe0 => return disk.remove_durably(path),
        _ => return,
    }
    disk.poke(path, 0, &bytes);
}

fn fix_directory(disk: &SimDisk, form: Form) {
    for path in disk.files() {
        let mut bytes = disk.bytes(&path);
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if name.starts_with("seg-") && bytes.len() as u64 > ENTRIES_POSITION {
            fix_segment(&mut bytes, form);
        } else if name == "hard_state" && bytes.len() == 8192 {
            write_crc(&mut bytes[..512], 508);
            write_crc(&mut bytes[4096..4608], 508);
        } else if name == "identity" && bytes.len() == 64 {
            write_crc(&mut bytes, 60);
        } else {
            continue;
        }
        disk.poke(&path, 0, &bytes);
    }
}

fn fix_segment(bytes: &mut [u8], form: Form) {
    write_crc(&mut bytes[..96], 92);
    for number in 0..2 {
        let at = Slot::position_of(number) as usize;
        write_crc(&mut bytes[at..at + 64], 60);
    }
    checksums::fix_entries(&mut bytes[ENTRIES_POSITION as usize..], form);
}

/// Opens a directory in every way. `original` is the original log, unless checksums were corrected.
fn check_directory(disk: &SimDisk, options: LogOptions, original: Option<&Base>) {
    let before = disk.operations();
    let verified =
        with_memory_limit("verify", OPEN_BYTES_MAX, || verify(disk, dir(), &options, &mut |_, _| ()));
    let lost = with_memory_limit("lost_runs", OPEN_BYTES_MAX, || lost_runs(disk, dir(), &options));
    assert_eq!(disk.operations(), before, "verification writes nothing");
    repair(&disk.snapshot(8), options, original);
    // A node also reads the contents of entries, producers, the configuration and the hard state.
    let booted =
        with_memory_limit("boot", OPEN_BYTES_MAX, || boot(disk.snapshot(9), dir(), options).map(|_| ()));
    let mut count = 0;
    let opened = with_memory_limit("open", OPEN_BYTES_MAX, || {
        LogStore::open(disk.clone(), dir(), options, &mut |_, _| count += 1).map(|(store, _)| drop(store))
    });
    match opened {
        Ok(()) => {
            if original.is_some() {
                assert_eq!(lost.unwrap(), [], "a log that opens has no lost entries");
            }
            let report = verified.unwrap();
            assert_eq!(count, report.recovery.entries);
            if let Err(error) = booted {
                // The older slot of the hard state may be too old for the entries.
                assert!(original.is_none() || matches!(error, BootError::Damaged(_)), "{error}");
            }
            disk.kill();
            reopen(disk, options, original);
        }
        Err(_) => assert!(verified.is_err() && booted.is_err()),
    }
}

/// Opens a directory again, and checks that its log is intact and accepts new entries.
fn reopen(disk: &SimDisk, options: LogOptions, original: Option<&Base>) {
    let (mut store, recovered, seen) = open(disk, options).unwrap();
    let follows =
        |pair: &[Seen]| pair[1].prev_chain == pair[0].chain && pair[1].index == pair[0].index.next();
    assert!(seen.windows(2).all(follows), "each entry continues the log");
    assert_eq!(seen.last().map_or(LogIndex::ZERO, |last| last.index), store.last().index);
    let Some(base) = original else { return };
    assert_eq!(recovered.report.cut, None, "the first start has removed the torn tail");
    let same = seen.iter().zip(&base.log).all(|(seen, entry)| seen.bytes == entry.bytes());
    assert!(same && seen.len() <= base.log.len(), "the log has only original entries");
    assert!(seen.len() >= base.certain, "{} of {} entries are left", seen.len(), base.certain);
    let next = entry_after(&base.log[seen.len() - 1], 9, 1, 10);
    store.append(next.clone()).unwrap();
    store.flush().unwrap();
    drop(store);
    disk.kill();
    let (_, _, after) = open(disk, options).unwrap();
    assert_eq!(after.len(), seen.len() + 1);
    assert!(after.last().unwrap().bytes == next.bytes());
}

/// Repairs a directory with copies from the original log, and checks that all certain entries are back.
fn repair(disk: &SimDisk, options: LogOptions, original: Option<&Base>) {
    let opened =
        with_memory_limit("log_repair", OPEN_BYTES_MAX, || LogRepair::open(disk.clone(), dir(), options));
    let Ok(mut log_repair) = opened else { return };
    let _ = log_repair.read(LogIndex(1), LogIndex(3), 4096);
    let _ = log_repair.read(log_repair.last_index(), log_repair.last_index(), 4096);
    let Some(base) = original else {
        for at in (0..log_repair.runs().len()).rev() {
            if log_repair.can_widen(at) {
                assert!(log_repair.widen(at));
            }
        }
        return;
    };
    for _ in 0..100 {
        let Some(run) = log_repair.runs().first().cloned() else { break };
        let copy = base.log.get(run.first.0 as usize - 1..run.last.0 as usize);
        let copy = copy.unwrap_or_else(|| panic!("{run} is not in the original log")).to_vec();
        match check_copy(&run, &copy) {
            Ok(()) => drop(log_repair.repair(&[copy]).unwrap()),
            Err(mismatch) => assert!(log_repair.widen(0), "original copies do not fit {run}: {mismatch}"),
        }
    }
    assert_eq!(log_repair.runs(), [], "the repair is complete");
    drop(log_repair);
    match LogStore::open(disk.clone(), dir(), options, &mut |_, _| ()).map(drop) {
        Ok(()) => {
            disk.kill();
            reopen(disk, options, original);
        }
        Err(LogError::Corrupt(corruption)) => panic!("damaged after the repair: {corruption}"),
        Err(_) => {}
    }
}

/// A segment. The input has the fields of its watermark slot (32 bytes: flushed index, end position, chain, commit
/// hint) and its entries.
pub fn segment(bytes: &[u8]) {
    let Some((fields, entries)) = bytes.split_at_checked(32) else { return };
    static EMPTY: OnceLock<SimDisk> = OnceLock::new();
    let options = options(SEGMENT_BYTES);
    let empty = EMPTY.get_or_init(|| {
        let disk = SimDisk::new(1);
        format_here(&disk, dir(), &options);
        disk
    });
    for form in FORMS {
        let disk = empty.snapshot(3);
        let mut file = disk.bytes(&segment_path(1));
        let from = ENTRIES_POSITION as usize;
        let count = entries.len().min(file.len() - from);
        file[from..from + count].copy_from_slice(&entries[..count]);
        if form != Form::Raw {
            for number in 0..2 {
                let at = Slot::position_of(number) as usize;
                file[at + 16..at + 48].copy_from_slice(fields);
            }
            fix_segment(&mut file, form);
        }
        disk.poke(&segment_path(1), 0, &file);
        check_directory(&disk, options, None);
    }
}

/// Seeds: header and watermark slots of each segment.
pub fn heads() -> Vec<Vec<u8>> {
    let base = base();
    let segments = base.files.iter().filter(|path| path.to_string_lossy().contains("seg-"));
    let heads = segments.map(|path| {
        let bytes = base.disk.bytes(path);
        let block = |number: usize, count: usize| &bytes[number * 4096..number * 4096 + count];
        [block(0, 96), block(1, 64), block(2, 64)].concat()
    });
    heads.collect()
}

/// Seed: a slot that covers the first `covered` entries, then the first six entries.
pub fn covered(covered: usize) -> Vec<u8> {
    let log = &base().log[..6];
    let end: usize = log[..covered].iter().map(Entry::len_bytes).sum();
    let mut bytes = Vec::new();
    for field in [covered as u64, ENTRIES_POSITION + end as u64, log[covered - 1].chain(), 1] {
        bytes.extend(field.to_le_bytes());
    }
    log.iter().for_each(|entry| bytes.extend_from_slice(entry.bytes()));
    bytes
}

/// Seed: a checkpoint after the first 20 entries.
pub fn checkpoint() -> Vec<u8> {
    let log = &base().log[..20];
    let mut producers = Producers::new();
    for entry in log {
        producers.apply(&entry.view()).unwrap();
    }
    let mut state = Vec::new();
    producers.encode_state(&mut state);
    let last = log.last().unwrap();
    let checkpoint = Checkpoint {
        cluster_id: identity().cluster_id,
        group: GroupId(0),
        id: last.id(),
        chain: last.chain(),
        next_offset: last.header().next_offset(),
        log_time_ns: last.header().log_time_ns,
        configuration: log[0].clone(),
        producers: state,
    };
    checkpoint.encode()
}

/// Seed: the file of that checkpoint, for a log that starts with its second segment. With `is_ahead`, that log is
/// empty.
pub fn checkpoint_file(is_ahead: bool) -> Vec<u8> {
    let log = &base().log;
    let checkpoint = Checkpoint::decode(&checkpoint()).unwrap();
    let head = base().disk.bytes(&segment_path(2));
    let HeaderFound::Good(first_segment) = SegmentHeader::decode(&head[..96]) else { panic!("a segment") };
    let base = first_segment.base_id();
    let mut runs = TermRuns::after(base);
    if !is_ahead {
        let held = |entry: &&Entry| base.index < entry.index() && entry.index() <= checkpoint.id.index;
        for entry in log.iter().filter(held) {
            runs.push(entry.header().term);
        }
    }
    let log_start = LogStart { index: base.index.next(), offset: first_segment.base_offset };
    StoredCheckpoint { number: 4, log_start, first_segment, runs, is_ahead, checkpoint }.encode()
}

/// Seeds: both slots of the hard state.
pub fn hard_states() -> [Vec<u8>; 2] {
    let bytes = base().disk.bytes(&dir().join("hard_state"));
    [bytes[..512].to_vec(), bytes[4096..4608].to_vec()]
}

#[test]
fn boot_stops_at_first_invalid_entry() {
    // Earlier code continued with the next entry and panicked. Fuzzing found it.
    let base = base();
    let disk = base.disk.snapshot(1);
    let mut file = disk.bytes(&segment_path(1));
    let before: usize = base.log[..2].iter().map(Entry::len_bytes).sum();
    // The flags of the first event of entry 3, which is committed.
    let flags = ENTRIES_POSITION as usize + before + EntryHeader::BYTES + 8 + 30;
    file[flags] = 1;
    fix_segment(&mut file, Form::Linked);
    disk.poke(&segment_path(1), 0, &file);
    assert!(matches!(boot(disk, dir(), base.options), Err(BootError::Log(LogError::Corrupt(_)))));
}
