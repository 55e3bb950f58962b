//! Producers on real nodes: expiry, idle publishers, limits, deletion.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};
use tercet::base::clock::NS_PER_MS;

use crate::cluster::{CommandOutput, TestCluster, run, run_with, spawn, wait_for};

const WINDOW: Duration = Duration::from_millis(300);

/// A cluster whose producers expire after [`WINDOW`].
fn start(nodes: u16, max: u32, names_max: u32) -> TestCluster {
    let cluster = TestCluster::start_with(nodes, |settings| {
        settings.producers.window_ns = WINDOW.as_millis() as u64 * NS_PER_MS;
        settings.producers.max = max;
        settings.producers.names_max = names_max;
    });
    // A cluster remembers names only after all its nodes have connected.
    wait_for("a cluster that remembers names", || {
        let ended = run(&["producer", "delete", "--servers", &cluster.servers(), "nobody"]).expect_code(1);
        ended.stderr.contains("no producer is called 'nobody'").then_some(())
    });
    cluster
}

fn publish(cluster: &TestCluster, more: &[&str], input: &[u8]) -> CommandOutput {
    let arguments = ["publish", "--servers", &cluster.servers(), "--topic", "t", "--json"];
    run_with(&[&arguments[..], more].concat(), input)
}

fn producers(cluster: &TestCluster) -> Vec<Value> {
    let listed = run(&["producer", "list", "--servers", &cluster.servers(), "--json"]).expect_code(0).json();
    listed["producers"].as_array().expect("a list").clone()
}

/// Lets all producers expire. This needs an entry after the window.
fn wait_out_the_window(cluster: &TestCluster) {
    std::thread::sleep(2 * WINDOW);
    publish(cluster, &[], b"later\n").expect_code(0);
}

#[test]
fn expired_producers_are_still_deduplicated() {
    let mut cluster = start(3, 100, 100);
    let job = |cluster: &TestCluster| publish(cluster, &["--producer", "job"], b"1\n2\n3\n").expect_code(0);
    assert_eq!(job(&cluster).json()["duplicates"], 0);
    wait_out_the_window(&cluster);
    let again = job(&cluster);
    assert_eq!((&again.json()["acknowledged"], &again.json()["duplicates"]), (&json!(3), &json!(3)));
    assert_eq!(again.stderr, "", "the lines are compared with the old events");
    assert_eq!(cluster.read(0, "t"), b"1\n2\n3\nlater\n");

    // After a restart, the nodes have the producers from their logs.
    cluster.kill_and_restart();
    cluster.leader();
    assert_eq!(job(&cluster).json()["duplicates"], 3);
    let more = publish(&cluster, &["--producer", "job", "--first-sequence", "4"], b"4\n").expect_code(0);
    assert_eq!((&more.json()["duplicates"], more.stderr.as_str()), (&json!(0), ""));
    let rows = cluster.wait_in_sync();
    assert!(rows.iter().all(|row| row["producers_checksum"] == rows[0]["producers_checksum"]));
}

#[test]
fn idle_publishers_continue_after_the_window() {
    let cluster = start(1, 100, 100);
    let arguments = ["publish", "--servers", &cluster.servers(), "--topic", "t", "--json"];
    let mut publishers = [spawn(&[&arguments[..], &["--producer", "p"]].concat()), spawn(&arguments)];
    publishers.iter_mut().for_each(|publisher| publisher.feed(b"1\n"));
    wait_for("two events", || (cluster.read(0, "t").len() == 4).then_some(()));
    wait_out_the_window(&cluster);
    assert!(producers(&cluster).iter().all(|row| row["active"] == false || row["idle_ms"] == 0));
    for mut publisher in publishers {
        publisher.feed(b"2\n");
        let ended = publisher.wait().expect_code(0).json();
        assert_eq!((&ended["acknowledged"], &ended["duplicates"]), (&json!(2), &json!(0)));
    }
}

#[test]
fn producers_can_be_listed_and_deleted() {
    let cluster = start(3, 100, 100);
    for _ in 0..3 {
        publish(&cluster, &[], b"x\n").expect_code(0);
    }
    publish(&cluster, &["--producer", "kept"], b"1\n2\n").expect_code(0);
    let rows = wait_for("a list with the named producer alone", || {
        let rows = producers(&cluster);
        (rows.len() == 1).then_some(rows)
    });
    assert_eq!((&rows[0]["name"], &rows[0]["next_sequence"]), (&json!("kept"), &json!(3)));
    assert_eq!((&rows[0]["active"], &rows[0]["anonymous"]), (&json!(true), &json!(false)));
    let delete = || run(&["producer", "delete", "--servers", &cluster.servers(), "kept"]);
    assert_eq!(delete().expect_code(0).text(), "producer 'kept' is deleted; its next sequence was 3\n");
    delete().expect_code(1).expect_line("no producer is called 'kept'");
    assert_eq!(publish(&cluster, &["--producer", "kept"], b"1\n").expect_code(0).json()["duplicates"], 0);
}

#[test]
fn full_producer_table_recovers_without_traffic() {
    let cluster = start(1, 2, 3);
    let open = |name: &str| publish(&cluster, &["--producer", name], b"x\n");
    // On a slow machine, the first producer may expire before the third one is opened. In the next round, any of them can be refused.
    wait_for("a full table", || ["a", "b", "c"].into_iter().map(open).find(|ended| ended.code != Some(0)))
        .expect_code(1)
        .expect_line("`producers.max`");
    std::thread::sleep(Duration::from_secs(1) + 2 * WINDOW);
    open("c").expect_code(0);
    std::thread::sleep(Duration::from_secs(1) + 2 * WINDOW);
    open("d").expect_code(1).expect_line("`producers.names_max`");
    run(&["producer", "delete", "--servers", &cluster.servers(), "a"]).expect_code(0);
    open("d").expect_code(0);
}

#[test]
fn names_without_events_lock_nobody_out() {
    let cluster = start(1, 4, 4);
    publish(&cluster, &["--producer", "job"], b"1\n").expect_code(0);
    let arguments =
        ["publish", "--servers", &cluster.servers(), "--topic", "t", "--producer", "early", "--json"];
    let mut early = spawn(&arguments);
    wait_for("an open publisher", || {
        producers(&cluster).iter().any(|row| row["name"] == "early").then_some(())
    });
    for number in 0..12 {
        publish(&cluster, &["--producer", &format!("unused-{number}")], b"").expect_code(0);
    }
    assert!(producers(&cluster).iter().all(|row| row["name"] != "early"), "it was the oldest");
    early.feed(b"2\n");
    assert_eq!(early.wait().expect_code(0).json()["acknowledged"], 1, "it opens its name again");
    assert_eq!(publish(&cluster, &["--producer", "job"], b"1\n").expect_code(0).json()["duplicates"], 1);
    assert_eq!(cluster.read(0, "t"), b"1\n2\n");
}

#[test]
fn abandoned_anonymous_producers_make_space() {
    let mut cluster = TestCluster::start_with(1, |settings| settings.producers.max = 3);
    let client = tercet::Cluster::new(&cluster.servers()).expect("addresses");
    let arguments = ["publish", "--servers", &cluster.servers(), "--topic", "t"];
    let count = |cluster: &TestCluster| cluster.read(0, "t").len() / 2;
    // The first one is idle the longest, but it has a connection.
    let [mut idle, mut frozen, killed] = [1, 2, 3].map(|events| {
        let mut publisher = spawn(&arguments);
        publisher.feed(b"1\n");
        wait_for("its event", || (count(&cluster) == events).then_some(()));
        publisher
    });
    publish(&cluster, &[], b"x\n").expect_code(1).expect_line("`producers.max`");
    killed.signal(Signal::KILL);
    frozen.signal(Signal::STOP);
    cluster.kill_and_restart();
    let new = [(); 2].map(|()| {
        let mut publisher = client.anonymous_publisher().expect("space");
        publisher.publish(tercet::Event::new("t", "2")).expect("a leader");
        publisher
    });
    drop(new);
    frozen.signal(Signal::CONT);
    frozen.feed(b"3\n");
    idle.feed(b"4\n");
    idle.wait().expect_code(0);
    assert_ne!(frozen.wait().code, Some(0));
    assert_eq!(cluster.read(0, "t"), b"1\n1\n1\n2\n2\n4\n");
}

#[test]
fn abandoned_producers_go_before_new_ones() {
    let cluster = TestCluster::start_with(1, |settings| settings.producers.max = 2);
    for events in 1..=2 {
        let mut publisher = spawn(&["publish", "--servers", &cluster.servers(), "--topic", "t"]);
        publisher.feed(b"1\n");
        wait_for("its event", || (cluster.read(0, "t").len() / 2 == events).then_some(()));
        publisher.signal(Signal::KILL);
        publisher.wait();
    }
    let client = tercet::Cluster::new(&cluster.servers()).expect("addresses");
    let _new = [(); 2].map(|()| client.anonymous_publisher().expect("space"));
    assert!(producers(&cluster).iter().map(|row| &row["next_sequence"]).eq([1, 1].iter()));
}
