//! Topic lists: `tercet topic list`, and consumers whose unread events are deleted.

use std::assert_matches;
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};
use tercet::{Cluster, Error, Event, StartAt};

use crate::cluster::{LIMIT, TestCluster, run, use_certificate, wait_for};

const SEGMENT_BYTES: u64 = 8 << 20;

/// The log keeps two full segments, also for consumers that are behind.
fn start() -> TestCluster {
    TestCluster::start_with(3, |settings| {
        settings.log.segment_bytes = SEGMENT_BYTES;
        settings.log.retention_bytes = Some(SEGMENT_BYTES + 1);
        settings.log.retention_slack_bytes = Some(0);
    })
}

fn client(servers: &str) -> Cluster {
    Cluster::new(servers).expect("addresses").with_timeout(LIMIT)
}

fn publish(cluster: &TestCluster, topics: &[&str]) -> u64 {
    let mut publisher = client(&cluster.servers()).anonymous_publisher().expect("a leader");
    let offsets =
        topics.iter().map(|topic| publisher.publish(Event::new(topic, topic)).expect("a leader").offset);
    offsets.last().flatten().expect("an offset")
}

fn lists(cluster: &TestCluster, position: usize) -> Vec<PathBuf> {
    let files = fs::read_dir(cluster.nodes[position].data_dir.join("group-0/topics"));
    files.into_iter().flatten().flatten().map(|file| file.path()).collect()
}

/// Publishes ticks until all nodes have this many more lists.
fn fill(cluster: &TestCluster, segments: usize) {
    let mut publisher = client(&cluster.servers()).anonymous_publisher().expect("a leader");
    let body = vec![b'x'; 64 << 10];
    for _ in 0..segments {
        let before = [0, 1, 2].map(|position| lists(cluster, position));
        for _ in 0..SEGMENT_BYTES / body.len() as u64 {
            publisher.send(Event::new("ticks", &body)).expect("a leader");
        }
        publisher.flush().expect("a leader");
        let has_new =
            |position: usize| lists(cluster, position).iter().any(|it| !before[position].contains(it));
        wait_for("a list on each node", || (0..3).all(has_new).then_some(()));
    }
}

/// Waits until no node has a file with this event.
fn wait_for_removal(cluster: &TestCluster, offset: u64) {
    cluster.wait_deleted(offset);
    let has_event = |path: PathBuf| {
        let is_segment = path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("seg-"));
        let header = is_segment.then(|| fs::read(path).ok()).flatten();
        let header = header.map(|bytes| tercet::log::layout::SegmentHeader::decode(&bytes));
        matches!(header, Some(tercet::log::layout::HeaderFound::Good(it)) if it.base_offset.0 <= offset)
    };
    for node in &cluster.nodes {
        let files = || fs::read_dir(node.data_dir.join("group-0")).expect("a log").flatten();
        wait_for("the removal of files", || (!files().any(|file| has_event(file.path()))).then_some(()));
    }
}

/// Each node lists what a subscriber counts. Returns the topics.
fn check_lists(cluster: &TestCluster) -> Vec<String> {
    cluster.wait_log_start();
    let mut counted = BTreeMap::new();
    for event in run(&["subscribe", "--json", "--until-end", "--servers", &cluster.servers()]).json_lines() {
        let name = event["topic"].as_str().expect("a topic").to_owned();
        let new =
            || json!({ "name": name, "events": 0, "first_offset": event["offset"], "archived_bytes": 0 });
        let row = counted.entry(name.clone()).or_insert_with(new);
        row["events"] = (row["events"].as_u64().expect("a number") + 1).into();
        row["last_offset"] = event["offset"].clone();
        row["last_written_unix_ns"] = event["written_unix_ns"].clone();
    }
    for position in 0..3 {
        let mut listed = run(&["topic", "list", "--json", "--servers", &cluster.server(position)]).json();
        let rows = listed["topics"].as_array_mut().expect("a list");
        assert!(
            rows.iter_mut().all(|row| row.as_object_mut().and_then(|row| row.remove("idle_ms")).is_some())
        );
        assert_eq!(*rows, counted.values().cloned().collect::<Vec<Value>>(), "node {position}");
    }
    counted.into_keys().collect()
}

#[test]
fn every_node_lists_what_a_subscriber_counts() {
    let mut cluster = start();
    assert_eq!(check_lists(&cluster), [""; 0]);
    let old = publish(&cluster, &["orders.eu", "orders.us", "old"]);
    fill(&cluster, 1);
    publish(&cluster, &["orders.eu"]);
    assert_eq!(check_lists(&cluster), ["old", "orders.eu", "orders.us", "ticks"]);
    let table = run(&["topic", "list", "orders.*", "--servers", &cluster.servers()]).expect_code(0).text();
    let expected =
        "TOPIC      EVENTS  FIRST OFFSET  LAST OFFSET  IDLE\norders.eu  2       1             132 ";
    assert!(table.starts_with(expected) && table.lines().count() == 3, "{table}");
    run(&["topic", "list", "a*b", "--servers", &cluster.servers()]).expect_code(2).expect_line("bad filter");

    fill(&cluster, 2);
    cluster.wait_deleted(old);
    assert_eq!(check_lists(&cluster), ["orders.eu", "ticks"]);

    // One node has damaged lists, and one can have none.
    lists(&cluster, 0).iter().for_each(|list| fs::write(list, "damaged").expect("a list"));
    cluster.nodes[1].stop();
    let dir = cluster.nodes[1].data_dir.join("group-0/topics");
    fs::remove_dir_all(&dir).and_then(|()| fs::write(&dir, "")).expect("a directory");
    cluster.nodes[1].start();
    assert_eq!(check_lists(&cluster), ["orders.eu", "ticks"]);
    let is_made_again = |list: &PathBuf| fs::read(list).is_ok_and(|bytes| bytes.starts_with(b"TERCTOP"));
    wait_for("new lists", || {
        (lists(&cluster, 0).iter().filter(|it| is_made_again(it)).count() > 1).then_some(())
    });
    assert_eq!(
        cluster.nodes[1].wait_log("topic lists").matches("until this node can write topic lists").count(),
        1
    );
    cluster.stop_and_verify();
}

#[test]
fn consumer_stops_only_for_its_own_deleted_events() {
    let mut cluster = start();
    let servers = cluster.servers();
    let consume = |name: &str, servers: &str| {
        run(&["subscribe", "--consumer", name, "--topic", "orders.*", "--until-end", "--servers", servers])
    };
    publish(&cluster, &["orders.eu"]);
    let names = ["on-0", "on-1", "on-2", "risk", "unlucky"];
    for name in names {
        assert_eq!(consume(name, &servers).expect_code(0).text(), "orders.eu\n");
    }
    fill(&cluster, 4);
    wait_for_removal(&cluster, 200);
    let order = publish(&cluster, &["orders.us"]);
    for (position, name) in names[..3].iter().enumerate() {
        // The lists count after a restart too.
        cluster.nodes[position].stop();
        cluster.nodes[position].start();
        assert_eq!(consume(name, &cluster.server(position)).expect_code(0).text(), "orders.us\n");
    }
    for filter in ["", "ticks"] {
        let refused = client(&servers).subscribe(StartAt::Offset(2), filter);
        assert_matches!(refused, Err(Error::Trimmed { asked: 2, .. }));
    }

    cluster.nodes[0].stop();
    // With a file in place of the directory, the node can't copy the lists from its peers.
    let dir = cluster.nodes[0].data_dir.join("group-0/topics");
    fs::remove_dir_all(&dir).expect("the lists");
    fs::write(&dir, "").expect("a file");
    cluster.nodes[0].start();
    consume("unlucky", &cluster.server(0))
        .expect_line("events were deleted unread, perhaps some of 'orders.*';");
    assert_eq!(consume("unlucky", &servers).expect_code(0).text(), "orders.us\n", "other nodes have lists");
    fs::remove_file(&dir).expect("a file");
    fs::create_dir_all(&dir).expect("a directory");

    publish(&cluster, &["orders.eu"]);
    wait_for("the lists of kept segments", || (lists(&cluster, 0).len() > 1).then_some(()));
    fill(&cluster, 4);
    wait_for_removal(&cluster, order + 1);
    consume("on-1", &cluster.server(1))
        .expect_line(": 1 event of 'orders.*' was deleted unread; continue with");
    let stopped =
        consume("risk", &cluster.server(2)).expect_line("consumer 'risk' is at offset 2, but events before");
    assert_eq!(stopped.expect_line(": up to 2 events of 'orders.*' were deleted unread;").text(), "");
}

#[test]
fn client_sees_only_topics_that_it_may_read() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster =
        super::permissions::start(dir.path(), &["mailer"], "[mailer]\nread = [\"orders.*\", \"news\"]\n");
    for topic in ["orders.eu", "salaries", "news", "newsletter"] {
        let arguments = ["publish", "--topic", topic, "--servers", &cluster.servers()];
        crate::cluster::run_with(&arguments, b"1\n").expect_code(0);
    }
    let names = |filter: &str| -> Vec<Value> {
        let listed =
            run(&["topic", "list", filter, "--json", "--servers", &cluster.servers()]).expect_code(0);
        listed.json()["topics"].as_array().expect("a list").iter().map(|row| row["name"].clone()).collect()
    };
    assert_eq!(names("*").len(), 4);
    use_certificate(Some(dir.path().join("mailer.pem")));
    assert_eq!(names("*"), ["news", "orders.eu"]);
    run(&["topic", "list", "salaries", "--servers", &cluster.servers()])
        .expect_code(1)
        .expect_line("may not read");
}

/// More than one reply can have.
#[test]
fn many_topics_are_merged() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster.servers());
    let mut publisher = client.anonymous_publisher().expect("a leader");
    let name = |number: u64| format!("{number:0200}");
    for number in 0..20_000 {
        publisher.send(Event::new(&name(number % 10_000), "")).expect("a leader");
    }
    publisher.close().expect("a leader");
    let topics = client.topics("").expect("a leader").into_iter();
    let rows = topics.map(|topic| (topic.name, topic.events, topic.first_offset, topic.last_offset));
    assert!(rows.eq((0..10_000).map(|number| (name(number), 2, number + 1, number + 10_001))));
}

#[test]
fn backup_contains_the_topics_of_deleted_events() {
    let mut cluster = start();
    let consume = |cluster: &TestCluster, topic: &str| {
        run(&[
            "subscribe",
            "--consumer",
            topic,
            "--topic",
            topic,
            "--until-end",
            "--servers",
            &cluster.servers(),
        ])
    };
    publish(&cluster, &["rare", "missed"]);
    ["rare", "missed"].into_iter().for_each(|topic| drop(consume(&cluster, topic).expect_code(0)));
    fill(&cluster, 1);
    publish(&cluster, &["missed"]);
    fill(&cluster, 3);
    wait_for_removal(&cluster, 200);
    publish(&cluster, &["rare"]);
    // The second backup comes from the restored lists.
    for name in ["first", "second"] {
        let backup = cluster.path(name).to_string_lossy().into_owned();
        run(&["backup", "--servers", &cluster.servers(), "--output", &backup]).expect_code(0);
        cluster.restore(&backup);
    }
    assert_eq!(consume(&cluster, "rare").expect_code(0).text(), "rare\n");
    consume(&cluster, "missed").expect_code(1).expect_line("deleted");
}
