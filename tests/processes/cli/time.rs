//! Rows that expire and delayed events, with real nodes. The simulator checks that no timer is early.

use std::assert_matches;
use std::time::Duration;

use serde_json::{Value, json};
use tercet::{Change, Due, Error, Event, StartAt};

use super::archive_reads::format_now;
use super::permissions;
use super::tables::{client, printed, table};
use crate::cluster::{CommandOutput, LIMIT, TestCluster, run, run_with, use_certificate, wait_for};

const HOUR: Duration = Duration::from_secs(3600);

/// `words` are separated by spaces.
fn command(cluster: &TestCluster, words: &str, input: impl AsRef<[u8]>) -> CommandOutput {
    let servers = cluster.servers();
    let timeout: &[&str] = if words.contains("--timeout") || words.starts_with("subscribe") {
        &[]
    } else {
        &["--timeout", "60s"]
    };
    let words: Vec<_> = words.split(' ').collect();
    run_with(&[&words[..], &["--servers", &servers], timeout].concat(), input.as_ref())
}

/// The names of the timers that wait.
fn list(cluster: &TestCluster) -> Vec<String> {
    let timers = command(cluster, "timer list --json", "").expect_code(0).json()["timers"].take();
    timers
        .as_array()
        .into_iter()
        .flatten()
        .flat_map(|timer| timer["name"].as_str().map(str::to_owned))
        .collect()
}

fn read(cluster: &TestCluster, topic: &str) -> Vec<Value> {
    command(cluster, &format!("subscribe --topic {topic} --until-end --json"), "").expect_code(0).json_lines()
}

/// Returns the bodies of the topic when only these timers are left.
fn wait_fired(cluster: &TestCluster, topic: &str, left: &[&str]) -> Vec<Value> {
    wait_for("the timers", || (list(cluster) == left).then_some(()));
    read(cluster, topic).iter().map(|event| event["body"].clone()).collect()
}

#[test]
fn rows_expire_unless_they_are_put_again() {
    let cluster = TestCluster::start(1);
    printed(&cluster, "put quotes kept 1 --expire 1h");
    let left = table(&cluster, "get quotes kept --json").json()["expires_in_ms"].as_u64();
    assert_matches!(left, Some(1..=3_600_000));
    printed(&cluster, "put quotes kept 2");
    printed(&cluster, "put quotes later 3 --expire-at 2090-01-01T00:00:00Z");
    let mut quotes = client(&cluster).table("quotes").expect("a name");
    let mut watcher = quotes.watch("short").expect("a leader");
    let mut next = || (watcher.next(LIMIT).expect("a node").expect("a change"), watcher.was_expiry());
    assert_eq!(next(), (Change::CaughtUp { offset: 3 }, false));
    let deleted = |offset| Change::Delete { key: b"short".to_vec(), offset };
    for (time, offset) in [("--expire 1ms".to_owned(), 5), (format!("--expire-at {}", format_now()), 7)] {
        printed(&cluster, &format!("put quotes short 4 --if-absent {time}"));
        assert_matches!(next(), (Change::Put(row), false) if row.expiry.is_some());
        assert_eq!(next(), (deleted(offset), true));
    }
    quotes.delete("short").expect("a leader");
    assert_eq!(next(), (deleted(8), false));
    assert_eq!(
        table(&cluster, "list quotes --json").json()["rows"],
        json!([
            { "key": "kept", "value": "2", "offset": 2 },
            { "key": "later", "value": "3", "offset": 3, "expires_at_unix_ms": 3_786_912_000_000_u64 },
        ])
    );
}

#[test]
fn pitfall_76_timers_fire_once_unless_cancelled() {
    let cluster = TestCluster::start(1);
    for (name, time) in [("a", "--after 3h"), ("b", "--at 2090-01-01T00:00:00Z"), ("c", "--after 1h")] {
        command(&cluster, &format!("publish --topic due {time} --name {name}"), name).expect_code(0);
    }
    assert_eq!(wait_fired(&cluster, "due", &["c", "a", "b"]), [""; 0]);
    assert!(command(&cluster, "timer list", "").text().contains("2090-01-01"));
    command(&cluster, "timer cancel due c", "").expect_code(0);
    command(&cluster, "timer cancel due c", "").expect_code(1).expect_line("has no timer 'c'");
    command(&cluster, "publish --topic due --after 0s --name a", "moved").expect_code(0);
    assert_eq!(wait_fired(&cluster, "due", &["b"]), ["moved"]);
    command(&cluster, "timer cancel due a", "").expect_code(1).expect_line("may have fired");
    // A repeated run and a repeated id each delay an event once.
    for words in ["--producer p", "--producer p", "--id id", "--id id"] {
        command(&cluster, &format!("publish --topic twice --after 1ms {words}"), "{\"id\":1}\n")
            .expect_code(0);
    }
    assert_eq!(wait_fired(&cluster, "twice", &["b"]).len(), 2);
    command(&cluster, "publish --topic twice --after 2ms --producer p", "{\"id\":1}\n")
        .expect_code(2)
        .expect_line("rows and times, make another event");
}

#[test]
fn bad_times_store_nothing() {
    let cluster = TestCluster::start(1);
    let long = format!("publish --after 1s --topic {}", "t".repeat(243));
    for (words, reason) in [
        ("publish --topic t --after -1s", "negative"),
        ("publish --topic t --after 1s --at 2090-01-01T00:00:00Z", "cannot be used with"),
        ("publish --topic t --at 2200-01-01T00:00:00Z", "100 years"),
        ("publish --topic t --after 40000d", "100 years"),
        ("publish --topic t --after 1s --rows --key k", "cannot be used with"),
        ("publish --topic t --after 1s --name n", "exactly one line"),
        ("publish --topic t --name n", "--after"),
        ("publish --topic tercet.later.t --after 1s", "leave out"),
        (&long, "at most 242 bytes"),
        ("publish --topic t --producer tercet*timers", "the cluster's timers"),
        ("timer list --topic tercet.later.t", "leave out"),
        ("table put t k v --expire -1s", "negative"),
        ("table import tercet.later.t", "--timers"),
    ] {
        command(&cluster, words, "{\"k\":1}\n{\"k\":2}\n").expect_code(2).expect_line(reason);
    }
    let row = Event::new("t", "v").with_attributes(&[("key", b"k"), ("tercet.row", b"put t")]);
    let refused = client(&cluster).publisher("p").expect("a leader").publish_later(row, Due::after(HOUR));
    assert_matches!(refused, Err(Error::BadName(text)) if text.contains("a row can't be delayed"));
    let totals = client(&cluster).table("totals").expect("a name");
    let _consumer = totals.consumer("sums", StartAt::Earliest, &["orders"]).expect("a leader");
    assert!(table(&cluster, "put totals k v --expire 1s").expect_code(2).stderr.contains("can't expire"));
    cluster.assert_events(b"");
}

#[test]
fn full_tables_fire_timers_and_renew_locks() {
    let cluster = TestCluster::start_with(1, |settings| settings.tables.bytes_max = 4000);
    let mut rows = client(&cluster).table("t").expect("a name");
    let lease = rows.put_expiring("lease", "me", HOUR).expect("a leader");
    command(&cluster, "publish --topic due --after 1h --name n", "later").expect_code(0);
    rows.put("large", [0; 2000]).expect("a leader");
    // The leader compares the size with the limit at intervals.
    let refused = wait_for("a refusal", || {
        let output = command(&cluster, "publish --topic other --after 1h --timeout 1s", "x");
        Some(output).filter(|output| output.code != Some(0))
    });
    refused.expect_code(3).expect_line("tables.bytes_max");
    rows.put_expiring_if("lease", "me", HOUR, Some(lease)).expect("the same size");
    command(&cluster, "publish --topic due --after 1ms --name n", "now").expect_code(0);
    wait_for("the event", || (read(&cluster, "due").len() == 1).then_some(()));
}

#[test]
fn timers_have_the_permissions_of_their_topic() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster =
        permissions::start(dir.path(), &["shop"], "[shop]\npublish = ['own', 't*']\nread = ['own', 't*']\n");
    command(&cluster, "publish --topic secret --after 1h --name hidden", "x").expect_code(0);
    use_certificate(Some(dir.path().join("shop.pem")));
    command(&cluster, "publish --topic own --after 1h --name mine", "x").expect_code(0);
    for words in
        ["publish --topic secret --after 0s", "timer cancel secret hidden", "table list tercet.later.secret"]
    {
        let output = command(&cluster, words, "x");
        assert!(output.code != Some(0) && !output.text().contains("hidden"), "{words}");
        output.expect_line("may not");
    }
    assert_eq!(list(&cluster), ["mine"]);
    assert!(read(&cluster, "t*").is_empty());
    command(&cluster, "timer cancel own mine", "").expect_code(0);
    use_certificate(Some(dir.path().join("admin.pem")));
    assert_eq!(list(&cluster), ["hidden"]);
}

#[test]
fn timers_survive_retention_restarts_and_restores() {
    let mut cluster = TestCluster::start_trimmed();
    let offset =
        command(&cluster, "publish --topic due --after 1h --name far --json", "far").json()["last_offset"]
            .as_u64();
    wait_for("retention", || {
        cluster.publish([&[b'x'; 1_000_000][..], b"\n"].concat());
        (cluster.status()[0]["first_offset"].as_u64() > Some(offset.expect("an offset"))).then_some(())
    });
    let mut publisher = client(&cluster).publisher("p").expect("a leader");
    let mut delay =
        |body| publisher.publish_later(Event::new("due", body), Due::after(Duration::from_millis(500)));
    delay("restart").expect("a leader");
    cluster.kill_and_restart();
    delay("restore").expect("a leader");
    let backup = cluster.path("backup").to_string_lossy().into_owned();
    run(&["backup", "--servers", &cluster.servers(), "--output", &backup]).expect_code(0);
    cluster.restore(&backup);
    assert_eq!(wait_fired(&cluster, "due", &["far"]), ["restart", "restore"]);
}

#[test]
fn timers_fire_after_a_takeover() {
    let mut cluster = TestCluster::start(1);
    let standby = cluster.add_standby();
    command(&cluster, "publish --topic due --after 1h --name far", "far").expect_code(0);
    command(&cluster, "publish --topic due --after 1s", "near").expect_code(0);
    wait_for("the copy", || {
        (cluster.read(standby, "tercet.later.due").starts_with(b"far\nnear\n")).then_some(())
    });
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    let copy = cluster.nodes.pop().expect("the standby node").data_dir.display().to_string();
    cluster.take_over(&copy);
    assert_eq!(wait_fired(&cluster, "due", &["far"]), ["near"]);
}

#[test]
fn copies_fire_no_timer_twice() {
    let original = TestCluster::start(1);
    let copy = TestCluster::start(1);
    command(&original, "publish --topic due --after 0s --producer p", "once").expect_code(0);
    assert_eq!(wait_fired(&original, "due", &[]), ["once"]);
    command(&original, "publish --topic due --after 1h --name far", "far").expect_code(0);
    printed(&original, "put quotes k v --expire 1h");
    // A mirror can even have the name of the first producer.
    let events = command(&original, "subscribe --until-end --json", "").stdout;
    command(&copy, "publish --input-format json --producer p", events).expect_code(0);
    command(&copy, "publish --topic due --after 0s", "last").expect_code(0);
    assert_eq!(wait_fired(&copy, "due", &[]), ["once", "last"]);
    for (table, option) in [("quotes", ""), ("tercet.later.due", " --timers")] {
        let rows = printed(&original, &format!("export {table}"));
        assert!(rows.contains("\"expires_in_ms\":"), "{rows}");
        command(&copy, &format!("table import {table}{option}"), rows).expect_code(0);
    }
    assert_eq!(list(&copy), ["far"]);
    assert!(table(&copy, "get quotes k --json").json()["expires_in_ms"].as_u64() <= Some(3_600_000));
    assert_eq!(copy.status()[0]["counters"]["timers"], 2);
}

#[test]
fn imported_timers_fire_once_and_replace_none() {
    let original = TestCluster::start(1);
    let copy = TestCluster::start(1);
    for (cluster, body) in [(&original, "moved"), (&copy, "own")] {
        command(cluster, "publish --topic due --after 1h", body).expect_code(0);
    }
    let mut timer = table(&original, "export tercet.later.due").json();
    timer["expires_in_ms"] = 0.into();
    let own = list(&copy);
    for _ in 0..2 {
        command(&copy, "table import tercet.later.due --timers", timer.to_string()).expect_code(0);
        assert_eq!(wait_fired(&copy, "due", &[&own[0]]), ["moved"]);
    }
}

#[test]
fn imported_timers_keep_their_order_and_keys() {
    let cluster = TestCluster::start(1);
    let bodies = Vec::from_iter((1..=12).map(|number| json!({ "n": number }).to_string()));
    command(&cluster, "publish --topic due --after 1h --key n", bodies.join("\n")).expect_code(0);
    let exported = table(&cluster, "export tercet.later.due").expect_code(0);
    let by_time = exported.text();
    let mut by_name = Vec::from_iter(by_time.lines());
    by_name.sort_unstable();
    let keys = |topic: &str| {
        let mut listed = command(&cluster, &format!("timer list --json --topic {topic}"), "").json();
        let timers = listed["timers"].as_array_mut().expect("a list");
        Vec::from_iter(timers.iter_mut().map(|timer| timer["key"].take()))
    };
    let numbers = Vec::from_iter((1..=12).map(|number| number.to_string()));
    let import = |words: &str, lines: &str| {
        command(&cluster, &format!("table import --timers tercet.later.{words}"), lines).expect_code(0)
    };
    assert_eq!(import("new", &by_time).stderr, "");
    assert_eq!(keys("new"), numbers);

    printed(&cluster, "drop tercet.later.new --yes");
    let repeated = import("new", &by_time).expect_line("12 timers were imported before, and not set again");
    assert_eq!(repeated.text(), "imported 0 lines into 'tercet.later.new'; 12 duplicates\n");
    assert_eq!(import("new --again --json", &by_time).json()["duplicates"], 0);
    assert_eq!(keys("new"), numbers);
    assert!(import("old --again", &by_name.join("\n")).stderr.contains("the timers are listed by name"));
    command(&cluster, "table import --timers tercet.later.other", r#"{"key": "k", "value": "v"}"#)
        .expect_code(2)
        .expect_line("it has no `event`");
}

#[test]
fn import_names_the_timer_with_another_body() {
    let cluster = TestCluster::start(1);
    command(&cluster, "publish --topic due --after 1h", "first\nsecond\nthird").expect_code(0);
    let exported = printed(&cluster, "export tercet.later.due");
    let import = |lines: &str| command(&cluster, "table import tercet.later.new --timers", lines);
    import(&exported).expect_code(0);
    // A later export has less time left.
    import(&exported.replace("\"expires_in_ms\":3", "\"expires_in_ms\":2"))
        .expect_code(0)
        .expect_line("3 timers were imported before");
    let refused = import(&exported.replace("second", "other")).expect_code(2);
    refused
        .expect_line("with another body: 2. ")
        .expect_line("The other lines up to line ")
        .expect_line("may have forgotten ids");
}

#[test]
fn advice_for_an_incomplete_line_covers_its_timer() {
    let cluster = TestCluster::start(1);
    let anonymous = "publish --topic due --after 1h --name n";
    let publish = |lines| command(&cluster, &format!("{anonymous} --producer p"), lines);
    publish("thr").expect_code(0);
    publish("three\n").expect_code(2).expect_line("`sed -n 1p` into the same command");
    command(&cluster, anonymous, "three\n").expect_code(0);
    assert_eq!(table(&cluster, "export tercet.later.due").json()["value"], "three");

    let unnamed = |lines| command(&cluster, "publish --topic due --after 1h --producer q", lines);
    unnamed("thr").expect_code(0);
    unnamed("three\n")
        .expect_code(2)
        .expect_line("The incomplete line stays stored")
        .expect_line("tail -n +2");
}

#[test]
fn import_counts_times_that_have_passed() {
    let cluster = TestCluster::start(1);
    for expiry in [r#""expires_in_ms": 0"#, r#""expires_at_unix_ms": 1900000000"#] {
        let imported =
            command(&cluster, "table import t", format!(r#"{{"key": "k", "value": "v", {expiry}}}"#));
        imported.expect_code(0).expect_line("1 line has an expiry of 0 or in the past");
    }
}

#[test]
fn only_timers_are_written_to_their_table() {
    let cluster = TestCluster::start(1);
    command(&cluster, "publish --topic due --after 1h --name k", "v").expect_code(0);
    for write in [
        "table put tercet.later.due k v",
        "table put tercet.later.due k v --expire 1h",
        "publish --topic tercet.later.due",
    ] {
        command(&cluster, write, "v").expect_code(2).expect_line("'tercet.later.due' is only for timers");
    }
    let copy = format!("{}\n", read(&cluster, "tercet.later.due")[0]);
    command(&cluster, "publish --input-format json", copy).expect_code(2).expect_line("it sets a timer");
    assert_eq!(read(&cluster, "tercet.later.due").len(), 1);
    assert_eq!(table(&cluster, "delete tercet.later.due k").expect_code(0).stderr, "");
}

#[test]
fn expiry_that_leaves_no_row_is_refused() {
    let cluster = TestCluster::start(1);
    printed(&cluster, "put t k old");
    table(&cluster, "put t k new --expire 0").expect_code(2).expect_line("give no expiry");
    table(&cluster, "put t k new --expire-at @3600").expect_code(2).expect_line("it has passed");
    assert_eq!(printed(&cluster, "list t"), "k\told\t1\n");
    let mut rows = client(&cluster).table("t").expect("a name");
    rows.put_expiring("k", "new", std::time::SystemTime::now()).expect("a time that has just passed");
}

#[test]
fn replayed_consumer_replaces_no_unnamed_timer() {
    let cluster = TestCluster::start(1);
    cluster.publish("order\n");
    for count in [1, 2] {
        let mut consumer = client(&cluster).consumer("c", StartAt::Earliest, "").expect("a leader");
        let (_, mut outputs) = consumer.begin(LIMIT).expect("a node").expect("the order");
        outputs.send_later(Event::new("due", ""), Due::after(HOUR)).expect("a timer");
        consumer.commit(outputs).and_then(|()| consumer.flush()).expect("a leader");
        drop(consumer);
        client(&cluster).delete_consumer("c").expect("a leader");
        assert_eq!(list(&cluster).len(), count);
    }
}

#[test]
fn attributes_of_older_programs_set_no_timer() {
    let cluster = TestCluster::start(1);
    let mut publisher = client(&cluster).publisher("old").expect("a leader");
    for name in ["tercet.after", "tercet.at", "tercet.expired"] {
        let attributes = [("key", name.as_bytes()), ("tercet.row", b"put t"), (name, b"1")];
        publisher.publish(Event::new("t", "v").with_attributes(&attributes)).expect("a leader");
    }
    command(&cluster, "publish --topic due --after 0s", "later").expect_code(0);
    assert_eq!(wait_fired(&cluster, "due", &[]), ["later"]);
    assert_eq!(printed(&cluster, "list t"), "tercet.after\tv\t1\ntercet.at\tv\t2\ntercet.expired\tv\t3\n");
    assert_eq!(read(&cluster, "t")[0]["attributes"][2], json!(["tercet.after", { "text": "1" }]));
}

#[test]
fn plain_output_has_no_waiting_event() {
    let cluster = TestCluster::start(1);
    command(&cluster, "publish --topic market --after 120h --name far", "close").expect_code(0);
    command(&cluster, "publish --topic market --after 0s", "open").expect_code(0);
    let subscribe = |options: &str| command(&cluster, &format!("subscribe {options}"), "").expect_code(0);
    assert_eq!(subscribe("--count 1").text(), "open\n");
    assert_eq!(subscribe("--until-end").text(), "open\n");
    assert_eq!(subscribe("--until-offset 3").text(), "");
    assert_eq!(subscribe("--until-end --topic * --topic tercet.later.*").text(), "close\nopen\n\nopen\n");
    assert_eq!(subscribe("--until-end --json").json()["body"], "open");
    let mut all = client(&cluster).subscribe(StartAt::Earliest, "").expect("a node");
    assert_eq!(all.next(LIMIT).expect("a node").map(|event| event.offset), Some(4));
    let mut subscriber =
        client(&cluster).subscribe_to(StartAt::Earliest, &["*", "tercet.later.*"]).expect("a node");
    let are_rows =
        [(); 4].map(|()| subscriber.next(LIMIT).expect("a node").expect("an event").is_timer_row());
    assert_eq!(are_rows, [true, true, true, false]);
}

#[test]
fn deleted_timer_rows_stop_no_consumer() {
    let cluster = TestCluster::start_with(1, |settings| settings.log.retention_age_ns = Some(1_000_000_000));
    let subscribe = |options: &str| command(&cluster, &format!("subscribe --until-end {options}"), "");
    let auditor = "--consumer auditor --topic * --topic tercet.later.*";
    subscribe("--consumer all").expect_code(0);
    subscribe(auditor).expect_code(0);
    command(&cluster, "publish --topic due --after 1h", "a\nb\n").expect_code(0);
    cluster.wait_unreadable("tercet.later.due", 2);
    let status = |name| client(&cluster).consumer_status(name).expect("a leader");
    assert_eq!(status("all").time_waiting, Some(Duration::ZERO));
    assert_eq!(status("auditor").deleted_unread, 2);
    assert_eq!(subscribe("--consumer all").expect_code(0).text(), "");
    assert_eq!(status("all").deleted_unread, 0);
    assert!(subscribe(auditor).expect_code(1).stderr.contains("consumer reset"));

    command(&cluster, "publish --topic due --after 0s", "fired").expect_code(0);
    wait_for("the timer", || (list(&cluster).len() == 2).then_some(()));
    cluster.wait_unreadable("due", 5);
    assert!(subscribe("--consumer all").expect_code(1).stderr.contains("consumer reset"));
}

#[test]
fn consumers_get_only_the_delayed_event() {
    let cluster = TestCluster::start(1);
    command(&cluster, "publish --topic orders --after 0s", "first").expect_code(0);
    let mut consumer = client(&cluster).consumer("c", StartAt::Earliest, "*").expect("a leader");
    let (event, mut outputs) = consumer.begin(LIMIT).expect("a node").expect("the event");
    assert_eq!((event.topic, event.body, event.offset), ("orders", &b"first"[..], 3));
    outputs.send_later(Event::new("orders", "cancelled"), Due::after(HOUR).named("n")).expect("a timer");
    outputs.cancel("orders", "n").expect("a name");
    let second = Event::new("orders", "second").with_attributes(&[("key", b"alice")]);
    outputs.send_later(second, Due::after(Duration::ZERO)).expect("a timer");
    consumer.commit(outputs).expect("a leader");
    let (event, _) = consumer.begin(LIMIT).expect("a node").expect("its own timer");
    assert_eq!((event.body, event.attributes().collect()), (&b"second"[..], vec![("key", &b"alice"[..])]));
    assert_eq!(list(&cluster), [""; 0]);
}
