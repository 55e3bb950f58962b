//! Topics that are kept for longer than the log.

use std::assert_matches;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use tercet::config::Settings;
use tercet::{Cluster, Error, Event, StartAt};

use crate::cluster::{CommandOutput, LIMIT, TestCluster, copy_dir, run, wait_for};

pub(super) fn keep_briefly(settings: &mut Settings) {
    settings.log.retention_age_ns = Some(1_000_000_000);
    settings.log.recycles_segments = false;
}

pub(super) fn tercet(cluster: &TestCluster, command: &str) -> CommandOutput {
    run(&[&command.split_whitespace().collect::<Vec<_>>()[..], &["--servers", &cluster.servers()]].concat())
}

pub(super) fn client(cluster: &TestCluster) -> Cluster {
    Cluster::new(&cluster.servers()).expect("addresses").with_timeout(LIMIT)
}

/// Publishes an order for each key, between prices. Returns the offsets and bodies of the orders.
pub(super) fn publish_orders(cluster: &TestCluster, keys: &[&str]) -> Vec<(u64, String)> {
    let mut publisher = client(cluster).anonymous_publisher().expect("a leader");
    let mut publish = |key: &&str| {
        let body = format!("order of {key}");
        let attributes = [("key", key.as_bytes())];
        let ack = publisher.publish(Event::new("orders.new", &body).with_attributes(&attributes));
        publisher.publish(Event::new("prices", "1.0842")).expect("a price");
        (ack.expect("an order").offset.expect("a new event"), body)
    };
    keys.iter().map(&mut publish).collect()
}

/// The same, and waits until no log has them.
pub(super) fn archive_orders(cluster: &TestCluster, keys: &[&str]) -> Vec<(u64, String)> {
    let orders = publish_orders(cluster, keys);
    cluster.wait_deleted(orders.last().expect("an order").0 + 1);
    orders
}

pub(super) fn to_order(line: &Value) -> (u64, String) {
    (line["offset"].as_u64().expect("an offset"), line["body"].as_str().expect("a text").to_owned())
}

/// Waits until each node has a whole archive, and checks that it alone sends these orders.
fn assert_orders(cluster: &TestCluster, orders: &[(u64, String)]) {
    wait_for("whole archives", || {
        let list = tercet(cluster, "topic keep --json").expect_code(0).json();
        list["nodes"].as_array()?.iter().all(|node| node["missing_offsets"] == 0).then_some(())
    });
    for place in 0..cluster.nodes.len() {
        let read = [
            "subscribe",
            "--topic",
            "orders.*",
            "--until-end",
            "--json",
            "--servers",
            &cluster.server(place),
        ];
        let lines = run(&read).expect_code(0).json_lines();
        assert_eq!(Vec::from_iter(lines.iter().map(to_order)), orders, "node {}", place + 1);
    }
}

pub(super) fn archive_files(data_dir: &Path) -> Vec<PathBuf> {
    if data_dir.join("manifest").exists() {
        return super::backup_updates::list_archive_objects(data_dir);
    }
    let names = fs::read_dir(data_dir.join("group-0/archive")).expect("an archive");
    let mut files: Vec<_> = names.map(|name| name.expect("a name").path()).collect();
    files.retain(|file| file.file_name().is_some_and(|name| name.len() > 16));
    files.sort();
    files
}

/// Changes a byte in the first block of the file with this order.
pub(super) fn damage(data_dir: &Path, key: &str) {
    let has_key = |bytes: &[u8]| bytes.windows(key.len()).position(|part| part == key.as_bytes());
    let mut files = archive_files(data_dir).into_iter().map(|file| (fs::read(&file).expect("a file"), file));
    let (mut bytes, file) = files.find(|(bytes, _)| has_key(bytes).is_some()).expect("the order's file");
    let at = has_key(&bytes).expect("it was just found");
    bytes[at] ^= 1;
    fs::write(file, bytes).expect("a file");
}

/// Damages the blocks with these texts on the only node, and accepts their loss. No two of them may be neighbours.
pub(super) fn give_up(cluster: &mut TestCluster, texts: &[&str]) {
    cluster.nodes[0].kill();
    texts.iter().for_each(|text| damage(&cluster.nodes[0].data_dir, text));
    cluster.nodes[0].start();
    wait_for("the lost spans", || {
        // It can't list the rules if the node has found the next damage meanwhile.
        let accepted =
            Some(tercet(cluster, "topic keep --accept-loss --json")).filter(|it| it.code != Some(3))?;
        let lost = accepted.expect_code(0).json()["lost"].take();
        (lost.as_array()?.len() == texts.len()).then_some(())
    });
}

pub(super) fn has_text(dir: &Path, text: &str) -> bool {
    let has = |path: PathBuf| match fs::read(&path) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).contains(text),
        Err(_) => path.is_dir() && has_text(&path, text),
    };
    fs::read_dir(dir).expect("a directory").flatten().any(|name| has(name.path()))
}

#[test]
fn readers_pass_from_the_archive_to_the_log() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders.* --for 2600d").expect_code(0);
    tercet(&cluster, "topic keep stock --forever").expect_code(0);
    let nodes = client(&cluster);
    let mut orders = publish_orders(&cluster, &["ada"]);
    let mut consumer = nodes.consumer("mailer", StartAt::Earliest, "orders.*").unwrap();
    assert_eq!(consumer.next(LIMIT).unwrap().map(|event| event.offset), Some(orders[0].0));
    consumer.flush().and_then(|()| consumer.release()).unwrap();
    let mut stock = nodes.table("stock").unwrap();
    let changes = [stock.put("a", "1"), stock.put("a", "2"), stock.put("b", "3")].map(Result::unwrap);
    orders.extend(archive_orders(&cluster, &["bob"]));
    let time = SystemTime::now();
    orders.extend(archive_orders(&cluster, &["cyd"]));
    orders.extend(publish_orders(&cluster, &["dan"]));

    assert_orders(&cluster, &orders);
    assert_eq!(nodes.offset_since_in(&["orders.new"], time), Ok(orders[2].0));
    assert_matches!(nodes.offset_since_in(&["orders.*", "prices"], time), Err(Error::TimeTrimmed { .. }));
    assert_eq!(nodes.consumer_status("mailer").unwrap().deleted_unread, 0);
    let lines =
        tercet(&cluster, "subscribe --consumer mailer --topic orders.* --count 3 --json").json_lines();
    assert_eq!(Vec::from_iter(lines.iter().map(to_order)), orders[1..]);
    let mut consumer = nodes.consumer("audit", StartAt::Earliest, "stock").unwrap();
    assert_eq!(changes.map(|_| consumer.next(LIMIT).unwrap().unwrap().offset), changes);
    let mixed = nodes.subscribe_to(StartAt::Offset(1), &["orders.*", "prices"]);
    assert_matches!(mixed.and_then(|mut it| it.next(LIMIT).map(drop)), Err(Error::Trimmed { .. }));
    let topics = tercet(&cluster, "topic list --json").json();
    assert_eq!(
        (&topics["topics"][0]["name"], &topics["topics"][0]["events"]),
        (&json!("orders.new"), &json!(4))
    );
}

#[test]
fn archive_survives_new_nodes_and_damage() {
    let mut cluster = TestCluster::start_with(3, keep_briefly);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    let keys = ["first-key", "second-key", "third-key"];
    let orders = keys.map(|key| archive_orders(&cluster, &[key])).concat();
    assert_orders(&cluster, &orders);
    for node in &mut cluster.nodes {
        node.kill();
    }
    for (node, key) in cluster.nodes.iter_mut().zip(keys) {
        damage(&node.data_dir, key);
        let dir = node.data_dir.display().to_string();
        run(&["log", "verify", "--data-dir", &dir]).expect_code(4);
        node.start();
    }
    cluster.nodes.iter().for_each(|node| drop(node.wait_log("are damaged")));
    assert_orders(&cluster, &orders);
    for place in 0..3 {
        cluster.nodes[place].kill();
        fs::remove_dir_all(&cluster.nodes[place].data_dir).unwrap();
        run(&["format", "--join", "--config", cluster.nodes[place].config()]).expect_code(0);
        cluster.nodes[place].start();
        tercet(&cluster, &format!("member replace --node {}", place + 1)).expect_code(0);
    }
    assert_orders(&cluster, &orders);
}

#[test]
fn last_copy_is_given_up_only_on_request() {
    let mut cluster = TestCluster::start_with(3, keep_briefly);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    let orders = ["old-key", "lost-key", "kept-key"].map(|key| archive_orders(&cluster, &[key])).concat();
    assert_orders(&cluster, &orders);
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    for node in &mut cluster.nodes[..2] {
        damage(&node.data_dir, "lost-key");
        node.start();
    }
    cluster.nodes[..2].iter().for_each(|node| drop(node.wait_log("are damaged")));
    wait_for("a finding", || tercet(&cluster, "status").text().contains("the archive lacks").then_some(()));
    tercet(&cluster, "member remove --node 3 --timeout 1s").expect_code(3).expect_line("--accept-loss");
    assert!(tercet(&cluster, "subscribe --topic orders.* --until-end --timeout 1s").code != Some(0));

    tercet(&cluster, "member remove --node 3 --accept-loss").expect_code(0);
    let accepted =
        tercet(&cluster, "topic keep --accept-loss --json").expect_code(0).expect_line("'orders.new' (1)");
    let lost = accepted.json()["lost"].clone();
    assert!(lost[0]["first_offset"] == orders[1].0 && lost[1].is_null(), "{lost}");
    cluster.nodes.pop();
    assert_orders(&cluster, &[orders[0].clone(), orders[2].clone()]);
    let older = tercet(&cluster, "subscribe --topic orders.* --from 1 --until-end").expect_code(1);
    assert_eq!(older.text(), "order of old-key\n");
    let since = client(&cluster).offset_since_in(&["orders.*"], SystemTime::UNIX_EPOCH + LIMIT);
    assert_matches!(since, Err(Error::TimeTrimmed { first_offset, .. }) if first_offset == orders[2].0);
}

#[test]
fn backups_carry_the_archive_and_its_erasures() {
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    let mut orders = archive_orders(&cluster, &["customer-16"]);
    archive_orders(&cluster, &["customer-17"]);
    let backup = cluster.path("backup");
    let old = cluster.path("old");
    tercet(&cluster, &format!("backup --output {}", backup.display())).expect_code(0);
    copy_dir(&cluster.nodes[0].data_dir.join("group-0/archive"), &old);
    let first_file = archive_files(&backup).remove(0);
    let written = || fs::metadata(&first_file).unwrap().modified().unwrap();
    let first_written = written();
    orders.extend(archive_orders(&cluster, &["customer-15"]));
    tercet(&cluster, &format!("backup --update {}", backup.display())).expect_code(0);
    assert!(has_text(&backup, "customer-15") && written() == first_written);

    orders.extend(publish_orders(&cluster, &["customer-17", "customer-18"]).pop());
    let erase = "topic erase orders.new --key customer-17 --json";
    tercet(&cluster, erase).expect_code(2).expect_line("--yes");
    tercet(&cluster, &format!("{erase} --yes")).expect_erased();
    let later = publish_orders(&cluster, &["customer-17"]);
    wait_for("the last copy", || (tercet(&cluster, erase).json()["is_gone"] == true).then_some(()));
    assert_eq!(tercet(&cluster, erase).json()["has_later_events"], true);
    assert_orders(&cluster, &[&orders[..], &later].concat());
    tercet(&cluster, "topic erase orders.new --key-base64 Y3VzdG9tZXItMTc= --yes").expect_erased();
    tercet(&cluster, "topic erase orders.nwe --key customer-17 --yes").expect_code(1);
    wait_for("the last copy", || (tercet(&cluster, erase).json()["is_gone"] == true).then_some(()));
    assert!(!has_text(&cluster.nodes[0].data_dir, "customer-17") && has_text(&backup, "customer-17"));
    cluster.nodes[0].kill();
    copy_dir(&old, &cluster.nodes[0].data_dir.join("group-0/archive"));
    cluster.nodes[0].start();
    assert_orders(&cluster, &orders);

    tercet(&cluster, &format!("backup --update {}", backup.display())).expect_code(0);
    assert!(!has_text(&backup, "customer-17"));
    let dir = backup.display().to_string();
    run(&["log", "verify", "--data-dir", &dir]).expect_code(0);
    let exported = run(&["log", "export", "--data-dir", &dir]).expect_code(0).json_lines();
    assert_eq!(Vec::from_iter(exported.iter().map(to_order)), orders);
    cluster.restore(&dir);
    orders.extend(archive_orders(&cluster, &["customer-17"]));
    assert_orders(&cluster, &orders);

    damage(&backup, "customer-16");
    cluster.nodes[0].kill();
    fs::remove_dir_all(&cluster.nodes[0].data_dir).unwrap();
    let restore = ["restore", "--input", &dir, "--config", cluster.nodes[0].config(), "--accept-loss"];
    run(&restore[..5]).expect_code(4).expect_line("--accept-loss");
    run(&restore).expect_code(0);
}

#[test]
fn shorter_rule_deletes_old_events() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    let orders = archive_orders(&cluster, &["old-key"]);
    tercet(&cluster, "topic keep orders.* --for 1s").expect_code(2).expect_line("--yes");
    let shown = tercet(&cluster, "topic keep orders.* --stop").expect_code(2);
    shown.expect_line("deletes 1 event of 'orders.new' (1), the first written at 20");
    assert_orders(&cluster, &orders);
    tercet(&cluster, "topic keep orders.* --for 2s --yes").expect_code(0);
    wait_for("the deletion", || (!has_text(&cluster.nodes[0].data_dir, "old-key")).then_some(()));
    let from_start = client(&cluster).subscribe(StartAt::Offset(1), "orders.*");
    let first = from_start.and_then(|mut subscriber| subscriber.next(Duration::from_secs(1)).map(drop));
    assert_matches!(first, Err(Error::Trimmed { .. }));
}

#[test]
fn short_rule_does_not_wait_for_the_step_of_a_long_one() {
    let cluster = TestCluster::start_with(1, |settings| {
        keep_briefly(settings);
        settings.log.retention_age_ns = Some(2_000_000_000);
    });
    // Its events age in steps of an hour.
    tercet(&cluster, "topic keep prices --for 30d").expect_code(0);
    archive_orders(&cluster, &["first-key"]);
    tercet(&cluster, "topic keep orders.* --for 1s").expect_code(0);
    for key in ["second-key", "third-key"] {
        let orders = archive_orders(&cluster, &[key]);
        wait_for("the deletion", || {
            let rules = client(&cluster).archive_state().ok()?.rules;
            (rules.keeps_topic_from("orders.new").0 > orders[0].0).then_some(())
        });
    }
}

#[test]
fn preview_of_a_shorter_rule_counts_no_downtime() {
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    let started = std::time::Instant::now();
    archive_orders(&cluster, &["ada"]);
    cluster.nodes[0].kill();
    let age = started.elapsed() + Duration::from_secs(4);
    std::thread::sleep(Duration::from_secs(5));
    let restarted = std::time::Instant::now();
    cluster.nodes[0].start();
    let shown = tercet(&cluster, &format!("topic keep orders.* --for {}ms", age.as_millis())).expect_code(2);
    // On a slow machine, the order can have that age by now.
    assert!(shown.stderr.contains("no event yet") || restarted.elapsed().as_secs() >= 3, "{shown:?}");
}

#[test]
fn preview_of_a_shorter_rule_leaves_out_young_events() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    archive_orders(&cluster, &["ada"]);
    let mut publisher = client(&cluster).anonymous_publisher().unwrap();
    publisher.publish(Event::new("orders.paid", "young")).unwrap();
    let shown = tercet(&cluster, "topic keep orders.* --for 1h").expect_code(2);
    shown.expect_line("deletes no event yet");
}

#[test]
fn wider_rule_takes_over_the_archive() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders.new --forever").expect_code(0);
    let orders = archive_orders(&cluster, &["old-key"]);
    let wider = tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    assert!(wider.text().contains("matches 1 topic now"), "{}", wider.text());
    let stopped = tercet(&cluster, "topic keep orders.new --stop --yes --json").expect_code(0);
    assert_eq!(stopped.json()["deleted"], json!([]));
    assert_orders(&cluster, &orders);
    let list = tercet(&cluster, "topic keep --json").json();
    assert_eq!([&list["rules"][0]["pattern"], &list["taken_over"][0]["pattern"]], ["orders.*", "orders.new"]);

    tercet(&cluster, "topic keep orders.* --stop --yes")
        .expect_code(0)
        .expect_line("deleting 1 event of 'orders.new'");
    wait_for("the deletion", || (!has_text(&cluster.nodes[0].data_dir, "old-key")).then_some(()));
}

#[test]
fn short_rule_waits_for_consumers_like_the_log() {
    let cluster = TestCluster::start_with(1, |settings| {
        settings.log.retention_age_ns = Some(3_600_000_000_000);
        settings.log.retention_bytes = Some(8 << 20);
        settings.log.retention_slack_bytes = Some(64 << 20);
    });
    tercet(&cluster, "topic keep orders.* --for 1s").expect_code(0);
    let orders = publish_orders(&cluster, &["ada", "bob"]);
    tercet(&cluster, "subscribe --consumer mailer --topic orders.* --count 1").expect_code(0);
    cluster.publish([&[b'x'; 1_000_000][..], b"\n"].concat().repeat(25));
    wait_for("an archived segment", || {
        (tercet(&cluster, "topic keep --json").json()["nodes"][0]["files"].as_u64() > Some(1)).then_some(())
    });
    assert_eq!(cluster.wait_log_start()[0]["first_offset"], 1);
    let unread =
        tercet(&cluster, "subscribe --consumer mailer --topic orders.* --until-end --json").expect_code(0);
    assert_eq!(Vec::from_iter(unread.json_lines().iter().map(to_order)), orders[1..]);
}

#[test]
fn bad_requests_change_nothing() {
    let cluster = TestCluster::start(1);
    for (command, code, words) in [
        ("topic keep a*b --forever", 2, "bad pattern"),
        ("topic keep a --for -1d", 2, "negative"),
        ("topic keep a --stop --yes", 2, "no rule"),
        ("topic erase a --all --yes", 1, "no such event"),
    ] {
        tercet(&cluster, command).expect_code(code).expect_line(words);
    }
    assert_eq!(tercet(&cluster, "topic keep --json").json()["rules"], json!([]));
    assert!(!cluster.nodes[0].data_dir.join("group-0/archive").exists());
    tercet(&cluster, "topic keep a --for 1d").expect_code(0).expect_line("no effect yet");
    cluster.publish("1\n");
    tercet(&cluster, "topic keep t --for 1d").expect_code(0);
    for change in ["--stop", "--for 1s"] {
        let shown = || tercet(&cluster, &format!("topic keep t {change}")).expect_code(2).stderr;
        wait_for("an event that is too old", || shown().contains("deletes 1 event of 't' (1)").then_some(()));
    }
    assert!(tercet(&cluster, "topic list").text().contains("ever"), "the log keeps it for longer");
    for (pattern, meant) in
        [("t.>", "'t.*'"), ("t.#", "'t.*'"), ("a,b", "'a' and 'b'"), ("^t.*", "mean 't.*'")]
    {
        let kept = tercet(&cluster, &format!("topic keep {pattern} --forever")).expect_code(0);
        assert!(kept.stderr.contains(meant) && kept.text().contains("matches 0 topics"), "{kept:?}");
    }
}
