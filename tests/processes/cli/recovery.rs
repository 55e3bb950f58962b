//! Events that come back, from dead letters or from the files of a stopped node.

use std::os::unix::fs::FileExt;

use rustix::process::Signal;
use serde_json::json;
use tercet::backup::NewLog;
use tercet::base::limits::SEGMENT_BYTES_MIN;
use tercet::entry::Entry;
use tercet::lifecycle::GROUP;
use tercet::log::layout::HARD_STATE_NAME;
use tercet::log::{Identity, LogOptions, RealDisk, read_checkpoints, read_entries};
use tercet::{Due, Durability, Event, StartAt, Transaction};

use super::archive::{client, keep_briefly, publish_orders, tercet};
use super::archive_backups::wait_archived;
use super::consumers::{create_scores, list_retried, list_retries, reject, reject_as};
use crate::cluster::{CommandOutput, LIMIT, TestCluster, copy_dir, run, run_with};

fn publish_json(cluster: &TestCluster, lines: &[u8]) -> CommandOutput {
    run_with(&["publish", "--input-format", "json", "--servers", &cluster.servers()], lines).expect_code(0)
}

fn export(cluster: &mut TestCluster, options: &[&str]) -> CommandOutput {
    cluster.nodes[0].kill();
    let dir = cluster.nodes[0].data_dir.display().to_string();
    let exported = run(&[&["log", "export", "--uncommitted", "--data-dir", &dir], options].concat());
    cluster.nodes[0].start();
    exported.expect_code(0)
}

#[test]
fn retry_keeps_timestamps_and_foreign_letters() {
    let cluster = TestCluster::start(1);
    publish_json(&cluster, br#"{"topic":"t","body":"own","timestamp_unix_ns":42}"#);
    reject(&client(&cluster), "t", 1);
    // In its own cluster, this letter's event had the offset 1 too.
    let attributes = json!([["tercet.topic", { "text": "t" }], ["tercet.offset", { "text": "1" }]]);
    let foreign = json!({ "topic": "scores.dead-letter", "body": "foreign", "timestamp_unix_ns": 7, "attributes": attributes });
    publish_json(&cluster, format!("{foreign}\n{foreign}\n").as_bytes())
        .expect_line("the input has dead letters");

    for published in [2, 0] {
        let retried =
            tercet(&cluster, "consumer retry scores --json").expect_line("another program has written");
        assert_eq!(retried.json()["published"], published);
    }
    let copies = list_retries(&cluster);
    assert_eq!(Vec::from_iter(copies.iter().map(|copy| &copy["timestamp_unix_ns"])), [42, 7]);
    publish_json(&cluster, copies[0].to_string().as_bytes()).expect_line("can handle these events twice");
}

#[test]
fn retry_finds_timestamps_that_letters_lack() {
    let cluster = TestCluster::start(1);
    publish_json(&cluster, br#"{"topic":"t","body":"a","timestamp_unix_ns":42}"#);
    cluster.publish("between\n".repeat(20_000));
    publish_json(&cluster, br#"{"topic":"t","body":"b","timestamp_unix_ns":43}"#);
    // As in release 0.4, these letters have the time of the failure.
    create_scores(&cluster);
    let mut consumer = client(&cluster).publisher("scores*1").unwrap();
    let mut add_letter = |offset: &str, body: &str| {
        let attributes = [("tercet.topic", &b"t"[..]), ("tercet.offset", offset.as_bytes())];
        let letter = Event::new("scores.dead-letter", body).with_attributes(&attributes);
        consumer.publish(letter.with_timestamp_unix_ns(99)).unwrap();
    };
    add_letter("20002", "b");
    add_letter("1", "a");
    let retried = tercet(&cluster, "consumer retry scores --json").expect_code(0).json();
    assert_eq!(retried, json!({ "name": "scores", "published": 2, "published_before": 0, "replayed": 0 }));

    add_letter("2", "not in the log");
    tercet(&cluster, "consumer retry scores").expect_code(0);
    assert_eq!(list_retried(&cluster, "timestamp_unix_ns"), json!([43, 42, 99]));
}

#[test]
fn deleted_topic_hides_no_timestamp_of_a_kept_one() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    for topic in ["kept", "scores.dead-letter"] {
        tercet(&cluster, &format!("topic keep {topic} --forever")).expect_code(0);
    }
    create_scores(&cluster);
    let mut publisher = client(&cluster).publisher("scores*1").unwrap();
    for (topic, offset) in [("kept", "1"), ("deleted", "3")] {
        publisher.publish(Event::new(topic, "").with_timestamp_unix_ns(42)).unwrap();
        let attributes = [("tercet.topic", topic.as_bytes()), ("tercet.offset", offset.as_bytes())];
        publisher.publish(Event::new("scores.dead-letter", "").with_attributes(&attributes)).unwrap();
    }
    wait_archived(&client(&cluster));
    tercet(&cluster, "consumer retry scores").expect_code(0);
    assert_eq!(list_retries(&cluster)[0]["timestamp_unix_ns"], 42);
}

#[test]
fn retried_foreign_letter_hides_no_own_letter() {
    let cluster = TestCluster::start(1);
    let attributes = json!([["tercet.topic", { "text": "t" }], ["tercet.offset", { "text": "2" }]]);
    let foreign = json!({ "topic": "scores.dead-letter", "body": "foreign", "attributes": attributes });
    publish_json(&cluster, foreign.to_string().as_bytes());
    cluster.publish("own\n");
    reject_as(&client(&cluster), "alert", "scores.dead-letter", 1);
    tercet(&cluster, "consumer retry alert").expect_code(0);
    reject(&client(&cluster), "t", 1);
    tercet(&cluster, "consumer retry scores").expect_code(0);
    assert_eq!(list_retried(&cluster, "body"), json!(["foreign", "own"]));
}

#[test]
fn copied_letters_of_two_topics_can_share_an_id() {
    let cluster = TestCluster::start(1);
    for topic in ["t1", "t2"] {
        let event = json!({ "topic": topic, "body": "", "attributes": [["tercet.id", { "text": "a" }]] });
        publish_json(&cluster, event.to_string().as_bytes());
    }
    reject(&client(&cluster), "t*", 2);
    let letters = tercet(&cluster, "subscribe --topic scores.dead-letter --until-end --json");
    tercet(&cluster, "subscribe --consumer copy --from latest --until-end").expect_code(0);
    publish_json(&cluster, letters.text().replace("scores.", "copy.").as_bytes());
    assert_eq!(tercet(&cluster, "consumer retry copy --json").json()["published"], 2);
}

#[test]
fn copies_get_their_warnings_as_rows_too() {
    let cluster = TestCluster::start(1);
    let command =
        ["publish", "--input-format", "json", "--rows", "--key", "k", "--servers", &cluster.servers()];
    for (name, warning) in
        [("tercet.dead_letter", "can replace newer values"), ("tercet.row", "lacks the rows")]
    {
        let line = json!({ "topic": "t", "body": r#"{"k":1}"#, "attributes": [[name, { "text": "2" }]] });
        run_with(&command, line.to_string().as_bytes()).expect_code(0).expect_line(warning);
    }
}

#[test]
fn retry_warns_only_of_its_own_deleted_letters() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep t --forever").expect_code(0);
    cluster.publish("bad\n");
    reject(&client(&cluster), "t", 1);
    drop(client(&cluster).consumer("idle", StartAt::Latest, "t").expect("a leader"));
    cluster.wait_deleted(2);
    tercet(&cluster, "consumer retry scores").expect_code(0).expect_line("may have deleted dead letters");
    assert_eq!(tercet(&cluster, "consumer retry idle").expect_code(0).stderr, "");
}

#[test]
fn full_letter_still_shows_its_row() {
    let cluster = TestCluster::start(1);
    let mut attributes = vec![("a", &b""[..]); 60];
    attributes.extend([("key", &b"k"[..]), ("tercet.row", b"put t")]);
    let mut publisher = client(&cluster).anonymous_publisher().expect("a leader");
    publisher.publish(Event::new("t", "v").with_attributes(&attributes)).expect("a leader");
    reject(&client(&cluster), "t", 1);
    let stderr = tercet(&cluster, "consumer retry scores").expect_code(0).stderr;
    assert!(stderr.contains("without the attributes"), "{stderr}");
    let mut letter = tercet(&cluster, "subscribe --topic scores.dead-letter --until-end --json").json();
    letter["topic"] = json!("t");
    publish_json(&cluster, letter.to_string().as_bytes()).expect_line("it replaces newer values");
}

#[test]
fn export_brings_no_erased_event_back() {
    let mut cluster = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(1 << 30));
    publish_orders(&cluster, &["ada", "eve", "bob"]);
    tercet(&cluster, "topic erase orders.new --key eve --yes").expect_erased();
    let mut list_offsets = |options: &[&str]| {
        let exported = export(&mut cluster, &[&["--from", "3"], options].concat());
        Vec::from_iter(exported.json_lines().iter().map(|event| event["offset"].clone()))
    };
    assert_eq!(list_offsets(&[]), [4, 5, 6]);
    assert_eq!(list_offsets(&["--skip-erased"]), [4, 5, 6]);
    assert_eq!(list_offsets(&["--skip-erased=false"]), [3, 4, 5, 6]);
}

/// Erases an order, changes the entry before the erasure, and expects that the export warns before its first event.
fn export_with_changed_entry(change: fn(&mut [u8]), code: i32) {
    let mut cluster = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(1 << 30));
    publish_orders(&cluster, &["ada", "eve", "changed"]);
    tercet(&cluster, "topic erase orders.new --key eve --yes").expect_erased();
    cluster.nodes[0].stop();
    let data_dir = &cluster.nodes[0].data_dir;
    for file in std::fs::read_dir(data_dir.join("group-0")).expect("a log").flatten() {
        let mut bytes = std::fs::read(file.path()).unwrap_or_default();
        if let Some(event) = bytes.windows(7).position(|part| part == b"changed") {
            let entry = bytes[..event].windows(4).rposition(|part| part == b"TCE1").expect("a header");
            change(&mut bytes[entry..event + 1]);
            std::fs::write(file.path(), bytes).expect("a writable file");
        }
    }
    let exported = run(&["log", "export", "--skip-erased", "--data-dir", &data_dir.display().to_string()]);
    let stderr = exported.expect_code(code).stderr;
    assert!(stderr.starts_with("warning: the output can lack events, or have erased ones"), "{stderr}");
}

#[test]
fn export_warns_that_damage_can_hide_an_erasure() {
    export_with_changed_entry(|entry| entry[entry.len() - 1] ^= 1, 4);
}

#[test]
fn export_warns_that_an_entry_of_a_newer_release_can_hide_an_erasure() {
    let raise_version = |entry: &mut [u8]| {
        entry[4] = 99;
        let checksum = tercet::base::checksum::crc32(&entry[..76]);
        entry[76..80].copy_from_slice(&checksum.to_le_bytes());
    };
    export_with_changed_entry(raise_version, 2);
}

#[test]
fn export_and_restore_warn_of_a_torn_tail() {
    let mut cluster = TestCluster::start(1);
    cluster.publish("whole\n");
    cluster.nodes[0].kill();
    let data_dir = cluster.nodes[0].data_dir.display().to_string();
    let report = run(&["log", "verify", "--json", "--data-dir", &data_dir]).json();
    let segment = &report["segments"][0];
    let file = std::fs::File::options().write(true).open(segment["file"].as_str().unwrap()).unwrap();
    file.write_all_at(b"TCE1 and a part of an entry", segment["end_position"].as_u64().unwrap()).unwrap();

    let exported = run(&["log", "export", "--uncommitted", "--data-dir", &data_dir]).expect_code(0);
    assert!(exported.text().contains("whole"), "{exported:?}");
    let first = exported.stderr.lines().next().unwrap_or_default();
    assert!(
        first.starts_with("warning: the output can lack events") && first.contains("torn tail"),
        "{exported:?}"
    );

    let new = cluster.path("new").display().to_string();
    let restore =
        ["restore", "--input", &data_dir, "--config", cluster.nodes[0].config(), "--data-dir", &new];
    let restored = run(&[&restore[..], &["--until-index", &report["last_index"].to_string()]].concat());
    restored.expect_code(0).expect_note("has a torn tail");
}

/// A node has such a log just after a leader's checkpoint has replaced it.
#[test]
fn export_of_an_empty_log_names_the_deleted_events() {
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    cluster.publish("deleted\n");
    cluster.wait_deleted(1);
    cluster.nodes[0].stop();
    let old = &cluster.nodes[0].data_dir;
    let options = LogOptions::new(GROUP, SEGMENT_BYTES_MIN).unwrap();
    let checkpoint = read_checkpoints(&RealDisk, old, &options).unwrap().pop().expect("a checkpoint");
    let mut entries = Vec::new();
    read_entries(&RealDisk, old, &options, &mut |entry, _| {
        entries.push(Entry::decode(entry.bytes()).unwrap())
    })
    .unwrap();
    let first =
        entries.iter().find(|entry| entry.header().base_offset.0 == 2).expect("an entry after the event");
    let empty = cluster.path("empty");
    let identity = Identity::read(&RealDisk, old).unwrap();
    NewLog::create(RealDisk, &empty, identity, tercet::backup::read_options(), first, Some(checkpoint))
        .unwrap()
        .finish()
        .unwrap();
    std::fs::copy(old.join(HARD_STATE_NAME), empty.join(HARD_STATE_NAME)).unwrap();

    run(&["log", "export", "--from", "1", "--data-dir", empty.to_str().unwrap()])
        .expect_code(0)
        .expect_line("retention has deleted the events before offset 2");
}

/// An interrupted backup has such a hard state.
#[test]
fn export_fails_if_the_hard_state_is_older_than_the_log() {
    let mut cluster = TestCluster::start(1);
    cluster.publish("one\n");
    cluster.nodes[0].stop();
    let data_dir = cluster.nodes[0].data_dir.display().to_string();
    let file = cluster.nodes[0].data_dir.join(HARD_STATE_NAME);
    let old = std::fs::read(&file).unwrap();
    cluster.nodes[0].start();
    cluster.publish("two\n");
    cluster.nodes[0].stop();
    std::fs::write(&file, old).unwrap();

    let exported = run(&["log", "export", "--uncommitted", "--data-dir", &data_dir]).expect_code(4);
    assert!(exported.text().contains("two"), "{exported:?}");
    assert!(exported.stderr.starts_with("warning: the output can lack events"), "{exported:?}");
    run(&["log", "dump", "--data-dir", &data_dir]).expect_code(4).expect_line("was interrupted");
}

#[test]
fn copy_of_a_transaction_gets_a_warning() {
    let mut cluster = TestCluster::start(1);
    let mut write = Transaction::new();
    write.send(Event::new("orders", "o17"));
    write.send(Event::new("payments", "o17"));
    for _ in 0..2 {
        client(&cluster).transactions().commit(&write).expect("a leader");
    }
    let exported = export(&mut cluster, &["--from", "4"]);
    assert_eq!(exported.stderr, "", "scripts expect no message");
    publish_json(&cluster, &exported.stdout).expect_line("copied one by one");
}

#[test]
fn copy_refuses_other_outputs_with_one_id() {
    let cluster = TestCluster::start(1);
    let output = |body| json!({ "offset": 2, "topic": "t", "body": body, "attributes": [["tercet.id", { "text": "1" }]] });
    let copy = ["publish", "--input-format", "json", "--keep-ids", "--servers", &cluster.servers()];
    let lines = format!("{}\n{}\n", output("pay 5"), output("pay 6"));
    crate::cluster::run_with(&copy, lines.as_bytes())
        .expect_code(2)
        .expect_line("line 2: id '1' belongs to another event");
}

#[test]
fn erasure_covers_the_retried_row_of_a_timer() {
    let mut cluster = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(1 << 30));
    let mut write = Transaction::new();
    write.send_later(
        Event::new("pay", "secret").with_attributes(&[("key", b"ada")]),
        Due::after(100 * LIMIT).named("ada"),
    );
    client(&cluster).transactions().commit(&write).expect("a leader");
    reject(&client(&cluster), "tercet.later.pay", 1);
    tercet(&cluster, "consumer retry scores").expect_code(0);
    tercet(&cluster, "timer cancel pay ada").expect_code(0);
    tercet(&cluster, "topic erase pay --key ada --yes").expect_erased();
    let mut left = export(&mut cluster, &["--skip-erased"]).json_lines();
    left.retain(|event| event["topic"] != "tercet.retry.scores");
    assert_eq!(left, [] as [serde_json::Value; 0]);
}

#[test]
fn accepted_loss_is_logged() {
    let mut cluster = TestCluster::start_with(3, |settings| settings.log.durability = Durability::Memory);
    cluster.wait_in_sync();
    let early = cluster.path("early");
    // A running node could rename a file during the copy.
    cluster.nodes[0].signal(Signal::STOP);
    copy_dir(&cluster.nodes[0].data_dir, &early);
    cluster.nodes[0].signal(Signal::CONT);
    cluster.publish("lost\n");
    cluster.wait_in_sync();
    let node = &mut cluster.nodes[0];
    node.kill();
    // As after a power cut, the files lack the last event.
    copy_dir(&early, &node.data_dir);
    node.launch_with(&["--accept-loss"]);
    node.wait_log("gave up the entries that it may have lost");

    // After a clean stop, the option still lets a leader replace committed events.
    node.wait_ready();
    assert_eq!(node.stop(), Some(0));
    node.launch_with(&["--accept-loss"]);
    node.wait_log("gave up the entries that it may have lost");
}
