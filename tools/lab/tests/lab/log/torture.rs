//! Random operations, crashes and disk errors, compared with a model of the log.

use std::path::Path;

use tercet::base::ids::{EntryId, LogIndex, Term};
use tercet::base::prng::Prng;
use tercet::entry::{Entry, EntryView, LogBase};
use tercet::log::layout::ENTRIES_POSITION;
use tercet::log::{
    CheckpointRequest, Disk, IDLE_WATERMARK_NS, LogError, LogOptions, LogReader, LogStore, RealDisk,
    Recovered, RecoveryVisitor, StoredCheckpoint, StoredHardState, read_last_entry,
};
use tercet::raft::TermRuns;
use tercet_lab::sim::disk::{Fault, SimDisk};

use super::fixture::{dir, entry_after, feed, first_entry, format_here, open, options, order_at, reader_of};

/// Size of the producers' table in checkpoints.
const PRODUCERS_BYTES: usize = 300;

/// The expected state of the log.
struct Model {
    prng: Prng,
    seed: u64,
    log: Vec<Entry>,
    /// Last index that a flush has reported.
    flushed_last: u64,
    /// Last index that may be on disk.
    written: u64,
    /// Last index that survives the end of the process.
    stable: u64,
    /// Whether the reader syncs, as in a `memory` cluster.
    reader_syncs: bool,
    term: u64,
    generation: u64,
    now_ns: u64,
    /// Last index that counts as committed, because a checkpoint was requested there.
    committed: u64,
    /// The log may start here. All later entries must exist.
    begins: u64,
    /// The log of the installed checkpoint. This log must equal it up to the checkpoint.
    leading: Vec<Entry>,
    /// An unfinished installation: the leader's log, and the number of its entries before the new start of this log.
    installing: Option<(Vec<Entry>, usize)>,
    hard_state: StoredHardState,
    /// A hard state whose write failed. It may be on disk.
    hard_state_maybe: Option<StoredHardState>,
}

struct Run<D: Disk> {
    store: LogStore<D>,
    reader: LogReader<D::File>,
}

impl Model {
    fn new(seed: u64) -> Self {
        Self {
            prng: Prng::new(seed),
            seed,
            log: vec![first_entry()],
            flushed_last: 1,
            written: 1,
            stable: 1,
            reader_syncs: seed.is_multiple_of(2),
            term: 1,
            generation: 0,
            now_ns: 0,
            committed: 1,
            begins: 1,
            leading: Vec::new(),
            installing: None,
            hard_state: StoredHardState::default(),
            hard_state_maybe: None,
        }
    }

    fn last(&self) -> &Entry {
        self.log.last().unwrap()
    }

    /// Does one random operation. After an error the store is unusable.
    fn step<D: Disk>(&mut self, run: &mut Run<D>) -> Result<(), LogError> {
        match self.prng.below(100) {
            0..45 => self.append(run)?,
            45..55 => {
                self.written = self.last().index().0;
                self.stable = run.store.write_staged()?.last.0;
            }
            55..75 => {
                self.written = self.last().index().0;
                let flushed = run.store.flush()?;
                assert_eq!((flushed.last, flushed.generation), (self.last().index(), self.generation));
                self.flushed_last = flushed.last.0;
            }
            75..80 => self.truncate(run)?,
            // Only after the log has reached the installed checkpoint.
            80..82 if self.last().index().0 >= self.committed => {
                let order = self.checkpoint();
                self.written = self.last().index().0;
                run.store.request_checkpoint(order);
            }
            82..83 => self.install(run)?,
            83..90 => {
                self.written = self.last().index().0;
                run.store.checkpoint_step()?;
                self.flushed_last = self.flushed_last.max(run.store.flushed_index().0);
                self.now_ns += self.prng.below(2 * IDLE_WATERMARK_NS);
                run.store.set_commit_hint(LogIndex(self.prng.below(self.flushed_last + 1)));
                run.store.idle(self.now_ns)?;
            }
            90..94 => self.vote(run)?,
            _ => self.read(run)?,
        }
        assert!(run.store.flushed_index().0 >= self.flushed_last);
        Ok(())
    }

    fn append<D: Disk>(&mut self, run: &mut Run<D>) -> Result<(), LogError> {
        let events = 1 + self.prng.below(3) as usize;
        let body = self.prng.below(1500) as usize;
        let known = self.leading.get(self.log.len()).cloned();
        let entry = known.unwrap_or_else(|| entry_after(self.last(), self.term, events, body));
        // A roll writes the staged entries.
        self.written = self.last().index().0;
        run.store.append(entry.clone())?;
        self.log.push(entry);
        if self.reader_syncs {
            run.store.continue_syncs()?;
            self.written = self.last().index().0;
        }
        self.flushed_last = self.flushed_last.max(run.store.flushed_index().0);
        Ok(())
    }

    fn truncate<D: Disk>(&mut self, run: &mut Run<D>) -> Result<(), LogError> {
        let last = self.last().index().0;
        if last <= self.committed {
            return Ok(());
        }
        let first_removed = (self.committed + 1).max(last - self.prng.below(12.min(last - 1)));
        self.flushed_last = self.flushed_last.min(first_removed - 1);
        self.generation += 1;
        run.store.truncate_from(LogIndex(first_removed), self.generation)?;
        self.log.truncate(first_removed as usize - 1);
        self.written = self.written.min(first_removed - 1);
        self.stable = self.stable.min(first_removed - 1);
        self.term += 1;
        Ok(())
    }

    /// A checkpoint at a random index, and a log start before it. Later entries can still be truncated.
    fn checkpoint(&mut self) -> CheckpointRequest {
        self.committed += self.prng.below(self.last().index().0 - self.committed + 1);
        self.begins += self.prng.below(self.committed - self.begins.min(self.committed) + 1);
        order_at(&self.log[..self.committed as usize], self.begins, PRODUCERS_BYTES)
    }

    /// Installs the checkpoint of a leader whose log is longer.
    fn install<D: Disk>(&mut self, run: &mut Run<D>) -> Result<(), LogError> {
        let committed = self.committed as usize;
        let mut log =
            if self.log.len() < committed { &self.leading } else { &self.log }[..committed].to_vec();
        self.term += 1;
        for _ in 0..1 + self.prng.below(12) {
            log.push(entry_after(log.last().unwrap(), self.term, 1, 700));
        }
        // The new log starts after the checkpoint, or before it.
        let length = log.len() as u64;
        let base = if self.prng.chance(500_000) { length } else { committed as u64 };
        let before = log[base as usize - 1].clone();
        let next_offset = before.header().next_offset();
        let chain = before.chain();
        let log_time_ns = before.header().log_time_ns;
        let base = LogBase { id: before.id(), chain, next_offset, log_time_ns };
        let order = CheckpointRequest {
            runs: TermRuns::after(base.id),
            ..order_at(&log, base.id.index.0 + 1, PRODUCERS_BYTES)
        };
        self.installing = Some((log, base.id.index.0 as usize));
        self.generation += 1;
        run.store.install_checkpoint(&order, &base, self.generation)?;
        self.take_installed();
        Ok(())
    }

    fn take_installed(&mut self) {
        let (leading, base) = self.installing.take().unwrap();
        self.log = leading[..base].to_vec();
        self.committed = leading.len() as u64;
        self.leading = leading;
        let last = base as u64;
        self.flushed_last = last;
        self.written = last;
        self.stable = last;
        self.begins = last + 1;
    }

    fn vote<D: Disk>(&mut self, run: &mut Run<D>) -> Result<(), LogError> {
        let unconfirmed_tail =
            if self.prng.chance(500_000) { None } else { self.hard_state.unconfirmed_tail };
        let next = StoredHardState { term: Term(self.term), unconfirmed_tail, ..self.hard_state.clone() };
        self.hard_state_maybe = Some(next.clone());
        run.store.write_hard_state(&next)?;
        self.hard_state = next;
        self.hard_state_maybe = None;
        Ok(())
    }

    fn read<D: Disk>(&mut self, run: &mut Run<D>) -> Result<(), LogError> {
        feed(&mut run.store, &mut run.reader);
        run.store.continue_syncs()?;
        let begins = run.store.first_index().0;
        assert!(begins <= self.begins, "seed {}: the log starts at {begins}", self.seed);
        let first = begins + self.prng.below(self.last().index().0.saturating_sub(begins) + 1);
        let got = run.reader.read_from_index(LogIndex(first), LogIndex(u64::MAX >> 2), 8000);
        match got {
            Ok(got) => {
                let from = first as usize - 1;
                assert_eq!(got, self.log[from..from + got.len()], "seed {}", self.seed);
                assert!(
                    !got.is_empty() || first > self.flushed_last,
                    "seed {}: flushed but unread",
                    self.seed
                );
            }
            Err(error) => panic!("seed {}: {error}", self.seed),
        }
        Ok(())
    }

    /// Compares the recovered log with the model, and continues with it.
    fn recovered(&mut self, recovered: &Recovered, seen: Vec<Entry>) {
        let seed = self.seed;
        let at = recovered.report.checkpoint;
        let is_other = |(log, _): &mut (Vec<Entry>, usize)| log.last().map(Entry::id) != at;
        if self.installing.take_if(is_other).is_none() && self.installing.is_some() {
            self.take_installed();
        }
        let begins = seen.first().map_or(recovered.last.index.0 + 1, |first| first.index().0);
        let last = begins - 1 + seen.len() as u64;
        assert!(begins <= self.begins, "seed {seed}: the log starts at {begins} instead of {}", self.begins);
        assert!(recovered.log_start.index.0 <= self.begins && recovered.log_start.index.0 >= begins);
        assert!(recovered.commit_hint.0 >= recovered.log_start.index.0 - 1);
        assert!(last >= self.flushed_last, "seed {seed}: {} was flushed, {last} is left", self.flushed_last);
        assert!(last >= self.stable, "seed {seed}: {} was written, {last} is left after a kill", self.stable);
        assert!(
            last <= self.written.max(self.flushed_last),
            "seed {seed}: {last} was never written ({})",
            self.written
        );
        assert_eq!(seen, self.log[begins as usize - 1..last as usize], "seed {seed}");
        let mut from = begins;
        for start in &recovered.segment_starts {
            let to = start.log_start.index.0;
            let before = &self.log[from as usize - 1..to as usize - 1];
            let bytes: usize = before.iter().map(Entry::len_bytes).sum();
            assert_eq!(
                start.bytes_before,
                bytes as u64,
                "seed {seed}: size of the entries {from} to {}",
                to - 1
            );
            from = to;
        }
        let end = &self.log[last as usize - 1];
        assert_eq!((recovered.last, recovered.last_chain), (end.id(), end.chain()));
        assert_eq!(recovered.next_offset, end.header().next_offset());
        assert!(recovered.commit_hint <= recovered.last.index);
        let mut stored = recovered.hard_state.clone();
        let unconfirmed = stored.unconfirmed_tail.take();
        // The store sets this flag itself.
        let closed = stored.closed;
        let fits = |state: &StoredHardState| {
            StoredHardState { unconfirmed_tail: None, closed, ..state.clone() } == stored
        };
        assert!(fits(&self.hard_state) || self.hard_state_maybe.as_ref().is_some_and(fits), "seed {seed}");
        if let Some(unconfirmed) = unconfirmed {
            self.check_unconfirmed_tail(unconfirmed, recovered);
        }
        self.hard_state = recovered.hard_state.clone();
        self.hard_state_maybe = None;
        self.log.truncate(last as usize);
        self.flushed_last = last;
        self.written = last;
        self.stable = last;
        // A requested checkpoint that never reached the disk trims nothing.
        self.committed = self.committed.min(at.map_or(0, |at| at.index.0).max(last));
        self.begins = recovered.log_start.index.0;
        self.generation = 0;
        self.term += 1;
    }

    /// An unconfirmed tail must be an earlier one, or an entry that was written.
    fn check_unconfirmed_tail(&self, unconfirmed: EntryId, recovered: &Recovered) {
        assert!(unconfirmed > recovered.last);
        let maybe = self.hard_state_maybe.as_ref().and_then(|state| state.unconfirmed_tail);
        let old = [self.hard_state.unconfirmed_tail, maybe].contains(&Some(unconfirmed));
        let written = self.log.iter().any(|entry| entry.id() == unconfirmed);
        assert!(old || written, "seed {}: unexpected unconfirmed tail {unconfirmed}", self.seed);
    }
}

/// Checks that recovery from the checkpoint finds the same log as full recovery.
fn check_recovery_from_checkpoint(disk: &SimDisk, options: LogOptions, whole: &Recovered, seen: &[Entry]) {
    struct Shown(Option<LogIndex>, Vec<Entry>);
    impl RecoveryVisitor for Shown {
        fn checkpoint(&mut self, stored: &StoredCheckpoint) {
            assert!(self.0.is_none() && self.1.is_empty());
            let base = stored.log_start.index.prev();
            self.0 = Some(if stored.is_ahead { base } else { stored.checkpoint.id.index });
        }
        fn entry(&mut self, entry: &EntryView<'_>, _: LogIndex) {
            self.1.push(Entry::decode(entry.bytes()).unwrap());
        }
    }
    let mut shown = Shown(None, Vec::new());
    let opened = LogStore::open_from_checkpoint(disk.snapshot(1), dir(), options, &mut shown);
    let (mut store, short) = opened.unwrap();
    assert_eq!((short.last, short.last_chain), (whole.last, whole.last_chain));
    assert_eq!((short.next_offset, short.log_start), (whole.next_offset, whole.log_start));
    assert_eq!(short.last_log_time_ns, whole.last_log_time_ns);
    let behind = shown.0.map_or(0, |index| index.0);
    let expected: Vec<&Entry> = seen.iter().filter(|entry| entry.index().0 > behind).collect();
    assert_eq!(shown.1.iter().collect::<Vec<_>>(), expected);
    for entry in seen.iter().filter(|entry| entry.index() >= short.log_start.index) {
        assert_eq!(short.runs.term_at(entry.index()), Some(entry.header().term));
    }
    // Entries that the start did not read are readable too.
    let mut reader = reader_of(&mut store);
    if let Some(first) = seen.first() {
        assert_eq!(reader.read_from_index(first.index(), LogIndex(u64::MAX >> 2), 1 << 30).unwrap(), seen);
    }
    for entry in seen.iter().step_by(7).filter(|entry| entry.header().event_count > 0) {
        let offset = entry.header().base_offset;
        assert_eq!(reader.find_index_of_offset(offset).unwrap(), Some(entry.index()));
    }
}

/// Opens the log. Readers do the syncs if `reader_syncs`.
fn reopen<D: Disk + Clone>(
    disk: &D,
    dir: &Path,
    options: LogOptions,
    label: &str,
    reader_syncs: bool,
) -> (Run<D>, Recovered, Vec<Entry>) {
    let opened = open(disk.clone(), dir, options);
    let (mut store, recovered, seen) = opened.unwrap_or_else(|error| panic!("{label}: {error}"));
    let reader = reader_of(&mut store);
    if reader_syncs {
        store.leave_syncs_to_reader();
    }
    (Run { store, reader }, recovered, seen)
}

fn torture(seed: u64, steps: usize) -> [usize; 4] {
    let options = options(ENTRIES_POSITION + (24 << 10));
    let disk = SimDisk::new(seed);
    format_here(&disk, dir(), &options);
    let mut model = Model::new(seed);
    let label = format!("seed {seed}");
    let (mut run, ..) = reopen(&disk, dir(), options, &label, model.reader_syncs);
    let [mut crashes, mut cuts, mut trims, mut ahead] = [0; 4];
    for _ in 0..steps {
        if model.prng.chance(40_000) {
            let fault = if model.prng.chance(800_000) { Fault::Crash } else { Fault::Io };
            disk.plan(1 + model.prng.below(6), fault);
        }
        let outcome = model.step(&mut run);
        let stop = model.prng.below(1000);
        if outcome.is_err() {
            // The cache may have lost entries.
            model.stable = 0;
        }
        match outcome {
            Ok(()) if stop >= 15 => continue,
            Ok(()) if stop < 5 => {
                // A clean stop, unless a planned fault prevents it.
                model.written = model.last().index().0;
                if run.store.close().is_ok() {
                    model.flushed_last = model.last().index().0;
                } else {
                    model.stable = 0;
                }
            }
            Ok(()) | Err(_) => {}
        }
        drop(run);
        disk.heal();
        // A power failure, or only the end of the process.
        if model.prng.chance(600_000) {
            model.stable = 0;
            disk.restart();
        } else {
            disk.kill();
        }
        crashes += 1;
        // A crash during recovery.
        if model.prng.chance(200_000) {
            disk.plan(1 + model.prng.below(8), Fault::Crash);
            let _ = open(disk.clone(), dir(), options).map(|_| ());
            disk.heal();
            if model.prng.chance(500_000) {
                model.stable = 0;
                disk.restart();
            } else {
                disk.kill();
            }
        }
        let last_read = read_last_entry(&disk, dir(), &options).map(|last| last.id);
        let (reopened, recovered, seen) = reopen(&disk, dir(), options, &label, model.reader_syncs);
        assert_eq!(
            last_read.ok(),
            Some(recovered.last),
            "{label}: commands that only read have the same log"
        );
        cuts += usize::from(recovered.report.cut.is_some());
        trims += usize::from(recovered.log_start.index > LogIndex(1));
        ahead += usize::from(recovered.report.checkpoint.is_some_and(|at| at.index > recovered.last.index));
        check_recovery_from_checkpoint(&disk, options, &recovered, &seen);
        model.recovered(&recovered, seen);
        run = reopened;
    }
    [crashes, cuts, trims, ahead]
}

#[test]
fn random_crashes_keep_every_flushed_entry() {
    let mut sums = [0; 4];
    for seed in 1..=400 {
        let counts = torture(seed, 250);
        sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
    }
    let [crashes, cuts, trims, ahead] = sums;
    let counts = format!(
        "too few faults: {crashes} crashes, {cuts} torn tails, {trims} starts of trimmed logs, {ahead} behind the installed \
         checkpoint"
    );
    assert!(crashes > 2000 && cuts > 150 && trims > 500 && ahead > 100, "{counts}");
}

#[test]
fn random_operations_on_the_real_disk() {
    let temp = tempfile::tempdir().unwrap();
    let data_dir = temp.path().join("node");
    let options = options(ENTRIES_POSITION + (64 << 10));
    format_here(&RealDisk, &data_dir, &options);
    let mut model = Model::new(8);
    let (mut run, ..) = reopen(&RealDisk, &data_dir, options, "real disk", true);
    for _ in 0..4 {
        for _ in 0..150 {
            model.step(&mut run).unwrap();
        }
        drop(run);
        let (reopened, recovered, seen) = reopen(&RealDisk, &data_dir, options, "real disk", true);
        assert_eq!(recovered.report.cut, None);
        model.recovered(&recovered, seen);
        run = reopened;
    }
}
