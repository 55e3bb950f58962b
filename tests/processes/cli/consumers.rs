//! `tercet subscribe --consumer` and `tercet consumer`.

use std::fs::OpenOptions;
use std::io::Read;
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use tercet::{Cluster, Event, Reject, StartAt};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

use crate::certificates::Authority;
use crate::cluster::{CommandOutput, TestCluster, run, run_with, spawn, tercet, use_certificate, wait_for};

fn lines(numbers: std::ops::RangeInclusive<u32>) -> String {
    numbers.map(|number| format!("{number}\n")).collect()
}

#[test]
fn consumer_continues_where_its_output_ended() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    let command = |command: &str| -> CommandOutput {
        let words: Vec<&str> = command.split(' ').collect();
        run(&[&words[..], &["--servers", &servers]].concat())
    };
    let publish = |numbers| {
        let arguments = ["publish", "--servers", &servers, "--topic", "orders", "--first-sequence", "next"];
        let named = [&arguments[..], &["--producer", "shop"]].concat();
        run_with(&named, lines(numbers).as_bytes()).expect_code(0);
    };
    publish(1..=10);
    assert_eq!(command("subscribe --consumer mailer --count 4").expect_code(0).text(), lines(1..=4));
    assert_eq!(command("subscribe --consumer mailer --until-end").expect_code(0).text(), lines(5..=10));
    publish(11..=20);
    assert_eq!(command("subscribe --consumer mailer --count 3").expect_code(0).text(), lines(11..=13));

    let shown = command("consumer show mailer --json").expect_code(0).json();
    let times = [&shown["time_behind_ms"], &shown["idle_ms"], &shown["time_waiting_ms"]];
    assert!(times.iter().all(|time| time.as_u64().is_some_and(|time| time < 60_000)), "{shown}");
    let expected = json!({
        "name": "mailer", "position": 14, "events_behind": 7, "attempts": 0, "epoch": 3,
        "time_behind_ms": times[0], "idle_ms": times[1], "deleted_unread": 0, "is_shared": false, "workers": [],
        "has_waiting_events": true, "time_waiting_ms": times[2],
    });
    assert_eq!(shown, expected);
    let listed = command("consumer list --json").expect_code(0).json();
    assert_eq!((&listed["consumers"][0]["name"], &listed["consumers"][1]), (&shown["name"], &Value::Null));
    assert!(command("consumer list").expect_code(0).text().contains("\nmailer  14        7  "));

    let reset = command("consumer reset mailer --to 20").expect_code(0);
    assert_eq!(reset.text(), "consumer 'mailer' continues at offset 20\n");
    assert_eq!(command("subscribe --consumer mailer --until-end").expect_code(0).text(), lines(20..=20));
    for (to, position) in [("earliest", 1), ("latest", 21)] {
        let reset = command(&format!("consumer reset mailer --json --to {to}")).expect_code(0);
        assert_eq!(reset.json(), json!({ "name": "mailer", "position": position }));
    }

    command("consumer reset mailer --to 22").expect_code(2).expect_line("the log ends at 20");
    command("subscribe --consumer later --from 22").expect_code(2).expect_line("the log ends at 20");
    let later = ["publish", "--servers", &servers, "--topic", "other", "--producer", "later"];
    run_with(&later, b"its name is free\n").expect_code(0);

    command("subscribe --consumer shop --count 1").expect_code(2).expect_line("it belongs to a publisher");
    command("producer delete mailer").expect_code(1).expect_line("tercet consumer delete");
    let deleted = command("consumer delete mailer").expect_code(0).text();
    assert_eq!(deleted, "consumer 'mailer' is deleted; its position was 21\n");
    for again in ["consumer delete mailer", "consumer show mailer", "consumer reset mailer --to 1"] {
        command(again).expect_code(1).expect_line("no consumer is called 'mailer'");
    }
    let none = command("consumer list --json").expect_code(0).json();
    assert_eq!(none, json!({ "consumers": [] }));

    command("subscribe --consumer other --topic other.dead-letter --until-end")
        .expect_code(2)
        .expect_line("consumer 'other' doesn't receive its own dead letters; use another name");
}

#[test]
fn events_that_nobody_has_read_come_again() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    run_with(&["publish", "--servers", &servers, "--topic", "t"], lines(1..=9).as_bytes()).expect_code(0);
    let subscribe = ["subscribe", "--consumer", "c", "--until-end", "--servers", &servers];
    let mut child = tercet().args(subscribe).stdout(Stdio::piped()).spawn().expect("the binary starts");
    let mut first = [0; 10];
    child.stdout.take().expect("a pipe").read_exact(&mut first).expect("five lines");
    assert_eq!((&first[..], child.wait().expect("a child").code()), (lines(1..=5).as_bytes(), Some(0)));

    let command = tercet();
    let mut shell = Command::new("sh");
    shell.args(["-c", "exec \"$@\" >&-", "sh"]).arg(command.get_program()).args(command.get_args());
    assert_eq!(shell.args(subscribe).status().expect("a shell").code(), Some(1));
    let full = OpenOptions::new().write(true).open("/dev/full").expect("a device");
    assert_eq!(tercet().args(subscribe).stdout(full).status().expect("the binary starts").code(), Some(1));
    assert_eq!(run(&subscribe).expect_code(0).text(), lines(1..=9));
    assert_eq!(run(&subscribe).expect_code(0).text(), "");
}

#[test]
fn idle_time_grows_while_nobody_publishes() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    run(&["subscribe", "--consumer", "c", "--until-end", "--servers", &servers]).expect_code(0);
    let show = ["consumer", "show", "c", "--json", "--servers", &servers];
    let idle_ms = || run(&show).expect_code(0).json()["idle_ms"].as_u64().expect("a time");
    wait_for("a longer idle time", || (idle_ms() > 500).then_some(()));
}

#[test]
fn deletion_of_unread_events_is_reported() {
    let cluster = TestCluster::start_with(1, |settings| settings.log.retention_age_ns = Some(1_000_000_000));
    let servers = cluster.servers();
    for name in ["late", "later"] {
        run(&["subscribe", "--consumer", name, "--until-end", "--servers", &servers]).expect_code(0);
    }
    cluster.publish(lines(1..=3));
    let warning = "deleted events that consumer 'late' had not read, perhaps only of other topics (consumers affected: 2)";
    wait_for(warning, || cluster.nodes[0].stderr().contains(warning).then_some(()));
    let command = |name| run(&["consumer", name, "--servers", &servers, "--json"]).expect_code(0).json();
    assert_eq!(command("list")["consumers"][0]["deleted_unread"], 3);
    let listed = run(&["consumer", "list", "--servers", &servers]).expect_code(0).text();
    assert!(listed.contains("\nlate   1         3              deleted"), "{listed}");
}

#[test]
fn refusals_say_what_happened_to_the_name() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    let command = |command: &str| -> CommandOutput {
        let words: Vec<&str> = command.split(' ').collect();
        run_with(&[&words[..], &["--servers", &servers]].concat(), b"1\n")
    };
    command("publish --topic t --producer shop").expect_code(0);
    let reading = spawn(&["subscribe", "--consumer", "mailer", "--servers", &servers]);
    wait_for("the consumer", || (command("consumer show mailer").code == Some(0)).then_some(()));
    for (wrong, reason) in [
        ("publish --topic t --producer mailer", "bad producer name 'mailer': it belongs to a consumer"),
        (
            "consumer reset shop --to 1",
            "it belongs to a publisher; `tercet consumer list` shows all consumers",
        ),
        ("consumer reset mailer --to 2999-01-01T00:00:00Z", "the time in --to is in the future"),
    ] {
        command(wrong).expect_code(2).expect_line(reason);
    }
    command("consumer delete mailer").expect_code(0);
    command("publish --topic t").expect_code(0);
    reading.wait().expect_code(1).expect_line("consumer 'mailer' was deleted");
}

/// The time in RFC 3339.
fn now() -> String {
    let mut text = String::new();
    SystemTime.format_time(&mut Writer::new(&mut text)).expect("a time");
    text
}

#[test]
fn places_in_the_log_can_be_times() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    let command = |command: &[&str]| run(&[command, &["--servers", &servers]].concat()).expect_code(0);
    let publish = |numbers| {
        run_with(&["publish", "--servers", &servers, "--topic", "t"], lines(numbers).as_bytes())
            .expect_code(0);
    };
    publish(1..=3);
    let time = now();
    publish(4..=6);
    assert_eq!(command(&["subscribe", "--from", &time, "--until-end"]).text(), lines(4..=6));
    assert_eq!(command(&["subscribe", "--until-time", &time]).text(), lines(1..=3));
    assert_eq!(command(&["subscribe", "--from", "-1h", "--until-time", &now()]).text(), lines(1..=6));
    assert_eq!(command(&["subscribe", "--until-time", "-1h"]).text(), "");
    command(&["subscribe", "--consumer", "c", "--count", "1"]);
    let reset = command(&["consumer", "reset", "c", "--to", &time]).text();
    assert_eq!(reset, "consumer 'c' continues at offset 4\n");
}

/// The consumer `scores` rejects its next events.
pub fn reject(client: &Cluster, filter: &str, count: usize) {
    reject_as(client, "scores", filter, count);
}

pub fn reject_as(client: &Cluster, name: &str, filter: &str, count: usize) {
    let mut consumer = client.consumer(name, StartAt::Earliest, filter).expect("a consumer");
    let waker = consumer.waker();
    let mut left = count;
    let ended = consumer.run(|_, _| {
        left -= 1;
        if left == 0 {
            waker.wake().expect("a running consumer");
        }
        Err(Reject::new("no such product").into())
    });
    ended.expect("a cluster");
}

/// Creates the consumer `scores`, for tests that write its dead letters themselves.
pub fn create_scores(cluster: &TestCluster) {
    run(&["subscribe", "--consumer", "scores", "--until-end", "--servers", &cluster.servers()])
        .expect_code(0);
}

/// All events that `scores/retry` has published again. A backup shows them without moving the consumer.
pub fn list_retries(cluster: &TestCluster) -> Vec<Value> {
    let dir = tempfile::tempdir().expect("a directory");
    let backup = dir.path().join("backup").display().to_string();
    run(&["backup", "--output", &backup, "--servers", &cluster.servers()]).expect_code(0);
    let mut events = run(&["log", "export", "--data-dir", &backup]).expect_code(0).json_lines();
    events.retain(|event| event["producer"] == "scores/retry" && event["topic"] != "tercet.retry.scores");
    events
}

/// One field of each retry.
pub fn list_retried(cluster: &TestCluster, field: &str) -> Value {
    list_retries(cluster).iter().map(|event| event[field].clone()).collect()
}

/// Topic, body, priority and attributes of each retry.
fn published_again(cluster: &TestCluster) -> Vec<String> {
    let text = |value: &Value| value.as_str().expect("a text").to_owned();
    let describe = |event: &Value| {
        let attributes = event["attributes"].as_array().expect("attributes").iter();
        let attributes =
            Vec::from_iter(attributes.map(|it| format!("{}={}", text(&it[0]), text(&it[1]["text"]))));
        format!(
            "{} {} {} {}",
            text(&event["topic"]),
            text(&event["body"]),
            event["priority"],
            attributes.join(" ")
        )
    };
    list_retries(cluster).iter().map(describe).collect()
}

#[test]
fn each_dead_letter_is_published_again_once() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    let retry = |more: &str| -> CommandOutput {
        let command = format!("consumer retry scores --servers {servers}{more}");
        run(&command.split(' ').collect::<Vec<_>>())
    };
    let result = |published, before| {
        format!("dead letters of consumer 'scores': {published} published again now, {before} before\n")
    };
    retry("").expect_code(1).expect_line("no consumer is called 'scores'");

    let client = Cluster::new(&servers).expect("addresses");
    let mut shop = client.publisher("shop").expect("a publisher");
    let attributes: [(&str, &[u8]); 2] = [("customer", b"7"), ("tercet.dead_letter", b"9")];
    for topic in ["orders.eu", "orders.us", "orders.eu"] {
        let event = Event::new(topic, topic).with_priority(3).with_attributes(&attributes);
        shop.publish(event).expect("a leader");
    }
    reject(&client, "orders.*", 3);
    assert_eq!(retry(" --offset 5").expect_code(0).text(), result(1, 0));
    let first = "orders.us orders.us 3 tercet.dead_letter=5 tercet.retry=2 customer=7";
    assert_eq!(published_again(&cluster), [first]);
    retry(" --offset 3").expect_code(1).expect_line("no dead letter of consumer 'scores' is at offset 3");
    assert_eq!(retry("").expect_code(0).text(), result(2, 1));
    let [second, third] = [4, 6].map(|letter| {
        format!("orders.eu orders.eu 3 tercet.dead_letter={letter} tercet.retry={} customer=7", letter - 3)
    });
    assert_eq!(published_again(&cluster), [first, &second, &third]);

    // One of them fails again.
    reject(&client, "orders.*", 1);
    let again = retry(" --json").expect_code(0).json();
    assert_eq!(again, json!({ "name": "scores", "published": 1, "published_before": 3, "replayed": 0 }));

    run_with(&["publish", "--topic", "scores.dead-letter", "--servers", &servers], b"1\n").expect_code(0);
    let odd = retry("").expect_code(0);
    assert_eq!(odd.text(), result(0, 4));
    odd.expect_line(
        "warning: left out 1 event in 'scores.dead-letter' without a valid attribute tercet.topic",
    );
    let last = client.last_offset().expect("a leader").expect("events");
    retry(&format!(" --offset {last}")).expect_code(1).expect_line("has no valid attribute tercet.topic");
    run(&["consumer", "delete", "scores", "--servers", &servers]).expect_code(0);
    retry("").expect_code(1).expect_line("no consumer is called 'scores'");
}

#[test]
fn letter_of_a_letter_consumer_comes_back_whole() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    let client = Cluster::new(&servers).expect("addresses");
    let mut shop = client.publisher("shop").expect("a publisher");
    let attributes: [(&str, &[u8]); 1] = [("customer", b"7")];
    // With its id, the retry would be a duplicate.
    let with_id = [attributes[0], ("tercet.id", b"1")];
    shop.publish(Event::new("orders", "1").with_attributes(&with_id)).expect("a leader");
    reject(&client, "orders", 1);
    reject_as(&client, "letters", "scores.dead-letter", 1);
    let retry = |name| {
        run(&["consumer", "retry", name, "--servers", &servers, "--json"]).expect_code(0).json()["published"]
            .clone()
    };
    assert_eq!(retry("letters"), 1);

    let subscribe = ["subscribe", "--until-end", "--json", "--servers", &servers];
    let read = |options: [&str; 2]| run(&[&subscribe[..], &options].concat()).expect_code(0).json();
    let attributes =
        |letter: Value, added| letter["attributes"].as_array().expect("attributes")[added..].to_vec();
    let mut first = attributes(read(["--topic", "scores.dead-letter"]), 1);
    assert_eq!(first.pop().expect("the id")[0], "tercet.id");
    assert_eq!(first, attributes(read(["--consumer", "letters"]), 2));

    assert_eq!(retry("scores"), 1);
    assert_eq!(list_retried(&cluster, "body"), json!(["1"]));
    assert_eq!(retry("scores"), 0);
}

#[test]
fn interrupted_retries_publish_nothing_twice() {
    let cluster = TestCluster::start(3);
    let servers = cluster.servers();
    let client = Cluster::new(&servers).expect("addresses");
    cluster.publish(lines(1..=200));
    reject(&client, "", 200);
    let retry = ["consumer", "retry", "scores", "--servers", &servers];
    let both = [spawn(&retry), spawn(&retry)];
    let killed = spawn(&retry);
    killed.signal(rustix::process::Signal::KILL);
    killed.wait();
    for command in both {
        let ended = command.wait();
        assert!(ended.code == Some(0) || ended.stderr.contains("repeat the command"), "{ended:?}");
    }
    run(&retry).expect_code(0);
    let mut again = published_again(&cluster);
    assert_eq!(again.len(), 200);
    again.sort();
    again.dedup();
    assert_eq!(again.len(), 200);
}

#[test]
fn limited_client_manages_its_own_consumers() {
    let dir = tempfile::tempdir().expect("a directory");
    let authority = Authority::new();
    let clients = "[admin]\nadmin = true\n[scores]\nread = ['orders.*', 'scores.dead-letter']\npublish = ['orders.eu']\n";
    std::fs::write(dir.path().join("clients.toml"), clients).expect("a file");
    let [admin, own] = ["admin", "scores"].map(|name| authority.client(dir.path(), name));
    use_certificate(Some(admin.clone()));
    let cluster = TestCluster::start_with(1, |settings| {
        settings.security.tls_cert = Some(authority.node(dir.path(), settings.node_id.0));
        settings.security.clients = Some(dir.path().join("clients.toml"));
    });
    let servers = cluster.servers();
    let publish = |topic| {
        run_with(&["publish", "--topic", topic, "--servers", &servers], b"1\n").expect_code(0);
    };
    publish("orders.eu");
    publish("orders.eu");
    let client = Cluster::new(&servers).expect("addresses").with_tls_cert(&own).expect("a certificate");
    reject(&client, "orders.*", 1);
    use_certificate(Some(own.clone()));
    let command = |name| run(&["consumer", name, "scores", "--servers", &servers, "--json"]);
    let shown = command("show").expect_code(0).json();
    assert!(shown["events_behind"] == 2 && shown["time_behind_ms"].is_u64(), "{shown}");
    assert_eq!(command("retry").expect_code(0).json()["published"], 1);
    assert!(!cluster.nodes[0].stderr().contains("refused"), "{}", cluster.nodes[0].stderr());

    use_certificate(Some(admin));
    publish("orders.us");
    reject(&client, "orders.*", 3);
    use_certificate(Some(own));
    command("retry").expect_code(1).expect_line("may not publish to 'orders.us'");
}
