//! `tercet web`, with real clients.

mod browser;
mod calls;
mod finding;
mod keys;
mod limits;
mod nginx;
mod protocol;
mod selections;
mod tables;
mod traces;
mod transactions;
mod warnings;
mod webdriver;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use serde_json::{Value, json};
use ureq::http::{Request, Response};
use ureq::{Agent, Body};

use crate::cluster::{
    LIMIT, TERCET, TestCluster, run, run_with, signal_pid, tercet, unused_address, wait_for,
};

struct Web {
    address: SocketAddr,
    arguments: Vec<String>,
    child: Child,
    /// What it has printed before it was ready.
    warnings: String,
}

impl Drop for Web {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// `limit` is a command of the shell.
fn launch(limit: &str, arguments: &[String]) -> (Child, String) {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("{limit} && exec \"$@\""), "sh"]).args(TERCET).arg("web").args(arguments);
    for (name, value) in tercet().get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    let mut child = shell.stderr(Stdio::piped()).spawn().expect("the binary starts");
    let mut lines = BufReader::new(child.stderr.take().expect("a pipe")).lines().map_while(Result::ok);
    let mut warnings = String::new();
    let is_ready = lines.any(|line| {
        warnings += &line;
        line.starts_with("web is ready: http://")
    });
    assert!(is_ready, "it ended too early: {warnings}");
    // Nobody else reads its warnings.
    std::thread::spawn(move || lines.for_each(drop));
    (child, warnings)
}

fn agent() -> Agent {
    let config = Agent::config_builder().proxy(None).timeout_global(Some(LIMIT)).http_status_as_error(false);
    config.build().new_agent()
}

impl Web {
    fn start(cluster: &TestCluster, options: &[&str]) -> Self {
        Self::start_after("true", cluster, options)
    }

    fn start_after(limit: &str, cluster: &TestCluster, options: &[&str]) -> Self {
        let address = unused_address();
        let servers = cluster.servers();
        let arguments = [&["--servers", &servers, "--listen", &address], options].concat();
        let arguments: Vec<String> = arguments.into_iter().map(str::to_owned).collect();
        let (child, warnings) = launch(limit, &arguments);
        Self { address: address.parse().expect("an address"), child, arguments, warnings }
    }

    fn kill_and_restart(&mut self) {
        self.child.kill().expect("a running process");
        self.child.wait().expect("a child");
        self.child = launch("true", &self.arguments).0;
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Response<Body> {
        let mut request = Request::builder().method(method).uri(self.url(path));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let sent = match method {
            "GET" => agent().run(request.body(()).expect("a request")),
            _ => agent().run(request.body(body).expect("a request")),
        };
        sent.unwrap_or_else(|error| panic!("{method} {path}: {error}"))
    }

    /// Status and body.
    fn get(&self, path: &str) -> (u16, String) {
        read(self.send("GET", path, &[], b""))
    }

    fn get_json(&self, path: &str) -> Value {
        let (status, text) = self.get(path);
        assert_eq!(status, 200, "{text}");
        serde_json::from_str(&text).expect("JSON")
    }

    fn post(&self, path: &str, body: impl AsRef<[u8]>) -> (u16, Value) {
        let (status, text) = read(self.send("POST", path, &[], body.as_ref()));
        (status, serde_json::from_str(&text).expect("JSON"))
    }

    /// The bodies of these events.
    fn bodies(&self, path: &str) -> Vec<String> {
        let (status, text) = self.get(path);
        assert_eq!(status, 200, "{text}");
        text.lines().map(body).collect()
    }
}

fn read(mut response: Response<Body>) -> (u16, String) {
    let text = response.body_mut().with_config().limit(1 << 30).read_to_string().expect("a whole answer");
    (response.status().as_u16(), text)
}

fn body(line: &str) -> String {
    let event: Value = serde_json::from_str(line).expect("JSON");
    event["body"].as_str().unwrap_or_else(|| panic!("no body in {line}")).to_owned()
}

#[test]
fn reader_of_lost_events_gets_status_410() {
    let mut cluster = TestCluster::start(1);
    let first_new = super::jumps::lose_ten_events(&mut cluster);
    let web = Web::start(&cluster, &[]);
    assert_eq!(web.bodies("/v1/events?from=11"), ["new"; 15]);
    let from_browser =
        read(web.send("GET", "/v1/events", &[("Accept", "text/event-stream"), ("Last-Event-ID", "20")], b""));
    for (status, text) in [web.get("/v1/events?from=21"), from_browser] {
        assert!(status == 410 && text.contains(&format!("begin at offset {first_new}")), "{status} {text}");
    }
}

#[test]
fn web_shows_what_the_commands_print() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    run_with(&["publish", "--servers", &servers, "--topic", "orders", "--producer", "shop"], b"1\n2\n3\n");
    run(&["subscribe", "--servers", &servers, "--consumer", "mailer", "--count", "1"]).expect_code(0);
    let web = Web::start(&cluster, &[]);
    let names =
        |value: &Value| -> Vec<String> { value.as_object().expect("an object").keys().cloned().collect() };
    let printed = run(&["status", "--json", "--slowest", "--servers", &servers]).expect_code(0).json();
    let status = web.get_json("/v1/status");
    assert_eq!(status["allows_publish"], false);
    let shown: Vec<String> = names(&status).into_iter().filter(|name| name != "allows_publish").collect();
    assert_eq!(shown, names(&printed));
    assert_eq!(names(&status["nodes"][0]), names(&printed["nodes"][0]));
    for list in ["consumer", "producer", "topic"] {
        let mut printed = run(&[list, "list", "--json", "--servers", &servers]).expect_code(0).json();
        let mut shown = web.get_json(&format!("/v1/{list}s"));
        for value in [&mut printed, &mut shown] {
            let rows = value[format!("{list}s")].as_array_mut().expect("a list");
            assert!(!rows.is_empty());
            // They depend on when they are read.
            for row in rows {
                row["idle_ms"] = Value::Null;
                row["time_behind_ms"] = Value::Null;
                row["time_waiting_ms"] = Value::Null;
            }
        }
        assert_eq!(shown[format!("{list}s")], printed[format!("{list}s")]);
    }
    run_with(&["publish", "--servers", &servers, "--topic", "offers"], b"1\n");
    let page = |query: &str| {
        let page = web.get_json(&format!("/v1/topics?topic=o*&count=1{query}"));
        (page["topics"][0]["name"].clone(), page["has_more"] == true)
    };
    assert_eq!([page(""), page("&after=offers")], [("offers".into(), true), ("orders".into(), false)]);
    assert_eq!(
        ["count=0", "topic=a*b", "x=1"].map(|query| web.get(&format!("/v1/topics?{query}")).0),
        [400; 3]
    );
    let history = wait_for("two samples", || {
        let history = web.get_json("/v1/history");
        (history["samples"].as_array()?.len() > 1).then_some(history)
    });
    let role = &history["changes"][0];
    assert_eq!(
        (&role["kind"], &role["role"], &role["node_id"]),
        (&json!("role"), &json!("leader"), &json!(1))
    );
    let last = history["samples"][1]["time_unix_ms"].as_u64().expect("a time");
    let later = web.get_json(&format!("/v1/history?since={last}"));
    assert!(
        later["samples"]
            .as_array()
            .expect("a list")
            .iter()
            .all(|sample| sample["time_unix_ms"].as_u64() > Some(last))
    );
    let page = web.send("GET", "/", &[], b"");
    let policy = page.headers()["content-security-policy"].to_str().expect("text");
    assert!(policy.starts_with("default-src 'none'; script-src 'self';"), "{policy}");
    assert!(read(page).1.starts_with("<!doctype html>"));
}

#[test]
fn web_reads_a_selection() {
    let cluster = TestCluster::start(1);
    let lines: String = (1..=3000).map(|number| format!("{number}\n")).collect();
    cluster.publish(&lines);
    run_with(
        &["publish", "--servers", &cluster.servers(), "--topic", "raw", "--raw"],
        b"a\xffb\n<b>\xc3\xa9\n",
    );
    let web = Web::start(&cluster, &[]);
    let printed =
        run(&["subscribe", "--json", "--until-end", "--servers", &cluster.servers()]).expect_code(0);
    assert!(web.get("/v1/events") == (200, printed.text()));
    for (path, expected) in [
        ("topic=t&count=2", &["1", "2"][..]),
        ("topic=t&from=2999", &["2999", "3000"]),
        ("topic=t&contains=977&from=1000", &["1977", "2977"]),
        ("topic=t&contains=999&last=2", &["1999", "2999"]),
        ("last=2&before=10", &["8", "9"]),
        ("before=3", &["1", "2"]),
        ("last=9&from=2&before=4", &["2", "3"]),
        ("before=-1h", &[]),
        ("topic=nothing&last=5", &[]),
        ("until_time=-1h", &[]),
        ("from=latest", &[]),
        ("topic=ra*&from=3002&body_max=4", &["<b>"]),
    ] {
        assert_eq!(web.bodies(&format!("/v1/events?{path}")), expected, "{path}");
    }
    for (path, from, next) in [("last=2&before=10", "8", "10"), ("topic=nothing&last=5", "1", "3003")] {
        let response = web.send("GET", &format!("/v1/events?{path}"), &[], b"");
        let headers = ["tercet-searched-from", "tercet-next-offset"].map(|name| &response.headers()[name]);
        assert_eq!(headers, [from, next], "{path}");
    }
    let shortened = web.get("/v1/events?topic=raw&body_max=1").1;
    let shortened: Vec<Value> =
        shortened.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert_eq!((&shortened[0]["body_base64"], &shortened[0]["body_bytes"]), (&json!("YQ=="), &json!(3)));
    assert_eq!((&shortened[1]["body"], &shortened[1]["body_bytes"]), (&json!("<"), &json!(5)));
}

#[test]
fn refused_requests_change_nothing() {
    const EVENTS: &str = "/v1/events?topic=t";
    let cluster = TestCluster::start(1);
    cluster.publish("1\n");
    let token = cluster.path("token");
    std::fs::write(&token, "secret-token\n").expect("a file");
    let token = token.to_str().expect("UTF-8");
    let web = Web::start(
        &cluster,
        &["--allow-publish", "--allow-origin", "https://log.example.com", "--token-file", token],
    );
    let bearer = ("Authorization", "Bearer secret-token");
    let cases: [(&[(&str, &str)], u16); 13] = [
        (&[], 401),
        (&[("Authorization", "Bearer secret")], 401),
        // `:secret-toke` and `any:secret-token`
        (&[("Authorization", "Basic OnNlY3JldC10b2tl")], 401),
        (&[("Authorization", "Basic YW55OnNlY3JldC10b2tlbg==")], 200),
        (&[bearer], 200),
        (&[bearer, ("Host", "evil.example")], 403),
        (&[bearer, ("Host", "log.example.com")], 200),
        (&[bearer, ("Sec-Fetch-Site", "same-site")], 403),
        (&[bearer, ("Sec-Fetch-Site", "same-origin")], 200),
        (&[bearer, ("Origin", "http://evil.example")], 403),
        (&[bearer, ("Origin", "null")], 403),
        (&[bearer, ("Origin", "https://log.example.com"), ("Sec-Fetch-Site", "cross-site")], 200),
        (&[bearer, ("Origin", "http://localhost:1"), ("Host", "localhost:1")], 200),
    ];
    let mut accepted = 1;
    for (headers, expected) in cases {
        let (status, text) = read(web.send("POST", EVENTS, headers, b"event"));
        assert_eq!(status, expected, "{headers:?}: {text}");
        accepted += usize::from(status == 200);
        if status != 200 {
            let error: Value = serde_json::from_str(&text).expect("JSON");
            assert!(error["error"].as_str().is_some_and(|line| !line.contains('\n')), "{text}");
        }
    }
    let preflight = web.send("OPTIONS", EVENTS, &[("Origin", "https://log.example.com")], b"");
    assert_eq!(preflight.headers()["access-control-allow-origin"], "https://log.example.com");
    let two_lengths = "Content-Length: 5\r\nTransfer-Encoding: chunked\r\n";
    let mut stream = TcpStream::connect(web.address).expect("an open port");
    let head = format!("POST {EVENTS} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer secret-token\r\n");
    write!(stream, "{head}{two_lengths}\r\n0\r\n\r\n").expect("an open stream");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 400 "), "{answer}");
    assert_eq!(cluster.read(0, "t").iter().filter(|byte| **byte == b'\n').count(), accepted);
}

#[test]
fn mistakes_are_explained() {
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &["--allow-publish"]);
    for (path, part) in [
        ("from=first", "bad from 'first': use earliest"),
        ("until_time=soon", "bad until_time 'soon': use a time"),
        ("count=-1", "bad count '-1': use a number"),
        ("follow=yes", "bad follow 'yes': use true or false"),
        ("last=0", "use 1 to 1000"),
        ("last=1&count=1", "'count' is unknown here"),
        ("count=1&count=2", "'count' is unknown here, or given twice"),
        ("body_max=x", "bad body_max 'x'"),
        ("before=x", "bad before 'x'"),
        ("topic=a%20b", "bad filter 'a b'"),
        ("topic=%ff", "not percent-encoded"),
    ] {
        let (status, text) = web.get(&format!("/v1/events?{path}"));
        assert!(status == 400 && text.contains(part) && text.lines().count() == 1, "{path}: {status} {text}");
    }
    let long = vec![b'x'; (1 << 20) + 1];
    let long_json = json!({ "topic": "t", "body": "x".repeat(long.len()) }).to_string();
    let cases: [(&str, &[u8], u16, &str); 10] = [
        ("", long_json.as_bytes(), 413, "line 1 is too long"),
        (
            "topic=t&producer=shop",
            b"1",
            400,
            "producer 'shop' needs a sequence: the number of its first event",
        ),
        ("topic=t&sequence=1", b"1", 400, "a sequence needs a producer"),
        ("topic=t&producer=shop&sequence=0", b"1", 400, "use a number from 1"),
        ("topic=t*", b"1", 400, "bad topic 't*'"),
        ("", b"text", 400, "line 1 is no valid event"),
        (
            "topic=t&producer=shop&sequence=2",
            b"1",
            409,
            "can't continue at sequence 2; its next sequence is 1",
        ),
        ("topic=t&producer=shop&sequence=2&lines=true", b"1", 409, "its next sequence is 1"),
        ("topic=t", &long, 413, "larger than 1048576 bytes"),
        ("topic=t&lines=true", &long, 413, "line 1 is too long"),
    ];
    for (path, body, expected, part) in cases {
        let (status, answer) = web.post(&format!("/v1/events?{path}"), body);
        let text = answer["error"].as_str().expect("a text");
        assert!(status == expected && text.contains(part), "{path}: {status} {text}");
    }
    assert_eq!(web.send("POST", "/v1/events?topic=t", &[("Content-Encoding", "gzip")], b"1").status(), 415);
    assert_eq!(web.get("/v2").0, 404);
    assert_eq!(web.post("/v1/consumers/retry?name=mailer&offset=1", "").0, 404);
    assert_eq!(web.post("/v1/status", "").0, 405);
    let read_only = Web::start(&cluster, &[]);
    assert!(
        read_only.post("/v1/events?topic=t", "1").1["error"]
            .as_str()
            .expect("a text")
            .contains("--allow-publish")
    );
    assert_eq!(cluster.read(0, "*"), b"");
    let public = ["web", "--servers", "127.0.0.1:1", "--listen", "0.0.0.0:0"];
    run(&public)
        .expect_code(2)
        .expect_line("other machines can reach 0.0.0.0:0; add --token-file, or listen on 127.0.0.1");
}

#[test]
fn repeated_requests_store_events_once() {
    const SHOP: &str = "/v1/events?topic=t&producer=shop&sequence=";
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &["--allow-publish"]);
    let other = Web::start(&cluster, &["--allow-publish"]);
    for web in [&web, &other, &web] {
        // The second one ends the publisher of the first.
        let (status, answer) = web.post(&format!("{SHOP}1"), "one");
        assert_eq!((status, &answer["first_offset"], &answer["acknowledged"]), (200, &json!(1), &json!(1)));
    }
    assert_eq!(other.post(&format!("{SHOP}2"), "two").0, 200);
    assert_eq!(web.post(&format!("{SHOP}3"), "three").0, 200);
    let (status, answer) = web.post(&format!("{SHOP}2"), "zwei");
    let expected = "the producer has used sequence 2 for another event; its next sequence is 4";
    assert_eq!((status, &answer["error"]), (409, &json!(expected)));
    let lines = format!("{SHOP}3&lines=true");
    assert_eq!(web.post(&lines, "three\nfour\nfive").1["duplicates"], 1);
    assert_eq!(web.post(&lines, "three\nfour\nfive\n").1["duplicates"], 3);
    let (status, answer) = web.post(&lines, "three\nvier\n");
    assert_eq!((status, &answer["acknowledged"]), (409, &json!(1)), "{answer}");
    assert_eq!(web.post(&format!("{SHOP}6"), "six").0, 200);
    // The output of reading can be published again.
    let copy = web.get("/v1/events?from=5").1;
    assert_eq!(web.post("/v1/events", copy).1["published"], 2);
    assert_eq!(cluster.read(0, "t"), b"one\ntwo\nthree\nfour\nfive\nsix\nfive\nsix\n");
}

#[test]
fn dead_letters_are_published_again_once() {
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &["--allow-publish"]);
    let consume = || {
        run(&[
            "subscribe",
            "--consumer",
            "mailer",
            "--topic",
            "t",
            "--until-end",
            "--servers",
            &cluster.servers(),
        ])
    };
    consume().expect_code(0);
    let letter = json!({
        "topic": "mailer.dead-letter", "body": "42",
        "attributes": [["tercet.topic", { "text": "t" }], ["tercet.error", { "text": "no address" }]],
    });
    let offset = web.post("/v1/events", letter.to_string()).1["first_offset"].clone();
    for published in [1, 0] {
        let (status, answer) = web.post(&format!("/v1/consumers/retry?name=mailer&offset={offset}"), "");
        assert_eq!((status, &answer["published"]), (200, &json!(published)), "{answer}");
    }
    assert_eq!(web.bodies("/v1/events?topic=t"), [""; 0]);
    assert_eq!(consume().text(), "42\n");
}

/// Reads the bodies of events as an `EventSource` does, until there are `count`.
fn read_event_source(web: &SocketAddr, path: &str, count: usize) -> Vec<String> {
    let agent = agent();
    let url = format!("http://{web}{path}");
    let mut last_id = String::new();
    let mut bodies = Vec::new();
    while bodies.len() < count {
        let request = agent.get(&url).header("Accept", "text/event-stream").header("Last-Event-ID", &last_id);
        let Ok(answer) = request.call() else { continue };
        assert_eq!(answer.status(), 200, "an EventSource gives up");
        let mut id = String::new();
        for line in BufReader::new(answer.into_body().into_reader()).lines().map_while(Result::ok) {
            match line.split_once(": ") {
                Some(("id", new)) => new.clone_into(&mut id),
                Some(("data", event)) => bodies.push(body(event)),
                _ => last_id.clone_from(&id),
            }
            if bodies.len() == count {
                break;
            }
        }
    }
    bodies
}

#[test]
fn nothing_is_lost_or_doubled_when_processes_die() {
    const COUNT: usize = 300;
    let mut cluster = TestCluster::start(3);
    let mut web = Web::start(&cluster, &["--allow-publish"]);
    let address = web.address;
    let published = AtomicUsize::new(0);
    let expected: Vec<String> = (1..=COUNT).map(|number| number.to_string()).collect();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let agent = agent();
            for number in &expected {
                let url = format!("http://{address}/v1/events?topic=orders&producer=shop&sequence={number}");
                while !agent.post(&url).send(number).is_ok_and(|answer| answer.status() == 200) {}
                published.fetch_add(1, Ordering::Relaxed);
            }
        });
        let reader = scope.spawn(|| read_event_source(&address, "/v1/events?topic=orders", COUNT));
        let wait = |count| {
            wait_for("published events", || (published.load(Ordering::Relaxed) >= count).then_some(()));
        };
        wait(COUNT / 4);
        let leader = cluster.leader();
        cluster.nodes[leader].kill();
        wait(COUNT / 2);
        web.kill_and_restart();
        cluster.nodes[leader].start();
        assert_eq!(reader.join().expect("a reader"), expected);
    });
    assert_eq!(web.bodies("/v1/events?topic=orders"), expected);
}

#[test]
fn event_source_waits_for_a_node() {
    let mut cluster = TestCluster::start(1);
    cluster.publish("1\n");
    let mut web = Web::start(&cluster, &[]);
    cluster.nodes[0].kill();
    let answer = web.send("GET", "/v1/events", &[("Accept", "text/event-stream")], b"");
    assert_eq!(
        (answer.status().as_u16(), &answer.headers()["x-accel-buffering"]),
        (200, &"no".parse().expect("text"))
    );
    let mut lines = BufReader::new(answer.into_body().into_reader()).lines().map_while(Result::ok);
    assert_eq!(lines.next().as_deref(), Some(": waiting for a node"));
    cluster.nodes[0].start();
    let event = lines.find_map(|line| line.strip_prefix("data: ").map(body));
    assert_eq!(event.as_deref(), Some("1"));
    signal_pid(web.child.id(), rustix::process::Signal::TERM);
    assert_eq!(web.child.wait().expect("a child").code(), Some(0));
}

/// Returns the status of its answer, and takes no more.
fn start_reader(web: &Web, query: &str) -> (String, TcpStream) {
    let mut stream = TcpStream::connect(web.address).expect("an open port");
    // Otherwise the system takes megabytes for each of them.
    socket2::SockRef::from(&stream).set_recv_buffer_size(4096).expect("a socket");
    write!(stream, "GET /v1/events?{query} HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("an open stream");
    let mut head = [0; 12];
    stream.read_exact(&mut head).expect("an answer");
    (String::from_utf8_lossy(&head[9..]).into_owned(), stream)
}

#[test]
fn stopping_web_says_how_many_lines_are_stored() {
    let cluster = TestCluster::start(1);
    let mut web = Web::start(&cluster, &["--allow-publish"]);
    let mut upload = TcpStream::connect(web.address).expect("an open port");
    let head = "POST /v1/events?topic=t&lines=true HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked";
    write!(upload, "{head}\r\n\r\n4\r\n1\n2\n\r\n").expect("an open stream");
    wait_for("two events", || (cluster.read(0, "t") == b"1\n2\n").then_some(()));
    signal_pid(web.child.id(), rustix::process::Signal::TERM);
    let mut answer = String::new();
    upload.read_to_string(&mut answer).expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 504") && answer.contains(r#""acknowledged":2"#), "{answer}");
    assert_eq!(web.child.wait().expect("a child").code(), Some(0));
}

#[test]
fn clients_that_take_nothing_delay_no_others() {
    const READERS: usize = 128;
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &["--allow-publish"]);
    let stuck: Vec<_> = (0..READERS).map(|_| start_reader(&web, "follow=true")).collect();
    assert!(stuck.iter().all(|(status, _)| status == "200"));
    let line = "x".repeat(1 << 20) + "\n";
    assert_eq!(web.post("/v1/events?topic=t&lines=true", line.repeat(8)).0, 200);
    let (status, events) = web.get("/v1/events?topic=t");
    assert_eq!((status, events.lines().count()), (200, 8), "{events:.300}");
    assert_eq!(web.get("/v1/events?follow=true").0, 503, "all streams are in use");
    let memory =
        std::fs::read_to_string(format!("/proc/{}/status", web.child.id())).expect("a running process");
    let peak =
        memory.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse().ok());
    assert!(peak < Some(256 << 10), "{peak:?} KiB");
    let more: Vec<_> = (0..100).map(|_| start_reader(&web, "topic=t")).collect();
    assert_eq!(more[99].0, "503", "the last connections are for other requests");
    assert_eq!(web.post("/v1/events?topic=t", "1").0, 200);
    drop((stuck, more));
    wait_for("a free stream", || (web.get("/v1/events?follow=true&count=1").0 == 200).then_some(()));
}

#[test]
fn refused_topic_ends_no_other_request() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let permissions = "[web]\npublish = [\"orders.*\"]\nread = [\"orders.*\"]\n";
    let cluster = super::permissions::start(dir.path(), &["web"], permissions);
    let certificate = dir.path().join("web.pem").display().to_string();
    let web = Web::start(&cluster, &["--allow-publish", "--tls-cert", &certificate]);
    let is_finished = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for _ in 0..10 {
                assert_eq!(web.post("/v1/events?topic=secret", "1").0, 403);
            }
            is_finished.store(true, Ordering::Relaxed);
        });
        while !is_finished.load(Ordering::Relaxed) {
            assert_eq!(web.post("/v1/events?topic=orders.new", "1").0, 200);
        }
    });
    assert_eq!(web.get("/v1/events?topic=secret").0, 403);
}

#[test]
fn lists_refuse_topics_that_the_client_may_not_read() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let cluster = super::permissions::start(dir.path(), &["web"], "[web]\nread = ['orders.*', 'prices']\n");
    let certificate = dir.path().join("web.pem").display().to_string();
    let servers = cluster.servers();
    let web = Web::start(&cluster, &["--tls-cert", &certificate]);
    let readable = ["*", "prices", "orders.new", "orders.*", "orders.n*"];
    let hidden = ["secret", "secret*", "orders*", "prices*"];
    for kind in ["timer", "topic"] {
        for filter in readable.iter().chain(&hidden) {
            let (status, _) = web.get(&format!("/v1/{kind}s?topic={filter}"));
            let list: &[&str] = if kind == "timer" { &[kind, "list", "--topic"] } else { &[kind, "list"] };
            let output = run(&[list, &[filter, "--servers", &servers, "--tls-cert", &certificate]].concat());
            let expected = if hidden.contains(filter) { (403, Some(1)) } else { (200, Some(0)) };
            assert_eq!((status, output.code), expected, "{kind} {filter}: {}", output.stderr);
        }
    }

    assert!(web.get_json("/v1/archive")["warning"].is_string());
    run(&["topic", "keep", "--servers", &servers, "--tls-cert", &certificate])
        .expect_code(0)
        .expect_line("cover only");
    assert_eq!(run(&["topic", "keep", "--servers", &servers]).expect_code(0).stderr, "", "an administrator");
}

#[test]
fn probes_need_no_token() {
    let mut cluster = TestCluster::start(1);
    let token = cluster.path("token");
    std::fs::write(&token, "a-long-and-secret-token").unwrap();
    let web = Web::start(&cluster, &["--token-file", token.to_str().unwrap()]);
    let probe = |path| read(web.send("GET", path, &[("Host", "web.shop.svc")], b"")).0;
    wait_for("a ready web", || (probe("/readyz") == 200).then_some(()));
    assert_eq!(web.get("/v1/status").0, 401);
    cluster.nodes[0].kill();
    wait_for("a web without a leader", || (probe("/readyz") == 503).then_some(()));
    assert_eq!(probe("/livez"), 200);
}
