//! What happens to events while the program does something else, and at its end.

use std::assert_matches;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use super::fake::FakeCluster;
use super::publisher::{TIMEOUT, assert_covers, assert_log, flush, publish_range};
use super::publisher_trouble::with_200_in_flight;
use crate::{Ack, Error, Event, Publisher, wait};

#[test]
fn events_leave_without_further_calls() {
    let cluster = FakeCluster::start(1);
    let mut publisher = cluster.client().publisher("p").unwrap();
    for round in 0..5 {
        // The thread is busy, sleeps, or waits for the network.
        std::thread::sleep(Duration::from_millis(round * 3));
        publish_range(&mut publisher, round * 3 + 1, round * 3 + 3);
        cluster.wait("all events", |state| state.log.len() as u64 == round * 3 + 3);
    }
    while publisher.in_flight() > 0 {
        std::thread::yield_now();
    }
    assert_covers(&publisher.poll(Duration::ZERO).unwrap().collect::<Vec<_>>(), 1, 15);
}

#[test]
fn program_that_polls_while_events_are_in_flight_gets_all_acknowledgements() {
    let cluster = FakeCluster::start(1);
    let mut publisher = cluster.client().publisher("p").unwrap();
    let mut acks = Vec::new();
    for round in 0..5 {
        publish_range(&mut publisher, round * 3 + 1, round * 3 + 3);
        cluster.wait("all events", |state| state.log.len() as u64 == round * 3 + 3);
        // The thread receives the acknowledgements.
        std::thread::sleep(Duration::from_millis(20));
        while publisher.in_flight() > 0 {
            acks.extend(publisher.poll(Duration::ZERO).unwrap());
        }
    }
    assert_covers(&acks, 1, 15);
}

#[test]
fn event_behind_an_unacknowledged_one_leaves() {
    let cluster = FakeCluster::start(1);
    cluster.state().ack_limit = 0;
    let mut publisher = cluster.client().publisher("p").unwrap();
    for n in 1..=5 {
        publish_range(&mut publisher, n, n);
        cluster.wait("the event", |state| state.log.len() as u64 == n);
        std::thread::sleep(Duration::from_millis(n));
    }
    assert_eq!(publisher.in_flight(), 5);
    cluster.release();
    assert_covers(&flush(&mut publisher), 1, 5);
}

#[test]
fn idle_program_follows_a_new_leader() {
    let cluster = FakeCluster::start(3);
    let (mut publisher, mut acks) = with_200_in_flight(&cluster);
    cluster.elect(2, Some(150));
    cluster.wait("the events at the new leader", |state| state.log.len() == 300);
    acks.extend(flush(&mut publisher));
    assert_covers(&acks, 1, 300);
    assert_log(&cluster, 300);
}

#[test]
fn outage_is_logged_once() {
    let log = tempfile::NamedTempFile::new().unwrap();
    tracing_subscriber::fmt().with_max_level(tracing::Level::INFO).with_writer(log.reopen().unwrap()).init();
    let count = |text: &str| std::fs::read_to_string(&log).unwrap().matches(text).count();
    for name in ["own thread", "event loop"] {
        let cluster = FakeCluster::start(1);
        cluster.state().ack_limit = 0;
        let mut publisher = cluster.client().publisher(name).unwrap();
        if name == "event loop" {
            publisher.as_fd();
        }
        let waits = format!("'{name}' waits");
        let continues = format!("'{name}' continues");
        publish_range(&mut publisher, 1, 3);
        let started = Instant::now();
        while count(&waits) == 0 {
            assert!(started.elapsed() < TIMEOUT);
            std::thread::sleep(Duration::from_millis(10));
            if !publisher.has_thread() {
                publisher.poll(Duration::ZERO).unwrap().count();
            }
        }
        publish_range(&mut publisher, 4, 9);
        cluster.release();
        publisher.flush().unwrap();
        publish_range(&mut publisher, 10, 20);
        publisher.flush().unwrap();
        assert_eq!((count(&waits), count(&continues)), (1, 1), "{name}");
    }
}

#[test]
fn time_of_the_thread_is_no_timeout() {
    let cluster = FakeCluster::start(1);
    cluster.state().ack_limit = 0;
    let mut publisher = cluster.client().with_timeout(Duration::from_secs(1)).publisher("p").unwrap();
    publish_range(&mut publisher, 1, 3);
    std::thread::sleep(Duration::from_millis(1100));
    assert_eq!(publisher.poll(Duration::ZERO).unwrap().count(), 0);
    let error = publisher.flush().unwrap_err();
    assert_matches!(error, Error::NoProgress { waiting: 3, .. });
}

#[test]
fn only_left_events_need_a_thread() {
    let cluster = FakeCluster::start(1);
    let mut publisher = cluster.client().publisher("p").unwrap();
    publisher.publish(Event::new("t", "")).unwrap();
    assert!(!publisher.has_thread(), "`publish` waits by itself");
    wait(&mut [&mut publisher], Duration::ZERO).unwrap();
    publisher.send(Event::new("t", "")).unwrap();
    assert!(!publisher.has_thread(), "the program has an event loop");
    let mut other = cluster.client().publisher("p").unwrap();
    other.send(Event::new("t", "")).unwrap();
    assert!(other.has_thread());
}

#[test]
fn dropped_publisher_delivers_its_events() {
    let cluster = FakeCluster::start(1);
    for manual in [false, true] {
        let mut publisher = cluster.client().publisher("p").unwrap();
        if manual {
            wait(&mut [&mut publisher], Duration::ZERO).unwrap();
        }
        let from = publisher.next_sequence();
        publish_range(&mut publisher, from, from + 999);
        drop(publisher);
        assert_log(&cluster, from + 999);
    }
}

#[test]
fn closing_reports_the_events_that_are_left() {
    let cluster = FakeCluster::start(1);
    let client = cluster.client().with_timeout(Duration::from_secs(1));
    let mut publisher = client.publisher("p").unwrap();
    publish_range(&mut publisher, 1, 100);
    assert_eq!(publisher.close(), Ok(()));
    assert_log(&cluster, 100);
    cluster.state().ack_limit = 105;
    let mut publisher = client.publisher("p").unwrap();
    publish_range(&mut publisher, 101, 112);
    let error = publisher.close().unwrap_err();
    assert_matches!(error, Error::NotFlushed { waiting: 7, .. });
    assert!(!error.is_temporary(), "the publisher has ended");
    assert!(error.to_string().starts_with("7 events are not"), "{error}");
}

#[test]
fn dropping_ends_without_acknowledgements() {
    let cluster = FakeCluster::start(1);
    cluster.state().ack_limit = 0;
    let mut publisher = cluster.client().with_timeout(Duration::from_secs(2)).publisher("p").unwrap();
    publish_range(&mut publisher, 1, 3);
    drop(publisher);

    // After a final error and during a panic, there is no wait.
    let started = Instant::now();
    for _ in 0..20 {
        let mut old = cluster.client().publisher("p").unwrap();
        cluster.client().publisher("p").unwrap();
        old.send(Event::new("t", "")).unwrap();
        assert_matches!(old.flush(), Err(Error::Fenced { .. }));
        drop(old);
        let mut publisher = cluster.client().publisher("p").unwrap();
        publisher.send(Event::new("t", "")).unwrap();
        let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            let _publisher = publisher;
            std::panic::resume_unwind(Box::new(()));
        }));
        panicked.unwrap_err();
    }
    assert!(started.elapsed() < TIMEOUT);
}

#[test]
fn program_that_only_sends_never_fails() {
    let cluster = FakeCluster::start(1);
    let mut publisher = cluster.client().publisher("p").unwrap();
    let send = |publisher: &mut Publisher, n: u64| {
        // Another producer's event, so that the offsets aren't consecutive.
        cluster.state().log.push((0, Vec::new()));
        let sent = publisher.send(Event::new("t", ""));
        cluster.wait("the event", |state| sent.is_err() || state.log.len() as u64 == 2 * n);
        sent
    };
    for n in 1..=250 {
        assert_eq!(send(&mut publisher, n), Ok(n));
    }
    publisher.flush().unwrap();
    let acks: Vec<Ack> = publisher.poll(Duration::ZERO).unwrap().take(249).collect();
    assert!(acks.iter().map(|ack| ack.sequence).eq(1..=249));
    assert_eq!((acks[0].offset, acks[248].offset), (None, Some(498)));
    // From now on it takes them.
    let error = (251..).find_map(|n| send(&mut publisher, n).err());
    // Several acknowledgements can arrive together.
    assert_matches!(error, Some(Error::AcksNotTaken { held: 100..110 }));
}
