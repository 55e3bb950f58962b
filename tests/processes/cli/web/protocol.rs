//! What clients and proxies expect of HTTP.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{Web, body, read};
use crate::cluster::{LIMIT, TestCluster, run, signal_pid};

pub fn send_raw(web: &Web, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(web.address).expect("an open port");
    stream.set_read_timeout(Some(LIMIT)).expect("a socket");
    stream.write_all(request.as_bytes()).expect("an open stream");
    stream
}

pub fn ask_raw(web: &Web, request: &str) -> String {
    io::read_to_string(send_raw(web, request)).expect("an answer")
}

#[test]
fn cut_answer_never_looks_complete() {
    let cluster = TestCluster::start(1);
    cluster.publish("1\n");
    for signal in [Signal::TERM, Signal::KILL] {
        let web = Web::start(&cluster, &[]);
        assert!(ask_raw(&web, "GET /v1/events HTTP/1.0\r\nHost: localhost\r\n\r\n").ends_with("\"1\"}\n"));
        let request = "GET /v1/events?follow=true HTTP/1.0\r\nHost: localhost\r\n\r\n";
        let mut lines = BufReader::new(send_raw(&web, request)).lines();
        assert!(lines.any(|line| line.expect("a line").starts_with('{')));
        signal_pid(web.child.id(), signal);
        if signal == Signal::TERM {
            let line = lines.next().expect("the reason").expect("a line");
            assert!(line.contains("tercet web is stopping; continue with from=2"), "{line}");
        }
        assert_eq!(
            lines.next().expect("no end").expect_err("a reset").kind(),
            io::ErrorKind::ConnectionReset
        );
    }
}

#[test]
fn idle_stream_sends_what_readers_ignore() {
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &[]);
    let [answer, with_end] =
        ["", "&until_offset=2"].map(|end| web.send("GET", &format!("/v1/events?follow=true{end}"), &[], b""));
    assert_eq!(answer.headers()["x-accel-buffering"], "no");
    let mut reader = BufReader::new(answer.into_body().into_reader());
    assert_eq!(reader.fill_buf().expect("a sign of life"), b" ");
    cluster.publish("1\n");
    assert_eq!(body(&reader.lines().next().expect("an event").expect("a line")), "1");
    assert!(read(with_end).1.starts_with('{'));
}

#[test]
fn position_is_a_named_event() {
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &[]);
    let answer = web.send("GET", "/v1/events?from=latest", &[("Accept", "Text/Event-Stream")], b"");
    assert_eq!(answer.headers()["content-type"], "text/event-stream; charset=utf-8");
    let lines = BufReader::new(answer.into_body().into_reader()).lines().map_while(Result::ok);
    let lines: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    assert!(
        lines[0] == "event: position" && lines[1].starts_with("id: ") && lines[2..] == ["data"],
        "{lines:?}"
    );
    let refused = web.send("GET", "/v1/events", &[("Accept", "text/event-stream; q=0, */*")], b"");
    assert_eq!(refused.headers()["content-type"], "application/x-ndjson; charset=utf-8");
}

#[test]
fn no_character_ends_a_json_line() {
    const TEXT: &str = "grüße\u{2028}data: x\u{2029}y\u{85}";
    let mut cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &["--allow-publish"]);
    let servers = cluster.servers();
    assert_eq!(web.post("/v1/events?topic=t&producer=a%E2%80%A8b&sequence=1", TEXT).0, 200);
    assert_eq!(web.bodies("/v1/events"), [TEXT]);
    let mut outputs =
        ["/v1/events", "/v1/events?last=1", "/v1/producers"].map(|path| web.get(path).1).to_vec();
    for command in [&["subscribe", "--until-end"], &["producer", "list"]] {
        outputs.push(run(&[command, &["--json", "--servers", &servers][..]].concat()).expect_code(0).text());
    }
    cluster.nodes[0].stop();
    let dir = cluster.nodes[0].data_dir.to_str().expect("UTF-8");
    outputs.push(run(&["log", "dump", "--json", "--data-dir", dir]).expect_code(0).text());
    for output in outputs {
        assert!(
            output.contains("\\u2028") && !output.contains(['\u{2028}', '\u{2029}', '\u{85}']),
            "{output}"
        );
    }
}

#[test]
fn other_origins_can_use_all_headers() {
    let cluster = TestCluster::start(1);
    let origin = ("Origin", "https://shop.example.com");
    let web = Web::start(&cluster, &["--allow-origin", origin.1]);
    let preflight = web.send("OPTIONS", "/v1/events", &[origin], b"");
    let allowed = preflight.headers()["access-control-allow-headers"].to_str().expect("text");
    for name in ["Authorization", "Content-Type", "Idempotency-Key", "Last-Event-ID"] {
        assert!(allowed.contains(name), "{allowed}");
    }
    for (method, path) in
        [("GET", "/v1/events?last=1&topic=a.%3E"), ("GET", "/v1/events"), ("POST", "/v1/status")]
    {
        let answer = web.send(method, path, &[origin], b"");
        let exposed =
            answer.headers()["access-control-expose-headers"].to_str().expect("text").to_lowercase();
        let own = [
            "content-type",
            "content-length",
            "transfer-encoding",
            "connection",
            "access-control-expose-headers",
        ];
        for name in answer.headers().keys().map(|name| name.as_str()).filter(|name| !own.contains(name)) {
            assert!(exposed.split(", ").any(|other| other == name), "{name} is not in {exposed}");
        }
    }
}

#[test]
fn body_without_a_length_is_refused() {
    const HEAD: &str = "POST /v1/events?topic=t HTTP/1.0\r\nHost: localhost\r\n\r\n";
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &["--allow-publish"]);
    for request in [format!("{HEAD}order"), HEAD.replace("1.0", "1.1") + "order 1"] {
        let answer = ask_raw(&web, &request);
        assert!(answer.starts_with("HTTP/1.1 411 "), "{answer}");
    }
    assert!(ask_raw(&web, HEAD).starts_with("HTTP/1.1 200 "));
    cluster.assert_events(b"\n");
}

#[test]
fn rare_forms_of_requests_are_understood() {
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &[]);
    for (request, status) in [
        ("GET /v1/status HTTP/1.0", 200),
        ("GET /v1/status HTTP/1.1", 400),
        ("GET http://localhost/v1/events?count=1 HTTP/1.1\r\nHost: other.example", 200),
        ("GET http://other.example/v1/status HTTP/1.1\r\nHost: localhost", 403),
        ("GET HTTP://localhost HTTP/1.1\r\nHost: localhost", 200),
    ] {
        let answer = ask_raw(&web, &format!("{request}\r\nConnection: close\r\n\r\n"));
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status} ")) && answer.contains("\r\nDate: "),
            "{answer}"
        );
    }
    let answer = ask_raw(&web, "HEAD /v1/events HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    assert!(!answer.contains("Content-Length") && answer.ends_with("close\r\n\r\n"), "{answer}");
}

#[test]
fn events_get_keys_and_ids() {
    const LINES: &str = "/v1/events?topic=t&lines=true&key=account&id=order.id";
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &["--allow-publish"]);
    let line = |id: u8, account: &str| format!("{}\n", json!({ "order": { "id": id }, "account": account }));
    assert_eq!(web.post("/v1/events?topic=t&key=a+b", "1").0, 200);
    assert_eq!(web.post(LINES, line(1, "alice") + "\n" + &line(1, "alice")).1["duplicates"], 1);
    assert_eq!(web.post(LINES, line(1, "bob")).0, 422);
    assert_eq!(web.post(&format!("{LINES}&keep_first=true"), line(1, "bob")).1["id_conflicts"], 1);
    let (status, answer) = web.post(LINES, line(2, "bob") + "\n{}");
    assert_eq!((status, &answer["acknowledged"]), (400, &json!(2)), "{answer}");
    assert!(
        answer["error"].as_str().expect("a text").starts_with("line 3 has no valid key: the parameter key")
    );
    for query in ["id=x", "key=", &format!("lines=true&key={}", "a.".repeat(200))] {
        assert_eq!(web.post(&format!("/v1/events?topic=t&{query}"), "{}").0, 400, "{query}");
    }
    let events = web.get("/v1/events").1;
    let attributes =
        events.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON")["attributes"].take());
    let both = |key: &str, id: &str| json!([["key", { "text": key }], ["tercet.id", { "text": id }]]);
    assert_eq!(
        Vec::from_iter(attributes),
        [json!([["key", { "text": "a b" }]]), both("alice", "1"), both("bob", "2")]
    );
}
