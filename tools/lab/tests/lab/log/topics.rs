//! Which topic lists count, and which are deleted.

use tercet::base::ids::{LogIndex, Offset};
use tercet::entry::{Entry, Place, TopicRow};
use tercet::log::{ListHeader, ListLimits, ListStep, LogReader, LogStore, TopicLists};
use tercet_lab::sim::disk::{SimDisk, SimFile};

use super::fixture::{append_all, dir, feed, first_entry, format_here, open, options, order_at, run_after};

const SEGMENT_BYTES: u64 = 64 << 10;
const ALL: LogIndex = LogIndex(1 << 40);

struct Bench {
    disk: SimDisk,
    store: LogStore<SimDisk>,
    reader: LogReader<SimFile>,
    lists: TopicLists<SimDisk>,
    log: Vec<Entry>,
}

impl Bench {
    /// Five segments with ten entries each, or nearly so. Each entry has two events.
    fn new(limits: ListLimits) -> Self {
        let disk = SimDisk::new(1);
        format_here(&disk, dir(), &options(SEGMENT_BYTES));
        let (store, ..) = open(disk.clone(), dir(), options(SEGMENT_BYTES)).unwrap();
        let lists = store.topic_lists(limits);
        let mut bench = Self { disk, store, reader: LogReader::new(), lists, log: vec![first_entry()] };
        bench.append(1, 45);
        bench
    }

    fn append(&mut self, term: u64, count: usize) {
        let entries = run_after(self.log.last().unwrap(), term, count, 2500);
        append_all(&mut self.store, &entries);
        self.store.flush().unwrap();
        self.log.extend(entries);
        self.follow();
    }

    fn follow(&mut self) {
        feed(&mut self.store, &mut self.reader);
        self.lists.follow(&self.reader);
    }

    /// Returns how many lists were written.
    fn work(&mut self, committed: LogIndex) -> usize {
        let mut written = 0;
        while self.lists.has_work() {
            match self.lists.step(&mut self.reader, committed).unwrap() {
                ListStep::Wrote => written += 1,
                ListStep::Worked => {}
                ListStep::Waiting | ListStep::Failed(_) => break,
            }
        }
        written
    }

    fn files(&self) -> Vec<(ListHeader, std::path::PathBuf)> {
        let with_header =
            |path: std::path::PathBuf| Some((ListHeader::from_name(path.file_name()?.to_str()?)?, path));
        self.disk.files().into_iter().filter_map(with_header).collect()
    }

    /// The first entries of the lists on the disk.
    fn starts(&self) -> Vec<u64> {
        self.files().iter().map(|(list, _)| list.first_index.0).collect()
    }

    fn restart_lists(&mut self, limits: ListLimits) {
        self.lists = self.store.topic_lists(limits);
        self.follow();
    }
}

#[test]
fn only_ended_and_committed_segments_get_lists() {
    let mut bench = Bench::new(ListLimits { step_bytes: 1, ..ListLimits::default() });
    assert_eq!((bench.work(LogIndex(20)), bench.lists.has_work()), (1, true));
    assert_eq!((bench.work(ALL), bench.starts()), (3, vec![1, 12, 22, 32]));
    let list = bench.lists.find(Offset(21), ALL).unwrap();
    let mut rows = Vec::new();
    let take = |topic: &str, row: tercet::entry::TopicRow| {
        rows.push((topic.to_owned(), row.events, row.first_offset.0, row.last_offset.0));
    };
    bench.lists.read(&list, take).unwrap();
    assert_eq!(rows, [("t".to_owned(), 20, 21, 40)]);
    assert_eq!(bench.lists.find(Offset(21), LogIndex(20)), None, "the caller may not read that far");
    bench.restart_lists(ListLimits::default());
    assert_eq!((bench.work(ALL), bench.lists.last_index()), (0, LogIndex(41)));
}

#[test]
fn full_list_ends_within_its_segment() {
    let limits = ListLimits { list_bytes: 1, ..ListLimits::default() };
    let mut bench = Bench::new(limits);
    assert_eq!(bench.work(ALL), 40);
    // Nothing proves the earlier lists of its segment then.
    bench.disk.remove_durably(&bench.files()[14].1);
    bench.restart_lists(limits);
    assert_eq!((bench.work(ALL), bench.files().len()), (5, 40));
}

/// The other entries have the same sizes and offsets.
#[test]
fn pitfall_67_lists_of_replaced_entries_do_not_count() {
    let mut bench = Bench::new(ListLimits::default());
    bench.work(ALL);
    let before = bench.files();
    bench.store.truncate_from(LogIndex(22), 1).unwrap();
    bench.log.truncate(21);
    bench.append(2, 25);
    assert_eq!((bench.lists.last_index(), bench.work(ALL)), (LogIndex(21), 2));
    let are_kept: Vec<bool> = bench.files().iter().map(|list| before.contains(list)).collect();
    assert_eq!((bench.starts(), are_kept), (vec![1, 12, 22, 32], vec![true, true, false, false]));
}

#[test]
fn start_finds_a_damaged_list_before_anybody_needs_it() {
    let mut bench = Bench::new(ListLimits::default());
    bench.work(ALL);
    let path = bench.files()[1].1.clone();
    let intact = bench.disk.bytes(&path);
    for position in 0..intact.len() as u64 {
        bench.disk.flip_bit(&path, position, 0);
        bench.restart_lists(ListLimits::default());
        assert_eq!((bench.work(ALL), bench.disk.bytes(&path)), (1, intact.clone()), "byte {position}");
    }
}

#[test]
fn newest_lists_outlive_their_segments() {
    let mut bench = Bench::new(ListLimits { deleted_bytes: 2 * 4096, ..ListLimits::default() });
    bench.work(ALL);
    for _ in 0..2 {
        bench.store.request_checkpoint(order_at(&bench.log, 32, 10));
        while bench.store.has_checkpoint_work() {
            bench.store.checkpoint_step().unwrap();
        }
    }
    bench.follow();
    assert_eq!((bench.reader.first_index(), bench.work(ALL)), (Some(LogIndex(32)), 0));
    assert_eq!(bench.starts(), [12, 22, 32]);
    // After a gap, older lists are useless.
    let (list, path) = bench.files().remove(1);
    bench.disk.flip_bit(&path, 0, 0);
    assert!(bench.lists.read(&list, |_, _| {}).is_err());
    assert_eq!((bench.work(ALL), bench.starts()), (0, vec![32]));
}

#[test]
fn full_disk_only_delays_lists() {
    let mut bench = Bench::new(ListLimits::default());
    bench.disk.set_capacity(bench.disk.allocated_bytes());
    assert_eq!((bench.work(ALL), bench.starts(), bench.lists.has_work()), (0, vec![], true));
    bench.disk.heal();
    assert_eq!(bench.work(ALL), 4);
}

#[test]
fn copy_ends_at_any_committed_entry() {
    let mut bench = Bench::new(ListLimits { step_bytes: 1, ..ListLimits::default() });
    bench.work(ALL);
    let Bench { lists, reader, log, .. } = &mut bench;
    let before = |index: usize| {
        let entry = log[index - 1].header();
        Place { index: entry.index, offset: entry.base_offset, chain: entry.prev_chain }
    };
    let mut copy = |end: Place, committed| {
        let mut answers = std::iter::from_fn(|| lists.make_copy(end, reader, committed).unwrap());
        answers.find(|copy| !copy.is_unfinished())
    };
    // The end of a list, its middle, and the segment without a list.
    for (start, end) in [(12, 22), (12, 15), (42, 45)] {
        let copied = copy(before(end), ALL).expect("a list");
        assert_eq!([copied.start, copied.end], [start, end].map(before));
        let events: u64 = TopicRow::parse_all(&copied.rows).unwrap().iter().map(|(_, row)| row.events).sum();
        assert_eq!(events, 2 * (end - start) as u64);
        assert_eq!(copy(Place { chain: 7, ..before(end) }, ALL), None, "that is another log");
    }
    assert_eq!(copy(before(45), LogIndex(43)), None);
}
