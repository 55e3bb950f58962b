//! Clusters with the same settings are different clusters for their clients.

use std::assert_matches;
use std::time::Duration;

use tercet::{Cluster, Error, Event, Position, StartAt, Subscriber, Transaction};

use crate::cluster::{LIMIT, TestCluster, run, wait_for};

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
                assert_matches!(error, Error::WrongCluster { .. });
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
    assert_matches!(error, Error::WrongPosition { .. });
    let error = cluster.subscribe(StartAt::Position(Position { offset: 32, ..current }), "").unwrap_err();
    assert_matches!(error, Error::BeyondEnd { last_offset: 30, .. });
}

#[test]
fn saved_position_works_up_to_the_end_of_a_backup() {
    let mut nodes = TestCluster::start(1);
    let cluster = Cluster::new(&nodes.servers()).unwrap().with_timeout(LIMIT);
    let saved = read_events(&cluster, 2).position();
    for (name, lines) in [("first", "lost\n"), ("second", "lost too\n")] {
        let backup = nodes.path(name).display().to_string();
        run(&["backup", "--servers", &nodes.servers(), "--output", &backup]).expect_code(0);
        nodes.publish(lines);
        nodes.restore(&backup);
    }
    nodes.publish("new\n");
    let read_from = |offset| {
        let mut subscriber = cluster.subscribe(StartAt::Position(Position { offset, ..saved }), "")?;
        Ok(subscriber.next(LIMIT)?.expect("an event").body.to_vec())
    };
    assert_eq!(read_from(2), Ok(b"of the first cluster".to_vec()));
    assert_matches!(read_from(4), Err(Error::WrongPosition { .. }));
}

fn assert_refused(servers: &str, version: u64) {
    let cluster = Cluster::new(servers).expect("a valid list").with_timeout(LIMIT);
    let mut table = cluster.table("t").expect("a valid name");
    let mut write = Transaction::new();
    write.require("t", "k", Some(version));
    write.put("t", "k", "0");
    let errors = [
        table.get("k").err(),
        table.put_if("k", "0", Some(version)).err(),
        cluster.transactions().commit(&write).err(),
        cluster.subscribe(StartAt::Offset(version), "").err(),
        cluster.consumer("c", StartAt::Offset(version), "").err(),
        cluster.publisher("p").err(),
        cluster.last_offset().err(),
    ];
    assert!(errors.iter().all(|error| matches!(error, Some(Error::WrongCluster { .. }))), "{errors:?}");
    assert!(cluster.status().expect("sockets").iter().all(|(_, answer)| answer.is_err()));
    // On a busy machine, the node can miss the timeout of `status`.
    wait_for("the advice", || {
        let status = run(&["status", "--servers", servers]).expect_code(3);
        (status.text().contains("Correct the id") && status.stderr.contains("another cluster")).then_some(())
    });
    run(&["subscribe", "--servers", servers, "--from", "2"]).expect_code(2).expect_line("discard your saved");
}

#[test]
fn id_in_the_list_refuses_other_clusters() {
    let mut nodes = TestCluster::start(1);
    let list = |nodes: &TestCluster| format!("{}@{}", nodes.id(), nodes.servers());
    let open = |servers: &str| Cluster::new(servers).unwrap().with_timeout(LIMIT).table("t").unwrap();
    let first = list(&nodes);
    open(&first).put("k", "100").unwrap();
    let backup = nodes.path("backup").display().to_string();
    run(&["backup", "--servers", &first, "--output", &backup]).expect_code(0);
    nodes.kill_and_restart();
    let version = open(&first).put("k", "1000").unwrap();

    // The ids of two restores differ only in their second half.
    let mut old = first;
    for _ in 0..2 {
        nodes.restore(&backup);
        let new = list(&nodes);
        assert!(open(&new).put("k", "5").unwrap() > version);
        assert_refused(&old, version);
        assert_eq!(open(&new).get("k").unwrap().unwrap().value, b"5");
        wait_for("a status", || Cluster::new(&new).unwrap().status().unwrap().remove(0).1.ok());
        old = new;
    }
}

#[test]
fn bad_id_in_the_list_is_refused() {
    for id in ["", "null", "bb5f7824241862a8", &format!("+{}", "a".repeat(31)), &"a".repeat(33)] {
        let error = Cluster::new(&format!("{id}@127.0.0.1:1")).unwrap_err();
        assert!(error.to_string().contains("is not a cluster id"), "{error}");
    }
}
