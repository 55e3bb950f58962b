//! Publishing while leaders change, connections break and nodes stop answering.

use std::assert_matches;
use std::time::{Duration, Instant};

use tercet_core::protocol::client::PublishErrorCode;

use super::fake::{FakeCluster, dead_address};
use super::publisher::{TIMEOUT, assert_covers, assert_log, flush, publish_range};
use crate::{Ack, Cluster, Error, Event, Publisher};

/// How many events were sent again.
pub(super) fn count_resent(cluster: &FakeCluster) -> usize {
    let mut sent = cluster.state().frames.concat();
    let total = sent.len();
    sent.sort_unstable();
    sent.dedup();
    total - sent.len()
}

/// Publishes 300 events to node 1. The first 100 are acknowledged.
pub(super) fn with_200_in_flight(cluster: &FakeCluster) -> (Publisher, Vec<Ack>) {
    cluster.state().ack_limit = 100;
    let mut publisher = cluster.client().publisher("p").unwrap();
    publish_range(&mut publisher, 1, 300);
    let mut acks = Vec::new();
    let started = Instant::now();
    while cluster.state().log.len() < 300 || publisher.in_flight() > 200 {
        acks.extend(publisher.poll(Duration::from_millis(5)).unwrap());
        assert!(started.elapsed() < TIMEOUT);
    }
    (publisher, acks)
}

#[test]
fn pitfall_26_new_leader_gets_unacknowledged_events() {
    let cluster = FakeCluster::start(3);
    let (mut publisher, mut acks) = with_200_in_flight(&cluster);
    // A quorum has 150 events; the others are lost with the old leader.
    cluster.elect(2, Some(150));
    let started = Instant::now();
    acks.extend(flush(&mut publisher));
    let silence_limit = cluster.client().leader_silence_limit;
    assert!(started.elapsed() < silence_limit / 2, "an open connection reported the new leader");
    assert_covers(&acks, 1, 300);
    assert_log(&cluster, 300);
    assert_eq!(count_resent(&cluster), 200);
    assert!(acks.iter().all(|ack| !ack.is_duplicate), "this publisher's own events are no duplicates");
    assert_eq!(cluster.state().opens, 1);
}

#[test]
fn reconnecting_keeps_the_identity() {
    let cluster = FakeCluster::start(1);
    let (mut publisher, mut acks) = with_200_in_flight(&cluster);
    cluster.state().ack_limit = usize::MAX;
    cluster.cut(1);
    acks.extend(flush(&mut publisher));
    assert_covers(&acks, 1, 300);
    assert_log(&cluster, 300);
    assert_eq!(cluster.state().opens, 1);
}

#[test]
fn reelected_leader_gets_events_again() {
    let cluster = FakeCluster::start(3);
    let (mut publisher, mut acks) = with_200_in_flight(&cluster);
    cluster.elect(1, Some(150));
    acks.extend(flush(&mut publisher));
    assert_covers(&acks, 1, 300);
    assert_log(&cluster, 300);
}

#[test]
fn redirects_are_followed() {
    let cluster = FakeCluster::start(3);
    // The hellos are outdated.
    cluster.state().hello_leader = Some((1, Some(1)));
    cluster.state().leader = Some(3);
    let mut publisher = cluster.client().publisher("p").unwrap();
    publish_range(&mut publisher, 1, 50);
    let mut acks = flush(&mut publisher);
    // The leader steps down without a notice, and redirects the next publish.
    cluster.state().leader = Some(2);
    cluster.state().term = 2;
    publish_range(&mut publisher, 51, 400);
    acks.extend(flush(&mut publisher));
    assert_covers(&acks, 1, 400);
    assert_log(&cluster, 400);
}

#[test]
fn publishing_waits_for_a_leader() {
    let cluster = FakeCluster::start(1);
    let mut publisher = cluster.client().publisher("p").unwrap();
    cluster.state().leader = None;
    cluster.state().hello_leader = Some((1, Some(1)));
    publish_range(&mut publisher, 1, 10);
    publisher.poll(Duration::from_millis(300)).unwrap().count();
    let frames = cluster.state().frames.len();
    assert_eq!(frames, 0);
    cluster.state().leader = Some(1);
    publisher.flush().unwrap();
    assert_log(&cluster, 10);
}

#[test]
fn lost_frame_is_sent_again() {
    let cluster = FakeCluster::start(1);
    let mut publisher = cluster.client().publisher("p").unwrap();
    cluster.state().lose_frame = Some(2);
    publish_range(&mut publisher, 1, 1000);
    let acks = flush(&mut publisher);
    assert!(count_resent(&cluster) > 0);
    assert_covers(&acks, 1, 1000);
    assert_log(&cluster, 1000);
}

#[test]
fn too_high_sequence_is_a_final_error() {
    let cluster = FakeCluster::start(1);
    let mut publisher = cluster.client().publisher("p").unwrap();
    publisher.set_next_sequence(5);
    publisher.send(Event::new("t", b"")).unwrap();
    let error = publisher.flush().unwrap_err();
    assert_eq!(error, Error::SequenceGap { expected: 1, sent: 5 });
    assert_eq!(error.exit_code(), 2);
    assert_eq!(publisher.try_send(Event::new("t", b"")), Err(error));
}

#[test]
fn lost_acknowledged_events_are_detected() {
    let cluster = FakeCluster::start(1);
    let mut publisher = cluster.client().publisher("p").unwrap();
    publish_range(&mut publisher, 1, 20);
    publisher.flush().unwrap();
    cluster.state().log.truncate(10);
    cluster.state().expected = 11;
    publish_range(&mut publisher, 21, 21);
    let error = publisher.flush().unwrap_err();
    assert_eq!(error, Error::SequenceGap { expected: 11, sent: 21 });
}

#[test]
fn newer_publisher_fences_the_older() {
    let cluster = FakeCluster::start(1);
    let mut old = cluster.client().publisher("p").unwrap();
    publish_range(&mut old, 1, 1);
    old.flush().unwrap();
    let mut new = cluster.client().publisher("p").unwrap();
    old.send(Event::new("t", b"")).unwrap();
    let error = old.flush().unwrap_err();
    assert_eq!(error, Error::Fenced { epoch: 2, waiting: 1 });
    assert_covers(&old.poll(TIMEOUT).unwrap().collect::<Vec<_>>(), 1, 1);
    assert_eq!(old.poll(TIMEOUT).map(Iterator::count).unwrap_err(), error);
    assert_eq!(old.publish(Event::new("t", b"")).unwrap_err(), error);
    assert_eq!(new.next_sequence(), 2);
    publish_range(&mut new, 2, 5);
    new.flush().unwrap();
    assert_log(&cluster, 5);
}

#[test]
fn pitfall_43_expired_identity_is_not_opened_again() {
    for are_acknowledged in [true, false] {
        let cluster = FakeCluster::start(1);
        let mut publisher = cluster.client().publisher("p").unwrap();
        cluster.state().ack_limit = if are_acknowledged { usize::MAX } else { 0 };
        publish_range(&mut publisher, 1, 1);
        cluster.wait("the event is in the log", |state| state.log.len() == 1);
        if are_acknowledged {
            publisher.flush().unwrap();
        }
        cluster.state().refuse = Some(PublishErrorCode::UnknownProducer);
        cluster.cut(1);
        publish_range(&mut publisher, 2, 2);
        let error = publisher.flush().unwrap_err();
        assert_eq!(error, Error::IdentityExpired { waiting: if are_acknowledged { 1 } else { 2 } });
        assert_eq!(cluster.state().opens, 1);
    }
}

#[test]
fn name_that_was_forgotten_before_its_first_event_is_opened_again() {
    let cluster = FakeCluster::start(1);
    let mut publisher = cluster.client().publisher("p").unwrap();
    cluster.state().refuse = Some(PublishErrorCode::UnknownProducer);
    publish_range(&mut publisher, 1, 100);
    assert_covers(&flush(&mut publisher), 1, 100);
    assert_log(&cluster, 100);
    assert_eq!(cluster.state().opens, 2);

    let cluster = FakeCluster::start(1);
    let mut publisher = cluster.client().publisher("p").unwrap();
    cluster.state().refuse = Some(PublishErrorCode::UnknownProducer);
    cluster.state().expected = 4;
    publish_range(&mut publisher, 1, 2);
    let error = publisher.flush().unwrap_err();
    assert_eq!(error, Error::Fenced { epoch: 2, waiting: 2 }, "another publisher has used the name since");
}

#[test]
fn publisher_leaves_silent_leader() {
    let cluster = FakeCluster::start(3);
    let mut client = cluster.client();
    client.leader_silence_limit = Cluster::at(&cluster.addresses).unwrap().leader_silence_limit;
    let mut publisher = client.publisher("p").unwrap();
    publish_range(&mut publisher, 1, 10);
    publisher.flush().unwrap();
    cluster.state().frozen = vec![1];
    publish_range(&mut publisher, 11, 20);
    publisher.poll(Duration::from_millis(250)).unwrap().count();
    assert_eq!(publisher.in_flight(), 10);
    cluster.elect(2, Some(10));
    let acks = flush(&mut publisher);
    assert_covers(&acks, 11, 20);
    assert_log(&cluster, 20);
}

#[test]
fn ping_keeps_slow_leader() {
    let cluster = FakeCluster::start(1);
    let mut client = cluster.client();
    client.leader_silence_limit = Duration::from_secs(2);
    let mut publisher = client.publisher("p").unwrap();
    cluster.state().ack_limit = 0;
    publish_range(&mut publisher, 1, 5);
    publisher.poll(Duration::from_secs(5)).unwrap().count();
    assert_eq!(cluster.state().frames.iter().flatten().filter(|sequence| **sequence == 1).count(), 1);
    cluster.release();
    publisher.flush().unwrap();
    assert_eq!(count_resent(&cluster), 0);
}

#[test]
fn random_elections_lose_and_duplicate_nothing() {
    for seed in 1..=5 {
        publish_during_elections(seed);
    }
}

fn publish_during_elections(seed: u64) {
    let cluster = FakeCluster::start(3);
    let mut prng = tercet_core::base::prng::Prng::new(seed);
    let mut client = cluster.client();
    client.servers = vec![dead_address().into(), cluster.addresses[1].into()];
    let mut publisher = client.publisher("p").unwrap().with_window(500);
    let mut acks: Vec<Ack> = Vec::new();
    let mut sent = 0u64;
    for _ in 0..40 {
        for _ in 0..prng.below(200) {
            if publisher.try_send(Event::new("t", &(sent + 1).to_le_bytes())).unwrap().is_some() {
                sent += 1;
            }
        }
        acks.extend(publisher.poll(Duration::from_millis(prng.below(4))).unwrap());
        let acknowledged = acks.len();
        match prng.below(4) {
            0 => {
                cluster.elect(1 + prng.below(3) as u16, None);
            }
            1 => cluster.cut(1 + prng.below(3) as u16),
            2 => {
                let mut state = cluster.state();
                state.ack_limit = acknowledged.max(state.log.len()) + 20;
            }
            _ => {}
        }
    }
    cluster.release();
    acks.extend(flush(&mut publisher));
    assert_covers(&acks, 1, sent);
    assert_log(&cluster, sent);
    assert!(sent >= 500, "seed {seed}: {sent}");
}

#[test]
fn refused_events_may_be_written_if_they_were_sent_before() {
    for was_sent in [false, true] {
        let cluster = FakeCluster::start(1);
        cluster.state().ack_limit = 0;
        cluster.state().refuse = (!was_sent).then_some(PublishErrorCode::NotAllowed);
        let mut publisher = cluster.client().publisher("p").unwrap();
        publish_range(&mut publisher, 1, 1);
        if was_sent {
            cluster.wait("the event", |state| state.log.len() == 1);
            cluster.state().refuse = Some(PublishErrorCode::NotAllowed);
            cluster.cut(1);
        }
        assert_matches!(publisher.flush(), Err(Error::Refused { .. }));
        assert_eq!(publisher.has_written_nothing(), !was_sent);
    }
}
