//! Publishing to healthy nodes, limits, and bad input.

use std::assert_matches;
use std::time::{Duration, Instant};

use tercet_core::base::ids::{ClusterId, GroupId};
use tercet_core::protocol::frame::{FrameWriter, kind};

use super::fake::{CLUSTER, FakeCluster, dead_address, server_that_sends};
use super::wait_for_end;
use crate::{Ack, Cluster, Error, Event, Publisher, StartAt};

pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// Publishes events `from..=to` with their sequences as bodies.
pub(super) fn publish_range(publisher: &mut Publisher, from: u64, to: u64) {
    for n in from..=to {
        assert_eq!(publisher.send(Event::new("quakes", &n.to_le_bytes())), Ok(n));
    }
}

/// Waits until every event is acknowledged, and returns the acknowledgements.
pub(super) fn flush(publisher: &mut Publisher) -> Vec<Ack> {
    publisher.flush().unwrap();
    publisher.poll(Duration::ZERO).unwrap().collect()
}

/// Every sequence in order, each at the offset of the same number.
pub(super) fn assert_covers(acks: &[Ack], from: u64, to: u64) {
    let found: Vec<_> = acks.iter().map(|ack| (ack.sequence, ack.offset)).collect();
    assert_eq!(found, (from..=to).map(|n| (n, Some(n))).collect::<Vec<_>>());
}

/// The log holds sequences 1 to `to`, each once, in order, with its own body.
pub(super) fn assert_log(cluster: &FakeCluster, to: u64) {
    let state = cluster.state();
    let expected: Vec<(u64, Vec<u8>)> = (1..=to).map(|n| (n, n.to_le_bytes().to_vec())).collect();
    assert!(state.log == expected, "the log has {} events", state.log.len());
}

#[test]
fn pipelined_events_keep_their_order() {
    let cluster = FakeCluster::start(3);
    let mut publisher = cluster.client().publisher("usgs").unwrap();
    assert_eq!(publisher.next_sequence(), 1);
    publish_range(&mut publisher, 1, 5000);
    let acks = flush(&mut publisher);
    assert_eq!(publisher.in_flight(), 0);
    let started = Instant::now();
    publisher.flush().unwrap();
    assert!(started.elapsed() < TIMEOUT / 2, "nothing is in flight");
    assert_covers(&acks, 1, 5000);
    assert!(acks.iter().all(|ack| !ack.is_duplicate));
    assert_log(&cluster, 5000);
    let state = cluster.state();
    assert!(state.frames.iter().all(|frame| frame.len() <= 1024));
    assert!(state.frames.len() < 1000, "too many frames: {}", state.frames.len());
}

#[test]
fn single_event_is_sent_without_poll() {
    let cluster = FakeCluster::start(1);
    let mut publisher = cluster.client().publisher("p").unwrap();
    publisher.try_send(Event::new("t", b"x")).unwrap().unwrap();
    cluster.wait("the event", |state| state.log.len() == 1);
}

#[test]
fn publish_leaves_earlier_acknowledgements() {
    let cluster = FakeCluster::start(1);
    let mut publisher = cluster.client().publisher("p").unwrap();
    let ack = |n| Ack { sequence: n, offset: Some(n), is_duplicate: false };
    publish_range(&mut publisher, 1, 2);
    assert_eq!(publisher.publish(Event::new("t", b"")), Ok(ack(3)));
    assert_eq!(publisher.publish(Event::new("t", b"")), Ok(ack(4)));
    assert_eq!(publisher.poll(Duration::ZERO).unwrap().collect::<Vec<_>>(), [ack(1), ack(2)]);
}

#[test]
fn unread_acknowledgements_remain() {
    let cluster = FakeCluster::start(1);
    let mut publisher = cluster.client().publisher("p").unwrap();
    publish_range(&mut publisher, 1, 10);
    publisher.flush().unwrap();
    let mut acks: Vec<Ack> = publisher.poll(TIMEOUT).unwrap().take(3).collect();
    drop(publisher.poll(TIMEOUT).unwrap());
    acks.extend(publisher.poll(TIMEOUT).unwrap().next());
    publish_range(&mut publisher, 11, 12);
    publisher.flush().unwrap();
    acks.extend(publisher.poll(TIMEOUT).unwrap());
    assert_covers(&acks, 1, 12);
    assert_eq!(publisher.poll(Duration::ZERO).unwrap().count(), 0);
}

/// A program that takes no acknowledgements.
#[test]
fn poll_waits_although_acknowledgements_are_ignored() {
    let cluster = FakeCluster::start(1);
    cluster.state().ack_limit = 1;
    let mut publisher = cluster.client().with_timeout(Duration::from_secs(1)).publisher("p").unwrap();
    publish_range(&mut publisher, 1, 3);
    let mut calls = 0;
    let mut ended = Ok(());
    while publisher.in_flight() > 0 && ended.is_ok() && calls < 1000 {
        ended = publisher.poll(TIMEOUT).map(drop);
        calls += 1;
    }
    assert_matches!(ended, Err(Error::NoProgress { waiting: 2, .. }));
    assert!(calls <= 3, "{calls} calls");
    cluster.release();
    while publisher.in_flight() > 0 {
        drop(publisher.poll(TIMEOUT).unwrap());
    }
    assert_covers(&publisher.poll(TIMEOUT).unwrap().collect::<Vec<_>>(), 1, 3);
}

#[test]
fn repeated_events_are_acknowledged_as_duplicates() {
    let cluster = FakeCluster::start(1);
    let mut first = cluster.client().publisher("p").unwrap();
    publish_range(&mut first, 1, 10);
    first.flush().unwrap();
    let mut second = cluster.client().publisher("p").unwrap();
    assert_eq!(second.next_sequence(), 11);
    second.resend_from(1);
    publish_range(&mut second, 1, 12);
    let acks = flush(&mut second);
    assert_covers(&acks, 1, 12);
    assert!(acks.iter().all(|ack| ack.is_duplicate == (ack.sequence <= 10)));
    assert_log(&cluster, 12);
}

#[test]
fn repeating_own_events_gives_duplicates() {
    let cluster = FakeCluster::start(1);
    let mut publisher = cluster.client().publisher("p").unwrap();
    publish_range(&mut publisher, 1, 5);
    flush(&mut publisher);
    publisher.resend_from(4);
    publish_range(&mut publisher, 4, 6);
    let acks = flush(&mut publisher);
    assert_eq!(acks.iter().map(|ack| ack.is_duplicate).collect::<Vec<_>>(), [true, true, false]);
    assert_log(&cluster, 6);
}

#[test]
fn credit_and_window_limit_events_in_flight() {
    let cluster = FakeCluster::start(1);
    cluster.state().credit = (10, 1 << 20);
    cluster.state().ack_limit = 0;
    let mut publisher = cluster.client().publisher("p").unwrap().with_window(25);
    for n in 1..=25_u64 {
        assert_eq!(publisher.try_send(Event::new("t", &n.to_le_bytes())), Ok(Some(n)));
    }
    assert_eq!(publisher.try_send(Event::new("t", b"")), Ok(None));
    for _ in 0..10 {
        publisher.poll(Duration::from_millis(10)).unwrap().count();
    }
    assert_eq!(cluster.state().log.len(), 10, "no more than the credit is sent");
    cluster.release();
    publisher.flush().unwrap();
    assert_log(&cluster, 25);
}

#[test]
fn credit_limits_bytes_in_flight() {
    let cluster = FakeCluster::start(1);
    cluster.state().credit = (1000, 4096);
    cluster.state().ack_limit = 0;
    let mut publisher = cluster.client().publisher("p").unwrap();
    for _ in 0..8 {
        publisher.send(Event::new("t", &[1; 1000])).unwrap();
    }
    let large = vec![2; 1 << 20];
    publisher.send(Event::new("t", &large)).unwrap();
    publisher.poll(Duration::from_millis(100)).unwrap().count();
    assert_eq!(cluster.state().log.len(), 3, "1,040 bytes each");
    cluster.release();
    publisher.flush().unwrap();
    let state = cluster.state();
    assert_eq!(state.log.len(), 9);
    assert!(state.log[8].1 == large, "one event can exceed the credit");
}

#[test]
fn bad_events_are_not_sent() {
    let cluster = FakeCluster::start(1);
    let mut publisher = cluster.client().publisher("p").unwrap();
    let error = publisher.send(Event::new("t", &vec![0; (1 << 20) + 1])).unwrap_err();
    assert_matches!(error, Error::EventTooLarge { bytes, limit, .. } if bytes == limit + 1);
    assert_eq!(error.exit_code(), 2);
    let error = publisher.send(Event::new("two bytes", b"")).unwrap_err();
    assert!(matches!(error, Error::BadName(_)) && error.exit_code() == 2, "{error}");
    let value = [0; 40_000];
    for (attributes, part) in [(("", &value[..1]), "attribute name"), (("a", &value[..]), "the attributes")] {
        let event = Event { attributes: &[attributes], ..Event::new("t", "") };
        let error = publisher.send(event).unwrap_err().to_string();
        assert!(error.contains(part), "{error}");
    }
    assert_eq!((publisher.in_flight(), publisher.next_sequence()), (0, 1));
    let body = vec![7; 1 << 20];
    assert_eq!(publisher.publish(Event::new("t", &body)).unwrap().offset, Some(1));
    assert!(cluster.state().log[0].1 == body);
}

#[test]
fn leader_is_found_from_one_follower() {
    let cluster = FakeCluster::start(3);
    let mut client = cluster.client();
    client.servers = vec![dead_address().into(), cluster.addresses[2].into()];
    let mut publisher = client.publisher("p").unwrap();
    publish_range(&mut publisher, 1, 100);
    publisher.flush().unwrap();
    assert_log(&cluster, 100);
}

#[test]
fn opening_fails_in_time_without_leader() {
    let short = Duration::from_secs(1);
    let client = Cluster::at(&[dead_address(), dead_address()]).unwrap().with_timeout(short);
    let started = Instant::now();
    let error = wait_for_end(move || client.publisher("p")).unwrap_err();
    assert!(matches!(error, Error::NoNodeReachable { .. }) && error.exit_code() == 3, "{error}");
    assert!(started.elapsed() >= short);

    let cluster = FakeCluster::start(3);
    cluster.state().leader = None;
    let error = cluster.client().with_timeout(short).publisher("p").unwrap_err();
    assert!(matches!(error, Error::NoLeader { .. }) && error.exit_code() == 3, "{error}");
}

#[test]
fn unreachable_leader_is_named() {
    let cluster = FakeCluster::start(1);
    let leader = dead_address();
    {
        let mut state = cluster.state();
        state.leader = Some(2);
        state.members = vec![(1, cluster.addresses[0]), (2, leader)];
    }
    let client = cluster.client().with_timeout(Duration::from_secs(1));
    let expected = format!("node 2 leads at {leader}, which is not reachable from here");
    for error in [client.publisher("p").unwrap_err(), client.members().unwrap_err()] {
        assert!(matches!(error, Error::NoLeader { .. }) && error.to_string().contains(&expected), "{error}");
    }
}

#[test]
fn missing_acknowledgements_are_an_error() {
    let cluster = FakeCluster::start(1);
    cluster.state().ack_limit = 0;
    let client = cluster.client().with_timeout(Duration::from_secs(2));
    let mut publisher = client.publisher("p").unwrap();
    publish_range(&mut publisher, 1, 3);
    let error = publisher.poll(TIMEOUT).map(Iterator::count).unwrap_err();
    assert!(matches!(error, Error::NoProgress { waiting: 3, .. }) && error.exit_code() == 3, "{error}");
    // The events are still in flight.
    cluster.release();
    assert_covers(&flush(&mut publisher), 1, 3);
}

#[test]
fn errors_tell_whether_the_event_was_taken() {
    let cluster = FakeCluster::start(1);
    cluster.state().ack_limit = 0;
    let client = cluster.client().with_timeout(Duration::from_secs(1));
    let mut publisher = client.publisher("p").unwrap().with_window(2);
    publish_range(&mut publisher, 1, 1);
    let body = 2_u64.to_le_bytes();
    let error = publisher.publish(Event::new("quakes", &body)).unwrap_err();
    assert!(matches!(error, Error::NotAcknowledged { sequence: 2, .. }) && error.is_temporary(), "{error}");
    // The window is full.
    for error in [
        publisher.publish(Event::new("quakes", "not taken")).unwrap_err(),
        publisher.send(Event::new("quakes", "not taken")).unwrap_err(),
    ] {
        assert!(matches!(error, Error::NoProgress { waiting: 2, .. }) && error.is_temporary(), "{error}");
    }
    cluster.release();
    assert_covers(&flush(&mut publisher), 1, 2);
    assert_log(&cluster, 2);
}

#[test]
fn time_between_calls_is_no_timeout() {
    let cluster = FakeCluster::start(1);
    cluster.state().ack_limit = 0;
    let mut publisher = cluster.client().with_timeout(Duration::from_secs(1)).publisher("p").unwrap();
    publish_range(&mut publisher, 1, 1);
    cluster.wait("the event", |state| state.log.len() == 1);
    std::thread::sleep(Duration::from_millis(1100));
    cluster.state().ack_limit = 1;
    cluster.cut(1);
    assert_covers(&publisher.poll(TIMEOUT).unwrap().collect::<Vec<_>>(), 1, 1);
}

#[test]
fn short_polls_reach_the_timeout() {
    let cluster = FakeCluster::start(1);
    cluster.state().ack_limit = 0;
    let mut publisher = cluster.client().with_timeout(Duration::from_secs(1)).publisher("p").unwrap();
    publish_range(&mut publisher, 1, 1);
    // The caller waits elsewhere, for example in its own event loop.
    let error = (0..1100).find_map(|_| {
        std::thread::sleep(Duration::from_millis(1));
        publisher.poll(Duration::ZERO).err()
    });
    assert_matches!(error, Some(Error::NoProgress { .. }));
}

#[test]
fn other_cluster_is_an_error() {
    let cluster = FakeCluster::start(1);
    let mut client = cluster.client();
    client.cluster_id = Some(ClusterId(CLUSTER.0 + 1));
    let error = client.publisher("p").unwrap_err();
    assert!(matches!(error, Error::WrongCluster { .. }) && error.exit_code() == 2, "{error}");
}

#[test]
fn bad_producer_names_are_errors() {
    let client = Cluster::at(&[dead_address()]).unwrap();
    for name in ["", "two\nlines", &"x".repeat(256)] {
        let error = client.publisher(name).unwrap_err();
        assert!(matches!(error, Error::BadName(_)) && error.exit_code() == 2, "{error}");
    }
}

#[test]
fn pitfall_51_random_bytes_from_server_are_an_error() {
    let mut prng = tercet_core::base::prng::Prng::new(3);
    for round in 0..12 {
        let mut bytes = vec![0; 64 + round * 300];
        prng.fill(&mut bytes);
        if round % 3 == 0 {
            bytes[..4].copy_from_slice(&u32::MAX.to_le_bytes());
        } else if round % 3 == 1 {
            // A plausible length before random bytes.
            bytes[..12].copy_from_slice(&[64, 0, 0, 0, 0x80, 0, 0, 0, 48, 0, 0, 0]);
        }
        let error = Cluster::at(&[server_that_sends(bytes)]).unwrap().publisher("p").unwrap_err();
        assert!(matches!(error, Error::WrongPort { .. }) && error.exit_code() == 2, "{error}");
        assert!(
            error.to_string().contains("not a Tercet node (") && error.to_string().contains("frame"),
            "{error}"
        );
    }
}

#[test]
fn wrong_ports_are_named_at_once() {
    let mut hello_reply = Vec::new();
    FrameWriter::begin(&mut hello_reply, kind::PEER_HELLO_REPLY, GroupId(0)).finish();
    let peer = server_that_sends(hello_reply);
    let web = server_that_sends(b"HTTP/1.1 400 Bad Request\r\n\r\n".to_vec());
    let name = |cluster: &Cluster| cluster.publisher("p").unwrap_err().to_string();
    let named = format!("{peer} is a peer port; use the client port");
    assert_eq!(name(&Cluster::at(&[peer]).unwrap()), named);
    let status = Cluster::at(&[peer]).unwrap().status().unwrap();
    assert_eq!(status[0].1.as_ref().unwrap_err().to_string(), named);
    assert_eq!(name(&Cluster::at(&[web]).unwrap()), format!("{web} is not a Tercet node (looks like HTTP)"));
    let both = Cluster::at(&[peer, web]).unwrap();
    for error in
        [both.publisher("p").err(), both.subscribe(StartAt::Earliest, "").err(), both.last_offset().err()]
    {
        assert_matches!(error, Some(Error::WrongPort { .. }));
    }
    // One right address is enough.
    let cluster = FakeCluster::start(1);
    let mixed = Cluster::at(&[peer, cluster.addresses[0], web]).unwrap();
    mixed.publisher("p").unwrap().publish(Event::new("t", "")).unwrap();
    mixed.subscribe(StartAt::Earliest, "").unwrap();
}

#[test]
fn waker_interrupts_poll() {
    let cluster = FakeCluster::start(1);
    let mut publisher = cluster.client().publisher("p").unwrap();
    let waker = publisher.waker();
    let started = Instant::now();
    let other = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(50));
        waker.wake().unwrap();
    });
    assert_eq!(publisher.poll(TIMEOUT).unwrap().count(), 0);
    assert!(started.elapsed() < TIMEOUT / 2);
    other.join().unwrap();
}
