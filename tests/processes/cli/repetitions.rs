//! A program that repeats used sequences must repeat their events.

use std::ops::RangeInclusive;
use std::time::Duration;

use tercet::{Cluster, Error, Event, Publisher};

use super::permissions;
use crate::cluster::{LIMIT, TestCluster, wait_for};

fn client(cluster: &TestCluster) -> Cluster {
    Cluster::new(&cluster.servers()).expect("addresses").with_timeout(LIMIT)
}

/// Each body is its sequence, except that of `changed`.
fn send(publisher: &mut Publisher, sequences: RangeInclusive<u64>, changed: u64) -> Result<(), Error> {
    publisher.set_next_sequence(*sequences.start());
    for sequence in sequences {
        publisher.send(Event::new(
            "t",
            &if sequence == changed { "other".to_owned() } else { sequence.to_string() },
        ))?;
    }
    publisher.flush()
}

fn run(client: &Cluster, sequences: RangeInclusive<u64>, changed: u64) -> Result<(), Error> {
    send(&mut client.publisher("shop").expect("a leader"), sequences, changed)
}

/// The range of sequences, the next sequence, and whether the comparison was impossible.
#[track_caller]
fn explain(result: Result<(), Error>) -> (RangeInclusive<u64>, u64, bool) {
    let Err(Error::SequenceReused { first, last, next_sequence, obstacle, .. }) = result else {
        panic!("{result:?}")
    };
    (first..=last, next_sequence, obstacle.is_some())
}

#[test]
fn part_is_compared_with_the_log() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    let mut publisher = client.publisher("shop").expect("a leader");
    send(&mut publisher, 1..=3000, 0).expect("a leader");
    send(&mut publisher, 1200..=3001, 0).expect("the same events");
    run(&client, 1..=2500, 0).expect("the same events");
    assert_eq!(explain(run(&client, 2..=3005, 2222)), (2222..=2222, 3002, false));

    let mut publisher = client.publisher("shop").expect("a leader");
    assert_eq!(explain(send(&mut publisher, 5..=9, 7)), (7..=7, 3002, false));
    assert_eq!(
        publisher.poll(Duration::ZERO).expect("no error").count(),
        0,
        "unverified events get no acknowledgements"
    );
    send(&mut publisher, 3002..=3002, 0).expect("the publisher is usable");
    assert_eq!(client.last_offset(), Ok(Some(3002)));
}

#[test]
fn polling_program_gets_acknowledgements_or_the_error() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    run(&client, 1..=9, 0).expect("a leader");
    for (body, timeout) in [("3", LIMIT), ("3", Duration::ZERO), ("other", LIMIT), ("other", Duration::ZERO)]
    {
        let mut publisher = client.publisher("shop").expect("a leader");
        publisher.set_next_sequence(3);
        publisher.send(Event::new("t", body)).expect("a leader");
        let result = wait_for("a result", || {
            assert_eq!(publisher.in_flight().min(1), 1);
            publisher.poll(timeout).map(|mut acks| acks.next()).transpose()
        });
        assert_eq!(
            result.map(|ack| (ack.offset, ack.is_duplicate)).ok(),
            (body == "3").then_some((Some(3), true))
        );
        assert_eq!(publisher.in_flight(), 0);
    }
}

#[test]
fn complete_repetition_outlasts_failovers_restarts_and_trims() {
    let mut cluster = TestCluster::start_with(3, |settings| {
        settings.log.retention_bytes = Some(8 << 20);
        settings.log.retention_slack_bytes = Some(0);
    });
    run(&client(&cluster), 1..=100, 0).expect("a leader");
    cluster.publish(("x".repeat(1_000_000) + "\n").repeat(35));
    cluster.wait_unreadable("t", 100);
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    run(&client(&cluster), 1..=100, 0).expect("the same events");
    cluster.nodes[leader].start();
    cluster.kill_and_restart();

    let client = client(&cluster);
    assert_eq!(explain(run(&client, 1..=101, 1)), (1..=100, 101, false));
    // The events before the producer's last entry are verified, and timing decides where that entry begins.
    let (unverified, next_sequence, has_obstacle) = explain(run(&client, 1..=60, 0));
    assert_eq!((*unverified.end(), next_sequence, has_obstacle), (60, 101, true));
    run(&client, 1..=101, 0).expect("the same events, and a new one");
    assert_eq!(client.last_offset(), Ok(Some(136)));
}

#[test]
fn complete_repetition_needs_no_permission_to_read() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = permissions::start(dir.path(), &["shop"], "[shop]\npublish = ['t']\n");
    let client = client(&cluster).with_tls_cert(dir.path().join("shop.pem")).expect("a certificate");
    run(&client, 1..=100, 0).expect("a leader");
    run(&client, 1..=200, 0).expect("the same events");
    run(&client, 101..=200, 0).expect("the events of the last run");
    assert_eq!(explain(run(&client, 1..=200, 101)), (101..=200, 201, false));
    assert_eq!(explain(run(&client, 7..=9, 0)), (7..=9, 201, true));
}
