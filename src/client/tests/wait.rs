//! Waiting for several clients.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::fake::FakeCluster;
use super::publisher::{TIMEOUT, assert_covers, assert_log, publish_range};
use crate::{Client, Event, Readable, StartAt, arm, wait};

/// Waits until one of the clients has something to do, and checks that `is_done` becomes true soon.
fn wait_until(mut is_done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !is_done() {
        assert!(started.elapsed() < TIMEOUT / 2, "it doesn't wake up");
    }
}

#[test]
fn wait_returns_for_an_event() {
    let cluster = FakeCluster::start(1);
    super::subscriber::fill(&cluster, 2, 1);
    cluster.state().behind = vec![(1, 1)];
    let mut subscriber = cluster.client().subscribe(StartAt::Latest, "").unwrap();
    let mut publisher = cluster.client().publisher("p").unwrap();
    assert_eq!(subscriber.next(Duration::ZERO), Ok(None));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(Duration::from_millis(50));
            cluster.deliver(1);
        });
        wait_until(|| {
            wait(&mut [&mut subscriber, &mut publisher], TIMEOUT).unwrap();
            assert_eq!(publisher.poll(Duration::ZERO).unwrap().count(), 0);
            subscriber.next(Duration::ZERO).unwrap().is_some_and(|event| event.offset == 2)
        });
    });
}

#[test]
fn wait_returns_for_events_already_received() {
    let cluster = FakeCluster::start(1);
    super::subscriber::fill(&cluster, 4, 3);
    let mut subscriber = cluster.client().subscribe(StartAt::Earliest, "").unwrap();
    for offset in 1..=12 {
        wait_until(|| {
            wait(&mut [&mut subscriber], TIMEOUT).unwrap();
            subscriber.next(Duration::ZERO).unwrap().is_some_and(|event| event.offset == offset)
        });
    }
}

#[test]
fn wait_returns_for_an_acknowledgement() {
    let cluster = FakeCluster::start(1);
    cluster.state().ack_limit = 0;
    let mut subscriber = cluster.client().subscribe(StartAt::Latest, "").unwrap();
    let mut publisher = cluster.client().publisher("p").unwrap();
    publisher.send(Event::new("t", b"1")).unwrap();
    publisher.send(Event::new("t", b"2")).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // `wait` sends the second event.
            cluster.wait("both events", |state| state.log.len() == 2);
            cluster.release();
        });
        let mut acks = 0;
        wait_until(|| {
            wait(&mut [&mut subscriber, &mut publisher], TIMEOUT).unwrap();
            acks += publisher.poll(Duration::ZERO).unwrap().count();
            acks == 2
        });
    });
    publisher.send(Event::new("t", b"3")).unwrap();
    publisher.flush().unwrap();
    wait_until(|| {
        wait(&mut [&mut subscriber, &mut publisher], TIMEOUT).unwrap();
        publisher.poll(Duration::ZERO).unwrap().count() == 1
    });
}

#[test]
fn wait_returns_for_a_waker() {
    let cluster = FakeCluster::start(1);
    let mut subscriber = cluster.client().subscribe(StartAt::Latest, "").unwrap();
    let mut publisher = cluster.client().publisher("p").unwrap();
    for waker in [subscriber.waker(), publisher.waker()] {
        let started = Instant::now();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                std::thread::sleep(Duration::from_millis(50));
                waker.wake().unwrap();
            });
            // Other reasons, such as a ping, can end it earlier.
            while started.elapsed() < Duration::from_millis(50) {
                wait(&mut [&mut subscriber, &mut publisher], TIMEOUT).unwrap();
            }
        });
        assert!(started.elapsed() < TIMEOUT / 2, "{:?}", started.elapsed());
        assert_eq!(subscriber.next(Duration::ZERO), Ok(None));
        assert_eq!(publisher.poll(Duration::ZERO).unwrap().count(), 0);
    }
}

#[test]
fn wake_during_another_call_ends_the_next_wait() {
    let cluster = FakeCluster::start(1);
    let mut publisher = cluster.client().publisher("p").unwrap();
    let started = Instant::now();
    publisher.waker().wake().unwrap();
    publisher.publish(Event::new("t", b"")).unwrap();
    wait(&mut [&mut publisher], TIMEOUT).unwrap();
    assert_eq!(publisher.poll(Duration::ZERO).unwrap().count(), 0);

    publisher.waker().wake().unwrap();
    publisher.publish(Event::new("t", b"")).unwrap();
    assert_eq!(publisher.poll(TIMEOUT).unwrap().count(), 0);
    assert!(started.elapsed() < TIMEOUT, "a wake was lost");
}

#[test]
fn wait_returns_at_its_timeout() {
    let cluster = FakeCluster::start(1);
    let mut subscriber = cluster.client().subscribe(StartAt::Latest, "").unwrap();
    let mut publisher = cluster.client().publisher("p").unwrap();
    let timeout = Duration::from_millis(50);
    let mut longest = Duration::ZERO;
    // Received messages can end the first ones earlier.
    for _ in 0..5 {
        subscriber.next(Duration::ZERO).unwrap();
        publisher.poll(Duration::ZERO).unwrap().count();
        let started = Instant::now();
        wait(&mut [&mut subscriber, &mut publisher], timeout).unwrap();
        longest = longest.max(started.elapsed());
    }
    assert!((timeout..TIMEOUT / 2).contains(&longest), "{longest:?}");
    let clients: &mut [&mut dyn Client] = &mut [];
    wait(clients, Duration::from_millis(1)).unwrap();
}

#[test]
fn time_after_wait_is_no_timeout() {
    let cluster = FakeCluster::start(1);
    cluster.state().ack_limit = 0;
    let mut publisher = cluster.client().with_timeout(Duration::from_secs(1)).publisher("p").unwrap();
    publisher.send(Event::new("t", b"")).unwrap();
    cluster.wait("the event", |state| state.log.len() == 1);
    for _ in 0..2 {
        wait(&mut [&mut publisher], Duration::from_millis(1)).unwrap();
        std::thread::sleep(Duration::from_millis(700));
        assert_eq!(publisher.poll(Duration::ZERO).unwrap().count(), 0);
    }
}

/// An event loop that knows nothing but descriptors. False: the limit is over.
fn wait_until_readable(client: &dyn Client) -> bool {
    let limit = Timespec::try_from(TIMEOUT).unwrap();
    poll(&mut [PollFd::from_borrowed_fd(client.as_fd(), PollFlags::IN)], Some(&limit)).unwrap() > 0
}

#[test]
fn armed_client_needs_only_its_descriptor() {
    let cluster = FakeCluster::start(1);
    let mut publisher = cluster.client().publisher("p").unwrap();
    let mut acks = Vec::new();
    arm(&mut publisher).unwrap();
    for round in 0..10 {
        cluster.state().ack_limit = if round % 2 == 0 { 0 } else { usize::MAX };
        publish_range(&mut publisher, round * 10 + 1, round * 10 + 10);
        assert!(!publisher.has_thread());
        while acks.len() as u64 != round.div_ceil(2) * 20 {
            if !arm(&mut publisher).unwrap() {
                assert!(wait_until_readable(&publisher), "round {round}");
            }
            acks.extend(publisher.poll(Duration::ZERO).unwrap());
        }
        // The pause before the next connection attempt ends by the client's timer.
        cluster.cut(1);
    }
    assert_covers(&acks, 1, 100);
    assert_log(&cluster, 100);
}

#[test]
fn wait_returns_for_another_descriptor() {
    let cluster = FakeCluster::start(1);
    let mut publisher = cluster.client().publisher("p").unwrap();
    let (mut one, other) = UnixStream::pair().unwrap();
    let mut readable = Readable::new(&other);
    assert!(!readable.is_ready() && !arm(&mut readable).unwrap());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(Duration::from_millis(50));
            one.write_all(b"x").unwrap();
        });
        wait_until(|| {
            wait(&mut [&mut publisher, &mut readable], TIMEOUT).unwrap();
            publisher.poll(Duration::ZERO).unwrap().count();
            readable.is_ready()
        });
    });
    assert!(arm(&mut readable).unwrap());
    assert_eq!((&other).read(&mut [0; 8]).unwrap(), 1);
    assert!(!readable.is_ready());
}
