//! Publishing during changes of leadership: when the publisher moves, and what it sends to the new leader.

use std::time::Duration;

use super::fake::FakeCluster;
use super::publisher::{TIMEOUT, assert_covers, assert_log, flush, publish_range};
use super::publisher_trouble::{count_resent, with_200_in_flight};

/// Sequences that the nodes received after the first `frames` frames.
fn sent_after(cluster: &FakeCluster, frames: usize) -> Vec<u64> {
    cluster.state().frames[frames..].concat()
}

#[test]
fn one_notice_moves_the_publisher() {
    for reporter in [2, 3] {
        let cluster = FakeCluster::start(3);
        // The old leader commits nothing, doesn't know of the election, and answers every ping.
        let (mut publisher, mut acks) = with_200_in_flight(&cluster);
        acks.extend(publisher.poll(Duration::from_millis(100)).unwrap());
        assert_eq!(publisher.in_flight(), 200);
        let frames = cluster.state().frames.len();
        cluster.elect_reported_by(2, Some(150), &[reporter]);
        acks.extend(flush(&mut publisher));
        assert_covers(&acks, 1, 300);
        assert_log(&cluster, 300);
        assert_eq!(sent_after(&cluster, frames), (101..=300).collect::<Vec<_>>(), "once, in order");
        assert_eq!(cluster.state().opens, 1, "under the same identity");
    }
}

#[test]
fn sends_alone_find_the_new_leader_without_a_thread() {
    let cluster = FakeCluster::start(3);
    let (mut publisher, _) = with_200_in_flight(&cluster);
    crate::arm(&mut publisher).unwrap();
    cluster.elect_reported_by(2, Some(150), &[2]);
    let has_moved = (301..5_000).any(|sequence| {
        publish_range(&mut publisher, sequence, sequence);
        std::thread::sleep(Duration::from_millis(2));
        cluster.state().log.len() >= 300
    });
    assert!(has_moved, "the new leader gets the events");
}

#[test]
fn failover_uses_open_connections() {
    let cluster = FakeCluster::start(3);
    let (mut publisher, mut acks) = with_200_in_flight(&cluster);
    cluster.wait("connections to all", |state| state.accepted.len() == 3);
    let frames = cluster.state().frames.len();
    // New connections to the old leader get no answer.
    cluster.state().frozen = vec![1];
    cluster.cut(1);
    acks.extend(publisher.poll(Duration::from_millis(20)).unwrap());
    publish_range(&mut publisher, 301, 310);
    assert_eq!(sent_after(&cluster, frames), [0; 0], "there is no leader");
    cluster.elect_reported_by(3, Some(150), &[2]);
    acks.extend(flush(&mut publisher));
    assert_covers(&acks, 1, 310);
    assert_log(&cluster, 310);
    assert_eq!(sent_after(&cluster, frames), (101..=310).collect::<Vec<_>>());
    let mut accepted = cluster.state().accepted.clone();
    accepted.sort_unstable();
    assert_eq!(accepted, [1, 2, 3], "one connection to each node");
}

#[test]
fn nothing_is_sent_during_elections() {
    let cluster = FakeCluster::start(3);
    let (mut publisher, mut acks) = with_200_in_flight(&cluster);
    let frames = cluster.state().frames.len();
    cluster.announce(2, None);
    acks.extend(publisher.poll(Duration::from_millis(300)).unwrap());
    publish_range(&mut publisher, 301, 305);
    acks.extend(publisher.poll(Duration::from_millis(50)).unwrap());
    assert_eq!(cluster.state().frames.len(), frames, "an election is under way");
    // The old leader can still acknowledge what a quorum has.
    cluster.release();
    while publisher.in_flight() > 5 {
        acks.extend(publisher.poll(TIMEOUT).unwrap());
    }
    assert_eq!(count_resent(&cluster), 0);
    cluster.state().term = 2;
    cluster.elect(1, Some(300));
    acks.extend(flush(&mut publisher));
    assert_covers(&acks, 1, 305);
    assert_eq!(sent_after(&cluster, frames), (301..=305).collect::<Vec<_>>());
}

#[test]
fn repeated_elections_lose_and_duplicate_nothing() {
    let cluster = FakeCluster::start(3);
    let mut publisher = cluster.client().publisher("p").unwrap();
    let mut acks = Vec::new();
    for round in 0..30_u64 {
        cluster.state().ack_limit = (round * 20) as usize + 10;
        publish_range(&mut publisher, round * 20 + 1, round * 20 + 20);
        acks.extend(publisher.poll(Duration::from_millis(2)).unwrap());
        // The same node again, or another one and back.
        cluster.elect(1 + (round % 5 / 3) as u16, None);
        acks.extend(flush(&mut publisher));
    }
    assert_covers(&acks, 1, 600);
    assert_log(&cluster, 600);
}
