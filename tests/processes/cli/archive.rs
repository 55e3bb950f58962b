//! Topics that are kept for longer than the log.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use tercet::config::Settings;
use tercet::{Cluster, Error, Event, StartAt};

use super::consumers::reject_as;
use crate::cluster::{CommandOutput, LIMIT, TestCluster, copy_dir, run, run_with, wait_for};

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

fn has_text(dir: &Path, text: &str) -> bool {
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
    assert!(matches!(nodes.offset_since_in(&["orders.*", "prices"], time), Err(Error::TimeTrimmed { .. })));
    assert_eq!(nodes.consumer_status("mailer").unwrap().deleted_unread, 0);
    let lines =
        tercet(&cluster, "subscribe --consumer mailer --topic orders.* --count 3 --json").json_lines();
    assert_eq!(Vec::from_iter(lines.iter().map(to_order)), orders[1..]);
    let mut consumer = nodes.consumer("audit", StartAt::Earliest, "stock").unwrap();
    assert_eq!(changes.map(|_| consumer.next(LIMIT).unwrap().unwrap().offset), changes);
    let mixed = nodes.subscribe_to(StartAt::Offset(1), &["orders.*", "prices"]);
    assert!(matches!(mixed.and_then(|mut it| it.next(LIMIT).map(drop)), Err(Error::Trimmed { .. })));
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
    assert!(
        matches!(since, Err(Error::TimeTrimmed { first_offset, .. }) if first_offset == orders[2].0),
        "{since:?}"
    );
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
    tercet(&cluster, &format!("{erase} --yes")).expect_code(0);
    let later = publish_orders(&cluster, &["customer-17"]);
    wait_for("the last copy", || (tercet(&cluster, erase).json()["is_gone"] == true).then_some(()));
    assert_eq!(tercet(&cluster, erase).json()["has_later_events"], true);
    assert_orders(&cluster, &[&orders[..], &later].concat());
    tercet(&cluster, "topic erase orders.new --key-base64 Y3VzdG9tZXItMTc= --yes").expect_code(0);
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
    assert!(matches!(first, Err(Error::Trimmed { .. })), "{first:?}");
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
fn erasure_names_its_readers_and_copies() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep * --forever").expect_code(0);
    let nodes = client(&cluster);
    publish_orders(&cluster, &["ada"]);
    for (name, topic) in [("ledger", "orders.*"), ("charts", "prices")] {
        tercet(&cluster, &format!("subscribe --consumer {name} --topic {topic} --count 1")).expect_code(0);
    }
    let orders = publish_orders(&cluster, &["bob"]);
    let mut payer = nodes.consumer("payer", StartAt::Offset(orders[0].0), "orders.*").unwrap();
    payer.begin(LIMIT).unwrap().unwrap();
    payer.fail(tercet::Reject::new("no money")).and_then(|()| payer.flush()).unwrap();
    let attributes = [("key", &b"bob"[..])];
    let reminder = Event::new("orders.new", "reminder").with_attributes(&attributes);
    let due = tercet::Due::after(1000 * LIMIT).named("remind");
    nodes.anonymous_publisher().unwrap().publish_later(reminder, due).unwrap();

    let erase = "topic erase orders.new --key bob";
    let shown = tercet(&cluster, erase).expect_code(2).stderr;
    for part in [
        "erased ones: 'ledger'\n",
        "'remind'",
        "'payer.dead-letter'",
        "deletes 1 event of 'orders.new', written from",
    ] {
        assert!(shown.contains(part), "'{part}' is not in: {shown}");
    }
    let erased = tercet(&cluster, &format!("{erase} --yes --json")).expect_code(0).json();
    assert_eq!([&erased["unread_by"], &erased["waiting_timers"]], [&json!(["ledger"]), &json!(["remind"])]);
    assert_eq!(erased["dead_letters"][0]["topic"], "payer.dead-letter");

    assert!(nodes.timers().cancel("orders.new", "remind").unwrap());
    let again = tercet(&cluster, &format!("{erase} --yes --json")).expect_code(0).json();
    assert!(again["before_offset"].as_u64() > erased["before_offset"].as_u64(), "{again}");
}

#[test]
fn erasure_says_how_to_publish_its_events_again() {
    let cluster = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(1 << 30));
    let count_duplicates = |producer: &str, id: u64| {
        let servers = cluster.servers();
        let publish = format!("publish --topic t --id id --json --producer {producer} --servers {servers}");
        let line = json!({ "id": id }).to_string();
        let ended = run_with(&Vec::from_iter(publish.split(' ')), line.as_bytes());
        ended.expect_code(0).json()["duplicates"].take()
    };
    assert_eq!(count_duplicates("first", 1), 0);

    let advice = "use new ids and new sequences";
    tercet(&cluster, "topic erase t --all").expect_code(2).expect_line(advice);
    tercet(&cluster, "topic erase t --all --yes").expect_code(0).expect_line(advice);
    assert_eq!(count_duplicates("first", 1), 1, "a retry must not undo the erasure");
    assert_eq!(count_duplicates("second", 1), 1, "the id is still known");
    assert_eq!(count_duplicates("third", 2), 0);
}

#[test]
fn retry_leaves_out_erased_letters() {
    let cluster = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(1 << 30));
    publish_orders(&cluster, &["ada", "bob", "cyd"]);
    let mut payer = client(&cluster).consumer("payer", StartAt::Earliest, "orders.*").unwrap();
    for _ in 0..3 {
        payer.begin(LIMIT).unwrap().unwrap();
        payer.fail(tercet::Reject::new("no money")).unwrap();
    }
    payer.flush().unwrap();
    tercet(&cluster, "topic erase payer.dead-letter --key bob --yes").expect_code(0);
    drop(payer);
    tercet(&cluster, "consumer retry payer")
        .expect_code(0)
        .expect_line("1 dead letter whose event is erased");
    let retried = tercet(&cluster, "subscribe --consumer payer --until-end").expect_code(0);
    assert_eq!(retried.text(), "order of ada\norder of cyd\n");
    let shown = tercet(&cluster, "topic erase orders.new --offset 5").expect_code(2).stderr;
    assert!(shown.contains("Check them, because they stay until you erase them: offsets 13\n"), "{shown}");
    let shown = tercet(&cluster, "topic erase orders.new --offset 13").expect_code(2).stderr;
    assert!(shown.contains("until you erase them there: offsets 9\n"), "{shown}");
    let find_copies = |offset: u64| {
        let erase = format!("topic erase orders.new --offset {offset} --yes --json");
        tercet(&cluster, &erase).expect_code(0).json()["retried_offsets"].take()
    };
    assert_eq!([11, 5, 5].map(find_copies), [json!([1]), json!([13]), json!([13])]);
}

#[test]
fn erasure_by_the_offset_of_a_timer_names_it() {
    let cluster = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(1 << 30));
    let set = |flags: &str| {
        let publish = format!("publish --topic mail --servers {} {flags}", cluster.servers());
        run_with(&Vec::from_iter(publish.split(' ')), b"secret\n").expect_code(0);
    };
    set("--after 1h --name late");
    tercet(&cluster, "topic erase mail --offset 1 --yes").expect_code(1).expect_line("is the timer 'late'");
    assert_eq!(client(&cluster).archive_state().unwrap().rules.erasures, []);
    set("--after 1ms --name soon");
    let fired = tercet(&cluster, "subscribe --topic mail --count 1 --json").json()["offset"].take();
    let erased = tercet(&cluster, "topic erase mail --offset 2 --yes --json").expect_code(0);
    assert_eq!(erased.json()["fired_offset"], fired);

    // The rows 5 and 6 move the first timer.
    set("--after 2h --name late");
    let refused = tercet(&cluster, "topic erase mail --offset 1 --yes").expect_code(1);
    refused.expect_line("is the timer 'late'");
    set("--after 1ms --name late");
    tercet(&cluster, "subscribe --topic mail --count 2").expect_code(0);
    let show =
        |offset| tercet(&cluster, &format!("topic erase mail --offset {offset}")).expect_code(2).stderr;
    assert!(show(8).contains("3 rows of timers"));
    assert!(show(1).contains("its event at offset 8;"));
}

#[test]
fn erasure_of_a_retried_copy_names_the_letters_of_other_consumers() {
    let cluster = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(1 << 30));
    publish_orders(&cluster, &["ada"]);
    for consumer in ["payer", "mailer"] {
        reject_as(&client(&cluster), consumer, "orders.*", 1);
    }
    tercet(&cluster, "consumer retry payer").expect_code(0);
    let erased = tercet(&cluster, "topic erase orders.new --offset 6 --yes --json").expect_code(0);
    assert_eq!(erased.json()["dead_letters"][0], json!({ "topic": "mailer.dead-letter", "offsets": [4] }));
}

#[test]
fn row_that_is_put_during_an_erasure_makes_it_incomplete() {
    let cluster = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(1 << 30));
    let mut users = client(&cluster).table("users").unwrap();
    for delay_ms in (0..120).step_by(5) {
        let key = format!("key-{delay_ms}");
        users.put(&key, "old").and_then(|_| users.delete(&key)).unwrap();
        let erase = format!("topic erase users --key {key} --yes --json --servers {}", cluster.servers());
        let erasing = crate::cluster::spawn(&Vec::from_iter(erase.split(' ')));
        std::thread::sleep(Duration::from_millis(delay_ms));
        let offset = users.put(&key, "new").unwrap();
        let erased = erasing.wait().expect_code(0).json();
        assert!(
            erased["has_table_row"] == true || erased["before_offset"].as_u64() <= Some(offset),
            "{erased}"
        );
    }
}

#[test]
fn erasure_names_copies_that_have_lost_a_long_key() {
    let cluster = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(1 << 30));
    let key = "k".repeat(32_740);
    let attributes = [("key", key.as_bytes())];
    let mut publisher = client(&cluster).anonymous_publisher().unwrap();
    publisher.publish(Event::new("pay", "secret").with_attributes(&attributes)).unwrap();
    publisher.publish(Event::new("pay", "other")).unwrap();
    super::consumers::reject(&client(&cluster), "pay", 2);
    tercet(&cluster, "consumer retry scores").expect_code(0);
    let erased = tercet(&cluster, &format!("topic erase pay --key {key} --yes --json")).expect_code(0).json();
    assert_eq!(
        [&erased["dead_letters"][0]["offsets"], &erased["retried_offsets"]],
        [&json!([3]), &json!([6])]
    );
}

#[test]
fn erasure_names_the_dead_letter_of_a_retried_copy() {
    let cluster = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(1 << 30));
    client(&cluster).anonymous_publisher().unwrap().publish(Event::new("pay", "secret")).unwrap();
    super::consumers::reject(&client(&cluster), "pay", 1);
    tercet(&cluster, "consumer retry scores").expect_code(0);
    super::consumers::reject(&client(&cluster), "pay", 1);
    let erased = tercet(&cluster, "topic erase pay --offset 1 --yes --json").expect_code(0).json();
    assert_eq!(erased["dead_letters"][0], json!({ "topic": "scores.dead-letter", "offsets": [2, 6] }));
}

#[test]
fn erasure_names_the_dead_letter_of_a_timer() {
    let cluster = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(1 << 30));
    let event = Event::new("pay", "secret").with_attributes(&[("key", b"ada")]);
    let mut publisher = client(&cluster).anonymous_publisher().unwrap();
    publisher.send_later(event, tercet::Due::after(100 * LIMIT)).and_then(|_| publisher.flush()).unwrap();
    super::consumers::reject(&client(&cluster), "tercet.later.pay", 1);
    drop(client(&cluster).consumer("audit", StartAt::Offset(1), "tercet.later.pay").unwrap());
    let erased = tercet(&cluster, "topic erase pay --key ada --yes --json").expect_code(0).json();
    assert_eq!(erased["unread_by"], json!(["audit"]));
    assert_eq!(erased["dead_letters"], json!([{ "topic": "scores.dead-letter", "offsets": [2] }]));
    assert!(tercet(&cluster, "consumer retry scores").expect_code(0).stderr.contains("erased"));
}

#[test]
fn erasure_by_offset_is_incomplete_without_its_timer_row() {
    let cluster = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(1 << 30));
    let mut publisher = client(&cluster).anonymous_publisher().unwrap();
    let due = tercet::Due::after(std::time::Duration::ZERO);
    publisher.send_later(Event::new("pay", "secret"), due).and_then(|_| publisher.flush()).unwrap();
    assert_eq!(tercet(&cluster, "subscribe --topic pay --count 1 --json").json()["offset"], 3);
    // Release 0.4 erases only the event.
    let hash = tercet::archive::Erased::Offset(tercet::base::ids::Offset(3)).hash("pay");
    client(&cluster).change_archive(tercet::protocol::archive::ArchiveChange::erase(hash)).unwrap();
    let names_row = |flags| {
        tercet(&cluster, &format!("topic erase pay --offset 3{flags}")).text().contains("1 row of a timer")
    };
    assert_eq!(["", " --yes", ""].map(names_row), [true, false, false]);
}

#[test]
fn erasure_names_the_row_of_a_timer_whose_delete_is_erased() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep * --forever").expect_code(0);
    let mut publisher = client(&cluster).anonymous_publisher().unwrap();
    let due = tercet::Due::after(std::time::Duration::ZERO);
    publisher.send_later(Event::new("pay", "secret"), due).and_then(|_| publisher.flush()).unwrap();
    cluster.wait_deleted(3);
    tercet(&cluster, "topic erase tercet.later.pay --offset 2 --yes").expect_code(0);
    let names_row = || {
        tercet(&cluster, "topic erase pay --offset 3").stderr.contains("'tercet.later.TOPIC': offsets 1\n")
    };
    wait_for("the warning", || names_row().then_some(()));
}

#[test]
fn retry_leaves_out_an_erased_event() {
    let cluster = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(1 << 30));
    publish_orders(&cluster, &["ada"]);
    let mut payer = client(&cluster).consumer("payer", StartAt::Earliest, "orders.*").unwrap();
    payer.begin(LIMIT).unwrap().unwrap();
    payer.fail(tercet::Reject::new("no money")).and_then(|()| payer.flush()).unwrap();
    tercet(&cluster, "topic erase orders.new --key ada --yes").expect_code(0);
    let retried = tercet(&cluster, "consumer retry payer").expect_code(0);
    assert!(retried.expect_line("left out 1 dead letter").text().contains(" 0 published again now"));
}

#[test]
fn erasure_waits_for_a_running_snapshot() {
    let cluster = TestCluster::start_with(1, |settings| {
        keep_briefly(settings);
        settings.log.retention_age_ns = Some(3_000_000_000);
    });
    let nodes = client(&cluster);
    let mut users = nodes.table("users").unwrap();
    users.put("ada", "secret").unwrap();
    // These rows come first in a snapshot.
    let mut images = nodes.table("images").unwrap();
    for key in 0..40 {
        images.put(key.to_string(), vec![0; 400_000]).unwrap();
    }
    wait_for("a snapshot", || {
        let (_, status) = nodes.status().ok()?.pop()?;
        status.ok()?.counters.iter().find(|(name, ms)| name == "tables_saving_ms" && *ms > 0).map(drop)
    });
    users.delete("ada").unwrap();
    wait_for("a complete erasure", || {
        let erased = tercet(&cluster, "topic erase users --key ada --yes").expect_code(0);
        if !erased.stderr.contains("a snapshot of the tables") {
            return Some(());
        }
        assert!(erased.text().contains("snapshots can have one"), "{erased:?}");
        publish_orders(&cluster, &["bob"]);
        None
    });
    wait_for("the last copy", || {
        (tercet(&cluster, "topic erase users --key ada --json").json()["is_gone"] == true).then_some(())
    });
    assert!(!has_text(&cluster.nodes[0].data_dir, "secret"));
}

#[test]
fn erasure_counts_the_events_that_arrive_meanwhile() {
    let cluster = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(1 << 30));
    let mut publisher = client(&cluster).anonymous_publisher().unwrap();
    publisher.publish(Event::new("orders", "first")).unwrap();
    let erased = std::thread::scope(|scope| {
        let servers = cluster.servers();
        let erasing = scope.spawn(move || {
            run(&["topic", "erase", "orders", "--all", "--yes", "--json", "--servers", &servers])
        });
        while !erasing.is_finished() {
            publisher.publish(Event::new("orders", "later")).unwrap();
        }
        erasing.join().unwrap().expect_code(0).json()
    });
    assert_eq!(erased["events"].as_u64().unwrap() + 1, erased["before_offset"]);
}

#[test]
fn erasure_finds_the_timer_of_a_deleted_event() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep tercet.later.* --forever").expect_code(0);
    let nodes = client(&cluster);
    let mut subscriber = nodes.subscribe(StartAt::Earliest, "reminders").unwrap();
    let due = tercet::Due::after(std::time::Duration::from_millis(1));
    nodes.anonymous_publisher().unwrap().publish_later(Event::new("reminders", "secret"), due).unwrap();
    let fired = subscriber.next(LIMIT).unwrap().unwrap().offset;
    cluster.wait_deleted(fired);
    let erased = tercet(&cluster, &format!("topic erase reminders --offset {fired} --yes")).expect_code(0);
    assert!(erased.stderr.contains("1 row of a timer"), "{erased:?}");
    let rows = tercet(&cluster, "subscribe --topic tercet.later.reminders --until-end").expect_code(0);
    assert!(!rows.text().contains("secret"), "{rows:?}");
}

#[test]
fn erasure_names_a_row_and_trusts_no_other_erasure() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    let mut users = client(&cluster).table("users").unwrap();
    let [_, bob] = ["ada", "bob"].map(|key| users.put(key, "secret").unwrap());
    for (selection, has_row) in
        [("--key ada", true), (&format!("--offset {bob}"), true), ("--key ada", false)]
    {
        if !has_row {
            users.delete("ada").unwrap();
        }
        let erased = tercet(&cluster, &format!("topic erase users {selection} --yes --json"));
        assert_eq!(erased.stderr.contains("is still its row"), has_row, "{erased:?}");
    }
    let is_gone =
        |key| tercet(&cluster, &format!("topic erase users --key {key} --json")).json()["is_gone"] == true;
    wait_for("the last copy", || is_gone("ada").then_some(()));
    assert!(!is_gone("cyd"));
    users.delete("bob").unwrap();
    let erase_bob = format!("topic erase users --offset {bob}");
    assert!(tercet(&cluster, &erase_bob).text().contains("repeat this command with --yes"));
    tercet(&cluster, &format!("{erase_bob} --yes")).expect_code(0);
    wait_for("the last snapshot", || {
        (tercet(&cluster, &format!("{erase_bob} --json")).json()["is_gone"] == true).then_some(())
    });
    assert!(!has_text(&cluster.nodes[0].data_dir, "secret"));

    let erase_next =
        format!("topic erase users --offset {}", client(&cluster).last_offset().unwrap().unwrap() + 1);
    tercet(&cluster, &format!("{erase_next} --yes")).expect_code(1);
    users.put("dan", "secret").unwrap();
    tercet(&cluster, &erase_next).expect_code(2);
}

#[test]
fn erasure_waits_for_a_node_that_is_down() {
    let mut cluster = TestCluster::start_with(3, keep_briefly);
    let orders = publish_orders(&cluster, &["first-key", "second-key"]);
    tercet(&cluster, "topic erase orders.new --key second-key --yes");
    cluster.wait_in_sync();
    let down = (cluster.leader() + 1) % 3;
    cluster.nodes[down].kill();
    // On a slow machine, retention has deleted the event, and the command only removes its copies.
    let erase = "topic erase orders.new --key first-key --json";
    tercet(&cluster, &format!("{erase} --yes"));
    cluster.wait_deleted(orders[1].0 + 1);
    publish_orders(&cluster, &["third-key"]);
    tercet(&cluster, "topic erase orders.new --key third-key --yes");
    let holders =
        |cluster: &TestCluster| tercet(cluster, erase).expect_code(0).json()["nodes_with_copies"].take();
    wait_for("only the node that is down", || (holders(&cluster) == json!([down + 1])).then_some(()));
    // After this time, an erasure counts as late.
    std::thread::sleep(Duration::from_secs(1));
    cluster.nodes[down].start();
    cluster.nodes[down].wait_log("has got an erasure late");
    wait_for("the last copy", || (holders(&cluster) == json!([])).then_some(()));
    assert!(!has_text(&cluster.nodes[down].data_dir, "first-key"));
}

#[test]
fn bad_requests_change_nothing() {
    let cluster = TestCluster::start(1);
    for (command, code, words) in [
        ("topic keep a*b --forever", 2, "bad pattern"),
        ("topic keep a --for -1d", 2, "negative"),
        ("topic keep a --stop --yes", 2, "no rule"),
        ("topic erase a --all --yes", 1, "never trimmed"),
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
