//! The page in a real browser.

use serde_json::{Value, json};
use tercet::{Cluster, StartAt};

use super::Web;
use super::webdriver::Browser;
use crate::cluster::{LIMIT, TestCluster, run, run_with, spawn, wait_for};
use crate::files::find_block;

fn publish(cluster: &TestCluster, producer: &str, events: &[Value]) {
    let lines: String = events.iter().map(|event| format!("{event}\n")).collect();
    let servers = cluster.servers();
    let mut arguments = vec!["publish", "--servers", &servers, "--input-format", "json"];
    arguments.extend(["--producer", producer, "--first-sequence", "next"]);
    run_with(&arguments, lines.as_bytes()).expect_code(0);
}

#[test]
fn search_refuses_topics_that_the_client_may_not_read() {
    let browser = Browser::start();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let cluster = crate::cli::permissions::start(dir.path(), &["web"], "[web]\nread = ['prices']\n");
    let web = Web::start(&cluster, &["--tls-cert", &dir.path().join("web.pem").display().to_string()]);
    browser.open(&web.url("/#kept"));
    browser.wait_for_text(&["cover only the topics"]);
    for (view, empty) in [("topics", "0 topics"), ("timers", "0 delayed events")] {
        browser.open(&web.url(&format!("/#{view}")));
        browser.wait_for_text(&[empty]);
        browser.run(&format!(
            "const search = document.querySelector('#{view} input'); search.value = '{view}'; search.dispatchEvent(new Event('input'))"
        ));
        browser.wait_for_text(&[&format!("may not read all of '{view}*'")]);
    }
}

#[test]
fn html_in_events_is_shown_as_text() {
    let browser = Browser::start();
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &["--allow-publish"]);
    let html = |place: &str| {
        format!("<img/src='/{place}'/onerror=\"document.title='ran'\"><script>alert(1)</script>")
    };
    let attributes = json!([[html("name"), { "text": html("value") }]]);
    let fields = json!({ html("field"): html("content") }).to_string();
    let events = [
        json!({ "topic": html("topic"), "body": html("body"), "attributes": attributes }),
        json!({ "topic": "fields", "body": fields }),
        json!({ "topic": "no-json", "body": "[12:30:45]" }),
    ];
    publish(&cluster, &html("producer"), &events);

    browser.open(&web.url("/#events"));
    browser.wait_for_text(&[&html("topic"), &html("body")]);
    browser.open(&web.url("/#events?event=1"));
    browser.wait_for_text(
        &["topic", "producer", "name", "value", "body"].map(html).each_ref().map(String::as_str),
    );
    browser.open(&web.url("/#events?event=2"));
    // JSON strings are shown as they were published, with their escapes.
    let escaped = |text: &str| Value::from(html(text)).to_string();
    browser.wait_for_text(&[escaped("field").trim_matches('"'), &escaped("content")]);
    browser.open(&web.url("/#events?event=3"));
    let body = "return document.querySelector('#body')?.textContent";
    wait_for("text that only looks like JSON", || (browser.run(body) == "[12:30:45]").then_some(()));
    browser.open(&web.url("/#producers"));
    browser.wait_for_text(&[&html("producer")]);

    assert_eq!(browser.run("return document.title"), "Tercet");
    assert_eq!(browser.run("return document.querySelectorAll('img, body script').length"), 0);
    assert_eq!(browser.log("browser"), Vec::<String>::new(), "errors and violations of the security policy");
    let requests = browser.requests(&web.url("/"));
    assert!(requests.len() > 3 && requests.iter().all(|url| url.starts_with(&web.url("/"))), "{requests:?}");
}

#[test]
fn page_shows_a_cluster() {
    let browser = Browser::start();
    let cluster = TestCluster::start(3);
    let servers = cluster.servers();
    let web = Web::start(&cluster, &["--allow-publish"]);
    browser.open(&web.url("/"));
    let leader = cluster.nodes[cluster.leader()].id;
    let mut parts =
        vec!["accepts events".to_owned(), format!("node {leader} leads"), "3 of 3 nodes".to_owned()];
    parts.extend((0..3).map(|position| cluster.server(position)));
    browser.wait_for_text(&parts.iter().map(String::as_str).collect::<Vec<_>>());

    let large = r#"{"id": 9007199254740993, "twice": 1, "twice": 2}"#;
    let attributes = json!([["tercet.topic", { "text": "orders" }], ["tercet.offset", { "text": "1" }],
        ["tercet.error", { "text": "no such product" }]]);
    let events = [
        json!({ "topic": "orders", "body": large }),
        json!({ "topic": "mailer.dead-letter", "body": large, "attributes": attributes }),
        json!({ "topic": "other", "body": "x".repeat(70_000) }),
    ];
    publish(&cluster, "shop", &events);
    run(&["subscribe", "--servers", &servers, "--consumer", "mailer", "--count", "1"]).expect_code(0);
    run(&["subscribe", "--servers", &servers, "--consumer", "archive", "--count", "1"]).expect_code(0);
    browser.open(&web.url("/#consumers"));
    browser.wait_for_text(&["mailer", "archive", "1 dead letter"]);
    assert_eq!(browser.run("return document.body.innerText.split('dead letter').length"), 2);
    browser.click("main[@id='consumers']//a", "1 dead letter");
    browser.wait_for_text(&["mailer.dead-letter"]);
    browser.click("button", "mailer.dead-letter");
    browser.wait_for_text(&["no such product", "orders · 1", "9007199254740993", "twice 1\ntwice 2"]);
    browser.click("button", "Publish again to orders");
    assert!(browser.accept_question().contains("given up this event of 'orders' gets it again"));
    browser.wait_for_text(&["published again"]);

    browser.open(&web.url("/#events?live=1"));
    browser.wait_for_text(&["orders"]);
    publish(&cluster, "shop", &[json!({ "topic": "live", "body": "good morning" })]);
    browser.wait_for_text(&["good morning"]);
    let offsets =
        "return [...document.querySelectorAll('#list > button')].map(row => row.dataset.offset).join()";
    assert_eq!(browser.run(offsets), "7,3,2,1");
    browser.run("const input = document.querySelector('[name=topic]'); input.value = 'o'; input.oninput({ target: input })");
    let suggested =
        "return [...document.querySelector('[name=topic]').list.options].map(it => it.value).join()";
    wait_for("suggestions", || (browser.run(suggested) == "orders,other").then_some(()));
    browser.run("document.querySelector('[name=topic]').value = ''");
    browser.click("button", "other");
    browser.wait_for_text(&["Show all 68.4 KiB"]);
    let length = "return document.querySelector('#body').textContent.length";
    assert_eq!(browser.run(length), 65_536);
    browser.click("button", "Show all");
    wait_for("the whole body", || (browser.run(length) == 70_000).then_some(()));
}

#[test]
fn page_shows_what_is_wrong() {
    let browser = Browser::start();
    let mut cluster = TestCluster::start(3);
    let web = Web::start(&cluster, &[]);
    cluster.publish("bad order\n");
    browser.open(&web.url("/#topics"));
    browser.wait_for_text(&["1 topic", "3 of 3 nodes"]);
    browser.click("main[@id='topics']//a", "t");
    browser.wait_for_text(&["bad order"]);
    let wait_for_title = |part: &str| {
        let script = "return document.querySelector('#state').className + ' ' + document.title";
        wait_for(part, || browser.run(script).as_str().expect("a text").contains(part).then_some(()));
    };

    let client = Cluster::new(&cluster.servers()).expect("addresses");
    let mut consumer = client.consumer("mailer", StartAt::Earliest, "t").expect("a leader").with_attempts(0);
    for _ in 0..3 {
        assert!(consumer.begin(LIMIT).expect("a leader").is_some());
        consumer.fail("no address").expect("a leader");
    }
    assert!(consumer.begin(LIMIT).expect("a leader").is_some());
    wait_for_title("warn ⚠ consumer mailer: fails at event 1, attempt");
    browser.click("div[@id='problems']//a", "consumer mailer");
    browser.wait_for_text(&[
        "Consumer mailer",
        "Fails at",
        "t · body bad order",
        "events behind",
        "127.0.0.1:",
        "all",
    ]);
    assert_eq!(browser.run("return document.querySelectorAll('#lags path').length"), 2);

    browser.open(&web.url("/#overview"));
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    wait_for_title(&format!("warn ⚠ node {}: not reachable", cluster.nodes[leader].id));
    assert_eq!(browser.run("return scrollY"), 0, "the problems are on the first screen");
    let flapping = "const change = kind => ({ kind, server: 'x', note: 'slow disk', time_unix_ms: lastTime() });
        showLately([...record.changes, ...Array.from({ length: 20 }, (_, at) => change(at % 2 ? 'solved' : 'problem'))]);
        return [...document.querySelectorAll('#lately li')].map(line => line.innerText)";
    // The page gets the changes later than the status.
    let lines = wait_for("the change", || {
        Some(browser.run(flapping).to_string()).filter(|it| it.contains("is down"))
    });
    assert!(lines.find("is down") < lines.find("slow disk, 10 times (solved)"), "{lines}");
    cluster.nodes[(leader + 1) % 3].kill();
    wait_for_title("bad ⚠ no leader");
}

#[test]
fn documented_scripts_work() {
    let browser = Browser::start();
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &["--allow-publish"]);
    let client = Cluster::new(&cluster.servers()).expect("addresses").with_timeout(LIMIT);
    let mut prices = client.table("prices").expect("a valid name");
    prices.put("EURUSD", "1.0842").expect("a leader");
    browser.open(&web.url("/"));
    let wait_for_value = |script: &str, value: &str| {
        wait_for(script, || (browser.run(&format!("return {script}")) == value).then_some(()));
    };

    browser.run(&(find_block("docs/HTTP.md", "js", "/v1/tables") + "window.prices = prices"));
    wait_for_value("[...prices].join()", "EURUSD,1.0842");
    prices.delete("EURUSD").expect("a leader");
    wait_for_value("[...prices].join()", "");

    let script = find_block("docs/HTTP.md", "js", "/v1/events");
    browser
        .run(&format!("(async (show, order) => {{ {script} }})(event => window.shown = event.body, 'tea')"));
    let mut subscriber = client.subscribe(StartAt::Earliest, "orders*").expect("a node");
    let order = subscriber.next(LIMIT).expect("a node").expect("the order");
    assert_eq!(order.body, b"tea");
    // The subscription may begin after the script's own order.
    wait_for("a later order", || {
        publish(&cluster, "later", &[json!({ "topic": order.topic, "body": "cake" })]);
        (browser.run("return window.shown") == "cake").then_some(())
    });
}

#[test]
fn event_source_continues_after_failures() {
    const EVENTS: usize = 3_000;
    let browser = Browser::start();
    let mut cluster = TestCluster::start(3);
    let mut web = Web::start(&cluster, &["--allow-publish"]);
    browser.open(&web.url("/"));
    browser.run(
        "window.bodies = [];
         new EventSource('/v1/events?topic=t').onmessage = event => bodies.push(JSON.parse(event.data).body);",
    );
    let received = || browser.run("return bodies.length").as_u64().expect("a number") as usize;
    let mut publisher = spawn(&["publish", "--servers", &cluster.servers(), "--topic", "t", "--rate", "500"]);
    // With its whole input, the publisher could be done before a slow test causes the failures.
    let mut feed_third = |third: usize| {
        let first = third * EVENTS / 3;
        let lines: String = (first..first + EVENTS / 3).map(|number| format!("{number}\n")).collect();
        publisher.feed(lines.as_bytes());
        wait_for("some of these events", || (received() > first + EVENTS / 10).then_some(()));
    };
    feed_third(0);
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    feed_third(1);
    web.kill_and_restart();
    feed_third(2);
    publisher.wait().expect_code(0);
    wait_for("all events", || (received() >= EVENTS).then_some(()));
    let expected: Vec<String> = (0..EVENTS).map(|number| number.to_string()).collect();
    assert_eq!(browser.run("return bodies"), json!(expected));
}

#[test]
fn page_shows_standbys_dates_and_rules() {
    let browser = Browser::start();
    let mut cluster = TestCluster::start(1);
    let servers = cluster.servers();
    let web = Web::start(&cluster, &[]);
    let standby = cluster.add_standby();
    let command = |words: &str| {
        run_with(&[&Vec::from_iter(words.split(' '))[..], &["--servers", &servers]].concat(), b"x\n")
            .expect_code(0)
    };
    command("topic keep orders.* --for 7y");
    command("publish --topic orders.new");
    command("publish --topic reminders --at 2099-01-04T16:30:00Z");
    let written_ns = command("subscribe --count 1 --json").json()["written_unix_ns"].as_u64().unwrap();
    let written =
        tercet::base::units::utc_text(std::time::UNIX_EPOCH + std::time::Duration::from_nanos(written_ns));
    for (view, text) in [
        ("kept", &written.replace('T', " ")[..16]),
        ("topics", "2562 d"),
        ("timers", "2099-01-04 16:30:00"),
        ("tables", "0 of 0 tables"),
        ("overview", &cluster.server(standby)),
    ] {
        browser.open(&web.url(&format!("/#{view}")));
        browser.wait_for_text(&[text]);
    }
    assert_eq!(browser.run("return document.querySelectorAll('#node-rows progress').length"), 2);
    cluster.nodes[standby].kill();
    browser.wait_for_text(&["0 of 1 standby nodes connected"]);
    let is_whole = "const warning = document.querySelector('#state b'); return warning.scrollWidth <= warning.clientWidth";
    assert_eq!(browser.run(is_whole), true);
}
