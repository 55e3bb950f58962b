//! The commands of `tercet` on clusters of real processes.

use std::assert_matches;
use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::process::Stdio;
use tercet::host::node_process::kill_with_parent;

use crate::cluster::{
    TERCET, TestCluster, TestNode, read_ack_log, run, run_with, spawn, tercet, unused_address, wait_for,
};
use rustix::process::Signal;
use serde_json::{Value, json};
use tercet::Settings;
use tercet::base::limits::ENTRY_BYTES_MAX;
use tercet::log::{KnownAddresses, RealDisk};

const EARTHQUAKES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/data/earthquakes.ndjson");

fn fields(value: &Value) -> Vec<&str> {
    value.as_object().expect("an object").keys().map(String::as_str).collect()
}

fn publish(servers: &str, topic: &str, producer: &str, input: &str) -> Value {
    let arguments = ["publish", "--servers", servers, "--topic", topic, "--producer", producer];
    run(&[&arguments[..], &["--input", input, "--json"]].concat()).expect_code(0).json()
}

#[test]
fn every_node_has_each_event_once() {
    let cluster = TestCluster::start(3);
    let servers = cluster.servers();
    let first = publish(&servers, "quakes", "usgs", EARTHQUAKES);
    let documented = "acknowledged complete duplicates elapsed_ms first_offset id_conflicts keys last_offset published skipped";
    assert_eq!(fields(&first).join(" "), documented);
    let expected = json!({
        "published": 1707, "acknowledged": 1707, "duplicates": 0, "first_offset": 1, "last_offset": 1707,
        "elapsed_ms": first["elapsed_ms"], "complete": true, "id_conflicts": 0, "keys": 0, "skipped": 0,
    });
    assert_eq!(first, expected);

    let file = fs::read(EARTHQUAKES).unwrap();
    for position in 0..3 {
        assert!(cluster.read(position, "quakes") == file, "node {} has every byte", position + 1);
    }

    // One of the servers is down.
    let dead = unused_address();
    let again = publish(&format!("{dead},{servers}"), "quakes", "usgs", EARTHQUAKES);
    assert_eq!((&again["published"], &again["duplicates"]), (&json!(1707), &json!(1707)));
    assert_eq!((&again["first_offset"], &again["last_offset"]), (&json!(1), &json!(1707)));

    let rows = cluster.wait_in_sync();
    for row in &rows {
        assert_eq!(row["last_offset"], 1707, "nothing was added");
        assert_eq!(row["first_offset"], 1);
        assert_eq!(row["log_checksum"], rows[0]["log_checksum"]);
        assert_eq!(row["producers_checksum"], rows[0]["producers_checksum"]);
        assert_eq!(row["producers"], 1);
        assert_eq!(row["durability"], "disk");
        assert_eq!(row["peers"].as_array().unwrap().len(), 2);
        for field in ["term", "leader_id", "flushed_index", "uptime_ms"] {
            assert!(row[field].is_u64(), "{field}: {row}");
        }
        assert!(row["version"].is_string() && row["role"].is_string());
    }

    let status = run(&["status", "--servers", &format!("{dead},{servers}"), "--json"]).expect_code(0);
    let nodes = status.json()["nodes"].as_array().unwrap().clone();
    assert_eq!(nodes.len(), 4);
    let silent = nodes.iter().find(|row| row["server"] == dead.as_str()).unwrap();
    assert_eq!(fields(silent), ["error", "server"]);
    let table = run(&["status", "--servers", &servers]).expect_code(0).text();
    assert!(table.contains("leader") && table.contains("follower"), "{table}");
    let table = run(&["status", "--servers", &format!("{dead},{servers}")]).expect_code(0).text();
    assert!(table.contains(&format!("\n{dead}: not reachable: ")), "{table}");
}

fn use_host_names(settings: &mut Settings) {
    for node in &mut settings.nodes {
        for address in [&mut node.client, &mut node.peer] {
            *address = format!("localhost:{}", address.port()).parse().expect("an address");
        }
    }
}

#[test]
fn nodes_start_while_dns_is_down() {
    let mut cluster = TestCluster::start_with(3, |settings| {
        use_host_names(settings);
        settings.listen.client = Some(settings.own().client.to_listen());
        settings.listen.peer = Some(settings.own().peer.to_listen());
    });
    // Longer than a label can be, so no DNS server is asked.
    let unknown = "x".repeat(64);
    for node in &mut cluster.nodes {
        let file = node.data_dir.join("addresses");
        wait_for("the addresses of localhost", || {
            fs::read_to_string(&file).is_ok_and(|text| text.contains("\nlocalhost 127.0.0.1")).then_some(())
        });
        node.kill();
        let settings = fs::read_to_string(&node.config).unwrap();
        fs::write(&node.config, settings.replace("localhost", &unknown)).unwrap();
        let known = KnownAddresses::default();
        known.set([(unknown.clone(), vec![Ipv4Addr::LOCALHOST.into()])].into());
        known.write_changes(&RealDisk, &node.data_dir).unwrap();
    }
    cluster.nodes.iter_mut().for_each(TestNode::start);
    cluster.leader();
}

#[test]
fn nodes_and_clients_use_host_names() {
    let mut cluster = TestCluster::start_with(3, use_host_names);
    let servers = cluster.servers().replace("127.0.0.1", "localhost");
    let publish = ["publish", "--servers", &servers, "--topic", "t", "--producer", "p", "--json"];
    assert_eq!(run_with(&publish, b"one\ntwo\n").expect_code(0).json()["duplicates"], 0);
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    assert_eq!(run_with(&publish, b"one\ntwo\nthree\n").expect_code(0).json()["duplicates"], 2);
}

#[test]
fn subscribe_selects_by_topic_and_offset() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    let to = |topic: &'static str, producer: &'static str| {
        ["publish", "--servers", &servers, "--topic", topic, "--producer", producer, "--raw"]
            .map(str::to_owned)
    };
    let send = |topic, producer, bytes: &[u8]| {
        let arguments = to(topic, producer);
        run_with(&arguments.each_ref().map(String::as_str), bytes).expect_code(0)
    };
    send("a.x", "one", b"first\n\ncarriage\r\n\xff\x00end");
    send("a.y", "two", b"5\n6\n");
    send("b", "one-more", b"7\n");
    assert_eq!(cluster.read(0, "a.x"), b"first\n\ncarriage\r\n\xff\x00end\n");
    assert_eq!(cluster.read(0, "a.*"), b"first\n\ncarriage\r\n\xff\x00end\n5\n6\n");
    assert_eq!(cluster.read(0, "*"), b"first\n\ncarriage\r\n\xff\x00end\n5\n6\n7\n");
    assert_eq!(cluster.read(0, "a"), b"", "a topic is no prefix");

    let subscribe =
        |more: &[&str]| run(&[&["subscribe", "--servers", &servers], more].concat()).expect_code(0);
    assert_eq!(subscribe(&["--from", "6", "--until-end"]).stdout, b"6\n7\n");
    assert_eq!(subscribe(&["--from", "2", "--count", "2"]).stdout, b"\ncarriage\r\n");
    assert_eq!(subscribe(&["--from", "5", "--topic", "b", "--count", "1"]).stdout, b"7\n");
    assert_eq!(subscribe(&["--from", "latest", "--until-end"]).stdout, b"");
    let beyond = subscribe(&["--from", "100", "--until-end"]);
    assert_eq!(beyond.expect_line("the next event to print is 100, but the last one").stdout, b"");
    let time = run(&["subscribe", "--servers", &servers, "--from", "1797480000"]).expect_code(2);
    time.expect_line(
        "offset 1797480000 is far beyond the end of the log, which is 7; for a time, use @1797480000",
    );
    let later = subscribe(&["--from", "2999-01-01T00:00:00Z", "--until-end"]);
    assert_eq!(later.expect_line("the time in --from is in the future").stdout, b"");
    run(&["subscribe", "--servers", &servers, "--from", "@1797987600000"])
        .expect_code(2)
        .expect_line("after @, use seconds: @1797987600.000");
    assert_eq!(subscribe(&["--count", "0"]).stdout, b"");

    let events = subscribe(&["--until-end", "--json"]).json_lines();
    assert_eq!(events.len(), 7);
    let documented = "body index offset producer sequence timestamp_unix_ns topic written_unix_ns";
    assert_eq!(fields(&events[0]).join(" "), documented);
    assert_eq!((&events[1]["body"], &events[2]["body"]), (&json!(""), &json!("carriage\r")));
    assert_eq!((&events[3]["body"], &events[3]["body_base64"]), (&Value::Null, &json!("/wBlbmQ=")));
    let identities: Vec<_> = events
        .iter()
        .map(|event| {
            let number = |field: &str| event[field].as_u64().unwrap();
            (
                number("offset"),
                event["topic"].as_str().unwrap(),
                event["producer"].as_str().unwrap(),
                number("sequence"),
            )
        })
        .collect();
    let expected = [
        (1, "a.x", "one", 1),
        (2, "a.x", "one", 2),
        (3, "a.x", "one", 3),
        (4, "a.x", "one", 4),
        (5, "a.y", "two", 1),
        (6, "a.y", "two", 2),
        (7, "b", "one-more", 1),
    ];
    assert_eq!(identities, expected);
}

#[test]
fn known_consumer_says_that_it_ignores_its_start() {
    let cluster = TestCluster::start(1);
    cluster.publish("1\n");
    let servers = cluster.servers();
    let subscribe = ["subscribe", "--consumer", "c", "--until-end", "--servers", &servers];
    let from_earliest = [&subscribe[..], &["--from", "earliest"]].concat();
    assert_eq!(run(&from_earliest).expect_code(0).stderr, "");
    run(&from_earliest).expect_code(0).expect_line("`tercet consumer reset c --to earliest`");
    assert_eq!(run(&subscribe).expect_code(0).stderr, "");
}

#[test]
fn publish_reports_gaps_and_oversized_lines() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    let log = cluster.path("acks");
    let log_path = log.to_str().unwrap();
    let send = |first: &str, bytes: &[u8]| {
        let identity = ["--producer", "p", "--first-sequence", first, "--ack-log", log_path, "--json"];
        let arguments = ["publish", "--servers", &servers, "--topic", "t"];
        run_with(&[&arguments[..], &identity].concat(), bytes)
    };
    send("1", b"a\nb\nc\n").expect_code(0);
    assert_eq!(read_ack_log(&log), [(1, 1), (2, 2), (3, 3)]);

    // Duplicates keep their offsets, and are in the ack log as well.
    let mixed = send("2", b"b\nc\nd\n").expect_code(0).json();
    assert_eq!((&mixed["acknowledged"], &mixed["duplicates"]), (&json!(3), &json!(2)));
    assert_eq!((&mixed["first_offset"], &mixed["last_offset"]), (&json!(2), &json!(4)));
    assert_eq!(read_ack_log(&log), [(2, 2), (3, 3), (4, 4)]);

    let gap = send("9", b"x\n").expect_code(2).expect_line("expects sequence 5");
    assert_eq!(gap.json()["acknowledged"], 0);
    assert_eq!(read_ack_log(&log), []);

    let mut oversized = b"e\nf\n".to_vec();
    oversized.extend(vec![b'x'; (1 << 20) + 1]);
    oversized.extend(b"\nnever\n");
    let refused = send("5", &oversized).expect_code(2).expect_line("line 3 is too long");
    assert_eq!((&refused.json()["published"], &refused.json()["acknowledged"]), (&json!(2), &json!(2)));
    assert_eq!(read_ack_log(&log), [(5, 5), (6, 6)]);

    let largest = vec![b'y'; 1 << 20];
    send("7", &largest).expect_code(0);
    let all = cluster.read(0, "t");
    assert_eq!(&all[..12], b"a\nb\nc\nd\ne\nf\n");
    assert!(all[12..all.len() - 1] == largest[..]);
}

#[test]
fn interrupted_publish_reports_acknowledgements() {
    let cluster = TestCluster::start(1);
    let log = cluster.path("acks");
    let arguments = ["publish", "--servers", &cluster.servers(), "--topic", "t", "--json"];
    let mut running = spawn(&[&arguments[..], &["--ack-log", log.to_str().unwrap()]].concat());
    running.feed(b"one\ntwo\nhalf a li");
    let known = || read_ack_log(&log);
    wait_for("two acknowledged lines while the input is open", || (known().len() == 2).then_some(()));
    running.feed(b"ne\n");
    wait_for("the third line", || (known() == [(1, 1), (2, 2), (3, 3)]).then_some(()));
    running.signal(Signal::INT);
    let ended = running.wait_with_open_input().expect_code(5).expect_line("interrupted");
    assert_eq!(ended.json()["acknowledged"], 3);

    let follower = spawn(&["subscribe", "--servers", &cluster.servers()]);
    follower.signal(Signal::TERM);
    let ended = follower.wait();
    // The signal may arrive before the command handles signals.
    assert_matches!(ended.code, Some(5) | None, "{ended:?}");
}

#[test]
fn interrupted_requests_have_an_exit_code() {
    for arguments in [&["transfer", "--to", "1"][..], &["member", "list"], &["producer", "list"]] {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = silent.local_addr().unwrap().to_string();
        let running = spawn(&[arguments, &["--servers", &server]].concat());
        let _connection = silent.accept().unwrap();
        running.signal(Signal::INT);
        running.wait().expect_code(5).expect_line("interrupted");
    }
}

#[test]
fn closed_pipe_ends_a_subscription() {
    let cluster = TestCluster::start(1);
    publish(&cluster.servers(), "quakes", "usgs", EARTHQUAKES);
    let pipeline = format!(
        "'{}' subscribe --servers {} | head -n 3; echo ${{PIPESTATUS[0]}}",
        TERCET[0],
        cluster.servers()
    );
    let output = std::process::Command::new("bash").args(["-c", &pipeline]).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    let file = fs::read_to_string(EARTHQUAKES).unwrap();
    assert_eq!(lines[..3], file.lines().take(3).collect::<Vec<_>>());
    assert_eq!((lines[3], String::from_utf8(output.stderr).unwrap().as_str()), ("0", ""));

    // No later event comes that could not be written.
    for reader in ["head -n 1", "grep -m 1 Feature"] {
        let subscribe = format!("'{}' subscribe --servers {} --from 1707", TERCET[0], cluster.servers());
        let pipeline = format!("timeout 60 {subscribe} | {reader}; echo ${{PIPESTATUS[0]}}");
        let output = std::process::Command::new("bash").args(["-c", &pipeline]).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap().lines().last(), Some("0"), "{reader}");
    }
}

#[test]
fn node_without_leader_only_serves_reads() {
    let mut cluster = TestCluster::start(3);
    publish(&cluster.servers(), "quakes", "usgs", EARTHQUAKES);
    cluster.wait_in_sync();
    cluster.nodes[0].kill();
    cluster.nodes[1].kill();
    let servers = cluster.servers();

    let arguments = ["publish", "--servers", &servers, "--topic", "t", "--timeout", "1500ms", "--json"];
    let refused = run_with(&arguments, b"lost\n").expect_code(3);
    assert!(refused.stderr.contains("no leader"), "{}", refused.stderr);
    run(&["member", "remove", "--servers", &servers, "--node", "1", "--timeout", "1500ms"])
        .expect_code(3)
        .expect_line("Only a leader can change the members; if");

    let read = |end: &[&str]| run(&[&["subscribe", "--servers", &cluster.server(2)], end].concat());
    assert_eq!(read(&["--until-end"]).expect_code(3).expect_note("use --until-offset").text(), "");
    let lines = fs::read_to_string(EARTHQUAKES).unwrap();
    let end = (lines.lines().count() + 1).to_string();
    assert!(read(&["--until-offset", &end]).expect_code(0).text() == lines);

    let rows = cluster.status();
    assert!(rows[0]["error"].is_string() && rows[1]["error"].is_string());
    assert_eq!(rows[2]["node_id"], 3);

    cluster.nodes[0].start();
    run_with(&["publish", "--servers", &servers, "--topic", "t"], b"found\n").expect_code(0);
    assert_eq!(cluster.read(2, "t"), b"found\n");
}

/// Checks that every node has exactly the acknowledged events, at their offsets and in input order.
fn check_acknowledged(cluster: &TestCluster, log: &[(u64, u64)], lines: &[String]) {
    assert_eq!(log.len(), lines.len(), "every line is acknowledged");
    assert!(log.iter().zip(1..).all(|((sequence, _), n)| *sequence == n), "in sequence order, each once");
    assert!(log.windows(2).all(|pair| pair[0].1 < pair[1].1), "in the order of their offsets");
    let rows = cluster.wait_in_sync();
    assert!(rows.iter().all(|row| row["log_checksum"] == rows[0]["log_checksum"]));
    assert!(rows.iter().all(|row| row["producers_checksum"] == rows[0]["producers_checksum"]));
    for position in 0..cluster.nodes.len() {
        let read = run(&["subscribe", "--servers", &cluster.server(position), "--until-end", "--json"]);
        let events = read.expect_code(0).json_lines();
        let stored: Vec<_> =
            events.iter().map(|event| (&event["sequence"], &event["offset"], &event["body"])).collect();
        let expected: Vec<Value> = log.iter().zip(lines).map(|((s, o), line)| json!([s, o, line])).collect();
        assert_eq!(stored.len(), expected.len(), "node {}", position + 1);
        for (stored, expected) in stored.iter().zip(&expected) {
            assert_eq!((stored.0, stored.1, stored.2), (&expected[0], &expected[1], &expected[2]));
        }
    }
}

#[test]
fn publish_continues_after_leader_crash() {
    let mut cluster = TestCluster::start(3);
    let lines: Vec<String> = (0..6_000).map(|n| format!("event {n}")).collect();
    let input = cluster.path("input");
    let log = cluster.path("acks");
    fs::write(&input, lines.join("\n")).unwrap();
    let files = ["--input", input.to_str().unwrap(), "--ack-log", log.to_str().unwrap(), "--json"];
    let arguments = ["publish", "--servers", &cluster.servers(), "--topic", "t", "--rate", "2000"];
    let running = spawn(&[&arguments[..], &files].concat());
    wait_for("some acknowledgements", || (read_ack_log(&log).len() > 500).then_some(()));
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    let published = running.wait().expect_code(0).json();
    assert_eq!((&published["acknowledged"], &published["duplicates"]), (&json!(6_000), &json!(0)));
    cluster.nodes[leader].start();
    check_acknowledged(&cluster, &read_ack_log(&log), &lines);
}

#[test]
fn rolling_restart_causes_no_errors() {
    let mut cluster = TestCluster::start(3);
    let lines: Vec<String> = (0..24_000).map(|n| format!("event {n}")).collect();
    let input = cluster.path("input");
    let log = cluster.path("acks");
    fs::write(&input, lines.join("\n")).unwrap();
    let files = ["--input", input.to_str().unwrap(), "--ack-log", log.to_str().unwrap(), "--json"];
    let arguments = ["publish", "--servers", &cluster.servers(), "--topic", "t", "--rate", "4000"];
    let running = spawn(&[&arguments[..], &files].concat());
    for position in 0..3 {
        let enough = (position + 1) * 2_000;
        wait_for("more acknowledgements", || (read_ack_log(&log).len() > enough).then_some(()));
        assert_eq!(cluster.nodes[position].stop(), Some(0), "node {}", position + 1);
        cluster.nodes[position].start();
        cluster.leader();
    }
    let ended = running.wait().expect_code(0);
    assert_eq!(ended.stderr, "", "no client sees an error");
    let published = ended.json();
    assert_eq!((&published["acknowledged"], &published["duplicates"]), (&json!(24_000), &json!(0)));
    check_acknowledged(&cluster, &read_ack_log(&log), &lines);
}

#[test]
fn publish_continues_after_crashes_of_all() {
    let mut cluster = TestCluster::start(3);
    let lines: Vec<String> = (0..9_000).map(|n| format!("event {n} {}", "x".repeat(n % 700))).collect();
    let input = cluster.path("input");
    let log = cluster.path("acks");
    fs::write(&input, lines.join("\n")).unwrap();
    let files = ["--input", input.to_str().unwrap(), "--ack-log", log.to_str().unwrap(), "--json"];
    let arguments = ["publish", "--servers", &cluster.servers(), "--topic", "t", "--rate", "3000"];
    let running = spawn(&[&arguments[..], &files].concat());
    for round in 1..=3 {
        let enough = round * 2_000;
        wait_for("more acknowledgements", || (read_ack_log(&log).len() > enough).then_some(()));
        cluster.kill_and_restart();
    }
    running.wait().expect_code(0);
    check_acknowledged(&cluster, &read_ack_log(&log), &lines);
    let chain = cluster.wait_in_sync()[0]["log_checksum"].clone();
    for node in &mut cluster.nodes {
        let dir = node.data_dir.to_str().unwrap().to_owned();
        run(&["log", "verify", "--data-dir", &dir]).expect_code(2).expect_line("is in use");
        assert_eq!(node.stop(), Some(0));
        let report = run(&["log", "verify", "--data-dir", &dir, "--json"]).expect_code(0).json();
        assert_eq!((&report["ok"], &report["torn_tail"]), (&json!(true), &Value::Null));
        let dump = run(&["log", "dump", "--data-dir", &dir, "--json"]).expect_code(0).json_lines();
        assert_eq!(dump.len() as u64, report["entries"].as_u64().unwrap());
        assert!(dump.iter().any(|entry| entry["chain"] == chain), "the dump has the chain of the status");
        assert_eq!(dump[0]["kind"], "configuration");
        let bodies = dump.iter().filter_map(|entry| entry["events"].as_array()).flatten();
        assert!(bodies.map(|event| event["body"].as_str().unwrap()).eq(lines.iter().map(String::as_str)));
    }
}

#[test]
fn exported_events_equal_subscribed_ones() {
    let mut cluster = TestCluster::start(1);
    let servers = cluster.servers();
    publish(&servers, "quakes", "usgs", EARTHQUAKES);
    let subscribe = ["subscribe", "--servers", &servers, "--from", "earliest", "--until-end", "--json"];
    let subscribed = run(&subscribe).expect_code(0).text();
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    let dir = cluster.nodes[0].data_dir.to_str().unwrap();
    let export =
        |range: &[&str]| run(&[&["log", "export", "--data-dir", dir], range].concat()).expect_code(0).text();
    assert!(export(&[]) == subscribed);
    let three: String = subscribed.split_inclusive('\n').skip(9).take(3).collect();
    assert_eq!(export(&["--from", "10", "--to", "12"]), three);
    assert_eq!(export(&["--from", "1708"]), "");
    let beyond = run(&["log", "export", "--data-dir", dir, "--from", "1797480000"]).expect_code(0);
    assert_eq!(beyond.expect_line("the log ends at 1707").stdout, b"");
}

#[test]
fn verify_distinguishes_torn_tail_from_corruption() {
    let mut cluster = TestCluster::start(1);
    publish(&cluster.servers(), "quakes", "usgs", EARTHQUAKES);
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    let dir = cluster.nodes[0].data_dir.clone();
    let dir_text = dir.to_str().unwrap();
    let verify = ["log", "verify", "--data-dir", dir_text];
    let good = run(&[&verify[..], &["--json"]].concat()).expect_code(0).json();
    assert_eq!((&good["events"], &good["node_id"]), (&json!(1707), &json!(1)));
    assert!(run(&verify).expect_code(0).text().contains("no damage"));
    let dump = run(&["log", "dump", "--data-dir", dir_text]).expect_code(0).text();
    assert!(dump.contains("configuration") && dump.contains("quakes 'usgs' #1707"), "{}", dump.len());

    let segment = good["segments"][0]["file"].as_str().unwrap().to_owned();
    let mut bytes = fs::read(&segment).unwrap();
    let end = good["segments"][0]["end_position"].as_u64().unwrap() as usize;
    bytes[end..end + 100].fill(0x55);
    fs::write(&segment, &bytes).unwrap();
    let torn = run(&[&verify[..], &["--json"]].concat()).expect_code(0).json();
    assert_eq!((&torn["ok"], &torn["torn_tail"]["position"]), (&json!(true), &json!(end)));
    assert_eq!(torn["log_checksum"], good["log_checksum"]);

    let at = end / 2;
    bytes[at] ^= 1;
    fs::write(&segment, &bytes).unwrap();
    let broken = run(&[&verify[..], &["--json"]].concat()).expect_code(4);
    let report = broken.json();
    assert_eq!((&report["ok"], &report["file"]), (&json!(false), &json!(segment)));
    let position = report["position"].as_u64().unwrap() as usize;
    assert!(position <= at && at - position < ENTRY_BYTES_MAX, "{position} is near {at}");
    broken.expect_line(&segment);
    let config = cluster.nodes[0].config.to_str().unwrap();
    let refused = run(&["node", "--config", config]).expect_code(4);
    assert!(refused.stderr.contains(&segment), "{}", refused.stderr);
    assert!(fs::read(&segment).unwrap() == bytes);

    let empty = cluster.path("empty");
    fs::create_dir(&empty).unwrap();
    let unformatted = ["log", "verify", "--data-dir", empty.to_str().unwrap()];
    run(&unformatted).expect_code(2).expect_line("not formatted");
}

#[test]
fn transfer_checks_its_target() {
    let cluster = TestCluster::start(3);
    let leader = cluster.nodes[cluster.leader()].id.to_string();
    // The address of any node is enough.
    for position in 0..3 {
        let done = run(&["transfer", "--servers", &cluster.server(position), "--to", &leader]).expect_code(0);
        assert!(
            done.text().starts_with(&format!("node {leader} is now the leader (term ")),
            "{}",
            done.text()
        );
        assert_eq!((done.text().lines().count(), done.stderr.as_str()), (1, ""));
    }
    let servers = cluster.servers();
    let refused = run(&["transfer", "--servers", &servers, "--to", "9"]).expect_code(1);
    assert_eq!(refused.expect_line("node 9 cannot lead").text(), "");
    let done = run(&["transfer", "--servers", &servers, "--to", &leader, "--json"]).expect_code(0).json();
    assert_eq!(done["leader_id"].to_string(), leader);
    assert!(done["term"].is_u64() && done["elapsed_ms"].is_f64(), "{done}");
}

#[test]
fn leadership_transfers_cause_no_errors() {
    let cluster = TestCluster::start(3);
    let lines: Vec<String> = (0..12_000).map(|n| format!("event {n}")).collect();
    let input = cluster.path("input");
    let log = cluster.path("acks");
    fs::write(&input, lines.join("\n")).unwrap();
    let files = ["--input", input.to_str().unwrap(), "--ack-log", log.to_str().unwrap(), "--json"];
    let arguments = ["publish", "--servers", &cluster.servers(), "--topic", "t", "--rate", "4000"];
    let running = spawn(&[&arguments[..], &files].concat());
    let mut terms = Vec::new();
    for round in 0..6 {
        let enough = 1_000 + round * 1_500;
        wait_for("more acknowledgements", || (read_ack_log(&log).len() > enough).then_some(()));
        let target = (cluster.nodes[cluster.leader()].id % 3 + 1).to_string();
        let moved = ["transfer", "--servers", &cluster.servers(), "--to", &target, "--json"];
        let moved = run(&moved).expect_code(0).json();
        assert_eq!(moved["leader_id"].to_string(), target);
        terms.push(moved["term"].as_u64().unwrap());
    }
    assert!(terms.is_sorted_by(|a, b| a < b), "each move is a new term: {terms:?}");
    let ended = running.wait().expect_code(0);
    assert_eq!(ended.stderr, "", "no client sees an error");
    let published = ended.json();
    assert_eq!((&published["acknowledged"], &published["duplicates"]), (&json!(12_000), &json!(0)));
    check_acknowledged(&cluster, &read_ack_log(&log), &lines);
}

#[test]
fn bench_report_has_documented_fields() {
    let cluster = TestCluster::start(3);
    let load = ["--size", "100", "--duration", "1s", "--warmup", "200ms", "--connections", "2", "--json"];
    for rate in ["500", "max"] {
        let arguments = ["bench", "--servers", &cluster.servers(), "--rate", rate];
        let ended = run(&[&arguments[..], &load].concat());
        // A busy machine may miss the rate. Then the command reports it and returns 1.
        assert_matches!(ended.code, Some(0 | 1), "{ended:?}");
        // A node that stalls for a second also makes the publishers log their wait.
        let is_wait = |line: &str| line.contains("waits, and retries") || line.contains("acknowledged again");
        let has_problem = !ended.stderr.lines().all(is_wait);
        assert_eq!(ended.code == Some(1), has_problem, "{ended:?}");
        let report = ended.json();
        for field in ["offered_per_s", "achieved_per_s", "missed", "errors", "generator_late_p99_us"] {
            assert!(report[field].is_number(), "{field}");
        }
        let quantiles = ["p50_us", "p90_us", "p99_us", "p999_us", "p9999_us", "max_us"];
        let values: Vec<f64> = quantiles.iter().map(|field| report[field].as_f64().unwrap()).collect();
        assert!(values[0] > 0.0 && values.is_sorted(), "{values:?}");
        assert_eq!((&report["durability"], &report["errors"]), (&json!("disk"), &json!(0)));
        let nodes = report["nodes"].as_array().unwrap();
        assert_eq!(nodes.len(), 3);
        for node in nodes {
            assert!(node["node_id"].is_u64() && node["cpu_s"].is_number());
            let [peak, anonymous, mapped] = ["rss_peak_bytes", "anonymous_bytes", "mapped_bytes"]
                .map(|field| node[field].as_u64().unwrap());
            assert!(
                peak > 1 << 20 && (1..peak).contains(&anonymous) && (1..peak).contains(&mapped),
                "{node}"
            );
        }
    }
}

#[test]
fn bench_counts_the_wait_for_its_next_send() {
    let cluster = TestCluster::start(1);
    let bench = ["bench", "--servers", &cluster.servers(), "--duration", "2s", "--warmup", "0s", "--json"];
    let bench = |rate, interval| run(&[&bench[..], &["--rate", rate, "--send-interval", interval]].concat());
    // An event waits for up to 10 ms. A busy machine can only add to that.
    let report = bench("2000", "10ms").json();
    assert!(report["p90_us"].as_f64().unwrap() >= 8_000.0, "{report}");
    assert_eq!(report["send_interval_us"], 10_000.0);
    bench("2000", "11ms").expect_code(2).expect_line("--send-interval is over 1/200 of --duration");
    bench("max", "1ms").expect_code(2).expect_line("omit --send-interval");
}

#[test]
fn status_fails_when_the_cluster_cannot_commit() {
    let single = TestCluster::start(1);
    run(&["status", "--servers", &single.servers()]).expect_code(0);

    let mut cluster = TestCluster::start(3);
    let servers = cluster.servers();
    let status = |servers: &str| run(&["status", "--servers", servers, "--json"]);
    for position in 0..3 {
        status(&cluster.server(position)).expect_code(0);
    }
    let rows = status(&format!("{},{servers}", single.servers())).expect_code(0).json();
    let error = rows["nodes"][0]["error"].as_str().unwrap();
    assert!(error.contains("belongs to another cluster"), "{error}");
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    cluster.leader();
    status(&servers).expect_code(0);
    let second = cluster.leader();
    cluster.nodes[second].kill();
    let ended = status(&servers).expect_code(3);
    assert_eq!(ended.json()["nodes"].as_array().unwrap().len(), 3, "a failure has the same output");
    cluster.nodes[leader].start();
    cluster.leader();
    status(&servers).expect_code(0);

    // The last node was the leader, and may still report that role.
    let leader = cluster.leader();
    for position in (0..3).filter(|position| *position != leader) {
        cluster.nodes[position].kill();
    }
    status(&servers).expect_code(3);
}

#[test]
fn environment_variables_replace_flags() {
    let mut cluster = TestCluster::start(1);
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    let mut command = tercet();
    command.env("TERCET_CONFIG", &cluster.nodes[0].config).env("TERCET_SERVERS", cluster.servers());
    // Kubernetes sets these for a service with the name `tercet`.
    command.env("TERCET_SERVICE_HOST", "10.0.0.1").env("TERCET_PORT", "tcp://10.0.0.1:9001");
    let log = cluster.path("stderr");
    let stderr = fs::File::create(&log).unwrap();
    let mut node = kill_with_parent(&mut command).arg("node").stderr(stderr).spawn().unwrap();
    let stderr = wait_for("the node is ready or has ended", || {
        let stderr = fs::read_to_string(&log).unwrap();
        (stderr.contains("node is ready") || node.try_wait().unwrap().is_some()).then_some(stderr)
    });
    let named: Vec<&str> = stderr.lines().filter(|line| line.contains("TERCET_")).collect();
    assert!(named.len() == 1 && named[0].ends_with(": TERCET_PORT, TERCET_SERVICE_HOST"), "{stderr}");
    // A node answers before it has elected a leader.
    cluster.leader();

    let with_servers = |arguments: &[&str]| {
        let mut command = tercet();
        command
            .args(arguments)
            .env("TERCET_SERVERS", cluster.servers())
            .stdin(Stdio::null())
            .output()
            .unwrap()
    };
    let commands: [&[&str]; 5] = [
        &["status"],
        &["publish", "--topic", "t"],
        &["subscribe", "--until-end"],
        &["member", "list"],
        &["transfer", "--to", "1"],
    ];
    for arguments in commands {
        let ended = with_servers(arguments);
        assert_eq!(ended.status.code(), Some(0), "{arguments:?}: {ended:?}");
    }
    assert_eq!(with_servers(&["status", "--servers", &unused_address()]).status.code(), Some(3));

    let config = cluster.nodes[0].config.to_str().unwrap();
    let mut command = tercet();
    let bad =
        command.args(["node", "--config", config]).env("TERCET_BATCH_EVENTS_MAX", "many").output().unwrap();
    let line = String::from_utf8(bad.stderr).unwrap();
    assert!(bad.status.code() == Some(2) && line.contains("TERCET_BATCH_EVENTS_MAX"), "{line}");
    node.kill().unwrap();
    node.wait().unwrap();
}
