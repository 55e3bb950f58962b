//! Tests of checkpoints, trimmed logs and recycled files.

use std::assert_matches;
use std::path::PathBuf;
use std::sync::Arc;

use tercet::base::ids::LogIndex;
use tercet::entry::{Entry, EntryHeader, EntryView, LogBase, SealContext, encode_noop};
use tercet::log::layout::{BLOCK_BYTES, ENTRIES_POSITION, HeaderFound, SegmentHeader};
use tercet::log::{
    CatalogChange, CheckpointRequest, Disk, LogError, LogOptions, LogReader, LogRepair, LogStore, Recovered,
    RecoveryVisitor, Segment, StoredCheckpoint, lost_runs, verify,
};
use tercet::raft::TermRuns;
use tercet_lab::sim::disk::{Fault, SimDisk};

use super::fixture::{
    context_after, dir, entry_after, first_entry, format_here, open, options, reader_of, run_after,
    segment_path,
};

/// A segment has space for four entries of `run_after(.., 600)`.
const SEGMENT_BYTES: u64 = ENTRIES_POSITION + (8 << 10);

fn small() -> LogOptions {
    options(SEGMENT_BYTES)
}

fn checkpoint_path(parity: u64) -> PathBuf {
    dir().join("group-0").join(format!("checkpoint-{parity}"))
}

/// A checkpoint at the end of `log`, for a log that starts at index `begins`.
fn order_at(log: &[Entry], begins: u64) -> CheckpointRequest {
    super::fixture::order_at(log, begins, 100)
}

fn write<D: Disk>(store: &mut LogStore<D>, order: CheckpointRequest) {
    store.request_checkpoint(order);
    while store.has_checkpoint_work() {
        store.checkpoint_step().unwrap();
    }
}

/// A flushed log of 40 entries in several segments.
fn filled(disk: &SimDisk) -> (LogStore<SimDisk>, Vec<Entry>) {
    format_here(disk, dir(), &small());
    let mut log = vec![first_entry()];
    log.extend(run_after(&log[0], 1, 39, 600));
    let (mut store, ..) = open(disk.clone(), dir(), small()).unwrap();
    log[1..].iter().for_each(|entry| store.append(entry.clone()).unwrap());
    store.flush().unwrap();
    (store, log)
}

/// A closed log of 40 entries, trimmed to `begins` by two checkpoints.
fn trimmed(disk: &SimDisk, begins: u64) -> Vec<Entry> {
    let (mut store, log) = filled(disk);
    write(&mut store, order_at(&log[..30], begins));
    write(&mut store, order_at(&log[..35], begins));
    store.catalog_changes().for_each(drop);
    store.idle(1).unwrap();
    store.close().unwrap();
    log
}

fn names(disk: &SimDisk, prefix: &str) -> Vec<String> {
    let names = disk.files().into_iter().map(|path| path.file_name().unwrap().to_str().unwrap().to_owned());
    names.filter(|name| name.starts_with(prefix)).collect()
}

#[test]
fn pitfall_37_checkpoint_is_written_atomically() {
    let mut outcomes = [0; 2];
    for nth in 1..40 {
        for restart in [false, true] {
            let disk = SimDisk::new(nth);
            let (mut store, log) = filled(&disk);
            write(&mut store, order_at(&log[..20], 10));
            disk.plan(nth, Fault::Crash);
            store.request_checkpoint(order_at(&log[..35], 25));
            while store.has_checkpoint_work() && store.checkpoint_step().is_ok() {}
            drop(store);
            disk.heal();
            if restart {
                disk.restart()
            } else {
                disk.kill()
            }
            let (_, recovered, seen) = open(disk.clone(), dir(), small()).unwrap();
            let begins = recovered.log_start.index.0;
            assert!([10, 25].contains(&begins), "step {nth}: {begins}");
            outcomes[usize::from(begins == 25)] += 1;
            assert_eq!(recovered.report.checkpoint.unwrap().index.0, if begins == 10 { 20 } else { 35 });
            assert_eq!(recovered.last, log[39].id());
            assert_eq!(seen.last(), log.last());
            assert!(seen[0].index().0 <= begins);
        }
    }
    assert!(outcomes[0] > 0 && outcomes[1] > 0, "{outcomes:?}");
}

#[test]
fn reused_checkpoint_file_survives_each_crash() {
    for seed in 0..200 {
        let disk = SimDisk::new(seed);
        let (mut store, log) = filled(&disk);
        (18..=20).for_each(|end| write(&mut store, order_at(&log[..end], 10)));
        assert_eq!(names(&disk, "checkpoint."), ["checkpoint.free"]);
        disk.plan(1 + seed / 8, Fault::Crash);
        let state_bytes = if seed % 2 == 0 { 30 } else { 300 };
        store.request_checkpoint(super::fixture::order_at(&log[..35], 25, state_bytes));
        while store.has_checkpoint_work() && store.checkpoint_step().is_ok() {}
        let is_written = !disk.is_down();
        drop(store);
        disk.heal();
        disk.restart();
        let (_, recovered, _) = open(disk.clone(), dir(), small()).unwrap();
        let index = recovered.report.checkpoint.unwrap().index.0;
        assert!(index == 35 || (index == 20 && !is_written), "seed {seed}: {index}");
        assert!(recovered.report.damaged_checkpoints.is_empty(), "seed {seed}");
        assert_eq!(names(&disk, "checkpoint"), ["checkpoint-0", "checkpoint-1"], "seed {seed}");
        assert_eq!(recovered.lacks_checkpoint_copy, index == 35, "seed {seed}");
    }
}

#[test]
fn trim_without_recycling_deletes_the_mapped_tail() {
    let disk = SimDisk::new(1);
    let (store, log) = filled(&disk);
    drop(store);
    let (mut store, ..) = open(disk.clone(), dir(), small().with_recycling(false)).unwrap();
    store.leave_syncs_to_reader();
    store.want_mapped_tail();
    store.idle(0).unwrap();
    assert_eq!(names(&disk, "tail"), ["tail"]);
    store.request_checkpoint(order_at(&log[..35], 25));
    store.checkpoint_step().unwrap();
    assert!(names(&disk, "tail").is_empty());
}

#[test]
fn checkpoint_of_a_trim_borrows_from_the_reserve() {
    let disk = SimDisk::new(1);
    let (mut store, log) = filled(&disk);
    store.plan_reserve(tercet::log::ReservePlan { file_count: 2, borrower: None }).unwrap();
    disk.set_capacity(disk.allocated_bytes());
    for (begins, is_written) in [(1, false), (25, true)] {
        store.request_checkpoint(order_at(&log[..35], begins));
        assert_eq!((0..20).any(|_| store.checkpoint_step().unwrap()), is_written);
    }
    assert_eq!(names(&disk, "reserve-"), ["reserve-0"]);
}

#[test]
fn checkpoint_of_a_trim_takes_the_space_of_the_older() {
    let disk = SimDisk::new(1);
    let (mut store, log) = filled(&disk);
    write(&mut store, order_at(&log[..20], 10));
    write(&mut store, order_at(&log[..30], 25));
    disk.set_capacity(disk.allocated_bytes());
    store.request_checkpoint(order_at(&log[..35], 25));
    assert!((0..20).any(|_| store.checkpoint_step().unwrap()));
    assert!(store.first_index() > LogIndex(20));
    assert_eq!(names(&disk, "checkpoint-").len(), 2);
}

#[test]
fn newest_checkpoint_is_written_last_after_a_full_disk() {
    let disk = SimDisk::new(1);
    let (mut store, log) = filled(&disk);
    store.request_checkpoint(order_at(&log[..20], 10));
    store.checkpoint_step().unwrap();
    assert!(store.is_writing_image());
    store.request_checkpoint(order_at(&log[..30], 15));
    disk.plan(1, Fault::Full);
    store.checkpoint_step().unwrap();
    assert!(store.lacks_space_for_checkpoint());
    write(&mut store, order_at(&log[..35], 25));
    drop(store);
    let (_, recovered, _) = open(disk, dir(), small()).unwrap();
    assert_eq!((recovered.report.checkpoint, recovered.log_start.index), (Some(log[34].id()), LogIndex(25)));
}

#[test]
fn damaged_checkpoint_is_replaced_by_the_older() {
    let disk = SimDisk::new(1);
    let log = trimmed(&disk, 20);
    let newest = checkpoint_path(0);
    let older = checkpoint_path(1);
    disk.flip_bit(&newest, 300, 1);
    let (store, recovered, seen) = open(disk.clone(), dir(), small()).unwrap();
    assert_eq!(recovered.report.checkpoint, Some(log[29].id()), "the older one must be used");
    assert_eq!(recovered.report.damaged_checkpoints, std::slice::from_ref(&newest));
    assert_eq!((seen.last(), recovered.log_start.index), (log.last(), LogIndex(20)));
    drop(store);
    disk.flip_bit(&older, 20, 1);
    let before: Vec<_> = disk.files().iter().map(|file| disk.bytes(file)).collect();
    match open(disk.clone(), dir(), small()).map(|_| ()).unwrap_err() {
        LogError::Corrupt(corruption) => {
            assert!([newest, older].contains(&corruption.file));
            assert_eq!(corruption.last, Some(seen[0].index().prev()));
        }
        other => panic!("{other}"),
    }
    assert_eq!(
        before,
        disk.files().iter().map(|file| disk.bytes(file)).collect::<Vec<_>>(),
        "a file was changed"
    );
}

#[test]
fn segments_of_the_older_checkpoint_are_kept() {
    let disk = SimDisk::new(3);
    let (mut store, log) = filled(&disk);
    write(&mut store, order_at(&log[..20], 10));
    write(&mut store, order_at(&log[..35], 30));
    store.catalog_changes().for_each(drop);
    store.release_removed_files().unwrap();
    store.close().unwrap();
    drop(store);
    // Damage the newer one, whose log starts twenty entries later.
    disk.flip_bit(&checkpoint_path(0), 300, 1);
    let (_, recovered, seen) = open(disk.clone(), dir(), small()).unwrap();
    assert_eq!((recovered.report.checkpoint, recovered.log_start.index), (Some(log[19].id()), LogIndex(10)));
    assert!(seen[0].index() <= LogIndex(10) && seen.last() == log.last());
}

/// Recovery treats a checkpoint as a watermark.
#[test]
fn checkpointed_entries_are_durable_first() {
    for seed in 0..20 {
        let disk = SimDisk::new(seed);
        format_here(&disk, dir(), &small());
        let mut log = vec![first_entry()];
        log.extend(run_after(&log[0], 1, 2, 600));
        let (mut store, ..) = open(disk.clone(), dir(), small()).unwrap();
        log[1..].iter().for_each(|entry| store.append(entry.clone()).unwrap());
        // Not flushed: a `memory` cluster commits entries that are only written.
        store.write_staged().unwrap();
        write(&mut store, order_at(&log, 1));
        drop(store);
        disk.restart();
        let (_, recovered, seen) = open(disk.clone(), dir(), small()).unwrap();
        assert_eq!((recovered.last, seen.len()), (log[2].id(), 3), "seed {seed}");
    }
}

#[test]
fn untrimmed_log_needs_no_checkpoint() {
    let disk = SimDisk::new(1);
    let log = trimmed(&disk, 1);
    [0, 1].into_iter().for_each(|parity| disk.flip_bit(&checkpoint_path(parity), 30, 1));
    let (_, recovered, seen) = open(disk.clone(), dir(), small()).unwrap();
    assert_eq!((recovered.report.checkpoint, seen), (None, log));
}

#[test]
fn pitfall_62_missing_checkpoint_segment_stops_the_start() {
    let disk = SimDisk::new(1);
    trimmed(&disk, 20);
    let first = names(&disk, "seg-").into_iter().min().unwrap();
    disk.remove_durably(&dir().join("group-0").join(first));
    let error = open(disk.clone(), dir(), small()).map(|_| ()).unwrap_err();
    assert_matches!(error, LogError::MissingSegment { .. });
}

#[test]
fn trimmed_log_is_verified_and_repaired() {
    let disk = SimDisk::new(1);
    let log = trimmed(&disk, 20);
    let mut seen = Vec::new();
    let report = verify(&disk, dir(), &small(), &mut |entry, _| seen.push(entry.header().index)).unwrap();
    assert_eq!(report.last, log[39].id());
    assert_eq!(seen.last(), Some(&LogIndex(40)));
    let first = &report.segments[0];
    let second = &report.segments[1];
    // Damage the log's first header, and an entry in the second segment.
    disk.flip_bit(&first.file, 50, 1);
    disk.flip_bit(&second.file, ENTRIES_POSITION + 300, 1);
    let mut log_repair = LogRepair::open(disk.clone(), dir(), small()).unwrap();
    assert_eq!(log_repair.rebuilt(), std::slice::from_ref(&first.file));
    let run = log_repair.runs()[0].clone();
    assert_eq!((run.first, run.last), (second.base_index, second.base_index));
    log_repair.repair(&[vec![log[run.first.0 as usize - 1].clone()]]).unwrap();
    drop(log_repair);
    assert_eq!(lost_runs(&disk, dir(), &small()).unwrap(), []);
    assert_eq!(open(disk.clone(), dir(), small()).unwrap().2.last(), log.last());
}

/// A log that continues in a recycled file; not closed.
fn recycled(disk: &SimDisk) -> (LogStore<SimDisk>, Vec<Entry>) {
    let mut log = trimmed(disk, 28);
    let (mut store, ..) = open(disk.clone(), dir(), small()).unwrap();
    assert!(!names(disk, "free-").is_empty());
    store.catalog_changes().for_each(drop);
    let seqs = names(disk, "seg-").len();
    loop {
        let entry = entry_after(log.last().unwrap(), 2, 1, 500);
        store.append(entry.clone()).unwrap();
        log.push(entry);
        store.flush().unwrap();
        let newest = names(disk, "seg-").into_iter().max().unwrap();
        let head = disk.bytes(&dir().join("group-0").join(&newest));
        let HeaderFound::Good(header) = SegmentHeader::decode(&head) else { panic!("{newest}") };
        if header.recycled && log.last().unwrap().index() > header.base_index {
            return (store, log);
        }
        assert!(names(disk, "seg-").len() < seqs + 8, "no file was recycled");
    }
}

#[test]
fn pitfall_59_recycled_entries_never_return() {
    for restart in [false, true] {
        let disk = SimDisk::new(3);
        let (mut store, mut log) = recycled(&disk);
        // Only old entries follow the last flushed one.
        drop(store);
        if restart {
            disk.restart()
        } else {
            disk.kill()
        }
        let (next, recovered, seen) = open(disk.clone(), dir(), small()).unwrap();
        assert_eq!((recovered.last, recovered.unconfirmed_tail), (log.last().unwrap().id(), None));
        assert!(recovered.report.cut.is_none(), "old entries are not a torn write");
        assert_eq!(seen.last(), log.last());
        store = next;
        // The log continues in place, and the next start recovers it.
        for _ in 0..3 {
            let entry = entry_after(log.last().unwrap(), 2, 1, 300);
            store.append(entry.clone()).unwrap();
            log.push(entry);
        }
        store.flush().unwrap();
        let mut reader = reader_of(&mut store);
        assert_eq!(reader.read_from_index(log.last().unwrap().index(), LogIndex(999), 1).unwrap().len(), 1);
        store.close().unwrap();
        drop(store);
        assert_eq!(open(disk.clone(), dir(), small()).unwrap().2.last(), log.last());
    }
}

#[test]
fn memory_cluster_writes_whole_blocks_into_recycled_files() {
    let disk = SimDisk::new(3);
    let (mut store, mut log) = recycled(&disk);
    store.leave_syncs_to_reader();
    let path = dir().join("group-0").join(names(&disk, "seg-").into_iter().max().unwrap());
    let last_block = (SEGMENT_BYTES - BLOCK_BYTES) as usize;
    let before = disk.bytes(&path);
    let entry = loop {
        let entry = entry_after(log.last().unwrap(), 2, 1, 500);
        store.append(entry.clone()).unwrap();
        store.write_staged().unwrap();
        log.push(entry.clone());
        if disk.bytes(&path)[last_block..] != before[last_block..] {
            break entry;
        }
    };
    let after_entry = last_block + entry.len_bytes();
    assert!(before[after_entry..].iter().any(|byte| *byte != 0), "the file had old entries there");
    assert!(disk.bytes(&path)[after_entry..].iter().all(|byte| *byte == 0));
    drop(store);
    disk.kill();
    let (_, recovered, _) = open(disk.clone(), dir(), small()).unwrap();
    assert_eq!((recovered.last, recovered.report.cut), (entry.id(), None));
}

/// Renames to `free-…` and `spare` are not synced. After a crash one file can have two names. The simulator found
/// that the next segment overwrote a live one.
#[test]
fn pitfall_59_live_segment_is_never_recycled() {
    let disk = SimDisk::new(5);
    let (mut store, mut log) = recycled(&disk);
    let group = dir().join("group-0");
    let live = names(&disk, "seg-").into_iter().max().unwrap();
    drop(store);
    disk.kill();
    disk.link(&group.join(live), &group.join("free-0000000000000001"));
    for _ in 0..2 {
        let before = names(&disk, "seg-").len();
        (store, ..) = open(disk.clone(), dir(), small()).unwrap();
        while names(&disk, "seg-").len() < before + 3 {
            let entry = entry_after(log.last().unwrap(), 2, 1, 500);
            store.append(entry.clone()).unwrap();
            log.push(entry);
            store.flush().unwrap();
            store.idle(1).unwrap();
        }
        drop(store);
        disk.kill();
        assert_eq!(open(disk.clone(), dir(), small()).unwrap().2.last(), log.last());
    }
}

#[test]
fn pitfall_60_torn_entry_in_recycled_file_is_kept() {
    let disk = SimDisk::new(4);
    let (mut store, log) = recycled(&disk);
    let torn = entry_after(log.last().unwrap(), 2, 1, 400);
    store.append(torn.clone()).unwrap();
    store.write_staged().unwrap();
    drop(store);
    disk.kill();
    // Only its header reached the disk.
    let newest = names(&disk, "seg-").into_iter().max().unwrap();
    let path = dir().join("group-0").join(newest);
    let at = disk.bytes(&path).windows(torn.len_bytes()).rposition(|bytes| bytes == torn.bytes()).unwrap();
    disk.flip_bit(&path, at as u64 + 200, 2);
    let (_, recovered, _) = open(disk.clone(), dir(), small()).unwrap();
    assert_eq!(recovered.last, log.last().unwrap().id());
    assert_eq!(recovered.unconfirmed_tail, Some(torn.id()));
    assert!(recovered.report.cut.is_some());
}

/// After a crash during a roll, the new segment may contain only an old entry. Its log time would make retention trim
/// the log too early.
#[test]
fn pitfall_59_recycled_entries_have_no_log_time() {
    let disk = SimDisk::new(6);
    let (mut store, mut log) = recycled(&disk);
    let most = log.len() + 40;
    let (base, leftover) = loop {
        store.idle(1).unwrap();
        let entry = entry_after(log.last().unwrap(), 2, 1, 500);
        store.append(entry.clone()).unwrap();
        let newest = names(&disk, "seg-").into_iter().max().unwrap();
        let bytes = disk.bytes(&dir().join("group-0").join(&newest));
        let HeaderFound::Good(header) = SegmentHeader::decode(&bytes) else { panic!("{newest}") };
        if header.recycled && header.base_index == entry.index() {
            break (header.base_index, EntryHeader::decode(&bytes[ENTRIES_POSITION as usize..]).unwrap());
        }
        log.push(entry);
        store.flush().unwrap();
        assert!(log.len() < most, "no file was recycled");
    };
    drop(store);
    disk.kill();
    let (_, recovered, _) = open(disk.clone(), dir(), small()).unwrap();
    let mark = recovered.segment_starts.last().unwrap();
    let last = log.last().unwrap();
    assert_eq!((mark.log_start.index, recovered.last), (base, last.id()));
    assert!(leftover.log_time_ns < last.header().log_time_ns);
    assert_eq!(mark.log_time_ns, last.header().log_time_ns);
}

/// An event that is too old ends its segment, so that it can be deleted although the segment is not full.
#[test]
fn old_event_ends_its_segment() {
    for restart in [false, true] {
        let disk = SimDisk::new(1);
        format_here(&disk, dir(), &small());
        let (mut store, ..) = open(disk.clone(), dir(), small()).unwrap();
        store.limit_segment_age(Some(5_000));
        let noop = |last: &Entry, log_time_ns| {
            encode_noop(&SealContext { log_time_ns, ..context_after(Some(last), 1) })
        };
        let idle = noop(&first_entry(), 1_000_000);
        let event = entry_after(&idle, 1, 1, 10);
        let later = noop(&event, event.header().log_time_ns + 5_000);
        [&idle, &event, &later].into_iter().for_each(|entry| store.append(entry.clone()).unwrap());
        store.flush().unwrap();
        assert_eq!(store.segment_count(), 1, "only events have an age");
        if restart {
            store.close().unwrap();
            drop(store);
            store = open(disk.clone(), dir(), small()).unwrap().0;
            store.limit_segment_age(Some(5_000));
        }
        let last = noop(&later, event.header().log_time_ns + 5_001);
        store.append(last.clone()).unwrap();
        let marks: Vec<_> = store.take_segment_starts().collect();
        assert_eq!(marks.iter().map(|mark| mark.log_start.index).collect::<Vec<_>>(), [last.index()]);
        if !restart {
            assert_eq!(marks[0].log_time_ns, event.header().log_time_ns, "when its last event is too old");
        }
        store.append(noop(&last, 1 << 40)).unwrap();
        assert_eq!(store.segment_count(), 2, "a segment without events is not ended");
    }
}

#[test]
fn file_in_use_is_not_recycled() {
    let disk = SimDisk::new(1);
    let (mut store, log) = filled(&disk);
    let mut reader = reader_of(&mut store);
    write(&mut store, order_at(&log[..30], 28));
    write(&mut store, order_at(&log[..35], 28));
    assert_eq!(store.idle(1).unwrap().unlinked, 0, "the reader still uses the files");
    assert_eq!(reader.read_from_index(LogIndex(1), LogIndex(4), 1 << 20).unwrap(), log[..4]);
    super::fixture::feed(&mut store, &mut reader);
    assert!(store.idle(2).unwrap().unlinked > 0);
    assert!(reader.read_from_index(LogIndex(1), LogIndex(4), 1 << 20).is_err());
    assert!(!disk.files().contains(&segment_path(1)));
}

#[test]
fn full_disk_sacrifices_the_spare_for_a_checkpoint() {
    let disk = SimDisk::new(1);
    let (mut store, log) = filled(&disk);
    while store.prepare_slice().unwrap() {}
    assert_eq!(names(&disk, "spare").len(), 1);
    let used: u64 = disk.files().iter().map(|file| disk.bytes(file).len() as u64).sum();
    disk.set_capacity(used);
    write(&mut store, order_at(&log[..30], 28));
    write(&mut store, order_at(&log[..35], 28));
    store.catalog_changes().for_each(drop);
    store.idle(1).unwrap();
    assert!(!disk.files().contains(&segment_path(1)), "segment 1 should be deleted");
}

/// A leader's log of 60 entries, and a checkpoint at its end to install.
fn leading(log: &[Entry]) -> (Vec<Entry>, CheckpointRequest, LogBase) {
    let mut leading = log.to_vec();
    leading.extend(run_after(log.last().unwrap(), 2, 20, 600));
    let last = leading.last().unwrap();
    let chain = last.chain();
    let log_time_ns = last.header().log_time_ns;
    let base = LogBase { id: last.id(), chain, next_offset: last.header().next_offset(), log_time_ns };
    let order = CheckpointRequest { runs: TermRuns::after(base.id), ..order_at(&leading, 61) };
    (leading, order, base)
}

/// A log of 40 entries with two checkpoints, to be replaced by a leader's checkpoint.
fn to_be_replaced(disk: &SimDisk) -> (LogStore<SimDisk>, Vec<Entry>) {
    let (mut store, log) = filled(disk);
    write(&mut store, order_at(&log[..30], 20));
    write(&mut store, order_at(&log[..35], 20));
    (store, log)
}

/// Checks that the log starts after entry 60 and has no older entries.
fn assert_installed(recovered: &Recovered, seen: &[Entry], leading: &[Entry]) {
    assert_eq!(recovered.report.checkpoint, Some(leading[59].id()));
    assert_eq!((recovered.log_start.index, recovered.last), (LogIndex(61), leading[59].id()));
    assert_eq!(recovered.last_chain, leading[59].chain());
    assert_eq!(seen, []);
}

#[test]
fn installed_checkpoint_is_in_both_files() {
    for parity in [0, 1] {
        for has_files_of_the_old_log in [true, false] {
            let disk = SimDisk::new(parity);
            let (mut store, log) = to_be_replaced(&disk);
            let (leading, order, base) = leading(&log);
            store.install_checkpoint(&order, &base, 1).unwrap();
            if !has_files_of_the_old_log {
                store.catalog_changes().for_each(drop);
                store.idle(1).unwrap();
                assert_eq!(names(&disk, "seg-").len(), 1);
            }
            drop(store);
            disk.kill();
            disk.flip_bit(&checkpoint_path(parity), 300, 1);
            let (store, recovered, seen) = open(disk.clone(), dir(), small()).unwrap();
            assert_eq!(recovered.report.damaged_checkpoints, [checkpoint_path(parity)]);
            assert_installed(&recovered, &seen, &leading);
            drop(store);
        }
    }
}

/// A crash during the installation leaves the old log or the new one. After an append to the new log, the old one must
/// not return.
#[test]
fn crash_during_installation_leaves_one_log() {
    let mut outcomes = [0; 2];
    for nth in 1..20 {
        for (restart, parity) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
            let disk = SimDisk::new(nth);
            let (mut store, log) = to_be_replaced(&disk);
            let (leading, order, base) = leading(&log);
            disk.plan(nth, Fault::Crash);
            let is_done = store.install_checkpoint(&order, &base, 1).is_ok();
            drop(store);
            disk.heal();
            if restart {
                disk.restart()
            } else {
                disk.kill()
            }
            let (mut store, recovered, seen) = open(disk.clone(), dir(), small()).unwrap();
            let is_new = recovered.log_start.index == LogIndex(61);
            outcomes[usize::from(is_new)] += 1;
            if !is_new {
                assert!(!is_done, "step {nth}: an installed checkpoint was lost");
                assert_eq!((recovered.log_start.index, recovered.last), (LogIndex(20), log[39].id()));
                assert_eq!(seen.last(), log.last());
                continue;
            }
            assert_installed(&recovered, &seen, &leading);
            let next = entry_after(&leading[59], 2, 1, 300);
            store.append(next.clone()).unwrap();
            store.flush().unwrap();
            drop(store);
            disk.kill();
            disk.flip_bit(&checkpoint_path(parity), 300, 1);
            match open(disk.clone(), dir(), small()) {
                Ok((_, recovered, seen)) => {
                    assert_eq!((recovered.last, seen), (next.id(), vec![next]), "step {nth}");
                }
                // Crashed between the two checkpoint files, and then the newer one was damaged: an error is correct.
                Err(LogError::Corrupt(_) | LogError::MissingSegment { .. }) if !is_done => {}
                Err(error) => panic!("step {nth}: {error}"),
            }
        }
    }
    assert!(outcomes[0] > 0 && outcomes[1] > 0, "{outcomes:?}");
}

/// Reads a log as subscribers, followers and backups do. Returns how many reads of the disk each of them needs.
fn count_reads<D: Disk>(store: &mut LogStore<D>, log: &[Entry]) -> [u64; 4] {
    const PIECE_BYTES: u64 = 64 << 10;
    let end = log.last().unwrap().index();
    let segments: Vec<Arc<Segment<D::File>>> = store
        .catalog_changes()
        .filter_map(|change| match change {
            CatalogChange::Opened(segment) => Some(segment),
            _ => None,
        })
        .collect();
    let reader = || {
        let mut reader = LogReader::new();
        segments.iter().for_each(|segment| reader.apply(CatalogChange::Opened(segment.clone())));
        reader
    };
    let by_offset = |reader: &mut LogReader<D::File>, entry: &Entry| {
        let offset = entry.header().base_offset;
        while !reader.approach(offset).unwrap() {}
        let first = reader.find_index_of_offset(offset).unwrap().unwrap();
        reader.read_from_index(first, end, PIECE_BYTES).unwrap()
    };
    let mut subscriber = reader();
    let mut next = 0;
    while let Some(entry) = log.get(next) {
        let entries = by_offset(&mut subscriber, entry);
        assert_eq!(entries, log[next..next + entries.len()]);
        next += entries.len();
    }
    let mut follower = reader();
    let mut backup = reader();
    // A backup sends fewer entries than it reads.
    for (reader, unsent) in [(&mut follower, 0), (&mut backup, 3)] {
        let mut next = 0;
        while let Some(entry) = log.get(next) {
            let entries = reader.read_from_index(entry.index(), end, PIECE_BYTES).unwrap();
            assert_eq!(entries, log[next..next + entries.len()]);
            next += entries.len().saturating_sub(unsent).max(1);
        }
    }
    // Subscribers at many places. Only the second read of a place counts: the first one finds it.
    let mut many = reader();
    let mut found = 0;
    for _ in 0..2 {
        found = many.pread_count();
        for at in (0..log.len()).step_by(97).map(|at| at * 31 % log.len()) {
            assert_eq!(by_offset(&mut many, &log[at])[0], log[at]);
        }
    }
    let [subscriber, follower, backup, many] =
        [subscriber, follower, backup, many].map(|reader| reader.pread_count());
    [subscriber, follower, backup, many - found]
}

/// A start doesn't read the entries before the checkpoint. So the readers must find them without its help.
#[test]
fn restart_does_not_slow_down_reads() {
    struct Ignore;
    impl RecoveryVisitor for Ignore {
        fn checkpoint(&mut self, _: &StoredCheckpoint) {}
        fn entry(&mut self, _: &EntryView<'_>, _: LogIndex) {}
    }
    let disk = SimDisk::new(1);
    let options = options(ENTRIES_POSITION + (2 << 20));
    format_here(&disk, dir(), &options);
    let mut log = vec![first_entry()];
    log.extend(run_after(&log[0], 1, 4000, 600));
    let (mut store, ..) = open(disk.clone(), dir(), options).unwrap();
    log[1..].iter().for_each(|entry| store.append(entry.clone()).unwrap());
    store.flush().unwrap();
    let before = count_reads(&mut store, &log[1..]);
    write(&mut store, order_at(&log, 1));
    store.close().unwrap();
    drop(store);
    let (mut store, _) = LogStore::open_from_checkpoint(disk, dir(), options, &mut Ignore).unwrap();
    assert!(store.segment_count() >= 3);
    assert_eq!(count_reads(&mut store, &log[1..]), before);
}
