//! `tercet transaction` and `POST /v1/transactions` give the same results.

use serde_json::{Value, json};
use tercet::StartAt;
use tercet::base::limits::{CONDITIONS_MAX, EVENT_BODY_BYTES_MAX, WRITES_MAX};

use super::warnings::copied_row;
use super::{Web, read};
use crate::cli::permissions;
use crate::cli::tables::{client, printed, table};
use crate::cluster::{CommandOutput, LIMIT, TestCluster, run, run_with, use_certificate, wait_for};
use crate::files::code_block;

const PATH: &str = "/v1/transactions";
const REUSED: &str = "belongs to another event, at offset";

struct Doors {
    web: Web,
    cluster: TestCluster,
}

impl Doors {
    fn open(cluster: TestCluster) -> Self {
        Self { web: Web::start(&cluster, &["--allow-publish"]), cluster }
    }

    fn run(&self, input: &str, flags: &[&str]) -> CommandOutput {
        let command = ["transaction", "--timeout", "60s", "--servers", &self.cluster.servers()];
        run_with(&[&command, flags].concat(), input.as_bytes())
    }

    /// Both doors refuse the input with this text.
    #[track_caller]
    fn refuse(&self, input: &str, code: i32, status: u16, part: &str) {
        assert_eq!(self.run(input, &[]).expect_code(code).expect_line(part).text(), "");
        let (found, answer) = self.web.post(PATH, input);
        assert!(
            found == status && answer["error"].as_str().is_some_and(|it| it.contains(part)),
            "{found} {answer}"
        );
    }

    /// Both doors accept the input, and return the same warning, which can be empty.
    #[track_caller]
    fn repeat(&self, input: &str, offset: u64) -> String {
        let expected = json!({ "offset": offset, "is_duplicate": true });
        let output = self.run(input, &["--json"]).expect_code(0);
        assert_eq!(output.json(), expected);
        let (status, mut answer) = self.web.post(PATH, input);
        let warning = answer.as_object_mut().expect("an object").remove("warning").unwrap_or_default();
        let warning = warning.as_str().unwrap_or_default();
        assert_eq!((status, answer), (200, expected));
        assert!(output.stderr.contains(warning), "{}", output.stderr);
        warning.to_owned()
    }
}

fn send(topic: &str, body: &str) -> Value {
    json!({ "send": { "topic": topic, "body": body } })
}

fn with_id(events: &[Value]) -> String {
    json!({ "id": "o17", "events": events }).to_string()
}

/// The text from the first `{` to the last `}`.
fn find_object(text: &str) -> &str {
    &text[text.find('{').expect("a start")..=text.rfind('}').expect("an end")]
}

#[test]
fn documented_transactions_work() {
    let doors = Doors::open(TestCluster::start(1));
    let script = code_block("docs/TRANSACTIONS.md", "account.sh");
    let input = find_object(&script);
    assert_eq!(doors.run(input, &[]).expect_code(0).text(), "1\n");
    assert_eq!(doors.run(input, &[]).expect_code(0).expect_line("duplicate").text(), "1\n");
    doors.refuse(&input.replace("100", "200"), 2, 422, REUSED);
    doors.refuse(&input.replace("open-bob", "new"), 1, 412, "conflict");

    let request = code_block("docs/HTTP.md", "transaction");
    assert_eq!(
        doors.web.post(PATH, find_object(&request)),
        (200, json!({ "offset": 3, "is_duplicate": false }))
    );
    assert_eq!(printed(&doors.cluster, "put carts alice book"), "5\n");
    let help = run(&["transaction", "--help"]).expect_code(0).text();
    doors.refuse(find_object(&help), 1, 412, "conflict");
    let input = find_object(&help).replace("12", "4");
    assert_eq!(doors.run(&input, &[]).expect_code(0).text(), "6\n");
    assert_eq!(doors.repeat(&input, 6), "");
    assert_eq!(printed(&doors.cluster, "list accounts"), "alice\t80\t8\nbob\t100\t2\n");
    table(&doors.cluster, "get carts alice").expect_code(1);
}

#[test]
fn each_field_is_stored() {
    let doors = Doors::open(TestCluster::start(1));
    let input = with_id(&[
        json!({ "send": { "topic": "t", "body_base64": "/w==", "key": "k", "priority": 7, "timestamp_unix_ns": 42,
            "attributes": [["trace", { "text": "t1" }]] } }),
        json!({ "put": { "table": "rows", "key_base64": "/w==", "value_base64": "AA==", "expire": "1h" } }),
        json!({ "send": { "topic": "due", "body": "cancelled", "after": "1h", "name": "a" } }),
        json!({ "send": { "topic": "due", "body": "waits", "at": "2099-01-01T00:00:00Z" } }),
    ]);
    assert_eq!(doors.web.post(PATH, &input).0, 200);
    let cancel = json!({ "cancel": { "topic": "due", "name_base64": "YQ==" } });
    assert_eq!(doors.web.post(PATH, json!({ "events": [cancel] }).to_string()).0, 200);
    assert_eq!(doors.repeat(&input, 1), "");

    let client = client(&doors.cluster);
    let mut subscriber = client.subscribe(StartAt::Earliest, "t").expect("a node");
    let event = subscriber.next(LIMIT).expect("a node").expect("an event");
    assert_eq!((event.body, event.priority, event.timestamp_unix_ns), (&b"\xff"[..], 7, 42));
    let attributes = Vec::from_iter(event.attributes());
    assert!(attributes.contains(&("key", b"k")) && attributes.contains(&("trace", b"t1")), "{attributes:?}");
    let row = client.table("rows").expect("a name").get(b"\xff").expect("a leader").expect("a row");
    assert!(row.value == b"\0" && row.expiry.is_some(), "{row:?}");
    let timers = client.timers().list("due", 9).expect("a leader");
    assert_eq!(Vec::from_iter(timers.into_iter().map(|timer| timer.body)), [b"waits"]);
}

#[test]
fn bad_input_stores_nothing() {
    let doors = Doors::open(TestCluster::start(1));
    let good = send("t", "a");
    let condition = json!({ "table": "rows", "key": "k", "offset": null });
    let with_fields = |fields: &str| format!(r#"{{{fields},"events":[{good}]}}"#);
    let with_condition = |rest: &str| with_fields(&format!(r#""require":[{{"table":"t","key":"k"{rest}}}]"#));
    let with_write = |write: &str| format!(r#"{{"events":[{good},{write}]}}"#);
    let with_event = |rest: &str| with_write(&format!(r#"{{"send":{{"topic":"t","body":"b",{rest}}}}}"#));
    for (input, part) in [
        ("[]".to_owned(), "use one JSON object"),
        ("{}".to_owned(), "missing field `events`"),
        (with_id(&[]), "transaction"),
        (with_fields(r#""id":"a""#).repeat(2), "trailing characters"),
        (with_fields(r#""id":"""#), "`id` has 0 bytes"),
        (with_fields(r#""id":null"#), "invalid type: null"),
        (with_event(r#""after":null"#), "invalid type: null"),
        (with_write(r#"{"put":{"table":"t","key":"k","value":"","expire":null}}"#), "invalid type: null"),
        (with_fields(r#""requires":[]"#), "unknown field `requires`"),
        (with_fields(r#""require":null"#), "a list in `require`"),
        (with_fields(&format!(r#""require":[{condition}],"require":[]"#)), "duplicate field `require`"),
        (with_condition(""), "missing field `offset`"),
        (with_condition(r#","offset":null,"value":"1""#), "unknown field `value`"),
        (with_condition(r#","offset":1,"offset":null"#), "duplicate field `offset`"),
        (with_write(r#"{"put":{"table":"t","key":"k","value":"","if_offset":1}}"#), "field `if_offset`"),
        (with_write(r#"{"delete":{"table":"t","key":"k","offset":1}}"#), "unknown field `offset`"),
        (with_write(r#"{"cancel":{"topic":"t","name":"k","offset":1}}"#), "unknown field `offset`"),
        (with_write(r#"{"delete":{"table":"t","key":"k"},"require":[]}"#), "unknown field `require`"),
        (with_write(r#"{"delete":{"table":"t"},"cancel":{"topic":"t"}}"#), "events[1]: it needs exactly one"),
        (with_write(r#"{"put":{"table":"t","key":"k"}}"#), "either `value` or"),
        (with_write(r#"{"delete":{"table":"t","key":""}}"#), "bad key"),
        (with_event(r#""expire":"1s""#), "unknown field `expire`"),
        (with_event(r#""name":"n""#), "add `after` or `at`"),
        (with_event(r#""after":"soon""#), "bad `after`"),
        (with_event(r#""after":"1s","at":"@1""#), "exclude each other"),
        (with_event(r#""key":"a","attributes":[["key",{"text":"b"}]]"#), "remove one"),
        (with_event(r#""attributes":[["tercet.id",{"text":"b"}]]"#), "use the field `id`"),
    ] {
        doors.refuse(&input, 2, 400, part);
    }
    let sized = |conditions: usize, events: usize| {
        json!({ "require": vec![&condition; conditions], "events": vec![&good; events] }).to_string()
    };
    doors.refuse(&sized(CONDITIONS_MAX + 1, 1), 2, 400, &format!("the limit is {CONDITIONS_MAX}"));
    doors.refuse(&sized(0, 1999), 2, 400, &format!("1999 items, but the limit is {WRITES_MAX}"));
    let large = send("t", &"x".repeat(EVENT_BODY_BYTES_MAX * 2 / 3));
    doors.refuse(&with_id(&[large.clone(), large]), 2, 413, "bytes");
    doors.run("", &["--input", "/dev/zero"]).expect_code(2).expect_line("is larger than");
    assert_eq!(doors.run(&sized(CONDITIONS_MAX, WRITES_MAX), &[]).expect_code(0).text(), "1\n");
}

#[test]
fn duplicate_is_compared_with_each_write() {
    let doors = Doors::open(TestCluster::start(1));
    let order = send("orders", "a");
    let put = json!({ "put": { "table": "t", "key": "k", "value": "" } });
    let input = with_id(&[order.clone(), put.clone()]);
    assert_eq!(doors.web.post(PATH, &input).0, 200);
    let longer = with_id(&[order.clone(), put, send("next", "b")]);
    doors.refuse(&longer, 2, 422, REUSED);
    for other in [
        json!({ "put": { "table": "t", "key": "other", "value": "" } }),
        json!({ "put": { "table": "other", "key": "k", "value": "" } }),
        json!({ "put": { "table": "t", "key": "k", "value": "", "expire": "1h" } }),
        json!({ "delete": { "table": "t", "key": "k" } }),
        json!({ "send": { "topic": "t", "key": "k", "body": "" } }),
    ] {
        doors.refuse(&with_id(&[order.clone(), other]), 2, 422, REUSED);
    }
    doors.refuse(&with_id(&[order]), 2, 422, REUSED);
    assert_eq!(doors.repeat(&input, 1), "");
}

#[test]
fn route_ignores_no_flag_or_header() {
    let doors = Doors::open(TestCluster::start(1));
    let input = with_id(&[send("t", "a")]);
    let post = |header, input: &str| read(doors.web.send("POST", PATH, &[header], input.as_bytes())).0;
    assert_eq!(Web::start(&doors.cluster, &[]).post(PATH, &input).0, 403);
    assert_eq!(post(("Sec-Fetch-Site", "cross-site"), &input), 403);
    for header in [("If-Match", "\"1\""), ("If-None-Match", "*"), ("Idempotency-Key", "other")] {
        assert_eq!(post(header, &input), 400, "{header:?}");
    }
    assert_eq!(doors.web.post(&format!("{PATH}?id=1"), &input).0, 400);
    assert_eq!(doors.web.get(PATH).0, 405);
    assert_eq!(doors.cluster.read(0, "*"), b"");
    assert_eq!(post(("Idempotency-Key", "o17"), &json!({ "events": [send("t", "a")] }).to_string()), 200);
    assert_eq!(doors.repeat(&input, 1), "");
}

#[test]
fn name_of_a_timer_is_not_its_key() {
    let doors = Doors::open(TestCluster::start(1));
    let delayed = |field: &str, value: &str| {
        with_id(&[json!({ "send": { "topic": "due", "body": "", "after": "1h", field: value } })])
    };
    doors.run(&delayed("key", "~a"), &[]).expect_code(0);
    assert_eq!(doors.repeat(&delayed("key", "~a"), 1), "");
    doors.refuse(&delayed("key", "~b"), 2, 422, REUSED);
    doors.refuse(&delayed("name", "~a"), 2, 422, REUSED);
    doors.run(&delayed("name", "~a").replace("o17", "o18"), &[]).expect_code(0);
    doors.refuse(&delayed("body", "").replace("o17", "o18"), 2, 422, REUSED);

    let servers = doors.cluster.servers();
    let publish = |option: &str| {
        let command = format!("publish --servers {servers} --topic due --after 1h --id id {option}");
        run_with(&Vec::from_iter(command.split(' ')), b"{\"id\":\"a\"}\n")
    };
    publish("--key id").expect_code(0);
    publish("--key id").expect_code(0);
    publish("--name a").expect_code(2);
}

#[test]
fn conditions_work_after_a_restore() {
    check_restore_after_read("/v1/tables/t/k");
    check_restore_after_read("/v1/events?topic=t");
}

fn check_restore_after_read(path: &str) {
    let mut doors = Doors::open(TestCluster::start(1));
    assert_eq!(printed(&doors.cluster, "put t k 100"), "1\n");
    assert_eq!(doors.web.get(path).0, 200);
    let backup = doors.cluster.path("backup").display().to_string();
    run(&["backup", "--servers", &doors.cluster.servers(), "--output", &backup]).expect_code(0);
    doors.cluster.restore(&backup);
    doors.cluster.leader();

    let input =
        json!({ "require": [{ "table": "t", "key": "k", "offset": 1 }], "events": [send("other", "")] });
    let revalidate = || read(doors.web.send("GET", "/v1/tables/t/k", &[("If-None-Match", "\"1\"")], b"")).0;
    // A client of the old cluster fails first.
    assert_eq!(wait_for("a new connection", || Some(revalidate()).filter(|status| *status < 400)), 304);
    assert_eq!(doors.web.post(PATH, input.to_string()).0, 200);
    let put = || read(doors.web.send("PUT", "/v1/tables/t/k", &[("If-Match", "\"1\"")], b"new")).0;
    assert_eq!([put(), put()], [200, 412]);
}

#[test]
fn both_doors_refuse_a_put_to_timers() {
    let doors = Doors::open(TestCluster::start(1));
    let put = |table: &str| json!({ "put": { "table": table, "key": "k", "value": "" } });
    let input = json!({ "events": [put("t"), put("tercet.later.t")] }).to_string();
    for text in [doors.run(&input, &[]).expect_code(2).stderr, doors.web.post(PATH, &input).1.to_string()] {
        assert!(text.contains("only for timers"), "{text}");
    }
    assert_eq!(client(&doors.cluster).last_offset().expect("a leader"), None);
}

#[test]
fn copied_row_keeps_its_expiry() {
    let doors = Doors::open(TestCluster::start(1));
    let mut copy = json!({ "send": copied_row("locks") });
    let input = with_id(&[copy.clone()]);
    doors.run(&input, &[]).expect_code(0);
    doors.repeat(&input, 1);
    let row = client(&doors.cluster).table("locks").and_then(|mut locks| locks.get("k")).expect("a leader");
    assert!(row.is_some_and(|row| row.expiry.is_some()));

    copy["send"]["topic"] = "other".into();
    doors.run(&json!({ "events": [copy] }).to_string(), &[]).expect_code(0).expect_line("makes no rows");
    copy["send"]["attributes"] = json!([["tercet.dead_letter", { "text": "2" }]]);
    doors.run(&json!({ "events": [copy] }).to_string(), &[]).expect_code(0).expect_line("consumer retry");
}

#[test]
fn permissions_apply_to_each_part() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let allowed = "[web]\npublish = [\"a\", \"b\", \"inbox\"]\nread = [\"a\", \"b\"]\n";
    let cluster = permissions::start(dir.path(), &["web"], allowed);
    use_certificate(Some(dir.path().join("web.pem")));
    let doors = Doors::open(cluster);
    doors.refuse(&with_id(&[send("a", "1"), send("secret", "2")]), 2, 403, "secret");
    let unreadable =
        json!({ "require": [{ "table": "inbox", "key": "k", "offset": null }], "events": [send("a", "1")] });
    doors.refuse(&unreadable.to_string(), 2, 403, "inbox");

    let delayed = json!({ "send": { "topic": "a", "body": "3", "after": "1h" } });
    let input = with_id(&[send("a", "1"), send("b", "2"), delayed]);
    assert_eq!(doors.run(&input, &[]).expect_code(0).text(), "1\n");
    assert_eq!(doors.repeat(&input, 1), "");
    doors.refuse(&input.replace('2', "9"), 2, 422, "id 'web/o17'");
    doors.refuse(&input.replace("o17", "web/o17"), 2, 400, "is added for you");
    doors.refuse(&with_id(&[send("a", "1")]), 2, 422, REUSED);
    let input = with_id(&[send("inbox", "1"), send("b", "2")]).replace("o17", "o38");
    doors.run(&input, &[]).expect_code(0);
    assert_eq!(doors.repeat(&input, 4), "");
    doors.refuse(&input.replace('2', "9"), 2, 422, REUSED);
}
