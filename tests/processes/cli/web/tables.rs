//! Tables over HTTP, and on the page.

use std::assert_matches;
use std::io::{BufRead, BufReader};

use rustix::process::Signal;
use serde_json::{Value, json};
use tercet::Cluster;

use super::protocol::ask_raw;
use super::webdriver::Browser;
use super::{Web, read};
use crate::cluster::{TestCluster, run, signal_pid, wait_for};

const ROW: &str = "/v1/tables/t/k";
const EVENT_SOURCE: (&str, &str) = ("Accept", "text/event-stream");
const MARKUP: &str = "<img/src='/x'/onerror=\"document.title='ran'\">";

fn start() -> (TestCluster, Web) {
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &["--allow-publish"]);
    (cluster, web)
}

fn encode(bytes: &[u8]) -> String {
    bytes.iter().flat_map(|byte| format!("%{byte:02x}").into_bytes()).map(char::from).collect()
}

fn parse(line: &str) -> Value {
    serde_json::from_str(line).unwrap_or_else(|_| panic!("no JSON: {line}"))
}

/// Rows with the keys `00000`, `00001` and so on.
fn fill(cluster: &TestCluster, table: &str, rows: usize, value: &str) {
    let mut publisher =
        Cluster::new(&cluster.servers()).expect("addresses").publisher(table).expect("a leader");
    for row in 0..rows {
        publisher.put(table, format!("{row:05}"), value).expect("a valid row");
    }
    publisher.flush().expect("a leader");
}

impl Web {
    /// Status, `ETag` and body.
    fn ask(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> (u16, String, String) {
        let answer = self.send(method, path, headers, body.as_bytes());
        let tag = answer.headers().get("etag").map_or("", |tag| tag.to_str().expect("text")).to_owned();
        let (status, text) = read(answer);
        (status, tag, text)
    }

    /// Returns the row's `ETag`.
    fn put(&self, path: &str, value: &str) -> String {
        let (status, tag, text) = self.ask("PUT", path, &[], value);
        assert_eq!((status, &tag), (200, &format!("\"{}\"", parse(&text)["offset"])), "{path}: {text}");
        tag
    }

    fn rows(&self, path: &str) -> Vec<Value> {
        let (status, text) = self.get(path);
        assert_eq!(status, 200, "{text}");
        text.lines().map(parse).collect()
    }

    fn follow(&self, path: &str, headers: &[(&str, &str)]) -> impl Iterator<Item = String> + use<> {
        let answer = self.send("GET", path, headers, b"");
        assert_eq!(answer.status(), 200);
        BufReader::new(answer.into_body().into_reader()).lines().map_while(Result::ok)
    }
}

/// The next changes of lines or of an `EventSource`, such as `put k`.
fn take_changes(lines: &mut impl Iterator<Item = String>, count: usize) -> Vec<String> {
    let changes = lines.filter_map(|line| Some(parse(&line[line.find('{')?..])));
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    changes
        .take(count)
        .map(|it| format!("{} {}", text(&it["change"]), text(&it["key"])).trim().to_owned())
        .collect()
}

#[test]
fn row_is_put_read_and_deleted() {
    let (_cluster, web) = start();
    assert_eq!((web.get(ROW).0, web.get("/v1/tables/t")), (404, (200, String::new())));
    let tag = web.put(ROW, MARKUP);
    assert_eq!(web.ask("GET", ROW, &[], ""), (200, tag.clone(), MARKUP.to_owned()));
    let answer = web.send("GET", ROW, &[("Accept", "text/html")], b"");
    let headers = ["content-type", "x-content-type-options"].map(|name| &answer.headers()[name]);
    assert_eq!(headers, ["application/octet-stream", "nosniff"]);
    for (method, header, status) in [("HEAD", "", 200), ("GET", "If-None-Match: *\r\n", 304)] {
        let answer = ask_raw(&web, &format!("{method} {ROW} HTTP/1.0\r\n{header}\r\n"));
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{answer}");
        assert!(answer.contains(&format!("ETag: {tag}\r\n")) && answer.ends_with("\r\n\r\n"), "{answer}");
    }
    let table = &web.get_json("/v1/tables")["tables"][0];
    assert_eq!((&table["name"], &table["rows"]), (&json!("t"), &json!(1)));
    web.put(ROW, "");
    assert_eq!(web.get(ROW), (200, String::new()));
    assert_eq!(
        [web.ask("DELETE", ROW, &[], "").0, web.get(ROW).0, web.ask("DELETE", ROW, &[], "").0],
        [200, 404, 200]
    );
}

#[test]
fn conditions_follow_the_rfc() {
    let (_cluster, web) = start();
    // `If-Match` and `If-None-Match`, where N is the row's offset. Then GET, PUT and DELETE with a row, and without one.
    for (if_match, if_none_match, expected) in [
        (r#""N""#, "", [200, 200, 200, 404, 412, 412]),
        (r#""0""#, "", [412, 412, 412, 404, 412, 412]),
        (r#"W/"N""#, "", [412, 412, 412, 404, 412, 412]),
        (r#""999999", "x", "N""#, "", [200, 200, 200, 404, 412, 412]),
        ("*", "", [200, 200, 200, 404, 412, 412]),
        ("", "*", [304, 412, 412, 404, 201, 200]),
        ("", r#""999999", W/"N""#, [304, 412, 412, 404, 201, 200]),
        ("", r#""999999""#, [200, 200, 200, 404, 201, 200]),
        (r#""N""#, r#""N""#, [304, 412, 412, 404, 412, 412]),
        (r#""999999""#, "*", [412, 412, 412, 404, 412, 412]),
        ("N", "", [400; 6]),
    ] {
        for (at, expected) in expected.into_iter().enumerate() {
            let method = ["GET", "PUT", "DELETE"][at % 3];
            let offset = web.put(ROW, "old").replace('"', "");
            let before = (at < 3).then_some("old");
            if before.is_none() {
                web.ask("DELETE", ROW, &[], "");
            }
            let values = [if_match, if_none_match].map(|value| value.replace('N', &offset));
            let headers = [("If-Match", &*values[0]), ("If-None-Match", &*values[1])];
            let headers = Vec::from_iter(headers.into_iter().filter(|(_, value)| !value.is_empty()));
            let (status, _, text) = web.ask(method, ROW, &headers, "new");
            assert_eq!(status, expected, "{method} {headers:?} with {before:?}: {text}");
            let after =
                if method == "GET" || status > 201 { before } else { (method == "PUT").then_some("new") };
            let (status, text) = web.get(ROW);
            assert_eq!((status == 200).then_some(&*text), after, "{method} {headers:?} with {before:?}");
        }
    }
}

#[test]
fn parallel_clients_lose_no_addition() {
    let (_cluster, web) = start();
    web.put(ROW, "0");
    let add = |other_tags: &str| {
        let (_, tag, count) = web.ask("GET", ROW, &[], "");
        let next = count.parse::<u32>().expect("a number") + 1;
        let (status, _, text) = web.ask("PUT", ROW, &[("If-Match", &(tag + other_tags))], &next.to_string());
        assert!([200, 412].contains(&status), "{text}");
        usize::from(status == 200)
    };
    let added: usize = std::thread::scope(|scope| {
        let clients = ["", "", ", \"0\"", ", \"0\""]
            .map(|tags| scope.spawn(move || (0..25).map(|_| add(tags)).sum::<usize>()));
        clients.into_iter().map(|client| client.join().expect("no panic")).sum()
    });
    assert!(added > 0);
    assert_eq!(web.get(ROW).1, added.to_string());
}

#[test]
fn any_bytes_are_a_key() {
    let (_cluster, web) = start();
    let long = [b'x'; 1024];
    let keys: [&[u8]; 9] =
        [b"\0", b"%41", b".", b"..", MARKUP.as_bytes(), b"a +b?#&=", b"a//b/", &long, b"\xff"];
    for key in keys {
        let encoded = encode(key);
        web.put(&format!("/v1/tables/a%2Fb/{encoded}"), &encoded);
        assert_eq!(web.get(&format!("/v1/tables/a%2Fb?key={encoded}")), (200, encoded.clone()));
        let row = &web.rows(&format!("/v1/tables?table=a/b&prefix={encoded}"))[0];
        assert_eq!((row["key"].as_str(), row["value"].as_str()), (str::from_utf8(key).ok(), Some(&*encoded)));
    }
    assert_eq!(web.get("/v1/tables/a%2Fb/a//b/").1, encode(b"a//b/"));
    assert_eq!(web.get("/v1/tables/a%2Fb/a%20+b%3F%23&=").1, encode(b"a +b?#&="));
    let rows = web.rows("/v1/tables/a%2Fb");
    assert_eq!((rows.len(), &rows[8]["key_base64"]), (9, &json!("/w==")));
}

#[test]
fn bad_requests_store_no_row() {
    let (cluster, web) = start();
    let long = "x".repeat(1025);
    for (method, path, expected, part) in [
        ("PUT", "t/", 400, "bad key: it has 0 bytes; use 1 to 1024"),
        ("PUT", &format!("t/{long}"), 400, "bad key: it has 1025 bytes"),
        ("PUT", "t", 405, "add a key"),
        ("DELETE", "t?prefix=a", 405, "add a key"),
        ("PUT", "t/100%", 400, "write % as %25"),
        ("PUT", "t*/k", 400, "bad table name 't*'"),
        ("PUT", "/k", 400, "bad table name ''"),
        ("PUT", "t/k?key=other", 400, "'key' is unknown here"),
        ("GET", "t*?follow=true&from=1", 400, "bad table name 't*'"),
        ("GET", &format!("t?prefix={long}"), 400, "bad prefix: it has 1025 bytes"),
        ("GET", &format!("t?after={long}"), 400, "bad after: it has 1025 bytes"),
        ("GET", "t?count=0", 400, "use a number from 1"),
        ("GET", "t?count=1&follow=true", 400, "remove count"),
        ("GET", "t?from=1", 400, "add follow=true"),
        ("GET", "t?follow=true&from=earliest", 400, "deleted changes would be missing"),
    ] {
        let (status, _, text) = web.ask(method, &format!("/v1/tables/{path}"), &[], "1");
        assert!(
            status == expected && text.contains(part) && text.lines().count() == 1,
            "{path}: {status} {text}"
        );
    }
    assert_eq!(web.send("POST", ROW, &[], b"1").headers()["allow"], "GET, HEAD, PUT, DELETE");
    assert_eq!(web.ask("PUT", ROW, &[], &"x".repeat((1 << 20) + 1)).0, 413);
    assert_eq!(web.ask("PUT", ROW, &[("Content-Range", "bytes 0-0/2")], "1").0, 400);
    assert_eq!(web.ask("PUT", ROW, &[("Idempotency-Key", "a")], "1").0, 400);
    assert!(ask_raw(&web, &format!("PUT {ROW} HTTP/1.0\r\n\r\nvalue")).starts_with("HTTP/1.1 411 "));
    let origin = ("Origin", "https://shop.example.com");
    let read_only = Web::start(&cluster, &["--allow-origin", origin.1]);
    let preflight = read_only.send("OPTIONS", ROW, &[origin], b"");
    let allowed =
        |what: &str| preflight.headers()[format!("access-control-allow-{what}")].to_str().expect("text");
    assert!(allowed("headers").contains("If-Match, If-None-Match"));
    for method in ["PUT", "DELETE"] {
        assert!(allowed("methods").contains(method));
        assert_eq!(
            [web.ask(method, ROW, &[origin], "1").0, read_only.ask(method, ROW, &[], "1").0],
            [403; 2]
        );
    }
    assert_eq!(cluster.read(0, "*"), b"");
}

#[test]
fn permissions_apply_to_each_table() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let permissions = "[web]\npublish = [\"t\", \"inbox\"]\nread = [\"t\"]\n";
    let cluster = crate::cli::permissions::start(dir.path(), &["web"], permissions);
    let certificate = dir.path().join("web.pem").display().to_string();
    let web = Web::start(&cluster, &["--allow-publish", "--tls-cert", &certificate]);
    web.put("/v1/tables/inbox/k", "1");
    for (method, path, header) in [
        ("GET", "inbox/k", None),
        ("GET", "inbox", None),
        ("GET", "inbox?follow=true&from=1", None),
        ("GET", "inbox", Some(EVENT_SOURCE)),
        ("PUT", "inbox/new", Some(("If-None-Match", "*"))),
        ("PUT", "secret/k", None),
        ("DELETE", "secret/k", None),
    ] {
        let (status, _, text) = web.ask(method, &format!("/v1/tables/{path}"), header.as_slice(), "2");
        assert!(status == 403 && text.lines().count() == 1, "{method} {path}: {status} {text}");
    }
    web.put(ROW, "3");
    assert_eq!(web.get_json("/v1/tables")["tables"].as_array().map(Vec::len), Some(1));
    assert_eq!(cluster.read(0, "*"), b"1\n3\n");
}

#[test]
fn large_table_is_read_whole_or_in_pages() {
    let (cluster, web) = start();
    fill(&cluster, "t", 30, &"x".repeat(100_000));
    let all = web.rows("/v1/tables/t");
    assert_eq!(all.len(), 30);
    let mut paged: Vec<Value> = Vec::new();
    for page in 1.. {
        let after = paged.last().and_then(|row| row["key"].as_str()).unwrap_or_default();
        let answer = web.send("GET", &format!("/v1/tables/t?count=1000&after={after}"), &[], b"");
        let has_more = answer.headers()["tercet-has-more"] == "true";
        paged.extend(read(answer).1.lines().map(parse));
        assert!(page < 30 && (has_more || page > 1));
        if !has_more {
            break;
        }
    }
    assert!(paged == all);
    assert!(web.rows("/v1/tables/t?prefix=0001&after=00012&count=2") == all[13..15]);
    assert_eq!(
        take_changes(&mut web.follow("/v1/tables/t?follow=true", &[]), 31)[29..],
        ["put 00029", "caught_up"]
    );
}

#[test]
fn stream_has_rows_a_mark_and_changes() {
    let (cluster, web) = start();
    for key in ["a2", "a1", "b"] {
        web.put(&format!("/v1/tables/t/{key}"), "1");
    }
    let mut lines = web.follow("/v1/tables/t?prefix=a&follow=true", &[]);
    assert_eq!(take_changes(&mut lines, 3), ["put a1", "put a2", "caught_up"]);
    cluster.publish("no row\n");
    web.put("/v1/tables/t/b", "2");
    web.ask("DELETE", "/v1/tables/t/a1", &[], "");
    assert_eq!(take_changes(&mut lines, 1), ["delete a1"]);
    signal_pid(web.child.id(), Signal::TERM);
    let error = parse(&lines.next().expect("the reason"));
    let from = error["error"].as_str().and_then(|text| text.split_once("continue with ")).expect("advice").1;
    let web = Web::start(&cluster, &["--allow-publish"]);
    web.put("/v1/tables/t/a3", "1");
    let mut lines = web.follow(&format!("/v1/tables/t?prefix=a&follow=true&{from}"), &[]);
    assert_eq!(take_changes(&mut lines, 1), ["put a3"]);
}

#[test]
fn event_source_continues_or_gets_all_rows() {
    let (mut cluster, web) = start();
    web.put("/v1/tables/t/a", "1");
    let mut lines = web.follow("/v1/tables/t", &[EVENT_SOURCE]);
    assert_eq!(lines.next().as_deref(), Some("id: 0"));
    assert_eq!(take_changes(&mut lines, 3), ["reset", "put a", "caught_up"]);
    let id = lines.find_map(|line| line.strip_prefix("id: ").map(str::to_owned)).expect("a position");
    web.put("/v1/tables/t/b", "1");
    let resume = |id: &str| web.follow("/v1/tables/t", &[EVENT_SOURCE, ("Last-Event-ID", id)]);
    assert_eq!(take_changes(&mut resume(&id), 1), ["put b"]);
    let all = ["reset", "put a", "put b", "caught_up"];
    assert_eq!(take_changes(&mut resume("1f:1"), 4), all, "a position of another cluster");
    cluster.nodes[0].kill();
    let mut lines = resume("0");
    assert_eq!(lines.next().as_deref(), Some(": waiting for a node"));
    cluster.nodes[0].start();
    assert_eq!(take_changes(&mut lines, 4), all);
}

#[test]
fn deleted_changes_leave_no_gap() {
    let cluster = TestCluster::start_with(1, |settings| settings.log.retention_age_ns = Some(1_000_000_000));
    let web = Web::start(&cluster, &["--allow-publish"]);
    web.put(ROW, "1");
    cluster.nodes[0].wait_log("deleted the events 1 to 1");
    // The node can still serve the event for a moment.
    wait_for("410", || {
        let answer = web.send("GET", "/v1/tables/t?follow=true&from=1", &[], b"");
        if answer.status() == 410 {
            assert!(answer.into_body().read_to_string().unwrap().contains("forget all rows"));
            return Some(());
        }
        let mut lines = BufReader::new(answer.into_body().into_reader()).lines().map_while(Result::ok);
        assert_eq!(take_changes(&mut lines, 1), ["put k"]);
        None
    });
    let mut lines = web.follow("/v1/tables/t", &[EVENT_SOURCE, ("Last-Event-ID", "1")]);
    assert_eq!(take_changes(&mut lines, 3), ["reset", "put k", "caught_up"]);
}

#[test]
fn page_shows_rows_as_text() {
    let browser = Browser::start();
    let (cluster, web) = start();
    fill(&cluster, "..", 450, "v");
    let mut table = Cluster::new(&cluster.servers()).expect("addresses").table(MARKUP).expect("a name");
    for key in [&b"a/%41 \0"[..], b"\xff\xfe", MARKUP.as_bytes()] {
        table.put(key, "<script>alert(1)</script>").expect("a leader");
    }
    browser.open(&web.url("/#tables"));
    browser.wait_for_text(&[MARKUP, "450", "2 of 2 tables"]);
    browser.click("main[@id='tables']//a", "<img");
    browser.wait_for_text(&[
        &format!("Table {MARKUP}"),
        "a/%41 \\x00",
        "\\xff\\xfe",
        "<script>alert(1)",
        "3 rows",
    ]);
    let links =
        browser.run("return [...document.querySelectorAll('#rows [download]')].map(link => link.search)");
    let values = links
        .as_array()
        .expect("a list")
        .iter()
        .map(|query| web.get(&format!("/v1/tables{}", query.as_str().expect("text"))).0);
    assert_eq!(Vec::from_iter(values), [200; 3]);
    assert_eq!(browser.run("return document.querySelectorAll('img, body script').length"), 0);

    browser.open(&web.url("/#table?name=.."));
    browser.wait_for_text(&["00199", "page 1, 200 rows"]);
    for (button, parts) in [
        ("Next rows", ["00200", "page 2, 200 rows"]),
        ("Next rows", ["00449", "page 3, 50 rows"]),
        ("Previous rows", ["00399", "page 2, 200 rows"]),
    ] {
        browser.click("a", button);
        browser.wait_for_text(&parts);
    }
    browser.run("const input = document.querySelector('#table input[type=search]'); input.value = '0001'; input.dispatchEvent(new Event('input', { bubbles: true }))");
    browser.wait_for_text(&["00019", "10 rows"]);
    assert_eq!(browser.log("browser"), Vec::<String>::new(), "errors and violations of the security policy");
}

#[test]
fn lines_become_rows() {
    let (_cluster, web) = start();
    let post = |more: &str| {
        let path = format!("/v1/events?topic=t&lines=true&key=k&skip_bad_keys=true&sequence=1&{more}");
        let (status, _, text) = web.ask("POST", &path, &[], "{\"k\":1}\n{}\n{\"k\":1}\n");
        (status, parse(&text))
    };
    assert_eq!(post("producer=a").0, 200);
    let (status, answer) = post("producer=a&rows=true");
    assert!(status == 409 && answer.to_string().contains("for another event"), "{status} {answer}");
    let (_, answer) = post("producer=b&rows=true");
    assert_eq!([&answer["keys"], &answer["skipped"]], [1, 1]);
    assert_eq!(web.rows("/v1/tables/t").len(), 1);
}

#[test]
fn page_shows_full_tables_first() {
    let cluster = TestCluster::start_with(1, |settings| settings.tables.bytes_max = 2048);
    let web = Web::start(&cluster, &["--allow-publish"]);
    let browser = Browser::start();
    web.put(ROW, &"x".repeat(2000));
    let state = Cluster::new(&cluster.servers()).and_then(|client| client.table("t")).expect("a name");
    let _consumer = state.consumer("sums", tercet::StartAt::Latest, &["orders"]).expect("a leader");
    browser.open(&web.url("/#tables"));
    browser.wait_for_text(&["the tables are full", "State of", "sums", "in use (tables.bytes_max)"]);
    let header =
        browser.run("const it = document.querySelector('#state'); return it.className + ' ' + it.innerText");
    let header = header.as_str().expect("a text");
    assert!(header.starts_with("bad the tables are full") && !header.contains("accepts events"), "{header}");
}

/// `.ci/deep` runs this module, because it waits for timeouts.
mod deep {
    use super::{ROW, Signal, TestCluster, Web, start, wait_for};

    #[test]
    fn full_tables_refuse_only_puts() {
        let cluster = TestCluster::start_with(1, |settings| settings.tables.bytes_max = 1 << 20);
        let web = Web::start(&cluster, &["--allow-publish"]);
        web.put(ROW, &"x".repeat(1 << 20));
        let put = |key: u32| web.ask("PUT", &format!("/v1/tables/t/{key}"), &[], "1");
        let (status, _, text) = (0..1000).map(put).find(|(status, ..)| *status != 200).expect("a refusal");
        assert!(status == 507 && text.contains("tables.bytes_max"), "{status} {text}");
        assert_eq!(web.ask("DELETE", ROW, &[], "").0, 200);
        wait_for("space", || (put(1000).0 == 200).then_some(()));
    }

    #[test]
    fn put_without_an_answer_is_unknown() {
        let (cluster, web) = start();
        let tag = web.put(ROW, "1");
        cluster.nodes[0].signal(Signal::STOP);
        let (status, _, text) = web.ask("PUT", ROW, &[("If-Match", &tag)], "2");
        cluster.nodes[0].signal(Signal::CONT);
        assert!(status == 504 && text.contains("may be stored or not"), "{status} {text}");
    }
}

#[test]
fn rows_and_events_take_times() {
    let (_cluster, web) = start();
    web.put("/v1/tables/t/k?expire=1h", "v");
    let left = web.send("GET", ROW, &[], b"").headers()["tercet-expires-in-ms"].clone();
    assert_matches!(left.to_str().map(str::parse), Ok(Ok(1..=3_600_000_u64)), "{left:?}");
    for query in ["after=1h&name=a", "at=2001-01-01T00:00:00Z&producer=p&sequence=1"].repeat(2) {
        assert_eq!(web.post(&format!("/v1/events?topic=due&{query}"), &query[..2]).0, 200);
    }
    wait_for("the event", || (web.bodies("/v1/events?topic=due") == ["at"]).then_some(()));
    for query in ["after=-1s", "after=1s&at=@1", "name=a", "after=1s&name=a&lines=true", "expire=1s"] {
        assert_eq!(web.post(&format!("/v1/events?topic=due&{query}"), "x").0, 400, "{query}");
    }
    let timers = web.get_json("/v1/timers?topic=d*")["timers"].clone();
    assert_eq!((timers.as_array().map(Vec::len), &timers[0]["name"]), (Some(1), &json!("a")));
    let cancel = |headers: &[(&str, &str)]| web.ask("DELETE", "/v1/timers?topic=due&name=a", headers, "").0;
    let tag = format!("\"{}\"", timers[0]["offset"]);
    assert_eq!([cancel(&[("If-Match", "\"99\"")]), cancel(&[("If-None-Match", &tag)])], [412, 412]);
    assert_eq!([cancel(&[("If-Match", &tag)]), cancel(&[])], [200, 404]);
    let (_, _, answer) = web.ask("POST", "/v1/events?topic=due&after=1h&name=a", &[("If-Match", &tag)], "");
    assert!(answer.contains("can't check If-Match"), "{answer}");
}

#[test]
fn tag_of_another_cluster_is_refused() {
    let (mut cluster, mut web) = start();
    let row_in = |id: &str| format!("{ROW}?cluster_id={id}");
    let restart_with_id = |web: &mut Web, cluster: &TestCluster| {
        web.arguments[1] = format!("{}@{}", cluster.id(), cluster.servers());
        web.kill_and_restart();
    };
    let old_id = cluster.id();
    assert_eq!(web.ask("PUT", &row_in(&old_id), &[], "").0, 400, "the gateway accepts any cluster");
    restart_with_id(&mut web, &cluster);
    web.ask("PUT", ROW, &[], "100");
    let backup = cluster.path("backup").display().to_string();
    run(&["backup", "--servers", &cluster.servers(), "--output", &backup]).expect_code(0);
    let (_, tag, _) = web.ask("PUT", &row_in(&old_id), &[], "1000");

    cluster.restore(&backup);
    assert_eq!(web.post(&format!("/v1/events?topic=e&cluster_id={old_id}"), "").0, 403);
    restart_with_id(&mut web, &cluster);
    let new_tag = web.ask("PUT", ROW, &[], "5").1;

    let delete = |id: &str| web.ask("DELETE", &row_in(id), &[("If-Match", &tag)], "");
    let (status, _, error) = delete(&old_id);
    assert_eq!(status, 403, "{error}");
    assert!(error.contains(&format!("serves cluster {}", cluster.id())), "{error}");
    assert_eq!(delete("").0, 400);
    assert_eq!(web.get(&format!("/v1/events?from=2&cluster_id={old_id}")).0, 403);
    assert_eq!(web.get(ROW).1, "5");
    assert_eq!(delete(&cluster.id()).0, 412, "the old version is not used again");
    assert_eq!(web.ask("DELETE", &row_in(&cluster.id()), &[("If-Match", &new_tag)], "").0, 200);
}
