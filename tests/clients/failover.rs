//! Leaders and programs are killed again and again.

use std::assert_matches;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use crate::cases::texts;
use crate::cluster::{LIMIT, TestCluster, wait_for};
use crate::driver::{Answer, Driver, Start, event};

const ROUNDS: usize = 5;
/// In each round, this many more events are published before the leader is killed.
const EVENTS: usize = 200;
/// The last event has this body.
const END: &str = "end";

/// What the threads of the test share.
struct Load {
    start: Start,
    servers: String,
    published: AtomicUsize,
    is_over: AtomicBool,
}

impl Load {
    fn connect(&self) -> Driver {
        Driver::connect(self.start, &self.servers)
    }

    /// Publishes the numbers from 1, until the test is over. Each of the programs is killed, and the next one continues where the cluster
    /// says. Returns the last number.
    fn publish(&self, name: &str) -> usize {
        loop {
            let mut driver = self.connect();
            let Answer::Ok(opened) = driver.insist("publisher", &[name]) else { panic!("it is opened") };
            let first: usize = opened[0].parse().expect("a sequence");
            for number in first..first + EVENTS {
                if self.is_over.load(Ordering::Relaxed) {
                    driver.insist("send", &event(name, END));
                    assert_eq!(driver.insist("flush", &[""; 0]), Answer::Ok(vec![]));
                    return number - 1;
                }
                let sent = driver.insist("send", &event(name, &number.to_string()));
                assert_eq!(sent, Answer::Ok(vec![number.to_string()]));
                if number % 3 == 0 {
                    assert_eq!(driver.insist("flush", &[""; 0]), Answer::Ok(vec![]));
                    self.published.fetch_add(3, Ordering::Relaxed);
                    // A faster one only makes the test longer.
                    std::thread::sleep(Duration::from_millis(2));
                }
            }
        }
    }

    /// Reads a topic until the end. Each of the programs continues at the position of the one before.
    fn subscribe(&self, topic: &str) -> Vec<String> {
        let mut found = Vec::new();
        let mut position = "earliest".to_owned();
        loop {
            let mut driver = self.connect();
            assert_eq!(driver.insist("subscriber", &[&*position, topic]), Answer::Ok(vec![]));
            for _ in 0..2 * EVENTS {
                found.push(driver.event("next").text());
                if found[found.len() - 1] == END {
                    return found;
                }
            }
            position = driver.ok("position", [""; 0]).remove(0);
        }
    }

    /// Copies a topic until the end, exactly once, although each of the programs is killed before it has stored its last outputs.
    fn consume(&self, topic: &str, to: &str) {
        loop {
            let mut driver = self.connect();
            let opened = driver.insist("consumer", &[to, "earliest", topic, "0"]);
            assert_eq!(opened, Answer::Ok(vec![]));
            for _ in 0..EVENTS {
                let body = driver.event("begin").text();
                for part in ["a", "b"] {
                    driver.ok("output", event(to, &format!("{body}{part}")));
                }
                // After a temporary error, the outputs are still written.
                assert_matches!(driver.call("commit", [""; 0]), Answer::Ok(_) | Answer::Error(1, _));
                if body == END {
                    assert_eq!(driver.insist("flush_consumer", &[""; 0]), Answer::Ok(vec![]));
                    return;
                }
            }
        }
    }
}

/// All numbers up to the last one, then the end.
fn numbers(last: usize) -> impl Iterator<Item = String> {
    (1..=last).map(|number| number.to_string()).chain([END.to_owned()])
}

pub fn killed_leaders_and_programs_lose_nothing(start: Start) {
    let mut cluster = TestCluster::start(3);
    let load = Load {
        start,
        servers: cluster.servers(),
        published: AtomicUsize::new(0),
        is_over: AtomicBool::new(false),
    };
    std::thread::scope(|scope| {
        let publishers = ["one", "two"].map(|name| scope.spawn(|| load.publish(name)));
        let subscriber = scope.spawn(|| load.subscribe("one"));
        let consumer = scope.spawn(|| load.consume("two", "copies"));
        for round in 1..=ROUNDS {
            wait_for("events in each round", || {
                (load.published.load(Ordering::Relaxed) > round * EVENTS).then_some(())
            });
            let leader = cluster.leader();
            cluster.nodes[leader].kill();
            cluster.nodes[leader].start();
        }
        load.is_over.store(true, Ordering::Relaxed);
        let [one, two] = publishers.map(|publisher| publisher.join().expect("all events are acknowledged"));
        let found = subscriber.join().expect("all events arrive");
        assert!(found.into_iter().eq(numbers(one)), "the subscriber has other events");
        consumer.join().expect("all events are processed");
        let copies = texts(&mut load.connect(), "copies");
        let expected = numbers(two).flat_map(|body| ["a", "b"].map(|part| format!("{body}{part}")));
        assert!(copies.into_iter().eq(expected), "the consumer has written other outputs");
    });
}

pub fn tables_outlive_their_leaders(start: Start) {
    let mut cluster = TestCluster::start(3);
    let mut driver = Driver::connect(start, &cluster.servers());
    let limit = [LIMIT.as_millis().to_string()];
    driver.ok("table", ["t"]);
    let mut offset = driver.ok("put", ["a", "first", "absent"]).remove(0);
    driver.ok("watch", [""]);
    assert_eq!(driver.ok("change", &limit), ["put", "a", "first", &offset]);
    assert_eq!(driver.ok("change", &limit)[0], "caught_up");
    for value in ["second", "third"] {
        let leader = cluster.leader();
        cluster.nodes[leader].kill();
        let old = offset.clone();
        offset = driver.ok("put", ["a", value, &old]).remove(0);
        assert_eq!(driver.error("put", ["a", "late", &old]).0, 9);
        assert_eq!(driver.ok("get", ["a", "0"]), ["a", value, &offset]);
        assert_eq!(driver.ok("change", &limit), ["put", "a", value, &offset]);
        cluster.nodes[leader].start();
    }
    driver.end();
}
