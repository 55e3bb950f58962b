//! Tests of damage below the watermark: all of it is found, and repairs restore exactly the lost entries.

use std::assert_matches;

use tercet::base::ids::LogIndex;
use tercet::base::prng::Prng;
use tercet::entry::Entry;
use tercet::log::layout::{ENTRIES_POSITION, Slot};
use tercet::log::{Held, LogError, LogOptions, LogRepair, LostRun, Mismatch, check_copy, lost_runs, verify};
use tercet_lab::sim::disk::{Fault, SimDisk};

use super::fixture::{
    dir, entry_of_bodies, first_entry, format_here, open, options, run_after, segment_path,
};

/// A closed log with several segments.
struct TestLog {
    disk: SimDisk,
    options: LogOptions,
    log: Vec<Entry>,
    /// Segment and position of each entry.
    positions: Vec<(u64, u64)>,
}

impl TestLog {
    fn new(seed: u64) -> Self {
        let mut log = vec![first_entry()];
        for round in 0..12 {
            // Entries of several sizes and terms.
            log.extend(run_after(log.last().unwrap(), 1 + round / 5, 4, 100 + 400 * (round as usize % 4)));
        }
        Self::of(seed, log)
    }

    fn of(seed: u64, log: Vec<Entry>) -> Self {
        let options = options(ENTRIES_POSITION + 16_384);
        let disk = SimDisk::new(seed);
        format_here(&disk, dir(), &options);
        let (mut store, ..) = open(disk.clone(), dir(), options).unwrap();
        for entry in &log[1..] {
            store.append(entry.clone()).unwrap();
        }
        store.flush().unwrap();
        store.close().unwrap();
        drop(store);
        let mut positions = Vec::new();
        let report = verify(&disk, dir(), &options, &mut |_, _| {}).unwrap();
        assert!(report.segments.len() > 3, "{} segments", report.segments.len());
        for segment in &report.segments {
            let mut position = ENTRIES_POSITION;
            for index in segment.base_index.0..=segment.last_index.0 {
                positions.push((segment.seq, position));
                position += log[index as usize - 1].len_bytes() as u64;
            }
        }
        assert_eq!(positions.len(), log.len());
        Self { disk, options, log, positions }
    }

    fn damage(&self, index: u64, byte: u64) {
        let (segment, position) = self.positions[index as usize - 1];
        self.disk.flip_bit(&segment_path(segment), position + byte, 2);
    }

    fn runs(&self) -> Vec<LostRun> {
        lost_runs(&self.disk, dir(), &self.options).unwrap()
    }

    fn ranges(&self) -> Vec<(u64, u64)> {
        self.runs().iter().map(|run| (run.first.0, run.last.0)).collect()
    }

    fn copy_of(&self, run: &LostRun) -> Vec<Entry> {
        self.log[run.first.0 as usize - 1..run.last.0 as usize].to_vec()
    }

    fn open_repair(&self) -> LogRepair<SimDisk> {
        LogRepair::open(self.disk.clone(), dir(), self.options).unwrap()
    }

    fn repair_all(&self) -> Result<usize, LogError> {
        let mut log_repair = self.open_repair();
        let copies: Vec<Vec<Entry>> = log_repair.runs().iter().map(|run| self.copy_of(run)).collect();
        log_repair.repair(&copies).map(|files| files.len())
    }

    /// Repairs as a node does: extends a run when its copy does not fit.
    fn repair_widening(&self) -> usize {
        let mut log_repair = self.open_repair();
        let mut repaired = 0;
        while !log_repair.runs().is_empty() {
            while !log_repair.fits(0, &self.copy_of(&log_repair.runs()[0])) {
                assert!(log_repair.widen(0), "{}", log_repair.runs()[0]);
            }
            let copy = self.copy_of(&log_repair.runs()[0]);
            repaired += log_repair.repair(std::slice::from_ref(&copy)).unwrap().len();
        }
        repaired
    }

    fn assert_intact(&self) {
        let (_, recovered, seen) = open(self.disk.clone(), dir(), self.options).unwrap();
        assert_eq!(seen, self.log);
        assert_eq!(recovered.report.cut, None);
    }
}

#[test]
fn intact_log_has_no_lost_runs() {
    let test_log = TestLog::new(1);
    assert_eq!(test_log.runs(), []);
    test_log.assert_intact();
}

#[test]
fn every_damaged_byte_is_found() {
    let test_log = TestLog::new(2);
    let index = 23;
    let len = test_log.log[index as usize - 1].len_bytes() as u64;
    for byte in (0..len).step_by(7).chain([len - 1]) {
        test_log.damage(index, byte);
        let runs = test_log.runs();
        assert_eq!(test_log.ranges(), [(index, index)], "byte {byte}");
        assert_eq!(check_copy(&runs[0], &test_log.copy_of(&runs[0])), Ok(()));
        // Flip the bit back.
        test_log.damage(index, byte);
    }
    assert_eq!(test_log.runs(), []);
}

#[test]
fn damage_at_segment_borders_is_found() {
    let test_log = TestLog::new(3);
    let second = test_log.positions.iter().position(|(segment, _)| *segment == 2).unwrap() as u64 + 1;
    let last = test_log.log.len() as u64;
    for index in [second - 1, second, second + 4, second + 5, last - 1, last] {
        // Damages the header, so the entry's length is unknown.
        test_log.damage(index, 20);
    }
    let expected = [(second - 1, second - 1), (second, second), (second + 4, second + 5), (last - 1, last)];
    assert_eq!(test_log.ranges(), expected);
    assert!(matches!(open(test_log.disk.clone(), dir(), test_log.options), Err(LogError::Corrupt(_))));
    assert_eq!(test_log.repair_all().unwrap(), 3);
    test_log.assert_intact();
}

#[test]
fn unreadable_sector_is_repaired() {
    let test_log = TestLog::new(4);
    let (segment, position) = test_log.positions[30];
    let path = segment_path(segment);
    test_log.disk.fail_reads(&path, position + 64..position + 65);
    assert_eq!(test_log.ranges(), [(31, 31)]);
    // The new file is on other sectors.
    assert_eq!(test_log.repair_all().unwrap(), 1);
    test_log.disk.heal();
    test_log.assert_intact();
}

/// Entry 12 has an event that contains a copy of entry 15. Its segment continues at least up to entry 20.
fn with_a_stray_entry(seed: u64) -> TestLog {
    let mut log = vec![first_entry()];
    log.extend(run_after(&log[0], 1, 10, 40));
    let stray = run_after(&log[10], 1, 4, 41).pop().unwrap();
    assert_eq!(stray.index(), LogIndex(15));
    // A copy at each alignment.
    let body: Vec<u8> = (0..8).flat_map(|_| [stray.bytes(), &[0]].concat()).collect();
    log.push(entry_of_bodies(&log[10], 1, &[body]));
    log.extend(run_after(&log[11], 1, 160, 100));
    let test_log = TestLog::of(seed, log);
    assert_eq!(test_log.positions[10].0, test_log.positions[19].0, "all in one segment");
    test_log
}

#[test]
fn event_bytes_are_not_taken_for_entries() {
    let test_log = with_a_stray_entry(5);
    test_log.damage(12, test_log.log[11].len_bytes() as u64 - 20);
    assert_eq!(test_log.ranges(), [(12, 12)]);
    test_log.repair_all().unwrap();
    test_log.assert_intact();
}

#[test]
fn stray_entry_widens_the_run() {
    let test_log = with_a_stray_entry(6);
    test_log.damage(12, 20);
    let mut log_repair = test_log.open_repair();
    assert_eq!((log_repair.runs()[0].first, log_repair.runs()[0].last), (LogIndex(12), LogIndex(14)));
    let copy = test_log.copy_of(&log_repair.runs()[0]);
    assert_eq!(
        check_copy(&log_repair.runs()[0], &copy),
        Err(Mismatch::End),
        "the copy of entry 15 does not follow it"
    );
    assert!(log_repair.widen(0));
    let copies: Vec<Vec<Entry>> = log_repair.runs().iter().map(|run| test_log.copy_of(run)).collect();
    log_repair.repair(&copies).unwrap();
    drop(log_repair);
    test_log.assert_intact();
}

#[test]
fn misplaced_entry_widens_the_run() {
    let test_log = TestLog::new(8);
    let of_one_segment = |first: &usize| test_log.positions[*first].0 == test_log.positions[*first + 4].0;
    let first = (1..test_log.positions.len() - 5).find(of_one_segment).unwrap();
    let (segment, position) = test_log.positions[first];
    // A misdirected write: an intact later entry of the same log, shortly after the start of the first one.
    test_log.disk.poke(&segment_path(segment), position, &[0xa5; 8]);
    test_log.disk.poke(&segment_path(segment), position + 8, test_log.log[first + 3].bytes());
    let mut log_repair = test_log.open_repair();
    let run = log_repair.runs()[0].clone();
    assert_eq!((run.first.0, run.last.0), (first as u64 + 1, first as u64 + 3), "{run}");
    assert_eq!(
        check_copy(&run, &test_log.copy_of(&run)),
        Err(Mismatch::End),
        "the chain value fits, but the length does not"
    );
    assert!(!log_repair.fits(0, &test_log.copy_of(&run)));
    assert!(log_repair.widen(0));
    while !log_repair.fits(0, &test_log.copy_of(&log_repair.runs()[0])) {
        assert!(log_repair.widen(0), "{}", log_repair.runs()[0]);
    }
    drop(log_repair);
    assert!(test_log.repair_widening() > 0);
    test_log.assert_intact();
}

#[test]
fn run_is_not_widened_past_its_segment() {
    let test_log = TestLog::new(7);
    test_log.damage(20, 20);
    let mut log_repair = test_log.open_repair();
    let segment = test_log.positions[19].0;
    let last = test_log.positions.iter().rposition(|place| place.0 == segment).unwrap() as u64 + 1;
    assert!(log_repair.widen(0));
    assert_eq!(log_repair.runs()[0].last, LogIndex(last));
    assert_eq!(check_copy(&log_repair.runs()[0], &test_log.copy_of(&log_repair.runs()[0])), Ok(()));
    assert!(!log_repair.widen(0));
}

#[test]
fn segment_with_foreign_end_is_lost_from_damage() {
    let test_log = with_a_stray_entry(8);
    // The copy of entry 15 and the entries after it form another log up to the last index of the segment.
    let (segment, position) = test_log.positions[11];
    let last = test_log.positions.iter().rposition(|place| place.0 == segment).unwrap() as u64 + 1;
    let other = run_after(&test_log.log[10], 1, last as usize - 11, 100);
    let bytes: Vec<u8> = other[3..].iter().flat_map(|entry| entry.bytes().to_vec()).collect();
    test_log.disk.poke(&segment_path(segment), position, &[7; 8]);
    test_log.disk.poke(&segment_path(segment), position + 8, &bytes);
    assert_eq!(test_log.ranges(), [(12, last)]);
    test_log.repair_all().unwrap();
    test_log.assert_intact();
}

#[test]
fn wrong_copies_are_rejected() {
    let test_log = TestLog::new(6);
    test_log.damage(20, 100);
    test_log.damage(21, 100);
    let runs = test_log.runs();
    let run = &runs[0];
    let right = test_log.copy_of(&runs[0]);
    assert_eq!((run.first, run.last), (LogIndex(20), LogIndex(21)));
    assert_eq!(check_copy(run, &right), Ok(()));
    assert_eq!(check_copy(run, &right[..1]), Err(Mismatch::Range));
    assert_eq!(check_copy(run, &right[1..]), Err(Mismatch::Range));
    assert_eq!(check_copy(run, &test_log.log[19..22]), Err(Mismatch::Range));
    assert_eq!(check_copy(run, &[right[0].clone(), right[0].clone()]), Err(Mismatch::Range));
    // From another leader: the same indexes, but other contents.
    let other = run_after(&test_log.log[18], 9, 2, 333);
    assert_eq!(check_copy(run, &other), Err(Mismatch::End));
    let elsewhere = run_after(&run_after(&test_log.log[17], 9, 1, 50)[0], 9, 2, 333);
    assert_eq!(check_copy(run, &elsewhere), Err(Mismatch::Chain));
}

#[test]
fn random_damage_is_repaired_exactly() {
    for seed in 0..60 {
        let test_log = TestLog::new(100 + seed);
        let mut prng = Prng::new(seed);
        let before: Vec<Vec<u8>> =
            test_log.disk.files().iter().map(|path| test_log.disk.bytes(path)).collect();
        for _ in 0..1 + prng.below(12) {
            let index = 1 + prng.below(test_log.log.len() as u64);
            test_log.damage(index, prng.below(test_log.log[index as usize - 1].len_bytes() as u64));
        }
        let lost: u64 = test_log.runs().iter().map(|run| run.last.0 - run.first.0 + 1).sum();
        assert!(lost <= 12, "seed {seed}: {lost} entries for at most 12 flipped bits");
        test_log.repair_all().unwrap();
        let after: Vec<Vec<u8>> =
            test_log.disk.files().iter().map(|path| test_log.disk.bytes(path)).collect();
        assert!(before == after, "seed {seed}");
        test_log.assert_intact();
    }
}

#[test]
fn crash_during_repair_is_safe() {
    for nth in 1.. {
        let test_log = TestLog::new(200 + nth);
        test_log.damage(9, 90);
        test_log.damage(30, 20);
        test_log.disk.plan(nth, Fault::Crash);
        let done =
            LogRepair::open(test_log.disk.clone(), dir(), test_log.options).and_then(|mut log_repair| {
                let copies: Vec<Vec<Entry>> =
                    log_repair.runs().iter().map(|run| test_log.copy_of(run)).collect();
                log_repair.repair(&copies)
            });
        test_log.disk.restart();
        test_log.disk.heal();
        if done.is_ok() {
            test_log.assert_intact();
            assert!(nth > 10, "the crash came too early to prove anything");
            return;
        }
        test_log.repair_all().unwrap();
        test_log.assert_intact();
    }
}

#[test]
fn files_are_repaired_one_by_one() {
    let test_log = TestLog::new(9);
    for index in [5, 6, 20, 40] {
        test_log.damage(index, 20);
    }
    let mut log_repair = test_log.open_repair();
    assert_eq!(log_repair.runs().len(), 3);
    let first = test_log.copy_of(&log_repair.runs()[0]);
    log_repair.repair(&[first]).unwrap();
    let left: Vec<u64> = log_repair.runs().iter().map(|run| run.first.0).collect();
    assert_eq!(left, [20, 40]);
}

#[test]
fn intact_entries_are_readable_around_lost_ones() {
    let test_log = TestLog::new(10);
    for index in [1, 7, 8, 30] {
        test_log.damage(index, 20);
    }
    let log_repair = test_log.open_repair();
    let last = test_log.log.len() as u64;
    assert_eq!(log_repair.last_index(), LogIndex(last));
    let mut next = 1;
    let mut lost = Vec::new();
    while next <= last {
        match log_repair.read(LogIndex(next), LogIndex(last), 2000).unwrap() {
            Held::Entries(entries) => {
                for entry in entries {
                    assert_eq!(entry, test_log.log[next as usize - 1]);
                    next += 1;
                }
            }
            Held::Lost(until) => {
                lost.extend(next..=until.0);
                next = until.0 + 1;
            }
            Held::Unknown => panic!("entry {next} is below the watermark"),
        }
    }
    assert_eq!(lost, [1, 7, 8, 30]);
    assert_matches!(log_repair.read(LogIndex(last + 1), LogIndex(last + 9), 1), Ok(Held::Unknown));
    assert_matches!(log_repair.read(LogIndex(7), LogIndex(7), 1), Ok(Held::Lost(LogIndex(7))));
}

#[test]
fn uncommitted_run_is_cut_in_a_new_segment() {
    for (index, kept) in [(40, 0), (40, 3), (20, 0), (49, 0)] {
        let test_log = TestLog::new(300 + index + kept);
        test_log.damage(index, 20);
        let mut log_repair = test_log.open_repair();
        // The entries of another leader.
        let prefix = run_after(&test_log.log[index as usize - 2], 7, kept as usize, 90);
        log_repair.cut(&prefix).unwrap();
        assert_eq!(log_repair.runs(), []);
        assert_eq!(log_repair.last_index(), LogIndex(index - 1 + kept));
        drop(log_repair);
        let expected: Vec<Entry> =
            test_log.log[..index as usize - 1].iter().chain(&prefix).cloned().collect();
        let (mut store, recovered, seen) = open(test_log.disk.clone(), dir(), test_log.options).unwrap();
        assert_eq!(seen, expected);
        assert!(
            recovered.hard_state.term >= recovered.last.term,
            "the hard state has an older term than the log"
        );
        let more = run_after(expected.last().unwrap(), 8, 40, 300);
        more.iter().for_each(|entry| store.append(entry.clone()).unwrap());
        store.flush().unwrap();
        store.close().unwrap();
        drop(store);
        let (_, recovered, seen) = open(test_log.disk.clone(), dir(), test_log.options).unwrap();
        assert_eq!((seen, recovered.report.cut), ([expected, more].concat(), None));
    }
}

#[test]
fn crash_during_cut_is_safe() {
    for nth in 1.. {
        let test_log = TestLog::new(400 + nth);
        test_log.damage(30, 20);
        let prefix = run_after(&test_log.log[28], 7, 2, 90);
        test_log.disk.plan(nth, Fault::Crash);
        let done = LogRepair::open(test_log.disk.clone(), dir(), test_log.options)
            .and_then(|mut log_repair| log_repair.cut(&prefix).map(|_| ()));
        test_log.disk.restart();
        test_log.disk.heal();
        let left = test_log.ranges();
        if done.is_err() && !left.is_empty() {
            assert_eq!(left, [(30, 30)]);
            test_log.open_repair().cut(&prefix).unwrap();
        }
        let (_, _, seen) = open(test_log.disk.clone(), dir(), test_log.options).unwrap();
        assert_eq!(seen, [&test_log.log[..29], &prefix].concat());
        if done.is_ok() {
            assert!(nth > 5, "the crash came too early to prove anything");
            return;
        }
    }
}

#[test]
fn damaged_header_is_rebuilt_from_neighbours() {
    let segments = TestLog::new(500).positions.last().unwrap().0;
    assert!(segments > 4);
    for segment in 1..=segments {
        let test_log = TestLog::new(500 + segment);
        let path = segment_path(segment);
        let before = test_log.disk.bytes(&path);
        // A byte in every field of the header.
        for byte in [0, 8, 12, 20, 32, 40, 48, 56, 64, 72, 80, 92] {
            test_log.disk.flip_bit(&path, byte, 3);
            assert!(
                open(test_log.disk.clone(), dir(), test_log.options).is_err(),
                "segment {segment}, byte {byte}"
            );
            let log_repair = test_log.open_repair();
            assert_eq!((log_repair.rebuilt(), log_repair.runs()), (&[path.clone()][..], &[][..]));
            drop(log_repair);
            let after = test_log.disk.bytes(&path);
            assert!(before == after, "segment {segment}, byte {byte}");
        }
        test_log.assert_intact();
    }
}

#[test]
fn lost_watermarks_are_rebuilt_except_the_last() {
    let segments = TestLog::new(600).positions.last().unwrap().0;
    for segment in 1..=segments {
        let test_log = TestLog::new(600 + segment);
        let path = segment_path(segment);
        test_log.disk.flip_bit(&path, 4096 + 20, 3);
        test_log.disk.flip_bit(&path, 8192 + 20, 3);
        let repaired = LogRepair::open(test_log.disk.clone(), dir(), test_log.options);
        if segment == segments {
            let Err(LogError::Corrupt(damage)) = repaired else {
                panic!("the end of the log is unknown, so it must not open")
            };
            assert_eq!((damage.file, damage.position), (path, 4096));
        } else {
            assert_eq!(repaired.unwrap().runs(), []);
            test_log.assert_intact();
        }
    }
}

#[test]
fn missing_middle_segment_is_fetched() {
    let segments = TestLog::new(700).positions.last().unwrap().0;
    for segment in 1..=segments {
        let test_log = TestLog::new(700 + segment);
        test_log.disk.remove_durably(&segment_path(segment));
        let repaired = LogRepair::open(test_log.disk.clone(), dir(), test_log.options);
        if segment == 1 || segment == segments {
            assert!(
                matches!(repaired, Err(LogError::MissingSegment { .. } | LogError::Corrupt(_))),
                "{segment}"
            );
            continue;
        }
        let mut log_repair = repaired.unwrap();
        let expected: Vec<u64> = (1..=test_log.log.len() as u64)
            .filter(|at| test_log.positions[*at as usize - 1].0 == segment)
            .collect();
        let run = &log_repair.runs()[0];
        assert_eq!((run.first.0, run.last.0), (expected[0], expected[expected.len() - 1]));
        let copy = test_log.copy_of(run);
        log_repair.repair(&[copy]).unwrap();
        drop(log_repair);
        test_log.assert_intact();
    }
}

#[test]
fn unnamed_missing_segment_is_repaired() {
    // Found by fuzzing: the copies did not fit into the file, so each scan found them lost again.
    let test_log = TestLog::new(6);
    // Neither slot has the seal, as after a crash before the segment was sealed.
    let first = test_log.disk.bytes(&segment_path(1));
    let read = |number| Slot::decode(&first[Slot::position_of(number) as usize..]).unwrap();
    for slot in [read(0), read(1)] {
        let unsealed = Slot { next_seq: None, ..slot };
        test_log.disk.poke(&segment_path(1), Slot::position_of(slot.number), &unsealed.encode());
    }
    test_log.disk.remove_durably(&segment_path(2));
    let runs = test_log.runs();
    assert_eq!(runs.len(), 1);
    let last = test_log.positions.iter().rposition(|(segment, _)| *segment == 2).unwrap() as u64 + 1;
    assert_eq!((runs[0].file.clone(), runs[0].last), (segment_path(1), LogIndex(last)));
    assert_eq!(test_log.repair_all().unwrap(), 1);
    assert_eq!(test_log.runs(), []);
    test_log.assert_intact();
}

#[test]
fn header_is_rebuilt_with_only_slot_zero() {
    // Found by fuzzing: after a new segment was started, only the slot with number 0 may be intact.
    let test_log = TestLog::new(6);
    let last = test_log.positions.last().unwrap().0;
    let bytes = test_log.disk.bytes(&segment_path(last));
    let slots = [0, 1].map(|at| Slot::decode(&bytes[Slot::position_of(at) as usize..]));
    let slot = slots.into_iter().flatten().max_by_key(|slot| slot.number).unwrap();
    test_log.disk.poke(&segment_path(last), Slot::position_of(0), &Slot { number: 0, ..slot }.encode());
    test_log.disk.poke(&segment_path(last), Slot::position_of(1), &[0; 64]);
    test_log.disk.flip_bit(&segment_path(last), 50, 3);
    assert_eq!(test_log.repair_all().unwrap(), 0, "no entry is lost");
    test_log.assert_intact();
}

#[test]
fn header_without_intact_neighbours_is_an_error() {
    let test_log = TestLog::new(800);
    // Damages the header, and the entry before it that would be needed to rebuild it.
    test_log.disk.flip_bit(&segment_path(3), 50, 3);
    let last = test_log.positions.iter().rposition(|place| place.0 == 2).unwrap() as u64 + 1;
    test_log.damage(last, 20);
    let before = test_log.disk.bytes(&segment_path(3));
    let repaired = LogRepair::open(test_log.disk.clone(), dir(), test_log.options);
    assert!(matches!(repaired, Err(LogError::Corrupt(damage)) if damage.file == segment_path(3)));
    assert!(before == test_log.disk.bytes(&segment_path(3)));
}
