//! What all clients do. Each case runs with the driver of every language.

use std::assert_matches;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;
use tercet::config::Settings;
use tercet::protocol::client::ClientMessage;
use tercet::protocol::frame::split_frame;
use tercet::{Cluster, ErrorKind, StartAt};

use crate::certificates::Authority;
use crate::cluster::{
    LIMIT, TestCluster, added_certificate, shared_memory_mode, unused_address, use_certificate, wait_for,
};
use crate::driver::{Answer, Driver, Event, Start, event};
use crate::start_rust;

const NO_FIELDS: [&str; 0] = [];

/// All events of some topics, as a driver reads them.
fn read(driver: &mut Driver, filter: &str) -> Vec<Event> {
    let end: u64 = driver.ok("last_offset", NO_FIELDS)[0].parse().expect("an offset");
    driver.ok("subscriber", ["earliest", filter]);
    let mut found = Vec::new();
    loop {
        let position = driver.ok("position", NO_FIELDS).remove(0);
        let (_, offset) = position.split_once(':').expect("a position");
        if offset.parse::<u64>().expect("an offset") > end {
            return found;
        }
        if let Answer::Event(event) = driver.call("next", ["20"]) {
            found.push(event);
        }
    }
}

pub fn texts(driver: &mut Driver, filter: &str) -> Vec<String> {
    read(driver, filter).iter().map(Event::text).collect()
}

pub fn any_bytes_arrive_intact(start: Start) {
    let cluster = TestCluster::start(1);
    let mut driver = Driver::connect(start, &cluster.servers());
    let bytes: Vec<u8> = (0..=255).collect();
    let large = bytes.repeat(1500);
    let many: Vec<(String, Vec<u8>)> = (0..63).map(|n| (format!("name {n}"), vec![n])).collect();
    let sent = [
        ("t", 0, bytes.clone(), vec![]),
        ("t", 255, vec![], vec![("none".to_owned(), vec![]), ("none".to_owned(), bytes.clone())]),
        ("größe/☃", 7, vec![0], vec![("⌘ %41 ".to_owned(), b"\n\r\0 ".to_vec())]),
        ("t", 1, large, many),
    ];
    driver.ok("publisher", ["any bytes"]);
    for (number, (topic, priority, body, attributes)) in (1_u64..).zip(&sent) {
        let priority = priority.to_string();
        let timestamp = (1_000_000_007 * number).to_string();
        let mut fields: Vec<&[u8]> = vec![topic.as_bytes(), body, priority.as_bytes(), timestamp.as_bytes()];
        fields.extend(attributes.iter().flat_map(|(name, value)| [name.as_bytes(), value]));
        let command = if number % 2 == 0 { "send" } else { "publish" };
        assert_eq!(driver.ok(command, fields)[0], number.to_string());
    }
    driver.ok("close", NO_FIELDS);
    let found = read(&mut driver, "");
    assert_eq!(found.len(), sent.len());
    for (number, (event, (topic, priority, body, attributes))) in (1..).zip(found.into_iter().zip(sent)) {
        assert_eq!((event.offset, event.sequence, event.timestamp), (number, number, 1_000_000_007 * number));
        assert_eq!((&*event.topic, &*event.producer, event.priority), (topic, "any bytes", priority));
        assert!(event.body == body && event.attributes == attributes, "event {number}");
    }
    driver.end();
}

pub fn repeated_events_are_written_once(start: Start) {
    let cluster = TestCluster::start(1);
    let mut driver = Driver::connect(start, &cluster.servers());
    for first in 1..=3 {
        // The program doesn't know which events were written before it ended.
        let next: u64 = driver.ok("publisher", ["shop"])[0].parse().expect("a sequence");
        assert_eq!(next, if first == 1 { 1 } else { first + 2 });
        driver.ok("set_next_sequence", [first.to_string()]);
        for number in first..first + 3 {
            let answer = driver.ok("publish", event("t", &number.to_string()));
            let is_duplicate = if number < next { "1" } else { "0" };
            assert_eq!(answer, [&number.to_string(), &number.to_string(), is_duplicate]);
        }
        // Like a crash.
        driver = Driver::connect(start, &cluster.servers());
    }
    assert_eq!(texts(&mut driver, ""), ["1", "2", "3", "4", "5"]);
}

pub fn id_in_the_list_refuses_other_clusters(start: Start) {
    let mut cluster = TestCluster::start(1);
    let servers = format!("{}@{}", cluster.id(), cluster.servers());
    let mut driver = Driver::connect(start, &servers);
    driver.ok("publisher", ["shop"]);
    driver.ok("publish", event("t", "of the first cluster"));
    driver.end();

    cluster.format_again();
    cluster.publish("of the second cluster\n");
    let mut driver = Driver::connect(start, &servers);
    for (kind, text) in [
        driver.error("last_offset", NO_FIELDS),
        driver.error("publisher", ["shop"]),
        driver.error("subscriber", ["1", ""]),
    ] {
        assert_eq!(kind, ErrorKind::Refused as u8, "{text}");
        assert!(text.contains("discard your saved offsets"), "{text}");
    }
    driver.end();
}

pub fn known_id_is_a_duplicate(start: Start) {
    let cluster = TestCluster::start(1);
    let mut driver = Driver::connect(start, &cluster.servers());
    let order = |body, id: &str| [event("orders", body), vec![b"tercet.id".to_vec(), id.into()]].concat();
    driver.ok("publisher", ["first"]);
    assert_eq!(driver.ok("publish", order("1", "shop/1")), ["1", "1", "0"]);
    driver.ok("publisher", ["second"]);
    assert_eq!(driver.ok("publish", order("2", "shop/2")), ["1", "2", "0"]);
    assert_eq!(driver.ok("publish", order("1", "shop/1")), ["2", "1", "1"]);
    driver.ok("send", order("another", "shop/1"));
    let (kind, text) = driver.error("flush", NO_FIELDS);
    assert!(
        kind == ErrorKind::IdReused as u8 && text.contains("'shop/1'") && text.contains("offset 1;"),
        "{text}"
    );
    assert_eq!(driver.error("publish", order("no id", "")).0, 3);
    assert_eq!(driver.ok("publish", order("3", "shop/3")), ["4", "3", "0"]);
    assert_eq!(texts(&mut driver, ""), ["1", "2", "3"]);
    driver.end();
}

pub fn failing_event_becomes_a_dead_letter(start: Start) {
    let cluster = TestCluster::start(1);
    let mut driver = Driver::connect(start, &cluster.servers());
    driver.ok("publisher", ["shop"]);
    for body in ["1", "bad 2", "3", "bad 4", "5", "6", "7"] {
        driver.ok("send", event("orders", body));
    }
    driver.ok("flush", NO_FIELDS);
    driver.ok("consumer", ["mailer", "earliest", "orders", "2"]);
    driver.ok("run", ["mails", "5"]);
    // The second start, with a loop of its own.
    driver.ok("consumer", ["mailer", "earliest", "orders", "2"]);
    let limit = "60000";
    assert_eq!(driver.event("begin").text(), "6");
    driver.ok("output", event("mails", "lost"));
    driver.ok("fail", ["no mail server"]);
    assert_eq!(driver.event("begin").text(), "6", "it is tried again");
    driver.ok("output", event("mails", "6"));
    driver.ok("commit", NO_FIELDS);
    assert_eq!(driver.event("begin").text(), "7");
    driver.ok("reject", ["no such customer"]);
    driver.ok("flush_consumer", NO_FIELDS);
    assert_eq!(driver.call("begin", ["0"]), Answer::None);
    driver.ok("publish", event("orders", "8"));
    assert_matches!(driver.call("begin", [limit]), Answer::Event(event) if event.text() == "8");
    driver.ok("commit", NO_FIELDS);

    assert_eq!(texts(&mut driver, "mails"), ["1", "3", "5", "6"]);
    let letters = read(&mut driver, "mailer.dead-letter").into_iter().map(|letter| {
        let attributes: BTreeMap<String, Vec<u8>> = letter.attributes.iter().cloned().collect();
        (letter.text(), String::from_utf8_lossy(&attributes["tercet.error"]).into_owned())
    });
    let expected = [("bad 2", "bad event"), ("bad 4", "bad event"), ("7", "no such customer")];
    assert!(letters.eq(expected.map(|(body, error)| (body.to_owned(), error.to_owned()))));
    driver.end();
}

pub fn forked_child_needs_clients_of_its_own(start: Start) {
    let cluster = TestCluster::start(1);
    let mut driver = Driver::connect(start, &cluster.servers());
    driver.ok("publisher", ["parent"]);
    driver.ok("consumer", ["reader", "earliest", "t", "0"]);
    driver.ok("subscriber", ["earliest", "t"]);
    for number in 1..=20 {
        let sent = event("t", &number.to_string());
        driver.ok("send", &sent);
        for (command, fields) in
            [("send", sent), ("next", vec![b"0".to_vec()]), ("begin", vec![b"0".to_vec()])]
        {
            let fields = [vec![command.as_bytes().to_vec()], fields].concat();
            let (kind, text) = driver.error("fork", fields);
            assert_eq!((kind, text.contains("parent process")), (11, true), "{text}");
        }
        let last = driver.ok("fork", ["last_offset"]);
        assert!(last[0].parse::<u64>().expect("an offset") <= number);
        assert_eq!(driver.event("next").text(), number.to_string());
        assert_eq!(driver.event("begin").text(), number.to_string());
        driver.ok("commit", NO_FIELDS);
    }
    driver.ok("close", NO_FIELDS);
    assert_eq!(read(&mut driver, "").len(), 20);
    let has_used_rings = cluster.status()[0]["counters"]["conductor_shared_memory"] != 0;
    assert_eq!(has_used_rings, shared_memory_mode().is_some());
    driver.end();
}

pub fn copies_share_the_events_of_a_slow_one(start: Start) {
    let cluster = TestCluster::start(1);
    let [mut slow, mut second] = [(); 2].map(|()| Driver::connect(start, &cluster.servers()));
    slow.ok("publisher", ["shop"]);
    let mut job = event("t", "1");
    job.extend([b"key".to_vec(), b"alice".to_vec()]);
    slow.ok("publish", &job);
    slow.ok("shared_consumer", ["mailer", "earliest", "t", "0"]);
    assert_eq!(
        (slow.event("begin").text(), slow.ok("is_takeover", NO_FIELDS)),
        ("1".into(), vec!["1".into()])
    );
    second.ok("shared_consumer", ["mailer", "earliest", "t", "0"]);
    // Longer than a program can be silent.
    assert_eq!(second.call("begin", ["4000"]), Answer::None, "the first copy still has the event");
    slow.ok("publish", event("t", "2"));
    assert_eq!(second.event("begin").text(), "2");
    for mut driver in [slow, second] {
        driver.ok("commit", NO_FIELDS);
        driver.end();
    }
}

/// Makes this driver's calls fail in many ways. In the texts, `NAME` stands for the names, and `N` for the epoch.
fn provoke_errors(start: Start, cluster: &TestCluster, name: &str, nobody: &str) -> Vec<(u8, String)> {
    let mut driver = Driver::start(start);
    let mut errors = vec![
        driver.error("cluster", ["no address", "1000", ""]),
        driver.error("cluster", [&cluster.servers(), "1000", "/no/such/file.pem"]),
    ];
    driver.use_cluster(nobody, "300", "");
    errors.push(driver.error("publisher", [name]));
    errors.push(driver.error("subscriber", ["earliest", ""]));
    errors.push(driver.error("consumer", [name, "earliest", "", "0"]));
    errors.push(driver.error("last_offset", NO_FIELDS));

    let mut driver = Driver::connect(start, &cluster.servers());
    errors.push(driver.error("publisher", ["a\nb"]));
    errors.push(driver.error("subscriber", ["yesterday", ""]));
    errors.push(driver.error("subscriber", ["latest", "two words"]));
    errors.push(driver.error("subscriber", ["1f:1", ""]));
    errors.push(driver.error("consumer", ["two words", "earliest", "", "0"]));
    driver.ok("publisher", [name]);
    errors.push(driver.error("send", event("two words", "")));
    errors.push(driver.error("publish", event("t", &"x".repeat(2 << 20))));
    let mut named = event("t", "");
    named.extend([b"a\nb".to_vec(), vec![]]);
    errors.push(driver.error("send", named));

    // A second copy of the program replaces the first publisher.
    let reader = format!("{name}/reader");
    driver.ok("consumer", [&*reader, "earliest", "t", "0"]);
    errors.push(driver.error("fail", ["nothing was begun"]));
    let mut copy = Driver::connect(start, &cluster.servers());
    copy.ok("publisher", [name]);
    errors.push(driver.error("publish", event("t", "1")));
    errors.push(driver.error("send", event("t", "2")));
    errors.push(driver.error("close", NO_FIELDS));
    copy.ok("publish", event("t", "3"));
    driver.event("begin");
    let mut admin = Cluster::new(&cluster.servers()).expect("addresses");
    if let Some(file) = added_certificate(&cluster.servers()) {
        admin = admin.with_tls_cert(file).expect("a certificate");
    }
    admin.reset_consumer(&reader, StartAt::Earliest).expect("a leader");
    // The consumer's thread may have learned of the reset already.
    let committed = driver.call("commit", NO_FIELDS);
    assert_matches!(committed, Answer::Ok(_) | Answer::Error(5, _));
    errors.push(driver.error("flush_consumer", NO_FIELDS));
    errors.push(driver.error("begin", ["1000"]));
    copy.end();
    driver.end();
    // A client that gets no answer in time opens its producer again, which raises the epoch.
    let hide_epoch = |text: String| match text.split_once("(epoch ") {
        Some((start, rest)) => format!("{start}(epoch N{}", rest.trim_start_matches(char::is_numeric)),
        None => text,
    };
    errors.into_iter().map(|(kind, text)| (kind, hide_epoch(text.replace(name, "NAME")))).collect()
}

pub fn errors_are_those_of_the_rust_client(start: Start) {
    let cluster = TestCluster::start(1);
    let nobody = unused_address();
    let expected = provoke_errors(start_rust, &cluster, "in-rust", &nobody);
    let kinds: Vec<u8> = expected.iter().map(|(kind, _)| *kind).collect();
    assert_eq!(kinds, [3, 3, 1, 1, 1, 1, 3, 3, 3, 3, 3, 3, 3, 3, 3, 2, 5, 5, 5, 5], "{expected:#?}");
    assert_eq!(provoke_errors(start, &cluster, "in-other", &nobody), expected);
    let [expected, found] = [start_rust, start]
        .map(|start| Driver::connect(start, &cluster.servers()).error("consumer", ["new", "1000", "", "0"]));
    assert_eq!((expected.0, &found), (3, &expected));
}

pub fn deleted_events_are_reported(start: Start) {
    let cluster = TestCluster::start_with(1, |settings| settings.log.retention_age_ns = Some(1_000_000_000));
    let mut driver = Driver::connect(start, &cluster.servers());
    driver.ok("publisher", ["shop"]);
    driver.ok("publish", event("t", "1"));
    driver.ok("consumer", ["mailer", "earliest", "t", "0"]);
    let text = wait_for("retention", || match driver.call("subscriber", ["1", "t"]) {
        Answer::Error(7, text) => Some(text),
        _ => None,
    });
    assert!(text.contains("start at the earliest to get all stored events"), "{text}");
    let (kind, text) = driver.error("consumer", ["mailer", "earliest", "t", "0"]);
    // The second form: the segment was deleted before it had a topic list.
    let forms =
        [": 1 event of 't' was deleted unread;", ": 1 event was deleted unread, perhaps some of 't';"];
    assert_eq!((kind, forms.iter().any(|form| text.contains(form))), (7, true), "{text}");
    driver.ok("subscriber", ["earliest", "t"]);
    driver.ok("publish", event("t", "2"));
    assert_eq!(driver.event("next").text(), "2");
    driver.end();
}

fn with_certificates(dir: &Path, authority: &Authority) -> TestCluster {
    use_certificate(Some(authority.client(dir, "admin")));
    let clients = "[admin]\nadmin = true\n[billing]\npublish = ['t']\nread = ['t']\n";
    std::fs::write(dir.join("clients.toml"), clients).expect("a file");
    TestCluster::start_with(1, |settings: &mut Settings| {
        settings.security.tls_cert = Some(authority.node(dir, settings.node_id.0));
        settings.security.clients = Some(dir.join("clients.toml"));
    })
}

pub fn certificates_are_checked(start: Start) {
    let dir = tempfile::tempdir().expect("a directory");
    let authority = Authority::new();
    let cluster = with_certificates(dir.path(), &authority);
    let billing = authority.client(dir.path(), "billing");
    let stranger = Authority::new().client(dir.path(), "stranger");
    let refusals = [start_rust, start].map(|start| {
        let mut driver = Driver::start(start);
        driver.use_cluster(&cluster.servers(), "20000", billing.to_str().expect("UTF-8"));
        driver.ok("publisher", ["billing/shop"]);
        let (kind, text) = driver.error("publish", event("other", ""));
        assert!(text.contains("other"), "{kind} {text}");
        driver.ok("publisher", ["billing/shop"]);
        driver.ok("publish", event("t", "secret"));
        driver.ok("close", NO_FIELDS);
        assert_eq!(texts(&mut driver, "t")[0], "secret");
        driver.ok("table", ["other"]);
        assert_eq!([driver.error("get", ["a", "0"]).0, driver.error("put", ["a", "1", ""]).0], [4; 2]);
        driver.ok("table", ["t"]);
        let offset = driver.ok("put", ["a", "1", ""]).remove(0);
        assert_eq!(driver.ok("get", ["a", "0"]), ["a", "1", &offset]);
        [stranger.to_str().expect("UTF-8"), ""].map(|certificate| {
            driver.use_cluster(&cluster.servers(), "2000", certificate);
            driver.error("publisher", ["stranger"])
        })
    });
    assert_eq!(refusals[0], refusals[1]);
    assert!(refusals[0].iter().all(|(kind, _)| *kind == 4), "{refusals:?}");
}

fn open_table(start: Start, cluster: &TestCluster, name: &str) -> Driver {
    let mut driver = Driver::connect(start, &cluster.servers());
    driver.ok("table", [name]);
    driver
}

/// The rows of the driver's table, such as `a=1`.
fn list_rows(driver: &mut Driver) -> Vec<String> {
    driver.ok("list", [""]).chunks(3).map(|row| format!("{}={}", row[0], row[1])).collect()
}

fn publish_orders(driver: &mut Driver, keys: &[&str]) {
    driver.ok("publisher", ["shop"]);
    for (number, key) in (1_u32..).zip(keys) {
        driver.ok("publish", ["orders", &number.to_string(), "0", "0", "other", "", "key", key]);
    }
}

pub fn rows_keep_any_key(start: Start) {
    let cluster = TestCluster::start(1);
    let mut driver = open_table(start, &cluster, "größe");
    assert_eq!(driver.call("get", ["a", "0"]), Answer::None);
    assert_eq!([driver.ok("list", [""]), driver.ok("tables", NO_FIELDS)], [NO_FIELDS; 2]);
    let longest = "k".repeat(1024);
    let large = "\0☃".repeat(150_000);
    // In the order of their keys. Two large values need two pages.
    let rows = [
        ("\0", ""),
        (" a b ", "\0"),
        ("%41", &large),
        ("a", "1"),
        ("a\0b", "2"),
        ("a/../b", &large),
        (&longest, "\n"),
    ];
    let mut expected = Vec::new();
    for (key, value) in rows.into_iter().rev() {
        let row = [key.to_owned(), value.to_owned(), driver.ok("put", [key, value, ""]).remove(0)];
        assert!(driver.ok("get", [key, "0"]) == row && driver.ok("get", [key, &row[2]]) == row, "{key:?}");
        expected.insert(0, row);
    }
    assert!(driver.ok("list", [""]) == expected.concat());
    assert_eq!(driver.ok("list", ["a\0"]), expected[4]);
    assert_eq!(driver.ok("delete", ["a\0b", ""]), ["8"]);
    assert_eq!(driver.call("get", ["a\0b", "0"]), Answer::None);
    assert_eq!(driver.ok("get", ["a", "0"]), expected[3]);

    driver.ok("publisher", ["import"]);
    assert_eq!(driver.ok("send_delete", ["größe", "\0"]), ["1"]);
    // More than the first request of C++ has space for.
    let names: Vec<String> = (10..30).map(|number| number.to_string() + &"x".repeat(253)).collect();
    names.iter().for_each(|name| drop(driver.ok("send_put", [name, "a b", "\0"])));
    driver.ok("close", NO_FIELDS);
    let tables = driver.ok("tables", NO_FIELDS);
    let sizes = names.iter().map(|name| [name, "1"]).chain([["größe", "5"]]);
    assert!(tables.chunks(3).map(|table| &table[..2]).eq(sizes), "{tables:?}");
    assert!(tables[62].parse::<usize>().expect("a size") > 2 * large.len(), "{tables:?}");
    driver.ok("table", [&names[0]]);
    assert_eq!(list_rows(&mut driver), ["a b=\0"]);
    driver.end();
}

pub fn conditions_decide_writes(start: Start) {
    let cluster = TestCluster::start(1);
    let mut driver = open_table(start, &cluster, "locks");
    assert_eq!(driver.error("put", ["a", "no row", "1"]).0, 9);
    let first = driver.ok("put", ["a", "first", "absent"]).remove(0);
    let (kind, text) = driver.error("put", ["a", "second", "absent"]);
    assert_eq!((kind, text.contains("'locks' already has the key 'a'")), (9, true), "{text}");
    let second = driver.ok("put", ["a", "second", &first]).remove(0);
    assert_eq!(driver.error("put", ["a", "third", &first]).0, 9);
    assert_eq!(driver.error("delete", ["a", &first]).0, 9);
    assert_eq!(driver.ok("get", ["a", "0"]), ["a", "second", &second]);
    driver.ok("delete", ["a", &second]);
    assert_eq!(driver.error("delete", ["a", &second]).0, 9);
    driver.ok("put", ["a", "again", "absent"]);
    assert_eq!(texts(&mut driver, "locks"), ["first", "second", "", "again"]);
    driver.end();
}

pub fn many_rows_are_deleted(start: Start) {
    let cluster = TestCluster::start(1);
    let mut driver = open_table(start, &cluster, "t");
    ["a", "b/1", "b/2", "c"].iter().for_each(|key| drop(driver.ok("put", [key, "1", ""])));
    assert_eq!(driver.error("delete_prefix", [""]).0, 3);
    assert_eq!([driver.ok("delete_prefix", ["b/"]), driver.ok("delete_prefix", ["b/"])], [["2"], ["0"]]);
    assert_eq!(list_rows(&mut driver), ["a=1", "c=1"]);
    assert_eq!(driver.ok("clear", NO_FIELDS), ["2"]);
    assert_eq!(driver.ok("tables", NO_FIELDS), NO_FIELDS);
    driver.end();
}

pub fn full_tables_refuse_puts(start: Start) {
    let cluster = TestCluster::start_with(1, |settings| settings.tables.bytes_max = 2000);
    let mut driver = open_table(start, &cluster, "t");
    let mut hurried = Driver::start(start);
    driver.ok("put", ["large", &"x".repeat(1000), ""]);
    hurried.use_cluster(&cluster.servers(), "500", "");
    hurried.ok("table", ["t"]);
    // The leader compares the size with the limit at intervals.
    let (key, text) = wait_for("a refusal", {
        let mut keys = (0_u32..).map(|number| number.to_string());
        move || match keys.next().map(|key| (hurried.call("put", [&key, "", ""]), key))? {
            (Answer::Error(6, text), key) => Some((key, text)),
            _ => None,
        }
    });
    assert!(text.contains("tables.bytes_max is 2000"), "{text}");
    driver.ok("delete", ["large", ""]);
    assert_eq!(driver.call("get", [&key, "0"]), Answer::None);
    driver.end();
}

pub fn watcher_gets_rows_mark_and_changes(start: Start) {
    let cluster = TestCluster::start(1);
    let mut driver = open_table(start, &cluster, "prices");
    let limit = [LIMIT.as_millis().to_string()];
    driver.ok("watch", [""]);
    assert_eq!(driver.ok("change", ["0"]), ["caught_up", "", "", "0"]);
    for (key, value) in [("EURUSD", "old"), ("EURUSD", "1.08"), ("EURGBP", "0.85"), ("GBPUSD", "1.27")] {
        driver.ok("put", [key, value, ""]);
    }
    assert_eq!(driver.ok("change", &limit), ["put", "EURUSD", "old", "1"]);

    driver.ok("watch", ["EUR"]);
    driver.ok("put", ["GBPUSD", "other prefix", ""]);
    driver.ok("delete", ["EURGBP", ""]);
    driver.ok("put", ["EURUSD", "", ""]);
    // The watcher doesn't need its table.
    driver.ok("table", ["other"]);
    for expected in [
        ["put", "EURGBP", "0.85", "3"],
        ["put", "EURUSD", "1.08", "2"],
        ["caught_up", "", "", "4"],
        ["delete", "EURGBP", "", "6"],
        ["put", "EURUSD", "", "7"],
    ] {
        assert_eq!(driver.ok("change", &limit), expected);
    }
    assert_eq!(driver.call("change", ["0"]), Answer::None);
    driver.end();
}

/// The call must fail with `BadInput`, and with a text that has the given part.
#[track_caller]
fn expect_bad_input(driver: &mut Driver, command: &str, fields: &[&str], part: &str) {
    let (kind, text) = driver.error(command, fields);
    assert!(kind == 3 && text.contains(part) && !text.contains('\n'), "{command}: {kind} {text}");
}

pub fn bad_rows_are_refused(start: Start) {
    let cluster = TestCluster::start(1);
    let mut driver = open_table(start, &cluster, "t");
    driver.ok("publisher", ["import"]);
    let long = "k".repeat(1025);
    for key in ["", &long] {
        let part = format!("bad key: it has {} bytes", key.len());
        for (command, fields) in [
            ("get", &[key, "0"][..]),
            ("put", &[key, "1", ""]),
            ("put", &[key, "1", "absent"]),
            ("delete", &[key, ""]),
            ("send_put", &["t", key, "1"]),
            ("send_delete", &["t", key]),
        ] {
            expect_bad_input(&mut driver, command, fields, &part);
        }
    }
    expect_bad_input(&mut driver, "list", &[&long], "bad prefix");
    expect_bad_input(&mut driver, "watch", &[&long], "bad prefix");
    expect_bad_input(&mut driver, "put", &["a", &"x".repeat(2 << 20), ""], "bytes");
    expect_bad_input(&mut driver, "send_put", &["two words", "a", "1"], "bad topic");
    for name in ["", "two words", "t*"] {
        expect_bad_input(&mut driver, "table", &[name], "bad table name");
    }
    driver.ok("close", NO_FIELDS);
    assert_eq!(driver.ok("put", ["a", "1", ""]), ["1"], "nothing was stored before");
    driver.end();
}

pub fn state_has_no_puts_of_failed_attempts(start: Start) {
    let cluster = TestCluster::start(1);
    let mut driver = open_table(start, &cluster, "sums");
    publish_orders(&mut driver, &["a"; 3]);
    driver.ok("state_consumer", ["adder", "orders", "0"]);
    driver.event("begin");
    assert_eq!(driver.call("output_get", ["sums", "a"]), Answer::None);
    for (key, value) in [("a", "1"), ("\0 /%", ""), ("gone", "1")] {
        driver.ok("output_put", ["sums", key, value]);
        assert_eq!(driver.ok("output_get", ["sums", key]), [value]);
    }
    driver.ok("commit", NO_FIELDS);

    assert_eq!(driver.event("begin").text(), "2");
    driver.ok("output_put", ["sums", "a", "failed"]);
    driver.ok("output_put", ["sums", "new", "failed"]);
    driver.ok("output_delete", ["sums", "\0 /%"]);
    driver.ok("fail", ["no database"]);
    assert_eq!(driver.event("begin").text(), "2");
    assert_eq!(driver.ok("output_get", ["sums", "a"]), ["1"]);
    assert_eq!(driver.call("output_get", ["sums", "new"]), Answer::None);
    assert_eq!(driver.ok("output_get", ["sums", "\0 /%"]), [""]);
    driver.ok("output_put", ["sums", "a", "3"]);
    driver.ok("output_delete", ["sums", "gone"]);
    driver.ok("commit", NO_FIELDS);
    driver.ok("flush_consumer", NO_FIELDS);
    driver.end();

    let mut driver = open_table(start, &cluster, "sums");
    assert_eq!(list_rows(&mut driver), ["\0 /%=", "a=3"]);
    driver.ok("state_consumer", ["adder", "orders", "0"]);
    assert_eq!(driver.event("begin").text(), "3");
    assert_eq!(driver.ok("output_get", ["sums", "a"]), ["3"]);
    assert_eq!(driver.call("output_get", ["sums", "gone"]), Answer::None);
    driver.ok("commit", NO_FIELDS);
    driver.end();
}

pub fn wrong_use_of_state_is_refused(start: Start) {
    let cluster = TestCluster::start(1);
    let mut driver = open_table(start, &cluster, "positions");
    publish_orders(&mut driver, &["alice"; 2]);
    driver.ok("state_consumer", ["risk", "orders", "1"]);
    driver.event("begin");
    driver.ok("output_put", ["positions", "alice", "failed"]);
    expect_bad_input(&mut driver, "output_get", &["prices", "alice"], "the table 'prices'");
    expect_bad_input(&mut driver, "output_get", &["positions", ""], "bad key");
    expect_bad_input(&mut driver, "output_put", &["positions", &"k".repeat(1025), ""], "bad key");
    for key in ["bob", "alice2", "bob|alice"] {
        expect_bad_input(&mut driver, "output_get", &["positions", key], "that of the event, 'alice'");
        expect_bad_input(&mut driver, "output_put", &["positions", key, "1"], "that of the event");
        expect_bad_input(&mut driver, "output_delete", &["positions", key], "that of the event");
    }
    // The attempt has failed, although the program ignores the errors.
    driver.ok("commit", NO_FIELDS);
    assert_eq!(driver.event("begin").text(), "1");
    driver.ok("output_put", ["positions", "alice|EURUSD", "5"]);
    driver.ok("commit", NO_FIELDS);
    driver.ok("flush_consumer", NO_FIELDS);
    assert_eq!(list_rows(&mut driver), ["alice|EURUSD=5"]);

    // Without a state, a consumer can put rows, also in batches, but not get them.
    driver.ok("consumer", ["last", "earliest", "orders", "0"]);
    driver.event("begin");
    expect_bad_input(&mut driver, "output_get", &["positions", "alice"], "as its state");
    driver.ok("consumer", ["batches", "earliest", "orders", "0"]);
    driver.ok("run_batch", ["last"]);
    driver.ok("flush_consumer", NO_FIELDS);
    driver.ok("table", ["last"]);
    assert_eq!(list_rows(&mut driver), ["alice=2"]);
    driver.end();
}

pub fn unanswered_get_stores_nothing(start: Start) {
    let mut cluster = TestCluster::start(1);
    let mut driver = Driver::start(start);
    driver.use_cluster(&cluster.servers(), "500", "");
    driver.ok("table", ["sums"]);
    publish_orders(&mut Driver::connect(start_rust, &cluster.servers()), &["a"]);
    driver.insist("state_consumer", &["adder", "orders", "0"]);
    driver.event("begin");
    cluster.nodes[0].kill();
    assert_eq!(driver.error("output_get", ["sums", "a"]).0, 1);
    // The program mistakes the error for a missing row.
    driver.ok("output_put", ["sums", "a", "wrong"]);
    assert_eq!(driver.error("commit", NO_FIELDS).0, 1);
    cluster.nodes[0].start();
    assert_eq!(driver.event("begin").text(), "1");
    assert_eq!(list_rows(&mut open_table(start_rust, &cluster, "sums")), NO_FIELDS);
}

/// Passes one connection on to a node, except for its events. Returns the number of events in each of their frames.
fn count_events_of_frames(listener: &TcpListener, node: &str) -> Vec<u16> {
    let client = listener.accept().expect("a client").0;
    let node = TcpStream::connect(node).expect("a node");
    let mut unread = Vec::new();
    let mut part = [0; 4096];
    let mut counts = Vec::new();
    std::thread::scope(|scope| {
        scope.spawn(|| std::io::copy(&mut &node, &mut &client));
        while let Ok(bytes @ 1..) = (&client).read(&mut part) {
            unread.extend_from_slice(&part[..bytes]);
            while let Some((frame, bytes)) = split_frame(&unread).expect("a frame") {
                match ClientMessage::decode(frame).expect("a message") {
                    ClientMessage::Publish(publish) => counts.push(publish.event_count),
                    _ => (&node).write_all(&unread[..bytes]).expect("the node runs"),
                }
                unread.drain(..bytes);
            }
        }
        node.shutdown(Shutdown::Both).expect("an open connection");
    });
    counts
}

pub fn no_delay_sends_each_event_alone(start: Start) {
    // The proxy reads the frames.
    let cluster = TestCluster::start_with(1, |settings| settings.security.tls_cert = None);
    cluster.leader();
    let proxy = TcpListener::bind("127.0.0.1:0").expect("a port");
    let node = cluster.servers();
    let mut driver = Driver::connect(start, &proxy.local_addr().expect("an address").to_string());
    let counts = std::thread::spawn(move || {
        // On a busy machine, the client can leave a connection before it has opened the producer.
        std::iter::repeat_with(|| count_events_of_frames(&proxy, &node)).find(|counts| !counts.is_empty())
    });
    driver.ok("no_delay_publisher", NO_FIELDS);
    for _ in 0..200 {
        driver.ok("send", event("t", ""));
    }
    drop(driver);
    let counts = counts.join().expect("no panic").expect("events");
    assert!(counts.iter().all(|count| *count == 1), "{counts:?}");
}

pub fn short_timeouts_end_calls(start: Start) {
    let cluster = TestCluster::start(1);
    let mut driver = Driver::connect(start, &cluster.servers());
    driver.ok("publisher", [""]);
    driver.ok("subscriber", ["earliest", "t"]);
    driver.ok("consumer", ["c", "earliest", "t", "1"]);
    driver.ok("table", ["rows"]);
    driver.ok("watch", [""]);
    assert_eq!(driver.ok("change", ["0.2"])[0], "caught_up");
    let commands = ["next", "begin", "change"];
    assert_eq!(commands.map(|command| driver.call(command, ["0.2"])), [const { Answer::None }; 3]);
    driver.ok("publish", event("t", "1"));
    driver.ok("put", ["key", "1", ""]);
    for command in commands {
        let found =
            wait_for(command, || Some(driver.call(command, ["0.2"])).filter(|it| *it != Answer::None));
        assert!(!matches!(found, Answer::Error(..)), "{found:?}");
    }
}

/// Waits until the same thread of a process, and no other, is awake in many samples in a row.
fn wait_until_one_thread_spins(pid: u32) {
    let awake = || {
        let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("a process").flatten();
        let is_awake = |path: &PathBuf| std::fs::read_to_string(path).is_ok_and(|stat| stat.contains(") R "));
        threads.map(|thread| thread.path().join("stat")).filter(is_awake).collect::<Vec<_>>()
    };
    wait_for("one thread spins", || {
        let first = awake();
        let stays = |_| {
            std::thread::sleep(Duration::from_millis(1));
            awake() == first
        };
        (first.len() == 1 && (0..20).all(stays)).then_some(())
    });
}

pub fn spinning_calls_do_not_sleep(start: Start) {
    let cluster = TestCluster::start(1);
    let mut driver = Driver::connect(start, &cluster.servers());
    let limit = LIMIT.as_millis().to_string();
    driver.ok("spin", ["3600000"]);
    driver.ok("publisher", [""]);
    driver.ok("subscriber", ["earliest", "next"]);
    driver.ok("consumer", ["c", "earliest", "begin", "1"]);
    driver.ok("table", ["rows"]);
    assert_eq!(["next", "begin"].map(|command| driver.call(command, ["5"])), [const { Answer::None }; 2]);
    let pid = driver.pid();
    let node = &cluster.nodes[0];
    let mut other = Driver::connect(start_rust, &cluster.servers());
    other.ok("publisher", [""]);
    let calls: [(&str, &[&str]); 4] = [
        ("next", &[&limit]),
        ("begin", &[&limit]),
        ("publish", &["other", "", "0", "0"]),
        ("get", &["key", "0"]),
    ];
    for (command, fields) in calls {
        node.signal(Signal::STOP);
        let answer = std::thread::scope(|scope| {
            let call = scope.spawn(|| driver.call(command, fields));
            wait_until_one_thread_spins(pid);
            node.signal(Signal::CONT);
            other.ok("publish", event(command, ""));
            call.join().expect("no panic")
        });
        assert!(!matches!(answer, Answer::Error(..)), "{command}: {answer:?}");
    }
}

pub fn spinning_clients_use_shared_memory(start: Start) {
    let cluster = TestCluster::start_with(1, |settings| settings.listen.shared_memory_bytes = Some(4 << 10));
    let mut driver = Driver::connect(start, &cluster.servers());
    for (spin_ms, expected) in [("0", "0"), ("0.005", "1")] {
        driver.ok("spin", [spin_ms]);
        driver.ok("publisher", [""]);
        driver.ok("subscriber", ["earliest", expected]);
        driver.ok("consumer", [expected, "earliest", expected, "1"]);
        // The child shares the memory, and must leave it alone.
        driver.error("fork", [vec![b"send".to_vec()], event(expected, "child")].concat());
        let body = "x".repeat(20_000);
        driver.ok("publish", event(expected, &body));
        assert!(driver.event("next").text() == body && driver.event("begin").text() == body);
        driver.ok("commit", NO_FIELDS);
        assert_eq!(driver.ok("shared_memory", NO_FIELDS), [expected; 3]);
    }
    driver.end();
}
