//! The log writer over a failing disk.

use std::assert_matches;

use rustix::io::Errno;
use tercet::agent::Agent;
use tercet::agent::log_writer::LogWriter;
use tercet::agent::rings::commands::{LogCommand, LogEvent};
use tercet::agent::rings::control::{Control, Fatal};
use tercet::agent::rings::ring::WakeHandle;
use tercet::agent::rings::{BatcherRings, NodeRings, ReaderRings, make_rings};
use tercet::base::clock::NS_PER_S;
use tercet::base::ids::{LogIndex, Term};
use tercet::entry::{Durability, Entry};
use tercet::log::hard_state::boot_id_hash;
use tercet::log::{
    Borrower, CatalogChange, Disk, DiskErrorKind, LogStore, PREPARE_SLICE_BYTES, ReservePlan,
    StoredHardState, verify,
};
use tercet::metrics::Counters;
use tercet_lab::sim::disk::{Fault, SimDisk, SimFile};

use super::bench::{TestClock, batch_after, data_dir, first_entry, formatted, options};

const INLINE_BYTES_MAX: usize = 1_000;

struct Harness {
    disk: SimDisk,
    clock: TestClock,
    counters: Counters,
    writer: LogWriter<SimDisk, TestClock>,
    control: Control,
    batcher: BatcherRings,
    reader: ReaderRings<SimFile>,
    /// Whether the reader syncs for the log writer of a `memory` cluster.
    disk_hangs: bool,
    now_ns: u64,
}

impl Harness {
    fn new() -> Self {
        Self::of(Durability::Disk)
    }

    fn of(durability: Durability) -> Self {
        let disk = formatted(3);
        let store = LogStore::open(disk.clone(), data_dir(), options(), &mut |_, _| ()).unwrap().0;
        let counters = Counters::new();
        let control = Control::new();
        let rings: NodeRings<(), SimFile> = make_rings(&[], |_| WakeHandle::none(), &counters);
        let ends = rings.log_writer;
        let clock = TestClock::default();
        let writer = LogWriter::new(store, durability, clock.clone(), ends, control.clone(), &counters);
        let mut harness = Self {
            disk,
            clock,
            counters,
            writer,
            control,
            batcher: rings.batcher,
            reader: rings.reader,
            disk_hangs: false,
            now_ns: 0,
        };
        // Finishes the work of the start before the faults.
        (0..50).for_each(|_| drop(harness.turn()));
        harness
    }

    fn hand(&mut self, command: LogCommand) {
        assert!(self.batcher.to_writer.push(command).is_ok());
    }

    fn can_write_inline(&self) -> bool {
        self.writer.can_write_inline(INLINE_BYTES_MAX, self.now_ns)
    }

    /// Writes as the two threads of `shared` mode do. Returns whether `node` has written.
    fn write(&mut self, entry: Entry) -> bool {
        let report = progress(0, entry.index().0);
        self.hand(LogCommand::Append(entry));
        let is_single = self.can_write_inline();
        if is_single {
            self.writer.write_inline(INLINE_BYTES_MAX, self.now_ns);
            assert_eq!(self.batcher.from_writer.pop(), Some(report));
        } else {
            assert!(self.turn().contains(&report));
        }
        is_single
    }

    fn turn(&mut self) -> Vec<LogEvent> {
        self.now_ns += 10_000_000;
        while !self.disk_hangs
            && let Some(change) = self.reader.from_writer.pop()
        {
            if let CatalogChange::Sync(task) = change {
                task.run();
            }
        }
        self.writer.do_work(self.now_ns, &[]);
        std::iter::from_fn(|| self.batcher.from_writer.pop()).collect()
    }
}

fn progress(generation: u64, index: u64) -> LogEvent {
    LogEvent::Progress { generation, written: LogIndex(index), flushed: LogIndex(index) }
}

fn run_after_first(count: u64, term: u64) -> Vec<Entry> {
    run_of(count, term, 100)
}

/// A segment holds two of these entries.
fn large_run_after_first(count: u64, term: u64) -> Vec<Entry> {
    run_of(count, term, 400_000)
}

fn run_of(count: u64, term: u64, body_bytes: usize) -> Vec<Entry> {
    let mut log = vec![first_entry()];
    for sequence in 1..=count {
        log.push(batch_after(log.last().unwrap(), term, sequence, body_bytes));
    }
    log.split_off(1)
}

#[test]
fn pitfall_28_flush_reports_contain_the_generation() {
    let mut harness = Harness::new();
    let old = run_after_first(3, 1);
    let new = run_after_first(1, 2);
    old.into_iter().for_each(|entry| harness.hand(LogCommand::Append(entry)));
    assert_eq!(harness.turn(), [progress(0, 4)]);
    harness.hand(LogCommand::TruncateFrom { first_removed: LogIndex(2), generation: 1 });
    let mut reports = harness.turn();
    reports.retain(|event| !matches!(event, LogEvent::SegmentStarted(_)));
    assert!(
        reports.iter().all(|event| *event == progress(1, 1)),
        "removed entries must not be reported as flushed"
    );
    harness.hand(LogCommand::Append(new[0].clone()));
    assert_eq!(harness.turn(), [progress(1, 2)]);
}

#[test]
fn node_writes_only_single_awaited_entries() {
    let mut harness = Harness::new();
    let mut entries = run_after_first(4, 1).into_iter();
    let mut next = || entries.next().unwrap();
    assert!(!harness.can_write_inline());
    assert!(harness.write(next()));
    harness.hand(LogCommand::Append(next()));
    assert!(!harness.write(next()), "two entries");
    harness.hand(LogCommand::LimitSegmentAge(None));
    assert!(!harness.can_write_inline());
    harness.turn();
    harness.batcher.commit_tail.await_disk(false);
    assert!(!harness.write(next()), "a leader");
}

#[test]
fn node_writes_several_entries_without_a_flush() {
    let mut harness = Harness::of(Durability::Memory);
    // A leader writes itself too.
    harness.batcher.commit_tail.await_disk(false);
    let mut entries = run_after_first(20, 1).into_iter().map(LogCommand::Append);
    let vote = LogCommand::HardState { write_id: 1, state: StoredHardState::default() };
    entries.by_ref().take(2).chain([vote]).for_each(|command| harness.hand(command));
    assert!(harness.can_write_inline());
    assert!(harness.writer.write_inline(INLINE_BYTES_MAX, harness.now_ns), "the vote is left for log-writer");
    let written = LogEvent::Progress { generation: 0, written: LogIndex(3), flushed: LogIndex(1) };
    assert_eq!(harness.batcher.from_writer.pop(), Some(written));
    assert!(harness.turn().contains(&LogEvent::HardStateFlushed { write_id: 1 }));
    entries.for_each(|command| harness.hand(command));
    assert!(!harness.can_write_inline(), "too many bytes");
}

#[test]
fn node_writes_during_a_sync_until_it_hangs() {
    let mut harness = Harness::of(Durability::Memory);
    harness.disk_hangs = true;
    let mut by_node = Vec::new();
    for entry in run_after_first(200, 1) {
        harness.hand(LogCommand::Append(entry));
        let can_write = harness.can_write_inline();
        by_node.extend(harness.writer.store().is_syncing().then_some(can_write));
        if can_write {
            harness.writer.write_inline(INLINE_BYTES_MAX, harness.now_ns);
        }
        harness.turn();
    }
    by_node.dedup();
    assert_eq!(by_node, [true, false]);
    assert!(harness.writer.store().last().index < LogIndex(150), "log-writer waits too");
}

#[test]
fn node_leaves_new_segments_to_the_writer() {
    let mut harness = Harness::new();
    let mut entries = large_run_after_first(3, 1);
    (4..=7).for_each(|sequence| entries.push(batch_after(entries.last().unwrap(), 1, sequence, 100)));
    let by_node: Vec<bool> = entries.into_iter().map(|entry| harness.write(entry)).collect();
    // The new segment, the second slot of the seal, and the next file. Its zeros pause after this burst.
    assert_eq!(by_node, [true, true, false, false, false, true, true]);
}

#[test]
fn node_does_not_write_to_a_slow_disk() {
    let mut harness = Harness::new();
    let mut entries = run_after_first(200, 1).into_iter();
    let mut write = |step_ns| -> Vec<bool> {
        harness.clock.step_ns.set(step_ns);
        entries.by_ref().take(100).map(|entry| harness.write(entry)).collect()
    };
    let slow = write(NS_PER_S);
    let fast_again = write(0);
    assert!(slow[0] && slow[1] && !slow[10..].contains(&true), "{slow:?}");
    assert!(!fast_again[0] && !fast_again[50..].contains(&false), "{fast_again:?}");
}

#[test]
fn pitfall_55_failed_write_of_node_is_final() {
    let mut harness = Harness::new();
    let entries = run_after_first(2, 1);
    harness.disk.plan(2, Fault::Io);
    harness.hand(LogCommand::Append(entries[0].clone()));
    harness.writer.write_inline(INLINE_BYTES_MAX, harness.now_ns);
    assert_matches!(harness.control.fatal(), Some(Fatal::Disk(_)));
    harness.hand(LogCommand::Append(entries[1].clone()));
    assert!(!harness.can_write_inline());
    assert_eq!(harness.turn(), []);
}

#[test]
fn next_segment_gets_zeros_only_after_a_burst() {
    let mut harness = Harness::new();
    for entry in large_run_after_first(5, 1) {
        harness.hand(LogCommand::Append(entry));
        harness.turn();
    }
    let mut count_operations = |ms: u64| {
        let before = harness.disk.operations();
        (0..ms / 10).for_each(|_| drop(harness.turn()));
        harness.disk.operations() - before
    };
    count_operations(900);
    let slices = options().segment_bytes() / PREPARE_SLICE_BYTES;
    assert_eq!(count_operations(500), slices + 1, "all slices and their sync");
    assert_eq!(count_operations(2_000), 0);
}

#[test]
fn only_a_quick_disk_gets_zeros_under_load() {
    // Three times the limit, for a little over one segment.
    let is_paused = |step_ns| {
        let mut harness = Harness::new();
        harness.clock.step_ns.set(step_ns);
        for entry in run_of(300, 1, 4_000) {
            harness.hand(LogCommand::Append(entry));
            harness.turn();
        }
        assert_eq!(harness.writer.store().segment_count(), 2);
        (0..50).for_each(|_| drop(harness.turn()));
        let before = harness.disk.operations();
        (0..200).for_each(|_| drop(harness.turn()));
        harness.disk.operations() - before >= options().segment_bytes() / PREPARE_SLICE_BYTES
    };
    assert!(!is_paused(0));
    assert!(is_paused(NS_PER_S), "a slow disk");
}

#[test]
fn memory_cluster_writes_no_zeros() {
    let slices = options().segment_bytes() / PREPARE_SLICE_BYTES;
    let [disk, memory] = [Durability::Disk, Durability::Memory].map(|it| Harness::of(it).disk.operations());
    assert!(memory + slices <= disk, "{memory} and {disk} operations until the next segment is prepared");
}

#[test]
fn pitfall_55_header_of_a_new_segment_survives_a_failed_sync() {
    for nth in 1..=4 {
        let mut harness = Harness::new();
        for (number, entry) in (1..).zip(large_run_after_first(3, 1)) {
            if number == 3 {
                harness.disk.plan(nth, Fault::Io);
            }
            harness.hand(LogCommand::Append(entry));
            harness.turn();
        }
        assert!(harness.control.fatal().is_some());
        let disk = harness.disk.clone();
        drop(harness);
        drop(LogStore::open(disk.clone(), data_dir(), options(), &mut |_, _| ()).unwrap());
        disk.restart();
        verify(&disk, data_dir(), &options(), &mut |_, _| ()).unwrap();
    }
}

#[test]
fn clean_stop_records_what_is_committed() {
    let mut harness = Harness::new();
    run_after_first(2, 1).into_iter().for_each(|entry| harness.hand(LogCommand::Append(entry)));
    harness.turn();
    // The last entries are committed after the last write.
    harness.batcher.commit_tail.set_readable(3, 2);
    harness.writer.on_close();
    let Harness { disk, writer, .. } = harness;
    drop(writer);
    let report = verify(&disk, data_dir(), &options(), &mut |_, _| ()).unwrap();
    assert_eq!(report.commit_hint, LogIndex(3));
}

#[test]
fn pitfall_55_failed_flush_is_never_retried() {
    // Operation 1 writes the entries, operation 2 the watermark, and operation 3 flushes them. A flush without space counts as
    // failed, but a new start can work.
    for (nth, fault, code) in [(1, Fault::Io, 6), (2, Fault::Io, 6), (3, Fault::Io, 6), (3, Fault::Full, 2)] {
        let mut harness = Harness::new();
        let log = run_after_first(2, 1);
        harness.disk.plan(nth, fault);
        harness.hand(LogCommand::Append(log[0].clone()));
        assert_eq!(harness.turn(), [], "operation {nth}");
        let fatal = harness.control.fatal().expect("the node must stop");
        assert_eq!(fatal.exit_code(), code, "operation {nth}: {}", fatal.line());
        assert_eq!(fatal.line().starts_with("disk full: "), code == 2, "{}", fatal.line());
        assert!(harness.control.is_stopped());
        // The disk works again. A second fdatasync would succeed, although it never wrote the first one's pages.
        harness.disk.heal();
        let operations = harness.disk.operations();
        let state = StoredHardState { term: Term(9), ..StoredHardState::default() };
        harness.hand(LogCommand::Append(log[1].clone()));
        harness.hand(LogCommand::HardState { write_id: 1, state });
        for _ in 0..5 {
            assert_eq!(harness.turn(), [], "operation {nth}");
        }
        harness.writer.on_close();
        assert_eq!(harness.disk.operations(), operations, "the writer must not retry, even when it closes");
    }
}

#[test]
fn pitfall_2_unflushed_hard_state_is_never_reported() {
    for nth in 1..=2 {
        let mut harness = Harness::new();
        harness.disk.plan(nth, Fault::Io);
        let state = StoredHardState { term: Term(9), ..StoredHardState::default() };
        harness.hand(LogCommand::HardState { write_id: 1, state });
        assert_eq!(harness.turn(), []);
        assert_matches!(harness.control.fatal(), Some(Fatal::Disk(_)));
        harness.disk.heal();
        assert_eq!(harness.turn(), []);
    }
}

#[test]
fn pitfall_2_hard_state_is_durable_before_entries() {
    // The third entry needs a new segment, which flushes the first two while the writer still gathers entries.
    let log = large_run_after_first(3, 4);
    // After a power cut at any operation, the log has no entry of a term that the hard state does not know.
    let mut found = Vec::new();
    for nth in 1..=30 {
        let mut harness = Harness::new();
        let state = StoredHardState { term: Term(4), ..StoredHardState::default() };
        harness.hand(LogCommand::HardState { write_id: 1, state });
        log.iter().for_each(|entry| harness.hand(LogCommand::Append(entry.clone())));
        harness.disk.plan(nth, Fault::Crash);
        (0..4).for_each(|_| drop(harness.turn()));
        drop(harness.writer);
        harness.disk.restart();
        harness.disk.heal();
        let recovered =
            LogStore::open(harness.disk.clone(), data_dir(), options(), &mut |_, _| ()).unwrap().1;
        assert!(
            recovered.hard_state.term >= recovered.last.term,
            "crash at operation {nth}: hard state {:?}, log up to {:?}",
            recovered.hard_state.term,
            recovered.last
        );
        found.push((recovered.hard_state.term, recovered.last.index));
    }
    assert!(found.contains(&(Term(4), LogIndex(4))) && found.contains(&(Term(0), LogIndex(1))), "{found:?}");
}

#[test]
fn log_writer_waits_while_files_are_refused() {
    let fill = |disk: &SimDisk| disk.set_capacity(disk.allocated_bytes());
    writer_waits_while_files_are_refused(DiskErrorKind::Full, fill);
    let refuse = |errno| move |disk: &SimDisk| disk.refuse_files(Some(errno));
    writer_waits_while_files_are_refused(DiskErrorKind::TooManyOpenFiles, refuse(Errno::MFILE));
    writer_waits_while_files_are_refused(DiskErrorKind::PermissionDenied, refuse(Errno::ACCESS));
}

fn writer_waits_while_files_are_refused(kind: DiskErrorKind, refuse: impl Fn(&SimDisk)) {
    let mut harness = Harness::new();
    let refusal = |harness: &Harness| harness.counters.value("log_writer_refusal");
    refuse(&harness.disk);
    // There is space for two segments: the current one and the prepared one.
    let log = large_run_after_first(9, 1);
    for entry in &log {
        harness.hand(LogCommand::Append(entry.clone()));
    }
    let mut said: Vec<LogEvent> = (0..30).flat_map(|_| harness.turn()).collect();
    let reports =
        |said: &[LogEvent]| said.iter().filter(|event| matches!(event, LogEvent::Refusal(_))).count();
    assert_eq!((reports(&said), said.contains(&LogEvent::Refusal(Some(kind)))), (1, true), "{said:?}");
    let last = said.iter().rev().find_map(|event| match event {
        LogEvent::Progress { flushed, .. } => Some(flushed.0),
        _ => None,
    });
    assert!(
        last.is_some_and(|last| last > 1 && last < 10),
        "entries that fit must be reported as durable: {said:?}"
    );
    assert_eq!(harness.control.fatal(), None, "the node must continue");
    assert_eq!(refusal(&harness), Some(kind as u64));
    assert_eq!(harness.counters.value("log_writer_is_waiting"), Some(1));
    // The hard state waits behind the entries.
    let state = StoredHardState { term: Term(9), ..StoredHardState::default() };
    harness.hand(LogCommand::HardState { write_id: 1, state });
    assert_eq!((0..30).flat_map(|_| harness.turn()).count(), 0);

    harness.disk.heal();
    // Idle work begins a second after the hard state.
    said = (0..150).flat_map(|_| harness.turn()).collect();
    assert_eq!((reports(&said), said.contains(&LogEvent::Refusal(None))), (1, true), "{said:?}");
    assert!(
        said.contains(&progress(0, 10)) && said.contains(&LogEvent::HardStateFlushed { write_id: 1 }),
        "{said:?}"
    );
    assert_eq!(refusal(&harness), Some(0));
    assert_eq!(harness.counters.value("log_writer_is_waiting"), Some(0));
    harness.writer.on_close();
    assert_eq!(harness.control.fatal(), None);
    drop(harness.writer);
    let mut seen = vec![first_entry()];
    seen.extend(log);
    let mut found = Vec::new();
    LogStore::open(harness.disk.clone(), data_dir(), options(), &mut |view, _| {
        found.push(Entry::decode(view.bytes()).unwrap());
    })
    .unwrap();
    assert_eq!(found, seen);
}

#[test]
fn write_without_space_is_retried() {
    let mut harness = Harness::new();
    harness.disk.plan(1, Fault::Full);
    harness.hand(LogCommand::Append(run_after_first(1, 1).remove(0)));
    let said: Vec<LogEvent> = (0..30).flat_map(|_| harness.turn()).collect();
    assert!(
        said.contains(&LogEvent::Refusal(Some(DiskErrorKind::Full))) && said.contains(&progress(0, 2)),
        "{said:?}"
    );
    assert_eq!(harness.control.fatal(), None);
}

fn last_progress(said: &[LogEvent]) -> Option<(u64, u64)> {
    said.iter().rev().find_map(|event| match event {
        LogEvent::Progress { written, flushed, .. } => Some((written.0, flushed.0)),
        _ => None,
    })
}

/// In a `memory` cluster, entries do not wait for flushes, but the commit hint depends on their report. Found by the
/// simulator: after a kill, a node took four full segments as uncommitted.
#[test]
fn pitfall_53_memory_cluster_flushes_under_load() {
    let mut harness = Harness::of(Durability::Memory);
    let mut flushed_before = 1;
    for (turn, entry) in run_after_first(120, 1).into_iter().enumerate() {
        harness.hand(LogCommand::Append(entry));
        let (written, flushed) = last_progress(&harness.turn()).unwrap();
        assert_eq!(written, turn as u64 + 2, "each entry is stable at once");
        flushed_before = flushed;
    }
    assert!(flushed_before > 100, "a flush each second, but only up to {flushed_before}");
}

/// The disk of a `memory` cluster hangs: entries go on for a while, also into a new segment. Then they wait, so that the
/// node gives up leadership.
#[test]
fn pitfall_12_entries_wait_for_a_flush_that_hangs() {
    let mut harness = Harness::of(Durability::Memory);
    let mut log = run_after_first(100, 1).into_iter();
    let mut append = |harness: &mut Harness| {
        harness.hand(LogCommand::Append(log.next().unwrap()));
        last_progress(&harness.turn())
    };
    assert_eq!(append(&mut harness), Some((2, 1)));
    harness.disk_hangs = true;
    let written = (0..60).filter_map(|_| append(&mut harness)).last().unwrap().0;
    assert!((20..40).contains(&written), "{written}");
    harness.disk_hangs = false;
    // The next flush is due a second after the last one.
    let said: Vec<LogEvent> = (0..50).flat_map(|_| harness.turn()).collect();
    assert_eq!(last_progress(&said), Some((62, 62)));
}

/// A failed flush may drop entries from the cache that a `memory` cluster has acknowledged.
#[test]
fn pitfall_55_failed_flush_in_a_memory_cluster_counts_as_power_loss() {
    let mut harness = Harness::of(Durability::Memory);
    // Operation 1 writes the entry, operation 2 the watermark, and operation 3 flushes them.
    harness.disk.plan(3, Fault::Io);
    harness.hand(LogCommand::Append(run_after_first(1, 1).remove(0)));
    let said: Vec<LogEvent> = (0..30).flat_map(|_| harness.turn()).collect();
    assert_eq!(last_progress(&said), Some((2, 1)));
    assert_eq!(harness.control.fatal().map(|fatal| fatal.exit_code()), Some(6));
    drop(harness.writer);
    let (_, recovered) = LogStore::open(harness.disk.clone(), data_dir(), options(), &mut |_, _| ()).unwrap();
    assert!(recovered.hard_state.may_have_lost_cache(harness.disk.boot_id().as_deref(), 0));
}

/// The last process had written an entry that a `memory` cluster has acknowledged. The next one flushes it first.
#[test]
fn pitfall_55_failed_flush_at_the_start_counts_as_power_loss() {
    let disk = formatted(1);
    let open = |disk: &SimDisk| LogStore::open(disk.clone(), data_dir(), options(), &mut |_, _| ());
    let boot_id = disk.boot_id();
    let mount = disk.mount_number(data_dir());
    let (mut store, recovered) = open(&disk).unwrap();
    let boot_id_hash = boot_id_hash(boot_id.as_deref(), mount);
    store.write_hard_state(&StoredHardState { boot_id_hash, closed: false, ..recovered.hard_state }).unwrap();
    store.append(run_after_first(1, 1).remove(0)).unwrap();
    store.write_staged().unwrap();
    drop(store);
    disk.kill();
    let mut losses = 0;
    for (nth, seed) in (1..20).flat_map(|nth| (0..8).map(move |seed| (nth, seed))) {
        let disk = disk.snapshot(seed);
        disk.plan(nth, Fault::Io);
        let _ = open(&disk);
        disk.heal();
        disk.kill();
        let (_, found) = open(&disk).unwrap();
        let is_lost = found.last.index < LogIndex(2);
        assert!(!is_lost || found.hard_state.may_have_lost_cache(boot_id.as_deref(), mount), "step {nth}");
        losses += u32::from(is_lost);
    }
    assert!(losses > 0, "a failed flush can lose the entry");
}

/// The record of the log's end is from the last process that wrote one.
#[test]
fn pitfall_55_only_a_new_record_shows_a_whole_cache() {
    let disk = formatted(1);
    let open = || LogStore::open(disk.clone(), data_dir(), options(), &mut |_, _| ()).unwrap();
    let mut log = run_after_first(3, 1).into_iter();
    let mut append = |store: &mut LogStore<SimDisk>| {
        store.append(log.next().unwrap()).unwrap();
        store.write_staged().unwrap();
    };
    let (mut store, recovered) = open();
    assert_eq!(recovered.has_cache, None);
    store.leave_syncs_to_reader();
    append(&mut store);
    drop(store);
    disk.kill();
    disk.mount_again();
    let (mut store, recovered) = open();
    assert_eq!(recovered.has_cache, Some(true));
    // This process writes no record.
    store.write_hard_state(&recovered.hard_state).unwrap();
    append(&mut store);
    drop(store);
    disk.kill();
    let (mut store, recovered) = open();
    assert_eq!(recovered.has_cache, None);
    store.leave_syncs_to_reader();
    append(&mut store);
    drop(store);
    // The last entry is damaged, and above the watermark.
    let path = disk.files().into_iter().rfind(|path| path.to_string_lossy().contains("seg-")).unwrap();
    let end = disk.bytes(&path).iter().rposition(|byte| *byte != 0).unwrap() as u64;
    disk.kill();
    disk.flip_bit(&path, end, 0);
    assert_eq!(open().1.has_cache, Some(false));
}

#[test]
fn checkpoint_passes_the_entry_that_waits_for_its_space() {
    let mut harness = Harness::new();
    let log = [vec![first_entry()], large_run_after_first(14, 1)].concat();
    // The last few bytes are enough for checkpoints, but not for a segment.
    let segment_bytes = options().segment_bytes();
    harness.disk.set_capacity(harness.disk.allocated_bytes() + 3 * segment_bytes + segment_bytes / 2);
    log[1..].iter().for_each(|entry| harness.hand(LogCommand::Append(entry.clone())));
    (0..100).for_each(|_| drop(harness.turn()));
    let stored = harness.writer.store().flushed_index().0;
    assert!(stored < 15, "the disk is full");
    let request = Box::new(crate::log::fixture::order_at(&log[..stored as usize], stored, 100));
    harness.hand(LogCommand::Checkpoint { request, is_urgent: false });
    (0..300).for_each(|_| drop(harness.turn()));
    assert_eq!(harness.writer.store().flushed_index(), LogIndex(15));
}

#[test]
fn checkpoint_without_space_lets_the_next_one_come() {
    let mut harness = Harness::new();
    harness.disk.set_capacity(0);
    let request = Box::new(crate::log::fixture::order_at(&[first_entry()], 1, 100));
    harness.hand(LogCommand::Checkpoint { request, is_urgent: true });
    let events = (0..50).flat_map(|_| harness.turn());
    assert_eq!(events.filter(|event| *event == LogEvent::CheckpointRefused).count(), 1);
}

#[test]
fn full_log_leaves_the_reserve_to_the_archive() {
    let mut harness = Harness::new();
    let used_bytes = harness.disk.allocated_bytes();
    harness.disk.set_capacity(used_bytes + 4 * options().segment_bytes());
    harness.hand(LogCommand::Reserve(ReservePlan { file_count: 4, borrower: None }));
    large_run_after_first(9, 1).into_iter().for_each(|entry| harness.hand(LogCommand::Append(entry)));
    let mut run_with = |borrower| {
        harness.control.lend_reserve(borrower);
        (0..100).for_each(|_| drop(harness.turn()));
        let new_files = (harness.disk.allocated_bytes() - used_bytes) / options().segment_bytes();
        (harness.writer.store().flushed_index().0, new_files)
    };
    assert_eq!(run_with(None), (7, 4));
    assert_eq!(run_with(Some(Borrower::Archive)), (7, 1));
    assert_eq!(run_with(None).0, 10);
}
