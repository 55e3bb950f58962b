//! Nodes that move to other addresses while programs run with the old list.

use std::assert_matches;
use std::time::Duration;

use tercet_core::base::ids::ClusterId;

use super::fake::{CLUSTER, FakeCluster, dead_address, keep_dead};
use super::publisher::{TIMEOUT, assert_log, publish_range};
use super::subscriber::fill;
use crate::{Error, Event, StartAt, Subscriber};

/// Moves all nodes, one after the other. Each time, the others are restarted with the new address.
fn move_each(cluster: &mut FakeCluster, mut check: impl FnMut(&FakeCluster)) {
    for node in 1..=3 {
        cluster.move_node(node, None);
        (1..=3).for_each(|node| cluster.cut(node));
        check(cluster);
    }
}

fn read_all(subscriber: &mut Subscriber, last: u64) {
    while subscriber.position().offset <= last {
        subscriber.next(TIMEOUT).unwrap();
    }
}

#[test]
fn running_clients_follow_moved_nodes() {
    let mut cluster = FakeCluster::start(3);
    fill(&cluster, 30, 1);
    let client = cluster.client();
    let mut publisher = client.publisher("p").unwrap();
    let mut subscriber = client.subscribe(StartAt::Earliest, "").unwrap();
    let mut sent = 0;
    move_each(&mut cluster, |cluster| {
        sent += 1;
        publish_range(&mut publisher, sent, sent);
        publisher.flush().unwrap();
        // It has read everything, and connects again.
        let before = cluster.state().subscribes.len();
        read_all(&mut subscriber, 30);
        while cluster.state().subscribes.len() == before {
            subscriber.next(Duration::from_millis(5)).unwrap();
        }
    });
    assert_log(&cluster, sent);
    // Every address of its list is dead. New clients of the same program know the others.
    assert_eq!(client.last_offset(), Ok(Some(sent)));
    client.publisher("q").unwrap();
    client.subscribe(StartAt::Earliest, "").unwrap();
    let error = client.status().unwrap()[0].1.clone().unwrap_err();
    assert_matches!(error, Error::Unreachable { .. }, "a status is that of the listed address: {error}");
}

#[test]
fn nodes_can_exchange_their_addresses() {
    let mut cluster = FakeCluster::start(3);
    let mut publisher = cluster.client().publisher("p").unwrap();
    let [_, second, third] = cluster.addresses[..] else { panic!("three nodes") };
    let mut sent = 0;
    for (node, to) in [(2, None), (3, Some(second)), (2, Some(third))] {
        cluster.move_node(node, to);
        (1..=3).for_each(|node| cluster.cut(node));
        // It is connected to each node.
        for leader in [2, 3, 1] {
            cluster.elect(leader, None);
            sent += 1;
            publish_range(&mut publisher, sent, sent);
            publisher.flush().unwrap();
        }
    }
    assert_log(&cluster, sent);
}

#[test]
fn idle_publisher_follows_moved_nodes() {
    let mut cluster = FakeCluster::start(3);
    let publisher = cluster.client().publisher("p").unwrap().into_shared();
    move_each(&mut cluster, |cluster| {
        let accepted = cluster.state().accepted.len();
        cluster.wait("a new connection", |state| state.accepted.len() > accepted);
    });
    publisher.publish(Event::new("t", "")).unwrap();
}

#[test]
fn subscriber_with_one_server_stays_at_its_node() {
    let mut cluster = FakeCluster::start(3);
    fill(&cluster, 4, 1);
    let mut client = cluster.client();
    client.servers = vec![cluster.addresses[1].into()];
    let mut subscriber = client.subscribe(StartAt::Earliest, "").unwrap();
    read_all(&mut subscriber, 4);
    for moves in 2..=4 {
        cluster.move_node(2, None);
        while cluster.state().subscribes.len() < moves {
            subscriber.next(Duration::from_millis(5)).unwrap();
        }
    }
    assert!(
        cluster.state().subscribes.iter().all(|(node, _)| *node == 2),
        "the others only tell where it is"
    );
}

#[test]
fn reported_address_can_belong_to_someone_else() {
    let mut cluster = FakeCluster::start(1);
    let other = FakeCluster::start(2);
    let client = cluster.client().with_timeout(Duration::from_secs(1));
    // Node 1 reports that it moves, but node 2 of another cluster is there.
    cluster.state().members = vec![(1, other.addresses[1])];
    other.state().cluster_id = ClusterId(CLUSTER.0 + 1);
    client.last_offset().unwrap();
    client.publisher("p").unwrap();
    let old = cluster.addresses[0];
    cluster.move_node(1, None);
    keep_dead(old);
    let all_fail = || {
        let errors = [
            client.last_offset().unwrap_err(),
            client.publisher("p").unwrap_err(),
            client.subscribe(StartAt::Earliest, "").unwrap_err(),
        ];
        assert!(errors.iter().all(Error::is_temporary), "{errors:?}");
        assert!(other.state().opens == 0 && other.state().subscribes.is_empty());
    };
    all_fail();
    assert!(other.state().accepted.contains(&2), "it was tried");
    // Now it is another node of the same cluster.
    other.state().cluster_id = CLUSTER;
    all_fail();
}

#[test]
fn listed_address_remains() {
    let mut cluster = FakeCluster::start(2);
    // Like behind a NAT: the reported addresses don't work from here.
    cluster.state().members = vec![(1, dead_address()), (2, dead_address())];
    let client = cluster.client();
    let mut publisher = client.publisher("p").unwrap();
    let mut sent = 0;
    let mut publish = || {
        sent += 1;
        publish_range(&mut publisher, sent, sent);
        publisher.flush().unwrap();
    };
    for _ in 0..3 {
        (1..=2).for_each(|node| cluster.cut(node));
        publish();
    }
    // The leader moves away and back, twice.
    let listed = cluster.addresses[0];
    for to in [None, Some(listed), None, Some(listed)] {
        cluster.move_node(1, to);
        cluster.cut(2);
        publish();
    }
    assert_log(&cluster, sent);
}
