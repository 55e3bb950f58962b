//! Tests with several disks or several power failures.

use tercet::base::ids::{LogIndex, NodeId, Term};
use tercet::log::layout::ENTRIES_POSITION;
use tercet::log::{LogError, StoredHardState};
use tercet_lab::sim::disk::{Fault, SimDisk};

use super::fixture::{append_all, dir, first_entry, format_here, open, options, run_after, segment_path};

#[test]
fn pitfall_56_new_files_survive_power_failure() {
    let options = options(ENTRIES_POSITION + 8192);
    let disk = SimDisk::new(1);
    format_here(&disk, dir(), &options);
    let recovers_to = |index: LogIndex, when: &str| {
        // Each seed keeps, loses or tears unsynced data and names differently.
        for seed in 0..40 {
            let copy = disk.snapshot(seed);
            copy.restart();
            match open(copy, dir(), options) {
                Ok((_, recovered, _)) => assert!(recovered.last.index >= index, "{when}, seed {seed}"),
                Err(error) => panic!("{when}, seed {seed}: {error}"),
            }
        }
    };
    recovers_to(LogIndex(1), "formatted");
    let (mut store, ..) = open(disk.clone(), dir(), options).unwrap();
    let mut last = first_entry();
    for entry in run_after(&last.clone(), 1, 16, 1000) {
        store.append(entry.clone()).unwrap();
        let flushed = store.flush().unwrap().last;
        assert_eq!(flushed, entry.index());
        recovers_to(flushed, "flushed");
        last = entry;
    }
    assert!(store.segment_count() > 3, "the test needs several segments");
    store.truncate_from(LogIndex(12), 1).unwrap();
    let kept = LogIndex(11);
    recovers_to(kept, "cut");
    assert!(last.index() > kept);
}

#[test]
fn pitfall_63_entry_damaged_everywhere_stops_all_nodes() {
    let options = options(1 << 20);
    let log = run_after(&first_entry(), 1, 12, 400);
    let position = ENTRIES_POSITION
        + first_entry().len_bytes() as u64
        + log[..2].iter().map(|entry| entry.len_bytes() as u64).sum::<u64>();
    // Entry 4 is below the watermark on all three nodes, and damaged differently on each.
    for (node, byte) in [(1, 10), (2, 120), (3, 300)] {
        let disk = SimDisk::new(node);
        format_here(&disk, dir(), &options);
        let (mut store, ..) = open(disk.clone(), dir(), options).unwrap();
        for entry in &log {
            store.append(entry.clone()).unwrap();
            store.flush().unwrap();
        }
        drop(store);
        disk.kill();
        disk.flip_bit(&segment_path(1), position + byte, 2);
        let before = disk.bytes(&segment_path(1));
        for _ in 0..2 {
            match open(disk.clone(), dir(), options).map(|_| ()).unwrap_err() {
                LogError::Corrupt(found) => {
                    assert_eq!((found.file, found.position), (segment_path(1), position), "node {node}");
                    assert_eq!(found.first, LogIndex(4), "node {node}");
                }
                other => panic!("node {node}: {other}"),
            }
        }
        assert_eq!(disk.bytes(&segment_path(1)), before, "node {node}: the file was changed");
    }
}

/// After a failed sync, the pages are clean, and the next start may still find them in the cache.
#[test]
fn pitfall_55_restart_makes_cached_entries_durable() {
    let options = options(1 << 20);
    let mut kept = 0;
    for seed in 0..40 {
        let disk = SimDisk::new(seed);
        format_here(&disk, dir(), &options);
        let (mut store, ..) = open(disk.clone(), dir(), options).unwrap();
        append_all(&mut store, &run_after(&first_entry(), 1, 3, 100));
        disk.plan(2, Fault::Io);
        assert!(store.flush().is_err());
        drop(store);
        disk.kill();
        // The first start may fail at any step too.
        for (nth, fault) in
            [(1, Fault::Io), (2, Fault::Full), (3, Fault::Io), (4, Fault::Io), (5, Fault::Full)]
        {
            disk.plan(nth, fault);
            let _ = open(disk.clone(), dir(), options).map(|_| ());
            disk.heal();
            disk.kill();
        }
        let (store, recovered, _) = open(disk.clone(), dir(), options).unwrap();
        kept += recovered.last.index.0 - 1;
        // From now on, the node may acknowledge these entries.
        drop(store);
        disk.restart();
        let (_, after, _) = open(disk, dir(), options).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        assert_eq!(after.last, recovered.last, "seed {seed}");
    }
    assert!(kept > 0, "the cache kept no entry, so nothing was tested");
}

#[test]
fn pitfall_2_restart_makes_cached_vote_durable() {
    let options = options(1 << 20);
    let voted =
        |term| StoredHardState { term: Term(term), voted_for: Some(NodeId(2)), ..StoredHardState::default() };
    let mut kept = 0;
    for seed in 0..40 {
        for nth in 1..=6 {
            let disk = SimDisk::new(seed);
            format_here(&disk, dir(), &options);
            let (mut store, ..) = open(disk.clone(), dir(), options).unwrap();
            store.write_hard_state(&voted(1)).unwrap();
            disk.plan(2, Fault::Io);
            assert!(store.write_hard_state(&voted(2)).is_err());
            drop(store);
            disk.kill();
            let (mut store, recovered, _) = open(disk.clone(), dir(), options).unwrap();
            // The node may answer with this vote. The next vote may be torn, but must not harm it.
            let before = recovered.hard_state.term;
            kept += u64::from(before == Term(2));
            disk.plan(nth, Fault::Crash);
            let _ = store.write_hard_state(&voted(3));
            drop(store);
            disk.restart();
            disk.heal();
            let (_, after, _) =
                open(disk, dir(), options).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            assert!(after.hard_state.term >= before, "seed {seed}, step {nth}: {:?}", after.hard_state);
        }
    }
    assert!(kept > 0, "the cache kept no vote, so nothing was tested");
}

#[test]
fn start_writes_only_entries_above_the_watermark() {
    let options = options(1 << 20);
    // Operations of a start after `flushes` flushes of one entry each.
    let operations_of_start = |flushes: usize, is_clean: bool| {
        let disk = SimDisk::new(1);
        format_here(&disk, dir(), &options);
        let (mut store, ..) = open(disk.clone(), dir(), options).unwrap();
        for entry in run_after(&first_entry(), 1, flushes, 100) {
            store.append(entry).unwrap();
            store.flush().unwrap();
        }
        if is_clean {
            store.close().unwrap();
        }
        drop(store);
        disk.kill();
        let before = disk.operations();
        open(disk.clone(), dir(), options).unwrap();
        disk.operations() - before
    };
    // The last flush wrote the watermark, which covers all others.
    assert_eq!(operations_of_start(49, false), operations_of_start(9, false));
    // The last entry, and the newest watermark.
    assert_eq!(operations_of_start(49, false), operations_of_start(49, true) + 2);
}

#[test]
fn errors_name_the_segment_after_a_roll() {
    let options = options(ENTRIES_POSITION + 8192);
    for prepares in [false, true] {
        let disk = SimDisk::new(1);
        format_here(&disk, dir(), &options);
        let (mut store, ..) = open(disk.clone(), dir(), options).unwrap();
        while prepares && store.prepare_slice().unwrap() {}
        let log = run_after(&first_entry(), 1, 4, 1000);
        append_all(&mut store, &log);
        assert_eq!(store.segment_count(), 2);
        disk.plan(2, Fault::Io);
        let error = store.flush().unwrap_err().to_string();
        assert!(error.contains(segment_path(2).to_str().unwrap()), "{error}");
    }
}
