//! An archive on a real disk, with small limits. It gets its events as pieces.

use std::assert_matches;
use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;

use tempfile::TempDir;
use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::{COUNTER_MAX, LogIndex, Offset, Sequence};
use tercet_core::entry::{
    ArchiveRules, Erasure, EventParts, FOREVER_NS, History, KeepRule, Keeping, NEVER, Span, encode_event,
    parse_event,
};
use tercet_core::protocol::archive::{ErasureHash, Piece, PieceRequest};
use tercet_core::protocol::erased::Erased;

use super::step::Syncing;
use super::{ARCHIVE_NAME, Archive, ArchiveLimits, Archived, ErasureLimits, FileName, RunWriter, Step};
use crate::log::RealDisk;

/// The Unix time at log time zero.
const EPOCH_NS: u64 = 1_000_000 * NS_PER_S;
const LIMITS: ArchiveLimits = ArchiveLimits {
    copied_bytes: u64::MAX,
    block_bytes: 200,
    rows_bytes: 1000,
    merge_count: 1000,
    merged_bytes: 1 << 20,
    step_bytes: 1,
    scrub_pause_ns: 0,
    erasures: ErasureLimits { records_max: 8, deletions_max: 0, recent: 1, lag: 4 },
};
const MERGING: ArchiveLimits = ArchiveLimits { merge_count: 4, ..LIMITS };

#[derive(Clone)]
struct Sample {
    topic: String,
    attributes: Vec<(&'static str, String)>,
    /// Its log time.
    second: u64,
    /// For how long all nodes were down before it.
    downtime_s: u64,
}

fn order(key: &str) -> Sample {
    Sample { topic: "orders".to_owned(), attributes: vec![("key", key.to_owned())], second: 0, downtime_s: 0 }
}

fn at(second: u64) -> Sample {
    Sample { second, ..order("ada") }
}

fn timer(name: &str, key: &str) -> Sample {
    let attributes = [("key", name), ("tercet.row", "put tercet.later.orders"), ("key", key)];
    let attributes = attributes.map(|(name, value)| (name, value.to_owned())).into();
    Sample { topic: "tercet.later.orders".to_owned(), attributes, ..at(0) }
}

fn keep_all(history: Option<History>) -> ArchiveRules {
    let keeping = Keeping { age_ns: FOREVER_NS, first_offset: Offset(1), since: LogIndex(1) };
    let rules = vec![KeepRule { pattern: "*".to_owned(), keeping, raised: LogIndex::ZERO }];
    ArchiveRules { index: LogIndex(1), rules, history, ..ArchiveRules::default() }
}

struct Node {
    dir: TempDir,
    archive: Archive<RealDisk>,
    /// The start of its log.
    end: Offset,
}

impl Node {
    fn new(limits: ArchiveLimits) -> Self {
        Self::with_rules(limits, keep_all(Some(History::default())))
    }

    fn with_rules(limits: ArchiveLimits, rules: ArchiveRules) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let archive = Archive::new(RealDisk, dir.path(), limits);
        let mut node = Self { dir, archive, end: Offset(1) };
        node.restart_with(rules);
        node
    }

    /// A node with the same rules and log, and without files.
    fn new_peer(&self) -> Self {
        Self { end: self.end, ..Self::with_rules(self.archive.limits, self.rules()) }
    }

    fn rules(&self) -> ArchiveRules {
        ArchiveRules::clone(self.archive.rules())
    }

    fn restart_with(&mut self, rules: ArchiveRules) {
        self.archive = Archive::new(RealDisk, self.dir.path(), self.archive.limits);
        self.archive.set_rules(Arc::new(rules));
        self.archive.load(LogIndex(COUNTER_MAX), Offset::ZERO).unwrap();
    }

    fn change_rules(&mut self, change: impl FnOnce(&mut ArchiveRules)) {
        let mut rules = self.rules();
        rules.index = rules.index.next();
        change(&mut rules);
        self.archive.set_rules(Arc::new(rules));
    }

    fn erase(&mut self, erased: Erased<'_>) {
        let ErasureHash { topic_crc, selector } = erased.hash("orders");
        let before = self.end;
        self.change_rules(|rules| {
            rules.erasures.push(Erasure { topic_crc, selector, before, since: rules.index })
        });
    }

    fn step(&mut self) -> Step {
        let step = self.archive.step(None, self.end).unwrap();
        match &step {
            Step::Sync(task) => drop(task.run()),
            Step::Damaged(_) | Step::Failed(_) => panic!("{step:?}"),
            _ => {}
        }
        step
    }

    /// Works until it is idle, or needs a piece.
    fn work(&mut self) -> Option<PieceRequest> {
        for _ in 0..10_000 {
            match self.step() {
                Step::Idle => return None,
                Step::Wants(request) => return Some(request),
                _ => {}
            }
        }
        panic!("the work does not end");
    }

    fn copy_from(&mut self, peer: &mut Self) {
        while let Some(request) = self.work() {
            let piece = peer.archive.read_piece(request).unwrap();
            assert_matches!(self.archive.take_piece(&piece), Step::Worked);
        }
    }

    /// Adds a file that ends with its last event.
    fn add(&mut self, samples: &[Sample]) {
        self.add_with_times(samples, samples[0].second, samples[samples.len() - 1].second);
    }

    fn add_with_times(&mut self, samples: &[Sample], first_second: u64, last_second: u64) {
        let span = Span::new(self.end, self.end.plus(samples.len() as u64));
        let mut runs = RunWriter::default();
        for (offset, sample) in (span.first.0..).zip(samples) {
            let attributes =
                &Vec::from_iter(sample.attributes.iter().map(|(name, it)| (*name, it.as_bytes())));
            let topic = &sample.topic;
            let parts = EventParts {
                sequence: Sequence(1),
                timestamp_unix_ns: 0,
                priority: 0,
                topic,
                attributes,
                body: b"",
            };
            let mut bytes = Vec::new();
            encode_event(&mut bytes, &parts).unwrap();
            runs.push(Archived {
                index: LogIndex(offset),
                written_unix_ns: EPOCH_NS + (sample.second + sample.downtime_s) * NS_PER_S,
                offset: Offset(offset),
                producer: "shop",
                event: parse_event(&bytes).unwrap().0,
            });
        }
        self.end = span.next;
        let piece = Piece {
            rules_index: self.work().unwrap().rules_index,
            span,
            boundary: span.next,
            first_time_ns: first_second * NS_PER_S,
            last_time_ns: last_second * NS_PER_S,
            runs: runs.take(),
        };
        assert_matches!(self.archive.take_piece(&piece), Step::Worked);
        assert_eq!(self.work(), None);
    }

    fn names(&self) -> BTreeSet<String> {
        let files = fs::read_dir(self.dir.path().join(ARCHIVE_NAME)).unwrap();
        files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect()
    }

    /// The offsets of the events in its files, also of erased ones.
    fn stored(&self) -> Vec<u64> {
        let mut archive = Archive::new(RealDisk, self.dir.path(), LIMITS);
        archive.set_rules(Arc::new(ArchiveRules { index: self.rules().index, ..keep_all(None) }));
        archive.load(LogIndex(COUNTER_MAX), Offset::ZERO).unwrap();
        let mut offsets = Vec::new();
        let mut next = archive.find_next(Offset(1));
        while next < NEVER {
            next = archive.visit(Span::new(next, NEVER), |archived| offsets.push(archived.offset.0)).unwrap();
            next = archive.find_next(next);
        }
        offsets
    }

    fn clean_index(&self) -> LogIndex {
        self.archive.report(self.end, self.end).unwrap().clean_index
    }

    fn assert_clean(&mut self) {
        assert_eq!(self.work(), None);
        assert_eq!(self.clean_index(), self.rules().index);
    }

    fn has_gaps(&self) -> bool {
        self.archive.gaps()[0].first < self.end
    }

    fn set_time(&mut self, second: u64, downtime_s: u64) {
        self.archive.set_time(second * NS_PER_S, EPOCH_NS + (second + downtime_s) * NS_PER_S);
    }

    /// Does what the leader does. Returns the offsets that remain.
    fn age(&mut self, age_s: u64, second: u64) -> Vec<u64> {
        self.change_rules(|rules| rules.rules[0].keeping.age_ns = age_s * NS_PER_S);
        let aged = self.archive.find_aged(second * NS_PER_S)[0];
        self.change_rules(|rules| {
            let keeping = &mut rules.rules[0].keeping;
            keeping.first_offset = keeping.first_offset.max(aged);
        });
        self.assert_clean();
        self.stored()
    }
}

/// One file with an event every five seconds, from second 0 to 35.
fn merge_forty_seconds() -> Node {
    let mut node = Node::new(MERGING);
    for second in [0, 10, 20, 30] {
        node.add(&[at(second), at(second + 5)]);
    }
    assert_eq!(node.names().len(), 1);
    node
}

#[test]
fn merged_events_keep_their_own_times() {
    let mut node = merge_forty_seconds();
    let mut peer = node.new_peer();
    peer.copy_from(&mut node);
    for (node, downtime_s) in [(&mut node, 0), (&mut peer, 3600)] {
        node.set_time(40, downtime_s);
        let found = node.archive.estimate_log_time_ns(Offset(4), EPOCH_NS + 15 * NS_PER_S);
        assert_eq!(found, Some(15 * NS_PER_S));
    }
}

#[test]
fn shorter_rule_deletes_inside_a_merged_file() {
    // Time in which no node runs does not count.
    for downtime_s in [0, 3600] {
        let mut node = merge_forty_seconds();
        for (second, remaining) in [(36, vec![6, 7, 8]), (37, vec![7, 8]), (42, vec![8]), (47, vec![])] {
            node.set_time(second, downtime_s);
            assert_eq!(node.age(11, second), remaining, "second {second}");
        }
    }
}

#[test]
fn early_first_time_deletes_no_young_event() {
    // In release 0.4, a file has the times of its segments.
    let mut node = Node::new(LIMITS);
    node.add_with_times(&[at(50), at(60)], 0, 100);
    node.set_time(100, 0);
    assert_eq!(node.archive.estimate_log_time_ns(Offset(1), EPOCH_NS + 50 * NS_PER_S), Some(50 * NS_PER_S));
    assert_eq!(node.age(51, 100), [1, 2]);
    assert_eq!(node.age(49, 100), [2]);
}

#[test]
fn clock_that_is_behind_deletes_no_young_event() {
    // With the smaller error, the times of the events still rise.
    for error_s in [4, 3600] {
        let mut node = Node::new(MERGING);
        let with_right_clock = |second| Sample { downtime_s: error_s, ..at(second) };
        node.add(&[with_right_clock(0), with_right_clock(5)]);
        [10, 20, 30].into_iter().for_each(|second| node.add(&[at(second), at(second + 5)]));
        assert_eq!(node.names().len(), 1);
        node.restart_with(node.rules());
        let mut peer = node.new_peer();
        peer.copy_from(&mut node);
        for node in [&mut node, &mut peer] {
            for (second, young) in [(35, &[6, 7, 8][..]), (40, &[7, 8]), (45, &[8])] {
                node.set_time(second, error_s);
                assert!(node.age(11, second).ends_with(young), "{error_s} s behind, second {second}");
            }
            assert_eq!(node.age(11, 47), [0; 0]);
        }
    }
}

#[test]
fn file_without_a_known_lag_waits_for_its_last_event() {
    for is_rewritten in [false, true] {
        let mut node = Node::with_rules(LIMITS, keep_all(None));
        node.add(&[at(0), at(5), Sample { second: 10, ..order("bob") }, at(30)]);
        node.change_rules(|rules| rules.history = Some(History::default()));
        if is_rewritten {
            node.erase(Erased::Key(b"bob"));
        }
        node.assert_clean();
        let mut peer = node.new_peer();
        peer.copy_from(&mut node);
        for node in [&mut node, &mut peer] {
            node.set_time(40, 0);
            assert_eq!(
                node.archive.estimate_log_time_ns(Offset(2), EPOCH_NS + 5 * NS_PER_S),
                Some(5 * NS_PER_S)
            );
            assert_eq!(node.age(11, 40)[0], 1);
            assert_eq!(node.age(9, 40), [0; 0]);
        }
    }
}

#[test]
fn downtime_inside_a_file_shortens_no_wait() {
    let mut node = Node::new(LIMITS);
    node.add(&[at(0), Sample { downtime_s: 3600, ..at(10) }, Sample { downtime_s: 3600, ..at(30) }]);
    node.set_time(40, 3600);
    assert_eq!(node.archive.estimate_log_time_ns(Offset(2), EPOCH_NS + 3610 * NS_PER_S), Some(10 * NS_PER_S));
    assert_eq!(node.age(35, 40), [2, 3]);
}

#[test]
fn files_with_the_same_topics_are_merged() {
    let topics = |first: usize| {
        Vec::from_iter((first..first + 20).map(|number| Sample { topic: format!("t{number}"), ..at(0) }))
    };
    // The directory of one file has room for 20 topics, but not for 40.
    for (step, files) in [(0, 1), (20, 7)] {
        let mut node = Node::new(MERGING);
        (0..7).for_each(|file| node.add(&topics(file * step)));
        assert_eq!(node.names().len(), files);
        assert_eq!(node.stored(), Vec::from_iter(1..=140));
    }
}

#[test]
fn erasure_rewrites_only_files_with_a_match() {
    for history in [None, Some(History::default())] {
        let mut node = Node::with_rules(LIMITS, keep_all(history));
        for key in ["bob", "cyd", "dan", "eve"] {
            node.add(&["ada", "ada", "ada", "ada", key].map(order));
        }
        let before = Vec::from_iter(node.names());
        node.erase(Erased::Key(b"cyd"));
        node.erase(Erased::Offset(Offset(16)));
        assert_eq!(node.clean_index(), LogIndex(1));
        node.assert_clean();
        assert_eq!(
            Vec::from_iter(before.iter().map(|it| node.names().contains(it))),
            [true, false, true, false]
        );
        assert_eq!(node.stored(), Vec::from_iter((1..=20).filter(|offset| ![10, 16].contains(offset))));
        let has_index = |name: &String| FileName::parse(name).unwrap().clean_index > LogIndex::ZERO;
        assert!(node.names().iter().all(|name| has_index(name) == history.is_some()));
    }
}

#[test]
fn frequent_erasures_starve_no_file() {
    let mut node = Node::new(ArchiveLimits { erasures: ErasureLimits::default(), ..LIMITS });
    for _ in 0..3 {
        node.add(&["ada", "ada", "ada", "ada", "ada", "bob"].map(order));
    }
    node.erase(Erased::Key(b"bob"));
    for number in 0..200 {
        node.erase(Erased::Key(number.to_string().as_bytes()));
        node.step();
    }
    assert!(node.clean_index() > LogIndex(100));
    assert_eq!(node.stored(), Vec::from_iter((1..=18).filter(|offset| offset % 6 != 0)));
}

#[test]
fn copy_proceeds_beside_erasures() {
    let mut sender = Node::new(ArchiveLimits { erasures: ErasureLimits::default(), ..LIMITS });
    for file in 0..3 {
        sender.add(&[0, 1, 2, 3, 4, 5].map(|number| order(&(6 * file + number + 1).to_string())));
    }
    let mut node = sender.new_peer();
    let mut erased = BTreeSet::new();
    while node.has_gaps() {
        let step = node.step();
        assert!(!matches!(step, Step::Idle) && node.archive.work.scan.is_none(), "gaps come first");
        let Step::Wants(request) = step else { continue };
        // The sender answers before it knows the next erasure, which is of an event in this piece.
        let piece = sender.archive.read_piece(request).unwrap();
        erased.insert(piece.span.first.0);
        node.erase(Erased::Key(piece.span.first.to_string().as_bytes()));
        assert_matches!(node.archive.take_piece(&piece), Step::Worked);
        sender.archive.set_rules(Arc::new(node.rules()));
    }
    assert_eq!(node.names().len(), 3, "no draft has ended early");
    assert_eq!(node.stored(), Vec::from_iter((1..=18).filter(|offset| !erased.contains(offset))));
}

#[test]
fn piece_from_unsuitable_rules_is_refused() {
    let mut sender = Node::new(LIMITS);
    sender.add(&[order("ada")]);
    let changes: [fn(&mut ArchiveRules); 2] = [
        |rules| rules.rules[0].keeping.since = rules.index,
        |rules| rules.history = Some(History { forgotten: rules.index, ..History::default() }),
    ];
    for change in changes {
        let mut node = sender.new_peer();
        let piece = sender.archive.read_piece(node.work().unwrap()).unwrap();
        node.change_rules(change);
        let request = node.work().unwrap();
        assert_matches!(node.archive.take_piece(&piece), Step::Idle);
        assert!(sender.archive.read_piece(request).unwrap().span.is_empty());
    }
    let mut node = sender.new_peer();
    sender.erase(Erased::All);
    let from_later_rules = sender.archive.read_piece(node.work().unwrap()).unwrap();
    assert_matches!(node.archive.take_piece(&from_later_rules), Step::Idle);
}

/// After a power loss, the files that it has just deleted could return.
#[test]
fn directory_that_cannot_be_synced_stops_reports() {
    let mut node = Node::new(LIMITS);
    node.add(&[order("ada")]);
    node.assert_clean();
    let elsewhere = node.dir.path().join("elsewhere");
    fs::rename(&node.archive.dir, &elsewhere).unwrap();
    assert!(node.archive.sync_directory(Syncing::Directory(LogIndex::ZERO)).is_err());
    assert!(node.archive.report(node.end, node.end).is_none());
    fs::rename(&elsewhere, &node.archive.dir).unwrap();
    node.assert_clean();
}

#[test]
fn dropped_draft_leaves_no_file() {
    let mut sender = Node::new(LIMITS);
    sender.add(&["ada"; 8].map(order));
    let mut node = sender.new_peer();
    let piece = sender.archive.read_piece(node.work().unwrap()).unwrap();
    node.archive.take_piece(&piece);
    node.erase(Erased::All);
    assert_eq!(node.clean_index(), LogIndex(1));
    node.change_rules(|rules| rules.rules.clear());
    assert_eq!(node.names(), BTreeSet::new());
}

#[test]
fn timer_is_erased_with_its_event() {
    let samples = [timer("a", "ada"), timer("ada", "bob"), order("ada"), order("bob")];
    for (erased, remaining) in [(Erased::Key(b"ada"), vec![2, 4]), (Erased::All, vec![])] {
        let mut node = Node::new(LIMITS);
        node.add(&samples);
        node.erase(erased);
        node.assert_clean();
        assert_eq!(node.stored(), remaining);
    }
}

#[test]
fn delete_of_a_timer_is_erased_by_its_name() {
    let delete = |name: &str| {
        let attributes =
            vec![("key", name.to_owned()), ("tercet.row", "delete tercet.later.orders".to_owned())];
        Sample { attributes, ..timer(name, name) }
    };
    let mut node = Node::new(LIMITS);
    node.add(&[timer("ada", "ada"), timer("bob", "bob"), delete("ada"), delete("bob")]);
    node.erase(Erased::Key(b"ada"));
    node.assert_clean();
    assert_eq!(node.stored(), [2, 4]);
}

#[test]
fn timer_is_erased_from_released_files() {
    let mut node = Node::with_rules(LIMITS, ArchiveRules { index: LogIndex(2), ..keep_all(None) });
    node.add(&[timer("a", "ada"), timer("b", "bob")]);
    // Release 0.4 has written this file under rules with the erasure.
    node.erase(Erased::Key(b"ada"));
    let erasures = vec![Erasure { since: LogIndex(2), ..node.rules().erasures[0] }];
    node.restart_with(ArchiveRules { index: LogIndex(2), erasures, ..node.rules() });
    let mut read = Vec::new();
    node.archive.visit(Span::new(Offset(1), Offset(2)), |archived| read.push(archived.offset)).unwrap();
    assert_eq!(read, []);
    node.assert_clean();
    assert_eq!(node.stored(), [2]);
}

#[test]
fn reported_clean_index_survives_within_the_lag() {
    let mut node = Node::new(LIMITS);
    node.add(&[order("ada")]);
    let mut names = BTreeSet::new();
    for number in 0..30 {
        node.erase(Erased::Key(number.to_string().as_bytes()));
        // In the second half, it is slow.
        (0..if number < 15 { 20 } else { number % 2 }).for_each(|_| drop(node.step()));
        let name = node.names().pop_first().unwrap();
        let named_index = FileName::parse(&name).unwrap().clean_index;
        assert!(node.clean_index() <= named_index.plus(LIMITS.erasures.lag as u64));
        names.insert(name);
    }
    node.assert_clean();
    assert!(names.len() <= 11, "one rename for three erasures");
}

#[test]
fn file_from_before_a_forgotten_erasure_is_refused() {
    let mut node = Node::new(LIMITS);
    node.add(&["ada", "bob"].map(order));
    node.add(&[order("cyd")]);
    let mut backup = node.new_peer();
    backup.copy_from(&mut node);
    for key in ["bob", "1", "2", "3", "4", "5"] {
        node.erase(Erased::Key(key.as_bytes()));
    }
    node.assert_clean();
    node.change_rules(|rules| {
        let forgotten = rules.erasures.remove(0).since;
        rules.history = Some(History { forgotten, ..History::default() });
    });
    node.restart_with(node.rules());
    assert!(!node.has_gaps());

    let old_names = backup.names();
    backup.restart_with(node.rules());
    assert_eq!(backup.work().unwrap().span, Span::new(Offset(1), node.end));
    assert!(backup.archive.visit(Span::new(Offset(1), NEVER), |_| ()).is_err());
    assert_eq!(backup.names(), old_names, "they may be the last copies");
    assert_eq!(backup.clean_index(), LogIndex(1));
    backup.copy_from(&mut node);
    backup.assert_clean();
    assert_eq!(backup.stored(), [1, 3]);
}

#[test]
fn name_from_a_lost_log_vouches_for_nothing() {
    let mut node = Node::new(LIMITS);
    node.add(&["ada", "bob"].map(order));
    for key in ["1", "2", "3"] {
        node.erase(Erased::Key(key.as_bytes()));
    }
    node.assert_clean();
    node.restart_with(keep_all(Some(History::default())));
    node.assert_clean();
    for key in ["bob", "2", "3"] {
        node.erase(Erased::Key(key.as_bytes()));
    }
    node.restart_with(node.rules());
    node.assert_clean();
    assert_eq!(node.stored(), [1]);
}
