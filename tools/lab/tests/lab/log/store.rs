//! Tests of the writer and the reader, on the real disk and with single faults.

use std::assert_matches;

use tercet::agent::boot::{BootError, boot};
use tercet::base::checksum::crc32;
use tercet::base::ids::{ClusterId, EntryId, GroupId, Incarnation, LogIndex, NodeId, Offset, StartId, Term};
use tercet::entry::{BatchAccumulator, BatchLimits, Entry, EntryKind, EntryView, SealContext, encode_noop};
use tercet::log::layout::{ENTRIES_POSITION, Slot};
use tercet::log::{
    CatalogChange, Disk, DiskErrorKind, FormatError, HotTail, IDLE_WATERMARK_NS, Identity, IdentityError,
    LogError, LogOptions, LogReader, LogStore, Pin, ReadError, RealDisk, RecoveryVisitor, StoredCheckpoint,
    StoredHardState, format, verify,
};
use tercet::raft::TermRuns;
use tercet_lab::sim::disk::{Fault, SimDisk};

use super::fixture::{
    append_all, context_after, dir, entry_after, feed, first_entry, format_here, identity, open, options,
    reader_of, run_after, segment_path,
};

#[test]
fn real_disk_log_survives_close_and_kill() {
    let temp = tempfile::tempdir().unwrap();
    let data_dir = temp.path().join("node");
    let options = options(ENTRIES_POSITION + (64 << 10));
    format_here(&RealDisk, &data_dir, &options);
    let mut log = vec![first_entry()];
    for round in 0..3 {
        let (mut store, recovered, seen) = open(RealDisk, &data_dir, options).unwrap();
        assert_eq!(seen, log);
        assert_eq!(recovered.identity, identity());
        assert_eq!(recovered.next_offset, log.last().unwrap().header().next_offset());
        assert_eq!(recovered.report.cut, None);
        let more = run_after(log.last().unwrap(), round + 1, 100, 1000);
        for (n, entry) in more.iter().enumerate() {
            store.append(entry.clone()).unwrap();
            if n % 7 == 0 {
                store.flush().unwrap();
                store.prepare_slice().unwrap();
            }
        }
        assert_eq!(store.flush().unwrap().last, more.last().unwrap().index());
        log.extend(more);
        let mut reader = reader_of(&mut store);
        let all = reader.read_from_index(LogIndex(1), LogIndex(u64::MAX / 2), u64::MAX).unwrap();
        assert_eq!(all, log);
        let cold = reader.pread_count();
        let warm = reader.mapped_read_count();
        assert!(cold > 0 && warm > 0, "cold {cold}, warm {warm}");
        if round == 1 {
            store.close().unwrap();
        }
    }
    let report = verify(&RealDisk, &data_dir, &options, &mut |_, _| ()).unwrap();
    assert_eq!((report.last, report.recovery.cut), (log.last().unwrap().id(), None));
}

#[test]
fn reader_skips_bodies_of_other_kinds() {
    let disk = SimDisk::new(1);
    let options = options(ENTRIES_POSITION + (64 << 10));
    format_here(&disk, dir(), &options);
    let mut log = vec![first_entry()];
    for _ in 0..10 {
        log.push(entry_after(log.last().unwrap(), 1, 2, 10_000));
        log.push(encode_noop(&context_after(log.last(), 1)));
    }
    let (mut store, ..) = open(disk.clone(), dir(), options).unwrap();
    append_all(&mut store, &log[1..]);
    store.flush().unwrap();
    disk.flip_bit(&segment_path(1), ENTRIES_POSITION + 15_000, 0);
    let mut reader = reader_of(&mut store);
    let last = log[20].index();
    let mut found = Vec::new();
    let end = reader.visit_kinds(
        |kind| kind == EntryKind::Noop,
        LogIndex(1),
        last,
        u64::MAX,
        |entry| {
            found.push(Entry::copy_of(entry));
            true
        },
    );
    assert_eq!(end, Ok(last.next()));
    assert!(found.iter().eq(log[2..].iter().step_by(2)));
    assert_matches!(reader.read_from_index(LogIndex(1), last, u64::MAX), Err(ReadError::Corrupt(_)));
}

#[test]
fn directory_is_formatted_once_and_locked() {
    let temp = tempfile::tempdir().unwrap();
    let data_dir = temp.path().join("node");
    let options = options(64 << 10);
    let not_formatted = open(RealDisk, &data_dir, options).map(|_| ()).unwrap_err();
    assert_matches!(not_formatted, LogError::Identity(IdentityError::NotFormatted { .. }));
    assert!(!data_dir.exists(), "a refused start must not create the directory");
    format_here(&RealDisk, &data_dir, &options);
    let format_again = |wanted| format(&RealDisk, &data_dir, wanted, Some(&first_entry()), &options);
    let is_refused = |wanted| matches!(format_again(wanted), Err(FormatError::NotEmpty { .. }));
    let another = Identity { incarnation: Incarnation(99), ..identity() };
    assert_eq!(format_again(another).unwrap(), identity(), "an unused directory stays as it is");
    assert!(is_refused(Identity { node_id: NodeId(7), ..identity() }));
    let (mut store, ..) = open(RealDisk, &data_dir, options).unwrap();
    let start = StartId { count: 1, nonce: 1 };
    store.write_hard_state(&StoredHardState { closed: true, start, ..StoredHardState::default() }).unwrap();
    assert!(is_refused(identity()), "a node was started on it");
    match open(RealDisk, &data_dir, options).map(|_| ()).unwrap_err() {
        LogError::Disk(error) => assert_eq!(error.kind(), DiskErrorKind::Locked),
        other => panic!("{other}"),
    }
    drop(store);
    open(RealDisk, &data_dir, options).map(|_| ()).unwrap();
    let mut bytes = std::fs::read(data_dir.join("identity")).unwrap();
    bytes[8] = 9;
    std::fs::write(data_dir.join("identity"), &bytes).unwrap();
    let damaged = Identity::read(&RealDisk, &data_dir);
    assert_matches!(damaged, Err(IdentityError::Corrupt { .. }));
    let crc = crc32(&bytes[..60]).to_le_bytes();
    bytes[60..].copy_from_slice(&crc);
    std::fs::write(data_dir.join("identity"), &bytes).unwrap();
    assert_matches!(
        Identity::read(&RealDisk, &data_dir),
        Err(IdentityError::UnknownVersion { version: 9, .. })
    );
    bytes[8] = 1;
    bytes[20] ^= 1;
    std::fs::write(data_dir.join("identity"), &bytes).unwrap();
    assert_matches!(Identity::read(&RealDisk, &data_dir), Err(IdentityError::Corrupt { .. }));
}

#[test]
fn format_keeps_an_unfinished_restore() {
    let temp = tempfile::tempdir().unwrap();
    let data_dir = temp.path().join("node");
    let format_as = |cluster_id| {
        let wanted = Identity { cluster_id, ..identity() };
        format(&RealDisk, &data_dir, wanted, Some(&first_entry()), &options(64 << 10))
    };
    let restored = ClusterId(99);
    format_as(restored).unwrap();
    std::fs::rename(data_dir.join("identity"), data_dir.join("identity.tmp")).unwrap();
    assert_matches!(format_as(identity().cluster_id), Err(FormatError::OtherUnfinished { .. }));
    assert!(format_as(restored).is_ok(), "the same command can be repeated");
}

/// Crashes `format` at step `nth`. Returns whether it finished before.
fn crash_format(disk: &SimDisk, nth: u64) -> bool {
    disk.plan(nth, Fault::Crash);
    let done = format(disk, dir(), identity(), Some(&first_entry()), &options(32 << 10)).is_ok();
    disk.restart();
    disk.heal();
    done
}

#[test]
fn format_can_be_repeated_after_a_crash() {
    let options = options(32 << 10);
    let opens = |disk: &SimDisk, step: &str| match open(disk.clone(), dir(), options) {
        Ok((_, recovered, seen)) => {
            assert_eq!((recovered.last.index, seen), (LogIndex(1), vec![first_entry()]), "{step}");
            true
        }
        Err(LogError::Identity(IdentityError::NotFormatted { .. })) => false,
        Err(other) => panic!("{step}: {other}"),
    };
    for seed in 0..20 {
        for nth in 1.. {
            let step = format!("seed {seed}, step {nth}");
            let disk = SimDisk::new(seed);
            let done = crash_format(&disk, nth);
            let is_whole = opens(&disk, &step);
            assert!(is_whole || !done, "{step}");
            if !is_whole {
                // The second call may crash too.
                crash_format(&disk, nth);
                if !opens(&disk, &step) {
                    format_here(&disk, dir(), &options);
                }
                assert!(opens(&disk, &step), "{step}");
            }
            let again = format(&disk, dir(), identity(), Some(&first_entry()), &options);
            assert_eq!(again.unwrap(), identity(), "{step}");
            if done {
                break;
            }
        }
    }
}

#[test]
fn format_removes_only_its_own_files() {
    let options = options(32 << 10);
    let refused_for = |disk: &SimDisk, name: &str| {
        let before = disk.files();
        let refused = format(disk, dir(), identity(), Some(&first_entry()), &options).unwrap_err();
        assert!(refused.to_string().contains(name), "{refused}");
        assert_eq!(disk.files(), before);
    };
    // A log without identity is not an unfinished format.
    let disk = SimDisk::new(1);
    format_here(&disk, dir(), &options);
    disk.remove(&dir().join("identity")).unwrap();
    refused_for(&disk, "hard_state");
    for name in ["notes", "group-0/seg-0000000000000002.log"] {
        let disk = SimDisk::new(1);
        format_here(&disk, dir(), &options);
        disk.rename(&dir().join("identity"), &dir().join("identity.tmp")).unwrap();
        disk.create(&dir().join(name), 1).unwrap();
        refused_for(&disk, name.rsplit('/').next().unwrap());
        disk.remove(&dir().join(name)).unwrap();
        format_here(&disk, dir(), &options);
    }
}

#[test]
fn new_files_are_private_to_the_owner() {
    use std::os::unix::fs::PermissionsExt;
    let temp = tempfile::tempdir().unwrap();
    let data_dir = temp.path().join("new/node");
    std::fs::create_dir_all(data_dir.join("lost+found")).unwrap();
    let options = options(ENTRIES_POSITION + (64 << 10));
    format_here(&RealDisk, &data_dir, &options);
    assert!(data_dir.join("lost+found").exists());
    let (mut store, ..) = open(RealDisk, &data_dir, options).unwrap();
    append_all(&mut store, &run_after(&first_entry(), 1, 100, 1000));
    store.flush().unwrap();
    while store.prepare_slice().unwrap() {}
    assert!(store.segment_count() > 1);
    let mode = |path: &std::path::Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    let group_dir = data_dir.join("group-0");
    assert_eq!(mode(&group_dir), 0o700);
    let entries = [&data_dir, &group_dir].map(|dir| std::fs::read_dir(dir).unwrap());
    let files =
        entries.into_iter().flatten().map(|entry| entry.unwrap().path()).filter(|path| path.is_file());
    let modes: Vec<_> = files.map(|file| (mode(&file), file)).collect();
    assert!(modes.len() >= 6 && modes.iter().all(|(mode, _)| *mode == 0o600), "{modes:?}");
    let fresh = temp.path().join("fresh/node");
    format_here(&RealDisk, &fresh, &options);
    assert_eq!([mode(&fresh), mode(fresh.parent().unwrap())], [0o700; 2]);
}

fn fresh(options: LogOptions) -> (SimDisk, LogStore<SimDisk>, Vec<Entry>) {
    let disk = SimDisk::new(42);
    format_here(&disk, dir(), &options);
    let (store, _, log) = open(disk.clone(), dir(), options).unwrap();
    (disk, store, log)
}

#[test]
fn flush_needs_one_write_and_one_sync() {
    let (disk, mut store, mut log) = fresh(options(1 << 20));
    log.extend(run_after(&log[0], 1, 64, 300));
    append_all(&mut store, &log[1..33]);
    store.flush().unwrap();
    append_all(&mut store, &log[33..]);
    let operations = disk.operations();
    let syncs = disk.syncs();
    store.flush().unwrap();
    assert_eq!((disk.operations() - operations, disk.syncs() - syncs), (2, 1));
    store.flush().unwrap();
    assert_eq!(disk.operations() - operations, 2, "a flush without new entries must not write");
}

#[test]
fn watermark_covers_only_earlier_flushes() {
    let (disk, mut store, log) = fresh(options(1 << 20));
    let more = run_after(&log[0], 1, 9, 300);
    let watermark = |disk: &SimDisk| {
        let disk = disk.snapshot(0);
        disk.kill();
        verify(&disk, dir(), &options(1 << 20), &mut |_, _| ()).unwrap().recovery.watermark
    };
    for entry in &more {
        store.append(entry.clone()).unwrap();
        store.flush().unwrap();
        // The first flush writes it, and then every eighth.
        let expected = if entry.index() < LogIndex(10) { 1 } else { 9 };
        assert_eq!(watermark(&disk), LogIndex(expected));
    }
    assert!(!store.idle(0).unwrap().watermark_flushed);
    let work = store.idle(IDLE_WATERMARK_NS - 1).unwrap();
    assert_eq!((work.watermark_flushed, work.deadline_ns), (false, Some(IDLE_WATERMARK_NS)));
    assert!(store.idle(IDLE_WATERMARK_NS).unwrap().watermark_flushed);
    assert_eq!(watermark(&disk), LogIndex(10));
    // A later commit index gets its own watermark.
    store.set_commit_hint(LogIndex(10));
    store.idle(2 * IDLE_WATERMARK_NS).unwrap();
    assert!(store.idle(3 * IDLE_WATERMARK_NS).unwrap().watermark_flushed);
    drop(store);
    disk.restart();
    let (_, recovered, _) = open(disk, dir(), options(1 << 20)).unwrap();
    assert_eq!(recovered.commit_hint, LogIndex(10));
}

/// After a node has accepted a loss (decision 0008), later starts must not count the lost entries as committed.
#[test]
fn lowered_commit_hints_survive_slot_damage() {
    let options = options(ENTRIES_POSITION + 8192);
    let (disk, mut store, log) = fresh(options);
    let more = run_after(&log[0], 1, 20, 700);
    for entry in &more {
        store.append(entry.clone()).unwrap();
        store.set_commit_hint(entry.index());
    }
    assert!(store.segment_count() >= 4);
    store.close().unwrap();
    drop(store);
    let hint = |disk: &SimDisk| {
        let report = verify(disk, dir(), &options, &mut |_, _| ()).unwrap();
        report.commit_hint
    };
    assert_eq!(hint(&disk), more[19].index());
    struct Hints(Vec<LogIndex>);
    impl RecoveryVisitor for Hints {
        fn checkpoint(&mut self, _: &StoredCheckpoint) {}
        fn entry(&mut self, _: &EntryView<'_>, commit_hint: LogIndex) {
            self.0.push(commit_hint);
        }
    }
    let mut seen = Hints(Vec::new());
    let (mut store, recovered) =
        LogStore::open_ignoring_commits(disk.clone(), dir(), options, &mut seen).unwrap();
    assert_eq!((recovered.commit_hint, recovered.last), (LogIndex::ZERO, more[19].id()));
    assert_eq!(seen.0, vec![LogIndex::ZERO; 21], "no entry may count as committed");
    store.lower_commit_hints().unwrap();
    disk.kill();
    drop(store);
    disk.restart();
    assert_eq!(hint(&disk), LogIndex::ZERO);
    for seq in 1..=disk.files().iter().filter(|path| path.to_string_lossy().contains("seg-")).count() as u64 {
        for block in [0, 1] {
            let damaged = disk.snapshot(9);
            damaged.flip_bit(&segment_path(seq), Slot::position_of(block) + 20, 1);
            assert_eq!(hint(&damaged), LogIndex::ZERO, "segment {seq}, block {block}");
        }
    }
}

#[test]
fn pitfall_57_roll_is_durable_before_the_append() {
    let options = options(ENTRIES_POSITION + 8192);
    let (disk, mut store, log) = fresh(options);
    let more = run_after(&log[0], 1, 4, 1000);
    append_all(&mut store, &more[..2]);
    // The third entry does not fit, so `append` starts a new segment.
    append_all(&mut store, &more[2..]);
    assert_eq!(store.segment_count(), 2);
    assert!(store.flushed_index() >= LogIndex(3));
    for seed in 0..20 {
        let copy = disk.snapshot(seed);
        copy.restart();
        let (_, recovered, _) = open(copy, dir(), options).unwrap();
        assert!(recovered.last.index >= store.flushed_index());
    }
}

#[test]
fn pitfall_58_full_disk_error_is_retryable() {
    let options = options(ENTRIES_POSITION + 8192);
    let (disk, mut store, log) = fresh(options);
    disk.set_capacity(30_000);
    let more = run_after(&log[0], 1, 12, 1000);
    let mut at = 0;
    let error = loop {
        match store.append(more[at].clone()) {
            Ok(()) => at += 1,
            Err(error) => break error,
        }
    };
    assert!(error.is_retryable(), "{error}");
    // The log can still be read and flushed, and accepts appends when there is space again.
    assert_eq!(store.flush().unwrap().last, store.last().index);
    assert_eq!(store.append(more[at].clone()).unwrap_err().to_string(), error.to_string());
    let mut reader = reader_of(&mut store);
    assert_eq!(reader.read_from_index(LogIndex(1), LogIndex(100), 1 << 20).unwrap().len(), at + 1);
    assert!(!store.idle(0).unwrap().preparing);
    disk.heal();
    append_all(&mut store, &more[at..]);
    assert_eq!(store.flush().unwrap().last, more[11].index());
}

#[test]
fn truncation_starts_a_new_segment() {
    let options = options(ENTRIES_POSITION + 8192);
    let (disk, mut store, mut log) = fresh(options);
    let mut reader = LogReader::new();
    let mut late = LogReader::new();
    log.extend(run_after(&log[0], 1, 20, 700));
    append_all(&mut store, &log[1..]);
    store.flush().unwrap();
    let everything =
        |reader: &mut LogReader<_>| reader.read_from_index(LogIndex(1), LogIndex(1000), u64::MAX).unwrap();
    let changes: Vec<_> = store.catalog_changes().collect();
    for change in changes {
        if let CatalogChange::Opened(segment) = &change {
            late.apply(CatalogChange::Opened(segment.clone()));
        }
        reader.apply(change);
    }
    store.truncate_from(LogIndex(9), 1).unwrap();
    // A reader without the change still reads the old entries.
    assert_eq!(late.read_from_index(LogIndex(3), LogIndex(21), u64::MAX).unwrap(), log[2..]);
    feed(&mut store, &mut reader);
    log.truncate(8);
    assert_eq!(everything(&mut reader), log);
    let more = run_after(&log[7], 2, 5, 700);
    append_all(&mut store, &more);
    log.extend(more);
    let flushed = store.flush().unwrap();
    assert_eq!((flushed.generation, flushed.last), (1, LogIndex(13)));
    feed(&mut store, &mut reader);
    assert_eq!(everything(&mut reader), log);
    // Superseded files are deleted only after the reader has released them.
    let files = |disk: &SimDisk| disk.files().iter().filter(|p| p.to_string_lossy().contains("seg-")).count();
    let before = files(&disk);
    assert_eq!(store.idle(0).unwrap().unlinked, 0);
    drop(late);
    assert!(store.idle(0).unwrap().unlinked > 0);
    assert!(files(&disk) < before);
    drop(store);
    disk.restart();
    let (_, recovered, seen) = open(disk, dir(), options).unwrap();
    assert_eq!(seen, log);
    assert_eq!(recovered.runs, TermRuns::from_terms(&log.iter().map(Entry::term).collect::<Vec<_>>()));
}

#[test]
fn truncating_staged_entries_writes_nothing() {
    let (disk, mut store, log) = fresh(options(1 << 20));
    let more = run_after(&log[0], 1, 4, 100);
    append_all(&mut store, &more);
    let operations = disk.operations();
    store.truncate_from(LogIndex(3), 1).unwrap();
    assert_eq!((disk.operations(), store.last().index), (operations, LogIndex(2)));
    let other = entry_after(&more[0], 2, 1, 50);
    store.append(other.clone()).unwrap();
    assert_eq!(store.flush().unwrap().last, LogIndex(3));
    assert_eq!(store.last_chain(), other.chain());
}

#[test]
fn reads_return_every_entry_within_bounds() {
    let (_, mut store, mut log) = fresh(options(ENTRIES_POSITION + (300 << 10)));
    log.extend(run_after(&log[0], 1, 300, 1500));
    append_all(&mut store, &log[1..]);
    store.write_staged().unwrap();
    let mut reader = reader_of(&mut store);
    for entry in &log {
        let header = entry.header();
        let got = reader.read_from_index(entry.index(), entry.index(), 1 << 20).unwrap();
        assert_eq!(got.len(), 1);
        assert_eq!(&got[0], entry);
        for offset in header.base_offset.0..header.next_offset().0 {
            assert_eq!(reader.find_index_of_offset(Offset(offset)), Ok(Some(entry.index())));
        }
    }
    let last = log.last().unwrap();
    assert_eq!(reader.find_index_of_offset(last.header().next_offset()), Ok(None));
    assert!(reader.read_from_index(last.index().next(), LogIndex(1 << 40), 10).unwrap().is_empty());
    assert_eq!(reader.read_from_index(LogIndex(5), LogIndex(9), u64::MAX).unwrap(), log[4..9]);
    let few = reader.read_from_index(LogIndex(5), LogIndex(300), 4000).unwrap();
    assert_eq!(few, log[4..4 + few.len()]);
    assert!((1..=3).contains(&few.len()), "{}", few.len());
    assert_eq!(reader.find_index_of_offset(Offset(7)), Ok(Some(log[4].index())));
    assert_matches!(reader.read_from_index(LogIndex(0), LogIndex(5), 1), Err(ReadError::Trimmed { .. }));
}

#[test]
fn read_error_names_file_and_position() {
    let (disk, mut store, mut log) = fresh(options(1 << 20));
    log.extend(run_after(&log[0], 1, 10, 500));
    append_all(&mut store, &log[1..]);
    store.flush().unwrap();
    let position = ENTRIES_POSITION + log[..4].iter().map(|entry| entry.len_bytes() as u64).sum::<u64>();
    disk.fail_reads(&segment_path(1), position..position + 1);
    let mut reader = reader_of(&mut store);
    let got = reader.read_from_index(LogIndex(1), LogIndex(4), 1 << 20).unwrap();
    assert_eq!(got, log[..4]);
    let Err(ReadError::Corrupt(corruption)) = reader.read_from_index(LogIndex(5), LogIndex(9), 1 << 20)
    else {
        panic!("read a bad sector")
    };
    assert_eq!((corruption.position, corruption.first), (position, LogIndex(5)));
    disk.heal();
    disk.flip_bit(&segment_path(1), position + 300, 1);
    assert_matches!(reader.read_from_index(LogIndex(5), LogIndex(5), 1), Err(ReadError::Corrupt(_)));
    // Later entries are still readable.
    assert_eq!(reader.read_from_index(LogIndex(6), LogIndex(11), u64::MAX).unwrap(), log[5..]);
}

#[test]
fn pitfall_2_hard_state_is_durable_on_return() {
    let options = options(1 << 20);
    let (disk, mut store, _) = fresh(options);
    let mut state = StoredHardState { term: Term(1), ..StoredHardState::default() };
    for term in 1..40u64 {
        let pin = Pin { incarnation: Incarnation(term.into()), start: StartId { count: term, nonce: 9 } };
        let next = StoredHardState {
            term: Term(term),
            voted_for: NodeId::from_wire((term % 3) as u16),
            unconfirmed_tail: term.is_multiple_of(2).then(|| EntryId::new(Term(term), LogIndex(term + 100))),
            pins: (1..=term as u16 % 8).map(|n| (NodeId(n), pin)).collect(),
            boot_id_hash: term,
            closed: term.is_multiple_of(3),
            start: pin.start,
            start_seen: term.is_multiple_of(5),
            rolled_back: term.is_multiple_of(7),
        };
        if term % 4 == 0 {
            disk.plan(1 + term % 2, Fault::Crash);
            assert!(store.write_hard_state(&next).is_err());
            drop(store);
            disk.restart();
            let (reopened, recovered, _) = open(disk.clone(), dir(), options).unwrap();
            assert!(
                [&state, &next].contains(&&recovered.hard_state),
                "term {term}: {:?}",
                recovered.hard_state
            );
            store = reopened;
            state = recovered.hard_state;
        } else {
            store.write_hard_state(&next).unwrap();
            drop(store);
            disk.restart();
            let (reopened, recovered, _) = open(disk.clone(), dir(), options).unwrap();
            assert_eq!(recovered.hard_state, next);
            store = reopened;
            state = next;
        }
    }
}

#[test]
fn pitfall_2_torn_hard_state_keeps_the_previous() {
    let voted = |term: u64| StoredHardState {
        term: Term(term),
        voted_for: NodeId::from_wire((term % 3) as u16 + 1),
        ..StoredHardState::default()
    };
    for seed in 0..60 {
        for nth in 1..=3 {
            let disk = SimDisk::new(seed);
            format_here(&disk, dir(), &options(1 << 20));
            let (mut store, _, _) = open(disk.clone(), dir(), options(1 << 20)).unwrap();
            // The copy of the first write is not synced when the second one starts.
            store.write_hard_state(&voted(7)).unwrap();
            store.write_hard_state(&voted(8)).unwrap();
            disk.plan(nth, Fault::Crash);
            let told = store.write_hard_state(&voted(9)).is_ok();
            drop(store);
            disk.restart();
            disk.heal();
            let (_, recovered, _) = open(disk, dir(), options(1 << 20)).unwrap();
            let term = recovered.hard_state.term.0;
            assert!(term == 9 || (term == 8 && !told), "seed {seed}, step {nth}: term {term}");
            assert_eq!(recovered.hard_state.voted_for, voted(term).voted_for);
        }
    }
}

#[test]
fn read_only_disk_is_an_error() {
    let options = options(1 << 20);
    let (disk, mut store, log) = fresh(options);
    disk.set_read_only(true);
    store.append(entry_after(&log[0], 1, 1, 10)).unwrap();
    assert_matches!(store.flush(), Err(LogError::Disk(e)) if e.kind() == DiskErrorKind::ReadOnly);
    drop(store);
    disk.kill();
    match open(disk, dir(), options).map(|_| ()).unwrap_err() {
        LogError::Disk(error) => assert_eq!(error.kind(), DiskErrorKind::ReadOnly),
        other => panic!("{other}"),
    }
}

#[test]
fn segment_size_is_limited() {
    for bad in [0, 4096, (8 << 20) - 4096, (8 << 20) + 1, (2 << 30) + 4096, u64::MAX] {
        assert!(LogOptions::new(GroupId(0), bad).is_err(), "{bad}");
    }
    assert!(LogOptions::new(GroupId(0), 8 << 20).is_ok() && LogOptions::new(GroupId(0), 2 << 30).is_ok());
}

#[test]
fn hot_tail_trims_up_to_its_limit() {
    let first = first_entry();
    let entries = run_after(&first, 1, 10, 100);
    let len = entries[0].len_bytes() as u64;
    let mut tail = HotTail::new(LogIndex(1), 3 * len);
    assert_eq!((tail.first_index(), tail.last_index(), tail.is_empty()), (LogIndex(2), LogIndex(1), true));
    entries.iter().for_each(|entry| tail.push(entry.clone()));
    assert_eq!((tail.last_index(), tail.bytes()), (LogIndex(11), 10 * len));
    tail.trim(LogIndex(4));
    assert_eq!((tail.first_index(), tail.bytes()), (LogIndex(4), 8 * len));
    tail.trim(LogIndex(100));
    assert_eq!((tail.first_index(), tail.bytes()), (LogIndex(9), 3 * len));
    assert_eq!((tail.get(LogIndex(8)), tail.get(LogIndex(9))), (None, Some(&entries[7])));
    let got: Vec<_> = tail.range(LogIndex(1), LogIndex(10)).cloned().collect();
    assert_eq!(got, entries[7..9]);
    assert_eq!(tail.range(LogIndex(12), LogIndex(20)).count(), 0);
    assert_eq!(tail.range(LogIndex(10), LogIndex(9)).count(), 0);
    tail.truncate_from(LogIndex(11));
    assert_eq!((tail.last_index(), tail.bytes()), (LogIndex(10), 2 * len));
    tail.truncate_from(LogIndex(5));
    assert_eq!((tail.first_index(), tail.last_index(), tail.bytes()), (LogIndex(5), LogIndex(4), 0));
}

#[test]
fn invalid_committed_entry_stops_the_start() {
    let options = options(ENTRIES_POSITION + (64 << 10));
    let disk = SimDisk::new(1);
    format_here(&disk, dir(), &options);
    let (mut store, ..) = open(disk.clone(), dir(), options).unwrap();
    // Intact entries of a producer that was never opened.
    for entry in run_after(&first_entry(), 1, 2, 100) {
        store.append(entry).unwrap();
    }
    store.flush().unwrap();
    store.set_commit_hint(LogIndex(3));
    store.write_hard_state(&StoredHardState { term: Term(1), ..StoredHardState::default() }).unwrap();
    store.close().unwrap();
    drop(store);
    let Err(BootError::Unusable(what)) = boot(disk, dir(), options) else { panic!("the start must fail") };
    assert!(what.contains("the entry at") && what.contains("invalid event of producer"), "{what}");
}

#[test]
fn format_syncs_each_directory_with_a_new_name() {
    let operations = |data_dir: &str| {
        let disk = SimDisk::new(1);
        disk.create_dir_all(std::path::Path::new("/")).unwrap();
        format_here(&disk, std::path::Path::new(data_dir), &options(32 << 10));
        disk.operations()
    };
    assert_eq!(operations("/a/b/node"), operations("/node") + 2);
    assert_eq!(operations("node"), operations("/node"), "the parent of a relative path is `.`");
}

/// Two events that a leader wrote at this time.
fn entry_at(last: &Entry, timestamp_unix_ns: u64) -> Entry {
    let entry = entry_after(last, 1, 2, 3000);
    let events = entry.events().unwrap();
    let mut batch = BatchAccumulator::new(BatchLimits::default());
    for (_, event) in &events {
        batch.push(0, events.producers().get(0).unwrap(), event.encoded).unwrap();
    }
    batch.seal(&SealContext { timestamp_unix_ns, ..context_after(Some(last), 1) })
}

#[test]
fn reader_finds_the_first_event_of_a_time() {
    let (_, mut store, mut log) = fresh(options(ENTRIES_POSITION + (64 << 10)));
    (1..=40).for_each(|time| log.push(entry_at(&log[time - 1], 10 * time as u64)));
    append_all(&mut store, &log[1..]);
    store.write_staged().unwrap();
    let mut reader = reader_of(&mut store);
    let mut find = |unix_ns, upto| {
        let entry = reader.read_from_time(Offset::ZERO, unix_ns, LogIndex(upto)).unwrap();
        entry.map(|entry| (entry.index().0, entry.header().timestamp_unix_ns))
    };
    for time in 1..=40 {
        for unix_ns in [10 * time - 9, 10 * time] {
            assert_eq!(find(unix_ns, 41), Some((time + 1, 10 * time)), "at {unix_ns}");
        }
    }
    let first = Some((2, 10));
    let twentieth = Some((20, 190));
    assert_eq!([find(0, 41), find(401, 41), find(200, 20), find(190, 20)], [first, None, None, twentieth]);
}
