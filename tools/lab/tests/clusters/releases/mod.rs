//! Data directories of released programs. Today's program must open, read and continue them.
//!
//! Each release adds its own: `TERCET_WRITE_RELEASE=1 .ci/check clusters releases::` writes a file into each directory of
//! `tools/lab/tests/releases/`. Their name is the version. Files of earlier releases never change.
//!
//! | directory | content of each file |
//! |---|---|
//! | `.` | three nodes with several segments, after a node was replaced |
//! | `ledger`, `tables`, `archive` | one node with this feature |
//! | `calls` | three nodes whose service has replies, rejected calls and an unproven snapshot |
//! | `mapped-tail` | a killed node with acknowledged events that its segment lacks |
//! | `features` | a cluster with all features of its version, and a backup; see [`features`] |
//!
//! `tests/processes/cli/kafka/releases.rs` does the same for the Kafka gateway. Commit 69504cb5 is release 0.5.0, and f3c07809 is 0.6.0.

#![allow(clippy::unwrap_used)]

mod calls;
mod features;
mod mapped_tail;
mod steps;
mod write;

use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use tercet::base::checksum::crc32;
use tercet::entry::CLUSTER_VERSION_MAX;
use tercet::{Ack, Due, Event, Publisher, ServiceTest, StartAt};
use tercet_lab::harness::cluster::{Cluster, Plan};
use tercet_lab::harness::interrupt::Interrupt;
use tercet_lab::services::WITH_LEDGER;
use tercet_lab::services::ledger::{LEDGER, Ledger, RECEIPTS, TRANSFERS};
use tercet_test_nodes::packed::{list_releases, pack, pack_dir, unpack};

use crate::cluster::{CommandOutput, LIMIT, TestCluster, copy_dir, run, run_with, wait_for};

const SEGMENT_BYTES: u64 = 8 << 20;

fn publish(cluster: &TestCluster, topic: &str, producer: &str, lines: &[u8]) -> Value {
    let servers = cluster.servers();
    let arguments = ["publish", "--servers", &servers, "--topic", topic, "--producer", producer, "--json"];
    run_with(&arguments, lines).expect_code(0).json()
}

/// A line for each event on a node, with a checksum of its body.
fn events(cluster: &TestCluster, position: usize) -> String {
    let server = cluster.server(position);
    let events = run(&["subscribe", "--servers", &server, "--until-end", "--json"]).expect_code(0);
    let line = |event: Value| {
        let body = event.get("body").or(event.get("body_base64")).and_then(Value::as_str).unwrap();
        let [offset, topic, producer, sequence] =
            ["offset", "topic", "producer", "sequence"].map(|key| event[key].to_string());
        format!("{offset} {topic} {producer} {sequence} {:08x}\n", crc32(body.as_bytes()))
    };
    events.json_lines().into_iter().map(line).collect()
}

/// Reads orders as a consumer.
fn consume(cluster: &TestCluster, count: &str) -> String {
    let options = ["--consumer", "mailer", "--topic", "orders", "--count", count];
    run(&[&["subscribe", "--servers", &cluster.servers()], &options[..]].concat()).expect_code(0).text()
}

/// Fills about this many MiB of the log with large events.
fn fill(cluster: &TestCluster, mib: usize) {
    // Not UTF-8, so that it is printed in Base64 and not as a million escaped characters.
    let line = [&[0x80][..], &vec![0; 1_000_000], b"\n"].concat();
    run_with(&["publish", "--servers", &cluster.servers(), "--topic", "t", "--raw"], &line.repeat(mib))
        .expect_code(0);
}

/// Runs a cluster of this program, and packs what it leaves: several segments and a trimmed log, named and unnamed
/// producers, a consumer, a replaced node, and a node that was killed before the last events.
fn pack_cluster() -> Vec<u8> {
    let mut cluster = TestCluster::start_with(3, |settings| {
        settings.log.retention_bytes = Some(SEGMENT_BYTES);
        settings.log.retention_slack_bytes = Some(0);
    });
    fill(&cluster, 20);
    cluster.wait_log_start();
    let orders: Vec<String> = (1..=30).map(|number| format!("order {number}\n")).collect();
    publish(&cluster, "orders", "shop", orders[..10].concat().as_bytes());
    cluster.publish("one\ntwo\n");
    let leader = cluster.leader();
    let replaced = (leader + 1) % 3;
    let id = cluster.nodes[replaced].id.to_string();
    cluster.nodes[replaced].stop();
    fs::remove_dir_all(&cluster.nodes[replaced].data_dir).unwrap();
    run(&["format", "--config", cluster.nodes[replaced].config()]).expect_code(0);
    cluster.nodes[replaced].start();
    run(&["member", "replace", "--servers", &cluster.servers(), "--node", &id]).expect_code(0);
    cluster.nodes[leader].stop();
    cluster.nodes[leader].start();
    fill(&cluster, 5);
    cluster.wait_log_start();
    cluster.nodes[replaced].kill();
    publish(&cluster, "orders", "shop", orders.concat().as_bytes());
    let events = events(&cluster, leader);
    let mut packed = Vec::new();
    let root = cluster.path("");
    pack("events", events.as_bytes(), &mut packed);
    pack("consumed", consume(&cluster, "12").as_bytes(), &mut packed);
    pack("orders", orders.concat().as_bytes(), &mut packed);
    for node in &mut cluster.nodes {
        if node.id.to_string() != id {
            assert_eq!(node.stop(), Some(0));
        }
        pack_dir(&root, &format!("node-{}", node.id), &mut packed);
    }
    packed
}

#[test]
fn released_data_is_read_and_continued() {
    let releases = list_releases("tests/releases", pack_cluster);
    assert!(releases.len() >= 4);
    for release in releases {
        println!("{}", release.display());
        let mut cluster = TestCluster::start(3);
        for node in &mut cluster.nodes {
            node.kill();
            fs::remove_dir_all(&node.data_dir).unwrap();
        }
        unpack(&release, &cluster.path(""));
        cluster.nodes.iter_mut().for_each(crate::cluster::TestNode::start);
        wait_for("the newest cluster version", || {
            let is_newest = |row: &Value| row["cluster_version"] == CLUSTER_VERSION_MAX;
            cluster.status().iter().all(is_newest).then_some(())
        });
        cluster.wait_in_sync();
        let recorded = fs::read_to_string(cluster.path("events")).unwrap();
        for position in 0..3 {
            assert_eq!(events(&cluster, position), recorded);
        }
        let orders = fs::read(cluster.path("orders")).unwrap();
        // The first releases have no consumers.
        if let Ok(consumed) = fs::read_to_string(cluster.path("consumed")) {
            let read = consumed + &consume(&cluster, "1");
            assert!(read.lines().count() == 13 && String::from_utf8_lossy(&orders).contains(&read), "{read}");
        }
        let again = publish(&cluster, "orders", "shop", &orders);
        assert_eq!((&again["published"], &again["duplicates"]), (&30.into(), &30.into()));
        let more = publish(&cluster, "orders", "shop", &[&orders, &b"order 31\n"[..]].concat());
        assert_eq!(more["duplicates"], 30);
        cluster.kill_and_restart();
        cluster.leader();
        cluster.wait_in_sync();
        for position in 0..3 {
            let now = events(&cluster, position);
            let added: Vec<&str> = now.strip_prefix(&recorded).unwrap().lines().collect();
            assert_eq!(added.len(), 1, "{added:?}");
            assert!(added[0].contains(" \"orders\" \"shop\" 31 "), "{added:?}");
        }
        cluster.stop_and_verify();
    }
}

fn start_ledger() -> Cluster {
    let segment_bytes = Some(SEGMENT_BYTES);
    let retention_bytes = Some(SEGMENT_BYTES);
    let lab = env!("CARGO_BIN_EXE_tercet-lab").into();
    let mut plan = Plan { nodes: 1, segment_bytes, retention_bytes, ..Plan::new(lab) };
    plan.program[1] = WITH_LEDGER.into();
    Cluster::start(&plan, &Interrupt::default()).unwrap()
}

fn start_released(release: &Path) -> Cluster {
    println!("{}", release.display());
    let mut cluster = start_ledger();
    cluster.terminate(1).unwrap();
    fs::remove_dir_all(&cluster.node(1).data_dir).unwrap();
    unpack(release, &cluster.node(1).data_dir);
    cluster.restart(1).unwrap();
    cluster
}

fn pack_node(cluster: &mut Cluster) -> Vec<u8> {
    assert_eq!(cluster.terminate(1).unwrap(), Some(0));
    let mut packed = Vec::new();
    pack_dir(&cluster.node(1).data_dir, ".", &mut packed);
    packed
}

/// Publishes large events until the log starts after this offset.
fn fill_until_trimmed(cluster: &Cluster, offset: u64) {
    let mut publisher = cluster.client().unwrap().with_timeout(LIMIT).publisher("filler").unwrap();
    let zeros = vec![0; 1_000_000];
    wait_for("a trimmed log", || {
        publisher.publish(Event::new("other", &zeros)).unwrap();
        (cluster.statuses(&[1]).unwrap()[0].first_offset > Some(offset)).then_some(())
    });
}

/// Moves 10 from account 0 to account 1. The order is also the id.
fn transfer(publisher: &mut Publisher, order: &str) -> Ack {
    let body = format!("{order} 0 1 10");
    let id = [("tercet.id", order.as_bytes())];
    publisher.publish(Event::new(TRANSFERS, &body).with_attributes(&id)).unwrap()
}

/// Packs a node with a ledger. Only the saved state and the checkpoint know order 1. Order 2 is in the log.
fn pack_ledger() -> Vec<u8> {
    let mut cluster = start_ledger();
    let client = cluster.client().unwrap().with_timeout(LIMIT);
    let mut publisher = client.publisher("bank").unwrap();
    fill_until_trimmed(&cluster, transfer(&mut publisher, "1").offset.unwrap() + 1);
    let offset = transfer(&mut publisher, "2").offset;
    assert_eq!(client.service(LEDGER).unwrap().query("2", offset).unwrap(), b"80 120");
    pack_node(&mut cluster)
}

#[test]
fn released_service_and_ids_are_continued() {
    let releases = list_releases("tests/releases/ledger", pack_ledger);
    for release in releases {
        let stopped = tempfile::tempdir().unwrap();
        unpack(&release, stopped.path());
        let mut replayed = ServiceTest::replay(LEDGER, Ledger::default, stopped.path(), ..).unwrap();
        assert_eq!(replayed.query("2"), b"80 120");

        let cluster = start_released(&release);
        let client = cluster.client().unwrap().with_timeout(LIMIT);
        let mut publisher = client.publisher("another bank").unwrap();
        let acks = ["1", "2", "3"].map(|order| transfer(&mut publisher, order));
        assert_eq!(acks.map(|ack| ack.is_duplicate), [true, true, false]);
        assert_eq!(client.service(LEDGER).unwrap().query("2", acks[2].offset).unwrap(), b"70 130");
        let mut receipts = client.subscribe(StartAt::Earliest, RECEIPTS).unwrap();
        for expected in ["2 80", "3 70"] {
            assert_eq!(receipts.next(LIMIT).unwrap().unwrap().body, expected.as_bytes());
        }
    }
}

/// Packs a node with a table. Only the snapshot has the rows `kept` and `deleted`. Later changes are in the log.
fn pack_tables() -> Vec<u8> {
    let mut cluster = start_ledger();
    let client = cluster.client().unwrap().with_timeout(LIMIT);
    let mut prices = client.table("prices").unwrap();
    assert_eq!(prices.put("kept", "1").unwrap(), 1);
    let last = prices.put("deleted", "2").unwrap();
    fill_until_trimmed(&cluster, last);
    prices.delete("deleted").unwrap();
    prices.put("new", "3").unwrap();
    pack_node(&mut cluster)
}

#[test]
fn released_tables_are_continued() {
    let releases = list_releases("tests/releases/tables", pack_tables);
    for release in releases {
        let cluster = start_released(&release);
        let mut prices = cluster.client().unwrap().with_timeout(LIMIT).table("prices").unwrap();
        let values = ["kept", "deleted", "new"].map(|key| prices.get(key).unwrap().map(|row| row.value));
        assert_eq!(values, [Some(b"1".to_vec()), None, Some(b"3".to_vec())]);
        let offset = prices.put_if("kept", "4", Some(1)).unwrap();
        assert_eq!(prices.get("kept").unwrap().unwrap().offset, offset);
    }
}

fn start_archiving() -> TestCluster {
    TestCluster::start_with(1, |settings| {
        settings.log.retention_age_ns = Some(1_000_000_000);
        settings.log.recycles_segments = false;
    })
}

fn run_on(cluster: &TestCluster, command: &str) -> CommandOutput {
    let servers = cluster.servers();
    let arguments: Vec<&str> = command.split(' ').chain(["--servers", &servers]).collect();
    run(&arguments).expect_code(0)
}

/// Packs a node that keeps all topics, and its backup. The orders of bob and cyd are erased, and the second one was delayed. A
/// consumer has read the first order. A timer and a row with an expiry still wait.
fn pack_archive() -> Vec<u8> {
    const CENTURY: Duration = Duration::from_secs(99 * 365 * 86_400);
    let mut cluster = start_archiving();
    run_on(&cluster, "topic keep * --forever");
    run_on(&cluster, "topic keep orders.* --for 2600d");
    let client = tercet::Cluster::new(&cluster.servers()).unwrap().with_timeout(LIMIT);
    let mut publisher = client.publisher("shop").unwrap();
    for key in ["ada", "bob", "cyd", "dan"] {
        let body = format!("order of {key}");
        let attributes = [("key", key.as_bytes())];
        let order = Event::new("orders.new", &body).with_attributes(&attributes);
        let ack = match key {
            "cyd" => publisher.publish_later(order, Due::after(Duration::from_millis(1))),
            _ => publisher.publish(order),
        };
        cluster.wait_deleted(ack.unwrap().offset.unwrap());
    }
    publisher.publish_later(Event::new("orders.new", "a late order"), Due::after(CENTURY)).unwrap();
    client.table("sessions").unwrap().put_expiring("ada", "1", CENTURY).unwrap();
    run_on(&cluster, "subscribe --consumer mailer --topic orders.* --count 1");
    for key in ["bob", "cyd"] {
        let erase = format!("topic erase orders.new --key {key} --json");
        run_on(&cluster, &format!("{erase} --yes"));
        wait_for("the last copy", || (run_on(&cluster, &erase).json()["is_gone"] == true).then_some(()));
    }
    run_on(&cluster, &format!("backup --output {}", cluster.path("backup").display()));
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    let mut packed = Vec::new();
    for name in ["node-1", "backup"] {
        pack_dir(&cluster.path(""), name, &mut packed);
    }
    packed
}

fn assert_released_archive(cluster: &TestCluster) {
    let rules = run_on(cluster, "topic keep --json").json()["rules"].clone();
    assert_eq!([&rules[0]["pattern"], &rules[1]["pattern"]], ["*", "orders.*"]);
    let orders = run_on(cluster, "subscribe --topic orders.* --until-end");
    assert_eq!(orders.text(), "order of ada\norder of dan\n");
    let timers = run_on(cluster, "subscribe --topic tercet.later.orders.new --until-end");
    assert_eq!(timers.text().trim(), "a late order", "the timer of cyd's order is erased");
    let client = tercet::Cluster::new(&cluster.servers()).unwrap().with_timeout(LIMIT);
    assert_eq!(client.timers().list("orders.*", 2).unwrap()[0].body, b"a late order");
    assert!(client.table("sessions").unwrap().get("ada").unwrap().unwrap().expiry.is_some());
}

#[test]
fn released_archive_and_its_backup_are_continued() {
    let releases = list_releases("tests/releases/archive", pack_archive);
    for release in releases {
        println!("{}", release.display());
        let mut cluster = start_archiving();
        cluster.nodes[0].kill();
        fs::remove_dir_all(&cluster.nodes[0].data_dir).unwrap();
        unpack(&release, &cluster.path(""));
        cluster.nodes[0].start();
        assert_released_archive(&cluster);
        let unread = run_on(&cluster, "subscribe --consumer mailer --topic orders.* --until-end");
        assert_eq!(unread.text(), "order of dan\n");

        let backup = cluster.path("backup").display().to_string();
        let copy = cluster.path("copy");
        copy_dir(&cluster.path("backup"), &copy);
        run_on(&cluster, &format!("backup --update {backup}"));
        for input in [backup, copy.display().to_string()] {
            cluster.restore(&input);
            assert_released_archive(&cluster);
        }
    }
}
