//! After `tercet topic erase`, no reader gets the events or their copies.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};
use tercet::backup::read_options;
use tercet::config::Settings;
use tercet::log::{RealDisk, read_entries};
use tercet::protocol::archive::ArchiveChange;
use tercet::protocol::erased::Erased;
use tercet::{Cluster, Due, Event, Reject, StartAt};

use super::archive::{client, has_text, keep_briefly, publish_orders, tercet};
use super::archive_backups::{back_up, restart_with};
use super::consumers::{reject, reject_as};
use crate::cluster::{LIMIT, TestCluster, run, run_with, spawn, wait_for};

pub(super) const MARK: &str = "marked-text";

/// Leaves the mark in an event, a fired and a waiting timer, a dead letter, a retry and a row. All have the key `ada`.
pub(super) fn spread_mark(cluster: &TestCluster) {
    let nodes = client(cluster);
    let mut publisher = nodes.anonymous_publisher().expect("a leader");
    let marked = Event::new("orders", MARK).with_attributes(&[("key", b"ada")]);
    publisher.publish(marked).expect("an event");
    reject_as(&nodes, "payer", "orders", 1);
    tercet(cluster, "consumer retry payer").expect_code(0);
    publisher.publish_later(marked, Due::after(100 * LIMIT).named("remind")).expect("a timer");
    publisher.publish_later(marked, Due::after(Duration::ZERO)).expect("a timer");
    tercet(cluster, "subscribe --topic orders --count 2").expect_code(0);
    nodes.table("users").and_then(|mut users| users.put("ada", MARK)).expect("a row");
    publisher.publish(Event::new("orders", "other").with_attributes(&[("key", b"bob")])).expect("an event");
}

pub(super) fn erase_mark(cluster: &TestCluster) {
    for topic in ["orders", "users"] {
        tercet(cluster, &format!("topic erase {topic} --key ada --yes")).expect_erased();
    }
}

/// Whether any reader of any node gets the text.
fn is_readable(cluster: &TestCluster, text: &str) -> bool {
    let of_nodes = (0..cluster.nodes.len()).flat_map(|place| {
        ["*", "tercet.later.*"].map(|filter| {
            run(&["subscribe", "--topic", filter, "--until-end", "--servers", &cluster.server(place)])
        })
    });
    let of_leader = ["timer list", "subscribe --consumer payer --until-end"];
    let outputs = Vec::from_iter(of_nodes.chain(of_leader.map(|command| tercet(cluster, command))));
    let row = client(cluster).table("users").and_then(|mut users| users.get("ada")).expect("a leader");
    row.is_some_and(|row| row.value == text.as_bytes())
        || outputs.into_iter().any(|output| output.expect_code(0).text().contains(text))
}

fn erase_as_json(cluster: &TestCluster, arguments: &str) -> Value {
    tercet(cluster, &format!("topic erase {arguments} --json")).expect_erased().json()
}

/// Publishes events meanwhile, because a trim needs later ones.
fn wait_gone(cluster: &TestCluster, selection: &str) {
    wait_for("the last copy", || {
        cluster.publish("filler\n");
        (erase_as_json(cluster, selection)["is_gone"] == true).then_some(())
    });
}

#[test]
fn erased_text_stays_hidden_without_retention() {
    let mut cluster = TestCluster::start(3);
    spread_mark(&cluster);
    let preview = tercet(&cluster, "topic erase orders --key ada").expect_code(2).stderr;
    for part in ["3 events of 'orders'", "timer ('remind')", "in 'payer.dead-letter'", "read them ('payer')"]
    {
        assert!(preview.contains(part), "'{part}' is not in: {preview}");
    }
    tercet(&cluster, "topic erase users --key ada").expect_code(2).expect_line("1 current row ('ada')");
    erase_mark(&cluster);
    assert!(!is_readable(&cluster, MARK) && is_readable(&cluster, "other"));
    assert!(tercet(&cluster, "topic erase orders --key ada").text().contains("Their bytes stay"));
    assert_eq!(tercet(&cluster, "consumer retry payer --json").json()["published"], 0);

    cluster.kill_and_restart();
    assert!(!is_readable(&cluster, MARK));
    cluster.nodes[2].kill();
    fs::remove_dir_all(&cluster.nodes[2].data_dir).unwrap();
    run(&["format", "--join", "--config", cluster.nodes[2].config()]).expect_code(0);
    cluster.nodes[2].start();
    tercet(&cluster, "member replace --node 3").expect_code(0);
    cluster.wait_in_sync();
    assert!(!is_readable(&cluster, MARK));

    let backup = back_up(&cluster).display().to_string();
    let has_mark = |command: &[&str]| {
        run(&[&["log"], command, &["--data-dir", &backup]].concat()).expect_code(0).text().contains(MARK)
    };
    assert!(!has_mark(&["export"]) && !has_mark(&["dump"]));
    assert!(has_mark(&["export", "--skip-erased=false"]), "a mistaken erasure can be rescued");
    cluster.restore(&backup);
    cluster.wait_in_sync();
    assert!(!is_readable(&cluster, MARK) && is_readable(&cluster, "other"));
}

#[test]
fn log_grows_in_proportion_to_erasures() {
    let mut cluster = TestCluster::start(1);
    spread_mark(&cluster);
    erase_mark(&cluster);
    let nodes = client(&cluster);
    for key in 0..100_u32 {
        let hash = Erased::Key(&key.to_le_bytes()).hash("orders");
        nodes.change_archive(ArchiveChange::erase(hash)).expect("a leader");
    }
    cluster.kill_and_restart();
    assert!(!is_readable(&cluster, MARK) && is_readable(&cluster, "other"));
    assert_eq!(client(&cluster).archive_state().expect("a leader").rules.erasures.len(), 102);

    let mut sizes = Vec::new();
    read_entries(&RealDisk, &cluster.nodes[0].data_dir, &read_options(), &mut |entry, _| {
        sizes.extend(entry.configuration().map(|_| entry.bytes().len()));
    })
    .expect("a log");
    assert!(sizes.len() > 100 && sizes.iter().all(|bytes| *bytes < 500), "{sizes:?}");
}

#[test]
fn gone_text_is_in_no_file() {
    let cluster = TestCluster::start_with(3, keep_briefly);
    tercet(&cluster, "topic keep * --forever").expect_code(0);
    spread_mark(&cluster);
    cluster.wait_deleted(client(&cluster).last_offset().unwrap().unwrap());
    erase_mark(&cluster);
    assert!(!is_readable(&cluster, MARK) && is_readable(&cluster, "other"));
    wait_gone(&cluster, "orders --key ada");
    wait_gone(&cluster, "users --key ada");
    assert!(!cluster.nodes.iter().any(|node| has_text(&node.data_dir, MARK)));
    assert_eq!(
        erase_as_json(&cluster, "users --key cyd")["is_gone"],
        false,
        "no erasure rules its copies out"
    );
}

#[test]
fn advice_removes_the_bytes_from_the_default_log() {
    let mut cluster = TestCluster::start(1);
    spread_mark(&cluster);
    tercet(&cluster, "topic erase orders --key ada --yes")
        .expect_code(7)
        .expect_note("run `tercet topic keep '*' --forever`, then set log.retention_age");
    tercet(&cluster, "topic erase users --key ada --yes").expect_code(7);
    let has_finding = |cluster: &TestCluster| tercet(cluster, "status").text().contains("erased events stay");
    wait_for("a finding", || has_finding(&cluster).then_some(()));

    tercet(&cluster, "topic keep * --forever").expect_code(0);
    restart_with(&mut cluster, keep_briefly);
    wait_gone(&cluster, "orders --key ada");
    wait_gone(&cluster, "users --key ada");
    assert!(!has_text(&cluster.nodes[0].data_dir, MARK) && is_readable(&cluster, "other"));
    assert!(!has_finding(&cluster));
}

#[test]
fn stopped_mirror_gets_the_deletes_of_erased_rows() {
    let cluster = TestCluster::start(1);
    let mut users = client(&cluster).table("users").unwrap();
    let read_changes = || {
        let events = tercet(&cluster, "subscribe --consumer mirror --topic users --until-end --json");
        Vec::from_iter(
            events.expect_code(0).json_lines().iter().map(|it| it["attributes"][1][1]["text"].clone()),
        )
    };
    users.put("ada", MARK).and_then(|_| users.put("bob", MARK)).unwrap();
    assert_eq!(read_changes(), ["put users"; 2]);
    users.delete("ada").unwrap();
    for key in ["ada", "bob"] {
        erase_as_json(&cluster, &format!("users --key {key} --yes"));
    }
    assert_eq!(read_changes(), ["delete users"; 2]);

    let attributes = [("key", &b"cyd"[..]), ("tercet.row", b"delete users"), ("email", MARK.as_bytes())];
    let mut publisher = client(&cluster).anonymous_publisher().unwrap();
    publisher.publish(Event::new("users", MARK).with_attributes(&attributes[..2])).unwrap();
    publisher.publish(Event::new("users", "").with_attributes(&attributes)).unwrap();
    erase_as_json(&cluster, "users --key cyd --yes");
    assert!(read_changes().is_empty(), "a delete with further data is hidden");
}

#[test]
fn node_that_is_down_gives_exit_code_3() {
    let mut cluster = TestCluster::start(3);
    spread_mark(&cluster);
    cluster.wait_in_sync();
    let down = (cluster.leader() + 1) % 3;
    cluster.nodes[down].kill();
    let refused = tercet(&cluster, "topic erase orders --key ada --yes --timeout 3s").expect_code(3);
    refused.expect_note(&format!("the nodes [{}] have not applied it", down + 1));
    assert_eq!(tercet(&cluster, "subscribe --topic orders --until-end").text(), "other\n");
    cluster.nodes[down].start();
    erase_mark(&cluster);
    assert!(!is_readable(&cluster, MARK));
}

#[test]
fn removed_node_stops_serving_when_it_returns() {
    let mut cluster = TestCluster::start(3);
    spread_mark(&cluster);
    cluster.wait_in_sync();
    assert_eq!(cluster.nodes[2].stop(), Some(0));
    tercet(&cluster, "member remove --node 3").expect_code(0);
    erase_mark(&cluster);
    cluster.nodes[2].launch();
    wait_for("a refusal", || {
        cluster.nodes[2].stderr().contains("was removed from the cluster").then_some(())
    });
    let removed = Cluster::new(&cluster.server(2)).expect("an address").with_timeout(Duration::from_secs(1));
    let read =
        removed.subscribe_to(StartAt::Earliest, &["orders"]).and_then(|mut it| it.next(LIMIT).map(drop));
    let error = read.expect_err("a refusal").to_string();
    assert!(error.contains("does not serve clients"), "{error}");
}

#[test]
fn late_dead_letter_is_blank() {
    let cluster = TestCluster::start(1);
    publish_orders(&cluster, &["ada"]);
    let mut payer = client(&cluster).consumer("payer", StartAt::Earliest, "orders.*").unwrap();
    payer.begin(LIMIT).unwrap().unwrap();
    tercet(&cluster, "topic erase orders.new --key ada --yes").expect_erased();
    payer.fail(Reject::new("cannot pay the order of ada")).and_then(|()| payer.flush()).unwrap();
    drop(payer);
    assert_eq!(tercet(&cluster, "consumer retry payer --json").expect_code(0).json()["published"], 0);
    assert!(!is_readable(&cluster, "of ada"));
}

#[test]
fn offset_covers_timers_letters_and_retries() {
    let cluster = TestCluster::start(1);
    let mut publisher = client(&cluster).anonymous_publisher().unwrap();
    let mut set_timer = |body, delay| publisher.publish_later(Event::new("orders", body), Due::after(delay));
    set_timer("waiting", 100 * LIMIT).unwrap();
    set_timer(MARK, Duration::ZERO).unwrap();
    for _ in 0..2 {
        reject_as(&client(&cluster), "payer", "orders", 1);
        tercet(&cluster, "consumer retry payer").expect_code(0);
    }
    assert_eq!(erase_as_json(&cluster, "orders --offset 2 --yes")["fired_offset"], 4);
    assert!(!is_readable(&cluster, MARK) && is_readable(&cluster, "waiting"));
    erase_as_json(&cluster, "orders --offset 1 --yes");
    assert!(!is_readable(&cluster, "waiting"));
}

#[test]
fn retry_is_erased_with_its_original() {
    let cluster = TestCluster::start(1);
    publish_orders(&cluster, &["ada"]);
    for consumer in ["payer", "mailer"] {
        reject_as(&client(&cluster), consumer, "orders.*", 1);
    }
    tercet(&cluster, "consumer retry payer").expect_code(0);
    let erased = erase_as_json(&cluster, "orders.new --offset 6 --yes");
    assert_eq!(erased["dead_letters"][0], json!({ "topic": "mailer.dead-letter", "offsets": [4] }));
    assert!(!is_readable(&cluster, "of ada"));
}

#[test]
fn copies_without_their_long_key_are_erased() {
    let cluster = TestCluster::start(1);
    let key = "k".repeat(32_740);
    let attributes = [("key", key.as_bytes())];
    let mut publisher = client(&cluster).anonymous_publisher().unwrap();
    publisher.publish(Event::new("pay", MARK).with_attributes(&attributes)).unwrap();
    publisher.publish(Event::new("pay", "other")).unwrap();
    reject_as(&client(&cluster), "payer", "pay", 2);
    tercet(&cluster, "consumer retry payer").expect_code(0);
    erase_as_json(&cluster, &format!("pay --key {key} --yes"));
    assert!(!is_readable(&cluster, MARK) && is_readable(&cluster, "other"));
}

#[test]
fn retry_leaves_out_erased_letters() {
    let cluster = TestCluster::start(1);
    publish_orders(&cluster, &["ada", "bob", "cyd"]);
    reject(&client(&cluster), "orders.*", 3);
    erase_as_json(&cluster, "scores.dead-letter --key bob --yes");
    tercet(&cluster, "consumer retry scores").expect_code(0);
    let retried = tercet(&cluster, "subscribe --consumer scores --until-end").expect_code(0);
    assert_eq!(retried.text(), "order of ada\norder of cyd\n");
}

#[test]
fn letter_after_erased_letters_is_whole() {
    let cluster = TestCluster::start(1);
    publish_orders(&cluster, &["ada"]);
    for _ in 0..2 {
        reject(&client(&cluster), "orders.*", 1);
        assert_eq!(tercet(&cluster, "consumer retry scores --json").json()["published"], 1);
        erase_as_json(&cluster, "scores.dead-letter --all --yes");
    }
}

#[test]
fn hidden_event_neither_waits_nor_is_gone() {
    let cluster = TestCluster::start(1);
    publish_orders(&cluster, &["ada", "bob"]);
    tercet(&cluster, "subscribe --topic orders.new --consumer payer --count 1").expect_code(0);
    erase_as_json(&cluster, "orders.new --all --yes");
    assert_eq!(erase_as_json(&cluster, "orders.new --key bob")["is_gone"], false);
    let list = tercet(&cluster, "consumer list").expect_code(0).text();
    assert!(list.contains(" none"), "{list}");
}

#[test]
fn timers_that_fire_meanwhile_are_erased() {
    let cluster = TestCluster::start(1);
    let mut publisher = client(&cluster).anonymous_publisher().unwrap();
    for key in ["ada", "bob", "cyd"] {
        let attributes = [("key", key.as_bytes())];
        for delay_ms in 0..300 {
            let due = Due::after(Duration::from_millis(delay_ms));
            publisher.send_later(Event::new("orders", MARK).with_attributes(&attributes), due).unwrap();
        }
        publisher.flush().unwrap();
        erase_as_json(&cluster, &format!("orders --key {key} --yes"));
        assert_eq!(tercet(&cluster, "subscribe --topic orders --until-end").text(), "");
    }
}

#[test]
fn timer_without_a_key_is_erased_by_its_name() {
    let cluster = TestCluster::start(1);
    let mut publisher = client(&cluster).anonymous_publisher().unwrap();
    publisher.publish_later(Event::new("orders", MARK), Due::after(Duration::ZERO).named("ada")).unwrap();
    reject_as(&client(&cluster), "payer", "orders", 1);
    publisher.publish_later(Event::new("orders", MARK), Due::after(100 * LIMIT).named("ada")).unwrap();
    erase_as_json(&cluster, "orders --key ada --yes");
    erase_as_json(&cluster, "orders --offset 3 --yes");
    assert!(!is_readable(&cluster, MARK));
}

#[test]
fn state_of_a_shared_consumer_loses_all_rows_of_the_key() {
    let cluster = TestCluster::start(1);
    publish_orders(&cluster, &["ada"]);
    let nodes = client(&cluster);
    let mut consumer =
        nodes.table("totals").unwrap().shared_consumer("sums", StartAt::Earliest, &["orders.*"]).unwrap();
    let waker = consumer.waker();
    let handled = consumer.run(|_, outputs| {
        waker.wake()?;
        outputs.put("totals", "ada|USD", MARK)?;
        outputs.delete("totals", "ada|USD")?;
        Ok(outputs.put("totals", "ada|EUR", MARK)?)
    });
    handled.unwrap();
    drop(consumer);
    tercet(&cluster, "topic erase totals --key ada").expect_code(2).expect_line("'ada|EUR'");
    erase_as_json(&cluster, "totals --key ada --yes");
    assert!(nodes.table("totals").unwrap().get("ada|EUR").unwrap().is_none());
    assert!(!tercet(&cluster, "subscribe --until-end --json").text().contains(MARK));
}

#[test]
fn offset_deletes_only_the_current_row() {
    let cluster = TestCluster::start(1);
    let mut users = client(&cluster).table("users").unwrap();
    let [old, current] = ["old", "new"].map(|value| users.put("ada", value).unwrap());
    assert_eq!(erase_as_json(&cluster, &format!("users --offset {old} --yes"))["has_table_row"], false);
    assert!(users.get("ada").unwrap().is_some());
    assert_eq!(erase_as_json(&cluster, &format!("users --offset {current} --yes"))["has_table_row"], true);
    assert!(users.get("ada").unwrap().is_none());
    tercet(&cluster, "topic erase users --offset 99 --yes").expect_code(1);
}

#[test]
fn row_is_erased_or_later_than_the_erasure() {
    let cluster = TestCluster::start(1);
    let mut users = client(&cluster).table("users").unwrap();
    for delay_ms in (0..120).step_by(10) {
        let key = format!("key-{delay_ms}");
        users.put(&key, "old").unwrap();
        let erase = format!("topic erase users --key {key} --yes --json --servers {}", cluster.servers());
        let erasing = spawn(&Vec::from_iter(erase.split(' ')));
        std::thread::sleep(Duration::from_millis(delay_ms));
        let offset = users.put(&key, "new").unwrap();
        let erased = erasing.wait().expect_erased().json();
        let is_later = erased["before_offset"].as_u64() <= Some(offset);
        assert_eq!(users.get(&key).unwrap().is_some(), is_later, "{erased}");
    }
}

#[test]
fn erasure_outlasts_a_running_snapshot() {
    let cluster = TestCluster::start_with(1, |settings: &mut Settings| {
        keep_briefly(settings);
        settings.log.retention_age_ns = Some(3_000_000_000);
    });
    let nodes = client(&cluster);
    nodes.table("users").unwrap().put("ada", MARK).unwrap();
    // These rows come first in a snapshot.
    let mut images = nodes.table("images").unwrap();
    for key in 0..40 {
        images.put(key.to_string(), vec![0; 400_000]).unwrap();
    }
    wait_for("a snapshot", || {
        let (_, status) = nodes.status().ok()?.pop()?;
        status.ok()?.counters.iter().find(|(name, ms)| name == "tables_saving_ms" && *ms > 0).map(drop)
    });
    erase_as_json(&cluster, "users --key ada --yes");
    wait_gone(&cluster, "users --key ada");
    assert!(!has_text(&cluster.nodes[0].data_dir, MARK));
}

#[test]
fn erased_events_stay_duplicates() {
    let cluster = TestCluster::start(1);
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
    tercet(&cluster, "topic erase t --all --yes").expect_erased().expect_note(advice);
    assert_eq!(count_duplicates("first", 1), 1, "a retry must not undo the erasure");
    assert_eq!(count_duplicates("second", 1), 1, "the id is still known");
    assert_eq!(count_duplicates("third", 2), 0);
}
