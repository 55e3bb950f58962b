//! `tercet publish`: which lines become events, and what happens to lines that the cluster has already.

use std::fs;
use std::process::Stdio;
use tercet::host::node_process::kill_with_parent;

use crate::cluster::{TERCET, TestCluster, run, run_with, spawn, wait_for};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tercet::base::limits::PRODUCER_RUNS_MAX;
use tercet::{Cluster, Event};

const EVENT_BYTES_MAX: usize = 1 << 20;

/// What `publish` does with a file.
enum Expected {
    /// It stores these events.
    Stored(Vec<Vec<u8>>),
    /// It stores nothing, and the message contains this.
    Refused(&'static str),
    /// It stores only the first line, and the message contains this.
    OneLine(&'static str),
}

use Expected::{OneLine, Refused, Stored};

fn stored(lines: &[&str]) -> Expected {
    Stored(lines.iter().map(|line| line.as_bytes().to_vec()).collect())
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

fn utf32(text: &str, bytes: fn(u32) -> [u8; 4]) -> Vec<u8> {
    text.chars().flat_map(|char| bytes(char.into())).collect()
}

/// One file, as people and programs save it.
fn variants() -> Vec<(&'static str, Vec<u8>, Expected)> {
    const TEXT: &str = "id,name\n1,Zoë\n";
    const MARKED: &str = "\u{feff}id,name\n1,Zoë\n";
    let both = || stored(&["id,name", "1,Zoë"]);
    let text = |text: &str| text.as_bytes().to_vec();
    let long = |bytes: usize, end: &str| format!("id,name\n{}{end}", "x".repeat(bytes)).into_bytes();
    let longest = || Stored(vec![text("id,name"), vec![b'x'; EVENT_BYTES_MAX]]);
    vec![
        ("Unix line ends", text(TEXT), both()),
        ("no final newline", text("id,name\n1,Zoë"), both()),
        ("Windows line ends", text("id,name\r\n1,Zoë\r\n"), stored(&["id,name\r", "1,Zoë\r"])),
        ("Windows line ends, no final newline", text("id,name\r\n1,Zoë"), stored(&["id,name\r", "1,Zoë"])),
        ("mixed line ends", text("id,name\n1,Zoë\r\n"), stored(&["id,name", "1,Zoë\r"])),
        ("CR alone", text("id,name\r1,Zoë\r"), Refused("lines end with CR alone")),
        ("CR within a line", text("10%\r100%\ndone\n"), stored(&["10%\r100%", "done"])),
        ("an empty line", text("id,name\n\n1,Zoë\n"), stored(&["id,name", "", "1,Zoë"])),
        ("empty lines at the end", text("id,name\n1,Zoë\n\n\n"), stored(&["id,name", "1,Zoë", "", ""])),
        ("spaces and tabs", text(" id\t\n \n"), stored(&[" id\t", " "])),
        ("an empty file", text(""), stored(&[])),
        ("only a newline", text("\n"), stored(&[""])),
        ("UTF-8 with a byte order mark", text(MARKED), both()),
        (
            "the same with Windows line ends",
            text("\u{feff}id,name\r\n1,Zoë\r\n"),
            stored(&["id,name\r", "1,Zoë\r"]),
        ),
        ("only a byte order mark", text("\u{feff}"), stored(&[])),
        (
            "two files with byte order marks",
            text("\u{feff}id,name\n\u{feff}id,name\n"),
            stored(&["id,name", "id,name"]),
        ),
        ("UTF-16, little-endian", utf16(MARKED, u16::to_le_bytes), Refused("is not UTF-8")),
        ("UTF-16, big-endian", utf16(MARKED, u16::to_be_bytes), Refused("is not UTF-8")),
        ("UTF-16LE without a mark", utf16(TEXT, u16::to_le_bytes), Refused("is not UTF-8")),
        ("UTF-16BE without a mark", utf16(TEXT, u16::to_be_bytes), Refused("is not UTF-8")),
        ("UTF-16LE in another alphabet", utf16("мир\nещё\n", u16::to_le_bytes), Refused("is not UTF-8")),
        ("UTF-16BE in another alphabet", utf16("世界\n你好\n", u16::to_be_bytes), Refused("is not UTF-8")),
        ("UTF-32, little-endian", utf32(MARKED, u32::to_le_bytes), Refused("is not UTF-8")),
        ("UTF-32, big-endian", utf32(MARKED, u32::to_be_bytes), Refused("is not UTF-8")),
        ("UTF-32LE without a mark", utf32(TEXT, u32::to_le_bytes), Refused("is not UTF-8")),
        ("UTF-32BE without a mark", utf32(TEXT, u32::to_be_bytes), Refused("is not UTF-8")),
        ("Latin-1", b"id,name\n1,Zo\xeb\n".to_vec(), Refused("line 2 is not UTF-8")),
        ("a NUL byte", text("id,name\n1,\0\n"), Refused("NUL bytes")),
        ("the longest line", long(EVENT_BYTES_MAX, ""), longest()),
        ("a CR over the limit", long(EVENT_BYTES_MAX, "\r\n"), OneLine("line 2 is too long")),
        ("a line over the limit", long(EVENT_BYTES_MAX + 1, "\nnever\n"), OneLine("line 2 is too long")),
        ("gzip", b"\x1f\x8b\x08\x00\n\n".to_vec(), Refused("is not UTF-8")),
        ("zstd", b"\x28\xb5\x2f\xfd\n\n".to_vec(), Refused("is not UTF-8")),
        ("xz", b"\xfd7zXZ\x00\n\n".to_vec(), Refused("is not UTF-8")),
    ]
}

/// All events of all topics.
fn assert_log(cluster: &TestCluster, lines: &[u8]) {
    assert!(cluster.read(0, "*") == lines);
}

fn joined(lines: &[Vec<u8>]) -> Vec<u8> {
    lines.iter().flat_map(|line| [line, &b"\n"[..]].concat()).collect()
}

#[test]
fn each_variant_of_a_file_is_stored_or_refused() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    for (number, (name, file, expected)) in variants().into_iter().enumerate() {
        println!("{name}");
        let topic = format!("text-{number}");
        let ended = run_with(&["publish", "--servers", &servers, "--topic", &topic], &file);
        let lines = match expected {
            Stored(lines) => {
                assert_eq!((ended.code, ended.stderr.as_str()), (Some(0), ""));
                lines
            }
            Refused(message) => {
                ended.expect_code(2).expect_line(message);
                Vec::new()
            }
            OneLine(message) => {
                ended.expect_code(2).expect_line(message);
                vec![b"id,name".to_vec()]
            }
        };
        assert!(cluster.read(0, &topic) == joined(&lines), "{name}");

        if !name.contains("limit") {
            let topic = format!("raw-{number}");
            run_with(&["publish", "--raw", "--servers", &servers, "--topic", &topic], &file).expect_code(0);
            let is_cut = file.last().is_some_and(|last| *last != b'\n');
            let all = if is_cut { [&file[..], b"\n"].concat() } else { file };
            assert!(cluster.read(0, &topic) == all, "{name}: every byte is kept");
        }
    }
}

#[test]
fn new_lines_under_a_known_name_are_not_lost() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    let publish = |topic: &str, more: &[&str], lines: &[u8]| {
        let arguments = ["publish", "--servers", &servers, "--topic", topic, "--producer", "web1"];
        run_with(&[&arguments[..], more].concat(), lines)
    };
    publish("logs", &[], b"a\nb\n").expect_code(0);
    publish("logs", &[], b"c\n").expect_code(2).expect_line("--first-sequence next");
    publish("logs", &[], b"a\nc\nd\n").expect_code(2).expect_line("line 2 is not the event");
    publish("payments", &[], b"a\nb\n").expect_code(2).expect_line("line 1 is not the event");
    publish("logs", &["--first-sequence", "2"], b"c\nd\n").expect_code(2).expect_line("line 1 is not");
    assert_log(&cluster, b"a\nb\n");

    // Repeating a command is safe, also with more lines than before.
    assert_eq!(publish("logs", &[], b"a\nb\nc\n").expect_code(0).stderr, "");
    publish("payments", &["--first-sequence", "next"], b"p1\n").expect_code(0);
    publish("payments", &["--first-sequence", "next"], b"p1\n").expect_code(0);
    assert_log(&cluster, b"a\nb\nc\np1\np1\n");
}

/// The cluster remembers only the offsets of a producer's newest events.
#[test]
fn lines_are_compared_with_old_events_too() {
    let cluster = TestCluster::start(1);
    let arguments = ["publish", "--servers", &cluster.servers(), "--topic", "t", "--producer", "p"];
    let mut log = String::new();
    for number in 1..=PRODUCER_RUNS_MAX + 3 {
        run_with(&[&arguments[..], &["--first-sequence", "next"]].concat(), format!("{number}\n").as_bytes())
            .expect_code(0);
        cluster.publish("other\n");
        log += &format!("{number}\nother\n");
    }
    run_with(&arguments, b"new\n").expect_code(2).expect_line("line 1 is not the event");
    run_with(&arguments, b"1\nnew\n").expect_code(2).expect_line("line 2 is not the event");
    let again = run_with(&arguments, b"1\n2\n").expect_code(0);
    assert_eq!(again.stderr, "");
    assert_log(&cluster, log.as_bytes());
}

#[test]
fn lines_that_arrive_slowly_are_compared_at_once() {
    let cluster = TestCluster::start(3);
    let arguments = ["publish", "--servers", &cluster.servers(), "--topic", "t", "--producer", "web1"];
    run_with(&arguments, b"a\nb\nc\n").expect_code(0);
    let mut other = spawn(&arguments);
    other.feed(b"a\nx\n");
    other.wait_with_open_input().expect_code(2).expect_line("line 2 is not the event");

    let mut same = spawn(&arguments);
    for line in ["a\n", "b\n", "c\n", "d\n"] {
        same.feed(line.as_bytes());
    }
    wait_for("the new line", || (cluster.read(0, "t") == b"a\nb\nc\nd\n").then_some(()));
    same.wait().expect_code(0);
}

#[test]
fn the_last_duplicate_is_compared_before_new_lines() {
    let cluster = TestCluster::start(1);
    let arguments = ["publish", "--servers", &cluster.servers(), "--topic", "t", "--producer", "p", "--json"];
    let lines: String = (1..=5000).map(|n| format!("{n}\n")).collect();
    run_with(&arguments, lines.as_bytes()).expect_code(0);
    let changed = lines.replace("\n5000\n", "\nchanged\n") + "new\n";
    let ended = run_with(&arguments, changed.as_bytes()).expect_code(2);
    assert!(ended.stderr.contains("line 5000 is not the event"), "{}", ended.stderr);
    let shorter = lines.replace("\n4000\n", "\nchanged\n");
    let shorter = shorter.split_once("4001").unwrap().0;
    let ended = run_with(&arguments, shorter.as_bytes()).expect_code(2);
    assert!(ended.stderr.contains("line 4000 is not the event"), "{}", ended.stderr);
    assert_log(&cluster, lines.as_bytes());
    let more = run_with(&arguments, format!("{lines}new\n").as_bytes()).expect_code(0).json();
    assert_eq!((&more["duplicates"], &more["acknowledged"]), (&json!(5000), &json!(5001)));
}

#[test]
fn another_priority_is_a_difference() {
    let cluster = TestCluster::start(1);
    let arguments = ["publish", "--servers", &cluster.servers(), "--producer", "p", "--input-format", "json"];
    let publish = |priority: u8| {
        run_with(
            &arguments,
            json!({ "topic": "t", "body": "a", "priority": priority }).to_string().as_bytes(),
        )
    };
    publish(1).expect_code(0);
    publish(1).expect_code(0);
    publish(0).expect_code(2).expect_line("line 1 is not the event").expect_line("only the missing lines");
}

#[test]
fn each_byte_of_a_raw_line_is_compared() {
    let cluster = TestCluster::start(1);
    let arguments = ["publish", "--servers", &cluster.servers(), "--topic", "t", "--producer", "p", "--raw"];
    run_with(&arguments, b"a\n").expect_code(0);
    run_with(&arguments, "\u{feff}a\n".as_bytes()).expect_code(2).expect_line("line 1 is not the event");
}

/// A program that logs through a buffer leaves incomplete lines.
#[test]
fn growing_files_can_end_in_the_middle_of_a_line() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    let publish = |producer: &str, more: &[&str], lines: &str| {
        let arguments = ["publish", "--servers", &servers, "--topic", "logs", "--producer", producer];
        run_with(&[&arguments[..], more].concat(), lines.as_bytes())
    };
    publish("web1", &[], "one\ntwo\nthr").expect_code(0);
    let refused = publish("web1", &[], "one\ntwo\nthree\nfour\n").expect_code(2);
    let refused = refused.expect_line("If the line was still being written");
    let advice = "`tail -n +4` into the same command, without --input, and with `--first-sequence 4 ";
    assert!(refused.stderr.contains(advice), "{}", refused.stderr);
    for lines in ["four\n", "four\nfive\n"] {
        publish("web1", &["--first-sequence", "4", "--complete-lines"], lines).expect_code(0);
    }
    assert_log(&cluster, b"one\ntwo\nthr\nfour\nfive\n");
    // The advice counts the lines of the pipe, which are not those of the file.
    let refused = publish("web1", &["--first-sequence", "4"], "four\nfive more\n").expect_code(2);
    refused.expect_line("this run's input through `tail -n +3`").expect_line("`--first-sequence 6 ");

    let cut = publish("web2", &["--complete-lines"], "1\n2").expect_code(0).text();
    assert!(cut.starts_with("1 of 1") && cut.contains("left out the last line"), "{cut}");
    publish("web2", &["--complete-lines"], "1\n23\n").expect_code(0);
    assert_eq!(cluster.read(0, "logs"), b"one\ntwo\nthr\nfour\nfive\n1\n23\n");

    let file = cluster.path("web3.log");
    let publish_file = |text: &str| {
        fs::write(&file, text).expect("a file");
        publish("web3", &["--input", file.to_str().expect("UTF-8")], "")
    };
    publish_file("a\nb").expect_code(0);
    let refused = publish_file("a\nbcd\ne\n").expect_code(2);
    let filters = refused.stderr.split("through `").skip(1).map(|rest| rest.split('`').next().unwrap());
    let selected = filters.map(|filter| {
        let input = fs::File::open(&file).expect("the file");
        std::process::Command::new("sh").args(["-c", filter]).stdin(input).output().expect("a shell").stdout
    });
    assert_eq!(Vec::from_iter(selected), [&b"bcd\n"[..], b"e\n"]);
}

#[test]
fn ack_log_cannot_replace_the_input() {
    let cluster = TestCluster::start(1);
    let path = cluster.path("input");
    fs::write(&path, "one\n").expect("a file");
    let file = path.to_str().expect("UTF-8");
    let arguments =
        ["publish", "--servers", &cluster.servers(), "--topic", "t", "--input", file, "--ack-log", file];
    run_with(&arguments, b"").expect_code(2).expect_line("would overwrite the input");
    assert_eq!(fs::read(&path).expect("the input"), b"one\n");
}

/// The events without what belongs to their place in the log.
fn contents(events: &str) -> Vec<Value> {
    let strip = |line: &str| {
        let mut event: Value = serde_json::from_str(line).expect("an event");
        let fields = event.as_object_mut().expect("an object");
        fields.retain(|name, _| {
            !["offset", "index", "producer", "sequence", "written_unix_ns"].contains(&name.as_str())
        });
        event
    };
    events.lines().map(strip).collect()
}

#[test]
fn printed_events_can_be_published_again() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    let client = Cluster::new(&servers).expect("addresses");
    let mut publisher = client.publisher("program").expect("a producer");
    let attributes: [(&str, &[u8]); 4] =
        [("k", b"1"), ("k", b""), ("\u{e9}", &[0, 255]), ("tercet.error", b"x")];
    let control = "\u{1}".repeat(EVENT_BYTES_MAX);
    for body in
        [&b"two\nlines\r"[..], b"", &[0, 255, b'\n'], "\u{feff}\u{e9}\"\\".as_bytes(), control.as_bytes()]
    {
        publisher.send(Event::new("a.b", body)).expect("a leader");
        let event = Event::new("c", body).with_attributes(&attributes).with_priority(7);
        publisher.send(event.with_timestamp_unix_ns(17)).expect("a leader");
    }
    publisher.close().expect("a leader");
    let read = |from: &str| {
        run(&["subscribe", "--servers", &servers, "--until-end", "--json", "--from", from])
            .expect_code(0)
            .text()
    };
    let original = read("earliest");
    let publish = |arguments: &[&str], input: &str| {
        run_with(&[&["publish", "--servers", &servers], arguments].concat(), input.as_bytes())
    };
    let named = ["--input-format", "json", "--producer", "copy"];
    publish(&named, &original).expect_code(0);
    let copy = read("11");
    assert!(contents(&copy) == contents(&original));

    // Both are recognized. Another attribute or body is another event.
    for again in [&original, &copy] {
        let again = publish(&[&named[..], &["--json"]].concat(), again).expect_code(0).json();
        assert_eq!((&again["acknowledged"], &again["duplicates"]), (&json!(10), &json!(10)));
    }
    for (old, new) in [("\"text\":\"1\"", "\"text\":\"2\""), ("\"c\"", "\"d\"")] {
        publish(&named, &original.replacen(old, new, 1))
            .expect_code(2)
            .expect_line("line 2 is not the event");
    }
    publish(&["--json"], original.lines().next().unwrap()).expect_code(0);
    let plain = publish(&["--json", "--topic", "t"], "{}\n").expect_code(0);
    assert_eq!(plain.stderr, "");
    let first = original.lines().next().unwrap();
    publish(&["--json", "--topic", "text"], first).expect_code(0).expect_line("use --input-format json");
    assert_eq!(publish(&["--input-format", "lines", "--topic", "text"], first).expect_code(0).stderr, "");
    publish(&["--input-format", "json", "--topic", "t"], &copy).expect_code(0);
    assert_eq!(cluster.read(0, "t").split_at(3).0, b"{}\n", "with a topic, the input of --json is plain");
}

#[test]
fn position_of_a_consumer_is_not_copied() {
    let cluster = TestCluster::start(1);
    let input =
        r#"{"topic":"t","body":"a","attributes":[["tercet.position",{"text":"9"}],["k",{"text":"v"}]]}"#;
    run_with(&["publish", "--json", "--servers", &cluster.servers()], input.as_bytes()).expect_code(0);
    let copy = run(&["subscribe", "--json", "--until-end", "--servers", &cluster.servers()]).json();
    assert_eq!(copy["attributes"], json!([["k", { "text": "v" }]]));
}

#[test]
fn nothing_after_a_bad_event_is_published() {
    let cluster = TestCluster::start(1);
    let publish = ["publish", "--input-format", "json", "--servers", &cluster.servers()];
    let good = r#"{"topic":"t","body":"a"}"#;
    for (bad, reason) in [
        ("{", "line 2 is no valid event"),
        (r#"{"topic":"t","bodi":"a"}"#, "unknown field `bodi`"),
        (r#"{"topic":"a b","body":"a"}"#, "line 2 is no valid event: bad topic"),
    ] {
        let ended = run_with(&publish, format!("{good}\n{bad}\n{good}\n").as_bytes());
        let ended = ended.expect_code(2).expect_line(reason);
        assert!(ended.text().starts_with("1 of 1") && ended.text().ends_with("stopped early\n"), "{ended:?}");
    }
    let json = run_with(&[&publish[..], &["--json"]].concat(), b"{}").expect_code(2).json();
    assert_eq!(json["complete"], false);
    assert_log(&cluster, b"a\na\na\n");
    run_with(&publish, b"plain\n").expect_code(2).expect_line("add --topic");
}

#[test]
fn change_of_a_deleted_event_is_refused() {
    let cluster = TestCluster::start_with(1, |settings| {
        settings.log.retention_bytes = Some(8 << 20);
        settings.log.retention_slack_bytes = Some(0);
    });
    let arguments = ["publish", "--servers", &cluster.servers(), "--topic", "t", "--producer", "p", "--json"];
    run_with(&arguments, b"a\n").expect_code(0);
    for _ in 0..4 {
        cluster.publish([&vec![b'y'; 1 << 20][..], b"\n"].concat().repeat(7));
    }
    cluster.wait_deleted(1);
    let mut running = spawn(&arguments);
    running.feed(b"changed\nb\n");
    let ended = running.wait().expect_code(2).expect_line("--first-sequence next, which is 2");
    assert_eq!(ended.json()["acknowledged"], 0);
    assert_eq!(run_with(&arguments, b"a\nb\n").expect_code(0).json()["duplicates"], 1);
}

#[test]
fn publisher_that_gives_up_names_the_first_missing_line() {
    let mut cluster = TestCluster::start(1);
    let arguments = ["publish", "--servers", &cluster.servers(), "--topic", "t", "--timeout", "2s"];
    let log = cluster.path("acks");
    let named = ["--producer", "p", "--ack-log", log.to_str().unwrap()];
    let mut running = [spawn(&[&arguments[..], &named].concat()), spawn(&arguments)];
    running.iter_mut().for_each(|publisher| publisher.feed(b"1\n2\n"));
    wait_for("all acknowledgements", || (cluster.read(0, "t").len() == 8).then_some(()));
    wait_for("the log of them", || (fs::read_to_string(&log).unwrap().lines().count() == 2).then_some(()));
    cluster.nodes[0].kill();
    running.iter_mut().for_each(|publisher| publisher.feed(b"3\n4\n"));
    let [named, anonymous] = running.map(|publisher| publisher.wait_with_open_input().expect_code(3));
    let named = named.expect_line("line 3 is the first without an acknowledgement");
    assert!(named.stderr.contains("--producer p --first-sequence 3"), "{}", named.stderr);
    anonymous.expect_line("the lines 3 to 4 may be stored already");

    cluster.nodes[0].start();
    cluster.leader();
    let rest = ["--producer", "p", "--first-sequence", "3"];
    run_with(&[&arguments[..], &rest].concat(), b"3\n4\n").expect_code(0);
    let events = run(&["subscribe", "--servers", &cluster.servers(), "--until-end", "--json"]).json_lines();
    let own = events.iter().filter(|event| event["producer"] == "p").map(|event| event["body"].clone());
    assert_eq!(own.collect::<Vec<_>>(), ["1", "2", "3", "4"]);
}

/// A shell without job control starts background jobs with SIGINT ignored.
#[test]
fn ignored_signals_stay_ignored() {
    let mut cluster = TestCluster::start(1);
    cluster.nodes[0].kill();
    let start = |signal: &str, arguments: &[&str]| {
        let line = format!("trap '' {signal}; exec \"$@\"");
        let mut command = std::process::Command::new("sh");
        kill_with_parent(&mut command).args(["-c", &line, "sh"]).args(TERCET).args(arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
    };
    let pid = |child: &std::process::Child| Pid::from_raw(child.id() as i32).unwrap();
    let config = cluster.nodes[0].config().to_owned();
    for (name, ignored, other) in [("INT", Signal::INT, Signal::TERM), ("TERM", Signal::TERM, Signal::INT)] {
        let mut node = start(name, &["node", "--config", &config]);
        cluster.leader();
        let topic = name.to_lowercase();
        let publish = ["publish", "--servers", &cluster.servers(), "--topic", &topic];
        let mut publisher = start(name, &publish);
        let mut input = publisher.stdin.take().unwrap();
        std::io::Write::write_all(&mut input, b"1\n").unwrap();
        wait_for("the first event", || (cluster.read(0, &topic) == b"1\n").then_some(()));
        kill_process(pid(&publisher), ignored).unwrap();
        kill_process(pid(&node), ignored).unwrap();
        std::io::Write::write_all(&mut input, b"2\n").unwrap();
        drop(input);
        assert_eq!(publisher.wait().unwrap().code(), Some(0), "{name}");
        assert_eq!(cluster.read(0, &topic), b"1\n2\n");
        kill_process(pid(&node), other).unwrap();
        assert_eq!(node.wait().unwrap().code(), Some(0), "{name}");
    }
}
