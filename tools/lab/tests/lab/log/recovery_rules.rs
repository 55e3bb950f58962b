//! Tests every row of recovery's decision table on the simulated disk.

use std::assert_matches;
use std::collections::BTreeMap;
use std::path::PathBuf;

use tercet::base::checksum::crc32;
use tercet::base::ids::{ClusterId, EntryId, LogIndex, Term};
use tercet::entry::Entry;
use tercet::log::layout::{ENTRIES_POSITION, SegmentHeader, Slot};
use tercet::log::recovery_rules::{Found, Standing, Verdict, decide_entry};
use tercet::log::{IDLE_WATERMARK_NS, LogError, LogOptions, StoredHardState, verify};
use tercet::raft::TermRuns;
use tercet_lab::sim::disk::{Fault, SimDisk};

use super::fixture::{
    append_all, dir, entry_after, first_entry, format_here, open, options, run_after, segment_path,
    with_unknown_version,
};

/// Last index that the durable watermark covers. Later entries are unproven.
const WATERMARK: u64 = 5;
const LAST: u64 = 8;

/// The disk of a killed node: entries 1 to 8 in one segment, and the watermark at 5.
struct TestLog {
    disk: SimDisk,
    options: LogOptions,
    log: Vec<Entry>,
}

impl TestLog {
    fn new(seed: u64) -> Self {
        // The segment has almost no space after the last entry.
        let log = run_after(&first_entry(), 1, LAST as usize - 1, 700);
        let log: Vec<Entry> = std::iter::once(first_entry()).chain(log).collect();
        let used: u64 = log.iter().map(|entry| entry.len_bytes() as u64).sum();
        let options = options(ENTRIES_POSITION + used + 2048);
        let disk = SimDisk::new(seed);
        format_here(&disk, dir(), &options);
        let (mut store, ..) = open(disk.clone(), dir(), options).unwrap();
        append_all(&mut store, &log[1..WATERMARK as usize]);
        store.flush().unwrap();
        let _ = store.idle(1).unwrap();
        assert!(store.idle(1 + IDLE_WATERMARK_NS).unwrap().watermark_flushed);
        append_all(&mut store, &log[WATERMARK as usize..]);
        store.flush().unwrap();
        drop(store);
        disk.kill();
        Self { disk, options, log }
    }

    fn position(&self, index: u64) -> u64 {
        let before = self.log.iter().take(index as usize - 1).map(|entry| entry.len_bytes() as u64);
        ENTRIES_POSITION + before.sum::<u64>()
    }

    fn entry(&self, index: u64) -> &Entry {
        &self.log[index as usize - 1]
    }

    fn zero_from(&self, position: u64) {
        let zeros = vec![0; (self.options.segment_bytes() - position) as usize];
        self.disk.poke(&segment_path(1), position, &zeros);
    }

    /// Damages entry `index` so that recovery finds `found` there.
    fn damage(&self, found: Found, index: u64) {
        let path = segment_path(1);
        let position = self.position(index);
        let entry = self.entry(index);
        match found {
            Found::Whole => {}
            Found::Stale => {
                // Same index and size, but from another log.
                let other = entry_after(&first_entry(), 1, 2, 700);
                let mut log = vec![other];
                while log.last().unwrap().index() < entry.index() {
                    log.push(entry_after(log.last().unwrap(), 1, 2, 690));
                }
                self.disk.poke(&path, position, log.last().unwrap().bytes());
            }
            Found::DamagedBody => self.disk.flip_bit(&path, position + 200, 3),
            Found::DamagedHeader => self.disk.flip_bit(&path, position + 30, 3),
            Found::Hole => self.disk.poke(&path, position, &vec![0; entry.len_bytes()]),
            Found::Blank => self.zero_from(position),
            Found::EndOfFile | Found::Leftover => unreachable!("tested separately"),
            Found::Unreadable => self.disk.fail_reads(&path, position + 8..position + 9),
            Found::Unsupported => self.disk.poke(&path, position, &with_unknown_version(entry)),
        }
    }

    fn last_id(&self, index: u64) -> EntryId {
        self.entry(index).id()
    }
}

fn contents(disk: &SimDisk) -> BTreeMap<PathBuf, Vec<u8>> {
    disk.files().into_iter().map(|path| (path.clone(), disk.bytes(&path))).collect()
}

const FOUND: [Found; 8] = [
    Found::Whole,
    Found::Stale,
    Found::DamagedBody,
    Found::DamagedHeader,
    Found::Hole,
    Found::Blank,
    Found::Unreadable,
    Found::Unsupported,
];

#[test]
fn durable_entries_are_never_cut() {
    for found in FOUND.into_iter().chain([Found::EndOfFile, Found::Leftover]) {
        let verdict = decide_entry(Standing::Durable, found);
        assert!(!matches!(verdict, Verdict::Cut | Verdict::End), "{found:?}: {verdict:?}");
    }
}

#[test]
fn pitfall_61_damage_below_watermark_is_never_cut() {
    for found in FOUND.into_iter().filter(|found| *found != Found::Whole) {
        let test_log = TestLog::new(1);
        test_log.damage(found, 4);
        let before = contents(&test_log.disk);
        for attempt in 0..2 {
            match open(test_log.disk.clone(), dir(), test_log.options).map(|_| ()).unwrap_err() {
                LogError::Corrupt(corruption) => {
                    assert_ne!(found, Found::Unsupported);
                    assert_eq!(corruption.file, segment_path(1), "{found:?}");
                    assert_eq!(corruption.position, test_log.position(4), "{found:?}");
                    assert_eq!(corruption.first, LogIndex(4), "{found:?}");
                    assert_eq!(corruption.last, Some(LogIndex(WATERMARK)), "{found:?}");
                }
                LogError::Unknown { file, .. } => {
                    assert_eq!((found, file), (Found::Unsupported, segment_path(1)))
                }
                other => panic!("{found:?}, attempt {attempt}: {other}"),
            }
            assert_eq!(contents(&test_log.disk), before, "{found:?}: a file was changed");
        }
    }
}

#[test]
fn pitfall_60_damage_above_watermark_is_cut() {
    for found in FOUND {
        let test_log = TestLog::new(2);
        test_log.damage(found, 7);
        let opened = open(test_log.disk.clone(), dir(), test_log.options);
        // Last index, index of the unconfirmed tail, number of the active segment.
        let expected = match found {
            Found::Whole => (8, None, 1),
            Found::Stale | Found::DamagedBody | Found::DamagedHeader | Found::Hole => (6, Some(8), 2),
            Found::Blank => (6, None, 1),
            Found::Unreadable => {
                assert!(matches!(opened, Err(LogError::Corrupt(_))), "{found:?}");
                continue;
            }
            Found::Unsupported => {
                assert!(matches!(opened, Err(LogError::Unknown { .. })), "{found:?}");
                continue;
            }
            Found::EndOfFile | Found::Leftover => unreachable!(),
        };
        let (store, recovered, seen) = opened.unwrap();
        let (last, unconfirmed, seq) = expected;
        assert_eq!(recovered.last, test_log.last_id(last), "{found:?}");
        assert_eq!(seen, test_log.log[..last as usize], "{found:?}");
        assert_eq!(recovered.unconfirmed_tail, unconfirmed.map(|index| test_log.last_id(index)), "{found:?}");
        assert_eq!(recovered.hard_state.unconfirmed_tail, recovered.unconfirmed_tail);
        assert_eq!(recovered.report.cut.is_some(), seq == 2, "{found:?}");
        assert_eq!(test_log.disk.files().contains(&segment_path(2)), seq == 2, "{found:?}");
        assert_eq!(store.flushed_index(), LogIndex(last));
    }
}

#[test]
fn damaged_last_entry_is_the_unconfirmed_tail() {
    let test_log = TestLog::new(3);
    test_log.disk.flip_bit(&segment_path(1), test_log.position(8) + 200, 0);
    let (_, recovered, _) = open(test_log.disk.clone(), dir(), test_log.options).unwrap();
    assert_eq!(
        (recovered.last, recovered.unconfirmed_tail),
        (test_log.last_id(7), Some(test_log.last_id(8)))
    );
    // Without an intact header the lost entry is unknown.
    let test_log = TestLog::new(3);
    test_log.disk.flip_bit(&segment_path(1), test_log.position(8) + 20, 0);
    let (_, recovered, _) = open(test_log.disk.clone(), dir(), test_log.options).unwrap();
    assert_eq!((recovered.last, recovered.unconfirmed_tail), (test_log.last_id(7), None));
}

#[test]
fn pitfall_59_torn_tail_never_returns() {
    let test_log = TestLog::new(4);
    test_log.damage(Found::DamagedBody, 7);
    let (mut store, ..) = open(test_log.disk.clone(), dir(), test_log.options).unwrap();
    // Entry 7 is appended again. If it were written in place, the old entry 8 after it would fit again.
    store.append(test_log.entry(7).clone()).unwrap();
    store.flush().unwrap();
    drop(store);
    test_log.disk.flip_bit(&segment_path(1), test_log.position(7) + 200, 3);
    test_log.disk.restart();
    let (_, recovered, seen) = open(test_log.disk.clone(), dir(), test_log.options).unwrap();
    assert_eq!(recovered.last, test_log.last_id(7));
    assert_eq!(seen, test_log.log[..7]);
    // The unconfirmed tail stays in the hard state until Raft settles it.
    assert_eq!(recovered.unconfirmed_tail, Some(test_log.last_id(8)));
}

#[test]
fn reached_unconfirmed_tail_is_cleared() {
    let test_log = TestLog::new(5);
    test_log.damage(Found::DamagedBody, 7);
    let (mut store, ..) = open(test_log.disk.clone(), dir(), test_log.options).unwrap();
    append_all(&mut store, &test_log.log[6..]);
    store.flush().unwrap();
    drop(store);
    test_log.disk.kill();
    let (_, recovered, _) = open(test_log.disk.clone(), dir(), test_log.options).unwrap();
    assert_eq!((recovered.last, recovered.unconfirmed_tail), (test_log.last_id(8), None));
}

#[test]
fn append_to_full_segment_rolls() {
    for watermark in [LAST, LAST + 1] {
        let test_log = TestLog::new(6);
        // Fill the segment until too few bytes for a header are left.
        let room = test_log.options.segment_bytes()
            - test_log.position(LAST)
            - test_log.entry(LAST).len_bytes() as u64;
        let mut last = test_log.entry(LAST).clone();
        let body = (8..2000).find(|body| {
            let len = entry_after(&last, 1, 1, *body).len_bytes() as u64;
            len <= room && room - len < 80
        });
        let filler = entry_after(&last, 1, 1, body.unwrap());
        let (mut store, ..) = open(test_log.disk.clone(), dir(), test_log.options).unwrap();
        store.append(filler.clone()).unwrap();
        store.flush().unwrap();
        drop(store);
        last = filler;
        if watermark > LAST {
            // The watermark covers an entry that cannot fit.
            let slot = Slot {
                number: 100,
                flushed_index: LogIndex(LAST + 2),
                end_position: 0,
                chain: 0,
                commit_hint: LogIndex(0),
                next_seq: None,
                clean: false,
            };
            test_log.disk.poke(&segment_path(1), Slot::position_of(100), &slot.encode());
            test_log.disk.kill();
            assert!(matches!(
                open(test_log.disk.clone(), dir(), test_log.options),
                Err(LogError::Corrupt(_))
            ));
            continue;
        }
        test_log.disk.kill();
        let (mut store, recovered, _) = open(test_log.disk.clone(), dir(), test_log.options).unwrap();
        assert_eq!((recovered.last, recovered.report.cut), (last.id(), None));
        store.append(entry_after(&last, 1, 1, 10)).unwrap();
        assert_eq!(store.segment_count(), 2);
    }
}

#[test]
fn one_intact_watermark_slot_is_enough() {
    for (even, odd) in [(true, false), (false, true), (true, true)] {
        let test_log = TestLog::new(7);
        for (damage, number) in [(even, 0), (odd, 1)] {
            if damage {
                test_log.disk.flip_bit(&segment_path(1), Slot::position_of(number) + 20, 1);
            }
        }
        match open(test_log.disk.clone(), dir(), test_log.options) {
            Ok((_, recovered, _)) => {
                assert!(!(even && odd));
                assert_eq!((recovered.last, recovered.report.damaged_slots), (test_log.last_id(LAST), 1));
            }
            Err(LogError::Corrupt(corruption)) => {
                assert!(even && odd, "{corruption}");
                assert_eq!(corruption.position, 4096);
            }
            Err(other) => panic!("{other}"),
        }
    }
}

#[test]
fn watermark_mismatch_is_corruption() {
    let test_log = TestLog::new(8);
    let slot = Slot {
        number: 100,
        flushed_index: LogIndex(WATERMARK),
        end_position: test_log.position(WATERMARK + 1),
        chain: test_log.entry(WATERMARK).chain() ^ 1,
        commit_hint: LogIndex(0),
        next_seq: None,
        clean: false,
    };
    test_log.disk.poke(&segment_path(1), Slot::position_of(100), &slot.encode());
    assert!(matches!(open(test_log.disk.clone(), dir(), test_log.options), Err(LogError::Corrupt(_))));
}

fn good_header(test_log: &TestLog) -> SegmentHeader {
    match SegmentHeader::decode(&test_log.disk.bytes(&segment_path(1))) {
        tercet::log::layout::HeaderFound::Good(header) => header,
        other => panic!("{other:?}"),
    }
}

#[test]
fn every_header_decision() {
    type Damage = fn(&TestLog);
    let rows: [(&str, Damage); 6] = [
        ("damaged", |test_log| test_log.disk.flip_bit(&segment_path(1), 50, 0)),
        ("damaged version", |test_log| test_log.disk.poke(&segment_path(1), 8, &[2])),
        ("version", |test_log| {
            let mut bytes = good_header(test_log).encode();
            bytes[8] = 2;
            let crc = crc32(&bytes[..92]).to_le_bytes();
            bytes[92..].copy_from_slice(&crc);
            test_log.disk.poke(&segment_path(1), 0, &bytes);
        }),
        ("cluster", |test_log| {
            let header = SegmentHeader { cluster_id: ClusterId(9), ..good_header(test_log) };
            test_log.disk.poke(&segment_path(1), 0, &header.encode());
        }),
        ("number", |test_log| {
            let header = SegmentHeader { seq: 7, ..good_header(test_log) };
            test_log.disk.poke(&segment_path(1), 0, &header.encode());
        }),
        ("short", |test_log| {
            let header = SegmentHeader { segment_bytes: 1 << 30, ..good_header(test_log) };
            test_log.disk.poke(&segment_path(1), 0, &header.encode());
        }),
    ];
    for (row, damage) in rows {
        let test_log = TestLog::new(9);
        damage(&test_log);
        let before = contents(&test_log.disk);
        match open(test_log.disk.clone(), dir(), test_log.options).map(|_| ()).unwrap_err() {
            LogError::Corrupt(corruption) => {
                assert!(["damaged", "damaged version", "number", "short"].contains(&row), "{row}");
                assert_eq!((corruption.position, corruption.file), (0, segment_path(1)));
            }
            LogError::Unknown { .. } => assert_eq!(row, "version"),
            LogError::Foreign { what, .. } => assert_eq!((row, what), ("cluster", "cluster")),
            other => panic!("{row}: {other}"),
        }
        assert_eq!(contents(&test_log.disk), before, "{row}: a file was changed");
    }
}

/// A closed log with several segments.
fn rolled(seed: u64) -> (SimDisk, LogOptions, Vec<Entry>) {
    let options = options(ENTRIES_POSITION + 8192);
    let disk = SimDisk::new(seed);
    format_here(&disk, dir(), &options);
    let (mut store, ..) = open(disk.clone(), dir(), options).unwrap();
    let mut log = vec![first_entry()];
    log.extend(run_after(&log[0], 1, 20, 700));
    append_all(&mut store, &log[1..]);
    assert!(store.segment_count() >= 4);
    store.close().unwrap();
    drop(store);
    (disk, options, log)
}

#[test]
fn pitfall_62_missing_segment_stops_the_start() {
    let count =
        rolled(10).0.files().iter().filter(|path| path.to_string_lossy().contains("seg-")).count() as u64;
    for seq in 1..=count {
        let (disk, options, _) = rolled(10);
        disk.remove_durably(&segment_path(seq));
        match open(disk.clone(), dir(), options).map(|_| ()).unwrap_err() {
            LogError::MissingSegment { file, .. } => assert_eq!(file, segment_path(seq)),
            other => panic!("{seq}: {other}"),
        }
    }
}

/// One fault must not hide the other (found by fuzzing).
#[test]
fn pitfall_62_missing_segment_found_despite_damaged_seal() {
    let count =
        rolled(10).0.files().iter().filter(|path| path.to_string_lossy().contains("seg-")).count() as u64;
    for seq in 2..=count {
        for block in [0, 1] {
            let (disk, options, _) = rolled(10);
            disk.remove_durably(&segment_path(seq));
            disk.flip_bit(&segment_path(seq - 1), Slot::position_of(block) + 20, 1);
            match open(disk.clone(), dir(), options).map(|_| ()).unwrap_err() {
                LogError::MissingSegment { file, .. } => assert_eq!(file, segment_path(seq)),
                other => panic!("{seq}: {other}"),
            }
        }
    }
}

#[test]
fn next_start_restores_a_lost_seal() {
    for block in [0, 1] {
        let (disk, options, _) = rolled(10);
        disk.flip_bit(&segment_path(2), Slot::position_of(block) + 20, 1);
        drop(open(disk.clone(), dir(), options).unwrap());
        disk.kill();
        let bytes = disk.bytes(&segment_path(2));
        for number in [0, 1] {
            let slot = Slot::decode(&bytes[Slot::position_of(number) as usize..]);
            assert_eq!(slot.and_then(|slot| slot.next_seq), Some(3), "block {number}");
        }
    }
}

#[test]
fn pitfall_62_chain_gap_between_segments_is_corruption() {
    let (disk, options, _) = rolled(11);
    let other = rolled(11).0;
    // The header has the right number and base index, but another chain.
    let tercet::log::layout::HeaderFound::Good(header) =
        SegmentHeader::decode(&other.bytes(&segment_path(3)))
    else {
        panic!("no header")
    };
    disk.poke(&segment_path(3), 0, &SegmentHeader { base_chain: header.base_chain ^ 1, ..header }.encode());
    match open(disk.clone(), dir(), options).map(|_| ()).unwrap_err() {
        LogError::Corrupt(corruption) => assert_eq!(corruption.file, segment_path(3)),
        other => panic!("{other}"),
    }
}

#[test]
fn damage_in_complete_segment_is_corruption() {
    for seq in 1..=2 {
        let (disk, options, _) = rolled(12);
        disk.flip_bit(&segment_path(seq), ENTRIES_POSITION + 500, 0);
        match open(disk.clone(), dir(), options).map(|_| ()).unwrap_err() {
            LogError::Corrupt(corruption) => assert_eq!(corruption.file, segment_path(seq)),
            other => panic!("{other}"),
        }
    }
}

#[test]
fn damaged_hard_state_stops_the_start() {
    let test_log = TestLog::new(13);
    let path = dir().join("hard_state");
    test_log.disk.flip_bit(&path, 20, 0);
    drop(open(test_log.disk.clone(), dir(), test_log.options).unwrap());
    test_log.disk.flip_bit(&path, 4096 + 20, 0);
    assert!(matches!(open(test_log.disk.clone(), dir(), test_log.options), Err(LogError::HardState { .. })));
}

#[test]
fn pitfall_55_failed_sync_is_final() {
    let test_log = TestLog::new(14);
    let (mut store, ..) = open(test_log.disk.clone(), dir(), test_log.options).unwrap();
    let next = entry_after(test_log.entry(LAST), 1, 1, 10);
    store.append(next.clone()).unwrap();
    test_log.disk.plan(2, Fault::Io);
    assert!(store.flush().is_err());
    assert_matches!(store.flush(), Err(LogError::Poisoned(_)));
    assert_matches!(store.append(entry_after(&next, 1, 1, 10)), Err(LogError::Poisoned(_)));
    assert_matches!(store.close(), Err(LogError::Poisoned(_)));
}

#[test]
fn cached_writes_are_synced_before_recovery() {
    let test_log = TestLog::new(18);
    let (mut store, before, _) = open(test_log.disk.clone(), dir(), test_log.options).unwrap();
    let more = run_after(test_log.entry(LAST), 2, 1, 300);
    append_all(&mut store, &more);
    store.write_staged().unwrap();
    // The process dies between the write and the sync of the hard state.
    let voted = StoredHardState { term: Term(7), ..before.hard_state };
    test_log.disk.plan(2, Fault::Crash);
    assert!(store.write_hard_state(&voted).is_err());
    drop(store);
    test_log.disk.kill();
    for nth in 1.. {
        let mut finished = false;
        for seed in 0..20 {
            let copy = test_log.disk.snapshot(seed);
            copy.plan(nth, Fault::Crash);
            let first = open(copy.clone(), dir(), test_log.options).map(|(_, recovered, _)| recovered);
            copy.restart();
            copy.heal();
            let (_, second, seen) = open(copy, dir(), test_log.options).unwrap();
            assert!(seen.len() as u64 >= LAST);
            if let Ok(first) = first {
                // The second start must confirm everything that the first one reported.
                assert_eq!(
                    (first.last, &first.hard_state),
                    (second.last, &second.hard_state),
                    "step {nth}, seed {seed}"
                );
                assert_eq!(second.hard_state, voted);
                finished = true;
            }
        }
        if finished {
            break;
        }
    }
}

/// A log that needs every repair step: a torn write after a truncation whose cleanup was interrupted.
fn worst_case(seed: u64) -> (SimDisk, LogOptions, Vec<Entry>) {
    let (disk, options, mut log) = rolled(seed);
    let (mut store, ..) = open(disk.clone(), dir(), options).unwrap();
    let held: Vec<_> = store.catalog_changes().collect();
    store.truncate_from(LogIndex(9), 1).unwrap();
    log.truncate(8);
    let more = run_after(&log[7], 2, 3, 500);
    append_all(&mut store, &more);
    store.flush().unwrap();
    drop((store, held));
    disk.kill();
    let seq =
        disk.files().iter().filter_map(|p| p.file_name()).map(|n| n.to_string_lossy().into_owned()).max();
    let path = dir().join("group-0").join(seq.unwrap());
    let position = ENTRIES_POSITION + (more[0].len_bytes() + more[1].len_bytes()) as u64;
    disk.flip_bit(&path, position + 200, 0);
    log.extend_from_slice(&more[..2]);
    (disk, options, log)
}

#[test]
fn crash_during_recovery_is_safe() {
    let (disk, options, log) = worst_case(15);
    let (_, reference, seen) = open(disk.snapshot(1), dir(), options).unwrap();
    assert_eq!(seen, log);
    let terms: Vec<Term> = log.iter().map(Entry::term).collect();
    assert_eq!(reference.runs, TermRuns::from_terms(&terms));
    assert!(reference.unconfirmed_tail.is_some() && reference.report.superseded > 0);
    let mut steps = 0;
    for nth in 1.. {
        let mut finished = false;
        for seed in 0..6 {
            let copy = disk.snapshot(seed);
            copy.plan(nth, Fault::Crash);
            finished = open(copy.clone(), dir(), options).is_ok() && !copy.is_down();
            copy.restart();
            copy.heal();
            let (_, recovered, seen) = open(copy, dir(), options).unwrap();
            assert_eq!(seen, log, "crash at step {nth}, seed {seed}");
            assert_eq!(recovered.last, reference.last, "crash at step {nth}, seed {seed}");
            assert_eq!(recovered.last_chain, reference.last_chain);
            assert_eq!(recovered.runs, reference.runs);
            assert_eq!(recovered.hard_state, reference.hard_state, "crash at step {nth}, seed {seed}");
        }
        if finished {
            break;
        }
        steps = nth;
    }
    assert!(steps >= 10, "recovery had only {steps} steps");
}

#[test]
fn verify_matches_recovery_and_writes_nothing() {
    let test_log = TestLog::new(16);
    test_log.damage(Found::DamagedBody, 7);
    test_log.disk.set_read_only(true);
    let before = contents(&test_log.disk);
    let mut count = 0;
    let report = verify(&test_log.disk, dir(), &test_log.options, &mut |_, _| count += 1).unwrap();
    assert_eq!((count, report.last), (6, test_log.last_id(6)));
    let cut = report.recovery.cut.unwrap();
    assert_eq!((cut.position, cut.unconfirmed), (test_log.position(7), Some(test_log.last_id(8))));
    assert_eq!(contents(&test_log.disk), before);
    test_log.disk.heal();
    let (store, ..) = open(test_log.disk.clone(), dir(), test_log.options).unwrap();
    let error = verify(&test_log.disk, dir(), &test_log.options, &mut |_, _| ()).unwrap_err();
    assert_matches!(&error, LogError::Disk(e) if e.kind() == tercet::log::DiskErrorKind::Locked);
    drop(store);
    let test_log = TestLog::new(16);
    test_log.damage(Found::DamagedBody, 3);
    let error = verify(&test_log.disk, dir(), &test_log.options, &mut |_, _| ()).unwrap_err();
    assert!(error.to_string().contains(&format!("damaged at byte {}", test_log.position(3))), "{error}");
}

#[test]
fn pitfall_51_random_damage_never_panics() {
    let test_log = TestLog::new(17);
    let mut refused = 0;
    let mut shorter = 0;
    for seed in 0..400 {
        let copy = test_log.disk.snapshot(seed);
        let mut prng = tercet::base::prng::Prng::new(seed);
        let files = copy.files();
        let path = &files[prng.below(files.len() as u64) as usize];
        let len = copy.bytes(path).len() as u64;
        if len == 0 {
            continue;
        }
        let position = prng.below(len);
        let mut noise = vec![0; prng.between(1, 600).min(len - position) as usize];
        if prng.chance(700_000) {
            prng.fill(&mut noise);
        }
        copy.poke(path, position, &noise);
        let verified = verify(&copy, dir(), &test_log.options, &mut |_, _| ()).map(|report| report.last);
        match open(copy, dir(), test_log.options) {
            Ok((_, recovered, seen)) => {
                assert_eq!(seen, test_log.log[..seen.len()], "seed {seed}");
                assert_eq!(verified.unwrap(), recovered.last, "seed {seed}");
                shorter += usize::from(seen.len() < test_log.log.len());
            }
            Err(error) => {
                assert_eq!(verified.unwrap_err().to_string(), error.to_string(), "seed {seed}");
                refused += 1;
            }
        }
    }
    assert!(refused > 20 && shorter > 10, "{refused} refused, {shorter} shorter");
}
