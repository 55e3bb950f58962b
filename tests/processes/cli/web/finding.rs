//! The page finds an order, in a real browser, on a phone and on a wide screen. With `TEST_SCREENSHOTS=DIR`, the tests save what they see.

use std::time::Duration;

use serde_json::Value;
use tercet::{Cluster, Due, Event, Reject, StartAt};

use super::Web;
use super::webdriver::Browser;
use crate::cli::archive::{client, keep_briefly, tercet};
use crate::cluster::{LIMIT, TestCluster, wait_for};

const WIDTHS: [u32; 2] = [390, 1280];
const OFFSETS: &str =
    "return [...document.querySelectorAll('#list > button')].map(row => row.dataset.offset).join()";
const FOCUS: &str = "return document.activeElement.id || document.activeElement.dataset.offset";

fn publish(client: &Cluster, events: &[(&str, &[u8], &[u8])]) {
    let mut publisher = client.anonymous_publisher().unwrap();
    for (topic, key, body) in events {
        publisher.send(Event::new(topic, body).with_attributes(&[("key", key)])).unwrap();
    }
    publisher.flush().unwrap();
}

fn fill(browser: &Browser, field: &str, text: &str) {
    browser.run(&format!(
        "const input = document.querySelector('main:not([hidden]) {field}'); input.value = {};
         for (const name of ['input', 'change']) input.dispatchEvent(new Event(name, {{ bubbles: true }}))",
        Value::from(text)
    ));
}

#[track_caller]
fn wait_for_value(browser: &Browser, script: &str, value: &str) {
    wait_for(&format!("'{value}' from {script}"), || (browser.run(script) == value).then_some(()));
}

/// Nothing may be wider than the window.
#[track_caller]
fn look(browser: &Browser, name: &str) {
    for width in WIDTHS {
        browser.resize(width);
        browser.save_screenshot(&format!("{name}-{width}"));
        assert_eq!(
            browser.run("return document.documentElement.scrollWidth <= innerWidth"),
            true,
            "{name}, {width}"
        );
    }
}

#[test]
fn order_is_found_by_key_offset_and_time() {
    let browser = Browser::start();
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &[]);
    let client = client(&cluster);
    let click = ("clicks", &b"alice"[..], &b"click"[..]);
    let orders =
        [("orders.new", &b"o17"[..], &b"8=FIX\x019=caf\xe9"[..]), ("orders.new", b"\xff\\x41", b"odd")];
    publish(
        &client,
        &[&[click; 300][..], &orders, &[click; 300], &[("orders.paid", b"o17", b"paid")]].concat(),
    );

    browser.open(&web.url("/#events"));
    browser.wait_for_text(&["Written (UTC)", "100 events among the offsets 504 to 603"]);
    fill(&browser, "[name=key]", "o17");
    wait_for_value(&browser, OFFSETS, "603,301");
    browser.wait_for_text(&["2 events", "8=FIX\\x019=caf\\xe9"]);
    fill(&browser, "[name=topic]", "orders.new ");
    wait_for_value(&browser, OFFSETS, "301");
    fill(&browser, "[name=key]", "\\xff\\x5cx41");
    wait_for_value(&browser, OFFSETS, "302");
    browser.open(&web.url("/#events?topic=orders.new&at=302"));
    wait_for_value(&browser, "return document.querySelector('#searched').textContent", "2 events");
    fill(&browser, "[name=text]", "\\x019=caf\\xE9");
    wait_for_value(&browser, OFFSETS, "301");

    browser.open(&web.url("/#events?key=o17"));
    wait_for_value(&browser, OFFSETS, "603,301");
    browser.click("button", "FIX");
    wait_for_value(&browser, FOCUS, "event");
    look(&browser, "key");
    assert_eq!(browser.run("return document.querySelector('#event').parentElement.className"), "browser");
    let written = browser.run("return document.querySelector('#event dd').textContent");
    browser.run("document.activeElement.dispatchEvent(new KeyboardEvent('keydown', { key: 'Escape', bubbles: true }))");
    wait_for_value(&browser, FOCUS, "301");

    let written = written.as_str().unwrap();
    for time in [written, &written[11..23], &written[11..16], &written[..10]] {
        browser.open(&web.url("/#events?topic=orders.new&key=o17&at=1000"));
        fill(&browser, "[name=at]", time);
        let script = "return found.request === null && selection.at !== '1000' && parsePlace(selection.at)";
        let before = wait_for("the search", || browser.run(script).as_str().map(str::to_owned));
        let (_, events) = web.get(&format!("/v1/events?key=o17&topic=orders.new&before={before}"));
        assert!(events.contains("\"offset\":301"), "{time} gives {before}");
    }
    for (field, text, error) in [
        ("at", "21:61", "Offset or time: '21:61'"),
        ("at", "2027-02-30 10:00", "Offset or time: '2027-02-30 10:00'"),
        ("at", "abc:30", "Offset or time: 'abc:30'"),
        ("at", "-10x", "Offset or time: '-10x'"),
        ("trace", "abc", "Trace: 'abc'"),
        ("topic", "a*b", "Topic: bad filter"),
        ("key", &"k".repeat(33_000), "Key: it has 33000 bytes"),
    ] {
        browser.open(&web.url("/#events?"));
        wait_for_value(&browser, "return document.querySelector('#search').elements.at.value", "");
        fill(&browser, &format!("[name={field}]"), text);
        browser.wait_for_text(&[error]);
    }

    browser.open(&web.url("/#events?at=301&event=301"));
    browser.wait_for_text(&["events among the offsets 102 to 311"]);
    browser.click("button", "Newer events");
    browser.wait_for_text(&["events among the offsets 102 to 411"]);
    browser.click("button", "Older events");
    browser.wait_for_text(&["410 events among the offsets 2 to 411"]);
    assert_eq!(browser.run(OFFSETS), Vec::from_iter((2..=411).rev().map(|it| it.to_string())).join(","));

    browser.open(&web.url("/#events?live=1"));
    browser.wait_for_text(&["up to offset 603"]);
    publish(&client, &[click; 1000]);
    browser.click_when_there("a", "too fast to show");
    browser.wait_for_text(&["Newer events", "Older events"]);
}

#[test]
fn dead_letter_leads_to_its_archived_order() {
    let browser = Browser::start();
    let cluster = TestCluster::start_with(1, keep_briefly);
    let web = Web::start(&cluster, &[]);
    let client = client(&cluster);
    tercet(&cluster, "topic keep orders.* --for 1d").expect_code(0);
    tercet(&cluster, "topic keep *.dead-letter --for 1d").expect_code(0);
    let mut consumer = client.consumer("billing", StartAt::Earliest, "orders.*").unwrap();
    publish(
        &client,
        &[("clicks", b"a", b"click"), ("orders.new", b"o17", b"tee"), ("orders.new", b"o18", b"cake")],
    );
    for error in ["no product 'tee'\n  at line 7", "out of stock"] {
        consumer.begin(LIMIT).unwrap().unwrap();
        consumer.fail(Reject::new(error)).unwrap();
    }
    consumer.flush().unwrap();
    let long_value = format!("{}the end", "word ".repeat(100));
    let mut notes = client.table("notes").unwrap();
    (0..201).for_each(|number| _ = notes.put(format!("a{number:03}"), "short").unwrap());
    cluster.wait_deleted(notes.put("b", &long_value).unwrap());

    browser.open(&web.url("/#consumers"));
    browser.click_when_there("main[@id='consumers']//a", "2 dead letters");
    browser.wait_for_text(&["no product 'tee' tee", "out of stock cake"]);
    fill(&browser, "[name=text]", "line 7");
    browser.wait_for_text(&["1 event"]);
    browser.click("button", "no product");
    browser.wait_for_text(&["at line 7"]);
    look(&browser, "dead-letter");
    browser.click("a", "orders.new · 2");
    wait_for_value(&browser, "return document.querySelector('#event h2')?.textContent", "orders.new · 2");
    browser.open(&web.url("/#events?event=3"));
    wait_for_value(&browser, "return document.querySelector('#body')?.textContent", "cake");
    browser.open(&web.url("/#events?event=1"));
    browser.wait_for_text(&["offset 1 is no longer kept"]);
    browser.open(&web.url("/#kept"));
    browser.wait_for_text(&["The log keeps events for 1 s.", "All files", "MiB"]);
    look(&browser, "kept");

    browser.open(&web.url("/#table?name=notes"));
    browser.click_when_there("a", "Next rows");
    browser.wait_for_text(&["page 2, 2 rows"]);
    fill(&browser, "input", "b");
    browser.wait_for_text(&["1 row"]);
    browser.click("a", "word");
    browser.wait_for_text(&["word the end"]);
    look(&browser, "table");
    browser.open(&web.url("/#topics"));
    browser.run("history.back()");
    browser.wait_for_text(&["word the end", "1 row"]);
    assert_eq!(browser.run("return document.querySelector('#table input').value"), "b");
}

#[test]
fn timers_have_pages_names_and_keys() {
    let browser = Browser::start();
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &[]);
    let mut publisher = client(&cluster).anonymous_publisher().unwrap();
    for number in 0..450 {
        let event = Event::new("reminders", "pay").with_attributes(&[("key", b"alice")]);
        publisher
            .send_later(
                event,
                Due::after(Duration::from_secs(3600 + number)).named(format!("order-{number}")),
            )
            .unwrap();
    }
    publisher.flush().unwrap();
    browser.open(&web.url("/#timers"));
    browser.wait_for_text(&["1 to 200 of 450 delayed events"]);
    browser.click("a", "Next timers");
    browser.wait_for_text(&["201 to 400 of 450", "order-200"]);
    fill(&browser, "[name=prefix]", "order-44");
    browser.wait_for_text(&["11 delayed events", "order-449"]);
    look(&browser, "timers");
    let is_whole = "const cell = document.querySelector('#timers tr + tr').cells[4]; return cell.scrollWidth <= cell.clientWidth";
    assert_eq!(browser.run(is_whole), true);
    browser.click("main[@id='timers']//td[7]/a", "45");
    browser.wait_for_text(&["tercet.later.reminders · 45"]);
}

#[test]
fn consumer_shows_its_own_next_event() {
    let browser = Browser::start();
    let mut cluster = TestCluster::start(3);
    let down = (cluster.leader() + 1) % 3;
    cluster.nodes[down].kill();
    let web = Web::start(&cluster, &[]);
    let client = client(&cluster);
    let mut failing = Vec::from_iter(
        ["a", "b", "c", "d"]
            .map(|name| client.consumer(name, StartAt::Earliest, "orders.paid").unwrap().with_attempts(0)),
    );
    publish(&client, &[("clicks", b"a", b"click"), ("orders.paid", b"o17", b"paid")]);
    for _ in 0..3 {
        for consumer in &mut failing {
            consumer.begin(LIMIT).unwrap().unwrap();
            consumer.fail("no address").unwrap();
        }
    }
    failing.iter_mut().for_each(|consumer| drop(consumer.begin(LIMIT).unwrap().unwrap()));
    browser.open(&web.url("/#consumer?name=a"));
    browser.wait_for_text(&["consumer d", "fails at event 2, attempt", "orders.paid · body paid"]);
    look(&browser, "consumer");
    browser.resize(390);
    assert_eq!(
        browser.run("return document.querySelector('#problems').offsetHeight < innerHeight / 3"),
        true
    );

    // The page calls a consumer stuck only after 30 s.
    let describe = |changes: &str| {
        browser.run(&format!(
            "return describeFailure({{ name: 'a', position: 1, topics: ['orders.paid'], attempts: 0, time_waiting_ms: 4e4, {changes} }})
               .then(facts => make('p', {{}}, ...facts.flat(2)).textContent)"
        ))
    };
    assert_eq!(describe("idle_ms: 4e4"), "Stays at2 · orders.paid · body paid");
    assert_eq!(describe("idle_ms: 500, name: 'slow'"), "Stateruns, but is slower than its input");

    browser.open(&web.url("/#overview"));
    let early = ", since before `tercet web` began";
    browser.wait_for_text(&[&format!("node {} is down{early}", cluster.nodes[down].id), "leads in term"]);
    assert_eq!(browser.run("return document.body.innerText.includes('node ?')"), false);
    look(&browser, "overview");
}

#[test]
fn repeated_search_finds_new_events() {
    let browser = Browser::start();
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &[]);
    browser.open(&web.url("/#events?key=o17"));
    browser.wait_for_text(&["no events"]);
    publish(&client(&cluster), &[("orders", b"o17", b"new")]);
    browser.run("document.querySelector('[name=key]').dispatchEvent(new KeyboardEvent('keydown', { key: 'Enter', bubbles: true }))");
    wait_for_value(&browser, OFFSETS, "1");

    browser.open(&web.url("/#events?key=o17&live=1"));
    wait_for_value(&browser, "return document.querySelector('#live').ariaPressed", "true");
    let stopped =
        browser.run("document.querySelector('#stop').click(); return location.hash + ' ' + live.isShown()");
    assert_eq!(stopped, "#events?key=o17 undefined");
}

#[test]
fn client_that_closes_its_half_gets_the_whole_answer() {
    use std::io::{Read, Write};
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &[]);
    publish(
        &client(&cluster),
        &[&vec![("clicks", &b"a"[..], &b""[..]); 60_000][..], &[("rare", b"b", b"last")]].concat(),
    );
    let mut stream = std::net::TcpStream::connect(web.url("").trim_start_matches("http://")).unwrap();
    stream.write_all(b"GET /v1/events?topic=rare HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.contains("\"last\"") && answer.ends_with("\r\n0\r\n\r\n"), "{answer}");
}
