//! Clusters with the same settings are different clusters for their clients.

use std::time::Duration;

use tercet::{Cluster, Error, Event, Position, StartAt, Subscriber};

use crate::cluster::{LIMIT, TestCluster};

const SHORT: Duration = Duration::from_secs(1);

/// Publishes events and returns a client that has read them.
fn read_events(cluster: &Cluster, count: usize) -> Subscriber {
    let mut publisher = cluster.publisher("first").expect("a leader");
    let mut subscriber = cluster.subscribe(StartAt::Earliest, "").expect("a node");
    for _ in 0..count {
        publisher.publish(Event::new("t", "of the first cluster")).expect("a leader");
        subscriber.next(LIMIT).expect("a node").expect("an event");
    }
    subscriber
}

#[test]
fn running_clients_refuse_a_new_cluster() {
    let mut nodes = TestCluster::start(3);
    let cluster = Cluster::new(&nodes.servers()).unwrap().with_timeout(SHORT);
    let mut subscriber = read_events(&cluster, 1);
    let mut publisher = cluster.publisher("production").unwrap();
    publisher.publish(Event::new("t", "production")).unwrap();

    nodes.format_again();
    nodes.publish("staging 1\nstaging 2\nstaging 3\n");
    let error = publisher.publish(Event::new("t", "production")).unwrap_err();
    assert!(!error.is_temporary() && error.to_string().contains("belongs to another cluster"), "{error}");
    loop {
        match subscriber.next(SHORT) {
            // The last event of the old cluster.
            Ok(Some(event)) => assert_eq!(event.body, b"production"),
            Ok(None) => {}
            Err(error) => {
                assert!(matches!(error, Error::WrongCluster { .. }), "{error}");
                break;
            }
        }
    }
    nodes.assert_events(b"staging 1\nstaging 2\nstaging 3\n");
}

#[test]
fn saved_position_is_refused_by_a_new_cluster() {
    let mut nodes = TestCluster::start(3);
    let cluster = Cluster::new(&nodes.servers()).unwrap().with_timeout(LIMIT);
    let saved = read_events(&cluster, 20).position();
    assert_eq!(saved.offset, 21);
    // A restart keeps the id.
    nodes.kill_and_restart();
    assert_eq!(cluster.subscribe(StartAt::Position(saved), "").unwrap().position(), saved);
    let rows = nodes.status();
    assert!(rows.iter().all(|row| row["cluster_id"] == saved.cluster_id.to_string()), "{rows:?}");

    nodes.format_again();
    let current = read_events(&cluster, 30).position();
    let error = cluster.subscribe(StartAt::Position(saved), "").unwrap_err();
    assert!(matches!(error, Error::WrongPosition { .. }), "{error}");
    let error = cluster.subscribe(StartAt::Position(Position { offset: 32, ..current }), "").unwrap_err();
    assert!(matches!(error, Error::BeyondEnd { last_offset: 30, .. }), "{error}");
}
