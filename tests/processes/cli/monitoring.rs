//! Health checks and metrics.

use std::net::SocketAddr;

use rustix::process::Signal;
use tercet::{Cluster, StartAt};

use super::consumers::reject;
use crate::cluster::{TestCluster, http_get, run, run_with, unused_address, wait_for};

fn cluster_with_http() -> TestCluster {
    TestCluster::start_with(3, |settings| {
        settings.http.listen = Some(unused_address().parse().expect("an address"));
    })
}

pub fn metric(server: SocketAddr, name: &str) -> f64 {
    let (status, text) = http_get(server, "/metrics").expect("an answer");
    assert_eq!(status, 200);
    let line = text.lines().find(|line| line.split(' ').next() == Some(name));
    let value = line.and_then(|line| line.split(' ').nth(1)).and_then(|value| value.parse().ok());
    value.unwrap_or_else(|| panic!("{name} is not in:\n{text}"))
}

#[test]
fn metrics_count_published_events() {
    let cluster = cluster_with_http();
    let servers = cluster.servers();
    let publish = ["publish", "--servers", &servers, "--topic", "t", "--producer", "p"];
    run_with(&publish, b"1\n2\n3\n").expect_code(0);
    run_with(&publish, b"1\n2\n3\n").expect_code(0);
    let leader = cluster.nodes[cluster.leader()].http.expect("an address");
    for node in &cluster.nodes {
        let http = node.http.expect("an address");
        wait_for("the node has the events", || {
            (metric(http, "tercet_committed_events_total") >= 3.0).then_some(())
        });
        wait_for("the node is ready", || (metric(http, "tercet_ready") > 0.0).then_some(()));
        assert_eq!(metric(http, "tercet_has_leader"), 1.0);
        assert_eq!(metric(http, "tercet_is_leader"), f64::from(http == leader));
        assert!(metric(http, "tercet_disk_flush_duration_seconds_count") > 0.0);
        assert!(metric(http, "tercet_disk_free_bytes") > 0.0);
    }
    assert_eq!(metric(leader, "tercet_duplicate_events_total"), 3.0);
    let with_ids = ["publish", "--servers", &cluster.servers(), "--topic", "t", "--id", "id"];
    run_with(&with_ids, "{\"id\":1}\n".repeat(3).as_bytes()).expect_code(0);
    assert_eq!(metric(leader, "tercet_duplicate_events_total"), 5.0);
    assert!(metric(leader, "tercet_publish_duration_seconds_count") > 0.0);
    let peer = cluster.nodes.iter().find(|node| node.http != Some(leader)).expect("a follower").id;
    let of_peer = |name: &str| metric(leader, &format!("tercet_{name}{{peer=\"{peer}\"}}"));
    wait_for("a heartbeat is answered", || (of_peer("peer_round_trip_seconds_count") > 0.0).then_some(()));
    assert_eq!(of_peer("peer_connected"), 1.0);
    // The nodes share a clock. A loaded machine can delay a reply.
    wait_for("the clocks agree", || (of_peer("peer_clock_offset_seconds").abs() < 0.1).then_some(()));
}

#[test]
fn leader_shows_consumers_that_need_help() {
    let cluster = TestCluster::start_with(3, |settings| {
        settings.http.listen = Some(unused_address().parse().expect("an address"));
        settings.log.retention_age_ns = Some(1_000_000_000);
    });
    let servers = cluster.servers();
    let client = Cluster::new(&servers).expect("addresses");
    drop(client.consumer("late", StartAt::Earliest, "").expect("a consumer"));
    cluster.publish(b"1\n2\n");
    let mut failing = client.consumer("failing", StartAt::Latest, "").expect("a consumer");
    let waker = failing.waker();
    let program = std::thread::spawn(move || failing.run(|_, _| Err("no such product".into())));
    cluster.publish(b"3\n");
    let deleted = "tercet_consumer_deleted_events{consumer=\"late\"}";
    let has_line = |position: usize, line: &str| {
        let http = cluster.nodes[position].http.expect("an address");
        http_get(http, "/metrics").expect("an answer").1.lines().any(|found| found.starts_with(line))
    };
    let status = || run(&["status", "--servers", &servers]).expect_code(0).text();
    let notes = [
        "consumers that fail at an event again and again: 1 (",
        "consumers whose unread events were deleted: ",
    ];
    wait_for("a problem for each", || {
        let shown = status();
        notes.iter().all(|note| shown.contains(note)).then_some(())
    });
    let leader = cluster.leader();
    for line in [deleted, "tercet_consumer_attempts{consumer=\"failing\"}"] {
        wait_for("the metric", || has_line(leader, line).then_some(()));
    }
    waker.wake().expect("a running consumer");
    program.join().expect("a thread").expect("a cluster");

    let next = (leader + 1) % 3;
    client.transfer_leadership(cluster.nodes[next].id).expect("a leader");
    wait_for("only the new leader shows it", || {
        (has_line(next, deleted) && !has_line(leader, deleted)).then_some(())
    });
}

#[test]
fn dead_letters_are_counted_across_leaders() {
    let cluster = cluster_with_http();
    let servers = cluster.servers();
    let client = Cluster::new(&servers).expect("addresses");
    cluster.publish(b"1\n2\n3\n");
    run_with(&["publish", "--servers", &servers, "--topic", "scores.dead-letter"], b"no\n").expect_code(0);
    let count = || -> f64 {
        let addresses = cluster.nodes.iter().map(|node| node.http.expect("an address"));
        addresses.map(|http| metric(http, "tercet_dead_letters_total")).sum()
    };
    reject(&client, "", 2);
    assert_eq!(count(), 2.0);
    let next = (cluster.leader() + 1) % 3;
    client.transfer_leadership(cluster.nodes[next].id).expect("a leader");
    reject(&client, "", 1);
    assert_eq!(count(), 3.0);
    let status = |more: &[&str]| run(&[&["status", "--servers", &servers], more].concat()).expect_code(0);
    let shown = status(&[]).text();
    assert!(shown.contains("\ndead letters since the nodes were started: 3; see "), "{shown}");
    assert_eq!(status(&["--json"]).json()["consumers"]["dead_letters"], 3);
}

#[test]
fn node_without_a_leader_is_alive_but_not_ready() {
    let mut cluster = cluster_with_http();
    let http = cluster.nodes[0].http.expect("an address");
    let ready = || http_get(http, "/readyz").expect("an answer");
    wait_for("the node is ready", || (ready().0 == 200).then_some(()));
    cluster.nodes[1].signal(Signal::STOP);
    cluster.nodes[2].kill();
    let (_, reason) =
        wait_for("the node has no leader", || Some(ready()).filter(|(status, _)| *status == 503));
    assert!(reason.starts_with("no leader for "), "{reason}");
    assert_eq!(http_get(http, "/livez").expect("an answer"), (200, "ok\n".to_owned()));
    cluster.nodes[1].signal(Signal::CONT);
    wait_for("the node is ready again", || (ready().0 == 200).then_some(()));
}

#[test]
fn top_shows_nodes_and_load() {
    let cluster = TestCluster::start(3);
    let servers = cluster.servers();
    run_with(&["publish", "--servers", &servers, "--topic", "t"], b"1\n2\n").expect_code(0);
    let shown = run(&["top", "--servers", &servers, "--once", "--interval", "100ms"]).expect_code(0).text();
    assert!(shown.contains("3 of 3 nodes answer, node ") && shown.contains("\nSLOWEST EVENTS"), "{shown}");
    assert!(!shown.contains(" ns"), "{shown}");
    for node in &cluster.nodes {
        assert!(shown.contains(&node.client.to_string()), "{shown}");
    }
    run(&["top", "--servers", &servers]).expect_code(2).expect_line("use --once");
}
