//! The division of partitions, with workers that do at once what they are told.

use std::collections::BTreeMap;

use tercet_core::base::clock::NS_PER_MS;
use tercet_core::base::ids::Offset;
use tercet_core::base::prng::Prng;
use tercet_core::protocol::client::Work;

use super::Workers;
use super::division::{Division, Report};
use crate::agent::rings::commands::ConnectionId;
use crate::agent::rings::control::CommitTail;

struct Bench {
    workers: Workers,
    programs: BTreeMap<u32, Work<'static>>,
    /// These send nothing.
    frozen: Vec<u32>,
    is_shared: bool,
    now_ms: u64,
}

const fn connection(number: u32) -> ConnectionId {
    ConnectionId { slot: number, generation: number }
}

impl Bench {
    fn with(count: u32, is_shared: bool) -> Self {
        let tail = CommitTail::default();
        tail.set_committed(1, 100);
        let workers = Workers::new(tail);
        let mut bench = Self { workers, programs: BTreeMap::new(), frozen: Vec::new(), is_shared, now_ms: 0 };
        (1..=count).for_each(|number| bench.join(number));
        bench
    }

    fn join(&mut self, number: u32) {
        let work = Work { name: "c", is_shared: self.is_shared, worker: number.into(), ..Work::default() };
        self.programs.insert(number, work);
        self.send(number);
    }

    fn close(&mut self, number: u32) {
        self.programs.remove(&number);
        self.workers.close(connection(number), self.now_ms * NS_PER_MS);
        self.deliver();
    }

    fn send(&mut self, number: u32) {
        let address = || format!("host-{number}");
        self.workers.report(connection(number), &self.programs[&number], address, self.now_ms * NS_PER_MS);
        self.deliver();
    }

    fn deliver(&mut self) {
        for (ConnectionId { slot, .. }, reply) in self.workers.take_replies() {
            if self.frozen.contains(&slot) {
                continue;
            }
            let is_other = |(number, _): &(&u32, _)| **number != slot && !self.frozen.contains(number);
            let others = self.programs.iter().filter(is_other).fold(0, |all, (_, work)| all | work.held);
            let work = self.programs.get_mut(&slot).unwrap();
            assert_eq!(reply.partitions & others, 0, "another worker holds it");
            work.assigned = reply.partitions;
            work.held = reply.partitions | work.running;
            work.can_wait = true;
            self.send(slot);
        }
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / 100 {
            self.now_ms += 100;
            self.workers.tick(self.now_ms * NS_PER_MS, |_| false);
            self.deliver();
        }
    }

    /// The worker begins an event of its lowest partition.
    fn begin(&mut self, number: u32, offset: u64) {
        let work = self.programs.get_mut(&number).unwrap();
        work.running = work.held & work.held.wrapping_neg();
        work.offset = Offset(offset);
        self.send(number);
    }

    fn counts(&self) -> Vec<u32> {
        self.programs.values().map(|work| work.held.count_ones()).collect()
    }

    fn sets(&self) -> Vec<u64> {
        self.programs.values().map(|work| work.held).collect()
    }
}

#[test]
fn new_worker_gets_its_part_and_nothing_else_moves() {
    let mut bench = Bench::with(1, true);
    for number in 2..=70 {
        let before = bench.sets();
        bench.join(number);
        assert!(before.iter().zip(bench.sets()).all(|(before, now)| now & !before == 0));
        let counts = bench.counts();
        let part = 64 / number;
        assert!(counts.iter().all(|count| (part..=part + 1).contains(count)), "{counts:?}");
        assert_eq!(counts.iter().sum::<u32>(), 64);
    }
}

#[test]
fn restarted_program_gets_the_same_partitions() {
    let mut bench = Bench::with(4, true);
    let before = bench.sets();
    bench.close(4);
    bench.pass(900);
    assert_eq!(bench.counts(), [16; 3]);
    bench.join(5);
    assert_eq!(bench.sets(), before);
    bench.close(5);
    bench.pass(1000);
    assert_eq!(bench.counts(), [22, 21, 21]);
}

#[test]
fn returning_worker_waits_for_the_event_of_another() {
    let mut bench = Bench::with(2, true);
    bench.frozen.push(2);
    bench.pass(3100);
    bench.begin(1, 50);
    let returning = bench.programs[&2];
    let running = bench.programs[&1].running;
    assert_eq!((bench.counts(), returning.held & running), (vec![64, 32], running));
    bench.workers.report(connection(2), &returning, String::new, bench.now_ms * NS_PER_MS);
    let replies = bench.workers.take_replies();
    let (_, reply) = replies.iter().find(|(to, _)| *to == connection(2)).unwrap();
    assert_eq!(reply.partitions, 0, "the first one has not reported that it has given any up");
}

#[test]
fn standby_takes_over_from_a_closed_or_silent_program() {
    let mut bench = Bench::with(3, false);
    // The first one is far behind, and between two events.
    bench.programs.iter_mut().for_each(|(number, work)| {
        work.offset = Offset(1);
        work.is_free = *number > 1;
    });
    bench.pass(10_000);
    assert_eq!(bench.counts(), [1, 0, 0]);
    bench.close(1);
    assert_eq!(bench.counts(), [1, 0]);
    bench.frozen.push(2);
    bench.pass(2900);
    assert_eq!(bench.counts(), [1, 0]);
    bench.now_ms += 100;
    bench.workers.tick(bench.now_ms * NS_PER_MS, |_| true);
    assert!(bench.workers.take_replies().iter().all(|(_, reply)| reply.other == "host-2"), "it isn't read");
    bench.pass(100);
    bench.frozen.clear();
    bench.send(2);
    assert_eq!(bench.counts(), [0, 1]);
}

#[test]
fn worker_that_has_missed_a_report_is_passed_over() {
    // After a silent program, and after a closed connection.
    for is_closed in [false, true] {
        let mut bench = Bench::with(3, false);
        bench.frozen.push(1);
        bench.pass(900);
        bench.frozen.push(2);
        bench.pass(2000);
        if is_closed {
            bench.close(1);
        } else {
            bench.pass(100);
        }
        assert_eq!((bench.programs[&2].held, bench.programs[&3].held), (0, 1), "{is_closed}");
    }

    // It has joined after an election, and then frozen.
    let mut bench = Bench::with(2, true);
    bench.workers.restart(0);
    bench.send(1);
    bench.join(3);
    bench.frozen.push(3);
    bench.pass(2000);
    bench.send(2);
    assert_eq!(bench.counts(), [32, 32, 0]);
    bench.frozen.clear();
    bench.send(3);
    assert_eq!(bench.counts().iter().min(), Some(&21));
}

#[test]
fn pitfall_66_partition_moves_after_its_event() {
    let mut bench = Bench::with(1, true);
    // The leader doesn't know of this event yet.
    bench.programs.get_mut(&1).unwrap().running = 1;
    bench.join(2);
    assert_eq!(bench.counts(), [33, 31]);
    bench.programs.get_mut(&1).unwrap().running = 0;
    bench.pass(1000);
    assert_eq!(bench.counts(), [32, 32]);
}

#[test]
fn new_leader_waits_for_reports() {
    let mut bench = Bench::with(3, true);
    let before = bench.sets();
    assert_eq!(bench.workers.restart(0).len(), 3);
    bench.frozen.extend([2, 3]);
    bench.join(4);
    bench.send(1);
    bench.pass(2900);
    bench.frozen.retain(|number| *number != 2);
    bench.send(2);
    assert_eq!(bench.sets(), [before[0], before[1], before[2], 0]);
    bench.pass(100);
    assert_eq!(bench.sets(), [before[0], before[1], before[2], before[2]]);

    for (is_new, count) in [(false, 0), (true, 1)] {
        let mut bench = Bench::with(0, false);
        bench.workers.restart(0);
        bench.programs.insert(1, Work { is_new, ..Work::default() });
        bench.send(1);
        assert_eq!(bench.counts(), [count]);
    }
}

#[test]
fn free_worker_helps_with_the_oldest_event() {
    let mut bench = Bench::with(4, true);
    bench.pass(2000);
    // The last one is too new.
    [(1, 50), (2, 20), (3, 101)].into_iter().for_each(|(number, offset)| bench.begin(number, offset));
    bench.programs.get_mut(&4).unwrap().is_free = true;
    bench.send(4);
    assert_eq!(bench.counts(), [16, 8, 16, 24]);
    bench.pass(7000);
    assert_eq!(bench.counts(), [1, 1, 16, 46]);
    let rows = bench.workers.list("c", bench.now_ms * NS_PER_MS);
    assert_eq!(
        (&*rows[1].address, rows[1].offset, rows[1].running_ns),
        ("host-2", Offset(20), 7000 * NS_PER_MS)
    );
    bench.close(3);
    bench.pass(1000);
    assert_eq!(bench.counts(), [1, 1, 62], "not to those that hang");
}

#[test]
fn last_partition_moves_only_from_a_worker_that_hangs() {
    let mut bench = Bench::with(64, true);
    bench.programs.get_mut(&64).unwrap().is_free = true;
    for offset in 1..50 {
        bench.programs.get_mut(&1).unwrap().offset = Offset(offset);
        bench.pass(100);
    }
    assert_eq!(bench.counts(), [1; 64]);
    bench.pass(3000);
    assert_eq!((bench.counts()[0], bench.counts()[63]), (0, 2));
}

#[test]
fn late_requests_open_nothing() {
    let mut bench = Bench::with(2, false);
    let may_open = |bench: &Bench| [1, 2, 3].map(|number| bench.workers.may_open(connection(number), "c"));
    assert_eq!(may_open(&bench), [true, false, false]);
    bench.frozen.push(1);
    bench.pass(3100);
    bench.send(1);
    assert_eq!(may_open(&bench), [false, true, false]);
    // The owner continues on a new connection, and a request of the old one arrives after that.
    bench.workers.report(connection(3), &Work { request_id: 1, ..bench.programs[&2] }, String::new, 0);
    bench.workers.report(connection(2), &bench.programs[&2], String::new, 0);
    assert_eq!(may_open(&bench), [false, false, true]);
}

#[test]
fn older_worker_with_more_topics_keeps_its_work() {
    let mut bench = Bench::with(0, true);
    for (worker, filter) in [(1, "refunds sales"), (2, "sales")] {
        let work = Work { name: "c", is_shared: true, is_new: true, worker, filter, ..Work::default() };
        bench
            .programs
            .insert(worker as _, Work { filter_crc: worker as u32, started_unix_ns: worker, ..work });
        bench.send(worker as _);
        bench.pass(2000);
    }
    assert_eq!([1, 2].map(|number| bench.programs[&number].held), [u64::MAX, 0]);
    bench.close(1);
    bench.pass(2000);
    assert_eq!(bench.programs[&2].held, u64::MAX);
}

#[test]
fn only_workers_with_the_newest_filter_work() {
    for (is_shared, all) in [(false, 1), (true, u64::MAX)] {
        let mut bench = Bench::with(2, is_shared);
        let work =
            Work { name: "c", is_shared, worker: 3, filter_crc: 7, started_unix_ns: 1, ..Work::default() };
        bench.programs.insert(3, work);
        bench.send(3);
        bench.pass(2000);
        assert_eq!([1, 2, 3].map(|number| bench.programs[&number].held), [0, 0, all]);
        bench.close(3);
        bench.pass(2000);
        assert_eq!(bench.programs[&1].held | bench.programs[&2].held, all);
        assert_eq!(bench.programs[&2].held.count_ones(), all.count_ones() / 2);
    }
}

#[test]
fn every_partition_gets_a_worker_in_the_end() {
    for seed in 0..200 {
        let mut prng = Prng::new(seed);
        let mut bench = Bench::with(0, seed % 4 > 0);
        for step in 1..60 {
            let some = bench.programs.keys().nth(prng.below(6) as usize).copied();
            match (prng.below(5), some) {
                (0, Some(number)) => bench.close(number),
                (1, Some(number)) if bench.programs[&number].running == 0 => bench.begin(number, step.into()),
                (1 | 2, Some(number)) => {
                    let work = bench.programs.get_mut(&number).unwrap();
                    work.running = 0;
                    work.is_free = prng.below(2) == 0;
                }
                (3, _) => bench.pass(prng.below(2000)),
                _ => bench.join(step),
            }
        }
        bench.join(100);
        bench.programs.values_mut().for_each(|work| work.running = 0);
        bench.pass(3000);
        assert_eq!(bench.counts().iter().sum::<u32>(), if bench.is_shared { 64 } else { 1 }, "{seed}");
        bench.programs.clone().into_keys().for_each(|number| bench.close(number));
        bench.pass(100);
        assert!(bench.workers.next_deadline_ns().is_none() && bench.workers.connections.is_empty());
    }
}

#[test]
fn first_report_makes_no_worker_stuck() {
    let late = Report { assigned: 0b01, held: 0b01, late_at: Some(7), ..Report::default() };
    let free = Report { assigned: 0b10, held: 0b10, is_free: true, ..Report::default() };
    let mut division = Division::new(0b11, u64::MAX);
    // The late worker loses its last partition only when it reports the same event again.
    for expected in [0b01, 0] {
        division.report(1, late, "", 0);
        division.report(2, free, "", 0);
        assert_eq!(division.offers().next().unwrap().partitions, expected);
    }
}
